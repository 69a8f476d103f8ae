//! The one type in which the core sends and receives peer messages.

use super::bridge::BridgeMessage;
use super::directory::DirectoryMessage;
use super::engine::EngineMessage;
use super::field::Tagged;
use super::multicast::Part;
use super::storage::StorageMessage;
use super::table::{Broadcast, Unicast};
use super::{LinkMessage, NodeCommand};
use crate::base::id::{ChannelId, ClientId, NodeSession, ShardId};

/// A message from one shard to another. It is opaque to the host that carries it.
#[derive(Debug)]
pub struct PeerMessage(pub(crate) Message);

/// The content of a [`PeerMessage`].
///
/// A new message that stays within a node is a new variant of [`NodeCommand`]. One that can cross nodes is a new row in `table`.
#[derive(Clone, Debug)]
pub(crate) enum Message {
    /// The messages of routing, histories and epochs, which can cross nodes.
    Link(LinkMessage),
    /// To one shard of any node.
    Unicast {
        to: (NodeSession, ShardId),
        from: (NodeSession, ShardId),
        body: Unicast,
    },
    /// To every other shard with subscribers on the channel. `from` is the client that caused it.
    Broadcast {
        channel: ChannelId,
        from: ClientId,
        body: Broadcast,
    },

    Command(NodeCommand),
    Directory(DirectoryMessage),
    Bridge(BridgeMessage),
    Engine(Box<EngineMessage>),
    Storage(StorageMessage),
}

impl Message {
    /// Returns the message's cost in the flow control window of its next hop.
    pub(crate) fn weight(&self) -> Option<usize> {
        match self {
            Message::Link(link_message) => link_message.data(),
            Message::Unicast { body, .. } => Some(body.weight()),
            Message::Broadcast { body, .. } => Some(body.weight()),
            Message::Command(NodeCommand::Multicast(parts)) => Some(parts.parts.iter().map(Part::weight).sum()),
            _ => None,
        }
    }

    /// Converts the message for a link. Returns `None` if it cannot leave its node, or has a list that is too long.
    pub(crate) fn into_link_message(self) -> Option<LinkMessage> {
        match self {
            Message::Link(link_message) => Some(link_message),
            Message::Unicast { to, from, body } => body.to_link_message(to, from),
            Message::Broadcast { channel, from, body } => Some(body.to_link_message(channel, from)),
            _ => None,
        }
    }
}

impl PeerMessage {
    #[inline]
    pub(crate) fn new(message: impl Into<Message>) -> Self {
        PeerMessage(message.into())
    }

    /// The bytes of clients' data in the message, with an overhead. A host can use it to limit the work of one iteration.
    pub fn weight(&self) -> usize {
        self.0.weight().unwrap_or(0)
    }
}

impl From<LinkMessage> for Message {
    #[inline]
    fn from(link_message: LinkMessage) -> Self {
        Message::Link(link_message)
    }
}

impl From<NodeCommand> for Message {
    #[inline]
    fn from(command: NodeCommand) -> Self {
        Message::Command(command)
    }
}

impl From<DirectoryMessage> for Message {
    #[inline]
    fn from(message: DirectoryMessage) -> Self {
        Message::Directory(message)
    }
}
