//! Describes what a run has covered, and where it has found a difference.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::observations::{Observations, Receiver};

/// The most values of one side that a failure shows for a sequence.
const SHOWN_VALUES: usize = 4;

/// How often each kind of observation, and each permitted difference, has occurred.
pub type Report = BTreeMap<String, usize>;

/// What the report counts a value as.
pub(crate) fn kind_of(receiver: &Receiver, value: &Value) -> String {
    let reserved_name = value["name"].as_str().filter(|name| name.starts_with("wrs."));
    let kind = match reserved_name.or(value["event"].as_str()) {
        _ if value["code"].is_u64() => format!("code {}", value["code"]),
        Some(event) => event.to_owned(),
        None if value["status"].is_u64() => format!("status {}", value["status"]),
        None if value["source"].is_object() => "copied message".to_owned(),
        None if value["match"].is_string() => "matching message".to_owned(),
        None if value["data"].is_string() => "message".to_owned(),
        None => "other".to_owned(),
    };
    match receiver {
        Receiver::Client(_) => kind,
        Receiver::Webhook(_) => format!("webhook: {kind}"),
    }
}

/// Shows each sequence that differs, from its first difference on.
pub(crate) fn describe_difference(expected: &Observations, actual: &Observations) -> String {
    let mut lines = Vec::new();
    for sequence in expected.0.keys().chain(actual.0.keys()).collect::<BTreeSet<_>>() {
        let [node, relays] = [expected, actual].map(|side| side.0.get(sequence).map_or(&[][..], Vec::as_slice));
        if node == relays {
            continue;
        }
        let equal = node.iter().zip(relays).take_while(|(left, right)| left == right).count();
        lines.push(format!("difference for {sequence}, after {equal} equal values:"));
        if let (Some(left), Some(right)) = (node.get(equal), relays.get(equal)) {
            list_fields("", left, right, &mut lines);
        }
        for (side, values) in [("node", node), ("relays", relays)] {
            let shown: Vec<_> = values[equal..].iter().take(SHOWN_VALUES).map(Value::to_string).collect();
            lines.push(format!("  {side:>6}, {} more: {}", values.len() - equal, shown.join(" ")));
        }
    }
    lines.join("\n")
}

/// Adds a line for each field that differs.
fn list_fields(path: &str, node: &Value, relays: &Value, lines: &mut Vec<String>) {
    match (node, relays) {
        _ if node == relays => {}
        (Value::Object(left), Value::Object(right)) => {
            for field in left.keys().chain(right.keys()).collect::<BTreeSet<_>>() {
                list_fields(&format!("{path}/{field}"), &node[field], &relays[field], lines);
            }
        }
        (Value::Array(left), Value::Array(right)) if !left.starts_with(right) && !right.starts_with(left) => {
            let index = left.iter().zip(right).take_while(|(left, right)| left == right).count();
            list_fields(&format!("{path}/{index}"), &left[index], &right[index], lines);
        }
        _ => lines.push(format!("  {path} is {node} on the node, and {relays} on the relays")),
    }
}
