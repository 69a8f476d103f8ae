//! A model checker that explores every run of a three-node cluster, through the same API that drivers use.
//!
//! Each step delivers a message, completes a write, starts an election, proposes an entry, or crashes and restarts a
//! node. Any prefix of the pending records may survive a crash. A sent message stays in the network forever, so it may
//! be delivered in any order, repeatedly or never. Time stands still and no timer fires, so the search starts elections
//! explicitly.
//!
//! Each node is a real state machine, which is cloned for every event that can happen to it. Results are cached, so an
//! event is applied only once to equal state machines. A cluster state consists of the three nodes with their disks,
//! the messages in the network, the numbers of crashes and entries so far, and the *facts*: each term's leader with its
//! log, and the committed entries. Facts are permanent and are compared in every state, so the order of two independent
//! steps does not matter.
//!
//! A state machine is identified by a 64-bit hash. Among 10^5 of them, the probability of any collision is about 1 in 4
//! billion. Everything else is compared in full.
//!
//! # Reductions, and why they are sound
//!
//! [`LeftOut`] selects which of the following the search omits. For small bounds, [`Explored::outlines`] shows that the
//! reduced search reaches the same states as the full one.
//!
//! - **States with a subset of a visited state's messages.** The visited state can do everything that they can, because
//!   its extra messages need never arrive. The same applies to a state in which a node has not yet sent a response that
//!   would leave the node unchanged ([`LeftOut::FewerMessages`]).
//! - **Symmetric states.** Nodes are interchangeable, so each state is replaced by the smallest of its six
//!   permutations. A state machine cannot be renamed directly, so its events are replayed under the other id. When
//!   outlines are kept, the search verifies that each event has the same result under every permutation.
//! - **Messages and fields that can no longer have an effect** (`normalize`). The search drops responses that their
//!   receiver no longer waits for, acknowledgements and rejections below the known match index, and stale requests that
//!   could only cause such a response. It normalizes the contents of other stale requests, a commit index that the
//!   receiver already has, an append that is answered with the commit index, the log position in a vote request once
//!   the vote is taken, and a rejection's hint at or below the match index. While a node can still crash, only its
//!   durable state justifies these reductions.
//! - **Leader state that has no effect here** (`node`). The number of appends in flight stays below every limit.
//!   Without check-quorum, a peer's recent activity only decides whether it is sent a snapshot. The index from which
//!   membership changes are allowed is irrelevant, because there are none.
//! - **The delay of a write on a node that is not the leader.** Only two things wait for such a write: outgoing
//!   messages, which the network can delay just as long, and the node's own vote, which elects nobody before others
//!   respond. So the write either completes immediately, or the node crashes before it does. A leader sends before its
//!   write completes, so for a leader these remain separate steps.
//! - **The completion of a record that holds only a commit index.** Nothing waits for it, and a crash may lose it.
//! - **Disk state after the last permitted crash.** The stored commit index is never read again, and no write can be
//!   lost.
//!
//! Two reductions apply to every search. A message that already waits for a write is not queued a second time, because
//! the network duplicates messages anyway. A node in its initial state does not crash, because it would restart
//! unchanged.

mod facts;
mod frontier;
mod node;
mod normalize;
mod search;
mod symmetry;

use std::collections::BTreeSet;

use frontier::{Frontier, State};
use search::Search;

const NODES: usize = 3;
/// The number of states between progress reports.
const REPORT_EVERY: u64 = 500_000;

/// The limits of a search.
#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    /// The number of terms after the bootstrap term. Every node may campaign in each of them.
    pub terms: u64,
    /// The total number of entries after the bootstrap entry, including the empty entry of each new leader. The search
    /// skips elections that would exceed it.
    pub entries: u8,
    /// The number of crashes, each of which is followed by a restart.
    pub crashes: u8,
    /// Stop after this many states.
    pub states_max: u64,
    /// The reductions to apply.
    pub left_out: LeftOut,
    /// Whether to keep the outlines of visited states for comparison, and to verify that the nodes are symmetric.
    pub outlined: bool,
}

/// The states that a search omits. The module documentation explains the reductions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LeftOut {
    /// No states are omitted.
    Nothing,
    /// States that have a subset of a visited state's messages are omitted.
    FewerMessages,
    /// All reductions apply.
    All,
}

impl Bounds {
    /// Creates bounds with all reductions and no limit on the number of states.
    #[must_use]
    pub fn new(terms: u64, entries: u8, crashes: u8) -> Bounds {
        Bounds { terms, entries, crashes, states_max: u64::MAX, left_out: LeftOut::All, outlined: false }
    }

