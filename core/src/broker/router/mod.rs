//! A shard's data plane: turns published messages into socket writes and peer messages.
//!
//! [`Router::publish_borrowed`] runs on the publisher's shard, and [`Router::deliver_from_peer`] and [`Router::deliver`] on the subscribers'
//! shards. Only flow control credit and reports of undeliverable replies travel upstream. For round-robin patterns, the
//! publisher's shard holds the messages until the channel's owner has assigned them (`Router::assign`,
//! `Router::on_assigned`). A publisher that is not subscribed sends through the channel's *directory*, the shard that knows where it has
//! subscribers (`indirect`). Traffic between nodes passes through shard 0 of each node.
//!
//! Messages from one read with the same route form a batch, so a subscriber costs one reference per batch. A batch is
//! encoded once per [`Encoding`]. The router sends clients no messages of its own. It returns a [`PublishError`] for an
//! undeliverable message, which the caller reports to the publisher.

mod assign;
pub(crate) mod assignments;
pub(crate) mod authority;
pub(super) mod export;
pub(crate) mod flow_control;
mod history;
mod indirect;
pub(crate) mod membership;
mod meta;
pub(crate) mod owner;
mod peers;
mod publishers;
pub(super) mod registrations;
mod shares;
mod skipping;

pub(crate) use history::BatchOptions;
pub(crate) mod table;

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};

use crate::base::id::{ChannelId, ClientId, ConnId, FIRST_SHARD, NodeSession, ShardId};
use crate::base::time::Time;
use crate::broker::history::Outgoing;
use crate::broker::history::request::StoreRequest;
use crate::broker::router::assignments::PendingAssignments;
use crate::broker::router::authority::Authority;
use crate::broker::router::flow_control::Windows;
use crate::broker::router::membership::Membership;
use crate::broker::router::owner::Owners;
use crate::broker::router::table::{ChannelEntry, FirstHop, SlotIndex, SubscriptionTable};
use crate::codec::encoding::{Encoder, Encoding, HistoryPosition};
use crate::codec::frame;
use crate::codec::message::Kind;
use crate::codec::meta::strip;
use crate::codec::payload::{Gathered, Payload};
use crate::effect::{Actions, Effect};
use crate::model::pattern::To;
use crate::model::pattern::envelope::{self, Envelope};
use crate::model::refusal::PublishError;
use crate::model::wildcard_table::WildcardTable;
use crate::peer_message::wildcards::WildcardCommand;
use crate::peer_message::{AssignmentRule, Assignments, LinkMessage, Message, NodeCommand, PeerId, PeerMessage};
use crate::settings::Config;
use crate::telemetry::metrics::{Counter, Metrics};

use export::Exports;
pub(crate) use meta::NewMessage;
use shares::Shares;
pub(crate) use skipping::Missed;
use skipping::Skipping;

/// Initial capacity of the batch buffer. A batch is flushed when it reaches this size.
const BUFFER: usize = 64 << 10;
/// Maximum messages per batch, which is the longest list in the peer protocol.
const BATCH_MESSAGES_MAX: usize = 4096;

/// A publisher's identity, resolved when it connects so that publishing needs no lookup.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sender {
    /// The publishing client.
    pub client: ClientId,
    /// The client's connection.
    pub conn: ConnId,
    /// The channel it publishes to.
    pub channel: ChannelId,
    /// The channel's slot in the subscription table.
    pub slot: SlotIndex,
    /// The encoding of messages that are sent back to the client.
    pub encoding: Encoding,
}

/// Addressing of a message with a single recipient.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Addressing {
    /// The channel's slot in this shard's subscription table, if any.
    pub slot: Option<SlotIndex>,
    /// The publisher.
    pub from: ClientId,
    /// The recipient.
    pub to: ClientId,
    /// Whether to notify the publisher if the recipient has disconnected.
    pub notifies_publisher: bool,
}

/// The destination of a batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Route {
    /// The recipients that the channel's pattern selects.
    To(To),
    /// Each message is a reply, and goes to the client that made the request.
    Origins,
    /// The channel's primary, which stores the messages.
    Primary,
}

