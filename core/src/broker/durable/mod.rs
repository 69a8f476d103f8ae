//! Durable histories and work queues, whose data is in the partition (`wrs-storage`).
//!
//! The router and the readers treat such a channel like any history, but send their requests to their own shard instead of a
//! primary. This part passes them to the partition's leader, and returns the results as [`Completion`]s.
//!
//! | Module | Contents |
//! |---|---|
//! | `session` | this shard's pending requests to the leader |
//! | `coordinator` | on shard 0: the link between the storage thread and the control plane |
//! | `notes` | messages between shards, nodes and storage threads |
//! | `convert` | the partition's types |

mod convert;
mod coordinator;
pub(crate) mod notes;
mod session;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use wrs_storage::protocol::{
    ChannelKey, Input, Kind, Leadership, Operation, Output, QueueCounts, Request, Response, Written,
};

use super::bus::{Bus, Timer};
use super::control::ControlRequests;
use super::interface::{ControlRequest, Notification, Tag};
use crate::base::allowance::next_iteration;
use crate::base::cursor::Cursor;
use crate::base::id::{ChannelId, Life, ShardId};
use crate::base::time::{Time, earlier};
use crate::model::storage::{Overview, StorageError, StorageRequest, StorageResponse};
use crate::peer::{Live, Page, Put, Question, Ticket};
use crate::telemetry::event::ExtraEvent;
use coordinator::Coordinator;
use notes::{Note, Notice};
use session::Session;

/// How often timeouts and the view are checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The most live groups that one iteration restarts after a change of the leader.
const RESTARTS_PER_ITERATION: usize = 512;

#[derive(Debug)]
enum WriteFor {
    /// The router's batch with this number.
    Batch(ChannelId, u64),
    Adapter(Tag),
    Tombstone(u64),
    Nobody,
}

#[derive(Clone, Copy, Debug)]
enum QueryFor {
    Reader(ChannelId, ChannelKey),
    Adapter(Tag, ChannelKey),
}

/// A result that another part of the broker has to handle.
#[derive(Debug)]
pub(super) enum Completion {
    Stored {
        channel: ChannelId,
        number: u64,
        result: Result<Cursor, StorageError>,
    },
    Page {
        channel: ChannelId,
        page: Box<Page>,
        counts: Option<QueueCounts>,
    },
    Live {
        channel: ChannelId,
        live: Live,
    },
    /// The leader no longer sends the channel's messages to this shard.
    Unfollowed(ChannelId),
    ReadFailed(Ticket),
}

/// The durable channels of one shard.
#[derive(Debug, Default)]
pub(super) struct Durable {
    session: Session<WriteFor, QueryFor>,
    /// On shard 0.
    coordinator: Coordinator,
    /// On the other shards.
    overview: Overview,
    /// `WRS_MAX_STORAGE`.
    bytes_max: u64,
    /// The numbers of the router's batches that the session has. The router repeats them in each epoch.
    batches: BTreeSet<u64>,
    /// The delay of tasks in milliseconds, by the number of their batch.
    delays: BTreeMap<u64, u64>,
    /// How many requests each adapter's client has pending.
    requests: BTreeMap<Tag, usize>,
    /// The tickets of the pending takes.
    takes: BTreeSet<(Tag, u64)>,
    /// The channels whose messages the leader sends here, with the latest read that has asked for it.
    followed: BTreeMap<ChannelKey, (ChannelId, u64)>,
    /// Those that an earlier leader sent here.
    unfollowed: BTreeSet<ChannelId>,
    recoveries: BTreeMap<u64, Tag>,
    completions: VecDeque<Completion>,
    timer: Option<Time>,
}

/// Whether a durable channel exists or has existed.
fn is_in_use(bus: &Bus) -> bool {
    !bus.router.durable.is_empty() || bus.catalogue.storage().is_in_use()
}

impl Durable {
    pub(super) fn new(bytes_max: u64) -> Self {
        Durable { bytes_max, ..Durable::default() }
    }

