//! A running storage replica. It connects Raft, the write-ahead log and the state machine, and takes *checkpoints*, which save the applied
//! state so that older log entries can be dropped.
//!
//! On the leader, it also runs a `Supervisor`, which manages the other replicas, and a `Service`, which serves the shards' requests.
//!
//! | Module | Contents |
//! |---|---|
//! | This one | The inputs, and the step that syncs, applies and proposes entries |
//! | `election`, `checkpoints`, `backups`, `erasure` | The state of each of these activities |
//! | `maintenance` | The slow work after a step: merges, checkpoints and the pruning of the log |
//! | `status` | What the rest of the partition asks about the replica |

mod backups;
mod checkpoints;
mod election;
mod erasure;
mod maintenance;
mod status;

use std::time::Duration;

use wrs_raft::{Action, Boot, ClusterId, Config, Entries, EntryKind, Incarnation, Input, NodeId, Raft, Record, Ticket};

use self::backups::Backups;
use self::checkpoints::Checkpoints;
use self::election::Election;
use self::erasure::Erasure;
use super::catchup::Log;
use super::checkpoint::{Checkpoint, LogState};
use super::context::Context;
use super::erasure_marker::Marker;
use super::files;
use super::pacing::{AdmittedWrites, Backlog, HeldAppends, percent};
use super::peer::{PeerMessage, Report};
use super::scrub::Scrub;
use super::space::{self, Room};
use super::store::Store;
use super::wal::Wal;
use crate::machine::{self, Machine, StoreError};
use crate::protocol::{self, BackupCommand, Blob, Founding, Leadership, Request, ShardAddr, View};

/// Long enough for a slow sync on a busy machine. Each node waits up to twice as long.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(2);
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(200);
/// How many bytes merges write for each changed one, at most.
const MERGE_AMPLIFICATION: u64 = 4;
/// The payload that a leader may have proposed but not applied.
const UNCOMMITTED_BYTES_MAX: u64 = 16 << 20;

