//! Membership changes on the leader: joins, departures and removals, and the matching changes to Raft's configuration.
//!
//! The leader reconciles: it compares the actual state with the desired state, and proposes at most one step at a time.
//!
//! A *session* is one continuous period in which a node is live. It *lingers* after its end while its clients may still be connected.
//! In a join, `asker` is the session of the node that wants to join.

use std::collections::BTreeSet;
use std::time::Duration;

use wrs_raft::{ChangeKind, ConfChange, Input, ProgressState};

use super::convert::raft_id;
use super::since::Since;
use super::versions::Appended;
use super::wire::{ControlMessage, JoinRequest, NODES_MAX};
use super::{Cluster, VERSION_MIN};
use crate::base::boxed_map::BoxedMap;
use crate::base::id::{NodeId, NodeSession};
use crate::base::time::Time;
use crate::model::members::{Member, NodeChange, is_persistent};
use crate::model::operator::JoinRefusal;
use crate::settings::NodeAddress;

/// The maximum number of voters. Further nodes are learners, which replicate the log and serve clients as usual.
pub(crate) const VOTERS_MAX: usize = 7;
/// How many log entries a learner may be behind when it becomes a voter.
const PROMOTE_LAG: u64 = 256;
/// The maximum number of pending join requests, and how long each is kept.
const JOINS_MAX: usize = 64;
const JOIN_REQUEST_TTL: Duration = Duration::from_secs(5);
/// How long a new member that has never been live may be unreachable before it is removed. This is longer than a node
/// retries its join request.
const NEW_MEMBER_TIMEOUT: Duration = Duration::from_secs(20);
/// The interval between attempts to transfer leadership.
const TRANSFER_INTERVAL: Duration = Duration::from_millis(500);

/// A pending join request.
#[derive(Debug)]
struct PendingJoin {
    /// The session of the member that forwarded the request, or the requester's own if it contacted the leader
    /// directly.
    via: NodeSession,
    asker: NodeSession,
    node: NodeId,
    incarnation: u64,
    since: Time,
}

/// The leader's state for joins and removals in progress.
#[derive(Debug, Default)]
pub(super) struct MembershipState {
    pending_joins: Vec<PendingJoin>,
    /// Nodes that are to be removed.
    removing: BTreeSet<NodeId>,
    /// Nodes whose removal has been proposed.
    proposed: BTreeSet<NodeId>,
    /// New members that have never been live, and when each was last seen.
    awaited: BoxedMap<NodeId, Time>,
    /// Ended sessions whose clients may still be connected, and by when the lease of each had ended.
    pub(super) lingering: Since<NodeSession>,
    closed: BTreeSet<NodeSession>,
    next_transfer: Time,
    pub(super) appended: Appended,
}

impl MembershipState {
    /// Gives new members more time to connect, by the duration of a stall of this node.
    pub(super) fn postpone(&mut self, stall: Duration) {
        for seen in self.awaited.values_mut() {
            *seen = *seen + stall;
        }
    }

    /// Cancels the removal of a node, unless it has been proposed already.
    pub(super) fn cancel_removal(&mut self, node: NodeId) {
        self.removing.remove(&node);
    }
}

impl Cluster {
    // Joining, at a member.

    /// Handles a join request. The contacted member runs the local checks and forwards the request to the leader.
    pub(super) fn handle_join(&mut self, via: NodeSession, asker: NodeSession, mut request: Box<JoinRequest>) {
        let Some(linked) = self.links.get(via) else { return };
        let refusal = if via == asker {
            request.address = request.address.or_else(|| Some(linked.address()));
            self.refuse_join(&request, linked.is_loopback())
        } else {
            None
        };
        if let Some(why) = refusal {
            return self.post(via, &ControlMessage::JoinRefused { asker, why });
        }
        if via == asker {
            self.learn_address(&request);
        }
        match self.leader {
            Some(leader) if leader == self.me.node && self.is_ready_leader() => self.admit(via, asker, &request),
            // Only the contacted member forwards the request, so it takes at most one extra hop.
            Some(leader) if leader != self.me.node && via == asker => {
                if !self.post_to(leader, &ControlMessage::Join { asker, request }) {
                    self.post(via, &ControlMessage::JoinRefused { asker, why: JoinRefusal::NoLeader });
                }
            }
            _ => self.post(via, &ControlMessage::JoinRefused { asker, why: JoinRefusal::NoLeader }),
        }
    }

