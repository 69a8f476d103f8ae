//! A simulated disk. Unsynced writes can be lost or torn, syncs can be slow or fail, and synced bytes can be corrupted.
//!
//! It guarantees only what POSIX does. A write is visible immediately, and durable once a sync that began after it has
//! succeeded. Creating or removing a file is durable only after [`Disk::sync_directory`]. After a failed sync, it is
//! unknown which of its writes reached the disk, and a later sync does not retry them.
//!
//! The disk schedules no events. The caller begins a sync, waits for [`Disk::sync_delay`], and ends it.

use std::collections::BTreeMap;

use super::Random;

/// The number that identifies a file.
pub type FileId = u64;

/// The latency and fault rates of a disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskFaults {
    /// The size of a sector in bytes, which must be positive. A crash keeps, loses or tears each sector independently.
    pub sector_bytes: usize,
    /// The minimum duration of a sync, in nanoseconds.
    pub sync_min: u64,
    /// The mean of the exponentially distributed time that is added to `sync_min`.
    pub sync_mean: u64,
    /// The share of syncs that are slow, in parts per million.
    pub slow_ppm: u32,
    /// The maximum extra duration of a slow sync, in nanoseconds.
    pub slow_max: u64,
    /// Syncs that fail, in parts per million.
    pub fail_ppm: u32,
    /// Sectors that are torn in a crash rather than kept or lost, in parts per million.
    pub torn_ppm: u32,
}

impl DiskFaults {
    /// A disk whose syncs take `sync` nanoseconds and never fail. A crash can still lose unsynced writes.
    #[must_use]
    pub fn none(sync: u64) -> DiskFaults {
        DiskFaults {
            sector_bytes: 512,
            sync_min: sync,
            sync_mean: 0,
            slow_ppm: 0,
            slow_max: 0,
            fail_ppm: 0,
            torn_ppm: 0,
        }
    }
}

/// What a crash does to unsynced writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Crash {
    /// Nothing unsynced survives.
    LoseAll,
    /// All writes survive, as when only the process dies.
    KeepAll,
    /// The first writes survive, the next is cut at a random byte, and the rest are lost.
    Prefix,
    /// Each sector of each write is independently kept, lost or torn.
    Sectors,
}

/// The result of a sync.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SyncResult {
    /// Everything written before it began is durable.
    Durable,
    /// The writes that the sync covered may or may not be durable, and no later sync changes that.
    Failed,
}

#[derive(Clone, Debug)]
struct Write {
    offset: usize,
    bytes: Vec<u8>,
}

#[derive(Clone, Debug, Default)]
struct File {
    durable: Vec<u8>,
    pending: Vec<Write>,
    /// The number of writes in `pending` that the current sync covers.
    syncing: usize,
    len: usize,
    /// Whether its directory entry is durable.
    linked: bool,
    /// Whether it was removed, and the removal is not durable.
    removed: bool,
}

impl File {
    fn lay(durable: &mut Vec<u8>, offset: usize, bytes: &[u8]) {
        let end = offset + bytes.len();
        if durable.len() < end {
            durable.resize(end, 0);
        }
        durable[offset..end].copy_from_slice(bytes);
    }

    fn settle(&mut self, count: usize) {
        for write in self.pending.drain(..count) {
            File::lay(&mut self.durable, write.offset, &write.bytes);
        }
        self.syncing = 0;
    }
}

/// The disk of one node.
#[derive(Clone, Debug)]
pub struct Disk {
    files: BTreeMap<FileId, File>,
    /// The fault rates, which may be changed at any time.
    pub faults: DiskFaults,
    random: Random,
}

impl Disk {
    /// An empty disk.
    #[must_use]
    pub fn new(faults: DiskFaults, random: Random) -> Disk {
        Disk { files: BTreeMap::new(), faults, random }
    }

