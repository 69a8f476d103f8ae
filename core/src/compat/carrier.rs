//! Converts between the internal [`Message`] and the released [`PeerMessage`], in which hosts move it between shards.
//!
//! The released enums cannot get variants. A message that has none travels by pointer in a *carrier*: an otherwise empty
//! `LinkMessage::Turns`, whose payload [`Taken`] has private fields. No other file builds or recognizes a carrier. Released variants,
//! which include all fan-out, pass through without an allocation.

use std::sync::Arc;

use super::order::Order;
use crate::base::id::{FIRST_SHARD, NodeSession};
use crate::peer_message::{self, Carried, LinkMessage, Message, Taken, Turns};

/// A message from one shard to another. It is opaque to the host that carries it.
#[derive(Debug)]
pub enum PeerMessage {
    /// A peer message, which can cross nodes.
    Mail(LinkMessage),
    /// A command within one node.
    Order(Order),
}

impl From<LinkMessage> for PeerMessage {
    fn from(link_message: LinkMessage) -> Self {
        PeerMessage::Mail(link_message)
    }
}

impl From<Order> for PeerMessage {
    fn from(command: Order) -> Self {
        PeerMessage::Order(command)
    }
}

impl From<peer_message::NodeCommand> for PeerMessage {
    #[inline]
    fn from(command: peer_message::NodeCommand) -> Self {
        Order::of(command).map_or_else(|command| carrier(Message::Command(command)), PeerMessage::Order)
    }
}

fn carrier(message: Message) -> PeerMessage {
    let mut carrier = Taken::default();
    carrier.carried = Some(Carried(Arc::new(message)));
    PeerMessage::Mail(LinkMessage::Turns {
        to: (NodeSession(0), FIRST_SHARD),
        number: 0,
        epoch: 0,
        turns: Turns::Taken(carrier),
    })
}

impl From<Message> for PeerMessage {
    #[inline]
    fn from(message: Message) -> Self {
        match message {
            Message::Link(link_message) => PeerMessage::Mail(link_message),
            Message::Command(command) => command.into(),
            message => carrier(message),
        }
    }
}

impl From<PeerMessage> for Message {
    #[inline(always)]
    fn from(message: PeerMessage) -> Self {
        match message {
            PeerMessage::Mail(LinkMessage::Turns {
                turns: Turns::Taken(Taken { carried: Some(carried), .. }), ..
            }) => {
                // It is shared only if the host has cloned the carrier.
                Arc::unwrap_or_clone(carried.0)
            }
            PeerMessage::Mail(link_message) => Message::Link(link_message),
            PeerMessage::Order(command) => Message::Command(command.into_internal()),
        }
    }
}

impl PeerMessage {
    /// Returns the message inside, if this is a carrier.
    pub(crate) fn carried(&self) -> Option<&Message> {
        match self {
            PeerMessage::Mail(LinkMessage::Turns { turns: Turns::Taken(taken), .. }) => {
                Some(&taken.carried.as_ref()?.0)
            }
            _ => None,
        }
    }

    /// Returns whether the message is void once the node's session ends. Messages about the process, and those that
    /// always need a response, are not.
    pub fn is_of_a_life(&self) -> bool {
        match (self.carried(), self) {
            (Some(message), _) => message.ends_with_session(),
            (None, PeerMessage::Mail(link_message)) => link_message.is_of_a_life(),
            (None, PeerMessage::Order(command)) => command.is_of_a_life(),
        }
    }

    /// Returns the message's cost in a flow control window. See [`LinkMessage::data`].
    pub fn data(&self) -> Option<usize> {
        match (self.carried(), self) {
            (Some(message), _) => message.weight(),
            (None, PeerMessage::Mail(link_message)) => link_message.data(),
            (None, PeerMessage::Order(_)) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;

    use super::*;
    use crate::base::time::Time;
    use crate::control_plane::VERSION;

    #[test]
    fn a_carrier_survives_cloning_and_is_never_written_to_a_link() {
        let PeerMessage::Mail(carrier) = peer_message::NodeCommand::Confirmed(7).into() else {
            panic!("not a carrier")
        };
        assert!(carrier.encode(Time::ZERO, VERSION, &mut BytesMut::new()).is_none());
        assert_eq!(carrier.clone(), carrier);
        for copy in [carrier.clone(), carrier] {
            assert!(matches!(
                Message::from(PeerMessage::Mail(copy)),
                Message::Command(peer_message::NodeCommand::Confirmed(7))
            ));
        }
    }

    #[test]
    fn real_assignments_are_not_mistaken_for_a_carrier() {
        let turns = LinkMessage::Turns {
            to: (NodeSession(0), FIRST_SHARD),
            number: 0,
            epoch: 0,
            turns: Turns::Taken(Taken::default()),
        };
        assert!(
            matches!(Message::from(PeerMessage::Mail(turns.clone())), Message::Link(link_message) if link_message == turns)
        );
    }
}
