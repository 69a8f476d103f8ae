//! One `POST /messages`: which of its pairs starts next, the checks of a pair, and the results so far.
//!
//! A *pair* is one message for one channel, identified by its index. An *append* publishes a pair together with its *followers*: later work
//! queue tasks for the same channel. The *backend* is the application's authorization endpoint.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::ops::Range;
use std::sync::Arc;

use ::http::{Method, StatusCode};
use smallvec::SmallVec;
use wrs_storage::protocol::Refusal;

use super::command::Running;
use super::deadline::Deadline;
use super::gathered::{Gathered, Message};
use super::order::GroupOrder;
use super::{BATCH_TIMEOUT, ID, new_tag};
use crate::api::batch::{BatchEntry, BatchRequest, Command, OWN_CLIENT, Receipt};
use crate::api::problem::Problem;
use crate::api::reason::Reason;
use crate::api::{RETRY_AFTER, check_reply, is_guarded};
use crate::auth::backend_response::BackendResponses;
use crate::auth::grant::{Denied, Grant, Intent};
use crate::base::cursor::Cursor;
use crate::base::id::{ChannelId, ConnId};
use crate::base::lookup_map::{HashKey, KeyedMap};
use crate::base::time::Time;
use crate::broker::bus::interface::{Notification, Tag};
use crate::broker::clients::publishes::Publisher;
use crate::broker::router::table::FirstHop;
use crate::client_memory::Charge;
use crate::model::name::{ChannelName, ChannelRef};
use crate::model::pattern::To;
use crate::model::refusal::PublishError;
use crate::model::storage::StorageError;
use crate::protocol::checked_publish::{Publish, Target, Via};
use crate::protocol::io::Io;
use crate::protocol::joining::{self, Joiner};
use crate::protocol::refusal_state::Caller;
use crate::protocol::request::{channel, not_serving, publish_problem};
use crate::users::{Access, NOTHING, Principal};

/// The work of a delivery to one subscriber, in bytes copied.
const DELIVERY_WORK: usize = 512;

const NOBODY: Receipt = Receipt { cursor: None, clients: 0, task: None, repeat: None };

#[derive(Debug)]
enum State {
    Unsent,
    /// The publish waits for its receipt.
    Sent(Publisher),
    /// It is a command, or was sent in a multicast or in one append with an earlier pair.
    Joined,
    Done(Result<Receipt, Problem>),
}

/// The pairs that one receipt of the broker is for.
#[derive(Debug)]
pub(super) struct Append {
    first: usize,
    followers: Vec<usize>,
    /// Whether the first pair has a group. Only then can it have followers.
    has_group: bool,
}

impl Append {
    pub(super) fn has_followers(&self) -> bool {
        !self.followers.is_empty()
    }
}

/// What a started pair waits for. The broker's notification carries the same `Tag`.
pub(super) enum Awaited {
    Receipt(Tag, Append),
    Creation(Tag, ChannelName),
    /// With its pair.
    Command(Tag, usize, Running),
}

/// What became of a pair that did not fail.
enum Started {
    Sent(Publisher, Append),
    /// It is a part of the step's multicast to this channel.
    Gathered(ChannelId),
    Command((Tag, Running)),
    Done(Receipt),
    /// The pair's channel does not exist yet.
    Absent(ChannelName),
}

/// The sender of a batch.
#[derive(Debug)]
pub(super) struct Client {
    pub(super) conn: ConnId,
    pub(super) from: IpAddr,
    pub(super) principal: Principal,
    pub(super) deadline: Option<Deadline>,
}

impl Client {
    fn is_own(&self) -> bool {
        self.from == OWN_CLIENT
    }

    fn record_refusal(&self, io: &mut Io, channel: &str, problem: &Problem) {
        if self.is_own() {
            return;
        }
        let user = self.principal.identity().map(|identity| identity.user().clone());
        io.services.refusals.set_caller(self.conn, Caller { from: Some(self.from), user, channel: None });
        io.record_refusal(self.conn, Some(channel), problem);
    }
}

