//! Replicas replay a log from different checkpoints and in different releases, so the rules of a released format never change. A random
//! run in each format of the queues must leave the rows that its release has left.

use ring::digest::{Context, SHA256};

use super::cases::Store;
use super::fair_groups::LISTS;
use super::format_7::{grouped, new_tasks};
use super::format_8::with_priorities;
use super::{fails_with, messages, nack};
use crate::mutants::Mutant;
use crate::protocol::*;
use crate::simulation::Rng;

fn random_operation(store: &Store, rng: &mut Rng, settings: Settings, leases: &mut Vec<Lease>) -> Operation {
    let (time, has_format_8) = (store.wall_time(), store.machine.format() >= 8);
    let (group, list) = (*rng.pick(&["a", "a", "b"]), *rng.pick(&LISTS));
    let waits = [Wait::NONE, Wait::NONE, Wait::For(rng.below(400)), Wait::Until(time + rng.below(400))];
    let wait = *rng.pick(&waits);
    let lease = (!leases.is_empty() && rng.chance(45)).then(|| leases.remove(rng.below(leases.len() as u64) as usize));
    match (lease, rng.below(100)) {
        (Some(lease), ..40) => nack(lease, None, rng.chance(20)),
        (Some(lease), 40..50) => Operation::Release {
            lease,
            wait,
            time,
            pauses: if rng.chance(20) { Pauses::Queue } else { Pauses::Nothing },
        },
        (Some(lease), 50..55) => Operation::release(lease, rng.below(99)),
        (Some(lease), 55..60) if has_format_8 => Operation::Release { lease, wait, time, pauses: Pauses::Group },
        (Some(lease), _) => Operation::Ack(lease, None),
        (None, ..2) => samples::cancel_list(list, None),
        (None, 2..5) => samples::cancel_list(list, Some(group)),
        (None, 5) => Operation::retry(None),
        (None, 6..8) => samples::retry_group(group),
        (None, 8) => Operation::Pause { settings, group: None, duration_ms: Some(rng.below(99)), time },
        (None, 9..13) if has_format_8 => samples::cancel_group(group),
        (None, 13..17) if has_format_8 => {
            Operation::Pause { settings, group: Some(group.to_owned()), duration_ms: Some(rng.below(300)), time }
        }
        (None, 17) if has_format_8 => Operation::Resume(Some(group.to_owned())),
        _ => {
            let group = rng.chance(80).then_some(group);
            let terms = Terms { wait, identity: group.and(*rng.pick(&[None, Some(1), Some(1), Some(2)])) };
            let append = Append { key: rng.chance(30).then(|| rng.below(99).into()), time, ..messages(settings, 1, 3) };
            let priority = if has_format_8 { *rng.pick(&[0, 0, 0, -1, 1]) } else { 0 };
            with_priorities(new_tasks(append, &[(group, terms)], rng.chance(30).then_some("a")), &[priority])
        }
    }
}

fn digest_of_runs(new_store: fn() -> Store) -> String {
    let mut digest = Context::new(&SHA256);
    for seed in 0..12 {
        let (mut store, mut rng, mut leases) = (new_store(), Rng::new(seed), Vec::new());
        let settings = grouped(seed % 2 == 0, [1, 2, 99][seed as usize % 3], if seed < 6 { 0 } else { 9 });
        for step in 1..=300 {
            let operation = random_operation(&store, &mut rng, settings, &mut leases);
            digest.update(&encode(&store.write(operation)));
            digest.update(&store.last_entry);
            if rng.chance(40) {
                leases.extend(store.lease(2).iter().map(|task| task.lease));
            }
            store.pass(rng.below(40));
            if step % 20 == 0 {
                store.reopen();
                digest.update(&encode(&store.map.rows));
            }
        }
    }
    digest.finish().as_ref().iter().take(16).map(|byte| format!("{byte:02x}")).collect()
}

/// Release 0.12.0 has these digests.
#[test]
fn released_formats_keep_their_rules() {
    let digests = [Store::in_format_7, Store::in_format_8].map(digest_of_runs);
    assert_eq!(digests, ["9a523ed9bfc47e43a48629cae6eb4591", "07a25ffcf889b985bb1f0bc2c8087f4e"]);
}

#[test]
#[ignore = "needs the copy with mutants: scripts/test-long mutants"]
fn each_mutant_of_a_released_rule_fails() {
    use Mutant::*;
    let mutants = [
        RetriesSupersededTasks,
        RetriesCancelledTasks,
        KeepsOlderRetries,
        SuccessorForgetsAttempts,
        SuccessorSkipsBackoff,
        SupersededTasksNeverDie,
    ];
    let survives = |mutant: &Mutant| !fails_with(*mutant, released_formats_keep_their_rules);
    assert_eq!(Vec::from_iter(mutants.into_iter().filter(survives)), [], "survivors");
}
