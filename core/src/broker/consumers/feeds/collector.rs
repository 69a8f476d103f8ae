//! Writes a feed's occupancy and presence records (`occupied`, `vacated`, `join`, `leave`) from the reports of all shards.
//!
//! A *source* is a channel that the feed follows. A *row* is an occupied source, or one user in it. Two shards are the feed's *collectors*:
//! its primary, and a standby on another node.
//!
//! Each epoch (a change of the live nodes) starts a *round*, in which every shard lists its rows again. Once all have, and the feed has the
//! changes of earlier primaries, the primary writes `resync`. What no shard has listed again is removed [`LINGER`] later, which vacates the
//! sources of an evicted node. A record always shows the row's state when it is written, so a consumer converges whatever it has read
//! between.
//!
//! The standby does the same without writing. It remembers its recent changes, and writes them if it becomes the primary. If a
//! node that has just joined becomes the primary instead, the standby passes them on. A shard that is no collector any more
//! passes on what it knows too (see `handover`).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;
use std::time::Duration;

use super::handover::Handover;
use super::record_buffer::RecordBuffer;
use super::rows::{Holder, Rows};
use super::{CHANGE_BYTES, LINGER, REPEAT, pending_bytes_max};
use crate::base::id::ShardId;
use crate::base::time::{Time, earlier};
use crate::broker::bus::Bus;
use crate::broker::bus::interface::ShardAddr;
use crate::broker::bus::retired::Retired;
use crate::codec::source::Source;
use crate::model::feed::{Feed, RESYNC_NAME};
use crate::model::occupancy::{OccupancyPage, Occupant, Row};
use crate::peer_message::feeds::{FeedMessage, Report, Watch};

/// The standby keeps a change for between one and two times this duration, which is longer than the eviction of a failed primary takes.
const STANDBY_MEMORY: Duration = Duration::from_secs(15);

/// Rows that have changed, each with the time of the change in milliseconds since 1970.
type Changes = BTreeMap<Row, u64>;

#[derive(Debug)]
pub(super) struct Collector {
    feed: Arc<Feed>,
    rows: Rows,
    watch: Watch,
    /// The primary and the standby.
    collectors: Vec<ShardAddr>,
    /// At the standby: a primary that was no collector before, until the standby has sent it the recent changes.
    successor: Option<ShardAddr>,
    /// False from the end of an epoch to the next round.
    is_active: bool,
    /// The shards that have not listed all their rows in this round, and those that have not reported `is_settled`.
    incomplete: BTreeSet<ShardAddr>,
    unsettled: BTreeSet<ShardAddr>,
    next_request_at: Time,
    /// Whether any round was complete. From then on, a listed row that is new here is a change.
    was_complete: bool,
    needs_resync: bool,
    /// When to remove the entries that were reported in earlier rounds, and the last entry that this pass has visited.
    sweep: Option<(Time, Option<(Row, Holder)>)>,
    /// The rows of former collectors that no shard had reported when they arrived, and when to look at them again.
    inherited: (Rows, Time),
    changes: Changes,
    /// The row that was written last, so that rows are written round-robin while the feed is slow.
    written: Option<Row>,
    /// At the standby: the changes of the previous period, and when the current one began.
    older: (Changes, Time),
}

impl Collector {
    pub(super) fn new(bus: &Bus, feed: &Arc<Feed>) -> Self {
        Collector {
            feed: Arc::clone(feed),
            rows: Rows::new(bus.env.memory.empty_charge()),
            watch: Watch { epoch: 0, round: 0, is_primary: false },
            collectors: Vec::new(),
            successor: None,
            is_active: false,
            incomplete: BTreeSet::new(),
            unsettled: BTreeSet::new(),
            next_request_at: bus.now,
            was_complete: false,
            needs_resync: false,
            sweep: None,
            inherited: (Rows::new(bus.env.memory.empty_charge()), bus.now),
            changes: Changes::new(),
            written: None,
            older: (Changes::new(), bus.now),
        }
    }

