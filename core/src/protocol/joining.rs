//! Decides which separate publishes of one client to one channel are stored as one batch, and what their results are.
//!
//! The adapter checks the first one as usual. A later one joins only if it would pass the same checks, and the quotas, on its own.
//! Otherwise the batch ends before it. It is then the first of the next batch, and gets its own error.
//!
//! A store accepts or refuses a batch as a whole. If the cause may concern only some of its publishes, such as a known idempotency key or a
//! nearly full queue, the batch is *split*: the adapter starts each publish again on its own, in order. Each then gets the result that it
//! would have had without the batch, and a group or a pipeline stops at its first temporary failure.

use super::checked_publish::{Publish, Target, new_message};
use super::io::Io;
use super::keys::JoinedKeys;
use super::request::is_queue;
use crate::api::json_message::JsonMessage;
use crate::auth::grant::Grant;
use crate::base::cursor::Cursor;
use crate::broker::access::quotas::Headroom;
use crate::broker::bus::interface::Notification;
use crate::broker::clients::publishes::Publisher;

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

/// Takes the broker's result for a batch of this many publishes, and returns whether the batch is split. If so, they no longer count
/// towards their publisher's rate. The quotas check those that are sent again, so the adapter can drop the others for any reason.
pub(super) fn split_if_refused(io: &mut Io, publisher: &Publisher, publishes: usize, result: &Notification) -> bool {
    let is_split = match result {
        Notification::BatchRefused => true,
        Notification::Refused(error) => error.may_spare_some_tasks() && is_queue(io.broker, publisher.grant.channel()),
        _ => false,
    };
    if is_split {
        io.broker.refund_messages(&mut io.cx, publisher, publishes);
    }
    is_split
}

/// The cursor of each message of a stored batch, given that of its last one.
#[inline]
pub(super) fn cursors(end: Option<Cursor>, messages: usize) -> impl Iterator<Item = Option<Cursor>> {
    (0..messages as u64)
        .rev()
        .map(move |later| end.map(|end| Cursor { offset: end.offset.saturating_sub(later), ..end }))
}
