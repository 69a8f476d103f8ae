//! Admission of clients, from the request to the active subscription and its end.
//!
//! A new subscription may first wait in the [entrance](crate::broker::bus::entrance), a queue that paces bursts. Its steps are then:
//!
//! 1. Other shards acknowledge this shard's *interest*, that is, that it has subscribers on the channel. On a bridged channel, the
//!    subscription may then also wait for the bridge.
//! 2. Shard 0 counts the client against the node's limits. Further subscriptions that a client *adds* skip this step.
//! 3. The shard that owns the channel admits the client, if the channel has a limit or a queue.
//! 4. The history's primary sends the first page, if there is a history.

use std::net::IpAddr;

use super::bridge::Waits;
use crate::auth::account::Account;
use crate::auth::admission::{Headcount, SerialCipher, Verdict};
use crate::auth::backend_response::Scope;
use crate::auth::grant::Grant;
use crate::auth::identity::TokenError;
use crate::auth::tokens::Permissions;
use crate::base::boxed_map::BoxedMap;
use crate::base::cursor::{Cursor, Since};
use crate::base::id::{ChannelId, ClientId, FIRST_SHARD, ShardId};
use crate::broker::access::quotas;
use crate::broker::bus::entrance::Arrival;
use crate::broker::bus::interface::{
    AdapterId, Admitted, Key, Notification, Rejection, Replay, Role, Sink, Subscribe, Subscribing, Tag,
};
use crate::broker::bus::withdrawals::Withdrawal;
use crate::broker::bus::{Bus, Recipient};
use crate::broker::consumers::readers::{Reader, Readers, following};
use crate::broker::directory::{counts, interest, usage};
use crate::broker::router::Sender;
use crate::broker::router::owner::needs_approval;
use crate::broker::router::table::{ChannelEntry, Entry, FirstHop, Receiver, SlotIndex};
use crate::broker::store;
use crate::model::catalogue::Catalogue;
use crate::model::name::ChannelName;
use crate::model::pattern::Pattern;
use crate::model::storage::StorageError;
use crate::peer_message::presence::PresenceBroadcast;
use crate::peer_message::{AssignedBatch, AssignedMessage, LinkMessage, NodeCommand, Page, Wanted};
use crate::settings::Config;
use crate::telemetry::event::Event;
use crate::telemetry::metrics::Limit;

/// The epoch of a verdict that no owner has given. It is valid in every epoch.
const ANY_EPOCH: u64 = 0;
/// The most messages in the first page of an added subscription. Its adapter paces the rest, because many may start at once.
const ADDED_FIRST_PAGE: u64 = 16;

#[derive(Debug)]
struct Pending {
    /// `None` once the adapter has cancelled the request. Whatever it is granted later is released.
    adapter: Option<AdapterId>,
    client: ClientId,
    request: Subscribe,
    name: Option<ChannelName>,
    slot: Option<SlotIndex>,
    /// The epoch in which admission was last requested. From then on shard 0 counts the client.
    asked: Option<u64>,
    /// Whether it only waits for its first page.
    is_granted: bool,
    is_at_entrance: bool,
    role: Role,
}

impl Pending {
    fn new(
        bus: &Bus,
        adapter: AdapterId,
        client: ClientId,
        request: Subscribe,
        slot: Option<SlotIndex>,
        role: Role,
    ) -> Self {
        let name = bus.catalogue.name_of(request.grant.channel()).cloned();
        Pending {
            adapter: Some(adapter),
            client,
            request,
            name,
            slot,
            asked: None,
            is_granted: false,
            is_at_entrance: false,
            role,
        }
    }

    fn first_page(&self) -> Wanted {
        let wanted = following(self.request.since);
        if self.role == Role::Added { Wanted { limit: ADDED_FIRST_PAGE, ..wanted } } else { wanted }
    }

    /// Whether its name has another channel, or is about to, as after a conversion. Its client must then retry, and not give up.
    fn is_replaced(&self, bus: &Bus) -> bool {
        let current = self.name.as_ref().and_then(|name| bus.catalogue.find(name.as_str()));
        current.is_some_and(|id| id != self.request.grant.channel() || bus.is_conversion_due(id))
    }

