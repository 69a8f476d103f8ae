//! How this node joins an existing cluster, removes other nodes, and leaves.
//!
//! A joining node resets: it gets a new node id and a new session, and discards its old state. So nothing that it
//! acknowledged or voted for in an earlier cluster can count in the new one.
//!
//! Invariant: a join never makes a node leave a cluster or lose channels unless it is forced.

use std::time::Duration;

use wrs_raft::{Boot, EntryKind};

use super::codec::{self, VERSION_MIN};
use super::directive::{Directive, State};
use super::handover;
use super::wire::{ControlMessage, JoinRequest};
use super::{Cluster, Members, Proposals, Snapshots, Transfers, draw};
use crate::base::id::{NodeId, NodeSession};
use crate::base::time::Time;
use crate::model::members::Member;
use crate::model::operator::{Done, JoinRefusal, Refused};
use crate::peer_message::Ticket;
use crate::record::versions::FIRST_VERSION;
use crate::settings::NodeAddress;

/// How long an attempt to join may take.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);
/// How often the request is repeated.
const REQUEST_INTERVAL: Duration = Duration::from_millis(500);
/// How long this node waits after a failed join before it retries automatically.
pub(super) const JOIN_BACKOFF: Duration = Duration::from_secs(5);

/// How long a node looks for other members of its cluster before it may reset. This equals the time that a leader waits
/// for a new member.
const ORPHAN_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a leaving node waits for a member that it has no link to.
const GONE_AFTER: Duration = Duration::from_secs(1);

/// An attempt to join.
#[derive(Debug)]
pub(super) struct Joining {
    address: NodeAddress,
    /// The operator's request, or `None` for an automatic join.
    ticket: Option<Ticket>,
    since: Time,
    next_request: Time,
    /// Whether this node may discard its channels and leave its current cluster.
    force: bool,
    /// Whether the request has been sent. From then on this node accepts no changes, because it might lose them.
    asked: bool,
    /// This node's id and incarnation in the new cluster.
    node: NodeId,
    incarnation: u64,
    /// The most recent error.
    why: Option<Refused>,
}

/// An operator's request to remove a node. The leader sends no response: the request completes when the node is gone
/// from the member table and from Raft's configuration.
#[derive(Debug)]
pub(super) struct Removing {
    ticket: Ticket,
    node: NodeId,
    since: Time,
    next_request: Time,
}

impl Cluster {
    /// Handles an operator's request to join the cluster of the node at `address`. The result is a [`Directive::Response`].
    pub(crate) fn join(&mut self, now: Time, ticket: Ticket, address: NodeAddress, force: bool) {
        self.advance(now);
        if !self.config.has_cluster_port() {
            return self.respond(ticket, Err(Refused::NoClusterSecret));
        }
        let others = self.members.iter().any(|(node, _)| node != self.me.node);
        let has_operator_join = self.joining.as_ref().is_some_and(|joining| joining.ticket.is_some());
        let refused = if has_operator_join || self.departures.is_leaving() {
            Some(Refused::Busy)
        } else if !force && self.catalogue.data_count() > 0 {
            Some(Refused::WouldLoseChannels)
        } else if !force && others {
            Some(Refused::WouldLeaveCluster)
        } else {
            None
        };
        // If this node is in that cluster already, there is nothing to lose.
        let address = NodeAddress { port: address.port.or(Some(self.config.node_port)), ..address };
        let there = self.members.iter().any(|(_, member)| member.address == address);
        match refused {
            _ if there && self.is_live() => self.respond(ticket, Ok(Done::Joined)),
            Some(refused) => self.respond(ticket, Err(refused)),
            None => self.start_join(address, Some(ticket), force),
        }
    }

    pub(super) fn respond(&mut self, ticket: Ticket, result: Result<Done, Refused>) {
        self.output.push_back(Directive::Response { ticket, result });
    }

    pub(super) fn start_join(&mut self, address: NodeAddress, ticket: Option<Ticket>, force: bool) {
        let (node, incarnation) =
            (NodeId(draw(&mut self.random)), super::draw_incarnation(&self.config, &mut self.random));
        let since = self.now;
        let joining =
            Joining { address, ticket, since, next_request: since, force, asked: false, node, incarnation, why: None };
        self.joining = Some(joining);
        self.tick_soon();
    }

    /// Whether this node has sent a request to join another cluster, and so may lose its state.
    pub(super) fn has_requested_join(&self) -> bool {
        self.joining.as_ref().is_some_and(|joining| joining.asked)
    }

    /// Returns the address of the join in progress and its most recent error, if it has had one.
    pub(super) fn join_error(&self) -> Option<(&NodeAddress, &Refused)> {
        self.joining.as_ref().and_then(|joining| Some((&joining.address, joining.why.as_ref()?)))
    }

