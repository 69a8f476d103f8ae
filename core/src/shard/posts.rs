//! Sending by plain requests: messages with a receipt, and questions that a worker answers.
//!
//! Whoever posts is no client: it stands in no queue, gets nothing that is for everybody, and is not counted. Others know it by a
//! client id of its own, so that a worker's reply finds it.

use std::collections::BTreeSet;
use std::time::Duration;

use ::http::StatusCode;
use bytes::Bytes;

use super::Shard;
use super::passes::Access;
use super::surveys::Purpose;
use crate::action::Actions;
use crate::base::cursor::Cursor;
use crate::base::id::{ChannelId, ClientId, ConnId};
use crate::base::time::Time;
use crate::broker::encoding::Form;
use crate::broker::router::Sender;
use crate::broker::table::Way;
use crate::client_memory::Charge;
use crate::model::pattern::envelope::{self, Envelope};
use crate::model::refusal::Refusal;
use crate::peer::{Mail, Order, Ticket};
use crate::rest::{Answer, AskWorker, Posted, Problem, RETRY_AFTER};
use crate::telemetry::metrics::Counter;
use crate::wire::frame;
use crate::wire::http::Terms;
use crate::wire::message::Kind;

/// How long a receipt is waited for.
const RECEIPT_TIMEOUT: Duration = Duration::from_secs(10);
/// Bytes of replies that one question gathers, at most; then it is answered with what there is.
const REPLY_BYTES_MAX: usize = 4 << 20;

/// Messages whose sender waits for a receipt.
#[derive(Debug)]
pub(super) struct Receipt {
    posted: Posted,
    /// How far they have come.
    stage: Stage,
    /// The place behind the last of them, where the channel keeps a history.
    cursor: Option<Cursor>,
    /// For the body, while the rate limit delays it.
    charge: Option<Charge>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum Stage {
    /// They have not been sent.
    New,
    /// They wait for the home that keeps them.
    Kept,
    /// They have been sent, or wait for their turns.
    Sent,
    /// So many shards have not yet said that all replies have arrived.
    Arriving(usize),
    /// They have arrived, and the clients of the channel are counted.
    Counting,
}

/// A question that a worker is to answer.
#[derive(Debug)]
pub(super) struct Exchange {
    /// The request, until it is published.
    question: Option<Bytes>,
    /// How long it waits for replies from then on.
    wait: Duration,
    /// How many replies are wanted.
    replies: u64,
    /// Those that have come.
    got: Vec<Bytes>,
    bytes: usize,
    /// For those replies, and for the request if the rate limit has delayed it.
    charge: Charge,
}

impl Exchange {
    /// The answer when its time is up, or all has come.
    pub(super) fn over(&self) -> Result<Answer, Problem> {
        match (&self.got[..], self.replies) {
            ([], _) => Err(Problem::no_reply()),
            ([reply], 1) => Ok(Answer::reply(reply)),
            (replies, _) => Ok(Answer::replies(replies)),
        }
    }
}

impl Shard {
    /// `POST /channels/{id}/messages`.
    pub(super) fn post(
        &mut self,
        now: Time,
        asker: (ConnId, Terms),
        channel: ChannelId,
        access: Access,
        mut posted: Posted,
        out: &mut Actions,
    ) -> Result<Option<Answer>, Problem> {
        let slot = self.place(channel).ok_or_else(Problem::no_channel)?;
        let Some(local) = self.router.roster.at(slot) else { return Ok(None) };
        match local.way {
            Way::Plain(crate::model::pattern::To::Sender) => {
                self.note_use(now, channel, out);
                return Ok(Some(Answer::echoed(&posted)));
            }
            Way::Envelopes(_) => posted.check_replies()?,
            Way::Plain(_) | Way::Kept => {}
        }
        if let Some(pass) = access.pass {
            posted.scope_key(pass);
        }
        let serial = self.next_client().serial;
        let begins = self.may_send_from(now, asker.0, posted.messages().count());
        let charge = begins.map(|_| self.memory.try_charge(posted.as_sent().1.len())).transpose();
        let charge = charge.map_err(|_| self.memory_exhausted(now, out))?;
        self.errands.receipts.insert(serial, Receipt { posted, stage: Stage::New, cursor: None, charge });
        self.wait_on(serial, asker, channel, begins.unwrap_or(now + RECEIPT_TIMEOUT));
        if begins.is_none() {
            // It begins once the connection is at rest, since the answer may come at once.
            self.say(self.here, Order::Errand(serial), out);
        } else if let Some(pass) = access.pass {
            self.hold_by(now, asker.0, channel, pass);
        }
        Ok(None)
    }

