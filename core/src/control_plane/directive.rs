//! The commands that the control plane (cluster membership and the replicated log) issues to shard 0, and other types of its interface.
//!
//! A *change* is an entry of the log, such as a new channel. A *session* is one continuous period in which a node is a live member.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

use crate::auth::tokens::ScopedToken;
use crate::base::boxed_map::BoxedMap;
use crate::base::id::{ChannelId, DialId, NodeSession, ShardId};
use crate::base::time::Time;
use crate::effect::Store;
use crate::link::Introduction;
use crate::model::catalogue::{Command, Outcome};
use crate::model::channel::Channel;
use crate::model::installation::Installation;
use crate::model::members::Members;
use crate::model::operator::{DiskTrouble, Done, Refused};
use crate::model::revocations::Revocation;
use crate::model::storage::StorageState;
use crate::peer_message::Ticket;
use crate::settings::NodeAddress;
use crate::telemetry::event::Event;
use crate::telemetry::undecodable::Undecodable;
use crate::webhook::{Hook, HookId};

/// A command from the control plane. Shard 0 executes each one immediately, in order.
#[derive(Debug)]
pub(crate) enum Directive {
    /// Apply a committed change on every shard. Call [`Cluster::outcome`](super::Cluster::outcome) immediately with the
    /// local outcome. Call [`Cluster::applied`](super::Cluster::applied) once all shards have applied it, whatever the
    /// outcome. Membership changes are already reflected in [`Cluster::members`](super::Cluster::members).
    Apply {
        /// The change number, which is increasing.
        number: u64,
        /// The change.
        command: Command,
    },
    /// Every live node has applied the changes up to this number.
    Confirmed(u64),
    /// Replace all channels and members with this state on every shard. Then call
    /// [`Cluster::applied`](super::Cluster::applied) with its number.
    Restore(Box<State>),
    /// Report the outcomes of proposals to their shards. Each proposal has exactly one, with its request id.
    Settle(Vec<(ShardId, Ticket, Outcome)>),
    /// Send a message to the control plane of another node. Drop it if there is no link to that session.
    Post {
        /// The receiving session.
        session: NodeSession,
        /// The message, for the receiver's [`Cluster::on_message`](super::Cluster::on_message).
        bytes: Bytes,
    },
    /// Maintain links to these sessions, at these addresses, from now on. Also report the links that other nodes
    /// initiate to [`Cluster::link_up`](super::Cluster::link_up), whether or not they are expected.
    Expect(Vec<(NodeSession, NodeAddress)>),
    /// Close the link to this session once everything queued for it has been sent.
    HangUp(NodeSession),
    /// Identify the node at an address, and call [`Cluster::met`](super::Cluster::met) or
    /// [`Cluster::unmet`](super::Cluster::unmet) with the result.
    Meet {
        /// The id of the attempt.
        dial: DialId,
        /// The address, which includes a port.
        address: NodeAddress,
    },
    /// Resolve a DNS name, and call [`Cluster::resolved`](super::Cluster::resolved) with the result.
    Resolve(String),
    /// Request `GET /cluster` at `WRS_DOMAIN`, and call [`Cluster::probed`](super::Cluster::probed) with the result.
    Probe,
    /// The new expiry of this node's lease, which may be earlier than the previous one. [`Time::MAX`] never expires.
    Lease(Time),
    /// The current session has ended: close every client with code 1012. A new session follows, unless the node is
    /// stopping.
    Out,
    /// This node's new session.
    NodeSession(NodeSession),
    /// The identity that this node advertises has changed.
    Introduce(Introduction),
    /// The result of [`Cluster::join`](super::Cluster::join), [`Cluster::remove`](super::Cluster::remove) or
    /// [`Cluster::recover`](super::Cluster::recover).
    Response {
        /// The request id.
        ticket: Ticket,
        /// The result.
        result: Result<Done, Refused>,
    },
    /// Call [`Cluster::write_slice`](super::Cluster::write_slice) with the catalogue, after applying every earlier `Apply`.
    Slice,
    /// The data directory no longer has what was deleted before this request of [`Cluster::erase`](super::Cluster::erase).
    Erased(u64),
    /// Perform this operation on the data directory.
    Store(Store),
    /// The disk problem that prevents this node from storing changes, or `None` once it is resolved. Report it to
    /// clients that request a change.
    Disk(Option<DiskTrouble>),
    /// The node cannot continue: exit with this message.
    Fail(String),
    /// Log this event.
    Log(Event),
    /// Count and log a message that was dropped.
    Undecodable(Undecodable),
    /// [`Cluster::drain`](super::Cluster::drain) has finished, and the node may stop.
    Left,
}

impl Directive {
    /// Whether it is a log entry that changes the catalogue.
    pub(crate) fn is_catalogue_change(&self) -> bool {
        matches!(self, Directive::Apply { command, .. } if !matches!(command, Command::Node(_)))
    }

    /// Whether it carries a committed change or a snapshot that the shards have yet to apply.
    pub(super) fn changes_state(&self) -> bool {
        matches!(self, Directive::Apply { .. } | Directive::Restore(..))
    }
}

/// The complete replicated state as of one change.
#[derive(Debug, Default)]
pub(crate) struct State {
    /// The number of the last change in it.
    pub(crate) number: u64,
    /// All channels, by id.
    pub(crate) channels: Vec<(ChannelId, Channel)>,
    /// The channels' webhooks.
    pub(crate) hooks: Vec<(ChannelId, HookId, Hook)>,
    /// The channels' scoped tokens.
    pub(crate) scoped_tokens: Vec<(ChannelId, ScopedToken)>,
    /// The token revocations, by user.
    pub(crate) revocations: BoxedMap<Arc<str>, Revocation>,
    pub(crate) storage: StorageState,
    pub(crate) installation: Option<Installation>,
    pub(crate) members: Members,
    /// Whether this node has left its cluster. Its previous state then belongs to another cluster and is not an older
    /// version of this state. The nodes of that cluster are still live, and may be encountered again.
    pub(crate) left: bool,
}

/// The reason why a node cannot start. It is shown to the operator as one line, with exit status 1.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum StartError {
    /// The contents of the data directory are unusable.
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

/// A node's role in its cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Part {
    /// Not in a cluster yet.
    Starting,
    /// The leader.
    Leader,
    /// A voter that follows the leader.
    Follower,
    /// A voter that is campaigning to become leader.
    Candidate,
    /// A member that replicates the log but does not vote.
    Learner,
}

impl Part {
    /// The name in `GET /cluster`.
    pub(crate) const fn as_str(self) -> &'static str {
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
pub(crate) enum NotReady {
    /// The node is in no cluster yet.
    Forming,
    /// The node cannot reach a leader.
    NoLeader,
    /// The node has not caught up yet, and does not count as live.
    CatchingUp,
    /// The node is waiting to be promoted to a voter.
    NotVoting,
    /// Some of its shards are not serving yet.
    Opening,
    /// The node is leaving the cluster.
    Leaving,
    /// The node's data directory has failed.
    Failed,
    /// The node's disk is failing, so the other nodes continue without it.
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
