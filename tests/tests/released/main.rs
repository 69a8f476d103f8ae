//! The stored data of every release still opens.
//!
//! `tests/released` has a folder for each release. In it, `data/` holds directories that its servers wrote, and `channels.json`
//! describes their contents. These files never change. A new format gets its own folder, which a run with
//! `WRS_WRITE_RELEASED=COMMIT` creates. `RELEASES` lists the released commits in order. The folders are named by commit, and the
//! tests by version where the release has one.
#![cfg(unix)]
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::print_stdout,
    reason = "see wrs_tests::real"
)]

mod backup;
mod data_0_2;
mod data_0_3;
mod data_durable;
mod data_names;
mod data_tasks;
mod duplicates;
mod format_10;
mod format_11;
mod format_12;
mod format_13;
mod format_14;
mod format_9;
mod multiplexed;
mod release;
mod started_tasks;

use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use wrs_tests::real::{Channel, Cluster, Kind, Receiver, Runtime, Scratch, Server};

/// Enables webhooks. Without `WRS_HOOKS_ALLOW`, the stored webhooks cannot call their loopback addresses.
const SETTINGS: [&str; 1] = ["WRS_HOOKS=true"];

// Feeds, groups of tasks, pushed queues, changed settings and quotas.
release::release_tests!(data_0_4, folder: "09994aa", namespaces: "jobs, room, user");
// Keyed batches, feed records that were appended with their messages, changes by group, and feeds, webhooks and presence in Redis.
release::release_tests!(data_12afee6, folder: "12afee6", namespaces: "jobs, room, stream, user");
// Tables and their manifest, an interrupted merge and migration, numbered keys, and generations in Redis.
release::release_tests!(data_0_5, folder: "6f57215", namespaces: "jobs, room, stream, user");
// The pauses, limits and totals of queues, replacements, schedules, and a store that was killed just after its upgrade.
release::release_tests!(data_0_6, folder: "4a74399", namespaces: "jobs, room, stream, user");
// The records of tasks, traces, schedules by their names, and a backup of a history that is being trimmed.
release::release_tests!(data_0_7, folder: "ecce06d", namespaces: "jobs, room, stream, user");
// Series of failures, records by their group, batches of differing tasks, and a store whose records exceed their room.
release::release_tests!(data_0_8, folder: "cf99715", namespaces: "jobs, room, stream, user");
// Timers, timed pauses, unordered groups, stored schedules, escapes, and rooms that were converted to durable ones.
release::release_tests!(data_0_11, folder: "b855f32", namespaces: "jobs, room, stream, user");
// Priorities, the counts and pauses of groups, replaced tasks that run, kept rooms, conversions in progress, and the markers of feeds.
release::release_tests!(data_0_12, folder: "c5acb61", namespaces: "jobs, room, stream, user");

#[test]
fn released_data_directories_open_with_smol() {
    every_folder_opens(Kind::Smol);
}

#[test]
#[ignore = "needs io_uring: scripts/test-long"]
fn released_data_directories_open_with_glommio() {
    every_folder_opens(Kind::Glommio);
}

fn every_folder_opens(kind: Kind) {
    let mut stores = 0;
    for folder in std::fs::read_dir(released()).unwrap() {
        let folder = folder.unwrap().path();
        let checked_elsewhere = [
            backup::FOLDER,
            data_0_4::FOLDER,
            data_12afee6::FOLDER,
            data_0_6::FOLDER,
            data_0_5::FOLDER,
            data_0_2::FOLDER,
            data_0_3::FOLDER,
            data_0_8::FOLDER,
            data_0_7::FOLDER,
            data_names::FOLDER,
            data_durable::FOLDER,
            data_tasks::FOLDER,
            data_0_11::FOLDER,
            data_0_12::FOLDER,
        ];
        if folder.join("data").is_dir() && !checked_elsewhere.iter().any(|own| folder.ends_with(own)) {
            stores += folder_opens(kind, &folder, &SETTINGS, holds);
        }
    }
    assert!(stores >= 8, "the directories exist");
}

fn released() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("released")
}

/// Opens and checks each store recorded in `folder`, and returns their number.
fn folder_opens(kind: Kind, folder: &Path, settings: &[&str], check: impl Fn(&Server, &Value)) -> usize {
    let written: Value = serde_json::from_slice(&std::fs::read(folder.join("channels.json")).unwrap()).unwrap();
    let stores = written.as_object().unwrap();
    for (name, store) in stores {
        println!("{}, {name}", folder.display());
        opens(Runtime { kind, shards: 2 }, &folder.join("data"), store, settings, &check);
    }
    stores.len()
}