    pub(super) fn overview(&self) -> &Overview {
        if self.coordinator.is_started() { self.coordinator.overview() } else { &self.overview }
    }

    pub(super) fn next_completion(&mut self) -> Option<Completion> {
        self.completions.pop_front()
    }

    fn wake_at(&mut self, bus: &mut Bus, at: Time) {
        let at = earlier(self.timer, Some(at));
        if at != self.timer {
            bus.set_timer(&mut self.timer, Timer::Storage, at);
        }
    }

    /// The catalogue, the members or the lease have changed.
    pub(super) fn on_control_change(&mut self, bus: &mut Bus) {
        if is_in_use(bus) {
            self.wake_at(bus, bus.now);
        }
    }

    /// The live nodes have changed. The storage thread must know a new node before its first request.
    pub(super) fn on_epoch(&mut self, bus: &mut Bus) {
        if !is_in_use(bus) {
            return;
        }
        if bus.router.is_gate() {
            self.coordinator.update_view(bus, self.bytes_max);
            self.coordinator.on_epoch_opened(bus, self.bytes_max);
        }
        self.follow_leader(bus);
        self.wake_at(bus, bus.now);
    }

    fn follow_leader(&mut self, bus: &mut Bus) {
        let leader = self.overview().leadership(&bus.router.members);
        if leader != self.session.leader() {
            self.unfollowed.extend(std::mem::take(&mut self.followed).into_values().map(|(channel, _)| channel));
            self.session.set_leader(bus, leader);
            self.wake_at(bus, bus.now);
        }
    }

    /// `persists` says whether a reader waits for as long as it takes.
    pub(super) fn on_timer(&mut self, bus: &mut Bus, control: &mut ControlRequests, persists: impl Fn(Ticket) -> bool) {
        self.timer = None;
        let is_coordinating = bus.router.is_gate() && is_in_use(bus);
        if is_coordinating {
            self.coordinator.update_view(bus, self.bytes_max);
            self.coordinator.propose(bus, control);
            for key in self.coordinator.next_deletions(bus) {
                self.write(bus, ChannelKey(key), Operation::Delete, WriteFor::Tombstone(key));
            }
        }
        for purpose in self.session.expire_writes(bus.now) {
            self.finish_write(bus, purpose, Err(StorageError::Unavailable));
        }
        let persists = |ticket, purpose: &_| matches!(purpose, QueryFor::Reader(..)) && persists(Ticket(ticket));
        for (ticket, purpose) in self.session.expire_queries(bus.now, persists) {
            self.fail_query(bus, ticket, purpose);
        }
        let channels = std::iter::from_fn(|| self.unfollowed.pop_first()).take(RESTARTS_PER_ITERATION);
        self.completions.extend(channels.map(Completion::Unfollowed));
        if !self.unfollowed.is_empty() {
            self.wake_at(bus, next_iteration(bus.now));
        } else if is_coordinating || self.session.is_waiting() {
            self.wake_at(bus, bus.now + CHECK_INTERVAL);
        }
    }

    /// A proposal of the coordinator has ended. One that has failed is repeated at the next check.
    pub(super) fn on_settled(&mut self, bus: &mut Bus, has_succeeded: bool) {
        self.coordinator.on_settled();
        if has_succeeded {
            self.on_control_change(bus);
        }
    }

    /// The node was evicted.
    pub(super) fn reset(&mut self) {
        self.session.reset();
        self.coordinator.reset();
        self.batches.clear();
        self.delays.clear();
        self.requests.clear();
        self.takes.clear();
        self.followed.clear();
        self.unfollowed.clear();
    }

    // Requests.

    fn write(&mut self, bus: &mut Bus, channel: ChannelKey, operation: Operation, purpose: WriteFor) {
        match self.session.write(bus, channel, operation, purpose) {
            Some(purpose) => self.finish_write(bus, purpose, Err(StorageError::Unavailable)),
            None if self.session.is_waiting() => self.wake_at(bus, bus.now + CHECK_INTERVAL),
            None => {}
        }
    }

