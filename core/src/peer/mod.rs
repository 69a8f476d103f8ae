//! What the shards of a cluster say to one another, on one node or across two.
//!
//! There are two kinds of messages. [`Mail`] may cross nodes, and so has bytes; an [`Order`] stays within its node. A shard sends
//! the same messages to itself where it plays both parts, so one shard and sixteen behave alike, and so do one node and five: mail
//! for another node goes to the *gate*, shard 0, which has the links to the others, and from there to their gates.
//!
//! Messages from one shard to another arrive in order. Those that carry clients' data cost window bytes ([`Mail::data`]); the
//! others are bounded by the number of sessions that wait for their answers.

mod bytes;
mod hooked;
mod kept;
mod kept_bytes;
mod mail;
pub(crate) mod note;
mod order;
mod parts;

use crate::base::id::{Life, ShardId};

pub use hooked::{HookState, MarkAt, REASON_BYTES_MAX};
pub use kept::{CopyAt, CopyRun, Key, Live, Page, PageRun, Piece, Put, Question, SeenAt, Wanted};
pub use mail::{Address, Mail, Payload};
pub use order::Order;
pub use parts::{Count, Handed, LIST_MAX, Ledger, Parcel, Seat, Step, Taken, Tally, Turns, Wish};

#[doc(hidden)]
pub use crate::released::peer::{Operation, Standing, Verdict};

/// Who says or hears a message: another shard of the node, or the gate of another node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum PeerId {
    /// A shard of this node.
    Shard(ShardId),
    /// Another node, by its present life.
    Node(Life),
}

/// A question's number at the shard that asked; it returns with the answer, once.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub struct Ticket(pub u64);

/// One message from shard to shard. Whoever carries it needs not look inside.
#[derive(Debug)]
pub enum PeerMessage {
    /// It may have come from another node, or go there.
    Mail(Mail),
    /// It stays within its node.
    Order(Order),
}

impl From<Mail> for PeerMessage {
    fn from(mail: Mail) -> Self {
        PeerMessage::Mail(mail)
    }
}

impl From<Order> for PeerMessage {
    fn from(order: Order) -> Self {
        PeerMessage::Order(order)
    }
}

impl PeerMessage {
    /// Whether it is about one life of the node, and counts for nothing once that has ended. What is about the process, and
    /// what has to be answered in any case, is not.
    pub fn is_of_a_life(&self) -> bool {
        match self {
            PeerMessage::Mail(mail) => mail.is_of_a_life(),
            PeerMessage::Order(order) => order.is_of_a_life(),
        }
    }

    /// How many bytes of a window it uses: see [`Mail::data`].
    pub fn data(&self) -> Option<usize> {
        match self {
            PeerMessage::Mail(mail) => mail.data(),
            PeerMessage::Order(_) => None,
        }
    }
}
