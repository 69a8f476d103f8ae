//! A shard in one node session, with clients that publish, read and work on tasks.

use std::collections::{BTreeMap, VecDeque};

use super::Rng;
use super::checker::{self, ARCHIVE, Checker, QUEUE, RESIZED, ReadContext, SHORT};
use super::task_groups::{GROUPED, GroupChecker};
use crate::machine::tests::{nack, with_strict_keys};
use crate::protocol::{
    Append, AppendOptions, Blob, ChannelKey, Cursor, Leadership, Message, NumberedKeys, Operation, QueueCounts,
    Refusal, Request, Response, Settings, ShardAddr, Start, StrictKeys, Wanted, Write, Written,
};

const UNCONFIRMED_MAX: usize = 32;
/// A shard asks for format 3 after this many writes.
const FORMAT_3_WRITES: u64 = 50;
/// A publisher of numbered keys ends after this many ids.
const PUBLISHER_IDS: u64 = 8;
/// By this time, whatever an ended shard has sent has arrived or is lost.
const IN_FLIGHT_MS_MAX: u64 = 1_000;

/// One POST request, or publishes on `/connect` that arrive together.
#[derive(Clone)]
pub(super) struct Publish {
    channel: ChannelKey,
    ids: Vec<u64>,
    keys: Keys,
    first_sent: u64,
    /// Whether it says that it is a retry.
    is_resent: bool,
}

/// The keys of a message's publisher. Half of the publishers give up on a message so early that its retries fall below the floor.
fn numbered_keys(publisher: u64, ids: &[u64]) -> NumberedKeys {
    let floor = if publisher % 2 == 1 { ids[0] } else { 0 };
    NumberedKeys { publisher: publisher.into(), floor, sequences: ids.into() }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Keys {
    None,
    /// One for all messages.
    Batch,
    /// One for each message, so that a retry can be batched differently.
    Each,
    /// One for each message, from the numbered keys of this publisher.
    Numbered(u64),
}

/// What the clients do.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Load {
    Idle,
    /// The clients use all channels, and some workers fail.
    Mixed,
    /// The clients publish to this many short histories.
    Short(u64),
    /// The clients work on the queue with groups, and possibly add and cancel tasks.
    Grouped {
        adds: bool,
    },
    /// The clients read the archive to its end, and finish every task.
    Drain,
}

enum Pending {
    Read(ReadContext),
    Take { requested_at: u64 },
    TakeGrouped { requested_at: u64 },
    Other,
}

/// What all shards share.
pub(super) struct Clients {
    pub(super) checker: Checker,
    pub(super) groups: GroupChecker,
    pub(super) load: Load,
    /// Publishes with an idempotency key whose node went away before it responded.
    pub(super) retries: Vec<Publish>,
    /// Whether channels keep only a few keys and records. A retry then waits until its first attempt has ended, because a store
    /// never refuses a first attempt, not even one that arrives after its retry was stored and evicted.
    pub(super) evicts_keys: bool,
    /// Whether [`Load::Mixed`] also uses [`RESIZED`], and changes its limits.
    pub(super) resizes: bool,
    /// The time of the last tick, and the earliest time of the next retry.
    pub(super) now: u64,
    pub(super) retries_at: u64,
}

pub(super) struct Shard {
    address: ShardAddr,
    leadership: Option<Leadership>,
    next_number: u64,
    unconfirmed: VecDeque<(Write, Option<Publish>)>,
    next_ticket: u64,
    pending: BTreeMap<u64, Pending>,
    cursors: BTreeMap<ChannelKey, Cursor>,
    is_following: bool,
    uncredited: u64,
    /// Progress under [`Load::Drain`].
    has_read_archive: bool,
    counts: Option<QueueCounts>,
    has_listed_dead: bool,
    requests: Vec<Request>,
    /// When to report the node's clock again.
    report_at: u64,
}

impl Shard {
    pub(super) fn new(session: u64) -> Shard {
        Shard {
            address: ShardAddr { session, shard: 0 },
            leadership: None,
            next_number: 1,
            unconfirmed: VecDeque::new(),
            next_ticket: 0,
            pending: BTreeMap::new(),
            cursors: BTreeMap::new(),
            is_following: false,
            uncredited: 0,
            has_read_archive: false,
            counts: None,
            has_listed_dead: false,
            requests: Vec::new(),
            report_at: 0,
        }
    }