#[derive(Debug)]
pub(super) struct Batch {
    client: Client,
    request: BatchRequest,
    /// One for each pair.
    states: SmallVec<State, 1>,
    /// The indices of the pairs that have not been started.
    unstarted: Range<usize>,
    /// The indices of the pairs that start before `unstarted`, because they have waited for their channel. They are in order.
    resumed: VecDeque<usize>,
    /// The pairs that wait for each channel that is being created, or the failure to create it.
    absent: KeyedMap<ChannelName, Result<SmallVec<usize, 1>, Box<Problem>>>,
    /// `None` unless there are several pairs, and a group or a strict order.
    order: Option<Box<GroupOrder>>,
    /// The number of pairs without a result.
    open: usize,
    /// Whether the rate limit delays it.
    is_delayed: bool,
    backend_responses: Option<Arc<BackendResponses>>,
    charge: Charge,
}

impl Batch {
    pub(super) fn new(
        client: Client,
        request: BatchRequest,
        is_delayed: bool,
        charge: Charge,
        hash_key: &HashKey,
    ) -> Self {
        let pairs = request.pairs.len();
        let has_groups = pairs > 1 && (0..pairs).any(|pair| request.group(pair).is_some());
        Batch {
            order: match pairs > 1 && client.is_own() {
                true => Some(Box::new(GroupOrder::strict())),
                false => has_groups.then(Box::default),
            },
            client,
            request,
            states: (0..pairs).map(|_| State::Unsent).collect(),
            unstarted: 0..pairs,
            resumed: VecDeque::new(),
            absent: KeyedMap::new(hash_key),
            open: pairs,
            is_delayed,
            backend_responses: None,
            charge,
        }
    }

    pub(super) fn client(&self) -> &Client {
        &self.client
    }

    /// When the batch times out, if it starts or makes progress now.
    pub(super) fn timeout(&mut self, now: Time) -> Time {
        self.client.deadline.as_mut().map_or(now + BATCH_TIMEOUT, |deadline| deadline.start(now))
    }

    pub(super) fn wants_strict_keys(&self) -> bool {
        self.request.wants_strict_keys
    }

    pub(super) fn wants_each_error(&self) -> bool {
        self.request.wants_each_error
    }

    pub(super) fn has_pairs_to_start(&self) -> bool {
        !self.resumed.is_empty()
            || !self.unstarted.is_empty()
            || self.order.as_ref().is_some_and(|order| order.has_released())
    }

    /// Whether it makes more copies than it has been charged for, so that each step needs room for its own.
    pub(super) fn exceeds_charge(&self) -> bool {
        self.request.data_bytes > self.charge.bytes()
    }

    pub(super) fn is_single(&self) -> bool {
        self.states.len() == 1
    }

    pub(super) fn is_done(&self) -> bool {
        self.open == 0
    }

    /// Returns whether the rate limit has delayed the request until now.
    pub(super) fn end_delay(&mut self) -> bool {
        std::mem::take(&mut self.is_delayed)
    }

    pub(super) fn set_backend_responses(&mut self, responses: Arc<BackendResponses>) {
        self.backend_responses = Some(responses);
    }

    pub(super) fn backend_responses(&self) -> Option<Arc<BackendResponses>> {
        self.backend_responses.clone()
    }

    /// The channels on which the backend decides whether the user may publish.
    pub(super) fn channels_for_backend(&self, io: &mut Io) -> Vec<ChannelName> {
        let principal = &self.client.principal;
        let needs_backend = |index| {
            let (channel, entry) = self.request.pair(index)?;
            let own = entry.token.map(|token| principal.clone().with_channel_token(token));
            let target = target(io, channel).ok()?;
            let refused =
                io.broker.authorize_held(own.as_ref().unwrap_or(principal), &target, Intent::Publish, NOTHING);
            match (refused, target) {
                (Err(Denied::BackendRefusesPublish), ChannelRef::Name(name)) => Some(name),
                _ => None,
            }
        };
        self.unstarted.clone().filter_map(needs_backend).collect()
    }

