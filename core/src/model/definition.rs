//! A *definition*: what all relays must know about a channel that they share through the *engine* (Redis). It has the channel's webhooks,
//! and its settings if it is a feed. The engine stores the definitions, and each relay applies them to its own catalogue.

use std::sync::Arc;

use super::catalogue::{Catalogue, Command, Outcome, Removal, outcome_of};
use super::channel::Channel;
use super::feed::FeedKey;
use super::name::ChannelName;
use crate::base::boxed_map::BoxedMap;
use crate::base::id::ChannelId;
use crate::base::shared_map::SharedMap;
use crate::webhook::{Hook, HookChange, HookId, Hooks, Unchanged};

/// The most shared channels that have webhooks and are not feeds.
pub(crate) const HOOKED_CHANNELS_MAX: usize = 1_000;
/// The largest encoding of a definition.
pub(crate) const DEFINITION_BYTES_MAX: usize = 256 << 10;

/// The definitions of an engine. An empty one records a deletion.
pub(crate) type Definitions = SharedMap<ChannelName, Arc<Definition>>;

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(crate) struct Definition {
    /// The engine's time of the last change in milliseconds. Every change increases it.
    pub(crate) revision: u64,
    /// The feed's preferred id and its settings. A relay uses the id unless one of its own channels has it.
    pub(crate) feed: Option<(ChannelId, Channel)>,
    pub(crate) hooks: BoxedMap<HookId, Hook>,
}

/// A change of a definition.
#[derive(Clone, Debug)]
pub(crate) enum Edit {
    CreateFeed(ChannelId, Channel),
    /// Replaces this revision of the feed's settings.
    UpdateFeed(u32, Channel),
    /// Deletes the feed with its webhooks.
    DeleteFeed,
    /// Deletes the webhooks of a channel that is not a feed.
    DeleteHooks,
    /// Changes a webhook. The key is present if the channel is a feed.
    Hook(Option<FeedKey>, HookId, HookChange),
}

/// Why the engine has not made a change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum DefinitionError {
    /// Nothing was written.
    Unavailable,
    /// The definition may have been written, or a node has not applied it in time.
    Unconfirmed,
}

impl Edit {
    /// Returns the edit that takes the place of a command, if the command concerns all relays.
    pub(crate) fn of(catalogue: &Catalogue, command: &Command) -> Option<(ChannelName, Edit)> {
        let (channel, edit) = match command {
            Command::Create { id, channel, .. } if channel.is_shared_feed() => {
                (channel, Edit::CreateFeed(*id, channel.clone()))
            }
            Command::Update { base, channel, .. } if channel.is_shared_feed() => {
                (channel, Edit::UpdateFeed(*base, channel.clone()))
            }
            Command::Delete { id, why: Removal::Deleted } => {
                (catalogue.channel(*id).filter(|channel| channel.is_shared_feed())?, Edit::DeleteFeed)
            }
            Command::Hook { channel, id, change } => {
                let channel = catalogue.channel(*channel).filter(|channel| channel.shared)?;
                (channel, Edit::Hook(channel.feed.as_ref().map(|feed| feed.key), *id, change.clone()))
            }
            _ => return None,
        };
        Some((channel.name.clone()?, edit))
    }
}

impl Definition {
    pub(crate) fn is_empty(&self) -> bool {
        self.feed.is_none() && self.hooks.is_empty()
    }

    pub(crate) fn feed_key(&self) -> Option<FeedKey> {
        Some(self.feed.as_ref()?.1.feed.as_ref()?.key)
    }

    /// Returns the changed definition with the outcome of its command, or the outcome of a command that changes nothing.
    pub(crate) fn edited(&self, edit: &Edit) -> Result<(Definition, Outcome), Outcome> {
        let mut new = self.clone();
        let outcome = match (edit, &mut new.feed) {
            (Edit::CreateFeed(id, channel), None) if self.is_empty() => {
                new.feed = Some((*id, channel.clone()));
                Outcome::Created
            }
            (Edit::UpdateFeed(base, channel), Some((_, old)))
                if old.revision == *base && old.is_same_channel(channel) =>
            {
                *old = channel.clone();
                Outcome::Noted
            }
            (Edit::CreateFeed(..), _) | (Edit::UpdateFeed(..), Some(_)) => return Err(Outcome::Taken),
            (Edit::DeleteFeed, Some(_)) => {
                new = Definition { revision: self.revision, ..Definition::default() };
                Outcome::Deleted
            }
            (Edit::DeleteHooks, None) if !self.is_empty() => {
                new.hooks.clear();
                Outcome::Hooked
            }
            (Edit::Hook(feed, id, change), _) if *feed == self.feed_key() => {
                new.hooks = self.changed_hooks(*id, change).map_err(outcome_of)?;
                Outcome::Hooked
            }
            (Edit::DeleteFeed | Edit::DeleteHooks | Edit::UpdateFeed(..) | Edit::Hook(..), _) => {
                return Err(Outcome::Absent);
            }
        };
        Ok((new, outcome))
    }

    fn changed_hooks(&self, id: HookId, change: &HookChange) -> Result<BoxedMap<HookId, Hook>, Unchanged> {
        let channel = ChannelId::from_bits(0, 1);
        let mut hooks = Hooks::of_one_channel(channel, self.hooks.clone());
        hooks.apply(channel, id, change)?;
        Ok(hooks.of(channel).map(|(id, hook)| (id, hook.clone())).collect())
    }
}
