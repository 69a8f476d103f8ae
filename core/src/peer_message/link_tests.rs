//! Compares every peer message that crosses nodes with its recorded bytes, and decodes those bytes.
//!
//! Nodes of different versions share a cluster during an upgrade, so a line of `link_bytes.txt` never changes. A new message adds a
//! sample here, and the line that the failing test prints.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use wrs_storage::protocol::{self as stored, Input, Leadership, Output, Refusal, Response, ShardAddr, Status};

use super::directory::Usage;
use super::ephemeral::{ChannelFilter, EphemeralBroadcast, EphemeralUnicast, PusherChannelView};
use super::feeds::{FeedMessage, Report, Watch};
use super::field::Tagged;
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
use crate::model::feed::FeedKey;
use crate::model::occupancy::{Occupant, Row};
use crate::model::presence::{Attendee, Member};
use crate::model::presence_state::{MemberId, State};
use crate::webhook::{self, ConsumerOffset, Contents, HookId};

const NOW: Time = Time::from_millis(1_000);
const EARLIER: Time = Time::from_millis(999);
const CLIENT: ClientId = ClientId { session: NodeSession(0x1122_3344_5566_7788), shard: ShardId(300), serial: 9 };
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

fn encode(link_message: &LinkMessage) -> Option<Bytes> {
    let mut out = BytesMut::new();
    for chunk in link_message.encode(NOW, &mut out)?.pieces() {
        out.extend_from_slice(chunk);
    }
    Some(out.freeze())
}

fn link_message() -> Vec<(&'static str, LinkMessage)> {
    let (client, channel, to, from, reply_to, epoch, ticket) = (CLIENT, channel(), TO, FROM, FROM, 200, Ticket(3));
    let (plain, annotated) = (frames(MetaRef::default()), frames(MetaRef { user: Some("ada"), name: Some("chat") }));
    let (log_id, hook, note) = (LogId::of_bits(77), HookId(0x0102), Bytes::from_static(b"\xfe\x01"));
    let (before, end) = (Cursor { log_id, offset: 4 }, Cursor { log_id, offset: 500 });
    let recipients = vec![AssignedMessage { serial: 5, position: 70, start: 0, end: plain.len() }];
    let assigned = AssignedBatch { epoch: Some(epoch), messages: recipients, frames: plain.clone() };
    let result =
        AssignmentResult::Assigned(Assignments::read(vec![to], vec![(0, 5, 70), (0, 6, 300)], Some(4)).unwrap());
    let subscriptions = vec![SubscriptionRequest { client, channel, position: Some(3) }];
    let ledger = Box::new(Ledger { subscriptions, interests: vec![channel], logs: Vec::new() });
    let put = Put { from: client, number: 12, confirmed: 11, key: Some(1 << 70), frames: plain.clone() };
    let wanted = Wanted { since: Since::Cursor(before), before: Some(end), limit: 10, newest: false, follow: true };
    let batches = vec![PageBatch { from: client, time: 600, born: EARLIER, bytes: plain.len() }];
    let resume = Resume::Gap(Some(2));
    let page = Page {
        ticket,
        resume,
        before,
        end,
        more: true,
        follows: false,
        batches: batches.clone(),
        frames: plain.clone(),
    };
    let live = Live { to: to.0, shards: vec![to.1, from.1], before, time: 600, from: client, frames: plain.clone() };
    let chunk = LogChunk {
        log_id,
        last: 500,
        after: 4,
        is_first: true,
        is_last: false,
        seen: vec![SeenAt { addr: from, newest: 12, offsets: vec![(12, 5)] }],
        keys: vec![Key { key: 1 << 70, offset: 5, since: EARLIER }],
        batches,
        frames: plain.clone(),
    };
    let batch =
        Box::new(ReplicatedBatch { primary: reply_to, before, first: 1, time: 600, born: EARLIER, put: put.clone() });
    let next = Some(webhook::DeliveryRange { end, what: Contents::Gap(Some(2)) });
    let consumer_offset =
        WebhookOffset { hook, consumer_offset: ConsumerOffset { turn: 6, at: before, next, failing_since: 700 } };
    let state = HookState { hook, at: before, lag: 8, status: Some(503), reason: "busy".to_owned(), next_ms: Some(9) };
    vec![
        ("Admit", LinkMessage::Admit { client, channel, pull: true, epoch }),
        ("Admission", LinkMessage::Admission { client, verdict: Verdict::Undecided, epoch, position: Some(1) }),
        ("Leave", LinkMessage::Leave { client, channel }),
        ("Interest", LinkMessage::Interest { channel }),
        ("InterestNoted", LinkMessage::InterestNoted { channel }),
        ("Disinterest", LinkMessage::Disinterest { channel, active: EARLIER }),
        ("QueryActivity", LinkMessage::QueryActivity { ticket, channels: vec![channel] }),
        ("Activities", LinkMessage::Activities { ticket, activities: vec![Activity { clients: 2, active: EARLIER }] }),
        ("Publish", LinkMessage::Publish { channel, from: client, back: true, frames: plain }),
        ("Publish with metadata", LinkMessage::Publish { channel, from: client, back: true, frames: annotated }),
        (
            "Assign",
            LinkMessage::Assign {
                channel,
                from: client,
                rule: AssignmentRule::WholeRequest,
                count: Count(2),
                number: 12,
                epoch,
            },
        ),
        ("Assigned", LinkMessage::Assigned { to, number: 12, epoch, result }),
        ("Deliver", LinkMessage::Deliver { channel, from: client, to, assigned }),
        ("OriginGone", LinkMessage::OriginGone { client }),
        ("Reported", LinkMessage::Reported { epoch, ledger, more: true }),
        ("Credit", LinkMessage::Credit { bytes: 70_000 }),
        ("StepStopped", LinkMessage::StepStopped { step: Step::Send, session: to.0, epoch }),
        ("Put", LinkMessage::Put { channel, epoch, put: Box::new(put) }),
        ("Committed", LinkMessage::Committed { to, channel, number: 12, end }),
        ("Read", LinkMessage::Read { channel, epoch, request: Box::new(PageRequest { from, ticket, wanted }) }),
        ("Page", LinkMessage::Page { to, channel, epoch, page: Box::new(page) }),
        ("Live", LinkMessage::Live { channel, epoch, live: Box::new(live) }),
        ("Unfollow", LinkMessage::Unfollow { channel, from, epoch, ticket }),
        ("Logs", LinkMessage::Logs { epoch, logs: vec![LogReport { channel, addr: from, end }] }),
        ("Fetch", LinkMessage::Fetch { to, primary: reply_to, channel, epoch }),
        ("LogChunk", LinkMessage::LogChunk { to, from, channel, epoch, chunk: Box::new(chunk) }),
        ("Replicate", LinkMessage::Replicate { to, channel, epoch, batch }),
        ("Replicated", LinkMessage::Replicated { to, channel, epoch, end }),
        ("Drop", LinkMessage::Drop { to, primary: reply_to, channel, epoch }),
        ("Dropped", LinkMessage::Dropped { to, from, channel, epoch }),
        ("Barrier", LinkMessage::Barrier { to, origin: reply_to, ticket }),
        ("Offsets", LinkMessage::Offsets { to, channel, epoch, offsets: vec![consumer_offset] }),
        ("ReplicateOffset", LinkMessage::ReplicateOffset { to, primary: reply_to, channel, epoch, consumer_offset }),
        ("OffsetReplicated", LinkMessage::OffsetReplicated { to, channel, epoch, hook }),
        ("QueryHooks", LinkMessage::QueryHooks { channel, epoch, from, ticket }),
        ("HookStates", LinkMessage::HookStates { to, ticket, states: vec![state] }),
        ("EncodedBroadcast", LinkMessage::EncodedBroadcast { channel, from: client, payload: note.clone() }),
        ("EncodedUnicast", LinkMessage::EncodedUnicast { to, from, payload: note }),
    ]
}

