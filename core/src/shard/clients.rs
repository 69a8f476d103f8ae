//! A client's life: the wish for a seat, the seat, its messages, its end.

use std::net::IpAddr;
use std::time::Duration;

use bytes::BytesMut;

use super::allowance::next_iteration;
use super::carrier::{Carrier, Greeting};
use super::passes::Access;
use super::tasks::Task;
use super::times::HELD_UP;
use super::{Shard, Wake};
use crate::action::{Action, Actions};
use crate::auth::admission::Verdict;
use crate::auth::tokens::Only;
use crate::base::cursor::Since;
use crate::base::id::{ChannelId, ClientId, ConnId, GATE};
use crate::base::time::Time;
use crate::broker::encoding::Form;
use crate::broker::owner::is_asked_for_seats;
use crate::broker::router::Sender;
use crate::broker::table::{Entry, Receiver, SlotIndex};
use crate::model::refusal::Refusal;
use crate::peer::{Mail, Order, Page};
use crate::rest::{Cors, Problem};
use crate::telemetry::event::Event;
use crate::telemetry::metrics::{Counter, Limit};
use crate::transport::session::{Client, Closing, Phase, Session};
use crate::wire::events::Note;
use crate::wire::frame::{self, CloseCode, OpCode};
use crate::wire::http::Terms;
use crate::wire::message::{self, Found, Reader};

/// The socket of a client that waits no more, or has none: no slab gives this out.
pub(super) const NOBODY: ConnId = ConnId { index: u32::MAX, generation: u32::MAX };

/// Whether a connection counts as a client. A stream of Pusher's HTTP fallback does not, because its session does.
pub(super) fn is_counted(sender: &Sender) -> bool {
    !matches!(sender.form, Form::Quoted { .. })
}

/// Bytes that one read may decompress to. The rest of the read waits for the next iteration.
const INFLATED_PER_READ: usize = 256 << 10;
/// How often a client with compressed input that waits checks whether its messages can be handed on.
const BLOCKED_INTERVAL: Duration = Duration::from_millis(2);

/// A client between its request and its seat.
#[derive(Debug)]
pub(super) struct Applicant {
    conn: ConnId,
    from: IpAddr,
    client: ClientId,
    channel: ChannelId,
    slot: SlotIndex,
    terms: Terms,
    carrier: Carrier,
    access: Access,
    echo: bool,
    pull: bool,
    /// From where it reads, if its channel has a history.
    since: Since,
    /// Whether it has a seat, and waits only for what it has missed.
    is_seated: bool,
    /// In which epoch its seat was asked for last; `None` before the others know of it.
    asked: Option<u64>,
    /// When the wait is over.
    timer: Option<Time>,
}

impl Applicant {
    pub(super) fn client(&self) -> ClientId {
        self.client
    }

    /// Whether its seat was ever asked for, so that the node counts it.
    pub(super) fn has_asked(&self) -> bool {
        self.asked.is_some()
    }

    /// Its seat is asked for in an epoch. False: it was already, or is not to be yet.
    pub(super) fn asks_anew(&mut self, epoch: u64) -> bool {
        self.asked.is_some_and(|asked| asked < epoch || mutant!(AsksForSeatsTwice)) && {
            self.asked = Some(epoch);
            true
        }
    }

    /// Whether it has a seat, and waits only for what it has missed.
    pub(super) fn is_seated(&self) -> bool {
        self.is_seated
    }

    /// Whether it takes a seat: who only sends takes none.
    pub(super) fn sits(&self) -> bool {
        self.access.may.receive
    }

    /// Its seat is another home's to give.
    pub(super) fn lose_seat(&mut self) {
        self.is_seated = false;
    }

    /// The seat that it wants.
    pub(super) fn seat(&self) -> (ClientId, ChannelId, bool) {
        (self.client, self.channel, self.pull)
    }
}

/// What a request for a seat says beside its channel.
pub(super) struct Wishes {
    pub(super) from: IpAddr,
    pub(super) terms: Terms,
    pub(super) carrier: Carrier,
    pub(super) access: Access,
    pub(super) echo: bool,
    pub(super) pull: bool,
    pub(super) since: Since,
}

