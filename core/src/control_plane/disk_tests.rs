//! Tests of nodes with data directories, using [`harness`](super::harness).

use super::harness::{DiskMode, Sim, millis};
use super::tests::{run_workload, seeds, stop_all};
use super::*;
use crate::effect::Store;
use crate::model::catalogue::Catalogue;
use crate::model::operator::Done;

/// Three nodes with data directories and seeds.
pub(super) fn cluster_with_disks(seed: u64) -> Sim {
    let mut sim = Sim::new(seed);
    sim.config.seeds = (0..3).map(Sim::address).collect();
    sim.config.snapshot_length = 30;
    for n in 0..3 {
        sim.start_with_disk(n);
    }
    sim.converge_within(millis(20_000));
    sim.run_for(millis(1_500));
    sim
}

#[test]
fn a_single_node_keeps_every_channel_after_a_crash() {
    for seed in 0..seeds(40) {
        let mut sim = Sim::new(seed);
        sim.config.snapshot_length = 20;
        sim.start_with_disk(0);
        sim.converge_within(millis(1_000));
        for _ in 0..6 {
            run_workload(&mut sim, millis(700));
            sim.kill(0);
            sim.run_for(millis(50));
            sim.start_with_disk(0);
            let took = sim.converge_within(millis(5_000));
            assert!(took < millis(3_500));
            sim.check_nothing_lost();
        }
        let files = &sim.disks[&0].files;
        assert!(files.len() <= 6, "old files are removed: {:?}", files.keys());
    }
}

#[test]
fn a_snapshot_is_stored_without_a_copy() {
    let mut sim = Sim::new(1);
    sim.start_with_disk(0);
    sim.converge_within(millis(1_000));
    let (cluster, now) = (&mut sim.nodes.get_mut(&0).unwrap().cluster, sim.now);
    cluster.want_snapshot();
    cluster.maybe_start_snapshot();
    cluster.write_slice(&Catalogue::new());
    let Some(Directive::Store(Store::Replace { bytes: file, record: Some(record), .. })) = cluster.output.pop_back()
    else {
        panic!("the snapshot is not stored");
    };
    cluster.persisted(now, record);
    let (_, kept) = cluster.snapshots.newest.as_ref().unwrap();
    assert_eq!(kept.as_ptr_range().end, file.as_ptr_range().end);
}

#[test]
fn an_idle_single_node_frees_a_long_log_in_steps() {
    let mut sim = Sim::new(1);
    sim.config.snapshot_length = u64::MAX;
    sim.start_with_disk(0);
    sim.converge_within(millis(1_000));
    sim.run_for(millis(1_000));
    let cluster = &mut sim.nodes.get_mut(&0).unwrap().cluster;
    let log = |cluster: &Cluster| cluster.group.as_ref().map(|group| group.raft.status()).unwrap();
    // Entries without a payload change nothing.
    for _ in 0..20 {
        cluster.step(wrs_raft::Input::ProposeMany { ticket: wrs_raft::Ticket(0), payloads: vec![Bytes::new(); 1_000] });
        while let Some(directive) = cluster.next_directive() {
            if let Directive::Store(Store::Append { record: Some(record), .. }) = directive {
                cluster.persisted(cluster.now, record);
            }
        }
    }
    let (applied, mut first) = (log(cluster).applied, log(cluster).first_index);
    assert!(applied > 20_000);
    let meta = cluster.group.as_ref().unwrap().raft.snapshot_meta(applied).unwrap();
    cluster.step(wrs_raft::Input::SnapshotTaken { meta });
    loop {
        assert!((1..=4_096).contains(&(log(cluster).first_index - first)));
        first = log(cluster).first_index;
        if first > applied - 4_096 {
            break;
        }
        assert!(cluster.deadline().is_some_and(|at| at <= cluster.now));
        cluster.timeout(cluster.now);
    }
}

#[test]
fn a_restart_of_the_whole_cluster_brings_every_channel_back() {
    for seed in 0..seeds(20) {
        let mut sim = cluster_with_disks(seed);
        for _ in 0..3 {
            run_workload(&mut sim, millis(1_500));
            for n in 0..3 {
                sim.kill(n);
            }
            sim.run_for(millis(500));
            for n in 0..3 {
                sim.start_with_disk(n);
            }
            sim.converge_within(millis(20_000));
            sim.run_for(millis(200));
            sim.check_nothing_lost();
        }
        assert_eq!(sim.bootstrapped.len(), 1);
        assert!(sim.nodes.values().all(|peer| peer.cluster.members().iter().count() == 3));
    }
}

