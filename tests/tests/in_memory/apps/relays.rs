//! Relays on one model of Redis, and their clients. The model runs the real scripts, and time is simulated.
//!
//! Each method runs the relays and the engine until nothing more happens at the present time.

#![allow(dead_code, reason = "each feature's tests use a part of it")]

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::{Value, json};
use wrs_core::host::UrlResponse;
use wrs_core::shared::Reply;
use wrs_tests::kit::client::{Piece, Response, UPGRADE, frame};
use wrs_tests::kit::node::{Call, Conn, Node, START};
use wrs_tests::sim::random::Random;
use wrs_tests::sim::shared::redis::Engine;
pub(crate) use wrs_tests::sim::shared::redis::Kind;
use wrs_tests::sim::shared::relay::{Fleet, Relay};
use wrs_tests::sim::shared::uplink::Faults;

use super::app::{API_TOKEN, STEP, body, request_text, settings_with, sign};

pub(crate) struct Relays {
    fleet: Fleet<Engine>,
    /// The settings of the first relays.
    settings: Vec<String>,
}

/// A connection to one of the relays, and how many of its frames the test has taken.
pub(crate) struct Socket {
    pub relay: usize,
    pub conn: Conn,
    taken: usize,
}

/// Runs a test on one primary, and on a Redis Cluster.
pub(crate) fn on_each_engine(test: impl Fn(Kind)) {
    for kind in [Kind::Single, Kind::Cluster] {
        eprintln!("on {kind:?}");
        test(kind);
    }
}

impl Relays {
    /// Starts relays of two shards, with the settings of [`App::start`](super::app::App::start).
    pub(crate) fn start(kind: Kind, count: usize, namespaces: &Value, settings: &[&str]) -> Self {
        Relays::start_with_shards(kind, &vec![2; count], namespaces, settings)
    }

    /// Starts a relay for each number of shards.
    pub(crate) fn start_with_shards(kind: Kind, shards: &[u16], namespaces: &Value, settings: &[&str]) -> Self {
        let mut relays = Relays { fleet: Fleet::new(Engine::new(kind)), settings: settings_with(namespaces, settings) };
        for shards in shards {
            relays.add(&relays.settings.clone(), *shards);
        }
        relays
    }

    /// Like [`Relays::start_with_shards`], but the links of these relays have tiny pages and batches.
    pub(crate) fn start_with_small_limits(kind: Kind, shards: &[u16], namespaces: &Value, settings: &[&str]) -> Self {
        let mut relays = Relays::start_with_shards(kind, shards, namespaces, settings);
        relays.use_small_limits();
        relays
    }

    pub(crate) fn use_small_limits(&mut self) {
        self.fleet.relays = self.fleet.relays.drain(..).map(Relay::with_small_limits).collect();
    }

    fn add(&mut self, settings: &[String], shards: u16) -> usize {
        let settings: Vec<&str> = settings.iter().map(String::as_str).collect();
        let relay = self.fleet.add(&settings, shards, Random::new(self.fleet.relays.len() as u64));
        self.settle();
        relay
    }

    // Time.

    pub(crate) fn settle(&mut self) {
        self.fleet.settle();
    }

    /// The time since the first relay has started.
    pub(crate) fn now(&self) -> Duration {
        Duration::from_millis(self.fleet.now())
    }

    pub(crate) fn wait(&mut self, time: Duration) {
        let end = self.now() + time;
        while self.now() < end {
            self.fleet.advance(STEP.min(end - self.now()).as_millis().max(1) as u64);
            self.settle();
        }
    }

    /// Lets time pass until a condition holds, and returns how much.
    #[track_caller]
    pub(crate) fn wait_until(&mut self, limit: Duration, mut holds: impl FnMut(&mut Relays) -> bool) -> Duration {
        let start = self.now();
        while !holds(self) {
            assert!(self.now() - start < limit, "the condition does not hold after {limit:?}");
            self.wait(STEP);
        }
        self.now() - start
    }

    // Clients.

    /// A token that is valid for an hour. `claims` are added to its own, or replace them.
    pub(crate) fn jwt(&self, user: &str, claims: &Value) -> String {
        let now = START + self.now().as_secs();
        let mut all = json!({"sub": user, "iat": now, "exp": now + 3600});
        all.as_object_mut().unwrap().extend(claims.as_object().unwrap().clone());
        sign(&all)
    }

