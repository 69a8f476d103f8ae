//! How a work queue stores a task, and moves it between states. A task has an immutable `Body`, and a row in the *index* (ordered table) of
//! its `Position`. Once it is leased, or if it has a group, it also has a `TaskState`. To *link* or *unlink* a task is to add or remove its
//! index row, and to update the queue's counts.

use std::ops::Range;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::machine::clock::Moment;
use crate::machine::features::Feature;
use crate::machine::group_id::GroupId;
use crate::machine::header::Queue;
use crate::machine::keys::{self, Key, Table};
use crate::machine::map::{Direction, Map, Result};
use crate::machine::page::page_bytes;
use crate::machine::rows;
use crate::machine::update::Update;
use crate::machine::wall_clock::{Deadline, Due};
use crate::protocol::{Blob, ChannelKey, DeadReason, TaskResult};

/// The bytes that a task counts against the storage limits, in addition to its frame.
pub(super) const TASK_CHARGE: u64 = 128;

/// Removed rows leave tombstones, which the store merges into one range when a scan passes them. Some indexes are rarely scanned, so the
/// head of an index is scanned whenever one of this many tasks leaves it. Otherwise a later scan could have to pass millions.
const TASKS_PER_HEAD_SCAN: u64 = 512;
const HEAD_SCAN_ROWS: usize = 256;

/// Set in the sequence number of a blocked exclusive task. Those have their own range of the index, so that others can pass them.
pub(super) const EXCLUSIVE: u64 = 1 << 63;
/// Set in the sequence number of a task that is blocked only by its group's pause. See `group_pauses`.
pub(super) const PARKED: u64 = 1 << 62;
/// Both bits are set in the sequence number of a task that waits for its predecessor. See `successors`.
pub(super) const HELD: u64 = EXCLUSIVE | PARKED;

/// A marker in place of `Body::size`, which is always smaller. It says that the record continues with a [`LongBody`].
const LONG_FORM: u32 = u32::MAX;

#[derive(Serialize, Deserialize)]
pub(super) struct Body {
    pub(super) size: u32,
    /// Milliseconds since 1970.
    pub(super) time: u64,
    /// Tasks that were added before the store had a lease key have none.
    #[serde(skip)]
    pub(super) long: Option<LongBody>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct LongBody {
    /// The time and the sequence number in the task's first index row. They locate a task that has no state. From format 7 on,
    /// both are 0 if a task without a group has a state from the start.
    pub(super) first_position: (u64, u64),
    pub(super) group: Option<String>,
}

impl Body {
    pub(super) fn put(&self, update: &mut Update, offset: u64, frame: &[u8]) -> Result<()> {
        let key = body_key(update.channel, offset);
        match &self.long {
            Some(long) => rows::put(update.map, &key, &(LONG_FORM, self.time, self.size, long), frame),
            None => rows::put(update.map, &key, self, frame),
        }
    }

    /// Whether a task at this place in the ready index has never been leased and has no group. It then has no state.
    pub(super) fn is_untouched_at(&self, time: u64, sequence: u64) -> bool {
        self.long.as_ref().is_some_and(|long| long.group.is_none() && long.first_position == (time, sequence))
    }

    pub(super) fn group(&self) -> Option<&str> {
        self.long.as_ref()?.group.as_deref()
    }

