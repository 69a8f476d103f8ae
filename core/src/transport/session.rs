//! The state of one connection: its phase, its buffered input and its deadline.
//!
//! A session parses requests but does not interpret them. It enforces three rules. Every phase has a deadline, except
//! while this node is preparing a response. A client must send request bodies at [`UPLOAD_RATE_MIN`], and read responses at
//! [`Config::response_rate_min`] or faster. Deferred input is bounded by one read plus one request head.

use std::net::IpAddr;
use std::num::NonZeroU8;
use std::time::Duration;

use bytes::Bytes;

use super::outflow::Outflow;
use crate::api::Cors;
use crate::auth::admission::MessageRate;
use crate::auth::tokens::Only;
use crate::base::id::{ChannelId, ConnId};
use crate::base::time::{Time, earlier};
use crate::broker::bus::interface::AdapterId;
use crate::broker::router::Sender;
use crate::client_memory::Trust;
use crate::codec::http::{Body, BodyKind, BodyStream, Head, HeadScan, HttpFault, Limits, RequestHead, ResponseFraming};
use crate::codec::message::{self, Reader};
use crate::codec::sockjs;
use crate::settings::Config;

/// The maximum size of a ping on the wire, including TLS overhead.
const PING_BYTES_MAX: u32 = 64;
/// The least rate of a request body, in bytes per second. TLS and HTTP/2 deliver it in pieces of up to 16 KiB, and at this rate
/// one of those arrives within the default `WRS_HANDSHAKE_TIMEOUT`.
const UPLOAD_RATE_MIN: u32 = 2 << 10;
/// The unit of an upload's duration. With it, a `u8` covers more than the five minutes for which idempotency keys are kept.
const UPLOAD_STEP_SECONDS: u16 = 2;
/// How long a list or backup waits for its next part, from another node or the disk, if `WRS_KEEPALIVE_TIMEOUT` is shorter.
const PART_TIMEOUT_MIN: Duration = Duration::from_secs(60);

/// Why reading from a connection is paused. The router tracks flow control pauses separately.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(crate) struct Pauses {
    /// The client has exceeded its message rate.
    pub rate: bool,
    /// A request awaits its response, or the client has not read earlier responses.
    pub request: bool,
}

impl Pauses {
    /// Returns whether any reason applies.
    pub(crate) fn any(self) -> bool {
        self.rate || self.request
    }
}

/// Whether a session's buffered input is charged to `WRS_CLIENT_MEMORY`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum InputState {
    /// The input is not charged.
    Untracked,
    /// The input is charged.
    Tracked,
    /// The input is charged, and reading is paused until there is memory for the rest of the message.
    Waiting,
    /// The charge is for a message that has since been completed.
    Completed,
}

impl InputState {
    /// Records that a message or a request is complete.
    #[inline]
    pub(crate) fn complete(&mut self) {
        if *self != InputState::Untracked {
            *self = InputState::Completed;
        }
    }
}

/// The input that a session has buffered, in bytes.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(crate) struct Buffered {
    /// The size of the buffers.
    pub(crate) held: usize,
    /// How much of the current message has arrived.
    pub(crate) arrived: usize,
    /// The size that the buffers can reach until that message is complete. `None` unless a message is being read.
    pub(crate) needed: Option<usize>,
}

/// A parsed request. The head is available even if the body is invalid, because its checks take precedence.
#[derive(Debug)]
pub(crate) struct Request<H = Head> {
    /// The method, target and headers.
    pub head: H,
    /// The complete body.
    pub body: Result<Bytes, HttpFault>,
}

/// A request whose body is being received.
#[derive(Debug)]
pub(crate) struct Arriving {
    head: RequestHead,
    body: Body,
    rate: UploadRate,
}

