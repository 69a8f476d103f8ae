//! Which features have met which faults, on a channel that was older than its timeout.

use std::collections::BTreeSet;

use super::App;
use super::plan::{Deployment, Fault, Feature};

/// A feature and a fault in one kind of deployment.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Pair(Deployment, Feature, Fault);

/// The pairs of a fault that is about to start.
pub(super) fn pairs(app: &App, fault: Fault) -> BTreeSet<Pair> {
    let old = app.channels.iter().filter(|channel| channel.is_old(app.stage.now()));
    let features = old.flat_map(|channel| channel.features_in_use());
    features.map(|feature| Pair(app.plan.deployment, feature, fault)).collect()
}

/// Every pair that a seed can produce.
pub fn possible() -> BTreeSet<Pair> {
    let mut pairs = BTreeSet::new();
    for deployment in [Deployment::Node, Deployment::Cluster, Deployment::Relays, Deployment::ClusterAndRelays] {
        for feature in deployment.stores().iter().flat_map(|store| store.options().iter().chain([store])) {
            pairs.extend(Fault::all_of(deployment).into_iter().map(|fault| Pair(deployment, *feature, fault)));
        }
    }
    pairs
}
