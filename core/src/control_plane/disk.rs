//! The data directory: the node's identity, its log segments and its latest snapshot, and how a node restarts from
//! them.
//!
//! Writes are stored in order. After a crash, each write is either complete or absent, except for a torn tail of the
//! log, which [`wrs_raft::record`] distinguishes from corruption. So a segment starts with all the state it needs from
//! earlier segments, a snapshot is stored before the log refers to it, and obsolete files are removed last.
//!
//! Invariant: a node that has lost its votes or acknowledged entries never continues under the same identity.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Display;

use bytes::{BufMut, Bytes, BytesMut};
use wrs_raft::record::{self, RecoverError, SEGMENT_HEADER_BYTES, Segment};
use wrs_raft::snapshot::SnapshotId;
use wrs_raft::{Boot, ClusterId, Incarnation, Input, Record, RecordId, SnapshotMeta};

use super::convert::raft_id;
use super::snapshot::SEAL_BYTES;
use super::{Cluster, Directive, StartError, VERSION, draw, id_length, label, snapshot};
use crate::base::id::NodeId;
use crate::base::random::Random;
use crate::base::time::Time;
use crate::effect::{FileName, Store};
use crate::record::fields::Reader;

const IDENTITY_MAGIC: u64 = u64::from_le_bytes(*b"wrsnode1");
const SNAPSHOT_MAGIC: u64 = u64::from_le_bytes(*b"wrssnap1");

/// Release 0.11 takes a snapshot with a higher label than this for damage, and suggests an empty directory. It does recognize a newer
/// segment, which it reads first. So the segments that may refer to such a snapshot are [`Segment::is_marked`].
const UNMARKED_VERSION_MAX: u8 = 13;

/// The node's identity, which lasts as long as its data directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Identity {
    pub(super) node: NodeId,
    pub(super) incarnation: u64,
    /// The cluster that the log belongs to, or 0 for none.
    pub(super) cluster: u64,
    /// The segment at which the log must start if it has no snapshot. 0 means that it must have a snapshot.
    pub(super) first: u64,
}

/// The CRC-32C of `bytes`.
fn checksum(bytes: &[u8]) -> u32 {
    SnapshotId::of(0, 0, bytes).checksum
}

/// Prefixes `bytes` with a magic number and a checksum.
fn seal(magic: u64, bytes: &[u8]) -> Bytes {
    let mut out = BytesMut::with_capacity(SEAL_BYTES + bytes.len());
    out.put_bytes(0, SEAL_BYTES);
    out.put_slice(bytes);
    seal_in_place(magic, out)
}

/// Like [`seal`], for a buffer that starts with room for the prefix.
fn seal_in_place(magic: u64, mut buffer: BytesMut) -> Bytes {
    if let Some((mut prefix, bytes)) = buffer.split_at_mut_checked(SEAL_BYTES) {
        prefix.put_u64_le(magic);
        prefix.put_u32_le(checksum(bytes));
    }
    buffer.freeze()
}

/// Verifies and strips the prefix that [`seal`] added. Returns `None` if the bytes are corrupt or incomplete.
fn unseal(magic: u64, bytes: &Bytes) -> Option<Bytes> {
    let mut reader = Reader::new(bytes.clone());
    let (found, sum) = (reader.u64()?, reader.u32()?);
    let rest = bytes.slice(SEAL_BYTES..);
    (found == magic && checksum(&rest) == sum).then_some(rest)
}

impl Identity {
    fn encode(self) -> Bytes {
        let mut out = BytesMut::new();
        for number in [self.node.0, self.incarnation, self.cluster, self.first] {
            out.put_u64_le(number);
        }
        seal(IDENTITY_MAGIC, &out)
    }

    fn decode(bytes: &Bytes) -> Option<Identity> {
        let mut reader = Reader::new(unseal(IDENTITY_MAGIC, bytes)?);
        let (node, incarnation) = (reader.node()?, reader.u64()?);
        let identity = Identity { node, incarnation, cluster: reader.u64()?, first: reader.u64()? };
        reader.end(identity)
    }
}

