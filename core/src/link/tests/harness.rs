//! A test harness with one `PeerLinks` per node, simulated connections and a virtual clock. The seed determines all delays and failures.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::super::*;
use crate::base::id::{ChannelId, ClientId, ShardId};

/// A scheduled event.
#[derive(Debug)]
enum Scheduled {
    /// Bytes arrive at one end of a wire.
    Arrive { wire: u32, end: usize, bytes: Vec<u8> },
    /// The other end has shut down its sending side.
    Fin { wire: u32, end: usize },
    /// All bytes queued at one end have been written.
    Written { wire: u32, end: usize },
    /// One end notices that its socket is closed.
    Closed { wire: u32, end: usize },
    /// A dial completes.
    DialCompleted { node: usize, dial: DialId, address: NodeAddress },
    /// A node's deadline.
    Timer { node: usize },
}

/// One simulated connection. End 0 is the dialer.
#[derive(Debug)]
struct Wire {
    nodes: [usize; 2],
    /// Whether each end's socket is open.
    open: [bool; 2],
    /// Whether the wire drops all data without notifying either end.
    blackholed: bool,
    /// When the last bytes for an end arrive.
    last: [Time; 2],
}

pub(super) struct Harness {
    pub(super) now: Time,
    pub(super) nodes: Vec<PeerLinks>,
    /// The current session of each node.
    pub(super) sessions: Vec<NodeSession>,
    /// The events of each node, except reliable messages.
    pub(super) reported: Vec<Vec<LinkEvent>>,
    /// Reliable messages by receiver and sender.
    pub(super) messages: BTreeMap<(usize, NodeSession), Vec<LinkMessage>>,
    pub(super) events: Vec<Event>,
    /// All bytes sent, by wire and receiving end.
    pub(super) sent: BTreeMap<(u32, usize), Vec<u8>>,
    pub(super) random: Random,
    /// The maximum network delay.
    pub(super) delay_ms_max: u64,
    /// Whether writes are split into several reads.
    pub(super) pieces: bool,
    /// The maximum number of bytes that a write leaves unsent.
    pub(super) unsent_max: u64,
    wires: Vec<Wire>,
    next: BTreeMap<(Time, u64), Scheduled>,
    serial: u64,
    timers: Vec<Option<Time>>,
}

pub(super) fn introduction(n: u64) -> Introduction {
    Introduction {
        node: NodeId(n),
        session: NodeSession(100 + n),
        incarnation: 1,
        cluster: None,
        id_length: 4,
        shards: 2,
        address: None,
        port: 4000,
        channels: false,
    }
}

pub(super) fn address(n: usize) -> NodeAddress {
    NodeAddress { host: format!("n{n}"), port: Some(4000) }
}

pub(super) fn session(n: usize) -> NodeSession {
    NodeSession(100 + n as u64)
}

fn config(secret: &str) -> Arc<Config> {
    Arc::new(Config { cluster_secret: Some(Secret::new(secret)), ..Config::default() })
}

pub(super) fn links(n: usize, secret: &str) -> PeerLinks {
    let random = Random::stream([n as u8; 32], 7);
    PeerLinks::new(config(secret), introduction(n as u64), random)
}

impl Harness {
    /// Creates nodes numbered from 1 to `count`.
    pub(super) fn new(count: usize, seed: u64) -> Harness {
        let nodes: Vec<PeerLinks> = (1..=count).map(|n| links(n, "secret")).collect();
        Harness::with(nodes, seed)
    }

    pub(super) fn with(nodes: Vec<PeerLinks>, seed: u64) -> Harness {
        let mut key = [0; 32];
        key[..8].copy_from_slice(&seed.to_le_bytes());
        Harness {
            now: Time::from_millis(1),
            reported: nodes.iter().map(|_| Vec::new()).collect(),
            sessions: nodes.iter().map(|links| links.introduction().session).collect(),
            timers: nodes.iter().map(|_| None).collect(),
            nodes,
            messages: BTreeMap::new(),
            events: Vec::new(),
            sent: BTreeMap::new(),
            random: Random::from_key(key),
            delay_ms_max: 2,
            pieces: false,
            unsent_max: 0,
            wires: Vec::new(),
            next: BTreeMap::new(),
            serial: 0,
        }
    }