    /// Marks the join request as sent, so that this node accepts no more changes.
    pub(super) fn mark_join_requested(&mut self) {
        if let Some(joining) = &mut self.joining {
            joining.asked = true;
        }
    }

    /// Returns the member that this node is joining through, once its session is known.
    pub(super) fn joining_through(&self) -> Option<(NodeSession, NodeAddress)> {
        let joining = self.joining.as_ref()?;
        let found = self.discovery.found(&joining.address).filter(|found| found.at >= joining.since)?;
        let who = found.who.as_ref().ok()?;
        Some((who.life, joining.address.clone()))
    }

    /// Takes the next step of the join in progress.
    pub(super) fn tick_join(&mut self) {
        let Some(joining) = &self.joining else { return };
        if self.now.since(joining.since) >= JOIN_TIMEOUT {
            return self.finish_join(Err(joining.why.clone().unwrap_or(Refused::TimedOut)));
        }
        let (address, since) = (joining.address.clone(), joining.since);
        let found = self.discovery.found(&address).filter(|found| found.at >= since).map(|found| found.who.clone());
        match found {
            Some(Ok(who)) if who.node == self.me.node || (who.cluster.is_some() && who.cluster == self.me.cluster) => {
                self.finish_join(Ok(Done::Joined));
            }
            Some(Ok(who)) if self.links.is_up(who.life) => self.send_join_request(who.life),
            Some(Ok(_)) => self.dial(&address, REQUEST_INTERVAL),
            // Retrying would not help, because the two nodes are incompatible.
            Some(Err(why)) if why.is_disagreement() => {
                self.finish_join(Err(Refused::Unreachable(why.to_string())));
            }
            Some(Err(why)) => {
                if let Some(joining) = &mut self.joining {
                    joining.why = Some(Refused::Unreachable(why.to_string()));
                }
                self.dial(&address, REQUEST_INTERVAL);
            }
            None => self.dial(&address, REQUEST_INTERVAL),
        }
    }

    fn send_join_request(&mut self, through: NodeSession) {
        let has_data = self.catalogue.data_count() > 0;
        let Some(joining) = &mut self.joining else { return };
        if self.now < joining.next_request {
            return;
        }
        if !joining.force && has_data {
            return self.finish_join(Err(Refused::WouldLoseChannels));
        }
        joining.asked = true;
        joining.next_request = self.now + REQUEST_INTERVAL;
        let (node, incarnation, reached) = (joining.node, joining.incarnation, joining.address.clone());
        let request = Box::new(self.join_request(node, incarnation, Some(reached)));
        self.post(through, &ControlMessage::Join { asker: self.me.life, request });
    }

    /// Builds this node's join request.
    pub(super) fn join_request(&self, node: NodeId, incarnation: u64, reached: Option<NodeAddress>) -> JoinRequest {
        JoinRequest {
            node,
            incarnation,
            address: self.me.address.clone(),
            port: self.me.port,
            shards: self.me.shards,
            id_length: self.me.id_length,
            versions: (VERSION_MIN, self.config.protocol),
            reached,
        }
    }

    /// Adopts the address at which a joining node reached this node, if this node does not know its own.
    pub(super) fn learn_address(&mut self, request: &JoinRequest) {
        if let (None, Some(reached)) = (&self.me.address, &request.reached) {
            self.me.address = Some(reached.clone());
            self.introduce();
        }
    }

    pub(super) fn handle_join_refused(&mut self, asker: NodeSession, why: JoinRefusal) {
        if asker != self.me.life {
            return self.forward_response(asker, &ControlMessage::JoinRefused { asker, why });
        }
        let Some(joining) = &mut self.joining else { return };
        match why {
            // These conditions are temporary, so the request is retried.
            JoinRefusal::NoCluster | JoinRefusal::NoLeader => joining.why = Some(Refused::NotAccepted(why)),
            JoinRefusal::IdLength | JoinRefusal::Version | JoinRefusal::NotLoopback | JoinRefusal::Full => {
                self.finish_join(Err(Refused::NotAccepted(why)));
            }
        }
    }