    /// The ids of the existing files, in ascending order.
    pub fn files(&self) -> impl Iterator<Item = FileId> + '_ {
        self.files.iter().filter(|(_, file)| !file.removed).map(|(id, _)| *id)
    }

    /// A file's length in bytes, including unsynced writes, or 0 if the file is unknown.
    #[must_use]
    pub fn len(&self, file: FileId) -> usize {
        self.files.get(&file).map_or(0, |file| file.len)
    }

    /// Whether the disk holds no file.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.files.is_empty()
    }

    /// Appends `bytes`, and creates the file if necessary.
    pub fn append(&mut self, file: FileId, bytes: Vec<u8>) {
        let file = self.files.entry(file).or_default();
        let offset = file.len;
        file.len += bytes.len();
        file.pending.push(Write { offset, bytes });
    }

    /// Writes `bytes` at `offset`, and creates the file if necessary.
    pub fn write(&mut self, file: FileId, offset: usize, bytes: Vec<u8>) {
        let file = self.files.entry(file).or_default();
        file.len = file.len.max(offset + bytes.len());
        file.pending.push(Write { offset, bytes });
    }

    /// Durably truncates a file to `len` bytes. This is meant for recovery, and also makes any pending writes durable.
    pub fn truncate(&mut self, file: FileId, len: usize) {
        if let Some(file) = self.files.get_mut(&file) {
            let count = file.pending.len();
            file.settle(count);
            file.durable.truncate(len);
            file.len = file.durable.len();
        }
    }

    /// Removes a file. The removal is durable after [`Disk::sync_directory`].
    pub fn remove(&mut self, file: FileId) {
        if let Some(file) = self.files.get_mut(&file) {
            file.removed = true;
        }
    }

    /// Makes every creation and removal durable.
    pub fn sync_directory(&mut self) {
        self.files.retain(|_, file| !file.removed);
        for file in self.files.values_mut() {
            file.linked = true;
        }
    }

    /// Returns a file's contents, including unsynced writes.
    #[must_use]
    pub fn read(&self, file: FileId) -> Vec<u8> {
        let Some(file) = self.files.get(&file).filter(|file| !file.removed) else { return Vec::new() };
        let mut bytes = file.durable.clone();
        for write in &file.pending {
            File::lay(&mut bytes, write.offset, &write.bytes);
        }
        bytes
    }

    /// Draws the duration of a sync, in nanoseconds.
    pub fn sync_delay(&mut self) -> u64 {
        let mut delay = self.faults.sync_min;
        if self.faults.sync_mean > 0 {
            delay += self.random.exponential(self.faults.sync_mean);
        }
        if self.random.chance(self.faults.slow_ppm) {
            delay += self.random.below(self.faults.slow_max);
        }
        delay
    }

    /// Begins a sync that covers all writes to `file` so far. A file can have only one sync in progress.
    pub fn sync_begin(&mut self, file: FileId) {
        if let Some(file) = self.files.get_mut(&file) {
            file.syncing = file.pending.len();
        }
    }

    /// Ends the sync of `file`.
    pub fn sync_end(&mut self, file: FileId) -> SyncResult {
        let failed = self.random.chance(self.faults.fail_ppm);
        let sector = self.faults.sector_bytes;
        let Some(file) = self.files.get_mut(&file) else { return SyncResult::Failed };
        let count = file.syncing.min(file.pending.len());
        if failed {
            // The kernel marks the pages clean whether they were written or not.
            for write in file.pending.drain(..count) {
                keep_sectors(&mut file.durable, &write, sector, 0, &mut self.random);
            }
            file.syncing = 0;
            return SyncResult::Failed;
        }
        file.settle(count);
        SyncResult::Durable
    }

    /// Simulates a crash, in which `crash` decides which unsynced writes survive. Returns the number of unsynced
    /// writes.
    pub fn crash(&mut self, crash: Crash) -> usize {
        let (random, faults) = (&mut self.random, &self.faults);
        let mut unsynced = 0;
        self.files.retain(|_, file| file.linked || crash == Crash::KeepAll || random.coin());
        for file in self.files.values_mut() {
            // The file's directory entry has survived. A removal that was not synced may be undone.
            file.linked = true;
            file.removed = file.removed && (crash == Crash::KeepAll || random.coin());
            unsynced += file.pending.len();
            let keep = random.below(file.pending.len() as u64 + 1) as usize;
            for (at, write) in std::mem::take(&mut file.pending).into_iter().enumerate() {
                match crash {
                    Crash::LoseAll => {}
                    Crash::KeepAll => File::lay(&mut file.durable, write.offset, &write.bytes),
                    Crash::Prefix if at < keep => File::lay(&mut file.durable, write.offset, &write.bytes),
                    Crash::Prefix if at == keep => {
                        let cut = random.below(write.bytes.len() as u64 + 1) as usize;
                        File::lay(&mut file.durable, write.offset, &write.bytes[..cut]);
                    }
                    Crash::Prefix => {}
                    Crash::Sectors => {
                        keep_sectors(&mut file.durable, &write, faults.sector_bytes, faults.torn_ppm, random);
                    }
                }
            }
            file.syncing = 0;
            file.len = file.durable.len();
        }
        self.files.retain(|_, file| !file.removed);
        unsynced
    }

    /// Flips one bit in the durable part of `file`. Returns the byte's offset, or `None` if that part is empty.
    pub fn rot(&mut self, file: FileId) -> Option<usize> {
        let file = self.files.get_mut(&file)?;
        let at = self.random.below(file.durable.len() as u64) as usize;
        let byte = file.durable.get_mut(at)?;
        *byte ^= 1 << self.random.below(8);
        Some(at)
    }

    /// Removes all files, as when the disk is replaced.
    pub fn wipe(&mut self) {
        self.files.clear();
    }
}

