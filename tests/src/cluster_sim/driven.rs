//! A cluster of three nodes without random clients or faults. Another simulation supplies its clients and its webhooks' endpoints.

use wrs_core::config::{Auth, Config, HostFacts, Options, Rules, Secret};
use wrs_core::host::{CallId, UrlRequest, UrlResponse};

use super::plan::{Aim, Forming, Nemesis, Plan};
use super::state::Event;
use super::world::World;
use crate::sim::{MICRO, MILLI, Random};
use crate::stage::servers::Servers;

pub(crate) const NODES: usize = 3;

/// An outgoing HTTP request of a shard.
pub(crate) struct Call {
    pub(super) slot: usize,
    pub(super) pid: u64,
    pub(super) shard: usize,
    pub(super) id: CallId,
    pub(crate) request: UrlRequest,
}

/// Gives a random plan these settings, and removes its faults. The caller must set `shards`.
pub(super) fn plan(drawn: Plan, nodes: usize, settings: &[String]) -> Result<Plan, String> {
    let variables = settings.iter().filter_map(|setting| setting.split_once('='));
    let variables = variables.map(|(name, value)| (name.into(), value.into()));
    let (parsed, options) =
        Options::parse_os([], variables, &HostFacts::default()).map_err(|error| error.to_string())?;
    // The simulator's own requests have no token.
    let rules = Rules::parse("DELETE:/reset").map_err(|error| error.to_string())?;
    let config = Config {
        auth: parsed.config.auth.clone().map(|auth| Auth { rules, ..auth }),
        cluster_secret: Some(Secret::new("a secret of the simulation")),
        bind: [0, 0, 0, 0].into(),
        ..parsed.config
    };
    Ok(Plan {
        nodes,
        slots: nodes,
        forming: Forming::Seeds,
        options: Some(options),
        memory: config.data_dir.is_none(),
        drift_ppm: vec![0; nodes],
        nemesis: Nemesis::default(),
        config,
        link_window: 16 << 20,
        ..drawn
    })
}

/// Starts the nodes, and waits until they have formed a cluster.
pub(super) fn form(plan: Plan) -> Result<World, String> {
    let root = Random::new(plan.seed);
    let mut world = World::with_plan(plan, &root);
    world.state.calls = Some(Vec::new());
    world.form_cluster();
    world.state.model.violation.clone().map_or(Ok(world), Err)
}

/// Times are in milliseconds, and a connection is the index of its client.
pub(crate) struct DrivenCluster(World);

impl DrivenCluster {
    /// Forms the cluster. `settings` have the form `NAME=value`, and `latency` is that of one direction between nodes.
    pub(crate) fn start(seed: u64, settings: &[&str], latency: u64, protocol: u8) -> Result<Self, String> {
        let root = Random::new(seed);
        let random = &mut root.branch(7);
        let settings: Vec<_> = settings.iter().map(|setting| setting.to_string()).collect();
        let plan = plan(Plan::of(seed, Aim::default(), &mut root.branch(1)), NODES, &settings)?;
        let plan = Plan {
            shards: (0..NODES).map(|_| random.between(1, 2) as u16).collect(),
            delay: (latency * MILLI + 100 * MICRO, 100 * MICRO),
            config: Config { protocol, ..plan.config },
            ..plan
        };
        let mut cluster = DrivenCluster(form(plan)?);
        cluster.advance(0).map(|()| cluster)
    }

    pub(crate) fn advance(&mut self, millis: u64) -> Result<(), String> {
        self.0.run_for(millis * MILLI);
        self.0.state.model.violation.clone().map_or(Ok(()), Err)
    }

    pub(crate) fn pause(&mut self, node: usize, millis: u64) {
        self.0.pause_for(node, millis * MILLI);
    }

    /// Returns `None` if the node refuses the connection.
    pub(crate) fn open(&mut self, node: usize) -> Option<usize> {
        Servers::connect(&mut self.0, node)
    }

    pub(crate) fn has_ended(&self, conn: usize) -> bool {
        !self.0.state.model.clients[conn].is_connected()
    }

    pub(crate) fn write(&mut self, conn: usize, bytes: Vec<u8>) {
        if !self.has_ended(conn) {
            self.0.state.client_sends(conn, bytes);
        }
    }

    pub(crate) fn read(&mut self, conn: usize) -> Vec<u8> {
        self.0.state.recorded.get_mut(&conn).map(std::mem::take).unwrap_or_default()
    }

    pub(crate) fn close(&mut self, conn: usize) {
        if !self.has_ended(conn) {
            let state = &mut self.0.state;
            state.record_departure(conn);
            state.close_end(state.model.clients[conn].conn_index, 0, false);
        }
    }

    pub(crate) fn take_calls(&mut self) -> Vec<Call> {
        self.0.state.calls.replace(Vec::new()).unwrap_or_default()
    }

    pub(crate) fn respond(&mut self, &Call { slot, pid, shard, id, .. }: &Call, outcome: Result<UrlResponse, String>) {
        self.0.state.agenda.after(0, Event::UrlResponse { slot, pid, shard, call: id, outcome });
    }
}
