//! The messages from the link to Redis that wait to be passed to the shards.
//!
//! Each shard has a flow control *window*: history and presence messages count towards it, in bytes, until the shard returns credit.

use crate::base::boxed_map::BoxedMap;
use crate::base::id::ShardId;
use crate::peer_message::engine::EngineMessage;

/// A shard returns credit once it has handled messages with this cost.
pub(crate) const CREDIT_STEP: usize = 256 << 10;
/// A shard with this many unhandled bytes gets no more live messages.
const WINDOW_BYTES: usize = 4 << 20;

#[derive(Debug, Default)]
pub(in crate::redis) struct ShardQueue {
    messages: Vec<(ShardId, EngineMessage)>,
    uncredited: BoxedMap<ShardId, usize>,
}

impl ShardQueue {
    pub(in crate::redis) fn send(&mut self, shard: ShardId, message: impl Into<EngineMessage>) {
        let message = message.into();
        match &message {
            EngineMessage::History(message) => *self.uncredited.entry(shard).or_default() += message.cost(),
            EngineMessage::Rows(message) => *self.uncredited.entry(shard).or_default() += message.cost(),
            _ => {}
        }
        self.messages.push((shard, message));
    }

    pub(in crate::redis) fn credit(&mut self, shard: ShardId, bytes: usize) {
        if let Some(sent) = self.uncredited.get_mut(&shard) {
            *sent = sent.saturating_sub(bytes);
        }
    }

    /// Whether a shard may be sent further pages. They stop at half of the window, which leaves room for live messages.
    pub(in crate::redis) fn has_room_for_pages(&self, shard: ShardId) -> bool {
        self.uncredited.get(&shard).is_none_or(|sent| *sent < WINDOW_BYTES / 2)
    }

    pub(in crate::redis) fn is_full(&self, shard: ShardId) -> bool {
        self.uncredited.get(&shard).is_some_and(|sent| *sent >= WINDOW_BYTES)
    }

    pub(in crate::redis) fn take(&mut self) -> Vec<(ShardId, EngineMessage)> {
        std::mem::take(&mut self.messages)
    }
}
