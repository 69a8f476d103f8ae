//! Stores the messages of a durable history, and *trims* (deletes) those beyond its retention limits on count, bytes and age.
//!
//! Whether retention keeps a message follows from its row and the channel's header. Readers therefore see exact limits, while rows are
//! deleted in batches. From storage format 3 on, an append deletes whole *spans* (blocks of 32 messages) beyond the count limit without
//! reading them.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::clock::after;
use super::features::Feature;
use super::header::History;
use super::keys::{self, Key, Table};
use super::map::{Direction, Map, Result};
use super::rows;
use super::spans::{Span, Spans, span_end};
use super::update::{Update, effort};
use crate::protocol::{Append, ChannelKey, Publisher};

/// The bytes that a message counts against the storage limits, in addition to its frame.
pub(super) const MESSAGE_CHARGE: u64 = 64;
/// An append deletes rows once about this many messages or bytes exceed the limits.
const TRIM_MESSAGES: u64 = 32;
const TRIM_BYTES: u64 = 32 << 10;
/// Expired rows are deleted an eighth of their TTL later, within these bounds, so that one timer deletes many.
const TRIM_DELAY_MIN_MS: u64 = 1_000;
const TRIM_DELAY_MAX_MS: u64 = 60_000;

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct MessageRow {
    /// The sizes of all earlier messages.
    bytes_before: u64,
    size: u32,
    pub(super) log_time: u64,
    pub(super) publisher: Publisher,
    /// Milliseconds since 1970.
    pub(super) time: u64,
    /// Whether it is the first message of its append.
    pub(super) starts_batch: bool,
}

pub(super) fn message_key(channel: ChannelKey, offset: u64) -> Key {
    Key::table(channel, Table::Messages).with(offset)
}

/// Visits the messages at `offsets` until `visit` returns `false`. All of them must exist.
pub(super) fn scan_messages(
    map: &dyn Map,
    channel: ChannelKey,
    mut offsets: Range<u64>,
    direction: Direction,
    mut visit: impl FnMut(u64, MessageRow, &[u8]) -> bool,
) -> Result<()> {
    if offsets.is_empty() {
        return Ok(());
    }

    let range = message_key(channel, offsets.start)..message_key(channel, offsets.end);
    let mut next = || if direction == Direction::Forward { offsets.next() } else { offsets.next_back() };
    let mut wants_more = true;
    rows::scan(map, &range, direction, |key, row, frame| {
        let [offset] = keys::suffix(key);
        if next() != Some(offset) {
            return Err(rows::damaged(key, "is next to a missing message"));
        }
        wants_more = visit(offset, row, frame);
        Ok(wants_more)
    })?;

    match next() {
        Some(offset) if wants_more => Err(rows::damaged(&message_key(channel, offset), "is missing")),
        _ => Ok(()),
    }
}

impl History {
    /// Returns the offset after the newest message that retention may remove.
    pub(super) fn removable_end(&self) -> u64 {
        self.last + 1 - u64::from(self.is_closed)
    }

    /// Returns the first offset that the limit on the number of messages keeps, and that earlier settings have not removed.
    pub(super) fn first_by_size(&self) -> u64 {
        self.removable_end().saturating_sub(self.size_max).max(self.trimmed.max(self.removed) + 1)
    }

    /// Returns whether it stores more messages or bytes than its limits allow.
    pub(super) fn exceeds_limits(&self) -> bool {
        self.trimmed + 1 < self.first_by_size() || self.bytes_appended - self.bytes_trimmed > self.bytes_max
    }

    /// Returns whether a message is within the limits on bytes and age. If it is, so are all later ones.
    pub(super) fn retains(&self, row: &MessageRow, time: u64) -> bool {
        self.bytes_appended.saturating_sub(row.bytes_before) <= self.bytes_max
            && time < after(row.log_time, self.ttl_ms)
    }

    pub(super) fn append(&mut self, update: &mut Update, append: &Append, publisher: Publisher) -> Result<()> {
        self.append_at(update, append, publisher, update.now.time)
    }

