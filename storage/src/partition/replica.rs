//! A running storage replica. It connects Raft, the write-ahead log and the state machine, and takes *checkpoints*, which save the applied
//! state so that older log entries can be dropped.
//!
//! On the leader, it also runs a `Supervisor`, which manages the other replicas, and a `Service`, which serves the shards' requests.

use std::time::Duration;

use wrs_raft::{
    Action, Boot, ClusterId, Config, Entries, EntryId, EntryKind, Incarnation, Input, NodeId, Raft, Record, Role,
    SnapshotMeta, Ticket,
};

use super::background::POLL_MS;
use super::backup::Backup;
use super::catchup::Log;
use super::checkpoint::{Checkpoint, LogState, Position};
use super::context::Context;
use super::files;
use super::pacing::{AdmittedWrites, Backlog, HeldAppends, percent};
use super::peer::{Holding, Inventory, PeerMessage, Report};
use super::scrub::Scrub;
use super::service::Service;
use super::space::{self, Room};
use super::store::Store;
use super::supervisor::Supervisor;
use super::wal::Wal;
use crate::machine::{self, Machine, StoreError};
use crate::protocol::{self, BackupCommand, Blob, Founding, Leadership, Request, ShardAddr, Status, View};

/// Long enough for a slow sync on a busy machine. Each node waits up to twice as long.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(2);
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(200);
/// When the control plane reports the leader as gone, the voters campaign one after another at this interval.
const CAMPAIGN_STAGGER_MS: u64 = 150;
/// How soon a checkpoint follows a large deletion, whose space returns only afterwards.
const DELETION_CHECKPOINT_MS: u64 = 1_000;
/// How many bytes merges write for each changed one, at most.
const MERGE_AMPLIFICATION: u64 = 4;
/// The payload that a leader may have proposed but not applied.
const UNCOMMITTED_BYTES_MAX: u64 = 16 << 20;

/// A checkpoint that is being written.
struct PendingCheckpoint {
    checkpoint: Checkpoint,
    meta: Box<SnapshotMeta>,
    stored_bytes: u64,
    live_bytes: u64,
    /// Whether rows that are no longer charged may still be waiting for their removal.
    is_purging: bool,
    poll_at: u64,
}

pub(super) struct Replica {
    raft: Raft,
    wal: Wal,
    /// Present while this node leads, with its term.
    supervisor: Option<(u64, Supervisor)>,
    /// Present while this node leads and accepts requests.
    service: Option<Service>,
    backup: Option<Backup>,
    scrub: Scrub,
    store: Store,
    machine: Machine,
    /// The last durable checkpoint.
    checkpoint: Checkpoint,
    next_checkpoint: Option<PendingCheckpoint>,
    checkpoint_at: Option<u64>,
    campaign_at: Option<u64>,
    admitted_writes: AdmittedWrites,
    held_appends: HeldAppends,
    /// Committed entries that the machine has not applied yet. It is empty between steps.
    unapplied: Vec<Entries>,
    applied: u64,
    /// Whether the state machine has ever applied an entry.
    is_in_use: bool,
    /// The stored bytes at the last checkpoint.
    stored_bytes: u64,
    /// [`Machine::live_bytes`] at the last checkpoint without an unfinished deletion.
    settled_bytes: u64,
    /// The last value that was reported to the leader.
    reported_room: Option<Room>,
    actions: Vec<Action>,
}

fn start_raft(cx: &mut Context<'_>, checkpoint: &Checkpoint, boot: Boot) -> Result<Raft, StoreError> {
    let config = Config {
        cluster: ClusterId(checkpoint.founding.group),
        incarnation: Incarnation(checkpoint.incarnation),
        seed: cx.random.draw(),
        election_timeout: ELECTION_TIMEOUT,
        heartbeat_interval: HEARTBEAT_INTERVAL,
        apply_at_once: true,
        append_bytes_max: cx.sizes.message,
        // On a slow link, the responses to the follower's shards wait behind these bytes.
        inflight_bytes_max: 4 * cx.sizes.message,
        uncommitted_bytes_max: UNCOMMITTED_BYTES_MAX,
        log_tail_entries: u64::MAX,
        ..Config::new(NodeId(checkpoint.node))
    };
    Raft::new(config, boot, cx.raft_time()).map_err(|error| StoreError::Damaged(format!("the log is invalid: {error}")))
}

