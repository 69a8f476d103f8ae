//! Presence, the list of users who are subscribed to a channel, for the channels of the catalogue.
//!
//! A subscription with a user is a *member* of its channel. A subscription whose protocol can show presence is a *watcher*. A shard
//! with either keeps a copy of the channel's [`MemberList`](member_list::MemberList), as it does for an ephemeral channel.
//!
//! A join or a leave costs one broadcast and a few map operations. Notifying the watchers costs more with each of them, so that runs
//! in batches through a [`Scheduler`].
//!
//! The other members are on the shards of this cluster, or for a shared channel in Redis (the *engine*), as one *row* each. Only `peers`
//! knows which.
//!
//! With `presenceState`, a member also has a state. Its own shard merges its updates (`own_states`), and every shard keeps a copy
//! (`states`).

mod channel;
pub(super) mod member_list;
mod own;
mod own_states;
mod peers;
mod queries;
mod states;
mod users;
mod watchers;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use super::bus::interface::{AdapterId, Key, Notification, Rejection, Role, ShardAddr, Subscribe, Tag};
use super::bus::retired::Retired;
use super::bus::{Bus, Timer};
use super::directory::look_up;
use super::router::Sender;
use crate::auth::identity::Identity;
use crate::base::id::{ChannelId, ClientId, ConnId, NodeSession};
use crate::base::scheduler::{Queued, STEP_INTERVAL, STEP_WORK, Scheduler, TASK_WORK_MIN};
use crate::base::time::{Time, earlier};
use crate::model::presence::{Attendee, Member};
use crate::model::presence_state::{MemberId, State, StateError, StateValue};
use crate::model::row_set::{RowPage, StoredRow};
use crate::peer_message::directory::Route;
use crate::peer_message::presence::{MembersRequest, MembersResponse, PresenceBroadcast, PresenceUnicast};
use crate::telemetry::metrics::Limit;
use channel::PresenceChannel;
use peers::{Peers, has_left_cluster};
use queries::Queries;

pub(crate) use super::bus::interface::PresenceUpdate;
pub(crate) use crate::model::presence::{PresenceChange, PresencePart};

/// How long a closed connection still counts for the watchers, so that a page reload causes no notification.
const LINGER: Duration = Duration::from_secs(3);
/// The work of a broadcast, per shard of this node.
const BROADCAST_WORK: usize = 16;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum StateTask {
    /// Broadcast the newest state of a member of this shard.
    Publish(Key),
    /// Send a batch of states to the watchers.
    Apply,
}

#[derive(Debug)]
enum Task {
    /// Apply a batch of changes to a channel's list.
    Apply(ChannelId),
    /// Remove the members on nodes that have left.
    EndNodes(ChannelId),
    /// Free the list of a channel that has no subscribers here any more.
    Free(Box<PresenceChannel>),
    State(ChannelId, StateTask),
}

impl Queued for Task {
    fn queue(&self) -> usize {
        match self {
            Task::Apply(_) => 0,
            Task::EndNodes(_) => 1,
            Task::Free(_) => 2,
            Task::State(..) => 3,
        }
    }
}

/// The user after which a page starts, and its size.
type PageWanted = (Option<String>, usize);

/// The presence state of one shard.
#[derive(Debug, Default)]
pub(super) struct Presence {
    channels: BTreeMap<ChannelId, Box<PresenceChannel>>,
    /// Closed connections, in the order of the times at which they stop lingering.
    lingering: VecDeque<(Time, ChannelId, ClientId)>,
    /// The tasks that wait for the end of an interval. Each member and each channel has at most one.
    delayed: BTreeSet<(Time, ChannelId, StateTask)>,
    /// The tasks that would notify watchers, postponed until the node has renewed its lease in the engine or rechecked its subscriptions.
    /// Each channel has at most two.
    withheld: Vec<Task>,
    queries: Queries,
    /// The queries that wait for their channel's route, by key and adapter. `None` once cancelled.
    unrouted: BTreeMap<(Key, u8), Option<PageWanted>>,
    /// Whether a node has ended since the lists were last cleaned.
    has_ended_members: bool,
    scheduler: Scheduler<Task>,
    timer: Option<Time>,
}

