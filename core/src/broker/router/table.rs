//! A shard's subscription table: its own subscribers, and which other shards and nodes have any.
//!
//! Before a shard confirms its first subscription to a channel, it announces its *interest* and waits until every
//! shard that routes the channel's messages knows of it. A client therefore receives every message published on any shard after
//! its subscription is confirmed. The table sends no messages. Its return values tell the caller what to send.

use std::collections::BTreeSet;
use std::num::NonZeroU64;

use crate::base::dense::DenseMap;
use crate::base::hint::Hint;
use crate::base::id::{ChannelId, ClientId, ConnId, NodeSession, ShardId};
use crate::base::lookup_map::{HashKey, KeyedMap};
use crate::base::time::Time;
use crate::broker::history::Reading;
use crate::broker::router::registrations::Registrations;
use crate::codec::encoding::Encoding;
use crate::model::channel::Channel;
use crate::model::pattern::{Messages, Routing, To};

/// A local subscriber of a channel.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Receiver {
    /// The subscriber's connection.
    pub conn: ConnId,
    /// Whether it receives its own messages on a broadcast channel.
    pub echo: bool,
    /// The encoding of its messages.
    pub encoding: Encoding,
    /// Whether the channel's owner admitted it.
    pub is_admitted: bool,
    /// The last queue position that the owner assigned to it, if it is in the queue.
    pub position: Option<u64>,
}

/// The state of this shard's interest in a channel, as known to the other shards.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Announced {
    /// No interest is announced.
    No,
    /// This many acknowledgements are outstanding.
    Pending(usize),
    /// The interest is acknowledged.
    Yes,
}

/// Shard 0's record of interest between this node and others, for one channel.
#[derive(Debug, Default)]
pub(crate) struct Nodes {
    /// The nodes that have subscribers.
    pub interested: BTreeSet<NodeSession>,
    /// The number of sibling shards that have not yet acknowledged the remote interest.
    pub siblings_left: usize,
    /// The nodes to acknowledge once all siblings have done so.
    pub to_acknowledge: Vec<NodeSession>,
    /// The state of this node's own announcement.
    pub announcement: InterestState,
}

/// The state of this node's interest in a channel, as known to the other nodes.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) enum InterestState {
    /// No interest is announced.
    #[default]
    No,
    /// The nodes that have yet to acknowledge it, and the local shards to notify once they have.
    Pending(BTreeSet<NodeSession>, Vec<ShardId>),
    /// All nodes have acknowledged the interest.
    Yes,
}

/// How a channel routes its messages.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum FirstHop {
    /// Every message goes to the recipients that the pattern selects.
    Plain(To),
    /// Requests go to the recipients that the pattern selects, and replies go to their origins.
    Envelopes(To),
    /// Messages go to the primary, which stores and distributes them.
    Store,
}

impl FirstHop {
    /// Returns the routing of a channel.
    pub(crate) fn for_channel(channel: &Channel) -> Self {
        match channel.pattern.rules().messages {
            _ if channel.history.is_some() => FirstHop::Store,
            Messages::Plain(to) => FirstHop::Plain(to),
            Messages::Envelopes { requests } => FirstHop::Envelopes(requests),
        }
    }
}

