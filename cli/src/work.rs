//! `wrs work`: runs a command for each task of a work queue.

use std::cell::{Cell, RefCell};
use std::io::Write;
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;

use smol::future::{or, pending};
use smol::io::{AsyncReadExt, AsyncWriteExt};
use smol::lock::OnceCell;
use smol::{LocalExecutor, Timer};
use wrs_core::config::Config;

use crate::arguments::Arguments;
use crate::credentials::Credentials;
use crate::failure::Failure;
use crate::grammar::{Grammar, flag};
use crate::interrupt::Interrupt;
use crate::leases::{Loss, Outcome, Queue, Task};
use crate::process_group::{ProcessGroup, Stderr};
use crate::stderr::remark;

/// The grammar of `work`.
pub(crate) const GRAMMAR: Grammar = Grammar {
    usage: "work CHANNEL [--concurrency N] [--count N] -- COMMAND [ARGUMENT…]",
    about: "Runs COMMAND for each task of a work queue, with the task on standard input and TASK_ID, TASK_ATTEMPT, \
            TASK_NAME, TASK_USER and TASK_GROUP in its environment. Exit code 0 acks the task, and any other nacks \
            it. A cancel or a lost lease terminates it. Ctrl-C or SIGTERM lets it finish, and a second one \
            terminates it.",
    flags: &[
        flag("--concurrency", "N", "run up to N commands at once (default: 1)").or("-c"),
        flag("--count", "N", "exit after N tasks"),
        flag("--lease", "TIME", "length of each lease, such as 2m (default: the queue's)"),
        flag("--time-limit", "TIME", "terminate a command after TIME, and nack its task"),
        flag("--stop-timeout", "TIME", "TIME into a stop, terminate commands and release tasks"),
        flag("--send-stderr", "", "store the end of standard error with a failure"),
    ],
    positionals: 1..=usize::MAX,
    ..Grammar::PLAIN
};

/// Each command has a connection of its own.
const CONCURRENCY_MAX: usize = 256;
/// How long a worker that is stopping tries to report the result of a task.
const REPORT_TIMEOUT: Duration = Duration::from_secs(15);
/// How long the nack of a terminated command may take.
const ABORT_TIMEOUT: Duration = Duration::from_secs(2);
/// How much of a command's standard error is kept. With the exit status, it fits into a task's error.
const STDERR_TAIL_BYTES: usize = 960;
/// How long standard error is read after a command has ended, in case another process keeps it open.
const STDERR_TIMEOUT: Duration = Duration::from_millis(200);
/// The maximum of `--time-limit` and `--stop-timeout`: 30 days.
const LIMIT_MS_MAX: u64 = 30 * 86_400_000;
/// How long no task is leased after a suspect has started. The bound keeps a long task from idling the other slots.
const SUSPECT_PAUSE: Duration = Duration::from_secs(10);

/// Why a command has ended. Once it has been sent a signal, its exit status no longer says whether it has finished.
#[derive(Clone, Copy)]
enum End {
    Exited(ExitStatus),
    LeaseLost,
    TimeLimit(Duration),
    /// The worker is stopping. The command was not started, or has outlasted `--stop-timeout`.
    Stopped,
}

struct Worker<'a> {
    queue: Queue<'a>,
    program: String,
    arguments: Vec<String>,
    sends_stderr: bool,
    time_limit: Option<Duration>,
    stop_timeout: Option<Duration>,
    /// How many more tasks it may start.
    remaining: Cell<u64>,
    /// The first signal, or a failure: no further tasks are leased.
    stop: Interrupt,
    /// The second signal.
    abort: Interrupt,
    /// The third signal: commands get no more time to exit.
    kill: Interrupt,
    /// The first failure.
    failure: RefCell<Option<Failure>>,
}

