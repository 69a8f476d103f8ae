//! The control plane of a node: cluster membership and the replicated log of changes.
//!
//! [`Cluster`] runs on shard 0 and owns Raft and the member table. It orders changes, reports when every node has
//! applied them, tracks which nodes are live, bootstraps and joins clusters, and persists the log if there is a data
//! directory. It takes timestamped inputs and returns commands (`Directive`s) for the shard to execute. It never sees
//! sockets, clients or client messages, and it stores no channels: the shard owns the catalogue and applies the changes
//! to it.
//!
//! A *session* ([`NodeSession`]) is one continuous period in which a node is live. An evicted node closes its clients and
//! starts a new session. A node *serves*, that is, responds to reads and makes decisions, only while it holds a lease
//! from the leader.
//!
//! # Invariants
//!
//! - Every proposal gets exactly one response. It is 503 only if the change was definitely not made, and success only
//!   after every live node has applied the change.
//! - A session is evicted only when it holds no lease.
//! - A node bootstraps a cluster only when no other node can.
//!
//! # Usage
//!
//! Call an input method, then execute the commands from `Cluster::next_directive` in order until it returns `None`. Call
//! [`Cluster::timeout`] at [`Cluster::deadline`]. Several inputs before the commands are drained are batched into one
//! message and one write.

mod accessors;
mod bootstrap;
mod catalogue_status;
pub(crate) mod codec;
mod contact;
mod convert;
mod departures;
mod dialing;
mod directive;
mod discovery;
mod disk;
mod disk_health;
mod ended_sessions;
mod erasure;
mod group;
mod handover;
mod health;
mod id_length;
mod indexes;
mod joining;
pub(crate) mod label;
#[cfg(test)]
mod label_tests;
mod leader;
mod lease;
mod links;
mod membership;
mod merge;
pub(crate) mod offline;
pub(crate) mod probe;
mod proposals;
mod readiness_log;
mod recovery;
mod schedule;
mod seeds;
mod since;
mod snapshot;
mod stall;
mod status;
mod storage_codec;
mod transfer;
mod versions;
pub(crate) mod wire;

#[cfg(test)]
mod bootstrap_tests;
#[cfg(test)]
mod disk_health_tests;
#[cfg(test)]
mod disk_tests;
#[cfg(test)]
mod erasure_tests;
#[cfg(test)]
mod harness;
#[cfg(test)]
mod limit_tests;
#[cfg(test)]
mod merge_tests;
#[cfg(test)]
mod seeds_tests;
#[cfg(test)]
mod status_tests;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod versions_tests;

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::base::boxed_map::BoxedMap;
use crate::base::id::{DialId, NodeId, NodeSession, ShardId};
use crate::base::random::Random;
use crate::base::time::{Time, earlier};
use crate::effect::FileName;
use crate::link::{Introduction, LinkEnd, LinkFault};
use crate::model::catalogue::{Command, Outcome};
use crate::model::members::{Member, Members, NodeChange, ephemeral_incarnation};
use crate::peer_message::Ticket;
use crate::record::versions::FIRST_VERSION;
use crate::settings::{Config, NodeAddress};
use crate::telemetry::event::Event;
use crate::telemetry::undecodable::Undecodable;

use bootstrap::Bootstrap;
use catalogue_status::CatalogueStatus;
use codec::Logged;
use departures::Departures;
use discovery::Discovery;
use disk::Disk;
use disk_health::DiskHealth;
use ended_sessions::EndedSessions;
use erasure::Erasure;
use group::Group;
use handover::Handover;
use indexes::LogIndexes;
use joining::{Joining, Removing};
use lease::{Leadership, Lease, Timeouts};
use links::Links;
use merge::Merge;
use proposals::Proposals;
use readiness_log::ReadinessLog;
use recovery::Recovery;
use schedule::Schedule;
use snapshot::Snapshots;
use transfer::Transfers;

