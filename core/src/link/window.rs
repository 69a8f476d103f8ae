//! A send window that limits the reliable messages in flight on a link, so that they delay heartbeats only briefly.
//!
//! Bytes that were written cannot be overtaken, whether they wait in the kernel, in a proxy or in a router. So the
//! sender keeps only as much in flight as the link delivers within a target delay, and the rest stays in the send queue. It
//! measures the delivery rate with a ping after every quarter of the window: the pong confirms all bytes before the
//! ping.

use std::collections::VecDeque;
use std::time::Duration;

use crate::base::time::Time;

/// The initial and minimum window size.
const BYTES_MIN: u64 = 64 << 10;
const BYTES_MAX: u64 = 64 << 20;
/// The additive increase of the window. Both directions share the round-trip time, and this lets the smaller window catch up.
const BYTES_STEP: u64 = 16 << 10;
/// The largest part of a message that is written at once.
const PART_BYTES_MAX: u64 = 256 << 10;

/// A ping that follows reliable messages.
#[derive(Debug)]
struct Probe {
    stamp: u64,
    /// The total bytes sent before the ping, and how many of them were unconfirmed.
    sent: u64,
    in_flight: u64,
}

#[derive(Debug)]
pub(super) struct Window {
    /// How much the bytes in flight may add to the round-trip time.
    delay_max: Duration,
    round_trip_min: Duration,
    size: u64,
    sent: u64,
    confirmed: u64,
    /// The probes that await a pong. They are at least a quarter of [`BYTES_MIN`] apart, so the window size bounds this queue.
    probes: VecDeque<Probe>,
}

impl Window {
    pub(super) fn new(delay_max: Duration) -> Self {
        let probes = VecDeque::new();
        Window { delay_max, round_trip_min: Duration::MAX, size: BYTES_MIN, sent: 0, confirmed: 0, probes }
    }

    /// The round trip without any queue, or `None` before the first pong.
    pub(super) fn shortest_round_trip(&self) -> Option<Duration> {
        (self.round_trip_min < Duration::MAX).then_some(self.round_trip_min)
    }

    pub(super) fn is_open(&self) -> bool {
        self.sent - self.confirmed < self.size
    }

    /// The size of the parts in which a large message is sent.
    pub(super) fn part_bytes(&self) -> usize {
        (self.size / 4).min(PART_BYTES_MAX) as usize
    }

    pub(super) fn on_sent(&mut self, bytes: u64) {
        self.sent += bytes;
    }

    /// Returns whether a probe is due. A closed window always has a probe in flight or due, so it cannot stall.
    pub(super) fn wants_probe(&self) -> bool {
        self.sent - self.probes.back().map_or(self.confirmed, |probe| probe.sent) >= self.size / 4
    }

    /// Records that a probe was sent. `stamp` is the ping's time in nanoseconds, and exceeds that of all earlier pings.
    pub(super) fn on_probe(&mut self, stamp: u64) {
        self.probes.push_back(Probe { stamp, sent: self.sent, in_flight: self.sent - self.confirmed });
    }

    /// Handles any pong. The peer may respond only to the last of several pings.
    pub(super) fn on_pong(&mut self, now: Time, stamp: u64) {
        self.round_trip_min = self.round_trip_min.min(now.since(Time::from_nanos(stamp)));
        let acknowledged = std::iter::from_fn(|| self.probes.pop_front_if(|probe| probe.stamp <= stamp));
        let Some(probe) = acknowledged.last() else { return };
        self.confirmed = probe.sent;
        let round_trip = now.since(Time::from_nanos(probe.stamp));
        let target = self.round_trip_min.saturating_add(self.delay_max);
        let deliverable = u128::from(probe.in_flight) * target.as_nanos() / round_trip.as_nanos().max(1);
        // A short burst says little about a link's rate, so the window at most doubles what was in flight.
        let size = (deliverable + u128::from(BYTES_STEP)).min(u128::from(2 * probe.in_flight)) as u64;
        self.size = if round_trip > target { size } else { size.max(self.size) }.clamp(BYTES_MIN, BYTES_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DELAY_MS: u64 = 200;

    /// A sender that always has data, on a link with unlimited buffers.
    struct Link {
        window: Window,
        latency_ms: u64,
        now_ms: u64,
        /// When the link has transmitted everything so far, in microseconds.
        idle_at: u64,
        pongs: VecDeque<(u64, u64)>,
        stamp: u64,
    }

    impl Link {
        fn new(latency_ms: u64) -> Self {
            let mut window = Window::new(Duration::from_millis(DELAY_MS));
            window.on_pong(Time::from_millis(latency_ms), 0);
            Link { window, latency_ms, now_ms: latency_ms, idle_at: 0, pongs: VecDeque::new(), stamp: 0 }
        }

        /// Returns the percentage of the rate that was used, and the longest queue in milliseconds.
        fn run(&mut self, bytes_per_second: u64, seconds: u64) -> (u64, u64) {
            let (confirmed, mut queue_ms) = (self.window.confirmed, 0);
            for _ in 0..seconds * 1_000 {
                self.now_ms += 1;
                let now = Time::from_millis(self.now_ms);
                while let Some((_, stamp)) = self.pongs.pop_front_if(|(at, _)| *at <= self.now_ms) {
                    self.window.on_pong(now, stamp);
                }
                while self.window.is_open() {
                    let bytes = self.window.part_bytes() as u64;
                    self.window.on_sent(bytes);
                    self.idle_at = self.idle_at.max(self.now_ms * 1_000) + bytes * 1_000_000 / bytes_per_second;
                    if self.window.wants_probe() {
                        self.stamp = now.as_nanos().max(self.stamp + 1);
                        self.window.on_probe(self.stamp);
                        self.pongs.push_back((self.idle_at / 1_000 + self.latency_ms, self.stamp));
                    }
                }
                queue_ms = queue_ms.max((self.idle_at / 1_000).saturating_sub(self.now_ms));
            }
            ((self.window.confirmed - confirmed) * 100 / (bytes_per_second * seconds), queue_ms)
        }
    }

    #[test]
    fn a_link_is_filled_and_its_queue_stays_short() {
        for rate in [500_000, 2_500_000, 125_000_000] {
            for latency_ms in [1, 30, 150] {
                let mut link = Link::new(latency_ms);
                let ((_, first_queue_ms), (used, queue_ms)) = (link.run(rate, 5), link.run(rate, 10));
                let longest = first_queue_ms.max(queue_ms);
                assert!(used >= 95 && longest <= 2 * DELAY_MS, "{rate} B/s, {latency_ms} ms: {used} %, {longest} ms");
            }
        }
    }

    #[test]
    fn the_window_follows_a_change_of_the_rate() {
        let mut link = Link::new(1);
        for rate in [10_000_000, 1_000_000, 100_000_000] {
            link.run(rate, 8);
            let (used, queue_ms) = link.run(rate, 10);
            assert!(used >= 95 && queue_ms <= 2 * DELAY_MS, "{rate} B/s: {used} %, {queue_ms} ms");
        }
    }
}
