//! What the shards of a cluster tell one another about Pusher's clients. The mail that carries it does not look inside.

use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};

use crate::base::id::{ChannelId, ClientId};
use crate::model::presence::Member;
use crate::wire::compact::{Reader, put_channel, put_client, put_number};

/// Entries of a list in one note, at most. Whoever has more sends several.
pub const LIST_MAX: usize = 256;

/// To every shard that has clients on a channel.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Whisper {
    /// A client has come to a presence channel, and this is its user.
    Joined(Arc<Member>),
    /// It has gone.
    Left,
    /// An event for all but one connection: whole server frames.
    Event(ClientId, Bytes),
    /// To a user's own channel: its connections are to be closed.
    Terminate,
    /// To the session of a client without a WebSocket: it says this.
    Said(Bytes),
    /// Likewise: this request takes what it is told; `true` if it does so without an end.
    Takes(ClientId, bool),
    /// Likewise: that request has ended; `true` if the client has cut it off.
    TakesNoMore(ClientId, bool),
}

/// A channel that somebody listens to, as one shard sees it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RoomView {
    /// Its name.
    pub name: String,
    /// How many clients of the shard listen.
    pub clients: u64,
    /// How many users are there in the whole cluster; 0 where nobody counts users.
    pub users: u64,
}

/// Which channels are asked for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Rooms {
    /// All of an application whose names begin so.
    From(String),
    /// Those with these names.
    Named(Vec<String>),
}

/// To one shard.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Word {
    /// Which clients of yours are on this presence channel? The number returns with the answer.
    AskWho(u64, ChannelId),
    /// These; `true` if more follow.
    Who(u64, ChannelId, bool, Vec<(ClientId, Arc<Member>)>),
    /// Which of these channels of an application, given by its id, has clients with you?
    AskRooms(u64, String, Rooms),
    /// These; `true` if more follow.
    AreRooms(u64, bool, Vec<RoomView>),
    /// Keep the last event of a channel: when it was sent, in ms since 1970, and its frame.
    Keep(ChannelId, u64, Bytes),
    /// What was the last event of a channel? The number returns with the answer.
    AskKept(u64, ChannelId),
    /// It was this, and when it was sent; nothing if there was none.
    Kept(u64, ChannelId, u64, Bytes),
    /// To the request with this number, which takes what a client without a WebSocket is told: the next lines; `true` if they are the last.
    Give(u64, bool, Bytes),
    /// To a channel's home: clients of this shard listen to it; `true` if another home knew that before. The application's id, and its name.
    Occupies(ChannelId, bool, String, String),
    /// To a channel's home: none does any more.
    Vacates(ChannelId),
    /// To a presence channel's home: this client of this shard has come, and is this user's; `true` if another home knew that before.
    Came(ChannelId, bool, ClientId, String),
    /// To a presence channel's home: it has gone.
    Went(ChannelId, ClientId),
    /// To a presence channel's home: this user went with the node that was its home before.
    WentWithHome(ChannelId, String),
}

fn put_text(out: &mut BytesMut, text: &str) {
    put_number(out, text.len() as u64);
    out.put_slice(text.as_bytes());
}

fn read_text(reader: &mut Reader) -> Option<String> {
    let count = reader.size()?;
    String::from_utf8(reader.bytes(count)?.to_vec()).ok()
}

fn put_member(out: &mut BytesMut, member: &Member) {
    put_text(out, &member.user);
    put_text(out, member.info.as_deref().unwrap_or_default());
}

fn read_member(reader: &mut Reader) -> Option<Arc<Member>> {
    let (user, info) = (read_text(reader)?, read_text(reader)?);
    Some(Arc::new(Member { user, info: Some(info).filter(|info| !info.is_empty()) }))
}

fn read_list<T>(
    reader: &mut Reader,
    bytes_min: usize,
    mut one: impl FnMut(&mut Reader) -> Option<T>,
) -> Option<Vec<T>> {
    let count = reader.count(bytes_min, LIST_MAX)?;
    (0..count).map(|_| one(reader)).collect()
}