impl Shard {
    /// Asks for a seat, and waits for the answer for so long at most. It comes as `Seated`, within this very input where one shard plays
    /// all parts.
    pub(super) fn apply_for_seat(
        &mut self,
        now: Time,
        session: &mut Session,
        channel: ChannelId,
        slot: SlotIndex,
        wishes: Wishes,
        out: &mut Actions,
    ) {
        let mut client = self.next_client_of(slot);
        if matches!(wishes.carrier, Carrier::Once(_)) {
            client = client.once();
        }
        let serial = client.serial;
        let Wishes { from, terms, carrier, access, echo, pull, since } = wishes;
        let mut applicant = Applicant {
            conn: session.conn,
            from,
            client,
            channel,
            slot,
            terms,
            carrier,
            access,
            echo,
            pull,
            since,
            is_seated: false,
            asked: None,
            timer: None,
        };
        let entry = self.router.roster.enter(slot, serial, self.others_to_know());
        if entry == Entry::Ready && self.count_in_at_once(&applicant) {
            return self.welcome(now, session, applicant, None, None, out);
        }
        self.timers.set(&mut applicant.timer, Wake::Seat(serial), Some(now + self.config.seat_timeout));
        self.applicants.insert(serial, applicant);
        session.phase = Phase::Asked;
        match entry {
            Entry::Ready => self.ask_for_seat(serial, out),
            Entry::Announce => self.announce(channel, out),
            Entry::Wait => {}
        }
    }

    /// Counts a WebSocket client for whose seat nobody has to be asked: this shard keeps the node's count, and the channel's home has
    /// nothing to say. Returns false, and counts nothing, for any other client.
    fn count_in_at_once(&mut self, applicant: &Applicant) -> bool {
        matches!(applicant.carrier, Carrier::Socket { .. })
            // What this shard has sent to itself before must not be overtaken.
            && self.router.inbox.is_empty()
            && !self.has_history_at(applicant.slot)
            && !self.is_seated_by_home(applicant.channel, applicant.pull)
            && self.control.as_mut().is_some_and(|control| control.clients.enter(applicant.from).is_ok())
    }

    pub(super) fn ask_for_seat(&mut self, serial: u64, out: &mut Actions) {
        if let Some(applicant) = self.applicants.get_mut(&serial) {
            let epoch = self.router.members.epoch();
            applicant.asked = Some(epoch);
            let (sits, Applicant { client, channel, from, pull, .. }) = (applicant.sits(), &*applicant);
            let count = Order::Count { client: *client, channel: *channel, from: *from, pull: *pull, sits, epoch };
            self.say(GATE, count, out);
        }
    }

    /// The time for an answer about a seat is up. If the node itself was held up the answer may lie in front of it.
    pub(super) fn wait_is_due(&mut self, now: Time, serial: u64, out: &mut Actions) {
        let Some(applicant) = self.applicants.get_mut(&serial) else { return };
        let held_up = applicant.timer.is_some_and(|at| now.since(at) >= HELD_UP);
        if held_up && self.sessions.get_mut(applicant.conn).is_some_and(|session| session.spare(now, &self.config)) {
            let until = now + self.config.seat_timeout;
            return self.timers.set(&mut applicant.timer, Wake::Seat(serial), Some(until));
        }
        self.wait_is_over(now, serial, out);
    }

    /// Nobody has said in time whether there is a seat: the home, or a node that must know of this client, cannot be reached.
    /// The client is told to come again. A seat that it is given later is given back, as for one that has gone.
    pub(super) fn wait_is_over(&mut self, now: Time, serial: u64, out: &mut Actions) {
        let Some(applicant) = self.applicants.get_mut(&serial) else { return };
        self.timers.set(&mut applicant.timer, Wake::Seat(serial), None);
        let (terms, form) = (applicant.terms, applicant.carrier.form());
        let conn = std::mem::replace(&mut applicant.conn, NOBODY);
        if let Some(mut session) = self.sessions.take(conn) {
            self.turn_away(now, &mut session, (terms, form), Verdict::Undecided, out);
            self.put_back(session);
        }
    }