    fn is_subscriber(&self) -> bool {
        self.slot.is_some() && self.request.grant.permissions().receive
    }
}

/// The owner's or shard 0's response to a request for admission, or the store's refusal of its first page.
#[derive(Clone, Copy, Debug)]
pub(in crate::broker) struct Decision {
    pub(in crate::broker) verdict: Verdict,
    /// The client's position in the round-robin queue.
    pub(in crate::broker) position: Option<u64>,
    /// Why the first page could not be read.
    pub(in crate::broker) error: Option<StorageError>,
}

impl From<Verdict> for Decision {
    fn from(verdict: Verdict) -> Self {
        Decision { verdict, position: None, error: None }
    }
}

/// A sibling's request to count a client.
pub(in crate::broker) struct CountRequest {
    pub(in crate::broker) client: ClientId,
    pub(in crate::broker) channel: ChannelId,
    pub(in crate::broker) from: IpAddr,
    pub(in crate::broker) pull: bool,
    pub(in crate::broker) is_subscriber: bool,
    pub(in crate::broker) epoch: u64,
}

/// The pending subscriptions of one shard.
#[derive(Debug)]
pub(in crate::broker) struct Subscriptions {
    pending: BoxedMap<Key, Pending>,
    /// The subscriptions that were pending when the node was evicted. They are rejected a limited number at a time.
    evicted: BoxedMap<Key, Pending>,
    /// On shard 0: the clients of the whole node.
    count: Option<Headcount>,
    /// Makes client ids unguessable. Its key is drawn at the first use.
    cipher: Option<SerialCipher>,
    bridge_waits: Waits,
}

fn is_decided_by_owner(bus: &Bus, channel: ChannelId, pull: bool) -> bool {
    bus.catalogue.get(channel).is_some_and(|entry| needs_approval(&entry.channel, pull))
}

fn has_history(bus: &mut Bus, slot: SlotIndex) -> bool {
    bus.router.table.at(slot).is_some_and(|entry| entry.reading.is_some())
}

fn subscriber_count(bus: &Bus, slot: SlotIndex) -> usize {
    bus.router.table.in_slot(slot).map_or(0, |entry| entry.receivers.len())
}

impl Subscriptions {
    pub(in crate::broker) fn new(shard: ShardId, config: &Config) -> Self {
        let count = (shard == FIRST_SHARD).then(|| Headcount::new(config.clients_max, config.clients_per_address_max));
        Subscriptions {
            pending: BoxedMap::new(),
            evicted: BoxedMap::new(),
            count,
            cipher: None,
            bridge_waits: Waits::default(),
        }
    }

    /// The id for a new client of a channel. It is unguessable if replies can be addressed to it.
    pub(in crate::broker) fn next_client(&mut self, bus: &mut Bus, slot: SlotIndex) -> ClientId {
        let mut client = bus.next_client();
        if bus.router.table.at(slot).is_some_and(|entry| matches!(entry.first_hop, FirstHop::Envelopes(_))) {
            client.serial =
                self.cipher.get_or_insert_with(|| SerialCipher::new(&mut bus.env.random)).encrypt(client.serial);
        }
        client
    }

