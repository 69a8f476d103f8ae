//! Messages with lengths at and around the limits of frames, segments and parts, and frames that do not decode.

use super::*;
use crate::base::id::{ChannelId, ClientId, ShardId};
use crate::link::frame::{ACK, INTRODUCTION, URGENT};

/// A message whose encoding has this many bytes.
fn message_of(bytes: usize) -> LinkMessage {
    let (channel, from) = (ChannelId::from_bits(7, 4), ClientId { session: session(1), shard: ShardId(0), serial: 1 });
    let publish = |frames| LinkMessage::Publish { channel, from, back: true, frames };
    let mut head = BytesMut::new();
    publish(Bytes::new()).encode(Time::ZERO, &mut head).unwrap();
    publish(vec![bytes as u8; bytes - head.len()].into())
}

/// Sends a message of each class with each length. Those that the link accepts must arrive, and it must stay up.
fn check_lengths(seed: u64, lengths: &[usize]) {
    let (mut harness, mut expected, mut posted) = (pair(seed), Vec::new(), Vec::new());
    for (number, length) in (1..).zip(lengths.iter().copied()) {
        let (message, post) = (message_of(length), Bytes::from(vec![length as u8; length]));
        let accepted = harness
            .at(1, |links, now, _| [links.send_message(now, session(2), &message), links.post(session(2), &post)]);
        assert_eq!(accepted, [length < FRAME_BYTES_MIN; 2], "{length} bytes");
        expected.extend(accepted[0].then_some(message));
        posted.extend(accepted[1].then_some(post));
        harness.run_until(number * 10_000);
    }
    assert!(harness.messages[&(2, session(1))] == expected && posts(&harness, 2) == posted, "{lengths:?}");
    assert_eq!(harness.link_events(2), [(true, session(1))]);
}

#[test]
fn a_message_is_accepted_only_if_the_peer_accepts_its_frame() {
    check_lengths(1, &[FRAME_BYTES_MIN - 1, FRAME_BYTES_MIN, FRAME_BYTES_MIN + 1, 100]);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 32, ..ProptestConfig::default() })]

    /// The sizes of a length prefix, a large payload, a segment and a part are powers of two, or sums of two.
    #[test]
    fn messages_arrive_whole_around_every_size_at_which_they_are_split(seed: u64, offset in 0..48usize) {
        let sizes = [128, 4 << 10, 16 << 10, 32 << 10, 40 << 10, 256 << 10];
        check_lengths(seed, &sizes.map(|size| size + offset - 24));
    }
}

#[test]
fn an_intact_frame_that_does_not_decode_is_reported() {
    for kind in [URGENT, ACK, INTRODUCTION] {
        let (mut harness, mut bytes) = (pair(1), BytesMut::new());
        frame::put(&mut bytes, kind, b"\x01\x02\x03");
        let conn = ConnId { index: 0, generation: 1 };
        harness.at(2, |links, now, out| links.received(now, conn, &bytes, out));
        assert_eq!(harness.nodes[1].take_undecodable(), Some(Undecodable::frame(session(1), kind, 3)));
        assert!(!harness.nodes[1].is_up(session(1)));
    }
}
