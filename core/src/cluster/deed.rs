//! What the control plane wants done, and the types that it is told and answers with.

use std::fmt;

use bytes::Bytes;

use crate::action::Store;
use crate::auth::tokens::Pass;
use crate::base::id::{ChannelId, DialId, Life, ShardId};
use crate::base::time::Time;
use crate::config::NodeAddress;
use crate::gate::Introduction;
use crate::hooks::{Hook, HookId};
use crate::model::catalogue::{Channel, Command, Outcome};
use crate::model::operator::{DiskTrouble, Done, Refused};
use crate::peer::Ticket;
use crate::telemetry::event::Event;

/// One thing to do. Shard 0 does each at once, in order.
#[derive(Debug)]
pub enum Deed {
    /// A change is agreed on. Apply it on every shard. Call [`Cluster::outcome`](super::Cluster::outcome) at once with
    /// what it did here, and [`Cluster::applied`](super::Cluster::applied) when all shards have applied it, whatever it
    /// did. Changes of the members are in [`Cluster::members`](super::Cluster::members) already.
    Apply {
        /// Its number; they grow.
        number: u64,
        /// What it is.
        command: Command,
        /// The shard of this node that proposed it, and under which ticket.
        own: Option<(ShardId, Ticket)>,
    },
    /// Put this in place of all channels and members, on every shard; then call [`Cluster::applied`](super::Cluster::applied)
    /// with its number.
    Restore(Box<State>),
    /// What became of a change that a shard proposed. Told once.
    Settle {
        /// The shard.
        shard: ShardId,
        /// Its ticket.
        ticket: Ticket,
        /// What became of it.
        outcome: Outcome,
    },
    /// Send this to the control plane of another node if the link to that life is up. If not, drop it.
    Post {
        /// To whom.
        life: Life,
        /// For [`Cluster::heard`](super::Cluster::heard) there.
        bytes: Bytes,
    },
    /// The lives that this node is to be linked with from now on, and their addresses.
    /// [`Cluster::link_up`](super::Cluster::link_up) is told of links that another node has begun too, expected or not.
    Expect(Vec<(Life, NodeAddress)>),
    /// End the link with this life once everything queued for it is sent.
    HangUp(Life),
    /// Find out which node is at this address, and answer with [`Cluster::met`](super::Cluster::met) or
    /// [`Cluster::unmet`](super::Cluster::unmet).
    Meet {
        /// The attempt.
        dial: DialId,
        /// Where. The port is given.
        address: NodeAddress,
    },
    /// Look up a name, and answer with [`Cluster::resolved`](super::Cluster::resolved).
    Resolve(String),
    /// Ask `GET /cluster` at `WRS_DOMAIN`, and answer with [`Cluster::probed`](super::Cluster::probed).
    Probe,
    /// Until when this node may decide and answer reads. It may be earlier than before. [`Time::MAX`]: for ever.
    Lease(Time),
    /// This life has ended: close every client with 1012. A new life follows, unless the node stops.
    Out,
    /// This node's new life.
    Life(Life),
    /// What this node tells others about itself has changed.
    Introduce(Introduction),
    /// The answer to [`Cluster::join`](super::Cluster::join), [`Cluster::remove`](super::Cluster::remove) or
    /// [`Cluster::recover`](super::Cluster::recover).
    Answer {
        /// The ticket of the request.
        ticket: Ticket,
        /// What is said.
        answer: Result<Done, Refused>,
    },
    /// Show [`Cluster::slice`](super::Cluster::slice) the catalogue, as it is after every `Apply` before this.
    Slice,
    /// Keep this in the data directory.
    Store(Store),
    /// Why this node can store no change now, if it cannot. Whoever wants a change is to be told so.
    Disk(Option<DiskTrouble>),
    /// The node cannot go on: end with this message.
    Fail(String),
    /// Tell the operator.
    Report(Event),
    /// After [`Cluster::drain`](super::Cluster::drain): the cluster can do without this node now.
    Left,
}

/// The whole of what the nodes agree on, as of a number.
#[derive(Debug)]
pub struct State {
    /// The number of the last change in it.
    pub number: u64,
    /// All channels, by id.
    pub channels: Vec<(ChannelId, Channel)>,
    /// Their hooks.
    pub hooks: Vec<(ChannelId, HookId, Hook)>,
    /// The tokens that they have beside their own.
    pub passes: Vec<(ChannelId, Pass)>,
    /// Whether this node has left its cluster. What it knew is then another cluster's state, not an older one of this.
    /// Nodes that were live there are still live, and may be met again.
    pub left: bool,
}

/// Why a node cannot start. One line for the operator; status 1.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum StartError {
    /// The node cannot go on from what the data directory holds.
    Stored(String),
    /// The settings contradict each other.
    Settings(String),
}

impl fmt::Display for StartError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            StartError::Stored(why) => write!(f, "WRS_DATA_DIR: {why}"),
            StartError::Settings(why) => f.write_str(why),
        }
    }
}

impl std::error::Error for StartError {}

/// What a node is in its cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Part {
    /// It is in no cluster yet.
    Starting,
    /// It leads.
    Leader,
    /// It votes, and follows.
    Follower,
    /// It votes, and asks to be elected.
    Candidate,
    /// It follows and does not vote.
    Learner,
}

impl Part {
    /// The name in `GET /cluster`.
    pub const fn as_str(self) -> &'static str {
        match self {
            Part::Starting => "starting",
            Part::Leader => "leader",
            Part::Follower => "follower",
            Part::Candidate => "candidate",
            Part::Learner => "learner",
        }
    }
}

/// Why a node is not ready to take traffic.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NotReady {
    /// It is in no cluster yet.
    Forming,
    /// It hears no leader.
    NoLeader,
    /// It has not caught up yet, and does not count as live.
    CatchingUp,
    /// It is meant to vote and does not yet.
    NotVoting,
    /// Not all of its shards serve yet.
    Opening,
    /// It leaves.
    Leaving,
    /// Its data directory has failed.
    Failed,
    /// Its disk does not work, so the others go on without this node.
    Disk(DiskTrouble),
}

impl fmt::Display for NotReady {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            NotReady::Disk(trouble) => return write!(f, "the node's disk {trouble}"),
            NotReady::Forming => "the node has not joined a cluster yet",
            NotReady::NoLeader => "the cluster has no leader that this node can reach",
            NotReady::CatchingUp => "the node has not caught up yet",
            NotReady::NotVoting => "the node is waiting to become a voter",
            NotReady::Opening => "some shards are still starting",
            NotReady::Leaving => "the node is leaving its cluster",
            NotReady::Failed => "the data directory has failed",
        })
    }
}