    /// Returns `None` if the channel does not exist. `has_waited`: it has waited for the channel to open, and skips the entrance.
    pub(in crate::broker) fn subscribe(
        &mut self,
        bus: &mut Bus,
        adapter: AdapterId,
        request: Subscribe,
        role: Role,
        has_waited: bool,
    ) -> Option<Subscribing> {
        let channel = request.grant.channel();
        let slot = bus.slot(channel)?;
        let request = Subscribe { pull: request.pull && request.grant.permissions().receive, ..request };
        let client = self.next_client(bus, slot);
        let client = if request.once { client.once() } else { client };
        let key = Key::of(client);
        bus.router.table.reserve(slot);
        if !has_waited && !bus.common.entrance.is_open() {
            let account = Account::new(request.grant.identity(), request.from);
            bus.common.entrance.push(Some(account), Arrival::Subscription(key));
            let pending = Pending::new(bus, adapter, client, request, Some(slot), role);
            self.pending.insert(key, Pending { is_at_entrance: true, ..pending });
            return Some(Subscribing::Pending(key));
        }
        let entry = bus.router.table.announce(slot, key.0, interest::acknowledgements_needed(bus, channel));
        let is_immediate = entry == Entry::Ready
        && role == Role::Client
        // Messages that this shard has sent to itself must not be overtaken.
        && bus.router.inbox.is_empty()
        && !has_history(bus, slot)
        && Waits::needed(bus, channel).is_none()
        && !is_decided_by_owner(bus, channel, request.pull)
        && self.count.as_mut().is_some_and(|count| count.enter(request.from).is_ok());
        if is_immediate {
            return Some(Subscribing::Admitted(Admitted {
                client,
                request,
                slot: Some(slot),
                position: None,
                page: None,
                translated: None,
                role,
            }));
        }
        self.pending.insert(key, Pending::new(bus, adapter, client, request, Some(slot), role));
        let steps = self.start(bus, channel, key, entry);
        if !has_waited {
            bus.count_subscription_requests(steps);
        }
        Some(Subscribing::Pending(key))
    }

    /// Starts a subscription that has reached the front of the entrance queue.
    pub(in crate::broker) fn on_turn(&mut self, bus: &mut Bus, readers: &mut Readers, key: Key) {
        let Some(pending) = self.pending.get_mut(&key) else { return };
        let channel = pending.request.grant.channel();
        pending.is_at_entrance = false;
        // A cancelled subscription is not started. Its client may have asked again, and must not use the window twice.
        match pending.slot.filter(|slot| pending.adapter.is_some() && bus.router.table.find(channel) == Some(*slot)) {
            Some(slot) => {
                let entry = bus.router.table.announce(slot, key.0, interest::acknowledgements_needed(bus, channel));
                let steps = self.start(bus, channel, key, entry);
                bus.count_subscription_requests(steps);
            }
            None => {
                self.settle(bus, readers, key, Verdict::Absent.into());
                bus.remove_if_idle(channel);
            }
        }
    }

    /// Takes the first step after the entrance. Returns the number of steps that involve shard 0.
    fn start(&mut self, bus: &mut Bus, channel: ChannelId, key: Key, entry: Entry) -> usize {
        match entry {
            Entry::Ready => self.request_admission(bus, key),
            Entry::Announce => interest::announce(bus, channel),
            Entry::Wait => {}
        }
        1 + usize::from(entry == Entry::Announce)
    }

    /// Why a pending subscription has not been admitted in time.
    pub(in crate::broker) fn cause_of_timeout(&self, catalogue: &Catalogue, key: Key) -> Rejection {
        match self.pending.get(&key) {
            Some(pending) if pending.is_at_entrance => Rejection::EntranceFull,
            Some(pending) if pending.is_granted => store::timeout_error(catalogue, pending.request.grant.channel())
                .map_or(Rejection::Unavailable, Rejection::Engine),
            _ => Rejection::Unavailable,
        }
    }

    /// Admits a client that subscribes later. `label` must be the id of a named channel, or [`ChannelId::NONE`].
    pub(in crate::broker) fn connect(
        &mut self,
        bus: &mut Bus,
        adapter: AdapterId,
        label: ChannelId,
        from: IpAddr,
    ) -> Key {
        let (client, grant) = (bus.next_client(), Grant::configured(label, Permissions::ALL));
        let request = Subscribe { grant, from, echo: false, pull: false, since: Since::Now, once: false };
        let key = Key::of(client);
        self.pending.insert(key, Pending::new(bus, adapter, client, request, None, Role::Client));
        self.request_admission(bus, key);
        key
    }

    pub(in crate::broker) fn cancel(&mut self, key: Key) {
        if let Some(pending) = self.pending.get_mut(&key).or_else(|| self.evicted.get_mut(&key)) {
            pending.adapter = None;
        }
    }