pub use codec::VERSION;
pub(crate) use codec::{UnsupportedChange, VERSION_MIN};
pub(crate) use directive::Directive;
pub(crate) use directive::State;
pub(crate) use directive::{NotReady, Part, StartError};

/// The maximum rounds of follow-up work per input. Any remaining work waits for the next input.
const ROUNDS_MAX: usize = 64;

/// The initial state of a node's control plane.
#[derive(Debug)]
pub(crate) struct Start {
    /// The control plane's own random number generator.
    pub random: Random,
    /// The address that this node advertises. With `None`, other nodes dial the address that they see.
    pub address: Option<NodeAddress>,
    /// The port on which this node listens for other nodes.
    pub port: u16,
    /// The contents of all files in the data directory, or `None` to keep all state in memory.
    pub stored: Option<Vec<(FileName, Bytes)>>,
    /// A preconfigured cluster, for simulations. All nodes start with the same member list, each with its own
    /// [`Founders::own`], and no node is live yet.
    pub founders: Option<Founders>,
}

/// The initial members of a preconfigured cluster.
#[derive(Clone, Debug)]
pub struct Founders {
    /// The cluster's id, never 0.
    pub cluster: u64,
    /// The id of this node.
    pub own: NodeId,
    /// All members, including this node.
    pub members: Vec<(NodeId, Member)>,
}

impl Founders {
    /// Returns the initial member table, in which no node is live.
    pub fn table(&self) -> Members {
        Members::restore(0, self.members.iter().cloned().collect(), Default::default())
    }
}

/// The control plane of one node.
#[derive(Debug)]
pub(crate) struct Cluster {
    config: Arc<Config>,
    timeouts: Timeouts,
    random: Random,
    now: Time,
    /// This node's identity, as advertised to other nodes.
    me: Introduction,
    group: Option<Group>,
    members: Members,
    indexes: LogIndexes,
    proposals: Proposals,
    lease: Lease,
    snapshots: Snapshots,
    erasure: Erasure,
    transfers: Transfers,
    disk: Option<Disk>,
    disk_health: DiskHealth,
    has_stalled_shard: bool,
    leadership: Option<Leadership>,
    /// The current leader, as far as this node knows.
    leader: Option<NodeId>,
    links: Links,
    discovery: Discovery,
    output: VecDeque<Directive>,
    catalogue: CatalogueStatus,
    bootstrap: Bootstrap,
    joining: Option<Joining>,
    removing: Vec<Removing>,
    recovery: Recovery,
    /// Set while this node is leaving its cluster to merge into another.
    merge: Option<Merge>,
    /// When this node last saw another member of its cluster, or started looking for one.
    last_member_contact: Option<Time>,
    /// Clusters that dissolved because this node was the last to leave them.
    dissolved: VecDeque<u64>,
    departures: Departures,
    ended_sessions: EndedSessions,
    handover: Handover,
    /// The longest stall (a period in which this process did not run) that has not been reported yet.
    stalled: Duration,
    /// The earliest time of the next automatic attempt to join or bootstrap a cluster.
    next_join_attempt: Time,
    next_heartbeat: Time,
    schedule: Schedule,
    readiness_log: ReadinessLog,
    /// Whether a message to the leader was dropped because its link was full.
    needs_resend: bool,
    /// The protocol version required to read every entry that the log has ever contained.
    log_version: u8,
    /// The protocol versions of former members that are still in Raft's configuration.
    departed: BoxedMap<NodeId, u8>,
    /// The fatal error that stopped this node.
    failed: Option<String>,
}

