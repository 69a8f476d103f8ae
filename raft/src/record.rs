//! The write-ahead log: records, their on-disk format, and recovery.
//!
//! # Format
//!
//! A log is a sequence of *segments* (files), each a header and then *frames*, without padding. All numbers are little-endian.
//!
//! | header, 64 bytes | |
//! |---|---|
//! | 0 | magic, 8 bytes: `wrsraft` and a zero |
//! | 8 | version, u16: 2, or 3 if the segment is marked |
//! | 10 | zero, u16 |
//! | 12 | CRC-32C of the header, this field taken as zero, u32 |
//! | 16 | cluster, u64 |
//! | 24 | node, u64 |
//! | 32 | incarnation, u64 |
//! | 40 | number of the segment, u64, one more than the one before |
//! | 48 | salt, u64, drawn at random for each segment |
//! | 56 | zero, u64 |
//!
//! | frame | |
//! |---|---|
//! | 0 | magic, u32: `wrsR` |
//! | 4 | length of the body, u32 |
//! | 8 | CRC-32C over the salt, the frame's offset in the segment (u64 each), the length and the body, u32 |
//! | 12 | body |
//!
//! The checksum covers the salt and the offset, so that stale bytes from a recycled file or another position are not
//! accepted as a frame.
//!
//! | body | |
//! |---|---|
//! | 0 | number of the record, u64 |
//! | 8 | number of the newest record that was known to be durable when this one was encoded, u64 |
//! | 16 | flags, u8: 1 hard state, 2 snapshot, 4 checkpoint, 8 sync |
//! | 17 | with flag 1: term, vote (0: none), commit, u64 each |
//! | | with flag 2: snapshot: index, term, u64; voters, outgoing, learners, next learners, each a count u32 and u64s; auto-leave u8; stays, a count u32 and for each node, since, incarnation, u64 |
//! | | index of the first entry, u64, 0 if none; count, u32; each entry: term u64, kind u8 (0 normal, 1 membership), length u32, payload |
//!
//! # Torn writes and corruption
//!
//! After a crash, any subset of the sectors of the records that were not reported as durable may be on disk. Recovery
//! discards such a *torn tail*, and the file must be truncated before anything is appended. A record that *was* durable
//! and is now unreadable is *corruption*. Votes and acknowledgements depend on it, so the node must not continue. The
//! second field of each body distinguishes the two cases: an unreadable record is corrupt if a later record says that
//! it was durable.

use core::fmt;

use bytes::{BufMut, Bytes, BytesMut};

use crate::boot::Boot;
pub use crate::boot::HardState;
use crate::codec::{
    CRC_START, ENTRY_HEAD_BYTES, Reader, crc32c, entries_bytes, put_entries, put_entry_head, put_len, put_meta,
};
use crate::entry::Entries;
use crate::id::NUMBER_MAX;
use crate::message::SnapshotMeta;
use crate::{ClusterId, Incarnation, NodeId, RecordId};

/// The atomic unit of the write-ahead log. A crash therefore cannot separate a term from its vote, or entries from
/// their term or from the commit index that they arrived with.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Record {
    /// The record's sequence number. Records must become durable in this order.
    pub id: RecordId,
    /// Whether anything waits for this record. If not, it may be synced together with a later one, and
    /// [`Input::Persisted`](crate::Input::Persisted) may be delayed until then.
    pub sync: bool,
    /// The new term, vote and commit index, if one of them changed.
    pub hard: Option<HardState>,
    /// A snapshot that replaces the whole log and the application's state. Entries in the same record follow it. The
    /// driver already has its data, which arrived before the message. The application must have installed the snapshot
    /// when the record is reported as durable.
    pub snapshot: Option<Box<SnapshotMeta>>,
    /// New entries. They replace all existing entries at or after their first index.
    pub entries: Entries,
    /// Whether this record supersedes all records up to its id. See [`Raft::checkpoint`](crate::Raft::checkpoint).
    pub checkpoint: bool,
}