/// When the next checkpoint is due after a change.
fn earliest_checkpoint(cx: &Context<'_>, scheduled: Option<u64>) -> Option<u64> {
    scheduled.into_iter().chain([cx.checkpoint_deadline()]).min()
}

/// The record that restates Raft's whole durable state.
fn checkpoint_record(raft: &Raft) -> Result<Record, StoreError> {
    raft.checkpoint().ok_or_else(|| StoreError::Io("the log has unwritten entries".to_owned()))
}

/// What the machine derives its log ids from. It includes random bits, because two recoveries of one backup have the same generation.
fn machine_generation(founding: Founding) -> u64 {
    if founding.generation <= 1 { 1 } else { (founding.generation << 32) | (founding.group >> 32) }
}

/// The inverse of [`machine_generation`].
pub(super) fn founding_generation(machine_generation: u64) -> u64 {
    (machine_generation >> 32).max(1)
}

impl Replica {
    pub(super) fn open(
        cx: &mut Context<'_>,
        mut store: Store,
        mut checkpoint: Checkpoint,
    ) -> Result<Replica, StoreError> {
        let boot = files::read_log(cx, &checkpoint)?;
        let raft = start_raft(cx, &checkpoint, boot)?;
        let machine = Machine::open(&store.rows())?;
        let wal = Wal::start(cx, &checkpoint, &checkpoint_record(&raft)?)?;
        if store.is_checked() || matches!(checkpoint.log, LogState::Pending { .. }) {
            checkpoint.log = LogState::Started { record: wal.durable().0 };
            store.commit_checkpoint(&checkpoint)?;
        }
        let (stored_bytes, settled_bytes) = (machine.totals().bytes, machine.live_bytes());
        store.set_stored_bytes(settled_bytes);
        let mut replica = Replica {
            raft,
            wal,
            supervisor: None,
            service: None,
            backup: None,
            scrub: Scrub::new(cx, &store),
            store,
            machine,
            applied: checkpoint.position.index,
            is_in_use: checkpoint.position.is_in_use,
            checkpoint,
            next_checkpoint: None,
            checkpoint_at: None,
            campaign_at: None,
            admitted_writes: AdmittedWrites::All,
            held_appends: HeldAppends::default(),
            unapplied: Vec::new(),
            stored_bytes,
            settled_bytes,
            reported_room: None,
            actions: Vec::new(),
        };
        replica.advance(cx)?;
        replica.prune_log(cx)?;
        replica.schedule_campaign(cx);
        Ok(replica)
    }

    pub(super) fn last_checkpoint(&self) -> &Checkpoint {
        &self.checkpoint
    }

    pub(super) fn holding(&self) -> Holding {
        let (log, incarnation) = (self.raft.log(), self.checkpoint.incarnation);
        Holding::Replica { incarnation, committed: log.committed(), last: (log.last_id().term, log.last_index()) }
    }

    pub(super) fn inventory(&self) -> Inventory {
        let last = (self.raft.log().last_id().term, self.raft.log().last_index());
        let open = Some(self.checkpoint.incarnation);
        if self.supervisor.is_some() { Inventory::Leading } else { Inventory::Data { last, open } }
    }

    /// Whether a majority of the voters is open. `open` gives the incarnation of another node's open replica.
    pub(super) fn has_majority(&self, open: impl Fn(u64) -> Option<u64>) -> bool {
        let conf = self.raft.conf();
        let is_open = |node: &&NodeId| {
            node.0 == self.checkpoint.node
                || conf.stay(**node).is_some_and(|stay| open(node.0) == Some(stay.incarnation.0))
        };
        conf.voters.iter().filter(is_open).count() > conf.voters.len() / 2
    }

    /// Whether a leader's checkpoint lists this replica as a voter, and the replica has reached it.
    pub(super) fn votes_at(&self, position: &Position) -> bool {
        let own = (self.checkpoint.node, self.checkpoint.incarnation, true);
        position.members.iter().any(|member| (member.node, member.incarnation, member.is_voter) == own)
            && self.raft.log().committed() >= position.index
    }