    /// Rejects a pending subscription whose token was revoked or has expired since its request arrived.
    fn recheck_token(&mut self, now: Time, serial: u64, out: &mut Actions) {
        let Some(applicant) = self.applicants.get_mut(&serial) else { return };
        let (Some(pass), Some(_)) = (applicant.access.pass, self.catalogue.get(applicant.channel)) else { return };
        let millis = self.router.scribe.millis();
        if self.catalogue.passes().get(applicant.channel, pass).is_none_or(|pass| pass.is_over(millis)) {
            let (conn, terms) = (std::mem::replace(&mut applicant.conn, NOBODY), applicant.terms);
            self.answer_later(now, conn, terms, Err(Problem::token_ended()), out);
        }
    }

    /// The answer to a wish for a seat. `counted` says whether the node counts the client already.
    pub(super) fn seated(
        &mut self,
        now: Time,
        client: ClientId,
        verdict: Verdict,
        stamp: Option<u64>,
        counted: bool,
        out: &mut Actions,
    ) {
        self.recheck_token(now, client.serial, out);
        let Some(mut applicant) = self.applicants.remove(&client.serial) else { return };
        self.timers.set(&mut applicant.timer, Wake::Seat(client.serial), None);
        // The channel may have gone on this shard while its home still had a seat.
        let here = self.router.roster.find(applicant.channel) == Some(applicant.slot);
        let seated = verdict == Verdict::Seated;
        let verdict = if here { verdict } else { Verdict::Absent };
        let session = self.sessions.take(applicant.conn);
        match (session, verdict) {
            (Some(session), Verdict::Seated) if applicant.sits() && self.has_history_at(applicant.slot) => {
                self.sessions.put(session);
                self.wait_for_beginning(now, applicant, out);
            }
            (Some(mut session), Verdict::Seated) => {
                self.welcome(now, &mut session, applicant, stamp, None, out);
                self.put_back(session);
            }
            (session, verdict) => {
                if let Some(mut session) = session {
                    self.turn_away(now, &mut session, (applicant.terms, applicant.carrier.form()), verdict, out);
                    self.put_back(session);
                }
                if seated && self.is_seated_by_home(applicant.channel, applicant.pull) {
                    self.send_on(Mail::Leave { client, channel: applicant.channel }, out);
                }
                if counted {
                    self.say(GATE, Order::Uncount(applicant.from), out);
                }
                if here && self.router.roster.refuse(applicant.slot) {
                    self.withdraw(applicant.channel, out);
                }
            }
        }
    }

    fn has_history_at(&mut self, slot: SlotIndex) -> bool {
        self.router.roster.at(slot).is_some_and(|local| local.reading.is_some())
    }

    /// The client has a seat. Before it is answered, its channel's home says what it has missed.
    fn wait_for_beginning(&mut self, now: Time, mut applicant: Applicant, out: &mut Actions) {
        let (channel, serial, since) = (applicant.channel, applicant.client.serial, applicant.since);
        applicant.is_seated = true;
        self.timers.set(&mut applicant.timer, Wake::Seat(serial), Some(now + self.config.seat_timeout));
        self.applicants.insert(serial, applicant);
        self.ask_for_beginning(channel, serial, since, out);
    }

    /// The home has said what a client has missed.
    pub(super) fn begin_reading(&mut self, now: Time, serial: u64, page: &Page, out: &mut Actions) {
        self.recheck_token(now, serial, out);
        let Some(mut applicant) = self.applicants.remove(&serial) else { return };
        self.timers.set(&mut applicant.timer, Wake::Seat(serial), None);
        if let Some(mut session) = self.sessions.take(applicant.conn) {
            self.welcome(now, &mut session, applicant, None, Some(page), out);
            return self.put_back(session);
        }
        let Applicant { client, channel, slot, from, pull, .. } = applicant;
        if self.is_seated_by_home(channel, pull) {
            self.send_on(Mail::Leave { client, channel }, out);
        }
        self.say(GATE, Order::Uncount(from), out);
        if self.router.roster.refuse(slot) {
            self.withdraw(channel, out);
        }
    }

