//! Presence on a native (not Pusher) channel, across real nodes.

use std::time::{Duration, Instant, SystemTime};

use serde_json::{Value, json};
use wrs_tests::kit::jwt;
use wrs_tests::real::{API_TOKEN, Cluster, Ws, attempt, scenario, until};

const SECRET: &str = "a secret of at least thirty-two bytes";
const NAMESPACES: &str =
    r#"{"room":{"pattern":"pub-sub","presence":true,"allow":[{"channels":"room:*","may":["receive"]}]}}"#;
/// A user leaves after 3 s, counted from the start of the server's iteration.
const LINGER_MIN: Duration = Duration::from_secs(2);

fn token(user: &str) -> String {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs();
    jwt::sign(SECRET, &json!({"sub": user, "iat": now, "exp": now + 3_600}))
}

fn names(users: &Value) -> Vec<&str> {
    users.as_array().unwrap().iter().map(|entry| entry["user"].as_str().unwrap()).collect()
}

/// Connects to the channel's own WebSocket. Such a client is listed as present, but receives no presence events.
fn join(cluster: &Cluster, node: usize, user: &str) -> Ws {
    cluster.node(node).connect(&format!("/channels/room:1/connect?token={}", token(user)), &[])
}

#[track_caller]
fn expect(watcher: &mut Ws, event: &str, user: &str) {
    let frame = watcher.json();
    assert!(frame["event"] == event && frame["user"] == user, "{frame} instead of {event} {user}");
}

fn all_nodes_list(cluster: &Cluster, users: &[&str]) {
    let path = format!("/channels/room:1/presence?token={}", token("reader"));
    for server in cluster.running() {
        let response =
            until("the list", || attempt(server.port, "GET", &path, "").filter(|response| response.status != 503));
        assert_eq!(names(&response.json()["data"]), users);
    }
}

#[test]
#[ignore = "long: scripts/test-long"]
fn users_stay_through_a_reload_on_another_node_and_leave_with_their_node() {
    scenario(|runtime| {
        let settings = [
            "WRS_AUTH=true".to_owned(),
            "WRS_AUTH_RESOURCES=manage".to_owned(),
            format!("WRS_AUTH_TOKEN={API_TOKEN}"),
            format!("WRS_JWT_SECRET={SECRET}"),
            format!("WRS_NAMESPACES={NAMESPACES}"),
        ];
        let mut cluster = Cluster::of(runtime, 3, &settings.each_ref().map(String::as_str));
        let (bob, cy) = (join(&cluster, 1, "bob"), join(&cluster, 1, "cy"));
        let mut ada = cluster.node(0).connect(&format!("/connect?channels=room:1&token={}", token("ada")), &[]);
        assert_eq!([ada.json()["event"].take(), ada.json()["event"].take()], ["hello", "open"]);
        assert_eq!(names(&ada.json()["users"]), ["ada", "bob", "cy"]);

        // Bob reloads, and then Cy leaves. If the reload had caused a leave, that would arrive first.
        bob.leave(1000);
        let _bob = join(&cluster, 2, "bob");
        all_nodes_list(&cluster, &["ada", "bob", "cy"]);
        let left = Instant::now();
        cy.leave(1000);
        expect(&mut ada, "leave", "cy");
        assert!(left.elapsed() >= LINGER_MIN, "{:?}", left.elapsed());

        let _dee = join(&cluster, 1, "dee");
        expect(&mut ada, "join", "dee");
        cluster.kill(2);
        let killed = Instant::now();
        expect(&mut ada, "leave", "bob");
        println!("The dead node's user left after {:?}.", killed.elapsed());
        all_nodes_list(&cluster, &["ada", "dee"]);
    });
}