/// Measures a request body against [`UPLOAD_RATE_MIN`]. The request times out once it is `WRS_HANDSHAKE_TIMEOUT` behind.
#[derive(Clone, Copy, Debug)]
pub(super) struct UploadRate {
    pub(super) started: Time,
    /// The time up to which the client has kept that rate. It is never in the future, so a fast start does not pay for a later silence.
    pub(super) kept_until: Time,
}

impl UploadRate {
    pub(super) fn count(&mut self, now: Time, bytes: usize) {
        self.kept_until = now.min(self.kept_until + Duration::from_secs(bytes as u64) / UPLOAD_RATE_MIN);
    }
}

/// The progress of a streamed `GET /channels` response.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Listing {
    /// The last channel written.
    pub after: Option<ChannelId>,
    /// How many more channels may be written.
    pub left: u64,
    /// Whether no channel has been written yet.
    pub first: bool,
    /// The framing of the body.
    pub stream: BodyStream,
}

/// Measures how fast the client reads its output.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReadRate {
    /// When the client last had nothing to read, or had read the minimum for one `WRS_KEEPALIVE_TIMEOUT`.
    since: Time,
    /// Bytes read since then.
    taken: u32,
    pub(super) outflow: Outflow,
    /// See [`Session::upload_seconds`]. It fills the padding of this struct, because every connection pays for a larger session.
    upload_steps: u8,
}

impl ReadRate {
    fn new(now: Time) -> Self {
        ReadRate { since: now, taken: 0, outflow: Outflow::default(), upload_steps: 0 }
    }

    pub(super) fn restart(&mut self, now: Time) {
        self.since = now;
        self.taken = 0;
    }
}

/// The state of a connection that has joined a channel.
#[derive(Debug)]
pub(crate) struct Client {
    /// The identity under which it publishes.
    pub sender: Sender,
    /// Assembles its frames into messages.
    pub reader: Reader,
    /// Whether its messages may be compressed.
    pub inflates: bool,
    /// The client's restriction, if any. Stored in one byte to save memory per client.
    pub only: Option<Only>,
    /// On an HTTP stream, whether heartbeats are sent as events.
    pub beats: bool,
    /// When it last showed activity by sending data or by reading it.
    pub active_at: Time,
    /// When it was last pinged, or when it joined.
    pub pinged: Time,
    /// The low 32 bits of its acknowledged byte count at the last report. Only differences matter, and this saves memory.
    pub taken: u32,
    /// Whether it has shown no activity since the last ping.
    pub silent: bool,
    /// The client's rate limiter for `WRS_MAX_MESSAGE_RATE`.
    pub rate: MessageRate,
    /// When reading resumes, while it is paused by the rate limit.
    pub resume: Option<Time>,
}

/// A WebSocket connection that was sent a close frame. After the client's close frame, the server closes the TCP
/// connection (RFC 6455 section 7.1.1), which many clients wait for.
#[derive(Debug)]
pub(crate) struct Closing {
    /// The deadline for the client's close frame or disconnect.
    pub until: Time,
    /// Tracks frame boundaries.
    pub reader: Reader,
    /// Whether frames may be compressed.
    pub inflates: bool,
    /// Whether the client's close frame has arrived.
    pub has_peer_closed: bool,
}

/// The phase of a connection.
#[derive(Debug)]
pub(crate) enum Phase {
    /// Waiting for a request, or reading its head.
    Head {
        /// How much of the head has been scanned.
        scan: HeadScan,
        /// When the head started: at accept, or at its first byte.
        since: Time,
        /// Whether a previous request is complete and the next has not started.
        idle: bool,
    },
    /// Reading a request body.
    Body(Box<Arriving>),
    /// The node is preparing the response.
    Asked,
    /// Streaming a list in chunks. The flag is set while a chunk is being prepared.
    Listing(Box<Listing>, bool),
    /// The final response is being sent, or was sent and the connection lingers until the deadline. Input is discarded.
    Discarding(Option<Time>),
    /// A WebSocket client.
    Client(Box<Client>),
    /// A receive-only client whose messages are streamed in a response body.
    Stream(Box<Client>),
    /// The close frame is being sent. Input is discarded up to the client's close frame.
    Closing(Box<Closing>),
}

