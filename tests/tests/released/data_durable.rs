//! Data format 5, which adds durable histories, work queues, closable channels and the options of webhooks.

use std::path::Path;

use serde_json::{Value, json};
use wrs_tests::real::{API_TOKEN, Kind, Receiver, Runtime, Scratch, Server, until};

use crate::{folder_opens, released, text};

pub(crate) const FOLDER: &str = "format-5";

pub(crate) const SETTINGS: [&str; 4] = [
    "WRS_AUTH=true",
    "WRS_AUTH_TOKEN=0123456789abcdef0123456789abcdef",
    "WRS_AUTH_RESOURCES=DELETE:/reset",
    "WRS_HOOKS=true",
];
/// The duration of leases and delays. It must not expire before the checks have restarted the recorded node.
const LONG: &str = "12h";

pub(crate) fn call(server: &Server, method: &str, path: &str, key: Option<&str>, body: &str) -> Value {
    let bearer = format!("Bearer {API_TOKEN}");
    let headers: Vec<_> =
        [("Authorization", &*bearer)].into_iter().chain(key.map(|key| ("Idempotency-Key", key))).collect();
    let response = server.send(method, path, &headers, body);
    assert!(response.status < 300, "{method} {path}: {}", response.text());
    response.json()
}

/// What clients can see of a channel without changing it.
fn contents(server: &Server, name: &str) -> Value {
    let get = |rest: &str| call(server, "GET", &format!("/channels/{name}{rest}"), None, "")["data"].clone();
    let mut channel = until("the store is open", || {
        Some(get("")).filter(|channel| channel["cursor"].is_string() || channel["ready"].is_u64())
    });
    // These change from one start to the next.
    channel
        .as_object_mut()
        .unwrap()
        .retain(|field, _| !["port", "oldestReadyAge", "stalledFor"].contains(&field.as_str()));
    if channel["pattern"] == "work-queue" {
        return json!({"channel": channel, "dead": get("/dead")});
    }
    let hooks = get("/hooks");
    let hooks =
        hooks.as_array().unwrap().iter().map(|hook| ["url", "format", "headers"].map(|field| hook[field].clone()));
    json!({"channel": channel, "messages": get("/messages?since=all&wait=0"), "hooks": hooks.collect::<Vec<_>>()})
}

#[test]
fn the_recorded_directories_open() {
    assert_eq!(folder_opens(Kind::Smol, &released().join(FOLDER), &SETTINGS, holds), 2);
}

#[test]
#[ignore = "long: scripts/test-long"]
fn durable_data_of_the_current_build_opens() {
    let scratch = Scratch::new();
    let recorded = std::env::var("WRS_WRITE_RELEASED").ok().map(|name| released().join(name));
    let folder = recorded.unwrap_or_else(|| scratch.path().to_owned());
    let stores = json!({ "killed": write(&folder, "killed", false), "stopped": write(&folder, "stopped", true) });
    std::fs::write(folder.join("channels.json"), format!("{stores:#}\n")).unwrap();
    assert_eq!(folder_opens(Kind::Smol, &folder, &SETTINGS, holds), 2);
}

/// Starts a node that records into `directory`.
pub(crate) fn start(directory: &Path) -> Server {
    std::fs::create_dir_all(directory).unwrap();
    let data_dir = format!("WRS_DATA_DIR={}", directory.display());
    let settings = [&SETTINGS[..], &[&data_dir, "WRS_NODE_SNAPSHOT_LENGTH=100", "WRS_HOOKS_ALLOW=127.0.0.1"]].concat();
    let server = Runtime { kind: Kind::Smol, shards: 2 }.start(&settings);
    until("the node is ready", || (server.get("/readyz").status == 200).then_some(()));
    server
}

