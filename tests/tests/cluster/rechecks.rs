//! Rights from the backend, and their rechecks, in a cluster.

use wrs_tests::real::{API_TOKEN, Backend, Cluster, Kind, Runtime, scenario, view};

#[test]
fn a_recheck_removes_a_user_on_every_node() {
    scenario(|runtime| {
        let backend = Backend::start();
        let cluster = Cluster::of(runtime, 3, &backend.settings().iter().map(String::as_str).collect::<Vec<_>>());
        backend.check_nodes(&cluster.running().collect::<Vec<_>>());
    });
}

#[test]
#[ignore = "needs a released server: scripts/test-long"]
fn a_recheck_is_refused_until_a_released_node_is_upgraded_needs_released_before_0_4() {
    scenario(|runtime| {
        let token = format!("WRS_AUTH_TOKEN={API_TOKEN}");
        let mut cluster = Cluster::places(runtime, 3, &["WRS_AUTH=true", &token, "WRS_AUTH_RESOURCES=DELETE:/reset"]);
        cluster.run_as(2, Runtime { kind: Kind::Released, ..*runtime });
        cluster.seed(3);
        for index in 0..3 {
            cluster.start(index);
        }
        cluster.ready();
        let recheck =
            |cluster: &Cluster| cluster.node(0).post(&format!("/rechecks?auth={API_TOKEN}"), r#"{"user":"ada"}"#);
        assert!(recheck(&cluster).problem(503).contains("older version"), "{}", view(cluster.node(0)));

        let mut older = cluster.take(2);
        older.signal("TERM");
        older.wait();
        cluster.run_as(2, *runtime);
        cluster.start(2);
        cluster.ready();
        assert_eq!(recheck(&cluster).json()["data"]["checked"], 0);
    });
}
