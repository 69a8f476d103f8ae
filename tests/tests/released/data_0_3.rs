//! The data directories of `c2d0500`: names, revocations, closed streams, durable histories with the positions of their webhooks,
//! and queues with their leases.
//!
//! The stored webhooks and cluster members have the same fixed ports as those of `81942de`.

use std::sync::PoisonError;
use std::time::{SystemTime, UNIX_EPOCH};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};
use wrs_tests::kit::jwt;
use wrs_tests::real::{API_TOKEN, Channel, Kind, Runtime, Scratch, Server, until};

use crate::backup::start_restored;
use crate::data_0_2::{self as earlier, PORTS, calls_to, is_signed, items, reset_calls};
use crate::data_durable::assert_contains;
use crate::duplicates::Duplicates;
use crate::{released, start_copy, text};

pub(crate) const FOLDER: &str = "c2d0500";

/// The cluster protocol version of this release.
const PROTOCOL: u64 = 6;

/// The fields of `GET /channels/{id}` that must match the recording.
const SHOWN: &str = "id name pattern timeout clientLimit history presence presenceState slow sendBuffer closable closed durable queue feed";

#[test]
#[ignore = "long: scripts/test-long"]
fn opens_with_smol() {
    opens(Kind::Smol, &["one", "killed", "snapshot", "three"]);
}

#[test]
#[ignore = "needs io_uring: scripts/test-long"]
fn opens_with_glommio() {
    // Both servers read the files with the same code.
    opens(Kind::Glommio, &["killed"]);
}

fn opens(kind: Kind, names: &[&str]) {
    let _receiver = PORTS.lock().unwrap_or_else(PoisonError::into_inner);
    let folder = released().join(FOLDER);
    let stores: Value = serde_json::from_slice(&std::fs::read(folder.join("channels.json")).unwrap()).unwrap();
    for &name in names {
        println!("{name}");
        let store = &stores[name];
        let env = settings_of(store);
        let settings: Vec<&str> = env.iter().map(String::as_str).collect();
        reset_calls(Duplicates::of(store));
        let (_directories, mut cluster) =
            start_copy(Runtime { kind, shards: 2 }, &folder.join("data"), store, &settings);
        let node = |number: usize| Node { server: cluster.node(number % cluster.up().len()), env: &store["env"] };
        for number in 0..cluster.up().len() {
            node(number).wait_for_upgrade();
        }
        let channels = items(&store["channels"]);
        for (number, wanted) in channels.iter().enumerate() {
            node(number).check_channel(wanted);
        }
        node(0).check_catalogue(store);

        // What this version has added to the files must open too.
        let nodes = cluster.up();
        for index in &nodes {
            cluster.kill(*index);
        }
        for index in &nodes {
            cluster.start(*index);
        }
        cluster.ready();
        let node = Node { server: cluster.node(0), env: &store["env"] };
        node.check_catalogue(store);
        for wanted in channels.iter().filter(|wanted| wanted["name"] == "jobs:mail") {
            let leased = items(&wanted["tasks"]["ready"]).len() + items(&wanted["tasks"]["leased"]).len();
            assert_eq!(node.describe(wanted)["leased"], leased);
        }
    }
}

/// Covers logs with and without a snapshot, a killed node, and a member of a larger cluster.
#[test]
#[ignore = "long: scripts/test-long"]
fn is_restored() {
    let (folder, runtime) = (released().join(FOLDER), Runtime { kind: Kind::Smol, shards: 2 });
    let stores: Value = serde_json::from_slice(&std::fs::read(folder.join("channels.json")).unwrap()).unwrap();
    for store in ["one", "killed", "snapshot", "three"].map(|name| &stores[name]) {
        let source = Scratch::copy_of(&folder.join("data").join(text(&store["nodes"][0])));
        let env = store["env"].as_object().unwrap().iter().map(|(name, value)| format!("{name}={}", text(value)));
        let env: Vec<String> = env.chain([format!("WRS_AUTH_TOKEN={API_TOKEN}")]).collect();
        let (_target, server) = start_restored(runtime, source.path(), &env);
        let node = Node { server: &server, env: &store["env"] };
        node.check_catalogue(store);
        for wanted in items(&store["channels"]).iter().filter(|wanted| wanted["durable"] == true) {
            let token =
                wanted["token"].as_str().map_or_else(|| node.jwt(&json!("a"), &wanted["name"], now()), str::to_owned);
            let path = Channel { id: text(&wanted["id"]), token }.below("messages", "&since=all&wait=0");
            if let Some(messages) = wanted.get("messages") {
                assert_ne!(node.describe(wanted)["cursor"], wanted["cursor"]);
                let data = |messages: &Value| {
                    items(messages).iter().map(|message| message["data"].clone()).collect::<Vec<_>>()
                };
                assert_eq!(data(&server.get(&path).json()["data"]), data(messages), "{path}");
            }
        }
    }
}

