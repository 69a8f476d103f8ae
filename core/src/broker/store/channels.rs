//! The parts of opening, creating, updating and deleting a channel that depend on its store: memory, disk or Redis. A *shared* channel is
//! stored in the *engine* (Redis or Valkey), where independent servers (*relays*) all use it.
//!
//! The catalogue decides whether a channel in memory or on disk exists. For a shared channel the engine decides, and a catalogue entry only
//! caches that. Shared feeds and webhooks are definitions in the engine, from where they reach every catalogue.

use std::collections::VecDeque;
use std::net::IpAddr;

use super::Kind;
use crate::auth::account::Account;
use crate::base::id::ChannelId;
use crate::broker::bus::Bus;
use crate::broker::bus::control::{ControlRequests, Proposer};
use crate::broker::bus::outcomes::{DefineLimit, Unsupported, Warning};
use crate::broker::bus::relays::LeasedNamespaces;
use crate::model::catalogue::{Catalogue, Command};
use crate::model::channel::Channel;
use crate::model::definition::Edit;
use crate::model::feed::Feed;
use crate::model::name::{ChannelName, ChannelRef};
use crate::model::pattern::Pattern;
use crate::model::row_set::RowSet;
use crate::model::settings::PartialSettings;
use crate::model::storage::StorageError;
use crate::peer_message::engine::OpenCaller;
use crate::peer_message::relay::{Recipients, RelayRequest};
use crate::redis::{Content, Open};
use crate::users::namespaces::Namespaces;

/// How a new channel comes to exist.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::broker) enum Placement {
    /// The channel is proposed, or compared with the entry that has its name.
    Catalogue,
    /// The channel is opened, and has the settings of its namespace.
    Namespace,
    /// The channel is proposed, and replaces any entry with its name. The store may have to confirm first that the name is free.
    Definition { may_have_history: bool },
}

/// One step of a deletion.
#[derive(Debug)]
pub(in crate::broker) enum DeleteStep {
    /// Deletes the catalogue's entry, which may have to be opened first.
    Entry(ChannelRef),
    Webhooks(ChannelName),
    History(ChannelName),
    Relays(Recipients, RelayRequest),
}

fn is_in_shared_namespace(namespaces: &Namespaces, name: &ChannelName) -> bool {
    namespaces.get(name.namespace()).is_some_and(|namespace| namespace.settings.shared)
}

fn entry<'a>(catalogue: &'a Catalogue, name: &ChannelName) -> Option<&'a Channel> {
    catalogue.channel(catalogue.find(name.as_str())?)
}

/// Whether a name without an entry may have a channel, so that [`open`] must be asked.
pub(in crate::broker) fn decides_existence(namespaces: &Namespaces, name: &ChannelName) -> bool {
    is_in_shared_namespace(namespaces, name)
}

/// The cause of a read's timeout, unless the read has waited for another node.
pub(in crate::broker) fn timeout_error(catalogue: &Catalogue, channel: ChannelId) -> Option<StorageError> {
    match Kind::of(catalogue, channel) {
        Kind::Memory | Kind::Disk => None,
        Kind::Redis => Some(StorageError::EngineUnavailable),
    }
}

/// Whether a channel still exists after its entry in the catalogue has expired.
pub(in crate::broker) fn outlives_entry(catalogue: &Catalogue, channel: ChannelId) -> bool {
    Kind::of(catalogue, channel) == Kind::Redis
}

/// Asks whether a channel exists, and creates it if `creates` is set. `StoreEvent::Opened` follows within a limited time.
pub(in crate::broker) fn open(
    bus: &mut Bus,
    caller: OpenCaller,
    name: &ChannelName,
    creates: bool,
    account: Option<Account>,
) {
    // The limits only affect the reported size, which matters only for a channel with an entry.
    let limits = entry(bus.catalogue, name).and_then(|channel| channel.history).unwrap_or_default();
    bus.send_to_engine(Content::Open(Open { caller, name: name.clone(), limits, creates, account }));
}

/// Whether all sources of a feed are shared. It cannot have both kinds.
fn has_shared_sources(namespaces: &Namespaces, feed: &Feed) -> Result<bool, Unsupported> {
    match (namespaces.source_of(feed, true), namespaces.source_of(feed, false)) {
        (Some(shared), Some(local)) => {
            Err(Unsupported::MixedSources { in_engine: shared.to_owned(), local: local.to_owned() })
        }
        (shared, _) => Ok(shared.is_some()),
    }
}

