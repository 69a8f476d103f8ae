//! What all parts of the broker share: the router, the catalogue of channels, timers, and the queues of events and deferred work.
//!
//! Each part gets them as a `Bus`. Long work runs as a *pass* of bounded *steps*, so that it cannot block the event loop.
//! *Siblings* are the other shards of this node, and the *engine* is the Redis store that stateless servers share.

pub(crate) mod calls;
pub(super) mod control;
pub(crate) mod delivery;
pub(super) mod durable_namespaces;
pub(super) mod entrance;
mod entries;
pub(super) mod fences;
pub(crate) mod interface;
pub(super) mod lingering;
pub(crate) mod outcomes;
pub(super) mod pacing;
mod peers;
pub(super) mod quota_state;
pub(super) mod relays;
pub(super) mod reservations;
pub(super) mod retired;
pub(super) mod shard_lists;
pub(super) mod uncounted;
pub(super) mod withdrawals;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use self::outcomes::CreateError;
use super::history::event::StoreEvent;
use super::router::authority::Authority;
use super::router::membership::Membership;
use super::router::owner::OwnerState;
use super::router::table::SlotIndex;
use super::router::{Router, Sender};
use crate::auth::tokens::ScopedTokenId;
use crate::base::allowance::{scaled, step_size};
use crate::base::boxed_map::BoxedMap;
use crate::base::id::{ChannelId, ClientId, ConnId, NodeSession, ShardId};
use crate::base::time::Time;
use crate::base::timers::Timers;
use crate::context::{Cx, Env};
use crate::effect::{Actions, Effect};
use crate::model::catalogue::Catalogue;
use crate::model::channel::Retention;
use crate::model::leases::Leases;
use crate::model::members::Members;
use crate::model::revocations::EngineRevocations;
use crate::peer_message::field::LIST_MAX;
use crate::peer_message::{AssignedBatch, Ticket};
use crate::redis::{Content, Request};
use crate::settings::Config;
use crate::telemetry::event::Event;
use crate::telemetry::metrics::{Limit, Metrics};
use crate::users::authenticator::Current;
use crate::webhook::HookId;
use interface::{
    AdapterId, BrokerEvent, ControlRequest, DEFINE, DELETE, Description, Key, Notification, RECHECK, ShardAddr, Sink,
    Tag,
};
use quota_state::Quotas;

