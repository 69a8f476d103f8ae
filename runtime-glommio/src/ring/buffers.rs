//! The receive buffers that a shard's sockets share, and the buffer ring from which the kernel takes free ones.
//!
//! Invariants: memory that the kernel writes to is never freed, because a shard lives as long as its process. Each
//! buffer is either spare, owned by the kernel, or owned by one [`FilledBuffer`], which cannot be copied.

use std::alloc::{Layout, LayoutError, alloc_zeroed, handle_alloc_error};
use std::io;
use std::slice;
use std::sync::atomic::{AtomicU16, Ordering};

use io_uring::IoUring;
use io_uring::types::BufRingEntry;
use rustix::io::Errno;

/// The number of buffers, a power of two. A socket that finds none free waits for the next iteration.
pub(super) const BUFFERS: u16 = 128;
/// The fewest buffers that stay in use at low load.
pub(super) const BUFFERS_MIN: usize = 32;
/// The size of a buffer, which matches the core's read size. A request that has filled a buffer continues in the next
/// iteration, so smaller buffers would split input that belongs in one write. Only the filled part uses physical
/// memory.
pub(crate) const BUFFER: usize = 64 << 10;
/// The distance between buffers. Small messages touch only the start of a buffer, and the extra cache line keeps the
/// starts from mapping to the same cache sets.
const STRIDE: usize = BUFFER + 64;
/// The id of the only buffer group.
pub(super) const GROUP: u16 = 0;

/// A buffer that the kernel has filled.
pub(crate) struct FilledBuffer {
    buffer: u16,
    pub(super) len: usize,
}

impl FilledBuffer {
    /// Takes ownership of the buffer in a completion, of which the kernel has filled `len` bytes.
    pub(super) fn new(buffer: u16, len: usize) -> Self {
        FilledBuffer { buffer, len }
    }
}

/// The buffers of one shard.
pub(crate) struct Buffers {
    entries: *mut BufRingEntry,
    memory: *mut u8,
    tail: u16,
    /// The buffers that are currently out of use.
    spare: Vec<u16>,
    /// The target number of buffers in use.
    wanted: usize,
}

/// The layout of the buffer ring, which occupies whole pages. The kernel requires page alignment, and the page size
/// varies: 4 KiB on most machines, 16 KiB on a Raspberry Pi 5, and 64 KiB on some servers.
fn list_layout(page: usize) -> Result<Layout, LayoutError> {
    Ok(Layout::array::<BufRingEntry>(usize::from(BUFFERS))?.align_to(page)?.pad_to_align())
}

fn zeroed(layout: Layout) -> *mut u8 {
    // SAFETY: no layout here has a size of zero.
    let start = unsafe { alloc_zeroed(layout) };
    if start.is_null() { handle_alloc_error(layout) } else { start }
}

impl Buffers {
    /// Allocates the buffers, registers them with the ring and offers all of them to the kernel.
    pub(super) fn new(uring: &IoUring) -> io::Result<Self> {
        let page = rustix::param::page_size();
        let entries = zeroed(list_layout(page).map_err(io::Error::other)?).cast();
        // The buffers need no alignment. Without one, the allocator provides zeroed pages without touching them.
        let memory = Layout::array::<u8>(usize::from(BUFFERS) * STRIDE).map_err(io::Error::other)?;
        let mut buffers =
            Buffers { entries, memory: zeroed(memory), tail: 0, spare: Vec::new(), wanted: BUFFERS.into() };
        // SAFETY: the buffer ring has `BUFFERS` entries and is never freed.
        unsafe { uring.submitter().register_buf_ring_with_flags(entries as u64, BUFFERS, GROUP, 0) }
            .map_err(|error| registration_error(error, page))?;
        for buffer in 0..BUFFERS {
            buffers.offer(buffer);
        }
        Ok(buffers)
    }

