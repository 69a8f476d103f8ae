//! Delivers messages and refusals to the clients of this shard.

use bytes::{Bytes, BytesMut};

use super::interface::{Batch, BrokerEvent, Key, Notification, Sink, Tag};
use super::{Bus, Recipient};
use crate::base::id::{ChannelId, ClientId, ConnId};
use crate::broker::history::page::StoredBatch;
use crate::broker::router::table::{Receiver, SlotIndex};
use crate::codec::encoding::{Encoding, HistoryPosition};
use crate::codec::frame;
use crate::codec::object::Label;
use crate::effect::Effect;
use crate::model::pattern::envelope;
use crate::model::refusal::PublishError;
use crate::peer_message::{Message, NodeCommand};
use crate::telemetry::metrics::Counter;

/// Enough bytes for the error message of any refusal.
const REFUSAL_BYTES: usize = 192;

/// Returns the frame that tells a client with this encoding of a refusal, and the encoding that the frame still needs.
pub(crate) fn encode_refusal(refusal: PublishError, encoding: Encoding) -> (Encoding, Bytes) {
    let (code, message) = (refusal.code().as_str(), refusal.message());
    // A page's `join()` would take the error for a message of its channel.
    let status = match refusal {
        PublishError::TooLargeForNamespace(_) => Some(413),
        PublishError::RateLimited => Some(429),
        _ => None,
    };
    if let Some(status) = status.filter(|_| encoding == Encoding::Numbered) {
        // Bundled clients copy these fields to an `Event`, so none may be a read-only property of that, such as `type`.
        let fields = serde_json::json!({"code": code, "message": message, "status": status});
        return (Encoding::Frames, frame::text_frame(format!("!warning {fields}").as_bytes()));
    }
    let mut text = BytesMut::with_capacity(REFUSAL_BYTES);
    envelope::error_message(&mut text, code, &message);
    (encoding, frame::text_frame(&text))
}

impl Bus<'_> {
    /// Sends the batch that the router is gathering, and reports refused messages.
    pub(in crate::broker) fn flush(&mut self) {
        self.router.flush(self.out);
        self.report_refusals();
    }

    /// Notifies the publishers of messages that have turned out to reach nobody.
    #[inline]
    pub(in crate::broker) fn report_refusals(&mut self) {
        if !self.router.refused.is_empty() {
            let mut refused = std::mem::take(&mut self.router.refused);
            for (publisher, refusal) in refused.drain(..) {
                self.refuse(publisher, refusal);
            }
            self.router.refused = refused;
        }
    }

    /// Reports the result of a publish. A publisher hears about its messages in the order in which it sent them.
    #[cold]
    pub(in crate::broker) fn report_in_order(&mut self, publisher: ClientId, result: Result<(), PublishError>) {
        self.report_refusals();
        if let Err(refusal) = result {
            self.flush();
            self.refuse(publisher, refusal);
        }
    }

    /// Tells a client of this shard that one of its messages reached nobody.
    #[cold]
    pub(in crate::broker) fn refuse(&mut self, publisher: ClientId, refusal: PublishError) {
        self.metrics().increase(Counter::MessagesRefused, 1);
        let key = Key::of(publisher);
        self.common.refusal_counts.entry(key).and_modify(|count| *count += 1);
        let (conn, encoding) = match (self.common.recipients.get(&key).copied(), self.router.table.receiver(key.0)) {
            (
                Some(Recipient { adapter, sink: Sink::Adapter(_), .. } | Recipient { adapter, added_to: Some(_), .. }),
                _,
            ) => {
                return self.notify(Tag { adapter, key }, Notification::Refused(refusal));
            }
            (Some(Recipient { sink: Sink::Direct { conn, encoding }, .. }), _)
            | (None, Some(&Receiver { conn, encoding, .. })) => (conn, encoding),
            (None, None) => return,
        };
        self.emit(BrokerEvent::MessageRefused(conn, refusal));
        let (encoding, frames) = encode_refusal(refusal, encoding);
        self.write(conn, None, encoding, frames);
    }

    /// Delivers messages to a [`Recipient`], if it is still connected.
    pub(in crate::broker) fn deliver(&mut self, key: Key, frames: Bytes) {
        match self.common.recipients.get(&key).copied() {
            Some(Recipient { sink: Sink::Direct { conn, encoding }, added_to, .. }) => {
                self.write(conn, added_to, encoding, frames)
            }
            Some(Recipient { adapter, sink: Sink::Adapter(_), .. }) => {
                // The router queues the recipients of a batch one after another.
                let is_repeated = matches!(self.router.inbox.front(), Some(Message::Command(NodeCommand::DeliverToAdapter(_, next))) if std::ptr::eq(&next[..], &frames[..]));
                let batch = Batch { frames, before: None, time: self.millis(), is_repeated };
                self.notify(Tag { adapter, key }, Notification::Messages(batch));
            }
            None => {}
        }
    }

    /// Delivers a committed batch to the subscribers that are not catching up.
    pub(in crate::broker) fn deliver_committed(&mut self, slot: SlotIndex, batch: &StoredBatch) {
        let StoredBatch { before, time, from, ref frames } = *batch;
        let held = self.router.deliver_committed(slot, (before, time), from, frames, self.out);
        let mut keys = held.into_iter().map(Key).peekable();
        while let Some(key) = keys.next() {
            if let Some(&Recipient { adapter, .. }) = self.common.recipients.get(&key) {
                let is_repeated = keys.peek().is_some();
                let batch = Batch { frames: frames.clone(), before: Some(before), time, is_repeated };
                self.notify(Tag { adapter, key }, Notification::Messages(batch));
            }
        }
    }

    /// Gives the encoder a channel's label: its name, or else its id.
    #[cold]
    pub(in crate::broker) fn add_label(&mut self, channel: ChannelId) {
        self.router.encoder.add_label(channel, || match self.catalogue.name_of(channel) {
            Some(name) => Label::new(name.as_str()),
            None => Label::new(&channel.display(self.config.id_length).to_string()),
        });
    }

    pub(in crate::broker) fn write(
        &mut self,
        conn: ConnId,
        channel: Option<ChannelId>,
        encoding: Encoding,
        mut bytes: Bytes,
    ) {
        self.router.encoder.write(channel.as_ref(), &mut bytes, encoding, HistoryPosition::Unstored);
        self.out.emit(Effect::Send { conn, bytes });
    }
}
