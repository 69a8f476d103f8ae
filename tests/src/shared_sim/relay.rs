//! A node in memory with its link, and the network between that and the engine.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use wrs_core::config::{HostFacts, Options};
use wrs_core::host::PeerMessage;
use wrs_core::id::ShardId;
use wrs_core::shared::{Call, Link, Push, Reply, Request, SessionId};
use wrs_core::time::Time;

use super::engine::{Engine, Kind, Notice, OUT_OF_MEMORY, REVOCATIONS};
use crate::in_memory::{EngineHost, Node, START};
use crate::sim::random::Random;

/// What the network does. The default is to deliver everything at once.
#[derive(Clone, Copy, Default)]
pub struct Faults {
    /// Packets are late, and some changes of subscriptions are refused.
    pub delays: bool,
    /// Notifications of histories vanish while their connection stays open.
    pub drops: bool,
    pub is_stalled: bool,
}

/// What travels on a connection, in either direction.
enum Packet {
    Calls(Vec<Call>),
    Replies(Vec<Reply>),
    Message(String, Vec<u8>),
    Subscribed(String),
    Unsubscribed(String),
    Fence,
}

/// One direction of a connection, with each packet's time of arrival.
#[derive(Default)]
struct Wire(VecDeque<(u64, Packet)>);

impl Wire {
    fn take(&mut self, now: u64) -> Option<Packet> {
        self.0.pop_front_if(|(at, _)| *at <= now).map(|(_, packet)| packet)
    }
}

#[derive(Default)]
struct Session {
    port: u16,
    calls: Wire,
    replies: Wire,
    changes: Wire,
    pushes: Wire,
    keys: BTreeSet<String>,
}

struct Network {
    faults: Faults,
    random: Random,
    now: u64,
}

impl Network {
    fn send(&mut self, wire: &mut Wire, packet: Packet) {
        let mean = if self.faults.delays { [5, 60, 1_500][self.random.weighted(&[800, 195, 5])] } else { 0 };
        wire.0.push_back((self.now + self.random.exponential(mean), packet));
    }
}

/// A node's link and its connections.
struct Uplink {
    link: Link,
    sessions: BTreeMap<SessionId, Session>,
    network: Network,
}

pub struct Relay {
    pub node: Node,
    uplink: Uplink,
}

/// An engine of its own for one node, on a network without faults.
struct OwnEngine(Uplink, Engine);

/// Starts a node whose shared channels are in an engine that responds at once.
pub fn start_with_engine(settings: &[&str]) -> Node {
    let engine = format!("WRS_ENGINE={}", Kind::Single.urls());
    let Relay { mut node, uplink } = Relay::start(&[settings, &[&engine]].concat(), Random::new(0));
    node.engine = Some(Box::new(OwnEngine(uplink, Engine::new(Kind::Single))));
    node.advance(Duration::ZERO);
    node
}

impl EngineHost for OwnEngine {
    fn run(&mut self, now: Time, mut requests: Vec<Request>) -> Vec<(ShardId, PeerMessage)> {
        let OwnEngine(uplink, engine) = self;
        uplink.network.now = now.since(Time::ZERO).as_millis() as u64;
        engine.millis = START * 1_000 + uplink.network.now;
        while uplink.exchange(&mut requests, engine) || !engine.notices.is_empty() {
            for (port, key, notice) in engine.notices.drain(..) {
                uplink.notify(port, &key, &notice);
            }
        }
        uplink.link.take_messages().into_iter().collect()
    }
}

impl Relay {
    /// The settings must include `WRS_ENGINE`.
    pub fn start(settings: &[&str], mut random: Random) -> Self {
        let variables = settings.iter().map(|it| it.split_once('=').unwrap()).map(|(a, b)| (a.into(), b.into()));
        let (_, options) = Options::parse_os([], variables, &HostFacts::default()).unwrap();
        let link = Link::new(options.engine().unwrap(), 2, [0; 32].map(|_| random.bits() as u8), Time::ZERO);
        let network = Network { faults: Faults::default(), random, now: 0 };
        Relay { node: Node::start(settings), uplink: Uplink { link, sessions: BTreeMap::new(), network } }
    }

    pub fn set_faults(&mut self, faults: Faults) {
        self.uplink.network.faults = faults;
    }

    pub fn is_subscribed(&self, key: &str) -> bool {
        self.uplink.sessions.values().any(|session| session.keys.contains(key))
    }

    /// Breaks the connections to a port, or to a random one. Calls that are on their way may still run.
    pub fn disconnect(&mut self, engine: &mut Engine, port: Option<u16>) {
        let ports: Vec<u16> = self.uplink.sessions.values().map(|session| session.port).collect();
        let port = port.or_else(|| self.uplink.network.random.pick(&ports).copied());
        for (id, mut session) in self.uplink.sessions.extract_if(.., |_, session| Some(session.port) == port) {
            if let Some(Packet::Calls(calls)) =
                session.calls.take(u64::MAX).filter(|_| self.uplink.network.random.coin())
            {
                engine.run(session.port, &calls);
            }
            self.uplink.link.on_disconnected(
                Time::from_millis(self.uplink.network.now),
                &id,
                "the connection was reset",
            );
        }
    }

    pub fn advance(&mut self, millis: u64) {
        self.uplink.network.now += millis;
        self.node.advance(Duration::from_millis(millis));
    }

    /// Does what a host does, and lets the engine run the calls that have arrived. Returns whether anything has happened.
    pub fn exchange(&mut self, engine: &mut Engine) -> bool {
        let mut is_busy = self.uplink.exchange(&mut self.node.engine_requests, engine);
        let Uplink { link, network, .. } = &mut self.uplink;
        self.node.log.extend(link.take_log(Time::from_millis(network.now)).iter().map(|event| event.name()));
        for (shard, message) in link.take_messages() {
            self.node.send_to_shard(shard, message);
            is_busy = true;
        }
        is_busy
    }
}

