//! The [`Raft`] state machine: its state, its input ([`Raft::step`]), its output ([`Raft::flush`]) and term handling.
//!
//! [`Raft::dispatch`] routes each message by its type and the node's role to a handler in `election`, `leader`,
//! `follower`, `propose`, `reads` or `membership`. The state transitions follow etcd's `raft.go`, so that its
//! transcripts replay.

mod accessors;
mod action;
mod election;
mod follower;
mod hash;
mod input;
mod leader;
mod membership;
mod propose;
mod reads;
mod status;

use core::time::Duration;
use std::collections::VecDeque;

pub use action::{Action, ConfRefusal, DropReason, Ignored, Role, RoleChange};
pub use input::Input;
pub use status::Status;

use crate::boot::{Boot, BootError, HardState};
use crate::confchange::{Conf, Stay};
use crate::entry::{Entries, EntryId};
use crate::fatal::Fatal;
use crate::log::Log;
use crate::message::{Body, Message, SnapshotMeta};
use crate::progress::ProgressMap;
use crate::random::Random;
use crate::record::Record;
use crate::{Config, Index, NUMBER_MAX, NodeId, ReadMode, RecordId, Term, Time};
use propose::Proposals;
use reads::Reads;

/// The upper bound on a node's first read request number, which is random.
const FIRST_READ_NUMBER_MAX: u64 = 1 << 60;

/// One node of one Raft group: a state machine that turns [`Input`]s into [`Action`]s.
///
/// See the crate documentation for the run loop. Two nodes of one group with equal hashes behave identically until they
/// draw a random number, which exhaustive state searches rely on.
#[derive(Clone, Debug)]
pub struct Raft {
    config: Config,
    random: Random,
    /// The latest time that the driver has passed.
    now: Time,

    log: Log,
    term: Term,
    vote: Option<NodeId>,
    role: Role,
    leader: Option<NodeId>,
    /// The vote responses received in the current election.
    votes: Vec<(NodeId, bool)>,

    /// The start of the election timer. On a leader, the time of the last quorum check.
    election_since: Time,
    heartbeat_since: Time,
    /// The randomized election timeout. It is redrawn whenever the role state is reset.
    election_after: Duration,
    /// With lease reads: by acknowledging a heartbeat, this node has promised not to elect another leader until this
    /// time.
    promised_until: Time,

    conf: Conf,
    /// Membership changes up to this index have taken effect.
    activated: Index,
    progress: ProgressMap,
    /// The first incarnation seen in the current membership of each member for which the configuration records none.
    seen_incarnations: Vec<Stay>,
    /// The latest membership of this node that the current term's leader has addressed.
    session_seen: Index,
    /// Membership changes are rejected until this index is applied.
    pending_conf_index: Index,
    transferring_to: Option<NodeId>,
    uncommitted_bytes: u64,
    /// In memory mode: whether this leader has appended entries that its own match index does not include yet.
    self_ack_pending: bool,
    /// The newest snapshot.
    snapshot: SnapshotMeta,
    /// Whether the application has been asked for a newer snapshot.
    snapshot_wanted: bool,
    /// Each configuration since that snapshot, with the index at which it took effect. The next snapshot needs the
    /// configuration as of its own index.
    confs: VecDeque<(Index, Conf)>,

    proposals: Proposals,
    reads: Reads,

    // Output for the next `flush`.
    sends: Vec<Action>,
    events: Vec<Action>,
    /// Messages that are held until a record is durable, in record order. Those added since the last flush are
    /// provisionally assigned to the next record.
    held: VecDeque<(RecordId, Message)>,
    reported_role: (Role, Option<NodeId>),
    emitted_hard: HardState,
    next_record: RecordId,
    fatal: Option<Fatal>,
    fatal_reported: bool,
}

