//! Tasks that are due at a time of the clock, and pauses that end by themselves.

use std::time::Duration;

use serde_json::{Value, json};
use wrs_core::unstable::time::rfc_3339;

use super::app::{API_TOKEN, body};
use super::queues::{Jobs, of, start, texts};

const SECOND: Duration = Duration::from_secs(1);
const DAY: u64 = 86_400;

impl Jobs {
    /// Returns the time in so many seconds, as a text and in milliseconds.
    fn time_in(&self, seconds: u64) -> (String, u64) {
        let time = self.app.node.seconds() + seconds;
        (rfc_3339(Duration::from_secs(time)), time * 1_000)
    }

    fn due_times(&mut self) -> Vec<u64> {
        let tasks = self.ok("GET", "/tasks?state=delayed", "")["data"].take();
        tasks.as_array().unwrap().iter().map(|task| task["due"].as_u64().unwrap()).collect()
    }

    /// Steps the wall clock alone.
    fn step_clock(&mut self, seconds: i64) {
        let time = self.app.node.seconds().saturating_add_signed(seconds);
        self.app.node.set_seconds(time);
        self.app.wait(2 * SECOND);
    }

    fn pause_state(&mut self) -> Value {
        let queue = self.ok("GET", "", "")["data"].take();
        json!([queue["paused"], queue["pausedUntil"].as_u64().map(|end| end / 1_000)])
    }
}

#[test]
fn every_way_to_publish_takes_a_time_and_confirms_it() {
    let mut jobs = Jobs { app: start(&[]), path: "/channels/jobs:a".to_owned(), token: API_TOKEN.to_owned() };
    let (at, millis) = jobs.time_in(60);
    assert_eq!(jobs.ok("POST", &format!("/messages?at={at}"), "post")["data"]["at"], millis);

    let entries = json!([
        {"channels": ["jobs:a"], "data": "default", "group": "g"},
        {"channels": ["jobs:a"], "data": "past", "group": "h", "at": "2000-01-01T01:00:00+01:00"},
        {"channels": ["jobs:a"], "data": "no delay", "group": "i", "delay": 0},
    ]);
    let batch = json!({"messages": entries}).to_string();
    let results = body(&jobs.app.request("POST", &format!("/messages?at={at}"), API_TOKEN, "", &batch))["data"].take();
    assert_eq!(
        json!([results[0]["at"], results[1]["at"], results[2]["at"]]),
        json!([millis, 946_684_800_000_u64, null]),
        "{results}"
    );

    // The second and the third share one write.
    let mut socket = jobs.app.socket("/connect", API_TOKEN);
    jobs.app.frames(&mut socket);
    for id in 0..3 {
        let publish = json!({"op": "publish", "id": id, "channel": "jobs:a", "data": "x", "at": at, "pipeline": 1, "key": id.to_string()});
        jobs.app.node.write_text(socket.conn, &publish.to_string());
    }
    jobs.app.wait(SECOND);
    assert_eq!(
        Vec::from_iter(jobs.app.frames(&mut socket).iter().map(|receipt| receipt["at"].as_u64())),
        [Some(millis); 3]
    );

    assert_eq!((jobs.due_times(), jobs.work_off()), (vec![millis; 5], vec![json!("past"), json!("no delay")]));
    jobs.app.wait(57 * SECOND);
    assert_eq!(jobs.counts(), [0, 5, 0, 0]);
    jobs.app.wait(3 * SECOND);
    assert_eq!(jobs.counts(), [5, 0, 0, 0]);
}

#[test]
fn a_time_needs_an_offset_and_a_queue_excludes_a_delay_and_reaches_366_days() {
    let mut jobs = Jobs::new(json!({}));
    let ((last, _), (too_late, _)) = (jobs.time_in(366 * DAY), jobs.time_in(366 * DAY + 2));
    jobs.add(&["leased"]);
    let task = jobs.lease("").remove(0);
    for path in ["/messages".to_owned(), of(&task, "nack"), of(&task, "release")] {
        let mistakes =
            ["at=2027-01-01T10:00:00", "at=1800000000", &format!("at={too_late}"), &format!("at={last}&delay=1s")];
        for query in mistakes {
            assert_eq!(jobs.error("POST", &format!("{path}?{query}")), "400 malformed", "{path}?{query}");
        }
        assert!(jobs.error("POST", &format!("{path}?delay=367d")).starts_with("400"));
    }
    for query in [format!("at={last}"), "delay=366d".to_owned()] {
        jobs.ok("POST", &format!("/messages?{query}"), "task");
    }
    assert_eq!(jobs.counts(), [0, 2, 1, 0]);
    assert_eq!(
        jobs.app.request("POST", &format!("/channels/room:1/messages?at={last}"), API_TOKEN, "", "x").status,
        400
    );
}

#[test]
fn delays_follow_the_clock_but_backoffs_and_leases_do_not_and_a_ready_task_stays_ready() {
    let mut jobs = Jobs::new(json!({"backoff": "10m", "lease": "10m"}));
    jobs.add(&["backoff", "release", "nack", "leased"]);
    jobs.ok("POST", "/messages?delay=3h", "delay");
    let tasks = jobs.lease("limit=4");
    for (task, action) in tasks.iter().zip(["nack", "release?delay=1h", "nack?delay=2h"]) {
        jobs.settle(task, action);
    }
    jobs.step_clock(4 * 3_600);
    jobs.step_clock(-30 * DAY.cast_signed());
    assert_eq!(jobs.counts(), [3, 1, 1, 0]);
    assert_eq!(jobs.work_off(), ["release", "nack", "delay"]);
}

