//! Admits clients, and starts and ends their subscriptions.
//!
//! A client is first *admitted*, which checks the limits, and then *activated*, which starts delivery and returns its handle, a `Sender`.
//! A multiplexed client connects without a channel, and has *added* subscriptions.

use std::net::IpAddr;

use crate::auth::account::Account;
use crate::auth::grant::Grant;
use crate::base::id::ChannelId;
use crate::broker::access::quotas;
use crate::broker::access::rights::{Hold, Holder};
use crate::broker::bus::interface::{
    AdapterId, Admitted, Key, Rejection, Replay, Role, Sink, Subscribe, Subscribing, Tag,
};
use crate::broker::clients::subscriptions;
use crate::broker::clients::subscriptions::Subscriptions;
use crate::broker::router::Sender;
use crate::broker::{Broker, presence};
use crate::context::Cx;
use crate::peer_message::LinkMessage;

impl Broker {
    /// A key for a request that no other client or request of this shard has.
    pub(crate) fn next_key(&mut self, cx: &mut Cx) -> Key {
        Key::of(self.shared.bus(cx).next_client())
    }

    /// Asks for a subscription. Returns `None` if the channel does not exist.
    pub(crate) fn subscribe(&mut self, cx: &mut Cx, adapter: AdapterId, request: Subscribe) -> Option<Subscribing> {
        let bus = &mut self.shared.bus(cx);
        match self.session.presence.reject_if_full(bus, adapter, &request, Role::Client) {
            Some(key) => Some(Subscribing::Pending(key)),
            None => {
                let has_waited = self.requests.openings.has_just_opened(bus.now, request.grant.channel());
                self.clients.subscriptions.subscribe(bus, adapter, request, Role::Client, has_waited)
            }
        }
    }

    /// Asks for one more subscription of a client that [`Broker::connect`] has admitted. `Notification::Admitted` or
    /// `Notification::Rejected` follows. Returns `None` if the channel does not exist.
    pub(crate) fn add_subscription(&mut self, cx: &mut Cx, adapter: AdapterId, request: Subscribe) -> Option<Key> {
        let bus = &mut self.shared.bus(cx);
        if let Some(key) = self.session.presence.reject_if_full(bus, adapter, &request, Role::Added) {
            return Some(key);
        }
        let has_waited = self.requests.openings.has_just_opened(bus.now, request.grant.channel());
        match self.clients.subscriptions.subscribe(bus, adapter, request, Role::Added, has_waited)? {
            Subscribing::Pending(key) => Some(key),
            Subscribing::Admitted(_) => None,
        }
    }

    /// Ends an added subscription that was activated.
    pub(crate) fn remove_subscription(&mut self, cx: &mut Cx, sender: &Sender) {
        let bus = &mut self.shared.bus(cx);
        bus.flush();
        self.clients.token_users.unwatch_subscription(bus, Key::of(sender.client));
        self.clients.rights.holds_mut().remove(sender.conn, Some(Key::of(sender.client)));
        self.session.presence.unsubscribe(bus, sender);
        self.session.feeds.remove_subscriber(bus, sender);
        Subscriptions::unsubscribe(bus, &mut self.clients.readers, sender);
    }

    /// Asks for the admission of a client that subscribes later. The log shows `label` as its channel, which must be [`ChannelId::NONE`] or
    /// an ephemeral channel's id.
    pub(crate) fn connect(&mut self, cx: &mut Cx, adapter: AdapterId, label: ChannelId, from: IpAddr) -> Subscribing {
        Subscribing::Pending(self.clients.subscriptions.connect(&mut self.shared.bus(cx), adapter, label, from))
    }

    /// What a pending subscription has asked for.
    pub(crate) fn pending_request(&self, key: Key) -> Option<&Subscribe> {
        self.clients.subscriptions.request(key)
    }

    /// Why a pending subscription has not been admitted in time. Call this before [`Broker::cancel`].
    pub(crate) fn cause_of_timeout(&self, key: Key) -> Rejection {
        self.clients.subscriptions.cause_of_timeout(self.catalogue(), key)
    }

    /// Gives up a pending subscription, or a query of presence or occupancy. No notification follows.
    pub(crate) fn cancel(&mut self, key: Key) {
        self.clients.subscriptions.cancel(key);
        self.session.presence.cancel_query(key);
        self.session.feeds.cancel_listing(key);
    }

    /// Starts a client. Returns its handle, and on a channel with a history the page that must be sent to it first.
    pub(crate) fn activate(
        &mut self,
        cx: &mut Cx,
        adapter: AdapterId,
        admitted: Admitted,
        sink: Sink,
    ) -> (Sender, Option<Replay>) {
        let bus = &mut self.shared.bus(cx);
        let publishes_to =
            Some(&admitted.request.grant).filter(|grant| !grant.permissions().receive).map(Grant::channel);
        if admitted.role == Role::Added {
            self.clients.token_users.watch_subscription(
                bus,
                Tag { adapter, key: Key::of(admitted.client) },
                &admitted.request.grant,
            );
        } else if let Some(conn) = sink.conn() {
            self.clients.token_users.watch(bus, conn, &admitted.request.grant);
            self.clients.users.watch_grant(bus, conn, &admitted.request.grant);
            if bus.config.clients_per_user_max > 0
                && let Some(Account::User(user)) = admitted.request.grant.account(admitted.request.from)
            {
                quotas::add_user(bus, conn, &user);
            }
        }
        if let (Some(hold), Some(conn)) = (Hold::of(&admitted.request.grant, bus.catalogue), sink.conn()) {
            let subscription = (admitted.role == Role::Added).then_some(Tag { adapter, key: Key::of(admitted.client) });
            self.clients.rights.holds_mut().insert(Holder { conn, subscription }, hold);
        }
        let is_own = admitted.role != Role::Added;
        quotas::add_subscription(bus, admitted.client.serial, &admitted.request.grant, admitted.request.from, is_own);
        let identity = presence::identity_of(&admitted.request).cloned();
        let activated = subscriptions::activate(bus, &mut self.clients.readers, adapter, admitted, sink);
        if let Some(identity) = &identity {
            self.session.presence.join(bus, &activated.0, identity);
        }
        if !self.session.feeds.is_empty() {
            self.session.feeds.add_subscriber(bus, &activated.0, identity.as_deref());
        }
        if let Some(channel) = publishes_to {
            self.clients.publisher_reports.report(bus, channel);
        }
        activated
    }

    pub(crate) fn abandon(&mut self, cx: &mut Cx, admitted: Admitted) {
        subscriptions::abandon(&mut self.shared.bus(cx), admitted);
    }

    /// Ends a client that was activated. Its adapter ends its subscriptions to ephemeral channels first.
    pub(crate) fn disconnect(&mut self, cx: &mut Cx, sender: &Sender, from: IpAddr) {
        self.unwatch_token(sender.conn);
        let bus = &mut self.shared.bus(cx);
        bus.flush();
        self.session.presence.unsubscribe(bus, sender);
        self.session.feeds.remove_subscriber(bus, sender);
        self.clients.subscriptions.disconnect(bus, &mut self.clients.readers, sender, from);
    }

    /// Whether other shards have yet to learn of departed clients.
    pub(crate) fn is_withdrawing(&self) -> bool {
        !self.shared.common.withdrawals.is_empty()
    }

    /// Takes a subscriber out of the round-robin queue. Messages that are already assigned to it still arrive.
    pub(crate) fn leave_queue(&mut self, cx: &mut Cx, sender: &Sender) {
        self.shared.bus(cx).send(LinkMessage::Leave { client: sender.client, channel: sender.channel });
    }
}
