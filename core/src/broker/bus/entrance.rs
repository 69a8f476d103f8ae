//! Where new subscriptions wait while this shard is [ahead](super::pacing) of shard 0.
//!
//! A subscription waits once, before it has sent anything, and accounts take turns. Once it has entered, none of its steps waits for the
//! window again. The window counts what shard 0 has yet to handle, and not what is unfinished. So a subscription that waits for a
//! bridge, a store or another node holds up no other.
//!
//! A subscription whose channel has just been opened has waited in `channels::open`, which has a window of its own. It passes at once.
//! Otherwise the creations would outrun the entrance, and move their backlog into it.

use super::Bus;
use super::interface::Key;
use super::pacing::BatchWindow;
use crate::auth::account::Account;
use crate::auth::account_queue::AccountQueue;
use crate::base::id::{ChannelId, FIRST_SHARD};
use crate::peer_message::{CrowdWork, NodeCommand};

/// The announcements and admissions in a batch. Each can cause dozens of messages between nodes.
const STEPS_PER_BATCH: usize = 16;

/// A subscription at the entrance. It may have been cancelled since.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::broker) enum Arrival {
    Subscription(Key),
    Ephemeral(ChannelId, Key),
}

/// The queue is empty whenever the window has room. A cancelled subscription stays in it, and counts, until its turn.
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

    /// Takes the subscription whose turn it is, unless the window is full.
    pub(in crate::broker) fn pop(&mut self) -> Option<Arrival> {
        let arrival = self.is_open().then(|| self.queue.pop(|_| true))??;
        self.len -= 1;
        if self.len == 0 {
            // This frees the memory that a crowd has taken.
            self.queue = AccountQueue::default();
        }
        Some(arrival)
    }
}

impl Bus<'_> {
    /// Records a subscription that has entered, with the number of steps that it takes on shard 0.
    #[inline]
    pub(in crate::broker) fn count_arrival(&mut self, steps: usize) {
        let batch_size = self.scaled(STEPS_PER_BATCH);
        if !self.is_first_shard() && self.common.entrance.window.add(steps, batch_size) {
            self.send_to_shard(FIRST_SHARD, NodeCommand::BatchSent(CrowdWork::Arrivals));
        }
    }
}
