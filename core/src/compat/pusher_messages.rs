//! The released encoders of the Pusher adapter's peer messages.

use bytes::Bytes;

use crate::peer_message::ephemeral::{EphemeralBroadcast, EphemeralUnicast};
use crate::peer_message::field::Tagged;

impl EphemeralBroadcast {
    /// Encodes the message.
    pub fn encode(&self) -> Bytes {
        self.to_bytes()
    }

    /// Decodes a message. Returns `None` if it is invalid or from a later version.
    pub fn decode(bytes: Bytes) -> Option<EphemeralBroadcast> {
        Self::from_bytes(&bytes)
    }
}

impl EphemeralUnicast {
    /// Encodes the message.
    pub fn encode(&self) -> Bytes {
        self.to_bytes()
    }

    /// Decodes a message. Returns `None` if it is invalid or from a later version.
    pub fn decode(bytes: Bytes) -> Option<EphemeralUnicast> {
        Self::from_bytes(&bytes)
    }
}
