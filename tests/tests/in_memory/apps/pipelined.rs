//! Publishes that arrive together on `/connect` are stored together, and still get their own responses.

use std::time::Duration;

use serde_json::{Value, json};
use wrs_tests::kit::client::frame;

use super::app::{API_TOKEN, App, Socket};
use super::stores::{Store, on_stores};

fn start(settings: &[&str]) -> (App, Socket) {
    let durable = |more: Value| {
        let mut namespace = json!({"pattern": "pub-sub", "durable": true});
        namespace.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        namespace
    };
    let namespaces = json!({"log": durable(json!({})), "small": durable(json!({"maxMessageSize": 3}))});
    let mut app = App::start(&namespaces, &[&["WRS_DATA_DIR=data", "WRS_PING_INTERVAL=1h"], settings].concat());
    for name in ["log:a", "log:b", "small:a"] {
        app.manage("POST", &format!("/channels/{name}/messages"), "0");
    }
    let mut socket = app.socket("/connect", API_TOKEN);
    app.frames(&mut socket);
    (app, socket)
}

/// A publish to `log:a` whose id is its data, with these fields added or replaced.
fn publish(data: &str, more: &Value) -> Value {
    let mut operation = json!({"op": "publish", "id": data, "channel": "log:a", "data": data});
    operation.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    operation
}

fn plain(data: &[&str]) -> Vec<Value> {
    data.iter().map(|data| publish(data, &json!({}))).collect()
}

fn encode(operations: &[Value]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for operation in operations {
        frame(&mut bytes, 0x81, operation.to_string().as_bytes(), [1, 2, 3, 4]);
    }
    bytes
}

/// Sends the operations in one write, and returns the frames that follow.
fn send(app: &mut App, socket: &mut Socket, operations: &[Value]) -> Vec<Value> {
    app.node.write(socket.conn, &encode(operations));
    app.wait(Duration::from_millis(500));
    app.frames(socket)
}

/// The messages after the first one.
fn stored(app: &mut App, channel: &str) -> Vec<Value> {
    app.manage("GET", &format!("/channels/{channel}/messages?since=all&limit=1000"), "").as_array().unwrap()[1..]
        .to_vec()
}

fn field<'a>(objects: &'a [Value], name: &str) -> Vec<&'a str> {
    objects.iter().map(|object| object[name].as_str().unwrap_or("-")).collect()
}

#[test]
fn each_publish_gets_the_cursor_of_its_own_message() {
    let (mut app, mut socket) = start(&[]);
    let mut operations = plain(&["a", "b", "c"]);
    operations.extend([
        publish("d", &json!({"channel": "log:b"})),
        publish("e", &json!({"id": null})),
        publish("f", &json!({"name": "typing"})),
        publish("g", &json!({"key": "once"})),
        publish("h", &json!({"key": "once"})),
        publish("i", &json!({"type": "binary", "data": "AP8="})),
        publish("j", &json!({})),
    ]);
    let receipts = send(&mut app, &mut socket, &operations);
    let cursor = |id: &str| receipts.iter().find(|receipt| receipt["id"] == id).unwrap()["cursor"].as_str().unwrap();
    let messages = stored(&mut app, "log:a");
    assert_eq!(field(&messages, "data"), ["a", "b", "c", "e", "f", "g", "AP8=", "j"]);
    assert_eq!(field(&messages, "name"), ["-", "-", "-", "-", "typing", "-", "-", "-"]);
    let mut cursors = field(&messages, "cursor");
    cursors.remove(3);
    assert_eq!(["a", "b", "c", "f", "g", "i", "j"].map(cursor)[..], cursors);
    assert_eq!((cursor("h"), receipts.len()), (cursor("g"), 9));
    assert_eq!([cursor("d")][..], field(&stored(&mut app, "log:b"), "cursor"));
}

