//! The controls for one tenant of a queue: priorities, the pause, cancel and list of groups, counted bulk actions, and repeats.

use std::time::Duration;

use serde_json::{Value, json};
use wrs_core::unstable::time::rfc_3339;

use super::app::{API_TOKEN, body};
use super::queues::{Jobs, of, texts};
use super::tenants::named;

const SECOND: Duration = Duration::from_secs(1);

impl Jobs {
    /// Publishes a message with these options as a single POST, in a batch and on `/connect`. Returns the three receipts or errors.
    fn publish_everywhere(&mut self, token: &str, options: &Value) -> [Value; 3] {
        let channel = self.path.trim_start_matches("/channels/").to_owned();
        let (mut query, mut headers) = (String::new(), String::new());
        for (name, value) in options.as_object().unwrap() {
            let value = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
            match name.as_str() {
                "key" => headers = format!("Idempotency-Key: {value}\r\n"),
                _ => query += &format!("{name}={value}&"),
            }
        }
        let mut single =
            body(&self.app.request("POST", &format!("{}/messages?{query}", self.path), token, &headers, "x"));
        let with_options = |mut message: Value| {
            message.as_object_mut().unwrap().extend(options.as_object().unwrap().clone());
            message
        };
        let batch = json!({"messages": [with_options(json!({"channels": [channel], "data": "x"}))]});
        let mut batch = body(&self.app.request("POST", "/messages", token, "", &batch.to_string()));
        let mut socket = self.app.socket("/connect", token);
        self.app.frames(&mut socket);
        let publish = with_options(json!({"op": "publish", "id": 1, "channel": channel, "data": "x"}));
        [
            if single["data"].is_object() { single["data"].take() } else { single },
            if batch["data"].is_array() { batch["data"][0].take() } else { batch },
            self.app.call(&mut socket, &publish).remove(0),
        ]
    }

    /// The values of these fields in the response of each transport, which must agree.
    #[track_caller]
    fn published(&mut self, token: &str, options: &Value, fields: &[&str]) -> Value {
        let responses = self.publish_everywhere(token, options);
        let [first, others @ ..] = responses.each_ref().map(|response| pick(response, fields));
        assert!(others.iter().all(|other| *other == first), "{responses:?}");
        first
    }

    fn group(&mut self, name: &str) -> Value {
        self.ok("GET", &format!("/groups?group={name}"), "")["data"]["groups"][0].take()
    }

    fn as_of(&mut self, rest: &str) -> String {
        self.ok("GET", rest, "")["data"]["asOf"].as_str().unwrap().to_owned()
    }
}

fn pick(object: &Value, fields: &[&str]) -> Value {
    fields.iter().map(|field| object[field].clone()).collect()
}

#[test]
fn every_way_to_publish_takes_a_priority_and_confirms_it() {
    let mut jobs = named(&json!({"keep": "1h"}));
    for priority in [0, 100, -100] {
        let shown = (priority != 0).then_some(priority);
        assert_eq!(jobs.published(API_TOKEN, &json!({"priority": priority}), &["priority"]), json!([shown]));
    }
    let priorities = |tasks: &[Value]| Vec::from_iter(tasks.iter().map(|task| task["priority"].as_i64()));
    let listed = priorities(jobs.ok("GET", "/tasks", "")["data"].as_array().unwrap());
    assert_eq!(listed, [[None; 3], [Some(100); 3], [Some(-100); 3]].concat());
    let tasks = jobs.lease("limit=9");
    assert_eq!(priorities(&tasks), [[Some(100); 3], [None; 3], [Some(-100); 3]].concat());

    jobs.settle(&tasks[0], "ack");
    jobs.settle(&tasks[1], "nack?dead=true");
    for list in ["/tasks?state=finished", "/dead"] {
        assert_eq!(jobs.ok("GET", list, "")["data"][0]["priority"], 100, "{list}");
    }
    jobs.add(&["plain"]);
    jobs.ok("POST", "/dead/all/retry", "");
    assert_eq!(priorities(&jobs.lease("limit=2")), [Some(100), None], "a retry keeps it");
}