impl Raft {
    /// Creates a node from its settings and its recovered state.
    ///
    /// # Errors
    /// The settings are invalid, or the recovered state is inconsistent.
    pub fn new(config: Config, boot: Boot, now: Time) -> Result<Raft, BootError> {
        config.check().map_err(BootError::Config)?;
        let Boot { hard, snapshot, entries, applied, record } = boot;
        snapshot.conf.check().map_err(BootError::Conf)?;
        if hard.term >= NUMBER_MAX || snapshot.index >= NUMBER_MAX {
            return Err(BootError::Entries { index: snapshot.index });
        }
        if snapshot.index == 0 && !snapshot.conf.members().is_empty() {
            return Err(BootError::ConfWithoutSnapshot);
        }

        let base = EntryId { term: snapshot.term, index: snapshot.index };
        let entries: Entries = entries.into_iter().filter(|entry| entry.index > base.index).collect();
        check_chain(base, &entries).map_err(|index| BootError::Entries { index })?;
        let last = base.index + entries.len() as u64;
        let applied = applied.max(base.index);
        let commit = hard.commit.max(applied);
        if applied > last {
            return Err(BootError::Applied { applied });
        }
        if commit > last {
            return Err(BootError::Commit { commit, last });
        }

        let log = Log::recovered(base, entries, commit, applied, config.applying_bytes_max);
        let mut raft = Raft {
            random: Random::new(config.seed),
            now,
            term: hard.term,
            vote: hard.vote,
            role: Role::Follower,
            leader: None,
            votes: Vec::new(),
            election_since: now,
            heartbeat_since: now,
            election_after: config.election_timeout,
            promised_until: Time::ZERO,
            conf: Conf::default(),
            activated: base.index,
            progress: ProgressMap::default(),
            seen_incarnations: Vec::new(),
            session_seen: 0,
            pending_conf_index: 0,
            transferring_to: None,
            uncommitted_bytes: 0,
            self_ack_pending: false,
            confs: VecDeque::new(),
            snapshot_wanted: false,
            proposals: Proposals::default(),
            reads: Reads::default(),
            sends: Vec::new(),
            events: Vec::new(),
            held: VecDeque::new(),
            reported_role: (Role::Follower, None),
            // The applied index may imply a higher commit index than the stored one. Keeping the stored value here
            // makes the next record persist the higher one, because the application's state may be older at the next
            // start.
            emitted_hard: hard,
            next_record: RecordId(record.0 + 1),
            fatal: None,
            fatal_reported: false,
            log,
            snapshot,
            config,
        };

        raft.conf = raft.snapshot.conf.clone();
        raft.progress.switch(&raft.conf, last);
        raft.confs.push_back((base.index, raft.conf.clone()));
        raft.recover_conf(applied)?;
        // The replayed changes are in force. If they counted as unapplied, they would keep this node from campaigning.
        raft.log.confs_applied(applied);

        // A response to a read from before a restart must not match a new read.
        raft.reads.set_next_number(raft.random.below(FIRST_READ_NUMBER_MAX));
        raft.events.clear();
        raft.become_follower(raft.term, None);
        if raft.may_have_promised() {
            raft.promised_until = now + raft.config.election_timeout;
        }
        Ok(raft)
    }

    /// Handles one input and appends the resulting actions to `out`. Never fails: an input without effect is ignored,
    /// and an unrecoverable error becomes an [`Action::Fatal`].
    pub fn handle(&mut self, now: Time, input: Input, out: &mut Vec<Action>) {
        // An input without effect needs nothing from the driver.
        let _ = self.step(now, input);
        self.flush(out);
    }

    /// Handles one input and buffers its actions for [`Raft::flush`]. All inputs between two flushes share one record,
    /// and so one write.
    ///
    /// # Errors
    /// The input had no effect. The driver need not react. The reason is meant for metrics and transcripts.
    pub fn step(&mut self, now: Time, input: Input) -> Result<(), Ignored> {
        self.now = self.now.max(now);
        if self.fatal.is_some() {
            return self.reject_after_stop(input);
        }
        match input {
            Input::Receive(message) => self.receive(message),
            Input::Timeout => {
                self.tick();
                Ok(())
            }
            Input::Propose { ticket, payload } => self.propose_one(ticket, payload),
            Input::ProposeMany { ticket, payloads } => self.propose_many(ticket, payloads),
            Input::ProposeConf { ticket, change } => self.propose_conf(ticket, change),
            Input::Read { token } => self.read(token),
            Input::Persisted { record } => self.persisted(record),
            Input::PersistFailed { .. } => {
                // The state of the disk is unknown, so no vote or acknowledgement can rely on it any more.
                self.stop(Fatal::WriteFailed);
                Ok(())
            }
            Input::Activate { index } => self.activate(index),
            Input::Applied { index } => self.applied(index),
            Input::SnapshotTaken { meta } => self.snapshot_taken(*meta),
            Input::Compact { upto } => self.compact(upto),
            Input::SnapshotSent { to, delivered } => self.snapshot_sent(to, delivered),
            Input::Unreachable { peer } => self.unreachable(peer),
            Input::Campaign => self.campaign_on_request(),
            Input::TransferLeader { to } => self.transfer_leader(to),
            Input::ForgetLeader => self.forget_leader(),
        }
    }

