//! The broker on its own, driven through the interface that adapters use.

mod directory;
mod presence;
mod publishes;
mod steps;
mod updates;
mod withdrawals;

use std::net::IpAddr;
use std::time::Duration;

use super::bus::interface::{Notification, Rejection};
use super::clients::subscriptions::Subscriptions;
use super::router::NewMessage;
use super::router::authority::Authority;
use super::router::membership::Membership;
use super::*;
use crate::auth::admission::TokenHash;
use crate::auth::grant::Grant;
use crate::auth::identity::Identity;
use crate::auth::tokens::{Permissions, Restriction};
use crate::base::cursor::Since;
use crate::base::id::{ConnId, NodeId, NodeSession, ShardId};
use crate::base::lookup_map::HashKey;
use crate::base::random::Random;
use crate::broker::bus::interface::{AdapterId, BrokerEvent, Replay, Sink, Subscribe, Subscribing, Tag};
use crate::broker::clients::publishes::Publisher;
use crate::broker::consumers::readers::Backlog;
use crate::broker::router::Sender;
use crate::client_memory::ClientMemory;
use crate::codec::encoding::Encoding;
use crate::codec::frame::text_frame;
use crate::codec::message::Kind;
use crate::codec::payload::Payload;
use crate::context::Env;
use crate::effect::{Actions, Effect};
use crate::model::catalogue::{Command, Removal};
use crate::model::channel::{Channel, Properties, Retention};
use crate::model::members::{Member, NodeChange};
use crate::model::name::ChannelName;
use crate::model::pattern::Pattern;
use crate::model::refusal::PublishError;
use crate::peer_message::{LinkMessage, PeerId};
use crate::settings::NodeAddress;

const ADAPTER: AdapterId = AdapterId(9);
const FROM: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);
const HISTORY: Option<Retention> = Some(Retention { size: 10, bytes: 1_000, ttl_ms: 1_000 });

/// A shard of the first of several nodes.
pub(super) struct Rig {
    broker: Broker,
    config: Config,
    env: Env,
    out: Actions,
    now: Time,
}

/// For the adapters' tests.
impl Broker {
    pub(crate) fn entries(&self) -> impl Iterator<Item = &ChannelEntry> {
        self.shared.router.table.entries()
    }

    pub(crate) fn remove_members_of(&mut self, cx: &mut Cx, node: NodeSession) {
        self.session.ephemeral.on_epoch_ended(&mut self.shared.bus(cx), &[node]);
    }
}

fn conn(index: u32) -> ConnId {
    ConnId { index, generation: 0 }
}

impl Rig {
    pub(super) fn new(nodes: u64) -> Self {
        Rig::of_shard(ShardId(0), 1, nodes)
    }

    fn of_shard(here: ShardId, shards: u16, nodes: u64) -> Self {
        let config = Config { shards, ..Config::default() };
        let mut router = Router::new(Membership::new(here, config.shards, NodeSession(1), Default::default()), &config);
        let member = Member {
            incarnation: 1,
            address: NodeAddress::parse("127.0.0.1:4000").unwrap(),
            shards,
            version: 4,
            session: None,
        };
        for n in 1..=nodes {
            router.membership.apply(&NodeChange::Join { node: NodeId(n), member: member.clone() });
            router.membership.apply(&NodeChange::Live { node: NodeId(n), session: NodeSession(n) });
        }
        router.authority = Authority::unlimited(router.membership.epoch());
        let env = Env::new(Random::stream([7; 32], 0), HashKey::fixed(), ClientMemory::new(1 << 20));
        Rig {
            broker: Broker::new(router, &config, &env.hash_key, Capabilities::default()),
            config,
            env,
            out: Actions::new(),
            now: Time::ZERO,
        }
    }

    pub(super) fn call<T>(&mut self, call: impl FnOnce(&mut Broker, &mut Cx) -> T) -> T {
        call(&mut self.broker, &mut Cx { now: self.now, config: &self.config, env: &mut self.env, out: &mut self.out })
    }

    /// Runs the broker until it reports an event, or has nothing left to do.
    fn next_event(&mut self) -> Option<BrokerEvent> {
        self.call(|broker, cx| {
            loop {
                let event = broker.next_event();
                if event.is_some() || !broker.run_deferred(cx) && !broker.run_inbox(cx) {
                    return event;
                }
            }
        })
    }

    fn notifications(&mut self) -> Vec<Notification> {
        let events = std::iter::from_fn(|| self.next_event());
        events
            .filter_map(
                |event| if let BrokerEvent::Notify(_, notification) = event { Some(notification) } else { None },
            )
            .collect()
    }

