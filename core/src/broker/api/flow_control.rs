//! Backpressure for fast publishers and slow subscribers.

use crate::base::id::{ChannelId, ConnId};
use crate::broker::Broker;
use crate::broker::bus::interface::{NO_CONNECTION, ShardAddr};
use crate::broker::consumers::readers::Backlog;
use crate::broker::consumers::slow;
use crate::broker::router::Sender;
use crate::context::Cx;

impl Broker {
    /// Whether the broker has paused a connection. `None` stands for all clients without one.
    pub(crate) fn is_throttled(&self, conn: Option<ConnId>) -> bool {
        self.shared.router.is_paused(conn.unwrap_or(NO_CONNECTION))
    }

    /// Whether the broker has paused a connection for messages that are still in transit.
    pub(crate) fn has_pause_cause(&self, conn: ConnId) -> bool {
        let router = &self.shared.router;
        router.windows.has_pause_cause(conn)
            || router.pending_assignments.has_pause_cause(conn)
            || router.outgoing.has_pause_cause(conn)
    }

    pub(crate) fn has_room_toward(&self, shard: ShardAddr) -> bool {
        self.shared.router.has_room_toward(shard)
    }

    /// The bytes of published messages that wait for another shard or node.
    #[inline]
    pub(crate) fn bytes_in_transit(&self) -> usize {
        self.shared.router.bytes_in_transit()
    }

    /// A connection will publish nothing more.
    pub(crate) fn forget_connection(&mut self, conn: ConnId) {
        // All clients without a connection are paused together under `NO_CONNECTION`, so its state must stay.
        if conn != NO_CONNECTION {
            self.shared.router.forget(conn);
            self.requests.publishes.forget_connection(conn);
        }
    }

    /// A client's connection has `unsent` bytes left after a write.
    pub(crate) fn subscriber_flushed(&mut self, cx: &mut Cx, sender: &Sender, unsent: usize) -> Backlog {
        slow::subscriber_flushed(&mut self.shared.bus(cx), &mut self.clients.readers, sender, unsent)
    }

    /// The unsent bytes above which a subscriber of this channel is slow.
    pub(crate) fn send_buffer(&self, cx: &Cx, channel: ChannelId) -> usize {
        let node_max = cx.config.send_buffer_bytes_max;
        self.catalogue().channel(channel).map_or(node_max, |channel| channel.send_buffer_bytes(node_max))
    }

    /// The number of messages that channels with `"slow":"skip"` have skipped for a connection.
    pub(crate) fn skipped(&self, conn: ConnId) -> u64 {
        self.shared.router.skipping.total(conn)
    }
}