    pub(super) fn into_group(self) -> Option<String> {
        self.long?.group
    }
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct TaskState {
    /// The number of the newest lease. Unlike the attempts, it is never reset.
    pub(super) leases: u64,
    pub(super) attempts: u32,
    /// Copied from the body, so that an ack need not read it.
    pub(super) size: u32,
    /// What the frame and the group are charged.
    pub(super) frame_bytes: u64,
    pub(super) position: Position,
    /// How many of the leases were issued before the partition had a lease key. `None` stands for all, and takes no bytes.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "rows::trailing")]
    pub(super) plain_leases: Option<u64>,
    /// Further state of the task. It is stored only if it differs from its default, by [`TaskState::put`].
    #[serde(skip_serializing, deserialize_with = "rows::trailing_or_default")]
    pub(super) extra: TaskExtra,
    /// When the last failed attempt was nacked, in milliseconds since 1970. [`TaskState::put`] stores it.
    #[serde(skip_serializing, deserialize_with = "rows::trailing")]
    pub(super) failed_at: Option<u64>,
    /// Stored like `extra`.
    #[serde(skip_serializing, deserialize_with = "rows::trailing_or_default")]
    pub(super) membership: Membership,
    /// Stored like `extra`.
    #[serde(skip_serializing, deserialize_with = "rows::trailing_or_default")]
    pub(super) terms: StartTerms,
}

/// A task's offset and its state.
pub(super) type Stored = (u64, TaskState);

/// What decides when the task starts, and whether it starts again.
#[derive(Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct StartTerms {
    pub(super) priority: i8,
    /// Whether it has a row in the rank index. See `priorities`.
    pub(super) is_ranked: bool,
    /// The offset of the first task whose place it has taken as a replacement. Its rank depends on that, so that edits cannot postpone it.
    pub(super) first_offset: Option<u64>,
    /// Whether it takes its turns in the group of [`Membership::owner`].
    pub(super) shares_owners_turn: bool,
    /// Present if it was added with `replace`, unless it is the run of a schedule. See `successors`.
    pub(super) identity: Option<u64>,
    /// Whether it has the attempts and the backoff of a task that it has replaced. See `superseded`.
    pub(super) has_inherited: bool,
    /// Whether it has lost its identity by becoming a dead letter.
    pub(super) was_dead: bool,
    /// Whether its group was cancelled during its current lease. See `superseded`.
    pub(super) is_cancelled: bool,
    /// The queue's sequence number at which a task with a group was last retried as a dead letter.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "rows::trailing")]
    pub(super) retried_at: Option<u64>,
}

/// How a task shares the places and the size of a group.
#[derive(Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct Membership {
    /// In an unordered queue: whether the task was added as a replacement, and so must not run beside another one of its group.
    pub(super) is_exclusive: bool,
    /// The group whose size a task without a group counts towards.
    pub(super) owner: Option<GroupId>,
}

/// The part of a task's state that format 1 lacks.
#[derive(Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct TaskExtra {
    pub(super) group: Option<GroupId>,
    /// The length of its last error and stack, or 0 if it has none.
    pub(super) error_bytes: u32,
    /// The queue's sequence number at the newest lease that was given one. From format 8 on, a dead letter has that of its death.
    pub(super) entered_at: u64,
}

impl TaskState {
    /// The state of a task that has never been leased.
    pub(super) fn new(size: u32, frame_bytes: u64, position: Position) -> Self {
        TaskState {
            leases: 0,
            attempts: 0,
            size,
            frame_bytes,
            position,
            plain_leases: None,
            extra: TaskExtra::default(),
            failed_at: None,
            membership: Membership::default(),
            terms: StartTerms::default(),
        }
    }

    pub(super) fn in_group(self, group: Option<GroupId>) -> Self {
        TaskState { extra: TaskExtra { group, ..self.extra }, ..self }
    }

    /// Returns the group whose size the task counts towards.
    pub(super) fn counted_in(&self) -> Option<GroupId> {
        self.extra.group.or(self.membership.owner)
    }

    /// Returns the group whose turns, limit and pause apply to the task.
    pub(super) fn turn_group(&self) -> Option<GroupId> {
        self.extra.group.or(self.membership.owner.filter(|_| self.terms.shares_owners_turn))
    }

    /// Whether the state of a new task follows from its body and its position.
    pub(super) fn is_plain(&self) -> bool {
        self.membership == Membership::default() && self.terms == StartTerms::default()
    }

