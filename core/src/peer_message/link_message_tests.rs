use proptest::prelude::*;

use super::super::{Assignments, LINK_LIST_MAX, SubscriptionRequest};
use super::*;
use crate::codec::compact::put_number;
use crate::codec::frame;

const NOW: Time = Time::from_millis(1_000_000);

fn number() -> impl Strategy<Value = u64> {
    (any::<u64>(), 0u32..64).prop_map(|(number, shift)| number >> shift)
}

fn client() -> impl Strategy<Value = ClientId> {
    (any::<u64>(), any::<u16>(), 0u64..1 << 48).prop_map(|(node_session, shard, serial)| ClientId {
        session: NodeSession(node_session),
        shard: ShardId(shard),
        serial,
    })
}

fn channel() -> impl Strategy<Value = ChannelId> {
    (any::<u128>(), 1usize..=16).prop_map(|(bits, group)| ChannelId::from_bits(bits, group))
}

fn past() -> impl Strategy<Value = Time> {
    (0..=NOW.as_nanos()).prop_map(Time::from_nanos)
}

fn payload() -> impl Strategy<Value = Bytes> {
    prop::collection::vec(any::<u8>(), 0..50).prop_map(Bytes::from)
}

fn ledger() -> impl Strategy<Value = Ledger> {
    use prop::collection::vec;
    let subscription = (client(), channel(), prop::option::of(number()));
    let subscription =
        subscription.prop_map(|(client, channel, position)| SubscriptionRequest { client, channel, position });
    (vec(subscription, 0..4), vec(channel(), 0..4)).prop_map(|(subscriptions, interests)| Ledger {
        subscriptions,
        interests,
        logs: Vec::new(),
    })
}

fn verdict() -> impl Strategy<Value = Verdict> {
    use Verdict::{Absent, AddressFull, Admitted, ChannelFull, NodeFull, Undecided};
    prop::sample::select(vec![Admitted, NodeFull, ChannelFull, AddressFull, Absent, Undecided])
}

fn rule() -> impl Strategy<Value = AssignmentRule> {
    prop::sample::select(vec![AssignmentRule::Pull, AssignmentRule::Request, AssignmentRule::WholeRequest])
}

fn result() -> impl Strategy<Value = AssignmentResult> {
    use prop::collection::vec;
    let shards = vec(client().prop_map(|client| (client.session, client.shard)), 1..4);
    let result = vec((any::<prop::sample::Index>(), number(), number()), 0..5);
    let assignments = (shards, result, prop::option::of(number())).prop_map(|(shards, result, passed)| {
        let result = result.into_iter().map(|(at, serial, position)| (at.index(shards.len()), serial, position));
        AssignmentResult::Assigned(Assignments::read(shards.clone(), result.collect(), passed).unwrap())
    });
    prop_oneof![
        assignments,
        prop::sample::select(vec![AssignmentResult::Back, AssignmentResult::Nobody, AssignmentResult::Gone])
    ]
}

fn deliver() -> impl Strategy<Value = LinkMessage> {
    let recipients = prop::collection::vec((number(), number(), payload()), 1..4);
    let parts = (channel(), client(), client(), prop::option::of(number()), recipients);
    parts.prop_map(|(channel, from, to, epoch, parts)| {
        let (mut frames, mut recipients) = (BytesMut::new(), Vec::new());
        for (serial, position, payload) in parts {
            let start = frames.len();
            frame::encode(&mut frames, frame::OpCode::Text, &payload);
            let position = if epoch.is_some() { position } else { 0 };
            recipients.push(AssignedMessage { serial, position, start, end: frames.len() });
        }
        let assigned = AssignedBatch { epoch, messages: recipients, frames: frames.freeze() };
        LinkMessage::Deliver { channel, from, to: (to.session, to.shard), assigned }
    })
}

