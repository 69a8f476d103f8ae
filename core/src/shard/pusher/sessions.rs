//! Clients without a WebSocket: the fallback of pusher-js, which is SockJS by its frames.
//!
//! Such a client has a *session* on the shard that its first request came to. What it says and what it is told comes by further requests,
//! each of which may reach any node. They find the session through a channel of its own: whoever has a request whispers there, and the
//! session answers the request's shard by name. So no balancer has to be sticky.
//!
//! The session is the client: it is admitted, counted and rate-limited like a WebSocket. Its requests are not counted.
//!
//! A browser lets a stream grow to 256 KiB, then drops it and opens another. What was sent in between would be lost, so a session stops
//! exactly there, and goes on with the next request.

use std::net::IpAddr;
use std::time::Duration;

use ::http::StatusCode;
use bytes::Bytes;

use super::super::carrier::{Carrier, FallbackRequest, Greeting};
use super::super::clients::NOBODY;
use super::super::passes::Access;
use super::super::times::HELD_UP;
use super::super::{Shard, Wake};
use super::inbound::InboundQueue;
use super::outbound::{OutboundQueue, SHARED_BYTES_MIN, STREAM_CHARS};
use super::scheduler::Task;
use super::{APP_NOT_FOUND, Exit, Speaker};
use crate::action::Actions;
use crate::auth::tokens::May;
use crate::base::id::{ChannelId, ClientId, ConnId, Life};
use crate::base::time::{Time, earlier};
use crate::broker::encoding::Form;
use crate::broker::router::Sender;
use crate::broker::table::SlotIndex;
use crate::client_memory::{ClientMemory, Exhausted};
use crate::protocol::pusher::codec::{Kind, Told, Whisper, Word, socket_id};
use crate::rest::{Answer, Cors, Problem, RETRY_AFTER};
use crate::telemetry::event::Event;
use crate::telemetry::metrics::{Counter, Limit};
use crate::transport::session::{Client, Phase, Session};
use crate::wire::frame::CloseCode;
use crate::wire::http::{RequestHead, Terms};

/// How long a session waits for the next request.
const PATIENCE: Duration = Duration::from_secs(5);
/// Likewise if the client has cut off the last one, after which none is to be expected: it may have been overtaken.
const PATIENCE_WITH_THE_GONE: Duration = Duration::from_secs(1);
/// How long a request that takes one answer waits for something to tell.
const POLL_WAIT: Duration = Duration::from_secs(25);
/// How long a session waits before it checks again whether a full peer window has room.
const WINDOW_RETRY: Duration = Duration::from_millis(5);
/// Closes a session whose inbound queue is full. pusher-js reconnects after one second.
const SENDING_TOO_FAST: (CloseCode, &str) = (CloseCode(4100), "client is sending too fast");
/// Closes a session for whose messages the node has no memory.
const OUT_OF_MEMORY: (CloseCode, &str) = (CloseCode(4100), Exhausted::REASON);
/// Bytes of a response that are prepared per unit of work.
const BYTES_PER_WORK: usize = 512;
/// The type of the answers, which are lines of letters and JSON.
pub(super) const LINES: &str = "application/javascript; charset=UTF-8";

/// What a session calls the channel of its own. No client may use such a name.
const INBOX: &str = "\0";

/// What a session has to tell, and to whom.
#[derive(Debug)]
pub(super) struct Mailbox {
    /// Where requests find it.
    inbox: ChannelId,
    /// The client's place in the lobby, by which the node counts it.
    lobby: Sender,
    /// The address that it counts towards.
    from: IpAddr,
    inbound: InboundQueue,
    /// When the next inbound message is processed.
    resume: Option<Time>,
    outbound: OutboundQueue,
    /// Whether a [`Task::Deliver`] is pending.
    is_delivering: bool,
    /// The request that takes what it is told.
    taker: Option<Sent>,
    /// When it ends if none comes.
    expires: Option<Time>,
    /// Whether `expires` was postponed because the node itself had stalled.
    is_spared: bool,
    /// The earlier of `resume` and `expires`.
    timer: Option<Time>,
    /// Why it was closed, while no request has taken that.
    closed: Option<(CloseCode, &'static str)>,
}

impl Mailbox {
    fn new(inbox: ChannelId, lobby: Sender, from: IpAddr, memory: &ClientMemory) -> Self {
        Mailbox {
            inbox,
            lobby,
            from,
            inbound: InboundQueue::new(memory),
            resume: None,
            outbound: OutboundQueue::new(memory),
            is_delivering: false,
            taker: None,
            expires: None,
            is_spared: false,
            timer: None,
            closed: None,
        }
    }