    pub(super) fn put(self, update: &mut Update, offset: u64) -> Result<()> {
        let key = state_key(update.channel, offset);
        let has_membership = !self.is_plain();
        if self.extra == TaskExtra::default() && self.failed_at.is_none() && !has_membership {
            return update.put(&key, &self);
        }
        // An optional field can be omitted only if nothing follows it.
        let start = (TaskState { plain_leases: None, ..self }, self.plain_leases, Some(self.extra));
        if self.terms != StartTerms::default() {
            return update.put(&key, &(start, self.failed_at, Some(self.membership), Some(self.terms)));
        }
        if has_membership {
            return update.put(&key, &(start, self.failed_at, Some(self.membership)));
        }
        if self.failed_at.is_some() { update.put(&key, &(start, self.failed_at)) } else { update.put(&key, &start) }
    }
}

impl GroupId {
    pub(super) fn key(self, update: &Update, table: Table) -> Key {
        self.key_in(update.key(table))
    }
}

/// The value of a row in an index. It can also be read as just the offset.
#[derive(Serialize, Deserialize)]
pub(super) struct IndexRow {
    pub(super) offset: u64,
    /// From format 4 on, present if a ready task has never been leased. Its state then follows from its body, and need not be read.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "rows::trailing")]
    pub(super) never_leased: Option<()>,
    /// In an unordered queue, the log time at which a ready task became ready. [`Queue::link_with_state`] stores it.
    #[serde(skip_serializing, deserialize_with = "rows::trailing")]
    pub(super) ready_at: Option<u64>,
}

/// The value of a row in the leased or the dead index. It can also be read as just the offset. `S` is a string.
#[derive(Serialize, Deserialize)]
#[serde(bound(deserialize = "S: Deserialize<'de>"))]
struct LeasedRow<S> {
    offset: u64,
    /// Present from format 5 on.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "rows::trailing")]
    start: Option<LeaseStart<S>>,
}

/// When a lease has started, and who has it.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct LeaseStart<S = String> {
    /// Milliseconds since 1970.
    pub(super) time: Option<u64>,
    pub(super) worker: Option<S>,
}

impl LeaseStart {
    /// Returns the start of the last lease of a leased task or a dead letter, if that was in format 5.
    pub(super) fn read(map: &dyn Map, channel: ChannelKey, offset: u64, position: Position) -> Result<Option<Self>> {
        let (Position::Leased { .. } | Position::Dead { .. }) = position else { return Ok(None) };
        Ok(rows::require::<LeasedRow<String>>(map, &position.key(channel, offset))?.start)
    }
}

/// A task's row in an index.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Position {
    /// `time` is the log time at which the task became ready. In an unordered queue, it is the task's round.
    Ready {
        time: u64,
        sequence: u64,
    },
    Delayed {
        due: Due,
        sequence: u64,
    },
    Leased {
        deadline: Moment,
    },
    Dead {
        epoch: u64,
        reason: DeadReason,
    },
    /// `due` is when its delay ends.
    Blocked {
        group: GroupId,
        sequence: u64,
        due: Due,
    },
}

impl Position {
    /// Whether the task takes up one of the places of an ordered group.
    pub(super) fn is_active(self) -> bool {
        !matches!(self, Position::Blocked { .. } | Position::Dead { .. }) || self.is_parked() || self.is_held()
    }

    pub(super) fn is_parked(self) -> bool {
        matches!(self, Position::Blocked { sequence, .. } if sequence & HELD == PARKED)
    }

    pub(super) fn is_held(self) -> bool {
        matches!(self, Position::Blocked { sequence, .. } if sequence & HELD == HELD)
    }

    fn table(self) -> Table {
        match self {
            Position::Ready { .. } => Table::Ready,
            Position::Delayed { .. } => Table::Delayed,
            Position::Leased { .. } => Table::Leased,
            Position::Dead { .. } => Table::Dead,
            Position::Blocked { .. } => Table::Blocked,
        }
    }

    pub(super) fn key(self, channel: ChannelKey, offset: u64) -> Key {
        let index = Key::table(channel, self.table());
        match self {
            Position::Ready { time, sequence } | Position::Delayed { due: Due(time), sequence } => {
                index.with(time).with(sequence)
            }
            Position::Leased { deadline } => index.with(deadline.generation).with(deadline.time).with(offset),
            Position::Dead { epoch, .. } => index.with(epoch).with(offset),
            Position::Blocked { group, sequence, .. } => group.key_in(index).with(sequence),
        }
    }
}

