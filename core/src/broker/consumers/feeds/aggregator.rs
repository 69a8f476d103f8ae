//! Replicates one shard's occupancy of a feed to the feed's *aggregator*, which merges that of all shards. Occupancy consists of *rows*: a
//! channel that has subscribers, or one user in it.
//!
//! The aggregator is Redis, or else two *collector* shards of the cluster: a primary and a standby. A collector sends a [`Watch`], and
//! gets a snapshot of this shard's rows, page by page, and every change. A change carries the row's current state, so repeated changes of a
//! row merge, and the two can interleave. Redis gets only changes, because its link keeps the rows and resends them itself.

use std::collections::BTreeSet;

use super::rows::Rows;
use super::{CHANGE_BYTES, REPEAT, pending_bytes_max};
use crate::auth::account::Account;
use crate::base::id::ChannelId;
use crate::base::time::Time;
use crate::broker::bus::Bus;
use crate::broker::bus::interface::ShardAddr;
use crate::broker::store::{self, StoredOccupancy};
use crate::model::feed::FeedKey;
use crate::model::occupancy::{Occupant, Row};
use crate::peer_message::feeds::{FeedMessage, Report, Watch};

/// A shard may always have this many unsent changes, however little memory there is.
const CHANGES_MIN: usize = 65_536;
/// The same minimum in reports, which applies with the small list sizes of the simulators.
const REPORTS_MIN: usize = 8;

/// A collector that has asked for this shard's rows, and what it has been sent.
#[derive(Debug)]
pub(super) struct Recipient {
    addr: ShardAddr,
    watch: Watch,
    /// The snapshot continues after this row.
    cursor: Option<Row>,
    has_snapshot: bool,
    is_settled: bool,
}

/// This shard's side of the replication.
pub(super) struct LocalRows<'a> {
    pub(super) rows: &'a Rows,
    /// The rows whose current state has not been sent.
    pub(super) changed: &'a mut BTreeSet<Row>,
    /// Whether `rows` includes all subscribers from before the feed's creation.
    pub(super) is_scanned: bool,
    /// Whether the feed has stored all that this shard has written as a former primary. The next primary waits for that.
    pub(super) is_settled: bool,
}

impl LocalRows<'_> {
    fn take_changes(&mut self, count: usize) -> Vec<(Row, Option<Occupant>)> {
        let changes = std::iter::from_fn(|| self.changed.pop_first()).take(count);
        changes.map(|row| (self.rows.get(&row).cloned(), row)).map(|(state, row)| (row, state)).collect()
    }
}

#[derive(Debug)]
pub(super) enum Aggregator {
    /// With the primary and the standby of the current epoch.
    Collectors(FeedKey, Vec<Recipient>),
    Store(StoredOccupancy),
}

impl Aggregator {
    pub(super) fn new(bus: &Bus, id: ChannelId, feed: FeedKey) -> Self {
        store::occupancy(bus, id).map_or(Aggregator::Collectors(feed, Vec::new()), Aggregator::Store)
    }

    /// Only collectors get a snapshot. Redis must get the subscribers from before the feed's creation as changes.
    pub(super) fn has_collectors(&self) -> bool {
        matches!(self, Aggregator::Collectors(..))
    }

    /// Call this when the feed is deleted.
    pub(super) fn close(&self, bus: &mut Bus) {
        if let Aggregator::Store(stored) = self {
            stored.close(bus);
        }
    }

    /// Call this when the epoch ends, because the next one may have other collectors. Changes accumulate until they ask.
    pub(super) fn suspend(&mut self) {
        if let Aggregator::Collectors(_, recipients) = self {
            recipients.clear();
        }
    }

    /// Starts a snapshot. A collector repeats its request until it is answered, so a duplicate must not restart it.
    pub(super) fn on_watch(&mut self, bus: &Bus, addr: ShardAddr, watch: Watch) {
        if let Aggregator::Collectors(_, recipients) = self
            && watch.epoch == bus.epoch()
            && !recipients.iter().any(|recipient| (recipient.addr, recipient.watch) == (addr, watch))
        {
            recipients.retain(|recipient| recipient.addr != addr);
            recipients.push(Recipient { addr, watch, cursor: None, has_snapshot: false, is_settled: false });
        }
    }

