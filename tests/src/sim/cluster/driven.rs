//! A node or a cluster without random clients or faults. Another simulation supplies its clients and its webhooks' endpoints.

use wrs_core::config::{Auth, Config, HostFacts, Options, Rules, Secret};
use wrs_core::host::{CallId, UrlRequest};

use super::plan::{Forming, Nemesis, Plan};
use super::world::World;
use crate::sim::Random;

/// An outgoing HTTP request of a shard.
pub(super) struct Call {
    pub(super) slot: usize,
    pub(super) pid: u64,
    pub(super) shard: usize,
    pub(super) id: CallId,
    pub(super) request: UrlRequest,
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