impl Cluster {
    /// Starts the control plane of a node at `now`. Without seeds, the node bootstraps its own cluster immediately.
    ///
    /// # Errors
    /// The data directory cannot be used, or the settings contradict each other.
    pub(crate) fn new(config: &Arc<Config>, start: Start, now: Time) -> Result<Self, StartError> {
        let Start { mut random, address, port, stored, founders } = start;
        let (node, session) = first_ids(&mut random);
        let me = Introduction {
            node: founders.as_ref().map_or(node, |founders| founders.own),
            session,
            incarnation: draw_incarnation(config, &mut random),
            cluster: None,
            id_length: u8::try_from(config.id_length).unwrap_or(u8::MAX),
            shards: config.shards.max(1),
            address,
            port,
            channels: false,
        };
        let mut cluster = Cluster {
            timeouts: Timeouts::of(config),
            config: Arc::clone(config),
            random,
            now,
            me,
            group: None,
            members: Members::new(),
            indexes: LogIndexes::default(),
            proposals: Proposals::default(),
            lease: Lease::default(),
            snapshots: Snapshots::default(),
            erasure: Erasure::default(),
            transfers: Transfers::default(),
            disk: None,
            disk_health: DiskHealth::default(),
            has_stalled_shard: false,
            leadership: None,
            leader: None,
            links: Links::new(now),
            discovery: Discovery::default(),
            output: VecDeque::new(),
            catalogue: CatalogueStatus::default(),
            bootstrap: Bootstrap::default(),
            joining: None,
            removing: Vec::new(),
            recovery: Recovery::default(),
            merge: None,
            last_member_contact: None,
            dissolved: VecDeque::new(),
            departures: Departures::default(),
            ended_sessions: EndedSessions::default(),
            handover: Handover::default(),
            stalled: Duration::ZERO,
            next_join_attempt: now,
            next_heartbeat: now,
            schedule: Schedule::new(now),
            readiness_log: ReadinessLog::default(),
            needs_resend: false,
            log_version: FIRST_VERSION,
            departed: BoxedMap::new(),
            failed: None,
        };
        cluster.output.push_back(Directive::NodeSession(cluster.me.session));
        let loaded = match stored {
            Some(files) => Some(disk::read(files, &mut cluster.random)?),
            None => None,
        };
        let is_restored = match loaded {
            Some(loaded) => cluster.start_from_disk(loaded)?,
            None => false,
        };
        cluster.check_alone()?;
        match founders {
            _ if is_restored => cluster.start_probing(),
            Some(founders) => cluster.start_preconfigured(founders)?,
            None => cluster.start_formation()?,
        }
        cluster.introduce();
        Ok(cluster)
    }

    // Inputs.

    /// Proposes a change on behalf of a shard. Exactly one `Directive::Settle` reports the outcome.
    pub(crate) fn submit(&mut self, now: Time, from: ShardId, ticket: Ticket, command: Command) {
        let asker = (from, ticket);
        let Some(seq) = self.next_proposal_seq(now, asker) else { return };
        let logged = Logged { from: Some((self.me.session, seq)), command };
        let bytes = match codec::encode(&logged, self.version()) {
            Ok(bytes) => bytes,
            Err(UnsupportedChange { .. }) => return self.proposals.respond(asker, Outcome::TooNew),
        };
        // Every node would stop at an entry that does not decode. This node applies the result, like the others.
        match codec::decode(&bytes).filter(Logged::is_catalogue_change) {
            Some(decoded) => self.proposals.add(now, seq, asker, bytes, decoded),
            None => {
                self.drop_malformed(self.me.node, "change", &bytes);
                self.proposals.refuse(asker);
            }
        }
    }

    /// Returns the sequence number for a new proposal, or rejects the proposal if this node cannot accept any now.
    fn next_proposal_seq(&mut self, now: Time, asker: (ShardId, Ticket)) -> Option<u64> {
        self.advance(now);
        let stays = !self.has_requested_join() && !self.departures.is_leaving() && self.disk_health.failure().is_none();
        // Between two leaders, as when one stops, the change waits for the next. Without any, the lease soon ends.
        let can_propose = self.lease.holds(now) && self.failed.is_none() && stays;
        let seq = can_propose.then(|| self.proposals.next_seq()).flatten();
        if seq.is_none() {
            self.proposals.refuse(asker);
        }
        seq
    }

