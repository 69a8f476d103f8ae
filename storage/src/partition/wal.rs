//! The write-ahead log.
//!
//! Records are buffered, and each sync costs one write. A segment is either recycled or filled with zeros in advance, so that most
//! syncs update no file system metadata. Only the newest segment is needed to restart. Older ones let absent replicas catch up.

use std::collections::VecDeque;
use std::io::IoSlice;

use bytes::Bytes;
use wrs_raft::record::Segment;
use wrs_raft::{ClusterId, Incarnation, NodeId, Record, RecordId};

use super::checkpoint::Checkpoint;
use super::context::Context;
use super::disk::{Directory, File, OpenFile, classify};
use super::segment::SegmentId;
use crate::machine::StoreError;

/// The file that becomes the next segment.
const SPARE_FILE: &str = "log.spare";
fn log_error(error: std::io::Error) -> StoreError {
    classify("the log", &error)
}

/// The segment that is being written.
struct Writer {
    id: SegmentId,
    header: Segment,
    file: OpenFile,
    file_size: u64,
    /// Where the records after the checkpoint record start.
    start: u64,
    /// Where the buffer will be written.
    end: u64,
    /// The records that are not written yet. They share their payloads with Raft's log.
    buffer: Vec<Bytes>,
    buffered_bytes: u64,
}

impl Writer {
    fn create(cx: &mut Context<'_>, header: Segment, first: &Record) -> Result<Writer, StoreError> {
        let header = Segment { salt: cx.random.draw(), ..header };
        let (base, term) = first.snapshot.as_ref().map_or((0, 0), |meta| (meta.index, meta.term));
        let id = SegmentId { number: header.number, base, term };
        let has_spare = cx.directory.list()?.iter().any(|name| name == SPARE_FILE);
        let file = if has_spare { cx.directory.open(SPARE_FILE)? } else { cx.directory.create(SPARE_FILE)? };
        let mut buffer = vec![Bytes::copy_from_slice(&header.encode())];
        let header_bytes = header.encode().len() as u64;
        let start = header_bytes + header.encode_record_parts(header_bytes, RecordId(0), first, &mut buffer) as u64;
        let file_size = file.size().map_err(log_error)?;
        let mut writer = Writer { id, header, file, file_size, start, end: 0, buffer, buffered_bytes: start };
        writer.sync(cx)?;
        cx.directory.rename(SPARE_FILE, &id.name())?;
        cx.directory.sync()?;
        Ok(writer)
    }

    fn sync(&mut self, cx: &Context<'_>) -> Result<(), StoreError> {
        let end = self.end + self.buffered_bytes;
        let zeros = if end > self.file_size { vec![0; cx.sizes.preallocation as usize] } else { Vec::new() };
        let mut parts: Vec<_> = self
            .buffer
            .iter()
            .map(|part| &part[..])
            .chain([&zeros[..]])
            .filter(|part| !part.is_empty())
            .map(IoSlice::new)
            .collect();
        self.file.write_parts(self.end, &mut parts).and_then(|()| self.file.sync()).map_err(log_error)?;
        self.file_size = self.file_size.max(end + zeros.len() as u64);
        self.end = end;
        self.buffered_bytes = 0;
        self.buffer.clear();
        Ok(())
    }
}

pub(super) struct Wal {
    writer: Writer,
    /// The older segments with their sizes, oldest first and without gaps.
    retained: VecDeque<(SegmentId, u64)>,
    appended: RecordId,
    durable: RecordId,
    needs_sync: bool,
}

impl Wal {
    /// Starts a segment after the existing ones, so that nothing is ever appended after a torn write.
    pub(super) fn start(cx: &mut Context<'_>, owner: &Checkpoint, first: &Record) -> Result<Wal, StoreError> {
        let existing = SegmentId::list(cx.directory)?;
        let number = existing.last().map_or(1, |newest| newest.number + 1);
        let mut retained = VecDeque::new();
        for id in existing.into_iter().rev() {
            if id.number + retained.len() as u64 + 1 == number {
                retained.push_front((id, cx.directory.open(&id.name())?.size().map_err(log_error)?));
            } else {
                cx.directory.remove(&id.name())?;
            }
        }
        let header = Segment {
            cluster: ClusterId(owner.founding.group),
            node: NodeId(owner.node),
            incarnation: Incarnation(owner.incarnation),
            number,
            salt: 0,
            is_marked: false,
        };
        let writer = Writer::create(cx, header, first)?;
        Ok(Wal { writer, retained, appended: first.id, durable: first.id, needs_sync: false })
    }

