//! The released [`Router`], whose state is in public fields. Each call lends that state to the internal router.

use std::collections::VecDeque;
use std::mem::{swap, take};

use bytes::Bytes;

use super::carrier::PeerMessage;
use super::config::Config;
use super::order::Order;
use super::refusal::Refusal;
use crate::base::cursor::Cursor;
use crate::base::id::{ChannelId, ClientId, ConnId, NodeSession, ShardId};
use crate::base::time::Time;
use crate::broker::history::Outgoing;
use crate::broker::router::assignments::Assignments;
use crate::broker::router::authority::Authority;
use crate::broker::router::flow_control::Windows;
use crate::broker::router::membership::Membership;
use crate::broker::router::owner::Owners;
use crate::broker::router::table::{FirstHop, SlotIndex, SubscriptionTable};
use crate::broker::router::{self, Addressing, NewMessage, Sender};
use crate::codec::encoding::Encoder;
use crate::codec::message::Kind;
use crate::codec::meta::MetaRef;
use crate::effect::{Actions, Effect};
use crate::model::members::Members;
use crate::peer_message::{self, AssignedMessage, AssignmentRule, LinkMessage, PeerId, Turns};
use crate::telemetry::metrics::{Counter, Metrics};

/// The data plane of one shard.
#[allow(missing_docs)]
pub struct Router {
    pub life: NodeSession,
    pub members: Members,
    pub opened: u64,
    pub sealed: u64,
    pub spent: u64,
    pub lease: Time,
    pub roster: SubscriptionTable,
    pub homes: Owners,
    pub windows: Windows,
    pub asks: Assignments,
    pub outgoing: Outgoing,
    pub inbox: VecDeque<PeerMessage>,
    pub outbox: VecDeque<(NodeSession, LinkMessage)>,
    pub metrics: Metrics,
    pub scribe: Encoder,
    pub refused: Vec<(ClientId, Refusal)>,
    /// Between calls, it has only placeholders for the state above.
    internal: Box<router::Router>,
}

impl std::fmt::Debug for Router {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let here = self.internal.membership.shard();
        f.debug_struct("Router").field("here", &here).field("table", &self.roster).finish_non_exhaustive()
    }
}

fn with_key(idempotency_key: Option<u128>) -> router::BatchOptions<'static> {
    router::BatchOptions { idempotency_key, ..Default::default() }
}

/// Defines methods that call the internal method of the same name.
macro_rules! forward {
    ($(fn $name:ident($($argument:ident: $type:ty),*) $(-> $result:ty)?;)*) => {
        $(pub fn $name(&mut self, $($argument: $type),*) $(-> $result)? {
            self.lend(|internal| internal.$name($($argument),*))
        })*
    };
}

#[allow(missing_docs, clippy::missing_errors_doc)]
impl Router {
    pub fn new(here: ShardId, node_session: NodeSession, config: &Config) -> Self {
        let config = config.to_internal();
        let new = || router::Router::new(Membership::new(here, config.shards, node_session, Members::new()), &config);
        let router::Router {
            table: roster,
            owners: homes,
            windows,
            asks,
            outgoing,
            outbox,
            metrics,
            encoder: scribe,
            ..
        } = new();
        Router {
            life: node_session,
            members: Members::new(),
            opened: 0,
            sealed: 0,
            spent: 0,
            lease: Time::ZERO,
            roster,
            homes,
            windows,
            asks,
            outgoing,
            inbox: VecDeque::new(),
            outbox,
            metrics,
            scribe,
            refused: Vec::new(),
            internal: Box::new(new()),
        }
    }

    fn membership(&self) -> Membership {
        let own = &self.internal.membership;
        Membership::new(own.shard(), own.shards(), self.life, self.members.clone())
    }

    fn authority(&self) -> Authority {
        let mut authority = Authority::default();
        authority.set_lease(self.lease);
        authority.spend(self.spent);
        authority.seal(self.sealed);
        authority.open(self.opened);
        authority
    }

