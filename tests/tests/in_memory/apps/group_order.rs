//! A group's tasks keep their order when a client sends several at once, and retries those that a full queue has refused.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};
use wrs_tests::kit::client::frame;
use wrs_tests::mutation::{self, Mutation};
use wrs_tests::sim::cluster::replay::{run_in_parallel, seeds};
use wrs_tests::sim::random::Random;

use super::app::{API_TOKEN, App, Socket, body, request_text};
use super::queues::{Jobs, start, texts};

const SECOND: Duration = Duration::from_secs(1);

fn named_queue(queue: &Value) -> Jobs {
    let mut app = start(&[]);
    app.manage("PUT", "/channels/jobs:a", &json!({"queue": queue}).to_string());
    Jobs { app, path: "/channels/jobs:a".to_owned(), token: API_TOKEN.to_owned() }
}

fn task(group: Option<&str>, data: &str) -> Value {
    let mut task = json!({"channels": ["jobs:a"], "data": data});
    if let Some(group) = group {
        task["group"] = group.into();
    }
    task
}

fn post(jobs: &mut Jobs, messages: &[Value]) -> Vec<Value> {
    let results =
        jobs.app.manage("POST", "/messages?keys=strict&errors=each", &json!({"messages": messages}).to_string());
    results.as_array().unwrap().clone()
}

fn statuses(results: &[Value]) -> Vec<u64> {
    results.iter().map(|result| result["status"].as_u64().unwrap()).collect()
}

#[test]
fn a_temporary_refusal_fails_only_the_later_tasks_of_its_group() {
    let mut jobs = named_queue(&json!({"bytes": 1_000}));
    let large = "x".repeat(900);
    let tasks = [(Some("a"), &*large), (Some("a"), &large), (Some("b"), "b1"), (Some("a"), "a3"), (None, "plain")];
    let results = post(&mut jobs, &tasks.map(|(group, data)| task(group, data)));
    assert_eq!(statuses(&results), [200, 503, 200, 503, 200]);
    assert_eq!((&results[3]["code"], &results[3]["retryAfter"]), (&json!("queue-full"), &results[1]["retryAfter"]));
    assert_eq!(jobs.work_off(), [&*large, "b1", "plain"]);
}

#[test]
fn a_permanent_refusal_holds_nothing_back() {
    let mut jobs = named_queue(&json!({"bytes": 1_000}));
    let tasks =
        [task(Some("a"), "1"), task(Some("a"), &"x".repeat(2_000)), task(Some("a b"), "2"), task(Some("a"), "3")];
    assert_eq!(statuses(&post(&mut jobs, &tasks)), [200, 413, 400, 200]);
}

#[test]
fn an_invalid_task_neither_holds_back_its_group_nor_lets_it_overtake() {
    let mut jobs = named_queue(&json!({"bytes": 1_000}));
    let (large, invalid) = ("x".repeat(900), json!({"channels": ["jobs:a"], "group": "a"}));
    let [first, refused, last] = [&*large, &*large, "3"].map(|data| task(Some("a"), data));
    assert_eq!(
        statuses(&post(&mut jobs, &[invalid.clone(), first, refused, invalid, last])),
        [400, 200, 503, 400, 503]
    );
    assert_eq!(jobs.work_off(), [&*large]);
}

#[test]
fn a_task_is_not_sent_while_the_outcome_of_the_previous_one_is_unknown() {
    let mut jobs = named_queue(&json!({}));
    jobs.add(&["first"]);
    jobs.app.node.holds_storage = true;
    assert_eq!(statuses(&post(&mut jobs, &[task(Some("a"), "1"), task(Some("a"), "2")])), [504, 503]);
    jobs.app.node.holds_storage = false;
    jobs.app.wait(2 * SECOND);
    assert_eq!(jobs.work_off(), ["first", "1"]);
}

#[test]
#[ignore = "long: scripts/test-long"]
fn alternating_groups_keep_the_order_of_the_request_and_share_their_syncs() {
    for has_keys in [false, true] {
        let mut jobs = named_queue(&json!({"groupLimit": 1_000}));
        jobs.add(&["first"]);
        jobs.work_off();
        // Together they exceed the bytes of one append.
        let data = |number: usize| format!("{number:0100}");
        let tasks: Vec<Value> = (0..1_000)
            .map(|number| {
                let mut task = task([Some("a"), Some("b"), None][number % 3], &data(number));
                if has_keys {
                    task["key"] = format!("key-{number}").into();
                }
                task
            })
            .collect();
        let (results, syncs) = count_syncs(&mut jobs, |jobs| post(jobs, &tasks));
        assert!(syncs <= 10);

        let leased = jobs.lease("limit=1000");
        assert_eq!(texts(&leased, "data"), Vec::from_iter((0..1_000).map(data)));
        for ((leased, result), task) in leased.iter().zip(&results).zip(&tasks) {
            assert_eq!((&leased["cursor"], &leased["group"]), (&result["cursor"], &result["group"]));
            assert_eq!(leased["group"], task["group"]);
        }
        if has_keys {
            let mut repeats = results;
            for receipt in &mut repeats {
                receipt["repeated"] = true.into();
            }
            assert_eq!(post(&mut jobs, &tasks), repeats, "a retry gets the same receipts");
        }
    }
}

