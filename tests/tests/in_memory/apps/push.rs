//! Webhooks as the workers of a queue.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::{Value, json};
use wrs_core::host::UrlResponse;
use wrs_tests::kit::node::Call;

use super::app::{API_TOKEN, body};
use super::queues::{Jobs, create, start};
use super::webhook_options::{header, status};

const SECOND: Duration = Duration::from_secs(1);

fn task(call: &Call) -> Value {
    serde_json::from_slice::<Value>(&call.request.bytes[1]).unwrap()["data"].take()
}

impl Jobs {
    fn try_hook(&mut self, mut fields: Value) -> (u16, Value) {
        fields["url"] = "https://receiver.example/tasks".into();
        fields["verify"] = false.into();
        self.call_as(&self.token.clone(), "POST", &format!("/hooks?auth={API_TOKEN}"), &fields.to_string())
    }

    /// Creates a webhook, and returns its path.
    pub(crate) fn hook(&mut self, fields: Value) -> String {
        let (status, created) = self.try_hook(fields);
        assert_eq!((status, created.get("warnings")), (201, None), "{created}");
        format!("/hooks/{}", created["id"].as_str().unwrap())
    }

    fn calls(&mut self) -> Vec<Call> {
        self.app.node.calls.drain(..).collect()
    }

    #[track_caller]
    fn respond(&mut self, response: Result<UrlResponse, String>) -> Call {
        assert_eq!(self.app.node.calls.len(), 1);
        let call = self.calls().remove(0);
        self.app.node.respond(&call, response);
        call
    }
}

#[test]
fn a_webhook_gets_as_many_tasks_as_its_concurrency_and_a_success_acks() {
    let mut jobs = Jobs::new(json!({}));
    let hook = jobs.hook(json!({"concurrency": 2, "timeout": "1m"}));
    let cursor = jobs.ok("POST", "/messages?group=g", "a")["data"]["cursor"].take();
    jobs.add(&["b", "c"]);
    let calls = jobs.calls();
    let time = jobs.app.node.seconds() * 1000;
    assert_eq!(
        task(&calls[0]),
        json!({"attempt": 1, "cursor": cursor, "time": time, "type": "text", "data": "a", "group": "g"})
    );
    assert_eq!(header(&calls[0], "webhook-id").unwrap(), format!("task_{}", cursor.as_str().unwrap()));
    let state = jobs.ok("GET", &hook, "")["data"].take();
    assert_eq!(
        ["inFlight", "lag", "concurrency", "timeout"].map(|field| state[field].as_u64().unwrap()),
        [2, 1, 2, 60_000]
    );
    jobs.app.wait(50 * SECOND);
    for call in &calls {
        jobs.app.node.respond(call, status(204));
    }
    assert_eq!(task(&jobs.respond(status(200)))["data"], "c");
    assert_eq!(jobs.counts(), [0; 4]);
    jobs.ok("DELETE", &hook, "");
    jobs.add(&["d"]);
    assert_eq!((jobs.calls().len(), &jobs.lease("")[0]["attempt"]), (0, &json!(1)));
}

#[test]
fn the_raw_format_describes_the_task_in_headers() {
    let mut jobs = Jobs::new(json!({}));
    jobs.hook(json!({"format": "raw"}));
    let cursor = jobs.ok("POST", "/messages?group=g", "[1]")["data"]["cursor"].take();
    let call = jobs.respond(status(204));
    let headers = ["WRS-Cursor", "WRS-Attempt", "WRS-Group", "Content-Type"].map(|name| header(&call, name).unwrap());
    assert_eq!(
        (headers.each_ref().map(String::as_str), &call.request.bytes[1][..]),
        ([cursor.as_str().unwrap(), "1", "g", "application/json"], &b"[1]"[..])
    );
}

#[test]
fn a_failure_is_a_nack_and_the_endpoint_can_set_the_delay_or_give_up() {
    let mut jobs = Jobs::new(json!({}));
    let hook = jobs.hook(json!({}));
    jobs.add(&["bad"]);
    jobs.respond(Ok(UrlResponse { status: 500, retry_after: Some("30".into()), body: Vec::new() }));
    jobs.add(&["good"]);
    jobs.respond(status(200));
    jobs.app.wait(29 * SECOND);
    assert!(jobs.calls().is_empty());
    jobs.app.wait(2 * SECOND);
    assert_eq!(
        task(&jobs.respond(Ok(UrlResponse { status: 410, retry_after: None, body: UrlResponse::DEAD.to_vec() })))["attempt"],
        2
    );
    assert_eq!(jobs.dead()[0]["error"], "the endpoint responded with 410");
    jobs.add(&["stays"]);
    jobs.respond(status(410));
    jobs.app.wait(3 * SECOND);
    assert_eq!((jobs.error("GET", &hook), jobs.counts(), jobs.calls().len()), ("404".to_owned(), [1, 0, 0, 1], 0));
}

