//! etcd's test vectors for quorums and membership changes, which involve no log and no messages.
#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing, clippy::print_stdout)]

use std::collections::{BTreeMap, BTreeSet};

use wrs_raft::quorum::{VoteResult, committed, joint_committed, joint_vote, vote};
use wrs_raft::{Change, Conf, NodeId};

use crate::common;
use crate::common::datadriven::{Case, scripts};

/// The voters in the order of the command. `zero` is etcd's word for an empty list.
fn listed(case: &Case, key: &str) -> Vec<NodeId> {
    case.values(key).into_iter().filter(|id| *id != "zero").map(|id| NodeId(id.parse().unwrap())).collect()
}

fn ids(case: &Case, key: &str) -> Vec<NodeId> {
    let mut ids = listed(case, key);
    ids.sort();
    ids.dedup();
    ids
}

/// Assigns the values of `key` to the voters of both halves, in the order of their first mention. `_` means no value.
fn by_node<T>(case: &Case, key: &str, read: impl Fn(&str) -> T) -> BTreeMap<NodeId, T> {
    let mut seen = BTreeSet::new();
    let voters = [listed(case, "cfg"), listed(case, "cfgj")].concat().into_iter().filter(|id| seen.insert(*id));
    voters.zip(case.values(key)).filter(|(_, value)| *value != "_").map(|(id, value)| (id, read(value))).collect()
}

#[test]
#[ignore = "needs etcd's test vectors: scripts/test-long"]
fn quorum_127_cases() {
    let cases: Vec<Case> = scripts("quorum/testdata").into_iter().flat_map(|script| script.cases).collect();
    for case in &cases {
        let (voters, outgoing) = (ids(case, "cfg"), ids(case, "cfgj"));
        // The lines before it illustrate the indexes.
        let result = case.expected.last().unwrap();
        match case.verb() {
            "committed" => {
                let acked = by_node(case, "idx", |index| index.parse::<u64>().unwrap());
                let look = |id| acked.get(&id).copied();
                let got = joint_committed(&voters, &outgoing, look);
                let want = if result.ends_with('∞') { u64::MAX } else { result.parse().unwrap() };
                assert_eq!(got, want, "{case}");
                // The extra checks of etcd's harness: symmetry, an empty half, a duplicated half, and an index that
                // does not matter.
                assert_eq!(joint_committed(&outgoing, &voters, look), got, "symmetry: {case}");
                assert_eq!(joint_committed(&voters, &[], look), committed(&voters, look), "empty half: {case}");
                assert_eq!(joint_committed(&voters, &voters, look), committed(&voters, look), "doubled: {case}");
                for (id, index) in &acked {
                    if *index > got {
                        let lowered = |node| if node == *id { Some(index - 1) } else { look(node) };
                        assert_eq!(joint_committed(&voters, &outgoing, lowered), got, "lowered {id}: {case}");
                    }
                }
            }
            "vote" => {
                let votes = by_node(case, "votes", |vote| vote == "y");
                let look = |id| votes.get(&id).copied();
                let got = joint_vote(&voters, &outgoing, look);
                let name = match got {
                    VoteResult::Pending => "VotePending",
                    VoteResult::Lost => "VoteLost",
                    VoteResult::Won => "VoteWon",
                };
                assert_eq!(name, result, "{case}");
                assert_eq!(joint_vote(&outgoing, &voters, look), got, "symmetry: {case}");
                assert_eq!(joint_vote(&voters, &[], look), vote(&voters, look), "empty half: {case}");
            }
            op => panic!("unknown {op}"),
        }
    }
    println!("quorum: {} of 127", cases.len());
    assert_eq!(cases.len(), 127);
}

/// The replication progress that the vectors print. Here only membership changes affect it.
#[derive(Default)]
struct Tracked {
    conf: Conf,
    next: BTreeMap<NodeId, u64>,
}

impl Tracked {
    /// Applies a membership change, and returns what etcd would print.
    fn apply(&mut self, case: &Case, last_index: u64) -> Vec<String> {
        let changes: Vec<Change> = case.input.split_whitespace().map(common::change).collect();
        let result = match case.verb() {
            "simple" => self.conf.simple(&changes, 0),
            "enter-joint" => self.conf.enter_joint(case.values("autoleave") == ["true"], &changes, 0),
            "leave-joint" => self.conf.leave_joint(),
            op => panic!("unknown {op}"),
        };
        let changed = match result {
            Ok(changed) => changed,
            Err(error) => return vec![error.to_string()],
        };
        let next = changed.conf.members().into_iter().map(|id| {
            let kept = if changed.created.contains(&id) { None } else { self.next.get(&id).copied() };
            (id, kept.unwrap_or(last_index.max(1)))
        });
        self.next = next.collect();
        self.conf = changed.conf;
        let progress = self.next.iter().map(|(id, next)| {
            let learner = if self.conf.is_learner(*id) { " learner" } else { "" };
            format!("{id}: StateProbe match=0 next={next}{learner}")
        });
        std::iter::once(self.conf.to_string()).chain(progress).collect()
    }
}

#[test]
#[ignore = "needs etcd's test vectors: scripts/test-long"]
fn confchange_58_steps() {
    let scripts = scripts("confchange/testdata");
    for script in &scripts {
        let mut at = Tracked::default();
        for (case, last_index) in script.cases.iter().zip(0..) {
            assert_eq!(at.apply(case, last_index), case.expected, "{case}");
        }
    }
    let count: usize = scripts.iter().map(|script| script.cases.len()).sum();
    println!("confchange: {count} of 58");
    assert_eq!(count, 58);
}
