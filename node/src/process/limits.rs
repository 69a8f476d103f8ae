//! The limit on open files.

#[cfg(unix)]
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// macOS reports no hard limit, but before version 11 it may reject a soft limit above its `OPEN_MAX`.
#[cfg(unix)]
const OPEN_MAX: u64 = 10_240;

/// Returns the limit on open files, or `None` if there is no known limit.
pub fn open_files_max() -> Option<u64> {
    #[cfg(unix)]
    return getrlimit(Resource::Nofile).current;
    #[cfg(not(unix))]
    None
}

/// Sets the soft limit on open files to the most that the process can open. If the system refuses, the limit stays as it is.
pub(crate) fn raise_open_files_max() {
    #[cfg(unix)]
    {
        let limit = getrlimit(Resource::Nofile);
        raise(limit, |current| setrlimit(Resource::Nofile, Rlimit { current, ..limit }).is_ok(), enforced_limit);
    }
}

/// `set` changes the soft limit, and returns whether the system has accepted it.
#[cfg(unix)]
fn raise(limit: Rlimit, set: impl Fn(Option<u64>) -> bool, enforced: impl FnOnce() -> Option<u64>) {
    if !set(limit.maximum) && limit.current.is_some_and(|current| current < OPEN_MAX) {
        set(Some(OPEN_MAX));
    }
    // macOS accepts and reports any soft limit, even an unlimited one, but stops at `kern.maxfilesperproc`. The reserves are the
    // highest descriptors, so they work only if the reported limit is the real one.
    if let Some(files) = enforced() {
        set(Some(files));
    }
}

/// The number of descriptors that the kernel allows under the current soft limit.
#[cfg(any(target_os = "linux", target_os = "macos"))]
#[expect(unsafe_code, reason = "rustix has no wrapper for this call")]
fn enforced_limit() -> Option<u64> {
    // SAFETY: `getdtablesize` has no preconditions and is thread-safe.
    u64::try_from(unsafe { libc::getdtablesize() }).ok()
}

#[cfg(all(unix, not(any(target_os = "linux", target_os = "macos"))))]
fn enforced_limit() -> Option<u64> {
    None
}

#[cfg(all(test, unix))]
mod tests {
    use std::cell::Cell;

    use super::*;

    const KERNEL_MAX: u64 = 61_440;

    /// The soft limit after `raise`, on a kernel that accepts limits up to `accepted_max` and opens at most `KERNEL_MAX` files.
    fn raised(current: Option<u64>, maximum: Option<u64>, accepted_max: u64) -> Option<u64> {
        let soft = Cell::new(current);
        let set = |wanted: Option<u64>| {
            let is_accepted = wanted.unwrap_or(u64::MAX) <= accepted_max;
            if is_accepted {
                soft.set(wanted);
            }
            is_accepted
        };
        raise(Rlimit { current, maximum }, set, || Some(soft.get().unwrap_or(u64::MAX).min(KERNEL_MAX)));
        soft.get()
    }

    #[test]
    fn the_soft_limit_rises_to_the_hard_limit() {
        assert_eq!(raised(Some(256), Some(4_096), 4_096), Some(4_096));
    }

    #[test]
    fn a_limit_that_the_kernel_does_not_honor_is_lowered() {
        for (current, maximum) in [(Some(256), None), (None, None), (Some(256), Some(1 << 20)), (Some(1 << 20), None)] {
            assert_eq!(raised(current, maximum, u64::MAX), Some(KERNEL_MAX), "from {current:?} of {maximum:?}");
        }
    }

    #[test]
    fn a_refusal_never_lowers_the_limit() {
        assert_eq!(raised(Some(256), None, KERNEL_MAX), Some(OPEN_MAX));
        assert_eq!(raised(Some(20_000), None, KERNEL_MAX), Some(20_000));
        assert_eq!(raised(Some(256), None, 0), Some(256));
    }
}