    /// Whether a request is waiting that can take more lines.
    fn can_send(&self) -> bool {
        self.taker.as_ref().is_some_and(|taker| taker.chars <= STREAM_CHARS)
    }

    /// Returns whether to schedule a [`Task::Deliver`], and notes that one is pending.
    fn starts_delivering(&mut self) -> bool {
        let starts = !self.is_delivering && self.can_send() && (self.outbound.bytes() > 0 || self.closed.is_some());
        self.is_delivering |= starts;
        starts
    }
}

/// A request to which lines are sent, maybe on another node.
#[derive(Debug)]
struct Sent {
    client: ClientId,
    /// Whether its answer has no end.
    streams: bool,
    chars: usize,
}

/// A request of this shard that takes what a session is told.
#[derive(Debug)]
pub(super) struct Taker {
    /// Where the session is reached.
    inbox: ChannelId,
    /// The connection and its encoding, if the response is a stream.
    stream: Option<(ConnId, Form)>,
}

impl Shard {
    /// The channel through which the session with this name is reached.
    pub(super) fn session_channel(&self, app: usize, name: &str) -> Option<ChannelId> {
        self.hidden_channel(app, &format!("session {name}"))
    }

    /// `POST …/xhr_streaming` and `…/xhr`: a client without a WebSocket begins, or asks for what comes next.
    pub(super) fn take_lines(
        &mut self,
        now: Time,
        session: &mut Session,
        head: &RequestHead,
        request: FallbackRequest,
        (terms, from): (Terms, IpAddr),
        out: &mut Actions,
    ) -> Result<(), Problem> {
        let lobby = self.hidden_channel(request.app, "lobby").ok_or(Problem::not_found(APP_NOT_FOUND))?;
        if !self.has_session(request.inbox) {
            let client = (lobby, Carrier::Fallback(request), Access::ALL);
            return self.join(now, session, head, client, (terms, from), out);
        }
        self.check_client_origin(head)?;
        if self.is_draining() {
            return Err(Problem::unavailable("The node is shutting down. Retry on another node.", RETRY_AFTER));
        }
        self.attach_request(now, session, terms, request, out);
        Ok(())
    }

    /// The first request of a session has been admitted as the client `lobby`.
    pub(in super::super) fn open_session(
        &mut self,
        now: Time,
        session: &mut Session,
        lobby: Sender,
        request: FallbackRequest,
        (terms, from): (Terms, IpAddr),
        out: &mut Actions,
    ) {
        let FallbackRequest { app, inbox, .. } = request;
        let (client, lobby) = (lobby.client, Sender { conn: NOBODY, ..lobby });
        self.router.metrics.joined();
        if !self.has_session(inbox) {
            self.report(Event::ClientJoined { channel: lobby.channel, client }, out);
            let mailbox = Box::new(Mailbox::new(inbox, lobby, from, &self.memory));
            self.pusher.speakers.insert(client.serial, Speaker::new(client, app, Exit::Session(mailbox), &self.memory));
            self.pusher.sessions.insert(inbox, client.serial);
            self.enter_room(client.serial, INBOX, inbox, (Kind::Public, None), out);
        } else {
            // Another request has opened the session in the meantime.
            self.depart(&lobby, from, out);
        }
        self.attach_request(now, session, terms, request, out);
        if request.streams {
            self.go_on(now, session, out);
        }
    }

