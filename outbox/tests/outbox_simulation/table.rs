//! A model of the two tables, with open transactions and locks. `postgres.rs` checks it against the real thing.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use wrs_outbox::{
    Cancel, Counts, Failure, Holder, LEASE, Lease, Move, NEW, REFUSED, Reply, Row, Scope, Standing, Statement, Time,
    WAIT,
};

/// While the trigger is on, a row with this in its data can be neither deleted nor moved.
pub(crate) const POISON: &str = "poison";

/// What the application or an operator does. A number is that of a transaction.
#[derive(Clone, Debug)]
pub(crate) enum Change {
    Begin(u64),
    Insert(u64, Row),
    /// With the row's key.
    Lock(u64, String),
    /// With whether it commits.
    End(u64, bool),
    Trigger(bool),
    ClearErrors,
    RestartIds,
    Adopt(Standing),
}

#[derive(Debug)]
pub(crate) enum Step {
    Change(Change),
    /// With whether the lease had expired before.
    Statement(Statement, bool, Result<Reply, Failure>),
}

#[derive(Debug)]
pub(crate) struct Stored {
    pub(crate) row: Row,
    pub(crate) has_error: bool,
    sent: Option<Time>,
    inserted: Time,
    inserter: u64,
    locker: u64,
}

impl Stored {
    pub(crate) fn is_refused(&self) -> bool {
        self.row.lane.starts_with(REFUSED)
    }
}

#[derive(Default, Debug)]
pub(crate) struct Table {
    rows: BTreeMap<(String, i64), Stored>,
    /// The ids that the index still has in the lane of new rows.
    dead: BTreeSet<i64>,
    last_id: i64,
    last_transaction: u64,
    last_ended: u64,
    open: BTreeSet<u64>,
    has_trigger: bool,
    pub(crate) holder: Holder,
    /// `None` while the lease has no row.
    expires: Option<Time>,
    is_offered: bool,
    claim: Option<(Time, RangeInclusive<i64>)>,
    counts: Counts,
    pub(crate) trace: Vec<Step>,
}

impl Table {
    pub(crate) fn begin(&mut self, now: Time) -> u64 {
        self.last_transaction += 1;
        self.change(now, Change::Begin(self.last_transaction));
        self.last_transaction
    }

    pub(crate) fn change(&mut self, now: Time, change: Change) {
        self.trace.push(Step::Change(change.clone()));
        match change {
            Change::Begin(transaction) => _ = self.open.insert(transaction),
            Change::Insert(inserter, row) => {
                self.last_id += 1;
                let row = Row { id: self.last_id, ..row };
                let stored = Stored { row, has_error: false, sent: None, inserted: now, inserter, locker: 0 };
                assert!(self.rows.insert((NEW.to_owned(), self.last_id), stored).is_none());
            }
            Change::Lock(locker, key) => {
                self.rows.values_mut().filter(|stored| stored.row.key == key).for_each(|stored| stored.locker = locker)
            }
            Change::End(transaction, commits) => {
                self.open.remove(&transaction);
                self.last_ended = self.last_ended.max(transaction);
                self.rows.retain(|_, stored| commits || stored.inserter != transaction);
            }
            Change::Trigger(is_on) => self.has_trigger = is_on,
            Change::ClearErrors => self.rows.values_mut().for_each(|stored| stored.has_error = false),
            Change::RestartIds => (self.last_id, self.dead) = (0, BTreeSet::new()),
            Change::Adopt(standing) if standing.id() != self.holder.owner() => {
                self.holder = self.holder.asked_by(&standing)
            }
            Change::Adopt(_) => {}
        }
    }

    pub(crate) fn is_expired(&self, now: Time) -> bool {
        self.expires.is_none_or(|expires| expires < now)
    }

    /// The committed rows, in the order of the index.
    pub(crate) fn visible(&self) -> impl Iterator<Item = &Stored> {
        self.rows.values().filter(|stored| !self.open.contains(&stored.inserter))
    }

    fn lanes(&self) -> impl Iterator<Item = &String> {
        self.visible().map(|stored| &stored.row.lane)
    }

    pub(crate) fn is_locked(&self, stored: &Stored) -> bool {
        self.open.contains(&stored.locker)
    }

    fn floor(&self, scope: &Scope) -> i64 {
        let ended = scope.stragglers.iter().filter(|(transaction, _)| !self.open.contains(transaction));
        ended.map(|(_, floor)| *floor).fold(scope.floor, i64::min)
    }

