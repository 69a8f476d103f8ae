//! The index of channels by the moment at which they next have work to do.

use super::clock::Moment;
use super::keys::{self, Key, Space};
use super::map::{Map, Result};
use super::rows;
use crate::protocol::ChannelKey;

pub(super) struct Timers {
    /// The first row of the index.
    next: Option<(Moment, ChannelKey)>,
}

fn key(due: Moment, channel: ChannelKey) -> Key {
    Key::new(Space::Timers).with(due.generation).with(due.time).with(channel.0)
}

impl Timers {
    pub(super) fn open(map: &dyn Map) -> Result<Self> {
        let next = rows::first::<()>(map, &Key::new(Space::Timers).all(), 1)?.pop().map(|(key, ())| {
            let [generation, time, channel] = keys::suffix(&key);
            (Moment { generation, time }, ChannelKey(channel))
        });
        Ok(Timers { next })
    }

    pub(super) fn next(&self) -> Option<(Moment, ChannelKey)> {
        self.next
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
            map.remove(&key(old, channel))?;
        }
        if let Some(new) = new {
            rows::put(map, &key(new, channel), &(), &[])?;
        }
        if self.next.is_some_and(|(_, first)| first == channel) {
            *self = Timers::open(map)?;
        } else {
            self.next = self.next.into_iter().chain(new.map(|new| (new, channel))).min();
        }
        Ok(())
    }
}