    fn start(&self, buffer: u16) -> *mut u8 {
        // SAFETY: the index is below `BUFFERS`, so the offset is within the allocation.
        unsafe { self.memory.add(usize::from(buffer % BUFFERS) * STRIDE) }
    }

    /// Returns the received bytes.
    pub(crate) fn bytes(&mut self, filled: &FilledBuffer) -> &mut [u8] {
        // SAFETY: each buffer has at most one `FilledBuffer`, and the kernel does not write to it while that exists.
        // The memory is initialized, because it was allocated zeroed.
        unsafe { slice::from_raw_parts_mut(self.start(filled.buffer), filled.len.min(BUFFER)) }
    }

    pub(super) fn in_use(&self) -> usize {
        usize::from(BUFFERS) - self.spare.len()
    }

    /// Adjusts the number of buffers in use after a wait that has filled `filled_count` of them. The kernel uses them
    /// round-robin, so every surplus buffer evicts others from the CPU cache. The number falls slowly, and returns to
    /// the maximum as soon as the buffers run out.
    pub(crate) fn adapt(&mut self, filled_count: usize) {
        let needed = if filled_count >= self.in_use() { BUFFERS.into() } else { filled_count + filled_count / 2 };
        self.wanted = needed.max(self.wanted - 1).clamp(BUFFERS_MIN, BUFFERS.into());
        while self.in_use() < self.wanted
            && let Some(buffer) = self.spare.pop()
        {
            self.offer(buffer);
        }
    }

    /// Returns a buffer to the kernel, or sets it aside if too many are in use.
    pub(crate) fn give_back(&mut self, filled: FilledBuffer) {
        if self.in_use() > self.wanted {
            self.spare.push(filled.buffer);
        } else {
            self.offer(filled.buffer);
        }
    }

    fn offer(&mut self, buffer: u16) {
        let start = self.start(buffer);
        // SAFETY: the index is within the buffer ring, and the kernel does not read entries beyond the tail. The tail
        // is stored in a reserved field of the first entry, which overlaps no other field.
        unsafe {
            let entry = &mut *self.entries.add(usize::from(self.tail % BUFFERS));
            entry.set_addr(start as u64);
            entry.set_len(BUFFER as u32);
            entry.set_bid(buffer);
            self.tail = self.tail.wrapping_add(1);
            (*BufRingEntry::tail(self.entries).cast::<AtomicU16>()).store(self.tail, Ordering::Release);
        }
    }
}

/// Explains a failed registration. A kernel that has created the ring supports buffer rings, so `EINVAL` must not be
/// reported as an old kernel.
fn registration_error(error: io::Error, page: usize) -> io::Error {
    match Errno::from_io_error(&error) {
        Some(Errno::INVAL) => io::Error::other(format!(
            "cannot register the io_uring receive buffers (the page size is {} KiB): {error}",
            page >> 10
        )),
        _ => error,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffer_ring_is_aligned_and_padded_to_any_page_size() {
        for page in [4 << 10, 16 << 10, 64 << 10] {
            let layout = list_layout(page).unwrap();
            assert_eq!((layout.align(), layout.size() % page), (page, 0), "{page}");
            assert!(layout.size() >= usize::from(BUFFERS) * size_of::<BufRingEntry>());
            let start = zeroed(layout);
            assert_eq!(start as usize % page, 0);
            // SAFETY: the memory was allocated with this layout and is not shared.
            unsafe { std::alloc::dealloc(start, layout) };
        }
    }

    #[test]
    fn rejected_buffer_ring_is_not_reported_as_an_old_kernel() {
        let message = registration_error(io::Error::from(Errno::INVAL), 64 << 10).to_string();
        assert!(message.contains("64 KiB") && message.contains("buffers"), "{message}");
        let other = registration_error(io::Error::from(Errno::NOMEM), 64 << 10);
        assert_eq!(Errno::from_io_error(&other), Some(Errno::NOMEM), "other errors are unchanged");
    }
}