    /// When a connection may send again, if it has sent as much as it may for now (`WRS_MAX_MESSAGE_RATE`).
    fn may_send_from(&mut self, now: Time, conn: ConnId, messages: usize) -> Option<Time> {
        let most = self.config.message_rate_max;
        if most == 0 {
            return None;
        }
        let rate = self.errands.rates.entry(conn).or_default();
        let wait = rate.wait(now, most);
        (0..messages).for_each(|_| rate.count(wait.unwrap_or(now), most));
        self.router.metrics.add(Counter::RateLimited, u64::from(wait.is_some()));
        wait
    }

    /// `POST /channels/{id}/requests`.
    pub(super) fn ask_workers(
        &mut self,
        now: Time,
        asker: (ConnId, Terms),
        channel: ChannelId,
        access: Access,
        ask: AskWorker,
        out: &mut Actions,
    ) -> Result<(), Problem> {
        let slot = self.place(channel).ok_or_else(Problem::no_channel)?;
        if !self.router.roster.at(slot).is_some_and(|local| local.pattern.has_requests()) {
            return Err(Problem::no_requests());
        }
        let serial = self.next_client_of(slot).serial;
        let begins = self.may_send_from(now, asker.0, 1);
        let AskWorker { question, replies, wait } = ask;
        let delayed = if begins.is_some() { question.len() } else { 0 };
        let charge = self.memory.try_charge(delayed).map_err(|_| self.memory_exhausted(now, out))?;
        let exchange = Exchange { question: Some(question), wait, replies, got: Vec::new(), bytes: 0, charge };
        self.errands.exchanges.insert(serial, exchange);
        self.wait_on(serial, asker, channel, begins.unwrap_or(now + wait));
        if let Some(pass) = access.pass {
            self.hold_by(now, asker.0, channel, pass);
        }
        if begins.is_none() {
            self.say(self.here, Order::Errand(serial), out);
        }
        Ok(())
    }

    /// A request has waited long enough: for its replies, or for the rate limit.
    pub(super) fn exchange_is_due(&mut self, now: Time, serial: u64, out: &mut Actions) {
        let Some(exchange) = self.errands.exchanges.get(&serial) else { return };
        if exchange.question.is_some() {
            self.give_time(serial, now + exchange.wait);
            return self.begin_errand(now, serial, out);
        }
        let answer = exchange.over();
        self.answer_errand(now, serial, answer, out);
    }

    /// The drain is about to time out: answers the publishes and requests that still wait, with what is known about them.
    pub(super) fn abort_posts(&mut self, now: Time, out: &mut Actions) {
        let unsent = || Problem::unavailable("The node is shutting down. Nothing was published; retry.", RETRY_AFTER);
        let unconfirmed = "The node is shutting down. The messages may or may not have been published.";
        let receipts = self.errands.receipts.iter().map(|(serial, receipt)| match receipt.stage {
            Stage::New => (*serial, Err(unsent())),
            _ => (*serial, Err(Problem::new(StatusCode::GATEWAY_TIMEOUT, unconfirmed))),
        });
        let exchanges = self.errands.exchanges.iter().map(|(serial, exchange)| match exchange.question {
            Some(_) => (*serial, Err(unsent())),
            None => (*serial, exchange.over()),
        });
        for (serial, answer) in receipts.chain(exchanges).collect::<Vec<_>>() {
            self.answer_errand(now, serial, answer, out);
        }
    }

