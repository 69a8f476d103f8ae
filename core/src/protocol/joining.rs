//! Decides which separate publishes of one client to one channel are stored as one batch, and what their results are.
//!
//! The adapter checks the first one as usual. A later one joins only if it would pass the same checks, and the quotas, on its own.
//! Otherwise the batch ends before it. It is then the first of the next batch, and gets its own error.

use super::checked_publish::{Publish, Target, new_message};
use super::io::Io;
use super::keys::JoinedKeys;
use super::request::is_queue;
use crate::api::json_message::JsonMessage;
use crate::auth::grant::Grant;
use crate::base::cursor::Cursor;
use crate::broker::access::quotas::Headroom;

/// The most payload of messages that are joined into one batch.
const JOINED_BYTES_MAX: usize = 64 << 10;

/// Whether a message can be part of a batch. A retry cannot, because the store is likely to know its idempotency key.
#[inline]
pub(super) fn is_joinable(message: &JsonMessage) -> bool {
    message.options.key.as_ref().is_none_or(|key| key.resent_ms.is_none())
}

/// A batch that is being formed. All its publishes must have the same credentials.
pub(super) struct Joiner<'m> {
    first: &'m JsonMessage,
    grant: &'m Grant,
    has_api_token: bool,
    headroom: Headroom,
    bytes: usize,
    keys: JoinedKeys,
}

impl<'m> Joiner<'m> {
    /// Returns `None` if no message can join `first`.
    pub(super) fn new(
        first: &'m JsonMessage,
        grant: &'m Grant,
        has_api_token: bool,
        mut headroom: Headroom,
    ) -> Option<Self> {
        let (bytes, keys) = (first.payload.len(), JoinedKeys::new(first.options.key.map(|key| key.name)));
        let is_open = is_joinable(first) && headroom.take(bytes);
        is_open.then_some(Joiner { first, grant, has_api_token, headroom, bytes, keys })
    }

    /// Returns whether `next` joins the batch. If not, the batch is complete.
    pub(super) fn add(&mut self, io: &Io, next: &JsonMessage) -> bool {
        self.bytes += next.payload.len();
        let (options, first) = (&next.options, &self.first.options);
        let is_alike = options.meta == first.meta && options.task == first.task;
        self.bytes <= JOINED_BYTES_MAX
            && is_joinable(next)
            && (is_alike || self.is_permitted(io, next) && self.can_store(io, next))
            && self.headroom.take(next.payload.len())
            && self.keys.add(options.key.map(|key| key.name))
    }

    fn is_permitted(&self, io: &Io, next: &JsonMessage) -> bool {
        Publish::of_json(next, false).check(io, Target::Channel(self.grant), || self.has_api_token).is_ok()
    }

    /// Whether one append can hold the first publish and one that differs from it.
    fn can_store(&self, io: &Io, next: &JsonMessage) -> bool {
        let has_meta = |message| !new_message(message, self.grant.identity()).meta.is_empty();
        // Delivery checks only a batch's first frame for metadata to remove, so either all messages have metadata or none.
        is_queue(io.broker, self.grant.channel()) || has_meta(next) == has_meta(self.first)
    }
}

/// The cursor of each message of a stored batch, given that of its last one.
#[inline]
pub(super) fn cursors(end: Option<Cursor>, messages: usize) -> impl Iterator<Item = Option<Cursor>> {
    (0..messages as u64)
        .rev()
        .map(move |later| end.map(|end| Cursor { offset: end.offset.saturating_sub(later), ..end }))
}
