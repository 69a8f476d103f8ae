//! Moves the history of a *sealed* channel from memory to disk, with the same cursors.
//!
//! The primary returns each batch that arrives after the seal, and the publisher's shard *holds* it, as it does its later ones. They are
//! appended in order once the channel is durable, so a publisher without receipts loses nothing.
//!
//! If the channel is unsealed instead, the shard sends them to the primary again. Nodes learn of that at different times, so a primary
//! that has returned a batch also returns the sender's later ones, until it has got that one again.

use std::num::NonZeroU64;

use wrs_storage::protocol::{APPEND_BYTES_MAX, ChannelKey, Import, ImportedBatch, ImportedState, Refusal};

use super::disk::operations;
use super::offsets::encode_offset;
use super::{HistoryStore, convert, finish_append};
use crate::base::id::ChannelId;
use crate::broker::bus::Bus;
use crate::broker::history::event::{ConsumerEvent, StoreEvent};
use crate::broker::history::request::BatchTasks;
use crate::broker::history::{HistoryLog, NumberedBatch};
use crate::codec::end::has_end;
use crate::codec::frame;
use crate::model::channel::Channel;
use crate::model::storage::StorageError;

/// Where a history is copied to.
#[derive(Clone, Copy, Debug)]
pub(in crate::broker) struct Destination {
    /// A new storage key under which the history keeps its cursors.
    pub(in crate::broker) key: NonZeroU64,
    /// False if the channel has never had a message, so that nothing must be written.
    pub(in crate::broker) has_data: bool,
}

/// How much of a history is on disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::broker) enum CopyProgress {
    Nothing,
    /// The messages up to this offset.
    Through(u64),
    Complete,
}

/// The offset after which the disk can take every message. Readers get a gap in place of the earlier ones.
fn start_of(log: &HistoryLog) -> u64 {
    let before = log.first() - 1;
    if log.size().1 <= APPEND_BYTES_MAX {
        return before;
    }
    let oversized = log.batches_after(before).filter(|batch| batch.frames.len() as u64 > APPEND_BYTES_MAX);
    oversized.last().map_or(before, |batch| batch.last)
}

impl HistoryStore {
    /// On the owner of a sealed channel. Returns `None` until its history is settled here, and the disk has a leader.
    pub(in crate::broker) fn destination(&mut self, bus: &mut Bus, channel: ChannelId) -> Option<Destination> {
        let (generation, random) = (self.disk.generation()?, bus.env.random.bits());
        let (key, has_data) = match bus.retention(channel) {
            Some(_) => {
                let log = self.memory.settled_log(bus, channel)?;
                (ChannelKey::with_log(log.log_id.bits(), generation, random).0, log.last > 0)
            }
            None => (random, false),
        };
        // The data of an earlier attempt is being deleted.
        let is_used = bus.catalogue.storage().tombstones.contains(&key)
            || bus.catalogue.is(channel, |channel| channel.storage_key() == Some(key));
        Some(Destination { key: NonZeroU64::new(key).filter(|_| !is_used)?, has_data })
    }

    /// Whether a feed has taken messages of a history from memory, and has not stored them yet.
    pub(in crate::broker) fn has_unconfirmed_records(&self, channel: ChannelId) -> bool {
        self.backlogs.values().any(|backlog| backlog.has_queued(channel))
    }

    /// Writes the next part of a history to the storage key of `durable`. [`StoreEvent::Copied`] follows, after which the disk has what this
    /// returns. Returns `None` if the copy must start again, because messages have expired since the previous part.
    pub(in crate::broker) fn copy_part(
        &mut self,
        bus: &mut Bus,
        channel: ChannelId,
        durable: &Channel,
        progress: CopyProgress,
    ) -> Option<CopyProgress> {
        let (log, (key, settings)) = (self.memory.log(channel)?, operations::settings(channel, durable)?);
        let after = match progress {
            CopyProgress::Through(offset) => Some(offset).filter(|offset| offset + 1 >= log.first())?,
            CopyProgress::Nothing | CopyProgress::Complete => start_of(log),
        };
        let piece = log.piece(Some(after));
        let mut rest = piece.frames.clone();
        let batches = piece.batches.iter().map(|batch| {
            let frames = rest.split_to(batch.bytes);
            ImportedBatch {
                publisher: convert::publisher(batch.from),
                time: batch.time,
                age_ms: u64::try_from(bus.now.since(batch.born).as_millis()).unwrap_or(u64::MAX),
                messages: operations::messages(&frames, &frames),
            }
        });
        let import = Import {
            settings,
            log: log.log_id.bits(),
            after,
            batches: batches.collect(),
            closes: has_end(&piece.frames),
            state: if piece.is_last { self.state_of(bus, channel, log) } else { ImportedState::default() },
        };
        self.disk.import(bus, channel, key, import);
        let end = after + frame::count(&piece.frames) as u64;
        Some(if piece.is_last { CopyProgress::Complete } else { CopyProgress::Through(end) })
    }

