//! Passes on to the feed's primary what a shard knew as a collector.
//!
//! Only the collectors know the subscribers of a node that has stopped, and they wait a few seconds before they write that these have
//! left. A rolling restart can replace both in that time. A former collector therefore sends its rows and its unwritten changes to
//! the primary, and its node does not stop before that.

use std::collections::BTreeSet;

use super::REPEAT;
use super::rows::Rows;
use crate::base::time::Time;
use crate::broker::bus::Bus;
use crate::broker::bus::interface::ShardAddr;
use crate::broker::bus::retired::Retired;
use crate::model::feed::FeedKey;
use crate::model::occupancy::Row;
use crate::peer_message::LIST_MAX;
use crate::peer_message::feeds::{FeedMessage, Report};

#[derive(Debug, Default)]
pub(super) struct Handover {
    /// The rows that may have ended without a record.
    rows: Vec<Rows>,
    /// The rows whose state the feed may lack.
    changes: BTreeSet<Row>,
}

impl Handover {
    pub(super) fn is_empty(&self) -> bool {
        self.rows.is_empty() && self.changes.is_empty()
    }

    pub(super) fn add_rows(&mut self, rows: Rows) {
        self.rows.push(rows);
    }

    pub(super) fn add_changes(&mut self, rows: impl IntoIterator<Item = Row>) {
        self.changes.extend(rows);
    }

    pub(super) fn retire(self, retired: &mut Retired) {
        self.rows.into_iter().for_each(|rows| rows.retire(retired));
        retired.add(self.changes);
    }

    /// Sends at most one message. Returns when to continue.
    pub(super) fn step(&mut self, bus: &mut Bus, feed: FeedKey, primary: ShardAddr) -> Option<Time> {
        if self.is_empty() {
            return None;
        }
        if !bus.router.has_room_toward(primary) {
            return Some(bus.now + REPEAT / 10);
        }
        let size = bus.step_size().min(LIST_MAX);
        if let Some(rows) = self.rows.last_mut() {
            let ended: Vec<_> = std::iter::from_fn(|| rows.pop_first()).take(size).collect();
            if ended.len() < size {
                self.rows.pop();
            }
            bus.unicast(None, primary, FeedMessage::Report(feed, Box::new(Report::inherited(ended))));
        } else {
            let changes = std::iter::from_fn(|| self.changes.pop_first()).take(size).collect();
            bus.unicast(None, primary, FeedMessage::Changed(feed, changes));
        }
        Some(bus.now)
    }
}
