//! Converts existing in-memory channels when their namespace becomes durable: which ones qualify, and what
//! settings they then have. *First use* is the creation of a channel by a publish or subscribe to its name, with the namespace's settings.

use std::num::NonZeroU64;
use std::sync::Arc;

use super::channel::{Channel, Conversion, Properties, Retention, Storage};
use super::chosen::Chosen;
use super::pattern::Pattern;
use super::settings::{PartialSettings, default_timeout_ms};

// A channel from `PUT` has no creator, so that field records what the request has said about `durable`. Unlike a field of its own, this lets
// the previous release read the channel.
const STAYS_IN_MEMORY: NonZeroU64 = NonZeroU64::MIN;
/// The byte below this bit has the limits that the request has chosen.
const ALLOWS_CONVERSION: u64 = 1 << 8;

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
                (None, _) => NonZeroU64::new(ALLOWS_CONVERSION | u64::from(given.chosen_limits().bits())),
            };
        }
    }

    /// Whether it becomes durable together with its namespace, without a request.
    pub(crate) fn follows_durability(&self) -> bool {
        self.can_be_converted() && (self.is_created_on_use() || self.chosen_by_put().is_some())
    }

    /// `None` unless a `PUT` has created it and allows its conversion.
    fn chosen_by_put(&self) -> Option<Chosen> {
        let recorded = self.creator.filter(|_| !self.is_created_on_use())?.get();
        Chosen::from_bits(u8::try_from(recorded ^ ALLOWS_CONVERSION).ok()?)
    }

    /// Whether `new` can be this channel at a later stage of its conversion, or after that was given up.
    pub(crate) fn may_become(&self, new: &Channel) -> bool {
        let is_or_was_sealed = self.conversion.or(new.conversion).is_some();
        let has_progressed = new.is_durable() || is_or_was_sealed && new.history.is_some() == self.history.is_some();
        self.can_be_converted() && self.has_same_identity(new) && has_progressed
    }

    pub(crate) fn at_stage(&self, stage: Conversion) -> Channel {
        let mut channel = self.clone();
        channel.conversion = Some(stage);
        channel.is_postponed = false;
        channel
    }

    /// This channel after its conversion was given up.
    pub(crate) fn unsealed(&self, is_postponed: bool) -> Channel {
        let mut channel = self.clone();
        channel.conversion = None;
        channel.is_postponed = is_postponed;
        channel
    }

    /// The durable channel that this one becomes in a namespace [that converts](PartialSettings::converts). It has no storage key yet.
    pub(crate) fn converted(&self, namespace: &PartialSettings) -> Channel {
        let given = PartialSettings { pattern: Some(Pattern::PubSub), ..PartialSettings::only_durable() };
        let wanted = given.complete(Some(namespace)).ok();
        let properties = match &wanted {
            Some(wanted) if self.is_created_on_use() && self.revision == 0 => {
                Properties { creator: self.creator, has_left_quota: self.has_left_quota, ..Properties::clone(wanted) }
            }
            // A limit that nobody has chosen for this channel must not delete what the namespace now keeps.
            _ => {
                let chosen = match self.chosen_by_put() {
                    Some(by_put) => self.chosen | by_put,
                    None if self.is_created_on_use() => self.chosen,
                    None => self.chosen | self.unlike_defaults(namespace),
                };
                let limits = wanted.as_ref().and_then(|wanted| wanted.history).unwrap_or_default();
                let limit = |limit, own: u64, wanted| if chosen.contains(limit) { own } else { own.max(wanted) };
                let history = self.history.map_or(limits, |own| Retention {
                    size: limit(Chosen::SIZE, own.size, limits.size),
                    ttl_ms: limit(Chosen::TTL, own.ttl_ms, limits.ttl_ms),
                    bytes: limit(Chosen::BYTES, own.bytes, limits.bytes),
                });
                let timeout_ms = match chosen.contains(Chosen::TIMEOUT) {
                    true => self.timeout_ms,
                    false => self.timeout_ms.zip(namespace.timeout_ms.flatten()).map(|(own, wanted)| own.max(wanted)),
                };
                Properties {
                    storage: Some(Arc::new(Storage::default())),
                    history: Some(history),
                    timeout_ms,
                    chosen: self.chosen.only(Chosen::TIMEOUT),
                    conversion: None,
                    is_postponed: false,
                    ..Properties::clone(self)
                }
            }
        };
        Channel { name: self.name.clone(), ..properties.into() }
    }

    /// For a `PUT` that has recorded nothing: the limits that no default explains.
    fn unlike_defaults(&self, namespace: &PartialSettings) -> Chosen {
        let (own, default) = (self.history.unwrap_or_default(), Retention::default());
        Chosen::those([
            (Chosen::SIZE, own.size != default.size),
            (Chosen::TTL, own.ttl_ms != default.ttl_ms),
            (Chosen::BYTES, own.bytes != default.bytes),
            (Chosen::TIMEOUT, self.timeout_ms != default_timeout_ms(Some(namespace), self.history)),
        ])
    }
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