/// The result of parsing more input.
#[derive(Debug)]
pub(crate) enum Step<H = Head> {
    /// More bytes are needed.
    More,
    /// The client expects `100 Continue` before it sends the body.
    Continue,
    /// A complete request.
    Request(Box<Request<H>>),
    /// The input is not a valid request.
    Refused(HttpFault),
}

/// The kind of connection that a session represents.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Role {
    Socket,
    /// A socket whose requests have sessions of their own.
    Http2Connection,
    Http2Stream {
        is_request_complete: bool,
    },
    /// A connection that an adapter of this shard has opened.
    Emulated,
}

/// How a client delimits its messages, and how far its connection is trusted. It takes one byte, because every connection has it.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Framing(u8);

impl Framing {
    const RAW: u8 = 1;
    const DOCUMENTS: u8 = 2;
    /// A WebSocket that carries the frames of SockJS.
    pub(crate) const SOCKJS: Framing = Framing(4);
    const VERIFIED: u8 = 8;
    const API_TOKEN: u8 = 16;

    pub(crate) fn new(is_raw: bool, has_documents: bool) -> Self {
        Framing(u8::from(is_raw) * Self::RAW + u8::from(has_documents) * Self::DOCUMENTS)
    }

    /// Whether it is a byte stream without HTTP or WebSocket framing.
    pub(crate) fn is_raw(self) -> bool {
        self.0 & Self::RAW != 0
    }

    /// The trust level of the current request or of the client.
    pub(crate) fn trust(self) -> Trust {
        Trust::of(self.0 & Self::VERIFIED != 0)
    }

    pub(crate) fn set_trust(&mut self, trust: Trust) {
        self.0 = (self.0 & !Self::VERIFIED) | (u8::from(trust == Trust::Verified) * Self::VERIFIED);
    }

    /// Whether any request on the connection has had the API token. The flag is cleared when the connection becomes a client.
    pub(super) fn has_shown_api_token(self) -> bool {
        self.0 & Self::API_TOKEN != 0
    }

    pub(super) fn record_api_token(&mut self) {
        self.0 |= Self::API_TOKEN;
    }

    /// The size limit of a message together with what it is wrapped in.
    fn bytes_max(self, message_bytes_max: usize) -> usize {
        if self.0 & Self::DOCUMENTS != 0 {
            message::document_bytes_max(message_bytes_max)
        } else if self.0 & Self::SOCKJS.0 != 0 {
            sockjs::frame_bytes_max(message_bytes_max)
        } else {
            message_bytes_max
        }
    }
}

/// One connection.
#[derive(Debug)]
pub(crate) struct Session {
    /// The connection's id.
    pub conn: ConnId,
    /// The remote address.
    pub from: IpAddr,
    /// The current phase.
    pub phase: Phase,
    /// The CORS policy for the response. Set for each request.
    pub cors: Cors,
    /// The deadline of the armed timer, needed to find it in the timer list.
    pub timer: Option<Time>,
    /// Input that has not been processed yet.
    pub held: Vec<u8>,
    /// Bytes queued for the socket and not yet reported as written.
    pub unsent: usize,
    pub(super) read_rate: ReadRate,
    /// Why reading is paused.
    pub pauses: Pauses,
    /// Whether the remote end has shut down its sending side.
    pub ended: bool,
    /// Whether its deadline was already extended once because this node stalled.
    pub spared: bool,
    /// Whether this is an overflow connection, accepted near the file descriptor limit. It is closed after one
    /// response.
    pub is_overflow: bool,
    /// Whether this is a live subscriber, for which write progress needs no further action.
    pub is_steady: bool,
    pub(crate) input: InputState,
    pub(crate) role: Role,
    /// The adapter of its client, if it has one.
    pub(crate) adapter: AdapterId,
    pub(crate) framing: Framing,
    /// When it was opened, or when its client started, in seconds since 1970.
    pub(crate) connected: u32,
    /// The interval between the heartbeats of a stream, if its client has chosen one.
    pub(crate) heartbeat_seconds: Option<NonZeroU8>,
}

