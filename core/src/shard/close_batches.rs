//! The rate at which a shard disconnects its clients during a graceful shutdown, or *drain*.
//!
//! Clients that are closed together reconnect together. Their handshakes would then delay every other new connection to the remaining
//! nodes, such as that of a backend which publishes. Like the lame duck mode of NATS, the shard therefore closes them in batches at a
//! fixed interval, and keeps serving the rest. The batches are larger if the shutdown would otherwise miss its deadline.

use std::time::Duration;

use crate::base::allowance::scaled;
use crate::base::time::Time;
use crate::settings::Config;

/// The time from one batch to the next.
pub(super) const INTERVAL: Duration = Duration::from_millis(250);
/// The smallest batch. With the interval, that is 1,000 clients a second.
pub(super) const BATCH_MIN: usize = 250;

/// The batches that are still to come. The last one is left to the drain, which closes all remaining connections.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct CloseBatches {
    batch_size: usize,
    batches_left: usize,
    next_at: Time,
}

impl CloseBatches {
    /// Plans the batches so that the last is due within half of `WRS_DRAIN_TIMEOUT`. The other half is for slow clients and for
    /// leaving the cluster.
    pub(super) fn new(now: Time, config: &Config, clients: usize) -> Self {
        let batches_max = 1 + (config.drain_timeout / 2).div_duration_f64(INTERVAL) as usize;
        let batch_size = clients.div_ceil(batches_max).max(scaled(BATCH_MIN, config.list_chunk));
        CloseBatches { batch_size, batches_left: clients.div_ceil(batch_size), next_at: now }
    }

    pub(super) fn deadline(self) -> Time {
        self.next_at
    }

    /// Returns the size of the batch that is due, or `None` for the last one. A late batch does not postpone the others.
    pub(super) fn next_batch(&mut self) -> Option<usize> {
        self.batches_left = self.batches_left.saturating_sub(1);
        self.next_at = self.next_at + INTERVAL;
        (self.batches_left > 0).then_some(self.batch_size)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the sizes of the batches before the last one, and the milliseconds until that is due.
    fn batches(clients: usize, timeout_ms: u64) -> (Vec<usize>, u128) {
        let config = Config { drain_timeout: Duration::from_millis(timeout_ms), ..Config::default() };
        let start = Time::from_millis(1);
        let (mut close_batches, mut sizes) = (CloseBatches::new(start, &config, clients), Vec::new());
        loop {
            let elapsed = close_batches.deadline().since(start).as_millis();
            let Some(size) = close_batches.next_batch() else { return (sizes, elapsed) };
            sizes.push(size);
        }
    }

    #[test]
    fn a_single_batch_is_closed_at_once() {
        assert_eq!(batches(0, 10_000), (vec![], 0));
        assert_eq!(batches(250, 10_000), (vec![], 0));
        assert_eq!(batches(1_000_000, 499), (vec![], 0));
    }

    #[test]
    fn the_smallest_batches_close_a_thousand_clients_a_second() {
        assert_eq!(batches(251, 10_000), (vec![250], 250));
        assert_eq!(batches(3_250, 10_000), (vec![250; 12], 3_000));
    }

    #[test]
    fn the_last_batch_is_due_within_half_of_the_timeout() {
        assert_eq!(batches(21_000, 10_000), (vec![1_000; 20], 5_000));
        assert_eq!(batches(21_000, 1_499), (vec![7_000; 2], 500));
    }
}