/// Returns the result of `send`, and how many syncs it has caused.
fn count_syncs<T>(jobs: &mut Jobs, send: impl FnOnce(&mut Jobs) -> T) -> (T, usize) {
    let syncs = |jobs: &mut Jobs| {
        jobs.app.wait(2 * SECOND);
        jobs.app.metric("wrs_storage_syncs_total")
    };
    let before = syncs(jobs);
    (send(jobs), syncs(jobs) - before)
}

#[test]
fn tasks_that_differ_in_their_options_share_their_syncs() {
    let steps =
        json!({"name": ["charge", "invoice", "ship"], "delay": ["1d", "2d", "3d"], "replace": [true, true, true]});
    for (field, values) in steps.as_object().unwrap() {
        let mut jobs = named_queue(&json!({}));
        jobs.add(&["first"]);
        let tasks = Vec::from_iter((0..900).map(|number| {
            // Together they exceed the bytes of one append.
            let mut task = task(Some(&format!("order-{}", number / 3)), &format!("{number:080}"));
            task[field] = values[number % 3].clone();
            task
        }));
        let (results, syncs) = count_syncs(&mut jobs, |jobs| post(jobs, &tasks));
        assert_eq!(statuses(&results), [200; 900]);
        assert!(syncs <= 5, "{syncs} syncs with {field}");
    }
}

/// Tasks with every combination of options. One in eleven has an invalid group.
fn mixed_tasks() -> Vec<Value> {
    let mut random = Random::new(1);
    Vec::from_iter((0..44).map(|number| {
        let group =
            if number % 11 == 10 { Some("a b") } else { [Some("a"), Some("b"), None][random.below(3) as usize] };
        let mut task = task(group, &number.to_string());
        task["key"] = format!("key-{number}").into();
        task["replace"] = (group.is_some() && random.below(4) > 0).into();
        for (field, value) in [("name", "ship"), ("delay", "1h")] {
            if random.below(3) == 0 {
                task[field] = value.into();
            }
        }
        task
    }))
}

/// Returns the receipts of [`mixed_tasks`] followed by the tasks in each state, and the number of syncs.
fn add_mixed(queue: &Value, send: fn(&mut Jobs, &[Value]) -> Vec<Value>) -> (Vec<Value>, usize) {
    let mut jobs = named_queue(queue);
    jobs.add(&["first"]);
    let (results, syncs) = count_syncs(&mut jobs, |jobs| send(jobs, &mixed_tasks()));
    let offset = |item: &Value| Some(item["cursor"].as_str()?.rsplit_once('-')?.1.to_owned());
    let mut seen = Vec::from_iter(results.iter().map(|result| json!([offset(result), result["group"]])));
    for state in ["ready", "delayed", "blocked"] {
        let page = jobs.ok("GET", &format!("/tasks?state={state}&limit=100"), "");
        let tasks = page["data"].as_array().unwrap().iter();
        seen.extend(tasks.map(|task| json!([state, offset(task), task["data"], task["name"], task["group"]])));
    }
    (seen, syncs)
}

#[test]
fn mixed_tasks_are_stored_like_single_ones() {
    let singly = |jobs: &mut Jobs, tasks: &[Value]| tasks.chunks(1).flat_map(|task| post(jobs, task)).collect();
    let pipelined = |jobs: &mut Jobs, tasks: &[Value]| {
        let mut socket = jobs.app.socket("/connect", API_TOKEN);
        publish_pipelined(jobs, &mut socket, 1, tasks)
    };
    let queue = json!({"groupLimit": 5});
    let (expected, _) = add_mixed(&queue, singly);
    let size = expected.len() - mixed_tasks().len();
    assert!(size < 40, "no task was replaced");
    for send in [post, pipelined] {
        let (seen, syncs) = add_mixed(&queue, send);
        assert_eq!(seen, expected);
        assert!(syncs <= 8, "{syncs} syncs");
        // This queue has room only because of the replacements.
        assert_eq!(add_mixed(&json!({"groupLimit": 5, "size": size}), send).0, expected);
    }
}

