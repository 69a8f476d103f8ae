//! Tests of cluster formation and recovery, using [`harness`](super::harness).

use super::harness::{Sim, millis};
use super::tests::{run_workload, seeds};
use super::*;
use crate::model::operator::{Done, Refused};

fn seeded(seed: u64, count: usize) -> Sim {
    let mut sim = Sim::new(seed);
    sim.config.seeds = (0..count).map(Sim::address).collect();
    sim.config.cluster_size = Some(count as u16);
    sim
}

fn clusters(sim: &Sim) -> usize {
    sim.bootstrapped.len()
}

#[test]
fn seeds_bootstrap_one_cluster_and_all_join_it() {
    for seed in 0..seeds(30) {
        let count = 3 + (seed % 3) as usize;
        let mut sim = seeded(seed, count);
        for _ in 0..count {
            sim.start();
            let pause = sim.random.below(1_500);
            sim.run_for(millis(pause));
        }
        sim.converge_within(millis(15_000));
        assert_eq!(clusters(&sim), 1);
    }
}

#[test]
fn seeds_never_bootstrap_two_clusters_under_any_partition() {
    for seed in 0..seeds(60) {
        let count = 3 + (seed % 3) as usize;
        let mut sim = seeded(seed, count);
        sim.loss_percent = seed % 4 * 10;
        for _ in 0..count {
            sim.start();
        }
        for _ in 0..20 {
            let (a, b) = (sim.random.below(count as u64) as usize, sim.random.below(count as u64) as usize);
            match sim.random.below(4) {
                0 if a != b => sim.cut(a, b),
                1 => sim.isolate(a),
                2 => sim.pause(a, millis(700)),
                _ => sim.heal(),
            }
            let pause = sim.random.below(900);
            sim.run_for(millis(pause));
            assert!(clusters(&sim) <= 1, "seed {seed}: two clusters were bootstrapped");
        }
        sim.heal();
        sim.loss_percent = 0;
        sim.converge_within(millis(40_000));
        assert_eq!(clusters(&sim), 1, "seed {seed}");
    }
}

#[test]
fn a_join_fails_immediately_only_on_a_permanent_refusal() {
    let refusals = [
        (Some(LinkFault::Secret), true),
        (Some(LinkFault::IdLength { theirs: 5 }), true),
        (Some(LinkFault::Version { oldest: 8, newest: 9 }), true),
        (Some(LinkFault::Crowded), false),
        (None, false),
    ];
    for (refusal, at_once) in refusals {
        let mut sim = Sim::new(1);
        sim.refusal = refusal;
        let n = sim.start();
        sim.with(n, |cluster, now| cluster.join(now, Ticket(1), Sim::address(7), false));
        sim.run_for(millis(200));
        assert_eq!(sim.nodes[&n].responses.contains_key(&1), at_once, "{refusal:?}");
        sim.run_for(millis(11_000));
        assert!(matches!(sim.nodes[&n].responses[&1], Err(Refused::Unreachable(_))));
    }
}

#[test]
fn nodes_that_start_together_spread_out_their_probes() {
    let mut sim = Sim::new(4);
    let nodes: Vec<usize> = (0..20).map(|_| sim.start()).collect();
    sim.load_balancer = nodes;
    sim.run_for(millis(500));
    let early = sim.probes;
    sim.run_for(millis(6_000));
    assert!(early < 8 && sim.probes >= 20, "{early} of 20 in the first half second, {} in all", sim.probes);
}

#[test]
fn a_minority_of_the_seeds_waits() {
    let mut sim = seeded(1, 3);
    sim.start();
    sim.run_for(millis(60_000));
    assert_eq!(clusters(&sim), 0);
    assert_eq!(sim.nodes[&0].cluster.not_ready(), Some(NotReady::Forming));
    sim.start();
    sim.converge_within(millis(10_000));
    assert_eq!(clusters(&sim), 1);
}

#[test]
fn a_promise_to_a_seed_that_was_restarted_is_void() {
    for seed in 0..seeds(20) {
        let mut sim = seeded(seed, 3);
        for _ in 0..3 {
            sim.start();
        }
        let pause = sim.random.below(1_200);
        sim.run_for(millis(pause));
        if clusters(&sim) > 0 {
            continue;
        }
        let n = sim.random.below(3) as usize;
        sim.kill(n);
        sim.run_for(millis(400));
        sim.add(n, None);
        sim.converge_within(millis(20_000));
    }
}