/// Processes tasks until the worker is stopped.
pub(crate) async fn run(mut arguments: Arguments, config: &Config) -> Result<(), Failure> {
    let concurrency = arguments.number("--concurrency", 1..=CONCURRENCY_MAX)?.unwrap_or(1);
    let count = arguments.number("--count", 1..=u64::MAX)?.unwrap_or(u64::MAX);
    let period = arguments.duration("--lease", 1_000..=12 * 3_600_000)?;
    let time_limit = arguments.duration("--time-limit", 1_000..=LIMIT_MS_MAX)?;
    let stop_timeout = arguments.duration("--stop-timeout", 0..=LIMIT_MS_MAX)?;
    let mut command = arguments.take_literal().into_iter();
    let program = command.next().ok_or_else(|| Failure::usage("COMMAND is missing: put it after --"))?;
    let [stop, abort, kill] = Interrupt::install_each();
    // Commands have their own process groups, so they would outlive a worker that the terminal's other signals end.
    #[cfg(unix)]
    {
        stop.add_hangup();
        for interrupt in [&stop, &abort] {
            interrupt.add_signal(async_signal::Signal::Quit);
        }
    }
    let credentials = stop.unless(Credentials::take(&mut arguments, config)).await?;
    arguments.done()?;
    let worker = Worker {
        queue: Queue::new(credentials, period),
        program,
        arguments: command.collect(),
        sends_stderr: arguments.has("--send-stderr"),
        time_limit,
        stop_timeout,
        remaining: Cell::new(count),
        stop,
        abort,
        kill,
        failure: RefCell::new(None),
    };
    let executor = LocalExecutor::new();
    let slots: Vec<_> = (0..concurrency).map(|_| executor.spawn(worker.run_slot())).collect();
    let _announcement = executor.spawn(async {
        worker.stop.raised().await;
        if worker.failure.borrow().is_none() {
            remark("stopping after the current tasks; a second signal terminates them");
        }
    });
    for slot in slots {
        executor.run(slot).await;
    }
    worker.failure.take().map_or(Ok(()), Err)
}

/// Completes `timeout` after `signal` has been raised.
async fn after(signal: &Interrupt, timeout: Duration) {
    signal.raised().await;
    Timer::after(timeout).await;
}

/// Copies a command's standard error to this process's, and keeps its end.
async fn copy_stderr(stderr: &mut Option<Stderr>, tail: &mut Vec<u8>) {
    let mut buffer = [0; 4_096];
    while let Some(stderr) = stderr
        && let Ok(count @ 1..) = stderr.read(&mut buffer).await
    {
        let bytes = buffer.get(..count).unwrap_or_default();
        // The command's result does not depend on whether anybody reads this.
        let _ = std::io::stderr().write_all(bytes);
        tail.extend_from_slice(bytes);
        tail.drain(..tail.len().saturating_sub(STDERR_TAIL_BYTES));
    }
}

