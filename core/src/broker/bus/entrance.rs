//! Backpressure for new subscriptions, so that a burst of them cannot flood shard 0, which also handles all messages between nodes.
//!
//! The *entrance* is a queue on each shard. New subscriptions wait in it while the shard's [window](super::pacing) is full, that is, while
//! shard 0 has not acknowledged the work of earlier ones. The queue is served round-robin by account (a user, or else an IP address).
//!
//! A subscription waits here at most once, before it has sent any request. The window counts only what shard 0 has yet to handle, so a
//! subscription that later waits for a bridge, a store or another node delays no other.
//!
//! A subscription whose channel has just been opened skips the queue, because `channels::open` has already paced it. Otherwise channels
//! would be created faster than this queue drains, and their backlog would move here.

use super::Bus;
use super::interface::Key;
use super::pacing::BatchWindow;
use crate::auth::account::Account;
use crate::auth::account_queue::AccountQueue;
use crate::base::id::{ChannelId, FIRST_SHARD};
use crate::peer_message::{CrowdWork, NodeCommand};

/// The steps in one batch of the window. A step is a request to shard 0: to admit a client, or to announce this shard's first subscriber of
/// a channel. Each can cause dozens of messages between nodes.
const STEPS_PER_BATCH: usize = 16;

/// A queued subscription, to a channel of the catalogue or to an ephemeral (Pusher) channel. It may have been cancelled since.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::broker) enum Arrival {
    Subscription(Key),
    Ephemeral(ChannelId, Key),
}

/// The queue is empty whenever the window has room. A cancelled subscription stays in it, and counts in `len`, until it is popped.
#[derive(Debug, Default)]
pub(in crate::broker) struct Entrance {
    window: BatchWindow,
    queue: AccountQueue<Arrival>,
    len: usize,
}

impl Entrance {
    #[inline]
    pub(in crate::broker) fn is_open(&self) -> bool {
        !self.window.is_full()
    }

    pub(in crate::broker) fn len(&self) -> usize {
        self.len
    }

    pub(in crate::broker) fn push(&mut self, account: Option<Account>, arrival: Arrival) {
        self.queue.push(account, arrival);
        self.len += 1;
    }

    /// Shard 0 has handled a batch. Call [`Entrance::pop`] until it returns `None`.
    pub(in crate::broker) fn on_batch_handled(&mut self) {
        self.window.on_handled();
    }

    /// Takes the next subscription in round-robin order, unless the window is full.
    pub(in crate::broker) fn pop(&mut self) -> Option<Arrival> {
        let arrival = self.is_open().then(|| self.queue.pop(|_| true))??;
        self.len -= 1;
        if self.len == 0 {
            // This frees the capacity that a burst has left behind.
            self.queue = AccountQueue::default();
        }
        Some(arrival)
    }
}

impl Bus<'_> {
    /// Adds the `steps` (requests to shard 0) of a starting subscription to the window. After a full batch, asks for an acknowledgement.
    #[inline]
    pub(in crate::broker) fn count_arrival(&mut self, steps: usize) {
        let batch_size = self.scaled(STEPS_PER_BATCH);
        if !self.is_first_shard() && self.common.entrance.window.add(steps, batch_size) {
            self.send_to_shard(FIRST_SHARD, NodeCommand::BatchSent(CrowdWork::Arrivals));
        }
    }
}