    /// Sends a request on a new connection. `token` is sent as a bearer token unless it is empty.
    pub(crate) fn send(
        &mut self,
        relay: usize,
        method: &str,
        target: &str,
        token: &str,
        headers: &str,
        body: &str,
    ) -> Socket {
        assert!(!self.fleet.relays[relay].has_ended(), "relay {relay} has ended");
        let conn = self.node(relay).open([192, 0, 2, 1].into(), false);
        self.fleet.relays[relay].write(conn, request_text(method, target, token, headers, body).as_bytes());
        self.settle();
        Socket { relay, conn, taken: 0 }
    }

    pub(crate) fn response(&self, socket: &Socket) -> Option<Response> {
        self.fleet.relays[socket.relay].node.response(socket.conn)
    }

    /// Sends a request, and lets up to 15 seconds pass until it has its response.
    #[track_caller]
    pub(crate) fn request(
        &mut self,
        relay: usize,
        method: &str,
        target: &str,
        token: &str,
        headers: &str,
        body: &str,
    ) -> Response {
        let socket = self.send(relay, method, target, token, headers, body);
        self.wait_until(Duration::from_secs(15), |relays| relays.response(&socket).is_some());
        self.response(&socket).unwrap()
    }

    /// A request with the API token that must succeed. Returns the response's `data`.
    #[track_caller]
    pub(crate) fn manage(&mut self, relay: usize, method: &str, target: &str, text: &str) -> Value {
        let response = self.request(relay, method, target, API_TOKEN, "", text);
        assert!(response.status < 300, "{method} {target}: {}", body(&response));
        body(&response)["data"].take()
    }

    /// Sends a WebSocket handshake.
    pub(crate) fn socket(&mut self, relay: usize, target: &str, token: &str) -> Socket {
        self.send(relay, "GET", target, token, UPGRADE, "")
    }

    pub(crate) fn write_text(&mut self, socket: &Socket, text: &str) {
        let mut bytes = Vec::new();
        frame(&mut bytes, 0x81, text.as_bytes(), [1, 2, 3, 4]);
        self.fleet.relays[socket.relay].write(socket.conn, &bytes);
        self.settle();
    }

    /// The text messages that have arrived since the last call.
    pub(crate) fn texts(&self, socket: &mut Socket) -> Vec<String> {
        let pieces = self.fleet.relays[socket.relay].node.pieces(socket.conn);
        let new = pieces.iter().skip(std::mem::replace(&mut socket.taken, pieces.len()));
        new.filter_map(|piece| match piece {
            Piece::Frame(0x81, payload) => Some(String::from_utf8(payload.clone()).unwrap()),
            _ => None,
        })
        .collect()
    }

    /// Like [`Relays::texts`], for messages that are JSON.
    pub(crate) fn frames(&self, socket: &mut Socket) -> Vec<Value> {
        self.texts(socket).iter().map(|text| serde_json::from_str(text).expect(text)).collect()
    }

    /// Sends an operation on `/connect`, and returns the frames that have arrived since they were last taken.
    pub(crate) fn call(&mut self, socket: &mut Socket, operation: &Value) -> Vec<Value> {
        self.write_text(socket, &operation.to_string());
        self.frames(socket)
    }

    pub(crate) fn close_code(&self, socket: &Socket) -> Option<u16> {
        self.fleet.relays[socket.relay].node.pieces(socket.conn).into_iter().find_map(|piece| match piece {
            Piece::Frame(0x88, payload) => payload.first_chunk().copied().map(u16::from_be_bytes),
            _ => None,
        })
    }

    pub(crate) fn disconnect(&mut self, socket: &Socket) {
        self.fleet.relays[socket.relay].disconnect(socket.conn);
        self.settle();
    }

    /// Takes the outgoing HTTP requests of all running relays, each with its relay.
    pub(crate) fn take_calls(&mut self) -> Vec<(usize, Call)> {
        let running = self.fleet.relays.iter_mut().enumerate().filter(|(_, relay)| relay.is_running());
        running.flat_map(|(index, relay)| relay.node.calls.drain(..).map(move |call| (index, call))).collect()
    }

    pub(crate) fn respond(&mut self, relay: usize, call: &Call, status: u16, body: &str) {
        if self.fleet.relays[relay].is_running() {
            self.node(relay).respond(call, Ok(UrlResponse { status, retry_after: None, body: body.into() }));
        }
        self.settle();
    }

    // Relays.

    /// Call [`Relays::settle`] after changing it.
    pub(crate) fn node(&mut self, relay: usize) -> &mut Node {
        &mut self.fleet.relays[relay].node
    }

    /// Starts one more relay like the first ones, and returns its index.
    pub(crate) fn add_relay(&mut self) -> usize {
        self.add(&self.settings.clone(), 2)
    }

    pub(crate) fn add_relay_with(&mut self, namespaces: &Value, settings: &[&str]) -> usize {
        self.add(&settings_with(namespaces, settings), 2)
    }

