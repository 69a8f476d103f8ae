//! The status of the control plane as shown to operators, in the API and in the log.

use std::time::Duration;

use super::membership::VOTERS_MAX;
use super::{Cluster, Directive, NotReady, Part};
use crate::base::id::NodeId;
use crate::base::time::Time;
use crate::telemetry::event::Event;

/// How long a node may be unready before it logs the reason. This is longer than a start or an election takes.
const LOG_DELAY: Duration = Duration::from_secs(5);
/// The interval at which that log line is repeated.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// The logging state of a node that is not ready.
#[derive(Debug)]
pub(super) struct NotReadyLog {
    /// When the reason is examined next.
    next_check: Time,
    /// The last line, and when it was logged.
    logged: Option<(String, Time)>,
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

    /// Returns a member's applied index. A node knows only its own, except that the leader knows those of all live
    /// nodes.
    pub fn applied_of(&self, node: NodeId) -> Option<u64> {
        if node == self.me.node {
            return Some(self.local_applied());
        }
        let session = self.members.get(node)?.life?;
        self.leadership.as_ref()?.applied(session)
    }

    /// Returns why the node is not ready for traffic, or `None` if it is ready.
    pub fn not_ready(&self) -> Option<NotReady> {
        let why = self.not_serving()?;
        let trouble = self.disk_trouble().map(|(trouble, _)| NotReady::Disk(trouble));
        // Report a failing disk in preference to its symptoms.
        Some(trouble.filter(|_| !matches!(why, NotReady::Failed | NotReady::Leaving)).unwrap_or(why))
    }

    fn not_serving(&self) -> Option<NotReady> {
        let own = wrs_raft::NodeId(self.me.node.0);
        let learns =
            |group: &super::Group| !group.raft.conf().is_voter(own) && group.raft.conf().voters.len() < VOTERS_MAX;
        match &self.group {
            _ if self.failed.is_some() => Some(NotReady::Failed),
            _ if self.departures.is_leaving() => Some(NotReady::Leaving),
            None => Some(NotReady::Forming),
            Some(_) if !self.is_led() => Some(NotReady::NoLeader),
            Some(_) if !self.is_live() => Some(NotReady::CatchingUp),
            Some(_) if !self.lease.holds(self.now) => Some(NotReady::NoLeader),
            Some(group) if learns(group) => Some(NotReady::NotVoting),
            Some(_) => None,
        }
    }

    /// Explains to an operator why the node is not ready, and how to fix that.
    pub fn explain(&self, why: NotReady) -> String {
        match why {
            NotReady::Forming => format!("{why}: {}", self.describe_seed_status()),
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

    /// Whether this node is in contact with a leader, so that its view of the other nodes is current. A learner never
    /// forgets its last leader, so this also requires a link to the leader or a valid lease.
    pub fn is_led(&self) -> bool {
        self.leader.is_some() && (self.can_send() || self.lease.holds(self.now))
    }

    /// Logs why this node is not ready, after a short delay and then periodically. Also logs when it becomes ready.
    pub(super) fn log_readiness(&mut self) {
        let waits = self.not_ready().filter(|why| !matches!(why, NotReady::Leaving | NotReady::Failed));
        let Some(why) = waits else {
            if self.not_ready_log.take().is_some_and(|waiting| waiting.logged.is_some())
                && !self.departures.is_leaving()
            {
                self.output.push_back(Directive::Log(Event::Ready));
            }
            return;
        };
        let now = self.now;
        let waiting = self.not_ready_log.get_or_insert(NotReadyLog { next_check: now + LOG_DELAY, logged: None });
        if now < waiting.next_check {
            return;
        }
        let (mut logged, is_forming, why) = (waiting.logged.take(), why == NotReady::Forming, self.explain(why));
        // The reason for which a node waits for its seeds changes as they start, and the log must not keep an outdated one.
        if logged.as_ref().is_none_or(|(last, at)| now.since(*at) >= LOG_INTERVAL || is_forming && *last != why) {
            logged = Some((why.clone(), now));
            self.output.push_back(Directive::Log(Event::NotReady { why }));
        }
        self.not_ready_log = Some(NotReadyLog { next_check: now + LOG_DELAY, logged });
    }

    /// Returns the address of a node in another cluster that cannot merge with this one because both have channels.
    pub fn apart(&self) -> Option<String> {
        self.bootstrap.apart.as_ref().map(|(_, address, _)| address.to_string())
    }
}