    pub(super) fn retire(self, retired: &mut Retired) {
        self.rows.retire(retired);
        self.inherited.0.retire(retired);
        retired.add(self.changes.into_iter().chain(self.older.0));
    }

    /// This shard is no longer a collector, and moves its state to `handover`. A standby can drop it if its primary is still a collector.
    pub(super) fn resign(self, collectors: &[ShardAddr], handover: &mut Handover, retired: &mut Retired) {
        let is_covered =
            self.successor.is_none() && self.collectors.first().is_some_and(|first| collectors.contains(first));
        if is_covered && self.inherited.0.is_empty() {
            return self.retire(retired);
        }
        handover.add_rows(self.rows);
        handover.add_rows(self.inherited.0);
        handover.add_changes(self.changes.into_keys().chain(self.older.0.into_keys()));
    }

    pub(super) fn is_primary(&self) -> bool {
        self.watch.is_primary
    }

    /// Handles a report of a former collector. A subscriber that has moved to another node gets time to appear.
    pub(super) fn inherit(&mut self, now: Time, report: &Report) {
        for (row, _) in report.changed.iter().filter(|(row, _)| self.rows.get(row).is_none()) {
            self.inherited.0.insert_without_holder(row);
            self.inherited.1 = now + LINGER;
        }
    }

    /// Records the inherited rows that no shard has reported as changes. Returns when to continue.
    fn check_inherited(&mut self, bus: &Bus) -> Option<Time> {
        if !self.incomplete.is_empty() {
            return None;
        }
        let count = if bus.now >= self.inherited.1 { bus.step_size() } else { 0 };
        for _ in 0..count {
            let row = self.inherited.0.pop_first()?;
            self.compare(bus, &row, self.state(&row), true);
        }
        (!self.inherited.0.is_empty()).then_some(self.inherited.1)
    }

    pub(super) fn suspend(&mut self) {
        self.is_active = false;
    }

    /// An epoch has opened in which this shard is the primary or the standby.
    pub(super) fn take_role(&mut self, bus: &mut Bus, primary: ShardAddr, standby: Option<ShardAddr>) {
        let before = std::mem::replace(&mut self.collectors, [primary].into_iter().chain(standby).collect());
        let is_new = self.successor == Some(primary) || (!before.is_empty() && !before.contains(&primary));
        self.successor = is_new.then_some(primary);
        self.start_round(bus, primary == bus.addr());
    }

    fn start_round(&mut self, bus: &mut Bus, is_primary: bool) {
        let nodes = bus.members().iter().filter_map(|(_, member)| Some((member.session?, member.shards)));
        let nodes = nodes.map(|(node, shards)| (node, if node == bus.node_session() { bus.shards() } else { shards }));
        self.incomplete =
            nodes.flat_map(|(node, shards)| (0..shards).map(move |shard| (node, ShardId(shard)))).collect();
        self.unsettled = self.incomplete.clone();

        self.watch = Watch { epoch: bus.epoch(), round: bus.next_ticket().0, is_primary };
        self.is_active = true;
        self.next_request_at = bus.now;
        self.sweep = None;
        self.needs_resync = true;
        self.older.1 = bus.now;
        if is_primary {
            self.older.0.append(&mut self.changes);
            self.changes = std::mem::take(&mut self.older.0);
        }
    }

    pub(super) fn on_overflow(&mut self, bus: &mut Bus, round: u64) {
        if self.is_active && round == self.watch.round {
            self.start_round(bus, self.watch.is_primary);
        }
    }

    pub(super) fn on_report(&mut self, bus: &Bus, from: ShardAddr, report: &Report) {
        if report.round != self.watch.round {
            return;
        }
        let changed = report.changed.iter().map(|(row, state)| (row, state.as_ref(), true));
        let was_complete = self.was_complete;
        for (row, state, is_change) in
            changed.chain(report.listed.iter().map(|(row, state)| (row, Some(state), was_complete)))
        {
            let before = is_change.then(|| self.state(row));
            self.rows.remove_shard(row, from);
            if let Some(state) = state {
                self.rows.insert(row, (from, report.round), state.clone());
            }
            if let Some(before) = before {
                self.compare(bus, row, before, state.is_none());
            }
        }

        if report.is_settled {
            self.unsettled.remove(&from);
        }
        if report.is_complete && self.incomplete.remove(&from) && self.incomplete.is_empty() {
            self.was_complete = true;
            // Rows that nobody has listed again, such as those of an evicted node, must be removed.
            self.sweep = Some((bus.now + LINGER, None));
        }
    }

