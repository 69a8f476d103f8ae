//! Compares every peer message that crosses nodes with its recorded bytes, and decodes those bytes.
//!
//! Nodes of different versions share a cluster during an upgrade, so a line of `link_bytes.txt` never changes. A new message adds a
//! sample here, and the line that the failing test prints.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use wrs_storage::protocol::{self as stored, Input, Leadership, Output, Refusal, Response, ShardAddr, Status};

use super::directory::Usage;
use super::feeds::{FeedMessage, Report, Watch};
use super::field::Tagged;
use super::named::{RoomView, Rooms, Whisper, Word};
use super::operator::{ConnectionOrder, Failure, Operation, OperatorMessage, Part, RowFilter};
use super::presence::{MembersRequest, MembersResponse, Position, PresenceBroadcast, PresenceUnicast};
use super::storage::{StorageMessage, StorageNotice};
use super::wildcards::{Matched, Origin, Value, WildcardMessage};
use super::*;
use crate::auth::admission::Verdict;
use crate::base::cursor::{Cursor, LogId, Resume, Since};
use crate::base::id::{ChannelId, ClientId, NodeSession, ShardId};
use crate::base::name::ChannelName;
use crate::base::time::Time;
use crate::codec::frame::OpCode;
use crate::codec::meta::MetaRef;
use crate::control_plane::VERSION;
use crate::model::feed::FeedKey;
use crate::model::occupancy::{Occupant, Row};
use crate::model::presence::{Attendee, Member};
use crate::model::presence_state::{MemberId, State};
use crate::webhook::{self, Contents, HookId, Mark};

const NOW: Time = Time::from_millis(1_000);
const EARLIER: Time = Time::from_millis(999);
const CLIENT: ClientId = ClientId { life: NodeSession(0x1122_3344_5566_7788), shard: ShardId(300), serial: 9 };
const TO: (NodeSession, ShardId) = (NodeSession(7), ShardId(1));
const FROM: (NodeSession, ShardId) = (NodeSession(8), ShardId(2));

fn channel() -> ChannelId {
    ChannelId::from_bits(0xAB_CDEF, 4)
}

fn member(info: Option<&str>) -> Arc<Member> {
    Arc::new(Member { user: "ada".to_owned(), info: info.map(String::from) })
}

fn state() -> State {
    State { id: MemberId(300), value: Some("[1]".into()) }
}

fn attendee() -> Attendee {
    Attendee { member: member(Some("{}")), issued: 400 }
}

fn frames(meta: MetaRef) -> Bytes {
    let mut frames = BytesMut::new();
    meta.encode(&mut frames, OpCode::Text, b"hi");
    frames.freeze()
}

/// Checks that each sample is written as recorded, and that `reencode` reads and writes the same bytes.
fn check(samples: impl IntoIterator<Item = (impl AsRef<str>, Bytes)>, reencode: impl Fn(Bytes) -> Option<Bytes>) {
    let recorded =
        std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/src/peer_message/link_bytes.txt")).unwrap();
    let mut unrecorded = String::new();
    for (name, bytes) in samples {
        let line = format!("{}: {}", name.as_ref(), bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>());
        if !recorded.lines().any(|known| known == line) {
            unrecorded += &format!("\n{line}");
        }
        assert_eq!(reencode(bytes.clone()), Some(bytes), "{line}");
    }
    assert!(unrecorded.is_empty(), "link_bytes.txt does not have these lines:{unrecorded}");
}

fn encode(mail: &Mail, version: u8) -> Option<Bytes> {
    let mut out = BytesMut::new();
    for piece in mail.encode(NOW, version, &mut out)?.pieces() {
        out.extend_from_slice(piece);
    }
    Some(out.freeze())
}

