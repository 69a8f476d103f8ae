//! Messages between shards about *ephemeral* channels, which exist only while they are in use and are not in the catalogue.
//!
//! The Pusher protocol uses them for its channels, presence and cached events. SockJS and Pusher's HTTP fallback use them to connect a
//! client's polling requests with its session, which may be on another shard.

use std::sync::Arc;

use bytes::Bytes;

pub(crate) use super::field::LIST_MAX;
use super::field::{Field, Sink, struct_fields};
use crate::base::id::{ChannelId, ClientId};
use crate::codec::compact::Reader;
use crate::model::presence::Member;

/// A broadcast to every shard with subscribers on a channel.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum EphemeralBroadcast {
    /// A client has joined a presence channel as this user.
    Joined(Arc<Member>),
    /// A client has left a presence channel.
    Left,
    /// An event, as complete server frames, for all subscribers except the given client.
    Event(ClientId, Bytes),
    /// To the session of a client without a WebSocket: a message from that client.
    SessionInput(Bytes),
    /// To such a session: this polling request receives its output. `true` if the request is a stream.
    PollAttached(ClientId, bool),
    /// To such a session: this polling request has ended. `true` if the client aborted it.
    PollDetached(ClientId, bool),
}

/// One shard's view of an occupied channel.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct PusherChannelView {
    /// The channel's name.
    pub name: String,
    /// The number of subscribers on the shard.
    pub clients: u64,
    /// The number of users in the whole cluster, or 0 if the channel has no presence set.
    pub users: u64,
}

/// Selects the channels of a query.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum ChannelFilter {
    /// All of an app's channels with this name prefix.
    From(String),
    /// The channels with these names.
    Named(Vec<String>),
}

/// A unicast message to one shard. In requests and responses, the first field is the request id.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum EphemeralUnicast {
    /// Requests the shard's members of a presence channel.
    QueryMembers(u64, ChannelId),
    /// The response to `QueryMembers`. `true` if more parts follow.
    Members(u64, ChannelId, bool, Vec<(ClientId, Arc<Member>)>),
    /// Asks which of the selected channels of an app, given by its id, have subscribers on the shard.
    QueryChannels(u64, String, ChannelFilter),
    /// The response to `QueryChannels`. `true` if more parts follow.
    Channels(u64, bool, Vec<PusherChannelView>),
    /// Caches a channel's last event: its Unix time in milliseconds and its frame.
    CacheEvent(ChannelId, u64, Bytes),
    /// Requests a channel's cached event.
    QueryCached(u64, ChannelId),
    /// The response to `QueryCached`: the event's time and its frame, which is empty if there is none.
    Cached(u64, ChannelId, u64, Bytes),
    /// Output for the polling request with this serial number. `true` if these lines are the last.
    SessionOutput(u64, bool, Bytes),
    /// To a channel's owner: this shard has subscribers. `true` if a previous owner already knew. The strings are the
    /// app id and the channel name.
    Occupies(ChannelId, bool, String, String),
    /// To a channel's owner: this shard no longer has subscribers.
    Vacates(ChannelId),
    /// To a presence channel's owner: a client has joined as this user. `true` if a previous owner already knew.
    MemberJoined(ChannelId, bool, ClientId, String),
    /// To a presence channel's owner: a client has left.
    MemberLeft(ChannelId, ClientId),
    /// To a presence channel's owner: this user was lost with the previous owner's node.
    LostWithOwner(ChannelId, String),
}

/// From a shard with new subscribers on a cache channel without an event. It never leaves the node, so the app's index is valid
/// at its destination.
#[derive(Clone, Debug)]
pub(crate) struct CacheMiss {
    pub(crate) app: usize,
    pub(crate) channel: ChannelId,
    pub(crate) name: String,
}

struct_fields! {
    PusherChannelView { name, clients, users }
    CacheMiss { app, channel, name }
}

impl Field for ChannelFilter {
    fn write(&self, out: &mut impl Sink) {
        matches!(self, ChannelFilter::Named(_)).write(out);
        match self {
            ChannelFilter::From(prefix) => prefix.write(out),
            ChannelFilter::Named(names) => names.write(out),
        }
    }