pub(super) fn body_key(channel: ChannelKey, offset: u64) -> Key {
    Key::table(channel, Table::Bodies).with(offset)
}

pub(super) fn state_key(channel: ChannelKey, offset: u64) -> Key {
    Key::table(channel, Table::States).with(offset)
}

/// Returns the body of a task that an index lists.
pub(super) fn read_body(map: &dyn Map, channel: ChannelKey, offset: u64) -> Result<(Body, Blob)> {
    let key = body_key(channel, offset);
    let (body, raw) = rows::require_with_raw(map, &key)?;
    complete_body(&key, body, raw)
}

pub(super) fn find_body(map: &dyn Map, channel: ChannelKey, offset: u64) -> Result<Option<(Body, Blob)>> {
    let key = body_key(channel, offset);
    rows::get_with_raw(map, &key)?.map(|(body, raw)| complete_body(&key, body, raw)).transpose()
}

/// Takes the rest of the long form from a row's raw bytes.
fn complete_body(key: &[u8], body: Body, raw: Bytes) -> Result<(Body, Blob)> {
    if body.size != LONG_FORM {
        return Ok((body, Blob(raw)));
    }
    let ((size, long), frame) =
        postcard::take_from_bytes(&raw).map_err(|_| rows::damaged(key, "has an unknown format"))?;
    Ok((Body { size, time: body.time, long: Some(long) }, Blob(raw.slice_ref(frame))))
}

/// The bodies of listed tasks that fill a page, but at least one.
#[derive(Default)]
struct BodyPage {
    bodies: Vec<(Body, Blob)>,
    /// The size of the bodies, including the frame that did not fit.
    bytes: usize,
}

impl BodyPage {
    fn is_full(&self) -> bool {
        self.bytes > page_bytes()
    }

    fn add(&mut self, (body, frame): (Body, Blob)) {
        self.bytes += frame.0.len();
        if !self.is_full() || self.bodies.is_empty() {
            self.bodies.push((body, frame));
        }
    }

    fn scan(&mut self, map: &dyn Map, channel: ChannelKey, offsets: Range<u64>) -> Result<()> {
        let mut next = offsets.start;
        let range = body_key(channel, offsets.start)..body_key(channel, offsets.end);
        rows::scan(map, &range, Direction::Forward, |key, body, raw| {
            if keys::suffix(key) != [next] {
                return Ok(false);
            }
            next += 1;
            self.add(complete_body(key, body, Bytes::copy_from_slice(raw))?);
            Ok(!self.is_full())
        })?;
        if next < offsets.end && !self.is_full() {
            return Err(rows::damaged(&body_key(channel, next), "is missing"));
        }
        Ok(())
    }
}

/// Returns the bodies of as many of these tasks as fit into a page, but at least one. Consecutive offsets share one scan, which
/// costs about as much as reading a single row.
pub(super) fn read_bodies(map: &dyn Map, channel: ChannelKey, offsets: &[u64]) -> Result<Vec<(Body, Blob)>> {
    let mut page = BodyPage::default();
    for consecutive in offsets.chunk_by(|offset, next| offset + 1 == *next) {
        match *consecutive {
            _ if page.is_full() => break,
            [first, .., last] => page.scan(map, channel, first..last + 1)?,
            [only] => page.add(read_body(map, channel, only)?),
            [] => {}
        }
    }
    Ok(page.bodies)
}

/// Merges the tombstones at the head of an index, once in [`TASKS_PER_HEAD_SCAN`] offsets.
#[inline]
pub(super) fn scan_head(update: &Update, offset: u64, index: impl FnOnce() -> Key) -> Result<()> {
    if offset.is_multiple_of(TASKS_PER_HEAD_SCAN) {
        let (index, mut visited) = (index().all(), 0);
        update.map.scan(&index.start, &index.end, Direction::Forward, &mut |_, _| {
            visited += 1;
            visited < HEAD_SCAN_ROWS
        })?;
    }
    Ok(())
}

