//! The parameters and responses of polls and streams.

use std::borrow::Cow;
use std::time::Duration;

use bytes::{BufMut, BytesMut};
use http::StatusCode;

use super::Response;
use super::options::{invalid_parameter, opt, tables};
use super::problem::Problem;
use super::response::{put_json_text, put_message};
use crate::base::cursor::{Cursor, Resume, Since};
use crate::base::text;
use crate::base::time::{restore_plus, rfc_3339};
use crate::codec::encoding::EventFormat;
use crate::codec::http::{FieldName, Fields, Head, Query, ascii};
use crate::codec::object;

/// The default number of messages in one response.
const LIMIT_DEFAULT: u64 = 100;
/// The usual size of a message object without its data.
const OBJECT_BYTES: usize = 72;

/// The parameters of `GET /channels/{id}/messages`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReadHistory {
    /// The position to start at, if the request has one.
    pub since: Option<Since>,
    /// Only messages before this cursor are returned.
    pub before: Option<Cursor>,
    /// The maximum number of messages.
    pub limit: u64,
    /// How long to wait for a message if there is none.
    pub wait: Duration,
    /// Whether the newest come first.
    pub newest: bool,
}

impl ReadHistory {
    /// `now` is the time since the Unix epoch, so that `since` can be a time.
    pub fn read_at(query: Query<'_>, headers: &impl Fields, now: Duration) -> Result<Self, Problem> {
        let given = tables::POLL.read_query(query);
        Ok(ReadHistory {
            since: since_at(query, headers, now)?,
            before: given.get(&opt::BEFORE).parse("a cursor", Cursor::parse)?,
            limit: given.get(&opt::MESSAGE_LIMIT).number()?.unwrap_or(LIMIT_DEFAULT),
            wait: given.get(&opt::WAIT).duration()?.unwrap_or_default(),
            newest: given.get(&opt::ORDER).choice(["oldest", "newest"])? == Some("newest"),
        })
    }
}

/// The text with which a request says where its reader starts.
#[derive(Debug)]
pub(crate) enum GivenPosition<'r> {
    /// `Last-Event-ID`. Browsers send it automatically and stop reconnecting after an error, so an invalid value is never refused.
    Header(&'r str),
    /// The name and the value of a parameter.
    Parameter(&'static str, Cow<'r, str>),
}

impl<'r> GivenPosition<'r> {
    /// A client reconnects with its original URL, and adds its current position as `Last-Event-ID` or as a further parameter
    /// `lastEventId`. So both override `since`, and the last such parameter counts. Empty values are skipped.
    pub(crate) fn of(query: Query<'r>, headers: &'r impl Fields) -> Option<Self> {
        if let Some(value) = headers.first(FieldName::LastEventId).filter(|value| !value.is_empty()) {
            return Some(GivenPosition::Header(ascii(value).unwrap_or("?")));
        }
        let is_given = |value: &Cow<str>| !text::value(value).is_empty();
        let (name, value) = match query.all(opt::LAST_EVENT_ID.name).filter(is_given).last() {
            Some(value) => (opt::LAST_EVENT_ID.name, value),
            None => (opt::SINCE.name, query.first(opt::SINCE.name).filter(is_given)?),
        };
        // It has one position for each channel.
        let restored = value.contains(' ').then(|| value.split(',').map(restore_plus).collect::<Vec<_>>().join(","));
        Some(GivenPosition::Parameter(name, restored.map_or(value, Cow::Owned)))
    }

    pub(crate) fn text(&self) -> &str {
        match self {
            GivenPosition::Header(text) => text,
            GivenPosition::Parameter(_, text) => text,
        }
    }
}

/// The position that the reader of one channel starts at. `now` is the time since the Unix epoch, so that the position can be a time.
pub(crate) fn since_at(query: Query<'_>, headers: &impl Fields, now: Duration) -> Result<Option<Since>, Problem> {
    match GivenPosition::of(query, headers) {
        None => Ok(None),
        Some(GivenPosition::Header(id)) => Ok(Some(Since::of_last_event_id(id))),
        Some(GivenPosition::Parameter(name, given)) => {
            let given = text::value(&given);
            Since::parse_at(given, now).map(Some).map_err(|allowed| invalid_parameter(name, given, &allowed))
        }
    }
}

