//! One connection, from its first byte to its last: which phase it is in, what it has sent that is not yet dealt with,
//! and until when it may stay there.
//!
//! A session reads requests out of bytes; what they mean is the shard's to say. It guards the rules that every phase but
//! an answer of this node's own ends by a time, that an answer goes on only as long as its reader takes it at
//! [`Config::answer_rate_min`], and that what is held for later is bounded by what one read brings and one head may take.

use std::net::IpAddr;
use std::time::Duration;

use bytes::Bytes;

use crate::auth::admission::MessageRate;
use crate::auth::tokens::Only;
use crate::base::id::{ChannelId, ConnId};
use crate::base::time::{Time, earlier};
use crate::broker::router::Sender;
use crate::config::Config;
use crate::rest::Cors;
use crate::wire::http::{Body, BodyKind, BodyStream, Head, HeadScan, HttpFault, Limits, RequestHead, Terms};
use crate::wire::message::{self, Reader};

/// The most bytes that a ping takes on a socket, TLS included.
const PING_BYTES_MAX: u32 = 64;

/// Why a session's socket is not read. The window to another shard is the router's reason.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Pauses {
    /// It sends more messages than it may.
    pub rate: bool,
    /// Its request waits for an answer, or its answers wait for it.
    pub request: bool,
}

impl Pauses {
    /// Whether there is any.
    pub fn any(self) -> bool {
        self.rate || self.request
    }
}

/// Whether a session's buffered input is charged to `WRS_CLIENT_MEMORY`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum InputState {
    /// It has no charge.
    Untracked,
    /// It has a charge.
    Tracked,
    /// It has a charge, and is paused until there is memory for the rest of its message.
    Waiting,
    /// It has a charge for a message that has been completed since.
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
    /// The size of its buffers.
    pub(crate) held: usize,
    /// How much of the current message has arrived.
    pub(crate) arrived: usize,
    /// The size that the buffers can reach until that message is complete. `None` unless a message is being read.
    pub(crate) needed: Option<usize>,
}

/// A request as it was sent. A body that cannot be read still leaves the head, whose rules come first.
#[derive(Debug)]
pub struct Request<H = Head> {
    /// Method, target, fields.
    pub head: H,
    /// The whole body.
    pub body: Result<Bytes, HttpFault>,
}

/// A request whose body is arriving.
#[derive(Debug)]
pub struct Arriving {
    head: RequestHead,
    body: Body,
    /// Since when: the body may take as long again as the head could.
    since: Time,
}

/// The rest of a `GET /channels`.
#[derive(Clone, Copy, Debug)]
pub struct Listing {
    /// The last channel written.
    pub after: Option<ChannelId>,
    /// How many may follow.
    pub left: u64,
    /// Whether none has been written.
    pub first: bool,
    /// How the body is written.
    pub stream: BodyStream,
}

/// How fast the other end takes its answers, whatever they are.
#[derive(Clone, Copy, Debug)]
struct Pace {
    /// When it last had nothing to take, or had taken as much as one `WRS_KEEPALIVE_TIMEOUT` asks for.
    since: Time,
    /// Bytes that it has taken since.
    taken: usize,
}

impl Pace {
    fn new(now: Time) -> Self {
        Pace { since: now, taken: 0 }
    }
}

/// A client of a channel.
#[derive(Debug)]
pub struct Client {
    /// What its messages carry.
    pub sender: Sender,
    /// Where its frames become messages.
    pub reader: Reader,
    /// Whether they may be compressed.
    pub inflates: bool,
    /// What it is kept to, if to anything: one byte, since each client costs memory.
    pub only: Option<Only>,
    /// On a stream: whether signs of life are events.
    pub beats: bool,
    /// When it last gave a sign of life: it sent something, or took more than a ping.
    pub heard: Time,
    /// When its pulse was last taken: it was pinged, or joined.
    pub pinged: Time,
    /// Bytes that its end had acknowledged then, without what does not fit: only what came since is of interest, and each
    /// client costs memory.
    pub taken: u32,
    /// Whether it has given no sign of life since.
    pub silent: bool,
    /// Its own share of `WRS_MAX_MESSAGE_RATE`.
    pub rate: MessageRate,
    /// When its reading goes on, while it is paused for its rate.
    pub resume: Option<Time>,
}