    pub(super) fn end(self, clients: &mut Clients) {
        let publishes = self.unconfirmed.into_iter().filter_map(|(_, publish)| publish);
        clients.retries.extend(publishes.filter(|publish| publish.keys != Keys::None));
        // Permitted by docs/spec/clients.md#numbered-keys: a first attempt is stored again if it arrives after its retry was evicted.
        if clients.evicts_keys {
            clients.retries_at = clients.now + IN_FLIGHT_MS_MAX;
        }
    }

    pub(super) fn take_requests(&mut self) -> Vec<(ShardAddr, Leadership, Request)> {
        let requests = std::mem::take(&mut self.requests).into_iter();
        requests.filter_map(|request| Some((self.address, self.leadership?, request))).collect()
    }

    pub(super) fn on_leadership(&mut self, leadership: Leadership) {
        if self.leadership >= Some(leadership) {
            return;
        }
        self.leadership = Some(leadership);
        self.is_following = false;
        self.uncredited = 0;
        self.report_at = 0;
        self.pending.clear();
        let confirmed = self.confirmed();
        let repeat = |(write, _): &(Write, _)| Request::Write(Write { confirmed, ..write.clone() });
        self.requests = self.unconfirmed.iter().map(repeat).collect();
    }

    /// Reports the node's clock about once a second, and to each new leader. Returns whether it has.
    pub(super) fn report_clock(&mut self, now: u64, millis: u64) -> bool {
        let is_due = now >= self.report_at;
        if is_due {
            self.report_at = now + 1_000;
            self.requests.push(Request::ReportClock(millis));
        }
        is_due
    }

    fn confirmed(&self) -> u64 {
        self.unconfirmed.front().map_or(self.next_number, |(write, _)| write.number) - 1
    }

    fn write(&mut self, channel: ChannelKey, operation: Operation, publish: Option<Publish>) {
        let write = Write { number: self.next_number, confirmed: self.confirmed(), channel, operation };
        self.next_number += 1;
        // The keys of the first writes have the older format. The request is repeated, because it can be lost.
        if write.number.is_multiple_of(FORMAT_3_WRITES) {
            self.requests.push(Request::UseFormat(3));
        }
        // Some groups then have rows from before format 4.
        if channel == GROUPED && write.number.is_multiple_of(FORMAT_3_WRITES / 2) {
            self.requests.push(Request::UseFormat(4));
        }
        // Before format 5, a raised limit would show removed messages again.
        if matches!(
            write.operation,
            Operation::Configure { settings: Settings { kind: crate::protocol::Kind::History { .. }, .. }, .. }
        ) {
            self.requests.push(Request::UseFormat(5));
        }
        self.requests.push(Request::Write(write.clone()));
        self.unconfirmed.push_back((write, publish));
    }

    fn publish(&mut self, now: u64, publish: Publish) {
        let message = |id: &u64| {
            let frame = checker::frame(*id);
            Message { size: frame.len() as u32, frame: Blob(frame) }
        };
        let is_keyed_batch = matches!(publish.keys, Keys::Each | Keys::Numbered(_)) && publish.ids.len() > 1;
        let append = Append {
            settings: checker::settings(publish.channel),
            publisher: 1,
            key: (publish.keys != Keys::None && !is_keyed_batch).then_some(publish.ids[0].into()),
            time: 0,
            delay_ms: 0,
            closes: false,
            messages: publish.ids.iter().map(message).collect(),
            quota: None,
            options: None,
        };
        let options =
            AppendOptions { keys: publish.ids.iter().map(|id| u128::from(*id)).collect(), ..AppendOptions::NONE };
        let numbered = match publish.keys {
            Keys::Numbered(publisher) => Some(numbered_keys(publisher, &publish.ids)),
            _ => None,
        };
        let strict = StrictKeys { numbered, resent_ms: publish.is_resent.then(|| (now - publish.first_sent) as u32) };
        let operation = if strict != StrictKeys::default() {
            with_strict_keys(append, strict)
        } else if is_keyed_batch {
            Operation::Append(append.with(options))
        } else {
            Operation::Append(append)
        };
        self.write(publish.channel, operation, Some(publish));
    }

    /// Messages with keys of their own are retried in other batches: split, and together with new ones. One that says that it is
    /// a retry goes alone.
    fn retry(&mut self, clients: &mut Clients, rng: &mut Rng, mut publish: Publish) {
        publish.is_resent = clients.evicts_keys || matches!(publish.keys, Keys::Numbered(_)) && rng.chance(70);
        if matches!(publish.keys, Keys::Each | Keys::Numbered(_)) {
            let count = if publish.is_resent { 1 } else { 1 + rng.below(publish.ids.len() as u64) as usize };
            let rest = publish.ids.split_off(count);
            clients.retries.extend((!rest.is_empty()).then(|| Publish { ids: rest, ..publish.clone() }));
        }
        if publish.keys == Keys::Each && !publish.is_resent && clients.load == Load::Mixed && rng.chance(50) {
            publish.ids.insert(rng.below(2) as usize, clients.checker.new_id());
        }
        self.publish(clients.now, publish);
    }

