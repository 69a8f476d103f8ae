//! A queue whose tasks have groups and are cancelled at random, under the faults of [`random`].

use std::collections::{BTreeMap, BTreeSet};

use super::checker::{frame, ids};
use super::shard::Load;
use super::{Rng, is_long, random, seeds};
use crate::machine::tests::{in_groups, nack_with_error};
use crate::protocol::*;

pub(super) const GROUPED: ChannelKey = ChannelKey(0);
pub(super) const SEEDS: u64 = 6;
const GROUPS: u64 = 4;
/// Producers pause while this many tasks are open, so that a run can end.
const BACKLOG_MAX: usize = 40;

fn group(id: u64) -> String {
    format!("group-{}", id % GROUPS)
}

/// Checks what the clients see. The queue has no dead letters, so only an ack or a cancel frees a place in a group.
#[derive(Default)]
pub(super) struct GroupChecker {
    limit: u32,
    /// The id of each task that a receipt or a lease has shown, unless an ack or a cancel was sent for it.
    open: BTreeMap<Cursor, u64>,
    closed: BTreeSet<Cursor>,
    /// When an ack or a cancel was confirmed.
    deleted_at: BTreeMap<Cursor, u64>,
    is_empty: bool,
}

impl GroupChecker {
    pub(super) fn append(&self, ids: &[u64]) -> Option<Operation> {
        let kind = Kind::Queue(QueueSettings { group_limit: self.limit, ..QueueSettings::new(600, None, 0) });
        let messages = ids.iter().map(|id| Message { size: 1, frame: Blob(frame(*id)) }).collect();
        let settings = Settings { size: 1 << 30, bytes: 1 << 40, kind };
        let append = Append::new(settings, 1, 0, messages);
        let runs = ids.iter().map(|id| GroupRun { group: Some(group(*id)), count: 1 }).collect();
        (self.open.len() < BACKLOG_MAX).then_some(in_groups(append, runs))
    }

    fn add(&mut self, task: Cursor, id: u64) {
        if !self.closed.contains(&task) {
            self.open.insert(task, id);
        }
    }

    fn close(&mut self, task: Cursor) {
        self.open.remove(&task);
        self.closed.insert(task);
    }

    /// Cancels the oldest open task, which is often leased, or any other.
    pub(super) fn cancel(&mut self, rng: &mut Rng) -> Option<Operation> {
        let index = if rng.chance(50) { 0 } else { rng.below(self.open.len() as u64) };
        let task = *self.open.keys().nth(index as usize)?;
        self.close(task);
        Some(Operation::Cancel(task))
    }

    /// Checks a lease, and returns what its worker does, unless that crashes.
    pub(super) fn on_task(&mut self, requested_at: u64, task: &Task, rng: &mut Rng) -> Option<Operation> {
        let (lease, id) = (task.lease, ids(&task.frame.0)[0]);
        assert_eq!(task.group, Some(group(id)));
        assert!(
            self.deleted_at.get(&lease.task).is_none_or(|at| *at >= requested_at),
            "{lease:?} follows an ack or a cancel"
        );
        // Only the first open tasks of a group can have leases. This limits the leases, and keeps their order.
        let earlier = self.open.range(..lease.task).filter(|(_, other)| group(**other) == group(id)).count();
        assert!(earlier < self.limit as usize, "{lease:?} overtakes {earlier} tasks of its group");
        self.add(lease.task, id);
        match rng.below(10) {
            0..=5 => {
                self.close(lease.task);
                Some(Operation::Ack(lease, None))
            }
            6 | 7 => Some(nack_with_error(lease, Some(rng.below(200)), false, id.to_string())),
            8 => Some(Operation::release(lease, 0)),
            _ => None,
        }
    }

    pub(super) fn on_written(&mut self, now: u64, operation: Operation, result: Result<Written, Refusal>) {
        match (operation, result) {
            (Operation::Append(append), Ok(Written::Appended(end))) => {
                for (message, offset) in append.messages.iter().rev().zip((1..=end.offset).rev()) {
                    self.add(Cursor { offset, ..end }, ids(&message.frame.0)[0]);
                }
            }
            // Permitted by docs/errors.md#error-codes: `no-task` for the cancel of a task that is gone.
            (Operation::Ack(Lease { task, .. }, None), Ok(_))
            | (Operation::Cancel(task), Ok(_) | Err(Refusal::NoTask)) => {
                self.deleted_at.entry(task).or_insert(now);
            }
            // Permitted by docs/errors.md#error-codes: `lease-lost` for a nack or a release after its lease has ended.
            (Operation::Append(_), Err(Refusal::StorageFull))
            | (Operation::Nack(_) | Operation::Release { .. }, Ok(_) | Err(Refusal::LeaseLost)) => {}
            (operation, result) => panic!("{operation:?} has the result {result:?}"),
        }
    }

    pub(super) fn on_described(&mut self, stats: QueueStats) {
        self.is_empty = QueueStats { activity: None, ..stats } == QueueStats::default();
    }
}

pub(super) fn run(seed: u64) {
    let mut world = random::world(seed);
    world.clients.groups.limit = if seed % 3 == 2 { 3 } else { 1 };
    world.clients.load = Load::Grouped { adds: true };
    world.start_together([3, 1, 3, 3][seed as usize % 4]);
    for _ in 0..10 {
        let duration = world.rng.below(2_500);
        world.run_for(duration);
        random::repair_some(&mut world);
        random::disturb(&mut world);
    }
    world.heal();
    world.wait_for_full_group();
    let deleted = world.clients.groups.deleted_at.len();
    world.run_until("tasks are finished", 60_000, |world| world.clients.groups.deleted_at.len() > deleted + 20);
    world.clients.load = Load::Idle;
    world.run_until("all writes are confirmed", 30_000, |world| {
        !world.nodes.values().filter_map(|node| node.process.as_ref()).any(|process| process.shard.has_unconfirmed())
    });
    world.clients.load = Load::Grouped { adds: false };
    world.run_until("the queue is empty", 60_000, |world| world.clients.groups.is_empty);
    assert_eq!(world.clients.groups.open, BTreeMap::new(), "tasks are lost");
    world.verify();
}

#[test]
#[ignore = "long: scripts/test-long"]
fn groups_keep_their_order_and_cancelled_tasks_stay_deleted() {
    let fails = |seed: &u64| std::panic::catch_unwind(|| run(*seed)).is_err();
    let failed: Vec<u64> = seeds(if is_long() { 4 * SEEDS } else { SEEDS }).filter(fails).take(3).collect();
    assert_eq!(failed, [0; 0], "failed seeds");
}
