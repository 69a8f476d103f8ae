//! What the holder of the lease does: it renews the lease, and runs one round at a time in each stream.
//!
//! The streams and the chores take turns on the one connection to the database. A round has these stages:
//!
//! ```text
//! read ─► purge for cancels, find occupied lanes ─► claim ─► send ─► delete and move
//! ```

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use crate::deletions::{Deletions, Source};
use crate::floor::Floor;
use crate::interface::{Action, LEASE, Metrics, Note, PATIENCE, Request, Stream, TICK, Time};
use crate::lanes::Lanes;
use crate::notes::Notes;
use crate::ownership::Holder;
use crate::round::{Progress, Round};
use crate::row::{LOCKED, NEW, REFUSED, Row};
use crate::settings::Settings;
use crate::statement::{Cancel, Failure, LaneRead, Move, READ_BYTES, Reply, Statement, halve};

/// The time between two reads of new rows, unless the first was full. The timer adds up to a millisecond.
const POLL: Duration = Duration::from_millis(7);
/// A read that has to pass many invisible rows, such as those of a large open transaction, takes at most a third of the time.
const POLL_FACTOR: u32 = 3;
const POLL_MAX: Duration = Duration::from_millis(250);
/// How long a statement waits in the database for a new row. It is shorter while a slow request may end at any moment.
const WAIT_MAX: Duration = Duration::from_millis(500);
const WAIT_BESIDE_SLOW: Duration = Duration::from_millis(100);
/// Retries that change nothing are followed by a rest of this many times their length.
const REST_FACTOR: u32 = 4;
const REST_MAX: Duration = Duration::from_millis(100);
/// A survey is followed by a pause of this many times its length, so that its cost does not depend on the backlog.
const SURVEY_FACTOR: u32 = 30;
const SURVEY_PAUSE_MAX: Duration = Duration::from_secs(10);
/// How often the lanes are listed while rows wait. That finds waiting rows which were copied from another table.
const LISTING_INTERVAL: Duration = Duration::from_secs(10);
/// A node that cannot reach its storage offers the lease to the others, once it has held it for this long.
const OFFER_AFTER: Duration = Duration::from_secs(10);
/// How long an offer lasts after the last such failure. A slow request and the retry before it fit into this.
const OFFER_FOR: Duration = Duration::from_secs(8);

/// The state that outlasts a lease.
#[derive(Debug)]
pub(crate) struct Context {
    pub(crate) settings: Settings,
    pub(crate) deletions: Deletions,
    pub(crate) notes: Notes,
    pub(crate) metrics: Metrics,
}

#[derive(Default, Debug)]
enum Stage {
    #[default]
    Idle,
    Read(Round),
    /// It can send its next request, once its rows are claimed.
    Ready(Round),
    /// With the time from which the node starts no further message.
    Sent(Round, Time),
    Storing,
}

/// A stream's current round.
#[derive(Default, Debug)]
struct Slot {
    stage: Stage,
    /// When its read began.
    start: Time,
    /// When the next round may begin.
    next: Time,
    /// The ids of its rows, if they are new.
    ids: Vec<i64>,
    /// What it has read, if its rows wait.
    reads: Vec<LaneRead>,
    progress: BTreeMap<String, Progress>,
    /// They stay here until their statement has a result.
    moves: VecDeque<Arc<[Move]>>,
    purges: VecDeque<Arc<[Cancel]>>,
}

/// The state that is valid only while no other node forwards.
#[derive(Debug)]
pub(crate) struct Tenure {
    holder: Holder,
    acquired: Time,
    /// When the last successful renewal was sent.
    renewed: Time,
    /// The ids that the next holder would mark as sent. It is `None` before the first renewal.
    claim: Option<RangeInclusive<i64>>,
    /// When the last holder made its claim, if it has left one.
    inherited: Option<Time>,
    offer_until: Time,
    floor: Floor,
    lanes: Lanes,
    /// The channels with a new row that could not be moved. Reads of new rows skip them until the next tick.
    stalled: BTreeSet<String>,
    /// Whether the last look has found no new row.
    is_idle: bool,
    tick: Time,
    survey: Time,
    /// When the lanes are listed again.
    listing: Time,
    slots: BTreeMap<Stream, Slot>,
    /// Who has last used the connection.
    turn: usize,
}

