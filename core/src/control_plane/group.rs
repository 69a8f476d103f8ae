//! The Raft integration: configures Raft, executes its actions, and appends and applies log entries.

use bytes::{Bytes, BytesMut};
use wrs_raft::{
    Action, Boot, ClusterId, EntryKind, Fatal, Incarnation, Input, Message, Raft, ReadMode, ReadToken, Role,
};

use super::convert::{raft_id, raft_time};
use super::wire::{ControlMessage, Refusal};
use super::{Cluster, Directive, Founders, Leadership, StartError, Transfers, codec, draw, handover};
use crate::base::id::{NodeId, NodeSession};
use crate::model::catalogue::{Command, Removal};
use crate::model::members::{Member, NodeChange};
use crate::settings::NodeAddress;
use crate::telemetry::event::{Event, Plain};
use crate::telemetry::undecodable::Undecodable;

/// The maximum clock drift, in parts per million (1 %).
const DRIFT_PPM_MAX: u32 = 10_000;
/// The ticket for all proposals. Their outcome is tracked through the log instead.
const NO_TICKET: wrs_raft::Ticket = wrs_raft::Ticket(0);
/// The maximum number of membership changes queued while Raft accepts no proposals.
const QUEUED_CHANGES_MAX: usize = 4096;

/// This node's Raft instance in its current cluster.
#[derive(Debug)]
pub(super) struct Group {
    pub(super) raft: Raft,
    actions: Vec<Action>,
    /// The term in which leadership was transferred to this node.
    transfer_term: Option<u64>,
}

impl Group {
    pub(super) fn new(raft: Raft) -> Self {
        Group { raft, actions: Vec::new(), transfer_term: None }
    }
}

impl Cluster {
    /// Raft's settings for this node in this cluster.
    pub(super) fn raft_config(&mut self, cluster: u64, in_memory: bool) -> wrs_raft::Config {
        wrs_raft::Config {
            cluster: ClusterId(cluster),
            incarnation: Incarnation(self.me.incarnation),
            seed: self.random.bits(),
            election_timeout: self.config.election_timeout_min,
            election_timeout_max: Some(self.config.election_timeout_max),
            heartbeat_interval: self.config.heartbeat,
            reads: ReadMode::Lease { drift_ppm_max: DRIFT_PPM_MAX },
            in_memory,
            apply_at_once: true,
            ..wrs_raft::Config::new(raft_id(self.me.node))
        }
    }

    /// Enters a new cluster: starts Raft from `boot` and creates a new log.
    pub(super) fn enter(&mut self, cluster: u64, boot: Boot) -> Result<(), StartError> {
        self.enter_raft(cluster, boot)?;
        self.begin_log(cluster);
        Ok(())
    }

    /// Starts Raft for a cluster from the state in `boot`.
    pub(super) fn enter_raft(&mut self, cluster: u64, boot: Boot) -> Result<(), StartError> {
        let config = self.raft_config(cluster, !self.has_data_dir());
        let raft =
            Raft::new(config, boot, raft_time(self.now)).map_err(|error| StartError::Settings(error.to_string()))?;
        self.group = Some(Group::new(raft));
        // Transfers are ordered by term, and terms restart in each cluster.
        self.transfers = Transfers::default();
        self.me.cluster = Some(cluster);
        let cluster = format!("{cluster:016x}");
        self.output.push_back(Directive::Log(Event::ClusterEntered { cluster: Plain(cluster), node: self.me.node }));
        Ok(())
    }

    /// Bootstraps a single-node cluster.
    pub(super) fn bootstrap_cluster(&mut self) -> Result<(), StartError> {
        let cluster = draw(&mut self.random);
        self.enter(cluster, Boot::found([raft_id(self.me.node)]))?;
        self.step(Input::Campaign);
        Ok(())
    }

