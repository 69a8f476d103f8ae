//! A cluster of three nodes without random clients or faults. Another simulation supplies its clients and its webhooks' endpoints.

use wrs_core::config::{Auth, Config, HostFacts, Options, Rules, Secret};
use wrs_core::host::{CallId, UrlRequest, UrlResponse};

use super::plan::{Aim, Forming, Nemesis, Plan};
use super::state::Event;
use super::world::World;
use crate::sim::{MICRO, MILLI, Random};

pub(crate) const NODES: usize = 3;

/// An outgoing HTTP request of a shard.
pub(crate) struct Call {
    pub(super) slot: usize,
    pub(super) shard: usize,
    pub(super) id: CallId,
    pub(crate) request: UrlRequest,
}

/// Times are in milliseconds, and a connection is the index of its client.
pub(crate) struct DrivenCluster(World);

impl DrivenCluster {
    /// Forms the cluster. `settings` have the form `NAME=value`, and `latency` is that of one direction between nodes.
    pub(crate) fn start(seed: u64, settings: &[&str], latency: u64, protocol: u8) -> Result<Self, String> {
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
            protocol,
            ..parsed.config
        };
        let (root, mut random) = (Random::new(seed), Random::new(seed).branch(7));
        let plan = Plan {
            nodes: NODES,
            slots: NODES,
            shards: (0..NODES).map(|_| random.between(1, 2) as u16).collect(),
            forming: Forming::Seeds,
            options: Some(options),
            memory: false,
            drift_ppm: vec![0; NODES],
            delay: (latency * MILLI + 100 * MICRO, 100 * MICRO),
            nemesis: Nemesis::default(),
            config,
            link_window: 16 << 20,
            ..Plan::of(seed, Aim::default(), &mut root.branch(1))
        };
        let mut cluster = DrivenCluster(World::with_plan(plan, &root));
        cluster.0.state.calls = Some(Vec::new());
        cluster.0.form_cluster();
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
        let shard = self.0.state.random.below(self.0.state.plan.shards[node].into()) as usize;
        let conn = self.0.connect_at(node, shard, true)?;
        self.0.state.recorded.insert(conn, Vec::new());
        Some(conn)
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

    pub(crate) fn respond(&mut self, &Call { slot, shard, id, .. }: &Call, outcome: Result<UrlResponse, String>) {
        let pid = self.0.state.nodes[slot].pid;
        self.0.state.agenda.after(0, Event::UrlResponse { slot, pid, shard, call: id, outcome });
    }
}