/// A channel's state on this shard.
#[derive(Debug)]
pub(crate) struct ChannelEntry {
    /// The channel's id.
    pub id: ChannelId,
    /// The pattern under which its messages are counted.
    pub pattern: Routing,
    /// The first routing step for its messages.
    pub first_hop: FirstHop,
    /// The subscribers' positions, if the channel has a history.
    pub reading: Option<Box<Reading>>,
    /// Serial numbers of the publish-only clients that wait for replies.
    #[expect(clippy::box_collection, reason = "few channels have any, and the box keeps every entry small")]
    pub publishers: Option<Box<BTreeSet<u64>>>,
    /// The local subscribers, by serial number.
    pub receivers: DenseMap<u64, Receiver>,
    /// The sibling shards that have subscribers. This and `has_remote_subscribers` are the channel's *route*. Only its directory, shard 0 and
    /// shards with subscribers know it.
    pub siblings: BTreeSet<ShardId>,
    /// Whether remote nodes have subscribers.
    pub has_remote_subscribers: bool,
    /// Interest between this node and others. Used on shard 0 only.
    pub nodes: Option<Box<Nodes>>,
    /// When a message was last published here, or on a shard that has since reported it.
    pub active: Time,
    /// The number of pending subscriptions.
    pending: usize,
    announced: Announced,
    /// Serial numbers of the clients that wait for the interest to be acknowledged.
    awaiting_acks: Vec<u64>,
    /// At the directory and on shard 0. `None` while it would be empty.
    registrations: Option<Box<Registrations>>,
    /// The keys of the requests that need this entry, on a shard that would otherwise remove it.
    requests: Requests,
    /// At the directory: whether other nodes have been notified of more than one subscriber.
    pub(in crate::broker) reported_several_subscribers: bool,
    /// See [`Channel::appends_at_primary`].
    pub(super) has_primary: bool,
    /// Whether the entry is in the queue of [`Lingering`](crate::broker::bus::lingering::Lingering).
    pub(in crate::broker) is_lingering: bool,
    /// Whether one of the pending subscriptions stands in for departed subscribers. See [`ChannelEntry::hold_interest`].
    holds_interest: bool,
}

/// A set of keys that holds one without an allocation.
#[derive(Debug, Default)]
struct Requests {
    one: Option<NonZeroU64>,
    #[expect(clippy::box_collection, reason = "every channel has this field, and few have several requests")]
    others: Option<Box<BTreeSet<u64>>>,
}

impl Requests {
    fn is_empty(&self) -> bool {
        self.one.is_none() && self.others.is_none()
    }
}

impl ChannelEntry {
    pub(in crate::broker) fn has_primary(&self) -> bool {
        self.has_primary
    }

    pub(in crate::broker) fn is_acknowledged(&self) -> bool {
        self.announced == Announced::Yes
    }

    /// Keeps this shard's interest and its copy of the route after the last subscriber has left. Returns false if it has none.
    pub(in crate::broker) fn hold_interest(&mut self) -> bool {
        if self.is_acknowledged() && !std::mem::replace(&mut self.holds_interest, true) {
            self.pending += 1;
        }
        self.holds_interest
    }

    /// Undoes `hold_interest`. Returns `true` if no subscription is left and the caller must withdraw the interest.
    pub(in crate::broker) fn release_interest(&mut self) -> bool {
        if !std::mem::take(&mut self.holds_interest) {
            return false;
        }
        self.pending = self.pending.saturating_sub(1);
        self.withdraw()
    }

    /// Returns whether every shard has the route. A request to all other clients is refused at once if there are none.
    #[inline]
    pub(in crate::broker) fn is_routed_everywhere(&self) -> bool {
        matches!(self.first_hop, FirstHop::Envelopes(To::Others) | FirstHop::Plain(To::Others))
    }

    pub(in crate::broker) fn registrations(&self) -> Option<&Registrations> {
        self.registrations.as_deref()
    }

    pub(in crate::broker) fn update_registrations<T>(&mut self, update: impl FnOnce(&mut Registrations) -> T) -> T {
        if let Some(registrations) = &mut self.registrations {
            let result = update(registrations);
            self.registrations.take_if(|registrations| registrations.is_empty());
            return result;
        }
        let mut registrations = Registrations::default();
        let result = update(&mut registrations);
        self.registrations = (!registrations.is_empty()).then(|| Box::new(registrations));
        result
    }

    pub(in crate::broker) fn add_request(&mut self, key: u64) {
        if self.requests.is_empty() && key != 0 {
            self.requests.one = NonZeroU64::new(key);
        } else {
            self.requests.others.get_or_insert_default().insert(key);
        }
    }

    pub(in crate::broker) fn requests(&self) -> impl Iterator<Item = u64> {
        let others = self.requests.others.iter().flat_map(|others| others.iter().copied());
        self.requests.one.map(NonZeroU64::get).into_iter().chain(others)
    }

