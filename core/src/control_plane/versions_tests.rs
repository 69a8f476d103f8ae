//! Tests of clusters with mixed versions, using [`harness`](super::harness). A node that cannot read its log fails the
//! test.

use super::harness::{Sim, millis};
use super::tests::{join, run_workload, seeds};
use super::*;
use crate::model::operator::{Done, JoinRefusal, Refused};

/// The version of a node that has not been upgraded, and so cannot read the newest changes.
const OLD: u8 = VERSION_MIN;

/// Upgrades node `n`. It returns as the same node if it has a data directory, and otherwise as a new one.
fn upgrade(sim: &mut Sim, n: usize, kept: bool) {
    sim.kill(n);
    sim.config.protocol = VERSION;
    if kept {
        sim.start_with_disk(n);
    } else {
        sim.add(n, None);
        join(sim, n, (n + 1) % 3, false);
    }
    sim.converge_within(millis(20_000));
    sim.run_for(millis(1_500));
}

fn propose_newer_everywhere(sim: &mut Sim) -> Vec<Option<Outcome>> {
    let nodes: Vec<usize> = sim.nodes.keys().copied().collect();
    let newer = nodes.iter().copied().filter(|n| sim.nodes[n].cluster.config.protocol > OLD);
    let asked: Vec<(usize, u64)> = newer.collect::<Vec<_>>().into_iter().map(|n| (n, sim.propose_newer(n))).collect();
    sim.run_for(millis(100));
    asked.into_iter().map(|(n, ticket)| sim.outcome_of(n, ticket)).collect()
}

#[test]
fn newer_changes_are_rejected_until_all_members_are_upgraded() {
    for seed in 0..seeds(4) {
        let kept = seed % 2 == 0;
        let mut sim = Sim::new(seed);
        sim.config.protocol = OLD;
        sim.config.snapshot_length = 20;
        sim.config.seeds = (0..3).map(Sim::address).collect();
        for n in 0..3 {
            if kept { sim.start_with_disk(n) } else { sim.add(n, None) }
        }
        sim.converge_within(millis(20_000));
        sim.run_for(millis(1_500));
        for n in 0..3 {
            run_workload(&mut sim, millis(300));
            assert!(
                propose_newer_everywhere(&mut sim).iter().all(|outcome| *outcome == Some(Outcome::TooNew)),
                "seed {seed}"
            );
            upgrade(&mut sim, n, kept);
        }
        assert_eq!(propose_newer_everywhere(&mut sim), [Some(Outcome::Absent); 3], "seed {seed}, kept {kept}");
        sim.check_nothing_lost();
    }
}

#[test]
fn a_rolled_back_node_is_live_only_with_its_older_version() {
    for seed in 0..seeds(6) {
        let mut sim = Sim::new(seed);
        sim.config.seeds = (0..3).map(Sim::address).collect();
        for n in 0..3 {
            sim.start_with_disk(n);
        }
        sim.converge_within(millis(20_000));
        sim.run_for(millis(1_500));
        let n = seed as usize % 3;
        sim.kill(n);
        sim.config.protocol = OLD;
        sim.start_with_disk(n);
        for _ in 0..10_000 {
            sim.run_for(millis(1));
            let session = sim.nodes[&n].cluster.session();
            for members in sim.nodes.values().map(|peer| peer.cluster.members()) {
                assert!(members.node_of(session).is_none() || !members.all_support(VERSION), "seed {seed}");
            }
        }
        assert!(sim.is_converged(), "seed {seed}");
    }
}

