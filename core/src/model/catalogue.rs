//! The *catalogue*: the cluster's replicated set of channels, with their settings, webhooks and scoped tokens.
//!
//! Every node applies the same [`Command`]s in the same order. Applying one uses no configuration, clock or randomness,
//! so all catalogues are equal, apart from the local timestamp in each entry. The catalogue knows nothing about
//! clients, messages or idle timers.
//!
//! The clones of its collections share their memory, so the shards of a node read clones of one catalogue that shard 0 changes.

use std::num::NonZeroU64;
use std::sync::Arc;

use super::channel::{Channel, Conversion, Properties};
use super::durable_names::DurableNames;
use super::feed::Feed;
use super::feed_index::Feeds;
use super::installation::Installation;
use super::members::NodeChange;
use super::name::ChannelName;
use super::names::Names;
use super::pattern::Pattern;
use super::revocations::{Revocation, Revocations};
use super::storage::{StorageCommand, StorageState};
use crate::auth::tokens::{ScopedToken, ScopedTokenId, ScopedTokens};
use crate::base::id::ChannelId;
use crate::base::id_map::{IdMap, Shared};
use crate::base::shared_map::SharedMap;
use crate::base::time::Time;
use crate::webhook::{HookChange, HookId, Hooks, Unchanged};

/// How many channels of its namespace a new one is compared with, to share their properties.
const SIMILAR_MAX: usize = 4;

/// A change that is proposed, committed and applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Command {
    /// Adds a channel with a random id that the proposer has chosen. The outcome is [`Outcome::Taken`] if the id or the name is in
    /// use, and [`Outcome::Full`] if the namespace has reached one of the limits, or the cluster that of feeds.
    Create {
        id: ChannelId,
        channel: Channel,
        limits: CreationLimits,
    },
    /// Replaces the revision `base` of a channel. The outcome is [`Outcome::Taken`] if it has another one.
    Update {
        id: ChannelId,
        base: u32,
        channel: Channel,
        /// Whether it changes `presence`, `presenceState` or `closable`, which its log entry shows by its version.
        changes_features: bool,
    },
    /// Takes a channel in memory to a later stage of its conversion, the last of which is the durable channel, or ends the conversion.
    /// The outcome is [`Outcome::Taken`] unless it has the revision and the stage in `base`.
    Convert {
        id: ChannelId,
        base: (u32, Option<Conversion>),
        channel: Channel,
    },
    /// The conversion of protocol version 13. It replaces the channel `old` with an empty, durable one of the same name and revision, which
    /// takes over its webhooks and scoped tokens. The outcome is [`Outcome::Taken`] if the new id is in use, or `old` has changed.
    Replace {
        old: ChannelId,
        id: ChannelId,
        channel: Channel,
    },
    Delete {
        id: ChannelId,
        why: Removal,
    },
    /// Removes all channels.
    Reset,
    Hook {
        channel: ChannelId,
        id: HookId,
        change: HookChange,
    },
    /// Adds a scoped token. `at` is the Unix time of the proposal in milliseconds. Tokens that had expired by then are removed.
    Admit {
        channel: ChannelId,
        scoped_token: ScopedToken,
        at: u64,
    },
    /// Revokes a scoped token.
    Revoke {
        channel: ChannelId,
        scoped_token: ScopedTokenId,
    },
    /// Revokes a user's JWTs. `at` is the Unix time of the proposal in seconds.
    RevokeUser {
        user: Arc<str>,
        revocation: Revocation,
        at: u64,
    },
    LiftRevocation {
        user: Arc<str>,
    },
    Storage(StorageCommand),
    /// Replaces the installation's id. The outcome is [`Outcome::Taken`] unless that is `old`.
    Identify {
        old: Option<Installation>,
        new: Option<Installation>,
    },
    /// Changes cluster membership. The catalogue is unaffected.
    Node(NodeChange),
}

/// The most channels in a new channel's namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CreationLimits {
    pub(crate) total: u64,
    /// The limit for channels with the same creator.
    pub(crate) per_creator: u64,
}

