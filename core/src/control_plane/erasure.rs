//! Erases deleted channels, tokens, webhooks and revocations from the data directory. A snapshot does that, because it replaces the log and
//! the previous snapshot.
//!
//! One starts half a period after the oldest deletion, or at the operator's request. Nothing is stored for this: a restart finds the
//! deletions in the log again. Their age is then unknown, so the snapshot follows soon.

use std::time::Duration;

use super::{Cluster, Directive};
use crate::base::time::{Time, earlier};
use crate::model::catalogue::Command;

/// The delay for a deletion of unknown age. It keeps the snapshot away from the start of the node.
const CATCH_UP_DELAY: Duration = Duration::from_secs(60);

/// What one snapshot erases.
#[derive(Clone, Copy, Default, Debug)]
struct Work {
    /// When its oldest deletion was applied.
    oldest: Option<Time>,
    due: Option<Time>,
    /// The operator's latest request.
    request: Option<u64>,
}

impl Work {
    fn add(&mut self, other: Work) {
        let (oldest, due) = (earlier(self.oldest, other.oldest), earlier(self.due, other.due));
        *self = Work { oldest, due, request: self.request.max(other.request) };
    }

    fn is_empty(&self) -> bool {
        self.oldest.is_none() && self.request.is_none()
    }
}

#[derive(Default, Debug)]
pub(super) struct Erasure {
    /// The deletions since the last snapshot has started. It may contain their data.
    next: Work,
    /// The earlier ones, until the files with their data are removed.
    started: Work,
    /// Whether the snapshot that lacks those is durable.
    is_stored: bool,
}

/// Whether the log may have a name or a secret that the catalogue lacks after this change.
pub(super) fn deletes(command: &Command) -> bool {
    !matches!(command, Command::Create { .. } | Command::Storage(_) | Command::Identify { .. } | Command::Node(_))
}

impl Erasure {
    /// When a snapshot must start. That includes the work of a snapshot that was abandoned.
    pub(super) fn due(&self) -> Option<Time> {
        earlier(self.next.due, self.started.due)
    }

    /// The deletions that were read from the disk have the time 0 so far.
    pub(super) fn on_first_time(&mut self, now: Time) {
        for time in [&mut self.next.oldest, &mut self.next.due].into_iter().flatten() {
            *time = now + time.since(Time::ZERO);
        }
    }

    pub(super) fn on_snapshot_started(&mut self) {
        self.started.add(std::mem::take(&mut self.next));
        self.is_stored = false;
    }

    /// Returns whether the snapshot erases anything.
    pub(super) fn on_snapshot_stored(&mut self) -> bool {
        self.is_stored = !self.started.is_empty();
        self.is_stored
    }

    /// Whether the removal of the files before the last snapshot completes an erasure.
    pub(super) fn awaits_removal(&self) -> bool {
        self.is_stored
    }
}

impl Cluster {
    /// Records that the files have data which the catalogue lacks.
    pub(super) fn note_deletion(&mut self) {
        if self.has_data_dir() {
            let delay = self.config.erase_within.map(|period| period / 2);
            // A change is confirmed only when every node with a lease has applied it.
            let delay = delay.map(|delay| if self.lease.holds(self.now) { delay } else { delay.min(CATCH_UP_DELAY) });
            self.erasure.next.add(Work {
                oldest: Some(self.now),
                due: delay.map(|delay| self.now + delay),
                request: None,
            });
        }
    }

    /// Erases all deletions so far. `Directive::Erased` follows with this or a later request.
    pub(crate) fn erase(&mut self, now: Time, request: u64) {
        self.advance(now);
        if self.has_data_dir() {
            self.erasure.next.add(Work { oldest: None, due: Some(now), request: Some(request) });
        } else {
            self.output.push_back(Directive::Erased(request));
        }
    }

    /// The files before the last snapshot are gone.
    pub(super) fn on_old_files_removed(&mut self) {
        if std::mem::take(&mut self.erasure.is_stored) {
            self.output.extend(std::mem::take(&mut self.erasure.started).request.map(Directive::Erased));
        }
    }

    /// When the oldest deletion was applied whose data may still be in the files.
    pub(crate) fn oldest_deletion(&self) -> Option<Time> {
        earlier(self.erasure.next.oldest, self.erasure.started.oldest)
    }
}
