//! One node's part of the partition.
//!
//! [`Partition`] is driven by one thread. It blocks on its [`Disk`], which also runs its checkpoints in the background. It has no
//! clock, thread or randomness of its own, so a simulator can run it with the real log and the real store.
//!
//! | File | Contents |
//! |---|---|
//! | `store.redb` | The state machine's rows as of the last checkpoint, and that checkpoint |
//! | `log-NUMBER-INDEX-TERM` | A segment of the Raft log. It follows the entry with that index and term. A restart needs only the newest |
//! | `log.spare` | A segment that waits to be reused |
//! | `store.redb.new` | A store that is being created, or copied from the leader |
//! | `store.redb.removed` | The store of a removed replica, until its log is deleted |

mod background;
mod catchup;
mod changes;
mod checkpoint;
mod context;
mod disk;
mod files;
mod incoming;
#[cfg(test)]
mod inspect;
mod lifecycle;
mod membership;
mod peer;
mod recovery;
mod replica;
mod reporter;
mod segment;
mod service;
mod sizes;
mod store;
mod supervisor;
mod throttle;
mod wal;

use background::catch_panic;
use context::Context;
pub(crate) use context::Random;
use disk::Directory;
pub use disk::{Disk, File};
use lifecycle::Lifecycle;
use reporter::Reporter;
pub(crate) use sizes::Sizes;

use crate::machine::StoreError;
use crate::protocol::{Input, Output, View};

/// How often the free disk space is checked. The partition also steps this often when nothing else is due.
const DISK_CHECK_INTERVAL_MS: u64 = 1_000;

/// All times are milliseconds on one monotonic clock.
pub struct Partition {
    lifecycle: Lifecycle,
    reporter: Reporter,
    directory: Directory,
    sizes: Sizes,
    random: Random,
    /// `None` before the first input.
    view: Option<View>,
    is_disk_low: bool,
    disk_check_at: u64,
    has_failed: bool,
}

impl Partition {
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
            is_disk_low: false,
            disk_check_at: 0,
            has_failed: false,
        }
    }

    /// When to call [`Partition::step`] if no input arrives. It may be in the past.
    pub fn deadline(&self) -> Option<u64> {
        let deadline = self.lifecycle.deadline().map_or(self.disk_check_at, |at| at.min(self.disk_check_at));
        (self.view.is_some() && !self.has_failed).then_some(deadline)
    }

    /// Processes all inputs with one sync of the log. `output` is called before a sync blocks, and must not buffer.
    pub fn step(&mut self, now: u64, inputs: impl IntoIterator<Item = Input>, output: &mut dyn FnMut(Output)) {
        for input in inputs {
            self.on_input(now, input, output);
        }
        if now >= self.disk_check_at {
            self.check_disk(now, output);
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
            lifecycle.replica().map_or(Ok(()), |replica| replica.maintain(cx))
        });
        self.run(now, output, &mut |lifecycle, reporter, cx| {
            reporter.report(cx, lifecycle);
            Ok(())
        });
    }

    /// Takes a checkpoint and closes the files.
    pub fn stop(mut self, now: u64, output: &mut dyn FnMut(Output)) {
        self.run(now, output, &mut |lifecycle, _, cx| {
            lifecycle.replica().map_or(Ok(()), |replica| replica.take_checkpoint(cx))
        });
    }

    fn on_input(&mut self, now: u64, input: Input, output: &mut dyn FnMut(Output)) {
        match input {
            Input::View(view) => {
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
            Input::Peer { session, message } => {
                self.run(now, output, &mut |lifecycle, _, cx| lifecycle.on_peer(cx, session, &message));
            }
            Input::Recover { ticket } => self.run(now, output, &mut |lifecycle, _, cx| {
                lifecycle.on_recover(cx, ticket);
                Ok(())
            }),
        }
    }

    fn check_disk(&mut self, now: u64, output: &mut dyn FnMut(Output)) {
        self.disk_check_at = now + DISK_CHECK_INTERVAL_MS;
        let is_low = self.directory.free_bytes() < self.sizes.low_disk;
        if std::mem::replace(&mut self.is_disk_low, is_low) != is_low {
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
        let mut cx = Context { now, view, directory, sizes, is_disk_low: self.is_disk_low, random, output };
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
