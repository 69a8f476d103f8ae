//! Many channels that each keep one message. A shard frees most of their state while they are idle.

use std::time::Duration;

use serde_json::json;
use wrs_tests::kit::node::Node;

use super::app::{API_TOKEN, App};
use super::connect::post;

const DEVICES: usize = 40;

/// With such short lists, a shard keeps only three idle entries.
fn start() -> App {
    let settings = [
        "WRS_AUTH=true",
        &format!("WRS_AUTH_TOKEN={API_TOKEN}"),
        "WRS_AUTH_RESOURCES=manage",
        "WRS_HISTORY_MEMORY=1MiB",
        r#"WRS_NAMESPACES={"device":{"pattern":"pub-sub","timeout":"60s","history":{"size":1,"ttl":"1d"}}}"#,
    ];
    App { node: Node::start_with(&settings, |config| config.list_chunk = 2) }
}

fn publish_to_all(app: &mut App, text: &str) {
    for device in 0..DEVICES {
        post(app, &format!("device:{device}"), text);
    }
}

#[test]
fn an_idle_channel_expires_after_its_last_use() {
    let mut app = start();
    for _ in 0..2 {
        publish_to_all(&mut app, "value");
        app.wait(Duration::from_secs(50));
        assert_eq!(app.metric("wrs_channels"), DEVICES);
    }
    app.wait(Duration::from_secs(12));
    assert_eq!(app.metric("wrs_channels"), 0);
}

#[test]
fn an_idle_channel_continues_its_history() {
    let mut app = start();
    publish_to_all(&mut app, "first");
    publish_to_all(&mut app, "second");
    for name in (0..DEVICES).map(|device| format!("device:{device}")) {
        let stored = app.manage("GET", &format!("/channels/{name}/messages?since=all"), "");
        let cursor = stored[0]["cursor"].as_str().unwrap();
        assert!(stored[0]["data"] == "second" && cursor.ends_with("-2") && stored[1].is_null(), "{stored}");
        let mut socket = app.socket(&format!("/connect?channels={name}&since={cursor}"), API_TOKEN);
        post(&mut app, &name, "third");
        let frames = app.frames(&mut socket);
        assert_eq!((&frames[1]["resume"], &frames[2]["data"]), (&json!("exact"), &json!("third")));
    }
}

#[test]
fn the_eviction_of_latest_values_is_logged_and_counted() {
    let mut app = start();
    let warnings =
        |app: &App| app.node.lines.iter().filter(|line| line.starts_with("warn latest-value-evicted")).count();
    publish_to_all(&mut app, "small");
    assert_eq!((warnings(&app), app.metric("wrs_latest_values_evicted_total")), (0, 0));
    publish_to_all(&mut app, &"x".repeat(60_000));
    app.wait(Duration::from_secs(1));
    let is_empty =
        |device: &usize| app.manage("GET", &format!("/channels/device:{device}/messages?since=all"), "")[0].is_null();
    let emptied = (0..DEVICES).filter(is_empty).count();
    assert!(emptied > DEVICES / 2, "{emptied}");
    assert_eq!(app.metric("wrs_latest_values_evicted_total"), emptied);
    assert!((1..=2).contains(&warnings(&app)), "each shard warns once: {:?}", app.node.lines);
}