    /// Makes a request the one that receives the messages of its session.
    fn attach_request(
        &mut self,
        now: Time,
        session: &mut Session,
        terms: Terms,
        request: FallbackRequest,
        out: &mut Actions,
    ) {
        let FallbackRequest { inbox, streams, .. } = request;
        let (client, conn) = (self.next_client(), session.conn);
        let form = Form::Quoted { in_chunks: !terms.http_1_0 };
        if streams {
            let (date, cors) = (self.date, std::mem::replace(&mut session.cors, Cors::Silent));
            let greeting = Greeting { client, terms, date: &date, cors: &cors, may: May::ALL, at: None };
            self.send_with(session, out, |bytes| Carrier::Stream { form, beats: false }.open(bytes, &greeting));
            self.router.metrics.answered(200);
            // The stream subscribes to nothing, so it has no slot in the roster.
            let sender = Sender { client, conn, channel: inbox, slot: SlotIndex::MAX, form };
            session.phase = Phase::Stream(Box::new(Client::new(now, sender, false)));
            session.is_steady = true;
        } else {
            self.wait_on(client.serial, (conn, terms), inbox, now + POLL_WAIT);
        }
        self.pusher.takers.insert(client.serial, Taker { inbox, stream: streams.then_some((conn, form)) });
        self.tell_session(inbox, client, Whisper::Takes(client, streams), out);
        if streams && session.ended {
            self.close_client(now, session, CloseCode::GOING_AWAY, "", out);
        }
    }

    /// Whether the session behind a channel is on this shard or another.
    fn has_session(&mut self, inbox: ChannelId) -> bool {
        let slot = self.router.roster.find(inbox);
        let elsewhere =
            |slot| self.router.roster.at(slot).is_some_and(|local| local.abroad || !local.elsewhere.is_empty());
        self.pusher.sessions.contains_key(&inbox) || slot.is_some_and(elsewhere)
    }

    /// All others know where the session is: the client may begin.
    pub(super) fn session_is_open(&mut self, serial: u64, out: &mut Actions) {
        let Some(speaker) = self.pusher.speakers.get(&serial) else { return };
        let id = socket_id(speaker.client);
        self.queue_lines(serial, Ok(Bytes::from_static(b"o\n")), out);
        self.tell_speaker(serial, Told::Established(&id), out);
    }

    /// `POST …/xhr_send`: what the client says, as a list of texts.
    pub(super) fn say_in_session(
        &mut self,
        now: Time,
        conn: ConnId,
        inbox: ChannelId,
        body: &[u8],
        out: &mut Actions,
    ) -> Result<Answer, Problem> {
        let said: Vec<String> = serde_json::from_slice(body)
            .map_err(|error| Problem::bad_request(format!("The body must be a JSON array of strings: {error}.")))?;
        if !self.has_session(inbox) {
            return Err(Problem::not_found("Session not found. It may have expired."));
        }
        let limit = self.config.message_bytes_max;
        if said.iter().any(|text| text.len() > limit) {
            self.limit_reached(now, Limit::MessageSize, out);
            let detail = format!("The message is too large. The limit is {limit} bytes (WRS_MAX_MESSAGE_SIZE).");
            return Err(Problem::new(StatusCode::PAYLOAD_TOO_LARGE, detail));
        }
        for text in said {
            let said = Whisper::Said(Bytes::from(text));
            match self.pusher.sessions.contains_key(&inbox) {
                true => self.hear_in_session(now, inbox, said, out),
                false => self.whisper_from(Some(conn), inbox, self.nobody_here(), &said, out),
            }
        }
        Ok(Answer { status: StatusCode::NO_CONTENT, content_type: None, fields: Vec::new(), body: Bytes::new() })
    }

    fn tell_session(&mut self, inbox: ChannelId, from: ClientId, whisper: Whisper, out: &mut Actions) {
        let now = self.router.scribe.now;
        match self.pusher.sessions.contains_key(&inbox) {
            true => self.hear_in_session(now, inbox, whisper, out),
            false => self.whisper(inbox, from, &whisper, out),
        }
    }

    /// Something is said to the session behind a channel, if that is here.
    pub(super) fn hear_in_session(&mut self, now: Time, inbox: ChannelId, whisper: Whisper, out: &mut Actions) {
        let Some(serial) = self.pusher.sessions.get(&inbox).copied() else { return };
        match whisper {
            Whisper::Said(text) => {
                let Some(mailbox) = self.open_mailbox(serial) else { return };
                match mailbox.inbound.push(&text) {
                    Ok(true) if mailbox.resume.is_none() => self.process_inbound(now, serial, out),
                    Ok(true) => {}
                    Ok(false) => self.close_session(serial, SENDING_TOO_FAST, out),
                    Err(Exhausted) => self.close_for_memory(serial, out),
                }
            }
            Whisper::Takes(client, streams) => self.takes(serial, client, streams, out),
            Whisper::TakesNoMore(client, cut) => {
                let is_full = |taker: &Sent| taker.streams && taker.chars > STREAM_CHARS;
                let is_full = self.mailbox(serial).and_then(|mailbox| mailbox.taker.as_ref()).is_some_and(is_full);
                let patience = if cut && !is_full { PATIENCE_WITH_THE_GONE } else { PATIENCE };
                self.wait_for_taker(serial, client, patience);
            }
            _ => {}
        }
    }