/// Kills the node, or stops it once it has a snapshot.
pub(crate) fn finish(mut server: Server, directory: &Path, stops: bool) {
    if stops {
        let has_snapshot = || {
            let mut files = std::fs::read_dir(directory).unwrap().map(|file| file.unwrap().file_name());
            files.any(|file| file.to_str().is_some_and(|file| file.starts_with("snapshot-") && !file.contains('.')))
        };
        until("the snapshot is written", || has_snapshot().then_some(()));
        server.signal("TERM");
        assert!(server.wait().success());
    }
    drop(server);
    for padding in ["reserve", "partition-0/log.spare"] {
        let _ = std::fs::remove_file(directory.join(padding));
    }
}

/// Makes a node store every kind of row, and returns the expected contents. If the node is killed, the rows remain in its logs.
/// With `stops`, they are in its snapshot and its store.
fn write(folder: &Path, name: &str, stops: bool) -> Value {
    let directory = folder.join("data").join(name);
    let server = start(&directory);
    let post = |path: &str, body: &str| call(&server, "POST", &format!("/channels/{path}"), None, body)["data"].clone();
    let create =
        |name: &str, settings: Value| call(&server, "PUT", &format!("/channels/{name}"), None, &settings.to_string());

    create("log:open", json!({"pattern": "pub-sub", "durable": true, "history": {"size": 3}}));
    let receiver = Receiver::start(|_| Some("204 No Content"));
    post("log:open/hooks", &json!({"url": receiver.url, "format": "raw", "headers": {"X-Team": "a"}}).to_string());
    for text in ["evicted", "first"] {
        _ = post("log:open/messages", text);
    }
    post("log:open/messages", "annotated");
    call(&server, "POST", "/channels/log:open/messages", Some("key"), "last");

    create("log:closed", json!({"pattern": "pub-sub", "durable": true, "closable": true}));
    post("log:closed/close", "the end");

    create("jobs:mail", json!({"pattern": "work-queue", "queue": {"lease": LONG, "attempts": 2}}));
    for text in ["acked", "dead", "leased", "ready"] {
        _ = post("jobs:mail/messages", text);
    }
    post(&format!("jobs:mail/messages?delay={LONG}"), "delayed");
    let tasks = post("jobs:mail/leases?limit=3", "");
    post(&format!("jobs:mail/leases/{}/ack", text(&tasks[0]["lease"])), "");
    post(&format!("jobs:mail/leases/{}/nack?dead=true", text(&tasks[1]["lease"])), "");

    for _ in 0..if stops { 40 } else { 1 } {
        create("log:deleted", json!({"pattern": "pub-sub", "durable": true}));
        post("log:deleted/messages", "gone");
        call(&server, "DELETE", "/channels/log:deleted", None, "");
    }
    let channels =
        ["log:open", "log:closed", "jobs:mail"].map(|name| json!({"name": name, "contents": contents(&server, name)}));
    finish(server, &directory, stops);
    json!({ "nodes": [name], "channels": channels })
}

/// Whether `found` matches `wanted`. Extra fields are ignored, because later versions may add some.
pub(crate) fn contains(found: &Value, wanted: &Value) -> bool {
    match (found, wanted) {
        (Value::Object(_), Value::Object(fields)) => fields.iter().all(|(name, value)| contains(&found[name], value)),
        (Value::Array(found), Value::Array(wanted)) if found.len() == wanted.len() => {
            found.iter().zip(wanted).all(|(found, wanted)| contains(found, wanted))
        }
        _ => found == wanted,
    }
}

#[track_caller]
pub(crate) fn assert_contains(found: &Value, wanted: &Value) {
    assert!(contains(found, wanted), "found {found}\nwanted {wanted}");
}

fn holds(server: &Server, wanted: &Value) {
    let name = text(&wanted["name"]);
    assert_contains(&contents(server, &name), &wanted["contents"]);
    if name == "log:open" {
        let receipt = call(server, "POST", "/channels/log:open/messages", Some("key"), "last");
        assert_eq!(receipt["data"]["cursor"], wanted["contents"]["channel"]["cursor"], "the key has survived");
    }
}
