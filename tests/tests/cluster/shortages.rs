//! Nodes whose clients take all file descriptors, and upgrades on a disk without room.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use wrs_tests::real::{Channel, Http, Receiver, Response, Runtime, Server, scenario, until, upgrade_request};

use crate::durable::{DURABLE, await_voters, with_disks};
use crate::load::DEFAULT_TIMES;

const OPEN_FILES: usize = 256;
/// More webhooks than a node has reserved descriptors.
const DEAD_HOOKS: usize = 70;

/// Connects subscribers until the node refuses one.
fn crowd(server: &Server, channel: &Channel) -> Vec<Http> {
    let join = || {
        let mut http = server.http();
        http.write(upgrade_request(&channel.path(""), &[]));
        (http.read().status == 101).then_some(http)
    };
    std::iter::from_fn(join).take(OPEN_FILES).collect()
}

/// Repeats a request while the cluster is electing a leader.
fn insist(backend: &mut Http, method: &str, path: &str, body: &str) -> Response {
    until(path, || Some(backend.call(method, path, body)).filter(|response| response.status < 300))
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_crowd_leaves_descriptors_for_files_links_and_webhooks() {
    scenario(|runtime| {
        let limit = format!("sh:ulimit -n {OPEN_FILES}");
        let settings = [&limit, "WRS_MAX_CLIENTS=1000", "WRS_HOOKS=true", "WRS_HOOKS_ALLOW=127.0.0.1"];
        let (_dirs, cluster) = with_disks(runtime, "crowd", 3, &[&settings[..], &DEFAULT_TIMES].concat());
        let (lobby, mut backend) = (cluster.node(0).channel("pub-sub"), cluster.node(0).http());
        let hooked = cluster.node(0).create(r#"{"pattern":"pub-sub","history":true}"#);
        let calls = Arc::new(AtomicUsize::new(0));
        let counted = calls.clone();
        let receiver = Receiver::start(move |_| {
            counted.fetch_add(1, Ordering::Relaxed);
            None
        });
        for number in 0..DEAD_HOOKS {
            insist(
                &mut backend,
                "POST",
                &hooked.below("hooks", ""),
                &format!(r#"{{"url":"{}/{number}"}}"#, receiver.url),
            );
        }

        // Subscribers and unanswered webhooks take every descriptor that they can get, including those of the links.
        let mut crowds: Vec<_> = cluster.running().map(|server| crowd(server, &lobby)).collect();
        insist(&mut backend, "POST", &hooked.below("messages", ""), "for the webhooks");
        until("webhooks are called", || (calls.load(Ordering::Relaxed) > 0).then_some(()));
        cluster.links.flap(0, 1);
        cluster.links.flap(0, 2);
        crowds.extend(cluster.running().map(|server| crowd(server, &lobby)));

        // The first durable channel makes every node create its files, and two of them receive a copy of the store.
        let created = insist(&mut backend, "POST", "/channels", DURABLE).json();
        let [id, token] = [&created["data"]["id"], &created["token"]].map(|field| field.as_str().unwrap().to_owned());
        insist(&mut backend, "POST", &Channel { id, token }.below("messages", ""), "stored");
        for server in cluster.running() {
            assert_eq!(server.get("/healthz").status, 200);
            server.logged(r#"limit="ulimit -n""#);
        }
        drop(crowds);
        until("there is room again", || {
            cluster.running().all(|server| server.get("/cluster").status == 200).then_some(())
        });
        await_voters(&cluster, 3);
        let logs = cluster.logs();
        let mut failures = logs.lines().filter(|line| line.contains("Too many open files"));
        assert_eq!(failures.find(|line| !line.contains("hook")), None);
    });
}

/// Runs the program on a small disk with a data directory of version 0.4. The exit code is 99 if that directory has changed.
#[cfg(target_os = "linux")]
fn on_small_disk(runtime: &Runtime, mib: u64, arguments: &[&str]) -> (Option<i32>, String) {
    const RECORDED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/released/12afee6/data/killed");
    let scratch = wrs_tests::real::Scratch::new();
    let user = if rustix::process::geteuid().is_root() { "" } else { "--map-root-user" };
    let script = format!(
        r#"sh:exec unshare {user} --mount sh -c '
            mount -t tmpfs -o size={mib}m tmpfs "$WRS_DATA_DIR" && cp -R "{RECORDED}/." "$WRS_DATA_DIR" || exit 98
            timeout 30 "$0" "$@"; code=$?
            diff -r "{RECORDED}" "$WRS_DATA_DIR" >&2 || exit 99
            exit $code' "$0" "$@""#
    );
    let settings =
        [&script, &format!("WRS_DATA_DIR={}", scratch.path().display()), "WRS_API_PORT=0", "WRS_NODE_PORT=0"];
    let (code, _, errors) = wrs_tests::real::exit_of(*runtime, &[&settings, arguments].concat());
    (code, errors)
}

#[cfg(target_os = "linux")]
#[test]
#[ignore = "needs mount namespaces and IPv6: scripts/test-long"]
fn an_upgrade_without_room_stops_and_leaves_the_directory_unchanged_needs_namespaces() {
    scenario(|runtime| {
        for (mib, arguments, code, expected) in [
            (30, &[][..], 1, "cannot start until the disk has 27 MiB more"),
            (30, &["check"], 0, "cannot start until the disk has 27 MiB more"),
            (57, &["check"], 0, "unless the disk has 200 MiB more"),
        ] {
            let (found, errors) = on_small_disk(runtime, mib, arguments);
            assert!(found == Some(code) && errors.contains(expected), "{found:?}: {errors}");
        }
        let (code, errors) = on_small_disk(runtime, 257, &["check"]);
        assert!(code == Some(0) && !errors.contains("version 0.4"), "{code:?}: {errors}");
    });
}
