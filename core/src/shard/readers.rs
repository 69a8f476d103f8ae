//! Readers of histories: from the place where each says that it was, to the end, and on with every message that comes.
//!
//! A question to the channel's home says how a reader goes on ([`Page`]). Who has reached the end stands in the group of this shard
//! from then on, and the home sends the group each message. The rule guarded: a reader gets every message behind its place once and in
//! order, or is told how many are missing.

use super::Shard;
use super::page_cache::{PageKey, SHARED_MIN};
use crate::action::{Action, Actions};
use crate::base::cursor::{Cursor, Resume, Since};
use crate::base::id::{ChannelId, ClientId, ConnId, ShardId};
use crate::base::time::Time;
use crate::broker::encoding::{Form, Place, Scribe};
use crate::broker::history::{Apart, Standing};
use crate::broker::table::{Local, Receiver};
use crate::peer::{Live, Mail, Page, PeerId, Question, Ticket, Wanted};
use crate::rest::Answer;
use crate::telemetry::metrics::Counter;
use crate::transport::session::Session;
use crate::wire::events::Note;
use crate::wire::frame::{self, CloseCode};

/// Messages that a reader gets at once, at most, while it catches up.
const CATCH_UP_MESSAGES: u64 = 1_024;
/// A reader that catches up gets more when less than this is unsent, in bytes.
const CATCH_UP_BELOW: usize = 64 << 10;

/// For whom a home was asked.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Asker {
    /// For all who stand together.
    Group,
    /// For one that stands apart, by its serial number.
    Reader(u64),
    /// For a client that wants to begin, by its serial number.
    Applicant(u64),
    /// For a request that reads a part of the history, by its serial number.
    Poll(u64),
    /// For an answer that shows the channel.
    View(Ticket),
    /// For a request that makes a hook, by its serial number: where does it begin?
    Hook(u64),
}

/// A question that is open.
#[derive(Clone, Copy, Debug)]
pub(super) struct Inquiry {
    pub(super) channel: ChannelId,
    pub(super) asker: Asker,
    wanted: Wanted,
}

/// What follows a place, up to the end and beyond.
fn onward(since: Since) -> Wanted {
    Wanted { since, before: None, limit: CATCH_UP_MESSAGES, newest: false, follow: true }
}

impl Shard {
    /// Asks a channel's home how somebody goes on. If no epoch is open, it is asked once one is.
    pub(super) fn inquire(&mut self, channel: ChannelId, asker: Asker, wanted: Wanted, out: &mut Actions) -> Ticket {
        let ticket = self.tickets.draw();
        self.tickets.inquiries.insert(ticket, Inquiry { channel, asker, wanted });
        if self.router.opened > 0 && self.router.opened == self.router.members.epoch() {
            let (epoch, from) = (self.router.opened, self.place_here());
            let question = Box::new(Question { from, ticket, wanted });
            self.send_on(Mail::Read { channel, epoch, question }, out);
        }
        ticket
    }

    /// A client that has a seat is told what it has missed before anything else.
    pub(super) fn ask_for_beginning(&mut self, channel: ChannelId, serial: u64, since: Since, out: &mut Actions) {
        self.inquire(channel, Asker::Applicant(serial), onward(since), out);
    }

    /// Asks where a history ends.
    pub(super) fn ask_for_end(&mut self, channel: ChannelId, view: Ticket, out: &mut Actions) {
        let wanted = Wanted { since: Since::Now, before: None, limit: 0, newest: false, follow: false };
        self.inquire(channel, Asker::View(view), wanted, out);
    }

    /// The node's life is over: no home will answer any more.
    pub(super) fn forget_all_inquiries(&mut self, now: Time, out: &mut Actions) {
        for Inquiry { channel, asker, .. } in std::mem::take(&mut self.tickets.inquiries).into_values() {
            if let Asker::View(view) = asker {
                self.end_is_known(now, view, channel, None, out);
            }
        }
    }

