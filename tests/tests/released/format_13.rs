//! The checks for what 0.11 was the first to record: timers on the wall clock, timed pauses, unordered groups, the sizes of groups, and
//! stored schedules.
//!
//! The recorded times are up to a year after the recording. The checks hold before and after them.

use std::collections::BTreeSet;
use std::time::{Duration, UNIX_EPOCH};

use serde_json::{Value, json};
use wrs_core::unstable::time::rfc_3339;
use wrs_tests::real::{API_TOKEN, until};

use crate::data_0_2::items;
use crate::data_0_3::{Node, now, offset};
use crate::data_durable::{assert_contains, contains};
use crate::format_10::{Queue, latest_yearly_run};
use crate::text;

pub(crate) fn has_passed(time: &Value) -> bool {
    time.as_u64().is_some_and(|time| u128::from(time) <= UNIX_EPOCH.elapsed().unwrap().as_millis())
}

/// A task with a `due` time is ready after it. One that waits for a backoff has none, because its clock has stood still.
fn as_of_now(task: &Value) -> Value {
    let mut task = task.clone();
    if has_passed(&task["due"]) {
        task.as_object_mut().unwrap().remove("due");
        task["state"] = "ready".into();
    }
    task
}

fn by_cursor(mut tasks: Vec<Value>) -> Vec<Value> {
    tasks.sort_by_key(|task| offset(&task["cursor"]));
    tasks
}

impl Queue<'_> {
    /// The queue has exactly these tasks, so a moved or cancelled timer stays away. Workers get those that are due, and no others.
    pub(crate) fn check_timers(&self, timers: &[Value]) {
        let states = ["ready", "delayed", "leased", "blocked", "dead"];
        until(&format!("the queue lists {timers:?}"), || {
            let listed = by_cursor(states.into_iter().flat_map(|state| self.list(state)).collect());
            contains(&json!(listed), &timers.iter().map(as_of_now).collect()).then_some(())
        });
        if let Some(pause) = self.wanted.get("pause") {
            self.check_pause(&pause["until"]);
        }
        let mut others = timers.to_vec();
        for group in items(&self.wanted["moves"]) {
            let first = others.iter().position(|task| task["group"] == *group).unwrap();
            self.check_move(&others.remove(first));
        }
        let due = others.iter().map(as_of_now).filter(|task| task["state"] == "ready");
        let due = due.map(|task| json!({"cursor": task["cursor"], "data": task["data"]}));
        assert_contains(&json!(by_cursor(self.lease())), &due.collect());
    }

    /// A timed pause lasts until its exact end, and any other until the queue is resumed.
    fn check_pause(&self, end: &Value) {
        if has_passed(end) {
            return until("the pause has ended", || (self.node.describe(self.wanted)["paused"] == false).then_some(()));
        }
        assert_contains(&self.node.describe(self.wanted), &json!({"paused": true, "pausedUntil": end}));
        assert!(self.lease().is_empty());
        assert_eq!(self.manage("POST", "/resume", &[], ""), 200);
    }

    /// Its group still finds the timer.
    fn check_move(&self, timer: &Value) {
        let (server, due) = (self.node.server, Duration::from_secs(now() + 3_600));
        let options = format!("&group={}&replace=true&at={}", text(&timer["group"]), rfc_3339(due));
        let receipt = server.post(&self.channel.below("messages", &options), "again").json();
        let task = |cursor: &Value| server.get(&self.channel.below(&format!("tasks/{}", text(cursor)), ""));
        let moved = json!({"state": "delayed", "due": due.as_secs() * 1_000});
        assert_contains(&task(&receipt["data"]["cursor"]).json()["data"], &moved);
        assert_eq!(task(&timer["cursor"]).status, 404, "{timer}");
    }

    /// Each group has exactly the room that its stored tasks have left, in any state.
    pub(crate) fn check_group_sizes(&self) {
        for (group, room) in self.wanted["room"].as_object().into_iter().flatten() {
            let (room, path) =
                (room.as_u64().unwrap() as usize, self.channel.below("messages", &format!("&group={group}")));
            let statuses = Vec::from_iter((0..=room).map(|_| self.node.server.post(&path, "further").status));
            assert_eq!(statuses, [vec![200; room], vec![429]].concat(), "{group}");
        }
    }

    /// Empties an unordered queue. The ready tasks keep their turns, and each task that is not delayed or dead comes once.
    pub(crate) fn check_turns(&self, turns: &[Value]) {
        let lists = &self.wanted["lists"];
        // A restore has ended the lease, and its task waits for a long backoff.
        let leased = if self.is_restored { &[] } else { items(&lists["leased"]) };
        let delayed = items(&lists["delayed"]).len() + items(&lists["leased"]).len() - leased.len();
        until("the delayed tasks are listed", || (self.list("delayed").len() == delayed).then_some(()));
        assert_contains(&json!(self.list("dead")), &lists["dead"]);
        self.check_group_sizes();

        let mut held = self.lease();
        let first = held.iter().map(|task| task["data"].clone()).filter(|data| turns.contains(data));
        assert_eq!(Vec::from_iter(first), turns);
        let valid = leased.iter().zip(items(&self.wanted["leases"]["valid"]));
        held.extend(valid.map(|(task, lease)| json!({"data": task["data"], "lease": lease})));
        let mut done = BTreeSet::new();
        while !held.is_empty() {
            for task in held {
                assert!(task["data"] == "further" || done.insert(text(&task["data"])), "{task} is repeated");
                assert_eq!(self.manage("POST", &format!("/leases/{}/ack", text(&task["lease"])), &[], ""), 200);
            }
            held = self.lease();
        }
        let stored = items(&lists["ready"]).iter().chain(items(&lists["blocked"])).chain(leased);
        assert_eq!(done, stored.map(|task| text(&task["data"])).collect());
    }

    fn list(&self, state: &str) -> Vec<Value> {
        items(&self.node.manage(&format!("{}/tasks?state={state}", self.channel.resource()))).to_vec()
    }

    fn lease(&self) -> Vec<Value> {
        let leased = self.node.server.post(&self.channel.below("leases", "&limit=100"), "").json();
        leased["data"].as_array().unwrap().clone()
    }
}