/// Whether a request comes from a browser's `EventSource`, which never reconnects after a status other than 200.
pub(crate) fn wants_events(head: &Head<impl Fields>) -> bool {
    let path = head.target.path();
    let is_named = path.ends_with("/events") || (path.ends_with("/messages") && accepts(head, "text/event-stream"));
    is_named && head.method == http::Method::GET
}

/// Whether `Accept` names a media type.
pub(crate) fn accepts(head: &Head<impl Fields>, media_type: &str) -> bool {
    let lists = head.headers.all(FieldName::Accept).filter_map(ascii);
    let mut types = lists.flat_map(|list| list.split(',')).map(|entry| entry.split(';').next().unwrap_or_default());
    head.method != http::Method::POST && types.any(|entry| entry.trim().eq_ignore_ascii_case(media_type))
}

/// The parameters that select a stream's encoding.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StreamOptions {
    /// The format of Server-Sent Events.
    pub format: EventFormat,
    /// Whether heartbeats are sent as events.
    pub beats: bool,
}

impl StreamOptions {
    /// Reads the parameters of a stream.
    pub fn parse(query: Query<'_>) -> Result<Self, Problem> {
        Ok(StreamOptions { format: EventFormat::read(query)?, beats: opt::BEAT.in_query(query).is_on()? })
    }
}

impl EventFormat {
    pub(crate) fn read(query: Query<'_>) -> Result<Self, Problem> {
        let words = [
            ("plain", Self::Plain),
            ("json", Self::Json),
            ("named", Self::Named),
            ("text", Self::Text),
            ("named-text", Self::NamedText),
        ];
        let find = |text: &str| words.into_iter().find(|(word, _)| text::is_same_name(word, text));
        Ok(opt::FORMAT
            .in_query(query)
            .parse("plain, text, json, named or named-text", find)?
            .map_or(Self::Text, |(_, format)| format))
    }
}

/// Describes the messages in a response.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Excerpt {
    /// The cursor before the first message.
    pub before: Cursor,
    /// The cursor to resume from.
    pub next: Cursor,
    /// How the page relates to the requested position.
    pub resume: Resume,
    /// The maximum number of messages.
    pub limit: u64,
    /// Whether more messages follow.
    pub more: bool,
    /// Whether the newest come first.
    pub newest: bool,
}

