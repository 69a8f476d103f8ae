//! The lifecycle of a node's storage replica: opening its files, receiving a copy from the leader, recovery, and closing after an error.
//!
//! To *found* a Raft group is to create it. The cluster's *control log* records that as a `Founding`, so that all nodes use the same group.
//! An *incarnation* is a random number that tells a node's files from its earlier ones. A *recovery* founds a new group from the
//! best surviving data, after a majority of the replicas is lost. For that, each node reports an `Inventory` of its files.

use super::aside;
use super::checkpoint::{Checkpoint, LogState, Position};
use super::context::Context;
use super::files;
use super::incoming::IncomingCopy;
use super::peer::{Chunk, Holding, Inventory, PeerMessage, Report};
use super::readiness::Readiness;
use super::recovery::{DISCARD_HINT, Recovery};
use super::replica::Replica;
use super::store::{self, Check};
use crate::machine::StoreError;
use crate::protocol::{self, Blob, ErasureStatus, Founding, Health, Output, View};

const REOPEN_DELAY_MIN_MS: u64 = 1_000;
/// Opening replays the log, so repeated failures are retried less often.
const REOPEN_DELAY_MAX_MS: u64 = 30_000;

enum State {
    /// The files are opened in the next step.
    Opening,
    /// The disk is full or refuses access. The files are intact.
    Suspended {
        until: u64,
        health: Health,
    },
    /// The node waits to be added to the group, under an incarnation that it has never used.
    Vacant {
        incarnation: u64,
        files: Files,
        /// What data the files could contribute to a recovery. It is determined when a recovery first requests it.
        inventory: Option<Inventory>,
    },
    Open(Box<Replica>),
}

/// What a node without a replica has on its disk. It is kept until a copy replaces it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Files {
    None,
    /// The files start a group that this node has asked the control log to record.
    Proposed,
    /// The files belong to another group, or to this node before it had its present id.
    Foreign,
    Damaged,
}

pub(super) struct Lifecycle {
    state: State,
    /// The group that the store named when it was last opened.
    files_group: Option<Founding>,
    readiness: Readiness,
    incoming: Option<IncomingCopy>,
    /// Whether the files of an abandoned copy could not be deleted yet.
    has_stray_copy: bool,
    recovery: Option<Recovery>,
    reopen_delay: u64,
    suspended_at: Option<u64>,
}

impl Lifecycle {
    pub(super) fn new() -> Lifecycle {
        Lifecycle {
            state: State::Opening,
            files_group: None,
            readiness: Readiness::default(),
            incoming: None,
            has_stray_copy: false,
            recovery: None,
            reopen_delay: REOPEN_DELAY_MIN_MS,
            suspended_at: None,
        }
    }

    pub(super) fn replica(&mut self) -> Option<&mut Replica> {
        match &mut self.state {
            State::Open(replica) => Some(replica),
            _ => None,
        }
    }

    pub(super) fn open_replica(&self) -> Option<&Replica> {
        match &self.state {
            State::Open(replica) => Some(replica),
            _ => None,
        }
    }

    pub(super) fn health(&self) -> Health {
        match self.state {
            State::Opening => Health::Opening,
            State::Suspended { health, .. } => health,
            _ if self.incoming.is_some() => Health::Opening,
            State::Vacant { files: Files::Damaged, .. } => Health::Damaged,
            State::Vacant { .. } => Health::Absent,
            State::Open(_) => Health::Ready,
        }
    }

    pub(super) fn has_foreign_files(&self) -> bool {
        matches!(self.state, State::Vacant { files: Files::Foreign, .. })
    }

    /// A node without a replica has nothing to erase. One whose files cannot be opened has what it had at the `previous` step.
    pub(super) fn erasure_status(&self, cx: &Context<'_>, previous: ErasureStatus) -> ErasureStatus {
        match &self.state {
            State::Open(replica) => replica.erasure_status(cx),
            State::Vacant { files: Files::None | Files::Foreign, .. }
                if self.incoming.is_none() && !self.has_stray_copy =>
            {
                ErasureStatus { finished_request: cx.view.erasure.request, ..ErasureStatus::default() }
            }
            _ => ErasureStatus { stage: None, ..previous },
        }
    }

