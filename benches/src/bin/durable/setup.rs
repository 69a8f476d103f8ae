//! The command line, and what the systems have in common.

use std::io;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use wrs_benches::arguments::Arguments;
pub(crate) use wrs_benches::load::scratch::Scratch;
use wrs_benches::load::server::Server;
use wrs_benches::load::shipped;

use crate::driver::Connection;

const RETRY_TIMEOUT: Duration = Duration::from_secs(120);
const RETRY_INTERVAL: Duration = Duration::from_millis(5);

pub(crate) struct Setup {
    pub wrs: String,
    /// Another build of wrs to compare with.
    pub baseline: Option<String>,
    pub valkey: Option<String>,
    pub nats: Option<String>,
    pub preload: Option<String>,
    pub rounds: usize,
    pub duration: Duration,
    /// The length of a steady-state cell.
    pub minutes: u32,
    pub server_core: Option<usize>,
    pub load_core: Option<usize>,
    data_dir: PathBuf,
    cells: String,
}

impl Setup {
    pub(crate) fn from_arguments() -> Result<Setup, String> {
        let known = [
            "server",
            "baseline",
            "minutes",
            "valkey",
            "nats",
            "preload",
            "rounds",
            "seconds",
            "server-core",
            "load-core",
            "data-dir",
            "cells",
        ];
        let arguments = Arguments::parse(std::env::args().skip(1), &known)?;
        let core = |name, default| match arguments.all(name).last() {
            Some("none") => Ok(None),
            _ => arguments.get_or(name, default).map(Some),
        };
        let seconds = arguments.get_or("seconds", 3.0)?;
        Ok(Setup {
            wrs: arguments.get_or("server", "target/release/wrs".to_owned())?,
            baseline: arguments.get("baseline")?,
            minutes: arguments.get_or("minutes", 6)?,
            valkey: arguments.get("valkey")?,
            nats: arguments.get("nats")?,
            preload: arguments.get("preload")?,
            rounds: arguments.get_or("rounds", 3)?,
            duration: Duration::try_from_secs_f64(seconds).map_err(|error| format!("--seconds: {error}"))?,
            server_core: core("server-core", 0)?,
            load_core: core("load-core", 1)?,
            data_dir: arguments.get_or("data-dir", PathBuf::from("target"))?,
            cells: arguments.get_or("cells", "publish,consume".to_owned())?,
        })
    }

    pub(crate) fn wants(&self, cell: &str) -> bool {
        self.cells.split(',').any(|prefix| cell.starts_with(prefix))
    }

    pub(crate) fn environment(&self) -> Vec<(String, String)> {
        self.preload.iter().map(|library| ("LD_PRELOAD".to_owned(), library.clone())).collect()
    }

    pub(crate) fn scratch(&self) -> io::Result<Scratch> {
        Scratch::inside(&self.data_dir)
    }
}

/// Running servers with empty streams, or with one empty queue.
pub(crate) trait System: Sync {
    fn servers(&self) -> &[Server];
    /// A client that publishes in this format, or the system's equivalent. Clients are spread over the nodes by their `index`.
    fn publisher(&self, index: usize, format: Format) -> io::Result<Connection>;
    /// A client that holds up to `batch` tasks and acknowledges each.
    fn worker(&self, _index: usize, _batch: usize) -> io::Result<Connection> {
        Err(io::Error::other("this system has no queue"))
    }
    /// A client that reads the newest message of a channel.
    fn reader(&self) -> io::Result<Connection> {
        Err(io::Error::other("this system has no reader"))
    }
    /// The publisher, in [`Format::Package`], and the subscriber of a channel of their own.
    fn stream(&self, _index: usize) -> io::Result<[Connection; 2]> {
        Err(io::Error::other("this system has no subscribers"))
    }
}

/// What one request of a publisher is.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    /// A publish of `wrs.js`.
    Js,
    /// A publish of the Node or Python package.
    Package,
    /// `batch` messages without idempotency keys.
    Plain { batch: usize },
}

impl Format {
    pub(crate) fn batch(self) -> usize {
        if let Format::Plain { batch } = self { batch } else { 1 }
    }

    /// Makes the idempotency key of a message, if the format has one.
    pub(crate) fn new_key(self) -> Option<String> {
        match self {
            Format::Js | Format::Package => Some(shipped::uuid_key()),
            Format::Plain { .. } => None,
        }
    }
}

/// What a system is started with.
#[derive(Clone, Copy)]
pub(crate) struct Layout {
    pub nodes: usize,
    pub channels: usize,
    pub retention: Retention,
}

/// When a system removes a message.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Retention {
    /// Not within a run.
    Keep,
    /// Once its channel has [`TRIMMED_SIZE`] newer ones. Valkey then also rewrites its log, as it does by default.
    Trim,
    /// Once a worker has acknowledged it.
    Queue,
}

/// The length of a history with [`Retention::Trim`].
pub(crate) const TRIMMED_SIZE: usize = 100;

/// The item at `index` modulo the length.
pub(crate) fn cyclic<T>(items: &[T], index: usize) -> io::Result<&T> {
    items.get(index % items.len().max(1)).ok_or_else(|| io::Error::other("the list is empty"))
}

/// Repeats `attempt` until it succeeds or the time is up.
pub(crate) fn retry<T>(mut attempt: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let start = Instant::now();
    loop {
        match attempt() {
            Err(_) if start.elapsed() < RETRY_TIMEOUT => std::thread::sleep(RETRY_INTERVAL),
            result => return result,
        }
    }
}