    pub(super) fn publish_new(&mut self, clients: &mut Clients, rng: &mut Rng, channel: ChannelKey) {
        if self.unconfirmed.len() < UNCONFIRMED_MAX {
            let ids: Vec<u64> = (0..=rng.below(3)).map(|_| clients.checker.new_id()).collect();
            let keys = if clients.load == Load::Mixed && rng.chance(60) {
                *rng.pick(&[Keys::Batch, Keys::Each, Keys::Numbered(ids[0] / PUBLISHER_IDS)])
            } else {
                Keys::None
            };
            let publish = Publish { channel, ids, keys, first_sent: clients.now, is_resent: false };
            // Its client loses the connection, and retries on any node.
            let is_retried = matches!(keys, Keys::Each | Keys::Numbered(_)) && !clients.evicts_keys && rng.chance(10);
            clients.retries.extend(is_retried.then(|| publish.clone()));
            self.publish(clients.now, publish);
        }
    }

    pub(super) fn delete(&mut self, channel: ChannelKey) {
        self.write(channel, Operation::Delete, None);
    }

    pub(super) fn submit(&mut self, writes: Vec<(ChannelKey, Operation)>) {
        writes.into_iter().for_each(|(channel, operation)| self.write(channel, operation, None));
    }

    fn request(&mut self, pending: Pending, request: impl FnOnce(u64) -> Request) {
        self.next_ticket += 1;
        self.pending.insert(self.next_ticket, pending);
        self.requests.push(request(self.next_ticket));
    }

    pub(super) fn read(&mut self, clients: &Clients, channel: ChannelKey, follow: bool) {
        let is_reading = |pending: &Pending| matches!(pending, Pending::Read(read) if read.channel == channel);
        let Some(leadership) = self.leadership.filter(|_| !self.pending.values().any(is_reading)) else { return };
        let after = self.cursors.get(&channel).copied();
        let start = after.map_or(Start::Oldest, Start::After);
        let wanted = Wanted { start, before: None, limit: 200, newest: false, follow };
        let read = clients.checker.start_read(leadership.generation, channel, after);
        self.request(Pending::Read(read), |ticket| Request::Read { ticket, channel, wanted });
    }

    fn take(&mut self, now: u64, limit: u32, waits: bool) {
        if !self.pending.values().any(|pending| matches!(pending, Pending::Take { .. })) {
            let take = |ticket| crate::protocol::samples::take(ticket, QUEUE, limit, waits);
            self.request(Pending::Take { requested_at: now }, take);
        }
    }

    pub(super) fn start_drain(&mut self) {
        self.has_read_archive = false;
        self.counts = None;
        self.has_listed_dead = false;
        self.pending.retain(|_, pending| matches!(pending, Pending::Take { .. } | Pending::TakeGrouped { .. }));
        self.is_following = false;
        self.cursors.remove(&ARCHIVE);
    }

    pub(super) fn has_unconfirmed(&self) -> bool {
        !self.unconfirmed.is_empty()
    }

    pub(super) fn has_drained(&self) -> bool {
        self.has_read_archive && self.has_listed_dead
    }

