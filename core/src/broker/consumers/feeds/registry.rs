//! Sends a shard's occupancy reports for a feed to where they are aggregated: the feed's store (Redis), or two *collector* shards in this
//! cluster. A *row* is an occupied channel that the feed follows, or one user in it. A `Watcher` is a collector that has asked for the
//! rows.
//!
//! A collector first gets all rows of a shard, and then the current state of each row that changes. A store gets only the changes, and
//! keeps and repeats them itself.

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

/// The minimum limit on unreported changes, however little memory there is.
const CHANGES_MIN: usize = 65_536;
/// The same minimum in reports, which applies with the small list sizes of the simulators.
const REPORTS_MIN: usize = 8;

#[derive(Debug)]
pub(super) struct Watcher {
    addr: ShardAddr,
    watch: Watch,
    /// The last row of the initial list that was sent to the collector.
    listed: Option<Row>,
    is_complete: bool,
    is_settled: bool,
}

/// What a shard has to report.
pub(super) struct Pending<'a> {
    pub(super) rows: &'a Rows,
    /// The rows whose state the registry does not have.
    pub(super) changed: &'a mut BTreeSet<Row>,
    /// Whether `rows` includes all subscribers from before the feed's creation.
    pub(super) is_complete: bool,
    /// Whether the feed has stored all changes that this shard has written as a collector.
    pub(super) is_settled: bool,
}

impl Pending<'_> {
    fn take(&mut self, count: usize) -> Vec<(Row, Option<Occupant>)> {
        let changes = std::iter::from_fn(|| self.changed.pop_first()).take(count);
        changes.map(|row| (self.rows.get(&row).cloned(), row)).map(|(state, row)| (row, state)).collect()
    }
}

#[derive(Debug)]
pub(super) enum Registry {
    /// With the primary and the standby of the current epoch.
    Collectors(FeedKey, Vec<Watcher>),
    Store(StoredOccupancy),
}

impl Registry {
    pub(super) fn new(bus: &Bus, id: ChannelId, feed: FeedKey) -> Self {
        store::occupancy(bus, id).map_or(Registry::Collectors(feed, Vec::new()), Registry::Store)
    }

    /// Whether the reports go to collectors. Collectors also list the subscribers from before the feed's creation, which then do not count
    /// as changes.
    pub(super) fn has_collectors(&self) -> bool {
        matches!(self, Registry::Collectors(..))
    }

    /// The feed is gone.
    pub(super) fn close(&self, bus: &mut Bus) {
        if let Registry::Store(stored) = self {
            stored.close(bus);
        }
    }

    /// The epoch has ended. Changes wait for the primary of the next one.
    pub(super) fn suspend(&mut self) {
        if let Registry::Collectors(_, watchers) = self {
            watchers.clear();
        }
    }

    pub(super) fn on_watch(&mut self, bus: &Bus, addr: ShardAddr, watch: Watch) {
        if let Registry::Collectors(_, watchers) = self
            && watch.epoch == bus.epoch()
            && !watchers.iter().any(|watcher| (watcher.addr, watcher.watch) == (addr, watch))
        {
            watchers.retain(|watcher| watcher.addr != addr);
            watchers.push(Watcher { addr, watch, listed: None, is_complete: false, is_settled: false });
        }
    }

    /// The feed's primary, once it collects in this epoch.
    pub(super) fn primary(&self) -> Option<ShardAddr> {
        let Registry::Collectors(_, watchers) = self else { return None };
        watchers.iter().find(|watcher| watcher.watch.is_primary).map(|watcher| watcher.addr)
    }

    /// Sends one step's reports. Returns when to continue.
    pub(super) fn report(&mut self, bus: &mut Bus, mut pending: Pending) -> Option<Time> {
        let has_primary = self.primary().is_some();
        let has_more = match self {
            Registry::Store(stored) => {
                let changes = pending.take(bus.step_size());
                stored.report(bus, &changes);
                !pending.changed.is_empty() || !pending.is_complete
            }
            Registry::Collectors(feed, watchers) => {
                limit_changes(bus, *feed, watchers, pending.changed);
                if !pending.is_complete {
                    return Some(bus.now);
                }
                if !watchers.iter().all(|watcher| bus.router.has_room_toward(watcher.addr)) {
                    return Some(bus.now + REPEAT / 10);
                }
                // The first report of a change must reach the shard that writes its record.
                let reports = bus.step_size().div_ceil(bus.list_max());
                has_primary && !watchers.is_empty() && (0..reports).all(|_| report(bus, *feed, watchers, &mut pending))
            }
        };
        has_more.then_some(bus.now)
    }

    /// Requests up to `limit` rows after `after`.
    pub(super) fn list(
        &self,
        bus: &mut Bus,
        account: Option<Account>,
        id: ChannelId,
        ticket: u64,
        after: Option<&Row>,
        limit: usize,
    ) {
        match self {
            Registry::Store(stored) => stored.list(bus, account, ticket, after, limit),
            Registry::Collectors(feed, _) => {
                let primary = bus.membership().placement(id).map(|(primary, _)| primary);
                if let Some(primary) = primary.filter(|primary| bus.router.has_room_toward(*primary)) {
                    bus.unicast(None, primary, FeedMessage::List(*feed, ticket, after.cloned().map(Box::new), limit));
                }
            }
        }
    }
}

/// Drops the changes if there are too many. The watchers then start a new round.
fn limit_changes(bus: &mut Bus, feed: FeedKey, watchers: &mut Vec<Watcher>, changed: &mut BTreeSet<Row>) {
    let count_max = pending_bytes_max(bus) / 2 / usize::from(bus.shards()) / CHANGE_BYTES;
    if changed.len() > REPORTS_MIN * bus.scaled(count_max.max(CHANGES_MIN) / REPORTS_MIN) {
        changed.clear();
        for Watcher { addr, watch, .. } in watchers.drain(..) {
            bus.unicast(None, addr, FeedMessage::Overflow(feed, watch.round));
        }
    }
}

/// Sends each watcher at most one report. Returns whether more are due.
fn report(bus: &mut Bus, feed: FeedKey, watchers: &mut [Watcher], pending: &mut Pending) -> bool {
    let size = bus.list_max();
    let changed = pending.take(size);
    for watcher in &mut *watchers {
        let mut listed = Vec::new();
        let was = (watcher.is_complete, watcher.is_settled);
        while !watcher.is_complete && pending.changed.is_empty() && listed.len() < size {
            let row = pending.rows.next(watcher.listed.as_ref());
            listed.extend(row.and_then(|row| Some((row.clone(), pending.rows.get(row)?.clone()))));
            watcher.listed = row.cloned();
            watcher.is_complete = row.is_none();
        }
        watcher.is_settled |= watcher.is_complete && pending.is_settled;
        let Watcher { addr, watch: Watch { round, .. }, is_complete, is_settled, .. } = *watcher;
        if !changed.is_empty() || !listed.is_empty() || was != (is_complete, is_settled) {
            let report = Report { round, changed: changed.clone(), listed, is_complete, is_settled };
            bus.unicast(None, addr, FeedMessage::Report(feed, Box::new(report)));
        }
    }
    !pending.changed.is_empty() || watchers.iter().any(|watcher| !watcher.is_complete)
}
