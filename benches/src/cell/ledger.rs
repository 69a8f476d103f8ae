//! Tracks the delivery of each message in a fan-out.
//!
//! A publisher sends a whole window in one write, and the next one when the slowest receiver has all of it. Every payload
//! has a sequence number, and each receiver must see the numbers in order and without a gap.

use super::span::DRAIN_TIMEOUT;
use crate::load::histogram::Histogram;
use std::time::{Duration, Instant};

/// The delivery state of several channels, each with one publisher.
pub(super) struct Ledger {
    receivers: u32,
    windows: Vec<Window>,
    pub(super) delivered: u64,
    disordered: u64,
    pub(super) times: Histogram,
}

/// The outstanding messages of one channel.
#[derive(Clone)]
struct Window {
    /// Each message's number of deliveries and its send time, indexed by its sequence number modulo the window.
    underway: Vec<(u32, Instant)>,
    sent: u64,
    done: u64,
}

impl Window {
    fn slot(&mut self, sequence: u64) -> Option<&mut (u32, Instant)> {
        let slots = self.underway.len() as u64;
        self.underway.get_mut((sequence % slots) as usize)
    }
}

impl Ledger {
    /// Creates an empty ledger. Each channel has `receivers` receivers, and at most `window` messages in flight.
    pub(super) fn new(channels: usize, receivers: usize, window: usize) -> Self {
        let window = Window { underway: vec![(0, Instant::now()); window.max(1)], sent: 0, done: 0 };
        Self {
            receivers: u32::try_from(receivers).unwrap_or(u32::MAX),
            windows: vec![window; channels],
            delivered: 0,
            disordered: 0,
            times: Histogram::default(),
        }
    }

    /// Lets `encode` write a channel's next window if the previous one has been delivered. Returns whether it did.
    pub(super) fn fill(&mut self, channel: usize, mut encode: impl FnMut(u64)) -> bool {
        let Some(window) = self.windows.get_mut(channel).filter(|window| window.done == window.sent) else {
            return false;
        };
        let (until, now) = (window.sent + window.underway.len() as u64, Instant::now());
        while window.sent < until {
            encode(window.sent);
            if let Some(slot) = window.slot(window.sent) {
                *slot = (0, now);
            }
            window.sent += 1;
        }
        true
    }

    /// Whether a measurement may start or end now. With one channel it covers whole windows only, because the server spends
    /// its CPU time on a window before the receivers count it. Several channels are never idle at the same time.
    pub(super) fn can_sample(&self, silence: Duration) -> bool {
        silence > DRAIN_TIMEOUT || !matches!(self.windows.as_slice(), [only] if only.done != only.sent)
    }

    /// Whether the run has ended: the load has stopped and everything is delivered, or deliveries have timed out.
    pub(super) fn is_over(&self, is_running: bool, silence: Duration) -> bool {
        silence > DRAIN_TIMEOUT || (!is_running && self.windows.iter().all(|window| window.done == window.sent))
    }

    /// The number of missing, duplicated or reordered deliveries.
    pub(super) fn lost(&self) -> u64 {
        let sent: u64 = self.windows.iter().map(|window| window.sent).sum();
        (sent * u64::from(self.receivers)).abs_diff(self.delivered) + self.disordered
    }

    /// Records a delivery to a receiver whose next sequence number is `expected`.
    pub(super) fn arrive(&mut self, channel: usize, expected: &mut u64, sequence: u64, now: Instant) {
        let Some(window) = self.windows.get_mut(channel) else { return };
        self.delivered += 1;
        // Count duplicated and reordered messages here. A gap shows up in the total, and must not block the window.
        if sequence < *expected || sequence >= window.sent {
            self.disordered += 1;
            return;
        }
        *expected = sequence + 1;
        let Some((arrived, since)) = window.slot(sequence) else { return };
        *arrived += 1;
        if *arrived == self.receivers {
            self.times.add(now.saturating_duration_since(*since));
            window.done = sequence + 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_window_is_sent_whole_after_every_receiver_has_the_previous_one() {
        let (mut ledger, mut expected, mut sent) = (Ledger::new(1, 2, 3), [0, 0], Vec::new());
        assert!(ledger.fill(0, |sequence| sent.push(sequence)));
        for sequence in 0..3 {
            for expected in &mut expected {
                assert!(!ledger.fill(0, |sequence| sent.push(sequence)));
                assert!(!ledger.can_sample(Duration::ZERO));
                ledger.arrive(0, expected, sequence, Instant::now());
            }
        }
        assert!(ledger.can_sample(Duration::ZERO));
        assert!(ledger.fill(0, |sequence| sent.push(sequence)));
        assert_eq!(sent, [0, 1, 2, 3, 4, 5]);
    }
}