    /// A channel has gone, and nobody will answer questions about its history.
    pub(super) fn forget_inquiries(&mut self, now: Time, channel: ChannelId, out: &mut Actions) {
        let inquiries = self.tickets.inquiries.extract_if(.., |_, inquiry| inquiry.channel == channel);
        let askers: Vec<Asker> = inquiries.map(|(_, inquiry)| inquiry.asker).collect();
        for asker in askers {
            match asker {
                Asker::View(view) => self.end_is_known(now, view, channel, None, out),
                Asker::Applicant(serial) => self.channel_has_gone(now, serial, out),
                // Clients are closed with their channel, and requests are answered.
                Asker::Group | Asker::Reader(_) | Asker::Poll(_) | Asker::Hook(_) => {}
            }
        }
    }

    /// Asks for a reader that stands apart what comes next.
    fn ask_for_more(&mut self, channel: ChannelId, serial: u64, at: Cursor, out: &mut Actions) {
        if let Some(reading) = self.reading_of(channel).and_then(|local| local.reading.as_deref_mut()) {
            reading.apart.insert(serial, Apart { at, standing: Standing::Asked });
            self.inquire(channel, Asker::Reader(serial), onward(Since::Cursor(at)), out);
        }
    }

    fn reading_of(&mut self, channel: ChannelId) -> Option<&mut Local> {
        let slot = self.router.roster.find(channel)?;
        self.router.roster.at(slot).filter(|local| local.reading.is_some())
    }

    /// An epoch is open, and other homes may serve: everybody asks again from where it stands.
    pub(super) fn ask_how_readers_go_on(&mut self, out: &mut Actions) {
        if mutant!(LeavesReadersWhereTheyAre) {
            return;
        }
        for Inquiry { channel, asker, wanted } in std::mem::take(&mut self.tickets.inquiries).into_values() {
            let is_asked_elsewhere = match asker {
                // All groups ask below. Whoever needs a seat of the new home asks for that first.
                Asker::Group => true,
                Asker::Applicant(serial) => self.applicants.get(&serial).is_none_or(|applicant| !applicant.is_seated()),
                Asker::Reader(_) | Asker::Poll(_) | Asker::View(_) | Asker::Hook(_) => false,
            };
            if !is_asked_elsewhere {
                self.inquire(channel, asker, wanted, out);
            }
        }
        let mut groups = Vec::new();
        for local in self.router.roster.locals_mut() {
            let receivers = local.receivers.len();
            let Some(reading) = local.reading.as_deref_mut() else { continue };
            (reading.follows, reading.followed) = (false, Ticket(0));
            match reading.at {
                Some(at) if !reading.is_idle(receivers) => groups.push((local.id, at)),
                _ => reading.at = None,
            }
        }
        for (channel, at) in groups {
            self.ask_for_group(channel, at, out);
        }
    }

    fn ask_for_group(&mut self, channel: ChannelId, at: Cursor, out: &mut Actions) {
        let ticket = self.inquire(channel, Asker::Group, onward(Since::Cursor(at)), out);
        if let Some(reading) = self.reading_of(channel).and_then(|local| local.reading.as_deref_mut()) {
            reading.asked = Some(ticket);
        }
    }

    /// A home has said how somebody goes on.
    pub(super) fn page_came(&mut self, now: Time, channel: ChannelId, epoch: u64, page: Page, out: &mut Actions) {
        if epoch != self.router.opened {
            // Everybody has asked again since, or is about to.
            return;
        }
        if let Some(reading) = self.reading_of(channel).and_then(|local| local.reading.as_deref_mut())
            && page.follows
        {
            reading.followed = reading.followed.max(page.ticket);
        }
        let asker = self.tickets.inquiries.remove(&page.ticket).map(|inquiry| inquiry.asker);
        match asker {
            Some(Asker::Group) => self.group_goes_on(now, channel, &page, out),
            Some(Asker::Reader(serial)) => self.reader_goes_on(now, channel, serial, &page, out),
            Some(Asker::Applicant(serial)) => self.begin_reading(now, serial, &page, out),
            Some(Asker::Poll(poll)) => self.poll_goes_on(now, poll, channel, &page, out),
            Some(Asker::View(view)) => self.end_is_known(now, view, channel, Some(page.end), out),
            Some(Asker::Hook(serial)) => self.agree_on_hook(serial, Some(page.before), out),
            None => {}
        }
        self.leave_if_idle(channel, out);
    }

