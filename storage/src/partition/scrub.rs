//! Verifies an open store again and again in the background, to find damage in data that nobody reads.

use super::background::{Background, Cancellation};
use super::context::Context;
use super::store::Store;
use crate::machine::StoreError;

/// The interval grows with the store, so that scrubs cover this many bytes per millisecond on average: 1 GiB in about an hour.
const BYTES_PER_MS: u64 = 256;

struct Running {
    work: Background<()>,
    cancellation: Cancellation,
}

pub(super) struct Scrub {
    due_at: u64,
    running: Option<Running>,
    /// Whether all tables have been verified since the store was opened.
    has_passed: bool,
}

fn next_due(cx: &Context<'_>, store: &Store) -> u64 {
    cx.now + cx.sizes.scrub_interval_ms + store.file_bytes() / BYTES_PER_MS
}

impl Scrub {
    pub(super) fn new(cx: &Context<'_>, store: &Store) -> Scrub {
        let has_passed = store.has_verified_tables();
        let due_at = if has_passed { next_due(cx, store) } else { cx.now + cx.sizes.first_scrub_ms };
        Scrub { due_at, running: None, has_passed }
    }

    /// Starts a scrub if one is due, and fails if the last one has found damage.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>, store: &Store) -> Result<(), StoreError> {
        if self.running.is_none() && cx.now >= self.due_at && store.is_checked() {
            let cancellation = Cancellation::default();
            let work = Background::start(cx.directory, store.verification(cancellation.clone()));
            self.running = Some(Running { work, cancellation });
        }

        let Some(running) = self.running.take_if(|running| running.work.is_done()) else { return Ok(()) };
        self.due_at = next_due(cx, store);
        match running.work.wait() {
            Err(StoreError::Damaged(reason)) => return Err(StoreError::Damaged(format!("found by a scrub: {reason}"))),
            Err(error) => cx.warn(format!("a scrub has failed, and will be repeated: {error}")),
            Ok(()) => self.has_passed = true,
        }
        Ok(())
    }

    #[cfg(test)]
    pub(super) fn has_passed(&self) -> bool {
        self.has_passed
    }
}

impl Drop for Scrub {
    fn drop(&mut self) {
        if let Some(running) = &self.running {
            running.cancellation.cancel();
        }
    }
}