impl Response {
    /// 200 with the messages of each batch and its time. If there are more than [`Excerpt::limit`], the last ones are left
    /// out.
    pub(crate) fn messages<'m>(excerpt: &Excerpt, batches: impl Iterator<Item = (u64, &'m [u8])>) -> Response {
        let Excerpt { before, next, resume, limit, more, newest } = *excerpt;
        let mut messages: Vec<_> = object::stored_messages(before, batches).collect();
        if newest {
            messages.reverse();
        }
        messages.truncate(usize::try_from(limit).unwrap_or(usize::MAX));
        let payloads: usize = messages.iter().map(|message| message.body.payload.len()).sum();
        // An extra 25% leaves room for the escapes in most JSON messages.
        let mut body = BytesMut::with_capacity(256 + messages.len() * OBJECT_BYTES + payloads + payloads / 4);
        put_message(&mut body, "Success: the messages.");
        body.put_slice(b",\"data\":[");
        for (index, message) in messages.iter().enumerate() {
            if index > 0 {
                body.put_u8(b',');
            }
            message.put_object(&mut body);
        }
        body.put_slice(b"],\"cursor\":");
        let cursor = next.to_string();
        put_json_text(&mut body, &cursor);
        body.put_slice(b",\"resume\":");
        put_json_text(&mut body, resume.as_str());
        body.put_slice(b",\"lost\":");
        match resume.lost() {
            Some(lost) => body.put_slice(lost.to_string().as_bytes()),
            None => body.put_slice(b"null"),
        }
        body.put_slice(if more { b",\"more\":true}" } else { b",\"more\":false}" });
        let mut response = Response::json(StatusCode::OK, body);
        // The link is relative, so that it also works below a proxy's path prefix.
        let next_page = match messages.last().and_then(|oldest| oldest.body.cursor) {
            _ if !newest => Some(format!("since={cursor}")),
            oldest => oldest.filter(|_| more).map(|oldest| format!("order=newest&before={oldest}")),
        };
        response.fields.extend(next_page.map(|query| ("Link", format!("<messages?{query}>; rel=\"next\"").into())));
        response.fields.push(("WRS-Cursor", cursor.into()));
        response.fields.push(("WRS-Resume", resume.as_str().into()));
        response
    }

    /// Adds the field `evicted` to [`Response::messages`], unless it is zero.
    pub(crate) fn with_evicted(mut self, evicted: u64) -> Response {
        if let Some(fields) = self.body.strip_suffix(b"}").filter(|_| evicted > 0) {
            self.body = [fields, format!(",\"evicted\":{evicted}}}").as_bytes()].concat().into();
        }
        self
    }

    /// Adds the field `translated` to [`Response::messages`].
    pub(crate) fn with_translated(mut self, cursor: Option<Cursor>) -> Response {
        if let Some((fields, cursor)) = self.body.strip_suffix(b"}").zip(cursor) {
            self.body = [fields, format!(",\"translated\":\"{cursor}\"}}").as_bytes()].concat().into();
        }
        self
    }

    /// Adds the far end of the requested range to the `next` link of [`Response::messages`]: `before` when reading forwards, and `since`
    /// when reading backwards. This is a separate step because requests for different ranges can share a page.
    pub(crate) fn limit_next_link(&mut self, excerpt: &Excerpt, since: Since, before: Option<Cursor>, now: Duration) {
        let bound = match since {
            _ if !excerpt.newest => before.map(|before| format!("before={before}")),
            Since::Cursor(cursor) => Some(format!("since={cursor}")),
            // A relative position would move between the requests, so it is resolved.
            Since::Last(count) => {
                Some(format!("since={}", Cursor { offset: excerpt.next.offset.saturating_sub(count), ..excerpt.next }))
            }
            Since::Age(age) if now.is_zero() => Some(format!("since={age}ms")),
            Since::Age(age) => Some(format!("since={}", rfc_3339(now.saturating_sub(Duration::from_millis(age))))),
            Since::Nowhere | Since::Now | Since::All => None,
        };
        if let Some(bound) = bound {
            self.extend_next_link(&bound);
        }
    }

    /// Adds the requested page size to the `next` link of [`Response::messages`], unless it is the default.
    pub(crate) fn keep_page_size(mut self, limit: u64) -> Response {
        if limit != LIMIT_DEFAULT {
            self.extend_next_link(&format!("limit={limit}"));
        }
        self
    }

    fn extend_next_link(&mut self, parameter: &str) {
        if let Some((_, link)) = self.fields.iter_mut().find(|(name, _)| *name == "Link") {
            *link = link.replacen('>', &format!("&{parameter}>"), 1).into();
        }
    }
}