    /// Messages that are released, for those on this node who stand at the end. At the gate they may be for several shards.
    pub(super) fn live(
        &mut self,
        now: Time,
        channel: ChannelId,
        epoch: u64,
        live: Live,
        out: &mut Actions,
    ) -> Option<PeerId> {
        let mut full = None;
        for shard in live.shards.iter().copied().filter(|shard| *shard != self.here) {
            let live = Box::new(Live { shards: vec![shard], ..live.clone() });
            let peer = PeerId::Shard(shard);
            self.router.forward(peer, Mail::Live { channel, epoch, live }, None, out);
            full = self.router.windows.is_full(peer).then_some(peer).or(full);
        }
        if live.shards.contains(&self.here) && epoch == self.router.opened {
            self.goes_on(now, channel, (live.before, live.time), live.from, &live.frames, out);
        }
        full
    }

    /// The history goes on for the group.
    fn goes_on(
        &mut self,
        now: Time,
        channel: ChannelId,
        (before, time): (Cursor, u64),
        from: ClientId,
        frames: &bytes::Bytes,
        out: &mut Actions,
    ) {
        let Some(slot) = self.router.roster.find(channel) else { return };
        let Some(reading) = self.router.roster.at(slot).and_then(|local| local.reading.as_deref_mut()) else { return };
        if !reading.follows || reading.at != Some(before) {
            // Nobody stands there: the group has asked, and gets this with the answer.
            return;
        }
        let end = Cursor { offset: before.offset + frame::count(frames) as u64, ..before };
        reading.at = Some(end);
        let polls = std::mem::take(&mut reading.polls);
        self.router.spread(slot, (before, time), from, frames, out);
        if !polls.is_empty() {
            self.answer_polls(now, polls, (before, end), &[(time, frames.clone())], Resume::Exact, out);
            self.leave_if_idle(channel, out);
        }
    }

    /// The group has asked how it goes on, after homes have moved.
    fn group_goes_on(&mut self, now: Time, channel: ChannelId, page: &Page, out: &mut Actions) {
        let Some(slot) = self.router.roster.find(channel) else { return };
        let Some(local) = self.router.roster.at(slot) else { return };
        let receivers = local.receivers.len();
        let Some(reading) = local.reading.as_deref_mut().filter(|reading| reading.asked == Some(page.ticket)) else {
            return;
        };
        reading.asked = None;
        let is_idle = reading.is_idle(receivers);
        let end = Cursor { offset: page.before.offset + frame::count(&page.frames) as u64, ..page.before };
        (reading.at, reading.follows) = (Some(end), page.follows);
        let has_news = page.resume != Resume::Exact || !page.frames.is_empty();
        let polls = if has_news { std::mem::take(&mut reading.polls) } else { Default::default() };
        if let Resume::Gap(lost) = page.resume {
            self.tell_group_of_gap(now, channel, page.before, lost, out);
        }
        let mut before = page.before;
        for (time, from, frames) in runs_of(page) {
            let count = frame::count(&frames) as u64;
            self.router.spread(slot, (before, time), from, &frames, out);
            before.offset += count;
        }
        if !polls.is_empty() {
            let runs: Vec<_> = runs_of(page).map(|(time, _, frames)| (time, frames)).collect();
            self.answer_polls(now, polls, (page.before, end), &runs, page.resume, out);
        }
        if !page.follows && !is_idle {
            return self.ask_for_group(channel, end, out);
        }
        self.unpark(channel, out);
    }

    /// Who waited for the group asks again: its answer will be the group's place, or it is the group.
    pub(super) fn unpark(&mut self, channel: ChannelId, out: &mut Actions) {
        let Some(reading) = self.reading_of(channel).and_then(|local| local.reading.as_deref_mut()) else { return };
        let parked = reading.apart.iter().filter(|(_, apart)| apart.standing == Standing::Parked);
        let parked: Vec<(u64, Cursor)> = parked.map(|(serial, apart)| (*serial, apart.at)).collect();
        let polls = std::mem::take(&mut reading.parked);
        for (serial, at) in parked {
            self.ask_for_more(channel, serial, at, out);
        }
        for poll in polls {
            self.ask_for_poll(poll, out);
        }
    }