#[test]
fn delays_and_backoffs_are_listed_by_their_end_on_every_page() {
    let mut jobs = Jobs::new(json!({"backoff": "10m"}));
    let fail = |jobs: &mut Jobs, data| {
        jobs.add(&[data]);
        let task = jobs.lease("").remove(0);
        jobs.settle(&task, "nack");
        jobs.app.wait(Duration::from_secs(60));
    };
    // The first backoff is from before format 7.
    for data in ["b", "c", "e"] {
        fail(&mut jobs, data);
    }
    for (delay, data) in [("1h", "f"), ("1m", "a"), ("510s", "d")] {
        jobs.ok("POST", &format!("/messages?delay={delay}"), data);
    }
    for limit in [1, 2, 4, 100] {
        let (mut listed, mut after) = (String::new(), Some(String::new()));
        while let Some(position) = after {
            let page = jobs.ok("GET", &format!("/tasks?state=delayed&limit={limit}&after={position}"), "");
            listed.extend(page["data"].as_array().unwrap().iter().map(|task| task["data"].as_str().unwrap()));
            after = page["next"].as_str().map(str::to_owned);
        }
        assert_eq!(listed, "abcdef", "{limit}");
    }
}

#[test]
fn a_new_time_moves_a_timer_in_both_directions_until_it_starts_and_its_group_cancels_it() {
    for is_ordered in [true, false] {
        let mut jobs = Jobs::new(json!({"ordered": is_ordered, "size": 1, "groupSize": 1}));
        let set = |jobs: &mut Jobs, seconds| {
            let (at, millis) = jobs.time_in(seconds);
            jobs.ok("POST", &format!("/messages?group=ticket&replace=true&at={at}"), "deadline");
            millis
        };
        for seconds in [100, 200, 50] {
            assert_eq!(vec![set(&mut jobs, seconds)], jobs.due_times());
        }
        let due = jobs.due_times();
        jobs.ok("POST", "/messages?group=ticket&replace=true&delay=1h", "a delay cannot postpone it");
        assert_eq!(jobs.due_times(), due);
        set(&mut jobs, 0);
        jobs.app.wait(SECOND);
        let task = jobs.lease("").remove(0);
        jobs.settle(&task, "release?delay=1d");
        // The started timer stays, so a new one needs room of its own.
        let (at, _) = jobs.time_in(300);
        assert_eq!(jobs.error("POST", &format!("/messages?group=ticket&replace=true&at={at}")), "429 group-full");
        assert_eq!(jobs.ok("POST", "/tasks/all/cancel?state=delayed&group=ticket", "")["data"]["count"], 1);
        assert_eq!(jobs.counts(), [0; 4]);
    }
}

#[test]
fn a_pause_ends_by_itself_and_never_shortens_another() {
    let mut jobs = Jobs::new(json!({}));
    let now = jobs.app.node.seconds();
    let longer = jobs.ok("POST", "/pause?for=20s", "")["data"].take();
    let shorter = jobs.ok("POST", "/pause", r#"{"for":"5s"}"#)["data"].take();
    assert_eq!((&longer["for"], longer["pausedUntil"].as_u64().unwrap() / 1_000), (&json!(20_000), now + 20));
    assert_eq!(shorter, json!({"for": 5_000, "paused": true, "pausedUntil": longer["pausedUntil"]}));
    assert_eq!(jobs.pause_state(), json!([true, now + 20]));
    jobs.add(&["task"]);
    let request = jobs.wait_for_task();
    jobs.app.wait(19 * SECOND);
    assert_eq!(jobs.leased_by(request), None);
    jobs.app.wait(2 * SECOND);
    assert_eq!((jobs.leased_by(request).unwrap().len(), jobs.pause_state()), (1, json!([false, null])));

    for query in ["?for=5s", "", "?for=5s"] {
        jobs.ok("POST", &format!("/pause{query}"), "");
    }
    jobs.app.wait(10 * SECOND);
    assert_eq!(jobs.pause_state(), json!([true, null]));
    for mistake in ["for=0", "for=30", "for=367d", "duration=30s"] {
        assert!(jobs.error("POST", &format!("/pause?{mistake}")).starts_with("400"), "{mistake}");
    }
}

#[test]
fn a_manager_can_pause_the_queue_with_a_release_over_http_and_on_a_websocket() {
    let mut jobs = Jobs::new(json!({}));
    let worker_token = jobs.scoped("receive");
    jobs.add(&["refused by the provider", "next"]);
    let task = jobs.lease("").remove(0);
    assert_eq!(jobs.error("POST", &of(&task, "release?pause=true")), "400 malformed");
    assert_eq!(jobs.call_as(&worker_token, "POST", &of(&task, "release?pause=true&delay=9s"), "").0, 403);
    assert_eq!((jobs.pause_state(), jobs.counts()), (json!([false, null]), [1, 0, 1, 0]));

    let (at, millis) = jobs.time_in(9);
    let response = jobs.ok("POST", &of(&task, "release"), &json!({"at": at, "pause": true}).to_string());
    assert_eq!((&response["data"], jobs.lease("")), (&json!({"at": millis, "pause": true}), vec![]));
    assert_eq!(jobs.error("POST", &of(&task, "release?pause=true&delay=1h")), "409 lease-lost");
    jobs.app.wait(10 * SECOND);

    for (token, result) in [(worker_token, "error"), (jobs.token.clone(), "ok")] {
        let mut worker = jobs.app.socket(&format!("{}/connect?confirm=true", jobs.path), &token);
        let task = jobs.app.frames(&mut worker).remove(0);
        let results = jobs.app.call(&mut worker, &json!({"release": task["lease"], "delay": "1m", "pause": true}));
        assert_eq!((texts(&results, "type"), &jobs.pause_state()[0]), (vec![result], &json!(result == "ok")));
    }
}
