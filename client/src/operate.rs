//! `wrs health`, `wrs cluster` and `wrs reset`: what an operator asks of a node in an image without a shell.

use std::fmt::Write;

use serde_json::Value;

use crate::arguments::Arguments;
use crate::failure::Failure;
use crate::grammar::{Grammar, flag};
use crate::http::word;
use crate::limits::CLUSTER_CHANGE_TIMEOUT;
use crate::node::{Node, within};
use crate::note::printable;
use crate::stdio::Output;

/// The grammar of `health`.
pub const HEALTH: Grammar = Grammar {
    usage: "health [--live]",
    about: "Checks whether a node is ready for traffic. Exits with 0 if it is, and with 1 if it is not ready or \
            cannot be reached.",
    flags: &[flag("--live", "", "only check that the process is alive")],
    ..Grammar::PLAIN
};

/// The grammar of `cluster`.
pub const CLUSTER: Grammar = Grammar {
    usage: "cluster [join HOST:PORT [--force] | remove ID | recover | recover-storage] [--json]",
    about: "Shows the cluster's nodes and the status of the queried node. join adds that node to the cluster that \
            has a cluster port at HOST:PORT. remove removes the node with that ID. recover restores a cluster from \
            its surviving nodes after a majority is permanently lost. recover-storage does the same for durable \
            channels, from the queried node's replica.",
    flags: &[
        flag("--force", "", "join even if the node loses channels or leaves a cluster"),
        flag("--json", "", "print the full JSON response"),
    ],
    positionals: 0..=2,
    choices: "join|remove|recover|recover-storage",
    ..Grammar::PLAIN
};

/// The grammar of `reset`.
pub const RESET: Grammar = Grammar {
    usage: "reset --yes",
    about: "Deletes all channels and disconnects their clients.",
    flags: &[flag("--yes", "", "confirm that all channels should be deleted")],
    ..Grammar::PLAIN
};

/// Asks whether a node is ready.
pub async fn health(arguments: &Arguments, node: Node) -> Result<(), Failure> {
    let (path, good) = if arguments.has("--live") { ("/healthz", "is alive") } else { ("/readyz", "is ready") };
    let answer = node.ask("GET", path, None).await?;
    match answer.status {
        200 => Output::new().last(format!("{node} {good}").as_bytes()).await,
        _ => Err(answer.refusal()),
    }
}

/// Shows or changes the cluster.
pub async fn cluster(arguments: &mut Arguments, node: Node) -> Result<(), Failure> {
    let deed = arguments.next().map(|deed| deed.to_ascii_lowercase());
    let (method, path) = match (deed.as_deref(), arguments.next()) {
        (None, _) => ("GET", "/cluster".to_owned()),
        (Some("join"), Some(address)) => {
            let force = if arguments.has("--force") { "?force=true" } else { "" };
            ("POST", format!("/cluster/join/{}{force}", path_segment(&address)?))
        }
        (Some("remove"), Some(id)) => ("DELETE", format!("/cluster/{}", path_segment(&id)?)),
        (Some("recover"), None) => ("POST", "/cluster/recover".to_owned()),
        (Some("recover-storage"), None) => ("POST", "/cluster/storage/recover".to_owned()),
        _ => {
            return Err(Failure::usage(
                "expected cluster, cluster join HOST:PORT, cluster remove ID, cluster recover or cluster recover-storage",
            ));
        }
    };
    let changing = within(CLUSTER_CHANGE_TIMEOUT, "the cluster change", node.exchange(method, &path, None));
    let answer = match method {
        "GET" => node.ask(method, &path, None).await?,
        _ => changing.await?,
    };
    let answer = answer.success()?;
    let text = match (arguments.has("--json"), method) {
        (true, _) => answer.to_string(),
        (false, "GET") => describe(answer.get("data").unwrap_or(&Value::Null)),
        (false, _) => word(&answer, "message"),
    };
    Output::new().last(text.as_bytes()).await
}

/// Deletes every channel.
pub async fn reset(arguments: &Arguments, node: Node) -> Result<(), Failure> {
    if !arguments.has("--yes") {
        return Err(Failure::usage("reset deletes all channels in the cluster; add --yes to confirm"));
    }
    let answer = node.ask("DELETE", "/reset", None).await?.success()?;
    Output::new().last(word(&answer, "message").as_bytes()).await
}

/// An address or an id as it may stand in a path.
fn path_segment(text: &str) -> Result<&str, Failure> {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b".-_:[]".contains(&byte);
    match !text.is_empty() && text.bytes().all(plain) {
        true => Ok(text),
        false => Err(Failure::usage("expected HOST:PORT or a node id")),
    }
}

