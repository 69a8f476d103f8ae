//! Maps a channel's messaging pattern to the way in which the router delivers its messages.

use super::Pattern;

/// How a channel's messages are routed and counted. Each pattern has its own, except that the tasks of a work queue reach the
/// store like the messages of a durable pub-sub channel.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
#[allow(missing_docs)]
pub enum Routing {
    Echo,
    PubSub,
    PushPull,
    ReqRepl,
    FanInOut,
}

impl Routing {
    /// All values.
    pub const ALL: [Routing; 5] =
        [Routing::Echo, Routing::PubSub, Routing::PushPull, Routing::ReqRepl, Routing::FanInOut];

    /// The pattern of the same name.
    pub(crate) const fn pattern(self) -> Pattern {
        match self {
            Routing::Echo => Pattern::Echo,
            Routing::PubSub => Pattern::PubSub,
            Routing::PushPull => Pattern::PushPull,
            Routing::ReqRepl => Pattern::ReqRepl,
            Routing::FanInOut => Pattern::FanInOut,
        }
    }
}

impl Pattern {
    pub(crate) const fn routing(self) -> Routing {
        match self {
            Pattern::Echo => Routing::Echo,
            Pattern::PubSub | Pattern::WorkQueue => Routing::PubSub,
            Pattern::PushPull => Routing::PushPull,
            Pattern::ReqRepl => Routing::ReqRepl,
            Pattern::FanInOut => Routing::FanInOut,
        }
    }
}
