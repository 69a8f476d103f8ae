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

use std::collections::VecDeque;
use std::net::IpAddr;
use std::time::Duration;

use ::http::StatusCode;
use bytes::{Bytes, BytesMut};

use super::super::carrier::{Carrier, Greeting};
use super::super::clients::NOBODY;
use super::super::passes::Access;
use super::super::{Shard, Wake};
use super::inbound::InboundQueue;
use super::{Exit, NO_SUCH_APP, Speaker};
use crate::action::Actions;
use crate::event::Event;
use crate::form::Form;
use crate::id::{ChannelId, ClientId, ConnId, Life};
use crate::metrics::{Counter, Limit};
use crate::passes::May;
use crate::pusher::{Kind, Told, Whisper, Word, socket_id};
use crate::rest::{Answer, Cors, Problem, RETRY_AFTER};
use crate::roster::SlotIndex;
use crate::router::Sender;
use crate::session::{Client, Phase, Session};
use crate::time::{Time, earlier};
use crate::wire::events::put_quoted;
use crate::wire::frame::CloseCode;
use crate::wire::http::{RequestHead, Terms};

/// Characters of one answer after which a browser asks anew, as scripts count them (UTF-16).
const STREAM_CHARS: usize = 256 << 10;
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
    lines: VecDeque<Bytes>,
    bytes: usize,
    /// The request that takes what it is told.
    taker: Option<Sent>,
    /// When it ends if none comes.
    expires: Option<Time>,
    /// The earlier of `resume` and `expires`.
    timer: Option<Time>,
    /// Why it was closed, while no request has taken that.
    closed: Option<(CloseCode, &'static str)>,
}

