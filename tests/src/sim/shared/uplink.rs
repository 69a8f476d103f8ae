//! Hosts a node's link: its connections, and the network between them and the engine.

use std::collections::{BTreeMap, VecDeque};

use wrs_core::config::{HostFacts, Options};
use wrs_core::shared::{Call, Link, Push, Reply, Request, SessionId};
use wrs_core::time::Time;

use super::server::{ConnectionId, Pushed, Server};
use crate::sim::random::Random;

/// After this many milliseconds, a real host gives up an attempt to connect.
const CONNECT_TIMEOUT: u64 = 10_000;

/// What the network does. The default is to deliver everything at once.
#[derive(Clone, Copy, Default)]
pub struct Faults {
    /// Packets are late, and some changes of subscriptions are refused.
    pub delays: bool,
    /// Without `delays`, one packet in eight takes this many milliseconds.
    pub jitter: u64,
    /// Every packet takes this many further milliseconds.
    pub latency: u64,
    /// The notifications of the topics that this selects can vanish while their connection stays open.
    pub drops: Option<fn(&str) -> bool>,
    /// What arrives on the connection for subscriptions is this many milliseconds late.
    pub push_delay: u64,
    /// Nothing arrives in either direction, and connections stay open.
    pub is_stalled: bool,
    /// As with `CLIENT PAUSE WRITE`, probes succeed, but a pipeline waits if a loaded script gets a key with this prefix.
    pub paused_keys: Option<&'static str>,
    /// Connections break, and new ones are refused.
    pub is_cut_off: bool,
    /// The milliseconds that connecting to a port takes.
    pub connect_time: Option<fn(u16) -> u64>,
}

/// One direction of a connection, with each packet's time of arrival.
struct Wire<T>(VecDeque<(u64, T)>);

impl<T> Wire<T> {
    fn new() -> Self {
        Wire(VecDeque::new())
    }

    fn delay_last(&mut self, millis: u64) {
        if let Some((at, _)) = self.0.back_mut() {
            *at += millis;
        }
    }

    fn has_arrival(&self, now: u64) -> bool {
        self.0.front().is_some_and(|(at, _)| *at <= now)
    }

    fn has_delayed(&self, now: u64) -> bool {
        self.0.iter().any(|(at, _)| *at > now)
    }

    fn take(&mut self, now: u64) -> Option<T> {
        self.0.pop_front_if(|(at, _)| *at <= now).map(|(_, packet)| packet)
    }
}

/// What arrives on the connection for subscriptions.
enum Inbound {
    Push(Pushed),
    Errors(Vec<Reply>),
}

struct Session {
    connection: ConnectionId,
    calls: Wire<Vec<Call>>,
    replies: Wire<Vec<Reply>>,
    changes: Wire<Vec<Call>>,
    pushes: Wire<Inbound>,
}

struct Network {
    faults: Faults,
    random: Random,
    /// The node's time in milliseconds.
    now: u64,
}

impl Network {
    fn send<T>(&mut self, wire: &mut Wire<T>, packet: T) {
        let delay = if self.faults.delays {
            let mean = [5, 60, 1_500][self.random.weighted(&[800, 195, 5])];
            self.random.exponential(mean)
        } else if self.faults.jitter > 0 && self.random.chance(125_000) {
            self.faults.jitter
        } else {
            0
        };
        wire.0.push_back((self.now + self.faults.latency + delay, packet));
    }
}

pub struct Uplink {
    pub link: Link,
    sessions: BTreeMap<SessionId, Session>,
    /// When the attempts that have not connected yet have started.
    connecting: BTreeMap<SessionId, u64>,
    network: Network,
    /// The time at which the link last had nothing to do.
    idle_at: Option<u64>,
}

impl Uplink {
    /// The settings must include `WRS_ENGINE`.
    pub fn new(settings: &[&str], shards: u16, random: Random) -> Self {
        Self::start_at(0, settings, shards, random)
    }

