//! The events that a multiplexed connection receives beside its messages.

use bytes::{BufMut, BytesMut};
use serde::{Serialize, Serializer};
use serde_json::value::RawValue;

use crate::api::default_code;
use crate::api::problem::Problem;
use crate::base::cursor::{Cursor, Resume, Since};
use crate::base::error_code::ErrorCode;
use crate::codec::events::escape_line_separators;
use crate::model::presence::Member;
use crate::model::presence_state::MemberId;
use crate::model::task_options::Confirmed;

/// The identity of a connection.
#[derive(Serialize)]
pub(super) struct Hello<'a> {
    pub(super) client: String,
    pub(super) user: Option<&'a str>,
    pub(super) expires: Option<u64>,
    /// `strict`, if the client has asked for that and all nodes support it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) keys: Option<&'static str>,
    /// The milliseconds between heartbeats, if the client has asked for them with `beat`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) heartbeat: Option<u64>,
}

/// Where a subscription starts.
#[derive(Clone, Serialize, Debug)]
pub(super) struct Start {
    cursor: Option<String>,
    resume: &'static str,
    lost: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    evicted: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    translated: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    member: Option<MemberId>,
}

impl Start {
    pub(super) fn new(since: Since, start: Option<(Cursor, Resume)>) -> Self {
        let resume = start.map_or(Resume::New, |(_, resume)| resume);
        let evicted = start.map(|(cursor, _)| since.evicted_before(cursor)).filter(|evicted| *evicted > 0);
        Start {
            cursor: start.map(|(cursor, _)| cursor.to_string()),
            resume: resume.as_str(),
            lost: resume.lost(),
            evicted,
            translated: None,
            member: None,
        }
    }

    pub(super) fn with_translated(self, cursor: Option<Cursor>) -> Self {
        Start { translated: cursor.map(|cursor| cursor.to_string()), ..self }
    }

    pub(super) fn with_member(self, member: Option<MemberId>) -> Self {
        Start { member, ..self }
    }
}

/// Why something was refused.
#[derive(Serialize)]
pub(super) struct Failure<'a> {
    status: u16,
    code: ErrorCode,
    message: &'a str,
    #[serde(rename = "retryAfter", skip_serializing_if = "Option::is_none")]
    retry_after: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    group: Option<&'a str>,
}

impl<'a> Failure<'a> {
    pub(super) fn new(problem: &'a Problem) -> Self {
        let status = problem.status.as_u16();
        let code = problem.code.unwrap_or(default_code(problem.status));
        let retry_after = problem.fields.iter().find(|(name, _)| *name == "Retry-After");
        let retry_after = retry_after.and_then(|(_, seconds)| seconds.parse().ok());
        Failure { status, code, message: &problem.detail, retry_after, group: problem.group.as_deref() }
    }

    pub(super) fn code(&self) -> &str {
        self.code.as_str()
    }

    pub(super) fn message(&self) -> &str {
        self.message
    }
}

/// An entry of `channels` in the first event of an event stream.
#[derive(Serialize)]
pub(super) struct ChannelResult<'a> {
    pub(super) channel: &'a str,
    #[serde(flatten)]
    pub(super) start: Option<Start>,
    #[serde(flatten)]
    pub(super) failure: Option<Failure<'a>>,
}

#[derive(Serialize)]
pub(super) struct User<'a> {
    user: &'a str,
    info: Option<&'a RawValue>,
}

impl<'a> User<'a> {
    pub(super) fn new(member: &'a Member) -> Self {
        User { user: &member.user, info: member.info.as_deref().and_then(|info| serde_json::from_str(info).ok()) }
    }
}

fn cursor_text<S: Serializer>(cursor: &Option<Cursor>, serializer: S) -> Result<S::Ok, S::Error> {
    match cursor {
        Some(cursor) => serializer.collect_str(cursor),
        None => serializer.serialize_none(),
    }
}

