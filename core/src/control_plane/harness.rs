//! A deterministic test harness: several control planes on a simulated network, with virtual time and seeded
//! randomness. A real catalogue and a list of pending applies stand in for each node's shards.
//!
//! These invariants are checked throughout every test:
//!
//! - A log index holds the same change on every node.
//! - A proposal gets at most one response.
//! - A change that is reported as made is applied on every node that holds a lease.
//! - A change that is reported as not made is never applied.
//! - No session is ended while it holds a lease.

mod checks;
mod clock;
mod discovery;
mod disk;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use clock::{local_time, true_time};
use disk::Disk;
pub(super) use disk::DiskMode;

use super::codec::tests::{echo, newest_change, with_history};
use super::*;
use crate::base::id::{ChannelId, DialId};
use crate::model::catalogue::{Catalogue, Command};
use crate::model::operator::{Done, Refused};
use crate::telemetry::event::Event;

/// A simulated node: its control plane and the state of its shards.
pub(super) struct SimNode {
    pub(super) cluster: Cluster,
    pub(super) address: NodeAddress,
    from: SocketAddr,
    /// How much faster than true time its clock runs, in parts per million.
    drift_ppm: i64,
    offset: Duration,
    pub(super) catalogue: Catalogue,
    /// The number of the last change it has applied.
    pub(super) number: u64,
    /// Changes that its shards are still applying, each with the true time at which they finish.
    applying: Vec<(Time, u64)>,
    /// Whether one of its shards neither applies changes nor closes its clients.
    has_stalled_shard: bool,
    pub(super) lease: Time,
    expected: Vec<(NodeSession, NodeAddress)>,
    introduction: Introduction,
    pub(super) outcomes: BTreeMap<u64, Outcome>,
    pub(super) responses: BTreeMap<u64, Result<Done, Refused>>,
    pub(super) reports: Vec<Event>,
    pub(super) ended_sessions: u32,
    pub(super) closed_sessions: u64,
    pub(super) left: bool,
    pub(super) failed: Option<String>,
    /// The true time of its next timeout.
    next_timeout: Option<Time>,
    paused_until: Time,
}

/// A scheduled simulation event.
enum SimEvent {
    Post { from: usize, to: usize, link: u64, bytes: Bytes },
    Up { link: u64 },
    Down { node: usize, session: NodeSession },
    Introduced { node: usize, introduction: Introduction },
    Met { node: usize, dial: DialId, address: NodeAddress },
    Resolved { node: usize, host: String },
    Probed { node: usize },
    Stored { node: usize },
}

#[derive(Clone)]
struct Link {
    ends: [usize; 2],
    sessions: [NodeSession; 2],
    up: bool,
}

pub(super) struct Sim {
    pub(super) now: Time,
    pub(super) config: Config,
    pub(super) nodes: BTreeMap<usize, SimNode>,
    next_node: usize,
    events: BTreeMap<(Time, u64), SimEvent>,
    serial: u64,
    links: BTreeMap<u64, Link>,
    /// Pairs that cannot reach each other.
    pub(super) cut: BTreeSet<(usize, usize)>,
    /// Pairs that are linked because one dialed the other, until either closes the link.
    met: BTreeSet<(usize, usize)>,
    pub(super) random: Random,
    pub(super) loss_percent: u64,
    pub(super) drift: bool,
    /// The change at each log index of each cluster.
    log: BTreeMap<(u64, u64), Command>,
    /// Channels whose creation was reported as not made.
    rejected: BTreeSet<ChannelId>,
    /// Channels whose creation was confirmed.
    pub(super) created: BTreeSet<ChannelId>,
    proposed: BTreeMap<u64, ChannelId>,
    last_ticket: u64,
    /// Sessions whose end has been applied on some node.
    pub(super) ended: BTreeSet<NodeSession>,
    /// Every cluster that was bootstrapped, and the node that did it.
    pub(super) bootstrapped: BTreeMap<u64, usize>,
    /// The data directory of each node.
    pub(super) disks: BTreeMap<usize, Disk>,
    /// The addresses that each DNS name resolves to.
    pub(super) names: BTreeMap<String, Vec<IpAddr>>,
    /// Additional addresses of nodes.
    pub(super) aliases: BTreeMap<NodeAddress, usize>,
    /// The nodes behind the load balancer at `WRS_DOMAIN`.
    pub(super) load_balancer: Vec<usize>,
    /// The number of probes of `WRS_DOMAIN` so far.
    pub(super) probes: usize,
    /// The refusal that a failed dial reports. With `None`, the address is unreachable.
    pub(super) refusal: Option<LinkFault>,
    trace: bool,
}

