//! The sizes of steps and pages. A simulator shrinks them, so that its few messages and tasks need several of each.

#[cfg(feature = "instrumented")]
thread_local! {
    static ARE_SMALL: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
}

#[cfg(any(test, feature = "instrumented"))]
thread_local! {
    static KEY_LIMIT: std::cell::Cell<Option<u64>> = const { std::cell::Cell::new(None) };
}

/// Chooses the sizes for all partitions on this thread. The replicas of one partition must agree on them.
#[cfg(feature = "instrumented")]
pub fn set_small(are_small: bool) {
    ARE_SMALL.set(are_small);
}

/// Returns `size`, unless a simulator has asked for small steps.
#[inline]
pub(crate) fn scaled<T>(size: T, small: T) -> T {
    #[cfg(feature = "instrumented")]
    let is_small = ARE_SMALL.get();
    #[cfg(not(feature = "instrumented"))]
    let is_small = false;
    if is_small { small } else { size }
}

/// Lowers the number of keys and of records per channel for all partitions on this thread, so that they are evicted.
#[cfg(any(test, feature = "instrumented"))]
pub fn set_key_limit(limit: Option<u64>) {
    KEY_LIMIT.set(limit);
}

#[inline]
pub(crate) fn key_limit() -> Option<u64> {
    #[cfg(any(test, feature = "instrumented"))]
    return KEY_LIMIT.get();
    #[cfg(not(any(test, feature = "instrumented")))]
    None
}