    /// Calls `act` on node `n`'s `PeerLinks`, then flushes it, performs its actions and collects its events.
    pub(super) fn at<T>(&mut self, n: usize, act: impl FnOnce(&mut PeerLinks, Time, &mut Actions) -> T) -> T {
        let (mut out, node) = (Actions::new(), n - 1);
        let result = act(&mut self.nodes[node], self.now, &mut out);
        self.nodes[node].flush(self.now, &mut out);
        self.perform(node, &mut out);
        while let Some(link_event) = self.nodes[node].next_event() {
            match link_event {
                LinkEvent::Message(from, message) => self.messages.entry((n, from)).or_default().push(message),
                link_event => self.reported[node].push(link_event),
            }
        }
        let deadline = self.nodes[node].deadline();
        if let Some(at) = deadline.filter(|at| self.timers[node].is_none_or(|timers| timers > *at)) {
            self.timers[node] = Some(at);
            self.schedule(at.max(self.now), Scheduled::Timer { node });
        }
        result
    }

    fn schedule(&mut self, at: Time, next: Scheduled) {
        self.serial += 1;
        self.next.insert((at, self.serial), next);
    }

    fn delay(&mut self) -> Duration {
        Duration::from_micros(1 + self.random.below(1 + self.delay_ms_max * 1000))
    }

    /// Returns the wire and the end that a node's connection id refers to.
    fn end(&self, node: usize, conn: ConnId) -> (u32, usize) {
        assert_eq!(self.wires[conn.index as usize].nodes[conn.generation as usize], node);
        (conn.index, conn.generation as usize)
    }

    fn perform(&mut self, node: usize, out: &mut Actions) {
        let actions: Vec<Effect> = out.drain_effects().collect();
        let mut written = BTreeSet::new();
        for action in actions {
            match action {
                Effect::Send { conn, bytes } => {
                    let (wire, end) = self.end(node, conn);
                    assert!(self.wires[wire as usize].open[end], "a send on a closed connection");
                    written.insert(conn);
                    self.transmit(wire, 1 - end, &bytes);
                }
                Effect::Close { conn } => {
                    let (wire, end) = self.end(node, conn);
                    assert!(std::mem::replace(&mut self.wires[wire as usize].open[end], false), "closed twice");
                    written.remove(&conn);
                    let at = self.after_last(wire, 1 - end);
                    self.schedule(at, Scheduled::Closed { wire, end: 1 - end });
                }
                Effect::Finish { conn } => {
                    let (wire, end) = self.end(node, conn);
                    let at = self.after_last(wire, 1 - end);
                    self.schedule(at, Scheduled::Fin { wire, end: 1 - end });
                }
                Effect::Dial { dial, address, .. } => {
                    let at = self.now + self.delay();
                    self.schedule(at, Scheduled::DialCompleted { node, dial, address });
                }
                Effect::Log(event) => self.events.push(event.0),
                other => panic!("{other:?}"),
            }
        }
        for conn in written {
            let unsent = self.random.below(self.unsent_max + 1) as usize;
            let more = self.nodes[node].flushed(conn, unsent);
            assert!(!more || unsent < 1 << 20);
            if unsent > 0 {
                let at = self.now + self.delay();
                self.schedule(at, Scheduled::Written { wire: conn.index, end: conn.generation as usize });
            }
        }
    }

    fn after_last(&mut self, wire: u32, end: usize) -> Time {
        let at = (self.now + self.delay()).max(self.wires[wire as usize].last[end]);
        self.wires[wire as usize].last[end] = at;
        at
    }

