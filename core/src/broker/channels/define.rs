//! Creates a channel or a feed on an explicit request, or changes a webhook. The store chooses where the definition is kept.
//!
//! A request runs as a series of asynchronous *steps*, one at a time. Every step ends with a result, so the limits on the callers' pending
//! requests also bound the state here. Creating a name twice with the same settings succeeds.

use std::collections::BTreeMap;
use std::net::IpAddr;

use wrs_storage::protocol::Refusal;

use super::Parts;
use super::open::Opener;
use crate::base::id::ChannelId;
use crate::broker::bus::Bus;
use crate::broker::bus::control::Proposer;
use crate::broker::bus::interface::{DEFINE, Key, Notification, Tag};
use crate::broker::bus::outcomes::{
    CreateError, DefineError, DefineLimit, Defined, Opened, Report, SourceLack, Warning,
};
use crate::broker::store::{self, Placement};
use crate::model::catalogue::{Command, CreationLimits, Outcome};
use crate::model::channel::Channel;
use crate::model::feed::{Events, Feed};
use crate::model::pattern::Pattern;
use crate::model::settings::PartialSettings;
use crate::model::storage::StorageError;
use crate::peer_message::engine::{Existence, OpenCaller};
use crate::users::namespaces::Namespaces;
use crate::webhook::{HOOKS_PER_CHANNEL_MAX, HookChange, HookId};

/// How many ids are tried for a new channel. With a million channels of the default length, one in four thousand is taken.
const ATTEMPTS_MAX: u32 = 16;

#[derive(Debug)]
pub(crate) enum Wanted {
    Channel {
        channel: Channel,
        /// Whether the request has set any of its settings.
        has_own_settings: bool,
        /// The address that it counts towards.
        from: IpAddr,
    },
    /// A channel in place of one that was just deleted. The number of channels stays the same, so no quota applies.
    Replacement(Channel),
    Webhook(ChannelId, HookId, HookChange),
}

/// What a new channel waits for.
#[derive(Clone, Copy, Debug)]
enum Stage {
    /// The confirmation of another request's entry with its name.
    Confirming,
    /// The store's response to whether its name is free.
    CheckingName,
    Proposed(ChannelId, Placement),
    Opening,
    /// The store's response to its creation. The catalogue already has its entry, with this id.
    Creating(ChannelId),
}

#[derive(Debug)]
struct NewChannel {
    channel: Channel,
    has_own_settings: bool,
    /// `None` once it has counted towards the rate of its address, or if it does not.
    from: Option<IpAddr>,
    namespace_max: u64,
    attempts: u32,
    warnings: Vec<Warning>,
}

#[derive(Debug)]
enum Pending {
    Channel(NewChannel, Stage),
    /// A change of a webhook that waits while its channel is fenced, that is, may be about to be deleted as unused.
    FencedWebhook(ChannelId, HookId, HookChange),
    /// `wait` is the key with which the proposal counts as a client that waits on the channel.
    Webhook {
        channel: ChannelId,
        is_new: bool,
        wait: Option<Key>,
    },
}

/// The next stage, or the result.
enum Progress {
    Waits(Stage),
    Done(Defined),
}

#[derive(Debug, Default)]
pub(in crate::broker) struct DefineRequests {
    /// Each request with its caller, by the key under which the results of its steps arrive.
    pending: BTreeMap<Key, (Tag, Pending)>,
    last_key: u64,
}

/// Warns about the namespaces whose channels would contribute less than a feed asks for.
fn source_warnings(namespaces: &Namespaces, feed: &Feed) -> Vec<Warning> {
    let warning = |name: &str| {
        let source = PartialSettings::default().complete(Some(&namespaces.get(name)?.settings)).ok()?;
        let lack = match feed.events {
            _ if source.pattern != Pattern::PubSub => SourceLack::PubSub,
            Events { message: true, .. } if source.history.is_none() => SourceLack::History,
            Events { presence: true, .. } if !source.presence => SourceLack::Presence,
            _ => return None,
        };
        Some(Warning::Source(name.to_owned(), lack))
    };
    feed.channels.iter().filter_map(|pattern| warning(pattern.namespace())).collect()
}

