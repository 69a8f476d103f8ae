//! The status of the control plane as shown to operators, in the API and in the log.

use super::convert::raft_id;
use super::membership::VOTERS_MAX;
use super::{Cluster, Directive, NotReady, Part};
use crate::base::id::NodeId;
use crate::telemetry::event::Event;

impl Cluster {
    /// A member's role in the cluster, as far as this node knows.
    pub(crate) fn role_of(&self, node: NodeId) -> Part {
        if node == self.me.node {
            self.part()
        } else if self.leader == Some(node) {
            Part::Leader
        } else if self.group.as_ref().is_some_and(|group| group.raft.conf().is_voter(raft_id(node))) {
            Part::Follower
        } else {
            Part::Learner
        }
    }

    /// Returns a member's applied index. A node knows only its own, except that the leader knows those of all live
    /// nodes.
    pub(crate) fn applied_of(&self, node: NodeId) -> Option<u64> {
        if node == self.me.node {
            return Some(self.local_applied());
        }
        let session = self.members.get(node)?.session?;
        self.leadership.as_ref()?.applied(session)
    }

    /// Returns why the node is not ready for traffic, or `None` if it is ready.
    pub(crate) fn not_ready(&self) -> Option<NotReady> {
        if self.failed.is_some() {
            return Some(NotReady::Failed);
        }
        if self.departures.is_leaving() {
            return Some(NotReady::Leaving);
        }
        let symptom = self.not_serving()?;
        // Report a failing disk in preference to its symptoms.
        Some(self.disk_health.failure().map_or(symptom, NotReady::Disk))
    }

    /// Returns the first step towards serving that this node has not completed.
    fn not_serving(&self) -> Option<NotReady> {
        let Some(group) = &self.group else { return Some(NotReady::Forming) };
        if !self.is_led() {
            return Some(NotReady::NoLeader);
        }
        if !self.is_live() {
            return Some(NotReady::CatchingUp);
        }
        if !self.lease.holds(self.now) {
            return Some(NotReady::NoLeader);
        }
        // In a cluster that has all its voters, a learner remains one and is ready.
        let conf = group.raft.conf();
        let awaits_promotion = !conf.is_voter(raft_id(self.me.node)) && conf.voters.len() < VOTERS_MAX;
        awaits_promotion.then_some(NotReady::NotVoting)
    }

    /// Explains to an operator why the node is not ready, and how to fix that.
    pub(crate) fn explain(&self, why: NotReady) -> String {
        match why {
            NotReady::Forming => format!("{why}: {}", self.describe_seed_status()),
            NotReady::NoLeader => match self.lost_majority() {
                Some((reachable, voters)) => format!(
                    "{why}: it reaches {reachable} of {voters} voters; if the others never come back, \"wrs cluster recover\" \
                     (POST /cluster/recover) continues without them and loses the changes that only they stored"
                ),
                None => why.to_string(),
            },
            why => why.to_string(),
        }
    }

    /// Whether this node is in contact with a leader, so that its view of the other nodes is current. A learner never
    /// forgets its last leader, so this also requires a link to the leader or a valid lease.
    pub(crate) fn is_led(&self) -> bool {
        self.leader.is_some() && (self.reaches_leader() || self.lease.holds(self.now))
    }

    /// Logs why this node is not ready, after a short delay and then periodically. Also logs when it becomes ready.
    pub(super) fn log_readiness(&mut self) {
        match self.not_ready() {
            None | Some(NotReady::Leaving | NotReady::Failed) => {
                let was_logged = self.readiness_log.end_wait();
                if was_logged && !self.departures.is_leaving() {
                    self.output.push_back(Directive::Log(Event::Ready));
                }
            }
            Some(reason) => {
                if !self.readiness_log.take_check(self.now) {
                    return;
                }
                let why = self.explain(reason);
                if self.readiness_log.take_line(self.now, reason, &why) {
                    self.output.push_back(Directive::Log(Event::NotReady { why }));
                }
            }
        }
    }

    /// Returns the address of a node in another cluster that cannot merge with this one because both have channels.
    pub(crate) fn apart(&self) -> Option<String> {
        self.bootstrap.apart.as_ref().map(|(_, address, _)| address.to_string())
    }
}
