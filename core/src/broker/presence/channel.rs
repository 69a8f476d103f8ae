//! The presence state of one channel on a shard that has members or watchers.
//!
//! A *member* is a subscription with a user, and a *watcher* is a subscription that receives the member list and its changes. The *sync* is
//! the initial fetch of the members from the *peers*: the other shards, or Redis (the *engine*), which stores each member as a *row*. A
//! member that has left *lingers* briefly, so that a reconnect causes no notification. *Work* is in the units of the scheduler's budget.

use std::time::Duration;

use super::own::OwnMembers;
use super::own_states::{OwnStates, interval};
use super::peers::{ENGINE, LocalMember, Peers, decode_row};
use super::states::{States, encoded_bytes};
use super::users::Users;
use super::watchers::Watchers;
use crate::base::id::{ChannelId, ClientId, ConnId};
use crate::base::scheduler::STEP_INTERVAL;
use crate::base::time::Time;
use crate::broker::bus::Bus;
use crate::broker::bus::interface::{Key, Notification, PresenceUpdate, ShardAddr, Tag};
use crate::broker::presence::member_list::{MEMBERS_MAX, batch_work};
use crate::client_memory::Charge;
use crate::model::presence::{Attendee, PresenceChange, PresencePart};
use crate::model::presence_state::{State, StateError, StateValue};
use crate::model::row_set::StoredRow;
use crate::peer_message::directory::Route;
use crate::peer_message::presence::{MembersRequest, MembersResponse, PresenceBroadcast, PresenceUnicast};
use crate::telemetry::metrics::Limit;

/// Approximate memory of a channel's state on one shard, apart from its members. Most of it is the first node of each map.
const CHANNEL_BYTES: usize = 2 << 10;
/// The work of adding a client to the list or removing one.
const MEMBER_WORK: usize = 2;
/// The number of members that are scanned per unit of work.
const SCANNED_PER_WORK: usize = 16;
/// The most members of a channel with `presenceState`.
const MEMBERS_WITH_STATES_MAX: usize = 1_000;
/// The most members in a page that carries states.
const PAGE_STATES_MAX: usize = 64;
/// A batch of states costs one write per watcher, so the next one waits this long per watcher. A channel therefore causes at most
/// 20,000 writes a second on a shard, however often its states change.
const BATCH_DELAY_PER_WATCHER: Duration = Duration::from_micros(50);

/// What only a channel with `presenceState` has.
#[derive(Debug)]
struct ChannelStates {
    own: OwnStates,
    all: States,
    /// The earliest time for the next batch.
    next_batch_at: Time,
    /// Whether a call of [`PresenceChannel::apply_states`] will follow.
    is_scheduled: bool,
}

#[derive(Debug)]
pub(super) struct PresenceChannel {
    id: ChannelId,
    own: OwnMembers,
    users: Users,
    watchers: Watchers,
    states: Option<Box<ChannelStates>>,
    /// The request id of the presence sync. A response with another id is for an earlier state of this channel.
    sync_id: u64,
    peers: Peers,
    /// Whether a task to apply changes is pending.
    is_scheduled: bool,
    charge: Charge,
}

impl PresenceChannel {
    /// Asks the peers for their members. They must already know of this shard's interest in the channel.
    pub(super) fn open(bus: &mut Bus, id: ChannelId) -> Self {
        let mut users = Users::default();
        let peers = Peers::of(bus, id);
        let shards = peers.shards_to_ask(bus, id).unwrap_or_else(|| peers.shards_in_route(bus, &Route::default()));
        let others = users.list_mut().start_sync(shards.into_iter(), bus.addr());
        users.list_mut().complete_sync();
        let states = bus.catalogue.is(id, |channel| channel.presence_state).then(|| {
            let own = OwnStates::new(bus.env.random.bits128(), bus.env.memory.empty_charge());
            Box::new(ChannelStates { own, all: States::default(), next_batch_at: Time::ZERO, is_scheduled: false })
        });
        let mut channel = PresenceChannel {
            id,
            own: OwnMembers::new(bus.env.memory.empty_charge()),
            users,
            watchers: Watchers::default(),
            states,
            sync_id: bus.next_client().serial,
            peers,
            is_scheduled: false,
            charge: bus.env.memory.empty_charge(),
        };
        channel.charge_for_link(0);
        channel.peers.start_sync(bus, id, channel.sync_id, others);
        channel
    }