/// A client to which the close frame was sent. Once its own has come, it is the server that ends the connection (RFC 6455
/// section 7.1.1): many a client waits for that.
#[derive(Debug)]
pub struct Closing {
    /// How long its own close frame, or its end, is waited for.
    pub until: Time,
    /// Where its frames end.
    pub reader: Reader,
    /// Whether they are compressed.
    pub inflates: bool,
    /// Whether its close frame has come.
    pub answered: bool,
}

/// Where a connection stands.
#[derive(Debug)]
pub enum Phase {
    /// Between two requests, or within a head.
    Head {
        /// How far the head was searched.
        scan: HeadScan,
        /// Since when the head is under way: since accept, or its first byte.
        since: Time,
        /// Whether nothing of the next request has come, and one was answered before.
        idle: bool,
    },
    /// Within a body.
    Body(Box<Arriving>),
    /// The node works on the answer.
    Asked,
    /// The answer is a list that is written piece by piece; `asked` while a piece is made.
    Listing(Box<Listing>, bool),
    /// The last answer is on its way, or was written and there is a time for what still comes; that is discarded.
    Discarding(Option<Time>),
    /// A client of a channel, on a WebSocket.
    Client(Box<Client>),
    /// A client of a channel that only listens: messages go on and on as the body of an answer.
    Stream(Box<Client>),
    /// The close frame is on its way; what still comes is discarded, up to the other end's own.
    Closing(Box<Closing>),
}

/// What the next bytes of a session came to.
#[derive(Debug)]
pub enum Step<H = Head> {
    /// More bytes are needed.
    More,
    /// The client waits for a word before it sends its body.
    Continue,
    /// A whole request.
    Request(Box<Request<H>>),
    /// No request.
    Refused(HttpFault),
}

/// One connection.
#[derive(Debug)]
pub struct Session {
    /// Its socket.
    pub conn: ConnId,
    /// The other end's address.
    pub from: IpAddr,
    /// Where it stands.
    pub phase: Phase,
    /// How its answers are opened to pages of other origins; set by each request.
    pub cors: Cors,
    /// Its armed deadline, kept for the list of timers.
    pub timer: Option<Time>,
    /// Bytes that wait for their turn.
    pub held: Vec<u8>,
    /// Bytes given to the socket and not known to be written.
    pub unsent: usize,
    pace: Pace,
    /// Why it is not read.
    pub pauses: Pauses,
    /// Whether the other end has sent all that it will.
    pub ended: bool,
    /// Whether its time was up already while the node itself was held up.
    pub spared: bool,
    /// Whether it has one of the last files of the process: it is answered and cannot stay.
    pub is_visitor: bool,
    /// Whether it is a client that gets each message as it comes, so that nothing is to be done when its socket takes some.
    pub is_steady: bool,
    pub(crate) input: InputState,
}

impl Session {
    /// A connection that was accepted now.
    pub fn new(now: Time, conn: ConnId, from: IpAddr) -> Self {
        Session {
            conn,
            from,
            phase: Phase::Head { scan: HeadScan::default(), since: now, idle: false },
            cors: Cors::Silent,
            timer: None,
            held: Vec::new(),
            unsent: 0,
            pace: Pace::new(now),
            pauses: Pauses::default(),
            ended: false,
            spared: false,
            is_visitor: false,
            is_steady: false,
            input: InputState::Untracked,
        }
    }

    /// Whether it has buffered input, or is still charged for some.
    #[inline]
    pub(crate) fn has_input(&self) -> bool {
        let is_within = match &self.phase {
            Phase::Client(client) => client.reader.is_within(),
            Phase::Body(_) => true,
            _ => false,
        };
        is_within || !self.held.is_empty() || self.input != InputState::Untracked
    }