    /// Whether a request waits on the channel. The key 0 only keeps the entry.
    pub(in crate::broker) fn has_pending_requests(&self) -> bool {
        self.requests().any(|key| key != 0)
    }

    pub(in crate::broker) fn remove_request(&mut self, key: u64) {
        self.requests.one.take_if(|one| one.get() == key);
        self.requests.others.take_if(|others| others.remove(&key) && others.is_empty());
    }

    /// Returns whether no client or request uses the entry, and no primary sends messages for it.
    pub(in crate::broker) fn is_unused(&self) -> bool {
        let is_reading = |reading: &Reading| reading.followed.0 != 0 || reading.asked.is_some();
        self.is_idle()
            && self.publishers.is_none()
            && self.requests.is_empty()
            && self.registrations.is_none()
            && !self.reading.as_deref().is_some_and(is_reading)
    }

    pub(in crate::broker) fn is_freeable(&self) -> bool {
        self.first_hop == FirstHop::Store && self.is_unused() && !self.reported_several_subscribers
    }

    /// Returns the serial numbers of the clients that wait for this shard's interest to be acknowledged.
    pub(crate) fn waiting(&self) -> &[u64] {
        &self.awaiting_acks
    }

    /// Returns shard 0's record of other nodes, creating it if necessary.
    pub(crate) fn nodes(&mut self) -> &mut Nodes {
        self.nodes.get_or_insert_default()
    }

    /// Returns whether a subscription is pending, including one that still waits in the admission queue (`entrance`).
    pub(crate) fn has_pending_subscriptions(&self) -> bool {
        self.pending > 0
    }

    /// Returns whether this shard has subscriptions that are active, or pending and past the admission queue.
    pub(crate) fn is_announced(&self) -> bool {
        self.announced != Announced::No
    }

    /// Returns whether any shard of this node has active or pending subscriptions.
    pub(crate) fn has_interest_on_node(&self) -> bool {
        self.is_announced() || !self.siblings.is_empty()
    }

    /// Returns whether the channel has no subscriptions or outstanding announcements anywhere.
    pub(crate) fn is_idle(&self) -> bool {
        let is_quiet = |nodes: &Nodes| {
            nodes.interested.is_empty()
                && nodes.siblings_left == 0
                && nodes.to_acknowledge.is_empty()
                && nodes.announcement == InterestState::No
        };
        let is_empty = self.receivers.is_empty() && self.pending == 0 && self.awaiting_acks.is_empty();
        is_empty
            && !self.has_interest_on_node()
            && !self.has_remote_subscribers
            && self.nodes.as_deref().is_none_or(is_quiet)
    }

    /// Returns whether the channel may have a subscriber other than `sender`.
    pub(crate) fn has_others(&self, sender: ClientId, here: ShardId) -> bool {
        let own = sender.shard == here && self.receivers.contains_key(&sender.serial);
        self.receivers.len() > usize::from(own) || !self.siblings.is_empty() || self.has_remote_subscribers
    }
}

/// An index into the subscription table, valid until the channel is removed.
pub(crate) type SlotIndex = usize;

/// The next step for a pending subscription.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Entry {
    /// This shard's interest is acknowledged. Proceed with the subscription.
    Ready,
    /// Announce the interest. [`SubscriptionTable::on_interest_acknowledged`] returns the client later.
    Announce,
    /// An announcement is in progress. [`SubscriptionTable::on_interest_acknowledged`] returns the client later.
    Wait,
}

