//! The users whose JWTs are revoked. A cluster keeps them in its catalogue, and relays share them through the *engine* (Redis).
//!
//! All times are Unix seconds. Expired entries are removed when others are added, using the time in the command, so that every
//! node keeps the same entries.

use std::ops::Bound;
use std::sync::Arc;

use crate::base::shared_map::{SharedMap, SharedSet};

/// The maximum number of entries.
pub(crate) const REVOCATIONS_MAX: usize = 100_000;
/// The `notBefore` of a permanent ban: the last second of the year 9999.
pub(crate) const FOREVER: u64 = 253_402_300_799;
/// The maximum length of a user in bytes.
pub(crate) const USER_BYTES_MAX: usize = 255;
/// The most expired entries that one command removes.
const PURGE_MAX: usize = 64;

/// Returns whether a JWT can identify this user.
pub(crate) fn is_user(text: &str) -> bool {
    (1..=USER_BYTES_MAX).contains(&text.len()) && !text.chars().any(char::is_control)
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Revocation {
    /// Tokens with an earlier `iat` are refused.
    pub(crate) not_before: u64,
    /// From this time on, all of those tokens have expired.
    pub(crate) expires: u64,
}

/// A user's latest revocation in the engine (`WRS_ENGINE`). A `not_before` of 0 means that it was lifted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SharedRevocation {
    /// The engine's time of the change, in Unix milliseconds.
    pub(crate) time: u64,
    pub(crate) revocation: Revocation,
}

/// What a shard knows of the engine's revocations. They are not in the catalogue, because every node gets them from the engine.
#[derive(Debug, Default)]
pub(crate) enum EngineRevocations {
    #[default]
    NoEngine,
    Loading,
    Loaded(SharedMap<Arc<str>, SharedRevocation>),
}

impl EngineRevocations {
    fn entries(&self) -> Option<&SharedMap<Arc<str>, SharedRevocation>> {
        if let EngineRevocations::Loaded(entries) = self { Some(entries) } else { None }
    }

    pub(crate) fn is_loading(&self) -> bool {
        matches!(self, EngineRevocations::Loading)
    }

    #[inline]
    pub(crate) fn not_before(&self, user: &str) -> Option<u64> {
        Some(self.entries()?.get(user)?.revocation.not_before)
    }

    /// Like [`Revocations::range`], without the revocations that were lifted.
    pub(crate) fn range(&self, after: Option<&str>) -> impl Iterator<Item = (&Arc<str>, Revocation)> + use<'_> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let entries = self.entries().map(|entries| entries.iter_from::<str>(from)).into_iter().flatten();
        entries.map(|(user, entry)| (user, entry.revocation)).filter(|(_, revocation)| revocation.not_before > 0)
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Revocations {
    by_user: SharedMap<Arc<str>, Revocation>,
    by_expiry: SharedSet<(u64, Arc<str>)>,
}

impl Revocations {
    /// Returns a user's entry, which may have expired.
    pub(crate) fn get(&self, user: &str) -> Option<Revocation> {
        self.by_user.get(user).copied()
    }

    /// Iterates in order over the users after `after`, including expired entries.
    pub(crate) fn range(&self, after: Option<&str>) -> impl Iterator<Item = (&Arc<str>, Revocation)> + use<'_> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.by_user.iter_from::<str>(from).map(|(user, revocation)| (user, *revocation))
    }

    /// Returns whether any entry has not expired at `now`.
    pub(crate) fn any_active(&self, now: u64) -> bool {
        self.by_expiry.last().is_some_and(|(expires, _)| *expires > now)
    }

    /// Adds an entry, or moves the times of an existing one ahead. Returns false if the list is full.
    pub(super) fn add(&mut self, user: &Arc<str>, revocation: Revocation, now: u64) -> bool {
        for _ in 0..PURGE_MAX {
            let Some((_, expired)) = self.by_expiry.first().filter(|(expires, _)| *expires <= now).cloned() else {
                break;
            };
            self.remove(&expired);
        }
        let known = self.remove(user).unwrap_or(revocation);
        if self.by_user.len() >= REVOCATIONS_MAX {
            return false;
        }
        let (not_before, expires) =
            (known.not_before.max(revocation.not_before), known.expires.max(revocation.expires));
        self.by_user.insert(Arc::clone(user), Revocation { not_before, expires });
        self.by_expiry.insert((expires, Arc::clone(user)));
        true
    }

    pub(super) fn remove(&mut self, user: &Arc<str>) -> Option<Revocation> {
        let revocation = self.by_user.remove(user)?;
        self.by_expiry.remove(&(revocation.expires, Arc::clone(user)));
        Some(revocation)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "long: scripts/test-long"]
    fn a_full_list_accepts_repeats_and_makes_room_as_entries_expire() {
        let (mut list, until) = (Revocations::default(), |expires| Revocation { not_before: 1, expires });
        for number in 0..REVOCATIONS_MAX {
            assert!(list.add(&number.to_string().into(), until(10), 0));
        }
        assert!(!list.add(&"ada".into(), until(30), 9) && list.add(&"0".into(), until(20), 9));
        assert!(list.add(&"ada".into(), until(30), 10));
        assert_eq!((list.get("0"), list.get("1")), (Some(until(20)), None));
        assert_eq!([list.by_user.len(), list.by_expiry.len()], [REVOCATIONS_MAX - PURGE_MAX + 1; 2]);
    }
}
