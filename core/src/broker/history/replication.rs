//! Tracks whether all in-memory histories have a replica again after a node has joined or left. Such a change starts a new *epoch*, and
//! each history then needs a *handover*, which moves its log to its new primary and replica.
//!
//! A primary serves a history once its replica has an identical log and all other logs are dropped. Each shard reports
//! when it serves every history that existed at the start of the epoch, and shard 0 reports this for its node to all
//! nodes. A stopping node waits for these reports before it leaves, and a starting node before it is ready.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::ShardAddr;
use crate::base::boxed_map::BoxedMap;
use crate::base::cursor::Cursor;
use crate::base::id::{ChannelId, NodeSession, ShardId};
use crate::base::time::Time;
use crate::model::members::Members;

/// The minimum rate: even if peers respond slowly, a shard starts `window` handovers (see `next_due`) in this time. That is 20,000 a second
/// for the node.
const WINDOW_TIME_MAX: Duration = Duration::from_millis(25);

/// The end of each log that the shards have reported.
pub(crate) type ReportedLogs = BTreeMap<(ChannelId, ShardAddr), Cursor>;

/// The handover of the histories whose primary is this shard in the current epoch.
#[derive(Debug, Default)]
pub(crate) struct ShardReplication {
    /// When the epoch opened.
    opened: Time,
    /// The reported logs whose handover has not started.
    unstarted: ReportedLogs,
    /// Histories whose handover is in progress.
    moving: BTreeSet<ChannelId>,
    /// The subset of `moving` that had only one log.
    single: BTreeSet<ChannelId>,
    /// The epoch, until it has been reported.
    unreported: Option<u64>,
    /// How many histories `advance` has passed.
    started: usize,
}

impl ShardReplication {
    pub(crate) fn new(now: Time, epoch: u64, logs: ReportedLogs) -> Self {
        ShardReplication { opened: now, unstarted: logs, unreported: Some(epoch), ..Self::default() }
    }

    pub(crate) fn opened(&self) -> Time {
        self.opened
    }

    /// Returns the next history to hand over.
    pub(crate) fn next(&self) -> Option<ChannelId> {
        self.unstarted.keys().next().map(|(channel, _)| *channel)
    }

    /// When the next handover starts at the latest, at the minimum rate.
    pub(crate) fn next_due(&self, window: usize) -> Time {
        self.opened + WINDOW_TIME_MAX * (self.started / window) as u32
    }

    /// Advances past the history that [`ShardReplication::next`] returns.
    pub(crate) fn advance(&mut self) {
        self.started += 1;
        let channel = self.next();
        while channel.is_some() && self.next() == channel {
            self.unstarted.pop_first();
        }
    }

    /// Returns the location and end of each log of a history whose handover has not started.
    pub(crate) fn log_ends(&self, channel: ChannelId) -> BTreeMap<ShardAddr, Cursor> {
        let logs = self.unstarted.range((channel, (NodeSession(0), ShardId(0)))..);
        logs.take_while(|((of, _), _)| *of == channel).map(|((_, addr), end)| (*addr, *end)).collect()
    }

    /// Records that the handover of a history with `log_ends` logs is waiting for other shards.
    pub(crate) fn wait_for(&mut self, channel: ChannelId, log_ends: usize) {
        self.moving.insert(channel);
        if log_ends < 2 {
            self.single.insert(channel);
        }
    }

    /// Records that a history is being served or was deleted.
    pub(crate) fn finish(&mut self, channel: ChannelId) {
        if self.moving.remove(&channel) {
            self.single.remove(&channel);
        }
    }

    /// Returns how many histories are waiting for their second log.
    pub(crate) fn unreplicated_count(&self) -> usize {
        let mut channels = self.unstarted.keys().map(|(channel, _)| *channel).peekable();
        let mut single = self.single.len();
        while let Some(channel) = channels.next() {
            single += usize::from(std::iter::from_fn(|| channels.next_if_eq(&channel)).count() == 0);
        }
        single
    }

    /// The number of histories that are started and not served yet.
    pub(crate) fn moving(&self) -> usize {
        self.moving.len()
    }

