//! Refuses to start a node whose `WRS_ID_LENGTH` differs from the one that its stored channels were created with.
//!
//! Only the numeric value of a channel id is stored. Another length would change the text of every id, so the ids that clients have
//! would no longer be found. The original length is inferred from the size of the values, which are random.

use std::collections::BTreeSet;

use wrs_raft::{Boot, EntryKind};

use super::snapshot::Decoded;
use super::{StartError, codec};
use crate::base::id::ChannelId;
use crate::model::catalogue::Command;

/// A length is ruled out if the stored ids would have this many leading zero bits in total. The chance of that is one in four billion.
const CONCLUSIVE_BITS: usize = 32;

/// Returns the length of the ids, if that cannot be `configured`. A unit of the length is eight bits.
fn mismatched_length(ids: &BTreeSet<ChannelId>, configured: usize) -> Option<usize> {
    let needed = (ids.last()?.bits().max(1).ilog2() / 8 + 1) as usize;
    let is_possible = |length: &usize| *length >= needed && 8 * (length - needed) * ids.len() < CONCLUSIVE_BITS;
    // A few ids may all start with zeros by chance, so prefer the common lengths (the default and that of `wrs init`) if they fit.
    (!is_possible(&configured)).then(|| [4, 8].into_iter().find(is_possible).unwrap_or(needed))
}

pub(super) fn check(boot: &Boot, snapshot: Option<&Decoded>, configured: usize) -> Result<(), StartError> {
    let mut ids: BTreeSet<_> = snapshot.iter().flat_map(|it| &it.state.channels).map(|(id, _)| *id).collect();
    let entries =
        boot.entries.iter().filter(|entry| entry.index > boot.snapshot.index && entry.kind == EntryKind::Normal);
    for logged in entries.filter_map(|entry| codec::decode(&entry.payload)) {
        match logged.command {
            Command::Create { id, .. } => _ = ids.insert(id),
            Command::Delete { id, .. } => _ = ids.remove(&id),
            Command::Replace { old, id, .. } if ids.remove(&old) => _ = ids.insert(id),
            Command::Reset => ids.clear(),
            _ => {}
        }
    }
    mismatched_length(&ids, configured).map_or(Ok(()), |stored| {
        Err(StartError::Stored(format!(
            "its channels have ids of length {stored}, which the configured length {configured} would change; set \
             WRS_ID_LENGTH={stored}"
        )))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(ids: &[u128], configured: usize) -> Option<usize> {
        mismatched_length(&ids.iter().map(|bits| ChannelId::from_bits(*bits, 16)).collect(), configured)
    }

    #[test]
    fn one_id_tells_the_default_from_the_length_of_init() {
        for (id, stored, other) in
            [(0xD679_05F5, 4, 8), (0x0079_05F5, 4, 8), (0xD679_05F5_D679_05F5, 8, 4), (0x79_05F5_D679_05F5, 8, 4)]
        {
            assert_eq!([check(&[id], stored), check(&[id], other)], [None, Some(stored)]);
        }
        assert_eq!(check(&[], 8), None);
    }

    #[test]
    fn ids_that_are_small_by_chance_are_accepted() {
        assert_eq!(check(&[0], 4), None);
        assert_eq!(check(&[0xD679_05F5, 0x1679_05F5, 0x2679_05F5], 5), None);
        assert_eq!(check(&[0xD679_05F5, 0x1679_05F5, 0x2679_05F5, 0x3679_05F5], 5), Some(4));
        assert_eq!(check(&[0xD679_05F5, 0xD679_05F5_D679_05F5], 8), None);
    }
}