    /// Processes the queued messages of a session as far as its rate limit and the peer windows allow.
    fn process_inbound(&mut self, now: Time, serial: u64, out: &mut Actions) {
        let rate = self.config.message_rate_max;
        let mut busy = None;
        loop {
            // All sessions publish as `NOBODY`, which the router pauses in place of a socket.
            let congested = self.router.is_paused(NOBODY).then(|| now + WINDOW_RETRY);
            let Some(mailbox) = self.open_mailbox(serial).filter(|mailbox| !mailbox.inbound.is_empty()) else { return };
            let limited = mailbox.inbound.delayed_until(now, rate);
            if let Some(resume) = limited.or(congested).or(busy) {
                mailbox.resume = Some(resume);
                self.router.metrics.add(Counter::RateLimited, u64::from(limited.is_some()));
                return self.arm_session_timer(serial);
            }
            let Some(text) = mailbox.inbound.pop(now, rate) else { return };
            match self.hear_speaker(now, serial, &text, out) {
                Ok(()) => busy = self.pusher_busy_until(now),
                Err(fault) => self.close_session(serial, (fault.code, fault.reason), out),
            }
        }
    }

    fn arm_session_timer(&mut self, serial: u64) {
        if let Some(Speaker { exit: Exit::Session(mailbox), .. }) = self.pusher.speakers.get_mut(&serial) {
            self.timers.set(&mut mailbox.timer, Wake::Speaker(serial), earlier(mailbox.resume, mailbox.expires));
        }
    }

    fn mailbox(&mut self, serial: u64) -> Option<&mut Mailbox> {
        match &mut self.pusher.speakers.get_mut(&serial)?.exit {
            Exit::Session(mailbox) => Some(mailbox),
            Exit::Socket(_) => None,
        }
    }

    fn open_mailbox(&mut self, serial: u64) -> Option<&mut Mailbox> {
        self.mailbox(serial).filter(|mailbox| mailbox.closed.is_none())
    }

    /// A request takes what the client is told from now on.
    fn takes(&mut self, serial: u64, client: ClientId, streams: bool, out: &mut Actions) {
        let Some(mailbox) = self.mailbox(serial) else { return };
        let before = mailbox.taker.replace(Sent { client, streams, chars: 0 });
        (mailbox.expires, mailbox.is_spared) = (None, false);
        self.arm_session_timer(serial);
        if let Some(before) = before.filter(|before| before.client != client) {
            // The browser has given it up, or is about to.
            let to = (before.client.life, before.client.shard);
            self.send_word(to, &Word::Give(before.client.serial, true, Bytes::new()), out);
        }
        self.give(serial, out);
    }

    /// A request has gone: the session ends soon, unless another comes. Does nothing if another has come already.
    fn wait_for_taker(&mut self, serial: u64, gone: ClientId, patience: Duration) {
        let until = self.router.scribe.now + patience;
        let Some(mailbox) = self.mailbox(serial) else { return };
        if mailbox.taker.as_ref().is_none_or(|taker| taker.client != gone) {
            return;
        }
        (mailbox.taker, mailbox.expires) = (None, Some(until));
        self.arm_session_timer(serial);
    }

    /// A session has expired, or may process its next inbound message.
    pub(in super::super) fn speaker_is_due(&mut self, now: Time, serial: u64, out: &mut Actions) {
        let Some(mailbox) = self.mailbox(serial) else { return };
        mailbox.timer = None;
        if !mailbox.is_spared && mailbox.expires.is_some_and(|at| now.since(at) >= HELD_UP) {
            // The node itself has stalled, so the client's next request may be waiting to be read.
            (mailbox.expires, mailbox.is_spared) = (Some(now + PATIENCE), true);
        }
        if mailbox.expires.is_some_and(|at| at <= now) {
            return self.end_session(serial, (CloseCode::GOING_AWAY, "session expired"), out);
        }
        mailbox.resume = None;
        self.process_inbound(now, serial, out);
        self.arm_session_timer(serial);
    }

