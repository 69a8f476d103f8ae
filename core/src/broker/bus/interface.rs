//! The types that protocol adapters exchange with the broker: requests, their results, and events.
//!
//! A `Key` identifies a client or a request, and a `Tag` adds the adapter that gets its notifications. An *added* subscription is one of
//! many on a multiplexed connection. The *engine* is the Redis store that stateless servers (*relays*) share.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use wrs_storage::protocol::{QueueStats, Size};

use super::outcomes::{CreateError, DefineError, Defined, DeleteError, Opened, RecheckError, Report};
use crate::auth::backend_response::{BackendError, BackendResponses};
use crate::auth::grant::Grant;
use crate::auth::identity::TokenError;
use crate::auth::tokens::Permissions;
use crate::base::boxed_map::BoxedMap;
use crate::base::cursor::{Cursor, Gap, Resume, Since};
pub(crate) use crate::base::id::ShardAddr;
use crate::base::id::{ChannelId, ClientId, ConnId, NodeSession, ShardId};
use crate::broker::history::page::{StoredBatch, batches};
use crate::broker::history::page_share::PageShare;
use crate::broker::history::stream_end::resumes_at_end;
use crate::broker::router::Sender;
use crate::broker::router::table::{Receiver, SlotIndex};
use crate::client_memory::Charge;
use crate::codec::encoding::Encoding;
use crate::codec::frame;
use crate::codec::object::{self, Message};
use crate::model::catalogue::{Command, Outcome, Removal};
use crate::model::definition::DefinitionError;
use crate::model::name::ChannelName;
use crate::model::occupancy::OccupancyPage;
use crate::model::operator::{Operation, Refused, Standing};
use crate::model::presence::{PresenceChange, PresencePage};
use crate::model::refusal::PublishError;
use crate::model::storage::{StorageError, StorageResponse};
use crate::model::task_options::Repeat;
use crate::peer_message::ephemeral::{CacheMiss, EphemeralBroadcast, EphemeralUnicast};
use crate::peer_message::operator::OperatorMessage;
use crate::peer_message::relay::Responses;
use crate::peer_message::rights::RecheckCounts;
use crate::peer_message::{Activity, HookState, Page, RoomFor, Ticket};
use crate::telemetry::metrics::Metrics;
use crate::webhook::UrlResponse;

/// Identifies a protocol adapter. The broker only passes it back.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub(crate) struct AdapterId(pub(crate) u8);

// The broker's operations with several steps make the same requests as adapters. These ids return the results to them.
pub(in crate::broker) const DEFINE: AdapterId = AdapterId(200);
pub(in crate::broker) const DELETE: AdapterId = AdapterId(201);
pub(in crate::broker) const RECHECK: AdapterId = AdapterId(202);

/// Identifies a client or a pending request within its shard.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Key(pub(crate) u64);

impl Key {
    pub(crate) fn of(client: ClientId) -> Self {
        Key(client.serial)
    }
}

/// The recipient of a [`Notification`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Tag {
    pub(crate) adapter: AdapterId,
    pub(crate) key: Key,
}

/// The connection of all clients that have none. The router pauses them together under this id, which no host allocates.
pub(in crate::broker) const NO_CONNECTION: ConnId = ConnId { index: u32::MAX, generation: u32::MAX };

/// Where the messages of a client go.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Sink {
    /// The broker encodes them and writes them to the connection.
    Direct { conn: ConnId, encoding: Encoding },
    /// The adapter receives [`Notification::Messages`]. A connection that is given is paused when the client publishes too fast,
    /// and closed with the channel.
    Adapter(Option<ConnId>),
}

impl Sink {
    pub(crate) fn conn(self) -> Option<ConnId> {
        match self {
            Sink::Direct { conn, .. } => Some(conn),
            Sink::Adapter(conn) => conn,
        }
    }

