//! A node's data directory. It executes [`Store`] operations like a host's disk thread, on a disk that can lose unsynced writes.
//!
//! Operations run in order, one at a time, and each takes some time. Replacing a file is atomic across a crash. A disk can hang
//! or fill up. A full disk has a small reserve, and operations that do not fit in it wait. The first write that cannot be made
//! durable is reported, and no further operation runs.

use std::collections::VecDeque;

use bytes::Bytes;
use wrs_core::action::{FileName, Store};

use crate::sim::{Crash, Disk, DiskFaults, MICRO, MILLI, Random};

/// A notification from the disk to shard 0.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum DiskEvent {
    /// Everything up to this record is durable.
    Persisted(u64),
    /// The disk has failed, and nothing more becomes durable.
    Failed(String),
    /// The disk is full, apart from its reserve.
    Paused(String),
    /// The disk has free space again.
    Resumed,
}

/// The health of a disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DiskHealth {
    /// The disk works normally.
    Works,
    /// The disk neither completes operations nor reports an error.
    Hangs,
    /// The disk is full, with a reserve of this many bytes.
    Full(usize),
    /// The disk fails the next write.
    Breaks,
}

/// A data directory.
#[derive(Debug)]
pub struct DataDirectory {
    disk: Disk,
    queue: VecDeque<Store>,
    busy: bool,
    /// The disk's current health.
    pub health: DiskHealth,
    /// The maximum duration of a sync, in nanoseconds.
    pub sync_max: u64,
    /// The shortest time that a sync takes.
    pub sync_min: u64,
    /// The notifications to deliver before the next operation.
    pending_events: VecDeque<DiskEvent>,
    /// Whether shard 0 has been notified that the disk is full.
    paused: bool,
    failed: bool,
    random: Random,
}

fn number_of(file: FileName) -> u64 {
    match file {
        FileName::Identity => 0,
        FileName::Segment(number) => 2 * number + 1,
        FileName::Snapshot(number) => 2 * number + 2,
    }
}

fn name_of(number: u64) -> FileName {
    match number {
        0 => FileName::Identity,
        odd if odd % 2 == 1 => FileName::Segment(odd / 2),
        even => FileName::Snapshot(even / 2 - 1),
    }
}

impl DataDirectory {
    /// An empty directory.
    pub fn new(random: Random) -> DataDirectory {
        let mut rng = random.branch(1);
        let sync_mean = *rng.pick(&[100 * MICRO, 2 * MILLI, 10 * MILLI]).unwrap_or(&MILLI);
        let faults = DiskFaults {
            sync_mean,
            slow_ppm: 5_000,
            slow_max: 300 * MILLI,
            torn_ppm: 200_000,
            ..DiskFaults::none(50 * MICRO)
        };
        DataDirectory {
            disk: Disk::new(faults, random.branch(2)),
            queue: VecDeque::new(),
            busy: false,
            health: DiskHealth::Works,
            sync_max: u64::MAX,
            sync_min: 0,
            pending_events: VecDeque::new(),
            paused: false,
            failed: false,
            random: rng,
        }
    }

    /// The files that a starting node finds, sorted by name.
    pub fn stored(&self) -> Vec<(FileName, Bytes)> {
        let mut files: Vec<(FileName, Bytes)> =
            self.disk.files().map(|file| (name_of(file), Bytes::from(self.disk.read(file)))).collect();
        files.sort_by_key(|(name, _)| *name);
        files
    }

    /// Queues an operation. If the disk was idle, returns the time until `complete` is due.
    pub fn store(&mut self, store: Store) -> Option<u64> {
        self.queue.push_back(store);
        self.start_next()
    }

    fn start_next(&mut self) -> Option<u64> {
        if self.busy || self.failed || (self.queue.is_empty() && self.pending_events.is_empty()) {
            return None;
        }
        self.busy = true;
        let durable = |store: &Store| !matches!(store, Store::Append { record: None, .. });
        Some(if self.queue.front().is_some_and(durable) {
            self.disk.sync_delay().clamp(self.sync_min, self.sync_max)
        } else {
            10 * MICRO
        })
    }

    /// Changes the disk's health. If that starts pending work, returns the time until `complete` is due.
    pub fn set_health(&mut self, health: DiskHealth) -> Option<u64> {
        self.health = health;
        if !matches!(health, DiskHealth::Full(_)) && std::mem::take(&mut self.paused) {
            self.pending_events.push_back(DiskEvent::Resumed);
        }
        self.start_next()
    }

    /// Whether an operation must wait for the disk to recover. One that fits on a full disk is charged to the reserve.
    fn must_wait(&mut self, store: &Store) -> bool {
        let bytes = match store {
            Store::Append { bytes, .. } | Store::Replace { bytes, .. } => bytes.len(),
            Store::Truncate { .. } | Store::Remove { .. } => 0,
        };
        match &mut self.health {
            DiskHealth::Works | DiskHealth::Breaks => false,
            DiskHealth::Hangs => true,
            DiskHealth::Full(reserve) => match reserve.checked_sub(bytes) {
                Some(left) => {
                    *reserve = left;
                    false
                }
                None => true,
            },
        }
    }

