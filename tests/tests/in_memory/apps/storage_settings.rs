//! The channel settings `closable`, `durable` and `queue`.

use serde_json::{Value, json};

use super::app::{API_TOKEN, App, body};

fn app() -> App {
    let namespaces = json!({
        "answer": {"pattern": "pub-sub", "history": true, "closable": true},
        "jobs": {"pattern": "work-queue", "queue": {"attempts": 3}},
    });
    App::start(&namespaces, &[])
}

fn refusal(app: &mut App, method: &str, target: &str, settings: &Value) -> (u16, Value) {
    let response = app.request(method, target, API_TOKEN, "", &settings.to_string());
    (response.status, body(&response))
}

#[test]
fn settings_are_shown_only_when_they_are_set() {
    let mut app = app();
    let plain =
        app.manage("POST", "/channels", r#"{"pattern":"pub-sub","history":true,"closable":false,"durable":false}"#);
    assert!(["closable", "durable", "queue", "slow"].iter().all(|field| plain.get(field).is_none()), "{plain}");
    for (method, target, settings) in [
        ("POST", "/channels", r#"{"pattern":"pub-sub","history":true,"closable":true}"#),
        ("PUT", "/channels/answer:1", ""),
    ] {
        let channel = app.manage(method, target, settings);
        assert_eq!((&channel["closable"], channel.get("durable")), (&json!(true), None), "{target}");
    }
    let (status, problem) = refusal(&mut app, "PUT", "/channels/answer:1", &json!({"closable": false}));
    assert!(status == 409 && problem["detail"].as_str().unwrap().contains(": closable."), "{problem}");
}

#[test]
fn contradictions_and_values_out_of_range_are_refused() {
    let mut app = app();
    let queue = |queue: Value| json!({"pattern": "work-queue", "queue": queue});
    for (settings, wanted) in [
        (json!({"pattern": "pub-sub", "closable": true}), "\"closable\" needs a history"),
        (json!({"pattern": "pub-sub", "closable": "maybe"}), "\"closable\" is \"maybe\""),
        (json!({"pattern": "pub-sub", "durable": true, "history": false}), "cannot have \"history\":false"),
        (json!({"pattern": "pub-sub", "history": {"durable": true}}), "not inside it"),
        (json!({"pattern": "pub-sub", "queue": {}}), "pub-sub does not support \"queue\""),
        (json!({"pattern": "push-pull", "durable": true}), "push-pull does not support \"durable\""),
        (json!({"pattern": "echo", "closable": true}), "echo does not support \"closable\""),
        (json!({"pattern": "work-queue", "durable": false}), "work-queue does not support \"durable\":false"),
        (json!({"pattern": "work-queue", "history": true}), "work-queue does not support \"history\""),
        (json!({"pattern": "work-queue", "closable": true}), "work-queue does not support \"closable\""),
        (json!({"pattern": "work-queue", "slow": "skip"}), "work-queue does not support \"slow\""),
        (queue(json!(true)), "\"queue\" is \"true\""),
        (queue(json!({"lease": "999ms"})), "\"lease\" of \"queue\""),
        (queue(json!({"lease": "13h"})), "\"lease\" of \"queue\""),
        (queue(json!({"attempts": 0})), "\"attempts\" of \"queue\""),
        (queue(json!({"attempts": -2})), "\"attempts\" of \"queue\""),
        (queue(json!({"backoff": "16m"})), "\"backoff\" of \"queue\""),
        (queue(json!({"size": 0})), "\"size\" of \"queue\""),
        (queue(json!({"bytes": "lots"})), "\"bytes\" of \"queue\""),
    ] {
        let (status, problem) = refusal(&mut app, "POST", "/channels", &settings);
        assert!(status == 400 && problem["detail"].as_str().unwrap().contains(wanted), "{settings}: {problem}");
    }
}

#[test]
fn durable_channels_need_a_data_directory() {
    let mut app = app();
    for (method, target, settings) in [
        ("POST", "/channels", json!({"pattern": "pub-sub", "durable": true})),
        (
            "POST",
            "/channels",
            json!({"pattern": "work-queue", "queue": {"lease": "12h", "attempts": -1, "backoff": 0}}),
        ),
        ("PUT", "/channels/jobs:mail", json!({})),
        ("POST", "/channels/jobs:mail/messages", json!("a task")),
    ] {
        let (status, problem) = refusal(&mut app, method, target, &settings);
        assert_eq!((status, &problem["code"]), (409, &json!("needs-data-dir")), "{target}: {problem}");
    }
    assert_eq!(app.manage("GET", "/channels", ""), json!([]));
}
