//! One interface to the three stores of histories: memory, disk and Redis.
//!
//! A feature never knows which store a channel has, and a store never calls a feature. Each call chooses the store with an
//! exhaustive match, and results return as [`StoreEvent`]s, in order. Calls that need no state of the store are functions.
//!
//! | Module | Calls | Used by |
//! |---|---|---|
//! | `channels` | `open`, `choose_store`, `propose`, `deletion_steps` | `broker/channels` |
//! | `requests` | `append`, `read`, `unfollow`, `describe`, `close_if_empty` | publishers, readers, statistics, eviction |
//! | `consumers` | `consume`, `read_next`, `set_offset` | webhooks |
//! | `feeds` | `take_backlog`, `confirm`, `occupancy` | feeds |
//! | `unmarked` | `hold_sources`, `release_sources` | feeds |
//! | `wildcards` | `watch`, `read_latest` | wildcards |
//! | `copying` | `destination`, `copy_part` | the conversion of a channel to a durable one |
//! | `lifecycle` | changes of the catalogue and the cluster, peer messages, timers | `broker/lifecycle`, `broker/dispatch` |
//!
//! Work queues, backups and recovery exist only on disk, and use [`HistoryStore::partition`].

mod channels;
mod consumers;
mod convert;
mod copying;
mod disk;
mod feeds;
mod lifecycle;
mod memory;
mod offsets;
mod redis;
mod requests;
mod unmarked;
mod wildcards;

pub(super) use channels::*;
use consumers::Consumers;
pub(super) use copying::{CopyProgress, Destination};
use disk::Disk;
pub(crate) use disk::messages::address;
pub(super) use feeds::{SourceId, ends_with_nodes, occupancy, outlasts_sources};
use memory::Memory;
use redis::Redis;
pub(super) use redis::definitions::AppliedDefinitions;
pub(super) use redis::entries::{EntryUpdates, announce_retentions};
pub(super) use redis::occupancy::StoredOccupancy;
pub(super) use requests::*;
use unmarked::Unmarked;
pub(super) use wildcards::Names;

use super::bus::Bus;
use super::bus::interface::Key;
use super::history::NumberedBatch;
use super::history::event::{ConsumerEvent, StoreEvent};
use super::history::page::after;
use crate::base::boxed_map::BoxedMap;
use crate::base::cursor::Cursor;
use crate::base::id::{ChannelId, ClientId};
use crate::broker::history::stream_end::refusal;
use crate::model::catalogue::Catalogue;
use crate::model::feed::FeedKey;
use crate::model::storage::StorageError;
use crate::model::task_options::Repeat;
use crate::peer_message::{PeerId, Ticket};
use crate::settings::Config;

/// The publisher of all records of feeds. No client has this key.
pub(super) const FEED_WRITER: Key = Key(0);

/// The result of handling another shard's message about histories.
#[derive(Debug, Default)]
pub(super) struct LinkMessageOutcome {
    /// A primary's response for a publisher or a reader. It bypasses the queue of events, because every publish causes one.
    pub(super) event: Option<StoreEvent>,
    /// A peer whose window is full, if the message was passed on.
    pub(super) full: Option<PeerId>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    Memory,
    Disk,
    Redis,
}

impl Kind {
    /// A deleted channel counts as one in memory, where nothing responds for it.
    fn of(catalogue: &Catalogue, channel: ChannelId) -> Self {
        if catalogue.storage_keys().is_empty() && catalogue.shared_channels().is_empty() {
            return Kind::Memory;
        }
        match catalogue.channel(channel) {
            Some(channel) if channel.storage.is_some() => Kind::Disk,
            Some(channel) if channel.shared => Kind::Redis,
            _ => Kind::Memory,
        }
    }
}

/// The histories of one shard.
#[derive(Debug)]
pub(super) struct HistoryStore {
    memory: Memory,
    disk: Box<Disk>,
    redis: Redis,
    consumers: Consumers,
    /// The messages in `memory` that wait for each feed.
    backlogs: BoxedMap<FeedKey, memory::Backlog>,
    /// The batches that wait until their channel is durable on every node, by their numbers.
    held: BoxedMap<ChannelId, BoxedMap<u64, NumberedBatch>>,
    unmarked: Unmarked,
}