    /// An entry of the subscription table that delivers to this sink.
    pub(in crate::broker) fn receiver(self) -> Receiver {
        let encoding = if let Sink::Direct { encoding, .. } = self { encoding } else { Encoding::Held };
        Receiver {
            conn: self.conn().unwrap_or(NO_CONNECTION),
            echo: false,
            encoding,
            is_admitted: false,
            position: None,
        }
    }

    /// The handle of a client that is subscribed to no channel of the catalogue. `label` appears as its channel in the log.
    pub(crate) fn detached(self, client: ClientId, label: ChannelId) -> Sender {
        let Receiver { conn, encoding, .. } = self.receiver();
        Sender { client, conn, channel: label, slot: SlotIndex::MAX, encoding }
    }
}

/// A request for a subscription. A client whose grant only allows publishing is admitted without one.
#[derive(Clone, Debug)]
pub(crate) struct Subscribe {
    pub(crate) grant: Grant,
    /// The address that the client counts towards.
    pub(crate) from: IpAddr,
    /// Whether the client receives its own messages.
    pub(crate) echo: bool,
    /// Whether it takes part in round-robin delivery.
    pub(crate) pull: bool,
    /// Where it starts, if the channel has a history.
    pub(crate) since: Since,
    /// Whether it leaves the round-robin queue after one message.
    pub(crate) once: bool,
}

/// How a subscription counts towards the limits on clients.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::broker) enum Role {
    /// A client, which counts towards the node's limits.
    Client,
    /// One of the subscriptions of a client that was admitted on its own. It only counts towards its channel's limit.
    Added,
}

/// A client that has passed all limits. Hand it to `Broker::activate` or `Broker::abandon` before the next event.
#[derive(Debug)]
#[must_use]
pub(crate) struct Admitted {
    pub(in crate::broker) client: ClientId,
    pub(in crate::broker) request: Subscribe,
    /// `None` for a client without a channel.
    pub(in crate::broker) slot: Option<SlotIndex>,
    /// The subscriber's position in the round-robin queue.
    pub(in crate::broker) position: Option<u64>,
    pub(in crate::broker) page: Option<Box<Page>>,
    pub(in crate::broker) translated: Option<Cursor>,
    pub(in crate::broker) role: Role,
}

impl Admitted {
    pub(crate) fn client(&self) -> ClientId {
        self.client
    }

    pub(crate) fn request(&self) -> &Subscribe {
        &self.request
    }

    /// On a channel with a history: the cursor before its first message, and how that relates to the one it asked for.
    pub(crate) fn start(&self) -> Option<(Cursor, Resume)> {
        self.page.as_ref().map(|page| (if self.resumes_at_end() { page.end } else { page.before }, page.resume))
    }

    /// If it starts with a reset: see [`Gap::translated`].
    pub(crate) fn translated(&self) -> Option<Cursor> {
        self.translated
    }

    /// Whether the client has asked to resume at the end of a closed stream.
    pub(crate) fn resumes_at_end(&self) -> bool {
        self.page.as_ref().is_some_and(|page| resumes_at_end(self.request.since, page))
    }
}

/// The result of asking for a subscription.
pub(crate) enum Subscribing {
    Admitted(Admitted),
    /// [`Notification::Admitted`] or [`Notification::Rejected`] follows.
    Pending(Key),
}

/// Why a client was not admitted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Rejection {
    NodeFull,
    ChannelFull,
    AddressFull,
    /// The channel's presence list has no room for another connection.
    PresenceFull,
    /// `WRS_CLIENT_MEMORY` has no room for its presence.
    MemoryExhausted,
    NoChannel,
    /// The client's token expired or was revoked while it waited.
    TokenEnded,
    /// The client's JWT expired while it waited.
    JwtExpired,
    JwtRevoked,
    UserBanned,
    /// The cluster cannot decide now.
    Unavailable,
    /// The subscription has timed out in the queue that paces new subscriptions (`entrance`).
    EntranceFull,
    /// The engine is unavailable, or the read of the first page has waited behind too many other requests.
    Engine(StorageError),
}

