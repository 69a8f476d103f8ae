//! Durable histories and work queues. Their data is in the *partition*, a Raft group of the nodes' storage threads (`wrs-storage`).
//!
//! Every shard passes its requests to the partition's leader, and repeats them when that changes.
//!
//! | Module | Contents |
//! |---|---|
//! | `requests`, `operations`, `task_options` | appends, reads and the requests of work queues |
//! | `offsets`, `backlog`, `markers`, `wildcards` | the requests of consumers, feeds and wildcards |
//! | `responses` | turns the leader's responses into events |
//! | `following` | the channels whose new messages the leader sends here |
//! | `records` | the records that a feed gets together with their messages |
//! | `session`, `turns`, `window` | this shard's pending requests to the leader, and which write is sent next |
//! | `coordinator` | on shard 0: the link between the storage thread and the control plane |
//! | `deletions`, `tombstones` | removes the data of deleted channels, and when |
//! | `erasures` | on shard 0: the operator's requests to erase deleted data |
//! | `monitor` | on shard 0: a stalled storage thread, and the metrics |
//! | `backups` | the node's one backup, and its requests to the storage thread |
//! | `messages` | messages between shards, nodes and storage threads |
//! | `settings_sync` | on shard 0: changed settings, and the groups of quotas |
//! | `queue_scan` | on shard 0: finds unreported dead letters and the largest queues |

mod backlog;
mod backups;
mod coordinator;
mod deletions;
mod erasures;
mod following;
mod markers;
pub(super) mod messages;
mod monitor;
mod offsets;
pub(super) mod operations;
mod queue_scan;
mod records;
mod requests;
mod responses;
mod session;
mod settings_sync;
mod task_options;
mod tombstones;
mod turns;
mod wildcards;
mod window;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use wrs_storage::protocol::{ChannelKey, Input, Leadership, Output, Response, Wanted as StoredWanted};

use crate::base::allowance::next_iteration;
use crate::base::boxed_map::BoxedMap;
use crate::base::id::{ChannelId, NodeId, NodeSession, ShardId};
use crate::base::throttle::Unlogged;
use crate::base::time::{Time, earlier};
use crate::broker::bus::control::ControlRequests;
use crate::broker::bus::interface::{ControlRequest, Notification, ShardAddr, Tag};
use crate::broker::bus::{Bus, StoreTimer, Timer};
use crate::broker::history::NumberedBatch;
use crate::broker::history::event::{Offset, StoreEvent};
use crate::broker::history::request::Read;
use crate::model::erasure::ErasureProgress;
use crate::model::feed::FeedKey;
use crate::model::storage::{Overview, StorageError};
use crate::peer_message::Ticket;
use crate::peer_message::field::Tagged;
use crate::peer_message::storage::{StorageMessage, StorageNotice};
use crate::telemetry::event::Event;
use crate::telemetry::metrics::Counter;
use crate::webhook::HookId;
use backlog::Backlog;
use backups::Backups;
use coordinator::Coordinator;

use following::Following;
use queue_scan::QueueScan;
use session::Session;
use settings_sync::SettingsSync;

use wildcards::FollowsAll;

/// How often timeouts and the view are checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The most channels whose subscribers one event loop iteration tells to read again after a change of the leader.
const RESTARTS_PER_ITERATION: usize = 512;

/// A pending write, with what its result needs.
#[derive(Debug)]
enum Write {
    Append(NumberedBatch),
    Close(Ticket, ChannelId),
    Import(ChannelId, ChannelKey),
    Offset(ChannelId, HookId, Ticket, Option<Box<Offset>>),
    Confirm(FeedKey),
    Marker(FeedKey),
    Configure(ChannelId),
    Delete(u64),
    /// Ends the leases of tasks whose worker has disconnected.
    Release,
    /// The storage thread needs it for an erasure, and watches for its effect.
    Erasure,
    Client(Tag),
}

/// A pending request that changes nothing, with what its response needs.
#[derive(Clone, Debug)]
enum Query {
    /// `true` once the read is adapted to a closed stream.
    Page(Read, ChannelKey, bool),
    Sizes(Ticket, Vec<ChannelId>),
    Offsets(ChannelId),
    /// A webhook's read. The last field allows a retry in the log from before a restore, and is `None` in that retry.
    NextPage(ChannelId, ChannelKey, HookId, Option<StoredWanted>),
    Extent(ChannelId, ShardAddr, Ticket),
    Backlog(FeedKey),
    Markers(FeedKey),
    /// Whether messages of a channel that was unused at this time wait for a feed.
    Awaited(ChannelId, Time),
    /// Whether messages of the deleted channel with this storage key wait for a feed.
    Tombstone(u64),
    Watch,
    Latest(u64, ChannelId),
    /// With the queues that it asks about.
    QueueScan(Vec<ChannelId>),
    Client(Tag, ChannelKey),
}

