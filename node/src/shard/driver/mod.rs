//! The part of the event loop that all runtimes share. It passes inputs to a shard and performs the shard's actions.
//!
//! The runtime waits for the sockets, reads them and decides when they are written. Neither it nor the driver
//! interprets a connection or a message, which is left to the core.

mod http2;
mod newcomers;

use std::net::SocketAddr;
use std::sync::mpsc::Receiver;

use socket2::Socket;
use wrs_core::action::Actions;
use wrs_core::host::{Accepted, Http2Limits, Machine, perform};
use wrs_core::id::ConnId;
use wrs_core::input::Input;
use wrs_core::time::Time;
use wrs_core::unstable::batch::OWN_CLIENT;
use wrs_core::unstable::codec::tls::TlsError;
use wrs_core::unstable::time::earlier;
use wrs_core::wire::line::{Incoming, Line};

use crate::net::certificates::Certificates;
use crate::net::handoff::{Handoff, Handoffs, enable_keepalive};
use crate::net::http2::Protocol;
use crate::net::listen::{AcceptedSocket, Port};
use crate::net::listeners::Listeners;
use crate::net::watch::{Watched, Watcher};
use crate::process::clock::WallClock;
use crate::process::memory;
use crate::services::completion::{Completion, Connected};
use crate::shard::conn::Conn;
use crate::shard::envelope::Envelope;
use crate::shard::io::ShardIo;
use crate::shard::write_queue::WriteQueue;

/// The most envelopes that an iteration handles before it serves the sockets.
const ENVELOPES_PER_ITERATION: usize = 4096;
/// The most message bytes that an iteration takes from the inbox. It also reads this much before it stops completing
/// large frames early.
const BYTES_PER_ITERATION: usize = 16 << 20;
/// Deferred output of at least this many bytes counts towards `WRS_MAX_UNSENT` right away.
const COUNTED_WHEN_DEFERRED: usize = 64 << 10;

/// A shard's state machine together with its I/O, independent of how sockets are monitored.
pub struct Driver<M, W: Watcher> {
    machine: M,
    actions: Actions,
    /// Performs the shard's actions.
    pub host: ShardIo<W::Socket>,
    watcher: W,
    inbox: Receiver<Envelope>,
    listeners: Listeners<W::Listener>,
    certificates: Certificates,
    wall_clock: WallClock,
    /// The shard that gets the next connection if the loads are equal.
    next_shard: usize,
    /// Whether the last iteration may have left envelopes in the inbox.
    has_unread_inbox: bool,
    /// The most bytes in one `Input::Received`.
    read_buffer: usize,
    plain: Vec<u8>,
    scratch: Vec<u8>,
    /// Bytes that were read in this iteration.
    bytes_read: usize,
    writes: WriteQueue,
    newcomers: newcomers::Newcomers,
    /// Present if `WRS_LISTEN` is set.
    handoffs: Option<Handoffs>,
    /// Present if `WRS_HTTP2` is set.
    http2_limits: Option<Http2Limits>,
}

/// The arguments of [`Driver::new`].
pub struct Parts<M, W: Watcher> {
    /// The state machine, usually a `Shard`.
    pub machine: M,
    /// Performs the shard's actions.
    pub host: ShardIo<W::Socket>,
    /// Monitors the shard's sockets.
    pub watcher: W,
    /// Messages from the other threads of the process.
    pub inbox: Receiver<Envelope>,
    /// The listening sockets. Only shard 0 has any.
    pub doors: Listeners<W::Listener>,
    /// The TLS configuration for new connections.
    pub certificates: Certificates,
    /// The most bytes in one `Input::Received`.
    pub read_buffer: usize,
}