#[test]
fn interleaved_channels_keep_their_order_and_every_kind_of_id_is_repeated() {
    let (mut app, mut socket) = start(&[]);
    let ids = [json!(7), json!(-1.5), json!("a\"b"), json!("é\u{2028}"), json!("x".repeat(64)), json!("\n".repeat(64))];
    let operation = |(index, id): (usize, &Value)| {
        let channel = ["log:a", "log:b"][index % 2];
        publish(&index.to_string(), &json!({"id": id, "channel": channel, "pipeline": 1}))
    };
    let receipts = send(&mut app, &mut socket, &Vec::from_iter(ids.iter().enumerate().map(operation)));
    let messages = ["log:a", "log:b"].map(|channel| stored(&mut app, channel));
    assert_eq!([field(&messages[0], "data"), field(&messages[1], "data")], [["0", "2", "4"], ["1", "3", "5"]]);
    for (index, id) in ids.iter().enumerate() {
        let cursor = &messages[index % 2][index / 2]["cursor"];
        assert!(receipts.contains(&json!({"event": "ok", "id": id, "cursor": cursor, "clients": 0})), "{receipts:?}");
    }
}

/// A message of a pipeline waits for the previous one's receipt, unless both are in one batch.
#[test]
fn a_batch_is_refused_as_a_whole_and_ends_its_pipeline() {
    let (mut app, mut socket) = start(&["WRS_MAX_STORAGE=1MiB"]);
    app.manage("POST", "/channels/log:b/messages", &"x".repeat(1_000_000));
    let large = |id, pipeline| publish(id, &json!({"data": "x".repeat(30_000), "pipeline": pipeline}));
    let errors = send(&mut app, &mut socket, &[large("a", 1), large("b", 1), large("c", 1)]);
    assert_eq!(field(&errors, "id"), ["a", "b", "c"]);
    assert_eq!(field(&errors, "code"), ["storage-full", "storage-full", "pipeline-failed"]);
    assert!(stored(&mut app, "log:a").is_empty());
    assert_eq!(field(&send(&mut app, &mut socket, &[large("a", 2)]), "event"), ["ok"]);
}

#[test]
fn publishes_keep_their_order_with_other_operations() {
    let (mut app, mut socket) = start(&[]);
    let mut operations = plain(&["a", "b"]);
    operations.push(json!({"op": "subscribe", "channel": "log:a", "echo": false}));
    operations.extend(plain(&["c", "d"]));
    operations.push(json!({"op": "unsubscribe", "channel": "log:a"}));
    operations.extend(plain(&["e", "f"]));
    let frames = send(&mut app, &mut socket, &operations);
    let own = |frame: &&Value| frame["data"] == "c" || frame["data"] == "d";
    assert_eq!(frames.iter().find(own), None, "echo is off");
    assert_eq!(frames.iter().filter(|frame| frame["event"] == "ok").count(), 6);
    assert_eq!(field(&stored(&mut app, "log:a"), "data"), ["a", "b", "c", "d", "e", "f"]);
}