    pub(super) fn handle_joined(
        &mut self,
        asker: NodeSession,
        node: NodeId,
        cluster: u64,
        members: Vec<(NodeId, Member)>,
    ) {
        if asker != self.me.life {
            return self.forward_response(asker, &ControlMessage::Joined { asker, node, cluster, members });
        }
        if self.joining.as_ref().is_none_or(|joining| joining.node != node) || self.failed.is_some() {
            return;
        }
        let Some(joining) = &self.joining else { return };
        let incarnation = joining.incarnation;
        if !joining.force && self.catalogue.data_count() > 0 {
            // A channel was created during the join. The other cluster removes this node again when it never connects.
            return self.finish_join(Err(Refused::WouldLoseChannels));
        }
        self.record_dissolution();
        self.reset(node, incarnation);
        // Only the log determines which nodes are live. This list may be newer than the first snapshot, and a session
        // that is missing from that snapshot would be treated as ended.
        let known = members.into_iter().map(|(node, member)| (node, Member { life: None, ..member })).collect();
        self.members = Members::restore(0, known, Default::default());
        if let Err(why) = self.enter(cluster, Boot::empty()) {
            return self.fail(why.to_string());
        }
        self.introduce();
        self.finish_join(Ok(Done::Joined));
    }

    /// Cancels an automatic join. A join that an operator requested continues.
    pub(super) fn cancel_automatic_join(&mut self) {
        if self.group.is_some() && self.joining.as_ref().is_some_and(|joining| joining.ticket.is_none()) {
            self.finish_join(Err(Refused::Busy));
        }
    }

    fn finish_join(&mut self, result: Result<Done, Refused>) {
        let Some(joining) = self.joining.take() else { return };
        if result.is_err() {
            self.next_join_attempt = self.now + JOIN_BACKOFF;
        }
        if joining.ticket.is_none() {
            self.bootstrap.seeds.refused = result.as_ref().err().map(|why| (joining.address, why.clone()));
        }
        if let Some(ticket) = joining.ticket {
            self.respond(ticket, result);
        }
        self.tick_soon();
    }

    /// Discards this node's cluster state, and takes a new identity.
    pub(super) fn reset(&mut self, node: NodeId, incarnation: u64) {
        self.me.node = node;
        self.me.incarnation = incarnation;
        self.me.cluster = None;
        let had_group = self.group.take().is_some();
        self.end_log();
        let number = self.indexes.restart();
        self.proposals.session_abandoned();
        let responses = self.proposals.take_responses();
        self.proposals = Proposals::default();
        self.proposals.requeue_responses(responses);
        self.members = Members::new();
        self.log_version = FIRST_VERSION;
        self.leadership = None;
        self.leader = None;
        self.snapshots = Snapshots::default();
        self.transfers = Transfers::default();
        self.bootstrap.reset();
        if had_group {
            self.catalogue.discard_data();
        }
        self.start_session();
        // Clear the catalogue after ending the session, so that clients are closed because of that and not because
        // their channels were deleted.
        if had_group {
            self.output.push_back(Directive::Restore(Box::new(State { number, left: true, ..State::default() })));
        }
    }

    /// Resets this node if its cluster has dissolved or continued without it. That is assumed when the node has seen no
    /// other member for a while, and either:
    ///
    /// - it has never received a log entry, or
    /// - it knows of no channel, applied or pending, and other nodes now occupy the addresses of all voters.
    pub(super) fn reset_if_orphaned(&mut self) {
        let waits = self.joining.is_none() && !self.departures.is_leaving() && !self.is_alone();
        let sees = |node| node != self.me.node && self.links.is_in(node, self.me.cluster);
        let Some(group) = self.group.as_ref().filter(|_| waits && !self.members.iter().any(|(node, _)| sees(node)))
        else {
            self.last_member_contact = None;
            return;
        };
        if self.now.since(*self.last_member_contact.get_or_insert(self.now)) < ORPHAN_TIMEOUT {
            return;
        }
        let log = group.raft.log();
        let in_flight = log.slice(log.applied() + 1, log.last_index(), u64::MAX);
        let of_channels = |payload| {
            handover::decode(payload).is_none()
                && codec::decode(payload).is_none_or(|logged| logged.is_catalogue_change())
        };
        let changes = |entry: &wrs_raft::Entry| entry.kind == EntryKind::Normal && !entry.payload.is_empty();
        let empty = self.catalogue.data_count() == 0
            && !in_flight.iter().any(|entry| changes(entry) && of_channels(&entry.payload));
        let moved = || group.raft.conf().all_voters().all(|node| self.has_left_cluster(NodeId(node.0)));
        if log.last_index() == 0 || (empty && moved()) {
            self.last_member_contact = None;
            self.reset_after_removal();
        }
    }

    /// Resets this node after it was removed from its cluster while not shutting down.
    pub(super) fn reset_after_removal(&mut self) {
        let (node, incarnation) =
            (NodeId(draw(&mut self.random)), super::draw_incarnation(&self.config, &mut self.random));
        self.reset(node, incarnation);
        self.introduce();
        if let Err(why) = self.start_formation() {
            self.fail(why.to_string());
        }
    }