impl<M: Machine, W: Watcher> Driver<M, W> {
    /// Creates a driver. The state machine receives no input yet.
    pub fn new(parts: Parts<M, W>) -> Self {
        let http2_limits = parts.machine.http2_limits();
        Driver {
            machine: parts.machine,
            actions: Actions::new(),
            host: parts.host,
            watcher: parts.watcher,
            inbox: parts.inbox,
            listeners: parts.doors,
            certificates: parts.certificates.with_http2(http2_limits.is_some()),
            wall_clock: WallClock::default(),
            next_shard: 0,
            has_unread_inbox: false,
            read_buffer: parts.read_buffer,
            plain: Vec::new(),
            scratch: Vec::new(),
            bytes_read: 0,
            writes: WriteQueue::default(),
            newcomers: newcomers::Newcomers::default(),
            handoffs: None,
            http2_limits,
        }
    }

    pub(crate) fn with_handoffs(self, handoffs: Option<Handoffs>) -> Self {
        Driver { handoffs, ..self }
    }

    /// Returns the most bytes that the shard accepts in one input.
    pub fn read_buffer(&self) -> usize {
        self.read_buffer
    }

    /// How many more reads it takes to complete a client's large frame: see [`Machine::missing`].
    pub fn reads_missing(&self, id: ConnId) -> usize {
        if self.bytes_read >= BYTES_PER_ITERATION {
            return 0;
        }
        self.machine.missing(id).div_ceil(self.read_buffer.max(1))
    }

    /// Returns until when the loop may block after an iteration that began at `now`, or `None` if it must not block.
    pub fn wait_deadline(&self, now: Time) -> Option<Time> {
        if self.has_unread_inbox
            || !self.host.coalescer.is_empty()
            || !self.host.resumed.is_empty()
            || !self.writes.is_empty()
            || !self.newcomers.is_empty()
        {
            return None;
        }
        let deadline = earlier(self.machine.deadline(), self.listeners.deadline()).unwrap_or(Time::MAX);
        (deadline > now).then_some(deadline)
    }

    /// Begins an iteration by handling the inbox, and returns the number of messages. `write` is called after each
    /// envelope, and may write to sockets.
    ///
    /// The inbox comes before the sockets. A sibling queues its decision here before its client can learn of it, so the
    /// shard handles the decision before any reaction of that client.
    pub fn begin_iteration(&mut self, now: Time, mut write: impl FnMut(&mut Self)) -> usize {
        if let Some(time_of_day) = self.wall_clock.poll(now) {
            self.handle(now, time_of_day);
        }
        self.bytes_read = 0;
        let (mut opened, mut bytes) = (0, 0);
        for reload in self.host.take_reloads() {
            self.machine.reload(now, reload, &mut self.actions);
            perform(&mut self.actions, &mut self.host);
        }
        while let Some((attempt, result)) = self.host.connector.next_finished() {
            self.open_outgoing(now, attempt, result);
        }
        while opened < ENVELOPES_PER_ITERATION
            && let Some(handoff) = self.handoffs.as_ref().and_then(Handoffs::receive)
        {
            self.open_handoff(now, handoff);
            opened += 1;
        }
        while opened < ENVELOPES_PER_ITERATION
            && bytes < BYTES_PER_ITERATION
            && let Ok(envelope) = self.inbox.try_recv()
        {
            if let Envelope::Peer(_, message) = &envelope {
                bytes += message.weight();
            }
            self.handle_envelope(now, envelope);
            write(self);
            opened += 1;
        }
        // The senders of the remaining envelopes will not wake this shard again.
        self.has_unread_inbox = opened == ENVELOPES_PER_ITERATION || bytes >= BYTES_PER_ITERATION;
        opened + self.serve_newcomers(now)
    }

    fn handle_envelope(&mut self, now: Time, envelope: Envelope) {
        match envelope {
            Envelope::Peer(peer, message) => self.handle(now, Input::Peer { peer, message }),
            // This socket never leaves the process, so it has no TLS.
            Envelope::Connection(socket, from) if from.ip() == OWN_CLIENT => {
                let conn = self.host.reserve();
                if self.adopt(conn, socket, Ok(Line::plain()), false) {
                    self.handle(now, Input::Opened { conn, from: OWN_CLIENT });
                }
            }
            Envelope::Connection(socket, from) => {
                let conn = self.host.conns.reserve();
                self.open_client(now, conn, socket, Input::Opened { conn, from: from.ip() });
            }
            Envelope::News(Completion::Fact(input)) => self.handle(now, input),
            Envelope::News(Completion::Connected(connected)) => self.connected(now, connected),
            Envelope::Certificates(certificates) => {
                self.certificates = certificates.with_http2(self.http2_limits.is_some())
            }
            Envelope::Drain => self.handle(now, Input::Drain),
            Envelope::Stopped => self.host.stopped += 1,
        }
    }

