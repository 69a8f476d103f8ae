//! Ends a command of `wrs work` together with the processes that it has started.

use smol::process::Child;

use crate::interrupt::Interrupt;

/// Sends SIGTERM to the process group that `child` leads, and SIGKILL to what is left of it after a timeout or after `hurry`.
/// Returns at once if the group is empty.
#[cfg(unix)]
pub async fn terminate(child: &mut Child, hurry: &Interrupt) {
    use std::time::{Duration, Instant};

    use rustix::process::{Pid, Signal, kill_process_group, test_kill_process_group};

    /// How long the processes have after each signal. A zombie that nobody reaps stays in its group for ever.
    const EXIT_TIMEOUT: Duration = Duration::from_secs(2);
    /// Only its parent can wait for a process, so the group is polled.
    const POLL_INTERVAL: Duration = Duration::from_millis(10);

    let Some(group) = i32::try_from(child.id()).ok().and_then(Pid::from_raw) else { return };
    for signal in [Signal::TERM, Signal::KILL] {
        if kill_process_group(group, signal).is_err() {
            return;
        }
        let start = Instant::now();
        while start.elapsed() < EXIT_TIMEOUT && (signal == Signal::KILL || !hurry.is_raised()) {
            // This reaps the leader.
            let _ = child.try_status();
            if test_kill_process_group(group).is_err() {
                return;
            }
            smol::Timer::after(POLL_INTERVAL).await;
        }
    }
}

/// Kills `child`.
#[cfg(not(unix))]
pub async fn terminate(child: &mut Child, _hurry: &Interrupt) {
    // An error means that it has exited.
    let _ = child.kill();
}
