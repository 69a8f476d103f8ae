//! One node's replica of the *partition*, the Raft group that stores all durable channels.
//!
//! [`Partition`] is driven by one thread. It blocks on its [`Disk`], which also runs its checkpoints, merges and checks in the background.
//! It has no clock, thread or randomness of its own, so a simulator can run it with the real log and the real store.
//!
//! | File | Contents |
//! |---|---|
//! | `store.manifest` | The last checkpoint, and the list of the tables with the state machine's rows as of that checkpoint |
//! | `table-STORE-NUMBER` | An immutable part of those rows |
//! | `store.redb` | The store of version 0.4 and earlier. It takes precedence over a manifest |
//! | `store.redb.old` | That file while it is being migrated. The manifest lists it |
//! | `log-NUMBER-INDEX-TERM` | A segment of the Raft log. It follows the entry with that index and term. A restart needs only the newest |
//! | `log.spare` | A segment that waits to be reused |
//! | `deleted-TIME`, `erased-SEGMENT` | An empty file that says since when the other files have had deleted data, or that they have none |
//! | `incoming-STORE` | Marks the tables of a store that is being created, or copied from the leader. It becomes their manifest |
//! | `store.redb.removed` | The manifest of a removed replica, until its other files are deleted |
//! | `aside-NUMBER/` | A store and its log that were unreadable or belonged to another group. Only the operator deletes them |

mod aside;
mod background;
mod backup;
mod catchup;
mod checkpoint;
mod context;
mod disk;
mod erasure_marker;
mod files;
#[cfg(feature = "instrumented")]
pub mod fuzzing;
mod incoming;
#[cfg(test)]
mod inspect;
mod lifecycle;
mod membership;
mod pacing;
mod peer;
mod probe;
mod readiness;
mod recovery;
mod replica;
mod reporter;
mod restore;
mod scrub;
mod segment;
mod service;
mod sizes;
mod space;
pub(crate) mod store;
mod supervisor;
mod throttle;
mod wal;

use background::catch_panic;
use context::Context;
pub(crate) use context::Random;
use disk::Directory;
pub use disk::{Disk, File};
#[cfg(test)]
pub(crate) use inspect::Inspection;
use lifecycle::Lifecycle;
use reporter::Reporter;
pub use restore::{Restore, Restored};
pub(crate) use sizes::Sizes;
pub use store::MigrationRoom;

use crate::machine::StoreError;
use crate::protocol::{BackupCommand, BackupError, BackupEvent, DiskStatus, ErasureStatus, Input, Output, View};

/// How often the free disk space is checked. The partition also steps this often when nothing else is due.
const DISK_CHECK_INTERVAL_MS: u64 = 1_000;
/// If a call of `step` is this late, the thread counts as having been blocked.
const STALL_MS: u64 = 1_000;

/// All times are milliseconds on one monotonic clock.
pub struct Partition {
    lifecycle: Lifecycle,
    reporter: Reporter,
    directory: Directory,
    sizes: Sizes,
    random: Random,
    /// `None` before the first input.
    view: Option<View>,
    /// When the view arrived.
    view_at: u64,
    /// As of the last step. A replica that closes keeps its deleted data.
    erasure: ErasureStatus,
    /// `u64::MAX` if the file system cannot report its free space.
    free_bytes: u64,
    disk_check_at: u64,
    /// The free space is also checked once this many bytes have been written.
    disk_check_at_bytes: u64,
    stepped_at: u64,
    has_failed: bool,
}

impl Partition {
    /// The disk space that a leader leaves free.
    pub const DISK_RESERVE: u64 = Sizes::DEFAULT.low_disk;
    /// The most files that the partition has open at once. The node keeps that many descriptors from its clients.
    pub const OPEN_FILES_MAX: u64 = Sizes::DEFAULT.open_files_max() as u64;

    /// Touches no file before the first [`Input::View`]. The seed must be different at every start.
    pub fn new(disk: impl Disk + 'static, seed: u64) -> Partition {
        Partition::with_sizes(Box::new(disk), seed, Sizes::DEFAULT)
    }

    pub(crate) fn with_sizes(disk: Box<dyn Disk>, seed: u64, sizes: Sizes) -> Partition {
        Partition {
            lifecycle: Lifecycle::new(),
            reporter: Reporter::default(),
            directory: Directory::new(disk),
            sizes,
            random: Random::new(seed),
            view: None,
            view_at: 0,
            erasure: ErasureStatus::default(),
            free_bytes: u64::MAX,
            disk_check_at: 0,
            disk_check_at_bytes: 0,
            stepped_at: 0,
            has_failed: false,
        }
    }

    /// When to call [`Partition::step`] if no input arrives. It may be in the past.
    pub fn deadline(&self) -> Option<u64> {
        let deadline = self.lifecycle.deadline().map_or(self.disk_check_at, |at| at.min(self.disk_check_at));
        (self.view.is_some() && !self.has_failed).then_some(deadline)
    }

    /// Call this before each step. If the step is late, as after a hanging disk, the delay does not count towards leases and
    /// other deadlines, because clients could not act meanwhile.
    pub fn discount_stall(&mut self, now: u64) {
        let Some(due) = self.deadline() else { return };
        let delay = now.saturating_sub(due.max(self.stepped_at));
        if delay >= STALL_MS {
            self.lifecycle.postpone(delay);
        }
    }