    /// Whether a leader's checkpoint shows that this replica has been removed.
    pub(super) fn is_removed_at(&self, position: &Position) -> bool {
        let is_listed = position
            .members
            .iter()
            .any(|member| (member.node, member.incarnation) == (self.checkpoint.node, self.checkpoint.incarnation));
        !is_listed && position.index >= self.raft.log().committed()
    }

    /// Whether the log reaches a copy's position. Such a copy must not be installed, because acknowledged entries may follow.
    pub(super) fn contains(&self, position: &Position) -> bool {
        let log = self.raft.log();
        position.index <= log.committed() || log.matches(EntryId { term: position.term, index: position.index })
    }

    pub(super) fn term_and_vote(&self) -> (u64, Option<u64>) {
        (self.raft.term(), self.raft.vote().map(|node| node.0))
    }

    pub(super) fn leader(&self) -> Option<u64> {
        self.raft.leader().map(|node| node.0)
    }

    pub(super) fn leadership(&self) -> Option<Leadership> {
        self.service.as_ref().map(Service::leadership)
    }

    /// Each member's node, and whether it counts towards a majority. A change counts once it is in a checkpoint, but a member that
    /// is removed, down or behind stops counting at once, so that the status never shows more voters than there are.
    pub(super) fn members(&self, cx: &Context<'_>) -> impl Iterator<Item = (u64, bool)> {
        self.checkpoint.position.members.iter().map(move |member| {
            let is_present = match &self.supervisor {
                Some((_, supervisor)) => supervisor.membership().is_complete(cx, &self.raft, member.node),
                None => cx.session_of(member.node).is_some(),
            };
            (member.node, member.is_voter && is_present && self.raft.conf().is_voter(NodeId(member.node)))
        })
    }

    pub(super) fn describe(&self, cx: &Context<'_>, status: &mut Status) {
        let lag = |node| {
            let progress = if self.supervisor.is_some() { self.raft.progress().get(NodeId(node)) } else { None };
            progress.map_or(0, |progress| self.raft.log().committed().saturating_sub(progress.matched))
        };
        status.replicas =
            self.members(cx).map(|(node, is_voter)| protocol::Replica { node, is_voter, lag: lag(node) }).collect();
        let totals = self.machine.totals();
        status.bytes = totals.bytes;
        status.channels = totals.channels;
        status.tasks = totals.tasks;
    }

    /// Whether the store is charged no bytes, and whether no channel has data.
    pub(super) fn emptiness(&self) -> (bool, bool) {
        let totals = self.machine.totals();
        (totals.bytes == 0, totals.channels == 0)
    }

    pub(super) fn format(&self) -> u32 {
        self.machine.format()
    }

    pub(super) fn task_record_totals(&self) -> protocol::TaskRecordTotals {
        self.machine.task_record_totals()
    }

    pub(super) fn deadline(&self) -> Option<u64> {
        let supervisor = self.supervisor.as_ref().map(|(_, supervisor)| supervisor);
        // A leader without other members sends no heartbeats.
        let is_alone = supervisor.is_some() && self.raft.progress().iter().count() == 1;
        let checkpoint_at = self.checkpoint_at.filter(|_| self.store.is_checked());
        let deadlines = [
            (self.wal.needs_sync() || self.held_appends.can_release(self.admitted_writes)).then_some(0),
            self.raft.deadline().filter(|_| !is_alone).map(|time| time.as_nanos().div_ceil(1_000_000)),
            supervisor.map(Supervisor::deadline),
            self.service.as_ref().and_then(Service::deadline),
            self.next_checkpoint.as_ref().map(|pending| pending.poll_at).or(checkpoint_at),
            self.campaign_at,
            self.store.deadline(),
            self.backup.as_ref().map(Backup::deadline),
        ];
        deadlines.into_iter().flatten().min()
    }

    /// Raft explains why it ignores an input, but no reason needs a reaction.
    fn step_raft(&mut self, cx: &Context<'_>, input: Input) {
        let _ = self.raft.step(cx.raft_time(), input);
    }

