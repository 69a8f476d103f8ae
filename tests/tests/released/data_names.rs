//! Data format 4, which adds channel names, extra settings and revocations.

use std::path::Path;

use serde_json::{Value, json};
use wrs_tests::real::{Kind, Response, Runtime, Scratch, Server, until};

use crate::{folder_opens, released, text};

pub(crate) const FOLDER: &str = "format-4";

const API_TOKEN: &str = "0123456789abcdef0123456789abcdef";
const SETTINGS: [&str; 3] =
    ["WRS_AUTH=true", "WRS_AUTH_TOKEN=0123456789abcdef0123456789abcdef", "WRS_AUTH_RESOURCES=DELETE:/reset"];
const FIELDS: [&str; 9] =
    ["id", "name", "pattern", "timeout", "clientLimit", "history", "presence", "slow", "sendBuffer"];

fn manage(server: &Server, method: &str, path: &str, body: &Value) -> Response {
    let response = server.send(method, path, &[("Authorization", &format!("Bearer {API_TOKEN}"))], &body.to_string());
    assert!(response.status < 300, "{method} {path}: {}", response.text());
    response
}

#[test]
fn the_recorded_directories_open() {
    assert_eq!(folder_opens(Kind::Smol, &released().join(FOLDER), &SETTINGS, holds), 2);
}

#[test]
#[ignore = "long: scripts/test-long"]
fn names_stored_by_the_current_build_open() {
    let scratch = Scratch::new();
    let recorded = std::env::var("WRS_WRITE_RELEASED").ok().map(|name| released().join(name));
    let folder = recorded.unwrap_or_else(|| scratch.path().to_owned());
    let stores = json!({ "log": write(&folder, "log", 0), "snapshot": write(&folder, "snapshot", 60) });
    std::fs::write(folder.join("channels.json"), format!("{stores:#}\n")).unwrap();
    assert_eq!(folder_opens(Kind::Smol, &folder, &SETTINGS, holds), 2);
}

/// Makes a node store every kind of entry, then creates and deletes `filler` channels to cause a snapshot. Returns the expected
/// contents.
fn write(folder: &Path, name: &str, filler: usize) -> Value {
    let directory = folder.join("data").join(name);
    std::fs::create_dir_all(&directory).unwrap();
    let data_dir = format!("WRS_DATA_DIR={}", directory.display());
    let settings = [&SETTINGS[..], &[&data_dir, "WRS_NODE_SNAPSHOT_LENGTH=100"]].concat();
    let server = Runtime { kind: Kind::Smol, shards: 2 }.start(&settings);
    until("the node is ready", || (server.get("/readyz").status == 200).then_some(()));
    let skipping = json!({"pattern": "pub-sub", "timeout": -1, "slow": "skip", "sendBuffer": 8_192});
    let channels = [
        ("PUT", "/channels/game:a@b:1", json!({"pattern": "push-pull", "clientLimit": 3})),
        ("PUT", "/channels/room:1", json!({"pattern": "pub-sub", "history": {"size": 7}, "presence": true})),
        ("POST", "/channels", skipping),
    ];
    let channels = channels.map(|(method, path, settings)| {
        let created = manage(&server, method, path, &settings).json();
        let mut wanted: Value = FIELDS.into_iter().map(|field| (field, created["data"][field].clone())).collect();
        wanted["token"] = created["token"].clone();
        wanted
    });
    for user in ["ada", "bob"] {
        manage(&server, "POST", "/revocations", &json!({"user": user, "ban": -1}));
    }
    manage(&server, "DELETE", "/revocations?user=bob", &json!({}));
    for _ in 0..filler {
        manage(&server, "PUT", "/channels/room:2", &json!({"pattern": "echo"}));
        manage(&server, "DELETE", "/channels/room:2", &json!({}));
    }
    let has_snapshot = || {
        let mut files = std::fs::read_dir(&directory).unwrap().map(|file| file.unwrap().file_name());
        files.any(|file| file.to_str().is_some_and(|file| file.starts_with("snapshot-") && !file.contains('.')))
    };
    until("the snapshot is written", || (has_snapshot() == (filler > 0)).then_some(()));
    drop(server);
    let _ = std::fs::remove_file(directory.join("reserve"));
    json!({ "nodes": [name], "channels": channels })
}

fn holds(server: &Server, wanted: &Value) {
    let key = text(if wanted["name"].is_null() { &wanted["id"] } else { &wanted["name"] });
    let found = server.get(&format!("/channels/{key}?token={}", text(&wanted["token"]))).json();
    assert_eq!(FIELDS.map(|field| &found["data"][field]), FIELDS.map(|field| &wanted[field]), "{found}");
    let revocations = manage(server, "GET", "/revocations", &json!({})).json();
    assert_eq!(revocations["data"], json!([{"user": "ada", "notBefore": 253_402_300_799_u64}]));
}
