//! `POST /messages`: publishes messages to many channels. A *pair* is one message for one channel, and has its own result.
//!
//! Each pair is a `Publish`, and is checked like a single POST. A large batch takes several *steps*, each a deferred task, so that it does not delay other
//! clients. The pairs of a step that go to histories in memory are published together, as one multicast. The pairs of a
//! channel that is being created wait, and keep their order. A request with one pair, which the client libraries mostly send, is published
//! at once, and its receipt precedes the deliveries.
//!
//! Each pair can need a *copy* of its message, which counts as memory in transit until a store or a peer has taken it. A request is charged in
//! advance for copies up to the size of its body, or of a small message. With more, each step waits until there is room. The requests take turns, so
//! that a short one does not wait for the whole of the long ones.

mod command;
mod deadline;
mod gathered;
mod order;
mod request;
#[cfg(test)]
mod tests;

use std::time::Duration;

use ::http::StatusCode;
use bytes::BytesMut;

use super::adapter::{Adapter, NodeEvent};
use super::io::{AdapterTimer, Io};
use super::request::{HttpRequest, authenticate};
use super::tasks::Task;
use crate::api::batch::{OWN_CLIENT, put_results, read_batch};
use crate::api::problem::Problem;
use crate::api::reason::Reason;
use crate::api::{Receipts, Response};
use crate::base::allowance::{PER_ITEM, step_size};
use crate::base::id::ChannelId;
use crate::base::serial_map::SerialMap;
use crate::base::time::Time;
use crate::broker::bus::interface::{AdapterId, Key, Notification, PartReceipt, Tag};
use crate::model::name::ChannelName;
use crate::telemetry::metrics::Limit;
use crate::transport::SMALL_MESSAGE;
use command::Running;
use deadline::Deadline;
use gathered::Gathered;
use request::{Append, Awaited, Batch, Client};

pub(super) const ID: AdapterId = AdapterId(9);

/// How long a batch may take once the rate limit lets it start. It restarts when work queue tasks that waited for their group can proceed,
/// and with each step that needed room for its copies.
const BATCH_TIMEOUT: Duration = Duration::from_secs(10);
/// The memory that is charged for each pair, beside the request's body.
const PAIR_BYTES: usize = 512;
/// A step ends once its pairs have copied this many bytes.
const STEP_BYTES: usize = 1 << 20;
/// How often waiting batches check for room. Other shards release memory too, and do not report that.
const ROOM_INTERVAL: Duration = Duration::from_millis(2);

/// What a request to the broker is for.
#[derive(Debug)]
enum Purpose {
    Receipt(Append),
    /// The pair of each part, and the number of parts without a result.
    Multicast(Vec<usize>, usize),
    Creation(ChannelName),
    /// With its pair.
    Command(usize, Running),
    /// The user's rights on its channels.
    Rights,
}

fn new_tag(io: &mut Io) -> Tag {
    Tag { adapter: ID, key: io.broker.next_key(&mut io.cx) }
}

fn spawn(io: &mut Io, key: Key) {
    io.spawn(Task::Adapter(Tag { adapter: ID, key }));
}

fn has_room_for_copies(io: &mut Io) -> bool {
    let own = io.broker.bytes_in_transit();
    // The shard charges them only at the end of an input, which can have many steps.
    io.transport.set_bytes_in_transit(own);
    io.cx.env.memory.has_room_for_copies(own, io.cx.config.shards)
}

/// The pending batches of one shard.
#[derive(Debug, Default)]
pub(super) struct Batches {
    batches: SerialMap<Key, Box<Batch>>,
    /// The batch and the purpose of each pending request to the broker.
    requests: SerialMap<Key, (Key, Purpose)>,
    /// The responses for single pairs.
    receipts: Receipts,
    /// The batches whose next step waits for room, in the order of their turns. They have no task meanwhile.
    waiting: Vec<Key>,
    room_timer: Option<Time>,
}

