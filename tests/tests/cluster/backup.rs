//! `wrs backup` and `wrs restore` with real servers.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use serde_json::{Value, json};
use wrs_tests::real::{
    API_TOKEN, Channel, Cluster, Kind, PATIENCE, Receiver, Runtime, Scratch, Server, exit_of, scenario, until, view,
};

use crate::durable::{await_voters, publish, texts, with_disks};
use crate::upgrade_durable::insist;

const DURABLE: &str = r#"{"pattern":"pub-sub","durable":true,"history":{"size":1000000,"bytes":"64MiB"}}"#;
/// Only `DELETE /reset` is guarded, so most requests of these tests need no API token.
pub(crate) const SETTINGS: [&str; 5] = [
    "WRS_AUTH=true",
    "WRS_AUTH_TOKEN=0123456789abcdef0123456789abcdef",
    "WRS_AUTH_RESOURCES=DELETE:/reset",
    "WRS_HOOKS=true",
    "WRS_HOOKS_ALLOW=127.0.0.1",
];

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// Standard output if the command succeeds, or standard error if it exits with 1.
fn wrs(runtime: &Runtime, arguments: &[&str]) -> Result<String, String> {
    match exit_of(*runtime, arguments) {
        (Some(0), output, _) => Ok(output),
        (Some(1), _, error) => Err(error),
        other => panic!("{arguments:?}: {other:?}"),
    }
}

pub(crate) fn back_up(runtime: &Runtime, server: &Server, file: &Path) -> Result<String, String> {
    wrs(runtime, &["backup", text(file), "--url", &format!("http://127.0.0.1:{}", server.port), "--auth", API_TOKEN])
}

pub(crate) fn restore(runtime: &Runtime, source: &Path, target: &Path, flags: &[&str]) -> Result<String, String> {
    wrs(runtime, &[&["restore", text(source), "--data-dir", text(target)], flags].concat())
}

fn start_on(runtime: &Runtime, directory: &Path) -> Server {
    runtime.start(&[&SETTINGS[..], &[&format!("WRS_DATA_DIR={}", directory.display())]].concat())
}

fn ready(server: Server) -> Server {
    until("the node is ready", || (server.get("/readyz").status == 200).then_some(()));
    server
}

fn names(directory: &Path) -> Vec<String> {
    let mut names: Vec<_> =
        fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

/// Runs `work` while a client publishes. Returns the messages that were confirmed before it began.
fn while_publishing(server: &Server, channel: &Channel, work: impl FnOnce()) -> Vec<String> {
    let (confirmed, is_done, port) = (Mutex::new(Vec::new()), AtomicBool::new(false), server.port);
    let deadline = std::time::Instant::now() + PATIENCE;
    thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::SeqCst) && std::time::Instant::now() < deadline {
                let message = format!("{}:{:2000}", confirmed.lock().unwrap().len(), "");
                let response =
                    wrs_tests::real::attempt(port, "POST", &channel.below("messages", ""), &message).unwrap();
                assert_eq!(response.status, 200, "{response:?}");
                confirmed.lock().unwrap().push(message);
            }
        });
        let before = until("messages are confirmed", || {
            Some(confirmed.lock().unwrap().clone()).filter(|messages| messages.len() >= 20)
        });
        work();
        is_done.store(true, Ordering::SeqCst);
        before
    })
}

fn lease(server: &Server, queue: &Channel) -> Vec<Value> {
    server.post(&queue.below("leases", "&limit=10&wait=20s"), "").json()["data"].as_array().unwrap().clone()
}

