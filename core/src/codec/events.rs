//! Encodes messages and control events as Server-Sent Events, as JSON lines, and as WebSocket frames prefixed with a cursor.
//!
//! Every payload is delivered unchanged and as exactly one message. A text cannot end its event early or inject a field, because
//! each of its lines becomes a `data` line. A text that an event stream would alter is sent as JSON.

use std::fmt::Write;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::{BufMut, BytesMut};

use super::frame::{self, OpCode};
use super::http::{decimal_len, put_decimal};
use super::json::put_string;
use crate::base::cursor::{Cursor, LOG_ID_CHARS, Resume};

/// A message to deliver, with its cursor and time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DeliveredMessage<'m> {
    /// The cursor from which to resume after this message, or `None` if the channel has no history.
    pub cursor: Option<Cursor>,
    /// When the message was published, in milliseconds since the Unix epoch.
    pub time: u64,
    /// Text or binary.
    pub opcode: OpCode,
    /// The message's data.
    pub payload: &'m [u8],
}

/// Appends a text message as a SockJS frame: an array with one string.
pub(crate) fn put_quoted(out: &mut BytesMut, text: &[u8]) {
    out.extend_from_slice(b"a[");
    put_string(out, &String::from_utf8_lossy(text));
    out.extend_from_slice(b"]\n");
}

/// The heartbeat on a WebSocket with many channels.
pub(crate) const TAGGED_BEAT: &[u8] = br#"{"event":"beat"}"#;

/// A control event that a subscriber receives in addition to messages.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Note {
    /// The first event: the cursor before the first message that follows, and whether the subscription resumed without a gap.
    Open(Option<Cursor>, Resume),
    /// Messages were lost. It has the cursor after which delivery continues, and the number of lost messages if that is known.
    Gap(Option<Cursor>, Option<u64>),
    /// A heartbeat on an idle connection.
    Beat,
    /// The last event, with the reason as a WebSocket close code.
    Close(u16),
}

/// The optional fields of a [`Note`].
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct NoteFields {
    /// How many of the requested messages are no longer stored. Zero is left out.
    pub(crate) evicted: u64,
    /// See [`Gap::translated`](crate::base::cursor::Gap::translated).
    pub(crate) translated: Option<Cursor>,
    /// Tells a send-only client, which gets no cursor, that the channel has a history. Its publishes can then be confirmed and retried.
    pub(crate) has_history: bool,
    /// The interval between heartbeats, from which a client knows how much silence means that its connection is dead.
    pub(crate) heartbeat: Option<Duration>,
}

