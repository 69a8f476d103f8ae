//! The checks that the releases since 0.4 share. Each has recorded data directories, backups of the same contents, the keys of
//! shared channels in Redis, and the file of `wrs init`. Its `channels.json` says what they hold, and so selects the checks.
//!
//! The stored webhooks and cluster members have the same fixed ports as those of `81942de`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::process::Command;
use std::sync::PoisonError;
use std::time::Instant;

use serde_json::{Value, json};
use wrs_tests::real::{API_TOKEN, Call, Channel, Kind, Redis, Runtime, Scratch, Server, exit_of, process, until};

use crate::data_0_2::{self as earlier, PORTS, calls_to, is_signed, items, reset_calls};
use crate::data_0_3::{Node, check_messages, check_position, check_retry, now, offset, settings_of};
use crate::data_durable::{assert_contains, contains};
use crate::duplicates::Duplicates;
use crate::format_9::{check_bulk, check_generations, check_numbered_keys};
use crate::format_10::Queue;
use crate::format_11::{await_metric, remove_workers};
use crate::format_13::check_stored_schedules;
use crate::format_14::{add_beside_schedules, delete_charged_schedules, expiry_of};
use crate::multiplexed::{check_batch_keys, check_presence, check_wildcard};
use crate::{released, start_copy, text};

const SMOL: Runtime = Runtime { kind: Kind::Smol, shards: 2 };
const STATES: [&str; 5] = ["ready", "delayed", "leased", "blocked", "dead"];

/// Declares a module with the tests of the release in `folder`. `namespaces` are those of its `wrs.toml`.
macro_rules! release_tests {
    ($module:ident, folder: $folder:literal, namespaces: $namespaces:literal) => {
        mod $module {
            use wrs_tests::real::Kind;

            use crate::release::Release;

            pub(crate) const FOLDER: &str = $folder;

            #[test]
            #[ignore = "long: scripts/test-long"]
            fn opens_with_smol() {
                let release = Release(FOLDER);
                release.check_data_directories(Kind::Smol, &release.data_directories());
            }

            #[test]
            #[ignore = "needs io_uring: scripts/test-long"]
            fn opens_with_glommio() {
                // Both servers read the files with the same code.
                Release(FOLDER).check_data_directories(Kind::Glommio, &["killed".to_owned()]);
            }

            #[test]
            #[ignore = "long: scripts/test-long"]
            fn its_backups_are_restored() {
                Release(FOLDER).check_backups();
            }

            #[test]
            fn its_configuration_file_is_valid() {
                Release(FOLDER).check_configuration_file($namespaces);
            }

            #[test]
            #[ignore = "needs redis-server: scripts/test-long"]
            fn its_shared_channels_are_read_needs_redis() {
                Release(FOLDER).check_redis();
            }
        }
    };
}
pub(crate) use release_tests;

