//! What each messaging pattern promises to its users: who may get a message, how many of them do, and what happens if none can.
//!
//! The simulators and the tests of the patterns all read this page. It says what a receiver may get and never how a node finds that
//! out, and it does not read the node's own table of patterns: a fault there shows as a difference.

use wrs_core::unstable::pattern::Pattern;

/// What the relay can answer to the sender of a message: codes of its errors.
pub const ERRORS: [&str; 3] = [MALFORMED, NO_RECIPIENT, ORIGIN_GONE];
/// The message is neither a request nor a reply, where it has to be one.
pub const MALFORMED: &str = "malformed";
/// The request found nobody.
pub const NO_RECIPIENT: &str = "no-recipient";
/// The client that the reply is for has gone.
pub const ORIGIN_GONE: &str = "origin-gone";

/// A client as a message of its channel finds it.
#[derive(Clone, Copy, Debug)]
pub struct Place {
    /// It sent the message itself.
    pub own: bool,
    /// It wants to have its own messages back.
    pub echo: bool,
    /// It stands in the queue.
    pub pull: bool,
}

/// What happens to a message that nobody may get.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Otherwise {
    /// Nothing: that is no fault.
    Nothing,
    /// Its sender gets it back.
    Back,
    /// Its sender is told.
    Told,
}

/// What is promised of messages that are no replies.
#[derive(Clone, Copy, Debug)]
pub struct Promise {
    may: fn(Place) -> bool,
    /// One client gets it, each in its turn; else all do who may.
    pub one: bool,
    /// What happens if nobody may.
    pub otherwise: Otherwise,
    /// The messages are requests, and there are replies to them.
    pub requests: bool,
}

impl Promise {
    /// Whether a client is among those whom the message is for.
    pub fn is_for(&self, place: Place) -> bool {
        (self.may)(place)
    }

    /// Whether it may get the message at all: perhaps because nobody else can.
    pub fn may_reach(&self, place: Place) -> bool {
        self.is_for(place) || (place.own && self.otherwise == Otherwise::Back)
    }

    const fn or(self, otherwise: Otherwise) -> Promise {
        Promise { otherwise, ..self }
    }

    const fn of_requests(self) -> Promise {
        Promise { requests: true, ..self }.or(Otherwise::Told)
    }
}

const fn all(may: fn(Place) -> bool) -> Promise {
    Promise { may, one: false, otherwise: Otherwise::Nothing, requests: false }
}

const fn one(may: fn(Place) -> bool) -> Promise {
    Promise { one: true, ..all(may) }
}

/// What a pattern promises.
pub fn promise(pattern: Pattern) -> Promise {
    match pattern {
        Pattern::Echo => all(|client| client.own),
        Pattern::PubSub => all(|client| !client.own || client.echo),
        Pattern::PushPull => one(|client| !client.own && client.pull).or(Otherwise::Back),
        Pattern::ReqRepl => all(|client| !client.own).of_requests(),
        Pattern::FanInOut => one(|client| !client.own && client.pull).of_requests(),
        other => unreachable!("{other:?} is not among the patterns in memory"),
    }
}

/// What a message says, as its sender knows it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verb {
    /// Anything.
    Plain,
    /// A request.
    Request,
    /// A reply to this client; `None` for one that never was.
    Reply(Option<usize>),
    /// Something that looks like a request or a reply, and is none.
    Malformed,
}

/// What is to become of a message.
#[derive(Clone, Copy, Debug)]
pub enum Due {
    /// It goes to those whom the pattern promises it to.
    Promised(Promise),
    /// It goes to this client, or its sender is told that the client has gone.
    Reply(Option<usize>),
    /// Nobody gets it, and its sender is told that it is malformed.
    Malformed,
}

/// What is to become of a message on a channel of this pattern.
pub fn due(pattern: Pattern, verb: Verb) -> Due {
    let promise = promise(pattern);
    match verb {
        Verb::Reply(to) if promise.requests => Due::Reply(to),
        Verb::Plain | Verb::Malformed if promise.requests => Due::Malformed,
        Verb::Plain | Verb::Request | Verb::Reply(_) | Verb::Malformed => Due::Promised(promise),
    }
}
