//! The data directory of one node: what an adapter's disk thread makes of [`Store`], over a disk that loses what was not
//! synced.
//!
//! Things are done in order, one at a time, each takes its time. A file that is replaced is the old one or the new one
//! after a crash, nothing between. A disk may hang, or be full: then some room is left that was kept for that, and what finds none
//! waits. The first thing that cannot be made durable is told, and ends it.

use std::collections::VecDeque;

use bytes::Bytes;
use wrs_core::action::{FileName, Store};

use crate::sim::{Crash, Disk, DiskFaults, MICRO, MILLI, Random};

/// What the disk has to say.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Told {
    /// All up to this record is durable.
    Persisted(u64),
    /// No more is.
    Failed(String),
    /// There is no room, or no more than what was kept.
    Paused(String),
    /// There is room again.
    Storing,
}

/// What a disk makes of what it is given.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mood {
    /// It does it.
    Works,
    /// Nothing, and it says nothing.
    Hangs,
    /// It has room for so many bytes.
    Full(usize),
    /// It cannot make it durable.
    Breaks,
}

/// A data directory.
#[derive(Debug)]
pub struct Directory {
    disk: Disk,
    queue: VecDeque<Store>,
    busy: bool,
    /// What it makes of what it is given.
    pub mood: Mood,
    /// The longest that it takes to make something durable, in nanoseconds.
    pub sync_max: u64,
    /// What is to be told before anything else.
    news: VecDeque<Told>,
    /// Whether shard 0 knows that it is full.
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

    /// What a node finds when it starts, in the order of the names.
    pub fn stored(&self) -> Vec<(FileName, Bytes)> {
        let mut files: Vec<(FileName, Bytes)> =
            self.disk.files().map(|file| (name_of(file), Bytes::from(self.disk.read(file)))).collect();
        files.sort_by_key(|(name, _)| *name);
        files
    }

    /// One more thing to do. Says how long the disk will be busy now, if it was not.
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

    /// From now on it does this. Says how long it will be busy now, if it was not.
    pub fn becomes(&mut self, mood: Mood) -> Option<u64> {
        self.mood = mood;
        if !matches!(mood, Mood::Full(_)) && std::mem::take(&mut self.paused) {
            self.news.push_back(Told::Storing);
        }
        self.begin()
    }

    /// Whether what is to be done next waits for another mood.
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

    /// What was under way is done: what is to be told, and how long the next takes.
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
        // What waits behind it in the same file becomes durable with it.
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

    /// The process has ended, or the machine has lost its power: what was not synced may be lost.
    pub fn crash(&mut self, power: bool) {
        if self.busy && self.random.coin() {
            // The thing under way may have reached the disk without anybody being told.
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
        (self.busy, self.failed, self.paused) = (false, false, false);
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
    fn names_survive_their_numbers() {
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
    fn what_was_told_to_be_durable_survives_a_power_cut() {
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
