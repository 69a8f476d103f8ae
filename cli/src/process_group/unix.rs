//! On Unix, the command leads a process group.

use std::io;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitStatus, Stdio};
use std::time::Instant;

use rustix::process::{Pid, Signal, kill_process_group, test_kill_process_group};
use smol::Timer;
use smol::process::{Child, ChildStderr, ChildStdin};

use super::{EXIT_TIMEOUT, POLL_INTERVAL};
use crate::interrupt::Interrupt;

pub(crate) type Stderr = ChildStderr;

pub(crate) struct ProcessGroup {
    leader: Child,
}

impl ProcessGroup {
    /// Starts a command with a pipe as its standard input.
    pub(crate) fn spawn(mut command: Command, stderr: Stdio) -> io::Result<Self> {
        command.process_group(0);
        let leader = smol::process::Command::from(command).stdin(Stdio::piped()).stderr(stderr).spawn()?;
        Ok(ProcessGroup { leader })
    }

    pub(crate) fn take_pipes(&mut self) -> (Option<ChildStdin>, Option<Stderr>) {
        (self.leader.stdin.take(), self.leader.stderr.take())
    }

    /// Waits for the command itself, but not for its children.
    pub(crate) async fn status(&mut self) -> io::Result<ExitStatus> {
        self.leader.status().await
    }

    pub(crate) fn try_status(&mut self) -> io::Result<Option<ExitStatus>> {
        self.leader.try_status()
    }

    /// Sends SIGTERM to the group, and SIGKILL to what is left of it after a timeout or after `hurry`.
    /// Returns at once if the group is empty.
    pub(crate) async fn terminate(&mut self, hurry: &Interrupt) {
        let Some(group) = i32::try_from(self.leader.id()).ok().and_then(Pid::from_raw) else { return };
        for signal in [Signal::TERM, Signal::KILL] {
            if kill_process_group(group, signal).is_err() {
                return;
            }
            let start = Instant::now();
            while start.elapsed() < EXIT_TIMEOUT && (signal == Signal::KILL || !hurry.is_raised()) {
                // This reaps the leader.
                let _ = self.try_status();
                if test_kill_process_group(group).is_err() {
                    return;
                }
                Timer::after(POLL_INTERVAL).await;
            }
        }
    }
}
