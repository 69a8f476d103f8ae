//! The unsent bytes of a multiplexed connection.

/// Replayed bytes do not count towards the send buffer, because the server has chosen when to send them.
#[derive(Debug, Default)]
pub(super) struct Unsent {
    /// The bytes that were left after the last write, plus what was replayed since. 0 while writes need no attention.
    total: usize,
    /// How many of them were replayed, at most.
    replayed: usize,
}

impl Unsent {
    pub(super) fn total(&self) -> usize {
        self.total
    }

    /// The bytes that count towards the send buffer.
    pub(super) fn backlog(&self) -> usize {
        self.total - self.replayed
    }

    pub(super) fn has_replayed(&self) -> bool {
        self.replayed > 0
    }

    pub(super) fn add_replayed(&mut self, bytes: usize) {
        self.total += bytes;
        self.replayed += bytes;
    }

    /// A write has left so many bytes.
    pub(super) fn set(&mut self, total: usize) {
        *self = Unsent { total, replayed: self.replayed.min(total) };
    }
}
