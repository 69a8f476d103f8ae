//! Peer links: the connections between this node and the other nodes of the cluster.
//!
//! [`PeerLinks`] tracks the connections and the node session ([`NodeSession`]) behind each, and carries two classes of messages. A
//! *best-effort* message ([`PeerLinks::post`]) is sent at most once, and only while the link is up. A *reliable* message
//! ([`PeerLinks::send_message`]) is delivered exactly once and in order, across any number of reconnects, as long as both node
//! sessions last. This module knows nothing about Raft, channels or clients.
//!
//! Invariants:
//!
//! - A connection carries only the handshake until the peer has proven that it knows the cluster secret.
//! - The memory that a peer's input can use is bounded by the limits in this module.
//! - No input causes a panic. Invalid input closes the connection with a reason.
//!
//! Heartbeats are best-effort messages, so that class overtakes queued reliable messages. Large reliable messages are
//! sent in parts, and `window` limits the bytes in flight.
//!
//! Report connection events to `PeerLinks` ([`PeerLinks::linked`], [`PeerLinks::received`], …) and poll it for events with
//! [`PeerLinks::next_event`]. Outgoing messages are buffered until [`PeerLinks::flush`] is called at the end of the event loop
//! iteration.

mod dials;
mod fault;
mod frame;
mod handshake;
mod hello;
mod receive;
mod rejections;
mod reliable;
mod state;
#[cfg(test)]
mod tests;
mod view;
mod window;

use std::collections::{BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use ring::hmac;

use crate::base::boxed_map::BoxedMap;
use crate::base::id::{ConnId, DialId, NodeId, NodeSession};
use crate::base::random::Random;
use crate::base::time::Time;
use crate::base::timers::Timers;
use crate::effect::{Actions, Effect, Over};
use crate::peer_message::LinkMessage;
use crate::settings::{Config, NodeAddress, Secret};
use crate::telemetry::event::Event;
use crate::telemetry::undecodable::Undecodable;

use dials::{Attempt, ExpectedPeer, Purpose};
pub(crate) use fault::{LinkEnd, LinkFault};
use frame::REFUSE;
use hello::Versions;
pub use hello::{Introduction, VERSION};
use rejections::RejectionLog;
use state::{Conn, Link, Peer, Phase};

/// The maximum number of node sessions for which a node holds state: links, reliable messages or addresses to dial.
pub(crate) const NODES_MAX: usize = 4_096;
/// The maximum number of ended node sessions to remember. The oldest is evicted first. An ended session never resumes.
const ENDED_SESSIONS_MAX: usize = 4_096;
/// The bytes that a frame may hold in addition to one message of the maximum size: other messages from the same read,
/// the metadata of each message in a batch, and the frame header.
const FRAME_OVERHEAD: usize = 2 << 20;
/// Every node accepts frames up to this length regardless of `WRS_MAX_MESSAGE_SIZE`, so that control plane messages
/// always fit.
pub(crate) const FRAME_BYTES_MIN: usize = 8 << 20;
/// The upper bound on the frame size that a peer can announce in its hello.
const FRAME_BYTES_CAP: usize = (1 << 30) + FRAME_OVERHEAD;

/// An event that [`PeerLinks`] reports to its node.
#[derive(Debug)]
pub enum LinkEvent {
    /// The link to a node session is up. Best-effort messages that were sent before this event are lost.
    Up {
        /// The peer's node session.
        session: NodeSession,
        /// The peer's node information.
        introduction: Introduction,
        /// The peer's socket address.
        from: SocketAddr,
        /// The newest protocol version that both nodes support.
        version: u8,
    },
    /// The link to a node session is down. Reliable messages are queued for the next connection.
    Down {
        /// The peer's node session.
        session: NodeSession,
    },
    /// A peer has updated its node information, for example because it has joined a cluster.
    Reintroduced {
        /// The peer's node session.
        session: NodeSession,
        /// The updated information.
        introduction: Introduction,
    },
    /// A best-effort message.
    Post(NodeSession, Bytes),
    /// A reliable message. Each is delivered once, in order.
    Message(NodeSession, LinkMessage),
    /// [`PeerLinks::meet`] has found a node. The link to it is up, or comes up soon if both nodes dialed simultaneously. If
    /// `session` is this node's own session, the node has dialed itself and there is no link.
    Met {
        /// The dial.
        dial: DialId,
        /// The node session that was found.
        session: NodeSession,
        /// The information that the node advertises.
        introduction: Introduction,
        /// The node's socket address.
        from: SocketAddr,
    },
    /// [`PeerLinks::meet`] could not establish a link.
    Unmet {
        /// The dial.
        dial: DialId,
        /// The reason.
        why: LinkEnd,
    },
    /// A dial for one node session reached a different session at the same address, which is now linked. Reported after
    /// each such attempt.
    Succeeded {
        /// The node session that was expected.
        session: NodeSession,
        /// The node that was found instead.
        introduction: Introduction,
        /// The node's socket address.
        from: SocketAddr,
    },
}

/// What to do when a timer fires.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Timer {
    Conn(ConnId),
    Dial(NodeSession),
}