/// The subscription table: the channels that this shard uses, or whose route it tracks.
#[derive(Debug)]
pub(crate) struct SubscriptionTable {
    slots: Vec<Option<ChannelEntry>>,
    free: Vec<SlotIndex>,
    index: KeyedMap<ChannelId, SlotIndex>,
    /// The slot that was found last. A publish looks its channel up several times.
    recent: Hint,
    /// The slot of each local subscriber, by serial number.
    by_client: DenseMap<u64, SlotIndex>,
    /// The last use of each channel that has no entry. See [`SubscriptionTable::free_if_unused`].
    last_uses: KeyedMap<ChannelId, Time>,
    /// The slots that may have a subscriber whom the channel's owner has admitted. Sealing an epoch visits only these.
    with_admitted: BTreeSet<SlotIndex>,
    /// On shard 0: the slots whose interest other nodes may have yet to acknowledge.
    awaiting_nodes: BTreeSet<SlotIndex>,
}

impl Default for SubscriptionTable {
    fn default() -> Self {
        Self::with_key(&HashKey::fixed())
    }
}

impl SubscriptionTable {
    /// Creates an empty table.
    pub(crate) fn new() -> Self {
        Self::default()
    }

    pub(crate) fn with_key(hash_key: &HashKey) -> Self {
        SubscriptionTable {
            slots: Vec::new(),
            free: Vec::new(),
            index: KeyedMap::new(hash_key),
            recent: Hint::default(),
            by_client: DenseMap::default(),
            last_uses: KeyedMap::new(hash_key),
            with_admitted: BTreeSet::new(),
            awaiting_nodes: BTreeSet::new(),
        }
    }

    /// Returns the channel in a slot.
    pub(crate) fn at(&mut self, slot: SlotIndex) -> Option<&mut ChannelEntry> {
        self.slots.get_mut(slot)?.as_mut()
    }

    pub(crate) fn in_slot(&self, slot: SlotIndex) -> Option<&ChannelEntry> {
        self.slots.get(slot)?.as_ref()
    }

    /// Returns the number of slots, including the free ones.
    pub(crate) fn slot_count(&self) -> usize {
        self.slots.len()
    }

    /// Empties the table. Returns an iterator that frees one entry at a time.
    pub(crate) fn take_entries(&mut self) -> impl Iterator<Item = ()> + use<> {
        let SubscriptionTable { slots, free, index, recent: _, by_client, last_uses, with_admitted, awaiting_nodes } =
            self;
        awaiting_nodes.clear();
        with_admitted.clear();
        *free = Vec::new();
        *by_client = DenseMap::default();
        index.clear();
        last_uses.clear();
        std::mem::take(slots).into_iter().map(drop)
    }

    /// Returns the number of entries.
    pub(crate) fn len(&self) -> usize {
        self.index.len()
    }

    /// Returns when a channel was last used, if this shard has a record of that.
    pub(crate) fn last_use(&self, id: ChannelId) -> Option<Time> {
        self.get(id).map(|entry| entry.active).or_else(|| self.last_uses.get(&id).copied())
    }

    /// Records a use of a channel that was created or changed at `since`, and returns the previous one.
    pub(crate) fn record_use(&mut self, id: ChannelId, since: Time, at: Time) -> Time {
        if let Some(entry) = self.find(id).and_then(|slot| self.at(slot)) {
            let previous = entry.active;
            entry.active = previous.max(at);
            return previous;
        }
        let previous = self.last_uses.insert(id, at).map_or(since, |last_use| last_use.max(since));
        if previous > at {
            self.last_uses.insert(id, previous);
        }
        previous
    }

    /// Reduces the entry of a history that nobody uses to the time of its last use. Returns whether it did.
    pub(crate) fn free_if_unused(&mut self, id: ChannelId) -> bool {
        let Some(last_use) = self.get(id).filter(|entry| entry.is_freeable()).map(|entry| entry.active) else {
            return false;
        };
        self.remove(id);
        self.last_uses.insert(id, last_use);
        true
    }

    /// Returns a channel's slot.
    pub(crate) fn find(&self, id: ChannelId) -> Option<SlotIndex> {
        let recent = self.recent.get() as SlotIndex;
        if self.in_slot(recent).is_some_and(|entry| entry.id == id) {
            return Some(recent);
        }
        self.index.get(&id).copied().inspect(|slot| self.recent.set(*slot as u32))
    }

