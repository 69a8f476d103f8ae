//! Sends messages to other shards and nodes, and resumes the connections that flow control has paused.

use super::Bus;
use super::interface::{BrokerEvent, ShardAddr};
use crate::base::id::{ChannelId, ClientId, ConnId, NodeSession, ShardId};
use crate::broker::history;
use crate::broker::router::flow_control::Credit;
use crate::model::members::Members;
use crate::peer_message::directory::DirectoryMessage;
use crate::peer_message::field::Tagged;
use crate::peer_message::{Broadcast, LinkMessage, Message, PeerId, Unicast};

impl Bus<'_> {
    pub(in crate::broker) fn send_to(&mut self, peer: PeerId, message: LinkMessage) {
        self.router.forward(peer, message, None, self.out);
    }

    /// Sends a message that contains its own address.
    pub(in crate::broker) fn send(&mut self, message: LinkMessage) {
        self.send_from(None, message);
    }

    /// Like [`Bus::send`], and pauses the connection `source` while the peer's window is full.
    pub(in crate::broker) fn send_from(&mut self, source: Option<ConnId>, message: LinkMessage) {
        let next = self.router.membership.next_hop(&message).unwrap_or(PeerId::Shard(self.shard()));
        self.router.forward(next, message, source, self.out);
    }

    /// Sends a message to a shard of this node, which may be this one.
    pub(in crate::broker) fn send_to_shard(&mut self, shard: ShardId, message: impl Into<Message>) {
        self.router.send_message(PeerId::Shard(shard), message.into(), None, self.out);
    }

    pub(in crate::broker) fn send_to_directory(&mut self, channel: ChannelId, message: impl Into<Message>) {
        self.send_to_shard(self.membership().directory(channel), message);
    }

    pub(in crate::broker) fn send_to_siblings<M: Into<Message>>(&mut self, mut message: impl FnMut() -> M) {
        for shard in self.membership().siblings() {
            self.send_to_shard(shard, message());
        }
    }

    pub(in crate::broker) fn send_to_all_shards<M: Into<Message>>(&mut self, mut message: impl FnMut() -> M) {
        self.send_to_shard(self.shard(), message());
        self.send_to_siblings(message);
    }

    /// Sends a message to one shard of any node, which may be this one. Pauses `source` while the peer's window is full.
    pub(in crate::broker) fn unicast(&mut self, source: Option<ConnId>, to: ShardAddr, body: impl Into<Unicast>) {
        let next = self.membership().toward(to.0, to.1).unwrap_or(PeerId::Shard(self.shard()));
        let body: Unicast = body.into();
        debug_assert!(to.0 != self.addr().0 || body.size().fits(), "a cluster could not send this message");
        let message = Message::Unicast { to, from: self.addr(), body };
        self.router.send_message(next, message, source, self.out);
    }

    /// Sends a message to every other shard with subscribers on a channel, whose route this shard must know. Pauses `source` while
    /// a peer's window is full.
    pub(in crate::broker) fn broadcast(
        &mut self,
        source: Option<ConnId>,
        channel: ChannelId,
        from: ClientId,
        body: impl Into<Broadcast>,
    ) {
        self.flush();
        if let Some(slot) = self.router.table.find(channel) {
            self.router.broadcast(slot, (channel, from), &body.into(), source, self.out);
        }
    }

    pub(in crate::broker) fn give_credit(&mut self, credits: impl IntoIterator<Item = Credit>) {
        for (peer, bytes) in credits {
            match self.router.windows.indirect_shard(peer) {
                Some(shard) => self.send_to_shard(shard, DirectoryMessage::Credit(bytes)),
                None => self.send_to(peer, LinkMessage::Credit { bytes }),
            }
        }
    }

    /// Applies credit from a peer, and resumes whatever waited for it.
    pub(in crate::broker) fn take_credit(&mut self, peer: PeerId, bytes: usize) {
        let (resumed, credits) = self.router.windows.credited(peer, bytes);
        self.unthrottle(resumed);
        self.give_credit(credits);
    }

    pub(in crate::broker) fn unthrottle(&mut self, conns: impl IntoIterator<Item = ConnId>) {
        self.common.events.extend(conns.into_iter().map(BrokerEvent::Unthrottled));
    }

    /// A primary has confirmed or refused a batch. Returns it unless it was confirmed before, which happens if it was sent again.
    #[inline]
    pub(in crate::broker) fn take_confirmed(&mut self, channel: ChannelId, number: u64) -> Option<history::Batch> {
        let batch = self.router.outgoing.take(channel, number)?;
        self.resume_publishers(channel);
        Some(batch)
    }

    /// Resumes the publishers that a channel's backlog has paused, if it has shrunk enough.
    #[inline]
    pub(in crate::broker) fn resume_publishers(&mut self, channel: ChannelId) {
        let resumed = self.router.outgoing.resumed(channel);
        self.unthrottle(resumed);
    }

    /// Closes the flow control windows of some nodes, and resumes whatever waited for them.
    pub(in crate::broker) fn remove_windows(&mut self, is_gone: impl Fn(&Members, NodeSession) -> bool) {
        for node in self.router.windows.nodes().filter(|node| is_gone(self.members(), *node)).collect::<Vec<_>>() {
            let (resumed, credits) = self.router.windows.remove_node(node);
            self.unthrottle(resumed);
            self.give_credit(credits);
        }
    }

    pub(in crate::broker) fn remove_windows_of_ended_nodes(&mut self) {
        self.remove_windows(|members, node| members.node_of(node).is_none());
    }
}