/// How this node closes a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum CloseMode {
    /// The socket is already closed.
    AlreadyClosed,
    /// Close it immediately.
    Immediate,
    /// Close it once the peer has read all queued data.
    Graceful,
    /// Send this reason, then close it once the peer has read all queued data.
    Reject(LinkFault),
}

/// A bounded set of node sessions that have ended.
#[derive(Debug, Default)]
struct EndedSessions {
    sessions: BTreeSet<NodeSession>,
    order: VecDeque<NodeSession>,
}

impl EndedSessions {
    fn add(&mut self, session: NodeSession) {
        if self.sessions.insert(session) {
            self.order.push_back(session);
        }
        if self.order.len() > ENDED_SESSIONS_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.sessions.remove(&oldest);
        }
    }

    fn contains(&self, session: NodeSession) -> bool {
        self.sessions.contains(&session)
    }
}

/// All links of a node.
pub struct PeerLinks {
    config: Arc<Config>,
    introduction: Introduction,
    random: Random,
    versions: Versions,
    /// The keys of the cluster secrets. A peer must know one of them. During a rotation the old secret comes first,
    /// because all nodes know it.
    secrets: Vec<hmac::Key>,
    /// The longest frame that this node sends, and that it accepts from any node.
    frame_bytes_max: usize,
    conns: BoxedMap<ConnId, Conn>,
    peers: BoxedMap<NodeSession, Peer>,
    /// Dials in progress.
    dials: BoxedMap<DialId, Attempt>,
    /// Dials that start with the next flush.
    queued_dials: Vec<(DialId, NodeAddress)>,
    last_dial: u64,
    /// The last link serial that this node assigned. Of two nodes, the one with the higher session id assigns it.
    last_serial: u64,
    ended: EndedSessions,
    timers: Timers<Timer>,
    events: VecDeque<LinkEvent>,
    /// Node sessions whose links need a flush.
    dirty: Vec<NodeSession>,
    rejections: RejectionLog,
    /// The last frame that had a valid checksum and could not be decoded, until it is taken.
    undecodable: Option<Undecodable>,
    faults: u64,
    bytes_in: u64,
    bytes_out: u64,
}

impl std::fmt::Debug for PeerLinks {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PeerLinks")
            .field("here", &self.introduction.session)
            .field("conns", &self.conns)
            .finish_non_exhaustive()
    }
}

impl PeerLinks {
    /// Creates an instance without links. `random` must be a stream that nothing else uses.
    pub(crate) fn new(config: Arc<Config>, introduction: Introduction, mut random: Random) -> Self {
        // A host may open a cluster port although the node must have none. Nobody can prove a random secret there.
        let unprovable = (!config.has_cluster_port()).then(|| Secret::new(random.hex(64)));
        let current = config.cluster_secret.as_ref().or(unprovable.as_ref()).map(Secret::expose).unwrap_or_default();
        let secrets = config.cluster_secret_old.as_ref().map(Secret::expose).into_iter().chain([current]);
        PeerLinks {
            secrets: secrets.map(|secret| hmac::Key::new(hmac::HMAC_SHA256, secret)).collect(),
            frame_bytes_max: config.message_bytes_max.saturating_add(FRAME_OVERHEAD).max(FRAME_BYTES_MIN),
            versions: Versions { newest: config.protocol, ..Versions::OURS },
            config,
            introduction,
            random,
            conns: BoxedMap::new(),
            peers: BoxedMap::new(),
            dials: BoxedMap::new(),
            queued_dials: Vec::new(),
            last_dial: 0,
            last_serial: 0,
            ended: EndedSessions::default(),
            timers: Timers::new(),
            events: VecDeque::new(),
            dirty: Vec::new(),
            rejections: RejectionLog::default(),
            undecodable: None,
            faults: 0,
            bytes_in: 0,
            bytes_out: 0,
        }
    }