/// Chooses the store of a new channel, and adapts the channel to it. `has_own_settings`: the request has set any.
pub(in crate::broker) fn choose_store(
    catalogue: &Catalogue,
    namespaces: &Namespaces,
    channel: &mut Channel,
    has_own_settings: bool,
    warnings: &mut Vec<Warning>,
) -> Result<Placement, Unsupported> {
    let Some(name) = channel.name.clone() else { return Ok(Placement::Catalogue) };
    let is_shared_feed = channel.feed.as_ref().map_or(Ok(false), |feed| has_shared_sources(namespaces, feed))?;
    if is_shared_feed {
        make_shared_feed(channel, warnings)?;
    } else if channel.shared && (has_own_settings || channel.feed.is_some()) {
        return Err(Unsupported::OwnSettings);
    }
    let old = entry(catalogue, &name);
    match old {
        Some(old) if channel.shared && !old.shared => Err(Unsupported::LocalName),
        // Comparing the settings would not show that the store differs.
        Some(old) if old.shared && !channel.shared && old.feed.is_some() == channel.feed.is_some() => {
            Err(Unsupported::OwnSettings)
        }
        Some(old) if old.feed.is_some() => Ok(Placement::Catalogue),
        _ if is_shared_feed => {
            Ok(Placement::Definition { may_have_history: old.is_some() || decides_existence(namespaces, &name) })
        }
        _ if channel.shared => Ok(Placement::Namespace),
        _ => Ok(Placement::Catalogue),
    }
}

fn make_shared_feed(channel: &mut Channel, warnings: &mut Vec<Warning>) -> Result<(), Unsupported> {
    if channel.pattern != Pattern::PubSub {
        return Err(Unsupported::FeedPattern);
    }
    // No relay knows whether the others use the feed, so it cannot have an idle timeout.
    if channel.timeout_ms.is_some() {
        return Err(Unsupported::FeedTimeout);
    }
    if channel.storage.take().is_some() {
        warnings.push(Warning::NotDurable);
    }
    channel.shared = true;
    Ok(())
}

/// Checks a change of a channel's settings, and removes from `given` what the store ignores. `inherits`: omitted settings come from
/// the namespace.
pub(in crate::broker) fn check_update(
    namespaces: &Namespaces,
    channel: &Channel,
    given: &mut PartialSettings,
    inherits: bool,
) -> Result<Vec<Warning>, Unsupported> {
    if channel.is_shared_feed() {
        if given.timeout_ms.flatten().is_some() {
            return Err(Unsupported::FeedTimeout);
        }
        // The request may repeat the `durable` of the feed's creation.
        let asks_for_durable = given.durable.take() == Some(true);
        return Ok(Vec::from_iter(asks_for_durable.then_some(Warning::NotDurable)));
    }
    let becomes_shared = inherits && channel.name.as_ref().is_some_and(|name| is_in_shared_namespace(namespaces, name));
    let has_own_settings = !inherits || *given != PartialSettings::default();
    if (channel.shared || becomes_shared) && has_own_settings {
        return Err(Unsupported::OwnSettings);
    }
    Ok(Vec::from_iter((!inherits && given.exceeds_timeout_of(channel)).then_some(Warning::ExpiresBeforeTtl)))
}

/// Checks that a channel can have scoped tokens. A shared channel cannot, because tokens in one relay's catalogue would not work on the
/// others.
pub(in crate::broker) fn check_tokens(catalogue: &Catalogue, channel: ChannelId) -> Result<(), Unsupported> {
    match Kind::of(catalogue, channel) {
        Kind::Memory | Kind::Disk => Ok(()),
        Kind::Redis => Err(Unsupported::OwnSettings),
    }
}

/// Whether a new webhook creates the channel of a name. It does in a shared namespace.
pub(in crate::broker) fn is_created_by_webhook(namespaces: &Namespaces, name: &ChannelName) -> bool {
    is_in_shared_namespace(namespaces, name)
}

/// The limit that refuses a webhook although its channel has room for it.
pub(in crate::broker) fn webhook_limit(catalogue: &Catalogue, channel: ChannelId) -> DefineLimit {
    match Kind::of(catalogue, channel) {
        Kind::Memory | Kind::Disk => DefineLimit::WebhooksOfChannel,
        Kind::Redis => DefineLimit::WebhooksInEngine,
    }
}

/// What the creator of a webhook must know about its channel's lifetime.
pub(in crate::broker) fn webhook_warning(catalogue: &Catalogue, channel: ChannelId) -> Option<Warning> {
    let expires = |channel: &Channel| channel.timeout_ms.is_some() && !channel.can_be_kept_by_webhooks();
    match Kind::of(catalogue, channel) {
        Kind::Memory | Kind::Disk => catalogue.is(channel, expires).then_some(Warning::WebhookExpires),
        Kind::Redis => None,
    }
}