/// A write that triggers an action once it is durable.
#[derive(Debug)]
enum PendingWrite {
    /// A record of the log.
    Record(RecordId),
    /// A snapshot that this node has made.
    Snapshot(Box<SnapshotMeta>, Bytes),
    /// The checkpoint at the start of a segment, which makes earlier segments obsolete.
    Checkpoint,
    /// An empty write after the removal of the obsolete files, for which an erasure waits.
    Removal,
}

/// The in-memory state of the data directory.
#[derive(Debug, Default)]
pub(super) struct Disk {
    segment: Segment,
    /// The length of the newest segment so far, in bytes.
    offset: u64,
    /// The segments and snapshots that exist.
    segments: Vec<u64>,
    snapshots: Vec<u64>,
    durable: RecordId,
    last: u64,
    waiting: VecDeque<(u64, PendingWrite)>,
    /// When the disk last responded, or when the oldest pending write was issued if that is later.
    last_response: Time,
    /// Whether to rotate to a new segment.
    should_rotate: bool,
    /// The oldest segment and snapshot that are still needed once the newest segment is durable. Older files are
    /// removed then.
    keep: (u64, u64),
}

impl Disk {
    fn wait(&mut self, now: Time, write: PendingWrite) -> u64 {
        if self.waiting.is_empty() {
            self.last_response = now;
        }
        self.last += 1;
        self.waiting.push_back((self.last, write));
        self.last
    }

    /// Whether the files that a snapshot has made obsolete have yet to be removed.
    pub(super) fn is_replacing_files(&self) -> bool {
        self.should_rotate
            || self.waiting.iter().any(|(_, write)| matches!(write, PendingWrite::Checkpoint | PendingWrite::Removal))
    }

    /// Records that the disk has responded.
    pub(super) fn record_response(&mut self, now: Time) {
        self.last_response = now;
    }

    /// Returns since when the disk has not responded to pending writes, or `None` if there are none.
    pub(super) fn silent_since(&self) -> Option<Time> {
        (!self.waiting.is_empty()).then_some(self.last_response)
    }
}

/// The state that was loaded from a data directory.
#[derive(Debug)]
pub(super) struct Loaded {
    pub(super) identity: Identity,
    disk: Disk,
    /// The log and its initial snapshot, decoded and raw. `None` if the node was in no cluster.
    log: Option<(Boot, Option<snapshot::Decoded>, Bytes)>,
    /// The cleanup operations to run first.
    stores: Vec<Store>,
}

/// Advice for an operator whose data directory is unusable.
pub(super) const REMEDY: &str = "start with an empty directory (a cluster member then rejoins and gets its data from the other \
                     nodes; a single node starts without channels)";

fn unusable(why: impl ToString) -> StartError {
    StartError::Stored(format!("{}; restore a complete backup with `wrs restore`, or {REMEDY}", why.to_string()))
}

/// Unlike [`unusable`], this must not suggest anything that would discard the directory.
fn too_new(why: impl Display) -> StartError {
    StartError::Stored(format!("the data directory needs a newer version of wrs: {why}; run the version that wrote it"))
}

fn log_error(error: RecoverError) -> StartError {
    match error {
        RecoverError::Version { .. } => too_new(error),
        _ => unusable(format!("cannot read the log: {error}")),
    }
}

/// Loads a data directory from the contents of its files.
pub(super) fn read(files: Vec<(FileName, Bytes)>, random: &mut Random) -> Result<Loaded, StartError> {
    let files: BTreeMap<FileName, Bytes> = files.into_iter().collect();
    let named = |of: fn(&FileName) -> Option<u64>| files.keys().filter_map(of).collect::<Vec<u64>>();
    let segments = named(|file| if let FileName::Segment(number) = file { Some(*number) } else { None });
    let snapshots = named(|file| if let FileName::Snapshot(index) = file { Some(*index) } else { None });
    let mut disk = Disk { segments: segments.clone(), snapshots: snapshots.clone(), ..Disk::default() };
    let identity = match files.get(&FileName::Identity) {
        Some(bytes) => Identity::decode(bytes).ok_or_else(|| unusable("the file `node` is damaged"))?,
        None if segments.is_empty() && snapshots.is_empty() => {
            Identity { node: NodeId(draw(random)), incarnation: draw(random), cluster: 0, first: 0 }
        }
        None => return Err(unusable("there is a log, but its identity file `node` is missing")),
    };
    if identity.cluster == 0 {
        let mut stores: Vec<Store> =
            vec![Store::Replace { file: FileName::Identity, bytes: identity.encode(), record: None }];
        // Remove the files that a crash left behind while the node was entering or leaving a cluster.
        stores.extend(files.into_keys().filter(|file| *file != FileName::Identity).map(|file| Store::Remove { file }));
        disk.segment.number = segments.last().copied().unwrap_or(0);
        disk.segments = Vec::new();
        disk.snapshots = Vec::new();
        return Ok(Loaded { identity, disk, log: None, stores });
    }
    recover(identity, disk, &files)
}

