//! Work that runs beside the partition's thread.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, PoisonError};

use super::disk::Directory;
use crate::machine::StoreError;

enum State {
    Waiting(Box<dyn FnOnce() -> Result<(), StoreError> + Send>),
    Done(Result<(), StoreError>),
}

/// The thread that runs the work holds the lock. Dropping this waits for work that has started, and cancels any other.
pub(super) struct Background(Arc<Mutex<State>>);

/// redb can panic on a damaged file, so a panic counts as damage.
pub(super) fn catch_panic<T>(work: impl FnOnce() -> Result<T, StoreError>) -> Result<T, StoreError> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|panic| {
        let message = panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref::<&str>().copied());
        Err(StoreError::Damaged(format!("panic: {}", message.unwrap_or("no message"))))
    })
}

fn run_once(state: &Mutex<State>) -> Result<(), StoreError> {
    let mut state = state.lock().unwrap_or_else(PoisonError::into_inner);
    let result = match std::mem::replace(&mut *state, State::Done(Ok(()))) {
        State::Waiting(work) => catch_panic(work),
        State::Done(result) => result,
    };
    *state = State::Done(result.clone());
    result
}

impl Background {
    pub(super) fn start(
        directory: &Directory,
        work: impl FnOnce() -> Result<(), StoreError> + Send + 'static,
    ) -> Background {
        let background = Background(Arc::new(Mutex::new(State::Waiting(Box::new(work)))));
        let state = Arc::clone(&background.0);
        if !directory.spawn(Box::new(move || drop(run_once(&state)))) {
            // The result stays in the state.
            let _ = background.wait();
        }
        background
    }

    /// `None` until the work is done.
    pub(super) fn result(&self) -> Option<Result<(), StoreError>> {
        match &*self.0.try_lock().ok()? {
            State::Waiting(_) => None,
            State::Done(result) => Some(result.clone()),
        }
    }

    /// Runs the work on this thread if it has not started.
    pub(super) fn wait(&self) -> Result<(), StoreError> {
        run_once(&self.0)
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let cancelled = std::mem::replace(&mut *state, State::Done(Ok(())));
        let _ = catch_unwind(AssertUnwindSafe(|| drop(cancelled)));
    }
}
