//! Work queues: leases, dead letters, workers on WebSockets, and what other transports do on a queue.

use std::time::Duration;

use serde_json::{Value, json};
use wrs_tests::kit::node::Conn;

use super::app::{API_TOKEN, App, Socket, body};

const SECOND: Duration = Duration::from_secs(1);

/// A node with one queue.
pub(crate) struct Jobs {
    pub app: App,
    pub path: String,
    pub token: String,
}

pub(crate) fn start(settings: &[&str]) -> App {
    let namespaces = json!({"jobs": {"pattern": "work-queue"}, "room": {"pattern": "pub-sub"}});
    App::start(&namespaces, &[&["WRS_DATA_DIR=data", "WRS_PING_INTERVAL=1h", "WRS_HOOKS=true"], settings].concat())
}

pub(crate) fn create(app: &mut App, settings: &Value) -> (String, String) {
    let created = body(&app.request("POST", "/channels", API_TOKEN, "", &settings.to_string()));
    let id = created["data"]["id"].as_str().unwrap_or_else(|| panic!("{created}"));
    (format!("/channels/{id}"), created["token"].as_str().unwrap().to_owned())
}

pub(crate) fn texts<'v>(items: &'v [Value], field: &str) -> Vec<&'v str> {
    items.iter().map(|item| item[field].as_str().unwrap_or_else(|| panic!("no {field} in {item}"))).collect()
}

impl Jobs {
    pub(crate) fn new(queue: Value) -> Jobs {
        Jobs::on(start(&[]), queue)
    }

    pub(crate) fn on(mut app: App, queue: Value) -> Jobs {
        let (path, token) = create(&mut app, &json!({"pattern": "work-queue", "queue": queue}));
        Jobs { app, path, token }
    }

    pub(crate) fn call_as(&mut self, token: &str, method: &str, rest: &str, text: &str) -> (u16, Value) {
        let response = self.app.request(method, &format!("{}{rest}", self.path), token, "", text);
        (response.status, body(&response))
    }

    #[track_caller]
    pub(crate) fn ok(&mut self, method: &str, rest: &str, text: &str) -> Value {
        let (status, response) = self.call_as(&self.token.clone(), method, rest, text);
        assert_eq!(status, 200, "{method} {rest}: {response}");
        response
    }

    /// The status and the code of a request that fails.
    pub(crate) fn error(&mut self, method: &str, rest: &str) -> String {
        let (status, problem) = self.call_as(&self.token.clone(), method, rest, "task");
        format!("{status} {}", problem["code"].as_str().unwrap_or_default()).trim().to_owned()
    }

    pub(crate) fn add(&mut self, tasks: &[&str]) {
        for task in tasks {
            self.ok("POST", "/messages", task);
        }
    }

    pub(crate) fn lease(&mut self, query: &str) -> Vec<Value> {
        self.ok("POST", &format!("/leases?{query}"), "")["data"].as_array().unwrap().clone()
    }

    #[track_caller]
    pub(crate) fn settle(&mut self, task: &Value, action: &str) {
        self.ok("POST", &of(task, action), "");
    }

    /// Starts a request that waits for a task.
    pub(crate) fn wait_for_task(&mut self) -> Conn {
        self.app.send("POST", &format!("{}/leases?wait=30s", self.path), &self.token, "", "")
    }

    pub(crate) fn leased_by(&self, conn: Conn) -> Option<Vec<Value>> {
        self.app.node.response(conn).map(|response| body(&response)["data"].as_array().unwrap().clone())
    }

    /// `ready`, `delayed`, `leased` and `dead`.
    pub(crate) fn counts(&mut self) -> [u64; 4] {
        let channel = self.ok("GET", "", "");
        ["ready", "delayed", "leased", "dead"].map(|state| channel["data"][state].as_u64().unwrap())
    }

    pub(crate) fn dead(&mut self) -> Vec<Value> {
        self.ok("GET", "/dead", "")["data"].as_array().unwrap().clone()
    }

    pub(crate) fn scoped(&mut self, permission: &str) -> String {
        let (_, created) =
            self.call_as(&self.token.clone(), "POST", "/tokens", &json!({"may": [permission]}).to_string());
        created["token"].as_str().unwrap().to_owned()
    }

    pub(crate) fn socket(&mut self, query: &str) -> Socket {
        let socket = self.app.socket(&format!("{}/connect?{query}", self.path), &self.token);
        assert_eq!(self.app.node.response(socket.conn).unwrap().status, 101);
        socket
    }
}

pub(crate) fn of(task: &Value, action: &str) -> String {
    format!("/leases/{}/{action}", task["lease"].as_str().unwrap())
}

