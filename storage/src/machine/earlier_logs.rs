//! Keeps the cursors of clients valid across a restore or a recovery. Each of those starts a *generation*, in which every channel has a new
//! *log id*, the prefix of its cursors. An *earlier log* is a channel's sequence of messages under a previous id.
//!
//! A new generation changes every log id, because the offsets that were lost are given out again. The offsets that have survived
//! keep their meaning, and a row records up to where. A task, a feed's record and a webhook's request therefore keep the cursor that
//! their message was published with, which applications use as an idempotency key.
//!
//! The rows are written before the new group starts, and no stored state depends on them. The leader replaces earlier cursors before
//! it proposes a command, and only results show them, so replicas of versions without these rows apply the same changes.

use super::clock::Moment;
use super::entry::Command;
use super::keys::{self, Key, Table};
use super::map::{Direction, Map, Result};
use super::rows;
use crate::protocol::{ChannelKey, Cursor, Lease, Operation, Write};

/// Records that the offsets of the current generation up to `last` stay valid.
pub(super) fn record(map: &mut dyn Map, channel: ChannelKey, now: Moment, last: u64) -> Result<()> {
    rows::put(map, &Key::table(channel, Table::EarlierLogs).with(now.generation), &last, &[])
}

/// Returns the last valid cursor of the oldest earlier log that `matches`.
fn find(map: &dyn Map, channel: ChannelKey, matches: impl Fn(Cursor) -> bool) -> Result<Option<Cursor>> {
    let mut found = None;
    rows::scan(map, &Key::table(channel, Table::EarlierLogs).all(), Direction::Forward, |key, offset, _| {
        let [generation] = keys::suffix(key);
        found = Some(Cursor { log: channel.log(generation), offset }).filter(|last| matches(*last));
        Ok(found.is_none())
    })?;
    Ok(found)
}

/// Returns the current cursor for an earlier one that is still valid. Any other cursor is returned unchanged.
pub(super) fn renew(map: &dyn Map, channel: ChannelKey, now: Moment, cursor: Cursor) -> Result<Cursor> {
    let current = now.cursor(channel, cursor.offset);
    let covers = |last: Cursor| last.log == cursor.log && cursor.offset <= last.offset;
    Ok(if cursor == current || find(map, channel, covers)?.is_some() { current } else { cursor })
}

/// The inverse of [`renew`]: returns the cursor that a message was published with.
pub(super) fn original(map: &dyn Map, channel: ChannelKey, now: Moment, cursor: Cursor) -> Result<Cursor> {
    if now.generation <= 1 || cursor != now.cursor(channel, cursor.offset) {
        return Ok(cursor);
    }
    let last = find(map, channel, |last| cursor.offset <= last.offset)?;
    Ok(Cursor { log: last.map_or(cursor.log, |last| last.log), ..cursor })
}

/// Returns whether a lease that this generation does not know may have been issued by an earlier one.
pub(super) fn may_have_issued(map: &dyn Map, channel: ChannelKey, now: Moment, lease: Lease) -> Result<bool> {
    Ok(now.may_have_replaced(channel, original(map, channel, now, lease.task)?))
}

/// Renews the cursors of a command. That revives no lease of an earlier generation, because its serial depends on the log id.
pub(super) fn renew_all(map: &dyn Map, now: Moment, command: &mut Command) -> Result<()> {
    let renew = |channel, cursor: &mut Cursor| renew(map, channel, now, *cursor).map(|current| *cursor = current);
    let (channel, operation) = match command {
        Command::Write { write: Write { channel, operation, .. }, .. } => (*channel, operation),
        Command::Lease { channel, acks: Some(acks), .. } => {
            return acks.iter_mut().try_for_each(|lease| renew(*channel, &mut lease.task));
        }
        _ => return Ok(()),
    };
    match operation {
        Operation::Cancel(task)
        | Operation::Run(task)
        | Operation::Retry { task: Some(task), .. }
        | Operation::Discard(Some(task)) => renew(channel, task),
        Operation::Disconnect(leases) => leases.iter_mut().try_for_each(|lease| renew(channel, &mut lease.task)),
        Operation::Reported(tasks) => tasks.iter_mut().try_for_each(|(task, _)| renew(channel, task)),
        Operation::Copied(sources) => sources.iter_mut().try_for_each(|(source, cursor)| renew(*source, cursor)),
        _ => operation.lease_mut().map_or(Ok(()), |lease| renew(channel, &mut lease.task)),
    }
}

/// Returns the last valid cursor of an earlier log.
pub(super) fn end(map: &dyn Map, channel: ChannelKey, log: u64) -> Result<Option<Cursor>> {
    find(map, channel, |last| last.log == log)
}

/// If the message after `offset` was published in an earlier log, returns the last valid cursor of that log.
pub(super) fn origin(map: &dyn Map, channel: ChannelKey, offset: u64) -> Result<Option<Cursor>> {
    find(map, channel, |last| offset < last.offset)
}