    /// Charges the channel's own state, plus `link_bytes` for the Redis link's copy of the member rows, to the memory budget.
    pub(super) fn charge_for_link(&mut self, link_bytes: usize) {
        self.charge.resize(CHANNEL_BYTES * (1 + usize::from(self.states.is_some())) + link_bytes);
    }

    /// This shard drops the list. With `is_removed`, so do all shards of the cluster.
    pub(super) fn close(&self, bus: &mut Bus, is_removed: bool) {
        self.peers.close(bus, self.id, self.own.keys().take_while(|_| !is_removed));
    }

    pub(super) fn is_unused(&self) -> bool {
        self.own.is_empty() && self.watchers.is_empty()
    }

    pub(super) fn connection_count(&self) -> usize {
        self.users.connection_count()
    }

    pub(super) fn is_withheld(&self, bus: &Bus) -> bool {
        self.peers.is_withheld(bus)
    }

    pub(super) fn is_full(&self) -> bool {
        self.connection_count() >= if self.states.is_some() { MEMBERS_WITH_STATES_MAX } else { MEMBERS_MAX }
    }

    // The presence sync.

    pub(super) fn sync_id(&self) -> u64 {
        self.sync_id
    }

    pub(super) fn own_member(&self, key: Key) -> Option<&Attendee> {
        self.own.get(key)
    }

    /// Responds with a page of this shard's members.
    pub(super) fn respond(&self, MembersRequest { id, channel, after, limit }: MembersRequest) -> PresenceUnicast {
        let limit = if self.states.is_some() { limit.min(PAGE_STATES_MAX) } else { limit };
        let (members, more) = self.own.page(&after, limit);
        let response = MembersResponse { id, channel, members, more };
        let Some(states) = &self.states else { return PresenceUnicast::Response(response) };
        let serials = response.members.iter().map(|(serial, _)| *serial);
        let states = serials.filter_map(|serial| Some((serial, states.own.published(Key(serial))?))).collect();
        PresenceUnicast::ResponseWithStates(response, states)
    }

    pub(super) fn on_sync_response(
        &mut self,
        bus: &mut Bus,
        from: ShardAddr,
        response: MembersResponse,
        states: Vec<(u64, State)>,
    ) {
        self.peers.mark_synced(from);
        match response.next() {
            Some(after) => self.peers.continue_sync(bus, self.id, self.sync_id, from, after),
            None => self.users.list_mut().mark_synced(from),
        }
        let (node_session, shard) = from;
        for (serial, attendee) in response.members {
            self.users.join(ClientId { session: node_session, shard, serial }, attendee);
        }
        for (serial, state) in states {
            self.on_state(ClientId { session: node_session, shard, serial }, state);
        }
    }

    /// Applies rows of the engine, apart from those of this shard. Returns the clients that linger.
    pub(super) fn on_rows(&mut self, bus: &mut Bus, rows: &[StoredRow], is_complete: bool) -> Vec<ClientId> {
        let (here, mut lingering) = (bus.addr(), Vec::new());
        for row in rows.iter().filter(|row| (row.client().session, row.client().shard) != here) {
            let client = row.client();
            match decode_row(bus, row) {
                Some((attendee, state)) => {
                    self.users.join_again(client, attendee);
                    if let Some(state) = state {
                        self.on_state(client, state);
                    }
                }
                None => lingering.extend(self.on_left(client).then_some(client)),
            }
        }
        if is_complete {
            self.users.list_mut().mark_synced(ENGINE);
        }
        lingering
    }

    // Members.

