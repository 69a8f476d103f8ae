//! One shard's queue of the records that a feed has yet to store. A feed is a channel that collects from other channels, its *sources*. A
//! *record* is a source's message, a gap in those messages, or a change of the source's occupancy.
//!
//! Records are sent in order, one batch at a time, and a refused batch is sent again. The feed therefore never stores a record before
//! an earlier one of the same shard.
//!
//! A store that can lose its response gets a numbered key with each batch, by which it recognizes a retry. A retry must not have more
//! records than the first attempt, because the feed would confirm them without storing them.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use wrs_storage::protocol::{APPEND_BYTES_MAX, NumberedKeys, Refusal, StrictKeys};

use super::{REPEAT, pending_bytes_max};
use crate::base::backoff::Backoff;
use crate::base::cursor::Cursor;
use crate::base::id::ChannelId;
use crate::base::name::ChannelName;
use crate::base::time::Time;
use crate::broker::bus::Bus;
use crate::broker::history::Batch;
use crate::broker::history::page::Waiting;
use crate::broker::store::{self, FEED_WRITER, SourceId};
use crate::client_memory::Charge;
use crate::codec::batch_keys::BatchKeys;
use crate::codec::end::END_NAME;
use crate::codec::frame::{self, OpCode};
use crate::codec::source::Source;
use crate::model::feed::{GAP_NAME, RESYNC_NAME};
use crate::model::occupancy::Row;
use crate::model::storage::StorageError;

/// A batch ends once it has this many bytes.
const BATCH_BYTES: usize = 256 << 10;
/// The bounds of the buffer's capacity in bytes, which is derived from `WRS_CLIENT_MEMORY`.
const CAPACITY_MIN: usize = 16 << 10;
const CAPACITY_MAX: usize = 1 << 20;
/// The messages of a source that has expired are taken up to this many times the capacity.
const RESERVE_FACTOR: usize = 4;
/// The pause after a failure that a smaller batch cannot avoid.
const PAUSE: Backoff = Backoff { min: Duration::from_millis(50), max: Duration::from_secs(1) };

/// Where a record comes from, which determines what to confirm once it is stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Origin {
    /// A message or a gap, and the cursor after it.
    Source(SourceId, Cursor),
    /// The record is about occupancy.
    Change,
    /// The gap in all sources in memory, after that memory was lost.
    Loss,
}

impl Origin {
    fn is_in_memory(self) -> bool {
        matches!(self, Origin::Source(source, _) if source.is_in_memory())
    }
}

#[derive(Debug)]
struct Record {
    /// The length of its frame.
    bytes: usize,
    /// Its size as counted against the feed's `bytes` limit.
    size: u64,
    origin: Origin,
    /// Whether it is a gap or a resync, which report missing records. Nothing can replace it, so it waits until the feed has room.
    is_notice: bool,
}

/// The batch that the feed has yet to confirm.
#[derive(Clone, Copy, Debug)]
struct Sending {
    number: u64,
    records: usize,
    /// Whether further records did not fit.
    is_limited: bool,
}

#[derive(Debug)]
pub(super) struct RecordBuffer {
    feed: ChannelId,
    records: VecDeque<Record>,
    frames: BytesMut,
    /// How many records have [`Origin::Change`].
    changes: usize,
    /// Whether a record has [`Origin::Loss`].
    has_loss: bool,
    /// Whether any record has ever come from a source in memory.
    had_source_in_memory: bool,
    sending: Option<Sending>,
    /// The id in the batches' keys, if they need one.
    publisher: Option<u128>,
    /// How many batches the feed has confirmed, which is the sequence in the next key.
    sequence: u64,
    /// The most records in a batch. A queue takes a batch whole or not at all, so a refusal halves this.
    batch_max: usize,
    refusals: u32,
    paused_until: Time,
    stored: u64,
    lost: u64,
    charge: Charge,
}

