//! One page of an operator's list, such as `GET /connections`, merged from many shards. A *row* is a JSON entry, and its *rank* its sort
//! key.

use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::value::RawValue;

use crate::peer_message::operator::{Part, Rank};

/// The most JSON in one list. It fits into one frame between nodes.
const BYTES_MAX: usize = 512 << 10;

/// Keeps the rows with the lowest ranks, within a limit on their number and on their bytes.
#[derive(Debug)]
pub(super) struct Rows {
    rows: BTreeMap<Rank, Box<RawValue>>,
    limit: usize,
    bytes: usize,
    /// The lowest rank that was left out. All rows are below it, so the list has no holes.
    cutoff: Option<Rank>,
}

impl Rows {
    pub(super) fn new(limit: usize) -> Self {
        Rows { rows: BTreeMap::new(), limit: limit.max(1), bytes: 0, cutoff: None }
    }

    /// Whether a row of this rank can still affect the list.
    pub(super) fn wants(&self, rank: Rank) -> bool {
        self.cutoff.is_none_or(|cutoff| rank < cutoff)
    }

    pub(super) fn add(&mut self, rank: Rank, row: &impl Serialize) {
        match serde_json::value::to_raw_value(row) {
            Ok(row) => self.insert(rank, row),
            Err(error) => debug_assert!(false, "a row is not JSON: {error}"),
        }
    }

    fn insert(&mut self, rank: Rank, row: Box<RawValue>) {
        if !self.wants(rank) {
            return;
        }
        self.bytes += row.get().len();
        self.bytes -= self.rows.insert(rank, row).map_or(0, |replaced| replaced.get().len());
        while self.rows.len() > self.limit || self.bytes > BYTES_MAX && self.rows.len() > 1 {
            let Some((&last, _)) = self.rows.last_key_value() else { return };
            self.cut(last);
        }
    }

    fn cut(&mut self, cutoff: Rank) {
        if self.wants(cutoff) {
            self.cutoff = Some(cutoff);
            self.bytes -= self.rows.split_off(&cutoff).values().map(|row| row.get().len()).sum::<usize>();
        }
    }

    pub(super) fn merge(&mut self, part: Part) {
        if let Some(cutoff) = part.cutoff {
            self.cut(cutoff);
        }
        for (rank, row) in part.rows {
            self.insert(rank, row);
        }
    }

    pub(super) fn into_part(self) -> Part {
        Part { rows: self.rows.into_iter().collect(), cutoff: self.cutoff }
    }

    pub(super) fn values(&self) -> Vec<&RawValue> {
        self.rows.values().map(|row| &**row).collect()
    }

    /// The rank of the last row, if further rows follow it.
    pub(super) fn continues_after(&self) -> Option<Rank> {
        self.cutoff.and(self.rows.keys().next_back().copied())
    }
}
