//! The records of finished tasks, results, the workers of leased tasks, and queues that make no progress.

use std::time::Duration;

use serde_json::{Value, json};

use super::app::{API_TOKEN, App, body};
use super::queues::{Jobs, of, start, texts};
use super::webhook_options::status;

const SECOND: Duration = Duration::from_secs(1);

impl Jobs {
    fn keeping() -> Jobs {
        Jobs::new(json!({"keep": "1d"}))
    }

    fn record(&mut self, task: &Value) -> Value {
        self.ok("GET", &format!("/tasks/{}?finished=true", task["cursor"].as_str().unwrap()), "")["data"].take()
    }

    /// The JSON of a record's result, or `omitted`, or `none`.
    fn result(&mut self, task: &Value) -> String {
        let record = self.record(task);
        assert_eq!(record["state"], "succeeded");
        let absent = if record["resultOmitted"] == true { "omitted" } else { "none" };
        record.get("result").map_or(absent.to_owned(), Value::to_string)
    }

    fn start_task(&mut self, data: &str) -> Value {
        self.add(&[data]);
        self.lease("").remove(0)
    }

    fn set_queue(&mut self, queue: Value) -> (u16, Value) {
        self.call_as(&self.token.clone(), "PATCH", &format!("?auth={API_TOKEN}"), &json!({"queue": queue}).to_string())
    }
}

fn json_of_length(bytes: usize) -> String {
    json!("x".repeat(bytes - 2)).to_string()
}

#[test]
fn a_record_has_the_worker_the_times_and_the_first_result() {
    let mut jobs = Jobs::keeping();
    let (time, path) = (jobs.app.node.seconds() * 1000, jobs.add_with("group=g&delay=3s", "task"));
    let conn = jobs.app.send("POST", &format!("{}/leases?wait=9s&worker=%22a%0A:1", jobs.path), &jobs.token, "", "");
    jobs.app.wait(5 * SECOND);
    let task = jobs.leased_by(conn).unwrap().remove(0);
    jobs.settle(&task, "extend");
    let leased = jobs.record(&task);
    assert_eq!([&leased["state"], &leased["worker"]], ["leased", "\"a\n:1"]);
    assert!((3_000..=4_000).contains(&(leased["startedAt"].as_u64().unwrap() - time)), "{leased}");
    for ack in [r#"{"result":{"n":1}}"#, r#"{"result":2}"#, ""] {
        assert_eq!(jobs.ok("POST", &of(&task, "ack"), ack).get("warnings"), None);
    }
    let expected = json!({
        "state": "succeeded", "startedAt": leased["startedAt"], "finishedAt": time + 5_000, "worker": "\"a\n:1", "result": {"n": 1},
        "attempts": 1, "group": "g", "failedAt": null, "cursor": task["cursor"], "time": time, "type": "text", "data": "task",
    });
    assert_eq!(jobs.record(&task), expected);
    for (method, rest) in [("GET", ""), ("GET", "?finished=false"), ("POST", "/cancel"), ("POST", "/run")] {
        assert_eq!(jobs.error(method, &format!("{path}{rest}")), "404 no-task");
    }
    assert_eq!(jobs.error("GET", &format!("{path}0?finished=true")), "404 no-task");
    assert!(jobs.error("GET", &format!("{path}?finished=perhaps")).starts_with("400"));
    assert_eq!(jobs.counts(), [0; 4]);
}

#[test]
fn a_dead_letter_has_the_start_and_the_worker_of_its_last_attempt() {
    let mut jobs = Jobs::new(json!({"attempts": 1, "lease": "1s"}));
    jobs.add(&["nacked", "expired"]);
    let (time, tasks) = (jobs.app.node.seconds() * 1000, jobs.lease("limit=2&worker=w"));
    jobs.settle(&tasks[0], "nack");
    jobs.app.wait(2 * SECOND);
    let start = |task: &Value| json!([task["startedAt"], task["worker"]]);
    assert_eq!(Value::from_iter(jobs.dead().iter().map(start)), json!([[time, "w"], [time, "w"]]));
    jobs.ok("POST", "/dead/all/retry", "");
    assert_eq!(start(&jobs.record(&tasks[0])), json!([null, null]));
}

