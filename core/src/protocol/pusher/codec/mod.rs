//! The codec for Pusher protocol 7: channel names, signatures, client messages, presence sets and peer messages.
//!
//! This module has no connection state, I/O or clock. The Pusher adapter uses it and subscribes its clients through the
//! same subscription table as all others, so the rest of the node is unaware of the protocol.

mod app;
mod backend;
mod inbound;
mod member;
mod name;
mod outbound;

pub(crate) use crate::peer_message::ephemeral::LIST_MAX;
pub(crate) use app::SigningKey;
pub use app::sign;
pub(crate) use app::{channel_id, is_signed};
pub(crate) use backend::{Event, Signature, read_batch, read_event};
pub(crate) use inbound::{ClientEvent, Subscribe};
pub(crate) use member::read_user_info;
pub(crate) use name::{Kind, USER_PREFIX, is_cached};
pub(crate) use outbound::{ServerEvent, channel_event};

use crate::base::id::{ClientId, NodeSession, ShardId};

/// Formats a client id as a Pusher socket id. Pusher's libraries require the form `digits.digits`.
pub(crate) fn socket_id(client: ClientId) -> String {
    format!("{}.{}", client.life.0, (u64::from(client.shard.0) << 48) | client.serial)
}

/// Parses the output of [`socket_id`].
pub(crate) fn read_socket_id(text: &str) -> Option<ClientId> {
    let (session, rest) = text.split_once('.')?;
    let (session, rest): (u64, u64) = (session.parse().ok()?, rest.parse().ok()?);
    Some(ClientId { life: NodeSession(session), shard: ShardId((rest >> 48) as u16), serial: rest & 0xFFFF_FFFF_FFFF })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn socket_id_is_numeric_and_round_trips() {
        let client = ClientId { life: NodeSession(u64::MAX), shard: ShardId(1_023), serial: 77 };
        let text = socket_id(client);
        assert!(text.split('.').count() == 2 && text.bytes().all(|b| b.is_ascii_digit() || b == b'.'), "{text}");
        assert_eq!(read_socket_id(&text), Some(client));
        assert_eq!((read_socket_id("1"), read_socket_id("a.b"), read_socket_id("1.2.3")), (None, None, None));
    }
}