    fn transmit(&mut self, wire: u32, end: usize, bytes: &[u8]) {
        self.sent.entry((wire, end)).or_default().extend_from_slice(bytes);
        let mut rest = if self.wires[wire as usize].blackholed { &[] } else { bytes };
        while !rest.is_empty() {
            let piece = if self.pieces { 1 + self.random.below(rest.len() as u64) as usize } else { rest.len() };
            let (now, later) = rest.split_at(piece);
            let at = self.after_last(wire, end);
            self.schedule(at, Scheduled::Arrive { wire, end, bytes: now.to_vec() });
            rest = later;
        }
    }

    /// Returns the wires that work and are open at both ends.
    pub(super) fn open_wires(&self) -> Vec<u32> {
        let open = |wire: &Wire| wire.open == [true; 2] && !wire.blackholed;
        (0..).zip(&self.wires).filter(|(_, wire)| open(wire)).map(|(n, _)| n).collect()
    }

    /// Breaks a wire. The data in flight is lost from a random byte on. Each end notices after its own delay, or never
    /// if `blackholed` is set.
    pub(super) fn cut(&mut self, wire: u32, blackholed: bool) {
        let mut keys: [Vec<(Time, u64)>; 2] = [Vec::new(), Vec::new()];
        for (key, next) in &self.next {
            if let Scheduled::Arrive { wire: on, end, .. } = next
                && *on == wire
            {
                keys[*end].push(*key);
            }
        }
        for keys in keys {
            let keep = self.random.below(keys.len() as u64 + 1) as usize;
            let part = self.random.bits();
            for (n, key) in keys.iter().enumerate().skip(keep) {
                match self.next.get_mut(key) {
                    // The first lost read may arrive in part.
                    Some(Scheduled::Arrive { bytes, .. }) if n == keep => {
                        bytes.truncate(part as usize % (bytes.len() + 1))
                    }
                    _ => drop(self.next.remove(key)),
                }
            }
        }
        self.wires[wire as usize].blackholed = true;
        if !blackholed {
            for end in 0..2 {
                let wait = self.delay() * 50;
                self.schedule(self.now + wait, Scheduled::Closed { wire, end });
            }
        }
    }

    /// Marks one end's socket as closed without notifying either node.
    pub(super) fn forget_socket(&mut self, wire: u32, end: usize) {
        self.wires[wire as usize].open[end] = false;
    }

    /// Runs all events up to time `ms`.
    pub(super) fn run_until(&mut self, ms: u64) {
        let until = Time::from_millis(ms);
        for steps in 0.. {
            assert!(steps < 2_000_000, "the events never end");
            let Some(entry) = self.next.first_entry().filter(|entry| entry.key().0 <= until) else { break };
            let ((at, _), next) = entry.remove_entry();
            self.now = self.now.max(at);
            self.handle(next);
        }
        self.now = self.now.max(until);
    }

    fn handle(&mut self, next: Scheduled) {
        match next {
            Scheduled::Timer { node } => {
                self.timers[node] = None;
                self.at(node + 1, |links, now, out| links.timeout(now, out));
            }
            Scheduled::DialCompleted { node, dial, address } => self.complete_dial(node, dial, &address),
            Scheduled::Arrive { wire, end, bytes } => {
                if let Some((node, conn)) = self.socket(wire, end) {
                    self.at(node + 1, |links, now, out| links.received(now, conn, &bytes, out));
                }
            }
            Scheduled::Fin { wire, end } if !self.wires[wire as usize].blackholed => {
                if let Some((node, conn)) = self.socket(wire, end) {
                    self.at(node + 1, |links, now, out| links.ended(now, conn, out));
                }
            }
            Scheduled::Closed { wire, end } => {
                if let Some((node, conn)) = self.socket(wire, end) {
                    self.wires[wire as usize].open[end] = false;
                    self.at(node + 1, |links, now, out| links.closed(now, conn, out));
                }
            }
            Scheduled::Fin { .. } => {}
            Scheduled::Written { wire, end } => {
                if let Some((node, conn)) = self.socket(wire, end) {
                    let (mut out, now) = (Actions::new(), self.now);
                    if self.nodes[node].flushed(conn, 0) {
                        self.nodes[node].flush(now, &mut out);
                    }
                    self.perform(node, &mut out);
                }
            }
        }
    }