    /// Starts as a member of a preconfigured cluster.
    pub(super) fn start_preconfigured(&mut self, founders: Founders) -> Result<(), StartError> {
        let table = founders.table();
        let Founders { cluster, own: _, members } = founders;
        self.enter(cluster, Boot::found(members.iter().map(|(node, _)| raft_id(*node))))?;
        if let Some((_, own)) = members.iter().find(|(node, _)| *node == self.me.node) {
            self.me.incarnation = own.incarnation;
        }
        self.members = table;
        Ok(())
    }

    /// Passes one input to Raft. Returns false if Raft ignored it. [`Cluster::run`] executes the resulting actions.
    pub(super) fn step(&mut self, input: Input) -> bool {
        let now = raft_time(self.now);
        self.group.as_mut().is_some_and(|group| group.raft.step(now, input).is_ok())
    }

    /// Decodes the committed entries of a stored log, so that the first iteration of the event loop does not have to.
    pub(crate) fn replay_log(&mut self) {
        if self.group.as_ref().is_some_and(|group| group.raft.log().applied() < group.raft.log().committed()) {
            self.run();
        }
    }

    /// Executes Raft's pending actions. Returns whether there were any.
    pub(super) fn run(&mut self) -> bool {
        let Some(group) = &mut self.group else { return false };
        let mut actions = std::mem::take(&mut group.actions);
        group.raft.flush(&mut actions);
        let progressed = !actions.is_empty();
        for action in actions.drain(..) {
            self.perform(action);
        }
        if let Some(group) = &mut self.group {
            group.actions = actions;
        }
        if !progressed {
            self.rotate_segment();
        }
        progressed
    }

    fn perform(&mut self, action: Action) {
        match action {
            Action::Send(message) => self.post_raft(&message),
            Action::Apply(entries) => {
                for entry in entries.iter().filter(|entry| entry.kind == EntryKind::Normal && !entry.payload.is_empty())
                {
                    self.apply_entry(entry.index, &entry.payload);
                }
            }
            Action::Persist(record) => {
                let bytes = record.snapshot.as_ref().and_then(|meta| self.restore_received(meta));
                if self.has_data_dir() {
                    self.persist_record(&record, bytes);
                } else {
                    self.step(Input::Persisted { record: record.id });
                }
            }
            Action::Configured { .. } => self.tick_soon(),
            Action::SendSnapshot { to, message } => self.send_snapshot(to, &message),
            Action::SnapshotWanted { .. } => self.want_snapshot(),
            Action::Fatal(fatal) => self.fail(self.describe_fatal(fatal)),
            Action::Role(_)
            | Action::Accepted { .. }
            | Action::Committed { .. }
            | Action::Dropped { .. }
            | Action::ReadReady { .. }
            | Action::ReadFailed { .. }
            | Action::Compacted { .. } => {}
        }
    }

    /// Describes a fatal log error for the operator, with a remedy if there is one.
    fn describe_fatal(&self, fatal: Fatal) -> String {
        match fatal {
            Fatal::LogLost { .. } | Fatal::Diverged { .. } if self.has_data_dir() => format!(
                "the data directory lacks entries that this node had acknowledged, possibly because it is an older \
                copy ({fatal}); {}",
                super::disk::REMEDY
            ),
            _ => format!("the cluster log failed: {fatal}"),
        }
    }

    fn post_raft(&mut self, message: &Message) {
        let mut bytes = BytesMut::new();
        wrs_raft::wire::encode(message, &mut bytes);
        self.post_to(NodeId(message.to.0), &ControlMessage::Raft(bytes.freeze()));
    }

    /// Sends a best-effort message to a node. Returns false if there is no link to it.
    pub(super) fn post_to(&mut self, node: NodeId, message: &ControlMessage) -> bool {
        let Some(session) = self.links.session_of(node) else { return false };
        self.post(session, message);
        true
    }

    pub(super) fn post(&mut self, session: NodeSession, message: &ControlMessage) {
        self.output.push_back(Directive::Post { session, bytes: super::wire::encode(message) });
    }