    /// The thread was blocked for `stall_ms`. That time counts neither towards the wait for readiness nor on the replica's clock.
    pub(super) fn postpone(&mut self, stall_ms: u64) {
        self.readiness.postpone(stall_ms);
        if let Some(replica) = self.replica() {
            replica.postpone(stall_ms);
        }
    }

    pub(super) fn deadline(&self) -> Option<u64> {
        let own = match &self.state {
            State::Opening => Some(0),
            State::Suspended { until, .. } => Some(*until),
            State::Vacant { .. } => None,
            State::Open(replica) => replica.deadline(),
        };
        own.into_iter().chain(self.recovery.as_ref().and_then(Recovery::deadline)).min()
    }

    fn holding(&self) -> Holding {
        match &self.state {
            State::Opening | State::Suspended { .. } => Holding::Unknown,
            State::Vacant { incarnation, .. } => Holding::Nothing { incarnation: *incarnation },
            State::Open(replica) => replica.holding(),
        }
    }

    fn inventory(&mut self, cx: &mut Context<'_>) -> Inventory {
        match &mut self.state {
            State::Opening | State::Suspended { .. } => Inventory::Unknown,
            State::Vacant { inventory, .. } => {
                *inventory = inventory.filter(|known| *known != Inventory::Unknown);
                *inventory.get_or_insert_with(|| files::take_inventory(cx))
            }
            State::Open(replica) => replica.inventory(),
        }
    }

    fn vacate(&mut self, cx: &mut Context<'_>, files: Files) {
        self.state = State::Vacant { incarnation: cx.random.draw(), files, inventory: None };
    }

    pub(super) fn on_view(&mut self, cx: &mut Context<'_>, previous: &View) {
        if (previous.founding, previous.node) != (cx.view.founding, cx.view.node) {
            self.abandon_copy(cx);
            self.state = State::Opening;
            self.readiness.forget_leader();
            if previous.node != cx.view.node {
                self.readiness = Readiness::default();
            }
        } else if let Some(replica) = self.replica() {
            replica.on_view(cx, previous);
        }
    }

    pub(super) fn on_recover(&mut self, cx: &mut Context<'_>, ticket: u64, discards_data: bool) {
        let refusal = match (&self.recovery, cx.view.founding) {
            (Some(_), _) => "a recovery is already in progress",
            (None, None) if self.health() != Health::Damaged => "there is no durable storage to recover",
            (None, _) => {
                self.recovery = Some(Recovery::start(cx, ticket, discards_data));
                return;
            }
        };
        (cx.output)(Output::Recovered { ticket, result: Err(refusal.to_owned()) });
    }

    pub(super) fn on_peer(&mut self, cx: &mut Context<'_>, session: u64, encoded: &Blob) -> Result<(), StoreError> {
        let Some((group, message)) = protocol::decode::<(u64, PeerMessage)>(&encoded.0) else {
            (cx.output)(Output::Undecodable(format!(
                "a replica's message from node session {session:016x} is malformed"
            )));
            return Ok(());
        };
        let Some(founding) = cx.view.founding.filter(|founding| founding.group == group) else { return Ok(()) };
        match (message, &mut self.state) {
            (PeerMessage::Raft(message), State::Open(replica)) => replica.on_raft_message(cx, &message),
            (PeerMessage::Probe { term, checkpoint }, _) => self.on_probe(cx, session, term, checkpoint)?,
            (PeerMessage::Inventory { node, inventory }, _) => {
                if let Some(recovery) = &mut self.recovery {
                    recovery.on_inventory(node, inventory);
                }
            }
            (PeerMessage::Room { node, room }, State::Open(replica)) => replica.on_room(session, node, room),
            (PeerMessage::Compact, _) => {}
            (PeerMessage::Report { term, report }, State::Open(replica)) => {
                replica.on_report(cx, session, term, report)?
            }
            (PeerMessage::Chunk(chunk), _) => {
                // A failed copy says nothing about this node's own files.
                if let Err(error) = self.on_chunk(cx, session, founding, chunk) {
                    cx.warn(format!("cannot copy the leader's store: {error}"));
                    self.abandon_copy(cx);
                    if !matches!(error, StoreError::Damaged(_)) {
                        self.readiness.on_failed_copy();
                    }
                }
            }
            (PeerMessage::ChunkWritten { transfer, sequence }, State::Open(replica)) => {
                replica.on_chunk_written(cx.now, transfer, sequence);
            }
            // The others concern an open replica.
            (_, State::Opening | State::Suspended { .. } | State::Vacant { .. }) => {}
        }
        Ok(())
    }