    /// The channel of a client that waits for what it has missed is gone.
    pub(super) fn channel_has_gone(&mut self, now: Time, serial: u64, out: &mut Actions) {
        if let Some(client) = self.applicants.get(&serial).map(Applicant::client) {
            self.seated(now, client, Verdict::Absent, None, true, out);
        }
    }

    /// A client has its seat, and the answer that says so; on a channel with a history, what it has missed follows.
    fn welcome(
        &mut self,
        now: Time,
        session: &mut Session,
        applicant: Applicant,
        stamp: Option<u64>,
        page: Option<&Page>,
        out: &mut Actions,
    ) {
        let Applicant { conn, client, channel, slot, terms, carrier, access, echo, pull, .. } = applicant;
        let begins = carrier.begins();
        let form = carrier.form();
        let seated = self.is_seated_by_home(channel, pull);
        let receiver = Receiver { conn, echo, form, seated, stamp };
        if access.may.receive {
            self.router.roster.seat(slot, client.serial, receiver);
        } else {
            self.stand_aside(channel, slot, client.serial, conn, out);
        }
        if let Some(pass) = access.pass {
            self.hold_by(now, conn, channel, pass);
        }
        let sender = Sender { client, conn, channel, slot, form };
        if let Carrier::Fallback(request) = carrier {
            return self.open_session(now, session, sender, request, (terms, applicant.from), out);
        }
        if let Carrier::Once(wait) = carrier {
            self.router.metrics.joined();
            self.report(Event::ClientJoined { channel, client }, out);
            return self.wait_for_turn(now, sender, (terms, applicant.from), wait);
        }
        let (date, cors) = (self.date, std::mem::replace(&mut session.cors, Cors::Silent));
        let at = page.map(|page| (page.before, page.resume));
        self.send_with(session, out, |bytes| {
            carrier.open(bytes, &Greeting { client, terms, date: &date, cors: &cors, may: access.may, at });
        });
        if form != Form::Frames {
            self.say_how_it_begins(session, form, at, out);
        }
        session.from = applicant.from;
        let mut begun = Box::new(Client::new(now, sender, carrier.inflates()));
        begun.only = if begins.is_some() { Some(Only::Commands) } else { access.may.only() };
        session.is_steady = true;
        if form.is_stream() {
            begun.beats = matches!(carrier, Carrier::Stream { beats: true, .. });
            session.phase = Phase::Stream(begun);
            self.router.metrics.answered(200);
        } else {
            session.phase = Phase::Client(begun);
            self.router.metrics.answered(101);
        }
        self.router.metrics.joined();
        self.report(Event::ClientJoined { channel, client }, out);
        if let Some(page) = page {
            self.give_page(client.serial, receiver, page, out);
            session.is_steady = self.stand(channel, client.serial, page, out);
        }
        if session.ended || self.is_draining() {
            return self.close_client(now, session, CloseCode::GOING_AWAY, "the node is shutting down", out);
        }
        if let Some(begins) = begins
            && let Err((code, why)) = self.begin_for_pusher(client, conn, begins, out)
        {
            return self.close_client(now, session, code, why, out);
        }
        self.go_on(now, session, out);
    }