    /// Handles a Raft message from another node.
    pub(super) fn handle_raft(&mut self, from: NodeId, bytes: &Bytes) {
        let Ok(message) = wrs_raft::wire::decode(bytes) else { return self.drop_malformed(from, "raft", bytes) };
        // Ignore a message that names a sender other than the linked node.
        if message.from != raft_id(from) {
            return;
        }
        if let wrs_raft::Body::Snapshot { meta } = &message.body
            && !self.transfers.has_arrived()
            && !self.is_committed(meta.index)
        {
            // Raft must not see the message until the snapshot's bytes have arrived.
            return;
        }
        if self.members.get(from).is_none() && self.is_ready_leader() && self.is_outside_raft_config(from) {
            // The node was removed while it was unreachable, so notify it now.
            self.post_to(from, &ControlMessage::Farewell { member: false });
            return;
        }
        let was_transferred = matches!(message.body, wrs_raft::Body::TimeoutNow);
        self.step(Input::Receive(message));
        if let (true, Some(group)) = (was_transferred, &mut self.group) {
            group.transfer_term = Some(group.raft.term());
        }
    }

    fn is_outside_raft_config(&self, node: NodeId) -> bool {
        self.group.as_ref().is_some_and(|group| !group.raft.conf().contains(raft_id(node)))
    }

    /// Applies one entry of the log.
    pub(super) fn apply_entry(&mut self, index: u64, payload: &Bytes) {
        if let Some(session) = handover::decode(payload) {
            return self.apply_stopping(index, session);
        }

        let logged = self.proposals.take_decoded(payload).or_else(|| codec::decode(payload));
        if !self.require_version(logged.as_ref().map_or(u8::MAX, |_| codec::since(payload))) {
            return;
        }
        let Some(logged) = logged else { return };

        if let Some((session, seq)) = logged.from {
            // Ignore it if its proposer is no longer live, or if it was applied before.
            if self.members.node_of(session).is_none() || !self.proposals.is_new(session, seq) {
                return;
            }
            if session == self.me.session {
                self.proposals.applied(self.now, seq, index);
            }
        }

        let number = self.indexes.dispatch(index);
        match &logged.command {
            Command::Node(change) => self.apply_node_change(change),
            Command::Create { channel, .. } | Command::Convert { channel, .. } | Command::Replace { channel, .. } => {
                self.catalogue.note_channel(number, channel)
            }
            Command::Delete { why: Removal::TimedOut, .. } => self.catalogue.note_expiry(number),
            _ => {}
        }
        self.output.push_back(Directive::Apply { number, command: logged.command });
    }

    /// Returns the log index up to which every shard of this node has applied all changes.
    pub(super) fn local_applied(&self) -> u64 {
        self.indexes.applied(self.raft_applied())
    }

    /// Returns the index of the last entry that Raft has delivered. The member table is current up to there.
    pub(super) fn raft_applied(&self) -> u64 {
        self.group.as_ref().map_or(0, |group| group.raft.log().applied())
    }

    /// Updates the known leader from Raft, and starts or ends this node's own leadership.
    pub(super) fn sync_role(&mut self) {
        let Some(group) = &self.group else { return };
        let (role, term) = (group.raft.role(), group.raft.term());
        let leader = group.raft.leader().map(|leader| NodeId(leader.0));
        let leads = role == Role::Leader;
        let stepped_down = !leads && self.leadership.as_ref().is_some_and(|leadership| leadership.term == term);
        if self.leadership.as_ref().map(|leadership| leadership.term) != leads.then_some(term) {
            let start = group.raft.log().last_index();
            let was_transferred = group.transfer_term == Some(term);
            self.leadership = leads.then(|| Leadership::new(self.now, term, start, was_transferred));
            if leads {
                // A read makes Raft send heartbeats immediately. Their acknowledgements give this node its lease.
                self.step(Input::Read { token: ReadToken(0) });
            }
            self.tick_soon();
        }
        if leader != self.leader {
            let before = std::mem::replace(&mut self.leader, leader);
            let is_gone = |node: NodeId| node != self.me.node && !self.links.reaches(node);
            // During a leadership transfer, the old leader is still reachable and the new one follows immediately, so
            // the short gap is not logged.
            if leader.is_some() || role == Role::PreCandidate || stepped_down || before.is_some_and(is_gone) {
                let event =
                    leader.map_or_else(|| Event::leader_lost(term), |leader| Event::LeaderChanged { leader, term });
                self.output.push_back(Directive::Log(event));
            }
            self.on_leader_link();
        }
        if let (Some(leadership), Some(group)) = (&mut self.leadership, &self.group) {
            leadership.had_lease |= group.raft.lease_until().is_some();
        }
    }