/// Messages that were published together.
#[derive(Clone, Debug)]
pub(crate) struct Batch {
    /// Unmasked WebSocket frames, which is how the broker stores and forwards messages. They may be annotated with metadata, so
    /// they must not be written to a client as they are.
    pub(crate) frames: Bytes,
    /// The cursor before its first message, if the channel has a history.
    pub(crate) before: Option<Cursor>,
    /// Milliseconds since 1970.
    pub(crate) time: u64,
    /// Whether the next event delivers the same batch to another client, so that an encoding is worth keeping.
    pub(crate) is_repeated: bool,
}

impl Batch {
    pub(crate) fn messages(&self) -> impl Iterator<Item = Message<'_>> {
        object::messages(&self.frames, self.before, self.time)
    }

    pub(crate) fn payloads(&self) -> impl Iterator<Item = &[u8]> {
        frame::own(&self.frames).map(|(_, payload)| payload)
    }
}

/// A page of the history for a subscriber that catches up.
#[derive(Clone, Debug)]
pub(crate) struct Replay {
    pub(crate) client: ClientId,
    pub(crate) channel: ChannelId,
    pub(crate) subscriber: Receiver,
    pub(crate) page: Box<Page>,
    /// Whether live messages follow. Otherwise the next page is read after `Broker::subscriber_flushed`.
    pub(crate) is_live: bool,
    /// The most that the next page can have.
    pub(crate) next_page: PageShare,
}

impl Replay {
    fn is_wanted(&self, from: ClientId) -> bool {
        self.subscriber.echo || from != self.client
    }

    /// The batches that the subscriber wants.
    pub(crate) fn batches(&self) -> impl Iterator<Item = StoredBatch> {
        batches(&self.page).filter(|batch| self.is_wanted(batch.from))
    }

    /// Whether the page has messages that the subscriber has published itself, and does not want echoed.
    pub(crate) fn skips_any(&self) -> bool {
        !self.page.batches.iter().all(|batch| self.is_wanted(batch.from))
    }
}

/// The messages that a group of long polls has waited for.
#[derive(Debug)]
pub(crate) struct NewMessages {
    pub(crate) before: Cursor,
    pub(crate) end: Cursor,
    /// The time and the frames of each batch.
    pub(crate) batches: Vec<(u64, Bytes)>,
    /// The cursor of the stream's end, if that follows the messages.
    pub(crate) closed: Option<Cursor>,
    /// If they follow a reset: see [`Gap::translated`].
    pub(crate) translated: Option<Cursor>,
    /// Counts the frames towards the memory limit.
    pub(in crate::broker) _charge: Charge,
}

/// The result of `Broker::describe`.
#[derive(Debug, Default)]
pub(crate) struct Description {
    pub(crate) channels: Vec<ChannelId>,
    /// The subscribers and the last activity of each channel.
    pub(crate) counts: Vec<Activity>,
    /// The end of each history.
    pub(crate) ends: BTreeMap<ChannelId, Cursor>,
    /// The channels whose stream is closed.
    pub(crate) closed: BTreeSet<ChannelId>,
    /// The tasks of each work queue.
    pub(crate) queues: BoxedMap<ChannelId, QueueStats>,
    /// What each history or work queue stores, if that is known.
    pub(crate) sizes: BoxedMap<ChannelId, Size>,
    /// The channels that are in the catalogue, but no longer in the store that decides whether they exist.
    pub(crate) absent: BTreeSet<ChannelId>,
}

/// A batch of changes of a channel's users.
#[derive(Debug)]
pub(crate) struct PresenceUpdate {
    pub(crate) channel: ChannelId,
    pub(crate) changes: Vec<PresenceChange>,
    /// The keys of the adapter's watchers that are up to date.
    pub(crate) recipients: Vec<Key>,
}