    /// Starts the next pair. Returns the work that this took, in bytes copied, and what the pair now waits for.
    pub(super) fn start_next(&mut self, io: &mut Io, gathered: &mut Gathered) -> Option<(usize, Option<Awaited>)> {
        let released = self.order.as_mut().and_then(|order| order.next_released(|pair| self.request.group(pair)));
        let index = released.or_else(|| self.resumed.pop_front()).or_else(|| self.unstarted.next())?;
        // An invalid message never enters the order. No retry can succeed, so later messages have no reason to wait for it.
        if let Some(problem) = self.request.error(index).cloned() {
            self.settle(io, index, Err(problem));
            return Some((0, None));
        }
        let (channel, entry) = self.request.pair(index)?;
        // The check of a user's rights can visit all their claims.
        let claims_bytes = self.client.principal.identity().map_or(0, |identity| identity.bytes());
        let (target, mut work) = (target(io, channel), entry.message.payload.len() + claims_bytes);
        let mut failure = None;
        if let (Some(order), Ok(target)) = (&mut self.order, &target) {
            let is_cancel = entry.command == Some(Command::CancelGroup);
            if released.is_none() && !order.admit(index, target.clone(), entry.message.options.group(), is_cancel) {
                return Some((0, None));
            }
            failure = order.failure(index, entry.message.options.group());
        }
        // In a strict order, the pairs that have waited share an append instead.
        let gathered = (!self.is_single() && (released.is_none() || !self.client.is_own())).then_some(gathered);
        let result = match failure.map_or(target, Err).and_then(|target| self.start(io, index, target, gathered)) {
            Ok(Started::Sent(publisher, append)) => {
                if let Some(order) = self.order.as_mut().filter(|order| order.is_strict() || append.has_group) {
                    let groups = append.pairs().filter_map(|pair| self.request.group(pair));
                    order.on_sent(index, groups.cloned(), !append.followers.is_empty());
                }
                work += delivery_work(io, publisher.grant.channel());
                for follower in &append.followers {
                    work += self.request.pair(*follower)?.1.message.payload.len();
                    *self.states.get_mut(*follower)? = State::Joined;
                }
                let tag = publisher.tag;
                *self.states.get_mut(index)? = State::Sent(publisher);
                return Some((work, Some(Awaited::Receipt(tag, append))));
            }
            Ok(Started::Gathered(channel)) => {
                if let Some(order) = self.order.as_mut().filter(|order| order.is_strict()) {
                    order.on_sent(index, std::iter::empty(), false);
                }
                *self.states.get_mut(index)? = State::Joined;
                return Some((work + delivery_work(io, channel), None));
            }
            Ok(Started::Command((tag, command))) => {
                self.order.iter_mut().for_each(|order| order.on_sent(index, std::iter::empty(), false));
                *self.states.get_mut(index)? = State::Joined;
                return Some((work, Some(Awaited::Command(tag, index, command))));
            }
            // The queue was deleted while this pair waited for an earlier one.
            Ok(Started::Absent(_)) if released.is_some() => Err(Problem::no_channel()),
            Ok(Started::Absent(name)) => return Some((work, self.wait_for_channel(io, index, name))),
            Ok(Started::Done(receipt)) => Ok(receipt),
            Err(problem) => Err(problem),
        };
        self.settle(io, index, result);
        Some((work, None))
    }

    /// The first pair of an absent channel creates it.
    fn wait_for_channel(&mut self, io: &mut Io, index: usize, name: ChannelName) -> Option<Awaited> {
        match self.absent.get_mut(&name) {
            Some(Ok(waiting)) => waiting.push(index),
            Some(Err(problem)) => {
                let problem = Problem::clone(problem);
                self.settle(io, index, Err(problem));
            }
            None => {
                let tag = new_tag(io);
                let Client { principal, from, .. } = &self.client;
                let size = self.request.pair(index).map_or(0, |(_, entry)| entry.message.payload.len());
                let opener = io.broker.opener_for_publish(&io.cx, (&name, principal), *from, size);
                io.broker.open(&mut io.cx, tag, &name, opener);
                self.absent.insert(name.clone(), Ok([index].into()));
                return Some(Awaited::Creation(tag, name));
            }
        }
        None
    }

