//! The configuration that `wrs init` writes, with webhooks enabled.

use std::path::Path;
use std::sync::LazyLock;

use serde_json::{Value, json};
use wrs_core::access::prepare;
use wrs_core::config::{HostFacts, Options};
use wrs_core::unstable::settings::namespaces_json;

use super::plan::{Consumer, Deployment, Plan};
use crate::shared_sim::connection::API_TOKEN;
use crate::shared_sim::differential::settings;

static NAMESPACES: LazyLock<Value> = LazyLock::new(|| {
    // The command appends this line to its template.
    let queue = include_str!("../../../cli/src/init.rs").lines().find(|line| line.starts_with("queue = "));
    let file = [include_str!("../../../cli/src/init.toml"), &queue.unwrap().replace('\\', "")].concat();
    let read = |path: &Path, _| Ok(if path.ends_with("wrs.toml") { file.as_str() } else { API_TOKEN }.into());
    let arguments = ["--config", "wrs.toml"].map(Into::into);
    let (parsed, mut options) = Options::load(arguments, [], &HostFacts::default(), read).unwrap();
    prepare(&mut options, &parsed.config, read).unwrap();
    serde_json::from_str(namespaces_json(&options).unwrap()).unwrap()
});

/// The variables of each server, in the form `NAME=value`.
pub(super) fn variables(plan: &Plan) -> Vec<String> {
    let (mut namespaces, is_shared) = (NAMESPACES.clone(), plan.deployment == Deployment::Relays);
    let stream = namespaces["stream"].as_object_mut().unwrap();
    // Its default would take 10,000 messages to cause a gap.
    stream.insert("history".into(), json!({"size": 100}));
    stream.retain(|field, _| !is_shared || !matches!(field.as_str(), "durable" | "maxStorage"));
    if plan.consumers.contains(&Consumer::Wildcard) {
        namespaces[plan.channel.split(':').next().unwrap()]["wildcards"] = true.into();
    }
    [settings::variables(&namespaces, is_shared), vec!["WRS_DATA_DIR=data".into()]].concat()
}