    /// Whether a row's source is occupied, and the info of its user if that is present.
    fn state(&self, row: &Row) -> (bool, Option<Option<Arc<str>>>) {
        let user = row.user.as_ref().and_then(|_| self.rows.get(row));
        (self.rows.is_occupied(&row.source), user.map(|occupant| occupant.info.clone()))
    }

    /// Records a change if the row's state differs from `before`. A removal counts even for an unknown row, which a new collector may never
    /// have had.
    fn compare(&mut self, bus: &Bus, row: &Row, before: (bool, Option<Option<Arc<str>>>), is_removal: bool) {
        let (is_occupied, user) = self.state(row);
        if self.feed.events.occupancy && (is_occupied != before.0 || is_removal && !is_occupied) {
            self.changes.insert(Row::of_source(&row.source), bus.millis());
        }
        if row.user.is_some() && (user != before.1 || is_removal && user.is_none()) {
            self.changes.insert(row.clone(), bus.millis());
        }
        self.limit_changes(bus);
    }

    /// Handles `FeedMessage::Changed`.
    pub(super) fn on_changed(&mut self, bus: &Bus, rows: &[Row]) {
        self.changes.extend(rows.iter().map(|row| (row.clone(), bus.millis())));
        self.limit_changes(bus);
    }

    fn limit_changes(&mut self, bus: &Bus) {
        if (self.changes.len() + self.older.0.len()) * CHANGE_BYTES > pending_bytes_max(bus) {
            self.changes = Changes::new();
            self.older.0 = Changes::new();
            self.needs_resync = true;
        }
    }

    /// Returns when to continue.
    pub(super) fn step(&mut self, bus: &mut Bus, buffer: &mut RecordBuffer) -> Option<Time> {
        if !self.is_active {
            return None;
        }
        let next_request_at = earlier(self.ask(bus), self.check_inherited(bus));
        self.sweep(bus);
        let next = match self.successor {
            _ if self.watch.is_primary => self.write(bus, buffer).then_some(bus.now),
            Some(primary) => self.hand_over(bus, primary),
            None => self.forget_old_changes(bus),
        };
        earlier(earlier(next_request_at, next), self.sweep.as_ref().map(|(at, _)| *at))
    }

    /// Asks the incomplete shards for their rows. The request is repeated, because a shard ignores it until it knows the feed.
    fn ask(&mut self, bus: &mut Bus) -> Option<Time> {
        if bus.now >= self.next_request_at {
            self.next_request_at = bus.now + REPEAT;
            for shard in &self.incomplete {
                if bus.router.has_room_toward(*shard) {
                    bus.unicast(None, *shard, FeedMessage::Watch(self.feed.key, self.watch));
                }
            }
        }
        (!self.incomplete.is_empty()).then_some(self.next_request_at)
    }

    fn sweep(&mut self, bus: &Bus) {
        let Some((at, after)) = self.sweep.take_if(|(at, _)| *at <= bus.now) else { return };
        let start = after.as_ref().map_or(Unbounded, Excluded);
        let visited: Vec<_> = self.rows.holders(start).take(bus.step_size()).cloned().collect();
        let round = self.watch.round;
        for (row, holder) in visited.iter().filter(|(_, (_, reported))| *reported != round) {
            let before = self.state(row);
            self.rows.remove(row, *holder);
            self.compare(bus, row, before, true);
        }
        self.sweep = visited.into_iter().next_back().map(|last| (at, Some(last)));
    }