impl Response {
    /// 200 with messages of a channel without a history. It has no cursor to resume from.
    pub(crate) fn passing(time: u64, frames: &[u8]) -> Response {
        let mut body = BytesMut::with_capacity(128 + frames.len());
        put_message(&mut body, "Success: the messages.");
        body.put_slice(b",\"data\":[");
        for (index, message) in object::messages(frames, None, time).enumerate() {
            if index > 0 {
                body.put_u8(b',');
            }
            message.put_object(&mut body);
        }
        body.put_slice(b"],\"cursor\":null,\"resume\":\"new\",\"lost\":0,\"more\":false}");
        Response::json(StatusCode::OK, body)
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderMap;

    use super::*;
    use crate::codec::frame::{self, OpCode};

    fn history(query: &str, last_event_id: &str) -> Result<ReadHistory, String> {
        let headers = HeaderMap::from_iter([("last-event-id".parse().unwrap(), last_event_id.parse().unwrap())]);
        ReadHistory::read_at(Query::new(query), &headers, Duration::ZERO).map_err(|problem| problem.detail.into_owned())
    }

    #[test]
    fn parameters_are_parsed_or_named_in_the_error() {
        let plain = history("", "").unwrap();
        assert_eq!((plain.since, plain.limit, plain.wait, plain.newest), (None, 100, Duration::ZERO, false));
        let all = history("since=-5&limit=5000&wait=2m&order=newest&before=q8Zt1LmC-9", "").unwrap();
        assert_eq!((all.since, all.limit, all.wait), (Some(Since::Last(5)), 1_000, Duration::from_secs(60)));
        assert!(all.newest && all.before == Cursor::parse("q8Zt1LmC-9"));
        assert_eq!(history("since=all", "q8Zt1LmC-9").unwrap().since, Cursor::parse("q8Zt1LmC-9").map(Since::Cursor));
        assert_eq!(history("since=all", "what").unwrap().since, Some(Since::Nowhere), "a browser cannot correct it");
        for same in ["lastEventId=q8Zt1LmC-9", "last_event_id=q8Zt1LmC-9", "since=&lastEventId=q8Zt1LmC-9"] {
            assert_eq!(history(same, "").unwrap().since, Cursor::parse("q8Zt1LmC-9").map(Since::Cursor), "{same}");
        }
        for (query, name) in [
            ("since=q8Zt1LmC", "\"since\" is \"q8Zt1LmC\"; it must be a cursor"),
            ("before=5", "before"),
            ("limit=x", "limit"),
            ("wait=soon", "wait"),
            ("order=random", "\"order\" is \"random\"; it must be oldest or newest"),
        ] {
            let detail = history(query, "").unwrap_err();
            assert!(detail.contains(name), "{query}: {detail}");
        }
    }

    #[test]
    fn messages_are_in_the_requested_order() {
        let mut batch = BytesMut::new();
        for payload in [&b"a"[..], b"\xFF"] {
            frame::encode(&mut batch, OpCode::Binary, payload);
        }
        let mut text = BytesMut::new();
        frame::encode(&mut text, OpCode::Text, "é\n".as_bytes());
        let before = Cursor::parse("q8Zt1LmC-4").unwrap();
        let next = Cursor { offset: 7, ..before };
        let excerpt = Excerpt { before, next, resume: Resume::Gap(Some(2)), limit: 100, more: false, newest: false };
        let batches = || [(5, &batch[..]), (6, &text[..])].into_iter();
        let body = |excerpt: Excerpt| -> serde_json::Value {
            serde_json::from_slice(&Response::messages(&excerpt, batches()).body).unwrap()
        };
        let shown = body(excerpt);
        let data = serde_json::json!([
            {"cursor": "q8Zt1LmC-5", "time": 5, "type": "binary", "data": "YQ=="},
            {"cursor": "q8Zt1LmC-6", "time": 5, "type": "binary", "data": "/w=="},
            {"cursor": "q8Zt1LmC-7", "time": 6, "type": "text", "data": "é\n"},
        ]);
        assert_eq!(shown["data"], data);
        assert_eq!(
            (&shown["cursor"], &shown["resume"], &shown["lost"]),
            (&"q8Zt1LmC-7".into(), &"gap".into(), &2.into())
        );
        for (newest, first) in [(false, &data[0]), (true, &data[2])] {
            let less = body(Excerpt { limit: 1, more: true, newest, ..excerpt });
            assert_eq!((&less["data"], &less["more"]), (&serde_json::json!([first]), &true.into()));
        }
        let response = Response::messages(&excerpt, batches());
        assert!(response.fields.contains(&("Link", "<messages?since=q8Zt1LmC-7>; rel=\"next\"".into())));
        let link = |excerpt: Excerpt, since, before| {
            let mut response = Response::messages(&excerpt, batches());
            response.limit_next_link(&excerpt, since, before, Duration::from_secs(60));
            let (_, link) = response.fields.into_iter().find(|(name, _)| *name == "Link")?;
            Some(link.strip_prefix("<messages?")?.strip_suffix(">; rel=\"next\"")?.to_owned())
        };
        let backwards = Excerpt { limit: 2, more: true, newest: true, ..excerpt };
        for (since, bound) in [
            (Since::All, ""),
            (Since::Cursor(before), "&since=q8Zt1LmC-4"),
            (Since::Last(5), "&since=q8Zt1LmC-2"),
            (Since::Age(1_500), "&since=1970-01-01T00:00:58.500Z"),
        ] {
            assert_eq!(link(backwards, since, Some(next)), Some(format!("order=newest&before=q8Zt1LmC-6{bound}")));
        }
        assert_eq!(link(Excerpt { more: false, ..backwards }, Since::All, None), None);
        let forwards = link(excerpt, Since::All, Cursor::parse("q8Zt1LmC-9"));
        assert_eq!(forwards.as_deref(), Some("since=q8Zt1LmC-7&before=q8Zt1LmC-9"));
    }
}
