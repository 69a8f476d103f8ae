//! Timers and stored schedules through restarts, failovers, restores, wrong clocks and an upgrade.
#![cfg(target_os = "linux")]

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU16, Ordering};
use std::thread;
use std::time::{Duration, UNIX_EPOCH};

use serde_json::{Value, json};
use wrs_core::unstable::time::rfc_3339;
use wrs_tests::real::{API_TOKEN, Cluster, Kind, Runtime, Scratch, Server, ShiftedClock, attempt, scenario, until};

use crate::backup::{back_up, restore};
use crate::catalogue::dir;
use crate::durable::{await_voters, storage_leader, with_disks};
use crate::queue_controls::{SETTINGS, call, queue, target};

const HOUR: u64 = 3_600;
/// In seconds since 1970, at a full hour.
const START: u64 = 1_800_000_000;

fn now_ms() -> u64 {
    UNIX_EPOCH.elapsed().unwrap().as_millis() as u64
}

fn due_times(server: &Server) -> BTreeMap<String, u64> {
    let tasks = call(server.port, "GET", "/tasks?state=delayed", "")["data"].take();
    let pair = |task: &Value| (task["data"].as_str().unwrap().to_owned(), task["due"].as_u64().unwrap());
    tasks.as_array().unwrap().iter().map(pair).collect()
}

fn schedule(server: &Server, method: &str, definition: &str) -> (u16, Value) {
    until("the request about a schedule has a result", || {
        let response = attempt(server.port, method, &format!("/schedules/digest?auth={API_TOKEN}"), definition)?;
        (response.status < 500).then(|| (response.status, response.json()["data"].take()))
    })
}

fn restart(cluster: &mut Cluster, index: usize) {
    cluster.kill(index);
    cluster.start(index);
    cluster.ready();
    await_voters(cluster, 3);
}

