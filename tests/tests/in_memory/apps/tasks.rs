//! The management of tasks, groups, and reports of dead letters.

use std::time::Duration;

use serde_json::{Value, json};

use super::app::{API_TOKEN, App, body};
use super::queues::{Jobs, create, of, start, texts};

const SECOND: Duration = Duration::from_secs(1);
/// Lets a queue's own token change its settings.
const OPEN: &str = "WRS_AUTH_RESOURCES=DELETE:/reset";

impl Jobs {
    pub(crate) fn list(&mut self, state: &str) -> Vec<Value> {
        self.ok("GET", &format!("/tasks?state={state}"), "")["data"].as_array().unwrap().clone()
    }

    /// Adds a task, and returns its path.
    pub(crate) fn add_with(&mut self, query: &str, task: &str) -> String {
        format!("/tasks/{}", self.ok("POST", &format!("/messages?{query}"), task)["data"]["cursor"].as_str().unwrap())
    }

    pub(crate) fn add_lines(&mut self, query: &str, count: usize) {
        let (path, lines) = (format!("{}/messages?{query}", self.path), "x\n".repeat(count));
        assert_eq!(
            self.app.request("POST", &path, &self.token, "Content-Type: application/x-ndjson\r\n", &lines).status,
            200
        );
    }

    /// Adds a task, and makes it a dead letter.
    pub(crate) fn kill(&mut self, error: &str) -> Value {
        self.add(&["task"]);
        let task = self.lease("").remove(0);
        self.ok("POST", &of(&task, "nack"), &json!({"dead": true, "error": error}).to_string());
        task
    }
}

#[test]
fn tasks_are_listed_by_state_and_read_by_cursor() {
    let mut jobs = Jobs::new(json!({}));
    let now = jobs.app.node.seconds() * 1000;
    let paths = [("", "leased"), ("delay=1m", "delayed"), ("group=g", "ready"), ("group=g", "blocked")]
        .map(|(query, state)| (jobs.add_with(query, state), state));
    jobs.lease("for=10s");
    for (path, state) in &paths {
        let (task, listed) = (jobs.ok("GET", path, "")["data"].take(), jobs.list(state));
        assert_eq!((&task["state"], &task["data"], task.get("lease")), (&json!(state), &json!(state), None));
        assert_eq!(texts(&listed, "cursor"), [task["cursor"].as_str().unwrap()]);
    }
    let after = |task: &Value, field: &str| (task[field].as_u64().unwrap() - now) / 1000;
    assert_eq!((after(&jobs.list("delayed")[0], "due"), after(&jobs.list("leased")[0], "deadline")), (60, 10));
    jobs.app.wait(5 * SECOND);
    let queue = jobs.ok("GET", "", "")["data"].take();
    assert_eq!((&queue["blocked"], queue["oldestReadyAge"].as_u64().unwrap() / 1000), (&json!(1), 5));
    for rest in ["/tasks?state=done", "/tasks?after=x", "/tasks?limit=0", "/tasks/all", "/tasks/x"] {
        assert!(jobs.error("GET", rest).starts_with("400"), "{rest}");
    }
}

#[test]
fn a_page_continues_after_its_last_task_is_gone() {
    let mut jobs = Jobs::new(json!({}));
    jobs.add(&["a", "b", "c"]);
    let page = jobs.ok("GET", "/tasks?limit=2", "");
    jobs.lease("limit=2");
    let rest = jobs.ok("GET", &format!("/tasks?after={}", page["next"].as_str().unwrap()), "");
    assert_eq!((texts(rest["data"].as_array().unwrap(), "data"), &rest["next"]), (vec!["c"], &Value::Null));
}