const SEGMENT_MAGIC: &[u8; 8] = b"wrsraft\0";
const FRAME_MAGIC: &[u8; 4] = b"wrsR";
const VERSION: u16 = 2;
/// It has the same layout.
const MARKED_VERSION: u16 = 3;
/// Bytes of a segment's header.
pub const SEGMENT_HEADER_BYTES: usize = 64;
/// The offset of the checksum in a segment's header.
const HEADER_CRC_AT: usize = 12;
/// Bytes of a frame before its body.
pub const FRAME_HEADER_BYTES: usize = 12;
/// The maximum size of the fields that precede the entries in a body without a snapshot.
const BODY_HEAD_BYTES: usize = 2 * 8 + 1 + 3 * 8 + 8;
/// The maximum size of a body, in bytes. A longer one is treated as unreadable. This is far above any record that the
/// limits in [`Config`](crate::Config) allow.
pub const BODY_BYTES_MAX: usize = 1 << 30;

const HARD: u8 = 1;
const SNAPSHOT: u8 = 2;
const CHECKPOINT: u8 = 4;
const SYNC: u8 = 8;

/// The header of a segment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Segment {
    /// The cluster that the node belongs to.
    pub cluster: ClusterId,
    /// The node.
    pub node: NodeId,
    /// The incarnation of its disk.
    pub incarnation: Incarnation,
    /// The position of the segment in the log, one more than the one before.
    pub number: u64,
    /// Drawn at random for each segment.
    pub salt: u64,
    /// Whether the header has version 3. The application uses that to make its earlier builds refuse the log as newer.
    pub is_marked: bool,
}

