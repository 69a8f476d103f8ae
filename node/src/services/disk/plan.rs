//! Turns a batch of writes into disk steps. It does no I/O, so that its rules are easy to read and test.
//!
//! Invariants: writes are applied in order. A record is acknowledged only when it and all earlier writes are durable.
//! Consecutive appends to a file share one write and one sync.

use bytes::Bytes;
use wrs_core::action::{FileName, Store};

/// One operation of the disk thread.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Appends to a file.
    Append {
        /// The file.
        file: FileName,
        /// The data, in order.
        pieces: Vec<Bytes>,
    },
    /// Syncs the appends to a file.
    Sync(FileName),
    /// Replaces a file atomically and durably.
    Replace {
        /// The file.
        file: FileName,
        /// The file's new contents.
        bytes: Bytes,
    },
    /// Truncates a file durably.
    Truncate {
        /// The file.
        file: FileName,
        /// The file's new length in bytes.
        length: u64,
    },
    /// Deletes a file.
    Remove(FileName),
    /// Syncs the directory's entries.
    SyncDirectory,
    /// Reports that everything up to this record is durable.
    Acknowledge(u64),
}

impl Step {
    /// Returns how many bytes the step writes.
    pub(crate) fn bytes(&self) -> u64 {
        match self {
            Step::Append { pieces, .. } => pieces.iter().map(|piece| piece.len() as u64).sum(),
            Step::Replace { bytes, .. } => bytes.len() as u64,
            Step::Sync(_) | Step::Truncate { .. } | Step::Remove(_) | Step::SyncDirectory | Step::Acknowledge(_) => 0,
        }
    }
}

/// Returns the steps for a batch. After the last step, the whole batch is durable.
pub(crate) fn plan(batch: impl IntoIterator<Item = Store>) -> Vec<Step> {
    let mut plan = Plan::default();
    for store in batch {
        plan.add(store);
    }
    plan.sync_and_acknowledge();
    plan.steps
}

#[derive(Default)]
struct Plan {
    steps: Vec<Step>,
    /// The file that has unsynced appends.
    appended: Option<FileName>,
    removed: bool,
    /// The highest record that has not been acknowledged.
    unacknowledged: Option<u64>,
}

impl Plan {
    fn add(&mut self, store: Store) {
        match store {
            Store::Append { file, bytes, record } => {
                match self.steps.last_mut() {
                    Some(Step::Append { file: last, pieces }) if *last == file => pieces.push(bytes),
                    _ => {
                        self.sync_and_acknowledge();
                        self.steps.push(Step::Append { file, pieces: vec![bytes] });
                    }
                }
                self.appended = Some(file);
                self.unacknowledged = self.unacknowledged.max(record);
            }
            Store::Replace { file, bytes, record } => {
                self.sync_and_acknowledge();
                self.steps.push(Step::Replace { file, bytes });
                self.unacknowledged = record;
                self.sync_and_acknowledge();
            }
            Store::Truncate { file, length } => {
                self.sync_and_acknowledge();
                self.steps.push(Step::Truncate { file, length });
            }
            Store::Remove { file } => {
                if !self.removed {
                    self.sync_and_acknowledge();
                }
                self.steps.push(Step::Remove(file));
                self.removed = true;
            }
        }
    }