impl CreationLimits {
    pub(crate) const fn total(total: u64) -> Self {
        CreationLimits { total, per_creator: u64::MAX }
    }
}

impl Command {
    /// Replaces the revision `old` of a channel.
    pub(crate) fn update(id: ChannelId, old: &Channel, channel: Channel) -> Self {
        Command::Update { id, base: old.revision, changes_features: !old.has_same_features(&channel), channel }
    }

    /// Takes the channel `old` to the next stage of its conversion.
    pub(crate) fn convert(id: ChannelId, old: &Channel, channel: Channel) -> Self {
        Command::Convert { id, base: (old.revision, old.conversion), channel }
    }

    /// Adds a channel without checking the limit of a namespace.
    pub(crate) fn create(id: ChannelId, channel: Channel) -> Self {
        Command::Create { id, channel, limits: CreationLimits::total(u64::MAX) }
    }
}

/// What the shards still need of a channel that has left the catalogue.
#[derive(Clone, Debug)]
pub(crate) struct RemovedChannel {
    pub(crate) name: Option<ChannelName>,
    /// See [`Channel::has_latest_value`].
    pub(crate) had_latest_value: bool,
    pub(crate) storage_key: Option<u64>,
    pub(crate) was_converting: bool,
}

impl RemovedChannel {
    fn of(channel: &Channel) -> Self {
        RemovedChannel {
            name: channel.name.clone(),
            had_latest_value: channel.has_latest_value(),
            storage_key: channel.storage_key(),
            was_converting: channel.conversion.is_some(),
        }
    }
}

/// What a change has taken out of the catalogue, as far as the shards still need it.
#[derive(Debug)]
pub(crate) enum Removed {
    Nothing,
    Channel(RemovedChannel),
    /// An update or a conversion has replaced the channel's settings for presence.
    Presence(ChannelId),
    All(Box<DeletedChannels>),
}

/// Why a channel was removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Removal {
    /// The channel was deleted explicitly.
    Deleted,
    /// The channel's idle timeout expired.
    TimedOut,
    /// It has become durable, and its clients must start again.
    Converted,
}

/// The result of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The channel was created.
    Created,
    /// The id is in use. Nothing changed, so retry with another.
    Taken,
    /// The limit of channels, or of a channel's tokens, is reached. Nothing changed.
    Full,
    /// The address has exceeded its channel creation rate. Nothing changed.
    TooOften,
    /// A member's protocol version is too old for this command. Nothing changed.
    TooNew,
    /// The channel was deleted.
    Deleted,
    /// The channel, webhook or token does not exist.
    Absent,
    /// The webhook was changed as proposed.
    Hooked,
    /// All channels were deleted.
    Emptied,
    /// Membership, a channel or its tokens changed. The number of channels did not.
    Noted,
    /// No leader is known, or the cluster is not accepting changes. Nothing changed.
    NoLeader,
    /// The command may have been applied, or may still be.
    Unknown,
}

pub(super) fn outcome_of(reason: Unchanged) -> Outcome {
    match reason {
        Unchanged::Absent => Outcome::Absent,
        Unchanged::Full => Outcome::Full,
        Unchanged::Late => Outcome::Taken,
    }
}

/// A channel in the catalogue.
#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub(crate) channel: Channel,
    /// When this node applied the creation or the last update, or when a webhook or a token last kept it. It differs between nodes and
    /// affects no replicated state.
    pub(crate) since: Time,
    /// The number of the change that created the channel, or 0 if it needs no confirmation.
    created: u64,
}

/// All channels, by id. A clone takes constant time, and shares the memory of everything that neither side changes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Catalogue {
    channels: IdMap<ChannelId, Entry, Shared>,
    hooks: Hooks,
    scoped_tokens: ScopedTokens,
    names: Names,
    revocations: Revocations,
    storage: StorageState,
    installation: Option<Installation>,
    durable: SharedMap<ChannelId, u64>,
    durable_names: DurableNames,
    shared: SharedMap<ChannelId, ()>,
    converting: SharedMap<ChannelId, ()>,
    feeds: Feeds,
    /// The properties of the last channel that first use has created. The next one usually has the same.
    recent_properties: Option<Arc<Properties>>,
    /// Every live node has applied the changes up to this number.
    confirmed: u64,
    /// The number of the last change that has deleted an expired channel.
    last_expiry: u64,
}

