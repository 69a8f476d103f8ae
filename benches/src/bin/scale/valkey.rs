//! Valkey without persistence: `PUBLISH`, streams as histories, and the engine of shared channels.

use std::io::{self, Write};
use std::net::{Ipv4Addr, TcpListener};
use std::path::PathBuf;
use std::rc::Rc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use wrs_benches::load::driver::{self, Connection};
use wrs_benches::load::resp;
use wrs_benches::load::server::{Process, Server};

use crate::clients::{self, Parser, Script};
use crate::relay::{CHANNELS, messages, scattered};
use crate::run::Run;
use crate::workload::{self, SUBSCRIBERS, Workload};

/// A new primary of a Redis Cluster refuses commands for two seconds.
const CLUSTER_TIMEOUT: Duration = Duration::from_secs(20);
const CLUSTER_POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(crate) struct Valkey {
    server: Server,
    /// It is dropped after the server, which could otherwise write it again.
    _cluster_file: Option<ClusterFile>,
}

/// The file in which a node of a Redis Cluster stores its slots. It is removed when this is dropped.
struct ClusterFile(PathBuf);

impl Drop for ClusterFile {
    fn drop(&mut self) {
        // Nothing depends on the removal.
        let _ = std::fs::remove_file(&self.0);
    }
}

fn command(words: &[&str]) -> Vec<u8> {
    let mut out = Vec::new();
    resp::command(&words.iter().map(|word| word.as_bytes()).collect::<Vec<_>>(), &mut out);
    out
}

impl Valkey {
    pub(crate) fn start(run: &Run, program: &str) -> io::Result<Valkey> {
        let command = format!("{program} --bind 127.0.0.1 --port {{port}} --save ''");
        Ok(Valkey { server: Server::start(&command, run.server_core(), false, &[])?, _cluster_file: None })
    }

    /// Starts a Redis Cluster with one primary. Clients must keep the slots apart just as with many primaries.
    pub(crate) fn start_cluster(run: &Run, program: &str) -> io::Result<Valkey> {
        // The default port of the cluster's bus is 10,000 above the clients' port, which can be out of range.
        let bus_port = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?.port();
        let file = ClusterFile(std::env::temp_dir().join(format!("wrs-scale-{}-{bus_port}.conf", std::process::id())));
        let options = format!("--cluster-enabled yes --cluster-announce-ip 127.0.0.1 --cluster-port {bus_port}");
        let started = Valkey::start(run, &format!("{program} {options} --cluster-config-file '{}'", file.0.display()))?;
        let valkey = Valkey { _cluster_file: Some(file), ..started };

        let assignment = valkey.request(&["CLUSTER", "ADDSLOTSRANGE", "0", "16383"])?;
        if !assignment.starts_with("+OK") {
            return Err(driver::unexpected(assignment.as_bytes()));
        }
        let start = Instant::now();
        while !valkey.request(&["CLUSTER", "INFO"])?.contains("cluster_state:ok") {
            if start.elapsed() > CLUSTER_TIMEOUT {
                return Err(io::Error::other("the Redis Cluster does not become ready"));
            }
            sleep(CLUSTER_POLL_INTERVAL);
        }
        Ok(valkey)
    }

    pub(crate) fn url(&self) -> String {
        format!("redis://{}", self.server.address)
    }

    pub(crate) fn process(&self) -> Process {
        self.server.process()
    }

    /// Runs a command on a new connection. The result starts with its encoded reply.
    fn request(&self, words: &[&str]) -> io::Result<String> {
        let mut stream = driver::connect(self.server.address)?;
        stream.write_all(&[command(words), command(&["PING"])].concat())?;
        Ok(String::from_utf8_lossy(&driver::read_until(&mut stream, Vec::new(), "+PONG")?).into_owned())
    }

    /// How often each command has run, also inside scripts.
    pub(crate) fn command_calls(&self) -> io::Result<Vec<(String, u64)>> {
        let parse = |line: &str| {
            let (name, rest) = line.strip_prefix("cmdstat_")?.split_once(":calls=")?;
            Some((name.to_owned(), rest.split(',').next()?.parse().ok()?))
        };
        Ok(self.request(&["INFO", "commandstats"])?.lines().filter_map(parse).collect())
    }

    /// The number after `label` in the reply to `INFO`.
    pub(crate) fn info(&self, label: &str) -> io::Result<u64> {
        let text = self.request(&["INFO", "default"])?;
        let digits = text.split_once(label).and_then(|(_, rest)| rest.split(|c: char| !c.is_ascii_digit()).next());
        digits.and_then(|digits| digits.parse().ok()).ok_or_else(|| io::Error::other(format!("INFO has no {label}")))
    }

    fn subscriber(&self, channel: &str) -> io::Result<Connection> {
        let stream = driver::connect(self.server.address)?;
        let script = Script::cyclic(vec![command(&["SUBSCRIBE", channel])], clients::resp_replies);
        workload::send(&mut [Connection::new(stream.try_clone()?, script)], 1, 1)?;
        Ok(Connection::new(stream, Script::subscriber(clients::resp_messages)))
    }

    fn workload(&self, count: usize, requests: Rc<[Vec<u8>]>, parser: Parser, batch: usize) -> io::Result<Workload> {
        let script = |index| Script::random(requests.clone(), index, parser);
        let clients = (0..count).map(|index| Ok(Connection::new(driver::connect(self.server.address)?, script(index))));
        Ok(Workload::new(vec![self.process()], clients.collect::<io::Result<_>>()?, batch))
    }

    /// Backends that publish to random channels.
    pub(crate) fn publishes(&self, backends: usize) -> io::Result<Workload> {
        let channels: Vec<String> = (0..CHANNELS).map(|index| format!("user-{index}")).collect();
        let subscribers = scattered(&channels).into_iter().map(|to| self.subscriber(to)).collect::<io::Result<_>>()?;
        let requests =
            channels.iter().zip(messages()).map(|(channel, message)| command(&["PUBLISH", channel, &message]));
        Ok(self
            .workload(backends, requests.collect(), clients::resp_replies, 1)?
            .with_subscribers(subscribers, SUBSCRIBERS))
    }

    /// Fills `streams` streams with `length` entries each, whose ids count from 1.
    pub(crate) fn fill(&self, streams: usize, length: usize) -> io::Result<()> {
        let entries = |stream: usize| {
            let add = |(id, message): (usize, String)| {
                command(&["XADD", &stream.to_string(), &id.to_string(), "d", &message])
            };
            (1..=length).zip(messages()).flat_map(add).collect()
        };
        let script = Script::cyclic((0..streams).map(entries).collect(), clients::resp_replies);
        workload::send(&mut [Connection::new(driver::connect(self.server.address)?, script)], length, streams)
    }

    /// Readers that fetch `count` entries from a random one of the `positions`, each a stream and the id before the first entry.
    pub(crate) fn reads(&self, readers: usize, positions: &[(usize, usize)], count: usize) -> io::Result<Workload> {
        let read = |(stream, before): &(usize, usize)| {
            command(&["XRANGE", &stream.to_string(), &(before + 1).to_string(), "+", "COUNT", &count.to_string()])
        };
        self.workload(readers, positions.iter().map(read).collect(), clients::resp_messages, count)
    }
}
