//! Cells that give wrs and Centrifugo the same work, on one node and on three nodes that share a Valkey or a Redis Cluster.
//!
//! Every row starts new servers, and gives them 100,000 channels first. All channels have a history. A ratio above 1 favors wrs.
//!
//! | Module | Contents |
//! |---|---|
//! | `service` | the servers of either product, and the loads on them |
//! | `product` | what clients send to each product, and how they read its responses |
//! | `node` | the configuration of Centrifugo |

mod node;
mod product;
mod service;

use std::io;

use self::service::{Engine, Service};
use crate::run::{Run, print_ratio};
use crate::workload::Sample;

const RELAYS: usize = 3;

pub(crate) fn run(run: &Run) -> io::Result<()> {
    let Some(program) = run.centrifugo() else { return Ok(()) };
    let start =
        |engine, nodes| Ok((Service::wrs(run, engine, nodes)?, Service::centrifugo(run, program, engine, nodes)?));
    if run.wants("centrifugo-node") {
        compare(run, "one node", || start(None, 1))?;
        let (mut ours, mut theirs) = start(None, 1)?;
        let sizes = (theirs.bytes_per_idle_user()? / 1e3, ours.bytes_per_idle_user()? / 1e3);
        print_ratio("Memory of an idle user with a channel, Centrifugo ÷ wrs", "", "kB", [sizes].into_iter())?;
    }
    let Some(valkey) = run.valkey() else { return Ok(()) };
    if run.wants("centrifugo-relays") {
        let engine = Engine { program: valkey, is_cluster: false };
        compare(run, "three relays and their engine", || start(Some(engine), RELAYS))?;
    }
    if run.wants("centrifugo-redis-cluster") {
        let engine = Engine { program: valkey, is_cluster: true };
        compare(run, "three relays and their Redis Cluster", || start(Some(engine), RELAYS))?;
    }
    Ok(())
}

fn compare(run: &Run, layout: &str, start: impl Fn() -> io::Result<(Service, Service)>) -> io::Result<()> {
    let start = || start().and_then(|(ours, theirs)| Ok((ours.filled()?, theirs.filled()?)));
    print("Publishes to two subscribers", layout, &publishes(run, start()?)?)?;
    print("Users who subscribe to five new channels", layout, &alternate(run, start()?, Service::log_in_users)?)?;
    print("Offline users who get one message", layout, &alternate(run, start()?, Service::notify_offline_users)?)
}

fn publishes(run: &Run, (mut ours, mut theirs): (Service, Service)) -> io::Result<Vec<(Sample, Sample)>> {
    let (mut our_load, mut their_load) = (ours.publishes()?, theirs.publishes()?);
    run.alternate(|| our_load.sample(run.duration()), || their_load.sample(run.duration()))
}

fn alternate(
    run: &Run,
    (mut ours, mut theirs): (Service, Service),
    load: fn(&mut Service) -> io::Result<Sample>,
) -> io::Result<Vec<(Sample, Sample)>> {
    run.alternate(|| load(&mut ours), || load(&mut theirs))
}

/// Compares the means. A median would leave out Centrifugo's garbage collections and the snapshots of wrs, which few rounds have.
fn print(work: &str, layout: &str, rounds: &[(Sample, Sample)]) -> io::Result<()> {
    let print_mean = |part: &str, micros: fn(&Sample) -> f64| {
        let costs = rounds.iter().map(|(ours, theirs)| (micros(ours), micros(theirs)));
        let (ours, theirs) = costs.fold((0.0, 0.0), |sums, round| (sums.0 + round.0, sums.1 + round.1));
        let rate = |sum: f64| 1e3 * rounds.len() as f64 / sum;
        let name = format!("{work}, {layout}{part} ÷ Centrifugo");
        print_ratio(&name, "", "k per CPU-second", [(rate(ours), rate(theirs))].into_iter())
    };
    print_mean("", |sample| sample.cpu_micros)?;
    if rounds.iter().any(|(ours, _)| ours.engine_micros > 0.0) {
        print_mean(", only the engine", |sample| sample.engine_micros)?;
    }
    Ok(())
}
