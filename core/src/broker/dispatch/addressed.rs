//! Routes and handles two kinds of message between shards: a *unicast* goes to one shard of any node, and a *broadcast* to all shards
//! with subscribers on a channel.

use bytes::Bytes;

use super::Handled;
use crate::auth::backend_response::Scope;
use crate::base::id::{ChannelId, ClientId, FIRST_SHARD};
use crate::broker::Broker;
use crate::broker::access::rights::Requester;
use crate::broker::bus::interface::{BrokerEvent, EphemeralEvent, Key, ShardAddr};
use crate::broker::clients::bridge;
use crate::broker::directory::counts;
use crate::broker::directory::recounts;
use crate::context::Cx;
use crate::peer_message::feeds::FeedMessage;
use crate::peer_message::field::Tagged;
use crate::peer_message::rights::RecheckCounts;
use crate::peer_message::wildcards::WildcardMessage;
use crate::peer_message::{Broadcast, Message, PeerId, Unicast};
use crate::telemetry::undecodable::Undecodable;

impl Broker {
    /// Handles the payload of a `LinkMessage::EncodedUnicast`.
    pub(super) fn on_encoded_unicast(
        &mut self,
        cx: &mut Cx,
        peer: PeerId,
        to: ShardAddr,
        from: ShardAddr,
        payload: &Bytes,
    ) -> Handled {
        match Unicast::from_bytes(payload) {
            Some(body) => self.route_unicast(cx, peer, to, from, body),
            None => self.drop_undecodable(cx, Undecodable::new(from.0, "unicast", payload, Unicast::is_known(payload))),
        }
    }

    /// Handles the payload of a `LinkMessage::EncodedBroadcast`.
    pub(super) fn on_encoded_broadcast(
        &mut self,
        cx: &mut Cx,
        channel: ChannelId,
        from: ClientId,
        payload: &Bytes,
    ) -> Handled {
        match Broadcast::from_bytes(payload) {
            Some(body) => self.on_broadcast(cx, channel, from, body),
            None => self.drop_undecodable(
                cx,
                Undecodable::new(from.session, "broadcast", payload, Broadcast::is_known(payload)),
            ),
        }
    }

    fn drop_undecodable(&mut self, cx: &mut Cx, message: Undecodable) -> Handled {
        cx.drop_undecodable(self.metrics_mut(), message);
        Handled::Done
    }

    /// Relays a unicast, or handles it if it is for this shard.
    pub(super) fn route_unicast(
        &mut self,
        cx: &mut Cx,
        peer: PeerId,
        to: ShardAddr,
        from: ShardAddr,
        body: Unicast,
    ) -> Handled {
        let router = &mut self.shared.router;
        match router.membership.toward(to.0, to.1).filter(|next| *next != PeerId::Shard(router.membership.shard())) {
            Some(next) if router.membership.is_first_shard() => {
                router.send_message(next, Message::Unicast { to, from, body }, None, cx.out);
                return router.windows.is_full(next).then_some(next).into();
            }
            Some(_) => {}
            // It is for a node session that has ended.
            None if to.0 != router.membership.node_session() => {}
            None => return self.on_unicast(cx, peer, from, body),
        }
        Handled::Done
    }

    fn on_unicast(&mut self, cx: &mut Cx, peer: PeerId, from: ShardAddr, body: Unicast) -> Handled {
        let bus = &mut self.shared.bus(cx);
        match body {
            Unicast::Ephemeral(message) => self.session.ephemeral.on_unicast(bus, from, message),
            Unicast::Presence(message) => self.session.presence.on_unicast(bus, from, message),
            Unicast::Storage(message) => self.on_storage_message(cx, from.0, message),
            Unicast::History(_)
            | Unicast::RetryAfter(_)
            | Unicast::Records(..)
            | Unicast::HistorySizeQuery(..)
            | Unicast::HistorySize(..)
            | Unicast::Feed(FeedMessage::Positions(..)) => self.store.on_unicast(bus, from, body),
            Unicast::Wildcard(WildcardMessage::Read(..) | WildcardMessage::Values(..)) => {
                self.store.on_unicast(bus, from, body)
            }
            Unicast::Flush(ticket, is_for_webhooks) => {
                self.session.flush.on_request(bus, from, ticket, is_for_webhooks)
            }
            Unicast::Flushed(ticket) => self.session.flush.on_response(bus, from, ticket),
            Unicast::Key(message) => self.requests.publishes.on_key_message(bus, from, message),
            Unicast::Feed(message) => self.session.feeds.on_message(bus, from, message),
            Unicast::Wildcard(message) => {
                return self.clients.wildcards.on_message(bus, from, message).into();
            }
            Unicast::TerminateUser(user) => bus.emit(BrokerEvent::Ephemeral(EphemeralEvent::TerminateUser(user))),
            Unicast::Operator(message) => bus.emit(BrokerEvent::Operator(from, message)),

            Unicast::CacheMiss(miss) => bus.emit(BrokerEvent::Ephemeral(EphemeralEvent::CacheMiss(miss))),
            Unicast::Recheck(ticket, user, channel) => {
                let scope = Scope { user: user.map(Into::into), channel };
                self.clients.rights.on_recheck(bus, &self.settings.namespaces, Requester::Member(from, ticket), scope);
            }
            Unicast::Rechecked(ticket, checked, ended) => {
                self.requests.rechecks.on_report(bus, from.0, Key(ticket), Some(RecheckCounts { checked, ended }));
            }
            Unicast::RecheckRefused(ticket) => self.requests.rechecks.on_report(bus, from.0, Key(ticket), None),
            Unicast::BridgeQuery(name) => self.session.imports.on_query(bus, from, name),
            Unicast::BridgeReady(name) => {
                if let Some(channel) = bus.catalogue.find(name.as_str()) {
                    self.clients.subscriptions.on_bridge_ready(bus, channel);
                }
            }
            Unicast::Subscribers(channel, epoch, clients) => recounts::on_report(bus, channel, epoch, clients),
            Unicast::Fence(ticket, channels) => self.session.fence_requests.on_request(bus, from, ticket, &channels),
            Unicast::Fenced(ticket, uses) if from.1 == FIRST_SHARD => {
                self.session.fencing.on_response(bus, from.0, ticket, &uses)
            }
            Unicast::Fenced(ticket, uses) => self.session.fence_requests.on_response(bus, ticket, &uses),
            Unicast::Unfence(mut channels) => {
                channels.retain(|channel| bus.common.fences.lift(*channel, from.0));
                self.on_unfenced(cx, channels);
            }
            Unicast::Summary(summary) => {
                self.settings.summaries.on_summary(bus, from.0, summary);
                self.review_conversions(cx);
            }
            Unicast::Usage(list) => {
                if let PeerId::Node(node) = peer {
                    counts::on_node_report(bus, node, list);
                }
            }
        }
        Handled::Done
    }

    /// Handles a broadcast. Shard 0 first relays it to the other nodes or to its siblings.
    pub(super) fn on_broadcast(&mut self, cx: &mut Cx, channel: ChannelId, from: ClientId, body: Broadcast) -> Handled {
        let bus = &mut self.shared.bus(cx);
        let slot = bus.router.table.find(channel);
        let full = slot.and_then(|slot| bus.router.relay_broadcast(slot, (channel, from), &body, bus.out));
        match body {
            Broadcast::Ephemeral(message) => self.session.ephemeral.on_broadcast(bus, channel, from, message),
            Broadcast::Presence(message) => self.session.presence.on_broadcast(bus, channel, from, message),
            Broadcast::BridgeGap => bridge::report_gap_here(bus, channel),
        }
        full.into()
    }
}
