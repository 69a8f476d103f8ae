//! The state of the connections between cluster nodes, and the order in which their frames are sent.
//!
//! A `Conn` is one socket. It becomes the `Link` to a peer when its handshake succeeds. A `Peer` outlives its links, and keeps the
//! *reliable* messages, which are resent after a reconnect. *Best-effort* messages, or *posts*, overtake them and may be lost.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::{Bytes, BytesMut};

use super::dials::{Attempt, ExpectedPeer};
use super::fault::LinkFault;
use super::frame::{self, ACK, Batch, Decoder, INTRODUCTION, PING, PONG, START, URGENT};
use super::hello::{Handshake, Introduction, PeerHello};
use super::reliable::{Inbox, SendQueue};
use super::window::Window;
use crate::base::id::{ConnId, DialId};
use crate::base::time::Time;
use crate::effect::{Actions, Effect};
use crate::peer_message::LinkMessage;
use crate::settings::Config;

/// No more reliable messages are queued on a connection with this many unsent bytes, so that best-effort messages do
/// not wait long behind them.
pub(super) const SOCKET_BYTES_MAX: usize = 256 << 10;
/// Best-effort messages are dropped, as if the link were down, while a connection has more unsent bytes than this.
const POSTS_BYTES_MAX: usize = 16 << 20;
/// How long an acknowledgement may be delayed if there is nothing else to send.
const ACK_DELAY: Duration = Duration::from_millis(20);
/// Reliable messages in flight may delay a heartbeat by the election timeout divided by this.
const DELAYS_PER_ELECTION_TIMEOUT: u32 = 10;

/// The phase of a connection.
#[derive(Debug)]
pub(super) enum Phase {
    /// The handshake is in progress.
    Handshaking(Box<Handshake>),
    /// The connection is the link to this node session.
    Up(crate::base::id::NodeSession),
    /// The connection is closing: all output is queued, and input is discarded.
    Closing,
}

/// One connection between nodes, inbound or outbound.
#[derive(Debug)]
pub(super) struct Conn {
    pub(super) from: SocketAddr,
    /// The dial that opened the connection. `None` if it is inbound.
    pub(super) dial: Option<(DialId, Attempt)>,
    pub(super) since: Time,
    pub(super) phase: Phase,
    pub(super) frames: Decoder,
    /// The deadline of its timer, which is also its key in the timer queue.
    pub(super) timer: Option<Time>,
    /// Bytes that are queued and not yet written.
    pub(super) unsent: usize,
}

impl Conn {
    /// Queues bytes, and returns their length.
    pub(super) fn send(&mut self, conn: ConnId, bytes: Bytes, out: &mut Actions) -> u64 {
        let length = bytes.len();
        if length > 0 {
            self.unsent = self.unsent.saturating_add(length);
            out.emit(Effect::Send { conn, bytes });
        }
        length as u64
    }
}

/// The reliable delivery state for one peer, in both directions.
#[derive(Debug, Default)]
pub(super) struct Reliable {
    pub(super) queue: SendQueue,
    pub(super) inbox: Inbox,
}

/// The traffic counters of a link.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Traffic {
    pub(super) bytes_in: u64,
    pub(super) bytes_out: u64,
    pub(super) messages_in: u64,
    pub(super) messages_out: u64,
}

/// A link that is up.
#[derive(Debug)]
pub(super) struct Link {
    pub(super) conn: ConnId,
    pub(super) from: SocketAddr,
    /// The link's serial, assigned by the node with the higher session id.
    pub(super) serial: u64,
    pub(super) since: Time,
    pub(super) version: u8,
    /// The longest frame that is accepted.
    pub(super) frame_bytes_max: usize,
    pub(super) received_at: Time,
    pub(super) ping_at: Time,
    pub(super) traffic: Traffic,
    pub(super) round_trip: Option<Duration>,
    /// Whether the peer's session has ended. If so, no reliable messages are sent to it or accepted from it.
    pub(super) muted: bool,
    /// Reassembles the messages that arrive in `PART` frames.
    pub(super) parts: Decoder,
    window: Window,
    last_ping: u64,
    /// Frames other than reliable messages, to be sent by the next flush.
    control: Batch,
    /// The sequence number for this connection's `START` frame, until that is sent.
    start: Option<u64>,
    pong: Option<u64>,
    ping_due: bool,
    /// Whether this node's updated introduction must be sent to the peer.
    pub(super) introduction_due: bool,
    /// Whether it is in the list of links to flush.
    pub(super) dirty: bool,
}