    fn read(reader: &mut Reader) -> Option<Self> {
        if reader.flag()? {
            Field::read(reader).map(ChannelFilter::Named)
        } else {
            Field::read(reader).map(ChannelFilter::From)
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::base::id::{NodeSession, ShardId};
    use crate::peer_message::field::Tagged;

    fn client() -> impl Strategy<Value = ClientId> {
        (any::<u64>(), any::<u16>(), 0u64..1 << 47).prop_map(|(node_session, shard, serial)| ClientId {
            session: NodeSession(node_session),
            shard: ShardId(shard),
            serial,
        })
    }

    fn channel() -> impl Strategy<Value = ChannelId> {
        any::<[u8; 12]>().prop_map(ChannelId::of_hash)
    }

    fn member() -> impl Strategy<Value = Arc<Member>> {
        (".{1,9}", proptest::option::of(".{1,9}")).prop_map(|(user, info)| Arc::new(Member { user, info }))
    }

    fn bytes() -> impl Strategy<Value = Bytes> {
        proptest::collection::vec(any::<u8>(), 0..20).prop_map(Bytes::from)
    }

    fn broadcast() -> impl Strategy<Value = EphemeralBroadcast> {
        prop_oneof![
            member().prop_map(EphemeralBroadcast::Joined),
            Just(EphemeralBroadcast::Left),
            (client(), bytes()).prop_map(|(client, frames)| EphemeralBroadcast::Event(client, frames)),
            bytes().prop_map(EphemeralBroadcast::SessionInput),
            (client(), any::<bool>()).prop_map(|(client, streams)| EphemeralBroadcast::PollAttached(client, streams)),
            (client(), any::<bool>()).prop_map(|(client, aborted)| EphemeralBroadcast::PollDetached(client, aborted)),
        ]
    }

    fn unicast() -> impl Strategy<Value = EphemeralUnicast> {
        let members = proptest::collection::vec((client(), member()), 0..3);
        let view = ("a{0,9}", any::<u64>(), any::<u64>());
        let channels = proptest::collection::vec(
            view.prop_map(|(name, clients, users)| PusherChannelView { name, clients, users }),
            0..3,
        );
        let wanted = prop_oneof![
            ".{0,9}".prop_map(ChannelFilter::From),
            proptest::collection::vec(".{0,9}", 0..3).prop_map(ChannelFilter::Named)
        ];
        prop_oneof![
            (any::<u64>(), channel())
                .prop_map(|(request_id, channel)| EphemeralUnicast::QueryMembers(request_id, channel)),
            (any::<u64>(), channel(), any::<bool>(), members)
                .prop_map(|(t, c, more, list)| EphemeralUnicast::Members(t, c, more, list)),
            (any::<u64>(), "[a-z]{1,9}", wanted)
                .prop_map(|(request_id, app, channels)| EphemeralUnicast::QueryChannels(request_id, app, channels)),
            (any::<u64>(), any::<bool>(), channels)
                .prop_map(|(request_id, more, channels)| EphemeralUnicast::Channels(request_id, more, channels)),
            (channel(), any::<u64>(), bytes())
                .prop_map(|(channel, time, frame)| EphemeralUnicast::CacheEvent(channel, time, frame)),
            (any::<u64>(), channel())
                .prop_map(|(request_id, channel)| EphemeralUnicast::QueryCached(request_id, channel)),
            (any::<u64>(), channel(), any::<u64>(), bytes())
                .prop_map(|(t, c, time, frame)| EphemeralUnicast::Cached(t, c, time, frame)),
            (any::<u64>(), any::<bool>(), bytes())
                .prop_map(|(serial, last, lines)| EphemeralUnicast::SessionOutput(serial, last, lines)),
            (channel(), any::<bool>(), "[a-z]{1,9}", ".{1,9}")
                .prop_map(|(c, again, app, name)| EphemeralUnicast::Occupies(c, again, app, name)),
            channel().prop_map(EphemeralUnicast::Vacates),
            (channel(), any::<bool>(), client(), ".{1,9}").prop_map(|(channel, again, client, user)| {
                EphemeralUnicast::MemberJoined(channel, again, client, user)
            }),
            (channel(), client()).prop_map(|(channel, client)| EphemeralUnicast::MemberLeft(channel, client)),
            (channel(), ".{1,9}").prop_map(|(channel, user)| EphemeralUnicast::LostWithOwner(channel, user)),
        ]
    }

    proptest! {
        #[test]
        fn messages_round_trip(broadcast in broadcast(), unicast in unicast()) {
            prop_assert_eq!(EphemeralBroadcast::from_bytes(&broadcast.to_bytes()), Some(broadcast));
            prop_assert_eq!(EphemeralUnicast::from_bytes(&unicast.to_bytes()), Some(unicast));
        }

        #[test]
        fn arbitrary_bytes_are_rejected_or_round_trip(kind in 0..20u8, rest in bytes()) {
            let bytes = Bytes::from([&[kind], &rest[..]].concat());
            if let Some(broadcast) = EphemeralBroadcast::from_bytes(&bytes) {
                prop_assert_eq!(EphemeralBroadcast::from_bytes(&broadcast.to_bytes()), Some(broadcast));
            }
            if let Some(unicast) = EphemeralUnicast::from_bytes(&bytes) {
                prop_assert_eq!(EphemeralUnicast::from_bytes(&unicast.to_bytes()), Some(unicast));
            }
        }
    }
}
