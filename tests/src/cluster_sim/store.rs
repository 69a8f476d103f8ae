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
pub enum Told {
    /// Everything up to this record is durable.
    Persisted(u64),
    /// The disk has failed, and nothing more becomes durable.
    Failed(String),
    /// The disk is full, apart from its reserve.
    Paused(String),
    /// The disk has free space again.
    Storing,
}

/// The health of a disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mood {
    /// It works normally.
    Works,
    /// It neither completes operations nor reports an error.
    Hangs,
    /// It is full, with a reserve of this many bytes.
    Full(usize),
    /// It fails the next write.
    Breaks,
}

/// A data directory.
#[derive(Debug)]
pub struct Directory {
    disk: Disk,
    queue: VecDeque<Store>,
    busy: bool,
    /// The disk's current health.
    pub mood: Mood,
    /// The maximum duration of a sync, in nanoseconds.
    pub sync_max: u64,
    /// The notifications to deliver before the next operation.
    news: VecDeque<Told>,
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

impl Directory {
    /// An empty directory.
    pub fn new(random: Random) -> Directory {
        let mut own = random.branch(1);
        let sync_mean = *own.pick(&[100 * MICRO, 2 * MILLI, 10 * MILLI]).unwrap_or(&MILLI);
        let faults = DiskFaults {
            sync_mean,
            slow_ppm: 5_000,
            slow_max: 300 * MILLI,
            torn_ppm: 200_000,
            ..DiskFaults::none(50 * MICRO)
        };
        Directory {
            disk: Disk::new(faults, random.branch(2)),
            queue: VecDeque::new(),
            busy: false,
            mood: Mood::Works,
            sync_max: u64::MAX,
            news: VecDeque::new(),
            paused: false,
            failed: false,
            random: own,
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
        self.begin()
    }

    fn begin(&mut self) -> Option<u64> {
        if self.busy || self.failed || (self.queue.is_empty() && self.news.is_empty()) {
            return None;
        }
        self.busy = true;
        let durable = |store: &Store| !matches!(store, Store::Append { record: None, .. });
        Some(if self.queue.front().is_some_and(durable) {
            self.disk.sync_delay().min(self.sync_max)
        } else {
            10 * MICRO
        })
    }

    /// Changes the disk's health. If that starts pending work, returns the time until `complete` is due.
    pub fn becomes(&mut self, mood: Mood) -> Option<u64> {
        self.mood = mood;
        if !matches!(mood, Mood::Full(_)) && std::mem::take(&mut self.paused) {
            self.news.push_back(Told::Storing);
        }
        self.begin()
    }

    /// Whether an operation must wait for the disk to recover. One that fits on a full disk is charged to the reserve.
    fn waits(&mut self, store: &Store) -> bool {
        let bytes = match store {
            Store::Append { bytes, .. } | Store::Replace { bytes, .. } => bytes.len(),
            Store::Truncate { .. } | Store::Remove { .. } => 0,
        };
        match &mut self.mood {
            Mood::Works | Mood::Breaks => false,
            Mood::Hangs => true,
            Mood::Full(room) => match room.checked_sub(bytes) {
                Some(left) => {
                    *room = left;
                    false
                }
                None => true,
            },
        }
    }

    /// Completes the current operation. Returns its notification, if any, and the duration of the next operation.
    pub fn done(&mut self) -> (Option<Told>, Option<u64>) {
        self.busy = false;
        if self.mood != Mood::Hangs
            && let Some(told) = self.news.pop_front()
        {
            return (Some(told), self.begin());
        }
        if matches!(self.mood, Mood::Full(_)) && !self.paused {
            self.paused = true;
            return (Some(Told::Paused("no space left on device".to_owned())), self.begin());
        }
        let Some(store) = self.queue.pop_front() else { return (None, None) };
        if self.waits(&store) {
            self.queue.push_front(store);
            return (None, None);
        }
        if self.mood == Mood::Breaks && matches!(store, Store::Append { .. } | Store::Replace { .. }) {
            self.failed = true;
            self.queue.clear();
            return (Some(Told::Failed("input/output error".to_owned())), None);
        }
        let mut told = self.take(store);
        // Group commit: appends that are queued next may be confirmed together with this one.
        while let Some(Told::Persisted(_)) = told
            && matches!(self.queue.front(), Some(Store::Append { record: Some(_), .. }))
            && self.random.below(4) > 0
        {
            let next = self.queue.pop_front();
            told = next.and_then(|next| self.take(next));
        }
        (told, self.begin())
    }

    fn take(&mut self, store: Store) -> Option<Told> {
        match store {
            Store::Append { file, bytes, record } => {
                self.disk.append(number_of(file), bytes.to_vec());
                record.map(|record| {
                    self.sync();
                    Told::Persisted(record)
                })
            }
            Store::Replace { file, bytes, record } => {
                self.sync();
                self.replace(number_of(file), &bytes);
                record.map(Told::Persisted)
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
    pub fn crash(&mut self, power: bool) {
        if self.busy && self.random.coin() {
            // The operation in progress may have reached the disk without being confirmed.
            let first = self.queue.pop_front();
            if let Some(store) = first.filter(|_| self.mood == Mood::Works) {
                match store {
                    Store::Append { file, bytes, .. } => self.disk.append(number_of(file), bytes.to_vec()),
                    other => drop(self.take(other)),
                }
            }
        }
        self.queue.clear();
        self.news.clear();
        self.busy = false;
        self.failed = false;
        self.paused = false;
        let crash = match (power, self.random.below(3)) {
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
            let mut directory = Directory::new(Random::new(seed));
            let append = |byte: u8, record| Store::Append {
                file: FileName::Segment(1),
                bytes: Bytes::from(vec![byte; 100]),
                record,
            };
            directory.store(append(1, None));
            directory.store(append(2, Some(1)));
            let mut told = None;
            while told.is_none() {
                told = directory.done().0;
            }
            directory.store(append(3, Some(2)));
            directory.crash(true);
            let stored = directory.stored();
            let expected = [vec![1; 100], vec![2; 100]].concat();
            assert_eq!((told, &stored[0].1[..200]), (Some(Told::Persisted(1)), &expected[..]));
        }
    }
}
