//! Link establishment: runs the handshake on a new connection and decides whether it becomes the link.
//!
//! Two nodes may dial each other simultaneously, and one may redial while the other still considers the old connection
//! alive. So only the node with the higher session id decides which connection is the link. The other node sends
//! `OFFER` on each authenticated connection, with the serial of its current link. The deciding node accepts the
//! connection with `READY` or rejects it. Links have increasing serials, so that a late `READY` has no effect.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::{Bytes, BytesMut};

use super::dials::{Attempt, Purpose};
use super::fault::{LinkEnd, LinkFault};
use super::frame::{self, OFFER, READY, REFUSE};
use super::hello::{Handshake, Introduction, Role};
use super::state::{Conn, Link, Phase};
use super::{CloseMode, FRAME_BYTES_CAP, LinkEvent, NODES_MAX, PeerLinks, Timer};
use crate::base::id::{ConnId, DialId, NodeId, NodeSession};
use crate::base::time::Time;
use crate::codec::compact::Reader;
use crate::effect::{Actions, Effect};
use crate::telemetry::event::Event;

/// An offer this soon after a link came up is treated as a simultaneous dial, and the existing link is kept.
const SIMULTANEOUS_DIAL_WINDOW: Duration = Duration::from_millis(500);
/// A session that has had no link for this long is older than one that links now, however late that handshake is.
const EARLIER_SESSION_AGE: Duration = Duration::from_secs(60);

impl PeerLinks {
    /// Starts the handshake on a connection that was accepted on the cluster port, or that resulted from `dial`.
    pub fn linked(&mut self, now: Time, conn: ConnId, from: SocketAddr, dial: Option<DialId>, out: &mut Actions) {
        let dialed = dial.and_then(|dial| Some((dial, self.dials.remove(&dial)?)));
        if dial.is_some() && dialed.is_none() {
            // The dial is no longer pending.
            out.emit(Effect::Close { conn });
            return;
        }
        if dialed.is_none() {
            self.evict_unauthenticated(now, out);
        }
        if let Some((_, Attempt { purpose: Purpose::Link(session), .. })) = dialed {
            self.set_busy(session, true);
        }
        let role = if dialed.is_some() { Role::Dialer } else { Role::Acceptor };
        let (mut nonce, mut hello) = ([0; 32], BytesMut::new());
        self.random.fill(&mut nonce);
        let limit = self.frame_bytes_max as u64;
        let handshake = Handshake::new(role, self.versions, self.introduction.clone(), limit, nonce, &mut hello);
        let phase = Phase::Handshaking(Box::new(handshake));
        let mut entry =
            Conn { from, dial: dialed, since: now, phase, frames: Default::default(), timer: None, unsent: 0 };
        // A dialed node that does not respond gets a shorter timeout, so that the next attempt can start soon.
        let timeout = if entry.dial.is_some() { self.config.election_timeout_min } else { Duration::MAX };
        let end = now + self.config.handshake_timeout.min(timeout);
        self.timers.set(&mut entry.timer, Timer::Conn(conn), Some(end));
        self.bytes_out += entry.send(conn, hello.freeze(), out);
        self.conns.insert(conn, entry);
    }

    /// Closes the oldest unauthenticated connection if their limit is reached, so that they cannot lock out real nodes.
    fn evict_unauthenticated(&mut self, now: Time, out: &mut Actions) {
        let unauthenticated = || self.conns.iter().filter(|(_, entry)| entry.is_unauthenticated());
        if unauthenticated().count() < self.config.unproven_links_max.max(1) {
            return;
        }
        if let Some((oldest, _)) = unauthenticated().min_by_key(|(_, entry)| entry.since) {
            self.close_conn(now, *oldest, LinkEnd::Fault(LinkFault::Crowded), CloseMode::Immediate, out);
        }
    }