/// Why a wildcard subscription was refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum WildcardRefusal {
    TooManyPatterns,
    MemoryExhausted,
}

/// How a batch was published on this shard.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Publication {
    Connection(ConnId),
    /// By the subscription or the pending request with this key.
    Key(Key),
}

/// What has happened on a channel that a wildcard matches.
#[derive(Clone, Debug)]
pub(crate) enum MatchedContent {
    /// The publication is `None` if they were published on another shard.
    Messages(Option<Publication>, Batch),
    /// The channel's history is gone. It has an id if the channel has left the catalogue with it.
    Removed(Option<ChannelId>),
}

#[derive(Clone, Debug)]
pub(crate) struct MatchedItem {
    pub(crate) name: ChannelName,
    pub(crate) content: MatchedContent,
}

impl MatchedItem {
    /// Whether both are messages, or both are removals.
    pub(crate) fn shares_write_with(&self, next: &MatchedItem) -> bool {
        std::mem::discriminant(&self.content) == std::mem::discriminant(&next.content)
    }
}

/// Messages and removals for the subscribers of one pattern, in order.
#[derive(Debug)]
pub(crate) struct MatchedBatch {
    pub(crate) pattern: ChannelName,
    pub(crate) items: Arc<[MatchedItem]>,
    pub(crate) recipients: Vec<Key>,
}

/// What the broker reports about one wildcard subscription.
#[derive(Debug)]
pub(crate) enum WildcardEvent {
    /// After this and after `Gap`, a snapshot waits for `Broker::continue_snapshot`.
    Open,
    /// Messages before this may be missing.
    Gap,
    /// A part of the snapshot.
    Latest(Vec<(ChannelName, Batch)>),
    /// The snapshot waits for `Broker::continue_snapshot`.
    AwaitsRoom,
    Synced {
        is_truncated: bool,
    },
    /// The namespace has been reconfigured, so the subscription must end.
    Unsupported,
}

/// In place of a shard, marks the sender of an operator request as a relay whose response goes through the engine.
pub(crate) const VIA_ENGINE: ShardId = ShardId(u16::MAX);

/// What a recheck has found for one client, subscription or pending request.
#[derive(Debug)]
pub(crate) enum RightsChange {
    /// The holder continues with these rights.
    Kept(Permissions),
    /// The holder has lost the right to receive, or else to publish, and must end.
    Lost { is_receiver: bool },
    /// The backend has not responded, so it must end and try again.
    Unknown(BackendError),
}

/// The result of one part of a multicast.
#[derive(Debug)]
pub(crate) struct PartReceipt {
    /// The position at which the part was added.
    pub(crate) index: usize,
    /// The cursor after the message, and the number of subscribers.
    pub(crate) result: Result<(Cursor, u64), PublishError>,
}

