//! Whether this node serves clients, and what its cluster supports.

use std::time::Duration;

use crate::base::id::NodeId;
use crate::base::time::Time;
use crate::broker::Broker;
use crate::context::Cx;
use crate::peer_message::NodeCommand;
use crate::redis::Content;
use crate::telemetry::metrics::Gauge;

/// About the time that shard 0 needs for one window of a handover.
const DISTANCE_UNIT: Duration = Duration::from_millis(10);
/// The longest round trip that the manual allows between nodes.
const ROUND_TRIP_MAX: Duration = Duration::from_millis(200);

impl Broker {
    /// Adds [`Capabilities::ephemeral_channels`](crate::broker::Capabilities::ephemeral_channels). Call it before the first input.
    pub(crate) fn enable_ephemeral_channels(&mut self) {
        self.shared.common.allow_ephemeral();
    }

    /// Whether the node is in a cluster, has a lease, and knows where to send its clients' messages.
    pub(crate) fn is_serving(&self, now: Time) -> bool {
        let authority = &self.shared.router.authority;
        authority.is_serving(now) && authority.knows_routes() && !self.has_left()
    }

    /// On shard 0: tells all shards if the round trip to the farthest node has changed by a unit.
    pub(crate) fn set_round_trip(&mut self, cx: &mut Cx, round_trip: Duration) {
        let distance = (round_trip.min(ROUND_TRIP_MAX).as_millis() / DISTANCE_UNIT.as_millis()) as usize;
        if std::mem::replace(&mut self.shared.common.distance, distance) != distance {
            self.send_command_to_siblings(cx, || NodeCommand::Distance(distance));
        }
    }

    /// Whether another shard has stalled, and other relays can serve the clients. They cannot serve the queues in a data directory.
    pub(crate) fn must_shed_clients(&self, cx: &Cx) -> bool {
        self.leases().has_stalled_shard() && cx.config.data_dir.is_none()
    }

    /// On shard 0: whether all shards of the node serve.
    pub(crate) fn are_all_serving(&self, cx: &Cx) -> bool {
        self.is_serving(cx.now) && self.status.are_all_serving(cx.config.shards)
    }

    /// On shard 0: whether all histories have had their replicas at some time since this node became live.
    pub(crate) fn was_replicated(&self) -> bool {
        self.store.was_replicated()
    }

    /// On shard 0: whether this node has started, and the replica of the durable channels that it has or needs does not vote yet.
    pub(crate) fn is_replica_starting(&self) -> bool {
        self.catalogue().storage().founding.is_some()
            && self.own_node().is_some_and(|node| self.store.partition().is_starting(node))
    }

    /// This node's id, while it is live.
    pub(crate) fn own_node(&self) -> Option<NodeId> {
        self.members().node_of(self.shared.router.membership.node_session())
    }

    /// A live node's release, and the settings in which it differs from this node. `None` if it has not reported them.
    pub(crate) fn release_and_differences(&self, node: NodeId) -> Option<(&str, Vec<&'static str>)> {
        let node_session = self.members().get(node)?.session?;
        let own = self.settings.summaries.own();
        let (own_session, _) = self.addr();
        let summary = if node_session == own_session { own } else { self.settings.summaries.of(node_session)? };
        Some((&summary.release, own.differences(summary)))
    }

    /// Whether a durable channel exists or has existed.
    pub(crate) fn has_storage(&self) -> bool {
        self.catalogue().has_storage()
    }

    pub(crate) fn evictions(&self) -> u64 {
        self.status.evictions()
    }

    pub(crate) fn has_left(&self) -> bool {
        self.shared.common.has_left
    }

    /// The node has left its cluster for good.
    pub(crate) fn leave(&mut self) {
        self.shared.common.has_left = true;
    }

    /// The node cannot continue. Other nodes may evict it without its knowledge, so it no longer waits for their responses.
    pub(crate) fn fail(&mut self, cx: &mut Cx) {
        self.leave();
        self.requests.statistics.reset(&mut self.shared.bus(cx), &mut self.clients.readers);
    }

    /// This shard has drained, so the link to the engine must not wait for it.
    pub(crate) fn stop(&mut self, cx: &mut Cx) {
        if cx.config.engine.is_some() {
            self.shared.bus(cx).send_to_engine(Content::ShardStopped);
        }
    }

    /// Updates the gauges that are computed on demand.
    pub(crate) fn update_gauges(&mut self) {
        self.store.update_gauges(&mut self.shared.router);
        self.shared.router.metrics.set_gauge(Gauge::Wildcards, self.clients.wildcards.len() as u64);
        self.shared.router.metrics.set_gauge(Gauge::SubscriptionsWaiting, self.shared.common.entrance.len() as u64);
        self.session.feeds.update_metrics(&self.store, &mut self.shared.router.metrics);
    }
}
