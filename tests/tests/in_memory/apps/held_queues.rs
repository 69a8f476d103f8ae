//! Queues that an operator holds back are not removed as idle.

use std::time::Duration;

use serde_json::json;

use super::app::{API_TOKEN, App};
use super::webhook_options::status;

const SECOND: Duration = Duration::from_secs(1);
const WEBHOOK: &str = r#"{"url":"https://receiver.example/tasks","verify":false,"timeout":"1s"}"#;

fn start(mut jobs: serde_json::Value) -> App {
    jobs["pattern"] = "work-queue".into();
    App::start(&json!({"jobs": jobs}), &["WRS_DATA_DIR=data", "WRS_HOOKS=true"])
}

fn exists(app: &mut App, name: &str) -> bool {
    app.request("GET", &format!("/channels/jobs:{name}"), API_TOKEN, "", "").status == 200
}

/// Lets time pass while every webhook succeeds. Returns the number of pushed tasks.
fn serve_webhooks(app: &mut App, seconds: u32) -> usize {
    let mut pushed = 0;
    for _ in 0..2 * seconds {
        app.wait(SECOND / 2);
        for call in app.node.calls.drain(..).collect::<Vec<_>>() {
            app.node.respond(&call, status(204));
            pushed += 1;
        }
    }
    pushed
}

#[test]
fn a_timeout_spares_a_pause_and_the_backlog_of_a_webhook() {
    let mut app = start(json!({"timeout": "3s"}));
    let names = ["paused", "pushed", "slow", "abandoned"];
    app.manage("PUT", "/channels/jobs:slow", r#"{"queue":{"rate":"1/10s"}}"#);
    for name in ["paused", "pushed"] {
        app.manage("POST", &format!("/channels/jobs:{name}/pause"), "");
    }
    for name in names.into_iter().cycle().take(12) {
        app.manage("POST", &format!("/channels/jobs:{name}/messages"), "task");
    }
    for name in ["pushed", "slow"] {
        app.manage("POST", &format!("/channels/jobs:{name}/hooks"), WEBHOOK);
    }
    assert_eq!(serve_webhooks(&mut app, 15), 2);
    assert_eq!(names.map(|name| exists(&mut app, name)), [true, true, true, false]);

    for name in ["paused", "pushed"] {
        app.manage("POST", &format!("/channels/jobs:{name}/resume"), "");
    }
    assert_eq!(serve_webhooks(&mut app, 15), 4);
    assert_eq!(names.map(|name| exists(&mut app, name)), [false; 4], "a queue expires once nothing holds it back");
}

#[test]
fn an_empty_queue_stays_while_its_settings_differ_from_its_namespace() {
    let mut app = start(json!({}));
    for name in ["limited", "restored", "unchanged"] {
        app.manage("POST", &format!("/channels/jobs:{name}/leases"), "");
    }
    for (name, rate) in [("limited", json!("1/m")), ("restored", json!("1/m")), ("restored", json!(false))] {
        app.manage("PATCH", &format!("/channels/jobs:{name}"), &json!({"queue": {"rate": rate}}).to_string());
    }
    app.node.run_for(700 * SECOND);
    assert_eq!(["limited", "restored", "unchanged"].map(|name| exists(&mut app, name)), [true, false, false]);
}