    /// Returns the information that this node advertises to its peers.
    pub fn introduction(&self) -> &Introduction {
        &self.introduction
    }

    /// Updates the information that this node advertises. A new node session resets this instance: it closes all
    /// connections, drops all reliable messages and redials the expected peers. Any other change is sent to the linked
    /// peers.
    pub fn set_introduction(&mut self, now: Time, introduction: Introduction, out: &mut Actions) {
        if introduction == self.introduction {
            return;
        }
        let new_session = introduction.session != self.introduction.session;
        self.introduction = introduction;
        if new_session {
            self.reset(now, out);
            return;
        }
        let linked: Vec<NodeSession> = self.linked_sessions().collect();
        for session in linked {
            if let Some(link) = self.peers.get_mut(&session).and_then(|peer| peer.link.as_mut()) {
                link.introduction_due = true;
            }
            self.mark_dirty(session);
        }
    }

    fn reset(&mut self, now: Time, out: &mut Actions) {
        let conns: Vec<ConnId> = self.conns.keys().copied().collect();
        for conn in conns {
            self.close_conn(now, conn, LinkEnd::Over, CloseMode::Immediate, out);
        }
        let expected: Vec<(NodeSession, NodeAddress)> = self
            .peers
            .iter()
            .filter_map(|(session, peer)| Some((*session, peer.expected.as_ref()?.address.clone())))
            .collect();
        for peer in self.peers.values_mut() {
            peer.reliable = None;
        }
        self.expect(now, Vec::new());
        self.expect(now, expected);
    }

    /// Sets the node sessions to maintain links to. Those without a link are dialed until they have one. Existing links
    /// to other sessions stay open.
    pub fn expect(&mut self, now: Time, expected: Vec<(NodeSession, NodeAddress)>) {
        let mut expected: BoxedMap<NodeSession, NodeAddress> = expected.into_iter().take(NODES_MAX).collect();
        expected.remove(&self.introduction.session);
        for (session, peer) in &mut self.peers {
            let Some(known) = &mut peer.expected else { continue };
            match expected.remove(session) {
                Some(address) => known.address = address,
                None => {
                    self.timers.set(&mut known.timer, Timer::Dial(*session), None);
                    peer.expected = None;
                }
            }
        }
        for (session, address) in expected {
            let peer = self.peers.entry(session).or_default();
            let mut new = ExpectedPeer::new(address, session < self.introduction.session);
            if peer.link.is_none() {
                let at = new.first_at(now);
                self.timers.set(&mut new.timer, Timer::Dial(session), Some(at));
            }
            peer.expected = Some(new);
        }
        self.peers.retain(|_, peer| !peer.is_idle());
    }

    /// Dials an address once to discover which node is there. The result is [`LinkEvent::Met`] or [`LinkEvent::Unmet`]. A
    /// resulting link stays open until either node closes it.
    pub fn meet(&mut self, address: NodeAddress) -> DialId {
        self.dial(Purpose::Discover, address)
    }

    /// Allocates a dial id. The shard also uses this for dials that are not peer links, so that ids are unique.
    pub fn next_dial(&mut self) -> DialId {
        self.last_dial += 1;
        DialId(self.last_dial)
    }

    fn dial(&mut self, purpose: Purpose, address: NodeAddress) -> DialId {
        let dial = self.next_dial();
        let port = address.port.or(Some(self.config.node_port));
        self.start_dial(dial, Attempt { purpose, address: NodeAddress { port, ..address }, secret: 0 });
        dial
    }

    fn start_dial(&mut self, dial: DialId, attempt: Attempt) {
        self.queued_dials.push((dial, attempt.address.clone()));
        self.dials.insert(dial, attempt);
    }

    /// Redials with the next secret if the peer rejected the current one. Returns whether it did.
    fn retry_with_next_secret(&mut self, entry: &Conn, why: &LinkEnd) -> bool {
        let Some((dial, attempt)) = &entry.dial else { return false };
        let next = attempt.secret + 1;
        let more = *why == LinkEnd::Refused(LinkFault::Secret) && next < self.secrets.len();
        if more {
            self.start_dial(*dial, Attempt { secret: next, ..attempt.clone() });
        }
        more
    }

    /// Handles a failed dial. Returns false if this instance did not start it.
    pub fn dial_failed(&mut self, now: Time, dial: DialId, why: String) -> bool {
        match self.dials.remove(&dial).map(|attempt| attempt.purpose) {
            Some(Purpose::Discover) => self.events.push_back(LinkEvent::Unmet { dial, why: LinkEnd::Unreachable(why) }),
            Some(Purpose::Link(session)) => self.end_attempt(now, session),
            None => return false,
        }
        true
    }

