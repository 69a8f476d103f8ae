//! The work of a start and of a drain, counted per iteration of the event loop.

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::time::Duration;

use super::shutdown::ABORTS_PER_ITERATION;
use super::*;
use crate::broker::bus::interface::ControlRequest;
use crate::config::Config;
use crate::effect::{Effect, FileName, Store};

/// The changes in one step with the `list_chunk` of these tests.
const STEP: usize = 64;

type Files = BTreeMap<FileName, Vec<u8>>;

/// A node with a data directory. Its disk and its inboxes are served in the next iteration.
struct Node {
    shards: Vec<Shard>,
    inbox: VecDeque<(usize, Input<'static>)>,
    files: Files,
    now: Time,
    sent: BTreeMap<ConnId, Vec<u8>>,
    connections: u32,
    closed: usize,
    log: Vec<&'static str>,
}

impl Node {
    fn start(shards: u16, files: Files, snapshot_length: u64) -> Self {
        let config =
            Config { shards, list_chunk: 8, snapshot_length, data_dir: Some("data".into()), ..Config::default() };
        let mut boot = Boot::new(Arc::new(config), [files.len() as u8; 32], 8080, None);
        let siblings: Vec<_> = (1..shards).map(|shard| Shard::new(ShardId(shard), boot.for_sibling())).collect();
        boot.stored = Some(files.iter().map(|(name, bytes)| (*name, bytes.clone().into())).collect());
        let shards = std::iter::once(Shard::new(FIRST_SHARD, boot)).chain(siblings).collect();
        let (inbox, sent, log) = Default::default();
        Node { shards, inbox, files, now: Time::from_millis(60_000), sent, connections: 0, closed: 0, log }
    }

    fn handle(&mut self, shard: usize, input: Input<'_>) {
        let mut actions = Actions::new();
        self.shards[shard].handle(self.now, input, &mut actions);
        for effect in actions.drain_effects() {
            match effect {
                Effect::Send { conn, bytes } => self.sent.entry(conn).or_default().extend_from_slice(&bytes),
                Effect::Close { .. } => self.closed += 1,
                Effect::Log(event) => self.log.push(event.name()),
                Effect::Forward { peer, message } => {
                    self.inbox.push_back((peer.0.into(), Input::Peer { peer: ShardId(shard as u16), message }))
                }
                Effect::Store(store) => self.store(store),
                _ => {}
            }
        }
    }

    fn store(&mut self, store: Store) {
        let (file, bytes, record) = match store {
            Store::Append { file, bytes, record } => (self.files.entry(file).or_default(), bytes, record),
            Store::Replace { file, bytes, record } => {
                (self.files.entry(file).and_modify(Vec::clear).or_default(), bytes, record)
            }
            Store::Truncate { file, length } => return self.files.entry(file).or_default().truncate(length as usize),
            Store::Remove { file } => return drop(self.files.remove(&file)),
        };
        file.extend_from_slice(&bytes);
        self.inbox.extend(record.map(|record| (0, Input::Persisted { record })));
    }

    /// Runs one iteration of each shard, after `millis`.
    fn iterate(&mut self, millis: u64) {
        self.now = self.now + Duration::from_millis(millis);
        for (shard, input) in std::mem::take(&mut self.inbox) {
            self.handle(shard, input);
        }
        for shard in 0..self.shards.len() {
            if self.shards[shard].deadline().is_some_and(|at| at <= self.now) {
                self.handle(shard, Input::Timeout);
            }
        }
    }

    fn send(&mut self, request: &str) -> ConnId {
        self.connections += 1;
        let conn = ConnId { index: self.connections, generation: 0 };
        self.handle(0, Input::Opened { conn, from: IpAddr::from([192, 0, 2, 1]) });
        self.handle(0, Input::Received { conn, bytes: &mut request.as_bytes().to_vec() });
        conn
    }

    fn begin(&mut self, line: &str, body: &str) -> ConnId {
        self.send(&format!("{line} HTTP/1.1\r\nHost: a\r\nContent-Length: {}\r\n\r\n{body}", body.len()))
    }

    fn status(&self, conn: ConnId) -> Option<u16> {
        self.sent.get(&conn).map(|response| std::str::from_utf8(&response[9..12]).unwrap().parse().unwrap())
    }