    /// Returns the input that it has buffered.
    pub(crate) fn buffered(&self, message_bytes_max: usize) -> Buffered {
        let limits = message::Limits { message_bytes_max: message_bytes_max as u64 };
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

    /// Frees the unused capacity of its input buffers.
    pub(crate) fn shrink_buffers(&mut self) {
        match &mut self.phase {
            Phase::Body(arriving) => arriving.body.shrink_to_fit(),
            Phase::Client(client) => client.reader.shrink_to_fit(),
            _ => {}
        }
    }

    /// Whether it is paused until there is memory for the rest of its message.
    pub(crate) fn is_waiting(&self) -> bool {
        self.input == InputState::Waiting
    }

    /// Ends that pause. Its duration does not count towards the deadline of a request body.
    pub(crate) fn stop_waiting(&mut self, waited: Duration) {
        self.input = InputState::Tracked;
        if let Phase::Body(arriving) = &mut self.phase {
            arriving.since = arriving.since + waited;
        }
    }

    /// The client that it is, if it is one.
    pub fn client(&self) -> Option<&Client> {
        match &self.phase {
            Phase::Client(client) | Phase::Stream(client) => Some(client),
            _ => None,
        }
    }

    /// Its time was up while the node itself was held up: it has it once more. False: it had.
    pub fn spare(&mut self, now: Time, config: &Config) -> bool {
        if self.is_over() || std::mem::replace(&mut self.spared, true) {
            return false;
        }
        self.pace = Pace::new(now);
        match &mut self.phase {
            Phase::Head { since, .. } => *since = now,
            Phase::Body(arriving) => arriving.since = now,
            Phase::Discarding(Some(until)) => *until = now + config.discard_timeout,
            Phase::Closing(closing) => closing.until = now + config.close_timeout,
            Phase::Asked | Phase::Listing(..) | Phase::Discarding(None) | Phase::Client(_) | Phase::Stream(_) => {}
        }
        true
    }

    /// Something of an answer is about to be queued: its reader's time starts, unless it has more to take.
    pub fn owes_from(&mut self, now: Time) {
        if self.unsent == 0 {
            self.pace = Pace::new(now);
        }
    }

    /// A write was tried, and so many bytes are left.
    pub fn flushed(&mut self, now: Time, unsent: usize, config: &Config) {
        // With TLS what is left may be more than there was.
        let taken = self.unsent.saturating_sub(unsent);
        self.unsent = unsent;
        self.pace.taken = self.pace.taken.saturating_add(taken);
        if taken > 0 && (unsent == 0 || self.pace.taken >= config.answer_bytes_min()) {
            self.pace = Pace::new(now);
        }
    }

    /// Whether its time is up because it takes its answers too slowly.
    pub fn is_too_slow(&self, now: Time, config: &Config) -> bool {
        self.pace_deadline(config).is_some_and(|at| at <= now)
    }

    /// Until when enough of its answers must be taken, whatever else it does meanwhile; `None` while nothing is under way,
    /// and where the end of its socket is settled or close codes speak.
    fn pace_deadline(&self, config: &Config) -> Option<Time> {
        match self.phase {
            Phase::Head { .. } | Phase::Body(_) | Phase::Asked | Phase::Listing(..) | Phase::Discarding(None) => {
                (self.unsent > 0).then(|| self.pace.since + config.keepalive_timeout)
            }
            Phase::Discarding(Some(_)) | Phase::Client(_) | Phase::Stream(_) | Phase::Closing(_) => None,
        }
    }

    /// Ready for the next request.
    pub fn answered(&mut self, now: Time) {
        self.spared = false;
        self.phase = Phase::Head { scan: HeadScan::default(), since: now, idle: true };
    }

    /// Takes bytes from the front: how many were used up, and what they came to. Bytes that are not used up belong in
    /// front of those that come next. If a body follows a head, `body_max` says how many bytes it may have.
    pub fn read_request(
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
                    Ok(Some(head)) => self.head_is_here(now, head, limits, body_max),
                    Err(fault) => (bytes.len(), Step::Refused(fault)),
                }
            }
            Phase::Body(arriving) => match arriving.body.read(bytes) {
                Ok((used, false)) => (used, Step::More),
                Ok((used, true)) => (used, self.body_is_here(Ok(()))),
                Err(fault) => (bytes.len(), self.body_is_here(Err(fault))),
            },
            Phase::Asked
            | Phase::Listing(..)
            | Phase::Discarding(_)
            | Phase::Client(_)
            | Phase::Stream(_)
            | Phase::Closing(_) => (0, Step::More),
        }
    }

    fn head_is_here(
        &mut self,
        now: Time,
        head: RequestHead,
        limits: &Limits,
        body_max: impl FnOnce(&RequestHead) -> usize,
    ) -> (usize, Step<RequestHead>) {
        let used = head.size;
        let (waits, kind) = (head.expect_continue, head.body);
        let body_bytes_max = if kind == BodyKind::None { 0 } else { body_max(&head) };
        let mut body = match Body::new(kind, &Limits { body_bytes_max, ..*limits }) {
            Ok(body) => body,
            Err(fault) => {
                self.phase = Phase::Asked;
                return (used, Step::Request(Box::new(Request { head, body: Err(fault) })));
            }
        };
        match body.read(&[]) {
            Ok((_, true)) => {
                self.phase = Phase::Asked;
                (used, Step::Request(Box::new(Request { head, body: Ok(body.into_bytes()) })))
            }
            Ok(_) | Err(_) => {
                self.phase = Phase::Body(Box::new(Arriving { head, body, since: now }));
                (used, if waits { Step::Continue } else { Step::More })
            }
        }
    }

    fn body_is_here(&mut self, read: Result<(), HttpFault>) -> Step<RequestHead> {
        self.input.complete();
        match std::mem::replace(&mut self.phase, Phase::Asked) {
            Phase::Body(arriving) => {
                let Arriving { head, body, .. } = *arriving;
                Step::Request(Box::new(Request { head, body: read.map(|()| body.into_bytes()) }))
            }
            other => {
                self.phase = other;
                Step::More
            }
        }
    }

    /// The terms of an answer to a request that took too long.
    pub fn late_terms(&self) -> Terms {
        match &self.phase {
            Phase::Body(arriving) => Terms::of(&arriving.head).closing(),
            _ => Terms::UNREADABLE,
        }
    }

    /// Whether nothing of a request has come since the last answer.
    pub fn is_idle(&self) -> bool {
        matches!(self.phase, Phase::Head { .. }) && self.held.is_empty() && self.unsent == 0
    }

    /// Whether nothing more is to be said on it, by either end.
    pub fn is_over(&self) -> bool {
        let over = match &self.phase {
            Phase::Discarding(_) => self.ended,
            Phase::Closing(closing) => self.ended || closing.answered,
            Phase::Head { .. }
            | Phase::Body(_)
            | Phase::Asked
            | Phase::Listing(..)
            | Phase::Client(_)
            | Phase::Stream(_) => false,
        };
        over && self.unsent == 0
    }

    /// Until when things may stay as they are; `None` where the node itself must answer first.
    pub fn deadline(&self, config: &Config) -> Option<Time> {
        let phase = match &self.phase {
            Phase::Head { idle: true, .. } | Phase::Listing(..) | Phase::Discarding(None) => {
                Some(self.pace.since + config.keepalive_timeout)
            }
            Phase::Head { since, .. } => Some(*since + config.handshake_timeout),
            Phase::Body(_) if self.is_waiting() => None,
            Phase::Body(arriving) => Some(arriving.since + config.handshake_timeout),
            Phase::Asked => None,
            Phase::Discarding(Some(until)) => return Some(*until),
            Phase::Closing(closing) => return Some(if self.is_over() { Time::ZERO } else { closing.until }),
            Phase::Client(client) => return client.deadline(config.ping_interval),
            Phase::Stream(client) => return client.deadline(Some(config.beat_interval)),
        };
        earlier(phase, self.pace_deadline(config))
    }
}

