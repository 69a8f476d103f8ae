//! Channel histories, which let a subscriber resume exactly where it stopped.
//!
//! Two nodes hold a log (`HistoryLog`) of each history: the *primary* and the *replica*, which are first and second in
//! the channel's ownership order. The primary assigns offsets and replicates each message before any client sees it. If
//! either node fails, the other therefore has every message that a client has seen. A single node has no replica.
//!
//! | Module | Contents |
//! |---|---|
//! | `log`, `duplicates`, `keys` | messages and their offsets, and what recognizes a retried batch |
//! | `key_table`, `record_table` | the two tables of `keys` |
//! | `usage`, `budget` | eviction at a shard's memory limit, and how shards share `WRS_HISTORY_MEMORY` |
//! | `replication` | whether all histories in the cluster are replicated in the current epoch |
//! | `request`, `event` | what the history store is asked, and what it reports |
//! | `primary` | the primary's state in one epoch: handover, then serving |
//! | `outgoing` | on the publisher's shard: batches that the primary has not confirmed |
//! | `reading` | on the subscriber's shard: positions, and who is live or catching up |
//! | `page_size`, `page_share` | how large the pages of a reader that catches up are |
//!
//! These modules only hold state. The broker connects them and sends the messages.

mod budget;
mod duplicates;
pub(super) mod event;
mod key_table;
mod keys;
pub(super) mod latest;
mod log;
mod outgoing;
pub(crate) mod page;
pub(crate) mod page_share;
pub(super) mod page_size;
mod primary;
mod reading;
pub(super) mod recent_keys;
mod record_table;
mod replication;
pub(crate) mod request;
pub(crate) mod stream_end;
mod usage;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

pub(crate) use budget::Budget;
pub(crate) use keys::Keys;
pub(crate) use log::{HistoryLog, Origin};
pub(super) use outgoing::NumberedBatch;
pub(crate) use outgoing::{Batch, Outgoing};
pub(crate) use primary::{Numbered, PrimaryState, Stage};
pub(crate) use reading::{CatchUpState, CatchingUp, Reading};
pub(crate) use replication::{ClusterReplication, ReportedLogs, ShardReplication};
use usage::{Footprint, Usage, Victim};

use crate::base::id::ChannelId;
use crate::base::id_map::IdMap;

/// The value of `HistoryLog::idle_in` for a primary that has nothing in progress, and whose state is freed after a delay.
const LINGERING: u32 = u32::MAX;

pub(crate) use crate::base::id::ShardAddr;

/// A log transfer to another shard.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Move {
    /// The destination.
    pub to: ShardAddr,
    /// The channel whose log is transferred.
    pub channel: ChannelId,
    /// The offset of the last message sent, or `None` before the first chunk.
    pub sent: Option<u64>,
}

pub(crate) type Logs = IdMap<ChannelId, Box<HistoryLog>>;

/// The histories of one shard.
#[derive(Debug)]
pub(crate) struct Histories {
    /// The logs for which this shard is primary or replica, and former ones until their handover completes.
    pub logs: Logs,
    /// The primary's state for channels owned here, created on first use. An idle primary has none.
    pub primaries: BTreeMap<ChannelId, PrimaryState>,
    /// Logs that are being received in chunks.
    pub arriving: BTreeMap<ChannelId, HistoryLog>,
    /// Outbound transfers, which are sent one at a time.
    pub moving: VecDeque<Move>,
    /// Channels whose primary is waiting for a subscriber's shard to process earlier messages.
    pub stalled: BTreeSet<ChannelId>,
    usage: Usage,
    bytes_max: usize,
    /// Idempotency keys that were evicted since the last [`Histories::take_evicted_keys`].
    evicted_keys: u64,
    /// Histories that eviction has left empty since the last [`Histories::take_emptied`].
    emptied: u64,
    /// Increases when all primaries stop serving, which ends their idle state without a visit to each log.
    generation: u32,
    idle_primaries: usize,
}

impl Histories {
    /// Creates an empty set with a soft memory limit of `bytes_max`.
    pub(crate) fn new(bytes_max: usize) -> Self {
        Histories {
            logs: Logs::default(),
            primaries: BTreeMap::new(),
            arriving: BTreeMap::new(),
            moving: VecDeque::new(),
            stalled: BTreeSet::new(),
            usage: Usage::default(),
            bytes_max,
            evicted_keys: 0,
            emptied: 0,
            generation: 1,
            idle_primaries: 0,
        }
    }

    /// Returns a channel's log.
    pub(crate) fn log(&self, channel: ChannelId) -> Option<&HistoryLog> {
        self.logs.get(&channel).map(Box::as_ref)
    }