    /// Passes an input to the shard and performs the resulting actions.
    #[inline]
    pub fn handle(&mut self, now: Time, input: Input<'_>) {
        if let Input::Ended { conn } = input {
            self.end_wait(now, conn);
        }
        self.machine.handle(now, input, &mut self.actions);
        perform(&mut self.actions, &mut self.host);
    }

    /// Returns the sockets whose deadline has passed. The loop must read them before [`Driver::handle_timeouts`], so
    /// that a stall of this node does not time out peers that have responded.
    pub fn due_sockets(&self, now: Time) -> Vec<ConnId> {
        let mut sockets = Vec::new();
        if self.is_deadline_due(now) {
            self.machine.due(now, &mut sockets);
        }
        sockets
    }

    /// Whether the shard has a timer or deferred work that is due.
    pub fn is_deadline_due(&self, now: Time) -> bool {
        self.machine.deadline().is_some_and(|at| at <= now)
    }

    /// Passes `Input::Timeout` to the shard if its deadline has passed. Before that, it reports how many bytes each due
    /// socket's peer has acknowledged.
    pub fn handle_timeouts(&mut self, now: Time) {
        for id in self.due_sockets(now) {
            self.end_wait(now, id);
            // Output that the coalescer still delays has not been offered to the socket yet.
            let has_output =
                |conn: &mut Conn<_>| conn.waiting.take() || conn.is_blocked() || conn.defer_state.is_deferred();
            if self.host.conns.get(id).is_some_and(has_output) {
                self.write(now, id);
            }
            let socket = self.host.http2.streams.get(id).map_or(id, |stream| stream.socket());
            match self.host.conns.get(socket).map(|conn| (conn.bytes_acked(), conn.unsent_in_kernel())) {
                Some((bytes, Some(unsent))) => {
                    self.machine.acknowledged(now, id, bytes, unsent, &mut self.actions);
                    perform(&mut self.actions, &mut self.host);
                }
                Some((bytes, None)) => self.handle(now, Input::Taken { conn: id, bytes }),
                None => {}
            }
        }
        if self.is_deadline_due(now) {
            self.handle(now, Input::Timeout);
        }
    }

    /// Makes the next iteration check the inbox without blocking. Call it when an extra poll may have consumed a
    /// wakeup.
    pub fn recheck_inbox(&mut self) {
        self.has_unread_inbox = true;
    }

    /// Ends an iteration: reports the backlog, wakes the shards that have new messages, and closes or resumes
    /// listeners.
    pub fn end_iteration(&mut self, now: Time) {
        if let Some(update) = self.host.backlogs.take_update() {
            self.handle(now, update);
        }
        self.host.release_memory();
        self.host.wake_pending();
        if !self.host.listening {
            self.listeners.close_to_clients();
        }
        for _ in 0..self.listeners.resume(now) {
            self.handle(now, Input::AcceptResumed);
        }
    }

    /// Accepts the connections that are pending on a port.
    pub fn accept(&mut self, now: Time, port: Port) {
        let accepted = self.listeners.accept(now, port);
        if let Some(error) = accepted.exhausted {
            self.handle(now, Input::AcceptPaused { why: error.to_string() });
        }
        for AcceptedSocket { socket, from, is_overflow } in accepted.connections {
            match port {
                Port::Links => self.open_link(now, socket, from),
                Port::Clients if is_overflow => {
                    // Overflow connections stay on this shard, so that one shard tracks all of them.
                    let conn = self.host.reserve();
                    self.open_client(now, conn, socket, Input::OpenedLast { conn, from: from.ip() });
                }
                Port::Clients => self.assign_client(now, socket, from),
            }
        }
    }

