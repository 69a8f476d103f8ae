//! Recovery from the permanent loss of a majority. It is automatic only for clusters without data directories.
//!
//! A voter is permanently gone when another node has its address. Once every voter of the last configuration is either
//! reachable or permanently gone, no other node can have newer state. The reachable voter with the longest log then
//! bootstraps a cluster with a new id from its state, and the others join it.
//!
//! Invariant: automatic recovery waits while any voter is neither reachable nor permanently gone.

use std::time::Duration;

use wrs_raft::quorum::{self, VoteResult};
use wrs_raft::{Boot, EntryKind, HardState, Role, SnapshotMeta};

use super::convert::raft_id;
use super::wire::ControlMessage;
use super::{Cluster, draw};
use crate::base::boxed_map::BoxedMap;
use crate::base::id::{NodeId, NodeSession};
use crate::base::time::Time;
use crate::model::operator::{Done, Refused};
use crate::peer_message::Ticket;
use crate::telemetry::event::{Event, Plain};

/// The maximum age of information about a voter's address or log.
const STATUS_TTL: Duration = Duration::from_secs(3);
/// The interval at which this node reports its last log position.
const LOG_REPORT_INTERVAL: Duration = Duration::from_millis(500);

/// The state of a recovery.
#[derive(Debug, Default)]
pub(super) struct Recovery {
    /// When this node lost its leader.
    since: Option<Time>,
    next_log_report: Time,
    /// The last log term and index of each other voter, and when it reported them.
    logs: BoxedMap<NodeId, (u64, u64, Time)>,
    /// The cluster from which this one was recovered.
    pub(super) recovered_from: Option<u64>,
}

impl Cluster {
    /// Recovers the cluster without the voters that are permanently gone, if all others are reachable and this node has
    /// the longest log.
    pub(super) fn tick_recovery(&mut self) {
        let Some(group) = &self.group else { return };
        let own = raft_id(self.me.node);
        let lost = self.leader.is_none() && group.raft.role() != Role::Leader && group.raft.conf().is_voter(own);
        if !lost || self.has_data_dir() || self.departures.is_leaving() || self.joining.is_some() {
            self.recovery.since = None;
            return;
        }
        let since = *self.recovery.since.get_or_insert(self.now);
        // Wait until every lease from the last leader has expired.
        if self.now.since(since) < self.timeouts.lease * 2 || self.now < self.lease.published() {
            return;
        }
        let Some((reachable, gone)) = self.voters() else { return };
        // If the reachable voters form a majority, they elect a leader as usual.
        if gone == 0 || self.is_quorum(&reachable) {
            return;
        }
        self.report_log_position(&reachable);
        let fresh = |at: Time| self.now.since(at) < STATUS_TTL;
        let last_log_position = self.last_log_position();
        let best = reachable.iter().filter(|node| **node != self.me.node).try_fold(
            (last_log_position, self.me.node),
            |best, node| {
                let (term, index, at) = self.recovery.logs.get(node)?;
                fresh(*at).then(|| best.max(((*term, *index), *node)))
            },
        );
        if best.is_some_and(|(_, node)| node == self.me.node) {
            self.recover_from_own_state();
        }
    }

    /// Whether a voter has moved to another cluster, is no longer a member, or has lost its address to another node.
    /// Returns true for this node itself.
    pub(super) fn has_left_cluster(&self, voter: NodeId) -> bool {
        if voter == self.me.node || self.links.reaches(voter) {
            return voter == self.me.node || !self.links.is_in(voter, self.me.cluster);
        }
        let Some(member) = self.members.get(voter) else { return true };
        let found = self.discovery.found(&member.address).filter(|found| self.now.since(found.at) < STATUS_TTL);
        found.and_then(|found| found.who.as_ref().ok()).is_some_and(|who| who.node != voter)
    }

    /// Returns the reachable voters, including this node, and the number that are permanently gone. Returns `None` if
    /// the status of any voter is unknown.
    fn voters(&self) -> Option<(Vec<NodeId>, usize)> {
        let mut reachable = vec![self.me.node];
        let mut gone = 0;
        for voter in self.group.as_ref()?.raft.conf().all_voters().map(|node| NodeId(node.0)) {
            if voter == self.me.node {
                continue;
            }
            if self.links.reaches(voter) {
                reachable.push(voter);
                continue;
            }
            let Some(member) = self.members.get(voter) else {
                // It is no longer a member and was about to lose its vote, so do not wait for it.
                gone += 1;
                continue;
            };

            // An older response may have come from the voter itself, under an earlier node id.
            let since = self.recovery.since.unwrap_or(Time::ZERO);
            let fresh = |at: Time| at >= since && self.now.since(at) < STATUS_TTL;
            let found = self.discovery.found(&member.address).filter(|found| fresh(found.at))?;
            if found.who.as_ref().ok()?.node == voter {
                // The voter is still at its address, so a link to it will follow.
                return None;
            }
            gone += 1;
        }
        Some((reachable, gone))
    }

    /// Returns the number of reachable voters, including this node, and the total number, if the former are no
    /// majority.
    pub(super) fn lost_majority(&self) -> Option<(usize, usize)> {
        let conf = self.group.as_ref().map(|group| group.raft.conf())?;
        let voters: Vec<NodeId> = conf.all_voters().map(|node| NodeId(node.0)).collect();
        let is_reachable = |node: &NodeId| *node == self.me.node || self.links.is_in(*node, self.me.cluster);
        let reachable: Vec<NodeId> = voters.iter().copied().filter(is_reachable).collect();
        (!self.is_quorum(&reachable)).then_some((reachable.len(), voters.len()))
    }

