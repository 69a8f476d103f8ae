//! Counts the copies of a payload, by replacing this program's `memcpy`.
#![allow(unsafe_code, reason = "the C library's function is replaced")]

use std::cell::Cell;
use std::ffi::c_void;

use wrs_benches::micro;
use wrs_benches::micro::stores::{CONCURRENT_POSTS, message};

const COPIES_MAX: u64 = 4;
/// The rig copies where a real node makes a system call: to read the request, and to write the log. A debug assertion encodes each
/// entry again.
const OTHER_COPIES: u64 = 2 + cfg!(debug_assertions) as u64;

thread_local! {
    /// The payload that this thread watches for, and how often it has been copied.
    static WATCHED: Cell<(&'static [u8], u64)> = const { Cell::new((&[], 0)) };
}

unsafe extern "C" {
    fn memmove(to: *mut c_void, from: *const c_void, length: usize) -> *mut c_void;
    fn memmem(haystack: *const u8, length: usize, needle: *const u8, needle_length: usize) -> *const u8;
}

/// Shorter copies cannot contain the payload. Skipping them also avoids recursion, because an unoptimized build of
/// `memcpy` makes short copies itself.
const LENGTH_MIN: usize = 128;

#[unsafe(no_mangle)]
unsafe extern "C" fn memcpy(to: *mut c_void, from: *const c_void, length: usize) -> *mut c_void {
    if length >= LENGTH_MIN {
        let (payload, mut count) = WATCHED.get();
        let mut searched = 0;
        while !payload.is_empty() {
            // SAFETY: the caller promises `length` bytes at `from`, and `searched` is at most that.
            let found =
                unsafe { memmem(from.cast::<u8>().add(searched), length - searched, payload.as_ptr(), payload.len()) };
            if found.is_null() {
                break;
            }
            count += 1;
            searched = found.addr() - from.addr() + payload.len();
        }
        WATCHED.set((payload, count));
    }
    // SAFETY: `memmove` requires less than `memcpy`. The compiler must not turn the call back into one of `memcpy`.
    unsafe { std::hint::black_box(memmove as unsafe extern "C" fn(_, _, _) -> _)(to, from, length) }
}

#[test]
fn a_durable_post_copies_its_payload_at_most_four_times() {
    let case = micro::cases().find(|case| case.name == CONCURRENT_POSTS).unwrap();
    let mut turn = (case.prepare)().unwrap();
    WATCHED.set((message().leak().as_bytes(), 0));
    micro::run(case, &mut turn, case.turns).unwrap();
    let (copies, posts) = (WATCHED.replace((&[], 0)).1, case.turns * case.units);
    let allowed = OTHER_COPIES * posts..=(OTHER_COPIES + COPIES_MAX) * posts;
    assert!(allowed.contains(&copies), "{copies} copies for {posts} posts");
}