    /// Returns whether this instance owns this connection.
    pub fn has(&self, conn: ConnId) -> bool {
        self.conns.contains_key(&conn)
    }

    /// Records that `unsent` bytes remain queued on a connection after a write. Returns true if there is room again for
    /// data that was held back, in which case call [`PeerLinks::flush`].
    #[must_use]
    pub fn flushed(&mut self, conn: ConnId, unsent: usize) -> bool {
        let Some(entry) = self.conns.get_mut(&conn) else { return false };
        let was_full = std::mem::replace(&mut entry.unsent, unsent) >= state::SOCKET_BYTES_MAX;
        let Phase::Up(session) = entry.phase else { return false };
        let Some(peer) = self.peers.get(&session) else { return false };
        let waits = was_full || peer.reliable.as_ref().is_some_and(|reliable| reliable.queue.is_waiting());
        let resumes = waits && unsent < state::SOCKET_BYTES_MAX;
        if resumes {
            self.mark_dirty(session);
        }
        resumes
    }

    /// Handles the end of the peer's stream. This closes the connection, because a link needs both directions.
    pub fn ended(&mut self, now: Time, conn: ConnId, out: &mut Actions) {
        self.close_conn(now, conn, LinkEnd::Ended, CloseMode::Immediate, out);
    }

    /// Handles a closed connection.
    pub fn closed(&mut self, now: Time, conn: ConnId, out: &mut Actions) {
        self.close_conn(now, conn, LinkEnd::Ended, CloseMode::AlreadyClosed, out);
    }

    /// Handles a connection that was closed by a TLS error.
    pub fn broken(&mut self, now: Time, conn: ConnId, why: String, out: &mut Actions) {
        self.close_conn(now, conn, LinkEnd::Broken(why), CloseMode::AlreadyClosed, out);
    }

    /// Fires all timers that are due at `now`. Call [`PeerLinks::flush`] afterwards.
    pub fn timeout(&mut self, now: Time, out: &mut Actions) {
        while let Some(timer) = self.timers.pop_due(now) {
            match timer {
                Timer::Conn(conn) => self.on_conn_timer(now, conn, out),
                Timer::Dial(session) => self.on_dial_timer(session),
            }
        }
    }

    fn on_conn_timer(&mut self, now: Time, conn: ConnId, out: &mut Actions) {
        let Some(entry) = self.conns.get_mut(&conn) else { return };
        // If the timer is late, this node was stalled (a suspended machine or a blocked thread) and was not reading.
        // That time must not count as silence of the peer.
        let stalled = entry.timer.take().is_some_and(|due| now.since(due) > self.config.heartbeat);
        match entry.phase {
            Phase::Handshaking(_) => {
                self.close_conn(now, conn, LinkEnd::Fault(LinkFault::Slow), CloseMode::Reject(LinkFault::Slow), out);
            }
            Phase::Closing => self.close_conn(now, conn, LinkEnd::Ended, CloseMode::Immediate, out),
            Phase::Up(session) => {
                let Some(peer) = self.peers.get_mut(&session) else { return };
                let Some(link) = &mut peer.link else { return };
                if stalled {
                    link.received_at = now;
                }
                if now.since(link.received_at) >= self.config.election_timeout_min {
                    return self.close_conn(now, conn, LinkEnd::Silent, CloseMode::Immediate, out);
                }
                peer.on_timer(now, self.config.heartbeat);
                self.mark_dirty(session);
            }
        }
    }

    fn on_dial_timer(&mut self, session: NodeSession) {
        let Some(peer) = self.peers.get_mut(&session) else { return };
        let Some(expected) = &mut peer.expected else { return };
        expected.timer = None;
        if peer.link.is_none() && !std::mem::replace(&mut expected.busy, true) {
            let address = expected.address.clone();
            self.dial(Purpose::Link(session), address);
        }
    }

    /// Returns when to call [`PeerLinks::timeout`] next, or `None` if no timer is set.
    pub fn deadline(&self) -> Option<Time> {
        self.timers.first()
    }

