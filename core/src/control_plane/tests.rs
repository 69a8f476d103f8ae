//! Tests of elections, leases and membership. [`harness`](super::harness) lists the invariants that every test checks.

use std::time::Duration;

use super::harness::{Sim, millis};
use super::*;
use crate::model::operator::{Done, Refused};

/// `cargo test` runs one in this many seeds.
const QUICK_FRACTION: u64 = 5;

/// How many seeds a test runs: `CLUSTER_SEEDS` if it is set, `long` in `scripts/test-long`, and a fraction of that otherwise.
pub(super) fn seeds(long: u64) -> u64 {
    let default = if std::env::var_os("WRS_SIM_LONG").is_some() { long } else { long.div_ceil(QUICK_FRACTION) };
    std::env::var("CLUSTER_SEEDS").ok().and_then(|count| count.parse().ok()).unwrap_or(default)
}

#[test]
fn a_single_node_commits_applies_and_responds_immediately() {
    let mut sim = Sim::new(1);
    let n = sim.start();
    assert_eq!(sim.nodes[&n].lease, Time::MAX);
    assert_eq!(sim.nodes[&n].cluster.part(), Part::Leader);
    assert_eq!(sim.nodes[&n].cluster.members().live_count(), 1);
    sim.load_balancer = vec![n];
    for _ in 0..100 {
        let ticket = sim.create(n);
        sim.run_for(millis(4));
        assert_eq!(sim.outcome_of(n, ticket), Some(Outcome::Created));
    }
}

#[test]
fn nodes_that_start_together_are_live_after_one_election_and_all_accept_changes() {
    for seed in 0..20 {
        let mut sim = Sim::of(seed, 3);
        sim.converge_within(millis(4_000));
        for turn in 0..50 {
            let n = turn % 3;
            let ticket = sim.create(n);
            sim.run_for(millis(15));
            assert_eq!(sim.outcome_of(n, ticket), Some(Outcome::Created));
        }
        sim.check_nothing_lost();
    }
}

#[test]
fn a_killed_leader_is_replaced_and_evicted_in_time() {
    let (mut late, seeds) = (0, seeds(40));
    for seed in 0..seeds {
        let mut sim = Sim::of(seed, 3);
        sim.converge_within(millis(4_000));
        let leader = sim.leader().unwrap();
        sim.kill(leader);
        let begin = sim.now;
        let n = (leader + 1) % 3;
        loop {
            let ticket = sim.create(n);
            sim.run_for(millis(20));
            if sim.outcome_of(n, ticket) == Some(Outcome::Created) {
                break;
            }
            assert!(sim.now.since(begin) < millis(7_000), "seed {seed}: {}", sim.describe());
        }
        // Permitted by docs/spec/cluster.md#when-a-node-fails: a tied vote adds up to 3 seconds.
        if sim.now.since(begin) > millis(3_500) {
            late += 1;
        }
        sim.converge_within(millis(3_000));
        sim.check_nothing_lost();
    }
    assert!(late * 20 <= seeds, "{late} of {seeds} took longer");
}

/// Creates channels on random nodes for `span`.
pub(super) fn run_workload(sim: &mut Sim, span: Duration) {
    run_workload_except(sim, span, usize::MAX);
}

/// Like `run_workload`, but skips the node `idle`.
fn run_workload_except(sim: &mut Sim, span: Duration, idle: usize) {
    let end = sim.now + span;
    while sim.now < end {
        let nodes: Vec<usize> = sim.nodes.keys().copied().filter(|n| *n != idle).collect();
        let n = nodes[sim.random.below(nodes.len() as u64) as usize];
        sim.create(n);
        let pause = sim.random.below(80);
        sim.run_for(millis(pause));
    }
}

