//! Clients without a WebSocket: the fallback of pusher-js, which is SockJS by its frames.
//!
//! Such a client has a *session* on the shard that its first request came to. What it says and what it is told comes by further requests,
//! each of which may reach any node. They find the session through a channel of its own: whoever has a request whispers there, and the
//! session answers the request's shard by name. So no balancer has to be sticky.
//!
//! A browser lets a stream grow to 256 KiB, then drops it and opens another. What was sent in between would be lost, so a session stops
//! exactly there, and goes on with the next request.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::time::Duration;

use ::http::StatusCode;
use bytes::{Bytes, BytesMut};

use super::super::carrier::Carrier;
use super::super::passes::Access;
use super::super::{Shard, Wake};
use super::{Exit, NO_SUCH_APP, Speaker};
use crate::action::Actions;
use crate::id::{ChannelId, ClientId, Life};
use crate::pusher::{Kind, Told, Whisper, Word, socket_id};
use crate::rest::{Answer, Problem, RETRY_AFTER};
use crate::session::Session;
use crate::time::Time;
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
/// The type of the answers, which are lines of letters and JSON.
pub(super) const LINES: &str = "application/javascript; charset=UTF-8";

/// What a session calls the channel of its own. No client may use such a name.
const INBOX: &str = "\0";

/// What a session has to tell, and to whom.
#[derive(Debug)]
pub(super) struct Mailbox {
    /// Where requests find it.
    inbox: ChannelId,
    lines: VecDeque<Bytes>,
    bytes: usize,
    /// The request that takes what it is told.
    taker: Option<Sent>,
    /// When it ends if none comes.
    timer: Option<Time>,
    /// Why it was closed, while no request has taken that.
    closed: Option<(CloseCode, &'static str)>,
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
    pub(super) inbox: ChannelId,
    pub(super) app: usize,
    /// Whether its answer has no end.
    pub(super) streams: bool,
}

impl Shard {
    /// `POST …/xhr_streaming` and `…/xhr`: a client without a WebSocket begins, or asks for what comes next.
    pub(super) fn take_lines(
        &mut self,
        now: Time,
        session: &mut Session,
        head: &RequestHead,
        (app, name, streams): (usize, &str, bool),
        (terms, from): (Terms, IpAddr),
        out: &mut Actions,
    ) -> Result<Option<Answer>, Problem> {
        let no_app = || Problem::not_found(NO_SUCH_APP.1);
        let inbox = self.hidden_channel(app, &format!("session {name}")).ok_or_else(no_app)?;
        let lobby = self.hidden_channel(app, "lobby").ok_or_else(no_app)?;
        if self.pusher.sessions.len() as u64 >= self.config.clients_max {
            return Err(Problem::unavailable("This node has as many clients as it may.", RETRY_AFTER));
        }
        if streams {
            // Its seat in the lobby is what counts it and ends it like every other client.
            let carrier = Carrier::Taker { in_chunks: !terms.http_1_0, app, inbox };
            self.join(now, session, head, (lobby, carrier, Access::ALL), (terms, from), out)?;
            return Ok(None);
        }
        let client = self.next_client();
        self.wait_on(client.serial, (session.conn, terms), lobby, now + POLL_WAIT);
        self.pusher.takers.insert(client.serial, Taker { inbox, app, streams });
        self.say(self.here, crate::peer::Order::Errand(client.serial), out);
        Ok(None)
    }

    /// The request is at rest, or its head is written: its session is found, or begins here.
    pub(in super::super) fn begin_taking(&mut self, serial: u64, out: &mut Actions) -> bool {
        let Some(taker) = self.pusher.takers.get(&serial) else { return false };
        let (inbox, app, streams) = (taker.inbox, taker.app, taker.streams);
        let client = ClientId { life: self.router.life, shard: self.here, serial };
        if !self.has_session(inbox) {
            let owner = self.next_client();
            let mailbox = Mailbox { inbox, lines: VecDeque::new(), bytes: 0, taker: None, timer: None, closed: None };
            self.pusher.speakers.insert(owner.serial, Speaker::new(owner, app, Exit::Session(Box::new(mailbox))));
            self.pusher.sessions.insert(inbox, owner.serial);
            self.takes(owner.serial, client, streams, out);
            self.enter_room(owner.serial, INBOX, inbox, (Kind::Public, None), out);
            return true;
        }
        self.tell_session(inbox, client, Whisper::Takes(client, streams), out);
        true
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
        (app, name): (usize, &str),
        body: &[u8],
        out: &mut Actions,
    ) -> Result<Answer, Problem> {
        let said: Vec<String> = serde_json::from_slice(body)
            .map_err(|error| Problem::bad_request(format!("The body is no list of texts: {error}.")))?;
        let inbox = self.hidden_channel(app, &format!("session {name}")).ok_or(Problem::not_found(NO_SUCH_APP.1))?;
        if !self.has_session(inbox) {
            return Err(Problem::not_found("There is no such session."));
        }
        let nobody = ClientId { life: self.router.life, shard: self.here, serial: 0 };
        for text in said {
            let said = Whisper::Said(Bytes::from(text));
            match self.pusher.sessions.contains_key(&inbox) {
                true => self.hear_in_session(now, inbox, said, out),
                false => self.whisper(inbox, nobody, &said, out),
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
            Whisper::Said(_) if self.open_mailbox(serial).is_none() => {}
            Whisper::Said(text) => {
                if let Err(fault) = self.hear_speaker(now, serial, &text, out) {
                    self.close_session(serial, (fault.code, fault.reason), out);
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
        let mut timer = mailbox.timer.take();
        self.timers.set(&mut timer, Wake::Speaker(serial), None);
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
        mailbox.taker = None;
        let mut timer = mailbox.timer.take();
        self.timers.set(&mut timer, Wake::Speaker(serial), Some(until));
        if let Some(mailbox) = self.mailbox(serial) {
            mailbox.timer = timer;
        }
    }

    /// A session has waited long enough.
    pub(in super::super) fn speaker_is_due(&mut self, _now: Time, serial: u64, out: &mut Actions) {
        if let Some(mailbox) = self.mailbox(serial) {
            mailbox.timer = None;
            self.end_session(serial, (CloseCode::GOING_AWAY, "nobody listens"), out);
        }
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
        if !taker.streams {
            self.pusher.takers.remove(&serial);
            return self.answer_errand(now, serial, Ok(Answer::body(LINES, lines)), out);
        }
        let Some(receiver) = self.router.roster.receiver(serial).copied() else { return };
        let Some(mut session) = self.sessions.take(receiver.conn) else { return };
        if !lines.is_empty() {
            let bytes = receiver.form.piece(lines.len(), |out| out.extend_from_slice(&lines));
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
        self.timers.set(&mut timer, Wake::Speaker(serial), None);
        if let Some(Sent { client, .. }) = taker {
            let last = Bytes::from(format!("c[{},\"{why}\"]\n", code.0));
            self.send_word((client.life, client.shard), &Word::Give(client.serial, true, last), out);
        }
        self.forget_speaker(serial, out);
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