    /// The primary collector, once its request of this epoch has arrived.
    pub(super) fn primary(&self) -> Option<ShardAddr> {
        let Aggregator::Collectors(_, recipients) = self else { return None };
        recipients.iter().find(|recipient| recipient.watch.is_primary).map(|recipient| recipient.addr)
    }

    /// Does a bounded step of work. Returns when to call it again, if more remains.
    pub(super) fn send_reports(&mut self, bus: &mut Bus, mut local: LocalRows) -> Option<Time> {
        let has_primary = self.primary().is_some();
        let has_more = match self {
            Aggregator::Store(stored) => {
                let changes = local.take_changes(bus.step_size());
                stored.report(bus, &changes);
                !local.changed.is_empty() || !local.is_scanned
            }
            Aggregator::Collectors(feed, recipients) => {
                reset_on_overflow(bus, *feed, recipients, local.changed);
                if !local.is_scanned {
                    return Some(bus.now);
                }
                if !recipients.iter().all(|recipient| bus.router.has_room_toward(recipient.addr)) {
                    return Some(bus.now + REPEAT / 10);
                }
                let count = bus.step_size().div_ceil(bus.list_max());
                // A change is sent only once, so it waits for the primary, which writes its record.
                has_primary
                    && !recipients.is_empty()
                    && (0..count).all(|_| send_next(bus, *feed, recipients, &mut local))
            }
        };
        has_more.then_some(bus.now)
    }

    /// Asks for a page of the merged rows. If the request cannot be sent to the primary, the caller repeats it.
    pub(super) fn request_page(
        &self,
        bus: &mut Bus,
        account: Option<Account>,
        id: ChannelId,
        request_id: u64,
        after: Option<&Row>,
        limit: usize,
    ) {
        match self {
            Aggregator::Store(stored) => stored.list(bus, account, request_id, after, limit),
            Aggregator::Collectors(feed, _) => {
                let primary = bus.membership().placement(id).map(|(primary, _)| primary);
                if let Some(primary) = primary.filter(|primary| bus.router.has_room_toward(*primary)) {
                    bus.unicast(
                        None,
                        primary,
                        FeedMessage::List(*feed, request_id, after.cloned().map(Box::new), limit),
                    );
                }
            }
        }
    }
}

/// Bounds the memory of unsent changes. The collectors learn that some were dropped, and ask for a new snapshot.
fn reset_on_overflow(bus: &mut Bus, feed: FeedKey, recipients: &mut Vec<Recipient>, changed: &mut BTreeSet<Row>) {
    let count_max = pending_bytes_max(bus) / 2 / usize::from(bus.shards()) / CHANGE_BYTES;
    if changed.len() > REPORTS_MIN * bus.scaled(count_max.max(CHANGES_MIN) / REPORTS_MIN) {
        changed.clear();
        for Recipient { addr, watch, .. } in recipients.drain(..) {
            bus.unicast(None, addr, FeedMessage::Overflow(feed, watch.round));
        }
    }
}

/// Sends each recipient at most one report. Returns whether more are due.
fn send_next(bus: &mut Bus, feed: FeedKey, recipients: &mut [Recipient], local: &mut LocalRows) -> bool {
    let size = bus.list_max();
    let changed = local.take_changes(size);
    for recipient in &mut *recipients {
        let mut listed = Vec::new();
        let before = (recipient.has_snapshot, recipient.is_settled);
        // Changes go first. A row that the snapshot reached before its change was sent would not count as new.
        while !recipient.has_snapshot && local.changed.is_empty() && listed.len() < size {
            let row = local.rows.next(recipient.cursor.as_ref());
            listed.extend(row.and_then(|row| Some((row.clone(), local.rows.get(row)?.clone()))));
            recipient.cursor = row.cloned();
            recipient.has_snapshot = row.is_none();
        }
        recipient.is_settled |= recipient.has_snapshot && local.is_settled;
        let Recipient { addr, watch: Watch { round, .. }, has_snapshot, is_settled, .. } = *recipient;
        if !changed.is_empty() || !listed.is_empty() || before != (has_snapshot, is_settled) {
            let report = Report { round, changed: changed.clone(), listed, is_complete: has_snapshot, is_settled };
            bus.unicast(None, addr, FeedMessage::Report(feed, Box::new(report)));
        }
    }
    !local.changed.is_empty() || recipients.iter().any(|recipient| !recipient.has_snapshot)
}