/// How a task ends.
#[derive(Clone, Copy)]
pub(super) enum End<'a> {
    /// An ack is late if its lease has ended. The task may then have another worker's lease.
    Acked {
        result: Option<&'a TaskResult>,
        is_late: bool,
    },
    Cancelled,
    Replaced,
}

impl Queue {
    fn count(&mut self, position: Position) -> Option<&mut u64> {
        match position {
            Position::Ready { .. } => Some(&mut self.counts.ready),
            Position::Delayed { .. } => Some(&mut self.counts.delayed),
            Position::Leased { .. } => Some(&mut self.counts.leased),
            Position::Dead { epoch, .. } => (epoch == self.dead_epoch).then_some(&mut self.counts.dead),
            Position::Blocked { .. } => Some(&mut self.blocked),
        }
    }

    /// Adds a task without a state to an index.
    pub(super) fn link(&mut self, update: &mut Update, offset: u64, position: Position) -> Result<()> {
        self.put_index_row(update, offset, IndexRow { offset, never_leased: None, ready_at: None }, position)
    }

    /// Adds a task to the index that its state names, and stores the state. It returns the task's actual position.
    pub(super) fn link_with_state(
        &mut self,
        update: &mut Update,
        offset: u64,
        mut state: TaskState,
    ) -> Result<Position> {
        // An unordered queue has done this when it chose the position, because the group's row counts its parked tasks.
        if matches!(state.position, Position::Ready { .. }) && !self.is_unordered {
            state.position = match self.holding_place(update, offset, &state)? {
                Some(held) => held,
                None => self.parking_place(update, &state)?.unwrap_or(state.position),
            };
        }
        self.add_rank(update, offset, &mut state)?;
        let is_ready = matches!(state.position, Position::Ready { .. });
        let is_new = update.has(Feature::StateHints) && state.leases == 0 && is_ready && state.is_plain();
        let never_leased = is_new.then_some(());
        if is_ready && self.is_unordered {
            self.put_index_row(update, offset, (offset, never_leased, Some(update.now.time)), state.position)?;
        } else {
            self.put_index_row(update, offset, IndexRow { offset, never_leased, ready_at: None }, state.position)?;
        }
        state.put(update, offset).map(|()| state.position)
    }

    /// Links a task that has been unlinked from the position in its state.
    pub(super) fn link_moved(
        &mut self,
        update: &mut Update,
        offset: u64,
        state: TaskState,
        to: Position,
    ) -> Result<()> {
        let position = self.link_with_state(update, offset, TaskState { position: to, ..state })?;
        self.move_in_census(update, offset, &state, position)
    }

    fn put_index_row(
        &mut self,
        update: &mut Update,
        offset: u64,
        row: impl Serialize,
        position: Position,
    ) -> Result<()> {
        if let Some(count) = self.count(position) {
            *count += 1;
        }
        match position {
            Position::Delayed { due, .. } => self.wake_when(update, due),
            Position::Leased { deadline } => update.wake_at(deadline.time),
            Position::Dead { .. } => {
                self.totals.dead += u64::from(update.has(Feature::QueueTotals));
                self.mark_unreported(update, offset)?;
            }
            Position::Ready { .. } | Position::Blocked { .. } => {}
        }
        update.put(&position.key(update.channel, offset), &row)
    }

    /// Removes a task from an index.
    pub(super) fn unlink(&mut self, update: &mut Update, offset: u64, position: Position) -> Result<()> {
        let key = position.key(update.channel, offset);
        if let Some(count) = self.count(position) {
            *count = count.checked_sub(1).ok_or_else(|| rows::damaged(&key, "is not counted"))?;
        }
        if let Position::Dead { .. } = position {
            self.unmark(update, offset)?;
        }
        update.map.remove(&key)?;
        scan_head(update, offset, || update.key(position.table()))
    }

    /// Removes a task from the index that its state names, and from the rank index.
    #[inline]
    pub(super) fn unlink_with_state(&mut self, update: &mut Update, offset: u64, state: &TaskState) -> Result<()> {
        self.remove_rank(update, offset, state)?;
        self.unlink(update, offset, state.position)
    }

