//! `wrs health`, `wrs cluster` and `wrs reset`: commands for operators, which also work in a container image without a shell.

use std::fmt::Write;
use std::time::Duration;

use serde_json::Value;

use crate::arguments::Arguments;
use crate::failure::Failure;
use crate::grammar::{Grammar, flag};
use crate::http::field_text;
use crate::limits::CLUSTER_CHANGE_TIMEOUT;
use crate::node::{Node, within};
use crate::response::Response;
use crate::stderr::{printable, remark};
use crate::stdio::Output;

/// How often a removal in progress is checked.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// A recovery of the storage reads the whole store. The node gives up sooner.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(150);

/// The grammar of `health`.
pub(crate) const HEALTH: Grammar = Grammar {
    usage: "health [--live]",
    about: "Checks whether a node is ready for traffic. Exits with 0 if it is, and with 1 if it is not ready or \
            cannot be reached.",
    flags: &[flag("--live", "", "only check that the process is alive")],
    ..Grammar::PLAIN
};

/// The grammar of `cluster`.
pub(crate) const CLUSTER: Grammar = Grammar {
    usage: "cluster [join HOST:PORT [--force] | can-stop [ID...] | remove ID | recover | recover-storage \
            [--discard-data]] [--json]",
    about: "Shows the cluster's nodes and the status of the queried node. join adds that node to the cluster that \
            has a cluster port at HOST:PORT. can-stop exits with 0 if the cluster can do without these nodes now, \
            or without the queried node. remove removes the node with that ID, and waits until another node has \
            its replica. recover restores a cluster from its surviving nodes after a majority is permanently lost. \
            recover-storage does the same for durable channels, from the queried node's replica.",
    flags: &[
        flag("--force", "", "join even if the node loses channels or leaves a cluster"),
        flag("--discard-data", "", "recover the storage even if another node may have more data"),
        flag("--json", "", "print the full JSON response"),
    ],
    positionals: 0..=usize::MAX,
    choices: "join|can-stop|remove|recover|recover-storage",
    ..Grammar::PLAIN
};

/// The grammar of `reset`.
pub(crate) const RESET: Grammar = Grammar {
    usage: "reset --yes",
    about: "Deletes all channels and disconnects their clients.",
    flags: &[flag("--yes", "", "confirm that all channels should be deleted")],
    ..Grammar::PLAIN
};

/// Checks whether a node is ready.
pub(crate) async fn health(arguments: &Arguments, node: Node) -> Result<(), Failure> {
    let (path, good) = if arguments.has("--live") { ("/healthz", "is alive") } else { ("/readyz", "is ready") };
    node.request("GET", path, None).await?.success()?;
    Output::new().last(format!("{node} {good}").as_bytes()).await
}

/// Shows or changes the cluster.
pub(crate) async fn cluster(arguments: &mut Arguments, node: Node) -> Result<(), Failure> {
    let action = arguments.next().map(|action| action.to_ascii_lowercase());
    let rest: Vec<String> = std::iter::from_fn(|| arguments.next()).collect();
    let option = |flag, query| if arguments.has(flag) { query } else { "" };
    let response = match (action.as_deref(), &rest[..]) {
        (None, _) => node.request("GET", "/cluster", None).await?,
        (Some("join"), [address]) => {
            let path = format!("/cluster/join/{}{}", path_segment(address)?, option("--force", "?force=true"));
            change(&node, "POST", &path).await?
        }
        (Some("can-stop"), ids) => {
            let ids = ids.iter().map(|id| Ok(format!("node={}", path_segment(id)?)));
            let query = ids.collect::<Result<Vec<_>, Failure>>()?.join("&");
            node.request("GET", format!("/cluster/can-stop?{query}").trim_end_matches('?'), None).await?
        }
        (Some("remove"), [id]) => smol::future::or(remove(&node, path_segment(id)?), show_progress(&node)).await?,
        (Some("recover"), []) => change(&node, "POST", "/cluster/recover").await?,
        (Some("recover-storage"), []) => {
            let path = format!("/cluster/storage/recover{}", option("--discard-data", "?discardData=true"));
            within(RECOVERY_TIMEOUT, "the recovery", node.exchange("POST", &path, None)).await?
        }
        _ => {
            return Err(Failure::usage(
                "expected cluster, cluster join HOST:PORT, cluster can-stop ID..., cluster remove ID, cluster recover \
                 or cluster recover-storage",
            ));
        }
    };
    let body = response.success()?;
    let text = match action {
        _ if arguments.has("--json") => body.to_string(),
        None => describe(body.get("data").unwrap_or(&Value::Null)),
        Some(_) => field_text(&body, "message"),
    };
    Output::new().last(text.as_bytes()).await
}

async fn change(node: &Node, method: &str, path: &str) -> Result<Response, Failure> {
    within(CLUSTER_CHANGE_TIMEOUT, "the cluster change", node.exchange(method, path, None)).await
}

/// Repeats the request for as long as the node's replica is being copied.
async fn remove(node: &Node, id: &str) -> Result<Response, Failure> {
    loop {
        let response = change(node, "DELETE", &format!("/cluster/{id}")).await?;
        let problem: Value = serde_json::from_slice(&response.body).unwrap_or_default();
        if response.status != 409 || field_text(&problem, "code") != "replica-moving" {
            return Ok(response);
        }
    }
}

