//! The state that a benchmark's publishers and receivers share: counters, latencies and the format of a message's header.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use smol::channel::{Receiver, Sender, bounded};

use super::latency;
use crate::failure::Failure;

/// The size of the header at the start of every message.
pub(crate) const HEADER_BYTES: usize = 4 + 8 + 8;

/// A message's publisher, sequence number and send time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Header {
    /// The publisher's index.
    pub(crate) publisher: u32,
    /// The publisher's sequence number, starting at 1.
    pub(crate) number: u64,
    /// When the message was sent, or was due if the rate is limited, relative to [`Board::epoch`].
    pub(crate) at: Duration,
}

impl Header {
    /// Writes the header to the start of a message, which must have at least [`HEADER_BYTES`].
    pub(crate) fn write(self, message: &mut [u8]) {
        let nanos = u64::try_from(self.at.as_nanos()).unwrap_or(u64::MAX);
        let fields =
            self.publisher.to_be_bytes().into_iter().chain(self.number.to_be_bytes()).chain(nanos.to_be_bytes());
        for (slot, byte) in message.iter_mut().zip(fields) {
            *slot = byte;
        }
    }

    /// Reads the header of a message. Returns `None` if the message is too short.
    pub(crate) fn read(message: &[u8]) -> Option<Header> {
        let (publisher, rest) = message.split_first_chunk()?;
        let (number, rest) = rest.split_first_chunk()?;
        let nanos = rest.first_chunk()?;
        Some(Header {
            publisher: u32::from_be_bytes(*publisher),
            number: u64::from_be_bytes(*number),
            at: Duration::from_nanos(u64::from_be_bytes(*nanos)),
        })
    }
}

/// The counters and the wake-up signal of one publisher.
#[derive(Debug)]
pub(crate) struct Lane {
    /// Messages written to its connection.
    pub(crate) sent: AtomicU64,
    /// Deliveries of its messages, summed over all receivers.
    delivered: AtomicU64,
    wake: Sender<()>,
    woken: Receiver<()>,
}

impl Lane {
    /// Waits until this publisher's window may have opened, or the benchmark stops.
    pub(crate) async fn woken(&self) {
        // This cannot fail, because the lane owns both ends of the channel.
        let _ = self.woken.recv().await;
    }

    /// Wakes the publisher. If the channel is full, a wake-up is already pending.
    fn wake(&self) {
        let _ = self.wake.try_send(());
    }
}

/// The state that all connections of a benchmark share.
#[derive(Debug)]
pub(crate) struct Board {
    /// The start of the benchmark.
    pub(crate) epoch: Instant,
    /// One for each publisher.
    pub(crate) lanes: Vec<Lane>,
    receivers: u64,
    stopping: AtomicBool,
    misplaced: AtomicU64,
    /// Latency histograms. There are as many as threads, to reduce lock contention.
    times: Vec<Mutex<Histogram<u64>>>,
    fault: (Sender<Failure>, Receiver<Failure>),
}

impl Board {
    /// Creates the state for a benchmark in which each message is delivered to `receivers` connections.
    pub(crate) fn new(publishers: u32, receivers: u64, threads: usize) -> Result<Board, Failure> {
        let lane = |_| {
            let (wake, woken) = bounded(1);
            Lane { sent: AtomicU64::new(0), delivered: AtomicU64::new(0), wake, woken }
        };
        let times = (0..threads.max(1)).map(|_| latency::histogram().map(Mutex::new));
        Ok(Board {
            epoch: Instant::now(),
            lanes: (0..publishers).map(lane).collect(),
            receivers,
            stopping: AtomicBool::new(false),
            misplaced: AtomicU64::new(0),
            times: times.collect::<Result<_, _>>()?,
            fault: bounded(1),
        })
    }

    /// Records that connection `index` received a message in order.
    pub(crate) fn deliver(&self, index: usize, header: Header) {
        let time = self.epoch.elapsed().saturating_sub(header.at);
        if let Some(times) = self.times.get(index % self.times.len().max(1)) {
            latency::record(&mut times.lock().unwrap_or_else(PoisonError::into_inner), time);
        }
        let Some(lane) = self.lanes.get(header.publisher as usize) else { return };
        let before = lane.delivered.fetch_add(1, Relaxed);
        if self.rounds(before) != self.rounds(before + 1) {
            lane.wake();
        }
    }