    /// Tells the peers of a change of a member of this shard.
    fn announce(&self, bus: &mut Bus, key: Key, change: PresenceBroadcast, source: Option<ConnId>) {
        if let Some(attendee) = self.own.get(key) {
            let state = self.own_states().and_then(|states| states.announced(key));
            self.peers.send_change(bus, self.id, LocalMember { key, attendee, state }, change, source);
        }
    }

    pub(super) fn join_here(&mut self, bus: &mut Bus, client: ClientId, attendee: Attendee) {
        self.own.insert(Key::of(client), attendee.clone());
        self.users.join(client, attendee.clone());
        self.announce(bus, Key::of(client), PresenceBroadcast::Joined(attendee), None);
    }

    pub(super) fn on_joined(&mut self, client: ClientId, attendee: Attendee) {
        if self.peers.applies_broadcast_about(client) {
            self.users.join(client, attendee);
        }
    }

    /// Ends a subscription of this shard. Returns whether it was a member, in which case [`Self::on_left`] must follow.
    pub(super) fn unsubscribe(&mut self, bus: &mut Bus, key: Key) -> bool {
        self.announce(bus, key, PresenceBroadcast::Left, None);
        self.watchers.remove(key);
        if let Some(states) = &mut self.states {
            states.own.remove(key);
        }
        self.own.remove(key)
    }

    /// Handles a member's closed connection. Returns whether the member lingers.
    pub(super) fn on_left(&mut self, client: ClientId) -> bool {
        if let Some(states) = &mut self.states {
            states.all.on_left(client);
        }
        self.users.leave(client)
    }

    pub(super) fn stop_lingering(&mut self, client: ClientId) {
        self.users.stop_lingering(client);
    }

    /// Returns the work done.
    pub(super) fn on_nodes_ended(&mut self, bus: &Bus) -> usize {
        let has_ended = |node| self.peers.must_remove_members_of(bus, node);
        if let Some(states) = &mut self.states {
            states.all.on_nodes_ended(has_ended);
        }
        self.users.on_nodes_ended(has_ended);
        self.users.shown().client_count() / SCANNED_PER_WORK
    }

    /// Returns whether to schedule a call of [`Self::apply`].
    pub(super) fn schedule(&mut self) -> bool {
        let has_work = self.users.has_pending_changes() || !self.users.list().is_complete();
        has_work && !std::mem::replace(&mut self.is_scheduled, true)
    }

    /// Applies one batch of changes and notifies the watchers. Returns the work done, and whether to call it again.
    pub(super) fn apply(&mut self, bus: &mut Bus) -> (usize, bool) {
        let recipients = self.watchers.live_count();
        let mut batch = self.users.apply(recipients);
        if let Some(states) = &mut self.states {
            for client in &batch.arrived {
                states.all.on_arrived(*client);
            }
            // A state is cleared before its user leaves.
            let cleared: Vec<_> = batch.removed.iter().filter_map(|client| states.all.on_removed(*client)).collect();
            batch.bytes += cleared.iter().map(encoded_bytes).sum::<usize>();
            batch.changes.splice(..0, cleared);
        }
        let mut work = batch.members() * MEMBER_WORK + batch_work(batch.changes.len(), batch.bytes, recipients);
        self.notify(bus, &batch.changes);
        self.is_scheduled = self.users.has_pending_changes();
        let here = bus.addr();
        let is_synced = !self.is_scheduled && self.users.list_mut().complete_sync();
        let ready = match is_synced {
            true => self.watchers.waiting(),
            false => {
                batch.arrived.into_iter().filter(|client| (client.session, client.shard) == here).map(Key::of).collect()
            }
        };
        work += ready.len();
        for key in ready {
            self.notify_if_ready(bus, key);
        }
        (work, self.is_scheduled)
    }