    fn tell_group_of_gap(&mut self, now: Time, channel: ChannelId, at: Cursor, lost: Option<u64>, out: &mut Actions) {
        let Some(local) = self.reading_of(channel) else { return };
        let Some(reading) = local.reading.as_deref() else { return };
        let group = local.receivers.iter().filter(|(serial, _)| !reading.apart.contains_key(serial));
        let group: Vec<(ConnId, Form)> = group.map(|(_, receiver)| (receiver.conn, receiver.form)).collect();
        for (conn, form) in group {
            self.tell_of_gap(now, conn, form, at, lost, out);
        }
    }

    /// Tells a reader that messages are missing before this place. A WebSocket that has no way to be told is closed.
    fn tell_of_gap(&mut self, now: Time, conn: ConnId, form: Form, at: Cursor, lost: Option<u64>, out: &mut Actions) {
        self.router.metrics.add(Counter::Gaps, 1);
        if let Some(bytes) = form.note(Note::Gap(Some(at), lost), None) {
            out.push(Action::Send { conn, bytes });
        } else if let Some(mut session) = self.sessions.take(conn) {
            self.close_client(now, &mut session, CloseCode::TOO_SLOW, "messages were missed; reconnect", out);
            self.put_back(session);
        }
    }

    /// A reader that stands apart has asked for what comes next.
    fn reader_goes_on(&mut self, now: Time, channel: ChannelId, serial: u64, page: &Page, out: &mut Actions) {
        let Some(receiver) = self.router.roster.receiver(serial).copied() else { return };
        if let Resume::Gap(lost) = page.resume {
            self.tell_of_gap(now, receiver.conn, receiver.form, page.before, lost, out);
            if self.router.roster.receiver(serial).is_none() {
                return;
            }
        }
        self.give_page(serial, receiver, page, out);
        let is_steady = self.stand(channel, serial, page, out);
        if let Some(session) = self.sessions.get_mut(receiver.conn) {
            session.is_steady = is_steady;
        }
    }

    /// Sends a reader the messages of a page.
    pub(super) fn give_page(&mut self, serial: u64, receiver: Receiver, page: &Page, out: &mut Actions) {
        let mut before = page.before;
        let own = ClientId { life: self.router.life, shard: self.here, serial };
        if page.frames.len() >= SHARED_MIN
            && (receiver.echo || page.runs.iter().all(|run| run.from != own))
            && let Some(channel) = self.router.roster.channel_of(serial)
        {
            let (key, length) = (PageKey::Stream(before, receiver.form), page.frames.len());
            let encode =
                |shard: &mut Self| Answer::body("", encode_page(&mut shard.router.scribe, page, receiver.form));
            let (encoded, _) = self.encoded_page((channel, length), key, encode);
            self.router.metrics.messages_out(frame::count(&page.frames) as u64, length);
            return out.push(Action::Send { conn: receiver.conn, bytes: encoded.body });
        }
        for (time, from, mut frames) in runs_of(page) {
            let (count, place) = (frame::count(&frames) as u64, Place::Kept { before, time });
            before.offset += count;
            if from == own && !receiver.echo {
                continue;
            }
            self.router.metrics.messages_out(count, frames.len());
            self.router.scribe.write(&mut frames, receiver.form, place);
            out.push(Action::Send { conn: receiver.conn, bytes: frames });
        }
    }

