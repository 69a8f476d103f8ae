//! A sample of every kind of frame, in each format that a shipped client reads.
//!
//! `frames.json` has the result, and `tests/interop/test_frames.py` sends each sample to each client. A new variant of [`Note`], [`Event`] or
//! [`PublishError`] does not compile until it has a sample here. `WRS_REWRITE=1` regenerates the file.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use serde_json::value::RawValue;
use serde_json::{Map, Value, json};
use wrs_storage::protocol::Refusal;

use super::{Format, ndjson, sse, websocket};
use crate::api::problem::Problem;
use crate::base::cursor::{Gap, Resume, Since};
use crate::base::error_code::ErrorCode;
use crate::broker::bus::delivery::encode_refusal;
use crate::codec::encoding::{Encoder, Encoding, EventFormat, HistoryPosition};
use crate::codec::events::{Note, NoteFields, TAGGED_BEAT};
use crate::codec::frame::{self, OpCode, text_frame};
use crate::codec::meta::MetaRef;
use crate::codec::object::{self, Label};
use crate::codec::source::Source;
use crate::model::name::{ChannelName, ChannelRef};
use crate::model::pattern::envelope::Malformed;
use crate::model::presence::Member;
use crate::model::presence_state::MemberId;
use crate::model::refusal::{PublishError, SizeLimit};
use crate::model::storage::StorageError;
use crate::model::task_options::Confirmed;
use crate::protocol::multiplex::event::{ChannelResult, Event, Failure, Hello, Start, User};
use crate::protocol::multiplex::fixtures::{cursor, id};

const CHANNEL: &str = "room:42";
const WILDCARD: &str = "room:*";
const TIME: u64 = 1_798_190_000_123;
const HEARTBEAT: Option<Duration> = Some(Duration::from_secs(30));

/// Lists the variants of an enum, each with a value that is named after it. The compiler checks that none is missing.
macro_rules! samples {
    ($enum:ident: $($variant:ident $(($($value:tt)*))? $({ $($field:tt)* })?,)*) => {{
        let name = |sample: &$enum| match sample {
            $($enum::$variant { .. } => stringify!($variant),)*
        };
        Vec::from([$($enum::$variant $(($($value)*))? $({ $($field)* })?),*].map(|sample| (name(&sample), sample)))
    }};
}

/// The name and the bytes of each sample.
type Samples = Vec<(String, Bytes)>;

fn notes(encoding: Encoding) -> Samples {
    let notes = samples!(Note:
        Open(Some(cursor(1)), Resume::Gap(Some(1))),
        Gap(Some(cursor(2)), Some(1)),
        Beat,
        Close(1001),
    );
    let fields = NoteFields { evicted: 1, translated: Some(cursor(1)), ..NoteFields::default() };
    let encode = |(name, note): (&str, Note)| {
        let with_fields =
            encoding.note_with(note, None, fields).filter(|_| matches!(note, Note::Open(..) | Note::Gap(..)));
        [(name.to_owned(), encoding.note(note, None)), (format!("{name} with fields"), with_fields)]
    };
    notes.into_iter().flat_map(encode).filter_map(|(name, bytes)| Some((name, bytes?))).collect()
}

fn refusals(encoding: Encoding) -> Samples {
    let refusals = samples!(PublishError:
        Malformed(Malformed::NoType),
        NoRecipient,
        OriginGone,
        MayNotSend,
        Closed,
        Feed,
        Storage(StorageError::Refused(Refusal::OutcomeUnknown)),
        TooLargeForBridge(SizeLimit::new(10)),
        TooLargeForNamespace(SizeLimit::new(10)),
        TooLargeForQueue(SizeLimit::new(10)),
        RateLimited,
        ChannelRemoved,
        MemoryExhausted,
    );
    let encode = |(name, refusal)| {
        let (encoding, mut bytes) = encode_refusal(refusal, encoding);
        Encoder::new().write(None, &mut bytes, encoding, HistoryPosition::Unstored);
        (format!("Refusal {name}"), bytes)
    };
    refusals.into_iter().map(encode).collect()
}

