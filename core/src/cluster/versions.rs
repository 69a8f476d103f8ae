//! What the log may hold while nodes of two versions are in the cluster.
//!
//! A node stops when its log holds a change that it cannot read. So a rolling upgrade needs two rules, which the leader
//! follows when it appends. A change enters the log only if every node that gets the log can read it. A node is let in
//! only if it can read everything that the log has held. Both rules look at what is applied and at what this leader has
//! appended since. For example, a node of version 1 wants to join while a channel that needs version 2 is being
//! created: the leader appends one of the two first, and refuses the other.
//!
//! An earlier leader's entries need no extra care, as a leader applies all of them before it decides anything here.

use std::collections::VecDeque;

use super::Cluster;
use super::codec::VERSION_MIN;
use super::names::raft_id;
use super::wire::Refusal;
use crate::base::id::NodeId;
use crate::model::members::NodeChange;

/// What a leader has appended and not applied yet, as far as versions matter.
#[derive(Debug)]
pub(super) struct Appended {
    /// The version that a node must speak to read all of it.
    needs: u8,
    /// Nodes that are being let in: the entry's index, and the newest version that the node speaks.
    joins: VecDeque<(u64, u8)>,
}

impl Default for Appended {
    fn default() -> Self {
        Appended { needs: VERSION_MIN, joins: VecDeque::new() }
    }
}

impl Cluster {
    /// The newest version that every member speaks. The log is written in it.
    pub fn version(&self) -> u8 {
        let own = self.config.protocol;
        self.members.iter().map(|(_, member)| member.version).min().unwrap_or(own).min(own)
    }

    /// Notes the version that the log needs. Returns false if this node does not speak it; the node then stops.
    pub(super) fn reads_log(&mut self, needs: u8) -> bool {
        self.log_needs = self.log_needs.max(needs);
        let reads = needs <= self.config.protocol;
        if !reads {
            self.fail("the log contains a change that this version does not support".to_owned());
        }
        reads
    }

    // As leader: changes.

    /// Returns up to which version changes may be appended now, and how later ones are refused. `wanted` is the version
    /// that the newest of the changes needs.
    pub(super) fn newest_to_append(&mut self, wanted: u8) -> (u8, Refusal) {
        if wanted <= VERSION_MIN || mutant!(AppendsUnreadable) {
            return (wanted, Refusal::TooNew);
        }
        if !self.leads_fully() {
            // An earlier leader may have let an older node in.
            return (VERSION_MIN, Refusal::NotLeader);
        }
        (self.read_by_all(), Refusal::TooNew)
    }

    /// The newest version that every node speaks which gets the log from this leader.
    fn read_by_all(&mut self) -> u8 {
        let members = self.version();
        let (Some(group), Some(leading)) = (&self.group, &mut self.leading) else { return VERSION_MIN };
        let applied = group.raft.log().applied();
        let joins = &mut leading.comings.appended.joins;
        while joins.pop_front_if(|(index, _)| *index <= applied).is_some() {}
        let joining = joins.iter().map(|(_, version)| *version);
        // A node that is no longer a member gets the log until it has left Raft's configuration too.
        let configured = group.raft.conf().members();
        let speaks = |node: &wrs_raft::NodeId| {
            let node = NodeId(node.0);
            let member = self.members.get(node).map(|member| member.version);
            member.or_else(|| self.departed.get(&node).copied()).unwrap_or(VERSION_MIN)
        };
        configured.iter().map(speaks).chain(joining).fold(members, u8::min)
    }

    /// Notes that changes which need this version are in the log.
    pub(super) fn note_appended(&mut self, since: u8) {
        if let Some(leading) = &mut self.leading {
            let needs = &mut leading.comings.appended.needs;
            *needs = since.max(*needs);
        }
    }

    // Members.

    /// Whether a node that speaks versions up to this one can read everything that the log has held, and what this node
    /// has appended if it leads.
    pub(super) fn is_log_readable_in(&self, version: u8) -> bool {
        let appended = self.leading.as_ref().map_or(VERSION_MIN, |leading| leading.comings.appended.needs);
        version >= self.log_needs.max(appended)
    }

    /// As leader: whether a change of the members is safe. It is not if it lets a node in that cannot read the log.
    pub(super) fn may_let_in(&self, change: &NodeChange) -> bool {
        match change {
            NodeChange::Join { member, .. } => self.is_log_readable_in(member.version),
            NodeChange::Leave(_) | NodeChange::Live { .. } | NodeChange::Gone { .. } | NodeChange::Closed(_) => true,
        }
    }

    /// As leader: notes a change of the members that has just been appended.
    pub(super) fn note_members_appended(&mut self, change: &NodeChange) {
        if let (NodeChange::Join { member, .. }, Some(leading), Some(group)) = (change, &mut self.leading, &self.group)
        {
            leading.comings.appended.joins.push_back((group.raft.log().last_index(), member.version));
        }
    }

    /// Remembers the version of a node that is about to leave, as long as the node is in Raft's configuration.
    pub(super) fn note_departure(&mut self, change: &NodeChange) {
        let NodeChange::Leave(node) = change else { return };
        let Some(version) = self.members.get(*node).map(|member| member.version) else { return };
        let configured = self.group.as_ref().map(|group| group.raft.conf().members()).unwrap_or_default();
        self.departed.retain(|node, _| configured.contains(&raft_id(*node)));
        self.departed.insert(*node, version);
    }
}
