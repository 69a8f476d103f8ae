//! The rows of a task, and the counts that mirror the indexes.

use serde::{Deserialize, Serialize};

use crate::machine::clock::Moment;
use crate::machine::header::Queue;
use crate::machine::keys::{self, Key, Table};
use crate::machine::map::{Map, Result};
use crate::machine::rows;
use crate::machine::update::Update;
use crate::protocol::{Blob, ChannelKey, DeadReason};

/// What a task is charged in addition to its frame.
pub(in crate::machine) const TASK_CHARGE: u64 = 128;

/// In place of the size, which is always smaller: the record continues with a [`LongBody`].
const LONG_FORM: u32 = u32::MAX;

#[derive(Serialize, Deserialize)]
pub(super) struct Body {
    pub(super) size: u32,
    /// Milliseconds since 1970.
    pub(super) time: u64,
    /// Tasks that were added while a replica ran an older version have none.
    #[serde(skip)]
    pub(super) long: Option<LongBody>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct LongBody {
    /// The time and the sequence number in the task's first index row. They locate a task that has no state.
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
    /// It is stored only if it differs from its default, by [`TaskState::put`].
    #[serde(skip_serializing, deserialize_with = "trailing_or_default")]
    pub(super) extra: TaskExtra,
}

/// The part of a task's state that format 1 lacks.
#[derive(Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct TaskExtra {
    pub(super) group: Option<GroupId>,
    /// The length of its last error, or 0 if it has none.
    pub(super) error_bytes: u32,
    /// The queue's sequence number at the newest lease that was given one.
    pub(super) leased_at: u64,
}

fn trailing_or_default<'de, D: serde::Deserializer<'de>>(deserializer: D) -> std::result::Result<TaskExtra, D::Error> {
    rows::trailing(deserializer).map(Option::unwrap_or_default)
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
        }
    }

    pub(super) fn put(self, update: &mut Update, offset: u64) -> Result<()> {
        let key = state_key(update.channel, offset);
        if self.extra == TaskExtra::default() {
            return update.put(&key, &self);
        }
        // An optional field can be omitted only if nothing follows it.
        update.put(&key, &(TaskState { plain_leases: None, ..self }, self.plain_leases, Some(self.extra)))
    }
}

/// The first 128 bits of the SHA-256 digest of a group's name.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct GroupId([u64; 2]);

impl GroupId {
    pub(super) fn of(name: &str) -> Self {
        let digest = ring::digest::digest(&ring::digest::SHA256, name.as_bytes());
        let [high, low, _, _] = keys::suffix(digest.as_ref());
        GroupId([high, low])
    }

    pub(super) fn key(self, update: &Update, table: Table) -> Key {
        self.key_in(update.key(table))
    }

    pub(super) fn key_in(self, table: Key) -> Key {
        let GroupId([high, low]) = self;
        table.with(high).with(low)
    }
}

/// A task's row in an index.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) enum Position {
    Ready {
        time: u64,
        sequence: u64,
    },
    Delayed {
        time: u64,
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
        due: u64,
    },
}

impl Position {
    /// Whether the task takes up one of its group's places.
    fn is_active(self) -> bool {
        matches!(self, Position::Ready { .. } | Position::Delayed { .. } | Position::Leased { .. })
    }

