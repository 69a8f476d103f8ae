//! The checks for what 0.12 was the first to record: priorities, the counts and pauses of groups, the options of keys, schedules that
//! count towards `maxStorage`, and rooms that a `PATCH` keeps.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde_json::{Map, Value, json};
use wrs_tests::real::{API_TOKEN, until};

use crate::data_0_2::items;
use crate::data_0_3::Node;
use crate::data_durable::{assert_contains, contains};
use crate::format_10::Queue;
use crate::format_13::has_passed;
use crate::{started_tasks, text};

impl Queue<'_> {
    /// The largest groups come first, each with its counts and bytes. A restore changes the states of tasks, and so does a timer.
    pub(crate) fn check_group_counts(&self, groups: &[Value]) {
        let comparable = |groups: &[Value]| -> Value {
            let summary = |group: &Value| {
                let mut summary = group.clone();
                let states: &[&str] = match (self.is_restored, self.wanted.get("superseded")) {
                    (true, _) => &["ready", "delayed", "blocked", "leased"],
                    (false, Some(_)) => &["ready", "delayed", "blocked"],
                    (false, None) => &[],
                };
                summary["merged"] =
                    states.iter().map(|state| summary[state].take().as_u64().unwrap()).sum::<u64>().into();
                (text(&group["group"]), summary)
            };
            groups.iter().filter(|group| started_tasks::has_recorded_counts(self, group)).map(summary).collect()
        };
        let (expected, mut last) = (comparable(groups), Value::Null);
        until(&format!("the groups are {expected}"), || {
            last = self.groups("");
            let found = comparable(items(&last["groups"]));
            let has_same_names = found.as_object().map(Map::len) == expected.as_object().map(Map::len);
            (last["complete"] == true && has_same_names && contains(&found, &expected)).then_some(())
        });
        assert!(items(&last["groups"]).iter().rev().is_sorted_by_key(|group| group["tasks"].as_u64()), "{last}");
    }

    /// Each group runs by priority and then by age, with its retried dead letters and a further task of priority 20.
    pub(crate) fn check_priorities(&self, ranks: &Value) {
        assert_eq!(self.manage("POST", "/dead/all/retry", &[], ""), 200);
        for group in ranks.as_object().unwrap().keys() {
            let group = if group.is_empty() { String::new() } else { format!("&group={group}") };
            assert_eq!(self.manage("POST", &format!("/messages?priority=20{group}"), &[], "further"), 200);
        }
        assert_eq!(self.drain(), *ranks);
    }

    /// A group's pause lasts until its exact end or for ever, even without tasks. Only the other groups run until it is resumed.
    pub(crate) fn check_group_pauses(&self, pauses: &Value) {
        let mut paused = pauses["until"].as_object().unwrap().clone();
        paused.retain(|_, end| !has_passed(end));
        let shown = || -> Map<String, Value> {
            let listed = self.groups("?paused=true");
            items(&listed["groups"]).iter().map(|group| (text(&group["group"]), group["pausedUntil"].clone())).collect()
        };
        until(&format!("the paused groups are {paused:?}"), || (shown() == paused).then_some(()));

        // The release that has paused its group ends with that pause.
        let (mut tasks, timer) = (pauses["tasks"].clone(), &pauses["timer"]);
        if !paused.contains_key(&text(&timer["group"])) {
            tasks[text(&timer["group"])] = json!([timer["data"]]);
        }
        let tasks = tasks.as_object().unwrap().clone().into_iter().filter(|(_, data)| !items(data).is_empty());
        let (held, free): (Map<_, _>, Map<_, _>) = tasks.partition(|(group, _)| paused.contains_key(group));
        assert_eq!(self.drain(), json!(free));
        for group in paused.keys() {
            assert_eq!(self.manage("POST", &format!("/resume?group={group}"), &[], ""), 200);
        }
        assert_eq!((self.drain(), shown()), (json!(held), Map::new()));
    }

    /// The repeat of a key confirms the stored options instead of its own, even if the task has finished.
    pub(crate) fn check_receipts(&self, receipts: &[Value]) {
        for recorded in receipts {
            let (key, receipt) = (text(&recorded["key"]), &recorded["receipt"]);
            let group = receipt["group"].as_str().map(|group| format!("&group={group}")).unwrap_or_default();
            let path = self.channel.below("messages", &format!("&priority=1&at=2020-01-01T00:00:00Z{group}"));
            let found = self.node.server.send("POST", &path, &[("Idempotency-Key", &key)], &key).json();
            assert_contains(&found["data"], receipt);
            assert_eq!(found["data"]["repeated"], true, "{found}");
        }
    }

    fn groups(&self, query: &str) -> Value {
        self.node.manage(&format!("{}/groups{query}", self.channel.resource()))
    }

    /// Acknowledges one task at a time until none comes, and returns the data of each group in its order.
    fn drain(&self) -> Value {
        let mut done: BTreeMap<String, Vec<Value>> = BTreeMap::new();
        let lease = || self.node.server.post(&self.channel.below("leases", "&wait=200ms"), "").json();
        while let Some(task) = lease()["data"].get(0) {
            done.entry(task["group"].as_str().unwrap_or_default().to_owned()).or_default().push(task["data"].clone());
            assert_eq!(self.manage("POST", &format!("/leases/{}/ack", text(&task["lease"])), &[], ""), 200);
        }
        json!(done)
    }
}

/// The statuses of a task that fits only without the stored schedules of its namespace, and of one that fits beside them.
pub(crate) fn add_beside_schedules(node: &Node, charged: &Value) -> [u16; 2] {
    let post = |path: &str, body: &str| {
        node.server.post(&format!("/channels/{}/{path}?auth={API_TOKEN}", text(&charged["channel"])), body)
    };
    ["refused", "accepted"].map(|size| {
        let response = post("messages", &"q".repeat(charged[size].as_u64().unwrap() as usize));
        if let Some(cursor) = response.json()["data"]["cursor"].as_str() {
            assert_eq!(post(&format!("tasks/{cursor}/cancel"), "").status, 200);
        }
        response.status
    })
}

/// Deletes the schedules that count towards `maxStorage`, and their runs.
pub(crate) fn delete_charged_schedules(node: &Node, store: &Value) {
    let is_charged = |schedule: &&Value| items(&store["charged"]["schedules"]).contains(&schedule["name"]);
    for schedule in items(&store["storedSchedules"]).iter().filter(is_charged) {
        let (name, queue) = (text(&schedule["name"]), text(&schedule["definition"]["queue"]));
        assert_eq!(node.server.delete(&format!("/schedules/{name}?auth={API_TOKEN}")).status, 200);
        let cancel = format!("/channels/{queue}/tasks/all/cancel?state=ready&auth={API_TOKEN}");
        assert_eq!(node.server.post(&cancel, "").status, 200);
    }
}

/// The time at which a room that was just used would be gone, unless a `PATCH` has kept it.
pub(crate) fn expiry_of(wanted: &Value) -> Instant {
    Instant::now() + Duration::from_millis(wanted["timeout"].as_u64().unwrap()) + Duration::from_secs(2)
}
