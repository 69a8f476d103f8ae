//! `POST /messages`: publishes messages to many channels, with one result for each pair of a message and a channel.
//!
//! Each pair is published like a single POST, in a task of its own, so that a large batch does not stall other clients. The pairs of
//! a channel that is being created wait, and keep their order. A request with one pair, which is what the packages mostly send, needs
//! no task: it is published at once, and its receipt precedes the deliveries.

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use ::http::{Method, StatusCode};
use bytes::BytesMut;
use smallvec::SmallVec;

use super::adapter::{Adapter, NodeEvent};
use super::io::Io;
use super::keys::{StoredKeys, applies_strict_keys};
use super::refusal_state::Caller;
use super::request::{
    HttpRequest, authenticate, channel, check_delay, check_task_name, message_meta, not_serving, task_group, wall_clock,
};
use super::tasks::Task;
use crate::api::batch::{BatchEntry, BatchPair, BatchRequest, Receipt, put_results, read_batch};
use crate::api::problem::Problem;
use crate::api::reason::Reason;
use crate::api::{RETRY_AFTER, Receipts, Response, check_reply, is_guarded};
use crate::auth::backend_response::BackendResponses;
use crate::auth::grant::{Denied, Intent};
use crate::base::id::{ChannelId, ConnId};
use crate::base::serial_map::SerialMap;
use crate::broker::bus::interface::{AdapterId, Key, Notification, Tag};
use crate::broker::channels::open::Opener;
use crate::broker::clients::publishes::Publisher;
use crate::broker::router::BatchOptions;
use crate::broker::router::table::FirstHop;
use crate::client_memory::Charge;
use crate::model::name::{ChannelName, ChannelRef};
use crate::model::pattern::To;
use crate::users::{Access, NOTHING, Principal};

pub(super) const ID: AdapterId = AdapterId(9);

/// How long a batch may take once the rate limit lets it start.
const BATCH_TIMEOUT: Duration = Duration::from_secs(10);
/// The memory that is charged for each pair, beside the request's body.
const PAIR_BYTES: usize = 512;
/// The work of a delivery to one subscriber, in bytes copied.
const DELIVERY_WORK: usize = 512;

const NOBODY: Receipt = Receipt { cursor: None, clients: 0, group: None };

#[derive(Debug)]
enum State {
    Unsent,
    /// The publish waits for its receipt.
    Sent(Publisher),
    Done(Result<Receipt, Problem>),
}

/// What a request to the broker is for.
#[derive(Debug)]
enum Purpose {
    /// The pair with this index and this group.
    Receipt(usize, Option<Arc<str>>),
    Creation(ChannelName),
    /// The user's rights on its channels.
    Rights,
}

/// What became of a pair that did not fail.
enum Started {
    /// With its group, if it is a task.
    Sent(Publisher, Option<Arc<str>>),
    Done(Receipt),
    /// The pair's channel does not exist yet.
    Absent(ChannelName),
}

/// The sender of a batch.
#[derive(Debug)]
struct Client {
    conn: ConnId,
    from: IpAddr,
    principal: Principal,
}

impl Client {
    fn record_refusal(&self, io: &mut Io, channel: &str, problem: &Problem) {
        let user = self.principal.identity().map(|identity| identity.user().clone());
        io.services.refusals.set_caller(self.conn, Caller { from: Some(self.from), user, channel: None });
        io.record_refusal(self.conn, Some(channel), problem);
    }
}

/// One request.
#[derive(Debug)]
struct Batch {
    client: Client,
    request: BatchRequest,
    /// One for each pair.
    states: SmallVec<[State; 1]>,
    /// The indices of the pairs that have not had a turn.
    unstarted: Range<usize>,
    /// The indices of the pairs that start before `unstarted`, because they have waited for their channel.
    resumed: VecDeque<usize>,
    /// The pairs that wait for each channel that is being created, or the failure to create it.
    absent: BTreeMap<ChannelName, Result<Vec<usize>, Problem>>,
    /// The number of pairs without a result.
    open: usize,
    /// Whether the rate limit delays it.
    is_delayed: bool,
    backend_responses: Option<Arc<BackendResponses>>,
    _charge: Charge,
}

