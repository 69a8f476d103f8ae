//! The state of one simulated node: its state machine, disk, clock and application, and what the checks track for it.

use std::collections::VecDeque;
use std::rc::Rc;

use wrs_raft::{Config, Entries, HardState, Index, Raft, Record, Role, SnapshotMeta};

use super::app::App;
use super::history::{EntrySummary, ShadowLog};
use super::transfer::Transfers;
use super::wal::Wal;
use super::world::Event;
use crate::sim::{Clock, Disk};

/// The lifecycle state of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    /// The node has never run.
    NeverStarted,
    /// The node is running.
    Up,
    /// The process is suspended, and its events are queued.
    Paused,
    /// The node has crashed or was stopped, and still has its disk.
    Down,
    /// The node has lost its disk. It must be removed from the group and added again before it counts as a member.
    Lost {
        /// Whether the group has removed it since the loss.
        removed: bool,
    },
}

/// A durable snapshot of the application.
#[derive(Clone, Debug)]
pub(crate) struct SavedSnapshot {
    /// The index, term and configuration of the snapshot.
    pub meta: SnapshotMeta,
    /// The application's state.
    pub app: App,
    /// Whether this node took the snapshot. If so, recovery may use it even if no record refers to it.
    pub is_local: bool,
}

/// The state that the checks observed after a node's last flush.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct View {
    pub term: u64,
    pub vote: Option<u64>,
    pub is_leader: bool,
    pub commit: Index,
    pub applied: Index,
    pub first: Index,
    pub conf_index: Index,
}

/// A simulated node.
pub(crate) struct Node {
    pub id: u64,
    pub state: State,
    pub machine: Option<Raft>,
    pub config: Config,
    /// The incarnation that the node will have with its next empty disk.
    pub next_incarnation: u64,
    /// Identifies the current boot. It increases with each crash, which invalidates the node's scheduled events.
    pub boot: u32,
    pub clock: Clock,
    pub disk: Disk,
    pub wal: Wal,
    pub snapshots: Vec<Rc<SavedSnapshot>>,
    /// Outgoing and incoming chunked snapshot transfers.
    pub transfers: Transfers,
    pub app: App,
    pub applying: VecDeque<Entries>,
    pub apply_due: bool,
    /// Records that have been written but are not known to be durable.
    pub unsynced: VecDeque<Record>,
    pub syncing: bool,
    pub sync_wanted: bool,
    pub saving: bool,
    /// Whether the state machine has requested a snapshot that could not be taken yet.
    pub snapshot_wanted: bool,
    /// The time of the next timer event.
    pub timer_at: u64,
    /// Events that arrived while the node was paused.
    pub inbox: Vec<Event>,
    /// If set, the node crashes after this many more actions.
    pub crash_in: Option<u32>,
    /// Whether the state machine has received inputs that have not been flushed yet.
    pub dirty: bool,
    /// The token and index of each read that waits for the application to catch up.
    pub reads: Vec<(u64, Index)>,
    /// Whether a write has failed, which permits the state machine to stop with a fatal error.
    pub write_failed: bool,
    /// Whether durable bytes were corrupted, which permits recovery to fail.
    pub is_corrupted: bool,
    /// Whether the node runs on an empty disk while the group still lists its previous incarnation. The votes and
    /// acknowledgements of such a *stranger* must not count.
    pub stranger: bool,
    /// Whether this in-memory node has rejoined with empty state and is not yet a voter again.
    pub is_rejoining: bool,
    /// The durable log of the disk that was lost. Acknowledgements from before the loss still count towards a commit.
    pub lost_log: ShadowLog,
    /// The highest index in the group when this node lost its disk. A leader's progress from before then is obsolete.
    pub lost_at: Index,

    pub written: ShadowLog,
    pub durable: ShadowLog,
    pub durable_hard: HardState,
    pub view: View,
}

impl Node {
    /// Creates a node that has never run.
    pub(crate) fn new(id: u64, config: Config, clock: Clock, disk: Disk, store: Disk) -> Node {
        Node {
            id,
            state: State::NeverStarted,
            machine: None,
            config,
            next_incarnation: 0,
            boot: 0,
            clock,
            disk,
            wal: Wal::default(),
            snapshots: Vec::new(),
            transfers: Transfers::new(store),
            app: App::default(),
            applying: VecDeque::new(),
            apply_due: false,
            unsynced: VecDeque::new(),
            syncing: false,
            sync_wanted: false,
            saving: false,
            snapshot_wanted: false,
            timer_at: u64::MAX,
            inbox: Vec::new(),
            crash_in: None,
            dirty: false,
            reads: Vec::new(),
            write_failed: false,
            is_corrupted: false,
            stranger: false,
            is_rejoining: false,
            lost_log: ShadowLog::default(),
            lost_at: 0,
            written: ShadowLog::default(),
            durable: ShadowLog::default(),
            durable_hard: HardState::default(),
            view: View::default(),
        }
    }

    /// Whether the node is running or paused.
    pub(crate) fn is_alive(&self) -> bool {
        self.machine.is_some()
    }

    /// Whether the node is a leader that has not stopped with a fatal error.
    pub(crate) fn is_leader(&self) -> bool {
        self.machine.as_ref().is_some_and(|machine| machine.role() == Role::Leader && machine.fatal().is_none())
    }

    /// Whether the node has an uncorrupted disk and is not a stranger.
    pub(crate) fn is_intact(&self) -> bool {
        matches!(self.state, State::Up | State::Paused | State::Down) && !self.is_corrupted && !self.stranger
    }

    /// Whether the node can grant votes. It cannot if it became a voter again before it caught up, or if it is down and
    /// its durable log is empty.
    pub(crate) fn can_vote(&self) -> bool {
        let has_durable_log = !self.config.in_memory && self.durable.last() > 0;
        self.is_intact() && self.machine.as_ref().map_or(has_durable_log, Raft::grants_votes)
    }

    /// Returns the entry at `index` if the node may acknowledge it, which normally means that it is durable.
    ///
    /// An in-memory node may also acknowledge committed entries while the application is still installing a snapshot
    /// that has arrived in full.
    pub(crate) fn acknowledgeable_entry(&self, index: Index) -> Option<EntrySummary> {
        let arrived = self.config.in_memory && index <= self.durable_hard.commit;
        if arrived { self.written.at(index) } else { self.durable.at(index) }
    }

    /// Returns the saved snapshot at `index`, or else the newest one after it.
    pub(crate) fn snapshot_at(&self, index: Index) -> Option<Rc<SavedSnapshot>> {
        let exact = self.snapshots.iter().find(|saved| saved.meta.index == index);
        let newest =
            || self.snapshots.iter().filter(|saved| saved.meta.index > index).max_by_key(|saved| saved.meta.index);
        exact.or_else(newest).cloned()
    }

    /// Discards the volatile state, as a crash does.
    pub(crate) fn clear_volatile_state(&mut self) {
        self.machine = None;
        self.applying.clear();
        self.apply_due = false;
        self.syncing = false;
        self.sync_wanted = false;
        self.saving = false;
        self.snapshot_wanted = false;
        self.timer_at = u64::MAX;
        self.inbox.clear();
        self.crash_in = None;
        self.dirty = false;
        self.reads.clear();
        self.write_failed = false;
        self.boot += 1;
    }
}
