//! Hooks: URLs that a channel calls with its messages.
//!
//! A hook is a reader of a history whose place the cluster keeps. It gets every message behind that place in order and at least once:
//! there is one request under way, and the next one follows an answer of success. What is asked again comes with the same
//! `webhook-id`, so that a receiver can tell.
//!
//! | room | what is in it |
//! |---|---|
//! | `url` | the URLs that a hook may have |
//! | `address` | the addresses that may be called: the relay is no way into a private network |
//! | `agreed` | all hooks, as the nodes have agreed on them |
//! | `options` | custom headers, Basic auth and the body format |
//! | `pause` | how a work queue's webhook waits out an outage |
//! | `pusher_urls` | the URLs in `WRS_PUSHER_HOOK` |
//! | `signing` | keys, and signatures as Standard Webhooks 1.0 has them |
//! | `body`, `request` | what is sent |
//! | `delivery`, `retry` | one hook's way: what is sent next, when, and when again |
//!
//! **The way of the data.** The catalogue holds what all nodes have agreed on, a `Hook`: where it leads, how it signs, and the place
//! that it begins at. The channel's *home* delivers, as it has the history. How far it has come is a [`Mark`], which lies beside the two
//! copies of the history: the home writes down which messages it is about to send, and sends them once its heir knows. So whichever
//! node dies, the next home sends just these again, under the same `webhook-id`, or goes on behind them.
//!
//! ```text
//! home                              heir                  receiver
//!  | Mark { at 7, next up to 9 } --> |                        |
//!  | <--------------------- Marked - |                        |
//!  | POST 8, 9 ---------------------------------------------> |
//!  | <------------------------------------------------- 200 - |
//!  | Mark { at 9, next up to 12 } -> |                        |
//! ```
//!
//! Nothing here sends anything, reads a clock or draws a random number.

mod address;
mod agreed;
mod body;
mod delivery;
mod options;
mod pause;
mod pusher_urls;
mod request;
mod retry;
mod signing;
mod url;

use std::fmt;

use crate::base::cursor::{Cursor, LogId};

pub use address::is_public;
pub use agreed::Unchanged;
pub(crate) use agreed::{HookChange, Hooks};
pub(crate) use body::{put_closed, put_head};
pub use body::{put_gap, put_messages};
pub use delivery::{Ahead, Answered, Delivery, LastTry, Step};
pub(crate) use delivery::{RETRY, RETRY_AFTER_MAX, describe_status};
pub(crate) use options::{BasicAuth, BodyFormat, Headers, PushOptions, RequestOptions};
pub(crate) use pause::Pause;
pub(crate) use pusher_urls::pusher_urls;
pub use request::{ANSWER_BYTES_MAX, CALL_TIMEOUT, CallId, Callable, UrlAnswer, UrlRequest};
pub use retry::retry_after;
pub use signing::{KEY_BYTES, Key, signature};
pub use url::{URL_BYTES_MAX, Url};

/// The most hooks of one channel.
pub const HOOKS_PER_CHANNEL_MAX: usize = 1_024;
/// The same for a work queue.
pub(crate) const HOOKS_PER_QUEUE_MAX: usize = 16;
/// The most messages in one request.
pub const BATCH_SIZE_MAX: u64 = 1_000;
/// The longest time that messages wait for others, in milliseconds.
pub const BATCH_DELAY_MS_MAX: u64 = 60_000;
/// How long a key that was replaced still signs beside the new one, in milliseconds: a day.
pub const OLD_KEY_MS: u64 = 86_400_000;

/// A hook, unique within its channel.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct HookId(pub u64);

impl HookId {
    /// Reads what `Display` writes, in whatever case.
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

/// How messages are gathered into one request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Batch {
    /// The most messages in one request, 1 to [`BATCH_SIZE_MAX`].
    pub size: u64,
    /// How long the first of them waits for others, in milliseconds, at most [`BATCH_DELAY_MS_MAX`].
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
    /// `None` sends one message per request, which is then not in a list.
    pub(crate) batch: Option<Batch>,
    /// The cursor after which delivery starts.
    pub(crate) start: Cursor,
    /// Counts its changes.
    pub(crate) version: u64,
    /// The version that last set `start`. A [`Mark`] from before that is void.
    pub(crate) turn: u64,
    /// Whether it is no longer called, because every request has failed for a day.
    pub(crate) is_disabled: bool,
    pub(crate) options: RequestOptions,
}

impl Hook {
    /// A new webhook with the default settings. Its start is set later.
    pub(crate) fn new(url: Url, key: Key) -> Self {
        let (start, options) = (Cursor { edition: LogId::of_bits(0), offset: 0 }, Default::default());
        Hook { url, key, old_key: None, batch: None, start, version: 0, turn: 0, is_disabled: false, options }
    }

    /// The most webhooks that its channel can have.
    pub(crate) fn siblings_max(&self) -> usize {
        if self.options.push.is_some() { HOOKS_PER_QUEUE_MAX } else { HOOKS_PER_CHANNEL_MAX }
    }

    /// A request with the headers of Standard Webhooks. `millis` is the time since 1970.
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

/// How far a hook has come. It lies beside both copies of the channel's history.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Mark {
    /// The webhook's `turn` when it was made.
    pub turn: u64,
    /// The receiver has all up to here.
    pub at: Cursor,
    /// What is sent next, or is being sent.
    pub next: Option<Parcel>,
    /// When the failures began that have not ended, in milliseconds since 1970; 0 if the last request was a success.
    pub failing_since: u64,
}

/// What one request holds: everything from the hook's place up to `end`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Parcel {
    /// The place behind it.
    pub end: Cursor,
    /// What it tells.
    pub what: Contents,
}

/// What a request tells.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Contents {
    /// Messages.
    Messages,
    /// So many messages are missing; `None` where nobody can know.
    Gap(Option<u64>),
}

impl Mark {
    /// The mark of a hook that has sent nothing yet.
    pub(crate) fn initial(hook: &Hook) -> Self {
        Mark { turn: hook.turn, at: hook.start, next: None, failing_since: 0 }
    }

    /// What the request for a parcel is known by: the same at each try, on whichever node, and never the same for other contents.
    pub fn name(&self, hook: HookId, parcel: &Parcel) -> String {
        let kind = if parcel.what == Contents::Messages { "msg" } else { "gap" };
        format!("{kind}_{hook}_{}_{}_{}", self.turn, self.at, parcel.end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hooks_id_reads_what_it_writes() {
        let id = HookId(0xAB_CDEF);
        assert_eq!(id.to_string(), "0000000000abcdef");
        assert_eq!(HookId::parse("0000000000ABCdef"), Some(id));
        for other in ["", "abcdef", "+000000000abcdef", "00000000000abcdef", "000000000abcdefg"] {
            assert_eq!(HookId::parse(other), None, "{other}");
        }
    }
}
