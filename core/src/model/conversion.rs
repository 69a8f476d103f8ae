//! Converts existing in-memory channels when their namespace becomes durable: which ones qualify, the stages in the catalogue, and what
//! settings they then have. *First use* is the creation of a channel by a publish or subscribe to its name, with the namespace's settings.

use std::num::NonZeroU64;
use std::sync::Arc;

use super::channel::{Channel, Properties, Retention, Storage};
use super::pattern::Pattern;
use super::settings::{PartialSettings, default_timeout_ms};

// A channel from `PUT` has no creator, so that field records what the request has said about `durable`. Unlike a field of its own, this lets
// the previous release read the channel. No user's digest has these values in practice.
const ALLOWS_CONVERSION: NonZeroU64 = NonZeroU64::MIN;
const STAYS_IN_MEMORY: NonZeroU64 = NonZeroU64::MIN.saturating_add(1);

/// How far a channel in memory is on its way to the disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Conversion {
    /// Its history accepts no more messages.
    Sealed,
    /// It is sealed, and its history is being copied to this storage key. Each attempt has its own key.
    Copying(NonZeroU64),
}

impl Channel {
    /// Whether it is a named `pub-sub` channel whose messages are at most in memory. A feed has positions in its sources, which are not
    /// copied.
    pub(crate) fn can_be_converted(&self) -> bool {
        let is_in_memory = self.has_primary() && self.pattern == Pattern::PubSub;
        self.name.is_some() && is_in_memory && self.feed.is_none() && self.creator != Some(STAYS_IN_MEMORY)
    }

    /// Records whether the `PUT` with these fields wants this new channel to become durable with its namespace.
    pub(crate) fn record_durability(&mut self, given: &PartialSettings) {
        if self.can_be_converted() {
            self.creator = match (given.durable, given.history) {
                (Some(_), _) => Some(STAYS_IN_MEMORY),
                // A durable channel always has a history.
                (None, Some(None)) => None,
                (None, _) => Some(ALLOWS_CONVERSION),
            };
        }
    }

    /// Whether it becomes durable together with its namespace, without a request.
    pub(crate) fn follows_durability(&self) -> bool {
        self.can_be_converted() && (self.is_created_on_use() || self.creator == Some(ALLOWS_CONVERSION))
    }

    /// Whether `new` can be this channel at a later stage of its conversion.
    pub(crate) fn may_become(&self, new: &Channel) -> bool {
        let has_progressed =
            new.is_durable() || new.conversion.is_some() && new.history.is_some() == self.history.is_some();
        self.can_be_converted() && self.has_same_identity(new) && has_progressed
    }

    pub(crate) fn at_stage(&self, stage: Conversion) -> Channel {
        let mut channel = self.clone();
        channel.conversion = Some(stage);
        channel
    }

    /// The durable channel that this one becomes in a namespace [that converts](PartialSettings::converts). It has no storage key yet.
    pub(crate) fn converted(&self, namespace: &PartialSettings) -> Channel {
        let in_namespace = |durable| {
            let given =
                PartialSettings { pattern: Some(Pattern::PubSub), durable: Some(durable), ..Default::default() };
            given.complete(Some(namespace)).ok()
        };
        let wanted = in_namespace(true);
        let properties = match &wanted {
            Some(wanted) if self.is_created_on_use() && self.revision == 0 => {
                Properties { creator: self.creator, ..Properties::clone(wanted) }
            }
            // The catalogue does not record which settings a request has chosen. Those that a default for memory explains get the
            // durable one, so that they do not delete what the namespace now keeps.
            _ => {
                let limits = wanted.as_ref().and_then(|wanted| wanted.history).unwrap_or_default();
                let inherited = in_namespace(false).and_then(|channel| channel.history);
                let default_timeouts =
                    [self.history, inherited].map(|history| default_timeout_ms(Some(namespace), history));
                let has_default_timeout = default_timeouts.contains(&self.timeout_ms);
                Properties {
                    storage: Some(Arc::new(Storage::default())),
                    history: Some(self.history.map_or(limits, |own| chosen_or(own, inherited, limits))),
                    timeout_ms: if has_default_timeout { namespace.timeout_ms.flatten() } else { self.timeout_ms },
                    conversion: None,
                    ..Properties::clone(self)
                }
            }
        };
        Channel { name: self.name.clone(), ..properties.into() }
    }
}

/// Takes each limit from `own` if neither the namespace nor the default explains it, and otherwise from `durable`.
fn chosen_or(own: Retention, inherited: Option<Retention>, durable: Retention) -> Retention {
    let limit = |of: fn(Retention) -> u64| {
        let is_default = inherited.into_iter().chain([Retention::default()]).any(|default| of(default) == of(own));
        if is_default { of(durable) } else { of(own) }
    };
    Retention { size: limit(|it| it.size), ttl_ms: limit(|it| it.ttl_ms), bytes: limit(|it| it.bytes) }
}

impl PartialSettings {
    /// A namespace that says nothing but `durable = true`.
    pub(crate) fn only_durable() -> Self {
        PartialSettings { durable: Some(true), ..Default::default() }
    }

    /// Whether a namespace with these settings converts its channels.
    pub(crate) fn converts(&self) -> bool {
        self.durable == Some(true) && self.pattern.is_none_or(|pattern| pattern == Pattern::PubSub)
    }
}