/// The batches of one message.
fn messages() -> Samples {
    let [mut binary, mut named, mut record] = std::array::from_fn(|_| BytesMut::new());
    frame::encode(&mut binary, OpCode::Binary, b"sample");
    MetaRef { user: Some("bob"), name: Some("greeting") }.encode(&mut named, OpCode::Text, b"sample");
    let source = Source { channel: "room:1", cursor: Some(cursor(7)), time: TIME };
    source.encode(&mut record, [b"", b""], OpCode::Text, b"sample");
    let all = [
        ("text", text_frame(b"sample")),
        ("binary", binary.into()),
        ("named", named.into()),
        ("record", record.into()),
    ];
    all.map(|(name, batch)| (format!("Message {name}"), batch)).into()
}

/// A client that has survived a sample gets the opening again if it reconnects, and then `last`.
fn scenario(channel: &str, opening: &[Bytes], samples: Samples, last: &Bytes, is_socket: bool) -> Value {
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    let show = |bytes: &Bytes| match is_socket.then(|| frame::own(bytes).next().unwrap()) {
        Some((OpCode::Binary, payload)) => json!({"binary": text(payload)}),
        Some((_, payload)) => text(payload).into(),
        None => text(bytes).into(),
    };
    let samples: Map<_, _> = samples.iter().map(|(name, bytes)| (name.clone(), show(bytes))).collect();
    json!({"channel": channel, "opening": opening.iter().map(show).collect::<Value>(), "samples": samples, "last": show(last)})
}

fn single_channel(encoding: Encoding) -> Value {
    let encode = |mut batch: Bytes, before| {
        Encoder::new().write(
            None,
            &mut batch,
            encoding,
            HistoryPosition::Stored { before: cursor(before), time: TIME },
        );
        batch
    };
    let mut samples = notes(encoding);
    samples.extend(messages().into_iter().map(|(name, batch)| (name, encode(batch, 1))));
    if !encoding.is_stream() {
        samples.extend(refusals(encoding));
    }
    let fields = NoteFields { heartbeat: HEARTBEAT, ..NoteFields::default() };
    if encoding == Encoding::Numbered {
        let open = encoding.note_with(Note::Open(None, Resume::New), None, NoteFields { has_history: true, ..fields });
        samples.push(("Open for a publisher".to_owned(), open.unwrap()));
    }
    let opening = encoding.note_with(Note::Open(Some(cursor(1)), Resume::New), None, fields);
    scenario(CHANNEL, opening.as_slice(), samples, &encode(text_frame(b"last"), 8), !encoding.is_stream())
}

