//! Restores a recorded backup in the first format. The `contents.json` next to it holds the original node's responses, and the
//! tokens of its channels.

use std::path::Path;

use serde_json::{Value, json};
use wrs_tests::real::{API_TOKEN, Channel, Kind, Runtime, Scratch, Server, exit_of, until};

use crate::data_durable::assert_contains;
use crate::{released, text};

pub(crate) const FOLDER: &str = "backup-1";

/// Restores a backup or a data directory without its webhooks, and starts a node on the result.
pub(crate) fn start_restored(runtime: Runtime, source: &Path, settings: &[String]) -> (Scratch, Server) {
    let target = Scratch::new();
    let [source, path] = [source, target.path()].map(|path| path.to_str().unwrap());
    let (code, _, error) = exit_of(runtime, &["restore", source, "--data-dir", path, "--disable-hooks"]);
    assert_eq!(code, Some(0), "{error}");
    let directory = format!("WRS_DATA_DIR={path}");
    let server = runtime.start(&settings.iter().chain([&directory]).map(String::as_str).collect::<Vec<_>>());
    until("the node is ready", || (server.get("/readyz").status == 200).then_some(()));
    (target, server)
}

#[test]
fn the_first_format_is_restored() {
    let folder = released().join(FOLDER);
    let recorded: Value = serde_json::from_slice(&std::fs::read(folder.join("contents.json")).unwrap()).unwrap();
    let env = recorded["env"].as_object().unwrap().iter().map(|(name, value)| format!("{name}={}", text(value)));
    let env: Vec<String> = env.chain([format!("WRS_AUTH_TOKEN={API_TOKEN}")]).collect();
    let (_target, server) = start_restored(Runtime { kind: Kind::Smol, shards: 2 }, &folder.join("wrs.backup"), &env);
    let bearer = format!("Bearer {API_TOKEN}");
    let call = |method, path: &str| server.send(method, path, &[("Authorization", &bearer)], "").json()["data"].take();
    for (path, shown) in recorded["shown"].as_object().unwrap() {
        assert_contains(&call("GET", path), shown);
    }
    let mut tasks = Vec::new();
    until("both tasks are leased", || {
        tasks.extend(call("POST", "/channels/jobs:mail/leases?limit=10&wait=20s").as_array().unwrap().clone());
        (tasks.len() >= 2).then_some(())
    });
    tasks.sort_by_key(|task| text(&task["data"]));
    assert_contains(&json!(tasks), &json!([{"data": "leased", "attempt": 2}, {"data": "ready", "attempt": 1}]));
    for token in recorded["tokens"].as_array().unwrap() {
        let channel = Channel { id: text(&token["channel"]), token: text(&token["token"]) };
        assert_eq!(server.publish(&channel, "more").status, 200, "{token}");
    }
}
