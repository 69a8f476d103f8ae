//! The clients and the operator of a retention run. They publish, record what was acknowledged, and read it back.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::kit::client::Response;
use crate::sim::cluster::model::RequestKind;
use crate::sim::cluster::plan::pick;
use crate::sim::cluster::state::HostInput;
use crate::sim::cluster::world::World;
use crate::sim::{MILLI, SECOND};

/// How long the cluster may take for anything that the operator waits for.
const TIMEOUT: u64 = 60 * SECOND;
/// The interval at which the operator polls.
const POLL: u64 = 40 * MILLI;

struct Channel {
    id: String,
    token: String,
    /// Acknowledged messages by cursor.
    acknowledged: BTreeMap<String, String>,
    /// The messages that got 503.
    refused: Vec<String>,
}

/// A publish request without a response yet.
struct Pending {
    conn: usize,
    channel: usize,
    text: String,
}

pub(super) struct Workload {
    pub(super) world: World,
    channels: Vec<Channel>,
    pending: Vec<Pending>,
    published: u64,
}

impl Workload {
    pub(super) fn new(world: World) -> Self {
        Workload { world, channels: Vec::new(), pending: Vec::new(), published: 0 }
    }

    /// The nodes that run and are not stopping or paused.
    pub(super) fn serving(&self) -> Vec<usize> {
        let state = &self.world.state;
        let serves = |slot: &usize| !state.nodes[*slot].draining && state.nodes[*slot].paused_until.is_none();
        state.running_slots().into_iter().filter(serves).collect()
    }

    pub(super) fn any_node(&mut self) -> usize {
        let serving = self.serving();
        pick(&mut self.world.state.random, &serving)
    }

    fn send(&mut self, request: String) -> Option<usize> {
        let slot = self.any_node();
        let conn = self.world.connect(slot, true)?;
        self.world.state.send_http_request(conn, request.into_bytes(), RequestKind::Unchecked);
        Some(conn)
    }

    /// Sends a request to any node until it succeeds.
    fn request(&mut self, head: &str, body: &str) -> Result<Response, String> {
        let until = self.world.state.now() + TIMEOUT;
        loop {
            let conn = self.send(format!("{head}\r\nHost: a\r\nContent-Length: {}\r\n\r\n{body}", body.len()));
            let conn = conn.ok_or("no node is listening")?;
            self.world.run_until(TIMEOUT, |world| world.state.model.clients[conn].response.is_some());
            self.world.state.disconnect(conn);
            match self.world.state.model.clients[conn].response.take() {
                Some(response) if response.status < 300 => return Ok(response),
                // Permitted by docs/errors.md#status-codes: 503 while the cluster is unavailable.
                Some(response) if response.status == 503 && self.world.state.now() < until => self.world.run_for(POLL),
                response => return Err(format!("{head} got {:?}", response.map(|response| response.head))),
            }
        }
    }

