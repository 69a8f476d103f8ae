//! Tracks which node sessions have ended, so that the storage leader ignores late reads from their shards. A *node session* is one period
//! in which a node is a live member of the cluster.

use std::collections::VecDeque;

/// How many ended sessions are remembered. Their last requests arrive within seconds.
const ENDED_MAX: usize = 256;

/// A session that was never listed counts as live, because its requests may arrive before the membership update that lists it.
#[derive(Default)]
pub(super) struct Sessions {
    live: Vec<u64>,
    /// Oldest first.
    ended: VecDeque<u64>,
}

impl Sessions {
    /// Sets the live sessions, and returns those that have ended.
    pub(super) fn replace(&mut self, live: &[u64]) -> Vec<u64> {
        let mut ended = std::mem::replace(&mut self.live, live.to_vec());
        ended.retain(|session| !live.contains(session));
        self.ended.retain(|session| !live.contains(session));
        self.ended.extend(&ended);
        self.ended.drain(..self.ended.len().saturating_sub(ENDED_MAX));
        ended
    }

    pub(super) fn has_ended(&self, session: u64) -> bool {
        self.ended.contains(&session)
    }
}