impl Session {
    /// Creates the session of a newly accepted connection.
    pub(crate) fn new(now: Time, conn: ConnId, from: IpAddr) -> Self {
        Session {
            conn,
            from,
            phase: Phase::Head { scan: HeadScan::default(), since: now, idle: false },
            cors: Cors::Silent,
            timer: None,
            held: Vec::new(),
            unsent: 0,
            read_rate: ReadRate::new(now),
            pauses: Pauses::default(),
            ended: false,
            spared: false,
            is_overflow: false,
            is_steady: false,
            input: InputState::Untracked,
            role: Role::Socket,
            adapter: AdapterId::default(),
            framing: Framing::default(),
            connected: 0,
            heartbeat_seconds: None,
        }
    }

    /// Returns whether the session has buffered input or is still charged for some.
    #[inline]
    pub(crate) fn has_input(&self) -> bool {
        let is_within = match &self.phase {
            Phase::Client(client) => client.reader.is_within(),
            Phase::Body(_) => true,
            _ => false,
        };
        is_within || !self.held.is_empty() || self.input != InputState::Untracked
    }

    /// Returns whether this is a raw client whose held input is the start of one message.
    pub(crate) fn has_partial_raw_message(&self) -> bool {
        self.framing.is_raw() && self.client().is_some() && !self.held.is_empty() && !self.pauses.any()
    }

    /// Measures the buffered input.
    pub(crate) fn buffered(&self, message_bytes_max: usize) -> Buffered {
        let limit = self.framing.bytes_max(message_bytes_max);
        if self.has_partial_raw_message() {
            // Its length is not known in advance.
            return Buffered { held: self.held.capacity(), arrived: self.held.len(), needed: Some(limit) };
        }
        let limits = message::Limits { message_bytes_max: limit as u64 };
        let (head, progress) = match &self.phase {
            Phase::Body(arriving) => (arriving.head.size, Some(arriving.body.progress())),
            Phase::Client(client) => (0, client.reader.progress(&limits)),
            _ => (0, None),
        };
        let held = head + self.held.capacity();
        let Some(progress) = progress else { return Buffered { held, ..Buffered::default() } };
        let is_read = self.held.is_empty() && !self.pauses.any();
        let needed = is_read.then(|| held.saturating_add(progress.total));
        Buffered { held: held + progress.capacity, arrived: progress.arrived, needed }
    }

    /// Frees the unused capacity of the input buffers.
    pub(crate) fn shrink_buffers(&mut self) {
        match &mut self.phase {
            Phase::Body(arriving) => arriving.body.shrink_to_fit(),
            Phase::Client(_) if self.framing.is_raw() => self.held.shrink_to_fit(),
            Phase::Client(client) => client.reader.shrink_to_fit(),
            _ => {}
        }
    }

    /// Returns whether the transport has a reason not to read the connection.
    pub(super) fn has_pause_cause(&self) -> bool {
        self.pauses.any() || self.is_waiting()
    }

    /// Returns whether reading is paused until there is memory for the rest of the message.
    pub(crate) fn is_waiting(&self) -> bool {
        self.input == InputState::Waiting
    }

    /// Ends a wait for memory. Its duration does not count towards the deadline of a request body.
    pub(crate) fn stop_waiting(&mut self, waited: Duration) {
        self.input = InputState::Tracked;
        if let Some(rate) = self.upload_rate() {
            rate.kept_until = rate.kept_until + waited;
        }
    }

