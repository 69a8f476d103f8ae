//! Who goes when the unsent bytes of the node take more memory than they may (`WRS_MAX_UNSENT`).
//!
//! Those that owe most go first, until they owe together what is too much: clients are closed with 1013, as any that read
//! too slowly; others that owe as much, a reader of answers or a client that was closed before, are cut off. What several
//! clients wait for is free only when the last of them has gone, so each turn that finds too much again takes twice as
//! much. Of the shards of a node only the one that holds most closes anybody: those that owe most are there.

use super::Shard;
use crate::action::Actions;
use crate::base::id::ConnId;
use crate::base::time::Time;
use crate::telemetry::metrics::{Gauge, Limit};

/// The most times that the debts to be called in are doubled.
const DOUBLED_MAX: u32 = 30;

impl Shard {
    /// Unsent bytes hold so much memory on this shard, and on all shards of the node together. `is_most`: no other holds
    /// more than this one.
    pub(super) fn backlog(&mut self, now: Time, here: usize, node: usize, is_most: bool, out: &mut Actions) {
        self.router.metrics.set(Gauge::Unsent, here as u64);
        let excess = node.saturating_sub(self.config.unsent_bytes_max);
        if excess == 0 || !is_most {
            self.crowded_turns = 0;
            return;
        }
        let mut wanted = excess.saturating_mul(1 << self.crowded_turns.min(DOUBLED_MAX));
        self.crowded_turns += 1;
        let mut debts = self.sessions.debts();
        debts.sort_unstable();
        while wanted > 0
            && let Some((bytes, conn)) = debts.pop()
        {
            wanted = wanted.saturating_sub(bytes);
            self.call_in(now, conn, out);
        }
    }

    /// Ends a connection that owes too much.
    fn call_in(&mut self, now: Time, conn: ConnId, out: &mut Actions) {
        let Some(mut session) = self.sessions.take(conn) else { return };
        self.limit_reached(now, Limit::Unsent, out);
        if session.client().is_some() {
            self.too_slow(now, &mut session, out);
            self.put_back(session);
        } else {
            self.drop_session(*session, true, out);
        }
    }
}
