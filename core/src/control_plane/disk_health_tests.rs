//! Tests of disks that hang, fill up and recover, using [`harness`](super::harness).

use super::disk_tests::cluster_with_disks;
use super::harness::{DiskMode, Sim, millis};
use super::tests::{run_workload, seeds};
use super::*;
use crate::model::operator::DiskTrouble;
use crate::model::operator::Done;
use crate::telemetry::event::Event;

/// How soon the other nodes must accept changes again. It covers detecting the hung disk, and evicting its node like a
/// silent one.
const EVICTION_TIME_MAX: Duration = Duration::from_millis(3_000);

/// Creates a channel on node `n`, and asserts that this succeeds within `span`. Returns how long it took.
fn create_within(sim: &mut Sim, n: usize, span: Duration) -> Duration {
    let (begin, ticket) = (sim.now, sim.create(n));
    while sim.outcome_of(n, ticket).is_none() {
        sim.run_for(millis(10));
        assert!(sim.now.since(begin) < span, "{}", sim.describe());
    }
    assert_eq!(sim.outcome_of(n, ticket), Some(Outcome::Created));
    sim.now.since(begin)
}

fn is_live(sim: &Sim, at: usize, node: NodeId) -> bool {
    sim.nodes[&at].cluster.members().get(node).is_some_and(|member| member.session.is_some())
}

fn pauses(sim: &Sim, n: usize) -> (usize, usize) {
    let count = |is: fn(&Event) -> bool| sim.nodes[&n].reports.iter().filter(|event| is(event)).count();
    (count(|event| matches!(event, Event::DiskPaused { .. })), count(|event| *event == Event::DiskResumed))
}

#[test]
fn a_node_whose_disk_hangs_is_evicted_and_returns_automatically() {
    for seed in 0..seeds(6) {
        let mut sim = cluster_with_disks(seed);
        let leader = sim.leader().unwrap();
        let n = if seed % 2 == 0 { leader } else { (leader + 1) % 3 };
        let (node, others) = (sim.nodes[&n].cluster.node(), [(n + 1) % 3, (n + 2) % 3]);
        sim.set_disk(n, DiskMode::Hangs);
        let took = create_within(&mut sim, others[0], EVICTION_TIME_MAX);
        assert!(took > millis(500), "the change waited for the eviction: {took:?}");
        assert!(!is_live(&sim, others[0], node) && !sim.has_lease(n));
        assert_eq!(sim.nodes[&n].cluster.not_ready(), Some(NotReady::Disk(DiskTrouble::Silent)));
        for other in others {
            assert!(create_within(&mut sim, other, millis(500)) < millis(100));
            assert_eq!(sim.nodes[&other].cluster.not_ready(), None);
        }
        let refused = sim.create(n);
        assert_eq!(sim.outcome_of(n, refused), Some(Outcome::NoLeader), "the rejection is immediate");
        let span = sim.random.below(20_000);
        sim.run_for(millis(span));
        assert_eq!(pauses(&sim, n), (1, 0));
        sim.set_disk(n, DiskMode::Works);
        sim.converge_within(millis(3_000));
        assert_eq!(pauses(&sim, n), (1, 1));
        assert_eq!((sim.nodes[&n].cluster.not_ready(), sim.nodes[&n].cluster.node()), (None, node));
        run_workload(&mut sim, millis(300));
        sim.run_for(millis(100));
        sim.check_nothing_lost();
    }
}

#[test]
fn a_short_disk_pause_causes_no_eviction() {
    for seed in 0..seeds(6) {
        let mut sim = cluster_with_disks(seed);
        for n in 0..3 {
            let ended_sessions: u32 = sim.nodes.values().map(|peer| peer.ended_sessions).sum();
            sim.set_disk(n, DiskMode::Hangs);
            let ticket = sim.create((n + 1) % 3);
            sim.run_for(millis(1_500));
            sim.set_disk(n, DiskMode::Works);
            sim.run_for(millis(1_000));
            assert_eq!(sim.outcome_of((n + 1) % 3, ticket), Some(Outcome::Created));
            assert_eq!(
                ended_sessions,
                sim.nodes.values().map(|peer| peer.ended_sessions).sum::<u32>(),
                "{}",
                sim.describe()
            );
            assert!(sim.is_converged());
        }
    }
}