#[test]
#[ignore = "long: scripts/test-long"]
fn invariants_hold_through_partitions_pauses_and_message_loss() {
    for seed in 0..seeds(20) {
        let mut sim = Sim::new(seed);
        sim.drift = true;
        sim.start_preconfigured(3 + seed % 3);
        sim.converge_within(millis(4_000));
        for _ in 0..6 {
            let count = sim.nodes.len() as u64;
            let (a, b) = (sim.random.below(count) as usize, sim.random.below(count) as usize);
            match sim.random.below(6) {
                5 => sim.split(&[a, b]),
                0 => sim.isolate(a),
                1 => sim.cut(a, b),
                2 => sim.pause(a, millis(4_000)),
                3 => sim.loss_percent = sim.random.below(30),
                _ => sim.heal(),
            }
            let span = sim.random.below(12_000);
            run_workload(&mut sim, millis(span));
        }
        sim.heal();
        sim.loss_percent = 0;
        sim.converge_within(millis(30_000));
        run_workload(&mut sim, millis(500));
        sim.run_for(millis(6_000));
        sim.check_nothing_lost();
    }
}

pub(super) fn join(sim: &mut Sim, n: usize, at: usize, force: bool) -> u64 {
    let address = Sim::address(at);
    let ticket = 1_000_000 + sim.random.below(1_000_000);
    sim.with(n, |cluster, now| cluster.join(now, Ticket(ticket), address, force));
    ticket
}

#[test]
fn a_node_joins_by_address_catches_up_and_votes() {
    for seed in 0..seeds(20) {
        let mut sim = Sim::new(seed);
        sim.config.snapshot_length = 20;
        let first = sim.start();
        for _ in 0..30 {
            sim.create(first);
        }
        for count in 2..=5 {
            let n = sim.start();
            let through = sim.random.below(n as u64) as usize;
            let ticket = join(&mut sim, n, through, false);
            run_workload_except(&mut sim, millis(300), n);
            sim.converge_within(millis(8_000));
            assert_eq!(sim.nodes[&n].responses.get(&ticket), Some(&Ok(Done::Joined)));
            assert_eq!(sim.nodes[&n].cluster.members().live_count(), count);
        }
        sim.run_for(millis(2_000));
        for peer in sim.nodes.values() {
            assert!(matches!(peer.cluster.part(), Part::Leader | Part::Follower), "every node is a voter");
        }
        sim.check_nothing_lost();
    }
}

#[test]
fn joining_needs_force_where_channels_or_a_cluster_would_be_lost() {
    let mut sim = Sim::new(3);
    let (a, b) = (sim.start(), sim.start());
    sim.create(b);
    sim.run_for(millis(20));
    let ticket = join(&mut sim, b, a, false);
    sim.run_for(millis(20));
    assert_eq!(sim.nodes[&b].responses[&ticket], Err(Refused::WouldLoseChannels));
    let ticket = join(&mut sim, b, a, true);
    // Permitted by docs/spec/cluster.md#join-manually: a forced join loses the node's channels.
    sim.created.clear();
    sim.converge_within(millis(6_000));
    assert_eq!(sim.nodes[&b].responses[&ticket], Ok(Done::Joined));
    assert_eq!(sim.nodes[&b].catalogue.len(), 0);
    assert!(sim.nodes[&b].ended_sessions > 0, "its clients were closed");
    let c = sim.start();
    let ticket = join(&mut sim, b, c, false);
    assert_eq!(sim.nodes[&b].responses[&ticket], Err(Refused::WouldLeaveCluster));
    let ticket = join(&mut sim, c, 150, false);
    sim.run_for(millis(11_000));
    assert!(matches!(sim.nodes[&c].responses[&ticket], Err(Refused::Unreachable(_))));
}

#[test]
fn at_most_seven_nodes_vote_and_a_learner_takes_the_place_of_one_that_leaves() {
    let mut sim = Sim::new(5);
    let first = sim.start();
    for _ in 1..9 {
        let n = sim.start();
        join(&mut sim, n, first, false);
        sim.converge_within(millis(8_000));
    }
    sim.run_for(millis(3_000));
    let learners = |sim: &Sim| sim.nodes.values().filter(|peer| peer.cluster.part() == Part::Learner).count();
    assert_eq!(learners(&sim), 2, "{}", sim.describe());
    let leader = sim.leader().unwrap();
    sim.with(leader, |cluster, now| cluster.drain(now));
    sim.run_for(millis(4_000));
    assert!(sim.nodes[&leader].left, "{}", sim.describe());
    sim.kill(leader);
    sim.converge_within(millis(6_000));
    sim.run_for(millis(3_000));
    assert_eq!(learners(&sim), 1, "{}", sim.describe());
}