/// Applies a write sector by sector. Each sector is kept, lost, or torn at a random byte.
fn keep_sectors(durable: &mut Vec<u8>, write: &Write, sector_bytes: usize, torn_ppm: u32, random: &mut Random) {
    let mut from = 0;
    while from < write.bytes.len() {
        let offset = write.offset + from;
        let to = write.bytes.len().min(from + sector_bytes - offset % sector_bytes);
        let piece = &write.bytes[from..to];
        if random.chance(torn_ppm) {
            let cut = random.below(piece.len() as u64 + 1) as usize;
            File::lay(durable, offset, &piece[..cut]);
        } else if random.coin() {
            File::lay(durable, offset, piece);
        }
        from = to;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn disk(seed: u64) -> Disk {
        let mut disk = Disk::new(DiskFaults { torn_ppm: 100_000, ..DiskFaults::none(1) }, Random::new(seed));
        disk.append(1, vec![1; 700]);
        disk.sync_directory();
        disk.sync_begin(1);
        disk.append(1, vec![2; 700]);
        assert_eq!(disk.sync_end(1), SyncResult::Durable);
        disk
    }

    #[test]
    fn synced_bytes_survive_every_crash() {
        for seed in 0..200 {
            for crash in [Crash::LoseAll, Crash::KeepAll, Crash::Prefix, Crash::Sectors] {
                let mut disk = disk(seed);
                assert_eq!(disk.read(1).len(), 1_400);
                assert_eq!(disk.crash(crash), 1);
                let bytes = disk.read(1);
                assert_eq!(bytes[..700], [1; 700]);
                assert!(bytes[700..].iter().all(|byte| *byte == 2 || *byte == 0));
                match crash {
                    Crash::LoseAll => assert_eq!(bytes.len(), 700),
                    Crash::KeepAll => assert_eq!(bytes.len(), 1_400),
                    Crash::Prefix => assert!(bytes[700..].iter().all(|byte| *byte == 2)),
                    Crash::Sectors => assert!(bytes.len() <= 1_400),
                }
            }
        }
    }

    #[test]
    fn a_later_sector_can_survive_an_earlier_one() {
        let holes = (0..200).filter(|seed| {
            let mut disk = disk(*seed);
            disk.crash(Crash::Sectors);
            disk.read(1).len() > 1_100 && disk.read(1)[700..1_000].contains(&0)
        });
        assert!(holes.count() > 10);
    }

    #[test]
    fn a_failed_sync_guarantees_no_durability() {
        let mut disk = Disk::new(DiskFaults { fail_ppm: 1_000_000, ..DiskFaults::none(1) }, Random::new(4));
        disk.append(1, vec![7; 5_000]);
        disk.sync_directory();
        disk.sync_begin(1);
        assert_eq!(disk.sync_end(1), SyncResult::Failed);
        assert!(disk.read(1).contains(&0) || disk.read(1).len() < 5_000);
    }

    #[test]
    fn a_file_without_a_synced_directory_may_vanish() {
        let vanished = (0..100).filter(|seed| {
            let mut disk = Disk::new(DiskFaults::none(1), Random::new(*seed));
            disk.append(9, vec![1]);
            disk.sync_begin(9);
            disk.sync_end(9);
            disk.crash(Crash::LoseAll);
            disk.is_empty()
        });
        assert!((20..80).contains(&vanished.count()));
    }

    #[test]
    fn rot_flips_one_bit() {
        let mut disk = disk(1);
        let before = disk.read(1);
        let at = disk.rot(1).unwrap();
        let after = disk.read(1);
        let flipped: u32 = before.iter().zip(&after).map(|(a, b)| (a ^ b).count_ones()).sum();
        assert_eq!(flipped, 1);
        assert_ne!(before[at], after[at]);
    }
}
