//! Requests over HTTP that wait for messages, or for word of theirs.
//!
//! Each has a serial number like a client, by which others may answer it, and a time at which it is answered in any case. Who ends the
//! connection meanwhile waits for nothing any more. What each waits for stands in the list of the room that deals with it.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::polls::{Poll, Taker};
use super::posts::{Exchange, Receipt};
use super::tasks::Task;
use super::{Shard, Wake};
use crate::action::Actions;
use crate::auth::admission::{MessageRate, SerialCipher};
use crate::base::id::{ChannelId, ClientId, ConnId};
use crate::base::time::Time;
use crate::broker::table::{SlotIndex, Way};
use crate::rest::{Answer, Problem};
use crate::wire::http::Terms;

/// A request that waits.
#[derive(Debug)]
pub(super) struct Errand {
    pub(super) conn: ConnId,
    pub(super) channel: ChannelId,
    terms: Terms,
    timer: Option<Time>,
}

/// All of one shard, by serial number.
#[derive(Debug, Default)]
pub(super) struct Errands {
    waiting: BTreeMap<u64, Errand>,
    by_conn: BTreeMap<ConnId, u64>,
    /// Makes serial numbers unguessable. Its key is drawn at the first use.
    cipher: Option<SerialCipher>,
    /// They read a history.
    pub(super) polls: BTreeMap<u64, Poll>,
    /// They take one message, as a client that is there for so long.
    pub(super) takers: BTreeMap<u64, Taker>,
    /// They have sent messages.
    pub(super) receipts: BTreeMap<u64, Receipt>,
    /// They have asked a question.
    pub(super) exchanges: BTreeMap<u64, Exchange>,
    /// How fast each connection sends, where that has a limit.
    pub(super) rates: BTreeMap<ConnId, MessageRate>,
}

impl Errands {
    /// A request that waits.
    pub(super) fn get(&self, serial: u64) -> Option<&Errand> {
        self.waiting.get(&serial)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Whether the request of a connection waits here.
    pub(super) fn has(&self, conn: ConnId) -> bool {
        self.by_conn.contains_key(&conn)
    }

    /// The serial numbers of those that are about a channel, or of all.
    pub(super) fn about(&self, channel: Option<ChannelId>) -> Vec<u64> {
        let is_meant = |errand: &Errand| channel.is_none_or(|channel| errand.channel == channel);
        self.waiting.iter().filter(|(_, errand)| is_meant(errand)).map(|(serial, _)| *serial).collect()
    }
}

impl Shard {
    /// The next serial number, as the name of a client.
    pub(super) fn next_client(&mut self) -> ClientId {
        self.last_serial += 1;
        ClientId { life: self.router.life, shard: self.here, serial: self.last_serial }
    }

    /// The id for a new client of a channel. It is unguessable if replies can be addressed to it.
    pub(super) fn next_client_of(&mut self, slot: SlotIndex) -> ClientId {
        let mut client = self.next_client();
        if self.router.roster.at(slot).is_some_and(|local| matches!(local.way, Way::Envelopes(_))) {
            let cipher = self.errands.cipher.get_or_insert_with(|| SerialCipher::new(&mut self.random));
            client.serial = cipher.encrypt(client.serial);
        }
        client
    }

    /// Lets a request wait, until then at most.
    pub(super) fn wait_on(&mut self, serial: u64, (conn, terms): (ConnId, Terms), channel: ChannelId, until: Time) {
        self.errands.waiting.insert(serial, Errand { conn, channel, terms, timer: None });
        self.errands.by_conn.insert(conn, serial);
        self.give_time(serial, until);
    }

    /// A request that waits has until then.
    pub(super) fn give_time(&mut self, serial: u64, until: Time) {
        if let Some(errand) = self.errands.waiting.get_mut(&serial) {
            self.timers.set(&mut errand.timer, Wake::Errand(serial), Some(until));
        }
    }

