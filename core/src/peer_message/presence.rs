//! Peer messages about presence on channels of the catalogue.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};

use super::field::{Field, LIST_MAX, struct_fields};
use crate::base::id::ChannelId;
use crate::codec::compact::Reader;
use crate::model::presence::{Attendee, Member};
use crate::model::presence_state::State;

/// The most members in one response.
pub(crate) const PAGE_MEMBERS_MAX: usize = LIST_MAX;

/// A place among the members of one shard, which are ordered by user id and then by serial number.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub(crate) struct Position {
    pub(crate) user: String,
    pub(crate) serial: u64,
}

/// A broadcast about the client that it comes from.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum PresenceBroadcast {
    /// The client has subscribed, or has refreshed its token.
    Joined(Attendee),
    Left,
    /// The client's state has changed.
    State(State),
}

/// Asks a shard for up to `limit` of its own members after a position.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct MembersRequest {
    pub(crate) id: u64,
    pub(crate) channel: ChannelId,
    pub(crate) after: Position,
    pub(crate) limit: usize,
}

/// The response to a [`MembersRequest`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct MembersResponse {
    pub(crate) id: u64,
    pub(crate) channel: ChannelId,
    /// With their serial numbers on the responding shard.
    pub(crate) members: Vec<(u64, Attendee)>,
    pub(crate) more: bool,
}

impl MembersResponse {
    /// The position to continue from, unless this is the last page.
    pub(crate) fn next(&self) -> Option<Position> {
        let (serial, last) = self.members.last().filter(|_| self.more)?;
        Some(Position { user: last.member.user.clone(), serial: *serial })
    }
}

/// A message to one shard.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum PresenceUnicast {
    Request(MembersRequest),
    Response(MembersResponse),
    /// The response on a channel with `presenceState`. It adds the states of the page's members, with their serial numbers.
    ResponseWithStates(MembersResponse, Vec<(u64, State)>),
}

/// Encodes the value of a member's row in the engine, whose key is the user. This is a stored format, to which fields can be appended.
pub(crate) fn encode_member(attendee: &Attendee, state: Option<State>) -> Bytes {
    let mut out = BytesMut::new();
    attendee.issued.write(&mut out);
    attendee.member.info.write(&mut out);
    state.write(&mut out);
    out.freeze()
}

pub(crate) fn decode_member(user: &[u8], value: Bytes) -> Option<(Attendee, Option<State>)> {
    let (user, reader) = (str::from_utf8(user).ok()?.to_owned(), &mut Reader::new(value));
    let (issued, info) = Field::read(reader)?;
    Some((Attendee { member: Arc::new(Member { user, info }), issued }, Field::read(reader)?))
}

struct_fields! {
    Position { user, serial }
    MembersRequest { id, channel, after, limit }
    MembersResponse { id, channel, members, more }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::peer_message::field::Tagged;

    fn attendee() -> impl Strategy<Value = Attendee> {
        (".{1,9}", proptest::option::of(".{1,9}"), any::<u64>())
            .prop_map(|(user, info, issued)| Attendee { member: Arc::new(Member { user, info }), issued })
    }

    proptest! {
        #[test]
        fn messages_round_trip(
            id: u64,
            more: bool,
            first in attendee(),
            members in proptest::collection::vec((any::<u64>(), attendee()), 0..3),
        ) {
            let channel = ChannelId::from_bits(id.into(), 4);
            let after = Position { user: first.member.user.clone(), serial: id };
            for message in [
                PresenceUnicast::Request(MembersRequest { id, channel, after, limit: members.len() }),
                PresenceUnicast::Response(MembersResponse { id, channel, members, more }),
            ] {
                let bytes = message.to_bytes();
                prop_assert_eq!(PresenceUnicast::from_bytes(&bytes.slice(..bytes.len() - 1)), None);
                prop_assert_eq!(PresenceUnicast::from_bytes(&bytes), Some(message));
            }
            for message in [PresenceBroadcast::Joined(first), PresenceBroadcast::Left] {
                prop_assert_eq!(PresenceBroadcast::from_bytes(&message.to_bytes()), Some(message));
            }
        }

        #[test]
        fn arbitrary_bytes_are_rejected_or_round_trip(
            kind in 0x40..=0x45u8,
            rest in proptest::collection::vec(0..4u8, 0..24),
        ) {
            let bytes = Bytes::from([&[kind], &rest[..]].concat());
            if let Some(message) = PresenceBroadcast::from_bytes(&bytes) {
                prop_assert_eq!(PresenceBroadcast::from_bytes(&message.to_bytes()), Some(message));
            }
            if let Some(message) = PresenceUnicast::from_bytes(&bytes) {
                prop_assert_eq!(PresenceUnicast::from_bytes(&message.to_bytes()), Some(message));
            }
        }
    }
}
