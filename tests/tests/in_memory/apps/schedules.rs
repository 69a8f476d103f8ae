//! Schedules on one node. The storage's simulator and `cluster/queue_controls.rs` cover failovers.

use std::time::Duration;

use serde_json::{Value, json};
use wrs_tests::kit::node::START;

use super::app::{API_TOKEN, App, body};
use super::queues::{Jobs, start};

const SECOND: Duration = Duration::from_secs(1);
const FIRST_DUE: u64 = START.next_multiple_of(60);

pub(crate) fn due(minute: u64) -> u64 {
    (FIRST_DUE + 60 * minute) * 1_000
}

fn every_minute() -> Jobs {
    let mut app = start(&[r#"WRS_SCHEDULES={"tick":{"queue":"jobs:a","cron":"* * * * *","data":{"n":1}}}"#]);
    app.wait(5 * SECOND);
    Jobs { app, path: "/channels/jobs:a".to_owned(), token: API_TOKEN.to_owned() }
}

/// Sets the clock to just before a due time, and runs until two seconds after it.
pub(crate) fn pass(app: &mut App, minute: u64) {
    app.node.set_seconds(due(minute) / 1_000 - 1);
    app.wait(3 * SECOND);
}

pub(crate) fn logged(app: &App, event: &str) -> usize {
    app.node.log.iter().filter(|name| **name == event).count()
}

/// Acknowledges the ready runs, and returns their due times.
pub(crate) fn runs(jobs: &mut Jobs) -> Vec<u64> {
    let due = |data: Value| serde_json::from_str::<Value>(data.as_str().unwrap()).unwrap()["due"].as_u64().unwrap();
    jobs.work_off().into_iter().map(due).collect()
}

#[test]
fn a_schedule_starts_with_its_next_run_and_its_runs_neither_overlap_nor_pile_up() {
    let mut jobs = every_minute();
    let listed = json!({"name": "tick", "queue": "jobs:a", "cron": "* * * * *", "timezone": "UTC", "data": {"n": 1}, "next": due(0), "last": null, "lastState": null, "source": "file"});
    assert_eq!((jobs.app.manage("GET", "/schedules", ""), jobs.counts()), (json!([listed]), [0; 4]));
    pass(&mut jobs.app, 0);
    let task = jobs.lease("for=1h").remove(0);
    let data = format!(r#"{{"due":{},"data":{{"n":1}}}}"#, due(0));
    assert_eq!(json!([task["name"], task["group"], task["data"]]), json!(["tick", "schedule:tick", data]));
    pass(&mut jobs.app, 1);
    pass(&mut jobs.app, 2);
    assert_eq!(runs(&mut jobs), [0; 0]);
    jobs.settle(&task, "ack");
    assert_eq!(runs(&mut jobs), [due(2)]);
    assert_eq!(["runs", "missed"].map(|name| jobs.app.metric(&format!("wrs_schedule_{name}_total"))), [3, 1]);
    assert_eq!(
        (logged(&jobs.app, "schedule-missed"), jobs.app.manage("GET", "/schedules", "")[0]["last"].as_u64()),
        (1, Some(due(2)))
    );
}

#[test]
fn the_list_shows_the_state_of_the_last_task_and_a_deleted_queue_loses_no_run() {
    let mut jobs = every_minute();
    let last = |jobs: &mut Jobs| {
        let listed = jobs.app.manage("GET", "/schedules", "");
        json!([listed[0]["last"], listed[0]["lastState"]])
    };
    pass(&mut jobs.app, 0);
    assert_eq!(last(&mut jobs), json!([due(0), "ready"]));
    let task = jobs.lease("for=1h").remove(0);
    assert_eq!(last(&mut jobs), json!([due(0), "leased"]));
    jobs.settle(&task, "nack?dead=true");
    assert_eq!(last(&mut jobs), json!([due(0), "dead"]));
    pass(&mut jobs.app, 1);
    assert_eq!((runs(&mut jobs), last(&mut jobs)), (vec![due(1)], json!([due(1), "finished"])));

    jobs.ok("DELETE", "", "");
    jobs.app.wait(5 * SECOND);
    assert_eq!(last(&mut jobs), json!([due(1), null]));
    pass(&mut jobs.app, 4);
    assert_eq!((runs(&mut jobs), jobs.app.metric("wrs_schedule_missed_total")), (vec![due(4)], 2));
}

#[test]
fn the_numbers_in_the_data_arrive_unchanged() {
    let data = "[6.626e-34,9007199254740991.0,123456789012345678901234567890]";
    let mut app =
        start(&[&format!(r#"WRS_SCHEDULES={{"tick":{{"queue":"jobs:a","cron":"* * * * *","data":{data}}}}}"#)]);
    app.wait(5 * SECOND);
    pass(&mut app, 0);
    let mut jobs = Jobs { app, path: "/channels/jobs:a".to_owned(), token: API_TOKEN.to_owned() };
    assert_eq!(jobs.work_off(), [format!(r#"{{"due":{},"data":{data}}}"#, due(0))]);
}

#[test]
fn only_a_manager_publishes_with_the_name_of_a_schedule_to_its_queue() {
    let allow = json!([{"channels": "jobs:*", "may": ["send"]}]);
    let schedules = r#"WRS_SCHEDULES={"n":{"queue":"jobs:a","cron":"@yearly"}}"#;
    let mut app =
        App::start(&json!({"jobs": {"pattern": "work-queue", "allow": allow}}), &["WRS_DATA_DIR=data", schedules]);
    app.wait(5 * SECOND);
    let user = app.jwt("ada", &json!({}));
    for (token, queue, name, is_allowed) in [
        (&*user, "jobs:a", "n", false),
        (&user, "jobs:a", "m", true),
        (&user, "jobs:b", "n", true),
        (API_TOKEN, "jobs:a", "n", true),
    ] {
        let header = format!("WRS-Name: {name}\r\n");
        let posted = app.request("POST", &format!("/channels/{queue}/messages"), token, &header, "x").status;
        let batch = json!({"messages": [{"channels": [queue], "data": "x", "name": name}]});
        let batched = body(&app.request("POST", "/messages", token, "", &batch.to_string()))["data"][0].take();
        let mut socket = app.socket("/connect", token);
        let publish = json!({"op": "publish", "id": 1, "channel": queue, "data": "x", "name": name});
        let sent = app.call(&mut socket, &publish).pop().unwrap();
        let refusals = [posted == 403, batched["status"] == 403, sent["code"] == "forbidden"];
        assert_eq!(refusals, [!is_allowed; 3], "{name} in {queue}");
    }
    assert_eq!(app.manage("GET", "/channels/jobs:a", "")["ready"], 6);
}

#[test]
fn a_refused_run_is_offered_again_until_the_next_is_due() {
    let mut jobs = every_minute();
    jobs.ok("PATCH", "", r#"{"queue":{"size":1}}"#);
    jobs.add(&[r#"{"due":0}"#]);
    pass(&mut jobs.app, 0);
    pass(&mut jobs.app, 1);
    assert_eq!((logged(&jobs.app, "schedule-refused"), jobs.app.metric("wrs_schedule_missed_total")), (2, 1));
    jobs.ok("POST", "/tasks/all/cancel?state=ready", "");
    jobs.app.wait(2 * SECOND);
    assert_eq!((runs(&mut jobs), jobs.app.metric("wrs_schedule_missed_total")), (vec![due(1)], 1));
    // An offer creates its queue again.
    jobs.ok("DELETE", "", "");
    pass(&mut jobs.app, 2);
    assert_eq!(runs(&mut jobs), [due(2)]);
}

#[test]
fn a_clock_that_steps_back_repeats_nothing_unless_it_was_over_an_hour_ahead() {
    let mut jobs = every_minute();
    jobs.app.node.set_seconds(due(70) / 1_000);
    jobs.app.wait(SECOND);
    assert_eq!((runs(&mut jobs), jobs.app.metric("wrs_schedule_missed_total")), (vec![due(70)], 70));
    for minute in [11, 70] {
        pass(&mut jobs.app, minute);
    }
    assert_eq!((runs(&mut jobs), logged(&jobs.app, "schedule-clock-reset")), (vec![], 0));
    pass(&mut jobs.app, 9);
    assert_eq!((runs(&mut jobs), logged(&jobs.app, "schedule-clock-reset")), (vec![due(9)], 1));
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_thousand_schedules_are_added_within_two_seconds() {
    let schedule =
        |number| (format!("s{number}"), json!({"queue": format!("jobs:{}", number % 10), "cron": "* * * * *"}));
    let mut app = start(&[&format!("WRS_SCHEDULES={}", Value::from_iter((0..1_000).map(schedule)))]);
    app.wait(5 * SECOND);
    pass(&mut app, 0);
    let listed = app.manage("GET", "/schedules", "");
    assert_eq!(listed.as_array().unwrap().iter().filter(|schedule| schedule["last"] == due(0)).count(), 1_000);
}