    /// A reader has got a page. Returns whether it is at the end and goes on with the group; else it gets more once its socket has taken
    /// this.
    pub(super) fn stand(&mut self, channel: ChannelId, serial: u64, page: &Page, out: &mut Actions) -> bool {
        let end = Cursor { offset: page.before.offset + frame::count(&page.frames) as u64, ..page.before };
        let Some(local) = self.reading_of(channel) else { return false };
        let receivers = local.receivers.len();
        let Some(reading) = local.reading.as_deref_mut() else { return false };
        reading.apart.remove(&serial);
        let others = reading.members(receivers).saturating_sub(1);
        let is_first = others == 0 && reading.polls.is_empty();
        let is_in = page.follows && reading.admits(end, others);
        if !is_in {
            let standing = if page.follows { Standing::Parked } else { Standing::Slow };
            reading.apart.insert(serial, Apart { at: end, standing });
        }
        if is_in && is_first {
            self.unpark(channel, out);
        }
        is_in
    }

    /// A socket has taken some of what it was sent, or more is unsent than may be. Returns false if its client is none of these readers.
    pub(super) fn reader_flushed(&mut self, session: &mut Session, out: &mut Actions) -> bool {
        let Some(sender) = session.client().map(|client| client.sender) else { return false };
        let (channel, serial) = (sender.channel, sender.client.serial);
        let is_behind = session.unsent > self.config.send_buffer_bytes_max;
        let Some(reading) = self.reading_of(channel).and_then(|local| local.reading.as_deref_mut()) else {
            return false;
        };
        match (reading.apart.get(&serial).copied(), reading.at) {
            (Some(Apart { at, standing: Standing::Slow }), _) if session.unsent < CATCH_UP_BELOW => {
                self.ask_for_more(channel, serial, at, out);
            }
            (None, Some(at)) if is_behind => {
                // It gets no more for now, and goes on from here when it has taken what it was sent.
                reading.apart.insert(serial, Apart { at, standing: Standing::Slow });
                session.is_steady = false;
                self.router.metrics.add(Counter::FellBehind, 1);
                self.leave_if_idle(channel, out);
            }
            _ => {}
        }
        true
    }

    /// If nobody on this shard stands at the end of a history any more, its home need not send what comes next.
    pub(super) fn leave_if_idle(&mut self, channel: ChannelId, out: &mut Actions) {
        let Some(local) = self.reading_of(channel) else { return };
        let receivers = local.receivers.len();
        let Some(reading) = local.reading.as_deref_mut() else { return };
        if !reading.is_idle(receivers) || reading.followed == Ticket(0) {
            return;
        }
        let ticket = std::mem::replace(&mut reading.followed, Ticket(0));
        (reading.at, reading.follows, reading.asked) = (None, false, None);
        let (from, epoch) = (self.place_here(), self.router.opened);
        self.send_on(Mail::Unfollow { channel, from, epoch, ticket }, out);
        self.unpark(channel, out);
    }

    /// At the home: a shard has no readers at the end any more, unless it has asked for others since.
    pub(super) fn unfollowed(&mut self, channel: ChannelId, from: (crate::base::id::Life, ShardId), ticket: Ticket) {
        if let Some(keeper) = self.histories.keepers.get_mut(&channel)
            && keeper.followers.get(&from).is_some_and(|newest| *newest <= ticket)
        {
            keeper.followers.remove(&from);
        }
    }
}

/// Encodes all messages of a page into one buffer.
fn encode_page(scribe: &mut Scribe, page: &Page, form: Form) -> bytes::Bytes {
    if form == Form::Frames {
        return page.frames.clone();
    }
    let mut before = page.before;
    let encode = |(time, _, mut frames): (u64, ClientId, bytes::Bytes)| {
        let place = Place::Kept { before, time };
        before.offset += frame::count(&frames) as u64;
        scribe.write(&mut frames, form, place);
        frames
    };
    runs_of(page).map(encode).collect::<Vec<_>>().concat().into()
}

/// The messages of a page by run: when they came, who sent them, and their frames.
pub(super) fn runs_of(page: &Page) -> impl Iterator<Item = (u64, ClientId, bytes::Bytes)> + '_ {
    let mut at = 0;
    page.runs.iter().map(move |run| {
        let end = (at + run.bytes).min(page.frames.len());
        let frames = page.frames.slice(at.min(end)..end);
        at = end;
        (run.time, run.from, frames)
    })
}
