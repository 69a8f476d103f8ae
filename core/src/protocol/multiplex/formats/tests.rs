//! The bytes of each format. Expected values follow the manual, RFC 6455 and `relay.proto`.

use std::io::Cursor;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use proptest::prelude::*;
use serde_json::value::RawValue;
use serde_json::{Value, json};
use tungstenite::protocol::{Role, WebSocket};

use super::{Format, grpc, ndjson, socketcluster, sse, tcp, websocket};
use crate::api::grpc::Method;
use crate::api::problem::Problem;
use crate::base::cursor::Since;
use crate::base::error_code::ErrorCode;
use crate::codec::frame::{CloseCode, Fault};
use crate::codec::grpc::Variant;
use crate::codec::message::Kind;
use crate::protocol::multiplex::event::{Event, Failure};
use crate::protocol::multiplex::fixtures::{NOW, cursor, message, named};
use crate::protocol::multiplex::operation::{ChannelAction, Operation, Options, Parsed};
use crate::protocol::multiplex::query::Listed;
use crate::protocol::multiplex::raw_input::RawInput;
use crate::protocol::multiplex::session::Frame;
use crate::settings::Config;

const EXPIRING: Event = Event::Expiring { expires: 7 };
const MESSAGE: &str =
    r#"{"channel":"room:42","cursor":"q8Zt1LmC-184","time":1798190000123,"type":"text","data":"hi","user":"bob"}"#;

fn subscribe(variant: Variant) -> &'static Format {
    grpc::select(Method::Subscribe, variant)
}

fn join() -> &'static Format {
    grpc::select(Method::Join, Variant::Native)
}

/// Decodes exactly one text frame with tungstenite.
fn text_of_frame(bytes: &[u8]) -> String {
    let mut socket = WebSocket::from_raw_socket(Cursor::new(bytes.to_vec()), Role::Client, None);
    let tungstenite::Message::Text(text) = socket.read().unwrap() else { panic!("not a text frame") };
    assert!(socket.read().is_err());
    text.as_str().to_owned()
}

fn packet(bytes: &[u8]) -> Value {
    serde_json::from_str(&text_of_frame(bytes)).unwrap()
}

/// A length-delimited field of Protocol Buffers.
fn field(number: u8, content: impl AsRef<[u8]>) -> Vec<u8> {
    assert!(content.as_ref().len() < 128);
    [&[(number << 3) | 2, content.as_ref().len() as u8], content.as_ref()].concat()
}

fn grpc_frame(message: &[u8]) -> Vec<u8> {
    [&[0][..], &(message.len() as u32).to_be_bytes(), message].concat()
}

fn one_message(format: &Format) -> Vec<u8> {
    format.encode_messages("room:42", [message(184)].into_iter())[0].bytes.to_vec()
}

fn raw_input(format: &Format) -> Option<Box<RawInput>> {
    let options = Options { since: Since::Now, echo: true, pull: true, omits_namespace: false };
    let listed = Listed { text: "room:42".to_owned(), cursor: None, subscription: Ok((named("room:42"), options)) };
    format.behavior.raw_input(&[listed])
}

fn first_operation(format: &Format, mut bytes: &[u8]) -> Result<Option<Parsed>, Fault> {
    raw_input(format).unwrap().next(&mut bytes, &Config { message_bytes_max: 100, ..Config::default() }, NOW)
}

/// Passes the input in two reads, and returns the messages that it publishes to `room:42`.
fn published(format: &Format, bytes: &[u8], split: usize) -> Vec<Vec<u8>> {
    let (mut raw, mut used, mut payloads) = (raw_input(format).unwrap(), 0, Vec::new());
    for end in [split, bytes.len()] {
        let mut input = &bytes[used..end];
        while let Some(parsed) = raw.next(&mut input, &Config::default(), NOW).unwrap() {
            let Ok(Operation::Channel(operation)) = parsed else { panic!("{parsed:?}") };
            let ChannelAction::Publish(message) = operation.action else { panic!("{operation:?}") };
            assert_eq!(operation.channel, named("room:42"));
            payloads.push(message.payload.to_vec());
        }
        used = end - input.len();
    }
    assert!(raw.end().is_ok() && raw.has_ended());
    payloads
}