    /// Sends a best-effort message. Returns false if it was dropped because the link is down or congested, or the
    /// message is too long.
    pub fn post(&mut self, session: NodeSession, bytes: &Bytes) -> bool {
        let Some(peer) = self.peers.get_mut(&session).filter(|_| bytes.len() < self.frame_bytes_max) else {
            return false;
        };
        let conn = peer.link.as_ref().and_then(|link| self.conns.get(&link.conn));
        let posted = peer.post(conn.map_or(0, |conn| conn.unsent), bytes);
        if posted {
            self.mark_dirty(session);
        }
        posted
    }

    /// Queues a reliable message, which is delivered once and in order while both node sessions last. Returns false and
    /// queues nothing if the session has ended, the message is too long or cannot be encoded, or
    /// `NODES_MAX` is reached.
    pub fn send_message(&mut self, now: Time, session: NodeSession, message: &LinkMessage) -> bool {
        if self.ended.contains(session) || (self.peers.len() >= NODES_MAX && !self.peers.contains_key(&session)) {
            return false;
        }
        let written = self.peers.entry(session).or_default().write(now, message, self.frame_bytes_max);
        self.mark_dirty(session);
        written
    }

    /// Sends a small message ahead of the queued reliable messages. It is lost if the connection breaks. If the link
    /// cannot carry urgent messages at the moment, it is queued as a reliable message instead.
    pub(crate) fn send_urgently(&mut self, now: Time, session: NodeSession, message: &LinkMessage) {
        let unsent = self.link(session).and_then(|link| self.conns.get(&link.conn)).map_or(0, |conn| conn.unsent);
        if self.peers.get_mut(&session).is_some_and(|peer| peer.put_urgent(now, unsent, message)) {
            self.mark_dirty(session);
        } else {
            self.send_message(now, session, message);
        }
    }

    /// Returns the bytes of reliable messages that a node session has not acknowledged yet.
    pub fn unacknowledged(&self, session: NodeSession) -> usize {
        self.peers
            .get(&session)
            .and_then(|peer| peer.reliable.as_ref())
            .map_or(0, |reliable| reliable.queue.unacknowledged())
    }

    /// Returns whether the link to a node session is up.
    pub fn is_up(&self, session: NodeSession) -> bool {
        self.link(session).is_some()
    }

    /// Marks a node session as ended, once the cluster has agreed on that. Drops its reliable messages in both
    /// directions and closes its link. If the peer does not know yet and redials, it gets a link that carries no
    /// reliable messages.
    pub fn forget(&mut self, now: Time, session: NodeSession, out: &mut Actions) {
        self.ended.add(session);
        if let Some(conn) = self.link(session).map(|link| link.conn) {
            self.close_conn(now, conn, LinkEnd::Over, CloseMode::Immediate, out);
        }
        if let Some(peer) = self.peers.get_mut(&session) {
            peer.reliable = None;
        }
        self.peers.retain(|_, peer| !peer.is_idle());
    }

    /// Closes the link to a node session after sending its best-effort messages. An expected session is redialed.
    pub fn hang_up(&mut self, now: Time, session: NodeSession, out: &mut Actions) {
        self.flush_link(now, session, out);
        if let Some(conn) = self.link(session).map(|link| link.conn) {
            self.close_conn(now, conn, LinkEnd::HungUp, CloseMode::Graceful, out);
        }
    }

    /// Sends everything that was queued since the last flush. Call it at the end of each event loop iteration.
    pub fn flush(&mut self, now: Time, out: &mut Actions) {
        let mut dirty = std::mem::take(&mut self.dirty);
        for session in dirty.drain(..) {
            self.flush_link(now, session, out);
        }
        // Links that became dirty during this flush wait for the next one. The list's allocation is reused.
        dirty.append(&mut self.dirty);
        self.dirty = dirty;
        for (dial, address) in self.queued_dials.drain(..) {
            out.emit(Effect::Dial { dial, address, over: Over::Link });
        }
    }

    fn flush_link(&mut self, now: Time, session: NodeSession, out: &mut Actions) {
        let Some(peer) = self.peers.get_mut(&session) else { return };
        let Some(conn) = peer.link.as_ref().map(|link| link.conn) else { return };
        let Some(entry) = self.conns.get_mut(&conn) else { return };
        self.bytes_out += peer.flush(now, entry, &self.introduction, out);
        let at = peer.deadline(self.config.election_timeout_min);
        self.timers.set(&mut entry.timer, Timer::Conn(conn), at);
    }

    /// Returns the next event. Drain all events after each input.
    pub fn next_event(&mut self) -> Option<LinkEvent> {
        self.events.pop_front()
    }