    /// Accepts the connections that wait on a socket of `WRS_LISTEN`.
    pub fn accept_on(&mut self, now: Time, listener: usize) {
        let accepted = self.listeners.accept_on(now, listener);
        if let Some(error) = accepted.exhausted {
            self.handle(now, Input::AcceptPaused { why: error.to_string() });
        }
        for arrival in accepted.connections {
            // An overflow connection is refused here. In the queue of a busy shard, it would keep health checks out.
            let shard = if arrival.is_overflow {
                self.host.count_connection();
                0
            } else {
                self.choose_shard()
            };
            match &self.handoffs {
                Some(handoffs) if shard != 0 => {
                    handoffs.send(shard, Handoff { arrival, listener });
                    self.host.wake_later(shard);
                }
                _ => self.open_handoff(now, Handoff { arrival, listener }),
            }
        }
    }

    fn open_handoff(&mut self, now: Time, Handoff { arrival, listener }: Handoff) {
        let id = self.host.conns.reserve();
        let is_tls = self.handoffs.as_ref().is_some_and(|handoffs| handoffs.is_tls(listener));
        let (Some(line), Ok(())) = (self.certificates.for_listener(is_tls), enable_keepalive(&arrival.socket)) else {
            self.host.conns.remove(id);
            return;
        };
        if self.adopt(id, arrival.socket, Ok(line), false)
            && let Some(conn) = self.host.conns.get(id)
        {
            conn.reports_handshake = is_tls;
            let mut accepted = Accepted::new(id, arrival.from.ip(), listener);
            accepted.is_last = arrival.is_overflow;
            self.machine.accepted(now, accepted, &mut self.actions);
            perform(&mut self.actions, &mut self.host);
        }
    }

    /// Reports the result of `Host::connect`.
    fn open_outgoing(&mut self, now: Time, attempt: u64, result: Result<(Socket, SocketAddr), String>) {
        let result = result.and_then(|(socket, peer)| {
            enable_keepalive(&socket).map_err(|error| error.to_string())?;
            let id = self.host.reserve();
            let is_adopted = self.adopt(id, socket, Ok(Line::plain()), false);
            is_adopted.then_some((id, peer.ip())).ok_or_else(|| "out of memory for a new connection".to_owned())
        });
        self.machine.connected(now, attempt, result, &mut self.actions);
        perform(&mut self.actions, &mut self.host);
    }

    /// Returns the shard for a new client connection, and counts the connection there.
    fn choose_shard(&mut self) -> usize {
        let shard = self.host.choose_from(usize::from(self.machine.is_reserved_for_links()), self.next_shard);
        self.next_shard = shard + 1;
        shard
    }

    fn assign_client(&mut self, now: Time, socket: Socket, from: SocketAddr) {
        let shard = self.choose_shard();
        if shard == 0 {
            self.handle_envelope(now, Envelope::Connection(socket, from));
        } else {
            self.host.send_to_shard(shard, Envelope::Connection(socket, from));
        }
    }

    /// Registers a client connection, and announces it to the shard with `opened`.
    fn open_client(&mut self, now: Time, id: ConnId, socket: Socket, opened: Input<'_>) {
        if self.adopt(id, socket, self.certificates.for_client(), false) {
            if let Some(conn) = self.host.conns.get(id).filter(|_| self.http2_limits.is_some()) {
                conn.protocol = Protocol::Undecided(0);
            }
            self.handle(now, opened);
        }
    }

    fn open_link(&mut self, now: Time, socket: Socket, from: SocketAddr) {
        let conn = self.host.reserve();
        if self.adopt(conn, socket, self.certificates.for_link(), true) {
            self.handle(now, Input::Linked { conn, from, dial: None });
        }
    }

