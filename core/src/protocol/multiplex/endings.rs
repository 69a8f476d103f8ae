//! Pending notifications that a subscription, request or login of a multiplexed connection has ended.
//!
//! One event, such as a channel's deletion, can affect many connections. Each is notified by a deferred task, or before its next operation
//! if that comes first, so it never uses a subscription that has ended. There is at most one entry per subscription and cause.

use super::session::{Ending, Session};
use crate::base::boxed_map::BoxedMap;
use crate::base::id::{ChannelId, ConnId};
use crate::codec::frame::CloseCode;
use crate::protocol::request::shutting_down;

#[derive(Clone, Copy, Debug)]
pub(super) enum Ended {
    /// The scoped token of the subscription to this channel has expired or was revoked.
    Token(ChannelId, &'static str),
    Channel(ChannelId, CloseCode, &'static str),
    /// The node no longer serves, and the streaming response has not started.
    Request,
    /// The client's JWT has expired or was revoked, and its protocol keeps it connected.
    Identity,
}

#[derive(Debug, Default)]
pub(super) struct Endings {
    by_conn: BoxedMap<ConnId, Vec<Ended>>,
}

impl Endings {
    /// Returns true for the connection's first pending entry. The caller must then spawn the task that notifies it.
    pub(super) fn add(&mut self, conn: ConnId, ended: Ended) -> bool {
        let pending = self.by_conn.entry(conn).or_default();
        pending.push(ended);
        pending.len() == 1
    }

    pub(super) fn count(&self, conn: ConnId) -> usize {
        self.by_conn.get(&conn).map_or(0, Vec::len)
    }

    #[inline]
    pub(super) fn take(&mut self, conn: ConnId) -> Option<Vec<Ended>> {
        if self.by_conn.is_empty() { None } else { self.by_conn.remove(&conn) }
    }
}

impl Session<'_, '_> {
    pub(super) fn on_ended(&mut self, ended: Ended) {
        match ended {
            _ if self.ending.is_some() => {}
            Ended::Token(channel, reason) => self.end_subscription(channel, CloseCode::TOKEN_OVER, reason),
            Ended::Channel(channel, code, reason) => {
                self.end_subscription(channel, code, reason);
                self.fail_publishes(channel);
            }
            Ended::Identity => {
                if let Some(log_out) = self.client.format.log_out {
                    log_out(self);
                }
            }
            Ended::Request => {
                self.io.record_refusal(self.client.conn(), None, &shutting_down());
                self.end(Ending::Refuse(shutting_down()));
            }
        }
    }
}