#[test]
fn pipelined_tasks_without_keys_share_their_syncs_and_fill_their_queue() {
    let tasks: Vec<_> = (0..100).map(|number| json!({"data": number.to_string()})).collect();
    for size in [100, 3] {
        let mut jobs = named_queue(&json!({"size": size}));
        let mut socket = jobs.app.socket("/connect", API_TOKEN);
        let (responses, syncs) = count_syncs(&mut jobs, |jobs| publish_pipelined(jobs, &mut socket, 1, &tasks));
        let mut expected = vec!["ok"; size];
        expected.push("queue-full");
        expected.resize(tasks.len(), "pipeline-failed");
        let codes: Vec<_> = responses.iter().map(|response| response["code"].as_str().unwrap_or("ok")).collect();
        assert_eq!(codes, expected);
        assert!(syncs <= 8, "{syncs} syncs");
    }
}

#[test]
fn the_tasks_that_a_refusal_holds_back_do_not_count_towards_the_rate() {
    let allow = json!([{"channels": "jobs:*", "may": ["send"]}]);
    let jobs = json!({"pattern": "work-queue", "queue": {"size": 45}, "maxMessageRate": 50, "allow": allow});
    let mut app = App::start(&json!({"jobs": jobs}), &["WRS_DATA_DIR=data"]);
    for queue in std::iter::repeat_n("jobs:a", 43).chain(["jobs:b"]) {
        app.manage("POST", &format!("/channels/{queue}/messages"), "0");
    }
    // One connection, so that one shard measures the rate.
    let (conn, ada) = (app.node.open([127, 0, 0, 1].into(), false), app.jwt("ada", &json!({})));
    let mut accepted = |queue: &str, count: usize| {
        let tasks = vec![json!({"channels": [queue], "group": "ada", "data": "x"}); count];
        let text = request_text("POST", "/messages", &ada, "", &json!({"messages": tasks}).to_string());
        app.node.forget_received();
        app.node.write(conn, text.as_bytes());
        app.wait(SECOND / 4);
        let response = body(&app.node.response(conn).unwrap());
        statuses(response["data"].as_array().unwrap()).into_iter().filter(|status| *status == 200).count()
    };
    assert_eq!([accepted("jobs:a", 50), accepted("jobs:b", 44)], [2, 44]);
}

#[test]
fn a_task_gains_no_rights_by_joining_another() {
    let namespaces = json!({"jobs": {"pattern": "work-queue", "allow": [{"channels": "jobs:*", "may": ["send"]}]}});
    let schedules = r#"WRS_SCHEDULES={"tick":{"queue":"jobs:a","cron":"0 0 1 1 *"}}"#;
    let mut app = App::start(&namespaces, &["WRS_DATA_DIR=data", schedules]);
    let ada = app.jwt("ada", &json!({}));
    for (field, value) in
        json!({"user": "bob", "name": "tick", "group": "schedule:tick", "replace": true}).as_object().unwrap()
    {
        let mut tasks = vec![task(Some("ada"), "x"); 5];
        tasks[3][field] = value.clone();
        app.manage("POST", "/channels/jobs:a/messages", "first");
        let response = body(&app.request("POST", "/messages", &ada, "", &json!({"messages": tasks}).to_string()));
        assert_eq!(statuses(response["data"].as_array().unwrap()), [200, 200, 200, 403, 200], "{field}");
    }
    let blocked = app.manage("GET", "/channels/jobs:a/tasks?state=blocked", "");
    assert_eq!(texts(blocked.as_array().unwrap(), "user"), ["ada"; 15]);
}

/// A backend that saves edits of documents, and retries the refused ones first.
struct Editor {
    /// Without it, the backend uses `POST /messages`.
    socket: Option<Socket>,
    pipeline: u64,
    unconfirmed: Vec<Value>,
    refusals: usize,
}

impl Editor {
    fn send(&mut self, jobs: &mut Jobs) {
        if self.unconfirmed.is_empty() {
            return;
        }
        let statuses = match &mut self.socket {
            None => statuses(&post(jobs, &self.unconfirmed)),
            Some(socket) => {
                self.pipeline += 1;
                let responses = publish_pipelined(jobs, socket, self.pipeline, &self.unconfirmed);
                responses.iter().map(|response| response["status"].as_u64().unwrap_or(200)).collect()
            }
        };
        // Permitted by docs/groups.md#groups: a task that a full queue refuses also fails the later ones of its group.
        assert!(statuses.iter().all(|status| [200, 424, 503].contains(status)), "{statuses:?}");
        let mut statuses = statuses.into_iter();
        self.unconfirmed.retain(|_| statuses.next().unwrap() != 200);
        self.refusals += self.unconfirmed.len();
    }
}