impl Catalogue {
    pub(crate) fn new() -> Self {
        Self::default()
    }

    /// Applies the change with this number.
    pub(crate) fn apply(&mut self, now: Time, number: u64, command: &Command) -> (Outcome, Removed) {
        let noted_or = |is_applied: bool, otherwise| if is_applied { Outcome::Noted } else { otherwise };
        let outcome = match command {
            Command::Create { id, channel, limits } => self.create(now, number, *id, channel, *limits),
            Command::Update { id, base, channel, .. } => return self.update(now, *id, *base, channel),
            Command::Convert { id, base, channel } => return self.convert(now, number, *id, *base, channel),
            Command::Replace { old, id, channel } => return self.replace(now, number, *old, *id, channel),
            Command::Delete { id, why } => {
                if *why == Removal::TimedOut {
                    self.last_expiry = self.last_expiry.max(number);
                }
                return self.delete(*id);
            }
            Command::Reset => return (Outcome::Emptied, Removed::All(Box::new(self.take_channels()))),
            Command::Hook { channel, .. } | Command::Admit { channel, .. } if !self.channels.contains_key(channel) => {
                Outcome::Absent
            }
            Command::Hook { channel, id, change } => self.change_hook(now, *channel, *id, change),
            Command::Admit { channel, scoped_token, at } => {
                self.scoped_tokens.add(*channel, *scoped_token, *at).map_or(Outcome::Full, |()| Outcome::Noted)
            }
            Command::Revoke { channel, scoped_token } => {
                // This may be the last token that keeps the channel.
                if self.scoped_tokens.get(*channel, *scoped_token).is_some_and(|token| token.until.is_some())
                    && self.is(*channel, Channel::can_be_kept)
                {
                    self.restart_countdown(now, *channel);
                }
                noted_or(self.scoped_tokens.remove(*channel, *scoped_token), Outcome::Absent)
            }
            Command::RevokeUser { user, revocation, at } => {
                noted_or(self.revocations.add(user, *revocation, *at), Outcome::Full)
            }
            Command::LiftRevocation { user } => noted_or(self.revocations.remove(user).is_some(), Outcome::Absent),
            Command::Storage(command) => {
                self.storage.apply(command);
                Outcome::Noted
            }
            Command::Identify { old, .. } if *old != self.installation => Outcome::Taken,
            Command::Identify { new, .. } => {
                self.installation = *new;
                Outcome::Noted
            }
            Command::Node(_) => Outcome::Noted,
        };
        (outcome, Removed::Nothing)
    }

    fn create(&mut self, now: Time, number: u64, id: ChannelId, channel: &Channel, limits: CreationLimits) -> Outcome {
        let name = channel.name.as_ref();
        if self.channels.contains_key(&id) {
            return Outcome::Taken;
        }
        let is_at_limit = |name: &ChannelName| {
            self.namespace_len(name.namespace()) >= limits.total
                || channel
                    .creator
                    .is_some_and(|creator| self.created_by(name.namespace(), creator) >= limits.per_creator)
        };
        if !self.feeds.has_room_for(channel) || name.is_some_and(is_at_limit) {
            let is_taken = name.is_some_and(|name| self.find(name.as_str()).is_some());
            return if is_taken { Outcome::Taken } else { Outcome::Full };
        }
        if name.is_some_and(|name| !self.names.insert(name, id, channel.counted_creator())) {
            return Outcome::Taken;
        }
        self.index_storage(id, channel);
        if channel.shared {
            self.shared.insert(id, ());
        }
        if let Some(feed) = &channel.feed {
            self.feeds.insert(id, feed, channel.shared);
        }
        let created = if channel.is_basic() { 0 } else { number };
        let stored = self.deduplicated(channel);
        if name.is_some() && channel.is_created_on_use() {
            self.recent_properties = Some(Arc::clone(&stored.properties));
        }
        self.channels.insert(id, Entry { channel: stored, since: now, created });
        Outcome::Created
    }