    /// Returns the link to a node session, if it is up.
    fn link(&self, session: NodeSession) -> Option<&Link> {
        self.peers.get(&session)?.link.as_ref()
    }

    fn linked_sessions(&self) -> impl Iterator<Item = NodeSession> + '_ {
        self.peers.iter().filter(|(_, peer)| peer.link.is_some()).map(|(session, _)| *session)
    }

    /// Schedules the link to a node session for the next flush.
    fn mark_dirty(&mut self, session: NodeSession) {
        if let Some(link) = self.peers.get_mut(&session).and_then(|peer| peer.link.as_mut())
            && !std::mem::replace(&mut link.dirty, true)
        {
            self.dirty.push(session);
        }
    }

    /// Queues bytes on a connection.
    fn send(&mut self, conn: ConnId, bytes: Bytes, out: &mut Actions) {
        if let Some(entry) = self.conns.get_mut(&conn) {
            self.bytes_out += entry.send(conn, bytes, out);
        }
    }

    /// Replaces the configuration before the first input.
    pub(crate) fn configure(&mut self, config: Arc<Config>) {
        self.config = config;
    }

    fn report(&self, event: Event, out: &mut Actions) {
        out.log(event);
    }

    /// Closes a connection in any phase.
    fn close_conn(&mut self, now: Time, conn: ConnId, why: LinkEnd, mode: CloseMode, out: &mut Actions) {
        let Some(mut entry) = self.conns.remove(&conn) else { return };
        self.timers.set(&mut entry.timer, Timer::Conn(conn), None);
        match mode {
            CloseMode::AlreadyClosed => {}
            CloseMode::Immediate => out.emit(Effect::Close { conn }),
            CloseMode::Graceful => self.linger(now, conn, &entry, out),
            CloseMode::Reject(fault) => {
                let mut buffer = BytesMut::new();
                frame::put(&mut buffer, REFUSE, &[fault.code()]);
                self.bytes_out += entry.send(conn, buffer.freeze(), out);
                self.linger(now, conn, &entry, out);
            }
        }
        match entry.phase {
            Phase::Handshaking(_) if self.retry_with_next_secret(&entry, &why) => {}
            Phase::Handshaking(_) => {
                self.log_rejection(now, &entry, &why, out);
                self.on_handshake_closed(now, &entry, why);
            }
            Phase::Up(session) => self.on_link_down(now, session, &why, out),
            Phase::Closing => {}
        }
    }

    /// Shuts down the sending side and lingers, so that the peer can read the last frames.
    fn linger(&mut self, now: Time, conn: ConnId, entry: &Conn, out: &mut Actions) {
        out.emit(Effect::Finish { conn });
        let mut closing = Conn {
            from: entry.from,
            dial: None,
            since: now,
            phase: Phase::Closing,
            frames: Default::default(),
            timer: None,
            unsent: entry.unsent,
        };
        self.timers.set(&mut closing.timer, Timer::Conn(conn), Some(now + self.config.discard_timeout));
        self.conns.insert(conn, closing);
    }

    /// Counts and logs a handshake that failed because of a fault on either side.
    fn log_rejection(&mut self, now: Time, entry: &Conn, why: &LinkEnd, out: &mut Actions) {
        if !why.is_fault() {
            return;
        }
        self.faults += 1;
        let from = entry.from;
        // Inbound connections have an ephemeral source port, so only the IP address identifies the peer.
        let who = if entry.dial.is_some() { from } else { SocketAddr::new(from.ip(), 0) };
        if let Some(others) = self.rejections.admit(now, who, why) {
            self.report(Event::LinkRefused { from, why: why.to_string(), others }, out);
        }
    }

    /// Cleans up after an established link has closed, and schedules a redial.
    fn on_link_down(&mut self, now: Time, session: NodeSession, why: &LinkEnd, out: &mut Actions) {
        self.faults += u64::from(why.is_fault());
        let Some(peer) = self.peers.get_mut(&session) else { return };
        let Some(link) = peer.link.take() else { return };
        peer.unlinked_at = Some(now);
        if let Some(expected) = peer.expected.as_mut().filter(|_| now.since(link.since) >= dials::REDIAL.max) {
            expected.reset_backoff();
        }
        let node = peer.introduction.as_ref().map_or(NodeId(0), |introduction| introduction.node);
        let idle = peer.is_idle();
        if idle {
            self.peers.remove(&session);
        }
        self.report(Event::LinkDown { node, session, why: why.to_string() }, out);
        self.events.push_back(LinkEvent::Down { session });
        self.redial(now, session);
    }
}
