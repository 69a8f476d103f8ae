//! Two replicas that must agree although they have cached, flushed and dropped different rows.

use super::Rows;
use super::cases::Store;
use crate::machine::sessions::Outcome;
use crate::machine::state::CacheSizes;
use crate::machine::{Command, Machine, expiry};
use crate::protocol::{ChannelKey, Operation};

pub(super) struct Replicas {
    /// A replica that keeps everything in memory, and never drops a row.
    pub(super) steady: Store,
    /// A replica that has small caches, and restarts.
    restless: Store,
}

fn drop_expired(rows: &mut Rows, time: u64) {
    rows.retain(|key, value| expiry(key, value).is_none_or(|expires| time < expires));
}

impl Replicas {
    pub(super) fn open(rows: &Rows) -> Self {
        let open = |machine: Machine| {
            let mut store = Store::new();
            store.map.rows = rows.clone();
            store.time = machine.time();
            store.machine = machine;
            store
        };
        let steady = open(Machine::open_with(rows, CacheSizes::FULL).unwrap());
        Replicas { steady, restless: open(Machine::open(rows).unwrap()) }
    }

    pub(super) fn time(&self) -> u64 {
        self.steady.time
    }

    pub(super) fn use_format_3(&mut self) {
        self.steady.apply(Some(Command::UseFormat(3)));
        self.restless.apply(Some(Command::UseFormat(3)));
    }

    pub(super) fn write(&mut self, channel: ChannelKey, operation: Operation) -> Outcome {
        let result = self.steady.write_to(channel, operation.clone());
        assert_eq!(self.restless.write_to(channel, operation), result);
        assert_eq!(self.restless.machine.totals(), self.steady.machine.totals());
        result
    }

    pub(super) fn wait(&mut self, millis: u64) {
        for store in [&mut self.steady, &mut self.restless] {
            store.time += millis;
            store.apply(None);
            store.settle();
        }
    }

    pub(super) fn restart_one(&mut self) {
        self.restless.reopen();
        drop_expired(&mut self.restless.map.rows, self.restless.machine.time());
    }

    /// Returns the rows that have not expired, which must be the same on both.
    pub(super) fn rows(&mut self) -> Rows {
        let [steady, restless] = [&mut self.steady, &mut self.restless].map(|store| {
            store.machine.flush(&mut store.map).unwrap();
            let mut rows = store.map.rows.clone();
            drop_expired(&mut rows, store.machine.time());
            rows
        });
        assert!(steady == restless, "the replicas have different rows");
        steady
    }
}
