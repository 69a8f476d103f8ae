//! The disk thread, which applies shard 0's writes to the data directory in order and reports what is durable.
//!
//! All queued writes form one batch (`plan`), so a slower disk gets more writes per `fdatasync`. A failed write, as on
//! a full disk, is reported and retried until it succeeds, and later writes wait for it. A failed sync is reported and
//! ends the thread, because the disk's contents are then unknown and a retry would not change that. A hung disk is not
//! detected here but by the code that waits for it.
//!
//! The queue has no limit of its own. Shard 0 queues at most one snapshot and what Raft keeps in flight without an
//! acknowledgement from the disk: `uncommitted_bytes_max` on a leader, and `append_bytes_max` times
//! `inflight_messages_max` on a follower.

mod directory;
mod files;
mod handle;
mod offline;
mod opening;
mod plan;
mod reserve;

use std::collections::VecDeque;
use std::io;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, SyncSender, channel, sync_channel};
use std::sync::{Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use wrs_core::action::Store;
use wrs_core::input::Input;

use directory::Cause;
pub use directory::Directory;
pub(super) use handle::DirectoryHandle;
pub(crate) use offline::{NewDirectory, StoppedDirectory, read_files};
pub(crate) use opening::PARTITION_DIRECTORY;
pub use opening::{Opened, STORED_BYTES_MAX};
use plan::{Step, plan};

use crate::services::completion::Notifier;

/// The most writes in one batch.
const BATCH_MAX: usize = 1_024;
/// A batch is closed once it has this many bytes.
const BATCH_BYTES: usize = 4 << 20;
/// The interval for retrying a failed write, and for checking whether a full disk has space again.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// How long a shutdown waits for a disk that makes no progress. Writes that are abandoned were never acknowledged.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// The handle of the disk thread. Dropping it waits for the queued writes, unless they fail or the disk hangs.
#[derive(Debug)]
pub struct Disk {
    queue: Option<Sender<Store>>,
    /// Receives a message after each step, and disconnects when the thread ends. The mutex only makes `Disk` `Sync`.
    steps: Mutex<Receiver<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Disk {
    /// Starts the thread. It reports `Persisted`, `StorePaused` and `Storing`. If it reports `PersistFailed`, that is
    /// its last input.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub fn start(directory: Directory, notifier: Notifier) -> io::Result<Self> {
        let (queue, stores) = channel();
        let (step, steps) = sync_channel(1);
        let run = move || Worker::new(directory, &stores, &notifier, step, RETRY_INTERVAL).run();
        let thread = thread::Builder::new().name("disk".to_owned()).spawn(run)?;
        Ok(Disk { queue: Some(queue), steps: Mutex::new(steps), thread: Some(thread) })
    }

    /// Queues a write. Writes are applied in order.
    pub fn store(&self, store: Store) {
        if let Some(queue) = &self.queue {
            // An error means that the thread has ended after a failure, which it has reported.
            let _ = queue.send(store);
        }
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        self.queue = None;
        let steps = self.steps.get_mut().unwrap_or_else(PoisonError::into_inner);
        let ended = loop {
            if let Err(why) = steps.recv_timeout(SHUTDOWN_TIMEOUT) {
                break why == RecvTimeoutError::Disconnected;
            }
        };
        if let Some(thread) = self.thread.take().filter(|_| ended) {
            // The thread does not panic, and during shutdown a panic could not be handled anyway.
            let _ = thread.join();
        }
    }
}

/// The state of the disk thread.
struct Worker<'a> {
    directory: Directory,
    stores: &'a Receiver<Store>,
    /// Writes that arrived during a retry.
    pending: VecDeque<Store>,
    notifier: &'a Notifier,
    step: SyncSender<()>,
    /// Set while shard 0 knows that writes are failing or using the reserve. It is the time of the pause, or of the
    /// last check for space.
    paused: Option<Instant>,
    /// [`RETRY_INTERVAL`], except in tests.
    retry_interval: Duration,
}

impl<'a> Worker<'a> {
    fn new(
        directory: Directory,
        stores: &'a Receiver<Store>,
        notifier: &'a Notifier,
        step: SyncSender<()>,
        retry_interval: Duration,
    ) -> Self {
        Worker { directory, stores, pending: VecDeque::new(), notifier, step, paused: None, retry_interval }
    }

