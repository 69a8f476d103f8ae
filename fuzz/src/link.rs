//! The links between nodes, with input from an authenticated node or an unauthenticated peer. The result must not depend on how
//! the input is split into reads, and an unauthenticated peer must receive nothing beyond the handshake.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use wrs_core::action::{Actions, Effect};
use wrs_core::config::{Config, NodeAddress, Secret};
use wrs_core::id::{ConnId, DialId};
use wrs_core::time::Time;
use wrs_core::unstable::codec::compact::put_number;
use wrs_core::unstable::fuzzing::check_tagged;
use wrs_core::unstable::id::{ChannelId, NodeId, NodeSession};
use wrs_core::unstable::link::{Introduction, LinkEvent, PeerLinks, peer_links};
use wrs_core::unstable::peer_message::LinkMessage;
use wrs_core::unstable::random::Random;

/// The first bytes of every link.
const PREFACE: &[u8] = b"wrs-link";
const CONN: ConnId = ConnId { index: 1, generation: 2 };
const NOW: Time = Time::from_millis(1_000);
/// The latest time that a clock can show. `Time::MAX` means "never", and absorbs an age of one nanosecond.
const LATEST: Time = Time::from_nanos(u64::MAX - 2);
/// The most that an unauthenticated peer may receive: a hello and the reason for its rejection.
const HELLO_BYTES_MAX: usize = 200;

/// The first byte of `data` selects the kind of input and the read size. The rest is what the peer sends.
pub(crate) fn run(data: &[u8]) {
    let Some((&how, stream)) = data.split_first() else { return };
    let step = usize::from(how >> 2) + 1;
    match how & 3 {
        0 => unauthenticated_peer(&introduced(stream), step, false),
        1 => unauthenticated_peer(&introduced(stream), step, true),
        2 => node(&sealed(stream), step),
        _ => message(stream),
    }
}

/// Adds checksums to the frames after the preface. A stream without the preface is returned unchanged.
fn introduced(stream: &[u8]) -> Vec<u8> {
    match stream.strip_prefix(PREFACE) {
        Some(rest) => [PREFACE, &sealed(rest)].concat(),
        None => stream.to_vec(),
    }
}

/// Adds a valid checksum to each frame, so that a mutated byte reaches the frame's decoder instead of ending the link.
/// Everything from the first incomplete or empty frame on stays unchanged.
fn sealed(mut stream: &[u8]) -> Vec<u8> {
    let mut out = BytesMut::new();
    while let Some((length, rest)) = length(stream) {
        let Some(frame) = rest.get(..length).filter(|frame| !frame.is_empty()) else { break };
        put_number(&mut out, length as u64 + 4);
        out.put_u32_le(crc32fast::hash(frame));
        out.put_slice(frame);
        stream = rest.get(length..).unwrap_or_default();
    }
    out.put_slice(stream);
    out.to_vec()
}

/// Splits the varint length off the front of `stream`.
fn length(stream: &[u8]) -> Option<(usize, &[u8])> {
    let at = stream.iter().take(4).position(|byte| *byte < 0x80)?;
    let length = stream.iter().take(at + 1).rev().fold(0, |sum, byte| sum << 7 | usize::from(byte & 0x7F));
    Some((length, stream.get(at + 1..)?))
}

/// Feeds `stream` from an unauthenticated peer, on an accepted connection or on one that the node has dialed.
fn unauthenticated_peer(stream: &[u8], step: usize, dialed: bool) {
    let mut sent = Vec::new();
    for step in [stream.len().max(1), step] {
        let (mut links, mut out) = (new_links(1), Actions::new());
        let dial = dialed.then(|| links.meet(somewhere()));
        let mut output = connect(&mut links, dial, &mut out);
        for part in stream.chunks(step) {
            links.received(NOW, CONN, part, &mut out);
            links.flush(NOW, &mut out);
            output.extend(take_output(&mut out));
        }
        let is_unmet = |event: &LinkEvent| matches!(event, LinkEvent::Unmet { .. });
        assert!(
            std::iter::from_fn(|| links.next_heard()).all(|event| is_unmet(&event)),
            "an unauthenticated peer caused an event"
        );
        // On a connection that it has dialed, the node also sends one proof of its identity.
        assert!(
            output.len() <= HELLO_BYTES_MAX + if dialed { 40 } else { 0 },
            "an unauthenticated peer received more than the handshake"
        );
        assert_eq!(links.views().filter(|view| view.up.is_some()).count(), 0);
        links.timeout(NOW + Duration::from_secs(10), &mut out);
        links.timeout(NOW + Duration::from_secs(20), &mut out);
        assert!(!links.has(CONN) && links.deadline().is_none());
        sent.push(output);
    }
    assert_eq!(sent.first(), sent.last(), "the output depends on the read size");
}

/// Feeds `stream` from an authenticated node.
fn node(stream: &[u8], step: usize) {
    let whole = listen(stream, stream.len().max(1));
    assert_eq!(listen(stream, step), whole, "the events depend on the read size");
}