    /// Records a message that is foreign, duplicated or out of order.
    pub(crate) fn misplace(&self) {
        self.misplaced.fetch_add(1, Relaxed);
    }

    /// Converts a number of deliveries into a number of fully delivered messages.
    fn rounds(&self, deliveries: u64) -> u64 {
        deliveries / self.receivers.max(1)
    }

    /// Estimates how many of a publisher's messages have arrived, by dividing its deliveries by the number of receivers.
    pub(crate) fn arrived(&self, lane: &Lane) -> u64 {
        self.rounds(lane.delivered.load(Relaxed))
    }

    /// The number of messages sent by all publishers.
    pub(crate) fn sent(&self) -> u64 {
        self.lanes.iter().map(|lane| lane.sent.load(Relaxed)).sum()
    }

    /// The number of deliveries that the sent messages should cause.
    pub(crate) fn expected(&self) -> u64 {
        self.sent().saturating_mul(self.receivers)
    }

    /// The number of deliveries so far.
    pub(crate) fn delivered(&self) -> u64 {
        self.lanes.iter().map(|lane| lane.delivered.load(Relaxed)).sum()
    }

    /// The number of foreign, duplicated or out-of-order messages.
    pub(crate) fn misplaced(&self) -> u64 {
        self.misplaced.load(Relaxed)
    }

    /// Merges the latencies recorded so far into one histogram.
    pub(crate) fn times(&self) -> Option<Histogram<u64>> {
        let mut all: Option<Histogram<u64>> = None;
        for times in &self.times {
            let times = times.lock().unwrap_or_else(PoisonError::into_inner);
            match &mut all {
                Some(all) => all.add(&*times).ok()?,
                None => all = Some(times.clone()),
            }
        }
        all
    }

    /// Signals the publishers to stop.
    pub(crate) fn stop(&self) {
        self.stopping.store(true, Relaxed);
        for lane in &self.lanes {
            lane.wake();
        }
    }

    /// Whether the publishers must stop.
    pub(crate) fn is_stopping(&self) -> bool {
        self.stopping.load(Relaxed)
    }

    /// Reports that a connection has ended. Only the first failure is kept, and failures after `stop` are ignored.
    pub(crate) fn fail(&self, why: Failure) {
        if !self.is_stopping() {
            let _ = self.fault.0.try_send(why);
        }
    }

    /// Waits for the first failure.
    pub(crate) async fn fault(&self) -> Failure {
        self.fault.1.recv().await.unwrap_or(Failure::Interrupted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_header_round_trips() {
        let header = Header { publisher: 7, number: u64::MAX - 1, at: Duration::from_nanos(123_456_789) };
        let mut message = [0xFF; HEADER_BYTES + 3];
        header.write(&mut message);
        assert_eq!(Header::read(&message), Some(header));
        assert_eq!(message[HEADER_BYTES..], [0xFF; 3]);
        assert_eq!(Header::read(&message[..HEADER_BYTES - 1]), None);
    }

    #[test]
    fn a_message_has_arrived_once_all_its_recipients_have_it() {
        let board = Board::new(2, 3, 1).unwrap();
        let header = Header { publisher: 1, number: 1, at: Duration::ZERO };
        let lane = &board.lanes[1];
        lane.sent.store(2, Relaxed);
        for (deliveries, arrived) in [(1, 0), (2, 0), (3, 1), (4, 1)] {
            board.deliver(deliveries, header);
            assert_eq!((board.delivered(), board.arrived(lane)), (deliveries as u64, arrived));
        }
        smol::block_on(lane.woken());
        assert_eq!((board.sent(), board.expected(), board.times().unwrap().len()), (2, 6, 4));
    }

    #[test]
    fn only_the_first_failure_before_the_end_is_kept() {
        let board = Board::new(1, 1, 1).unwrap();
        board.fail(Failure::refused("first"));
        board.fail(Failure::refused("second"));
        assert_eq!(smol::block_on(board.fault()), Failure::refused("first"));
        board.stop();
        board.fail(Failure::refused("third"));
        assert!(board.fault.1.is_empty());
    }
}