    /// Reads a client's frames: how many bytes were used up. All of them, unless it sends faster than it may.
    pub(super) fn read_messages(
        &mut self,
        now: Time,
        session: &mut Session,
        bytes: &mut [u8],
        out: &mut Actions,
    ) -> usize {
        let all = bytes.len();
        let limits = message::Limits { message_bytes_max: self.config.message_bytes_max as u64 };
        let rate = self.config.message_rate_max;
        if let Some((code, reason)) = self.tasks.pending_close(session.conn) {
            self.close_client(now, session, code, reason, out);
            return self.read_closing(session, bytes);
        }
        let mut input = message::Input::new(bytes);
        let mut inflated = 0;
        let ended = loop {
            let Phase::Client(client) = &mut session.phase else { return all };
            client.hear(now);
            if let Some(resume) = client.rate.wait(now, rate) {
                client.resume = Some(resume);
                break None;
            }
            if inflated >= INFLATED_PER_READ && !input.is_empty() {
                client.resume = Some(next_iteration(now));
                break None;
            }
            let inflate = client.inflates.then_some(&mut self.inflate);
            match client.reader.read(&mut input, &limits, inflate) {
                Ok(None) => break None,
                Ok(Some(Found::Message(kind, payload))) => {
                    client.rate.count(now, rate);
                    session.input.complete();
                    inflated += if client.inflates { payload.len() } else { 0 };
                    let taken = match client.only {
                        None | Some(Only::Sends) => self.router.take_over(now, &client.sender, kind, payload, out),
                        Some(Only::Receives) => Err(Refusal::MayNotSend),
                        Some(Only::Commands) => {
                            let (serial, text) = (client.sender.client.serial, payload.to_vec());
                            if let Err(fault) = self.hear_speaker(now, serial, &text, out) {
                                break Some(Err(fault));
                            }
                            match self.pusher_busy_until(now).filter(|_| !input.is_empty()) {
                                Some(resume) => client.resume = Some(resume),
                                None => continue,
                            }
                            break None;
                        }
                    };
                    if taken.is_ok() && rate == 0 && !input.is_empty() {
                        self.router.extend_run(|| client.reader.next_plain(&mut input, &limits), out);
                    }
                    if taken.is_err() || !self.router.refused.is_empty() {
                        self.tell_in_order(client.sender.client, taken, out);
                    }
                }
                Ok(Some(Found::Ping(payload))) => {
                    let payload = payload.to_vec();
                    self.send_with(session, out, |bytes| frame::encode(bytes, OpCode::Pong, &payload));
                }
                Ok(Some(Found::Pong(_))) => {}
                Ok(Some(Found::Close(code, _))) => break Some(Ok(code)),
                Err(fault) => break Some(Err(fault)),
            }
        };
        let left = input.len();
        self.flush(out);
        match ended {
            None if left > 0 => {
                self.router.metrics.add(Counter::RateLimited, u64::from(rate > 0 && inflated < INFLATED_PER_READ));
                self.pause_for_rate(session, out);
                return all - left;
            }
            None => {}
            Some(Ok(code)) => self.answer_close(now, session, code, out),
            Some(Err(fault)) => {
                if fault.code == CloseCode::TOO_BIG {
                    self.limit_reached(now, Limit::MessageSize, out);
                }
                self.close_client(now, session, fault.code, fault.reason, out);
            }
        }
        all
    }

    /// See [`Machine::missing`](crate::host::Machine::missing).
    pub fn missing(&self, conn: ConnId) -> usize {
        let client = self.sessions.get(conn).and_then(Session::client);
        client.map_or(0, |client| client.reader.missing_beyond(self.config.read_buffer_bytes))
    }

    /// A client has sent too fast.
    fn pause_for_rate(&mut self, session: &mut Session, out: &mut Actions) {
        if !session.pauses.any() {
            out.push(Action::Pause { conn: session.conn });
        }
        session.pauses.rate = true;
    }

    /// A client that sent too fast may go on.
    pub(super) fn resume_rate(&mut self, now: Time, session: &mut Session, out: &mut Actions) {
        if let Phase::Client(client) = &mut session.phase {
            // Its held input may decompress to a thousand times its size, so it waits while its messages cannot be handed on.
            let is_blocked =
                client.inflates && self.config.message_rate_max == 0 && self.router.is_paused(session.conn);
            client.resume = is_blocked.then(|| now + BLOCKED_INTERVAL);
            if is_blocked {
                return;
            }
        }
        session.pauses.rate = false;
        let held = std::mem::take(&mut session.held);
        self.read_held(now, session, held, out);
        self.resume(session, out);
    }

    /// The client has closed: the same code goes back (RFC 6455 section 5.5.1).
    fn answer_close(&mut self, now: Time, session: &mut Session, code: Option<CloseCode>, out: &mut Actions) {
        match code {
            Some(code) => self.close_client(now, session, code, "", out),
            None => {
                self.close_with(now, session, CloseCode(1005), out, |bytes| frame::encode(bytes, OpCode::Close, &[]))
            }
        }
        if let Phase::Closing(closing) = &mut session.phase {
            closing.answered = true;
        }
    }

