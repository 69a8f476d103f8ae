//! The receiving side of the links between cluster nodes: splits a connection's bytes into frames, and handles each kind of frame.

use bytes::Bytes;

use super::frame::{ACK, BEST_EFFORT, INTRODUCTION, PART, PING, PONG, REFUSE, RELIABLE, START, URGENT};
use super::state::Phase;
use super::{CloseMode, Introduction, LinkEnd, LinkEvent, LinkFault, PeerLinks, hello};
use crate::base::id::{ConnId, NodeSession};
use crate::base::time::Time;
use crate::codec::compact::Reader;
use crate::effect::Actions;
use crate::peer_message::LinkMessage;
use crate::telemetry::undecodable::Undecodable;

impl PeerLinks {
    /// Handles bytes received on a connection.
    pub fn received(&mut self, now: Time, conn: ConnId, bytes: &[u8], out: &mut Actions) {
        let Some(entry) = self.conns.get_mut(&conn).filter(|entry| !matches!(entry.phase, Phase::Closing)) else {
            return;
        };
        entry.frames.push(bytes);
        self.bytes_in += bytes.len() as u64;
        if let Phase::Up(session) = entry.phase
            && let Some(link) = self.peers.get_mut(&session).and_then(|peer| peer.link.as_mut())
        {
            link.received_at = now;
            link.traffic.bytes_in += bytes.len() as u64;
        }
        loop {
            match self.next_frame(now, conn, out) {
                Ok(true) => {}
                Ok(false) => break,
                Err(fault) => return self.close_conn(now, conn, LinkEnd::Fault(fault), CloseMode::Reject(fault), out),
            }
        }
        if let Some(entry) = self.conns.get_mut(&conn) {
            entry.frames.shrink();
        }
    }

    /// Returns the malformed frame, if any, that made the last call of `received` close a link although its checksum was valid.
    #[inline]
    pub(crate) fn take_undecodable(&mut self) -> Option<Undecodable> {
        self.undecodable.take()
    }

    /// Handles the next frame. Returns false if no complete frame is buffered.
    fn next_frame(&mut self, now: Time, conn: ConnId, out: &mut Actions) -> Result<bool, LinkFault> {
        let Some(entry) = self.conns.get_mut(&conn) else { return Ok(false) };
        match entry.phase {
            Phase::Handshaking(_) => {
                let Some((kind, body)) = entry.frames.next(hello::FRAME_BYTES_MAX)? else { return Ok(false) };
                self.on_handshake_frame(now, conn, kind, body, out)?;
            }
            Phase::Up(session) => {
                let Some(peer) = self.peers.get_mut(&session) else { return Ok(false) };
                let limit = peer.link.as_ref().map_or(0, |link| link.frame_bytes_max);
                let Some((kind, body)) = entry.frames.next(limit)? else { return Ok(false) };
                if kind == REFUSE {
                    let why = LinkFault::from_code(body.first().copied().unwrap_or_default());
                    self.close_conn(now, conn, LinkEnd::Refused(why), CloseMode::Immediate, out);
                    return Ok(false);
                }
                let length = body.len();
                if let Err(fault) = self.on_frame(now, session, kind, body) {
                    if fault == LinkFault::Malformed {
                        self.undecodable = Some(Undecodable::frame(session, kind, length));
                    }
                    return Err(fault);
                }
            }
            Phase::Closing => return Ok(false),
        }
        Ok(true)
    }

    /// Handles a frame on an established link.
    pub(super) fn on_frame(&mut self, now: Time, session: NodeSession, kind: u8, body: Bytes) -> Result<(), LinkFault> {
        let Some(peer) = self.peers.get_mut(&session) else { return Ok(()) };
        let Some(link) = &mut peer.link else { return Ok(()) };
        match kind {
            RELIABLE | PART | URGENT | START | ACK if link.muted => return Ok(()),
            RELIABLE => {
                link.traffic.messages_in += 1;
                let reliable = peer.reliable.as_mut().ok_or(LinkFault::OutOfTurn)?;
                if let Some(message) = reliable.inbox.take(now, body)? {
                    self.events.push_back(LinkEvent::Message(session, message));
                }
            }
            PART => return self.on_part(now, session, &body),
            URGENT => {
                link.traffic.messages_in += 1;
                let message = LinkMessage::decode(body, now).ok_or(LinkFault::Malformed)?;
                self.events.push_back(LinkEvent::Message(session, message));
                return Ok(());
            }
            BEST_EFFORT => {
                link.traffic.messages_in += 1;
                self.events.push_back(LinkEvent::Post(session, body));
                return Ok(());
            }
            START => peer.start(number(body)?)?,
            ACK => {
                let number = number(body)?;
                peer.reliable.as_mut().ok_or(LinkFault::OutOfTurn)?.queue.acknowledged(number)?;
                return Ok(());
            }
            PING => link.on_ping(number(body)?),
            PONG => {
                link.on_pong(now, number(body)?);
                if !peer.reliable.as_ref().is_some_and(|reliable| reliable.queue.is_waiting()) {
                    return Ok(());
                }
            }
            INTRODUCTION => return self.on_introduction(session, body),
            _ => return Err(LinkFault::OutOfTurn),
        }
        // The frame needs a response, or has opened the window for more reliable messages.
        self.mark_dirty(session);
        Ok(())
    }

    /// Buffers a `PART` frame, and handles each message that it completes.
    fn on_part(&mut self, now: Time, session: NodeSession, mut bytes: &[u8]) -> Result<(), LinkFault> {
        while let Some(link) = self.peers.get_mut(&session).and_then(|peer| peer.link.as_mut()) {
            link.parts.push(std::mem::take(&mut bytes));
            match link.parts.next(link.frame_bytes_max)? {
                Some((RELIABLE, body)) => self.on_frame(now, session, RELIABLE, body)?,
                Some(_) => return Err(LinkFault::OutOfTurn),
                None => {
                    link.parts.shrink();
                    break;
                }
            }
        }
        Ok(())
    }

    /// Handles updated node information from a peer. Its node id, session and id length must not change.
    fn on_introduction(&mut self, session: NodeSession, body: Bytes) -> Result<(), LinkFault> {
        let new = Introduction::read(&mut Reader::new(body)).ok_or(LinkFault::Malformed)?;
        let Some(known) = self.peers.get_mut(&session).and_then(|peer| peer.introduction.as_mut()) else {
            return Ok(());
        };
        if (new.node, new.session, new.id_length) != (known.node, known.session, known.id_length) {
            return Err(LinkFault::Malformed);
        }
        *known = new.clone();
        self.events.push_back(LinkEvent::Reintroduced { session, introduction: new });
        Ok(())
    }
}

/// Reads a frame that holds one number.
fn number(body: Bytes) -> Result<u64, LinkFault> {
    let mut reader = Reader::new(body);
    let number = reader.number();
    reader.end(number).flatten().ok_or(LinkFault::Malformed)
}
