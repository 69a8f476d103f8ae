//! Reports gaps to the feeds that a new node has learned of only after it had published to their sources.
//!
//! A node that starts just after the engine has lost its data finds no definitions, until the running nodes write them back. It cannot
//! wait for that, because the first start of an engine looks the same. So it remembers where it has published during its first seconds.
//! If a feed then arrives that is older than the node, that feed gets a gap for each of those sources.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::Value;
use wrs_storage::protocol::Cursor;

use crate::base::boxed_map::BoxedMap;
use crate::base::name::ChannelName;
use crate::base::time::Time;
use crate::model::definition::Definition;
use crate::model::feed::{Feed, FeedKey};
use crate::peer_message::engine::BacklogMessages;
use crate::redis::reports::Reports;
use crate::telemetry::event::Event;

/// How long the names are kept after the first publish. Running nodes reconnect within 5 seconds.
const RETENTION: Duration = Duration::from_secs(30);
/// The most names that are kept. A feed gets its gaps in one page.
const NAMES_MAX: usize = 4_096;

#[derive(Debug, Default)]
enum Published {
    #[default]
    Nothing,
    /// With the time of the first publish.
    To(BTreeSet<ChannelName>, Time),
    /// The names have exceeded a limit. A gap then has the feed itself as its source.
    Forgotten,
}

#[derive(Debug, Default)]
pub(in crate::redis) struct LateFeeds {
    published: Published,
    /// The engine's time of the node's first lease, in milliseconds.
    started: Option<u64>,
    /// The sources of the gaps that wait until a shard can write their feed.
    gaps: BoxedMap<FeedKey, Vec<ChannelName>>,
}

impl LateFeeds {
    pub(in crate::redis) fn on_joined(&mut self, engine_millis: u64) {
        self.started.get_or_insert(engine_millis);
    }

    /// An append is sent, with marks for the feeds that are known now.
    pub(in crate::redis) fn on_append(&mut self, now: Time, name: &ChannelName, has_small_limits: bool) {
        let names_max = if has_small_limits { 3 } else { NAMES_MAX };
        match &mut self.published {
            Published::Nothing => self.published = Published::To(BTreeSet::from([name.clone()]), now),
            Published::To(names, since) => {
                names.insert(name.clone());
                if names.len() > names_max || now.since(*since) >= RETENTION {
                    self.published = Published::Forgotten;
                }
            }
            Published::Forgotten => {}
        }
    }

    fn published_sources(&self, name: &ChannelName, feed: &Feed) -> Vec<ChannelName> {
        let is_source =
            |source: &&ChannelName| feed.channels.iter().any(|pattern| pattern.matches(source.as_str(), &Value::Null));
        match &self.published {
            Published::Nothing => Vec::new(),
            Published::To(names, _) => names.iter().filter(is_source).cloned().collect(),
            Published::Forgotten => vec![name.clone()],
        }
    }

    /// A definition replaces the known one, which has the feed `known`.
    pub(in crate::redis) fn on_definition(
        &mut self,
        name: &ChannelName,
        known: Option<FeedKey>,
        definition: &Definition,
        reports: &mut Reports,
    ) {
        if known == definition.feed_key() {
            return;
        }
        if let Some(replaced) = known {
            self.gaps.remove(&replaced);
        }
        let Some(feed) = definition.feed.as_ref().and_then(|(_, channel)| channel.feed.as_deref()) else { return };
        // A revision is the engine's time of the last change.
        let is_older_than_node = self.started.is_none_or(|started| definition.revision < started);
        if !is_older_than_node || !feed.events.message {
            return;
        }
        let sources = self.published_sources(name, feed);
        if !sources.is_empty() {
            let reason = "this relay has published while the engine lacked the feed's definition";
            reports.add(Event::FeedBypassed { channel: name.to_string(), reason });
            self.gaps.insert(feed.key, sources);
        }
    }

    /// Returns a feed's gaps, for the shard that can now write its records.
    pub(in crate::redis) fn take_gaps(&mut self, feed: FeedKey) -> Option<Vec<BacklogMessages>> {
        // The offset 0 stands for no cursor.
        let before = Cursor { log: 0, offset: 0 };
        let gap = |source| BacklogMessages { source, lost: None, before, batches: Vec::new() };
        Some(self.gaps.remove(&feed)?.into_iter().map(gap).collect())
    }
}