impl Link {
    pub(super) fn new(
        now: Time,
        conn: ConnId,
        from: SocketAddr,
        serial: u64,
        theirs: &PeerHello,
        limit: usize,
        config: &Config,
    ) -> Self {
        Link {
            conn,
            from,
            serial,
            since: now,
            version: theirs.version,
            frame_bytes_max: limit,
            received_at: now,
            ping_at: now,
            traffic: Traffic::default(),
            round_trip: None,
            muted: false,
            parts: Decoder::nested(),
            window: Window::new(config.election_timeout_min / DELAYS_PER_ELECTION_TIMEOUT),
            last_ping: 0,
            control: Batch::default(),
            start: None,
            pong: None,
            ping_due: false,
            introduction_due: false,
            dirty: false,
        }
    }

    fn can_send_reliable(&self, conn: &Conn) -> bool {
        conn.unsent < SOCKET_BYTES_MAX && self.window.is_open()
    }

    /// Adds a ping, and returns its stamp. Stamps increase, so that a pong identifies its ping.
    fn put_ping(&mut self, now: Time) -> u64 {
        self.last_ping = now.as_nanos().max(self.last_ping + 1);
        frame::put_numbers(&mut self.control.tail, PING, &[self.last_ping]);
        self.last_ping
    }

    /// Counts sent bytes towards the window, and sends a probe (a ping that measures delivery) if one is due. Returns all bytes sent.
    fn on_reliable_sent(&mut self, now: Time, bytes: u64, conn: &mut Conn, out: &mut Actions) -> u64 {
        self.window.on_sent(bytes);
        if !self.window.wants_probe() {
            return bytes;
        }
        let stamp = self.put_ping(now);
        self.window.on_probe(stamp);
        bytes + conn.send(self.conn, self.control.tail.split().freeze(), out)
    }

    /// Handles a ping. Only the latest one gets a pong, so that a peer cannot make this node queue pongs without limit.
    pub(super) fn on_ping(&mut self, stamp: u64) {
        self.pong = Some(stamp);
    }

    pub(super) fn shortest_round_trip(&self) -> Option<Duration> {
        self.window.shortest_round_trip()
    }

    /// Handles the pong for the ping that was sent at `stamp`.
    pub(super) fn on_pong(&mut self, now: Time, stamp: u64) {
        let sample = now.since(Time::from_nanos(stamp));
        self.round_trip = Some(self.round_trip.map_or(sample, |known| (known * 7 + sample) / 8));
        self.window.on_pong(now, stamp);
    }

    /// Adds the pending control frames: introduction, ping and pong. Call it only while the connection has room.
    fn put_control_frames(&mut self, now: Time, ours: &Introduction) {
        if std::mem::take(&mut self.introduction_due) {
            let mut body = BytesMut::new();
            ours.put(&mut body);
            frame::put(&mut self.control.tail, INTRODUCTION, &body);
        }
        if std::mem::take(&mut self.ping_due) {
            self.put_ping(now);
        }
        if let Some(stamp) = self.pong.take() {
            frame::put_numbers(&mut self.control.tail, PONG, &[stamp]);
        }
    }
}

/// The state for one remote node session.
#[derive(Debug, Default)]
pub(super) struct Peer {
    /// The information that the peer advertises. `None` if it has never been linked.
    pub(super) introduction: Option<Introduction>,
    pub(super) link: Option<Link>,
    /// When its last link ended.
    pub(super) unlinked_at: Option<Time>,
    /// `None` until either node sends a reliable message.
    pub(super) reliable: Option<Reliable>,
    pub(super) expected: Option<ExpectedPeer>,
}

impl Peer {
    /// Returns whether the entry holds no state that is needed, so that it can be removed.
    pub(super) fn is_idle(&self) -> bool {
        !self.is_wanted() && self.reliable.is_none()
    }

    /// Returns whether the session is linked, or is being dialed.
    pub(super) fn is_wanted(&self) -> bool {
        self.link.is_some() || self.expected.is_some()
    }

    /// Queues a reliable message. Returns false if it cannot be encoded or is too long.
    pub(super) fn write(&mut self, now: Time, message: &LinkMessage, limit: usize) -> bool {
        if self.reliable.is_none() {
            self.init_reliable(Reliable::default());
        }
        let put = self.reliable.as_mut().is_some_and(|reliable| reliable.queue.put(now, message, limit));
        if let Some(link) = self.link.as_mut().filter(|_| put) {
            link.traffic.messages_out += 1;
        }
        put
    }

    /// Queues a best-effort message. Returns false if the link is down or full.
    pub(super) fn post(&mut self, unsent: usize, bytes: &Bytes) -> bool {
        self.put_ahead(unsent, frame::BEST_EFFORT, bytes)
    }

    /// Queues a message that overtakes the send queue. Returns false if the link is down, full or muted.
    pub(super) fn put_urgent(&mut self, now: Time, unsent: usize, message: &LinkMessage) -> bool {
        let link = self.link.as_ref().filter(|link| !link.muted);
        let mut body = BytesMut::new();
        let Some(payload) = link.and_then(|_| message.encode(now, &mut body)) else { return false };
        for piece in payload.pieces() {
            body.extend_from_slice(piece);
        }
        self.put_ahead(unsent, URGENT, &body.freeze())
    }