#[test]
fn a_restarted_node_is_live_only_with_its_new_number_of_shards() {
    for seed in 0..seeds(5) {
        let mut sim = cluster_with_disks(seed);
        for n in 0..3 {
            sim.kill(n);
        }
        sim.config.shards = 5;
        for n in 0..3 {
            sim.start_with_disk(n);
        }
        for _ in 0..10_000 {
            sim.run_for(millis(1));
            for cluster in sim.nodes.values().map(|node| &node.cluster) {
                let own = cluster.members().iter().find(|(_, member)| member.session == Some(cluster.session()));
                assert!(own.is_none_or(|(_, member)| member.shards == 5), "seed {seed}");
            }
        }
        sim.converge_within(millis(1_000));
    }
}

#[test]
#[ignore = "long: scripts/test-long"]
fn nodes_that_crash_one_by_one_keep_their_membership() {
    for seed in 0..seeds(15) {
        let mut sim = cluster_with_disks(seed);
        for _ in 0..6 {
            let n = sim.random.below(3) as usize;
            sim.kill(n);
            let pause = sim.random.below(6_000);
            run_workload(&mut sim, millis(pause));
            sim.start_with_disk(n);
            sim.converge_within(millis(20_000));
            sim.check_nothing_lost();
        }
        assert!(sim.nodes.values().all(|peer| peer.cluster.members().iter().count() == 3));
    }
}

#[test]
fn a_stopped_node_remains_an_offline_member() {
    let mut sim = cluster_with_disks(3);
    let n = sim.leader().unwrap();
    sim.with(n, |cluster, now| cluster.drain(now));
    sim.run_for(millis(2_000));
    assert!(sim.nodes[&n].left);
    sim.kill(n);
    sim.converge_within(millis(3_000));
    let other = (n + 1) % 3;
    let away = sim.nodes[&other].cluster.members().iter().filter(|(_, member)| member.session.is_none()).count();
    assert_eq!((away, sim.nodes[&other].cluster.members().iter().count()), (1, 3));
    sim.start_with_disk(n);
    sim.converge_within(millis(6_000));
}

#[test]
fn a_fatal_disk_error_stops_only_its_node() {
    for seed in 0..seeds(10) {
        let mut sim = cluster_with_disks(seed);
        let n = if seed % 2 == 0 { sim.leader().unwrap() } else { sim.random.below(3) as usize };
        sim.set_disk(n, DiskMode::Breaks);
        let ticket = sim.create((n + 1) % 3);
        sim.run_for(millis(100));
        assert_eq!(sim.nodes[&n].failed.as_deref(), Some("the data directory failed: the disk is broken"));
        assert_eq!(sim.nodes[&n].cluster.not_ready(), Some(NotReady::Failed));
        assert!(!sim.has_lease(n), "it no longer serves");
        let refused = sim.create(n);
        assert_eq!(sim.outcome_of(n, refused), Some(Outcome::NoLeader));
        let _ = ticket;
        sim.kill(n);
        sim.converge_within(millis(8_000));
        run_workload(&mut sim, millis(300));
        sim.run_for(millis(300));
        sim.check_nothing_lost();
    }
}

#[test]
fn a_log_whose_durable_part_is_damaged_is_refused() {
    for seed in 0..10 {
        let mut sim = cluster_with_disks(seed);
        run_workload(&mut sim, millis(300 + seed * 100));
        sim.kill(1);
        check_damage(&sim);
    }
}

fn check_damage(sim: &Sim) {
    let files = &sim.disks[&1].files;
    let segment = files.keys().rfind(|file| matches!(file, FileName::Segment(_))).copied().unwrap();
    let stored = |damage: bool| {
        let bytes = |file: &FileName, bytes: &Vec<u8>| {
            let mut bytes = bytes.clone();
            if damage && *file == segment {
                bytes[100] ^= 1;
            }
            (*file, Bytes::from(bytes))
        };
        Some(files.iter().map(|(file, content)| bytes(file, content)).collect::<Vec<_>>())
    };
    let start = |stored| Start { random: Random::from_key([3; 32]), address: None, port: 1, stored, founders: None };
    let config = Arc::new(sim.config.clone());
    assert!(Cluster::new(&config, start(stored(false)), Time::ZERO).is_ok());
    let error = Cluster::new(&config, start(stored(true)), Time::ZERO).unwrap_err().to_string();
    assert!(error.starts_with("WRS_DATA_DIR: cannot read the log: "), "{error}");
}

#[test]
fn an_older_copy_of_a_data_directory_is_rejected_with_advice() {
    for seed in 0..4 {
        let mut sim = cluster_with_disks(seed);
        let n = (sim.leader().unwrap() + 1) % 3;
        run_workload(&mut sim, millis(500));
        sim.run_for(millis(100));
        let copy = sim.disks[&n].files.clone();
        run_workload(&mut sim, millis(500));
        sim.run_for(millis(100));
        sim.kill(n);
        let disk = sim.disks.get_mut(&n).unwrap();
        disk.files = copy;
        disk.older = true;
        sim.start_with_disk(n);
        sim.run_for(millis(2_000));
        let why = sim.nodes[&n].failed.clone().unwrap();
        assert!(why.contains("an older copy") && why.contains("start with an empty directory"), "{why}");
        sim.kill(n);
        sim.disks.remove(&n);
        sim.start_with_disk(n);
        sim.converge_within(millis(20_000));
        sim.check_nothing_lost();
    }
}