impl Mailbox {
    fn new(inbox: ChannelId, lobby: Sender, from: IpAddr) -> Self {
        Mailbox {
            inbox,
            lobby,
            from,
            inbound: InboundQueue::default(),
            resume: None,
            lines: VecDeque::new(),
            bytes: 0,
            taker: None,
            expires: None,
            timer: None,
            closed: None,
        }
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

/// A request to `…/xhr` or `…/xhr_streaming`.
#[derive(Clone, Copy, Debug)]
pub(in super::super) struct FallbackRequest {
    /// The index of its app.
    pub(super) app: usize,
    /// The channel through which its session is reached.
    pub(super) inbox: ChannelId,
    /// Whether the response is a stream.
    pub(super) streams: bool,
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
        let lobby = self.hidden_channel(request.app, "lobby").ok_or(Problem::not_found(NO_SUCH_APP.1))?;
        if !self.has_session(request.inbox) {
            let client = (lobby, Carrier::Fallback(request), Access::ALL);
            return self.join(now, session, head, client, (terms, from), out);
        }
        self.check_client_origin(head)?;
        if request.streams && self.is_draining() {
            return Err(Problem::unavailable("The node is draining.", RETRY_AFTER));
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
            let mailbox = Box::new(Mailbox::new(inbox, lobby, from));
            self.pusher.speakers.insert(client.serial, Speaker::new(client, app, Exit::Session(mailbox)));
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
        self.queue_line(serial, Bytes::from_static(b"o\n"), out);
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
            .map_err(|error| Problem::bad_request(format!("The body is no list of texts: {error}.")))?;
        if !self.has_session(inbox) {
            return Err(Problem::not_found("There is no such session."));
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
                if !mailbox.inbound.push(&text) {
                    self.close_session(serial, SENDING_TOO_FAST, out);
                } else if mailbox.resume.is_none() {
                    self.process_inbound(now, serial, out);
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
        loop {
            // All sessions publish as `NOBODY`, which the router pauses in place of a socket.
            let congested = self.router.is_paused(NOBODY).then(|| now + WINDOW_RETRY);
            let Some(mailbox) = self.open_mailbox(serial).filter(|mailbox| !mailbox.inbound.is_empty()) else { return };
            let limited = mailbox.inbound.delayed_until(now, rate);
            if let Some(resume) = limited.or(congested) {
                mailbox.resume = Some(resume);
                self.router.metrics.add(Counter::RateLimited, u64::from(limited.is_some()));
                return self.arm_session_timer(serial);
            }
            let Some(text) = mailbox.inbound.pop(now, rate) else { return };
            if let Err(fault) = self.hear_speaker(now, serial, &text, out) {
                self.close_session(serial, (fault.code, fault.reason), out);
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
        mailbox.expires = None;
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
        if mailbox.expires.is_some_and(|at| at <= now) {
            return self.end_session(serial, (CloseCode::GOING_AWAY, "nobody listens"), out);
        }
        mailbox.resume = None;
        self.process_inbound(now, serial, out);
        self.arm_session_timer(serial);
    }

    /// A text message for a client without a socket.
    pub(super) fn post_line(&mut self, serial: u64, text: &[u8], out: &mut Actions) {
        let mut line = BytesMut::with_capacity(text.len() + 16);
        put_quoted(&mut line, text);
        self.queue_line(serial, line.freeze(), out);
    }

    fn queue_line(&mut self, serial: u64, line: Bytes, out: &mut Actions) {
        let most = self.config.send_buffer_bytes_max;
        let Some(mailbox) = self.open_mailbox(serial) else { return };
        mailbox.bytes += line.len();
        mailbox.lines.push_back(line);
        if mailbox.bytes > most {
            (mailbox.lines, mailbox.bytes) = (VecDeque::new(), 0);
            return self.close_session(serial, (CloseCode::TOO_SLOW, "reading too slowly"), out);
        }
        self.give(serial, out);
    }

    /// Sends what waits to the request that takes it.
    fn give(&mut self, serial: u64, out: &mut Actions) {
        let Some(mailbox) = self.mailbox(serial) else { return };
        let Some(taker) = mailbox.taker.as_mut().filter(|taker| taker.chars <= STREAM_CHARS) else { return };
        let mut lines = BytesMut::new();
        while taker.chars <= STREAM_CHARS
            && let Some(line) = mailbox.lines.pop_front()
        {
            mailbox.bytes -= line.len();
            taker.chars += chars(&line);
            lines.extend_from_slice(&line);
        }
        if lines.is_empty() {
            if let Some(why) = mailbox.closed {
                self.end_session(serial, why, out);
            }
            return;
        }
        let (client, streams) = (taker.client, taker.streams);
        self.send_word((client.life, client.shard), &Word::Give(client.serial, !streams, lines.freeze()), out);
        if streams {
            // A close may wait behind the lines.
            self.give(serial, out);
        } else {
            self.wait_for_taker(serial, client, PATIENCE);
        }
    }

    /// A session has sent lines to a request of this shard.
    pub(super) fn give_lines(&mut self, now: Time, serial: u64, last: bool, lines: Bytes, out: &mut Actions) {
        let Some(taker) = self.pusher.takers.get(&serial) else { return };
        let Some((conn, form)) = taker.stream else {
            self.pusher.takers.remove(&serial);
            return self.answer_errand(now, serial, Ok(Answer::body(LINES, lines)), out);
        };
        let Some(mut session) = self.sessions.take(conn) else { return };
        if !lines.is_empty() {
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
            let last = Bytes::from(format!("c[{},\"{why}\"]\n", code.0));
            self.send_word((client.life, client.shard), &Word::Give(client.serial, true, last), out);
        }
        self.router.metrics.closed(code.0);
        self.report(Event::ClientLeft { channel: lobby.channel, client: lobby.client, code: code.0 }, out);
        self.depart(&lobby, from, out);
        self.pusher.sessions.remove(&inbox);
    }
}

/// How many characters a script counts in a line.
fn chars(line: &[u8]) -> usize {
    // Each byte that begins a character is one, and one that begins four bytes is two.
    line.iter().map(|byte| usize::from(byte & 0xC0 != 0x80) + usize::from(*byte >= 0xF0)).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn characters_are_counted_as_scripts_do() {
        for text in ["", "abc\n", "äöü", "日本", "😀!"] {
            assert_eq!(chars(text.as_bytes()), text.encode_utf16().count(), "{text}");
        }
    }
}