fn report(bus: &mut Bus, caller: Tag, result: Result<Defined, DefineError>, warnings: Vec<Warning>) {
    bus.notify(caller, Notification::Defined(Box::new(Report { result, warnings })));
}

impl NewChannel {
    fn new(namespaces: &Namespaces, channel: Channel, has_own_settings: bool, from: Option<IpAddr>) -> Self {
        let namespace = channel.name.as_ref().and_then(|name| namespaces.get(name.namespace()));
        let namespace_max = namespace.filter(|_| from.is_some()).map_or(u64::MAX, |namespace| namespace.max_channels);
        let warnings = channel.feed.as_ref().map(|feed| source_warnings(namespaces, feed)).unwrap_or_default();
        NewChannel { channel, has_own_settings, from, namespace_max, attempts: 0, warnings }
    }

    /// Starts an attempt from the current state of the catalogue. `in_store` is the result of [`Stage::CheckingName`].
    fn attempt(
        &mut self,
        bus: &mut Bus,
        parts: &mut Parts,
        tag: Tag,
        in_store: Option<Existence>,
    ) -> Result<Progress, DefineError> {
        if self.channel.has_escape() {
            bus.check_escapes().map_err(DefineError::NotCreated)?;
        }
        let catalogue = bus.catalogue;
        let placement = store::choose_store(
            catalogue,
            parts.namespaces,
            &mut self.channel,
            self.has_own_settings,
            &mut self.warnings,
        )
        .map_err(DefineError::Unsupported)?;
        if !store::is_available(bus, &self.channel) {
            return Err(DefineError::NotCreated(CreateError::NeedsDataDir));
        }
        let Some(name) = &self.channel.name else { return self.propose(bus, parts, tag, placement) };
        match (placement, catalogue.find(name.as_str()), in_store) {
            (Placement::Namespace, ..) => {
                parts.open(bus, tag, name, Opener::explicit(self.from));
                Ok(Progress::Waits(Stage::Opening))
            }
            (Placement::Catalogue, Some(id), _)
                if !catalogue.is_confirmed(id) || bus.common.fences.contains(id) || bus.is_conversion_due(id) =>
            {
                parts.open(bus, tag, name, Opener::NODE.without_creation());
                Ok(Progress::Waits(Stage::Confirming))
            }
            (Placement::Catalogue, Some(id), _) => {
                let differences = |old: &Channel| old.differences(&self.channel, bus.config.send_buffer_bytes_max);
                let fields = catalogue.channel(id).map(differences).unwrap_or_default();
                if fields.is_empty() {
                    Ok(Progress::Done(Defined::Exists(id)))
                } else if fields.contains(&"durable") && catalogue.is(id, |channel| channel.is_postponed) {
                    Err(DefineError::NotCreated(CreateError::Store(StorageError::Refused(Refusal::StorageFull))))
                } else {
                    Err(DefineError::Differs(fields))
                }
            }
            (Placement::Definition { may_have_history: true }, _, None) => {
                store::open(bus, OpenCaller::Definition(tag.key.0), name, false, None);
                Ok(Progress::Waits(Stage::CheckingName))
            }
            (Placement::Definition { .. }, _, Some(Existence::Exists)) => Err(DefineError::Differs(vec!["feed"])),
            (Placement::Catalogue | Placement::Definition { .. }, ..) => self.propose(bus, parts, tag, placement),
        }
    }

    fn propose(
        &mut self,
        bus: &mut Bus,
        parts: &mut Parts,
        tag: Tag,
        placement: Placement,
    ) -> Result<Progress, DefineError> {
        self.attempts += 1;
        if self.attempts > ATTEMPTS_MAX {
            return Err(DefineError::NotCreated(CreateError::NoFreeId));
        }
        let id = ChannelId::from_bits(bus.env.random.bits128(), bus.config.id_length);
        self.channel.draw_storage_key(&mut bus.env.random);
        let limits = CreationLimits::total(self.namespace_max);
        let command = Command::Create { id, channel: self.channel.clone(), limits };
        store::propose(bus, parts.control, Proposer::Adapter(tag), command, self.from.take());
        Ok(Progress::Waits(Stage::Proposed(id, placement)))
    }

