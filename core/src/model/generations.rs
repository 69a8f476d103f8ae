//! Translates cursors across Redis failovers. A *generation* is the part of a shared channel's history between two failovers.
//!
//! A failover can lose the newest messages, so the history continues under a new log id (`redis/lua/header.lua`). Offsets continue too:
//! up to the end of an earlier generation, an offset names the same message in all later ones.

use wrs_storage::protocol::Cursor;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Generations {
    /// The end of each earlier generation, oldest first.
    earlier: Vec<Cursor>,
    /// The end of the history.
    end: Cursor,
}

/// What follows a cursor for a webhook or a feed. They get each message under the log id of its own generation, so that its id is the
/// same in every repeat.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Continuation {
    /// The cursor before the next message.
    pub(crate) before: Cursor,
    /// How many messages of that generation follow.
    pub(crate) count: u64,
    /// How many messages are missing before them. It is unknown between two generations.
    pub(crate) lost: Option<u64>,
}

impl Generations {
    pub(crate) fn new(earlier: Vec<Cursor>, end: Cursor) -> Self {
        Generations { earlier, end }
    }

    pub(crate) fn end(&self) -> Cursor {
        self.end
    }

    fn ends(&self) -> impl Iterator<Item = Cursor> {
        self.earlier.iter().copied().chain([self.end])
    }

    /// The log id of each generation but the oldest, with the end of the one before it.
    pub(crate) fn parents(&self) -> impl Iterator<Item = (u64, Cursor)> {
        self.ends().skip(1).map(|end| end.log).zip(self.ends())
    }

    /// The offset up to which a reader at this cursor has the surviving messages. Returns `None` for an unknown generation.
    pub(crate) fn translate(&self, cursor: Cursor) -> Option<u64> {
        if cursor.log == self.end.log {
            // A cursor beyond the end means that the data was rolled back without a new generation.
            return (cursor.offset <= self.end.offset).then_some(cursor.offset);
        }
        let end = self.earlier.iter().find(|end| end.log == cursor.log)?;
        // The messages after the end of that generation were lost, and new messages reuse their offsets.
        Some(cursor.offset.min(end.offset))
    }

    /// `first` is the offset of the oldest stored message. A cursor of an unknown generation continues there.
    pub(crate) fn continue_after(&self, cursor: Cursor, first: u64) -> Continuation {
        let translated = self.translate(cursor);
        let offset = translated.unwrap_or(0).max(first.saturating_sub(1));
        // A consumer that has started in a later generation keeps its log id, also for older messages.
        let mut candidates = self.ends().skip_while(|end| translated.is_some() && end.log != cursor.log);
        let end = candidates.find(|end| end.offset > offset).unwrap_or(self.end);
        let is_same_log = translated.is_some() && end.log == cursor.log;
        Continuation {
            before: Cursor { log: end.log, offset },
            count: end.offset.saturating_sub(offset),
            lost: is_same_log.then(|| offset.saturating_sub(cursor.offset)),
        }
    }
}