    /// Frees the state of a primary that serves and has nothing in progress. The state can be rebuilt from the log and the epoch. If
    /// `lingers` returns true, it is only freed by [`Histories::end_lingering`].
    pub(crate) fn set_idle_unless(&mut self, channel: ChannelId, lingers: impl FnOnce() -> bool) {
        let Some(log) = self.logs.get_mut(&channel).filter(|log| log.idle_in != LINGERING) else { return };
        if !self.primaries.get(&channel).is_some_and(PrimaryState::is_idle) {
            return;
        }
        if lingers() {
            log.idle_in = LINGERING;
            return;
        }
        self.primaries.remove(&channel);
        log.idle_in = self.generation;
        self.idle_primaries += 1;
    }

    /// Makes a new log that of an idle primary, which serves as soon as the log is inserted. No other shard may need a copy.
    pub(crate) fn as_idle_primary(&self, mut log: HistoryLog) -> HistoryLog {
        log.idle_in = self.generation;
        log
    }

    pub(crate) fn end_lingering(&mut self, channel: ChannelId) {
        if let Some(log) = self.logs.get_mut(&channel).filter(|log| log.idle_in == LINGERING) {
            log.idle_in = 0;
            self.set_idle_unless(channel, || false);
        }
    }

    /// Returns the log of an idle primary. All its messages are committed.
    pub(crate) fn idle_log(&self, channel: ChannelId) -> Option<&HistoryLog> {
        (self.idle_primaries > 0).then(|| self.log(channel))?.filter(|log| log.idle_in == self.generation)
    }

    /// Restores the state of an idle primary.
    pub(crate) fn wake(&mut self, channel: ChannelId, replica: Option<ShardAddr>) {
        if let Some(log) = self.logs.get_mut(&channel).filter(|log| log.idle_in == self.generation) {
            log.idle_in = 0;
            self.idle_primaries -= 1;
            let (stage, committed, copied) = (Stage::Open, log.last, log.last);
            self.primaries.insert(
                channel,
                PrimaryState { stage, committed, copied, ..PrimaryState::new(replica, BTreeMap::new()) },
            );
        }
    }

    /// Records whether a history's readers have been woken in this epoch. Returns whether that has changed.
    pub(crate) fn set_readers_woken(&mut self, channel: ChannelId, are_woken: bool) -> bool {
        let log = self.logs.get_mut(&channel);
        log.is_some_and(|log| std::mem::replace(&mut log.has_woken_readers, are_woken) != are_woken)
    }

    /// The number of histories whose primary is this shard.
    pub(crate) fn primaries(&self) -> usize {
        self.primaries.len() + self.idle_primaries
    }

    /// Modifies a channel's log and updates the memory accounting.
    pub(crate) fn change<T>(&mut self, channel: ChannelId, change: impl FnOnce(&mut HistoryLog) -> T) -> Option<T> {
        let log = self.logs.get_mut(&channel)?;
        let before = log.footprint();
        let changed = change(log);
        self.usage.update(channel, before, log.footprint());
        Some(changed)
    }

    /// Like [`Histories::change`], for a history that this shard serves and whose messages are all committed. Whatever `change`
    /// appends is committed too. It also gets the primary's state, unless the primary is idle.
    #[inline]
    pub(crate) fn change_settled<T>(
        &mut self,
        channel: ChannelId,
        change: impl FnOnce(&mut HistoryLog, Option<&PrimaryState>) -> Option<T>,
    ) -> Option<T> {
        let log = self.logs.get_mut(&channel)?;
        let primary = match log.idle_in == self.generation {
            true => None,
            false => Some(self.primaries.get_mut(&channel).filter(|primary| primary.is_settled())?),
        };
        let before = log.footprint();
        let changed = change(log, primary.as_deref());
        self.usage.update(channel, before, log.footprint());
        if let Some(primary) = primary {
            primary.committed = log.last;
            primary.copied = log.last;
        }
        changed
    }

    /// Inserts a complete log, and returns the one that it replaces.
    pub(crate) fn insert(&mut self, channel: ChannelId, log: HistoryLog) -> Option<HistoryLog> {
        let footprint = log.footprint();
        self.idle_primaries += usize::from(log.idle_in == self.generation);
        let replaced = self.logs.insert(channel, Box::new(log)).inspect(|replaced| self.on_removed(channel, replaced));
        self.usage.update(channel, Footprint::default(), footprint);
        replaced.map(|log| *log)
    }

    /// Removes a channel's log.
    pub(crate) fn remove(&mut self, channel: ChannelId) -> Option<HistoryLog> {
        let log = self.logs.remove(&channel)?;
        self.on_removed(channel, &log);
        Some(*log)
    }

    fn on_removed(&mut self, channel: ChannelId, log: &HistoryLog) {
        self.idle_primaries -= usize::from(log.idle_in == self.generation);
        self.usage.update(channel, log.footprint(), Footprint::default());
    }

