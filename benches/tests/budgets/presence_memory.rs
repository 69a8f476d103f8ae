//! What presence counts towards `WRS_CLIENT_MEMORY` must be close to what it allocates.

// Tests report failures by panicking.
#![allow(clippy::unwrap_used, clippy::print_stdout)]

use std::time::Duration;

use serde_json::json;
use wrs_benches::counting::Tally;
use wrs_tests::kit::jwt::sign;
use wrs_tests::kit::node::{Node, START};

const SECRET: &str = "a secret of at least thirty-two bytes";
const USERS: usize = 200;

/// The bytes that a node with two shards allocates and counts for each user.
fn per_user(room_size: usize, presence: bool) -> (i64, i64) {
    let allow = json!([{"channels": "room:*", "may": ["receive"]}]);
    let namespaces = json!({"room": {"pattern": "pub-sub", "presence": presence, "allow": allow}});
    let mut node = Node::start(&[
        "WRS_AUTH=true",
        "WRS_AUTH_TOKEN=0123456789abcdef0123456789abcdef",
        "WRS_AUTH_RESOURCES=manage",
        &format!("WRS_JWT_SECRET={SECRET}"),
        &format!("WRS_NAMESPACES={namespaces}"),
    ]);
    let before = Tally::so_far();
    for user in 0..USERS {
        let token = sign(SECRET, &json!({"sub": format!("user-{user:06}"), "iat": START, "exp": START + 3_600}));
        let conn = node.open([192, 0, 2, 1].into(), false);
        let target = format!("/stream?channels=room:{}&token={token}", user / room_size);
        node.write(conn, format!("GET {target} HTTP/1.1\r\nHost: a\r\n\r\n").as_bytes());
        node.advance(Duration::from_millis(1));
        assert_eq!(node.text(conn).contains(r#""event":"presence""#), presence, "{}", node.text(conn));
    }
    node.forget_received();
    (Tally::so_far().since(before).live / USERS as i64, (node.memory.used() / USERS) as i64)
}

#[test]
#[ignore = "long: scripts/test-long"]
fn presence_counts_at_least_a_third_of_its_memory() {
    for room_size in [1, 2, 5, 20, 100] {
        let ((without, _), (with, counted)) = (per_user(room_size, false), per_user(room_size, true));
        let used = with - without;
        println!("rooms of {room_size}: {used} B used, {counted} B counted");
        assert!(used <= 3 * counted && counted <= 2 * used, "rooms of {room_size}: {used} B used, {counted} B counted");
    }
}