    pub(super) fn on_view(&mut self, cx: &Context<'_>, previous: &View) {
        for member in previous.members.iter().filter(|member| cx.session_of(member.node) != member.session) {
            let peer = NodeId(member.node);
            self.step_raft(cx, Input::Unreachable { peer });
            if member.session.is_some() && self.raft.leader() == Some(peer) {
                self.step_raft(cx, Input::ForgetLeader);
            }
            if self.raft.leader().is_none() {
                self.schedule_campaign(cx);
            }
        }
        self.service.take_if(|service| service.leadership().session != cx.view.session);
        if let Some(service) = &mut self.service {
            service.on_view(cx);
        }
        if let Some((_, supervisor)) = &mut self.supervisor {
            supervisor.probe_now();
        }
    }

    /// Schedules an election without waiting for the election timeout. Raft's pre-vote keeps it from disturbing a live leader.
    fn schedule_campaign(&mut self, cx: &Context<'_>) {
        let voters = self.raft.conf().voters.iter();
        let earlier = voters.filter(|node| node.0 < cx.view.node && cx.session_of(node.0).is_some()).count();
        self.campaign_at = Some(cx.now + earlier as u64 * CAMPAIGN_STAGGER_MS);
    }

    pub(super) fn on_request(&mut self, from: ShardAddr, leadership: Leadership, request: Request) {
        if let Some(service) = self.service.as_mut().filter(|service| service.leadership() == leadership) {
            service.on_request(from, request);
        }
    }

    /// Returns false if the backup is unknown.
    pub(super) fn on_backup(
        &mut self,
        cx: &mut Context<'_>,
        ticket: u64,
        command: BackupCommand,
    ) -> Result<bool, StoreError> {
        match (command, self.backup.as_mut().filter(|backup| backup.ticket() == ticket)) {
            (BackupCommand::Start, _) => self.backup = Some(Backup::start(cx, ticket)),
            (BackupCommand::Next, Some(backup)) => backup.send_rows(cx)?,
            (BackupCommand::Cancel, Some(_)) => self.backup = None,
            (_, None) => return Ok(false),
        }
        self.backup.take_if(|backup| backup.has_ended());
        Ok(true)
    }

    /// Lets a backup read the last checkpoint if that is recent enough, and otherwise schedules one.
    pub(super) fn offer_checkpoint(&mut self, cx: &mut Context<'_>) {
        let Some(backup) = &mut self.backup else { return };
        let newest = self.next_checkpoint.as_ref().map_or(&self.checkpoint, |pending| &pending.checkpoint);
        if backup.needs_checkpoint_after(newest.position.index).is_some_and(|needed| needed <= self.applied) {
            self.checkpoint_at = Some(0);
        }
        backup.try_read(cx, &self.store, self.checkpoint.position.index, self.machine.totals().bytes);
    }

    pub(super) fn on_raft_message(&mut self, cx: &mut Context<'_>, encoded: &Blob) {
        let report = |error: &_| (cx.output)(protocol::Output::Undecodable(format!("Raft: {error}")));
        let Ok(message) = wrs_raft::wire::decode(&encoded.0).inspect_err(report) else { return };
        if !self.held_appends.must_hold(&message, self.admitted_writes) {
            self.receive(cx, message);
        } else if !self.held_appends.push(message) {
            cx.warn("a checkpoint is late, so the leader has to send some entries again".to_owned());
        }
    }

    fn receive(&mut self, cx: &Context<'_>, message: wrs_raft::Message) {
        self.step_raft(cx, Input::Receive(message));
        self.follow_role();
    }

    /// Decides which writes may enter the log, from the work that waits for the disk.
    fn update_admitted_writes(&mut self, cx: &Context<'_>) {
        // A checkpoint starts when the segment is full, and the segment is replaced when the checkpoint ends.
        let log_fill = percent(self.wal.segment_bytes().saturating_sub(cx.segment_size()), cx.segment_size());
        let fill = percent(self.store.changed_bytes(), cx.sizes.changes).max(log_fill);
        let merged_bytes = self.store.merged_while_behind();
        let merge_progress = merged_bytes.map(|bytes| percent(bytes, MERGE_AMPLIFICATION * cx.sizes.changes));
        self.admitted_writes =
            Backlog { fill, checkpoint_progress: self.store.commit_progress(), merge_progress }.admitted_writes();
        if let Some(service) = &mut self.service {
            service.set_admitted_writes(self.admitted_writes);
        }
    }