    fn index_storage(&mut self, id: ChannelId, channel: &Channel) {
        if let Some(storage) = &channel.storage {
            self.durable.insert(id, storage.key);
            self.durable_names.insert(id, channel);
        }
        if channel.conversion.is_some() {
            self.converting.insert(id, ());
        }
    }

    /// Clones a channel. If it has the properties of the previous one, or of one of the first in its namespace, both share their
    /// memory.
    fn deduplicated(&self, channel: &Channel) -> Channel {
        if let Some(recent) = self.recent_properties.as_ref().filter(|recent| **recent == channel.properties) {
            return Channel { name: channel.name.clone(), properties: Arc::clone(recent) };
        }
        let namespace = channel.name.as_ref().filter(|_| channel.is_created_on_use()).map(ChannelName::namespace);
        let others = namespace.into_iter().flat_map(|namespace| self.names(Some(namespace), None).take(SIMILAR_MAX));
        let mut others = others.filter_map(|(_, id)| self.channel(id));
        let source = others.find(|other| other.properties == channel.properties).unwrap_or(channel);
        Channel { name: channel.name.clone(), properties: Arc::clone(&source.properties) }
    }

    fn update(&mut self, now: Time, id: ChannelId, base: u32, channel: &Channel) -> (Outcome, Removed) {
        match self.channels.get(&id) {
            Some(old) if old.channel.revision == base && old.channel.is_same_channel(channel) => {
                let removed =
                    if old.channel.has_same_presence(channel) { Removed::Nothing } else { Removed::Presence(id) };
                self.replace_entry(id, Entry { channel: channel.clone(), since: now, created: old.created });
                (Outcome::Noted, removed)
            }
            Some(_) => (Outcome::Taken, Removed::Nothing),
            None => (Outcome::Absent, Removed::Nothing),
        }
    }

    fn replace_entry(&mut self, id: ChannelId, entry: Entry) {
        let (old, new) = (self.channel(id).and_then(Channel::counted_creator), entry.channel.counted_creator());
        if let Some(name) = entry.channel.name.as_ref().filter(|_| old != new) {
            self.names.change_creator(name, old, new);
        }
        self.channels.insert(id, entry);
    }

    fn convert(
        &mut self,
        now: Time,
        number: u64,
        id: ChannelId,
        base: (u32, Option<Conversion>),
        new: &Channel,
    ) -> (Outcome, Removed) {
        let Some(Entry { channel: old, created, .. }) = self.channels.get(&id).cloned() else {
            return (Outcome::Absent, Removed::Nothing);
        };
        if (old.revision, old.conversion) != base || !old.may_become(new) {
            return (Outcome::Taken, Removed::Nothing);
        }
        // An abandoned attempt may have written data.
        self.storage.tombstones.extend(old.storage_key().filter(|key| Some(*key) != new.storage_key()));
        self.converting.remove(&id);
        self.index_storage(id, new);
        // No message may reach the disk before every node reads from there.
        let created = if new.is_durable() { number } else { created };
        self.replace_entry(id, Entry { channel: new.clone(), since: now, created });
        let removed = match old.history {
            None if new.is_durable() => Removed::Channel(RemovedChannel::of(&old)),
            _ if !old.has_same_presence(new) => Removed::Presence(id),
            _ => Removed::Nothing,
        };
        (Outcome::Noted, removed)
    }