    /// Adds the steps that sync all earlier changes and acknowledge their records.
    fn sync_and_acknowledge(&mut self) {
        if let Some(file) = self.appended.take() {
            self.steps.push(Step::Sync(file));
        }
        if std::mem::take(&mut self.removed) {
            self.steps.push(Step::SyncDirectory);
        }
        if let Some(record) = self.unacknowledged.take() {
            self.steps.push(Step::Acknowledge(record));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    const LOG: FileName = FileName::Segment(1);
    const NEXT: FileName = FileName::Segment(2);
    const STATE: FileName = FileName::Snapshot(1);

    fn append(file: FileName, byte: u8, record: Option<u64>) -> Store {
        Store::Append { file, bytes: piece(byte), record }
    }

    fn piece(byte: u8) -> Bytes {
        Bytes::copy_from_slice(&[byte])
    }

    fn appended(file: FileName, bytes: &[u8]) -> Step {
        Step::Append { file, pieces: bytes.iter().copied().map(piece).collect() }
    }

    #[test]
    fn consecutive_appends_share_a_write_a_sync_and_an_acknowledgement() {
        let batch = (1..=9).map(|number| append(LOG, number as u8, Some(number)));
        let bytes: Vec<u8> = (1..=9).collect();
        assert_eq!(plan(batch), [appended(LOG, &bytes), Step::Sync(LOG), Step::Acknowledge(9)]);
    }

    #[test]
    fn append_without_a_record_is_synced_but_not_acknowledged() {
        assert_eq!(plan([append(LOG, 1, None)]), [appended(LOG, &[1]), Step::Sync(LOG)]);
        let last_without = plan([append(LOG, 1, Some(5)), append(LOG, 2, None)]);
        assert_eq!(last_without, [appended(LOG, &[1, 2]), Step::Sync(LOG), Step::Acknowledge(5)]);
    }

    #[test]
    fn one_file_is_durable_before_the_next_is_touched() {
        let steps = plan([append(LOG, 1, Some(1)), append(NEXT, 2, Some(2))]);
        let next = [appended(NEXT, &[2]), Step::Sync(NEXT), Step::Acknowledge(2)];
        assert_eq!(steps, [vec![appended(LOG, &[1]), Step::Sync(LOG), Step::Acknowledge(1)], next.to_vec()].concat());
    }

    #[test]
    fn appends_are_synced_before_a_replace_truncate_or_remove() {
        let others = [
            (
                Store::Replace { file: STATE, bytes: piece(7), record: Some(4) },
                vec![Step::Replace { file: STATE, bytes: piece(7) }, Step::Acknowledge(4)],
            ),
            (
                Store::Replace { file: STATE, bytes: piece(7), record: None },
                vec![Step::Replace { file: STATE, bytes: piece(7) }],
            ),
            (Store::Truncate { file: LOG, length: 8 }, vec![Step::Truncate { file: LOG, length: 8 }]),
            (Store::Remove { file: NEXT }, vec![Step::Remove(NEXT), Step::SyncDirectory]),
        ];
        for (store, step) in others {
            let first = vec![appended(LOG, &[1]), Step::Sync(LOG), Step::Acknowledge(3)];
            let last = vec![appended(LOG, &[2]), Step::Sync(LOG), Step::Acknowledge(9)];
            let steps = plan([append(LOG, 1, Some(3)), store, append(LOG, 2, Some(9))]);
            assert_eq!(steps, [first, step, last].concat());
        }
    }

    #[test]
    fn consecutive_removals_share_a_directory_sync() {
        let steps = plan([Store::Remove { file: LOG }, Store::Remove { file: NEXT }]);
        assert_eq!(steps, [Step::Remove(LOG), Step::Remove(NEXT), Step::SyncDirectory]);
    }

    #[test]
    fn empty_batch_has_no_steps() {
        assert_eq!(plan([]), []);
    }

    /// The contents of each file.
    type Files = BTreeMap<FileName, Vec<u8>>;

    /// Applies a write to the reference model.
    fn store(files: &mut Files, store: &Store) {
        match store {
            Store::Append { file, bytes, .. } => files.entry(*file).or_default().extend_from_slice(bytes),
            Store::Replace { file, bytes, .. } => drop(files.insert(*file, bytes.to_vec())),
            Store::Truncate { file, length } => files.entry(*file).or_default().truncate(*length as usize),
            Store::Remove { file } => drop(files.remove(file)),
        }
    }

    /// A disk's current files, and those that would survive a power loss.
    #[derive(Default)]
    struct DiskModel {
        now: Files,
        durable: Files,
    }

    impl DiskModel {
        fn apply(&mut self, step: &Step) {
            let mut both = |change: &dyn Fn(&mut Files)| {
                change(&mut self.now);
                change(&mut self.durable);
            };
            match step {
                Step::Append { file, pieces } => self.now.entry(*file).or_default().extend(pieces.concat()),
                Step::Sync(file) => drop(self.durable.insert(*file, self.now[file].clone())),
                Step::Replace { file, bytes } => both(&|files| drop(files.insert(*file, bytes.to_vec()))),
                Step::Truncate { file, length } => {
                    both(&|files| files.entry(*file).or_default().truncate(*length as usize));
                }
                Step::Remove(file) => drop(self.now.remove(file)),
                Step::SyncDirectory => self.durable.retain(|file, _| self.now.contains_key(file)),
                Step::Acknowledge(_) => {}
            }
        }
    }

    fn some_store() -> impl Strategy<Value = Store> {
        let file = prop_oneof![Just(LOG), Just(NEXT), Just(STATE)];
        let bytes = proptest::collection::vec(any::<u8>(), 0..4).prop_map(Bytes::from);
        (file, bytes, any::<bool>(), 0..10u8, 0..8u64).prop_map(|(file, bytes, acknowledged, kind, length)| {
            // The test assigns the real number by position.
            let record = acknowledged.then_some(0);
            match kind {
                0..6 => Store::Append { file, bytes, record },
                6..8 => Store::Replace { file, bytes, record },
                8 => Store::Truncate { file, length },
                _ => Store::Remove { file },
            }
        })
    }

    proptest! {
        /// When a record is acknowledged, everything up to it survives a power loss. After the last step, everything
        /// does.
        #[test]
        fn acknowledged_records_are_durable(stores in proptest::collection::vec(some_store(), 0..40)) {
            let numbered = (1..).zip(stores).map(|(number, mut store)| {
                if let Store::Append { record: Some(record), .. } | Store::Replace { record: Some(record), .. } = &mut store {
                    *record = number;
                }
                (number, store)
            });
            let stores: Vec<(u64, Store)> = numbered.collect();
            let mut disk = DiskModel::default();
            let mut expected = Files::new();
            let mut done = stores.iter();
            let mut acknowledged = 0;
            for step in plan(stores.iter().map(|(_, store)| store.clone())) {
                disk.apply(&step);
                let Step::Acknowledge(record) = step else { continue };
                prop_assert!(record > acknowledged, "{record} after {acknowledged}");
                acknowledged = record;
                for (number, next) in done.by_ref() {
                    store(&mut expected, next);
                    if *number == record {
                        break;
                    }
                }
                // Later writes may be durable too, but only as appends.
                for (file, bytes) in &expected {
                    prop_assert!(disk.durable.get(file).is_some_and(|durable| durable.starts_with(bytes)), "{file}");
                }
            }
            for (_, next) in done {
                store(&mut expected, next);
            }
            prop_assert_eq!(&disk.now, &expected);
            prop_assert_eq!(&disk.durable, &expected);
            let last = stores.iter().filter_map(|(_, store)| match store {
                Store::Append { record, .. } | Store::Replace { record, .. } => *record,
                Store::Truncate { .. } | Store::Remove { .. } => None,
            });
            prop_assert_eq!(acknowledged, last.max().unwrap_or(0), "the last record is acknowledged");
        }
    }
}
