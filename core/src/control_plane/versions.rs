//! Keeps the log readable for all nodes while the cluster runs mixed versions.
//!
//! A node stops if its log contains a change that it cannot read. So the leader enforces two rules during a rolling
//! upgrade:
//!
//! - A change is appended only if every node that receives the log can read it.
//! - A node is admitted only if it can read every entry that the log has ever contained.
//!
//! Both rules consider the applied state and the entries that this leader has appended since. For example, if a node of
//! version 14 joins while a change that needs version 15 is being proposed, the leader appends whichever comes first and
//! rejects the other.
//!
//! A node that was rolled back becomes live only after its older version is in the member table (`leader`).
//!
//! Entries from earlier leaders need no special handling, because a leader applies all of them before it makes these
//! decisions.

use std::collections::VecDeque;

use super::Cluster;
use super::codec::VERSION_MIN;
use super::convert::raft_id;
use super::wire::Refusal;
use crate::base::id::NodeId;
use crate::model::members::NodeChange;

/// The version requirements of the entries that a leader has appended but not yet applied.
#[derive(Debug)]
pub(super) struct Appended {
    /// The protocol version required to read all of them.
    needs: u8,
    /// Pending joins: the log index of each, and the newest version that the joining node supports.
    joins: VecDeque<(u64, u8)>,
}

impl Default for Appended {
    fn default() -> Self {
        Appended { needs: VERSION_MIN, joins: VecDeque::new() }
    }
}

impl Cluster {
    /// Returns the newest protocol version that every member supports. Log entries may use up to this version.
    ///
    /// A member's stored version stays old until that node announces itself, and forever if it is dead. It counts as at least
    /// `VERSION_MIN`, because no older node can link to this one.
    pub(crate) fn version(&self) -> u8 {
        let own = self.config.protocol;
        self.members.iter().map(|(_, member)| member.version).min().unwrap_or(own).min(own).max(VERSION_MIN)
    }

    /// Records that the log requires version `needs`. If this node does not support it, stops the node and returns
    /// false.
    pub(super) fn require_version(&mut self, needs: u8) -> bool {
        self.log_version = self.log_version.max(needs);
        let reads = needs <= self.config.protocol;
        if !reads {
            self.fail("the log contains a change that needs a newer version of wrs".to_owned());
        }
        reads
    }

    // As leader: changes.

    /// Returns the newest version that appended changes may require, and the refusal for changes above it. `wanted` is
    /// the highest version that the proposed changes require.
    pub(super) fn newest_to_append(&mut self, wanted: u8) -> (u8, Refusal) {
        if wanted <= VERSION_MIN {
            return (wanted, Refusal::TooNew);
        }
        if !self.has_applied_earlier_terms() {
            // An earlier leader may have admitted an older node.
            return (VERSION_MIN, Refusal::NotLeader);
        }
        (self.common_version(), Refusal::TooNew)
    }

    /// Returns the newest version supported by every node that receives the log from this leader.
    fn common_version(&mut self) -> u8 {
        let members = self.version();
        let (Some(group), Some(leadership)) = (&self.group, &mut self.leadership) else { return VERSION_MIN };
        let applied = group.raft.log().applied();
        let joins = &mut leadership.membership.appended.joins;
        while joins.pop_front_if(|(index, _)| *index <= applied).is_some() {}
        let joining = joins.iter().map(|(_, version)| *version);
        // A node that is no longer a member gets the log until it has left Raft's configuration too.
        let configured = group.raft.conf().members();
        let speaks = |node: &wrs_raft::NodeId| {
            let node = NodeId(node.0);
            let member = self.members.get(node).map(|member| member.version);
            member.or_else(|| self.departed.get(&node).copied()).unwrap_or(VERSION_MIN)
        };
        configured.iter().map(speaks).chain(joining).fold(members, u8::min).max(VERSION_MIN)
    }

    /// Records that changes which require version `since` have been appended.
    pub(super) fn note_appended(&mut self, since: u8) {
        if let Some(leadership) = &mut self.leadership {
            let needs = &mut leadership.membership.appended.needs;
            *needs = since.max(*needs);
        }
    }

    // Members.

    /// Whether a node that supports up to `version` can read every entry that the log has ever contained, including
    /// those that this node has appended as leader.
    pub(super) fn is_log_readable_in(&self, version: u8) -> bool {
        let appended = self.leadership.as_ref().map_or(VERSION_MIN, |leadership| leadership.membership.appended.needs);
        version >= self.log_version.max(appended)
    }

    /// As leader: whether a membership change is safe. It is unsafe if it admits a node that cannot read the log.
    pub(super) fn may_admit(&self, change: &NodeChange) -> bool {
        match change {
            NodeChange::Join { member, .. } => self.is_log_readable_in(member.version),
            NodeChange::Leave(_) | NodeChange::Live { .. } | NodeChange::Gone { .. } | NodeChange::Closed(_) => true,
        }
    }

    /// As leader: records a membership change that has just been appended.
    pub(super) fn note_members_appended(&mut self, change: &NodeChange) {
        if let (NodeChange::Join { member, .. }, Some(leadership), Some(group)) =
            (change, &mut self.leadership, &self.group)
        {
            leadership.membership.appended.joins.push_back((group.raft.log().last_index(), member.version));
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
