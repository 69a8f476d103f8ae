//! Generates the error responses of each operation in the OpenAPI document.
//!
//! An operation's `responses` have one field `"{{errors}}"`, which lists its errors. Each entry is one of these:
//!
//! - An error code, such as `queue-full`. Its statuses and its meaning come from [`ERROR_CODES`].
//! - A status and a code, such as `410 closed`, if the operation returns only one of the code's statuses.
//! - A status and a sentence, for an error without a code.
//! - The name of one of the [`GROUPS`].

use http::StatusCode;
use serde_json::{Deserializer, Value, json};
use wrs_core::unstable::errors::{ERROR_CODES, ErrorDescription};

const PLACEHOLDER: &str = "\"{{errors}}\": ";

/// The entries that several operations share.
#[rustfmt::skip]
const GROUPS: &[(&str, &[&str])] = &[
    ("BadRequest", &["400 Malformed JSON, or an invalid field or parameter. `detail` names it."]),
    ("Unauthorized", &["401 A token is missing or invalid."]),
    ("NoApiToken", &["403 The server has no API token. Set `WRS_AUTH=true` and `WRS_AUTH_TOKEN`."]),
    ("ForeignOrigin", &["403 The `Origin` is not allowed."]),
    ("NoChannel", &["404 The channel does not exist.", "no-channel"]),
    ("NoHook", &["404 The webhook does not exist, or `WRS_HOOKS` is not enabled."]),
    ("NoOutbox", &["404 This node has no outbox."]),
    ("WrongType", &["415 Use `application/json`, `text/plain` or `application/x-www-form-urlencoded`, or no `Content-Type`."]),
    ("MessageSize", &["413 A message exceeds `WRS_MAX_MESSAGE_SIZE`, or the namespace's `maxMessageSize` for users.", "too-large"]),
    ("CreationRate", &["429 This IP address has exceeded the channel creation rate limit."]),
    ("ClientLimit", &["429 The channel's `clientLimit` or the limit per IP address is reached."]),
    ("Unavailable", &["503 A limit is reached, the node is stopping, or the cluster has no leader. Repeat the request. Only creation on \
                       first use, a `PATCH`, or a deletion or revocation on relays may have happened."]),
    ("FateUnknown", &["504 Timed out. The change may or may not have been applied."]),
    ("Write", &["malformed", "ForeignOrigin", "413 The body is too large. `detail` names the limit."]),
    ("Jwt", &["token-missing", "token-invalid", "token-expired", "token-revoked", "keys-unavailable", "revocations-unavailable"]),
    ("Channel", &["bad-name", "Unauthorized", "Jwt", "NoChannel", "Unavailable"]),
    ("Rights", &["Jwt", "403 The token does not grant this operation.", "authorize-unavailable",
                 "429 The user causes too many requests for rights to your backend."]),
    ("Storage", &["storage-unavailable", "storage-full", "504 not-confirmed"]),
    ("Create", &["needs-data-dir", "503 too-many-channels", "too-many-feeds", "Storage"]),
    ("FirstUse", &["too-many-channels", "needs-data-dir"]),
    ("Subscribe", &["Rights", "may-not-receive", "ForeignOrigin", "ClientLimit", "presence-full", "FirstUse"]),
    ("Publish", &["Rights", "may-not-send", "other-user", "malformed", "MessageSize", "rate-limit", "feed", "outcome-unknown",
                  "FirstUse", "Storage"]),
];

/// One reason for a status.
#[derive(PartialEq)]
struct Cause<'a> {
    status: u16,
    code: Option<&'a str>,
    /// Markdown.
    meaning: &'a str,
}

/// Replaces each placeholder with its responses. This edits the text, because parsing the document would sort its fields.
pub(super) fn fill(document: &str) -> String {
    let mut parts = document.split(PLACEHOLDER);
    let mut filled = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let mut values = Deserializer::from_str(part).into_iter::<Value>();
        let entries = values.next().and_then(Result::ok).unwrap_or_default();
        let mut causes = Vec::new();
        for entry in entries.as_array().into_iter().flatten().filter_map(Value::as_str) {
            collect(entry, &mut causes);
        }
        let responses: Vec<String> = (400..600).filter_map(|status| response(status, &causes)).collect();
        filled.push_str(&responses.join(", "));
        filled.push_str(part.get(values.byte_offset()..).unwrap_or_default());
    }
    filled
}

/// Adds the causes that an entry stands for, unless they are listed already.
fn collect<'a>(entry: &'a str, causes: &mut Vec<Cause<'a>>) {
    if let Some((_, entries)) = GROUPS.iter().find(|(name, _)| *name == entry) {
        for entry in *entries {
            collect(entry, causes);
        }
        return;
    }
    let (status, text) = entry.split_once(' ').map_or((None, entry), |(status, text)| (status.parse().ok(), text));
    let error = ERROR_CODES.iter().find(|error| error.code == text);
    let statuses = if status.is_some() { status.as_slice() } else { error.map_or(&[][..], |error| error.statuses) };
    debug_assert!(!statuses.is_empty(), "{entry} is neither an error code nor a group");
    for &status in statuses {
        let (code, meaning) = error.map_or((None, text), |&ErrorDescription { code, cause, .. }| (Some(code), cause));
        let cause = Cause { status, code, meaning };
        if !causes.contains(&cause) {
            causes.push(cause);
        }
    }
}

/// Renders the field for one status, or returns `None` if it has no cause.
fn response(status: u16, causes: &[Cause<'_>]) -> Option<String> {
    let (coded, plain): (Vec<_>, Vec<_>) =
        causes.iter().filter(|cause| cause.status == status).partition(|cause| cause.code.is_some());
    let first = coded.first().or(plain.first())?;
    let lines = plain.iter().chain(&coded).map(|cause| match cause.code {
        Some(code) => format!("- `{code}`: {}", link_to_manual(cause.meaning)),
        None => format!("- {}", cause.meaning),
    });
    let title = StatusCode::from_u16(status).ok()?.canonical_reason();
    let mut example = json!({ "type": "about:blank", "title": title, "status": status, "detail": "…", "message": "…" });
    if let Some(code) = first.code {
        example.as_object_mut()?.insert("code".to_owned(), code.into());
    }
    let retry_after = json!({ "required": status == 503, "description": "Seconds to wait before retrying.", "schema": { "type": "integer" } });
    let headers = match status {
        401 => json!({ "WWW-Authenticate": { "required": true, "schema": { "type": "string" } } }),
        426 => {
            json!({ "Upgrade": { "schema": { "const": "websocket" } }, "Sec-WebSocket-Version": { "schema": { "const": "13" } } })
        }
        429 | 503 => json!({ "Retry-After": retry_after }),
        _ => json!({}),
    };
    let description = lines.collect::<Vec<_>>().join("\n");
    let problem = json!({ "schema": { "$ref": "#/components/schemas/Problem" }, "example": example });
    let response =
        json!({ "description": description, "headers": headers, "content": { "application/problem+json": problem } });
    Some(format!("\"{status}\": {response}"))
}

/// Points links such as `users.md#rights` to the manual that the server shows.
fn link_to_manual(markdown: &str) -> String {
    markdown.replace("](", "](readme#").replace(".md#", "/").replace(".md)", ")")
}