    /// Resends pending changes and requests a lease, because the leader or the link to it is new.
    pub(super) fn on_leader_link(&mut self) {
        self.proposals.resend();
        self.next_heartbeat = self.now;
    }

    /// Whether this node is the leader, or has a link to it.
    pub(super) fn reaches_leader(&self) -> bool {
        self.leader.is_some_and(|leader| leader == self.me.node || self.links.reaches(leader))
    }

    /// Whether the leader has applied all entries of earlier terms. Until then it refuses most changes, and a change that it
    /// accepted later would overtake them. A follower can tell by the commit of an entry of the leader's term.
    fn leader_accepts_changes(&self) -> bool {
        let Some(Group { raft, .. }) = &self.group else { return false };
        match self.leadership {
            Some(_) => self.is_ready_leader(),
            None => raft.log().term(raft.log().committed()) == Some(raft.term()),
        }
    }

    /// Whether this node has unsent changes that the leader would accept now.
    pub(super) fn has_changes_to_send(&self) -> bool {
        self.proposals.has_unsent() && self.reaches_leader() && self.leader_accepts_changes()
    }

    /// Sends this node's changes to the leader.
    pub(super) fn send_changes(&mut self) {
        let Some(leader) = self.leader.filter(|_| self.has_changes_to_send()) else { return };
        let batch = self.proposals.batch();
        if leader == self.me.node {
            let session = self.me.session;
            if let Err((changes, why)) = self.append(session, batch) {
                self.proposals.refused(&changes, why);
            }
        } else {
            self.post_to(leader, &ControlMessage::Propose(batch));
        }
    }

    /// As leader: appends the changes that a node has proposed.
    ///
    /// # Errors
    /// The sequence numbers of the rejected changes, and the reason. A change that some member could not read is
    /// rejected individually. Any other reason applies to the whole batch.
    pub(super) fn append(
        &mut self,
        from: NodeSession,
        mut changes: Vec<(u64, Bytes)>,
    ) -> Result<(), (Vec<u64>, Refusal)> {
        let numbers = |changes: &[(u64, Bytes)]| changes.iter().map(|(seq, _)| *seq).collect::<Vec<_>>();
        let refusal = if self.leadership.is_none() { Some(Refusal::NotLeader) } else { self.disk_refusal() };
        if let Some(why) = refusal {
            return Err((numbers(&changes), why));
        }
        // Accept only changes whose encoded origin matches the sender's session and their sequence number.
        // `Cluster::submit` has checked this node's own.
        let since = |(seq, bytes): &(u64, Bytes)| {
            let is_valid = |logged: codec::Logged| logged.from == Some((from, *seq)) && logged.is_catalogue_change();
            (from == self.me.session || codec::decode(bytes).is_some_and(is_valid)).then(|| codec::since(bytes))
        };
        let newest = changes.iter().map(since).try_fold(0, |newest, since| Some(since?.max(newest)));
        let Some(newest) = newest.filter(|_| !changes.is_empty()) else {
            if let Some((_, bytes)) = changes.iter().find(|(_, bytes)| codec::decode(bytes).is_none()) {
                let is_known = bytes.first().is_none_or(|since| *since <= codec::VERSION);
                self.output.push_back(Directive::Undecodable(Undecodable::new(from, "change", bytes, is_known)));
            }
            return Err((numbers(&changes), Refusal::Overloaded));
        };
        let (limit, why) = self.newest_to_append(newest);
        let is_newer = |(_, bytes): &mut (u64, Bytes)| bytes.first().is_some_and(|since| *since > limit);
        let newer: Vec<(u64, Bytes)> = changes.extract_if(.., is_newer).collect();
        if let Err(why) = self.append_all(&changes) {
            changes.extend(newer);
            return Err((numbers(&changes), why));
        }
        self.note_appended(newest.min(limit));
        if newer.is_empty() { Ok(()) } else { Err((numbers(&newer), why)) }
    }