/// The cluster for a person: a line for each node, then what the node that answers says of itself.
fn describe(cluster: &Value) -> String {
    let mut rows = vec![["node", "role", "live", "applied", "link", "address"].map(str::to_owned)];
    rows.extend(elements(cluster, "nodes").map(|node| {
        let [id, role, applied, address] = ["id", "role", "applied", "address"].map(|member| word(node, member));
        let live = if node.get("live") == Some(&Value::Bool(true)) { "yes" } else { "no" };
        let link = link_to(cluster, &id);
        [id, role, live.to_owned(), applied, link, address]
    }));
    let widths = [0, 1, 2, 3, 4].map(|column| {
        rows.iter().filter_map(|row| row.get(column)).map(|cell| cell.chars().count()).max().unwrap_or(0)
    });
    let mut out = String::new();
    for [id, role, live, applied, link, address] in &rows {
        let [a, b, c, d, e] = widths;
        // Writing to a String cannot fail.
        let _ = writeln!(out, "{id:<a$}  {role:<b$}  {live:<c$}  {applied:>d$}  {link:<e$}  {address}");
    }
    let members = cluster.as_object().into_iter().flatten();
    for (member, _) in members.filter(|(name, _)| !["nodes", "links", "storage"].contains(&name.as_str())) {
        let _ = write!(out, "\n{:<9} {}", printable(member), word(cluster, member));
    }
    if let Some(storage) = cluster.get("storage") {
        describe_storage(&mut out, storage);
    }
    out.truncate(out.trim_end().len());
    out
}

/// Adds a line for the storage of the durable channels, and one for each replica.
fn describe_storage(out: &mut String, storage: &Value) {
    let [state, leader, bytes] = ["state", "leader", "bytes"].map(|field| word(storage, field));
    let _ = write!(out, "\nstorage   {state}, leader {leader}, {bytes} bytes");
    for replica in elements(storage, "replicas") {
        let role = if replica.get("voter") == Some(&Value::Bool(true)) { "voter" } else { "learner" };
        let _ = write!(out, "\nreplica   {} {role}, lag {}", word(replica, "node"), word(replica, "lag"));
    }
}

/// The link of the node that answers to another: down, or how long an answer takes.
fn link_to(cluster: &Value, id: &str) -> String {
    if word(cluster, "id") == id {
        return "itself".to_owned();
    }
    let Some(link) = elements(cluster, "links").find(|link| word(link, "node") == id) else { return "-".to_owned() };
    match (link.get("up").and_then(Value::as_bool), link.get("roundTripUs").and_then(Value::as_u64)) {
        (Some(true), Some(microseconds)) => format!("{microseconds} us"),
        (Some(true), None) => "up".to_owned(),
        _ => "down".to_owned(),
    }
}

fn elements<'a>(of: &'a Value, member: &str) -> impl Iterator<Item = &'a Value> {
    of.get(member).and_then(Value::as_array).into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn the_storage_is_shown_with_its_replicas() {
        let replicas = json!([{"node": "0a", "voter": true, "lag": 0}, {"node": "2c", "voter": false, "lag": 7}]);
        let text = describe(&json!({"storage": {"state": "ready", "leader": "0a", "bytes": 9, "replicas": replicas}}));
        let lines = "storage   ready, leader 0a, 9 bytes\nreplica   0a voter, lag 0\nreplica   2c learner, lag 7";
        assert!(text.ends_with(lines), "{text}");
    }

    #[test]
    fn a_cluster_is_shown_in_columns() {
        let nodes = json!([
            {"id": "0a1b", "address": "10.0.0.1:4000", "role": "leader", "live": true, "applied": 12},
            {"id": "2c", "address": "10.0.0.2:4000", "role": "follower", "live": true, "applied": 9},
            {"id": "3d", "address": null, "role": "learner", "live": false, "applied": null}
        ]);
        let links = json!([{"node": "2c", "up": true, "roundTripUs": 140}, {"node": "3d", "up": false}]);
        let cluster =
            json!({"id": "0a1b", "role": "leader", "term": 3, "leader": "0a1b", "nodes": nodes, "links": links});
        let text = "node  role      live  applied  link    address\n\
                    0a1b  leader    yes        12  itself  10.0.0.1:4000\n\
                    2c    follower  yes         9  140 us  10.0.0.2:4000\n\
                    3d    learner   no          -  down    -\n\n\
                    id        0a1b\nleader    0a1b\nrole      leader\nterm      3";
        assert_eq!(describe(&cluster), text);
        assert_eq!(describe(&Value::Null), "node  role  live  applied  link  address");
    }

    #[test]
    fn what_could_lead_to_another_path_is_no_address() {
        for text in ["", "a/b", "..%2f", "a?force=true", "a b"] {
            assert!(path_segment(text).is_err(), "{text}");
        }
        assert_eq!(path_segment("[::1]:4000"), Ok("[::1]:4000"));
    }
}
