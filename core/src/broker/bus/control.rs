//! This shard's pending requests to shard 0 and the control plane: catalogue changes, operator requests and metrics.
//! A *proposal* asks Raft to commit a change. If the node has an *engine* (a shared Redis store), revocations of users and the
//! definitions of shared feeds and webhooks are sent there instead.
//!
//! Proposals and their outcomes travel in lists: what one input causes is sent together, with one message for each shard.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use smallvec::SmallVec;

use super::interface::{ControlRequest, Key, Notification, Tag};
use super::reservations::{Reservations, Resource};
use super::shard_lists::ShardLists;
use super::{Bus, Deferred};
use crate::auth::admission::CreateRates;
use crate::base::boxed_map::BoxedMap;
use crate::base::id::{ChannelId, FIRST_SHARD, ShardId};
use crate::base::lookup_map::{HashKey, KeyedMap};
use crate::base::serial_map::SerialMap;
use crate::effect::Effect;
use crate::model::catalogue::{Command, CreationLimits, Outcome};
use crate::model::channel::Channel;
use crate::model::definition::{DefinitionError, Edit};
use crate::model::name::ChannelName;
use crate::model::operator::{Operation, Refused, Standing};
use crate::model::revocations::Revocation;
use crate::peer_message::relay::RequestId;
use crate::peer_message::{NodeCommand, Ticket};
use crate::redis::{Content, Define, Revoke};
use crate::settings::Config;
use crate::telemetry::metrics::{Limit, Metrics};
use crate::webhook::HookId;

/// The most requests of one shard to revoke a user or lift a revocation that may wait for the engine. Changes of definitions have the same
/// limit.
const IN_ENGINE_MAX: usize = 4_096;

/// Who has proposed a change.
#[derive(Debug)]
pub(in crate::broker) enum Proposer {
    Adapter(Tag),
    /// The deletion of an unused channel.
    Expiry(ChannelId),
    /// An unused channel that is kept leaves the quota of its creator.
    QuotaRelease(ChannelId),
    /// The webhook is deleted or disabled because of its endpoint's responses.
    Webhook(ChannelId, HookId),
    /// On shard 0: a change of the partition's record.
    Storage,
    /// A client has used a name without an entry, or one whose conversion is due. A creation counts towards this address.
    FirstUse(ChannelName, Option<IpAddr>),
    /// On shard 0: an entry differs from its namespace.
    EntryUpdate,
    /// On shard 0: the pass that seals channels for their conversion.
    Conversion,
    /// The attempt to copy a sealed channel to this storage key.
    Copy(ChannelId, u64),
    /// Like `Adapter`, for a change that keeps a channel from expiring. The request with this key does so meanwhile.
    Keeping(Tag, ChannelId, Key),
    /// On shard 0: one proposal for all shards that create this name.
    Shared(ChannelName),
    /// On shard 0: a shard's creation of a token or of a channel without a name.
    Reserving(Resource, ShardId, Ticket),
    /// On shard 0: a relay has deleted the channel everywhere.
    Relay(RequestId),
    /// On shard 0: the catalogue lacks this definition of the engine.
    Definition(ChannelName),
}

/// A change that a shard has sent to shard 0.
#[derive(Debug)]
pub(in crate::broker) struct Proposal {
    pub(in crate::broker) from: ShardId,
    pub(in crate::broker) ticket: Ticket,
    pub(in crate::broker) command: Box<Command>,
    /// The address that a new channel counts towards.
    pub(in crate::broker) address: Option<IpAddr>,
}

#[derive(Debug)]
struct MetricsSum {
    tag: Tag,
    sum: Box<Metrics>,
    missing: usize,
}