    fn refuse_join(&mut self, request: &JoinRequest, loopback: bool) -> Option<JoinRefusal> {
        let (oldest, newest) = request.versions;
        // Cancel this node's own automatic join of another cluster, so that it can accept the newcomer.
        self.cancel_automatic_join();
        if self.group.is_none() || self.joining.is_some() {
            Some(JoinRefusal::NoCluster)
        } else if request.id_length != self.me.id_length {
            Some(JoinRefusal::IdLength)
        } else if newest < VERSION_MIN || oldest > self.config.protocol || !self.is_log_readable_in(newest) {
            Some(JoinRefusal::Version)
        } else if self.catalogue.has_storage() && !is_persistent(request.incarnation) {
            // The encoding of `JoinRefusal` has no code for this, so the text of `Version` names both causes.
            Some(JoinRefusal::Version)
        } else if self.config.cluster_secret.is_none() && !loopback {
            Some(JoinRefusal::NotLoopback)
        } else if self.members.iter().count() >= NODES_MAX / 4 {
            Some(JoinRefusal::Full)
        } else {
            None
        }
    }

    /// Forwards the response to a join request to the requester.
    pub(super) fn forward_response(&mut self, asker: NodeSession, message: &ControlMessage) {
        if self.links.is_up(asker) {
            self.post(asker, message);
        }
    }

    // Joining, at the leader.

    fn admit(&mut self, via: NodeSession, asker: NodeSession, request: &JoinRequest) {
        let Some(address) = request.address.clone() else { return };
        let address = NodeAddress { port: address.port.or(Some(request.port)), ..address };
        let (shards, version) = (request.shards.clamp(1, crate::settings::SHARDS_MAX), request.versions.1);
        let member = Member { incarnation: request.incarnation, address, shards, version, session: None };
        let known =
            self.members.get(request.node).is_some_and(|known| Member { session: None, ..known.clone() } == member);
        if !known {
            if !self.is_log_readable_in(version) {
                return self.post(via, &ControlMessage::JoinRefused { asker, why: JoinRefusal::Version });
            }
            self.remove_previous_at(&member.address, request.node);
            self.propose_node(NodeChange::Join { node: request.node, member });
            if let Some(leadership) = self.leadership.as_mut().filter(|_| self.members.get(request.node).is_none()) {
                leadership.membership.awaited.insert(request.node, self.now);
            }
        }
        let newcomer =
            PendingJoin { via, asker, node: request.node, incarnation: request.incarnation, since: self.now };
        let Some(leadership) = &mut self.leadership else { return };
        let membership = &mut leadership.membership;
        membership.pending_joins.retain(|other| other.asker != asker);
        if membership.pending_joins.len() < JOINS_MAX {
            membership.pending_joins.push(newcomer);
        }
        self.tick_soon();
    }

    /// Removes the previous members at this address. They are permanently gone, because another node has it now.
    fn remove_previous_at(&mut self, address: &NodeAddress, newcomer: NodeId) {
        let old: Vec<(NodeId, Option<NodeSession>)> = self
            .members
            .iter()
            .filter(|(node, member)| *node != newcomer && *node != self.me.node && member.address == *address)
            .map(|(node, member)| (node, member.session))
            .collect();
        for (node, session) in old {
            if let Some(session) = session {
                self.propose_node(NodeChange::Gone { session, closed: true });
            }
            self.propose_node(NodeChange::Leave(node));
        }
    }

    /// Removes new members that never connected. They gave up joining before the acceptance reached them.
    fn remove_unconnected_members(&mut self) {
        let now = self.now;
        let Some(leadership) = &mut self.leadership else { return };
        let (members, links, own) = (&self.members, &self.links, self.me.cluster);
        let mut gone = Vec::new();
        leadership.membership.awaited.retain(|node, seen| {
            if links.is_in(*node, own) {
                *seen = now;
            }
            let late = now.since(*seen) >= NEW_MEMBER_TIMEOUT;
            match members.get(*node) {
                Some(member) if member.session.is_none() && late => gone.push(*node),
                Some(member) if member.session.is_none() => return true,
                None if !late => return true,
                Some(_) | None => {}
            }
            false
        });
        for node in gone {
            self.propose_node(NodeChange::Leave(node));
        }
    }

    /// Confirms each pending join once it has been applied.
    fn confirm_joins(&mut self) {
        let (now, Some(cluster)) = (self.now, self.me.cluster) else { return };
        let Some(leadership) = &mut self.leadership else { return };
        let members = &self.members;
        let mut accepted = Vec::new();
        leadership.membership.pending_joins.retain(|newcomer| {
            let joined = members.get(newcomer.node).is_some_and(|member| member.incarnation == newcomer.incarnation);
            if joined {
                accepted.push((newcomer.via, newcomer.asker, newcomer.node));
            }
            !joined && now.since(newcomer.since) < JOIN_REQUEST_TTL
        });
        for (via, asker, node) in accepted {
            let members = self.members.iter().map(|(node, member)| (node, member.clone())).collect();
            let message = ControlMessage::Joined { asker, node, cluster, members };
            if self.links.is_up(via) {
                self.post(via, &message);
            } else {
                self.forward_response(asker, &message);
            }
        }
    }

