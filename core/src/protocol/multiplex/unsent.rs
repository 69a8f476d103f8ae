//! Counts the unsent bytes of a multiplexed connection, to detect slow readers.
//!
//! *Replayed* bytes are output that the server paces itself, such as history pages and presence lists.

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

    /// Records that `total` bytes remain unsent after a write.
    pub(super) fn set(&mut self, total: usize) {
        *self = Unsent { total, replayed: self.replayed.min(total) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replayed_bytes_are_no_backlog_until_they_are_written() {
        let mut unsent = Unsent::default();
        let state = |unsent: &Unsent| (unsent.total(), unsent.backlog(), unsent.has_replayed());
        unsent.set(100);
        unsent.add_replayed(1_000);
        assert_eq!(state(&unsent), (1_100, 100, true));
        // Live messages have been added.
        unsent.set(1_500);
        assert_eq!(state(&unsent), (1_500, 500, true));
        unsent.set(300);
        assert_eq!(state(&unsent), (300, 0, true));
        // Bytes that were written give no credit to later ones.
        unsent.set(1_000);
        assert_eq!(state(&unsent), (1_000, 700, true));
        unsent.set(0);
        unsent.set(50);
        assert_eq!(state(&unsent), (50, 50, false));
    }
}