    /// Applies a committed change on this shard alone.
    fn apply(&mut self, command: Command) {
        self.call(|broker, cx| match command {
            Command::Node(change) => broker.change_members(cx, &change),
            command => _ = broker.change_catalogue(cx, 0, command),
        });
    }

    /// Creates a channel that this node owns.
    fn create(&mut self, pattern: Pattern, client_limit: Option<u64>, history: Option<Retention>) -> Grant {
        let id = (1..)
            .map(|bits| ChannelId::from_bits(bits, 4))
            .find(|id| self.broker.shared.router.membership.is_owner(*id))
            .unwrap();
        let channel = Channel::from(Properties {
            client_limit,
            token: TokenHash::of("secret"),
            history,
            ..Properties::new(pattern)
        });
        self.apply(Command::create(id, channel));
        Grant::configured(id, Permissions::ALL)
    }

    fn subscribe(&mut self, grant: Grant, sink: Sink) -> Result<(Sender, Option<Replay>), Rejection> {
        self.subscribe_with(
            Subscribe { grant, from: FROM, echo: true, pull: true, since: Since::All, once: false },
            sink,
        )
    }

    fn subscribe_with(&mut self, request: Subscribe, sink: Sink) -> Result<(Sender, Option<Replay>), Rejection> {
        let admitted = match self.call(|broker, cx| broker.subscribe(cx, ADAPTER, request)).unwrap() {
            Subscribing::Admitted(admitted) => admitted,
            Subscribing::Pending(_) => loop {
                match self.next_event().unwrap() {
                    BrokerEvent::Notify(_, Notification::Admitted(admitted)) => break admitted,
                    BrokerEvent::Notify(_, Notification::Rejected(rejection)) => return Err(rejection),
                    _ => {}
                }
            },
        };
        Ok(self.call(|broker, cx| broker.activate(cx, ADAPTER, admitted, sink)))
    }

    fn publish(&mut self, grant: Grant, text: &str) -> Vec<Notification> {
        self.call(|broker, cx| {
            let publisher = Publisher {
                tag: Tag { adapter: ADAPTER, key: broker.next_key(cx) },
                grant,
                conn: conn(99),
                from: FROM,
            };
            broker.publish_batch(
                cx,
                &publisher,
                Default::default(),
                std::iter::once(NewMessage { kind: Kind::Text, payload: text.as_bytes(), meta: Default::default() }),
            );
        });
        self.notifications()
    }
}

fn messages(notifications: &[Notification]) -> Vec<&[u8]> {
    let batches =
        notifications.iter().filter_map(|one| if let Notification::Messages(batch) = one { Some(batch) } else { None });
    batches.flat_map(|batch| batch.payloads()).collect()
}

#[test]
fn a_message_reaches_direct_sinks_and_adapters_and_its_receipt_counts_both() {
    let mut rig = Rig::new(1);
    let grant = rig.create(Pattern::PubSub, None, None);
    rig.subscribe(grant.clone(), Sink::Direct { conn: conn(1), encoding: Encoding::Frames }).unwrap();
    rig.subscribe(grant.clone(), Sink::Adapter(Some(conn(2)))).unwrap();
    let notifications = rig.publish(grant.clone(), "hi");
    assert_eq!(messages(&notifications), [b"hi"]);
    assert!(notifications.iter().any(|one| matches!(one, Notification::Published { cursor: None, clients: 2, .. })));
    let sent = rig
        .out
        .drain_effects()
        .filter_map(|action| if let Effect::Send { conn, bytes } = action { Some((conn, bytes)) } else { None });
    assert_eq!(sent.collect::<Vec<_>>(), [(conn(1), text_frame(b"hi"))]);
}

#[test]
fn an_adapter_gets_the_history_and_then_live_messages() {
    let mut rig = Rig::new(1);
    let grant = rig.create(Pattern::PubSub, None, HISTORY);
    rig.publish(grant.clone(), "old");
    let replay = rig.subscribe(grant.clone(), Sink::Adapter(Some(conn(1)))).unwrap().1.unwrap();
    assert!(replay.is_live);
    assert_eq!(replay.batches().map(|batch| batch.frames).collect::<Vec<_>>(), [text_frame(b"old")]);
    assert_eq!(messages(&rig.publish(grant.clone(), "new")), [b"new"]);
}