fn recover(identity: Identity, mut disk: Disk, files: &BTreeMap<FileName, Bytes>) -> Result<Loaded, StartError> {
    let mut stores = Vec::new();
    let of = |number: &u64| files.get(&FileName::Segment(*number)).cloned();
    // Segments with another cluster id are left over from before a recovery.
    let is_foreign = |number: &u64| {
        let header = of(number).and_then(|bytes| Segment::decode(&bytes).ok());
        header.is_some_and(|header| header.cluster.0 != identity.cluster)
    };
    while let Some(number) = disk.segments.first().copied().filter(is_foreign) {
        disk.segments.remove(0);
        stores.push(Store::Remove { file: FileName::Segment(number) });
    }
    let bytes: Vec<Bytes> = disk.segments.iter().filter_map(of).collect();
    let recovered = record::recover(&bytes, RecordId(0)).map_err(log_error)?;
    let begins = disk.segments.first().copied().unwrap_or_default();
    if recovered.boot.snapshot.index == 0 && begins != identity.first {
        return Err(unusable("cannot read the log: its first segment is missing or damaged"));
    }
    let Segment { cluster, node, incarnation, .. } = recovered.segment;
    if (cluster.0, node.0, incarnation.0) != (identity.cluster, identity.node.0, identity.incarnation) {
        return Err(unusable("the log and the identity file `node` belong to different nodes"));
    }
    let at = disk.segments.get(recovered.at).copied().unwrap_or_default();
    if recovered.cut_bytes > 0 {
        stores.push(Store::Truncate { file: FileName::Segment(at), length: recovered.end });
    }
    for later in disk.segments.split_off((recovered.at + 1).min(disk.segments.len())) {
        stores.push(Store::Remove { file: FileName::Segment(later) });
    }
    let index = recovered.boot.snapshot.index;
    let mut decoded = None;
    let mut raw = Bytes::new();
    if let Some(sealed) = files.get(&FileName::Snapshot(index)) {
        raw = unseal(SNAPSHOT_MAGIC, sealed).ok_or_else(|| unusable(format!("snapshot {index} is damaged")))?;
        if let Some(label) = label::if_newer(&raw) {
            return Err(too_new(format!(
                "snapshot {index} has format {label}, and this version reads up to {VERSION}"
            )));
        }
        decoded = Some(snapshot::read(&raw).ok_or_else(|| unusable(format!("snapshot {index} cannot be read")))?);
    } else if index > 1 {
        return Err(unusable(format!("snapshot {index}, which the log depends on, is missing")));
    }
    disk.snapshots.retain(|other| {
        if *other != index {
            stores.push(Store::Remove { file: FileName::Snapshot(*other) });
        }
        *other == index
    });
    disk.segment = recovered.segment;
    disk.offset = recovered.end;
    disk.durable = recovered.boot.record;
    Ok(Loaded { identity, disk, log: Some((recovered.boot, decoded, raw)), stores })
}

/// Reads the log and its snapshot from the files of a data directory, for a restore.
pub(super) fn read_log(
    files: Vec<(FileName, Bytes)>,
    random: &mut Random,
) -> Result<(Boot, Option<snapshot::Decoded>), String> {
    match read(files, random).map(|loaded| loaded.log) {
        Ok(Some((boot, decoded, _))) => Ok((boot, decoded)),
        Ok(None) => Err("it is not the data directory of a cluster member".to_owned()),
        // The advice after the cause is for a node that starts.
        Err(StartError::Stored(why)) => Err(why.split("; restore").next().unwrap_or_default().to_owned()),
        Err(error) => Err(error.to_string()),
    }
}

