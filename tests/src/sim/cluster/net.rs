//! Simulated TCP connections, each with two ends and one pipe per direction.
//!
//! A pipe preserves order, and loses data only when the connection breaks. During a partition, sent data waits as if TCP were
//! retransmitting it, and neither end is notified. An end belongs to a shard or to a client.

use std::collections::VecDeque;

use wrs_core::id::ConnId;
use wrs_core::wire::backlog::Backlog;
use wrs_core::wire::line::Line;

/// A unit of data in flight.
#[derive(Debug)]
pub enum Chunk {
    /// Bytes.
    Data(Vec<u8>),
    /// The end of the stream.
    Fin,
    /// A connection reset.
    Reset,
}

/// One direction of a connection.
#[derive(Debug)]
pub struct Pipe {
    /// The chunks in flight, oldest first.
    pub in_flight: VecDeque<Chunk>,
    /// The number of bytes in `in_flight`.
    pub in_flight_bytes: usize,
    /// How many of the oldest chunks have their arrival scheduled.
    pub scheduled: usize,
    /// Whether further chunks wait for the network to heal.
    pub stalled: bool,
    /// Whether further chunks are lost although the network works, as after a firewall has forgotten the connection.
    pub is_dropped: bool,
    /// When the newest chunk arrives, in true time.
    pub last_arrival_at: u64,
    /// The maximum number of bytes that are in flight or unread.
    pub window: usize,
}

impl Pipe {
    fn new(window: usize) -> Pipe {
        Pipe {
            in_flight: VecDeque::new(),
            in_flight_bytes: 0,
            scheduled: 0,
            stalled: false,
            is_dropped: false,
            last_arrival_at: 0,
            window,
        }
    }
}

/// A shard's end of a connection.
#[derive(Debug)]
pub struct Socket {
    /// The shard's id for the socket.
    pub id: ConnId,
    /// What the shard has queued.
    pub send_queue: Line,
    /// The bytes that have arrived and are unread.
    pub inbox: VecDeque<u8>,
    /// Whether the other end has shut down its side.
    pub fin: bool,
    /// Whether the connection has been reset.
    pub reset: bool,
    /// Whether the shard has been notified of the end of the stream.
    pub is_end_reported: bool,
    /// Whether reading is enabled.
    pub is_reading: bool,
    /// Whether the last write was partial.
    pub blocked: bool,
    /// Whether the socket is in the list of those to flush.
    pub dirty: bool,
    /// Whether the socket is in the list of those to read.
    pub is_read_scheduled: bool,
    /// Whether this end has sent its FIN.
    pub fin_sent: bool,
}

impl Socket {
    /// Creates a socket with reading enabled.
    pub fn new(id: ConnId) -> Socket {
        Socket {
            id,
            send_queue: Line::plain(),
            inbox: VecDeque::new(),
            fin: false,
            reset: false,
            is_end_reported: false,
            is_reading: true,
            blocked: false,
            dirty: false,
            is_read_scheduled: false,
            fin_sent: false,
        }
    }

    /// Removes up to `room` queued bytes and returns them.
    pub fn write(&mut self, mut room: usize, scratch: &mut Vec<u8>, backlog: &mut Backlog) -> Vec<u8> {
        let mut out = Vec::new();
        self.dirty = false;
        self.blocked = false;
        while !self.blocked {
            let piece = self.send_queue.piece(scratch);
            if piece.is_empty() {
                break;
            }
            let taken = piece.len().min(room);
            self.blocked = taken < piece.len();
            out.extend_from_slice(&piece[..taken]);
            room -= taken;
            self.send_queue.wrote(taken);
            if self.blocked {
                self.send_queue.hold_up_in(backlog);
            }
        }
        out
    }

    /// Whether a read would return data, the end of the stream or a reset.
    pub fn is_readable(&self) -> bool {
        self.reset || (self.is_reading && !self.is_end_reported && (!self.inbox.is_empty() || self.fin))
    }
}

/// The owner of one end of a connection.
#[derive(Debug)]
pub enum End {
    /// The client with this index.
    Client(usize),
    /// A socket of a shard.
    Shard {
        /// The node's slot.
        slot: usize,
        /// The shard.
        shard: usize,
        /// The socket.
        socket: Box<Socket>,
    },
    /// A peer that is not a node. It sends garbage and ignores what it receives.
    GarbagePeer,
    /// A closed end, which responds to data with a reset.
    Closed,
    /// An end on a machine that is powered off, which drops data silently.
    PoweredOff,
}

impl End {
    /// The slot and shard, if a shard owns this end.
    pub fn owner(&self) -> Option<(usize, usize)> {
        match self {
            End::Shard { slot, shard, .. } => Some((*slot, *shard)),
            _ => None,
        }
    }

    /// The socket, if a shard owns this end.
    pub fn socket(&mut self) -> Option<&mut Socket> {
        match self {
            End::Shard { socket, .. } => Some(socket),
            _ => None,
        }
    }
}

/// One connection.
#[derive(Debug)]
pub struct TcpConnection {
    /// The two ends. The first one initiated the connection.
    pub ends: [End; 2],
    /// The outgoing pipe of each end.
    pub pipes: [Pipe; 2],
    /// The slots of both ends, or `None` if the connection does not cross the network between nodes.
    pub route: Option<(usize, usize)>,
}

impl TcpConnection {
    /// Creates a connection with the same window in both directions.
    pub fn new(ends: [End; 2], window: usize, route: Option<(usize, usize)>) -> TcpConnection {
        TcpConnection { ends, pipes: [Pipe::new(window), Pipe::new(window)], route }
    }

    /// How much may be written from `side` now.
    pub fn available_window(&mut self, side: usize) -> usize {
        let unread = self.ends[1 - side].socket().map_or(0, |socket| socket.inbox.len());
        let pipe = &self.pipes[side];
        pipe.window.saturating_sub(pipe.in_flight_bytes + unread)
    }
}
