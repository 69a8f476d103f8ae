//! Tests of the status and responses that operators see, using [`harness`](super::harness).

use super::harness::{Sim, millis};
use super::tests::run_workload;
use super::*;
use crate::model::operator::Refused;
use crate::telemetry::event::Event;

/// For each leader change that node `n` logged from index `from` on, returns whether there was a new leader.
fn leaders(sim: &Sim, n: usize, from: usize) -> Vec<bool> {
    let leader = |event: &Event| match event {
        Event::LeaderChanged { .. } => Some(true),
        Event::LeaderLost { .. } => Some(false),
        _ => None,
    };
    sim.nodes[&n].reports[from..].iter().filter_map(leader).collect()
}

#[test]
fn a_lost_leader_is_logged_but_a_transfer_is_not() {
    for seed in 0..20 {
        for killed in [true, false] {
            let mut sim = Sim::of(seed, 3);
            sim.converge_within(millis(4_000));
            let leader = sim.leader().unwrap();
            let others: Vec<usize> = (0..3).filter(|n| *n != leader).collect();
            let from = sim.nodes.values().map(|peer| peer.reports.len()).collect::<Vec<_>>();
            if killed {
                sim.kill(leader);
            } else {
                sim.with(leader, |cluster, now| cluster.drain(now));
            }
            sim.run_for(millis(6_000));
            for n in others {
                let logged = leaders(&sim, n, from[n]);
                assert_eq!(logged.contains(&false), killed, "seed {seed}: {logged:?}");
                assert_eq!(logged.last(), Some(&true), "the new leader is logged too");
            }
        }
    }
}

#[test]
fn a_node_without_a_majority_reports_it_and_suggests_recovery() {
    for kept in [true, false] {
        let mut sim = Sim::new(3);
        sim.config.seeds = (0..3).map(Sim::address).collect();
        for n in 0..3 {
            if kept { sim.start_with_disk(n) } else { sim.add(n, None) }
        }
        sim.converge_within(millis(15_000));
        sim.run_for(millis(1_000));
        let stays = sim.leader().unwrap();
        for n in (0..3).filter(|n| *n != stays) {
            sim.kill(n);
        }
        sim.run_for(millis(10_000));
        let cluster = &sim.nodes[&stays].cluster;
        assert!(!cluster.is_led());
        let why = cluster.explain(cluster.not_ready().unwrap());
        assert!(why.contains("reaches 1 of 3 voters") && why.contains("wrs cluster recover"), "{why}");
        assert_eq!(leaders(&sim, stays, 0), [true, false]);
        let logged = Event::NotReady { why };
        assert!(sim.nodes[&stays].reports.contains(&logged), "{:?}", sim.nodes[&stays].reports);
        sim.with(stays, |cluster, now| cluster.recover(now, Ticket(1)));
        sim.run_for(millis(1_000));
        assert!(sim.nodes[&stays].cluster.is_led());
        assert_eq!(sim.nodes[&stays].reports.last(), Some(&Event::Ready));
    }
}

#[test]
fn a_learner_notices_a_dead_leader() {
    let mut sim = Sim::new(4);
    sim.config.seeds = (0..3).map(Sim::address).collect();
    for n in 0..9 {
        sim.add(n, None);
    }
    sim.converge_within(millis(20_000));
    sim.run_for(millis(5_000));
    let learner = sim.nodes.iter().find(|(_, peer)| peer.cluster.part() == Part::Learner).map(|(n, _)| *n).unwrap();
    for n in (0..9).filter(|n| *n != learner) {
        sim.kill(n);
    }
    sim.run_for(millis(10_000));
    let cluster = &sim.nodes[&learner].cluster;
    assert!(cluster.leader().is_some() && !cluster.is_led());
    assert_eq!(cluster.not_ready(), Some(NotReady::NoLeader));
}

#[test]
fn a_split_is_no_longer_reported_after_the_other_nodes_join() {
    let mut sim = Sim::new(9);
    sim.config.seeds = (0..3).map(Sim::address).collect();
    for n in 0..3 {
        sim.start_with_disk(n);
    }
    sim.converge_within(millis(15_000));
    run_workload(&mut sim, millis(300));
    sim.run_for(millis(2_000));
    let leader = sim.leader().unwrap();
    let recovers = (leader + 1) % 3;
    let others: Vec<usize> = (0..3).filter(|n| *n != recovers).collect();
    for n in &others {
        sim.kill(*n);
    }
    sim.run_for(millis(6_000));
    sim.with(recovers, |cluster, now| cluster.recover(now, Ticket(1)));
    for n in &others {
        sim.start_with_disk(*n);
    }
    let mut was_apart = false;
    while !sim.is_converged() {
        sim.run_for(millis(100));
        was_apart |= sim.nodes[&recovers].cluster.apart().is_some();
        assert!(sim.now < Time::from_millis(120_000), "{}", sim.describe());
    }
    assert!(was_apart, "the two others were a cluster of their own for a while");
    sim.run_for(millis(1_000));
    let apart: Vec<_> = sim.nodes.values().map(|peer| peer.cluster.apart()).collect();
    assert_eq!(apart, [None, None, None]);
}

#[test]
fn removing_the_only_node_is_rejected_immediately() {
    let mut sim = Sim::new(1);
    let n = sim.start();
    let own = sim.nodes[&n].cluster.node();
    sim.with(n, |cluster, now| cluster.remove(now, Ticket(1), own));
    assert_eq!(sim.nodes[&n].responses[&1], Err(Refused::Alone));
    let ticket = sim.create(n);
    sim.run_for(millis(4));
    assert_eq!(sim.outcome_of(n, ticket), Some(Outcome::Created));
}