    /// Handles a frame on a connection that is not a link yet.
    pub(super) fn on_handshake_frame(
        &mut self,
        now: Time,
        conn: ConnId,
        kind: u8,
        body: Bytes,
        out: &mut Actions,
    ) -> Result<(), LinkFault> {
        let Some(entry) = self.conns.get_mut(&conn) else { return Ok(()) };
        let Phase::Handshaking(handshake) = &mut entry.phase else { return Ok(()) };
        if kind == REFUSE {
            let why = LinkFault::from_code(body.first().copied().unwrap_or_default());
            self.close_conn(now, conn, LinkEnd::Refused(why), CloseMode::Immediate, out);
            return Ok(());
        }
        let Some(theirs) = handshake.authenticated_peer() else {
            let mut buffer = BytesMut::new();
            let from = entry.dial.as_ref().map_or(0, |(_, attempt)| attempt.secret);
            let authenticated =
                handshake.on_frame(kind, body, self.secrets.get(from..).unwrap_or_default(), &mut buffer)?;
            self.bytes_out += entry.send(conn, buffer.freeze(), out);
            if authenticated {
                self.on_authenticated(now, conn, out);
            }
            return Ok(());
        };
        let (session, ours) = (theirs.introduction.session, handshake.ours().session);
        let mut reader = Reader::new(body);
        let numbers = reader.number().zip(reader.number());
        match kind {
            OFFER if session < ours => {
                let (delivered, current_serial) = reader.end(numbers).flatten().ok_or(LinkFault::Malformed)?;
                self.on_offer(now, conn, session, delivered, current_serial, out)
            }
            READY if session > ours => {
                let (delivered, serial) = reader.end(numbers).flatten().ok_or(LinkFault::Malformed)?;
                if self.link(session).is_some_and(|link| link.serial >= serial) {
                    return Err(LinkFault::Superfluous);
                }
                self.bring_up(now, conn, session, serial, delivered, out)
            }
            _ => Err(LinkFault::OutOfTurn),
        }
    }

    /// Continues after the peer is authenticated. The node with the lower session id offers the connection.
    fn on_authenticated(&mut self, now: Time, conn: ConnId, out: &mut Actions) {
        let Some(entry) = self.conns.get(&conn) else { return };
        let Phase::Handshaking(handshake) = &entry.phase else { return };
        let Some(theirs) = handshake.authenticated_peer() else { return };
        let session = theirs.introduction.session;
        if session == self.introduction.session {
            // This node has dialed itself. The dialing end knows the dial's purpose, so it closes the connection.
            if entry.dial.is_some() {
                self.close_conn(now, conn, LinkEnd::Fault(LinkFault::Oneself), CloseMode::Immediate, out);
            }
        } else if session > self.introduction.session {
            let delivered = self.delivered(session);
            let current_serial = self.link(session).map_or(0, |link| link.serial);
            let mut buffer = BytesMut::new();
            frame::put_numbers(&mut buffer, OFFER, &[delivered, current_serial]);
            self.send(conn, buffer.freeze(), out);
        }
    }

    /// Handles an `OFFER` from the node with the lower session id. That node has received the reliable messages up to
    /// `delivered`, and `current_serial` is the serial of its current link, or 0 if it has none.
    fn on_offer(
        &mut self,
        now: Time,
        conn: ConnId,
        session: NodeSession,
        delivered: u64,
        current_serial: u64,
        out: &mut Actions,
    ) -> Result<(), LinkFault> {
        if let Some(link) = self.link(session)
            && (current_serial == link.serial || now.since(link.since) < SIMULTANEOUS_DIAL_WINDOW)
        {
            return Err(LinkFault::Superfluous);
        }
        self.last_serial += 1;
        let mut buffer = BytesMut::new();
        frame::put_numbers(&mut buffer, READY, &[self.delivered(session), self.last_serial]);
        let serial = self.last_serial;
        self.bring_up(now, conn, session, serial, delivered, out)?;
        // `READY` precedes all other frames on the link, because those are only queued by the next flush.
        self.send(conn, buffer.freeze(), out);
        Ok(())
    }

    /// Makes a connection the link, and closes the previous one.
    fn bring_up(
        &mut self,
        now: Time,
        conn: ConnId,
        session: NodeSession,
        serial: u64,
        delivered: u64,
        out: &mut Actions,
    ) -> Result<(), LinkFault> {
        if self.peers.len() >= NODES_MAX && !self.peers.contains_key(&session) {
            return Err(LinkFault::Full);
        }
        if let Some(old) = self.link(session).map(|link| link.conn) {
            self.close_conn(now, old, LinkEnd::Replaced, CloseMode::Immediate, out);
        }
        let Some(entry) = self.conns.get_mut(&conn) else { return Ok(()) };
        let Phase::Handshaking(handshake) = &entry.phase else { return Ok(()) };
        let Some(theirs) = handshake.authenticated_peer() else { return Err(LinkFault::OutOfTurn) };
        let limit = usize::try_from(theirs.frame_bytes_max).unwrap_or(usize::MAX).min(FRAME_BYTES_CAP);
        let mut link = Link::new(now, conn, entry.from, serial, theirs, limit.max(self.frame_bytes_max), &self.config);
        link.muted = self.ended.contains(session);
        link.introduction_due = *handshake.ours() != self.introduction;
        let introduction = theirs.introduction.clone();
        let from = entry.from;
        let version = link.version;
        let peer = self.peers.entry(session).or_default();
        peer.link = Some(link);
        if let Err(fault) = peer.resume(delivered) {
            peer.link = None;
            return Err(fault);
        }
        peer.introduction = Some(introduction.clone());
        if let Some(expected) = &mut peer.expected {
            self.timers.set(&mut expected.timer, Timer::Dial(session), None);
        }
        entry.phase = Phase::Up(session);
        let dial = entry.dial.take();
        self.forget_earlier_sessions(now, introduction.node);
        self.mark_dirty(session);
        self.report(Event::LinkUp { node: introduction.node, session, address: from, version }, out);
        self.events.push_back(LinkEvent::Up { session, introduction: introduction.clone(), from, version });
        self.complete_dial(now, dial, introduction, from);
        Ok(())
    }