#[test]
fn a_node_that_abandons_its_join_is_removed() {
    for seed in 0..seeds(20) {
        let mut sim = Sim::of(seed, 3);
        sim.converge_within(millis(4_000));
        let n = sim.start();
        let (address, ticket) = (Sim::address(seed as usize % 3), Ticket(1));
        sim.with(n, |cluster, now| cluster.join(now, ticket, address, false));
        // Isolate the node at a random point during the join, or just after it.
        let within = sim.random.below(60);
        sim.run_for(millis(within));
        sim.isolate(n);
        sim.run_for(millis(45_000));
        sim.kill(n);
        let known = |sim: &Sim| sim.nodes.values().map(|peer| peer.cluster.members().iter().count()).max();
        let lived = !sim.ended.is_empty();
        assert!(known(&sim) == Some(3) || lived, "seed {seed}: {}", sim.describe());
    }
}

#[test]
fn a_leaving_node_transfers_leadership_and_is_removed() {
    for seed in 0..seeds(20) {
        let mut sim = Sim::of(seed, 3);
        sim.converge_within(millis(4_000));
        let n = if seed % 2 == 0 { sim.leader().unwrap() } else { seed as usize % 3 };
        let begin = sim.now;
        sim.with(n, |cluster, now| cluster.drain(now));
        while !sim.nodes[&n].left {
            sim.run_for(millis(10));
            assert!(sim.now.since(begin) < millis(4_000), "seed {seed}: {}", sim.describe());
        }
        sim.kill(n);
        sim.converge_within(millis(4_000));
        assert!(sim.nodes.values().all(|peer| peer.ended_sessions == 0), "no other session has ended");
        run_workload(&mut sim, millis(1_000));
        sim.run_for(millis(500));
        assert!(sim.nodes.values().all(|peer| peer.cluster.members().iter().count() == 2));
        sim.check_nothing_lost();
    }
}

#[test]
fn a_creation_waits_for_a_leaving_leaders_successor() {
    let mut changes_between_leaders = 0;
    for seed in 0..seeds(5) {
        let mut sim = Sim::of(seed, 3);
        sim.converge_within(millis(4_000));
        let leaving = sim.leader().unwrap();
        sim.with(leaving, |cluster, now| cluster.drain(now));
        let begin = sim.now;
        let mut changes = Vec::new();
        while !sim.nodes[&leaving].left {
            for n in (0..3).filter(|n| *n != leaving) {
                changes_between_leaders += usize::from(sim.nodes[&n].cluster.leader.is_none());
                // A leader that is not ready takes only the second kind.
                changes.push((n, sim.propose_newer(n), Outcome::Absent));
                changes.push((n, sim.create(n), Outcome::Created));
            }
            sim.run_for(millis(1));
            assert!(sim.now.since(begin) < millis(4_000), "seed {seed}: {}", sim.describe());
        }
        sim.kill(leaving);
        sim.run_for(millis(1_000));
        for (n, ticket, outcome) in changes {
            assert_eq!(sim.outcome_of(n, ticket), Some(outcome), "seed {seed}");
        }
    }
    assert!(changes_between_leaders > 0);
}

#[test]
fn a_stalled_node_asks_for_its_eviction_unless_it_may_have_the_only_copy() {
    type Event = fn(&mut Sim);
    let add_node: Event = |sim| {
        let new = sim.start();
        join(sim, new, 1, false);
    };
    let events: [(&str, Event, bool); 5] = [
        ("nothing", |_| {}, true),
        ("its own stop", |sim| sim.with(0, Cluster::begin_handover), true),
        ("a new node", add_node, true),
        ("another node's stop", |sim| sim.with(1, Cluster::begin_handover), false),
        ("another node's crash", |sim| sim.kill(1), false),
    ];
    for (name, event, is_dispensable) in events {
        let mut sim = Sim::of(0, 5);
        sim.converge_within(millis(4_000));
        // A node hands nothing over unless the log may have histories.
        sim.create_with_history(0);
        sim.run_for(millis(500));
        let epoch = sim.nodes[&0].cluster.members().epoch();
        for n in 0..5 {
            sim.with(n, |cluster, _| cluster.replicated(epoch));
        }
        event(&mut sim);
        sim.run_for(millis(8_000));

        let cluster = &mut sim.nodes.get_mut(&0).unwrap().cluster;
        assert_eq!(cluster.members().epoch() > epoch, name != "nothing", "{name}");
        cluster.set_has_stalled_shard(true);
        assert_eq!(!cluster.is_healthy(), is_dispensable, "after {name}");
    }
}

