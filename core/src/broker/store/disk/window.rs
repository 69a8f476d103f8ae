//! Flow control for durable channels: limits the bytes that a shard has sent to the storage leader and that are not confirmed yet.
//!
//! The leader applies a shard's writes in order, so a small write waits for all large ones before it. Large writes are therefore limited to
//! half of what the leader has confirmed in about the last half second.

use std::time::Duration;

use crate::base::time::Time;

/// The most bytes of a small write.
const SMALL_BYTES_MAX: usize = 4 << 10;
/// No write is sent while those of its size have this many bytes.
const BYTES_MAX: usize = 2 << 20;
/// The limit for large writes never falls below this.
const LARGE_BYTES_MIN: usize = 128 << 10;
const PERIOD: Duration = Duration::from_millis(250);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum WriteSize {
    Small,
    Large,
}

impl WriteSize {
    pub(super) fn of(bytes: usize) -> Self {
        if bytes <= SMALL_BYTES_MAX { WriteSize::Small } else { WriteSize::Large }
    }
}

#[derive(Debug, Default)]
pub(super) struct Window {
    small_bytes: usize,
    large_bytes: usize,
    /// The bytes of the large writes that were confirmed in the period before `period_start`, and since then.
    confirmed: [usize; 2],
    period_start: Time,
}

impl Window {
    pub(super) fn has_room(&mut self, now: Time, size: WriteSize) -> bool {
        if size == WriteSize::Small {
            return self.small_bytes < BYTES_MAX;
        }
        self.advance(now);
        self.large_bytes < (self.confirmed.iter().sum::<usize>() / 2).clamp(LARGE_BYTES_MIN, BYTES_MAX)
    }

    pub(super) fn on_sent(&mut self, bytes: usize) {
        match WriteSize::of(bytes) {
            WriteSize::Small => self.small_bytes += bytes,
            WriteSize::Large => self.large_bytes += bytes,
        }
    }

    pub(super) fn on_confirmed(&mut self, now: Time, bytes: usize) {
        if WriteSize::of(bytes) == WriteSize::Small {
            self.small_bytes -= bytes;
            return;
        }
        self.advance(now);
        self.large_bytes -= bytes;
        self.confirmed[1] += bytes;
    }

    fn advance(&mut self, now: Time) {
        let elapsed = now.since(self.period_start);
        if elapsed >= PERIOD {
            self.confirmed = [if elapsed < 2 * PERIOD { self.confirmed[1] } else { 0 }, 0];
            self.period_start = now;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WRITE: usize = 64 << 10;

    /// Fills the window, and returns how many writes are in flight in each round.
    fn rounds(round_trip: Duration) -> Vec<usize> {
        let mut window = Window::default();
        let mut now = Time::ZERO;
        let round = |_| {
            let sent =
                std::iter::from_fn(|| window.has_room(now, WriteSize::Large).then(|| window.on_sent(WRITE))).count();
            assert!(window.has_room(now, WriteSize::Small));
            now = now + round_trip;
            for _ in 0..sent {
                window.on_confirmed(now, WRITE);
            }
            sent
        };
        (0..7).map(round).collect()
    }

    #[test]
    fn the_window_grows_only_while_writes_are_confirmed_quickly() {
        assert_eq!(rounds(Duration::from_millis(1)), [2, 2, 2, 3, 5, 7, 11]);
        assert_eq!(rounds(Duration::from_secs(1)), [2; 7]);
    }
}