    /// Appends all actions since the last flush to `out`.
    pub fn flush(&mut self, out: &mut Vec<Action>) {
        while self.fatal.is_none() {
            self.send_read_round();
            if self.config.in_memory {
                self.log.skip_writing();
                if self.self_ack_pending {
                    self.ack_own_entries();
                }
            }
            if self.held.back().is_some_and(|(record, _)| *record == self.next_record) {
                self.assign_held_messages();
            }
            if self.fatal.is_some() {
                break;
            }

            self.flush_messages(out);
            if self.must_write() {
                self.flush_record(out);
            } else if self.log.committed() != self.emitted_hard.commit && !self.config.in_memory {
                self.flush_commit(out);
            }

            // Report a proposal as accepted before it is applied and reported as committed. Both can happen in one
            // flush.
            if !self.events.is_empty() {
                out.append(&mut self.events);
            }
            let applied = self.flush_applies(out);
            if !self.events.is_empty() {
                out.append(&mut self.events);
            }
            if !applied || self.is_flushed() {
                return;
            }
        }
        self.flush_fatal(out);
    }

    /// Returns whether another iteration of `flush` would emit no actions.
    #[inline]
    fn is_flushed(&self) -> bool {
        let quiet =
            self.sends.is_empty() && self.events.is_empty() && !self.self_ack_pending && !self.reads.needs_round();
        let placed = self.held.back().is_none_or(|(record, _)| *record != self.next_record);
        let reported = (self.role, self.leader) == self.reported_role && self.fatal.is_none();
        let saved = self.config.in_memory || self.log.committed() == self.emitted_hard.commit;
        quiet
            && placed
            && reported
            && saved
            && !self.must_write()
            && !self.log.has_committed(self.config.apply_before_persisted)
    }

    fn flush_messages(&mut self, out: &mut Vec<Action>) {
        let role = (self.role, self.leader);
        if role != self.reported_role {
            self.reported_role = role;
            out.push(Action::Role(RoleChange { term: self.term, role: self.role, leader: self.leader }));
        }
        if out.is_empty() {
            // Swapping the buffers avoids moving each message.
            core::mem::swap(out, &mut self.sends);
        } else if !self.sends.is_empty() {
            out.append(&mut self.sends);
        }
    }

    /// Emits committed entries for applying. Returns true if they count as applied immediately, which may cause further
    /// actions.
    fn flush_applies(&mut self, out: &mut Vec<Action>) -> bool {
        if !self.log.has_committed(self.config.apply_before_persisted) {
            return false;
        }
        if !self.config.apply_at_once {
            out.push(Action::Apply(self.log.take_committed(self.config.apply_before_persisted)));
            self.proposals.settle(&self.log, out);
            return false;
        }
        let (entries, bytes) = self.log.take_at_once(self.config.apply_before_persisted);
        out.push(Action::Apply(entries));
        self.proposals.settle(&self.log, out);
        self.activate_upto(self.log.applying());
        self.log.applied_at_once();
        self.release_uncommitted_bytes(bytes);
        self.after_applied();
        true
    }

    fn flush_record(&mut self, out: &mut Vec<Action>) {
        let hard = self.hard_state();
        let changed = hard != self.emitted_hard;
        self.emitted_hard = hard;
        let (snapshot, entries) = self.log.take_unwritten();
        let id = self.allocate_record_id();
        self.log.start_write(id, snapshot.as_ref().map_or(0, |meta| meta.index));

        // The hard state shares the record of the entries, so that a crash cannot leave them without their term or
        // without the commit index that they arrived with.
        let hard = changed.then_some(hard);
        out.push(Action::Persist(Record { id, sync: true, hard, snapshot, entries, checkpoint: false }));
    }

