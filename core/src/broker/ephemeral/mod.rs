//! Ephemeral channels, which the Pusher protocol uses: they are not in the catalogue, and exist only while they have subscribers.
//!
//! An adapter derives a channel's id from its name, and messages are routed like those of any pub-sub channel. A subscription is
//! confirmed once the shards that route the channel have acknowledged that this shard has subscribers (its *interest*). Work that grows
//! with subscribers or channels goes through a [`Scheduler`].

mod addressing;
mod membership;
mod occupancy;
mod presence;

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;

use super::bus::entrance::Arrival;
use super::bus::interface::{
    AdapterId, Batch, BrokerEvent, EphemeralEvent, Key, NO_CONNECTION, Notification, ShardAddr, Sink, Tag,
};
use super::bus::retired::Retired;
use super::bus::{Bus, Timer};
use super::directory::interest;
use super::presence::member_list::MemberList;
use super::router::Sender;
use super::router::table::{ChannelEntry, Entry, SlotIndex};
use crate::base::boxed_map::BoxedMap;
use crate::base::id::{ChannelId, ClientId, ConnId};
use crate::base::scheduler::{Queued, STEP_INTERVAL, Scheduler, TASK_WORK_MIN};
use crate::base::time::Time;
use crate::client_memory::{Charge, Exhausted};
use crate::codec::encoding::Encoding;
use crate::codec::frame;
use crate::codec::frame::text_frame;
use crate::codec::message::Kind;
use crate::model::presence::{Member, PresenceSet};
use crate::peer_message::directory::{IndirectPayload, IndirectPublish};
use crate::peer_message::ephemeral::{EphemeralBroadcast, EphemeralUnicast};
use crate::telemetry::metrics::Counter;
use membership::Sweep;
use occupancy::Occupancy;

pub(crate) use super::presence::member_list::MEMBERS_MAX;
pub(super) use addressing::broadcast_through_directory;
pub(crate) use addressing::{nodes, shards};

/// Approximate memory of a channel on a shard with subscribers, apart from its name and its members.
const CHANNEL_BYTES: usize = 768;
/// Approximate memory of a channel's routing entry.
const ROUTE_BYTES: usize = size_of::<ChannelEntry>() + 96;
/// The most shards that need a routing entry for a channel's first subscriber: the subscriber's shard, the directory and shard 0.
const ROUTES_MAX: usize = 3;

/// How a protocol encodes what the broker sends to the subscribers of an ephemeral channel. Each method returns one text message.
pub(crate) trait NamedEncoding: std::fmt::Debug + Sync + std::panic::RefUnwindSafe {
    /// The confirmation of a subscription. A presence channel has `members`.
    fn subscribed(&self, name: &str, members: Option<&PresenceSet>) -> Vec<u8>;
    fn user_added(&self, name: &str, user: &Member) -> Vec<u8>;
    fn user_removed(&self, name: &str, user: &Member) -> Vec<u8>;
}

/// A request for a subscription to an ephemeral channel. The adapter has authorized it.
pub(crate) struct SubscribeEphemeral<'a> {
    pub(crate) client: ClientId,
    pub(crate) adapter: AdapterId,
    pub(crate) sink: Sink,
    pub(crate) channel: ChannelId,
    pub(crate) namespace: &'a Arc<str>,
    pub(crate) name: &'a str,
    /// The client's user, on a presence channel.
    pub(crate) member: Option<Arc<Member>>,
    /// `None` for a channel that an adapter uses internally. It is not confirmed with a message, reported or limited, and it is
    /// withdrawn as soon as its subscriber leaves.
    pub(crate) encoding: Option<&'static dyn NamedEncoding>,
    /// The memory that the adapter needs for the subscription.
    pub(crate) bytes: usize,
}

impl<'a> SubscribeEphemeral<'a> {
    /// A subscription to a channel that an adapter uses internally. It is never refused.
    pub(crate) fn internal(
        client: ClientId,
        adapter: AdapterId,
        sink: Sink,
        channel: ChannelId,
        namespace: &'a Arc<str>,
    ) -> Self {
        SubscribeEphemeral {
            client,
            adapter,
            sink,
            channel,
            namespace,
            name: "",
            member: None,
            encoding: None,
            bytes: 0,
        }
    }
}

