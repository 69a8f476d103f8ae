//! Schedules that are created at run time. The storage's simulator covers failovers.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::{Value, json};

use super::app::{API_TOKEN, App, body};
use super::queues::{Jobs, start, texts};
use super::schedules::{due, logged, pass, runs};

const SECOND: Duration = Duration::from_secs(1);
const IN_FILE: &str =
    r#"WRS_SCHEDULES={"file-1":{"queue":"jobs:b","cron":"@yearly"},"file-2":{"queue":"jobs:b","cron":"@yearly"}}"#;

fn server(settings: &[&str]) -> Jobs {
    Jobs { app: start(settings), path: "/channels/jobs:a".to_owned(), token: API_TOKEN.to_owned() }
}

impl Jobs {
    fn schedule(&mut self, method: &str, rest: &str, definition: &str) -> (u16, Value) {
        let response = self.app.request(method, &format!("/schedules{rest}"), API_TOKEN, "", definition);
        (response.status, body(&response))
    }

    /// Returns the status.
    fn put_schedule(&mut self, name: &str, cron: &str) -> u16 {
        self.schedule("PUT", &format!("/{name}"), &json!({"queue": "jobs:a", "cron": cron}).to_string()).0
    }
}

#[test]
fn a_schedule_is_put_repeated_edited_and_erased() {
    let mut jobs = server(&[]);
    for method in ["GET", "DELETE"] {
        assert_eq!(jobs.schedule(method, "/digest:7", "").1["code"], "no-schedule");
    }
    let definition = "\u{feff}{\"queue\":\"jobs:a\",\"cron\":\"* * * * *\",\"timezone\":\"europe/berlin\",\"data\":123456789012345678901234567890}\r\n";
    let (status, created) = jobs.schedule("PUT", "/digest%3A7", definition);
    let shown = |field: &str| created["data"][field].clone();
    assert_eq!(
        (status, json!(["name", "timezone", "next", "source"].map(shown))),
        (201, json!(["digest:7", "Europe/Berlin", due(0), "api"]))
    );
    pass(&mut jobs.app, 0);
    assert_eq!(jobs.schedule("PUT", "/digest:7", definition).0, 200);
    jobs.app.wait(3 * SECOND);
    let task = jobs.lease("").remove(0);
    let data = format!(r#"{{"due":{},"data":123456789012345678901234567890}}"#, due(0));
    assert_eq!(json!([task["name"], task["group"], task["data"]]), json!(["digest:7", "schedule:digest:7", data]));
    jobs.settle(&task, "ack");

    // What a client has read can be put again.
    let mut read = jobs.schedule("GET", "/digest:7", "").1["data"].take();
    assert_eq!(json!([read["last"], read["lastState"]]), json!([due(0), "finished"]));
    read["data"] = Value::Null;
    assert_eq!(jobs.schedule("PUT", "/digest:7", &read.to_string()).0, 200);
    pass(&mut jobs.app, 5);
    // Three runs are skipped, and the fourth is replaced.
    assert_eq!((runs(&mut jobs), logged(&jobs.app, "schedule-missed")), (vec![due(5)], 2));

    assert_eq!(jobs.schedule("DELETE", "/digest:7", "").0, 200);
    pass(&mut jobs.app, 7);
    assert_eq!(jobs.put_schedule("digest:7", "* * * * *"), 201);
    jobs.app.wait(3 * SECOND);
    assert_eq!(runs(&mut jobs), [0; 0], "creating it again adds no missed run");
    pass(&mut jobs.app, 8);
    assert_eq!(runs(&mut jobs), [due(8)]);
}

#[test]
fn a_mistake_is_named_and_a_name_of_the_file_is_refused() {
    let mut jobs = server(&[IN_FILE]);
    for (name, definition, cause) in [
        ("a", "", "JSON object"),
        ("a", r#"{"queue":"jobs:a"}"#, "cron is missing"),
        ("a", r#"{"queue":"jobs:a","cron":"0 0 30 2 *"}"#, "never fires"),
        ("a", r#"{"queue":"jobs:a","cron":"@daily","tz":"UTC"}"#, "unknown field"),
        ("a", r#"{"queue":"jobs:a","cron":"@daily","timezone":"Berlin"}"#, "time zone"),
        ("a", r#"{"queue":"room:1","cron":"@daily"}"#, "namespace of work queues"),
        ("a", r#"{"queue":"jobs:a","cron":"@daily","name":"b"}"#, "name in the path"),
        ("a", r#"{"queue":"jobs:a","cron":"@daily","disabled":true}"#, "remove it to enable"),
        ("a?timezone=UTC", r#"{"queue":"jobs:a","cron":"@daily"}"#, "in the JSON body"),
        ("a", r#"{"queue":"jobs:a","cron":"@daily","timezone":"est"}"#, "America/New_York"),
        ("a", r#"{"queue":"jobs:a","cron":"@daily","timezone":"MST"}"#, "Etc/GMT+7"),
        (&"x".repeat(101), r#"{"queue":"jobs:a","cron":"@daily"}"#, "1 to 100"),
        ("a%20b", r#"{"queue":"jobs:a","cron":"@daily"}"#, "invalid name"),
    ] {
        let (status, problem) = jobs.schedule("PUT", &format!("/{name}"), definition);
        assert!(status == 400 && problem.to_string().contains(cause), "{problem}");
    }
    for method in ["PUT", "DELETE"] {
        assert_eq!(jobs.schedule(method, "/file-1", "").1["code"], "schedule-in-file");
    }
    assert_eq!(jobs.schedule("GET", "/file-1", "").1["data"]["source"], "file");
    for method in ["GET", "PUT", "DELETE"] {
        assert_eq!(jobs.app.request(method, "/schedules/a", "", "", "").status, 401);
    }
}

#[test]
fn an_edit_cannot_introduce_an_abbreviation_and_the_file_only_warns_of_one() {
    let mut jobs = server(&[r#"WRS_SCHEDULES={"file":{"queue":"jobs:b","cron":"@yearly","timezone":"EST"}}"#]);
    assert_eq!(jobs.put_schedule("a", "@daily"), 201);
    jobs.app.wait(3 * SECOND);
    for name in ["/a", "/b"] {
        let (status, problem) = jobs.schedule("PUT", name, r#"{"queue":"jobs:a","cron":"@daily","timezone":"EST"}"#);
        assert!(status == 400 && problem.to_string().contains("Etc/GMT+5"), "{problem}");
    }
    assert_eq!(jobs.schedule("GET", "/a", "").1["data"]["timezone"], "UTC");
    assert!(jobs.schedule("GET", "/file", "").1["warnings"].to_string().contains("America/New_York"));
}

#[test]
fn a_name_can_contain_any_id_and_so_can_the_name_of_its_task() {
    let mut jobs = server(&["WRS_ESCAPES=true"]);
    for (minute, name) in (0..).zip(["digest:ada+1@example.com", "digest:auth0|jos!C3!A9", &"x".repeat(100)]) {
        let path = name.replace('|', "%7C");
        assert_eq!(jobs.put_schedule(&path, "* * * * *"), 201);
        pass(&mut jobs.app, minute);
        assert_eq!(jobs.schedule("DELETE", &format!("/{path}"), "").0, 200);
        let header = format!("WRS-Name: {name}\r\n");
        assert_eq!(jobs.app.request("POST", "/channels/jobs:a/messages", API_TOKEN, &header, "x").status, 200);
        let tasks = jobs.lease("limit=9&for=1h");
        assert_eq!((texts(&tasks, "name"), &tasks[0]["group"]), (vec![name; 2], &json!(format!("schedule:{name}"))));
    }
}

#[test]
fn schedules_and_tasks_share_the_storage_of_their_namespace() {
    let namespaces =
        json!({"jobs": {"pattern": "work-queue", "maxStorage": "64KiB"}, "free": {"pattern": "work-queue"}});
    let mut jobs =
        Jobs { app: App::start(&namespaces, &["WRS_DATA_DIR=data"]), path: String::new(), token: API_TOKEN.to_owned() };
    let data = "x".repeat(40_000);
    let put = |jobs: &mut Jobs, name: &str, queue: &str| {
        jobs.schedule("PUT", name, &json!({"queue": queue, "cron": "@yearly", "data": data}).to_string())
    };
    let add = |jobs: &mut Jobs| jobs.app.request("POST", "/channels/jobs:a/messages", API_TOKEN, "", &data).status;
    assert_eq!([put(&mut jobs, "/a", "jobs:a").0, put(&mut jobs, "/a", "jobs:a").0], [201, 200]);
    let (status, problem) = put(&mut jobs, "/b", "jobs:b");
    assert!(problem["code"] == "storage-full" && problem.to_string().contains("maxStorage"), "{problem}");
    assert_eq!(add(&mut jobs), status);
    assert_eq!([put(&mut jobs, "/a", "free:a").0, add(&mut jobs)], [200, 200]);
}

#[test]
fn runs_that_are_due_together_share_their_syncs() {
    const COUNT: usize = 300;
    let mut jobs = server(&[]);
    for tenant in 0..COUNT {
        assert_eq!(jobs.put_schedule(&format!("digest:{tenant}"), "0 * * * *"), 201);
    }
    jobs.app.wait(3 * SECOND);
    let before = jobs.app.metric("wrs_storage_syncs_total");
    pass(&mut jobs.app, 60);
    let syncs = jobs.app.metric("wrs_storage_syncs_total") - before;
    assert!(jobs.app.metric("wrs_schedule_runs_total") == COUNT && (1..=6).contains(&syncs), "{syncs} syncs");
}

#[test]
fn the_pages_of_the_list_have_each_schedule_once_and_each_gets_its_run() {
    let mut jobs = server(&[IN_FILE]);
    let names: BTreeSet<String> = (0..100).map(|tenant| format!("a-name-with-a-long-start:{tenant}")).collect();
    for name in &names {
        assert_eq!(jobs.put_schedule(name, "* * * * *"), 201);
    }
    for limit in [1, 2, 7, 1_000] {
        let (mut listed, mut after) = (Vec::new(), Some(String::new()));
        while let Some(position) = after {
            let (_, page) = jobs.schedule("GET", &format!("?limit={limit}&after={position}"), "");
            let rows = page["data"].as_array().unwrap();
            assert!(rows.len() <= limit);
            listed.extend(texts(rows, "name").into_iter().map(str::to_owned));
            after = page["next"].as_str().map(str::to_owned);
        }
        assert_eq!((listed.len(), &listed[..2]), (102, &["file-1".to_owned(), "file-2".to_owned()][..]), "{limit}");
        assert_eq!(BTreeSet::from_iter(listed.split_off(2)), names);
    }
    jobs.app.wait(3 * SECOND);
    pass(&mut jobs.app, 0);
    assert_eq!(runs(&mut jobs), [due(0); 100]);
}

#[test]
fn a_refused_run_is_logged_once_and_added_when_there_is_room_and_a_corrected_clock_is_followed() {
    let mut jobs = server(&[]);
    assert_eq!((jobs.put_schedule("tick", "* * * * *"), jobs.patch(json!({"size": 1})).0), (201, 200));
    jobs.add(&["in the way"]);
    pass(&mut jobs.app, 0);
    jobs.app.wait(10 * SECOND);
    assert_eq!((jobs.work_off(), logged(&jobs.app, "schedule-refused")), (vec![json!("in the way")], 1));
    jobs.app.wait(15 * SECOND);
    assert_eq!(runs(&mut jobs), [due(0)]);

    for minute in [100_000, 1, 2] {
        pass(&mut jobs.app, minute);
        jobs.app.wait(2 * SECOND);
        assert!(runs(&mut jobs) == [due(minute)] || minute == 1, "{minute}");
    }
    assert_eq!(logged(&jobs.app, "schedule-clock-reset"), 1);
}

#[test]
fn only_a_manager_can_publish_with_the_name_or_the_group_of_a_stored_schedule() {
    let mut jobs = server(&[]);
    jobs.put_schedule("digest", "@yearly");
    jobs.app.wait(3 * SECOND);
    let user = jobs.app.jwt("ada", &json!({"wrs": {"send": ["jobs:*"]}}));
    let scoped = jobs.scoped("send");
    let mut post = |token: &str, target: &str, name: &str| {
        jobs.app.request("POST", &format!("/channels/{target}"), token, &format!("WRS-Name: {name}\r\n"), "x").status
    };
    for (token, status) in [(&*user, 403), (&scoped, 403), (API_TOKEN, 200)] {
        assert_eq!([post(token, "jobs:a/messages", "digest"), post(token, "jobs:a/messages", "other")], [status, 200]);
    }
    assert_eq!(post(&scoped, "jobs:a/messages?group=schedule:digest", "other"), 403);
    assert_eq!(post(&user, "jobs:b/messages", "digest"), 200);
}

#[test]
fn a_schedule_whose_queue_is_gone_keeps_its_node_from_joining_another_cluster() {
    let mut jobs = server(&["WRS_CLUSTER_SECRET=0123456789abcdef0123456789abcdef"]);
    // A refusal is immediate. Otherwise the node dials that address, where nobody responds.
    let is_refused = |jobs: &mut Jobs| {
        let conn = jobs.app.send("POST", "/cluster/join/127.0.0.1:4001", API_TOKEN, "", "");
        jobs.app.wait(SECOND / 10);
        let response = jobs.app.node.response(conn);
        response
            .is_some_and(|response| response.status == 409 && body(&response).to_string().contains("stored schedules"))
    };
    assert_eq!(jobs.put_schedule("digest", "@yearly"), 201);
    jobs.app.wait(3 * SECOND);
    jobs.app.manage("DELETE", "/channels/jobs:a", "");
    assert!(is_refused(&mut jobs));
    jobs.app.wait(10 * SECOND);
    assert_eq!(jobs.app.manage("GET", "/channels", ""), json!([]));
    assert!(is_refused(&mut jobs));
    assert_eq!(jobs.schedule("DELETE", "/digest", "").0, 200);
    assert!(!is_refused(&mut jobs));
}