    /// Processes all inputs with one sync of the log. `output` is called before a sync blocks, and must not buffer.
    pub fn step(&mut self, now: u64, inputs: impl IntoIterator<Item = Input>, output: &mut dyn FnMut(Output)) {
        self.stepped_at = now;
        if now >= self.disk_check_at || self.directory.written_bytes() >= self.disk_check_at_bytes {
            self.check_disk(now, output);
        }
        for input in inputs {
            self.on_input(now, input, output);
        }
        self.run(now, output, &mut |lifecycle, reporter, cx| {
            // Opening can take seconds, so the rest waits for a step with a current time.
            if lifecycle.should_open(cx) {
                reporter.report(cx, lifecycle);
                lifecycle.open(cx)?;
                return lifecycle.poll(cx);
            }
            lifecycle.poll(cx)?;
            lifecycle.replica().map_or(Ok(()), |replica| replica.step(cx))?;
            reporter.report(cx, lifecycle);
            lifecycle.replica().map_or(Ok(()), |replica| replica.maintain(cx))?;
            if let Some(replica) = lifecycle.replica() {
                replica.offer_checkpoint(cx);
            }
            Ok(())
        });
        let mut erasure = self.erasure;
        self.run(now, output, &mut |lifecycle, reporter, cx| {
            reporter.report(cx, lifecycle);
            lifecycle.poll_readiness(cx);
            erasure = lifecycle.erasure_status(cx, erasure);
            Ok(())
        });
        self.erasure = erasure;
    }

    /// Takes a checkpoint and closes the files.
    pub fn stop(mut self, now: u64, output: &mut dyn FnMut(Output)) {
        self.run(now, output, &mut |lifecycle, _, cx| lifecycle.replica().map_or(Ok(()), |replica| replica.stop(cx)));
    }

    fn on_input(&mut self, now: u64, input: Input, output: &mut dyn FnMut(Output)) {
        match input {
            Input::View(view) => {
                self.view_at = now;
                if let Some(previous) = self.view.replace(view) {
                    self.run(now, output, &mut |lifecycle, _, cx| {
                        lifecycle.on_view(cx, &previous);
                        Ok(())
                    });
                }
            }
            Input::Request { from, leadership, request } => {
                if let Some(replica) = self.lifecycle.replica() {
                    replica.on_request(from, leadership, request);
                }
            }
            Input::Writes { from, leadership, writes } => {
                if let Some(replica) = self.lifecycle.replica() {
                    for write in writes {
                        replica.on_request(from, leadership, crate::protocol::Request::Write(write));
                    }
                }
            }
            Input::Link { session, is_up } => {
                if let Some(replica) = self.lifecycle.replica() {
                    replica.on_link(session, is_up);
                }
            }
            Input::Peer { session, message } => {
                self.run(now, output, &mut |lifecycle, _, cx| lifecycle.on_peer(cx, session, &message));
            }
            Input::Recover { ticket, discards_data } => self.run(now, output, &mut |lifecycle, _, cx| {
                lifecycle.on_recover(cx, ticket, discards_data);
                Ok(())
            }),
            Input::Backup { ticket, command } => {
                let mut is_handled = false;
                self.run(now, output, &mut |lifecycle, _, cx| {
                    is_handled =
                        lifecycle.replica().map_or(Ok(false), |replica| replica.on_backup(cx, ticket, command))?;
                    Ok(())
                });
                if !is_handled && command != BackupCommand::Cancel {
                    output(Output::Backup { ticket, event: BackupEvent::Failed(BackupError::NoReplica) });
                }
            }
        }
    }

    fn check_disk(&mut self, now: u64, output: &mut dyn FnMut(Output)) {
        self.disk_check_at_bytes = self.directory.written_bytes() + self.sizes.preallocation;
        let (free_bytes, was_low) = (self.directory.free_bytes(), self.free_bytes < self.sizes.low_disk);
        self.free_bytes = free_bytes.unwrap_or(u64::MAX);
        let is_low = self.free_bytes < self.sizes.low_disk;
        if now >= self.disk_check_at {
            self.disk_check_at = now + DISK_CHECK_INTERVAL_MS;
            let unused_stores = aside::count(&self.directory) + u64::from(self.lifecycle.has_foreign_files());
            let sync_micros = self.directory.sync_micros();
            let task_records =
                self.lifecycle.open_replica().map(|replica| replica.task_record_totals()).unwrap_or_default();
            let format = self.lifecycle.open_replica().map_or(0, |replica| replica.format());
            let erasure = self.erasure;
            let status = DiskStatus { free_bytes, is_low, sync_micros, unused_stores, task_records, format, erasure };
            output(Output::Disk(status));
        }
        if is_low != was_low {
            let message = if is_low {
                format!("the disk has less than {} MiB free", self.sizes.low_disk >> 20)
            } else {
                "the disk has enough free space again".to_owned()
            };
            output(Output::Log { is_warning: is_low, message });
        }
    }

    /// Runs `work`, and closes the files if it fails.
    fn run(&mut self, now: u64, output: &mut dyn FnMut(Output), work: &mut Work<'_>) {
        let Partition { lifecycle, reporter, directory, sizes, random, view: Some(view), has_failed: false, .. } = self
        else {
            return;
        };
        let millis = view.millis + now.saturating_sub(self.view_at);
        let mut cx = Context { now, millis, view, directory, sizes, free_bytes: self.free_bytes, random, output };
        let result = catch_panic(|| work(lifecycle, reporter, &mut cx));
        if let (Err(error), None) = (result, directory.sync_failure()) {
            lifecycle.fail(&mut cx, &error);
        }
        if let Some(failure) = directory.sync_failure() {
            self.has_failed = true;
            (cx.output)(Output::Fatal(failure.to_owned()));
        }
    }
}

type Work<'a> = dyn FnMut(&mut Lifecycle, &mut Reporter, &mut Context<'_>) -> Result<(), StoreError> + 'a;
