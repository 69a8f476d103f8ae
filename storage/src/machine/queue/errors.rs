//! Stores the error message and the stack trace with which a worker last nacked a task, as far as the storage limits allow.

use serde::{Deserialize, Serialize};

use super::rows::TaskState;
use crate::machine::features::Feature;
use crate::machine::header::Queue;
use crate::machine::keys::{Key, Table};
use crate::machine::map::Result;
use crate::machine::update::Update;
use crate::machine::{groups, rows};
use crate::protocol::{ChannelKey, Quota};

/// The bytes that an error counts against the storage limits, in addition to its text.
const ERROR_CHARGE: u64 = 48;

#[derive(Default, Serialize, Deserialize)]
pub(super) struct ErrorRow {
    /// Empty if the nack had only a stack.
    pub(super) error: String,
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "rows::trailing")]
    pub(super) stack: Option<String>,
}

impl ErrorRow {
    fn bytes(&self) -> u64 {
        (self.error.len() + self.stack.as_ref().map_or(0, String::len)) as u64
    }
}

/// How many more bytes the store and the queue's namespace have for a task's error, without and with its stack.
#[derive(Clone, Copy)]
pub(in crate::machine) struct ErrorRoom {
    error: u64,
    with_stack: u64,
}

impl ErrorRoom {
    /// Stacks are often larger than their tasks. When many tasks fail, stacks must leave room for new tasks, so they are stored only while
    /// less than half of each limit is used.
    pub(in crate::machine) fn new(
        update: &Update,
        store_room: u64,
        store_bytes_max: u64,
        quota: Option<Quota>,
    ) -> Result<Self> {
        let reserved = if update.has(Feature::ErrorReserve) { store_bytes_max / 2 } else { 0 };
        let mut room = ErrorRoom { error: store_room, with_stack: store_room.saturating_sub(reserved) };
        if let Some(Quota { group, bytes_max }) = quota {
            let left = bytes_max.saturating_sub(groups::charge(update.map, group)?);
            room.error = room.error.min(left);
            room.with_stack = room.with_stack.min(left.saturating_sub(bytes_max / 2));
        }
        Ok(room)
    }
}

pub(super) fn error_key(channel: ChannelKey, offset: u64) -> Key {
    Key::table(channel, Table::Errors).with(offset)
}

impl Queue {
    /// Replaces a task's error. The new one is dropped if it exceeds the queue's `bytes`, or `room`. The caller stores the state.
    pub(super) fn set_error(
        &mut self,
        update: &mut Update,
        offset: u64,
        state: &mut TaskState,
        mut row: ErrorRow,
        room: ErrorRoom,
    ) -> Result<()> {
        self.remove_error(update, offset, state)?;
        if self.bytes + row.bytes() > self.bytes_max / 2 || ERROR_CHARGE + row.bytes() > room.with_stack {
            row.stack = None;
        }
        let Ok(length @ 1..) = u32::try_from(row.bytes()) else { return Ok(()) };
        let bytes = u64::from(length);
        if self.bytes + bytes > self.bytes_max || ERROR_CHARGE + bytes > room.error {
            return Ok(());
        }
        state.extra.error_bytes = length;
        self.bytes += bytes;
        update.charged += ERROR_CHARGE + bytes;
        update.put(&error_key(update.channel, offset), &row)
    }

    pub(super) fn remove_error(&mut self, update: &mut Update, offset: u64, state: &mut TaskState) -> Result<()> {
        let bytes = u64::from(std::mem::take(&mut state.extra.error_bytes));
        if bytes == 0 {
            return Ok(());
        }
        self.bytes = self.bytes.saturating_sub(bytes);
        update.refund(ERROR_CHARGE + bytes);
        update.map.remove(&error_key(update.channel, offset))
    }
}
