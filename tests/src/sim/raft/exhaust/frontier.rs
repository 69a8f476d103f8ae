//! The visited states of a search, and the queue of states to expand.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::hash::BuildHasherDefault;

use super::NODES;
use super::node::{FoldHasher, digest_of};

pub(super) type FastMap<K, V> = HashMap<K, V, BuildHasherDefault<FoldHasher>>;

/// A cluster state. Nodes, facts and the set of messages are interned, and referred to by number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct State {
    pub(super) nodes: [u32; NODES],
    pub(super) facts: u32,
    pub(super) crashes: u8,
    /// The number of entries created after the bootstrap entry.
    pub(super) entries_created: u8,
    /// The number of steps that led to this state.
    pub(super) depth: u16,
    /// The set of messages in the network.
    pub(super) network: u32,
}

/// A state without its messages and its depth.
pub(super) type StateKey = ([u32; NODES], u32, u8, u8);

impl State {
    pub(super) fn key(&self) -> StateKey {
        (self.nodes, self.facts, self.crashes, self.entries_created)
    }
}

/// Interns sorted sets of message numbers.
#[derive(Default)]
pub(super) struct Sets {
    sets: Vec<Box<[u32]>>,
    numbers: FastMap<u64, u32>,
}

impl Sets {
    /// Interns a sorted set, and returns its number.
    pub(super) fn intern(&mut self, set: &[u32]) -> u32 {
        let number = *self.numbers.entry(digest_of(&set)).or_insert(self.sets.len() as u32);
        match self.sets.get(number as usize) {
            Some(known) => assert!(**known == *set, "two sets have the same hash"),
            None => self.sets.push(set.into()),
        }
        number
    }

    pub(super) fn get(&self, number: u32) -> &[u32] {
        &self.sets[number as usize]
    }

    fn is_subset(&self, subset: u32, superset: u32) -> bool {
        if subset == superset {
            return true;
        }
        let (subset, superset) = (self.get(subset), self.get(superset));
        let mut rest = superset.iter();
        subset.len() <= superset.len()
            && subset.iter().all(|one| rest.by_ref().find(|other| *other >= one) == Some(one))
    }
}

/// The message sets with which a `StateKey` has been visited. None covers another, and there is usually only one.
enum VisitedSets {
    One(u32),
    More(Box<[u32]>),
}

impl VisitedSets {
    fn sets(&self) -> &[u32] {
        match self {
            VisitedSets::One(set) => std::slice::from_ref(set),
            VisitedSets::More(sets) => sets,
        }
    }
}

/// The visited states, and those that wait to be expanded.
pub(super) struct Frontier {
    /// Whether a state is covered by an otherwise equal one with a superset of its messages.
    prunes_subsets: bool,
    seen: FastMap<StateKey, VisitedSets>,
    /// The waiting states by rank. Expanding low ranks first finds most paths to a state before it is expanded,
    /// including those with the most messages.
    queue: Vec<Vec<State>>,
    lowest: usize,
    waiting: usize,
}

impl Frontier {
    pub(super) fn new(prunes_subsets: bool) -> Frontier {
        Frontier { prunes_subsets, seen: FastMap::default(), queue: Vec::new(), lowest: 0, waiting: 0 }
    }

    /// The number of distinct visited states, ignoring their messages.
    pub(super) fn distinct(&self) -> u64 {
        self.seen.len() as u64
    }

    /// The visited states, without their messages.
    pub(super) fn keys(&self) -> impl Iterator<Item = &StateKey> {
        self.seen.keys()
    }

    /// The current rank, and the total number of waiting states.
    pub(super) fn progress(&self) -> (usize, usize) {
        (self.lowest, self.waiting)
    }

    /// Marks a state as visited, unless a visited state covers it. Returns whether it is new.
    pub(super) fn visit(&mut self, state: &State, sets: &Sets) -> bool {
        let (prunes_subsets, network) = (self.prunes_subsets, state.network);
        let covers = |superset: u32, subset: u32| {
            if prunes_subsets { sets.is_subset(subset, superset) } else { subset == superset }
        };
        let known = match self.seen.entry(state.key()) {
            Entry::Vacant(vacant) => {
                vacant.insert(VisitedSets::One(network));
                return true;
            }
            Entry::Occupied(known) => known.into_mut(),
        };
        if known.sets().iter().any(|other| covers(*other, network)) {
            return false;
        }
        let mut kept: Vec<u32> = known.sets().iter().copied().filter(|other| !covers(network, *other)).collect();
        kept.push(network);
        *known = if kept.len() == 1 { VisitedSets::One(network) } else { VisitedSets::More(kept.into()) };
        true
    }

    /// Queues a new state for expansion.
    pub(super) fn queue(&mut self, state: State, rank: usize) {
        if self.queue.len() <= rank {
            self.queue.resize(rank + 1, Vec::new());
        }
        self.queue[rank].push(state);
        self.waiting += 1;
        self.lowest = self.lowest.min(rank);
    }

    pub(super) fn next(&mut self) -> Option<State> {
        while let Some(queue) = self.queue.get_mut(self.lowest) {
            let Some(state) = queue.pop() else {
                *queue = Vec::new();
                self.lowest += 1;
                continue;
            };
            self.waiting -= 1;
            // Skip a state that has since been covered by one with more messages.
            if self.seen.get(&state.key()).is_some_and(|known| known.sets().contains(&state.network)) {
                return Some(state);
            }
        }
        None
    }
}
