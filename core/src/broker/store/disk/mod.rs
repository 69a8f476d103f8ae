//! Durable histories and work queues, whose data is in the partition (`wrs-storage`).
//!
//! The router and the readers treat such a channel like any history, but send their requests to their own shard instead of a
//! primary. This part passes them to the partition's leader, and returns the results as [`Completion`]s.
//!
//! | Module | Contents |
//! |---|---|
//! | `requests`, `responses` | what the other parts ask for, and what becomes of the leader's responses |
//! | `engine` | the same for shared channels, whose data is in Redis or Valkey |
//! | `feeds` | what feeds ask for |
//! | `wildcards` | what wildcard subscriptions ask for |
//! | `following` | the channels whose new messages the leader sends here |
//! | `session` | this shard's pending requests to the leader |
//! | `coordinator` | on shard 0: the link between the storage thread and the control plane |
//! | `tombstones` | on shard 0: when the data of deleted channels is removed |
//! | `monitor` | on shard 0: a stalled storage thread, and the metrics |
//! | `backups` | the node's one backup, and its requests to the storage thread |
//! | `messages` | messages between shards, nodes and storage threads |
//! | `lease_key` | the key that makes leases unguessable |
//! | `settings_sync` | on shard 0: changed settings, and the groups of quotas |
//! | `survey` | on shard 0: finds unreported dead letters and the largest queues |
//! | `undecodable` | the count and the log of dropped messages |
//! | `convert` | the partition's types |

mod backups;
pub(in crate::broker) mod convert;
mod coordinator;
mod engine;
mod feeds;
mod following;
mod lease_key;
pub(crate) mod messages;
mod monitor;
mod requests;
mod responses;
mod session;
mod settings_sync;
mod survey;
mod tombstones;
mod undecodable;
mod wildcards;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use wrs_storage::protocol::{ChannelKey, Input, Leadership, Output, QueueStats, Response, Size, Waiting};

use crate::base::allowance::next_iteration;
use crate::base::cursor::Cursor;
use crate::base::id::{ChannelId, NodeId, NodeSession, ShardId};
use crate::base::time::{Time, earlier};
use crate::broker::bus::control::ControlRequests;
use crate::broker::bus::interface::{
    ControlRequest, Notification, SourceId, SourceQuery, SourceRequest, SourceResponse, Tag,
};
use crate::broker::bus::{Bus, Timer};
use crate::broker::consumers::readers::Readers;
use crate::broker::consumers::webhooks::source::Sources;
use crate::model::feed::FeedKey;
use crate::model::storage::{Overview, StorageError};
use crate::peer_message::field::Tagged;
use crate::peer_message::storage::{StorageMessage, StorageNotice};
use crate::peer_message::{Live, Page, Ticket, Wanted};
use crate::telemetry::event::Event;
use backups::Backups;
use coordinator::Coordinator;
use engine::EngineRequests;
use following::Following;
use session::Session;
use settings_sync::SettingsSync;
use survey::Survey;
use undecodable::Undecodable;

use wildcards::FollowsAll;
pub(in crate::broker) use wildcards::ForWildcards;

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
    Settings(ChannelId),
    /// The inspection of unused channels with this id.
    Inspection(Ticket, ChannelId),
    Webhooks(SourceId, SourceRequest),
    Feed(FeedKey),
    Nobody,
}

#[derive(Clone, Debug)]
enum QueryFor {
    /// The description with this id.
    Sizes(Ticket, Vec<ChannelId>),
    /// With what it has asked for, until that is adapted to a closed stream.
    Reader(ChannelId, ChannelKey, Option<Wanted>),
    Webhooks(SourceId, ChannelKey, SourceQuery),
    Adapter(Tag, ChannelKey),
    Feed(FeedKey),
    /// Of a source that was found to be unused at this time.
    Expiry(ChannelId, Time),
    /// Whether messages of the deleted channel with this storage key wait for a feed.
    Tombstone(u64),
    /// With the queues that it asks about.
    Survey(Vec<ChannelId>),
    FollowAll,
    /// For this step of a wildcard's snapshot.
    Latest(u64, ChannelId),
}

/// A result that another part of the broker has to handle.
#[derive(Debug)]
pub(in crate::broker) enum Completion {
    Stored {
        channel: ChannelId,
        number: u64,
        result: Result<Cursor, StorageError>,
    },
    Page {
        channel: ChannelId,
        page: Box<Page>,
        counts: Option<QueueStats>,
    },
    Live {
        channel: ChannelId,
        live: Live,
    },
    /// The leader no longer sends the channel's messages to this shard.
    Unfollowed(ChannelId),
    ReadFailed(Ticket),
    Wildcards(ForWildcards),
    Sizes(Ticket, Vec<(ChannelId, Size)>),
    /// The result of [`Durable::close_if_empty`].
    Inspected {
        inspection: Ticket,
        channel: ChannelId,
        is_closed: bool,
    },
    Webhooks(SourceId, SourceResponse),
    /// The result of [`Durable::read_waiting`].
    Waiting {
        feed: FeedKey,
        sources: Vec<Waiting>,
        lag: u64,
    },
    /// The result of [`Durable::write_copied`].
    Copied {
        feed: FeedKey,
        is_written: bool,
    },
    /// The result of [`Durable::query_awaited`]. It is true if the partition is unavailable.
    Awaited {
        channel: ChannelId,
        asked: Time,
        is_awaited: bool,
    },
}

