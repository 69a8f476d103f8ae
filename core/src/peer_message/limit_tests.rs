//! Sends every list of every peer message over a link, with lengths at and around its limits.
//!
//! The entries are the smallest ones, the largest ones, or in between. A decoder compares a list's length with the bytes that are left,
//! so small entries matter too.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use proptest::prelude::*;

use super::directory::{LocalUse, Usage};
use super::ephemeral::{ChannelFilter, EphemeralUnicast, PusherChannelView};
use super::feeds::{FeedMessage, Report};
use super::field::{RECEIVED_LIST_MAX, Tagged};
use super::presence::{MembersResponse, PresenceUnicast};
use super::wildcards::{Value, WildcardMessage};
use super::*;
use crate::base::cursor::{Cursor, LogId, Resume};
use crate::base::id::{ChannelId, ClientId};
use crate::base::name::{ChannelName, NAME_BYTES_MAX};
use crate::base::time::Time;
use crate::codec::frame::{self, OpCode};
use crate::model::feed::FeedKey;
use crate::model::occupancy::{Occupant, Row};
use crate::model::presence::{Attendee, Member};
use crate::model::presence_state::{MemberId, State};
use crate::webhook::{ConsumerOffset, HookId};

const NOW: Time = Time::from_millis(1_000);

/// The values from which entries are built.
#[derive(Clone, Copy, Debug)]
struct Values {
    number: u64,
    text_bytes: usize,
    is_set: bool,
}

impl Values {
    const SMALLEST: Values = Values { number: 0, text_bytes: 0, is_set: false };
    const LARGEST: Values = Values { number: u64::MAX, text_bytes: NAME_BYTES_MAX, is_set: true };

    fn optional<T>(self, value: T) -> Option<T> {
        self.is_set.then_some(value)
    }

    fn text(self) -> String {
        "x".repeat(self.text_bytes)
    }

    fn name(self) -> ChannelName {
        ChannelName::parse(&format!("a:{}", "b".repeat(self.text_bytes.max(3) - 2))).unwrap()
    }

    fn channel(self) -> ChannelId {
        ChannelId::from_bits(u128::from(self.number) << 64 | u128::from(self.number), ChannelId::GROUP_DIGITS_MAX)
    }

    fn address(self) -> (NodeSession, ShardId) {
        (NodeSession(self.number), ShardId(self.number as u16))
    }

    fn client(self) -> ClientId {
        let (node_session, shard) = self.address();
        ClientId { session: node_session, shard, serial: self.number >> 16 }
    }

    fn cursor(self) -> Cursor {
        Cursor { log_id: LogId::of_bits(self.number), offset: self.number }
    }

    fn time(self) -> Time {
        if self.is_set { Time::ZERO } else { NOW }
    }

    fn member(self) -> Arc<Member> {
        Arc::new(Member { user: self.text(), info: self.optional(self.text() + "1") })
    }

    fn row(self) -> Row {
        Row { source: self.name(), user: self.optional(self.text().into()) }
    }

    fn occupant(self) -> Occupant {
        Occupant { issued: self.number, info: self.optional(self.text().into()) }
    }
}

fn values() -> impl Strategy<Value = Values> {
    (any::<u64>(), 0..64u32, 0..=NAME_BYTES_MAX, any::<bool>()).prop_map(|(number, shift, text_bytes, is_set)| Values {
        number: number >> shift,
        text_bytes,
        is_set,
    })
}

/// Every unicast that has lists, once for each of its lists, which has `n` entries.
fn unicasts(v: Values, n: usize) -> Vec<Unicast> {
    let (id, channel, feed) = (v.number, v.channel(), FeedKey(v.number));
    let attendee = Attendee { member: v.member(), issued: id };
    let members = |n| MembersResponse { id, channel, members: vec![(id, attendee.clone()); n], more: v.is_set };
    let state = State { id: MemberId(id), value: v.optional(v.text().into()) };
    let value = Value { channel, before: v.cursor(), time: id, frame: v.text().into() };
    let report = |changed, listed| {
        let changed = vec![(v.row(), v.optional(v.occupant())); changed];
        let listed = vec![(v.row(), v.occupant()); listed];
        FeedMessage::Report(feed, Box::new(Report { round: id, changed, listed, is_complete: true, is_settled: false }))
    };
    vec![
        Unicast::Usage(vec![Usage { channel, clients: v.optional(id), active: id }; n]),
        Unicast::Fence(id, vec![channel; n]),
        Unicast::Fenced(id, vec![LocalUse { has_waiters: v.is_set, age: v.optional(id) }; n]),
        Unicast::Unfence(vec![channel; n]),
        Unicast::Subscribers(channel, id, vec![v.client(); n]),
        EphemeralUnicast::Members(id, channel, v.is_set, vec![(v.client(), v.member()); n]).into(),
        EphemeralUnicast::QueryChannels(id, v.text(), ChannelFilter::Named(vec![v.text(); n])).into(),
        EphemeralUnicast::Channels(id, v.is_set, vec![PusherChannelView { name: v.text(), clients: id, users: id }; n])
            .into(),
        PresenceUnicast::Response(members(n)).into(),
        PresenceUnicast::ResponseWithStates(members(n), Vec::new()).into(),
        PresenceUnicast::ResponseWithStates(members(0), vec![(id, state); n]).into(),
        WildcardMessage::Announce(id, id, vec![(v.name(), v.is_set); n]).into(),
        WildcardMessage::Read(id, id, vec![channel; n]).into(),
        WildcardMessage::Values(id, vec![value; n], Vec::new()).into(),
        WildcardMessage::Values(id, Vec::new(), vec![channel; n]).into(),
        FeedMessage::Positions(feed, vec![(channel, v.cursor()); n]).into(),
        report(n, 0).into(),
        report(0, n).into(),
        FeedMessage::Changed(feed, vec![v.row(); n]).into(),
        FeedMessage::Listed(id, vec![(v.row(), v.occupant()); n], v.is_set).into(),
    ]
}

