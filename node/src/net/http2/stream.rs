//! One HTTP/2 stream: the request bytes that the shard has not taken, and the response bytes that flow control holds back.
//!
//! `h2` would buffer a response without limit, so it gets only what it can send at once. The rest waits in a [`Line`], like the
//! output of a socket, where it is shared with other slow readers and counts towards `WRS_MAX_UNSENT`.

use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use h2::server::SendResponse;
use h2::{Reason, RecvStream, SendStream};
use http::{HeaderMap, Response};
use wrs_core::id::ConnId;
use wrs_core::wire::backlog::Backlog;
use wrs_core::wire::line::Line;

/// The most bytes that a stream sends in one round-robin turn. It is the largest frame that every client accepts.
const QUANTUM_BYTES: usize = 16 << 10;
/// A request body is large once the shard has taken this much of it. That is less than the first window, and more than the shard takes
/// before it pauses an upload for lack of memory.
const LARGE_BODY_BYTES: usize = 48 << 10;
/// The most header fields of a response.
const FIELDS_MAX: usize = 64;
/// The header fields that are forbidden in HTTP/2 (RFC 9113 section 8.2.2).
const CONNECTION_FIELDS: [&str; 4] = ["connection", "keep-alive", "transfer-encoding", "upgrade"];

/// The state of a stream after its turn to write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Progress {
    /// The stream has nothing to send, or waits for a window update.
    Waiting,
    /// The stream needs another turn.
    HasMore,
    /// The response is complete, or the stream was reset.
    Ended,
}

enum Output {
    /// The head is kept until the next write, when it is known whether a body follows.
    Head(SendResponse<Bytes>, Option<Box<Response<()>>>),
    Body(SendStream<Bytes>),
    Ended,
}

pub(crate) struct Stream {
    socket: ConnId,
    waker: Waker,
    /// `None` once the shard knows that the request is complete.
    request: Option<RecvStream>,
    input: Vec<u8>,
    /// The bytes of the request that the shard has taken.
    taken: usize,
    has_all_input: bool,
    is_paused: bool,
    output: Output,
    queue: Line,
    trailers: Option<Box<HeaderMap>>,
    /// Whether it is in its connection's queue of writable streams.
    is_enqueued: bool,
}

/// Splits the head off a response in the syntax of HTTP/1.1.
fn split_head(bytes: &mut Bytes) -> Option<Response<()>> {
    let mut fields = [httparse::EMPTY_HEADER; FIELDS_MAX];
    let mut parsed = httparse::Response::new(&mut fields);
    let httparse::Status::Complete(length) = parsed.parse(bytes).ok()? else { return None };
    let is_allowed = |name: &str| !CONNECTION_FIELDS.iter().any(|forbidden| name.eq_ignore_ascii_case(forbidden));
    let fields = parsed.headers.iter().filter(|field| is_allowed(field.name));
    let head =
        fields.fold(Response::builder().status(parsed.code?), |head, field| head.header(field.name, field.value));
    *bytes = bytes.slice(length..);
    head.body(()).ok()
}

impl Stream {
    /// `request` is `None` if it has no body.
    pub(crate) fn new(
        socket: ConnId,
        waker: Waker,
        request: Option<RecvStream>,
        response: SendResponse<Bytes>,
    ) -> Self {
        Stream {
            socket,
            waker,
            request,
            input: Vec::new(),
            taken: 0,
            has_all_input: false,
            is_paused: false,
            output: Output::Head(response, None),
            queue: Line::plain(),
            trailers: None,
            is_enqueued: false,
        }
    }

    pub(crate) fn socket(&self) -> ConnId {
        self.socket
    }

    /// Takes what has arrived out of `h2`, and registers the waker. Returns false if the stream was reset.
    pub(crate) fn poll(&mut self) -> bool {
        let cx = &mut Context::from_waker(&self.waker);
        while let Some(request) = self.request.as_mut().filter(|_| !self.has_all_input) {
            match request.poll_data(cx) {
                Poll::Ready(Some(Ok(data))) => {
                    // Doubling would let the held input take twice its window.
                    if self.input.spare_capacity_mut().len() < data.len() {
                        self.input.reserve_exact(data.len().max(self.input.len() / 8));
                    }
                    self.input.extend_from_slice(&data);
                }
                Poll::Ready(Some(Err(_))) => return false,
                Poll::Ready(None) => self.has_all_input = true,
                Poll::Pending => break,
            }
        }
        match &mut self.output {
            Output::Head(response, _) => response.poll_reset(cx).is_pending(),
            Output::Body(body) => body.poll_reset(cx).is_pending(),
            Output::Ended => false,
        }
    }

    /// Takes up to `limit` bytes of the request, and lets the client send as many more.
    pub(crate) fn take_input(&mut self, limit: usize) -> Option<Vec<u8>> {
        let request = self.request.as_mut().filter(|_| !self.is_paused && !self.input.is_empty())?;
        let rest = self.input.split_off(limit.min(self.input.len()));
        request.flow_control().release_capacity(self.input.len()).ok()?;
        self.taken = self.taken.saturating_add(self.input.len());
        Some(std::mem::replace(&mut self.input, rest))
    }

