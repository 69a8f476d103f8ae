//! Decides when a starting node reports that it is ready: once its storage replica is a voter, or the Raft group has enough voters without
//! it.
//!
//! An operator who waits for each node in a rolling restart therefore never stops one while another's copy is incomplete. If the storage
//! makes no progress, the node becomes ready anyway, because its channels that are not durable work.

use super::checkpoint::Position;
use super::context::Context;
use super::membership::wanted_voters;
use super::replica::Replica;
use crate::protocol::Output;

/// How long a node waits without any progress. An election takes a few seconds.
const PATIENCE_MS: u64 = 20_000;

#[derive(Default)]
pub(super) struct Readiness {
    is_ready: bool,
    /// The leader's latest checkpoint.
    leader_position: Option<Position>,
    progressed_at: Option<u64>,
    has_failed_copy: bool,
}

impl Readiness {
    /// A leader exists. `is_fit` says whether it can bring this node up to date.
    pub(super) fn on_leader(&mut self, now: u64, position: Position, is_fit: bool) {
        self.leader_position = Some(position);
        if is_fit {
            self.on_progress(now);
        }
    }

    pub(super) fn on_progress(&mut self, now: u64) {
        if !self.has_failed_copy {
            self.progressed_at = Some(now);
        }
    }

    /// The disk has refused a copy, and will probably refuse the next one too.
    pub(super) fn on_failed_copy(&mut self) {
        self.has_failed_copy = true;
    }

    /// The group has changed, so the last leader's checkpoint no longer applies.
    pub(super) fn forget_leader(&mut self) {
        self.leader_position = None;
    }

    pub(super) fn postpone(&mut self, stall_ms: u64) {
        self.progressed_at = self.progressed_at.map(|at| at + stall_ms);
    }

    pub(super) fn poll(&mut self, cx: &mut Context<'_>, replica: Option<&Replica>) {
        if self.is_ready {
            return;
        }

        let is_complete = match (replica, &self.leader_position) {
            (Some(replica), _) if replica.leadership().is_some() => true,
            (Some(replica), Some(position)) => replica.votes_at(position),
            (None, Some(position)) => is_complete_without_this_node(cx, position),
            (_, None) => false,
        };
        // No other node can supply a copy to the only member.
        let has_no_copy_source = replica.is_none() && cx.view.founding.is_some() && cx.view.members.len() == 1;
        if !is_complete {
            if !has_no_copy_source && cx.now < *self.progressed_at.get_or_insert(cx.now) + PATIENCE_MS {
                return;
            }
            cx.warn("this node is ready without a working replica; do not stop another node".to_owned());
        }

        self.is_ready = true;
        (cx.output)(Output::Ready { node: cx.view.node });
    }
}

fn is_complete_without_this_node(cx: &Context<'_>, position: &Position) -> bool {
    let voters = position.members.iter().filter(|member| member.is_voter && member.node != cx.view.node);
    voters.filter(|member| cx.member(member.node).is_some()).count() >= wanted_voters(cx)
}
