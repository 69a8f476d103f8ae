//! The configuration that `wrs init` writes, with webhooks enabled.

use serde_json::json;

use super::plan::{Consumer, Deployment, Plan};
use crate::kit::init;
use crate::shared_sim::differential::settings;

/// The variables of each server, in the form `NAME=value`.
pub(super) fn variables(plan: &Plan) -> Vec<String> {
    let (mut namespaces, is_shared) = (init::namespaces(), plan.deployment == Deployment::Relays);
    let stream = namespaces["stream"].as_object_mut().unwrap();
    // Its default would take 10,000 messages to cause a gap.
    stream.insert("history".into(), json!({"size": 100}));
    stream.retain(|field, _| !is_shared || !matches!(field.as_str(), "durable" | "maxStorage"));
    if plan.consumers.contains(&Consumer::Wildcard) {
        namespaces[plan.channel.split(':').next().unwrap()]["wildcards"] = true.into();
    }
    [settings::variables(&namespaces, is_shared), vec!["WRS_DATA_DIR=data".into()]].concat()
}
