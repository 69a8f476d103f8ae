//! The table of effective values that `wrs check` prints. It shows no secret.

use std::collections::BTreeMap;

use serde::de::IgnoredAny;

use super::sources::Sources;
use super::table;
use super::variable::Variable;
use super::{Config, KeySource};

/// Returns one line per setting with its key, value and source. The defaults come first, so that a terminal ends with the settings
/// that are set. Settings without any value are left out.
pub(crate) fn describe(sources: &Sources, config: &Config) -> String {
    let (mut defaults, mut given) = (String::new(), String::new());
    for row in table::rows() {
        let line = |value: &str, source: &str| format!("{:<26} {value:<19} {source}\n", row.key());
        match sources.text(row).zip(sources.source(row)) {
            Some((text, source)) => given += &line(&shown(row, text, config), &source),
            None if row.default == "none" => {}
            None => defaults += &line(&default(row, config), "default"),
        }
    }
    format!("{defaults}\n{given}").trim_end().to_owned()
}

fn shown(row: &Variable, text: &str, config: &Config) -> String {
    let names = |json: Option<&str>| {
        let names: BTreeMap<String, IgnoredAny> = serde_json::from_str(json.unwrap_or_default()).unwrap_or_default();
        names.into_keys().collect::<Vec<_>>().join(", ")
    };
    match row.name {
        table::NAMESPACES => {
            let names = names(config.namespaces.json.as_deref());
            if config.namespaces.path.is_some() { format!("{text} ({names})") } else { names }
        }
        table::SCHEDULES => names(config.schedules.json.as_deref()),
        "WRS_JWT_KEYS" if matches!(config.jwt.keys, Some(KeySource::File(_))) => text.to_owned(),
        // A webhook's URL often contains a token.
        name if row.secret || name == "WRS_PUSHER_HOOK" => "(hidden)".to_owned(),
        _ => text.split_whitespace().collect::<Vec<_>>().join(" "),
    }
}

/// The table describes these defaults in words, because they depend on the machine or on other settings.
fn default(row: &Variable, config: &Config) -> String {
    match row.name {
        "WRS_API_PORT" => config.api_port.to_string(),
        "WRS_PUBLIC_API_PORT" => config.public_api_port.unwrap_or(config.api_port).to_string(),
        "WRS_AUTH" if config.auth.is_some() => "true".to_owned(),
        // This differs from false, which opens the node.
        "WRS_AUTH" => "unset".to_owned(),
        "WRS_SSL" => config.tls.is_some().to_string(),
        "WRS_NODE_PORT" if !config.has_cluster_port() => "closed".to_owned(),
        "WRS_PUBLIC_SSL" => config.public_ssl.to_string(),
        "WRS_SEND_BUFFER" => size(config.send_buffer_bytes_max),
        "WRS_MAX_UNSENT" => size(config.unsent_bytes_max),
        "WRS_CLIENT_MEMORY" => size(config.client_memory()),
        "WRS_MAX_CLIENTS" => config.clients_max.to_string(),
        "WRS_SHARDS" => config.shards.to_string(),
        _ if row.placeholder == "MS" => format!("{}ms", row.default),
        _ => row.default.to_owned(),
    }
}

fn size(bytes: usize) -> String {
    let unit = [(30, "GiB"), (20, "MiB"), (10, "KiB")].into_iter().find(|(shift, _)| bytes.trailing_zeros() >= *shift);
    unit.map_or_else(|| bytes.to_string(), |(shift, unit)| format!("{}{unit}", bytes >> shift))
}
