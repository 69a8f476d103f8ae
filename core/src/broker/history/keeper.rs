//! What a channel's home does with its history in one epoch.
//!
//! Before a home serves, its heir must have the same copy, and whoever else had one must have dropped it: else a later change could
//! take an old copy for the newest. From then on a message goes to the heir first, and is *released* once the heir has it: only
//! then readers get it, and its sender a receipt. What the home keeps here is forgotten when the live nodes change; copies stay.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::Place;
use crate::base::cursor::Cursor;
use crate::peer::{Mail, Ticket};

/// How far the home has come.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Stage {
    /// It has no copy yet, and waits for one.
    Fetching,
    /// It has one, and waits until its heir has the same.
    Giving,
    /// These have not yet dropped theirs.
    Dropping(BTreeSet<Place>),
    /// It serves.
    Open,
}

/// A run that has its numbers and is not released.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Numbered {
    /// The number of its last message.
    pub last: u64,
    /// Its sender's shard.
    pub place: Place,
    /// Its number there.
    pub number: u64,
}

/// A run that came again before it was released.
pub type Repeat = Numbered;

/// A channel's history at its home, for one epoch.
#[derive(Debug)]
pub struct Keeper {
    /// Who has the other copy; `None` on a node alone.
    pub heir: Option<Place>,
    /// How far it has come.
    pub stage: Stage,
    /// Who had a copy when the epoch began, and how far each went.
    pub copies: BTreeMap<Place, Cursor>,
    /// The number up to which readers and senders may know the messages.
    pub released: u64,
    /// The number up to which the heir has them.
    pub copied: u64,
    /// What is numbered and not released, in order.
    pub open: VecDeque<Numbered>,
    /// Senders that have sent such again.
    pub repeats: Vec<Repeat>,
    /// The shards whose readers get each message as it is released, each with the newest question that made it so.
    pub followers: BTreeMap<Place, Ticket>,
    /// What came before this home served.
    pub waiting: Vec<Mail>,
}

impl Keeper {
    /// A home that has not begun.
    pub fn new(heir: Option<Place>, copies: BTreeMap<Place, Cursor>) -> Self {
        Keeper {
            heir,
            stage: Stage::Fetching,
            copies,
            released: 0,
            copied: 0,
            open: VecDeque::new(),
            repeats: Vec::new(),
            followers: BTreeMap::new(),
            waiting: Vec::new(),
        }
    }

    /// Whether it serves.
    pub fn is_open(&self) -> bool {
        self.stage == Stage::Open
    }

    /// Whether the heir had the same copy when the epoch began, or there is none.
    pub fn heir_has(&self, end: Cursor) -> bool {
        self.heir.is_none_or(|heir| self.copies.get(&heir) == Some(&end))
    }

    /// Those who have a copy and are neither home nor heir.
    pub fn others(&self, home: Place) -> BTreeSet<Place> {
        self.copies.keys().copied().filter(|place| *place != home && Some(*place) != self.heir).collect()
    }

    /// Whether the heir has the next run that is not released.
    pub fn has_copied(&self) -> bool {
        self.open.front().is_some_and(|run| run.last <= self.copied)
    }

    /// Takes out those who sent again what is released by now.
    pub fn released_repeats(&mut self) -> Vec<Repeat> {
        let released = self.released;
        self.repeats.extract_if(.., |repeat| repeat.last <= released).collect()
    }
}
