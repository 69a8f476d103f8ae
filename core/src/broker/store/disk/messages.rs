//! Sends the messages about durable channels to shards, nodes and storage threads.

use wrs_storage::protocol::{self as stored, Input, Output};

use crate::base::id::{FIRST_SHARD, NodeSession, ShardId};
use crate::broker::bus::Bus;
use crate::broker::bus::interface::ControlRequest;
use crate::peer_message::storage::{StorageMessage, StorageNotice};
use crate::peer_message::{Message, Unicast};

/// Passes an input to the storage thread of a node.
pub(super) fn send_input(bus: &mut Bus, to: NodeSession, input: Input) {
    match to == bus.node_session() {
        true => bus.out.pass_to_storage(input),
        false => send(bus, (to, FIRST_SHARD), StorageMessage::Input(stored::encode(&input))),
    }
}

/// Like [`send_input`] for another node, but ahead of the messages that wait for it. Only shard 0 can do that.
pub(super) fn send_input_urgently(bus: &mut Bus, to: NodeSession, input: &Input) {
    // The message has no list, so it can always be encoded.
    if bus.members().node_of(to).is_some()
        && let Some(message) = Unicast::Storage(StorageMessage::Input(stored::encode(input)))
            .to_link_message((to, FIRST_SHARD), bus.addr())
    {
        bus.request_control(ControlRequest::SendUrgently(to, Box::new(message)));
    }
}

pub(super) fn send_notice(bus: &mut Bus, to: (NodeSession, ShardId), notice: StorageNotice) {
    send(bus, to, StorageMessage::Notice(Ok(Box::new(notice))));
}

/// Within the node, the message is outside flow control and outlives the node's session.
pub(super) fn send(bus: &mut Bus, to: (NodeSession, ShardId), message: StorageMessage) {
    if to.0 == bus.node_session() {
        bus.send_to_shard(to.1, Message::Storage(message));
    } else if bus.membership().toward(to.0, to.1).is_some() {
        bus.unicast(None, to, message);
    }
}

/// The ticket of an [`Input::Recover`] or an [`Input::Backup`], which names the shard that waits for its result.
pub(super) fn shard_ticket(shard: ShardId, number: u64) -> u64 {
    number << u16::BITS | u64::from(shard.0)
}

pub(super) fn shard_of(ticket: u64) -> ShardId {
    ShardId(ticket as u16)
}

/// Addresses a storage thread's output to the shard that handles it.
#[inline]
pub(crate) fn address(output: &Output) -> (ShardId, Message) {
    let shard = match output {
        Output::Responses { to, leadership, .. } if to.session == leadership.session => ShardId(to.shard),
        Output::Recovered { ticket, .. } | Output::Backup { ticket, .. } => shard_of(*ticket),
        _ => FIRST_SHARD,
    };
    (shard, Message::Storage(StorageMessage::Output(Ok(Box::new(output.clone())))))
}