    /// How many deleted rows a read of an empty table passes.
    pub(crate) fn dead_rows(&self, scope: &Scope) -> usize {
        self.dead.range(self.floor(scope)..).count()
    }

    pub(crate) fn new_rows(&self, scope: &Scope) -> impl Iterator<Item = &Stored> {
        let floor = self.floor(scope);
        let new = self.visible().take_while(|stored| stored.row.lane == NEW);
        new.filter(move |stored| stored.row.id >= floor && !scope.skipped.contains(&stored.row.channel))
    }

    pub(crate) fn find(&self, row: &Row) -> Option<&Stored> {
        self.rows.get(&(row.lane.clone(), row.id)).filter(|stored| stored.row.key == row.key)
    }

    fn locked<'r>(&self, rows: impl Iterator<Item = &'r Row>) -> Vec<&'r Row> {
        rows.filter(|row| self.find(row).is_some_and(|stored| self.is_locked(stored))).collect()
    }

    fn is_poisoned(&self, row: &Row) -> bool {
        self.has_trigger && self.find(row).is_some_and(|stored| stored.row.data.as_ref().unwrap().contains(POISON))
    }

    fn remove(&mut self, row: &Row) -> Option<Stored> {
        self.find(row)?;
        self.dead.extend((row.lane == NEW).then_some(row.id));
        self.rows.remove(&(row.lane.clone(), row.id))
    }

    fn put(&mut self, mut stored: Stored, lane: &str) {
        stored.row.lane = lane.to_owned();
        assert!(self.rows.insert((lane.to_owned(), stored.row.id), stored).is_none());
    }

    pub(crate) fn execute(&mut self, now: Time, statement: &Statement) -> Result<Reply, Failure> {
        let (was_expired, result) = (self.is_expired(now), self.apply(now, statement));
        self.trace.push(Step::Statement(statement.clone(), was_expired, result.clone()));
        result
    }

    fn apply(&mut self, now: Time, statement: &Statement) -> Result<Reply, Failure> {
        let read = |stored: &Stored| Row { sent: stored.sent.map(|sent| now - sent), ..stored.row.clone() };
        let keys = |rows: &[&Row]| Reply::Locked(rows.iter().map(|row| row.key.clone()).collect());
        Ok(match statement {
            Statement::Connect => Reply::Done,
            Statement::Watch => {
                let is_free = self.is_expired(now);
                let is_stranded = is_free && self.visible().any(|stored| !stored.is_refused());
                let (holder, is_offered, counts) = (self.holder.clone(), self.is_offered, self.counts);
                Reply::Lease(Lease { holder, is_free, is_offered, is_stranded, counts })
            }
            Statement::Acquire { seen, holder } if *seen == self.holder && self.is_expired(now) => {
                (self.holder, self.expires, self.is_offered) = (holder.clone(), Some(now + LEASE), false);
                for stored in self.rows.values_mut().filter(|stored| stored.row.lane == NEW) {
                    let is_free = !self.open.contains(&stored.inserter) && !self.open.contains(&stored.locker);
                    if let Some((claimed, _)) =
                        self.claim.as_ref().filter(|(_, ids)| is_free && ids.contains(&stored.row.id))
                    {
                        stored.sent.get_or_insert(stored.inserted.max(*claimed));
                    }
                }
                Reply::Acquired(self.claim.as_ref().map(|(claimed, _)| now - *claimed))
            }
            Statement::Ask { seen, holder } if *seen == self.holder => {
                self.holder = holder.clone();
                Reply::Done
            }
            Statement::Renew { holder, claim, in_flight, is_offered } if *holder == self.holder => {
                (self.expires, self.is_offered) = (Some(now + LEASE), *is_offered);
                self.claim = Some((now - *in_flight, claim.clone()));
                let open = self.open.range(..self.last_ended).copied().collect();
                self.last_transaction += 1;
                self.last_ended = self.last_transaction;
                Reply::Renewed(self.last_transaction, open)
            }
            Statement::Release { process, is_settled } => {
                if self.holder.process() == process {
                    self.expires = Some(Time::ZERO);
                    self.claim.take_if(|_| *is_settled);
                }
                Reply::Done
            }
            Statement::Wait { scope, .. } => Reply::Found(self.new_rows(scope).next().is_some()),
            Statement::ReadNew { scope, count } => Reply::Rows(self.new_rows(scope).take(*count).map(read).collect()),
            Statement::ReadLanes(reads) => {
                let heads = reads.iter().flat_map(|wanted| {
                    self.rows
                        .range((wanted.lane.clone(), wanted.from)..=(wanted.lane.clone(), i64::MAX))
                        .take(wanted.count)
                });
                Reply::Rows(heads.map(|(_, stored)| read(stored)).collect())
            }
            Statement::ListLanes { after, count } => {
                let later: BTreeSet<&String> = self.lanes().filter(|lane| *lane > after).collect();
                Reply::Lanes(later.into_iter().take(*count).cloned().collect())
            }
            Statement::Occupied(names) => {
                Reply::Lanes(self.lanes().filter(|lane| names.contains(*lane)).cloned().collect())
            }
            Statement::Delete(rows) => {
                let locked = self.locked(rows.iter());
                let free = || rows.iter().filter(|row| !locked.contains(row));
                if free().any(|row| self.is_poisoned(row)) {
                    return Err(Failure::Row(POISON.to_owned()));
                }
                free().for_each(|row| _ = self.remove(row));
                keys(&locked)
            }
            Statement::Move { process, moves } if self.holder.process() == process => {
                let locked = self.locked(moves.iter().map(|moved| &moved.row));
                let free = || moves.iter().filter(|moved| locked.iter().all(|row| row.channel != moved.row.channel));
                if free().any(|moved| self.is_poisoned(&moved.row)) {
                    return Err(Failure::Row(POISON.to_owned()));
                }
                free().for_each(|moved| self.move_row(now, moved));
                keys(&locked)
            }
            Statement::Purge(cancels) => {
                let earlier: Vec<Row> = self.earlier(cancels).cloned().collect();
                let locked = self.locked(earlier.iter());
                let free = || earlier.iter().filter(|row| !locked.contains(row));
                if free().any(|row| self.is_poisoned(row)) {
                    return Err(Failure::Row(POISON.to_owned()));
                }
                let count = free().filter_map(|row| self.remove(row)).count();
                Reply::Purged(count as u64, locked.iter().map(|row| row.channel.clone()).collect())
            }
            Statement::Survey { process } => self.survey(process),
            Statement::Acquire { .. } | Statement::Ask { .. } | Statement::Renew { .. } | Statement::Move { .. } => {
                Reply::Denied
            }
        })
    }

    /// The waiting messages that precede one of the cancels in its group.
    fn earlier(&self, cancels: &[Cancel]) -> impl Iterator<Item = &Row> {
        let precedes = |row: &Row, Cancel { channel, group, id }: &Cancel| {
            let is_in_group = row.options.as_ref().is_some_and(|options| options.contains(group));
            let lanes = [format!("{WAIT} {channel}"), format!("{WAIT} {channel} {group}")];
            lanes.contains(&row.lane) && is_in_group && row.id < *id
        };
        self.visible().map(|stored| &stored.row).filter(move |row| cancels.iter().any(|cancel| precedes(row, cancel)))
    }

    fn move_row(&mut self, now: Time, Move { row, lane, error, is_uncertain }: &Move) {
        let Some(mut stored) = self.remove(row) else { return };
        stored.has_error = error.is_some();
        stored.sent = is_uncertain.map_or(stored.sent, |is_uncertain| is_uncertain.then(|| stored.sent.unwrap_or(now)));
        let is_taken = lane == REFUSED && self.rows.contains_key(&(lane.clone(), row.id));
        self.put(stored, &if is_taken { format!("{lane} {}", row.key) } else { lane.clone() });
    }

    fn survey(&mut self, process: &str) -> Reply {
        let cleared = self.visible().filter(|stored| stored.is_refused() && !stored.has_error);
        for row in cleared.map(|stored| stored.row.clone()).collect::<Vec<_>>() {
            let mut stored = self.remove(&row).unwrap();
            stored.has_error = row.options.as_ref().is_some_and(|options| options.contains("type"));
            let lane = if stored.has_error { &row.lane } else { NEW };
            self.put(stored, lane);
        }
        if self.holder.process() != process {
            return Reply::Denied;
        }
        let count = |test: fn(&&Stored) -> bool| self.visible().filter(test).count() as u64;
        let (backlog, refused) = (count(|stored| !stored.is_refused()), count(|stored| stored.is_refused()));
        self.counts =
            Counts { backlog, waiting: count(|stored| stored.row.lane.starts_with(WAIT)), refused, oldest: Time::ZERO };
        Reply::Counted(
            self.counts,
            self.visible().next().filter(|stored| stored.row.lane == NEW).map(|stored| stored.row.id),
        )
    }
}