    /// Lets the clients act once.
    pub(super) fn tick(&mut self, now: u64, clients: &mut Clients, rng: &mut Rng) {
        clients.now = now;
        if self.leadership.is_none() {
            return;
        }
        if now >= clients.retries_at
            && let Some(publish) = clients.retries.pop()
        {
            self.retry(clients, rng, publish);
        }
        if clients.resizes && clients.load == Load::Mixed {
            self.use_resized(clients, rng);
        }
        match (clients.load, rng.below(10)) {
            (Load::Idle, _) => {}
            (Load::Short(channels), _) => {
                for _ in 0..8 {
                    let channel = ChannelKey(SHORT.0 + rng.below(channels));
                    self.publish_new(clients, rng, channel);
                }
            }
            (Load::Mixed, 0..=4) => {
                let channel = *rng.pick(&[ARCHIVE, ARCHIVE, QUEUE, SHORT]);
                self.publish_new(clients, rng, channel);
            }
            (Load::Mixed, 5) if !self.is_following => self.read(clients, ARCHIVE, rng.chance(20)),
            (Load::Mixed, 5..=7) => self.read(clients, SHORT, false),
            (Load::Mixed, _) => self.take(now, 1 + rng.below(4) as u32, rng.chance(50)),
            (Load::Grouped { adds: true }, roll @ 0..=3) if self.unconfirmed.len() < UNCONFIRMED_MAX => {
                let ids: Vec<u64> =
                    (0..=rng.below(3)).map(|_| clients.checker.new_id() + rng.below(4) * 1_000_001).collect();
                let operation = if roll == 0 { clients.groups.cancel(rng) } else { clients.groups.append(&ids) };
                if let Some(operation) = operation {
                    self.write(GROUPED, operation, None);
                }
            }
            (Load::Grouped { adds: false }, 0) if self.pending.len() < 4 => {
                self.request(Pending::Other, |ticket| Request::DescribeQueues { ticket, channels: vec![GROUPED] })
            }
            (Load::Grouped { .. }, _) if self.pending.len() < 2 => {
                let take = |ticket| crate::protocol::samples::take(ticket, GROUPED, 3, false);
                self.request(Pending::TakeGrouped { requested_at: now }, take);
            }
            (Load::Grouped { .. }, _) => {}
            (Load::Drain, _) => self.drain(now, clients),
        }
    }

    fn use_resized(&mut self, clients: &mut Clients, rng: &mut Rng) {
        self.publish_new(clients, rng, RESIZED);
        while self.unconfirmed.len() < UNCONFIRMED_MAX && rng.chance(15) {
            let (size, bytes) = (*rng.pick(&[1, 5, 100]), *rng.pick(&[3_000, 1 << 20]));
            let settings = Settings { size, bytes, ..checker::settings(RESIZED) };
            self.write(RESIZED, Operation::Configure { revision: clients.checker.new_id() as u32, settings }, None);
        }
        self.read(clients, RESIZED, false);
    }

    fn drain(&mut self, now: u64, clients: &Clients) {
        if !self.has_read_archive {
            self.read(clients, ARCHIVE, false);
        }
        self.take(now, 100, true);
        if !self.has_listed_dead && !self.pending.values().any(|pending| matches!(pending, Pending::Other)) {
            let is_empty = self.counts.is_some_and(|counts| counts.ready + counts.delayed + counts.leased == 0);
            self.request(Pending::Other, |ticket| match is_empty {
                true => Request::ListTasks {
                    ticket,
                    channel: QUEUE,
                    list: crate::protocol::TaskList::Dead,
                    group: None,
                    after: None,
                    limit: 1_000,
                },
                false => Request::Describe { ticket, channel: QUEUE },
            });
        }
    }

    pub(super) fn on_response(
        &mut self,
        now: u64,
        clients: &mut Clients,
        rng: &mut Rng,
        from: Leadership,
        response: Response,
    ) {
        if self.leadership != Some(from) {
            return;
        }
        self.uncredited += response.cost();
        if self.uncredited >= Response::CREDIT_STEP {
            self.requests.push(Request::Credit { bytes: std::mem::take(&mut self.uncredited) });
        }
        let checker = &mut clients.checker;
        let generation = from.generation;
        match response.normalize() {
            Response::Written { number, result }
                if self.unconfirmed.front().is_some_and(|(write, _)| {
                    write.channel == GROUPED && !matches!(write.operation, Operation::Disconnect(_))
                }) =>
            {
                let (write, _) = self.unconfirmed.pop_front().unwrap();
                assert_eq!(write.number, number, "writes are confirmed out of order");
                clients.groups.on_written(now, write.operation, result);
            }
            Response::Tasks { ticket, tasks }
                if matches!(self.pending.get(&ticket), Some(Pending::TakeGrouped { .. })) =>
            {
                let Some(Pending::TakeGrouped { requested_at }) = self.pending.remove(&ticket) else { return };
                for operation in tasks.iter().filter_map(|task| clients.groups.on_task(requested_at, task, rng)) {
                    self.write(GROUPED, operation, None);
                }
            }
            Response::QueuesDescribed { ticket, queues } => {
                self.pending.remove(&ticket);
                clients.groups.on_described(queues[0].1);
            }
            Response::Written { number, result } => self.on_written(now, clients, generation, number, result),
            Response::Page { ticket, page } => {
                let Some(Pending::Read(read)) = self.pending.remove(&ticket) else { return };
                self.cursors.insert(read.channel, checker.on_page(generation, read, &page));
                self.is_following |= page.follows;
                self.has_read_archive |= read.channel == ARCHIVE && !page.more;
            }
            Response::Live { channel, before, batch } => {
                let after = checker.on_batch(generation, channel, before, &batch);
                if self.is_following {
                    assert_eq!(self.cursors.insert(channel, after), Some(before), "live messages have a gap");
                }
            }
            Response::Behind { .. } => self.is_following = false,
            Response::Tasks { ticket, tasks } => {
                let Some(Pending::Take { requested_at }) = self.pending.remove(&ticket) else {
                    panic!("unrequested tasks")
                };
                for task in tasks {
                    let id = checker.on_task(generation, requested_at, now, &task);
                    let roll = if clients.load == Load::Mixed { rng.below(10) } else { 0 };
                    // Every 13th task kills its worker.
                    if roll < 6 && !id.is_multiple_of(13) {
                        checker.on_ack_sent(id);
                        self.write(QUEUE, Operation::Ack(task.lease, None), None);
                    } else if roll < 8 && (clients.load != Load::Mixed || !id.is_multiple_of(13)) {
                        checker.on_nack_sent(task.lease);
                        self.write(QUEUE, nack(task.lease, None, false), None);
                    }
                }
            }
            Response::Described { ticket, description } => {
                self.counts = self.pending.remove(&ticket).map(|_| description.counts);
            }
            Response::Listed { ticket, tasks, next } => {
                for letter in &tasks {
                    checker.on_dead_letter(letter.attempts, &letter.frame.0);
                }
                self.has_listed_dead = self.pending.remove(&ticket).is_some() && next.is_none();
            }
            other => panic!("{other:?} was not requested"),
        }
    }