/// A release, named by its folder.
pub(crate) struct Release(pub &'static str);

impl Release {
    fn file(&self, name: &str) -> PathBuf {
        released().join(self.0).join(name)
    }

    fn stores(&self) -> BTreeMap<String, Value> {
        serde_json::from_slice(&std::fs::read(self.file("channels.json")).unwrap()).unwrap()
    }

    /// What was recorded about one store.
    fn recorded(&self, name: &str) -> Value {
        self.stores().remove(name).unwrap()
    }

    /// The names of the stores that consist of data directories.
    pub(crate) fn data_directories(&self) -> Vec<String> {
        let stores = self.stores().into_iter();
        stores
            .filter(|(_, store)| store["backup"].is_null() && store["redis"].is_null())
            .map(|(name, _)| name)
            .collect()
    }

    /// Returns the folder with a store's directories. An archive is unpacked into `scratch`.
    fn unpack(&self, name: &str, scratch: &Scratch) -> PathBuf {
        let archive = self.file(&format!("data/{name}.tar.gz"));
        if !archive.exists() {
            return self.file("data");
        }
        let output = process::output(Command::new("tar").arg("-xzf").arg(archive).current_dir(scratch.path())).unwrap();
        assert!(output.status.success(), "{output:?}");
        scratch.path().to_owned()
    }

    pub(crate) fn check_data_directories(&self, kind: Kind, names: &[String]) {
        let _receiver = PORTS.lock().unwrap_or_else(PoisonError::into_inner);
        for name in names {
            println!("{name}");
            let store = self.recorded(name);
            let settings = settings_of(&store);
            let settings: Vec<&str> = settings.iter().map(String::as_str).collect();
            reset_calls(Duplicates::of(&store));
            let (_directories, mut cluster) =
                start_copy(Runtime { kind, shards: 2 }, &self.unpack(name, &Scratch::new()), &store, &settings);
            check_store(&cluster.running().collect::<Vec<_>>(), &store);

            // What this version has added to the files must open too.
            let nodes = cluster.up();
            for index in &nodes {
                cluster.kill(*index);
            }
            for index in &nodes {
                cluster.start(*index);
            }
            cluster.ready();
            Node { server: cluster.node(0), env: &store["env"] }.check_catalogue(&store);
        }
    }

    pub(crate) fn check_backups(&self) {
        let _receiver = PORTS.lock().unwrap_or_else(PoisonError::into_inner);
        let stores: Vec<Value> = self.stores().into_values().filter(|store| store["backup"].is_string()).collect();
        assert!(!stores.is_empty());
        for store in stores {
            let (target, backup) = (Scratch::new(), self.file(&text(&store["backup"])));
            reset_calls(Duplicates::of(&store));
            let [backup, path] = [&backup, target.path()].map(|path| path.to_str().unwrap());
            println!("{backup}");
            let (code, _, error) = exit_of(SMOL, &["restore", backup, "--data-dir", path]);
            assert_eq!(code, Some(0), "{error}");
            check_store(&[&start(&[settings_of(&store), vec![format!("WRS_DATA_DIR={path}")]].concat())], &store);
        }
    }

    /// `wrs check` must accept the file without a warning about it, and list these `namespaces`.
    pub(crate) fn check_configuration_file(&self, namespaces: &str) {
        let directory = Scratch::new();
        let (config, secrets) = (directory.path().join("wrs.toml"), directory.path().join("secrets"));
        std::fs::copy(self.file("wrs.toml"), &config).unwrap();
        std::fs::create_dir(&secrets).unwrap();
        for name in ["api-token", "jwt"] {
            std::fs::write(secrets.join(name), format!("{name}-0123456789abcdef0123456789abcdef")).unwrap();
        }
        let (code, out, err) = exit_of(SMOL, &["check", "--config", config.to_str().unwrap()]);
        assert!(code == Some(0) && out.contains(namespaces) && !err.contains("wrs.toml:"), "{out}{err}");
    }

    /// Redis has restarted, so the cursors are new. Their offsets, the messages, the keys and the ends of streams remain.
    pub(crate) fn check_redis(&self) {
        let _receiver = PORTS.lock().unwrap_or_else(PoisonError::into_inner);
        let (store, directory) = (self.recorded("redis"), Scratch::new());
        reset_calls(Duplicates::of(&store));
        std::fs::copy(self.file("redis.rdb"), directory.path().join("dump.rdb")).unwrap();
        let redis = Redis::start_in(directory.path());

        let server = start(&[settings_of(&store), vec![format!("WRS_ENGINE={}", redis.url())]].concat());
        let node = Node { server: &server, env: &store["env"] };
        until("the engine responds", || node.manage("/revocations").is_array().then_some(()));
        // This comes before any channel is used, so only the stored names can lead to the messages.
        check_wildcard(&node, &store);
        for wanted in items(&store["shared"]).iter().chain(items(&store["sharedFeeds"])) {
            println!("  {}", wanted["name"]);
            let channel =
                Channel { id: text(&wanted["name"]), token: node.jwt(&json!("reader"), &wanted["name"], now()) };
            until("the channel exists", || (server.get(&channel.below("messages", "")).status == 200).then_some(()));
            let wanted = &with_new_cursors(&server, &channel, wanted);
            check_generations(&server, &channel, wanted);
            check_numbered_keys(&server, &channel, wanted);
            check_retry(&server, &channel, wanted);
            check_batch_keys(&node, wanted);
            check_presence(&node, wanted);
            let stored = Stored {
                server: &server,
                channel: &channel,
                wanted,
                is_restored: true,
                duplicates: Duplicates::of(&store),
            };
            if wanted.get("feed").is_some() {
                assert_contains(&node.describe(wanted)["feed"], &wanted["feed"]);
                stored.check_shared_feed();
            } else {
                stored.check_shared_history();
            }
        }
        for deleted in items(&store["deletedFeeds"]) {
            assert_eq!(node.manage(&format!("/channels/{}", text(deleted))), Value::Null);
        }
        node.check_revocations(&store, &store["shared"][0]["name"]);
    }
}

fn start(settings: &[String]) -> Server {
    let server = SMOL.start(&settings.iter().map(String::as_str).collect::<Vec<_>>());
    until("the node is ready", || (server.get("/readyz").status == 200).then_some(()));
    server
}

/// The order of the channels matters: a feed expects the messages that the checks of its sources have published.
fn check_store(servers: &[&Server], store: &Value) {
    let is_restored = store.get("backup").is_some();
    let node = |number: usize| Node { server: servers[number % servers.len()], env: &store["env"] };
    if let Some(count) = store.get("taskRecords") {
        // Every replica counts the stored records, including those that are only in its log.
        await_metric(servers, "wrs_task_records", count);
    }
    let mut last_expiry = Instant::now();
    for (number, wanted) in items(&store["channels"]).iter().enumerate() {
        println!("  {}", wanted["name"]);
        let (server, channel) = (node(number).server, node(number).check_settings(wanted));
        // A channel that `converts` is stored as one in memory, and so has no messages.
        let is_durable = wanted["durable"] == true && wanted["converts"] != true;
        let wanted =
            &if is_restored && is_durable { with_new_cursors(server, &channel, wanted) } else { wanted.clone() };
        let stored = Stored { server, channel: &channel, wanted, is_restored, duplicates: Duplicates::of(store) };
        check_numbered_keys(server, &channel, wanted);
        check_retry(server, &channel, wanted);
        check_batch_keys(&node(number), wanted);
        check_presence(&node(number), wanted);
        if let Some(groups) = wanted.get("groups") {
            stored.queue(store).check_group_counts(items(groups));
        }
        if wanted["converts"] == true {
            assert_eq!(server.publish(&channel, "more").status, 200);
        } else if let Some(pauses) = wanted.get("groupPauses") {
            stored.queue(store).check_group_pauses(pauses);
        } else if let Some(superseded) = wanted.get("superseded") {
            stored.queue(store).check_superseded(superseded);
        } else if let Some(receipts) = wanted.get("receipts") {
            stored.queue(store).check_receipts(items(receipts));
        } else if wanted.get("schedules").is_some() {
            stored.queue(store).check_schedules();
        } else if let Some(shrunk) = wanted.get("shrunk") {
            stored.queue(store).check_shrunk_records(shrunk);
        } else if let Some(timers) = wanted.get("timers") {
            stored.queue(store).check_timers(items(timers));
        } else if let Some(turns) = wanted.get("turns") {
            stored.queue(store).check_turns(items(turns));
        } else if items(&store["storedSchedules"]).iter().any(|stored| stored["definition"]["queue"] == wanted["name"])
        {
            // Its tasks are checked with the schedules.
        } else if wanted.get("queue").is_some() {
            stored.check_queue(store);
        } else if let Some(bulk) = wanted.get("bulk") {
            check_bulk(server, &channel, bulk);
        } else if is_durable {
            stored.check_durable_history();
        } else if wanted.get("feed").is_some() {
            stored.check_occupancy(store);
        } else if !wanted["history"].is_null() {
            earlier::check_history(server, &channel, wanted);
        }
        if let Some(change) = wanted.get("change") {
            stored.check_change(change);
        }
        if let Some(tokens) = wanted.get("tokens") {
            earlier::check_tokens(server, &channel, items(tokens), false);
        }
        if wanted["kept"] == true {
            last_expiry = last_expiry.max(expiry_of(wanted));
        }
    }
    std::thread::sleep(last_expiry.saturating_duration_since(Instant::now()));
    node(0).check_catalogue(store);
    if store.get("storedSchedules").is_some() {
        check_stored_schedules(&node(servers.len() - 1), store);
    }
    if let Some(charged) = store.get("charged") {
        assert_eq!(add_beside_schedules(&node(0), charged), [503, 200]);
        delete_charged_schedules(&node(0), store);
        assert_eq!(add_beside_schedules(&node(0), charged), [200, 200]);
    }
    if store["taskRecords"].as_u64() > Some(0) {
        let (channel, wanted) = find(store, |channel| channel["finished"].is_array() && channel["drops"] != true);
        Queue { node: node(0), channel: &channel, wanted, is_restored }.check_eviction();
    }
    if let Some(quota) = store.get("quota") {
        check_quota(&node(0), quota);
    }
}

/// Checks that channels still count towards their creator's quota, and their bytes towards their namespace's limit.
fn check_quota(node: &Node, quota: &Value) {
    let publish = |name: &Value, size: u64| {
        let channel = Channel { id: text(name), token: node.jwt(&quota["user"], name, now()) };
        node.server.publish(&channel, &"q".repeat(size as usize)).status
    };
    assert_eq!(publish(&quota["absent"], 1), 429);
    let sizes = ["refused", "accepted"].map(|size| quota[size].as_u64().unwrap());
    assert_eq!(sizes.map(|size| publish(&quota["channel"], size)), [503, 200]);
}

/// Returns the first recorded channel of `store` for which `matches` is true.
fn find(store: &Value, matches: impl Fn(&Value) -> bool) -> (Channel, &Value) {
    let found = items(&store["channels"]).iter().find(|channel| matches(channel)).unwrap();
    (Channel { id: text(&found["id"]), token: text(&found["token"]) }, found)
}

fn header(call: &Call, name: &str) -> Value {
    let mut headers = call.head.lines().filter_map(|line| line.split_once(": "));
    json!(headers.find(|(found, _)| found.eq_ignore_ascii_case(name)).map(|(_, value)| value))
}

fn tasks_by_state(server: &Server, channel: &Channel) -> Value {
    let list = |state| server.get(&channel.below("tasks", &format!("&state={state}"))).json()["data"].take();
    STATES.into_iter().map(|state| (state, list(state))).collect()
}

/// Returns the recording with a history's new log id in its cursors. Also checks that an old cursor gets a gap.
fn with_new_cursors(server: &Server, channel: &Channel, wanted: &Value) -> Value {
    if wanted.get("queue").is_some() {
        return wanted.clone();
    }
    let old = text(wanted.get("cursor").unwrap_or(&items(&wanted["records"]).last().unwrap_or(&Value::Null)["cursor"]));
    let page = server.get(&channel.below("messages", &format!("&since={old}"))).json();
    assert_eq!(page["resume"], "gap", "{page}");
    let new = text(&page["cursor"]);
    let [old, new] = [old, new].map(|cursor| format!("\"{}-", cursor.rsplit_once('-').unwrap().0));
    assert_ne!(old, new);
    let mut renewed: Value = serde_json::from_str(&wanted.to_string().replace(&old, &new)).unwrap();
    // Keep the cursors that the server must translate.
    for field in ["hooks", "earlier"] {
        if let Some(original) = wanted.get(field) {
            renewed[field] = original.clone();
        }
    }
    renewed
}

/// Recognizes the records that a feed has copied twice, by their source's cursor.
struct Copies {
    duplicates: Duplicates,
    sources: BTreeSet<String>,
}

impl Copies {
    fn new(duplicates: Duplicates) -> Self {
        Copies { duplicates, sources: BTreeSet::new() }
    }

    fn is_first(&mut self, record: &Value) -> bool {
        let is_first = record["source"]["cursor"].as_str().is_none_or(|cursor| self.sources.insert(cursor.to_owned()));
        if !is_first {
            self.duplicates.found(record);
        }
        is_first
    }
}

/// One channel, and what was recorded about it.
struct Stored<'a> {
    server: &'a Server,
    channel: &'a Channel,
    wanted: &'a Value,
    /// A restore ends all leases.
    is_restored: bool,
    duplicates: Duplicates,
}