    /// Only a leader's probe has a `checkpoint`.
    fn on_probe(
        &mut self,
        cx: &mut Context<'_>,
        session: u64,
        term: u64,
        checkpoint: Option<Position>,
    ) -> Result<(), StoreError> {
        if let Some(position) = checkpoint {
            // A report now would make the leader consider this node unusable, and serve without it. The next probe gets a report.
            if matches!(self.state, State::Opening) {
                return Ok(());
            }
            if self.open_replica().is_some_and(|replica| replica.is_removed_at(&position)) {
                cx.inform("this node's replica was removed from the group, so its files are deleted".to_owned());
                self.abandon_copy(cx);
                self.vacate(cx, Files::None);
                files::remove(cx.directory)?;
            }
            let is_fit = !cx.is_disk_low() && !matches!(self.state, State::Suspended { .. });
            self.readiness.on_leader(cx.now, position, is_fit);
            if let Some(replica) = self.replica() {
                replica.report_room(cx, session);
            }
        } else {
            let inventory = self.inventory(cx);
            cx.send(session, &PeerMessage::Inventory { node: cx.view.node, inventory });
        }
        let (node, is_serving, is_disk_low) = (cx.view.node, cx.view.is_serving, cx.is_disk_low());
        let report = Report { node, is_serving, is_disk_low, holding: self.holding() };
        cx.send(session, &PeerMessage::Report { term, report });
        Ok(())
    }

    fn on_chunk(
        &mut self,
        cx: &mut Context<'_>,
        session: u64,
        founding: Founding,
        chunk: Chunk,
    ) -> Result<(), StoreError> {
        if self.holding().incarnation() != Some(chunk.incarnation) {
            return Ok(());
        }
        if chunk.sequence == 0 {
            self.incoming = None;
            self.incoming = Some(IncomingCopy::start(cx, chunk.transfer)?);
        }
        let Some(incoming) = self.incoming.as_mut().filter(|incoming| incoming.expects(&chunk)) else { return Ok(()) };
        incoming.write(cx, &chunk)?;
        self.readiness.on_progress(cx.now);
        if let Some(position) = chunk.position {
            if self.replica().is_some_and(|replica| replica.contains(&position)) {
                self.abandon_copy(cx);
            } else if let Some(incoming) = self.incoming.take() {
                let own = self.replica().map(|replica| replica.term_and_vote());
                let (term, vote) = own.filter(|(term, _)| *term >= position.term).unwrap_or((position.term, None));
                let (node, incarnation, log) = (cx.view.node, chunk.incarnation, LogState::Pending { term, vote });
                self.state = State::Opening;
                if self.files_group != Some(founding) {
                    aside::move_files(cx)?;
                }
                incoming.into_store().install(&Checkpoint { founding, node, incarnation, position, log })?;
                cx.inform("received a copy of the leader's store".to_owned());
            }
        }
        cx.send(session, &PeerMessage::ChunkWritten { transfer: chunk.transfer, sequence: chunk.sequence });
        Ok(())
    }

    fn abandon_copy(&mut self, cx: &Context<'_>) {
        self.incoming = None;
        self.has_stray_copy = store::remove_incoming(cx.directory).is_err();
    }

