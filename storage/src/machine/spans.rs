//! Caches the byte totals of a durable history's messages, so that an append can delete old messages without reading them.
//!
//! A *span* is 32 messages that end at a multiple of 32. The totals are only in memory, and affect no result: a span that is not
//! known here is read instead.

use std::collections::VecDeque;

const SPAN_MESSAGES: u64 = 32;
/// The most spans per channel. A longer history reads what it deletes.
const SPANS_MAX: usize = 1_024;

#[derive(Clone, Copy)]
pub(super) struct Span {
    /// The offset of its newest message.
    pub(super) last: u64,
    /// The sizes of all messages of the history up to that one.
    pub(super) bytes_end: u64,
    /// The bytes that its remaining messages count against the storage limits.
    pub(super) charge: u64,
}

/// Returns the last offset of the span that has `offset`.
pub(super) fn span_end(offset: u64) -> u64 {
    offset.next_multiple_of(SPAN_MESSAGES)
}

/// Oldest first.
#[derive(Default)]
pub(super) struct Spans(VecDeque<Span>);

impl Spans {
    /// Whether the spans of a history with this limit on its messages are worth keeping.
    pub(super) fn can_cover(size_max: u64) -> bool {
        size_max / SPAN_MESSAGES + 2 <= SPANS_MAX as u64
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.0.capacity() * size_of::<Span>()
    }

    /// Adds a message, which is given as a span of its own.
    pub(super) fn on_appended(&mut self, message: Span) {
        if message.last % SPAN_MESSAGES == 1 {
            if self.0.len() == SPANS_MAX {
                self.0.pop_front();
            }
            self.0.push_back(message);
        } else if let Some(span) = self.0.back_mut().filter(|span| span.last + 1 == message.last) {
            *span = Span { charge: span.charge + message.charge, ..message };
        }
    }

    /// Notes that the oldest message has been deleted on its own.
    pub(super) fn on_deleted(&mut self, offset: u64, charge: u64) {
        let Some(span) = self.0.front_mut().filter(|span| span_end(span.last) == span_end(offset)) else { return };
        if offset == span_end(offset) {
            self.0.pop_front();
        } else {
            span.charge = span.charge.saturating_sub(charge);
        }
    }

    /// Removes the span with the oldest message, which ends at `end`. Returns it if all its messages were counted.
    pub(super) fn take(&mut self, end: u64) -> Option<Span> {
        self.0.pop_front_if(|span| span_end(span.last) == end).filter(|span| span.last == end)
    }
}
