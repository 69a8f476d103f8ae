//! Events that wait for delivery to `WRS_PUSHER_HOOK`, within a limit in bytes.

use std::collections::VecDeque;

use serde_json::Value;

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

/// The events of one request.
#[derive(Debug)]
pub(super) struct Batch {
    /// The index of their app.
    pub(super) app: usize,
    /// Their JSON texts.
    pub(super) events: Vec<Box<str>>,
}

/// The pending events of one shard, in order.
#[derive(Debug, Default)]
pub(super) struct WebhookQueue {
    /// The index of each event's app, and its JSON text.
    events: VecDeque<(usize, Box<str>)>,
    bytes: usize,
}

impl WebhookQueue {
    /// Queues an event. Returns false if there is no room for it. An empty queue accepts an event of any size.
    ///
    /// Client events may fill only half of the queue, so that clients cannot displace the events that report state.
    pub(super) fn push(&mut self, app: usize, event: &Value, shards: u16) -> bool {
        let bytes_max = (NODE_BYTES_MAX / usize::from(shards.max(1))).max(SHARD_BYTES_MIN);
        let is_from_client = event.get("name").is_some_and(|name| name == "client_event");
        let limit = if is_from_client { bytes_max / 2 } else { bytes_max };
        let text = event.to_string();
        let size = text.len() + EVENT_BYTES;
        if self.bytes + size > limit && !self.events.is_empty() {
            return false;
        }
        self.bytes += size;
        self.events.push_back((app, text.into_boxed_str()));
        true
    }

    /// Takes the events for the next request.
    pub(super) fn next_batch(&mut self) -> Option<Batch> {
        let app = self.events.front()?.0;
        let (mut events, mut bytes) = (Vec::new(), 0);
        while let Some((of, text)) = self.events.front()
            && *of == app
            && events.len() < BATCH_EVENTS_MAX
            && (events.is_empty() || bytes + text.len() <= BATCH_BYTES_MAX)
        {
            bytes += text.len();
            self.bytes -= text.len() + EVENT_BYTES;
            events.extend(self.events.pop_front().map(|(_, text)| text));
        }
        Some(Batch { app, events })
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
    use serde_json::json;

    use super::*;

    #[test]
    fn client_events_leave_room_for_state_events() {
        let mut queue = WebhookQueue::default();
        let event = |name| json!({ "name": name, "data": "x".repeat(100_000) });
        let mut accepted = |name| (0..100).filter(|_| queue.push(0, &event(name), 16)).count();
        assert_eq!((accepted("client_event"), accepted("member_added")), (10, 10));
        assert!(queue.bytes <= SHARD_BYTES_MIN);
        let batches: Vec<usize> = std::iter::from_fn(|| queue.next_batch()).map(|batch| batch.events.len()).collect();
        assert_eq!((batches, queue.bytes), (vec![5; 4], 0));
    }

    #[test]
    fn a_batch_has_the_events_of_one_app() {
        let mut queue = WebhookQueue::default();
        assert!([0; 101].into_iter().chain([1, 0]).all(|app| queue.push(app, &json!({}), 1)));
        let batches = std::iter::from_fn(|| queue.next_batch()).map(|batch| (batch.app, batch.events.len()));
        assert_eq!(batches.collect::<Vec<_>>(), [(0, 100), (0, 1), (1, 1), (0, 1)]);
    }
}