#[derive(Debug)]
pub(in crate::broker) struct ControlRequests {
    proposals: SerialMap<Ticket, Proposer>,
    /// These two wait for [`Deferred::Proposals`].
    unsent_proposals: Vec<(Ticket, Box<Command>, Option<IpAddr>)>,
    unsent_outcomes: ShardLists<(Ticket, Outcome)>,
    operations: BTreeMap<Ticket, Tag>,
    /// The requests to revoke a user or lift a revocation that await the engine's response. Only a request to lift has the user.
    in_engine: BoxedMap<Ticket, (Tag, Option<Arc<str>>)>,
    /// Clients' changes of definitions that await the engine's response, each with the name of the definition.
    edits: BoxedMap<Ticket, (Tag, ChannelName)>,
    metrics: BoxedMap<Ticket, MetricsSum>,
    /// On shard 0: how fast each address creates channels.
    create_rates: CreateRates,
    /// On shard 0: the proposals that wait for each [`Proposer::Shared`]. The first is the one that was passed on.
    shared: KeyedMap<ChannelName, SmallVec<(ShardId, Ticket), 1>>,
    channel_reservations: Reservations<Proposal>,
    token_reservations: Reservations<Proposal>,
}

impl ControlRequests {
    pub(in crate::broker) fn new(config: &Config, hash_key: &HashKey) -> Self {
        let (proposals, operations, metrics) = Default::default();
        ControlRequests {
            proposals,
            unsent_proposals: Vec::new(),
            unsent_outcomes: ShardLists::default(),
            operations,
            in_engine: BoxedMap::new(),
            edits: BoxedMap::new(),
            metrics,
            create_rates: CreateRates::new(config.create_rate_max, config.addresses_max),
            shared: KeyedMap::new(hash_key),
            channel_reservations: Reservations::new(),
            token_reservations: Reservations::new(),
        }
    }

    /// `from` is the address that a new channel counts towards.
    pub(in crate::broker) fn propose(
        &mut self,
        bus: &mut Bus,
        proposer: Proposer,
        command: Command,
        from: Option<IpAddr>,
    ) {
        let ticket = bus.next_ticket();
        self.proposals.insert(ticket, proposer);
        self.schedule_sending(bus);
        self.unsent_proposals.push((ticket, Box::new(command), from));
    }

    /// Reports the outcome of a proposal to its shard.
    pub(in crate::broker) fn settle(&mut self, bus: &mut Bus, shard: ShardId, ticket: Ticket, outcome: Outcome) {
        self.schedule_sending(bus);
        self.unsent_outcomes.push(shard, (ticket, outcome));
    }

    fn schedule_sending(&self, bus: &mut Bus) {
        if self.unsent_proposals.is_empty() && self.unsent_outcomes.is_empty() {
            bus.defer(Deferred::Proposals);
        }
    }

    /// Handles [`Deferred::Proposals`].
    pub(in crate::broker) fn send(&mut self, bus: &mut Bus) {
        self.unsent_outcomes.send(bus, NodeCommand::Settled);
        if !self.unsent_proposals.is_empty() {
            bus.send_to_shard(FIRST_SHARD, NodeCommand::Propose(std::mem::take(&mut self.unsent_proposals)));
        }
    }

    /// Changes a definition in the engine, from where it reaches the catalogues of all relays.
    pub(in crate::broker) fn edit(&mut self, bus: &mut Bus, proposer: Proposer, name: ChannelName, edit: Edit) {
        let ticket = bus.next_ticket();
        match proposer {
            Proposer::Adapter(tag) if self.edits.len() >= IN_ENGINE_MAX => {
                return bus.notify(tag, Notification::NotDefined(DefinitionError::Unavailable));
            }
            Proposer::Adapter(tag) => _ = self.edits.insert(ticket, (tag, name.clone())),
            _ => self.proposals.insert(ticket, proposer),
        }
        bus.send_to_engine(Content::Define(Define { ticket: ticket.0, name, edit }));
    }

    pub(in crate::broker) fn take_edit(&mut self, ticket: Ticket) -> Option<(Tag, ChannelName)> {
        self.edits.remove(&ticket)
    }