#[test]
fn a_timeout_fails_the_attempt_and_pauses_the_webhook() {
    let mut jobs = Jobs::new(json!({"backoff": 0}));
    let hook = jobs.hook(json!({"timeout": "2s"}));
    jobs.add(&["slow"]);
    let call = jobs.calls().remove(0);
    jobs.app.wait(SECOND * 5 / 2);
    jobs.app.node.respond(&call, status(200));
    let state = jobs.ok("GET", &hook, "")["data"].take();
    assert_eq!((&state["lastError"], jobs.counts()), (&json!("no response within 2 s"), [1, 0, 0, 0]));
    jobs.app.wait(SECOND);
    assert_eq!(task(&jobs.respond(status(200)))["attempt"], 2);
}

#[test]
#[ignore = "long: scripts/test-long"]
fn an_outage_of_a_minute_costs_one_attempt_per_request_and_no_task() {
    let mut jobs = Jobs::new(json!({}));
    jobs.add_lines("", 1_000);
    jobs.hook(json!({"concurrency": 8}));
    let (mut failed, mut used, mut delivered) = (0, 0, BTreeSet::new());
    for tick in 0..700 {
        while let Some(call) = jobs.app.node.calls.pop_front() {
            let is_down = tick < 600;
            failed += usize::from(is_down);
            used += if is_down { 0 } else { task(&call)["attempt"].as_u64().unwrap() - 1 };
            assert!(is_down || delivered.insert(task(&call)["cursor"].to_string()));
            jobs.app.node.respond(&call, if is_down { Err("connection refused".into()) } else { status(200) });
        }
        jobs.app.wait(SECOND / 10);
    }
    // Eight requests fail at once. Probes follow a second apart for 31 seconds, and then two seconds apart.
    assert_eq!((used, failed, delivered.len(), jobs.counts()), (8 + 31 + 14, 8 + 31 + 14, 1_000, [0; 4]));
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_webhook_is_disabled_after_a_day_of_pauses_until_it_is_changed() {
    let mut jobs = Jobs::new(json!({"attempts": -1}));
    let hook = jobs.hook(json!({}));
    jobs.add(&["task"]);
    for _ in 0..3 {
        jobs.respond(Ok(UrlResponse { status: 429, retry_after: Some("43200".into()), body: Vec::new() }));
        for _ in 0..4_321 {
            jobs.app.node.advance(10 * SECOND);
        }
    }
    assert_eq!((&jobs.ok("GET", &hook, "")["data"]["state"], jobs.calls().len()), (&json!("disabled"), 0));
    jobs.ok("PUT", &hook, "{}");
    jobs.app.wait(SECOND);
    assert_eq!(task(&jobs.respond(status(200)))["attempt"], 4);
}

#[test]
fn slow_endpoints_leave_room_for_other_queues() {
    let mut jobs = Jobs::new(json!({}));
    for expected in [256, 256, 256, 2] {
        jobs.add_lines("", 600);
        for _ in 0..2 {
            jobs.hook(json!({"concurrency": 200}));
        }
        assert_eq!(jobs.calls().len(), expected);
        jobs = Jobs::on(jobs.app, json!({}));
    }
}

#[test]
fn a_stopping_node_leases_nothing_and_waits_for_its_requests() {
    let mut jobs = Jobs::new(json!({}));
    jobs.add(&["a", "b"]);
    jobs.hook(json!({"concurrency": 1}));
    jobs.app.node.drain();
    jobs.respond(status(200));
    jobs.app.wait(SECOND);
    assert!(jobs.calls().is_empty());
}

#[test]
fn the_fields_of_histories_and_of_queues_do_not_mix() {
    let mut jobs = Jobs::new(json!({}));
    for fields in [
        json!({"since": "all"}),
        json!({"batch": {}}),
        json!({"concurrency": 0}),
        json!({"concurrency": 257}),
        json!({"timeout": "16m"}),
        json!({"timeout": "20ms"}),
        json!({"timeout": 5_000}),
    ] {
        assert_eq!(jobs.try_hook(fields.clone()).0, 400, "{fields}");
    }
    let hooks: Vec<_> = (0..16).map(|_| jobs.hook(json!({"timeout": "5m"}))).collect();
    assert_eq!(jobs.try_hook(json!({})).0, 409);
    assert_eq!(jobs.error("POST", &format!("{}/replay?since=all", hooks[0])), "409 work-queue");
    let changed = jobs.ok("PUT", &hooks[0], r#"{"concurrency":9}"#)["data"].take();
    assert_eq!((&changed["concurrency"], &changed["timeout"]), (&json!(9), &json!(300_000)));
    jobs.ok("PUT", &hooks[0], &json!({"timeout": changed["timeout"], "state": changed["state"]}).to_string());

    let mut app = start(&[]);
    let (history, token) = create(&mut app, &json!({"pattern": "pub-sub", "history": true}));
    let fields = json!({"url": "https://receiver.example", "verify": false, "concurrency": 0}).to_string();
    let created = body(&app.request("POST", &format!("{history}/hooks?auth={API_TOKEN}"), &token, "", &fields));
    assert!(created["status"] == 400 && created["detail"].as_str().unwrap().contains("only to work queues"));
}
