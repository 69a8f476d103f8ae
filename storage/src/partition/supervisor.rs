//! How the storage leader manages the other replicas. It *probes* each node periodically for a report of its state, adds and removes
//! replicas, runs *catch-ups* for those that are too far behind for Raft, and hands the leadership over to a node that is in a better
//! state.

use std::collections::BTreeMap;

use wrs_raft::{ConfChange, Input, NodeId, ProgressState, Raft, Ticket};

use super::catchup::{Catchup, Log};
use super::checkpoint::Position;
use super::context::Context;
use super::membership::Membership;
use super::peer::{Holding, PeerMessage, Report};
use super::space::Room;
use super::store::Store;
use super::throttle::Throttle;
use crate::machine::StoreError;

const PROBE_INTERVAL_MS: u64 = 1_000;
/// The interval while a replica is missing or behind.
const FAST_PROBE_INTERVAL_MS: u64 = 100;
/// Writes wait during a handover, so one that has failed is not repeated at once.
const HANDOVER_INTERVAL_MS: u64 = 10_000;

/// A supervisor lives for one term.
#[derive(Default)]
pub(super) struct Supervisor {
    membership: Membership,
    catchups: BTreeMap<u64, Catchup>,
    probe_at: u64,
    handover_at: u64,
    throttle: Throttle,
}

impl Supervisor {
    pub(super) fn deadline(&self) -> u64 {
        self.probe_at
    }

    pub(super) fn probe_now(&mut self) {
        self.probe_at = 0;
    }

    /// The checkpoint with this index is the first with the current members.
    pub(super) fn on_members_changed(&mut self, index: u64) {
        self.membership.on_changed(index);
        self.probe_now();
    }

    pub(super) fn membership(&self) -> &Membership {
        &self.membership
    }

    pub(super) fn on_room(&mut self, session: u64, node: u64, room: Room) {
        self.membership.on_room(session, node, room);
    }

    /// Starts a catch-up if the node needs one.
    pub(super) fn on_report(
        &mut self,
        cx: &mut Context<'_>,
        log: &Log<'_>,
        store: &Store,
        session: u64,
        report: Report,
    ) -> Result<(), StoreError> {
        self.membership.on_report(cx.now, session, report);
        let (node, peer) = (NodeId(report.node), (report.node, session));
        let (Some(stay), Some(progress)) = (log.raft.conf().stay(node), log.raft.progress().get(node)) else {
            return Ok(());
        };
        let is_member = report.holding.incarnation() == Some(stay.incarnation.0);
        let is_served = self.catchups.get(&report.node).is_some_and(Catchup::is_sending);
        // A new replica must start from a checkpoint that lists it.
        if !is_member || is_served || !store.is_checked() || log.checkpoint.position.index < stay.since {
            return Ok(());
        }
        let from_log = match report.holding {
            Holding::Nothing { .. } => None,
            Holding::Replica { committed, .. } if progress.state == ProgressState::Snapshot => {
                // A replica whose log reaches a copy's position discards the copy, and may not know that those entries are committed.
                let copied = self.catchups.get(&report.node).and_then(Catchup::copied_index).unwrap_or(0);
                Catchup::from_log(cx, peer, log, committed.max(progress.matched).max(copied))
            }
            Holding::Replica { .. } | Holding::Unknown => return Ok(()),
        };
        let catchup = match from_log {
            Some(catchup) => catchup,
            None if report.is_disk_low => return Ok(()),
            None => {
                cx.inform(format!("copying the store to node {:016x}", node.0));
                Catchup::from_store(cx, peer, stay.incarnation.0, store.snapshot(), log.checkpoint.position.clone())
            }
        };
        self.catchups.insert(report.node, catchup);
        Ok(())
    }

    pub(super) fn on_chunk_written(&mut self, now: u64, transfer: u64, sequence: u64) {
        for catchup in self.catchups.values_mut() {
            catchup.on_chunk_written(now, transfer, sequence);
        }
    }

    pub(super) fn advance_catchups(&mut self, cx: &mut Context<'_>, log: &Log<'_>) -> Result<(), StoreError> {
        for (node, mut catchup) in std::mem::take(&mut self.catchups) {
            if !self.membership.is_caught_up(log.raft, node) && catchup.advance(cx, log)? {
                self.throttle.on_acknowledged(catchup.take_acknowledged_bytes(), catchup.progressed_at());
                self.catchups.insert(node, catchup);
            }
        }
        if self.catchups.is_empty() {
            self.throttle = Throttle::default();
        } else if log.wal.retained_bytes() > cx.sizes.retained_log / 2 {
            self.throttle.engage();
        }
        Ok(())
    }

    pub(super) fn throttle(&mut self) -> &mut Throttle {
        &mut self.throttle
    }

    /// Probes the other nodes, and acts on their reports.
    pub(super) fn manage(&mut self, cx: &mut Context<'_>, raft: &mut Raft, checkpoint: &Position) {
        if cx.now >= self.probe_at {
            self.probe(cx, raft, checkpoint);
        }
        if cx.now >= self.handover_at
            && let Some(to) = self.membership.successor(cx, raft)
        {
            self.handover_at = cx.now + HANDOVER_INTERVAL_MS;
            cx.inform(format!("handing the leadership over to node {:016x}", to.0));
            let _ = raft.step(cx.raft_time(), Input::TransferLeader { to });
        } else if raft.conf_settled()
            && raft.conf() == &raft.snapshot().conf
            && let Some((change, description)) = self.membership.next_change(cx, raft)
        {
            let change = ConfChange::of(change);
            let is_safe = raft.keeps_quorum(&change);
            if is_safe && raft.step(cx.raft_time(), Input::ProposeConf { ticket: Ticket(0), change }).is_ok() {
                cx.inform(description);
            }
        }
    }

    fn probe(&mut self, cx: &mut Context<'_>, raft: &Raft, checkpoint: &Position) {
        self.membership.on_probe(cx, raft);
        let mut checkpoint = checkpoint.clone();
        let mut is_unsettled = self.membership.lacks_voters(cx, raft);
        // Starting nodes become ready by this index and these voters. The checkpoint itself may be a minute old.
        if raft.conf() == &raft.snapshot().conf {
            checkpoint.index = checkpoint.index.max(self.membership.recent_index());
        }
        for member in checkpoint.members.iter_mut().filter(|member| self.membership.has_old_members(cx, member.node)) {
            member.is_voter = false;
            is_unsettled = true;
        }

        let probe = PeerMessage::Probe { term: raft.term(), checkpoint: Some(checkpoint) };
        for (node, session) in cx.peers() {
            cx.send(session, &probe);
            let progress = raft.progress().get(NodeId(node));
            is_unsettled |=
                progress.is_some_and(|progress| progress.learner || progress.state != ProgressState::Replicate);
        }
        self.probe_at = cx.now + if is_unsettled { FAST_PROBE_INTERVAL_MS } else { PROBE_INTERVAL_MS };
    }

    pub(super) fn is_catching_up(&self) -> bool {
        !self.catchups.is_empty()
    }

    /// No replica needs the entries up to this index.
    pub(super) fn replicated_index(&self, raft: &Raft) -> u64 {
        let indexes = raft
            .progress()
            .iter()
            .map(|(node, progress)| self.catchups.get(&node.0).map_or(progress.matched, Catchup::index));
        indexes.min().unwrap_or(0)
    }
}