    /// How long the body of the current request took to arrive.
    pub(super) fn upload_seconds(&self) -> u16 {
        u16::from(self.read_rate.upload_steps) * UPLOAD_STEP_SECONDS
    }

    /// How much of an incomplete request body has arrived.
    pub(super) fn uploaded_bytes(&self) -> usize {
        if let Phase::Body(arriving) = &self.phase { arriving.body.progress().arrived } else { 0 }
    }

    /// Returns `None` unless a request body is being read.
    #[inline]
    pub(super) fn upload_rate(&mut self) -> Option<&mut UploadRate> {
        if let Phase::Body(arriving) = &mut self.phase { Some(&mut arriving.rate) } else { None }
    }

    /// Returns the client state, if the connection has joined a channel.
    pub(crate) fn client(&self) -> Option<&Client> {
        match &self.phase {
            Phase::Client(client) | Phase::Stream(client) => Some(client),
            _ => None,
        }
    }

    /// Restarts a timeout that expired while this node was stalled. Returns `false` if it was already restarted once or
    /// the connection is finished.
    pub(crate) fn postpone(&mut self, now: Time, config: &Config) -> bool {
        if self.is_over() || std::mem::replace(&mut self.spared, true) {
            return false;
        }
        self.read_rate.restart(now);
        match &mut self.phase {
            Phase::Head { since, .. } => *since = now,
            Phase::Body(arriving) => arriving.rate.kept_until = now,
            Phase::Discarding(Some(until)) => *until = now + config.discard_timeout,
            Phase::Closing(closing) => closing.until = now + config.close_timeout,
            Phase::Asked | Phase::Listing(..) | Phase::Discarding(None) | Phase::Client(_) | Phase::Stream(_) => {}
        }
        true
    }

    /// Starts the read rate measurement, unless output is already pending. Call this before queuing response bytes.
    pub(crate) fn start_read_timer(&mut self, now: Time) {
        if self.unsent == 0 {
            self.read_rate.restart(now);
        }
    }

    /// Records a write attempt that left `unsent` bytes.
    pub(crate) fn on_flushed(&mut self, now: Time, unsent: usize, config: &Config) {
        // TLS overhead can make the unsent bytes grow.
        let taken = self.unsent.saturating_sub(unsent);
        self.unsent = unsent;
        self.read_rate.taken = self.read_rate.taken.saturating_add(u32::try_from(taken).unwrap_or(u32::MAX));
        if taken > 0 && (unsent == 0 || self.read_rate.taken as usize >= config.response_bytes_min()) {
            self.read_rate.restart(now);
        }
    }

    /// Returns whether the client has timed out by reading its responses too slowly.
    pub(crate) fn reads_too_slowly(&self, now: Time, config: &Config) -> bool {
        self.read_deadline(config).is_some_and(|at| at <= now)
    }

    /// Returns the deadline for the next minimum of read progress, which new requests do not extend. Returns `None` if
    /// no output is pending, or if a close deadline or the limits for subscribers apply instead.
    fn read_deadline(&self, config: &Config) -> Option<Time> {
        match self.phase {
            Phase::Head { .. } | Phase::Body(_) | Phase::Asked | Phase::Listing(..) | Phase::Discarding(None) => {
                (self.unsent > 0).then(|| self.read_rate.since + config.keepalive_timeout)
            }
            Phase::Discarding(Some(_)) | Phase::Client(_) | Phase::Stream(_) | Phase::Closing(_) => None,
        }
    }

    /// Prepares for the next request.
    pub(crate) fn on_response(&mut self, now: Time) {
        self.spared = false;
        self.phase = Phase::Head { scan: HeadScan::default(), since: now, idle: true };
    }

