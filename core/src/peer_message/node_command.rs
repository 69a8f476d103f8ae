//! Commands between the shards (threads) of one node, which are each other's *siblings*.
//!
//! An *epoch* is a period with a fixed set of live nodes. A *node session* lasts until the node is evicted from the cluster or restarts.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use smallvec::SmallVec;

use super::catalogue::Update;
use super::keys::KeyCommand;
use super::multicast::{PartResult, Parts};
use super::rights::RightsMessage;
use super::wildcards::WildcardCommand;
use super::{Ledger, Step, Ticket};
use crate::auth::account::Account;
use crate::base::id::{ChannelId, ClientId, ConnId, NodeSession};
use crate::base::name::ChannelName;
use crate::base::time::Time;
use crate::model::catalogue::{Command, Outcome};
use crate::model::members::{Members, NodeChange};
use crate::model::operator::{DiskTrouble, Operation, Refused, Standing};
use crate::telemetry::metrics::Metrics;

/// The part of its message rate that an account has used on one shard.
#[derive(Debug)]
pub(crate) struct RateUse {
    pub(crate) namespace: Arc<str>,
    pub(crate) account: Account,
    /// How long the account's rate limit takes to refill by this amount.
    pub(crate) cost: Duration,
    /// Whether it takes back an earlier report, because the store has refused those messages.
    pub(crate) is_refund: bool,
}

/// What was refused for lack of file descriptors. It decides which connections are evicted for the retry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum RoomFor {
    /// Connections whose request has not arrived. They may be those of any poller.
    Unknown,
    /// Requests that may be polls, with their address unless they came from several.
    Poll(Option<IpAddr>),
    Other,
}

impl RoomFor {
    /// Combines two refusals that share a batch of evictions.
    pub(crate) fn and(self, other: RoomFor) -> RoomFor {
        match (self, other) {
            (RoomFor::Poll(first), RoomFor::Poll(second)) => RoomFor::Poll(first.filter(|_| first == second)),
            (RoomFor::Unknown, known) | (known, RoomFor::Unknown) => known,
            _ => RoomFor::Other,
        }
    }
}

/// Work that arises when many clients connect or leave at once. A shard sends it to shard 0 at the pace of shard 0's acknowledgements.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum CrowdWork {
    /// The announcements and admissions of new subscriptions.
    Arrivals,
    Departures,
}

/// A command within one node. Shard 0 has the control plane and the links to other nodes.
#[derive(Clone, Debug)]
pub(crate) enum NodeCommand {
    /// To shard 0: proposes changes, each for a client address. `Settled` follows for each, once every shard has applied it.
    Propose(Vec<(Ticket, Box<Command>, Option<IpAddr>)>),
    /// From shard 0: applies the membership change with this index.
    Apply(u64, NodeChange),
    /// From shard 0: a new version of the catalogue. The shard acknowledges it with this number.
    Catalogue(u64, Arc<Update>),
    /// From shard 0: every live node has applied the changes up to this number.
    Confirmed(u64),
    /// To shard 0: the shard has applied all changes up to this index.
    Applied(u64),
    /// From shard 0: the outcomes of proposals.
    Settled(SmallVec<(Ticket, Outcome), 1>),

    /// To shard 0: counts a client towards the node's limits, then requests admission from the channel's owner.
    Count {
        /// The new client.
        client: ClientId,
        /// The channel it joins.
        channel: ChannelId,
        /// The client's address.
        from: IpAddr,
        /// Whether it joins the round-robin queue.
        pull: bool,
        /// Whether it counts towards the channel's client limit. Publish-only clients do not.
        is_subscriber: bool,
        /// The epoch of the client's shard, which repeats the request in a later epoch.
        epoch: u64,
    },
    /// To shard 0: a counted client with this address has disconnected or was rejected.
    Uncount(IpAddr),
    /// To shard 0: counts a connection towards `WRS_MAX_CLIENTS_PER_USER`. `UserRefused` follows if it exceeds that.
    UserJoined(Arc<str>, ConnId),
    UserLeft(Arc<str>, ConnId),
    UserRefused(Arc<str>, ConnId),
    /// To shard 0: several `Uncount` and `UserLeft` commands.
    Releases(Vec<NodeCommand>),
    /// To shard 0: follows the messages of a batch of work. `BatchHandled` follows.
    BatchSent(CrowdWork),
    BatchHandled(CrowdWork),
    /// To all shards: the node is out of file descriptors, so each evicts a batch of connections.
    MakeRoom(RoomFor),
    /// To the siblings: messages that count towards a namespace's `maxMessageRate`.
    RateUsed(Arc<RateUse>),
    /// Between shard 0 and each shard: rights from the backend.
    Rights(Box<RightsMessage>),
    Wildcards(WildcardCommand),
    /// To shard 0: the rule with this pattern has withheld a message of this channel from a wildcard.
    Withheld(Box<(String, ChannelName)>),
    /// About the idempotency keys of a channel without a history.
    Keys(KeyCommand),
    /// To the directory of the channels. `MulticastResults` follows, with the key of the multicast.
    Multicast(Box<Parts>),
    MulticastResults(u64, Vec<PartResult>),
    /// From shard 0, to a channel's directory, or on a req-repl channel to every shard: whether remote nodes have subscribers.
    /// If so, the shard sends `RemoteInterestAcknowledged`.
    RemoteInterest(ChannelId, bool),
    /// To shard 0: acknowledges the remote interest.
    RemoteInterestAcknowledged(ChannelId),