/// What the broker reports about one client or request.
#[derive(Debug)]
pub(crate) enum Notification {
    Admitted(Admitted),
    Rejected(Rejection),
    /// The pending subscription is granted and now waits for the history.
    CatchingUp,
    Messages(Batch),
    /// Messages of an added subscription are missing.
    Gap(Gap),
    /// The scoped token of an added subscription has expired or was revoked.
    TokenEnded,
    /// A message of this client reached nobody.
    Refused(PublishError),
    /// A keyed batch was not stored. Publish its messages one by one, so that each gets its own result.
    BatchRefused,
    /// A batch is published. `cursor` follows its last message, if the channel has a history.
    Published {
        cursor: Option<Cursor>,
        clients: u64,
        repeat: Option<Repeat>,
    },
    /// The results of some parts of a multicast.
    Multicast(Vec<PartReceipt>),
    /// A page of a history, which may contain the end of a closed stream. See `stream_end::take_end`.
    /// The cursor is [`Gap::translated`].
    Page(Box<Page>, Option<Cursor>),
    NewMessages(Arc<NewMessages>, Resume),
    /// A proposed change is applied on every shard, or has failed.
    Changed(Outcome),
    /// The engine has not confirmed a revocation or a lift, but may have stored it.
    EngineUnconfirmed,
    /// The responses of other relays, or the engine's response to the erasure of a history.
    Relayed(Responses),
    /// The engine has not confirmed a change of a shared feed or a webhook.
    NotDefined(DefinitionError),
    /// The result of `Broker::open`.
    Opened(Result<Opened, CreateError>),
    /// The result of `Broker::define`.
    Defined(Box<Report<Defined, DefineError>>),
    /// The result of `Broker::delete`.
    Deleted(Result<(), DeleteError>),
    /// The result of `Broker::recheck`.
    Rechecked(Result<RecheckCounts, RecheckError>),
    /// The response to a `StorageRequest`. A read of a durable history can also fail with it.
    Storage(StorageResponse),
    /// The result of `Broker::recover_storage`.
    StorageRecovered(Result<(), String>),
    /// The progress of `Broker::start_backup`.
    Backup(wrs_storage::protocol::BackupEvent),
    Described(Description),
    Operated(Result<Box<Standing>, Refused>),
    Metrics(Box<Metrics>),
    Webhooks(Vec<HookState>),
    UrlResponse(Result<UrlResponse, String>),
    /// A token must be verified now: a load of the key set has ended or timed out, or a deferred verification has its turn.
    VerifyToken,
    /// The result of `Broker::ask_backend`. Authorize again under `Broker::use_responses`.
    BackendResponded(Arc<BackendResponses>),
    /// An added subscription was rechecked.
    RightsChanged(RightsChange),
    /// The result of `Broker::locate`: whether the channel has subscribers anywhere.
    Located(bool),
    /// A subscription to an ephemeral channel is confirmed.
    Subscribed(ChannelId),
    /// The presence channel with this name has no room for the client.
    PresenceFull(String),
    /// A watcher may start to call `Broker::next_presence_part`.
    PresenceReady,
    /// For all watchers of one adapter. The key of its tag means nothing.
    PresenceChanged(Box<PresenceUpdate>),
    PresencePage(PresencePage),
    Occupancy(OccupancyPage),
    /// Replaces `PresencePage` or `Occupancy` while the engine is unavailable.
    ListUnavailable,
    Wildcard(WildcardEvent),
    /// For several subscribers of one adapter.
    Matched(Box<MatchedBatch>),
    /// The messages of this key wait at this position of the wildcards' backlog, and the key may be gone when they are delivered.
    /// Call `Broker::set_matched_publisher` if it belongs to a connection.
    MatchedWaits(Key, u64),
}

/// A change of who uses an ephemeral channel. It is reported once in the cluster.
#[derive(Debug)]
pub(crate) enum OccupancyChange {
    Occupied,
    Vacated,
    UserAdded(String),
    UserRemoved(String),
}

/// An event about ephemeral channels that is not addressed to one client.
#[derive(Debug)]
pub(crate) enum EphemeralEvent {
    /// This shard has no subscribers on the channel any more.
    Released(ChannelId),
    Occupancy {
        namespace: Arc<str>,
        name: String,
        change: OccupancyChange,
    },
    /// Other shards may report the occupancy of this shard's channels from now on.
    OwnersChanged,
    /// An adapter's message to all shards with subscribers on the channel.
    Broadcast(ChannelId, EphemeralBroadcast),
    /// An adapter's message to this shard, and its sender.
    Unicast(ShardAddr, EphemeralUnicast),
    /// Close all connections of the user with this channel.
    TerminateUser(ChannelId),
    CacheMiss(CacheMiss),
}