    /// Deletes the files of the log, except for its `kept` newest segments.
    pub(super) fn remove_files(directory: &Directory, kept: usize) -> Result<(), StoreError> {
        directory.sync()?;
        for id in SegmentId::list(directory)?.into_iter().rev().skip(kept) {
            directory.remove(&id.name())?;
        }
        directory.remove(SPARE_FILE)?;
        directory.sync()
    }

    pub(super) fn append(&mut self, record: &Record) {
        let Writer { header, end, buffer, buffered_bytes, .. } = &mut self.writer;
        *buffered_bytes += header.encode_record_parts(*end + *buffered_bytes, self.durable, record, buffer) as u64;
        self.appended = record.id;
        self.needs_sync |= record.sync;
    }

    /// Whether anything waits for a buffered record.
    pub(super) fn needs_sync(&self) -> bool {
        self.needs_sync
    }

    pub(super) fn sync(&mut self, cx: &Context<'_>) -> Result<(), StoreError> {
        self.writer.sync(cx)?;
        self.durable = self.appended;
        self.needs_sync = false;
        Ok(())
    }

    pub(super) fn durable(&self) -> RecordId {
        self.durable
    }

    pub(super) fn is_segment_full(&self, cx: &Context<'_>) -> bool {
        self.segment_bytes() >= cx.segment_size()
    }

    /// The records that were synced to the newest segment after its first one.
    pub(super) fn segment_bytes(&self) -> u64 {
        self.writer.end - self.writer.start
    }

    /// Continues in a new segment. `first` supersedes all records so far, including the buffered ones.
    pub(super) fn rotate(&mut self, cx: &mut Context<'_>, first: &Record) -> Result<(), StoreError> {
        debug_assert!(first.checkpoint && first.id == self.appended && !self.needs_sync);
        let header = Segment { number: self.writer.id.number + 1, ..self.writer.header };
        let full = std::mem::replace(&mut self.writer, Writer::create(cx, header, first)?);
        self.retained.push_back((full.id, full.file_size));
        self.durable = first.id;
        Ok(())
    }

    /// Like [`Wal::rotate`], but the new segment is a new file, and all other files of the log are deleted.
    pub(super) fn replace_files(&mut self, cx: &mut Context<'_>, first: &Record) -> Result<(), StoreError> {
        Wal::remove_files(cx.directory, 1)?;
        self.rotate(cx, first)?;
        self.retained.clear();
        Wal::remove_files(cx.directory, 1)
    }

    pub(super) fn segment_number(&self) -> u64 {
        self.writer.id.number
    }

    pub(super) fn retained_bytes(&self) -> u64 {
        self.retained.iter().map(|(_, size)| size).sum()
    }

    /// The size of all its files, apart from the spare.
    pub(super) fn file_bytes(&self) -> u64 {
        self.writer.file_size + self.retained_bytes()
    }

    /// Drops the older segments that have no entry after `index`, and as many more as it takes to stay within `bytes_max`.
    pub(super) fn prune(&mut self, cx: &Context<'_>, index: u64, bytes_max: u64) -> Result<(), StoreError> {
        while let Some(&(oldest, size)) = self.retained.front() {
            let next = self.retained.get(1).map_or(self.writer.id, |(id, _)| *id);
            if next.base > index && self.retained_bytes() <= bytes_max {
                break;
            }
            self.retained.pop_front();
            let spare_max = cx.segment_size() + cx.sizes.preallocation;
            match cx.directory.rename(&oldest.name(), SPARE_FILE) {
                Ok(()) if cx.is_disk_low() && size > spare_max => {
                    // The segment's old name must not return after a power loss, with its end missing.
                    cx.directory.sync()?;
                    cx.directory.open(SPARE_FILE)?.set_size(spare_max).map_err(log_error)?;
                }
                // A missing segment is harmless here, because a restart does not need it.
                Ok(()) | Err(StoreError::Damaged(_)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// The segment with the entry after `index`, and the segment after that.
    pub(super) fn segment_after(&self, index: u64) -> Option<(SegmentId, Option<SegmentId>)> {
        let mut next = None;
        for id in self.retained.iter().map(|(id, _)| *id).chain([self.writer.id]).rev() {
            if id.base <= index {
                return Some((id, next));
            }
            next = Some(id);
        }
        None
    }
}
