//! The published rows that are still in the table. They outlast a lease and a connection, so that neither an outage of the database nor
//! a lock repeats one, however long it is.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use crate::interface::{Stream, TICK, Time};
use crate::notes::Notes;
use crate::row::{LOCKED, Row};
use crate::statement::{Failure, Reply, Statement, halve};

/// Once it remembers this many rows that it cannot delete, the forwarder reads no more.
const KEPT_MAX: usize = 10_000;

/// Whose rows a statement deletes: those of a stream's last round, or with `None` those that could not be deleted before.
pub(crate) type Source = Option<Stream>;

#[derive(Default, Debug)]
pub(crate) struct Deletions {
    /// Rows stay here until their statement has a result.
    queue: VecDeque<(Source, Arc<[Row]>)>,
    /// The rows that are locked, or whose deletion fails.
    kept: Vec<Row>,
    /// Their channels. No row of those is read.
    blocked: BTreeSet<String>,
    retry: Time,
}

impl Deletions {
    pub(crate) fn add(&mut self, source: Source, rows: Vec<Row>) {
        if !rows.is_empty() {
            self.queue.push_back((source, rows.into()));
        }
    }

    pub(crate) fn blocked(&self) -> &BTreeSet<String> {
        &self.blocked
    }

    pub(crate) fn is_full(&self) -> bool {
        self.kept.len() >= KEPT_MAX
            || self.queue.iter().any(|(source, rows)| source.is_none() && rows.len() >= KEPT_MAX)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.queue.is_empty() && self.kept.is_empty()
    }

    pub(crate) fn has(&self, source: Source) -> bool {
        self.queue.iter().any(|(other, _)| *other == source)
    }

    pub(crate) fn next(&mut self, now: Time, source: Source) -> Option<Statement> {
        if source.is_none() && now >= self.retry && !self.has(None) {
            let kept = std::mem::take(&mut self.kept);
            self.add(None, kept);
        }
        self.queue.iter().find(|(other, _)| *other == source).map(|(_, rows)| Statement::Delete(rows.clone()))
    }

    /// Handles the result of the last statement for `source`, unless that is an outage.
    pub(crate) fn on_result(&mut self, now: Time, source: Source, result: Result<Reply, Failure>, notes: &mut Notes) {
        let index = self.queue.iter().position(|(other, _)| *other == source);
        let Some((_, rows)) = index.and_then(|index| self.queue.remove(index)) else { return };
        let (kept, why): (Vec<&Row>, String) = match result {
            Ok(Reply::Locked(keys)) => (rows.iter().filter(|row| keys.contains(&row.key)).collect(), LOCKED.to_owned()),
            Ok(other) => return debug_assert!(false, "{other:?} is no result of a deletion"),
            Err(failure) => match halve(&rows, |row| &row.channel) {
                Some(halves) => return self.queue.extend(halves.map(|rows| (source, rows))),
                None => (rows.iter().collect(), failure.into()),
            },
        };
        for row in kept {
            notes.waiting.add(row, &why);
            self.blocked.insert(row.channel.clone());
            self.kept.push(row.clone());
        }
        if source.is_none() && !self.has(None) {
            self.blocked = self.kept.iter().map(|row| row.channel.clone()).collect();
            self.retry = now + TICK;
        }
    }
}