/// Returns the events that `stream` causes on an established link, and whether the link is still up.
fn listen(stream: &[u8], step: usize) -> (Vec<String>, bool) {
    let (mut links, mut other, mut out) = (new_links(1), new_links(2), Actions::new());
    let interest = LinkMessage::Interest { channel: ChannelId::from_bits(7, 4) };
    assert!(links.mail(NOW, NodeSession(102), &interest));
    link(&mut links, &mut other);
    let mut events = Vec::new();
    for part in stream.chunks(step) {
        links.received(NOW, CONN, part, &mut out);
        links.flush(NOW, &mut out);
        for effect in out.drain_effects() {
            if let Effect::Send { bytes, .. } = effect {
                let _ = links.flushed(CONN, 0);
                assert!(bytes.len() < 4096, "a small input caused a large response");
            }
        }
        events.extend(std::iter::from_fn(|| links.next_heard()).map(|event| format!("{event:?}")));
    }
    assert!(links.unacknowledged(NodeSession(102)) < 100);
    (events, links.is_up(NodeSession(102)))
}

/// Checks that the encoding is canonical: whatever decodes is encoded to the same bytes again.
fn message(bytes: &[u8]) {
    let bytes = Bytes::copy_from_slice(bytes);
    check_tagged(&bytes);
    if bytes.windows(10).any(|number| matches!(number, [0xFE | 0xFF, middle @ .., 1] if middle == [0xFF; 8])) {
        // The two largest ages reach back before time zero even from `LATEST`, so they saturate.
        return drop(LinkMessage::decode(bytes, LATEST));
    }
    if let Some(message) = LinkMessage::decode(bytes.clone(), LATEST) {
        let mut again = BytesMut::new();
        let payload = message.encode(LATEST, &mut again).expect("a decoded message can be encoded");
        for piece in payload.pieces() {
            again.extend_from_slice(piece);
        }
        assert_eq!(again, bytes);
    }
}

fn new_links(n: u64) -> PeerLinks {
    let config = Config { cluster_secret: Some(Secret::new("secret")), ..Config::default() };
    let introduction = Introduction {
        node: NodeId(n),
        life: NodeSession(100 + n),
        incarnation: 1,
        cluster: Some(3),
        id_length: 4,
        shards: 1,
        address: None,
        port: 4000,
        channels: false,
    };
    peer_links(&config, introduction, Random::from_key([n as u8; 32]))
}

/// Opens the connection, and returns the first bytes that the node sends on it.
fn connect(links: &mut PeerLinks, dial: Option<DialId>, out: &mut Actions) -> Vec<u8> {
    links.linked(NOW, CONN, SocketAddr::from(([192, 0, 2, 1], 1)), dial, out);
    links.flush(NOW, out);
    take_output(out)
}

/// Drains the effects, and returns the bytes that they send.
fn take_output(out: &mut Actions) -> Vec<u8> {
    let bytes = |effect| if let Effect::Send { bytes, .. } = effect { Some(bytes) } else { None };
    out.drain_effects().filter_map(bytes).flatten().collect()
}

/// Runs the handshake between two nodes until their link is up. `other` dials.
fn link(links: &mut PeerLinks, other: &mut PeerLinks) {
    let mut out = Actions::new();
    let dial = other.meet(somewhere());
    let mut to_other = connect(links, None, &mut out);
    let mut to_first = connect(other, Some(dial), &mut out);
    while !(to_first.is_empty() && to_other.is_empty()) {
        links.received(NOW, CONN, &std::mem::take(&mut to_first), &mut out);
        links.flush(NOW, &mut out);
        to_other.extend(take_output(&mut out));
        other.received(NOW, CONN, &std::mem::take(&mut to_other), &mut out);
        other.flush(NOW, &mut out);
        to_first.extend(take_output(&mut out));
    }
    while links.next_heard().is_some() {}
    assert!(links.is_up(NodeSession(102)) && other.is_up(NodeSession(101)));
}

fn somewhere() -> NodeAddress {
    NodeAddress { host: "a".to_owned(), port: Some(1) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(kind: u8, body: &[u8]) -> Vec<u8> {
        let mut out = vec![u8::try_from(body.len() + 1).unwrap(), kind];
        out.extend_from_slice(body);
        out
    }

    /// A reliable message, a best-effort message, a ping, and an acknowledgement of the message that `listen` has queued.
    fn seed() -> Vec<u8> {
        let mut letter = BytesMut::new();
        LinkMessage::Interest { channel: ChannelId::from_bits(7, 4) }.encode(NOW, &mut letter).unwrap();
        [frame(17, &letter), frame(19, b"word"), frame(20, &[5]), frame(18, &[1])].concat()
    }

    #[test]
    fn the_seed_produces_link_events() {
        let (event, up) = listen(&sealed(&seed()), 1);
        assert!(up && event.len() == 2 && event[0].contains("Interest") && event[1].contains("word"), "{event:?}");
    }

    #[test]
    fn the_seed_passes_with_any_one_byte_changed() {
        for at in 0..seed().len() {
            for byte in (0..=255).step_by(3) {
                let mut data = vec![2 | 8];
                data.extend(seed());
                data[at + 1] = byte;
                run(&data);
            }
        }
    }

    #[test]
    fn a_hello_and_a_wrong_proof_are_refused() {
        let mut hello = connect(&mut new_links(2), None, &mut Actions::new());
        hello.extend(frame(2, &[0; 32]));
        for how in [0, 1, 4, 5] {
            run(&[&[how], &hello[..]].concat());
        }
    }
}
