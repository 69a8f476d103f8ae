//! Keeps a node's copy of a Redis hash up to date. The token revocations and the definitions of feeds and webhooks use it.
//!
//! After each subscription to the changes, the node scans the hash, and writes back the entries that the engine has lost.
//! `FLUSHALL` and evictions end no connection, so it also compares the size of the hash with its copy every second. If the
//! subscription is refused, as by a full Redis 8, it scans all the same, and starts over at intervals.

use std::collections::BTreeSet;
use std::time::Duration;

use super::scripts::{Call, Reply, Script};
use crate::base::time::Time;

static COUNT: Script =
    Script::new("#!lua flags=no-writes\nreturn {redis.call('HLEN', KEYS[1]), tonumber(redis.call('TIME')[1])}");
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Without a subscription, each entry adds this to the pause between two scans, which limits the engine's load.
const PAUSE_PER_ENTRY: Duration = Duration::from_micros(100);

#[derive(Debug)]
enum Stage {
    /// With the cursor of `HSCAN`.
    Scanning(String),
    /// With the time of the next check.
    Loaded(Time),
}

/// What to do next.
#[derive(Debug)]
pub(in crate::redis) enum Step<K> {
    /// Pass the reply to [`HashCopy::on_scanned`], after merging its [`scanned_fields`].
    Scan(Call),
    /// Write these entries back.
    Restore(Vec<K>),
    /// Changes may be sent. They come after the lost entries, because the engine merges them with those.
    Loaded,
}

/// The work from one subscription to the next. `K` is the type of the fields.
#[derive(Debug)]
pub(in crate::redis) struct HashCopy<K> {
    stage: Stage,
    is_subscribed: bool,
    /// The known entries that have not been seen in the engine.
    missing: BTreeSet<K>,
    /// The entries of which the engine has shown an older version. Seeing the current one does not remove them, because a reply can arrive
    /// after a later notification.
    outdated: BTreeSet<K>,
}

/// A call whose reply is the size of the hash, and the engine's Unix time in seconds.
pub(in crate::redis) fn count(key: &str) -> Call {
    COUNT.call(&[key])
}

/// The fields and values in the reply to `HSCAN`, and the next cursor.
pub(in crate::redis) fn scanned_fields(reply: &Reply) -> Option<(&[[Reply; 2]], &str)> {
    let [cursor, fields] = reply.items()? else { return None };
    Some((fields.items()?.as_chunks().0, cursor.text()?))
}

impl<K: Ord> HashCopy<K> {
    /// Starts with a scan.
    pub(in crate::redis) fn new(is_subscribed: bool, known: impl Iterator<Item = K>) -> Self {
        HashCopy {
            stage: Stage::Scanning("0".to_owned()),
            is_subscribed,
            missing: known.collect(),
            outdated: BTreeSet::new(),
        }
    }

    pub(in crate::redis) fn is_subscribed(&self) -> bool {
        self.is_subscribed
    }

    /// The engine has shown an entry. If it is not current, another node has written back one that is older than this node's.
    pub(in crate::redis) fn on_seen(&mut self, field: K, is_current: bool) {
        self.missing.remove(&field);
        if !is_current {
            self.outdated.insert(field);
        }
    }

    pub(in crate::redis) fn next_step(&mut self, key: &str, entries_max: usize) -> Step<K> {
        match &self.stage {
            Stage::Scanning(cursor) => Step::Scan(Call::of(&["HSCAN", key, cursor, "COUNT", &entries_max.to_string()])),
            Stage::Loaded(_) if self.missing.is_empty() && self.outdated.is_empty() => Step::Loaded,
            Stage::Loaded(_) => {
                let next = || self.outdated.pop_first().or_else(|| self.missing.pop_first());
                Step::Restore(std::iter::from_fn(next).take(entries_max).collect())
            }
        }
    }

    /// Returns whether the scan is complete. The copy has `known` entries.
    pub(in crate::redis) fn on_scanned(&mut self, now: Time, cursor: &str, known: usize) -> bool {
        let polled = if self.is_subscribed { 0 } else { u32::try_from(known).unwrap_or(u32::MAX) };
        self.stage = match cursor {
            "0" => Stage::Loaded(now + CHECK_INTERVAL + PAUSE_PER_ENTRY * polled),
            _ => Stage::Scanning(cursor.to_owned()),
        };
        cursor == "0"
    }

    /// Returns true once per interval. Then [`count`] the entries, or start over if there is no subscription.
    pub(in crate::redis) fn take_check(&mut self, now: Time) -> bool {
        let is_due = matches!(self.stage, Stage::Loaded(next_check) if now >= next_check);
        if is_due {
            self.stage = Stage::Loaded(now + CHECK_INTERVAL);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outdated_entry_is_written_back_although_a_late_reply_shows_the_current_one() {
        let mut copy = HashCopy::new(true, ["kept", "lost", "replaced"].into_iter());
        for (field, is_current) in [("kept", true), ("replaced", false), ("replaced", true)] {
            copy.on_seen(field, is_current);
        }
        assert!(copy.on_scanned(Time::ZERO, "0", 3));
        for field in ["replaced", "lost"] {
            assert!(matches!(copy.next_step("key", 1), Step::Restore(fields) if fields == [field]), "{field}");
        }
        assert!(matches!(copy.next_step("key", 1), Step::Loaded));
    }
}