/// The durable channels of one shard.
#[derive(Debug, Default)]
pub(in crate::broker) struct Disk {
    session: Session<Write, Query>,

    /// On shard 0.
    coordinator: Coordinator,
    /// On the other shards: the copy of the coordinator's overview.
    overview: Overview,
    /// `WRS_MAX_STORAGE`.
    bytes_max: u64,
    /// The readers have repeated their reads up to this ticket, and no longer wait for them.
    last_repeated: u64,
    /// How many requests each adapter's client has pending.
    requests: BTreeMap<Tag, usize>,
    /// The tickets of the pending *takes*, which are workers' requests for tasks.
    takes: BTreeSet<(Tag, u64)>,
    following: Following,
    follows_all: FollowsAll,
    /// The watched namespaces that have had a durable channel.
    watched: BTreeSet<String>,
    backlogs: BoxedMap<FeedKey, Backlog>,
    recoveries: BoxedMap<u64, Tag>,
    backups: Backups,
    /// The unhandled responses from the leader's last message. This is empty between two inputs of the shard.
    responses: VecDeque<(Leadership, Response)>,

    settings_sync: SettingsSync,
    queue_scan: QueueScan,
    /// The reasons for which messages were dropped.
    undecodable: Unlogged<String>,
    timer: Option<Time>,
}

/// A channel that has been deleted gets the key 0, which has no data.
fn key_of(bus: &Bus, channel: ChannelId) -> ChannelKey {
    let storage = bus.catalogue.channel(channel).and_then(|channel| channel.storage.as_deref());
    ChannelKey(storage.map_or(0, |storage| storage.key))
}

impl Disk {
    pub(super) fn new(bytes_max: u64) -> Self {
        Disk { bytes_max, ..Disk::default() }
    }

    pub(in crate::broker) fn overview(&self) -> &Overview {
        if self.coordinator.is_started() { self.coordinator.overview() } else { &self.overview }
    }

    pub(in crate::broker) fn agreed_millis(&self, now: Time) -> Option<u64> {
        self.coordinator.agreed_millis(now)
    }

    pub(in crate::broker) fn on_link_changed(&self, bus: &mut Bus, node: NodeSession, is_up: bool) {
        if self.coordinator.is_started() {
            bus.out.pass_to_storage(Input::Link { session: node.0, is_up });
        }
    }

    pub(in crate::broker) fn backups(&mut self) -> &mut Backups {
        &mut self.backups
    }

    pub(in crate::broker) fn erase(&mut self, bus: &mut Bus, id: u64) -> ErasureProgress {
        self.coordinator.erase(bus, id)
    }

    pub(in crate::broker) fn on_catalogue_erased(&mut self, request: u64) {
        self.coordinator.erasures_mut().on_catalogue_erased(request);
    }

    pub(in crate::broker) fn oldest_deletion(&self) -> Option<u64> {
        self.coordinator.erasures().oldest_deletion()
    }

    /// The partition's generation, if it has a leader.
    pub(super) fn generation(&self) -> Option<u64> {
        self.session.leader().map(|leader| leader.generation)
    }

    /// On shard 0: whether this starting node still waits for its replica to become a voter.
    pub(in crate::broker) fn is_starting(&self, node: NodeId) -> bool {
        self.coordinator.is_starting(node.0)
    }

    /// Returns false if no response waits.
    pub(super) fn handle_next_response(&mut self, bus: &mut Bus) -> bool {
        let Some((leadership, response)) = self.responses.pop_front() else { return false };
        self.on_response(bus, leadership, response);
        true
    }

    /// The readers are about to repeat their pending reads.
    pub(super) fn on_reads_repeated(&mut self, bus: &Bus) {
        self.last_repeated = bus.last_ticket().0;
    }

    fn wake_at(&mut self, bus: &mut Bus, at: Time) {
        let at = earlier(self.timer, Some(at));
        if at != self.timer {
            bus.set_timer(&mut self.timer, Timer::Store(StoreTimer::Partition), at);
        }
    }

    /// The catalogue, the members or the lease have changed.
    pub(in crate::broker) fn on_control_change(&mut self, bus: &mut Bus) {
        if bus.catalogue.has_storage() {
            self.coordinator.check_readiness(bus);
            self.wake_at(bus, bus.now);
        }
    }

    /// A durable channel was created. Until this node is live, it only learns of those that exist already.
    pub(super) fn on_channel_created(&mut self, bus: &mut Bus, is_queue: bool) {
        if is_queue && bus.members().node_of(bus.node_session()).is_some() {
            self.session.use_format(bus, 8);
        }
        self.on_control_change(bus);
    }