#[test]
fn every_ending_is_listed_newest_first() {
    let mut jobs = Jobs::keeping();
    let task = jobs.start_task("running");
    jobs.ok("POST", "/tasks/all/cancel?state=leased", "");
    jobs.ok("POST", &of(&task, "ack"), r#"{"result":1}"#);
    jobs.kill("fatal");
    jobs.ok("POST", "/dead/all/discard", "");
    jobs.add_lines("group=g&replace=true", 2);
    jobs.hook(json!({}));
    let call = jobs.app.node.calls.drain(..).next().unwrap();
    jobs.app.node.respond(&call, status(204));
    let records = jobs.list("finished");
    assert_eq!(texts(&records, "state"), ["succeeded", "replaced", "cancelled", "cancelled"]);
    assert!(texts(&records[..1], "worker")[0].starts_with("webhook:"));
    assert_eq!((&records[2]["error"], records[3].get("result")), (&json!("fatal"), None));
    assert_eq!(jobs.list("finished&group=g"), records[..2]);
    let page = jobs.ok("GET", "/tasks?state=finished&limit=3", "");
    assert_eq!(jobs.list(&format!("finished&after={}", page["next"].as_str().unwrap())), records[3..]);
    assert!(jobs.error("POST", "/tasks/all/cancel?state=finished").starts_with("400"));
}

#[test]
fn a_result_that_cannot_be_stored_does_not_fail_its_ack() {
    let mut jobs = Jobs::keeping();
    let nested = |levels| "[".repeat(levels) + &"]".repeat(levels);
    let stored = ["null", "\"\"", &json_of_length(16_384), &nested(120)].map(|json| (json.to_owned(), true));
    let omitted =
        ["NaN", "1e999", r#""\ud800""#, &json_of_length(16_385), &nested(121)].map(|json| (json.to_owned(), false));
    for (json, is_stored) in stored.into_iter().chain(omitted) {
        let task = jobs.start_task("task");
        let response = jobs.ok("POST", &of(&task, "ack"), &format!(r#"{{"result":{json}}}"#));
        assert_eq!(response["warnings"].to_string().contains("A result was not stored"), !is_stored, "{json}");
        assert_eq!(jobs.result(&task), if is_stored { &json } else { "omitted" });
    }
    assert_eq!(jobs.list("finished").len(), 9);
    for (ack, expected) in [(r#"{"resultOmitted":true}"#, "omitted"), ("{placeholder", "none")] {
        let task = jobs.start_task("task");
        assert_eq!(jobs.error("POST", &of(&task, "ack?result=1")), "400 malformed");
        jobs.ok("POST", &of(&task, "ack"), ack);
        assert_eq!(jobs.result(&task), expected);
    }
}

#[test]
fn a_request_for_tasks_has_results_by_lease() {
    let mut jobs = Jobs::keeping();
    jobs.add_lines("", 4);
    let tasks = jobs.lease("limit=3");
    let [a, b, c] = texts(&tasks, "lease")[..] else { panic!() };
    for (field, value) in [("results", json!({b: 1})), ("results", json!([1])), ("resultsOmitted", json!(["x"]))] {
        let request = json!({"acks": [a], field: value}).to_string();
        assert_eq!(jobs.call_as(&jobs.token.clone(), "POST", "/leases", &request).1["code"], "malformed");
    }
    assert_eq!(jobs.counts(), [1, 0, 3, 0]);
    let request = json!({"acks": ["x", a, b, c, c], "results": {c: [3], "x": 0}, "resultsOmitted": [a], "worker": "€".repeat(22)});
    let response = jobs.ok("POST", "/leases", &request.to_string());
    assert_eq!((&response["keep"], response.get("warnings")), (&json!(86_400_000), None));
    assert_eq!(Vec::from_iter(tasks.iter().map(|task| jobs.result(task))), ["omitted", "none", "[3]"]);
    assert_eq!(jobs.record(&response["data"][0])["worker"], "€".repeat(21));
}

#[test]
fn a_websocket_worker_has_a_name_and_sends_results() {
    let mut jobs = Jobs::keeping();
    let mut worker = jobs.socket("worker=w");
    for (field, value, expected) in [
        ("result", Value::Null, "null"),
        ("result", json!("x".repeat(16_383)), "omitted"),
        ("resultOmitted", json!(true), "omitted"),
    ] {
        jobs.add(&["task"]);
        let task = jobs.app.frames(&mut worker).remove(0);
        jobs.app.call(&mut worker, &json!({"ack": task["lease"], field: value}));
        assert_eq!((&*jobs.result(&task), &jobs.record(&task)["worker"]), (expected, &json!("w")));
    }
    jobs.app.call(&mut worker, &json!({"nack": "0a1B2c3D-1_1", "result": 1}));
    assert_eq!(jobs.app.close_code(&worker), Some(4400));
}

#[test]
fn a_result_for_a_queue_without_records_is_counted_on_each_transport() {
    for (mut jobs, dropped) in [(Jobs::keeping(), 0), (Jobs::new(json!({})), 2)] {
        let task = jobs.start_task("task");
        jobs.ok("POST", &of(&task, "ack"), r#"{"result":1}"#);
        let mut worker = jobs.socket("worker=w");
        jobs.add(&["task"]);
        let task = jobs.app.frames(&mut worker).remove(0);
        jobs.app.call(&mut worker, &json!({"ack": task["lease"], "result": 1}));
        assert_eq!(jobs.app.metric("wrs_task_results_dropped_total"), dropped);
    }
}

#[test]
fn a_websocket_worker_is_read_only_as_fast_as_its_results_are_stored() {
    let mut jobs = Jobs::keeping();
    jobs.add_lines("", 20);
    let mut worker = jobs.socket("prefetch=20");
    let frame = |task: &Value| {
        let ack = format!(r#"{{"ack":{},"result":{}}}"#, task["lease"], json_of_length(16_384));
        [&[0x81, 0xFE][..], &(ack.len() as u16).to_be_bytes(), &[0; 4], ack.as_bytes()].concat()
    };
    let frames = Vec::from_iter(jobs.app.frames(&mut worker).iter().map(frame)).concat();
    jobs.app.node.write(worker.conn, &frames);
    assert_eq!(jobs.counts(), [0, 0, 4, 0]);
    jobs.app.wait(SECOND);
    assert_eq!(jobs.counts(), [0; 4]);
}

#[test]
fn keep_can_be_turned_on_changed_and_turned_off() {
    let mut jobs = Jobs::new(json!({}));
    let finish = |jobs: &mut Jobs| {
        let task = jobs.start_task("task");
        jobs.ok("POST", &of(&task, "ack"), r#"{"result":1}"#)["warnings"].to_string()
    };
    assert!(finish(&mut jobs).contains("keep") && jobs.ok("POST", "/leases", "").get("keep").is_none());
    for keep in [json!(true), json!(-1), json!("999ms"), json!("31d")] {
        assert_eq!(jobs.set_queue(json!({"keep": keep})).0, 400, "{keep}");
    }
    jobs.set_queue(json!({"keep": "30d"}));
    assert_eq!(jobs.set_queue(json!({"attempts": 2})).1["data"]["queue"]["keep"], 2_592_000_000_u64);
    finish(&mut jobs);
    jobs.set_queue(json!({"keep": "5s"}));
    jobs.app.wait(5 * SECOND);
    finish(&mut jobs);
    assert_eq!(jobs.list("finished").len(), 2);
    jobs.app.wait(2 * SECOND);
    assert_eq!(jobs.list("finished").len(), 1);
    assert_eq!(jobs.set_queue(json!({"keep": false})).1["data"]["queue"].get("keep"), None);
    jobs.app.wait(SECOND);
    assert_eq!(jobs.list("finished").len(), 0);
}

#[test]
fn records_stay_within_their_budget_and_outside_the_limits() {
    let mut jobs = Jobs::on(start(&["WRS_MAX_STORAGE=1MiB"]), json!({"keep": "1d", "size": 1}));
    for kib in [100, 101, 102, 300] {
        let path = jobs.add_with("", &"x".repeat(kib << 10));
        jobs.ok("POST", &format!("{path}/cancel"), "");
    }
    assert_eq!(Vec::from_iter(texts(&jobs.list("finished"), "data").iter().map(|data| data.len() >> 10)), [102, 101]);
    jobs.app.wait(2 * SECOND);
    let mut metric = |suffix| jobs.app.metric(&format!("wrs_task_records{suffix}"));
    assert_eq!(["", "_evicted_total", "_skipped_total"].map(&mut metric), [2, 1, 1]);
    assert_eq!([metric("_bytes") >> 10, metric("_limit_bytes") >> 10], [203, 256]);
    assert!(jobs.app.metric("wrs_storage_bytes") < 1_000);
}

#[test]
fn a_user_sees_the_state_of_their_own_task_but_not_its_worker_or_result() {
    let namespaces = json!({"jobs": {"pattern": "work-queue", "queue": {"ownTasks": true, "keep": "1h"}}});
    let mut app = App::start(&namespaces, &["WRS_DATA_DIR=data"]);
    let [ada, bob] = ["ada", "bob"].map(|user| app.jwt(user, &json!({"wrs": {"send": ["jobs:*"]}})));
    app.request("POST", "/channels/jobs:1/messages", &ada, "", "task");
    let task = app.manage("POST", "/channels/jobs:1/leases?worker=secret", "")[0].take();
    let own = format!("/channels/jobs:1/tasks/{}?finished=true", task["cursor"].as_str().unwrap());
    for state in ["leased", "succeeded"] {
        let seen = body(&app.request("GET", &own, &ada, "", ""));
        assert!(seen["data"]["state"] == state && !seen.to_string().contains("secret"), "{seen}");
        assert_eq!(app.request("GET", &own, &bob, "", "").status, 404);
        app.manage("POST", &format!("/channels/jobs:1{}", of(&task, "ack")), r#"{"result":"secret"}"#);
    }
    assert_eq!(app.manage("GET", &own, "").to_string().matches("secret").count(), 2);
    assert_eq!(app.request("GET", "/channels/jobs:1/tasks?state=finished", &ada, "", "").status, 403);
}

#[test]
fn a_queue_is_stalled_while_tasks_wait_and_none_starts_or_succeeds() {
    let mut jobs = Jobs { app: start(&[]), path: "/channels/jobs:a".to_owned(), token: API_TOKEN.to_owned() };
    let five_seconds_after = |jobs: &mut Jobs, request: &str| {
        jobs.ok("POST", request, "{}");
        jobs.app.wait(5 * SECOND);
        jobs.ok("GET", "", "")["data"]["stalledFor"].as_u64().unwrap() / 1000
    };
    let task = jobs.start_task("hangs");
    let (extend, ack) = (&*of(&task, "extend"), &*of(&task, "ack"));
    let requests =
        [extend, "/messages", "/messages", extend, ack, "/leases", "/resume", "/pause", "/resume", "/messages"];
    assert_eq!(requests.map(|request| five_seconds_after(&mut jobs, request)), [0, 5, 10, 15, 5, 5, 10, 0, 5, 10]);
    let metrics = jobs.app.request("GET", "/metrics", API_TOKEN, "", "").body;
    let metrics = String::from_utf8_lossy(&metrics);
    let seconds = metrics.lines().find_map(|line| line.strip_prefix("wrs_queue_stalled_seconds{queue=\"jobs:a\"} "));
    assert!((6.0..=10.0).contains(&seconds.unwrap().parse::<f64>().unwrap()), "{seconds:?}");
    jobs.set_queue(json!({"rate": "1/1h"}));
    assert_eq!(five_seconds_after(&mut jobs, "/leases"), 0);
}

#[test]
fn a_queue_is_failing_while_attempts_fail_and_none_succeeds() {
    let mut jobs = Jobs { app: start(&[]), path: "/channels/jobs:a".to_owned(), token: API_TOKEN.to_owned() };
    let seconds = |jobs: &mut Jobs| jobs.ok("GET", "", "")["data"]["failingFor"].as_u64().unwrap() / 1000;
    let fail = |jobs: &mut Jobs| {
        let task = jobs.start_task("fails");
        jobs.app.wait(6 * SECOND);
        jobs.settle(&task, "nack?delay=1h");
        seconds(jobs)
    };
    assert_eq!([(); 3].map(|()| fail(&mut jobs)), [0, 6, 12]);
    jobs.app.wait(6 * SECOND);
    let metrics = jobs.app.request("GET", "/metrics", API_TOKEN, "", "").body;
    assert!(String::from_utf8_lossy(&metrics).contains("wrs_queue_failing_seconds{queue=\"jobs:a\"} 12"));
    let after = ["/pause", "/resume", "/tasks/all/cancel?state=delayed"].map(|request| {
        jobs.ok("POST", request, "");
        seconds(&mut jobs)
    });
    assert_eq!(after, [0, 12, 0]);
    let task = jobs.start_task("succeeds");
    jobs.settle(&task, "ack");
    assert_eq!(fail(&mut jobs), 0);
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_page_of_the_finished_tasks_of_a_group_examines_a_limited_number_of_records() {
    let mut jobs = Jobs::keeping();
    let path = jobs.add_with("group=ada", "oldest");
    jobs.ok("POST", &format!("{path}/cancel"), "");
    let target = format!("{}/messages", jobs.path);
    for _ in 0..17 {
        let response = jobs.app.request(
            "POST",
            &target,
            &jobs.token,
            "Content-Type: application/x-ndjson\r\n",
            &"1\n".repeat(1_000),
        );
        assert_eq!(response.status, 200);
    }
    assert_eq!(jobs.ok("POST", "/tasks/all/cancel?state=ready", "")["data"]["count"], 17_000);
    let first = jobs.ok("GET", "/tasks?state=finished&group=ada", "");
    assert_eq!(first["data"], json!([]));
    let last =
        jobs.ok("GET", &format!("/tasks?state=finished&group=ada&after={}", first["next"].as_str().unwrap()), "");
    assert_eq!(json!([last["data"][0]["data"], last["next"]]), json!(["oldest", null]));
}
