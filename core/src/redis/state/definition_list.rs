//! This node's copy of the *definitions* in Redis: the settings of shared feeds and webhooks, by channel. The newer of two revisions
//! wins, so they may arrive in any order. An empty definition records a deletion.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;

use crate::auth::pattern_set::PatternSet;
use crate::base::name::ChannelName;
use crate::model::channel::Channel;
use crate::model::definition::{Definition, Definitions};
use crate::model::feed::FeedKey;
use crate::record::definition_codec;
use crate::webhook::HookId;

/// Reads a value of the hash.
pub(in crate::redis) fn decode(name: &ChannelName, value: &[u8]) -> Option<Definition> {
    let mut parts = value.splitn(3, |byte| *byte == b' ');
    let revision = str::from_utf8(parts.next()?).ok()?.parse().ok()?;
    definition_codec::decode(name, revision, Bytes::copy_from_slice(parts.nth(1)?))
}

pub(in crate::redis) fn kind_of(definition: &Definition) -> &'static str {
    match definition.feed {
        Some(_) => "feed",
        None if definition.is_empty() => "deleted",
        None => "webhooks",
    }
}

pub(in crate::redis) fn encode(definition: &Definition) -> Vec<u8> {
    let head = format!("{} {} ", definition.revision, kind_of(definition));
    [head.as_bytes(), &definition_codec::encode(definition)].concat()
}

/// The engine limits the number of feeds and of channels with webhooks.
#[derive(Debug, Default)]
pub(in crate::redis) struct DefinitionList {
    entries: Definitions,
    /// The revisions and names of the empty entries.
    deletions: BTreeSet<(u64, ChannelName)>,
    feeds: Vec<(ChannelName, Channel)>,
    /// The sources of the feeds that collect messages.
    sources: PatternSet<FeedKey>,
    is_loaded: bool,
    is_current: bool,
    has_malformed: bool,
}

impl DefinitionList {
    pub(in crate::redis) fn is_loaded(&self) -> bool {
        self.is_loaded
    }

    pub(in crate::redis) fn set_loaded(&mut self) {
        self.is_loaded = true;
    }

    /// Whether the definitions have been scanned since their notifications were last lost.
    pub(in crate::redis) fn is_current(&self) -> bool {
        self.is_current
    }

    pub(in crate::redis) fn set_current(&mut self, is_current: bool) {
        self.is_current = is_current;
    }

    /// The engine has a definition that this node cannot read.
    pub(in crate::redis) fn on_malformed(&mut self) {
        self.has_malformed = true;
    }

    /// Whether the engine has no feed with this key, as far as this node can tell.
    pub(in crate::redis) fn lacks(&self, key: FeedKey) -> bool {
        let mut feeds = self.feeds().filter_map(|(_, channel)| channel.feed.as_deref());
        !self.has_malformed && !feeds.any(|feed| feed.key == key)
    }

    pub(in crate::redis) fn entries(&self) -> &Definitions {
        &self.entries
    }

    pub(in crate::redis) fn feeds(&self) -> impl Iterator<Item = (&ChannelName, &Channel)> {
        self.feeds.iter().map(|(name, channel)| (name, channel))
    }

    pub(in crate::redis) fn is_feed(&self, name: &ChannelName) -> bool {
        self.feeds().any(|(feed, _)| feed == name)
    }

    pub(in crate::redis) fn hooks(&self, name: &ChannelName) -> impl Iterator<Item = HookId> {
        self.entries.get(name).into_iter().flat_map(|definition| definition.hooks.keys().copied())
    }

    /// The feeds that collect the messages of a shared channel.
    pub(in crate::redis) fn feeds_of(&self, name: &ChannelName) -> BTreeSet<FeedKey> {
        let mut feeds = BTreeSet::new();
        // A feed is never a source.
        if !self.feeds.is_empty() && !self.is_feed(name) {
            self.sources.for_each_match(name.as_str(), |feed| _ = feeds.insert(*feed));
        }
        feeds
    }

    pub(in crate::redis) fn revision(&self, name: &ChannelName) -> u64 {
        self.entries.get(name).map_or(0, |known| known.revision)
    }

    /// Keeps the newest `deletions_max` of the empty entries.
    pub(in crate::redis) fn insert(&mut self, name: &ChannelName, definition: Definition, deletions_max: usize) {
        self.deletions.remove(&(self.revision(name), name.clone()));
        if definition.is_empty() {
            self.deletions.insert((definition.revision, name.clone()));
        }
        let had_feed = self.feeds.extract_if(.., |(feed, _)| feed == name).count() > 0;
        self.feeds.extend(definition.feed.iter().map(|(_, channel)| (name.clone(), channel.clone())));
        if had_feed || definition.feed.is_some() {
            let feeds =
                self.feeds.iter().filter_map(|(_, channel)| channel.feed.as_deref()).filter(|feed| feed.events.message);
            self.sources =
                feeds.flat_map(|feed| feed.channels.iter().map(|pattern| (pattern.clone(), feed.key))).collect();
        }
        self.entries.insert(name.clone(), Arc::new(definition));
        while self.deletions.len() > deletions_max
            && let Some((_, oldest)) = self.deletions.pop_first()
        {
            self.entries.remove(&oldest);
        }
    }
}