    fn replace(&mut self, now: Time, number: u64, old: ChannelId, id: ChannelId, new: &Channel) -> (Outcome, Removed) {
        let Some(current) = self.channel(old) else { return (Outcome::Absent, Removed::Nothing) };
        let is_plain = current.appends_at_primary() && !current.closable && current.pattern == Pattern::PubSub;
        let is_unchanged =
            is_plain && current.is_created_on_use() && current.name == new.name && current.revision == new.revision;
        if !is_unchanged || self.channels.contains_key(&id) {
            return (Outcome::Taken, Removed::Nothing);
        }
        self.hooks.copy(old, id);
        self.scoped_tokens.copy(old, id);
        let (_, removed) = self.delete(old);
        let outcome = self.create(now, number, id, new, CreationLimits::total(u64::MAX));
        debug_assert_eq!(outcome, Outcome::Created, "the id and the name are free");
        (Outcome::Noted, removed)
    }

    fn change_hook(&mut self, now: Time, channel: ChannelId, id: HookId, change: &HookChange) -> Outcome {
        // This may be the last enabled webhook, and the channel's idle timeout starts when that ends.
        if self.is_kept_by_webhooks(channel) {
            self.restart_countdown(now, channel);
        }
        self.hooks.apply(channel, id, change).map_or_else(outcome_of, |()| Outcome::Hooked)
    }

    fn restart_countdown(&mut self, now: Time, channel: ChannelId) {
        if let Some(entry) = self.channels.get(&channel).cloned() {
            self.channels.insert(channel, Entry { since: now, ..entry });
        }
    }

    /// Until which Unix time in milliseconds a channel's scoped tokens suspend its idle timeout. A token without a `ttl` lasts as long as
    /// its channel, and so cannot keep it.
    pub(crate) fn kept_by_tokens_until(&self, id: ChannelId) -> Option<u64> {
        let may_be_kept = self.scoped_tokens.count() > 0 && self.is(id, Channel::can_be_kept);
        may_be_kept.then(|| self.scoped_tokens.of(id).filter_map(|token| token.until).max())?
    }

    /// Whether webhooks, scoped tokens or changed settings suspend a channel's idle timeout at this Unix time in milliseconds.
    pub(crate) fn is_kept(&self, id: ChannelId, millis: u64) -> bool {
        self.is(id, |channel| channel.is_customized)
            || self.is_kept_by_webhooks(id)
            || self.kept_by_tokens_until(id).is_some_and(|until| until > millis)
    }

    /// Whether a channel's webhooks suspend its idle timeout. A relay needs the entry of a shared channel for disabled ones too.
    fn is_kept_by_webhooks(&self, id: ChannelId) -> bool {
        !self.hooks.is_empty()
            && self.is(id, |channel| {
                let mut hooks = self.hooks.of(id);
                match channel.shared {
                    true => hooks.next().is_some(),
                    false => channel.can_be_kept_by_webhooks() && hooks.any(|(_, hook)| !hook.is_disabled),
                }
            })
    }

    fn delete(&mut self, id: ChannelId) -> (Outcome, Removed) {
        let Some(Entry { channel, .. }) = self.channels.remove(&id) else { return (Outcome::Absent, Removed::Nothing) };
        self.hooks.forget(id);
        self.scoped_tokens.forget(id);
        if channel.shared {
            self.shared.remove(&id);
        }
        if channel.is_durable() {
            self.durable.remove(&id);
            self.durable_names.remove(&channel);
        }
        if channel.conversion.is_some() {
            self.converting.remove(&id);
        }
        if let Some(key) = channel.storage_key() {
            self.storage.tombstones.extend([key]);
        }
        if let Some(feed) = &channel.feed {
            self.feeds.remove(id);
            self.delete_positions(feed);
        }
        if let Some(name) = &channel.name {
            self.names.remove(name, channel.counted_creator());
        }
        (Outcome::Deleted, Removed::Channel(RemovedChannel::of(&channel)))
    }

    /// Whether a durable channel exists, has existed, or is about to.
    pub(crate) fn has_storage(&self) -> bool {
        self.storage.is_in_use() || !self.durable.is_empty() || !self.converting.is_empty()
    }

    /// The partition has a feed's positions in durable sources, and deletes them like the data of a channel.
    fn delete_positions(&mut self, feed: &Feed) {
        if self.has_storage() {
            self.storage.tombstones.extend([feed.key.0]);
        }
    }

