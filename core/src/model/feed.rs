//! The settings of a *feed*: a channel that collects events from all channels that match its patterns, its *sources*. Each event becomes a
//! *record* in the feed: a copy of a message, or a change of who subscribes (occupancy and presence).

use std::time::Duration;

use crate::auth::channel_pattern::ChannelPattern;
use crate::base::name::NAME_BYTES_MAX;
use crate::base::text::shorten;
use crate::codec::members;

/// The most feeds of a cluster, and of an engine.
pub(crate) const FEEDS_MAX: usize = 16;
/// The most patterns of a feed.
pub(crate) const PATTERNS_MAX: usize = 16;
/// The longest time by which waiting messages delay a source's expiry, and then the deletion of its data.
pub(crate) const EXPIRY_DELAY_MAX: Duration = Duration::from_secs(24 * 3_600);
/// The name of the record for messages that were not copied.
pub(crate) const GAP_NAME: &str = "wrs.feed.gap";
/// The name of the record after which changes of occupancy may be missing.
pub(crate) const RESYNC_NAME: &str = "wrs.feed.resync";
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
        let [channels, names] =
            members::read(text.as_bytes(), false, FEED_FIELDS).map_err(|error| error.to_string())?;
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
        let is_within = |one: &Feed, other: &Feed| one.channels.iter().all(|pattern| other.channels.contains(pattern));
        self.events == other.events && is_within(self, other) && is_within(other, self)
    }
}