#[test]
fn a_priority_is_refused_where_it_cannot_apply() {
    let mut jobs = named(&json!({}));
    let ada = jobs.app.jwt("ada", &json!({}));
    for (token, options, status) in [
        (API_TOKEN, json!({"priority": 101}), 400),
        (API_TOKEN, json!({"priority": -101}), 400),
        (API_TOKEN, json!({"priority": 1.5}), 400),
        (API_TOKEN, json!({"priority": "high"}), 400),
        (API_TOKEN, json!({"priority": 1, "group": "g"}), 400),
        (&ada, json!({"priority": 1}), 403),
        (&ada, json!({"priority": -1}), 403),
    ] {
        assert_eq!(jobs.published(token, &options, &["status"]), json!([status]), "{options}");
    }
    assert_eq!(jobs.counts(), [0; 4]);
    jobs.publish_everywhere(&ada, &json!({"priority": 0, "group": "ada"}));
    assert_eq!(jobs.group("ada")["tasks"], 3);

    jobs.app.manage("PUT", "/channels/room:a", r#"{"pattern":"pub-sub"}"#);
    jobs.path = "/channels/room:a".to_owned();
    let mut statuses = |options| jobs.publish_everywhere(API_TOKEN, &options).map(|each| each["status"].as_u64());
    assert_eq!(statuses(json!({"priority": 1})), statuses(json!({"delay": "1s"})));
    assert_eq!(statuses(json!({"priority": 0})), [None, Some(200), None]);
}

#[test]
fn a_priority_takes_the_next_free_place_of_its_group_but_no_turn_of_another() {
    let mut jobs = Jobs::new(json!({"ordered": false, "groupLimit": 1}));
    jobs.add_lines("group=seller", 50);
    let running = jobs.lease("").remove(0);
    jobs.ok("POST", "/messages?group=other", "other");
    jobs.ok("POST", "/messages?group=seller&priority=1", "you won");
    jobs.settle(&running, "ack");
    assert_eq!(texts(&jobs.lease("limit=9"), "data"), ["other", "you won"]);
}

#[test]
fn the_receipt_of_a_repeat_says_so_and_confirms_only_what_is_stored() {
    let mut jobs = named(&json!({"ordered": false}));
    let seconds = jobs.app.node.seconds() + 3_600;
    let [first, later] = [seconds, seconds + 60].map(|time| rfc_3339(Duration::from_secs(time)));
    let fields = ["repeated", "at", "group", "priority"];
    let options = json!({"key": "k", "at": first, "group": "g", "priority": 2, "replace": true});
    let [receipt, ..] = jobs.publish_everywhere(API_TOKEN, &options);
    assert_eq!(pick(&receipt, &fields), json!([null, seconds * 1_000, "g", 2]));
    assert_eq!(jobs.published(API_TOKEN, &options, &fields), json!([true, seconds * 1_000, "g", 2]));

    for (field, value) in [("at", json!(later)), ("group", json!("h")), ("priority", json!(3))] {
        let mut changed = options.clone();
        changed[field] = value;
        let shown = jobs.published(API_TOKEN, &changed, &["repeated", "cursor", field]);
        assert_eq!((&shown[0], &shown[1]), (&json!(true), &receipt["cursor"]));
        assert!(shown[2].is_null() || shown[2] == receipt[field], "{field}: {shown}");
    }
    jobs.publish_everywhere(API_TOKEN, &json!({"key": "plain"}));
    assert_eq!(
        jobs.published(API_TOKEN, &json!({"key": "plain", "at": later}), &["repeated", "at"]),
        json!([true, null])
    );
    assert_eq!(jobs.counts(), [1, 1, 0, 0]);
}

#[test]
fn a_full_group_is_named_in_its_error_and_in_the_refusals() {
    let mut jobs = named(&json!({"groupSize": 3}));
    let ada = jobs.app.jwt("ada", &json!({}));
    for (token, options, group) in [(API_TOKEN, json!({"group": "acme"}), "acme"), (&ada, json!({}), "ada")] {
        jobs.publish_everywhere(token, &options);
        assert_eq!(jobs.published(token, &options, &["code", "group"]), json!(["group-full", group]));
        assert_eq!(jobs.group(group)["full"], true);
        let refusals = jobs.app.manage("GET", "/refusals?reason=group-full", "").to_string();
        assert!(refusals.contains(&format!(r#"The group \"{group}\""#)), "{refusals}");
    }
}

#[test]
fn a_cancel_of_a_group_deletes_only_its_waiting_tasks() {
    let mut jobs = Jobs::new(json!({"ordered": false, "groupLimit": 2, "backoff": 0}));
    jobs.add_lines("group=acme", 3_000);
    jobs.add_lines("group=acme&delay=1h", 5);
    let [dead, running] = <[Value; 2]>::try_from(jobs.lease("limit=2")).unwrap();
    jobs.settle(&dead, "nack?dead=true");
    jobs.ok("POST", "/messages?group=other", "other");
    assert_eq!(jobs.error("POST", "/tasks/all/cancel"), "400 malformed");

    let cancelled = jobs.ok("POST", "/tasks/all/cancel?group=acme", "")["data"].take();
    assert_eq!(cancelled, json!({"count": 3_003, "group": "acme"}));
    assert_eq!(jobs.app.metric(r#"wrs_tasks_deleted_total{reason="cancelled"}"#), 3_003);
    jobs.settle(&running, "nack");
    jobs.ok("POST", "/messages?group=acme", "new");
    assert_eq!(jobs.work_off(), ["other", running["data"].as_str().unwrap(), "new"]);
    assert_eq!(jobs.counts(), [0, 0, 0, 1]);
}

#[test]
fn a_replacement_waits_for_the_retries_of_a_task_that_has_started() {
    for queue in [json!({}), json!({"groupLimit": 3}), json!({"ordered": false})] {
        for at in ["", "&at=2020-01-01T00:00:00Z"] {
            let (mut jobs, edit) = (Jobs::new(queue.clone()), format!("/messages?group=g&replace=true{at}"));
            jobs.ok("POST", &edit, "January");
            let running = jobs.lease("").remove(0);
            jobs.ok("POST", &edit, "replaced");
            jobs.settle(&running, "nack?delay=1h");
            jobs.ok("POST", &edit, "February");
            assert_eq!((jobs.lease("limit=9"), jobs.group("g")["blocked"].take()), (vec![], json!(1)));

            jobs.ok("POST", &format!("/tasks/{}/run", running["cursor"].as_str().unwrap()), "");
            for (data, attempt) in [("January", 2), ("February", 1)] {
                let [task] = <[Value; 1]>::try_from(jobs.lease("limit=9")).unwrap();
                assert_eq!(pick(&task, &["data", "attempt"]), json!([data, attempt]));
                jobs.settle(&task, "ack");
            }
        }
    }
}

#[test]
fn a_bulk_action_with_as_of_affects_only_the_tasks_that_were_counted() {
    for (source, filter) in [("", ""), ("/groups?group=g", "&group=g")] {
        for action in ["/dead/all/discard?", "/dead/all/retry?", "/tasks/all/cancel?state=dead&"] {
            let mut jobs = Jobs::new(json!({"ordered": false}));
            jobs.add_lines("group=g", 3);
            let tasks = jobs.lease("limit=3");
            jobs.settle(&tasks[1], "nack?dead=true");
            let as_of = jobs.as_of(source);
            for task in [&tasks[0], &tasks[2]] {
                jobs.settle(task, "nack?dead=true");
            }
            let changed = jobs.ok("POST", &format!("{action}asOf={as_of}{filter}"), "")["data"].take();
            assert_eq!(
                (pick(&changed, &["count", "asOf"]), jobs.counts()[3]),
                (json!([1, as_of]), 2),
                "{action}{filter}"
            );
        }
        let mut jobs = Jobs::new(json!({"ordered": false}));
        jobs.ok("POST", "/messages?group=g&delay=5s", "due later");
        jobs.add_lines("group=g", 3);
        let as_of = jobs.as_of(source);
        jobs.ok("POST", "/messages?group=g", "added later");
        jobs.app.wait(10 * SECOND);
        let changed = jobs.ok("POST", &format!("/tasks/all/cancel?state=ready&asOf={as_of}{filter}"), "");
        assert_eq!((&changed["data"]["count"], jobs.counts()), (&json!(3), [2, 0, 0, 0]), "{filter}");
        for mistake in ["", "yesterday", "1.2"] {
            assert!(jobs.error("POST", &format!("/tasks/all/cancel?state=ready&asOf={mistake}")).starts_with("400"));
        }
        assert_eq!(jobs.counts(), [2, 0, 0, 0]);
    }
}

#[test]
fn a_paused_group_waits_while_the_others_continue() {
    for is_ordered in [true, false] {
        let mut jobs = Jobs::new(json!({"ordered": is_ordered}));
        for group in ["acme", "other"] {
            jobs.ok("POST", &format!("/messages?group={group}"), group);
        }
        let pause = jobs.ok("POST", "/pause?group=acme&for=30s", "")["data"].take();
        let end = pause["pausedUntil"].as_u64().unwrap();
        assert_eq!(pick(&pause, &["group", "for", "paused"]), json!(["acme", 30_000, true]));
        assert_eq!(end / 1_000, jobs.app.node.seconds() + 30);
        jobs.ok("POST", "/resume", "");
        assert_eq!(jobs.work_off(), ["other"]);
        assert_eq!(pick(&jobs.group("acme"), &["ready", "blocked", "paused", "pausedUntil"]), json!([0, 1, true, end]));
        jobs.app.wait(31 * SECOND);
        assert_eq!(jobs.work_off(), ["acme"]);

        // A pause without an end outlasts a timed one, and the response says so.
        for group in ["group=acme", ""] {
            jobs.ok("POST", &format!("/pause?{group}"), "");
            let pause = jobs.ok("POST", &format!("/pause?for=1s&{group}"), "")["data"].take();
            assert_eq!(pick(&pause, &["paused", "pausedUntil"]), json!([true, null]));
        }
        jobs.ok("POST", "/messages?group=acme", "later");
        let resumed = jobs.ok("POST", "/resume", r#"{"group":"acme"}"#)["data"].take();
        assert_eq!(resumed, json!({"group": "acme", "paused": false, "pausedUntil": null}));
        assert!(jobs.work_off().is_empty(), "the queue is still paused");
        jobs.ok("POST", "/resume", "");
        assert_eq!(jobs.work_off(), ["later"]);
    }
}

#[test]
fn an_empty_or_invalid_group_pauses_and_resumes_nothing() {
    let mut jobs = Jobs::new(json!({}));
    for (action, is_paused) in [("pause", false), ("resume", true)] {
        for (query, text) in [("?group=", ""), ("?group=a%0Ab", ""), ("", r#"{"group":""}"#), ("", r#"{"group":null}"#)]
        {
            let token = jobs.token.clone();
            assert_eq!(
                jobs.call_as(&token, "POST", &format!("/{action}{query}"), text).0,
                400,
                "{action}{query} {text}"
            );
        }
        assert_eq!(jobs.ok("GET", "", "")["data"]["paused"], is_paused);
        jobs.ok("POST", "/pause", "");
    }
}

#[test]
fn a_release_pauses_its_group_over_http_and_on_a_websocket() {
    let mut jobs = Jobs::new(json!({"ordered": false}));
    jobs.add_lines("group=http", 2);
    let task = jobs.lease("").remove(0);
    let worker = jobs.scoped("receive");
    assert_eq!(jobs.call_as(&worker, "POST", &of(&task, "release?delay=1m&pause=group"), "").0, 403);
    for mistake in ["pause=group", "delay=1m&pause=groups"] {
        assert!(jobs.error("POST", &of(&task, &format!("release?{mistake}"))).starts_with("400"), "{mistake}");
    }
    assert_eq!(jobs.ok("POST", &of(&task, "release?delay=1m&pause=group"), "")["data"], json!({"pause": "group"}));

    jobs.add_lines("group=socket", 2);
    let mut socket = jobs.socket("confirm=true");
    let lease = jobs.app.frames(&mut socket)[0]["lease"].take();
    let release = json!({"release": lease, "delay": "1m", "pause": "group"});
    assert_eq!(jobs.app.call(&mut socket, &release), [json!({"type": "ok"})]);
    jobs.ok("POST", "/messages?group=other", "other");
    assert_eq!(texts(&jobs.app.frames(&mut socket), "group"), ["other"]);
    jobs.app.wait(25 * SECOND);
    assert!(jobs.lease("").is_empty());
    jobs.app.wait(40 * SECOND);
    assert_eq!(jobs.lease("limit=9").iter().filter(|task| task["group"] != "other").count(), 4);
}

#[test]
fn the_largest_groups_are_listed_with_their_counts() {
    let mut jobs = Jobs::new(json!({"ordered": false, "groupLimit": 2}));
    jobs.add_lines("group=large", 6);
    jobs.add_lines("group=large&delay=1h", 2);
    let tasks = jobs.lease("limit=2");
    jobs.settle(&tasks[0], "nack?dead=true");
    jobs.add_lines("group=small", 1);
    jobs.add_lines("group=medium", 2);
    jobs.add_lines("", 20);

    let listed = jobs.ok("GET", "/groups", "")["data"].take();
    let groups = listed["groups"].as_array().unwrap();
    assert_eq!((texts(groups, "group"), &listed["complete"]), (vec!["large", "medium", "small"], &json!(true)));
    let large = json!({
        "group": "large", "tasks": 8, "ready": 1, "delayed": 2, "blocked": 3, "leased": 1, "dead": 1, "bytes": groups[0]["bytes"],
        "full": false, "paused": false, "pausedUntil": null,
    });
    assert_eq!((&groups[0], &jobs.group("large")), (&large, &large));
    assert!(groups[0]["bytes"].as_u64() > groups[1]["bytes"].as_u64());
    assert_eq!(jobs.ok("GET", "/groups?limit=1", "")["data"]["groups"], json!([large]));
    assert_eq!(pick(&jobs.group("absent"), &["group", "tasks", "bytes"]), json!(["absent", 0, 0]));
    for mistake in ["limit=0", "limit=101", "group=", "name=large", "group=large&paused=true"] {
        assert!(jobs.error("GET", &format!("/groups?{mistake}")).starts_with("400"), "{mistake}");
    }
}

#[test]
fn paused_groups_are_listed_even_without_tasks() {
    let mut jobs = Jobs::new(json!({}));
    jobs.add_lines("group=running", 2);
    jobs.add_lines("group=small", 1);
    for group in ["empty", "small"] {
        jobs.ok("POST", &format!("/pause?group={group}"), "");
    }
    let listed = jobs.ok("GET", "/groups?paused=true", "")["data"]["groups"].take();
    assert_eq!(texts(listed.as_array().unwrap(), "group"), ["small", "empty"]);
    assert_eq!(jobs.ok("GET", "", "")["data"]["pausedGroups"], 2);

    let (mut paged, mut after) = (Vec::new(), String::new());
    for is_last in [false, false, true] {
        let page = jobs.ok("GET", &format!("/groups?paused=true&limit=1{after}"), "")["data"].take();
        paged.extend(page["groups"].as_array().unwrap().iter().map(|group| group["group"].to_string()));
        assert_eq!(page["next"].is_null(), is_last);
        after = format!("&after={}", page["next"].as_str().unwrap_or_default());
    }
    paged.sort();
    assert_eq!(paged, ["\"empty\"", "\"small\""]);
    assert!(jobs.error("GET", "/groups?after=small").starts_with("400"));
}

#[test]
fn a_user_whose_id_is_no_valid_group_can_be_looked_up_paused_and_resumed() {
    let mut jobs = named(&json!({"ordered": false}));
    let (user, group) = (jobs.app.jwt("josé o", &json!({})), "jos%C3%A9%20o");
    jobs.publish_everywhere(&user, &json!({}));
    jobs.ok("POST", &format!("/pause?group={group}"), "");
    assert_eq!(pick(&jobs.group(group), &["group", "blocked", "paused"]), json!(["josé o", 3, true]));
    jobs.ok("POST", &format!("/resume?group={group}"), "");
    assert_eq!(jobs.group(group)["ready"], 3);
    assert_eq!(jobs.error("POST", "/pause?group=a%0Ab"), "400 malformed");
}

#[test]
fn a_blocked_task_shows_its_due_time() {
    let mut jobs = Jobs::new(json!({}));
    jobs.ok("POST", "/messages?group=g", "first");
    let seconds = jobs.app.node.seconds() + 60;
    jobs.ok("POST", &format!("/messages?group=g&at={}", rfc_3339(Duration::from_secs(seconds))), "timer");
    jobs.ok("POST", "/messages?group=g", "plain");
    let blocked = jobs.ok("GET", "/tasks?state=blocked", "")["data"].take();
    assert_eq!(
        [0, 1].map(|index| pick(&blocked[index], &["state", "due"])),
        [json!(["blocked", seconds * 1_000]), json!(["blocked", null])]
    );
}

#[test]
fn only_a_manager_sees_pauses_and_cancels_groups() {
    let mut jobs = named(&json!({"ownTasks": true}));
    jobs.ok("POST", "/messages?group=ada", "x");
    let ada = jobs.app.jwt("ada", &json!({}));
    let requests = [("GET", "/groups"), ("POST", "/pause"), ("POST", "/resume"), ("POST", "/tasks/all/cancel")];
    for (method, route) in requests {
        for token in [&ada, ""] {
            let (status, _) = jobs.call_as(token, method, &format!("{route}?group=ada"), "");
            assert!(matches!(status, 401 | 403), "{route}: {status}");
        }
    }
    assert_eq!(jobs.work_off(), ["x"]);
}
