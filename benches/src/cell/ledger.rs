//! Which message of a fan-out has got how far.
//!
//! The window is honest: a message stays outstanding until the slowest receiver has it. Every payload starts with a
//! number; each receiver must see them without a gap, in order.

use super::span::DRAIN_TIMEOUT;
use crate::load::histogram::Histogram;
use std::time::{Duration, Instant};

/// The messages of some channels, each with one sender.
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
    /// Per message, by its number modulo the length: how many have it, and when it was sent.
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
    /// Nothing sent yet. Each channel has so many receivers, and at most `window` messages outstanding.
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

    /// Lets `encode` write messages until a channel's window is full. Returns whether there were any.
    pub(super) fn fill(&mut self, channel: usize, mut encode: impl FnMut(u64)) -> bool {
        let Some(window) = self.windows.get_mut(channel) else { return false };
        let (from, until, now) = (window.sent, window.done + window.underway.len() as u64, Instant::now());
        while window.sent < until {
            encode(window.sent);
            if let Some(slot) = window.slot(window.sent) {
                *slot = (0, now);
            }
            window.sent += 1;
        }
        window.sent > from
    }

    /// Whether all has arrived that was sent, or nothing comes any more.
    pub(super) fn is_over(&self, goes_on: bool, silence: Duration) -> bool {
        silence > DRAIN_TIMEOUT || (!goes_on && self.windows.iter().all(|window| window.done == window.sent))
    }

    /// What did not come, came again or out of order.
    pub(super) fn lost(&self) -> u64 {
        let sent: u64 = self.windows.iter().map(|window| window.sent).sum();
        (sent * u64::from(self.receivers)).abs_diff(self.delivered) + self.disordered
    }

    /// A message has reached a receiver that expects a number.
    pub(super) fn arrive(&mut self, channel: usize, expected: &mut u64, sequence: u64, now: Instant) {
        let Some(window) = self.windows.get_mut(channel) else { return };
        self.delivered += 1;
        // A gap shows in the total, and must not stop the window; what comes again or late shows here.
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
