//! Publishes messages that may have metadata.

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
        let (pattern, first_hop) = (entry.pattern, entry.way);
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

#[cfg(test)]
mod tests {
    use bytes::{Bytes, BytesMut};

    use super::*;
    use crate::base::cursor::{Cursor, LogId, Since};
    use crate::base::id::{ChannelId, ClientId, FIRST_SHARD, NodeId, NodeSession};
    use crate::base::versions::APPS_SINCE;
    use crate::broker::history::{HistoryLog, Origin};
    use crate::broker::router::membership::Membership;
    use crate::codec::frame::OpCode;
    use crate::model::members::{Member, NodeChange};
    use crate::peer_message::{
        AssignedBatch, AssignedMessage, LinkMessage, Live, PeerId, Put, ReplicatedBatch, Ticket, Wanted,
    };
    use crate::settings::{Config, NodeAddress};

    /// Every kind of peer message that carries client messages.
    fn link_messages(meta: MetaRef) -> Vec<LinkMessage> {
        let channel = ChannelId::from_bits(1, 4);
        let to = (NodeSession(2), FIRST_SHARD);
        let epoch = 1;
        let from = ClientId { life: NodeSession(1), shard: FIRST_SHARD, serial: 1 };
        let batch = |meta: MetaRef| -> Bytes {
            let mut frames = BytesMut::new();
            for size in [1, 200, 3] {
                meta.encode(&mut frames, OpCode::Text, &vec![b'x'; size]);
            }
            frames.freeze()
        };
        let frames = batch(meta);
        let mut log = HistoryLog::new(LogId::of_bits(1));
        for (number, frames) in (1..).zip([batch(MetaRef::default()), frames.clone()]) {
            log.append_batch(&Origin { place: to, number, heard: 0, key: None }, from, &frames, Time::ZERO, 0);
        }
        let wanted = Wanted { since: Since::All, before: None, limit: 10, newest: false, follow: false };
        let before = Cursor { offset: 0, ..log.end() };
        let put = Put { from, number: 1, heard: 0, key: None, frames: frames.clone() };
        let recipients = frame::ranges(&frames).step_by(2).map(|at| AssignedMessage {
            serial: 1,
            stamp: 1,
            start: at.start,
            end: at.end,
        });
        let assigned = AssignedBatch { epoch: Some(1), handed: recipients.collect(), frames: frames.clone() };
        let live =
            Live { to: NodeSession(2), shards: vec![FIRST_SHARD], before, time: 0, from, frames: frames.clone() };
        let replicated = ReplicatedBatch { home: to, before, first: 1, time: 0, born: Time::ZERO, put: put.clone() };
        vec![
            LinkMessage::Publish { channel, from, back: true, frames: frames.clone() },
            LinkMessage::Deliver { channel, from, to, parcel: assigned },
            LinkMessage::Put { channel, epoch, put: Box::new(put) },
            LinkMessage::Live { channel, epoch, live: Box::new(live) },
            LinkMessage::Copy { to, channel, epoch, run: Box::new(replicated) },
            LinkMessage::Page {
                to,
                channel,
                epoch,
                page: Box::new(log.page(Ticket(1), &wanted, log.last, Time::ZERO)),
            },
            LinkMessage::Piece { to, from: to, channel, epoch, piece: Box::new(log.piece(None)) },
        ]
    }

    /// Returns the message as a node of this version decodes it.
    fn send(link_messages: LinkMessage, version: u8) -> LinkMessage {
        let mut router =
            Router::new(Membership::new(FIRST_SHARD, 1, NodeSession(1), Default::default()), &Config::default());
        let node = NodeId(2);
        let node_session = NodeSession(2);
        let address = NodeAddress::parse("127.0.0.1:4000").unwrap();
        router.membership.apply(&NodeChange::Join {
            node,
            member: Member { incarnation: 1, address, shards: 1, version, life: None },
        });
        router.membership.apply(&NodeChange::Live { node, life: node_session });
        router.forward(PeerId::Node(node_session), link_messages, None, &mut Actions::new());
        let sent = router.outbox.pop_front().unwrap().1;
        let mut bytes = BytesMut::new();
        let payload = sent.encode(Time::ZERO, version, &mut bytes).unwrap();
        for piece in payload.pieces() {
            bytes.extend_from_slice(piece);
        }
        let received = LinkMessage::decode(bytes.freeze(), Time::ZERO, version).unwrap();
        let charged = router.metrics.counter_value(crate::telemetry::metrics::Counter::PeerBytes);
        assert_eq!(received.data().map(|bytes| bytes as u64), Some(charged), "the credit must match the charge");
        received
    }

    #[test]
    fn older_nodes_receive_messages_without_metadata() {
        let meta = MetaRef { user: Some("ada"), name: Some("chat") };
        for (annotated, plain) in link_messages(meta).into_iter().zip(link_messages(MetaRef::default())) {
            assert!(send(annotated.clone(), APPS_SINCE).has_meta(), "{annotated:?}");
            assert_eq!(send(annotated, APPS_SINCE - 1), send(plain, APPS_SINCE - 1));
        }
    }
}
