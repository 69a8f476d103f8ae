//! The shards of one node, and the messages in transit between them.

use std::collections::VecDeque;
use std::ops::{Deref, DerefMut};

use wrs_core::action::Actions;
use wrs_core::boot::Boot;
use wrs_core::host::PeerMessage;
use wrs_core::id::ShardId;
use wrs_core::input::Input;
use wrs_core::shard::Shard;
use wrs_core::time::Time;

/// A node without an event loop. The caller decides when messages are delivered and timers run.
///
/// It dereferences to the slice of its shards.
pub struct Shards {
    shards: Vec<Shard>,
    /// The recipient, the sender and the content of each undelivered message, oldest first.
    messages: VecDeque<(usize, ShardId, PeerMessage)>,
}

impl Shards {
    /// Creates the shards of the node that `boot` describes, and applies `configure` to each.
    pub fn new(boot: &Boot, configure: impl Fn(Shard) -> Shard) -> Shards {
        let shards = (0..boot.config.shards).map(|id| configure(Shard::new(ShardId(id), boot.clone()))).collect();
        Shards { shards, messages: VecDeque::new() }
    }

    /// Passes an input to a shard, and returns the resulting actions.
    pub fn handle(&mut self, shard: usize, now: Time, input: Input<'_>) -> Actions {
        let mut actions = Actions::new();
        self.shards[shard].handle(now, input, &mut actions);
        actions
    }

    /// Queues a message for the shard `to`.
    pub fn forward(&mut self, from: usize, to: ShardId, message: PeerMessage) {
        self.messages.push_back((to.0.into(), ShardId(from as u16), message));
    }

    /// Takes the oldest message, and returns its recipient and the input that delivers it.
    pub fn next_message(&mut self) -> Option<(usize, Input<'static>)> {
        self.next_message_for(|_| true)
    }

    /// Like [`Shards::next_message`], but skips the shards for which `is_running` is false.
    pub fn next_message_for(&mut self, is_running: impl Fn(usize) -> bool) -> Option<(usize, Input<'static>)> {
        let index = self.messages.iter().position(|(shard, ..)| is_running(*shard))?;
        let (shard, peer, message) = self.messages.remove(index)?;
        Some((shard, Input::Peer { peer, message }))
    }

    /// The earliest deadline of any shard.
    pub fn next_deadline(&self) -> Option<Time> {
        self.shards.iter().filter_map(Shard::deadline).min()
    }

    /// The first shard whose deadline has been reached.
    pub fn first_due(&self, now: Time) -> Option<usize> {
        self.shards.iter().position(|shard| shard.deadline().is_some_and(|deadline| deadline <= now))
    }
}

impl Deref for Shards {
    type Target = [Shard];

    fn deref(&self) -> &[Shard] {
        &self.shards
    }
}

impl DerefMut for Shards {
    fn deref_mut(&mut self) -> &mut [Shard] {
        &mut self.shards
    }
}