    /// Emits a record that only updates the commit index. Nothing waits for it, so it needs no sync.
    fn flush_commit(&mut self, out: &mut Vec<Action>) {
        let hard = HardState { commit: self.log.committed(), ..self.emitted_hard };
        self.emitted_hard.commit = hard.commit;
        let id = self.allocate_record_id();
        let (snapshot, entries) = (None, Entries::none());
        out.push(Action::Persist(Record { id, sync: false, hard: Some(hard), snapshot, entries, checkpoint: false }));
    }

    fn allocate_record_id(&mut self) -> RecordId {
        let id = self.next_record;
        self.next_record = RecordId(id.0 + 1);
        id
    }

    fn flush_fatal(&mut self, out: &mut Vec<Action>) {
        self.sends.clear();
        self.held.clear();
        self.proposals.drop_all(DropReason::Stopped, &mut self.events);
        self.reads.fail_all(None, &mut self.events);
        out.append(&mut self.events);
        if let (Some(fatal), false) = (self.fatal, self.fatal_reported) {
            self.fatal_reported = true;
            out.push(Action::Fatal(fatal));
        }
    }

    /// Fails a proposal or a read that arrives after the node has stopped.
    fn reject_after_stop(&mut self, input: Input) -> Result<(), Ignored> {
        match input {
            Input::Propose { ticket, .. } | Input::ProposeMany { ticket, .. } | Input::ProposeConf { ticket, .. } => {
                self.events.push(Action::Dropped { ticket, reason: DropReason::Stopped });
            }
            Input::Read { token } => self.events.push(Action::ReadFailed { token, leader: None }),
            _ => {}
        }
        Err(Ignored::Stopped)
    }

    /// Returns whether any state that votes and acknowledgements depend on has not been emitted in a record yet.
    fn must_write(&self) -> bool {
        if self.config.in_memory {
            return self.log.has_unwritten_snapshot();
        }
        self.log.has_unwritten() || self.term != self.emitted_hard.term || self.vote != self.emitted_hard.vote
    }

    /// Decides which record the messages held since the last flush wait for. That is the record of this flush if there
    /// is one, or else the latest synced write in progress. If there is neither, the messages are released.
    fn assign_held_messages(&mut self) {
        while !self.must_write() {
            if let Some(newest) = self.log.newest_write() {
                let fresh = self.held.partition_point(|(record, _)| *record < self.next_record);
                for (record, _) in self.held.iter_mut().skip(fresh) {
                    *record = newest;
                }
                return;
            }
            // With no write in progress, only newly held messages remain. Releasing a message to this node itself may
            // add more.
            let Some((_, message)) = self.held.pop_front() else { return };
            self.release(message);
        }
    }

    #[inline]
    fn release(&mut self, message: Message) {
        if message.to == self.config.id {
            self.deliver_to_self(message);
        } else if matches!(message.body, Body::Vote { .. }) && (self.role, self.term) != (Role::Candidate, message.term)
        {
            // Drop the vote request of a candidacy that has ended. The log that it describes may have been truncated
            // since.
        } else {
            self.sends.push(Action::Send(message));
        }
    }

    /// Counts this node's vote for itself, or its acknowledgement of its own entries, now that they are durable.
    fn deliver_to_self(&mut self, message: Message) {
        let _ = self.check_term_and_dispatch(message);
    }

    fn persisted(&mut self, record: RecordId) -> Result<(), Ignored> {
        if record >= self.next_record {
            self.stop(Fatal::Driver { reported: record.0 });
            return Ok(());
        }

        while let Some((id, _)) = self.held.front() {
            if *id > record {
                break;
            }
            if let Some((_, message)) = self.held.pop_front() {
                self.release(message);
            }
        }

        // A received snapshot counts as applied only once it is durable.
        if let Some(index) = self.log.complete_write(record) {
            self.log.snapshot_applied(index);
            self.after_applied();
        }
        Ok(())
    }

    fn stop(&mut self, fatal: Fatal) {
        self.fatal.get_or_insert(fatal);
    }

    fn hard_state(&self) -> HardState {
        HardState { term: self.term, vote: self.vote, commit: self.log.committed() }
    }

    // Incoming messages.

