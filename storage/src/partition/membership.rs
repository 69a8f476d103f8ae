//! The leader's choice of replicas, and of its own successor.

use std::collections::BTreeMap;

use wrs_raft::{Change, ChangeKind, Incarnation, NodeId, ProgressState, Raft};

use super::checkpoint::{GroupMember, members_of};
use super::context::Context;
use super::peer::{Holding, Report};
use crate::protocol::Member;

const VOTERS: usize = 3;
/// After this long without a replica, a voter is replaced if a spare node exists.
const VOTER_ABSENCE_MS: u64 = 600_000;
/// The same for a learner, which has nothing that is worth waiting for.
const LEARNER_ABSENCE_MS: u64 = 60_000;
/// A report is ignored once it is this old.
const REPORT_AGE_MAX_MS: u64 = 5_000;

struct Received {
    report: Report,
    session: u64,
    at: u64,
}

/// What the leader knows about the other nodes.
#[derive(Default)]
pub(super) struct Membership {
    reports: BTreeMap<u64, Received>,
    /// When each member of the group was last known to be usable.
    present_at: BTreeMap<u64, u64>,
    /// The commit index at the last two rounds of probes, oldest first.
    committed: [u64; 2],
}

fn is_staying(member: &Member) -> bool {
    member.session.is_some() && !member.is_stopping && !member.is_leaving
}

impl Membership {
    pub(super) fn on_report(&mut self, now: u64, session: u64, report: Report) {
        self.reports.insert(report.node, Received { report, session, at: now });
        let is_usable = match report.holding {
            Holding::Unknown => false,
            Holding::Nothing { .. } => !report.is_disk_low,
            Holding::Replica { .. } => true,
        };
        if is_usable && let Some(present_at) = self.present_at.get_mut(&report.node) {
            *present_at = now;
        }
    }

    pub(super) fn on_probe(&mut self, cx: &Context<'_>, raft: &Raft) {
        self.committed = [self.committed[1], raft.log().committed()];
        self.reports.retain(|node, _| cx.member(*node).is_some());
        self.present_at.retain(|node, _| raft.conf().contains(NodeId(*node)));
        for node in raft.conf().members() {
            self.present_at.entry(node.0).or_insert(cx.now);
        }
        self.present_at.insert(cx.view.node, cx.now);
    }

    fn report(&self, cx: &Context<'_>, node: u64) -> Option<&Report> {
        let received = self.reports.get(&node)?;
        let is_current = cx.session_of(node) == Some(received.session) && cx.now < received.at + REPORT_AGE_MAX_MS;
        is_current.then_some(&received.report)
    }

    /// Whether fewer nodes vote than could.
    pub(super) fn lacks_voters(&self, cx: &Context<'_>, raft: &Raft) -> bool {
        let is_unfit = |report: &Report| report.is_disk_low || matches!(report.holding, Holding::Unknown);
        let could_vote = |member: &&Member| {
            let can_join = is_staying(member) && !self.report(cx, member.node).is_some_and(is_unfit);
            can_join || raft.conf().is_voter(NodeId(member.node))
        };
        raft.conf().voters.len() < cx.view.members.iter().filter(could_vote).count().min(VOTERS)
    }

    pub(super) fn is_caught_up(&self, raft: &Raft, node: u64) -> bool {
        let progress = raft.progress().get(NodeId(node));
        progress
            .is_some_and(|progress| progress.state == ProgressState::Replicate && progress.matched >= self.committed[0])
    }

    fn is_absent(&self, cx: &Context<'_>, member: &GroupMember) -> bool {
        let limit = if member.is_voter { VOTER_ABSENCE_MS } else { LEARNER_ABSENCE_MS };
        member.node != cx.view.node && self.present_at.get(&member.node).is_some_and(|at| cx.now >= at + limit)
    }

    /// Why a member must be removed at once, if it must.
    fn reason_to_remove(&self, cx: &Context<'_>, member: &GroupMember) -> Option<&'static str> {
        let incarnation = self.report(cx, member.node).and_then(|report| report.holding.incarnation());
        if cx.member(member.node).is_none_or(|member| member.is_leaving) {
            Some("it leaves the cluster")
        } else if incarnation.is_some_and(|found| found != member.incarnation) && !mutant!(KeepsLostReplica) {
            Some("its files are lost or damaged")
        } else {
            (!member.is_voter && self.is_absent(cx, member)).then_some("it does not respond")
        }
    }

    /// The next change to the group, and a description of it. The leader never removes itself, but hands over first.
    pub(super) fn next_change(&self, cx: &Context<'_>, raft: &Raft) -> Option<(Change, String)> {
        let remove = |node: u64, reason: &str| {
            Some((
                Change::new(ChangeKind::Remove, NodeId(node)),
                format!("removing the replica on node {node:016x}: {reason}"),
            ))
        };
        let members = members_of(raft.conf());
        let others = || members.iter().filter(|member| member.node != cx.view.node);
        if let Some((node, reason)) =
            others().find_map(|member| Some((member.node, self.reason_to_remove(cx, member)?)))
        {
            return remove(node, reason);
        }
        let absent: Vec<u64> = others().filter(|member| self.is_absent(cx, member)).map(|member| member.node).collect();
        if let Some(learner) = others().find(|member| !member.is_voter && self.is_caught_up(raft, member.node)) {
            let node = learner.node;
            return match absent.first() {
                _ if raft.conf().voters.len() < VOTERS => {
                    let change = Change::new(ChangeKind::AddVoter, NodeId(node));
                    self.report(cx, node).map(|_| (change, format!("the replica on node {node:016x} becomes a voter")))
                }
                Some(absent) => remove(*absent, "it has been absent for 10 minutes"),
                None => remove(node, "it is no longer needed"),
            };
        }
        if members.len() - absent.len() >= VOTERS {
            return None;
        }
        let spares =
            cx.view.members.iter().filter(|member| is_staying(member) && !raft.conf().contains(NodeId(member.node)));
        spares.filter_map(|member| self.report(cx, member.node)).find_map(|report| match report.holding {
            Holding::Nothing { incarnation } if !report.is_disk_low => {
                let change = Change::new(ChangeKind::AddLearner, NodeId(report.node)).named(Incarnation(incarnation));
                Some((change, format!("adding a replica on node {:016x}", report.node)))
            }
            _ => None,
        })
    }

    /// A voter that is in a better state to lead than this node.
    pub(super) fn successor(&self, cx: &Context<'_>, raft: &Raft) -> Option<NodeId> {
        let is_leaving = cx.member(cx.view.node).is_some_and(|member| member.is_leaving);
        let own_fitness = (cx.view.is_serving && !is_leaving, !cx.is_disk_low);
        let candidates = raft.conf().voters.iter().filter_map(|node| {
            let report = self.report(cx, node.0)?;
            let is_ready = matches!(report.holding, Holding::Replica { .. }) && self.is_caught_up(raft, node.0);
            let fitness = (report.is_serving && is_staying(cx.member(node.0)?), !report.is_disk_low);
            (is_ready && fitness.0 && fitness > own_fitness).then_some((
                fitness,
                raft.progress().get(*node)?.matched,
                *node,
            ))
        });
        candidates.max().map(|(_, _, node)| node).filter(|_| !mutant!(NeverHandsOver))
    }
}