/// A text message for the subscribers of an ephemeral channel.
pub(crate) struct EphemeralMessage<'a> {
    pub(crate) channel: ChannelId,
    /// The client that does not receive it. It must be an id of this node.
    pub(crate) from: ClientId,
    pub(crate) text: &'a [u8],
    /// The connection to pause while peers cannot keep up.
    pub(crate) source: Option<ConnId>,
    /// Whether it bypasses the directory. Only a confirmed subscriber may, and only if its earlier messages did too.
    pub(crate) is_direct: bool,
}

/// A pending subscription.
#[derive(Debug)]
struct Waiting {
    client: ClientId,
    adapter: AdapterId,
    sink: Sink,
    member: Option<Arc<Member>>,
}

/// An ephemeral channel with subscribers on this shard.
#[derive(Debug)]
pub(crate) struct EphemeralChannel {
    namespace: Arc<str>,
    name: String,
    encoding: Option<&'static dyn NamedEncoding>,
    has_presence: bool,
    slot: SlotIndex,
    /// `None` stands for a client that has unsubscribed while it waited.
    waiting: BoxedMap<Key, Option<Waiting>>,
    /// Whether a [`Task::Admit`] is pending.
    is_admitting: bool,
    /// The members in the whole cluster.
    list: MemberList,
    /// The last change of the cluster's membership that was applied to it.
    generation: u32,
    /// The channel's memory without the members.
    base_bytes: usize,
    charge: Charge,
    /// The owner that knows of this shard's subscribers, if occupancy is tracked.
    owner: Option<ShardAddr>,
}

impl EphemeralChannel {
    pub(crate) fn namespace(&self) -> &str {
        &self.namespace
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn is_internal(&self) -> bool {
        self.encoding.is_none()
    }

    /// The number of users in the whole cluster.
    pub(crate) fn user_count(&self) -> usize {
        self.list.members().user_count()
    }

    /// The members who are connected to one shard.
    pub(crate) fn members_on(&self, shard: ShardAddr) -> Vec<(ClientId, Arc<Member>)> {
        let members = self.list.present().filter(|(client, _)| (client.session, client.shard) == shard);
        members.map(|(client, member)| (client, Arc::clone(member))).collect()
    }

    /// Charges the current members. Those of other shards cannot be refused.
    fn update_charge(&mut self) {
        self.charge.resize(self.base_bytes + self.list.members().memory());
    }

    /// Ends the presence sync if all shards have replied. Returns whether to schedule a [`Task::Admit`].
    fn complete_sync(&mut self) -> bool {
        let is_complete = self.list.complete_sync();
        self.is_admitting |= is_complete;
        is_complete
    }
}

/// A bounded piece of work. A task that leaves something undone schedules itself again.
#[derive(Debug)]
enum Task {
    /// Withdraw the interest in a channel whose last subscriber has left.
    Release(ChannelId),
    /// Add waiting clients to a presence channel.
    Admit(ChannelId),
    /// Remove members who have left from a presence channel, and notify the subscribers.
    Depart(ChannelId),
    /// Apply a change of the cluster's membership to the next channels.
    Sweep,
}

impl Queued for Task {
    fn queue(&self) -> usize {
        match self {
            Task::Release(_) => 0,
            Task::Admit(_) => 1,
            Task::Depart(_) => 2,
            Task::Sweep => 3,
        }
    }
}

/// The ephemeral channels of one shard.
#[derive(Debug, Default)]
pub(crate) struct EphemeralChannels {
    channels: BoxedMap<ChannelId, EphemeralChannel>,
    /// `None` unless somebody needs [`EphemeralEvent::Occupancy`].
    occupancy: Option<Occupancy>,
    scheduler: Scheduler<Task>,
    timer: Option<Time>,
    sweep: Sweep,
    /// The publisher and the channel of the batch that the router is gathering.
    batch: Option<(Key, SlotIndex)>,
}

/// The work that is charged for an announcement or a broadcast. It grows with the number of shards, so that all of them together
/// send no more than shard 0 and the other nodes can process.
fn broadcast_work(bus: &Bus) -> usize {
    16 * usize::from(bus.shards())
}

/// Sends frames to one new subscriber, after everything that was published before.
fn send_frames(bus: &mut Bus, to: &Waiting, frames: &Bytes) {
    bus.flush();
    match to.sink {
        Sink::Direct { conn, encoding } => {
            bus.metrics().increase(Counter::BytesOut, frames.len() as u64);
            bus.write(conn, None, encoding, frames.clone());
        }
        Sink::Adapter(_) => {
            let batch = Batch { frames: frames.clone(), before: None, time: bus.millis(), is_repeated: false };
            bus.notify(Tag { adapter: to.adapter, key: Key::of(to.client) }, Notification::Messages(batch));
        }
    }
}

/// Sends frames to the subscribers on this shard, apart from one.
pub(super) fn deliver_here(bus: &mut Bus, channel: ChannelId, except: ClientId, frames: &Bytes) {
    bus.flush();
    if let Some(slot) = bus.router.table.find(channel) {
        bus.router.fan_out(slot, frames, frame::count(frames), except, false, bus.out);
    }
}

impl EphemeralChannels {
    pub(super) fn new(tracks_occupancy: bool) -> Self {
        EphemeralChannels { occupancy: tracks_occupancy.then(Occupancy::default), ..EphemeralChannels::default() }
    }