    // Leaving.

    /// Records that a node is shutting down and has closed its clients. It notifies every member, so that leadership is
    /// never transferred from one leaving node to another.
    pub(super) fn handle_leaving(&mut self, node: NodeId, session: NodeSession, returns: bool) {
        if self.members.get(node).is_some() || self.leadership.is_some() {
            self.departures.note_announcement(node, session, returns);
            self.tick_soon();
        }
    }

    /// Stops treating a node as leaving if it has returned under a new session.
    pub(super) fn cancel_departure(&mut self, node: NodeId, session: NodeSession) {
        if self.departures.cancel_if_returned(node, session)
            && let Some(leadership) = &mut self.leadership
        {
            leadership.membership.proposed.remove(&node);
        }
    }

    /// Whether a node is leaving or being removed.
    pub(super) fn is_departing(&self, node: NodeId) -> bool {
        let removed = self.leadership.as_ref().is_some_and(|leadership| leadership.membership.removing.contains(&node));
        removed || self.departures.has_announced(node)
    }

    /// As leader: handles a request to remove a node.
    pub(super) fn handle_remove(&mut self, node: NodeId) {
        if self.members.get(node).is_none() {
            return;
        }
        if let Some(leadership) = &mut self.leadership {
            leadership.membership.removing.insert(node);
            self.tick_soon();
        }
    }

    /// Takes the next step for each node that is leaving or being removed.
    fn advance_departures(&mut self) {
        let Some(leadership) = &mut self.leadership else { return };
        let membership = &mut leadership.membership;
        let departing: BoxedMap<NodeId, (bool, bool)> = membership
            .removing
            .iter()
            .map(|node| (*node, (false, false)))
            .chain(self.departures.announced().map(|(node, returns)| (node, (returns, true))))
            .collect();
        for (node, (returns, closed)) in departing {
            if node == self.me.node {
                self.transfer_leadership();
                continue;
            }
            if !closed && !self.keeps_quorum_without(node) {
                continue;
            }
            match self.members.get(node).map(|member| member.session) {
                Some(Some(session)) if !closed && !self.hand_over_histories_of(session) => {}
                Some(Some(session)) => self.end_departing_session(session, closed),
                Some(None) if returns => self.send_farewell(node, true),
                Some(None) => {
                    let is_new =
                        self.leadership.as_mut().is_some_and(|leadership| leadership.membership.proposed.insert(node));
                    if is_new {
                        self.propose_node(NodeChange::Leave(node));
                    }
                }
                None => {
                    let in_conf = self.group.as_ref().is_some_and(|group| group.raft.conf().contains(raft_id(node)));
                    if !in_conf {
                        self.send_farewell(node, false);
                    }
                }
            }
        }
    }

    /// Whether the leader is in contact with a majority of the voters that would remain without `node`.
    fn keeps_quorum_without(&self, node: NodeId) -> bool {
        self.group.as_ref().is_some_and(|group| {
            let change = ConfChange::single(ChangeKind::Remove, raft_id(node));
            !group.raft.conf().contains(raft_id(node)) || group.raft.keeps_quorum(&change)
        })
    }

    fn end_departing_session(&mut self, session: NodeSession, closed: bool) {
        let timeouts = self.timeouts;
        let Some(leadership) = &mut self.leadership else { return };
        if !closed {
            // The node may still be serving. Stop renewing its lease, so that its session ends when the lease expires.
            leadership.stop_renewing(session, &timeouts);
        } else if leadership.end_now(session, &timeouts) {
            self.propose_node(NodeChange::Gone { session, closed: true });
        }
    }

    fn send_farewell(&mut self, node: NodeId, member: bool) {
        self.post_to(node, &ControlMessage::Farewell { member });
        self.departures.forget(node);
        if let Some(leadership) = &mut self.leadership {
            leadership.membership.removing.remove(&node);
            leadership.membership.proposed.remove(&node);
        }
    }

