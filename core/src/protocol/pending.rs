//! Pending HTTP requests about a channel, such as long polls and publishes that await a receipt. A connection has at most one.

use std::collections::{BTreeMap, BTreeSet};

use super::refusal_state::Caller;
use crate::base::id::{ChannelId, ConnId};
use crate::base::time::Time;
use crate::broker::bus::interface::Tag;
use crate::transport::http1::StreamId;

#[derive(Debug)]
struct Pending {
    stream: StreamId,
    tag: Tag,
    channel: ChannelId,
    timer: Option<Time>,
    caller: Caller,
}

#[derive(Debug, Default)]
pub(super) struct PendingRequests {
    by_conn: BTreeMap<ConnId, Pending>,
    by_channel: BTreeSet<(ChannelId, ConnId)>,
}

impl PendingRequests {
    pub(super) fn insert(&mut self, stream: StreamId, tag: Tag, channel: ChannelId, caller: Caller) {
        let caller = Caller { channel: Some(channel), ..caller };
        let previous = self.by_conn.insert(stream.conn(), Pending { stream, tag, channel, timer: None, caller });
        debug_assert!(previous.is_none(), "a connection has two pending requests");
        self.by_channel.insert((channel, stream.conn()));
    }

    /// Returns the request, its timer and its caller.
    pub(super) fn remove(&mut self, conn: ConnId) -> Option<(StreamId, Option<Time>, Caller)> {
        let pending = self.by_conn.remove(&conn)?;
        self.by_channel.remove(&(pending.channel, conn));
        Some((pending.stream, pending.timer, pending.caller))
    }

    pub(super) fn tag(&self, conn: ConnId) -> Option<Tag> {
        self.by_conn.get(&conn).map(|pending| pending.tag)
    }

    pub(super) fn caller(&self, conn: ConnId) -> Option<&Caller> {
        self.by_conn.get(&conn).map(|pending| &pending.caller)
    }

    pub(super) fn timer(&mut self, conn: ConnId) -> Option<&mut Option<Time>> {
        self.by_conn.get_mut(&conn).map(|pending| &mut pending.timer)
    }

    /// The connections with a request about one channel, or about any.
    pub(super) fn about(&self, channel: Option<ChannelId>) -> Vec<ConnId> {
        let Some(channel) = channel else { return self.by_conn.keys().copied().collect() };
        let from = self.by_channel.range((channel, ConnId { index: 0, generation: 0 })..);
        from.take_while(|(of, _)| *of == channel).map(|(_, conn)| *conn).collect()
    }
}
