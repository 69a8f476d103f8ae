//! Runs that each stage one failure in a cluster of three nodes with the default timeouts.
//!
//! | Module | Contents |
//! |---|---|
//! | `expiry` | A failure neither deletes nor blocks a channel that is in use |
//! | `outcomes` | What a failing node has sent on is not reported as refused |
//! | `stops` | A node that stops neither fails nor blocks the requests of the others |

mod expiry;
mod outcomes;
mod stops;

use std::time::Duration;

use serde_json::{Value, json};
use wrs_core::config::{Auth, Config, HostFacts, Options, Rules, Secret};

use super::connection::{Connection, Reply, Target};
use super::context::{Context, text};
use super::driver::Driver;
use super::faults;
use crate::sim::cluster::world::World;
use crate::sim::{MILLI, Partition, Random, SECOND};

const API_TOKEN: &str = "0123456789abcdef0123456789abcdef";
const NODES: usize = 3;
const SHARDS: usize = 2;
/// With this many channels of a kind, each node usually owns some.
const CHANNELS: usize = 12;
const HEALING_TIMEOUT: u64 = 30 * SECOND;

type Scenario = fn(&mut Stage) -> Result<(), String>;

const ALL: [Scenario; 19] = [
    expiry::sources_time_out_between_epochs,
    expiry::each_node_is_evicted,
    expiry::the_node_of_all_clients_crashes,
    expiry::a_node_crashes_after_its_receipts,
    expiry::the_node_of_waiting_requests_crashes,
    expiry::publish_only_clients_leave,
    expiry::a_node_keeps_crashing,
    outcomes::a_busy_node_is_evicted,
    outcomes::a_busy_node_stops,
    expiry::all_nodes_freeze,
    expiry::the_node_of_rare_publishers_crashes,
    expiry::all_nodes_freeze_briefly,
    expiry::the_node_of_subscribers_is_cut_off,
    expiry::a_node_that_keeps_crashing_confirms_a_late_publish,
    expiry::the_node_of_a_late_publisher_crashes,
    stops::each_node_stops_during_creations,
    stops::a_drain_ends_during_a_stall,
    expiry::webhooks_respond_to_an_evicted_node,
    expiry::the_node_of_publishers_crashes_after_an_update,
];

/// This many consecutive seeds run every scenario once.
pub const SCENARIOS: u64 = ALL.len() as u64;

struct Stage {
    driver: Driver,
    victim: usize,
    /// A shard of another node.
    survivor: Target,
    /// The number of names that have been used.
    names: usize,
}

fn with_token(path: &str) -> String {
    format!("{path}{}auth={API_TOKEN}", if path.contains('?') { '&' } else { '?' })
}

impl Stage {
    fn world(&mut self) -> &mut World {
        &mut self.driver.cx.world
    }

    fn now(&self) -> u64 {
        self.driver.cx.now()
    }

    fn run_until(&mut self, time: u64) -> Result<(), String> {
        self.driver.step(time.saturating_sub(self.now()))
    }

    fn victim_shard(&mut self) -> Target {
        (self.victim, self.driver.cx.below(SHARDS as u64) as usize)
    }

    fn send(&mut self, target: Target, line: &str, body: &str) -> Connection {
        Connection::request(self.world(), target, &with_token(line), "", body)
    }

    fn reply(&mut self, mut connection: Connection) -> Result<Reply, String> {
        loop {
            match connection.reply(self.world()) {
                Some(reply) => return Ok(reply),
                None => self.driver.step(MILLI)?,
            }
        }
    }

    /// Repeats a request to the survivor until it succeeds.
    fn request(&mut self, line: &str, body: &str) -> Result<Value, String> {
        self.driver.request(Some(self.survivor), &with_token(line), body)
    }

    /// Returns the path of a named channel that does not exist yet.
    fn new_name(&mut self) -> String {
        self.names += 1;
        format!("/channels/room:{}", self.names)
    }

    /// Sends requests at the same time. Returns the bodies of their responses, which must be successful.
    fn send_all(&mut self, target: Target, lines: &[String], body: &str) -> Result<Vec<Value>, String> {
        let pending: Vec<_> = lines.iter().map(|line| (line, self.send(target, line, body))).collect();
        let mut bodies = Vec::new();
        for (line, connection) in pending {
            let reply = self.reply(connection)?;
            ensure!(matches!(reply.status, 200 | 201), "{line} got {reply:?}");
            bodies.push(reply.body);
        }
        Ok(bodies)
    }