    /// Closes a client with a code: it leaves its channel now, whenever its socket ends.
    pub(super) fn close_client(
        &mut self,
        now: Time,
        session: &mut Session,
        code: CloseCode,
        reason: &str,
        out: &mut Actions,
    ) {
        self.close_with(now, session, code, out, |bytes| frame::encode_close(bytes, code, reason));
    }

    fn close_with(
        &mut self,
        now: Time,
        session: &mut Session,
        code: CloseCode,
        out: &mut Actions,
        frame: impl FnOnce(&mut BytesMut),
    ) {
        let Some(client) = session.client() else { return };
        let (sender, inflates) = (client.sender, client.inflates);
        session.is_steady = false;
        self.flush(out);
        if is_counted(&sender) {
            self.router.metrics.closed(code.0);
            self.report(Event::ClientLeft { channel: sender.channel, client: sender.client, code: code.0 }, out);
        }
        self.depart(&sender, session.from, out);
        if matches!(session.phase, Phase::Stream(_)) {
            return self.end_stream(now, session, sender.form, code, out);
        }
        self.send_with(session, out, frame);
        self.router.forget(session.conn);
        let until = now + self.config.close_timeout;
        let phase = std::mem::replace(&mut session.phase, Phase::Asked);
        let reader = if let Phase::Client(client) = phase { client.reader } else { Reader::new() };
        session.phase = Phase::Closing(Box::new(Closing { until, reader, inflates, answered: false }));
        let mut held = std::mem::take(&mut session.held);
        self.read_closing(session, &mut held);
        session.pauses = Default::default();
        session.input.complete();
        out.push(Action::Resume { conn: session.conn });
        out.push(Action::Finish { conn: session.conn });
    }

    /// Discards what a client still says, up to its close frame: how many bytes were used up, which is all.
    pub(super) fn read_closing(&mut self, session: &mut Session, bytes: &mut [u8]) -> usize {
        let all = bytes.len();
        let Phase::Closing(closing) = &mut session.phase else { return all };
        let limits = message::Limits { message_bytes_max: self.config.message_bytes_max as u64 };
        let mut input = message::Input::new(bytes);
        loop {
            let inflate = closing.inflates.then_some(&mut self.inflate);
            match closing.reader.read(&mut input, &limits, inflate) {
                Ok(Some(Found::Close(..))) => closing.answered = true,
                Ok(Some(Found::Message(..) | Found::Ping(_) | Found::Pong(_))) => {}
                // After a fault its end is waited for: where its frames end is not known any more.
                Ok(None) | Err(_) => {
                    closing.reader.discard_payload();
                    return all;
                }
            }
        }
    }

    /// More is unsent than a client may owe: what is queued is dropped, and the client is told why (close code 1013).
    pub(super) fn too_slow(&mut self, now: Time, session: &mut Session, out: &mut Actions) {
        self.router.metrics.add(Counter::SlowClients, 1);
        if let Some(client) = session.client() {
            let Sender { channel, client, .. } = client.sender;
            self.report(Event::SlowClient { channel, client }, out);
        }
        self.flush(out);
        if matches!(session.phase, Phase::Client(_)) {
            out.push(Action::Truncate { conn: session.conn });
        }
        self.close_client(now, session, CloseCode::TOO_SLOW, "reading too slowly", out);
    }

    /// Takes a client out of its channel, here, at the home and in the node's count.
    pub(super) fn depart(&mut self, sender: &Sender, from: IpAddr, out: &mut Actions) {
        let Sender { client, channel, slot, .. } = *sender;
        self.forget_speaker(client.serial, out);
        if !is_counted(sender) {
            return;
        }
        self.router.metrics.left();
        self.forget_holder(sender);
        self.say(GATE, Order::Uncount(from), out);
        if self.router.roster.find(channel) == Some(slot) {
            let seated = self.router.roster.receiver(client.serial).is_some_and(|receiver| receiver.seated);
            let last = self.router.roster.leave(slot, client.serial);
            if seated {
                self.send_on(Mail::Leave { client, channel }, out);
            }
            if last {
                self.withdraw(channel, out);
            }
            if self.has_history_at(slot) {
                self.leave_if_idle(channel, out);
            }
        }
    }

