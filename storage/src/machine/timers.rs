//! The timers of durable channels, for expiry, delays and deletions. Each channel has at most one, in an index that is ordered by due time.
//!
//! A second index has the *alarms* of queues, which are timers on the wall clock. Their generation is 0.

use std::collections::BTreeSet;

use super::clock::Moment;
use super::keys::{self, Key, Space};
use super::map::{Direction, Map, Result};
use super::rows;
use crate::protocol::ChannelKey;

/// The most timers in memory. Tests use few channels, and must read the index again too.
const CACHED_MAX: usize = if cfg!(test) { 2 } else { 256 };

pub(super) struct Timers {
    space: Space,
    /// The first rows of the index, so that one scan serves many timers. It is empty only if the index is.
    first: BTreeSet<(Moment, ChannelKey)>,
    /// Whether the index may have more rows.
    has_more: bool,
}

fn key(space: Space, due: Moment, channel: ChannelKey) -> Key {
    Key::new(space).with(due.generation).with(due.time).with(channel.0)
}

impl Timers {
    pub(super) fn open(map: &dyn Map, space: Space) -> Result<Self> {
        let mut first = BTreeSet::new();
        rows::scan(map, &Key::new(space).all(), Direction::Forward, |key, (), _| {
            let [generation, time, channel] = keys::suffix(key);
            first.insert((Moment { generation, time }, ChannelKey(channel)));
            Ok(first.len() < CACHED_MAX)
        })?;
        Ok(Timers { space, has_more: first.len() == CACHED_MAX, first })
    }

    pub(super) fn next(&self) -> Option<(Moment, ChannelKey)> {
        self.first.first().copied()
    }

    /// Sets, moves or removes a channel's timer.
    pub(super) fn replace(
        &mut self,
        map: &mut dyn Map,
        channel: ChannelKey,
        old: Option<Moment>,
        new: Option<Moment>,
    ) -> Result<()> {
        if old == new {
            return Ok(());
        }
        if let Some(old) = old {
            map.remove(&key(self.space, old, channel))?;
            self.first.remove(&(old, channel));
        }
        if let Some(new) = new {
            rows::put(map, &key(self.space, new, channel), &(), &[])?;
            if !self.has_more || self.first.last().is_some_and(|last| (new, channel) < *last) {
                self.first.insert((new, channel));
            }
        }
        if self.first.len() > CACHED_MAX {
            self.first.pop_last();
            self.has_more = true;
        } else if self.first.is_empty() && self.has_more {
            *self = Timers::open(map, self.space)?;
        }
        Ok(())
    }
}
