//! Schedules through restarts with another configuration, and through an upgrade from 0.6.
#![cfg(target_os = "linux")]

use serde_json::{Value, json};
use wrs_tests::real::{API_TOKEN, Cluster, Kind, Runtime, Scratch, Server, ShiftedClock, scenario, until};

use crate::backup::{back_up, restore};
use crate::catalogue::{Dirs, dir};
use crate::durable::await_voters;
use crate::queue_controls::{SETTINGS, queue, target};

/// In seconds since 1970. Hour 0 is 08:00 in UTC.
fn hour(number: u64) -> u64 {
    1_800_000_000 + 3_600 * number
}

fn schedule(queue: &str, cron: &str) -> String {
    format!("WRS_SCHEDULES={}", json!({"report": {"queue": queue, "cron": cron}}))
}

/// Waits until the last task that was added is that of this hour, and returns its state.
#[track_caller]
fn await_run(server: &Server, number: u64) -> Value {
    until(&format!("the run of hour {number} is added"), || {
        let mut listed = server.get(&format!("/schedules?auth={API_TOKEN}")).json();
        (listed["data"][0]["last"] == hour(number) * 1_000).then(|| listed["data"][0]["lastState"].take())
    })
}

fn await_queue(server: &Server) {
    let has_totals = || server.get(&target("")).json()["data"]["totals"].is_object();
    until("the schedule has created its queue", || has_totals().then_some(()));
}

#[test]
#[ignore = "needs a C compiler: scripts/test-long"]
fn a_move_or_an_edit_during_a_restart_neither_repeats_nor_loses_a_run_needs_cc() {
    scenario(|runtime| {
        let (scratch, clock) = (Scratch::new(), ShiftedClock::new(&dir(runtime, "schedules-clock", 0), hour(0) + 1));
        let data = format!("WRS_DATA_DIR={}", scratch.path().display());
        let start = |number: u64, queue: &str, cron: &str| {
            clock.set(hour(number) + 60);
            runtime.start(&[&SETTINGS[..], &[&data, &clock.setting(), &schedule(queue, cron)]].concat())
        };
        let server = start(0, "jobs:a", "@hourly");
        await_queue(&server);
        clock.set(hour(1));
        await_run(&server, 1);
        drop(server);
        await_run(&start(2, "jobs:b", "@hourly"), 2);

        // The move is undone. A repeated run of hour 2 would show in the total.
        let server = start(2, "jobs:a", "@hourly");
        await_run(&server, 2);
        drop(server);
        let server = start(3, "jobs:a", "0 0-23 * * *");
        assert_eq!((await_run(&server, 3), queue(&server)["totals"]["added"].take()), (json!("ready"), json!(2)));
        drop(server);

        let server = start(4, "jobs:a", "0 13 * * *");
        assert!(server.logged("schedule-missed").contains("no longer matches"));
        clock.set(hour(5));
        await_run(&server, 5);
        assert_eq!(queue(&server)["totals"]["added"], 3);
    });
}

#[test]
#[ignore = "needs a released server: scripts/test-long"]
fn a_rolling_upgrade_adds_each_run_once_needs_released() {
    scenario(|runtime| {
        let released = Runtime { kind: Kind::Released, ..*runtime };
        let clock = ShiftedClock::new(&dir(runtime, "schedules-upgrade-clock", 0), hour(0) + 1);
        let further = [&*schedule("jobs:a", "@hourly"), &clock.setting()];
        let settings = [&SETTINGS[..], &further].concat();
        let mut cluster = Cluster::places(&released, 3, &settings);
        let dirs = Dirs((0..3).map(|index| dir(runtime, "schedules-upgrade", index)).collect());
        cluster.seed(3);
        for (index, dir) in dirs.0.iter().enumerate() {
            cluster.set(index, &format!("WRS_DATA_DIR={}", dir.display()));
            cluster.start(index);
        }
        cluster.ready();
        await_queue(cluster.node(0));
        await_voters(&cluster, 3);
        clock.set(hour(1));
        await_run(cluster.node(0), 1);

        for index in 0..3 {
            cluster.kill(index);
            clock.set(hour(2 + index as u64));
            cluster.run_as(index, *runtime);
            cluster.start(index);
            cluster.ready();
            await_voters(&cluster, 3);
            await_run(cluster.node(index), 2 + index as u64);
        }
        clock.set(hour(5));
        assert_eq!(await_run(cluster.node(1), 5), "ready");
        assert_eq!(queue(cluster.node(0))["totals"]["added"], 5);

        // The released version continues from a backup, and can be upgraded again.
        let scratch = Scratch::new();
        let (file, data) = (scratch.path().join("wrs.backup"), scratch.path().join("data"));
        back_up(runtime, cluster.node(0), &file).unwrap();
        restore(&released, &file, &data, &[]).unwrap();
        let data = format!("WRS_DATA_DIR={}", data.display());
        for (runtime, number) in [(&released, 5), (&released, 6), (runtime, 6), (runtime, 7)] {
            clock.set(hour(number) + 60);
            let server = runtime.start(&[&settings[..], &[&data]].concat());
            await_run(&server, number);
            assert_eq!(queue(&server)["totals"]["added"], number);
        }
    });
}