impl Client {
    /// One that has just joined.
    pub fn new(now: Time, sender: Sender, inflates: bool) -> Self {
        Client {
            sender,
            reader: Reader::new(),
            inflates,
            only: None,
            beats: false,
            heard: now,
            pinged: now,
            taken: 0,
            silent: false,
            rate: MessageRate::new(),
            resume: None,
        }
    }

    /// When it will have given no sign of life for an interval since its last ping; `None` if it has given one, or no pings
    /// are sent.
    pub fn lost(&self, interval: Option<Duration>) -> Option<Time> {
        self.next_ping(interval).filter(|_| self.silent)
    }

    /// It has given a sign of life.
    pub fn hear(&mut self, now: Time) {
        (self.heard, self.silent) = (now, false);
    }

    /// Its end has acknowledged so many bytes since the beginning.
    pub fn took(&mut self, now: Time, bytes: u64) {
        let bytes = bytes as u32;
        // Nothing but our own signs of life comes back from a stream: that they were taken is a sign, too.
        let is_stream = self.sender.form.is_stream();
        if bytes.wrapping_sub(self.taken) > if is_stream { 0 } else { PING_BYTES_MAX } {
            self.hear(now);
        }
        self.taken = bytes;
    }

    /// When it is to be pinged next; `None` when no pings are sent.
    pub fn next_ping(&self, interval: Option<Duration>) -> Option<Time> {
        interval.map(|interval| self.pinged + interval)
    }

