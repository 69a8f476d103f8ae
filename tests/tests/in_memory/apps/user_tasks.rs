//! What users and anonymous clients may ask for when they add a task.

use std::time::Duration;

use serde_json::{Value, json};

use super::app::{API_TOKEN, App, body};

const QUEUE: &str = "/channels/jobs:a";

fn start() -> App {
    let allow = json!({"channels": "jobs:a", "may": "send", "anonymous": true});
    App::start(&json!({"jobs": {"pattern": "work-queue", "allow": allow}}), &["WRS_DATA_DIR=data"])
}

/// Adds a task with these options in a POST, a batch and on `/connect`. Returns whether that is allowed, on which all must agree.
fn may_add(app: &mut App, token: &str, options: &Value) -> bool {
    let fields = options.as_object().unwrap();
    let query = fields.iter().map(|(name, value)| format!("{name}={}&", value.to_string().trim_matches('"')));
    let posted = app.request("POST", &format!("{QUEUE}/messages?{}", query.collect::<String>()), token, "", "task");
    assert!(matches!(posted.status, 200 | 403), "{posted:?}");

    // The first task is allowed, and the second could share its write.
    let first = json!({"channels": ["jobs:a"], "data": "task", "group": (!token.is_empty()).then_some("ada")});
    let mut tasks = [first, json!({"channels": ["jobs:a"], "data": "task"})];
    tasks[1].as_object_mut().unwrap().extend(fields.clone());
    let batch = body(&app.request("POST", "/messages", token, "", &json!({"messages": tasks}).to_string()));

    let mut socket = app.socket("/connect", token);
    for (id, mut task) in [&tasks[0], &tasks[0], &tasks[1]].into_iter().cloned().enumerate() {
        task.as_object_mut().unwrap().remove("channels");
        (task["op"], task["id"], task["channel"]) = (json!("publish"), json!(id), json!("jobs:a"));
        app.node.write_text(socket.conn, &task.to_string());
    }
    app.wait(Duration::from_secs(1));
    for responses in [batch, json!(app.frames(&mut socket))] {
        let refusals = responses.to_string().matches("\"status\":403").count();
        assert_eq!(refusals, usize::from(posted.status == 403), "{options}: {responses}");
    }
    posted.status == 200
}

#[test]
fn a_user_gets_no_delay_and_only_their_own_group_and_an_anonymous_client_neither() {
    let mut app = start();
    let ada = app.jwt("ada", &json!({}));
    for (options, expected) in [
        (json!({}), [true, true]),
        (json!({"delay": 0}), [true, true]),
        (json!({"group": "ada"}), [true, false]),
        (json!({"group": "bob"}), [false, false]),
        (json!({"group": "ada:1"}), [false, false]),
        (json!({"delay": "30d"}), [false, false]),
        (json!({"group": "ada", "delay": "1ms"}), [false, false]),
        (json!({"group": "ada", "replace": true}), [false, false]),
    ] {
        assert_eq!([&ada, ""].map(|token| may_add(&mut app, token, &options)), expected, "{options}");
    }
    assert_eq!(app.manage("GET", &format!("{QUEUE}/tasks?group=bob"), ""), json!([]));
    assert_eq!(app.manage("GET", QUEUE, "")["delayed"], 0);
}

#[test]
fn the_api_token_and_the_tokens_of_the_queue_keep_both() {
    let mut app = start();
    let mut create =
        |method, target: &str, text| app.request(method, target, API_TOKEN, "", text).text("token").unwrap();
    let (own, scoped) = (create("PUT", QUEUE, ""), create("POST", &format!("{QUEUE}/tokens"), r#"{"may":["send"]}"#));
    for token in [API_TOKEN, &own, &scoped] {
        assert!(may_add(&mut app, token, &json!({"group": "bob", "delay": "30d"})));
    }
}
