//! The catalogue's index of *feeds*: channels that collect the events of other channels, their *sources*. It finds the feeds whose patterns
//! match a channel's name.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::channel::Channel;
use super::feed::{FEEDS_MAX, Feed, FeedKey};
use super::name::ChannelName;
use super::pattern::Pattern;
use crate::auth::pattern_set::PatternSet;
use crate::base::id::ChannelId;

/// The feeds of a catalogue.
#[derive(Clone, Default, Debug)]
pub(crate) struct Feeds(Option<Arc<Index>>);

#[derive(Debug)]
struct Index {
    feeds: Vec<(ChannelId, Arc<Feed>)>,
    /// The feeds that collect shared channels. The others collect only those that are not.
    shared: BTreeSet<ChannelId>,
    /// Each pattern with the position of its feed.
    patterns: PatternSet<usize>,
}

impl Feeds {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Returns false if a new channel is a feed that exceeds the limit. Shared and local feeds are counted separately.
    pub(crate) fn has_room_for(&self, channel: &Channel) -> bool {
        channel.feed.is_none()
            || self.all().iter().filter(|(id, _)| self.is_shared(*id) == channel.shared).count() < FEEDS_MAX
    }

    fn is_shared(&self, id: ChannelId) -> bool {
        self.0.as_ref().is_some_and(|index| index.shared.contains(&id))
    }

    pub(crate) fn all(&self) -> &[(ChannelId, Arc<Feed>)] {
        self.0.as_ref().map_or(&[], |index| &index.feeds)
    }

    #[inline]
    pub(crate) fn is_feed(&self, id: ChannelId) -> bool {
        self.all().iter().any(|(feed, _)| *feed == id)
    }

    pub(crate) fn has(&self, key: FeedKey) -> bool {
        self.all().iter().any(|(_, feed)| feed.key == key)
    }

    /// The name of a channel that can be a source, and the feeds whose source it is.
    pub(crate) fn of<'a>(&'a self, channel: &'a Channel) -> impl Iterator<Item = (&'a ChannelName, &'a Feed)> {
        let can_be_source = channel.pattern == Pattern::PubSub && channel.feed.is_none();
        let name = if can_be_source { channel.name.as_ref() } else { None };
        let mut matches = [false; 2 * FEEDS_MAX];
        if let (Some(name), Some(index)) = (name, &self.0) {
            index.patterns.for_each_match(name.as_str(), |at| {
                if let Some(is_match) = matches.get_mut(*at) {
                    *is_match = true;
                }
            });
        }
        let feeds = self
            .all()
            .iter()
            .zip(matches)
            .filter(|((id, _), is_match)| *is_match && self.is_shared(*id) == channel.shared);
        feeds.filter_map(move |((_, feed), _)| Some((name?, &**feed)))
    }

    pub(super) fn insert(&mut self, id: ChannelId, feed: &Arc<Feed>, is_shared: bool) {
        self.rebuild(self.all().iter().cloned().chain([(id, Arc::clone(feed))]).collect(), is_shared.then_some(id));
    }

    pub(super) fn remove(&mut self, id: ChannelId) {
        self.rebuild(self.all().iter().filter(|(feed, _)| *feed != id).cloned().collect(), None);
    }

    fn rebuild(&mut self, feeds: Vec<(ChannelId, Arc<Feed>)>, newly_shared: Option<ChannelId>) {
        let shared = feeds.iter().map(|(id, _)| *id).filter(|id| self.is_shared(*id)).chain(newly_shared).collect();
        let numbered = feeds
            .iter()
            .zip(0..)
            .flat_map(|((_, feed), at)| feed.channels.iter().map(move |pattern| (pattern.clone(), at)));
        let patterns = numbered.collect();
        self.0 = (!feeds.is_empty()).then(|| Arc::new(Index { feeds, shared, patterns }));
    }
}