    /// Registers the socket of a successful dial.
    fn connected(&mut self, now: Time, connected: Connected) {
        let Connected { dial, socket, from, host, over } = connected;
        let id = self.host.reserve();
        if self.adopt(id, socket, self.certificates.for_dialed(&host, over), true) {
            // With TLS, this end has to send the first handshake message.
            self.host.schedule_write(id);
            self.handle(now, Input::Linked { conn: id, from, dial: Some(dial) });
        } else {
            self.handle(now, Input::DialFailed { dial, why: "out of memory for a new connection".to_owned() });
        }
    }

    /// Registers a socket as a connection. This fails only if memory runs out, in which case the socket is closed.
    fn adopt(&mut self, id: ConnId, socket: Socket, line: Result<Line, TlsError>, is_link: bool) -> bool {
        if is_link {
            crate::net::tcp::limit_unsent(&socket);
        }
        let (Ok(line), Ok(watched)) = (line, self.watcher.watch(socket, id)) else {
            self.host.conns.remove(id);
            return false;
        };
        self.host.conns.insert(id, Conn::new(watched, line, is_link));
        true
    }

    /// Passes the bytes that were read from a socket to the shard, after decrypting them if it uses TLS.
    #[inline]
    pub fn received(&mut self, now: Time, id: ConnId, bytes: &mut [u8]) {
        match self.host.conns.get(id).is_some_and(|conn| conn.new_reads > 0) {
            true => self.receive_from_newcomer(now, id, bytes),
            false => self.receive(now, id, bytes),
        }
    }

    fn receive(&mut self, now: Time, id: ConnId, bytes: &mut [u8]) {
        let Some(conn) = self.host.conns.get(id) else { return };
        conn.defer_state.note_read();
        self.bytes_read = self.bytes_read.saturating_add(bytes.len());
        if bytes.len() >= self.read_buffer {
            memory::retain_bulk_memory();
        }
        let protocol = conn.protocol;
        // An HTTP/2 connection is new until its first stream.
        let is_request = protocol == Protocol::Other;
        if !conn.line.is_encrypted() {
            conn.new_reads = conn.new_reads.saturating_sub(is_request.into());
            return self.receive_plain(now, id, protocol, bytes);
        }
        self.plain.clear();
        let buffered = conn.line.buffered_input();
        let incoming = conn.line.received(bytes, &mut self.plain);
        let has_changed = conn.line.buffered_input() != buffered;
        let is_unencrypted = !conn.line.is_encrypted();
        let is_established =
            conn.reports_handshake && !matches!(incoming, Incoming::Broken(_)) && !conn.line.is_handshaking();
        conn.reports_handshake &= !is_established;
        conn.new_reads = conn.new_reads.saturating_sub((is_request && !self.plain.is_empty()).into());
        self.host.schedule_write(id);
        if is_unencrypted {
            self.machine.unencrypted(now, id, &mut self.actions);
            perform(&mut self.actions, &mut self.host);
        } else if is_established {
            self.machine.secured(now, id, &mut self.actions);
            perform(&mut self.actions, &mut self.host);
        }
        let mut plain = std::mem::take(&mut self.plain);
        for bytes in plain.chunks_mut(self.read_buffer.max(1)) {
            self.receive_plain(now, id, protocol, bytes);
        }
        self.plain = plain;
        match incoming {
            Incoming::Open if has_changed => self.report_buffered(now, id),
            Incoming::Open => {}
            Incoming::Ended => self.handle(now, Input::Ended { conn: id }),
            Incoming::Broken(why) => {
                if let Some(conn) = self.host.conns.get(id) {
                    // Send the TLS alert, as far as the socket takes it.
                    conn.flush(&mut self.scratch, &mut self.host.backlog);
                    self.host.remove(id);
                    self.handle(now, Input::Broken { conn: id, why });
                }
            }
        }
    }

    #[inline]
    fn receive_plain(&mut self, now: Time, id: ConnId, protocol: Protocol, bytes: &mut [u8]) {
        match protocol {
            Protocol::Other => self.handle(now, Input::Received { conn: id, bytes }),
            Protocol::Undecided(_) | Protocol::Http2 => self.receive_any(now, id, bytes),
        }
    }