    /// A request that waits has its connection at rest: it does what it is for.
    pub(super) fn begin_errand(&mut self, now: Time, serial: u64, out: &mut Actions) {
        let Some((conn, channel)) = self.errands.get(serial).map(|errand| (errand.conn, errand.channel)) else {
            return;
        };
        if let Some(receipt) = self.errands.receipts.get_mut(&serial) {
            (receipt.stage, receipt.charge) = (Stage::Sent, None);
            let posted = std::mem::take(&mut receipt.posted);
            // Once the messages are published, the receipt must say so even if the token ends.
            self.release_holder(conn);
            return self.send_posted(now, serial, conn, channel, &posted, out);
        }
        let question = self.errands.exchanges.get_mut(&serial).and_then(|exchange| exchange.question.take());
        if let (Some(question), Some(sender)) = (question, self.guest(serial, conn, channel)) {
            self.note_use(now, channel, out);
            self.router.admit(sender.slot, serial);
            let taken = self.router.take_in(now, &sender, Kind::Text, &question, out);
            self.tell_in_order(sender.client, taken, out);
            self.flush(out);
        }
    }

    /// The time of a receipt is up, or that of messages that had to wait because their sender was too fast.
    pub(super) fn receipt_is_due(&mut self, now: Time, serial: u64, out: &mut Actions) {
        let Some(receipt) = self.errands.receipts.get(&serial) else { return };
        if receipt.stage == Stage::New {
            self.give_time(serial, now + RECEIPT_TIMEOUT);
            return self.say(self.here, Order::Errand(serial), out);
        }
        let detail = "The publish was not confirmed in time. The messages may or may not have been published.";
        self.answer_errand(now, serial, Err(Problem::new(StatusCode::GATEWAY_TIMEOUT, detail)), out);
    }

    /// Whoever posts, as a sender.
    fn guest(&mut self, serial: u64, conn: ConnId, channel: ChannelId) -> Option<Sender> {
        let slot = self.place(channel)?;
        let client = ClientId { life: self.router.life, shard: self.here, serial };
        Some(Sender { client, conn, channel, slot, form: Form::Frames })
    }

    fn send_posted(
        &mut self,
        now: Time,
        serial: u64,
        conn: ConnId,
        channel: ChannelId,
        posted: &Posted,
        out: &mut Actions,
    ) {
        self.note_use(now, channel, out);
        let Some(sender) = self.guest(serial, conn, channel) else { return };
        let Some(way) = self.router.roster.at(sender.slot).map(|local| local.way) else { return };
        match way {
            Way::Kept | Way::Plain(_) => self.router.post(now, sender, way, posted.key, posted.messages(), out),
            Way::Envelopes(_) => {
                for (kind, payload) in posted.messages() {
                    let taken = self.router.take_in(now, &sender, kind, payload, out);
                    self.tell_in_order(sender.client, taken, out);
                }
            }
        }
        self.flush(out);
        if way != Way::Kept {
            self.follow_posted(serial, posted, out);
        } else if let Some(receipt) = self.errands.receipts.get_mut(&serial) {
            receipt.stage = Stage::Kept;
        }
    }

    /// Messages have been sent, unless they wait for their turns. Replies may still turn out to be for nobody.
    fn follow_posted(&mut self, serial: u64, posted: &Posted, out: &mut Actions) {
        let client = ClientId { life: self.router.life, shard: self.here, serial };
        let Some(receipt) = self.errands.receipts.get_mut(&serial) else { return };
        if self.router.asks.has_of(client) {
            return;
        }
        let origins = posted.messages().filter_map(|(_, payload)| match envelope::parse(payload) {
            Ok(Envelope::Reply(reply)) => ClientId::parse(reply.origin()),
            _ => None,
        });
        let here = (self.router.life, self.here);
        let places: BTreeSet<_> =
            origins.map(|origin| (origin.life, origin.shard)).filter(|place| *place != here).collect();
        if places.is_empty() {
            return self.count_audience(serial, out);
        }
        receipt.stage = Stage::Arriving(places.len());
        for to in places {
            self.send_on(Mail::Trip { to, home: here, ticket: Ticket(serial) }, out);
        }
    }

