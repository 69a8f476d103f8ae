//! The occupancy that a feed tracks. A *row* is an occupied *source* (a channel that the feed follows), or one user in it.
//!
//! A row exists while it has a *holder*: a subscription in a shard's own set, or a reporting shard in the cluster-wide set.

use std::collections::BTreeMap;
use std::ops::Bound::{self, Excluded, Included, Unbounded};

use crate::base::id::{NodeSession, ShardId};
use crate::base::name::ChannelName;
use crate::broker::bus::interface::ShardAddr;
use crate::broker::bus::retired::Retired;
use crate::client_memory::Charge;
use crate::model::occupancy::{Occupant, Row};

/// A shard, with the key of one of its subscriptions, or with the number of the reporting round in which it listed the row.
pub(super) type Holder = (ShardAddr, u64);

const FIRST: Holder = ((NodeSession(0), ShardId(0)), 0);
const LAST: Holder = ((NodeSession(u64::MAX), ShardId(u16::MAX)), u64::MAX);
/// Approximate memory of an entry and of an index of it, apart from its texts.
const ENTRY_BYTES: usize = 256;

#[derive(Debug)]
pub(super) struct Rows {
    entries: BTreeMap<(Row, Holder), Occupant>,
    /// The entries belong to existing subscriptions, so they cannot be refused.
    charge: Charge,
}

fn bytes(row: &Row, occupant: &Occupant) -> usize {
    let texts = [row.user.as_deref(), occupant.info.as_deref()];
    ENTRY_BYTES + row.source.as_str().len() + texts.into_iter().flatten().map(str::len).sum::<usize>()
}

impl Rows {
    pub(super) fn new(charge: Charge) -> Self {
        Rows { entries: BTreeMap::new(), charge }
    }

    pub(super) fn retire(self, retired: &mut Retired) {
        retired.add(self.entries);
    }

    pub(super) fn insert(&mut self, row: &Row, holder: Holder, occupant: Occupant) {
        self.charge.resize(self.charge.bytes() + bytes(row, &occupant));
        if let Some(old) = self.entries.insert((row.clone(), holder), occupant) {
            self.charge.shrink(bytes(row, &old));
        }
    }

    pub(super) fn remove(&mut self, row: &Row, holder: Holder) {
        if let Some(old) = self.entries.remove(&(row.clone(), holder)) {
            self.charge.shrink(bytes(row, &old));
        }
    }

    /// Adds a row without a holder or a state.
    pub(super) fn insert_without_holder(&mut self, row: &Row) {
        self.insert(row, FIRST, Occupant::default());
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Removes the first entry, and returns its row.
    pub(super) fn pop_first(&mut self) -> Option<Row> {
        let ((row, _), occupant) = self.entries.pop_first()?;
        self.charge.shrink(bytes(&row, &occupant));
        Some(row)
    }

    /// Removes all of one shard's entries for a row.
    pub(super) fn remove_shard(&mut self, row: &Row, shard: ShardAddr) {
        let held = (row.clone(), (shard, 0))..=(row.clone(), (shard, u64::MAX));
        for (_, old) in self.entries.extract_if(held, |_, _| true) {
            self.charge.shrink(bytes(row, &old));
        }
    }

    /// Returns a row's state if it has a holder. For a user, the state from the newest token is returned.
    pub(super) fn get(&self, row: &Row) -> Option<&Occupant> {
        let mut all = self.entries.range((row.clone(), FIRST)..=(row.clone(), LAST)).map(|(_, occupant)| occupant);
        if row.user.is_some() { all.max_by_key(|occupant| occupant.issued) } else { all.next() }
    }

    /// A user occupies a source like any other subscriber.
    pub(super) fn is_occupied(&self, source: &ChannelName) -> bool {
        let mut rest = self.entries.range((Included((Row::of_source(source), FIRST)), Unbounded));
        rest.next().is_some_and(|((row, _), _)| row.source == *source)
    }

    /// The first row after another, or the first of all.
    pub(super) fn next(&self, after: Option<&Row>) -> Option<&Row> {
        let start = after.map_or(Unbounded, |row| Excluded((row.clone(), LAST)));
        self.entries.range((start, Unbounded)).next().map(|((row, _), _)| row)
    }

    pub(super) fn holders(&self, start: Bound<&(Row, Holder)>) -> impl Iterator<Item = &(Row, Holder)> {
        self.entries.range((start, Unbounded)).map(|(key, _)| key)
    }
}
