//! How the storage leader chooses the nodes that hold a replica, and a successor for itself. It decides from the *reports* with which the
//! nodes respond to its periodic *probes*. A new replica joins as a Raft learner, and becomes a voter once it has caught up.
//!
//! A voter that may still have its files is removed only after its replacement votes.

use std::collections::BTreeMap;

use wrs_raft::{Change, ChangeKind, Incarnation, NodeId, ProgressState, Raft};

use super::checkpoint::{GroupMember, members_of};
use super::context::Context;
use super::peer::{Holding, Report};
use super::space::Room;
use crate::protocol::Member;

const VOTERS: usize = 3;
/// After this long without a replica, a voter is replaced if a spare node exists.
const VOTER_ABSENCE_MS: u64 = 600_000;
/// After this long without a replica, a learner is replaced. It has nothing that is worth waiting for.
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
    /// The latest disk capacity that each follower has reported, with the follower's node session.
    rooms: BTreeMap<u64, (u64, Room)>,
    /// When each member of the group was last known to be usable.
    present_at: BTreeMap<u64, u64>,
    /// The index of the first checkpoint with the current members.
    changed_at: u64,
    /// The commit index at the last two rounds of probes, oldest first.
    committed: [u64; 2],
}

fn is_staying(member: &Member) -> bool {
    member.session.is_some() && !member.is_stopping && !member.is_leaving
}

fn is_leaving(cx: &Context<'_>, node: u64) -> bool {
    cx.member(node).is_none_or(|member| member.is_leaving)
}

/// How many voters the group should have.
pub(super) fn wanted_voters(cx: &Context<'_>) -> usize {
    cx.view.members.iter().filter(|member| !member.is_leaving).count().clamp(1, VOTERS)
}

impl Membership {
    pub(super) fn on_room(&mut self, session: u64, node: u64, room: Room) {
        self.rooms.insert(node, (session, room));
    }

    fn room(&self, cx: &Context<'_>, node: u64) -> Option<Room> {
        self.rooms.get(&node).filter(|(session, _)| cx.session_of(node) == Some(*session)).map(|(_, room)| *room)
    }

    /// The most stored bytes for which enough followers have room to form a majority with the leader.
    pub(super) fn majority_capacity(&self, cx: &Context<'_>, raft: &Raft) -> u64 {
        let voters = &raft.conf().voters;
        let Some(last_needed) = (voters.len() / 2).checked_sub(1) else { return u64::MAX };
        // A new leader has no reports yet.
        let is_unheard = |node: u64| cx.session_of(node).is_some() && !self.reports.contains_key(&node);
        let followers = voters.iter().map(|node| node.0).filter(|node| *node != cx.view.node);
        let mut capacities: Vec<u64> = followers
            .filter(|node| is_unheard(*node) || self.has_replica(cx, raft, *node))
            .map(|node| self.room(cx, node).map_or(u64::MAX, |room| room.capacity))
            .collect();
        capacities.sort_unstable_by(|a, b| b.cmp(a));
        capacities.get(last_needed).copied().unwrap_or(u64::MAX)
    }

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
        self.rooms.retain(|node, _| raft.conf().contains(NodeId(*node)));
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

    /// The index that a replica must have to count as current.
    pub(super) fn recent_index(&self) -> u64 {
        self.committed[0]
    }

    pub(super) fn is_caught_up(&self, raft: &Raft, node: u64) -> bool {
        let progress = raft.progress().get(NodeId(node));
        progress
            .is_some_and(|progress| progress.state == ProgressState::Replicate && progress.matched >= self.committed[0])
    }

    fn has_replica(&self, cx: &Context<'_>, raft: &Raft, node: u64) -> bool {
        let listed = raft.conf().stay(NodeId(node)).map(|stay| stay.incarnation.0);
        let holding = self.report(cx, node).map(|report| report.holding);
        matches!(holding, Some(Holding::Replica { incarnation, .. }) if Some(incarnation) == listed)
    }

    pub(super) fn on_changed(&mut self, index: u64) {
        self.changed_at = index;
    }