    /// Queues encoded lines for a session, or closes it if there is no room for them.
    pub(super) fn queue_lines(&mut self, serial: u64, lines: Result<Bytes, Exhausted>, out: &mut Actions) {
        let limit = self.config.send_buffer_bytes_max;
        let Some(mailbox) = self.open_mailbox(serial) else { return };
        if lines.and_then(|lines| mailbox.outbound.push(lines)).is_err() {
            return self.close_for_memory(serial, out);
        }
        if mailbox.outbound.bytes() > limit {
            mailbox.outbound.clear();
            self.router.metrics.add(Counter::SlowClients, 1);
            return self.close_session(serial, (CloseCode::TOO_SLOW, "reading too slowly"), out);
        }
        self.give(serial, out);
    }

    fn close_for_memory(&mut self, serial: u64, out: &mut Actions) {
        self.memory_exhausted(self.router.scribe.now, out);
        if let Some(mailbox) = self.mailbox(serial) {
            mailbox.outbound.clear();
        }
        self.close_session(serial, OUT_OF_MEMORY, out);
    }

    /// Sends what waits to the request that takes it.
    fn give(&mut self, serial: u64, out: &mut Actions) {
        if self.mailbox(serial).is_some_and(Mailbox::starts_delivering) {
            self.schedule(Task::Deliver(serial), out);
        }
    }

    /// Runs [`Task::Deliver`]. Returns the work done.
    pub(super) fn deliver_lines(&mut self, serial: u64, out: &mut Actions) -> Option<usize> {
        let Exit::Session(mailbox) = &mut self.pusher.speakers.get_mut(&serial)?.exit else { return None };
        mailbox.is_delivering = false;
        let taker = mailbox.taker.as_mut().filter(|taker| taker.chars <= STREAM_CHARS)?;
        let (client, streams) = (taker.client, taker.streams);
        let peer = self.router.toward(client.life, client.shard);
        // While the peer's window is full, the lines wait in the queue, where they are shared and limited.
        let is_congested = peer.is_some_and(|peer| self.router.windows.is_full(peer));
        let lines = if is_congested { Bytes::new() } else { mailbox.outbound.take(&mut taker.chars) };
        let work = lines.len() / BYTES_PER_WORK;
        if !lines.is_empty() {
            self.send_word((client.life, client.shard), &Word::Give(client.serial, !streams, lines), out);
            if !streams {
                self.wait_for_taker(serial, client, PATIENCE);
            }
        }
        let mailbox = self.mailbox(serial)?;
        if let Some(why) = mailbox.closed.filter(|_| mailbox.outbound.bytes() == 0 && mailbox.can_send()) {
            self.end_session(serial, why, out);
        } else if mailbox.starts_delivering() {
            self.defer(Task::Deliver(serial));
        }
        Some(work)
    }

    /// A session has sent lines to a request of this shard.
    pub(super) fn give_lines(&mut self, now: Time, serial: u64, last: bool, lines: Bytes, out: &mut Actions) {
        let Some(taker) = self.pusher.takers.get(&serial) else { return };
        let lines = self.pusher.bodies.share(lines);
        let Some((conn, form)) = taker.stream else {
            self.pusher.takers.remove(&serial);
            return self.answer_errand(now, serial, Ok(Answer::body(LINES, lines)), out);
        };
        let Some(mut session) = self.sessions.take(conn) else { return };
        if lines.len() >= SHARED_BYTES_MIN {
            // The chunk's framing is sent separately, so that the lines are not copied.
            if form.is_in_chunks() {
                self.send(&mut session, Bytes::from(format!("{:x}\r\n", lines.len())), out);
            }
            self.send(&mut session, lines, out);
            if form.is_in_chunks() {
                self.send(&mut session, Bytes::from_static(b"\r\n"), out);
            }
        } else if !lines.is_empty() {
            let bytes = form.piece(lines.len(), |out| out.extend_from_slice(&lines));
            self.send(&mut session, bytes, out);
        }
        if last {
            self.pusher.takers.remove(&serial);
            self.close_client(now, &mut session, CloseCode::NORMAL, "", out);
        }
        self.put_back(session);
    }