    fn put_ahead(&mut self, unsent: usize, kind: u8, bytes: &Bytes) -> bool {
        let Some(link) = &mut self.link else { return false };
        if unsent.saturating_add(link.control.len()) > POSTS_BYTES_MAX {
            return false;
        }
        link.control.put(kind, bytes);
        link.traffic.messages_out += 1;
        true
    }

    /// Resumes reliable delivery on a new link, whose peer has received all messages up to `delivered`.
    pub(super) fn resume(&mut self, delivered: u64) -> Result<(), LinkFault> {
        let Some(link) = self.link.as_mut().filter(|link| !link.muted) else { return Ok(()) };
        match &mut self.reliable {
            Some(reliable) => {
                reliable.inbox.reconnected();
                link.start = Some(reliable.queue.resume(delivered)?);
                Ok(())
            }
            None if delivered > 0 => Err(LinkFault::Miscounted),
            None => Ok(()),
        }
    }

    /// Handles the peer's `START` frame.
    pub(super) fn start(&mut self, number: u64) -> Result<(), LinkFault> {
        match &mut self.reliable {
            Some(reliable) => reliable.inbox.start(number),
            None => {
                let mut reliable = Reliable::default();
                reliable.inbox.start(number)?;
                self.init_reliable(reliable);
                Ok(())
            }
        }
    }

    /// Creates the reliable delivery state. A node that has this state sends `START`, even if it has only received so
    /// far.
    fn init_reliable(&mut self, reliable: Reliable) {
        self.reliable = Some(reliable);
        if let Some(link) = &mut self.link {
            link.start = Some(1);
        }
    }

    /// Handles the link's timer: schedules a ping if one is due.
    pub(super) fn on_timer(&mut self, now: Time, heartbeat: Duration) {
        if let Some(link) = self.link.as_mut().filter(|link| link.ping_at <= now) {
            link.ping_due = true;
            link.ping_at = now + heartbeat;
        }
    }

    /// Returns the earliest of the next ping, the delayed acknowledgement and the silence timeout.
    pub(super) fn deadline(&self, silence_max: Duration) -> Option<Time> {
        let link = self.link.as_ref()?;
        let ack = self.reliable.as_ref().and_then(|reliable| reliable.inbox.ack_at).unwrap_or(Time::MAX);
        Some(link.ping_at.min(link.received_at + silence_max).min(ack))
    }

    /// Queues as much pending output as the connection and the window allow. Returns the number of bytes.
    pub(super) fn flush(&mut self, now: Time, conn: &mut Conn, ours: &Introduction, out: &mut Actions) -> u64 {
        let Some(link) = &mut self.link else { return 0 };
        link.dirty = false;
        let (id, mut sent) = (link.conn, 0);
        let mut reliable = self.reliable.as_mut().filter(|_| !link.muted);
        let mut starts = false;
        if conn.unsent < SOCKET_BYTES_MAX {
            if let Some(number) = link.start.take() {
                frame::put_numbers(&mut link.control.tail, START, &[number]);
                starts = true;
            }
            link.put_control_frames(now, ours);
            if let Some(reliable) = reliable.as_mut().filter(|reliable| reliable.inbox.has_unacked()) {
                if link.control.len() > 0 || reliable.queue.is_waiting() || reliable.inbox.is_ack_due(now) {
                    frame::put_numbers(&mut link.control.tail, ACK, &[reliable.inbox.acknowledge()]);
                } else {
                    reliable.inbox.ack_at.get_or_insert(now + ACK_DELAY);
                }
            }
        }
        for piece in link.control.take_done() {
            sent += conn.send(id, piece, out);
        }
        // Control frames are appended to the buffer of the reliable messages, unless they include `START`, which must
        // come first.
        let together = reliable.as_mut().filter(|_| !starts && link.can_send_reliable(conn));
        if let Some(whole) = together.and_then(|reliable| reliable.queue.next_with(&link.control.tail)) {
            link.control.tail.clear();
            let bytes = conn.send(id, whole, out);
            sent += link.on_reliable_sent(now, bytes, conn, out);
        }
        sent += conn.send(id, link.control.tail.split().freeze(), out);
        // The window may have shrunk so far that the bytes since the last probe now require one.
        sent += link.on_reliable_sent(now, 0, conn, out);
        let part_bytes = link.window.part_bytes();
        while link.can_send_reliable(conn)
            && let Some((frames, payload)) = reliable.as_mut().and_then(|reliable| reliable.queue.next(part_bytes))
        {
            let bytes = conn.send(id, frames, out) + conn.send(id, payload, out);
            sent += link.on_reliable_sent(now, bytes, conn, out);
        }
        link.traffic.bytes_out += sent;
        sent
    }
}
