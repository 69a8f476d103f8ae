//! The files of the write-ahead log, and how they are read.
//!
//! Each segment has the format of `wrs_raft::record` and starts with a checkpoint record, so it can be read on its own. A segment
//! gets its name only after that record is durable.

use bytes::Bytes;
use wrs_raft::record::{self, RecoverError, Recovered};
use wrs_raft::{Boot, Entry, RecordId};

use super::checkpoint::Checkpoint;
use super::disk::{Directory, File, classify};
use crate::machine::StoreError;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct SegmentId {
    pub(super) number: u64,
    /// The index before its first entry.
    pub(super) base: u64,
    /// The term of the entry at `base`.
    pub(super) term: u64,
}

impl SegmentId {
    /// Oldest first.
    pub(super) fn list(directory: &Directory) -> Result<Vec<SegmentId>, StoreError> {
        let mut segments: Vec<SegmentId> = directory.list()?.iter().filter_map(|name| SegmentId::parse(name)).collect();
        segments.sort_unstable();
        Ok(segments)
    }

    fn parse(name: &str) -> Option<SegmentId> {
        let mut numbers = name.strip_prefix("log-")?.split('-').map(|digits| u64::from_str_radix(digits, 16).ok());
        let id = SegmentId { number: numbers.next()??, base: numbers.next()??, term: numbers.next()?? };
        (id.name() == name).then_some(id)
    }

    pub(super) fn name(self) -> String {
        format!("log-{:016x}-{:x}-{:x}", self.number, self.base, self.term)
    }

    fn bytes(self, directory: &Directory) -> Result<Bytes, StoreError> {
        let file = directory.open(&self.name())?;
        let read = || {
            let mut bytes = vec![0; usize::try_from(file.size()?).map_err(std::io::Error::other)?];
            file.read(0, &mut bytes).map(|()| Bytes::from(bytes))
        };
        read().map_err(|error| classify(&self.name(), &error))
    }

    /// Reads the segment, which must belong to `owner` and reach the record `durable`. Also returns whether it ends in an
    /// incomplete record.
    pub(super) fn read(
        self,
        directory: &Directory,
        owner: &Checkpoint,
        durable: u64,
    ) -> Result<(Boot, bool), StoreError> {
        let bytes = self.bytes(directory)?;
        let recovered = record::recover(std::slice::from_ref(&bytes), RecordId(durable));
        // A record starts with its number. Zeros, or the older records of a recycled file, follow a complete log.
        let is_torn = recovered.as_ref().is_ok_and(|Recovered { boot, end, .. }| {
            let rest = bytes.get(*end as usize + record::FRAME_HEADER_BYTES..).unwrap_or_default();
            rest.starts_with(&(boot.record.0 + 1).to_le_bytes())
        });
        Ok((self.check(recovered, owner)?, is_torn))
    }

    /// Reads the segment up to its first damaged record. Returns `None` if nothing is readable.
    pub(super) fn salvage(self, directory: &Directory, owner: &Checkpoint) -> Result<Option<Boot>, StoreError> {
        let bytes = match self.bytes(directory) {
            Err(StoreError::Damaged(_)) => return Ok(None),
            bytes => bytes?,
        };
        let recovered = match record::recover(std::slice::from_ref(&bytes), RecordId(0)) {
            Err(RecoverError::Corrupt { offset, .. }) => {
                record::recover(&[bytes.slice(..offset as usize)], RecordId(0))
            }
            recovered => recovered,
        };
        match self.check(recovered, owner) {
            Err(StoreError::Damaged(_)) => Ok(None),
            boot => boot.map(Some),
        }
    }

    fn check(self, recovered: Result<Recovered, RecoverError>, owner: &Checkpoint) -> Result<Boot, StoreError> {
        let Recovered { boot, segment, .. } = recovered.map_err(|error| match error {
            RecoverError::Version { .. } => StoreError::Newer(format!("{}: {error}", self.name())),
            _ => StoreError::Damaged(format!("{}: {error}", self.name())),
        })?;
        let found = (segment.cluster.0, segment.incarnation.0, segment.number, boot.snapshot.index);
        if found != (owner.founding.group, owner.incarnation, self.number, self.base) {
            return Err(StoreError::Damaged(format!("{} does not belong to this store", self.name())));
        }
        Ok(boot)
    }
}

/// The term of the entry at `index`, and the entries after it.
pub(super) fn entries_after(boot: &Boot, index: u64) -> Option<(u64, &[Entry])> {
    let skipped = usize::try_from(index.checked_sub(boot.snapshot.index)?).ok()?;
    let (before, after) = boot.entries.split_at_checked(skipped)?;
    Some((before.last().map_or(boot.snapshot.term, |entry| entry.term), after))
}
