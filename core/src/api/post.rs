//! Parses the messages of a publish, and requests for workers.

use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use http::StatusCode;
use serde_json::value::RawValue;
use wrs_storage::protocol::Wait;

use super::Response;
use super::create::media_type;
use super::message_key::{KeyName, KeyParameters, MessageKey, NumberedKey, header_digest};
use super::message_options::MessageOptions;
use super::meta::requested_meta;
use super::options::task::{read_task, refuse_task_parameters};
use super::options::{opt, tables};
use super::problem::Problem;
use crate::base::cursor::Cursor;
use crate::base::error_code::ErrorCode;
use crate::codec::events::{escape_line_separators, put_cursor};
use crate::codec::http::{FieldName, Fields, Query, RequestHead, put_decimal};
use crate::codec::message::Kind;
use crate::model::pattern::envelope::{self, Envelope, Malformed};
use crate::model::refusal::PublishError;
use crate::model::task_options::{Confirmed, TaskOptions};

/// The maximum number of messages in one request.
pub(crate) const POSTED_MAX: usize = 4_096;
/// How long a request waits for its reply by default.
const WAIT_DEFAULT: Duration = Duration::from_secs(20);
/// The size of a receipt with the largest numbers.
const RECEIPT_BYTES_MAX: usize = 144;
const NO_MESSAGES: &str = "The body contains no messages. Send at least one non-empty line.";

/// How a body contains its messages.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Layout {
    /// The body is one text message.
    #[default]
    Text,
    /// The body is one binary message.
    Binary,
    /// Each line is a text message.
    Lines,
    /// Each line is a task, unless it has only whitespace. Elsewhere such a line can be a piece of a stream.
    Tasks,
}

/// The messages in a request's body.
#[derive(Clone, Debug, Default)]
pub struct Posted {
    body: Bytes,
    layout: Layout,
    /// Whether the stream ends after the messages.
    closes: bool,
    /// The hash of the idempotency key.
    pub key: Option<u128>,
    /// The key itself, if it is numbered.
    numbered: Option<NumberedKey>,
}

impl Posted {
    /// Reads the body of `POST /channels/{id}/messages`. The content type selects the layout: `application/octet-stream` is one binary
    /// message, `application/x-ndjson` has one text message per line, and any other type is one text message. If the request `closes` the
    /// stream, an empty body has no messages.
    pub fn read_for(closes: bool, headers: &impl Fields, body: Bytes) -> Result<Posted, Problem> {
        let content_type = headers.first(FieldName::ContentType).map(media_type).unwrap_or_default();
        let is = |wanted: &str| content_type.eq_ignore_ascii_case(wanted.as_bytes());
        let layout = match () {
            _ if closes && body.is_empty() => Layout::Lines,
            _ if is("application/octet-stream") => Layout::Binary,
            _ if is("application/x-ndjson") || is("application/ndjson") || is("application/jsonl") => Layout::Lines,
            _ => Layout::Text,
        };
        if layout != Layout::Binary && std::str::from_utf8(&body).is_err() {
            let right =
                "name its charset in Content-Type, or send binary messages with Content-Type: application/octet-stream";
            return Err(Problem::bad_request(format!("The message is not valid UTF-8; {right}.")));
        }
        let key = header_digest(headers)?;
        let numbered = key.and_then(|_| NumberedKey::parse(headers.first(FieldName::IdempotencyKey)?));
        let posted = Posted { body, layout, closes, key, numbered };
        match posted.messages().take(POSTED_MAX + 1).count() {
            0 if !closes => Err(Problem::bad_request(NO_MESSAGES)),
            count if count > POSTED_MAX => Err(Problem::bad_request(format!(
                "The body has more than {POSTED_MAX} messages. Split it into several requests."
            ))),
            _ => Ok(posted),
        }
    }

    /// Reads the messages as the tasks of a work queue from now on.
    fn use_as_tasks(&mut self) -> Result<(), Problem> {
        if self.layout != Layout::Lines {
            return Ok(());
        }
        self.layout = Layout::Tasks;
        self.messages().next().map(drop).ok_or_else(|| Problem::bad_request(NO_MESSAGES))
    }

    pub(crate) fn closes(&self) -> bool {
        self.closes
    }

    fn message_key(&self, resent_ms: Option<u32>) -> Result<Option<MessageKey>, Problem> {
        MessageKey::new(self.numbered.map(KeyName::Numbered).or(self.key.map(KeyName::Own)), resent_ms)
    }

