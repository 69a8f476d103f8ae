//! On Windows, the command runs in a job object. It is suspended until it has joined the job, so none of its children can escape.

use std::io;
use std::process::{ChildStderr, ChildStdin, Command, ExitStatus, Stdio};
use std::time::Instant;

use process_wrap::std::{ChildWrapper, CommandWrap, CreationFlags, JobObject};
use smol::{Timer, Unblock};

use super::{EXIT_TIMEOUT, POLL_INTERVAL};
use crate::interrupt::Interrupt;
use crate::stderr::remark;

/// The flag of `CreateProcess` with which a process and its children ignore the console's Ctrl-C.
const CREATE_NEW_PROCESS_GROUP: u32 = 0x200;
/// The buffer between a pipe and the thread that blocks on it. The default is 8 MiB.
const PIPE_BUFFER_BYTES: usize = 64 << 10;

pub(crate) type Stderr = Unblock<ChildStderr>;

pub(crate) struct ProcessGroup {
    job: Box<dyn ChildWrapper>,
}

impl ProcessGroup {
    /// Starts a command with a pipe as its standard input.
    pub(crate) fn spawn(mut command: Command, stderr: Stdio) -> io::Result<Self> {
        command.stdin(Stdio::piped()).stderr(stderr);
        let job = CommandWrap::from(command).wrap(CreationFlags(CREATE_NEW_PROCESS_GROUP)).wrap(JobObject).spawn()?;
        Ok(ProcessGroup { job })
    }

    pub(crate) fn take_pipes(&mut self) -> (Option<Unblock<ChildStdin>>, Option<Stderr>) {
        let stdin = self.job.stdin().take().map(|pipe| Unblock::with_capacity(PIPE_BUFFER_BYTES, pipe));
        let stderr = self.job.stderr().take().map(|pipe| Unblock::with_capacity(PIPE_BUFFER_BYTES, pipe));
        (stdin, stderr)
    }

    /// Waits for the command itself, but not for its children. It polls, because a blocking wait could not be cancelled.
    pub(crate) async fn status(&mut self) -> io::Result<ExitStatus> {
        loop {
            if let Some(status) = self.try_status()? {
                return Ok(status);
            }
            Timer::after(POLL_INTERVAL).await;
        }
    }

    pub(crate) fn try_status(&mut self) -> io::Result<Option<ExitStatus>> {
        self.job.inner_mut().try_wait()
    }

    /// Kills all processes of the job at once, because Windows has no SIGTERM, and waits for them to end.
    pub(crate) async fn terminate(&mut self, _hurry: &Interrupt) {
        if let Err(error) = self.job.start_kill() {
            remark(&format!("cannot terminate the command: {error}"));
        }
        let start = Instant::now();
        while start.elapsed() < EXIT_TIMEOUT && matches!(self.job.try_wait(), Ok(None)) {
            Timer::after(POLL_INTERVAL).await;
        }
    }
}