/// The most events for which the queue keeps memory while it is empty.
const IDLE_CAPACITY: usize = 256;
/// With this divisor, an urgent step is as large as eight ordinary ones on a server, and as one with the simulators' small `list_chunk`.
const CHUNK_PER_URGENT_STEP: usize = 32;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Timer {
    /// The idle timeout of a channel.
    Channel(ChannelId),
    /// Channels that have timed out wait for their turn.
    Expiries,
    Fencing,
    /// Publish-only clients keep a named channel from expiring.
    PublisherReport(ChannelId),
    Openings,
    EntryUpdates,
    Definitions,
    UnusedChannels,
    Token(ChannelId, ScopedTokenId),
    Store(StoreTimer),
    /// The JWT of a connection expires.
    User(ConnId),
    Keys,
    Rights,
    Rechecks,
    /// The next step of the work that follows a membership change, an eviction or the deletion of all channels.
    Steps,
    Webhook(ChannelId, HookId),
    EphemeralChannels,
    Occupancy,
    Presence,
    UsageReport,
    Imports,
    BridgeWait,
    Recounts,
    NamespaceCheck,
    Conversions,
    Copies,
    MessageRates,
    Feeds,
    Flush,
    Wildcards,
    Lingering,
    Releases,
    RecentKeys,
    KeyRounds,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum StoreTimer {
    /// Something in a history expires.
    Retention(ChannelId),
    Handover,
    Pages,
    Partition,
    /// The end of the iteration, at which its appends are sent to the partition.
    Writes,
}

/// Work that runs once all earlier events have been handled.
#[derive(Debug)]
pub(super) enum Deferred {
    /// A `LinkMessage::Deliver` that has admitted some of its recipients.
    Deliver {
        channel: ChannelId,
        from: ClientId,
        to: ShardAddr,
        assigned: Box<AssignedBatch>,
    },
    /// Publish this many pub-sub messages, whose receipt has been written.
    Publish(Sender, Bytes, usize),
    /// Handle the events of the history store.
    StoreEvents,
    /// Acknowledge the change with this number to shard 0.
    Acknowledge(u64),
    /// Send the questions for the backend to shard 0.
    AskBackend,
    Report(Box<Event>),
    /// A step of one of the broker's own operations has this result.
    StepDone(Tag, Box<Notification>),
    UnfollowIfIdle(ChannelId),
    /// Send the proposals and the outcomes that [`control::ControlRequests`] has collected.
    Proposals,
    /// When these channels were last used, as far as the cluster knew at the first time.
    Expire(Time, Vec<(ChannelId, Time)>),
    /// All shards were asked whether these channels are unused. See `channels/fencing`.
    Fenced(Vec<fences::Fenced>),
    /// The statistics query of this inspection of unused channels is complete.
    Inspected(Ticket, Box<Description>),
    /// Tell shard 0 about a connection that counts towards `WRS_MAX_CLIENTS_PER_USER`.
    UserJoined(Arc<str>, ConnId),
    UserLeft(Arc<str>, ConnId),
    /// The clients are gone after the node's eviction with this number.
    Reset(u64),
}

/// A client that the subscription table cannot deliver to, because its sink is an adapter or it only publishes. A client whose refused
/// messages must be reported to its adapter is a `Recipient` too.
#[derive(Clone, Copy, Debug)]
pub(super) struct Recipient {
    pub(super) adapter: AdapterId,
    pub(super) sink: Sink,
    /// The channel, if this is one of many subscriptions of its client.
    pub(super) added_to: Option<ChannelId>,
}

/// The state behind a [`Bus`], apart from the router and the catalogue.
#[derive(Debug, Default)]
pub(super) struct Common {
    timers: Timers<Timer>,
    events: VecDeque<BrokerEvent>,
    deferred: VecDeque<Deferred>,
    store_events: VecDeque<StoreEvent>,
    last_client: u64,
    last_ticket: u64,
    lingering: lingering::Lingering,
    /// Whether channels may exist that are not in the catalogue.
    allows_ephemeral: bool,
    pub(super) recipients: BTreeMap<Key, Recipient>,
    /// How many messages of a client were refused, while that decides whether its idempotency key is recorded.
    pub(super) refusal_counts: BTreeMap<Key, usize>,
    /// On shard 0: the nodes that know all channels on which this node has subscribers.
    pub(super) known_nodes: BTreeSet<NodeSession>,
    /// At a directory: the channels that other nodes must be notified of, and whether their count has changed.
    pub(super) unreported: BoxedMap<ChannelId, bool>,
    pub(super) report_timer: Option<Time>,
    pub(super) quotas: Quotas,
    pub(super) fences: fences::Fences,
    pub(super) uncounted: uncounted::Uncounted,
    pub(super) durable_namespaces: durable_namespaces::DurableNamespaces,
    /// The round trip to the farthest node, in units of 10 ms.
    pub(super) distance: usize,
    pub(super) entrance: entrance::Entrance,
    pub(super) departure_window: pacing::BatchWindow,
    pub(super) withdrawals: withdrawals::Withdrawals,
    /// The flow control credit that this shard owes the link to Redis for messages about presence and occupancy.
    pub(super) uncredited_rows: usize,
    pub(super) engine_revocations: EngineRevocations,
    /// See [`Current::lacks_definitions`].
    pub(super) lacks_definitions: bool,
    /// `WRS_ESCAPES`.
    pub(super) allows_escapes: bool,
    /// Until this time, a timeout in opening a channel means that the engine is overloaded, and not that it is unavailable.
    pub(super) engine_works_until: Time,
    pub(super) leases: Leases,
    pub(super) leased_namespaces: relays::LeasedNamespaces,
    /// What the link to Redis must get before any other request of this shard.
    pub(super) first_engine_request: Option<Box<Content>>,
    /// Whether the node has left its cluster for good.
    pub(super) has_left: bool,
    /// When the last node that has left the cluster has closed its clients, or will have. It is zero if none has left.
    pub(super) last_departure: Time,
}

impl Common {
    pub(super) fn new(allows_ephemeral: bool) -> Self {
        Common { allows_ephemeral, ..Common::default() }
    }

    /// The rule for a channel's name that has an escape. It needs the setting, because an application that does not escape its ids would
    /// give the messages of `sam!2024` to `sam 24`.
    pub(super) fn check_escapes(&self) -> Result<(), CreateError> {
        if self.allows_escapes { Ok(()) } else { Err(CreateError::EscapesDisabled) }
    }

    /// The group of tasks that stands for a user. Without escapes, it is the id itself.
    pub(super) fn group_of_user(&self, user: &str) -> String {
        if self.allows_escapes { crate::base::name::escape(user).to_string() } else { user.to_owned() }
    }

    pub(super) fn allow_ephemeral(&mut self) {
        self.allows_ephemeral = true;
    }

    pub(super) fn allows_ephemeral(&self) -> bool {
        self.allows_ephemeral
    }

    #[inline]
    pub(super) fn is_idle(&self) -> bool {
        self.events.is_empty() && self.deferred.is_empty()
    }

    pub(super) fn next_event(&mut self) -> Option<BrokerEvent> {
        let event = self.events.pop_front();
        if self.events.is_empty() && self.events.capacity() > IDLE_CAPACITY {
            self.events = VecDeque::new();
        }
        event
    }

    pub(super) fn next_deferred(&mut self) -> Option<Deferred> {
        self.deferred.pop_front()
    }

    pub(super) fn defer(&mut self, step: Deferred) {
        self.deferred.push_back(step);
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.timers.first()
    }

    pub(super) fn next_timer(&mut self, now: Time) -> Option<Timer> {
        self.timers.pop_due(now)
    }

    pub(super) fn set_timer(&mut self, slot: &mut Option<Time>, timer: Timer, at: Option<Time>) {
        self.timers.set(slot, timer, at);
    }
}

/// The context that the broker lends to its parts.
pub(super) struct Bus<'a> {
    pub(super) now: Time,
    pub(super) config: &'a Config,
    pub(super) env: &'a mut Env,
    pub(super) out: &'a mut Actions,
    pub(super) router: &'a mut Router,
    pub(super) catalogue: &'a Catalogue,
    pub(super) common: &'a mut Common,
}