    /// A channel's settings have changed.
    pub(super) fn on_channel_updated(&mut self, bus: &Bus, channel: ChannelId) {
        if bus.catalogue.storage_keys().contains_key(&channel) {
            self.settings_sync.add(channel);
        }
    }

    pub(in crate::broker) fn on_namespaces_changed(&mut self, bus: &mut Bus) {
        self.settings_sync.restart();
        self.on_control_change(bus);
    }

    /// The live nodes have changed. The storage thread must know a new node before its first request.
    pub(super) fn on_epoch(&mut self, bus: &mut Bus) {
        self.coordinator.check_readiness(bus);
        if !bus.catalogue.has_storage() {
            return;
        }
        if bus.is_first_shard() {
            self.coordinator.update_view(bus, self.bytes_max);
            self.coordinator.on_epoch_opened(bus, self.bytes_max);
        }
        self.follow_leader(bus);
        self.wake_at(bus, bus.now);
    }

    fn follow_leader(&mut self, bus: &mut Bus) {
        // The leader's node drops its responses to a session that it does not know yet. A write is repeated only for a new leader, so
        // one lost response would block all later writes of this shard.
        let is_known = bus.authority().has_opened();
        let leader = if is_known { self.overview().leadership(bus.members()) } else { None };
        if leader != self.session.leader() {
            self.following.interrupt();
            self.session.set_leader(bus, leader);
            self.interrupt_following_all(bus);
            self.wake_at(bus, bus.now);
        }
    }

    /// `is_consumed` says whether the consumers of a channel still wait for the request with a ticket.
    pub(super) fn on_timer(
        &mut self,
        bus: &mut Bus,
        control: &mut ControlRequests,
        is_consumed: impl Fn(ChannelId, Ticket) -> bool,
    ) {
        self.timer = None;
        self.log_undecodable(bus);
        let is_coordinating = bus.is_first_shard() && bus.catalogue.has_storage();
        if is_coordinating {
            self.coordinator.erasures_mut().check(bus, self.session.leader().is_some());
            self.coordinator.update_view(bus, self.bytes_max);
            self.coordinator.check_thread(bus, self.bytes_max);
            self.coordinator.propose(bus, control);
            // Every node votes on the partition's wall clock, and stored delays move to that clock.
            self.session.report_clock(bus);
            if self.coordinator.overview().local.tasks.delayed > 0 {
                self.session.use_format(bus, 7);
            }
            for step in self.coordinator.next_deletions(bus) {
                self.purge(bus, step);
            }
            for (id, key, operation) in self.settings_sync.step(bus, self.coordinator.overview().local.leadership) {
                self.write(bus, key, operation, Write::Configure(id));
            }
            for (ticket, request, channels) in self.queue_scan.step(bus, &self.coordinator.overview().local) {
                self.query(bus, ticket, request, Query::QueueScan(channels));
            }
        }
        for purpose in self.session.expire_writes(bus.now) {
            match purpose {
                Write::Offset(channel, consumer, ticket, offset) if is_consumed(channel, ticket) => {
                    self.store_offset(bus, (channel, consumer), ticket, offset.map(|offset| *offset))
                }
                purpose => self.finish_write(bus, purpose, Err(StorageError::Unavailable)),
            }
        }
        // Established subscribers, consumers, feeds and wildcards wait for as long as it takes.
        let persists = |ticket, purpose: &Query| match *purpose {
            Query::Page(read, key, _) => {
                read.persists && ticket > self.last_repeated && key == key_of(bus, read.channel)
            }
            Query::Offsets(channel) | Query::NextPage(channel, ..) => is_consumed(channel, Ticket(ticket)),
            Query::Backlog(_) | Query::Watch => true,
            Query::Sizes(..)
            | Query::Extent(..)
            | Query::Markers(_)
            | Query::Awaited(..)
            | Query::Tombstone(_)
            | Query::Latest(..)
            | Query::QueueScan(_)
            | Query::Client(..) => false,
        };
        for (ticket, purpose) in self.session.expire_queries(bus.now, persists) {
            self.fail_query(bus, ticket, purpose);
        }
        for channel in std::iter::from_fn(|| self.following.next_interrupted()).take(bus.scaled(RESTARTS_PER_ITERATION))
        {
            bus.report_store(StoreEvent::Interrupted(channel));
        }
        if self.following.has_interrupted() || self.settings_sync.has_work(bus) {
            self.wake_at(bus, next_iteration(bus.now));
        } else if is_coordinating || self.session.is_waiting() {
            self.wake_at(bus, bus.now + CHECK_INTERVAL);
        }
    }

    pub(super) fn on_iteration_end(&mut self, bus: &mut Bus) {
        self.session.on_iteration_end(bus);
    }