    fn request(&mut self, line: &str, body: &str) -> u16 {
        let conn = self.begin(line, body);
        let status = (0..100).find_map(|_| {
            self.iterate(1);
            self.status(conn)
        });
        status.expect("no response")
    }

    fn wait_until_ready(&mut self) {
        assert!((0..5_000).any(|_| self.request("GET /readyz", "") == 200), "{:?}", self.log);
    }

    /// The channels that the first and the last shard have.
    fn channels(&self) -> [usize; 2] {
        [0, self.shards.len() - 1].map(|shard| self.shards[shard].broker.catalogue().len())
    }
}

/// The files of a node with `count` channels.
fn files_with_channels(count: usize, snapshot_length: u64) -> Files {
    let mut node = Node::start(2, Files::new(), snapshot_length);
    node.wait_until_ready();
    for _ in 0..count {
        assert_eq!(node.request("POST /channels", r#"{"pattern":"pub-sub"}"#), 201);
    }
    node.iterate(1);
    node.files
}

#[test]
fn a_start_applies_its_snapshot_and_its_log_in_steps_and_reports_no_stall() {
    const CHANNELS: usize = 11 * STEP;
    // Either all channels are in the log, or more than half of them are in a snapshot.
    for (shards, snapshot_length) in [(2, u64::MAX), (2, 6 * STEP as u64), (1, 6 * STEP as u64)] {
        let files = files_with_channels(CHANNELS, snapshot_length);
        assert_eq!(files.keys().any(|file| matches!(file, FileName::Snapshot(_))), snapshot_length < u64::MAX);
        let mut node = Node::start(shards, files, snapshot_length);
        node.iterate(0);
        let (health, cluster) = (node.begin("GET /healthz", ""), node.begin("GET /cluster", ""));
        assert_eq!(node.status(health), Some(200));
        let mut before = [0, 0];
        for _ in 0..2 * CHANNELS / STEP {
            let loaded = node.channels();
            assert!(loaded[0] == CHANNELS || loaded[0] > before[0], "other inputs delay a step");
            assert!(
                loaded[0] - before[0] <= 2 * STEP && loaded[1] - before[1] <= 2 * STEP,
                "{loaded:?} after {before:?}"
            );
            assert!(
                loaded[0] == CHANNELS || node.status(cluster).is_none(),
                "an operator sees a part of the catalogue"
            );
            before = loaded;
            node.iterate(if loaded[0] < CHANNELS { 200 } else { 1 });
        }
        assert_eq!((node.channels(), node.status(cluster)), ([CHANNELS; 2], Some(200)));
        node.wait_until_ready();
        assert_eq!(node.request("POST /channels", r#"{"pattern":"pub-sub"}"#), 201);
        assert!(!node.log.iter().any(|name| *name == "node-stalled" || name.starts_with("disk-")), "{:?}", node.log);
    }
}

#[test]
fn a_report_about_histories_on_an_idle_node_is_no_stall() {
    let mut node = Node::start(2, Files::new(), u64::MAX);
    node.wait_until_ready();
    (0..30).for_each(|_| node.iterate(100));
    let mut actions = Actions::new();
    let Dispatcher { mut io, control, .. } = node.shards[0].dispatcher(node.now, &mut actions);
    control.unwrap().on_request(&mut io, ControlRequest::Replicated(1));
    (0..3).for_each(|_| node.iterate(1));
    assert!(!node.log.contains(&"node-stalled"), "{:?}", node.log);
}

#[test]
fn a_drain_that_times_out_aborts_its_connections_in_steps() {
    const CONNECTIONS: usize = 2 * ABORTS_PER_ITERATION + 7;
    let mut node = Node::start(2, Files::new(), u64::MAX);
    node.wait_until_ready();
    // The host never reports that these responses were written.
    for _ in 0..CONNECTIONS {
        node.begin("GET /healthz", "");
    }
    for shard in 0..2 {
        node.handle(shard, Input::Drain);
    }
    for _ in 0..1_000 {
        let before = node.closed;
        node.iterate(10);
        assert!(node.closed - before <= ABORTS_PER_ITERATION, "{} in one iteration", node.closed - before);
    }
    assert!(node.closed >= CONNECTIONS && node.log.contains(&"drained"), "{} {:?}", node.closed, node.log);
    assert_eq!(node.log.iter().filter(|name| **name == "drain-timed-out").count(), 1, "{:?}", node.log);
}