/// Returns a cluster that has evicted a follower for a stalled shard, its leader, and that follower.
fn evict_stalled_follower(seed: u64, count: usize) -> (Sim, usize, usize) {
    let mut sim = Sim::of(seed, count as u64);
    sim.converge_within(millis(4_000));
    let leader = sim.leader().unwrap();
    let stalled = (leader + 1 + seed as usize % (count - 1)) % count;
    sim.stall_shard(stalled);
    sim.run_for(millis(4_000));
    assert_eq!(sim.nodes[&leader].cluster.members().live_count(), count - 1, "{}", sim.describe());
    (sim, leader, stalled)
}

/// Lets eight seconds pass, and returns whether the node has led in that time.
fn leads_soon(sim: &mut Sim, n: usize) -> bool {
    let mut has_led = false;
    for _ in 0..800 {
        sim.run_for(millis(10));
        has_led |= sim.leader() == Some(n);
    }
    has_led
}

#[test]
fn a_node_that_was_evicted_for_a_stalled_shard_is_not_chosen_as_the_successor() {
    for seed in 0..4 {
        let (mut sim, leader, stalled) = evict_stalled_follower(seed, 3);
        sim.with(leader, |cluster, now| cluster.drain(now));
        assert!(!leads_soon(&mut sim, stalled), "seed {seed}");
        assert_eq!(sim.leader(), Some(3 - leader - stalled), "seed {seed}");
    }
}

#[test]
fn an_elected_node_with_a_stalled_shard_confirms_changes_and_steps_down_if_it_can() {
    for count in [3, 5] {
        let elected = (0..100).find_map(|seed| {
            let (mut sim, leader, stalled) = evict_stalled_follower(seed, count);
            sim.kill(leader);
            leads_soon(&mut sim, stalled).then_some((sim, stalled))
        });
        let (mut sim, stalled) = elected.expect("the stalled node wins an election");
        // Of three nodes, only one is healthy now, which is no majority.
        assert_eq!(sim.leader() == Some(stalled), count == 3, "{}", sim.describe());
        let healthy = *sim.nodes.keys().find(|n| **n != stalled).unwrap();
        let ticket = sim.create(healthy);
        sim.run_for(millis(500));
        assert_eq!(sim.outcome_of(healthy, ticket), Some(Outcome::Created), "{}", sim.describe());
    }
}

/// Stops all running nodes, up to `spread` milliseconds apart. Returns the time until the last one has left.
pub(super) fn stop_all(sim: &mut Sim, spread: u64) -> Duration {
    let begin = sim.now;
    for n in sim.nodes.keys().copied().collect::<Vec<_>>() {
        sim.with(n, |cluster, now| cluster.drain(now));
        let wait = sim.random.below(spread + 1);
        sim.run_for(millis(wait));
    }
    while !sim.nodes.is_empty() {
        sim.run_for(millis(10));
        let left: Vec<usize> = sim.nodes.iter().filter(|(_, peer)| peer.left).map(|(n, _)| *n).collect();
        for n in left {
            sim.kill(n);
        }
        assert!(sim.now.since(begin) < millis(9_000), "{}", sim.describe());
    }
    sim.now.since(begin)
}

#[test]
fn nodes_that_stop_together_do_not_block_each_other() {
    for seed in 0..seeds(30) {
        let (count, spread) = (2 + seed % 4, [0, 3, 400][seed as usize % 3]);
        let mut sim = Sim::of(seed, count);
        sim.converge_within(millis(4_000));
        let took = stop_all(&mut sim, spread);
        assert!(took < millis(4_000 + spread * count), "seed {seed}: {took:?}");
    }
}

#[test]
fn a_stopping_node_does_not_wait_for_dead_nodes() {
    for seed in 0..seeds(20) {
        let mut sim = Sim::of(seed, 3);
        sim.converge_within(millis(4_000));
        let dead = 1 + seed as usize % 2;
        for n in 0..dead {
            sim.kill(n);
        }
        if seed % 4 < 2 {
            sim.run_for(millis(5_000));
        }
        let took = stop_all(&mut sim, 0);
        assert!(took < millis(4_000), "seed {seed}: {took:?}");
    }
}

