//! Reports the storage's status to the node's shards, and logs each change of the leader for the operator.

use super::context::Context;
use super::lifecycle::Lifecycle;
use crate::protocol::{Output, Status};

/// How often changes other than those of the health, the leadership, the members and the store's emptiness are reported.
const INTERVAL_MS: u64 = 1_000;

#[derive(Default)]
pub(super) struct Reporter {
    reported: Status,
    next_at: u64,
    /// The last leader that was logged, with its term.
    leader: Option<(u64, u64)>,
}

impl Reporter {
    pub(super) fn report(&mut self, cx: &mut Context<'_>, lifecycle: &Lifecycle) {
        let (health, replica) = (lifecycle.health(), lifecycle.open_replica());
        let leader = replica.and_then(|replica| Some((replica.leader()?, replica.term_and_vote().0)));
        if std::mem::replace(&mut self.leader, leader) != leader {
            cx.inform(match leader {
                Some((node, term)) => format!("node {node:016x} is the leader in term {term}"),
                None => "this node knows no leader".to_owned(),
            });
        }
        let leadership = replica.and_then(|replica| replica.leadership());
        let reported_members = self.reported.replicas.iter().map(|replica| (replica.node, replica.is_voter));
        let is_unchanged = (health, leadership) == (self.reported.health, self.reported.leadership)
            && replica.is_none_or(|replica| replica.members(cx).eq(reported_members))
            // A node decides by this whether it may join another cluster.
            && replica.is_none_or(|replica| replica.emptiness() == (self.reported.bytes == 0, self.reported.channels == 0));
        if is_unchanged && cx.now < self.next_at {
            return;
        }
        let mut status = Status { health, leadership, syncs: cx.directory.sync_count(), ..Status::default() };
        if let Some(replica) = replica {
            replica.describe(cx, &mut status);
        }
        if status != self.reported {
            self.next_at = cx.now + INTERVAL_MS;
            self.reported = status.clone();
            (cx.output)(Output::Status(status));
        }
    }
}
