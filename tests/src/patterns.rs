//! The delivery guarantees of each messaging pattern: which clients may receive a message, how many do, and what
//! happens if none can.
//!
//! The simulators and the pattern tests use this module as their specification. It is independent of the node's routing
//! and of its table of patterns, so a bug there shows up as a mismatch.

use wrs_core::unstable::pattern::Pattern;

/// The error codes that the sender of a message can receive.
pub const ERRORS: [&str; 3] = [MALFORMED, NO_RECIPIENT, ORIGIN_GONE];
/// The pattern requires a request or a reply, and the message is neither.
pub const MALFORMED: &str = "malformed";
/// No client could receive the request.
pub const NO_RECIPIENT: &str = "no-recipient";
/// The client that the reply is addressed to has disconnected.
pub const ORIGIN_GONE: &str = "origin-gone";

/// A client's relation to a message on its channel.
#[derive(Clone, Copy, Debug)]
pub struct Candidate {
    /// Whether the client sent the message.
    pub own: bool,
    /// Whether the client wants to receive its own messages.
    pub echo: bool,
    /// Whether the client takes part in round-robin delivery.
    pub pull: bool,
}

/// What happens to a message that has no eligible recipient.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fallback {
    /// The message is dropped without an error.
    Nothing,
    /// The message is delivered to its sender.
    ReturnToSender,
    /// The message's sender receives an error.
    Error,
}

/// A pattern's guarantee for all messages except replies.
#[derive(Clone, Copy, Debug)]
pub struct Guarantee {
    is_eligible: fn(Candidate) -> bool,
    /// Whether one eligible client receives the message, chosen round-robin. Otherwise all of them do.
    pub one: bool,
    /// What happens if no client is eligible.
    pub fallback: Fallback,
    /// Whether messages are requests, which can be replied to.
    pub requests: bool,
}

impl Guarantee {
    /// Whether the client is an eligible recipient.
    pub fn is_for(&self, candidate: Candidate) -> bool {
        (self.is_eligible)(candidate)
    }

    /// Whether the client may receive the message, either as an eligible recipient or because it is returned to its
    /// sender.
    pub fn may_reach(&self, candidate: Candidate) -> bool {
        self.is_for(candidate) || (candidate.own && self.fallback == Fallback::ReturnToSender)
    }

    const fn or(self, fallback: Fallback) -> Guarantee {
        Guarantee { fallback, ..self }
    }

    const fn of_requests(self) -> Guarantee {
        Guarantee { requests: true, ..self }.or(Fallback::Error)
    }
}

const fn all(is_eligible: fn(Candidate) -> bool) -> Guarantee {
    Guarantee { is_eligible, one: false, fallback: Fallback::Nothing, requests: false }
}

const fn one(is_eligible: fn(Candidate) -> bool) -> Guarantee {
    Guarantee { one: true, ..all(is_eligible) }
}

/// Returns the guarantee of `pattern`.
pub fn guarantee(pattern: Pattern) -> Guarantee {
    match pattern {
        Pattern::Echo => all(|client| client.own),
        Pattern::PubSub => all(|client| !client.own || client.echo),
        Pattern::PushPull => one(|client| !client.own && client.pull).or(Fallback::ReturnToSender),
        Pattern::ReqRepl => all(|client| !client.own).of_requests(),
        Pattern::FanInOut => one(|client| !client.own && client.pull).of_requests(),
        other => unreachable!("{other:?} is not among the patterns in memory"),
    }
}

/// The kind of message that a client sends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MessageKind {
    /// An ordinary message.
    Plain,
    /// A request.
    Request,
    /// A reply to the given client, or with `None` to a client that never existed.
    Reply(Option<usize>),
    /// An invalid request or reply.
    Malformed,
}

/// The expected outcome of a message.
#[derive(Clone, Copy, Debug)]
pub enum Expected {
    /// The message is delivered as the pattern guarantees.
    Guaranteed(Guarantee),
    /// The message is delivered to this client, or its sender receives `origin-gone`.
    Reply(Option<usize>),
    /// The message is not delivered, and its sender receives `malformed`.
    Malformed,
}

/// Returns the expected outcome of a message on a channel with `pattern`.
pub fn expected_outcome(pattern: Pattern, kind: MessageKind) -> Expected {
    let guarantee = guarantee(pattern);
    match kind {
        MessageKind::Reply(to) if guarantee.requests => Expected::Reply(to),
        MessageKind::Plain | MessageKind::Malformed if guarantee.requests => Expected::Malformed,
        MessageKind::Plain | MessageKind::Request | MessageKind::Reply(_) | MessageKind::Malformed => {
            Expected::Guaranteed(guarantee)
        }
    }
}