fn has_presence(bus: &Bus, channel: ChannelId) -> bool {
    bus.catalogue.is(channel, |channel| channel.presence)
}

/// The user as which a subscription counts on a channel with presence. Polls and publishers do not count.
#[inline]
pub(super) fn identity_of(request: &Subscribe) -> Option<&Arc<Identity>> {
    request.grant.identity().filter(|_| request.grant.permissions().receive && !request.once)
}

pub(super) fn attendee(identity: &Identity) -> Attendee {
    let info = Some(identity.info().to_string()).filter(|info| info != "null");
    Attendee { member: Arc::new(Member { user: identity.user().to_string(), info }), issued: identity.issued() }
}

impl Presence {
    /// Rejects a subscription for which its channel's presence has no room, and returns the key of that notification. An added
    /// subscription without a user needs room only if it is the first on this shard, because it may become a watcher.
    #[inline]
    pub(super) fn reject_if_full(
        &self,
        bus: &mut Bus,
        adapter: AdapterId,
        request: &Subscribe,
        role: Role,
    ) -> Option<Key> {
        let (channel, is_member) = (request.grant.channel(), identity_of(request).is_some());
        if !(is_member || role == Role::Added) || !has_presence(bus, channel) {
            return None;
        }
        let known = self.channels.get(&channel);
        let rejection = if is_member && known.is_some_and(|channel| channel.is_full()) {
            Rejection::PresenceFull
        } else if !is_member && known.is_some() || bus.env.memory.has_room_for_subscriptions(0) {
            return None;
        } else {
            bus.limit_reached(Limit::ClientMemory);
            Rejection::MemoryExhausted
        };
        let key = Key::of(bus.next_client());
        bus.notify(Tag { adapter, key }, Notification::Rejected(rejection));
        Some(key)
    }

    /// The state of a channel with presence on which `sender` is subscribed. It is created if necessary.
    fn open(&mut self, bus: &mut Bus, sender: &Sender) -> Option<&mut PresenceChannel> {
        let id = sender.channel;
        let is_subscribed =
            || bus.router.table.get(id).is_some_and(|entry| entry.receivers.contains_key(&sender.client.serial));
        if !has_presence(bus, id) || !is_subscribed() {
            return None;
        }
        Some(self.channels.entry(id).or_insert_with(|| Box::new(PresenceChannel::open(bus, id))))
    }

    /// Makes a subscription a member, or replaces its data.
    pub(super) fn join(&mut self, bus: &mut Bus, sender: &Sender, identity: &Identity) {
        let Some(channel) = self.open(bus, sender) else { return };
        channel.join_here(bus, sender.client, attendee(identity));
        self.schedule(bus, sender.channel);
    }

    /// The data of a subscription of this shard, if it is a member.
    pub(super) fn own_member(&self, channel: ChannelId, key: Key) -> Option<&Attendee> {
        self.channels.get(&channel)?.own_member(key)
    }

    pub(super) fn watch(&mut self, bus: &mut Bus, tag: Tag, sender: &Sender) {
        if let Some(channel) = self.open(bus, sender) {
            channel.watch(bus, Key::of(sender.client), tag);
        }
    }

    pub(super) fn next_part(&mut self, sender: &Sender) -> Option<PresencePart> {
        self.channels.get_mut(&sender.channel)?.next_part(Key::of(sender.client))
    }

    pub(super) fn pause(&mut self, sender: &Sender) -> bool {
        self.channels.get_mut(&sender.channel).is_some_and(|channel| channel.pause(Key::of(sender.client)))
    }

    pub(super) fn member_id(&self, channel: ChannelId, key: Key) -> Option<MemberId> {
        Some(self.channels.get(&channel)?.own_states()?.member_id(key))
    }