/// What the broker or a sibling shard needs from the control plane.
#[derive(Debug)]
pub(crate) enum ControlRequest {
    Propose {
        from: ShardId,
        ticket: Ticket,
        command: Box<Command>,
    },
    /// A shard has applied all changes up to this number.
    Applied(ShardId, u64),
    Operate {
        from: ShardId,
        ticket: Ticket,
        operation: Operation,
    },
    Measure {
        from: ShardId,
        ticket: Ticket,
    },
    /// All histories have their copies in this epoch. 0 revokes that.
    Replicated(u64),
    /// Every shard has processed this many evictions of the node.
    EvictionsHandled(u64),
    SiblingAtLastBatch,
    SiblingDrained,
    /// A sibling has acknowledged a lease.
    SiblingResponded(ShardId),
    /// Nothing more is sent to a node that has left.
    DropLink(NodeSession),
    /// A heartbeat or a similar message, which must not wait behind other messages and may be lost.
    SendUrgently(NodeSession, Box<crate::peer_message::LinkMessage>),
    /// The operator's request to erase deleted data now, by its number on this node.
    Erase(u64),
    /// The storage's leader has reported its status.
    StorageReported,
    /// The files of the durable channels could not be synced.
    StorageFailed(String),
    /// The node cannot continue.
    Fail,
}

/// What the broker reports to the layers above it.
#[derive(Debug)]
pub(crate) enum BrokerEvent {
    Queue(ChannelId, QueueEvent),
    Notify(Tag, Notification),
    Replay(Replay),
    /// A connection that was paused for publishing too fast may be read again.
    Unthrottled(ConnId),
    /// The broker has notified the client on a connection that one of its messages reached nobody.
    MessageRefused(ConnId, PublishError),
    /// The connection's user exceeds `WRS_MAX_CLIENTS_PER_USER`, so it must be closed.
    UserLimit(ConnId),
    /// A subscriber has missed messages, and its encoding cannot say so.
    Gap(ConnId),
    /// A subscriber has been given every message of a closed stream, and receives nothing more. `end` is the end's cursor.
    StreamEnded {
        conn: ConnId,
        subscriber: Key,
        end: Cursor,
    },
    /// The scoped token that a connection uses has expired or was revoked.
    TokenEnded(ConnId),
    /// The JWT that a connection uses has expired or was revoked.
    IdentityEnded(ConnId, TokenError),
    /// A connection's own client or pending request was rechecked.
    RightsChanged(ConnId, RightsChange),
    /// The namespaces were reloaded since this connection got its JWT. Call `Broker::review_right` for what it uses.
    RulesChanged(ConnId),
    /// All connections that a revocation ends have been reported. Call `Broker::end_revocation` once they are closed.
    RevocationReported,
    /// A channel no longer exists. `conns` are the connections of its clients.
    ChannelRemoved {
        channel: ChannelId,
        name: Option<ChannelName>,
        why: Removal,
        conns: Vec<ConnId>,
    },
    /// A channel has new settings for presence. The subscribers on these connections must subscribe again.
    PresenceReconfigured(Vec<ConnId>),
    /// The node was evicted. All clients and requests must end.
    Evicted,
    /// The node lets its lease in the engine run out, so its clients must reconnect to another.
    ShardStalled,
    /// The node is out of file descriptors, so this shard must evict a batch of connections.
    MakeRoom(RoomFor),
    /// Another node has left the cluster.
    NodeEnded(NodeSession),
    Ephemeral(EphemeralEvent),
    /// An operator request that this shard must perform, or a response to its own, and the sender.
    Operator(ShardAddr, Box<OperatorMessage>),
    Control(ControlRequest),
}

/// Work that a queue has for this shard.
#[derive(Debug)]
pub(crate) enum QueueEvent {
    /// The queue has dead letters that have not been reported. This is repeated until they are.
    Unreported,
    /// The queue's webhooks or its owner may have changed, or it was deleted.
    Webhooks,
    /// A shard asks for the state of its webhooks. Respond with `Broker::report_webhooks`.
    WebhookQuery(ShardAddr, crate::peer_message::Ticket),
}