    /// Like [`Uplink::new`], for a node whose clock shows `now` milliseconds.
    pub(crate) fn start_at(now: u64, settings: &[&str], shards: u16, mut random: Random) -> Self {
        // The link needs no other setting, and access rules are expensive to parse.
        let urls = settings.iter().filter_map(|setting| setting.strip_prefix("WRS_ENGINE="));
        let variables = urls.map(|urls| ("WRS_ENGINE".into(), urls.into()));
        let (_, options) = Options::parse_os([], variables, &HostFacts::default()).unwrap();
        let link =
            Link::new(options.engine().unwrap(), shards, [0; 32].map(|_| random.bits() as u8), Time::from_millis(now));
        let network = Network { faults: Faults::default(), random, now };
        Uplink { link, sessions: BTreeMap::new(), connecting: BTreeMap::new(), network, idle_at: None }
    }

    pub fn now(&self) -> Time {
        Time::from_millis(self.network.now)
    }

    pub fn set_time(&mut self, millis: u64) {
        self.network.now = millis;
    }

    pub fn faults(&mut self) -> &mut Faults {
        self.idle_at = None;
        &mut self.network.faults
    }

    /// Whether a packet is still on its way because a fault has delayed it.
    pub fn has_delayed_packets(&self) -> bool {
        let now = self.network.now;
        self.sessions.values().any(|session| {
            session.calls.has_delayed(now)
                || session.replies.has_delayed(now)
                || session.changes.has_delayed(now)
                || session.pushes.has_delayed(now)
        })
    }

    /// Breaks the connections of a random session.
    pub fn break_one(&mut self, server: &mut dyn Server) {
        let index = self.network.random.below(self.sessions.len().max(1) as u64) as usize;
        if let Some(session) = self.sessions.values_mut().nth(index) {
            session.close(server, &mut self.network);
        }
    }

    pub fn break_all(&mut self, server: &mut dyn Server) {
        for session in self.sessions.values_mut() {
            session.close(server, &mut self.network);
        }
    }

    /// Lets the engine run the calls that have arrived. That needs no running node. Returns whether anything has happened.
    pub fn serve(&mut self, server: &mut dyn Server) -> bool {
        if self.network.faults.is_cut_off {
            self.break_all(server);
        }
        let mut is_busy = false;
        if !self.network.faults.is_stalled {
            for session in self.sessions.values_mut() {
                is_busy |= server.is_open(session.connection) && session.serve(server, &mut self.network);
            }
        }
        is_busy
    }

    /// Whether the link needs no call until it gets a request. That saves most of a simulation's time.
    pub fn is_idle(&mut self, server: &mut dyn Server) -> bool {
        let now = self.network.now;
        let is_quiet = |session: &Session, server: &dyn Server| {
            server.is_open(session.connection) && !session.replies.has_arrival(now) && !session.pushes.has_arrival(now)
        };
        self.idle_at == Some(now)
            && !self.serve(server)
            && self.sessions.values().all(|session| is_quiet(session, server))
    }

    /// Does what a host does, apart from taking the link's messages and log. Returns whether anything has happened.
    pub fn exchange(&mut self, requests: &mut Vec<Request>, server: &mut dyn Server) -> bool {
        let (now, mut is_busy) = (self.now(), false);
        let Uplink { link, sessions, connecting, network, idle_at } = self;
        for request in requests.drain(..) {
            link.push(now, request);
        }
        link.tick(now);
        for (_, mut session) in sessions.extract_if(.., |id, _| !link.is_current(id)) {
            session.close(server, network);
        }
        connecting.retain(|id, _| link.is_current(id));
        for (id, port) in link.sessions().map(|(id, server)| (id, server.port())).collect::<Vec<_>>() {
            if network.faults.is_cut_off || sessions.get(&id).is_some_and(|session| !server.is_open(session.connection))
            {
                if let Some(mut session) = sessions.remove(&id) {
                    session.close(server, network);
                }
                link.on_disconnected(now, &id, "the connection was reset");
                is_busy = true;
                continue;
            }
            if let Some(connect_time) = network.faults.connect_time
                && !sessions.contains_key(&id)
            {
                let waited = network.now - *connecting.entry(id.clone()).or_insert(network.now);
                if waited >= CONNECT_TIMEOUT {
                    link.on_disconnected(now, &id, "no connection within 10 s");
                }
                if waited < connect_time(port) {
                    continue;
                }
            }
            let session = sessions.entry(id.clone()).or_insert_with(|| {
                link.on_connected(&id);
                Session::new(server.connect(port))
            });
            if let Some(calls) = link.take_calls(now, &id) {
                network.send(&mut session.calls, calls);
            }
            if let Some(changes) = link.take_subscriptions(now, &id) {
                // Reads and publishes then overtake a subscription.
                let is_late = network.faults.delays && network.random.chance(200_000);
                session.changes.0.push_back((network.now + if is_late { 700 } else { 0 }, changes));
            }
            if !server.is_open(session.connection) {
                is_busy = true;
            } else if !network.faults.is_stalled {
                is_busy |= session.serve(server, network) | session.receive(link, &id, network.now);
            }
        }
        is_busy |= link.sessions().any(|(id, _)| !sessions.contains_key(&id) && !connecting.contains_key(&id));
        *idle_at = (!is_busy).then_some(network.now);
        is_busy
    }
}