/// Each schedule keeps its definition, and its last run until another is due. It then adds the latest, which replaces one that still
/// waits. A deleted schedule leaves its task, and no last run.
pub(crate) fn check_stored_schedules(node: &Node, store: &Value) {
    let found = |schedule: &Value| {
        let (name, queue) = (&schedule["name"], text(&schedule["definition"]["queue"]));
        let lists = ["ready", "blocked"].map(|state| node.manage(&format!("/channels/{queue}/tasks?state={state}")));
        let runs = lists.iter().flat_map(items).filter(|task| task["name"] == *name);
        let runs: Value = runs.map(|task| serde_json::from_str::<Value>(&text(&task["data"])).unwrap()).collect();
        json!([node.manage(&format!("/schedules/{}", text(name))), runs])
    };
    let expected = |schedule: &Value| {
        // A schedule without `yearly` runs every minute.
        let latest = schedule["yearly"].as_array().map_or(now() as i64 / 60 * 60_000, |time| latest_yearly_run(time));
        let mut shown = schedule["definition"].clone();
        if Some(latest) <= store["stopped"].as_i64() {
            (shown["last"], shown["lastState"]) = (schedule["last"].clone(), schedule["lastState"].clone());
            return json!([shown, schedule["runs"]]);
        }
        (shown["last"], shown["lastState"]) = (latest.into(), "ready".into());
        json!([shown, [{"due": latest, "data": schedule["definition"]["data"]}]])
    };
    for schedule in items(&store["storedSchedules"]) {
        until(&format!("{schedule} continues"), || contains(&found(schedule), &expected(schedule)).then_some(()));
    }
    assert_eq!(items(&node.manage("/schedules")).len(), items(&store["storedSchedules"]).len());
    for schedule in items(&store["deletedSchedules"]) {
        assert_contains(&found(schedule), &json!([null, schedule["runs"]]));
        let path = format!("/schedules/{}?auth={API_TOKEN}", text(&schedule["name"]));
        assert_eq!(node.server.send("PUT", &path, &[], &schedule["definition"].to_string()).status, 201);
        assert_contains(&found(schedule), &json!([{"last": null}, schedule["runs"]]));
    }
}
