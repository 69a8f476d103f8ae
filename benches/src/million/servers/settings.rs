//! The settings of a node: the file of `wrs init` with one more namespace, and with its limits raised for the number of users.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use wrs_core::access::prepare;
use wrs_core::config::{Config, HostFacts, Options};

use crate::load::tokens::{API_TOKEN, JWT_SECRET};
use crate::million::Plan;

const INIT_FILE: &str = include_str!("../../../../cli/src/init.toml");
/// The limit of the namespace `user` in that file.
const USER_CHANNELS: &str = "maxChannels = 500000";
const NEWS: &str = r#"
[namespaces.news]
pattern = "pub-sub"
history = true
allow = [{ channels = "news:*", may = ["receive"] }]
"#;
/// How many subscriptions with presence fit into the default `client-memory` of 256 MiB.
const USERS_PER_CLIENT_MEMORY: usize = 40_000;
/// The `history-memory` of that file, in MiB.
const HISTORY_MEMORY_MIN: usize = 384;
/// How many users' messages fit into 64 MiB of `history-memory`, with room for those of a failed node.
const USERS_PER_HISTORY_MEMORY: usize = 31_250;
/// With this many users, a node that has half of them closes them at its slowest pace within the default `drain-timeout` of 10 seconds.
const USERS_PER_DRAIN_TIMEOUT: usize = 70_000;

/// The address on which a node listens for other nodes.
pub(crate) fn address(node: usize) -> SocketAddr {
    (IpAddr::from([10, 0, 0, node as u8 + 1]), 4_000).into()
}

pub(crate) fn load(plan: &Plan, node: usize) -> Result<(Config, Options), String> {
    if !INIT_FILE.contains(USER_CHANNELS) {
        return Err(format!("The file of `wrs init` no longer has `{USER_CHANNELS}`."));
    }
    let file = INIT_FILE.replace(USER_CHANNELS, &format!("maxChannels = {}", plan.users.max(500_000))) + NEWS;
    let read = |path: &Path, _| {
        Ok(match path.file_name().and_then(|name| name.to_str()) {
            Some("wrs.toml") => file.as_str().into(),
            Some("jwt") => JWT_SECRET.into(),
            Some("api-token") => API_TOKEN.into(),
            _ => return Err("the simulated node has no such file".to_owned()),
        })
    };
    let variables = variables(plan, node).into_iter().map(|(name, value)| (name.into(), value.into()));
    let facts = HostFacts { parallelism: plan.shards, open_files_limit: Some(1 << 25) };
    let (parsed, mut options) = Options::load(["--config", "wrs.toml"].map(Into::into), variables, &facts, read)
        .map_err(|error| error.to_string())?;
    prepare(&mut options, &parsed.config, read).map_err(|error| error.to_string())?;
    // A misspelled variable causes only a warning.
    if let Some(warning) = parsed.warnings.iter().find(|line| plan.settings.iter().any(|(name, _)| line.contains(name)))
    {
        return Err(warning.clone());
    }
    if usize::from(parsed.config.shards) != plan.shards {
        return Err("Set the number of shards with --shards.".to_owned());
    }
    Ok((parsed.config, options))
}

fn variables(plan: &Plan, node: usize) -> BTreeMap<String, String> {
    let mut variables = vec![
        ("WRS_SHARDS", plan.shards.to_string()),
        ("WRS_MAX_CHANNELS", (plan.users * 11 / 10).max(1_000_000).to_string()),
        ("WRS_CLIENT_MEMORY", format!("{}MiB", 256 * plan.users.div_ceil(USERS_PER_CLIENT_MEMORY))),
        (
            "WRS_HISTORY_MEMORY",
            format!("{}MiB", HISTORY_MEMORY_MIN.max(64 * plan.users.div_ceil(USERS_PER_HISTORY_MEMORY))),
        ),
        ("WRS_DRAIN_TIMEOUT", (10_000 * (plan.users / USERS_PER_DRAIN_TIMEOUT).max(1)).to_string()),
    ];
    if plan.nodes > 1 {
        let seeds: Vec<_> = (0..plan.nodes).map(|node| address(node).to_string()).collect();
        variables.push(("WRS_SEEDS", seeds.join(",")));
        variables.push(("WRS_NODE_ADDRESS", address(node).to_string()));
        variables.push(("WRS_CLUSTER_SECRET", "the secret that all nodes of the cluster share".to_owned()));
    }
    variables.into_iter().map(|(name, value)| (name.to_owned(), value)).chain(plan.settings.clone()).collect()
}
