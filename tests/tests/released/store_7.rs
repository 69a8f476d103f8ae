//! Store format 7, which adds timers on the wall clock, unordered groups, the sizes of groups, timed pauses and stored schedules.
//!
//! The recorded times are a year after the recording. The checks hold before and after them.

use std::path::Path;
use std::time::UNIX_EPOCH;

use serde_json::{Value, json};
use wrs_tests::real::{API_TOKEN, Kind, Runtime, Scratch, Server, exit_of, until};

use crate::backup::start_restored;
use crate::data_durable::{SETTINGS, assert_contains, call, finish};
use crate::{folder_opens, released, text};

pub(crate) const FOLDER: &str = "store-7";

const RUNTIME: Runtime = Runtime { kind: Kind::Smol, shards: 2 };
const NAMESPACES: &str = r#"WRS_NAMESPACES={"jobs":{"pattern":"work-queue","queue":{"ordered":false,"groupSize":2}}}"#;
const QUEUE: &str = "/channels/jobs:o!27brien";

fn settings() -> Vec<&'static str> {
    [&SETTINGS[..], &["WRS_ESCAPES=true"]].concat()
}

#[test]
fn the_recorded_directories_and_backups_open() {
    opens(&released().join(FOLDER));
}

#[test]
#[ignore = "long: scripts/test-long"]
fn timers_and_schedules_of_the_current_build_open() {
    let scratch = Scratch::new();
    let recorded = std::env::var("WRS_WRITE_RELEASED").ok().map(|name| released().join(name));
    let folder = recorded.unwrap_or_else(|| scratch.path().to_owned());
    let stores = json!({ "killed": write(&folder, "killed", false), "stopped": write(&folder, "stopped", true) });
    std::fs::write(folder.join("channels.json"), format!("{stores:#}\n")).unwrap();
    opens(&folder);
}

fn opens(folder: &Path) {
    assert_eq!(folder_opens(Kind::Smol, folder, &settings(), holds), 2);
    let stores: Value = serde_json::from_slice(&std::fs::read(folder.join("channels.json")).unwrap()).unwrap();
    let settings: Vec<String> = settings().into_iter().map(str::to_owned).collect();
    let (_target, server) = start_restored(RUNTIME, &folder.join("wrs.backup"), &settings);
    holds(&server, &stores["stopped"]["channels"][0]);
}

/// Makes a node store every new kind of row, and returns the expected contents.
fn write(folder: &Path, name: &str, stops: bool) -> Value {
    let directory = folder.join("data").join(name);
    std::fs::create_dir_all(&directory).unwrap();
    let data_dir = format!("WRS_DATA_DIR={}", directory.display());
    let own = ["WRS_AUTH_RESOURCES=manage", "WRS_ESCAPES=true", NAMESPACES, &data_dir, "WRS_NODE_SNAPSHOT_LENGTH=100"];
    let server = RUNTIME.start(&[&SETTINGS[..2], &own].concat());
    until("the node is ready", || (server.get("/readyz").status == 200).then_some(()));
    let post = |rest: &str, body: &str| call(&server, "POST", &format!("{QUEUE}/{rest}"), None, body);
    post("messages?group=org!3Aacme&replace=true&delay=365d", "timer");
    post("messages?group=org!3Aacme", "first");
    post("messages?group=other", "second");
    post("pause?for=365d", "");
    let definition = json!({"queue": "jobs:o!27brien", "cron": "0 0 29 2 *", "timezone": "Asia/Tokyo", "data": [1]});
    call(&server, "PUT", "/schedules/digest", None, &definition.to_string());
    for _ in 0..if stops { 60 } else { 0 } {
        call(&server, "PUT", "/channels/jobs:deleted", None, "{}");
        call(&server, "DELETE", "/channels/jobs:deleted", None, "");
    }
    let get = |rest: &str| call(&server, "GET", &format!("{QUEUE}{rest}"), None, "")["data"].take();
    let contents =
        json!({"due": get("/tasks?state=delayed")[0]["due"], "until": get("")["pausedUntil"], "schedule": definition});
    if stops {
        let (file, url) = (folder.join("wrs.backup"), format!("http://127.0.0.1:{}", server.port));
        let (code, _, error) =
            exit_of(RUNTIME, &["backup", file.to_str().unwrap(), "--url", &url, "--auth", API_TOKEN]);
        assert_eq!(code, Some(0), "{error}");
    }
    finish(server, &directory, stops);
    json!({ "nodes": [name], "channels": [contents] })
}

fn holds(server: &Server, wanted: &Value) {
    let get = |path: &str| call(server, "GET", path, None, "")["data"].take();
    let queue = until("the store is open", || Some(get(QUEUE)).filter(|queue| queue["ready"].is_u64()));
    assert_contains(&queue["queue"], &json!({"ordered": false, "groupSize": 2}));
    assert_contains(&get("/schedules/digest"), &wanted["schedule"]);
    let full = format!("{QUEUE}/messages?group=org!3Aacme&auth={API_TOKEN}");
    assert_eq!(server.send("POST", &full, &[], "third").json()["code"], "group-full");

    let tasks = |state: &str| get(&format!("{QUEUE}/tasks?state={state}")).as_array().unwrap().clone();
    let is_due = wanted["due"].as_u64().unwrap() <= UNIX_EPOCH.elapsed().unwrap().as_millis() as u64;
    let expected = &["first", "second", "timer"][..2 + usize::from(is_due)];
    until("the tasks are ready", || {
        let mut ready: Vec<String> =
            tasks("ready").iter().filter(|task| task["name"] != "digest").map(|task| text(&task["data"])).collect();
        ready.sort();
        (ready == expected).then_some(())
    });
    if !is_due {
        let timer = json!({"data": "timer", "group": "org!3Aacme", "due": wanted["due"]});
        assert_contains(&json!(tasks("delayed")), &json!([timer]));
        assert_contains(&queue, &json!({"paused": true, "pausedUntil": wanted["until"]}));
    }
}