    fn notify(&mut self, bus: &mut Bus, changes: &[PresenceChange]) {
        if !changes.is_empty() {
            for (adapter, recipients) in self.watchers.record(changes, self.users.shown().user_count()) {
                let update = PresenceUpdate { channel: self.id, changes: changes.to_vec(), recipients };
                bus.notify(Tag { adapter, key: Key(0) }, Notification::PresenceChanged(Box::new(update)));
            }
        }
    }

    // States.

    pub(super) fn own_states(&self) -> Option<&OwnStates> {
        self.states.as_ref().map(|states| &states.own)
    }

    /// Stores the state of a member of this shard. Returns when to call [`Self::publish_state`], if that is necessary.
    pub(super) fn set_state(
        &mut self,
        bus: &mut Bus,
        key: Key,
        value: StateValue,
        source: Option<ConnId>,
    ) -> Result<Option<Time>, StateError> {
        let states = self.states.as_mut().ok_or(StateError::NotEnabled)?;
        self.own.get(key).ok_or(StateError::NotSubscribed)?;
        let growth = states.own.growth(key, &value);
        if growth > 0 && !bus.env.memory.has_room_for_subscriptions(growth) {
            bus.limit_reached(Limit::ClientMemory);
            return Err(StateError::MemoryExhausted);
        }
        Ok(states.own.set(key, value, source))
    }

    /// Tells all shards the newest state of a member of this one.
    pub(super) fn publish_state(&mut self, bus: &mut Bus, key: Key) {
        let next_at = bus.now + interval(self.connection_count());
        if let Some((state, source)) = self.states.as_mut().and_then(|states| states.own.publish(key, next_at)) {
            self.announce(bus, key, PresenceBroadcast::State(state.clone()), source);
            self.on_state(bus.client(key), state);
        }
    }

    /// The state of an unknown member is ignored, because it follows with the member's page of the sync.
    pub(super) fn on_state(&mut self, client: ClientId, state: State) {
        if let Some(states) = &mut self.states
            && self.users.is_connected(client)
        {
            states.all.receive(client, state, self.users.shown());
        }
    }

    /// Returns when to call [`Self::apply_states`], unless that is unnecessary or already arranged.
    pub(super) fn schedule_states(&mut self) -> Option<Time> {
        let states = self.states.as_mut().filter(|states| states.all.has_pending_changes())?;
        (!std::mem::replace(&mut states.is_scheduled, true)).then_some(states.next_batch_at)
    }

    /// Sends one batch of states to the watchers. Returns the work done.
    pub(super) fn apply_states(&mut self, bus: &mut Bus) -> usize {
        let Some(states) = &mut self.states else { return 0 };
        let recipients = self.watchers.live_count();
        let (changes, bytes) = states.all.apply(self.users.shown(), recipients);
        // Timers are no more precise than a step, and small channels need no delay.
        let delay = Some(BATCH_DELAY_PER_WATCHER * recipients as u32).filter(|delay| *delay >= STEP_INTERVAL);
        states.next_batch_at = bus.now + delay.unwrap_or_default();
        states.is_scheduled = false;
        self.notify(bus, &changes);
        changes.len() * MEMBER_WORK + batch_work(changes.len(), bytes, recipients)
    }

    // Watchers.

    pub(super) fn watch(&mut self, bus: &mut Bus, key: Key, tag: Tag) {
        self.watchers.add(key, tag);
        self.notify_if_ready(bus, key);
    }

    /// A watcher may read the list once that is complete and contains the watcher's own user.
    fn notify_if_ready(&mut self, bus: &mut Bus, key: Key) {
        if self.users.list().is_complete()
            && !self.users.is_arriving(bus.client(key))
            && let Some(tag) = self.watchers.start_reading(key)
        {
            bus.notify(tag, Notification::PresenceReady);
        }
    }

    pub(super) fn next_part(&mut self, key: Key) -> Option<PresencePart> {
        self.watchers.next_part(key, self.users.shown(), self.states.as_ref().map(|states| &states.all))
    }

    pub(super) fn pause(&mut self, key: Key) -> bool {
        self.watchers.pause(key, self.states.as_ref().map(|states| &states.all))
    }
}
