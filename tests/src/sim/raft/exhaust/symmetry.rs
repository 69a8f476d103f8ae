//! Permutes node ids for the symmetry reduction. The outcome of a run does not depend on which node has which id.
//!
//! Messages and facts are renamed field by field. A state machine is opaque, so [`super::search`] replays its renamed
//! events on the node with the other id.

use bytes::Bytes;
use wrs_raft::{Body, Entries, Entry, Message, NodeId};

use super::NODES;
use super::facts::Facts;
use super::node::index_of;

/// A permutation: the new index of each node.
pub(super) type Permutation = [usize; NODES];

/// All permutations. The first is the identity.
pub(super) const PERMUTATIONS: [Permutation; 6] = [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]];

fn renamed_node(node: NodeId, new_ids: Permutation) -> NodeId {
    NodeId(new_ids[index_of(node)] as u64 + 1)
}

/// Renames the leader whose id is the first byte of a payload (see [`super::node::proposal`]).
fn renamed_payload(payload: &Bytes, new_ids: Permutation) -> Bytes {
    match payload.split_first() {
        Some((leader, rest)) => {
            let mut renamed = vec![new_ids[usize::from(*leader) - 1] as u8 + 1];
            renamed.extend_from_slice(rest);
            Bytes::from(renamed)
        }
        None => Bytes::new(),
    }
}

pub(super) fn renamed_message(message: &Message, new_ids: Permutation) -> Message {
    let mut message = message.clone();
    message.from = renamed_node(message.from, new_ids);
    message.to = renamed_node(message.to, new_ids);
    if let Body::Append { entries, .. } = &mut message.body {
        let renamed: Entries = entries
            .iter()
            .map(|entry| Entry { payload: renamed_payload(&entry.payload, new_ids), ..entry.clone() })
            .collect();
        *entries = renamed;
    }
    message
}

pub(super) fn renamed_facts(facts: &Facts, new_ids: Permutation) -> Facts {
    let mut facts = facts.clone();
    for leader in &mut facts.leaders {
        leader.node = new_ids[leader.node];
    }
    for entry in &mut facts.committed {
        entry.payload = renamed_payload(&entry.payload, new_ids);
    }
    facts
}