    pub(crate) fn is_report_due(&self) -> bool {
        let is_done = self.unstarted.is_empty() && self.moving.is_empty();
        self.unreported.is_some() && is_done
    }

    /// Returns the epoch to report, at most once.
    pub(crate) fn take_report(&mut self) -> Option<u64> {
        if self.is_report_due() { self.unreported.take() } else { None }
    }
}

/// On shard 0: the reports from local shards and other nodes during one node session.
#[derive(Debug, Default)]
pub(crate) struct ClusterReplication {
    shards: BoxedMap<ShardId, u64>,
    nodes: BoxedMap<NodeSession, u64>,
    /// The epoch last reported to each other node.
    notified: BoxedMap<NodeSession, u64>,
    /// The latest epoch that all nodes have reported, or 0.
    complete: u64,
}

impl ClusterReplication {
    /// Creates the state of a node that starts without a cluster.
    pub(crate) fn alone() -> Self {
        ClusterReplication { complete: 1, ..Self::default() }
    }

    /// Returns whether all histories have been replicated at least once since this node became live.
    pub(crate) fn was_complete(&self) -> bool {
        self.complete > 0
    }

    pub(crate) fn is_complete(&self, epoch: u64) -> bool {
        self.complete >= epoch
    }

    pub(crate) fn shard_reported(&mut self, shard: ShardId, epoch: u64) {
        self.shards.insert(shard, epoch);
    }

    pub(crate) fn node_reported(&mut self, node_session: NodeSession, epoch: u64) {
        self.nodes.insert(node_session, epoch);
    }

    /// Returns whether all shards of this node have reported the epoch.
    pub(crate) fn is_node_done(&self, epoch: u64, shards: u16) -> bool {
        (0..shards.max(1)).all(|shard| self.shards.get(&ShardId(shard)) == Some(&epoch))
    }

    /// Takes the nodes that still need this node's report.
    pub(crate) fn take_unnotified(&mut self, own: NodeSession, members: &Members) -> Vec<NodeSession> {
        self.notified.retain(|node_session, _| members.node_of(*node_session).is_some());
        self.nodes.retain(|node_session, _| members.node_of(*node_session).is_some());
        members
            .live_sessions()
            .filter(|node_session| *node_session != own)
            .filter(|node_session| self.notified.insert(*node_session, members.epoch()) != Some(members.epoch()))
            .collect()
    }

    /// Returns whether all other nodes have reported the current epoch.
    pub(crate) fn are_others_done(&self, own: NodeSession, members: &Members) -> bool {
        members
            .live_sessions()
            .all(|node_session| node_session == own || self.nodes.get(&node_session) == Some(&members.epoch()))
    }

    pub(crate) fn complete(&mut self, epoch: u64) {
        self.complete = epoch;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::id::NodeId;
    use crate::model::members::{Member, NodeChange};
    use crate::settings::{NodeAddress, PROTOCOL};

    fn join(members: &mut Members, number: u64) {
        let (node, address) = (NodeId(number), NodeAddress::parse("127.0.0.1:4000").unwrap());
        let member = Member { incarnation: 1, address, shards: 1, version: PROTOCOL, session: None };
        members.apply(&NodeChange::Join { node, member });
        members.apply(&NodeChange::Live { node, session: NodeSession(number) });
    }

    #[test]
    fn reports_count_and_are_sent_once_per_epoch() {
        let mut members = Members::new();
        let mut cluster = ClusterReplication::default();
        let own = NodeSession(1);
        for number in [1, 2] {
            join(&mut members, number);
        }
        cluster.node_reported(NodeSession(2), members.epoch() - 1);
        assert!(!cluster.are_others_done(own, &members), "a report of an earlier epoch");
        cluster.node_reported(NodeSession(2), members.epoch());
        assert!(cluster.are_others_done(own, &members));
        assert_eq!(cluster.take_unnotified(own, &members), [NodeSession(2)]);
        assert_eq!(cluster.take_unnotified(own, &members), []);

        join(&mut members, 3);
        assert_eq!(cluster.take_unnotified(own, &members), [NodeSession(2), NodeSession(3)]);
        assert!(!cluster.are_others_done(own, &members));
    }
}
