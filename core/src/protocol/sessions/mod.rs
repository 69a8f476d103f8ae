//! Sessions of SockJS's HTTP transports, for SockJS itself and for the HTTP fallback of pusher-js.
//!
//! A *session* lives on the shard that received its first request. Later requests may reach any node. They find the session through
//! an internal channel, its *inbox*, and it responds to their shard directly, so a load balancer need not be sticky.
//!
//! | Module | Contents |
//! |---|---|
//! | `session` | a session, at its shard |
//! | `requests` | its requests, at theirs |
//! | `inbound`, `outbound` | its queues |

mod inbound;
pub(super) mod outbound;
pub(super) mod requests;
pub(super) mod session;

use std::ops::Bound;

use bytes::Bytes;

use super::io::Io;
use crate::base::boxed_map::BoxedMap;
use crate::base::id::ChannelId;
use crate::base::time::Time;
use crate::broker::bus::interface::{AdapterId, Key};
use crate::codec::frame::{CloseCode, Fault};
use crate::transport::ClientInfo;
use outbound::SharedBodies;
use requests::Attached;
use session::Session;

/// The two client libraries differ in when they start the next request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Dialect {
    /// The browser drops a stream that has grown to 256 KiB and opens another. What was sent in between would be lost, so the
    /// session stops exactly there. A new request replaces the previous one.
    Pusher,
    /// The session ends each response and sends the heartbeats. A second request is refused, and an aborted one ends the session.
    SockJs,
}

/// The adapter that a session belongs to.
pub(super) trait Owner {
    const ID: AdapterId;
    const DIALECT: Dialect;

    fn sessions(&mut self) -> &mut Sessions;

    /// Handles a message of the client.
    fn on_session_message(&mut self, io: &mut Io, key: Key, text: &[u8]) -> Result<(), Fault>;

    /// When the next message may be handled, if not now.
    fn session_busy_until(&self, io: &Io, key: Key) -> Option<Time>;

    /// Schedules a call of [`session::deliver`]. With `is_blocked`, it must wait for a later iteration of the event loop.
    fn schedule_delivery(&mut self, io: &mut Io, key: Key, is_blocked: bool);

    /// Records for the operator why the session is being closed.
    fn record_session_close(&mut self, io: &mut Io, key: Key, code: CloseCode, reason: &str);

    /// The session takes no more messages. It still exists, so that its client can learn why.
    fn on_session_closed(&mut self, io: &mut Io, key: Key);

    fn on_session_ended(&mut self, io: &mut Io, client: ClientInfo, code: CloseCode);
}

/// One adapter's sessions and requests on one shard.
#[derive(Debug, Default)]
pub(super) struct Sessions {
    sessions: BoxedMap<Key, Session>,
    inboxes: BoxedMap<ChannelId, Key>,
    /// The requests that receive the messages of a session.
    attached: BoxedMap<Key, Attached>,
    bodies: SharedBodies,
}

impl Sessions {
    pub(super) fn get(&self, key: Key) -> Option<&Session> {
        self.sessions.get(&key)
    }

    fn get_mut(&mut self, key: Key) -> Option<&mut Session> {
        self.sessions.get_mut(&key)
    }

    /// The session with the next higher key.
    pub(super) fn after(&self, key: Key) -> Option<&Session> {
        self.sessions.range((Bound::Excluded(key), Bound::Unbounded)).next().map(|(_, session)| session)
    }

    /// The session on this shard that has this inbox.
    pub(super) fn with_inbox(&self, inbox: ChannelId) -> Option<Key> {
        self.inboxes.get(&inbox).copied()
    }

    pub(super) fn is_attached(&self, request: Key) -> bool {
        self.attached.contains_key(&request)
    }

    /// Whether the session exists on this shard or another, if this shard knows.
    pub(super) fn exists(&self, io: &mut Io, inbox: ChannelId) -> Option<bool> {
        if self.inboxes.contains_key(&inbox) { Some(true) } else { io.broker.has_other_subscribers(&mut io.cx, inbox) }
    }

    /// The number of entries in all tables.
    #[cfg(test)]
    pub(super) fn entries(&self) -> usize {
        self.sessions.len() + self.inboxes.len() + self.attached.len()
    }
}

/// The last line of a session.
pub(super) fn close_line(code: CloseCode, reason: &str) -> Bytes {
    format!("c[{},{}]\n", code.0, serde_json::Value::from(reason)).into()
}