#[test]
fn a_manual_recovery_with_a_data_directory_survives_a_restart() {
    let mut sim = cluster_with_disks(8);
    run_workload(&mut sim, millis(800));
    sim.run_for(millis(200));
    sim.kill(0);
    sim.kill(1);
    sim.run_for(millis(4_000));
    sim.with(2, |cluster, now| cluster.recover(now, Ticket(1)));
    sim.run_for(millis(4_000));
    assert!(matches!(sim.nodes[&2].responses[&1], Ok(Done::Recovered { .. })));
    run_workload(&mut sim, millis(300));
    sim.run_for(millis(100));
    sim.kill(2);
    sim.run_for(millis(100));
    sim.start_with_disk(2);
    sim.run_for(millis(5_000));
    assert!(sim.has_lease(2), "{}", sim.describe());
    sim.check_nothing_lost();
}

#[test]
fn a_node_removed_while_offline_resets_when_it_returns() {
    let mut sim = cluster_with_disks(4);
    let n = (sim.leader().unwrap() + 1) % 3;
    let node = sim.nodes[&n].cluster.node();
    sim.kill(n);
    sim.converge_within(millis(5_000));
    let leader = sim.leader().unwrap();
    sim.with(leader, |cluster, now| cluster.remove(now, Ticket(1), node));
    sim.run_for(millis(3_000));
    assert_eq!(sim.nodes[&leader].responses[&1], Ok(Done::Removed));
    sim.start_with_disk(n);
    sim.run_for(millis(4_000));
    sim.converge_within(millis(20_000));
    assert_ne!(sim.nodes[&n].cluster.node(), node, "it rejoined under a new id");
    sim.check_nothing_lost();
}

#[test]
fn a_node_that_restarts_during_its_shutdown_stays_a_member() {
    for seed in 0..seeds(10) {
        let mut sim = cluster_with_disks(seed);
        let n = seed as usize % 3;
        let node = sim.nodes[&n].cluster.node();
        sim.with(n, |cluster, now| cluster.drain(now));
        let pause = sim.random.below(400);
        sim.run_for(millis(pause));
        sim.kill(n);
        sim.start_with_disk(n);
        sim.converge_within(millis(20_000));
        assert_eq!(sim.nodes[&n].cluster.node(), node);
        sim.check_nothing_lost();
    }
}

#[test]
fn nodes_with_disks_that_stop_together_keep_their_data() {
    for seed in 0..seeds(12) {
        let mut sim = cluster_with_disks(seed);
        run_workload(&mut sim, millis(1_000));
        let took = stop_all(&mut sim, [0, 5, 300][seed as usize % 3]);
        assert!(took < millis(5_000), "seed {seed}: {took:?}");
        for n in 0..3 {
            sim.start_with_disk(n);
        }
        sim.converge_within(millis(20_000));
        sim.run_for(millis(200));
        sim.check_nothing_lost();
        assert!(sim.nodes.values().all(|peer| peer.cluster.members().iter().count() == 3));
    }
}

/// Stops all three nodes, and starts two of them with new disks.
fn with_two_new_disks(seed: u64) -> Sim {
    let mut sim = cluster_with_disks(seed);
    sim.create(0);
    sim.run_for(millis(1_000));
    for n in 0..3 {
        sim.kill(n);
    }
    for n in 1..3 {
        sim.disks.remove(&n);
        sim.start_with_disk(n);
    }
    sim
}

#[test]
fn new_disks_wait_for_the_seed_that_has_the_data() {
    for seed in 0..seeds(4) {
        let mut sim = with_two_new_disks(seed);
        sim.run_for(millis(25_000));
        sim.start_with_disk(0);
        sim.run_for(millis(20_000));
        assert_eq!(sim.bootstrapped.len(), 1);
        sim.with(0, |cluster, now| cluster.recover(now, Ticket(1)));
        sim.converge_within(millis(30_000));
        sim.check_nothing_lost();
    }
}

#[test]
fn a_seed_that_is_too_late_keeps_its_cluster_and_the_split_stays_reported() {
    let mut sim = Sim::new(1);
    sim.start_with_disk(0);
    sim.converge_within(millis(1_000));
    sim.create(0);
    sim.run_for(millis(1_000));
    sim.kill(0);
    sim.config.seeds = (0..3).map(Sim::address).collect();
    for n in 1..3 {
        sim.start_with_disk(n);
    }
    assert!(sim.converge_within(millis(40_000)) >= millis(30_000));
    sim.start_with_disk(0);
    for pause in [12_000, 120_000] {
        sim.run_for(millis(pause));
        assert!(sim.nodes.values().all(|peer| peer.cluster.apart().is_some()));
    }
}
