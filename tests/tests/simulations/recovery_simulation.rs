//! Simulates a fault under a load that continues, on a node, a cluster and relays. Every consumer must recover.
//!
//! `WRS_SIM_SEEDS=from..to` runs other seeds, and `WRS_SIM_SEED=n` runs one.

// Tests report failures by panicking.
#![allow(clippy::panic, clippy::print_stdout)]

use wrs_tests::mutation::{self, Mutation};
use wrs_tests::sim::SECOND;
use wrs_tests::sim::cluster::replay;
use wrs_tests::sim::recovery::{self, Consumer, Deployment, Fault, Plan, SITUATIONS};

#[test]
#[ignore = "long: scripts/test-long"]
fn every_consumer_recovers_while_the_load_continues() {
    let seeds = replay::seeds(0..20, 0..2_000);
    let runs = replay::run_in_parallel(&seeds, recovery::run);
    if runs.len() > 1 {
        assert_eq!(recovery::run(seeds.start).as_ref(), Ok(&runs[0]), "the first seed does not replay");
    }
    let gaps: u64 = runs.iter().map(|run| run.gaps).sum();
    println!("{} seeds: {gaps} gaps. The slowest: {:?}", runs.len(), runs.iter().max_by_key(|run| run.recovery));
    assert!(gaps > 0 || runs.len() < 20, "no fault has caused a gap");
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_push_queue_meets_its_targets_in_each_situation() {
    let seeds = replay::seeds(0..SITUATIONS as u64, 0..6 * SITUATIONS as u64);
    println!("{}", replay::run_in_parallel(&seeds, recovery::run_situation).join("\n"));
}

#[test]
fn the_seeds_cover_every_consumer_on_every_deployment() {
    let plans: Vec<_> = (0..3_000).map(Plan::of).collect();
    for deployment in [Deployment::Node, Deployment::Cluster, Deployment::Relays] {
        for consumer in Consumer::ALL {
            let is_covered =
                plans.iter().any(|plan| plan.deployment == deployment && plan.consumers.contains(&consumer));
            assert!(is_covered, "{consumer:?} on {deployment:?}");
        }
    }
}

/// Each store, and the prefix of its channels.
const STORES: [(&str, Deployment, &str); 3] = [
    ("memory", Deployment::Cluster, "room:1"),
    ("disk", Deployment::Cluster, "stream:ada:1"),
    ("Redis", Deployment::Relays, "stream:ada:1"),
];

#[test]
fn a_connection_replays_fifty_channels_in_a_few_round_trips() {
    for (store, deployment, prefix) in STORES {
        let costs = recovery::replay_costs(deployment, prefix, 50, &[200; 50]).expect(store);
        println!("{store}: {costs:?}");
        assert!(costs.iter().all(|cost| cost.round_trips <= 15), "{store}: {costs:?}");
    }
}

#[test]
fn a_replay_reads_each_message_once_even_if_later_ones_are_larger() {
    const CHANNELS: usize = 6;
    for (store, deployment, prefix) in STORES {
        // The first page has 16 messages. The first large one exceeds the next page, or fits into it alone.
        for large in [30_000, 15_000] {
            let sizes = [vec![20; 16], vec![large; 4]].concat();
            let costs = recovery::replay_costs(deployment, prefix, CHANNELS, &sizes).expect(store);
            // One of three nodes has the messages itself, whereas every relay reads them.
            let copies = if deployment == Deployment::Cluster { costs.len() - 1 } else { costs.len() };
            let needed = copies * CHANNELS * sizes.iter().sum::<usize>();
            let percent = 100 * costs.iter().map(|cost| cost.bytes).sum::<usize>() / needed;
            println!("{store}: {percent} %");
            assert!((100..115).contains(&percent), "{store}: {percent} % with {large} bytes: {costs:?}");
        }
    }
}

/// Fails unless one of the first seeds that `matters` selects fails with the mutant, and passes without it.
fn assert_noticed(mutant: Mutation, matters: impl Fn(&Plan) -> bool) {
    let noticed = (0..10_000).filter(|seed| matters(&Plan::of(*seed))).take(20).find_map(|seed| {
        mutation::switch_on(Some(mutant));
        let result = recovery::run(seed);
        mutation::switch_on(None);
        Some((seed, result.err()?))
    });
    let Some((seed, why)) = noticed else { panic!("{mutant:?} survives") };
    println!("{mutant:?}: {why}");
    assert_eq!(recovery::run(seed).err(), None);
}

fn assert_noticed_in_a_situation(mutant: Mutation) {
    mutation::switch_on(Some(mutant));
    // The last situations have the fewest tasks.
    let noticed = (0..SITUATIONS as u64).rev().find_map(|seed| recovery::run_situation(seed).err());
    mutation::switch_on(None);
    println!("{mutant:?}: {}", noticed.unwrap_or_else(|| panic!("{mutant:?} survives")));
}

#[test]
#[ignore = "needs the copy with mutants: scripts/test-long mutants"]
fn the_property_notices_each_mutant() {
    for (mutant, _) in mutation::OF_RECOVERY {
        if matches!(
            mutant,
            Mutation::KeepsConcurrencyWhenRefused | Mutation::IgnoresLastAttempts | Mutation::ProbesWithEveryRetry
        ) {
            assert_noticed_in_a_situation(*mutant);
            continue;
        }
        assert_noticed(*mutant, |plan| {
            let has = |consumer| plan.deployment == Deployment::Node && plan.consumers.contains(&consumer);
            match mutant {
                Mutation::ResumesAtOldestMessage => has(Consumer::BatchWebhook) && plan.fault == Fault::Burst,
                Mutation::CatchesUpInFixedPages => plan.has_small_pages,
                Mutation::WaitsOutFailingTasks => has(Consumer::PushQueue) && plan.fault == Fault::FailingTasks,
                Mutation::JoinsDistantOutages => has(Consumer::PushQueue) && plan.fault == Fault::TwoOutages,
                Mutation::KeepsFailuresWhileIdle => has(Consumer::RawWebhook) && plan.fault == Fault::TwoOutages,
                _ => has(Consumer::PushQueue) && matches!(plan.fault, Fault::Outage(_, span) if span >= 10 * SECOND),
            }
        });
    }
}

/// The stores that a node's seeds do not have: memory and disk on another node, and Redis.
const DISTANT_STORES: [(Deployment, bool); 3] =
    [(Deployment::Relays, false), (Deployment::Cluster, false), (Deployment::Cluster, true)];

#[test]
#[ignore = "needs the copy with mutants: scripts/test-long mutants"]
fn the_mutant_of_gaps_fails_on_every_store() {
    for store in DISTANT_STORES {
        assert_noticed(Mutation::ResumesAtOldestMessage, |plan| {
            (plan.deployment, plan.is_durable()) == store
                && plan.consumers.contains(&Consumer::BatchWebhook)
                && plan.fault == Fault::Burst
        });
    }
}

/// The seeds with small pages cover the disk.
#[test]
#[ignore = "needs the copy with mutants: scripts/test-long mutants"]
fn the_mutant_of_pages_fails_with_real_sizes_in_memory_and_on_redis() {
    for store in DISTANT_STORES.into_iter().filter(|(_, is_durable)| !is_durable) {
        assert_noticed(Mutation::CatchesUpInFixedPages, |plan| {
            (plan.deployment, plan.is_durable()) == store
                && plan.padding > 1_000
                && matches!(plan.fault, Fault::Outage(..))
        });
    }
}
