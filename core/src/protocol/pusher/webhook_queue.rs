//! The events of one app that wait for delivery to its webhook, and the limit for all apps of a shard.

use std::collections::VecDeque;

/// The limit for a node, which is split evenly among its shards.
const NODE_BYTES_MAX: usize = 32 << 20;
/// The least that a shard gets: enough for the `member_removed` events of a full presence channel.
const SHARD_BYTES_MIN: usize = 2 << 20;
/// Approximate memory of a queued event in addition to its JSON text.
const EVENT_BYTES: usize = 64;
/// The most events in one request.
const BATCH_EVENTS_MAX: usize = 100;
/// The most bytes of events in one request, unless it has only one.
const BATCH_BYTES_MAX: usize = 512 << 10;

/// The limit for the queued events of one shard.
pub(super) fn shard_bytes_max(shards: u16) -> usize {
    (NODE_BYTES_MAX / usize::from(shards.max(1))).max(SHARD_BYTES_MIN)
}

/// The limit that the queues of a shard share.
#[derive(Clone, Copy, Debug)]
pub(super) struct QueueLimit {
    pub(super) bytes_max: usize,
    /// The bytes in all queues.
    pub(super) used: usize,
    pub(super) queues: usize,
}

/// The JSON texts of one app's pending events, in order.
#[derive(Debug, Default)]
pub(super) struct WebhookQueue {
    events: VecDeque<Box<str>>,
    bytes: usize,
}

impl WebhookQueue {
    /// Queues an event. Returns false if there is no room for it. An empty queue accepts an event of any size.
    ///
    /// A queue may use whatever the others leave, and its equal share even if they leave nothing. All queues together therefore
    /// stay below twice the limit.
    pub(super) fn push(&mut self, event: String, limit: QueueLimit) -> bool {
        let size = event.len() + EVENT_BYTES;
        let fits = limit.used + size <= limit.bytes_max || self.bytes + size <= limit.bytes_max / limit.queues.max(1);
        if !fits && !self.events.is_empty() {
            return false;
        }
        self.bytes += size;
        self.events.push_back(event.into_boxed_str());
        true
    }

    /// Takes the events for the next request.
    pub(super) fn next_batch(&mut self) -> Vec<Box<str>> {
        let (mut events, mut bytes) = (Vec::new(), 0);
        while let Some(text) = self.events.front()
            && events.len() < BATCH_EVENTS_MAX
            && (events.is_empty() || bytes + text.len() <= BATCH_BYTES_MAX)
        {
            bytes += text.len();
            self.bytes -= text.len() + EVENT_BYTES;
            events.extend(self.events.pop_front());
        }
        events
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn is_empty(&self) -> bool {
        self.events.is_empty()
    }

    /// Removes all events and returns their number.
    pub(super) fn clear(&mut self) -> usize {
        self.bytes = 0;
        std::mem::take(&mut self.events).len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fills a queue while the other of two holds `others` bytes. Returns the number of accepted events.
    fn fill(queue: &mut WebhookQueue, others: usize, event_bytes: usize) -> usize {
        let mut push = || {
            let limit = QueueLimit { bytes_max: SHARD_BYTES_MIN, used: others + queue.bytes(), queues: 2 };
            queue.push("x".repeat(event_bytes), limit)
        };
        (0..101).filter(|_| push()).count()
    }

    #[test]
    fn an_app_keeps_its_share_when_another_has_used_up_the_limit() {
        let (mut first, mut second) = (WebhookQueue::default(), WebhookQueue::default());
        assert_eq!(fill(&mut first, 0, 100_000), 20);
        assert_eq!(fill(&mut second, first.bytes(), 100_000), 10);
    }

    #[test]
    fn a_batch_is_limited_in_events_and_bytes() {
        for (event_bytes, wanted) in [(100_000, vec![5; 4]), (2, vec![100, 1]), (3 << 20, vec![1])] {
            let mut queue = WebhookQueue::default();
            fill(&mut queue, 0, event_bytes);
            let batches = std::iter::repeat_with(|| queue.next_batch().len()).take_while(|count| *count > 0);
            assert_eq!((batches.collect::<Vec<_>>(), queue.bytes()), (wanted, 0));
        }
    }
}