fn publish_pipelined(jobs: &mut Jobs, socket: &mut Socket, pipeline: u64, tasks: &[Value]) -> Vec<Value> {
    let mut bytes = Vec::new();
    for (id, task) in tasks.iter().enumerate() {
        let mut operation = json!({"op": "publish", "id": id, "channel": "jobs:a", "pipeline": pipeline});
        for field in
            ["data", "group", "replace", "key", "name", "delay"].into_iter().filter(|field| task.get(field).is_some())
        {
            operation[field] = task[field].clone();
        }
        frame(&mut bytes, 0x81, operation.to_string().as_bytes(), [1, 2, 3, 4]);
    }
    jobs.app.node.write(socket.conn, &bytes);
    jobs.app.wait(SECOND / 5);
    let mut responses = jobs.app.frames(socket);
    responses.retain(|response| response["id"].is_u64());
    responses.sort_by_key(|response| response["id"].as_u64());
    assert_eq!(responses.len(), tasks.len());
    responses
}

/// Returns the number of refusals.
fn edit_documents(seed: u64) -> Result<usize, String> {
    let mut random = Random::new(seed);
    let mut jobs = named_queue(&json!({"bytes": 1_500}));
    let socket = seed.is_multiple_of(3).then(|| jobs.app.socket("/connect?keys=strict", API_TOKEN));
    let mut editor = Editor { socket, pipeline: 0, unconfirmed: Vec::new(), refusals: 0 };
    let (key_prefix, replaces) =
        ([None, Some("key-"), Some("~0123456789abcdefghijkl.")][random.below(3) as usize], !seed.is_multiple_of(4));
    let (mut saved, mut runs) = (BTreeMap::<String, Vec<u64>>::new(), BTreeMap::<String, Vec<u64>>::new());
    let mut version = 0;
    for round in 0..100 {
        for _ in 0..if round < 4 { random.between(1, 8) } else { 0 } {
            version += 1;
            let document = format!("document-{}", random.below(3));
            let mut edit = task(Some(&document), &format!("{version} {}", "x".repeat(random.below(3) as usize * 400)));
            edit["replace"] = replaces.into();
            if let Some(prefix) = key_prefix {
                edit["key"] = format!("{prefix}{version}{}", if prefix.starts_with('~') { ".0" } else { "" }).into();
            }
            editor.unconfirmed.push(edit);
            saved.entry(document).or_default().push(version);
        }
        editor.send(&mut jobs);
        let leased = jobs.lease(&format!("limit={}", random.between(1, 3)));
        for task in &leased {
            let version = task["data"].as_str().unwrap().split(' ').next().unwrap().parse().unwrap();
            runs.entry(task["group"].as_str().unwrap().to_owned()).or_default().push(version);
            jobs.settle(task, "ack");
        }
        if round >= 4 && leased.is_empty() {
            break;
        }
    }
    let is_right = |(document, saved): (&String, &Vec<u64>)| {
        runs.get(document).is_some_and(|runs| match replaces {
            // Permitted by docs/groups.md#replace-a-waiting-task: a newer task deletes a waiting one.
            true => runs.is_sorted_by(|earlier, later| earlier < later) && runs.last() == saved.last(),
            false => runs == saved,
        })
    };
    if saved.iter().all(is_right) {
        Ok(editor.refusals)
    } else {
        Err(format!("seed {seed}: {runs:?} of {saved:?} ran"))
    }
}

#[test]
#[ignore = "long: scripts/test-long"]
fn each_document_ends_on_its_last_edit_in_a_full_queue() {
    let refusals = run_in_parallel(&seeds(0..24, 0..500), edit_documents);
    assert!(refusals.len() == 1 || refusals.iter().sum::<usize>() > refusals.len(), "the queue is hardly ever full");
}

#[test]
#[ignore = "needs the copy with mutants: scripts/test-long mutants"]
fn the_mutant_that_overtakes_refused_tasks_is_noticed() {
    mutation::switch_on(Some(Mutation::OvertakesRefusedTasks));
    assert!((0..24).any(|seed| edit_documents(seed).is_err()));
}

#[test]
fn a_batch_for_a_channel_that_is_no_queue_refuses_its_groups() {
    let mut app = start(&[]);
    let message = json!({"channels": ["room:a"], "data": "x", "group": "a"});
    let text = json!({"messages": [message, message]}).to_string();
    let response = body(&app.request("POST", "/messages", API_TOKEN, "", &text));
    assert_eq!((&response["failed"], response["data"][1].get("group")), (&json!(2), None));
}