/// Sends a change to the engine if it concerns all relays, and otherwise to the control plane. `from` is the address that a new
/// channel counts towards.
pub(in crate::broker) fn propose(
    bus: &mut Bus,
    control: &mut ControlRequests,
    proposer: Proposer,
    command: Command,
    from: Option<IpAddr>,
) {
    let edit = bus.config.engine.as_ref().and_then(|_| Edit::of(bus.catalogue, &command));
    match (edit, proposer) {
        (Some((name, edit)), proposer) => control.edit(bus, proposer, name, edit),
        (None, Proposer::Adapter(tag)) => control.request_change(bus, tag, command, from),
        (None, proposer) => control.propose(bus, proposer, command, from),
    }
}

/// The steps that delete a channel.
pub(in crate::broker) fn deletion_steps(
    bus: &Bus,
    namespaces: &Namespaces,
    channel: ChannelRef,
) -> VecDeque<DeleteStep> {
    let catalogue = bus.catalogue;
    let (id, name) = match &channel {
        ChannelRef::Id(id) => (Some(*id), catalogue.name_of(*id)),
        ChannelRef::Name(name) => (catalogue.find(name.as_str()), Some(name)),
    };
    // A feed is deleted through its definition, which reaches all relays anyway.
    let is_shared = |name: &&ChannelName| match entry(catalogue, name) {
        Some(entry) => entry.shared && entry.feed.is_none(),
        None => is_in_shared_namespace(namespaces, name),
    };
    let Some(name) = name.filter(is_shared).filter(|_| bus.config.engine.is_some()).cloned() else {
        return [DeleteStep::Entry(channel)].into();
    };
    let mut steps = VecDeque::new();
    // The relays would create a channel with webhooks again.
    if id.is_some_and(|id| catalogue.hooks().of(id).next().is_some()) {
        steps.push_back(DeleteStep::Webhooks(name.clone()));
    }
    // Delete the history before disconnecting the subscribers (close code 4404), so that they cannot reconnect and read the old messages.
    let request = RelayRequest::Delete { channel: name.as_str().to_owned() };
    steps.extend([DeleteStep::History(name), DeleteStep::Relays(Recipients::AllExcept(Vec::new()), request)]);
    steps
}

/// The entry that another relay's [`RelayRequest::Delete`] concerns.
pub(in crate::broker) fn entry_to_delete(catalogue: &Catalogue, name: &str) -> Option<ChannelId> {
    catalogue.find(name).filter(|id| Kind::of(catalogue, *id) == Kind::Redis)
}

/// Where Redis stores a channel's presence members. `None` if the shards of this cluster keep them.
pub(in crate::broker) fn member_rows(catalogue: &Catalogue, channel: ChannelId) -> Option<RowSet> {
    match Kind::of(catalogue, channel) {
        Kind::Memory | Kind::Disk => None,
        Kind::Redis => catalogue.name_of(channel).cloned().map(RowSet::Presence),
    }
}

/// Whether a message that this node has sent to a channel's store may be stored after the node's session has ended.
pub(in crate::broker) fn outlives_node(catalogue: &Catalogue, channel: ChannelId) -> bool {
    match Kind::of(catalogue, channel) {
        Kind::Memory => false,
        Kind::Disk | Kind::Redis => true,
    }
}

/// Explains why a feed gets nothing from one of its namespaces. That happens if a namespace's `shared` has changed since the feed was
/// created.
pub(in crate::broker) fn unreachable_source(namespaces: &Namespaces, channel: &Channel) -> Option<String> {
    let source = namespaces.source_of(channel.feed.as_ref()?, !channel.shared)?;
    let (name, kind) = (channel.name.as_ref()?, if channel.shared { "not shared" } else { "shared" });
    Some(format!(
        "the feed {name} gets nothing from the namespace {source}, which is {kind}; delete the feed, and create it again"
    ))
}

/// The namespaces whose deliveries need the node's lease in the engine.
pub(in crate::broker) fn leased_namespaces(namespaces: &Namespaces) -> LeasedNamespaces {
    let authorized = namespaces.endpoints().map(|(name, _)| name);
    let leased = authorized.filter(|name| namespaces.get(name).is_some_and(|namespace| namespace.settings.shared));
    LeasedNamespaces::new(leased.map(str::to_owned).collect())
}
