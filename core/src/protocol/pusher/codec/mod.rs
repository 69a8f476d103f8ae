//! What Pusher's clients say and are told (protocol 7), apart from who is connected: names of channels, signatures, messages, who is
//! on a presence channel, and what shards tell one another about all that.
//!
//! Nothing here knows a shard, a socket or a clock. The room beside it, `shard/pusher`, seats these clients on the same roster as all
//! others; the rest of the node does not know that they exist.

mod app;
mod member;
mod name;
mod said;
mod signed;
mod terminate;
mod told;

pub use crate::model::presence::{Crowd, Member};
pub use crate::peer::note::{LIST_MAX, RoomView, Rooms, Whisper, Word};
pub use app::{channel_id, is_signed, sign};
pub use name::{Kind, NAME_BYTES_MAX, USER_PREFIX, is_cached};
pub use said::{Said, Subscribe};
pub use signed::{BATCH_MAX, CHANNELS_MAX, Event, Signature, read_batch, read_event};
pub(crate) use terminate::TerminateUser;
pub use told::{Told, channel_event};

use crate::base::id::{ClientId, Life, ShardId};

/// How a connection is called by clients and backends: `digits.digits`, which their libraries check.
pub fn socket_id(client: ClientId) -> String {
    format!("{}.{}", client.life.0, (u64::from(client.shard.0) << 48) | client.serial)
}

/// Reads what [`socket_id`] writes.
pub fn read_socket_id(text: &str) -> Option<ClientId> {
    let (life, rest) = text.split_once('.')?;
    let (life, rest): (u64, u64) = (life.parse().ok()?, rest.parse().ok()?);
    Some(ClientId { life: Life(life), shard: ShardId((rest >> 48) as u16), serial: rest & 0xFFFF_FFFF_FFFF })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_socket_id_is_digits_and_comes_back() {
        let client = ClientId { life: Life(u64::MAX), shard: ShardId(1_023), serial: 77 };
        let text = socket_id(client);
        assert!(text.split('.').count() == 2 && text.bytes().all(|b| b.is_ascii_digit() || b == b'.'), "{text}");
        assert_eq!(read_socket_id(&text), Some(client));
        assert_eq!((read_socket_id("1"), read_socket_id("a.b"), read_socket_id("1.2.3")), (None, None, None));
    }
}