    /// Looks up a channel by id.
    pub(crate) fn get(&self, id: ChannelId) -> Option<&ChannelEntry> {
        self.slots.get(self.find(id)?)?.as_ref()
    }

    /// Returns a channel's slot, allocating one if necessary.
    pub(crate) fn find_or_insert(&mut self, id: ChannelId, channel: &Channel, since: Time) -> SlotIndex {
        let has_history = channel.history.is_some();
        self.find(id).unwrap_or_else(|| {
            let slot = self.open(id, channel.pattern.routing(), FirstHop::for_channel(channel), has_history, since);
            if let Some(entry) = self.at(slot) {
                entry.has_primary = channel.appends_at_primary();
            }
            slot
        })
    }

    /// Sets whether a channel's batches go to its primary, or to this shard's store.
    pub(in crate::broker) fn use_primary(&mut self, id: ChannelId, has_primary: bool) {
        if let Some(entry) = self.find(id).and_then(|slot| self.at(slot)) {
            entry.has_primary = has_primary;
        }
    }

    /// Like [`SubscriptionTable::find_or_insert`], for a broadcast channel that is not in the catalogue.
    pub(crate) fn slot_for_ephemeral(&mut self, id: ChannelId) -> SlotIndex {
        let (pattern, first_hop) = (Routing::PubSub, FirstHop::Plain(To::Everyone));
        self.find(id).unwrap_or_else(|| self.open(id, pattern, first_hop, false, Time::ZERO))
    }

