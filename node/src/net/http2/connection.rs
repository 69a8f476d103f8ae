//! One HTTP/2 connection: its protocol state, and which of its streams need attention.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, Wake, Waker};

use bytes::Bytes;
use h2::server::{self, Handshake, SendResponse};
use h2::{Reason, RecvStream};
use http::Request;
use wrs_core::host::Http2Limits;
use wrs_core::id::ConnId;

use super::pipe::Pipe;
use super::windows::Windows;

/// The streams that have received a frame or may send again. Idle streams are never polled.
type Woken = Arc<Mutex<Vec<ConnId>>>;

struct StreamWaker {
    stream: ConnId,
    woken: Woken,
}

impl Wake for StreamWaker {
    fn wake(self: Arc<Self>) {
        self.woken.lock().unwrap_or_else(PoisonError::into_inner).push(self.stream);
    }
}

enum State {
    Handshake(Box<Handshake<Pipe>>),
    Open(Box<server::Connection<Pipe, Bytes>>),
    Closed,
}

pub(crate) struct Connection {
    state: State,
    pipe: Pipe,
    windows: Windows,
    is_shutting_down: bool,
    streams: Vec<ConnId>,
    woken: Woken,
    /// Woken streams that have nothing to do before the next input. Their wakers are not registered.
    deferred: Vec<ConnId>,
    /// The streams with output, in the order of their turns.
    writable: VecDeque<ConnId>,
    /// Why the client's frames were rejected, until that is reported.
    error: Option<String>,
    /// The held input that the shard knows of.
    reported_input: usize,
}

impl Connection {
    pub(crate) fn new(limits: Http2Limits) -> Self {
        let pipe = Pipe::default();
        let windows = Windows::new(limits);
        let handshake = server::Builder::new()
            .max_concurrent_streams(limits.streams)
            .max_pending_accept_reset_streams(limits.streams as usize)
            .initial_window_size(windows.stream())
            .initial_connection_window_size(windows.connection())
            .max_header_list_size(limits.header_list)
            .handshake(pipe.clone());
        let (streams, woken, writable) = Default::default();
        Connection {
            state: State::Handshake(Box::new(handshake)),
            pipe,
            windows,
            is_shutting_down: false,
            streams,
            woken,
            deferred: Vec::new(),
            writable,
            error: None,
            reported_input: 0,
        }
    }

    /// Call [`Connection::accept`] afterwards until it returns `None`.
    pub(crate) fn push_input(&mut self, bytes: &[u8]) {
        if !self.is_closed() {
            self.pipe.push_input(bytes);
            self.woken.lock().unwrap_or_else(PoisonError::into_inner).append(&mut self.deferred);
        }
    }

    /// Processes the input and encodes the pending frames. Returns the next new request.
    pub(crate) fn accept(&mut self) -> Option<(Request<RecvStream>, SendResponse<Bytes>)> {
        let cx = &mut Context::from_waker(Waker::noop());
        loop {
            let result = match &mut self.state {
                State::Handshake(handshake) => match Pin::new(&mut **handshake).poll(cx) {
                    Poll::Ready(result) => result.map(|connection| State::Open(Box::new(connection))),
                    Poll::Pending => return None,
                },
                State::Open(connection) => match connection.poll_accept(cx) {
                    Poll::Ready(Some(Ok(request))) => return Some(request),
                    Poll::Ready(Some(Err(error))) => Err(error),
                    Poll::Ready(None) => Ok(State::Closed),
                    Poll::Pending => return None,
                },
                State::Closed => return None,
            };
            self.state = result.unwrap_or_else(|error| {
                self.error = (!error.is_remote()).then(|| error.to_string());
                State::Closed
            });
        }
    }

    /// Returns the bytes for the socket. All requests must have been accepted.
    pub(crate) fn take_output(&mut self) -> Bytes {
        let request = self.accept();
        debug_assert!(request.is_none(), "a request has arrived without input");
        self.pipe.take_output()
    }

    pub(crate) fn is_closed(&self) -> bool {
        matches!(self.state, State::Closed)
    }

    pub(crate) fn take_error(&mut self) -> Option<String> {
        self.error.take()
    }

    /// Sends GOAWAY, and closes once the open streams are complete.
    pub(crate) fn shut_down(&mut self) {
        let State::Open(connection) = &mut self.state else { return };
        if std::mem::replace(&mut self.is_shutting_down, true) {
            return;
        }
        if self.streams.is_empty() {
            // This GOAWAY names the last stream, so a client that reads it only after its next request may repeat that.
            connection.abrupt_shutdown(Reason::NO_ERROR);
        } else {
            connection.graceful_shutdown();
        }
    }

    /// Returns the last bytes for a socket that is about to be closed.
    pub(crate) fn abort(mut self) -> Bytes {
        if let State::Open(connection) = &mut self.state {
            connection.abrupt_shutdown(Reason::NO_ERROR);
        }
        while self.accept().is_some() {}
        self.pipe.take_output()
    }

    /// Returns the waker of the new stream.
    pub(crate) fn add_stream(&mut self, stream: ConnId) -> Waker {
        self.streams.push(stream);
        Arc::new(StreamWaker { stream, woken: self.woken.clone() }).into()
    }

    pub(super) fn remove_stream(&mut self, stream: ConnId) {
        self.streams.retain(|other| *other != stream);
        self.writable.retain(|other| *other != stream);
        self.deferred.retain(|other| *other != stream);
    }

    pub(crate) fn streams(&self) -> &[ConnId] {
        &self.streams
    }

    pub(crate) fn take_woken(&mut self) -> Vec<ConnId> {
        std::mem::take(&mut self.woken.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Wakes a stream again at the next input.
    pub(crate) fn defer(&mut self, stream: ConnId) {
        if !self.deferred.contains(&stream) {
            self.deferred.push(stream);
        }
    }

    pub(crate) fn push_writable(&mut self, stream: ConnId) {
        self.writable.push_back(stream);
    }

    pub(crate) fn next_writable(&mut self) -> Option<ConnId> {
        self.writable.pop_front()
    }

    pub(crate) fn writable(&self) -> impl ExactSizeIterator<Item = ConnId> {
        self.writable.iter().copied()
    }

    /// Adapts the receive windows to the request bytes that the streams hold, and to whether one of them receives a large body.
    pub(super) fn update_windows(&mut self, held: usize, has_large_body: bool) {
        if let State::Open(connection) = &mut self.state {
            // This fails until the client has acknowledged the previous SETTINGS frame.
            self.windows.update(held, has_large_body, |window| connection.set_initial_window_size(window).is_ok());
            connection.set_target_window_size(self.windows.connection());
        }
    }

    /// Whether the windows need no update unless a stream changes.
    pub(crate) fn has_settled_windows(&self) -> bool {
        self.windows.is_settled()
    }

    /// Records the held input. Returns whether it has changed.
    pub(crate) fn set_reported_input(&mut self, bytes: usize) -> bool {
        std::mem::replace(&mut self.reported_input, bytes) != bytes
    }

    pub(crate) fn reported_input(&self) -> usize {
        self.reported_input
    }
}