fn subscription() -> impl Strategy<Value = LinkMessage> {
    use prop::option::of;
    prop_oneof![
        (client(), channel(), any::<bool>(), number()).prop_map(|(client, channel, pull, epoch)| LinkMessage::Admit {
            client,
            channel,
            pull,
            epoch
        }),
        (client(), verdict(), number(), of(number())).prop_map(|(client, verdict, epoch, position)| {
            LinkMessage::Admission { client, verdict, epoch, position }
        }),
        (client(), channel()).prop_map(|(client, channel)| LinkMessage::Leave { client, channel }),
        channel().prop_map(|channel| LinkMessage::Interest { channel }),
        channel().prop_map(|channel| LinkMessage::InterestNoted { channel }),
        (channel(), past()).prop_map(|(channel, active)| LinkMessage::Disinterest { channel, active }),
        (number(), prop::collection::vec(channel(), 0..5))
            .prop_map(|(ticket, channels)| LinkMessage::QueryActivity { ticket: Ticket(ticket), channels }),
        (number(), prop::collection::vec((number(), past()), 0..5)).prop_map(|(ticket, activities)| {
            let activities = activities.into_iter().map(|(clients, active)| Activity { clients, active }).collect();
            LinkMessage::Activities { ticket: Ticket(ticket), activities }
        }),
        (number(), ledger(), any::<bool>())
            .prop_map(|(epoch, ledger, more)| { LinkMessage::Reported { epoch, ledger: Box::new(ledger), more } }),
    ]
}

fn data() -> impl Strategy<Value = LinkMessage> {
    prop_oneof![
        (channel(), payload(), client(), any::<bool>())
            .prop_map(|(channel, frames, from, back)| LinkMessage::Publish { channel, frames, from, back }),
        (channel(), client(), rule(), 1..=LINK_LIST_MAX, number(), number()).prop_map(
            |(channel, from, rule, count, number, epoch)| {
                LinkMessage::Assign { channel, from, rule, count: Count(count), number, epoch }
            }
        ),
        (client(), number(), number(), result()).prop_map(|(to, number, epoch, result)| {
            LinkMessage::Assigned { to: (to.session, to.shard), number, epoch, result }
        }),
        deliver(),
        client().prop_map(|client| LinkMessage::OriginGone { client }),
        any::<u32>().prop_map(|bytes| LinkMessage::Credit { bytes: bytes as usize }),
        (prop::sample::select(vec![Step::Decide, Step::Send]), 1..=u64::MAX, number()).prop_map(
            |(step, node_session, epoch)| LinkMessage::StepStopped { step, session: NodeSession(node_session), epoch }
        ),
    ]
}

fn bytes(message: &LinkMessage) -> Option<Bytes> {
    let mut out = BytesMut::new();
    let payload = message.encode(NOW, &mut out)?;
    assert_eq!(payload.bytes(), payload.pieces().map(<[u8]>::len).sum::<usize>());
    for chunk in payload.pieces() {
        out.put_slice(chunk);
    }
    Some(out.freeze())
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1_000, ..ProptestConfig::default() })]

    #[test]
    fn messages_round_trip(message in prop_oneof![subscription(), data()], cut in any::<prop::sample::Index>()) {
        let written = bytes(&message).unwrap();
        let read = LinkMessage::decode(written.clone(), NOW).unwrap();
        prop_assert_eq!(format!("{read:?}"), format!("{message:?}"));
        // A truncated message is invalid, or has a shorter payload.
        let short = written.slice(..cut.index(written.len()));
        if let Some(less) = LinkMessage::decode(short.clone(), NOW) {
            prop_assert!(message.data().is_some() && less.data().is_some());
            prop_assert_eq!(bytes(&less), Some(short));
        }
    }

    #[test]
    fn every_message_has_one_encoding(bytes in prop::collection::vec(any::<u8>(), 0..80), kind in 0u8..20) {
        let read = [&[kind], &bytes[..]].concat();
        if let Some(written) = encode_again(&read) {
            prop_assert_eq!(written, read);
        }
    }
}

/// Returns the encoding of the message that `read` decodes to, if it is one.
fn encode_again(read: &[u8]) -> Option<Vec<u8>> {
    // Ages beyond the origin of time are clamped, so the clock is at its last exact value. `Time::MAX` stands for two values.
    let now = Time::from_nanos(u64::MAX - 2);
    let message = LinkMessage::decode(Bytes::copy_from_slice(read), now)?;
    let mut out = BytesMut::new();
    let payload = message.encode(now, &mut out).unwrap();
    for chunk in payload.pieces() {
        out.put_slice(chunk);
    }
    Some(out.to_vec())
}

