//! Permutes node ids for the symmetry reduction. The outcome of a run does not depend on which node has which id.
//!
//! Messages and facts are renamed field by field. A state machine is opaque, so [`super::search`] replays its renamed
//! events on the node with the other id.

use bytes::Bytes;
use wrs_raft::{Body, Entries, Entry, Message, NodeId};

use super::NODES;
use super::facts::Facts;
use super::place::place_of;

/// A permutation: the new index of each node.
pub(super) type Names = [usize; NODES];

/// All permutations. The first is the identity.
pub(super) const NAMES: [Names; 6] = [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]];

fn renamed_node(node: NodeId, names: Names) -> NodeId {
    NodeId(names[place_of(node)] as u64 + 1)
}

/// Renames the leader whose id is the first byte of a payload (see [`super::place::proposal`]).
fn renamed_payload(payload: &Bytes, names: Names) -> Bytes {
    match payload.split_first() {
        Some((leader, rest)) => {
            let mut named = vec![names[usize::from(*leader) - 1] as u8 + 1];
            named.extend_from_slice(rest);
            Bytes::from(named)
        }
        None => Bytes::new(),
    }
}

pub(super) fn renamed_message(message: &Message, names: Names) -> Message {
    let mut message = message.clone();
    message.from = renamed_node(message.from, names);
    message.to = renamed_node(message.to, names);
    if let Body::Append { entries, .. } = &mut message.body {
        let named: Entries = entries
            .iter()
            .map(|entry| Entry { payload: renamed_payload(&entry.payload, names), ..entry.clone() })
            .collect();
        *entries = named;
    }
    message
}

pub(super) fn renamed_facts(facts: &Facts, names: Names) -> Facts {
    let mut facts = facts.clone();
    for leader in &mut facts.leaders {
        leader.node = names[leader.node];
    }
    for entry in &mut facts.committed {
        entry.payload = renamed_payload(&entry.payload, names);
    }
    facts
}