#[test]
#[ignore = "needs a C compiler: scripts/test-long"]
fn a_timer_keeps_its_time_through_restarts_a_failover_and_a_restore_needs_cc() {
    scenario(|runtime| {
        let clock = ShiftedClock::new(&dir(runtime, "timers-clock", 0), START);
        let setting = clock.setting();
        let settings = [&SETTINGS[..], &[&setting]].concat();
        let (_dirs, mut cluster) = with_disks(runtime, "timers", 3, &settings);
        let at = rfc_3339(Duration::from_secs(START + 2 * HOUR));
        call(cluster.node(0).port, "POST", &format!("/messages?at={at}"), "at");
        await_voters(&cluster, 3);
        call(cluster.node(1).port, "POST", "/messages?delay=1h", "delay");
        assert_eq!(schedule(cluster.node(2), "PUT", r#"{"queue":"jobs:b","cron":"@hourly"}"#).0, 201);
        let due = due_times(cluster.node(0));
        assert_eq!((due.len(), due["at"]), (2, (START + 2 * HOUR) * 1_000));

        for index in [0, 1, 2, storage_leader(&cluster), 0] {
            restart(&mut cluster, index);
        }
        let leader = storage_leader(&cluster);
        cluster.kill(leader);
        let survivor = cluster.node((leader + 1) % 3);
        assert_eq!(due_times(survivor), due);

        let scratch = Scratch::new();
        let file = scratch.path().join("wrs.backup");
        until("the backup is taken", || back_up(runtime, survivor, &file).ok());
        drop(cluster);
        clock.set(START + HOUR + 1_800);
        for (name, flags, last) in
            [("trial", &["--disable-hooks"][..], None), ("real", &[], Some((START + HOUR) * 1_000))]
        {
            let data = scratch.path().join(name);
            restore(runtime, &file, &data, flags).unwrap();
            let restored = runtime.start(&[&settings[..], &[&format!("WRS_DATA_DIR={}", data.display())]].concat());
            let task = call(restored.port, "POST", "/leases?wait=10s&for=1h", "")["data"][0].take();
            assert_eq!((&task["data"], due_times(&restored)["at"]), (&json!("delay"), due["at"]));
            thread::sleep(Duration::from_millis(1_500));
            let shown = until("the schedule has its run", || {
                Some(schedule(&restored, "GET", "").1).filter(|shown| shown["last"].as_u64() == last)
            });
            assert_eq!(shown["disabled"] == true, last.is_none(), "{shown}");
        }
    });
}

#[test]
fn the_configuration_takes_a_stored_schedule_over() {
    scenario(|runtime| {
        let data = Scratch::new();
        let directory = format!("WRS_DATA_DIR={}", data.path().display());
        let start = |more: &[&str]| runtime.start(&[&SETTINGS[..], &[&directory], more].concat());
        let server = start(&[]);
        assert_eq!(schedule(&server, "PUT", r#"{"queue":"jobs:b","cron":"@yearly"}"#).0, 201);
        drop(server);
        let server = start(&[r#"WRS_SCHEDULES={"digest":{"queue":"jobs:b","cron":"@monthly"}}"#]);
        until("it is logged", || server.log().iter().any(|line| line.contains("schedule-taken-over")).then_some(()));
        let shown = schedule(&server, "GET", "").1;
        assert_eq!(json!([shown["source"], shown["cron"]]), json!(["file", "@monthly"]));
        drop(server);
        assert_eq!(schedule(&start(&[]), "GET", "").0, 404);
    });
}

#[test]
#[ignore = "needs an idle machine: scripts/test-long load"]
fn a_timer_is_at_most_a_second_late_after_restarts_a_failover_and_a_restore_load_test() {
    scenario(|runtime| {
        let (_dirs, mut cluster) = with_disks(runtime, "timers-late", 3, &SETTINGS);
        let due = now_ms() + 60_000;
        call(cluster.node(0).port, "POST", &format!("/messages?at={}", rfc_3339(Duration::from_millis(due))), "at");
        await_voters(&cluster, 3);
        for _ in 0..6 {
            let leader = storage_leader(&cluster);
            restart(&mut cluster, leader);
        }
        let scratch = Scratch::new();
        let (file, data) = (scratch.path().join("wrs.backup"), scratch.path().join("data"));
        back_up(runtime, cluster.node(0), &file).unwrap();
        restore(runtime, &file, &data, &[]).unwrap();
        let restored = runtime.start(&[&SETTINGS[..], &[&format!("WRS_DATA_DIR={}", data.display())]].concat());
        assert!(now_ms() < due, "the faults have taken too long");
        thread::scope(|scope| {
            for port in [cluster.node(1).port, restored.port] {
                scope.spawn(move || {
                    while call(port, "POST", "/leases?wait=5s", "")["data"] == json!([]) {}
                    let late = now_ms().checked_sub(due);
                    println!("the timer is {late:?} ms late");
                    assert!(late.is_some_and(|late| late < 1_000));
                });
            }
        });
    });
}

#[test]
#[ignore = "needs a C compiler: scripts/test-long"]
fn the_wrong_clock_of_one_node_fires_no_timer_early_needs_cc() {
    scenario(|runtime| {
        let now = now_ms() / 1_000;
        let (_dirs, mut cluster) = with_disks(runtime, "timers-wrong", 3, &SETTINGS);
        call(cluster.node(0).port, "POST", "/messages?delay=1h", "before");
        await_voters(&cluster, 3);
        let (wrong, clock) = (storage_leader(&cluster), ShiftedClock::new(&dir(runtime, "timers-wrong-clock", 0), now));
        cluster.set(wrong, &clock.setting());
        restart(&mut cluster, wrong);
        for (name, time) in [("behind", now - 24 * HOUR), ("ahead", now + 24 * HOUR)] {
            clock.set(time);
            thread::sleep(Duration::from_secs(2));
            call(cluster.node(wrong).port, "POST", "/messages?delay=1h", name);
        }
        // The two nodes that are left cannot tell whose clock is wrong.
        cluster.kill((wrong + 1) % 3);
        let right = cluster.node((wrong + 2) % 3);
        call(right.port, "POST", "/messages?delay=1s", "soon");
        assert_eq!(call(right.port, "POST", "/leases?wait=20s&limit=9", "")["data"][0]["data"], "soon");
        let due = due_times(right);
        assert!(due.len() == 3 && due.values().all(|due| (due / 1_000 - now - HOUR) < 600), "{due:?}");
    });
}

#[test]
#[ignore = "needs a released server: scripts/test-long"]
fn delayed_tasks_are_neither_early_nor_lost_in_a_rolling_upgrade_needs_released() {
    scenario(|runtime| {
        let released = Runtime { kind: Kind::Released, ..*runtime };
        let in_file = r#"WRS_SCHEDULES={"tick":{"queue":"jobs:b","cron":"* * * * *"}}"#;
        let (_dirs, mut cluster) = with_disks(&released, "timers-upgrade", 3, &[&SETTINGS[..], &[in_file]].concat());
        call(cluster.node(0).port, "POST", "/messages?delay=1h", "stored by the release");
        await_voters(&cluster, 3);
        let stored_due = due_times(cluster.node(0))["stored by the release"];
        // A node gets a new port at each start, and has 0 while it restarts.
        let ports = [0, 1, 2].map(|index| AtomicU16::new(cluster.node(index).port));
        let is_upgraded = &AtomicBool::new(false);
        let post = |number: usize, rest: &str, body: &str| {
            let port = Some(ports[number % 3].load(Ordering::Relaxed)).filter(|port| *port > 0)?;
            attempt(port, "POST", &target(rest), body).filter(|response| response.status == 200)
        };
        thread::scope(|scope| {
            // Each task holds the time before which it must not run.
            let load = scope.spawn(|| {
                let mut waiting = Vec::new();
                for number in (0..).take_while(|_| !is_upgraded.load(Ordering::Relaxed)) {
                    let due = now_ms() + 1_500;
                    waiting.extend(post(number, "/messages?delay=1500ms", &due.to_string()).map(|_| due));
                    work(post(number, "/leases?limit=100&wait=20ms&for=2s", ""), &mut waiting, |rest| {
                        _ = post(number, rest, "")
                    });
                }
                until("every confirmed task has run", || {
                    work(post(0, "/leases?limit=100&wait=100ms", ""), &mut waiting, |rest| _ = post(0, rest, ""));
                    waiting.is_empty().then_some(())
                });
            });
            for (index, port) in ports.iter().enumerate() {
                thread::sleep(Duration::from_secs(1));
                cluster.run_as(index, *runtime);
                port.store(0, Ordering::Relaxed);
                restart(&mut cluster, index);
                port.store(cluster.node(index).port, Ordering::Relaxed);
                let later = format!("/messages?at={}", rfc_3339(Duration::from_millis(stored_due)));
                until("the timer is stored", || post(index, &later, &format!("timer {index}")));
            }
            thread::sleep(Duration::from_secs(2));
            is_upgraded.store(true, Ordering::Relaxed);
            load.join().unwrap();
        });

        let leader = storage_leader(&cluster);
        restart(&mut cluster, leader);
        let expected = ["stored by the release", "timer 0", "timer 1", "timer 2"];
        assert_eq!(due_times(cluster.node(0)), expected.map(|data| (data.to_owned(), stored_due)).into());
        let shown = queue(cluster.node(0));
        assert!(shown["dead"] == 0 && shown["totals"]["succeeded"].as_u64() > Some(20), "{shown}");
    });
}

/// Checks and acknowledges the tasks of a response, and removes them from `waiting`.
fn work(leased: Option<wrs_tests::real::RawResponse>, waiting: &mut Vec<u64>, post: impl Fn(&str)) {
    let now = now_ms();
    for task in leased.map(|response| response.json()["data"].take()).iter().flat_map(|tasks| tasks.as_array().unwrap())
    {
        let due: u64 = task["data"].as_str().unwrap().parse().unwrap();
        assert!(due <= now, "a task is {} ms early", due - now);
        waiting.retain(|other| *other != due);
        post(&format!("/leases/{}/ack", task["lease"].as_str().unwrap()));
    }
}