    /// A request waits no more.
    fn end_errand(&mut self, serial: u64, out: &mut Actions) -> Option<Errand> {
        let mut errand = self.errands.waiting.remove(&serial)?;
        self.errands.by_conn.remove(&errand.conn);
        self.release_holder(errand.conn);
        self.timers.set(&mut errand.timer, Wake::Errand(serial), None);
        self.errands.receipts.remove(&serial);
        if self.errands.polls.remove(&serial).is_some() {
            self.forget_poll(errand.channel, serial, out);
        }
        self.forget_hook_request(serial, out);
        self.forget_inquiry_of_backend(serial, out);
        if self.errands.exchanges.remove(&serial).is_some() {
            self.router.dismiss(errand.channel, serial);
        }
        if let Some(taker) = self.errands.takers.remove(&serial) {
            self.depart(&taker.sender, taker.from, out);
        }
        Some(errand)
    }

    /// Answers a request that has waited.
    pub(super) fn answer_errand(&mut self, now: Time, serial: u64, answer: Result<Answer, Problem>, out: &mut Actions) {
        if let Some(Errand { conn, terms, .. }) = self.end_errand(serial, out) {
            self.answer_later(now, conn, terms, answer, out);
        }
    }

    /// The request of a connection that waits may not go on.
    pub(super) fn answer_errand_of(&mut self, now: Time, conn: ConnId, problem: Problem, out: &mut Actions) {
        if let Some(serial) = self.errands.by_conn.get(&conn).copied() {
            self.answer_errand(now, serial, Err(problem), out);
        }
    }

    /// The time of a request is up.
    pub(super) fn errand_is_due(&mut self, now: Time, serial: u64, out: &mut Actions) {
        if let Some(errand) = self.errands.waiting.get_mut(&serial) {
            errand.timer = None;
        }
        if self.errands.polls.contains_key(&serial) {
            self.end_poll(now, serial, out);
        } else if self.errands.takers.contains_key(&serial) {
            self.leave_queue(now, serial, out);
        } else if self.errands.receipts.contains_key(&serial) {
            self.receipt_is_due(now, serial, out);
        } else if self.errands.exchanges.contains_key(&serial) {
            self.exchange_is_due(now, serial, out);
        } else if !self.backend_is_due(now, serial, out) {
            self.hook_request_is_due(now, serial, out);
        }
    }

    /// A connection has gone, and with it whoever waited.
    pub(super) fn abandon_errand(&mut self, conn: ConnId, out: &mut Actions) {
        self.errands.rates.remove(&conn);
        if let Some(serial) = self.errands.by_conn.get(&conn).copied() {
            self.end_errand(serial, out);
        }
    }

    /// Requests about a channel that has gone, or all of them, are answered with this.
    pub(super) fn break_off_errands(
        &mut self,
        now: Time,
        channel: Option<ChannelId>,
        why: impl Fn() -> Problem,
        out: &mut Actions,
    ) {
        let mut problem = None;
        for serial in self.errands.about(channel) {
            let problem = problem.get_or_insert_with(|| Arc::new(why()));
            if self.errands.polls.contains_key(&serial) {
                self.spawn(now, Task::FailRequest(serial, problem.clone()), out);
            } else {
                // Other requests refer to their channel's state, which is about to be removed.
                self.answer_errand(now, serial, Err(Problem::clone(problem)), out);
            }
        }
    }

    /// Something has come for a request that waits for it.
    pub(super) fn caught(&mut self, now: Time, serial: u64, frames: &bytes::Bytes, out: &mut Actions) {
        if self.is_speaker(serial) {
            self.tell_frames(now, serial, frames, out);
        } else if self.errands.takers.contains_key(&serial) {
            self.taken_by_request(now, serial, frames, out);
        } else if let Some(conn) = self.holders.sender(serial) {
            self.give_guest(conn, frames, out);
        } else {
            self.reply_came(now, serial, frames, out);
        }
    }
}