#[test]
fn a_cancelled_task_is_gone_and_its_worker_loses_the_lease() {
    let mut jobs = Jobs::new(json!({}));
    let paths = ["", "", "delay=1h"].map(|query| jobs.add_with(query, "task"));
    let task = jobs.lease("").remove(0);
    for path in &paths {
        assert_eq!(jobs.ok("POST", &format!("{path}/cancel"), "")["data"]["count"], 1);
        assert_eq!([jobs.error("GET", path), jobs.error("POST", &format!("{path}/cancel"))], ["404 no-task"; 2]);
    }
    for action in ["extend", "nack", "release"] {
        assert_eq!(jobs.error("POST", &of(&task, action)), "409 lease-lost");
    }
    assert_eq!(jobs.counts(), [0; 4]);
}

#[test]
fn all_tasks_of_one_state_are_cancelled() {
    let mut jobs = Jobs::new(json!({}));
    jobs.add_lines("", 2_500);
    jobs.add_lines("delay=1h", 3);
    assert_eq!(jobs.error("POST", "/tasks/all/cancel"), "400 malformed");
    assert_eq!(jobs.ok("POST", "/tasks/all/cancel?state=ready", "")["data"]["count"], 2_500);
    assert_eq!(jobs.counts(), [0, 3, 0, 0]);
    assert_eq!(jobs.ok("POST", "/tasks/all/cancel", r#"{"state":"delayed"}"#)["data"]["count"], 3);
}

#[test]
fn cancelled_and_discarded_tasks_are_counted() {
    let mut jobs = Jobs::new(json!({}));
    jobs.kill("retried");
    jobs.ok("POST", "/dead/all/retry", "");
    // They take several steps.
    jobs.add_lines("", 2_500);
    jobs.ok("POST", "/tasks/all/cancel?state=ready", "");
    let task = jobs.add_with("", "single");
    jobs.ok("POST", &format!("{task}/cancel"), "");
    jobs.kill("first");
    jobs.kill("second");
    jobs.ok("POST", "/dead/all/discard", "");
    let count = |reason| jobs.app.metric(&format!("wrs_tasks_deleted_total{{reason=\"{reason}\"}}"));
    assert_eq!(["cancelled", "discarded"].map(count), [2_502, 2]);
}

#[test]
fn tasks_and_dead_letters_are_selected_by_group() {
    let mut jobs = Jobs::new(json!({}));
    // More tasks than the store examines at once precede those of the groups.
    jobs.add_lines("delay=1h", 2_100);
    for query in ["group=a&delay=1h", "group=b&delay=1h", "group=c", "group=d"] {
        jobs.add_lines(query, 3);
    }
    for _ in 0..2 {
        for task in &jobs.lease("limit=2") {
            jobs.settle(task, "nack?dead=true");
        }
    }
    let page = jobs.ok("GET", "/tasks?state=delayed&group=b", "");
    assert_eq!((texts(page["data"].as_array().unwrap(), "group"), &page["group"]), (vec!["b"], &json!("b")));
    assert_eq!(texts(jobs.ok("GET", "/dead?group=d", "")["data"].as_array().unwrap(), "group"), ["d", "d"]);
    for (rest, text, count) in [
        ("/tasks/all/cancel?state=blocked&group=a", "", 2),
        ("/tasks/all/cancel", r#"{"state":"delayed","group":"a"}"#, 1),
        ("/dead/all/retry?group=a", "", 0),
        ("/dead/all/retry", "group=c", 2),
    ] {
        assert_eq!(jobs.ok("POST", rest, text)["data"]["count"], count, "{rest} {text}");
    }
    let mut blocked = jobs.list("blocked");
    blocked.sort_by_key(|task| task["group"].to_string());
    assert_eq!((texts(&blocked, "group"), jobs.counts()), (vec!["b", "b", "c", "c"], [2, 2_101, 0, 2]));
    assert_eq!(
        ["c", "d"]
            .map(|group| jobs.ok("POST", &format!("/dead/all/discard?group={group}"), "")["data"]["count"].take()),
        [0, 2]
    );
}

#[test]
fn a_destructive_request_refuses_a_filter_that_it_would_not_apply() {
    let mut jobs = Jobs::new(json!({}));
    let dead = jobs.kill("")["cursor"].as_str().unwrap().to_owned();
    let (task, queue) = (jobs.add_with("group=a", "task"), jobs.path.clone());
    let mut requests = vec![
        ("POST", format!("{queue}{task}/cancel?group=b"), ""),
        ("POST", format!("{queue}{task}/cancel"), r#"{"state":"dead"}"#),
        ("POST", format!("{queue}/dead/{dead}/discard?group=b"), ""),
        ("DELETE", format!("{queue}?state=dead"), ""),
        ("DELETE", format!("{queue}?dry_run=true"), ""),
        ("DELETE", format!("{queue}?groupId=7"), ""),
        ("DELETE", format!("{queue}?task_ids=7"), ""),
        ("POST", "/revocations".to_owned(), r#"{"user":"ada","channelName":"room:1"}"#),
        ("POST", "/rechecks".to_owned(), r#"{"userId":"ada","channel":"room:1"}"#),
        ("POST", "/rechecks".to_owned(), r#"{"user":"","channel":"room:1"}"#),
        ("POST", format!("{queue}/leases/0a1B2c3D-1_1/release?delay=1m&pause=true&group=b"), ""),
        ("POST", format!("{queue}/leases/0a1B2c3D-1_1/release"), r#"{"delay":"1m","pause":true,"groupId":"b"}"#),
        ("DELETE", format!("{queue}/tokens/0123456789ABCDEF?user=ada"), ""),
        ("DELETE", format!("{queue}/hooks/0123456789abcdef?before=1h"), ""),
        ("DELETE", "/reset?namespace=room".to_owned(), ""),
        ("DELETE", "/reset".to_owned(), r#"{"anything":1}"#),
        ("POST", "/revocations".to_owned(), r#"{"user":"ada","channel":"room:1"}"#),
        ("DELETE", "/connections/0123456789abcdef0123456789abcdef?channel=room:1".to_owned(), ""),
    ];
    for route in ["/tasks/all/cancel?state=ready&", "/dead/all/discard?", "/dead/all/retry?", "/pause?", "/resume?"] {
        let queries =
            ["grup=b", "groupId=b", "user=ada", "limit=1", "group=", "group", "group=a&group=b", "group=a%0Ab"];
        let response = jobs.app.request("POST", &format!("{queue}{route}"), &jobs.token, "WRS-Group: b\r\n", "");
        assert_eq!(response.status, 400, "{route}");
        requests.extend(queries.map(|query| ("POST", format!("{queue}{route}{query}"), "")));
        let bodies =
            [r#"{"grup":"b"}"#, r#"{"group":null}"#, r#"{"group":""}"#, r#"{"group":["a"]}"#, r#"{"group":"b""#];
        let bodies = bodies.into_iter().chain([r#"[{"group":"b"}]"#, "{group:b}", "user=ada", "group="]);
        let bodies = bodies.chain(["customer-7", "7", r#"["b"]"#, "// One customer\n{\"group\":\"b\"}"]);
        requests.extend(bodies.map(|text| ("POST", format!("{queue}{route}"), text)));
    }
    for (method, target, text) in requests {
        let token = if method == "POST" && target.starts_with(&queue) { &jobs.token } else { API_TOKEN };
        let response = jobs.app.request(method, &target, token, "", text);
        assert_eq!((response.status, &body(&response)["code"]), (400, &json!("malformed")), "{target} {text}");
    }
    assert_eq!(jobs.counts(), [1, 0, 0, 1]);
    assert_eq!(jobs.app.manage("GET", &queue, "")["paused"], false);
    for empty in ["{}", "[]", "null"] {
        jobs.ok("POST", "/tasks/all/cancel?state=leased&_=1&token=other", empty);
        jobs.ok("POST", "/resume?_=1", empty);
    }
    jobs.ok("POST", &format!("{task}/cancel?traceId=1"), "");
}

#[test]
fn cancelling_all_finishes_without_its_client() {
    let mut jobs = Jobs::new(json!({}));
    jobs.add_lines("", 3_500);
    jobs.app.node.holds_storage = true;
    let conn = jobs.app.send("POST", &format!("{}/tasks/all/cancel?state=ready", jobs.path), &jobs.token, "", "");
    jobs.app.node.disconnect(conn);
    jobs.app.node.holds_storage = false;
    jobs.app.wait(2 * SECOND);
    assert_eq!(jobs.counts(), [0; 4]);
}

#[test]
fn a_cancel_that_its_node_cannot_finish_is_logged() {
    let mut jobs = Jobs::new(json!({}));
    jobs.add_lines("", 3_500);
    jobs.app.node.holds_storage = true;
    let conn = jobs.app.send("POST", &format!("{}/tasks/all/cancel?state=ready", jobs.path), &jobs.token, "", "");
    jobs.app.node.disconnect(conn);
    jobs.app.node.drain();
    jobs.app.wait(40 * SECOND);
    assert!(
        jobs.app.node.lines.iter().any(|line| line.contains("has stopped after 0 tasks")),
        "{:?}",
        jobs.app.node.lines
    );
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_task_that_is_added_after_a_retry_of_all_follows_the_dead_letters_of_its_group() {
    let mut jobs = Jobs::new(json!({"attempts": 1}));
    for _ in 0..3 {
        jobs.add_lines("", 2_000);
    }
    jobs.add_with("group=g", "retried");
    while !jobs.lease("limit=1000&for=1s").is_empty() {}
    jobs.app.wait(3 * SECOND);
    assert_eq!(jobs.ok("POST", "/dead/all/retry", "")["data"]["count"], 6_001);
    jobs.add_with("group=g", "new");
    jobs.app.wait(SECOND);
    assert_eq!(texts(&jobs.list("blocked"), "data"), ["new"]);
}

#[test]
fn a_release_uses_no_attempt_and_a_nack_leaves_its_error() {
    let mut jobs = Jobs::new(json!({"attempts": 2, "backoff": 0}));
    let path = jobs.add_with("", "task");
    let task = jobs.lease("").remove(0);
    jobs.settle(&task, "release?delay=2s");
    assert_eq!(jobs.counts(), [0, 1, 0, 0]);
    let mut worker = jobs.socket("confirm=true");
    jobs.app.wait(3 * SECOND);
    let mut task = jobs.app.frames(&mut worker).remove(0);
    for (mut command, attempt) in [(json!({"release": ""}), 1), (json!({"nack": "", "error": "a \"b\""}), 2)] {
        for value in command.as_object_mut().unwrap().values_mut().filter(|value| *value == "") {
            *value = task["lease"].clone();
        }
        task = jobs.app.call(&mut worker, &command).pop().unwrap();
        assert_eq!(task["attempt"], attempt);
    }
    assert_eq!(jobs.ok("GET", &path, "")["data"]["error"], "a \"b\"");
    jobs.ok("POST", &of(&task, "nack"), &json!({"error": format!("x{}", "é".repeat(600))}).to_string());
    assert_eq!(jobs.dead()[0]["error"], format!("x{}", "é".repeat(511)));
}

#[test]
fn an_error_that_does_not_fit_is_dropped() {
    let mut jobs = Jobs::new(json!({"bytes": 14}));
    jobs.kill("fits");
    jobs.kill("too long");
    assert_eq!(jobs.dead().iter().map(|letter| letter["error"].as_str()).collect::<Vec<_>>(), [Some("fits"), None]);
}

#[test]
fn the_tasks_of_a_group_run_one_at_a_time_in_order() {
    let mut jobs = Jobs::new(json!({"attempts": 2}));
    for (group, task) in [("a:1", "a1"), ("a:1", "a2"), ("a:1", "a3"), ("b", "b1")] {
        assert_eq!(jobs.ok("POST", &format!("/messages?group={group}"), task)["data"]["group"], group);
    }
    let tasks = jobs.lease("limit=9&for=1h");
    assert_eq!((texts(&tasks, "data"), texts(&tasks, "group")), (vec!["a1", "b1"], vec!["a:1", "b"]));
    jobs.settle(&tasks[0], "nack");
    assert!(jobs.lease("").is_empty());
    let again = jobs.lease("wait=5s").remove(0);
    let waiting = jobs.wait_for_task();
    jobs.settle(&again, "nack");
    assert_eq!((&again["data"], &jobs.dead()[0]["group"]), (&json!("a1"), &json!("a:1")));
    let mut task = jobs.leased_by(waiting).unwrap().remove(0);
    jobs.ok("POST", "/dead/all/retry", "");
    for next in ["a3", "a1"] {
        jobs.settle(&task, "ack");
        task = jobs.lease("limit=9").pop().unwrap();
        assert_eq!(task["data"], next);
    }
}

#[test]
fn the_group_limit_is_fixed_at_creation() {
    let mut jobs = Jobs::on(start(&[OPEN]), json!({"groupLimit": 3}));
    jobs.add_lines("group=g", 10);
    let queue = jobs.ok("PATCH", "", r#"{"queue":{"attempts":9}}"#);
    assert_eq!((jobs.lease("limit=9").len(), &queue["data"]["queue"]["groupLimit"]), (3, &json!(3)));
    assert_eq!(jobs.call_as(&jobs.token.clone(), "PATCH", "", r#"{"queue":{"groupLimit":4}}"#).0, 409);
    for limit in [0, 1001] {
        let settings = json!({"pattern": "work-queue", "queue": {"groupLimit": limit}}).to_string();
        assert_eq!(jobs.app.request("POST", "/channels", API_TOKEN, "", &settings).status, 400);
    }
}

#[test]
fn every_producer_sets_groups_which_other_channels_refuse() {
    let mut app = start(&[]);
    let message = |group: Value| json!({"channels": ["jobs:1", "room:1"], "data": "x", "group": group});
    let batch = json!({"messages": [message(json!(42)), message(json!("a b"))]});
    let results = app.manage("POST", "/messages", &batch.to_string());
    let shown = |result: &Value| format!("{} {} {}", result["status"], result["group"], result["code"]);
    let shown: Vec<_> = results.as_array().unwrap().iter().map(shown).collect();
    assert_eq!(
        shown,
        [r#"200 "42" null"#, r#"409 null "needs-queue""#, r#"400 null "malformed""#, r#"409 null "needs-queue""#]
    );
    let mut socket = app.socket("/connect", &app.jwt("42", &json!({"wrs": {"send": ["jobs:*"]}})));
    app.frames(&mut socket);
    let receipt =
        app.call(&mut socket, &json!({"op": "publish", "id": 1, "channel": "jobs:1", "data": "y", "group": "42"}));
    assert_eq!(receipt[0]["group"], "42", "{receipt:?}");
    assert_eq!(app.manage("GET", "/channels/jobs:1", "")["blocked"], 1);
    for group in ["", "a%20b", &"g".repeat(201)] {
        assert_eq!(
            app.request("POST", &format!("/channels/jobs:1/messages?group={group}"), API_TOKEN, "", "x").status,
            400
        );
        let in_room = app.request("POST", &format!("/channels/room:1/messages?group={group}"), API_TOKEN, "", "x");
        assert_eq!(in_room.status, if group.is_empty() { 200 } else { 400 });
    }
}

#[test]
fn users_see_and_cancel_only_their_own_tasks() {
    let namespaces =
        json!({"jobs": {"pattern": "work-queue", "queue": {"ownTasks": true}}, "mail": {"pattern": "work-queue"}});
    let mut app = App::start(&namespaces, &["WRS_DATA_DIR=data"]);
    let [ada, bob] = ["ada", "bob"].map(|user| app.jwt(user, &json!({"wrs": {"send": ["jobs:*", "mail:*"]}})));
    let reader = app.jwt("ada", &json!({"wrs": {"receive": ["jobs:*"]}}));
    let [own, other] = ["jobs:1", "mail:1"].map(|queue| {
        let receipt = body(&app.request("POST", &format!("/channels/{queue}/messages"), &ada, "", "task"));
        format!("/channels/{queue}/tasks/{}", receipt["data"]["cursor"].as_str().unwrap())
    });
    let task = app.manage("POST", "/channels/jobs:1/leases", "")[0].take();
    app.manage("POST", &format!("/channels/jobs:1{}", of(&task, "nack?error=secret")), "");
    let seen = body(&app.request("GET", &own, &ada, "", ""))["data"].take();
    assert_eq!((&seen["attempts"], seen.get("error")), (&json!(1), None));
    let cancel = format!("{own}/cancel");
    for (method, path, token, status) in [
        ("GET", &own[..], &bob, 404),
        ("POST", &cancel, &bob, 404),
        ("GET", &own, &reader, 403),
        ("GET", &other, &ada, 403),
        ("GET", "/channels/jobs:1/tasks", &ada, 403),
        ("POST", "/channels/jobs:1/tasks/all/cancel?state=delayed", &ada, 403),
        ("POST", &cancel, &ada, 200),
        ("GET", &own, &ada, 404),
    ] {
        assert_eq!(app.request(method, path, token, "", "").status, status, "{method} {path}");
    }
}

/// Each new route with the older one whose rights and access rules it has.
const ROUTES: [(&str, &str, &str); 5] = [
    ("GET", "/tasks", "/dead"),
    ("GET", "/tasks/0a1B2c3D-1", "/dead"),
    ("POST", "/tasks/0a1B2c3D-1/cancel", "/dead/*/discard"),
    ("POST", "/tasks/all/cancel?state=ready", "/dead/*/discard"),
    ("POST", "/leases/0a1B2c3D-1_1/release", "/leases/*/nack"),
];

#[test]
fn the_routes_need_the_rights_of_dead_letters_and_nacks() {
    let without_auth = App { node: wrs_tests::kit::node::Node::start(&["WRS_DATA_DIR=data"]) };
    for mut jobs in [Jobs::new(json!({})), Jobs::on(without_auth, json!({}))] {
        let (worker, producer, own) = (jobs.scoped("receive"), jobs.scoped("send"), jobs.token.clone());
        for (method, rest, older) in ROUTES {
            let refused = ["", &producer, &worker, &own]
                .map(|token| matches!(jobs.call_as(token, method, rest, "").0, 401 | 403));
            assert_eq!(refused, [true, true, older.starts_with("/dead"), false], "{rest}");
        }
    }
}

#[test]
fn access_rules_for_the_older_routes_of_one_queue_cover_the_new_ones() {
    for (method, rest, older) in ROUTES {
        let rules = format!("{method}:/channels/jobs:1{}$", older.replace('*', "[^/]+"));
        let mut app = start(&[&format!("WRS_AUTH_RESOURCES={rules}")]);
        for (queue, is_guarded) in [("jobs:1", true), ("jobs:2", false)] {
            let created = body(&app.request("PUT", &format!("/channels/{queue}"), API_TOKEN, "", "{}"));
            let response =
                app.request(method, &format!("/channels/{queue}{rest}"), created["token"].as_str().unwrap(), "", "");
            assert_eq!(response.status == 401, is_guarded, "{queue}{rest}: {}", body(&response));
        }
    }
}

#[test]
fn dead_letters_are_reported_to_a_history() {
    let mut app = start(&[]);
    let (history, token) = create(&mut app, &json!({"pattern": "pub-sub", "history": true}));
    let mut jobs = Jobs::on(app, json!({"deadLetters": history.strip_prefix("/channels/")}));
    let task = jobs.kill("no such user");
    jobs.app.wait(20 * SECOND);
    let messages =
        body(&jobs.app.request("GET", &format!("{history}/messages?since=all"), &token, "", ""))["data"].take();
    assert_eq!(texts(messages.as_array().unwrap(), "name"), ["wrs.dead"]);
    let report: Value = serde_json::from_str(messages[0]["data"].as_str().unwrap()).unwrap();
    let queue = jobs.path.strip_prefix("/channels/");
    assert_eq!(
        report,
        json!({"queue": queue, "cursor": task["cursor"], "reason": "nack", "attempts": 1, "error": "no such user", "group": null})
    );
}

#[test]
fn reports_wait_while_their_queue_is_full_and_cause_no_loop() {
    let namespaces = json!({"alerts": {"pattern": "work-queue", "queue": {"size": 1, "deadLetters": "alerts:all"}}});
    let mut jobs = Jobs::on(App::start(&namespaces, &["WRS_DATA_DIR=data"]), json!({"deadLetters": "alerts:all"}));
    let tasks = ["a", "b", "c"].map(|error| jobs.kill(error));
    for task in tasks {
        jobs.app.wait(20 * SECOND);
        let report = jobs.app.manage("POST", "/channels/alerts:all/leases", "")[0].take();
        assert!(report["data"].as_str().unwrap().contains(task["cursor"].as_str().unwrap()), "{report}");
        jobs.app.manage("POST", &format!("/channels/alerts:all{}", of(&report, "nack?dead=true")), "");
        jobs.app.wait(2 * SECOND);
        jobs.app.manage("POST", "/channels/alerts:all/dead/all/discard", "");
    }
    jobs.app.wait(20 * SECOND);
    assert_eq!(jobs.app.manage("GET", "/channels/alerts:all", "")["ready"], 0);
    assert!(jobs.app.node.lines.iter().any(|line| line.contains("does not accept reports")));
}

#[test]
fn only_the_api_token_sets_dead_letters_and_only_to_a_channel_that_stores_them() {
    let mut jobs = Jobs::on(start(&[OPEN]), json!({}));
    let (own, id) = (jobs.token.clone(), jobs.path.replace("/channels/", ""));
    for (token, target, status) in [
        (&own[..], "jobs:dead", 403),
        (API_TOKEN, "room:1", 400),
        (API_TOKEN, "none:1", 400),
        (API_TOKEN, &id, 400),
        (API_TOKEN, "?", 400),
        (API_TOKEN, "jobs:dead", 200),
    ] {
        let (found, response) =
            jobs.call_as(token, "PATCH", "", &json!({"queue": {"deadLetters": target}}).to_string());
        assert_eq!(found, status, "{target}: {response}");
    }
    jobs.kill("late");
    jobs.app.wait(5 * SECOND);
    assert_eq!(jobs.app.manage("GET", "/channels/jobs:dead", "")["ready"], 1);
    let cleared = jobs.call_as(API_TOKEN, "PATCH", "", r#"{"queue":{"deadLetters":false}}"#).1;
    assert_eq!(cleared["data"]["queue"].as_object().unwrap().get("deadLetters"), None);
}

#[test]
fn the_100_largest_named_queues_have_metrics() {
    let mut app = start(&["WRS_MAX_CREATE_RATE=0"]);
    for queue in (0..102).chain(2..102) {
        app.manage("POST", &format!("/channels/jobs:{queue}/messages?group=g"), "x");
    }
    app.wait(10 * SECOND);
    let text = String::from_utf8(app.request("GET", "/metrics", API_TOKEN, "", "").body).unwrap();
    assert_eq!(text.matches("wrs_queue_oldest_ready_seconds{").count(), 100);
    assert!(text.contains("wrs_queue_tasks{queue=\"jobs:7\",state=\"blocked\"} 1\n") && !text.contains("\"jobs:1\""));
}