    /// Moves a task to another position, and stores its state.
    pub(super) fn relink(&mut self, update: &mut Update, offset: u64, state: TaskState, to: Position) -> Result<()> {
        if update.has(Feature::LeaseDetails) && matches!(to, Position::Dead { .. }) {
            let start = LeaseStart::read(update.map, update.channel, offset, state.position)?;
            self.relink_with_start(update, offset, state, to, start)?;
        } else {
            self.unlink_with_state(update, offset, &state)?;
            let position = self.on_moved(update, offset, &state, to)?;
            self.link_moved(update, offset, state, position)?;
        }
        match state.extra.group {
            _ if self.is_unordered => Ok(()),
            Some(group) if state.position.is_active() && !to.is_active() => self.leave_group(update, group),
            _ => Ok(()),
        }
    }

    /// Moves a task to the leased or the dead index, and stores its state. Unlike [`Queue::relink`], it frees no place in an ordered group.
    pub(super) fn relink_with_start(
        &mut self,
        update: &mut Update,
        offset: u64,
        state: TaskState,
        to: Position,
        start: Option<LeaseStart<impl Serialize>>,
    ) -> Result<()> {
        self.unlink_with_state(update, offset, &state)?;
        self.on_moved(update, offset, &state, to)?;
        self.move_in_census(update, offset, &state, to)?;
        self.put_index_row(update, offset, LeasedRow { offset, start }, to)?;
        TaskState { position: to, terms: StartTerms { is_ranked: false, ..state.terms }, ..state }.put(update, offset)
    }

    /// Removes a task without freeing its place in its group.
    pub(super) fn remove_rows(
        &mut self,
        update: &mut Update,
        offset: u64,
        mut state: TaskState,
        end: End,
    ) -> Result<()> {
        if self.keeps_records() {
            self.record(update, offset, state, end)?;
        }
        self.unlink_with_state(update, offset, &state)?;
        self.remove_from_census(update, offset, &state)?;
        self.leave_successors(update, offset, &state)?;
        self.remove_error(update, offset, &mut state)?;
        update.map.remove(&state_key(update.channel, offset))?;
        update.map.remove(&body_key(update.channel, offset))?;
        update.refund(TASK_CHARGE + state.frame_bytes);
        self.size = self.size.saturating_sub(1);
        self.bytes = self.bytes.saturating_sub(state.size.into());
        Ok(())
    }

    pub(super) fn delete(&mut self, update: &mut Update, offset: u64, state: TaskState, end: End) -> Result<()> {
        self.remove_rows(update, offset, state, end)?;
        if self.size == 0 {
            self.frame_max = 0;
            self.numbers_leases = false;
        }
        match state.extra.group {
            _ if self.is_unordered => self.leave_turns(update, &state),
            Some(group) if state.position.is_active() => self.leave_group(update, group),
            Some(group) if matches!(state.position, Position::Blocked { .. }) => {
                group.on_blocked_deleted(update, offset)
            }
            _ => Ok(()),
        }
    }

    /// Returns the position of a task that is ready from `due` on.
    pub(super) fn waiting_position(&mut self, update: &Update, due: Due) -> Position {
        self.sequence += 1;
        let sequence = self.sequence;
        if update.is_due(due) {
            Position::Ready { time: update.wall_clock.ended_at(due), sequence }
        } else {
            Position::Delayed { due, sequence }
        }
    }

    /// Makes the queue's timer or its alarm fire no later than `due`.
    pub(super) fn wake_when(&mut self, update: &mut Update, due: Due) {
        match update.wall_clock.deadline(due) {
            Deadline::Wall(time) if !update.is_due(due) => {
                let alarm = &mut self.alarm;
                // 0 stands for no alarm, but a client can name that time too.
                *alarm = if *alarm == 0 { time } else { time.min(*alarm) }.max(1);
            }
            // Unfinished work queues behind that of other channels.
            Deadline::Wall(_) => update.wake_at(update.now.time),
            Deadline::Log(time) => update.wake_at(time),
        }
    }
}
