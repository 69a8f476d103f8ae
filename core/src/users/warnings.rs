//! Warnings about namespaces that are valid, but that probably do not work as intended.

use super::json::Node;
use super::namespaces::{Namespace, Namespaces};
use crate::base::duration_scale::Scale;
use crate::base::text::{self, is_same_name};
use crate::model::channel::Channel;
use crate::model::rate;
use crate::settings::{Config, NamespaceSource};

/// The paths of the fields that are durations in milliseconds.
const DURATIONS: [(&[&str], Scale); 6] = [
    (&["timeout"], Scale::Long),
    (&["history", "ttl"], Scale::Long),
    (&["queue", "backoff"], Scale::Medium),
    (&["queue", "keep"], Scale::Long),
    (&["authorize", "cache"], Scale::Long),
    (&["authorize", "timeout"], Scale::Medium),
];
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
    let mut warnings = unit_warnings(json);
    warnings.extend(source.unexpanded_variable(json));
    for (name, namespace) in namespaces.iter() {
        let Ok(channel) = namespace.settings.complete(Some(&namespace.settings)) else { continue };
        warnings.extend(lifetime_quota(name, namespace, &channel));
        warnings.extend(short_history(name, namespace, &channel));
    }
    warnings.iter().map(|warning| source.locate(warning)).collect()
}

/// An explicit `timeout` of -1 confirms that the limit is meant for life.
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

/// Warns about the durations in valid namespaces that have no unit and look like seconds, and about ambiguous rates. Each
/// warning starts with a path.
fn unit_warnings(json: &str) -> Vec<String> {
    fn field<'j>(node: &Node<'j>, path: &[&str]) -> Option<Node<'j>> {
        let (name, rest) = path.split_first()?;
        let (_, found) = node.entries().ok()?.into_iter().find(|(key, _)| is_same_name(key, name))?;
        if rest.is_empty() { Some(found) } else { field(&found, rest) }
    }
    let mut warnings = Vec::new();
    for (_, namespace) in Node::root(json).and_then(|root| root.entries()).unwrap_or_default() {
        warnings.extend(DURATIONS.iter().filter_map(|(path, scale)| {
            let node = field(&namespace, path)?;
            Some(node.error(format_args!("the value {}", scale.warning(text::whole(&node.text())?)?)))
        }));
        let queue_rate = field(&namespace, &["queue", "rate"]);
        warnings.extend(
            queue_rate.and_then(|node| Some(node.error(format_args!("the value {}", rate::warning(&node.text())?)))),
        );
    }
    warnings
}
