//! Copies newly published messages into durable feeds, atomically with their append. A *feed* is a channel that collects the messages of
//! several *source* histories, and a *record* is the feed's copy of one message.
//!
//! If a feed has a backlog or no room, the messages are marked as waiting instead, and the shard that owns the feed copies them later.

use super::{Machine, Writer};
use crate::machine::entry::Effect;
use crate::machine::feeds;
use crate::machine::map::{Map, Result};
use crate::machine::sessions::Outcome;
use crate::protocol::{
    Append, AppendOptions, Blob, ChannelKey, Cursor, Feeds, GroupRun, Kind, Message, Messages, Operation, Record,
    Target, Written,
};

/// The serial number under which all records are published. No client has it.
const FEED_WRITER: u64 = 0;

/// Returns the records with the cursors of the messages that follow `before`.
fn with_cursors(records: &[Record], before: Cursor) -> Messages {
    let complete = |(record, offset): (&Record, u64)| {
        let (mut frame, cursor) = (record.message.frame.0.to_vec(), u128::from(offset) << 64 | u128::from(before.log));
        if let Some(place) = frame.get_mut(record.cursor_at as usize..).and_then(|rest| rest.first_chunk_mut()) {
            *place = cursor.to_le_bytes();
        }
        Message { size: record.message.size, frame: Blob(frame.into()) }
    };
    records.iter().zip(before.offset + 1..).map(complete).collect()
}

/// Whether new records would overtake messages that the feed has yet to copy. If the feed is a queue, the waiting messages of all its
/// sources have priority for its free space.
fn has_backlog(map: &dyn Map, target: &Target, source: ChannelKey) -> Result<bool> {
    if feeds::lag(map, target.feed)? == 0 {
        return Ok(false);
    }
    Ok(!matches!(target.settings.kind, Kind::History { .. }) || feeds::position(map, target.feed, source)?.is_some())
}

impl Machine {
    /// `operation` is an append with these options.
    pub(super) fn append_with_records(
        &mut self,
        map: &mut dyn Map,
        (writer, source): (Writer, ChannelKey),
        options: &AppendOptions,
        operation: Operation,
        effects: &mut Vec<Effect>,
    ) -> Result<Outcome> {
        let before = self.headers.get(map, source)?.last();
        let time = operation.append().map_or(0, |append| append.time);
        let outcome = self.run(map, (writer, source), operation, effects)?;
        let (Ok(Written::Appended(end)), Some(records), Some(Feeds { name, keys })) =
            (outcome, &options.records, &options.feeds)
        else {
            return Ok(outcome);
        };
        // A retry gets the cursor of the stored messages.
        if end.offset <= before {
            return Ok(outcome);
        }
        let (messages, mut recorded) = (with_cursors(&records.records, self.now.cursor(source, before)), 0);
        for (target, bit) in records.targets.iter().zip(0..u64::BITS) {
            if has_backlog(map, target, source)? {
                continue;
            }
            let run = || GroupRun { group: Some(name.clone()), count: messages.len() as u32 };
            let groups = Vec::from_iter(target.is_grouped.then(run));
            let append = Append::new(target.settings, FEED_WRITER, time, messages.clone());
            let append = Append { quota: target.quota, ..append }.with(AppendOptions { groups, ..AppendOptions::NONE });
            if self.run(map, (writer, target.channel), Operation::Append(append), effects)?.is_ok() {
                recorded |= 1 << bit;
            }
        }
        let has_records = |feed: &ChannelKey| {
            let mut targets = records.targets.iter().zip(0..u64::BITS);
            targets.any(|(target, bit)| target.feed == *feed && recorded >> bit & 1 == 1)
        };
        let waiting: Vec<_> = keys.iter().copied().filter(|feed| !has_records(feed)).collect();
        if !waiting.is_empty() {
            self.update(map, source, effects, |_, update, effects| {
                feeds::add(update, name, &waiting, before..end.offset, effects)
            })?;
        }
        Ok(Ok(Written::Recorded(end, recorded)))
    }
}
