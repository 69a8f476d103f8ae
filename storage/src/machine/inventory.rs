//! Walks over all channels, for a restore or a recovery. This reads a few rows of each, so no log entry may do it.

use std::collections::BTreeSet;

use super::keys::{self, Key, Space, Table};
use super::map::{Direction, Map, Result};
use crate::protocol::ChannelKey;

/// Returns the channels and feeds that have a header or other rows. The headers must have been flushed.
pub(super) fn channels(map: &dyn Map) -> Result<BTreeSet<ChannelKey>> {
    let mut found = BTreeSet::new();
    for space in [Space::Headers, Space::Data] {
        let mut rest = Key::new(space).all();
        loop {
            let mut next = None;
            map.scan(&rest.start, &rest.end, Direction::Forward, &mut |key, _| {
                next = key.get(1..).and_then(<[u8]>::first_chunk).copied().map(u64::from_be_bytes);
                false
            })?;
            let Some(channel) = next else { break };
            found.insert(ChannelKey(channel));
            let Some(following) = channel.checked_add(1) else { break };
            rest.start = Key::new(space).with(following);
        }
    }
    Ok(found)
}

/// Returns the sources whose messages wait for a feed.
pub(super) fn awaited_sources(map: &dyn Map, feed: ChannelKey) -> Result<Vec<ChannelKey>> {
    let (positions, mut sources) = (Key::table(feed, Table::FeedPositions).all(), Vec::new());
    map.scan(&positions.start, &positions.end, Direction::Forward, &mut |key, _| {
        let [source] = keys::suffix(key);
        sources.push(ChannelKey(source));
        true
    })?;
    Ok(sources)
}