    /// Completes the current operation. Returns its notification, if any, and the duration of the next operation.
    pub fn complete(&mut self) -> (Option<DiskEvent>, Option<u64>) {
        self.busy = false;
        if self.health != DiskHealth::Hangs
            && let Some(event) = self.pending_events.pop_front()
        {
            return (Some(event), self.start_next());
        }
        if matches!(self.health, DiskHealth::Full(_)) && !self.paused {
            self.paused = true;
            return (Some(DiskEvent::Paused("no space left on device".to_owned())), self.start_next());
        }
        let Some(store) = self.queue.pop_front() else { return (None, None) };
        if self.must_wait(&store) {
            self.queue.push_front(store);
            return (None, None);
        }
        if self.health == DiskHealth::Breaks && matches!(store, Store::Append { .. } | Store::Replace { .. }) {
            self.failed = true;
            self.queue.clear();
            return (Some(DiskEvent::Failed("input/output error".to_owned())), None);
        }
        let mut event = self.execute(store);
        // Group commit: appends that are queued next may be confirmed together with this one.
        while let Some(DiskEvent::Persisted(_)) = event
            && matches!(self.queue.front(), Some(Store::Append { record: Some(_), .. }))
            && self.random.below(4) > 0
        {
            let next = self.queue.pop_front();
            event = next.and_then(|next| self.execute(next));
        }
        // A disk that is always slow needs the host's full batches to keep up.
        while self.sync_min > 0
            && let Some(next) = self.queue.pop_front_if(|next| matches!(next, Store::Append { .. }))
        {
            event = self.execute(next).or(event);
        }
        (event, self.start_next())
    }

    fn execute(&mut self, store: Store) -> Option<DiskEvent> {
        match store {
            Store::Append { file, bytes, record } => {
                self.disk.append(number_of(file), bytes.to_vec());
                record.map(|record| {
                    self.sync();
                    DiskEvent::Persisted(record)
                })
            }
            Store::Replace { file, bytes, record } => {
                self.sync();
                self.replace(number_of(file), &bytes);
                record.map(DiskEvent::Persisted)
            }
            Store::Truncate { file, length } => {
                self.disk.truncate(number_of(file), usize::try_from(length).unwrap_or(usize::MAX));
                None
            }
            Store::Remove { file } => {
                self.disk.remove(number_of(file));
                if self.random.coin() {
                    self.disk.sync_directory();
                }
                None
            }
        }
    }

    fn sync(&mut self) {
        let files: Vec<u64> = self.disk.files().collect();
        self.disk.sync_directory();
        for file in files {
            self.disk.sync_begin(file);
            self.disk.sync_end(file);
        }
    }

    fn replace(&mut self, file: u64, bytes: &[u8]) {
        self.disk.truncate(file, 0);
        self.disk.append(file, bytes.to_vec());
        self.sync();
    }

    /// Simulates the end of the process. With `is_power_cut`, the machine loses power too, and unsynced writes may be lost.
    pub fn crash(&mut self, is_power_cut: bool) {
        if self.busy && self.random.coin() {
            // The operation in progress may have reached the disk without being confirmed.
            let first = self.queue.pop_front();
            if let Some(store) = first.filter(|_| self.health == DiskHealth::Works) {
                match store {
                    Store::Append { file, bytes, .. } => self.disk.append(number_of(file), bytes.to_vec()),
                    other => drop(self.execute(other)),
                }
            }
        }
        self.queue.clear();
        self.pending_events.clear();
        self.busy = false;
        self.failed = false;
        self.paused = false;
        let crash = match (is_power_cut, self.random.below(3)) {
            (false, _) => Crash::KeepAll,
            (true, 0) => Crash::LoseAll,
            (true, 1) => Crash::Prefix,
            (true, _) => Crash::Sectors,
        };
        self.disk.crash(crash);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_names_round_trip_through_numbers() {
        for name in [
            FileName::Identity,
            FileName::Segment(0),
            FileName::Segment(7),
            FileName::Snapshot(0),
            FileName::Snapshot(9),
        ] {
            assert_eq!(name_of(number_of(name)), name);
        }
    }

    #[test]
    fn confirmed_writes_survive_a_power_cut() {
        for seed in 0..200 {
            let mut directory = DataDirectory::new(Random::new(seed));
            let append = |byte: u8, record| Store::Append {
                file: FileName::Segment(1),
                bytes: Bytes::from(vec![byte; 100]),
                record,
            };
            directory.store(append(1, None));
            directory.store(append(2, Some(1)));
            let mut event = None;
            while event.is_none() {
                event = directory.complete().0;
            }
            directory.store(append(3, Some(2)));
            directory.crash(true);
            let stored = directory.stored();
            let expected = [vec![1; 100], vec![2; 100]].concat();
            assert_eq!((event, &stored[0].1[..200]), (Some(DiskEvent::Persisted(1)), &expected[..]));
        }
    }
}