impl Batch {
    fn has_pairs_to_start(&self) -> bool {
        !self.resumed.is_empty() || !self.unstarted.is_empty()
    }

    fn is_single(&self) -> bool {
        self.states.len() == 1
    }

    /// A pair's channel as it was written, and its message.
    fn pair(&self, index: usize) -> Option<(&Arc<str>, &BatchEntry)> {
        let BatchPair { channel, entry } = self.request.pairs.get(index)?;
        Some((channel, self.request.entries.get(*entry)?))
    }

    /// Records the result of a pair.
    fn settle(&mut self, io: &mut Io, index: usize, result: Result<Receipt, Problem>) {
        let Some((pair, state)) = self.request.pairs.get(index).zip(self.states.get_mut(index)) else { return };
        if let Err(problem) = &result {
            self.client.record_refusal(io, &pair.channel, problem);
        }
        match std::mem::replace(state, State::Done(result)) {
            State::Sent(publisher) => io.broker.end_publish(&mut io.cx, &publisher),
            State::Unsent => {}
            State::Done(_) => debug_assert!(false, "pair {index} has two results"),
        }
        self.open -= 1;
    }

    /// Checks a pair like a single POST, and publishes it.
    fn start(&self, io: &mut Io, channel_text: &Arc<str>, entry: &BatchEntry) -> Result<Started, Problem> {
        let (Client { conn, from, principal }, catalogue) = (&self.client, io.broker.catalogue());
        let target = target(io, channel_text)?;
        if !principal.has_api_token() && is_guarded(io.cx.config, catalogue, &Method::POST, &target, "/messages") {
            return Err(Problem::guarded_channel(principal.has_other_token()));
        }
        if !io.broker.is_serving(io.cx.now) {
            return Err(not_serving(io.broker));
        }
        let own = entry.token.as_ref().map(|token| principal.clone().with_channel_token(token));
        let access = io.broker.authorize_as(own.as_ref().unwrap_or(principal), &target, Intent::Publish)?;
        let identity = if let Access::Granted(grant) = &access { grant.identity() } else { principal.identity() };
        let meta = message_meta(io.broker, entry.meta.clone(), identity, || principal.has_api_token())?;
        let grant = match (access, target) {
            // The channel can appear before its creation is confirmed. Earlier pairs must not be overtaken.
            (_, ChannelRef::Name(name)) if self.absent.contains_key(&name) => return Ok(Started::Absent(name)),
            (Access::Create(name), _) if io.broker.is_publish_dropped(&name) => {
                let message = std::iter::once((entry.kind, &entry.payload[..]));
                let pending =
                    io.broker.publish_absent(&mut io.cx, (ID, *conn, *from), &name, meta.borrowed(), message)?;
                return Ok(pending.map_or(Started::Done(NOBODY), |publisher| Started::Sent(publisher, None)));
            }
            (Access::Create(name), _) => return Ok(Started::Absent(name)),
            (Access::Granted(grant), _) => grant,
        };
        let BatchEntry { kind, ref payload, key, delay_ms, replaces, .. } = *entry;
        check_delay(io.broker, grant.channel(), delay_ms)?;
        check_task_name(io.broker, &grant, meta.name.as_deref())?;
        let group = task_group(io, &grant, (entry.group.as_ref(), replaces), || principal.has_api_token())?;
        match FirstHop::for_channel(channel(io.broker, grant.channel())?) {
            FirstHop::Plain(To::Sender) => {
                io.broker.record_use(&mut io.cx, &grant);
                return Ok(Started::Done(NOBODY));
            }
            FirstHop::Envelopes(_) => check_reply(payload)?,
            FirstHop::Plain(_) | FirstHop::Kept => {}
        }
        let keys = StoredKeys::of(io, &grant, key, self.request.wants_strict_keys);
        let publisher = Publisher { tag: new_tag(io), grant, conn: *conn, from: *from };
        let options = BatchOptions {
            delay_ms,
            group: group.as_deref(),
            replaces,
            is_receipt_first: self.is_single(),
            ..keys.options()
        };
        io.broker.publish_batch(
            &mut io.cx,
            &publisher,
            options,
            meta.borrowed(),
            std::iter::once((kind, &payload[..])),
        );

        Ok(Started::Sent(publisher, group))
    }
}