/// An older node requests to join while changes that it cannot read are being proposed.
#[test]
#[ignore = "long: scripts/test-long"]
fn an_older_node_and_a_newer_change_are_never_both_accepted() {
    let (mut let_in, mut refused) = (0, 0);
    // Fewer seeds do not reach both outcomes.
    for seed in 0..seeds(24).max(24) {
        let mut sim = Sim::new(seed);
        sim.config.protocol = VERSION;
        sim.start_preconfigured(3);
        sim.converge_within(millis(4_000));
        // Wait until the member table, which may start with an older version, is up to date.
        sim.run_for(millis(2_500));
        assert!(sim.nodes.values().all(|peer| peer.cluster.version() == VERSION));
        sim.config.protocol = OLD;
        let older = sim.start();
        let ticket = join(&mut sim, older, seed as usize % 3, false);
        let wait = sim.random.below(40_000);
        sim.run_for(Duration::from_micros(wait));
        let mut asked = Vec::new();
        for _ in 0..20 {
            let n = sim.random.below(3) as usize;
            sim.create(n);
            asked.push((n, sim.propose_newer(n)));
            sim.run_for(Duration::from_micros(300));
        }
        sim.run_for(millis(12_000));
        let applied = asked.iter().filter(|(n, ticket)| sim.outcome_of(*n, *ticket) == Some(Outcome::Absent)).count();
        match &sim.nodes[&older].responses[&ticket] {
            Ok(Done::Joined) => {
                assert_eq!(applied, 0, "seed {seed}");
                let_in += 1;
            }
            Err(Refused::NotAccepted(JoinRefusal::Version)) => {
                assert!(applied > 0, "seed {seed}");
                refused += 1;
            }
            other => panic!("seed {seed}: {other:?}"),
        }
        // Permitted by docs/spec/cluster.md#join-manually: a join can fail, which leaves the node outside the cluster.
        sim.check_nothing_lost_except(older);
    }
    assert!(let_in > 2 && refused > 2, "{let_in} {refused}");
}

/// A change that has left no trace is still in the log, and a snapshot records the version that the log required.
#[test]
fn a_log_that_once_had_a_newer_entry_rejects_older_nodes() {
    for kept in [false, true] {
        let mut sim = Sim::new(3);
        sim.config.protocol = VERSION;
        sim.config.snapshot_length = 5;
        if kept {
            sim.start_with_disk(0)
        } else {
            sim.add(0, None)
        }
        sim.converge_within(millis(4_000));
        let ticket = sim.propose_newer(0);
        sim.run_for(millis(50));
        assert_eq!(sim.outcome_of(0, ticket), Some(Outcome::Absent));
        for _ in 0..30 {
            sim.create(0);
            sim.run_for(millis(20));
        }
        if kept {
            sim.kill(0);
            sim.start_with_disk(0);
            sim.converge_within(millis(5_000));
        }
        sim.config.protocol = OLD;
        let older = sim.start();
        let ticket = join(&mut sim, older, 0, false);
        sim.run_for(millis(2_000));
        assert_eq!(sim.nodes[&older].responses[&ticket], Err(Refused::NotAccepted(JoinRefusal::Version)));
    }
}

/// A removed node receives the log until it has also left Raft's configuration.
#[test]
fn a_removed_node_limits_the_version_while_it_receives_the_log() {
    let mut sim = Sim::new(4);
    sim.config.protocol = VERSION;
    sim.start_preconfigured(3);
    sim.converge_within(millis(4_000));
    sim.run_for(millis(2_500));
    let leader = sim.leader().unwrap();
    let removed = sim.nodes[&((leader + 1) % 3)].cluster.node();
    let cluster = &mut sim.nodes.get_mut(&leader).unwrap().cluster;
    let newer = VERSION;
    assert_eq!(cluster.newest_to_append(newer).0, newer);
    let leave = NodeChange::Leave(removed);
    cluster.note_departure(&leave);
    cluster.members.apply(&leave);
    assert_eq!(cluster.newest_to_append(newer).0, newer, "its version is still known");
    cluster.departed.insert(removed, OLD);
    assert_eq!(cluster.newest_to_append(newer).0, OLD);
    cluster.departed.clear();
    assert_eq!(cluster.newest_to_append(newer).0, OLD, "its version is unknown");
}

/// The stored version of a dead member stays what it was, however often the others are upgraded.
#[test]
fn a_member_from_before_the_oldest_version_prevents_only_the_newest_changes() {
    let mut sim = Sim::new(5);
    sim.config.protocol = VERSION;
    sim.start_preconfigured(3);
    sim.converge_within(millis(4_000));
    sim.run_for(millis(2_500));
    let leader = sim.leader().unwrap();
    let node = sim.nodes[&((leader + 1) % 3)].cluster.node();
    sim.kill((leader + 1) % 3);
    let members = &mut sim.nodes.get_mut(&leader).unwrap().cluster.members;
    let member = Member { version: 1, ..members.get(node).unwrap().clone() };
    members.apply(&NodeChange::Join { node, member });
    assert!(members.all_support(OLD) && !members.all_support(VERSION));

    let tickets = [sim.create_with_history(leader), sim.propose_newer(leader)];
    sim.run_for(millis(8_000));
    assert_eq!(tickets.map(|ticket| sim.outcome_of(leader, ticket)), [Some(Outcome::Created), Some(Outcome::TooNew)]);
}