impl Tenure {
    /// The statement that has acquired the lease was sent at the time `now`.
    pub(crate) fn new(now: Time, holder: Holder, claim_age: Option<Duration>, settings: &Settings) -> Self {
        Tenure {
            holder,
            acquired: now,
            renewed: now,
            claim: None,
            inherited: claim_age.map(|age| now.saturating_sub(age)),
            offer_until: now,
            floor: Floor::default(),
            lanes: Lanes::new(settings, claim_age.is_some()),
            stalled: BTreeSet::new(),
            is_idle: false,
            tick: now + TICK,
            survey: now + TICK,
            listing: now + LISTING_INTERVAL,
            slots: Stream::ALL.map(|stream| (stream, Slot::default())).into(),
            turn: 0,
        }
    }

    /// The lease ends a little earlier here than in the database.
    pub(crate) fn end(&self) -> Time {
        self.renewed + LEASE - TICK
    }

    pub(crate) fn in_flight(&self) -> impl Iterator<Item = Stream> {
        self.slots.iter().filter(|(_, slot)| matches!(slot.stage, Stage::Sent(..))).map(|(stream, _)| *stream)
    }

    /// Whether no row may have been stored without the table or the deletions knowing it.
    pub(crate) fn is_settled(&self) -> bool {
        let is_settled = |slot: &Slot| match &slot.stage {
            Stage::Sent(..) => false,
            Stage::Read(round) | Stage::Ready(round) => !round.has_uncertain_rows(),
            Stage::Idle | Stage::Storing => {
                slot.moves.iter().flat_map(|moves| moves.iter()).all(|moved| moved.is_uncertain != Some(true))
            }
        };
        self.slots.values().all(is_settled) && !self.lanes.has_doubts()
    }

    /// When a stream without a round begins the next.
    fn due(&self, stream: Stream) -> Option<Time> {
        let slot = self.slots.get(&stream).filter(|slot| matches!(slot.stage, Stage::Idle))?;
        Some(if stream == Stream::New { slot.next } else { slot.next.max(self.lanes.due(stream)) })
    }

    /// When there may be a statement, although the last call of [`Tenure::next_statement`] has returned none.
    pub(crate) fn next_wake(&self, cx: &Context) -> Time {
        let rounds = Stream::ALL.into_iter().filter(|_| !cx.deletions.is_full()).filter_map(|stream| self.due(stream));
        rounds.fold(self.tick.min(self.renewed + TICK), Time::min)
    }

    /// The ids that must be claimed before the round of new rows can send. They reach ahead, so that most rounds need no claim.
    fn missing_claim(&self, settings: &Settings) -> Option<RangeInclusive<i64>> {
        let slot = self.slots.get(&Stream::New).filter(|slot| matches!(slot.stage, Stage::Ready(_)))?;
        let (first, last) = (*slot.ids.first()?, *slot.ids.last()?);
        let is_claimed = self.claim.as_ref().is_some_and(|claim| claim.contains(&first) && claim.contains(&last));
        (!is_claimed).then(|| first..=last.max(first.saturating_add(settings.rows_max as i64)))
    }

    pub(crate) fn next_statement(&mut self, now: Time, cx: &mut Context) -> Option<(Source, Statement)> {
        let missing = self.missing_claim(&cx.settings);
        if missing.is_some() || self.claim.is_none() || now >= self.renewed + TICK {
            let rounds = self.slots.values().filter(|slot| !matches!(slot.stage, Stage::Idle)).map(|slot| slot.start);
            let oldest = rounds.chain(self.inherited.filter(|_| self.lanes.has_doubts())).fold(now, Time::min);
            let claim = missing.or(self.claim.clone()).unwrap_or(0..=0);
            let is_offered = now < self.offer_until && now > self.acquired + OFFER_AFTER;
            return Some((
                None,
                Statement::Renew { holder: self.holder.clone(), claim, in_flight: now - oldest, is_offered },
            ));
        }
        let sources = [None, Some(Stream::New), Some(Stream::Retry), Some(Stream::Slow)];
        for (turn, source) in sources.into_iter().enumerate().cycle().skip(self.turn + 1).take(sources.len()) {
            let statement = cx.deletions.next(now, source).or_else(|| match source {
                Some(stream) => self.next_of_round(now, stream, cx),
                None => self.next_chore(now, cx),
            });
            if let Some(statement) = statement {
                self.turn = turn;
                return Some((source, statement));
            }
        }
        self.due(Stream::New).filter(|due| *due <= now && !cx.deletions.is_full())?;
        let limit = match self.in_flight().next() {
            None => WAIT_MAX,
            Some(Stream::Slow) => WAIT_BESIDE_SLOW,
            Some(_) => Duration::ZERO,
        };
        let retries = [Stream::Retry, Stream::Slow].into_iter().filter_map(|stream| self.due(stream));
        let duration = retries.map(|due| due.saturating_sub(now)).fold(limit, Duration::min);
        Some((
            Some(Stream::New),
            Statement::Wait { scope: self.floor.scope(&self.stalled | cx.deletions.blocked()), duration },
        ))
    }