#[test]
fn a_restarted_node_takes_the_place_of_the_one_at_its_address() {
    for seed in 0..seeds(20) {
        let mut sim = Sim::of(seed, 3);
        sim.converge_within(millis(4_000));
        for n in 0..3 {
            sim.kill(n);
            sim.add(n, None);
            join(&mut sim, n, (n + 1) % 3, false);
            run_workload_except(&mut sim, millis(100), n);
            sim.converge_within(millis(12_000));
            sim.run_for(millis(1_500));
        }
        assert!(sim.nodes.values().all(|peer| peer.cluster.members().iter().count() == 3), "{}", sim.describe());
        sim.check_nothing_lost();
    }
}

#[test]
fn removing_a_dead_node_is_confirmed() {
    let mut sim = Sim::of(9, 3);
    sim.converge_within(millis(4_000));
    let dead = sim.leader().unwrap();
    let node = sim.nodes[&dead].cluster.node();
    sim.kill(dead);
    sim.converge_within(millis(7_000));
    let n = (dead + 1) % 3;
    sim.with(n, |cluster, now| cluster.remove(now, Ticket(1), node));
    sim.with(n, |cluster, now| cluster.remove(now, Ticket(2), NodeId(99)));
    sim.run_for(millis(2_000));
    assert_eq!(sim.nodes[&n].responses[&1], Ok(Done::Removed));
    assert_eq!(sim.nodes[&n].responses[&2], Err(Refused::NoSuchNode));
    assert_eq!(sim.nodes[&n].cluster.members().iter().count(), 2);
}

#[test]
fn a_node_may_be_killed_as_soon_as_its_removal_is_confirmed() {
    for seed in 0..8 {
        let mut sim = Sim::of(seed, 2);
        sim.converge_within(millis(4_000));
        // The leader or the follower is removed, at the request of either.
        let (removed, asked) = (seed as usize % 2, seed as usize / 2 % 2);
        let node = sim.nodes[&removed].cluster.node();
        sim.with(asked, |cluster, now| cluster.remove(now, Ticket(1), node));
        while !sim.nodes[&asked].responses.contains_key(&1) {
            sim.run_for(Duration::from_micros(200));
        }
        assert_eq!(sim.nodes[&asked].responses[&1], Ok(Done::Removed), "seed {seed}");
        sim.kill(removed);
        sim.run_for(millis(8_000));
        assert!(sim.has_lease(1 - removed), "seed {seed}: {}", sim.describe());
    }
}

#[test]
fn one_of_two_mutually_unreachable_nodes_is_evicted() {
    for seed in 0..seeds(10) {
        let mut sim = Sim::of(seed, 3);
        sim.converge_within(millis(4_000));
        let leader = sim.leader().unwrap();
        let (a, b) = ((leader + 1) % 3, (leader + 2) % 3);
        sim.cut(a, b);
        sim.run_for(millis(9_000));
        assert_eq!(sim.nodes[&leader].cluster.members().live_count(), 2, "{}", sim.describe());
        let epoch = sim.nodes[&leader].cluster.members().epoch();
        run_workload(&mut sim, millis(10_000));
        assert_eq!(sim.nodes[&leader].cluster.members().epoch(), epoch, "it stays evicted until it reaches all nodes");
        sim.heal();
        sim.converge_within(millis(4_000));
    }
}

#[test]
fn an_evicted_session_lingers_until_its_node_returns_or_must_have_noticed() {
    let mut sim = Sim::of(6, 3);
    sim.converge_within(millis(4_000));
    let leader = sim.leader().unwrap();
    let (a, b) = ((leader + 1) % 3, (leader + 2) % 3);
    sim.isolate(a);
    sim.run_for(millis(2_500));
    let lingering = |sim: &Sim| sim.nodes[&leader].cluster.members().lingering().count();
    assert_eq!(lingering(&sim), 1);
    sim.heal();
    sim.converge_within(millis(4_000));
    sim.run_for(millis(200));
    assert_eq!(lingering(&sim), 0, "the node has a new session");
    sim.kill(b);
    sim.run_for(millis(2_500));
    assert_eq!(lingering(&sim), 1);
    sim.run_for(millis(4_000));
    assert_eq!(lingering(&sim), 1);
    sim.run_for(millis(4_000));
    assert_eq!(lingering(&sim), 0, "the node must have noticed its eviction");
}