    /// Sends the standby's recent changes to a new primary. It first waits for `sweep`, whose changes the new primary cannot know.
    fn hand_over(&mut self, bus: &mut Bus, primary: ShardAddr) -> Option<Time> {
        if !self.incomplete.is_empty() || self.sweep.is_some() || !self.inherited.0.is_empty() {
            return None;
        }
        if !bus.router.has_room_toward(primary) {
            return Some(bus.now + REPEAT);
        }
        let next = || self.older.0.pop_first().or_else(|| self.changes.pop_first());
        let rows: Vec<_> = std::iter::from_fn(next).map(|(row, _)| row).take(bus.list_max()).collect();
        self.successor = (rows.len() == bus.list_max()).then_some(primary);
        bus.unicast(None, primary, FeedMessage::Changed(self.feed.key, rows));
        Some(bus.now)
    }

    fn forget_old_changes(&mut self, bus: &Bus) -> Option<Time> {
        if bus.now >= self.older.1 + STANDBY_MEMORY {
            self.older = (std::mem::take(&mut self.changes), bus.now);
        }
        (!self.changes.is_empty() || !self.older.0.is_empty()).then(|| self.older.1 + STANDBY_MEMORY)
    }

    /// Returns whether more could be written at once.
    fn write(&mut self, bus: &Bus, buffer: &mut RecordBuffer) -> bool {
        for _ in 0..bus.step_size() {
            if !self.unsettled.is_empty() || !buffer.has_room(bus) {
                return false;
            }
            if std::mem::take(&mut self.needs_resync) {
                buffer.push_change(None, None, RESYNC_NAME, "{}");
            }
            let Some((row, time)) = self.next_change() else { return false };
            let source = Some(Source { channel: row.source.as_str(), cursor: None, time });
            match (row.user.as_deref(), self.state(&row)) {
                (None, (true, _)) => buffer.push_change(source, None, "wrs.feed.occupied", "{}"),
                (None, (false, _)) => buffer.push_change(source, None, "wrs.feed.vacated", "{}"),
                (user, (_, None)) => buffer.push_change(source, user, "wrs.feed.leave", "{}"),
                (user, (_, Some(info))) => {
                    let data = format!("{{\"info\":{}}}", info.as_deref().unwrap_or("null"));
                    buffer.push_change(source, user, "wrs.feed.join", &data)
                }
            }
        }
        true
    }

    /// A source is occupied before its users join, and vacated after they have left.
    fn next_change(&mut self) -> Option<(Row, u64)> {
        let following = |row: &Row| self.changes.range((Excluded(row), Unbounded)).next().map(|(row, _)| row);
        let Some(row) = self.written.as_ref().and_then(following).or(self.changes.keys().next()).cloned() else {
            self.written = None;
            return None;
        };
        let is_vacated = row.user.is_none() && !self.rows.is_occupied(&row.source);
        match following(&row).filter(|user| is_vacated && user.source == row.source).cloned() {
            Some(user) => self.changes.remove_entry(&user),
            None => self.changes.remove_entry(self.written.insert(row)),
        }
    }

    /// Returns the rows after `after`, including one for each occupied source. `None` while this shard cannot know all rows.
    pub(super) fn page(&self, bus: &Bus, after: Option<&Row>, limit: usize) -> Option<OccupancyPage> {
        if !(self.is_active && self.watch.is_primary && self.incomplete.is_empty() && bus.router.may_decide(bus.now)) {
            return None;
        }
        let next = |after: Option<&Row>| {
            let row = self.rows.next(after)?;
            Some(if after.is_some_and(|after| after.source == row.source) {
                row.clone()
            } else {
                Row::of_source(&row.source)
            })
        };
        let mut all = std::iter::successors(next(after), |row| next(Some(row)));
        let state = |row: &Row| self.rows.get(row).cloned().unwrap_or_else(Occupant::default);
        let rows =
            all.by_ref().take(limit.min(bus.list_max())).map(|row| (state(&row), row)).map(|(state, row)| (row, state));
        Some(OccupancyPage { rows: rows.collect(), more: all.next().is_some() })
    }
}