/// The durable channels of one shard.
#[derive(Debug, Default)]
pub(in crate::broker) struct Durable {
    session: Session<WriteFor, QueryFor>,
    engine: EngineRequests,
    /// On shard 0.
    coordinator: Coordinator,
    /// On the other shards.
    overview: Overview,
    /// `WRS_MAX_STORAGE`.
    bytes_max: u64,
    /// The numbers of the router's batches that the session has. The router repeats them in each epoch.
    batches: BTreeSet<u64>,
    /// How many requests each adapter's client has pending.
    requests: BTreeMap<Tag, usize>,
    /// The tickets of the pending takes.
    takes: BTreeSet<(Tag, u64)>,
    following: Following,
    follows_all: FollowsAll,
    recoveries: BTreeMap<u64, Tag>,
    backups: Backups,
    /// The rest of one output of the leader. It is empty between two inputs of the shard.
    responses: VecDeque<(Leadership, Response)>,
    completions: VecDeque<Completion>,
    settings_sync: SettingsSync,
    survey: Survey,
    undecodable: Undecodable,
    timer: Option<Time>,
}

/// Whether a durable channel exists or has existed.
fn is_in_use(bus: &Bus) -> bool {
    !bus.router.durable.is_empty() || bus.catalogue.storage().is_in_use()
}

impl Durable {
    pub(in crate::broker) fn new(bytes_max: u64) -> Self {
        Durable { bytes_max, ..Durable::default() }
    }

    pub(in crate::broker) fn overview(&self) -> &Overview {
        if self.coordinator.is_started() { self.coordinator.overview() } else { &self.overview }
    }

    pub(in crate::broker) fn backups(&mut self) -> &mut Backups {
        &mut self.backups
    }

    /// On shard 0: whether the replica that this starting node has or needs does not vote yet.
    pub(in crate::broker) fn is_starting(&self, node: NodeId) -> bool {
        self.coordinator.is_starting(node.0)
    }

    /// A response is handled only after the completions of the earlier ones. Otherwise a live message that nobody wants could
    /// cancel the following that a later page has started.
    pub(in crate::broker) fn next_completion(&mut self, bus: &mut Bus) -> Option<Completion> {
        while self.completions.is_empty() {
            let (leadership, response) = self.responses.pop_front()?;
            self.on_response(bus, leadership, response);
        }
        self.completions.pop_front()
    }

    fn wake_at(&mut self, bus: &mut Bus, at: Time) {
        let at = earlier(self.timer, Some(at));
        if at != self.timer {
            bus.set_timer(&mut self.timer, Timer::Storage, at);
        }
    }

    /// The catalogue, the members or the lease have changed.
    pub(in crate::broker) fn on_control_change(&mut self, bus: &mut Bus) {
        if is_in_use(bus) {
            self.coordinator.check_readiness(bus);
            self.wake_at(bus, bus.now);
        }
    }

    /// A channel's settings have changed.
    pub(in crate::broker) fn on_updated(&mut self, bus: &Bus, channel: ChannelId) {
        if bus.router.is_durable(channel) {
            self.settings_sync.add(channel);
        }
    }

    pub(in crate::broker) fn on_namespaces_changed(&mut self, bus: &mut Bus) {
        self.settings_sync.restart();
        self.on_control_change(bus);
    }

    /// The live nodes have changed. The storage thread must know a new node before its first request.
    pub(in crate::broker) fn on_epoch(&mut self, bus: &mut Bus) {
        self.coordinator.check_readiness(bus);
        if !is_in_use(bus) {
            return;
        }
        if bus.is_first_shard() {
            self.coordinator.update_view(bus, self.bytes_max);
            self.coordinator.on_epoch_opened(bus, self.bytes_max);
        }
        self.follow_leader(bus);
        if bus.common.quotas.limits_storage() {
            // The last node may have been upgraded.
            self.settings_sync.restart();
        }
        // The last node may have been upgraded while takes were waiting.
        if !self.takes.is_empty() {
            self.session.offer_lease_key(bus);
        }
        self.wake_at(bus, bus.now);
    }

    fn follow_leader(&mut self, bus: &mut Bus) {
        let leader = self.overview().leadership(bus.members());
        if leader != self.session.leader() {
            self.following.interrupt();
            self.interrupt_following_all();
            self.session.set_leader(bus, leader);
            self.wake_at(bus, bus.now);
        }
    }

