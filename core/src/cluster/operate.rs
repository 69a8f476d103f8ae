//! What an operator sees of the control plane, over the API and in the log.

use std::time::Duration;

use super::membership::VOTERS_MAX;
use super::{Cluster, Deed, NotReady, Part};
use crate::base::id::NodeId;
use crate::base::time::Time;
use crate::telemetry::event::Event;

/// How long a node waits for its cluster before the log says what it waits for. Longer than a start or an election takes.
const SILENT_FOR: Duration = Duration::from_secs(5);
/// The pause between two such lines.
const SAID_EVERY: Duration = Duration::from_secs(60);

/// What the log was told of a node that waits for its cluster.
#[derive(Debug)]
pub(super) struct Waiting {
    next_word: Time,
    told: bool,
}

impl Cluster {
    /// A member's role in the cluster, as far as this node knows.
    pub fn role_of(&self, node: NodeId) -> Part {
        let raft = |node: NodeId| wrs_raft::NodeId(node.0);
        if node == self.me.node {
            return self.part();
        }
        match &self.group {
            _ if self.leader == Some(node) => Part::Leader,
            Some(group) if group.raft.conf().is_voter(raft(node)) => Part::Follower,
            _ => Part::Learner,
        }
    }

    /// Up to which change a member has applied the log. A node knows this of itself, and the leader also of all live nodes.
    pub fn applied_of(&self, node: NodeId) -> Option<u64> {
        if node == self.me.node {
            return Some(self.applied_here());
        }
        let life = self.members.get(node)?.life?;
        self.leading.as_ref()?.applied(life)
    }

    /// Returns why the node takes no traffic, or `None` if it takes some.
    pub fn not_ready(&self) -> Option<NotReady> {
        let why = self.not_serving()?;
        let trouble = self.disk_trouble().map(|(trouble, _)| NotReady::Disk(trouble));
        // A disk that does not work is the cause of whatever else is missing.
        Some(trouble.filter(|_| !matches!(why, NotReady::Failed | NotReady::Leaving)).unwrap_or(why))
    }

    fn not_serving(&self) -> Option<NotReady> {
        let own = wrs_raft::NodeId(self.me.node.0);
        let learns =
            |group: &super::Group| !group.raft.conf().is_voter(own) && group.raft.conf().voters.len() < VOTERS_MAX;
        match &self.group {
            _ if self.failed.is_some() => Some(NotReady::Failed),
            _ if self.leaving.is_some() => Some(NotReady::Leaving),
            None => Some(NotReady::Forming),
            Some(_) if !self.is_led() => Some(NotReady::NoLeader),
            Some(_) if !self.is_live() => Some(NotReady::CatchingUp),
            Some(_) if !self.lease.holds(self.now) => Some(NotReady::NoLeader),
            Some(group) if learns(group) => Some(NotReady::NotVoting),
            Some(_) => None,
        }
    }

    /// Explains to an operator what is missing and what helps.
    pub fn explain(&self, why: NotReady) -> String {
        match why {
            NotReady::Forming => format!("{why}: {}", self.what_seeds_lack()),
            NotReady::NoLeader => match self.lost_majority() {
                Some((here, voters)) => format!(
                    "{why}: it reaches {here} of {voters} voters; if the others never come back, \"wrs cluster recover\" \
                     (POST /cluster/recover) continues without them and loses the changes that only they stored"
                ),
                None => why.to_string(),
            },
            why => why.to_string(),
        }
    }

    /// Whether this node hears a leader, so that what it says about the others is up to date. A learner never stops
    /// believing in the leader that it heard last, so its link or lease counts too.
    pub fn is_led(&self) -> bool {
        self.leader.is_some() && (self.can_send() || self.lease.holds(self.now))
    }

    /// Tells the log what this node waits for: soon after the wait has begun, now and then while it lasts, and when it is over.
    pub(super) fn tell_what_it_waits_for(&mut self) {
        let waits = self.not_ready().filter(|why| !matches!(why, NotReady::Leaving | NotReady::Failed));
        let Some(why) = waits else {
            if self.waiting.take().is_some_and(|waiting| waiting.told) && self.leaving.is_none() {
                self.deeds.push_back(Deed::Report(Event::Ready));
            }
            return;
        };
        let now = self.now;
        let waiting = self.waiting.get_or_insert(Waiting { next_word: now + SILENT_FOR, told: false });
        if now >= waiting.next_word {
            *waiting = Waiting { next_word: now + SAID_EVERY, told: true };
            let why = self.explain(why);
            self.deeds.push_back(Deed::Report(Event::NotReady { why }));
        }
    }

    /// The address of a node of another cluster that stays apart because both clusters have channels.
    pub fn apart(&self) -> Option<String> {
        self.forming.apart.as_ref().map(|(_, address, _)| address.to_string())
    }
}
