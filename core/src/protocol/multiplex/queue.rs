//! Keeps the operations of one multiplexed connection in order per channel, and limits how many may be pending.
//!
//! A *lane* is the FIFO queue of one channel. Its *blocker* is the broker request that its operations wait for. A publish is *held* if it
//! waits for the end of the current socket read, to form a batch. Waiting operations are *charged* to the client memory limit.

use std::collections::VecDeque;
use std::collections::hash_map::Entry;

use super::operation::ChannelOperation;
use crate::base::lookup_map::LookupMap;
use crate::base::time::Time;
use crate::broker::bus::interface::Key;
use crate::client_memory::{Charge, ClientMemory, Exhausted};
use crate::model::name::ChannelRef;

/// Reading pauses at this many operations.
const PENDING_MAX: usize = 256;
/// Reading also pauses while the operations that wait take more memory than this.
const WAITING_BYTES_MAX: usize = 1 << 20;

/// A channel on which an operation is in progress that later ones must not overtake.
#[derive(Debug, Default)]
struct Lane {
    /// The blocker. `None` while the waiting operations are being started.
    request: Option<Key>,
    waiting: VecDeque<ChannelOperation>,
    /// Counts down while the publishes of a refused batch are repeated one by one, starting at their number plus one. Until it is 0, no
    /// operation may join the one that is being started.
    unbatched_left: usize,
}

#[derive(Debug)]
pub(super) struct Queue {
    requests: Vec<Key>,
    /// While there are requests, a timer that fires no later than their earliest deadline.
    timer: Option<Time>,
    lanes: LookupMap<ChannelRef, Lane>,
    /// The first operation of each lane that waits only for the end of the current read. Most of these lanes get no second one,
    /// and so allocate nothing.
    held: VecDeque<ChannelOperation>,
    /// The number of operations that are in progress or waiting.
    pending: usize,
    charge: Charge,
}