    /// Removes all logs.
    pub(crate) fn take_logs(&mut self) -> Logs {
        self.usage = Usage::default();
        self.idle_primaries = 0;
        std::mem::take(&mut self.logs)
    }

    /// Returns the memory used by all logs, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.usage.bytes()
    }

    /// Changes the limit that [`Histories::make_room`] enforces.
    pub(crate) fn set_limit(&mut self, bytes_max: usize) {
        self.bytes_max = bytes_max;
    }

    /// Evicts the oldest messages and idempotency keys of the largest histories until all fit into memory. Returns how many messages
    /// were evicted.
    pub(crate) fn make_room(&mut self) -> u64 {
        let mut evicted = 0;
        while let Some(victim) = self.usage.victim(self.bytes_max) {
            let is_known = match victim {
                Victim::Key(channel) => self.change(channel, HistoryLog::evict_key).map(|()| self.evicted_keys += 1),
                Victim::Record(channel) => {
                    self.change(channel, HistoryLog::evict_record).map(|()| self.evicted_keys += 1)
                }
                Victim::Messages(channel) => self.evict_messages(channel).map(|count| evicted += count),
            };
            // `logs` is public, so a caller may have removed a log without updating the accounting.
            if is_known.is_none() {
                break;
            }
        }
        evicted
    }

    fn evict_messages(&mut self, channel: ChannelId) -> Option<u64> {
        let committed = self.committed(channel);
        let (count, footprint) = self.change(channel, |log| (log.drop_oldest(committed), log.footprint()))?;
        if count == 0 {
            self.usage.pin(channel, footprint);
        }
        self.emptied += u64::from(count > 0 && footprint.messages == 0);
        Some(count)
    }

    /// Returns how many idempotency keys were evicted early since the last call.
    pub(crate) fn take_evicted_keys(&mut self) -> u64 {
        std::mem::take(&mut self.evicted_keys)
    }

    /// Returns how many histories have lost their latest message to eviction since the last call.
    pub(crate) fn take_emptied(&mut self) -> u64 {
        std::mem::take(&mut self.emptied)
    }

    /// Returns the committed offset. A replica does not track it and may evict any message.
    pub(crate) fn committed(&self, channel: ChannelId) -> u64 {
        self.primaries.get(&channel).map_or(u64::MAX, |primary| primary.committed)
    }

    /// Stops serving and transferring at an epoch change, until all shards have reported their logs.
    pub(crate) fn hold(&mut self) {
        self.primaries.clear();
        self.generation += 1;
        self.idle_primaries = 0;
        self.arriving.clear();
        self.moving.clear();
        self.stalled.clear();
        for channel in self.usage.pinned() {
            self.change(channel, |_| ());
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;

    use super::*;
    use crate::base::cursor::LogId;
    use crate::base::id::ClientId;
    use crate::base::id::{NodeSession, ShardId};
    use crate::base::time::Time;
    use crate::codec::frame::{self, OpCode};

    #[test]
    fn oldest_messages_of_the_largest_history_are_evicted_first() {
        let mut histories = Histories::new(20_000);
        let channel = |n: u128| ChannelId::from_bits(n, 4);
        for (number, messages) in [(1, 3), (2, 60), (3, 5)] {
            histories.insert(channel(number), HistoryLog::new(LogId::of_bits(number as u64)));
            for count in 1..=messages {
                let from = ClientId { session: NodeSession(1), shard: ShardId(0), serial: 1 };
                let origin =
                    Origin { addr: (NodeSession(1), ShardId(0)), number: count, confirmed: count - 1, key: None };
                let mut frames = BytesMut::new();
                frame::encode(&mut frames, OpCode::Binary, &[0; 1_000]);
                let appended = histories.change(channel(number), |log| {
                    log.append_batch(&origin, from, &frames, Time::ZERO, 0).map(|batch| batch.first)
                });
                assert_eq!(appended.flatten(), Some(count));
            }
        }
        let evicted = histories.make_room();
        assert!(
            evicted > 40 && histories.bytes() <= 20_000,
            "{evicted} were evicted, {} bytes are left",
            histories.bytes()
        );
        let first = |number| histories.log(channel(number)).map(HistoryLog::first);
        assert_eq!([first(1), first(2), first(3)], [Some(1), Some(evicted + 1), Some(1)]);
        let sum: usize = histories.logs.iter_after(None).map(|(_, log)| log.bytes()).sum();
        assert_eq!(sum, histories.bytes());
        assert!([1, 2, 3].iter().all(|number| histories.remove(channel(*number)).is_some()));
        assert_eq!(histories.bytes(), 0);
    }
}