    fn state_of(&self, bus: &Bus, channel: ChannelId, log: &HistoryLog) -> ImportedState {
        let offsets = self.memory.webhook_offsets(bus, channel).into_iter().filter_map(|(id, offset)| {
            Some((id.0, encode_offset(bus, bus.catalogue.hooks().get(channel, id)?, offset)?))
        });
        let feeds = bus
            .catalogue
            .feeds_of(channel)
            .filter_map(|(_, feed)| Some((ChannelKey(feed.key.0), self.memory.position(channel, feed.key)?.offset)));
        ImportedState {
            offsets: offsets.collect(),
            name: bus.catalogue.name_of(channel).map(ToString::to_string).unwrap_or_default(),
            feeds: feeds.collect(),
            ..log.keys().to_import(bus.now)
        }
    }

    pub(super) fn hold(&mut self, batch: NumberedBatch) {
        self.held.entry(batch.channel).or_default().insert(batch.number, batch);
    }

    /// On every shard: a channel has become durable.
    pub(in crate::broker) fn on_history_moved(&mut self, bus: &mut Bus, channel: ChannelId) {
        // The primary can no longer tell whether it has stored these.
        for (number, _) in bus.router.outgoing.unconfirmed(channel) {
            let batch = bus.router.outgoing.take_back(channel, number);
            debug_assert!(batch.is_some(), "the unconfirmed batch {number} is missing");
            if let Some(batch) = batch {
                finish_append(bus, batch, Err(StorageError::Unconfirmed));
            }
        }
        self.held.entry(channel).or_default();
        self.release_held(bus);

        // The webhooks keep running, and have got further since their offsets were copied.
        match self.consumers.awaits_offsets(channel) {
            Some(ticket) => self.disk.list_offsets(bus, channel, ticket),
            None if self.consumers.has(channel) => {
                for (webhook, offset) in self.memory.webhook_offsets(bus, channel) {
                    if offset.consumer_offset.is_some() {
                        let ticket = bus.next_ticket();
                        self.disk.store_offset(bus, (channel, webhook), ticket, Some(offset));
                    }
                }
                bus.report_store(StoreEvent::Consumer(channel, ConsumerEvent::Advanced(u64::MAX)));
            }
            None => {}
        }
        for backlog in self.backlogs.values_mut() {
            backlog.remove(&self.memory, channel);
        }
        self.memory.on_channel_removed(bus, channel);
    }

    /// Appends the held batches of the channels that every node knows to be durable.
    pub(in crate::broker) fn release_held(&mut self, bus: &mut Bus) {
        let catalogue = bus.catalogue;
        let is_ready = |id: &ChannelId| catalogue.storage_keys().contains_key(id) && catalogue.is_confirmed(*id);
        for (_, batches) in Vec::from_iter(self.held.extract_if(.., |id, _| is_ready(id))) {
            for (_, batch) in batches {
                self.disk.append(bus, batch, BatchTasks::default());
            }
        }
    }

    /// Sends the held batches of an unsealed channel to its primary, unless that may still return others.
    pub(in crate::broker) fn return_held(&mut self, bus: &mut Bus, channel: ChannelId) {
        if self.held.contains_key(&channel)
            && bus.catalogue.is(channel, Channel::appends_at_primary)
            && !bus.router.outgoing.awaits_primary(channel)
        {
            for (_, batch) in self.held.remove(&channel).into_iter().flatten() {
                bus.router.return_to_primary(batch, bus.out);
            }
        }
    }

    /// Call it before the unconfirmed batches are sent again. A new primary does not know which ones the old one has returned, so
    /// they must not overtake those.
    pub(super) fn include_held_in_resend(&mut self, bus: &mut Bus) {
        let is_resent =
            |id: &ChannelId| bus.catalogue.is(*id, Channel::has_primary) && bus.router.outgoing.awaits_primary(*id);
        for (_, batches) in Vec::from_iter(self.held.extract_if(.., |id, _| is_resent(id))) {
            for (_, batch) in batches {
                bus.router.outgoing.put_back(batch);
            }
        }
    }

    /// Refuses the held batches of a deleted channel.
    pub(super) fn refuse_held(&mut self, bus: &mut Bus, channel: ChannelId) {
        for (_, batch) in self.held.remove(&channel).into_iter().flatten() {
            finish_append(bus, batch, Err(StorageError::Refused(Refusal::Deleted)));
        }
    }
}