    pub(crate) fn get(&self, channel: ChannelId) -> Option<&EphemeralChannel> {
        self.channels.get(&channel)
    }

    pub(crate) fn range(&self, after: Bound<ChannelId>) -> impl Iterator<Item = (ChannelId, &EphemeralChannel)> {
        self.channels.range((after, Bound::Unbounded)).map(|(id, channel)| (*id, channel))
    }

    /// When clients may subscribe or unsubscribe again, if the budget for that is used up.
    pub(crate) fn busy_until(&self, now: Time) -> Option<Time> {
        self.scheduler.busy_until(now)
    }

    #[cfg(test)]
    pub(crate) fn deferred_tasks(&self) -> usize {
        self.scheduler.len()
    }

    /// The state for the next node session.
    pub(super) fn successor(self, retired: &mut Retired) -> Self {
        let EphemeralChannels { channels, mut occupancy, timer, batch, .. } = self;
        retired.add_nested(channels, |(_, channel)| channel.list.present_count());
        if let Some(occupancy) = &mut occupancy {
            occupancy.clear();
        }
        EphemeralChannels { occupancy, timer, batch, ..EphemeralChannels::default() }
    }

    pub(super) fn subscribe(&mut self, bus: &mut Bus, request: SubscribeEphemeral) -> Result<(), Exhausted> {
        let SubscribeEphemeral { client, adapter, sink, channel, namespace, name, member, encoding, bytes } = request;
        self.scheduler.spend(bus.now, TASK_WORK_MIN);
        let routes = if bus.router.table.find(channel).is_some() { 1 } else { ROUTES_MAX.min(bus.shards().into()) };
        let base_bytes =
            if self.channels.contains_key(&channel) { 0 } else { CHANNEL_BYTES + name.len() + routes * ROUTE_BYTES };
        if encoding.is_some() && !bus.env.memory.has_room_for_subscriptions(bytes + base_bytes) {
            return Err(Exhausted);
        }
        debug_assert!(bus.is_ephemeral(channel), "ephemeral channels are disabled, or the id is not ephemeral");
        let Some(slot) = bus.slot(channel) else { return Ok(()) };
        let ephemeral = self.channels.entry(channel).or_insert_with(|| EphemeralChannel {
            namespace: Arc::clone(namespace),
            name: name.to_owned(),
            encoding,
            has_presence: member.is_some(),
            slot,
            waiting: BoxedMap::new(),
            is_admitting: false,
            list: MemberList::default(),
            generation: self.sweep.generation(),
            base_bytes,
            charge: bus.env.memory.empty_charge(),
            owner: None,
        });
        ephemeral.update_charge();
        let key = Key::of(client);
        if ephemeral.waiting.insert(key, Some(Waiting { client, adapter, sink, member })).is_some() {
            // It takes the place of its own cancelled subscription.
            return Ok(());
        }
        bus.router.table.reserve(slot);
        // The entrance is the queue that limits the load on shard 0. Only a new announcement adds to that load.
        match bus.common.entrance.is_open() || bus.router.table.in_slot(slot).is_some_and(|entry| entry.is_announced())
        {
            true => self.enter(bus, channel, key),
            false => bus.common.entrance.push(None, Arrival::Ephemeral(channel, key)),
        }
        Ok(())
    }

    /// Continues a subscription that has left the admission queue (`entrance`). It may have been admitted together with another one
    /// already.
    pub(super) fn enter(&mut self, bus: &mut Bus, channel: ChannelId, key: Key) {
        let ephemeral = self.channels.get(&channel).filter(|ephemeral| ephemeral.waiting.contains_key(&key));
        let Some(slot) = ephemeral.map(|ephemeral| ephemeral.slot) else { return };
        match bus.router.table.announce(slot, key.0, interest::acknowledgements_needed(bus, channel)) {
            Entry::Ready => _ = self.on_interest_known(bus, channel, key),
            Entry::Announce => {
                self.scheduler.spend(bus.now, broadcast_work(bus));
                interest::announce(bus, channel);
                bus.count_subscription_requests(1);
            }
            Entry::Wait => {}
        }
    }