/// The recorded settings of a store, with webhooks and the test harness's own API token.
pub(crate) fn settings_of(store: &Value) -> Vec<String> {
    let mut env = store["env"].clone();
    let mut namespaces = env["WRS_NAMESPACES"].as_str().map_or(json!({}), |text| serde_json::from_str(text).unwrap());
    // An upgrade step of 0.11. The checks retry all of a user's messages in `log:runs` at once.
    namespaces["log"]["maxMessageRate"] = json!(1_000_000);
    (env["WRS_NAMESPACES"], env["WRS_AUTH_TOKEN"]) = (json!(namespaces.to_string()), json!(API_TOKEN));
    let env = env.as_object().unwrap().iter().map(|(name, value)| format!("{name}={}", text(value)));
    env.chain(earlier::SETTINGS.map(str::to_owned)).collect()
}

pub(crate) fn now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs()
}

pub(crate) fn offset(cursor: &Value) -> u64 {
    text(cursor).rsplit_once('-').unwrap().1.parse().unwrap()
}

pub(crate) struct Node<'a> {
    pub server: &'a Server,
    pub env: &'a Value,
}

impl Node<'_> {
    /// The `data` of a route that needs the API token.
    pub(crate) fn manage(&self, path: &str) -> Value {
        let bearer = format!("Bearer {API_TOKEN}");
        self.server.send("GET", path, &[("Authorization", &bearer)], "").json()["data"].take()
    }

    /// Each member announces its new protocol version shortly after it starts. Leases stay predictable until all have.
    fn wait_for_upgrade(&self) {
        until("all members are upgraded", || (self.manage("/cluster")["version"].as_u64()? > PROTOCOL).then_some(()));
    }

    pub(crate) fn jwt(&self, user: &Value, name: &Value, issued: u64) -> String {
        let claims =
            json!({"sub": user, "iat": issued, "exp": now() + 600, "wrs": {"receive": [name], "send": [name]}});
        jwt::sign(&text(&self.env["WRS_JWT_SECRET"]), &claims)
    }

    pub(crate) fn describe(&self, wanted: &Value) -> Value {
        let path = format!("/channels/{}", wanted["name"].as_str().or(wanted["id"].as_str()).unwrap());
        let is_open =
            |found: &Value| wanted["durable"] != true || found["cursor"].is_string() || found["ready"].is_u64();
        until(&format!("{path} is open"), || Some(self.manage(&path)).filter(is_open))
    }

    /// Checks a channel's settings, and that only its token opens it.
    pub(crate) fn check_settings(&self, wanted: &Value) -> Channel {
        if wanted["converts"] == true {
            until("the channel is converted", || (self.describe(wanted)["durable"] == true).then_some(()));
        }
        let (server, found) = (self.server, self.describe(wanted));
        // A channel that differs from its namespace may get other settings, but stays the same channel.
        let shown = if wanted.get("differs").is_some() { "id name pattern durable" } else { SHOWN };
        for field in shown.split(' ').filter(|field| wanted.get(field).is_some()) {
            assert_contains(&found[field], &wanted[field]);
        }
        if let Some(counts) = wanted["tasks"].get("counts") {
            assert_contains(&found, counts);
        }
        // A channel that was created on first use has no token.
        let token = wanted["token"].as_str().map(str::to_owned);
        let token = token.unwrap_or_else(|| self.jwt(&json!("reader"), &wanted["name"], now()));
        let channel = Channel { id: text(&wanted["id"]), token };
        let wrong = Channel { id: channel.id.clone(), token: "0".repeat(16) };
        assert_eq!([&channel, &wrong].map(|channel| server.ask(&channel.path("&pull=false"), &[]).status), [101, 401]);
        channel
    }

    fn check_channel(&self, wanted: &Value) {
        let (server, channel) = (self.server, self.check_settings(wanted));
        check_retry(server, &channel, wanted);
        if let Some(tasks) = wanted.get("tasks") {
            check_tasks(server, &channel, tasks);
        } else if wanted["durable"] == true {
            check_messages(server, &channel, wanted);
            for webhook in items(&wanted["hooks"]) {
                check_position(webhook, wanted);
            }
        } else if !wanted["history"].is_null() {
            earlier::check_history(server, &channel, wanted);
            if let Some(webhooks) = wanted.get("hooks") {
                earlier::check_webhooks(server, &channel, items(webhooks));
            }
        }
        if let Some(tokens) = wanted.get("tokens") {
            earlier::check_tokens(server, &channel, items(tokens), !wanted["history"].is_null());
        }
    }

    /// Checks that no other channel exists, and that revoked users are still refused.
    pub(crate) fn check_catalogue(&self, store: &Value) {
        let channels = items(&store["channels"]);
        assert_eq!(items(&self.manage("/channels?limit=1000")).len(), channels.len());
        for deleted in items(&store["deleted"]) {
            assert_eq!(self.manage(&format!("/channels/{}", text(deleted))), Value::Null);
        }
        self.check_revocations(store, channels.iter().find_map(|channel| channel.get("name")).unwrap());
    }

    pub(crate) fn check_revocations(&self, store: &Value, name: &Value) {
        // A revocation is forgotten once all the tokens that it covers have expired.
        let lasts = |entry: &&Value| entry["until"] == 0 || entry["until"].as_u64().unwrap() > now() + 3_600;
        for entry in items(&store["revocations"]).iter().filter(lasts) {
            let not_before = entry["notBefore"].as_u64().unwrap();
            for issued in [now(), not_before.checked_sub(1).map_or(now(), |last| last.min(now()))] {
                let path = format!("/channels/{}?token={}", text(name), self.jwt(&entry["user"], name, issued));
                assert_eq!(self.server.get(&path).status, if issued < not_before { 401 } else { 200 }, "{entry}");
            }
        }
    }
}