fn multiplexed(format: &'static Format, channel: &str) -> Value {
    let (is_socket, is_sse) = (*format == websocket::FORMAT, *format == sse::FORMAT);
    let raw = |json| serde_json::from_str::<&RawValue>(json).unwrap();
    let (unknown_id, encoding) = (raw("99"), format.behavior.encoding(false));
    let hello = || Hello {
        client: "8c1f".to_owned(),
        user: Some("ada"),
        expires: Some(4_000_000_000),
        keys: Some("strict"),
        heartbeat: Some(30_000),
    };
    let start = || Start::new(Since::Now, (channel == CHANNEL).then_some((cursor(1), Resume::New)));
    let results = || vec![ChannelResult { channel, start: Some(start()), failure: None }];
    let member = Member { user: "bob".to_owned(), info: Some(r#"{"name":"Bob"}"#.to_owned()) };
    let problem = Problem::too_many("Retry later.", 1).coded(ErrorCode::RateLimit);
    let at = || Some(cursor(2).to_string());
    let mut events = samples!(Event:
        Hello(hello()),
        OpenAll { hello: hello(), channels: results() },
        Open { id: None, channel, start: start() },
        Ok { id: unknown_id },
        Login { id: unknown_id, user: "ada" },
        Receipt { id: unknown_id, cursor: Some(cursor(2)), clients: 1, task: Some(Confirmed { group: Some("a"), at: Some(TIME), ..Confirmed::default() }), size_max: Some(10) },
        Reply { id: unknown_id, payload: b"{}" },
        Error { id: None, channel: Some(channel), failure: Failure::new(&problem) },
        Warning { message: "The field \"x\" is unknown and was ignored." },
        Expiring { expires: 4_000_000_000 },
        Gap { channel, cursor: at(), lost: Some(1), translated: at() },
        Synced { channel, truncated: true },
        Removed { channel: CHANNEL, pattern: WILDCARD },
        Unsubscribed { channel, code: 1013 },
        Presence { channel, users: vec![User::new(&member)], more: false },
        Join { channel, user: User::new(&member) },
        Leave { channel, user: "bob" },
        State { channel, user: "bob", member: MemberId(1), state: Some(raw(r#"{"typing":true}"#)) },
        Close { code: 1001, reason: "the node is shutting down" },
    );
    // An event stream has one event in place of the other two.
    events.retain(|(name, _)| if is_sse { !["Hello", "Open"].contains(name) } else { *name != "OpenAll" });
    let mut samples: Samples =
        events.iter().map(|(name, event)| ((*name).to_owned(), format.encode_event(event))).collect();
    if is_socket {
        let mut encoder = Encoder::new();
        encoder.add_label(id(1), || Label::new(channel));
        let gap = Gap { cursor: Some(cursor(2)), lost: None, translated: Some(cursor(1)) };
        samples.push(("Gap from the broker".to_owned(), encoder.gap(id(1), encoding, gap).unwrap()));
        samples.push(("Beat".to_owned(), text_frame(TAGGED_BEAT)));
    } else {
        samples.extend(notes(encoding).into_iter().filter(|(name, _)| ["Beat", "Close"].contains(&&**name)));
    }
    let encode = |batch: &[u8], before| {
        let (message, mut out) = (object::messages(batch, Some(cursor(before)), TIME).next().unwrap(), BytesMut::new());
        match ChannelRef::parse_wildcard(channel, 8).unwrap().wildcard() {
            Some(pattern) => {
                format.behavior.put_matched(&mut out, &ChannelName::parse(CHANNEL).unwrap(), pattern, &message)
            }
            None if is_socket => frame::encode_text_with(&mut out, |out| message.put_tagged(out, &Label::new(channel))),
            None => format.behavior.put_message(&mut out, &Label::new(channel), &message),
        }
        out.freeze()
    };
    samples.extend(messages().into_iter().map(|(name, batch)| (name, encode(&batch, 1))));
    let opening = match is_sse {
        true => vec![Event::OpenAll { hello: hello(), channels: results() }],
        false => vec![Event::Hello(hello()), Event::Open { id: None, channel, start: start() }],
    };
    let opening: Vec<_> = opening.iter().map(|event| format.encode_event(event)).collect();
    scenario(channel, &opening, samples, &encode(&text_frame(b"last"), 8), is_socket)
}

#[test]
fn the_samples_for_clients_are_what_the_server_writes() {
    let scenarios = json!({
        "socket": single_channel(Encoding::Frames),
        "cursor-socket": single_channel(Encoding::Numbered),
        "events": single_channel(Encoding::Events { format: EventFormat::Json, in_chunks: false }),
        "lines": single_channel(Encoding::Lines { in_chunks: false }),
        "multiplexed-socket": multiplexed(&websocket::FORMAT, CHANNEL),
        "multiplexed-events": multiplexed(&sse::FORMAT, CHANNEL),
        "wildcard-socket": multiplexed(&websocket::FORMAT, WILDCARD),
        "wildcard-events": multiplexed(&sse::FORMAT, WILDCARD),
        "wildcard-lines": multiplexed(&ndjson::FORMAT, WILDCARD),
    });
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/src/protocol/multiplex/formats/frames.json");
    if std::env::var_os("WRS_REWRITE").is_some() {
        std::fs::write(path, format!("{scenarios:#}\n")).unwrap();
    }
    let stored: Value = serde_json::from_str(&std::fs::read_to_string(path).unwrap()).unwrap();
    assert!(stored == scenarios, "frames.json is outdated. Run this test with WRS_REWRITE=1, and then test_frames.py.");
}