    /// Parses a prefix of `bytes` and returns its length and the result. Pass the remainder again, followed by new
    /// input. If the request has a body, `body_max` supplies its size limit.
    pub(crate) fn read_request(
        &mut self,
        now: Time,
        bytes: &[u8],
        limits: &Limits,
        body_max: impl FnOnce(&RequestHead) -> usize,
    ) -> (usize, Step<RequestHead>) {
        match &mut self.phase {
            Phase::Head { scan, since, idle } => {
                if std::mem::take(idle) {
                    *since = now;
                }
                match scan.read(bytes, limits) {
                    Ok(None) => (0, Step::More),
                    Ok(Some(head)) => self.on_head(now, head, bytes, limits, body_max),
                    Err(fault) => (bytes.len(), Step::Refused(fault)),
                }
            }
            Phase::Body(arriving) => match arriving.body.read(bytes) {
                Ok((used, false)) => (used, Step::More),
                Ok((used, true)) => (used, self.on_body(Ok(()))),
                Err(fault) => (bytes.len(), self.on_body(Err(fault))),
            },
            Phase::Asked
            | Phase::Listing(..)
            | Phase::Discarding(_)
            | Phase::Client(_)
            | Phase::Stream(_)
            | Phase::Closing(_) => (0, Step::More),
        }
    }

    fn on_head(
        &mut self,
        now: Time,
        head: RequestHead,
        input: &[u8],
        limits: &Limits,
        body_max: impl FnOnce(&RequestHead) -> usize,
    ) -> (usize, Step<RequestHead>) {
        let used = head.size;
        self.read_rate.upload_steps = 0;
        let (expects_continue, kind) = (head.expect_continue, head.body);
        let body_bytes_max = if kind == BodyKind::None { 0 } else { body_max(&head) };
        let mut body = match Body::new(kind, &Limits { body_bytes_max, ..*limits }) {
            Ok(body) => body,
            Err(fault) => {
                self.phase = Phase::Asked;
                return (used, Step::Request(Box::new(Request { head, body: Err(fault) })));
            }
        };
        // A body that has arrived with its head needs no phase of its own.
        let whole = match kind {
            BodyKind::Length(length) if !expects_continue => {
                input.get(used..).and_then(|rest| rest.get(..length as usize))
            }
            _ => None,
        };
        match body.read(whole.unwrap_or_default()) {
            Ok((length, true)) => {
                self.phase = Phase::Asked;
                if length > 0 {
                    self.input.complete();
                }
                (used + length, Step::Request(Box::new(Request { head, body: Ok(body.into_bytes()) })))
            }
            Ok(_) | Err(_) => {
                let rate = UploadRate { started: now, kept_until: now };
                self.phase = Phase::Body(Box::new(Arriving { head, body, rate }));
                (used, if expects_continue { Step::Continue } else { Step::More })
            }
        }
    }

    /// Starts the request of an HTTP/2 stream.
    pub(crate) fn on_stream_head(
        &mut self,
        now: Time,
        head: RequestHead,
        limits: &Limits,
        body_max: usize,
    ) -> Step<RequestHead> {
        let (_, step) = self.on_head(now, head, &[], limits, |_| body_max);
        if let Phase::Body(arriving) = &mut self.phase
            && arriving.head.body == BodyKind::Chunked
        {
            arriving.body.set_unframed();
        }
        step
    }

    /// Completes the body of an HTTP/2 request, if one is being read. The host has checked its `Content-Length`.
    pub(crate) fn end_body(&mut self) -> Step<RequestHead> {
        if matches!(self.phase, Phase::Body(_)) { self.on_body(Ok(())) } else { Step::More }
    }

    /// Returns whether no further input will arrive.
    pub(crate) fn is_at_end_of_file(&self) -> bool {
        self.ended || self.role == Role::Http2Stream { is_request_complete: true }
    }

