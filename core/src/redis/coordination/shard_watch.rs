//! Detects a *stalled* shard, whose thread has stopped handling messages, so that this relay gives up its *lease*: its entry in the list
//! of running relays in Redis. After each renewal, the shards are sent that list and must acknowledge it.
//!
//! The link runs on a thread of its own. If it kept the lease while a shard stalls, no other relay would take over that shard's feeds
//! and webhooks, and every request to all relays would time out. So a renewal waits until the shards have applied the previous list.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::base::id::ShardId;
use crate::base::time::Time;

/// A shard that is silent for this long has stalled. This is shorter than a lease, so that the clients move to another relay before their
/// deliveries stop.
const PATIENCE: Duration = Duration::from_secs(7);
/// A pause of the whole process counts as at most this long.
const STEP_MAX: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct ShardWatch {
    awaited: BTreeSet<ShardId>,
    /// A shard stops with its last connection, while the others can still need the lease.
    stopped: BTreeSet<ShardId>,
    silence: Duration,
    checked_at: Time,
}

impl ShardWatch {
    /// A new list is sent to this many shards.
    pub(super) fn on_list_sent(&mut self, now: Time, shards: u16) {
        self.awaited = (0..shards).map(ShardId).filter(|shard| !self.stopped.contains(shard)).collect();
        self.silence = Duration::ZERO;
        self.checked_at = now;
    }

    pub(super) fn on_applied(&mut self, shard: ShardId) {
        self.awaited.remove(&shard);
    }

    pub(super) fn on_stopped(&mut self, shard: ShardId) {
        self.awaited.remove(&shard);
        self.stopped.insert(shard);
    }

    pub(super) fn awaits(&self, shard: ShardId) -> bool {
        self.awaited.contains(&shard)
    }

    pub(super) fn is_waiting(&self) -> bool {
        !self.awaited.is_empty()
    }

    /// Returns for how long a shard has been silent, if that counts as a stall. Call it several times a second.
    pub(super) fn check(&mut self, now: Time) -> Option<Duration> {
        self.silence += now.since(self.checked_at).min(STEP_MAX);
        self.checked_at = now;
        (self.is_waiting() && self.silence >= PATIENCE).then_some(self.silence)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_of_the_whole_process_is_no_stall() {
        let mut watch = ShardWatch::default();
        watch.on_list_sent(Time::ZERO, 2);
        let stalls: Vec<_> = (60..67).map(|seconds| watch.check(Time::from_millis(seconds * 1_000))).collect();
        assert_eq!(stalls, [None, None, None, None, None, None, Some(PATIENCE)]);
    }
}
