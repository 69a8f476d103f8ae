//! A command of `wrs work` together with the processes that it starts.
//!
//! A terminal's Ctrl-C does not reach the group, so the worker decides when it ends. Dropping a group leaves its processes running.

#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

use std::time::Duration;

#[cfg(unix)]
pub(crate) use self::unix::{ProcessGroup, Stderr};
#[cfg(windows)]
pub(crate) use self::windows::{ProcessGroup, Stderr};

/// How long the processes have after each signal. A zombie that nobody reaps stays in its group for ever.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);
/// Only its parent can wait for a process, so the group is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