    fn on_step(
        &mut self,
        bus: &mut Bus,
        parts: &mut Parts,
        tag: Tag,
        stage: Stage,
        result: Notification,
    ) -> Result<Progress, DefineError> {
        match (stage, result, &self.channel.name) {
            (Stage::Confirming, Notification::Opened(Ok(_) | Err(CreateError::NoChannel)), _)
            | (_, Notification::Changed(Outcome::Taken), _) => self.attempt(bus, parts, tag, None),
            (_, Notification::Opened(Err(error)), _) => Err(DefineError::NotCreated(error)),
            (_, Notification::Opened(Ok(Opened { id, is_created: true })), _) => Ok(self.created(id, false)),
            // The entry may have outlived the channel.
            (_, Notification::Opened(Ok(Opened { id, .. })), Some(name)) => {
                store::open(bus, OpenCaller::Definition(tag.key.0), name, true, None);
                Ok(Progress::Waits(Stage::Creating(id)))
            }
            (Stage::Proposed(id, placement), Notification::Changed(outcome), _) => {
                self.on_outcome(bus, id, placement, outcome)
            }
            (_, Notification::NotDefined(error), _) => Err(DefineError::Engine(error)),
            (stage, result, _) => {
                debug_assert!(false, "{result:?} is not a response to {stage:?}");
                Err(DefineError::Cluster(Outcome::Unknown))
            }
        }
    }

    fn on_outcome(
        &self,
        bus: &Bus,
        id: ChannelId,
        placement: Placement,
        outcome: Outcome,
    ) -> Result<Progress, DefineError> {
        let (catalogue, name) = (bus.catalogue, self.channel.name.as_ref());
        let is_definition = matches!(placement, Placement::Definition { .. });
        Err(match outcome {
            Outcome::Created if is_definition => {
                // It gets another id if a channel of this relay has taken the proposed one.
                let id = name.and_then(|name| catalogue.find(name.as_str())).unwrap_or(id);
                return Ok(self.created(id, false));
            }
            Outcome::Created => return Ok(self.created(id, true)),
            Outcome::TooOften => DefineError::NotCreated(CreateError::TooOften),
            Outcome::Full if is_definition => DefineError::Limit(DefineLimit::FeedsInEngine),
            Outcome::Full if !catalogue.feeds().has_room_for(&self.channel) => {
                DefineError::Limit(DefineLimit::FeedsInCluster)
            }
            Outcome::Full if name.is_some() => DefineError::NotCreated(CreateError::full(catalogue, bus.config)),
            Outcome::Full => DefineError::Limit(DefineLimit::Channels),
            outcome => DefineError::Cluster(outcome),
        })
    }

    fn created(&self, id: ChannelId, has_token: bool) -> Progress {
        Progress::Done(Defined::Created { id, channel: self.channel.clone(), has_token })
    }
}

fn finish_webhook(bus: &mut Bus, caller: Tag, channel: ChannelId, is_new: bool, result: Notification) {
    let catalogue = bus.catalogue;
    let is_channel_full = is_new && catalogue.hooks().of(channel).count() >= HOOKS_PER_CHANNEL_MAX;
    let result = match result {
        Notification::Changed(Outcome::Hooked) => Ok(Defined::WebhookChanged),
        Notification::Changed(Outcome::Full) if is_channel_full => {
            Err(DefineError::Limit(DefineLimit::WebhooksOfChannel))
        }
        Notification::Changed(Outcome::Full) => Err(DefineError::Limit(store::webhook_limit(catalogue, channel))),
        Notification::Changed(outcome) => Err(DefineError::Cluster(outcome)),
        Notification::NotDefined(error) => Err(DefineError::Engine(error)),
        other => return debug_assert!(false, "{other:?} is not a response to a proposal"),
    };
    let warning = if is_new { store::webhook_warning(catalogue, channel) } else { None };
    report(bus, caller, result, Vec::from_iter(warning));
}

impl DefineRequests {
    /// `Notification::Defined` follows.
    pub(in crate::broker) fn define(&mut self, bus: &mut Bus, parts: &mut Parts, caller: Tag, wanted: Wanted) {
        self.last_key += 1;
        let tag = Tag { adapter: DEFINE, key: Key(self.last_key) };
        let mut new = match wanted {
            Wanted::Channel { channel, has_own_settings, from } => {
                NewChannel::new(parts.namespaces, channel, has_own_settings, Some(from))
            }
            Wanted::Replacement(channel) => NewChannel::new(parts.namespaces, channel, false, None),
            Wanted::Webhook(channel, id, change) => {
                return self.change_webhook(bus, parts, (caller, tag), (channel, id), change);
            }
        };
        let progress = new.attempt(bus, parts, tag, None);
        self.record(bus, tag.key, caller, new, progress);
    }