impl HistoryStore {
    /// `is_alone`: the node serves from the start and has nobody to wait for.
    pub(super) fn new(config: &Config, is_alone: bool) -> Self {
        HistoryStore {
            memory: Memory::new(config, is_alone),
            disk: Box::new(Disk::new(config.storage_max)),
            redis: Redis::default(),
            consumers: Consumers::default(),
            backlogs: BoxedMap::new(),
            held: BoxedMap::new(),
            unmarked: Unmarked::default(),
        }
    }

    pub(super) fn partition(&self) -> &Disk {
        &self.disk
    }

    pub(super) fn partition_mut(&mut self) -> &mut Disk {
        &mut self.disk
    }

    /// Frees the state of an in-memory history's primary, if it is still idle after a delay.
    pub(super) fn free_primary(&mut self, channel: ChannelId) {
        self.memory.free_primary(channel);
    }

    #[cfg(test)]
    pub(super) fn log(&self, channel: ChannelId) -> Option<&super::history::HistoryLog> {
        self.memory.log(channel)
    }

    /// Returns the next event. A disk response is handled only after the events of the earlier ones. Otherwise a live message that nobody
    /// wants could unfollow a channel that a later read has just followed.
    pub(super) fn next_event(&mut self, bus: &mut Bus) -> Option<StoreEvent> {
        loop {
            match bus.next_store_event() {
                Some(event) if self.accept(bus, &event) => return Some(event),
                Some(_) => {}
                None if self.disk.handle_next_response(bus) => {}
                None => return None,
            }
        }
    }

    /// Keeps track of an event that is due. Returns false if its requester no longer waits for it.
    fn accept(&mut self, bus: &mut Bus, event: &StoreEvent) -> bool {
        let (channel, end) = match *event {
            StoreEvent::Consumer(channel, ref event) => return self.accept_for_consumers(bus, channel, event),
            StoreEvent::MayDeliver(channel) => {
                self.check_backlogs(channel);
                return true;
            }
            StoreEvent::Live(channel, ref batch) => (channel, Some(batch)),
            StoreEvent::Interrupted(channel) => (channel, None),
            _ => return true,
        };
        // Only the disk and Redis stores queue these events. Readers and consumers share their live messages.
        if self.consumers.has(channel) {
            let end = end.map_or(u64::MAX, |batch| after(batch.before, &batch.frames).offset);
            bus.report_store(StoreEvent::Consumer(channel, ConsumerEvent::Advanced(end)));
        } else if !has_readers(bus, channel) {
            self.stop_following(bus, channel, Ticket(u64::MAX));
        }
        true
    }
}

/// Whether this shard's readers follow a channel. A new epoch makes them forget that they did.
fn has_readers(bus: &Bus, channel: ChannelId) -> bool {
    let reading = bus.router.table.get(channel).and_then(|entry| entry.reading.as_deref());
    reading.is_some_and(|reading| reading.followed != Ticket(0))
}

/// The confirmation that refuses a batch, if a client has published it to a feed.
fn refusal_by_feed(bus: &Bus, channel: ChannelId, from: ClientId) -> Option<Cursor> {
    let is_refused = bus.catalogue.feeds().is_feed(channel) && Key::of(from) != FEED_WRITER;
    is_refused.then(refusal)
}

/// Reports the result of a batch that the store has retained, unless its channel or the node's session has ended since.
fn finish_append(bus: &mut Bus, batch: NumberedBatch, result: Result<Cursor, StorageError>) {
    finish_append_or_repeat(bus, batch, result, None);
}

fn finish_append_or_repeat(
    bus: &mut Bus,
    batch: NumberedBatch,
    result: Result<Cursor, StorageError>,
    repeat: Option<Repeat>,
) {
    if bus.router.outgoing.release(&batch) {
        bus.resume_publishers(batch.channel);
        bus.report_store(StoreEvent::Stored(batch, result, repeat));
    }
}