#[test]
fn an_isolated_leaving_node_ends_its_session_once() {
    let mut sim = Sim::of(6, 3);
    sim.converge_within(millis(4_000));
    let n = (sim.leader().unwrap() + 1) % 3;
    sim.isolate(n);
    sim.run_for(millis(500));
    sim.with(n, |cluster, now| cluster.drain(now));
    let (ended_sessions, begin) = (sim.nodes[&n].ended_sessions, sim.local_time(n));
    let mut now = begin;
    for _ in 0..1_000 {
        now = now.max(sim.nodes[&n].cluster.deadline().unwrap());
        sim.with(n, |cluster, _| cluster.timeout(now));
    }
    assert_eq!(sim.nodes[&n].ended_sessions, ended_sessions + 1);
    assert!(now.since(begin) > millis(12_000), "its deadlines do not advance");
}

#[test]
fn an_evicted_node_that_becomes_leader_closes_its_old_session() {
    let mut led = 0;
    for seed in 0..seeds(30) {
        let mut sim = Sim::of(seed, 3);
        sim.converge_within(millis(4_000));
        let leader = sim.leader().unwrap();
        let out = (leader + 1) % 3;
        let session = sim.nodes[&out].cluster.session();
        let lingers = |sim: &Sim| sim.nodes[&out].cluster.members().lingering().any(|ended| ended == session);
        sim.isolate(out);
        sim.run_for(millis(2_500));
        sim.heal();
        for _ in 0..5_000 {
            if !lingers(&sim) {
                sim.run_for(millis(1));
            }
        }
        // The node knows that it was evicted, but no other node has learned that it knows.
        sim.kill(leader);
        sim.converge_within(millis(8_000));
        sim.run_for(millis(300));
        assert!(!lingers(&sim), "seed {seed}: {}", sim.describe());
        led += u32::from(sim.leader() == Some(out));
    }
    assert!(led > 0);
}

#[test]
fn a_recovery_ends_a_session_that_was_kept_without_a_leader() {
    let mut sim = Sim::of(7, 3);
    sim.converge_within(millis(4_000));
    let n = (sim.leader().unwrap() + 1) % 3;
    sim.isolate(n);
    sim.run_for(millis(12_000));
    assert_eq!(sim.nodes[&n].ended_sessions, 0);
    sim.kill((n + 1) % 3);
    sim.kill((n + 2) % 3);
    sim.with(n, |cluster, now| cluster.recover(now, Ticket(1)));
    sim.run_for(millis(5_000));
    assert_eq!(sim.nodes[&n].ended_sessions, 1, "its histories may be outdated");
    assert!(sim.has_lease(n), "{}", sim.describe());
}

#[test]
fn an_isolated_node_keeps_its_session_for_a_limited_time() {
    let mut sim = Sim::of(7, 3);
    sim.converge_within(millis(4_000));
    let n = (sim.leader().unwrap() + 1) % 3;
    let session = sim.nodes[&n].cluster.session();
    sim.isolate(n);
    sim.run_for(millis(1_600));
    assert!(!sim.has_lease(n));
    let refused = sim.create(n);
    assert_eq!(sim.outcome_of(n, refused), Some(Outcome::NoLeader));
    sim.run_for(millis(295_000));
    assert_eq!(sim.nodes[&n].ended_sessions, 0, "the session may still be renewed");
    sim.run_for(millis(20_000));
    assert_eq!(sim.nodes[&n].ended_sessions, 1);
    assert_ne!(sim.nodes[&n].cluster.session(), session);
    sim.heal();
    sim.converge_within(millis(4_000));
}

