//! Tests of the message reader, with hand-made frames and with frames from tungstenite.

use super::*;
use bytes::{BufMut, BytesMut};
use proptest::prelude::*;
use std::io::{self, Read, Write};
use tungstenite::protocol::frame::Frame as TheirFrame;
use tungstenite::protocol::frame::coding::{CloseCode as TheirClose, Data, OpCode as TheirCode};
use tungstenite::protocol::{CloseFrame, Role, WebSocket, WebSocketConfig};
use tungstenite::{Message as Theirs, Utf8Bytes};

const LIMITS: Limits = Limits { message_bytes_max: 1 << 20 };

/// Encodes a masked client frame with any first byte, valid or not.
fn frame(first: u8, payload: &[u8]) -> Vec<u8> {
    let mask = [0x9a, 0x02, 0xff, 0x41];
    let mut out = BytesMut::new();
    match payload.len() {
        length @ 0..=125 => out.put_slice(&[first, 0x80 | length as u8]),
        length @ 126..=0xffff => {
            out.put_slice(&[first, 0x80 | 126]);
            out.put_u16(length as u16);
        }
        length => {
            out.put_slice(&[first, 0x80 | 127]);
            out.put_u64(length as u64);
        }
    }
    out.put_slice(&mask);
    let mut payload = payload.to_vec();
    frame::unmask(&mut payload, mask, 0);
    out.put_slice(&payload);
    out.to_vec()
}

fn owned(item: Item<'_>) -> Item<'static> {
    match item {
        Item::Message { kind, payload } => Item::Message { kind, payload: Cow::Owned(payload.into_owned()) },
        Item::Ping(payload) => Item::Ping(Cow::Owned(payload.into_owned())),
        Item::Pong(payload) => Item::Pong(Cow::Owned(payload.into_owned())),
        Item::Close { code, reason } => Item::Close { code, reason: Cow::Owned(reason.into_owned()) },
    }
}

/// Feeds one read to the reader, and returns its items and any fault.
fn read(reader: &mut Reader, bytes: &[u8], limits: &Limits) -> (Vec<Item<'static>>, Option<Fault>) {
    let mut bytes = bytes.to_vec();
    let mut input = Input::new(&mut bytes);
    let mut items = Vec::new();
    loop {
        match reader.next(&mut input, limits, None) {
            Ok(Some(item)) => items.push(owned(item)),
            Ok(None) => {
                assert!(input.is_empty());
                return (items, None);
            }
            Err(fault) => {
                assert_eq!(reader.next(&mut input, limits, None), Ok(None));
                assert!(input.is_empty());
                return (items, Some(fault));
            }
        }
    }
}

/// Feeds a stream in reads of the given sizes, and then the rest at once. Returns all items and any fault.
fn read_cut(bytes: &[u8], cuts: &[usize], limits: &Limits) -> (Vec<Item<'static>>, Option<Fault>) {
    let (mut reader, mut items, mut fault) = (Reader::new(), Vec::new(), None);
    let mut rest = bytes;
    for cut in cuts.iter().copied().chain([usize::MAX]) {
        let (now, later) = rest.split_at(cut.min(rest.len()));
        let (more, failed) = read(&mut reader, now, limits);
        assert!(fault.is_none() || (more.is_empty() && failed.is_none()), "an item follows a fault");
        items.extend(more);
        fault = fault.or(failed);
        rest = later;
    }
    (items, fault)
}

fn fault_of(frames: &[Vec<u8>]) -> CloseCode {
    let stream = frames.concat();
    let whole = read_cut(&stream, &[], &LIMITS);
    assert_eq!(read_cut(&stream, &vec![1; stream.len()], &LIMITS), whole);
    whole.1.expect("a fault").code
}

fn text(payload: &str) -> Item<'static> {
    Item::Message { kind: Kind::Text, payload: Cow::Owned(payload.as_bytes().to_vec()) }
}

#[test]
fn a_whole_frame_is_borrowed_from_the_input_and_leaves_nothing_behind() {
    let mut bytes = frame(0x81, "Grüße".as_bytes());
    let mut reader = Reader::new();
    let mut input = Input::new(&mut bytes);
    let item = reader.next(&mut input, &LIMITS, None).unwrap().unwrap();
    assert!(matches!(item, Item::Message { kind: Kind::Text, payload: Cow::Borrowed(b"Gr\xc3\xbc\xc3\x9fe") }));
    assert!(matches!(reader.state, State::Idle));
}