#[test]
fn messages_keep_their_bytes() {
    let mut samples = Vec::new();
    for (name, message) in link_message() {
        let bytes = encode(&message).unwrap();
        assert_eq!(LinkMessage::decode(bytes.clone(), NOW), Some(message));
        samples.push((format!("link {name}"), bytes));
    }
    check(samples, |bytes| encode(&LinkMessage::decode(bytes, NOW)?));
}

fn ephemeral_unicasts() -> Vec<(&'static str, EphemeralUnicast)> {
    let (channel, payload) = (channel(), Bytes::from_static(b"hi"));
    let (app, name, user) = (|| "app".to_owned(), || "room".to_owned(), || "ada".to_owned());
    vec![
        ("unicast QueryMembers", EphemeralUnicast::QueryMembers(300, channel)),
        (
            "unicast Members",
            EphemeralUnicast::Members(300, channel, true, vec![(CLIENT, member(None)), (CLIENT, member(Some("{}")))]),
        ),
        ("unicast QueryChannels by prefix", EphemeralUnicast::QueryChannels(300, app(), ChannelFilter::From(name()))),
        (
            "unicast QueryChannels by name",
            EphemeralUnicast::QueryChannels(300, app(), ChannelFilter::Named(vec![name(), user()])),
        ),
        (
            "unicast Channels",
            EphemeralUnicast::Channels(300, true, vec![PusherChannelView { name: name(), clients: 2, users: 1 }]),
        ),
        ("unicast CacheEvent", EphemeralUnicast::CacheEvent(channel, 600, payload.clone())),
        ("unicast QueryCached", EphemeralUnicast::QueryCached(300, channel)),
        ("unicast Cached", EphemeralUnicast::Cached(300, channel, 600, payload.clone())),
        ("unicast SessionOutput", EphemeralUnicast::SessionOutput(300, true, payload)),
        ("unicast Occupies", EphemeralUnicast::Occupies(channel, true, app(), name())),
        ("unicast Vacates", EphemeralUnicast::Vacates(channel)),
        ("unicast MemberJoined", EphemeralUnicast::MemberJoined(channel, true, CLIENT, user())),
        ("unicast MemberLeft", EphemeralUnicast::MemberLeft(channel, CLIENT)),
        ("unicast LostWithOwner", EphemeralUnicast::LostWithOwner(channel, user())),
    ]
}