    /// From shard 0: when this node's lease expires.
    Lease(Time),
    /// From shard 0: the round trip to the farthest node has changed. See `Bus::handover_window`.
    Distance(usize),
    /// To shard 0: a sibling has received a `Lease`, so it is running.
    LeaseAcknowledged,
    /// From shard 0, and from each shard to its siblings: the node has now been evicted this many times, and its
    /// clients are closed. Later messages from the sender belong to the next node session.
    Out(u64),
    /// From shard 0: the node's new session.
    Session(NodeSession),
    /// From shard 0: the disk problem that prevents storing changes, if any.
    Disk(Option<DiskTrouble>),
    /// From shard 0: the membership table from the snapshot at this index.
    Members(u64, Box<Members>),
    /// To shard 0: this shard is serving clients in the current node session.
    Serves,
    /// To the siblings: this shard is stopping, and has only its last batch of clients left.
    AtLastBatch,
    /// To shard 0: this shard has no connections left and accepts no new ones.
    Drained,
    /// From shard 0: the node has failed and cannot continue.
    Fail,

    /// To shard 0: a request from an operator or a status page.
    Operate(Ticket, Operation),
    /// The response to `Operate`.
    Operated(Ticket, Result<Box<Standing>, Refused>),

    /// From shard 0: in this node session, all other nodes have stopped this step for epochs before the given one.
    /// `LinkMessage::StepStopped` reports the same for one node.
    RemoteStepStopped(Step, NodeSession, u64),
    /// To shard 0: this shard has sealed the epoch before this one, with this state.
    Sealed(u64, Box<Ledger>),
    /// From shard 0: all nodes have reported, so owners may serve. Carries the state for this shard's channels.
    Opened(u64, Box<Ledger>),
    /// From shard 0, once per node session: the directories have the interests of the other nodes.
    RoutesKnown,
    /// From a primary to shard 0: this history has its first batch of the epoch.
    FirstBatch(ChannelId),
    /// From shard 0 to the shards with subscribers: passes on `FirstBatch`.
    WakeGroup(ChannelId),

    /// To the same shard: messages for the client with this serial number, whose adapter encodes them.
    DeliverToAdapter(u64, Bytes),
    /// To shard 0: these channels of the sender seem to have timed out. `ExpiriesEnded` follows for each.
    Expire(Vec<ChannelId>),
    /// To the channels' owner: each is deleted, or stays and is checked again at the given time.
    ExpiriesEnded(Vec<(ChannelId, Option<Time>)>),
    /// To the same shard: requests wait for its history store.
    StoreRequests,
    /// To all shards: the catalogue has the feeds and webhooks that the engine had when the node started.
    DefinitionsApplied,

    /// Requests the shard's metrics.
    Measure(Ticket),
    /// The response to `Measure`.
    Measured(Ticket, Box<Metrics>),
}

impl NodeCommand {
    /// Returns whether the command is void once the node's session ends.
    pub(crate) fn ends_with_session(&self) -> bool {
        matches!(
            self,
            NodeCommand::RemoteInterest(..)
                | NodeCommand::RemoteInterestAcknowledged(_)
                | NodeCommand::MulticastResults(..)
                | NodeCommand::Serves
                | NodeCommand::RemoteStepStopped(..)
                | NodeCommand::Sealed(..)
                | NodeCommand::Opened(..)
                | NodeCommand::RoutesKnown
                | NodeCommand::Wildcards(WildcardCommand::Table(..) | WildcardCommand::Applied(_))
        )
    }
}
