//! The table of messaging patterns. Each row defines a message format and its recipients.
//!
//! The router, channel owners, Raft log, REST API, documentation, pages and CLI all read this table instead of naming
//! patterns. A new pattern therefore needs only a new row, provided that [`To`] can express its recipients. The
//! reference model in the tests specifies each pattern's guarantees independently.

pub mod envelope;
pub(crate) mod queue;
mod routing;
pub mod words;

use crate::base::text::is_same_name;
pub(crate) use routing::Routing;

/// The recipients of a message, ordered from most to fewest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum To {
    /// Every client, including the sender unless it connected with `echo=false`.
    Everyone,
    /// Every client except the sender.
    Others,
    /// The next client in round-robin order. This is the sender only if no other client is queued.
    Next,
    /// The next client in round-robin order, never the sender.
    NextOther,
    /// The sender.
    Sender,
}

/// The message format of a pattern.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Messages {
    /// Arbitrary text or bytes.
    Plain(To),
    /// JSON [requests and replies](envelope). A reply goes to the client that made the request.
    Envelopes {
        /// The recipients of requests. The sender gets an error if there are none.
        requests: To,
    },
}

impl Messages {
    /// Returns the recipients of all messages other than replies.
    pub const fn to(self) -> To {
        match self {
            Messages::Plain(to) | Messages::Envelopes { requests: to } => to,
        }
    }
}

/// The definition of a pattern.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Rules {
    /// The name in the REST API.
    pub name: &'static str,
    /// The code in the Raft log and in snapshots. It must never change. Only a work queue shares one, with pub-sub.
    pub code: u8,
    /// The cluster protocol version that introduced the pattern. Use [`PROTOCOL`](crate::settings::PROTOCOL) for a new
    /// one.
    pub since: u8,
    /// The message format and recipients.
    pub messages: Messages,
    /// A short description that follows the name in lists.
    pub about: &'static str,
    /// A description of one or two sentences for the landing page.
    pub landing: &'static str,
    /// A description of one or two sentences for the test client.
    pub client: &'static str,
}

/// Generates [`Pattern`] and its [`Rules`] from one table.
macro_rules! patterns {
    ($($pattern:ident { name: $name:literal, about: $about:literal, $($field:ident: $value:expr,)* })*) => {
        /// A channel's messaging pattern.
        #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
        #[non_exhaustive]
        pub enum Pattern {
            $(#[doc = concat!("`", $name, "`: ", $about, ".")] $pattern,)*
        }

        impl Pattern {
            /// All patterns.
            pub const ALL: [Pattern; [$($name),*].len()] = [$(Pattern::$pattern),*];

            /// Returns the pattern's definition.
            pub const fn rules(self) -> &'static Rules {
                match self {
                    $(Pattern::$pattern => const { &Rules { name: $name, about: $about, $($field: $value,)* } },)*
                }
            }
        }
    };
}

patterns! {
    Echo {
        name: "echo",
        about: "each message returns to its sender",
        code: 0,
        since: 1,
        messages: Messages::Plain(To::Sender),
        landing: "Each message returns to its sender. Useful for testing and measuring latency.",
        client: "Each message returns to its sender.",
    }
    PubSub {
        name: "pub-sub",
        about: "each message goes to every client",
        code: 1,
        since: 1,
        messages: Messages::Plain(To::Everyone),
        landing: "Each message goes to every client, including the sender unless it opts out.",
        client: "Each message goes to every client, including the sender unless it opts out.",
    }
    PushPull {
        name: "push-pull",
        about: "each message goes to one client, round-robin",
        code: 2,
        since: 1,
        messages: Messages::Plain(To::Next),
        landing: "Each message goes to one client, round-robin, so work is spread evenly.",
        client: "Each message goes to one client, round-robin. Here the first client only publishes, and the others are workers.",
    }
    ReqRepl {
        name: "req-repl",
        about: "requests go to all other clients, and replies to the requester",
        code: 3,
        since: 1,
        messages: Messages::Envelopes { requests: To::Others },
        landing: "Requests go to all other clients. Replies go only to the requester.",
        client: "Requests go to all other clients. Replies go only to the requester.",
    }
    FanInOut {
        name: "fan-in-out",
        about: "each request goes to one client, round-robin, and its reply to the requester",
        code: 4,
        since: 1,
        messages: Messages::Envelopes { requests: To::NextOther },
        landing: "Each request goes to one worker, round-robin. The reply goes to the requester.",
        client: "Each request goes to one worker, round-robin. The reply goes to the requester.",
    }
    WorkQueue {
        name: "work-queue",
        about: "each message is a task that is stored until a worker acknowledges it",
        // It is stored as pub-sub, followed by the settings of its queue.
        code: 1,
        since: 6,
        messages: Messages::Plain(To::Next),
        landing: "Each task is stored on disk until a worker acknowledges it. Failed tasks are retried.",
        client: "Each message is a task that is stored until a worker acknowledges it.",
    }
}

