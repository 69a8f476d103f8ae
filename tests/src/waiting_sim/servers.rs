//! The deployments of a run: a node or a cluster of [`crate::cluster_sim`], or relays of [`crate::shared_sim`].

use serde_json::Value;
use wrs_core::config::{Auth, Config, HostFacts, Options, Rules, Secret};

use crate::cluster_sim::plan::{Aim, Forming, Nemesis, Plan};
use crate::cluster_sim::world::World;
use crate::kit::node::Conn;
use crate::shared_sim::connection::{API_TOKEN, SECRET};
use crate::shared_sim::redis::{Engine, Kind};
use crate::shared_sim::relay::Fleet;
use crate::sim::{MILLI, Random};

/// Servers with a common clock. Times are in nanoseconds, and connections are numbered.
pub(super) trait Servers {
    fn now(&self) -> u64;

    fn run_until(&mut self, time: u64) -> Result<(), String>;

    /// Connects to any shard of any server.
    fn open(&mut self, random: &mut Random) -> usize;

    fn write(&mut self, connection: usize, bytes: Vec<u8>);

    /// Takes what has arrived.
    fn read(&mut self, connection: usize) -> Vec<u8>;

    fn close(&mut self, connection: usize);

    /// Kills or starts a node of a cluster.
    fn set_running(&mut self, _node: usize, _is_running: bool) {
        panic!("only the nodes of a cluster crash");
    }
}

fn variables(namespaces: &Value) -> Vec<(String, String)> {
    let namespaces = namespaces.to_string();
    let pairs = [
        ("WRS_AUTH", "true"),
        ("WRS_AUTH_RESOURCES", "manage"),
        ("WRS_AUTH_TOKEN", API_TOKEN),
        ("WRS_JWT_SECRET", SECRET),
        ("WRS_NAMESPACES", &namespaces),
    ];
    pairs.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect()
}

/// Nodes with the default timings, on links and disks that take time.
pub(super) fn nodes(count: usize, namespaces: &Value, seed: u64) -> World {
    let root = Random::new(seed);
    let random = &mut root.branch(7);
    let aim = Aim { lag_us: *random.pick(&[0, 500, 4_000]).unwrap(), ..Aim::default() };
    let plan = Plan::of(seed, aim, &mut root.branch(1));
    let variables = variables(namespaces).into_iter().chain([("WRS_DATA_DIR".to_owned(), "data".to_owned())]);
    let variables = variables.map(|(name, value)| (name.into(), value.into()));
    let (_, options) = Options::parse_os([], variables, &HostFacts::default()).unwrap();
    // The simulator's own requests have no token.
    let auth = Some(Auth { token: Secret::new(API_TOKEN), rules: Rules::parse("DELETE:/reset").unwrap() });
    let Config { cluster_secret, bind, startup_delay_max, list_chunk, .. } = plan.config;
    let plan = Plan {
        nodes: count,
        slots: count,
        shards: (0..count).map(|_| random.between(1, 3) as u16).collect(),
        drift_ppm: vec![0; count],
        memory: false,
        forming: Forming::Seeds,
        nemesis: Nemesis::default(),
        options: Some(options),
        link_window: 1 << 20,
        config: Config { auth, cluster_secret, bind, startup_delay_max, list_chunk, ..Config::default() },
        ..plan
    };
    wrs_storage::steps::set_small(false);
    let mut world = World::with_plan(plan, &root);
    world.form_cluster();
    world
}

impl Servers for World {
    fn now(&self) -> u64 {
        self.state.now()
    }

    fn run_until(&mut self, time: u64) -> Result<(), String> {
        self.run_for(time.saturating_sub(self.now()));
        self.state.model.violation.clone().map_or(Ok(()), Err)
    }

    fn open(&mut self, random: &mut Random) -> usize {
        let mut connect = || {
            let slot = random.below(self.state.plan.slots as u64) as usize;
            self.connect_at(slot, random.below(self.state.plan.shards[slot].into()) as usize, true)
        };
        let client = (0..100).find_map(|_| connect()).expect("some node listens");
        self.state.recorded.insert(client, Vec::new());
        client
    }

    fn write(&mut self, connection: usize, bytes: Vec<u8>) {
        self.state.client_sends(connection, bytes);
    }

    fn read(&mut self, connection: usize) -> Vec<u8> {
        self.state.recorded.get_mut(&connection).map(std::mem::take).unwrap_or_default()
    }

    fn close(&mut self, connection: usize) {
        if self.state.model.clients[connection].is_connected() {
            self.state.disconnect(connection);
        }
    }

    fn set_running(&mut self, node: usize, is_running: bool) {
        if is_running { self.start(node) } else { self.stop(node, false, false) }
    }
}

pub(super) struct Relays {
    fleet: Fleet<Engine>,
    connections: Vec<(usize, Conn)>,
}

impl Relays {
    pub(super) fn start(namespaces: &Value, random: &mut Random) -> Self {
        let variables: Vec<_> = variables(namespaces).iter().map(|(name, value)| format!("{name}={value}")).collect();
        let variables: Vec<_> = variables.iter().map(String::as_str).collect();
        let mut fleet = Fleet::new(Engine::new(Kind::Single));
        for _ in 0..2 {
            fleet.add(&variables, random.between(1, 2) as u16, Random::new(random.bits()));
        }
        for _ in 0..10 {
            fleet.settle();
            fleet.advance(100);
        }
        Relays { fleet, connections: Vec::new() }
    }
}

impl Servers for Relays {
    fn now(&self) -> u64 {
        self.fleet.now() * MILLI
    }

    fn run_until(&mut self, time: u64) -> Result<(), String> {
        self.fleet.settle();
        self.fleet.advance(time.saturating_sub(self.now()).div_ceil(MILLI));
        self.fleet.settle();
        Ok(())
    }

    fn open(&mut self, random: &mut Random) -> usize {
        let relay = random.below(self.fleet.relays.len() as u64) as usize;
        self.connections.push((relay, self.fleet.relays[relay].node.open([192, 0, 2, 1].into(), false)));
        self.connections.len() - 1
    }

    fn write(&mut self, connection: usize, bytes: Vec<u8>) {
        let (relay, conn) = self.connections[connection];
        self.fleet.relays[relay].write(conn, &bytes);
    }

    fn read(&mut self, connection: usize) -> Vec<u8> {
        let (relay, conn) = self.connections[connection];
        self.fleet.relays[relay].node.take_received(conn)
    }

    fn close(&mut self, connection: usize) {
        let (relay, conn) = self.connections[connection];
        self.fleet.relays[relay].disconnect(conn);
    }
}