/// Every `LinkMessage` that has lists, with `n` entries in a list. `Ask` and `Deliver` need at least one entry.
fn link_message(v: Values, n: usize) -> Vec<LinkMessage> {
    let (to, from, channel, epoch, ticket, end) =
        (v.address(), v.client(), v.channel(), v.number, Ticket(v.number), v.cursor());
    let result = |shards, result| {
        let assignments =
            Assignments::read(vec![to; shards], vec![(0, v.number, v.number); result], v.optional(v.number));
        LinkMessage::Assigned { to, number: v.number, epoch, result: AssignmentResult::Assigned(assignments.unwrap()) }
    };
    let reported = |subscriptions, interests| {
        let subscriptions =
            vec![SubscriptionRequest { client: from, channel, position: v.optional(v.number) }; subscriptions];
        let ledger = Box::new(Ledger { subscriptions, interests: vec![channel; interests], logs: Vec::new() });
        LinkMessage::Reported { epoch, ledger, more: v.is_set }
    };
    let batches = |n| vec![PageBatch { from, time: v.number, born: v.time(), bytes: 0 }; n];
    let chunk = |senders, offsets, keys, count| {
        let seen = vec![SeenAt { addr: to, newest: v.number, offsets: vec![(v.number, v.number); offsets] }; senders];
        let (keys, batches) =
            (vec![Key { key: channel.bits(), offset: v.number, since: v.time() }; keys], batches(count));
        let (log_id, last, after, frames) = (end.log_id, v.number, v.number, Bytes::new());
        let chunk = LogChunk { log_id, last, after, is_first: true, is_last: false, seen, keys, batches, frames };
        LinkMessage::LogChunk { to, from: to, channel, epoch, chunk: Box::new(chunk) }
    };
    let (resume, frames) = (Resume::Exact, Bytes::new());
    let page = Page {
        ticket,
        resume,
        before: end,
        end,
        more: false,
        follows: true,
        batches: batches(n),
        frames: frames.clone(),
    };
    let live = Live { to: to.0, shards: vec![to.1; n], before: end, time: v.number, from, frames };
    let (hook, consumer_offset) =
        (HookId(v.number), ConsumerOffset { turn: v.number, at: end, next: None, failing_since: v.number });
    let (status, next_ms) = (v.optional(v.number), v.optional(v.number));
    let state = HookState { hook, at: end, lag: v.number, status, reason: v.text(), next_ms };
    let mut one_frame = BytesMut::new();
    frame::encode(&mut one_frame, OpCode::Text, v.text().as_bytes());
    let (length, position) = (one_frame.len(), if v.is_set { v.number } else { 0 });
    let recipients = (0..n.max(1)).map(|at| AssignedMessage {
        serial: v.number,
        position,
        start: at * length,
        end: (at + 1) * length,
    });
    let assigned = AssignedBatch {
        epoch: v.optional(epoch),
        messages: recipients.collect(),
        frames: one_frame.repeat(n.max(1)).into(),
    };
    vec![
        LinkMessage::QueryActivity { ticket, channels: vec![channel; n] },
        LinkMessage::Activities { ticket, activities: vec![Activity { clients: v.number, active: v.time() }; n] },
        LinkMessage::Assign {
            channel,
            from,
            rule: AssignmentRule::Pull,
            count: Count(n.max(1)),
            number: v.number,
            epoch,
        },
        result(n, 0),
        result(1, n),
        LinkMessage::Deliver { channel, from, to, assigned },
        reported(n, 0),
        reported(0, n),
        LinkMessage::Page { to, channel, epoch, page: Box::new(page) },
        LinkMessage::Live { channel, epoch, live: Box::new(live) },
        LinkMessage::Logs { epoch, logs: vec![LogReport { channel, addr: to, end }; n] },
        chunk(n, 0, 0, 0),
        chunk(1, n, 0, 0),
        chunk(0, 0, n, 0),
        chunk(0, 0, 0, n),
        LinkMessage::Offsets { to, channel, epoch, offsets: vec![WebhookOffset { hook, consumer_offset }; n] },
        LinkMessage::HookStates { to, ticket, states: vec![state; n] },
    ]
}

