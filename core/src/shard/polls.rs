//! Reading by plain requests: pages of a history, long polls that wait for its next message, and requests that take one message as
//! a client would.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::Shard;
use super::page_cache::PageKey;
use super::readers::{Asker, runs_of};
use super::tasks::{NewMessages, Task};
use crate::action::Actions;
use crate::base::cursor::{Cursor, Resume, Since};
use crate::base::id::ChannelId;
use crate::base::time::Time;
use crate::broker::router::Sender;
use crate::peer::{Mail, Page, Wanted};
use crate::rest::{Answer, Excerpt, Problem, RETRY_AFTER, ReadHistory};
use crate::transport::session::Session;
use crate::wire::frame;
use crate::wire::http::Terms;

/// How long a home may take to answer before the request is told to come again.
const HOME_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a message may be on its way to a request that has left the queue.
const LAST_MESSAGE: Duration = Duration::from_millis(100);

/// A request that reads a history.
#[derive(Debug)]
pub(super) struct Poll {
    wanted: Wanted,
    /// When it is answered even if nothing has come; `None` if it does not wait for messages.
    until: Option<Time>,
    /// What its home has said of where it began, once it has, and where it is.
    began: Option<(Resume, Cursor)>,
}

/// A request that takes one message.
#[derive(Debug)]
pub(super) struct Taker {
    pub(super) sender: Sender,
    pub(super) from: IpAddr,
    /// Whether its time is up, so that it gets only what is on its way.
    pub(super) is_leaving: bool,
}

impl Shard {
    /// `GET /channels/{id}/messages` of a channel with a history.
    pub(super) fn poll(
        &mut self,
        now: Time,
        session: &Session,
        terms: Terms,
        channel: ChannelId,
        read: &ReadHistory,
        out: &mut Actions,
    ) {
        let serial = self.next_client().serial;
        // Nothing more comes before a message.
        let until = (!read.wait.is_zero() && read.before.is_none() && !self.is_draining()).then(|| now + read.wait);
        let wanted = Wanted {
            since: read.since.unwrap_or(Since::All),
            before: read.before,
            limit: read.limit,
            newest: read.newest,
            follow: until.is_some(),
        };
        self.errands.polls.insert(serial, Poll { wanted, until, began: None });
        self.wait_on(serial, (session.conn, terms), channel, until.unwrap_or(now + HOME_TIMEOUT));
        self.inquire(channel, Asker::Poll(serial), wanted, out);
    }

    /// Asks again how a poll goes on.
    pub(super) fn ask_for_poll(&mut self, serial: u64, out: &mut Actions) {
        if let (Some(errand), Some(poll)) = (self.errands.get(serial), self.errands.polls.get(&serial)) {
            let (channel, wanted) = (errand.channel, poll.wanted);
            self.inquire(channel, Asker::Poll(serial), wanted, out);
        }
    }

    /// The home has answered. If there is nothing new, a long poll waits with the group for what comes next.
    pub(super) fn poll_goes_on(&mut self, now: Time, serial: u64, channel: ChannelId, page: &Page, out: &mut Actions) {
        let Some(poll) = self.errands.polls.get_mut(&serial) else { return };
        let resume = match (poll.began, page.resume) {
            (Some((began, _)), Resume::Exact) => began,
            _ => page.resume,
        };
        let has_news = !page.frames.is_empty() || matches!(page.resume, Resume::Gap(_));
        if has_news || poll.until.is_none_or(|until| until <= now) {
            let end = Cursor { offset: page.before.offset + frame::count(&page.frames) as u64, ..page.before };
            let (newest, limit) = (poll.wanted.newest, poll.wanted.limit.min(end.offset - page.before.offset));
            let runs: Vec<_> = runs_of(page).map(|(time, _, frames)| (time, frames)).collect();
            // Who reads backwards goes on forwards from the end.
            let next = if newest { page.end } else { end };
            let excerpt = Excerpt { before: page.before, next, resume, limit, more: page.more, newest };
            let encode =
                |_: &mut Self| Answer::messages(&excerpt, runs.iter().map(|(time, frames)| (*time, &frames[..])));
            let (answer, _) = self.encoded_page((channel, page.frames.len()), PageKey::Json(excerpt), encode);
            return self.answer_errand(now, serial, Ok(answer), out);
        }
        poll.began = Some((resume, page.end));
        poll.wanted.since = Since::Cursor(page.end);
        let Some(slot) = self.router.roster.find(channel) else { return };
        let Some(local) = self.router.roster.at(slot) else { return };
        let receivers = local.receivers.len();
        let Some(reading) = local.reading.as_deref_mut() else { return };
        let is_first = reading.is_idle(receivers);
        if reading.admits(page.end, reading.members(receivers)) {
            reading.polls.insert(serial);
            if is_first {
                self.unpark(channel, out);
            }
        } else {
            reading.parked.push(serial);
        }
    }