/// The files of a new cluster that starts from `snapshot`, and whose only voter is `node`. The identity comes last.
pub(super) fn new_cluster_files(snapshot: &[u8], node: NodeId, random: &mut Random) -> Vec<(FileName, Bytes)> {
    // The index 1 stands for the empty state.
    const INDEX: u64 = 2;
    let identity = Identity { node, incarnation: draw(random), cluster: draw(random), first: 0 };
    let segment = Segment {
        cluster: ClusterId(identity.cluster),
        node: raft_id(node),
        incarnation: Incarnation(identity.incarnation),
        number: 1,
        salt: random.bits(),
        is_marked: snapshot.first().is_some_and(|label| *label > UNMARKED_VERSION_MAX),
    };
    let Boot { hard, snapshot: meta, .. } = Boot::found([raft_id(node)]);
    let record = Record {
        id: RecordId(0),
        sync: true,
        hard: Some(wrs_raft::HardState { commit: INDEX, ..hard }),
        snapshot: Some(Box::new(SnapshotMeta { index: INDEX, ..meta })),
        entries: Default::default(),
        checkpoint: true,
    };
    let mut log = BytesMut::from(&segment.encode()[..]);
    segment.encode_record(SEGMENT_HEADER_BYTES as u64, RecordId(0), &record, &mut log);
    vec![
        (FileName::Segment(segment.number), log.freeze()),
        (FileName::Snapshot(INDEX), seal(SNAPSHOT_MAGIC, snapshot)),
        (FileName::Identity, identity.encode()),
    ]
}

impl Cluster {
    /// Starts from the loaded data directory. Returns false if it has no log, so that the node is in no cluster yet.
    pub(super) fn start_from_disk(&mut self, loaded: Loaded) -> Result<bool, StartError> {
        let Loaded { identity, disk, log, stores } = loaded;
        self.me.node = identity.node;
        self.me.incarnation = identity.incarnation;
        self.output.extend(stores.into_iter().map(Directive::Store));
        self.disk = Some(disk);
        let Some((boot, decoded, raw)) = log else { return Ok(false) };
        id_length::check(&boot, decoded.as_ref(), self.config.id_length)?;
        let index = boot.snapshot.index;
        let alone = boot.snapshot.conf.voters == [raft_id(identity.node)];
        if let Some(decoded) = decoded {
            self.snapshots.keep(index, raw);
            self.restore(index, decoded);
        }
        self.enter_raft(identity.cluster, boot)?;
        if alone {
            self.step(Input::Campaign);
        }
        Ok(true)
    }

    fn store(&mut self, store: Store) {
        self.output.push_back(Directive::Store(store));
    }

    /// Creates the log for a cluster that this node is entering.
    pub(super) fn begin_log(&mut self, cluster: u64) {
        let node = self.me.node;
        let incarnation = self.me.incarnation;
        // Any existing segments belong to the cluster from which this one is being recovered.
        let old = self.disk.as_mut().map(|disk| std::mem::take(&mut disk.segments)).unwrap_or_default();
        if let Some(disk) = &mut self.disk {
            // Pending writes of the old log must not be acknowledged in the new one.
            disk.waiting.clear();
            disk.durable = RecordId(0);
            disk.should_rotate = false;
        }
        self.snapshots.storing = false;
        self.begin_segment(cluster);
        let checkpoint = self.group.as_ref().and_then(|group| group.raft.checkpoint());
        let began = checkpoint.is_some();
        if let Some(record) = checkpoint {
            self.append_record(&record, None);
        }
        if self.disk.is_some() {
            let first = if began { 0 } else { self.disk.as_ref().map_or(0, |disk| disk.segment.number) };
            let bytes = Identity { node, incarnation, cluster, first }.encode();
            self.store(Store::Replace { file: FileName::Identity, bytes, record: None });
        }
        for number in old {
            self.store(Store::Remove { file: FileName::Segment(number) });
        }
    }