/// An event. Its fields are those of the JSON object.
#[derive(Serialize)]
#[serde(untagged)]
pub(super) enum Event<'a> {
    Hello(Hello<'a>),
    /// The first event of an event stream.
    OpenAll {
        #[serde(flatten)]
        hello: Hello<'a>,
        channels: Vec<ChannelResult<'a>>,
    },
    Open {
        #[serde(skip_serializing_if = "Option::is_none")]
        id: Option<&'a RawValue>,
        channel: &'a str,
        #[serde(flatten)]
        start: Start,
    },
    Ok {
        id: &'a RawValue,
    },
    /// The `ok` for the first token of an anonymous connection.
    Login {
        id: &'a RawValue,
        user: &'a str,
    },
    Receipt {
        id: &'a RawValue,
        #[serde(serialize_with = "cursor_text")]
        cursor: Option<Cursor>,
        clients: u64,
        #[serde(flatten)]
        task: Option<Confirmed<'a>>,
        /// A job or task of at most this size is not refused for its size.
        #[serde(rename = "maxSize", skip_serializing_if = "Option::is_none")]
        size_max: Option<u64>,
    },
    /// The reply of a worker. Only a format that makes requests encodes the payload.
    Reply {
        id: &'a RawValue,
        #[serde(skip)]
        payload: &'a [u8],
    },
    Error {
        #[serde(skip_serializing_if = "Option::is_none")]
        id: Option<&'a RawValue>,
        #[serde(skip_serializing_if = "Option::is_none")]
        channel: Option<&'a str>,
        #[serde(flatten)]
        failure: Failure<'a>,
    },
    /// A warning has no `id`, because clients take any frame with one for the response.
    Warning {
        message: &'a str,
    },
    Expiring {
        expires: u64,
    },
    Gap {
        channel: &'a str,
        cursor: Option<String>,
        lost: Option<u64>,
        #[serde(skip_serializing_if = "Option::is_none")]
        translated: Option<String>,
    },
    Synced {
        channel: &'a str,
        truncated: bool,
    },
    Removed {
        channel: &'a str,
        #[serde(rename = "match")]
        pattern: &'a str,
    },
    Unsubscribed {
        channel: &'a str,
        code: u16,
    },
    Presence {
        channel: &'a str,
        users: Vec<User<'a>>,
        more: bool,
    },
    Join {
        channel: &'a str,
        #[serde(flatten)]
        user: User<'a>,
    },
    Leave {
        channel: &'a str,
        user: &'a str,
    },
    State {
        channel: &'a str,
        user: &'a str,
        member: MemberId,
        state: Option<&'a RawValue>,
    },
    /// The last line of a TCP connection.
    Close {
        code: u16,
        reason: &'a str,
    },
}

impl<'a> Event<'a> {
    pub(super) fn name(&self) -> &'static str {
        match self {
            Event::Hello(_) => "hello",
            Event::OpenAll { .. } | Event::Open { .. } => "open",
            Event::Ok { .. } | Event::Login { .. } | Event::Receipt { .. } | Event::Reply { .. } => "ok",
            Event::Error { .. } => "error",
            Event::Warning { .. } => "warning",
            Event::Expiring { .. } => "expiring",
            Event::Gap { .. } => "gap",
            Event::Synced { .. } => "synced",
            Event::Removed { .. } => "removed",
            Event::Unsubscribed { .. } => "unsubscribed",
            Event::Presence { .. } => "presence",
            Event::Join { .. } => "join",
            Event::Leave { .. } => "leave",
            Event::State { .. } => "state",
            Event::Close { .. } => "close",
        }
    }

    pub(super) fn to_json(&self) -> Json {
        let mut json = BytesMut::with_capacity(160);
        let written = serde_json::to_writer((&mut json).writer(), self);
        debug_assert!(written.is_ok(), "{written:?}");
        escape_line_separators(&mut json, 0);
        // A user's `info` and a state are copied as they were written, and may have line breaks between their fields.
        for byte in json.iter_mut().filter(|byte| matches!(byte, b'\r' | b'\n')) {
            *byte = b' ';
        }
        Json { name: self.name(), json }
    }
}

/// An event as JSON without line breaks, for a format to frame.
pub(super) struct Json {
    name: &'static str,
    json: BytesMut,
}

impl Json {
    /// The object without its opening brace and without the field `event`.
    pub(super) fn fields(&self) -> &[u8] {
        self.json.get(1..).unwrap_or_default()
    }

    /// The parts of the object with `event` as its first field, followed by `end`.
    pub(super) fn object(&self, end: &'static [u8]) -> [&[u8]; 5] {
        [b"{\"event\":\"", self.name.as_bytes(), b"\",", self.fields(), end]
    }
}