#[test]
fn the_smallest_ages_keep_their_encoding() {
    for age in 0..4 {
        let surveyed = vec![8, 0, 1, 0, age];
        assert_eq!(encode_again(&surveyed), Some(surveyed));
    }
}

#[test]
fn a_payload_is_not_copied_by_encoding_or_decoding() {
    let client = ClientId { session: NodeSession(1), shard: ShardId(2), serial: 3 };
    let frames = Bytes::from(vec![7; 100]);
    let channel = ChannelId::from_bits(9, 4);
    let message = LinkMessage::Publish { channel, frames: frames.clone(), from: client, back: true };
    let mut out = BytesMut::new();
    let Some(Payload::Whole(payload)) = message.encode(NOW, &mut out) else { panic!() };
    assert!(std::ptr::eq(payload.as_ptr(), frames.as_ptr()));
    assert!(out.len() < 20, "{} bytes beside the payload", out.len());
    let arrived = bytes(&message).unwrap();
    let Some(LinkMessage::Publish { frames, .. }) = LinkMessage::decode(arrived.clone(), NOW) else { panic!() };
    assert!(arrived.as_ptr_range().contains(&frames.as_ptr()));
}

#[test]
fn a_delivery_encodes_only_the_frames_for_its_shard() {
    let client = ClientId { session: NodeSession(1), shard: ShardId(2), serial: 3 };
    let (mut frames, mut ends) = (BytesMut::new(), vec![0]);
    for payload in [b"a", b"b", b"c"] {
        frame::encode(&mut frames, frame::OpCode::Text, payload);
        ends.push(frames.len());
    }
    let part = |at: usize| AssignedMessage { serial: at as u64, position: 7, start: ends[at], end: ends[at + 1] };
    let assigned = AssignedBatch { epoch: Some(1), messages: vec![part(0), part(2)], frames: frames.freeze() };
    let channel = ChannelId::from_bits(9, 4);
    let message = LinkMessage::Deliver { channel, from: client, to: (NodeSession(1), ShardId(0)), assigned };
    let Some(LinkMessage::Deliver { assigned: AssignedBatch { frames, messages: recipients, .. }, .. }) =
        LinkMessage::decode(bytes(&message).unwrap(), NOW)
    else {
        panic!()
    };
    let got: Vec<_> = recipients.iter().map(|part| (part.serial, part.frame(&frames)[2])).collect();
    assert_eq!((got, frames.len()), (vec![(0, b'a'), (2, b'c')], 6));
}

