//! The permanent facts of a run, which are each term's leader and the committed entries, and the invariants on them.

use bytes::Bytes;
use wrs_raft::Role;

use super::NODES;
use super::node::{BOOTSTRAP_INDEX, NodeState};

/// The leader of a term.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Leader {
    pub(super) term: u64,
    pub(super) node: usize,
    pub(super) boot: u8,
    /// The terms of the entries in its log when it was elected, starting with the bootstrap entry.
    pub(super) log: Vec<u64>,
}

/// A committed entry.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct CommittedEntry {
    pub(super) term: u64,
    pub(super) payload: Bytes,
    /// The term of the first node that considered the entry committed.
    pub(super) since: u64,
}

/// The leaders and committed entries of a run so far.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Facts {
    /// Sorted by term.
    pub(super) leaders: Vec<Leader>,
    /// In log order, starting with the bootstrap entry.
    pub(super) committed: Vec<CommittedEntry>,
}

impl Facts {
    /// The facts of a newly bootstrapped cluster.
    pub(super) fn bootstrapped() -> Facts {
        let committed = vec![CommittedEntry { term: 1, payload: Bytes::new(), since: 1 }];
        Facts { leaders: Vec::new(), committed }
    }

    /// Checks Leader Completeness: each leader had all entries that were committed in earlier terms.
    fn check(&self) -> Result<(), String> {
        for Leader { term, node, log, .. } in &self.leaders {
            let known = self
                .committed
                .iter()
                .enumerate()
                .find(|(at, entry)| entry.since < *term && log.get(*at) != Some(&entry.term));
            if let Some((at, _)) = known {
                return Err(format!(
                    "node {} leads term {term} without entry {}, which is committed",
                    node + 1,
                    at + 1
                ));
            }
        }
        Ok(())
    }

    /// Returns the facts extended by the state of `node`, which is one of `nodes`, and whether it has committed a new
    /// entry.
    ///
    /// Checks State Machine Safety, Election Safety and Leader Completeness, and that a new commit is durable on a
    /// quorum.
    pub(super) fn extended_by(&self, node: &NodeState, nodes: [&NodeState; NODES]) -> Result<(Facts, bool), String> {
        let (machine, mut facts, node_id) = (&node.machine, self.clone(), node.id + 1);
        let mut commits = false;
        for index in BOOTSTRAP_INDEX..=machine.log().committed() {
            let Some((term, payload)) = node.entry(index) else {
                return Err(format!("node {node_id} commits {index} without having that entry"));
            };
            match facts.committed.get(index as usize - 1) {
                Some(known) if known.term != term || known.payload != payload => {
                    return Err(format!("node {node_id} commits a different entry at {index}"));
                }
                Some(_) => {}
                None => {
                    let has = |other: &&NodeState| {
                        let mut entries = other.durable.iter();
                        entries.any(|entry| entry.index == index && entry.term == term)
                    };
                    if nodes.into_iter().filter(has).count() * 2 <= NODES {
                        return Err(format!("node {node_id} commits {index} without a quorum"));
                    }
                    facts.committed.push(CommittedEntry { term, payload, since: machine.term() });
                    commits = true;
                }
            }
        }
        if machine.role() == Role::Leader {
            match facts.leaders.iter().find(|known| known.term == machine.term()) {
                Some(known) if (known.node, known.boot) != (node.id, node.boot) => {
                    return Err(format!("two leaders in term {}", machine.term()));
                }
                Some(_) => {}
                None => {
                    let log = (BOOTSTRAP_INDEX..=machine.log().last_index())
                        .filter_map(|at| machine.log().term(at))
                        .collect();
                    facts.leaders.push(Leader { term: machine.term(), node: node.id, boot: node.boot, log });
                    facts.leaders.sort_unstable();
                }
            }
        }
        facts.check()?;
        Ok((facts, commits))
    }
}