    fn swap_state(&mut self) {
        let internal = &mut *self.internal;
        self.members = internal.membership.replace_members(take(&mut self.members));
        swap(&mut self.roster, &mut internal.table);
        swap(&mut self.homes, &mut internal.owners);
        swap(&mut self.windows, &mut internal.windows);
        swap(&mut self.asks, &mut internal.asks);
        swap(&mut self.outgoing, &mut internal.outgoing);
        swap(&mut self.outbox, &mut internal.outbox);
        swap(&mut self.metrics, &mut internal.metrics);
        swap(&mut self.scribe, &mut internal.encoder);
    }

    fn lend<R>(&mut self, call: impl FnOnce(&mut router::Router) -> R) -> R {
        self.internal.membership.start_session(self.life);
        self.internal.authority = self.authority();
        self.swap_state();
        let result = call(&mut self.internal);
        self.swap_state();
        self.inbox.extend(self.internal.inbox.drain(..).map(PeerMessage::from));
        self.refused.extend(self.internal.refused.drain(..).map(|(client, error)| (client, Refusal::of(error))));
        result
    }

    pub fn hand_on(
        &mut self,
        slot: SlotIndex,
        from: NodeSession,
        message: impl Fn() -> LinkMessage,
        out: &mut Actions,
    ) -> Option<PeerId> {
        self.lend(|internal| internal.relay_to_peers(slot, from, message, out))
    }

    pub fn put_out_again(&mut self, out: &mut Actions) {
        self.lend(|internal| internal.resend(out));
    }

    forward! {
        fn flush(out: &mut Actions);
        fn send_out(slot: SlotIndex, message: impl Fn() -> LinkMessage, source: Option<ConnId>, out: &mut Actions);
        fn fan_out(slot: SlotIndex, frames: &Bytes, messages: usize, from: ClientId, back: bool, out: &mut Actions);
        fn land(channel: ChannelId, frames: &Bytes, from: ClientId, back: bool, out: &mut Actions) -> Option<PeerId>;
        fn miss(address: Addressing, out: &mut Actions);
        fn forward(peer: PeerId, message: LinkMessage, source: Option<ConnId>, out: &mut Actions);
        fn forget(conn: ConnId);
        fn ask_again(out: &mut Actions);
        fn ask(wish: (ChannelId, AssignmentRule), from: ClientId, count: usize, request: (u64, u64), out: &mut Actions);
        fn taken(number: u64, epoch: u64, turns: &Turns, out: &mut Actions);
        fn admit(slot: SlotIndex, serial: u64);
        fn dismiss(channel: ChannelId, serial: u64);
        fn deliver(
            source: (ChannelId, ClientId), epoch: Option<u64>, share: ((NodeSession, ShardId), Vec<AssignedMessage>), frames: &Bytes,
            out: &mut Actions
        );
    }

    pub fn take_in(
        &mut self,
        now: Time,
        sender: &Sender,
        kind: Kind,
        payload: &[u8],
        out: &mut Actions,
    ) -> Result<(), Refusal> {
        self.lend(|internal| internal.publish_borrowed(now, sender, kind, payload, out)).map_err(Refusal::of)
    }