    pub(super) fn has_state(&self, channel: ChannelId, key: Key) -> bool {
        self.channels.get(&channel).and_then(|channel| channel.own_states()).is_some_and(|states| states.has_state(key))
    }

    /// Replaces the state of a member of this shard. The connection `source` is paused while a peer's window is full.
    pub(super) fn set_state(
        &mut self,
        bus: &mut Bus,
        id: ChannelId,
        key: Key,
        value: StateValue,
        source: Option<ConnId>,
    ) -> Result<(), StateError> {
        let channel = self.channels.get_mut(&id).ok_or(StateError::NotSubscribed)?;
        if let Some(at) = channel.set_state(bus, key, value, source)? {
            self.run_at(bus, at, id, StateTask::Publish(key));
            self.set_timer(bus);
        }
        Ok(())
    }

    /// A subscription ends. Call this before the shard withdraws its interest.
    #[inline]
    pub(super) fn unsubscribe(&mut self, bus: &mut Bus, sender: &Sender) {
        if !self.channels.is_empty() {
            self.remove_subscription(bus, sender);
        }
    }

    fn remove_subscription(&mut self, bus: &mut Bus, sender: &Sender) {
        let Some(channel) = self.channels.get_mut(&sender.channel) else { return };
        let was_member = channel.unsubscribe(bus, Key::of(sender.client));
        if channel.is_unused()
            && let Some(channel) = self.channels.remove(&sender.channel)
        {
            channel.close(bus, false);
            // After a mass disconnect, thousands of lists become unused at once.
            self.run_or_queue(bus, Task::Free(channel));
            self.set_timer(bus);
        }
        if was_member {
            self.on_broadcast(bus, sender.channel, sender.client, PresenceBroadcast::Left);
        }
    }

    /// [`Notification::PresencePage`] follows.
    pub(super) fn query(&mut self, bus: &mut Bus, tag: Tag, channel: ChannelId, after: Option<String>, limit: usize) {
        match Peers::of(bus, channel).shards_to_ask(bus, channel) {
            Some(sources) => self.queries.start(bus, tag, channel, after, limit, sources),
            None => {
                self.unrouted.insert((tag.key, tag.adapter.0), Some((after, limit)));
                look_up(bus, tag, channel);
            }
        }
    }

    /// The directory has responded to a lookup. Returns whether that was for a query.
    pub(super) fn on_route_found(&mut self, bus: &mut Bus, tag: Tag, channel: ChannelId, route: &Route) -> bool {
        let Some(query) = self.unrouted.remove(&(tag.key, tag.adapter.0)) else { return false };
        if let Some((after, limit)) = query {
            self.queries.start(bus, tag, channel, after, limit, Peers::of(bus, channel).shards_in_route(bus, route));
        }
        true
    }

    pub(super) fn cancel_query(&mut self, key: Key) {
        self.queries.cancel(key.0);
        for (_, query) in self.unrouted.range_mut((key, 0)..=(key, u8::MAX)) {
            *query = None;
        }
    }

    // Peer messages.

    pub(super) fn on_broadcast(&mut self, bus: &mut Bus, id: ChannelId, client: ClientId, message: PresenceBroadcast) {
        let Some(channel) = self.channels.get_mut(&id) else { return };
        match message {
            PresenceBroadcast::Joined(_) if has_left_cluster(bus, client.session) => {}
            PresenceBroadcast::Joined(attendee) => channel.on_joined(client, attendee),
            PresenceBroadcast::State(state) => channel.on_state(client, state),
            PresenceBroadcast::Left => {
                if channel.on_left(client) {
                    self.lingering.push_back((bus.now + LINGER, id, client));
                }
            }
        }
        self.schedule(bus, id);
    }

