//! The JSON format of requests and replies, as used by `req` and `reply`.
//!
//! The relay adds `origin` to a request, and routes a reply to the client that its `origin` names. These commands put their
//! payload in `data`. `req` gives each request an `id` that `reply` returns, so that a late reply is not mistaken for the reply
//! to the next request.

use std::borrow::Cow;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use wrs_core::unstable::pattern::{Pattern, words};
use wrs_core::unstable::text;

use crate::socket::Received;

/// A message in a pattern with requests. `data` and `id` are preserved verbatim.
#[derive(Serialize, Deserialize, Clone, Debug)]
pub(crate) struct Envelope<'a> {
    /// `request`, `reply`, or `error` from the relay itself.
    #[serde(rename = "type", borrow)]
    pub(crate) kind: Cow<'a, str>,
    /// The client that sent the request.
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    pub(crate) origin: Option<Cow<'a, str>>,
    /// The requester's id for the request.
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    pub(crate) id: Option<&'a RawValue>,
    /// The payload.
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    pub(crate) data: Option<&'a RawValue>,
    /// The code of an error.
    #[serde(borrow, default, skip_serializing)]
    pub(crate) code: Option<Cow<'a, str>>,
    /// The description of an error.
    #[serde(borrow, default, skip_serializing)]
    pub(crate) message: Option<Cow<'a, str>>,
}

impl<'a> Envelope<'a> {
    /// Parses a message. Returns `None` if it is not an envelope.
    pub(crate) fn read(message: &'a [u8]) -> Option<Envelope<'a>> {
        serde_json::from_slice(message).ok()
    }

    /// Builds the reply to this request.
    pub(crate) fn reply(&self, data: Option<&RawValue>) -> String {
        let reply = Envelope { kind: "reply".into(), data, origin: self.origin.clone(), ..self.clone() };
        serde_json::to_string(&reply).unwrap_or_default()
    }

    /// Describes the error, if this is an error message.
    pub(crate) fn error_text(&self) -> Option<String> {
        let code = self.code.as_ref().filter(|_| self.kind == "error")?;
        Some(format!("the node returned the error {code}: {}", self.message.as_deref().unwrap_or_default()))
    }
}

/// Describes the error, if a received message is an error message.
pub(crate) fn error_text_in(message: &Received) -> Option<String> {
    match message {
        Received::Text(text) => Envelope::read(text.as_bytes())?.error_text(),
        Received::Binary(_) => None,
    }
}

/// Whether a received message is the error for one that has exceeded a namespace's quota, or the limit of its bridge.
pub(crate) fn is_quota_error(message: &Received) -> bool {
    let Received::Text(text) = message else { return false };
    Envelope::read(text.as_bytes()).is_some_and(|envelope| {
        envelope.kind == "error" && matches!(envelope.code.as_deref(), Some("too-large" | "rate-limit"))
    })
}

/// An encoded request, and the id that its replies carry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Request {
    /// The message.
    pub(crate) text: String,
    /// `None` if the user supplied the whole envelope, including any id.
    pub(crate) id: Option<u64>,
}

impl Request {
    /// Wraps `data` in a request. A complete request is left unchanged, and data that is not JSON becomes a JSON string.
    pub(crate) fn new(data: &str, id: u64) -> Request {
        let data = text::unmarked(data);
        if Envelope::read(data.as_bytes()).is_some_and(|envelope| envelope.kind == "request") {
            return Request { text: data.to_owned(), id: None };
        }
        let text = format!(r#"{{"type":"request","id":{id},"data":{}}}"#, json_or_text(data));
        Request { text, id: Some(id) }
    }

    /// Whether a reply belongs to this request. The ids are compared only if both have one.
    pub(crate) fn matches_reply(&self, reply: &Envelope<'_>) -> bool {
        match (self.id, reply.id) {
            (Some(ours), Some(theirs)) => theirs.get() == ours.to_string(),
            _ => true,
        }
    }
}

/// The warning for a channel whose pattern has no requests.
pub(crate) fn no_requests(id: &str, pattern: Pattern) -> String {
    let instead = words::fill("use connect or pub, or create a {{patterns with requests: or}} channel", "");
    format!("channel {id} uses the {} pattern, which does not support requests: {instead}", pattern.as_str())
}

/// Returns valid JSON verbatim, and encodes anything else as a JSON string.
pub(crate) fn json_or_text(data: &str) -> Box<RawValue> {
    let json = RawValue::from_string(text::trim(data).to_owned());
    json.or_else(|_| serde_json::value::to_raw_value(text::unmarked(data)))
        .unwrap_or_else(|_| RawValue::NULL.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_is_json_as_written_or_text() {
        for (data, written) in [
            ("5", "5"),
            (" {\"b\" : 1.0, \"a\":[]} ", "{\"b\" : 1.0, \"a\":[]}"),
            ("\u{feff}{\"a\":1}\r\n", "{\"a\":1}"),
            ("\u{feff}hello", r#""hello""#),
            ("hello \"you\"", r#""hello \"you\"""#),
            ("", r#""""#),
        ] {
            let request = Request::new(data, 7);
            assert_eq!(request.text, format!(r#"{{"type":"request","id":7,"data":{written}}}"#));
        }
    }

    #[test]
    fn a_complete_request_is_sent_unchanged() {
        let whole = r#"{"type":"request", "what":1}"#;
        assert_eq!(Request::new(whole, 7), Request { text: whole.into(), id: None });
        assert!(Request::new(r#"{"type":"other"}"#, 7).text.contains(r#""data":{"type":"other"}"#));
    }

    #[test]
    fn a_reply_goes_to_the_origin_with_its_id_and_data_unchanged() {
        let message = br#"{"origin":"\u0061b","type":"request","id":1.50,"data":{"b":1,"a":2}}"#;
        let request = Envelope::read(message).unwrap();
        assert_eq!(request.reply(request.data), r#"{"type":"reply","origin":"ab","id":1.50,"data":{"b":1,"a":2}}"#);
        assert_eq!(request.reply(None), r#"{"type":"reply","origin":"ab","id":1.50}"#);
    }

    #[test]
    fn a_late_reply_is_not_taken_for_the_next_one() {
        let request = Request::new("1", 2);
        let is_match = |reply: &str| request.matches_reply(&Envelope::read(reply.as_bytes()).unwrap());
        assert!(is_match(r#"{"type":"reply","id":2}"#) && is_match(r#"{"type":"reply"}"#));
        assert!(!is_match(r#"{"type":"reply","id":1}"#) && !is_match(r#"{"type":"reply","id":"2"}"#));
    }

    #[test]
    fn only_error_messages_describe_an_error() {
        let error_text = |message: &str| Envelope::read(message.as_bytes()).and_then(|envelope| envelope.error_text());
        let error = r#"{"type":"error","code":"no-recipient","message":"nobody is there"}"#;
        assert_eq!(error_text(error).as_deref(), Some("the node returned the error no-recipient: nobody is there"));
        assert_eq!(error_text(r#"{"type":"reply","code":"x"}"#), None);
        assert_eq!(error_text("[]"), None);
    }
}