    fn next_chore(&mut self, now: Time, cx: &Context) -> Option<Statement> {
        if now >= self.tick {
            self.tick = now + TICK;
            self.stalled.clear();
            if now >= self.survey {
                return Some(Statement::Survey { process: cx.settings.process.clone() });
            }
        }
        self.lanes.next_listing()
    }

    fn next_of_round(&mut self, now: Time, stream: Stream, cx: &Context) -> Option<Statement> {
        let is_due = self.due(stream).is_some_and(|due| due <= now) && !cx.deletions.is_full();
        let slot = self.slots.get_mut(&stream)?;
        match &slot.stage {
            Stage::Idle if is_due && stream != Stream::New => {
                slot.reads = self.lanes.take(now, stream, cx.deletions.blocked());
                (!slot.reads.is_empty()).then(|| Statement::ReadLanes(slot.reads.clone()))
            }
            Stage::Idle if is_due && !self.is_idle => {
                let scope = self.floor.scope(&self.stalled | cx.deletions.blocked());
                Some(Statement::ReadNew { scope, count: cx.settings.rows_max })
            }
            Stage::Read(_) if let Some(cancels) = slot.purges.front() => Some(Statement::Purge(cancels.clone())),
            Stage::Read(round) => Some(Statement::Occupied(round.lanes_ahead())),
            Stage::Storing => {
                Some(Statement::Move { process: cx.settings.process.clone(), moves: slot.moves.front()?.clone() })
            }
            Stage::Idle | Stage::Ready(_) | Stage::Sent(..) => None,
        }
    }

    /// Handles the result of a statement that was sent at the time `start`, unless that is an outage. An error ends the lease.
    pub(crate) fn on_result(
        &mut self,
        (start, now): (Time, Time),
        (source, statement): (Source, Statement),
        result: Result<Reply, Failure>,
        cx: &mut Context,
    ) -> Result<(), String> {
        let stream = source.unwrap_or(Stream::New);
        let slot = self.slots.entry(stream).or_default();
        match (statement, result) {
            (_, Ok(Reply::Denied)) => return Err("another server has taken the lease, or has asked for it".to_owned()),
            (Statement::Renew { claim, .. }, Ok(Reply::Renewed(own, open))) => {
                (self.renewed, self.claim) = (start, Some(claim));
                self.floor.on_renewal(own, &open);
            }
            (_, Ok(Reply::Counted(counts, lowest))) => {
                cx.metrics.counts = counts;
                self.floor.on_lowest(lowest.unwrap_or(i64::MAX));
                self.survey = start + ((now - start) * SURVEY_FACTOR).min(SURVEY_PAUSE_MAX);
                if counts.waiting > 0 && (!self.lanes.may_have_rows() || now >= self.listing) {
                    self.listing = now + LISTING_INTERVAL;
                    self.lanes.list();
                }
            }
            (Statement::Wait { scope, .. }, Ok(Reply::Found(is_found))) => {
                self.is_idle = !is_found;
                if !is_found {
                    slot.next = start + POLL;
                    if scope.skipped.is_empty() {
                        self.floor.on_read(None);
                    }
                }
            }
            (Statement::ReadNew { scope, count }, Ok(Reply::Rows(rows))) => {
                let bytes: usize = rows.iter().map(|row| row.data.as_ref().map_or(READ_BYTES, String::len)).sum();
                let pause = ((now - start) * POLL_FACTOR).clamp(POLL, POLL_MAX);
                slot.next = if rows.len() == count || bytes >= READ_BYTES { start } else { start + pause };
                (self.is_idle, slot.ids) = (rows.is_empty(), rows.iter().map(|row| row.id).collect());
                if scope.skipped.is_empty() {
                    self.floor.on_read(slot.ids.first().copied().zip(slot.ids.last().copied()));
                }
                self.begin_round(start, stream, rows, cx);
            }
            (Statement::ReadLanes(reads), Ok(Reply::Rows(mut rows))) => {
                self.lanes.on_read(&reads, &rows);
                for row in rows.iter_mut().filter(|row| self.lanes.is_in_doubt(&row.lane)) {
                    row.sent = row.sent.or(self.inherited.map(|claimed| start - claimed));
                }
                self.begin_round(start, stream, rows, cx);
            }
            (Statement::ListLanes { .. }, Ok(Reply::Lanes(names))) => self.lanes.on_listed(now, &names),
            (Statement::Occupied(_), Ok(Reply::Lanes(names))) => {
                if let Stage::Read(mut round) = std::mem::take(&mut slot.stage) {
                    round.set_occupied(names);
                    slot.stage = Stage::Ready(round);
                }
            }
            (Statement::Purge(cancels), result) => self.on_purged(stream, &cancels, result, &mut cx.notes),
            (Statement::Move { moves, .. }, result) => self.on_moved(now, stream, &moves, result, &mut cx.notes),
            (_, other) => return Err(other.map_or_else(String::from, |reply| format!("{reply:?} was not expected"))),
        }
        Ok(())
    }