    fn reduced(&self) -> bool {
        self.left_out == LeftOut::All
    }
}

/// The result or the progress of a search.
#[derive(Clone, Debug, Default)]
pub struct Explored {
    /// The number of cluster states that were expanded.
    pub states: u64,
    /// The number of distinct cluster states, ignoring the messages in the network.
    pub distinct: u64,
    /// The number of transitions.
    pub steps: u64,
    /// The number of distinct node states, including those created by renaming.
    pub machines: usize,
    /// The number of distinct messages.
    pub messages: usize,
    /// The length of the longest path.
    pub depth: u32,
    /// The rank of the states that are being expanded, which estimates the number of events that led to them.
    pub rank: usize,
    /// The number of states that wait to be expanded.
    pub waiting: usize,
    /// Whether every state within the bounds was visited.
    pub complete: bool,
    /// A violated invariant, with the step that violated it.
    pub violation: Option<String>,
    /// Summaries of the visited nodes that have no pending write: role, term, the terms in the log, and the commit
    /// index. Also summaries of the facts: `u8::MAX`, a bit set of the terms with a leader, the terms of the committed
    /// entries, and 0.
    pub seen: BTreeSet<(u8, u64, Vec<u64>, u64)>,
    /// With [`Bounds::outlined`], a hash of each state in which no node has a pending write. It covers the nodes, the
    /// facts and the numbers of crashes and entries, and ignores node ids, disks and messages.
    pub outlines: BTreeSet<u64>,
}

/// Explores every state within `bounds`, and periodically reports its progress to `report`.
pub fn explore(bounds: &Bounds, report: &mut dyn FnMut(&Explored)) -> Explored {
    let mut explorer = Explorer {
        bounds,
        search: Search::new(*bounds),
        frontier: Frontier::new(bounds.left_out >= LeftOut::FewerMessages),
        explored: Explored::default(),
    };
    let first = explorer.search.initial();
    explorer.discover(first);
    while let Some(state) = explorer.frontier.next() {
        if explorer.explored.states >= bounds.states_max {
            return explorer.end(false);
        }
        if let Err((rule, step)) = explorer.expand(state) {
            let steps = state.depth + 1;
            explorer.explored.violation = Some(format!("{rule}; {steps} steps, the last: {step}"));
            return explorer.end(false);
        }
        if explorer.explored.states.is_multiple_of(REPORT_EVERY) {
            explorer.count();
            report(&explorer.explored);
        }
    }
    explorer.end(true)
}

/// A search in progress.
struct Explorer<'a> {
    bounds: &'a Bounds,
    search: Search,
    frontier: Frontier,
    explored: Explored,
}

impl Explorer<'_> {
    fn discover(&mut self, state: State) {
        if self.frontier.visit(&state, &self.search.sets) {
            self.frontier.queue(state, self.search.rank(&state));
        }
    }

    /// Expands a state by every possible event. On a violation, returns the invariant and the step that violated it.
    fn expand(&mut self, mut state: State) -> Result<(), (String, String)> {
        if self.bounds.left_out >= LeftOut::FewerMessages {
            let with_responses = self.search.with_responses(&state)?;
            if with_responses != state && !self.frontier.visit(&with_responses, &self.search.sets) {
                return Ok(());
            }
            state = with_responses;
        }
        self.explored.states += 1;
        self.explored.depth = self.explored.depth.max(u32::from(state.depth));
        let (mut events, mut next) = (Vec::new(), Vec::new());
        self.search.events(&state, &mut events);
        for (id, event) in events {
            let after = self.search.successors(&state, id, event, &mut next);
            after.map_err(|rule| (rule, self.search.describe(id, event)))?;
            for state in next.drain(..) {
                self.explored.steps += 1;
                self.discover(state);
            }
        }
        Ok(())
    }

    fn count(&mut self) {
        self.explored.distinct = self.frontier.distinct();
        let (machines, messages) = self.search.counts();
        self.explored.machines = machines;
        self.explored.messages = messages;
        let (rank, waiting) = self.frontier.progress();
        self.explored.rank = rank;
        self.explored.waiting = waiting;
    }

    fn end(mut self, complete: bool) -> Explored {
        self.count();
        self.explored.seen = self.search.seen();
        if self.bounds.outlined {
            let symmetry = self.search.check_symmetry();
            self.explored.violation = self.explored.violation.or(symmetry.err());
            self.explored.outlines = self.frontier.keys().filter_map(|key| self.search.outline(key)).collect();
        }
        self.explored.complete = complete;
        self.explored
    }
}