    /// Applies writes until the queue is closed or the disk fails.
    fn run(mut self) {
        self.refill_reserve();
        while let Some(first) = self.next() {
            for step in plan(self.batch(first)) {
                if !self.apply(&step) {
                    return;
                }
                // Shows progress to a shutdown that is waiting. It is ignored otherwise.
                let _ = self.step.try_send(());
            }
        }
    }

    /// Waits for the next write. While paused, it checks for free space periodically.
    fn next(&mut self) -> Option<Store> {
        loop {
            if self.paused.is_some_and(|since| since.elapsed() >= self.retry_interval) {
                self.refill_reserve();
            }
            if let Some(store) = self.pending.pop_front() {
                return Some(store);
            }
            if self.paused.is_none() {
                return self.stores.recv().ok();
            }
            match self.stores.recv_timeout(self.retry_interval) {
                Err(RecvTimeoutError::Timeout) => {}
                store => return store.ok(),
            }
        }
    }

    /// Returns `first` and the writes that are queued after it, up to the limits of a batch.
    fn batch(&mut self, first: Store) -> Vec<Store> {
        let mut bytes = size(&first);
        let mut batch = vec![first];
        while batch.len() < BATCH_MAX && bytes < BATCH_BYTES {
            let Some(next) = self.pending.pop_front().or_else(|| self.stores.try_recv().ok()) else { break };
            bytes += size(&next);
            batch.push(next);
        }
        batch
    }

    /// Applies a step and retries it as needed. Returns false if a sync has failed, or the queue was closed during a
    /// retry.
    fn apply(&mut self, step: &Step) -> bool {
        if let Step::Acknowledge(record) = step {
            self.notifier.notify_input(Input::Persisted { record: *record });
            return true;
        }
        loop {
            let (notifier, paused) = (self.notifier, self.paused.is_some());
            let mut on_progress = || {
                if !paused {
                    notifier.notify_input(Input::Storing);
                }
            };
            match self.directory.apply(step, &mut on_progress) {
                Ok(()) => break,
                Err((Cause::SyncFailed, why)) => {
                    self.notifier.notify_input(Input::PersistFailed { why });
                    return false;
                }
                Err((cause, why)) => self.pause(cause == Cause::Full, why),
            }
            if !self.wait() {
                return false;
            }
        }
        match self.directory.shortage() {
            // The step has used the reserve. Report the pause before its records are acknowledged.
            Some(why) => self.pause(true, why),
            None => self.resume(),
        }
        true
    }

    /// Waits until the next retry is due. Returns false if the queue was closed.
    fn wait(&mut self) -> bool {
        let until = Instant::now() + self.retry_interval;
        loop {
            match self.stores.recv_timeout(until.saturating_duration_since(Instant::now())) {
                Ok(store) => self.pending.push_back(store),
                Err(RecvTimeoutError::Timeout) => return true,
                Err(RecvTimeoutError::Disconnected) => return false,
            }
        }
    }

    fn refill_reserve(&mut self) {
        match self.directory.refill_reserve() {
            Some(why) => {
                self.pause(true, why);
                self.paused = Some(Instant::now());
            }
            None => self.resume(),
        }
    }

    fn pause(&mut self, full: bool, why: String) {
        if self.paused.is_none() {
            self.paused = Some(Instant::now());
            self.notifier.notify_input(Input::StorePaused { full, why });
        }
    }

    fn resume(&mut self) {
        if self.paused.take().is_some() {
            self.notifier.notify_input(Input::Storing);
        }
    }
}

