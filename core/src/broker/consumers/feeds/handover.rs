//! Keeps a feed's `leave` and `vacated` records from being lost when its collectors change.
//!
//! The *collectors* are the two shards that track who is subscribed to the channels that the feed follows. One of them, the *primary*,
//! writes the records. A *row* is an occupied channel, or one user in it.
//!
//! Only the collectors know the subscribers of a node that has stopped, and they wait a few seconds before they write that these have
//! left. A rolling restart can replace both collectors in that time. A former collector therefore sends its rows and its unwritten changes
//! to the primary, and its node does not stop before that.

use std::collections::BTreeSet;
use std::time::Duration;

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

/// The time that the last message gets to arrive. The primary drops the message once it knows that the sender has left, which it can learn
/// sooner from a third node.
const TRANSIT: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
pub(super) struct Handover {
    /// The rows that may have ended without a record.
    rows: Vec<Rows>,
    /// The rows whose state the feed may lack.
    changes: BTreeSet<Row>,
    in_transit_until: Option<Time>,
}

impl Handover {
    fn is_empty(&self) -> bool {
        self.rows.is_empty() && self.changes.is_empty()
    }

    pub(super) fn is_complete(&self) -> bool {
        self.is_empty() && self.in_transit_until.is_none()
    }

    pub(super) fn add_rows(&mut self, rows: Rows) {
        self.rows.push(rows);
    }

    pub(super) fn add_changes(&mut self, rows: impl IntoIterator<Item = Row>) {
        self.changes.extend(rows);
    }

    pub(super) fn retire(self, retired: &mut Retired) {
        for rows in self.rows {
            rows.retire(retired);
        }
        retired.add(self.changes);
    }

    /// Sends at most one message. Returns when to continue.
    pub(super) fn step(&mut self, bus: &mut Bus, feed: FeedKey, primary: Option<ShardAddr>) -> Option<Time> {
        self.in_transit_until.take_if(|until| *until <= bus.now);
        let Some(primary) = primary.filter(|_| !self.is_empty()) else { return self.in_transit_until };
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
        self.in_transit_until = Some(bus.now + TRANSIT);
        Some(bus.now)
    }
}