    /// Tells the shard how much input is held for a socket outside of it: see [`Machine::buffered`].
    pub fn report_buffered(&mut self, now: Time, id: ConnId) {
        if let Some(conn) = self.host.conns.get(id).filter(|conn| !conn.is_link) {
            let in_streams = self.host.http2.connections.get(id).map_or(0, |connection| connection.reported_input());
            let bytes = conn.line.buffered_input() + conn.watched.kept_bytes() + in_streams;
            self.machine.buffered(now, id, bytes, &mut self.actions);
            perform(&mut self.actions, &mut self.host);
        }
    }

    /// Removes a socket that has failed or was reset, and reports `Input::Closed`.
    pub fn on_closed(&mut self, now: Time, id: ConnId) {
        self.end_wait(now, id);
        if self.host.conns.get(id).is_some() {
            self.host.remove(id);
            self.handle(now, Input::Closed { conn: id });
        }
    }

    /// Lists the sockets to write at the end of an iteration that had `inputs` inputs. Once all shards have stopped, no
    /// output is held back for coalescing.
    pub fn take_due(&mut self, inputs: usize, into: &mut Vec<ConnId>) {
        self.host.coalescer.take_due(if self.host.all_stopped() { 0 } else { inputs }, into);
        self.defer_excess(into);
        let (conns, has_large_backlog) = (&mut self.host.conns, self.machine.has_large_backlog());
        self.writes.end_iteration(|id| {
            let conn = conns.get(id)?;
            conn.defer_state.dequeue().then(|| {
                conn.waiting.set();
                conn.line.set_small_pieces(has_large_backlog);
                into.push(id);
                conn.line.unsent()
            })
        });
    }

    /// Lists the sockets that have so much output that they are written before the next read.
    pub fn take_full(&mut self, into: &mut Vec<ConnId>) {
        self.host.coalescer.take_full(into);
        self.defer_excess(into);
    }

    /// Removes the sockets from the list that exceed the iteration's quota. Later iterations write them.
    fn defer_excess(&mut self, sockets: &mut Vec<ConnId>) {
        let (ShardIo { conns, backlog, .. }, has_large_backlog) = (&mut self.host, self.machine.has_large_backlog());
        sockets.retain(|id| {
            let Some(conn) = conns.get(*id).filter(|conn| conn.waiting.is_set()) else { return false };
            if conn.waiting.has_output() {
                conn.defer_state.note_output();
            }
            let unsent = conn.line.unsent();
            if conn.is_link || self.writes.admit(*id, &mut conn.defer_state, unsent) {
                conn.line.set_small_pieces(has_large_backlog && !conn.is_link);
                return true;
            }
            conn.waiting.take();
            if unsent >= COUNTED_WHEN_DEFERRED {
                conn.line.hold_up_in(backlog);
            }
            false
        });
    }

    /// Writes a socket's queued output and reports the result to the shard. Output that the shard adds in response is
    /// written in the next iteration.
    pub fn write(&mut self, now: Time, id: ConnId) {
        let Some(conn) = self.host.conns.get(id) else { return };
        conn.defer_state.note_write();
        if conn.protocol == Protocol::Http2 {
            self.write_http2(now, id);
            return self.report_surge(now);
        }
        if conn.flush(&mut self.scratch, &mut self.host.backlog) {
            let unsent = conn.line.unsent();
            self.handle(now, Input::Flushed { conn: id, unsent });
            if unsent > 0 {
                self.report_surge(now);
            }
        } else {
            self.on_closed(now, id);
        }
    }

    /// Tells the shard about its backlog if that grows too fast to wait for the end of the iteration.
    fn report_surge(&mut self, now: Time) {
        if self.host.backlogs.is_surging()
            && let Some(update) = self.host.backlogs.take_update()
        {
            self.handle(now, update);
            self.host.wake_pending();
        }
    }
}