    pub(super) fn on_unicast(&mut self, bus: &mut Bus, from: ShardAddr, message: PresenceUnicast) {
        match message {
            PresenceUnicast::Request(request @ MembersRequest { id, channel, .. }) => {
                let response = match self.channels.get(&channel) {
                    Some(channel) => channel.respond(request),
                    None => {
                        PresenceUnicast::Response(MembersResponse { id, channel, members: Vec::new(), more: false })
                    }
                };
                bus.unicast(None, from, response);
            }
            PresenceUnicast::Response(response) => self.on_response(bus, from, response, Vec::new()),
            PresenceUnicast::ResponseWithStates(response, states) => self.on_response(bus, from, response, states),
        }
    }

    fn on_response(&mut self, bus: &mut Bus, from: ShardAddr, response: MembersResponse, states: Vec<(u64, State)>) {
        if has_left_cluster(bus, from.0) {
            return;
        }
        let id = response.channel;
        match self.channels.get_mut(&id).filter(|channel| channel.sync_id() == response.id) {
            Some(channel) => {
                channel.on_sync_response(bus, from, response, states);
                self.schedule(bus, id);
            }
            None => self.queries.on_response(bus, from, response, states),
        }
    }

    // The engine.

    /// Applies member rows from the engine, unless `sync_id` belongs to an earlier list of the channel.
    pub(super) fn on_rows(
        &mut self,
        bus: &mut Bus,
        id: ChannelId,
        sync_id: u64,
        rows: &[StoredRow],
        is_complete: bool,
        link_bytes: usize,
    ) {
        let Some(channel) = self.channels.get_mut(&id).filter(|channel| channel.sync_id() == sync_id) else { return };
        channel.charge_for_link(link_bytes);
        let until = bus.now + LINGER;
        self.lingering.extend(channel.on_rows(bus, rows, is_complete).into_iter().map(|client| (until, id, client)));
        self.schedule(bus, id);
    }

    /// The node has renewed its lease, or has rechecked its subscriptions.
    pub(super) fn on_leases(&mut self, bus: &mut Bus) {
        for task in std::mem::take(&mut self.withheld) {
            self.scheduler.push(task);
        }
        self.set_timer(bus);
    }

    pub(super) fn on_page(&mut self, bus: &mut Bus, ticket: u64, page: Option<RowPage>) {
        self.queries.on_page(bus, ticket, page);
    }

    // Channels and nodes.

    pub(super) fn on_channel_removed(&mut self, bus: &mut Bus, id: ChannelId) {
        if let Some(channel) = self.channels.remove(&id) {
            channel.close(bus, true);
        }
    }

    /// Drops a channel's list. A shard that has already started a new one may have this shard's members in it, so they leave.
    pub(super) fn discard(&mut self, bus: &mut Bus, id: ChannelId) {
        let Some(channel) = self.channels.remove(&id) else { return };
        channel.close(bus, false);
        self.run_or_queue(bus, Task::Free(channel));
        self.set_timer(bus);
    }

    /// Nodes have left the cluster. Their members stay in the lists until [`Presence::remove_ended_members`].
    pub(super) fn on_nodes_ended(&mut self, bus: &mut Bus, ended: &[NodeSession]) {
        if !ended.is_empty() {
            self.queries.on_nodes_ended(bus, ended);
            self.has_ended_members = true;
        }
    }

    pub(super) fn remove_ended_members(&mut self, bus: &mut Bus) {
        if std::mem::take(&mut self.has_ended_members) {
            for channel in self.channels.keys() {
                self.scheduler.push(Task::EndNodes(*channel));
            }
            self.set_timer(bus);
        }
    }

    /// The state for the next node session.
    pub(super) fn successor(self, retired: &mut Retired) -> Self {
        retired.add_nested(self.channels, |(_, channel)| channel.connection_count());
        let unrouted = self.unrouted.into_keys().map(|lookup| (lookup, None)).collect();
        Presence { timer: self.timer, unrouted, ..Presence::default() }
    }

    // Scheduling.

    /// Applies a channel's pending changes now if the budget allows it, and otherwise in a later step.
    fn schedule(&mut self, bus: &mut Bus, id: ChannelId) {
        if self.channels.get_mut(&id).is_some_and(|channel| channel.schedule()) {
            self.run_or_queue(bus, Task::Apply(id));
        }
        self.schedule_states(bus, id);
        self.set_timer(bus);
    }