    fn socket(&self, wire: u32, end: usize) -> Option<(usize, ConnId)> {
        let known = &self.wires[wire as usize];
        known.open[end].then_some((known.nodes[end], ConnId { index: wire, generation: end as u32 }))
    }

    fn complete_dial(&mut self, node: usize, dial: DialId, to: &NodeAddress) {
        let Some(other) = (1..=self.nodes.len()).find(|n| address(*n) == *to) else {
            self.at(node + 1, |links, now, _| links.dial_failed(now, dial, "nobody is there".to_owned()));
            return;
        };
        let wire = self.wires.len() as u32;
        self.wires.push(Wire { nodes: [node, other - 1], open: [true; 2], blackholed: false, last: [self.now; 2] });
        for (end, n, dial) in [(0, node + 1, Some(dial)), (1, other, None)] {
            let conn = ConnId { index: wire, generation: end };
            let from = SocketAddr::from(([192, 0, 2, end as u8], 1));
            self.at(n, |links, now, out| links.linked(now, conn, from, dial, out));
        }
    }

    /// Sends a reliable message of random size that carries `number` to the current session of node `to`.
    pub(super) fn write(&mut self, from: usize, to: usize, number: u64) {
        let to = self.sessions[to - 1];
        let bytes = match self.random.below(20) {
            0 if self.random.below(10) == 0 => 40_000 + self.random.below(60_000) as usize,
            0 => 5_000 + self.random.below(20_000) as usize,
            1..4 => 500,
            _ => 0,
        };
        let client = ClientId { session: to, shard: ShardId(0), serial: number };
        let message = match bytes {
            0 => LinkMessage::OriginGone { client },
            _ => LinkMessage::Publish {
                channel: ChannelId::from_bits(7, 4),
                frames: Bytes::from(vec![number as u8; bytes]),
                from: client,
                back: true,
            },
        };
        assert!(self.at(from, |links, now, _| links.send_message(now, to, &message)));
    }

    /// Returns the numbers that node `n` received from session `from` for session `to`. Asserts that each payload is
    /// intact.
    pub(super) fn numbers_between(&self, from: NodeSession, to: NodeSession, n: usize) -> Vec<u64> {
        let number = |message: &LinkMessage| {
            let client = match message {
                LinkMessage::OriginGone { client } => *client,
                LinkMessage::Publish { frames, from, .. } => {
                    assert!(frames.iter().all(|byte| *byte == from.serial as u8));
                    *from
                }
                other => panic!("{other:?}"),
            };
            (client.session == to).then_some(client.serial)
        };
        self.messages.get(&(n, from)).map_or(Vec::new(), |message| message.iter().filter_map(number).collect())
    }

    /// Returns the numbers that were delivered between the initial sessions of two nodes.
    pub(super) fn numbers(&self, from: usize, to: usize) -> Vec<u64> {
        self.numbers_between(session(from), session(to), to)
    }

    /// Returns the link events of node `n`: `true` for up and `false` for down, with the peer's session.
    pub(super) fn link_events(&self, n: usize) -> Vec<(bool, NodeSession)> {
        let link = |link_event: &LinkEvent| match link_event {
            LinkEvent::Up { session, .. } => Some((true, *session)),
            LinkEvent::Down { session } => Some((false, *session)),
            _ => None,
        };
        self.reported[n - 1].iter().filter_map(link).collect()
    }

    /// Makes node `n` expect the current sessions of `others`.
    pub(super) fn expect(&mut self, n: usize, others: &[usize]) {
        let expected = others.iter().map(|other| (self.sessions[*other - 1], address(*other))).collect();
        self.at(n, |links, now, _| links.expect(now, expected));
    }
}