    /// Deletes the log and the snapshots, and stores this node's new identity.
    pub(super) fn end_log(&mut self) {
        let node = self.me.node;
        let incarnation = self.me.incarnation;
        let Some(disk) = &mut self.disk else { return };
        disk.waiting.clear();
        disk.durable = RecordId(0);
        disk.should_rotate = false;
        let segments = std::mem::take(&mut disk.segments).into_iter().map(FileName::Segment);
        let snapshots = std::mem::take(&mut disk.snapshots).into_iter().map(FileName::Snapshot);
        let files: Vec<FileName> = segments.chain(snapshots).collect();
        let bytes = Identity { node, incarnation, cluster: 0, first: 0 }.encode();
        self.store(Store::Replace { file: FileName::Identity, bytes, record: None });
        for file in files {
            self.store(Store::Remove { file });
        }
    }

    fn begin_segment(&mut self, cluster: u64) {
        let (node, incarnation, salt) = (self.me.node, self.me.incarnation, self.random.bits());
        let Some(disk) = &mut self.disk else { return };
        disk.segment = Segment {
            cluster: ClusterId(cluster),
            node: raft_id(node),
            incarnation: Incarnation(incarnation),
            number: disk.segment.number + 1,
            salt,
            is_marked: self.log_version > UNMARKED_VERSION_MAX,
        };
        disk.offset = SEGMENT_HEADER_BYTES as u64;
        disk.segments.push(disk.segment.number);
        let (number, bytes) = (disk.segment.number, disk.segment.encode());
        self.store(Store::Append { file: FileName::Segment(number), bytes, record: None });
    }

    fn append_record(&mut self, record: &Record, write: Option<PendingWrite>) {
        let now = self.now;
        let Some(disk) = &mut self.disk else { return };
        let mut bytes = BytesMut::new();
        disk.segment.encode_record(disk.offset, disk.durable, record, &mut bytes);
        disk.offset += bytes.len() as u64;
        let number = write.map(|write| disk.wait(now, write));
        let file = FileName::Segment(disk.segment.number);
        self.store(Store::Append { file, bytes: bytes.freeze(), record: number });
    }

    /// Stores a record that Raft wants to be durable.
    pub(super) fn persist_record(&mut self, record: &Record, snapshot: Option<Bytes>) {
        if let (Some(meta), Some(bytes), Some(disk)) = (&record.snapshot, snapshot, &mut self.disk) {
            let file = FileName::Snapshot(meta.index);
            disk.snapshots.push(meta.index);
            // The snapshot supersedes the earlier segments. They can be removed once the next segment has started.
            disk.should_rotate = true;
            self.store(Store::Replace { file, bytes: seal(SNAPSHOT_MAGIC, &bytes), record: None });
        }
        let write = record.sync.then_some(PendingWrite::Record(record.id));
        self.append_record(record, write);
    }

    /// Stores a snapshot that this node has created. Raft learns of it once it is durable.
    pub(super) fn persist_snapshot(&mut self, meta: Box<SnapshotMeta>, buffer: BytesMut) {
        let now = self.now;
        let Some(disk) = &mut self.disk else { return };
        let file = FileName::Snapshot(meta.index);
        if !disk.snapshots.contains(&meta.index) {
            disk.snapshots.push(meta.index);
        }
        let sealed = seal_in_place(SNAPSHOT_MAGIC, buffer);
        let number = disk.wait(now, PendingWrite::Snapshot(meta, sealed.slice(SEAL_BYTES..)));
        self.store(Store::Replace { file, bytes: sealed, record: Some(number) });
    }

    /// Records that all writes up to this record number are durable.
    pub(crate) fn persisted(&mut self, now: Time, record: u64) {
        self.advance(now);
        self.disk_responded();
        while let Some((_, write)) =
            self.disk.as_mut().and_then(|disk| disk.waiting.pop_front_if(|(number, _)| *number <= record))
        {
            match write {
                PendingWrite::Record(record) => {
                    if let Some(disk) = &mut self.disk {
                        disk.durable = record;
                    }
                    self.step(Input::Persisted { record });
                }
                PendingWrite::Snapshot(meta, bytes) => {
                    self.snapshots.storing = false;
                    let index = meta.index;
                    // Raft ignores this if a newer snapshot has arrived from the leader in the meantime.
                    let is_newest = self.step(Input::SnapshotTaken { meta });
                    if is_newest {
                        self.snapshots.keep(index, bytes);
                    }
                    let erases = self.erasure.on_snapshot_stored();
                    if let Some(disk) = &mut self.disk {
                        disk.should_rotate |= is_newest || erases;
                    }
                }
                PendingWrite::Checkpoint => self.remove_old_files(),
                PendingWrite::Removal => self.on_old_files_removed(),
            }
        }
    }