fn mail() -> Vec<(&'static str, Mail)> {
    let (client, channel, to, from, home, epoch, ticket) = (CLIENT, channel(), TO, FROM, FROM, 200, Ticket(3));
    let (plain, annotated) = (frames(MetaRef::default()), frames(MetaRef { user: Some("ada"), name: Some("chat") }));
    let (edition, hook, note) = (LogId::of_bits(77), HookId(0x0102), Bytes::from_static(b"\xfe\x01"));
    let (before, end) = (Cursor { edition, offset: 4 }, Cursor { edition, offset: 500 });
    let handed = vec![Handed { serial: 5, stamp: 70, start: 0, end: plain.len() }];
    let parcel = Parcel { epoch: Some(epoch), handed, frames: plain.clone() };
    let turns = Turns::Taken(Taken::read(vec![to], vec![(0, 5, 70), (0, 6, 300)], Some(4)).unwrap());
    let seats = vec![Seat { client, channel, stamp: Some(3) }];
    let ledger = Box::new(Ledger { seats, interests: vec![channel], copies: Vec::new() });
    let put = Put { from: client, number: 12, heard: 11, key: Some(1 << 70), frames: plain.clone() };
    let wanted = Wanted { since: Since::Cursor(before), before: Some(end), limit: 10, newest: false, follow: true };
    let runs = vec![PageRun { from: client, time: 600, born: EARLIER, bytes: plain.len() }];
    let resume = Resume::Gap(Some(2));
    let page =
        Page { ticket, resume, before, end, more: true, follows: false, runs: runs.clone(), frames: plain.clone() };
    let live = Live { to: to.0, shards: vec![to.1, from.1], before, time: 600, from: client, frames: plain.clone() };
    let piece = Piece {
        edition,
        last: 500,
        after: 4,
        is_first: true,
        is_last: false,
        seen: vec![SeenAt { place: from, newest: 12, offsets: vec![(12, 5)] }],
        keys: vec![Key { key: 1 << 70, offset: 5, since: EARLIER }],
        runs,
        frames: plain.clone(),
    };
    let run = Box::new(CopyRun { home, before, first: 1, time: 600, born: EARLIER, put: put.clone() });
    let next = Some(webhook::Parcel { end, what: Contents::Gap(Some(2)) });
    let mark = MarkAt { hook, mark: Mark { turn: 6, at: before, next, failing_since: 700 } };
    let state = HookState { hook, at: before, lag: 8, status: Some(503), reason: "busy".to_owned(), next_ms: Some(9) };
    vec![
        ("Seat", Mail::Seat { client, channel, pull: true, epoch }),
        ("Seated", Mail::Seated { client, verdict: Verdict::Undecided, epoch, stamp: Some(1) }),
        ("Leave", Mail::Leave { client, channel }),
        ("Interest", Mail::Interest { channel }),
        ("InterestNoted", Mail::InterestNoted { channel }),
        ("Disinterest", Mail::Disinterest { channel, active: EARLIER }),
        ("Survey", Mail::Survey { ticket, channels: vec![channel] }),
        ("Surveyed", Mail::Surveyed { ticket, tallies: vec![Tally { clients: 2, active: EARLIER }] }),
        ("Publish", Mail::Publish { channel, from: client, back: true, frames: plain }),
        ("Publish with metadata", Mail::Publish { channel, from: client, back: true, frames: annotated }),
        ("Ask", Mail::Ask { channel, from: client, wish: Wish::Request, count: Count(2), number: 12, epoch }),
        ("Turns", Mail::Turns { to, number: 12, epoch, turns }),
        ("Deliver", Mail::Deliver { channel, from: client, to, parcel }),
        ("OriginGone", Mail::OriginGone { client }),
        ("Reported", Mail::Reported { epoch, ledger, more: true }),
        ("Credit", Mail::Credit { bytes: 70_000 }),
        ("Held", Mail::Held { step: Step::Send, life: to.0, epoch }),
        ("Put", Mail::Put { channel, epoch, put: Box::new(put) }),
        ("Kept", Mail::Kept { to, channel, number: 12, end }),
        ("Read", Mail::Read { channel, epoch, question: Box::new(Question { from, ticket, wanted }) }),
        ("Page", Mail::Page { to, channel, epoch, page: Box::new(page) }),
        ("Live", Mail::Live { channel, epoch, live: Box::new(live) }),
        ("Unfollow", Mail::Unfollow { channel, from, epoch, ticket }),
        ("Copies", Mail::Copies { epoch, copies: vec![CopyAt { channel, place: from, end }] }),
        ("Fetch", Mail::Fetch { to, home, channel, epoch }),
        ("Piece", Mail::Piece { to, from, channel, epoch, piece: Box::new(piece) }),
        ("Copy", Mail::Copy { to, channel, epoch, run }),
        ("Copied", Mail::Copied { to, channel, epoch, end }),
        ("Drop", Mail::Drop { to, home, channel, epoch }),
        ("Dropped", Mail::Dropped { to, from, channel, epoch }),
        ("Trip", Mail::Trip { to, home, ticket }),
        ("Marks", Mail::Marks { to, channel, epoch, marks: vec![mark] }),
        ("Mark", Mail::Mark { to, home, channel, epoch, mark }),
        ("Marked", Mail::Marked { to, channel, epoch, hook }),
        ("AskHooks", Mail::AskHooks { channel, epoch, from, ticket }),
        ("HookStates", Mail::HookStates { to, ticket, states: vec![state] }),
        ("Whisper", Mail::Whisper { channel, from: client, note: note.clone() }),
        ("Word", Mail::Word { to, from, note }),
    ]
}

