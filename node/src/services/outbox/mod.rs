//! The I/O for the forwarder of `WRS_OUTBOX`, whose decisions and SQL are in the crate `wrs-outbox`. `docs/design/outbox.md` explains it.
//!
//! It runs on a thread of its own, and is a client of its node's `POST /messages`.

pub(crate) mod commands;
mod database;
mod driver;
mod lister;
mod publisher;
#[cfg(test)]
mod tests;
mod url;

use std::io;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use socket2::Socket;
use tokio::runtime::Runtime;
use tokio::sync::mpsc::unbounded_channel;
use tokio::task::LocalSet;
use wrs_core::config::{Config, Options, Secret};
use wrs_core::host::OutboxMetrics;
use wrs_core::unstable::batch::PAIRS_MAX;
use wrs_core::unstable::codec::message::document_bytes_max;
use wrs_core::unstable::{duration, text};
use wrs_outbox::sql::Tables;
use wrs_outbox::{Input, Settings};

use crate::process::log::Log;
pub(crate) use lister::list;
use url::Server;

/// The most waiting lanes in memory.
const LANES_MAX: usize = 50_000;
/// How long a stop waits for the published rows to be deleted and the lease to be released.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

// A process runs one node.
static INPUTS: OnceLock<driver::Inputs> = OnceLock::new();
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
    let explain = |why| format!("WRS_OUTBOX: {why}");
    let url = url::parse(&String::from_utf8_lossy(url.expose())).map_err(explain)?;
    let tables = Tables::parse(options.outbox_table(), url.schema.as_deref())?;
    Ok(Some((Server::new(url).map_err(explain)?, tables)))
}

/// Checks the URL and the table's name. An error names its variable, and quotes no part of the URL that may be a password.
pub(crate) fn check_settings(options: &Options) -> Result<(), String> {
    read_settings(options).map(drop)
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
    let Some(table) = read_settings(options).map_err(io::Error::other)? else { return Ok(()) };
    (node.report)(OutboxMetrics::default());
    let token = config.auth.as_ref().map(|auth| &auth.token).or(config.api_token.as_ref());
    let token = token.cloned().unwrap_or_else(|| Secret::new(""));
    // The node delays a batch that exceeds its rate limit, so a round has at most a second's worth.
    let rate = usize::try_from(config.message_rate_max).ok().filter(|rate| *rate > 0);
    let settings = Settings {
        process: random_name()?,
        rows_max: rate.map_or(PAIRS_MAX, |rate| rate.min(PAIRS_MAX)),
        lanes_max: LANES_MAX,
        body_bytes_max: document_bytes_max(config.message_bytes_max),
        is_same_name: text::is_same_name,
        millis: |text| duration::millis(text).ok(),
    };
    let (runtime, (inputs, queue)) = (runtime()?, unbounded_channel());
    INPUTS.get_or_init(|| inputs.clone());
    let lister = lister::run(table.0.clone(), table.1.clone(), lister::open_queue());
    let run = move || {
        let tasks = LocalSet::new();
        tasks.spawn_local(lister);
        tasks.block_on(&runtime, driver::run(table, settings, (node, token), (inputs, queue)))
    };
    thread::Builder::new().name("outbox".to_owned()).spawn(run).map(drop)
}

/// Lets the forwarder release its lease, so that another node need not wait for it to expire. Call it after the shards have stopped.
pub(crate) fn stop() {
    _ = INPUTS.get().map(|inputs| inputs.send(Input::Stop));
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
