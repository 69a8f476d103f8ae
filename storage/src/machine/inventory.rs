//! Enumerates the stored channels, for restores and the import of schedules. That reads a few rows per channel, so applying one log entry
//! must not enumerate them all.

use std::collections::BTreeSet;

use super::keys::{Key, Space};
use super::map::{Direction, Map, Result};
use crate::protocol::ChannelKey;

/// Returns the channels and feeds that have a header or other rows. The headers must have been flushed.
pub(super) fn channels(map: &dyn Map) -> Result<BTreeSet<ChannelKey>> {
    let mut found = BTreeSet::new();
    for space in [Space::Headers, Space::Data] {
        let mut first = Some(0);
        while let Some(channel) = first.map_or(Ok(None), |first| next_channel(map, space, ChannelKey(first)))? {
            found.insert(channel);
            first = channel.0.checked_add(1);
        }
    }
    Ok(found)
}

/// Returns the lowest channel from `first` on that has a row in a space.
pub(super) fn next_channel(map: &dyn Map, space: Space, first: ChannelKey) -> Result<Option<ChannelKey>> {
    let mut next = None;
    map.scan(&Key::new(space).with(first.0), &Key::new(space).all().end, Direction::Forward, &mut |key, _| {
        next = key.get(1..).and_then(<[u8]>::first_chunk).copied().map(u64::from_be_bytes);
        false
    })?;
    Ok(next.map(ChannelKey))
}