    fn deadline(&self, interval: Option<Duration>) -> Option<Time> {
        earlier(self.next_ping(interval), self.resume)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answering() -> (Config, Session) {
        let config = Config { keepalive_timeout: Duration::from_secs(10), answer_rate_min: 10, ..Config::default() };
        let conn = ConnId { index: 0, generation: 0 };
        let mut session = Session::new(Time::ZERO, conn, IpAddr::from([127, 0, 0, 1]));
        session.owes_from(Time::from_millis(1_000));
        session.unsent = 1_000;
        session.answered(Time::from_millis(1_000));
        (config, session)
    }

    #[test]
    fn an_answer_has_its_time_again_once_enough_of_it_is_taken() {
        let (config, mut session) = answering();
        let at = |session: &Session| session.deadline(&config).unwrap();
        assert_eq!(config.answer_bytes_min(), 100);
        session.flushed(Time::from_millis(3_000), 901, &config);
        assert_eq!(at(&session), Time::from_millis(11_000), "a byte too little");
        session.flushed(Time::from_millis(4_000), 900, &config);
        assert_eq!(at(&session), Time::from_millis(14_000));
        session.flushed(Time::from_millis(5_000), 900, &config);
        session.owes_from(Time::from_millis(6_000));
        assert_eq!(at(&session), Time::from_millis(14_000), "neither a try nor a further answer is progress");
        assert!(!session.is_too_slow(Time::from_millis(13_999), &config));
        assert!(session.is_too_slow(Time::from_millis(14_000), &config));
    }

    #[test]
    fn half_a_request_buys_no_time_for_the_answer_before() {
        let (config, mut session) = answering();
        let limits = Limits::default();
        for seconds in [5, 10] {
            session.read_request(Time::from_millis(seconds * 1_000), b"GET /", &limits, |_| 0);
            session.answered(Time::from_millis(seconds * 1_000));
        }
        session.read_request(Time::from_millis(10_500), b"GET /", &limits, |_| 0);
        assert_eq!(session.deadline(&config), Some(Time::from_millis(11_000)));
    }

    #[test]
    fn callers_of_the_first_release_get_every_field_in_a_map() {
        let mut session = Session::new(Time::ZERO, ConnId { index: 0, generation: 0 }, [127, 0, 0, 1].into());
        let bytes = b"GET http://b/ HTTP/1.1\r\nHost: a\r\nX-Own: 1\r\n\r\n";
        let (used, Step::Request(request)) = session.next_request(Time::ZERO, bytes, &Limits::default()) else {
            panic!("no request")
        };
        assert_eq!((used, request.head.host()), (bytes.len(), "b"));
        assert_eq!(request.head.headers["x-own"], "1");
    }

    #[test]
    fn the_wait_for_the_next_request_begins_when_the_answer_is_taken() {
        let (config, mut session) = answering();
        session.flushed(Time::from_millis(9_000), 0, &config);
        session.flushed(Time::from_millis(9_500), 0, &config);
        assert_eq!(session.deadline(&config), Some(Time::from_millis(19_000)));
        assert!(!session.is_too_slow(Time::MAX, &config), "it is idle");
    }

    #[test]
    fn what_tls_adds_is_no_progress_and_takes_none_back() {
        let (config, mut session) = answering();
        session.flushed(Time::from_millis(2_000), 1_020, &config);
        session.flushed(Time::from_millis(3_000), 920, &config);
        assert_eq!(session.deadline(&config), Some(Time::from_millis(13_000)));
    }
}