    /// This shard's interest is acknowledged. Returns whether `key` waits for an ephemeral channel.
    pub(super) fn on_interest_known(&mut self, bus: &mut Bus, channel: ChannelId, key: Key) -> bool {
        let Some(ephemeral) = self.channels.get_mut(&channel).filter(|ephemeral| ephemeral.waiting.contains_key(&key))
        else {
            return false;
        };
        if !ephemeral.has_presence {
            self.confirm(bus, channel, key);
        } else if !ephemeral.list.is_sync_started() {
            self.start_sync(bus, channel);
        } else if ephemeral.list.is_complete() && !std::mem::replace(&mut ephemeral.is_admitting, true) {
            self.schedule(bus, Task::Admit(channel));
        }
        true
    }

    /// Completes a subscription to a channel without presence.
    fn confirm(&mut self, bus: &mut Bus, channel: ChannelId, key: Key) {
        self.apply_membership(bus, channel);
        let Some(ephemeral) = self.channels.get_mut(&channel) else { return };
        let waiting = ephemeral.waiting.remove(&key).flatten();
        if ephemeral.waiting.is_empty() {
            // An emptied map keeps its last node.
            ephemeral.waiting = BoxedMap::new();
        }
        let Some(waiting) = waiting else { return self.release(bus, channel) };
        // Earlier messages are not for this subscriber.
        bus.flush();
        bus.router.table.activate(ephemeral.slot, key.0, waiting.sink.receiver());
        if let Some(encoding) = ephemeral.encoding {
            send_frames(bus, &waiting, &text_frame(&encoding.subscribed(&ephemeral.name, None)));
        }
        bus.notify(Tag { adapter: waiting.adapter, key }, Notification::Subscribed(channel));
        if bus.subscriber_count(channel) == 1 {
            self.report_to_owner(bus, channel);
        }
    }

    /// The client receives nothing more from now on, but notifying others may be deferred.
    pub(super) fn unsubscribe(&mut self, bus: &mut Bus, client: ClientId, channel: ChannelId) {
        let key = Key::of(client);
        let Some(ephemeral) = self.channels.get_mut(&channel) else { return };
        if let Some(waiting) = ephemeral.waiting.get_mut(&key) {
            *waiting = None;
            return;
        }
        if !bus.router.table.get(channel).is_some_and(|entry| entry.receivers.contains_key(&key.0)) {
            return;
        }

        let slot = ephemeral.slot;
        let has_presence = ephemeral.has_presence;
        let is_internal = ephemeral.is_internal();
        if has_presence {
            self.apply_membership(bus, channel);
            self.send_to_owner(bus, channel, || EphemeralUnicast::MemberLeft(channel, client));
            bus.broadcast(None, channel, client, EphemeralBroadcast::Left);
        }
        bus.flush();

        let is_last = bus.subscriber_count(channel) == 1;
        if is_last {
            // A pending subscription takes its place, and holds the shard's interest until it is released.
            bus.router.table.enter(slot, key.0, 0);
        }
        bus.router.table.leave(slot, key.0);
        if has_presence {
            self.on_member_left(bus, channel, client);
        }

        if is_last && is_internal {
            self.release(bus, channel);
        } else if is_last {
            self.schedule(bus, Task::Release(channel));
        }
    }

    /// Ends a pending subscription in the subscription table, and drops the channel if nobody else on this shard uses it.
    fn release(&mut self, bus: &mut Bus, channel: ChannelId) {
        if bus.subscriber_count(channel) == 0 {
            self.apply_membership(bus, channel);
            if let Some(owner) = self.channels.get_mut(&channel).and_then(|ephemeral| ephemeral.owner.take()) {
                bus.unicast(None, owner, EphemeralUnicast::Vacates(channel));
            }
        }
        if bus.router.table.find(channel).is_none_or(|slot| bus.router.table.refuse(slot)) {
            interest::withdraw(bus, channel);
            self.channels.remove(&channel);
            bus.emit(BrokerEvent::Ephemeral(EphemeralEvent::Released(channel)));
        }
    }

