//! The checks for what 0.6 was the first to record: the pauses, limits and totals of queues, replacements, and schedules.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use wrs_tests::real::{API_TOKEN, Channel, until};

use crate::data_0_2::items;
use crate::data_0_3::{Node, now};
use crate::data_durable::assert_contains;
use crate::text;

/// A recorded queue on a running node.
pub(crate) struct Queue<'a> {
    pub node: Node<'a>,
    pub channel: &'a Channel,
    pub wanted: &'a Value,
    pub is_restored: bool,
}

impl Queue<'_> {
    /// Leaves the queue without a pause or a limit, so that the later checks can empty it.
    pub(crate) fn check_controls(&self) {
        if let Some(activity) = self.wanted.get("activity") {
            self.check_activity(activity);
        }
        if let Some(leases) = self.wanted["allowance"]["leases"].as_u64() {
            // The stored leases count towards the concurrency, and the last lease towards the rate.
            assert_eq!(self.lease_all(), leases + self.ended_leases());
            assert_eq!(self.manage("PATCH", "", &[], r#"{"queue":{"concurrency":-1,"rate":false}}"#), 200);
        }
        if let Some(replacements) = self.wanted.get("replacements") {
            self.check_replacements(replacements);
        }
    }

    /// The stored runs are years old. An unchanged schedule adds its latest run, which replaces one that still waits. An edited
    /// schedule only keeps its `last`.
    pub(crate) fn check_schedules(&self) {
        let schedules = items(&self.wanted["schedules"]);
        let due = |schedule: &Value| schedule["yearly"].as_array().map(|time| latest_yearly_run(time));
        let expected: BTreeMap<String, Value> = schedules
            .iter()
            .map(|schedule| (text(&schedule["name"]), due(schedule).map_or(schedule["last"].clone(), Value::from)))
            .collect();
        until(&format!("the last runs are {expected:?}"), || {
            let shown = self.node.manage("/schedules");
            let last_runs = items(&shown).iter().map(|schedule| (text(&schedule["name"]), schedule["last"].clone()));
            (last_runs.collect::<BTreeMap<_, _>>() == expected).then_some(())
        });

        let tasks = ["ready", "blocked"].map(|state| format!("{}/tasks?state={state}", self.channel.resource()));
        let tasks = tasks.map(|path| self.node.manage(&path));
        let mut found: Vec<&Value> = tasks.iter().flat_map(items).collect();
        found.sort_by_key(|task| text(&task["name"]));
        let payload = |task: &Value| serde_json::from_str::<Value>(&text(&task["data"])).unwrap();
        let found = found.into_iter().map(|task| json!([task["name"], payload(task)]));
        let runs = schedules
            .iter()
            .filter_map(|schedule| Some(json!([schedule["name"], {"due": due(schedule)?, "data": schedule["data"]}])));
        assert_contains(&found.collect(), &runs.collect());

        let shown = self.node.manage("/schedules");
        for schedule in schedules.iter().filter(|schedule| schedule.get("state").is_some()) {
            let found = items(&shown).iter().find(|found| found["name"] == schedule["name"]).unwrap();
            assert_eq!(found["lastState"], schedule["state"], "{found}");
        }
    }

    /// The totals continue, and a restore adds the leases that it has ended. A paused queue leases nothing.
    fn check_activity(&self, activity: &Value) {
        let mut activity = activity.clone();
        activity["totals"]["failed"] = (activity["totals"]["failed"].as_u64().unwrap() + self.ended_leases()).into();
        // A backup has no series of failures.
        if self.is_restored
            && let Some(failing_for) = activity.get_mut("failingFor")
        {
            *failing_for = 0.into();
        }
        assert_contains(&self.node.describe(self.wanted), &activity);
        if activity["paused"] == true {
            assert_eq!(self.lease_all(), 0);
            assert_eq!(self.manage("POST", "/resume", &[], ""), 200);
        }
        if self.wanted["failing"] == true {
            self.check_failures(activity["failingFor"].as_u64().unwrap());
        }
    }

    /// The number of leases that a restore has ended.
    fn ended_leases(&self) -> u64 {
        if self.is_restored { items(&self.wanted["lists"]["leased"]).len() as u64 } else { 0 }
    }

    /// Each group gets a further replacement. The check of the queue's order then shows which tasks those have spared.
    fn check_replacements(&self, replacements: &Value) {
        for cursor in items(&replacements["gone"]) {
            let task = self.channel.below(&format!("tasks/{}", text(cursor)), "");
            assert_eq!(self.node.server.get(&task).status, 404, "{cursor}");
        }
        for (group, headers) in replacements["headers"].as_object().unwrap() {
            let headers = headers.as_object().unwrap().iter();
            let headers: Vec<_> = headers.map(|(name, value)| (name.as_str(), value.as_str().unwrap())).collect();
            let path = format!("/messages?replace=true&group={group}");
            assert_eq!(self.manage("POST", &path, &headers, &text(&replacements["data"])), 200, "{group}");
        }
    }

    fn lease_all(&self) -> u64 {
        let leased = self.node.server.post(&self.channel.below("leases", "&limit=100"), "").json();
        leased["data"].as_array().unwrap().len() as u64
    }

    /// Returns the status of a request with the API token.
    pub(crate) fn manage(&self, method: &str, path: &str, headers: &[(&str, &str)], body: &str) -> u16 {
        let bearer = format!("Bearer {API_TOKEN}");
        let headers = [headers, &[("Authorization", &bearer)]].concat();
        self.node.server.send(method, &format!("{}{path}", self.channel.resource()), &headers, body).status
    }
}

/// The latest past time with this month, day, hour and minute in UTC, in Unix milliseconds.
pub(crate) fn latest_yearly_run(time: &[Value]) -> i64 {
    let [month, day, hour, minute] = [0, 1, 2, 3].map(|field| time[field].as_i64().unwrap() as i8);
    let now = jiff::Timestamp::from_second(now() as i64).unwrap();
    let this_year = jiff::tz::Offset::UTC.to_datetime(now).year();
    let runs = [this_year, this_year - 1].map(|year| jiff::civil::datetime(year, month, day, hour, minute, 0, 0));
    let runs = runs.map(|run| jiff::tz::Offset::UTC.to_timestamp(run).unwrap());
    runs.into_iter().find(|run| *run <= now).unwrap().as_millisecond()
}
