//! Dispatches control messages, and implements the exchange between followers and the leader: lease requests, applied
//! indexes and reports of unreachable nodes.
//!
//! A node serves clients only while it holds a *lease* from the leader. A *session* is one continuous period in which a node is *live*,
//! that is, counted as a serving member. The leader *evicts* a node by ending its session.

use std::time::Duration;

use super::Cluster;
use super::links::Link;
use super::wire::ControlMessage;
use crate::base::id::{NodeId, NodeSession};
use crate::base::time::Time;
use crate::model::members::NodeChange;

impl Cluster {
    pub(super) fn handle_message(&mut self, session: NodeSession, message: ControlMessage) {
        let Some(node) = self.links.node_of(session) else { return };
        match message {
            ControlMessage::Raft(bytes) => self.handle_raft(node, &bytes),
            ControlMessage::Alive { round, applied, linked } => {
                self.handle_alive(node, session, round, applied, linked)
            }
            ControlMessage::Lease { round, length } => {
                self.lease.extend(session, round, length.min(self.timeouts.lease))
            }
            ControlMessage::Everywhere(number) => self.proposals.confirm(number),
            ControlMessage::Propose(changes) => {
                if let Err((changes, why)) = self.append(session, changes) {
                    self.post(session, &ControlMessage::Refused { changes, why });
                }
            }
            ControlMessage::Refused { changes, why } => self.proposals.refused(&changes, why),
            ControlMessage::Complaint(about) => {
                if let Some(leadership) = &mut self.leadership {
                    match about == session {
                        true => leadership.report_unhealthy(session),
                        false => leadership.report_unreachable(self.now, session, about),
                    }
                }
            }
            ControlMessage::Part { message, part } => self.handle_snapshot_part(node, &message, &part),
            ControlMessage::Greeting(greeting) => self.handle_greeting(session, &greeting),
            ControlMessage::Join { asker, request } => self.handle_join(session, asker, request),
            ControlMessage::Joined { asker, node, cluster, members } => {
                self.handle_joined(asker, node, cluster, members);
            }
            ControlMessage::JoinRefused { asker, why } => self.handle_join_refused(asker, why),
            ControlMessage::Leaving { returns } => self.handle_leaving(node, session, returns),
            ControlMessage::Remove(node) => self.handle_remove(node),
            ControlMessage::Farewell { member } => self.handle_farewell(member),
            ControlMessage::RequestPromise => self.handle_promise_request(node, session),
            ControlMessage::Promise => self.handle_promise(node),
            // Nothing to do: this node repeats its request after the holder has released the promise.
            ControlMessage::Promised(_) => {}
            ControlMessage::Release => self.handle_release(node),
            ControlMessage::LogPosition { cluster, term, index } => {
                self.handle_log_report(session, node, (cluster, term, index))
            }
            ControlMessage::Reborn { cluster, into } => self.handle_recovered(session, cluster, into),
        }
    }

    // As a follower.

    /// Requests a lease from the leader and reports the applied index, when a heartbeat is due or the index has
    /// advanced.
    pub(super) fn send_heartbeat(&mut self) {
        let Some(leader) = self.leader.filter(|leader| *leader != self.me.node) else { return };
        let applied = self.local_applied();
        let is_due = self.now >= self.next_heartbeat || self.indexes.has_progress_to_report(applied);
        if self.ended_sessions.is_closing_clients() || !is_due {
            return;
        }

        let Some(session) = self.links.session_of(leader) else { return };
        let round = self.lease.request(self.now, session);
        let may_serve = self.are_shards_known() && !self.departures.is_leaving() && !self.handover.is_wanted();
        // If this node became live without a link to every live node, those nodes would report it as unreachable.
        let linked = may_serve && self.links.reaches_all_live(&self.members, self.me.node);
        if !self.is_healthy() {
            self.post(session, &ControlMessage::Complaint(self.me.session));
        }
        self.post(session, &ControlMessage::Alive { round, applied, linked });
        self.indexes.note_reported(applied);

        let half = self.timeouts.heartbeat / 2;
        let nanos = u64::try_from(half.as_nanos()).unwrap_or(u64::MAX);
        self.next_heartbeat = self.now + half + Duration::from_nanos(self.random.below(nanos));
    }