    /// Appends messages that were published at `log_time`.
    pub(super) fn append_at(
        &mut self,
        update: &mut Update,
        append: &Append,
        publisher: Publisher,
        log_time: u64,
    ) -> Result<()> {
        let time = append.time;
        let keeps_spans = update.has(Feature::Spans) && Spans::can_cover(self.size_max);
        for (number, message) in (1..).zip(&append.messages) {
            self.is_closed = append.closes && number == append.messages.len();
            let size = if self.is_closed { 0 } else { message.size };
            let bytes_before = self.bytes_appended;
            let row = MessageRow { bytes_before, size, log_time, publisher, time, starts_batch: number == 1 };
            self.last += 1;
            self.bytes_appended += u64::from(size);
            rows::put(update.map, &message_key(update.channel, self.last), &row, &message.frame.0)?;
            let charge = MESSAGE_CHARGE + message.frame.0.len() as u64;
            update.charged += charge;
            if keeps_spans {
                update.spans.on_appended(Span { last: self.last, bytes_end: self.bytes_appended, charge });
            }
            // Each appended message adds to the budget for deletions, so that trimming keeps up with appends of any size.
            update.budget += effort(message.frame.0.len());
        }
        update.wake_at(self.trim_time(log_time));
        if update.has(Feature::Spans) {
            self.trim_spans(update)?;
        }
        if self.is_closed || self.has_batch_to_trim() {
            self.trim(update)?;
        }
        Ok(())
    }

    /// Deletes the spans that the limit on the number of messages hides completely.
    fn trim_spans(&mut self, update: &mut Update) -> Result<()> {
        let first = self.trimmed + 1;
        while span_end(self.trimmed + 1) < self.first_by_size() && update.budget > 0 {
            let end = span_end(self.trimmed + 1);
            let span = match update.spans.take(end) {
                Some(span) => span,
                None => self.read_span(update, end)?,
            };
            update.spend(effort(span.charge as usize).max((end - self.trimmed) as usize));
            update.refund(span.charge);
            self.trimmed = end;
            self.bytes_trimmed = span.bytes_end;
        }
        self.remove_trimmed(update, first)
    }

    fn read_span(&self, update: &Update, end: u64) -> Result<Span> {
        let mut span = Span { last: end, bytes_end: 0, charge: 0 };
        scan_messages(update.map, update.channel, self.trimmed + 1..end + 1, Direction::Forward, |_, row, frame| {
            span.bytes_end = row.bytes_before + u64::from(row.size);
            span.charge += MESSAGE_CHARGE + frame.len() as u64;
            true
        })?;
        Ok(span)
    }

    /// Removes the rows from `first` up to `trimmed`.
    fn remove_trimmed(&mut self, update: &mut Update, first: u64) -> Result<()> {
        if self.trimmed >= self.removed {
            self.removed = 0;
        }
        if self.trimmed < first {
            return Ok(());
        }
        update.map.remove_range(&message_key(update.channel, first), &message_key(update.channel, self.trimmed + 1))
    }

    /// Returns when to delete a message that was appended at `log_time`.
    fn trim_time(&self, log_time: u64) -> u64 {
        after(log_time, self.ttl_ms).saturating_add((self.ttl_ms / 8).clamp(TRIM_DELAY_MIN_MS, TRIM_DELAY_MAX_MS))
    }

    /// Estimates from the average message size whether enough rows exceed the limits.
    fn has_batch_to_trim(&self) -> bool {
        let (count, bytes) = (self.last - self.trimmed, self.bytes_appended - self.bytes_trimmed);
        let average = (bytes / count.max(1)).max(1);
        let (excess_count, excess_bytes) = (count.saturating_sub(self.size_max), bytes.saturating_sub(self.bytes_max));
        excess_count.max(excess_bytes / average) >= TRIM_MESSAGES
            || excess_bytes.max(excess_count * average) >= TRIM_BYTES
    }

    /// Deletes rows that readers no longer see, and sets the timer for the others.
    pub(super) fn trim(&mut self, update: &mut Update) -> Result<()> {
        let first = self.trimmed + 1;
        let first_by_size = self.first_by_size();
        let time = update.now.time;
        let mut budget = update.budget;
        let mut refund = 0;
        let mut due = None;
        let offsets = first..self.removable_end();
        scan_messages(update.map, update.channel, offsets, Direction::Forward, |offset, row, frame| {
            if offset >= first_by_size && self.retains(&row, time) {
                due = Some(self.trim_time(row.log_time));
            } else if budget == 0 {
                due = Some(time);
            } else {
                budget = budget.saturating_sub(effort(frame.len()));
                let charge = MESSAGE_CHARGE + frame.len() as u64;
                refund += charge;
                update.spans.on_deleted(offset, charge);
                self.trimmed = offset;
                self.bytes_trimmed = row.bytes_before + u64::from(row.size);
            }
            due.is_none()
        })?;
        self.remove_trimmed(update, first)?;
        update.budget = budget;
        update.refund(refund);
        if let Some(due) = due {
            update.wake_at(due);
        }
        Ok(())
    }
}
