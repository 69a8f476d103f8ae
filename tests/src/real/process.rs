//! Child processes and threads of tests: children start with default signals, and every wait has a deadline.
//!
//! The tests of other packages include this file by its path, so it uses nothing else of this crate.

use std::io::{self, BufRead, BufReader, Read};
use std::process::{Child, Command, Output, Stdio};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

/// The longest wait for a process, a thread or a pipe.
const WAIT_MAX: Duration = Duration::from_secs(90);
/// The longest time for a whole test, which includes its wait for a turn or for the server's build.
const TEST_MAX: Duration = Duration::from_secs(15 * 60);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Starts a child with the default action for every signal. Otherwise it would inherit those that `nohup` or a shell's `&` ignores.
pub fn spawn(command: &mut Command) -> io::Result<Child> {
    #[cfg(unix)]
    #[allow(unsafe_code, reason = "only code between fork and exec can change the signals of the child alone")]
    // SAFETY: the closure only calls `signal`, which is async-signal-safe.
    unsafe {
        std::os::unix::process::CommandExt::pre_exec(command, || {
            // It fails for SIGKILL and SIGSTOP, which are never ignored.
            for signal in 1..32 {
                _ = libc::signal(signal, libc::SIG_DFL);
            }
            Ok(())
        });
    }
    command.spawn()
}

/// Like [`Command::output`], with [`spawn`] and [`finish`].
#[track_caller]
pub fn output(command: &mut Command) -> io::Result<Output> {
    let mut child = spawn(command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()))?;
    Ok(finish(&mut child))
}

/// Waits until a child has ended, and returns what it wrote to the pipes that were not taken. At the deadline, it kills the child.
#[track_caller]
pub fn finish(child: &mut Child) -> Output {
    fn read_all(pipe: Option<impl Read + Send + 'static>) -> JoinHandle<Vec<u8>> {
        thread::spawn(move || {
            let mut bytes = Vec::new();
            pipe.map(|mut pipe| pipe.read_to_end(&mut bytes));
            bytes
        })
    }
    // The pipes are read meanwhile, because a full one would block the child.
    let (stdout, stderr) = (read_all(child.stdout.take()), read_all(child.stderr.take()));
    let has_ended = poll_until(|| child.try_wait().unwrap().is_some());
    _ = child.kill();
    let output = Output { status: child.wait().unwrap(), stdout: join(stdout), stderr: join(stderr) };
    assert!(has_ended, "the process did not end within {WAIT_MAX:?}: {output:?}");
    output
}

/// Waits for a thread's result, and passes on its panic.
#[track_caller]
pub fn join<T>(thread: JoinHandle<T>) -> T {
    assert!(poll_until(|| thread.is_finished()), "the thread did not end within {WAIT_MAX:?}");
    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Returns false if the deadline passes first.
fn poll_until(mut is_done: impl FnMut() -> bool) -> bool {
    let start = Instant::now();
    while !is_done() {
        if start.elapsed() > WAIT_MAX {
            return false;
        }
        thread::sleep(POLL_INTERVAL);
    }
    true
}

/// Runs a test, and fails it if it takes too long. This is the deadline of its loops, joins and barriers.
pub fn with_deadline(test: impl FnOnce() + Send + 'static) {
    let (running, ended) = channel::<()>();
    let name = thread::current().name().unwrap_or_default().to_owned();
    let run = move || {
        let _running = running;
        test();
    };
    let thread = thread::Builder::new().name(name).spawn(run).unwrap();
    assert!(ended.recv_timeout(TEST_MAX) != Err(RecvTimeoutError::Timeout), "the test did not end within {TEST_MAX:?}");
    join(thread);
}

/// A pipe from a child. On Unix, a read fails if nothing arrives in time.
pub struct Pipe<R>(pub R);

#[cfg(unix)]
impl<R: Read + std::os::fd::AsFd> Read for Pipe<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        use rustix::event::{PollFd, PollFlags, Timespec, poll};
        let timeout = Timespec { tv_sec: WAIT_MAX.as_secs() as _, tv_nsec: 0 };
        if poll(&mut [PollFd::new(&self.0, PollFlags::IN)], Some(&timeout))? == 0 {
            return Err(io::Error::new(io::ErrorKind::TimedOut, "the process has written nothing"));
        }
        self.0.read(buffer)
    }
}

#[cfg(not(unix))]
impl<R: Read> Read for Pipe<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer)
    }
}

/// The lines of a child's output. It panics if the next one does not arrive in time.
pub fn lines<R>(pipe: R) -> impl Iterator<Item = String>
where
    Pipe<R>: Read,
{
    BufReader::new(Pipe(pipe)).lines().map(Result::unwrap)
}