    /// An expiry must not delete a webhook that would have kept its channel. The change therefore waits for a fence that is set
    /// already, and counts as a use for any later one until all nodes have applied it.
    fn change_webhook(
        &mut self,
        bus: &mut Bus,
        parts: &mut Parts,
        (caller, tag): (Tag, Tag),
        (channel, id): (ChannelId, HookId),
        change: HookChange,
    ) {
        let catalogue = bus.catalogue;
        let enables = matches!(change, HookChange::Create(_) | HookChange::Replace { .. });
        let keeps = enables && catalogue.is(channel, Channel::can_be_kept_by_webhooks);
        if let Some(name) = catalogue.name_of(channel).filter(|_| keeps && bus.common.fences.contains(channel)) {
            self.pending.insert(tag.key, (caller, Pending::FencedWebhook(channel, id, change)));
            return parts.open(bus, tag, name, Opener::NODE.without_creation());
        }
        let wait = keeps.then(|| Key::of(bus.next_client()));
        if let Some(key) = wait {
            bus.begin_request(channel, key);
        }
        let is_new = matches!(change, HookChange::Create(_));
        self.pending.insert(tag.key, (caller, Pending::Webhook { channel, is_new, wait }));
        store::propose(bus, parts.control, Proposer::Adapter(tag), Command::Hook { channel, id, change }, None);
    }

    /// The step with this tag has its result.
    pub(in crate::broker) fn on_step(&mut self, bus: &mut Bus, parts: &mut Parts, tag: Tag, result: Notification) {
        match self.pending.remove(&tag.key) {
            Some((caller, Pending::Channel(mut new, stage))) => {
                let progress = new.on_step(bus, parts, tag, stage, result);
                self.record(bus, tag.key, caller, new, progress);
            }
            Some((caller, Pending::FencedWebhook(channel, id, change))) => match result {
                Notification::Opened(Err(error)) if bus.catalogue.get(channel).is_some() => {
                    report(bus, caller, Err(DefineError::NotCreated(error)), Vec::new())
                }
                _ => self.change_webhook(bus, parts, (caller, tag), (channel, id), change),
            },
            Some((caller, Pending::Webhook { channel, is_new, wait })) => {
                if let Some(key) = wait {
                    bus.end_request(channel, key);
                }
                finish_webhook(bus, caller, channel, is_new, result)
            }
            None => {}
        }
    }

    /// The store has responded to the step with this key.
    pub(in crate::broker) fn on_opened(
        &mut self,
        bus: &mut Bus,
        parts: &mut Parts,
        key: Key,
        result: Result<Existence, StorageError>,
    ) {
        let Some((caller, Pending::Channel(mut new, stage))) = self.pending.remove(&key) else { return };
        let failed = |error| Err(DefineError::NotCreated(CreateError::Store(error)));
        let progress = match (stage, result) {
            (_, Err(error)) => failed(error),
            (Stage::Creating(id), Ok(Existence::Created)) => Ok(new.created(id, false)),
            (Stage::Creating(id), Ok(Existence::Exists)) => Ok(Progress::Done(Defined::Exists(id))),
            (Stage::Creating(_), Ok(Existence::Absent)) => failed(StorageError::EngineFull),
            (_, Ok(existence)) => new.attempt(bus, parts, Tag { adapter: DEFINE, key }, Some(existence)),
        };
        self.record(bus, key, caller, new, progress);
    }

    fn record(
        &mut self,
        bus: &mut Bus,
        key: Key,
        caller: Tag,
        new: NewChannel,
        progress: Result<Progress, DefineError>,
    ) {
        match progress {
            Ok(Progress::Waits(stage)) => _ = self.pending.insert(key, (caller, Pending::Channel(new, stage))),
            Ok(Progress::Done(defined)) => report(bus, caller, Ok(defined), new.warnings),
            Err(error) => report(bus, caller, Err(error), new.warnings),
        }
    }
}