#[test]
fn each_format_frames_an_event() {
    let object = r#"{"event":"expiring","expires":7}"#;
    assert_eq!(text_of_frame(&websocket::FORMAT.encode_event(&EXPIRING)), object);
    assert_eq!(ndjson::FORMAT.encode_event(&EXPIRING), format!("{object}\n"));
    assert_eq!(tcp::FORMAT.encode_event(&EXPIRING), format!("{object}\n"));
    assert_eq!(sse::FORMAT.encode_event(&EXPIRING), "event: wrs.expiring\ndata: {\"expires\":7}\n\n");
    let notice = grpc_frame(&field(2, [field(1, "expiring"), field(2, object)].concat()));
    for format in [subscribe(Variant::Native), subscribe(Variant::Web), join()] {
        assert_eq!(format.encode_event(&EXPIRING), notice);
    }
    assert_eq!(subscribe(Variant::WebText).encode_event(&EXPIRING), STANDARD.encode(notice));
}

#[test]
fn each_format_frames_a_message() {
    assert_eq!(one_message(&ndjson::FORMAT), format!("{MESSAGE}\n").as_bytes());
    assert_eq!(one_message(&tcp::FORMAT), format!("{MESSAGE}\n").as_bytes());
    assert_eq!(one_message(&sse::FORMAT), format!("data: {MESSAGE}\n\n").as_bytes());
    let publish = json!({"event": "#publish", "data": {"channel": "room:42", "data": "hi"}});
    assert_eq!(packet(&one_message(&socketcluster::FORMAT)), publish);
    let mut time = vec![7 << 3];
    prost::encoding::encode_varint(1_798_190_000_123, &mut time);
    let fields = [field(1, "room:42"), field(2, "hi"), field(6, "q8Zt1LmC-184"), time, field(8, "bob")];
    assert_eq!(one_message(join()), grpc_frame(&field(1, fields.concat())));
}

#[test]
fn only_an_event_stream_splits_a_batch() {
    let encode = |format: &Format| format.encode_messages("room:42", [message(184), message(185)].into_iter());
    let second = MESSAGE.replace("-184", "-185");
    let pieces =
        |format| encode(format).into_iter().map(|piece| (piece.bytes, piece.cursor.unwrap())).collect::<Vec<_>>();
    assert_eq!(pieces(&ndjson::FORMAT), [(format!("{MESSAGE}\n{second}\n").into(), cursor(185))]);
    assert_eq!(
        pieces(&sse::FORMAT),
        [(format!("data: {MESSAGE}\n\n").into(), cursor(184)), (format!("data: {second}\n\n").into(), cursor(185))]
    );
}

/// The page cache tells formats apart by their form, and the batch cache by their address.
#[test]
fn formats_that_share_a_cache_key_encode_alike() {
    let mut all = vec![&websocket::FORMAT, &sse::FORMAT, &ndjson::FORMAT, &tcp::FORMAT, &socketcluster::FORMAT, join()];
    all.extend([Variant::Native, Variant::Web, Variant::WebText].map(subscribe));
    for (index, a) in all.iter().enumerate() {
        for b in &all[..index] {
            assert_ne!(a, b);
            if a.behavior.encoding(false) == b.behavior.encoding(false) {
                assert_eq!((one_message(a), a.encode_event(&EXPIRING)), (one_message(b), b.encode_event(&EXPIRING)));
            }
        }
    }
}

