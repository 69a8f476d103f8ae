//! Clients without a WebSocket: messages as the body of an answer that has no end.

use std::net::IpAddr;

use bytes::{BufMut, Bytes};

use super::Shard;
use super::carrier::{Carrier, Greeting, retry_millis};
use crate::action::Actions;
use crate::auth::tokens::{May, Only};
use crate::base::cursor::{Cursor, Resume};
use crate::base::id::{ChannelId, ClientId};
use crate::base::time::Time;
use crate::broker::encoding::Form;
use crate::model::pattern::To;
use crate::rest::{self, Answer, Call, Problem, ReadHistory, StreamWishes};
use crate::transport::session::{Phase, Session};
use crate::wire::events::Note;
use crate::wire::frame::CloseCode;
use crate::wire::http::{LAST_CHUNK, RequestHead, Terms};

/// A sign of life that no reader of events hears of: a comment. No empty line follows, since some libraries take that for an empty event.
const SILENT_BEAT: &[u8] = b":\n";

impl Shard {
    /// `GET /channels/{id}/messages`, `…/events` and `…/stream`.
    pub(super) fn read_or_stream(
        &mut self,
        now: Time,
        session: &mut Session,
        head: &RequestHead,
        (call, id): (&Call, ChannelId),
        (terms, from): (Terms, IpAddr),
        out: &mut Actions,
    ) -> Result<Option<Answer>, Problem> {
        let access = self.may_receive(id, head)?;
        let entry = self.channel(id)?;
        let (pattern, has_history) = (entry.channel.pattern, entry.channel.history.is_some());
        if pattern.rules().messages.to() == To::Sender {
            return Err(Problem::needs_history(
                "An echo channel returns each message only to its publisher. Use a WebSocket or POST.",
            ));
        }
        let query = head.target.query();
        let wishes = StreamWishes::read(query)?;
        let in_chunks = !terms.http_1_0;
        let events = Form::Events { json: wishes.json, in_chunks };
        let form = match call {
            Call::Events(_) => events,
            Call::Stream(_) => Form::Lines { in_chunks },
            _ if rest::accepts(head, "text/event-stream") => events,
            _ if rest::accepts(head, "application/x-ndjson") => Form::Lines { in_chunks },
            _ if !has_history
                && pattern.gives_single_messages()
                && !ReadHistory::read(query, &head.headers)?.wait.is_zero() =>
            {
                if terms.head_only {
                    // The response has no body, so a message taken from the queue would be lost.
                    return Ok(Some(Answer::passing(0, &Bytes::new())));
                }
                let wait = ReadHistory::read(query, &head.headers)?.wait;
                self.join(now, session, head, (id, Carrier::Once(wait), access), (terms, from), out)?;
                return Ok(None);
            }
            _ if !has_history => {
                let detail =
                    "This channel has no history. Create it with \"history\", or subscribe to its /events or /stream.";
                return Err(Problem::needs_history(detail));
            }
            _ => {
                let read = ReadHistory::read(query, &head.headers)?;
                self.place(id);
                self.poll(now, session, terms, id, &read, out);
                if let Some(pass) = access.pass {
                    self.hold_by(now, session.conn, id, pass);
                }
                return Ok(None);
            }
        };
        if terms.head_only {
            let content_type = if form == events { "text/event-stream" } else { "application/x-ndjson" };
            return Ok(Some(Answer::body(content_type, Bytes::new())));
        }
        let carrier = Carrier::Stream { form, beats: wishes.beats };
        self.join(now, session, head, (id, carrier, access), (terms, from), out)?;
        Ok(None)
    }

    /// The first word to a reader that can be told something beside messages.
    pub(super) fn say_how_it_begins(
        &mut self,
        session: &mut Session,
        form: Form,
        at: Option<(Cursor, Resume)>,
        out: &mut Actions,
    ) {
        let (cursor, resume) = at.map_or((None, Resume::New), |(cursor, resume)| (Some(cursor), resume));
        let retry = retry_millis(self.random.bits());
        if let Some(note) = form.note(Note::Open(cursor, resume), Some(retry)) {
            self.send(session, note, out);
        }
    }

    /// The last word on a stream, and its end.
    pub(super) fn end_stream(
        &mut self,
        now: Time,
        session: &mut Session,
        form: Form,
        code: CloseCode,
        out: &mut Actions,
    ) {
        self.router.forget(session.conn);
        if code == CloseCode::TOO_SLOW {
            // It would read the last word after everything else that it does not read.
            session.phase = Phase::Discarding(Some(now));
            return;
        }
        let retry = retry_millis(self.random.bits());
        if let Some(note) = form.note(Note::Close(code.0), Some(retry)) {
            self.send(session, note, out);
        }
        if form.is_in_chunks() {
            self.send(session, Bytes::from_static(LAST_CHUNK), out);
        }
        self.finish(now, session, out);
    }

    /// A browser that wants events is told to come again after a while. With any status but 200 it would give up for good.
    pub(super) fn tell_to_come_again(&mut self, now: Time, session: &mut Session, terms: Terms, out: &mut Actions) {
        let form = Form::Events { json: false, in_chunks: !terms.http_1_0 };
        let client = ClientId { life: self.router.life, shard: self.here, serial: 0 };
        let carrier = Carrier::Stream { form, beats: false };
        let (date, cors) = (self.date, session.cors.clone());
        self.router.metrics.answered(200);
        session.owes_from(now);
        self.send_with(session, out, |bytes| {
            carrier.open(bytes, &Greeting { client, terms, date: &date, cors: &cors, may: May::ALL, at: None });
        });
        self.end_stream(now, session, form, CloseCode::GOING_AWAY, out);
    }

    /// Gives a stream a sign of life, or gives it up if the other end has taken nothing for long.
    pub(super) fn check_stream(&mut self, now: Time, held_up: bool, session: &mut Session, out: &mut Actions) {
        let interval = Some(self.config.beat_interval);
        let Phase::Stream(client) = &mut session.phase else { return };
        if client.next_ping(interval).is_none_or(|at| at > now) {
            return;
        }
        // Where the system does not say what was taken, the connection's own end has to do.
        let is_lost = client.silent && client.taken > 0 && now.since(client.heard) >= self.config.keepalive_timeout;
        (client.pinged, client.silent) = (now, true);
        let (form, beats) = (client.sender.form, client.beats);
        if is_lost && !held_up {
            return self.close_client(now, session, CloseCode::TOO_SLOW, "", out);
        }
        let is_told = beats || matches!(form, Form::Lines { .. } | Form::Quoted { .. });
        let beat = if is_told { form.note(Note::Beat, None) } else { None };
        let beat = beat.unwrap_or_else(|| form.piece(SILENT_BEAT.len(), |out| out.put_slice(SILENT_BEAT)));
        self.send(session, beat, out);
    }

    /// A client's socket has taken some of what it was sent, or more is unsent than may be.
    pub(super) fn client_flushed(&mut self, now: Time, session: &mut Session, out: &mut Actions) {
        // Who only sends reads no history.
        let reads = session.client().is_some_and(|client| client.only != Some(Only::Sends));
        if !(reads && self.reader_flushed(session, out)) && session.unsent > self.config.send_buffer_bytes_max {
            self.too_slow(now, session, out);
        }
    }
}