    /// Records the outcome of applying a change to the catalogue. Call it right after each `Directive::Apply`.
    pub(crate) fn outcome(&mut self, number: u64, outcome: Outcome) {
        self.catalogue.note_outcome(outcome);
        if outcome == Outcome::Full {
            // The name of a refused channel is only in the log.
            self.note_deletion();
        }
        self.proposals.outcome(self.indexes.index_of(number), outcome);
    }

    /// Records whether the catalogue has revocations.
    pub(crate) fn set_has_revocations(&mut self, has_revocations: bool) {
        self.catalogue.set_has_revocations(has_revocations);
    }

    /// Records whether the storage may hold data of no channel, such as stored schedules.
    pub(crate) fn set_has_stored_data(&mut self, has_stored_data: bool) {
        self.catalogue.set_has_stored_data(has_stored_data);
    }

    /// Records whether a durable channel exists or has existed.
    pub(crate) fn set_has_storage(&mut self, has_storage: bool) {
        self.catalogue.set_has_storage(has_storage);
    }

    /// Records that every shard of this node has applied all changes up to `number`.
    pub(crate) fn applied(&mut self, now: Time, number: u64) {
        self.advance(now);
        self.indexes.note_applied(number);
    }

    /// Handles a new link to another session, whichever side initiated it.
    pub(crate) fn link_up(
        &mut self,
        now: Time,
        session: NodeSession,
        introduction: &Introduction,
        from: SocketAddr,
        version: u8,
    ) {
        self.advance(now);
        if !self.reaches_leader() && self.members.node_of(session).is_some() {
            // This node may have been the one that was cut off, so its other links get their full time to follow.
            // After a long outage, the dials that were started during it may have to time out first.
            self.links.restart_missing(if self.lease.is_lost() { now + self.config.dial_timeout } else { now });
        }
        self.links.up(now, session, introduction.clone(), from, version);
        self.cancel_departure(introduction.node, session);
        if self.leader == Some(introduction.node) {
            self.on_leader_link();
        }
        self.greet(session);
        self.notify_if_dissolved(session);
        self.tick_soon();
    }

    /// Handles an updated introduction from a linked node.
    pub(crate) fn link_reintroduced(&mut self, now: Time, session: NodeSession, introduction: &Introduction) {
        self.advance(now);
        if self.links.update_introduction(session, introduction) {
            self.greet(session);
            self.notify_if_dissolved(session);
        }
        self.tick_soon();
    }

    /// Handles the loss of the link to a session. The link may reconnect later.
    pub(crate) fn link_down(&mut self, now: Time, session: NodeSession) {
        self.advance(now);
        if let Some(node) = self.links.down(session) {
            self.step(wrs_raft::Input::Unreachable { peer: wrs_raft::NodeId(node.0) });
        }
        self.tick_soon();
    }

    /// Completes a `Directive::Meet` with the node that was found at the address.
    pub(crate) fn met(&mut self, now: Time, dial: DialId, introduction: &Introduction, from: SocketAddr) {
        self.advance(now);
        let _ = from;
        self.discovery.ended(now, dial, Ok(introduction.clone()));
        self.tick_soon();
    }

    /// Records that a different node now responds at the address of `session`, which this node was trying to link with.
    pub(crate) fn on_address_taken_over(&mut self, now: Time, session: NodeSession, introduction: &Introduction) {
        self.advance(now);
        let at = self.members.iter().find(|(_, member)| member.session == Some(session));
        if let Some(address) = at.map(|(_, member)| member.address.clone()) {
            self.discovery.note(now, address, introduction.clone());
            self.tick_soon();
        }
    }

    /// Completes a `Directive::Meet` that found no node at the address, or found this node itself.
    pub(crate) fn unmet(&mut self, now: Time, dial: DialId, why: &LinkEnd) {
        self.advance(now);
        let who = match why {
            LinkEnd::Fault(LinkFault::Oneself) | LinkEnd::Refused(LinkFault::Oneself) => Ok(self.me.clone()),
            why => Err(why.clone()),
        };
        self.discovery.ended(now, dial, who);
    }

