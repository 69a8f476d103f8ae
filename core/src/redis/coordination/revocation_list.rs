//! This node's copy of the token revocations (bans) in Redis, with one entry per user, and its distribution to the shards.
//!
//! The newer of two entries wins, so they may arrive in any order. One update at a time goes to all shards. A request gets its
//! response once they have all applied it.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::base::id::ShardId;
use crate::base::shared_map::SharedMap;
use crate::model::catalogue::Outcome;
use crate::model::revocations::{REVOCATIONS_MAX, Revocation, SharedRevocation, is_user};
use crate::peer_message::engine::EngineMessage;
use crate::redis::state::shard_queue::ShardQueue;

/// The engine's hash can exceed its limit when relays restore different entries.
const ENTRIES_MAX: usize = 2 * REVOCATIONS_MAX;
/// The most users whose connections a shard checks for one update.
const UPDATE_USERS: usize = 1_024;

/// Reads a field of the hash.
pub(in crate::redis) fn decode_entry(user: &str, value: &str) -> Option<(Arc<str>, SharedRevocation)> {
    let numbers: Option<Vec<u64>> = value.splitn(4, ' ').map(|number| number.parse().ok()).collect();
    let [time, not_before, expires] = numbers?[..] else { return None };
    is_user(user).then(|| (user.into(), SharedRevocation { time, revocation: Revocation { not_before, expires } }))
}

/// Reads a notification, which is a value and then its user.
pub(in crate::redis) fn decode_change(text: &str) -> Option<(Arc<str>, SharedRevocation)> {
    let (value, user) = text.split_at_checked(text.match_indices(' ').nth(2)?.0)?;
    decode_entry(user.get(1..)?, value)
}

pub(in crate::redis) fn encode_entry(SharedRevocation { time, revocation }: &SharedRevocation) -> String {
    format!("{time} {} {}", revocation.not_before, revocation.expires)
}

#[derive(Debug, Default)]
pub(in crate::redis) struct RevocationList {
    shards: u16,
    entries: SharedMap<Arc<str>, SharedRevocation>,
    by_expiry: BTreeSet<(u64, Arc<str>)>,
    is_loaded: bool,
    /// Whether the shards need an update, and the users that have changed.
    is_dirty: bool,
    changed: BTreeSet<Arc<str>>,
    /// The shards that have not applied the last update yet.
    unapplied: u16,
    /// `version` counts the changes. The shards have been sent all changes up to `sent_version`, and have applied all up to
    /// `applied_version`.
    version: u64,
    sent_version: u64,
    applied_version: u64,
    /// `responses` wait for the next update. Those in `due` wait until the shards have applied the last one.
    responses: Vec<(ShardId, u64, Outcome)>,
    due: Vec<(ShardId, u64, Outcome)>,
}

impl RevocationList {
    pub(in crate::redis) fn new(shards: u16) -> Self {
        RevocationList { shards: shards.max(1), ..RevocationList::default() }
    }

    pub(in crate::redis) fn is_loaded(&self) -> bool {
        self.is_loaded
    }

    pub(in crate::redis) fn set_loaded(&mut self) {
        self.is_dirty |= !std::mem::replace(&mut self.is_loaded, true);
    }

    /// Returns the number of changes so far, and how many of them every shard has applied.
    pub(in crate::redis) fn versions(&self) -> (u64, u64) {
        (self.version, self.applied_version)
    }

    pub(in crate::redis) fn entries(&self) -> &SharedMap<Arc<str>, SharedRevocation> {
        &self.entries
    }

    /// Returns whether the entry is at least as new as the known one.
    pub(in crate::redis) fn merge(&mut self, user: &Arc<str>, entry: SharedRevocation) -> bool {
        let known = self.entries.get(user).copied();
        if known.is_some_and(|known| known.time >= entry.time) {
            return known == Some(entry);
        }

        // The link has no wall clock, but the entry's timestamp is a lower bound for the current time.
        self.remove_expired(entry.time / 1_000);
        if known.is_some() || self.entries.len() < ENTRIES_MAX {
            if let Some(old) = known {
                self.by_expiry.remove(&(old.revocation.expires, user.clone()));
            }
            self.by_expiry.insert((entry.revocation.expires, user.clone()));
            self.entries.insert(user.clone(), entry);
            self.changed.insert(user.clone());
            self.version += 1;
            self.is_dirty = true;
        }
        true
    }

    pub(in crate::redis) fn remove_expired(&mut self, unix_seconds: u64) {
        while self.by_expiry.first().is_some_and(|(expires, _)| *expires <= unix_seconds)
            && let Some((_, expired)) = self.by_expiry.pop_first()
        {
            self.entries.remove(&expired);
            self.changed.remove(&expired);
        }
    }

    /// Responds once the shards have applied everything that was merged before.
    pub(in crate::redis) fn respond(&mut self, shard: ShardId, ticket: u64, outcome: Outcome) {
        self.responses.push((shard, ticket, outcome));
        self.is_dirty = true;
    }

    pub(in crate::redis) fn on_applied(&mut self) {
        self.unapplied = self.unapplied.saturating_sub(1);
        if self.unapplied == 0 {
            self.applied_version = self.sent_version;
        }
    }

    pub(in crate::redis) fn flush(&mut self, outgoing: &mut ShardQueue) {
        if self.unapplied > 0 {
            return;
        }
        for (shard, ticket, outcome) in std::mem::take(&mut self.due) {
            outgoing.send(shard, EngineMessage::Revoked { ticket, outcome });
        }
        if !self.is_dirty || !self.is_loaded {
            return;
        }
        let users: Arc<[Arc<str>]> = std::iter::from_fn(|| self.changed.pop_first()).take(UPDATE_USERS).collect();
        self.is_dirty = !self.changed.is_empty();
        self.unapplied = self.shards;
        if !self.is_dirty {
            self.sent_version = self.version;
            self.due = std::mem::take(&mut self.responses);
        }
        for shard in (0..self.shards).map(ShardId) {
            outgoing.send(shard, EngineMessage::Revocations { entries: self.entries.clone(), users: users.clone() });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newer_entry_wins_and_expired_ones_are_removed() {
        let mut list = RevocationList::new(1);
        let mut merge = |text| decode_change(text).map(|(user, entry)| list.merge(&user, entry));
        let results =
            ["2000 0 9 ada l", "1000 5 9 ada l", "2000 0 9 ada l", "3000 1 4 bob", "4000 5 9 eve"].map(&mut merge);
        assert_eq!(results, [true, false, true, true, true].map(Some));
        assert_eq!(["1 2 ada", "1 2 3 ", "1 2 -3 ada", "1 2 3 a\n"].map(&mut merge), [None; 4]);
        let left: Vec<_> = list.entries.iter().map(|(user, entry)| format!("{} {user}", encode_entry(entry))).collect();
        assert_eq!(left, ["2000 0 9 ada l", "4000 5 9 eve"]);
    }
}
