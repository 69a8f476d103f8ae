//! Tests of the state machine, and what they share with those of the leader's service.

mod cases;
mod census;
mod costs;
mod earlier_logs;
mod fair_groups;
mod format_3;
mod format_4;
mod format_5;
mod format_6;
pub(crate) mod format_7;
pub(crate) mod format_8;
mod format_9;
mod frozen;
mod import;
mod model;
mod option_pairs;
mod publishers;
mod random;
mod records;
mod released_logs;
mod removed_rows;
mod replay;
mod replicas;
pub(crate) mod stored_schedules;
mod task_records;
mod tasks;

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::mutants::{self, Mutant};
use crate::protocol::*;

pub(crate) type Rows = BTreeMap<Vec<u8>, Vec<u8>>;

pub(crate) const HISTORY: Settings =
    Settings { size: u64::MAX, bytes: u64::MAX, kind: Kind::History { ttl_ms: 1 << 40 } };
pub(crate) const QUEUE: Settings =
    Settings { size: u64::MAX, bytes: u64::MAX, kind: Kind::Queue(QueueSettings::new(30_000, Some(5), 1_000)) };

/// A queue with leases of a second and two attempts. With a `keep_ms` of 0, it has no records.
pub(crate) fn keeping(keep_ms: u32) -> Settings {
    Settings { kind: Kind::Queue(QueueSettings { keep_ms, ..QueueSettings::new(1_000, Some(2), 0) }), ..QUEUE }
}

/// Returns an append of `count` messages of `size` bytes.
pub(crate) fn messages(settings: Settings, count: usize, size: u32) -> Append {
    let message = Message { size, frame: Blob(vec![b'x'; size as usize].into()) };
    Append::new(settings, 7, 9, vec![message; count].into())
}

pub(crate) fn in_groups(append: Append, groups: Vec<GroupRun>) -> Operation {
    Operation::Append(append.with(AppendOptions { groups, ..AppendOptions::NONE }))
}

pub(crate) fn with_strict_keys(append: Append, strict: StrictKeys) -> Operation {
    Operation::Append(append.with(AppendOptions { strict: Some(strict), ..AppendOptions::NONE }))
}

pub(crate) fn for_feeds(append: Append, feeds: Feeds) -> Operation {
    Operation::Append(append.with(AppendOptions { feeds: Some(feeds), ..AppendOptions::NONE }))
}

/// Returns an append of tasks that replace a waiting one with the same identity.
pub(crate) fn replace(append: Append, groups: Vec<GroupRun>, identity: u128, run: Option<ScheduledRun>) -> Operation {
    let terms = TaskTerms::Shared(Terms { wait: Wait::For(append.delay_ms), identity: Some(identity) });
    Operation::Append(append.with(AppendOptions { groups, terms, run: run.map(Box::new), ..AppendOptions::NONE }))
}

pub(crate) fn nack(lease: Lease, delay_ms: Option<u64>, is_dead: bool) -> Operation {
    Operation::Nack(Nack { wait: delay_ms.map(Wait::For), is_dead, ..Nack::new(lease) })
}

pub(crate) fn nack_with_error(lease: Lease, delay_ms: Option<u64>, is_dead: bool, error: String) -> Operation {
    Operation::Nack(Nack { wait: delay_ms.map(Wait::For), is_dead, error: Some(error), ..Nack::new(lease) })
}

pub(crate) fn unhex(text: &str) -> Vec<u8> {
    (0..text.len()).step_by(2).map(|at| u8::from_str_radix(&text[at..at + 2], 16).unwrap()).collect()
}

/// Returns the log id in a channel's cursors.
pub(crate) fn log_of(channel: ChannelKey, generation: u64) -> u64 {
    super::clock::Moment { generation, time: 0 }.cursor(channel, 0).log
}

pub(crate) fn wanted(start: Start) -> Wanted {
    Wanted { start, before: None, limit: u64::MAX, newest: false, follow: true }
}

pub(crate) fn fails_with(mutant: Mutant, test: impl FnOnce()) -> bool {
    mutants::set(Some(mutant));
    let result = catch_unwind(AssertUnwindSafe(test));
    mutants::set(None);
    result.is_err()
}
