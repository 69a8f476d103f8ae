//! Tests of the state machine, and what they share with those of the leader's service.

mod cases;
mod costs;
mod earlier_logs;
mod fair_groups;
mod format_3;
mod format_4;
mod format_5;
mod format_6;
pub(crate) mod format_7;
mod import;
mod model;
mod publishers;
mod random;
mod records;
mod removed_rows;
mod replay;
mod replicas;
pub(crate) mod stored_schedules;
mod task_records;
mod tasks;

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::mutants::{self, Mutant};
use crate::protocol::{Append, Blob, Kind, LeaseLimits, Message, QueueOptions, Settings, Start, Wanted};

pub(crate) type Rows = BTreeMap<Vec<u8>, Vec<u8>>;

pub(crate) const HISTORY: Settings =
    Settings { size: u64::MAX, bytes: u64::MAX, kind: Kind::History { ttl_ms: 1 << 40 } };
pub(crate) const QUEUE: Settings = Settings {
    size: u64::MAX,
    bytes: u64::MAX,
    kind: Kind::Queue { lease_ms: 30_000, attempts: Some(5), backoff_ms: 1_000 },
};

/// A queue with leases of a second and two attempts. With a `keep_ms` of 0, it has no records.
pub(crate) fn keeping(keep_ms: u32) -> Settings {
    let (options, limits) = (QueueOptions::default(), LeaseLimits::NONE);
    Settings {
        kind: Kind::QueueWithKeep { lease_ms: 1_000, attempts: Some(2), backoff_ms: 0, options, limits, keep_ms },
        ..QUEUE
    }
}

/// Returns an append of `count` messages of `size` bytes.
pub(crate) fn messages(settings: Settings, count: usize, size: u32) -> Append {
    let message = Message { size, frame: Blob(vec![b'x'; size as usize].into()) };
    Append {
        settings,
        publisher: 7,
        key: None,
        time: 9,
        delay_ms: 0,
        closes: false,
        messages: vec![message; count].into(),
    }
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