impl Queue {
    pub(super) fn new(memory: &ClientMemory) -> Self {
        Queue {
            requests: Vec::new(),
            timer: None,
            lanes: LookupMap::default(),
            held: VecDeque::new(),
            pending: 0,
            charge: memory.empty_charge(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.requests.is_empty() && self.lanes.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        self.pending >= PENDING_MAX || self.charge.bytes() > WAITING_BYTES_MAX
    }

    /// The broker requests that are in progress.
    pub(super) fn requests(&self) -> &[Key] {
        &self.requests
    }

    pub(super) fn timer(&mut self) -> &mut Option<Time> {
        &mut self.timer
    }

    /// The request that later operations on a channel wait for.
    pub(super) fn blocker(&self, channel: &ChannelRef) -> Option<Key> {
        self.lanes.get(channel)?.request
    }

    /// Records a broker request that covers `operations` operations. Later operations on the channel `blocks` wait until it has ended.
    pub(super) fn begin(&mut self, request: Key, blocks: Option<&ChannelRef>, operations: usize) {
        self.pending += operations;
        self.requests.push(request);
        if let Some(channel) = blocks {
            let lane = self.lanes.entry(channel.clone()).or_default();
            debug_assert!(lane.request.is_none(), "an operation has overtaken another");
            lane.request = Some(request);
        }
    }

    /// Ends a request. Call [`Queue::next`] afterwards until it returns `None`.
    pub(super) fn end(&mut self, request: Key, channel: Option<&ChannelRef>, operations: usize) {
        self.pending -= operations;
        match self.requests.iter().position(|other| *other == request) {
            Some(position) => _ = self.requests.remove(position),
            None => debug_assert!(false, "{request:?} has not begun"),
        }
        if let Some(lane) = channel.and_then(|channel| self.lanes.get_mut(channel)) {
            lane.request.take_if(|blocker| *blocker == request);
        }
    }

    /// Reserves the memory of an operation that has to wait.
    pub(super) fn charge(&mut self, operation: &ChannelOperation) -> Result<(), Exhausted> {
        self.charge.try_grow(operation.bytes())
    }

    pub(super) fn release(&mut self, operation: &ChannelOperation) {
        self.charge.shrink(operation.bytes());
    }

    /// Queues an operation that was charged, and whose channel has a blocker.
    pub(super) fn push(&mut self, operation: ChannelOperation) {
        let lane = self.lanes.get_mut(&operation.channel);
        debug_assert!(lane.is_some(), "the operation has nothing to wait for");
        if let Some(lane) = lane {
            lane.waiting.push_back(operation);
            self.pending += 1;
        }
    }

    /// Queues an operation that was charged, whether or not its channel has a blocker.
    #[inline]
    pub(super) fn hold(&mut self, operation: ChannelOperation) {
        self.pending += 1;
        match self.lanes.entry(operation.channel.clone()) {
            Entry::Occupied(lane) => lane.into_mut().waiting.push_back(operation),
            Entry::Vacant(lane) => {
                lane.insert(Lane::default());
                self.held.push_back(operation);
            }
        }
    }

    /// Whether the last lane that [`Queue::hold`] has opened is that of this channel.
    pub(super) fn is_holding(&self, channel: &ChannelRef) -> bool {
        self.held.back().is_some_and(|operation| operation.channel == *channel)
    }

    /// Takes the first operation of a lane that was held. Start it, and then call [`Queue::next`] until it returns `None`.
    #[inline]
    pub(super) fn next_held(&mut self) -> Option<ChannelOperation> {
        self.charge.shrink(self.held.front()?.bytes());
        self.pending -= 1;
        self.held.pop_front()
    }

    /// How many operations on a channel may join one that is being started.
    pub(super) fn joinable(&self, channel: &ChannelRef) -> usize {
        self.lanes.get(channel).filter(|lane| lane.unbatched_left == 0).map_or(0, |lane| lane.waiting.len())
    }

    /// Whether the operation that is being started on a channel is from a refused batch.
    pub(super) fn is_repeating(&self, channel: &ChannelRef) -> bool {
        self.lanes.get(channel).is_some_and(|lane| lane.unbatched_left > 0)
    }

    /// Forms a batch of `first`, which `clone_first` duplicates, and the next operations on its channel as long as `fits` accepts them.
    /// They all stay charged. The result is empty if no operation joins `first`.
    pub(super) fn take_batch(
        &mut self,
        first: &ChannelOperation,
        clone_first: impl FnOnce() -> ChannelOperation,
        mut fits: impl FnMut(&ChannelOperation) -> bool,
    ) -> Vec<ChannelOperation> {
        let Some(lane) = self.lanes.get_mut(&first.channel) else { return Vec::new() };
        let count = lane.waiting.iter().take_while(|next| fits(next)).count();
        if count == 0 || self.charge.try_grow(first.bytes()).is_err() {
            return Vec::new();
        }
        self.pending -= count;
        std::iter::once(clone_first()).chain(lane.waiting.drain(..count)).collect()
    }

    /// Charges the operations of a refused batch again, and returns them to the front of the lane that the batch has blocked. If memory is
    /// short, they are returned as the error.
    pub(super) fn restore(&mut self, operations: Vec<ChannelOperation>) -> Result<(), Vec<ChannelOperation>> {
        let lane = operations.first().and_then(|first| self.lanes.get_mut(&first.channel));
        debug_assert!(lane.is_some(), "a batch that can be split has not blocked its channel");
        let Some(lane) =
            lane.filter(|_| self.charge.try_grow(operations.iter().map(ChannelOperation::bytes).sum()).is_ok())
        else {
            return Err(operations);
        };
        self.pending += operations.len();
        lane.unbatched_left = operations.len() + 1;
        for operation in operations.into_iter().rev() {
            lane.waiting.push_front(operation);
        }
        Ok(())
    }

    /// Takes the next operation on a channel if it may start.
    pub(super) fn next(&mut self, channel: &ChannelRef) -> Option<ChannelOperation> {
        let lane = self.lanes.get_mut(channel).filter(|lane| lane.request.is_none())?;
        let Some(operation) = lane.waiting.pop_front() else {
            self.lanes.remove(channel);
            return None;
        };
        lane.unbatched_left = lane.unbatched_left.saturating_sub(1);
        self.pending -= 1;
        self.release(&operation);
        Some(operation)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::multiplex::fixtures::{channel_operation, named};
    use crate::protocol::multiplex::operation::ChannelAction;

    fn publish(data: &str) -> ChannelOperation {
        channel_operation(&format!(r#"{{"op":"publish","channel":"room:1","data":"{data}"}}"#))
    }

    /// A queue in which request 1 blocks `room:1`.
    fn blocked(memory: &ClientMemory) -> Queue {
        let mut queue = Queue::new(memory);
        queue.begin(Key(1), Some(&named("room:1")), 1);
        queue
    }

    fn enqueue(queue: &mut Queue, data: &str) {
        let operation = publish(data);
        queue.charge(&operation).unwrap();
        queue.push(operation);
    }

    fn next(queue: &mut Queue) -> Option<String> {
        match queue.next(&named("room:1"))?.action {
            ChannelAction::Publish(message) => String::from_utf8(message.payload.to_vec()).ok(),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn operations_on_a_channel_start_in_order_after_their_blocker() {
        let memory = ClientMemory::new(64 << 20);
        let room = named("room:1");
        let mut queue = blocked(&memory);
        for data in ["a", "b", "c"] {
            enqueue(&mut queue, data);
        }
        assert_eq!((queue.blocker(&room), queue.blocker(&named("room:2"))), (Some(Key(1)), None));
        assert_eq!(next(&mut queue), None);

        queue.end(Key(1), Some(&room), 1);
        assert_eq!(next(&mut queue).as_deref(), Some("a"));
        // Starting it blocks the channel again.
        queue.begin(Key(2), Some(&room), 1);
        assert_eq!(next(&mut queue), None);

        queue.end(Key(2), Some(&room), 1);
        assert_eq!(std::iter::from_fn(|| next(&mut queue)).collect::<Vec<_>>(), ["b", "c"]);
        assert!(queue.is_empty());
        assert_eq!(memory.used(), 0);
    }

    #[test]
    fn only_the_blocker_releases_a_channel() {
        let mut queue = blocked(&ClientMemory::new(64 << 20));
        enqueue(&mut queue, "a");
        queue.begin(Key(2), None, 1);
        queue.end(Key(2), Some(&named("room:1")), 1);
        assert_eq!((next(&mut queue), queue.requests()), (None, &[Key(1)][..]));
    }

    #[test]
    fn reading_pauses_at_256_operations() {
        let mut queue = blocked(&ClientMemory::new(64 << 20));
        for key in 2..=100 {
            queue.begin(Key(key), None, 1);
        }
        for _ in 101..=255 {
            enqueue(&mut queue, "a");
        }
        assert!(!queue.is_full());
        enqueue(&mut queue, "a");
        assert!(queue.is_full());
        queue.end(Key(100), None, 1);
        assert!(!queue.is_full());
    }

    #[test]
    fn reading_pauses_at_1_mib_of_waiting_messages() {
        let memory = ClientMemory::new(64 << 20);
        let mut queue = blocked(&memory);
        enqueue(&mut queue, &"a".repeat(1_023 << 10));
        assert!(!queue.is_full());
        enqueue(&mut queue, &"a".repeat(1 << 10));
        assert!(queue.is_full() && memory.used() > 1 << 20);
        drop(queue);
        assert_eq!(memory.used(), 0);
    }

    #[test]
    fn an_operation_that_exceeds_the_client_memory_is_refused() {
        let memory = ClientMemory::new(16 << 10);
        let mut queue = blocked(&memory);
        assert!(queue.charge(&publish(&"a".repeat(16 << 10))).is_err());
        assert_eq!(memory.used(), 0);
    }
}