    /// Word has come back from a shard that replies went to: whatever was to be said of them has been said.
    pub(super) fn trip_is_over(&mut self, serial: u64, out: &mut Actions) {
        if let Some(receipt) = self.errands.receipts.get_mut(&serial)
            && let Stage::Arriving(left) = &mut receipt.stage
        {
            *left = left.saturating_sub(1);
            if *left == 0 {
                self.count_audience(serial, out);
            }
        }
    }

    /// Turns have been given: requests whose messages waited for them go on.
    pub(super) fn follow_turns(&mut self, out: &mut Actions) {
        let (life, shard) = self.place_here();
        let asks = &self.router.asks;
        let is_done = |serial: u64, receipt: &Receipt| {
            receipt.stage == Stage::Sent && !asks.has_of(ClientId { life, shard, serial })
        };
        let done = self.errands.receipts.iter().filter(|(serial, receipt)| is_done(**serial, receipt));
        let done: Vec<u64> = done.map(|(serial, _)| *serial).collect();
        for serial in done {
            self.count_audience(serial, out);
        }
    }

    /// The home of a channel keeps these messages now, whichever node dies next.
    pub(super) fn kept(&mut self, channel: ChannelId, number: u64, end: Cursor, out: &mut Actions) {
        let sender = self.router.outgoing.confirm(channel, number);
        let resumed = self.router.outgoing.resumed(channel);
        self.resume_all(resumed, out);
        if let Some(serial) = sender.map(|sender| sender.serial)
            && let Some(receipt) = self.errands.receipts.get_mut(&serial)
        {
            receipt.cursor = Some(end);
            self.count_audience(serial, out);
        }
    }

    fn count_audience(&mut self, serial: u64, out: &mut Actions) {
        let channel = self.errands.get(serial).map(|errand| errand.channel);
        if let (Some(receipt), Some(channel)) = (self.errands.receipts.get_mut(&serial), channel) {
            receipt.stage = Stage::Counting;
            self.survey(Purpose::Post(serial), vec![channel], out);
        }
    }

    /// The last that a sender wants to know: how many clients there are.
    pub(super) fn audience_is_known(&mut self, now: Time, serial: u64, clients: u64, out: &mut Actions) {
        if let Some(receipt) = self.errands.receipts.get(&serial) {
            let answer = Answer::receipt(receipt.cursor, clients);
            self.answer_errand(now, serial, Ok(answer), out);
        }
    }

    /// What a request has sent reached nobody.
    pub(super) fn refuse_errand(&mut self, serial: u64, refusal: Refusal, out: &mut Actions) {
        let now = self.router.scribe.now;
        self.router.metrics.add(Counter::MessagesRefused, 1);
        self.answer_errand(now, serial, Err(Problem::refused(refusal)), out);
    }

    /// A worker has answered.
    pub(super) fn reply_came(&mut self, now: Time, serial: u64, frames: &Bytes, out: &mut Actions) {
        let Some(exchange) = self.errands.exchanges.get_mut(&serial) else { return };
        for (_, payload) in frame::own(frames) {
            exchange.bytes += payload.len();
            let is_last = exchange.got.len() as u64 + 1 >= exchange.replies || exchange.bytes > REPLY_BYTES_MAX;
            // Without memory to keep a reply, the request ends early with the replies so far.
            let is_refused = !is_last && exchange.charge.try_grow(payload.len()).is_err();
            exchange.got.push(Bytes::copy_from_slice(payload));
            if is_last || is_refused {
                let answer = exchange.over();
                if is_refused {
                    self.memory_exhausted(now, out);
                }
                return self.answer_errand(now, serial, answer, out);
            }
        }
    }
}
