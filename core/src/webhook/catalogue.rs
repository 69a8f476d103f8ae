//! The webhooks of all channels, as a part of the catalogue.
//!
//! A change names the version that it is based on, so the later of two concurrent changes is refused instead of undoing the first.

use std::ops::Bound;
use std::sync::Arc;

use super::{Hook, HookId};
use crate::base::id::ChannelId;
use crate::base::shared_map::SharedMap;

/// A change of one webhook.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum HookChange {
    Create(Box<Hook>),
    /// Replaces the previous version. Without `sets_options`, the webhook keeps its options.
    Replace {
        hook: Box<Hook>,
        sets_options: bool,
    },
    /// Removes the webhook, regardless of its version.
    Delete,
    /// Removes this version, because its endpoint has responded with 410.
    Gone(u64),
    /// Disables this version, because its requests keep failing.
    Disable(u64),
}

impl HookChange {
    pub(crate) fn sets_push_options(&self) -> bool {
        self.sets_options()
            && matches!(self, HookChange::Create(hook) | HookChange::Replace { hook, .. } if hook.options.push.is_some())
    }

    pub(crate) fn sets_options(&self) -> bool {
        match self {
            HookChange::Create(hook) => !hook.options.is_default(),
            HookChange::Replace { sets_options, .. } => *sets_options,
            HookChange::Delete | HookChange::Gone(_) | HookChange::Disable(_) => false,
        }
    }
}

/// The reason why a change was not applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unchanged {
    /// The webhook does not exist.
    Absent,
    /// The channel already has the maximum number of webhooks.
    Full,
    /// The webhook was changed concurrently.
    Late,
}

/// The webhooks of all channels.
#[derive(Clone, Debug, Default)]
pub(crate) struct Hooks {
    hooks: SharedMap<(ChannelId, HookId), Arc<Hook>>,
}

impl Hooks {
    pub(crate) fn of_one_channel(channel: ChannelId, given: impl IntoIterator<Item = (HookId, Hook)>) -> Self {
        let mut hooks = SharedMap::default();
        for (id, hook) in given {
            hooks.insert((channel, id), Arc::new(hook));
        }
        Hooks { hooks }
    }

    /// Applies a change to a webhook of an existing channel.
    pub(crate) fn apply(&mut self, channel: ChannelId, id: HookId, change: &HookChange) -> Result<(), Unchanged> {
        let key = (channel, id);
        let Some(hook) = self.get(channel, id) else {
            let HookChange::Create(hook) = change else { return Err(Unchanged::Absent) };
            if self.of(channel).count() >= hook.hooks_per_channel_max() {
                return Err(Unchanged::Full);
            }
            self.hooks.insert(key, Arc::new((**hook).clone()));
            return Ok(());
        };
        match change {
            HookChange::Replace { hook: new, sets_options } if new.version == hook.version + 1 => {
                let options = if *sets_options { new.options.clone() } else { hook.options.clone() };
                self.hooks.insert(key, Arc::new(Hook { options, ..(**new).clone() }));
            }
            HookChange::Disable(version) if *version == hook.version => {
                let disabled = Hook { is_disabled: true, version: hook.version + 1, ..hook.clone() };
                self.hooks.insert(key, Arc::new(disabled));
            }
            HookChange::Gone(version) if *version != hook.version => return Err(Unchanged::Late),
            HookChange::Delete | HookChange::Gone(_) => {
                self.hooks.remove(&key);
            }
            HookChange::Create(_) | HookChange::Replace { .. } | HookChange::Disable(_) => return Err(Unchanged::Late),
        }
        Ok(())
    }

    /// Gives a new channel the webhooks of another one.
    pub(crate) fn copy(&mut self, from: ChannelId, to: ChannelId) {
        for (id, hook) in self.clone().of(from) {
            self.hooks.insert((to, id), Arc::new(hook.clone()));
        }
    }