#[test]
fn a_task_is_leased_in_order_and_deleted_by_its_ack() {
    let mut jobs = Jobs::new(json!({}));
    assert_eq!((jobs.counts(), jobs.lease("")), ([0; 4], vec![]));
    let receipt = jobs.ok("POST", "/messages", "first");
    let headers = "Content-Type: application/octet-stream\r\nWRS-Name: resize\r\nIdempotency-Key: k\r\n";
    for _ in 0..2 {
        jobs.app.request("POST", &format!("{}/messages", jobs.path), &jobs.token, headers, "\0\u{1}");
    }
    jobs.add(&["third"]);
    let tasks = jobs.lease("limit=2");
    let (lease, time) = (&tasks[0]["lease"], jobs.app.node.seconds() * 1000);
    let cursor = &receipt["data"]["cursor"];
    assert_eq!(
        tasks[0],
        json!({"cursor": cursor, "lease": lease, "attempt": 1, "time": time, "type": "text", "data": "first"})
    );
    assert_eq!(["type", "data", "name"].map(|field| texts(&tasks[1..], field)[0]), ["binary", "AAE=", "resize"]);
    assert_eq!(jobs.counts(), [1, 0, 2, 0]);
    for task in [&tasks[0], &tasks[0], &tasks[1]] {
        jobs.settle(task, "ack");
    }
    jobs.app.wait(40 * SECOND);
    assert_eq!(texts(&jobs.lease("limit=1000"), "data"), ["third"]);
}

#[test]
fn a_request_waits_for_a_task_and_a_task_for_its_delay() {
    let mut jobs = Jobs::new(json!({}));
    let (gone, first, second) = (jobs.wait_for_task(), jobs.wait_for_task(), jobs.wait_for_task());
    jobs.app.node.disconnect(gone);
    jobs.ok("POST", "/messages?delay=10s", "later");
    jobs.app.wait(9 * SECOND);
    assert_eq!((jobs.leased_by(first), jobs.counts()), (None, [0, 1, 0, 0]));
    jobs.app.wait(2 * SECOND);
    let tasks = jobs.leased_by(first).unwrap();
    assert_eq!((&tasks[0]["data"], &tasks[0]["attempt"], jobs.leased_by(second)), (&json!("later"), &json!(1), None));
    jobs.app.wait(20 * SECOND);
    assert_eq!(jobs.leased_by(second), Some(vec![]));
}

#[test]
fn a_delay_survives_the_rate_limit() {
    let mut jobs = Jobs::on(start(&["WRS_MAX_MESSAGE_RATE=1"]), json!({}));
    let request = format!(
        "POST {}/messages?delay=1h&token={} HTTP/1.1\r\nHost: a\r\nContent-Length: 1\r\n\r\nx",
        jobs.path, jobs.token
    );
    let conn = jobs.app.node.open([192, 0, 2, 1].into(), false);
    jobs.app.node.write(conn, request.repeat(4).as_bytes());
    assert!(jobs.counts()[1] < 4);
    jobs.app.wait(5 * SECOND);
    assert_eq!(jobs.counts(), [0, 4, 0, 0]);
}

#[test]
fn a_lease_expires_unless_it_is_extended_and_a_late_ack_still_counts() {
    let mut jobs = Jobs::new(json!({"lease": "2s", "backoff": 0}));
    jobs.add(&["slow"]);
    let first = jobs.lease("for=5s").remove(0);
    jobs.app.wait(4 * SECOND);
    jobs.settle(&first, "extend?for=10s");
    jobs.app.wait(9 * SECOND);
    jobs.settle(&first, "extend");
    assert_eq!(jobs.counts(), [0, 0, 1, 0]);
    jobs.app.wait(3 * SECOND);
    let second = jobs.lease("").remove(0);
    assert_eq!((&second["cursor"], &second["attempt"]), (&first["cursor"], &json!(2)));
    assert_ne!(second["lease"], first["lease"]);
    for action in ["extend", "nack"] {
        assert_eq!(jobs.error("POST", &of(&first, action)), "409 lease-lost");
    }
    jobs.settle(&first, "ack");
    assert_eq!(jobs.counts(), [0; 4]);
}

#[test]
fn failed_tasks_become_dead_letters_that_can_be_retried_or_discarded() {
    let mut jobs = Jobs::new(json!({"attempts": 2, "backoff": "10m", "lease": "1s"}));
    jobs.add(&["a", "b", "c"]);
    let tasks = jobs.lease("limit=3");
    jobs.settle(&tasks[0], "nack?delay=2s");
    jobs.settle(&tasks[1], "nack?dead=true");
    jobs.settle(&tasks[2], "nack");
    assert_eq!(jobs.counts(), [0, 2, 0, 1]);
    assert_eq!(texts(&jobs.lease("wait=3s&limit=3"), "data"), ["a"]);
    jobs.app.wait(2 * SECOND);
    let dead = jobs.dead();
    assert_eq!((texts(&dead, "data"), texts(&dead, "reason")), (vec!["a", "b"], vec!["expired", "nack"]));
    assert_eq!(dead[0]["attempts"], 2);

    let [a, b, c] = [0, 1, 2].map(|index| tasks[index]["cursor"].as_str().unwrap());
    assert_eq!(jobs.ok("GET", "/dead?limit=1", "")["next"], a);
    let last = jobs.ok("GET", &format!("/dead?limit=1&after={a}"), "");
    assert_eq!((&last["data"][0]["cursor"], &last["next"]), (&json!(b), &Value::Null));
    assert_eq!(jobs.error("POST", &format!("/dead/{c}/discard")), "404 not-dead");
    assert_eq!(jobs.ok("POST", &format!("/dead/{b}/retry"), "")["data"], json!({"count": 1}));
    assert_eq!(jobs.ok("POST", "/dead/all/discard", "")["data"], json!({"count": 1}));
    assert_eq!(jobs.ok("POST", "/dead/all/retry", "")["data"], json!({"count": 0}));
    let retried = jobs.lease("limit=3");
    assert_eq!((texts(&retried, "data"), &retried[0]["attempt"]), (vec!["b"], &json!(1)));
}

