//! The allocator of both servers, which each installs in its `main.rs`: mimalloc for small blocks, and the system's for the others.
//!
//! Nearly all blocks are small, and mimalloc allocates them faster. It does not suit the buffers of messages. It rounds their sizes up by as
//! much as a quarter, and one live buffer keeps a page of up to 512 KiB resident, so the memory of slow clients would not return.
#![allow(unsafe_code, reason = "two allocators can only be combined by implementing an unsafe trait")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::time::Duration;
use std::{io, thread};

use mimalloc::MiMalloc;

/// The largest block that mimalloc gets.
const SMALL_BYTES_MAX: usize = 1 << 10;
/// How often free pages are looked for. mimalloc keeps them for four seconds first, so that a steady load causes no page faults.
const RELEASE_INTERVAL: Duration = Duration::from_secs(1);

/// Chooses an allocator by the size of each block.
#[derive(Clone, Copy, Debug)]
pub struct Allocator;

#[inline]
fn is_small(size: usize) -> bool {
    size <= SMALL_BYTES_MAX
}

// SAFETY: callers pass a block's current layout, so it always reaches the allocator that has made it. Both uphold the trait's contract.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller's guarantees are passed on unchanged.
        unsafe { if is_small(layout.size()) { MiMalloc.alloc(layout) } else { System.alloc(layout) } }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: as above.
        unsafe { if is_small(layout.size()) { MiMalloc.alloc_zeroed(layout) } else { System.alloc_zeroed(layout) } }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: as above.
        unsafe { if is_small(layout.size()) { MiMalloc.dealloc(block, layout) } else { System.dealloc(block, layout) } }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        // SAFETY: the caller guarantees that the new size is valid with this alignment. A new block does not overlap the old one, and
        // both have room for the bytes that are copied.
        unsafe {
            match (is_small(layout.size()), is_small(new_size)) {
                (true, true) => MiMalloc.realloc(block, layout, new_size),
                (false, false) => System.realloc(block, layout, new_size),
                _ => {
                    let moved = self.alloc(Layout::from_size_align_unchecked(new_size, layout.align()));
                    if !moved.is_null() {
                        moved.copy_from_nonoverlapping(block, layout.size().min(new_size));
                        self.dealloc(block, layout);
                    }
                    moved
                }
            }
        }
    }
}

/// What has to happen before mimalloc starts, which it does before `main`.
#[cfg(target_os = "linux")]
pub(crate) mod startup {
    use std::ffi::c_long;
    use std::sync::atomic::{AtomicBool, Ordering};

    use mimalloc::sys::{mi_option_arena_reserve, mi_option_set_default};
    use rustix::thread::{disable_transparent_huge_pages, transparent_huge_pages_are_disabled};

    /// The address space that mimalloc reserves at a time, at first. It counts towards `ulimit -d` and `ulimit -v`, so the default of
    /// 1 GiB can leave nothing for the large blocks.
    const RESERVATION_KIB: c_long = 64 << 10;

    static INHERITED_HUGE_PAGES: AtomicBool = AtomicBool::new(false);

    // SAFETY: the section holds pointers to functions like this one, and `prepare` needs nothing of Rust's runtime. mimalloc's own
    // constructor has the priority 101, and so runs later.
    #[unsafe(link_section = ".init_array.00100")]
    #[used]
    static PREPARE: extern "C" fn() = prepare;

    extern "C" fn prepare() {
        INHERITED_HUGE_PAGES.store(transparent_huge_pages_are_disabled() == Ok(false), Ordering::Relaxed);
        // SAFETY: it only writes mimalloc's table of options, and no other thread exists yet.
        unsafe { mi_option_set_default(mi_option_arena_reserve, RESERVATION_KIB) };
    }

    /// Undoes mimalloc's ban on huge pages for this process, because the programs that `wrs work` starts would inherit it. A ban that
    /// this process has inherited itself stays.
    pub(crate) fn restore_huge_pages() {
        if INHERITED_HUGE_PAGES.load(Ordering::Relaxed) {
            // A refusal affects only their speed.
            let _ = disable_transparent_huge_pages(false);
        }
    }
}

/// Starts the thread that returns mimalloc's free pages. mimalloc by itself does that only while it is busy, so an idle server would keep
/// its peak.
pub(crate) fn start_releasing() -> io::Result<()> {
    let release = || {
        loop {
            thread::sleep(RELEASE_INTERVAL);
            mimalloc::collect(false);
        }
    };
    thread::Builder::new().name("allocator".to_owned()).spawn(release).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_keeps_its_bytes_and_moves_to_the_allocator_for_its_size() {
        const KEPT: [u8; 16] = *b"0123456789abcdef";
        for align in [1, 8, 64] {
            let mut layout = Layout::from_size_align(KEPT.len(), align).unwrap();
            // SAFETY: each call gets the block's current layout, and every size has room for `KEPT`.
            unsafe {
                let mut block = Allocator.alloc_zeroed(layout);
                assert_eq!(block.cast::<[u8; 16]>().replace(KEPT), [0; 16]);
                for size in [SMALL_BYTES_MAX, SMALL_BYTES_MAX + 1, 1 << 20, SMALL_BYTES_MAX, KEPT.len()] {
                    block = Allocator.realloc(block, layout, size);
                    layout = Layout::from_size_align(size, align).unwrap();
                    assert_eq!((block.cast::<[u8; 16]>().read(), block.addr() % align), (KEPT, 0));
                    assert_eq!(mimalloc::sys::mi_any_heap_contains(block.cast()), size <= SMALL_BYTES_MAX);
                }
                Allocator.dealloc(block, layout);
            }
        }
    }
}
