//! A feed's settings, and the index that finds the feeds of a source.

use std::sync::Arc;

use super::channel::Channel;
use super::name::ChannelName;
use super::pattern::Pattern;
use crate::auth::channel_pattern::ChannelPattern;
use crate::auth::pattern_set::PatternSet;
use crate::base::id::ChannelId;
use crate::base::name::NAME_BYTES_MAX;
use crate::base::text::shorten;
use crate::codec::members;

/// The most feeds of a cluster.
pub(crate) const FEEDS_MAX: usize = 16;
/// The most patterns of a feed.
pub(crate) const PATTERNS_MAX: usize = 16;
/// The fields of `feed`.
pub(crate) const FEED_FIELDS: [&str; 2] = ["channels", "events"];

/// Identifies a feed, because channel ids are reused. It is drawn at random, and names the feed's positions in its sources.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct FeedKey(pub(crate) u64);

/// What a feed collects.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct Events {
    pub(crate) message: bool,
    pub(crate) occupancy: bool,
    pub(crate) presence: bool,
}

impl Events {
    pub(crate) fn names(self) -> impl Iterator<Item = &'static str> {
        let all = [("message", self.message), ("occupancy", self.occupancy), ("presence", self.presence)];
        all.into_iter().filter_map(|(name, is_set)| is_set.then_some(name))
    }

    /// Whether the feed follows who subscribes to its sources.
    pub(crate) fn follows_subscribers(self) -> bool {
        self.occupancy || self.presence
    }
}

/// The field `feed` of a channel.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Feed {
    pub(crate) key: FeedKey,
    /// In the order in which they were given.
    pub(crate) channels: Box<[ChannelPattern]>,
    pub(crate) events: Events,
}

/// Reads a field that is a list of texts, or one text.
fn texts(field: &str, given: &str) -> Result<Vec<String>, String> {
    match given.starts_with('[') {
        true => serde_json::from_str(given)
            .map_err(|_| format!("The field \"{field}\" of \"feed\" must be a list of strings.")),
        false => Ok(vec![given.to_owned()]),
    }
}

fn pattern(text: &str) -> Result<ChannelPattern, String> {
    let parsed = match ChannelPattern::parse(text) {
        _ if text.len() > NAME_BYTES_MAX => Err("it is longer than a name"),
        Ok(pattern) if pattern.has_placeholder() => Err("a feed's pattern cannot have a placeholder"),
        parsed => parsed,
    };
    parsed.map_err(|why| format!("The pattern {:?} of \"feed\" is invalid: {why}.", shorten(text)))
}

impl Feed {
    /// Parses the field. Errors are sentences for the client.
    pub(crate) fn parse(text: &str, key: FeedKey) -> Result<Self, String> {
        if !text.starts_with('{') {
            return Err("The field \"feed\" must be an object such as {\"channels\":[\"room:*\"]}.".to_owned());
        }
        let [channels, names] = members::read(text.as_bytes(), false, FEED_FIELDS).map_err(|it| it.to_string())?;
        let channels = channels.map_or(Ok(Vec::new()), |given| texts("channels", &given))?;
        if !(1..=PATTERNS_MAX).contains(&channels.len()) {
            return Err(format!("The field \"channels\" of \"feed\" must have 1 to {PATTERNS_MAX} names or patterns."));
        }
        let mut events = Events::default();
        for name in texts("events", names.as_deref().unwrap_or("message"))? {
            match name.as_str() {
                "message" => events.message = true,
                "occupancy" => events.occupancy = true,
                "presence" => events.presence = true,
                _ => {
                    let name = shorten(&name);
                    return Err(format!(
                        "The event {name:?} of \"feed\" is unknown; it must be \"message\", \"occupancy\" or \"presence\"."
                    ));
                }
            }
        }
        if events == Events::default() {
            return Err("The field \"events\" of \"feed\" is empty. Omit it to collect messages.".to_owned());
        }
        Ok(Feed { key, channels: channels.iter().map(|text| pattern(text)).collect::<Result<_, _>>()?, events })
    }

    /// Whether both collect the same.
    pub(crate) fn has_same_settings(&self, other: &Feed) -> bool {
        let is_within = |one: &Feed, other: &Feed| one.channels.iter().all(|it| other.channels.contains(it));
        self.events == other.events && is_within(self, other) && is_within(other, self)
    }
}

/// The feeds of a catalogue.
#[derive(Clone, Default, Debug)]
pub(crate) struct Feeds(Option<Arc<Index>>);

#[derive(Debug)]
struct Index {
    feeds: Vec<(ChannelId, Arc<Feed>)>,
    /// Each pattern with the position of its feed.
    patterns: PatternSet<usize>,
}

impl Feeds {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    pub(crate) fn is_full(&self) -> bool {
        self.all().len() >= FEEDS_MAX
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
        let name = channel.name.as_ref().filter(|_| channel.pattern == Pattern::PubSub && channel.feed.is_none());
        let mut matches = [false; FEEDS_MAX];
        if let (Some(name), Some(index)) = (name, &self.0) {
            index
                .patterns
                .for_each_match(name.as_str(), |at| matches.get_mut(*at).into_iter().for_each(|it| *it = true));
        }
        let feeds = self.all().iter().zip(matches).filter(|(_, is_match)| *is_match);
        feeds.filter_map(move |((_, feed), _)| Some((name?, &**feed)))
    }

    pub(super) fn insert(&mut self, id: ChannelId, feed: &Arc<Feed>) {
        self.rebuild(self.all().iter().cloned().chain([(id, Arc::clone(feed))]).collect());
    }

    pub(super) fn remove(&mut self, id: ChannelId) {
        self.rebuild(self.all().iter().filter(|(feed, _)| *feed != id).cloned().collect());
    }

    fn rebuild(&mut self, feeds: Vec<(ChannelId, Arc<Feed>)>) {
        let numbered =
            feeds.iter().zip(0..).flat_map(|((_, feed), at)| feed.channels.iter().map(move |it| (it.clone(), at)));
        let patterns = numbered.collect();
        self.0 = (!feeds.is_empty()).then(|| Arc::new(Index { feeds, patterns }));
    }
}
