//! The allocator of both servers, which each installs in its `main.rs`, and the return of its free memory to the operating system.

use std::time::Duration;
use std::{io, thread};

pub use mimalloc::MiMalloc as Allocator;

/// How often free memory is looked for. mimalloc keeps it for four seconds first, so that a steady load causes no page faults.
const RELEASE_INTERVAL: Duration = Duration::from_secs(1);

/// Undoes mimalloc's ban on huge pages for this process, because the programs that `wrs work` starts would inherit it.
pub(crate) fn allow_huge_pages() {
    // A refusal affects only their speed.
    #[cfg(target_os = "linux")]
    let _ = rustix::thread::disable_transparent_huge_pages(false);
}

/// Starts the thread that returns free memory. mimalloc by itself does that only while it is busy, so an idle server would keep its peak.
pub(crate) fn start_releasing() -> io::Result<()> {
    let release = || {
        loop {
            thread::sleep(RELEASE_INTERVAL);
            mimalloc::collect(false);
        }
    };
    thread::Builder::new().name("memory".to_owned()).spawn(release).map(drop)
}
