//! The released [`Hook`], which has no headers, credentials or body format, and the items that contain or take one.

use std::collections::BTreeMap;

use crate::api::{HookView, Progress};
use crate::base::cursor::Cursor;
use crate::base::id::ChannelId;
use crate::base::time::Time;
use crate::webhook::{self, Ahead, Batch, ConsumerOffset, Delivery, HookId, Key, RequestOptions, Step, Url};

/// A webhook, as the cluster has committed it.
#[derive(Clone, PartialEq, Eq, Debug)]
#[allow(missing_docs)]
pub struct Hook {
    pub url: Url,
    pub key: Key,
    pub old_key: Option<(Key, u64)>,
    pub batch: Option<Batch>,
    pub start: Cursor,
    pub version: u64,
    pub turn: u64,
    pub is_disabled: bool,
}

impl Hook {
    /// Returns `None` if the webhook has options.
    pub(super) fn of(hook: &webhook::Hook) -> Option<Self> {
        let webhook::Hook { url, key, old_key, batch, start, version, turn, is_disabled, options } = hook.clone();
        options.is_default().then_some(Hook { url, key, old_key, batch, start, version, turn, is_disabled })
    }

    fn to_internal(&self) -> webhook::Hook {
        let (Hook { url, key, old_key, batch, start, version, turn, is_disabled }, options) =
            (self.clone(), RequestOptions::default());
        webhook::Hook { url, key, old_key, batch, start, version, turn, is_disabled, options }
    }
}

/// A change of one webhook.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum HookChange {
    Create(Box<Hook>),
    Replace(Box<Hook>),
    Delete,
    Gone(u64),
    Disable(u64),
}

impl HookChange {
    pub(super) fn of(change: &webhook::HookChange) -> Option<Self> {
        Some(match change {
            _ if change.sets_options() => return None,
            webhook::HookChange::Create(hook) => HookChange::Create(Box::new(Hook::of(hook)?)),
            webhook::HookChange::Replace { hook, .. } => HookChange::Replace(Box::new(Hook::of(hook)?)),
            webhook::HookChange::Delete => HookChange::Delete,
            webhook::HookChange::Gone(version) => HookChange::Gone(*version),
            webhook::HookChange::Disable(version) => HookChange::Disable(*version),
        })
    }

    pub(super) fn to_internal(&self) -> webhook::HookChange {
        match self {
            HookChange::Create(hook) => webhook::HookChange::Create(Box::new(hook.to_internal())),
            HookChange::Replace(hook) => {
                webhook::HookChange::Replace { hook: Box::new(hook.to_internal()), sets_options: false }
            }
            HookChange::Delete => webhook::HookChange::Delete,
            HookChange::Gone(version) => webhook::HookChange::Gone(*version),
            HookChange::Disable(version) => webhook::HookChange::Disable(*version),
        }
    }
}

/// The webhooks of all channels.
#[derive(Clone, Debug, Default)]
pub struct Hooks(BTreeMap<(ChannelId, HookId), Hook>);

#[allow(missing_docs)]
impl Hooks {
    /// Replaces a channel's webhooks with the internal ones.
    pub(super) fn copy_channel(&mut self, channel: ChannelId, internal: &webhook::Hooks) {
        let old: Vec<HookId> = self.of(channel).map(|(id, _)| id).collect();
        for id in old {
            self.0.remove(&(channel, id));
        }
        self.0.extend(internal.of(channel).filter_map(|(id, hook)| Some(((channel, id), Hook::of(hook)?))));
    }

    pub fn get(&self, channel: ChannelId, id: HookId) -> Option<&Hook> {
        self.0.get(&(channel, id))
    }

    pub fn of(&self, channel: ChannelId) -> impl Iterator<Item = (HookId, &Hook)> {
        self.0.range((channel, HookId(0))..=(channel, HookId(u64::MAX))).map(|((_, id), hook)| (*id, hook))
    }

    pub fn all(&self) -> impl Iterator<Item = (ChannelId, HookId, &Hook)> {
        self.0.iter().map(|((channel, id), hook)| (*channel, *id, hook))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }
}

/// Builds the webhook object.
pub fn show_hook(id: HookId, hook: &Hook, progress: &Progress) -> HookView {
    HookView::new(id, &hook.to_internal(), progress)
}

#[allow(missing_docs)]
impl ConsumerOffset {
    pub fn start(hook: &Hook) -> Self {
        ConsumerOffset::initial(&hook.to_internal())
    }
}

#[allow(missing_docs)]
impl Delivery {
    pub fn new(hook: &Hook, offset: Option<ConsumerOffset>) -> Self {
        Delivery::resume(&hook.to_internal(), offset)
    }

    pub fn reach(&self, hook: &Hook) -> u64 {
        self.lookahead(&hook.to_internal())
    }

    pub fn look(&mut self, now: Time, hook: &Hook, ahead: &Ahead) -> Step {
        self.next_step(now, &hook.to_internal(), ahead)
    }
}