    /// Checks a pair and publishes it, if possible as a part of `gathered`.
    fn start(
        &mut self,
        io: &mut Io,
        index: usize,
        target: ChannelRef,
        gathered: Option<&mut Gathered>,
    ) -> Result<Started, Problem> {
        let (_, entry) = self.request.pair(index).ok_or_else(Problem::no_channel)?;
        let (Client { conn, from, principal, .. }, catalogue) = (&self.client, io.broker.catalogue());
        if !principal.has_api_token() && is_guarded(io.cx.config, catalogue, &Method::POST, &target, "/messages") {
            return Err(Problem::guarded_channel(principal.has_other_token()));
        }
        if !io.broker.is_serving(io.cx.now) {
            return Err(not_serving(io.broker));
        }
        if entry.command == Some(Command::Recheck) {
            return Running::recheck(io, target, &entry.message).map(Started::Command);
        }
        let own = entry.token.map(|token| principal.clone().with_channel_token(token));
        let access = io.broker.authorize_as(own.as_ref().unwrap_or(principal), &target, Intent::Publish)?;
        // The channel can appear before its creation is confirmed. Earlier pairs must not be overtaken.
        if let ChannelRef::Name(name) = target
            && self.absent.get(&name).is_some()
        {
            return Ok(Started::Absent(name));
        }
        let (message, has_strict_keys) = (&entry.message, self.request.wants_strict_keys);
        let mut publish = Publish::of_json(message, has_strict_keys);
        publish.deadline = self.client.deadline.map(Deadline::lease_end);
        publish.check(io, Target::from(&access), || principal.has_api_token())?;
        let mut append = Append { first: index, followers: Vec::new(), has_group: message.options.group().is_some() };
        let grant = match access {
            Access::Granted(grant) => grant,
            Access::Create(name) if io.broker.can_publish_without_channel(&name) => {
                let pending = publish.send_without_channel(io, (ID, *conn, *from), (&name, principal))?;
                return Ok(pending.map_or(Started::Done(NOBODY), |publisher| Started::Sent(publisher, append)));
            }
            Access::Create(name) => return Ok(Started::Absent(name)),
        };
        if entry.command.is_some() {
            return Running::cancel(io, grant.channel(), message).map(Started::Command);
        }
        if let Some(gathered) = gathered
            && io.broker.accepts_multicast(&mut io.cx, grant.channel())
        {
            let entry_index = self.request.pairs.get(index).map_or(0, |pair| pair.entry);
            gathered.add(io, index, (&grant, *from), Message { index: entry_index, message, has_strict_keys })?;
            return Ok(Started::Gathered(grant.channel()));
        }
        match FirstHop::for_channel(channel(io.broker, grant.channel())?) {
            FirstHop::Plain(To::Sender) => {
                io.broker.record_use(&mut io.cx, grant.channel());
                return Ok(Started::Done(NOBODY));
            }
            FirstHop::Envelopes(_) => check_reply(&message.payload)?,
            FirstHop::Plain(_) | FirstHop::Store => {}
        }

        if let Some(order) = self.order.as_mut() {
            publish.is_repeated = order.is_repeated(index);
            if order.is_strict() || append.has_group {
                let fits = fits_append(io, &grant, &self.client, &self.request, entry);
                append.followers = order.take_followers(index, |pair| self.request.group(pair), fits);
            }
        }
        let publisher = Publisher { tag: new_tag(io), grant, conn: *conn, from: *from };
        let followers = append.followers.iter().filter_map(|pair| Some(&self.request.pair(*pair)?.1.message));
        publish.send(io, &publisher, Via::Request { is_receipt_first: self.is_single() }, followers);
        Ok(Started::Sent(publisher, append))
    }

    /// Handles the broker's result for an append. Returns whether pairs that have waited for it can start.
    pub(super) fn on_result(&mut self, io: &mut Io, append: &Append, result: Notification) -> bool {
        match result {
            Notification::Published { cursor: end, clients, repeat } => {
                for (pair, cursor) in append.pairs().zip(joining::cursors(end, append.len())) {
                    let task = self.request.pair(pair).and_then(|(_, entry)| entry.message.options.task.clone());
                    self.settle(io, pair, Ok(Receipt { cursor, clients, task, repeat }));
                }
            }
            _ if !append.followers.is_empty()
                && let Some(State::Sent(publisher)) = self.states.get(append.first)
                && joining::split_if_refused(io, publisher, append.len(), &result) =>
            {
                self.split(io, append, &result);
            }
            Notification::Refused(refusal) => {
                let problem = match self.states.get(append.first).zip(self.request.pair(append.first)) {
                    Some((State::Sent(publisher), (_, entry))) => publish_problem(
                        io.broker,
                        publisher.grant.identity(),
                        entry.message.options.task.as_deref(),
                        refusal,
                    ),
                    _ => refusal.into(),
                };
                append.pairs().for_each(|pair| self.settle(io, pair, Err(problem.clone())))
            }
            // A job returns to a publisher only if it is in the queue, and a batch sends no requests that could get replies.
            other => debug_assert!(false, "{other:?} is not the result of {append:?}"),
        }
        self.order
            .as_mut()
            .is_some_and(|order| (order.is_strict() || append.has_group) && order.on_result(append.first))
    }