    /// Sends `SIGTERM`, and lets no time pass.
    pub(crate) fn start_stopping(&mut self, relay: usize) {
        self.fleet.relays[relay].stop();
        self.settle();
    }

    /// Sends `SIGTERM`, and lets time pass until the process has ended.
    pub(crate) fn stop(&mut self, relay: usize) {
        self.start_stopping(relay);
        self.wait_until(Duration::from_secs(60), |relays| relays.fleet.relays[relay].has_ended());
    }

    pub(crate) fn kill(&mut self, relay: usize) {
        self.fleet.relays[relay].kill(&mut self.fleet.engine);
        self.settle();
    }

    /// Sends `SIGSTOP`. The relay's connections stay open.
    pub(crate) fn stall(&mut self, relay: usize) {
        self.fleet.relays[relay].stall();
    }

    pub(crate) fn resume(&mut self, relay: usize) {
        self.fleet.relays[relay].resume();
        self.settle();
    }

    /// Breaks a relay's connections to the engine, and refuses new ones.
    pub(crate) fn cut_off(&mut self, relay: usize) {
        self.fleet.relays[relay].faults().is_cut_off = true;
        self.settle();
    }

    /// The relay's next attempt to connect succeeds.
    pub(crate) fn reconnect(&mut self, relay: usize) {
        self.fleet.relays[relay].faults().is_cut_off = false;
    }

    pub(crate) fn faults(&mut self, relay: usize) -> &mut Faults {
        self.fleet.relays[relay].faults()
    }

    /// While this is set, nothing passes between a relay and the engine, and their connections stay open.
    pub(crate) fn hold_packets(&mut self, relay: usize, holds: bool) {
        self.fleet.relays[relay].faults().is_stalled = holds;
        self.settle();
    }

    /// Ends [`Relays::hold_packets`] for one round trip, which has at most one pipeline on each connection.
    pub(crate) fn pass_round_trip(&mut self, relay: usize) {
        self.faults(relay).is_stalled = false;
        self.fleet.relays[relay].exchange(&mut self.fleet.engine);
        self.hold_packets(relay, true);
    }

    // The engine.

    pub(crate) fn engine(&mut self) -> &mut Engine {
        &mut self.fleet.engine
    }

    /// Runs a command on the primary of its key.
    pub(crate) fn command(&mut self, words: &[&str]) -> Reply {
        let reply = self.engine().command(words);
        self.settle();
        reply
    }

    pub(crate) fn keys(&self) -> Vec<String> {
        self.fleet.engine.keys()
    }

    /// A channel's keys in the engine, without the records of its publishers, which outlast its deletion until they expire.
    pub(crate) fn keys_of(&self, channel: &str) -> BTreeSet<String> {
        let is_for_retries = |key: &str| key.ends_with(":publishers") || key.contains("}:~");
        self.keys().into_iter().filter(|key| key.contains(channel) && !is_for_retries(key)).collect()
    }

    pub(crate) fn cut_off_engine(&mut self) {
        for relay in 0..self.fleet.relays.len() {
            self.cut_off(relay);
        }
    }

    pub(crate) fn reconnect_engine(&mut self) {
        for relay in 0..self.fleet.relays.len() {
            self.reconnect(relay);
        }
    }

    /// The next failover of each primary loses all writes from now on.
    pub(crate) fn pause_replication(&mut self) {
        for primary in 0..self.engine().primaries() {
            self.engine().pause_replication(primary);
        }
    }

    /// Replaces the primary of a key with its replica, and breaks its connections.
    pub(crate) fn fail_over(&mut self, key: &str) {
        let primary = self.engine().primary_of(key);
        self.engine().fail_over(primary, false);
        self.settle();
    }

    /// `FLUSHALL` on all primaries.
    pub(crate) fn flush(&mut self) {
        for primary in 0..self.engine().primaries() {
            self.engine().flush(primary);
        }
    }

    /// Sets whether the engine is out of memory.
    pub(crate) fn fill(&mut self, is_full: bool) {
        self.engine().is_full = is_full;
    }

    pub(crate) fn start_moving_slot(&mut self, key: &str) {
        self.engine().start_moving_slot(key);
    }

    /// Returns false if the slot has no key left to move.
    pub(crate) fn move_one_key(&mut self) -> bool {
        self.engine().move_one_key()
    }

    pub(crate) fn finish_moving_slot(&mut self) {
        self.engine().finish_moving_slot();
        self.settle();
    }

    pub(crate) fn move_slot(&mut self, key: &str) {
        self.start_moving_slot(key);
        self.finish_moving_slot();
    }
}
