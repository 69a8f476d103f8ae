//! Quorum calculations for commit indexes and elections, as pure functions.
//!
//! Each exists for a single majority and for a joint configuration (dissertation, section 4.3). The semantics and test
//! vectors are those of etcd's `quorum/`. The commit index is recomputed from all voters on each call, so that stale
//! cached state cannot commit an entry without a quorum.

use crate::{Index, NodeId};

/// The state of an election.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VoteResult {
    /// The outcome depends on votes that are still missing.
    Pending,
    /// A majority can no longer be reached.
    Lost,
    /// A majority has granted its vote.
    Won,
}

/// The indexes of up to this many voters are sorted on the stack. More need a heap allocation.
const STACK_VOTERS: usize = 9;

/// Returns the highest index that a majority of `voters` has acknowledged. `acked` returns a voter's match index, or
/// `None` if it has none.
///
/// An empty set commits everything ([`Index::MAX`]), so that half of a joint configuration may be empty.
pub fn committed(voters: &[NodeId], acked: impl Fn(NodeId) -> Option<Index>) -> Index {
    let count = voters.len();
    if count == 0 {
        return Index::MAX;
    }

    // Fast path for the common group size: the median of three.
    if let [a, b, c] = voters {
        let index = |node: &NodeId| acked(*node).unwrap_or(0);
        let (a, b, c) = (index(a), index(b), index(c));
        return a.max(b).min(a.min(b).max(c));
    }

    let mut stack = [0; STACK_VOTERS];
    let mut heap = Vec::new();
    let indexes = match stack.get_mut(..count) {
        Some(slots) => slots,
        None => {
            heap.resize(count, 0);
            heap.as_mut_slice()
        }
    };
    for (slot, voter) in indexes.iter_mut().zip(voters) {
        *slot = acked(*voter).unwrap_or(0);
    }
    indexes.sort_unstable();

    // In ascending order, pick the highest element that a majority has reached.
    let quorum = count / 2 + 1;
    indexes.get(count - quorum).copied().unwrap_or(0)
}

/// Tallies the votes of one majority. `vote` returns a voter's response, or `None` if it has not responded.
///
/// An empty set of voters wins.
pub fn vote(voters: &[NodeId], vote: impl Fn(NodeId) -> Option<bool>) -> VoteResult {
    let mut yes = 0;
    let mut missing = 0;
    for voter in voters {
        match vote(*voter) {
            Some(true) => yes += 1,
            Some(false) => {}
            None => missing += 1,
        }
    }

    let quorum = voters.len() / 2 + 1;
    if voters.is_empty() || yes >= quorum {
        VoteResult::Won
    } else if yes + missing >= quorum {
        VoteResult::Pending
    } else {
        VoteResult::Lost
    }
}

/// [`committed`] under both majorities of a joint configuration.
#[inline]
pub fn joint_committed(incoming: &[NodeId], outgoing: &[NodeId], acked: impl Fn(NodeId) -> Option<Index>) -> Index {
    let index = committed(incoming, &acked);
    if outgoing.is_empty() { index } else { index.min(committed(outgoing, &acked)) }
}

/// [`vote`] under both majorities of a joint configuration: lost if either is lost, won if both are won.
pub fn joint_vote(incoming: &[NodeId], outgoing: &[NodeId], response: impl Fn(NodeId) -> Option<bool>) -> VoteResult {
    match (vote(incoming, &response), vote(outgoing, &response)) {
        (VoteResult::Won, VoteResult::Won) => VoteResult::Won,
        (VoteResult::Lost, _) | (_, VoteResult::Lost) => VoteResult::Lost,
        (VoteResult::Pending, _) | (_, VoteResult::Pending) => VoteResult::Pending,
    }
}