    pub fn extend_run<'m>(&mut self, next: impl FnMut() -> Option<(Kind, &'m [u8])>, out: &mut Actions) {
        self.lend(|internal| internal.extend_run(next, out));
    }

    pub fn keep(&mut self, sender: Sender, key: Option<u128>, frames: Bytes, out: &mut Actions) {
        self.lend(|internal| internal.store(sender, with_key(key), frames, out));
    }

    pub fn post<'m>(
        &mut self,
        now: Time,
        sender: Sender,
        way: FirstHop,
        key: Option<u128>,
        messages: impl Iterator<Item = (Kind, &'m [u8])>,
        out: &mut Actions,
    ) {
        let messages = messages.map(|(kind, payload)| NewMessage { kind, payload, meta: MetaRef::default() });
        self.lend(|internal| internal.post_messages(now, sender, way, with_key(key), messages, out));
    }

    pub fn spread(
        &mut self,
        slot: SlotIndex,
        position: (Cursor, u64),
        from: ClientId,
        frames: &Bytes,
        out: &mut Actions,
    ) {
        for serial in self.lend(|internal| internal.deliver_committed(slot, position, from, frames, out)) {
            self.inbox.push_back(peer_message::NodeCommand::Caught(serial, frames.clone()).into());
        }
    }

    pub fn order(&mut self, shard: ShardId, command: Order, out: &mut Actions) {
        if shard == self.internal.membership.shard() {
            return self.inbox.push_back(command.into());
        }
        self.metrics.increase(Counter::PeerMessages, 1);
        out.emit(Effect::Forward { peer: shard, message: command.into() });
    }

    #[deprecated = "use `refused`"]
    pub fn origin_gone(&mut self, client: ClientId, _: &mut Actions) {
        self.refused.push((client, Refusal::OriginGone));
    }

    pub fn is_gate(&self) -> bool {
        self.internal.membership.is_first_shard()
    }

    pub fn others(&self) -> impl Iterator<Item = ShardId> + use<> {
        self.internal.membership.siblings()
    }

    pub fn may_decide(&self, now: Time) -> bool {
        self.authority().may_decide(now, self.members.epoch())
    }

    pub fn toward(&self, node_session: NodeSession, shard: ShardId) -> Option<PeerId> {
        self.membership().toward(node_session, shard)
    }

    pub fn home(&self, channel: ChannelId) -> Option<PeerId> {
        self.membership().owner(channel)
    }

    pub fn is_home(&self, channel: ChannelId) -> bool {
        self.membership().is_owner(channel)
    }

    pub fn next_hop(&self, message: &LinkMessage) -> Option<PeerId> {
        self.membership().next_hop(message)
    }

    pub fn is_paused(&self, conn: ConnId) -> bool {
        self.windows.is_paused(conn) || self.asks.is_paused(conn) || self.outgoing.is_paused(conn)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::admission::TokenHash;
    use crate::broker::router::table::Receiver;
    use crate::codec::encoding::Encoding;
    use crate::compat::catalogue::Channel;
    use crate::model::pattern::Routing;

    /// A router with one client on a channel, both placed through the public fields.
    fn with_client(pattern: Routing, encoding: Encoding) -> (Router, Sender) {
        let (shard, node_session, channel) = (ShardId(0), NodeSession(1), ChannelId::from_bits(1, 4));
        let mut router = Router::new(shard, node_session, &Config::default());
        let settings =
            Channel { pattern, client_limit: None, timeout_ms: None, token: TokenHash::of("t"), history: None };
        let (slot, conn) = (router.roster.place(channel, &settings, Time::ZERO), ConnId { index: 4, generation: 0 });
        router.roster.seat(slot, 9, Receiver { conn, echo: true, form: encoding, seated: false, stamp: None });
        (
            router,
            Sender { client: ClientId { life: node_session, shard, serial: 9 }, conn, channel, slot, form: encoding },
        )
    }

    #[test]
    fn a_batch_stays_open_between_calls_and_reaches_the_subscribers_in_the_public_table() {
        let ((mut router, sender), mut out) = (with_client(Routing::PubSub, Encoding::Frames), Actions::new());
        for text in [b"a", b"b"] {
            router.take_in(Time::ZERO, &sender, Kind::Text, text, &mut out).unwrap();
        }
        router.flush(&mut out);
        let effects: Vec<_> = out.drain_effects().collect();
        assert!(
            matches!(&effects[..], [Effect::Send { bytes, .. }] if bytes[..] == *b"\x81\x01a\x81\x01b"),
            "{effects:?}"
        );
        assert!(router.roster.get(sender.channel).is_some());
    }

    #[test]
    fn refusals_and_messages_to_the_own_shard_appear_in_the_public_fields() {
        let ((mut router, sender), mut out) = (with_client(Routing::ReqRepl, Encoding::Held), Actions::new());
        let refusal = router.take_in(Time::ZERO, &sender, Kind::Text, br#"{"type":"request"}"#, &mut out);
        assert_eq!(refusal, Err(Refusal::NoRecipient));
        router.miss(Addressing { slot: None, from: sender.client, to: sender.client, tell: true }, &mut out);
        assert_eq!(router.refused, [(sender.client, Refusal::OriginGone)]);
        router.fan_out(sender.slot, &Bytes::from_static(b"\x81\x01a"), 1, sender.client, true, &mut out);
        assert!(matches!(router.inbox.pop_front(), Some(PeerMessage::Order(Order::Caught(9, _)))));
    }
}