    /// Handles the result of a command, which has deleted this many tasks.
    pub(super) fn on_command_result(&mut self, io: &mut Io, pair: usize, result: Result<u64, Problem>) {
        self.settle(io, pair, result.map(|clients| Receipt { clients, ..NOBODY }));
        self.order.iter_mut().for_each(|order| _ = order.on_result(pair));
    }

    /// Handles the broker's result for a part of a multicast.
    pub(super) fn on_part_result(&mut self, io: &mut Io, pair: usize, result: Result<(Cursor, u64), PublishError>) {
        let receipt = result.map(|(cursor, clients)| Receipt { cursor: Some(cursor), clients, ..NOBODY });
        self.settle(io, pair, receipt.map_err(Problem::from));
        if let Some(order) = self.order.as_mut().filter(|order| order.is_strict()) {
            order.on_result(pair);
        }
    }

    /// Makes the pairs of a refused append wait again. In a strict order, those that the store has found in full groups fail at once, and
    /// the others stay together. Otherwise each full group would take a write of its own.
    fn split(&mut self, io: &mut Io, append: &Append, result: &Notification) {
        let (mut pairs, mut room_end) = (Vec::from_iter(append.pairs()), None);
        if let Notification::Refused(error @ PublishError::Storage(StorageError::Refused(refusal))) = *result
            && let Refusal::TaskGroupsFull(bits) = refusal
            && self.client.is_own()
        {
            let mut full = (0..).map(|index| u128::from_le_bytes(bits).unbounded_shr(index) & 1 == 1);
            room_end = pairs.iter().take(u128::BITS as usize).next_back().map(|last| last + 1);
            for pair in pairs.extract_if(.., |_| full.next() == Some(true)) {
                let task = self.request.pair(pair).and_then(|(_, entry)| entry.message.options.task.as_deref());
                let problem = publish_problem(io.broker, None, task, error);
                self.settle(io, pair, Err(problem));
            }
        }
        for pair in &pairs {
            if let Some(State::Sent(publisher)) =
                self.states.get_mut(*pair).map(|state| std::mem::replace(state, State::Unsent))
            {
                io.broker.end_publish(&mut io.cx, &publisher);
            }
        }
        match &mut self.order {
            Some(_) if pairs.is_empty() => {}
            Some(order) => order.split(&pairs, room_end),
            None => debug_assert!(false, "{append:?} was joined without groups"),
        }
    }

    /// Resumes the pairs that waited for a channel. They fail then if it was not created.
    pub(super) fn on_created(&mut self, io: &Io, name: ChannelName, result: Result<(), Problem>) {
        let Some(Ok(waiting)) = self.absent.remove(&name) else {
            return debug_assert!(false, "no pair waits for {name}");
        };
        for index in waiting {
            // Channels are mostly created in the order of their pairs.
            match self.resumed.back() {
                Some(last) if *last > index => {
                    self.resumed.insert(self.resumed.partition_point(|other| *other < index), index)
                }
                _ => self.resumed.push_back(index),
            }
        }
        let exists = || io.broker.catalogue().find(name.as_str()).map(|_| ()).ok_or_else(Problem::no_channel);
        if let Err(problem) = result.and_then(|()| exists()) {
            self.absent.insert(name, Err(Box::new(problem)));
        }
    }