impl Stored<'_> {
    fn read(&self, route: &str) -> Value {
        self.server.get(&self.channel.below(route, "")).json()["data"].take()
    }

    fn post(&self, route: &str) -> u16 {
        self.server.post(&self.channel.below(route, ""), "").status
    }

    fn check_durable_history(&self) {
        let wanted = self.wanted;
        if let Some(records) = wanted.get("records") {
            let all = json!([items(records), items(&wanted["further"])].concat());
            until(&format!("the feed has {all}"), || {
                let (found, mut copies) = (self.read("messages"), Copies::new(self.duplicates));
                let found = items(&found).iter().filter(|record| copies.is_first(record)).cloned().collect();
                contains(&found, &all).then_some(())
            });
            return;
        }
        check_messages(self.server, self.channel, wanted);
        for webhook in items(&wanted["hooks"]) {
            if self.is_restored {
                // It gets the messages after its position under their old cursors, and then a gap.
                let old = text(&webhook["cursor"]);
                let with_old_cursor = |message: &Value| {
                    let cursor = format!("{}-{}", old.rsplit_once('-').unwrap().0, offset(&message["cursor"]));
                    json!({"cursor": cursor, "data": message["data"]})
                };
                let waiting = items(&wanted["messages"])
                    .iter()
                    .filter(|message| offset(&message["cursor"]) > offset(&webhook["cursor"]));
                let due = Vec::from_iter(
                    waiting.map(with_old_cursor).chain([json!({"lost": null}), json!({"data": "more"})]),
                );
                let delivered: Value =
                    calls_to(webhook, due.len()).iter().map(|call| call.body["data"].clone()).collect();
                assert_contains(&delivered, &json!(due));
            } else {
                check_position(webhook, wanted);
            }
        }
    }

    /// A webhook gets the messages after its stored position, then the gap of the restart, and then the new message.
    fn check_shared_history(&self) {
        check_messages(self.server, self.channel, self.wanted);
        for webhook in items(&self.wanted["hooks"]) {
            let messages = items(&self.wanted["messages"]).iter();
            let waiting = messages.filter(|message| offset(&message["cursor"]) > offset(&webhook["cursor"]));
            let mut due: Vec<Value> = waiting.map(|message| json!({"data": message["data"]})).collect();
            due.extend([json!({"lost": null}), json!({"data": "more"})]);
            let delivered: Value = calls_to(webhook, due.len()).iter().map(|call| call.body["data"].clone()).collect();
            assert_contains(&delivered, &json!(due));
        }
    }

    /// The stored records stay first. Then come the messages that were marked for the feed, and those of the sources' checks.
    fn check_shared_feed(&self) {
        let stored = items(&self.wanted["records"]);
        let records = until(&format!("the feed has copied {}", self.wanted["copies"]), || {
            let records = self.server.get(&self.channel.below("messages", "&limit=1000")).json()["data"].take();
            let mut copies = Copies::new(self.duplicates);
            let mut by_source: BTreeMap<String, Vec<&Value>> = BTreeMap::new();
            // After the restart of Redis, each marked source also gets a gap.
            let is_copy = |record: &&Value| record["source"]["cursor"].is_string() && record["name"] != "wrs.feed.gap";
            for record in items(&records).iter().filter(is_copy) {
                if copies.is_first(record) {
                    by_source.entry(text(&record["source"]["channel"])).or_default().push(&record["data"]);
                }
            }
            let is_complete = json!(by_source) == self.wanted["copies"];
            is_complete.then_some(records)
        });
        assert_contains(&json!(items(&records)[..stored.len()]), &self.wanted["records"]);
        if items(&self.wanted["feed"]["events"]).contains(&json!("occupancy")) {
            let has_resync = || {
                items(&self.read("messages"))[stored.len()..].iter().any(|record| record["name"] == "wrs.feed.resync")
            };
            until("the feed has a resync", || has_resync().then_some(()));
            until("the rows of the killed relays are gone", || (self.read("occupancy") == json!([])).then_some(()));
        }
    }

    /// A feed in memory lists a source that has a subscriber.
    fn check_occupancy(&self, store: &Value) {
        let (source, recorded) = find(store, |channel| channel["presenceState"] == true);
        let _subscriber = self.server.join(&source);
        let is_listed = || items(&self.read("occupancy")).iter().any(|row| row["channel"] == recorded["name"]);
        until("the source is occupied", || is_listed().then_some(()));
    }

    /// Checks that the store enforces settings that were changed before the recording, and applies a further change.
    fn check_change(&self, change: &Value) {
        let is_queue = self.wanted.get("queue").is_some();
        let add = || self.server.publish(self.channel, "more").status;
        let assert_size =
            |settings: &Value| assert_eq!(items(&self.read("messages")).len(), settings["history"]["size"]);
        if is_queue {
            assert_eq!(add(), 503)
        } else {
            assert_size(self.wanted)
        }
        let target = format!("{}?auth={API_TOKEN}", self.channel.resource());
        assert_contains(&self.server.send("PATCH", &target, &[], &change.to_string()).json()["data"], change);
        if is_queue { assert_eq!([add(), add()], [200, 503]) } else { assert_size(change) }
    }

    fn queue<'a>(&'a self, store: &'a Value) -> Queue<'a> {
        let node = Node { server: self.server, env: &store["env"] };
        Queue { node, channel: self.channel, wanted: self.wanted, is_restored: self.is_restored }
    }

    fn check_queue(&self, store: &Value) {
        if let Some(push) = self.wanted.get("push") {
            return self.check_push(push);
        }
        // Of some queues, only the settings are recorded.
        let Some(mut lists) = self.wanted.get("lists").cloned() else { return };
        if self.is_restored {
            remove_workers(&mut lists);
            for mut task in lists["leased"].as_array_mut().unwrap().split_off(0) {
                task["state"] = "ready".into();
                lists["ready"].as_array_mut().unwrap().push(task);
            }
        }
        let is_listed = || contains(&tasks_by_state(self.server, self.channel), &lists);
        until(&format!("the queue lists {lists}"), || is_listed().then_some(()));
        for (kind, status) in [("valid", if self.is_restored { 409 } else { 200 }), ("ended", 409)] {
            for lease in items(&self.wanted["leases"][kind]) {
                assert_eq!(self.post(&format!("leases/{}/extend", text(lease))), status, "{lease}");
            }
        }
        self.queue(store).check_controls();
        self.queue(store).check_group_sizes();
        if let Some(records) = self.wanted.get("finished") {
            // A backup has no records.
            self.queue(store).check_records(if self.is_restored { &[] } else { items(records) });
        }
        if let Some(order) = self.wanted.get("order") {
            self.check_order(order);
        }
        if let Some(ranks) = self.wanted.get("ranks") {
            self.queue(store).check_priorities(ranks);
        }
        let reports = items(&self.wanted["reports"]);
        for (at, report) in reports.iter().enumerate() {
            // The target has room for one report, so the others were still due.
            let (target, _) = find(store, |channel| channel["name"] == self.wanted["queue"]["deadLetters"]);
            let is_new = |found: &Value| {
                let is_repeated = reports[..at].iter().any(|earlier| contains(found, earlier));
                if is_repeated {
                    self.duplicates.found(found);
                }
                !is_repeated
            };
            assert_contains(&until(&format!("{report} arrives"), || self.take_report(&target).filter(is_new)), report);
        }
    }

    /// Leases and acknowledges the next report of a dead letter.
    fn take_report(&self, target: &Channel) -> Option<Value> {
        let leased = self.server.post(&target.below("leases", "&wait=5s"), "").json();
        let task = leased["data"].get(0)?;
        let ack = target.below(&format!("leases/{}/ack", text(&task["lease"])), "");
        assert_eq!(self.server.post(&ack, "").status, 200);
        Some(serde_json::from_str(&text(&task["data"])).unwrap())
    }

    /// Empties the queue. Each group's tasks come in their order, and never more at once than its limit.
    fn check_order(&self, order: &Value) {
        let limit = self.wanted["queue"]["groupLimit"].as_u64().unwrap_or(1) as usize;
        let valid = if self.is_restored { &[] } else { items(&self.wanted["leases"]["valid"]) };
        let mut held = Vec::new();
        for (task, lease) in items(&self.wanted["lists"]["leased"]).iter().zip(valid) {
            held.push(json!({"cursor": task["cursor"], "group": task["group"], "data": task["data"], "lease": lease}));
        }
        let total: usize = order.as_object().unwrap().values().map(|tasks| items(tasks).len()).sum();
        let mut done: BTreeMap<String, Vec<Value>> = BTreeMap::new();
        let mut copies = Copies::new(self.duplicates);
        until(&format!("{order} has run"), || {
            let leased = self.server.post(&self.channel.below("leases", "&limit=100"), "").json();
            held.extend_from_slice(items(&leased["data"]));
            held.sort_by_key(|task| offset(&task["cursor"]));
            for task in &held {
                let at_once = held.iter().filter(|other| other["group"] == task["group"]).count();
                assert!(task["group"].is_null() || at_once <= limit, "{held:?}");
                if copies.is_first(task) {
                    let group = task["group"].as_str().unwrap_or_default();
                    done.entry(group.into()).or_default().push(task["data"].clone());
                }
                assert_eq!(self.post(&format!("leases/{}/ack", text(&task["lease"]))), 200);
            }
            held.clear();
            (done.values().map(Vec::len).sum::<usize>() >= total).then_some(())
        });
        assert_eq!(json!(done), *order);
    }

    /// A worker holds the first task of a group. Once that lease ends, the webhook gets the whole group in order.
    fn check_push(&self, push: &Value) {
        let webhook = &push["hook"];
        let shown: Value = ["id", "url", "format", "concurrency", "timeout"]
            .map(|field| (field, webhook[field].clone()))
            .into_iter()
            .collect();
        assert_contains(&self.read("hooks"), &json!([shown]));
        if !self.is_restored {
            assert!(calls_to(webhook, 0).is_empty(), "the lease of the first task has ended");
            assert_eq!(self.post(&format!("leases/{}/release", text(&push["held"]))), 200);
        }
        let calls = calls_to(webhook, items(&push["tasks"]).len());
        let pushed = calls.iter().map(|call| {
            assert!(is_signed(call, &webhook["secret"]), "{call:?}");
            for (name, value) in webhook["fields"].as_object().unwrap() {
                assert_eq!(header(call, name), *value);
            }
            let data = String::from_utf8_lossy(&call.raw_body);
            let raw = json!({"cursor": header(call, "WRS-Cursor"), "group": header(call, "WRS-Group"), "data": data});
            let task = if webhook["format"] == "raw" { raw } else { call.body["data"].clone() };
            assert_eq!(task["group"], push["group"]);
            task
        });
        assert_contains(&pushed.collect(), &push["tasks"]);
        let is_empty = |lists: Value| STATES.iter().all(|state| lists[state] == json!([]));
        until("the pushed tasks are done", || is_empty(tasks_by_state(self.server, self.channel)).then_some(()));
    }
}