impl Note {
    pub(super) fn name(self) -> &'static str {
        match self {
            Note::Open(..) => "open",
            Note::Gap(..) => "gap",
            Note::Beat => "beat",
            Note::Close(_) => "close",
        }
    }

    /// Appends the event's JSON fields, each preceded by a comma. Server-Sent Events omit the cursor, because it is their `id`.
    fn put_members(self, out: &mut BytesMut, with_cursor: bool, fields: NoteFields) {
        if let (Note::Open(cursor, _), true) = (self, with_cursor) {
            out.extend_from_slice(b",\"cursor\":");
            put_cursor(out, cursor);
        }
        match self {
            Note::Open(_, resume) => {
                put(out, format_args!(",\"resume\":\"{}\"", resume.as_str()));
                put_lost(out, resume.lost());
            }
            Note::Gap(_, lost) => put_lost(out, lost),
            Note::Beat => {}
            Note::Close(code) => put(out, format_args!(",\"code\":{code}")),
        }
        if fields.evicted > 0 {
            put(out, format_args!(",\"evicted\":{}", fields.evicted));
        }
        if let Some(cursor) = fields.translated {
            put(out, format_args!(",\"translated\":\"{cursor}\""));
        }
        if fields.has_history {
            out.extend_from_slice(b",\"history\":true");
        }
        if let Some(interval) = fields.heartbeat {
            put(out, format_args!(",\"heartbeat\":{}", interval.as_millis()));
        }
    }

    /// Appends this as a Server-Sent Event. `retry` sets how many milliseconds a browser waits before it reconnects.
    pub(super) fn put_event(self, out: &mut BytesMut, retry: Option<u64>, fields: NoteFields) {
        if let Some(retry) = retry {
            put(out, format_args!("retry: {retry}\n"));
        }
        put(out, format_args!("event: wrs.{}\n", self.name()));
        if let Note::Open(Some(cursor), _) | Note::Gap(Some(cursor), _) = self {
            put(out, format_args!("id: {cursor}\n"));
        }
        out.extend_from_slice(b"data: ");
        self.put_object(out, false, fields);
        out.extend_from_slice(b"\n\n");
    }

    /// Appends this as a JSON line, such as `{"event":"gap","lost":3}`.
    pub(super) fn put_line(self, out: &mut BytesMut, fields: NoteFields) {
        put(out, format_args!("{{\"event\":\"{}\"", self.name()));
        self.put_members(out, true, fields);
        out.extend_from_slice(b"}\n");
    }

    /// Appends the equivalent SockJS frame, if there is one.
    pub(crate) fn put_quoted(self, out: &mut BytesMut) {
        match self {
            Note::Beat => out.extend_from_slice(b"h\n"),
            // For a normal close, the caller has already sent the reason.
            Note::Open(..) | Note::Gap(..) | Note::Close(1000) => {}
            Note::Close(code) => put(out, format_args!("c[{code},\"\"]\n")),
        }
    }

    /// Appends this as a text frame for a WebSocket with cursor-prefixed messages, such as `!gap {"lost":3}`.
    pub(super) fn put_frame(self, out: &mut BytesMut, fields: NoteFields) {
        let mut text = BytesMut::with_capacity(96);
        put(&mut text, format_args!("!{} ", self.name()));
        self.put_object(&mut text, true, fields);
        frame::encode(out, OpCode::Text, &text);
    }

    fn put_object(self, out: &mut BytesMut, with_cursor: bool, fields: NoteFields) {
        let start = out.len();
        self.put_members(out, with_cursor, fields);
        // Replace the comma before the first field with the opening brace.
        match out.get_mut(start) {
            Some(comma) => *comma = b'{',
            None => out.put_u8(b'{'),
        }
        out.put_u8(b'}');
    }
}

impl DeliveredMessage<'_> {
    /// Returns whether an event stream would change the text.
    pub(super) fn needs_json(&self) -> bool {
        self.opcode != OpCode::Binary && self.payload.contains(&b'\r')
    }

    /// Appends the message as a Server-Sent Event. `as_json` forces the object of a `wrs.json` event, which `put_line` writes.
    #[inline]
    pub(super) fn put_event(&self, out: &mut BytesMut, as_json: bool, put_line: impl FnOnce(&mut BytesMut)) {
        let DeliveredMessage { payload, .. } = *self;
        let is_binary = self.opcode == OpCode::Binary;
        let as_json = as_json || self.needs_json();
        out.reserve(payload.len() + payload.len() / 8 + 64);
        match (as_json, is_binary) {
            (true, _) => out.extend_from_slice(b"event: wrs.json\n"),
            (false, true) => out.extend_from_slice(b"event: wrs.binary\n"),
            (false, false) => {}
        }
        if let Some(cursor) = self.cursor {
            out.extend_from_slice(b"id: ");
            put_bare_cursor(out, cursor);
            out.put_u8(b'\n');
        }
        match (as_json, is_binary) {
            (true, _) => {
                out.extend_from_slice(b"data: ");
                put_line(out);
            }
            (false, true) => {
                out.extend_from_slice(b"data: ");
                put_base64(out, payload);
                out.put_u8(b'\n');
            }
            (false, false) => {
                for line in payload.split(|byte| *byte == b'\n') {
                    out.extend_from_slice(b"data: ");
                    out.extend_from_slice(line);
                    out.put_u8(b'\n');
                }
            }
        }
        out.put_u8(b'\n');
    }

    /// Appends the message as a WebSocket frame whose payload is prefixed with the cursor and a newline.
    pub(crate) fn put_frame(&self, out: &mut BytesMut) {
        let mut head = Letters::default();
        if let Some(cursor) = self.cursor {
            let written = write!(head, "{cursor}");
            debug_assert!(written.is_ok());
        }
        let length = head.length + 1 + self.payload.len();
        out.reserve(frame::HEADER_BYTES_MAX + length);
        frame::encode_header(out, self.opcode, false, length);
        out.extend_from_slice(head.bytes.get(..head.length).unwrap_or_default());
        out.put_u8(b'\n');
        out.extend_from_slice(self.payload);
    }

    /// Appends the fields of that object, without the braces.
    pub(super) fn put_members(&self, out: &mut BytesMut) {
        out.reserve(self.payload.len() + self.payload.len() / 8 + 95);
        out.extend_from_slice(b"\"cursor\":");
        put_cursor(out, self.cursor);
        out.extend_from_slice(b",\"time\":");
        put_decimal(out, self.time);
        match std::str::from_utf8(self.payload) {
            Ok(text) if self.opcode != OpCode::Binary => {
                out.extend_from_slice(b",\"type\":\"text\",\"data\":");
                put_string(out, text);
            }
            _ => {
                out.extend_from_slice(b",\"type\":\"binary\",\"data\":\"");
                put_base64(out, self.payload);
                out.put_u8(b'"');
            }
        }
    }
}

