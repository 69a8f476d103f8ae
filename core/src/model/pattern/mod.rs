//! The messaging patterns, one row each: what its messages are, and whom they go to.
//!
//! Whatever depends on a pattern reads its row and names no pattern: the router, the homes, the log, the REST API and its
//! documents, the pages and the client commands. So a new pattern is a new row, as long as its messages go where [`To`] can say.
//! What its users are promised stands a second time, in other words, in the model that the tests compare a node with.

pub mod envelope;
pub mod queue;
pub mod words;

use crate::base::text::is_same_name;

/// Whom a message goes to, from the widest reach to the narrowest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum To {
    /// Every client; its sender too, unless that has connected with `echo=false`.
    Everyone,
    /// Every client but its sender.
    Others,
    /// The client at the head of the queue. Its sender gets it back if nobody else stands there.
    Next,
    /// The client at the head of the queue, but never its sender.
    NextOther,
    /// Its sender.
    Sender,
}

/// What the messages of a pattern are.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Messages {
    /// Any text or bytes.
    Plain(To),
    /// JSON objects that are [requests or replies](envelope). A reply goes to the client whose request it answers.
    Envelopes {
        /// Whom requests go to. Their sender is told when that is nobody.
        requests: To,
    },
}

impl Messages {
    /// Whom all messages go to that are no replies.
    pub const fn to(self) -> To {
        match self {
            Messages::Plain(to) | Messages::Envelopes { requests: to } => to,
        }
    }
}

/// Everything that sets one pattern apart from the others.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Rules {
    /// The name in the REST API.
    pub name: &'static str,
    /// The number in the log and in snapshots. It never changes, and no other pattern may ever have it.
    pub code: u8,
    /// The version of the cluster's protocol that brought the pattern: [`PROTOCOL`](crate::config::PROTOCOL) for a new one.
    pub since: u8,
    /// What its messages are and whom they go to.
    pub messages: Messages,
    /// Where messages go, as a list says it behind the name.
    pub about: &'static str,
    /// The same in one or two sentences, for the landing page.
    pub landing: &'static str,
    /// The same in one or two sentences, for the test client.
    pub client: &'static str,
}

/// Makes [`Pattern`] and its rows of one table.
macro_rules! patterns {
    ($($pattern:ident { name: $name:literal, about: $about:literal, $($field:ident: $value:expr,)* })*) => {
        /// How messages travel in a channel.
        #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
        pub enum Pattern {
            $(#[doc = concat!("`", $name, "`: ", $about, ".")] $pattern,)*
        }

        impl Pattern {
            /// Every pattern.
            pub const ALL: [Pattern; [$($name),*].len()] = [$(Pattern::$pattern),*];

            /// The pattern's row.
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
}

impl Pattern {
    /// The name as it stands in the REST API.
    pub const fn as_str(self) -> &'static str {
        self.rules().name
    }

    /// The version of the cluster's protocol that brought it. A node that speaks only older ones cannot read its channels.
    pub const fn since(self) -> u8 {
        self.rules().since
    }

    /// Whether its clients stand in a queue.
    pub const fn has_queue(self) -> bool {
        matches!(self.rules().messages.to(), To::Next | To::NextOther)
    }

    /// Whether its channels can keep a history: all clients get the same messages, so that one order is right for all.
    pub const fn keeps_history(self) -> bool {
        matches!(self.rules().messages, Messages::Plain(To::Everyone))
    }

    /// Whether a client can take a single message of it and leave: of messages that are for everybody it would miss the others.
    pub const fn gives_single_messages(self) -> bool {
        self.has_queue() || self.has_requests()
    }

    /// Whether its messages are requests and replies.
    pub const fn has_requests(self) -> bool {
        matches!(self.rules().messages, Messages::Envelopes { .. })
    }

    /// Reads what [`Pattern::as_str`] writes, in whatever case and with or without hyphens; `None` for anything else.
    pub fn parse(text: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|pattern| is_same_name(pattern.as_str(), text))
    }

    /// The pattern with this [number](Rules::code); `None` if this version knows none.
    pub fn of_code(code: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|pattern| pattern.rules().code == code)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::config::PROTOCOL;

    #[test]
    fn a_pattern_reads_every_spelling_of_what_it_writes() {
        for pattern in Pattern::ALL {
            assert_eq!(Pattern::parse(pattern.as_str()), Some(pattern));
            assert_eq!(Pattern::of_code(pattern.rules().code), Some(pattern));
        }
        for same in ["pub_sub", "PubSub", "pubsub", "PUB-SUB"] {
            assert_eq!(Pattern::parse(same), Some(Pattern::PubSub), "{same}");
        }
        for bad in ["", "pub sub", "publish", "-"] {
            assert_eq!(Pattern::parse(bad), None, "{bad}");
        }
    }

    #[test]
    fn no_two_patterns_share_a_name_or_a_number() {
        let names: BTreeSet<&str> = Pattern::ALL.map(Pattern::as_str).into();
        let codes: BTreeSet<u8> = Pattern::ALL.map(|pattern| pattern.rules().code).into();
        assert_eq!((names.len(), codes.len()), (Pattern::ALL.len(), Pattern::ALL.len()));
        assert!(Pattern::ALL.iter().all(|pattern| (1..=PROTOCOL).contains(&pattern.rules().since)));
    }

    /// The logs and snapshots of every release have these.
    #[test]
    fn the_numbers_of_released_patterns_stay() {
        let released = ["echo", "pub-sub", "push-pull", "req-repl", "fan-in-out"];
        for (code, name) in released.into_iter().enumerate() {
            assert_eq!(Pattern::parse(name).map(|pattern| pattern.rules().code), Some(code as u8), "{name}");
        }
    }
}
