//! `acks`, pauses, limits, replacements, and what an operator sees of a queue.

use std::time::Duration;

use serde_json::{Value, json};

use super::app::{API_TOKEN, App, body};
use super::queues::{Jobs, of, start, texts};

const SECOND: Duration = Duration::from_secs(1);

impl Jobs {
    fn field(&mut self, name: &str) -> Value {
        self.ok("GET", "", "")["data"][name].take()
    }

    pub(crate) fn patch(&mut self, queue: Value) -> (u16, Value) {
        self.call_as(API_TOKEN, "PATCH", "", &json!({"queue": queue}).to_string())
    }

    /// Acknowledges one task after the other, and returns their data.
    pub(crate) fn work_off(&mut self) -> Vec<Value> {
        let mut done = Vec::new();
        while let Some(mut task) = self.lease("").pop() {
            self.settle(&task, "ack");
            done.push(task["data"].take());
        }
        done
    }
}

#[test]
fn acks_precede_the_lease_share_its_sync_and_never_wait() {
    let mut jobs = Jobs::new(json!({"concurrency": 1}));
    jobs.add_lines("group=g", 3);
    let first = jobs.lease("").remove(0);
    jobs.app.wait(2 * SECOND);
    let syncs = jobs.app.metric("wrs_storage_syncs_total");
    let acks = json!(["nonsense", first["lease"], "0a1B2c3D-1_1", first["lease"]]);
    let response = jobs.ok("POST", "/leases", &json!({"acks": acks, "limit": 5}).to_string());
    assert_eq!(texts(response["acks"].as_array().unwrap(), "type"), ["error", "ok", "error", "ok"]);
    assert_eq!((&response["acks"][0]["status"], &response["acks"][2]["code"]), (&json!(400), &json!("unknown-task")));
    assert_eq!((texts(response["data"].as_array().unwrap(), "group"), response.get("warnings")), (vec!["g"], None));
    jobs.app.wait(2 * SECOND);
    assert_eq!(jobs.app.metric("wrs_storage_syncs_total") - syncs, 1);

    let only_ack = jobs.ok("POST", "/leases?limit=0", &json!({"acks": [response["data"][0]["lease"]]}).to_string());
    assert_eq!((&only_ack["data"], jobs.counts()), (&json!([]), [1, 0, 0, 0]));
    let last = jobs.lease("").remove(0);
    assert_eq!(jobs.lease(&format!("wait=60s&acks={}", last["lease"].as_str().unwrap())).len(), 0);
    assert_eq!(jobs.field("totals"), json!({"added": 3, "succeeded": 3, "failed": 0, "dead": 0}));
    for invalid in [json!({"limit": 0}), json!({"acks": [1]}), json!({"acks": true}), json!({"acks": vec!["x"; 1001]})]
    {
        assert_eq!(jobs.call_as(&jobs.token.clone(), "POST", "/leases", &invalid.to_string()).0, 400, "{invalid}");
    }
}

#[test]
fn requests_with_acks_wait_for_room_in_the_shards_window() {
    let mut jobs = Jobs::new(json!({}));
    jobs.add_lines("", 100);
    let tasks = jobs.lease("limit=100");
    // Each request reserves room for a page of such tasks.
    jobs.add_with("delay=1h", &"x".repeat(10_000));
    jobs.app.node.holds_storage = true;
    let path = format!("{}/leases?limit=1000", jobs.path);
    let send =
        |task: &Value| jobs.app.send("POST", &path, &jobs.token, "", &json!({"acks": [task["lease"]]}).to_string());
    let requests: Vec<_> = tasks.iter().map(send).collect();
    jobs.app.node.holds_storage = false;
    jobs.app.wait(2 * SECOND);
    for conn in requests {
        assert_eq!(body(&jobs.app.node.response(conn).unwrap())["acks"], json!([{"type": "ok"}]));
    }
}