    /// Rejects the pending subscriptions whose grant rests on a response that a recheck has withdrawn.
    pub(in crate::broker) fn reject_rechecked(&mut self, bus: &mut Bus, scope: &Scope) {
        for (&key, pending) in &mut self.pending {
            let grant = &pending.request.grant;
            if grant.backend_rights().is_some()
                && grant.identity().is_some_and(|identity| scope.has_user(identity.user()))
                && bus.catalogue.name_of(grant.channel()).is_some_and(|name| scope.has_channel(name))
                && let Some(adapter) = pending.adapter.take()
            {
                bus.notify(Tag { adapter, key }, Notification::Rejected(Rejection::Unavailable));
            }
        }
    }

    pub(in crate::broker) fn request(&self, key: Key) -> Option<&Subscribe> {
        self.pending.get(&key).map(|pending| &pending.request)
    }

    pub(in crate::broker) fn is_granted(&self, key: Key) -> bool {
        self.pending.get(&key).is_some_and(|pending| pending.is_granted)
    }

    /// Continues a subscription once this shard's interest is acknowledged.
    pub(in crate::broker) fn request_admission(&mut self, bus: &mut Bus, key: Key) {
        if bus.router.exports.is_some()
            && let Some(channel) = self
                .pending
                .get(&key)
                .filter(|pending| pending.is_subscriber())
                .map(|pending| pending.request.grant.channel())
            && let Some(name) = Waits::needed(bus, channel)
        {
            return self.bridge_waits.add(bus, channel, name, key);
        }
        self.ask_for_admission(bus, key);
    }

    /// The subscribers of a channel need not wait for the bridge any longer.
    pub(in crate::broker) fn on_bridge_ready(&mut self, bus: &mut Bus, channel: ChannelId) {
        for key in self.bridge_waits.release(bus, channel) {
            self.ask_for_admission(bus, key);
        }
    }

    pub(in crate::broker) fn on_bridge_timer(&mut self, bus: &mut Bus) {
        if let Some(channel) = self.bridge_waits.on_timer() {
            self.on_bridge_ready(bus, channel);
        }
    }

    fn ask_for_admission(&mut self, bus: &mut Bus, key: Key) {
        if let Some(pending) = self.pending.get_mut(&key) {
            let (epoch, &Subscribe { ref grant, from, pull, .. }) = (bus.epoch(), &pending.request);
            pending.asked = Some(epoch);
            let (client, channel, is_subscriber) = (pending.client, grant.channel(), pending.is_subscriber());
            match pending.role {
                Role::Client => {
                    bus.count_towards_limit(NodeCommand::Count { client, channel, from, pull, is_subscriber, epoch })
                }
                Role::Added if is_subscriber && is_decided_by_owner(bus, channel, pull) => {
                    bus.send(LinkMessage::Admit { client, channel, pull, epoch })
                }
                Role::Added => bus.send(LinkMessage::Admission {
                    client,
                    verdict: Verdict::Admitted,
                    epoch: ANY_EPOCH,
                    position: None,
                }),
            }
        }
    }

    /// On shard 0: counts a client, and responds or passes the request on to the channel's owner.
    pub(in crate::broker) fn count(&mut self, bus: &mut Bus, request: CountRequest) {
        let CountRequest { client, channel, from, pull, is_subscriber, epoch } = request;
        debug_assert!(self.count.is_some(), "only shard 0 counts clients");
        let counted = self.count.as_mut().map_or(Ok(()), |count| count.enter(from));
        if client.session != bus.node_session() {
            // Its shard rejects it when it handles the node's eviction.
            return;
        }

        let verdict = match (counted, bus.catalogue.get(channel)) {
            (Err(verdict), _) => verdict,
            (Ok(()), None) if bus.is_ephemeral(channel) || channel == ChannelId::NONE => Verdict::Admitted,
            (Ok(()), None) => Verdict::Absent,
            (Ok(()), Some(entry)) if !(is_subscriber && needs_approval(&entry.channel, pull)) => Verdict::Admitted,
            // Its shard asks the owner itself when the new epoch opens.
            (Ok(()), Some(_)) if epoch < bus.epoch() => return,
            (Ok(()), Some(_)) => return bus.send(LinkMessage::Admit { client, channel, pull, epoch }),
        };
        bus.send(LinkMessage::Admission { client, verdict, epoch: ANY_EPOCH, position: None });
    }