impl Batches {
    pub(super) fn publish(&mut self, io: &mut Io, request: &HttpRequest) -> Result<(), Problem> {
        let principal = authenticate(io, request.head)?.for_many_channels();
        let mut warnings = crate::api::Warnings::default();
        let mut content =
            read_batch(request.head, request.body, request.from == OWN_CLIENT, io.cx.config, &mut warnings)?;
        for entry in content.entries.iter_mut().flatten() {
            entry.message.options.add_upload_time(|| io.transport.upload_seconds(request.conn()));
        }
        io.transport.response_options().set_warnings(request.conn(), warnings);
        let pairs = content.pairs.len();
        let bytes = request.body.len() + pairs * PAIR_BYTES;
        let mut charge = io.cx.env.memory.try_charge(bytes).map_err(|_| io.memory_exhausted())?;
        let copies = content.data_bytes;
        let is_charged = copies <= bytes || copies <= SMALL_MESSAGE && charge.try_resize(copies).is_ok();
        if is_charged && !io.transport.accepts_copies(|| copies) {
            return Err(io.memory_exhausted());
        }
        let (tag, conn) = (new_tag(io), request.conn());
        let delay = io.delay_publish(conn, || pairs);
        let deadline = if request.from == OWN_CLIENT { Deadline::read(request.head) } else { None };
        let client = Client { conn, from: request.from, principal, deadline };
        let mut batch = Batch::new(client, content, delay.is_some(), charge, &io.cx.env.hash_key);
        io.defer(request.stream, tag, ChannelId::of_hash([0; 12]), delay.unwrap_or_else(|| batch.timeout(io.cx.now)));
        self.batches.insert(tag.key, Box::new(batch));
        if delay.is_none() {
            self.begin(io, tag.key);
        }
        Ok(())
    }

    /// Starts a batch. If the application's authorization backend may have to decide on its channels, that is asked first.
    fn begin(&mut self, io: &mut Io, key: Key) {
        let Some(batch) = self.batches.get(&key) else { return debug_assert!(false, "{key:?} is not a batch") };
        let principal = &batch.client().principal;
        let may_need_backend = || !principal.has_api_token() && io.broker.namespaces().endpoints().next().is_some();
        let Some(identity) = principal.identity().filter(|_| may_need_backend()) else {
            if batch.is_single() {
                self.on_task(io, key);
            } else {
                spawn(io, key);
            }
            return;
        };
        let channels = batch.channels_for_backend(io);
        let tag = new_tag(io);
        self.requests.insert(tag.key, (key, Purpose::Rights));
        io.broker.ask_backend(&mut io.cx, tag, identity, channels);
    }

    /// Starts the next pairs of a batch. Returns the work that this took, beside the cost of a task.
    fn step(&mut self, io: &mut Io, key: Key) -> Option<usize> {
        let batch = self.batches.get_mut(&key)?;
        if batch.client().deadline.is_some_and(|deadline| deadline.is_cut_off(io.cx.now)) {
            return None;
        }
        if batch.exceeds_charge() {
            if !self.waiting.is_empty() || !has_room_for_copies(io) {
                self.waiting.push(key);
                self.check_room_later(io);
                return None;
            }
            io.set_deadline(batch.client().conn, batch.timeout(io.cx.now));
        }
        let (mut pairs, mut bytes, pairs_max) = (0, 0, step_size(io.cx.config.list_chunk));
        let mut gathered = Gathered::default();
        io.broker.use_responses(batch.backend_responses());
        while pairs < pairs_max
            && bytes < STEP_BYTES
            && let Some((work, awaited)) = batch.start_next(io, &mut gathered)
        {
            (pairs, bytes) = (pairs + 1, bytes + work);
            match awaited {
                Some(Awaited::Receipt(tag, append)) => self.requests.insert(tag.key, (key, Purpose::Receipt(append))),
                Some(Awaited::Creation(tag, name)) => self.requests.insert(tag.key, (key, Purpose::Creation(name))),
                Some(Awaited::Command(tag, pair, command)) => {
                    self.requests.insert(tag.key, (key, Purpose::Command(pair, command)))
                }
                None => {}
            }
            if !batch.has_pairs_to_start() {
                break;
            }
        }
        io.broker.use_responses(None);
        if let Some((multicast, pairs)) = gathered.finish() {
            let (tag, open) = (new_tag(io), pairs.len());
            io.broker.publish_multicast(&mut io.cx, tag, batch.client().conn, multicast);
            self.requests.insert(tag.key, (key, Purpose::Multicast(pairs, open)));
        }
        if batch.has_pairs_to_start() {
            spawn(io, key);
        }
        Some(bytes + PER_ITEM * pairs.saturating_sub(1))
    }

