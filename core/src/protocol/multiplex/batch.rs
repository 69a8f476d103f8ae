//! Publishes to a durable history that arrive together are stored as one batch.
//!
//! They wait in their channel's lane until the read ends, or another operation follows. The first one is then checked as usual, and
//! takes along those after it that differ only in their id and data. Each still gets its own response.

use bytes::{Bytes, BytesMut};

use super::event::Event;
use super::operation::{ChannelAction, ChannelOperation, Operation, OperationId, Parsed, Reply};
use super::session::Session;
use crate::api::json_message::JsonMessage;
use crate::base::cursor::Cursor;
use crate::base::id::ChannelId;
use crate::codec::message::Kind;

/// The most payload of a batch with more than one message.
const BATCH_BYTES_MAX: usize = 64 << 10;
/// The usual size of an encoded receipt.
const RECEIPT_BYTES: usize = 80;

/// The message of a publish that needs no treatment of its own.
fn plain_message(operation: &ChannelOperation) -> Option<&JsonMessage> {
    match operation {
        ChannelOperation { action: ChannelAction::Publish(message), reply: Reply::Frame(_), .. } => {
            Some(message).filter(|it| it.key.is_none() && it.delay_ms == 0 && it.group.is_none())
        }
        _ => None,
    }
}

/// The publishes that join the first one of a batch.
#[derive(Default)]
pub(super) struct Joined {
    ids: Vec<OperationId>,
    messages: Vec<(Kind, Bytes)>,
}

impl Joined {
    pub(super) fn messages(&self) -> impl Iterator<Item = (Kind, &[u8])> + Clone {
        self.messages.iter().map(|(kind, payload)| (*kind, &payload[..]))
    }

    /// The reply for the whole batch.
    pub(super) fn into_reply(mut self, first: Reply) -> Reply {
        match first {
            Reply::Frame(id) if !self.ids.is_empty() => {
                self.ids.insert(0, id);
                Reply::Batch(self.ids.into())
            }
            first => first,
        }
    }
}

impl Session<'_, '_> {
    /// Like [`Session::submit_parsed`]. Call [`Session::start_held`] at the end of the read.
    #[inline]
    pub(super) fn submit_or_hold(&mut self, parsed: Parsed) {
        let parsed = match parsed {
            Ok(Operation::Channel(operation)) if self.io.broker.may_prefer_batches() => {
                match self.hold_publish(operation) {
                    Some(operation) => Ok(Operation::Channel(operation)),
                    None => return,
                }
            }
            other => other,
        };
        self.start_held();
        self.submit_parsed(parsed);
    }

    /// Returns the operation unless it is held.
    fn hold_publish(&mut self, mut operation: ChannelOperation) -> Option<ChannelOperation> {
        self.resolve_name(&mut operation);
        let is_held = self.client.queue.as_ref().is_some_and(|queue| queue.is_holding(&operation.channel));
        let can_wait = plain_message(&operation).is_some()
            && (is_held || self.find(&operation.channel).is_some_and(|id| self.io.broker.prefers_batches(id)));
        if !can_wait || self.queue().charge(&operation).is_err() {
            return Some(operation);
        }
        if let Some(pipeline) = operation.pipeline {
            self.client.pipelines.on_received(pipeline);
        }
        self.queue().hold(operation);
        None
    }

    #[inline]
    pub(super) fn start_held(&mut self) {
        while let Some(channel) = self.client.queue.as_mut().and_then(|queue| queue.next_held()) {
            self.start_waiting(Some(channel));
        }
    }

    /// Takes the waiting publishes that can join `first`, which is being started on this channel.
    pub(super) fn join_waiting(&mut self, first: &ChannelOperation, channel: ChannelId) -> Joined {
        let mut joined = Joined::default();
        let queue = self.client.queue.as_mut().filter(|queue| queue.has_waiting());
        let (Some(queue), Some(message)) = (queue, plain_message(first)) else { return joined };
        if !self.io.broker.prefers_batches(channel) {
            return joined;
        }
        let mut bytes = message.payload.len();
        let mut fits = |next: &ChannelOperation| {
            plain_message(next).is_some_and(|other| {
                bytes += other.payload.len();
                (next.pipeline, &next.token, &other.name) == (first.pipeline, &first.token, &message.name)
                    && bytes <= BATCH_BYTES_MAX
            })
        };
        while let Some(ChannelOperation { reply: Reply::Frame(id), action: ChannelAction::Publish(next), .. }) =
            queue.next_if(&first.channel, &mut fits)
        {
            joined.ids.push(id);
            joined.messages.push((next.kind, next.payload));
        }
        joined
    }

    /// `end` is the cursor of the batch's last message.
    pub(super) fn send_receipts(&mut self, ids: &[OperationId], end: Option<Cursor>, clients: u64) {
        let mut out = BytesMut::with_capacity(ids.len() * RECEIPT_BYTES);
        for (id, later) in ids.iter().zip((0..ids.len() as u64).rev()) {
            let Some(id) = id else { continue };
            let cursor = end.map(|end| Cursor { offset: end.offset.saturating_sub(later), ..end });
            self.client.format.behavior.put_event(&mut out, &Event::Receipt { id, cursor, clients, group: None });
        }
        if !out.is_empty() {
            self.send_encoded(out.freeze());
        }
    }
}