    /// Handles a message from the control plane of a linked node.
    pub(crate) fn on_message(&mut self, now: Time, session: NodeSession, bytes: &Bytes) {
        self.advance(now);
        let Some(node) = self.links.node_of(session).filter(|_| self.failed.is_none()) else { return };
        self.note_contact(node);
        if let Some(message) = wire::decode(bytes) {
            self.handle_message(session, message);
        } else if bytes == handover::REQUEST {
            self.mark_as_stopping(session);
        } else {
            let message = Undecodable::new(session, "control", bytes, wire::is_known(bytes));
            self.output.push_back(Directive::Undecodable(message));
        }
    }

    /// Reports a malformed part of a message from a linked node.
    fn drop_malformed(&mut self, from: NodeId, protocol: &str, bytes: &[u8]) {
        let session = self.links.session_of(from).unwrap_or(self.me.session);
        self.output.push_back(Directive::Undecodable(Undecodable::malformed(session, protocol, bytes)));
    }

    /// Runs the timers that are due. Call it at [`Cluster::deadline`]. Calls at other times are harmless.
    pub(crate) fn timeout(&mut self, now: Time) {
        self.advance(now);
        if self.failed.is_some() {
            return self.proposals.time_out(now, Duration::ZERO);
        }
        if self
            .group
            .as_ref()
            .is_some_and(|group| group.raft.deadline().is_some_and(|at| at.as_nanos() <= now.as_nanos()))
        {
            self.step(wrs_raft::Input::Timeout);
        }
        self.proposals.time_out(now, self.timeouts.change);
        if self.snapshots.is_building() {
            self.output.push_back(Directive::Slice);
        }
        if self.schedule.take_tick(now) {
            self.tick();
        }
    }

    // Outputs.

    /// Replaces the configuration before the first input.
    pub(crate) fn configure(&mut self, config: Arc<Config>) {
        self.config = config;
    }

    /// Returns the next command to execute, or `None` if the queue is empty.
    pub(crate) fn next_directive(&mut self) -> Option<Directive> {
        if self.output.is_empty() {
            self.process();
        }
        let directive = self.output.pop_front();
        if let Some(Directive::Apply { command, .. }) = &directive {
            self.snapshots.note(command);
            if erasure::deletes(command) {
                self.note_deletion();
            }
        }
        directive
    }

    /// Like [`Cluster::next_directive`], but does not process the inputs so far.
    pub(crate) fn next_queued_directive(&mut self) -> Option<Directive> {
        (!self.output.is_empty()).then(|| self.next_directive())?
    }

    /// Like [`Cluster::next_directive`], but only if a change of the catalogue is next in the queue.
    pub(crate) fn next_catalogue_change(&mut self) -> Option<Directive> {
        self.output.front().is_some_and(Directive::is_catalogue_change).then(|| self.next_directive())?
    }

    /// Returns when to call [`Cluster::timeout`]. Valid only after all commands have been drained.
    pub(crate) fn deadline(&self) -> Option<Time> {
        if self.failed.is_some() {
            return None;
        }
        let group = self.group.as_ref().filter(|group| !self.is_alone() || group.raft.is_compacting());
        let raft = group.and_then(|group| group.raft.deadline()).map(|at| Time::from_nanos(at.as_nanos()));
        let busy = self.joining.is_some() || !self.removing.is_empty() || !self.links.is_empty();
        let waits = self.schedule.is_dirty() || busy || !self.is_alone();
        let next_tick = self.schedule.next_tick();
        let tick = if waits { Some(next_tick) } else { self.bootstrap.next_probe().map(|at| at.max(next_tick)) };
        let follows = self.leader.is_some_and(|leader| leader != self.me.node && self.reaches_leader());
        let alive = (follows && !self.ended_sessions.is_closing_clients()).then_some(self.next_heartbeat);
        let slice = self.snapshots.is_building().then_some(self.now);
        let disk = self.disk_deadline().map(|at| at.max(next_tick));
        [raft, tick, alive, slice, disk, self.erasure_deadline(), self.proposals.deadline(self.timeouts.change)]
            .into_iter()
            .fold(None, earlier)
    }