    // The receive path consists of three functions, which are inlined to avoid moving the message.
    #[inline(always)]
    fn receive(&mut self, message: Message) -> Result<(), Ignored> {
        let other_cluster =
            message.cluster.0 != 0 && self.config.cluster.0 != 0 && message.cluster != self.config.cluster;
        if other_cluster {
            return Err(Ignored::OtherCluster);
        }
        if message.to != self.config.id {
            return Err(Ignored::NotForMe);
        }
        let termless = message.body.is_termless();
        let from_peer = message.from != self.config.id && message.from != NodeId(0);
        if !from_peer || (message.term == 0) != termless || message.term >= NUMBER_MAX {
            return Err(Ignored::Malformed);
        }
        self.check_incarnation(&message)?;
        if message.body.is_answer() && self.progress.get(message.from).is_none() {
            return Err(Ignored::UnknownPeer);
        }
        self.check_term_and_dispatch(message)
    }

    /// Compares the message's term with the current term (dissertation, section 3.3; etcd `Step`), then dispatches it.
    #[inline(always)]
    fn check_term_and_dispatch(&mut self, message: Message) -> Result<(), Ignored> {
        if !message.body.is_termless() {
            if message.term > self.term {
                self.on_higher_term(&message)?;
            } else if message.term < self.term {
                return self.on_stale_term(&message);
            }
        }
        self.dispatch(message)
    }

    fn on_higher_term(&mut self, message: &Message) -> Result<(), Ignored> {
        match message.body {
            Body::Vote { transfer: false, .. } | Body::PreVote { .. } if self.has_active_leader() => {
                return Err(Ignored::LeaderAlive);
            }
            Body::Vote { .. } => {
                // Keep the election timer running. Only a granted vote or a leader resets it, so that a candidate that
                // cannot win does not keep all others from campaigning (dissertation, section 3.4).
                let election_since = self.election_since;
                let election_after = self.election_after;
                let waits = self.role == Role::Follower;
                self.become_follower(message.term, None);
                if waits {
                    self.election_since = election_since;
                    self.election_after = election_after;
                }
            }
            // A pre-vote request and its grant carry a proposed term, which does not advance the current term.
            Body::PreVote { .. } | Body::PreVoteReply { granted: true } => {}
            Body::Append { .. } | Body::Heartbeat { .. } | Body::Snapshot { .. } => {
                self.become_follower(message.term, Some(message.from));
            }
            // A higher term in a response counts too. That is how a leader learns that it is deposed.
            _ => self.become_follower(message.term, None),
        }
        Ok(())
    }

    /// Responds to a request from a stale term with the current term (paper, figure 2). etcd does this only with
    /// pre-vote or check-quorum. Here it is unconditional, because nodes may have different settings, and a sender that
    /// gets no response would wait forever.
    fn on_stale_term(&mut self, message: &Message) -> Result<(), Ignored> {
        match message.body {
            Body::Heartbeat { .. } | Body::Append { .. } => {
                self.send(message.from, message.session, Body::Appended { index: 0 });
            }
            Body::Vote { .. } => self.send(message.from, 0, Body::VoteReply { granted: false }),
            Body::PreVote { last_index, .. } => {
                self.send(message.from, 0, Body::PreVoteReply { granted: false });
                self.send_committed(message.from, last_index);
            }
            _ => {}
        }
        Err(Ignored::StaleTerm)
    }