#[test]
fn messages_keep_their_bytes_in_every_link_version() {
    let mut samples = Vec::new();
    for (name, mail) in mail() {
        let since = (0..=VERSION).find(|version| encode(&mail, *version).is_some()).unwrap();
        let bytes = encode(&mail, since).unwrap();
        for version in 0..=VERSION {
            assert_eq!(encode(&mail, version), (version >= since).then(|| bytes.clone()), "{name} in {version}");
            assert_eq!(Mail::decode(bytes.clone(), NOW, version), (version >= since).then(|| mail.clone()));
        }
        samples.push((format!("{name}, since version {since}"), bytes));
        if mail.has_meta() {
            let mut downgraded = mail;
            downgraded.strip_meta();
            samples.push((format!("{name}, before version 5"), encode(&downgraded, since).unwrap()));
        }
    }
    check(samples, |bytes| encode(&Mail::decode(bytes, NOW, VERSION)?, VERSION));
}

fn named_unicasts() -> Vec<(&'static str, Word)> {
    let (channel, payload) = (channel(), Bytes::from_static(b"hi"));
    let (app, name, user) = (|| "app".to_owned(), || "room".to_owned(), || "ada".to_owned());
    vec![
        ("unicast AskWho", Word::AskWho(300, channel)),
        ("unicast Who", Word::Who(300, channel, true, vec![(CLIENT, member(None)), (CLIENT, member(Some("{}")))])),
        ("unicast AskRooms by prefix", Word::AskRooms(300, app(), Rooms::From(name()))),
        ("unicast AskRooms by name", Word::AskRooms(300, app(), Rooms::Named(vec![name(), user()]))),
        ("unicast AreRooms", Word::AreRooms(300, true, vec![RoomView { name: name(), clients: 2, users: 1 }])),
        ("unicast Keep", Word::Keep(channel, 600, payload.clone())),
        ("unicast AskKept", Word::AskKept(300, channel)),
        ("unicast Kept", Word::Kept(300, channel, 600, payload.clone())),
        ("unicast Give", Word::Give(300, true, payload)),
        ("unicast Occupies", Word::Occupies(channel, true, app(), name())),
        ("unicast Vacates", Word::Vacates(channel)),
        ("unicast Came", Word::Came(channel, true, CLIENT, user())),
        ("unicast Went", Word::Went(channel, CLIENT)),
        ("unicast WentWithHome", Word::WentWithHome(channel, user())),
    ]
}

fn named_broadcasts() -> Vec<(&'static str, Whisper)> {
    let payload = Bytes::from_static(b"hi");
    vec![
        ("broadcast Joined", Whisper::Joined(member(Some("{}")))),
        ("broadcast Left", Whisper::Left),
        ("broadcast Event", Whisper::Event(CLIENT, payload.clone())),
        ("broadcast Terminate", Whisper::Terminate),
        ("broadcast Said", Whisper::Said(payload)),
        ("broadcast Takes", Whisper::Takes(CLIENT, true)),
        ("broadcast TakesNoMore", Whisper::TakesNoMore(CLIENT, false)),
    ]
}

fn storage_unicasts() -> Vec<(&'static str, StorageMessage)> {
    let leadership = Leadership { generation: 1, term: 2, session: 7 };
    let responses = vec![Response::Written { number: 12, result: Err(Refusal::QueueFull) }];
    let output = Output::Responses { to: ShardAddr { session: 8, shard: 2 }, leadership, responses };
    let status = Status { leadership: Some(leadership), bytes: 70_000, ..Status::default() };
    let input = Input::Recover { ticket: 300, discards_data: true };
    let notice = |notice| StorageMessage::Notice(Ok(Box::new(notice)));
    vec![
        ("unicast StorageInput", StorageMessage::Input(stored::encode(&input))),
        ("unicast StorageOutput", StorageMessage::Output(Ok(Box::new(output)))),
        ("unicast StorageNotice Leader", notice(StorageNotice::Leader(status))),
        ("unicast StorageNotice Removing", notice(StorageNotice::Removing(300))),
    ]
}