impl Whisper {
    /// Its bytes.
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        match self {
            Whisper::Joined(member) => {
                out.put_u8(1);
                put_member(&mut out, member);
            }
            Whisper::Left => out.put_u8(2),
            Whisper::Event(except, frames) => {
                out.reserve(32 + frames.len());
                out.put_u8(3);
                put_client(&mut out, *except);
                out.put_slice(frames);
            }
            Whisper::Terminate => out.put_u8(4),
            Whisper::Said(text) => {
                out.put_u8(5);
                out.put_slice(text);
            }
            Whisper::Takes(client, streams) => {
                out.put_u8(6);
                put_client(&mut out, *client);
                out.put_u8(u8::from(*streams));
            }
            Whisper::TakesNoMore(client, cut) => {
                out.put_u8(7);
                put_client(&mut out, *client);
                out.put_u8(u8::from(*cut));
            }
        }
        out.freeze()
    }

    /// Reads what another shard has written. Returns `None` if it is of a later version, or nothing of this kind.
    pub fn decode(bytes: Bytes) -> Option<Whisper> {
        let mut reader = Reader::new(bytes);
        let whisper = match reader.byte()? {
            1 => Whisper::Joined(read_member(&mut reader)?),
            2 => Whisper::Left,
            3 => Whisper::Event(reader.client()?, reader.rest()),
            4 => Whisper::Terminate,
            5 => Whisper::Said(reader.rest()),
            6 => Whisper::Takes(reader.client()?, reader.flag()?),
            7 => Whisper::TakesNoMore(reader.client()?, reader.flag()?),
            _ => return None,
        };
        reader.end(whisper)
    }
}

