//! Queues the *notices* that a subscription, a request or a login of a multiplexed connection has ended.
//!
//! One event, such as a channel's deletion, can affect many connections, so it only queues a notice for each. A connection handles its
//! notices in a deferred task, or before its next operation if that comes first. It therefore never uses a subscription that has ended.
//! There is at most one notice per subscription and cause.

use super::session::{Ending, Session};
use crate::base::boxed_map::BoxedMap;
use crate::base::id::{ChannelId, ConnId};
use crate::codec::frame::CloseCode;
use crate::protocol::request::shutting_down;

#[derive(Clone, Copy, Debug)]
pub(super) enum Notice {
    /// The scoped token of the subscription to this channel has expired or was revoked.
    TokenEnded(ChannelId, &'static str),
    ChannelRemoved(ChannelId, CloseCode, &'static str),
    /// The node no longer serves, and the streaming response has not started.
    NotServing,
    /// The client's JWT has expired or was revoked, and its protocol keeps it connected.
    LoggedOut,
}

#[derive(Debug, Default)]
pub(super) struct Notices {
    by_conn: BoxedMap<ConnId, Vec<Notice>>,
}

impl Notices {
    /// Returns true for the connection's first pending notice. The caller must then spawn the task that handles it.
    pub(super) fn add(&mut self, conn: ConnId, notice: Notice) -> bool {
        let pending = self.by_conn.entry(conn).or_default();
        pending.push(notice);
        pending.len() == 1
    }

    pub(super) fn count(&self, conn: ConnId) -> usize {
        self.by_conn.get(&conn).map_or(0, Vec::len)
    }

    #[inline]
    pub(super) fn take(&mut self, conn: ConnId) -> Option<Vec<Notice>> {
        if self.by_conn.is_empty() { None } else { self.by_conn.remove(&conn) }
    }
}

impl Session<'_, '_> {
    pub(super) fn on_notice(&mut self, notice: Notice) {
        match notice {
            _ if self.ending.is_some() => {}
            Notice::TokenEnded(channel, reason) => self.end_subscription(channel, CloseCode::TOKEN_OVER, reason),
            Notice::ChannelRemoved(channel, code, reason) => {
                self.end_subscription(channel, code, reason);
                self.fail_publishes(channel);
            }
            Notice::LoggedOut => match self.client.format.log_out {
                Some(log_out) => log_out(self),
                None => debug_assert!(false, "the client's protocol has no logout"),
            },
            Notice::NotServing => {
                self.io.record_refusal(self.client.conn(), None, &shutting_down());
                self.end(Ending::Refuse(shutting_down()));
            }
        }
    }
}