    pub(super) fn on_report(
        &mut self,
        cx: &mut Context<'_>,
        session: u64,
        term: u64,
        report: Report,
    ) -> Result<(), StoreError> {
        let log = Log { raft: &self.raft, wal: &self.wal, checkpoint: &self.checkpoint };
        match &mut self.supervisor {
            Some((own_term, supervisor)) if *own_term == term => {
                supervisor.on_report(cx, &log, &self.store, session, report)
            }
            _ => Ok(()),
        }
    }

    pub(super) fn on_chunk_written(&mut self, now: u64, transfer: u64, sequence: u64) {
        if let Some((_, supervisor)) = &mut self.supervisor {
            supervisor.on_chunk_written(now, transfer, sequence);
        }
    }

    pub(super) fn on_room(&mut self, session: u64, node: u64, room: Room) {
        if let Some((_, supervisor)) = &mut self.supervisor {
            supervisor.on_room(session, node, room);
        }
    }

    pub(super) fn postpone(&mut self, stall_ms: u64) {
        if let Some(service) = &mut self.service {
            service.postpone(stall_ms);
        }
    }

    /// The disk space that is free or holds the log.
    fn available_bytes(&self, cx: &Context<'_>) -> u64 {
        cx.free_bytes.saturating_add(self.wal.file_bytes())
    }

    /// The most stored bytes that leave `reserve` of the disk, beside what the store needs for its own work.
    fn capacity(&self, cx: &Context<'_>, reserve: u64) -> u64 {
        let reserve = self.store.migration_reserve().unwrap_or(reserve + space::merge_room(self.store.table_bytes()));
        space::capacity(cx.sizes, self.stored_bytes, self.available_bytes(cx), reserve)
    }

    fn room(&self, cx: &Context<'_>) -> Room {
        Room::new(self.capacity(cx, cx.sizes.follower_reserve))
    }

    pub(super) fn report_room(&mut self, cx: &mut Context<'_>, session: u64) {
        let room = self.room(cx);
        self.reported_room = Some(room);
        cx.send(session, &PeerMessage::Room { node: cx.view.node, room });
    }

    /// Does what the inputs and the time call for, with at most one sync of the log.
    pub(super) fn step(&mut self, cx: &mut Context<'_>) -> Result<(), StoreError> {
        if self.campaign_at.take_if(|at| *at <= cx.now).is_some()
            && self.raft.leader().is_none()
            && self.raft.role() != Role::Candidate
        {
            self.step_raft(cx, Input::Campaign);
        }
        if self.held_appends.can_release(self.admitted_writes) {
            for message in self.held_appends.release() {
                self.receive(cx, message);
            }
        }
        self.step_raft(cx, Input::Timeout);
        self.follow_role();
        if let Some(backup) = &mut self.backup {
            backup.poll(cx, &mut self.raft);
        }
        self.backup.take_if(|backup| backup.has_ended());
        if let Some((_, supervisor)) = &mut self.supervisor {
            supervisor.advance_catchups(cx, &Log { raft: &self.raft, wal: &self.wal, checkpoint: &self.checkpoint })?;
            supervisor.manage(cx, &mut self.raft, &self.checkpoint.position);
            // A leader responds before it syncs, and a follower acknowledges before it applies.
            self.advance(cx)?;
        } else {
            if cx.is_disk_low()
                && self.reported_room != Some(self.room(cx))
                && let Some(session) = self.leader().and_then(|leader| cx.session_of(leader))
            {
                self.report_room(cx, session);
            }
            self.perform_actions(cx)?;
        }
        self.sync(cx)?;
        self.advance(cx)?;
        self.start_service(cx)
    }

    fn sync(&mut self, cx: &mut Context<'_>) -> Result<(), StoreError> {
        if self.wal.needs_sync() {
            self.wal.sync(cx)?;
            self.step_raft(cx, Input::Persisted { record: self.wal.durable() });
            self.checkpoint_at = earliest_checkpoint(cx, self.checkpoint_at);
        }
        Ok(())
    }