/// The batch being assembled: unsent messages with the same publisher and route.
#[derive(Clone, Copy, Debug)]
struct OpenBatch {
    sender: Sender,
    route: Route,
    /// When the first message was published.
    since: Time,
}

/// The data plane of one shard.
pub(crate) struct Router {
    pub(crate) membership: Membership,
    pub(crate) authority: Authority,
    /// The subscription table.
    pub(crate) table: SubscriptionTable,
    /// The channels that this shard owns.
    pub(crate) owners: Owners,
    /// Flow control windows to other shards and nodes.
    pub(crate) windows: Windows,
    /// Locally published messages that await a round-robin assignment.
    pub(crate) pending_assignments: PendingAssignments,
    /// Locally published messages that their primaries have not confirmed.
    pub(crate) outgoing: Outgoing,
    /// Peer messages that this shard has addressed to itself.
    pub(crate) inbox: VecDeque<Message>,
    /// Peer messages for other nodes. Used on shard 0 only.
    pub(crate) to_nodes: VecDeque<(NodeSession, LinkMessage)>,
    /// This shard's metrics.
    pub(crate) metrics: Metrics,
    /// Encodes batches for subscribers.
    pub(crate) encoder: Encoder,
    /// Local publishers of undeliverable messages. The caller drains this list. A call adds at most one entry per
    /// message in the batches it handles.
    pub(crate) refused: Vec<(ClientId, PublishError)>,
    /// The requests that this shard's history store has yet to run.
    store_requests: VecDeque<StoreRequest>,
    /// Subscribers for which messages are skipped.
    pub(crate) skipping: Skipping,
    /// Set on a node with `WRS_BRIDGE`.
    pub(super) exports: Option<Box<Exports>>,
    /// This shard's copy of the node's table of wildcard patterns.
    pub(super) wildcards: WildcardTable,
    /// The batches that have yet to be matched against that table, with their channels and connections. It is empty between two inputs.
    pub(super) published: VecDeque<(ChannelId, ConnId, Bytes)>,
    /// The batch being assembled. `messages` counts its messages and `buffer` holds their frames.
    batch: Option<OpenBatch>,
    messages: usize,
    buffer: BytesMut,
    /// The recipient of each reply in the batch.
    origins: Vec<ClientId>,
    /// The size of the largest batch that `buffer` has held.
    largest_batch: usize,
    /// Scratch space for splitting a batch by destination shard.
    shares: Shares,
    /// Scratch space for assignments that are made locally.
    assignments: Assignments,
    /// Scratch space for adding the origin to a request. Grows to the size of the longest request.
    request: BytesMut,
}

impl std::fmt::Debug for Router {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Router")
            .field("here", &self.membership.shard())
            .field("table", &self.table)
            .finish_non_exhaustive()
    }
}

impl Router {
    pub(crate) fn new(membership: Membership, config: &Config) -> Self {
        let (shards, window) = (membership.shards(), config.peer_window_bytes);
        Router {
            membership,
            authority: Authority::default(),
            table: SubscriptionTable::new(),
            owners: Owners::new(),
            windows: Windows::new(shards, window),
            pending_assignments: PendingAssignments::new(window, config.pending_assignments_max),
            outgoing: Outgoing::new(window / 4),
            inbox: VecDeque::new(),
            to_nodes: VecDeque::new(),
            metrics: Metrics::default(),
            encoder: Encoder::new(),
            refused: Vec::new(),
            store_requests: VecDeque::new(),
            skipping: Skipping::default(),
            exports: None,
            wildcards: WildcardTable::default(),
            published: VecDeque::new(),
            batch: None,
            messages: 0,
            buffer: BytesMut::with_capacity(BUFFER),
            largest_batch: 0,
            origins: Vec::new(),
            shares: Shares::default(),
            assignments: Assignments::default(),
            request: BytesMut::new(),
        }
    }

    /// Returns whether this shard may act as a channel owner: the current epoch is open and the lease is valid.
    #[inline]
    pub(crate) fn may_decide(&self, now: Time) -> bool {
        self.authority.may_decide(now, self.membership.epoch())
    }