impl<'a> Bus<'a> {
    pub(super) fn current(&self) -> Current<'_> {
        Current {
            now: self.now,
            millis: self.millis(),
            catalogue: self.catalogue,
            engine: &self.common.engine_revocations,
            lacks_definitions: self.common.lacks_definitions,
            allows_escapes: self.common.allows_escapes,
        }
    }

    /// The nodes that use the engine.
    pub(super) fn leases(&self) -> &Leases {
        &self.common.leases
    }

    pub(super) fn send_to_engine(&mut self, content: Content) {
        if let Some(first) = self.common.first_engine_request.take() {
            self.out.emit(Effect::Engine(Request::new(self.shard(), *first)));
        }
        let request = Request::new(self.shard(), content);
        self.out.emit(Effect::Engine(request));
    }

    pub(super) fn emit(&mut self, event: BrokerEvent) {
        self.common.events.push_back(event);
    }

    pub(super) fn notify(&mut self, tag: Tag, notification: Notification) {
        match tag.adapter {
            DEFINE | DELETE | RECHECK => self.defer(Deferred::StepDone(tag, Box::new(notification))),
            _ => self.emit(BrokerEvent::Notify(tag, notification)),
        }
    }

    pub(super) fn request_control(&mut self, request: ControlRequest) {
        self.emit(BrokerEvent::Control(request));
    }

    pub(super) fn defer(&mut self, step: Deferred) {
        self.common.deferred.push_back(step);
    }

    pub(super) fn report_store(&mut self, event: StoreEvent) {
        if self.common.store_events.is_empty() && !matches!(self.common.deferred.back(), Some(Deferred::StoreEvents)) {
            self.defer(Deferred::StoreEvents);
        }
        self.common.store_events.push_back(event);
    }

    pub(super) fn next_store_event(&mut self) -> Option<StoreEvent> {
        let event = self.common.store_events.pop_front();
        if event.is_none() && self.common.store_events.capacity() > IDLE_CAPACITY {
            self.common.store_events = VecDeque::new();
        }
        event
    }

    pub(super) fn set_timer(&mut self, slot: &mut Option<Time>, timer: Timer, at: Option<Time>) {
        self.common.set_timer(slot, timer, at);
    }

    pub(super) fn report(&mut self, event: Event) {
        self.out.log(event);
    }

    pub(super) fn limit_reached(&mut self, limit: Limit) {
        Cx { now: self.now, config: self.config, env: self.env, out: self.out }
            .limit_reached(&mut self.router.metrics, limit);
    }

    pub(super) fn metrics(&mut self) -> &mut Metrics {
        &mut self.router.metrics
    }

    /// The Unix time in milliseconds, or 0 if the host does not report it.
    pub(super) fn millis(&self) -> u64 {
        self.router.encoder.millis()
    }

    pub(super) fn membership(&self) -> &Membership {
        &self.router.membership
    }

    pub(super) fn authority(&self) -> &Authority {
        &self.router.authority
    }

    /// The last time at which this node refused all clients because it had no lease, or zero.
    pub(super) fn last_outage(&self) -> Time {
        self.authority().last_outage(self.now, self.config.self_eviction_delay())
    }

    pub(super) fn members(&self) -> &Members {
        self.membership().members()
    }

    /// The node's current session.
    pub(super) fn node_session(&self) -> NodeSession {
        self.membership().node_session()
    }

    pub(super) fn shard(&self) -> ShardId {
        self.membership().shard()
    }

    pub(super) fn is_first_shard(&self) -> bool {
        self.membership().is_first_shard()
    }

    pub(super) fn shards(&self) -> u16 {
        self.config.shards.max(1)
    }

    /// The items in one step of a pass over channels or subscriptions.
    pub(super) fn step_size(&self) -> usize {
        step_size(self.config.list_chunk)
    }

    /// The items in one step of a pass for which all histories wait. A busy shard has long iterations, so such a pass takes few.
    pub(super) fn urgent_step_size(&self) -> usize {
        self.step_size() * self.config.list_chunk.div_ceil(CHUNK_PER_URGENT_STEP).max(1)
    }

    /// The items in one step of a pass that nothing waits for. Messages wait for each of its steps, so those are short.
    pub(super) fn background_step_size(&self) -> usize {
        self.config.list_chunk.max(1)
    }

    /// The limit of a step or page, which the simulators shrink.
    pub(super) fn scaled(&self, limit: usize) -> usize {
        scaled(limit, self.config.list_chunk)
    }

    /// The length at which the lists of peer messages are split.
    pub(super) fn list_max(&self) -> usize {
        self.step_size().min(LIST_MAX)
    }

    /// How many histories a shard hands over at a time in a new epoch, and for how many it repeats its requests. All their messages pass
    /// through shard 0, so the node's total decides how long a client's message waits there. Messages on their way to a distant node wait
    /// in no inbox, so each unit of `distance` adds one more local window.
    pub(super) fn handover_window(&self) -> usize {
        self.local_handover_window() * (1 + self.common.distance)
    }

    /// The value of `handover_window` at a `distance` of 0.
    pub(super) fn local_handover_window(&self) -> usize {
        self.step_size().div_ceil(4 * usize::from(self.shards()))
    }

    /// Advances a pass over the subscription table by one step, and returns the slots of that step.
    pub(super) fn next_slots(&self, next: &mut SlotIndex) -> Range<SlotIndex> {
        let slots = *next..self.router.table.slot_count().min(*next + self.step_size());
        *next = slots.end;
        slots
    }

    pub(super) fn addr(&self) -> ShardAddr {
        (self.node_session(), self.shard())
    }

    pub(super) fn epoch(&self) -> u64 {
        self.membership().epoch()
    }

    /// Whether owners accept requests of the current epoch, and this shard may make its own.
    pub(super) fn is_epoch_open(&self) -> bool {
        self.authority().is_open(self.epoch()) && self.authority().knows_routes()
    }

    /// The owner's state of a channel, if this shard owns it. It is created if the shard has not adopted the channel yet.
    pub(super) fn owner_state(&mut self, channel: ChannelId) -> Option<&mut OwnerState> {
        let Router { owners, membership, .. } = &mut *self.router;
        match owners.entry(channel) {
            Entry::Occupied(owner) => Some(owner.into_mut()),
            Entry::Vacant(place) => (membership.is_owner(channel) && self.catalogue.get(channel).is_some())
                .then(|| place.insert(OwnerState::default())),
        }
    }

    /// Whether primaries serve in this epoch, or will as soon as there is a lease again.
    pub(super) fn is_current(&self, epoch: u64) -> bool {
        epoch == self.epoch() && self.authority().is_open_or_suspended(epoch)
    }

    /// Whether a message about replicas is older than this shard's last report about them.
    pub(super) fn is_stale(&self, epoch: u64) -> bool {
        epoch < self.authority().sealed()
    }

    /// Whether every member supports a protocol version.
    pub(super) fn all_support(&self, version: u8) -> bool {
        self.members().all_support(version)
    }

    /// See [`Common::check_escapes`].
    pub(super) fn check_escapes(&self) -> Result<(), CreateError> {
        self.common.check_escapes()
    }

    /// Whether a channel must become durable before its next receipt.
    #[inline]
    pub(super) fn is_conversion_due(&self, channel: ChannelId) -> bool {
        self.common.durable_namespaces.is_due(self.catalogue, channel)
    }

    pub(super) fn client(&self, key: Key) -> ClientId {
        ClientId { session: self.node_session(), shard: self.shard(), serial: key.0 }
    }

    pub(super) fn next_client(&mut self) -> ClientId {
        self.common.last_client += 1;
        self.client(Key(self.common.last_client))
    }

    pub(super) fn next_ticket(&mut self) -> Ticket {
        self.common.last_ticket += 1;
        Ticket(self.common.last_ticket)
    }

    pub(super) fn last_ticket(&self) -> Ticket {
        Ticket(self.common.last_ticket)
    }

    pub(super) fn retention(&self, channel: ChannelId) -> Option<Retention> {
        self.catalogue.get(channel)?.channel.history
    }
}
