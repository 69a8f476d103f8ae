//! Moves bytes between the sockets that speak HTTP/2, their streams and the shard.

use wrs_core::host::{Http2Event, Machine, perform};
use wrs_core::id::ConnId;
use wrs_core::input::Input;
use wrs_core::time::Time;

use super::Driver;
use crate::net::http2::{Connection, Detected, Progress, Protocol, Stream};
use crate::net::watch::Watcher;

/// Input is decoded in slices of this many bytes. `h2` limits the frames and streams that wait for the application.
const SLICE_BYTES: usize = 1 << 10;
/// Streams fill a socket's empty queue up to this many bytes.
const FILL_BYTES: usize = 64 << 10;
/// Replaces `FILL_BYTES` while the node has a large backlog. A stalled connection keeps its last fill, which it shares with no other.
const SMALL_FILL_BYTES: usize = 8 << 10;
/// How often one write refills the queue before other sockets get their turn.
const FILLS_MAX: usize = 16;
/// Only acknowledgements can make the queue this long, for a client that sends frames and reads nothing.
const QUEUE_BYTES_MAX: usize = 1 << 20;

impl<M: Machine, W: Watcher> Driver<M, W> {
    /// Handles the plaintext of a socket that speaks HTTP/2 or may turn out to.
    #[inline(never)]
    pub(super) fn receive_any(&mut self, now: Time, id: ConnId, bytes: &mut [u8]) {
        let Some(conn) = self.host.conns.get(id) else { return };
        match (conn.protocol, conn.protocol.detect(bytes), self.http2_limits) {
            (Protocol::Http2, ..) => self.receive_frames(now, id, bytes),
            (Protocol::Undecided(_), Detected::Nothing, _) => {}
            (_, Detected::Http2(withheld), Some(limits)) => {
                let mut connection = Connection::new(limits);
                connection.push_input(withheld);
                self.host.http2.connections.insert(id, connection);
                self.handle_http2(now, Http2Event::Connected { conn: id });
                self.receive_frames(now, id, bytes);
            }
            (_, detected, _) => {
                conn.new_reads = conn.new_reads.saturating_sub(1);
                if let Detected::Other(withheld @ [_, ..]) = detected {
                    self.handle(now, Input::Received { conn: id, bytes: &mut withheld.to_vec() });
                }
                self.handle(now, Input::Received { conn: id, bytes });
            }
        }
    }

    fn handle_http2(&mut self, now: Time, event: Http2Event<'_>) {
        self.machine.http2(now, event, &mut self.actions);
        perform(&mut self.actions, &mut self.host);
    }

    fn connection(&mut self, id: ConnId) -> Option<&mut Connection> {
        self.host.http2.connections.get(id)
    }

    fn receive_frames(&mut self, now: Time, id: ConnId, bytes: &[u8]) {
        for slice in bytes.chunks(SLICE_BYTES) {
            let Some(connection) = self.connection(id) else { return };
            connection.push_input(slice);
            while self.accept_stream(now, id).is_some() {}
            self.serve_woken(now, id, true);
        }
        self.host.schedule_write(id);
    }

    fn accept_stream(&mut self, now: Time, id: ConnId) -> Option<()> {
        let (request, response) = self.connection(id)?.accept()?;
        self.host.conns.get(id)?.new_reads = 0;
        let ((head, body), stream) = (request.into_parts(), self.host.reserve());
        let (has_body, waker) = (!body.is_end_stream(), self.connection(id)?.add_stream(stream));
        waker.wake_by_ref();
        self.host.http2.streams.insert(stream, Stream::new(id, waker, has_body.then_some(body), response));
        self.handle_http2(now, Http2Event::Stream { conn: id, stream, head: &head, has_body });
        Some(())
    }

    /// Passes the input and the resets of streams to the shard, and schedules those that may write again.
    fn serve_woken(&mut self, now: Time, id: ConnId, has_input: bool) {
        let Some(connection) = self.connection(id) else { return };
        let woken = connection.take_woken();
        // Most slices of input complete no frame, and adding up the held input visits every stream.
        let may_have_released = connection.reported_input() > 0 && !(has_input && woken.is_empty());
        let mut has_changed = may_have_released || !connection.has_settled_windows();
        for stream in woken {
            // `h2` wakes a stream whenever it writes. Without new input there is no reset or request to find.
            if !has_input && self.host.http2.streams.get(stream).is_some_and(|state| state.is_only_sending()) {
                self.host.http2.schedule_unsent(stream);
                if let Some(connection) = self.connection(id) {
                    connection.defer(stream);
                }
            } else {
                has_changed |= self.serve_stream(now, stream) == Some(true);
            }
        }
        if has_changed {
            self.host.http2.update_windows(id);
            let bytes = self.host.http2.held_input(id);
            if self.connection(id).is_some_and(|connection| connection.set_reported_input(bytes)) {
                self.report_buffered(now, id);
            }
        }
    }