    fn query(&mut self, bus: &mut Bus, ticket: u64, request: Request, purpose: QueryFor) {
        match self.session.query(bus, ticket, request, purpose) {
            Some(purpose) => self.fail_query(bus, ticket, purpose),
            None => self.wake_at(bus, bus.now + CHECK_INTERVAL),
        }
    }

    /// Delays the tasks of the router's batch with this number.
    pub(super) fn set_delay(&mut self, number: u64, delay_ms: u64) {
        self.delays.insert(number, delay_ms);
    }

    /// Handles `Mail::Put`.
    pub(super) fn append(&mut self, bus: &mut Bus, channel: ChannelId, put: &Put) {
        let delay_ms = self.delays.remove(&put.number).unwrap_or(0);
        let is_pending = bus.router.outgoing.get(channel, put.number).is_some();
        if let Some((key, settings)) = convert::channel(bus.catalogue, channel)
            && is_pending
            && self.batches.insert(put.number)
        {
            let append = convert::append(put, settings, bus.router.scribe.millis(), delay_ms);
            self.write(bus, key, Operation::Append(append), WriteFor::Batch(channel, put.number));
        }
    }

    /// Handles `Mail::Read`.
    pub(super) fn read(&mut self, bus: &mut Bus, id: ChannelId, question: &Question) {
        let Some((channel, settings)) = convert::channel(bus.catalogue, id) else { return };
        let ticket = question.ticket.0;
        let request = match settings.kind {
            Kind::History { .. } => Request::Read { ticket, channel, wanted: convert::wanted(question.wanted) },
            Kind::Queue { .. } => Request::Describe { ticket, channel },
        };
        self.query(bus, ticket, request, QueryFor::Reader(id, channel));
    }

    /// Handles `Mail::Unfollow`.
    pub(super) fn unfollow(&mut self, bus: &mut Bus, id: ChannelId, ticket: Ticket) {
        if let Some((channel, _)) = convert::channel(bus.catalogue, id) {
            self.stop_following(bus, channel, ticket.0);
        }
    }

    fn stop_following(&mut self, bus: &mut Bus, channel: ChannelKey, ticket: u64) {
        if self.followed.get(&channel).is_some_and(|(_, latest)| *latest <= ticket) {
            self.followed.remove(&channel);
            self.session.notify(bus, Request::Unfollow { ticket, channel });
        }
    }

    pub(super) fn remove_channel(&mut self, bus: &mut Bus, key: u64) {
        if let Some(&(_, ticket)) = self.followed.get(&ChannelKey(key)) {
            self.stop_following(bus, ChannelKey(key), ticket);
        }
        self.on_control_change(bus);
    }

    pub(super) fn request(&mut self, bus: &mut Bus, tag: Tag, id: ChannelId, request: StorageRequest) {
        *self.requests.entry(tag).or_default() += 1;
        let Some((channel, _)) = convert::channel(bus.catalogue, id) else {
            let error = StorageError::Refused(wrs_storage::protocol::Refusal::Deleted);
            return self.respond(bus, tag, StorageResponse::Failed(error));
        };
        let ticket = bus.next_ticket().0;
        let request = match request {
            StorageRequest::Write(operation) => return self.write(bus, channel, operation, WriteFor::Adapter(tag)),
            StorageRequest::Take { limit, lease_ms, waits } => {
                self.takes.insert((tag, ticket));
                Request::Take { ticket, channel, limit, lease_ms, waits }
            }
            StorageRequest::ListDead { after, limit } => Request::ListDead { ticket, channel, after, limit },
        };
        self.query(bus, ticket, request, QueryFor::Adapter(tag, channel));
    }

    pub(super) fn cancel_takes(&mut self, bus: &mut Bus, tag: Tag) {
        for (_, ticket) in self.takes.range((tag, 0)..=(tag, u64::MAX)).copied().collect::<Vec<_>>() {
            if let Some(purpose) = self.session.cancel_take(bus, ticket) {
                self.fail_query(bus, ticket, purpose);
            }
        }
    }

