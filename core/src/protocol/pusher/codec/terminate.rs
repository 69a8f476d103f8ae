//! The peer message behind `POST /apps/{id}/users/{user}/terminate_connections`.

use bytes::{BufMut, Bytes, BytesMut};

use crate::base::id::ChannelId;
use crate::wire::compact::{Reader, put_channel};

/// First byte of the message. It follows the tags of [`Word`](super::Word), with which it shares `Mail::Word`.
/// Older nodes ignore it.
const TAG: u8 = 14;

/// Tells one shard to close all connections of a user.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct TerminateUser {
    /// The id of the user's `#server-to-user-` channel, which identifies both the app and the user.
    pub(crate) user: ChannelId,
}

impl TerminateUser {
    pub(crate) fn encode(self) -> Bytes {
        let mut out = BytesMut::new();
        out.put_u8(TAG);
        put_channel(&mut out, self.user);
        out.freeze()
    }

    /// Returns `None` if the bytes are a different message.
    pub(crate) fn decode(bytes: Bytes) -> Option<Self> {
        let mut reader = Reader::new(bytes);
        reader.byte().filter(|tag| *tag == TAG)?;
        let user = reader.channel()?;
        reader.end(TerminateUser { user })
    }
}

#[cfg(test)]
mod tests {
    use super::super::Word;
    use super::*;

    #[test]
    fn it_round_trips_and_is_distinct_from_released_messages() {
        let user = ChannelId::named([7; 12]);
        let bytes = TerminateUser { user }.encode();
        assert_eq!(TerminateUser::decode(bytes.clone()), Some(TerminateUser { user }));
        assert_eq!(Word::decode(bytes), None);
        assert_eq!(TerminateUser::decode(Word::Vacates(user).encode()), None);
    }
}