    fn append_all(&mut self, changes: &[(u64, Bytes)]) -> Result<(), Refusal> {
        if changes.is_empty() {
            return Ok(());
        }
        let payloads = changes.iter().map(|(_, bytes)| bytes.clone()).collect();
        let now = raft_time(self.now);
        let Some(group) = &mut self.group else { return Err(Refusal::NotLeader) };
        group.raft.step(now, Input::ProposeMany { ticket: NO_TICKET, payloads }).map_err(|ignored| {
            let overloaded = matches!(ignored, wrs_raft::Ignored::Proposal(wrs_raft::DropReason::Overloaded));
            if overloaded { Refusal::Overloaded } else { Refusal::NotLeader }
        })
    }

    /// As leader: proposes a membership change. If Raft accepts no proposals now, for example during a leadership
    /// transfer, the change is queued and retried for as long as this node leads.
    pub(super) fn propose_node(&mut self, change: NodeChange) {
        let waits = self.leadership.as_ref().is_some_and(|leadership| !leadership.queued_changes.is_empty());
        if !waits && self.append_node(&change) {
            return;
        }
        if let Some(leadership) = &mut self.leadership
            && leadership.queued_changes.len() < QUEUED_CHANGES_MAX
            && !leadership.queued_changes.contains(&change)
        {
            leadership.queued_changes.push_back(change);
        }
    }

    /// Retries the queued membership changes in order.
    pub(super) fn retry_queued_changes(&mut self) {
        while let Some(change) =
            self.leadership.as_ref().and_then(|leadership| leadership.queued_changes.front().cloned())
        {
            if !self.append_node(&change) {
                break;
            }
            if let Some(leadership) = &mut self.leadership {
                leadership.queued_changes.pop_front();
            }
        }
    }

    /// Appends a membership change. Returns false if it must be retried later.
    fn append_node(&mut self, change: &NodeChange) -> bool {
        if !self.may_admit(change) {
            // The log has since gained an entry that the joining node cannot read. Drop the change: the node will
            // repeat its request and be rejected.
            return true;
        }
        let logged = codec::Logged { from: None, command: Command::Node(change.clone()) };
        let taken = match codec::encode(&logged, self.version()) {
            // Every node would stop at this entry. Its fields come from a join request.
            Ok(payload) if codec::decode(&payload).is_none() => {
                self.drop_malformed(self.me.node, "change", &payload);
                return true;
            }
            Ok(payload) => self.step(Input::Propose { ticket: NO_TICKET, payload }),
            Err(_) => false,
        };
        if taken {
            self.note_members_appended(change);
        }
        taken
    }

    /// Returns this node's entry for the member table.
    pub(super) fn own_member(&self) -> Member {
        let here = NodeAddress { host: "127.0.0.1".to_owned(), port: Some(self.me.port).filter(|port| *port != 0) };
        let port = Some(self.me.port).filter(|port| *port != 0);
        let address = self.me.address.clone().map(|address| NodeAddress { port: address.port.or(port), ..address });
        Member {
            incarnation: self.me.incarnation,
            address: address.unwrap_or(here),
            shards: self.me.shards,
            version: self.config.protocol,
            session: None,
        }
    }
}