    /// Applies, responds and proposes until only the disk or a peer can bring progress.
    fn advance(&mut self, cx: &mut Context<'_>) -> Result<(), StoreError> {
        self.perform_actions(cx)?;
        loop {
            self.apply_and_respond(cx)?;
            self.update_admitted_writes(cx);
            let own_capacity = self.capacity(cx, cx.sizes.low_disk);
            if let (Some(service), Some((_, supervisor))) = (&mut self.service, &mut self.supervisor) {
                let capacity = own_capacity.min(supervisor.membership().majority_capacity(cx, &self.raft));
                service.propose(cx, &mut self.raft, supervisor.throttle(), capacity);
            }
            if !self.perform_actions(cx)? {
                return Ok(());
            }
        }
    }

    /// Returns whether there are new entries to apply or reads to serve.
    fn perform_actions(&mut self, cx: &mut Context<'_>) -> Result<bool, StoreError> {
        let mut actions = std::mem::take(&mut self.actions);
        self.raft.flush(&mut actions);
        self.follow_role();

        let mut has_confirmed_read = false;
        for action in actions.drain(..) {
            if let (Action::ReadReady { token, index }, Some(backup)) = (&action, &mut self.backup) {
                backup.on_read_index(*token, *index);
            }
            match (action, &mut self.service) {
                (Action::Send(message), _) => cx.send_raft(&super::probe::without_payload(&self.raft, message)),
                (Action::Persist(record), _) => self.wal.append(&record),
                (Action::Apply(entries), _) => self.unapplied.push(entries),
                (Action::Configured { .. }, _) => self.checkpoint_at = Some(0),
                (Action::ReadReady { token, index }, Some(service)) => {
                    service.on_read(token, Some(index));
                    has_confirmed_read = true;
                }
                (Action::ReadFailed { token, .. }, Some(service)) => service.on_read(token, None),
                (Action::Fatal(fatal), _) => return Err(StoreError::Damaged(fatal.to_string())),
                // The supervisor sees in a replica's progress that it needs a snapshot.
                _ => {}
            }
        }
        self.actions = actions;
        Ok(has_confirmed_read || !self.unapplied.is_empty())
    }

    /// Keeps the supervisor and the service from outliving their term.
    fn follow_role(&mut self) {
        let term = (self.raft.role() == Role::Leader).then(|| self.raft.term());
        if term != self.supervisor.as_ref().map(|(term, _)| *term) {
            self.supervisor = term.map(|term| (term, Supervisor::default()));
            self.service = None;
        }
    }

    fn apply_and_respond(&mut self, cx: &mut Context<'_>) -> Result<(), StoreError> {
        if self.unapplied.is_empty() && self.service.is_none() {
            return Ok(());
        }
        let mut rows = self.store.rows();
        for entry in self.unapplied.iter().flatten() {
            if entry.kind == EntryKind::Normal && !entry.payload.is_empty() {
                match &mut self.service {
                    Some(service) => service.apply(&mut self.machine, &mut rows, &entry.payload)?,
                    None => self.machine.apply(&mut rows, &entry.payload)?,
                }
                self.is_in_use = true;
            }
            self.applied = entry.index;
            self.checkpoint_at = earliest_checkpoint(cx, self.checkpoint_at);
        }
        self.unapplied.clear();
        match &mut self.service {
            Some(service) => service.respond(cx, &mut self.machine, &mut rows, self.applied),
            None => Ok(()),
        }
    }

    fn start_service(&mut self, cx: &mut Context<'_>) -> Result<(), StoreError> {
        let (None, Some((term, supervisor))) = (&self.service, &self.supervisor) else { return Ok(()) };
        // A new group serves no client until its other replicas vote, so that the first write survives the founder's loss.
        let waits_for_voters = !self.is_in_use && supervisor.membership().lacks_voters(cx, &self.raft);
        if waits_for_voters || self.applied < self.raft.log().last_index() {
            return Ok(());
        }

        let founding = self.checkpoint.founding;
        if self.machine.generation() < machine_generation(founding) {
            let payload = machine::generation_entry(machine_generation(founding));
            self.step_raft(cx, Input::Propose { ticket: Ticket(0), payload });
            return self.advance(cx);
        }
        let leadership = Leadership { generation: founding.generation, term: *term, session: cx.view.session };
        self.service = Some(Service::start(cx, leadership, &self.machine));
        Ok(())
    }

