//! Notices that another shard of this node has stopped running.
//!
//! Shard 0 alone renews the node's lease. If it continued while a sibling stands still, the whole cluster would wait for that sibling's
//! channels, and no change would be confirmed. So it pings the siblings, and the node asks for its eviction if one stays silent.
//!
//! Pings are counted, not timed, so a pause of the whole process does not look like a stall of one shard.

use std::time::Duration;

use crate::base::id::ShardId;
use crate::base::time::Time;

/// A sibling is stalled once it has been silent for this many intervals between pings.
const INTERVALS_MAX: u32 = 7;

#[derive(Debug)]
pub(super) struct StallWatch {
    /// The pings that each sibling has been sent since its last response.
    unanswered: Vec<u32>,
    next_ping: Time,
}

impl StallWatch {
    pub(super) fn new(siblings: usize) -> Self {
        StallWatch { unanswered: vec![0; siblings], next_ping: Time::ZERO }
    }

    /// Returns whether to ping the siblings now. They may stay silent for `patience`.
    pub(super) fn take_ping(&mut self, now: Time, patience: Duration) -> bool {
        if now < self.next_ping {
            return false;
        }
        self.next_ping = now + patience / INTERVALS_MAX;
        self.unanswered.iter_mut().for_each(|pings| *pings = pings.saturating_add(1));
        true
    }

    pub(super) fn on_response(&mut self, shard: ShardId) {
        if let Some(pings) = usize::from(shard.0).checked_sub(1).and_then(|sibling| self.unanswered.get_mut(sibling)) {
            *pings = 0;
        }
    }

    pub(super) fn has_stalled_sibling(&self) -> bool {
        self.unanswered.iter().any(|pings| *pings > INTERVALS_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PATIENCE: Duration = Duration::from_secs(7);

    #[test]
    fn a_sibling_is_stalled_from_the_end_of_the_patience_until_it_responds() {
        let mut watch = StallWatch::new(2);
        for millis in (0..10_000).step_by(250) {
            if watch.take_ping(Time::from_millis(millis), PATIENCE) {
                watch.on_response(ShardId(1));
            }
            assert_eq!(watch.has_stalled_sibling(), millis >= 7_000, "after {millis} ms");
        }
        watch.on_response(ShardId(2));
        assert!(!watch.has_stalled_sibling());
    }

    #[test]
    fn a_pause_of_the_whole_process_is_no_stall() {
        let mut watch = StallWatch::new(1);
        assert!(watch.take_ping(Time::ZERO, PATIENCE));
        assert!(watch.take_ping(Time::from_millis(60_000), PATIENCE));
        assert!(!watch.has_stalled_sibling());
    }
}