    /// A proposal of the coordinator has ended. One that has failed is repeated at the next check.
    pub(in crate::broker) fn on_settled(&mut self, bus: &mut Bus, has_succeeded: bool) {
        self.coordinator.on_settled();
        if has_succeeded {
            self.on_control_change(bus);
        }
    }

    /// Counts and logs a storage message that is dropped because it cannot be decoded.
    fn drop_undecodable(&mut self, bus: &mut Bus, reason: String) {
        bus.metrics().increase(Counter::StorageUndecodable, 1);
        self.undecodable.add(reason, 1);
        self.log_undecodable(bus);
    }

    fn log_undecodable(&mut self, bus: &mut Bus) {
        if let Some((reason, times)) = self.undecodable.take_due(bus.now) {
            bus.out.log(Event::StorageUndecodable { reason, times });
        }
        if let Some(at) = self.undecodable.deadline() {
            self.wake_at(bus, at);
        }
    }

    /// Drops all pending requests, because the node was evicted from the cluster.
    pub(super) fn reset(&mut self, bus: &mut Bus) {
        self.session.reset();
        self.coordinator.reset();
        self.settings_sync = SettingsSync::default();
        self.queue_scan = QueueScan::default();
        self.backlogs.clear();
        self.requests.clear();
        self.takes.clear();
        self.following = Following::default();
        self.follows_all = FollowsAll::No;
        self.follow_all(bus);
    }

    /// Handles a message from the node `from`, which may be this one.
    pub(super) fn on_message(&mut self, bus: &mut Bus, from: NodeSession, message: StorageMessage) {
        match message {
            StorageMessage::Input(input) if self.coordinator.is_started() => bus.out.send_to_storage(input),
            // The sender's Raft repeats it.
            StorageMessage::Input(_) => {}
            StorageMessage::Output(Ok(output)) => self.on_output(bus, *output),
            StorageMessage::Notice(Ok(notice)) => self.on_notice(bus, from, *notice),
            StorageMessage::Output(Err(_)) | StorageMessage::Notice(Err(_)) => {
                let bytes = message.encoded_len();
                let reason = format!("a message of {bytes} bytes from node session {:016x} is malformed", from.0);
                self.drop_undecodable(bus, reason)
            }
        }
    }

    fn on_notice(&mut self, bus: &mut Bus, from: NodeSession, notice: StorageNotice) {
        match notice {
            StorageNotice::Leader(status) => {
                self.coordinator.on_remote_status(bus, from, status, self.bytes_max);
                self.follow_leader(bus);
            }
            StorageNotice::Overview(overview) => {
                self.overview = overview;
                self.follow_leader(bus);
            }
            StorageNotice::StartBackup(ticket) => {
                self.backups.on_start(bus, ticket, bus.catalogue.has_storage(), self.coordinator.is_started())
            }
            StorageNotice::EndBackup(ticket) => self.backups.on_end(bus, ticket),
            StorageNotice::Removing(node) => {
                self.coordinator.on_removing(bus.now, node);
                self.on_control_change(bus);
            }
        }
    }

    fn on_output(&mut self, bus: &mut Bus, output: Output) {
        match output {
            Output::Responses { to, .. } if (NodeSession(to.session), ShardId(to.shard)) != bus.addr() => {
                let to = (NodeSession(to.session), ShardId(to.shard));
                messages::send(bus, to, StorageMessage::Output(Ok(Box::new(output))))
            }
            Output::Responses { leadership, responses, .. } => {
                self.responses.extend(responses.into_iter().map(|response| (leadership, response)))
            }
            Output::Peer { session, message } => {
                messages::send_input(bus, NodeSession(session), Input::Peer { session: bus.node_session().0, message })
            }
            Output::UrgentPeer { session, message } => messages::send_input_urgently(
                bus,
                NodeSession(session),
                &Input::Peer { session: bus.node_session().0, message },
            ),
            Output::Undecodable(reason) => self.drop_undecodable(bus, reason),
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
            Output::Backup { ticket, event } => self.backups.on_event(bus, ticket, event),
            Output::Log { is_warning: true, message } => bus.out.log(Event::StorageWarning { message }),
            Output::Log { is_warning: false, message } => bus.out.log(Event::StorageInfo { message }),
            Output::Disk(disk) => self.coordinator.on_disk(bus, disk, self.bytes_max),
            Output::Clock { leadership, millis } => self.coordinator.on_clock(bus.now, leadership, millis),
            Output::Submit(writes) => {
                for (channel, operation) in writes {
                    self.write(bus, channel, operation, Write::Erasure);
                }
            }
            Output::Ready { node } => self.coordinator.on_ready(node),
            Output::Fatal(why) => bus.request_control(ControlRequest::StorageFailed(why)),
        }
    }
}