#[test]
fn an_idle_reader_is_two_words_and_holds_nothing_once_a_message_is_whole() {
    assert!(size_of::<Reader>() <= 16);
    let stream = [frame(0x01, b"one"), frame(0x89, b"?"), frame(0x80, b" two")].concat();
    let mut reader = Reader::new();
    for byte in &stream {
        read(&mut reader, &[*byte], &LIMITS);
    }
    assert!(matches!(reader.state, State::Idle));
    assert_eq!(read_cut(&stream, &[1, 4, 7], &LIMITS).0, [Item::Ping(Cow::Borrowed(b"?")), text("one two")]);
}

#[test]
fn a_declared_length_reserves_no_memory() {
    let limits = Limits { message_bytes_max: u64::MAX };
    let mut reader = Reader::new();
    let head = [0x82, 0xff, 0x7f, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0, 0, 0, 0];
    assert_eq!(read(&mut reader, &head, &limits), (vec![], None));
    for _ in 0..100 {
        read(&mut reader, &[7; 1000], &limits);
    }
    let State::Within(partial) = &reader.state else { panic!("the frame is incomplete") };
    let payload = &partial.message.as_ref().unwrap().payload;
    assert_eq!(payload.len(), 100_000);
    assert!(payload.capacity() <= 200_000, "{}", payload.capacity());
}

#[test]
fn a_message_allocates_no_more_than_its_length() {
    let stream = frame(0x82, &[1; 100_000]);
    let mut reader = Reader::new();
    read(&mut reader, &stream[..70_000], &LIMITS);
    read(&mut reader, &stream[70_000..99_000], &LIMITS);
    let State::Within(partial) = &reader.state else { panic!("the frame is incomplete") };
    assert_eq!(partial.message.as_ref().unwrap().payload.capacity(), 100_000);
}

#[test]
fn only_a_long_frame_that_has_begun_is_missing_bytes() {
    let (stream, mut reader) = (frame(0x82, &[1; 100]), Reader::new());
    for (part, missing) in [(0..0, 0), (0..5, 0), (5..6, 100), (6..36, 70), (36..106, 0)] {
        read(&mut reader, &stream[part], &LIMITS);
        assert_eq!((reader.missing_beyond(99), reader.missing_beyond(100)), (missing, 0));
    }
}

#[test]
fn a_message_beyond_the_limit_is_refused_at_its_header() {
    let limits = Limits { message_bytes_max: 10 };
    let fits = [frame(0x82, &[0; 10]), frame(0x02, &[0; 4]), frame(0x00, &[0; 6]), frame(0x80, &[])].concat();
    assert_eq!(read_cut(&fits, &[], &limits).1, None);
    let header_only = &frame(0x82, &[0; 11])[..6];
    assert_eq!(read_cut(header_only, &[], &limits).1, Some(Fault::TOO_BIG));
    assert_eq!(read_cut(&frame(0x82, &[0; 11]), &[], &limits).1, Some(Fault::TOO_BIG));
    let fragments = [frame(0x02, &[0; 6]), frame(0x80, &[0; 5])].concat();
    assert_eq!(read_cut(&fragments[..18], &[], &limits).1, Some(Fault::TOO_BIG));
    let control_is_not_counted = [frame(0x02, &[0; 10]), frame(0x89, &[0; 125]), frame(0x80, &[])].concat();
    assert_eq!(read_cut(&control_is_not_counted, &[3, 50], &limits).1, None);
}

#[test]
fn text_fails_at_the_first_byte_that_cannot_be_utf8() {
    // In each sample, the last byte is the first that makes the text invalid.
    for bad in [&b"\xce\xba\xe1\xbd\xb9\xcf\x83\xce\xbc\xce\xb5\xf4\x90"[..], b"a\xed\xa0", b"\xc0", b"\xe2\x82\x20"] {
        let mut payload = bad.to_vec();
        payload.extend(b"\x80\x80edited and more");
        let stream = frame(0x81, &payload);
        let upto = 6 + bad.len();
        assert_eq!(read_cut(&stream[..upto - 1], &[], &LIMITS), (vec![], None), "{bad:x?}");
        assert_eq!(read_cut(&stream[..upto], &[], &LIMITS).1, Some(Fault::NOT_UTF8), "{bad:x?}");
        assert_eq!(read_cut(&stream[..upto], &vec![1; upto], &LIMITS).1, Some(Fault::NOT_UTF8), "{bad:x?}");
    }
}

#[test]
fn a_character_may_straddle_fragments_but_not_the_end() {
    let euro = "€".as_bytes();
    let stream = [frame(0x01, &euro[..1]), frame(0x00, &euro[1..2]), frame(0x80, &euro[2..])].concat();
    assert_eq!(read_cut(&stream, &[], &LIMITS), (vec![text("€")], None));
    assert_eq!(fault_of(&[frame(0x01, &euro[..1]), frame(0x80, &euro[1..2])]), CloseCode::INVALID_DATA);
    assert_eq!(fault_of(&[frame(0x81, &euro[..2])]), CloseCode::INVALID_DATA);
    assert_eq!(fault_of(&[frame(0x01, &euro[..2]), frame(0x80, b"")]), CloseCode::INVALID_DATA);
}