    /// Routes a message by its type and this node's role. Its term is the current term, except for pre-votes and
    /// messages without a term.
    #[inline(always)]
    fn dispatch(&mut self, message: Message) -> Result<(), Ignored> {
        let Message { from, term, session, .. } = message;
        match (message.body, self.role) {
            (Body::Vote { last_index, last_term, transfer, committed }, _) => {
                self.on_vote(from, term, EntryId { term: last_term, index: last_index }, committed, transfer)
            }
            (Body::PreVote { last_index, last_term, committed }, _) => {
                self.on_pre_vote(from, term, EntryId { term: last_term, index: last_index }, committed)
            }

            // A term has only one leader, so these cannot come from another node.
            (Body::Append { .. } | Body::Heartbeat { .. } | Body::Snapshot { .. }, Role::Leader) => {
                Err(Ignored::Malformed)
            }
            (Body::Append { prev_index, prev_term, commit, entries }, _) => {
                self.check_session(session)?;
                self.follow(from);
                let prev = EntryId { term: prev_term, index: prev_index };
                self.on_append(from, session, prev, commit, entries)
            }
            (Body::Heartbeat { commit, round }, _) => {
                self.check_session(session)?;
                self.follow(from);
                self.on_heartbeat(from, session, commit, round)
            }
            (Body::Snapshot { meta }, _) => {
                self.check_session(session)?;
                self.follow(from);
                self.on_snapshot(from, session, &meta)
            }

            (Body::Appended { index }, Role::Leader) => self.on_appended(from, session, index),
            (Body::Rejected { index, hint_index, hint_term }, Role::Leader) => {
                self.on_rejected(from, session, index, EntryId { term: hint_term, index: hint_index })
            }
            (Body::HeartbeatEcho { round }, Role::Leader) => self.on_heartbeat_response(from, session, round),
            (Body::Appended { .. } | Body::Rejected { .. } | Body::HeartbeatEcho { .. }, _) => Err(Ignored::NotNow),

            // A node may grant its pre-vote to several candidates, so a late pre-vote must not count as a vote.
            (Body::VoteReply { granted }, Role::Candidate) | (Body::PreVoteReply { granted }, Role::PreCandidate) => {
                self.on_vote_response(from, granted);
                Ok(())
            }
            // Responses for an election that has ended.
            (Body::VoteReply { .. } | Body::PreVoteReply { .. }, _) => Err(Ignored::NotNow),

            (Body::TimeoutNow, Role::Follower) => self.try_campaign(election::Campaign::Transfer),
            (Body::TimeoutNow, _) => Err(Ignored::NotNow),

            (Body::Propose { payloads }, _) => self.on_propose(payloads),
            (Body::ProposeConf { change }, _) => self.on_propose_conf(&change),
            (Body::TransferLeader { to }, _) => self.transfer_leader(to),
            (Body::Read { number }, _) => self.on_read(from, number),
            (Body::ReadReply { number, index }, _) => self.on_read_reply(number, index),
            (Body::Committed { index, term }, _) => self.on_committed(EntryId { term, index }),
        }
    }

    // Outgoing messages.

    /// Sends `body`, or holds it if it depends on state that is not durable yet.
    #[inline(always)]
    fn send(&mut self, to: NodeId, session: Index, body: Body) {
        let term = if body.is_termless() { 0 } else { self.term };
        self.send_at(to, term, session, body);
    }

    #[inline(always)]
    fn send_at(&mut self, to: NodeId, term: Term, session: Index, body: Body) {
        let Config { id, cluster, incarnation, .. } = self.config;
        // A message to this node itself is always held, even with no pending write, so that it is not handled in the
        // middle of another step.
        if body.needs_durable_state() && (to == id || self.must_write() || self.log.newest_write().is_some()) {
            return self.hold(Message { cluster, from: id, incarnation, to, term, session, body });
        }
        self.sends.push(Action::Send(Message { cluster, from: id, incarnation, to, term, session, body }));
    }

    /// Holds a message until the state that it depends on is durable.
    fn hold(&mut self, message: Message) {
        if self.held.len() >= self.config.held_messages_max && message.to != self.config.id {
            // The disk is stalled. Drop the message as if the network had lost it.
            return;
        }
        self.held.push_back((self.next_record, message));
    }

    // Accessors.

    /// Returns when to pass [`Input::Timeout`], or `None` if no timer is running. The time may be in the past, and any
    /// input may change it.
    #[must_use]
    pub fn deadline(&self) -> Option<Time> {
        if self.fatal.is_some() {
            return None;
        }
        if self.log.is_compacting() {
            return Some(self.now);
        }
        let own = match self.role {
            Role::Leader => {
                let heartbeat = self.heartbeat_since + self.config.heartbeat_interval;
                Some(heartbeat.min(self.election_since + self.config.election_timeout))
            }
            Role::Follower | Role::PreCandidate | Role::Candidate => {
                self.promotable().then(|| self.election_since + self.election_after)
            }
        };
        own.into_iter().chain(self.reads.deadline(self.config.election_timeout)).min()
    }

    /// Whether the log is being compacted. Each [`Input::Timeout`] frees a few thousand entries, and [`Raft::deadline`]
    /// is due until all are freed. A driver that ignores the deadline of a single node can ask this instead.
    #[must_use]
    #[inline]
    pub fn is_compacting(&self) -> bool {
        self.fatal.is_none() && self.log.is_compacting()
    }

