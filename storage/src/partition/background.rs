//! Runs slow disk work, such as checkpoints, merges and verification, on another thread while the storage thread continues.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::disk::Directory;
use crate::machine::StoreError;

/// How often the storage thread polls for the end of background work that it is waiting for.
pub(super) const POLL_MS: u64 = 10;

enum State<T> {
    Waiting(Box<dyn FnOnce() -> Result<T, StoreError> + Send>),
    Done(Result<T, StoreError>),
    /// The result was taken, or the work was cancelled.
    Ended,
}

/// The thread that runs the work holds the lock. Dropping this waits for work that has started, and cancels any other.
pub(super) struct Background<T>(Arc<Mutex<State<T>>>);

/// Asks work that has started to end early.
#[derive(Clone, Default)]
pub(super) struct Cancellation(Arc<AtomicBool>);

fn cancelled() -> StoreError {
    StoreError::Io("the work was cancelled".to_owned())
}

impl Cancellation {
    pub(super) fn cancel(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    pub(super) fn check(&self) -> Result<(), StoreError> {
        if self.0.load(Ordering::Relaxed) { Err(cancelled()) } else { Ok(()) }
    }
}

/// redb can panic on a damaged file, so a panic counts as damage.
pub(super) fn catch_panic<T>(work: impl FnOnce() -> Result<T, StoreError>) -> Result<T, StoreError> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|panic| {
        let message = panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref::<&str>().copied());
        Err(StoreError::Damaged(format!("panic: {}", message.unwrap_or("no message"))))
    })
}

fn run_once<T>(state: &Mutex<State<T>>) -> MutexGuard<'_, State<T>> {
    let mut state = state.lock().unwrap_or_else(PoisonError::into_inner);
    *state = match std::mem::replace(&mut *state, State::Ended) {
        State::Waiting(work) => State::Done(catch_panic(work)),
        other => other,
    };
    state
}

impl<T: Send + 'static> Background<T> {
    pub(super) fn start(directory: &Directory, work: impl FnOnce() -> Result<T, StoreError> + Send + 'static) -> Self {
        let background = Background(Arc::new(Mutex::new(State::Waiting(Box::new(work)))));
        let state = Arc::clone(&background.0);
        if !directory.spawn(Box::new(move || drop(run_once(&state)))) {
            drop(run_once(&background.0));
        }
        background
    }

    pub(super) fn is_done(&self) -> bool {
        self.0.try_lock().is_ok_and(|state| matches!(*state, State::Done(_)))
    }

    /// Runs the work on this thread if it has not started.
    pub(super) fn wait(self) -> Result<T, StoreError> {
        match std::mem::replace(&mut *run_once(&self.0), State::Ended) {
            State::Done(result) => result,
            State::Waiting(_) | State::Ended => Err(cancelled()),
        }
    }
}

impl<T> Drop for Background<T> {
    fn drop(&mut self) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = State::Ended;
    }
}