#[test]
fn channels_of_the_current_build_open() {
    let scratch = Scratch::new();
    let kept = std::env::var("WRS_WRITE_RELEASED").ok().map(|commit| released().join(commit));
    let folder = kept.unwrap_or_else(|| scratch.path().to_owned());
    let stores = json!({
        "log": write(&folder, &["log"], 10_000),
        "snapshot": write(&folder, &["snapshot"], 100),
        "handover": write(&folder, &["stayed-1", "stayed-2", "stopped"], 100),
    });
    std::fs::write(folder.join("channels.json"), format!("{stores:#}\n")).unwrap();
    assert_eq!(folder_opens(Kind::Smol, &folder, &SETTINGS, holds), 3);
}

/// Makes a node or a cluster write channels, tokens and webhooks, kills it, and returns the expected contents. A third node
/// stops gracefully first, so that the others log its departure before they take their snapshots.
fn write(folder: &Path, names: &[&str], snapshot_length: usize) -> Value {
    let directories: Vec<PathBuf> = names.iter().map(|name| folder.join("data").join(name)).collect();
    let receiver = Receiver::start(|_| Some("204 No Content"));
    let snapshots = format!("WRS_NODE_SNAPSHOT_LENGTH={snapshot_length}");
    let settings: Vec<&str> = SETTINGS.into_iter().chain(["WRS_HOOKS_ALLOW=127.0.0.1", &snapshots]).collect();
    let mut cluster = Cluster::places(&Runtime { kind: Kind::Smol, shards: 2 }, names.len(), &settings);
    if names.len() > 1 {
        cluster.seed(names.len());
    }
    for (index, directory) in directories.iter().enumerate() {
        std::fs::create_dir_all(directory).unwrap();
        cluster.set(index, &format!("WRS_DATA_DIR={}", directory.display()));
        cluster.start(index);
    }
    cluster.ready();
    let server = cluster.node(0);
    let history = json!({ "size": 7, "ttl": "1m", "bytes": 65_536 });
    let bodies = ["echo", "pub-sub", "push-pull", "req-repl", "fan-in-out"].into_iter().flat_map(|pattern| {
        [json!({ "pattern": pattern }), json!({ "pattern": pattern, "timeout": -1, "clientLimit": 3 })]
    });
    let kept = [
        json!({ "pattern": "pub-sub", "timeout": -1, "history": history }),
        json!({ "pattern": "pub-sub", "history": true }),
    ];
    let channels: Vec<Value> = bodies.chain(kept).map(|body| filled(server, &body, &receiver.url)).collect();
    if names.len() > 2 {
        cluster.node(2).signal("TERM");
        assert!(cluster.nodes[2].as_mut().unwrap().wait().success());
        cluster.kill(2);
        cluster.ready();
    }
    let server = cluster.node(0);
    // Make enough changes to trigger a snapshot, unless `snapshot_length` is large.
    for _ in 0..snapshot_length.min(150) {
        let passing = server.channel("echo");
        assert_eq!(server.delete(&format!("{}?token={}", passing.resource(), passing.token)).status, 200);
    }
    for (index, directory) in directories.iter().enumerate() {
        cluster.kill(index);
        // This large file only reserves space for when the disk is full.
        let _ = std::fs::remove_file(directory.join("reserve"));
    }
    json!({ "nodes": names, "channels": channels })
}

/// Creates a channel with two scoped tokens, and a webhook if it has a history. Returns the expected contents.
fn filled(server: &Server, body: &Value, url: &str) -> Value {
    let channel = server.create(&body.to_string());
    let mut wanted = server.channel_data(&channel).unwrap();
    let tokens = ["receive", "send"].map(|permission| {
        let response = server.post(&channel.below("tokens", ""), &json!({ "may": [permission] }).to_string());
        json!({ "token": response.json()["token"], "may": permission })
    });
    if !wanted["history"].is_null() {
        let response = server.post(&channel.below("hooks", ""), &json!({ "url": url, "batch": {} }).to_string());
        assert_eq!(response.status, 201, "{}", response.text());
        wanted["hooks"] = json!([url]);
    }
    let kept = ["id", "pattern", "timeout", "clientLimit", "history", "hooks"];
    let mut filled: Value = kept.into_iter().map(|member| (member.to_owned(), wanted[member].clone())).collect();
    filled["token"] = channel.token.into();
    filled["tokens"] = tokens.into_iter().collect();
    filled
}