    /// Whether the member table has this node's current number of shards. A later correction would start no epoch, so the other
    /// nodes would keep waiting for shards that no longer exist, or ignore new ones.
    fn are_shards_known(&self) -> bool {
        self.members.get(self.me.node).is_none_or(|member| member.shards == self.me.shards)
    }

    /// Reports to the leader the live nodes that this node cannot reach.
    pub(super) fn report_unreachable(&mut self) {
        let Some(leader) = self.leader else { return };
        if !self.is_live() {
            return;
        }
        let unreachable = self.links.take_unreachable(self.now);
        // The leader needs no reports. It evicts a node that stops asking for leases.
        if self.leadership.is_none() {
            for about in unreachable {
                self.post_to(leader, &ControlMessage::Complaint(about));
            }
        }
    }

    // As the leader.

    /// Whether this node is the leader and has applied all entries of earlier terms. Its own first entry can be committed before it
    /// has been written here, and the followers then send their changes.
    pub(super) fn has_applied_earlier_terms(&self) -> bool {
        self.leadership.as_ref().is_some_and(|leadership| self.raft_applied() + 1 >= leadership.start)
    }

    /// Whether this node is the leader and has applied the first entry of its term.
    pub(super) fn is_ready_leader(&self) -> bool {
        self.leadership.as_ref().is_some_and(|leadership| self.raft_applied() >= leadership.start)
    }

    fn handle_alive(&mut self, node: NodeId, session: NodeSession, round: u64, applied: u64, linked: bool) {
        if !self.is_ready_leader() {
            return;
        }

        let own = self.group.as_ref().and_then(|group| group.raft.lease_until());
        let own = own.map(|until| Time::from_nanos(until.as_nanos()));
        let commit = self.group.as_ref().map_or(0, |group| group.raft.log().committed());
        // An unhealthy node gets no lease if the healthy ones form a majority.
        let is_unhealthy = self.leadership.as_mut().is_some_and(|leadership| leadership.take_unhealthy_report(session));
        let deny_lease = is_unhealthy && self.has_healthy_majority(|_| true);

        let Some(leadership) = &mut self.leadership else { return };
        if self.members.node_of(session) == Some(node) {
            let is_unchanged = leadership.applied(session) == Some(applied);
            let everywhere = leadership.confirmed();
            if deny_lease {
                leadership.record_applied(session, applied, &self.timeouts);
            } else if let Some(length) = leadership.renew(self.now, session, applied, own, &self.timeouts) {
                self.post(session, &ControlMessage::Lease { round, length });
            }
            if is_unchanged && everywhere > 0 {
                // The applied index has not advanced, so the last confirmation may have been lost. Repeat it.
                self.post(session, &ControlMessage::Everywhere(everywhere));
            }
            return;
        }

        if self.members.is_lingering(session) {
            // The node does not know yet that its session has ended, so it still has its clients.
            return;
        }
        self.end_lingering_of(node);
        self.cancel_departure(node, session);
        let Some(member) = self.members.get(node).filter(|_| !self.is_departing(node)) else { return };
        // After a rollback, the other nodes would send the node messages that it cannot read, until it has announced its version.
        let listed_version = member.version.min(self.config.protocol);
        let is_rolled_back = self.links.get(session).is_some_and(|link| link.version() < listed_version);
        let Some(leadership) = &mut self.leadership else { return };
        let ends = member.session.filter(|old| leadership.end_now(*old, &self.timeouts));
        let begins = !deny_lease
            && member.session.is_none()
            && linked
            && !is_rolled_back
            && leadership.request_live(node, session, applied, commit);
        if let Some(old) = ends {
            // The node uses a new session, so it has closed the clients of the old one.
            self.propose_node(NodeChange::Gone { session: old, closed: true });
        }
        if begins {
            self.propose_node(NodeChange::Live { node, session });
        }
    }