    /// Returns a copy of the node's current status.
    #[must_use]
    pub fn status(&self) -> Status {
        let last = self.log.last_id();
        let leads = self.role == Role::Leader;
        Status {
            id: self.config.id,
            incarnation: self.config.incarnation,
            term: self.term,
            vote: self.vote,
            role: self.role,
            leader: self.leader,
            transferring_to: self.transferring_to,
            first_index: self.log.first_index(),
            last_index: last.index,
            last_term: last.term,
            stable: self.log.stable(),
            commit: self.log.committed(),
            applying: self.log.applying(),
            applied: self.log.applied(),
            snapshot: self.snapshot.index,
            conf: self.conf.clone(),
            conf_settled: self.pending_conf_index <= self.log.applied(),
            progress: if leads { self.progress.clone() } else { ProgressMap::default() },
            uncommitted_bytes: self.uncommitted_bytes,
            log_bytes: self.log.bytes(),
            proposals_pending: self.proposals.len(),
            reads_pending: self.reads.len(),
            records_pending: self.log.writes_pending(),
            messages_held: self.held.len(),
            fatal: self.fatal,
        }
    }

    /// This node's settings.
    #[must_use]
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// Returns the in-memory log.
    #[must_use]
    pub fn log(&self) -> &Log {
        &self.log
    }

    /// Returns a record that supersedes all records emitted so far. It holds the term, the vote, the commit index, the
    /// latest snapshot and every entry after that. A new segment may start with it, and older segments may be deleted
    /// once it is durable.
    ///
    /// Call this directly after [`Raft::flush`], and write the record after all earlier ones. Returns `None` if there
    /// is no snapshot yet, or a snapshot is not durable yet.
    #[must_use]
    pub fn checkpoint(&self) -> Option<Record> {
        if self.snapshot.index == 0 || self.log.pending_snapshot().is_some() || self.log.has_unwritten() {
            return None;
        }
        Some(Record {
            id: RecordId(self.next_record.0 - 1),
            sync: true,
            hard: Some(self.emitted_hard),
            snapshot: Some(Box::new(self.snapshot.clone())),
            entries: self.log.slice(self.snapshot.index + 1, self.log.last_index(), u64::MAX),
            checkpoint: true,
        })
    }

    /// Returns the metadata for a snapshot at `index`: that entry's term and the configuration as of that entry.
    /// Returns `None` if `index` is not applied yet, or is before the latest snapshot.
    #[must_use]
    pub fn snapshot_meta(&self, index: Index) -> Option<Box<SnapshotMeta>> {
        if index > self.log.applied() {
            return None;
        }
        let (_, conf) = self.confs.iter().rev().find(|(from, _)| *from <= index)?;
        Some(Box::new(SnapshotMeta { index, term: self.log.term(index)?, conf: conf.clone() }))
    }

    /// Returns the error that stopped the node, if any.
    #[must_use]
    pub fn fatal(&self) -> Option<Fatal> {
        self.fatal
    }

    /// Returns the messages that wait for an emitted record to become durable, in order. Messages to this node itself
    /// are its own vote and the acknowledgements of its own entries. Intended for transcripts and invariant checks.
    pub fn held(&self) -> impl Iterator<Item = (RecordId, &Message)> {
        self.held
            .iter()
            .take_while(|(record, _)| *record < self.next_record)
            .map(|(record, message)| (*record, message))
    }

    /// Overrides the randomized election timeout until the next role change. Intended for transcripts and tests.
    pub fn set_election_timeout(&mut self, after: Duration) {
        self.election_after = after;
    }
}

/// Checks that `entries` directly follow `base`, with consecutive indexes and non-decreasing terms. The error is the
/// index of the first entry that does not.
fn check_chain(base: EntryId, entries: &[crate::Entry]) -> Result<(), Index> {
    let mut before = base;
    for entry in entries {
        if Some(entry.index) != before.index.checked_add(1) || entry.term < before.term || entry.index >= NUMBER_MAX {
            return Err(entry.index);
        }
        before = EntryId { term: entry.term, index: entry.index };
    }
    Ok(())
}
