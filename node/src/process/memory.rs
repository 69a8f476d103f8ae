//! Returns the memory of closed connections to the operating system.
//!
//! glibc releases free memory only at the end of a heap. After many slow clients have left, small allocations of other
//! clients remain scattered over the heap, and the process would keep hundreds of megabytes. So when usage drops well
//! below its peak, glibc is asked to release every free page.
//!
//! This module uses `unsafe` to call the C function `malloc_trim`.
#![allow(unsafe_code)]

use std::sync::Once;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

/// The estimated memory of a connection, excluding its backlog. It is about right with TLS, and too high without.
const BYTES_PER_CONNECTION: usize = 16 << 10;
/// How much memory must have been freed before a trim is worth its cost.
const TRIM_BYTES_MIN: usize = 16 << 20;
/// Free memory that a thread may keep at the end of its heap once input has arrived in bulk, in bytes.
const BULK_RETAINED_BYTES: usize = 8 << 20;

/// Lets the allocator keep the memory of one large message for the next. Call it when input arrives in bulk.
///
/// glibc keeps twice the largest block that it has ever freed (mallopt(3), "dynamic mmap threshold"). With a few large
/// messages in flight, it would constantly release their pages and fault them in again. Freeing one untouched block
/// raises that threshold. Unlike `mallopt`, this lets it keep growing for larger messages, and respects an operator's
/// own setting.
pub(crate) fn retain_bulk_memory() {
    static RAISED: Once = Once::new();
    RAISED.call_once(|| drop(std::hint::black_box(Vec::<u8>::with_capacity(BULK_RETAINED_BYTES / 2))));
}

/// One shard's part in tracking the node's memory usage.
#[derive(Debug, Default)]
pub struct Memory {
    /// This shard's estimated usage at the end of its last iteration.
    own: usize,
}

impl Memory {
    /// Call this at the end of an iteration with the number of connections and their unsent bytes, for this shard and
    /// for the whole node. It starts a trim if usage has dropped enough.
    pub fn update(&mut self, own: (usize, usize), node: impl FnOnce() -> (usize, usize)) {
        /// The peak usage since the last trim.
        static PEAK: AtomicUsize = AtomicUsize::new(0);
        let used = |(connections, waiting): (usize, usize)| connections * BYTES_PER_CONNECTION + waiting;
        if std::mem::replace(&mut self.own, used(own)) == used(own) {
            return;
        }
        let used = used(node());
        if should_trim(PEAK.fetch_max(used, Ordering::Relaxed), used) {
            PEAK.store(used, Ordering::Relaxed);
            trim_in_background();
        }
    }
}

/// Whether usage has dropped by at least half of its peak, and by at least [`TRIM_BYTES_MIN`].
fn should_trim(peak: usize, used: usize) -> bool {
    used <= peak / 2 && peak - used >= TRIM_BYTES_MIN
}

/// Releases free pages on a separate thread, because that takes several milliseconds per hundred megabytes.
fn trim_in_background() {
    /// The number of requests that the thread has not completed. It is zero if no thread is running.
    static REQUESTS: AtomicUsize = AtomicUsize::new(0);
    let work = || {
        let mut requests = REQUESTS.load(Ordering::Relaxed);
        loop {
            trim();
            // Trim again if there was a new request, because more memory may have been freed.
            match REQUESTS.compare_exchange(requests, 0, Ordering::Relaxed, Ordering::Relaxed) {
                Ok(_) => return,
                Err(current) => requests = current,
            }
        }
    };
    if REQUESTS.fetch_add(1, Ordering::Relaxed) == 0
        && thread::Builder::new().name("memory".to_owned()).spawn(work).is_err()
    {
        // Let the next request try again.
        REQUESTS.store(0, Ordering::Relaxed);
    }
}

#[cfg(all(target_os = "linux", target_env = "gnu"))]
fn trim() {
    // SAFETY: `malloc_trim` has no preconditions and is thread-safe.
    unsafe { libc::malloc_trim(0) };
}

/// Other allocators release memory by themselves, or have no call for it.
#[cfg(not(all(target_os = "linux", target_env = "gnu")))]
fn trim() {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trims_when_half_and_at_least_the_minimum_is_freed() {
        let should_trim = |peak: usize, used: usize| should_trim(peak << 20, used << 20);
        assert!(!should_trim(100, 51) && should_trim(100, 50));
        assert!(!should_trim(20, 5) && should_trim(20, 4), "the minimum is 16 MiB");
        assert!(!should_trim(0, 0) && !should_trim(0, 100));
    }
}