fn operator_unicasts() -> Vec<(&'static str, Unicast)> {
    let filter = RowFilter { user: Some("ada".to_owned()), channel: None, address: Some([192, 0, 2, 1].into()) };
    let (client, order) = (1 << 70, ConnectionOrder::Id { after: Some(1 << 70) });
    let part = Part { rows: vec![((0, 1), serde_json::value::to_raw_value("row").unwrap())], cutoff: Some((0, 2)) };
    let failure = Failure { status: 401, code: Some("token-expired".to_owned()), detail: "Expired.".to_owned() };
    let request = |operation| OperatorMessage::Request(3, operation);
    let samples = [
        ("unicast Operator Connections", request(Operation::Connections { filter: filter.clone(), order, limit: 10 })),
        (
            "unicast Operator Refusals",
            request(Operation::Refusals { filter, reason: Some("origin".into()), limit: 10 }),
        ),
        ("unicast Operator LogLevel", request(Operation::LogLevel { new: Some("warn".to_owned()) })),
        ("unicast Operator Disconnect", request(Operation::Disconnect { client, allows_reconnect: true })),
        ("unicast Operator Refresh", request(Operation::Refresh { client, token: "a.b.c".to_owned() })),
        ("unicast Operator Progress", OperatorMessage::Progress(3)),
        ("unicast Operator Rows", OperatorMessage::Rows(3, part)),
        ("unicast Operator Done", OperatorMessage::Done(3)),
        ("unicast Operator Failed", OperatorMessage::Failed(3, failure)),
    ];
    samples.map(|(name, message)| (name, Unicast::Operator(Box::new(message)))).into()
}

/// Like [`check`]. A message must also decode to the same value, and its length must be known without encoding it.
fn check_tagged<T: Tagged + std::fmt::Debug>(samples: Vec<(&str, T)>) {
    for (name, message) in &samples {
        let bytes = message.to_bytes();
        assert_eq!(message.encoded_len(), bytes.len(), "{name}");
        assert_eq!(format!("{:?}", T::from_bytes(&bytes)), format!("{:?}", Some(message)));
    }
    check(samples.iter().map(|(name, message)| (name, message.to_bytes())), |bytes| {
        Some(T::from_bytes(&bytes)?.to_bytes())
    });
}

#[test]
fn unicasts_keep_their_bytes() {
    let (id, channel, name) = (300, channel(), ChannelName::parse("room:a").unwrap());
    let request = MembersRequest { id, channel, after: Position { user: "ada".to_owned(), serial: 9 }, limit: 256 };
    let response = MembersResponse { id, channel, members: vec![(9, attendee())], more: true };
    let usage = vec![Usage { channel, clients: Some(5), active: 300 }, Usage { channel, clients: None, active: 0 }];
    let wait = WebhookWait { channel, hook: 0x0102, version: 2, millis: 30_000, status: 429 };
    let mut samples = vec![
        ("unicast TerminateUser", Unicast::TerminateUser(channel)),
        ("unicast MembersRequest", PresenceUnicast::Request(request).into()),
        ("unicast MembersResponse", PresenceUnicast::Response(response.clone()).into()),
        ("unicast MembersWithStates", PresenceUnicast::ResponseWithStates(response, vec![(9, state())]).into()),
        ("unicast HistoryUsage", HistoryNotice::Usage(70_000).into()),
        ("unicast HistoryLimit", HistoryNotice::Limit(70_000).into()),
        ("unicast ShardReplicated", HistoryNotice::ShardReplicated(200).into()),
        ("unicast NodeReplicated", HistoryNotice::NodeReplicated(200).into()),
        ("unicast BridgeQuery", Unicast::BridgeQuery(name.clone())),
        ("unicast BridgeReady", Unicast::BridgeReady(name)),
        ("unicast ChannelUsage", Unicast::Usage(usage)),
        ("unicast Subscribers", Unicast::Subscribers(channel, 200, vec![CLIENT])),
        ("unicast Recheck", Unicast::Recheck(id, Some("ada".to_owned()), ChannelName::parse("room:1").ok())),
        ("unicast Rechecked", Unicast::Rechecked(id, 2, 1)),
        ("unicast RecheckRefused", Unicast::RecheckRefused(id)),
        ("unicast HistorySizeQuery", Unicast::HistorySizeQuery(id, channel)),
        ("unicast HistorySize", Unicast::HistorySize(id, channel, 5, 70_000)),
        (
            "unicast Summary",
            Unicast::Summary(super::summary::NodeSummary { release: "1.2.3".into(), namespaces: 300, jwt: 0 }),
        ),
        ("unicast RetryAfter", Unicast::RetryAfter(wait)),
        ("unicast Records", Unicast::Records(channel, 200, Box::new(records()))),
    ];
    samples.extend(named_unicasts().into_iter().map(|(name, message)| (name, message.into())));
    samples.extend(storage_unicasts().into_iter().map(|(name, message)| (name, message.into())));
    samples.extend(operator_unicasts());
    check_tagged(samples);
}

