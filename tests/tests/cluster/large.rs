//! A real amount of durable data. `WRS_LARGE_MIB` sets it, and the default is 2,048.

use std::path::Path;
use std::time::Instant;
use std::{fs, thread};

use wrs_tests::real::{Channel, Cluster, Scratch, Server, scenario, until};

use crate::backup::{SETTINGS, back_up, restore};
use crate::durable::{await_voters, partition, publish, texts, with_disks};

const DURABLE: &str = r#"{"pattern":"pub-sub","durable":true,"history":{"size":1000000,"bytes":"1GiB"}}"#;
const CHANNELS: usize = 32;
const MESSAGE_BYTES: usize = 48 << 10;
/// What a node may read between a kill and its first receipt.
const RESTART_READ_MAX: u64 = 100 << 20;
/// What the tables may take once all data is deleted.
const LEFT_BYTES_MAX: u64 = 4 << 20;

fn message(channel: usize, number: usize) -> String {
    format!("{channel:03}:{number:07} ").repeat(MESSAGE_BYTES / 12)
}

/// Publishes to all channels at once, so that every checkpoint has a part of each.
fn fill(server: &Server, channels: &[Channel], count: usize) {
    let port = server.port;
    thread::scope(|scope| {
        for (index, channel) in channels.iter().enumerate() {
            let path = channel.below("messages", "");
            scope.spawn(move || {
                for number in 0..count {
                    let response = wrs_tests::real::attempt(port, "POST", &path, &message(index, number)).unwrap();
                    assert_eq!(response.status, 200, "{response:?}");
                }
            });
        }
    });
}

/// Reads one channel from start to end, and compares the size of all others with it.
fn verify(server: &Server, channels: &[Channel], index: usize, count: usize) {
    let found = texts(server, &channels[index]);
    assert_eq!(found.len(), count);
    assert!(found.iter().enumerate().all(|(number, text)| *text == message(index, number)), "a message has changed");
    for channel in channels {
        assert_eq!(server.get(&channel.resource()).json()["data"]["stored"]["messages"], count);
    }
}

fn table_bytes(partition: &Path) -> u64 {
    let files = fs::read_dir(partition).unwrap().map(Result::unwrap);
    let tables = files.filter(|file| file.file_name().to_string_lossy().starts_with("table-"));
    // A merge may delete a file meanwhile.
    tables.filter_map(|file| file.metadata().ok()).map(|metadata| metadata.len()).sum()
}

fn read_bytes(server: &Server) -> u64 {
    let counters = fs::read_to_string(format!("/proc/{}/io", server.pid())).unwrap();
    counters.lines().find_map(|line| line.strip_prefix("rchar: ")).unwrap().parse().unwrap()
}

#[cfg(target_os = "linux")]
#[test]
#[ignore = "needs an idle machine: scripts/test-long load"]
fn a_large_store_is_killed_backed_up_restored_copied_and_deleted_load_test() {
    scenario(|runtime| {
        let mib: usize = std::env::var("WRS_LARGE_MIB").map_or(2_048, |mib| mib.parse().unwrap());
        let (count, start) = ((mib << 20).div_ceil(CHANNELS * MESSAGE_BYTES), Instant::now());
        let report = |what: &str| println!("{:>6.1} s: {what}", start.elapsed().as_secs_f64());
        let limit = format!("WRS_MAX_STORAGE={}MiB", 2 * mib);
        let settings = [&SETTINGS[..], &[&limit]].concat();
        let (dirs, mut cluster) = with_disks(runtime, "large", 1, &settings);
        let channels: Vec<Channel> = (0..CHANNELS).map(|_| cluster.node(0).create(DURABLE)).collect();
        let other = cluster.node(0).create(DURABLE);
        publish(cluster.node(0), &other, "first");
        fill(cluster.node(0), &channels, count);
        report(&format!("{mib} MiB are stored in {} MiB of tables", table_bytes(&partition(&dirs, 0)) >> 20));

        cluster.kill(0);
        cluster.start(0);
        cluster.ready();
        publish(cluster.node(0), &other, "after the kill");
        let read = read_bytes(cluster.node(0));
        report(&format!("restarted, with {} MiB read before the first receipt", read >> 20));
        assert!(read <= RESTART_READ_MAX);
        verify(cluster.node(0), &channels, 0, count);

        let scratch = Scratch::new();
        let (file, target) = (scratch.path().join("wrs.backup"), |index: usize| scratch.path().join(index.to_string()));
        back_up(runtime, cluster.node(0), &file).unwrap();
        report("backed up");
        drop(cluster);
        drop(dirs);
        restore(runtime, &file, &target(0), &[]).unwrap();
        fs::remove_file(&file).unwrap();
        report("restored");

        let mut cluster = Cluster::places(runtime, 3, &settings);
        cluster.seed(3);
        for index in 0..3 {
            cluster.set(index, &format!("WRS_DATA_DIR={}", target(index).display()));
            cluster.start(index);
        }
        cluster.ready_within(10 * wrs_tests::real::PATIENCE);
        await_voters(&cluster, 3);
        report("copied to two new replicas");
        cluster.kill(0);
        verify(cluster.node(1), &channels, CHANNELS - 1, count);
        cluster.start(0);
        cluster.ready();

        for channel in &channels {
            until("the channel is deleted", || {
                (cluster.node(1).delete(&channel.resource()).status != 503).then_some(())
            });
        }
        let left = || (0..3).map(|index| table_bytes(&target(index).join("partition-0"))).max();
        until("the space has returned", || left().filter(|bytes| *bytes <= LEFT_BYTES_MAX));
        report("deleted, and the space has returned");
        assert_eq!(texts(cluster.node(0), &other), ["first", "after the kill"]);
    });
}
