//! The data of work queues with groups, errors, reports of dead letters and webhooks.

use std::path::Path;

use serde_json::{Value, json};
use wrs_tests::real::{Kind, Receiver, Scratch, Server, until};

use crate::data_durable::{SETTINGS, assert_contains, call, finish, start};
use crate::{folder_opens, released, text};

pub(crate) const FOLDER: &str = "format-7-tasks";

/// What clients can see of a queue without changing it, apart from what depends on the time.
fn contents(server: &Server, name: &str) -> Value {
    let get = |rest: &str| call(server, "GET", &format!("/channels/{name}{rest}"), None, "")["data"].clone();
    let channel = until("the store is open", || Some(get("")).filter(|channel| channel["ready"].is_u64()));
    let pick = |list: Value, fields: &[&str]| -> Vec<Vec<Value>> {
        list.as_array().unwrap().iter().map(|item| fields.iter().map(|field| item[field].clone()).collect()).collect()
    };
    let tasks = ["ready", "delayed", "leased", "blocked", "dead"].map(|state| {
        pick(get(&format!("/tasks?state={state}")), &["state", "cursor", "attempts", "group", "error", "data"])
    });
    json!({"queue": channel["queue"], "tasks": tasks, "hooks": pick(get("/hooks"), &["url", "concurrency", "timeout"])})
}

#[test]
fn the_recorded_directories_open() {
    assert_eq!(folder_opens(Kind::Smol, &released().join(FOLDER), &SETTINGS, holds), 2);
}

#[test]
#[ignore = "long: scripts/test-long"]
fn tasks_of_the_current_build_open() {
    let scratch = Scratch::new();
    let recorded = std::env::var("WRS_WRITE_RELEASED").ok().map(|name| released().join(name));
    let folder = recorded.unwrap_or_else(|| scratch.path().to_owned());
    let stores = json!({ "killed": write(&folder, "killed", false), "stopped": write(&folder, "stopped", true) });
    std::fs::write(folder.join("channels.json"), format!("{stores:#}\n")).unwrap();
    assert_eq!(folder_opens(Kind::Smol, &folder, &SETTINGS, holds), 2);
}

/// Makes a node store every kind of row, and returns the expected contents.
fn write(folder: &Path, name: &str, stops: bool) -> Value {
    let directory = folder.join("data").join(name);
    let server = start(&directory);
    let post = |path: &str, body: &str| call(&server, "POST", &format!("/channels/{path}"), None, body)["data"].clone();
    let create = |name: &str, queue: Value| {
        call(
            &server,
            "PUT",
            &format!("/channels/{name}"),
            None,
            &json!({"pattern": "work-queue", "queue": queue}).to_string(),
        )
    };
    // This queue is full, so the report of the dead letter stays pending.
    create("jobs:failures", json!({"size": 1}));
    post("jobs:failures/messages?delay=12h", "full");
    let receiver = Receiver::start(|_| Some("204 No Content"));
    post("jobs:failures/hooks", &json!({"url": receiver.url, "concurrency": 7, "timeout": "3m"}).to_string());

    create("jobs:mail", json!({"lease": "12h", "groupLimit": 2, "ownTasks": true, "deadLetters": "jobs:failures"}));
    let added =
        ["dead", "released", "leased", "blocked", "cancelled"].map(|text| post("jobs:mail/messages?group=g", text));
    let tasks = post("jobs:mail/leases?limit=2", "");
    post(&format!("jobs:mail/leases/{}/nack?dead=true&error=why", text(&tasks[0]["lease"])), "");
    post(&format!("jobs:mail/leases/{}/release?delay=12h", text(&tasks[1]["lease"])), "");
    post("jobs:mail/leases", "");
    post(&format!("jobs:mail/tasks/{}/cancel", text(&added[4]["cursor"])), "");
    post("jobs:mail/messages", "purged");
    post("jobs:mail/tasks/all/cancel?state=ready", "");
    post("jobs:mail/messages", "ready");
    for _ in 0..if stops { 60 } else { 0 } {
        create("jobs:deleted", json!({}));
        call(&server, "DELETE", "/channels/jobs:deleted", None, "");
    }
    let channels =
        ["jobs:failures", "jobs:mail"].map(|name| json!({"name": name, "contents": contents(&server, name)}));
    finish(server, &directory, stops);
    json!({ "nodes": [name], "channels": channels })
}

fn holds(server: &Server, wanted: &Value) {
    assert_contains(&contents(server, &text(&wanted["name"])), &wanted["contents"]);
}