#[test]
#[ignore = "long: scripts/test-long"]
fn invariants_hold_while_nodes_join_and_leave() {
    for seed in 0..seeds(15) {
        let mut sim = Sim::new(seed);
        sim.config.seeds = (0..3).map(Sim::address).collect();
        sim.config.snapshot_length = 20;
        sim.drift = true;
        for _ in 0..3 {
            sim.start();
        }
        sim.converge_within(millis(20_000));
        sim.run_for(millis(1_500));
        for _ in 0..8 {
            let n = sim.random.below(6) as usize;
            let there = sim.nodes.contains_key(&n);
            match sim.random.below(5) {
                0 | 1 if !there => sim.add(n, None),
                2 if there && sim.nodes.len() > 3 => sim.kill(n),
                3 if there && sim.nodes.len() > 3 => sim.with(n, |cluster, now| cluster.drain(now)),
                4 if there => sim.pause(n, millis(2_500)),
                _ => {}
            }
            let span = sim.random.below(3_000);
            run_workload(&mut sim, millis(span));
            let left: Vec<usize> = sim.nodes.iter().filter(|(_, peer)| peer.left).map(|(n, _)| *n).collect();
            for n in left {
                sim.kill(n);
            }
            // One fault at a time, so that a majority is always there.
            let begin = sim.now;
            while !sim.is_converged() {
                sim.run_for(millis(50));
                assert!(sim.now.since(begin) < millis(40_000), "seed {seed}: {}", sim.describe());
                let left: Vec<usize> = sim.nodes.iter().filter(|(_, peer)| peer.left).map(|(n, _)| *n).collect();
                for n in left {
                    sim.kill(n);
                }
            }
            sim.run_for(millis(1_500));
        }
        sim.check_nothing_lost();
    }
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_minority_with_the_old_leader_has_no_leases_when_it_is_evicted() {
    for seed in 0..seeds(40) {
        let mut sim = Sim::new(seed);
        sim.drift = true;
        sim.start_preconfigured(5);
        sim.converge_within(millis(4_000));
        let pause = sim.random.below(600);
        sim.run_for(millis(pause));
        let leader = sim.leader().unwrap();
        let follower = (leader + 1 + sim.random.below(4) as usize) % 5;
        // A broken link is noticed immediately, unlike one that only stalls.
        sim.split(&[leader, follower]);
        run_workload(&mut sim, millis(6_000));
        assert!(!sim.has_lease(leader) && !sim.has_lease(follower));
        sim.heal();
        sim.converge_within(millis(15_000));
        sim.run_for(millis(6_000));
        sim.check_nothing_lost();
    }
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_new_leader_waits_for_leases_granted_before_a_transfer() {
    for seed in 0..seeds(30) {
        let mut sim = Sim::new(seed);
        sim.drift = true;
        sim.start_preconfigured(5);
        sim.converge_within(millis(4_000));
        let pause = sim.random.below(600);
        sim.run_for(millis(pause));
        let leader = sim.leader().unwrap();
        let cut_off = (leader + 1) % 5;
        sim.with(leader, |cluster, now| cluster.drain(now));
        let pause = sim.random.below(3);
        sim.run_for(millis(pause));
        // This node has a lease from the old leader, and the new leader never hears from it.
        sim.split(&[cut_off]);
        run_workload(&mut sim, millis(5_000));
        sim.heal();
        if sim.nodes[&leader].left {
            sim.kill(leader);
        }
        sim.run_for(millis(10_000));
        sim.check_nothing_lost();
    }
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_long_snapshot_arrives_although_leaders_change_and_chunks_are_lost() {
    for seed in 0..seeds(1) {
        let mut sim = Sim::new(seed);
        sim.config.snapshot_length = 2_000;
        sim.start_preconfigured(4);
        sim.converge_within(millis(4_000));
        let away = (sim.leader().unwrap() + 1) % 4;
        sim.kill(away);
        for _ in 0..10 {
            let leader = sim.leader().unwrap();
            sim.create_many(leader, 1_000);
            sim.run_for(millis(100));
        }
        sim.run_for(millis(1_000));
        assert!(sim.created.len() > 9_000, "{}", sim.created.len());
        sim.loss_percent = 20;
        sim.add(away, None);
        for _ in 0..6 {
            sim.run_for(millis(400));
            // Cut the leader off from all but the node that is catching up, so that it keeps sending the snapshot.
            let Some(leader) = sim.leader() else { continue };
            for n in (0..4).filter(|n| ![leader, away].contains(n)) {
                sim.cut(leader, n);
            }
            sim.run_for(millis(1_600));
            sim.heal();
        }
        sim.loss_percent = 0;
        sim.converge_within(millis(30_000));
        sim.run_for(millis(1_500));
        sim.check_nothing_lost();
    }
}
