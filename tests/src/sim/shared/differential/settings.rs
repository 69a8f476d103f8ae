//! The configuration of both deployments. They differ only in `engine` and `shared`.

use serde_json::{Value, json};
use wrs_core::access::Reload;
use wrs_core::config::Config;

use crate::backend::AUTHORIZE_SECRET;
use crate::sim::shared::connection::{API_TOKEN, SECRET};

/// The host that is asked for rights.
pub(crate) const BACKEND: &str = "backend";

/// The first value of a key in the file that `wrs init` writes.
pub(crate) fn initial_quota(key: &str) -> &'static str {
    let mut lines = include_str!("../../../../../cli/src/init.toml").lines();
    let value = lines.find_map(|line| line.strip_prefix(key)?.strip_prefix(" = "));
    value.unwrap_or_else(|| panic!("wrs init does not set {key}")).trim_matches('"')
}

pub(crate) fn initial_count(key: &str) -> u64 {
    initial_quota(key).parse().unwrap()
}

/// Each has a `timeout`, because the defaults of shared namespaces differ.
pub(crate) fn namespaces() -> Value {
    json!({
        "room": {
            "pattern": "pub-sub", "timeout": "10m", "history": {"size": 5, "ttl": "5m"}, "presence": true, "presenceState": true,
            "maxChannelsPerUser": initial_count("maxChannelsPerUser"),
            "maxMessageSize": initial_quota("maxMessageSize"),
            "maxMessageRate": initial_count("maxMessageRate"),
            "allow": [{"channels": "room:*", "may": ["receive", "send"]}],
        },
        "news": {
            "pattern": "pub-sub", "timeout": "30s", "history": {"size": 1, "ttl": "20s"}, "wildcards": true,
            "allow": [
                {"channels": ["news:*", "news:top"], "may": ["receive"], "anonymous": true},
                {"channels": "news:*", "may": ["send"]},
            ],
        },
        "stream": {
            "pattern": "pub-sub", "timeout": "30s", "history": {"size": 20, "ttl": "5m", "bytes": 200}, "closable": true,
            "allow": [{"channels": "stream:{sub}:*", "may": ["receive", "send"]}],
        },
        "private": {
            "pattern": "pub-sub", "timeout": "1d", "history": {"size": 200, "ttl": "5m"}, "presence": true,
            "authorize": {"url": format!("http://{BACKEND}/")},
        },
    })
}

/// The namespaces as a deployment gets them. Work queues cannot be shared.
fn render(namespaces: &Value, is_shared: bool) -> String {
    let mut namespaces = namespaces.clone();
    for namespace in namespaces.as_object_mut().unwrap().values_mut() {
        if is_shared && namespace["pattern"] == "pub-sub" {
            namespace["shared"] = true.into();
        }
    }
    namespaces.to_string()
}

pub(crate) fn variables(namespaces: &Value, is_shared: bool) -> Vec<String> {
    let namespaces = render(namespaces, is_shared);
    let pairs = [
        ("AUTH", "true"),
        ("AUTH_RESOURCES", "manage"),
        ("AUTH_TOKEN", API_TOKEN),
        ("JWT_SECRET", SECRET),
        ("AUTHORIZE_SECRET", AUTHORIZE_SECRET),
        ("HOOKS", "true"),
        ("MAX_CLIENTS_PER_USER", initial_quota("max-clients-per-user")),
        ("MAX_SUBSCRIPTIONS", initial_quota("max-subscriptions")),
        ("MAX_CLIENTS_PER_ADDRESS", initial_quota("max-clients-per-address")),
        ("MAX_CREATE_RATE", initial_quota("max-create-rate")),
        ("NAMESPACES", &namespaces),
    ];
    pairs.iter().map(|(name, value)| format!("WRS_{name}={value}")).collect()
}

/// For servers that share nothing, and whose users may have any number of clients.
pub(crate) fn variables_without_quotas(namespaces: &Value) -> Vec<String> {
    variables(namespaces, false).into_iter().filter(|variable| !variable.starts_with("WRS_MAX_")).collect()
}

pub(crate) fn reload(namespaces: &Value, is_shared: bool) -> Reload {
    let reload = Reload::namespaces(Ok(render(namespaces, is_shared).as_bytes()), &Config::default());
    assert!(reload.is_ok(), "{}", reload.event().text(4));
    reload
}