    // Internals.

    /// Whether there is a data directory.
    fn has_data_dir(&self) -> bool {
        self.disk.is_some()
    }

    fn is_live(&self) -> bool {
        self.members.node_of(self.me.session) == Some(self.me.node)
    }

    fn tick_soon(&mut self) {
        self.schedule.wake(self.now);
    }

    /// Processes the effects of all inputs so far, and queues the resulting commands.
    fn process(&mut self) {
        for _ in 0..ROUNDS_MAX {
            self.send_changes();
            let progressed = self.run();
            self.sync_role();
            self.broadcast_confirmed();
            self.send_heartbeat();
            let has_more = progressed || self.has_changes_to_send();
            if !has_more {
                break;
            }
        }
        self.report_confirmed();
        let outcomes = self.proposals.take_responses();
        if !outcomes.is_empty() {
            self.output.push_back(Directive::Settle(outcomes));
        }
        self.publish_lease();
        if self.schedule.take_link_update() {
            self.update_expected_links();
        }
        self.maybe_start_snapshot();
    }

    fn report_confirmed(&mut self) {
        let number = self.indexes.dispatched_number(self.proposals.confirmed());
        if self.catalogue.take_confirmation(number) {
            self.output.push_back(Directive::Confirmed(number));
        }
    }

    fn publish_lease(&mut self) {
        let ready = self.is_ready_leader();
        if let (true, Some(group)) = (ready, &self.group) {
            match group.raft.lease_until() {
                Some(until) => self.lease.set_until(Time::from_nanos(until.as_nanos())),
                None if self.leadership.as_ref().is_some_and(|leadership| leadership.had_lease) => {
                    self.lease.revoke(self.now)
                }
                None => {}
            }
        }
        let may_serve = self.is_live() && !self.departures.is_leaving() && self.failed.is_none();
        if let Some(until) = self.lease.take_update(may_serve) {
            self.output.push_back(Directive::Lease(until));
        }
    }

    /// Runs the periodic checks that need no precise timer.
    fn tick(&mut self) {
        self.links.check_missing(self.now, &self.members, self.me.node);
        self.proposals.resend_unsent();
        if std::mem::take(&mut self.needs_resend) {
            self.proposals.resend();
        }
        self.check_disk();
        self.step_down_if_unhealthy();
        self.dial_members();
        self.report_unreachable();
        self.tick_transfers();
        self.tick_leader();
        if self.schedule.take_member_update(self.now) {
            self.update_own_member();
        }
        self.tick_removals();
        self.tick_handover();
        self.tick_leave();
        self.tick_join();
        self.reset_if_orphaned();
        self.tick_bootstrap();
        self.tick_merge();
        self.tick_recovery();
        self.log_readiness();
        self.close_idle_links();
        self.check_session();
    }

    /// Makes the shards close their clients after a long time without a lease, and ends the session if no lease can be expected.
    fn check_session(&mut self) {
        // The shards of a leaving node have no lease whose expiry they could watch.
        if !self.reaches_leader() && !self.departures.is_leaving() {
            self.lease.note_no_leader(self.now);
        }
        if self.session_deadline().is_some_and(|at| self.now >= at) {
            self.proposals.session_abandoned();
            self.start_session();
        } else if self.lease.take_loss(self.now, &self.timeouts) {
            self.output.push_back(Directive::Log(Event::NodeLeaseLost));
            // A shard checks its lease before each input, so an idle one needs an input.
            self.output.push_back(Directive::Lease(self.lease.published()));
        }
    }