/// Pairs by name and by id must keep their order, so a channel with a name is always addressed by that.
fn target(io: &Io, channel: &Arc<str>) -> Result<ChannelRef, Problem> {
    Ok(match ChannelRef::parse_shared(channel, io.cx.config.id_length)? {
        ChannelRef::Id(id) => io.broker.catalogue().name_of(id).cloned().map_or(ChannelRef::Id(id), ChannelRef::Name),
        name @ ChannelRef::Name(_) => name,
    })
}

fn new_tag(io: &mut Io) -> Tag {
    Tag { adapter: ID, key: io.broker.next_key(&mut io.cx) }
}

fn spawn(io: &mut Io, key: Key) {
    io.spawn(Task::Adapter(Tag { adapter: ID, key }));
}

/// The pending batches of one shard.
#[derive(Debug, Default)]
pub(super) struct Batches {
    batches: SerialMap<Key, Box<Batch>>,
    /// The batch and the purpose of each pending request to the broker.
    requests: SerialMap<Key, (Key, Purpose)>,
    /// The responses for single pairs.
    receipts: Receipts,
}

impl Batches {
    pub(super) fn publish(&mut self, io: &mut Io, request: &HttpRequest) -> Result<(), Problem> {
        let principal = authenticate(io, request.head)?.for_many_channels();
        let mut warnings = crate::api::Warnings::default();
        let content = read_batch(request.head, request.body, io.cx.config, wall_clock(io), &mut warnings)?;
        io.transport.response_options().set_warnings(request.conn(), warnings);
        let pairs = content.pairs.len();
        let bytes = request.body.len() + pairs * PAIR_BYTES;
        let charge = io.cx.env.memory.try_charge(bytes).map_err(|_| io.memory_exhausted())?;
        let (tag, conn) = (new_tag(io), request.conn());
        let delay = io.delay_publish(conn, || pairs);
        io.defer(request.stream, tag, ChannelId::named([0; 12]), delay.unwrap_or(io.cx.now + BATCH_TIMEOUT));
        let batch = Box::new(Batch {
            client: Client { conn, from: request.from, principal },
            request: content,
            states: (0..pairs).map(|_| State::Unsent).collect(),
            unstarted: 0..pairs,
            resumed: VecDeque::new(),
            absent: BTreeMap::new(),
            open: pairs,
            is_delayed: delay.is_some(),
            backend_responses: None,
            _charge: charge,
        });
        self.batches.insert(tag.key, batch);
        if delay.is_none() {
            self.begin(io, tag.key);
        }
        Ok(())
    }

    /// Asks the backend about all channels that it decides on, and starts the batch once it has answered.
    fn begin(&mut self, io: &mut Io, key: Key) {
        let Some(batch) = self.batches.get(&key) else { return };
        let principal = &batch.client.principal;
        let asks = || !principal.has_api_token() && io.broker.namespaces().endpoints().next().is_some();
        let Some(identity) = principal.identity().filter(|_| asks()) else {
            if batch.is_single() {
                self.on_task(io, key);
            } else {
                spawn(io, key);
            }
            return;
        };
        let needs_backend = |index| {
            let (channel, entry) = batch.pair(index)?;
            let own = entry.token.as_ref().map(|token| principal.clone().with_channel_token(token));
            let target = target(io, channel).ok()?;
            let refused =
                io.broker.authorize_held(own.as_ref().unwrap_or(principal), &target, Intent::Publish, NOTHING);
            match (refused, target) {
                (Err(Denied::BackendRefusesPublish), ChannelRef::Name(name)) => Some(name),
                _ => None,
            }
        };
        let channels: Vec<ChannelName> = batch.unstarted.clone().filter_map(needs_backend).collect();
        let tag = new_tag(io);
        self.requests.insert(tag.key, (key, Purpose::Rights));
        io.broker.ask_backend(&mut io.cx, tag, identity, channels);
    }