    // Removing others.

    /// Handles an operator's request to remove `node`. The result is a [`Directive::Response`].
    pub(crate) fn remove(&mut self, now: Time, ticket: Ticket, node: NodeId) {
        self.advance(now);
        if self.is_removed(node) {
            return self.respond(ticket, Err(Refused::NoSuchNode));
        }
        if node == self.me.node && self.members.iter().all(|(other, _)| other == node) {
            return self.respond(ticket, Err(Refused::Alone));
        }
        self.removing.push(Removing { ticket, node, since: now, next_request: now });
        self.tick_soon();
    }

    /// A node leaves the member list before it leaves Raft's configuration. Until then, the others may need its vote.
    fn is_removed(&self, node: NodeId) -> bool {
        let is_in_group = self.group.as_ref().is_some_and(|group| group.raft.conf().contains(wrs_raft::NodeId(node.0)));
        self.members.get(node).is_none() && !is_in_group
    }

    pub(super) fn tick_removals(&mut self) {
        let mut removing = std::mem::take(&mut self.removing);
        removing.retain_mut(|removing| {
            if self.is_removed(removing.node) {
                self.respond(removing.ticket, Ok(Done::Removed));
                return false;
            }
            if self.now.since(removing.since) >= JOIN_TIMEOUT {
                let why = if self.leader.is_some() { Refused::TimedOut } else { Refused::NoLeader };
                self.respond(removing.ticket, Err(why));
                return false;
            }
            if self.now >= removing.next_request {
                removing.next_request = self.now + REQUEST_INTERVAL;
                self.request_removal(removing.node);
            }
            true
        });
        self.removing.append(&mut removing);
    }

    /// Asks the leader, if there is one, to remove `node`.
    pub(super) fn request_removal(&mut self, node: NodeId) {
        match self.leader {
            Some(leader) if leader == self.me.node => self.handle_remove(node),
            Some(leader) => {
                self.post_to(leader, &ControlMessage::Remove(node));
            }
            None => {}
        }
    }

    /// Extends the timeouts of joins and removals by the duration of a stall of this node.
    pub(super) fn postpone_requests(&mut self, stall: Duration) {
        if let Some(joining) = &mut self.joining {
            joining.since = joining.since + stall;
        }
        for removing in &mut self.removing {
            removing.since = removing.since + stall;
        }
    }

    // Leaving.

    /// Starts a graceful shutdown. Call it once all clients are closed. A leader first transfers leadership. The node
    /// then leaves the cluster, or remains an offline member if it has a data directory. [`Directive::Left`] signals
    /// completion. If it does not arrive in time, stop anyway.
    pub(crate) fn drain(&mut self, now: Time) {
        self.advance(now);
        if !self.departures.start(now) {
            return;
        }
        self.joining = None;
        if self.group.is_none() || self.members.iter().all(|(node, _)| node == self.me.node) {
            self.finish_leaving();
        }
        self.tick_soon();
    }

    pub(super) fn finish_leaving(&mut self) {
        if self.departures.finish() {
            self.output.push_back(Directive::Left);
        }
    }

    pub(super) fn tick_leave(&mut self) {
        if !self.departures.is_announcing() {
            return;
        }
        if !self.has_remaining_peer() {
            return self.finish_leaving();
        }
        if !self.departures.take_announcement(self.now) {
            return;
        }

        let others: Vec<NodeId> =
            self.members.iter().map(|(node, _)| node).filter(|node| *node != self.me.node).collect();
        for node in others {
            self.post_to(node, &ControlMessage::Leaving { returns: self.has_data_dir() });
        }
        if self.leader == Some(self.me.node) {
            self.transfer_leadership();
        }
    }

    /// Whether any remaining node must be notified that this one is leaving. Other leaving nodes count only with a data
    /// directory, because the leader must first log that they are offline.
    pub(super) fn has_remaining_peer(&self) -> bool {
        let lost = |session| self.links.is_missing_for(self.now, session, GONE_AFTER);
        self.members.iter().filter(|(node, _)| *node != self.me.node).any(|(node, member)| {
            let leaves = !self.has_data_dir() && self.departures.has_announced(node);
            let linked = self.links.reaches(node);
            !leaves && (linked || member.life.is_some_and(|session| !lost(session)))
        })
    }

    pub(super) fn handle_farewell(&mut self, member: bool) {
        if self.departures.is_leaving() {
            self.finish_leaving();
        } else if !member && self.group.is_some() {
            let merge = self.merge.take();
            self.reset_after_removal();
            if let Some(merge) = merge {
                self.join_merge_target(merge);
            }
        }
    }
}