    /// Whether [`Lifecycle::open`] is due.
    pub(super) fn should_open(&mut self, cx: &Context<'_>) -> bool {
        match &mut self.state {
            State::Opening => true,
            State::Suspended { until, .. } if cx.now >= *until => {
                *until = cx.now + REOPEN_DELAY_MIN_MS;
                cx.directory.free_bytes().is_none_or(|free| free >= cx.sizes.reopen)
            }
            _ => false,
        }
    }

    /// Opens the files, if they belong to the group that the control log names.
    pub(super) fn open(&mut self, cx: &mut Context<'_>) -> Result<(), StoreError> {
        self.abandon_copy(cx);
        self.files_group = None;
        let Some((mut store, mut checkpoint)) = files::open_store(cx, Check::InBackground)? else {
            self.vacate(cx, Files::None);
            return Self::check_missing_files(cx);
        };

        let own = checkpoint.founding;
        let node = cx.view.node;
        self.files_group = Some(own);
        match cx.view.founding {
            Some(founding) if founding == own && checkpoint.node == node => {}
            Some(founding)
                if (founding.node, founding.incarnation) == (node, checkpoint.incarnation)
                    && founding.generation > own.generation =>
            {
                checkpoint = files::recover(cx, &mut store, &checkpoint, founding)?;
                self.files_group = Some(founding);
                cx.warn(format!("recovered from this node's files, up to log entry {}", checkpoint.position.index));
            }
            Some(founding) if checkpoint.is_unused() && founding.generation >= own.generation => {
                drop(store);
                self.vacate(cx, Files::None);
                return files::remove(cx.directory);
            }
            // The founding was not recorded before a restart, or the control log is from an older backup.
            None if checkpoint.node == node => {
                (cx.output)(Output::Founded(own));
                self.vacate(cx, Files::Proposed);
                return Ok(());
            }
            _ => {
                cx.warn("the files in partition-0 are not part of this cluster's storage, and are not used".to_owned());
                self.vacate(cx, Files::Foreign);
                return Ok(());
            }
        }
        self.state = State::Open(Box::new(Replica::open(cx, store, checkpoint)?));
        Ok(())
    }

    /// Fails if this node is the founder and the only member. It must not create its files again, because an empty store would hide the loss of the data.
    fn check_missing_files(cx: &Context<'_>) -> Result<(), StoreError> {
        let is_founder = cx.view.founding.is_some_and(|founding| founding.node == cx.view.node);
        if is_founder && cx.view.members.len() == 1 {
            // Nobody else can have the data, so this will not repair itself.
            return Err(StoreError::Damaged("the files are missing".to_owned()));
        }
        Ok(())
    }