pub(super) fn millis(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

impl Sim {
    pub(super) fn new(seed: u64) -> Sim {
        let mut key = [0; 32];
        key[..8].copy_from_slice(&seed.to_le_bytes());
        Sim {
            now: Time::from_millis(1_000),
            config: Config { cluster_secret: Some(crate::settings::Secret::new("s")), ..Config::default() },
            nodes: BTreeMap::new(),
            next_node: 0,
            events: BTreeMap::new(),
            serial: 0,
            links: BTreeMap::new(),
            cut: BTreeSet::new(),
            met: BTreeSet::new(),
            random: Random::from_key(key),
            loss_percent: 0,
            drift: false,
            log: BTreeMap::new(),
            rejected: BTreeSet::new(),
            created: BTreeSet::new(),
            proposed: BTreeMap::new(),
            last_ticket: 0,
            ended: BTreeSet::new(),
            bootstrapped: BTreeMap::new(),
            disks: BTreeMap::new(),
            names: BTreeMap::new(),
            aliases: BTreeMap::new(),
            load_balancer: Vec::new(),
            probes: 0,
            refusal: None,
            trace: std::env::var("RIG_TRACE").is_ok(),
        }
    }

    /// Creates a preconfigured cluster of `count` nodes.
    pub(super) fn of(seed: u64, count: u64) -> Sim {
        let mut sim = Sim::new(seed);
        sim.start_preconfigured(count);
        sim
    }

    pub(super) fn start_preconfigured(&mut self, count: u64) {
        let member = |n: u64| Member {
            incarnation: n,
            address: Self::address(n as usize),
            shards: 1,
            version: VERSION,
            session: None,
        };
        let members: Vec<_> = (0..count).map(|n| (NodeId(n + 1), member(n))).collect();
        for n in 0..count {
            let founders = Founders { cluster: 77, own: NodeId(n + 1), members: members.clone() };
            self.add(n as usize, Some(founders));
        }
    }

    pub(super) fn address(n: usize) -> NodeAddress {
        NodeAddress { host: format!("10.0.0.{}", n % 200 + 1), port: Some(4000) }
    }

    /// Starts a node at a new address.
    pub(super) fn start(&mut self) -> usize {
        let n = self.next_node;
        self.add(n, None);
        n
    }

    /// Starts a node at address `n`, which must be free.
    pub(super) fn add(&mut self, n: usize, founders: Option<Founders>) {
        self.start_with(n, founders, None);
    }

    pub(super) fn start_with(&mut self, n: usize, founders: Option<Founders>, stored: Option<Vec<(FileName, Bytes)>>) {
        assert!(!self.nodes.contains_key(&n));
        self.next_node = self.next_node.max(n + 1);
        let mut key = [0; 32];
        self.random.fill(&mut key);
        let drift_ppm = if self.drift { self.random.below(20_001) as i64 - 10_000 } else { 0 };
        let offset = millis(self.random.below(1_000_000));
        let address = Self::address(n);
        let start =
            Start { random: Random::from_key(key), address: Some(address.clone()), port: 4000, stored, founders };
        // As in a real server, the control plane is created before the clock is read, and the clock may be far past
        // zero.
        let cluster = Cluster::new(&Arc::new(self.config.clone()), start, Time::ZERO).unwrap();
        let introduction = cluster.introduction().clone();
        let from = SocketAddr::new(address.host.parse().unwrap(), 50_000);
        let peer = SimNode {
            cluster,
            from,
            address,
            drift_ppm,
            offset,
            catalogue: Catalogue::new(),
            number: 0,
            applying: Vec::new(),
            has_stalled_shard: false,
            lease: Time::ZERO,
            expected: Vec::new(),
            introduction,
            outcomes: BTreeMap::new(),
            responses: BTreeMap::new(),
            reports: Vec::new(),
            ended_sessions: 0,
            closed_sessions: 0,
            left: false,
            failed: None,
            next_timeout: None,
            paused_until: Time::ZERO,
        };
        self.nodes.insert(n, peer);
        self.perform(n);
        self.nodes.get_mut(&n).unwrap().ended_sessions = 0;
    }

    /// Ends a node as `kill -9` does.
    pub(super) fn kill(&mut self, n: usize) {
        self.met.retain(|(a, b)| *a != n && *b != n);
        self.nodes.remove(&n);
        if let Some(disk) = self.disks.get_mut(&n) {
            disk.crash(&mut self.random);
        }
        self.events.retain(|_, events| !matches!(events, SimEvent::Stored { node } if *node == n));
        self.relink();
    }

    pub(super) fn pause(&mut self, n: usize, span: Duration) {
        let until = self.now + span;
        self.nodes.get_mut(&n).unwrap().paused_until = until;
    }

    /// Stalls a shard for good, at a time when the other nodes have copies of all histories.
    pub(super) fn stall_shard(&mut self, n: usize) {
        self.nodes.get_mut(&n).unwrap().has_stalled_shard = true;
        self.with(n, |cluster, _| {
            cluster.replicated(cluster.members().epoch());
            cluster.set_has_stalled_shard(true);
        });
    }

    pub(super) fn cut(&mut self, a: usize, b: usize) {
        self.cut.insert((a.min(b), a.max(b)));
        self.relink();
    }

    pub(super) fn isolate(&mut self, n: usize) {
        for other in self.nodes.keys().copied().collect::<Vec<_>>() {
            if other != n {
                self.cut(n, other);
            }
        }
    }

    /// Partitions these nodes from all others.
    pub(super) fn split(&mut self, some: &[usize]) {
        let others: Vec<usize> = self.nodes.keys().copied().filter(|n| !some.contains(n)).collect();
        for a in some {
            for b in &others {
                self.cut(*a, *b);
            }
        }
    }

    pub(super) fn heal(&mut self) {
        self.cut.clear();
        self.relink();
    }

    pub(super) fn local_time(&self, n: usize) -> Time {
        let peer = &self.nodes[&n];
        local_time(self.now, peer.drift_ppm, peer.offset)
    }

    /// Whether a node holds a lease, by its own clock.
    pub(super) fn has_lease(&self, n: usize) -> bool {
        self.nodes.get(&n).is_some_and(|peer| self.local_time(n) < peer.lease)
    }

    pub(super) fn leader(&self) -> Option<usize> {
        let mut leaders: Vec<usize> =
            self.nodes.iter().filter(|(_, peer)| peer.cluster.part() == Part::Leader).map(|(n, _)| *n).collect();
        leaders.sort_by_key(|n| self.nodes[n].cluster.term());
        leaders.pop()
    }

    /// Whether every node is live, holds a lease and agrees on the leader.
    pub(super) fn is_converged(&self) -> bool {
        let leaders: BTreeSet<_> =
            self.nodes.values().map(|peer| (peer.cluster.cluster(), peer.cluster.leader())).collect();
        leaders.len() == 1
            && self.nodes.keys().all(|n| self.has_lease(*n))
            && self.nodes.values().all(|peer| peer.cluster.members().live_count() == self.nodes.len())
    }

    /// Advances time until every node is live in one cluster. Returns how long that took.
    pub(super) fn converge_within(&mut self, span: Duration) -> Duration {
        let begin = self.now;
        while !self.is_converged() {
            assert!(self.now.since(begin) < span, "not converged after {span:?}: {}", self.describe());
            self.run_for(millis(10));
        }
        self.now.since(begin)
    }

    /// Advances time until every node holds a lease, in whichever cluster.
    pub(super) fn wait_for_leases(&mut self, span: Duration) {
        let begin = self.now;
        while !self.nodes.keys().all(|n| self.has_lease(*n)) {
            assert!(self.now.since(begin) < span, "not settled after {span:?}: {}", self.describe());
            self.run_for(millis(10));
        }
    }

    // Changes.

    pub(super) fn create(&mut self, n: usize) -> u64 {
        self.create_many(n, 1)
    }

    pub(super) fn create_with_history(&mut self, n: usize) -> u64 {
        self.propose(n, 1, |id| Command::create(id, with_history()))
    }

    /// Proposes a change that the previous protocol version cannot read. It deletes no channel, so applying it gives `Outcome::Absent`.
    pub(super) fn propose_newer(&mut self, n: usize) -> u64 {
        self.propose(n, 1, |_| newest_change())
    }

    pub(super) fn create_many(&mut self, n: usize, count: usize) -> u64 {
        self.propose(n, count, |id| Command::create(id, echo()))
    }

    pub(super) fn delete(&mut self, n: usize, id: ChannelId) {
        self.last_ticket += 1;
        self.proposed.insert(self.last_ticket, id);
        self.created.remove(&id);
        let (ticket, why) = (Ticket(self.last_ticket), crate::model::catalogue::Removal::Deleted);
        self.with(n, |cluster, now| cluster.submit(now, ShardId(0), ticket, Command::Delete { id, why }));
    }

    fn propose(&mut self, n: usize, count: usize, command: fn(ChannelId) -> Command) -> u64 {
        let now = self.local_time(n);
        let peer = self.nodes.get_mut(&n).unwrap();
        for _ in 0..count {
            self.last_ticket += 1;
            let (ticket, id) = (self.last_ticket, ChannelId::from_bits(self.random.bits128(), self.config.id_length));
            self.proposed.insert(ticket, id);
            peer.cluster.submit(now, ShardId(0), Ticket(ticket), command(id));
        }
        self.perform(n);
        self.last_ticket
    }

    pub(super) fn outcome_of(&self, n: usize, ticket: u64) -> Option<Outcome> {
        self.nodes.get(&n).and_then(|peer| peer.outcomes.get(&ticket).copied())
    }

    pub(super) fn with<T>(&mut self, n: usize, act: impl FnOnce(&mut Cluster, Time) -> T) -> T {
        let now = self.local_time(n);
        let out = act(&mut self.nodes.get_mut(&n).unwrap().cluster, now);
        self.perform(n);
        out
    }

    // Time.

    pub(super) fn run_for(&mut self, span: Duration) {
        let end = self.now + span;
        loop {
            let events = self.events.first_key_value().map(|(key, _)| key.0);
            let wake = self.nodes.iter().filter_map(|(n, peer)| Some((peer.next()?, *n))).min();
            let next = events.into_iter().chain(wake.map(|(at, _)| at)).min().unwrap_or(Time::MAX);
            if next > end {
                break;
            }
            self.now = self.now.max(next);
            if let Some((at, n)) = wake
                && at <= next
            {
                self.wake(n);
            } else if let Some((_, events)) = self.events.pop_first() {
                self.deliver(events);
            }
        }
        self.now = end;
    }

    fn wake(&mut self, n: usize) {
        let (now, here) = (self.now, self.local_time(n));
        let peer = self.nodes.get_mut(&n).unwrap();
        let done = peer.applying.iter().filter(|(at, _)| *at <= now).map(|(_, number)| *number).max();
        peer.applying.retain(|(at, _)| *at > now);
        if let Some(number) = done {
            peer.cluster.applied(here, number);
        }
        peer.cluster.timeout(here);
        self.perform(n);
    }

    fn send(&mut self, delay: Duration, events: SimEvent) {
        self.serial += 1;
        self.events.insert((self.now + delay, self.serial), events);
    }

    fn deliver(&mut self, events: SimEvent) {
        match events {
            SimEvent::Post { from, to, link, bytes } => {
                if self.is_paused(to) {
                    return self.send(millis(20), SimEvent::Post { from, to, link, bytes });
                }
                let Some(found) = self.links.get(&link).filter(|link| link.up).cloned() else { return };
                let session = if found.ends[0] == from { found.sessions[0] } else { found.sessions[1] };
                self.with(to, |cluster, now| cluster.on_message(now, session, &bytes));
            }
            SimEvent::Up { link } => {
                let Some(found) = self.links.get_mut(&link) else { return };
                found.up = true;
                let found = found.clone();
                let version = found.ends.iter().map(|n| self.nodes[n].cluster.config.protocol).min().unwrap();
                for (here, there) in [(0, 1), (1, 0)] {
                    let (from, introduction) = {
                        let peer = &self.nodes[&found.ends[there]];
                        (peer.from, peer.introduction.clone())
                    };
                    let session = found.sessions[there];
                    self.with(found.ends[here], |cluster, now| {
                        cluster.link_up(now, session, &introduction, from, version)
                    });
                }
            }
            SimEvent::Down { node, session } => {
                if self.nodes.contains_key(&node) {
                    self.with(node, |cluster, now| cluster.link_down(now, session));
                }
            }
            SimEvent::Introduced { node, introduction } => {
                let session = introduction.session;
                let linked = |link: &Link| link.up && link.ends.contains(&node) && link.sessions.contains(&session);
                if self.links.values().any(linked) {
                    self.with(node, |cluster, now| cluster.link_reintroduced(now, session, &introduction));
                }
            }
            SimEvent::Met { node, dial, address } => self.meet(node, dial, &address),
            SimEvent::Resolved { node, host } => self.resolve(node, host),
            SimEvent::Probed { node } => self.probe(node),
            SimEvent::Stored { node } => self.stored(node),
        }
    }

    fn is_paused(&self, n: usize) -> bool {
        self.nodes.get(&n).is_some_and(|peer| peer.paused_until > self.now)
    }

    fn can_reach(&self, a: usize, b: usize) -> bool {
        self.nodes.contains_key(&a) && self.nodes.contains_key(&b) && !self.cut.contains(&(a.min(b), a.max(b)))
    }

    /// Opens and closes links, so that a pair has one exactly if it is reachable and either side wants it.
    fn relink(&mut self) {
        let mut gone = Vec::new();
        for (id, link) in &self.links {
            let [a, b] = link.ends;
            let same = |n: usize, session: NodeSession| {
                self.nodes.get(&n).is_some_and(|peer| peer.introduction.session == session)
            };
            if !(self.can_reach(a, b) && same(a, link.sessions[0]) && same(b, link.sessions[1]) && self.expects(a, b)) {
                gone.push(*id);
            }
        }
        for id in gone {
            let link = self.links.remove(&id).unwrap();
            if link.up {
                for (here, there) in [(0, 1), (1, 0)] {
                    let delay = Duration::from_micros(200 + self.random.below(2_000));
                    self.send(delay, SimEvent::Down { node: link.ends[here], session: link.sessions[there] });
                }
            }
        }
        let numbers: Vec<usize> = self.nodes.keys().copied().collect();
        for a in &numbers {
            for b in numbers.iter().filter(|b| *b > a) {
                let linked = self.links.values().any(|link| link.ends == [*a, *b]);
                if !linked && self.can_reach(*a, *b) && self.expects(*a, *b) {
                    self.serial += 1;
                    let sessions = [self.nodes[a].introduction.session, self.nodes[b].introduction.session];
                    self.links.insert(self.serial, Link { ends: [*a, *b], sessions, up: false });
                    let (link, delay) = (self.serial, millis(3 + self.random.below(10)));
                    self.send(delay, SimEvent::Up { link });
                }
            }
        }
    }

    /// How many pairs are linked.
    pub(super) fn links(&self) -> usize {
        self.links.len()
    }

    /// Whether either node wants a link to the other.
    fn expects(&self, a: usize, b: usize) -> bool {
        let wants = |a: usize, b: usize| {
            let (session, expected) = (self.nodes[&b].introduction.session, &self.nodes[&a].expected);
            expected.iter().any(|(wanted, address)| *wanted == session && self.node_at(address) == Some(b))
        };
        wants(a, b) || wants(b, a) || self.met.contains(&(a.min(b), a.max(b)))
    }

    // Commands.

    fn perform(&mut self, n: usize) {
        let mut relink = false;
        while let Some(directive) = self.nodes.get_mut(&n).unwrap().cluster.next_directive() {
            relink |= self.execute(n, directive);
        }
        let now = self.now;
        let paused = self.is_paused(n);
        let peer = self.nodes.get_mut(&n).unwrap();
        let at = peer.cluster.deadline().map(|at| true_time(at, peer.drift_ppm, peer.offset));
        peer.next_timeout = at.map(|at| at.max(now + Duration::from_micros(if paused { 20_000 } else { 50 })));
        if relink {
            self.relink();
        }
    }

    fn execute(&mut self, n: usize, directive: Directive) -> bool {
        if self.trace && !matches!(directive, Directive::Post { .. } | Directive::Lease(_)) {
            println!("{:?} node {n}: {directive:?}", self.now);
        }
        match directive {
            Directive::Apply { number, command } => self.apply(n, number, command),
            Directive::Settle(outcomes) => {
                outcomes.into_iter().for_each(|(_, ticket, outcome)| self.settle(n, ticket.0, outcome))
            }
            Directive::Post { session, bytes } => self.post(n, session, bytes),
            Directive::Lease(until) => self.nodes.get_mut(&n).unwrap().lease = until,
            Directive::Expect(list) => {
                self.nodes.get_mut(&n).unwrap().expected = list;
                return true;
            }
            Directive::Introduce(introduction) => {
                if let Some(cluster) = introduction.cluster {
                    self.bootstrapped.entry(cluster).or_insert(n);
                }
                self.send_introduction(n, &introduction);
                self.nodes.get_mut(&n).unwrap().introduction = introduction;
                return true;
            }
            Directive::NodeSession(_) | Directive::Confirmed(_) | Directive::Disk(_) | Directive::Erased(_) => {}
            Directive::Out => {
                let now = self.local_time(n);
                let peer = self.nodes.get_mut(&n).unwrap();
                peer.ended_sessions += 1;
                peer.closed_sessions += u64::from(!peer.has_stalled_shard);
                peer.cluster.on_clients_closed(now, peer.closed_sessions);
            }
            Directive::Response { ticket, result } => {
                let twice = self.nodes.get_mut(&n).unwrap().responses.insert(ticket.0, result);
                assert!(twice.is_none(), "duplicate response");
            }
            Directive::Fail(why) => {
                let breaks = self.disks.get(&n).is_some_and(|disk| disk.mode == DiskMode::Breaks || disk.older);
                assert!(breaks, "node {n} failed: {why}");
                self.nodes.get_mut(&n).unwrap().failed = Some(why);
            }
            Directive::Undecodable(what) => panic!("node {n} cannot decode {what:?}"),
            Directive::Log(event) => self.nodes.get_mut(&n).unwrap().reports.push(event),
            Directive::Left => self.nodes.get_mut(&n).unwrap().left = true,
            Directive::HangUp(session) => {
                let nodes = &self.nodes;
                let of = |other: &usize| nodes.get(other).is_some_and(|peer| peer.introduction.session == session);
                self.met.retain(|(a, b)| !((*a == n && of(b)) || (*b == n && of(a))));
                return true;
            }
            Directive::Meet { dial, address } => {
                let delay = millis(1 + self.random.below(10));
                self.send(delay, SimEvent::Met { node: n, dial, address });
            }
            Directive::Resolve(host) => self.send(millis(5), SimEvent::Resolved { node: n, host }),
            Directive::Probe => {
                self.probes += 1;
                self.send(millis(5), SimEvent::Probed { node: n });
            }
            Directive::Slice => self.slice(n),
            Directive::Restore(state) => self.restore(n, *state),
            Directive::Store(store) => {
                let disk = self.disks.entry(n).or_default();
                disk.queue.push_back(store);
                let delay = Duration::from_micros(300 + self.random.below(3_000));
                self.send(delay, SimEvent::Stored { node: n });
            }
        }
        false
    }

    /// Sends a node's updated introduction to the nodes that it is linked with.
    fn send_introduction(&mut self, n: usize, introduction: &Introduction) {
        let up = |link: &&Link| link.up && link.ends.contains(&n) && link.sessions.contains(&introduction.session);
        let others: Vec<usize> =
            self.links.values().filter(up).flat_map(|link| link.ends).filter(|other| *other != n).collect();
        for node in others {
            self.send(millis(1), SimEvent::Introduced { node, introduction: introduction.clone() });
        }
    }

    fn post(&mut self, n: usize, session: NodeSession, bytes: Bytes) {
        let found = self.links.iter().find_map(|(id, link)| match (link.up, link.ends, link.sessions) {
            (true, [a, b], [_, to]) if a == n && to == session => Some((*id, b)),
            (true, [a, b], [to, _]) if b == n && to == session => Some((*id, a)),
            _ => None,
        });
        let Some((link, to)) = found else { return };
        if self.random.below(100) < self.loss_percent {
            return;
        }
        // The delay is constant per link, so messages stay in order.
        let delay = Duration::from_micros(150 + (link % 7) * 100);
        self.send(delay, SimEvent::Post { from: n, to, link, bytes });
    }

    fn apply(&mut self, n: usize, number: u64, command: Command) {
        let cluster = self.nodes[&n].cluster.cluster().unwrap();
        let index = self.nodes[&n].cluster.indexes.index_of(number);
        let known = self.log.entry((cluster, index)).or_insert_with(|| command.clone());
        assert_eq!(*known, command, "different changes at one log index");
        if let Command::Node(NodeChange::Gone { session, .. }) = &command {
            self.ended.insert(*session);
            self.check_lease_of(*session);
        }
        // For a live session, this change only marks its node as stopping.
        if let Command::Node(NodeChange::Closed(session)) = &command
            && self.ended.contains(session)
        {
            let has_clients = |peer: &SimNode| peer.cluster.session() == *session && !peer.cluster.lease.is_lost();
            assert!(!self.nodes.values().any(has_clients), "a session was closed before its node noticed");
        }
        if let Command::Create { id, .. } | Command::Convert { id, .. } = &command {
            assert!(!self.rejected.contains(id), "a rejected change was applied");
        }
        let (now, delay) = (self.now, Duration::from_micros(self.random.below(3_000)));
        let here = self.local_time(n);
        let slow = self.random.below(3) == 0;
        let peer = self.nodes.get_mut(&n).unwrap();
        assert!(number > peer.number, "change numbers must increase");
        peer.number = number;
        let outcome = peer.catalogue.apply(here, number, &command).0;
        assert_ne!(outcome, Outcome::Taken, "a change is applied twice");
        peer.cluster.outcome(number, outcome);
        if peer.has_stalled_shard {
            return;
        }
        if slow {
            peer.applying.push((now + delay, number));
        } else if peer.applying.is_empty() {
            peer.cluster.applied(here, number);
        } else {
            peer.applying.push((now + delay, number));
        }
    }

    // Data directories.

    fn stored(&mut self, n: usize) {
        let Some(disk) = self.disks.get_mut(&n) else { return };
        if !self.nodes.contains_key(&n) {
            return;
        }
        let (mode, news) = (disk.mode, !disk.is_notified);
        if matches!(mode, DiskMode::NearlyFull | DiskMode::Full) && news {
            disk.is_notified = true;
            self.with(n, |cluster, now| cluster.store_paused(now, true, "log: no room".to_owned()));
        }
        match mode {
            DiskMode::Hangs | DiskMode::Full => {}
            DiskMode::Breaks => self.with(n, |cluster, now| cluster.persist_failed(now, "the disk is broken")),
            DiskMode::Works | DiskMode::NearlyFull => {
                if let Some(record) = self.disks.get_mut(&n).and_then(Disk::next) {
                    self.with(n, |cluster, now| cluster.persisted(now, record));
                }
            }
        }
    }

    /// Sets the behaviour of a node's disk. If the disk works again, its queued writes complete promptly.
    pub(super) fn set_disk(&mut self, n: usize, mode: DiskMode) {
        let disk = self.disks.entry(n).or_default();
        disk.mode = mode;
        if mode != DiskMode::Works {
            return;
        }
        let waits = disk.queue.len();
        if std::mem::take(&mut disk.is_notified) && self.nodes.contains_key(&n) {
            self.with(n, |cluster, now| cluster.storing(now));
        }
        for _ in 0..waits {
            self.send(millis(1), SimEvent::Stored { node: n });
        }
    }

    /// Starts node `n` with its data directory.
    pub(super) fn start_with_disk(&mut self, n: usize) {
        let files = self.disks.entry(n).or_default().files.clone();
        let files = files.into_iter().map(|(file, bytes)| (file, Bytes::from(bytes))).collect();
        self.start_with(n, None, Some(files));
    }

    // Snapshots.

    fn slice(&mut self, n: usize) {
        let peer = self.nodes.get_mut(&n).unwrap();
        peer.cluster.write_slice(&peer.catalogue);
    }

    fn restore(&mut self, n: usize, state: State) {
        let here = self.local_time(n);
        let peer = self.nodes.get_mut(&n).unwrap();
        peer.catalogue = Catalogue::new();
        for (id, channel) in state.channels {
            assert!(!self.rejected.contains(&id), "a rejected change was applied");
            peer.catalogue.apply(here, 0, &Command::create(id, channel));
        }
        for (channel, scoped_token) in state.scoped_tokens {
            peer.catalogue.apply(here, 0, &Command::Admit { channel, scoped_token, at: 0 });
        }
        peer.applying.clear();
        peer.number = state.number;
        peer.cluster.applied(here, state.number);
    }
}

impl SimNode {
    fn next(&self) -> Option<Time> {
        let applying = self.applying.iter().map(|(at, _)| *at).min();
        applying.into_iter().chain(self.next_timeout).min()
    }
}