    /// Removes all channels, with their names, webhooks and tokens.
    fn take_channels(&mut self) -> DeletedChannels {
        self.durable_names = DurableNames::default();
        self.shared = SharedMap::default();
        self.storage.tombstones.extend(std::mem::take(&mut self.durable).iter().map(|(_, key)| *key));
        let converting = std::mem::take(&mut self.converting);
        let copies = converting.iter().filter_map(|(id, ())| self.channels.get(id)?.channel.storage_key());
        self.storage.tombstones.extend(copies);
        let feeds = std::mem::take(&mut self.feeds);
        for (_, feed) in feeds.all() {
            self.delete_positions(feed);
        }
        DeletedChannels {
            channels: std::mem::take(&mut self.channels),
            hooks: std::mem::take(&mut self.hooks),
            scoped_tokens: std::mem::take(&mut self.scoped_tokens),
            names: std::mem::take(&mut self.names),
        }
    }

    /// Returns the channel with this name, which may be [unconfirmed](Catalogue::is_confirmed).
    pub(crate) fn find(&self, name: &str) -> Option<ChannelId> {
        self.names.find(name, |id| self.name_of(id).is_some_and(|own| own.as_str() == name))
    }

    /// Returns false while some live node may not have applied a named channel's creation. Clients must wait until then, because a
    /// node ignores peer messages about a channel that it does not know.
    pub(crate) fn is_confirmed(&self, id: ChannelId) -> bool {
        self.unconfirmed(id).is_none()
    }

    /// Returns the number of the change that created a channel, unless it is confirmed.
    pub(crate) fn unconfirmed(&self, id: ChannelId) -> Option<u64> {
        self.get(id).map(|entry| entry.created).filter(|created| *created > self.confirmed)
    }

    /// Every live node has applied the changes up to this number.
    pub(crate) fn confirm(&mut self, number: u64) {
        self.confirmed = self.confirmed.max(number);
    }

    /// Whether every live node has applied the change with this number, which must be a creation or an expiry.
    pub(crate) fn is_change_confirmed(&self, number: u64) -> bool {
        number <= self.confirmed
    }

    /// The number of the last change that has deleted an expired channel, or 0.
    pub(crate) fn last_expiry(&self) -> u64 {
        self.last_expiry
    }

    pub(crate) fn channel(&self, id: ChannelId) -> Option<&Channel> {
        self.get(id).map(|entry| &entry.channel)
    }

    /// Whether the channel exists and has a property.
    pub(crate) fn is(&self, id: ChannelId, property: impl FnOnce(&Channel) -> bool) -> bool {
        self.channel(id).is_some_and(property)
    }

    pub(crate) fn name_of(&self, id: ChannelId) -> Option<&ChannelName> {
        self.channel(id)?.name.as_ref()
    }

    /// Returns the number of channels in a namespace.
    pub(crate) fn namespace_len(&self, namespace: &str) -> u64 {
        self.names.count(namespace)
    }

    /// Returns how many channels in a namespace have this creator.
    pub(crate) fn created_by(&self, namespace: &str, creator: NonZeroU64) -> u64 {
        self.names.created_by(namespace, creator)
    }

    /// Returns the number of names in a namespace, or with `None` in all.
    pub(crate) fn count_names(&self, namespace: Option<&str>) -> usize {
        namespace.map_or(self.names.count_all(), |namespace| self.namespace_len(namespace) as usize)
    }