    /// On shard 0: passes a proposal to the control plane if the limits allow it. Applying a change checks no configured limit,
    /// because every node must reach the same result. Concurrent creations of one name share a log entry.
    pub(in crate::broker) fn submit(
        &mut self,
        bus: &mut Bus,
        Proposal { mut from, mut ticket, command, address }: Proposal,
    ) {
        let name = if let Command::Create { channel, .. } = &*command { channel.name.as_ref() } else { None };
        if let Some(waiting) = name.and_then(|name| self.shared.get_mut(name)) {
            return waiting.push((from, ticket));
        }
        let resource = Resource::of(&command);
        if let Some(resource) = resource
            && self.reservations(resource).is_undecided(resource.room(bus.catalogue, bus.config.channels_max))
        {
            if self.reservations(resource).wait(Proposal { from, ticket, command, address }).is_some() {
                bus.limit_reached(Limit::Channels);
                self.settle(bus, from, ticket, Outcome::Full);
            }
            return;
        }
        let refusal = match &*command {
            Command::Create { channel, limits, .. } => self.check_creation(bus, channel, *limits, address),
            Command::Admit { .. } if Resource::Token.room(bus.catalogue, bus.config.channels_max) == 0 => {
                Some(Outcome::Full)
            }
            _ => None,
        };
        if let Some(refusal) = refusal {
            return self.settle(bus, from, ticket, refusal);
        }
        if let Some(resource) = resource {
            // The outcome must pass this shard, which releases the reservation.
            self.reservations(resource).reserve();
            let proposer = match name {
                Some(name) => {
                    self.shared.insert(name.clone(), [(from, ticket)].into());
                    Proposer::Shared(name.clone())
                }
                None => Proposer::Reserving(resource, from, ticket),
            };
            from = FIRST_SHARD;
            ticket = bus.next_ticket();
            self.proposals.insert(ticket, proposer);
        }
        bus.request_control(ControlRequest::Propose { from, ticket, command });
    }

    fn reservations(&mut self, resource: Resource) -> &mut Reservations<Proposal> {
        match resource {
            Resource::Channel => &mut self.channel_reservations,
            Resource::Token => &mut self.token_reservations,
        }
    }

    /// Ends the reservation of a creation that has its outcome.
    pub(in crate::broker) fn release(&mut self, bus: &mut Bus, resource: Resource, outcome: Outcome) {
        let reservations = self.reservations(resource);
        reservations.release();
        // Without a leader, the waiting proposals would time out one after another.
        if matches!(outcome, Outcome::NoLeader | Outcome::Unknown) {
            for Proposal { from, ticket, .. } in reservations.take_waiting() {
                self.settle(bus, from, ticket, Outcome::NoLeader);
            }
        }
    }

    /// Takes a proposal that no longer has to wait for creations in flight. The caller submits it again.
    pub(in crate::broker) fn next_decided(&mut self, bus: &Bus, resource: Resource) -> Option<Proposal> {
        self.reservations(resource).next_decided(resource.room(bus.catalogue, bus.config.channels_max))
    }

    /// Returns the refusal if a new channel exceeds a limit.
    fn check_creation(
        &mut self,
        bus: &mut Bus,
        channel: &Channel,
        limits: CreationLimits,
        address: Option<IpAddr>,
    ) -> Option<Outcome> {
        let (catalogue, name) = (bus.catalogue, channel.name.as_ref());
        let is_full = name.is_some_and(|name| catalogue.namespace_len(name.namespace()) >= limits.total)
            || !catalogue.feeds().has_room_for(channel);
        let is_node_full = catalogue.len() as u64 >= bus.config.channels_max;
        // The proposer has just searched for the name, and the log refuses one that is taken. It only must not count towards a limit.
        let meets_limit = is_full || is_node_full || address.is_some() && bus.config.create_rate_max > 0;
        if meets_limit && name.is_some_and(|name| catalogue.find(name.as_str()).is_some()) {
            return Some(Outcome::Taken);
        }
        if is_full {
            return Some(Outcome::Full);
        }
        if is_node_full {
            bus.limit_reached(Limit::Channels);
            return Some(Outcome::Full);
        }
        self.create_rates.take(bus.now, address?).err()?;
        bus.limit_reached(Limit::CreateRate);
        Some(Outcome::TooOften)
    }

    /// Passes on the outcome of a [`Proposer::Shared`]. Only the first proposal has created the channel.
    pub(in crate::broker) fn on_shared_settled(&mut self, bus: &mut Bus, name: &ChannelName, mut outcome: Outcome) {
        // Concurrent creations have filled the namespace. Another attempt waits for room, or is refused before it is proposed.
        if outcome == Outcome::Full {
            outcome = Outcome::Taken;
        }
        for (shard, ticket) in self.shared.remove(name).unwrap_or_default() {
            self.settle(bus, shard, ticket, outcome);
            if outcome == Outcome::Created {
                outcome = Outcome::Taken;
            }
        }
    }

