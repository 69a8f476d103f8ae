//! Warnings about namespaces that are valid, but that probably do not work as intended.

use super::namespaces::{Namespace, Namespaces};
use crate::base::text;
use crate::model::channel::Channel;
use crate::settings::{Config, NamespaceSource};

/// The smallest history for a stream. A writer sends many small messages per second, and a late reader needs all of them.
const STREAM_MESSAGES_MIN: u64 = 1_000;
const STREAM_BYTES_MIN: u64 = 64 << 10;
const STREAM_TTL_MS_MIN: u64 = 60_000;

/// The warnings about the content of a namespace file that is loaded again. An invalid file has none.
pub(crate) fn file_warnings(bytes: &[u8], config: &Config) -> Vec<String> {
    match (text::decode(bytes), Namespaces::parse(bytes, config)) {
        (Ok(json), Ok(namespaces)) => namespace_warnings(&config.namespaces, &json, &namespaces),
        _ => Vec::new(),
    }
}

/// `namespaces` are the result of parsing `json`. Each warning starts with its place.
pub(super) fn namespace_warnings(source: &NamespaceSource, json: &str, namespaces: &Namespaces) -> Vec<String> {
    let mut warnings = Vec::from_iter(source.unexpanded_variable(json));
    for (name, namespace) in namespaces.iter() {
        let Ok(channel) = namespace.settings.complete(Some(&namespace.settings)) else { continue };
        warnings.extend(lifetime_quota(name, namespace, &channel));
        warnings.extend(short_history(name, namespace, &channel));
    }
    warnings.iter().map(|warning| source.locate(warning)).collect()
}

/// An explicit `timeout` of -1 confirms that the limit is meant to be permanent.
fn lifetime_quota(name: &str, namespace: &Namespace, channel: &Channel) -> Option<String> {
    let limit = namespace.limits.channels_per_user?;
    (channel.timeout_ms.is_none() && namespace.settings.timeout_ms.is_none()).then(|| {
        format!(
            "{name}.maxChannelsPerUser: these channels never expire, so a user who has created {limit} can never create \
             another; set a \"timeout\" such as \"7d\", or -1 to confirm"
        )
    })
}

fn short_history(name: &str, namespace: &Namespace, channel: &Channel) -> Option<String> {
    let history = channel.history.filter(|_| channel.closable)?;
    // The timeout is how long a finished stream stays readable, except that a shared history outlives it.
    let readable_ms = if channel.shared { None } else { namespace.settings.timeout_ms.flatten() };
    let remedy = if history.size < STREAM_MESSAGES_MIN {
        format!("history.size to at least {STREAM_MESSAGES_MIN}")
    } else if history.bytes < STREAM_BYTES_MIN {
        format!("history.bytes to at least {}KiB", STREAM_BYTES_MIN >> 10)
    } else if history.ttl_ms < readable_ms.unwrap_or(0).max(STREAM_TTL_MS_MIN) {
        format!("history.ttl to at least {}s, and to no less than the timeout", STREAM_TTL_MS_MIN / 1_000)
    } else {
        return None;
    };
    Some(format!(
        "{name}.closable: the history is too short for a stream, so a late reader misses its start; set {remedy}"
    ))
}