/// Escapes U+0085, U+2028 and U+2029 in the JSON text from `start` to the end of the buffer. JSON allows them in strings, but Python's
/// `splitlines`, and thus the line iterators of its HTTP clients, end a line there.
pub(crate) fn escape_line_separators(out: &mut BytesMut, start: usize) {
    const ESCAPES: [(&str, &str); 3] = [("\u{85}", "\\u0085"), ("\u{2028}", "\\u2028"), ("\u{2029}", "\\u2029")];
    let find = |json: &[u8]| {
        memchr::memchr2_iter(0xC2, 0xE2, json).find_map(|at| {
            let rest = json.get(at..)?;
            ESCAPES.into_iter().find(|(raw, _)| rest.starts_with(raw.as_bytes())).map(|escape| (at, escape))
        })
    };
    let written = out.get(start..).unwrap_or_default();
    if find(written).is_none() {
        return;
    }
    let json = written.to_vec();
    out.truncate(start);
    let mut rest = json.as_slice();
    while let Some((at, (raw, escaped))) = find(rest) {
        out.extend_from_slice(rest.get(..at).unwrap_or_default());
        out.extend_from_slice(escaped.as_bytes());
        rest = rest.get(at + raw.len()..).unwrap_or_default();
    }
    out.extend_from_slice(rest);
}

/// A stack buffer for the text of a cursor.
#[derive(Default)]
struct Letters {
    bytes: [u8; 32],
    length: usize,
}

impl Write for Letters {
    fn write_str(&mut self, text: &str) -> std::fmt::Result {
        let room = self.bytes.get_mut(self.length..self.length + text.len()).ok_or(std::fmt::Error)?;
        room.copy_from_slice(text.as_bytes());
        self.length += text.len();
        Ok(())
    }
}

/// Appends formatted text. This cannot fail, because the buffer grows.
fn put(out: &mut BytesMut, text: std::fmt::Arguments<'_>) {
    let written = out.write_fmt(text);
    debug_assert!(written.is_ok());
}

/// Appends a cursor as a JSON string, or `null`.
pub(crate) fn put_cursor(out: &mut BytesMut, cursor: Option<Cursor>) {
    let Some(cursor) = cursor else { return out.extend_from_slice(b"null") };
    out.extend_from_slice(b"\"");
    put_bare_cursor(out, cursor);
    out.extend_from_slice(b"\"");
}

