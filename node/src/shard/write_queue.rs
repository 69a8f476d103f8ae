//! Spreads a burst of writes over several iterations of a shard's loop.
//!
//! Writing one message to thousands of sockets takes long enough to delay every other client of the shard. Each iteration
//! therefore has a quota, and the remaining sockets are deferred. Two kinds of sockets are never deferred: one whose client has
//! sent something and gets a small response, and one that is deferred already and has received more since. The second rule
//! keeps a fast publisher from getting ahead of the writes to its subscribers.

use std::collections::VecDeque;

use wrs_core::id::ConnId;

/// Bytes that one iteration writes for new output, and again for deferred output.
const QUOTA: usize = 24 << 20;
/// The cost of a system call, in bytes.
const PER_WRITE: usize = 8 << 10;
/// The most that a socket typically accepts in one write, in bytes.
const WRITE_MAX: usize = 4 << 20;
/// A deferred socket is written out of turn when new output brings it to this many unsent bytes.
const OVERDUE: usize = 16 << 10;

/// What the queue knows about one socket.
#[derive(Debug, Default)]
pub(crate) struct DeferState {
    /// Whether the socket has output that was deferred.
    is_deferred: bool,
    /// Whether the socket is in the queue. It stays there when it is written out of turn.
    is_queued: bool,
    /// Whether output was added since it was deferred.
    has_grown: bool,
    /// Whether the socket was read since its last write.
    was_read: bool,
}

impl DeferState {
    #[inline]
    pub(crate) fn note_read(&mut self) {
        self.was_read = true;
    }

    #[inline]
    pub(crate) fn note_write(&mut self) {
        *self = DeferState { is_queued: self.is_queued, ..DeferState::default() };
    }

    pub(crate) fn note_output(&mut self) {
        self.has_grown = self.is_deferred;
    }

    pub(crate) fn is_deferred(&self) -> bool {
        self.is_deferred
    }

    /// The socket has left the queue. Returns whether it still has deferred output.
    pub(crate) fn dequeue(&mut self) -> bool {
        self.is_queued = false;
        self.is_deferred
    }
}

/// The deferred sockets of a shard.
#[derive(Debug, Default)]
pub(crate) struct WriteQueue {
    deferred: VecDeque<ConnId>,
    spent: usize,
}

impl WriteQueue {
    pub(crate) fn is_empty(&self) -> bool {
        self.deferred.is_empty()
    }

    /// Returns whether a socket is written now. If not, it is queued.
    #[inline]
    pub(crate) fn admit(&mut self, id: ConnId, state: &mut DeferState, unsent: usize) -> bool {
        let is_due = if state.is_deferred { state.has_grown && unsent >= OVERDUE } else { self.spent < QUOTA };
        if is_due || state.was_read && unsent < OVERDUE {
            self.spent = self.spent.saturating_add(cost(unsent));
            return true;
        }
        state.is_deferred = true;
        if !std::mem::replace(&mut state.is_queued, true) {
            self.deferred.push_back(id);
        }
        false
    }

    /// Ends an iteration and offers one quota of deferred sockets to `take`. It returns a socket's unsent bytes if it will write them.
    #[inline]
    pub(crate) fn end_iteration(&mut self, mut take: impl FnMut(ConnId) -> Option<usize>) {
        self.spent = 0;
        let mut spent = 0;
        while spent < QUOTA
            && let Some(id) = self.deferred.pop_front()
        {
            spent += take(id).map_or(0, cost);
        }
    }
}

fn cost(unsent: usize) -> usize {
    PER_WRITE + unsent.min(WRITE_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MESSAGE: usize = 1 << 20;

    fn conn(index: usize) -> ConnId {
        ConnId { index: index as u32, generation: 0 }
    }

    /// Offers one message for each of `count` sockets. Returns their states, and the sockets that were written at once.
    fn burst(queue: &mut WriteQueue, count: usize) -> (Vec<DeferState>, Vec<usize>) {
        let mut states: Vec<DeferState> = (0..count).map(|_| DeferState::default()).collect();
        let written = (0..count).filter(|index| queue.admit(conn(*index), &mut states[*index], MESSAGE)).collect();
        (states, written)
    }

    #[test]
    fn a_burst_is_written_in_order_and_in_bounded_steps() {
        let mut queue = WriteQueue::default();
        let (mut states, mut written) = burst(&mut queue, 1_000);
        assert_eq!(written.len(), QUOTA / MESSAGE);
        while !queue.is_empty() {
            let before = written.len();
            queue.end_iteration(|id| {
                written.push(id.index as usize);
                states[id.index as usize].dequeue().then_some(MESSAGE)
            });
            assert!(written.len() - before <= QUOTA / MESSAGE);
        }
        assert_eq!(written, (0..1_000).collect::<Vec<_>>());
    }

    #[test]
    fn a_response_overtakes_the_burst() {
        let mut queue = WriteQueue::default();
        burst(&mut queue, 100);
        let mut state = DeferState::default();
        state.note_read();
        assert!(queue.admit(conn(100), &mut state, 10));
        assert!(!queue.admit(conn(100), &mut state, MESSAGE), "a large response waits, such as that to a long poll");
        queue.end_iteration(|_| Some(MESSAGE));
        assert!(queue.admit(conn(101), &mut DeferState::default(), 10), "new output has a quota of its own");
    }

    #[test]
    fn a_deferred_socket_is_written_when_its_next_message_arrives() {
        let mut queue = WriteQueue::default();
        let (mut states, _) = burst(&mut queue, 100);
        let (queued, state) = (queue.deferred.len(), &mut states[99]);
        assert!(!queue.admit(conn(99), state, MESSAGE), "writability alone does not give priority");
        state.note_output();
        assert!(queue.admit(conn(99), state, 2 * MESSAGE));
        state.note_write();
        assert!(!queue.admit(conn(99), state, MESSAGE));
        assert_eq!(queue.deferred.len(), queued, "a socket is queued once");
    }
}