/// A publish with a stored idempotency key gets the cursor of the first one.
pub(crate) fn check_retry(server: &Server, channel: &Channel, wanted: &Value) {
    if let Some(retry) = wanted.get("retry") {
        let key = [("Idempotency-Key", &*text(&retry["key"]))];
        let receipt = server.send("POST", &channel.below("messages", ""), &key, &text(&retry["data"])).json();
        assert_eq!(receipt["data"]["cursor"], retry["cursor"], "{receipt}");
    }
}

/// Every message is there, and every cursor resumes. An open stream continues with the next offset.
pub(crate) fn check_messages(server: &Server, channel: &Channel, wanted: &Value) {
    let read = |query: &str| server.get(&channel.below("messages", query)).json();
    let (messages, page) = (items(&wanted["messages"]), read(""));
    assert_contains(&page, &json!({"data": messages, "cursor": wanted["cursor"]}));
    assert_eq!(wanted["evicted"], page["evicted"].as_u64().unwrap_or(0), "{page}");
    for (at, message) in messages.iter().enumerate() {
        let page = read(&format!("&since={}", text(&message["cursor"])));
        assert_contains(&page, &json!({"resume": "exact", "data": messages[at + 1..]}));
    }
    let receipt = server.publish(channel, "more");
    match wanted["closed"] == true {
        true => assert_eq!(receipt.status, 409),
        false => assert_eq!(offset(&receipt.json()["data"]["cursor"]), offset(&wanted["cursor"]) + 1),
    }
}

/// A webhook delivers exactly what follows its stored position, up to the end of the stream or the message of [`check_messages`].
pub(crate) fn check_position(webhook: &Value, wanted: &Value) {
    let last = offset(&wanted["cursor"]) + u64::from(wanted["closed"] != true);
    let due: Vec<u64> = (offset(&webhook["cursor"]) + 1..=last).collect();
    let calls = calls_to(webhook, due.len());
    let delivered = calls.iter().map(|call| {
        let header = |name: &str| {
            let mut headers = call.head.lines().filter_map(|line| line.split_once(": "));
            json!(headers.find(|(found, _)| found.eq_ignore_ascii_case(name)).map(|(_, value)| value))
        };
        assert!(is_signed(call, &webhook["secret"]), "{call:?}");
        for (name, value) in webhook["fields"].as_object().into_iter().flatten() {
            assert_eq!(header(name), *value);
        }
        let is_raw = webhook["format"] == "raw";
        let cursor = if is_raw { header("WRS-Cursor") } else { call.body["data"]["cursor"].clone() };
        match items(&wanted["messages"]).iter().find(|message| message["cursor"] == cursor) {
            Some(message) if !is_raw => assert_contains(&call.body["data"], message),
            Some(message) if message["type"] == "text" => assert_eq!(call.raw_body, text(&message["data"]).as_bytes()),
            Some(message) => assert_eq!(BASE64_STANDARD.encode(&call.raw_body), message["data"]),
            None => {}
        }
        offset(&cursor)
    });
    assert_eq!(delivered.collect::<Vec<_>>(), due, "{webhook}");
}

/// Checks that the stored leases still work, and that new lease ids cannot be derived from the cursor and the attempt.
fn check_tasks(server: &Server, channel: &Channel, tasks: &Value) {
    let lease = || server.post(&channel.below("leases", "&limit=100&wait=20s"), "").json()["data"].take();
    let nack = |lease: &str| server.post(&channel.below(&format!("leases/{lease}/nack"), "&delay=0"), "").status;
    if !items(&tasks["dead"]).is_empty() {
        assert_contains(&server.get(&channel.below("dead", "")).json()["data"], &tasks["dead"]);
    }
    assert_contains(&lease(), &tasks["ready"]);
    for task in items(&tasks["leased"]) {
        assert_eq!(nack(&text(&task["lease"])), 200, "{task}");
        assert_contains(&lease(), &json!([{"cursor": task["cursor"], "data": task["data"], "attempt": 2}]));
        assert_eq!(nack(&format!("{}_2", text(&task["cursor"]))), 400, "{task}");
    }
}