fn size(store: &Store) -> usize {
    match store {
        Store::Append { bytes, .. } | Store::Replace { bytes, .. } => bytes.len(),
        Store::Truncate { .. } | Store::Remove { .. } => 0,
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use wrs_core::action::FileName;

    use super::files::tests::{Call, FaultyFiles, LimitedFiles};
    use super::reserve::RESERVE_BYTES;
    use super::*;
    use crate::conformance::Scratch;
    use crate::services::completion::Completion;

    const LOG: FileName = FileName::Segment(1);
    /// The size of each append. No block size is a multiple of it.
    const ENTRY: usize = 63;

    /// Returns appends with the records 1 to `records`.
    fn appends(records: u64) -> Vec<Store> {
        let entry = |record| Bytes::from(vec![record as u8; ENTRY]);
        (1..=records).map(|record| Store::Append { file: LOG, bytes: entry(record), record: Some(record) }).collect()
    }

    /// What the worker has reported.
    #[derive(Debug, Default)]
    struct Reports {
        records: Vec<u64>,
        pauses: Vec<String>,
        resumes: usize,
        failures: Vec<String>,
    }

    /// Runs a worker until it has applied all writes or has failed. `on_input` is called with each report.
    fn run_worker(directory: Directory, stores: Vec<Store>, on_input: impl Fn(&Input<'_>)) -> Reports {
        let last = stores.iter().filter_map(|store| match store {
            Store::Append { record, .. } | Store::Replace { record, .. } => *record,
            Store::Truncate { .. } | Store::Remove { .. } => None,
        });
        let last = last.max();
        let (sender, completions) = channel();
        let (queue, receiver) = channel();
        for store in stores {
            queue.send(store).unwrap();
        }
        let mut queue = Some(queue);
        let mut reports = Reports::default();
        thread::scope(|scope| {
            scope.spawn(move || {
                let notifier = Notifier::new(move |completion| drop(sender.send(completion)));
                let (step, _steps) = sync_channel(1);
                Worker::new(directory, &receiver, &notifier, step, Duration::from_millis(1)).run();
            });
            for completion in completions {
                let Completion::Fact(input) = completion else { panic!("{completion:?}") };
                on_input(&input);
                match input {
                    Input::Persisted { record } => {
                        reports.records.push(record);
                        queue.take_if(|_| last == Some(record));
                    }
                    Input::PersistFailed { why } => reports.failures.push(why),
                    Input::StorePaused { why, .. } => reports.pauses.push(why),
                    Input::Storing => reports.resumes += 1,
                    other => panic!("{other:?}"),
                }
            }
        });
        reports
    }

    /// Applies the writes to a healthy disk and returns the acknowledged records.
    fn acknowledged_records(scratch: &Scratch, stores: Vec<Store>) -> Vec<u64> {
        let reports = run_worker(Directory::open(scratch.path()).unwrap().directory, stores, |_| ());
        assert!(reports.pauses.is_empty() && reports.failures.is_empty(), "{reports:?}");
        reports.records
    }

    fn log(scratch: &Scratch) -> Vec<u8> {
        std::fs::read(scratch.path().join(LOG.to_string())).unwrap()
    }

    #[test]
    fn queued_appends_share_one_sync() {
        let scratch = Scratch::new();
        let many = BATCH_MAX as u64 * 2 + 1;
        // Each acknowledgement corresponds to one `fdatasync`.
        assert_eq!(acknowledged_records(&scratch, appends(many)), [many / 2, many - 1, many]);
        let expected: Vec<u8> = (1..=many).flat_map(|record| vec![record as u8; ENTRY]).collect();
        assert!(log(&scratch) == expected);
    }

    #[test]
    fn batch_size_is_limited() {
        let scratch = Scratch::new();
        let large = |record| Store::Append { file: LOG, bytes: vec![0; BATCH_BYTES].into(), record: Some(record) };
        assert_eq!(acknowledged_records(&scratch, (1..=3).map(large).collect()), [1, 2, 3]);
    }

    #[test]
    fn drop_waits_for_queued_writes() {
        let scratch = Scratch::new();
        let directory = Directory::open(scratch.path()).unwrap().directory;
        let disk = Disk::start(directory, Notifier::new(drop)).unwrap();
        for store in appends(500) {
            disk.store(store);
        }
        drop(disk);
        assert_eq!(log(&scratch).len(), 500 * ENTRY);
    }

    /// Fails each call in turn. A retryable failure is reported and the retry succeeds. A failed sync is reported once,
    /// and no report or call follows it. In both cases, the acknowledged records are on the disk.
    #[test]
    fn acknowledged_records_survive_any_failed_call() {
        let (mut refusals, mut failures) = (0, 0);
        for call in Call::ALL {
            for nth in 1.. {
                let (scratch, faulty) = (Scratch::new(), FaultyFiles::at(call, nth));
                let mut directory = Directory::open(scratch.path()).unwrap().directory;
                directory.files = Box::new(faulty.clone());
                let reports = run_worker(directory, rounds(), |_| ());
                let at = format!("{call:?} {nth}: {reports:?}");
                assert!(reports.records.is_sorted() && reports.records.iter().all(|record| *record <= LAST), "{at}");
                check_rounds(&scratch, reports.records.last().copied().unwrap_or(0).min(23), &at);
                if reports.failures.is_empty() {
                    assert_eq!((reports.records.last(), reports.pauses.len()), (Some(&LAST), reports.resumes), "{at}");
                    refusals += reports.pauses.len();
                } else {
                    assert!(reports.failures.len() == 1 && reports.failures[0].contains("the disk is broken"), "{at}");
                    assert!(call.is_sync() && faulty.was_last(), "{at}: {:?}", faulty.calls);
                    failures += 1;
                }
                if !faulty.has_failed() {
                    break;
                }
            }
        }
        assert!(refusals >= 15 && failures >= 15, "{refusals} {failures}");
    }

    const LAST: u64 = 30;

    /// Three rounds with every kind of write, and a final record.
    fn rounds() -> Vec<Store> {
        let round = |round: u64| {
            let (segment, older) = (FileName::Segment(round + 2), FileName::Segment(round + 1));
            let entry = |byte: u8| Bytes::from(vec![byte; ENTRY]);
            let append = |at: u8| {
                let record = Some(round * 10 + u64::from(at));
                Store::Append { file: segment, bytes: entry(at), record }
            };
            let state =
                Store::Replace { file: FileName::Snapshot(round), bytes: entry(3), record: Some(round * 10 + 3) };
            let cut = Store::Truncate { file: segment, length: 2 * ENTRY as u64 };
            [append(1), append(2), state, cut, Store::Remove { file: older }]
        };
        let last = Store::Append { file: FileName::Segment(9), bytes: Bytes::from_static(b"last"), record: Some(LAST) };
        (0..3).flat_map(round).chain([last]).collect()
    }

    /// Checks that the writes up to the record `last` are on the disk.
    fn check_rounds(scratch: &Scratch, last: u64, what: &str) {
        let length = |file: FileName| std::fs::metadata(scratch.path().join(file.to_string())).map(|m| m.len());
        let (round, at) = (last / 10, last % 10);
        if at >= 2 {
            let kept = length(FileName::Segment(round + 2));
            assert!(kept.as_ref().is_ok_and(|kept| *kept >= 2 * ENTRY as u64), "{what}: {kept:?}");
        }
        if at == 3 {
            let kept = length(FileName::Snapshot(round));
            assert!(kept.as_ref().is_ok_and(|kept| *kept == ENTRY as u64), "{what}: {kept:?}");
        }
    }

    /// Writes that are in flight when the disk fills up use the reserve, and shard 0 learns of the pause before they
    /// are acknowledged. Writes that do not fit wait for free space.
    #[test]
    fn full_disk_is_reported_once_and_writes_resume() {
        let scratch = Scratch::new();
        let limited = LimitedFiles::new(scratch.path(), 10 * RESERVE_BYTES);
        let opened = Directory::open_with(scratch.path(), Box::new(limited.clone())).unwrap();
        // One batch fits on the disk, and another in the reserve.
        limited.set_external_bytes(9 * RESERVE_BYTES - (BATCH_MAX * ENTRY) as u64);
        let (many, reported) = (BATCH_MAX as u64 * 8, std::sync::Mutex::new(Vec::new()));
        let reports = run_worker(opened.directory, appends(many), |input| {
            let mut reported = reported.lock().unwrap();
            match input {
                Input::Persisted { record } => reported.push(*record),
                Input::StorePaused { full, .. } => {
                    assert!(*full && *reported == [BATCH_MAX as u64], "{reported:?}");
                    reported.push(0);
                }
                _ => {}
            }
            if reported.len() == 4 {
                // The reserve is too small for the remaining writes, so free the disk.
                limited.set_external_bytes(0);
            }
        });
        assert_eq!((reports.pauses.len(), reports.resumes, reports.failures.len()), (1, 1, 0), "{reports:?}");
        assert!(reports.pauses[0].contains("the disk is full"), "{reports:?}");
        let expected: Vec<u8> = (1..=many).flat_map(|record| vec![record as u8; ENTRY]).collect();
        assert!(log(&scratch) == expected);
    }

    /// A shutdown does not wait for a disk on which every write fails.
    #[test]
    fn shutdown_abandons_failing_writes() {
        let scratch = Scratch::new();
        let limited = LimitedFiles::new(scratch.path(), 0);
        let directory = Directory::open_with(scratch.path(), Box::new(limited)).unwrap().directory;
        let (sender, completions) = channel();
        let disk = Disk::start(directory, Notifier::new(move |completion| drop(sender.send(completion)))).unwrap();
        for store in appends(3) {
            disk.store(store);
        }
        drop(disk);
        let reported: Vec<Completion> = completions.iter().collect();
        assert!(matches!(reported[..], [Completion::Fact(Input::StorePaused { full: true, .. })]), "{reported:?}");
    }
}