    /// On shard 0: whether the node's limits would admit a client from this address.
    pub(in crate::broker) fn has_room_for(&mut self, from: IpAddr) -> bool {
        let has_room = self.count.as_mut().is_none_or(|count| count.enter(from).is_ok());
        if has_room {
            self.uncount(from);
        }
        has_room
    }

    pub(in crate::broker) fn uncount(&mut self, from: IpAddr) {
        if let Some(count) = &mut self.count {
            count.leave(from);
        }
    }

    /// At the owner: decides on a subscription.
    pub(in crate::broker) fn decide(bus: &mut Bus, client: ClientId, channel: ChannelId, pull: bool, epoch: u64) {
        // Clients of a node that has left may still be connected, and count towards the limit.
        let is_uncertain = bus.members().lingering().next().is_some();
        let (verdict, position) = match (bus.catalogue.get(channel), bus.owner_state(channel)) {
            (Some(entry), Some(_)) if entry.channel.client_limit.is_some() && is_uncertain => {
                (Verdict::Undecided, None)
            }
            (Some(entry), Some(owner)) => match owner.admit(&entry.channel, client, pull) {
                Ok(position) => (Verdict::Admitted, position),
                Err(_) => (Verdict::ChannelFull, None),
            },
            _ => (Verdict::Absent, None),
        };
        bus.send(LinkMessage::Admission { client, verdict, epoch, position });
    }

    /// Handles `LinkMessage::Admission`.
    pub(in crate::broker) fn on_decision(
        &mut self,
        bus: &mut Bus,
        readers: &mut Readers,
        key: Key,
        epoch: u64,
        decision: Decision,
    ) {
        // After a stale decision the request is repeated.
        if epoch == ANY_EPOCH || !bus.is_stale(epoch) {
            self.settle(bus, readers, key, decision);
        }
    }

    /// A message that was assigned to a pending subscriber can arrive before the owner's decision, and implies it. Returns
    /// whether a recipient was pending.
    pub(in crate::broker) fn admit_recipients(
        &mut self,
        bus: &mut Bus,
        readers: &mut Readers,
        assigned: &AssignedBatch,
    ) -> bool {
        if self.pending.is_empty() || assigned.epoch.is_none_or(|epoch| bus.is_stale(epoch)) {
            return false;
        }
        let mut any = false;
        for &AssignedMessage { serial, position, .. } in &assigned.messages {
            if self.pending.get(&Key(serial)).is_some_and(|pending| pending.asked.is_some()) {
                self.settle(
                    bus,
                    readers,
                    Key(serial),
                    Decision { position: Some(position), ..Verdict::Admitted.into() },
                );
                any = true;
            }
        }
        any
    }