    pub(super) fn end_requests(&mut self, bus: &mut Bus, tag: Tag) {
        if self.requests.remove(&tag).is_some() {
            self.cancel_takes(bus, tag);
        }
    }

    pub(super) fn recover(&mut self, bus: &mut Bus, tag: Tag) {
        let ticket = notes::recovery_ticket(bus.shard(), bus.next_ticket().0);
        self.recoveries.insert(ticket, tag);
        notes::send_input(bus, bus.router.life, &Input::Recover { ticket });
    }

    pub(super) fn remove_replica(bus: &mut Bus, node: u64) {
        coordinator::announce_removal(bus, node);
    }

    // Results.

    fn respond(&mut self, bus: &mut Bus, tag: Tag, response: StorageResponse) {
        let Some(pending) = self.requests.get_mut(&tag) else { return };
        *pending -= 1;
        if *pending == 0 {
            self.requests.remove(&tag);
        }
        bus.notify(tag, Notification::Storage(response));
    }

    fn finish_write(&mut self, bus: &mut Bus, purpose: WriteFor, result: Result<Written, StorageError>) {
        match purpose {
            WriteFor::Batch(channel, number) => {
                self.batches.remove(&number);
                let result = result.and_then(|written| match written {
                    Written::Appended(end) => Ok(convert::cursor(end)),
                    Written::Count(_) | Written::Done => Err(StorageError::Unavailable),
                });
                self.completions.push_back(Completion::Stored { channel, number, result });
            }
            WriteFor::Adapter(tag) => {
                self.respond(bus, tag, result.map_or_else(StorageResponse::Failed, StorageResponse::Written))
            }
            WriteFor::Tombstone(key) => {
                self.coordinator.on_deleted(key, result != Err(StorageError::Unavailable));
                self.on_control_change(bus);
            }
            WriteFor::Nobody => {}
        }
    }

    fn fail_query(&mut self, bus: &mut Bus, ticket: u64, purpose: QueryFor) {
        match purpose {
            QueryFor::Reader(..) => self.completions.push_back(Completion::ReadFailed(Ticket(ticket))),
            QueryFor::Adapter(tag, _) => {
                self.takes.remove(&(tag, ticket));
                self.respond(bus, tag, StorageResponse::Failed(StorageError::Unavailable));
            }
        }
    }

    /// Handles a message from the node `from`, which may be this one.
    pub(super) fn on_note(&mut self, bus: &mut Bus, from: Life, note: Bytes) {
        match Note::decode(&note) {
            Some(Note::Input(input)) if self.coordinator.is_started() => bus.out.send_to_storage(input),
            // The sender's Raft repeats it.
            Some(Note::Input(_)) => {}
            Some(Note::Output(output)) => self.on_output(bus, output, note),
            Some(Note::Notice(Notice::Leader(status))) => {
                self.coordinator.on_remote_status(bus, from, status, self.bytes_max);
                self.follow_leader(bus);
            }
            Some(Note::Notice(Notice::Overview(overview))) => {
                self.overview = overview;
                self.follow_leader(bus);
            }
            Some(Note::Notice(Notice::Removing(node))) => {
                self.coordinator.on_removing(bus.now, node);
                self.on_control_change(bus);
            }
            // A later version has sent it.
            None => {}
        }
    }

