//! Shared test helpers.
#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing, dead_code)]

pub(crate) mod datadriven;
pub(crate) mod group;
pub(crate) mod transcript;

/// One change as etcd writes it: `v1` adds a voter, `l1` a learner, `r1` removes, `u1` updates.
pub(crate) fn change(token: &str) -> wrs_raft::Change {
    use wrs_raft::{Change, ChangeKind, NodeId};
    let (kind, node) = token.split_at(1);
    let kind = match kind {
        "v" => ChangeKind::AddVoter,
        "l" => ChangeKind::AddLearner,
        "r" => ChangeKind::Remove,
        "u" => ChangeKind::Update,
        kind => panic!("unknown {kind}"),
    };
    Change::new(kind, NodeId(node.parse().unwrap()))
}