    /// Creates named channels, and returns their paths.
    fn create(&mut self, settings: &Value) -> Result<Vec<String>, String> {
        let channels: Vec<_> = (0..CHANNELS).map(|_| self.new_name()).collect();
        let lines: Vec<_> = channels.iter().map(|channel| format!("PUT {channel}")).collect();
        self.send_all(self.survivor, &lines, &settings.to_string())?;
        Ok(channels)
    }

    fn create_unnamed(&mut self, settings: &Value) -> Result<Vec<String>, String> {
        let lines = vec!["POST /channels".to_owned(); CHANNELS];
        let created = self.send_all(self.survivor, &lines, &settings.to_string())?;
        Ok(created.iter().map(|body| format!("/channels/{}", text(&body["data"]["id"]))).collect())
    }

    fn publish(&mut self, target: Target, channels: &[String]) -> Result<(), String> {
        let lines: Vec<_> = channels.iter().map(|channel| format!("POST {channel}/messages")).collect();
        self.send_all(target, &lines, "message").map(drop)
    }

    fn expect_absent(&mut self, channel: &str) -> Result<(), String> {
        let request = self.send(self.survivor, &format!("GET {channel}"), "");
        let reply = self.reply(request)?;
        ensure!(reply.status == 404, "{channel} must not exist, but got {reply:?}");
        Ok(())
    }

    fn crash(&mut self) {
        self.driver.cx.world.stop(self.victim, false, false);
    }

    /// Cuts a node off until it is evicted, and waits for its return.
    fn evict(&mut self, slot: usize) -> Result<(), String> {
        let world = self.world();
        let before = world.state.model.evicted_at.len();
        world.state.network.partition(&Partition::Isolate(slot));
        let is_evicted = world.run_until(HEALING_TIMEOUT, |world| world.state.model.evicted_at.len() > before);
        ensure!(is_evicted, "node {slot} was not evicted");
        self.heal()
    }

    fn heal(&mut self) -> Result<(), String> {
        faults::heal(self.world());
        self.driver.step(0)?;
        self.world().wait_until_healthy(HEALING_TIMEOUT)
    }
}

fn world(seed: u64) -> Result<World, String> {
    let variables = [
        ("WRS_AUTH", "true"),
        ("WRS_AUTH_TOKEN", API_TOKEN),
        ("WRS_AUTH_RESOURCES", "manage"),
        ("WRS_NAMESPACES", &json!({"room": {"pattern": "pub-sub"}}).to_string()),
    ];
    let variables = variables.map(|(name, value)| (name.into(), value.into()));
    let (_, options) = Options::parse_os([], variables, &HostFacts::default()).map_err(|error| error.to_string())?;
    // The simulator's own requests have no token.
    let rules = Rules::parse("DELETE:/reset").map_err(|error| error.to_string())?;
    let root = Random::new(seed);
    let mut plan = super::plan(seed, &root);
    plan.nodes = NODES;
    plan.slots = NODES;
    plan.shards = vec![SHARDS as u16; NODES];
    plan.drift_ppm = vec![0; NODES];
    plan.delay = (3 * MILLI, MILLI / 10);
    plan.options = Some(options);
    plan.config = Config {
        auth: Some(Auth { token: Secret::new(API_TOKEN), rules }),
        cluster_secret: plan.config.cluster_secret,
        bind: plan.config.bind,
        hooks: true,
        ping_interval: None,
        drain_timeout: Duration::from_secs(2),
        ..Config::default()
    };
    let mut world = World::with_plan(plan, &root);
    world.form_cluster();
    // New nodes become voters one by one.
    world.run_for(5 * SECOND);
    Ok(world)
}

/// Runs one seed, which also selects the scenario.
///
/// # Errors
/// Describes the first invariant that was violated.
pub fn run(seed: u64) -> Result<(), String> {
    let mut driver = Driver::new(Context::new(world(seed)?));
    let victim = driver.cx.below(NODES as u64) as usize;
    let mut stage = Stage { driver, victim, survivor: ((victim + 1) % NODES, 0), names: 0 };
    let result = ALL[(seed % SCENARIOS) as usize](&mut stage);
    result.map_err(|reason| format!("seed {seed} at {:.3} s: {reason}", stage.now() as f64 / 1e9))
}