fn ephemeral_broadcasts() -> Vec<(&'static str, EphemeralBroadcast)> {
    let payload = Bytes::from_static(b"hi");
    vec![
        ("broadcast Joined", EphemeralBroadcast::Joined(member(Some("{}")))),
        ("broadcast Left", EphemeralBroadcast::Left),
        ("broadcast Event", EphemeralBroadcast::Event(CLIENT, payload.clone())),
        ("broadcast SessionInput", EphemeralBroadcast::SessionInput(payload)),
        ("broadcast PollAttached", EphemeralBroadcast::PollAttached(CLIENT, true)),
        ("broadcast PollDetached", EphemeralBroadcast::PollDetached(CLIENT, false)),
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
    let filter =
        RowFilter { user: Some("ada".to_owned()), channel: None, address: Some([192, 0, 2, 1].into()), search: None };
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
        ("unicast Fence", Unicast::Fence(id, vec![channel])),
        ("unicast Fenced", Unicast::Fenced(id, vec![super::directory::LocalUse { has_waiters: true, age: Some(5) }])),
        ("unicast Flush", Unicast::Flush(id, true)),
        ("unicast Flushed", Unicast::Flushed(id)),
        ("unicast Unfence", Unicast::Unfence(vec![channel])),
        ("unicast HistorySizeQuery", Unicast::HistorySizeQuery(id, channel)),
        ("unicast HistorySize", Unicast::HistorySize(id, channel, 5, 70_000)),
        (
            "unicast Summary",
            Unicast::Summary(super::summary::NodeSummary { release: "1.2.3".into(), namespaces: 300, jwt: 0 }),
        ),
        ("unicast RetryAfter", Unicast::RetryAfter(wait)),
        ("unicast Records", Unicast::Records(channel, 200, Box::new(records()))),
    ];
    samples.extend(ephemeral_unicasts().into_iter().map(|(name, message)| (name, message.into())));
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
fn messages_about_keys_keep_their_bytes() {
    use wrs_storage::protocol::{NumberedKeys, StrictKeys, Verdict};

    use super::keys::{Claim, KeyMessage, Settlement};

    let numbered = Some(NumberedKeys { publisher: 300, floor: 4, sequences: [6][..].into() });
    let claim = Claim {
        scope: channel(),
        channel: Some(channel()),
        digest: Some(5),
        message_digests: Vec::new(),
        strict: Some(StrictKeys { numbered, resent_ms: Some(20) }),
        is_final: false,
    };
    let samples = [
        ("key Reserve", KeyMessage::Reserve(9, Box::new(claim))),
        ("key Verdict", KeyMessage::Verdict(9, Verdict::Stored(0))),
        ("key Release", KeyMessage::Release(9, Settlement::Unknown)),
    ];
    check_tagged(samples.into_iter().map(|(name, message)| (name, Unicast::from(message))).collect());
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
            FeedMessage::Positions(feed, vec![(channel(), Cursor { log_id: LogId::of_bits(5), offset: 7 })]),
        ),
        ("feed Watch", FeedMessage::Watch(feed, Watch { epoch: 200, round: 9, is_primary: true })),
        ("feed Report", FeedMessage::Report(feed, Box::new(report))),
        ("feed Overflow", FeedMessage::Overflow(feed, 9)),
        ("feed SourceInMemory", FeedMessage::SourceInMemory(feed)),
        ("feed Marked", FeedMessage::Marked(feed)),
        ("feed Changed", FeedMessage::Changed(feed, vec![source])),
        ("feed List", FeedMessage::List(feed, 9, Some(Box::new(user)), 100)),
        ("feed Listed", FeedMessage::Listed(9, listed, true)),
    ];
    check_tagged(samples.into_iter().map(|(name, message)| (name, Unicast::from(message))).collect());
}

#[test]
fn messages_about_wildcards_keep_their_bytes() {
    let (name, pattern) = (ChannelName::parse("a:b").unwrap(), ChannelName::parse_wildcard("a:*").unwrap());
    let (before, frames) = (Cursor { log_id: LogId::of_bits(5), offset: 7 }, Bytes::from_static(b"\x81\x01x"));
    let from = ClientId { session: NodeSession(1), shard: ShardId(2), serial: 3 };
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
    samples.extend(ephemeral_broadcasts().into_iter().map(|(name, message)| (name, message.into())));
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