    /// Does the slow work that is due. It follows [`Replica::step`], so that responses do not wait for it.
    pub(super) fn maintain(&mut self, cx: &mut Context<'_>) -> Result<(), StoreError> {
        if self.service.as_ref().is_some_and(Service::is_overloaded) {
            cx.warn("too many requests are queued, so the leadership ends".to_owned());
            return self.resign(cx);
        }

        self.store.poll_check()?;
        self.scrub.poll(cx, &self.store)?;
        self.store.merge(cx)?;
        if let Some(backup) = &mut self.backup {
            backup.yield_space(cx);
        }
        self.backup.take_if(|backup| backup.has_ended());

        let has_shrunk = self.machine.live_bytes().saturating_add(cx.sizes.changes) <= self.settled_bytes;
        if self.next_checkpoint.is_none() && has_shrunk {
            self.checkpoint_at = self.checkpoint_at.map(|at| at.min(cx.now + DELETION_CHECKPOINT_MS));
        }
        let is_due = self.wal.is_segment_full(cx)
            || self.store.changed_bytes() >= cx.sizes.changes
            || self.store.edits() >= cx.sizes.edits
            || self.checkpoint_at.is_some_and(|at| at <= cx.now);
        if let Some(pending) = &mut self.next_checkpoint {
            pending.poll_at = cx.now + POLL_MS;
            if self.store.is_writing() {
                return Ok(());
            }
            self.finish_checkpoint(cx)?;
        } else if is_due && self.store.is_checked() {
            self.start_checkpoint(cx)?;
        } else {
            return Ok(());
        }

        // The checkpoint's own sync may have committed entries that call for new ones.
        self.advance(cx)?;
        self.start_service(cx)
    }

    /// Takes a last checkpoint, so that the next start need not replay the log. It is skipped while the store is still being verified.
    pub(super) fn stop(&mut self, cx: &mut Context<'_>) -> Result<(), StoreError> {
        self.store.poll_check()?;
        if self.store.is_checked() { self.take_checkpoint(cx) } else { Ok(()) }
    }

    /// Makes the applied state durable, and waits for that.
    fn take_checkpoint(&mut self, cx: &mut Context<'_>) -> Result<(), StoreError> {
        self.finish_checkpoint(cx)?;
        self.start_checkpoint(cx)?;
        self.finish_checkpoint(cx)
    }

    fn sync_all_entries(&mut self, cx: &mut Context<'_>) -> Result<(), StoreError> {
        while self.wal.needs_sync() {
            self.sync(cx)?;
            self.perform_actions(cx)?;
            self.apply_and_respond(cx)?;
        }
        Ok(())
    }

    fn start_checkpoint(&mut self, cx: &mut Context<'_>) -> Result<(), StoreError> {
        // The store must never be ahead of the log.
        self.sync_all_entries(cx)?;
        let Some(meta) = self.raft.snapshot_meta(self.applied) else {
            return Err(StoreError::Io(format!("entry {} is applied, but not in the log", self.applied)));
        };
        let log = LogState::Started { record: self.wal.durable().0 };
        let checkpoint = Checkpoint { position: Position::new(&meta, self.is_in_use), log, ..self.checkpoint };
        self.machine.flush(&mut self.store.rows())?;
        self.store.start_commit(&checkpoint, self.machine.time());

        let stored_bytes = self.machine.totals().bytes;
        let live_bytes = self.machine.live_bytes();
        let has_work = self.machine.next_due().is_some_and(|due| due <= self.machine.time());
        let is_purging = has_work && live_bytes < self.settled_bytes;
        self.next_checkpoint =
            Some(PendingCheckpoint { checkpoint, meta, stored_bytes, live_bytes, is_purging, poll_at: cx.now });
        self.checkpoint_at = None;
        Ok(())
    }