impl Word {
    /// Its bytes.
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        match self {
            Word::AskWho(ticket, channel) => {
                out.put_u8(1);
                put_number(&mut out, *ticket);
                put_channel(&mut out, *channel);
            }
            Word::Who(ticket, channel, more, members) => {
                out.put_u8(2);
                put_number(&mut out, *ticket);
                put_channel(&mut out, *channel);
                out.put_u8(u8::from(*more));
                put_number(&mut out, members.len() as u64);
                for (client, member) in members {
                    put_client(&mut out, *client);
                    put_member(&mut out, member);
                }
            }
            Word::AskRooms(ticket, app, rooms) => {
                out.put_u8(3);
                put_number(&mut out, *ticket);
                put_text(&mut out, app);
                match rooms {
                    Rooms::From(prefix) => {
                        out.put_u8(0);
                        put_text(&mut out, prefix);
                    }
                    Rooms::Named(names) => {
                        out.put_u8(1);
                        put_number(&mut out, names.len() as u64);
                        names.iter().for_each(|name| put_text(&mut out, name));
                    }
                }
            }
            Word::AreRooms(ticket, more, rooms) => {
                out.put_u8(4);
                put_number(&mut out, *ticket);
                out.put_u8(u8::from(*more));
                put_number(&mut out, rooms.len() as u64);
                for RoomView { name, clients, users } in rooms {
                    put_text(&mut out, name);
                    put_number(&mut out, *clients);
                    put_number(&mut out, *users);
                }
            }
            Word::Keep(channel, time, frame) => {
                out.put_u8(5);
                put_channel(&mut out, *channel);
                put_number(&mut out, *time);
                out.put_slice(frame);
            }
            Word::AskKept(ticket, channel) => {
                out.put_u8(6);
                put_number(&mut out, *ticket);
                put_channel(&mut out, *channel);
            }
            Word::Kept(ticket, channel, time, frame) => {
                out.put_u8(7);
                put_number(&mut out, *ticket);
                put_channel(&mut out, *channel);
                put_number(&mut out, *time);
                out.put_slice(frame);
            }
            Word::Give(serial, last, lines) => {
                out.put_u8(8);
                put_number(&mut out, *serial);
                out.put_u8(u8::from(*last));
                out.put_slice(lines);
            }
            Word::Occupies(channel, again, app, name) => {
                out.put_u8(9);
                put_channel(&mut out, *channel);
                out.put_u8(u8::from(*again));
                put_text(&mut out, app);
                put_text(&mut out, name);
            }
            Word::Vacates(channel) => {
                out.put_u8(10);
                put_channel(&mut out, *channel);
            }
            Word::Came(channel, again, client, user) => {
                out.put_u8(11);
                put_channel(&mut out, *channel);
                out.put_u8(u8::from(*again));
                put_client(&mut out, *client);
                put_text(&mut out, user);
            }
            Word::Went(channel, client) => {
                out.put_u8(12);
                put_channel(&mut out, *channel);
                put_client(&mut out, *client);
            }
            Word::WentWithHome(channel, user) => {
                out.put_u8(13);
                put_channel(&mut out, *channel);
                put_text(&mut out, user);
            }
        }
        out.freeze()
    }

    /// Reads what another shard has written. Returns `None` if it is of a later version, or nothing of this kind.
    pub fn decode(bytes: Bytes) -> Option<Word> {
        let mut reader = Reader::new(bytes);
        let word = match reader.byte()? {
            1 => Word::AskWho(reader.number()?, reader.channel()?),
            2 => {
                let (ticket, channel, more) = (reader.number()?, reader.channel()?, reader.flag()?);
                let one = |reader: &mut Reader| Some((reader.client()?, read_member(reader)?));
                Word::Who(ticket, channel, more, read_list(&mut reader, 2, one)?)
            }
            3 => {
                let (ticket, app, kind) = (reader.number()?, read_text(&mut reader)?, reader.flag()?);
                let rooms = match kind {
                    true => Rooms::Named(read_list(&mut reader, 1, read_text)?),
                    false => Rooms::From(read_text(&mut reader)?),
                };
                Word::AskRooms(ticket, app, rooms)
            }
            4 => {
                let (ticket, more) = (reader.number()?, reader.flag()?);
                let one = |reader: &mut Reader| {
                    Some(RoomView { name: read_text(reader)?, clients: reader.number()?, users: reader.number()? })
                };
                Word::AreRooms(ticket, more, read_list(&mut reader, 3, one)?)
            }
            5 => Word::Keep(reader.channel()?, reader.number()?, reader.rest()),
            6 => Word::AskKept(reader.number()?, reader.channel()?),
            7 => Word::Kept(reader.number()?, reader.channel()?, reader.number()?, reader.rest()),
            8 => Word::Give(reader.number()?, reader.flag()?, reader.rest()),
            9 => {
                let (channel, again) = (reader.channel()?, reader.flag()?);
                Word::Occupies(channel, again, read_text(&mut reader)?, read_text(&mut reader)?)
            }
            10 => Word::Vacates(reader.channel()?),
            11 => Word::Came(reader.channel()?, reader.flag()?, reader.client()?, read_text(&mut reader)?),
            12 => Word::Went(reader.channel()?, reader.client()?),
            13 => Word::WentWithHome(reader.channel()?, read_text(&mut reader)?),
            _ => return None,
        };
        reader.end(word)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::base::id::{Life, ShardId};

    fn client() -> impl Strategy<Value = ClientId> {
        (any::<u64>(), any::<u16>(), 0u64..1 << 47).prop_map(|(life, shard, serial)| ClientId {
            life: Life(life),
            shard: ShardId(shard),
            serial,
        })
    }

    fn channel() -> impl Strategy<Value = ChannelId> {
        any::<[u8; 12]>().prop_map(ChannelId::named)
    }

    fn member() -> impl Strategy<Value = Arc<Member>> {
        (".{1,9}", proptest::option::of(".{1,9}")).prop_map(|(user, info)| Arc::new(Member { user, info }))
    }

    fn bytes() -> impl Strategy<Value = Bytes> {
        proptest::collection::vec(any::<u8>(), 0..20).prop_map(Bytes::from)
    }

    fn whisper() -> impl Strategy<Value = Whisper> {
        prop_oneof![
            member().prop_map(Whisper::Joined),
            Just(Whisper::Left),
            (client(), bytes()).prop_map(|(client, frames)| Whisper::Event(client, frames)),
            Just(Whisper::Terminate),
            bytes().prop_map(Whisper::Said),
            (client(), any::<bool>()).prop_map(|(client, streams)| Whisper::Takes(client, streams)),
            (client(), any::<bool>()).prop_map(|(client, cut)| Whisper::TakesNoMore(client, cut)),
        ]
    }

    fn word() -> impl Strategy<Value = Word> {
        let members = proptest::collection::vec((client(), member()), 0..3);
        let room = ("a{0,9}", any::<u64>(), any::<u64>());
        let rooms =
            proptest::collection::vec(room.prop_map(|(name, clients, users)| RoomView { name, clients, users }), 0..3);
        let wanted = prop_oneof![
            ".{0,9}".prop_map(Rooms::From),
            proptest::collection::vec(".{0,9}", 0..3).prop_map(Rooms::Named)
        ];
        prop_oneof![
            (any::<u64>(), channel()).prop_map(|(ticket, channel)| Word::AskWho(ticket, channel)),
            (any::<u64>(), channel(), any::<bool>(), members)
                .prop_map(|(t, c, more, list)| Word::Who(t, c, more, list)),
            (any::<u64>(), "[a-z]{1,9}", wanted).prop_map(|(ticket, app, rooms)| Word::AskRooms(ticket, app, rooms)),
            (any::<u64>(), any::<bool>(), rooms).prop_map(|(ticket, more, rooms)| Word::AreRooms(ticket, more, rooms)),
            (channel(), any::<u64>(), bytes()).prop_map(|(channel, time, frame)| Word::Keep(channel, time, frame)),
            (any::<u64>(), channel()).prop_map(|(ticket, channel)| Word::AskKept(ticket, channel)),
            (any::<u64>(), channel(), any::<u64>(), bytes())
                .prop_map(|(t, c, time, frame)| Word::Kept(t, c, time, frame)),
            (any::<u64>(), any::<bool>(), bytes()).prop_map(|(serial, last, lines)| Word::Give(serial, last, lines)),
            (channel(), any::<bool>(), "[a-z]{1,9}", ".{1,9}")
                .prop_map(|(c, again, app, name)| Word::Occupies(c, again, app, name)),
            channel().prop_map(Word::Vacates),
            (channel(), any::<bool>(), client(), ".{1,9}")
                .prop_map(|(channel, again, client, user)| Word::Came(channel, again, client, user)),
            (channel(), client()).prop_map(|(channel, client)| Word::Went(channel, client)),
            (channel(), ".{1,9}").prop_map(|(channel, user)| Word::WentWithHome(channel, user)),
        ]
    }

    proptest! {
        #[test]
        fn notes_come_back_as_they_were(whisper in whisper(), word in word()) {
            prop_assert_eq!(Whisper::decode(whisper.encode()), Some(whisper));
            prop_assert_eq!(Word::decode(word.encode()), Some(word));
        }

        #[test]
        fn any_bytes_are_refused_or_decode_to_a_note_that_round_trips(kind in 0..20u8, rest in bytes()) {
            let bytes = Bytes::from([&[kind], &rest[..]].concat());
            if let Some(whisper) = Whisper::decode(bytes.clone()) {
                prop_assert_eq!(Whisper::decode(whisper.encode()), Some(whisper));
            }
            if let Some(word) = Word::decode(bytes) {
                prop_assert_eq!(Word::decode(word.encode()), Some(word));
            }
        }
    }
}