    /// Returns true once, when the shard has all of the request.
    pub(crate) fn take_end(&mut self) -> bool {
        self.has_all_input && self.input.is_empty() && self.request.take().is_some()
    }

    pub(super) fn held_input(&self) -> usize {
        self.input.capacity()
    }

    /// The part of its receive window that the held input takes.
    pub(super) fn used_window(&self) -> usize {
        self.input.len()
    }

    /// Whether the shard has accepted a large request body.
    pub(crate) fn has_large_body(&self) -> bool {
        self.taken >= LARGE_BODY_BYTES
    }

    pub(crate) fn holds_input(&self) -> bool {
        !self.input.is_empty()
    }

    /// Whether its response has begun, and it has nothing for the shard.
    pub(crate) fn is_only_sending(&self) -> bool {
        matches!(self.output, Output::Body(_)) && !self.holds_input()
    }

    pub(crate) fn set_paused(&mut self, is_paused: bool) {
        if std::mem::replace(&mut self.is_paused, is_paused) && !is_paused {
            self.waker.wake_by_ref();
        }
    }

    pub(crate) fn push(&mut self, mut bytes: Bytes, backlog: &mut Backlog) {
        if let Output::Head(response, head @ None) = &mut self.output {
            match split_head(&mut bytes) {
                // After an error, the stream's next turn finds it reset.
                Some(interim) if interim.status().is_informational() => _ = response.send_informational(interim),
                Some(parsed) => *head = Some(Box::new(parsed)),
                None => return response.send_reset(Reason::INTERNAL_ERROR),
            }
        }
        if !bytes.is_empty() {
            self.queue.push_shared(bytes, backlog);
        }
    }

    /// Ends the response after what is queued.
    pub(crate) fn finish(&mut self) {
        self.queue.finish();
    }

    pub(crate) fn set_trailers(&mut self, trailers: HeaderMap) {
        self.trailers = Some(Box::new(trailers));
    }

    pub(crate) fn unsent(&self) -> usize {
        self.queue.unsent()
    }

    /// Counts the queued output towards the backlog, because it cannot be sent yet.
    pub(crate) fn hold_up(&mut self, backlog: &mut Backlog) {
        if self.unsent() > 0 {
            self.queue.hold_up_in(backlog);
        }
    }

    /// Returns whether the caller must add it to the queue of writable streams.
    pub(super) fn enqueue(&mut self) -> bool {
        !std::mem::replace(&mut self.is_enqueued, true)
    }

    /// Uses its turn in that queue, and returns the number of bytes of the body that it has sent.
    pub(crate) fn write(&mut self, scratch: &mut Vec<u8>) -> (usize, Progress) {
        let before = self.unsent();
        let progress = self.try_write(scratch).unwrap_or(Progress::Ended);
        self.is_enqueued = progress == Progress::HasMore;
        if progress == Progress::Ended {
            self.output = Output::Ended;
        }
        (before - self.unsent(), progress)
    }

    fn try_write(&mut self, scratch: &mut Vec<u8>) -> Result<Progress, h2::Error> {
        if let Output::Head(response, head) = &mut self.output {
            let is_complete = self.queue.is_finished() && self.trailers.is_none();
            let Some(head) = head.take() else {
                return Ok(if self.queue.is_finished() { Progress::Ended } else { Progress::Waiting });
            };
            self.output = Output::Body(response.send_response(*head, is_complete)?);
            if is_complete {
                return Ok(Progress::Ended);
            }
        }
        let Output::Body(body) = &mut self.output else { return Ok(Progress::Ended) };
        if self.queue.unsent() > 0 {
            body.reserve_capacity(self.queue.unsent().min(QUANTUM_BYTES));
            let capacity = body.capacity();
            if capacity == 0 {
                // This registers the waker for the next window update.
                let is_reset = body.poll_reset(&mut Context::from_waker(&self.waker)).is_ready();
                return Ok(if is_reset { Progress::Ended } else { Progress::Waiting });
            }
            let piece = self.queue.piece(scratch);
            let data = Bytes::copy_from_slice(piece.get(..capacity).unwrap_or(piece));
            self.queue.wrote(data.len());
            let is_last = self.queue.is_finished() && self.trailers.is_none();
            body.send_data(data, is_last)?;
            if is_last {
                return Ok(Progress::Ended);
            }
        }
        if !self.queue.is_finished() {
            return Ok(if self.queue.unsent() > 0 { Progress::HasMore } else { Progress::Waiting });
        }
        match self.trailers.take() {
            Some(trailers) => body.send_trailers(*trailers)?,
            None => body.send_data(Bytes::new(), true)?,
        }
        Ok(Progress::Ended)
    }

    /// `h2` cancels a dropped stream. If the client has not read its output, the reset has a specific error code.
    pub(super) fn abort(mut self) {
        if let Output::Body(body) = &mut self.output
            && self.queue.unsent() > 0
        {
            body.send_reset(Reason::ENHANCE_YOUR_CALM);
        }
    }
}