    /// Makes the change that a client has requested. An engine stores revocations in place of the catalogue.
    pub(in crate::broker) fn request_change(
        &mut self,
        bus: &mut Bus,
        tag: Tag,
        command: Command,
        from: Option<IpAddr>,
    ) {
        match command {
            Command::RevokeUser { user, revocation, .. } if bus.config.engine.is_some() => {
                self.revoke_in_engine(bus, tag, user, Some(revocation))
            }
            Command::LiftRevocation { user } if bus.config.engine.is_some() => {
                self.revoke_in_engine(bus, tag, user, None)
            }
            command => self.propose(bus, Proposer::Adapter(tag), command, from),
        }
    }

    /// Revokes a user's tokens in the engine, or with `None` lifts the revocation.
    fn revoke_in_engine(&mut self, bus: &mut Bus, tag: Tag, user: Arc<str>, revocation: Option<Revocation>) {
        if self.in_engine.len() >= IN_ENGINE_MAX {
            return bus.notify(tag, Notification::EngineUnconfirmed);
        }
        let ticket = bus.next_ticket();
        self.in_engine.insert(ticket, (tag, revocation.is_none().then(|| Arc::clone(&user))));
        bus.send_to_engine(Content::Revoke(Revoke { ticket: ticket.0, user, revocation }));
    }

    pub(in crate::broker) fn on_engine_result(&mut self, bus: &mut Bus, ticket: Ticket, outcome: Outcome) {
        let Some((tag, lifted)) = self.in_engine.remove(&ticket) else { return };
        match (outcome, lifted) {
            (Outcome::Unknown, _) => bus.notify(tag, Notification::EngineUnconfirmed),
            // This revocation is from before the node had an engine.
            (_, Some(user)) if bus.catalogue.not_before(&user).is_some() => {
                self.propose(bus, Proposer::Adapter(tag), Command::LiftRevocation { user }, None)
            }
            _ => bus.notify(tag, Notification::Changed(outcome)),
        }
    }

    pub(in crate::broker) fn take_proposer(&mut self, ticket: Ticket) -> Option<Proposer> {
        self.proposals.remove(&ticket)
    }

    pub(in crate::broker) fn operate(&mut self, bus: &mut Bus, tag: Tag, operation: Operation) {
        let ticket = bus.next_ticket();
        self.operations.insert(ticket, tag);
        bus.send_to_shard(FIRST_SHARD, NodeCommand::Operate(ticket, operation));
    }

    pub(in crate::broker) fn on_operated(
        &mut self,
        bus: &mut Bus,
        ticket: Ticket,
        result: Result<Box<Standing>, Refused>,
    ) {
        if let Some(tag) = self.operations.remove(&ticket) {
            bus.notify(tag, Notification::Operated(result));
        }
    }

    /// Collects the metrics of all shards, and those of the process if the host reports them.
    pub(in crate::broker) fn measure(&mut self, bus: &mut Bus, tag: Tag, asks_host: bool) {
        let (ticket, missing) = (bus.next_ticket(), usize::from(bus.shards()) + usize::from(asks_host));
        self.metrics.insert(ticket, MetricsSum { tag, sum: Box::default(), missing });
        if asks_host {
            bus.out.emit(Effect::Measure { ticket });
        }
        bus.send_to_all_shards(|| NodeCommand::Measure(ticket));
    }

    pub(in crate::broker) fn on_measured(&mut self, bus: &mut Bus, ticket: Ticket, metrics: &Metrics) {
        let Some(pending) = self.metrics.get_mut(&ticket) else { return };
        pending.sum.merge(metrics);
        pending.missing -= 1;
        if pending.missing == 0
            && let Some(MetricsSum { tag, sum, .. }) = self.metrics.remove(&ticket)
        {
            bus.notify(tag, Notification::Metrics(sum));
        }
    }
}