#[test]
fn binary_messages_and_pings_accept_any_bytes() {
    let stream = [frame(0x82, b"\xff\xfe"), frame(0x89, b"\xc0"), frame(0x8a, b"\xc1")].concat();
    let items = [
        Item::Message { kind: Kind::Binary, payload: Cow::Borrowed(b"\xff\xfe") },
        Item::Ping(Cow::Borrowed(b"\xc0")),
        Item::Pong(Cow::Borrowed(b"\xc1")),
    ];
    assert_eq!(read_cut(&stream, &[], &LIMITS), (items.to_vec(), None));
}

#[test]
fn fragments_out_of_order_are_a_protocol_error() {
    assert_eq!(fault_of(&[frame(0x80, b"x")]), CloseCode::PROTOCOL);
    assert_eq!(fault_of(&[frame(0x00, b"x")]), CloseCode::PROTOCOL);
    assert_eq!(fault_of(&[frame(0x01, b"x"), frame(0x81, b"y")]), CloseCode::PROTOCOL);
    assert_eq!(fault_of(&[frame(0x01, b"x"), frame(0x02, b"y")]), CloseCode::PROTOCOL);
    assert_eq!(fault_of(&[frame(0x01, b"x"), frame(0x80, b"y"), frame(0x80, b"z")]), CloseCode::PROTOCOL);
}

#[test]
fn a_close_frame_reports_its_code_and_ends_reading() {
    let close = |code, reason| Item::Close { code, reason: Cow::Borrowed(reason) };
    let rest = frame(0x81, b"unread");
    let stream = |payload: &[u8]| [frame(0x88, payload), rest.clone(), vec![0xff; 9]].concat();
    assert_eq!(read_cut(&stream(b""), &[7], &LIMITS), (vec![close(None, "")], None));
    let bye = (vec![close(Some(CloseCode::NORMAL), "bye")], None);
    assert_eq!(read_cut(&stream(b"\x03\xe8bye"), &[], &LIMITS), bye);
    assert_eq!(read_cut(&stream(b"\x03\xe8bye"), &[1; 30], &LIMITS), bye);
    assert_eq!(fault_of(&[frame(0x88, b"\x03")]), CloseCode::PROTOCOL);
    assert_eq!(fault_of(&[frame(0x88, b"\x03\xed")]), CloseCode::PROTOCOL);
    assert_eq!(fault_of(&[frame(0x88, b"\x03\xe8\xce\xba\xf4\x90")]), CloseCode::INVALID_DATA);
}

/// An in-memory socket with the bytes that tungstenite has written and those that it will read.
#[derive(Default)]
struct Wire {
    written: Vec<u8>,
    to_read: io::Cursor<Vec<u8>>,
}

impl Read for Wire {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.to_read.read(buffer)
    }
}