impl Uplink {
    fn exchange(&mut self, requests: &mut Vec<Request>, engine: &mut Engine) -> bool {
        let (Uplink { link, sessions, network }, mut is_busy) = (self, false);
        let now = Time::from_millis(network.now);
        requests.drain(..).for_each(|request| link.push(now, request));
        link.tick(now);
        sessions.retain(|id, _| link.is_current(id));
        for (id, port) in link.sessions().map(|(id, server)| (id, server.port())).collect::<Vec<_>>() {
            let session = sessions.entry(id.clone()).or_insert_with(|| {
                link.on_connected(&id);
                Session { port, ..Session::default() }
            });
            link.take_calls(now, &id).into_iter().for_each(|it| network.send(&mut session.calls, Packet::Calls(it)));
            if let Some(changes) = link.take_subscriptions(now, &id) {
                // Reads and publishes then overtake a subscription.
                let is_late = network.faults.delays && network.random.chance(200_000);
                session.changes.0.push_back((network.now + if is_late { 700 } else { 0 }, Packet::Calls(changes)));
            }
            if !network.faults.is_stalled {
                session.serve(engine, network);
                is_busy |= session.receive(link, &id, network.now);
            }
        }
        is_busy || link.sessions().any(|(id, _)| !sessions.contains_key(&id))
    }

    /// Sends a primary's notice to the connections that have subscribed there.
    fn notify(&mut self, port: u16, key: &str, notice: &Notice) {
        let network = &mut self.network;
        for session in self.sessions.values_mut().filter(|it| it.port == port && it.keys.contains(key)) {
            let packet = match notice {
                Notice::Message(_) if network.faults.drops && key != REVOCATIONS && network.random.chance(100_000) => {
                    continue;
                }
                Notice::Message(payload) => Packet::Message(key.to_owned(), payload.clone()),
                Notice::SlotMoved => Packet::Unsubscribed(session.keys.take(key).unwrap()),
            };
            network.send(&mut session.pushes, packet);
        }
    }
}

impl Session {
    fn serve(&mut self, engine: &mut Engine, network: &mut Network) {
        if let Some(Packet::Calls(changes)) = self.changes.take(network.now) {
            let mut errors = Vec::new();
            for change in changes {
                let [command, key] = [0, 1].map(|at| String::from_utf8_lossy(&change.arguments()[at]).into_owned());
                let routed = (command != "UNSUBSCRIBE").then(|| engine.route(self.port, &key, false, true));
                let packet = match routed {
                    None => Packet::Fence,
                    Some(_) if network.faults.delays && network.random.chance(30_000) => {
                        errors.push(Reply::Error("BUSY Redis is busy running a script".to_owned()));
                        continue;
                    }
                    Some(Err(error)) => {
                        errors.push(error);
                        continue;
                    }
                    Some(Ok(_)) if command == "SSUBSCRIBE" && engine.is_full => {
                        errors.push(Reply::Error(OUT_OF_MEMORY.to_owned()));
                        continue;
                    }
                    Some(Ok(_)) if command == "SSUBSCRIBE" => {
                        self.keys.insert(key.clone());
                        Packet::Subscribed(key)
                    }
                    Some(Ok(_)) => {
                        self.keys.remove(&key);
                        Packet::Unsubscribed(key)
                    }
                };
                network.send(&mut self.pushes, packet);
            }
            network.send(&mut self.pushes, Packet::Replies(errors));
        }
        if let Some(Packet::Calls(calls)) = self.calls.take(network.now) {
            network.send(&mut self.replies, Packet::Replies(engine.run(self.port, &calls)));
        }
    }

    /// Returns whether anything has arrived.
    fn receive(&mut self, link: &mut Link, id: &SessionId, millis: u64) -> bool {
        let (now, before) = (Time::from_millis(millis), self.replies.0.len() + self.pushes.0.len());
        if let Some(Packet::Replies(replies)) = self.replies.take(millis) {
            link.on_replies(now, id, replies);
        }
        while let Some(packet) = self.pushes.take(millis) {
            match packet {
                Packet::Replies(errors) => link.on_subscribed(now, id, errors),
                Packet::Message(key, payload) => link.on_push(now, id, Push::Message(&key, &payload)),
                Packet::Subscribed(key) => link.on_push(now, id, Push::Subscribed(&key)),
                Packet::Unsubscribed(key) => link.on_push(now, id, Push::Unsubscribed(&key)),
                Packet::Fence => link.on_push(now, id, Push::Fence),
                Packet::Calls(_) => unreachable!(),
            }
        }
        before > self.replies.0.len() + self.pushes.0.len()
    }
}

/// Passes on what the engine has published.
pub fn deliver_notices(engine: &mut Engine, relays: &mut [Relay]) -> bool {
    let notices = std::mem::take(&mut engine.notices);
    for (port, key, notice) in &notices {
        relays.iter_mut().for_each(|relay| relay.uplink.notify(*port, key, notice));
    }
    !notices.is_empty()
}

/// Runs until nothing more happens at the present time.
pub fn settle(engine: &mut Engine, relays: &mut [Relay]) {
    engine.millis = START * 1_000 + relays[0].uplink.network.now;
    for _ in 0..10_000 {
        let mut is_busy = deliver_notices(engine, relays);
        for index in 0..relays.len() {
            is_busy |= relays[index].exchange(engine) | deliver_notices(engine, relays);
        }
        if !is_busy {
            return;
        }
    }
    panic!("the link and the engine never come to rest");
}
