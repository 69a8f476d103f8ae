//! The operations of one connection that are in progress, and those that wait for an earlier one on their channel.

use std::collections::{BTreeMap, VecDeque};

use super::operation::ChannelOperation;
use crate::broker::interface::Key;
use crate::client_memory::{Charge, ClientMemory, Exhausted};
use crate::model::name::ChannelRef;

/// Reading pauses at this many operations.
const PENDING_MAX: usize = 256;
/// It also pauses while the operations that wait take more memory than this.
const WAITING_BYTES_MAX: usize = 1 << 20;

/// A channel on which an operation is in progress that later ones must not overtake.
#[derive(Debug)]
struct Lane {
    /// `None` while the waiting operations are being started.
    request: Option<Key>,
    waiting: VecDeque<ChannelOperation>,
}

#[derive(Debug)]
pub(super) struct Queue {
    requests: Vec<Key>,
    lanes: BTreeMap<ChannelRef, Lane>,
    waiting: usize,
    charge: Charge,
}

impl Queue {
    pub(super) fn new(memory: &ClientMemory) -> Self {
        Queue { requests: Vec::new(), lanes: BTreeMap::new(), waiting: 0, charge: memory.empty_charge() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.requests.is_empty() && self.lanes.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        self.requests.len() + self.waiting >= PENDING_MAX || self.charge.bytes() > WAITING_BYTES_MAX
    }

    /// The broker requests that are in progress.
    pub(super) fn requests(&self) -> &[Key] {
        &self.requests
    }

    /// The request that later operations on a channel wait for.
    pub(super) fn blocker(&self, channel: &ChannelRef) -> Option<Key> {
        self.lanes.get(channel)?.request
    }

    /// Records a request. Later operations on the channel `blocks` wait until it has ended.
    pub(super) fn begin(&mut self, request: Key, blocks: Option<&ChannelRef>) {
        self.requests.push(request);
        if let Some(channel) = blocks {
            let lane = self.lanes.entry(channel.clone()).or_insert(Lane { request: None, waiting: VecDeque::new() });
            debug_assert!(lane.request.is_none(), "an operation has overtaken another");
            lane.request = Some(request);
        }
    }

    /// Ends a request. Call [`Queue::next`] afterwards until it returns `None`.
    pub(super) fn end(&mut self, request: Key, channel: Option<&ChannelRef>) {
        self.requests.retain(|other| *other != request);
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
            self.waiting += 1;
        }
    }

    /// Takes the next operation on a channel if it may start.
    pub(super) fn next(&mut self, channel: &ChannelRef) -> Option<ChannelOperation> {
        let lane = self.lanes.get_mut(channel).filter(|lane| lane.request.is_none())?;
        let Some(operation) = lane.waiting.pop_front() else {
            self.lanes.remove(channel);
            return None;
        };
        self.waiting -= 1;
        self.release(&operation);
        Some(operation)
    }
}
