//! Peak memory with 2 GiB of history and a million delayed tasks, including a restart or the rebuild of a replica.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::{Duration, Instant};

use wrs_benches::load::cluster::has_voters;
use wrs_benches::load::conn;
use wrs_benches::load::server::Server;

use crate::driver::{self, Connection, Limits, MESSAGE_SIZE, number};
use crate::setup::{Setup, cyclic, retry};
use crate::wrs::{self, Channel};

/// Each name with its number of nodes.
pub(crate) const CELLS: [(&str, usize); 2] = [("memory-single", 1), ("memory-replicated", 3)];
pub(crate) const PEAK_MAX_MIB: usize = 384;
pub(crate) const HISTORY_MESSAGES: u64 = (2 << 30) / MESSAGE_SIZE as u64;
/// Enough that the default retention keeps every message.
pub(crate) const HISTORIES: usize = 16;
const TASKS: u64 = 1_000_000;
pub(crate) const FILL_BATCH: usize = 500;
/// Messages per second during a rebuild.
const REBUILD_RATE: f64 = 5_000.0;
const REBUILD_TIMEOUT: Duration = Duration::from_secs(300);

pub(crate) fn peak_mib(server: &Server) -> io::Result<usize> {
    let status = std::fs::read_to_string(format!("/proc/{}/status", server.process().0))?;
    let kib = status.lines().find_map(|line| number(line.strip_prefix("VmHWM:")?.strip_suffix("kB")?.as_bytes()));
    Ok(kib.ok_or_else(|| io::Error::other("the process has no VmHWM"))? / 1024)
}

fn publishers(nodes: &[Server], paths: &Arc<[String]>, count: usize, batch: usize) -> io::Result<Vec<Connection>> {
    (0..count).map(|index| wrs::publisher(cyclic(nodes, index)?.address, paths.clone(), index, batch)).collect()
}

fn fill(nodes: &[Server], paths: &Arc<[String]>, messages: u64) -> io::Result<()> {
    let limits = Limits { duration: Duration::MAX, messages };
    let outcome = driver::publish(&mut publishers(nodes, paths, 6, FILL_BATCH)?, FILL_BATCH as u64, None, limits)?;
    writeln!(io::stdout(), "- stored {} messages in {:.1?}", outcome.confirmed, outcome.elapsed)
}

/// An idle subscriber. A node that loses its lease closes it.
fn subscriber(channel: &Channel, address: SocketAddr) -> io::Result<TcpStream> {
    let mut stream = driver::connect(address)?;
    conn::upgrade(&mut stream, &channel.room(address, ""))?;
    stream.set_nonblocking(true)?;
    Ok(stream)
}

fn is_open(mut subscriber: &TcpStream) -> bool {
    subscriber.read(&mut [0]).is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
}

/// Publishes through `survivors` until the node at `address` is a voter again.
fn rebuild(survivors: &[Server], address: SocketAddr, paths: &Arc<[String]>) -> io::Result<()> {
    let (start, mut longest, mut publishers) = (Instant::now(), Duration::ZERO, publishers(survivors, paths, 64, 1)?);
    let (limits, mut confirmed) = (Limits { duration: Duration::from_secs(1), messages: u64::MAX }, 0);
    while confirmed == 0 || !has_voters(address, survivors.len() + 1)? {
        if start.elapsed() > REBUILD_TIMEOUT {
            return Err(io::Error::other("the rebuild did not end"));
        }
        let outcome = driver::publish(&mut publishers, 1, Some(REBUILD_RATE), limits)?;
        confirmed += outcome.confirmed;
        longest = longest.max(outcome.latency.percentile(1.0));
    }
    writeln!(
        io::stdout(),
        "- rebuilt in {:.1?}, during {confirmed} publishes of at most {longest:.0?}",
        start.elapsed()
    )
}

fn run_cell(setup: &Setup, count: usize) -> io::Result<bool> {
    let scratch = setup.scratch()?;
    let mut cluster = wrs::start_cluster(setup, &scratch, count)?;
    let nodes = &mut cluster.nodes;
    let first = cyclic(nodes, 0)?.address;
    let histories = (0..HISTORIES).map(|_| Ok(Channel::create(first, wrs::HISTORY)?.path("/messages", "")));
    let histories: Arc<[String]> = histories.collect::<io::Result<_>>()?;
    let (queue, idle) =
        (Channel::create(first, wrs::QUEUE)?, Channel::create(first, r#"{"pattern":"pub-sub","timeout":-1}"#)?);
    let mut subscribers =
        nodes.iter().map(|node| retry(|| subscriber(&idle, node.address))).collect::<io::Result<Vec<_>>>()?;
    fill(nodes, &histories, HISTORY_MESSAGES)?;
    fill(nodes, &Arc::from([queue.path("/messages", "&delay=24h")]), TASKS)?;
    let mut peaks = nodes.iter().map(peak_mib).collect::<io::Result<Vec<_>>>()?;
    writeln!(io::stdout(), "- peak MiB when full: {peaks:?}")?;

    let mut has_kept_leases = subscribers.pop().is_some_and(|subscriber| is_open(&subscriber));
    let mut environment = wrs::environment(setup, &scratch, count - 1);
    environment.extend(nodes.pop().map(|killed| ("WRS_NODE_PORT".to_owned(), killed.node_port.to_string())));
    if count > 1 {
        std::fs::remove_dir_all(scratch.path(&format!("{}/partition-0", count - 1)))?;
    }
    let (start, restarted) = (Instant::now(), Server::start(&setup.wrs, setup.server_core, true, &environment)?);
    subscribers.push(retry(|| subscriber(&idle, restarted.address))?);
    if count > 1 {
        rebuild(nodes, restarted.address, &histories)?;
    } else {
        wrs::wait_for_voters(restarted.address, 1)?;
        writeln!(io::stdout(), "- reopened in {:.1?} after SIGKILL", start.elapsed())?;
    }
    let delayed = retry(|| {
        let channel = wrs::request(restarted.address, "GET", &queue.path("", ""), "")?;
        channel
            .pointer("/data/delayed")
            .and_then(|count| count.as_u64())
            .ok_or_else(|| io::Error::other("no task counts"))
    })?;
    has_kept_leases &= subscribers.iter().all(is_open);
    let final_peaks = nodes.iter().chain([&restarted]).map(peak_mib).collect::<io::Result<Vec<_>>>()?;
    writeln!(
        io::stdout(),
        "- peak MiB at the end: {final_peaks:?}\n- delayed tasks: {delayed}\n- leases kept: {has_kept_leases}"
    )?;
    peaks.extend(final_peaks);
    Ok(has_kept_leases && delayed == TASKS && peaks.iter().all(|peak| *peak < PEAK_MAX_MIB))
}

/// Returns whether every cell met its limits.
pub(crate) fn run(setup: &Setup) -> io::Result<bool> {
    let mut is_good = true;
    for (name, nodes) in CELLS.into_iter().filter(|(name, _)| setup.wants(name)) {
        writeln!(io::stdout(), "\n{name}:")?;
        is_good &= run_cell(setup, nodes)?;
    }
    Ok(is_good)
}