    /// Applies a decision to a pending subscription.
    pub(in crate::broker) fn settle(&mut self, bus: &mut Bus, readers: &mut Readers, key: Key, decision: Decision) {
        let Some(mut pending) = self.take(bus, key) else { return };
        let channel = pending.request.grant.channel();
        // The channel may have been removed here while its owner still had it.
        let exists = pending.slot.is_none_or(|slot| bus.router.table.find(channel) == Some(slot));
        let rejection = match decision.verdict {
            verdict if (!exists || verdict == Verdict::Absent) && pending.is_replaced(bus) => Rejection::Unavailable,
            _ if !exists => Rejection::NoChannel,
            Verdict::Absent => Rejection::NoChannel,
            Verdict::NodeFull => Rejection::NodeFull,
            Verdict::AddressFull => Rejection::AddressFull,
            Verdict::ChannelFull => Rejection::ChannelFull,
            Verdict::Undecided => match decision.error {
                Some(error @ (StorageError::RelayOverloaded | StorageError::EngineUnavailable)) => {
                    Rejection::Engine(error)
                }
                _ => Rejection::Unavailable,
            },
            Verdict::Admitted => {
                // The workers of a queue lease their tasks instead.
                let needs_page = pending.is_subscriber()
                    && pending.slot.is_some_and(|slot| has_history(bus, slot))
                    && !bus.catalogue.is(channel, |channel| channel.pattern == Pattern::WorkQueue);
                let adapter = if needs_page { pending.adapter } else { None };
                let Some(adapter) = adapter else {
                    return admit(bus, pending, decision.position, None, None);
                };
                pending.is_granted = true;
                let account = quotas::engine_account(bus, &pending.request.grant, pending.request.from);
                readers.query_for(bus, account, channel, Reader::Pending(key), pending.first_page());
                self.pending.insert(key, pending);
                return bus.notify(Tag { adapter, key }, Notification::CatchingUp);
            }
        };
        if let Some(adapter) = pending.adapter {
            match rejection {
                Rejection::NodeFull => bus.limit_reached(Limit::Clients),
                Rejection::AddressFull => bus.limit_reached(Limit::ClientsPerAddress),
                Rejection::ChannelFull => bus.limit_reached(Limit::ChannelClients),
                Rejection::NoChannel
                | Rejection::TokenEnded
                | Rejection::JwtExpired
                | Rejection::JwtRevoked
                | Rejection::UserBanned
                | Rejection::Unavailable
                | Rejection::EntranceFull
                | Rejection::Engine(_)
                | Rejection::PresenceFull
                | Rejection::MemoryExhausted => {}
            }
            bus.notify(Tag { adapter, key }, Notification::Rejected(rejection));
        }
        if decision.verdict == Verdict::Admitted && is_decided_by_owner(bus, channel, pending.request.pull) {
            bus.send(LinkMessage::Leave { client: pending.client, channel });
        }
        if pending.role == Role::Client
            && pending.asked.is_some()
            && !matches!(decision.verdict, Verdict::NodeFull | Verdict::AddressFull)
        {
            bus.send_to_shard(FIRST_SHARD, NodeCommand::Uncount(pending.request.from));
        }
        if exists && let Some(slot) = pending.slot {
            interest::release(bus, channel, slot);
        }
    }

    pub(in crate::broker) fn on_first_page(
        &mut self,
        bus: &mut Bus,
        key: Key,
        page: Box<Page>,
        translated: Option<Cursor>,
    ) {
        if let Some(pending) = self.take(bus, key) {
            admit(bus, pending, None, Some(page), translated);
        }
    }

    /// Removes a pending subscription, and rejects it if its token has ended in the meantime.
    fn take(&mut self, bus: &mut Bus, key: Key) -> Option<Pending> {
        let mut pending = self.pending.remove(&key)?;
        let (grant, millis) = (&pending.request.grant, bus.millis());
        if let Some(token) = grant.token()
            && bus.catalogue.get(grant.channel()).is_some()
            && bus.catalogue.scoped_tokens().get(grant.channel(), token).is_none_or(|token| token.has_expired(millis))
            && let Some(adapter) = pending.adapter.take()
        {
            bus.notify(Tag { adapter, key }, Notification::Rejected(Rejection::TokenEnded));
        }
        if let Some(Err(error)) = grant.identity().map(|identity| bus.current().check(identity))
            && let Some(adapter) = pending.adapter.take()
        {
            let rejection = match error {
                TokenError::Revoked(_) => Rejection::JwtRevoked,
                TokenError::Banned(_) => Rejection::UserBanned,
                _ => Rejection::JwtExpired,
            };
            bus.notify(Tag { adapter, key }, Notification::Rejected(rejection));
        }
        Some(pending)
    }

    /// A new epoch is open: requests that an owner has to decide are repeated.
    pub(in crate::broker) fn on_epoch_opened(&mut self, bus: &mut Bus, readers: &mut Readers) {
        let epoch = bus.epoch();
        let mut absent = Vec::new();
        for (key, pending) in &mut self.pending {
            // A request from this epoch is still valid, and the owner must not get it twice.
            let is_outdated = pending.asked.is_some_and(|asked| asked < epoch);
            if !pending.is_subscriber() || !is_outdated {
                continue;
            }
            pending.asked = Some(epoch);
            let channel = pending.request.grant.channel();
            let pull = pending.request.pull;
            if is_decided_by_owner(bus, channel, pull) {
                pending.is_granted = false;
                bus.send(LinkMessage::Admit { client: pending.client, channel, pull, epoch });
            } else if bus.catalogue.get(channel).is_none() {
                absent.push(*key);
            }
        }

        for key in absent {
            self.settle(bus, readers, key, Verdict::Absent.into());
        }
    }