impl Segment {
    /// Encodes the header, which is written at the start of the segment.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let head = self.with_crc(0);
        self.with_crc(crc32c(CRC_START, &head)).freeze()
    }

    fn with_crc(&self, crc: u32) -> BytesMut {
        let mut out = BytesMut::with_capacity(SEGMENT_HEADER_BYTES);
        out.put_slice(SEGMENT_MAGIC);
        out.put_u16_le(if self.is_marked { MARKED_VERSION } else { VERSION });
        out.put_u16_le(0);
        out.put_u32_le(crc);
        for number in [self.cluster.0, self.node.0, self.incarnation.0, self.number, self.salt, 0] {
            out.put_u64_le(number);
        }
        out
    }

    /// Decodes the header at the start of `bytes`.
    ///
    /// # Errors
    /// The header is invalid, or has an unsupported version.
    pub fn decode(bytes: &Bytes) -> Result<Segment, RecoverError> {
        let mut reader = Reader::new(bytes.clone());
        let parsed = || {
            let magic = reader.bytes(SEGMENT_MAGIC.len())?;
            let (version, _, _) = (reader.u16()?, reader.u16()?, reader.u32()?);
            let (cluster, node, incarnation) = (reader.u64()?, reader.u64()?, reader.u64()?);
            let (number, salt) = (reader.u64()?, reader.u64()?);
            reader.u64()?;
            let segment = Segment {
                cluster: ClusterId(cluster),
                node: NodeId(node),
                incarnation: Incarnation(incarnation),
                number,
                salt,
                is_marked: version == MARKED_VERSION,
            };
            (magic == SEGMENT_MAGIC.as_slice()).then_some((version, segment))
        };
        let (version, segment) = { parsed }().ok_or(RecoverError::Header)?;
        // A torn header may contain any version, so verify the checksum first.
        let whole = bytes.get(..SEGMENT_HEADER_BYTES).unwrap_or_default();
        let (before, after) = whole.split_at(HEADER_CRC_AT.min(whole.len()));
        let (crc, after) = after.split_at(4.min(after.len()));
        let sum = crc32c(crc32c(crc32c(CRC_START, before), &[0; 4]), after);
        if sum.to_le_bytes().as_slice() != crc {
            return Err(RecoverError::Header);
        }
        if !matches!(version, VERSION | MARKED_VERSION) {
            return Err(RecoverError::Version { version });
        }
        if segment.encode() != whole { Err(RecoverError::Header) } else { Ok(segment) }
    }

    fn crc(&self, offset: u64, len: u32, body: &[u8]) -> u32 {
        // One pass over whole words is faster than three short passes.
        let place = u128::from(self.salt) | u128::from(offset) << 64;
        let crc = crc32c(CRC_START, &place.to_le_bytes());
        crc32c(crc32c(crc, &len.to_le_bytes()), body)
    }

    /// Appends the frame of `record` to `out`. `offset` is the position at which it will be written in the segment.
    /// `durable` is the latest record that is known to be durable.
    pub fn encode_record(&self, offset: u64, durable: RecordId, record: &Record, out: &mut BytesMut) {
        let start = out.len();
        out.reserve(FRAME_HEADER_BYTES + BODY_HEAD_BYTES + entries_bytes(&record.entries));
        out.put_slice(FRAME_MAGIC);
        out.put_u64_le(0);
        put_body_head(out, durable, record);
        put_entries(out, &record.entries);
        // Fill in the length and the checksum after the body, which avoids a second buffer and a copy.
        let body = out.get(start + FRAME_HEADER_BYTES..).unwrap_or_default();
        let len = u32::try_from(body.len()).unwrap_or(u32::MAX);
        let sums = u64::from(len) | u64::from(self.crc(offset, len, body)) << 32;
        if let Some(place) = out.get_mut(start + FRAME_MAGIC.len()..start + FRAME_HEADER_BYTES) {
            place.copy_from_slice(&sums.to_le_bytes());
        }
    }

    /// Like [`Segment::encode_record`], but appends the frame in parts, and shares the payloads instead of copying them. Returns the
    /// length of the frame.
    pub fn encode_record_parts(
        &self,
        offset: u64,
        durable: RecordId,
        record: &Record,
        parts: &mut Vec<Bytes>,
    ) -> usize {
        let mut out = BytesMut::with_capacity(
            FRAME_HEADER_BYTES + BODY_HEAD_BYTES + (record.entries.len() + 1) * ENTRY_HEAD_BYTES,
        );
        let first = parts.len();
        put_body_head(&mut out, durable, record);
        put_len(&mut out, record.entries.len());
        for entry in record.entries.iter() {
            put_entry_head(&mut out, entry);
            parts.extend([out.split().freeze(), entry.payload.clone()]);
        }
        parts.extend((!out.is_empty()).then(|| out.split().freeze()));
        let body = parts.get(first..).unwrap_or_default();
        let size: usize = body.iter().map(Bytes::len).sum();
        let len = u32::try_from(size).unwrap_or(u32::MAX);
        out.put_slice(FRAME_MAGIC);
        out.put_u32_le(len);
        out.put_u32_le(body.iter().fold(self.crc(offset, len, &[]), |crc, part| crc32c(crc, part)));
        parts.insert(first, out.freeze());
        FRAME_HEADER_BYTES + size
    }

    /// Decodes the frame at `offset` of this segment's `bytes`. Returns its length including the header, and its body.
    fn frame(&self, bytes: &Bytes, offset: usize) -> Option<(usize, Body)> {
        let mut reader = Reader::new(bytes.slice(offset.min(bytes.len())..));
        if reader.bytes(FRAME_MAGIC.len())? != FRAME_MAGIC.as_slice() {
            return None;
        }
        let (len, crc) = (reader.u32()?, reader.u32()?);
        let size = usize::try_from(len).ok().filter(|size| *size <= BODY_BYTES_MAX)?;
        let body = reader.bytes(size)?;
        if self.crc(offset as u64, len, &body) != crc {
            return None;
        }
        Some((FRAME_HEADER_BYTES + size, read_body(body)?))
    }
}

/// What a frame holds.
struct Body {
    durable: RecordId,
    record: Record,
}

fn put_body_head(out: &mut BytesMut, durable: RecordId, record: &Record) {
    out.put_u64_le(record.id.0);
    out.put_u64_le(durable.0);
    let flag = |on: bool, bit: u8| if on { bit } else { 0 };
    let (hard, snapshot) = (flag(record.hard.is_some(), HARD), flag(record.snapshot.is_some(), SNAPSHOT));
    out.put_u8(hard | snapshot | flag(record.checkpoint, CHECKPOINT) | flag(record.sync, SYNC));
    if let Some(hard) = &record.hard {
        out.put_u64_le(hard.term);
        out.put_u64_le(hard.vote.unwrap_or_default().0);
        out.put_u64_le(hard.commit);
    }
    if let Some(meta) = &record.snapshot {
        put_meta(out, meta);
    }
    out.put_u64_le(record.entries.first().map_or(0, |entry| entry.index));
}

