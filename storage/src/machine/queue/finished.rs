//! Writes, expires and lists the *records* of a work queue's finished tasks. A record lets clients look up a task's outcome for as long as
//! the queue's `keep` setting says. `task_records` stores the records of all queues.

use serde::{Deserialize, Serialize};

use super::listing::TaskReader;
use super::rows::{End, Position, TaskState, read_body};
use crate::machine::features::Feature;
use crate::machine::group_id::GroupId;
use crate::machine::header::Queue;
use crate::machine::map::Result;
use crate::machine::page::page_bytes;
use crate::machine::rows;
use crate::machine::task_records::{self, ListedRecord, NewRecord, record_key};
use crate::machine::update::{Update, step_rows};
use crate::protocol::{Blob, Cursor, Ending, Execution, Failure, ListPosition, Placement, TaskInfo, TaskStatus};

/// Records expire up to this much late, so that those of a busy queue share a timer and a scan.
const EXPIRY_DELAY_MS: u64 = 1_000;

/// The record of a task with a priority starts with this byte and the priority. No `Ending` starts like that.
const WITH_PRIORITY: u8 = u8::MAX;

/// The row of a record. Its raw bytes are the task's frame.
#[derive(Serialize, Deserialize)]
struct RecordRow {
    ending: Ending,
    attempts: u32,
    leases: u64,
    time: u64,
    group: Option<String>,
    error: Option<String>,
    failure: Failure,
    execution: Execution,
}

/// Different groups can have the same hash.
fn hash_of(group: Option<GroupId>) -> u32 {
    group.map_or(0, GroupId::short)
}

impl Queue {
    /// Stores the record of a task whose rows are about to be removed.
    pub(super) fn record(&mut self, update: &mut Update, offset: u64, state: TaskState, end: End) -> Result<()> {
        let (ending, result, is_late) = match end {
            End::Acked { result, is_late } => (Ending::Succeeded, result.cloned(), is_late),
            End::Cancelled => (Ending::Cancelled, None, false),
            End::Replaced => (Ending::Replaced, None, false),
        };
        let (body, frame) = read_body(update.map, update.channel, offset)?;
        let TaskInfo { attempts, leases, time, group, error, frame, failure, execution, .. } =
            self.reader(update).info(offset, state, body, frame)?;

        let is_running = matches!(state.position, Position::Leased { deadline } if update.now < deadline);
        // After a late ack, the running lease is a later attempt, and not the one that has finished the task.
        let attempt = if is_running && !is_late { execution } else { Execution::default() };
        // The clocks of nodes differ, but a task must not seem to end before it has started.
        let finished_at = update.wall_time().map(|now| now.max(attempt.started_at.unwrap_or(time)));
        let execution = Execution { finished_at, result, ..attempt };

        let group_hash = hash_of(group.as_deref().map(GroupId::of));
        let row = RecordRow { ending, attempts, leases, time, group, error, failure, execution };
        let key = record_key(update.channel, offset);
        let value = match state.terms.priority {
            0 => rows::encode(&key, &row, &frame.0)?,
            priority => rows::encode(&key, &(WITH_PRIORITY, priority, row), &frame.0)?,
        };
        let record = NewRecord { channel: update.channel, offset, value, group_hash, time: update.now.time };
        let replaces_records = update.has(Feature::RecordReplacement);
        update.task_records.insert(update.map, record, update.usage, replaces_records)?;
        self.oldest_record.get_or_insert(update.now.time);
        self.wake_for_records(update);
        Ok(())
    }

    /// The log time at which the oldest record is deleted.
    fn next_expiry(&self) -> Option<u64> {
        let oldest = self.oldest_record?;
        Some(if self.keeps_records() { oldest + u64::from(self.keep_ms) + EXPIRY_DELAY_MS } else { oldest })
    }

    fn wake_for_records(&self, update: &mut Update) {
        if let Some(time) = self.next_expiry() {
            update.wake_at(time);
        }
    }

    pub(super) fn expire_records(&mut self, update: &mut Update) -> Result<()> {
        if self.next_expiry().is_some_and(|time| time <= update.now.time) {
            let before =
                if self.keeps_records() { update.now.time.saturating_sub(self.keep_ms.into()) } else { u64::MAX };
            self.oldest_record = update.task_records.expire(update.map, update.channel, before, &mut update.budget)?;
        }
        self.wake_for_records(update);
        Ok(())
    }
}

impl TaskReader<'_> {
    pub(in crate::machine) fn get_record(&self, cursor: Cursor) -> Result<Option<TaskInfo>> {
        if cursor != self.now.cursor(self.channel, cursor.offset) {
            return Ok(None);
        }
        let key = record_key(self.channel, cursor.offset);
        let Some(((), value)) = rows::get_with_raw(self.map, &key)? else { return Ok(None) };
        let (priority, row) = match &value[..] {
            [WITH_PRIORITY, priority, row @ ..] => (priority.cast_signed(), row),
            row => (0, row),
        };
        let (RecordRow { ending, attempts, leases, time, group, error, failure, execution }, frame) =
            postcard::take_from_bytes(row).map_err(|_| rows::damaged(&key, "has an unknown format"))?;
        let (status, frame) = (TaskStatus::Finished(ending), Blob(value.slice_ref(frame)));
        let placement = Placement { priority, due: None };
        Ok(Some(TaskInfo {
            cursor,
            status,
            attempts,
            leases,
            time,
            group,
            error,
            frame,
            failure,
            execution,
            placement,
        }))
    }

    /// Returns a page of records, newest first, and where to continue if there are more.
    pub(super) fn list_records(
        &self,
        group: Option<GroupId>,
        after: Option<ListPosition>,
        limit: usize,
    ) -> Result<(Vec<TaskInfo>, Option<ListPosition>)> {
        let examined_max = if group.is_some() { step_rows() } else { limit };
        let before = after.map_or(u64::MAX, |ListPosition([sequence, ..])| sequence);
        let newest = task_records::newest(self.map, self.channel, before, examined_max + 1)?;
        let (mut records, mut bytes, mut last) = (Vec::new(), 0, after);
        for (examined, ListedRecord { sequence, offset, group_hash }) in newest.into_iter().enumerate() {
            if examined == examined_max || records.len() == limit {
                return Ok((records, last));
            }
            if group.is_some() && group_hash.is_some_and(|hash| hash != hash_of(group)) {
                last = Some(ListPosition([sequence, 0, 0]));
                continue;
            }
            let record = self.get_record(self.now.cursor(self.channel, offset))?;
            let record = record.ok_or_else(|| rows::damaged(&record_key(self.channel, offset), "is missing"))?;
            // The records of other groups count too, because they were read.
            bytes += record.bytes();
            if bytes > page_bytes() && examined > 0 {
                return Ok((records, last));
            }
            if group.is_none() || record.group.as_deref().map(GroupId::of) == group {
                records.push(record);
            }
            last = Some(ListPosition([sequence, 0, 0]));
        }
        Ok((records, None))
    }
}
