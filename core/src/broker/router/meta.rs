//! The router's publish path for messages that may carry metadata. Messages with and without metadata never share a batch.

use super::{Route, Router, Sender};
use crate::base::time::Time;
use crate::broker::router::table::FirstHop;
use crate::codec::frame;
use crate::codec::message::Kind;
use crate::codec::meta::MetaRef;
use crate::effect::Actions;
use crate::model::refusal::PublishError;

/// A message that is about to be published.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NewMessage<'m> {
    pub(crate) kind: Kind,
    pub(crate) payload: &'m [u8],
    pub(crate) meta: MetaRef<'m>,
}

impl Router {
    /// Like [`Router::publish_borrowed`], with metadata, which may be empty. One connection may alternate between senders and channels.
    /// Call [`Router::flush`] before that connection uses [`Router::publish_borrowed`].
    pub(crate) fn publish_message(
        &mut self,
        now: Time,
        sender: &Sender,
        message: NewMessage<'_>,
        out: &mut Actions,
    ) -> Result<(), PublishError> {
        let NewMessage { kind, payload, meta } = message;
        let is_same_sender =
            self.batch.is_some_and(|open| (open.sender.client, open.sender.slot) == (sender.client, sender.slot));
        if !is_same_sender || frame::is_annotated(&self.buffer) == meta.is_empty() {
            self.flush(out);
        }
        let Some(entry) = self.table.at(sender.slot) else { return Ok(()) };
        entry.active = now;
        let (pattern, first_hop) = (entry.pattern, entry.first_hop);
        self.metrics.message_in(pattern, payload.len());
        let route = self.route_of(sender, first_hop, payload)?;
        self.open_batch(now, sender, route, out);
        let is_request = matches!(first_hop, FirstHop::Envelopes(_)) && route != Route::Origins;
        meta.encode(&mut self.buffer, kind.opcode(), if is_request { &self.request } else { payload });
        self.messages += 1;
        if self.is_batch_full() {
            self.flush(out);
        }
        Ok(())
    }
}