fn read_body(bytes: Bytes) -> Option<Body> {
    let mut reader = Reader::new(bytes);
    let (id, durable) = (RecordId(reader.u64()?), RecordId(reader.u64()?));
    let flags = reader.u8()?;
    if flags & !(HARD | SNAPSHOT | CHECKPOINT | SYNC) != 0 {
        return None;
    }
    let hard = if flags & HARD != 0 {
        let (term, vote, commit) = (reader.u64()?, reader.u64()?, reader.u64()?);
        Some(HardState { term, vote: Some(NodeId(vote)).filter(|node| node.0 != 0), commit })
    } else {
        None
    };
    let snapshot = if flags & SNAPSHOT != 0 { Some(Box::new(reader.meta()?)) } else { None };
    let first = reader.u64()?;
    let entries = reader.entries(first)?;
    let record = Record { id, sync: flags & SYNC != 0, hard, snapshot, entries, checkpoint: flags & CHECKPOINT != 0 };
    reader.end(Body { durable, record })
}

/// The state that recovery found on disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recovered {
    /// The initial state for [`Raft::new`](crate::Raft::new). It is durable once the log is truncated as `end`
    /// describes.
    pub boot: Boot,
    /// The header of the newest segment.
    pub segment: Segment,
    /// The position of the segment to append to, in the list that was passed to [`recover`].
    pub at: usize,
    /// The offset at which that segment's records end. Before anything is appended, the segment must be durably
    /// truncated to this length, and later segments must be deleted.
    pub end: u64,
    /// The number of bytes after `end`: torn records and preallocated space.
    pub cut_bytes: u64,
}

/// Why a node cannot recover from its disk. It can be wiped and rejoin with a new incarnation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecoverError {
    /// There are no segments.
    Empty,
    /// A segment that is not the last has no header.
    Header,
    /// A segment has an unsupported format version.
    Version {
        /// The segment's version.
        version: u16,
    },
    /// A segment belongs to a different node, cluster or incarnation than the first, or the segment before it is
    /// missing.
    Foreign {
        /// The position of the segment.
        at: usize,
    },
    /// A record that was durable is unreadable.
    Corrupt {
        /// The position of the segment.
        at: usize,
        /// The offset of the frame, in bytes.
        offset: u64,
        /// The number of the record.
        record: RecordId,
    },
    /// A record contradicts those before it.
    Inconsistent {
        /// The number of the record.
        record: RecordId,
    },
}

impl fmt::Display for RecoverError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RecoverError::Empty => f.write_str("there are no segments"),
            RecoverError::Header => f.write_str("a segment has no header"),
            RecoverError::Version { version } => {
                write!(f, "a segment has format version {version}, but this build reads up to {MARKED_VERSION}")
            }
            RecoverError::Foreign { at } => write!(f, "segment {at} does not belong to this log"),
            RecoverError::Corrupt { at, offset, record } => {
                write!(f, "durable record {} is unreadable (segment {at}, offset {offset})", record.0)
            }
            RecoverError::Inconsistent { record } => write!(f, "record {} contradicts those before it", record.0),
        }
    }
}

impl core::error::Error for RecoverError {}

