//! Limits the time that one iteration spends on new connections, so that thousands of them do not stall the established clients.
//!
//! A connection is new until its login has arrived, so that includes its TLS handshake. Beyond the limit its input is only
//! read, and waits here for a later iteration. Anything else that happens on the connection ends that wait, which keeps the order.
//!
//! Other work has no such limit, so a busy shard has long iterations. The limit grows with them, or new connections would starve.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use wrs_core::host::Machine;
use wrs_core::id::ConnId;
use wrs_core::time::Time;

use super::Driver;
use crate::net::watch::Watcher;
use crate::process::clock;

const TIME_PER_ITERATION: Duration = Duration::from_millis(2);
const TIME_PER_ITERATION_MAX: Duration = Duration::from_millis(16);
/// Input that would exceed this much memory does not wait.
const BYTES_MAX: usize = 16 << 20;
/// The memory of an entry apart from its input.
const ENTRY_BYTES: usize = 96;

#[derive(Default)]
pub(super) struct Newcomers {
    inputs: BTreeMap<ConnId, Vec<u8>>,
    /// A connection stays here if its wait has ended early.
    order: VecDeque<ConnId>,
    bytes: usize,
    /// In this iteration.
    spent: Duration,
    deferred: usize,
    /// When the previous iteration turned to other work, if it left input waiting.
    left_at: Option<Time>,
}

/// The time for new connections, after the shard has spent this long on other work.
fn time_after(other_work: Duration) -> Duration {
    (other_work / 4).clamp(TIME_PER_ITERATION, TIME_PER_ITERATION_MAX)
}

impl Newcomers {
    pub(super) fn is_empty(&self) -> bool {
        self.order.is_empty()
    }

    fn take(&mut self, id: ConnId) -> Option<Vec<u8>> {
        self.inputs.remove(&id).inspect(|input| self.bytes -= input.len())
    }

    /// Returns false if the input must be handled now.
    fn defer(&mut self, id: ConnId, input: &[u8]) -> bool {
        let must_wait = self.spent >= TIME_PER_ITERATION || !self.is_empty();
        if !must_wait || self.bytes + input.len() + self.order.len() * ENTRY_BYTES > BYTES_MAX {
            return false;
        }
        self.inputs.insert(id, input.to_vec());
        self.order.push_back(id);
        self.bytes += input.len();
        self.deferred += 1;
        true
    }
}

impl<M: Machine, W: Watcher> Driver<M, W> {
    /// Returns how many reads of new connections this iteration has deferred. They cost little, so the loop may poll for further
    /// events before it does its other work.
    pub fn deferred_reads(&self) -> usize {
        self.newcomers.deferred
    }

    #[inline(never)]
    pub(super) fn receive_from_newcomer(&mut self, now: Time, id: ConnId, bytes: &mut [u8]) {
        let has_waited = self.end_wait(now, id);
        if has_waited || !self.newcomers.defer(id, bytes) {
            self.receive_timed(now, id, bytes);
        }
    }

    fn receive_timed(&mut self, now: Time, id: ConnId, bytes: &mut [u8]) {
        let start = clock::now();
        self.receive(now, id, bytes);
        self.newcomers.spent += clock::now().since(start);
    }

    /// Handles the input of a connection that waits. Returns whether there was any.
    #[inline]
    pub(super) fn end_wait(&mut self, now: Time, id: ConnId) -> bool {
        let input = if self.newcomers.is_empty() { None } else { self.newcomers.take(id) };
        input.map(|mut input| self.receive_timed(now, id, &mut input)).is_some()
    }

    /// Starts an iteration with the input that has waited longest. Returns the number of inputs.
    #[inline]
    pub(super) fn serve_newcomers(&mut self, now: Time) -> usize {
        self.newcomers.spent = Duration::ZERO;
        self.newcomers.deferred = 0;
        let mut served = 0;
        let time = self.newcomers.left_at.map_or(TIME_PER_ITERATION, |left_at| time_after(clock::now().since(left_at)));
        while self.newcomers.spent < time
            && let Some(id) = self.newcomers.order.pop_front()
        {
            if let Some(mut input) = self.newcomers.take(id) {
                self.receive_timed(now, id, &mut input);
                served += 1;
            }
            if self.newcomers.is_empty() {
                self.newcomers.order = VecDeque::new();
            }
        }
        self.newcomers.left_at = (!self.newcomers.is_empty()).then(clock::now);
        served
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_connections_keep_a_fifth_of_long_iterations() {
        let times = [0, 8, 40, 64, 5_000].map(|millis| time_after(Duration::from_millis(millis)).as_millis());
        assert_eq!(times, [2, 2, 10, 16, 16]);
    }

    #[test]
    fn input_waits_once_the_time_is_spent_and_until_the_memory_is_full() {
        let (mut newcomers, id) = (Newcomers::default(), |index| ConnId { index, generation: 1 });
        assert!(!newcomers.defer(id(0), b"a"));
        newcomers.spent = TIME_PER_ITERATION;
        assert!(newcomers.defer(id(1), b"b"));
        newcomers.spent = Duration::ZERO;
        assert!(newcomers.defer(id(2), &vec![0; BYTES_MAX / 2]), "it would overtake the first");
        assert!(!newcomers.defer(id(3), &vec![0; BYTES_MAX / 2]));
        assert!(newcomers.take(id(2)).is_some() && newcomers.take(id(2)).is_none());
        assert!(newcomers.defer(id(3), &vec![0; BYTES_MAX / 2]));
    }
}