    /// Whether the channel's home seats a client, or there is nothing to decide.
    fn is_seated_by_home(&self, channel: ChannelId, pull: bool) -> bool {
        self.catalogue.get(channel).is_some_and(|entry| is_asked_for_seats(&entry.channel, pull))
    }

    /// Nobody is left here: the others need send nothing any more.
    pub(super) fn withdraw(&mut self, channel: ChannelId, out: &mut Actions) {
        if let Some(active) = self.router.roster.get(channel).map(|local| local.active) {
            self.say_to_others(|| Mail::Disinterest { channel, active }, out);
            self.withdraw_from_nodes(channel, out);
            self.forget_if_idle(channel);
        }
    }

    /// A channel has gone: its clients are told why.
    pub(super) fn close_channel(&mut self, now: Time, channel: ChannelId, code: CloseCode, out: &mut Actions) {
        if let Some(mut home) = self.router.homes.remove(&channel) {
            self.timers.set(&mut home.timer, Wake::Channel(channel), None);
        }
        self.forget_history(channel);
        self.forget_hooks(channel, out);
        if !self.tickets.inquiries.is_empty() {
            self.forget_inquiries(now, channel, out);
        }
        if !self.errands.is_empty() {
            let why = || Problem::not_found("The channel was deleted or has expired.");
            self.break_off_errands(now, Some(channel), why, out);
        }
        self.router.outgoing.remove(channel);
        let Some(local) = self.router.roster.remove(channel) else { return };
        // Those that wait for the other shards to know of them will hear nothing more about this channel.
        for serial in local.waiting() {
            if let Some(client) = self.applicants.get(serial).map(|applicant| applicant.client) {
                self.seated(now, client, Verdict::Absent, None, false, out);
            }
        }
        let reason = if code == CloseCode::CHANNEL_DELETED { "channel deleted" } else { "channel timed out" };
        self.close_senders(now, channel, code, reason, out);
        for (_, receiver) in local.receivers.iter() {
            if receiver.form != Form::Held {
                self.spawn(now, Task::Close(receiver.conn, code, reason), out);
            }
        }
    }

    /// Pings a client, or gives it up if its last ping has reached its socket and it has given no sign of life since.
    /// `held_up`: the node itself is late, and pings it once more before that.
    pub(super) fn check_pulse(&mut self, now: Time, held_up: bool, session: &mut Session, out: &mut Actions) {
        let interval = self.config.ping_interval;
        let is_waiting = session.is_waiting();
        let Phase::Client(client) = &mut session.phase else { return };
        if is_waiting {
            // Its pongs are not read while it is paused.
            client.hear(now);
        }
        if client.next_ping(interval).is_none_or(|at| at > now) {
            return;
        }
        let (silent, silence) = (client.lost(interval).is_some(), now.since(client.heard));
        (client.pinged, client.silent) = (now, true);
        if !silent {
            session.spared = false;
        } else if !held_up || std::mem::replace(&mut session.spared, true) {
            if session.unsent == 0 {
                return self.close_client(now, session, CloseCode::POLICY, "ping timeout", out);
            }
            // The ping waits behind what the socket does not take: the client is slow, for as long as a reader of an answer
            // may be.
            if silence >= self.config.keepalive_timeout {
                self.too_slow(now, session, out);
            }
            return;
        }
        // Scripts do not see pings. Those that are told notes get one, so that they know of a connection that has died unnoticed.
        let note = if client.sender.form == Form::Numbered { client.sender.form.note(Note::Beat, None) } else { None };
        self.send_with(session, out, |bytes| {
            frame::encode(bytes, OpCode::Ping, &[]);
            bytes.extend_from_slice(&note.unwrap_or_default());
        });
    }
}
