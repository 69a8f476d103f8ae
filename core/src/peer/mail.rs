//! Mail: what may cross nodes, and so has bytes.
//!
//! The table `mail!` holds one row for each message: its number, the version of the links that brought it, and its parts in the order in
//! which they are written. Whoever adds a message adds a row here and says in `shard/peers.rs` what a shard makes of it. A payload
//! stands last and fills what is left, so that it is never copied: neither when it is read (a slice of what arrived) nor, where it
//! is large, when it is written.

use bytes::{BufMut, Bytes, BytesMut};

use super::bytes::Part;
use super::{
    CopyAt, CopyRun, Count, Handed, HookState, Ledger, Live, MarkAt, Page, Parcel, Piece, Put, Question, Step, Tally,
    Ticket, Turns, Wish,
};
use crate::auth::admission::Verdict;
use crate::base::cursor::Cursor;
use crate::base::id::{ChannelId, ClientId, GATE, Life, ShardId};
use crate::base::time::Time;
use crate::hooks::HookId;
use crate::wire::compact::Reader;

macro_rules! mail {
    ($($(#[$about:meta])* $number:literal since $since:literal $name:ident {
        $($(#[$what:meta])* $part:ident: $kind:ty,)*
    })*) => {
        /// A message that may cross nodes.
        #[derive(Clone, PartialEq, Eq, Debug)]
        pub enum Mail {
            $($(#[$about])* $name { $($(#[$what])* $part: $kind,)* },)*
        }

        impl Mail {
            /// Its number, and the version of the links since which there is such a message.
            fn kind(&self) -> (u8, u8) {
                match self {
                    $(Mail::$name { .. } => ($number, $since),)*
                }
            }

            /// Whether its lists keep their limits.
            fn fits(&self) -> bool {
                match self {
                    $(Mail::$name { $($part,)* } => true $(&& $part.fits())*,)*
                }
            }

            fn put_parts(&self, now: Time, out: &mut BytesMut) {
                match self {
                    $(Mail::$name { $($part,)* } => { $($part.put(now, out);)* })*
                }
            }

            fn read_parts(number: u8, reader: &mut Reader, now: Time) -> Option<Mail> {
                Some(match number {
                    $($number => Mail::$name { $($part: Part::read(reader, now)?,)* },)*
                    _ => return None,
                })
            }
        }
    };
}

mail! {
    /// To a channel's home, once shard 0 has counted the client: seat it.
    1 since 1 Seat {
        /// Who.
        client: ClientId,
        /// Where.
        channel: ChannelId,
        /// Whether it stands in the queue.
        pull: bool,
        /// In which epoch this is asked. A home that is in a later one drops it; it is asked again.
        epoch: u64,
    }
    /// To the client's shard: the answer.
    2 since 1 Seated {
        /// Who.
        client: ClientId,
        /// Whether it has a seat.
        verdict: Verdict,
        /// In which epoch that was decided; once that is sealed, the answer counts for nothing.
        epoch: u64,
        /// Its place in the queue, if it stands there.
        stamp: Option<u64>,
    }
    /// To the home: a seated client has gone.
    3 since 1 Leave {
        /// Who.
        client: ClientId,
        /// Where.
        channel: ChannelId,
    }

    /// To all: this shard, or this node, has clients on a channel from now on. Answered with `InterestNoted`.
    4 since 1 Interest {
        /// Which.
        channel: ChannelId,
    }
    /// The interest is known here.
    5 since 1 InterestNoted {
        /// Which.
        channel: ChannelId,
    }
    /// To all: this shard, or this node, has none any more.
    6 since 1 Disinterest {
        /// Which.
        channel: ChannelId,
        /// When the last message was. Between nodes it travels as an age.
        active: Time,
    }

    /// How many clients do these channels have on your shard, and when was the last message?
    7 since 1 Survey {
        /// Returns with the answer.
        ticket: Ticket,
        /// Which.
        channels: Vec<ChannelId>,
    }
    /// The answer.
    8 since 1 Surveyed {
        /// That of the question.
        ticket: Ticket,
        /// In the order of the question.
        tallies: Vec<Tally>,
    }

    /// To every member on that shard, but for one.
    9 since 1 Publish {
        /// Where.
        channel: ChannelId,
        /// Who sent them.
        from: ClientId,
        /// Whether the sender is among the receivers.
        back: bool,
        /// Whole server frames, one after another.
        frames: Bytes,
    }
    /// To the home: whose turns are these messages?
    10 since 1 Ask {
        /// Where.
        channel: ChannelId,
        /// Who sent them; its shard has them.
        from: ClientId,
        /// By which rule.
        wish: Wish,
        /// How many they are.
        count: Count,
        /// The run's number at the sender's shard.
        number: u64,
        /// In which epoch this is asked. A home that is in a later one drops it; it is asked again.
        epoch: u64,
    }
    /// To the shard that asked: whose turns they are.
    11 since 1 Turns {
        /// Who asked.
        to: (Life, ShardId),
        /// Which run.
        number: u64,
        /// In which epoch they were taken. In another one they count for nothing.
        epoch: u64,
        /// Whose they are.
        turns: Turns,
    }
    /// To the receivers' shard.
    12 since 1 Deliver {
        /// Where.
        channel: ChannelId,
        /// Who sent them.
        from: ClientId,
        /// The shard of the receivers.
        to: (Life, ShardId),
        /// What they get.
        parcel: Parcel,
    }
    /// To the sender's shard: the client that its reply was for has gone, or is not of the channel.
    13 since 1 OriginGone {
        /// The sender.
        client: ClientId,
    }

    /// From gate to gate: what this node knew that concerns the other; more of it follows if so.
    14 since 1 Reported {
        /// The new epoch.
        epoch: u64,
        /// What is known.
        ledger: Box<Ledger>,
        /// Whether another part follows.
        more: bool,
    }
    /// So many bytes of a window have been dealt with.
    15 since 1 Credit {
        /// How many.
        bytes: usize,
    }
    /// From a shard to all of its node, and from that to the other nodes when all of its shards have said so: in this life of the
    /// node, this is not done any more in epochs before this one.
    16 since 1 Held {
        /// What.
        step: Step,
        /// Whose life.
        life: Life,
        /// The epoch.
        epoch: u64,
    }

    /// To the home of a channel with a history: keep these messages.
    17 since 2 Put {
        /// Where.
        channel: ChannelId,
        /// In which epoch this is asked. A home that is in a later one drops it; it is asked again.
        epoch: u64,
        /// Which.
        put: Box<Put>,
    }
    /// To the senders' shard: they are kept, whichever node dies next.
    18 since 2 Kept {
        /// Who sent them.
        to: (Life, ShardId),
        /// Where.
        channel: ChannelId,
        /// The run's number there.
        number: u64,
        /// The place behind the last of them.
        end: Cursor,
    }
    /// To the home: what comes next for this reader?
    19 since 2 Read {
        /// Where.
        channel: ChannelId,
        /// In which epoch this is asked. A home that is in a later one drops it; it is asked again.
        epoch: u64,
        /// The question.
        question: Box<Question>,
    }
    /// To the reader's shard: the answer.
    20 since 2 Page {
        /// Who asked.
        to: (Life, ShardId),
        /// Where.
        channel: ChannelId,
        /// In which epoch the home says so. In another one it counts for nothing.
        epoch: u64,
        /// What comes next.
        page: Box<Page>,
    }
    /// To the shards of a node that have readers at the end of a history: it goes on.
    21 since 2 Live {
        /// Where.
        channel: ChannelId,
        /// In which epoch the home says so. In another one it counts for nothing.
        epoch: u64,
        /// How.
        live: Box<Live>,
    }
    /// To the home: nobody on this shard stands at the end of the history any more.
    22 since 2 Unfollow {
        /// Where.
        channel: ChannelId,
        /// Which shard.
        from: (Life, ShardId),
        /// In which epoch the home sent it messages.
        epoch: u64,
        /// The newest question whose answer said that it would. A later one stands.
        ticket: Ticket,
    }

    /// From gate to gate, before the last `Reported`: copies of histories whose home is on the other node now.
    23 since 2 Copies {
        /// The new epoch.
        epoch: u64,
        /// Which, and who has them.
        copies: Vec<CopyAt>,
    }
    /// To whoever has a copy: send it to the new home.
    24 since 2 Fetch {
        /// Who has it.
        to: (Life, ShardId),
        /// The home.
        home: (Life, ShardId),
        /// Whose history.
        channel: ChannelId,
        /// The epoch that the home is in.
        epoch: u64,
    }
    /// To a home that has asked, or to its heir: a part of a copy.
    25 since 2 Piece {
        /// Who gets it.
        to: (Life, ShardId),
        /// Who has sent it.
        from: (Life, ShardId),
        /// Whose history.
        channel: ChannelId,
        /// The epoch that its sender is in.
        epoch: u64,
        /// The part.
        piece: Box<Piece>,
    }
    /// To the heir: these messages have got their numbers.
    26 since 2 Copy {
        /// The heir.
        to: (Life, ShardId),
        /// Whose history.
        channel: ChannelId,
        /// The epoch that the home is in.
        epoch: u64,
        /// The messages.
        run: Box<CopyRun>,
    }
    /// To the home: its heir has all up to here.
    27 since 2 Copied {
        /// The home.
        to: (Life, ShardId),
        /// Whose history.
        channel: ChannelId,
        /// The epoch in which the home has sent it.
        epoch: u64,
        /// The place behind the last message.
        end: Cursor,
    }
    /// To whoever had a copy and is neither home nor heir: it is not needed any more.
    28 since 2 Drop {
        /// Who has it.
        to: (Life, ShardId),
        /// The home.
        home: (Life, ShardId),
        /// Whose history.
        channel: ChannelId,
        /// The epoch that the home is in.
        epoch: u64,
    }
    /// To the home: it is gone.
    29 since 2 Dropped {
        /// The home.
        to: (Life, ShardId),
        /// Who had it.
        from: (Life, ShardId),
        /// Whose history.
        channel: ChannelId,
        /// The epoch in which the home has asked for that.
        epoch: u64,
    }

    /// To a shard and back: when it has returned, everything that was sent there before it has been dealt with, and what was to be
    /// said about that has come.
    30 since 2 Trip {
        /// Where it goes now.
        to: (Life, ShardId),
        /// Where it came from; `to` on its way back.
        home: (Life, ShardId),
        /// That of whoever waits for it.
        ticket: Ticket,
    }

    /// To whoever gets a copy of a history, before the copy: how far the channel's hooks have come.
    31 since 2 Marks {
        /// Who gets it.
        to: (Life, ShardId),
        /// Whose hooks.
        channel: ChannelId,
        /// The epoch that its sender is in.
        epoch: u64,
        /// How far each has come.
        marks: Vec<MarkAt>,
    }
    /// To the heir: what a hook is about to send.
    32 since 2 Mark {
        /// The heir.
        to: (Life, ShardId),
        /// The home, which waits until the heir has it.
        home: (Life, ShardId),
        /// Whose hook.
        channel: ChannelId,
        /// The epoch that the home is in.
        epoch: u64,
        /// How far it has come.
        mark: MarkAt,
    }
    /// To the home: its heir has it.
    33 since 2 Marked {
        /// The home.
        to: (Life, ShardId),
        /// Whose hook.
        channel: ChannelId,
        /// The epoch in which the home has sent it.
        epoch: u64,
        /// Which hook.
        hook: HookId,
    }
    /// To the home: how do the channel's hooks stand?
    34 since 2 AskHooks {
        /// Where.
        channel: ChannelId,
        /// In which epoch this is asked. A home that is in a later one drops it; it is asked again.
        epoch: u64,
        /// Who asks.
        from: (Life, ShardId),
        /// Returns with the answer.
        ticket: Ticket,
    }
    /// To whoever has asked: so.
    35 since 2 HookStates {
        /// Who has asked.
        to: (Life, ShardId),
        /// That of the question.
        ticket: Ticket,
        /// How each stands.
        states: Vec<HookState>,
    }

    /// To every shard with clients on a channel that is known by a name: what only those who serve such channels understand.
    36 since 3 Whisper {
        /// Where.
        channel: ChannelId,
        /// Who causes it.
        from: ClientId,
        /// What it is.
        note: Bytes,
    }
    /// Likewise, to one shard.
    37 since 3 Word {
        /// Which.
        to: (Life, ShardId),
        /// Who says it.
        from: (Life, ShardId),
        /// What it is.
        note: Bytes,
    }
}

/// Where a piece of mail goes that says so itself, whoever hands it on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Address {
    /// To the home of a channel, wherever that is now.
    Home(ChannelId),
    /// To a shard of a node in this life. Clients of two nodes may have equal serial numbers.
    Shard(Life, ShardId),
}

/// What stands last in a message, and is not copied to be written.
#[derive(Debug)]
pub enum Payload<'a> {
    /// In one piece; empty where a message has none.
    Whole(Bytes),
    /// Frames of a run.
    Parts(&'a Bytes, &'a [Handed]),
}

impl Payload<'_> {
    /// How many bytes it has.
    pub fn bytes(&self) -> usize {
        match self {
            Payload::Whole(bytes) => bytes.len(),
            Payload::Parts(..) => self.pieces().map(<[u8]>::len).sum(),
        }
    }

    /// Its pieces, one after another.
    pub fn pieces(&self) -> impl Iterator<Item = &[u8]> {
        let (whole, parts): (&[u8], _) = match self {
            Payload::Whole(bytes) => (bytes, None),
            Payload::Parts(run, handed) => (&[], Some((run, handed))),
        };
        let parts = parts
            .into_iter()
            .flat_map(|(run, handed)| handed.iter().map(|part| run.get(part.start..part.end).unwrap_or_default()));
        std::iter::once(whole).chain(parts)
    }
}

impl Mail {
    /// Where it goes, if it says so itself.
    pub fn address(&self) -> Option<Address> {
        match self {
            Mail::Seat { channel, .. }
            | Mail::Ask { channel, .. }
            | Mail::Leave { channel, .. }
            | Mail::Put { channel, .. }
            | Mail::Read { channel, .. }
            | Mail::AskHooks { channel, .. }
            | Mail::Unfollow { channel, .. } => Some(Address::Home(*channel)),
            Mail::Seated { client, .. } | Mail::OriginGone { client } => {
                Some(Address::Shard(client.life, client.shard))
            }
            Mail::Deliver { to, .. }
            | Mail::Turns { to, .. }
            | Mail::Kept { to, .. }
            | Mail::Page { to, .. }
            | Mail::Fetch { to, .. }
            | Mail::Piece { to, .. }
            | Mail::Copy { to, .. }
            | Mail::Copied { to, .. }
            | Mail::Drop { to, .. }
            | Mail::Dropped { to, .. }
            | Mail::Marks { to, .. }
            | Mail::Mark { to, .. }
            | Mail::Marked { to, .. }
            | Mail::HookStates { to, .. }
            | Mail::Word { to, .. }
            | Mail::Trip { to, .. } => Some(Address::Shard(to.0, to.1)),
            // For several shards it goes to their gate, which hands it out.
            Mail::Live { live, .. } => match live.shards[..] {
                [shard] => Some(Address::Shard(live.to, shard)),
                _ => Some(Address::Shard(live.to, GATE)),
            },
            _ => None,
        }
    }

    /// In which epoch a channel's home is asked, if it is. Whoever asks does so again in the next one.
    #[inline]
    pub fn asked_in(&self) -> Option<u64> {
        match self {
            Mail::Ask { epoch, .. }
            | Mail::Seat { epoch, .. }
            | Mail::Put { epoch, .. }
            | Mail::Read { epoch, .. }
            | Mail::AskHooks { epoch, .. }
            | Mail::Unfollow { epoch, .. } => Some(*epoch),
            _ => None,
        }
    }

    /// Whether it is about one life of the node, and counts for nothing once that has ended. What has to be answered in any case
    /// is not.
    pub fn is_of_a_life(&self) -> bool {
        !matches!(self, Mail::Survey { .. } | Mail::Surveyed { .. } | Mail::Credit { .. })
    }

    /// How many bytes of a window a message with clients' data uses. The fixed part stands for what a message weighs in a
    /// queue beside its payload.
    pub fn data(&self) -> Option<usize> {
        const WEIGHT: usize = 128;
        const HANDED_WEIGHT: usize = size_of::<Handed>();
        match self {
            Mail::Publish { frames, .. } => Some(WEIGHT + frames.len()),
            Mail::Deliver { parcel, .. } => {
                let weights = parcel.handed.iter().map(|part| part.end - part.start + HANDED_WEIGHT);
                Some(WEIGHT + weights.sum::<usize>())
            }
            _ => self.payload().map(|frames| WEIGHT + frames.len()),
        }
    }

    /// The frames of messages for or from a history, or a note, if it has any.
    fn payload(&self) -> Option<&Bytes> {
        match self {
            Mail::Put { put, .. } => Some(&put.frames),
            Mail::Page { page, .. } => Some(&page.frames),
            Mail::Live { live, .. } => Some(&live.frames),
            Mail::Piece { piece, .. } => Some(&piece.frames),
            Mail::Copy { run, .. } => Some(&run.put.frames),
            Mail::Whisper { note, .. } | Mail::Word { note, .. } => Some(note),
            _ => None,
        }
    }

    /// Appends it but for its payload, which is returned and follows. `None`, and nothing appended: `version` of the links does not
    /// know it, or one of its lists is longer than [`LIST_MAX`](super::LIST_MAX).
    pub fn encode(&self, now: Time, version: u8, out: &mut BytesMut) -> Option<Payload<'_>> {
        let (number, since) = self.kind();
        if since > version || !self.fits() {
            return None;
        }
        out.put_u8(number);
        self.put_parts(now, out);
        Some(match self {
            Mail::Publish { frames, .. } => Payload::Whole(frames.clone()),
            Mail::Deliver { parcel: Parcel { handed, frames, .. }, .. } => match handed.as_slice() {
                [one] => Payload::Whole(one.frame(frames)),
                handed => Payload::Parts(frames, handed),
            },
            _ => Payload::Whole(self.payload().cloned().unwrap_or_default()),
        })
    }

    /// Reads what came over a link of this version. Returns `None` if the bytes are not a valid message. Payloads are slices of them.
    pub fn decode(bytes: Bytes, now: Time, version: u8) -> Option<Mail> {
        let mut reader = Reader::new(bytes);
        let number = reader.byte()?;
        let mail = Mail::read_parts(number, &mut reader, now)?;
        let (_, since) = mail.kind();
        if since <= version { reader.end(mail) } else { None }
    }
}

#[cfg(test)]
#[path = "mail_tests.rs"]
mod tests;