    /// Transfers leadership to an active voter, preferring a healthy one, then a live one, and then the longest log.
    pub(super) fn transfer_leadership(&mut self) {
        let Some(leadership) = &mut self.leadership else { return };
        if self.now < leadership.membership.next_transfer {
            return;
        }
        leadership.membership.next_transfer = self.now + TRANSFER_INTERVAL;
        let (Some(group), Some(leadership)) = (&self.group, &self.leadership) else { return };
        let own = raft_id(self.me.node);
        let is_healthy =
            |node: NodeId| self.links.session_of(node).is_some_and(|session| leadership.is_healthy(session));
        // A node that was evicted for a stalled shard sends no reports, so it looks healthy.
        let is_live = |node: NodeId| self.members.get(node).is_some_and(|member| member.session.is_some());
        let out = |node: NodeId| self.is_departing(node) || !self.links.reaches(node);
        let best = group
            .raft
            .conf()
            .all_voters()
            .filter(|node| *node != own && !out(NodeId(node.0)))
            .filter_map(|node| {
                let progress = group.raft.progress().get(node)?;
                let id = NodeId(node.0);
                progress.recent_active.then_some((is_healthy(id), is_live(id), progress.matched, node))
            })
            .max();
        if let Some((.., to)) = best {
            self.step(Input::TransferLeader { to });
        }
    }

    // Raft's configuration, and lingering sessions.

    /// Runs the leader's periodic membership checks.
    pub(super) fn tick_membership(&mut self) {
        self.confirm_joins();
        self.remove_unconnected_members();
        self.advance_departures();
        self.end_lingering();
        if self.members.get(self.me.node).is_none() && self.has_members() {
            self.transfer_leadership();
        }
        if let Some(change) = self.next_conf_change() {
            self.step(Input::ProposeConf { ticket: wrs_raft::Ticket(0), change });
        }
    }

    /// Whether the member table has any entries. It is empty until the first leader has added itself.
    fn has_members(&self) -> bool {
        self.members.iter().next().is_some()
    }

    /// Returns the next change that brings Raft's configuration closer to the member table.
    fn next_conf_change(&self) -> Option<ConfChange> {
        let raft = &self.group.as_ref()?.raft;
        if !raft.conf_settled() {
            return None;
        }
        let conf = raft.conf();
        let stale = conf.members().into_iter().find(|node| self.members.get(NodeId(node.0)).is_none());
        let waits = |node: NodeId| {
            let asked =
                self.leadership.as_ref().is_some_and(|leadership| leadership.membership.removing.contains(&node));
            asked && !self.keeps_quorum_without(node)
        };
        if let Some(node) = stale.filter(|node| *node != raft_id(self.me.node) && !waits(NodeId(node.0))) {
            return Some(ConfChange::single(ChangeKind::Remove, node));
        }
        let missing = self.members.iter().map(|(node, _)| node).find(|node| !conf.contains(raft_id(*node)));
        if let Some(node) = missing.filter(|node| !self.is_departing(*node)) {
            return Some(ConfChange::single(ChangeKind::AddLearner, raft_id(node)));
        }
        if conf.voters.len() >= VOTERS_MAX {
            return None;
        }
        let last = raft.log().last_index();
        let ready = |node: &&wrs_raft::NodeId| {
            let progress = raft.progress().get(**node);
            let near = progress.is_some_and(|progress| {
                let replicates = progress.state == ProgressState::Replicate && progress.recent_active;
                replicates && progress.matched + PROMOTE_LAG >= last
            });
            let node = NodeId(node.0);
            let live = self.members.get(node).is_some_and(|member| member.session.is_some());
            near && live && !self.is_departing(node)
        };
        let node = conf.learners.iter().find(ready)?;
        let change = ConfChange::single(ChangeKind::AddVoter, *node);
        raft.keeps_quorum(&change).then_some(change)
    }

    /// Stops waiting for the clients of ended sessions, once their nodes must have noticed the eviction and closed
    /// them.
    fn end_lingering(&mut self) {
        let (now, wait) = (self.now, self.timeouts.self_eviction + self.timeouts.self_eviction / 10);
        let Some(leadership) = &mut self.leadership else { return };
        let membership = &mut leadership.membership;
        membership.lingering.update(now, self.members.lingering());
        let over: Vec<NodeSession> = membership.lingering.before(now - wait).collect();
        let over: Vec<NodeSession> = over.into_iter().filter(|session| membership.closed.insert(*session)).collect();
        for session in over {
            self.propose_node(NodeChange::Closed(session));
        }
    }

    /// Stops waiting for the clients of a node's earlier sessions. It has started a new session, so they are closed.
    pub(super) fn end_lingering_of(&mut self, node: NodeId) {
        let Some(leadership) = &mut self.leadership else { return };
        let closed = &mut leadership.membership.closed;
        let sessions: Vec<NodeSession> = self
            .members
            .lingering()
            .filter(|session| self.ended_sessions.belongs_to(*session, node) && closed.insert(*session))
            .collect();
        for session in sessions {
            self.propose_node(NodeChange::Closed(session));
        }
    }
}
