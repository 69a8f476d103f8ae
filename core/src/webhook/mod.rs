//! Webhooks: URLs to which a channel's messages are delivered.
//!
//! A webhook is a reader of a history whose cursor the cluster stores. It receives every message after that cursor, in order and at
//! least once. One request is in flight at a time, and the next one is sent after a successful response. A retry has the same
//! `webhook-id`, so the receiver can detect duplicates.
//!
//! | Module | Contents |
//! |---|---|
//! | `url` | parsing and validation of webhook URLs |
//! | `address` | the addresses that may be called, which keeps requests out of private networks |
//! | `catalogue` | all webhooks, as stored in the catalogue |
//! | `options` | custom headers, Basic auth and the body format |
//! | `push_rate` | how fast a work queue's webhook sends, and how it waits out an outage |
//! | `pusher_urls` | the URLs in `WRS_PUSHER_HOOK` |
//! | `signing` | keys and signatures according to Standard Webhooks 1.0 |
//! | `body`, `request` | the requests and their bodies |
//! | `delivery`, `retry` | the state machine of one webhook: what to send next, when to send it, and when to retry |
//!
//! **Data flow.** The catalogue holds a `Hook`, on which all nodes agree: the URL, the signing keys and the start cursor. The
//! channel's primary delivers, because it has the history. Its progress is a [`ConsumerOffset`], which is stored with both logs of the
//! history. The primary records which messages it is about to send, and sends them once the replica has that record. If either
//! node fails, the next primary resends exactly these messages with the same `webhook-id`, or continues after them.
//!
//! ```text
//! primary                           replica               receiver
//!  | offset: at 7, next up to 9 ---> |                        |
//!  | <----------------- replicated - |                        |
//!  | POST 8, 9 ---------------------------------------------> |
//!  | <------------------------------------------------- 200 - |
//!  | offset: at 9, next up to 12 --> |                        |
//! ```
//!
//! This module performs no I/O, reads no clock and generates no random numbers.

mod address;
mod body;
mod catalogue;
mod delivery;
mod options;
mod push_rate;
mod pusher_urls;
mod request;
mod retry;
mod signing;
mod url;

use std::fmt;

use crate::base::cursor::{Cursor, LogId};

pub(crate) use body::{put_closed, put_head, raw_body};
pub(crate) use body::{put_gap, put_messages};
pub(crate) use catalogue::Unchanged;
pub(crate) use catalogue::{HookChange, Hooks};
pub(crate) use delivery::{Ahead, Delivery, LastTry, RequestOutcome, Step};
pub(crate) use delivery::{RETRY, RETRY_AFTER_MAX, describe_status};
pub(crate) use options::{BasicAuth, BodyFormat, Headers, PushOptions, RequestOptions};
pub(crate) use push_rate::{Attempt, PushRate};
pub(crate) use pusher_urls::pusher_urls;
pub use request::{CALL_PROGRESS_BYTES, CALL_TIMEOUT, CallId, Callable, RESPONSE_BYTES_MAX, UrlRequest, UrlResponse};
pub(crate) use retry::retry_after;
pub use signing::signature;
pub(crate) use signing::{KEY_BYTES, Key};
#[cfg(test)]
pub(crate) use url::URL_BYTES_MAX;
pub use url::Url;
pub(crate) use url::UrlError;

/// The maximum number of webhooks per channel.
pub const HOOKS_PER_CHANNEL_MAX: usize = 1_024;
/// The maximum number of webhooks per work queue.
pub(crate) const HOOKS_PER_QUEUE_MAX: usize = 16;
/// The maximum number of messages per request.
pub(crate) const BATCH_SIZE_MAX: u64 = 1_000;
/// The maximum time that messages wait for a batch to fill, in milliseconds.
pub(crate) const BATCH_DELAY_MS_MAX: u64 = 60_000;
/// How long a replaced key still signs requests alongside the new one, in milliseconds (one day).
pub(crate) const OLD_KEY_MS: u64 = 86_400_000;

/// The id of a webhook, unique within its channel.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct HookId(pub u64);

impl HookId {
    /// Parses the output of `Display`, ignoring case.
    pub fn parse(text: &str) -> Option<Self> {
        let is_plain = text.len() == 16 && text.bytes().all(|digit| digit.is_ascii_hexdigit());
        is_plain.then(|| u64::from_str_radix(text, 16).ok()).flatten().map(HookId)
    }
}