/// Nodes of different releases share a cluster, so the bytes of a message never change.
#[test]
fn every_message_has_the_bytes_of_the_first_release() {
    let client = ClientId { session: NodeSession(0x1122_3344_5566_7788), shard: ShardId(300), serial: 9 };
    let other = ClientId { session: NodeSession(7), shard: ShardId(1), serial: 2 };
    let channel = ChannelId::from_bits(0xAB_CDEF, 4);
    let to = (NodeSession(7), ShardId(1));
    let epoch = 200;
    let now = Time::from_millis(1_000);
    let active = Time::from_millis(999);
    let mut frames = BytesMut::new();
    frame::encode(&mut frames, frame::OpCode::Text, b"a");
    let end = frames.len();
    frame::encode(&mut frames, frame::OpCode::Text, b"bc");
    let frames = frames.freeze();
    let recipients = vec![
        AssignedMessage { serial: 5, position: 70, start: 0, end },
        AssignedMessage { serial: 6, position: 300, start: end, end: frames.len() },
    ];
    let assignments = Assignments::read(vec![to], vec![(0, 5, 70), (0, 6, 300)], Some(4)).unwrap();
    let subscriptions = vec![
        SubscriptionRequest { client, channel, position: Some(3) },
        SubscriptionRequest { client: other, channel, position: None },
    ];
    let ledger = Box::new(Ledger { subscriptions, interests: vec![channel], logs: Vec::new() });
    let assigned = AssignedBatch { epoch: Some(epoch), messages: recipients, frames: frames.clone() };
    let result = AssignmentResult::Assigned(assignments);
    for (message, wanted) in [
        (LinkMessage::Admit { client, channel, pull: true, epoch }, "018877665544332211ac0209ef9baf0501c801"),
        (
            LinkMessage::Admission { client, verdict: Verdict::Undecided, epoch, position: Some(1) },
            "028877665544332211ac020905c8010101",
        ),
        (LinkMessage::Leave { client, channel }, "038877665544332211ac0209ef9baf05"),
        (LinkMessage::Interest { channel }, "04ef9baf05"),
        (LinkMessage::InterestNoted { channel }, "05ef9baf05"),
        (LinkMessage::Disinterest { channel, active }, "06ef9baf05c0843d"),
        (LinkMessage::QueryActivity { ticket: Ticket(8), channels: vec![channel] }, "070801ef9baf05"),
        (
            LinkMessage::Activities { ticket: Ticket(8), activities: vec![Activity { clients: 2, active }] },
            "08080102c0843d",
        ),
        (
            LinkMessage::Publish { channel, from: client, back: true, frames },
            "09ef9baf058877665544332211ac02090181016181026263",
        ),
        (
            LinkMessage::Assign {
                channel,
                from: client,
                rule: AssignmentRule::WholeRequest,
                count: Count(2),
                number: 5,
                epoch,
            },
            "0aef9baf058877665544332211ac0209010205c801",
        ),
        (
            LinkMessage::Assigned { to, number: 5, epoch, result },
            "0b07000000000000000105c80100010700000000000000010104020005460006e601",
        ),
        (
            LinkMessage::Deliver { channel, from: client, to, assigned },
            "0cef9baf058877665544332211ac020907000000000000000101c80102054606e60181016181026263",
        ),
        (LinkMessage::OriginGone { client }, "0d8877665544332211ac0209"),
        (
            LinkMessage::Reported { epoch, ledger, more: true },
            "0ec801028877665544332211ac0209ef9baf05010307000000000000000102ef9baf050001ef9baf0501",
        ),
        (LinkMessage::Credit { bytes: 1_000 }, "0fe807"),
        (LinkMessage::StepStopped { step: Step::Send, session: NodeSession(7), epoch }, "10010700000000000000c801"),
    ] {
        let mut out = BytesMut::new();
        let payload = message.encode(now, &mut out).unwrap();
        for chunk in payload.pieces() {
            out.put_slice(chunk);
        }
        let written: String = out.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(written, wanted, "{message:?}");
    }
}

#[test]
fn a_list_beyond_its_limit_is_neither_written_nor_read() {
    let ids = |count| vec![ChannelId::from_bits(1, 4); count];
    assert!(bytes(&LinkMessage::QueryActivity { ticket: Ticket(1), channels: ids(LINK_LIST_MAX) }).is_some());
    assert!(bytes(&LinkMessage::QueryActivity { ticket: Ticket(1), channels: ids(LINK_LIST_MAX + 1) }).is_none());
    let mut long = BytesMut::new();
    long.put_u8(7);
    put_number(&mut long, 1);
    put_number(&mut long, LINK_LIST_MAX as u64 + 1);
    long.put_bytes(1, LINK_LIST_MAX + 1);
    assert!(LinkMessage::decode(long.freeze(), NOW).is_none());
}

#[test]
fn times_are_sent_between_nodes_as_ages() {
    let written =
        bytes(&LinkMessage::Disinterest { channel: ChannelId::from_bits(1, 4), active: Time::from_millis(999_000) })
            .unwrap();
    let there = Time::from_millis(5_000);
    let read = LinkMessage::decode(written.clone(), there);
    assert!(matches!(read, Some(LinkMessage::Disinterest { active: at, .. }) if at == Time::from_millis(4_000)));
    // An age beyond the node's uptime is clamped to its start.
    let read = LinkMessage::decode(written, Time::ZERO);
    assert!(matches!(read, Some(LinkMessage::Disinterest { active: Time::ZERO, .. })));
}
