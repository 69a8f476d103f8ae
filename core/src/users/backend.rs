//! The field `authorize` of a namespace, and the requests and responses with which its backend is asked for rights.

use std::time::Duration;

use serde::Serialize;
use serde_json::{Value, json};

use super::json::Node;
use super::rules::NOTHING;
use crate::auth::identity::{Identity, Rights};
use crate::auth::tokens::Permissions;
use crate::base::error_list::ErrorList;
use crate::base::time::rfc_3339;
use crate::base::{duration, text};
use crate::model::name::ChannelName;
use crate::settings::AuthorizeSecrets;
use crate::webhook::{CALL_TIMEOUT, Url, UrlRequest, UrlResponse, signature};

/// The size limit of a backend's response to a request for rights.
pub const AUTHORIZE_BYTES_MAX: usize = 64 << 10;

const CACHE_DEFAULT: Duration = Duration::from_secs(60);
const CACHE_MAX: Duration = Duration::from_secs(3_600);
/// For how long a refusal is reused at most.
const REFUSAL_CACHE_MAX: Duration = Duration::from_secs(5);
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(2);
const TIMEOUT_MAX: Duration = Duration::from_secs(5);
/// How long a client's request stays open for a late response, from when it was sent.
pub(crate) const OPEN_TIME_MAX: Duration = Duration::from_secs(15);
// A request must become overdue before it ends, and must end before its host gives it up.
const _: () =
    assert!(TIMEOUT_MAX.as_secs() < OPEN_TIME_MAX.as_secs() && OPEN_TIME_MAX.as_secs() < CALL_TIMEOUT.as_secs());

/// Where and how a namespace asks for rights.
#[derive(Clone, Debug)]
pub(crate) struct Endpoint {
    pub(crate) url: Url,
    pub(crate) timeout: Duration,
    cache: Duration,
}

/// What an operator is shown of an [`Endpoint`]. Durations are in milliseconds.
#[derive(Debug, Serialize)]
pub(super) struct EndpointSummary<'a> {
    /// Without its query, which may hold a secret.
    url: &'a str,
    cache: u64,
    timeout: u64,
}

impl Endpoint {
    pub(super) fn parse(node: &Node) -> Result<Self, String> {
        let mut errors = ErrorList::default();
        let [url, cache, timeout] = node
            .known_fields(["url", "cache", "timeout"], |_| None, &mut errors)
            .map(|field| field.and_then(Node::non_null));
        // An unknown field may be the missing one.
        if url.is_none() && errors.is_empty() {
            errors.add(node.error("the field \"url\" is missing"));
        }
        let read = |node: Option<Node>, default, parse: fn(&str) -> _, range, allowed| {
            let Some(node) = node else { return Ok(default) };
            let millis = duration::within(parse(&node.text()), &range);
            millis.map(Duration::from_millis).map_err(|error| node.expected(&error.expected(allowed)))
        };
        let (cache_ms, timeout_ms) = (0..=CACHE_MAX.as_millis() as u64, 1..=TIMEOUT_MAX.as_millis() as u64);
        let url = url.and_then(|url| errors.check(Url::parse(&url.text()).map_err(|why| url.error(why))));
        let cache = errors.check(read(cache, CACHE_DEFAULT, duration::millis, cache_ms, "a duration from 0 to \"1h\""));
        let timeout =
            read(timeout, TIMEOUT_DEFAULT, duration::timeout_millis, timeout_ms, "a duration from \"1ms\" to \"5s\"");
        match (url, cache, errors.check(timeout)) {
            (Some(url), Some(cache), Some(timeout)) => errors.finish(Endpoint { url, cache, timeout }),
            _ => Err(errors.into_text()),
        }
    }

    /// For how long a response is reused.
    pub(crate) fn cache_time(&self, backend_rights: Permissions) -> Duration {
        if backend_rights == NOTHING { self.cache.min(REFUSAL_CACHE_MAX) } else { self.cache }
    }

    pub(super) fn summary(&self) -> EndpointSummary<'_> {
        EndpointSummary {
            url: self.url.as_str().split('?').next().unwrap_or_default(),
            cache: self.cache.as_millis() as u64,
            timeout: self.timeout.as_millis() as u64,
        }
    }
}

/// A signed request for a user's rights. `millis` is the Unix time.
pub(crate) fn request<'a>(
    url: &Url,
    secrets: &AuthorizeSecrets,
    (id, millis): (String, u64),
    identity: &Identity,
    channels: impl Iterator<Item = &'a ChannelName>,
) -> UrlRequest {
    let claims = if let Rights::Rules(claims) = identity.rights() { claims } else { &Value::Null };
    let channels: Vec<&str> = channels.map(ChannelName::as_str).collect();
    let data = json!({"user": &**identity.user(), "claims": claims, "channels": channels});
    let body = json!({"type": "authorize", "timestamp": rfc_3339(Duration::from_millis(millis)), "data": data});
    let (body, seconds) = (body.to_string(), millis / 1_000);
    let signatures: Vec<String> = secrets.keys().map(|key| signature(&key, &id, seconds, body.as_bytes())).collect();
    let headers =
        [("webhook-id", id), ("webhook-timestamp", seconds.to_string()), ("webhook-signature", signatures.join(" "))];
    UrlRequest { wants_body: true, ..UrlRequest::post(url, &headers, body.as_bytes().into()) }
}

/// Returns the rights on each of the channels. An error never quotes the response, because clients see it.
pub(crate) fn read_response<'a>(
    response: &UrlResponse,
    channels: impl Iterator<Item = &'a ChannelName>,
) -> Result<Vec<Permissions>, String> {
    match response.status {
        200..300 if response.body.len() > AUTHORIZE_BYTES_MAX => return Err("the response exceeds 64 KiB".to_owned()),
        status @ 200..300 if response.body.is_empty() => return Err(format!("HTTP status {status} without a body")),
        200..300 => {}
        status @ 300..400 => return Err(format!("HTTP status {status}; redirects are not followed")),
        status => return Err(format!("HTTP status {status}")),
    }
    let json = text::decode(&response.body).ok().and_then(|json| serde_json::from_str(&json).ok());
    let body: Value = json.ok_or("the response is not JSON")?;
    // PHP encodes an empty map as an array.
    let granted =
        body.get("may").filter(|granted| granted.is_object() || granted.as_array().is_some_and(Vec::is_empty));
    let granted = granted.ok_or("the response has no object \"may\"")?;
    let invalid = || "the rights on a channel must be a list of \"receive\" and \"send\"".to_owned();
    channels
        .map(|channel| read_rights(granted.get(channel.as_str()).unwrap_or(&Value::Null)).ok_or_else(invalid))
        .collect()
}

fn read_rights(words: &Value) -> Option<Permissions> {
    if words.is_null() {
        return Some(NOTHING);
    }
    words.as_array()?.iter().try_fold(NOTHING, |granted, word| match word.as_str()? {
        "receive" => Some(Permissions { receive: true, ..granted }),
        "send" => Some(Permissions { send: true, ..granted }),
        _ => None,
    })
}