    /// Starts the next pair of a batch. Returns the work that this took.
    fn start_next(&mut self, io: &mut Io, key: Key) -> Option<usize> {
        let batch = self.batches.get_mut(&key)?;
        let index = batch.resumed.pop_front().or_else(|| batch.unstarted.next())?;
        if batch.has_pairs_to_start() {
            spawn(io, key);
        }
        let (channel, entry) = batch.pair(index)?;
        let mut work = entry.payload.len();
        io.broker.use_responses(batch.backend_responses.clone());
        let started = batch.start(io, channel, entry);
        io.broker.use_responses(None);
        match started {
            Ok(Started::Sent(publisher, group)) => {
                work += DELIVERY_WORK
                    * io.broker
                        .entry(publisher.grant.channel())
                        .map_or(0, |channel_entry| channel_entry.receivers.len());
                self.requests.insert(publisher.tag.key, (key, Purpose::Receipt(index, group)));
                *batch.states.get_mut(index)? = State::Sent(publisher);
            }
            Ok(Started::Absent(name)) => match batch.absent.get_mut(&name) {
                Some(Ok(waiting)) => waiting.push(index),
                Some(Err(problem)) => {
                    let problem = problem.clone();
                    batch.settle(io, index, Err(problem));
                }
                None => {
                    let tag = new_tag(io);
                    let Client { principal, from, .. } = &batch.client;
                    let opener = Opener::client(io.broker.namespaces(), principal, &name, *from);
                    io.broker.open(&mut io.cx, tag, &name, opener);
                    batch.absent.insert(name.clone(), Ok(vec![index]));
                    self.requests.insert(tag.key, (key, Purpose::Creation(name)));
                }
            },
            Ok(Started::Done(receipt)) => batch.settle(io, index, Ok(receipt)),
            Err(problem) => batch.settle(io, index, Err(problem)),
        }
        Some(work)
    }

    /// Puts the pairs that waited for a channel at the front of the queue. They fail there if it was not created.
    fn on_created(&mut self, io: &mut Io, key: Key, name: ChannelName, result: Result<(), Problem>) {
        let Some(batch) = self.batches.get_mut(&key) else { return };
        let Some(Ok(waiting)) = batch.absent.remove(&name) else { return };
        if !batch.has_pairs_to_start() {
            spawn(io, key);
        }
        for index in waiting.into_iter().rev() {
            batch.resumed.push_front(index);
        }
        let exists = || io.broker.catalogue().find(name.as_str()).map(|_| ()).ok_or_else(Problem::no_channel);
        if let Err(problem) = result.and_then(|()| exists()) {
            batch.absent.insert(name, Err(problem));
        }
    }

    fn remove(&mut self, io: &mut Io, key: Key) -> Option<Box<Batch>> {
        let batch = self.batches.remove(&key)?;
        if batch.open > 0 {
            let own = self.requests.iter().filter(|(_, (batch, _))| *batch == key);
            for request in own.map(|(request, _)| request).collect::<Vec<_>>() {
                self.requests.remove(&request);
            }
        }
        for state in &batch.states {
            if let State::Sent(publisher) = state {
                io.broker.end_publish(&mut io.cx, publisher);
            }
        }
        Some(batch)
    }

