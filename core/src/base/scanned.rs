//! Counts the bytes of a request's fields that are hashed or compared, so that tests can bound that work without a clock.

use std::cell::Cell;

thread_local! {
    static BYTES: Cell<usize> = const { Cell::new(0) };
}

pub(crate) fn add(bytes: usize) {
    BYTES.set(BYTES.get() + bytes);
}

/// Returns the bytes that were counted during `work`.
pub(crate) fn during(work: impl FnOnce()) -> usize {
    let before = BYTES.get();
    work();
    BYTES.get() - before
}