/// A stalled node receives its disk's responses only after it resumes.
#[test]
fn a_stall_is_not_reported_as_a_disk_failure() {
    let mut sim = Sim::new(5);
    sim.start_with_disk(0);
    sim.converge_within(millis(1_000));
    for _ in 0..20 {
        sim.set_disk(0, DiskMode::Hangs);
        sim.create(0);
        sim.now = sim.now + millis(3_000);
        sim.with(0, Cluster::timeout);
        sim.set_disk(0, DiskMode::Works);
        sim.run_for(millis(10));
    }
    assert_eq!(pauses(&sim, 0), (0, 0));
}

/// A disk that is slow at startup, or during a long write, does not count as unresponsive.
#[test]
fn a_slow_disk_is_not_reported_as_failing() {
    let mut sim = Sim::new(6);
    sim.set_disk(0, DiskMode::Hangs);
    sim.start_with_disk(0);
    sim.run_for(millis(600));
    sim.set_disk(0, DiskMode::Works);
    sim.converge_within(millis(1_000));
    sim.set_disk(0, DiskMode::Hangs);
    sim.create(0);
    for _ in 0..20 {
        sim.run_for(millis(2_000));
        sim.with(0, Cluster::storing);
    }
    assert_eq!(pauses(&sim, 0), (0, 0));
    sim.run_for(millis(2_400));
    assert_eq!(pauses(&sim, 0), (1, 0));
}

/// This happens when all nodes share one volume. No majority has healthy disks, so no node is evicted.
#[test]
fn if_every_disk_hangs_all_nodes_serve_but_reject_changes() {
    for seed in 0..seeds(6) {
        let mut sim = cluster_with_disks(seed);
        let ended_sessions: u32 = sim.nodes.values().map(|peer| peer.ended_sessions).sum();
        for n in 0..3 {
            sim.set_disk(n, DiskMode::Hangs);
        }
        let first: Vec<u64> = (0..3).map(|n| sim.create(n)).collect();
        for _ in 0..100 {
            sim.run_for(millis(200));
            assert!((0..3).all(|n| sim.has_lease(n)), "{}", sim.describe());
        }
        let later: Vec<u64> = (0..3).map(|n| sim.create(n)).collect();
        assert!((0..3).all(|n| sim.outcome_of(n, later[n]) == Some(Outcome::NoLeader)));
        assert!((0..3).all(|n| sim.outcome_of(n, first[n]).is_some() && sim.nodes[&n].cluster.not_ready().is_none()));
        for n in 0..3 {
            sim.set_disk(n, DiskMode::Works);
        }
        sim.run_for(millis(100));
        for n in 0..3 {
            create_within(&mut sim, n, millis(500));
        }
        assert_eq!(
            ended_sessions,
            sim.nodes.values().map(|peer| peer.ended_sessions).sum::<u32>(),
            "no session has ended"
        );
        sim.check_nothing_lost();
    }
}

#[test]
fn a_single_node_serves_with_a_full_disk_and_accepts_changes_once_it_has_space() {
    for mode in [DiskMode::NearlyFull, DiskMode::Full, DiskMode::Hangs] {
        let mut sim = Sim::new(3);
        sim.start_with_disk(0);
        sim.converge_within(millis(1_000));
        sim.set_disk(0, mode);
        let first = sim.create(0);
        sim.run_for(millis(2_000));
        // A hung disk may recover at any moment, so the change waits instead of being rejected.
        let waits = sim.create(0);
        assert_eq!(sim.outcome_of(0, waits), (mode != DiskMode::Hangs).then_some(Outcome::NoLeader));
        sim.run_for(millis(500));
        // The change in flight fits into the reserved space. Without that space, its outcome is still unknown.
        assert_eq!(sim.outcome_of(0, first), (mode == DiskMode::NearlyFull).then_some(Outcome::Created));
        let second = sim.create(0);
        assert_eq!(sim.outcome_of(0, second), Some(Outcome::NoLeader));
        sim.run_for(millis(60_000));
        assert!(sim.outcome_of(0, first).is_some());
        assert_eq!((sim.nodes[&0].lease, sim.nodes[&0].cluster.not_ready()), (Time::MAX, None));
        assert!(sim.nodes[&0].cluster.disk_trouble().is_some() && pauses(&sim, 0) == (1, 0));
        sim.set_disk(0, DiskMode::Works);
        sim.run_for(millis(20));
        create_within(&mut sim, 0, millis(100));
        assert_eq!((sim.nodes[&0].cluster.disk_trouble(), pauses(&sim, 0)), (None, (1, 1)));
        sim.check_nothing_lost();
    }
}