    /// Whether a replica has yet to learn that the last change is committed. Until then it counts votes by the old members, and may
    /// be unable to elect another leader.
    pub(super) fn has_old_members(&self, cx: &Context<'_>, node: u64) -> bool {
        match self.report(cx, node).map(|report| report.holding) {
            Some(Holding::Replica { committed, .. }) => committed < self.changed_at,
            // The last report of a new replica can be from before its copy.
            Some(Holding::Nothing { .. }) => true,
            Some(Holding::Unknown) | None => false,
        }
    }

    /// Whether a member responds, knows the current members and has all but the newest entries.
    pub(super) fn is_complete(&self, cx: &Context<'_>, raft: &Raft, node: u64) -> bool {
        let is_current = || self.is_caught_up(raft, node) && !self.has_old_members(cx, node);
        node == cx.view.node || self.has_replica(cx, raft, node) && is_current()
    }

    fn is_absent(&self, cx: &Context<'_>, member: &GroupMember) -> bool {
        let limit = if member.is_voter { VOTER_ABSENCE_MS } else { LEARNER_ABSENCE_MS };
        member.node != cx.view.node && self.present_at.get(&member.node).is_some_and(|at| cx.now >= at + limit)
    }

    /// Why a member must be removed at once, if it must.
    fn reason_to_remove(&self, cx: &Context<'_>, member: &GroupMember) -> Option<&'static str> {
        let incarnation = self.report(cx, member.node).and_then(|report| report.holding.incarnation());
        // A voter that is still in the cluster stays until it is replaced, so that the data keeps its redundancy.
        let needs_no_replacement = !member.is_voter || cx.member(member.node).is_none();
        if is_leaving(cx, member.node) && needs_no_replacement {
            Some("it leaves the cluster")
        } else if incarnation.is_some_and(|found| found != member.incarnation) {
            Some("its files are lost or damaged")
        } else {
            (!member.is_voter && self.is_absent(cx, member)).then_some("it does not respond")
        }
    }

    /// Returns a voter that the group no longer needs, and the reason to remove it.
    fn replaced_voter(&self, cx: &Context<'_>, raft: &Raft) -> Option<(u64, &'static str)> {
        let voters = || raft.conf().voters.iter().map(|node| node.0);
        let is_sound = |node: &u64| !is_leaving(cx, *node) && self.is_complete(cx, raft, *node);
        let (others, sound) = (|| voters().filter(|node| *node != cx.view.node), voters().filter(is_sound).count());
        if sound < wanted_voters(cx) {
            None
        } else if let Some(node) = others().find(|node| is_leaving(cx, *node)) {
            Some((node, "it leaves the cluster"))
        } else if let Some(node) = others().find(|node| !is_sound(node)) {
            Some((node, "it is absent, and has been replaced"))
        } else {
            // A removal was given up after the replacement had become a voter.
            others().next_back().filter(|_| sound > VOTERS).map(|node| (node, "it is no longer needed"))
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
        let unusable = others().find_map(|member| Some((member.node, self.reason_to_remove(cx, member)?)));
        if let Some((node, reason)) = unusable.or_else(|| self.replaced_voter(cx, raft)) {
            return remove(node, reason);
        }
        let kept = || members.iter().filter(|member| !is_leaving(cx, member.node) && !self.is_absent(cx, member));
        if let Some(learner) = others().find(|member| !member.is_voter && self.is_caught_up(raft, member.node)) {
            let node = learner.node;
            if kept().filter(|member| member.is_voter).count() >= VOTERS {
                return remove(node, "it is no longer needed");
            }
            let change = Change::new(ChangeKind::AddVoter, NodeId(node));
            return self.report(cx, node).map(|_| (change, format!("the replica on node {node:016x} becomes a voter")));
        }
        if kept().count() >= VOTERS {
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
        let is_serving = cx.view.is_serving && !cx.member(cx.view.node).is_some_and(|member| member.is_leaving);
        let own_fitness = (is_serving, !cx.is_disk_low());
        let candidates = raft.conf().voters.iter().filter_map(|node| {
            let report = self.report(cx, node.0)?;
            let is_serving = report.is_serving && is_staying(cx.member(node.0)?);
            let fitness = (is_serving, !report.is_disk_low);
            let is_better = is_serving && fitness > own_fitness && self.is_complete(cx, raft, node.0);
            is_better.then_some((fitness, raft.progress().get(*node)?.matched, *node))
        });
        candidates.max().map(|(_, _, node)| node)
    }
}