    fn is_quorum(&self, reachable: &[NodeId]) -> bool {
        let Some(conf) = self.group.as_ref().map(|group| group.raft.conf()) else { return false };
        let is_reachable = |node: wrs_raft::NodeId| Some(reachable.contains(&NodeId(node.0)));
        quorum::joint_vote(&conf.voters, &conf.outgoing, is_reachable) == VoteResult::Won
    }

    fn last_log_position(&self) -> (u64, u64) {
        let last = self.group.as_ref().map(|group| group.raft.log().last_id()).unwrap_or_default();
        (last.term, last.index)
    }

    fn report_log_position(&mut self, reachable: &[NodeId]) {
        let Some(cluster) = self.me.cluster.filter(|_| self.now >= self.recovery.next_log_report) else { return };
        self.recovery.next_log_report = self.now + LOG_REPORT_INTERVAL;
        let (term, index) = self.last_log_position();
        let own = self.me.node;
        for node in reachable.iter().filter(|node| **node != own) {
            self.post_to(*node, &ControlMessage::Survey { cluster, term, index });
        }
    }

    pub(super) fn handle_log_report(&mut self, session: NodeSession, node: NodeId, log: (u64, u64, u64)) {
        let (cluster, term, index) = log;
        self.notify_if_recovered(session, cluster);
        if Some(cluster) == self.me.cluster && self.members.get(node).is_some() {
            self.recovery.logs.insert(node, (term, index, self.now));
        }
    }

    /// Handles an operator's request to recover the cluster from this node's state, regardless of which voters are
    /// missing.
    pub(crate) fn recover(&mut self, now: Time, ticket: Ticket) {
        self.advance(now);
        let own = self.me.node;
        let refused = match &self.group {
            _ if self.leader.is_some() => Some(Refused::HasLeader),
            None => Some(Refused::NoLeader),
            Some(_) => None,
        };
        if let Some(refused) = refused {
            return self.respond(ticket, Err(refused));
        }
        let voters = self.group.as_ref().map(|group| group.raft.conf().all_voters().collect::<Vec<_>>());
        let missing = voters.into_iter().flatten().map(|node| NodeId(node.0)).filter(|node| *node != own).collect();
        self.recover_from_own_state();
        self.respond(ticket, Ok(Done::Recovered { missing }));
    }

    /// Bootstraps a new cluster from this node's state.
    fn recover_from_own_state(&mut self) {
        if self.lease.is_lost() {
            // The lost majority may have evicted this node and continued its histories, and the new log would never say so.
            self.proposals.session_abandoned();
            self.start_session();
        }
        let (Some(group), Some(old)) = (&self.group, self.me.cluster) else { return };
        let raft = &group.raft;
        let log = raft.log();
        let taken = raft.snapshot();
        let conf = wrs_raft::Conf::of_voters([raft_id(self.me.node)]);
        let mut entries = log.slice(taken.index + 1, log.last_index(), u64::MAX).to_vec();
        for entry in entries.iter_mut().filter(|entry| entry.kind == EntryKind::Conf) {
            entry.kind = EntryKind::Normal;
            entry.payload = bytes::Bytes::new();
        }
        let boot = Boot {
            hard: HardState { term: raft.term() + 1, vote: None, commit: log.last_index() },
            snapshot: SnapshotMeta { index: taken.index, term: taken.term, conf },
            entries,
            applied: log.applied(),
            ..Boot::default()
        };
        let cluster = draw(&mut self.random);
        // The member table in the last snapshot stays valid, but this node is now the only voter.
        self.leadership = None;
        self.leader = None;
        if let Err(why) = self.enter(cluster, boot) {
            return self.fail(why.to_string());
        }
        self.recovery = super::recovery::Recovery { recovered_from: Some(old), ..Default::default() };
        self.output
            .push_back(super::Directive::Log(Event::ClusterRecovered { cluster: Plain(format!("{cluster:016x}")) }));
        self.introduce();
        self.step(wrs_raft::Input::Campaign);
        for session in self.links.sessions() {
            self.notify_if_recovered(session, old);
        }
        self.tick_soon();
    }

    /// Invites a node to join if it is still in the cluster from which this one was recovered.
    pub(super) fn notify_if_recovered(&mut self, session: NodeSession, theirs: u64) {
        if let (Some(old), Some(into)) = (self.recovery.recovered_from, self.me.cluster)
            && theirs == old
        {
            self.post(session, &ControlMessage::Reborn { cluster: old, into });
        }
    }

    pub(super) fn handle_recovered(&mut self, session: NodeSession, cluster: u64, into: u64) {
        // A learner never forgets its last leader, so also check that its lease is recent.
        let is_led = self.leader.is_some() && self.now < self.lease.published() + self.timeouts.lease * 2;
        let orphaned = !is_led && self.me.cluster == Some(cluster) && into != cluster;
        let Some(address) = self.links.get(session).map(|linked| linked.address()) else { return };
        if orphaned && self.joining.is_none() && !self.departures.is_leaving() && self.now >= self.next_join_attempt {
            self.start_join(address, None, true);
        }
    }
}
