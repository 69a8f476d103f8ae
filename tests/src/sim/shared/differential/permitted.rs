//! The specification's list of differences between relays and one node, and those of them that random steps meet.

use std::collections::BTreeSet;

use serde_json::Value;

use super::observations::Observations;

pub(crate) const COUNTS: &str = "counts";
pub(crate) const LIFETIME: &str = "lifetime";
pub(crate) const REFUSED: &str = "refused";

/// The names in the specification's table.
pub(crate) fn names() -> BTreeSet<&'static str> {
    let page = include_str!("../../../../../docs/spec/relays.md");
    let section = page.split("\n## ").find(|section| section.starts_with("What stays per relay")).unwrap();
    section.lines().filter_map(|line| line.strip_prefix("| *")?.split_once("* |")).map(|(name, _)| name).collect()
}

/// Fails unless the specification lists the difference. Returns its name in the report.
pub(crate) fn listed(name: &str) -> Result<String, String> {
    if !names().contains(name) {
        return Err(format!("docs/spec/relays.md does not list the difference \"{name}\""));
    }
    Ok(format!("difference: {name}"))
}

/// Makes both sides equal where they differ as the specification permits, and returns the names of those differences. The channels in
/// `expired` have expired on the node, and were deleted on the relays.
pub(crate) fn remove_differences(
    node: &mut Observations,
    relays: &mut Observations,
    expired: &BTreeSet<String>,
) -> Vec<&'static str> {
    let mut used = Vec::new();
    let has_ended_stream = node.values().any(|(_, value)| value["code"] == 4410);
    for (sequence, expected) in &mut node.0 {
        // A connection with several channels ends with the code of its last one, and does not name it.
        let has_expired = expired.contains(&sequence.channel) || sequence.channel.is_empty() && !expired.is_empty();
        for (expected, actual) in expected.iter_mut().zip(relays.0.get_mut(sequence).into_iter().flatten()) {
            // Permitted by docs/spec/relays.md#what-stays-per-relay: the `timeout` deletes no history, so the test has deleted it.
            if has_expired && expected["code"] == 4408 && actual["code"] == 4404 {
                actual["code"] = expected["code"].clone();
                used.push(LIFETIME);
            }
            // Permitted by docs/publish.md#publish-a-message: `clients` counts the connected clients, which a close is disconnecting.
            if has_ended_stream
                && let Some(clients) = expected.pointer("/body/data/clients")
                && let Some(own) = actual.pointer_mut("/body/data/clients")
            {
                *own = clients.clone();
            }
            remove_from_values(expected, actual, &mut used);
        }
    }
    used
}

fn remove_from_values(node: &mut Value, relays: &mut Value, used: &mut Vec<&'static str>) {
    if node == relays {
        return;
    }
    match (node, relays) {
        (Value::Array(node), Value::Array(relays)) => {
            for (expected, actual) in node.iter_mut().zip(relays) {
                remove_from_values(expected, actual, used);
            }
        }
        (Value::Object(node), Value::Object(relays)) => node.retain(|field, expected| {
            let Some(name) = difference_in(field, expected, relays.get(field).unwrap_or(&Value::Null)) else {
                if let Some(actual) = relays.get_mut(field) {
                    remove_from_values(expected, actual, used);
                }
                return true;
            };
            used.push(name);
            relays.remove(field);
            false
        }),
        _ => {}
    }
}

fn difference_in(field: &str, node: &Value, relays: &Value) -> Option<&'static str> {
    let is_only_about_expiry = |warnings: &Value| matches!(warnings.as_array().map(Vec::as_slice), Some([Value::String(only)]) if only.starts_with("This channel expires"));
    match field {
        _ if node == relays => None,
        // Permitted by docs/spec/relays.md#what-stays-per-relay: `clients` covers only one relay.
        "clients" if relays.as_u64()? < node.as_u64()? => Some(COUNTS),
        // Permitted by docs/spec/relays.md#what-stays-per-relay: the `timeout` deletes no history.
        "countdown" if node.is_u64() && relays.is_u64() => Some(LIFETIME),
        // Permitted by docs/spec/expiry.md#webhooks: a shared channel is also kept by a disabled webhook, and if it is closable.
        "countdown" if node.is_u64() && *relays == -1 => Some(LIFETIME),
        "warnings" if is_only_about_expiry(node) && relays.is_null() => Some(LIFETIME),
        // Permitted by docs/spec/relays.md#what-stays-per-relay: a shared channel has no token.
        "token" if relays.is_null() => Some(REFUSED),
        _ => None,
    }
}