    fn on_body(&mut self, read: Result<(), HttpFault>) -> Step<RequestHead> {
        debug_assert!(matches!(self.phase, Phase::Body(_)), "no body is being read");
        self.input.complete();
        match std::mem::replace(&mut self.phase, Phase::Asked) {
            Phase::Body(arriving) => {
                let Arriving { head, body, rate } = *arriving;
                let steps = rate.kept_until.since(rate.started).as_secs().div_ceil(UPLOAD_STEP_SECONDS.into());
                self.read_rate.upload_steps = u8::try_from(steps).unwrap_or(u8::MAX);
                Step::Request(Box::new(Request { head, body: read.map(|()| body.into_bytes()) }))
            }
            other => {
                self.phase = other;
                Step::More
            }
        }
    }

    /// Returns the framing of the response to a request that is refused before it has been read completely.
    pub(crate) fn interrupt_framing(&self) -> ResponseFraming {
        match &self.phase {
            Phase::Body(arriving) => ResponseFraming::of(&arriving.head).closing(),
            _ => ResponseFraming::UNREADABLE,
        }
    }

    /// Returns whether the connection is between requests, with no input or output pending.
    pub(crate) fn is_idle(&self) -> bool {
        matches!(self.phase, Phase::Head { .. }) && self.held.is_empty() && self.unsent == 0
    }

    /// When the connection last had a request or output, if it is idle. Before its first request it is not, because it may be in
    /// its TLS handshake, or a busy host may have deferred its input.
    pub(super) fn idle_since(&self) -> Option<Time> {
        let Phase::Head { since, idle: true, .. } = self.phase else { return None };
        self.is_idle().then(|| since.max(self.read_rate.since))
    }

    /// Returns whether both ends have finished sending.
    pub(crate) fn is_over(&self) -> bool {
        let is_finished = match &self.phase {
            Phase::Discarding(_) => self.ended,
            Phase::Closing(closing) => self.ended || closing.has_peer_closed,
            Phase::Head { .. }
            | Phase::Body(_)
            | Phase::Asked
            | Phase::Listing(..)
            | Phase::Client(_)
            | Phase::Stream(_) => false,
        };
        is_finished && self.unsent == 0
    }

    /// Returns the next deadline, or `None` while the connection is waiting for this node.
    pub(crate) fn next_deadline(&self, config: &Config) -> Option<Time> {
        let phase = match &self.phase {
            Phase::Head { idle: true, .. } | Phase::Discarding(None) => {
                Some(self.read_rate.since + config.keepalive_timeout)
            }
            // This limits the wait for the node. While bytes are unsent, `read_deadline` limits the wait for the client.
            Phase::Listing(..) => Some(self.read_rate.since + config.keepalive_timeout.max(PART_TIMEOUT_MIN)),
            Phase::Head { since, .. } => Some(*since + config.handshake_timeout),
            Phase::Body(_) if self.is_waiting() => None,
            Phase::Body(arriving) => Some(arriving.rate.kept_until + config.handshake_timeout),
            Phase::Asked => None,
            Phase::Discarding(Some(until)) => return Some(*until),
            Phase::Closing(closing) => return Some(if self.is_over() { Time::ZERO } else { closing.until }),
            Phase::Client(client) if self.framing.is_raw() => {
                return client.deadline(client.beats.then_some(config.beat_interval));
            }
            Phase::Client(client) => return client.deadline(config.ping_interval),
            Phase::Stream(client) => {
                let chosen = self.heartbeat_seconds.map(|seconds| Duration::from_secs(seconds.get().into()));
                return client.deadline(Some(chosen.unwrap_or(config.beat_interval)));
            }
        };
        earlier(phase, self.read_deadline(config))
    }
}

impl Client {
    /// Creates the state of a client that has just joined.
    pub(crate) fn new(now: Time, sender: Sender, inflates: bool) -> Self {
        Client {
            sender,
            reader: Reader::new(),
            inflates,
            only: None,
            beats: false,
            active_at: now,
            pinged: now,
            taken: 0,
            silent: false,
            rate: MessageRate::new(),
            resume: None,
        }
    }