pub(super) struct Replica {
    raft: Raft,
    wal: Wal,
    store: Store,
    machine: Machine,
    election: Election,
    checkpoints: Checkpoints,
    backups: Backups,
    erasure: Erasure,
    scrub: Scrub,
    admitted_writes: AdmittedWrites,
    held_appends: HeldAppends,
    /// Committed entries that the machine has not applied yet. It is empty between steps.
    unapplied: Vec<Entries>,
    applied: u64,
    /// Whether the state machine has ever applied an entry.
    is_in_use: bool,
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
        let (marker, oldest_deletion) = Marker::read(cx, &checkpoint)?;
        let boot = files::read_log(cx, &checkpoint)?;
        let raft = start_raft(cx, &checkpoint, boot)?;
        let machine = Machine::open(&store.rows())?;
        let wal = Wal::start(cx, &checkpoint, &checkpoint_record(&raft)?)?;
        let mut erasure = Erasure::new(marker, oldest_deletion);
        erasure.save(cx, wal.segment_number())?;
        if store.is_checked() || matches!(checkpoint.log, LogState::Pending { .. }) {
            checkpoint.log = LogState::Started { record: wal.durable().0 };
            store.commit_checkpoint(&checkpoint)?;
        }
        store.set_stored_bytes(machine.live_bytes());
        let mut replica = Replica {
            raft,
            wal,
            applied: checkpoint.position.index,
            is_in_use: checkpoint.position.is_in_use,
            election: Election::default(),
            checkpoints: Checkpoints::new(checkpoint, &machine),
            backups: Backups::default(),
            erasure,
            scrub: Scrub::new(cx, &store),
            store,
            machine,
            admitted_writes: AdmittedWrites::All,
            held_appends: HeldAppends::default(),
            unapplied: Vec::new(),
            reported_room: None,
            actions: Vec::new(),
        };
        replica.advance(cx)?;
        replica.prune_log(cx)?;
        replica.election.schedule_campaign(cx, &replica.raft);
        Ok(replica)
    }

    pub(super) fn deadline(&self) -> Option<u64> {
        // A leader without other members sends no heartbeats.
        let is_alone = self.election.term().is_some() && self.raft.progress().iter().count() == 1;
        let deadlines = [
            (self.wal.needs_sync() || self.held_appends.can_release(self.admitted_writes)).then_some(0),
            self.raft.deadline().filter(|_| !is_alone).map(|time| time.as_nanos().div_ceil(1_000_000)),
            self.election.deadline(),
            self.checkpoints.deadline(self.store.is_checked()),
            self.store.deadline(),
            self.backups.deadline(),
            self.erasure.deadline(),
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
                self.election.schedule_campaign(cx, &self.raft);
            }
        }
        self.election.on_view(cx);
    }

    pub(super) fn on_request(&mut self, from: ShardAddr, leadership: Leadership, request: Request) {
        if let Some(service) = self.election.service_mut().filter(|service| service.leadership() == leadership) {
            service.on_request(from, request);
        }
    }

    /// A service that starts later need not know, because it gets no request over a closed link.
    pub(super) fn on_link(&mut self, session: u64, is_up: bool) {
        if let Some(service) = self.election.service_mut() {
            service.on_link(session, is_up);
        }
    }

    /// Returns false if the backup is unknown.
    pub(super) fn on_backup(
        &mut self,
        cx: &mut Context<'_>,
        ticket: u64,
        command: BackupCommand,
    ) -> Result<bool, StoreError> {
        self.backups.on_command(cx, ticket, command)
    }

    /// Lets a backup read the last checkpoint if that is recent enough, and otherwise schedules one.
    pub(super) fn offer_checkpoint(&mut self, cx: &mut Context<'_>) {
        if self.backups.needs_checkpoint(&self.checkpoints, self.applied) {
            self.checkpoints.schedule_now();
        }
        self.backups.try_read(cx, &self.store, self.checkpoints.last().position.index, self.machine.totals().bytes);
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
        self.election.follow_role(&self.raft);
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
        if let Some(service) = self.election.service_mut() {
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
        let log = Log { raft: &self.raft, wal: &self.wal, checkpoint: self.checkpoints.last() };
        let is_current = self.election.term() == Some(term);
        match self.election.supervisor_mut() {
            Some(supervisor) if is_current => supervisor.on_report(cx, &log, &self.store, session, report),
            _ => Ok(()),
        }
    }

    pub(super) fn on_chunk_written(&mut self, now: u64, transfer: u64, sequence: u64) {
        if let Some(supervisor) = self.election.supervisor_mut() {
            supervisor.on_chunk_written(now, transfer, sequence);
        }
    }

    pub(super) fn on_room(&mut self, session: u64, node: u64, room: Room) {
        if let Some(supervisor) = self.election.supervisor_mut() {
            supervisor.on_room(session, node, room);
        }
    }

    pub(super) fn postpone(&mut self, stall_ms: u64) {
        if let Some(service) = self.election.service_mut() {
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
        space::capacity(cx.sizes, self.checkpoints.stored_bytes(), self.available_bytes(cx), reserve)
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
        if self.election.take_campaign(cx.now, &self.raft) {
            self.step_raft(cx, Input::Campaign);
        }
        if self.held_appends.can_release(self.admitted_writes) {
            for message in self.held_appends.release() {
                self.receive(cx, message);
            }
        }
        self.step_raft(cx, Input::Timeout);
        self.election.follow_role(&self.raft);
        self.backups.poll(cx, &mut self.raft);
        self.erasure.start_if_due(cx, &mut self.raft);
        if let Some(supervisor) = self.election.supervisor_mut() {
            supervisor
                .advance_catchups(cx, &Log { raft: &self.raft, wal: &self.wal, checkpoint: self.checkpoints.last() })?;
            supervisor.manage(cx, &mut self.raft, &self.checkpoints.last().position);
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
            self.checkpoints.schedule(cx);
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
            self.election.propose(cx, &mut self.raft, own_capacity);
            if !self.perform_actions(cx)? {
                return Ok(());
            }
        }
    }

    /// Returns whether there are new entries to apply or reads to serve.
    fn perform_actions(&mut self, cx: &mut Context<'_>) -> Result<bool, StoreError> {
        let mut actions = std::mem::take(&mut self.actions);
        self.raft.flush(&mut actions);
        self.election.follow_role(&self.raft);

        let mut has_confirmed_read = false;
        for action in actions.drain(..) {
            if let Action::ReadReady { token, index } = action {
                self.backups.on_read_index(token, index);
                self.erasure.on_read_index(token, index);
            }
            match (action, self.election.service_mut()) {
                (Action::Send(message), _) => cx.send_raft(&super::probe::without_payload(&self.raft, message)),
                (Action::Persist(record), _) => self.wal.append(&record),
                (Action::Apply(entries), _) => self.unapplied.push(entries),
                (Action::Configured { .. }, _) => self.checkpoints.schedule_now(),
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

    fn apply_and_respond(&mut self, cx: &mut Context<'_>) -> Result<(), StoreError> {
        if self.unapplied.is_empty() && self.election.service().is_none() {
            return Ok(());
        }
        let mut rows = self.store.rows();
        for entry in self.unapplied.iter().flatten() {
            if entry.kind == EntryKind::Normal && !entry.payload.is_empty() {
                match self.election.service_mut() {
                    Some(service) => service.apply(&mut self.machine, &mut rows, &entry.payload)?,
                    None => self.machine.apply(&mut rows, &entry.payload)?,
                }
                self.is_in_use = true;
                self.erasure.on_applied(cx, &mut self.machine);
            }
            self.applied = entry.index;
            self.checkpoints.schedule(cx);
        }
        self.unapplied.clear();
        match self.election.service_mut() {
            Some(service) => service.respond(cx, &mut self.machine, &mut rows, self.applied),
            None => Ok(()),
        }
    }

    fn start_service(&mut self, cx: &mut Context<'_>) -> Result<(), StoreError> {
        let (None, Some(supervisor)) = (self.election.service(), self.election.supervisor()) else { return Ok(()) };
        // A new group serves no client until its other replicas vote, so that the first write survives the founder's loss.
        let waits_for_voters = !self.is_in_use && supervisor.membership().lacks_voters(cx, &self.raft);
        if waits_for_voters || self.applied < self.raft.log().last_index() {
            return Ok(());
        }

        let founding = self.checkpoints.last().founding;
        if self.machine.generation() < machine_generation(founding) {
            let payload = machine::generation_entry(machine_generation(founding));
            self.step_raft(cx, Input::Propose { ticket: Ticket(0), payload });
            return self.advance(cx);
        }
        self.election.start_service(cx, founding.generation, &self.machine);
        Ok(())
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
        self.raft = start_raft(cx, self.checkpoints.last(), boot)?;
        self.election.follow_role(&self.raft);
        self.election.schedule_campaign(cx, &self.raft);
        Ok(())
    }
}