    /// Removes a client from its channel, here and at the owner, and from the node's count.
    pub(in crate::broker) fn disconnect(
        &mut self,
        bus: &mut Bus,
        readers: &mut Readers,
        sender: &Sender,
        from: IpAddr,
    ) {
        bus.metrics().left();
        match &mut self.count {
            // Messages that this shard has sent to itself must not be overtaken.
            Some(count) if bus.router.inbox.is_empty() => count.leave(from),
            _ => bus.release_from_limit(NodeCommand::Uncount(from)),
        }
        Self::unsubscribe(bus, readers, sender);
    }

    /// Removes a subscription from its channel, here and at the owner.
    #[inline]
    pub(in crate::broker) fn unsubscribe(bus: &mut Bus, readers: &mut Readers, sender: &Sender) {
        let Sender { client, channel, slot, .. } = *sender;
        quotas::remove_client(bus, client.serial);
        if !bus.common.recipients.is_empty() && bus.common.recipients.remove(&Key::of(client)).is_some() {
            // Some subscribers are recipients too. Their departure must not keep an abandoned stream from expiring.
            if bus.router.is_admitted(channel, client.serial) {
                bus.router.dismiss(channel, client.serial);
                usage::record_unannounced(bus, channel);
            } else {
                usage::record_read(bus, channel);
            }
        }
        if !bus.router.skipping.is_empty() {
            bus.router.skipping.stop(channel, client.serial);
        }
        readers.remove_subscriber(Key::of(client));
        if bus.router.table.find(channel) != Some(slot) {
            return;
        }
        if bus.router.table.receiver(client.serial).is_some_and(|subscriber| subscriber.is_admitted) {
            bus.send(LinkMessage::Leave { client, channel });
        }
        let before = subscriber_count(bus, slot);
        let is_postponed = bus.postpone_withdrawal(channel, None);
        let is_last = bus.router.table.leave(slot, client.serial);
        if !is_postponed {
            report_departure(bus, readers, channel, slot, before, is_last);
        } else if before > 1 {
            // Subscribers that are catching up may wait for the live group to become empty.
            readers.unfollow_if_idle(bus, channel);
        }
    }

    /// Reports the postponed departures to the other shards, until the window towards shard 0 is full again.
    pub(in crate::broker) fn continue_withdrawing(bus: &mut Bus, readers: &mut Readers) {
        bus.send_releases();
        while let Some(withdrawal) = bus.next_withdrawal() {
            match withdrawal {
                Withdrawal::Member(channel, client) => {
                    // The members of an ended node session have been removed everywhere.
                    if client.session == bus.node_session() {
                        bus.broadcast(None, channel, client, PresenceBroadcast::Left);
                    }
                    bus.count_departure();
                }
                Withdrawal::Subscribers(channel) => match bus.router.table.find(channel) {
                    Some(slot) => {
                        let is_last = bus.router.table.at(slot).is_some_and(ChannelEntry::release_interest);
                        // Any number of subscribers may have left. A withdrawal implies the new number.
                        report_departure(bus, readers, channel, slot, if is_last { 0 } else { usize::MAX }, is_last);
                    }
                    None => bus.count_departure(),
                },
            }
        }
    }

    /// The node was evicted, and the subscription table is about to be dropped.
    pub(in crate::broker) fn reject_all(&mut self, bus: &mut Bus, readers: &mut Readers) {
        for key in self.pending.keys().copied().take(bus.step_size()).collect::<Vec<_>>() {
            self.settle(bus, readers, key, Verdict::Undecided.into());
        }
        self.evicted.append(&mut self.pending);
    }

    pub(in crate::broker) fn is_rejecting(&self) -> bool {
        !self.evicted.is_empty()
    }