#[test]
fn a_pause_holds_back_every_kind_of_worker_until_a_resume() {
    let mut jobs = Jobs::new(json!({}));
    jobs.add(&["running"]);
    let running = jobs.lease("").remove(0);
    jobs.ok("POST", "/pause", "");
    jobs.ok("POST", "/pause", "");
    let (waiting, mut socket) = (jobs.wait_for_task(), jobs.socket(""));
    jobs.hook(json!({"concurrency": 1}));
    jobs.add(&["a", "b", "c"]);
    jobs.settle(&running, "extend");
    jobs.settle(&running, "ack");
    assert_eq!(jobs.patch(json!({"attempts": 3})).1["data"]["paused"], true);
    jobs.app.wait(2 * SECOND);
    assert_eq!((jobs.counts(), jobs.field("waitingWorkers")), ([3, 0, 0, 0], json!(3)));
    assert_eq!(jobs.error("POST", "/resume?user=a"), "400 malformed");
    jobs.ok("POST", "/resume", "");
    jobs.app.wait(SECOND);
    assert_eq!(
        [jobs.leased_by(waiting).unwrap().len(), jobs.app.frames(&mut socket).len(), jobs.app.node.calls.len()],
        [1; 3]
    );
    assert_eq!((jobs.field("paused"), jobs.field("waitingWorkers")), (json!(false), json!(0)));
}