#[test]
fn invalid_requests_are_refused_and_change_nothing() {
    let mut jobs = Jobs::new(json!({"size": 2, "bytes": 100}));
    jobs.add(&["one", "two"]);
    let task = jobs.lease("").remove(0);
    let parameters = ["limit=0", "limit=1001", "limit=x", "wait=61s", "wait=-1", "for=999ms", "for=13h"];
    let mut targets = parameters.map(|query| format!("/leases?{query}")).to_vec();
    targets.extend(["nack?delay=367d", "nack?dead=maybe", "extend?for=0"].map(|action| of(&task, action)));
    targets
        .extend(["/messages?delay=367d", "/messages?delay=soon", "/leases/x/ack", "/dead/x/retry"].map(String::from));
    for target in targets {
        assert_eq!(jobs.error("POST", &target), "400", "{target}");
    }
    for (method, target, wanted) in [
        ("GET", "/dead?after=x", "400"),
        ("GET", "/leases", "405"),
        ("DELETE", "/dead/all/discard", "405"),
        ("POST", "/leases/x/finish", "404"),
        ("POST", "/messages", "503 queue-full"),
        ("GET", "/messages?wait=1s", "409 work-queue"),
        ("GET", "/events", "409 work-queue"),
        ("GET", "/stream", "409 work-queue"),
        ("POST", "/requests", "409 work-queue"),
    ] {
        assert_eq!(jobs.error(method, target), wanted, "{method} {target}");
    }
    let (status, problem) = jobs.call_as(&jobs.token.clone(), "POST", "/messages", &"x".repeat(101));
    assert_eq!((status, &problem["code"]), (413, &json!("task-too-large")));
    assert!(problem["detail"].as_str().unwrap().contains("the limit is 100 bytes"), "{problem}");
    for query in ["prefetch=0", "prefetch=1001", "confirm=maybe"] {
        let socket = jobs.app.socket(&format!("{}/connect?{query}", jobs.path), &jobs.token);
        assert_eq!(jobs.app.node.response(socket.conn).unwrap().status, 400, "{query}");
    }
    assert_eq!(jobs.counts(), [1, 0, 1, 0]);

    (jobs.path, jobs.token) = create(&mut jobs.app, &json!({"pattern": "work-queue"}));
    jobs.add(&["other"]);
    assert_eq!(jobs.error("POST", &of(&task, "ack")), "400 unknown-task");
    assert_eq!(jobs.counts(), [1, 0, 0, 0]);
    (jobs.path, jobs.token) = create(&mut jobs.app, &json!({"pattern": "pub-sub", "history": true}));
    for (method, target) in [("POST", "/leases"), ("POST", &of(&task, "ack")), ("GET", "/dead")] {
        assert_eq!(jobs.error(method, target), "409 needs-queue");
    }
}