impl Pattern {
    /// The patterns that need no data directory.
    pub const IN_MEMORY: [Pattern; 5] =
        [Pattern::Echo, Pattern::PubSub, Pattern::PushPull, Pattern::ReqRepl, Pattern::FanInOut];

    /// Returns the name used in the REST API.
    pub const fn as_str(self) -> &'static str {
        self.rules().name
    }

    /// Returns the cluster protocol version that introduced the pattern. It labels the stored records of its channels.
    pub const fn since(self) -> u8 {
        self.rules().since
    }

    /// Returns whether the channel's owner distributes messages round-robin. In a work queue, the store leases them.
    pub const fn has_queue(self) -> bool {
        matches!(self.rules().messages.to(), To::Next | To::NextOther) && !matches!(self, Pattern::WorkQueue)
    }

    /// Returns whether a channel can have a history, which requires that all clients receive the same messages.
    pub const fn keeps_history(self) -> bool {
        matches!(self.rules().messages, Messages::Plain(To::Everyone))
    }

    /// Returns whether a client can receive a single message and leave. On a broadcast channel it would miss the
    /// others.
    pub const fn gives_single_messages(self) -> bool {
        self.has_queue() || self.has_requests()
    }

    /// Returns whether messages are requests and replies.
    pub const fn has_requests(self) -> bool {
        matches!(self.rules().messages, Messages::Envelopes { .. })
    }

    /// Parses a pattern name, ignoring case, hyphens and underscores.
    pub fn parse(text: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|pattern| is_same_name(pattern.as_str(), text))
    }

    /// Returns the pattern with this [code](Rules::code), or `None` if this version does not know it.
    pub fn of_code(code: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|pattern| pattern.rules().code == code)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::settings::PROTOCOL;

    #[test]
    fn names_parse_in_any_spelling() {
        for pattern in Pattern::ALL {
            assert_eq!(Pattern::parse(pattern.as_str()), Some(pattern));
            assert_eq!(Pattern::of_code(pattern.rules().code), Some(pattern.routing().pattern()));
        }
        for same in ["pub_sub", "PubSub", "pubsub", "PUB-SUB"] {
            assert_eq!(Pattern::parse(same), Some(Pattern::PubSub), "{same}");
        }
        for bad in ["", "pub sub", "publish", "-"] {
            assert_eq!(Pattern::parse(bad), None, "{bad}");
        }
    }

    #[test]
    fn names_and_codes_are_unique() {
        let names: BTreeSet<&str> = Pattern::ALL.map(Pattern::as_str).into();
        let codes: BTreeSet<u8> = Pattern::ALL.map(|pattern| pattern.rules().code).into();
        assert_eq!((names.len(), codes.len()), (Pattern::ALL.len(), Routing::ALL.len()));
        assert!(Pattern::ALL.iter().all(|pattern| (1..=PROTOCOL).contains(&pattern.rules().since)));
    }

    /// The patterns' codes are stored in the logs and snapshots of every release.
    #[test]
    fn codes_of_released_patterns_are_stable() {
        let released = ["echo", "pub-sub", "push-pull", "req-repl", "fan-in-out"];
        for (code, name) in released.into_iter().enumerate() {
            assert_eq!(Pattern::parse(name).map(|pattern| pattern.rules().code), Some(code as u8), "{name}");
        }
    }
}