    /// Returns when a client that has been silent since its last ping times out. Returns `None` if it has shown
    /// activity or pings are disabled.
    pub(crate) fn lost(&self, interval: Option<Duration>) -> Option<Time> {
        self.next_ping(interval).filter(|_| self.silent)
    }

    /// Records activity from the client.
    pub(crate) fn hear(&mut self, now: Time) {
        self.active_at = now;
        self.silent = false;
    }

    /// Records the total number of bytes that the client has acknowledged.
    pub(crate) fn took(&mut self, now: Time, bytes: u64) {
        let bytes = bytes as u32;
        // A stream's client sends nothing, so acknowledging a heartbeat also counts as activity.
        let is_stream = self.sender.encoding.is_stream();
        if bytes.wrapping_sub(self.taken) > if is_stream { 0 } else { PING_BYTES_MAX } {
            self.hear(now);
        }
        self.taken = bytes;
    }

    /// Returns when the next ping is due, or `None` if pings are disabled.
    pub(crate) fn next_ping(&self, interval: Option<Duration>) -> Option<Time> {
        interval.map(|interval| self.pinged + interval)
    }

    fn deadline(&self, interval: Option<Duration>) -> Option<Time> {
        earlier(self.next_ping(interval), self.resume)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn responding() -> (Config, Session) {
        let config = Config { keepalive_timeout: Duration::from_secs(10), response_rate_min: 10, ..Config::default() };
        let conn = ConnId { index: 0, generation: 0 };
        let mut session = Session::new(Time::ZERO, conn, IpAddr::from([127, 0, 0, 1]));
        session.start_read_timer(Time::from_millis(1_000));
        session.unsent = 1_000;
        session.on_response(Time::from_millis(1_000));
        (config, session)
    }

    #[test]
    fn response_deadline_restarts_after_enough_progress() {
        let (config, mut session) = responding();
        let at = |session: &Session| session.next_deadline(&config).unwrap();
        assert_eq!(config.response_bytes_min(), 100);
        session.on_flushed(Time::from_millis(3_000), 901, &config);
        assert_eq!(at(&session), Time::from_millis(11_000), "one byte short");
        session.on_flushed(Time::from_millis(4_000), 900, &config);
        assert_eq!(at(&session), Time::from_millis(14_000));
        session.on_flushed(Time::from_millis(5_000), 900, &config);
        session.start_read_timer(Time::from_millis(6_000));
        assert_eq!(at(&session), Time::from_millis(14_000), "a failed write or a new response is not progress");
        assert!(!session.reads_too_slowly(Time::from_millis(13_999), &config));
        assert!(session.reads_too_slowly(Time::from_millis(14_000), &config));
    }

    #[test]
    fn partial_request_does_not_extend_the_response_deadline() {
        let (config, mut session) = responding();
        let limits = Limits::default();
        for seconds in [5, 10] {
            session.read_request(Time::from_millis(seconds * 1_000), b"GET /", &limits, |_| 0);
            session.on_response(Time::from_millis(seconds * 1_000));
        }
        session.read_request(Time::from_millis(10_500), b"GET /", &limits, |_| 0);
        assert_eq!(session.next_deadline(&config), Some(Time::from_millis(11_000)));
    }

    #[test]
    fn keepalive_timeout_starts_when_the_response_is_written() {
        let (config, mut session) = responding();
        session.on_flushed(Time::from_millis(9_000), 0, &config);
        session.on_flushed(Time::from_millis(9_500), 0, &config);
        assert_eq!(session.next_deadline(&config), Some(Time::from_millis(19_000)));
        assert!(!session.reads_too_slowly(Time::MAX, &config), "it is idle");
    }

    #[test]
    fn tls_overhead_does_not_affect_progress() {
        let (config, mut session) = responding();
        session.on_flushed(Time::from_millis(2_000), 1_020, &config);
        session.on_flushed(Time::from_millis(3_000), 920, &config);
        assert_eq!(session.next_deadline(&config), Some(Time::from_millis(13_000)));
    }
}
