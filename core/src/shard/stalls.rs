//! Detects a stalled shard, that is, one whose thread has stopped running, so that the cluster can evict its node.
//!
//! Shard 0 alone renews the lease that lets the node serve clients. If it kept doing so while a *sibling* (another shard of the node) is
//! stalled, the whole cluster would wait for that sibling's channels, and no change would be confirmed. So the siblings acknowledge each
//! renewal, and shard 0 measures how long they are silent. `patience` is the longest silence that does not count as a stall.

use std::time::Duration;

use crate::base::id::ShardId;
use crate::base::time::Time;

/// The gap between two renewals adds at most `patience / GAP_DIVISOR` to a silence. A pause of the whole process, or a period without a
/// lease, therefore does not look like the stall of one shard.
const GAP_DIVISOR: u32 = 4;

#[derive(Debug)]
pub(super) struct StallWatch {
    /// How long each sibling has been silent.
    silences: Vec<Duration>,
    last_renewal: Time,
}

impl StallWatch {
    pub(super) fn new(siblings: usize) -> Self {
        StallWatch { silences: vec![Duration::ZERO; siblings], last_renewal: Time::ZERO }
    }

    /// Records that a renewal is sent to the siblings, and adds the time since the previous one to their silences.
    pub(super) fn on_renewal(&mut self, now: Time, patience: Duration) {
        let step = now.since(self.last_renewal).min(patience / GAP_DIVISOR);
        self.last_renewal = now;
        self.silences.iter_mut().for_each(|silence| *silence = silence.saturating_add(step));
    }

    pub(super) fn on_acknowledged(&mut self, shard: ShardId) {
        if let Some(silence) = usize::from(shard.0).checked_sub(1).and_then(|sibling| self.silences.get_mut(sibling)) {
            *silence = Duration::ZERO;
        }
    }

    /// The longest silence of a sibling, if it exceeds the patience.
    pub(super) fn stall(&self, patience: Duration) -> Option<Duration> {
        self.silences.iter().copied().max().filter(|silence| *silence > patience)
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
            watch.on_renewal(Time::from_millis(millis), PATIENCE);
            watch.on_acknowledged(ShardId(1));
            assert_eq!(watch.stall(PATIENCE), (millis > 7_000).then_some(Duration::from_millis(millis)));
        }
        watch.on_acknowledged(ShardId(2));
        assert_eq!(watch.stall(PATIENCE), None);
    }

    #[test]
    fn a_pause_of_the_whole_process_is_no_stall() {
        let mut watch = StallWatch::new(1);
        watch.on_renewal(Time::from_millis(1_000), PATIENCE);
        watch.on_renewal(Time::from_millis(60_000), PATIENCE);
        assert_eq!(watch.stall(PATIENCE), None);
    }
}