    fn begin_round(&mut self, start: Time, stream: Stream, rows: Vec<Row>, cx: &mut Context) {
        let round = Round::new(rows, &cx.settings, &mut cx.notes);
        let cancels = round.waiting_cancels();
        let may_overtake = !cancels.is_empty() || self.lanes.may_have_rows() && !round.lanes_ahead().is_empty();
        let slot = self.slots.entry(stream).or_default();
        slot.purges.extend((!cancels.is_empty()).then(|| cancels.into()));
        (slot.start, slot.stage) = (start, if may_overtake { Stage::Read(round) } else { Stage::Ready(round) });
    }

    /// A cancel waits while an earlier row of its group could not be deleted, or another round may still publish one.
    fn on_purged(&mut self, stream: Stream, cancels: &[Cancel], result: Result<Reply, Failure>, notes: &mut Notes) {
        let mut lowest = BTreeMap::new();
        for slot in self.slots.iter().filter(|(other, _)| **other != stream).map(|(_, slot)| slot) {
            let (Stage::Read(round) | Stage::Ready(round) | Stage::Sent(round, _)) = &slot.stage else { continue };
            for (channel, group, id) in round.open_tasks() {
                let known = lowest.entry((channel.to_owned(), group.to_owned())).or_insert(id);
                *known = id.min(*known);
            }
        }
        let slot = self.slots.entry(stream).or_default();
        slot.purges.pop_front();
        let channel = cancels.last().map(|cancel| cancel.channel.clone()).unwrap_or_default();
        let (kept, reason) = match result {
            Ok(Reply::Purged(count, locked)) => {
                notes.cancelled = Note { count: notes.cancelled.count + count, channel, reason: String::new() };
                (locked, LOCKED.to_owned())
            }
            Ok(other) => return debug_assert!(false, "{other:?} is no result of a purge"),
            Err(failure) => match halve(cancels, |cancel| &cancel.channel) {
                Some(halves) => return slot.purges.extend(halves),
                None => (BTreeSet::from([channel]), failure.into()),
            },
        };
        if let Some(channel) = kept.last().cloned() {
            notes.waiting = Note { count: notes.waiting.count + 1, channel, reason };
        }
        if let Stage::Read(round) = &mut slot.stage {
            round.hold_cancels(|Cancel { channel, group, id }| {
                kept.contains(channel) || lowest.get(&(channel.clone(), group.clone())).is_some_and(|other| other < id)
            });
        }
    }

    fn on_moved(
        &mut self,
        now: Time,
        stream: Stream,
        moves: &[Move],
        result: Result<Reply, Failure>,
        notes: &mut Notes,
    ) {
        let slot = self.slots.entry(stream).or_default();
        slot.moves.pop_front();
        let rows = moves.iter().map(|moved| &moved.row);
        let (causes, why): (Vec<&Row>, String) = match result {
            Ok(Reply::Locked(keys)) => (rows.filter(|row| keys.contains(&row.key)).collect(), LOCKED.to_owned()),
            Ok(other) => return debug_assert!(false, "{other:?} is no result of a move"),
            Err(failure) => match halve(moves, |moved| &moved.row.channel) {
                Some(halves) => return slot.moves.extend(halves),
                None => (rows.collect(), failure.into()),
            },
        };
        causes.iter().for_each(|row| notes.waiting.add(row, &why));
        let unmoved: BTreeSet<&String> = causes.iter().map(|row| &row.channel).collect();
        for Move { row, lane, .. } in moves {
            if !unmoved.contains(&row.channel) {
                if lane != REFUSED && *lane != row.lane {
                    self.lanes.on_entered(now, lane, row.id);
                }
            } else if row.lane == NEW {
                self.stalled.insert(row.channel.clone());
                slot.ids.clear();
            } else {
                slot.progress.insert(row.lane.clone(), Progress { is_stuck: true, ..Progress::default() });
            }
        }
    }

