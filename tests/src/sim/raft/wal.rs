//! A write-ahead log on the faulty disk, using the production record format and recovery code.
//!
//! It does everything that [`wrs_raft::record`] requires of a driver. It appends frames, periodically starts a new
//! segment with a checkpoint, deletes the old segment once that checkpoint is durable, and truncates the log after a
//! crash. At most two segments exist at a time.

use bytes::{Bytes, BytesMut};
use wrs_raft::record::{RecoverError, Recovered, SEGMENT_HEADER_BYTES, Segment, recover};
use wrs_raft::{ClusterId, Incarnation, NodeId, Record, RecordId};

use crate::sim::{Disk, FileId, SyncResult};

/// The number of records after which a segment is full.
const SEGMENT_RECORDS: u64 = 40;

/// The write-ahead log of one node.
#[derive(Clone, Debug, Default)]
pub(super) struct Wal {
    segment: Segment,
    end: u64,
    records: u64,
    newest: RecordId,
    /// The last durable record.
    pub(super) durable: RecordId,
    /// The previous segment, until it is deleted.
    old: Option<FileId>,
    /// The checkpoint that must be durable before the previous segment can be deleted.
    checkpoint: Option<RecordId>,
    /// Whether a deletion still waits for a directory sync.
    deleted: bool,
}

impl Wal {
    /// Creates the log on an empty disk. Its header is durable immediately.
    pub(super) fn create(disk: &mut Disk, node: u64, incarnation: u64) -> Wal {
        let segment = Segment {
            cluster: ClusterId(0),
            node: NodeId(node),
            incarnation: Incarnation(incarnation),
            number: 1,
            salt: node,
            is_marked: false,
        };
        let mut wal = Wal { segment, ..Wal::default() };
        wal.write_header(disk);
        wal.sync_now(disk);
        wal
    }

    /// Syncs all writes immediately and without faults. Used to set up a node.
    pub(super) fn sync_now(&mut self, disk: &mut Disk) {
        let rate = std::mem::replace(&mut disk.faults.fail_ppm, 0);
        self.sync_begin(disk);
        self.sync_end(disk, self.newest);
        disk.faults.fail_ppm = rate;
    }

    fn write_header(&mut self, disk: &mut Disk) {
        disk.append(self.segment.number, self.segment.encode().to_vec());
        disk.sync_directory();
        self.end = SEGMENT_HEADER_BYTES as u64;
        self.records = 0;
    }

    /// Appends a record.
    pub(super) fn append(&mut self, disk: &mut Disk, record: &Record) {
        let mut frame = BytesMut::new();
        self.segment.encode_record(self.end, self.durable, record, &mut frame);
        self.end += frame.len() as u64;
        self.records += 1;
        self.newest = record.id;
        disk.append(self.segment.number, frame.to_vec());
    }

    /// Whether a new segment should be started.
    pub(super) fn is_full(&self) -> bool {
        self.records >= SEGMENT_RECORDS && self.old.is_none() && !self.deleted
    }

    /// Starts a new segment whose first record is `checkpoint`.
    pub(super) fn begin_segment(&mut self, disk: &mut Disk, checkpoint: &Record, salt: u64) {
        self.old = Some(self.segment.number);
        self.segment = Segment { number: self.segment.number + 1, salt, ..self.segment };
        self.write_header(disk);
        self.append(disk, checkpoint);
        self.checkpoint = Some(checkpoint.id);
    }

    /// Starts a sync of all writes so far. Returns the last record that it covers.
    pub(super) fn sync_begin(&mut self, disk: &mut Disk) -> RecordId {
        if let Some(old) = self.old {
            disk.sync_begin(old);
        }
        disk.sync_begin(self.segment.number);
        self.newest
    }

    /// Completes a sync that covers the records up to `record`.
    pub(super) fn sync_end(&mut self, disk: &mut Disk, record: RecordId) -> SyncResult {
        if std::mem::take(&mut self.deleted) {
            disk.sync_directory();
        }
        if self.old.is_some_and(|old| disk.sync_end(old) == SyncResult::Failed)
            || disk.sync_end(self.segment.number) == SyncResult::Failed
        {
            return SyncResult::Failed;
        }
        self.durable = record;
        SyncResult::Durable
    }