    fn open(
        &mut self,
        id: ChannelId,
        pattern: Routing,
        first_hop: FirstHop,
        has_history: bool,
        since: Time,
    ) -> SlotIndex {
        let table_entry = ChannelEntry {
            id,
            pattern,
            first_hop,
            reading: has_history.then(Box::default),
            publishers: None,
            receivers: DenseMap::default(),
            siblings: BTreeSet::new(),
            has_remote_subscribers: false,
            nodes: None,
            active: self.last_uses.remove(&id).map_or(since, |last_use| last_use.max(since)),
            pending: 0,
            announced: Announced::No,
            awaiting_acks: Vec::new(),
            registrations: None,
            requests: Requests::default(),
            is_lingering: false,
            holds_interest: false,
            reported_several_subscribers: false,
            has_primary: true,
        };
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            self.slots.len() - 1
        });
        debug_assert!(matches!(self.slots.get(slot), Some(None)), "slot {slot} is not free");
        if let Some(entry) = self.slots.get_mut(slot) {
            *entry = Some(table_entry);
        }
        self.index.insert(id, slot);
        slot
    }

    /// Removes a channel and its subscribers.
    pub(crate) fn remove(&mut self, id: ChannelId) -> Option<ChannelEntry> {
        self.last_uses.remove(&id);
        let slot = self.index.remove(&id)?;
        self.free.push(slot);
        self.with_admitted.remove(&slot);
        let entry = self.slots.get_mut(slot)?.take()?;
        for serial in entry.receivers.keys() {
            self.by_client.remove(serial);
        }
        Some(entry)
    }

    /// Advances a client's queue position. Earlier positions are ignored.
    pub(crate) fn position(&mut self, serial: u64, position: u64) {
        let slot = self.by_client.get(&serial).copied();
        if let Some(receiver) = slot.and_then(|slot| self.at(slot)?.receivers.get_mut(&serial)) {
            receiver.position = receiver.position.max(Some(position));
        }
    }

    /// Iterates over all channels in the table.
    #[cfg(test)]
    pub(crate) fn entries(&self) -> impl Iterator<Item = &ChannelEntry> {
        self.slots.iter().flatten()
    }

    /// Looks up a local subscriber on any channel.
    pub(crate) fn receiver(&self, serial: u64) -> Option<&Receiver> {
        let slot = *self.by_client.get(&serial)?;
        self.slots.get(slot)?.as_ref()?.receivers.get(&serial)
    }

    /// Starts a pending subscription. `others` is the number of acknowledgements that an announcement needs.
    pub(crate) fn enter(&mut self, slot: SlotIndex, serial: u64, others: usize) -> Entry {
        self.reserve(slot);
        self.announce(slot, serial, others)
    }

    /// The first half of [`SubscriptionTable::enter`], which only keeps the entry and its interest from being removed.
    pub(crate) fn reserve(&mut self, slot: SlotIndex) {
        if let Some(entry) = self.at(slot) {
            entry.pending += 1;
        }
    }

    /// The second half of `enter`, for a subscription that has left the admission queue.
    pub(crate) fn announce(&mut self, slot: SlotIndex, serial: u64, others: usize) -> Entry {
        let Some(entry) = self.at(slot) else { return Entry::Ready };
        match entry.announced {
            Announced::Yes => Entry::Ready,
            Announced::No if others == 0 => {
                entry.announced = Announced::Yes;
                Entry::Ready
            }
            Announced::No => {
                entry.announced = Announced::Pending(others);
                entry.awaiting_acks.push(serial);
                Entry::Announce
            }
            Announced::Pending(_) => {
                entry.awaiting_acks.push(serial);
                Entry::Wait
            }
        }
    }

    pub(crate) fn set_awaiting_nodes(&mut self, id: ChannelId, is_awaiting: bool) {
        let Some(slot) = self.find(id) else { return };
        _ = if is_awaiting { self.awaiting_nodes.insert(slot) } else { self.awaiting_nodes.remove(&slot) };
    }

    /// The first slot from `start` on whose interest other nodes may have yet to acknowledge.
    pub(crate) fn next_awaiting_nodes(&self, start: SlotIndex) -> Option<SlotIndex> {
        self.awaiting_nodes.range(start..).next().copied()
    }

    /// Records an acknowledgement of this shard's interest. The last one returns the clients that can now proceed.
    pub(crate) fn on_interest_acknowledged(&mut self, id: ChannelId) -> Vec<u64> {
        let Some(entry) = self.find(id).and_then(|slot| self.at(slot)) else { return Vec::new() };
        match entry.announced {
            Announced::Pending(left) if left > 1 => entry.announced = Announced::Pending(left - 1),
            Announced::Pending(_) => {
                entry.announced = Announced::Yes;
                return std::mem::take(&mut entry.awaiting_acks);
            }
            Announced::No | Announced::Yes => {}
        }
        Vec::new()
    }

    /// Activates a pending subscription.
    pub(crate) fn activate(&mut self, slot: SlotIndex, serial: u64, receiver: Receiver) {
        if let Some(entry) = self.at(slot) {
            entry.pending = entry.pending.saturating_sub(1);
            entry.receivers.insert(serial, receiver);
            // A client with several subscriptions is indexed by its first.
            if !self.by_client.contains_key(&serial) {
                self.by_client.insert(serial, slot);
            }
            if receiver.is_admitted {
                self.with_admitted.insert(slot);
            }
        }
    }

    /// The channel's owner counts these subscribers from now on.
    pub(crate) fn mark_admitted(&mut self, slot: SlotIndex, serials: &[u64]) {
        for serial in serials {
            if let Some(subscriber) = self.at(slot).and_then(|entry| entry.receivers.get_mut(serial)) {
                subscriber.is_admitted = true;
                self.with_admitted.insert(slot);
            }
        }
    }

    /// Iterates over the channels from a slot on that may have a subscriber whom their owner has admitted.
    pub(crate) fn with_admitted(&self, first: SlotIndex) -> impl Iterator<Item = (SlotIndex, &ChannelEntry)> {
        self.with_admitted.range(first..).filter_map(|slot| Some((*slot, self.in_slot(*slot)?)))
    }

    /// Cancels a pending subscription. Returns `true` if none is left and the caller must withdraw the interest.
    pub(crate) fn refuse(&mut self, slot: SlotIndex) -> bool {
        let Some(entry) = self.at(slot) else { return false };
        entry.pending = entry.pending.saturating_sub(1);
        entry.withdraw()
    }

    /// Removes a subscriber. Returns `true` if none is left and the caller must withdraw the interest.
    pub(crate) fn leave(&mut self, slot: SlotIndex, serial: u64) -> bool {
        if self.by_client.get(&serial) == Some(&slot) {
            self.by_client.remove(&serial);
        }
        let Some(entry) = self.at(slot) else { return false };
        if let Some(reading) = &mut entry.reading {
            reading.catching_up.remove(&serial);
        }
        entry.receivers.remove(&serial).is_some() && entry.withdraw()
    }
}