    /// As leader: broadcasts the index that all live nodes have applied, whenever it advances.
    pub(super) fn broadcast_confirmed(&mut self) {
        if !self.is_ready_leader() {
            return;
        }
        self.propose_self();
        // The shards of a leader that is not live serve nobody, and a stalled one would hold back every change.
        let own = if self.is_live() { self.local_applied() } else { self.raft_applied() };
        let Some(leadership) = &mut self.leadership else { return };
        let Some(everywhere) = leadership.advance_confirmed(own, self.me.session, self.members.live_sessions()) else {
            return;
        };
        self.proposals.confirm(everywhere);
        let sessions: Vec<NodeSession> =
            self.members.live_sessions().filter(|session| *session != self.me.session).collect();
        for session in sessions {
            if self.links.is_up(session) {
                self.post(session, &ControlMessage::Everywhere(everywhere));
            }
        }
    }

    /// Proposes the leader itself as a member and as live, unless it already is.
    fn propose_self(&mut self) {
        let (node, session) = (self.me.node, self.me.session);
        if self.ended_sessions.is_closing_clients() {
            return;
        }
        // The leader's own earlier sessions may also have been evicted before their clients were closed.
        self.end_lingering_of(node);
        if self.is_live() {
            return;
        }
        let (joined, old) = match self.members.get(node) {
            Some(member) => (self.matches_own_entry(member), member.session),
            None => (false, None),
        };
        let Some(leadership) = &mut self.leadership else { return };
        if self.departures.is_leaving() || !leadership.claim_own_session(session) {
            return;
        }
        if !joined {
            let member = self.own_member();
            self.propose_node(NodeChange::Join { node, member });
        }
        if let Some(old) = old {
            self.propose_node(NodeChange::Gone { session: old, closed: true });
        }
        self.propose_node(NodeChange::Live { node, session });
    }

    /// Whether an entry of the member table is up to date for this node.
    fn matches_own_entry(&self, member: &crate::model::members::Member) -> bool {
        let own = self.own_member();
        let there = self.me.address.is_none() || member.address == own.address;
        let same = (member.incarnation, member.shards, member.version);
        there && same == (own.incarnation, own.shards, own.version)
    }

    /// Tells the leader if this node's address, incarnation, shards or version have changed.
    pub(super) fn update_own_member(&mut self) {
        let has_changed = self.members.get(self.me.node).is_some_and(|member| !self.matches_own_entry(member));
        if !has_changed || self.joining.is_some() || self.departures.is_leaving() {
            return;
        }
        let (node, incarnation) = (self.me.node, self.me.incarnation);
        match self.leader {
            Some(leader) if leader != node => {
                let request = Box::new(self.join_request(node, incarnation, None));
                self.post_to(leader, &ControlMessage::Join { asker: self.me.session, request });
            }
            Some(_) if self.is_ready_leader() => {
                let member = self.own_member();
                self.propose_node(NodeChange::Join { node, member });
            }
            _ => {}
        }
    }

    /// As leader: evicts the nodes that are silent or cannot reach most others, and continues membership changes.
    pub(super) fn tick_leader(&mut self) {
        if !self.is_ready_leader() {
            return;
        }
        self.retry_queued_changes();
        self.check_contact();

        let now = self.now;
        let timeouts = self.timeouts;
        let own = self.me.session;
        let Some(leadership) = &mut self.leadership else { return };
        if let Some(session) = leadership.pick_partitioned(
            now,
            own,
            |session| self.links.is_up(session),
            // A node that has just reconnected to the leader is more likely to be the one with the network problem.
            |session| (self.links.get(session).map(Link::since), self.members.node_of(session)),
        ) {
            leadership.stop_renewing(session, &timeouts);
        }

        let is_evictable = |session: &NodeSession| {
            leadership.is_revoked(*session) || leadership.contact.may_evict(now, self.members.node_of(*session))
        };
        let sessions = self.members.live_sessions().filter(|session| *session != own).filter(is_evictable);
        // A node without a link gets only the time to reconnect, so a killed node is evicted sooner than a silent one.
        let is_reachable =
            |session| self.links.is_up(session) || !self.links.is_missing_for(now, session, timeouts.reconnect);
        let sessions: Vec<_> = sessions.map(|session| (session, is_reachable(session))).collect();
        for session in leadership.take_expired(now, sessions.into_iter(), &timeouts) {
            self.propose_node(NodeChange::Gone { session, closed: false });
        }

        self.tick_membership();
    }
}