    fn check_room_later(&mut self, io: &mut Io) {
        if self.room_timer.is_none() {
            io.set_timer(&mut self.room_timer, ID, AdapterTimer::Step, Some(io.cx.now + ROOM_INTERVAL));
        }
    }

    /// Some parts of a multicast have their results.
    fn on_receipts(&mut self, io: &mut Io, request: Key, receipts: Vec<PartReceipt>) {
        let Some((key, Purpose::Multicast(pairs, open))) = self.requests.get_mut(&request) else { return };
        let key = *key;
        let Some(batch) = self.batches.get_mut(&key) else {
            return debug_assert!(false, "a request has outlived its batch");
        };
        *open -= receipts.len();
        let has_task = batch.has_pairs_to_start();
        for PartReceipt { index, result } in receipts {
            match pairs.get(index) {
                Some(pair) => batch.on_part_result(io, *pair, result),
                None => debug_assert!(false, "the multicast has no part {index}"),
            }
        }
        if !has_task && batch.has_pairs_to_start() {
            spawn(io, key);
        }
        if *open == 0 {
            self.requests.remove(&request);
            io.broker.end_multicast(&mut io.cx, request);
            self.respond_if_done(io, key);
        }
    }

    fn remove(&mut self, io: &mut Io, key: Key) -> Option<Box<Batch>> {
        let batch = self.batches.remove(&key)?;
        if !batch.is_done() {
            self.waiting.retain(|other| *other != key);
            let own = self.requests.iter().filter(|(_, (batch, _))| *batch == key);
            for request in own.map(|(request, _)| request).collect::<Vec<_>>() {
                match self.requests.remove(&request) {
                    Some((_, Purpose::Multicast(..))) => io.broker.end_multicast(&mut io.cx, request),
                    Some((_, Purpose::Command(_, command))) => command.end(io, Tag { adapter: ID, key: request }),
                    _ => {}
                }
            }
            batch.end_publishes(io);
        }
        Some(batch)
    }

    /// Responds once every pair has its result, or can no longer start.
    fn respond_if_done(&mut self, io: &mut Io, key: Key) {
        let Some(batch) = self.batches.get(&key) else { return };
        let is_cut_off = batch.client().deadline.is_some_and(|deadline| deadline.is_cut_off(io.cx.now));
        if batch.is_done() || is_cut_off && self.requests.iter().all(|(_, (other, _))| *other != key) {
            self.respond(io, key, "The batch was not completed in time.", Reason::Unavailable);
        }
    }

    /// Responds now. `why` says why some pairs have no result, and `reason` is recorded for those that were not sent.
    fn respond(&mut self, io: &mut Io, key: Key, why: &str, reason: Reason) {
        let Some(mut batch) = self.remove(io, key) else { return };
        batch.fail_open_pairs(io, why, reason);
        let (has_strict_keys, has_details) = (batch.wants_strict_keys(), batch.wants_each_error());
        let Some(stream) = io.remove_request(batch.client().conn) else { return };
        let results = batch.results();
        if batch.is_single() {
            io.conns().respond(
                stream,
                self.receipts.next_with(|body| put_results(body, results, has_strict_keys, has_details)),
            );
        } else {
            let mut body = BytesMut::new();
            put_results(&mut body, results, has_strict_keys, has_details);
            io.conns().respond(stream, &Response::json(StatusCode::OK, body));
        }
    }
}

