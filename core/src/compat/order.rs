//! The released [`Order`], in which hosts move the commands between the shards of a node.

use std::net::IpAddr;

use bytes::Bytes;

use super::catalogue::Command;
use crate::base::id::{ChannelId, ClientId, NodeSession};
use crate::base::time::Time;
use crate::model::catalogue::Outcome;
use crate::model::members::Members;
use crate::model::operator::{DiskTrouble, Operation, Refused, Standing};
use crate::peer_message::{self, Ledger, Step, Ticket};
use crate::telemetry::metrics::Metrics;

/// Defines the enum and both conversions, given the variants that are the same in the internal enum.
macro_rules! orders {
    ($($name:ident $(($($value:ident: $type:ty),*))? $({ $($field:ident: $field_type:ty),* })?,)*) => {
        /// A command within one node.
        #[derive(Clone, Debug)]
        #[allow(missing_docs)]
        pub enum Order {
            Propose(Ticket, Command, Option<IpAddr>),
            Apply(u64, Command),
            $($name $(($($type),*))? $({ $($field: $field_type),* })?,)*
            Abroad(ChannelId, bool),
            AbroadNoted(ChannelId),
            HeldAbroad(Step, NodeSession, u64),
            Errand(u64),
        }

        impl Order {
            /// Returns the command itself if it has no released variant.
            #[inline]
            pub(super) fn of(order: peer_message::NodeCommand) -> Result<Self, peer_message::NodeCommand> {
                Ok(match order {
                    peer_message::NodeCommand::Propose(ticket, command, from) => match Command::of(&command) {
                        Some(command) => Order::Propose(ticket, command, from),
                        None => return Err(peer_message::NodeCommand::Propose(ticket, command, from)),
                    },
                    peer_message::NodeCommand::Apply(number, change) => Order::Apply(number, Command::Node(change)),
                    peer_message::NodeCommand::RemoteInterest(channel, is_interested) => {
                        Order::Abroad(channel, is_interested)
                    }
                    peer_message::NodeCommand::RemoteInterestAcknowledged(channel) => Order::AbroadNoted(channel),
                    peer_message::NodeCommand::RemoteHeld(step, node, epoch) => Order::HeldAbroad(step, node, epoch),
                    $(peer_message::NodeCommand::$name $(($($value),*))? $({ $($field),* })? => {
                        Order::$name $(($($value),*))? $({ $($field),* })?
                    })*
                    other => return Err(other),
                })
            }

            #[inline]
            pub(super) fn into_internal(self) -> peer_message::NodeCommand {
                match self {
                    Order::Propose(ticket, command, from) => {
                        peer_message::NodeCommand::Propose(ticket, Box::new(command.to_internal()), from)
                    }
                    Order::Apply(number, Command::Node(change)) => peer_message::NodeCommand::Apply(number, change),
                    Order::Abroad(channel, is_interested) => {
                        peer_message::NodeCommand::RemoteInterest(channel, is_interested)
                    }
                    Order::AbroadNoted(channel) => peer_message::NodeCommand::RemoteInterestAcknowledged(channel),
                    Order::HeldAbroad(step, node, epoch) => peer_message::NodeCommand::RemoteHeld(step, node, epoch),
                    $(Order::$name $(($($value),*))? $({ $($field),* })? => {
                        peer_message::NodeCommand::$name $(($($value),*))? $({ $($field),* })?
                    })*
                    // No shard sends these. They have no effect, because no client has the serial number 0.
                    Order::Apply(..) | Order::Errand(_) => peer_message::NodeCommand::Caught(0, Bytes::new()),
                }
            }
        }
    };
}

orders! {
    Applied(number: u64),
    Settled(ticket: Ticket, outcome: Outcome),
    Count { client: ClientId, channel: ChannelId, from: IpAddr, pull: bool, sits: bool, epoch: u64 },
    Uncount(address: IpAddr),
    Lease(until: Time),
    Out(evictions: u64),
    Life(node_session: NodeSession),
    Disk(trouble: Option<DiskTrouble>),
    Members(number: u64, members: Box<Members>),
    Serves,
    Drained,
    Fail,
    Operate(ticket: Ticket, operation: Operation),
    Operated(ticket: Ticket, result: Result<Box<Standing>, Refused>),
    Sealed(epoch: u64, ledger: Box<Ledger>),
    Opened(epoch: u64, ledger: Box<Ledger>),
    Caught(serial: u64, frames: Bytes),
    Measure(ticket: Ticket),
    Measured(ticket: Ticket, metrics: Box<Metrics>),
}

impl Order {
    /// Returns whether the command is void once the node's session ends.
    pub fn is_of_a_life(&self) -> bool {
        self.clone().into_internal().ends_with_session()
    }
}