    /// Messages have come for long polls that stood with the group.
    pub(super) fn answer_polls(
        &mut self,
        now: Time,
        polls: BTreeSet<u64>,
        span: (Cursor, Cursor),
        runs: &[(u64, Bytes)],
        how: Resume,
        out: &mut Actions,
    ) {
        let mut charge = self.memory.empty_charge();
        charge.resize(runs.iter().map(|(_, frames)| frames.len()).sum());
        let messages = Arc::new(NewMessages { span, runs: runs.to_vec(), resume: how, charge });
        for serial in polls {
            self.spawn(now, Task::AnswerPoll(serial, messages.clone()), out);
        }
    }

    /// Responds to one of those long polls. Returns the number of bytes that were encoded for it.
    pub(super) fn answer_poll(&mut self, now: Time, serial: u64, messages: &NewMessages, out: &mut Actions) -> usize {
        let (Some(errand), Some(poll)) = (self.errands.get(serial), self.errands.polls.get(&serial)) else { return 0 };
        let NewMessages { span: (before, end), ref runs, resume, ref charge } = *messages;
        let resume = match (resume, poll.began) {
            (Resume::Exact, Some((began, _))) => began,
            _ => resume,
        };
        // Limits that are not reached give equal responses.
        let (newest, limit) = (poll.wanted.newest, poll.wanted.limit.min(end.offset.saturating_sub(before.offset)));
        let last = Cursor { offset: before.offset + limit, ..end };
        // A client that reads newest first continues from the end.
        let next = if newest { end } else { last };
        let excerpt = Excerpt { before, next, resume, limit, more: last != end, newest };
        let encode = |_: &mut Self| Answer::messages(&excerpt, runs.iter().map(|(time, frames)| (*time, &frames[..])));
        let (answer, encoded) = self.encoded_page((errand.channel, charge.bytes()), PageKey::Json(excerpt), encode);
        self.answer_errand(now, serial, Ok(answer), out);
        encoded
    }

    /// The time of a poll is up: nothing has come, or the home cannot be reached.
    pub(super) fn end_poll(&mut self, now: Time, serial: u64, out: &mut Actions) {
        let answer = match self.errands.polls.get(&serial).and_then(|poll| poll.began) {
            Some((resume, at)) => {
                let excerpt = Excerpt { before: at, next: at, resume, limit: 0, more: false, newest: false };
                Ok(Answer::messages(&excerpt, std::iter::empty()))
            }
            None => {
                Err(Problem::unavailable("The node that owns this channel is unreachable. Retry later.", RETRY_AFTER))
            }
        };
        self.answer_errand(now, serial, answer, out);
    }

    /// A poll waits no more.
    pub(super) fn forget_poll(&mut self, channel: ChannelId, serial: u64, out: &mut Actions) {
        let slot = self.router.roster.find(channel);
        if let Some(local) = slot.and_then(|slot| self.router.roster.at(slot))
            && let Some(reading) = local.reading.as_deref_mut()
            && reading.polls.remove(&serial)
        {
            self.leave_if_idle(channel, out);
        }
    }

    /// A request has a seat, and waits for its one message.
    pub(super) fn wait_for_turn(&mut self, now: Time, sender: Sender, (terms, from): (Terms, IpAddr), wait: Duration) {
        let serial = sender.client.serial;
        self.errands.takers.insert(serial, Taker { sender, from, is_leaving: false });
        self.wait_on(serial, (sender.conn, terms), sender.channel, now + wait);
    }

    /// A message has come for a request that waits for one.
    pub(super) fn taken_by_request(&mut self, now: Time, serial: u64, frames: &Bytes, out: &mut Actions) {
        let Some(channel) = self.errands.get(serial).map(|errand| errand.channel) else { return };
        let time = self.router.scribe.millis();
        let key = PageKey::Live(time, frames.clone());
        let (answer, _) = self.encoded_page((channel, frames.len()), key, |_| Answer::passing(time, frames));
        self.answer_errand(now, serial, Ok(answer), out);
    }

    /// The time of a request that waits for a message is up. It leaves the queue first, and takes what was on its way by then.
    pub(super) fn leave_queue(&mut self, now: Time, serial: u64, out: &mut Actions) {
        let Some(taker) = self.errands.takers.get_mut(&serial) else { return };
        if std::mem::replace(&mut taker.is_leaving, true) {
            return self.answer_errand(now, serial, Ok(Answer::passing(0, &Bytes::new())), out);
        }
        let Sender { client, channel, .. } = taker.sender;
        self.send_on(Mail::Leave { client, channel }, out);
        self.give_time(serial, now + LAST_MESSAGE);
    }

    /// The node is about to stop: requests that wait for messages are answered with what there is, and go on elsewhere.
    pub(super) fn let_polls_go(&mut self, now: Time, out: &mut Actions) {
        let waiting: Vec<u64> = self.errands.polls.keys().chain(self.errands.takers.keys()).copied().collect();
        for serial in waiting {
            self.spawn(now, Task::ReleaseRequest(serial), out);
        }
    }

    /// Ends one of those requests, if it is still pending.
    pub(super) fn release_request(&mut self, now: Time, serial: u64, out: &mut Actions) {
        if self.errands.polls.contains_key(&serial) {
            self.end_poll(now, serial, out);
        } else {
            self.leave_queue(now, serial, out);
        }
    }
}