#[test]
fn a_single_node_that_starts_with_a_full_disk_serves_as_soon_as_possible() {
    for mode in [DiskMode::NearlyFull, DiskMode::Full] {
        let mut sim = Sim::new(4);
        sim.start_with_disk(0);
        sim.converge_within(millis(1_000));
        run_workload(&mut sim, millis(500));
        sim.kill(0);
        sim.set_disk(0, mode);
        sim.start_with_disk(0);
        sim.run_for(millis(6_000));
        let why = (mode == DiskMode::Full).then_some(NotReady::Disk(DiskTrouble::Full));
        assert_eq!(sim.nodes[&0].cluster.not_ready(), why);
        let refused = sim.create(0);
        assert_eq!(sim.outcome_of(0, refused), Some(Outcome::NoLeader));
        sim.set_disk(0, DiskMode::Works);
        sim.converge_within(millis(100));
        create_within(&mut sim, 0, millis(100));
        sim.check_nothing_lost();
    }
}

#[test]
fn a_full_disk_affects_only_its_own_node() {
    for seed in 0..seeds(6) {
        let mut sim = cluster_with_disks(seed);
        let leader = sim.leader().unwrap();
        let n = if seed % 2 == 0 { leader } else { (leader + 1) % 3 };
        let mode = if seed % 4 < 2 { DiskMode::NearlyFull } else { DiskMode::Full };
        let node = sim.nodes[&n].cluster.node();
        sim.set_disk(n, mode);
        let took = create_within(&mut sim, (n + 1) % 3, EVICTION_TIME_MAX);
        // With reserved space left, the node delays no change.
        assert!(mode == DiskMode::Full || took < millis(600), "{took:?}");
        sim.run_for(EVICTION_TIME_MAX);
        assert!(!is_live(&sim, (n + 1) % 3, node), "{}", sim.describe());
        assert_eq!(sim.nodes[&n].cluster.not_ready(), Some(NotReady::Disk(DiskTrouble::Full)));
        assert_ne!(sim.leader(), Some(n));
        sim.set_disk(n, DiskMode::Works);
        sim.converge_within(millis(3_000));
        sim.check_nothing_lost();
    }
}

#[test]
fn if_every_disk_is_full_no_node_is_evicted() {
    for seed in 0..seeds(6) {
        let mut sim = cluster_with_disks(seed);
        for n in 0..3 {
            sim.set_disk(n, DiskMode::NearlyFull);
        }
        let first: Vec<u64> = (0..3).map(|n| sim.create(n)).collect();
        sim.run_for(millis(1_000));
        assert!((0..3).all(|n| sim.outcome_of(n, first[n]).is_some()));
        let ended_sessions: u32 = sim.nodes.values().map(|peer| peer.ended_sessions).sum();
        for _ in 0..100 {
            sim.run_for(millis(200));
            assert!((0..3).all(|n| sim.has_lease(n)), "{}", sim.describe());
        }
        assert_eq!(ended_sessions, sim.nodes.values().map(|peer| peer.ended_sessions).sum::<u32>());
        for n in 0..3 {
            sim.set_disk(n, DiskMode::Works);
        }
        sim.run_for(millis(500));
        for n in 0..3 {
            create_within(&mut sim, n, millis(500));
        }
        sim.check_nothing_lost();
    }
}

#[test]
fn a_node_whose_disk_hangs_can_be_removed() {
    for seed in 0..seeds(4) {
        let mut sim = cluster_with_disks(seed);
        let leader = sim.leader().unwrap();
        let n = if seed % 2 == 0 { leader } else { (leader + 1) % 3 };
        let node = sim.nodes[&n].cluster.node();
        sim.set_disk(n, DiskMode::Hangs);
        if seed % 4 < 2 {
            sim.create((n + 1) % 3);
            sim.run_for(millis(4_000));
        }
        sim.with((n + 1) % 3, |cluster, now| cluster.remove(now, Ticket(1), node));
        sim.run_for(millis(4_000));
        assert_eq!(sim.nodes[&((n + 1) % 3)].responses.get(&1), Some(&Ok(Done::Removed)));
        sim.set_disk(n, DiskMode::Works);
        sim.converge_within(millis(20_000));
        assert_ne!(sim.nodes[&n].cluster.node(), node, "it rejoined under a new id");
        sim.check_nothing_lost();
    }
}