/// Appends all parts with at most one allocation.
pub(super) fn put_parts(out: &mut BytesMut, parts: &[&[u8]]) {
    out.reserve(parts.iter().map(|part| part.len()).sum());
    for part in parts {
        out.put_slice(part);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::protocol::multiplex::fixtures::cursor;

    fn object(event: &Event) -> String {
        String::from_utf8(event.to_json().object(b"").concat()).unwrap()
    }

    #[test]
    fn events_match_the_examples_of_the_manual() {
        let id = |text| serde_json::from_str::<&RawValue>(text).unwrap();
        let hello = |user, expires| {
            Event::Hello(Hello { client: "8c1f".to_owned(), user, expires, keys: None, heartbeat: None })
        };
        let start = Start::new(Since::Cursor(cursor(183)), Some((cursor(183), Resume::Exact)));
        for (event, expected) in [
            (
                hello(Some("ada"), Some(1_798_193_600)),
                r#"{"event":"hello","client":"8c1f","user":"ada","expires":1798193600}"#,
            ),
            (hello(None, None), r#"{"event":"hello","client":"8c1f","user":null,"expires":null}"#),
            (
                Event::Open { id: Some(id("1")), channel: "room:42", start },
                r#"{"event":"open","id":1,"channel":"room:42","cursor":"q8Zt1LmC-183","resume":"exact","lost":0}"#,
            ),
            (
                Event::Receipt { id: id("2"), cursor: Some(cursor(185)), clients: 2, task: None, size_max: None },
                r#"{"event":"ok","id":2,"cursor":"q8Zt1LmC-185","clients":2}"#,
            ),
            (Event::Ok { id: id(r#""a""#) }, r#"{"event":"ok","id":"a"}"#),
            (Event::Login { id: id("1.0"), user: "ada" }, r#"{"event":"ok","id":1.0,"user":"ada"}"#),
            (
                Event::Gap { channel: "a:b", cursor: None, lost: None, translated: None },
                r#"{"event":"gap","channel":"a:b","cursor":null,"lost":null}"#,
            ),
            (
                Event::Unsubscribed { channel: "a:b", code: 4404 },
                r#"{"event":"unsubscribed","channel":"a:b","code":4404}"#,
            ),
            (Event::Expiring { expires: 7 }, r#"{"event":"expiring","expires":7}"#),
            (Event::Leave { channel: "a:b", user: "ada" }, r#"{"event":"leave","channel":"a:b","user":"ada"}"#),
        ] {
            assert_eq!(object(&event), expected);
        }
    }

    #[test]
    fn open_reports_lost_and_evicted_messages() {
        let start = |since, start| serde_json::to_value(Start::new(since, start)).unwrap();
        assert_eq!(start(Since::Now, None), json!({"cursor": null, "resume": "new", "lost": 0}));
        assert_eq!(
            start(Since::Nowhere, Some((cursor(7), Resume::Gap(None)))),
            json!({"cursor": "q8Zt1LmC-7", "resume": "gap", "lost": null})
        );
        assert_eq!(start(Since::All, Some((cursor(7), Resume::New)))["evicted"], 7);
        assert_eq!(start(Since::All, Some((cursor(0), Resume::New))).get("evicted"), None);
    }

    #[test]
    fn an_error_always_has_a_code_and_has_retry_after_if_it_is_temporary() {
        let error = |channel, problem| object(&Event::Error { id: None, channel, failure: Failure::new(&problem) });
        assert_eq!(
            error(None, Problem::forbidden("No.")),
            r#"{"event":"error","status":403,"code":"forbidden","message":"No."}"#
        );
        assert_eq!(
            error(Some("a:b"), Problem::too_many("Full.", 3).coded(ErrorCode::TooManySubscriptions)),
            r#"{"event":"error","channel":"a:b","status":429,"code":"too-many-subscriptions","message":"Full.","retryAfter":3}"#
        );
    }

    #[test]
    fn a_user_cannot_put_a_line_break_into_an_event() {
        let member =
            Member { user: "a\u{2028}b\u{85}".to_owned(), info: Some("{\r\n\"name\":\n\"c\\nd\u{2029}\"}".to_owned()) };
        let text = object(&Event::Join { channel: "a:b", user: User::new(&member) });
        assert!(!text.contains(['\r', '\n', '\u{85}', '\u{2028}', '\u{2029}']), "{text}");
        let expected =
            json!({"event": "join", "channel": "a:b", "user": member.user, "info": {"name": "c\nd\u{2029}"}});
        assert_eq!(serde_json::from_str::<Value>(&text).unwrap(), expected);
    }
}