    pub(in crate::broker) fn on_timer(
        &mut self,
        bus: &mut Bus,
        control: &mut ControlRequests,
        readers: &Readers,
        sources: &Sources,
    ) {
        self.timer = None;
        self.log_undecodable(bus);
        self.session.key_offers().propose_record(bus, control);
        let is_coordinating = bus.is_first_shard() && is_in_use(bus);
        if is_coordinating {
            self.coordinator.update_view(bus, self.bytes_max);
            self.coordinator.check_thread(bus, self.bytes_max);
            self.coordinator.propose(bus, control);
            for step in self.coordinator.next_deletions(bus) {
                self.purge(bus, step);
            }
            for (id, key, operation) in self.settings_sync.step(bus, self.coordinator.overview().local.leadership) {
                self.write_newer(bus, key, operation, WriteFor::Settings(id));
            }
            for (ticket, request, channels) in self.survey.step(bus, &self.coordinator.overview().local) {
                self.query(bus, ticket, request, QueryFor::Survey(channels));
            }
        }
        for purpose in self.session.expire_writes(bus.now) {
            match purpose {
                WriteFor::Webhooks(source, request) if sources.is_current(source) => {
                    self.webhook_request(bus, source, request)
                }
                purpose => self.finish_write(bus, purpose, Err(StorageError::Unavailable)),
            }
        }
        // Established subscribers, webhooks and feeds wait for as long as it takes.
        let persists = |ticket, purpose: &QueryFor| match *purpose {
            QueryFor::Reader(..) => readers.is_for_subscribers(Ticket(ticket)),
            QueryFor::Feed(_) | QueryFor::FollowAll => true,
            QueryFor::Expiry(..)
            | QueryFor::Tombstone(_)
            | QueryFor::Adapter(..)
            | QueryFor::Survey(_)
            | QueryFor::Latest(..)
            | QueryFor::Sizes(..)
            | QueryFor::Webhooks(.., SourceQuery::Extent { .. }) => false,
            QueryFor::Webhooks(source, ..) => sources.is_current(source),
        };
        for (ticket, purpose) in self.session.expire_queries(bus.now, persists) {
            self.fail_query(bus, ticket, purpose);
        }
        let channels = std::iter::from_fn(|| self.following.next_interrupted()).take(RESTARTS_PER_ITERATION);
        self.completions.extend(channels.map(Completion::Unfollowed));
        if self.following.has_interrupted() || self.settings_sync.has_work() {
            self.wake_at(bus, next_iteration(bus.now));
        } else if is_coordinating || self.session.is_waiting() {
            self.wake_at(bus, bus.now + CHECK_INTERVAL);
        }
    }

    /// A proposal of the coordinator has ended. One that has failed is repeated at the next check.
    pub(in crate::broker) fn on_settled(&mut self, bus: &mut Bus, has_succeeded: bool) {
        self.coordinator.on_settled();
        if has_succeeded {
            self.on_control_change(bus);
        }
    }

    pub(in crate::broker) fn on_lease_key_unrecorded(&mut self, bus: &mut Bus) {
        self.session.key_offers().on_record_failed();
        self.wake_at(bus, bus.now + CHECK_INTERVAL);
    }

    /// Counts and logs a storage message that is dropped because it cannot be decoded.
    fn drop_undecodable(&mut self, bus: &mut Bus, reason: String) {
        self.undecodable.add(bus, reason);
        self.log_undecodable(bus);
    }

    fn log_undecodable(&mut self, bus: &mut Bus) {
        if let Some(at) = self.undecodable.log(bus) {
            self.wake_at(bus, at);
        }
    }

    /// The node was evicted.
    pub(in crate::broker) fn reset(&mut self) {
        self.session.reset();
        self.coordinator.reset();
        self.settings_sync = SettingsSync::default();
        self.survey = Survey::default();
        self.batches.clear();
        self.requests.clear();
        self.takes.clear();
        self.following = Following::default();
        self.follows_all = FollowsAll::No;
    }

    /// Handles a message from the node `from`, which may be this one.
    pub(in crate::broker) fn on_message(&mut self, bus: &mut Bus, from: NodeSession, message: StorageMessage) {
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
                self.backups.on_start(bus, ticket, is_in_use(bus), self.coordinator.is_started())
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
                self.responses.extend(responses.into_iter().map(|it| (leadership, it)))
            }
            Output::Peer { session, message } => {
                messages::send_input(bus, NodeSession(session), &Input::Peer { session: bus.life().0, message })
            }
            Output::UrgentPeer { session, message } => messages::send_input_urgently(
                bus,
                NodeSession(session),
                &Input::Peer { session: bus.life().0, message },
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
            Output::Ready { node } => self.coordinator.on_ready(node),
            Output::Fatal(why) => bus.request_control(ControlRequest::StorageFailed(why)),
        }
    }
}
