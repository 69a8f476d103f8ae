//! The Redis pub/sub subscription to the changes of one presence or occupancy set. It lasts while a shard has the set open.

use super::calls;
use super::io::Io;
use crate::model::row_set::RowSet;

#[derive(Debug, Default)]
pub(super) struct Subscription {
    /// `None` while the set has no subscription.
    topic: Option<String>,
    /// Whether the engine has confirmed or refused it. After a refusal, the set is polled.
    is_settled: bool,
}

impl Subscription {
    pub(super) fn is_settled(&self) -> bool {
        self.is_settled
    }

    /// Subscribes to the set's current key, unless that has been done.
    pub(super) fn open(&mut self, io: &mut Io, set: &RowSet) {
        // The key of a feed follows that of its history, which changes with its namespace's setting `wildcards`.
        let has_moved = set.is_occupancy() && self.topic.as_ref().is_some_and(|topic| *topic != calls::key(io.cx, set));
        if has_moved {
            self.close(io);
        }
        if self.topic.is_none() {
            let topic = calls::key(io.cx, set);
            io.listen(&topic, set);
            self.topic = Some(topic);
        }
    }

    pub(super) fn close(&mut self, io: &mut Io) {
        if let Some(topic) = self.topic.take() {
            io.unlisten(&topic);
        }
        self.is_settled = false;
    }

    pub(super) fn is_open(&self) -> bool {
        self.topic.is_some()
    }

    pub(super) fn on_settled(&mut self) {
        self.is_settled = true;
    }

    /// The port subscribes again by itself.
    pub(super) fn on_lost(&mut self) {
        self.is_settled = false;
    }

    /// Asks for a *fence*, an event that arrives after all notifications that have been published so far. Returns false if the
    /// subscription is not confirmed.
    pub(super) fn request_fence(&self, io: &mut Io, token: u64) -> bool {
        self.topic.as_ref().is_some_and(|topic| io.port.fence(io.cx, topic, token))
    }
}