    /// The request's messages, in order.
    pub fn messages(&self) -> impl Iterator<Item = (Kind, &[u8])> + Clone {
        let (whole, lines) = match self.layout {
            Layout::Lines | Layout::Tasks => (None, Some(self.body.split(|byte| *byte == b'\n'))),
            Layout::Text => (Some((Kind::Text, &self.body[..])), None),
            Layout::Binary => (Some((Kind::Binary, &self.body[..])), None),
        };
        let lines = lines.into_iter().flatten().map(|line| line.strip_suffix(b"\r").unwrap_or(line));
        let are_tasks = self.layout == Layout::Tasks;
        let lines = lines.filter(move |line| !if are_tasks { line.trim_ascii() } else { line }.is_empty());
        whole.into_iter().chain(lines.map(|line| (Kind::Text, line)))
    }

    /// The original body and its content type, for an echo channel.
    pub fn as_sent(&self) -> (&'static str, Bytes) {
        let content_type = match self.layout {
            Layout::Text => "text/plain; charset=utf-8",
            Layout::Binary => "application/octet-stream",
            Layout::Lines | Layout::Tasks => "application/x-ndjson",
        };
        (content_type, self.body.clone())
    }

    /// Checks that all messages are replies, as a channel of requests and replies requires. Requests have their own
    /// endpoint, which waits for the reply.
    pub(crate) fn require_replies(&self) -> Result<(), Problem> {
        self.messages().try_for_each(|(_, payload)| check_reply(payload))
    }
}

/// A publish to one channel, or the close of its stream.
#[derive(Debug)]
pub(crate) struct PostedPublish {
    pub(crate) posted: Posted,
    pub(crate) options: MessageOptions,
    pub(crate) wants_strict_keys: bool,
}

impl PostedPublish {
    /// Reads all that does not depend on the kind of channel. [`PostedPublish::read_task_options`] reads the rest.
    #[inline]
    pub(crate) fn read(head: &RequestHead, body: &Bytes, closes: bool) -> Result<Self, Problem> {
        let meta = requested_meta(&head.headers)?;
        let posted = Posted::read_for(closes, &head.headers, body.clone())?;
        let KeyParameters { is_strict, resent_ms } = KeyParameters::read(head.target.query())?;
        let key = posted.message_key(resent_ms)?.map(|key| key.for_close(closes));
        Ok(PostedPublish { posted, options: MessageOptions { meta, key, task: None }, wants_strict_keys: is_strict })
    }

    /// Reads the options of tasks, or refuses them if the channel is not a work queue.
    #[inline]
    pub(crate) fn read_task_options(&mut self, head: &RequestHead, is_queue: bool) -> Result<(), Problem> {
        let query = head.target.query();
        if !is_queue {
            return if query.raw().is_empty() {
                Ok(())
            } else {
                refuse_task_parameters(&tables::PUBLISH.read_query(query))
            };
        }
        self.posted.use_as_tasks()?;
        let task = read_task(&tables::PUBLISH.read_query(query), Wait::NONE)?;
        let task = TaskOptions { trace: head.headers.trace_context(), ..task };
        self.options.task = task.into_shared();
        Ok(())
    }
}

/// Checks that a message for a channel of requests and replies is a reply.
pub(crate) fn check_reply(payload: &[u8]) -> Result<(), Problem> {
    match envelope::parse(payload) {
        Ok(Envelope::Reply(_)) => Ok(()),
        Ok(Envelope::Request(_)) => {
            let detail = "Send requests to /channels/{id}/requests, which responds with the reply.";
            Err(Problem::bad_request(detail).coded(ErrorCode::Malformed))
        }
        Err(Malformed::NoType | Malformed::UnknownType) => {
            let detail = "Only replies are accepted here ({\"type\":\"reply\",\"origin\":…}). Send requests to \
                          /channels/{id}/requests.";
            Err(Problem::bad_request(detail).coded(ErrorCode::Malformed))
        }
        Err(malformed) => Err(Problem::from(PublishError::Malformed(malformed))),
    }
}

/// A request for a worker.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WorkerRequest {
    /// The request envelope, without its origin.
    pub question: Bytes,
    /// How many replies it waits for, at least 1.
    pub replies: u64,
    /// How long it waits.
    pub wait: Duration,
}

impl WorkerRequest {
    /// Reads `POST /channels/{id}/requests`. Any body is wrapped in a request.
    pub fn parse(query: Query<'_>, body: &[u8]) -> Result<WorkerRequest, Problem> {
        let text =
            std::str::from_utf8(body).map_err(|_| Problem::bad_request("The request body is not valid UTF-8."))?;
        let given = tables::REQUEST.read_query(query);
        let replies = given.get(&opt::REPLIES).number()?.unwrap_or(1);
        let wait = given.get(&opt::WAIT).duration()?.unwrap_or(WAIT_DEFAULT);
        Ok(WorkerRequest { question: question(text), replies, wait })
    }
}