/// The size of what [`put_cursor`] appends.
pub(crate) fn cursor_len(cursor: Option<Cursor>) -> usize {
    cursor.map_or("null".len(), |cursor| r#""-""#.len() + LOG_ID_CHARS + decimal_len(cursor.offset))
}

/// The `Display` format of a cursor, without the cost of a formatter.
fn put_bare_cursor(out: &mut BytesMut, cursor: Cursor) {
    out.extend_from_slice(&cursor.log_id.letters());
    out.extend_from_slice(b"-");
    put_decimal(out, cursor.offset);
}

fn put_lost(out: &mut BytesMut, lost: Option<u64>) {
    match lost {
        Some(lost) => put(out, format_args!(",\"lost\":{lost}")),
        None => out.extend_from_slice(b",\"lost\":null"),
    }
}

fn put_base64(out: &mut BytesMut, bytes: &[u8]) {
    let start = out.len();
    out.resize(start + bytes.len().div_ceil(3) * 4, 0);
    let written = STANDARD.encode_slice(bytes, out.get_mut(start..).unwrap_or_default());
    debug_assert_eq!(written.ok(), Some(out.len() - start));
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::base::cursor::LogId;
    use crate::codec::meta::MetaRef;
    use crate::codec::object::Message;

    const NO_FIELDS: NoteFields = NoteFields { evicted: 0, translated: None, has_history: false, heartbeat: None };

    /// A message without a name or other metadata.
    fn plain(body: DeliveredMessage<'_>) -> Message<'_> {
        Message { body, meta: MetaRef::default(), source: &[] }
    }

    fn cursor(offset: u64) -> Option<Cursor> {
        Some(Cursor { log_id: LogId::of_bits(0), offset })
    }

    #[test]
    fn json_lines_contain_no_unicode_line_separator() {
        let payload = "a\u{2028}€\u{85}\u{2029}©\u{b}".as_bytes();
        let delivered = DeliveredMessage { cursor: None, time: 0, opcode: OpCode::Text, payload };
        let (mut line, mut event) = (BytesMut::from("\u{2028}"), BytesMut::new());
        plain(delivered).put_line(&mut line, None);
        plain(delivered).put_event(&mut event, true);
        let json = r#"{"cursor":null,"time":0,"type":"text","data":"a\u2028€\u0085\u2029©\u000b"}"#;
        assert_eq!(line, format!("\u{2028}{json}\n"), "earlier output is unchanged");
        assert_eq!(event, format!("event: wrs.json\ndata: {json}\n\n"));
    }

    fn delivered(opcode: OpCode, payload: &[u8]) -> DeliveredMessage<'_> {
        DeliveredMessage { cursor: cursor(7), time: 5, opcode, payload }
    }

    fn text(write: impl FnOnce(&mut BytesMut)) -> String {
        let mut out = BytesMut::new();
        write(&mut out);
        String::from_utf8(out.to_vec()).unwrap()
    }

    #[test]
    fn messages_become_events() {
        for (opcode, payload, wanted) in [
            (OpCode::Text, &b"hello"[..], "id: 00000000-7\ndata: hello\n\n"),
            (OpCode::Text, b"", "id: 00000000-7\ndata: \n\n"),
            (OpCode::Text, b"\n\nid: x\n", "id: 00000000-7\ndata: \ndata: \ndata: id: x\ndata: \n\n"),
            (OpCode::Binary, b"\x01\x02\x03", "event: wrs.binary\nid: 00000000-7\ndata: AQID\n\n"),
            (
                OpCode::Text,
                b"a\rb",
                "event: wrs.json\nid: 00000000-7\ndata: \
                 {\"cursor\":\"00000000-7\",\"time\":5,\"type\":\"text\",\"data\":\"a\\rb\"}\n\n",
            ),
        ] {
            assert_eq!(text(|out| plain(delivered(opcode, payload)).put_event(out, false)), wanted);
        }
        let passing = DeliveredMessage { cursor: None, ..delivered(OpCode::Text, b"x") };
        assert_eq!(text(|out| plain(passing).put_event(out, false)), "data: x\n\n");
        assert_eq!(
            text(|out| plain(passing).put_line(out, None)),
            "{\"cursor\":null,\"time\":5,\"type\":\"text\",\"data\":\"x\"}\n"
        );
    }

    #[test]
    fn notes_have_the_same_content_in_every_encoding() {
        let open = Note::Open(cursor(3), Resume::Gap(None));
        assert_eq!(
            text(|out| open.put_event(out, Some(3412), NO_FIELDS)),
            "retry: 3412\nevent: wrs.open\nid: 00000000-3\ndata: {\"resume\":\"gap\",\"lost\":null}\n\n"
        );
        assert_eq!(
            text(|out| open.put_line(out, NO_FIELDS)),
            "{\"event\":\"open\",\"cursor\":\"00000000-3\",\"resume\":\"gap\",\"lost\":null}\n"
        );
        assert_eq!(text(|out| Note::Beat.put_line(out, NO_FIELDS)), "{\"event\":\"beat\"}\n");
        assert_eq!(text(|out| Note::Beat.put_event(out, None, NO_FIELDS)), "event: wrs.beat\ndata: {}\n\n");
        assert_eq!(
            text(|out| Note::Close(1001).put_event(out, None, NO_FIELDS)),
            "event: wrs.close\ndata: {\"code\":1001}\n\n"
        );
        for (note, wanted) in [
            (Note::Gap(cursor(9), Some(4)), "!gap {\"lost\":4}"),
            (Note::Open(None, Resume::New), "!open {\"cursor\":null,\"resume\":\"new\",\"lost\":0}"),
        ] {
            let mut frame = BytesMut::new();
            note.put_frame(&mut frame, NO_FIELDS);
            assert_eq!(frame::own(&frame).collect::<Vec<_>>(), [(OpCode::Text, wanted.as_bytes())]);
        }
    }

    /// Parses an event stream as the HTML standard specifies. Returns the type, last event id and data of each event.
    fn read(stream: &[u8]) -> Vec<(String, String, Vec<u8>)> {
        let (mut events, mut kind, mut id, mut data) = (Vec::new(), String::new(), String::new(), None);
        let stream = String::from_utf8(stream.to_vec()).unwrap().replace("\r\n", "\n").replace('\r', "\n");
        for line in stream.split('\n') {
            match line.split_once(": ") {
                _ if line.is_empty() => {
                    if let Some(data) = data.take() {
                        events.push((std::mem::take(&mut kind), id.clone(), data));
                    }
                }
                Some(("event", value)) => kind = value.to_owned(),
                Some(("id", value)) => id = value.to_owned(),
                Some(("data", value)) => match &mut data {
                    None => data = Some(value.as_bytes().to_vec()),
                    Some(data) => {
                        data.push(b'\n');
                        data.extend_from_slice(value.as_bytes());
                    }
                },
                other => panic!("{other:?}"),
            }
        }
        events
    }

    proptest! {
        #[test]
        fn a_payload_arrives_unchanged_and_cannot_forge_an_event(
            texts in prop::collection::vec("([a\r\n\0: ]|data: |id: x|\u{feff}|é){0,8}", 1..4),
            as_json in any::<bool>(),
        ) {
            let mut out = BytesMut::new();
            for text in &texts {
                plain(delivered(OpCode::Text, text.as_bytes())).put_event(&mut out, as_json);
            }
            let events = read(&out);
            prop_assert_eq!(events.len(), texts.len());
            for ((kind, id, data), text) in events.iter().zip(&texts) {
                prop_assert_eq!(id, "00000000-7");
                let got = match &kind[..] {
                    "" => data.clone(),
                    _ => serde_json::from_slice::<serde_json::Value>(data).unwrap()["data"].as_str().unwrap().into(),
                };
                prop_assert_eq!(&got[..], text.as_bytes());
            }
        }

        #[test]
        fn a_numbered_frame_holds_cursor_and_payload(payload in prop::collection::vec(any::<u8>(), 0..200)) {
            let mut out = BytesMut::new();
            delivered(OpCode::Binary, &payload).put_frame(&mut out);
            let frames: Vec<_> = frame::own(&out).collect();
            prop_assert_eq!(frames, [(OpCode::Binary, &[b"00000000-7\n", &payload[..]].concat()[..])]);
        }
    }
}