    /// Responds once every pair has its result.
    fn respond_if_done(&mut self, io: &mut Io, key: Key) {
        if self.batches.get(&key).is_some_and(|batch| batch.open == 0) {
            self.respond(io, key, "", Reason::Unavailable);
        }
    }

    /// Responds now. `why` says why some pairs have no result, and `reason` is recorded for those that were not sent.
    fn respond(&mut self, io: &mut Io, key: Key, why: &str, reason: Reason) {
        let Some(mut batch) = self.remove(io, key) else { return };
        let Batch { client, request, states, .. } = &mut *batch;
        for (pair, state) in request.pairs.iter().zip(states.iter_mut()) {
            let problem = match state {
                State::Done(_) => continue,
                State::Unsent => {
                    Problem::unavailable(format!("{why} The message was not published; retry."), RETRY_AFTER)
                        .because(reason)
                }
                State::Sent(publisher) if io.broker.catalogue().get(publisher.grant.channel()).is_none() => {
                    Problem::no_channel()
                }
                State::Sent(_) => Problem::new(
                    StatusCode::GATEWAY_TIMEOUT,
                    format!("{why} The message may or may not have been published."),
                ),
            };
            client.record_refusal(io, &pair.channel, &problem);
            *state = State::Done(Err(problem));
        }
        let has_strict_keys = applies_strict_keys(io, request.wants_strict_keys);
        let Some(stream) = io.remove_request(client.conn) else { return };
        let results = request.pairs.iter().zip(states.iter()).filter_map(|(pair, state)| match state {
            State::Done(result) => Some((&*pair.channel, result)),
            State::Unsent | State::Sent(_) => None,
        });
        if states.len() == 1 {
            io.conns().respond(stream, self.receipts.next_with(|body| put_results(body, results, has_strict_keys)));
        } else {
            let mut body = BytesMut::new();
            put_results(&mut body, results, has_strict_keys);
            io.conns().respond(stream, &Response::json(StatusCode::OK, body));
        }
    }
}

impl Adapter for Batches {
    fn on_broker(&mut self, io: &mut Io, request: Key, notification: Notification) {
        let Some((key, purpose)) = self.requests.remove(&request) else { return };
        let (index, result) = match (purpose, notification) {
            (Purpose::Receipt(index, group), Notification::Published { cursor, clients }) => {
                (index, Ok(Receipt { cursor, clients, group }))
            }
            (Purpose::Receipt(index, _), Notification::Refused(refusal)) => (index, Err(refusal.into())),
            (Purpose::Creation(name), Notification::Opened(result)) => {
                return self.on_created(io, key, name, result.map(|_| ()).map_err(Problem::from));
            }
            (Purpose::Rights, Notification::BackendResponded(backend_responses)) => {
                if let Some(batch) = self.batches.get_mut(&key) {
                    batch.backend_responses = Some(backend_responses);
                }
                return spawn(io, key);
            }
            // A job returns to a publisher only if it is in the queue, and a batch sends no requests that could get replies.
            (purpose, other) => return debug_assert!(false, "{other:?} is not a response to {purpose:?}"),
        };
        if let Some(batch) = self.batches.get_mut(&key) {
            batch.settle(io, index, result);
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

    fn on_task(&mut self, io: &mut Io, key: Key) -> usize {
        let work = self.start_next(io, key);
        self.respond_if_done(io, key);
        work.unwrap_or(0)
    }

    fn on_request_timeout(&mut self, io: &mut Io, key: Key) {
        match self.batches.get_mut(&key) {
            Some(batch) if batch.is_delayed => {
                batch.is_delayed = false;
                io.set_deadline(batch.client.conn, io.cx.now + BATCH_TIMEOUT);
                self.begin(io, key);
            }
            _ => self.respond(io, key, "The batch was not completed in time.", Reason::Unavailable),
        }
    }

    fn on_request_cancelled(&mut self, io: &mut Io, key: Key) {
        self.remove(io, key);
    }
}