/// The files of a replica that hold rows or entries.
fn replica_files(directory: &Scratch) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(directory.path().join("partition-0")).into_iter().flatten();
    let has_data = |name: &str| ["log-", "table-", "store.redb"].iter().any(|prefix| name.starts_with(prefix));
    entries.flatten().filter(|entry| has_data(&entry.file_name().to_string_lossy())).map(|entry| entry.path()).collect()
}

/// Starts a node on a copy of each of a store's directories. With `WRS_TEST_ERASE`, it also waits until an erasure has replaced the
/// replicas' files, so that the checks see what is left.
fn start_copy(runtime: Runtime, data: &Path, store: &Value, settings: &[&str]) -> (Vec<Scratch>, Cluster) {
    let nodes: Vec<PathBuf> = store["nodes"].as_array().unwrap().iter().map(|node| data.join(text(node))).collect();
    let directories: Vec<Scratch> = nodes.iter().map(|node| Scratch::copy_of(node)).collect();
    let erases = std::env::var_os("WRS_TEST_ERASE").is_some();
    let released: Vec<PathBuf> = directories.iter().flat_map(replica_files).collect();
    let mut cluster = Cluster::places(&runtime, nodes.len(), settings);
    for (index, directory) in directories.iter().enumerate() {
        cluster.set(index, &format!("WRS_DATA_DIR={}", directory.path().display()));
        if erases {
            cluster.set(index, "WRS_ERASE_WITHIN=10s");
        }
    }
    if nodes.len() > 1 {
        cluster.seed(nodes.len());
    }
    for index in 0..nodes.len() {
        cluster.start(index);
    }
    cluster.ready();
    if erases && !released.is_empty() {
        cluster.running().for_each(|server| _ = server.logged("deleted data is erased"));
        assert_eq!(Vec::from_iter(released.iter().filter(|file| file.exists())), Vec::<&PathBuf>::new());
    }
    (directories, cluster)
}

/// Starts the store's nodes and checks their channels. Then restarts them and checks again, because the files that this version
/// has written must open too.
fn opens(runtime: Runtime, data: &Path, store: &Value, settings: &[&str], check: impl Fn(&Server, &Value)) {
    let (_directories, mut cluster) = start_copy(runtime, data, store, settings);
    let nodes = cluster.up();
    for is_restart in [false, true] {
        if is_restart {
            for index in &nodes {
                cluster.kill(*index);
            }
            for index in &nodes {
                cluster.start(*index);
            }
            cluster.ready();
        }
        let channels = store["channels"].as_array().unwrap();
        for (number, wanted) in channels.iter().enumerate() {
            check(cluster.node(number % nodes.len()), wanted);
        }
        let listed = cluster.node(0).get("/channels").json()["data"].as_array().unwrap().len();
        assert_eq!(listed, channels.len(), "there is no other channel");
    }
}

/// Checks that the channel has its recorded settings, accepts its token and refuses a wrong one.
fn channel_exists(server: &Server, wanted: &Value) -> Channel {
    let channel = Channel { id: text(&wanted["id"]), token: text(&wanted["token"]) };
    let found = server.channel_data(&channel).unwrap_or_else(|| panic!("{wanted} is gone"));
    for member in ["pattern", "timeout", "clientLimit", "history"] {
        assert_eq!(found[member], wanted[member], "{wanted}");
    }
    assert_eq!(server.ask(&channel.path(""), &[]).status, 101, "{wanted}");
    let wrong_token = Channel { token: "0".repeat(channel.token.len()), id: channel.id.clone() };
    assert_eq!(server.ask(&wrong_token.path(""), &[]).status, 401, "{wanted}");
    channel
}

/// Checks a channel with its scoped tokens and webhooks, as [`filled`] describes it.
fn holds(server: &Server, wanted: &Value) {
    let channel = channel_exists(server, wanted);
    let other = |token: String| Channel { token, id: channel.id.clone() };
    for token in wanted["tokens"].as_array().into_iter().flatten() {
        let response = server.ask(&other(text(&token["token"])).path(""), &[]);
        assert_eq!((response.status, response.header("WRS-May")), (101, token["may"].as_str()), "{wanted}");
    }
    for hook in wanted["hooks"].as_array().into_iter().flatten() {
        let hooks = server.get(&channel.below("hooks", "")).json();
        assert_eq!(hooks["data"][0]["url"], *hook, "{hooks}");
    }
}

fn text(value: &Value) -> String {
    value.as_str().unwrap().to_owned()
}
