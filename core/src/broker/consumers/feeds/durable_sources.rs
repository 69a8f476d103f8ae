//! Copies the durable histories to one feed, at the feed's primary.
//!
//! The partition knows which messages wait. This reads some of them, writes them to the feed, tells the partition, and starts again.
//! A former primary finishes its cycle, which can only cause duplicates.

use wrs_storage::protocol::{self as stored, ChannelKey, Waiting};

use super::outbox::{Origin, Outbox};
use crate::broker::bus::Bus;
use crate::broker::store::disk::{Durable, convert};
use crate::codec::source::Source;
use crate::model::feed::FeedKey;

/// The most sources of one read, which takes the storage thread a few milliseconds.
const READ_SOURCES: u32 = 1_024;

#[derive(Debug)]
pub(super) struct DurableSources {
    feed: FeedKey,
    is_primary: bool,
    /// The ticket of the pending read.
    read: Option<u64>,
    /// The source that was read last.
    after: ChannelKey,
    /// The records in the outbox.
    unconfirmed: u64,
    /// The positions after them, until the partition has these.
    copied: Vec<(ChannelKey, stored::Cursor)>,
    is_writing: bool,
    /// The waiting messages according to the last read, and how many of them that read has taken.
    lag: u64,
    taken: u64,
}

impl DurableSources {
    pub(super) fn new(feed: FeedKey) -> Self {
        let (after, copied) = (ChannelKey(0), Vec::new());
        DurableSources {
            feed,
            is_primary: false,
            read: None,
            after,
            unconfirmed: 0,
            copied,
            is_writing: false,
            lag: 0,
            taken: 0,
        }
    }

    pub(super) fn set_primary(&mut self, bus: &mut Bus, durable: &mut Durable, is_primary: bool) {
        self.is_primary = is_primary;
        if !is_primary {
            self.cancel_read(bus, durable);
        }
    }

    fn cancel_read(&mut self, bus: &mut Bus, durable: &mut Durable) {
        self.read.take().into_iter().for_each(|ticket| durable.cancel_waiting(bus, self.feed, ticket));
    }

    pub(super) fn lag(&self) -> u64 {
        if self.is_primary { self.lag } else { 0 }
    }

    /// Whether the feed has all records of a cycle, and the partition is yet to be told.
    pub(super) fn is_due(&self) -> bool {
        (self.unconfirmed == 0 || mutant!(AdvancesBeforeStored)) && !self.copied.is_empty() && !self.is_writing
    }

    pub(super) fn step(&mut self, bus: &mut Bus, durable: &mut Durable) {
        if self.is_due() {
            self.cancel_read(bus, durable);
            self.is_writing = true;
            durable.write_copied(bus, self.feed, self.copied.clone());
        } else if self.is_primary && self.copied.is_empty() && self.read.is_none() {
            self.read = Some(durable.read_waiting(bus, self.feed, self.after, READ_SOURCES));
        }
    }

    /// While the feed refuses records, a read of no source keeps the metric current.
    pub(super) fn refresh_lag(&mut self, bus: &mut Bus, durable: &mut Durable) {
        if self.is_primary && self.unconfirmed > 0 && self.read.is_none() {
            self.read = Some(durable.read_waiting(bus, self.feed, self.after, 0));
        }
    }

    pub(super) fn on_waiting(&mut self, bus: &Bus, outbox: &mut Outbox, sources: &[Waiting], lag: u64) {
        (self.read, self.lag) = (None, lag);
        for Waiting { source, name, lost, is_deleted, before, batches } in sources {
            let mut end = convert::cursor(*before);
            if *is_deleted {
                outbox.count_lost(*lost);
            } else if *lost > 0 {
                outbox.push_gap(
                    Origin::Durable,
                    Source { channel: name, cursor: Some(end), time: bus.millis() },
                    *lost,
                );
                self.unconfirmed += 1;
            }
            for batch in batches {
                end = outbox.push_messages(bus, name, (end, batch.time), &batch.frames.0, |_| Origin::Durable);
            }
            self.unconfirmed += end.offset - before.offset;
            self.taken += lost + end.offset - before.offset;
            self.copied.push((*source, stored::Cursor { offset: end.offset, ..*before }));
            self.after = *source;
        }
    }

    /// The feed has one more record.
    pub(super) fn on_stored(&mut self) {
        self.unconfirmed -= 1;
    }

    pub(super) fn on_written(&mut self, is_written: bool) {
        self.is_writing = false;
        if is_written {
            self.copied.clear();
            self.lag = self.lag.saturating_sub(std::mem::take(&mut self.taken));
        }
    }
}