    fn key(self, update: &Update, offset: u64) -> Key {
        match self {
            Position::Ready { time, sequence } => update.key(Table::Ready).with(time).with(sequence),
            Position::Delayed { time, sequence } => update.key(Table::Delayed).with(time).with(sequence),
            Position::Leased { deadline } => {
                update.key(Table::Leased).with(deadline.generation).with(deadline.time).with(offset)
            }
            Position::Dead { epoch, .. } => update.key(Table::Dead).with(epoch).with(offset),
            Position::Blocked { group, sequence, .. } => group.key(update, Table::Blocked).with(sequence),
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
    find_body(map, channel, offset)?.ok_or_else(|| rows::damaged(&body_key(channel, offset), "is missing"))
}

pub(super) fn find_body(map: &dyn Map, channel: ChannelKey, offset: u64) -> Result<Option<(Body, Blob)>> {
    let key = body_key(channel, offset);
    let Some((body, raw)) = rows::get_with_raw::<Body>(map, &key)? else { return Ok(None) };
    if body.size != LONG_FORM {
        return Ok(Some((body, Blob(raw))));
    }
    let ((size, long), frame) =
        postcard::take_from_bytes(&raw).map_err(|_| rows::damaged(&key, "has an unknown format"))?;
    Ok(Some((Body { size, time: body.time, long: Some(long) }, Blob(raw.slice_ref(frame)))))
}

impl Queue {
    fn count(&mut self, position: Position) -> Option<&mut u64> {
        match position {
            Position::Ready { .. } => Some(&mut self.counts.ready),
            Position::Delayed { .. } => Some(&mut self.counts.delayed),
            Position::Leased { .. } => Some(&mut self.counts.leased),
            Position::Dead { epoch, .. } => (epoch == self.dead_epoch).then_some(&mut self.counts.dead),
            Position::Blocked { .. } => Some(&mut self.extra.blocked),
        }
    }

    /// Adds a task to an index.
    pub(super) fn link(&mut self, update: &mut Update, offset: u64, position: Position) -> Result<()> {
        if let Some(count) = self.count(position) {
            *count += 1;
        }
        match position {
            Position::Delayed { time, .. } => update.wake_at(time),
            Position::Leased { deadline } => update.wake_at(deadline.time),
            Position::Dead { .. } => self.mark_unreported(update, offset)?,
            Position::Ready { .. } | Position::Blocked { .. } => {}
        }
        update.put(&position.key(update, offset), &offset)
    }

    /// Removes a task from an index.
    pub(super) fn unlink(&mut self, update: &mut Update, offset: u64, position: Position) -> Result<()> {
        let key = position.key(update, offset);
        if let Some(count) = self.count(position) {
            *count = count.checked_sub(1).ok_or_else(|| rows::damaged(&key, "is not counted"))?;
        }
        if let Position::Dead { .. } = position {
            self.unmark(update, offset)?;
        }
        update.map.remove(&key)
    }

    /// Moves a task to another position, and stores its state.
    pub(super) fn relink(&mut self, update: &mut Update, offset: u64, state: TaskState, to: Position) -> Result<()> {
        self.unlink(update, offset, state.position)?;
        self.link(update, offset, to)?;
        TaskState { position: to, ..state }.put(update, offset)?;
        let stays_active = to.is_active() && !(mutant!(UnblocksOnFailure) && matches!(to, Position::Delayed { .. }));
        match state.extra.group {
            Some(group) if state.position.is_active() && !stays_active => self.leave_group(update, group),
            _ => Ok(()),
        }
    }

    pub(super) fn delete(&mut self, update: &mut Update, offset: u64, mut state: TaskState) -> Result<()> {
        self.unlink(update, offset, state.position)?;
        self.remove_error(update, offset, &mut state)?;
        update.map.remove(&state_key(update.channel, offset))?;
        update.map.remove(&body_key(update.channel, offset))?;
        update.refund(TASK_CHARGE + state.frame_bytes);
        self.size = self.size.saturating_sub(1);
        self.bytes = self.bytes.saturating_sub(state.size.into());
        if self.size == 0 {
            (self.frame_max, self.extra.numbers_leases) = (0, false);
        }
        match state.extra.group {
            Some(group) if state.position.is_active() || mutant!(UnblocksOnAnyDelete) => {
                self.leave_group(update, group)
            }
            _ => Ok(()),
        }
    }

    /// Returns the position of a task that is ready from `time` on.
    pub(super) fn waiting_position(&mut self, update: &Update, time: u64) -> Position {
        self.sequence += 1;
        let sequence = self.sequence;
        if time <= update.now.time { Position::Ready { time, sequence } } else { Position::Delayed { time, sequence } }
    }
}