    fn on_output(&mut self, bus: &mut Bus, output: Output, note: Bytes) {
        match output {
            Output::Response { to, leadership, response } => match (Life(to.session), ShardId(to.shard)) {
                to if to == bus.addr() => self.on_response(bus, leadership, response),
                to => notes::send(bus, to, note),
            },
            Output::Peer { session, message } => {
                notes::send_input(bus, Life(session), &Input::Peer { session: bus.router.life.0, message })
            }
            Output::Founded(founding) => {
                self.coordinator.on_founded(founding);
                self.on_control_change(bus);
            }
            Output::Status(status) => {
                self.coordinator.on_local_status(bus, status, self.bytes_max);
                self.follow_leader(bus);
            }
            Output::Recovered { ticket, result } => {
                if let Some(tag) = self.recoveries.remove(&ticket) {
                    bus.notify(tag, Notification::StorageRecovered(result));
                }
            }
            Output::Log { is_warning: true, message } => bus.out.log(ExtraEvent::StorageWarning { message }),
            Output::Log { is_warning: false, message } => bus.out.log(ExtraEvent::StorageInfo { message }),
            Output::Fatal(why) => bus.request_control(ControlRequest::StorageFailed(why)),
        }
    }

    fn on_response(&mut self, bus: &mut Bus, leadership: Leadership, response: Response) {
        if self.session.leader() != Some(leadership) {
            return;
        }
        self.session.give_credit(bus, &response);
        match response {
            Response::Written { number, result } => {
                if let Some(purpose) = self.session.finish_write(bus, number) {
                    self.finish_write(bus, purpose, result.map_err(StorageError::Refused));
                }
            }
            Response::Live { channel: key, before, batch } => {
                let Some(&(channel, ticket)) = self.followed.get(&key) else { return };
                let reading = bus.local(channel).and_then(|local| local.reading.as_deref());
                // A new epoch makes a group forget that it was following.
                if reading.is_none_or(|reading| reading.followed == Ticket(0)) {
                    return self.stop_following(bus, key, ticket);
                }
                let (to, shards, before) = (bus.router.life, vec![bus.shard()], convert::cursor(before));
                let (time, from, frames) = (batch.time, convert::client(batch.publisher), batch.frames.0);
                let live = Live { to, shards, before, time, from, frames };
                self.completions.push_back(Completion::Live { channel, live });
            }
            Response::Behind { channel } => {
                self.completions.extend(self.followed.remove(&channel).map(|(id, _)| Completion::Unfollowed(id)))
            }
            Response::Page { ticket, .. }
            | Response::Described { ticket, .. }
            | Response::Tasks { ticket, .. }
            | Response::DeadLetters { ticket, .. }
            | Response::Offsets { ticket, .. } => {
                if let Some(purpose) = self.session.finish_query(ticket) {
                    self.finish_query(bus, ticket, purpose, response);
                }
            }
        }
    }

    fn finish_query(&mut self, bus: &mut Bus, ticket: u64, purpose: QueryFor, response: Response) {
        match (purpose, response) {
            (QueryFor::Reader(channel, key), Response::Page { page, .. }) => {
                if page.follows {
                    let (_, latest) = self.followed.entry(key).or_insert((channel, ticket));
                    *latest = ticket.max(*latest);
                }
                let page = Box::new(convert::page(Ticket(ticket), page, bus.now));
                self.completions.push_back(Completion::Page { channel, page, counts: None });
            }
            (QueryFor::Reader(channel, _), Response::Described { description, .. }) => {
                let page = Box::new(convert::empty_page(Ticket(ticket), description.end));
                self.completions.push_back(Completion::Page { channel, page, counts: Some(description.counts) });
            }
            (QueryFor::Adapter(tag, key), Response::Tasks { tasks, .. }) => {
                self.takes.remove(&(tag, ticket));
                if self.requests.contains_key(&tag) {
                    self.respond(bus, tag, StorageResponse::Tasks(tasks));
                } else if !tasks.is_empty() {
                    let leases = tasks.iter().map(|task| task.lease).collect();
                    self.write(bus, key, Operation::Release(leases), WriteFor::Nobody);
                }
            }
            (QueryFor::Adapter(tag, _), Response::DeadLetters { letters, more, .. }) => {
                self.respond(bus, tag, StorageResponse::DeadLetters { letters, more })
            }
            (purpose, response) => debug_assert!(false, "{response:?} is no response for {purpose:?}"),
        }
    }
}