#[test]
fn a_pause_creates_its_queue_and_keeps_it_from_eviction() {
    let mut app = App::start(&json!({"jobs": {"pattern": "work-queue", "maxChannels": 1}}), &["WRS_DATA_DIR=data"]);
    app.manage("POST", "/channels/jobs:paused/pause", "");
    app.manage("PATCH", "/channels/jobs:paused", r#"{"queue":{"attempts":2}}"#);
    app.node.run_for(120 * SECOND);
    assert_ne!(app.request("POST", "/channels/jobs:other/messages", API_TOKEN, "", "x").status, 200);
    app.wait(5 * SECOND);
    assert_eq!(app.metric(r#"wrs_queue_paused{queue="jobs:paused"}"#), 1);
    app.manage("POST", "/channels/jobs:paused/messages", "x");
    assert_eq!(app.manage("POST", "/channels/jobs:paused/leases", ""), json!([]));
}

#[test]
fn a_patch_changes_the_limits_and_wakes_the_workers() {
    let mut jobs = Jobs::new(json!({"concurrency": 2, "groupLimit": 3}));
    jobs.add_lines("", 9);
    assert_eq!(jobs.lease("limit=9").len(), 2);
    let waiting = [(); 3].map(|()| jobs.wait_for_task());
    for (queue, leased) in
        [(json!({"concurrency": 1}), 2), (json!({"concurrency": -1, "rate": "1/h"}), 3), (json!({"rate": false}), 5)]
    {
        assert_eq!(jobs.patch(queue).0, 200);
        jobs.app.wait(SECOND);
        assert_eq!(jobs.counts()[2], leased);
    }
    assert!(waiting.iter().all(|conn| jobs.leased_by(*conn).unwrap()[0]["attempt"] == 1));
    let shown = jobs.patch(json!({"concurrency": 7, "rate": "10 / s"})).1["data"]["queue"].take();
    assert_eq!(json!([shown["concurrency"], shown["rate"], shown["groupLimit"]]), json!([7, "10/1s", 3]));
    for (field, value) in [("concurrency", json!(0)), ("rate", json!(10)), ("rate", json!("fast"))] {
        let (status, problem) = jobs.patch(json!({field: value}));
        let detail = problem["detail"].as_str().unwrap();
        assert!(status == 400 && detail.contains(field) && detail.contains("such as"), "{problem}");
    }
}

#[test]
fn only_the_last_unleased_replacement_with_the_same_name_is_replaced() {
    let mut jobs = Jobs::new(json!({}));
    let edit = "group=g&replace=true";
    let replaced = jobs.add_with(&format!("{edit}&delay=1h"), "1");
    jobs.add_with(edit, "2");
    let running = jobs.lease("").remove(0);
    assert_eq!((&running["data"], jobs.error("GET", &replaced).as_str()), (&json!("2"), "404 no-task"));
    for (query, task) in [(edit, "3"), (edit, "4"), ("group=g", "invoice"), (edit, "5")] {
        jobs.add_with(query, task);
    }
    let (id, mut socket) = (jobs.field("id"), jobs.app.socket("/connect", ""));
    let message =
        |data| json!({"data": data, "key": data, "name": "n", "group": "g", "replace": true, "token": jobs.token});
    let (mut first, mut second) = (message("6"), message("7"));
    first["channels"] = json!([id]);
    second.as_object_mut().unwrap().extend(
        [("op", json!("publish")), ("channel", id), ("id", json!(1))].map(|(name, value)| (name.into(), value)),
    );
    let batch = json!({"messages": [first]}).to_string();
    let mut receipt = jobs.app.manage("POST", "/messages", &batch);
    receipt[0]["repeated"] = json!(true);
    jobs.app.call(&mut socket, &second);
    jobs.app.wait(SECOND);
    assert_eq!(jobs.app.manage("POST", "/messages", &batch), receipt, "a retry replaces nothing");
    jobs.settle(&running, "ack");
    assert_eq!(jobs.work_off(), ["4", "invoice", "5", "7"]);
    assert_eq!(jobs.error("POST", "/messages?replace=true"), "400 malformed");
}

#[test]
fn a_full_queue_accepts_a_replacement_that_is_not_larger() {
    let mut jobs = Jobs::new(json!({"size": 2, "bytes": 5}));
    jobs.add(&["abc"]);
    jobs.add_lines("group=g&replace=true", 50);
    jobs.add_with("group=g&replace=true", "12");
    jobs.add_with("group=g&replace=true", "34");
    assert_eq!(jobs.error("POST", "/messages?group=g&replace=true"), "503 queue-full");
    assert_eq!(jobs.work_off(), ["abc", "34"]);
}

#[test]
fn a_failed_task_has_its_time_and_its_stack_while_there_is_room() {
    let mut jobs = Jobs::new(json!({"bytes": 10_000, "backoff": "1m", "lease": "1s", "attempts": 2}));
    let paths = [(); 2].map(|()| jobs.add_with("", "x"));
    let now = jobs.app.node.seconds();
    for task in jobs.lease("limit=2") {
        jobs.ok("POST", &of(&task, "nack"), &json!({"error": "boom", "stack": "€".repeat(2_000)}).to_string());
    }
    let [first, second] = paths.each_ref().map(|path| jobs.ok("GET", path, "")["data"].take());
    assert_eq!((first["stack"].as_str().unwrap().len(), first["failedAt"].as_u64().unwrap() / 1_000), (4_095, now));
    assert_eq!((&second["error"], second.get("stack")), (&json!("boom"), None));

    let run = format!("{}/run", paths[0]);
    jobs.ok("POST", &run, "");
    assert_eq!((jobs.lease("limit=2").len(), jobs.error("POST", &run).as_str()), (1, "409 not-waiting"));
    jobs.app.wait(2 * SECOND);
    let letter = jobs.dead().remove(0);
    assert_eq!((letter.get("failedAt"), &letter["stack"]), (Some(&Value::Null), &first["stack"]));
    assert_eq!(jobs.field("totals"), json!({"added": 2, "succeeded": 0, "failed": 3, "dead": 1}));
    jobs.ok("POST", "/dead/all/discard", "");
    assert_eq!((jobs.field("stored")["bytes"].as_u64(), jobs.error("POST", &run).as_str()), (Some(5), "404 no-task"));
}

#[test]
fn a_task_that_is_run_now_keeps_its_place_in_its_group() {
    let mut jobs = Jobs::new(json!({}));
    let paths = [("group=g", "a"), ("group=g", "b"), ("", "c")]
        .map(|(group, task)| jobs.add_with(&format!("delay=1h&{group}"), task));
    for (path, ready) in paths.iter().rev().zip([&["c"][..], &[], &["a", "b"]]) {
        jobs.ok("POST", &format!("{path}/run"), "");
        assert_eq!(jobs.work_off(), ready);
    }
}

#[test]
fn users_and_scoped_tokens_control_nothing_and_see_no_stack() {
    let allow = json!([{"channels": "jobs:*", "may": ["send", "receive"]}]);
    let namespaces = json!({"jobs": {"pattern": "work-queue", "queue": {"ownTasks": true}, "allow": allow}});
    let app =
        App::start(&namespaces, &["WRS_DATA_DIR=data", r#"WRS_SCHEDULES={"n":{"queue":"jobs:a","cron":"@yearly"}}"#]);
    // The id is that user's group, and no schedule has it.
    let user = app.jwt("schedule:other", &json!({}));
    let mut jobs = Jobs { app, path: "/channels/jobs:a".to_owned(), token: user.clone() };
    let (path, mut worker) = (jobs.add_with("group=schedule:other", "x"), jobs.socket(""));
    jobs.app.wait(SECOND);
    let task = jobs.app.frames(&mut worker).remove(0);
    jobs.app.call(&mut worker, &json!({"nack": task["lease"], "error": "e", "stack": "s", "delay": "1h"}));
    jobs.app.wait(SECOND);
    let own = jobs.ok("GET", &path, "")["data"].take();
    assert_eq!((own.get("error"), own.get("stack"), own["failedAt"].is_u64()), (None, None, true));
    jobs.token = API_TOKEN.to_owned();
    assert_eq!(jobs.ok("GET", &path, "")["data"]["stack"], "s");
    let scoped = jobs.scoped("send");
    for rest in
        ["/pause", "/resume", &format!("{path}/run"), "/messages?group=g&replace=true", "/messages?group=schedule:n"]
    {
        assert_eq!(
            [&*user, &scoped, API_TOKEN].map(|token| jobs.call_as(token, "POST", rest, "{}").0),
            [403, 403, 200],
            "{rest}"
        );
    }
    let batch = json!({"messages": [{"channels": ["jobs:a"], "data": "x", "group": "g", "replace": true}]});
    assert_eq!(body(&jobs.app.request("POST", "/messages", &user, "", &batch.to_string()))["data"][0]["status"], 403);
    let mut socket = jobs.app.socket("/connect", &user);
    let publish = json!({"op": "publish", "id": 1, "channel": "jobs:a", "data": "x", "group": "g", "replace": true});
    assert_eq!(jobs.app.call(&mut socket, &publish).last().unwrap()["code"], "forbidden");
    assert_eq!(jobs.app.request("GET", "/schedules", &user, "", "").status, 401);
}

#[test]
fn access_rules_cover_the_operations_that_have_the_same_effect() {
    let requests = [
        "/leases?acks=0a1B2c3D-1_1",
        "/messages?group=g&replace=true",
        "/pause?",
        "/resume?",
        "/tasks/0a1B2c3D-1/run?",
    ];
    for (rule, covered) in [("ack", 0..1), ("cancel", 1..2), ("discard", 1..2), ("retry", 2..5)] {
        let mut jobs = Jobs::on(start(&[&format!("WRS_AUTH_RESOURCES=POST:/channels/.*/{rule}")]), json!({}));
        let token = jobs.token.clone();
        for (index, rest) in requests.iter().enumerate() {
            assert_eq!(jobs.call_as(&token, "POST", rest, "x").0 == 401, covered.contains(&index), "{rule}: {rest}");
            assert_ne!(jobs.call_as(&token, "POST", &format!("{rest}&auth={API_TOKEN}"), "x").0, 401, "{rule}: {rest}");
        }
    }
}

#[test]
fn every_kind_of_lease_says_whether_the_last_one_was_lost() {
    let mut jobs = Jobs::new(json!({"lease": "2s", "attempts": 9, "backoff": 0}));
    jobs.add(&["x"]);
    assert_eq!(jobs.lease("")[0].get("leaseLost"), None);
    jobs.app.wait(3 * SECOND);
    let task = jobs.lease("").remove(0);
    assert_eq!(task["leaseLost"], true);
    jobs.settle(&task, "release");
    let task = jobs.ok("POST", "/leases", r#"{"acks":["0a1B2c3D-1_1"]}"#)["data"][0].take();
    assert_eq!(task["leaseLost"], true);
    jobs.settle(&task, "nack");

    let mut worker = jobs.socket("");
    jobs.app.wait(SECOND);
    assert_eq!(jobs.app.frames(&mut worker)[0].get("leaseLost"), None);
    jobs.app.node.disconnect(worker.conn);
    let mut worker = jobs.socket("");
    jobs.app.wait(SECOND);
    let task = jobs.app.frames(&mut worker).remove(0);
    assert_eq!(json!([task["attempt"], task["leaseLost"]]), json!([4, true]));
}

#[test]
#[ignore = "long: scripts/test-long"]
fn stacks_leave_room_for_the_tasks_of_other_queues() {
    let limited = [(json!({"maxStorage": "256KiB"}), "WRS_MAX_STORAGE=1GiB"), (json!({}), "WRS_MAX_STORAGE=1MiB")];
    for (mut namespace, setting) in limited {
        namespace["pattern"] = "work-queue".into();
        let app = App::start(&json!({"jobs": namespace}), &["WRS_DATA_DIR=data", setting]);
        let mut jobs = Jobs { app, path: "/channels/jobs:failing".to_owned(), token: API_TOKEN.to_owned() };
        jobs.add_lines("", 300);
        let nack = json!({"dead": true, "error": "no database", "stack": "x".repeat(4_000)}).to_string();
        for task in jobs.lease("limit=300") {
            jobs.ok("POST", &of(&task, "nack"), &nack);
        }
        let dead = jobs.ok("GET", "/tasks?state=dead&limit=300", "")["data"].take();
        assert!(dead[0]["stack"].is_string() && dead[0]["error"] == "no database", "{setting}");
        jobs.app.manage("POST", "/channels/jobs:other/messages", &"x".repeat(50_000));
    }
}
