//! Replicas replay a log from different checkpoints, and with different versions. A released format must therefore keep its rows.

use super::cases::Store;
use super::{fails_with, in_groups, keeping, messages, nack, replace};
use crate::machine::Command;
use crate::mutants::Mutant;
use crate::protocol::*;
use crate::simulation::Rng;

fn add(rng: &mut Rng, format: u32) -> Operation {
    // Some appends take several steps to list or to cancel.
    let count = if rng.chance(1) { 1_100 } else { 1 + rng.below(3) as usize };
    let kind = Kind::Queue(QueueSettings::new(1_000, Some(2), 100));
    let settings = if format < 5 { Settings { kind, ..keeping(0) } } else { keeping(500) };
    let append = Append { delay_ms: *rng.pick(&[0, 0, 300, 5_000]), ..messages(settings, count, 1) };
    let group = rng.pick(&[None, Some("a"), Some("b")]).map(str::to_owned);
    let identity = (group.is_some() && format >= 4 && rng.chance(50)).then(|| rng.below(2).into());
    let groups = vec![GroupRun { group, count: count as u32 }];
    match identity {
        _ if format == 6 && rng.chance(30) => {
            let terms = (0..count).map(|_| Terms { wait: Wait::For(rng.below(2) * 700), identity }).collect();
            Operation::Append(append.with(AppendOptions {
                groups,
                terms: TaskTerms::Each(terms),
                ..AppendOptions::NONE
            }))
        }
        Some(identity) => replace(append, groups, identity, None),
        None => in_groups(append, groups),
    }
}

/// Returns a digest of the results and the rows of random operations on a queue.
fn digest(format: u32, command: Command) -> u32 {
    let (mut store, mut rng, mut digest) = (Store::new(), Rng::new(format.into()), crc32fast::Hasher::new());
    store.apply(Some(Command::SetLeaseKey(LeaseKey([7; 32]))));
    store.apply(Some(command));
    let mut leases = Vec::new();
    for step in 1..=600 {
        store.time += rng.below(150);
        leases.extend(store.lease(rng.below(2) as u32).iter().map(|task| task.lease));
        let list =
            *rng.pick(&[TaskList::Ready, TaskList::Delayed, TaskList::Leased, TaskList::Blocked, TaskList::Dead]);
        let (delay_ms, group) = (rng.below(3) * 200, (*rng.pick(&["a", "b", "absent"])).to_owned());
        let operation = match (rng.below(14), leases.pop()) {
            (0, Some(lease)) => Operation::Ack(lease, None),
            (1 | 2, Some(lease)) => nack(lease, rng.chance(50).then_some(delay_ms), false),
            (3, Some(lease)) => Operation::release(lease, delay_ms),
            (4, Some(lease)) if format >= 4 => Operation::Run(Cursor { offset: lease.task.offset + 1, ..lease.task }),
            (5 | 6, _) => samples::cancel_list(list, Some(&group)),
            (7, _) => samples::cancel_list(list, None),
            (8, _) => samples::retry_group(&group),
            (9, _) if format >= 5 && rng.chance(20) => samples::pause(keeping(500)),
            (9, _) if format >= 4 => Operation::Resume(None),
            _ => add(&mut rng, format),
        };
        digest.update(&encode(&store.write(operation)));
        if step % 50 == 0 {
            store.reopen();
            // A row ends with its own checksum, which would cancel out its bytes in this one.
            store.map.rows.iter().for_each(|(key, value)| digest.update(&[key, &value[..value.len() - 4]].concat()));
        }
    }
    digest.finalize()
}

/// The digests are from the last commit without format 7.
#[test]
fn the_earlier_formats_have_the_same_results_and_rows() {
    let formats = [
        (3, Command::UseFormat(3)),
        (4, Command::UseFormat(4)),
        (5, Command::UseFormat(5)),
        (6, Command::UseFormat(6)),
    ];
    assert_eq!(
        formats.map(|(format, command)| digest(format, command)),
        [2_134_249_793, 4_255_072_168, 3_167_606_141, 322_906_969]
    );
}

#[test]
#[ignore = "needs the copy with mutants: scripts/test-long mutants"]
fn a_mutant_that_changes_an_earlier_format_fails() {
    assert!(fails_with(Mutant::ScansForAbsentGroups, the_earlier_formats_have_the_same_results_and_rows));
}
