//! How existing channels relate to the settings of their namespace, which may have been edited since their creation.
//!
//! A channel created by *first use* (a publish or subscribe to its name) is meant to equal a new one. A channel from `PUT` may have
//! features of its own, so only the settings that the namespace mentions apply to it.

use super::channel::{Channel, Properties};
use super::pattern::Pattern;
use super::settings::{PartialRetention, PartialSettings};

/// How a channel differs from its namespace.
#[derive(Default, PartialEq, Eq, Debug)]
pub(crate) struct Difference {
    /// The names of the settings. Empty if there is no difference.
    pub(crate) fields: Vec<&'static str>,
    /// Whether only a new channel can have the namespace's settings.
    pub(crate) needs_recreation: bool,
}

/// Compares any number of channels with one namespace.
pub(crate) struct Comparison {
    namespace: PartialSettings,
    /// The channel that first use would create now.
    on_use: Option<Channel>,
    send_buffer_max: usize,
}

impl Comparison {
    pub(crate) fn new(namespace: &PartialSettings, send_buffer_max: usize) -> Self {
        let on_use = PartialSettings::default().complete(Some(namespace)).ok();
        Comparison { namespace: *namespace, on_use, send_buffer_max }
    }

    /// A feed never differs, because it is created with settings of its own. Nor does a shared channel, which follows its
    /// namespace. A channel that can be converted is compared as it will be afterwards.
    pub(crate) fn difference(&self, channel: &Channel) -> Difference {
        if self.namespace.converts() && channel.can_be_converted() {
            let mut difference = self.difference(&channel.converted(&self.namespace));
            if channel.is_postponed || !channel.follows_durability() && channel.conversion.is_none() {
                difference.fields.insert(0, "durable");
            }
            return difference;
        }
        if channel.feed.is_some() || (channel.shared && self.namespace.shared) {
            return Difference::default();
        }
        let compare = |wanted: &Channel| wanted.differences(channel, self.send_buffer_max);
        let changed = match &self.on_use {
            Some(wanted) if channel.is_created_on_use() => compare(wanted),
            _ => self.namespace.over(channel).complete(None).as_ref().map(compare).unwrap_or_default(),
        };
        let mut fields = self.namespace.applying_to(channel).fixed_differences_as_namespace(channel);
        let needs_recreation = !fields.is_empty();
        for field in changed {
            if !fields.contains(&field) {
                fields.push(field);
            }
        }
        Difference { fields, needs_recreation }
    }
}

impl PartialSettings {
    /// A namespace's settings for one of its channels. For a channel that first use has created, they include the default features.
    pub(super) fn applying_to(&self, channel: &Channel) -> Self {
        let Some(pattern) = self.pattern.filter(|_| channel.is_created_on_use()) else { return *self };
        let is_work_queue = pattern == Pattern::WorkQueue;
        let is_durable = self.durable.unwrap_or(is_work_queue);
        let default_features = Self::default().with_features_of(&Self::of(&Properties::new(pattern)));
        PartialSettings {
            history: self.history.or(Some((is_durable && !is_work_queue).then(PartialRetention::default))),
            durable: Some(is_durable),
            queue: is_work_queue.then(|| self.queue.unwrap_or_default().with_fixed_defaults()),
            ..self.or(&default_features)
        }
    }

    /// The settings of a namespace that differ from a channel's, and that cannot change.
    pub(super) fn fixed_differences_as_namespace(&self, channel: &Channel) -> Vec<&'static str> {
        let mut fields = self.fixed_differences(channel);
        fields.extend((self.shared != channel.shared).then_some("shared"));
        fields
    }

    /// The pattern and the features of a namespace, without its limits. Those that it does not mention come from `old`.
    pub(super) fn features_over(&self, old: &Channel) -> Self {
        let features = Self::default().with_features_of(&self.over(old));
        let history = self.history.or(features.history.map(|_| Some(PartialRetention::default())));
        PartialSettings { history, ..features }
    }

    /// Returns the channel that replaces `old` in `namespace`. It has the same name, and the same token unless it is shared.
    pub(crate) fn replacement(self, old: &Channel, namespace: &PartialSettings) -> Result<Channel, String> {
        let namespace = namespace.applying_to(old);
        let kept = namespace.features_over(old);
        let with_old_features = namespace.with_features_of(&kept);
        // Another pattern may not support the old features.
        let without = PartialSettings { pattern: kept.pattern, ..namespace };
        let mut new = self.complete(Some(&with_old_features)).or_else(|_| self.complete(Some(&without)))?;
        new.name = old.name.clone();
        new.creator = old.creator;
        self.record_timeout(&mut new);
        if !new.shared {
            new.token = old.token;
        }
        Ok(new)
    }
}
