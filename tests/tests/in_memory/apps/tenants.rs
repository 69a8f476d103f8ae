//! Queues that many tenants share: unordered groups, and limits on the size of a group.

use std::time::Duration;

use serde_json::{Value, json};

use super::app::{API_TOKEN, App, body};
use super::queues::{Jobs, texts};
use super::schedules::{due, logged, pass, runs};

const SECOND: Duration = Duration::from_secs(1);

pub(super) fn named(queue: &Value) -> Jobs {
    let allow = json!({"channels": "jobs:a", "may": "send"});
    let app =
        App::start(&json!({"jobs": {"pattern": "work-queue", "queue": queue, "allow": allow}}), &["WRS_DATA_DIR=data"]);
    Jobs { app, path: "/channels/jobs:a".to_owned(), token: API_TOKEN.to_owned() }
}

#[test]
fn unordered_groups_take_turns_and_a_retry_blocks_nothing() {
    let mut jobs = Jobs::new(json!({"ordered": false, "backoff": "10m"}));
    jobs.add_lines("group=large", 500);
    for task in jobs.lease("limit=100") {
        jobs.settle(&task, "nack");
    }
    jobs.add_lines("group=small", 2);
    jobs.add_lines("group=tiny", 1);
    assert_eq!(jobs.counts(), [403, 100, 0, 0]);
    assert_eq!(texts(&jobs.lease("limit=7"), "group"), ["large", "small", "tiny", "large", "small", "large", "large"]);
}

#[test]
fn the_failing_runs_of_a_schedule_do_not_pile_up_in_an_unordered_queue() {
    let mut jobs = named(&json!({"ordered": false, "backoff": "15m"}));
    jobs.app.request("PUT", "/schedules/tick", API_TOKEN, "", r#"{"queue":"jobs:a","cron":"* * * * *"}"#);
    jobs.app.wait(3 * SECOND);
    for minute in 0..5 {
        pass(&mut jobs.app, minute);
        for task in jobs.lease("limit=9") {
            jobs.settle(&task, "nack");
        }
    }
    assert_eq!((jobs.counts(), logged(&jobs.app, "schedule-missed")), ([0, 1, 0, 0], 3));
    jobs.ok("POST", "/tasks/all/cancel?state=delayed", "");
    jobs.app.wait(10 * SECOND);
    assert_eq!(runs(&mut jobs), [due(4)]);
}

#[test]
fn an_unordered_group_limit_counts_leases_and_replacements_run_one_at_a_time() {
    let mut jobs = Jobs::new(json!({"ordered": false, "groupLimit": 2}));
    jobs.ok("POST", "/messages?group=g&delay=1h", "delayed");
    jobs.add_lines("group=g", 3);
    let tasks = jobs.lease("limit=9");
    assert_eq!(tasks.len(), 2);
    jobs.settle(&tasks[0], "release?delay=1h");
    assert_eq!(jobs.lease("limit=9").len(), 1);

    let mut jobs = Jobs::new(json!({"ordered": false}));
    jobs.ok("POST", "/messages?group=g&replace=true", "first");
    let first = jobs.lease("").remove(0);
    for (query, data) in [("&replace=true", "replaced"), ("", "ordinary"), ("&replace=true", "second")] {
        jobs.ok("POST", &format!("/messages?group=g{query}"), data);
    }
    assert_eq!(jobs.work_off(), ["ordinary"]);
    jobs.settle(&first, "ack");
    assert_eq!(jobs.work_off(), ["second"]);
}

#[test]
fn the_order_cannot_change_and_a_queue_shows_only_what_differs_from_its_defaults() {
    let mut jobs = Jobs::new(json!({"ordered": false, "groupLimit": -1}));
    let shown = |jobs: &mut Jobs| {
        let queue = jobs.ok("GET", "", "")["data"]["queue"].take();
        json!([queue["ordered"], queue["groupLimit"], queue["groupSize"]])
    };
    assert_eq!(shown(&mut jobs), json!([false, null, null]));
    for fixed in [json!({"ordered": true}), json!({"groupLimit": 1})] {
        let (status, problem) = jobs.patch(fixed.clone());
        let field = fixed.as_object().unwrap().keys().next().unwrap();
        assert!(status == 409 && problem.to_string().contains(field), "{problem}");
    }
    assert_eq!(jobs.patch(json!({"groupSize": 7})).0, 200);
    assert_eq!(shown(&mut jobs), json!([false, null, 7]));
    assert_eq!(shown(&mut Jobs::new(json!({"ordered": false, "groupLimit": 1}))), json!([false, 1, null]));

    let unlimited = json!({"pattern": "work-queue", "queue": {"groupLimit": -1}}).to_string();
    assert_eq!(jobs.app.request("POST", "/channels", API_TOKEN, "", &unlimited).status, 400);
}

#[test]
fn a_full_group_affects_no_other_and_a_later_limit_counts_the_older_tasks() {
    let mut jobs = named(&json!({}));
    jobs.add_lines("group=full", 3_000);
    assert_eq!(jobs.patch(json!({"groupSize": 3_001})).0, 200);
    jobs.app.wait(SECOND);
    let entry = |group| json!({"channels": ["jobs:a"], "data": "x", "group": group});
    let batch = json!({"messages": (["full", "other", "full", "other"].map(entry))}).to_string();
    let results = body(&jobs.app.request("POST", "/messages", API_TOKEN, "", &batch))["data"].take();
    let statuses = Vec::from_iter(results.as_array().unwrap().iter().map(|result| result["status"].as_u64().unwrap()));
    assert_eq!((statuses, &results[2]["code"]), (vec![200, 200, 429, 200], &json!("group-full")));

    let task = jobs.lease("").remove(0);
    jobs.settle(&task, "nack?dead=true");
    assert_eq!(jobs.error("POST", "/messages?group=full"), "429 group-full");
    jobs.ok("POST", "/dead/all/discard", "");
    jobs.ok("POST", "/messages?group=full", "fits");
}

#[test]
fn a_users_own_task_counts_towards_the_group_of_their_id_on_every_transport() {
    let mut jobs = named(&json!({"groupSize": 3}));
    let [ada, bob] = ["ada", "bob"].map(|user| jobs.app.jwt(user, &json!({})));
    let (mut many, mut one) = (jobs.app.socket("/connect", &ada), jobs.app.socket("/channels/jobs:a/connect", &ada));
    let publish = json!({"op": "publish", "id": 1, "channel": "jobs:a", "data": "x"});
    jobs.app.frames(&mut many);
    for (status, code) in [(200, Value::Null), (429, json!("group-full"))] {
        assert_eq!(jobs.call_as(&ada, "POST", "/messages", "x").0, status);
        assert_eq!(jobs.app.call(&mut many, &publish)[0]["code"], code);
        jobs.app.call(&mut one, &json!("x"));
        assert_eq!(jobs.counts(), [3, 0, 0, 0]);
    }
    assert_eq!(jobs.error("POST", "/messages?group=ada"), "429 group-full");
    assert_eq!(jobs.call_as(&bob, "POST", "/messages", "x").0, 200);
    let for_ada = jobs.app.request("POST", "/channels/jobs:a/messages", API_TOKEN, "WRS-User: ada\r\n", "x");
    assert_eq!(for_ada.status, 200, "the backend's task is not her own");

    let tasks = jobs.lease("limit=9");
    assert!(tasks.len() == 5 && tasks.iter().all(|task| task["group"].is_null()), "they do not join the group");
    jobs.settle(&tasks[0], "ack");
    assert_eq!(jobs.call_as(&ada, "POST", "/messages", "x").0, 200);
}