impl Worker<'_> {
    /// Processes one task after another.
    async fn run_slot(&self) {
        while let Some(remaining) = self.remaining.get().checked_sub(1).filter(|_| !self.stop.is_raised()) {
            self.remaining.set(remaining);
            let result = match self.abort.unless(self.queue.lease(&self.stop)).await {
                Ok(task) => {
                    let result = self.process(&task).await;
                    self.queue.finish(&task);
                    result
                }
                Err(Failure::Interrupted) => return,
                Err(failure) => Err(failure),
            };
            if let Err(failure) = result {
                self.failure.borrow_mut().get_or_insert(failure);
                self.stop.raise();
            }
        }
    }

    async fn process(&self, task: &Task) -> Result<(), Failure> {
        let label = task.label();
        let mut tail = Vec::new();
        let end = self.attempt(task, &mut tail).await;
        let failed =
            |why: String| Outcome::Failed(format!("{why}\n{}", String::from_utf8_lossy(&tail)).trim_end().to_owned());
        let outcome = match end {
            Ok(End::Exited(status)) if status.success() => Outcome::Done,
            Ok(End::Exited(status)) => {
                remark(&format!("{label} failed with {status}"));
                failed(status.to_string())
            }
            Ok(End::LeaseLost) => return Ok(()),
            Ok(End::TimeLimit(limit)) => {
                remark(&format!("{label} exceeded its time limit, so its command was terminated"));
                failed(format!("The handler exceeded its time limit of {} seconds", limit.as_secs_f64()))
            }
            Ok(End::Stopped) => {
                remark(&format!("releasing {label}, because the worker is stopping"));
                Outcome::Released
            }
            Err(Failure::Interrupted) => Outcome::Abandoned,
            Err(_) => Outcome::Released,
        };
        let give_up = async {
            or(after(&self.stop, REPORT_TIMEOUT), after(&self.abort, ABORT_TIMEOUT)).await;
            Err(Failure::refused(format!("cannot report the result of {label}; it runs again when its lease ends")))
        };
        let settle = async {
            // The refusal of one lease is no reason to stop. If it concerns the whole queue, the next lease is refused too.
            if let Err(Failure::Refused(why)) = self.queue.settle(task, outcome).await {
                remark(&format!("the result of {label} was refused, so the task may run again: {why}"));
            }
            Ok(())
        };
        let settled = or(settle, give_up).await;
        end.and(settled)
    }

    /// Keeps the task's lease until its command and that command's children have ended.
    async fn attempt(&self, task: &Task, tail: &mut Vec<u8>) -> Result<End, Failure> {
        let lease_lost = OnceCell::new();
        let keep_lease = async {
            let why = match self.queue.keep(task).await {
                Loss::Reported => "was cancelled or its lease has ended",
                Loss::Expired => "has lost its lease, which could not be extended in time",
            };
            remark(&format!("{} {why}; stopping its command", task.label()));
            let _ = lease_lost.set(()).await;
            pending().await
        };
        let run = async {
            let execute = self.execute(task, self.interruption(&lease_lost), tail);
            if task.is_suspect() { self.isolate(task, execute).await } else { execute.await }
        };
        or(run, keep_lease).await
    }

    /// Completes when the command must be terminated. The time limit counts from the first poll.
    async fn interruption(&self, lease_lost: &OnceCell<()>) -> End {
        let lost = async {
            lease_lost.wait().await;
            End::LeaseLost
        };
        let timed_out = async {
            let Some(limit) = self.time_limit else { return pending().await };
            Timer::after(limit).await;
            End::TimeLimit(limit)
        };
        let stopped = async {
            let Some(timeout) = self.stop_timeout else { return pending().await };
            after(&self.stop, timeout).await;
            End::Stopped
        };
        or(lost, or(timed_out, stopped)).await
    }

    /// Leases nothing while a suspect starts. If it killed the worker, a task that was about to be postponed would lose an attempt.
    async fn isolate<T>(&self, suspect: &Task, execute: impl Future<Output = T>) -> T {
        remark(&format!("{} has lost its previous lease; other such tasks wait until it has ended", suspect.label()));
        let pause = self.stop.unless(async { Ok(self.queue.pause_leasing().await) }).await;
        let resume = async {
            Timer::after(SUSPECT_PAUSE).await;
            drop(pause);
            pending().await
        };
        or(execute, resume).await
    }

    /// Runs the command until it exits or is interrupted. `tail` gets the end of standard error, if that is wanted.
    async fn execute(
        &self,
        task: &Task,
        interruption: impl Future<Output = End>,
        tail: &mut Vec<u8>,
    ) -> Result<End, Failure> {
        if self.stop.is_raised() {
            return Ok(End::Stopped);
        }
        let cannot_run = |error| Failure::refused(format!("cannot run {}: {error}", self.program));
        let payload = task.payload()?;
        let stderr = if self.sends_stderr { Stdio::piped() } else { Stdio::inherit() };
        let mut group = ProcessGroup::spawn(self.command(task), stderr).map_err(cannot_run)?;
        let (input, mut stderr) = group.take_pipes();
        let feed = async {
            if let Some(mut input) = input {
                // A command need not read its input.
                let _ = input.write_all(&payload).await;
                let _ = input.flush().await;
            }
            pending().await
        };
        let run = async {
            let exited = async { group.status().await.map(End::Exited).map_err(cannot_run) };
            let end = self.abort.unless(or(exited, or(async { Ok(interruption.await) }, feed))).await;
            // A command that has exited before it got a signal keeps its result, even if this process learns of that late.
            let end = group.try_status().ok().flatten().map_or(end, |status| Ok(End::Exited(status)));
            // The task may run again, so nothing of this attempt may be left running.
            if !matches!(end, Ok(End::Exited(status)) if status.success()) {
                group.terminate(&self.kill).await;
            }
            end
        };
        let copy = async {
            copy_stderr(&mut stderr, tail).await;
            pending().await
        };
        let end = or(run, copy).await;
        or(copy_stderr(&mut stderr, tail), async { _ = Timer::after(STDERR_TIMEOUT).await }).await;
        end
    }

    fn command(&self, task: &Task) -> Command {
        let mut command = Command::new(&self.program);
        command.args(&self.arguments).env("TASK_ID", &task.cursor).env("TASK_ATTEMPT", task.attempt.to_string());
        for (variable, value) in [("TASK_NAME", &task.name), ("TASK_USER", &task.user), ("TASK_GROUP", &task.group)] {
            command.env(variable, value.as_deref().filter(|value| !value.contains('\0')).unwrap_or_default());
        }
        if let Some(parent) = &task.traceparent {
            command.env("TRACEPARENT", parent).env("TRACESTATE", task.tracestate.as_deref().unwrap_or_default());
        }
        command
    }
}