#[test]
fn options_in_the_body_are_applied() {
    let mut jobs = Jobs::new(json!({"lease": "2s", "backoff": 0}));
    jobs.add(&["a", "b", "c", "d", "e"]);
    let leased = jobs.ok("POST", "/leases", r#"{"limit":5,"for":"5s"}"#);
    let tasks = leased["data"].as_array().unwrap();
    for (action, text) in
        [("nack", r#"{"dead":1.5}"#), ("nack", "{\"dead\""), ("nack?delay=1s", "delay=2s"), ("extend", "for=0")]
    {
        let (status, problem) = jobs.call_as(&jobs.token.clone(), "POST", &of(&tasks[0], action), text);
        assert_eq!(status, 400, "{action} {text}: {problem}");
    }
    jobs.app.wait(3 * SECOND);
    assert_eq!(jobs.counts(), [0, 0, 5, 0]);
    let requests = [
        ("nack", r#"{"dead":true}"#),
        ("nack", "delay=10m"),
        ("nack?delay=60s", r#"{"delay":"1m"}"#),
        ("extend", r#"{"for":"1h"}"#),
    ];
    for (task, (action, text)) in tasks.iter().zip(requests) {
        assert_eq!(jobs.ok("POST", &of(task, action), text).get("warnings"), None, "{action} {text}");
    }
    jobs.app.wait(4 * SECOND);
    assert_eq!(jobs.counts(), [1, 2, 1, 1]);
}

#[test]
fn an_option_that_does_not_apply_is_refused() {
    let mut jobs = Jobs::new(json!({}));
    jobs.add(&["a"]);
    let task = jobs.lease("").remove(0);
    for (target, text, advice) in [
        (of(&task, "extend?delay=1m"), "", "Did you mean \"for\"?"),
        (of(&task, "extend"), r#"{"dead":true}"#, "only to a nack"),
        (of(&task, "nack"), r#"{"for":"1m"}"#, "Did you mean \"delay\"?"),
        (of(&task, "ack?dead=true"), "", "only to a nack"),
        (of(&task, "extend"), r#"{"lease":"1m"}"#, "Did you mean \"for\"?"),
        ("/leases?delay=1s".to_owned(), "", "only to a nack"),
        ("/messages?delay=30".to_owned(), "a", "\"30s\""),
    ] {
        let problem = body(&jobs.app.request("POST", &format!("{}{target}", jobs.path), &jobs.token, "", text));
        assert!(
            problem["status"] == 400 && problem["detail"].as_str().unwrap().contains(advice),
            "{target}: {problem}"
        );
    }
    assert_eq!(jobs.counts(), [0, 0, 1, 0]);
    jobs.ok("POST", &of(&task, "extend?foo=bar"), &task.to_string());
}

#[test]
fn a_bare_number_is_not_a_delay() {
    let mut jobs = Jobs::new(json!({}));
    jobs.add(&["a"]);
    let (task, due) = (jobs.lease("").remove(0), jobs.app.node.seconds() + 61);
    let (path, channel) = (jobs.path.clone(), jobs.path.trim_start_matches("/channels/").to_owned());
    let batch = |delay: Value| json!({"messages": [{"channels": [channel], "data": "b", "delay": delay}]}).to_string();
    for (target, text) in [
        (format!("{path}/messages?delay={due}"), "b".to_owned()),
        (format!("{path}/messages?delay={due}000"), "b".to_owned()),
        (format!("{path}{}?delay={due}.5", of(&task, "nack")), String::new()),
        (format!("{path}{}", of(&task, "nack")), json!({"delay": due}).to_string()),
        (format!("/messages?delay={due}"), batch(Value::Null)),
        ("/messages".to_owned(), batch(due.into())),
    ] {
        let problem = body(&jobs.app.request("POST", &target, &jobs.token, "", &text));
        assert!(problem["status"] == 400 && problem.to_string().contains("with a unit"), "{target}: {problem}");
    }
    let mut socket = jobs.app.socket("/connect", API_TOKEN);
    let frames = jobs.app.call(&mut socket, &json!({"op": "publish", "channel": channel, "data": "b", "delay": due}));
    assert_eq!(frames[1]["status"], 400);
    assert_eq!(jobs.counts(), [0, 0, 1, 0]);
    for delay in [format!("{due}ms"), "P21D".to_owned()] {
        assert_eq!(jobs.ok("POST", &format!("/messages?delay={delay}"), "b").get("warnings"), None);
    }
    assert_eq!(jobs.counts(), [0, 2, 1, 0]);
    let mut worker = jobs.socket("");
    jobs.app.call(&mut worker, &json!({"nack": task["lease"], "delay": due}));
    assert_eq!(jobs.app.close_code(&worker), Some(4400));
}

#[test]
fn the_delay_in_the_query_of_a_batch_is_the_default_of_its_messages() {
    let mut jobs = Jobs { app: start(&[]), path: "/channels/jobs:mail".to_owned(), token: API_TOKEN.to_owned() };
    let messages = json!({"messages": [
        {"channels": ["jobs:mail"], "data": "later"},
        {"channels": ["jobs:mail"], "data": "now", "delay": 0},
    ]});
    let response = body(&jobs.app.request("POST", "/messages?delay=1h&name=a", API_TOKEN, "", &messages.to_string()));
    assert!(response["detail"].as_str().unwrap().contains("a field of each message"), "{response}");
    jobs.app.manage("POST", "/messages?delay=1h", &messages.to_string());
    assert_eq!(jobs.counts(), [1, 1, 0, 0]);
    assert_eq!(texts(&jobs.lease("limit=2"), "data"), ["now"]);
}

#[test]
fn no_message_of_a_pipeline_overtakes_one_that_failed_temporarily() {
    let mut jobs = Jobs::new(json!({"size": 1}));
    let channel = jobs.path.trim_start_matches("/channels/").to_owned();
    let mut socket = jobs.app.socket("/connect", API_TOKEN);
    jobs.app.frames(&mut socket);
    let mut publish = |jobs: &mut Jobs, pipeline: u32, data: &[&str]| -> Vec<String> {
        // The store gets nothing before all of them have arrived.
        jobs.app.node.holds_messages = true;
        for data in data {
            let operation = json!({"op": "publish", "id": data, "channel": channel, "data": data, "pipeline": pipeline, "token": jobs.token});
            jobs.app.node.write_text(socket.conn, &operation.to_string());
        }
        jobs.app.node.holds_messages = false;
        jobs.app.wait(SECOND);
        jobs.app.frames(&mut socket).iter().map(|frame| frame["code"].as_str().unwrap_or("ok").to_owned()).collect()
    };
    assert_eq!(publish(&mut jobs, 1, &["a", "b", "c"]), ["ok", "queue-full", "pipeline-failed"]);
    let task = jobs.lease("").remove(0);
    jobs.settle(&task, "ack");
    assert_eq!(publish(&mut jobs, 1, &["d"]), ["pipeline-failed"], "there is room again, but it is not its turn");
    assert_eq!(publish(&mut jobs, 0, &["b"]), ["malformed"]);
    assert_eq!(publish(&mut jobs, 2, &["b"]), ["ok"]);
    assert_eq!(texts(&jobs.lease("limit=9"), "data"), ["b"]);
}

#[test]
fn each_route_needs_its_permission() {
    let mut jobs = Jobs::new(json!({}));
    let (producer, worker) = (jobs.scoped("send"), jobs.scoped("receive"));
    assert_eq!([&worker, &producer].map(|token| jobs.call_as(token, "POST", "/messages", "task").0), [403, 200]);
    let task = jobs.call_as(&worker, "POST", "/leases", "").1["data"][0].take();
    for target in ["/leases".to_owned(), of(&task, "extend"), of(&task, "nack"), of(&task, "ack")] {
        let statuses = ["", "wrong", &producer, &worker].map(|token| jobs.call_as(token, "POST", &target, "").0);
        assert_eq!(statuses, [401, 401, 403, 200], "{target}");
    }
    for (method, target) in [("GET", "/dead"), ("POST", "/dead/all/retry"), ("POST", "/dead/all/discard")] {
        let tokens = ["", &producer, &worker, &jobs.token.clone()];
        assert_eq!(tokens.map(|token| jobs.call_as(token, method, target, "").0), [401, 403, 403, 200], "{target}");
    }
    let idle = jobs.app.socket(&format!("{}/connect?pull=false", jobs.path), &worker);
    assert_eq!(jobs.app.node.response(idle.conn).unwrap().status, 403);
}

#[test]
fn a_worker_holds_at_most_prefetch_tasks_even_after_their_leases_expire() {
    let mut jobs = Jobs::new(json!({"lease": "2s", "backoff": "10m"}));
    jobs.add(&["a", "b", "c", "d", "e"]);
    let mut worker = jobs.socket("prefetch=2");
    let held = jobs.app.frames(&mut worker);
    assert_eq!(texts(&held, "data"), ["a", "b"]);
    assert_eq!(jobs.ok("GET", "", "")["data"]["clients"], 1);
    assert_eq!(jobs.app.call(&mut worker, &json!({"extend": held[1]["lease"], "for": "1m"})), [""; 0]);
    jobs.app.wait(5 * SECOND);
    assert_eq!((jobs.app.frames(&mut worker), jobs.counts()), (vec![], [3, 1, 1, 0]));
    // Without `confirm`, a refused command gets no response. It frees its slot, but only once.
    for wanted in [&["c"][..], &[]] {
        assert_eq!(texts(&jobs.app.call(&mut worker, &json!({"nack": held[0]["lease"]})), "data"), wanted);
    }
    assert_eq!(texts(&jobs.app.call(&mut worker, &json!({"ack": held[1]["lease"]})), "data"), ["d"]);
    assert_eq!(jobs.counts(), [1, 1, 2, 0]);
}

#[test]
fn workers_and_waiting_requests_take_turns() {
    let mut jobs = Jobs::new(json!({}));
    let (mut first, request, mut second) = (jobs.socket("prefetch=9"), jobs.wait_for_task(), jobs.socket("prefetch=9"));
    jobs.add(&["a", "b", "c", "d", "e"]);
    assert_eq!(texts(&jobs.app.frames(&mut first), "data"), ["a", "d"]);
    assert_eq!(texts(&jobs.leased_by(request).unwrap(), "data"), ["b"]);
    assert_eq!(texts(&jobs.app.frames(&mut second), "data"), ["c", "e"]);
}

#[test]
fn with_confirm_each_command_gets_its_result_in_order() {
    let mut jobs = Jobs::new(json!({}));
    jobs.add(&["a", "b"]);
    let other = jobs.lease("").remove(0);
    let mut worker = jobs.socket("confirm=true");
    let lease = jobs.app.frames(&mut worker)[0]["lease"].clone();
    let commands = [
        json!({"extend": lease, "for": "1m"}),
        json!({"nack": lease, "dead": true}),
        json!({"extend": lease}),
        json!({"ack": "00000000-1_1"}),
        json!({"ack": other["lease"]}),
    ];
    let mut bytes = Vec::new();
    for command in commands {
        wrs_tests::kit::client::frame(&mut bytes, 0x81, command.to_string().as_bytes(), [0; 4]);
    }
    jobs.app.node.write(worker.conn, &bytes);
    let results = jobs.app.frames(&mut worker);
    assert_eq!(texts(&results, "type"), ["ok", "ok", "error", "error", "ok"]);
    assert_eq!(texts(&results[2..4], "code"), ["lease-lost", "unknown-task"]);
    assert_eq!(jobs.counts(), [0, 0, 0, 1]);
}

#[test]
fn requests_and_commands_that_the_store_does_not_confirm_time_out() {
    let mut jobs = Jobs::new(json!({"lease": "1h"}));
    jobs.add(&["a", "b"]);
    let mut workers = [jobs.socket("confirm=true"), jobs.socket("confirm=true")];
    let tasks = workers.each_mut().map(|worker| jobs.app.frames(worker).remove(0));
    jobs.app.node.holds_storage = true;
    for (worker, task) in workers.iter_mut().zip(&tasks) {
        assert_eq!(jobs.app.call(worker, &json!({"extend": task["lease"]})), [""; 0]);
    }
    assert_eq!(jobs.error("POST", &of(&tasks[0], "extend")), "504 not-confirmed");
    assert_eq!(jobs.error("POST", "/leases?wait=1s"), "504 not-confirmed");
    jobs.app.node.holds_storage = false;
    for (worker, task) in workers.iter_mut().zip(&tasks) {
        let results = jobs.app.call(worker, &json!({"ack": task["lease"]}));
        assert_eq!((texts(&results, "type"), &results[0]["code"]), (vec!["error", "ok"], &json!("not-confirmed")));
    }
    assert_eq!(jobs.counts(), [0; 4]);
}

#[test]
fn a_worker_with_too_many_unconfirmed_commands_is_paused() {
    let mut jobs = Jobs::new(json!({}));
    jobs.add(&["a"]);
    let mut worker = jobs.socket("confirm=true");
    let command = json!({"extend": jobs.app.frames(&mut worker)[0]["lease"]}).to_string();
    let mut bytes = Vec::new();
    for _ in 0..2100 {
        wrs_tests::kit::client::frame(&mut bytes, 0x81, command.as_bytes(), [0; 4]);
    }
    jobs.app.node.holds_storage = true;
    jobs.app.node.write(worker.conn, &bytes);
    assert!(jobs.app.node.is_paused(worker.conn));
    jobs.app.node.holds_storage = false;
    jobs.app.wait(SECOND);
    assert_eq!(jobs.app.texts(&mut worker), [r#"{"type":"ok"}"#; 2100]);
    assert!(!jobs.app.node.is_paused(worker.conn));
}

#[test]
fn anything_but_a_command_closes_a_worker_and_fails_its_lease() {
    let mut jobs = Jobs::new(json!({"attempts": -1, "backoff": 0}));
    jobs.add(&["a"]);
    let invalid = [
        "a new task",
        "{}",
        r#"["LEASE"]"#,
        r#"{"ack":"x"}"#,
        r#"{"ack":7}"#,
        r#"{"ack":"LEASE","nack":"LEASE"}"#,
        r#"{"ack":"LEASE","delay":"1s"}"#,
        r#"{"ack":"LEASE","id":1}"#,
        r#"{"nack":"LEASE","delay":"367d"}"#,
        r#"{"extend":"LEASE","for":1}"#,
    ];
    for (text, attempt) in invalid.into_iter().zip(1..) {
        let mut worker = jobs.socket("");
        let task = jobs.app.frames(&mut worker).remove(0);
        assert_eq!(task["attempt"], attempt);
        jobs.app.node.write_text(worker.conn, &text.replace("LEASE", task["lease"].as_str().unwrap()));
        assert_eq!(jobs.app.close_code(&worker), Some(4400), "{text}");
    }
    assert_eq!(jobs.counts(), [1, 0, 0, 0]);
}

#[test]
fn when_a_worker_disconnects_its_commands_are_applied_and_its_other_leases_fail() {
    for sends_close_frame in [true, false] {
        let mut jobs = Jobs::new(json!({"attempts": 1}));
        jobs.add(&["done", "prefetched"]);
        let mut worker = jobs.socket("prefetch=2");
        let (ack, mut bytes) = (json!({"ack": jobs.app.frames(&mut worker)[0]["lease"]}), Vec::new());
        wrs_tests::kit::client::frame(&mut bytes, 0x81, ack.to_string().as_bytes(), [0; 4]);
        if sends_close_frame {
            wrs_tests::kit::client::frame(&mut bytes, 0x88, &1001u16.to_be_bytes(), [0; 4]);
        }
        jobs.app.node.holds_storage = true;
        jobs.app.node.write(worker.conn, &bytes);
        jobs.app.node.disconnect(worker.conn);
        jobs.app.node.holds_storage = false;
        jobs.add(&["later"]);
        let dead = jobs.dead();
        assert_eq!((texts(&dead, "data"), texts(&dead, "reason")), (vec!["prefetched"], vec!["disconnected"]));
        assert_eq!(jobs.counts(), [1, 0, 0, 1]);
    }
}

#[test]
fn when_the_node_stops_leases_continue_and_waiting_requests_end() {
    let mut jobs = Jobs::new(json!({"attempts": 1}));
    jobs.add(&["a"]);
    let mut worker = jobs.socket("prefetch=2");
    let (task, waiting) = (jobs.app.frames(&mut worker).remove(0), jobs.wait_for_task());
    // Its request has begun, so the drain leaves this connection open.
    let late = jobs.app.node.open([192, 0, 2, 1].into(), false);
    jobs.app.node.delay_after_first_byte(late);
    let extend = format!("POST {}{}?token={} HTTP/1.1\r\nHost: a\r\n\r\n", jobs.path, of(&task, "extend"), jobs.token);
    jobs.app.node.write(late, extend.as_bytes());
    jobs.app.node.drain();
    assert_eq!((jobs.app.close_code(&worker), jobs.leased_by(waiting)), (Some(1001), Some(vec![])));
    jobs.app.node.release(late);
    assert_eq!(jobs.app.node.response(late).unwrap().status, 200);
}

#[test]
fn a_worker_gets_tasks_only_while_its_send_buffer_has_room() {
    let mut jobs = Jobs::on(start(&["WRS_MAX_MESSAGE_SIZE=4096", "WRS_SEND_BUFFER=8192"]), json!({}));
    let mut worker = jobs.socket("prefetch=100");
    jobs.app.node.stall(worker.conn);
    // Each takes six times its size as JSON, which is more than the send buffer.
    jobs.add(&[&*"\u{1}".repeat(3000); 5]);
    assert_eq!((jobs.counts(), jobs.app.close_code(&worker)), ([4, 0, 1, 0], None));
    jobs.app.node.resume_reading(worker.conn);
    assert_eq!((jobs.app.frames(&mut worker).len(), jobs.counts()), (5, [0, 0, 5, 0]));
}

#[test]
fn each_message_of_a_producer_is_a_task() {
    let mut jobs = Jobs::new(json!({"size": 2}));
    let sends = jobs.scoped("send");
    let mut producers = [jobs.socket("pull=false"), jobs.app.socket(&format!("{}/connect", jobs.path), &sends)];
    for (producer, text) in producers.iter().zip(["a", r#"{"ack":"b"}"#]) {
        jobs.app.node.write_text(producer.conn, text);
    }
    for producer in &mut producers {
        assert_eq!(texts(&jobs.app.call(producer, &json!("too many")), "code"), ["queue-full"]);
    }
    assert_eq!(texts(&jobs.lease("limit=9"), "data"), ["a", r#"{"ack":"b"}"#]);
}

#[test]
fn users_share_a_named_queue_that_the_first_worker_creates() {
    let app = start(&[]);
    let ada = app.jwt("ada", &json!({"wrs": {"send": ["jobs:*", "room:*"]}}));
    let bob = app.jwt("bob", &json!({"wrs": {"receive": ["jobs:*", "room:*"]}}));
    let mut jobs = Jobs { app, path: "/channels/jobs:mail".to_owned(), token: API_TOKEN.to_owned() };
    for (token, method, target, status) in [
        (&*ada, "POST", "/leases", 403),
        (&bob, "POST", "/leases?limit=0", 400),
        (&bob, "POST", "/leases/00000000-1_1/ack", 404),
        (&bob, "GET", "/events", 409),
        (API_TOKEN, "GET", "/dead", 404),
    ] {
        assert_eq!(jobs.call_as(token, method, target, "").0, status, "{target}");
    }
    assert_eq!(jobs.app.request("POST", "/channels/room:1/leases", &bob, "", "").status, 404);
    assert_eq!(jobs.app.manage("GET", "/channels", ""), json!([]));

    let waiting = jobs.app.send("POST", "/channels/jobs:mail/leases?wait=30s", &bob, "", "");
    jobs.app.wait(SECOND);
    let mut worker = jobs.app.socket("/channels/jobs:mail/connect", &bob);
    jobs.app.request("POST", "/channels/jobs:mail/messages", &ada, "WRS-Name: welcome\r\n", "a");
    let producer = jobs.app.socket("/channels/jobs:mail/connect", &ada);
    jobs.app.node.write_text(producer.conn, "b");
    let tasks = [jobs.leased_by(waiting).unwrap(), jobs.app.frames(&mut worker)].concat();
    assert_eq!((texts(&tasks, "user"), &tasks[0]["name"]), (vec!["ada"; 2], &json!("welcome")));
    assert_eq!(jobs.call_as(&bob, "POST", &of(&tasks[0], "nack?dead"), "").0, 200);
    assert_eq!(jobs.call_as(&bob, "GET", "/dead", "").0, 403);
    assert_eq!(texts(&jobs.dead(), "user"), ["ada"]);

    let waiting = jobs.app.send("POST", "/channels/jobs:mail/leases?wait=30s", &bob, "", "");
    jobs.app.manage("POST", "/revocations", r#"{"user":"bob","ban":"1h"}"#);
    assert_eq!((jobs.app.close_code(&worker), jobs.app.node.response(waiting).unwrap().status), (Some(4401), 401));
    assert_eq!(jobs.counts(), [0, 1, 0, 1]);
}

#[test]
fn multiplexed_connections_and_batches_add_tasks_but_cannot_subscribe() {
    let mut app = start(&[]);
    let mut socket = app.socket("/connect", API_TOKEN);
    let call = |app: &mut App, socket: &mut Socket, operation: Value| {
        let mut frames = app.call(socket, &operation);
        app.wait(SECOND);
        frames.extend(app.frames(socket));
        frames.pop().unwrap()
    };
    let subscribe = json!({"op": "subscribe", "channel": "jobs:mail", "id": 1});
    let publish = |channel, delay| json!({"op": "publish", "channel": channel, "data": "a", "delay": delay, "id": 2});
    assert_eq!(call(&mut app, &mut socket, subscribe.clone())["code"], "work-queue");
    assert_eq!(call(&mut app, &mut socket, publish("jobs:mail", json!("1h")))["event"], "ok");
    assert_eq!(call(&mut app, &mut socket, publish("jobs:mail", json!(null)))["event"], "ok");
    assert_eq!(call(&mut app, &mut socket, publish("jobs:mail", json!("soon")))["code"], "malformed");
    assert_eq!(call(&mut app, &mut socket, subscribe)["code"], "work-queue");
    assert_eq!(app.request("GET", "/stream?channels=jobs:mail", API_TOKEN, "", "").status, 409);

    app.manage("PUT", "/channels/room:1", "");
    assert_eq!(call(&mut app, &mut socket, publish("room:1", json!("5s")))["code"], "needs-queue");
    let messages = json!([
        {"channels": ["room:1", "jobs:mail"], "data": "b", "delay": "1h"},
        {"channels": ["jobs:mail"], "data": "c"},
    ]);
    let results = app.manage("POST", "/messages", &json!({"messages": messages}).to_string());
    assert_eq!(results[0]["code"], "needs-queue", "{results}");
    let mut jobs = Jobs { app, path: "/channels/jobs:mail".to_owned(), token: API_TOKEN.to_owned() };
    assert_eq!(jobs.counts(), [2, 2, 0, 0]);
}

#[test]
fn a_listener_adds_tasks_but_receives_none() {
    let listeners =
        ["send,receive", "receive"].map(|permission| format!("lines://127.0.0.1:0/jobs:mail?may={permission}"));
    let mut app = start(&[&format!("WRS_LISTEN={}", listeners.join(" "))]);
    let [producer, reader] = [0, 1].map(|listener| app.node.accept(listener, [127, 0, 0, 1].into(), false));
    app.wait(SECOND);
    app.node.write(producer, b"a\nb\n");
    assert!(app.node.has_ended(reader) && app.node.lines.iter().any(|line| line.contains("work-queue")));
    assert_eq!((app.node.has_ended(producer), app.node.text(producer)), (false, String::new()));
    let mut jobs = Jobs { app, path: "/channels/jobs:mail".to_owned(), token: API_TOKEN.to_owned() };
    assert_eq!(texts(&jobs.lease("limit=9"), "data"), ["a", "b"]);
}

#[test]
fn workers_keep_a_queue_with_a_timeout_alive() {
    let mut app = start(&[]);
    let (path, token) = create(&mut app, &json!({"pattern": "work-queue", "timeout": "3s"}));
    let mut jobs = Jobs { app, path, token };
    for _ in 0..5 {
        assert_eq!(jobs.lease("wait=2s"), [""; 0]);
    }
    let worker = jobs.socket("");
    jobs.app.wait(5 * SECOND);
    assert_eq!(jobs.app.close_code(&worker), Some(4408));
}

#[test]
fn a_worker_cannot_guess_the_lease_of_another_task() {
    let mut jobs = Jobs::new(json!({}));
    jobs.add(&["own", "other", "dead"]);
    let tasks = jobs.lease("limit=3");
    jobs.settle(&tasks[2], "nack?dead=true");
    let [own, cursor] = ["lease", "cursor"].map(|field| tasks[0][field].as_str().unwrap());
    let mut socket = jobs.socket("confirm=true");
    for victim in texts(&tasks[1..], "cursor") {
        for guess in [format!("{victim}_1"), own.replace(cursor, victim)] {
            for action in ["ack", "nack", "extend"] {
                assert_eq!(jobs.error("POST", &format!("/leases/{guess}/{action}")), "400 unknown-task");
                assert_eq!(jobs.app.call(&mut socket, &json!({action: guess}))[0]["code"], "unknown-task");
            }
        }
    }
    assert_eq!(jobs.counts(), [0, 0, 2, 1]);
    for task in &tasks {
        jobs.settle(task, "ack");
    }
    assert_eq!(jobs.counts(), [0; 4]);
}