    /// Iterates in order over the names with these first segments, starting after one of them.
    pub(crate) fn names<'a>(
        &'a self,
        namespace: Option<&str>,
        after: Option<&ChannelName>,
    ) -> impl Iterator<Item = (&'a ChannelName, ChannelId)> + use<'a> {
        self.names.range(namespace, after).filter_map(|name| Some((name, self.find(name.as_str())?)))
    }

    /// Returns the Unix time in seconds before which a user's JWTs are revoked.
    pub(crate) fn not_before(&self, user: &str) -> Option<u64> {
        self.revocations.get(user).map(|revocation| revocation.not_before)
    }

    pub(crate) fn revocations(&self) -> &Revocations {
        &self.revocations
    }

    /// The storage key of each durable channel.
    pub(crate) fn storage_keys(&self) -> &SharedMap<ChannelId, u64> {
        &self.durable
    }

    /// The channels that are sealed, and not durable yet.
    pub(crate) fn converting(&self) -> &SharedMap<ChannelId, ()> {
        &self.converting
    }

    #[inline]
    pub(crate) fn is_converting(&self, id: ChannelId) -> bool {
        !self.converting.is_empty() && self.converting.contains_key(&id)
    }

    /// The channels whose history is in the engine.
    pub(crate) fn shared_channels(&self) -> &SharedMap<ChannelId, ()> {
        &self.shared
    }

    pub(crate) fn durable_names(&self) -> &DurableNames {
        &self.durable_names
    }

    pub(crate) fn installation(&self) -> Option<Installation> {
        self.installation
    }

    pub(crate) fn storage(&self) -> &StorageState {
        &self.storage
    }

    #[inline]
    pub(crate) fn feeds(&self) -> &Feeds {
        &self.feeds
    }

    /// The feeds whose source a channel is, each with the channel's name.
    pub(crate) fn feeds_of(&self, id: ChannelId) -> impl Iterator<Item = (&ChannelName, &Feed)> {
        let channel = if self.feeds.is_empty() { None } else { self.channel(id) };
        channel.into_iter().flat_map(|channel| self.feeds.of(channel))
    }

    /// Looks up a channel.
    pub(crate) fn get(&self, id: ChannelId) -> Option<&Entry> {
        self.channels.get(&id)
    }

    /// Returns the scoped tokens of all channels.
    pub(crate) fn scoped_tokens(&self) -> &ScopedTokens {
        &self.scoped_tokens
    }

    /// Iterates in id order over the channels after `after`, or over all of them for `None`.
    pub(crate) fn range(&self, after: Option<ChannelId>) -> impl Iterator<Item = (ChannelId, &Entry)> {
        self.channels.iter_after(after)
    }

    /// Returns the webhooks of all channels.
    pub(crate) fn hooks(&self) -> &Hooks {
        &self.hooks
    }

    /// Returns the number of channels.
    pub(crate) fn len(&self) -> usize {
        self.channels.len()
    }
}

/// The channels that [`Command::Reset`] has deleted. Each shard empties its own clone in steps, and the last one to pass a channel
/// frees it.
#[derive(Clone, Debug)]
pub(crate) struct DeletedChannels {
    channels: IdMap<ChannelId, Entry, Shared>,
    hooks: Hooks,
    scoped_tokens: ScopedTokens,
    names: Names,
}

impl DeletedChannels {
    pub(crate) fn len(&self) -> usize {
        self.channels.len()
    }

    pub(crate) fn first(&self) -> Option<ChannelId> {
        self.channels.first_key()
    }

