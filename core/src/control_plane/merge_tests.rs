//! Tests of merging two clusters behind one `WRS_DOMAIN`, using [`harness`](super::harness).

use super::harness::{Sim, millis};
use super::tests::{run_workload, seeds};
use super::*;
use crate::model::operator::Done;

/// Returns the first seed: the environment variable `CLUSTER_FROM`, or 0.
fn from() -> u64 {
    std::env::var("CLUSTER_FROM").ok().and_then(|from| from.parse().ok()).unwrap_or(0)
}

/// Starts `count` nodes at the same time behind one address.
fn at_once(seed: u64, count: usize, kept: bool) -> Sim {
    let mut sim = Sim::new(seed);
    for n in 0..count {
        if kept {
            sim.start_with_disk(n)
        } else {
            sim.add(n, None)
        }
        sim.load_balancer.push(n);
    }
    sim
}

/// Two clusters that do not know of each other yet, the first of `a` nodes and the second of `b`.
fn two_clusters(seed: u64, a: usize, b: usize, kept: bool) -> Sim {
    let mut sim = Sim::new(seed);
    for n in 0..a + b {
        if kept { sim.start_with_disk(n) } else { sim.add(n, None) }
    }
    sim.run_for(millis(100));
    for (first, others) in [(0, 1..a), (a, a + 1..a + b)] {
        for n in others {
            let ticket = Ticket(1_000_000 + n as u64);
            sim.with(n, |cluster, now| cluster.join(now, ticket, Sim::address(first), false));
            sim.run_for(millis(3_000));
            assert_eq!(sim.nodes[&n].responses[&ticket.0], Ok(Done::Joined));
        }
    }
    sim.run_for(millis(3_000));
    let sizes: Vec<usize> = sim.nodes.values().map(|peer| peer.cluster.members().live_count()).collect();
    assert!(sizes[..a].iter().all(|size| *size == a) && sizes[a..].iter().all(|size| *size == b), "{}", sim.describe());
    sim
}

fn put_behind_load_balancer(sim: &mut Sim) {
    sim.load_balancer = sim.nodes.keys().copied().collect();
}

#[test]
fn nodes_that_start_at_once_behind_one_address_become_one_cluster() {
    for seed in from()..seeds(25) {
        let mut sim = at_once(seed, 2 + (seed % 5) as usize, seed % 3 == 0);
        sim.converge_within(millis(90_000));
        run_workload(&mut sim, millis(300));
        sim.run_for(millis(200));
        sim.check_nothing_lost();
    }
}

#[test]
fn the_smaller_of_two_empty_clusters_merges_into_the_larger() {
    for seed in from()..seeds(12) {
        let mut sim = two_clusters(seed, 2, 3, seed % 2 == 0);
        let stays = sim.nodes[&2].cluster.cluster();
        put_behind_load_balancer(&mut sim);
        sim.converge_within(millis(90_000));
        assert!(sim.nodes.values().all(|peer| peer.cluster.cluster() == stays), "seed {seed}: {}", sim.describe());
        assert!(sim.nodes.values().all(|peer| peer.cluster.members().iter().count() == 5));
        assert!(sim.nodes.values().all(|peer| peer.cluster.apart().is_none()));
    }
}

#[test]
fn an_empty_cluster_merges_into_a_smaller_one_with_channels() {
    for seed in from()..seeds(12) {
        let mut sim = two_clusters(seed, 1 + (seed % 2) as usize, 3, seed % 3 == 0);
        let stays = sim.nodes[&0].cluster.cluster();
        sim.create(0);
        sim.run_for(millis(100));
        put_behind_load_balancer(&mut sim);
        sim.converge_within(millis(120_000));
        assert!(sim.nodes.values().all(|peer| peer.cluster.cluster() == stays), "seed {seed}: {}", sim.describe());
        assert_eq!(sim.created.len(), 1);
        sim.check_nothing_lost();
    }
}

#[test]
fn multi_node_clusters_with_channels_do_not_merge() {
    let mut sim = two_clusters(3, 2, 3, false);
    for n in [0, 2] {
        sim.create(n);
    }
    put_behind_load_balancer(&mut sim);
    sim.run_for(millis(90_000));
    let sizes: Vec<usize> = sim.nodes.values().map(|peer| peer.cluster.members().live_count()).collect();
    assert_eq!(sizes, [2, 2, 3, 3, 3]);
    assert!(sim.nodes.values().all(|peer| peer.cluster.apart().is_some()));
}

#[test]
fn clusters_without_a_shared_domain_do_not_merge() {
    let mut sim = two_clusters(5, 2, 3, false);
    // The clusters come into contact only because an operator moves a node from one to the other.
    sim.with(1, |cluster, now| cluster.join(now, Ticket(9), Sim::address(2), true));
    sim.wait_for_leases(millis(20_000));
    sim.run_for(millis(60_000));
    assert_eq!(sim.nodes[&0].cluster.members().live_count(), 1, "{}", sim.describe());
    assert_eq!(sim.nodes[&2].cluster.members().live_count(), 4);
}