    /// Publishes a message from a local client. After the last message of a read, call [`Router::flush`] and then drain
    /// [`Router::refused`], because many messages are only found to be undeliverable later.
    ///
    /// # Errors
    /// The message is undeliverable. Report this to the publisher after the outcomes of its earlier messages.
    #[inline(always)]
    pub(crate) fn publish_borrowed(
        &mut self,
        now: Time,
        sender: &Sender,
        kind: Kind,
        payload: &[u8],
        out: &mut Actions,
    ) -> Result<(), PublishError> {
        let Some(entry) = self.table.at(sender.slot) else { return Ok(()) };
        entry.active = now;
        let (pattern, first_hop) = (entry.pattern, entry.first_hop);
        self.metrics.message_in(pattern, payload.len());
        let route = self.route_of(sender, first_hop, payload)?;
        self.open_batch(now, sender, route, out);
        let is_request = matches!(first_hop, FirstHop::Envelopes(_)) && route != Route::Origins;
        let message = if is_request { &self.request[..] } else { payload };
        frame::encode(&mut self.buffer, kind.opcode(), message);
        self.messages += 1;
        if self.is_batch_full() {
            self.flush(out);
        }
        Ok(())
    }

    #[inline(always)]
    fn route_of(&mut self, sender: &Sender, first_hop: FirstHop, payload: &[u8]) -> Result<Route, PublishError> {
        Ok(match first_hop {
            FirstHop::Plain(to) => Route::To(to),
            FirstHop::Envelopes(requests) => self.read_envelope(sender, requests, payload)?,
            FirstHop::Store => Route::Primary,
        })
    }

    /// Like [`Router::publish_borrowed`], but a reassembled message that fills a batch is sent without being copied.
    #[inline(always)]
    pub(crate) fn publish_payload(
        &mut self,
        now: Time,
        sender: &Sender,
        kind: Kind,
        payload: Payload<'_>,
        out: &mut Actions,
    ) -> Result<(), PublishError> {
        match payload {
            Payload::Borrowed(payload) => self.publish_borrowed(now, sender, kind, payload, out),
            Payload::Gathered(payload) => self.publish_gathered(now, sender, kind, payload, out),
        }
    }

    #[inline(never)]
    fn publish_gathered(
        &mut self,
        now: Time,
        sender: &Sender,
        kind: Kind,
        payload: Gathered,
        out: &mut Actions,
    ) -> Result<(), PublishError> {
        let Some(entry) = self.table.at(sender.slot) else { return Ok(()) };
        let route = match (entry.first_hop, payload.len()) {
            (FirstHop::Envelopes(_), _) | (_, ..BUFFER) => {
                return self.publish_borrowed(now, sender, kind, &payload, out);
            }
            (FirstHop::Plain(to), _) => Route::To(to),
            (FirstHop::Store, _) => Route::Primary,
        };
        entry.active = now;
        self.metrics.message_in(entry.pattern, payload.len());
        self.flush(out);
        self.send_frames(OpenBatch { sender: *sender, route, since: now }, payload.into_frame(kind.opcode()), 1, out);
        Ok(())
    }

