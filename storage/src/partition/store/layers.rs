//! The merging iterator of the LSM store. A *layer* is the changes in memory, a sorted run on disk, or the file of wrs 0.4. Each yields
//! *spans* (rows and removed key ranges), and a span hides whatever older layers have in its range.

use super::changes::{Changes, RemovedCursor, WrittenCursor};
use super::legacy::LegacyCursor;
use super::run::RunCursor;
use super::span::Span;
use crate::machine::{Direction, KeyBytes, StoreError};

/// A position in one layer. It moves in one direction only.
pub(super) enum Cursor<'a> {
    Written(WrittenCursor<'a>),
    Removed(RemovedCursor<'a>),
    Run(RunCursor<'a>),
    Legacy(Box<LegacyCursor<'a>>),
}

impl<'a> Cursor<'a> {
    /// The two layers of `changes`, newest first.
    pub(super) fn of_changes(changes: &'a Changes) -> impl Iterator<Item = Cursor<'a>> {
        changes.written().map(Cursor::Written).into_iter().chain(changes.removed().map(Cursor::Removed))
    }

    /// Moves to the first span that ends after `position`, or backwards to the last that starts before it. It may return `None`
    /// for a span beyond `limit`.
    fn seek(&mut self, position: &[u8], limit: &[u8], direction: Direction) -> Result<Option<Span<'_>>, StoreError> {
        match self {
            Cursor::Written(cursor) => Ok(cursor.seek(position, direction)),
            Cursor::Removed(cursor) => Ok(cursor.seek(position, direction)),
            Cursor::Run(cursor) => cursor.seek(position, limit, direction),
            Cursor::Legacy(cursor) => cursor.seek(position, direction),
        }
    }

    fn value(&self) -> Result<Option<&[u8]>, StoreError> {
        match self {
            Cursor::Written(cursor) => Ok(Some(cursor.value())),
            Cursor::Removed(_) => Ok(None),
            Cursor::Run(cursor) => Ok(cursor.span()?.and_then(|span| span.value)),
            Cursor::Legacy(cursor) => Ok(cursor.value()),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Unread,
    AtSpan,
    Exhausted,
}

/// A cursor with a copy of its span's bounds, which every step compares.
struct Head<'a> {
    cursor: Cursor<'a>,
    state: State,
    key: KeyBytes,
    end: KeyBytes,
}

impl Head<'_> {
    /// Moves on if the scan has passed the span. Returns false if there is no further one.
    fn catch_up(&mut self, position: &[u8], limit: &[u8], direction: Direction) -> Result<bool, StoreError> {
        let is_passed = match (self.state, direction) {
            (State::Exhausted, _) => return Ok(false),
            (State::Unread, _) => true,
            (State::AtSpan, Direction::Forward) => *self.end <= *position,
            (State::AtSpan, Direction::Backward) => *self.key >= *position,
        };
        if is_passed {
            self.state = State::Exhausted;
            let Some(span) = self.cursor.seek(position, limit, direction)? else { return Ok(false) };
            self.key = KeyBytes::from(span.key);
            self.end = KeyBytes::from(span.end);
            self.state = State::AtSpan;
        }
        Ok(true)
    }
}

/// The spans of several layers, each cut to the part that no newer layer hides.
///
/// A layer is not read where a newer one covers it, so a removed range costs one step however many rows it hides.
pub(super) struct Layers<'a> {
    /// Newest first.
    heads: Vec<Head<'a>>,
    direction: Direction,
    /// Where the last span has ended, in the direction of the scan.
    position: KeyBytes,
    /// Where the last span has started, in the direction of the scan.
    previous: KeyBytes,
    limit: &'a [u8],
}

impl<'a> Layers<'a> {
    /// Reads `start..end`. The cursors are ordered from the newest layer to the oldest.
    pub(super) fn new(
        cursors: impl Iterator<Item = Cursor<'a>>,
        start: &'a [u8],
        end: &'a [u8],
        direction: Direction,
    ) -> Layers<'a> {
        let head = |cursor| Head { cursor, state: State::Unread, key: KeyBytes::new(), end: KeyBytes::new() };
        let (position, limit) = if direction == Direction::Forward { (start, end) } else { (end, start) };
        let position = KeyBytes::from(position);
        Layers { heads: cursors.map(head).collect(), direction, position, previous: KeyBytes::new(), limit }
    }

    /// How far the scan has come.
    pub(super) fn position(&self) -> &[u8] {
        &self.position
    }

    /// Makes a forward scan leave out the keys before `key`.
    pub(super) fn skip_to(&mut self, key: &[u8]) {
        if *self.position < *key {
            self.position = KeyBytes::from(key);
        }
    }

    pub(super) fn next(&mut self) -> Result<Option<Span<'_>>, StoreError> {
        match self.direction {
            Direction::Forward => self.next_forward(),
            Direction::Backward => self.next_backward(),
        }
    }

    fn next_forward(&mut self) -> Result<Option<Span<'_>>, StoreError> {
        let position = &*self.position;
        // The span that starts first, and the first start in any newer layer.
        let (mut first, mut bound): (Option<&Head<'_>>, _) = (None, self.limit);
        let mut first_key = self.limit;
        for head in self.heads.iter_mut().filter(|_| position < self.limit) {
            // `first_key` is after the position, so such a head need not move either. Most heads of a merge take this path.
            if head.state == State::AtSpan && *head.key >= *first_key {
                continue;
            }
            if head.catch_up(position, self.limit, Direction::Forward)? && *head.key < *first_key {
                bound = std::mem::replace(&mut first_key, &head.key);
                first = Some(head);
                if first_key <= position {
                    break;
                }
            }
        }
        let Some(head) = first else { return Ok(None) };
        let value = if first_key >= position { head.cursor.value()? } else { None };
        self.previous = KeyBytes::from(first_key.max(position));
        self.position = KeyBytes::from(bound.min(&head.end));
        Ok(Some(Span { key: &self.previous, end: &self.position, value }))
    }

    fn next_backward(&mut self) -> Result<Option<Span<'_>>, StoreError> {
        let position = &*self.position;
        // The span that ends last, and the last end in any newer layer.
        let (mut last, mut bound): (Option<&Head<'_>>, _) = (None, self.limit);
        let mut last_end = self.limit;
        for head in self.heads.iter_mut().filter(|_| position > self.limit) {
            if head.catch_up(position, self.limit, Direction::Backward)? && *head.end > *last_end {
                bound = std::mem::replace(&mut last_end, &head.end);
                last = Some(head);
                if last_end >= position {
                    break;
                }
            }
        }
        let Some(head) = last else { return Ok(None) };
        let value = if *head.key >= *bound { head.cursor.value()? } else { None };
        self.previous = KeyBytes::from(last_end.min(position));
        self.position = KeyBytes::from(bound.max(&head.key));
        Ok(Some(Span { key: &self.position, end: &self.previous, value }))
    }
}
