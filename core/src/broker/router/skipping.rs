//! Slow subscribers of channels with `"slow":"skip"` and no history. Only the newest message is held for each of them.

use bytes::Bytes;

use super::Router;
use crate::base::boxed_map::BoxedMap;
use crate::base::id::{ChannelId, ClientId, ConnId};
use crate::broker::router::table::SlotIndex;
use crate::client_memory::ClientMemory;
use crate::codec::frame;
use crate::effect::Actions;
use crate::telemetry::metrics::Counter;

/// What a slow subscriber has not received.
#[derive(Debug, Default)]
pub(crate) struct Missed {
    /// The number of messages that were skipped.
    pub(crate) lost: u64,
    /// The newest message as one frame, and its time in milliseconds since 1970. `None` after a skip means that
    /// `WRS_CLIENT_MEMORY` had no room for it.
    pub(crate) newest: Option<(Bytes, u64)>,
}

impl Missed {
    /// Records a batch of `messages`, of which `newest` is held. Returns how many messages that skips.
    fn add(&mut self, messages: usize, newest: Option<(Bytes, u64)>) -> u64 {
        let skipped = messages as u64 + u64::from(self.newest.is_some()) - u64::from(newest.is_some());
        *self = Missed { lost: self.lost + skipped, newest };
        skipped
    }
}

#[derive(Debug)]
struct SlowSubscribers {
    by_serial: BoxedMap<u64, Missed>,
    memory: ClientMemory,
}

/// The slow subscribers of one shard.
#[derive(Debug, Default)]
pub(crate) struct Skipping {
    channels: BoxedMap<ChannelId, SlowSubscribers>,
    /// The number of messages that were skipped for each open connection, if any.
    totals: BoxedMap<ConnId, u64>,
}

impl Skipping {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.channels.is_empty()
    }

    pub(crate) fn contains(&self, channel: ChannelId, serial: u64) -> bool {
        self.channels.get(&channel).is_some_and(|slow| slow.by_serial.contains_key(&serial))
    }

    pub(crate) fn start(&mut self, channel: ChannelId, serial: u64, memory: &ClientMemory) {
        let new = || SlowSubscribers { by_serial: BoxedMap::new(), memory: memory.clone() };
        self.channels.entry(channel).or_insert_with(new).by_serial.entry(serial).or_default();
    }

    /// Returns `None` if the subscriber was not slow.
    pub(crate) fn stop(&mut self, channel: ChannelId, serial: u64) -> Option<Missed> {
        let slow = self.channels.get_mut(&channel)?;
        let missed = slow.by_serial.remove(&serial);
        if slow.by_serial.is_empty() {
            self.channels.remove(&channel);
        }
        missed
    }

    pub(crate) fn total(&self, conn: ConnId) -> u64 {
        self.totals.get(&conn).copied().unwrap_or(0)
    }

    pub(crate) fn add_to_total(&mut self, conn: ConnId, messages: u64) {
        if messages > 0 {
            *self.totals.entry(conn).or_default() += messages;
        }
    }

    #[inline]
    pub(super) fn forget(&mut self, conn: ConnId) {
        if !self.totals.is_empty() {
            self.totals.remove(&conn);
        }
    }
}

impl Router {
    /// [`Router::fan_out`] on a shard that has slow subscribers.
    #[cold]
    pub(super) fn fan_out_skipping(
        &mut self,
        slot: SlotIndex,
        frames: &Bytes,
        messages: usize,
        from: ClientId,
        back: bool,
        out: &mut Actions,
    ) {
        let own = (from, back);
        let channel = self.table.at(slot).map(|entry| entry.id);
        let Some((channel, mut slow)) = channel.and_then(|channel| self.skipping.channels.remove_entry(&channel))
        else {
            return self.fan_out_unless(slot, frames, messages, own, out, |_, _| false);
        };
        // A copy, because a slice would keep the whole buffer of the batch alive.
        let last = frame::ranges(frames).last().and_then(|range| frames.get(range)).map(Bytes::copy_from_slice);
        let newest = last.and_then(|last| slow.memory.try_share(last).ok()).map(|last| (last, self.encoder.millis()));
        let (mut skipping, mut total) = (std::mem::take(&mut self.skipping), 0);
        self.fan_out_unless(slot, frames, messages, own, out, |serial, conn| {
            let Some(missed) = slow.by_serial.get_mut(&serial) else { return false };
            let skipped = missed.add(messages, newest.clone());
            skipping.add_to_total(conn, skipped);
            total += skipped;
            true
        });
        skipping.channels.insert(channel, slow);
        self.skipping = skipping;
        self.metrics.increase(Counter::MessagesSkipped, total);
    }
}