    /// Removes a channel. Returns `None` if it is absent.
    pub(crate) fn take(&mut self, id: ChannelId) -> Option<RemovedChannel> {
        let removed = RemovedChannel::of(&self.channels.remove(&id)?.channel);
        self.hooks.forget(id);
        self.scoped_tokens.forget(id);
        if removed.name.is_some() {
            self.names.discard_one();
        }
        Some(removed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::channel::Storage;
    use crate::model::pattern::Pattern;

    fn id(n: u64) -> ChannelId {
        ChannelId::from_bits(n.into(), 4)
    }

    /// A durable channel in a namespace that holds two. Its storage key is `n`.
    fn create(n: u64, name: &str) -> Command {
        let (name, storage) = (ChannelName::parse(name).ok(), Some(Arc::new(Storage { key: n, ..Storage::default() })));
        Command::Create {
            id: id(n),
            channel: Channel { name, ..Properties { storage, ..Properties::new(Pattern::PubSub) }.into() },
            limits: CreationLimits::total(2),
        }
    }

    #[test]
    fn a_taken_id_or_name_or_a_full_namespace_changes_nothing() {
        use Outcome::{Created, Full, Taken};
        let mut catalogue = Catalogue::new();
        let outcomes = [(1, "a:1"), (1, "a:2"), (2, "a:1"), (2, "a:2"), (3, "a:3")]
            .map(|(n, name)| catalogue.apply(Time::ZERO, n, &create(n, name)).0);
        assert_eq!(outcomes, [Created, Taken, Taken, Created, Full]);
        assert_eq!((catalogue.len(), catalogue.find("a:2"), catalogue.find("a:3")), (2, Some(id(2)), None));
    }

    #[test]
    fn deleted_durable_channels_free_their_names_and_leave_tombstones() {
        let mut catalogue = Catalogue::new();
        for (n, name) in [(1, "a:1"), (2, "a:2")] {
            catalogue.apply(Time::ZERO, n, &create(n, name));
        }
        let deletion = catalogue.apply(Time::ZERO, 3, &Command::Delete { id: id(2), why: Removal::Deleted });
        assert!(
            matches!(deletion, (Outcome::Deleted, Removed::Channel(channel)) if channel.name.as_ref().unwrap().as_str() == "a:2")
        );
        assert!(catalogue.storage().tombstones.iter().eq(&[2]) && catalogue.find("a:2").is_none());
        catalogue.apply(Time::ZERO, 4, &Command::Reset);
        assert!(catalogue.storage().tombstones.iter().eq(&[1, 2]) && catalogue.namespace_len("a") == 0);
    }

    #[test]
    fn an_update_applies_only_to_the_revision_and_the_channel_that_it_is_based_on() {
        let mut catalogue = Catalogue::new();
        catalogue.apply(Time::ZERO, 1, &create(1, "a:1"));
        let new = Channel {
            name: catalogue.channel(id(1)).unwrap().name.clone(),
            ..Properties { revision: 1, client_limit: Some(3), ..Properties::clone(catalogue.channel(id(1)).unwrap()) }
                .into()
        };
        let other = Channel {
            name: new.name.clone(),
            ..Properties {
                storage: Some(Arc::new(Storage { key: 9, ..Storage::default() })),
                ..Properties::clone(&new)
            }
            .into()
        };
        let outcomes = [(1, &other), (1, &new), (1, &new), (2, &new)].map(|(n, channel)| {
            catalogue
                .apply(
                    Time::ZERO,
                    2,
                    &Command::Update { id: id(n), base: 0, channel: channel.clone(), changes_features: false },
                )
                .0
        });
        assert_eq!(outcomes, [Outcome::Taken, Outcome::Noted, Outcome::Taken, Outcome::Absent]);
        assert_eq!(catalogue.channel(id(1)), Some(&new));
    }

    #[test]
    fn equal_channels_of_a_namespace_share_their_properties() {
        let mut catalogue = Catalogue::new();
        for (n, name, limit) in
            [(1, "a:1", Some(1)), (2, "a:2", None), (3, "b:1", Some(2)), (4, "a:0", None), (5, "c:1", None)]
        {
            let mut channel = Channel { name: ChannelName::parse(name).ok(), ..Channel::new(Pattern::PubSub) };
            channel.client_limit = limit;
            catalogue.apply(Time::ZERO, n, &Command::create(id(n), channel));
        }
        let [custom, first, second, next] = [1, 2, 4, 5].map(|n| &catalogue.channel(id(n)).unwrap().properties);
        assert!(Arc::ptr_eq(first, second) && (custom.client_limit, second.client_limit) == (Some(1), None));
        assert!(Arc::ptr_eq(second, next));
    }

    #[test]
    fn a_name_is_unconfirmed_until_every_node_has_applied_its_creation() {
        let mut catalogue = Catalogue::new();
        catalogue.apply(Time::ZERO, 5, &create(1, "a:1"));
        catalogue.confirm(4);
        assert_eq!(catalogue.unconfirmed(id(1)), Some(5));
        catalogue.confirm(5);
        assert!(catalogue.is_confirmed(id(1)));
    }
}
