//! The bytes of [`LinkMessage`], with which programs of the first release carry messages between nodes.

use bytes::{Bytes, BytesMut};

use super::carrier::PeerMessage;
use crate::base::time::Time;
use crate::peer_message::LinkMessage;
pub use crate::peer_message::{LINK_LIST_MAX as LIST_MAX, Payload};

/// See [`LinkMessage::encode`]. It also returns `None` for a message that stays within its node.
pub fn encode<'a>(message: &'a PeerMessage, now: Time, version: u8, out: &mut BytesMut) -> Option<Payload<'a>> {
    match message {
        PeerMessage::Mail(link_message) => link_message.encode(now, out),
        PeerMessage::Order(_) => None,
    }
}

/// See [`LinkMessage::decode`].
pub fn decode(bytes: Bytes, now: Time, version: u8) -> Option<PeerMessage> {
    LinkMessage::decode(bytes, now).map(PeerMessage::Mail)
}
