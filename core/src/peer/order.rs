//! What shards of one node say to one another and to no other node.

use std::net::IpAddr;

use bytes::Bytes;

use super::{Ledger, Step, Ticket};
use crate::base::id::{ChannelId, ClientId, Life};
use crate::base::time::Time;
use crate::model::catalogue::{Command, Outcome};
use crate::model::members::Members;
use crate::model::operator::{DiskTrouble, Operation, Refused, Standing};
use crate::telemetry::metrics::Metrics;

/// A message within a node. Shard 0 is its gate: it has the control plane and the links to other nodes.
#[derive(Debug)]
pub enum Order {
    /// To the gate: make this change, which somebody at this address wants, and answer `Settled` when every shard has applied it.
    Propose(Ticket, Command, Option<IpAddr>),
    /// From the gate: change number so-and-so.
    Apply(u64, Command),
    /// To the gate: applied up to this number.
    Applied(u64),
    /// From the gate: what became of a proposal.
    Settled(Ticket, Outcome),

    /// To the gate, which counts the node's clients and asks the channel's home: seat this client.
    Count {
        /// Who.
        client: ClientId,
        /// Where.
        channel: ChannelId,
        /// Its address.
        from: IpAddr,
        /// Whether it stands in the queue.
        pull: bool,
        /// Whether it takes a seat: who only sends takes none, and is never one too many for its channel.
        sits: bool,
        /// The epoch that its shard is in. In a later one the shard asks again by itself.
        epoch: u64,
    },
    /// To the gate: a client that it had counted, of this address, has gone or was not seated.
    Uncount(IpAddr),
    /// From the gate: whether other nodes have clients on a channel. Answered with `AbroadNoted` where there are some now.
    Abroad(ChannelId, bool),
    /// To the gate: that other nodes have some is known here.
    AbroadNoted(ChannelId),

    /// From the gate: until when this node may decide.
    Lease(Time),
    /// From the gate, and from each shard to the others: this node was counted out for so many times now, and its clients are
    /// closed. What a shard says behind it belongs to the next life.
    Out(u64),
    /// From the gate: the node's new life.
    Life(Life),
    /// From the gate: why this node can keep no change now, if it cannot.
    Disk(Option<DiskTrouble>),
    /// From the gate: all members, as a snapshot with this number has them.
    Members(u64, Box<Members>),
    /// To the gate: this shard serves clients in this life of the node.
    Serves,
    /// To the gate: the last connection of this shard has gone, and it takes no new ones.
    Drained,
    /// From the gate: the node can go on no longer.
    Fail,

    /// To the gate: what an operator, or a page, wants to know or have done.
    Operate(Ticket, Operation),
    /// The answer.
    Operated(Ticket, Result<Box<Standing>, Refused>),

    /// From the gate: in this life, all other nodes have ended this as of this epoch (`Held` says the same of one node).
    HeldAbroad(Step, Life, u64),
    /// To the gate: this shard has ended the epoch before this one, and knew this.
    Sealed(u64, Box<Ledger>),
    /// From the gate: every node has reported, what concerns the shard is this, and homes may decide.
    Opened(u64, Box<Ledger>),

    /// To this shard itself: begin with a request over HTTP that waits, by its serial number.
    Errand(u64),
    /// To this shard itself: messages have come for such a request.
    Caught(u64, Bytes),

    /// Your figures, please.
    Measure(Ticket),
    /// The answer.
    Measured(Ticket, Box<Metrics>),
}

impl Order {
    /// Whether it is about one life of the node, and counts for nothing once that has ended.
    pub fn is_of_a_life(&self) -> bool {
        matches!(
            self,
            Order::Abroad(..)
                | Order::AbroadNoted(_)
                | Order::Serves
                | Order::HeldAbroad(..)
                | Order::Sealed(..)
                | Order::Opened(..)
        )
    }
}
