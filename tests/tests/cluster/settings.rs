//! Nodes compare their namespaces and JWT settings.

use serde_json::{Value, json};
use wrs_core::unstable::settings::VERSION;
use wrs_tests::real::{Cluster, Scratch, Server, scenario, until};

const TOKEN: &str = "0123456789abcdef0123456789abcdef";

fn view(server: &Server) -> Value {
    server.get(&format!("/cluster?auth={TOKEN}")).json()["data"].take()
}

/// Waits until a node reports `differs` for the nodes `ids`, and its gauge agrees.
fn expect(server: &Server, ids: &[Value], differs: [&[&str]; 3]) {
    let rows = ids.iter().zip(differs).map(|(id, differs)| json!({"node": id, "release": VERSION, "differs": differs}));
    let rows: Vec<Value> = rows.collect();
    // Open connections are spread over the shards, each of which keeps its own copy.
    let mut connections: Vec<_> = (0..4).map(|_| server.http()).collect();
    for connection in &mut connections {
        until("the node reports the differences", || {
            let response = connection.call("GET", &format!("/cluster?auth={TOKEN}"), "").json();
            rows.iter().all(|row| response["data"]["settings"].as_array().unwrap().contains(row)).then_some(())
        });
    }
    let gauge = format!(
        "\nwrs_nodes_with_other_settings {}\n",
        differs.iter().filter(|differences| !differences.is_empty()).count()
    );
    until("the gauge follows", || server.get(&format!("/metrics?auth={TOKEN}")).text().contains(&gauge).then_some(()));
}

#[test]
fn nodes_with_other_namespaces_or_jwt_settings_are_reported() {
    scenario(|runtime| {
        let scratch = Scratch::new();
        std::fs::create_dir_all(scratch.path()).unwrap();
        let file = scratch.path().join("wrs.toml");
        std::fs::write(&file, "namespaces.room = { pattern = 'echo' }").unwrap();
        let (token, secret) = (format!("WRS_AUTH_TOKEN={TOKEN}"), format!("WRS_JWT_SECRET={TOKEN}"));
        let mut cluster = Cluster::places(runtime, 3, &["WRS_AUTH=true", &token, "WRS_AUTH_RESOURCES=manage", &secret]);
        cluster.set(0, r#"WRS_NAMESPACES={"room": {"pattern": "pub-sub", "history": true}}"#);
        cluster.set(1, &format!("WRS_CONFIG={}", file.display()));
        cluster.set(2, r#"WRS_NAMESPACES={"room":{"history":true,"pattern":"pub-sub"}}"#);
        cluster.set(2, "WRS_JWT_ISSUER=other");
        cluster.seed(3);
        for index in 0..3 {
            cluster.start(index);
        }
        for server in cluster.running() {
            until("the node is ready", || (server.get("/readyz").status == 200).then_some(()));
        }
        let ids: Vec<Value> = cluster.running().map(|server| view(server)["id"].take()).collect();
        expect(cluster.node(0), &ids, [&[], &["namespaces"], &["jwt"]]);
        expect(cluster.node(1), &ids, [&["namespaces"], &[], &["namespaces", "jwt"]]);
        cluster.node(0).logged(&format!("node-settings-differ node={} settings=\"jwt\"", ids[2].as_str().unwrap()));

        std::fs::write(&file, "namespaces.room = { pattern = 'pub-sub', history = true }").unwrap();
        cluster.node(1).signal("HUP");
        expect(cluster.node(0), &ids, [&[], &[], &["jwt"]]);
        expect(cluster.node(1), &ids, [&[], &[], &["jwt"]]);
        cluster.node(0).logged("node-settings-agree");

        cluster.kill(2);
        let is_clear = || cluster.node(0).get(&format!("/metrics?auth={TOKEN}")).text().contains("other_settings 0\n");
        until("a node that has ended no longer counts", || is_clear().then_some(()));
    });
}