    /// Applies a committed membership change.
    fn apply_node_change(&mut self, change: &NodeChange) {
        let sessions: Vec<NodeSession> = self.members.live_sessions().collect();
        let owner = match change {
            NodeChange::Gone { session, .. } => self.members.node_of(*session),
            _ => None,
        };
        self.note_departure(change);
        if let NodeChange::Leave(node) = change {
            self.forget_contact(*node);
        }
        if self.keeps_spare_copies(change) {
            self.handover.extend_spare_copies();
        }
        self.members.apply(change);
        self.ended_sessions.retain_lingering(&self.members);

        let applied = self.local_applied();
        let ended: Vec<NodeSession> =
            sessions.into_iter().filter(|session| self.members.node_of(*session).is_none()).collect();
        for session in ended {
            self.proposals.forget(session);
            if let (NodeChange::Gone { closed: false, .. }, Some(node)) = (change, owner) {
                self.ended_sessions.note_eviction(session, node);
            }
            if let Some(leadership) = &mut self.leadership {
                leadership.remove_session(self.links.node_of(session), session);
                if self.members.is_lingering(session) {
                    leadership.last_eviction = self.indexes.dispatched();
                }
            }
            if session == self.me.session {
                self.proposals.session_ended();
                self.start_session();
            }
        }

        // The leader keeps an announcement until it has sent its farewell.
        if self.leadership.is_none() {
            self.departures.retain_members(&self.members);
        }
        if let (NodeChange::Live { node, session }, Some(leadership)) = (change, &mut self.leadership) {
            leadership.add_session(self.now, *node, *session, applied, &self.timeouts);
        }
        self.tick_soon();
    }

    /// Ends the current session and starts a new one, unless the node is leaving.
    fn start_session(&mut self) {
        self.output.push_back(Directive::Out);
        self.ended_sessions.end_own();
        // A node that leaves or joins another cluster ends its session on purpose, so that is not logged.
        let wanted = self.departures.is_leaving() || self.has_requested_join() || self.merge.is_some();
        if self.lease.was_held() && !wanted {
            self.output.push_back(Directive::Log(Event::SessionEnded { session: self.me.session }));
        }
        // Reset the lease first. A leaving node starts no new session, and would otherwise end this one repeatedly.
        self.lease.reset();
        if self.departures.is_leaving() {
            return;
        }
        self.me.session = NodeSession(draw(&mut self.random));
        self.next_heartbeat = self.now;
        self.output.push_back(Directive::NodeSession(self.me.session));
        self.introduce();
    }

    /// Records that every shard has closed the clients of this node's first `count` sessions. Each `Directive::Out` ends
    /// one session.
    pub(crate) fn on_clients_closed(&mut self, now: Time, count: u64) {
        self.advance(now);
        self.ended_sessions.note_closed(count);
        self.tick_soon();
    }

    /// Records that a `Directive::Post` to this session was dropped because the link is full.
    pub(crate) fn on_post_dropped(&mut self, session: NodeSession) {
        // Only proposals need an explicit resend. All other messages are repeated anyway.
        self.needs_resend |= self.leader.is_some_and(|leader| self.links.node_of(session) == Some(leader));
    }

    /// Publishes this node's updated introduction.
    fn introduce(&mut self) {
        self.me.channels = self.catalogue.data_count() > 0;
        self.output.push_back(Directive::Introduce(self.me.clone()));
    }

    pub(crate) fn fail(&mut self, why: String) {
        if self.failed.is_none() {
            self.failed = Some(why.clone());
            self.proposals.session_abandoned();
            self.output.push_back(Directive::Fail(why));
        }
    }
}

/// Generates the id of a node without a data directory, and its first session. These are the first values from
/// [`Start::random`], so the other shards can derive them without a message.
pub(crate) fn first_ids(random: &mut Random) -> (NodeId, NodeSession) {
    (NodeId(draw(random)), NodeSession(draw(random)))
}

/// Generates an incarnation, which also tells the other members whether this node has a data directory.
fn draw_incarnation(config: &Config, random: &mut Random) -> u64 {
    let number = draw(random);
    if config.data_dir.is_some() { number } else { ephemeral_incarnation(number) }
}

/// Returns a random nonzero number.
fn draw(random: &mut Random) -> u64 {
    loop {
        match random.bits() {
            0 => {}
            bits => return bits,
        }
    }
}