#[test]
fn one_name_that_resolves_to_all_serves_as_seeds() {
    let mut sim = Sim::new(4);
    sim.config.seeds = vec![NodeAddress { host: "nodes.example".to_owned(), port: None }];
    sim.config.cluster_size = Some(3);
    let ip = |n: usize| Sim::address(n).host.parse().unwrap();
    sim.names.insert("nodes.example".to_owned(), vec![ip(0)]);
    sim.start();
    sim.start();
    sim.run_for(millis(5_000));
    assert_eq!(clusters(&sim), 0, "one of three is not a majority");
    sim.names.insert("nodes.example".to_owned(), vec![ip(1), ip(0), ip(2)]);
    sim.converge_within(millis(10_000));
    sim.start();
    sim.converge_within(millis(10_000));
    assert_eq!(clusters(&sim), 1);
}

#[test]
fn a_restarted_seed_joins_the_existing_cluster() {
    for seed in 0..seeds(15) {
        let mut sim = seeded(seed, 3);
        for _ in 0..3 {
            sim.start();
        }
        sim.converge_within(millis(15_000));
        run_workload(&mut sim, millis(500));
        for n in 0..3 {
            sim.kill(n);
            sim.run_for(millis(200));
            sim.add(n, None);
            sim.converge_within(millis(20_000));
            sim.run_for(millis(1_500));
        }
        assert_eq!(clusters(&sim), 1);
        sim.check_nothing_lost();
    }
}

#[test]
fn a_restarted_majority_of_seeds_joins_the_existing_cluster() {
    for seed in 113..113 + seeds(5) {
        let mut sim = seeded(seed, 3);
        for _ in 0..5 {
            sim.start();
        }
        sim.converge_within(millis(20_000));
        // Wait until all nodes are voters.
        sim.run_for(millis(5_000));
        let stays = (seed % 3) as usize;
        let restarted: Vec<usize> = (0..3).filter(|n| *n != stays).collect();
        for n in &restarted {
            sim.kill(*n);
        }
        sim.run_for(millis(500));
        for n in &restarted {
            sim.add(*n, None);
        }
        sim.converge_within(millis(20_000));
        assert_eq!(clusters(&sim), 1, "seed {seed}: {}", sim.describe());
    }
}

#[test]
fn nodes_behind_a_load_balancer_discover_each_other() {
    for seed in 0..seeds(20) {
        let mut sim = Sim::new(seed);
        for _ in 0..3 {
            let n = sim.start();
            sim.load_balancer.push(n);
            let pause = sim.random.below(3_000);
            sim.run_for(millis(pause));
        }
        sim.converge_within(millis(60_000));
        run_workload(&mut sim, millis(300));
        sim.check_nothing_lost();
    }
}

#[test]
fn two_clusters_with_channels_stay_separate_and_log_it() {
    let mut sim = Sim::new(8);
    let (a, b) = (sim.start(), sim.start());
    for n in [a, b] {
        sim.create(n);
    }
    sim.load_balancer = vec![a, b];
    sim.run_for(millis(40_000));
    assert!(sim.nodes.values().all(|peer| peer.cluster.members().iter().count() == 1));
    assert!(sim.nodes.values().all(|peer| peer.cluster.apart().is_some()));
    let split_reports =
        |peer: &super::harness::SimNode| peer.reports.iter().filter(|event| event.name() == "clusters-apart").count();
    assert!(sim.nodes.values().all(|peer| split_reports(peer) == 1));
    // Once the other cluster is gone, the split is no longer reported.
    sim.kill(b);
    sim.load_balancer = vec![a];
    sim.run_for(millis(110_000));
    assert_eq!(sim.nodes[&a].cluster.apart(), None);
}

#[test]
fn idle_links_to_other_clusters_are_closed() {
    for count in [2, 4] {
        let mut sim = Sim::new(11);
        let nodes: Vec<usize> = (0..count).map(|_| sim.start()).collect();
        sim.run_for(millis(200));
        for (n, to) in nodes.iter().zip(&nodes[count / 2..]) {
            sim.create(*n);
            sim.create(*to);
        }
        sim.load_balancer = nodes;
        sim.run_for(millis(10_000));
        assert!(sim.links() > 0, "the nodes are linked");
        sim.load_balancer.clear();
        sim.run_for(millis(30_000));
        assert_eq!(sim.links(), 0, "{}", sim.describe());
    }
}

// Recovery from a lost majority.

