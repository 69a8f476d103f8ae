//! The bytes of [`Mail`], with which programs of the first release carry messages between nodes.

use bytes::{Bytes, BytesMut};

use super::carrier::PeerMessage;
use crate::base::time::Time;
use crate::peer_message::Mail;
pub use crate::peer_message::{MAIL_LIST_MAX as LIST_MAX, Payload};

/// See [`Mail::encode`]. It also returns `None` for a message that stays within its node.
pub fn encode<'a>(message: &'a PeerMessage, now: Time, version: u8, out: &mut BytesMut) -> Option<Payload<'a>> {
    match message {
        PeerMessage::Mail(mail) => mail.encode(now, version, out),
        PeerMessage::Order(_) => None,
    }
}

/// See [`Mail::decode`].
pub fn decode(bytes: Bytes, now: Time, version: u8) -> Option<PeerMessage> {
    Mail::decode(bytes, now, version).map(PeerMessage::Mail)
}