impl Adapter for Batches {
    fn on_broker(&mut self, io: &mut Io, request: Key, notification: Notification) {
        if let Notification::Multicast(receipts) = notification {
            return self.on_receipts(io, request, receipts);
        }
        let Some((key, purpose)) = self.requests.remove(&request) else { return };
        let Some(batch) = self.batches.get_mut(&key) else {
            return debug_assert!(false, "a request has outlived its batch");
        };
        // A batch has one task while it has pairs to start, or gets one when there is room.
        let has_task = batch.has_pairs_to_start();
        match (purpose, notification) {
            (Purpose::Receipt(append), result) => {
                if batch.on_result(io, &append, result) {
                    io.set_deadline(batch.client().conn, batch.timeout(io.cx.now));
                }
            }
            (Purpose::Command(pair, mut command), notification) => {
                match command.on_broker(io, Tag { adapter: ID, key: request }, notification) {
                    Some(result) => batch.on_command_result(io, pair, result),
                    None => return self.requests.insert(request, (key, Purpose::Command(pair, command))),
                }
            }
            (Purpose::Creation(name), Notification::Opened(result)) => {
                batch.on_created(io, name, result.map(|_| ()).map_err(Problem::from));
            }
            (Purpose::Rights, Notification::BackendResponded(responses)) => {
                batch.set_backend_responses(responses);
                return spawn(io, key);
            }
            (purpose, other) => return debug_assert!(false, "{other:?} is not a response to {purpose:?}"),
        }
        if !has_task && batch.has_pairs_to_start() {
            spawn(io, key);
        }
        self.respond_if_done(io, key);
    }

    fn on_node(&mut self, io: &mut Io, event: NodeEvent) {
        // A plain 503 would claim that nothing was published.
        let (why, reason) = match event {
            NodeEvent::LastCall => ("The node is shutting down.", Reason::ShuttingDown),
            NodeEvent::Evicted => ("This node is no longer part of its cluster.", Reason::Unavailable),
            NodeEvent::Draining | NodeEvent::Stopped | NodeEvent::Unavailable | NodeEvent::NodeEnded(_) => return,
        };
        while let Some((key, _)) = self.batches.first() {
            self.respond(io, key, why, reason);
        }
    }

    fn on_timer(&mut self, io: &mut Io, _: AdapterTimer) {
        self.room_timer = None;
        if has_room_for_copies(io) {
            std::mem::take(&mut self.waiting).into_iter().for_each(|key| spawn(io, key));
        } else if !self.waiting.is_empty() {
            self.check_room_later(io);
        }
    }

    fn on_task(&mut self, io: &mut Io, key: Key) -> usize {
        let work = self.step(io, key);
        self.respond_if_done(io, key);
        work.unwrap_or(0)
    }

    fn on_request_timeout(&mut self, io: &mut Io, key: Key) {
        let Some(batch) = self.batches.get_mut(&key) else { return };
        if batch.end_delay() {
            io.set_deadline(batch.client().conn, batch.timeout(io.cx.now));
            self.begin(io, key);
        } else if let Some(end) = batch.client().deadline.and_then(|deadline| deadline.extended(io.cx.now))
            && self.requests.iter().any(|(_, (owner, purpose))| {
                *owner == key && matches!(purpose, Purpose::Receipt(append) if append.has_followers())
            })
        {
            io.set_deadline(batch.client().conn, end);
        } else if self.waiting.contains(&key) {
            io.limit_reached(Limit::ClientMemory);
            self.respond(
                io,
                key,
                "The node has reached its memory limit for clients (WRS_CLIENT_MEMORY).",
                Reason::MemoryLimit,
            );
        } else {
            self.respond(io, key, "The batch was not completed in time.", Reason::Unavailable);
        }
    }

    fn on_request_cancelled(&mut self, io: &mut Io, key: Key) {
        self.remove(io, key);
    }
}