/// Recovers a log from the full contents of its segments, oldest first. `durable` is a record that is known from
/// another source to have been durable, or 0. It detects corruption at the very end of the log, where no later record
/// can.
///
/// A last segment without a valid header is skipped, because a crash interrupted its creation.
///
/// # Errors
/// The log is unusable, and the node must not continue with it.
pub fn recover(segments: &[Bytes], durable: RecordId) -> Result<Recovered, RecoverError> {
    let headers = headers(segments)?;
    let (mut boot, mut end, mut broken) = (Boot::empty(), (0, SEGMENT_HEADER_BYTES), None);
    for (at, (segment, bytes)) in headers.iter().zip(segments).enumerate() {
        let mut offset = SEGMENT_HEADER_BYTES;
        while let Some((len, Body { record, .. })) = segment.frame(bytes, offset) {
            // The first record of a log may have any id, because it is a checkpoint of those before it. A later
            // checkpoint may skip ids too: it supersedes all records up to its id, even those that a crash lost from
            // the previous segment.
            let again = record.checkpoint && record.id >= boot.record;
            let follows = record.id.0 == boot.record.0.wrapping_add(1) || boot.record == RecordId(0) || again;
            if !follows {
                return Err(RecoverError::Inconsistent { record: record.id });
            }
            replay(&mut boot, record)?;
            offset += len;
            end = (at, offset);
        }
        broken = (offset < bytes.len()).then_some((at, offset));
        // A segment that starts with a checkpoint does not depend on earlier segments, even if they are torn.
        let next = headers.get(at + 1).zip(segments.get(at + 1));
        let first_frame = next.and_then(|(segment, bytes)| segment.frame(bytes, SEGMENT_HEADER_BYTES));
        let superseded = first_frame.is_some_and(|(_, body)| body.record.checkpoint && body.record.id >= boot.record);
        if broken.is_some() && !superseded {
            break;
        }
    }
    let next = RecordId(boot.record.0 + 1);
    let (at, offset) = broken.unwrap_or(end);
    let reported =
        broken.map_or(RecordId(0), |(at, offset)| latest_reported_durable(&headers, segments, at, offset + 1));
    if reported.max(durable) >= next {
        return Err(RecoverError::Corrupt { at, offset: offset as u64, record: next });
    }
    let (at, end) = end;
    let kept = segments.get(at).map_or(0, |bytes| bytes.len().saturating_sub(end));
    let later: usize = segments.iter().skip(at + 1).map(Bytes::len).sum();
    let segment = headers.get(at).copied().unwrap_or_default();
    Ok(Recovered { boot, segment, at, end: end as u64, cut_bytes: (kept + later) as u64 })
}

fn headers(segments: &[Bytes]) -> Result<Vec<Segment>, RecoverError> {
    let mut headers: Vec<Segment> = Vec::with_capacity(segments.len());
    for (at, bytes) in segments.iter().enumerate() {
        let header = match Segment::decode(bytes) {
            Err(RecoverError::Header) if at > 0 && at + 1 == segments.len() => break,
            header => header?,
        };
        if let Some(before) = headers.last() {
            let next = Segment {
                number: before.number.wrapping_add(1),
                salt: header.salt,
                is_marked: header.is_marked,
                ..*before
            };
            if header != next {
                return Err(RecoverError::Foreign { at });
            }
        }
        headers.push(header);
    }
    if headers.is_empty() { Err(RecoverError::Empty) } else { Ok(headers) }
}

/// Returns the latest record that any valid frame after the unreadable one reports as durable.
fn latest_reported_durable(headers: &[Segment], segments: &[Bytes], broken_at: usize, from: usize) -> RecordId {
    let mut reported = RecordId(0);
    for (at, (segment, bytes)) in headers.iter().zip(segments).enumerate().skip(broken_at) {
        let mut offset = if at == broken_at { from } else { SEGMENT_HEADER_BYTES };
        while let Some(found) =
            bytes.get(offset..).and_then(|rest| rest.windows(4).position(|four| four == FRAME_MAGIC))
        {
            offset += found;
            match segment.frame(bytes, offset) {
                Some((len, body)) => {
                    reported = reported.max(body.durable);
                    offset += len;
                }
                None => offset += 1,
            }
        }
    }
    reported
}

/// Applies a record to the state recovered so far.
fn replay(boot: &mut Boot, record: Record) -> Result<(), RecoverError> {
    let inconsistent = RecoverError::Inconsistent { record: record.id };
    // No log reaches these numbers, and counting on from them could overflow.
    if record.id.0 >= NUMBER_MAX || record.snapshot.as_ref().is_some_and(|meta| meta.index >= NUMBER_MAX) {
        return Err(inconsistent);
    }
    boot.record = record.id;
    if let Some(hard) = record.hard {
        boot.hard = hard;
    }
    if let Some(meta) = record.snapshot {
        boot.entries.clear();
        boot.snapshot = *meta;
    }
    if let Some(first) = record.entries.first() {
        let base = boot.snapshot.index;
        let keep = first.index.checked_sub(base + 1).and_then(|keep| usize::try_from(keep).ok());
        let keep = keep.filter(|keep| *keep <= boot.entries.len()).ok_or(inconsistent)?;
        boot.entries.truncate(keep);
        boot.entries.extend(record.entries.iter().cloned());
    }
    Ok(())
}