impl Session {
    fn new(connection: ConnectionId) -> Self {
        Session { connection, calls: Wire::new(), replies: Wire::new(), changes: Wire::new(), pushes: Wire::new() }
    }

    /// Calls that are on their way may still run.
    fn close(&mut self, server: &mut dyn Server, network: &mut Network) {
        if let Some(calls) = self.calls.take(u64::MAX)
            && server.is_open(self.connection)
            && network.random.coin()
        {
            server.run(self.connection, &calls);
        }
        server.close(self.connection);
    }

    /// Returns whether the engine has run anything.
    fn serve(&mut self, server: &mut dyn Server, network: &mut Network) -> bool {
        let is_blocked = network.faults.paused_keys.zip(self.calls.0.front()).is_some_and(|(prefix, (_, calls))| {
            let scripts = calls.iter().map(Call::arguments).filter(|words| words[0] == b"EVALSHA");
            scripts.flatten().any(|word| word.starts_with(prefix.as_bytes()))
        });
        let calls = if is_blocked { None } else { self.calls.take(network.now) };
        let mut changes = self.changes.take(network.now);
        let mut errors = Vec::new();
        if let Some(changes) = &mut changes {
            let is_refused = |change: &mut Call| {
                network.faults.delays && change.arguments()[0] != b"UNSUBSCRIBE" && network.random.chance(30_000)
            };
            errors.extend(
                changes
                    .extract_if(.., is_refused)
                    .map(|_| Reply::Error("BUSY Redis is busy running a script".to_owned())),
            );
            errors.extend(server.subscribe(self.connection, changes));
        }
        if let Some(calls) = &calls {
            network.send(&mut self.replies, server.run(self.connection, calls));
        }
        for push in server.take_pushes(self.connection) {
            let may_drop = matches!(&push, Pushed::Message(topic, _) if network.faults.drops.is_some_and(|should_drop| should_drop(topic)));
            if !(may_drop && network.random.chance(100_000)) {
                network.send(&mut self.pushes, Inbound::Push(push));
                self.pushes.delay_last(network.faults.push_delay);
            }
        }
        if changes.is_some() {
            network.send(&mut self.pushes, Inbound::Errors(errors));
        }
        changes.is_some() || calls.is_some()
    }

    /// Returns whether anything has arrived.
    fn receive(&mut self, link: &mut Link, id: &SessionId, millis: u64) -> bool {
        let (now, before) = (Time::from_millis(millis), self.replies.0.len() + self.pushes.0.len());
        if let Some(replies) = self.replies.take(millis) {
            link.on_replies(now, id, replies);
        }
        while let Some(packet) = self.pushes.take(millis) {
            match packet {
                Inbound::Errors(errors) => link.on_subscribed(now, id, errors),
                Inbound::Push(Pushed::Message(topic, payload)) => {
                    link.on_push(now, id, Push::Message(&topic, &payload))
                }
                Inbound::Push(Pushed::Subscribed(topic)) => link.on_push(now, id, Push::Subscribed(&topic)),
                Inbound::Push(Pushed::Unsubscribed(topic)) => link.on_push(now, id, Push::Unsubscribed(&topic)),
                Inbound::Push(Pushed::Fence) => link.on_push(now, id, Push::Fence),
            }
        }
        before > self.replies.0.len() + self.pushes.0.len()
    }
}
