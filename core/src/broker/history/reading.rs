//! The positions of a shard's subscribers in one channel's history.
//!
//! Most subscribers belong to the *live group*. They share one cursor, receive each message when it is committed, and
//! cost no more than subscribers without a history. A late or slow subscriber is *catching up*: it requests pages from
//! the primary until it can join the group. Waiting long polls belong to the group.

use std::collections::{BTreeMap, BTreeSet};

use crate::base::cursor::Cursor;
use crate::peer_message::Ticket;

/// What a subscriber that is catching up waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum CatchUpState {
    /// The response to its page request.
    Asked,
    /// Room in the subscriber's socket.
    Slow,
    /// The response to the live group's page request.
    Parked,
}

/// A subscriber that is catching up.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct CatchingUp {
    /// The cursor after the last message sent to it.
    pub at: Cursor,
    /// What it waits for.
    pub standing: CatchUpState,
}

/// The read state of one channel on one shard.
#[derive(Debug, Default)]
pub(crate) struct Reading {
    /// The live group's cursor, or `None` before its first member joins.
    pub at: Option<Cursor>,
    /// Whether the primary pushes each message to the group.
    pub follows: bool,
    /// The group's outstanding page request, if any.
    pub asked: Option<Ticket>,
    /// The latest request whose response confirmed that the primary pushes messages.
    pub followed: Ticket,
    /// The subscribers that are catching up, by serial number.
    pub apart: BTreeMap<u64, CatchingUp>,
    /// Serial numbers of the long polls in the live group.
    pub polls: BTreeSet<u64>,
    /// Long polls that wait for the response to the group's page request.
    pub parked: Vec<u64>,
}

impl Reading {
    /// Returns whether a subscriber that has reached `end`, as reported by the primary, can join the live group. The
    /// group must be at the same cursor or empty. `members` is its current number of subscribers.
    pub(crate) fn admits(&mut self, end: Cursor, members: usize) -> bool {
        if members == 0 && self.polls.is_empty() {
            self.at = Some(end);
            self.follows = true;
            self.asked = None;
        }
        self.follows && self.at == Some(end)
    }

    /// Returns the size of the live group, given the total number of subscribers.
    pub(crate) fn members(&self, subscribers: usize) -> usize {
        subscribers.saturating_sub(self.apart.len())
    }

    /// Returns whether the live group is empty, given the total number of subscribers.
    pub(crate) fn is_idle(&self, subscribers: usize) -> bool {
        self.members(subscribers) == 0 && self.polls.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn live_group_admits_subscribers_at_its_cursor() {
        let at = |offset| Cursor { offset, ..Cursor::parse("q8Zt1LmC-0").unwrap() };
        let mut reading = Reading::default();
        assert!(reading.admits(at(4), 0), "the first subscriber starts the group");
        assert!(reading.admits(at(4), 1));
        assert!(!reading.admits(at(5), 2), "the group has not reached this cursor");
        reading.follows = false;
        assert!(!reading.admits(at(4), 2), "the group is not receiving messages");
        reading.polls.insert(1);
        assert!(!reading.admits(at(5), 0));
        reading.polls.clear();
        assert!(reading.admits(at(5), 0) && reading.at == Some(at(5)));
    }
}
