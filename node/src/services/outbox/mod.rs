//! The forwarder of `WRS_OUTBOX`, which publishes the rows of a PostgreSQL table and deletes them. `docs/design/outbox.md` explains it.
//!
//! It runs on a thread of its own, and is a client of its node's `POST /messages`.
//!
//! | Module | Job | I/O |
//! |---|---|---|
//! | `forwarder` | Connects, takes the lease, and runs rounds | yes |
//! | `database`, `publisher` | The statements, and the requests to the node | yes |
//! | `url` | Reads the URL and its certificates | files |
//! | `round` | What is sent next, and what becomes of each row | no |
//! | `scan` | Which rows are read next | no |
//! | `row` | A row, and its message | no |

mod database;
mod forwarder;
mod publisher;
mod round;
mod row;
mod scan;
#[cfg(test)]
mod tests;
mod url;

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use socket2::Socket;
use tokio::runtime::Runtime;
use wrs_core::config::{Config, Options, Secret};
use wrs_core::host::OutboxMetrics;

use crate::process::log::Log;
use database::{Database, Tables};
use forwarder::Forwarder;
use url::Server;

/// How long a stop waits for the published rows to be deleted and the lease to be released.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

// A process runs one node.
static IS_STOPPING: AtomicBool = AtomicBool::new(false);
static HOLDS_LEASE: AtomicBool = AtomicBool::new(false);

/// The forwarder's access to its node. No function may block.
pub(crate) struct Node {
    /// Passes a connection to a shard, as one of the node's own client.
    pub(crate) adopt: Box<dyn Fn(Socket) + Send>,
    pub(crate) report: Box<dyn Fn(OutboxMetrics) + Send>,
    pub(crate) log: Log,
}

fn read_settings(options: &Options) -> Result<Option<(Server, Tables)>, String> {
    let Some(url) = options.outbox() else { return Ok(None) };
    let server = Server::parse(&String::from_utf8_lossy(url.expose())).map_err(|why| format!("WRS_OUTBOX: {why}"))?;
    Ok(Some((server, Tables::parse(options.outbox_table())?)))
}

/// Checks the URL and the table's name. An error names its variable, and quotes no part of the URL that may be a password.
pub(crate) fn check_settings(options: &Options) -> Result<(), String> {
    read_settings(options).map(drop)
}

/// Returns the SQL of `wrs outbox schema`.
pub(crate) fn schema(table: &str) -> Result<String, String> {
    Ok(Tables::parse(table)?.schema())
}

/// Tries the connection, the tables and the grants for `wrs check`, and changes nothing. Returns the table's quoted name.
pub(crate) fn check(options: &Options) -> io::Result<Option<String>> {
    let Some((server, tables)) = read_settings(options).map_err(io::Error::other)? else { return Ok(None) };
    runtime()?.block_on(Database::connect(&server, &tables, "")).map_err(io::Error::other)?;
    Ok(Some(tables.rows))
}

/// Gives a node without an API token one that only its forwarder knows. It protects nothing, because `Config::auth` stays unset.
pub(crate) fn provide_token(config: &mut Config, options: &Options) -> io::Result<()> {
    if options.outbox().is_some() && config.api_token.is_none() {
        config.api_token = Some(Secret::new(random_name()?));
    }
    Ok(())
}

/// Starts the thread, if `WRS_OUTBOX` is set.
pub(crate) fn start(config: &Config, options: &Options, node: Node) -> io::Result<()> {
    let Some((server, tables)) = read_settings(options).map_err(io::Error::other)? else { return Ok(()) };
    (node.report)(OutboxMetrics::default());
    let (runtime, holder, forwarder) = (runtime()?, random_name()?, Forwarder::new(config, node));
    let run = move || runtime.block_on(forwarder.run(&server, &tables, &holder));
    thread::Builder::new().name("outbox".to_owned()).spawn(run).map(drop)
}

/// Lets the forwarder release its lease, so that another node need not wait for it to expire. Call it after the shards have stopped.
pub(crate) fn stop() {
    IS_STOPPING.store(true, Ordering::SeqCst);
    let start = Instant::now();
    while HOLDS_LEASE.load(Ordering::SeqCst) && start.elapsed() < STOP_TIMEOUT {
        thread::sleep(Duration::from_millis(2));
    }
}

fn runtime() -> io::Result<Runtime> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()
}

fn random_name() -> io::Result<String> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(|error| io::Error::other(error.to_string()))?;
    Ok(format!("{:032x}", u128::from_le_bytes(bytes)))
}