    /// An error ends the lease.
    pub(crate) fn on_response(
        &mut self,
        now: Time,
        stream: Stream,
        response: Result<(u16, Vec<u8>), String>,
        cx: &mut Context,
    ) -> Result<(), String> {
        let slot = self.slots.entry(stream).or_default();
        let Stage::Sent(round, timeout) = &mut slot.stage else { return Ok(()) };
        let ((status, body), is_late) = (response?, now >= *timeout);
        let result = round.on_response(status, &body, is_late, &mut cx.notes);
        if round.lacks_storage(stream == Stream::Slow) {
            self.offer_until = now + OFFER_FOR;
        }
        if let Stage::Sent(round, _) = std::mem::take(&mut slot.stage) {
            slot.stage = Stage::Ready(round);
        }
        result
    }

    /// Sends the requests that are ready, and ends the rounds that are complete.
    pub(crate) fn advance(&mut self, now: Time, cx: &mut Context, actions: &mut Vec<Action>) {
        let (deadline, lacks_claim) = (self.end(), self.missing_claim(&cx.settings).is_some());
        for (&stream, slot) in self.slots.iter_mut().filter(|(stream, _)| **stream != Stream::New || !lacks_claim) {
            let patience = if stream == Stream::Slow { LEASE } else { PATIENCE };
            slot.stage = match std::mem::take(&mut slot.stage) {
                Stage::Ready(mut round) => {
                    match round.next_request(cx.settings.body_bytes_max, now - slot.start, patience, &mut cx.notes) {
                        Some(body) => {
                            actions.push(Action::Send(stream, Request { body, deadline, patience }));
                            Stage::Sent(round, now + patience.min(deadline - now) / 2)
                        }
                        None => {
                            cx.on_published(stream, round.take_published());
                            let moves;
                            (moves, slot.progress) = round.finish();
                            slot.moves.extend((!moves.is_empty()).then(|| moves.into()));
                            Stage::Storing
                        }
                    }
                }
                other => other,
            };
            if matches!(slot.stage, Stage::Storing) && slot.moves.is_empty() && !cx.deletions.has(Some(stream)) {
                // The floor must not pass a row that could not be deleted.
                if cx.deletions.blocked().is_empty() {
                    self.floor.on_removed(&slot.ids);
                }
                for (lane, Progress { failures, .. }) in &slot.progress {
                    if failures.count > 0 && self.lanes.on_failed(lane) {
                        cx.notes.waiting = Note { count: cx.notes.waiting.count + failures.count, ..failures.clone() };
                    }
                }
                for LaneRead { lane, .. } in &slot.reads {
                    self.lanes.put_back(now, slot.start, lane, slot.progress.get(lane).cloned().unwrap_or_default());
                }
                if stream != Stream::New && slot.progress.values().all(|progress| progress.left == 0) {
                    slot.next = now + ((now - slot.start) * REST_FACTOR).min(REST_MAX);
                }
                *slot = Slot { next: slot.next, ..Slot::default() };
            }
        }
    }

    /// Cancels the requests in flight, and keeps only the receipts. No row moves, because it could overtake one without a result.
    pub(crate) fn abandon(self, cx: &mut Context, actions: &mut Vec<Action>) {
        actions.extend(self.in_flight().map(Action::Cancel));
        for (stream, slot) in self.slots {
            if let Stage::Ready(mut round) | Stage::Sent(mut round, _) = slot.stage {
                cx.on_published(stream, round.take_published());
            }
        }
    }
}

impl Context {
    fn on_published(&mut self, stream: Stream, rows: Vec<Row>) {
        self.metrics.published += rows.len() as u64;
        self.deletions.add(Some(stream), rows);
    }
}