/// Returns what arrives, or `None` if the message cannot be encoded.
fn over_link(link_message: &LinkMessage) -> Option<LinkMessage> {
    let mut out = BytesMut::new();
    for chunk in link_message.encode(NOW, &mut out)?.pieces() {
        out.extend_from_slice(chunk);
    }
    let arrived = LinkMessage::decode(out.freeze(), NOW);
    assert!(arrived.is_some(), "the decoder refuses a message of kind {:?} that was encoded", link_message.tag());
    arrived
}

fn check_lists(values: Values, length: usize) {
    let address = values.address();
    for (index, message) in unicasts(values, length).into_iter().enumerate() {
        let (which, bytes) = (format!("unicast {index} with {length} entries of {values:?}"), message.to_bytes());
        assert_eq!(message.encoded_len(), bytes.len(), "{which}");
        let arrived = message.to_link_message(address, address).map(|message| over_link(&message).unwrap());
        let expected = (length <= LIST_MAX).then(|| LinkMessage::EncodedUnicast {
            to: address,
            from: address,
            payload: bytes.clone(),
        });
        assert!(arrived == expected, "{which}");
        let decoded = Unicast::from_bytes(&bytes);
        assert_eq!(decoded.is_some(), length <= RECEIVED_LIST_MAX, "{which}");
        assert!(decoded.as_ref().is_none_or(|decoded| decoded.to_bytes() == bytes), "{which}");
        assert!(length > LIST_MAX || format!("{decoded:?}") == format!("{:?}", Some(message)), "{which}");
    }
    for (index, message) in link_message(values, length).into_iter().enumerate() {
        let arrived = over_link(&message);
        assert!(
            arrived == (length <= LINK_LIST_MAX).then_some(message),
            "mail {index} with {length} entries of {values:?}"
        );
    }
}

#[test]
#[ignore = "long: scripts/test-long"]
fn lists_of_the_smallest_and_largest_entries_are_encoded_only_if_they_are_read() {
    let limits = BTreeSet::from([1, LIST_MAX, RECEIVED_LIST_MAX, LINK_LIST_MAX]);
    for length in limits.into_iter().flat_map(|limit| [limit - 1, limit, limit + 1]) {
        check_lists(Values::SMALLEST, length);
        check_lists(Values::LARGEST, length);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, ..ProptestConfig::default() })]

    /// A length of 128 is the first that takes two bytes.
    #[test]
    #[ignore = "long: scripts/test-long"]
    fn lists_of_any_entries_are_encoded_only_if_they_are_read(
        values in values(),
        length in prop_oneof![0..3usize, 126..130usize, LIST_MAX - 2..LIST_MAX + 3, 0..2 * LIST_MAX],
    ) {
        check_lists(values, length);
    }
}

#[test]
fn a_reason_is_encoded_only_if_it_is_read() {
    for text_bytes in [REASON_BYTES_MAX - 1, REASON_BYTES_MAX, REASON_BYTES_MAX + 1] {
        let (v, reason) = (Values::SMALLEST, "x".repeat(text_bytes));
        let states = vec![HookState { hook: HookId(1), at: v.cursor(), lag: 0, status: None, reason, next_ms: None }];
        let link_message = LinkMessage::HookStates { to: v.address(), ticket: Ticket(1), states };
        assert_eq!(over_link(&link_message), (text_bytes <= REASON_BYTES_MAX).then_some(link_message));
    }
}

/// Every message has a line in `link_bytes.txt`, so this notices a new list.
#[test]
fn these_tests_cover_every_unicast_with_a_list_and_no_broadcast_has_one() {
    let variant = |message: &Unicast| format!("{message:?}").split('(').take(2).map(String::from).collect::<Vec<_>>();
    let name =
        |message: &Unicast| variant(message).into_iter().filter(|part| part.chars().all(char::is_alphabetic)).collect();
    let covered: BTreeSet<Vec<String>> = unicasts(Values::SMALLEST, 1).iter().map(name).collect();
    let mut recorded = BTreeSet::new();
    for (what, hex) in include_str!("link_bytes.txt").lines().filter_map(|line| line.split_once(": ")) {
        let bytes: Bytes =
            (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect();
        if what.starts_with("broadcast") {
            assert!(Broadcast::is_known(&bytes), "{what}");
            assert_eq!(Broadcast::from_bytes(&bytes).unwrap().size().longest_list, None, "{what}");
        } else if !what.starts_with("link ") {
            assert!(Unicast::is_known(&bytes), "{what}");
            let message = Unicast::from_bytes(&bytes).unwrap();
            recorded.extend(message.size().longest_list.map(|_| name(&message)));
        }
    }
    assert_eq!(recorded, covered);
}