    /// Removes the webhooks of a channel that was removed.
    #[inline]
    pub(crate) fn forget(&mut self, channel: ChannelId) {
        if !self.hooks.is_empty() {
            let gone: Vec<HookId> = self.of(channel).map(|(id, _)| id).collect();
            for id in gone {
                self.hooks.remove(&(channel, id));
            }
        }
    }

    /// Returns one webhook.
    pub(crate) fn get(&self, channel: ChannelId, id: HookId) -> Option<&Hook> {
        self.hooks.get(&(channel, id)).map(Arc::as_ref)
    }

    /// Returns the webhooks of a channel, ordered by id.
    pub(crate) fn of(&self, channel: ChannelId) -> impl Iterator<Item = (HookId, &Hook)> {
        let hooks = self.hooks.iter_from(Bound::Included(&(channel, HookId(0))));
        hooks.map_while(move |((other, id), hook)| (*other == channel).then_some((*id, &**hook)))
    }

    /// Returns the channels that have webhooks, ordered by id.
    pub(crate) fn channels(&self, after: Option<ChannelId>) -> impl Iterator<Item = ChannelId> {
        let next = |after: Option<ChannelId>| {
            let start = after.map_or(Bound::Unbounded, |channel| Bound::Excluded((channel, HookId(u64::MAX))));
            self.hooks.iter_from(start.as_ref()).next().map(|((channel, _), _)| *channel)
        };
        std::iter::successors(next(after), move |channel| next(Some(*channel)))
    }

    /// Returns the webhooks of all channels.
    pub(crate) fn all(&self) -> impl Iterator<Item = (ChannelId, HookId, &Hook)> {
        self.hooks.iter().map(|((channel, id), hook)| (*channel, *id, &**hook))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.hooks.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::webhook::HOOKS_PER_CHANNEL_MAX;

    fn hook(version: u64) -> Box<Hook> {
        Box::new(Hook { version, ..Hook::for_tests() })
    }

    fn replace(hook: Box<Hook>) -> HookChange {
        HookChange::Replace { hook, sets_options: false }
    }

    #[test]
    fn a_change_based_on_an_outdated_version_is_refused() {
        let (channel, id) = (ChannelId::from_bits(1, 4), HookId(5));
        let mut hooks = Hooks::default();
        let mut apply = |change| hooks.apply(channel, id, &change);
        assert_eq!(apply(replace(hook(1))), Err(Unchanged::Absent));
        assert_eq!(apply(HookChange::Create(hook(0))), Ok(()));
        assert_eq!(apply(HookChange::Create(hook(0))), Err(Unchanged::Late));
        assert_eq!(apply(replace(hook(1))), Ok(()));
        assert_eq!(apply(replace(hook(1))), Err(Unchanged::Late), "a concurrent change came first");
        assert_eq!(apply(HookChange::Gone(0)), Err(Unchanged::Late), "the 410 came from an earlier version");
        assert_eq!(apply(HookChange::Disable(0)), Err(Unchanged::Late));
        assert_eq!(apply(HookChange::Disable(1)), Ok(()));
        assert_eq!(apply(HookChange::Gone(2)), Ok(()));
        assert_eq!(apply(HookChange::Delete), Err(Unchanged::Absent));
    }

    #[test]
    fn webhooks_are_limited_per_channel_and_removed_with_it() {
        let [one, other] = [1, 2].map(|bits| ChannelId::from_bits(bits, 4));
        let mut hooks = Hooks::default();
        for n in 0..=HOOKS_PER_CHANNEL_MAX as u64 {
            let full = n == HOOKS_PER_CHANNEL_MAX as u64;
            let outcome = hooks.apply(one, HookId(n), &HookChange::Create(hook(0)));
            assert_eq!(outcome, if full { Err(Unchanged::Full) } else { Ok(()) });
        }
        assert_eq!(hooks.apply(other, HookId(u64::MAX), &HookChange::Create(hook(0))), Ok(()));
        hooks.forget(one);
        assert_eq!(hooks.all().map(|(channel, ..)| channel).collect::<Vec<_>>(), [other]);
    }
}