    fn schedule_states(&mut self, bus: &mut Bus, id: ChannelId) {
        if let Some(at) = self.channels.get_mut(&id).and_then(|channel| channel.schedule_states()) {
            self.run_at(bus, at, id, StateTask::Apply);
        }
    }

    fn run_at(&mut self, bus: &mut Bus, at: Time, id: ChannelId, task: StateTask) {
        match at > bus.now {
            true => _ = self.delayed.insert((at, id, task)),
            false => self.run_or_queue(bus, Task::State(id, task)),
        }
    }

    fn run_or_queue(&mut self, bus: &mut Bus, task: Task) {
        if self.scheduler.may_run(bus.now, &task) { self.run(bus, task) } else { self.scheduler.push(task) }
    }

    fn defer(&mut self, id: ChannelId) {
        if self.channels.get_mut(&id).is_some_and(|channel| channel.schedule()) {
            self.scheduler.push(Task::Apply(id));
        }
    }

    /// Brings the timer forward if there is earlier work.
    fn set_timer(&mut self, bus: &mut Bus) {
        let next_step = bus.now + STEP_INTERVAL;
        let waiting =
            earlier(self.lingering.front().map(|(until, ..)| *until), self.delayed.first().map(|(at, ..)| *at));
        let at = earlier(
            self.timer,
            if self.scheduler.len() > 0 { Some(next_step) } else { waiting.map(|at| at.max(next_step)) },
        );
        if at != self.timer {
            bus.set_timer(&mut self.timer, Timer::Presence, at);
        }
    }

    pub(super) fn on_timer(&mut self, bus: &mut Bus) {
        self.timer = None;
        for _ in 0..bus.scaled(STEP_WORK) {
            let Some((_, id, client)) = self.lingering.pop_front_if(|(until, ..)| *until <= bus.now) else { break };
            if let Some(channel) = self.channels.get_mut(&id) {
                channel.stop_lingering(client);
            }
            self.defer(id);
        }
        if self.lingering.is_empty() {
            self.lingering = VecDeque::new();
        }
        for _ in 0..bus.scaled(STEP_WORK) {
            let Some(&(_, id, task)) = self.delayed.first().filter(|(at, ..)| *at <= bus.now) else { break };
            self.delayed.pop_first();
            self.scheduler.push(Task::State(id, task));
        }
        self.scheduler.start_step(bus.now);
        while let Some(task) = self.scheduler.pop(bus.now) {
            self.run(bus, task);
        }
        self.set_timer(bus);
    }

    fn run(&mut self, bus: &mut Bus, task: Task) {
        let id = match task {
            Task::Apply(id) | Task::EndNodes(id) | Task::State(id, _) => id,
            Task::Free(channel) => return self.scheduler.spend(bus.now, channel.connection_count() + TASK_WORK_MIN),
        };
        let work = match (self.channels.get_mut(&id), task) {
            (None, _) | (_, Task::Free(_)) => 0,
            (Some(channel), task @ (Task::Apply(_) | Task::State(_, StateTask::Apply))) if channel.is_withheld(bus) => {
                self.withheld.push(task);
                0
            }
            (Some(channel), Task::Apply(_)) => {
                let (work, has_more) = channel.apply(bus);
                if has_more {
                    self.scheduler.push(Task::Apply(id));
                }
                work
            }
            (Some(channel), Task::EndNodes(_)) => {
                let work = channel.on_nodes_ended(bus);
                self.defer(id);
                work
            }
            (Some(channel), Task::State(_, StateTask::Publish(key))) => {
                channel.publish_state(bus, key);
                BROADCAST_WORK * usize::from(bus.shards())
            }
            (Some(channel), Task::State(_, StateTask::Apply)) => channel.apply_states(bus),
        };
        self.scheduler.spend(bus.now, work + TASK_WORK_MIN);
        self.schedule_states(bus, id);
    }
}