#[test]
fn a_backup_under_load_restores_everything() {
    scenario(|runtime| {
        let (scratch, (_dirs, cluster)) = (Scratch::new(), with_disks(runtime, "backup-alone", 1, &SETTINGS));
        let (server, file) = (cluster.node(0), scratch.path().join("wrs.backup"));
        let (calls, received) = std::sync::mpsc::channel();
        let receiver = Receiver::start(move |call| {
            _ = calls.send(String::from_utf8_lossy(&call.raw_body).into_owned());
            Some("204 No Content")
        });
        let [history, hooked] = [DURABLE; 2].map(|settings| server.create(settings));
        let queue = server.create(r#"{"pattern":"work-queue","queue":{"lease":"1h","backoff":0}}"#);
        let plain = server.channel("pub-sub");
        let token = server.post(&plain.below("tokens", ""), r#"{"may":["send"]}"#).json()["token"].take();
        let hook = server.post(&hooked.below("hooks", ""), &json!({"url": receiver.url, "format": "raw"}).to_string());
        let hook = hooked.below(&format!("hooks/{}", hook.json()["id"].as_str().unwrap()), "");
        let revocations = format!("/revocations?auth={API_TOKEN}");
        assert_eq!(server.post(&revocations, r#"{"user":"mallory"}"#).status, 200);
        publish(server, &queue, "leased");
        let old_lease = lease(server, &queue)[0]["lease"].as_str().unwrap().to_owned();
        publish(server, &queue, "ready");

        let mut summary = String::new();
        let confirmed = while_publishing(server, &history, || summary = back_up(runtime, server, &file).unwrap());
        let lost = publish(server, &history, "after the backup");
        for line in ["channels      4 (3 durable)", "tokens        1", "webhooks      1", "revocations   1"] {
            assert!(summary.contains(line), "{summary}");
        }
        assert_eq!(wrs(runtime, &["backup", "--check", text(&file)]), Ok(summary));
        assert_eq!(names(scratch.path()), ["wrs.backup"]);
        assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);

        let mut logs = vec![lost.split('-').next().unwrap().to_owned()];
        for flags in [&["--disable-hooks"][..], &[]] {
            let target = scratch.path().join(format!("restored-{}", flags.len()));
            restore(runtime, &file, &target, flags).unwrap();
            let restored = start_on(runtime, &target);
            // Even the first request gets a new cursor.
            let log = publish(&restored, &history, "first").split('-').next().unwrap().to_owned();
            assert!(!logs.contains(&log), "{log} is in {logs:?}");
            logs.push(log);
            assert_eq!(texts(&restored, &history)[..confirmed.len()], confirmed);
            assert_eq!(restored.get(&history.below("messages", &format!("&since={lost}"))).json()["resume"], "gap");
            assert_ne!(view(&restored)["cluster"], view(server)["cluster"]);
            assert_eq!(view(&restored)["nodes"].as_array().unwrap().len(), 1);

            assert_eq!(
                restored.post(&queue.below(&format!("leases/{old_lease}/ack"), ""), "").json()["code"],
                "lease-lost"
            );
            let mut tasks = Vec::new();
            while tasks.len() < 2 {
                tasks.extend(lease(&restored, &queue).iter().map(|task| task["data"].as_str().unwrap().to_owned()));
            }
            tasks.sort();
            assert_eq!(tasks, ["leased", "ready"]);
            let scoped = Channel { token: token.as_str().unwrap().to_owned(), ..plain.clone() };
            assert_eq!(
                [restored.publish(&scoped, "a").status, restored.get(&scoped.below("messages", "")).status],
                [200, 403]
            );
            assert_eq!(restored.get(&revocations).json()["data"], server.get(&revocations).json()["data"]);

            assert_eq!(restored.get(&hook).json()["data"]["state"] == "disabled", !flags.is_empty());
            publish(&restored, &hooked, &format!("with {flags:?}"));
            if flags.is_empty() {
                let mut messages = std::iter::repeat_with(|| received.recv_timeout(PATIENCE).unwrap());
                assert_eq!(messages.find(|body| body.starts_with("with")).unwrap(), "with []");
            }
            drop(restored);
            assert_eq!(texts(&start_on(runtime, &target), &history).last().unwrap(), "first", "it survives a kill");
        }
    });
}

#[test]
fn bad_sources_and_targets_are_refused_and_nothing_is_left() {
    scenario(|runtime| {
        let (scratch, (dirs, cluster)) = (Scratch::new(), with_disks(runtime, "backup-bad", 1, &SETTINGS));
        let [file, bad, target] = ["wrs.backup", "bad", "target"].map(|name| scratch.path().join(name));
        let channel = cluster.node(0).create(DURABLE);
        publish(cluster.node(0), &channel, "saved");
        back_up(runtime, cluster.node(0), &file).unwrap();
        let whole = fs::read(&file).unwrap();
        let mut altered = whole.clone();
        altered[whole.windows(5).position(|bytes| bytes == b"saved").unwrap()] ^= 1;
        // The last nine bytes are the record that ends the file.
        let cut = &whole[..whole.len() - 9];
        for (bytes, reason) in [(cut, "incomplete"), (&altered, "damaged"), (b"data-dir = 1\n", "not a wrs backup")] {
            fs::write(&bad, bytes).unwrap();
            for refusal in [wrs(runtime, &["backup", "--check", text(&bad)]), restore(runtime, &bad, &target, &[])] {
                assert!(refusal.as_ref().is_err_and(|why| why.contains(reason)), "{refusal:?}");
            }
            assert_eq!(names(scratch.path()), ["bad", "wrs.backup"]);
        }
        assert!(back_up(runtime, cluster.node(0), &bad).unwrap_err().contains("exists and is not a backup"));
        assert!(restore(runtime, &file, scratch.path(), &[]).unwrap_err().contains("is not empty"));
        assert!(restore(runtime, &dirs.0[0], &target, &[]).unwrap_err().contains("a node is using"));
        assert!(restore(runtime, Scratch::new().path(), &target, &[]).unwrap_err().contains("not the data directory"));
        assert!(back_up(runtime, &runtime.start(&[]), &file).unwrap_err().contains("403"));
        assert_eq!(fs::read(&file).unwrap(), whole, "a failed backup has replaced the last one");
        assert_eq!(names(scratch.path()), ["bad", "wrs.backup"]);
    });
}

#[test]
fn a_backup_through_a_symbolic_link_replaces_its_target() {
    scenario(|runtime| {
        let (scratch, server) = (Scratch::new(), runtime.start(&SETTINGS));
        let [link, next, real, circle] =
            ["link", "volume/next", "volume/real", "circle"].map(|name| scratch.path().join(name));
        fs::create_dir(scratch.path().join("volume")).unwrap();
        for (target, link) in [(text(&next), &link), ("real", &next), ("circle", &circle)] {
            std::os::unix::fs::symlink(target, link).unwrap();
        }
        // The target is missing at first.
        for count in 1..=2 {
            server.channel("pub-sub");
            back_up(runtime, &server, &link).unwrap();
            assert!(
                wrs(runtime, &["backup", "--check", text(&real)]).unwrap().contains(&format!("channels      {count}"))
            );
            assert!(link.is_symlink() && next.is_symlink());
        }
        assert!(back_up(runtime, &server, &circle).unwrap_err().contains("symbolic links"));
        assert_eq!(names(&scratch.path().join("volume")), ["next", "real"]);
    });
}

#[test]
fn a_restore_keeps_the_cursors_of_tasks_and_feeds() {
    scenario(|runtime| {
        let (scratch, (_dirs, cluster)) = (Scratch::new(), with_disks(runtime, "backup-cursors", 1, &SETTINGS));
        let (server, [file, target]) =
            (cluster.node(0), ["wrs.backup", "target"].map(|name| scratch.path().join(name)));
        let call = |server: &Server, method: &str, path: &str, text: &str| {
            let path = format!("/channels/{path}{}auth={API_TOKEN}", if path.contains('?') { '&' } else { '?' });
            let response = server.send(method, &path, &[], text);
            assert!(response.status < 300, "{path}: {}", response.text());
            response.json()["data"].take()
        };
        // The feed is full, so the last two messages wait.
        call(server, "PUT", "room:1", DURABLE);
        call(
            server,
            "PUT",
            "feed:all",
            r#"{"pattern":"work-queue","queue":{"size":1},"feed":{"channels":["room:*"]}}"#,
        );
        let mut cursors =
            Vec::from(["a", "b", "c"].map(|text| call(server, "POST", "room:1/messages", text)["cursor"].take()));
        let queue = server.create(r#"{"pattern":"work-queue"}"#);
        let task = format!("tasks/{}", publish(server, &queue, "reminder"));
        back_up(runtime, server, &file).unwrap();
        let lost = format!("tasks/{}/cancel", publish(server, &queue, "after the backup"));

        restore(runtime, &file, &target, &[]).unwrap();
        let restored = start_on(runtime, &target);
        assert_eq!(
            until("the task is read", || restored.get(&queue.below(&task, "")).json()["data"]["data"]
                .as_str()
                .map(str::to_owned)),
            "reminder"
        );
        cursors.push(call(&restored, "POST", "room:1/messages", "d")["cursor"].take());
        let mut copied = Vec::new();
        while copied.last() != cursors.last() {
            let record = call(&restored, "POST", "feed:all/leases?wait=20s", "")[0].take();
            call(&restored, "POST", &format!("feed:all/leases/{}/ack", record["lease"].as_str().unwrap()), "");
            copied.push(record["source"]["cursor"].clone());
        }
        copied.dedup();
        assert_eq!(copied, cursors);

        assert_eq!(restored.post(&queue.below(&lost, ""), "").json()["code"], "no-task");
        publish(&restored, &queue, "has the offset of the lost task");
        assert_eq!(restored.post(&queue.below(&lost, ""), "").json()["code"], "unknown-task");
        assert_eq!(restored.post(&queue.below(&format!("{task}/cancel"), ""), "").json()["data"]["count"], 1);
        assert_eq!(restored.get(&queue.resource()).json()["data"]["ready"], 1);
    });
}

#[test]
fn webhooks_continue_with_their_ids_after_every_restore() {
    scenario(|runtime| {
        let scratch = Scratch::new();
        let path = |name: &str| scratch.path().join(name);
        let (calls, received) = std::sync::mpsc::channel();
        let is_down = Arc::new(AtomicBool::new(false));
        let fails = Arc::clone(&is_down);
        let receiver = Receiver::start(move |call| {
            let is_refused = fails.load(Ordering::SeqCst);
            _ = calls.send((call.id.clone(), call.body["data"].clone()));
            Some(if is_refused { "500 Internal Server Error" } else { "204 No Content" })
        });
        let next = || received.recv_timeout(PATIENCE).unwrap();
        let server = ready(start_on(runtime, &path("first")));
        let (history, queue) = (server.create(DURABLE), server.create(r#"{"pattern":"work-queue"}"#));
        publish(&server, &history, "before the webhook");
        server.post(&history.below("hooks", ""), &json!({"url": receiver.url}).to_string());
        publish(&server, &history, "delivered");
        next();
        is_down.store(true, Ordering::SeqCst);
        let waiting = ["a", "b"].map(|text| publish(&server, &history, text));
        let (mut tasks, failed) = (vec![publish(&server, &queue, "task")], next());
        back_up(runtime, &server, &path("backup")).unwrap();
        let mut cursors = vec![publish(&server, &history, "lost"), publish(&server, &queue, "lost")];
        drop(server);
        is_down.store(false, Ordering::SeqCst);

        // The same backup twice, and then a backup of the restored node.
        for (round, source) in ["backup", "backup", "second backup"].into_iter().enumerate() {
            // The calls of the previous node have all arrived.
            while received.recv_timeout(Duration::from_millis(300)).is_ok() {}
            restore(runtime, &path(source), &path(&round.to_string()), &[]).unwrap();
            let server = ready(start_on(runtime, &path(&round.to_string())));
            let new = publish(&server, &history, &format!("new {round}"));
            if round < 2 {
                assert_eq!((next(), &next().1["cursor"]), (failed.clone(), &json!(waiting[1])));
            }
            // The position may not have been stored before the second backup.
            let mut later =
                std::iter::repeat_with(next).skip_while(|(_, data)| data["cursor"] == cursors[cursors.len() - 2]);
            assert!(later.next().unwrap().0.starts_with("gap_"));
            assert_eq!(later.next().unwrap().1["cursor"], new);

            let task = publish(&server, &queue, &format!("task {round}"));
            tasks.truncate(round.max(1));
            tasks.push(task.clone());
            if round == 1 {
                back_up(runtime, &server, &path("second backup")).unwrap();
            }
            let leased = lease(&server, &queue);
            assert_eq!(leased.iter().map(|task| task["cursor"].as_str().unwrap()).collect::<Vec<_>>(), tasks);
            for task in leased {
                let ack = format!("leases/{}/ack", task["lease"].as_str().unwrap());
                assert_eq!(server.post(&queue.below(&ack, ""), "").status, 200);
            }
            assert!(!cursors.contains(&new) && !cursors.contains(&task), "{new} or {task} is in {cursors:?}");
            cursors.extend([new, task]);
        }
    });
}

#[test]
fn a_node_refuses_to_change_the_ids_of_stored_and_restored_channels() {
    scenario(|runtime| {
        for (stored, other) in [("4", "8"), ("8", "4")] {
            let scratch = Scratch::new();
            let [data, file, restored] = ["data", "backup", "restored"].map(|name| scratch.path().join(name));
            let start = |directory: &Path| {
                let own = [format!("WRS_DATA_DIR={}", directory.display()), format!("WRS_ID_LENGTH={stored}")];
                ready(runtime.start(&[&SETTINGS[..], &[&own[0], &own[1]]].concat()))
            };
            let server = start(&data);
            let channel = server.channel("pub-sub");
            back_up(runtime, &server, &file).unwrap();
            drop(server);
            restore(runtime, &file, &restored, &[]).unwrap();
            for directory in [&data, &restored] {
                let flags =
                    ["--data-dir", text(directory), "--id-length", other, "--api-port", "0", "--node-port", "0"];
                let (code, _, error) = exit_of(*runtime, &flags);
                assert!(code != Some(0) && error.contains(&format!("ids of length {stored}")), "{code:?}: {error}");
                assert_eq!(start(directory).publish(&channel, "same id").status, 200);
            }
        }
    });
}

/// The catalogue is newer than the stored rows, as when a channel is deleted just after a backup has taken its
/// checkpoint.
#[test]
fn a_restore_deletes_the_data_of_unlisted_channels() {
    scenario(|runtime| {
        let scratch = Scratch::new();
        let [source, store, target] = ["source", "store", "target"].map(|name| scratch.path().join(name));
        let stop = |mut server: Server| {
            server.signal("TERM");
            assert!(server.wait().success());
        };
        let server = start_on(runtime, &source);
        until("it serves", || (server.get("/readyz").status == 200).then_some(()));
        let [kept, deleted] = [DURABLE; 2].map(|settings| server.create(settings));
        publish(&server, &kept, "kept");
        publish(&server, &deleted, "deleted");
        stop(server);
        assert!(
            std::process::Command::new("cp")
                .arg("-r")
                .args([source.join("partition-0"), store.clone()])
                .status()
                .unwrap()
                .success()
        );
        let server = start_on(runtime, &source);
        let bytes = |server: &Server| view(server)["storage"]["bytes"].as_u64().filter(|bytes| *bytes > 0);
        let before = until("the storage is open", || bytes(&server));
        until("the channel is deleted", || (server.delete(&deleted.resource()).status != 503).then_some(()));
        let after = until("its data is deleted", || bytes(&server).filter(|bytes| *bytes < before));
        // This change follows the removal of the tombstone in the control log.
        server.channel("pub-sub");
        stop(server);
        fs::remove_dir_all(source.join("partition-0")).unwrap();
        fs::rename(store, source.join("partition-0")).unwrap();

        let summary = restore(runtime, &source, &target, &[]).unwrap();
        let restored = start_on(runtime, &target);
        assert_eq!(texts(&restored, &kept), ["kept"]);
        until("the data is deleted again", || bytes(&restored).filter(|bytes| *bytes == after));
        assert!(summary.contains("orphans       1 "), "{summary}");
    });
}

#[test]
#[ignore = "long: scripts/test-long"]
fn any_replica_is_backed_up_and_the_restored_cluster_grows() {
    scenario(|runtime| {
        let (scratch, (dirs, mut cluster)) = (Scratch::new(), with_disks(runtime, "backup-four", 4, &SETTINGS));
        let channel = cluster.node(0).create(DURABLE);
        publish(cluster.node(0), &channel, "start");
        let (replicas, others): (Vec<usize>, _) = until("three nodes vote", || {
            let storage = view(cluster.node(0))["storage"].take();
            let votes = |id: &Value| {
                storage["replicas"]
                    .as_array()
                    .unwrap()
                    .iter()
                    .any(|replica| replica["node"] == *id && replica["voter"] == true)
            };
            let found: (Vec<usize>, Vec<usize>) = (0..4).partition(|index| votes(&view(cluster.node(*index))["id"]));
            (found.0.len() == 3).then_some(found)
        });
        let file = scratch.path().join("wrs.backup");
        let refusal = back_up(runtime, cluster.node(others[0]), &file).unwrap_err();
        assert!(refusal.contains(view(cluster.node(replicas[0]))["id"].as_str().unwrap()), "{refusal}");
        let mut confirmed = vec!["start".to_owned()];
        for &index in &replicas {
            confirmed.push(format!("before {index}"));
            publish(cluster.node(others[0]), &channel, &format!("before {index}"));
            back_up(runtime, cluster.node(index), &file).unwrap();
            let target = scratch.path().join(index.to_string());
            restore(runtime, &file, &target, &[]).unwrap();
            assert_eq!(texts(&start_on(runtime, &target), &channel), confirmed);
        }

        for index in 0..4 {
            cluster.kill(index);
        }
        drop(cluster);
        let target = |index: usize| scratch.path().join(format!("new-{index}"));
        assert!(restore(runtime, &dirs.0[others[0]], &target(0), &[]).unwrap_err().contains("has a replica"));
        restore(runtime, &dirs.0[replicas[2]], &target(0), &[]).unwrap();
        let mut cluster = Cluster::places(runtime, 3, &SETTINGS);
        cluster.seed(3);
        for index in 0..3 {
            cluster.set(index, &format!("WRS_DATA_DIR={}", target(index).display()));
            cluster.start(index);
        }
        cluster.ready();
        await_voters(&cluster, 3);
        cluster.kill(0);
        assert_eq!(texts(cluster.node(1), &channel), confirmed);
    });
}

/// Backs up both versions while a node of the released one leads the storage. Each version restores the other's backup.
#[test]
#[ignore = "needs a released server: scripts/test-long"]
fn a_node_among_released_ones_is_backed_up_needs_released() {
    scenario(|runtime| {
        let scratch = Scratch::new();
        let released = Runtime { kind: Kind::Released, ..*runtime };
        let mut cluster = Cluster::places(&released, 3, &SETTINGS);
        cluster.seed(3);
        for index in 0..3 {
            cluster.set(index, &format!("WRS_DATA_DIR={}", scratch.path().join(index.to_string()).display()));
            cluster.start(index);
        }
        cluster.ready();
        let channel = cluster.node(0).create(DURABLE);
        publish(cluster.node(0), &channel, "old");
        await_voters(&cluster, 3);
        let queue = cluster.node(0).create(r#"{"pattern":"work-queue","queue":{"keep":"1d","concurrency":2}}"#);
        let is_follower = |view: Value| view["storage"]["leader"] != view["id"];
        let upgraded = (0..3).find(|index| is_follower(view(cluster.node(*index)))).unwrap();
        cluster.kill(upgraded);
        cluster.run_as(upgraded, *runtime);
        cluster.start(upgraded);
        cluster.ready();
        let (old, new) = (cluster.node((upgraded + 1) % 3), cluster.node(upgraded));
        let publish_with_key = |server: &Server| {
            let send = || server.send("POST", &channel.below("messages", ""), &[("Idempotency-Key", "k")], "mixed");
            until("the message is stored", || (send().status == 200).then_some(()));
        };
        let lease =
            |server: &Server| insist(server.port, &queue.below("leases", "&wait=10s&for=1h&worker=w"), "")[0].take();
        publish_with_key(old);
        for task in ["done", "leased", "blocked"] {
            insist(new.port, &queue.below("messages", "&group=g"), task);
        }
        insist(new.port, &queue.below(&format!("leases/{}/ack", lease(new)["lease"].as_str().unwrap()), ""), "");
        assert_eq!(lease(new)["data"], "leased");

        for (name, source, restorer) in [("forward", old, runtime), ("same", new, runtime), ("back", new, &released)] {
            let (file, target) = (scratch.path().join(format!("{name}.backup")), scratch.path().join(name));
            back_up(restorer, source, &file).unwrap();
            restore(restorer, &file, &target, &[]).unwrap();
            let restored = start_on(restorer, &target);
            publish_with_key(&restored);
            assert_eq!(texts(&restored, &channel), ["old", "mixed"], "{name}");
            for (data, attempt) in [("leased", 2), ("blocked", 1)] {
                let task = lease(&restored);
                assert!(task["data"] == data && task["attempt"] == attempt, "{name}: {task}");
                insist(restored.port, &queue.below(&format!("leases/{}/ack", task["lease"].as_str().unwrap()), ""), "");
            }
        }
    });
}

/// A task with `replace` switches the storage to a format that the released version lacks.
#[test]
#[ignore = "needs a released server: scripts/test-long"]
fn the_released_version_says_that_newer_data_is_newer_needs_released() {
    scenario(|runtime| {
        let (scratch, released) = (Scratch::new(), Runtime { kind: Kind::Released, ..*runtime });
        let [data, file, restored, refused] =
            ["data", "wrs.backup", "restored", "refused"].map(|name| scratch.path().join(name));
        let data_dir = format!("WRS_DATA_DIR={}", data.display());
        let own = [
            &data_dir,
            "WRS_AUTH_RESOURCES=manage",
            "WRS_NODE_SNAPSHOT_LENGTH=100",
            r#"WRS_NAMESPACES={"room":{"pattern":"pub-sub","history":true}}"#,
        ];
        let server = ready(runtime.start(&[&SETTINGS[..2], &own].concat()));
        let manage = |method, path: &str, body| {
            let response = server.send(method, &format!("/channels/{path}?auth={API_TOKEN}"), &[], body);
            assert!(response.status < 300, "{}", response.text());
        };
        manage("POST", "room:a/messages", "first use");
        manage("PATCH", "room:a", r#"{"clientLimit":5}"#);
        manage("PUT", "jobs:a", r#"{"pattern":"work-queue"}"#);
        let path = format!("/channels/jobs:a/messages?group=g&replace=true&auth={API_TOKEN}");
        assert_eq!(server.post(&path, "task").status, 200);
        server.logged("The storage now has format 9");
        // Only the snapshot is left to show the change.
        let has_snapshot = || names(&data).iter().any(|name| name.starts_with("snapshot-"));
        for number in 0..150 {
            manage("POST", &format!("room:{number}/messages"), "first use");
        }
        until("there is a snapshot", || has_snapshot().then_some(()));
        back_up(runtime, &server, &file).unwrap();
        drop(server);
        restore(runtime, &file, &restored, &[]).unwrap();

        let error = restore(&released, &file, &refused, &[]).unwrap_err();
        assert!(error.contains("the backup needs a newer version of wrs"), "{error}");
        for directory in [data, restored] {
            let (code, _, error) =
                exit_of(released, &["--data-dir", text(&directory), "--port", "0", "--node-port", "0"]);
            assert!(code != Some(0) && error.contains("the data directory needs a newer version of wrs"), "{error}");
            let server = ready(start_on(runtime, &directory));
            assert_eq!(server.get(&format!("/channels/room:a?auth={API_TOKEN}")).json()["data"]["clientLimit"], 5);
        }
    });
}