    /// Creates channels that keep `size` messages each. Returns their indexes.
    pub(super) fn create(&mut self, count: usize, size: u64) -> Result<std::ops::Range<usize>, String> {
        let body = format!(r#"{{"pattern":"pub-sub","timeout":-1,"history":{{"size":{size},"ttl":"1d"}}}}"#);
        for _ in 0..count {
            let response = self.request("POST /channels HTTP/1.1", &body)?;
            let (id, token) = response.text("id").zip(response.text("token")).ok_or("a channel without an id")?;
            self.channels.push(Channel { id, token, acknowledged: BTreeMap::new(), refused: Vec::new() });
        }
        Ok(self.channels.len() - count..self.channels.len())
    }

    fn publish_head(&self, channel: usize) -> String {
        let Channel { id, token, .. } = &self.channels[channel];
        format!("POST /channels/{id}/messages?token={token} HTTP/1.1")
    }

    fn next_text(&mut self, bytes: usize) -> String {
        self.published += 1;
        format!("#{:x<bytes$}", self.published)
    }

    /// Publishes a message that must stay readable, and waits for its receipt.
    pub(super) fn publish(&mut self, channel: usize, bytes: usize) -> Result<(), String> {
        let text = self.next_text(bytes);
        let cursor = self
            .request(&self.publish_head(channel), &text)?
            .text("cursor")
            .ok_or("the cursor is missing or invalid")?;
        self.channels[channel].acknowledged.insert(cursor, text);
        Ok(())
    }

    /// Publishes a message that may be evicted. Returns its cursor.
    pub(super) fn publish_keyed(&mut self, channel: usize, key: u64, bytes: usize) -> Result<String, String> {
        let (head, text) =
            (format!("{}\r\nIdempotency-Key: k{key}", self.publish_head(channel)), self.next_text(bytes));
        self.request(&head, &text)?.text("cursor").ok_or_else(|| "the cursor is missing or invalid".to_owned())
    }

    /// Runs the simulation for `span` while clients publish at random.
    pub(super) fn run_for(&mut self, span: u64) {
        let until = self.world.state.now() + span;
        while !self.world.has_violation() && self.world.state.now() < until {
            if self.world.state.random.below(3) == 0 {
                let channel = self.world.state.random.below(self.channels.len() as u64) as usize;
                let head = self.publish_head(channel);
                let text = self.next_text(8);
                let conn = self.send(format!("{head}\r\nHost: a\r\nContent-Length: {}\r\n\r\n{text}", text.len()));
                self.pending.extend(conn.map(|conn| Pending { conn, channel, text }));
            }
            self.world.run_for(POLL.min(until - self.world.state.now()));
            self.collect_receipts();
        }
    }

    fn collect_receipts(&mut self) {
        let state = &mut self.world.state;
        self.pending.retain(|Pending { conn, channel, text }| {
            let Some(response) = state.model.clients[*conn].response.take() else { return true };
            match (response.status, response.text("cursor")) {
                (200, Some(cursor)) => _ = self.channels[*channel].acknowledged.insert(cursor, text.clone()),
                // Permitted by docs/publish.md#retry-safely: 503 if the message was not published, and 504 if that is unknown.
                (503, _) => self.channels[*channel].refused.push(text.clone()),
                (504, _) => {}
                _ => state.model.record_violation(format!("a publish got {}", response.head)),
            }
            if state.model.clients[*conn].is_connected() {
                state.disconnect(*conn);
            }
            false
        });
    }

    /// Polls until `done` while users publish.
    pub(super) fn wait(&mut self, description: &str, mut done: impl FnMut(&mut Self) -> bool) -> Result<(), String> {
        let until = self.world.state.now() + TIMEOUT;
        while !done(self) {
            if self.world.has_violation() || self.world.state.now() > until {
                return Err(format!("timed out waiting for {description}"));
            }
            self.run_for(POLL);
        }
        Ok(())
    }

    pub(super) fn is_ready(&mut self, slot: usize) -> bool {
        self.world
            .request_node(slot, "GET", "/readyz", RequestKind::Unchecked)
            .is_some_and(|response| response.status == 200)
    }

    pub(super) fn wait_until_ready(&mut self) -> Result<(), String> {
        self.wait("/readyz", |load| load.serving().into_iter().all(|slot| load.is_ready(slot)))
    }

    /// The largest value of a metric on any serving node.
    pub(super) fn metric(&mut self, name: &str) -> u64 {
        let value = |response: Response| {
            let text = String::from_utf8(response.body).ok()?;
            text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
        };
        let serving = self.serving();
        let values =
            serving.into_iter().map(|slot| self.world.request_node(slot, "GET", "/metrics", RequestKind::Unchecked));
        let largest = values.filter_map(|response| value(response?)).max();
        largest.unwrap_or_else(|| {
            self.world.state.model.record_violation(format!("no node reports {name}"));
            0
        })
    }

    pub(super) fn leader(&mut self) -> Result<usize, String> {
        let leads = |response: Response| response.text("role").as_deref() == Some("leader");
        let mut serving = self.serving().into_iter();
        let leader = serving
            .find(|slot| self.world.request_node(*slot, "GET", "/cluster", RequestKind::Unchecked).is_some_and(leads));
        leader.ok_or_else(|| "there is no leader".to_owned())
    }

    /// Sends SIGTERM, and schedules no restart.
    pub(super) fn terminate(&mut self, slot: usize) {
        self.world.record_fault(&[slot]);
        self.world.state.nodes[slot].draining = true;
        for shard in 0..self.world.state.nodes[slot].workers.len() {
            self.world.state.queue_input(slot, shard, HostInput::Drain);
        }
    }

    pub(super) fn wait_for_exit(&mut self, slot: usize) -> Result<(), String> {
        self.wait("a node to exit", |load| !load.world.state.is_up(slot))
    }

    /// Invariant: every acknowledged message can be read at its cursor, and no refused one. Returns how many there are.
    pub(super) fn verify(&mut self) -> Result<usize, String> {
        self.collect_receipts();
        let mut lost = 0;
        for at in 0..self.channels.len() {
            let Channel { id, token, .. } = &self.channels[at];
            let head = format!("GET /channels/{id}/messages?since=all&limit=1000&token={token} HTTP/1.1");
            let page: Value =
                serde_json::from_slice(&self.request(&head, "")?.body).map_err(|reason| reason.to_string())?;
            let messages = page["data"].as_array().ok_or("a page without data")?;
            let has = |cursor: &str, text: &str| {
                messages.iter().any(|message| message["cursor"] == cursor && message["data"] == text)
            };
            let is_stored = |text: &&String| messages.iter().any(|message| message["data"] == **text);
            if let Some(text) = self.channels[at].refused.iter().find(is_stored) {
                return Err(format!("{text} got 503, but is stored"));
            }
            lost += self.channels[at].acknowledged.iter().filter(|(cursor, text)| !has(cursor, text)).count();
        }
        let all = self.channels.iter().map(|channel| channel.acknowledged.len()).sum();
        if lost == 0 { Ok(all) } else { Err(format!("{lost} of {all} acknowledged messages are lost")) }
    }
}
