//! Messages that the client of an HTTP session (SockJS, or the fallback of pusher-js) has sent, and that wait for its rate limit.
//!
//! A WebSocket that exceeds `WRS_MAX_MESSAGE_RATE` is paused. A session has no connection to pause: its client sends each
//! message in a request of its own, to any node. So the session meters the messages and queues the excess.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::auth::admission::MessageRate;
use crate::base::time::Time;
use crate::client_memory::{Charge, ClientMemory, Exhausted};

/// A queue accepts no further message once it holds this many bytes, unless the node has memory to spare for a burst.
const QUEUE_BYTES_MAX: usize = 256 << 10;
/// Bursts may fill the node's retained client memory up to this fraction of the limit, which leaves room for subscriptions.
const BURST_MEMORY_DIVISOR: usize = 4;
/// Approximate memory of a queued message in addition to its text.
const MESSAGE_OVERHEAD: usize = 64;

/// The inbound messages of one session, in order.
#[derive(Debug)]
pub(super) struct InboundQueue {
    messages: VecDeque<Bytes>,
    charge: Charge,
    rate: MessageRate,
}

impl InboundQueue {
    pub(super) fn new(memory: &ClientMemory) -> Self {
        InboundQueue { messages: VecDeque::new(), charge: memory.empty_charge(), rate: MessageRate::new() }
    }

    /// Queues a message. Returns false if the queue is full. `burst_max` is its limit while the node has memory to spare.
    pub(super) fn push(&mut self, text: &[u8], burst_max: usize, memory: &ClientMemory) -> Result<bool, Exhausted> {
        let has_spare_memory = || memory.retained() + text.len() <= memory.limit() / BURST_MEMORY_DIVISOR;
        if self.charge.bytes() >= QUEUE_BYTES_MAX && (self.charge.bytes() >= burst_max || !has_spare_memory()) {
            return Ok(false);
        }
        self.charge.try_grow(text.len() + MESSAGE_OVERHEAD)?;
        // Copied, because a slice would keep the whole receive buffer of a link alive.
        self.messages.push_back(Bytes::copy_from_slice(text));
        Ok(true)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    /// When the limit of `rate` messages per second allows the next message, if that is later than `now`.
    pub(super) fn delayed_until(&self, now: Time, rate: u64) -> Option<Time> {
        self.rate.wait(now, rate)
    }

    /// Takes the next message and counts it towards the rate limit.
    pub(super) fn pop(&mut self, now: Time, rate: u64) -> Option<Bytes> {
        let text = self.messages.pop_front()?;
        self.charge.shrink(text.len() + MESSAGE_OVERHEAD);
        if self.messages.is_empty() {
            self.messages.shrink_to(4);
        }
        self.rate.count(now, rate);
        Some(text)
    }

    pub(super) fn clear(&mut self) {
        self.messages = VecDeque::new();
        self.charge.resize(0);
    }
}