    /// Waits for the checkpoint in progress, and drops the log before it.
    fn finish_checkpoint(&mut self, cx: &mut Context<'_>) -> Result<(), StoreError> {
        let Some(PendingCheckpoint { checkpoint, meta, stored_bytes, live_bytes, is_purging, .. }) =
            self.next_checkpoint.take()
        else {
            return Ok(());
        };
        self.stored_bytes = stored_bytes;
        if !is_purging {
            self.settled_bytes = live_bytes;
        }
        // The checkpoint must be durable before the log that it replaces is dropped.
        self.store.finish_commit(self.settled_bytes)?;

        // A new segment needs a log without unwritten entries.
        self.sync_all_entries(cx)?;
        let previous = std::mem::replace(&mut self.checkpoint, checkpoint).position;
        let has_changed = meta.conf != self.raft.snapshot().conf;
        // Followers that are slightly behind are served from memory.
        let upto = if previous.members.len() > 1 { previous.index } else { meta.index };
        self.step_raft(cx, Input::SnapshotTaken { meta });
        self.step_raft(cx, Input::Compact { upto });
        if self.wal.is_segment_full(cx) {
            self.wal.rotate(cx, &checkpoint_record(&self.raft)?)?;
        }

        if has_changed && let Some((_, supervisor)) = &mut self.supervisor {
            supervisor.on_members_changed(self.checkpoint.position.index);
        }
        self.prune_log(cx)
    }

    /// Keeps the older segments that another replica may need.
    fn prune_log(&mut self, cx: &Context<'_>) -> Result<(), StoreError> {
        let reserved = self.store.migration_reserve().unwrap_or(0);
        let limit = if cx.free_bytes.saturating_sub(reserved) < cx.sizes.low_disk { 0 } else { cx.sizes.retained_log };
        let members = &self.checkpoint.position.members;
        let (index, bytes_max) = match &self.supervisor {
            _ if members.len() == 1 => (u64::MAX, 0),
            // Producers are slowed meanwhile, so the higher limit is rarely reached.
            Some((_, supervisor)) if supervisor.is_catching_up() => (
                supervisor.replicated_index(&self.raft),
                (4 * cx.sizes.retained_log).min(self.available_bytes(cx).saturating_sub(reserved) / 2),
            ),
            Some((_, supervisor)) => (supervisor.replicated_index(&self.raft), limit),
            // A follower may become the leader, but does not know how far the others are.
            None if members.iter().any(|member| !member.is_voter || cx.session_of(member.node).is_none()) => (0, limit),
            None => (0, limit.min(4 * cx.sizes.segment)),
        };
        self.wal.prune(cx, index, bytes_max)
    }

    /// Ends the leadership by restarting Raft from its durable state, so that the next one has a new term.
    fn resign(&mut self, cx: &mut Context<'_>) -> Result<(), StoreError> {
        self.wal.sync(cx)?;
        let record = checkpoint_record(&self.raft)?;
        let boot = Boot {
            hard: record.hard.unwrap_or_default(),
            snapshot: self.raft.snapshot().clone(),
            entries: record.entries.to_vec(),
            applied: self.applied,
            record: record.id,
        };
        self.raft = start_raft(cx, &self.checkpoint, boot)?;
        self.follow_role();
        self.schedule_campaign(cx);
        Ok(())
    }
}

#[cfg(test)]
impl Replica {
    pub(super) fn applied(&self) -> u64 {
        self.applied
    }

    pub(super) fn is_checked(&self) -> bool {
        self.store.is_checked() && self.scrub.has_passed()
    }

    pub(super) fn table_bytes(&self) -> u64 {
        self.store.table_bytes()
    }

    pub(super) fn hidden_messages(&mut self, channel: protocol::ChannelKey) -> Result<u64, StoreError> {
        let rows = self.store.rows();
        let page = self.machine.page(&rows, channel, &machine::tests::wanted(protocol::Start::Now), 0)?;
        Ok(self.machine.size(&rows, channel)?.messages - (page.end.offset + 1 - page.first))
    }

    pub(super) fn voters(&self) -> Vec<u64> {
        self.raft.conf().voters.iter().map(|node| node.0).collect()
    }

    pub(super) fn rows(&mut self) -> Result<Vec<[Vec<u8>; 2]>, StoreError> {
        use crate::machine::{Direction, Map};

        let (mut rows, mut found) = (self.store.rows(), Vec::new());
        self.machine.flush(&mut rows)?;
        rows.scan(&[1], &[u8::MAX], Direction::Forward, &mut |key, value| {
            // Replicas drop expired rows at different times.
            if machine::expiry(key, value).is_none_or(|expiry| expiry > self.machine.time()) {
                found.push([key.to_vec(), value.to_vec()]);
            }
            true
        })?;
        Ok(found)
    }
}
