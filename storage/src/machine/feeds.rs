//! Tracks what each feed has yet to copy. A *feed* is a channel that collects the messages of several histories, its *sources*. A message
//! is *waiting* until the feed has copied it, and the feed's *lag* is the number of such messages.
//!
//! A feed has one row for each source with waiting messages. An append creates the row together with its messages, and the row is
//! removed once they are copied. The rows are therefore both the feed's positions and the index of its work. They belong to the
//! feed's key as if that were a channel, so `Operation::Delete` removes them.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::entry::Effect;
use super::keys::{self, Key, Table};
use super::map::{Direction, Map, Result};
use super::rows;
use super::update::Update;
use crate::protocol::{ChannelKey, Cursor};

/// The messages after `copied` and up to `last` wait. The raw bytes are the source's name.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Position {
    pub(super) copied: u64,
    pub(super) last: u64,
}

fn key(feed: ChannelKey, source: ChannelKey) -> Key {
    Key::table(feed, Table::FeedPositions).with(source.0)
}

/// Returns how many messages wait for a feed.
pub(super) fn lag(map: &dyn Map, feed: ChannelKey) -> Result<u64> {
    Ok(rows::get(map, &Key::table(feed, Table::FeedLag))?.unwrap_or(0))
}

fn set_lag(map: &mut dyn Map, feed: ChannelKey, lag: u64) -> Result<()> {
    let key = Key::table(feed, Table::FeedLag);
    if lag == 0 { map.remove(&key) } else { rows::put(map, &key, &lag, &[]) }
}

pub(super) fn position(map: &dyn Map, feed: ChannelKey, source: ChannelKey) -> Result<Option<Position>> {
    rows::get(map, &key(feed, source))
}

/// Marks the messages just appended to the channel `name` as waiting for `feeds`. `offsets` runs from its old to its new last offset.
pub(super) fn add(
    update: &mut Update,
    name: &str,
    feeds: &[ChannelKey],
    offsets: Range<u64>,
    effects: &mut Vec<Effect>,
) -> Result<()> {
    for &feed in feeds.iter().filter(|_| !offsets.is_empty()) {
        let old = position(update.map, feed, update.channel)?;
        let old = old.unwrap_or(Position { copied: offsets.start, last: offsets.start });
        rows::put(update.map, &key(feed, update.channel), &Position { last: offsets.end, ..old }, name.as_bytes())?;
        let waiting = lag(update.map, feed)?;
        set_lag(update.map, feed, waiting + offsets.end.saturating_sub(old.last))?;
        if waiting == 0 {
            effects.push(Effect::Waiting(feed));
        }
    }
    Ok(())
}

/// Advances the positions of the feed that is being updated. A cursor from before a recovery is ignored, because its offset may
/// have been given to another message.
pub(super) fn advance(update: &mut Update, copied: &[(ChannelKey, Cursor)]) -> Result<()> {
    let feed = update.channel;
    let now = update.now;
    let mut count = 0;
    for (source, cursor) in copied.iter().filter(|(source, cursor)| *cursor == now.cursor(*source, cursor.offset)) {
        let key = key(feed, *source);
        let Some((old, name)) = rows::get_with_raw::<Position>(update.map, &key)? else { continue };
        let copied = cursor.offset.min(old.last).max(old.copied);
        count += copied - old.copied;
        match copied == old.last {
            true => update.map.remove(&key)?,
            false => rows::put(update.map, &key, &Position { copied, ..old }, &name)?,
        }
    }
    let waiting = lag(update.map, feed)?;
    set_lag(update.map, feed, waiting.saturating_sub(count))
}

/// Returns up to `limit` sources with their names, starting after one of them and wrapping around.
pub(super) fn sources(
    map: &dyn Map,
    feed: ChannelKey,
    after: ChannelKey,
    limit: usize,
) -> Result<Vec<(ChannelKey, Position, String)>> {
    let (all, next) = (Key::table(feed, Table::FeedPositions).all(), key(feed, ChannelKey(after.0.wrapping_add(1))));
    let mut found = Vec::new();
    for range in [next.clone()..all.end, all.start..next] {
        if found.len() < limit {
            rows::scan(map, &range, Direction::Forward, |key, position, name| {
                let [source] = keys::suffix(key);
                found.push((ChannelKey(source), position, String::from_utf8_lossy(name).into_owned()));
                Ok(found.len() < limit)
            })?;
        }
    }
    Ok(found)
}