    pub(in crate::broker) fn continue_rejecting(&mut self, bus: &mut Bus) {
        for (key, pending) in std::iter::from_fn(|| self.evicted.pop_first()).take(bus.step_size()) {
            if let Some(adapter) = pending.adapter {
                bus.notify(Tag { adapter, key }, Notification::Rejected(Rejection::Unavailable));
            }
            if pending.role == Role::Client && pending.asked.is_some() {
                bus.send_to_shard(FIRST_SHARD, NodeCommand::Uncount(pending.request.from));
            }
        }
    }
}

/// Tells other shards that subscribers have left a channel, of which this shard had `before`.
#[inline]
fn report_departure(
    bus: &mut Bus,
    readers: &mut Readers,
    channel: ChannelId,
    slot: SlotIndex,
    before: usize,
    is_last: bool,
) {
    counts::on_local_change(bus, channel, before);
    if is_last {
        interest::withdraw(bus, channel);
    }
    if has_history(bus, slot) {
        readers.unfollow_if_idle(bus, channel);
    }
    bus.remove_if_idle(channel);
    bus.count_departure();
}

fn admit(bus: &mut Bus, pending: Pending, position: Option<u64>, page: Option<Box<Page>>, translated: Option<Cursor>) {
    let Pending { adapter, client, request, slot, role, .. } = pending;
    let admitted = Admitted { client, request, slot, position, page, translated, role };
    match adapter {
        Some(adapter) => bus.notify(Tag { adapter, key: Key::of(client) }, Notification::Admitted(admitted)),
        None => abandon(bus, admitted),
    }
}

/// Releases everything that an admitted client holds.
pub(in crate::broker) fn abandon(bus: &mut Bus, admitted: Admitted) {
    let Admitted { client, request, slot, role, .. } = admitted;
    let channel = request.grant.channel();
    if is_decided_by_owner(bus, channel, request.pull) {
        bus.send(LinkMessage::Leave { client, channel });
    }
    if role == Role::Client {
        bus.send_to_shard(FIRST_SHARD, NodeCommand::Uncount(request.from));
    }
    if let Some(slot) = slot {
        interest::release(bus, channel, slot);
    }
}

/// Starts delivering to a client. Returns its handle for publishing, and the first page if there is a history.
pub(in crate::broker) fn activate(
    bus: &mut Bus,
    readers: &mut Readers,
    adapter: AdapterId,
    admitted: Admitted,
    sink: Sink,
) -> (Sender, Option<Replay>) {
    let Admitted { client, request, slot, position, page, role, .. } = admitted;
    let channel = request.grant.channel();
    let key = Key::of(client);
    let is_subscriber = request.grant.permissions().receive;
    if role == Role::Client {
        bus.metrics().joined();
    }
    bus.report(Event::ClientJoined { channel, client });
    // The adapter of an added subscription reports its refusals, which plain pub-sub has only with a bridge.
    let may_be_refused = || {
        bus.catalogue.get(channel).is_some_and(|entry| entry.channel.pattern != Pattern::PubSub)
            || bus.catalogue.is(channel, |channel| channel.has_storage_settings() || channel.feed.is_some())
            || bus.router.exports.is_some()
    };
    if matches!(sink, Sink::Adapter(_)) || !is_subscriber || role == Role::Added && may_be_refused() {
        let added_to = (role == Role::Added).then_some(channel);
        bus.common.recipients.insert(key, Recipient { adapter, sink, added_to });
    }
    let Some(slot) = slot else { return (sink.detached(client, channel), None) };
    let sender = Sender { slot, ..sink.detached(client, channel) };
    if sender.encoding.is_tagged() {
        bus.add_label(channel);
    }
    if !is_subscriber {
        bus.router.admit(slot, key.0);
        interest::release(bus, channel, slot);
        return (sender, None);
    }
    let is_admitted = is_decided_by_owner(bus, channel, request.pull);
    let subscriber = Receiver { echo: request.echo, is_admitted, position, ..sink.receiver() };
    bus.router.table.activate(slot, key.0, subscriber);
    counts::on_local_change(bus, channel, subscriber_count(bus, slot));
    let mut replay = page.map(|page| readers.replay(bus, channel, key, subscriber, page));
    if let Some(replay) = replay.as_mut().filter(|_| role == Role::Added) {
        readers.fit_next_page(replay);
    }
    (sender, replay)
}