impl ChannelEntry {
    fn withdraw(&mut self) -> bool {
        let last = self.receivers.is_empty() && self.pending == 0 && self.announced == Announced::Yes;
        if last {
            self.announced = Announced::No;
        }
        last
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::admission::TokenHash;
    use crate::model::channel::Properties;
    use crate::model::pattern::Pattern;

    fn channel(pattern: Pattern) -> Channel {
        Channel::from(Properties { token: TokenHash::of("t"), ..Properties::new(pattern) })
    }

    fn receiver() -> Receiver {
        let conn = ConnId { index: 0, generation: 0 };
        Receiver { conn, echo: true, encoding: Encoding::Frames, is_admitted: false, position: None }
    }

    #[test]
    fn subscriptions_wait_until_all_shards_acknowledge_the_interest() {
        let id = ChannelId::from_bits(1, 4);
        let mut table = SubscriptionTable::new();
        let slot = table.find_or_insert(id, &channel(Pattern::PubSub), Time::ZERO);
        assert_eq!(table.enter(slot, 1, 2), Entry::Announce);
        assert_eq!(table.enter(slot, 2, 2), Entry::Wait);
        assert_eq!(table.on_interest_acknowledged(id), [0u64; 0]);
        assert_eq!(table.on_interest_acknowledged(id), [1, 2]);
        assert_eq!(table.enter(slot, 3, 2), Entry::Ready);
    }

    #[test]
    fn last_subscriber_withdraws_the_interest_once() {
        let id = ChannelId::from_bits(1, 4);
        let mut table = SubscriptionTable::new();
        let slot = table.find_or_insert(id, &channel(Pattern::PubSub), Time::ZERO);
        for serial in [1, 2, 3] {
            assert_eq!(table.enter(slot, serial, 0), Entry::Ready);
        }
        table.activate(slot, 1, receiver());
        table.activate(slot, 2, receiver());
        assert!(!table.leave(slot, 1));
        assert!(!table.leave(slot, 1), "leaving twice has no effect");
        assert!(!table.leave(slot, 2), "one subscription is still pending");
        assert!(table.refuse(slot));
    }

    #[test]
    fn slot_is_reused_after_its_channel_is_removed() {
        let mut table = SubscriptionTable::new();
        let (a, b) = (ChannelId::from_bits(1, 4), ChannelId::from_bits(2, 4));
        let slot = table.find_or_insert(a, &channel(Pattern::Echo), Time::ZERO);
        assert!(table.remove(a).is_some());
        assert!(table.remove(a).is_none());
        assert_eq!(table.find_or_insert(b, &channel(Pattern::Echo), Time::ZERO), slot);
        assert!(table.get(a).is_none());
    }

    #[test]
    fn an_emptied_table_has_neither_entries_nor_last_uses() {
        let mut table = SubscriptionTable::new();
        let [freed, open] = [1, 2].map(|bits| ChannelId::from_bits(bits, 4));
        let mut settings = channel(Pattern::PubSub);
        settings.history = Some(Default::default());
        let used = Time::from_millis(5);
        for id in [freed, open] {
            table.find_or_insert(id, &settings, used);
        }
        assert!(table.free_if_unused(freed));
        assert_eq!((table.len(), table.last_use(freed), table.last_use(open)), (1, Some(used), Some(used)));
        assert_eq!(table.take_entries().count(), 2);
        assert_eq!((table.len(), table.last_use(freed), table.last_use(open)), (0, None, None));
        assert_eq!(table.find_or_insert(open, &settings, used), 0);
    }
}