    pub(super) fn publish(&mut self, bus: &mut Bus, message: EphemeralMessage) {
        let EphemeralMessage { channel, from, text, source, is_direct } = message;
        if !is_direct && !bus.membership().is_directory(channel) {
            // The directory also delivers to this shard, so the messages of all backends on this node keep their order.
            let publish = IndirectPublish { channel, from, payload: IndirectPayload::Frames(text_frame(text)) };
            return bus.router.publish_indirectly(publish, source, bus.out);
        }
        // A channel without an entry has no subscribers anywhere.
        let Some(slot) = bus.router.table.find(channel) else { return };
        if self.batch.replace((Key::of(from), slot)) != Some((Key::of(from), slot)) {
            bus.flush();
        }
        let sender =
            Sender { client: from, conn: source.unwrap_or(NO_CONNECTION), channel, slot, encoding: Encoding::Frames };
        let result = bus.router.publish_borrowed(bus.now, &sender, Kind::Text, text, bus.out);
        debug_assert!(result.is_ok(), "pub-sub refuses nothing");
    }

    pub(super) fn on_broadcast(
        &mut self,
        bus: &mut Bus,
        channel: ChannelId,
        from: ClientId,
        message: EphemeralBroadcast,
    ) {
        match message {
            _ if bus.router.table.find(channel).is_none() => {}
            EphemeralBroadcast::Joined(member) => self.on_members_joined(bus, channel, [(from, member)]),
            EphemeralBroadcast::Left => self.on_member_left(bus, channel, from),
            EphemeralBroadcast::Event(..)
            | EphemeralBroadcast::SessionInput(_)
            | EphemeralBroadcast::PollAttached(..)
            | EphemeralBroadcast::PollDetached(..) => {
                bus.emit(BrokerEvent::Ephemeral(EphemeralEvent::Broadcast(channel, message)));
            }
        }
    }

    pub(super) fn on_unicast(&mut self, bus: &mut Bus, from: ShardAddr, unicast: EphemeralUnicast) {
        match unicast {
            EphemeralUnicast::QueryMembers(ticket, channel) => self.send_members(bus, from, ticket, channel),
            EphemeralUnicast::Members(presence::SYNC_TICKET, channel, more, members) => {
                self.on_sync_response(bus, from, channel, more, members)
            }
            EphemeralUnicast::Occupies(..)
            | EphemeralUnicast::Vacates(_)
            | EphemeralUnicast::MemberJoined(..)
            | EphemeralUnicast::MemberLeft(..)
            | EphemeralUnicast::LostWithOwner(..) => {
                if let Some(occupancy) = &mut self.occupancy {
                    occupancy.on_report(bus, self.sweep.changes(), from, unicast);
                }
            }
            EphemeralUnicast::Members(..)
            | EphemeralUnicast::QueryChannels(..)
            | EphemeralUnicast::Channels(..)
            | EphemeralUnicast::CacheEvent(..)
            | EphemeralUnicast::QueryCached(..)
            | EphemeralUnicast::Cached(..)
            | EphemeralUnicast::SessionOutput(..) => {
                bus.emit(BrokerEvent::Ephemeral(EphemeralEvent::Unicast(from, unicast)));
            }
        }
    }

    /// Runs a task now if the budget allows it, and otherwise in a later step.
    fn schedule(&mut self, bus: &mut Bus, task: Task) {
        if self.scheduler.may_run(bus.now, &task) { self.run(bus, task) } else { self.defer(bus, task) }
    }

    fn defer(&mut self, bus: &mut Bus, task: Task) {
        self.scheduler.push(task);
        if self.timer.is_none() {
            bus.set_timer(&mut self.timer, Timer::EphemeralChannels, Some(bus.now + STEP_INTERVAL));
        }
    }

    /// Runs deferred tasks until the budget of one step is used up.
    pub(super) fn on_timer(&mut self, bus: &mut Bus) {
        self.timer = None;
        self.scheduler.start_step(bus.now);
        while let Some(task) = self.scheduler.pop(bus.now) {
            self.run(bus, task);
        }
        bus.set_timer(
            &mut self.timer,
            Timer::EphemeralChannels,
            (self.scheduler.len() > 0).then(|| bus.now + STEP_INTERVAL),
        );
    }

    fn run(&mut self, bus: &mut Bus, task: Task) {
        let work = match task {
            Task::Release(channel) => {
                self.release(bus, channel);
                Some(broadcast_work(bus))
            }
            Task::Admit(channel) => self.admit_members(bus, channel),
            Task::Depart(channel) => self.remove_members(bus, channel),
            Task::Sweep => self.sweep_channels(bus),
        };
        self.scheduler.spend(bus.now, work.unwrap_or(0) + TASK_WORK_MIN);
    }
}
