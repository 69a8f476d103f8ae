//! Decides which separate publishes of one client to one channel are stored as one batch.
//!
//! The adapter checks the first one as usual. A later one joins only if it would pass the same checks, and the quotas, on its own.
//! Otherwise the batch ends before it. It is then the first of the next batch, and gets its own error.

use std::sync::Arc;

use wrs_storage::protocol::Wait;

use super::io::Io;
use super::keys::JoinedKeys;
use super::request::{check_meta, check_task_name, check_wait, is_queue, task_group};
use crate::api::message_key::KeyName;
use crate::auth::grant::Grant;
use crate::broker::access::quotas::Headroom;
use crate::broker::router::{NewMessage, Placement};
use crate::codec::message::Kind;
use crate::codec::meta::MetaRef;

/// The most payload of messages that are joined into one batch.
const JOINED_BYTES_MAX: usize = 64 << 10;

/// A publish as its client has requested it.
#[derive(Clone, Copy)]
pub(super) struct Candidate<'m> {
    pub(super) kind: Kind,
    pub(super) payload: &'m [u8],
    pub(super) meta: MetaRef<'m>,
    pub(super) key: Option<KeyName>,
    pub(super) wait: Wait,
    pub(super) group: Option<&'m Arc<str>>,
    pub(super) replaces: bool,
}

impl<'m> Candidate<'m> {
    /// The message, with the verified user unless it has requested another.
    pub(super) fn message(self, grant: &'m Grant) -> NewMessage<'m> {
        let user = self.meta.user.or_else(|| Some(&**grant.identity()?.user()));
        NewMessage { kind: self.kind, payload: self.payload, meta: MetaRef { user, ..self.meta } }
    }

    pub(super) fn placement(self) -> Placement<'m> {
        Placement { wait: self.wait, group: self.group.map(|group| &**group), replaces: self.replaces }
    }
}

/// A batch that is being formed. All its publishes must have the same credentials.
pub(super) struct Joiner<'m> {
    first: Candidate<'m>,
    grant: &'m Grant,
    has_api_token: bool,
    headroom: Headroom,
    bytes: usize,
    keys: JoinedKeys,
}

impl<'m> Joiner<'m> {
    /// Returns `None` if a quota will refuse `first`.
    pub(super) fn new(
        first: Candidate<'m>,
        grant: &'m Grant,
        has_api_token: bool,
        mut headroom: Headroom,
    ) -> Option<Self> {
        let (bytes, keys) = (first.payload.len(), JoinedKeys::new(first.key));
        headroom.take(bytes).then_some(Joiner { first, grant, has_api_token, headroom, bytes, keys })
    }

    /// Returns whether `next` joins the batch. If not, the batch is complete.
    pub(super) fn add(&mut self, io: &Io, next: Candidate) -> bool {
        self.bytes += next.payload.len();
        let is_alike = (next.meta, next.placement()) == (self.first.meta, self.first.placement());
        self.bytes <= JOINED_BYTES_MAX
            && (is_alike || self.is_permitted(io, next) && self.can_store(io, next))
            && self.headroom.take(next.payload.len())
            && self.keys.add(next.key)
    }

    fn is_permitted(&self, io: &Io, next: Candidate) -> bool {
        check_meta(next.meta, || self.has_api_token).is_ok()
            && check_wait(io.broker, self.grant, next.wait).is_ok()
            && check_task_name(io.broker, self.grant, next.meta.name).is_ok()
            && task_group(io, self.grant, (next.group, next.replaces), || self.has_api_token).is_ok()
    }

    /// Whether one append can hold the first publish and one that differs from it.
    fn can_store(&self, io: &Io, next: Candidate) -> bool {
        let Joiner { first, grant, .. } = *self;
        // Delivery checks only a batch's first frame for metadata to remove, so either all messages have metadata or none.
        is_queue(io.broker, grant.channel())
            || next.message(grant).meta.is_empty() == first.message(grant).meta.is_empty()
    }
}