    /// Returns whether the stream affects its connection: it still holds input, or a large body has begun.
    fn serve_stream(&mut self, now: Time, id: ConnId) -> Option<bool> {
        if !self.host.http2.streams.get(id)?.poll() {
            self.end_stream(now, id);
            return None;
        }
        let had_large_body = self.host.http2.streams.get(id)?.has_large_body();
        while let Some(mut bytes) = self.host.http2.streams.get(id)?.take_input(self.read_buffer.max(1)) {
            self.handle(now, Input::Received { conn: id, bytes: &mut bytes });
        }
        if self.host.http2.streams.get(id)?.take_end() {
            self.handle(now, Input::Ended { conn: id });
        }
        self.host.http2.schedule_unsent(id);
        let stream = self.host.http2.streams.get(id)?;
        Some(stream.holds_input() || (stream.has_large_body() && !had_large_body))
    }

    fn end_stream(&mut self, now: Time, id: ConnId) {
        if self.host.http2.remove_stream(id).is_some() {
            self.host.conns.remove(id);
            self.handle(now, Input::Closed { conn: id });
        }
    }

    /// Writes the output of a connection's streams until the socket takes no more.
    #[inline(never)]
    pub(super) fn write_http2(&mut self, now: Time, id: ConnId) {
        self.serve_woken(now, id, false);
        let mut served = Vec::new();
        if self.flush_streams(now, id, &mut served).is_none() {
            return self.on_closed(now, id);
        }
        let Some(connection) = self.connection(id) else { return };
        served.extend(connection.writable().map(|stream| (stream, Progress::Waiting)));
        if connection.is_closed() {
            served.extend(connection.streams().iter().map(|stream| (*stream, Progress::Ended)));
        }
        if let Some(why) = connection.take_error() {
            self.handle_http2(now, Http2Event::Violation { conn: id, why });
        }
        for (stream, progress) in served {
            match self.host.http2.streams.get(stream) {
                Some(_) if progress == Progress::Ended => self.end_stream(now, stream),
                Some(state) => {
                    state.hold_up(&mut self.host.backlog);
                    let unsent = state.unsent();
                    self.handle(now, Input::Flushed { conn: stream, unsent });
                }
                None => {}
            }
        }
    }

    /// Lists the streams that have left the queue of writable ones. Returns `None` if the socket must be dropped.
    fn flush_streams(&mut self, now: Time, id: ConnId, served: &mut Vec<(ConnId, Progress)>) -> Option<()> {
        for _ in 0..FILLS_MAX {
            if self.host.conns.get(id)?.line.unsent() == 0 {
                self.fill(id, served);
            }
            let (conn, connection) = (self.host.conns.get(id)?, self.host.http2.connections.get(id)?);
            let output = connection.take_output();
            if !output.is_empty() {
                conn.line.push_shared(output, &mut self.host.backlog);
            }
            if connection.is_closed() {
                conn.line.finish();
            }
            let is_open = conn.flush(&mut self.scratch, &mut self.host.backlog);
            let (unsent, has_more) = (conn.line.unsent(), connection.writable().len() > 0);
            if !is_open || unsent > QUEUE_BYTES_MAX {
                return None;
            }
            self.handle(now, Input::Flushed { conn: id, unsent });
            if unsent > 0 || !has_more {
                return Some(());
            }
        }
        self.host.schedule_write(id);
        Some(())
    }

    /// Gives the writable streams their turns.
    fn fill(&mut self, id: ConnId, served: &mut Vec<(ConnId, Progress)>) {
        let limit = if self.machine.has_large_backlog() { SMALL_FILL_BYTES } else { FILL_BYTES };
        let http2 = &mut self.host.http2;
        let (Some(connection), mut filled) = (http2.connections.get(id), 0) else { return };
        while filled < limit
            && let Some(id) = connection.next_writable()
        {
            match http2.streams.get(id).map(|stream| stream.write(&mut self.scratch)) {
                Some((bytes, progress)) => {
                    filled += bytes;
                    if progress == Progress::HasMore {
                        connection.push_writable(id)
                    } else {
                        served.push((id, progress))
                    }
                }
                None => debug_assert!(false, "a stream that is gone is writable"),
            }
        }
    }
}
