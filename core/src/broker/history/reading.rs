//! How far the readers of a channel are on one shard.
//!
//! Most of them stand at one place, get each message as it is released, and cost no more than clients of a channel without a history:
//! they are the *group*. Who is not that far, or reads too slowly, stands *apart* and asks the home for what comes next, until it has
//! caught up. Long polls that wait for a message stand with the group.

use std::collections::{BTreeMap, BTreeSet};

use crate::base::cursor::Cursor;
use crate::peer::Ticket;

/// What a reader that stands apart waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Standing {
    /// For the answer to its question.
    Asked,
    /// For its socket to take what it was sent.
    Slow,
    /// For the group, which asks how it goes on.
    Parked,
}

/// A reader that stands apart.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Apart {
    /// Behind the last message that it was sent.
    pub at: Cursor,
    /// What it waits for.
    pub standing: Standing,
}

/// The readers of one channel on one shard.
#[derive(Debug, Default)]
pub struct Reading {
    /// Where the group stands. Nothing before it has its first member.
    pub at: Option<Cursor>,
    /// Whether the home sends the group each message.
    pub follows: bool,
    /// The group's question how it goes on, while it is open.
    pub asked: Option<Ticket>,
    /// The newest question whose answer said that the home does.
    pub followed: Ticket,
    /// Who stands apart, by serial number.
    pub apart: BTreeMap<u64, Apart>,
    /// Long polls that stand with the group, by serial number.
    pub polls: BTreeSet<u64>,
    /// Long polls that wait for the group.
    pub parked: Vec<u64>,
}

impl Reading {
    /// Whether somebody who is at the end of the history, as far as its home has said, may get the next messages with the group:
    /// it must be at the same place, or empty. `members` is how many others it has.
    pub fn admits(&mut self, end: Cursor, members: usize) -> bool {
        if members == 0 && self.polls.is_empty() {
            (self.at, self.follows, self.asked) = (Some(end), true, None);
        }
        self.follows && self.at == Some(end)
    }

    /// How many of so many receivers are in the group.
    pub fn members(&self, receivers: usize) -> usize {
        receivers.saturating_sub(self.apart.len())
    }

    /// Whether the group is empty, with so many receivers.
    pub fn is_idle(&self, receivers: usize) -> bool {
        self.members(receivers) == 0 && self.polls.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_group_takes_in_who_stands_where_it_stands() {
        let at = |offset| Cursor { offset, ..Cursor::parse("q8Zt1LmC-0").unwrap() };
        let mut reading = Reading::default();
        assert!(reading.admits(at(4), 0), "the first is the group");
        assert!(reading.admits(at(4), 1));
        assert!(!reading.admits(at(5), 2), "its own messages are still to come");
        reading.follows = false;
        assert!(!reading.admits(at(4), 2), "nobody knows how the group goes on");
        reading.polls.insert(1);
        assert!(!reading.admits(at(5), 0));
        reading.polls.clear();
        assert!(reading.admits(at(5), 0) && reading.at == Some(at(5)));
    }
}