fn capacity(bus: &Bus) -> usize {
    (pending_bytes_max(bus) / 2 / usize::from(bus.shards())).clamp(CAPACITY_MIN, CAPACITY_MAX)
}

/// Whether a failure has nothing to do with the batch. An earlier attempt may then have stored it, so it must keep all its records.
fn is_outage(error: StorageError) -> bool {
    use StorageError::{EngineFull, EngineUnavailable, RelayOverloaded, Unconfirmed};
    matches!(error, Unconfirmed | EngineUnavailable | EngineFull | RelayOverloaded)
}

impl RecordBuffer {
    pub(super) fn new(bus: &Bus, feed: ChannelId) -> Self {
        RecordBuffer {
            feed,
            records: VecDeque::new(),
            frames: BytesMut::new(),
            changes: 0,
            has_loss: false,
            had_source_in_memory: false,
            sending: None,
            publisher: None,
            sequence: 0,
            batch_max: usize::MAX,
            refusals: 0,
            paused_until: Time::ZERO,
            stored: 0,
            lost: 0,
            charge: bus.env.memory.empty_charge(),
        }
    }

    fn bytes(&self) -> usize {
        self.frames.len() + self.records.len() * size_of::<Record>()
    }

    /// Whether the buffer accepts another batch or page, of any size.
    pub(super) fn has_room(&self, bus: &Bus) -> bool {
        self.bytes() < CAPACITY_MIN || self.bytes() < capacity(bus)
    }

    /// Whether the buffer has room for messages that cannot wait in their source.
    pub(super) fn has_reserve(&self, bus: &Bus) -> bool {
        self.bytes() < RESERVE_FACTOR * capacity(bus)
    }

    pub(super) fn has_changes(&self) -> bool {
        self.changes > 0
    }

    pub(super) fn has_loss(&self) -> bool {
        self.has_loss
    }

    pub(super) fn had_source_in_memory(&self) -> bool {
        self.had_source_in_memory
    }

    /// Whether a record waits that would be lost with this node's memory.
    pub(super) fn has_records_from_memory(&self) -> bool {
        self.records.iter().any(|record| record.origin.is_in_memory())
    }

    /// The rows of the records about occupancy.
    pub(super) fn changed_rows(&self) -> impl Iterator<Item = Row> {
        let frames = frame::annotated(&self.frames).zip(&self.records);
        frames.filter(|(_, record)| record.origin == Origin::Change).filter_map(|(([user, _, source], ..), _)| {
            let source = ChannelName::parse(Source::decode(source)?.channel).ok()?;
            Some(Row { source, user: std::str::from_utf8(user).ok().filter(|user| !user.is_empty()).map(Into::into) })
        })
    }

    /// The records that were stored, and the messages that were lost.
    pub(super) fn totals(&self) -> (u64, u64) {
        (self.stored, self.lost)
    }

    pub(super) fn count_stored(&mut self, records: u64) {
        self.stored += records;
    }

    pub(super) fn count_lost(&mut self, messages: u64) {
        self.lost += messages;
    }

    fn push(
        &mut self,
        origin: Origin,
        source: Option<Source>,
        [user, name]: [&[u8]; 2],
        opcode: OpCode,
        payload: &[u8],
    ) {
        let start = self.frames.len();
        match source {
            Some(source) => source.encode(&mut self.frames, [user, name], opcode, payload),
            None => frame::encode_annotated(&mut self.frames, [user, name, &[]], opcode, payload),
        }
        let size = (user.len() + name.len() + payload.len()) as u64;
        let is_notice = name == GAP_NAME.as_bytes() || name == RESYNC_NAME.as_bytes();
        self.had_source_in_memory |= origin.is_in_memory();
        self.records.push_back(Record { bytes: self.frames.len() - start, size, origin, is_notice });
    }

