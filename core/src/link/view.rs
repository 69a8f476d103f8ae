//! The status of the links to other cluster nodes, for `GET /cluster` and the metrics.

use std::net::SocketAddr;
use std::time::Duration;

use super::PeerLinks;
use crate::base::id::{NodeId, NodeSession};
use crate::base::time::Time;
use crate::telemetry::metrics::{Counter, Gauge, Metrics};

/// The status of the link to one peer, which may be down.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LinkView {
    /// The peer's node session.
    pub session: NodeSession,
    /// The peer's node id. `None` if the link has never been up.
    pub node: Option<NodeId>,
    /// The link, if it is up.
    pub up: Option<UpView>,
    /// The bytes of reliable messages that the peer has not acknowledged.
    pub unacknowledged: usize,
}

/// A link that is up.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UpView {
    /// The peer's socket address.
    pub address: SocketAddr,
    /// When the link came up.
    pub since: Time,
    /// The negotiated protocol version.
    pub version: u8,
    /// Bytes read.
    pub bytes_in: u64,
    /// Bytes queued.
    pub bytes_out: u64,
    /// Best-effort and reliable messages received, including retransmissions.
    pub messages_in: u64,
    /// Best-effort and reliable messages queued.
    pub messages_out: u64,
    /// The smoothed round-trip time. `None` before the first pong.
    pub round_trip: Option<Duration>,
}

impl PeerLinks {
    /// Returns the status of each node session that is linked, is expected or has reliable message state, ordered by
    /// session id.
    pub fn views(&self) -> impl Iterator<Item = LinkView> + '_ {
        self.peers.iter().map(|(session, peer)| LinkView {
            session: *session,
            node: peer.introduction.as_ref().map(|introduction| introduction.node),
            up: peer.link.as_ref().map(|link| UpView {
                address: link.from,
                since: link.since,
                version: link.version,
                bytes_in: link.traffic.bytes_in,
                bytes_out: link.traffic.bytes_out,
                messages_in: link.traffic.messages_in,
                messages_out: link.traffic.messages_out,
                round_trip: link.round_trip,
            }),
            unacknowledged: peer.reliable.as_ref().map_or(0, |reliable| reliable.queue.unacknowledged()),
        })
    }

    /// Like [`PeerLinks::views`], without the sessions that are neither linked nor dialed, because they have probably ended.
    pub(crate) fn current_views(&self) -> impl Iterator<Item = LinkView> + '_ {
        self.views().filter(|view| self.peers.get(&view.session).is_some_and(|peer| peer.is_wanted()))
    }

    /// The round trip to the farthest node, without the time in queues.
    pub(crate) fn longest_round_trip(&self) -> Duration {
        self.peers.values().filter_map(|peer| peer.link.as_ref()?.shortest_round_trip()).max().unwrap_or_default()
    }

    /// Adds the counts since the last call to the shard's metrics.
    pub fn count(&mut self, metrics: &mut Metrics) {
        metrics.increase(Counter::LinkFaults, std::mem::take(&mut self.faults));
        metrics.increase(Counter::LinkBytesIn, std::mem::take(&mut self.bytes_in));
        metrics.increase(Counter::LinkBytesOut, std::mem::take(&mut self.bytes_out));
        metrics.set_gauge(Gauge::Links, self.linked_sessions().count() as u64);
    }
}