    /// Does what is due apart from the replica's own work.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Result<(), StoreError> {
        if self.incoming.as_ref().map_or(self.has_stray_copy, |incoming| incoming.has_stalled(cx.now)) {
            self.abandon_copy(cx);
        }
        self.poll_recovery(cx);
        let can_found = match self.state {
            State::Vacant { files: Files::None | Files::Foreign, .. } => true,
            // The damaged files may be from an earlier cluster, and must not keep this cluster from storing anything.
            State::Vacant { files: Files::Damaged, .. } => cx.view.members.len() > 1,
            _ => false,
        };
        if can_found && cx.view.founding.is_none() && cx.peers().all(|(node, _)| node > cx.view.node) {
            let founding = self.found(cx, 1)?;
            (cx.output)(Output::Founded(founding));
        }
        Ok(())
    }

    fn found(&mut self, cx: &mut Context<'_>, generation: u64) -> Result<Founding, StoreError> {
        let founding =
            Founding { generation, group: cx.random.draw(), node: cx.view.node, incarnation: cx.random.draw() };
        self.abandon_copy(cx);
        self.state = State::Opening;
        aside::move_files(cx)?;
        files::create(cx, founding)?;
        self.files_group = Some(founding);
        self.vacate(cx, Files::Proposed);
        Ok(founding)
    }

    pub(super) fn poll_readiness(&mut self, cx: &mut Context<'_>) {
        match &self.state {
            State::Opening => {}
            State::Open(replica) => self.readiness.poll(cx, Some(replica)),
            State::Suspended { .. } | State::Vacant { .. } => self.readiness.poll(cx, None),
        }
    }

    fn poll_recovery(&mut self, cx: &mut Context<'_>) {
        if matches!(self.state, State::Opening) {
            return;
        }
        let Some(mut recovery) = self.recovery.take() else { return };
        let result = match (recovery.proposed(), cx.view.founding) {
            (Some(own), Some(recorded)) if recorded.generation >= own.generation => match self.state {
                _ if recorded != own => {
                    Some(Err(format!("node {:016x} has recovered at the same time", recorded.node)))
                }
                State::Open(_) => Some(Ok(())),
                _ => Some(Err("the files cannot be opened; see the node's log".to_owned())),
            },
            (None, _) if recovery.deadline().is_some_and(|at| at <= cx.now) => {
                let proposed = self.prepare_recovery(cx, &recovery).map(|founding| {
                    recovery.on_proposed(founding);
                    (cx.output)(Output::Founded(founding));
                });
                proposed.err().map(Err)
            }
            _ => None,
        };
        match result {
            Some(result) => (cx.output)(Output::Recovered { ticket: recovery.ticket(), result }),
            None => self.recovery = Some(recovery),
        }
    }

    /// Decides whether this node may recover, and returns the group that would result.
    fn prepare_recovery(&mut self, cx: &mut Context<'_>, recovery: &Recovery) -> Result<Founding, String> {
        let inventory = self.inventory(cx);
        if let Some(refusal) = recovery.refusal(cx, inventory, self.open_replica()) {
            return Err(refusal);
        }
        let stored = match &self.state {
            State::Open(replica) => Ok(Some(replica.last_checkpoint().clone())),
            _ => files::open_store(cx, Check::First).map(|store| store.map(|(_, checkpoint)| checkpoint)),
        };
        let checkpoint = match stored {
            Ok(checkpoint) => checkpoint,
            Err(StoreError::Damaged(_)) if recovery.discards_data() => None,
            Err(error @ StoreError::Newer(_)) => return Err(error.to_string()),
            Err(error) => {
                return Err(format!("this node's store is unreadable ({error}); restore a backup, or {DISCARD_HINT}"));
            }
        };
        let recorded = cx.view.founding.map_or(0, |founding| founding.generation);
        let Some(own) = checkpoint.filter(|checkpoint| !checkpoint.is_unused()) else {
            return self.found(cx, recorded + 1).map_err(|error| error.to_string());
        };
        let generation = recorded.max(own.founding.generation) + 1;
        Ok(Founding { generation, group: cx.random.draw(), node: cx.view.node, incarnation: own.incarnation })
    }

    /// Closes the files after an error.
    pub(super) fn fail(&mut self, cx: &mut Context<'_>, error: &StoreError) {
        self.abandon_copy(cx);
        if let StoreError::Damaged(reason) = error {
            self.vacate(cx, Files::Damaged);
            return cx.warn(format!("this node's replica is damaged, and no longer votes or serves: {reason}"));
        }
        let is_repeated = self.suspended_at.replace(cx.now).is_some_and(|at| cx.now < at + 2 * REOPEN_DELAY_MAX_MS);
        self.reopen_delay =
            if is_repeated { (2 * self.reopen_delay).min(REOPEN_DELAY_MAX_MS) } else { REOPEN_DELAY_MIN_MS };
        let health = if matches!(error, StoreError::OutOfSpace) { Health::OutOfSpace } else { Health::Inaccessible };
        self.state = State::Suspended { until: cx.now + self.reopen_delay, health };
        let until = if matches!(error, StoreError::Newer(_)) { "" } else { " until its files can be written" };
        cx.warn(format!("this node's replica is closed{until}: {error}"));
        if health == Health::OutOfSpace {
            // If this fails too, the replica waits for somebody else to free space.
            let _ = files::free_space(cx.directory);
        }
    }
}