    /// Handles a fatal failure of the data directory. No later write is treated as durable.
    pub(crate) fn persist_failed(&mut self, now: Time, why: &str) {
        self.advance(now);
        let record = self.disk.as_ref().map_or(RecordId(0), |disk| disk.durable);
        self.step(Input::PersistFailed { record });
        self.fail(format!("the data directory failed: {why}"));
    }

    /// Rotates to a new segment if a snapshot has made the old ones obsolete. Call it right after all of Raft's pending
    /// writes have been taken.
    pub(super) fn rotate_segment(&mut self) {
        if !self.disk.as_ref().is_some_and(|disk| disk.should_rotate) || self.failed.is_some() {
            return;
        }
        let (Some(group), Some(cluster)) = (&self.group, self.me.cluster) else { return };
        let Some(record) = group.raft.checkpoint() else { return };
        let index = group.raft.snapshot().index;
        if let Some(disk) = &mut self.disk {
            disk.should_rotate = false;
        }
        self.begin_segment(cluster);
        if let Some(disk) = &mut self.disk {
            disk.keep = (disk.segment.number, index);
        }
        self.append_record(&record, Some(PendingWrite::Checkpoint));
    }

    fn remove_old_files(&mut self) {
        let Some(disk) = &mut self.disk else { return };
        let (segment, snapshot) = disk.keep;
        let old_segments: Vec<u64> = disk.segments.extract_if(.., |number| *number < segment).collect();
        // Keep newer snapshots, which may still be being written.
        let old_snapshots: Vec<u64> = disk.snapshots.extract_if(.., |index| *index < snapshot).collect();
        let is_last = self.erasure.awaits_removal() && !disk.is_replacing_files();
        let record = is_last.then(|| disk.wait(self.now, PendingWrite::Removal));
        let newest = FileName::Segment(disk.segment.number);

        let segments = old_segments.into_iter().map(FileName::Segment);
        for file in segments.chain(old_snapshots.into_iter().map(FileName::Snapshot)) {
            self.store(Store::Remove { file });
        }
        if record.is_some() {
            self.store(Store::Append { file: newest, bytes: Bytes::new(), record });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_identity_round_trips_and_detects_corruption() {
        let identity = Identity { node: NodeId(7), incarnation: 8, cluster: 9, first: 0 };
        let bytes = identity.encode();
        assert_eq!(Identity::decode(&bytes), Some(identity));
        for at in 0..bytes.len() {
            let mut damaged = bytes.to_vec();
            damaged[at] ^= 1;
            assert_eq!(Identity::decode(&damaged.into()), None);
            assert_eq!(Identity::decode(&bytes.slice(..at)), None);
        }
    }

    #[test]
    fn an_unusable_data_directory_reports_the_reason() {
        let mut random = Random::from_key([1; 32]);
        let log = (FileName::Segment(1), Bytes::from_static(b"x"));
        let why = |files: Vec<(FileName, Bytes)>, random: &mut Random| read(files, random).unwrap_err().to_string();
        let error = why(vec![log.clone()], &mut random);
        assert!(error.starts_with("WRS_DATA_DIR: there is a log, but its identity file `node`"), "{error}");
        let error = why(vec![(FileName::Identity, Bytes::from_static(b"x"))], &mut random);
        assert!(error.starts_with("WRS_DATA_DIR: the file `node` is damaged; restore a complete backup"), "{error}");
        let identity = Identity { node: NodeId(7), incarnation: 8, cluster: 9, first: 0 }.encode();
        let error = why(vec![(FileName::Identity, identity.clone()), log], &mut random);
        assert!(error.starts_with("WRS_DATA_DIR: cannot read the log: a segment has no header; restore"), "{error}");
        let error = why(vec![(FileName::Identity, identity)], &mut random);
        assert!(error.starts_with("WRS_DATA_DIR: cannot read the log: there are no segments; restore"), "{error}");
        assert!(error.contains("or start with an empty directory") && error.lines().count() == 1, "{error}");
        let newer = log_error(RecoverError::Version { version: 9 }).to_string();
        assert!(newer.ends_with("run the version that wrote it"), "{newer}");
    }
}