    /// Adds a record about occupancy.
    pub(super) fn push_change(&mut self, source: Option<Source>, user: Option<&str>, name: &str, data: &str) {
        self.changes += 1;
        let user = user.unwrap_or_default();
        self.push(Origin::Change, source, [user.as_bytes(), name.as_bytes()], OpCode::Text, data.as_bytes());
    }

    /// Adds the gap record that has no source.
    pub(super) fn push_loss(&mut self) {
        self.has_loss = true;
        self.lost += 1;
        self.push(Origin::Loss, None, [b"", GAP_NAME.as_bytes()], OpCode::Text, br#"{"lost":null}"#);
    }

    /// Adds the record for `lost` messages up to the source's cursor. An unknown number counts as one.
    fn push_gap(&mut self, origin: Origin, source: Source, lost: Option<u64>) {
        self.lost += lost.unwrap_or(1);
        self.push(
            origin,
            Some(source),
            [b"", GAP_NAME.as_bytes()],
            OpCode::Text,
            serde_json::json!({"lost": lost}).to_string().as_bytes(),
        );
    }

    pub(super) fn push_waiting(&mut self, bus: &Bus, id: SourceId, waiting: &Waiting) {
        let (channel, mut end) = (waiting.name.as_str(), waiting.before);
        if waiting.is_deleted {
            self.count_lost(waiting.lost.unwrap_or(1));
        } else if waiting.lost != Some(0) {
            self.push_gap(
                Origin::Source(id, end),
                Source { channel, cursor: Some(end), time: bus.millis() },
                waiting.lost,
            );
        }
        for (time, frames) in &waiting.batches {
            end = self.push_messages(bus, channel, (end, *time), frames, id);
        }
    }

    /// Adds one record for each message of a stored batch, which follows `before`. Returns the cursor after it.
    pub(super) fn push_messages(
        &mut self,
        bus: &Bus,
        channel: &str,
        (before, time): (Cursor, u64),
        frames: &[u8],
        id: SourceId,
    ) -> Cursor {
        let origin = |cursor| Origin::Source(id, cursor);
        let size_max = bus.retention(self.feed).map_or(0, |limits| limits.bytes.min(APPEND_BYTES_MAX));
        let mut cursor = before;
        for ([user, name, _], opcode, payload) in frame::annotated(frames) {
            cursor.offset += 1;
            let source = Source { channel, cursor: Some(cursor), time };
            if name == END_NAME {
                self.push(origin(cursor), Some(source), [b"", b"wrs.feed.closed"], OpCode::Text, b"{}");
            } else if (user.len() + name.len() + payload.len()) as u64 > size_max {
                self.push_gap(origin(cursor), source, Some(1));
            } else {
                self.push(origin(cursor), Some(source), [user, name], opcode, payload);
            }
        }
        cursor
    }

    /// Replaces each record above this size, because the feed's `bytes` was lowered since it was made. A message becomes a gap, and
    /// a change of occupancy a resync. No batch may be pending.
    fn replace_larger_than(&mut self, size_max: u64) {
        let mut frames = std::mem::take(&mut self.frames);
        for record in std::mem::take(&mut self.records) {
            let frame = frames.split_to(record.bytes);
            if record.size <= size_max || record.is_notice {
                self.frames.extend_from_slice(&frame);
                self.records.push_back(record);
                continue;
            }
            let source = frame::annotated(&frame).next().and_then(|([_, _, source], ..)| Source::decode(source));
            match source.filter(|_| record.origin != Origin::Change) {
                Some(source) => self.push_gap(record.origin, source, Some(1)),
                None => self.push(record.origin, None, [b"", RESYNC_NAME.as_bytes()], OpCode::Text, b"{}"),
            }
        }
    }

    /// The size of the first record, unless it is a notice.
    fn replaceable_size(&self) -> Option<u64> {
        self.records.front().filter(|record| !record.is_notice).map(|record| record.size)
    }

    /// Sends the next batch if the previous one is finished. Returns when to try again.
    pub(super) fn send(&mut self, bus: &mut Bus) -> Option<Time> {
        self.charge.resize(self.bytes());
        if self.sending.is_some() || self.records.is_empty() {
            return None;
        }
        let limits = bus.retention(self.feed)?;
        if bus.now < self.paused_until {
            return Some(self.paused_until);
        }
        // A primary that does not know the feed yet would ignore the batch.
        if !bus.catalogue.is_confirmed(self.feed) {
            return Some(bus.now + REPEAT / 10);
        }
        if self.replaceable_size().is_some_and(|size| size > limits.bytes) {
            self.replace_larger_than(limits.bytes);
        }
        let mut records = 0;
        let mut bytes = 0;
        let mut size = 0;
        let count_max = self.batch_max.min(usize::try_from(limits.size).unwrap_or(usize::MAX));
        for record in self.records.iter().take(count_max) {
            if records > 0 && (bytes + record.bytes > BATCH_BYTES || size + record.size > limits.bytes) {
                break;
            }
            records += 1;
            bytes += record.bytes;
            size += record.size;
        }
        let key = self.next_key(bus);
        let mut frames = BytesMut::with_capacity(BatchKeys::len_max(&[], key.as_ref()) + bytes);
        if let Some(key) = &key {
            BatchKeys::encode_strict(key, &mut frames);
        }
        frames.extend_from_slice(self.frames.get(..bytes)?);
        let batch = Batch { from: bus.client(FEED_WRITER), key: None, frames: frames.freeze() };
        let number = store::append(bus, self.feed, batch);
        self.sending = Some(Sending { number, records, is_limited: records < self.records.len() });
        None
    }

    fn next_key(&mut self, bus: &mut Bus) -> Option<StrictKeys> {
        if !store::may_lose_response(bus.catalogue, self.feed) {
            return None;
        }
        let publisher = *self.publisher.get_or_insert_with(|| bus.env.random.bits128());
        let numbered = NumberedKeys { publisher, floor: self.sequence, sequences: [self.sequence][..].into() };
        Some(StrictKeys { numbered: Some(numbered), resent_ms: None })
    }

    pub(super) fn is_sending(&self, number: u64) -> bool {
        self.sending.is_some_and(|sending| sending.number == number)
    }

    /// Handles the result of the batch, and passes the origin of each finished record to `on_finished`. Returns whether the batch
    /// had left records behind.
    pub(super) fn finish(
        &mut self,
        bus: &Bus,
        result: Result<(), StorageError>,
        mut on_finished: impl FnMut(Origin),
    ) -> bool {
        let Some(Sending { records, is_limited, .. }) = self.sending.take() else { return false };
        match result {
            Ok(()) => {
                self.stored += records as u64;
                self.sequence += 1;
                self.batch_max = self.batch_max.saturating_mul(2);
                self.refusals = 0;
            }
            // The partition has other settings than this shard's catalogue.
            Err(StorageError::Refused(Refusal::TooLarge)) if records == 1 && self.replaceable_size().is_some() => {
                self.replace_larger_than(self.replaceable_size().unwrap_or(0).saturating_sub(1));
                return true;
            }
            // Refused records stay in the buffer, and are sent again.
            Err(error) if records > 1 && !is_outage(error) => {
                self.batch_max = records / 2;
                return true;
            }
            Err(_) => {
                self.batch_max = records;
                self.paused_until = bus.now + PAUSE.next(&mut self.refusals);
                return true;
            }
        }

        for record in self.records.drain(..records) {
            self.frames.advance(record.bytes);
            self.changes -= usize::from(record.origin == Origin::Change);
            self.has_loss &= record.origin != Origin::Loss;
            on_finished(record.origin);
        }
        if self.records.is_empty() {
            self.records = VecDeque::new();
            self.frames = BytesMut::new();
        }
        is_limited
    }
}