    /// Forgets the long-unlinked sessions of a node that has just linked. The cluster never reports the end of a session that crashed
    /// before it became live, so a node that keeps crashing would otherwise fill the table of peers.
    fn forget_earlier_sessions(&mut self, now: Time, node: NodeId) {
        self.peers.retain(|_, peer| {
            let is_same_node = peer.introduction.as_ref().is_some_and(|introduction| introduction.node == node);
            let is_earlier = peer.unlinked_at.is_some_and(|at| now.since(at) >= EARLIER_SESSION_AGE);
            peer.is_wanted() || !(is_same_node && is_earlier)
        });
    }

    /// Completes a dial that reached a node which is linked, is about to be, or is this node itself.
    fn complete_dial(
        &mut self,
        now: Time,
        dial: Option<(DialId, Attempt)>,
        introduction: Introduction,
        from: SocketAddr,
    ) {
        let session = introduction.session;
        match dial.map(|(dial, attempt)| (dial, attempt.purpose)) {
            Some((dial, Purpose::Discover)) => {
                self.events.push_back(LinkEvent::Met { dial, session, introduction, from })
            }
            Some((_, Purpose::Link(expected))) => {
                self.end_attempt(now, expected);
                if expected != session && self.link(session).is_some() {
                    self.events.push_back(LinkEvent::Succeeded { session: expected, introduction, from });
                }
            }
            None => {}
        }
    }

    /// Completes the dial, if any, of a connection that closed during the handshake.
    pub(super) fn on_handshake_closed(&mut self, now: Time, entry: &Conn, why: LinkEnd) {
        let Phase::Handshaking(handshake) = &entry.phase else { return };
        // The dial still succeeded if another connection is the link, or if this node dialed itself.
        let known = matches!(
            why,
            LinkEnd::Fault(LinkFault::Superfluous | LinkFault::Oneself) | LinkEnd::Refused(LinkFault::Superfluous)
        );
        if let Some(theirs) = handshake.authenticated_peer().filter(|_| known) {
            return self.complete_dial(now, entry.dial.clone(), theirs.introduction.clone(), entry.from);
        }
        match entry.dial.as_ref().map(|(dial, attempt)| (*dial, attempt.purpose)) {
            Some((dial, Purpose::Discover)) => self.events.push_back(LinkEvent::Unmet { dial, why }),
            Some((_, Purpose::Link(session))) => self.end_attempt(now, session),
            None => {}
        }
    }

    /// Ends a dial attempt for a node session. Schedules another if there is still no link.
    pub(super) fn end_attempt(&mut self, now: Time, session: NodeSession) {
        self.set_busy(session, false);
        self.redial(now, session);
    }

    /// Schedules a redial with backoff, if the node session is expected and has neither a link nor an attempt in
    /// progress.
    pub(super) fn redial(&mut self, now: Time, session: NodeSession) {
        let Some(peer) = self.peers.get_mut(&session).filter(|peer| peer.link.is_none()) else { return };
        if let Some(expected) = peer.expected.as_mut().filter(|expected| !expected.busy) {
            let at = expected.next_at(now, &mut self.random);
            self.timers.set(&mut expected.timer, Timer::Dial(session), Some(at));
        }
    }

    /// Returns the sequence number of the last reliable message delivered from a node session.
    fn delivered(&self, session: NodeSession) -> u64 {
        self.peers
            .get(&session)
            .and_then(|peer| peer.reliable.as_ref())
            .map_or(0, |reliable| reliable.inbox.delivered())
    }

    /// Records whether a dial attempt for a node session is in progress.
    fn set_busy(&mut self, session: NodeSession, busy: bool) {
        if let Some(expected) = self.peers.get_mut(&session).and_then(|peer| peer.expected.as_mut()) {
            expected.busy = busy;
        }
    }
}

impl Conn {
    /// Returns whether the connection counts towards the limit on unauthenticated connections: it is inbound and not
    /// authenticated yet, or it is closing.
    fn is_unauthenticated(&self) -> bool {
        match &self.phase {
            Phase::Handshaking(handshake) => self.dial.is_none() && handshake.authenticated_peer().is_none(),
            Phase::Up(_) => false,
            Phase::Closing => true,
        }
    }
}