#[test]
fn socketcluster_has_packets_only_for_responses_and_kick_outs() {
    let encode = |event: Event| socketcluster::FORMAT.encode_event(&event);
    let id: &RawValue = serde_json::from_str("3").unwrap();
    let problem = Problem::forbidden("No.").coded(ErrorCode::MayNotSend);
    let error = |id| Event::Error { id, channel: None, failure: Failure::new(&problem) };
    assert_eq!(
        packet(&encode(Event::Receipt { id, cursor: None, clients: 1, task: None, size_max: None })),
        json!({"rid": 3})
    );
    assert_eq!(
        packet(&encode(error(Some(id)))),
        json!({"rid": 3, "error": {"name": "may-not-send", "message": "No."}})
    );
    assert_eq!(packet(&encode(Event::Reply { id, payload: br#"{"data":[1]}"# })), json!({"rid": 3, "data": [1]}));
    let kick_out = packet(&encode(Event::Unsubscribed { channel: "42", code: 4401 }));
    assert_eq!((&kick_out["event"], &kick_out["data"]["channel"]), (&json!("#kickOut"), &json!("42")));
    for event in [EXPIRING, error(None), Event::Gap { channel: "42", cursor: None, lost: None, translated: None }] {
        assert!(encode(event).is_empty());
    }
}

#[test]
fn a_websocket_takes_operations_only_in_text_frames() {
    let parse = |kind| websocket::FORMAT.behavior.parse_frame(kind, br#"{"op":"ping"}"#, &Config::default(), NOW);
    assert!(matches!(parse(Kind::Text), Frame::Operation(Ok(Operation::Ping(None)))));
    assert!(
        matches!(parse(Kind::Binary), Frame::Operation(Err(rejected)) if rejected.problem.code == Some(ErrorCode::Malformed))
    );
}

#[test]
fn a_join_publishes_only_to_its_channel_and_as_its_user() {
    let status = |fields: &[Vec<u8>]| {
        let parsed = first_operation(join(), &grpc_frame(&fields.concat())).unwrap().unwrap();
        parsed.err().map(|invalid| invalid.problem.status.as_u16())
    };
    assert_eq!(status(&[field(1, "room:42"), field(2, "hi")]), None);
    assert_eq!(status(&[field(1, "room:43"), field(2, "hi")]), Some(400));
    assert_eq!(status(&[field(2, "hi"), field(8, "bob")]), Some(403));
    assert_eq!(status(&[field(4, "typing")]), Some(400));
    assert!(raw_input(subscribe(Variant::Native)).is_none());
}

#[test]
fn a_tcp_line_has_the_size_limit_of_a_frame_and_is_not_http() {
    let code = |bytes: &[u8]| first_operation(&tcp::FORMAT, bytes).err().map(|fault| fault.code);
    let limit = 2 * 100 + (16 << 10);
    assert_eq!(code(&vec![b' '; limit]), None);
    assert_eq!(code(&vec![b' '; limit + 1]), Some(CloseCode(1009)));
    assert_eq!(code(b"GET / HTTP/1.1\r\n"), Some(CloseCode(1002)));
}

#[test]
fn raw_input_must_not_end_inside_an_operation() {
    for (format, mut input) in [(&tcp::FORMAT, &br#"{"op":"ping"}"#[..]), (join(), &[0, 0, 0, 0, 4, 0x12][..])] {
        let mut raw = raw_input(format).unwrap();
        assert!(raw.next(&mut input, &Config::default(), NOW).unwrap().is_none());
        assert!(raw.end().is_err() && !raw.has_ended());
    }
}

proptest! {
    #[test]
    fn raw_input_may_be_split_anywhere(texts in prop::collection::vec("[a-zé\n\"]{0,20}", 1..5), at in any::<prop::sample::Index>()) {
        let lines = texts.iter().map(|text| format!("{}\r\n", json!({"op": "publish", "channel": "room:42", "data": text})));
        let frames = texts.iter().flat_map(|text| grpc_frame(&field(2, text)));
        let expected: Vec<&[u8]> = texts.iter().map(String::as_bytes).collect();
        for (format, bytes) in [(&tcp::FORMAT, lines.collect::<String>().into_bytes()), (join(), frames.collect())] {
            prop_assert_eq!(&published(format, &bytes, at.index(bytes.len())), &expected);
        }
    }

    /// The lengths cross both boundaries of the frame header, at 126 and 65,536 bytes.
    #[test]
    fn a_websocket_event_of_any_length_is_one_frame(length in prop_oneof![60..110usize, 65_470..65_520usize]) {
        let user = "a".repeat(length);
        let frame = websocket::FORMAT.encode_event(&Event::Leave { channel: "a:b", user: &user });
        prop_assert_eq!(packet(&frame), json!({"event": "leave", "channel": "a:b", "user": user}));
    }
}