#[test]
fn a_subscriber_without_echo_catches_up_past_pages_of_its_own_messages() {
    let mut rig = Rig::new(1);
    let grant = rig.create(Pattern::PubSub, None, Some(Retention { size: 10, bytes: 1 << 20, ttl_ms: 1_000 }));
    let request =
        Subscribe { grant: grant.clone(), from: FROM, echo: false, pull: true, since: Since::All, once: false };
    let (sender, _) = rig.subscribe_with(request, Sink::Direct { conn: conn(1), encoding: Encoding::Frames }).unwrap();
    rig.call(|broker, cx| broker.subscriber_flushed(cx, &sender, usize::MAX));
    for _ in 0..4 {
        rig.call(|broker, cx| {
            broker.publish(cx, &sender, None, Kind::Text, Payload::Borrowed(&[b'x'; 200_000]));
            broker.flush(cx);
        });
        rig.notifications();
    }
    rig.publish(grant.clone(), "from another client");

    // Pages that write nothing are followed by no further `Flushed`.
    rig.call(|broker, cx| broker.subscriber_flushed(cx, &sender, 0));
    let replays = std::iter::from_fn(|| rig.next_event())
        .filter_map(|event| if let BrokerEvent::Replay(replay) = event { Some(replay) } else { None });
    let received: Vec<_> =
        replays.flat_map(|replay| replay.batches().map(|batch| batch.frames).collect::<Vec<_>>()).collect();
    assert_eq!(received, [text_frame(b"from another client")]);
}

#[test]
fn an_adapter_gets_its_echo_and_a_client_that_may_only_receive_is_refused() {
    let mut rig = Rig::new(1);
    let grant = rig.create(Pattern::Echo, None, None);
    let (sender, _) = rig.subscribe(grant.clone(), Sink::Adapter(Some(conn(1)))).unwrap();
    let mut publish = |only| {
        rig.call(|broker, cx| {
            broker.publish(cx, &sender, only, Kind::Text, Payload::Borrowed(b"hi"));
            broker.flush(cx);
        });
        rig.notifications()
    };
    assert_eq!(messages(&publish(None)), [b"hi"]);
    assert!(
        matches!(publish(Some(Restriction::Receives))[..], [Notification::Refused(error)] if error == PublishError::MayNotSend)
    );
}

#[test]
fn a_client_that_disconnects_makes_room_under_the_limit() {
    let mut rig = Rig::new(1);
    let grant = rig.create(Pattern::PubSub, Some(1), None);
    let (first, _) = rig.subscribe(grant.clone(), Sink::Adapter(None)).unwrap();
    assert_eq!(rig.subscribe(grant.clone(), Sink::Adapter(None)).err(), Some(Rejection::ChannelFull));
    rig.call(|broker, cx| broker.disconnect(cx, &first, FROM));
    assert!(rig.subscribe(grant.clone(), Sink::Adapter(None)).is_ok());
}

#[test]
fn a_removed_channel_reports_its_subscribers_and_its_publishers() {
    let mut rig = Rig::new(1);
    let grant = rig.create(Pattern::PubSub, None, None);
    rig.subscribe(grant.clone(), Sink::Adapter(Some(conn(1)))).unwrap();
    rig.subscribe(
        Grant::configured(grant.channel(), Permissions { receive: false, send: true }),
        Sink::Adapter(Some(conn(2))),
    )
    .unwrap();
    rig.apply(Command::Delete { id: grant.channel(), why: Removal::Deleted });
    assert!(matches!(rig.next_event(), Some(BrokerEvent::ChannelRemoved { conns, .. }) if conns == [conn(2), conn(1)]));
}

#[test]
fn an_expired_message_that_waits_for_its_replica_does_not_spin_the_shard() {
    let mut rig = Rig::new(2);
    let grant = rig.create(Pattern::PubSub, None, HISTORY);
    let channel = grant.channel();
    rig.publish(grant.clone(), "hi");
    // The replica confirms the empty log, and never the message.
    let (to, epoch, end) =
        (rig.broker.addr(), rig.broker.members().epoch(), rig.broker.store.log(channel).unwrap().end());
    rig.call(|broker, cx| {
        broker.on_link_message(cx, PeerId::Node(NodeSession(2)), LinkMessage::Replicated { to, channel, epoch, end })
    });
    rig.now = rig.now + Duration::from_secs(2);
    for _ in 0..10 {
        rig.call(|broker, cx| broker.run_timer(cx, cx.now));
        assert!(rig.notifications().is_empty(), "the message is not confirmed");
    }
    assert_eq!(rig.broker.store.log(channel).unwrap().last, 1);
    assert!(rig.broker.deadline().is_some_and(|at| at > rig.now));
}