    /// A request that took what a client is told has ended; `cut`: the client has cut it off.
    pub(super) fn takes_no_more(&mut self, serial: u64, cut: bool, out: &mut Actions) {
        if let Some(taker) = self.pusher.takers.remove(&serial) {
            let client = ClientId { life: self.router.life, shard: self.here, serial };
            self.tell_session(taker.inbox, client, Whisper::TakesNoMore(client, cut), out);
        }
    }

    /// The node is shutting down: its sessions and its long polls end like its WebSockets.
    pub(in super::super) fn drain_fallback(&mut self, now: Time, out: &mut Actions) {
        let why = (CloseCode::GOING_AWAY, "the node is shutting down");
        let sessions: Vec<u64> = self.pusher.sessions.values().copied().collect();
        for serial in sessions {
            self.end_session(serial, why, out);
        }
        let polls = self.pusher.takers.iter().filter(|(_, taker)| taker.stream.is_none());
        for serial in polls.map(|(serial, _)| *serial).collect::<Vec<_>>() {
            self.answer_errand(now, serial, Ok(Answer::body(LINES, close_line(why))), out);
        }
    }

    /// A node's life has ended, and with it the requests that it had.
    pub(super) fn forget_takers_of(&mut self, life: Life) {
        let serials: Vec<u64> = self.pusher.sessions.values().copied().collect();
        for serial in serials {
            let taker = self.mailbox(serial).and_then(|mailbox| mailbox.taker.as_ref().map(|taker| taker.client));
            if let Some(taker) = taker.filter(|taker| taker.life == life) {
                self.wait_for_taker(serial, taker, PATIENCE);
            }
        }
    }

    /// Closes a speaker, whichever way it is connected.
    pub(super) fn close_speaker(
        &mut self,
        now: Time,
        serial: u64,
        (code, why): (CloseCode, &'static str),
        out: &mut Actions,
    ) {
        match self.pusher.speakers.get(&serial).map(|speaker| &speaker.exit) {
            Some(Exit::Socket(conn)) => self.close_by(now, *conn, code, why, out),
            Some(Exit::Session(_)) => self.close_session(serial, (code, why), out),
            None => {}
        }
    }

    /// Closes a session. It leaves its channels now, and ends once a request has taken the reason or none has come. A client between
    /// two requests would otherwise take the end for a lost line and come back, though the code may tell it not to.
    fn close_session(&mut self, serial: u64, why: (CloseCode, &'static str), out: &mut Actions) {
        let Some(mailbox) = self.open_mailbox(serial) else { return };
        mailbox.closed = Some(why);
        mailbox.inbound.clear();
        let names = self.pusher.speakers.get(&serial).into_iter().flat_map(|speaker| speaker.seats.keys());
        for name in names.filter(|name| *name != INBOX).cloned().collect::<Vec<_>>() {
            self.leave_room(serial, &name, out);
        }
        self.give(serial, out);
    }

    /// Ends the session of a client without a socket, with a last word to whoever takes it.
    pub(super) fn end_session(&mut self, serial: u64, (code, why): (CloseCode, &'static str), out: &mut Actions) {
        let Some(mailbox) = self.mailbox(serial) else { return };
        let (inbox, taker, mut timer) = (mailbox.inbox, mailbox.taker.take(), mailbox.timer.take());
        let (lobby, from) = (mailbox.lobby, mailbox.from);
        self.timers.set(&mut timer, Wake::Speaker(serial), None);
        if let Some(Sent { client, .. }) = taker {
            let last = close_line((code, why));
            self.send_word((client.life, client.shard), &Word::Give(client.serial, true, last), out);
        }
        self.router.metrics.closed(code.0);
        self.report(Event::ClientLeft { channel: lobby.channel, client: lobby.client, code: code.0 }, out);
        self.depart(&lobby, from, out);
        self.pusher.sessions.remove(&inbox);
    }
}

/// The last line of a session.
fn close_line((code, reason): (CloseCode, &str)) -> Bytes {
    Bytes::from(format!("c[{},\"{reason}\"]\n", code.0))
}