#[test]
fn two_nodes_recover_after_one_is_killed_and_restarted() {
    for seed in 0..seeds(20) {
        let mut sim = seeded(seed, 2);
        sim.start();
        sim.start();
        sim.converge_within(millis(15_000));
        sim.run_for(millis(1_000));
        run_workload(&mut sim, millis(500));
        sim.run_for(millis(500));
        let n = sim.random.below(2) as usize;
        sim.kill(n);
        sim.run_for(millis(20_000));
        assert_eq!(clusters(&sim), 1, "no recovery while the other node may be alive");
        assert!(!sim.has_lease(1 - n));
        sim.add(n, None);
        sim.converge_within(millis(30_000));
        sim.check_nothing_lost();
    }
}

#[test]
#[ignore = "long: scripts/test-long"]
fn survivors_recover_once_all_dead_nodes_are_replaced() {
    for seed in 0..seeds(20) {
        let mut sim = seeded(seed, 5);
        for _ in 0..5 {
            sim.start();
        }
        sim.converge_within(millis(20_000));
        sim.run_for(millis(2_000));
        run_workload(&mut sim, millis(1_000));
        let first = sim.random.below(5) as usize;
        let dead: Vec<usize> = (0..3).map(|n| (first + n) % 5).collect();
        for n in &dead {
            sim.kill(*n);
        }
        sim.run_for(millis(8_000));
        for n in &dead[..2] {
            sim.add(*n, None);
        }
        sim.run_for(millis(10_000));
        assert_eq!(clusters(&sim), 1, "one voter may still be alive");
        sim.add(dead[2], None);
        let mut turns = 0;
        while !sim.is_converged() {
            turns += 1;
            assert!(turns < 400, "seed {seed} dead {dead:?}: {}", sim.describe());
            sim.run_for(millis(100));
        }
        run_workload(&mut sim, millis(300));
        sim.run_for(millis(500));
        // Permitted by docs/cluster.md#recover-from-the-loss-of-a-majority: changes that only the lost nodes had may be lost.
        assert!(clusters(&sim) <= 2, "seed {seed}");
    }
}

#[test]
fn a_learner_joins_the_recovered_cluster() {
    for seed in 0..seeds(20) {
        let mut sim = seeded(seed, 2);
        sim.start();
        sim.start();
        sim.converge_within(millis(15_000));
        sim.run_for(millis(1_000));
        let newcomer = sim.start();
        let mut turns = 0;
        while sim.nodes[&newcomer].cluster.members().iter().count() < 3 {
            turns += 1;
            assert!(turns < 20_000, "seed {seed}: {}", sim.describe());
            sim.run_for(millis(1));
        }
        // The newcomer does not notice that its leader dies.
        sim.isolate(newcomer);
        let leader = sim.leader().unwrap();
        sim.kill(leader);
        sim.run_for(millis(5_000));
        sim.add(leader, None);
        sim.run_for(millis(200));
        sim.heal();
        // Either one survivor recovers the cluster, or the two form a majority. All nodes end up in one cluster either
        // way.
        sim.converge_within(millis(40_000));
        sim.check_nothing_lost();
    }
}

#[test]
fn a_manual_recovery_lists_the_missing_voters() {
    let mut sim = Sim::of(2, 3);
    sim.converge_within(millis(4_000));
    run_workload(&mut sim, millis(300));
    sim.run_for(millis(100));
    sim.kill(0);
    sim.with(1, |cluster, now| cluster.recover(now, Ticket(1)));
    sim.run_for(millis(1));
    sim.kill(2);
    sim.run_for(millis(5_000));
    sim.with(1, |cluster, now| cluster.recover(now, Ticket(2)));
    sim.run_for(millis(5_000));
    assert_eq!(sim.nodes[&1].responses[&2], Ok(Done::Recovered { missing: vec![NodeId(1), NodeId(3)] }));
    assert!(sim.has_lease(1), "{}", sim.describe());
    let ticket = sim.create(1);
    sim.run_for(millis(3_000));
    assert_eq!(sim.outcome_of(1, ticket), Some(Outcome::Created));
    sim.check_nothing_lost();
}

#[test]
fn a_surviving_majority_elects_a_leader_instead_of_recovering() {
    for seed in 0..seeds(20) {
        let mut sim = seeded(seed, 3);
        for _ in 0..3 {
            sim.start();
        }
        sim.converge_within(millis(15_000));
        sim.run_for(millis(1_500));
        let leader = sim.leader().unwrap();
        sim.kill(leader);
        sim.run_for(millis(100));
        sim.add(leader, None);
        sim.converge_within(millis(20_000));
        assert_eq!(clusters(&sim), 1);
    }
}