    /// Records the result of a pair.
    fn settle(&mut self, io: &mut Io, index: usize, result: Result<Receipt, Problem>) {
        let Some((pair, state)) = self.request.pairs.get(index).zip(self.states.get_mut(index)) else {
            return debug_assert!(false, "the batch has no pair {index}");
        };
        // A pair that is only held back is no refusal of its own.
        if let Some(problem) = result.as_ref().err().filter(|problem| problem.status != StatusCode::FAILED_DEPENDENCY) {
            self.client.record_refusal(io, &pair.channel, problem);
            if let Some(order) = &mut self.order {
                order.on_failed(index, self.request.group(index), problem);
            }
        }
        match std::mem::replace(state, State::Done(result)) {
            State::Sent(publisher) => io.broker.end_publish(&mut io.cx, &publisher),
            State::Unsent | State::Joined => {}
            State::Done(_) => debug_assert!(false, "pair {index} has two results"),
        }
        self.open -= 1;
    }

    /// Stops waiting for receipts.
    pub(super) fn end_publishes(&self, io: &mut Io) {
        for state in &self.states {
            if let State::Sent(publisher) = state {
                io.broker.end_publish(&mut io.cx, publisher);
            }
        }
    }

    /// Fails the pairs without a result. `why` says why they have none, and `reason` is recorded for those that were not sent.
    pub(super) fn fail_open_pairs(&mut self, io: &mut Io, why: &str, reason: Reason) {
        for (pair, state) in self.request.pairs.iter().zip(&mut self.states) {
            let problem = match state {
                State::Done(_) => continue,
                State::Unsent => {
                    Problem::unavailable(format!("{why} The message was not published; retry."), RETRY_AFTER)
                        .because(reason)
                }
                State::Sent(publisher) if io.broker.catalogue().get(publisher.grant.channel()).is_none() => {
                    Problem::no_channel()
                }
                State::Sent(_) | State::Joined => Problem::new(
                    StatusCode::GATEWAY_TIMEOUT,
                    format!("{why} The message may or may not have been published."),
                ),
            };
            self.client.record_refusal(io, &pair.channel, &problem);
            *state = State::Done(Err(problem));
        }
    }

    /// Each pair's channel as it was written, and its result.
    pub(super) fn results(&self) -> impl Iterator<Item = (&str, &Result<Receipt, Problem>)> + Clone {
        self.request.pairs.iter().zip(&self.states).filter_map(|(pair, state)| match state {
            State::Done(result) => Some((&*pair.channel, result)),
            State::Unsent | State::Sent(_) | State::Joined => None,
        })
    }
}

impl Append {
    fn len(&self) -> usize {
        1 + self.followers.len()
    }

    fn pairs(&self) -> impl Iterator<Item = usize> + Clone {
        std::iter::once(self.first).chain(self.followers.iter().copied())
    }
}

fn delivery_work(io: &Io, channel: ChannelId) -> usize {
    DELIVERY_WORK * io.broker.entry(channel).map_or(0, |entry| entry.receivers.len())
}

/// Pairs by name and by id must keep their order, so a channel with a name is always addressed by that.
fn target(io: &Io, channel: &Arc<str>) -> Result<ChannelRef, Problem> {
    Ok(match ChannelRef::parse_shared(channel, io.cx.config.id_length)? {
        ChannelRef::Id(id) => io.broker.catalogue().name_of(id).cloned().map_or(ChannelRef::Id(id), ChannelRef::Name),
        name @ ChannelRef::Name(_) => name,
    })
}

/// Returns the test for each further pair of an append that starts with the task `first`.
fn fits_append<'m>(
    io: &Io,
    grant: &'m Grant,
    client: &Client,
    request: &BatchRequest,
    first: &'m BatchEntry,
) -> impl FnMut(usize) -> bool {
    // A refused append is split whether or not it has idempotency keys, so ask as if it had them.
    let may_join = io.broker.prefers_batches(grant.channel(), true, true);
    let headroom = io.broker.headroom(&io.cx, grant, client.from);
    let mut joiner =
        Joiner::new(&first.message, grant, client.principal.has_api_token(), headroom).filter(|_| may_join);
    move |pair| {
        let Some(((_, next), joiner)) = request.pair(pair).zip(joiner.as_mut()) else { return false };
        next.token == first.token && next.command.is_none() && joiner.add(io, &next.message)
    }
}