    /// Appends more messages from the last publisher to the open batch, if their route does not depend on their
    /// content. May stop before `next` is exhausted. Pass the remaining messages to [`Router::publish_borrowed`].
    #[inline(never)]
    pub(crate) fn extend_batch<'m>(&mut self, mut next: impl FnMut() -> Option<(Kind, &'m [u8])>, out: &mut Actions) {
        let entry = self.batch.as_ref().and_then(|batch| self.table.at(batch.sender.slot));
        let Some(&mut ChannelEntry { pattern, first_hop: FirstHop::Plain(_) | FirstHop::Store, .. }) = entry else {
            return;
        };
        let (before, mut bytes) = (self.messages, 0);
        while !self.is_batch_full()
            && let Some((kind, payload)) = next()
        {
            frame::encode(&mut self.buffer, kind.opcode(), payload);
            self.messages += 1;
            bytes += payload.len();
        }
        self.metrics.messages_in(pattern, (self.messages - before) as u64, bytes);
        if self.is_batch_full() {
            self.flush(out);
        }
    }

    fn is_batch_full(&self) -> bool {
        self.buffer.len() >= BUFFER || self.messages >= BATCH_MESSAGES_MAX
    }

    /// Parses a request or reply and returns its route. A request is rewritten with its publisher as the origin.
    fn read_envelope(&mut self, sender: &Sender, requests: To, payload: &[u8]) -> Result<Route, PublishError> {
        match envelope::parse(payload) {
            Err(malformed) => Err(PublishError::Malformed(malformed)),
            Ok(Envelope::Reply(reply)) => {
                // An open batch with another route is flushed before this message and does not touch `origins`.
                self.origins.push(ClientId::parse(reply.origin()).ok_or(PublishError::OriginGone)?);
                Ok(Route::Origins)
            }
            Ok(Envelope::Request(request)) => {
                let here = self.membership.shard();
                let has_others = |entry: &mut ChannelEntry| entry.has_others(sender.client, here);
                if requests == To::Others && !self.table.at(sender.slot).is_some_and(has_others) {
                    return Err(PublishError::NoRecipient);
                }
                self.request.clear();
                envelope::write_request(&mut self.request, payload, &request, sender.client);
                Ok(Route::To(requests))
            }
        }
    }

    /// Opens a batch for this publisher and route, flushing the open batch if it has a different one.
    #[inline]
    fn open_batch(&mut self, now: Time, sender: &Sender, route: Route, out: &mut Actions) {
        let continues = |open: &OpenBatch| open.route == route && open.sender.conn == sender.conn;
        if !self.batch.as_ref().is_some_and(continues) {
            self.flush(out);
            // If all earlier batches have been written, reuse the start of the buffer, which is still in the CPU cache.
            _ = self.buffer.try_reclaim(BUFFER);
            self.batch = Some(OpenBatch { sender: *sender, route, since: now });
        }
    }

    /// Sends the open batch. Call this at the end of every read, and before sending anything else to a socket that may
    /// be among the recipients.
    #[inline]
    pub(crate) fn flush(&mut self, out: &mut Actions) {
        if let Some(batch) = self.batch.take() {
            self.send(batch, out);
        }
    }

    fn send(&mut self, batch: OpenBatch, out: &mut Actions) {
        let frames = self.buffer.split().freeze();
        self.largest_batch = self.largest_batch.max(frames.len());
        if self.largest_batch > BUFFER && frames.len() < self.largest_batch / 2 {
            // A slow subscriber pins the whole allocation, so do not reuse an enlarged buffer for small batches.
            self.buffer = BytesMut::with_capacity(BUFFER);
            self.largest_batch = 0;
        }
        let messages = std::mem::take(&mut self.messages);
        self.send_frames(batch, frames, messages, out);
    }

    #[inline(always)]
    fn send_frames(&mut self, batch: OpenBatch, mut frames: Bytes, messages: usize, out: &mut Actions) {
        let OpenBatch { sender, route, since } = batch;
        match route {
            Route::Primary => self.store(sender, BatchOptions::default(), frames, out),
            Route::Origins => self.reply(sender, frames, out),
            Route::To(To::Next) => self.assign(since, sender, AssignmentRule::Pull, frames, messages, out),
            Route::To(To::NextOther) => self.assign(since, sender, AssignmentRule::Request, frames, messages, out),
            Route::To(To::Sender) => {
                self.metrics.messages_out(messages as u64, frames.len());
                match sender.encoding {
                    Encoding::Frames if !frame::is_annotated(&frames) => {}
                    Encoding::Held => {
                        return self
                            .inbox
                            .push_back(NodeCommand::DeliverToAdapter(sender.client.serial, frames).into());
                    }
                    encoding => {
                        self.encoder.write(Some(&sender.channel), &mut frames, encoding, HistoryPosition::Unstored)
                    }
                }
                out.emit(Effect::Send { conn: sender.conn, bytes: frames });
            }
            Route::To(to @ (To::Everyone | To::Others)) => {
                self.publish(sender, &frames, messages, to == To::Everyone, out);
            }
        }
    }

    /// Sends a client's batch to all subscribers in the cluster, including the publisher if `back` is set, and to the bridge.
    pub(super) fn publish(&mut self, sender: Sender, frames: &Bytes, messages: usize, back: bool, out: &mut Actions) {
        if self.exports.is_some() {
            return self.publish_and_export(sender, frames, back, out);
        }
        self.publish_in_cluster(sender, frames, messages, back, out);
    }

    #[inline(always)]
    pub(super) fn publish_in_cluster(
        &mut self,
        sender: Sender,
        frames: &Bytes,
        messages: usize,
        back: bool,
        out: &mut Actions,
    ) {
        self.fan_out(sender.slot, frames, messages, sender.client, back, out);
        if !self.wildcards.is_empty() {
            self.offer_to_wildcards(&sender, frames);
        }
        if !self.publishes_directly(&sender) {
            return self.publish_to_others_indirectly(sender, frames, out);
        }
        let (from, channel) = (sender.client, sender.channel);
        let publish = || LinkMessage::Publish { channel, frames: frames.clone(), from, back };
        self.send_out(sender.slot, publish, Some(sender.conn), out);
    }

    /// Queues a batch for wildcard subscriptions. The broker matches it afterwards, because the router has no catalogue.
    #[inline(never)]
    fn offer_to_wildcards(&mut self, sender: &Sender, frames: &Bytes) {
        if self.published.is_empty() {
            self.inbox.push_back(NodeCommand::Wildcards(WildcardCommand::Published).into());
        }
        self.published.push_back((sender.channel, sender.conn, frames.clone()));
    }

    /// Sends a peer message to every other shard in the cluster with subscribers. This shard must know the route. Pauses
    /// `source` if a window is full.
    pub(crate) fn send_out(
        &mut self,
        slot: SlotIndex,
        message: impl Fn() -> LinkMessage,
        source: Option<ConnId>,
        out: &mut Actions,
    ) {
        let to_sibling = |router: &mut Router, shard: ShardId, out: &mut Actions| {
            router.forward(PeerId::Shard(shard), message(), source, out)
        };
        self.send_along_route(slot, to_sibling, &message, source, out);
    }

    #[inline(always)]
    fn send_along_route(
        &mut self,
        slot: SlotIndex,
        to_sibling: impl Fn(&mut Router, ShardId, &mut Actions),
        for_nodes: impl Fn() -> LinkMessage,
        source: Option<ConnId>,
        out: &mut Actions,
    ) {
        let Some(entry) =
            self.table.at(slot).filter(|entry| entry.has_remote_subscribers || !entry.siblings.is_empty())
        else {
            return;
        };
        let channel = entry.id;
        // Moved out instead of cloned. Forwarding does not modify the set.
        let siblings = std::mem::take(&mut entry.siblings);
        let has_remote = entry.has_remote_subscribers;
        for shard in &siblings {
            to_sibling(self, *shard, out);
        }
        if has_remote && self.membership.is_first_shard() {
            self.forward_to_nodes(channel, for_nodes, source, out);
        } else if has_remote && !siblings.contains(&FIRST_SHARD) {
            to_sibling(self, FIRST_SHARD, out);
        }
        if let Some(entry) = self.table.at(slot) {
            entry.siblings = siblings;
        }
    }

    /// Sends a batch to all local subscribers. The publisher is included only if it has echo on and `back` is set.
    pub(crate) fn fan_out(
        &mut self,
        slot: SlotIndex,
        frames: &Bytes,
        messages: usize,
        from: ClientId,
        back: bool,
        out: &mut Actions,
    ) {
        if self.skipping.is_empty() {
            self.fan_out_unless(slot, frames, messages, (from, back), out, |_, _| false);
        } else {
            self.fan_out_skipping(slot, frames, messages, from, back, out);
        }
    }

    /// Like [`Router::fan_out`], without the subscribers for whose serial number and connection `holds_back` returns true.
    #[inline(always)]
    fn fan_out_unless(
        &mut self,
        slot: SlotIndex,
        frames: &Bytes,
        messages: usize,
        (from, back): (ClientId, bool),
        out: &mut Actions,
        mut holds_back: impl FnMut(u64, ConnId) -> bool,
    ) {
        let own = (from.session == self.membership.node_session() && from.shard == self.membership.shard())
            .then_some(from.serial);
        // A channel's only subscribers may be those of wildcards, or of other shards.
        let Some(entry) = self.table.at(slot).filter(|entry| !entry.receivers.is_empty()) else { return };
        let stripped;
        let plain = if frame::is_annotated(frames) {
            stripped = strip(frames);
            &stripped
        } else {
            frames
        };
        let mut cache = self.encoder.cache(Some(&entry.id), frames, HistoryPosition::Unstored, entry.receivers.len());
        let mut receivers = 0;
        for (serial, receiver) in entry.receivers.iter() {
            if Some(*serial) == own && !(back && receiver.echo) || holds_back(*serial, receiver.conn) {
                continue;
            }
            receivers += 1;
            let bytes = match receiver.encoding {
                Encoding::Frames => plain.clone(),
                Encoding::Held => {
                    self.inbox.push_back(NodeCommand::DeliverToAdapter(*serial, frames.clone()).into());
                    continue;
                }
                encoding => cache.get(encoding),
            };
            out.emit(Effect::Send { conn: receiver.conn, bytes });
        }
        self.metrics.messages_out((messages * receivers) as u64, plain.len() * receivers);
    }

    /// Forwards from shard 0 to every node with subscribers. Returns a peer whose window is now full, if any.
    fn forward_to_nodes(
        &mut self,
        channel: ChannelId,
        publish: impl Fn() -> LinkMessage,
        source: Option<ConnId>,
        out: &mut Actions,
    ) -> Option<PeerId> {
        let nodes = self.table.find(channel).and_then(|slot| self.table.at(slot)?.nodes.as_deref_mut());
        // Moved out instead of cloned, as in `send_out`.
        let interested = nodes.map(|nodes| std::mem::take(&mut nodes.interested)).unwrap_or_default();
        if interested.is_empty() {
            return None;
        }
        let mut full = None;
        for node_session in &interested {
            let peer = PeerId::Node(*node_session);
            self.forward(peer, publish(), source, out);
            full = self.windows.is_full(peer).then_some(peer).or(full);
        }
        if let Some(entry) = self.table.find(channel).and_then(|slot| self.table.at(slot)) {
            entry.nodes().interested = interested;
        }
        full
    }

    /// Delivers a batch from another shard or node. Shard 0 also relays it, as [`Router::relay_to_peers`] describes.
    /// Returns a peer whose window is now full, if any.
    pub(crate) fn deliver_from_peer(
        &mut self,
        channel: ChannelId,
        frames: &Bytes,
        from: ClientId,
        back: bool,
        out: &mut Actions,
    ) -> Option<PeerId> {
        let slot = self.table.find(channel)?;
        let messages = frame::count(frames);
        self.fan_out(slot, frames, messages, from, back, out);
        self.relay_to_peers(
            slot,
            from.session,
            || LinkMessage::Publish { channel, frames: frames.clone(), from, back },
            out,
        )
    }

    /// On shard 0, relays a channel's traffic from a sibling to other nodes, or from another node to the
    /// siblings. Returns a peer whose window is now full, if any.
    pub(crate) fn relay_to_peers(
        &mut self,
        slot: SlotIndex,
        from: NodeSession,
        message: impl Fn() -> LinkMessage,
        out: &mut Actions,
    ) -> Option<PeerId> {
        let to_sibling = |router: &mut Router, shard: ShardId, out: &mut Actions| {
            router.forward(PeerId::Shard(shard), message(), None, out)
        };
        self.relay_on_first_shard(slot, from, to_sibling, &message, out)
    }

    #[inline(always)]
    fn relay_on_first_shard(
        &mut self,
        slot: SlotIndex,
        from: NodeSession,
        to_sibling: impl Fn(&mut Router, ShardId, &mut Actions),
        for_nodes: impl Fn() -> LinkMessage,
        out: &mut Actions,
    ) -> Option<PeerId> {
        if !self.membership.is_first_shard() {
            return None;
        }
        let entry = self.table.at(slot)?;
        if from == self.membership.node_session() {
            let channel = entry.id;
            return self.forward_to_nodes(channel, for_nodes, None, out);
        }
        let siblings: Vec<ShardId> = entry.siblings.iter().copied().collect();
        let mut full = None;
        for shard in siblings {
            let peer = PeerId::Shard(shard);
            to_sibling(self, shard, out);
            full = self.windows.is_full(peer).then_some(peer).or(full);
        }
        full
    }

    /// Delivers `count` messages to a local client and advances its queue position to `position`.
    fn deliver_local(
        &mut self,
        address: Addressing,
        position: Option<u64>,
        mut frames: Bytes,
        count: usize,
        out: &mut Actions,
    ) {
        let Addressing { slot, to, .. } = address;
        let entry = slot
            .filter(|_| to.shard == self.membership.shard() && to.session == self.membership.node_session())
            .and_then(|slot| self.table.at(slot));
        let receiver = entry.and_then(|entry| entry.receivers.get_mut(&to.serial)).map(|receiver| {
            receiver.position = receiver.position.max(position);
            *receiver
        });
        match receiver {
            Some(receiver) => {
                self.metrics.messages_out(count as u64, frames.len());
                match receiver.encoding {
                    Encoding::Frames if !frame::is_annotated(&frames) => {}
                    Encoding::Held => {
                        return self.inbox.push_back(NodeCommand::DeliverToAdapter(to.serial, frames).into());
                    }
                    encoding => {
                        let channel = slot.and_then(|slot| self.table.at(slot)).map(|entry| &entry.id);
                        self.encoder.write(channel, &mut frames, encoding, HistoryPosition::Unstored);
                    }
                }
                out.emit(Effect::Send { conn: receiver.conn, bytes: frames });
            }
            None if self.is_publish_only(address) => {
                self.inbox.push_back(NodeCommand::DeliverToAdapter(to.serial, frames).into())
            }
            None => {
                for _ in 0..count {
                    self.miss(address, out);
                }
            }
        }
    }

    /// Handles a message whose recipient has disconnected.
    pub(crate) fn miss(&mut self, address: Addressing, out: &mut Actions) {
        let Addressing { from, notifies_publisher: notifies, .. } = address;
        match self.membership.toward(from.session, from.shard).filter(|_| notifies) {
            Some(PeerId::Shard(shard)) if shard == self.membership.shard() => {
                self.refused.push((from, PublishError::OriginGone))
            }
            Some(peer) => self.forward(peer, LinkMessage::OriginGone { client: from }, None, out),
            // The publisher's node is gone too.
            None if notifies => {}
            None => self.metrics.increase(Counter::Undelivered, 1),
        }
    }

    /// Sends a message to a peer, which may be this shard. Pauses `source` if the peer's window is full.
    pub(crate) fn forward(&mut self, peer: PeerId, message: LinkMessage, source: Option<ConnId>, out: &mut Actions) {
        if peer == PeerId::Shard(self.membership.shard()) {
            return self.inbox.push_back(message.into());
        }
        let data = message.data();
        let full = data.is_some_and(|bytes| self.windows.sent(peer, bytes));
        self.metrics.increase(Counter::PeerMessages, 1);
        self.metrics.increase(Counter::PeerBytes, data.map_or(0, |bytes| bytes as u64));
        match peer {
            PeerId::Shard(peer) => out.emit(Effect::Forward { peer, message: PeerMessage::new(message) }),
            PeerId::Node(node_session) => self.to_nodes.push_back((node_session, message)),
        }
        if let (true, Some(conn)) = (full, source)
            && self.windows.pause(peer, conn)
        {
            self.metrics.increase(Counter::Paused, 1);
            out.emit(Effect::Pause { conn });
        }
    }

    /// Returns whether a connection is paused because too much of its data is in flight.
    pub(crate) fn is_paused(&self, conn: ConnId) -> bool {
        self.windows.is_paused(conn) || self.pending_assignments.is_paused(conn) || self.outgoing.is_paused(conn)
    }

    /// Returns whether the window of the next hop to a shard has capacity.
    pub(crate) fn has_room_toward(&self, (node_session, shard): (NodeSession, ShardId)) -> bool {
        self.membership.toward(node_session, shard).is_none_or(|hop| !self.windows.is_full(hop))
    }

    /// Returns the bytes of published messages that wait for another shard or node.
    #[inline]
    pub(crate) fn bytes_in_transit(&self) -> usize {
        self.windows.excess() + self.pending_assignments.bytes() + self.outgoing.bytes()
    }

    /// Removes a closed connection from all pause lists.
    pub(crate) fn forget(&mut self, conn: ConnId) {
        self.windows.forget(conn);
        self.pending_assignments.forget(conn);
        self.outgoing.forget(conn);
        self.skipping.forget(conn);
    }
}
