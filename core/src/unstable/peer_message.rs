//! Lets this project's other crates create peer messages, and its simulators look into them.

use crate::base::id::{ChannelId, NodeSession, ShardId};
use crate::base::time::Time;
use crate::model::catalogue::Command;
use crate::model::members::NodeChange;
pub use crate::peer_message::LinkMessage;
use crate::peer_message::{Message, NodeCommand, PeerMessage};

/// Addresses an output of the store of durable channels. Pass the message to that shard as `Input::Peer`, with the shard itself as
/// the peer.
pub fn address_storage_output(output: &wrs_storage::protocol::Output) -> (ShardId, PeerMessage) {
    let (shard, message) = crate::broker::store::address(output);
    (shard, PeerMessage(message))
}

/// Wraps a message as if a link had received it.
pub fn from_link(message: LinkMessage) -> PeerMessage {
    PeerMessage::new(message)
}

/// The message with which shard 0 reports the node's first eviction.
pub fn first_eviction() -> PeerMessage {
    PeerMessage::new(NodeCommand::Out(1))
}

/// The messages that the simulators' checks depend on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Observed {
    /// Returns this many bytes to a flow control window.
    Credit(usize),
    /// The node's lease expires at this time.
    Lease(Time),
    /// The node has a new session.
    Session(NodeSession),
    /// A shard has sealed an epoch.
    Sealed,
    Other,
}

pub fn observe(message: &PeerMessage) -> Observed {
    match message.0 {
        Message::Link(LinkMessage::Credit { bytes }) => Observed::Credit(bytes),
        Message::Command(NodeCommand::Lease(until)) => Observed::Lease(until),
        Message::Command(NodeCommand::Session(session)) => Observed::Session(session),
        Message::Command(NodeCommand::Sealed(..)) => Observed::Sealed,
        _ => Observed::Other,
    }
}

/// A change of the catalogue that the simulators' checks depend on.
#[derive(Debug)]
pub enum Change {
    Create(ChannelId),
    /// Each node proposes it, with the id from its definition.
    CreateSharedFeed(ChannelId),
    Delete(ChannelId),
    Node(NodeChange),
}

/// The changes that a message from shard 0 reports as applied, with their numbers in the log. The differences to a snapshot have
/// the number 0.
#[expect(clippy::disallowed_methods, reason = "only the simulators use it")]
pub fn applied_changes(message: &PeerMessage) -> Vec<(u64, Change)> {
    let change_of = |command: &Command| match command {
        Command::Create { id, channel, .. } if channel.is_shared_feed() => Some(Change::CreateSharedFeed(*id)),
        Command::Create { id, .. } => Some(Change::Create(*id)),
        Command::Delete { id, .. } => Some(Change::Delete(*id)),
        Command::Node(change) => Some(Change::Node(change.clone())),
        _ => None,
    };
    match &message.0 {
        Message::Command(NodeCommand::Catalogue(_, update)) => {
            update.changes.iter().filter_map(|applied| Some((applied.number, change_of(&applied.command)?))).collect()
        }
        Message::Command(NodeCommand::Apply(number, change)) => vec![(*number, Change::Node(change.clone()))],
        _ => Vec::new(),
    }
}