    /// Deletes the previous segment if the completed sync `covered` the checkpoint that replaces it.
    pub(super) fn retire(&mut self, disk: &mut Disk, covered: bool) {
        if covered
            && self.checkpoint.take().is_some()
            && let Some(old) = self.old.take()
        {
            disk.remove(old);
            self.deleted = true;
        }
    }

    /// The number of the newest segment. A sync covers the checkpoint if this number has not changed since the sync
    /// began.
    pub(super) fn number(&self) -> u64 {
        self.segment.number
    }

    /// Recovers the log after a crash, and truncates the files to the recovered end.
    pub(super) fn recover(&mut self, disk: &mut Disk) -> Result<Recovered, RecoverError> {
        let files: Vec<FileId> = disk.files().collect();
        let segments: Vec<Bytes> = files.iter().map(|file| Bytes::from(disk.read(*file))).collect();
        let recovered = recover(&segments, self.durable)?;
        for (at, file) in files.iter().enumerate() {
            match at.cmp(&recovered.at) {
                std::cmp::Ordering::Less => {}
                std::cmp::Ordering::Equal => disk.truncate(*file, recovered.end as usize),
                std::cmp::Ordering::Greater => disk.remove(*file),
            }
        }
        disk.sync_directory();
        let old = files.get(..recovered.at).and_then(<[FileId]>::last).copied();
        *self = Wal {
            segment: recovered.segment,
            end: recovered.end,
            records: 0,
            newest: recovered.boot.record,
            durable: recovered.boot.record,
            old,
            // If there is a previous segment, this one starts with a checkpoint.
            checkpoint: old.map(|_| recovered.boot.record),
            deleted: false,
        };
        Ok(recovered)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::{Crash, DiskFaults, Random};
    use wrs_raft::{Entries, Entry, HardState, SnapshotMeta};

    fn record(index: u64) -> Record {
        let entry = Entry { term: 1, index, payload: vec![1; 100].into(), ..Entry::default() };
        let hard = HardState { term: 1, vote: None, commit: index - 1 };
        Record { id: RecordId(index), hard: Some(hard), entries: Entries::from(vec![entry]), ..Record::default() }
    }

    fn checkpoint(index: u64) -> Record {
        let meta = SnapshotMeta { index, term: 1, ..SnapshotMeta::default() };
        let hard = HardState { term: 1, vote: None, commit: index };
        let (hard, snapshot) = (Some(hard), Some(Box::new(meta)));
        Record { id: RecordId(index), hard, snapshot, checkpoint: true, ..Record::default() }
    }

    fn written(seed: u64) -> (Disk, Wal) {
        let mut disk = Disk::new(DiskFaults { torn_ppm: 100_000, ..DiskFaults::none(1) }, Random::new(seed));
        let mut wal = Wal::create(&mut disk, 1, 7);
        for index in 1..=200 {
            wal.append(&mut disk, &record(index));
            if wal.is_full() {
                wal.begin_segment(&mut disk, &checkpoint(index), index);
            }
            if index % 3 == 0 {
                let covered = wal.sync_begin(&mut disk);
                assert_eq!(wal.sync_end(&mut disk, covered), SyncResult::Durable);
                wal.retire(&mut disk, true);
            }
        }
        (disk, wal)
    }

    #[test]
    fn synced_records_are_recovered_without_gaps() {
        for seed in 0..300 {
            let (mut disk, mut wal) = written(seed);
            disk.crash(if seed % 2 == 0 { Crash::Sectors } else { Crash::Prefix });
            let recovered = wal.recover(&mut disk).unwrap();
            let last = recovered.boot.entries.last().map_or(recovered.boot.snapshot.index, |entry| entry.index);
            assert!((198..=200).contains(&last), "{last}");
            assert!(recovered.boot.snapshot.index > 100);
        }
    }

    #[test]
    fn corruption_of_durable_bytes_is_not_mistaken_for_a_torn_tail() {
        for seed in 0..200 {
            let (mut disk, mut wal) = written(seed);
            disk.crash(Crash::LoseAll);
            let file = disk.files().last().unwrap();
            disk.rot(file).unwrap();
            assert!(wal.recover(&mut disk).is_err(), "seed {seed}");
        }
    }
}