impl fmt::Display for HookId {
    /// Sixteen lower-case hexadecimal digits.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// How messages are batched into one request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Batch {
    /// The maximum number of messages per request, from 1 to [`BATCH_SIZE_MAX`].
    pub size: u64,
    /// How long the first message waits for the batch to fill, in milliseconds. At most [`BATCH_DELAY_MS_MAX`].
    pub delay_ms: u64,
}

/// A webhook's record in the catalogue.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Hook {
    pub(crate) url: Url,
    /// The key that signs its requests.
    pub(crate) key: Key,
    /// The previous key, and the Unix time in milliseconds until which it signs too.
    pub(crate) old_key: Option<(Key, u64)>,
    /// With `None`, each request carries one message, which is not wrapped in an array.
    pub(crate) batch: Option<Batch>,
    /// The cursor after which delivery starts.
    pub(crate) start: Cursor,
    /// Incremented by every change.
    pub(crate) version: u64,
    /// The version that last set `start`. A [`ConsumerOffset`] with a different `turn` is stale.
    pub(crate) turn: u64,
    /// Whether delivery has stopped because every request has failed for a day.
    pub(crate) is_disabled: bool,
    pub(crate) options: RequestOptions,
}

impl Hook {
    /// A new webhook with the default settings. Its start is set later.
    pub(crate) fn new(url: Url, key: Key) -> Self {
        let (start, options) = (Cursor { log_id: LogId::of_bits(0), offset: 0 }, Default::default());
        Hook { url, key, old_key: None, batch: None, start, version: 0, turn: 0, is_disabled: false, options }
    }

    /// Returns the maximum number of webhooks that this webhook's channel can have.
    pub(crate) fn siblings_max(&self) -> usize {
        if self.options.push.is_some() { HOOKS_PER_QUEUE_MAX } else { HOOKS_PER_CHANNEL_MAX }
    }

    /// Builds a request with the headers of Standard Webhooks. `millis` is the current Unix time.
    pub(crate) fn signed_request(&self, id: String, body: bytes::BytesMut, millis: u64) -> UrlRequest {
        let seconds = millis / 1_000;
        let mut signed = signature(&self.key.0, &id, seconds, &body);
        if let Some((old, _)) = self.old_key.as_ref().filter(|(_, until)| millis < *until) {
            signed = format!("{signed} {}", signature(&old.0, &id, seconds, &body));
        }
        let headers = [("webhook-id", id), ("webhook-timestamp", seconds.to_string()), ("webhook-signature", signed)];
        UrlRequest::post(&self.url, &headers, body)
    }

    #[cfg(test)]
    pub(crate) fn for_tests() -> Self {
        Hook::new(Url::parse("http://a/b").unwrap(), Key([1; KEY_BYTES]))
    }
}

/// The delivery progress of a webhook. It is stored with the channel's history on both the primary and the replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ConsumerOffset {
    /// The webhook's `turn` when this offset was created.
    pub turn: u64,
    /// The receiver has acknowledged everything up to this cursor.
    pub at: Cursor,
    /// The request that is planned or in flight.
    pub next: Option<DeliveryRange>,
    /// When the current series of failures began, in milliseconds since 1970, or 0 if the last request succeeded.
    pub failing_since: u64,
}

/// The range that one request covers: everything from the webhook's cursor up to `end`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DeliveryRange {
    /// The cursor at the end of the range.
    pub end: Cursor,
    /// Whether the range holds messages or a gap.
    pub what: Contents,
}

/// The kind of content in a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Contents {
    /// Messages.
    Messages,
    /// A gap, with the number of missing messages, or `None` if that is unknown.
    Gap(Option<u64>),
}

impl ConsumerOffset {
    /// Returns the offset of a webhook that has not sent anything yet.
    pub(crate) fn initial(hook: &Hook) -> Self {
        ConsumerOffset { turn: hook.turn, at: hook.start, next: None, failing_since: 0 }
    }

    /// Returns the `webhook-id` for a delivery range. It is the same for every attempt on every node, and differs for different contents.
    pub fn name(&self, hook: HookId, range: &DeliveryRange) -> String {
        let kind = if range.what == Contents::Messages { "msg" } else { "gap" };
        format!("{kind}_{hook}_{}_{}_{}", self.turn, self.at, range.end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_webhook_id_round_trips() {
        let id = HookId(0xAB_CDEF);
        assert_eq!(id.to_string(), "0000000000abcdef");
        assert_eq!(HookId::parse("0000000000ABCdef"), Some(id));
        for other in ["", "abcdef", "+000000000abcdef", "00000000000abcdef", "000000000abcdefg"] {
            assert_eq!(HookId::parse(other), None, "{other}");
        }
    }
}