/// Wraps a text in a request. A request is left unchanged, and an object without `type` gets that field. Any other JSON
/// value becomes the request's `data`, and so does other text, as a string.
fn question(text: &str) -> Bytes {
    let typed = |before: &str, data: &str, behind: &str| {
        let mut question = BytesMut::with_capacity(before.len() + data.len() + behind.len());
        for part in [before, data, behind] {
            question.extend_from_slice(part.as_bytes());
        }
        question.freeze()
    };
    match envelope::parse(text.as_bytes()) {
        Ok(Envelope::Request(_)) => return typed("", text, ""),
        Err(Malformed::NoType) => {
            let members = text.trim_start().strip_prefix('{').unwrap_or_default();
            let comma = if members.trim_start().starts_with('}') { "" } else { "," };
            return typed(r#"{"type":"request""#, comma, members);
        }
        Ok(Envelope::Reply(_)) | Err(_) => {}
    }
    match serde_json::from_str::<&RawValue>(text) {
        Ok(value) => typed(r#"{"type":"request","data":"#, value.get(), "}"),
        Err(_) => typed(r#"{"type":"request","data":"#, &serde_json::Value::from(text).to_string(), "}"),
    }
}

/// Removes the whitespace between JSON tokens, so that the text fits on one line.
pub(super) fn put_compact(out: &mut BytesMut, json: &[u8]) {
    let (mut in_string, mut is_escaped) = (false, false);
    for byte in json {
        if !in_string && matches!(byte, b' ' | b'\t' | b'\r' | b'\n') {
            continue;
        }
        out.extend_from_slice(&[*byte]);
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' if in_string => is_escaped = true,
            b'"' => in_string = !in_string,
            _ => {}
        }
    }
}

fn put_receipt(body: &mut BytesMut, cursor: Option<Cursor>, clients: u64, has_strict_keys: bool) {
    body.reserve(RECEIPT_BYTES_MAX);
    body.put_slice(br#"{"message":"Success: the message was sent.","data":{"cursor":"#);
    put_cursor(body, cursor);
    body.put_slice(br#","clients":"#);
    put_decimal(body, clients);
    body.put_slice(if has_strict_keys { br#","keys":"strict"}}"# } else { b"}}" });
}

/// Builds each [`Response::receipt`] in the same buffer, to avoid an allocation per publish.
#[derive(Debug)]
pub(crate) struct Receipts {
    last: Response,
    buffer: BytesMut,
}

impl Default for Receipts {
    fn default() -> Self {
        Receipts { last: Response::json(StatusCode::OK, BytesMut::new()), buffer: BytesMut::new() }
    }
}

impl Receipts {
    pub(crate) fn next(&mut self, cursor: Option<Cursor>, clients: u64, has_strict_keys: bool) -> &Response {
        self.next_with(|body| put_receipt(body, cursor, clients, has_strict_keys))
    }

    /// Returns a 200 with the JSON that `put_body` writes. It must be small, because the buffer never shrinks.
    pub(crate) fn next_with(&mut self, put_body: impl FnOnce(&mut BytesMut)) -> &Response {
        // The buffer reclaims its memory once nothing else refers to it.
        self.last.body = Bytes::new();
        put_body(&mut self.buffer);
        self.last.body = self.buffer.split().freeze();
        &self.last
    }
}

impl Response {
    /// The response of an echo channel, which is the message itself.
    pub(crate) fn echoed(posted: &Posted) -> Response {
        let (content_type, body) = posted.as_sent();
        Response::uncached(content_type, body)
    }

    /// 200 with a receipt: the last message's cursor if there is a history, the number of clients, and whether the server has
    /// applied `keys=strict`.
    pub(crate) fn receipt(cursor: Option<Cursor>, clients: u64, has_strict_keys: bool) -> Response {
        let mut body = BytesMut::new();
        put_receipt(&mut body, cursor, clients, has_strict_keys);
        Response::json(StatusCode::OK, body)
    }

    /// The receipt for tasks that have something to confirm.
    pub(crate) fn task_receipt(
        cursor: Option<Cursor>,
        clients: u64,
        task: Confirmed,
        has_strict_keys: bool,
    ) -> Response {
        let cursor = cursor.map(|cursor| cursor.to_string());
        let mut data = serde_json::json!(task);
        if let Some(fields) = data.as_object_mut() {
            fields.extend([("cursor".to_owned(), cursor.into()), ("clients".to_owned(), clients.into())]);
            fields.extend(has_strict_keys.then(|| ("keys".to_owned(), "strict".into())));
            fields.extend(task.replaces.then(|| ("replace".to_owned(), true.into())));
        }
        Response::data("Success: the message was sent.", &data)
    }

    /// A worker's reply, byte for byte.
    pub(crate) fn reply(reply: &Bytes) -> Response {
        Response::uncached("application/json; charset=utf-8", reply.clone())
    }

    /// Several replies, one per line.
    pub(crate) fn replies(replies: &[Bytes]) -> Response {
        let mut body = BytesMut::with_capacity(replies.iter().map(|reply| reply.len() + 1).sum());
        for reply in replies {
            put_compact(&mut body, reply);
            body.extend_from_slice(b"\n");
        }
        escape_line_separators(&mut body, 0);
        Response::uncached("application/x-ndjson; charset=utf-8", body.freeze())
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderMap;
    use http::header::CONTENT_TYPE;

    use super::*;
    use http::HeaderValue;

    fn posted(content_type: &'static str, body: &'static [u8]) -> Result<Vec<(Kind, Vec<u8>)>, u16> {
        let headers = HeaderMap::from_iter([(CONTENT_TYPE, HeaderValue::from_static(content_type))]);
        let posted =
            Posted::read_for(false, &headers, Bytes::from_static(body)).map_err(|problem| problem.status.as_u16())?;
        Ok(posted.messages().map(|(kind, payload)| (kind, payload.to_vec())).collect())
    }

    #[test]
    fn the_content_type_selects_the_framing() {
        let text = |text: &str| (Kind::Text, text.as_bytes().to_vec());
        for (content_type, body, wanted) in [
            ("", &b"a\r\nb\n"[..], Ok(vec![text("a\r\nb\n")])),
            ("application/x-www-form-urlencoded", b"", Ok(vec![text("")])),
            ("application/json", b"{}", Ok(vec![text("{}")])),
            ("Application/Octet-Stream", b"\xFF\n", Ok(vec![(Kind::Binary, b"\xFF\n".to_vec())])),
            ("application/x-ndjson", b"a\n\r\n\n b \r\nc", Ok(vec![text("a"), text(" b "), text("c")])),
            ("application/x-ndjson", b"\n\n", Err(400)),
            ("text/plain", b"\xFF", Err(400)),
            ("application/x-ndjson", b"a\n\xFF", Err(400)),
        ] {
            assert_eq!(posted(content_type, body), wanted, "{content_type} {body:?}");
        }
        assert_eq!(posted("application/x-ndjson", Box::leak(vec![b'\n'; 10_000].into())), Err(400));
        assert_eq!(
            posted("application/x-ndjson", Box::leak("a\n".repeat(POSTED_MAX).into_bytes().into()))
                .map(|all| all.len()),
            Ok(POSTED_MAX)
        );
        assert_eq!(
            posted("application/x-ndjson", Box::leak("a\n".repeat(POSTED_MAX + 1).into_bytes().into())),
            Err(400)
        );
    }

    #[test]
    fn the_length_of_a_key_is_limited() {
        let key = |text: &str| {
            let headers = HeaderMap::from_iter([("idempotency-key".parse().unwrap(), text.parse().unwrap())]);
            header_digest(&headers).map_err(|problem| problem.status.as_u16())
        };
        assert!(key("a").unwrap().is_some() && key(&"a".repeat(128)).is_ok());
        assert_ne!(key("a"), key("b"));
        assert_eq!((key(""), key(&"a".repeat(129))), (Err(400), Err(400)));
    }

    #[test]
    fn any_body_becomes_a_request() {
        for (text, wanted) in [
            (r#"{"type":"request","a":1}"#, r#"{"type":"request","a":1}"#),
            (r#" {"a":1}"#, r#"{"type":"request","a":1}"#),
            ("{ }", r#"{"type":"request" }"#),
            (r#"{"type":"order"}"#, r#"{"type":"request","data":{"type":"order"}}"#),
            ("[1, 2]", r#"{"type":"request","data":[1, 2]}"#),
            (" 5 ", r#"{"type":"request","data":5}"#),
            ("two\nlines \"x\"", r#"{"type":"request","data":"two\nlines \"x\""}"#),
            ("", r#"{"type":"request","data":""}"#),
        ] {
            let made = question(text);
            assert_eq!(made, wanted, "{text}");
            assert!(matches!(envelope::parse(&made), Ok(Envelope::Request(_))), "{text}");
        }
    }

    #[test]
    fn each_reply_is_on_one_line() {
        let replies = [Bytes::from_static(b"{ \"a\" : \"x \\\" y\",\n\t\"b\": 1.50 }"), Bytes::from_static(b"[ ]")];
        assert_eq!(Response::replies(&replies).body, "{\"a\":\"x \\\" y\",\"b\":1.50}\n[]\n");
        assert_eq!(Response::replies(&[Bytes::from("[\"a\u{2028}b\"]")]).body, "[\"a\\u2028b\"]\n");
    }
}