/// Prints the replicas on standard error whenever they change. It never returns.
async fn show_progress<T>(node: &Node) -> T {
    let mut shown = String::new();
    loop {
        smol::Timer::after(PROGRESS_INTERVAL).await;
        let Ok(Ok(body)) = node.request("GET", "/cluster", None).await.map(|response| response.success()) else {
            continue;
        };
        let Some(storage) = body.pointer("/data/storage") else { continue };
        let replicas = elements(storage, "replicas").map(describe_replica).collect::<Vec<_>>().join("; ");
        if replicas != shown {
            remark(&format!("waiting for the replicas of {} bytes: {replicas}", field_text(storage, "bytes")));
            shown = replicas;
        }
    }
}

/// Deletes every channel.
pub(crate) async fn reset(arguments: &Arguments, node: Node) -> Result<(), Failure> {
    if !arguments.has("--yes") {
        return Err(Failure::usage("reset deletes all channels in the cluster; add --yes to confirm"));
    }
    let response = node.request("DELETE", "/reset", None).await?.success()?;
    Output::new().last(field_text(&response, "message").as_bytes()).await
}

/// Validates an address or a node id, so that it is safe to use in a path.
fn path_segment(text: &str) -> Result<&str, Failure> {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b".-_:[]".contains(&byte);
    match !matches!(text, "" | "." | "..") && text.bytes().all(plain) {
        true => Ok(text),
        false => Err(Failure::usage("expected HOST:PORT or a node id")),
    }
}

/// Formats the cluster as a table of nodes, followed by the status of the queried node.
fn describe(cluster: &Value) -> String {
    let mut rows = vec![["node", "role", "live", "applied", "link", "address"].map(str::to_owned)];
    rows.extend(elements(cluster, "nodes").map(|node| {
        let [id, role, applied, address] = ["id", "role", "applied", "address"].map(|field| field_text(node, field));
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
    let fields = cluster.as_object().into_iter().flatten();
    for (field, _) in fields.filter(|(name, _)| !["nodes", "links", "settings", "storage"].contains(&name.as_str())) {
        let _ = write!(out, "\n{:<9} {}", printable(field), field_text(cluster, field));
    }
    for settings in elements(cluster, "settings") {
        let differs: Vec<_> = elements(settings, "differs").filter_map(Value::as_str).map(printable).collect();
        let note = if differs.is_empty() { String::new() } else { format!(", differs in {}", differs.join(" and ")) };
        let _ = write!(out, "\nrelease   {} {}{note}", field_text(settings, "node"), field_text(settings, "release"));
    }
    if let Some(storage) = cluster.get("storage") {
        describe_storage(&mut out, storage);
    }
    out.truncate(out.trim_end().len());
    out
}

/// Adds a line for the storage of the durable channels, and one for each replica.
fn describe_storage(out: &mut String, storage: &Value) {
    let [state, leader, bytes] = ["state", "leader", "bytes"].map(|field| field_text(storage, field));
    let _ = write!(out, "\nstorage   {state}, leader {leader}, {bytes} bytes");
    for replica in elements(storage, "replicas") {
        let _ = write!(out, "\nreplica   {}", describe_replica(replica));
    }
}

fn describe_replica(replica: &Value) -> String {
    let role = match ["live", "voter"].map(|field| replica.get(field).and_then(Value::as_bool)) {
        [Some(false), _] => "down",
        [_, Some(true)] => "voter",
        _ => "learner",
    };
    format!("{} {role}, lag {}", field_text(replica, "node"), field_text(replica, "lag"))
}

/// Describes the queried node's link to another node: its round-trip time, or else its state.
fn link_to(cluster: &Value, id: &str) -> String {
    if field_text(cluster, "id") == id {
        return "itself".to_owned();
    }
    let Some(link) = elements(cluster, "links").find(|link| field_text(link, "node") == id) else {
        return "-".to_owned();
    };
    match (link.get("up").and_then(Value::as_bool), link.get("roundTripUs").and_then(Value::as_u64)) {
        (Some(true), Some(microseconds)) => format!("{microseconds} us"),
        (Some(true), None) => "up".to_owned(),
        _ => "down".to_owned(),
    }
}

fn elements<'a>(of: &'a Value, field: &str) -> impl Iterator<Item = &'a Value> {
    of.get(field).and_then(Value::as_array).into_iter().flatten()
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
    fn releases_are_shown_with_the_settings_that_differ() {
        let settings = json!([
            {"node": "0a", "release": "1.2.3", "differs": ["namespaces", "jwt"]},
            {"node": "2c", "release": null, "differs": null}
        ]);
        let text = describe(&json!({"settings": settings}));
        assert!(text.ends_with("release   0a 1.2.3, differs in namespaces and jwt\nrelease   2c -"), "{text}");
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
    fn an_address_that_could_change_the_path_is_refused() {
        for text in ["", ".", "..", "a/b", "..%2f", "a?force=true", "a b"] {
            assert!(path_segment(text).is_err(), "{text}");
        }
        assert_eq!(path_segment("[::1]:4000"), Ok("[::1]:4000"));
    }
}