    fn on_written(
        &mut self,
        now: u64,
        clients: &mut Clients,
        generation: u64,
        number: u64,
        result: Result<Written, Refusal>,
    ) {
        let (write, publish) = self.unconfirmed.pop_front().expect("a write is confirmed twice");
        assert_eq!(write.number, number, "writes are confirmed out of order");
        let checker = &mut clients.checker;
        match (write.operation, publish, result) {
            (_, Some(publish), Ok(Written::Appended(end))) => {
                checker.confirmed += 1;
                for (id, offset) in publish.ids.iter().rev().zip((1..=end.offset).rev()) {
                    checker.on_message(generation, publish.channel, Cursor { offset, ..end }, *id);
                }
                // The client misses the receipt.
                let is_missed = clients.load == Load::Mixed && !publish.is_resent && publish.ids[0].is_multiple_of(3);
                if clients.evicts_keys && is_missed && publish.keys != Keys::None {
                    clients.retries.push(publish);
                    clients.retries_at = clients.retries_at.max(now + end.offset % 7 * 10);
                }
            }
            (Operation::Append(Append { options: Some(_), .. }), Some(publish), Err(Refusal::KeyUsed)) => {
                for id in &publish.ids {
                    self.publish(now, Publish { ids: vec![*id], ..publish.clone() });
                }
            }
            (_, Some(publish), Err(Refusal::OutcomeUnknown)) => {
                // Permitted by docs/publish.md#retry-safely: `outcome-unknown` if the channel may have forgotten the key.
                let may_be_evicted = publish.is_resent && (clients.evicts_keys || now - publish.first_sent > 240_000);
                // Permitted by docs/spec/clients.md#numbered-keys: `outcome-unknown` for a message below a later floor.
                let may_be_below_floor = matches!(publish.keys, Keys::Numbered(publisher) if publisher % 2 == 1);
                assert!(may_be_evicted || may_be_below_floor, "the outcome of {:?} is needlessly unknown", publish.ids);
            }
            (_, Some(_), Err(Refusal::StorageFull)) => checker.refused += 1,
            // Permitted by docs/errors.md#status-codes: a deleted channel does not exist. The tests delete only short histories.
            (_, Some(publish), Err(Refusal::Deleted)) if publish.channel >= SHORT && publish.channel != RESIZED => {
                checker.refused += 1
            }
            (Operation::Ack(lease, None), _, Ok(_)) => checker.on_ack_confirmed(generation, now, lease),
            // Permitted by docs/errors.md#error-codes: `lease-lost` for a nack after its lease has ended.
            (Operation::Nack(_), _, Ok(_) | Err(Refusal::LeaseLost))
            | (Operation::Delete | Operation::Configure { .. } | Operation::Disconnect(_), _, Ok(_)) => {}
            // Permitted by docs/errors.md#error-codes: `lease-lost` or `unknown-task` for a lease from before a recovery.
            (Operation::Ack(_, None) | Operation::Nack(_), _, Err(Refusal::LeaseLost | Refusal::Foreign))
                if generation > 1 => {}
            (operation, _, result) => panic!("{operation:?} has the result {result:?}"),
        }
    }
}