#[test]
fn a_quota_or_a_wrong_token_refuses_only_its_own_message() {
    let (mut app, mut socket) = start(&[]);
    let operations = ["a", "long", "b"].map(|data| publish(data, &json!({"channel": "small:a"})));
    assert_eq!(send(&mut app, &mut socket, &operations).len(), 3);
    assert_eq!(field(&stored(&mut app, "small:a"), "data"), ["a", "b"]);

    let created =
        super::app::body(&app.request("POST", "/channels", API_TOKEN, "", r#"{"pattern":"pub-sub","durable":true}"#));
    let (id, token) = (created["data"]["id"].as_str().unwrap(), created["token"].as_str().unwrap());
    app.manage("POST", &format!("/channels/{id}/messages?token={token}"), "0");
    let mut anonymous = app.socket("/connect", "");
    let operations = [("a", token), ("b", "ab12"), ("c", token), ("d", token)];
    send(
        &mut app,
        &mut anonymous,
        &operations.map(|(data, token)| publish(data, &json!({"channel": id, "token": token}))),
    );
    let page = app.manage("GET", &format!("/channels/{id}/messages?since=all&token={token}"), "");
    assert_eq!(field(page.as_array().unwrap(), "data"), ["0", "a", "c", "d"]);
}

#[test]
fn publishes_before_a_close_frame_are_stored() {
    let (mut app, socket) = start(&[]);
    let mut bytes = encode(&plain(&["a", "b"]));
    frame(&mut bytes, 0x88, &1000u16.to_be_bytes(), [1, 2, 3, 4]);
    app.node.write(socket.conn, &bytes);
    assert_eq!(field(&stored(&mut app, "log:a"), "data"), ["a", "b"]);
}

#[test]
fn the_messages_of_a_batch_count_towards_the_limit_of_pending_operations() {
    let (mut app, mut socket) = start(&[]);
    let data: Vec<String> = (0..300).map(|number| number.to_string()).collect();
    let mut operations: Vec<Value> = data.iter().map(|data| publish(data, &json!({}))).collect();
    operations.push(json!({"op": "ping", "id": "ping"}));
    app.node.holds_storage = true;
    assert!(send(&mut app, &mut socket, &operations).is_empty(), "the ping was read");
    app.node.holds_storage = false;
    assert_eq!(send(&mut app, &mut socket, &[]).len(), 301);
    assert_eq!(field(&stored(&mut app, "log:a"), "data"), data);
}

fn keyed(data: &[&str]) -> Vec<Value> {
    data.iter().map(|data| publish(data, &json!({"key": data, "pipeline": 1}))).collect()
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_retry_is_stored_once_however_it_is_batched() {
    on_stores(
        &[Store::Memory, Store::Disk, Store::Redis],
        &[|| {
            let mut app = App::start(&json!({"log": {"pattern": "pub-sub", "history": {"size": 1_000}}}), &[]);
            app.manage("POST", "/channels/log:a/messages", "0");
            let (mut socket, mut receipts) = (app.socket("/connect", API_TOKEN), Vec::new());
            app.frames(&mut socket);
            let many: Vec<String> = (0..300).map(|number| number.to_string()).collect();
            let many: Vec<&str> = many.iter().map(String::as_str).collect();
            for batch in [&["a", "b", "c"][..], &["b"], &["c", "d"], &["e", "a", "f"], &["g", "g"], &many, &many[1..]] {
                let responses = send(&mut app, &mut socket, &keyed(batch));
                assert_eq!(field(&responses, "id"), batch);
                receipts.extend(responses);
            }
            assert_eq!(app.metric(r#"wrs_messages_received_total{pattern="pub-sub"}"#), 1 + receipts.len());
            let messages = stored(&mut app, "log:a");
            assert_eq!(field(&messages, "data"), [&["a", "b", "c", "d", "e", "f", "g"], &many[..]].concat());
            for receipt in &receipts {
                let message = messages.iter().find(|message| message["data"] == receipt["id"]).unwrap();
                assert_eq!(receipt["cursor"], message["cursor"]);
            }
            let retry = app.request("POST", "/channels/log:a/messages", API_TOKEN, "Idempotency-Key: b\r\n", "b");
            assert_eq!(super::app::body(&retry)["data"]["cursor"], messages[1]["cursor"]);
        }],
    );
}

#[test]
fn quotas_apply_to_each_message_of_a_batch_once() {
    fn scenario(is_subscribed: bool) {
        let allow = json!([{"channels": "log:*", "may": ["receive", "send"]}]);
        let log =
            json!({"pattern": "pub-sub", "history": true, "maxMessageSize": 3, "maxMessageRate": 5, "allow": allow});
        let mut app = App::start(&json!({"log": log}), &[]);
        app.manage("POST", "/channels/log:a/messages", "0");
        let mut socket = app.socket("/connect", &app.jwt("ada", &json!({})));
        let subscribe = is_subscribed.then(|| json!({"op": "subscribe", "channel": "log:a", "echo": false}));
        send(&mut app, &mut socket, subscribe.as_slice());
        let mut codes = |data: &[&str]| {
            app.wait(Duration::from_secs(1));
            field(&send(&mut app, &mut socket, &keyed(data)), "code").join(" ")
        };
        assert_eq!(codes(&["long", "a", "bbb", "wide", "c"]), "too-large - - too-large -");
        // The known key makes the store refuse the batch, whose messages are then published again.
        assert_eq!(codes(&["d", "a", "e", "f", "g"]), "- - - - -");
        assert_eq!(codes(&["h", "i", "j", "k", "l", "m", "n"]), "- - - - - rate-limit pipeline-failed");
        assert_eq!(field(&stored(&mut app, "log:a"), "data").concat(), "abbbcdefghijkl");
    }
    on_stores(&[Store::Memory, Store::Disk, Store::Redis], &[|| scenario(false), || scenario(true)]);
}

#[test]
fn each_message_of_a_batch_keeps_its_name_and_a_raw_subscriber_gets_none() {
    on_stores(
        &[Store::Memory, Store::Disk, Store::Redis],
        &[|| {
            let mut app = App::start(&json!({"log": {"pattern": "pub-sub", "history": true}}), &[]);
            app.manage("POST", "/channels/log:a/messages", "0");
            let (mut raw, mut socket) =
                (app.socket("/channels/log:a/connect", API_TOKEN), app.socket("/connect", API_TOKEN));
            send(&mut app, &mut socket, &[]);
            let mut operations = keyed(&["a", "b", "c", "d", "e"]);
            (operations[1]["name"], operations[2]["name"]) = ("one".into(), "two".into());
            operations[4]["delay"] = "1h".into();
            assert_eq!(field(&send(&mut app, &mut socket, &operations), "event"), ["ok", "ok", "ok", "ok", "error"]);
            assert_eq!(field(&stored(&mut app, "log:a"), "name"), ["-", "one", "two", "-"]);
            assert_eq!(app.texts(&mut raw), ["a", "b", "c", "d"]);
        }],
    );
}

#[test]
fn a_retried_task_is_added_once_however_it_is_batched() {
    let mut app = App::start(&json!({"log": {"pattern": "work-queue"}}), &["WRS_DATA_DIR=data"]);
    app.manage("POST", "/channels/log:a/messages", "0");
    let mut socket = app.socket("/connect", API_TOKEN);
    app.frames(&mut socket);
    for batch in [&["a", "b", "c"][..], &["d", "b"], &["c", "d", "e"]] {
        let responses = send(&mut app, &mut socket, &keyed(batch));
        assert_eq!(field(&responses, "event"), vec!["ok"; batch.len()], "{responses:?}");
    }
    let tasks = app.manage("GET", "/channels/log:a/tasks", "");
    assert_eq!(field(tasks.as_array().unwrap(), "data"), ["0", "a", "b", "c", "d", "e"]);
}

#[test]
fn publishes_that_wait_for_the_disk_fail_as_soon_as_their_channel_is_deleted() {
    let (mut app, mut socket) = start(&[]);
    app.node.holds_storage = true;
    assert!(send(&mut app, &mut socket, &plain(&["1", "2"])).is_empty());
    app.send("DELETE", "/channels/log:a", API_TOKEN, "", "");
    let frames = send(&mut app, &mut socket, &[]);
    assert_eq!((field(&frames, "id"), field(&frames, "code")), (vec!["1", "2"], vec!["no-channel"; 2]), "{frames:?}");
}

#[test]
fn each_job_of_a_pipeline_reports_the_largest_size_that_is_accepted() {
    let allow = json!([{"channels": "jobs:*", "may": ["receive", "send"]}]);
    let namespaces = json!({"jobs": {"pattern": "push-pull", "allow": allow}});
    let mut app = App::start(&namespaces, &["WRS_SEND_BUFFER=8MiB"]);
    let mut worker = app.socket("/channels/jobs:a/connect", API_TOKEN);
    for (token, size_max) in [(app.jwt("ada", &json!({})), 64 << 10), (API_TOKEN.to_owned(), 1 << 20)] {
        let mut socket = app.socket("/connect", &token);
        app.frames(&mut socket);
        let mut job = |size: usize| {
            let operation =
                publish("", &json!({"id": 1, "channel": "jobs:a", "pipeline": 1, "data": "x".repeat(size)}));
            let response = send(&mut app, &mut socket, &[operation]).remove(0);
            app.texts(&mut worker);
            json!([response["event"], response["status"], response["maxSize"]])
        };
        assert_eq!(job(1), json!(["ok", null, size_max]));
        assert_eq!(job(size_max + 1), json!(["error", 413, null]));
        assert_eq!(job(size_max), json!(["ok", null, size_max]));
    }
}

#[test]
fn each_task_of_a_pipeline_reports_a_size_that_is_accepted_with_any_user_and_name() {
    let allow = json!([{"channels": "jobs:*", "may": ["send"]}]);
    // The longest user and name take 355 bytes of a queue.
    for (queue_bytes, size_max) in [(1_100, 745), (1 << 20, 64 << 10)] {
        let namespaces = json!({"jobs": {"pattern": "work-queue", "queue": {"bytes": queue_bytes}, "allow": allow}});
        let mut app = App::start(&namespaces, &["WRS_DATA_DIR=data", "WRS_PING_INTERVAL=1h"]);
        let (token, name) = (app.jwt(&"u".repeat(255), &json!({})), "n".repeat(100));
        let mut socket = app.socket("/connect", &token);
        app.frames(&mut socket);
        let mut tasks = |channel: &str, sizes: &[usize]| {
            let task = |&size| {
                publish(
                    "",
                    &json!({"id": 1, "channel": channel, "pipeline": 1, "name": name, "data": "x".repeat(size)}),
                )
            };
            let responses = send(&mut app, &mut socket, &sizes.iter().map(task).collect::<Vec<_>>());
            responses.iter().map(|response| json!([response["status"], response["maxSize"]])).collect::<Vec<_>>()
        };
        let accepted = json!([null, size_max]);
        // The first task creates the queue, and the next two form a batch.
        assert_eq!(tasks("jobs:a", &[1]), vec![accepted.clone()]);
        assert_eq!(tasks("jobs:a", &[2, 3]), vec![accepted.clone(); 2]);
        assert_eq!(tasks("jobs:b", &[size_max + 1]), [json!([413, null])]);
        assert_eq!(tasks("jobs:b", &[size_max]), [accepted]);
    }
}

#[test]
fn the_messages_of_a_split_batch_count_towards_the_rate_once() {
    let allow = json!([{"channels": "log:*", "may": ["send"]}]);
    let log = json!({"pattern": "pub-sub", "history": true, "maxMessageRate": 50, "allow": allow});
    let mut app = App::start(&json!({"log": log}), &["WRS_PING_INTERVAL=1h"]);
    let mut socket = app.socket("/connect", &app.jwt("ada", &json!({})));
    app.frames(&mut socket);
    let mut accepted = |keys: std::ops::Range<usize>| {
        let message = |key| publish(&format!("{key}"), &json!({"pipeline": 1, "key": format!("key-{key}")}));
        let responses = send(&mut app, &mut socket, &keys.map(message).collect::<Vec<_>>());
        field(&responses, "event").iter().filter(|event| **event == "ok").count()
    };
    // The known key splits the second batch. Half a second later, half of the rate is available again.
    assert_eq!([accepted(10..11), accepted(0..50)], [1, 50]);
    assert!((20..30).contains(&accepted(50..100)));
}

#[test]
fn the_tasks_after_one_that_does_not_fit_do_not_count_towards_the_rate() {
    let allow = json!([{"channels": "log:*", "may": ["send"]}]);
    let log = json!({"pattern": "work-queue", "queue": {"size": 45}, "maxMessageRate": 50, "allow": allow});
    for has_keys in [false, true] {
        let mut app = App::start(&json!({"log": log}), &["WRS_DATA_DIR=data", "WRS_PING_INTERVAL=1h"]);
        for channel in std::iter::repeat_n("log:a", 43).chain(["log:b"]) {
            app.manage("POST", &format!("/channels/{channel}/messages"), "0");
        }
        let mut socket = app.socket("/connect", &app.jwt("ada", &json!({})));
        app.frames(&mut socket);
        let mut accepted = |channel: &str, pipeline: u32, count: usize| {
            let task = |number: usize| {
                let key = has_keys.then(|| format!("key-{number}"));
                publish(&number.to_string(), &json!({"channel": channel, "pipeline": pipeline, "key": key}))
            };
            let responses = send(&mut app, &mut socket, &(0..count).map(task).collect::<Vec<_>>());
            field(&responses, "event").iter().filter(|event| **event == "ok").count()
        };
        assert_eq!([accepted("log:a", 1, 50), accepted("log:b", 2, 44)], [2, 44], "{has_keys}");
    }
}