/// Whenever and wherever a channel is created during a merge, no acknowledged change is lost, and the nodes end up in
/// one cluster.
#[test]
#[ignore = "long: scripts/test-long"]
fn a_channel_that_is_created_during_a_merge_is_kept() {
    for seed in from()..seeds(25) {
        let mut sim = two_clusters(seed, 2 + (seed % 2) as usize, 3, seed % 4 == 0);
        put_behind_load_balancer(&mut sim);
        let pause = sim.random.below(12_000);
        sim.run_for(millis(pause));
        let n = sim.random.below(sim.nodes.len() as u64) as usize;
        let ticket = sim.create(n);
        sim.run_for(millis(8_000));
        assert!(sim.outcome_of(n, ticket).is_some());
        sim.converge_within(millis(120_000));
        sim.check_nothing_lost();
    }
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_merge_survives_leader_failures_and_partitions() {
    for seed in from()..seeds(25) {
        let kept = seed % 3 == 0;
        let mut sim = two_clusters(seed, 3, 3, kept);
        put_behind_load_balancer(&mut sim);
        sim.loss_percent = seed % 3 * 5;
        let mut dead = None;
        for _ in 0..12 {
            let pause = sim.random.below(2_000);
            sim.run_for(millis(pause));
            let (a, b) = (sim.random.below(6) as usize, sim.random.below(6) as usize);
            match (sim.random.below(6), dead) {
                (0, None) if sim.nodes.len() == 6 => {
                    let leader = sim.leader().unwrap_or(a);
                    sim.kill(leader);
                    dead = Some(leader);
                }
                (0, Some(n)) | (5, Some(n)) => {
                    if kept {
                        sim.start_with_disk(n)
                    } else {
                        sim.add(n, None)
                    }
                    dead = None;
                }
                (1, _) if a != b && sim.nodes.contains_key(&a) && sim.nodes.contains_key(&b) => sim.cut(a, b),
                (2, _) if sim.nodes.contains_key(&a) => sim.isolate(a),
                (3, _) if sim.nodes.contains_key(&a) => sim.pause(a, millis(3_000)),
                _ => sim.heal(),
            }
        }
        sim.heal();
        sim.loss_percent = 0;
        if let Some(n) = dead {
            if kept { sim.start_with_disk(n) } else { sim.add(n, None) }
        }
        let mut turns = 0;
        while !sim.is_converged() {
            turns += 1;
            assert!(turns < 1_500, "seed {seed}: {}", sim.describe());
            sim.run_for(millis(100));
        }
        run_workload(&mut sim, millis(300));
        sim.run_for(millis(200));
        sim.check_nothing_lost();
    }
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_node_isolated_during_a_merge_follows_afterwards() {
    for seed in from()..seeds(12) {
        let mut sim = two_clusters(seed, 3, 4, seed % 2 == 0);
        let stays = sim.nodes[&3].cluster.cluster();
        let n = sim.random.below(3) as usize;
        sim.isolate(n);
        put_behind_load_balancer(&mut sim);
        let gone = |sim: &Sim| sim.nodes.iter().all(|(other, peer)| *other == n || peer.cluster.cluster() == stays);
        let mut turns = 0;
        while !gone(&sim) {
            turns += 1;
            assert!(turns < 1_500, "seed {seed}: {}", sim.describe());
            sim.run_for(millis(100));
        }
        sim.heal();
        sim.converge_within(millis(90_000));
        assert!(sim.nodes.values().all(|peer| peer.cluster.cluster() == stays));
    }
}

#[test]
fn a_channel_created_during_a_join_is_not_lost() {
    for seed in from()..seeds(25) {
        let mut sim = Sim::new(seed);
        sim.start_with_disk(0);
        sim.start_with_disk(1);
        sim.create(1);
        sim.run_for(millis(200));
        // Writing to disk takes a while, so the change may commit after the node has sent its join request.
        sim.with(0, |cluster, now| cluster.join(now, Ticket(7), Sim::address(1), false));
        let pause = sim.random.below(40_000);
        sim.run_for(Duration::from_micros(pause));
        let ticket = sim.create(0);
        sim.run_for(millis(12_000));
        if sim.outcome_of(0, ticket) == Some(Outcome::Created) {
            let own = sim.created.iter().filter(|id| sim.nodes[&0].catalogue.get(**id).is_some()).count();
            let joined = sim.nodes[&0].responses[&7] == Ok(Done::Joined);
            assert_eq!(own, if joined { 2 } else { 1 }, "seed {seed}: {:?}", sim.nodes[&0].responses);
        }
    }
}
