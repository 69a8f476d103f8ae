//! The operator routes across nodes, and with a node that does not respond.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use wrs_tests::real::{Cluster, Response, Server, exit_of, scenario, until, view};

const TOKEN: &str = "0123456789abcdef0123456789abcdef";

fn call(server: &Server, method: &str, path: &str, body: &str) -> Response {
    server.send(method, path, &[("Authorization", &format!("Bearer {TOKEN}"))], body)
}

/// Repeats a request until every node has contributed to the response. On a busy machine a node may be late.
fn complete(server: &Server, method: &str, path: &str, body: &str) -> Value {
    until("all nodes respond", || {
        Some(call(server, method, path, body).json()).filter(|response| response["missing"] == json!([]))
    })
}

fn column(list: &Value, field: &str) -> Vec<String> {
    list["data"].as_array().unwrap().iter().map(|row| row[field].as_str().unwrap().to_owned()).collect()
}

#[test]
fn any_node_reaches_all_clients_and_reports_a_silent_node() {
    scenario(|runtime| {
        let token = format!("WRS_AUTH_TOKEN={TOKEN}");
        let cluster = Cluster::of(runtime, 3, &["WRS_AUTH=true", &token, "WRS_AUTH_RESOURCES=DELETE:/reset"]);
        let (asked, other) = (cluster.leader(), cluster.follower());
        let (server, other_id) = (cluster.node(asked), view(cluster.node(other))["id"].as_str().unwrap().to_owned());
        let channel = server.channel("pub-sub");
        let mut clients = cluster.spread(&channel, 9, "");
        let ids: BTreeSet<String> = clients.iter().map(|client| client.id()).collect();

        // Small pages exercise the boundaries between shards and between nodes.
        let (mut listed, mut after) = (Vec::new(), Some(String::new()));
        while let Some(last) = after {
            let page = complete(server, "GET", &format!("/connections?limit=2&after={last}"), "");
            listed.extend(column(&page, "client"));
            after = page["next"].as_str().map(str::to_owned);
        }
        assert_eq!(listed, Vec::from_iter(ids.iter().cloned()));
        let of_one = complete(server, "GET", &format!("/connections?node={other_id}"), "");
        assert_eq!(column(&of_one, "node"), [other_id.as_str(); 3]);

        // A client of another node is disconnected, and that node's record of it is listed here.
        let id = clients[other].id();
        assert_eq!(call(server, "DELETE", &format!("/connections/{id}?reconnect=false"), "").status, 200);
        assert_eq!(clients[other].closed(), 4403);
        call(server, "DELETE", &format!("/connections/{id}"), "").problem(404);
        let refusals = complete(server, "GET", "/refusals?reason=disconnected", "");
        assert_eq!(
            (column(&refusals, "client"), column(&refusals, "node")),
            (vec![id.clone()], vec![other_id.clone()])
        );
        let line = cluster.node(other).logged("info forced-close reason=\"disconnected\"");
        assert!(line.contains(&id) && line.contains(&channel.id) && line.contains("127.0.0.1"), "{line}");

        // A change of the log level applies to every node: first enable debug lines, then suppress info lines.
        assert!(!cluster.logs().contains("client-joined"));
        assert_eq!(column(&complete(server, "PUT", "/log-level", r#"{"level":"debug"}"#), "level"), ["debug"; 3]);
        for node in cluster.running() {
            let client = node.join(&channel);
            node.logged(&format!("debug client-joined channel={} client={}", channel.id, client.id()));
        }
        complete(server, "PUT", "/log-level", r#"{"level":"warn"}"#);
        cluster.node(other).get("/nothing").problem(404);
        complete(server, "PUT", "/log-level", r#"{"level":"info"}"#);
        cluster.node(other).logged("warn log-level-changed to=\"info\"");
        assert!(!cluster.node(other).log().iter().any(|line| line.contains("Endpoint not found")));

        let url = format!("http://127.0.0.1:{}", server.port);
        let table = until("the command lists all clients", || {
            let (code, out, _) = exit_of(*runtime, &[&token, "connections", "--url", &url, "--channel", &channel.id]);
            (code == Some(0) && out.lines().count() == 9).then_some(out)
        });
        assert!(
            table.starts_with("client ") && ids.iter().all(|other| table.contains(other) == (*other != id)),
            "{table}"
        );

        cluster.node(other).signal("STOP");
        // The signal takes effect a moment later, so one of the node's shards may still respond to the first request.
        let partial = until("only the paused node is missing", || {
            let list = call(server, "GET", "/connections", "").json();
            (list["missing"] == json!([other_id]) && !column(&list, "node").contains(&other_id)).then_some(list)
        });
        cluster.node(other).signal("CONT");
        assert_eq!(column(&partial, "node").len(), 6, "{partial}");
    });
}
