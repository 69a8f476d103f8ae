//! Counts and logs the messages from other nodes that are dropped because they cannot be decoded.

use super::event::Event;
use super::metrics::{Counter, Metrics};
use crate::base::id::NodeSession;
use crate::base::throttle::Throttle;
use crate::base::time::Time;

/// A message that could not be decoded.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Undecodable {
    from: NodeSession,
    /// The protocol and the message's tag. The rest may contain tokens or users' data.
    kind: String,
    bytes: usize,
    /// Whether this version has no such message, so that it is probably from a later one.
    is_unknown: bool,
}

impl Undecodable {
    /// A message of `protocol` that starts with a known tag of up to two bytes.
    #[cold]
    pub(crate) fn malformed(from: NodeSession, protocol: &str, message: &[u8]) -> Self {
        let kind = message.iter().take(2).fold(protocol.to_owned(), |kind, byte| format!("{kind}-{byte:02x}"));
        Undecodable { from, kind, bytes: message.len(), is_unknown: false }
    }

    /// A link's frame of this kind and length.
    #[cold]
    pub(crate) fn frame(from: NodeSession, kind: u8, bytes: usize) -> Self {
        Undecodable { bytes, ..Undecodable::malformed(from, "frame", &[kind]) }
    }

    /// A message that is malformed if its tag is known, and otherwise from a later version.
    #[cold]
    pub(crate) fn new(from: NodeSession, protocol: &str, message: &[u8], is_known: bool) -> Self {
        Undecodable { is_unknown: !is_known, ..Undecodable::malformed(from, protocol, message) }
    }
}

/// Limits the lines about them, because a sender repeats what gets no response.
#[derive(Debug, Default)]
pub(crate) struct UndecodableLog {
    malformed: Throttle,
    unknown: Throttle,
}

impl UndecodableLog {
    /// Counts a message. Returns the event to log, if one is due.
    pub(crate) fn record(&mut self, now: Time, metrics: &mut Metrics, message: Undecodable) -> Option<Event> {
        let (node_session, kind, bytes) = (message.from, message.kind, message.bytes as u64);
        if message.is_unknown {
            metrics.increase(Counter::UnknownMessages, 1);
            self.unknown.record(now).map(|times| Event::MessageUnknown { session: node_session, kind, bytes, times })
        } else {
            metrics.increase(Counter::MalformedMessages, 1);
            self.malformed.record(now).map(|times| Event::MessageUndecodable {
                session: node_session,
                kind,
                bytes,
                times,
            })
        }
    }
}