fn records() -> super::records::RecordsPart {
    let mut record = wrs_storage::protocol::PublisherRecord::default();
    record.insert(&wrs_storage::protocol::NumberedKeys { publisher: 300, floor: 4, sequences: [4, 6].into() }, 9);
    let records = vec![super::records::SentRecord { publisher: 300, age_ms: 20, record }];
    super::records::RecordsPart { evicted_key_age_ms: None, evicted_record_age_ms: Some(500), records }
}

#[test]
fn messages_about_feeds_keep_their_bytes() {
    let (feed, source) = (FeedKey(300), Row::of_source(&ChannelName::parse("room:a").unwrap()));
    let (user, occupant) =
        (Row { user: Some("ada".into()), ..source.clone() }, Occupant { issued: 5, info: Some("{}".into()) });
    let (changed, listed) = (vec![(source.clone(), None)], vec![(user.clone(), occupant)]);
    let report = Report { round: 9, changed, listed: listed.clone(), is_complete: true, is_settled: false };
    let samples = [
        (
            "feed Positions",
            FeedMessage::Positions(feed, vec![(channel(), Cursor { edition: LogId::of_bits(5), offset: 7 })]),
        ),
        ("feed Watch", FeedMessage::Watch(feed, Watch { epoch: 200, round: 9, is_primary: true })),
        ("feed Report", FeedMessage::Report(feed, Box::new(report))),
        ("feed Overflow", FeedMessage::Overflow(feed, 9)),
        ("feed Changed", FeedMessage::Changed(feed, vec![source])),
        ("feed List", FeedMessage::List(feed, 9, Some(Box::new(user)), 100)),
        ("feed Listed", FeedMessage::Listed(9, listed, true)),
    ];
    check_tagged(samples.into_iter().map(|(name, message)| (name, Unicast::from(message))).collect());
}

#[test]
fn messages_about_wildcards_keep_their_bytes() {
    let (name, pattern) = (ChannelName::parse("a:b").unwrap(), ChannelName::parse_wildcard("a:*").unwrap());
    let (before, frames) = (Cursor { edition: LogId::of_bits(5), offset: 7 }, Bytes::from_static(b"\x81\x01x"));
    let from = ClientId { life: NodeSession(1), shard: ShardId(2), serial: 3 };
    let batch = |origin| Box::new(Matched { name: name.clone(), origin, time: 4, frames: frames.clone() });
    let committed = batch(Origin::Committed { channel: channel(), epoch: 200, before, from });
    let value = Value { channel: channel(), before, time: 4, frame: frames.clone() };
    let samples = [
        ("wildcard Announce", WildcardMessage::Announce(200, 9, vec![(pattern, true)])),
        ("wildcard Announced", WildcardMessage::Announced(9)),
        ("wildcard Batch", WildcardMessage::Batch(batch(Origin::Live(None)))),
        ("wildcard Batch committed", WildcardMessage::Batch(committed)),
        ("wildcard Read", WildcardMessage::Read(200, 9, vec![channel()])),
        ("wildcard Values", WildcardMessage::Values(9, vec![value], vec![channel()])),
    ];
    check_tagged(samples.into_iter().map(|(name, message)| (name, Unicast::from(message))).collect());
}

#[test]
fn broadcasts_keep_their_bytes() {
    let mut samples = vec![
        ("broadcast PresenceJoined", PresenceBroadcast::Joined(attendee()).into()),
        ("broadcast PresenceLeft", PresenceBroadcast::Left.into()),
        ("broadcast PresenceState", PresenceBroadcast::State(state()).into()),
        ("broadcast BridgeGap", Broadcast::BridgeGap),
    ];
    samples.extend(named_broadcasts().into_iter().map(|(name, message)| (name, message.into())));
    check_tagged(samples);
}

proptest::proptest! {
    #[test]
    fn arbitrary_payloads_are_rejected_or_round_trip(tag: u8, rest in proptest::collection::vec(0..8u8, 0..14)) {
        for length in 0..=rest.len() {
            let bytes = Bytes::from([&[tag], &rest[..length]].concat());
            let unicast = Unicast::from_bytes(&bytes).map(|message| message.to_bytes());
            let broadcast = Broadcast::from_bytes(&bytes).map(|message| message.to_bytes());
            proptest::prop_assert!(unicast.into_iter().chain(broadcast).all(|written| written == bytes));
        }
    }
}