impl Write for Wire {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.written.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[derive(Clone, Debug)]
enum SentMessage {
    Text(Vec<String>),
    Binary(Vec<Vec<u8>>),
    Ping(Vec<u8>),
    Pong(Vec<u8>),
}

fn sent() -> impl Strategy<Value = SentMessage> {
    let bytes = |most| prop::collection::vec(any::<u8>(), 0..most);
    prop_oneof![
        prop::collection::vec(".{0,40}", 1..4).prop_map(SentMessage::Text),
        prop::collection::vec(bytes(400), 1..4).prop_map(SentMessage::Binary),
        bytes(70_000).prop_map(|payload| SentMessage::Binary(vec![payload])),
        bytes(125).prop_map(SentMessage::Ping),
        bytes(125).prop_map(SentMessage::Pong),
    ]
}

/// Encodes the events with tungstenite's client, and returns the bytes and the expected items. A message with several parts is
/// sent as fragments with pings between them.
fn by_tungstenite(all: &[SentMessage]) -> (Vec<u8>, Vec<Item<'static>>) {
    let mut client = WebSocket::from_raw_socket(Wire::default(), Role::Client, None);
    let mut items = Vec::new();
    type Client = WebSocket<Wire>;
    let fragments = |client: &mut Client, parts: Vec<Vec<u8>>, kind: Kind, items: &mut Vec<Item<'static>>| {
        let code = if kind == Kind::Text { Data::Text } else { Data::Binary };
        let last = parts.len() - 1;
        for (i, part) in parts.iter().enumerate() {
            let code = if i == 0 { code } else { Data::Continue };
            let their = TheirFrame::message(part.clone(), TheirCode::Data(code), i == last);
            client.send(Theirs::Frame(their)).unwrap();
            if i < last {
                client.send(Theirs::Ping(part[..part.len().min(125)].to_vec().into())).unwrap();
                items.push(Item::Ping(Cow::Owned(part[..part.len().min(125)].to_vec())));
            }
        }
        items.push(Item::Message { kind, payload: Cow::Owned(parts.concat()) });
    };
    for one in all {
        match one.clone() {
            SentMessage::Text(parts) => {
                let parts = parts.into_iter().map(String::into_bytes).collect();
                fragments(&mut client, parts, Kind::Text, &mut items);
            }
            SentMessage::Binary(parts) => fragments(&mut client, parts, Kind::Binary, &mut items),
            SentMessage::Ping(payload) => {
                client.send(Theirs::Ping(payload.clone().into())).unwrap();
                items.push(Item::Ping(Cow::Owned(payload)));
            }
            SentMessage::Pong(payload) => {
                client.send(Theirs::Pong(payload.clone().into())).unwrap();
                items.push(Item::Pong(Cow::Owned(payload)));
            }
        }
    }
    let goodbye = CloseFrame { code: TheirClose::Library(4404), reason: Utf8Bytes::from_static("tschüß") };
    client.close(Some(goodbye)).unwrap();
    items.push(Item::Close { code: Some(CloseCode::CHANNEL_DELETED), reason: Cow::Borrowed("tschüß") });
    (client.get_ref().written.clone(), items)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    #[ignore = "long: scripts/test-long"]
    fn messages_from_tungstenite_are_decoded_at_any_split(
        all in prop::collection::vec(sent(), 0..6),
        cuts in prop::collection::vec(prop_oneof![1usize..20, 1usize..2000, 1usize..100_000], 0..60),
    ) {
        let (stream, items) = by_tungstenite(&all);
        prop_assert_eq!(read_cut(&stream, &cuts, &LIMITS), (items, None));
    }

    #[test]
    fn tungstenite_decodes_our_messages(
        payloads in prop::collection::vec((any::<bool>(), ".{0,200}", 1usize..600), 0..8), pinged: [u8; 7],
    ) {
        let mut out = BytesMut::new();
        let mut expected = Vec::new();
        for (is_text, payload, times) in payloads {
            let payload = payload.repeat(times);
            let kind = if is_text { Kind::Text } else { Kind::Binary };
            frame::encode(&mut out, kind.opcode(), payload.as_bytes());
            expected.push(match kind {
                Kind::Text => Theirs::Text(payload.into()),
                Kind::Binary => Theirs::Binary(payload.into_bytes().into()),
            });
        }
        frame::encode(&mut out, OpCode::Ping, &pinged);
        expected.push(Theirs::Ping(pinged.to_vec().into()));
        frame::encode_close(&mut out, CloseCode::RESTART, "again");
        let goodbye = CloseFrame { code: TheirClose::Restart, reason: Utf8Bytes::from_static("again") };
        expected.push(Theirs::Close(Some(goodbye)));
        let wire = Wire { to_read: io::Cursor::new(out.to_vec()), ..Wire::default() };
        let config = WebSocketConfig::default().max_frame_size(None).max_message_size(None);
        let mut client = WebSocket::from_raw_socket(wire, Role::Client, Some(config));
        let read: Vec<Theirs> = (0..expected.len()).map(|_| client.read().unwrap()).collect();
        prop_assert_eq!(read, expected);
    }

    #[test]
    fn hostile_input_gives_the_same_result_at_any_split(
        frames in prop::collection::vec(
            (prop_oneof![Just(0x00u8), Just(0x01), Just(0x02), Just(0x80), Just(0x81), Just(0x82), Just(0x88), Just(0x89), any::<u8>()],
             prop_oneof![prop::collection::vec(any::<u8>(), 0..10), ".{0,100}".prop_map(String::into_bytes)]), 0..12),
        garbage: Vec<u8>,
        cuts in prop::collection::vec(1usize..30, 0..100),
    ) {
        let mut stream: Vec<u8> = frames.iter().flat_map(|(first, payload)| frame(*first, payload)).collect();
        stream.extend(garbage);
        let limits = Limits { message_bytes_max: 150 };
        prop_assert_eq!(read_cut(&stream, &cuts, &limits), read_cut(&stream, &[], &limits));
    }

    #[test]
    fn arbitrary_input_never_panics(stream: Vec<u8>, cuts in prop::collection::vec(1usize..9, 0..20)) {
        let (_, fault) = read_cut(&stream, &cuts, &LIMITS);
        prop_assert!(fault.is_none_or(|fault| fault.reason.len() <= frame::REASON_BYTES_MAX));
    }
}
