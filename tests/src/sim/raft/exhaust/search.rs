//! The transitions of the exhaustive search: the possible events, their cached results, and the checks after each step.

use std::collections::BTreeSet;
use std::rc::Rc;

use wrs_raft::{Boot, Input, Message, Role};

use super::facts::Facts;
use super::frontier::{FastMap, Sets, State, StateKey};
use super::node::{BOOTSTRAP_INDEX, NodeState, digest_of, index_of, proposal};
use super::normalize::{View, normalize};
use super::symmetry::{PERMUTATIONS, renamed_facts, renamed_message};
use super::{Bounds, NODES};

/// An event on one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Event {
    Deliver(u32),
    /// The oldest write that requires a sync completes.
    Persist,
    Campaign,
    Propose,
    Crash,
    /// The last permitted crash has happened, so the node can no longer crash.
    DisableCrashes,
}

/// One possible result of an event.
#[derive(Clone)]
struct Branch {
    node: u32,
    sent: Vec<u32>,
    crashed: bool,
}

/// All possible results of an event, or the invariant that it violates.
type Outcome = Result<Rc<[Branch]>, Rc<str>>;

/// How a node state was first reached.
#[derive(Clone, Copy)]
enum Origin {
    Initial,
    /// From this node state, by this event, as the branch with this index.
    From(u32, Event, usize),
}

/// An interned node state, with values derived from it.
struct InternedNode {
    node: NodeState,
    origin: Origin,
    /// The length of the longest known sequence of events that leads to this state.
    rank: usize,
    /// A hash of its log entries.
    log: u64,
    /// A hash that is the same under every permutation of ids.
    shape: u64,
    /// The number of its `View`, which decides which of its messages still matter.
    view: u32,
    /// The equivalent state under each permutation, computed on demand.
    renamed: [Option<u32>; PERMUTATIONS.len()],
}

/// The placeholder for a message that can no longer have an effect.
const DROPPED: u32 = u32::MAX;

/// The nodes whose `View` has changed, so that their messages must be normalized again.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Changed {
    Nothing,
    Node(usize),
    All,
}

/// Interns node states, messages and facts, and caches the result of each event on each node state.
pub(super) struct Search {
    bounds: Bounds,
    interned: Vec<InternedNode>,
    node_numbers: FastMap<u64, u32>,
    initial: [u32; NODES],
    messages: Vec<Message>,
    message_numbers: FastMap<u64, u32>,
    renamed_messages: FastMap<(u32, usize), u32>,
    views: Vec<View>,
    view_numbers: FastMap<View, u32>,
    renamed_sets: FastMap<(u32, usize), u32>,
    normalized: FastMap<(u32, u32, u32), Option<u32>>,
    facts: Vec<Facts>,
    facts_numbers: FastMap<u64, u32>,
    renamed_facts: FastMap<(u32, usize), u32>,
    outcomes: FastMap<(u32, Event), Outcome>,
    /// Caches the result of checking a node state against a set of facts.
    checked: FastMap<(u32, u32), Result<u32, Rc<str>>>,
    pub(super) sets: Sets,
    /// A reusable buffer for building message sets.
    scratch: Vec<u32>,
}

impl Search {
    pub(super) fn new(bounds: Bounds) -> Search {
        Search {
            bounds,
            interned: Vec::new(),
            node_numbers: FastMap::default(),
            initial: [0; NODES],
            messages: Vec::new(),
            message_numbers: FastMap::default(),
            renamed_messages: FastMap::default(),
            views: Vec::new(),
            view_numbers: FastMap::default(),
            renamed_sets: FastMap::default(),
            normalized: FastMap::default(),
            facts: Vec::new(),
            facts_numbers: FastMap::default(),
            renamed_facts: FastMap::default(),
            outcomes: FastMap::default(),
            checked: FastMap::default(),
            sets: Sets::default(),
            scratch: Vec::new(),
        }
    }

    pub(super) fn initial(&mut self) -> State {
        let hard = Boot::found([]).hard;
        let nodes = [0, 1, 2].map(|id| {
            let mut node = NodeState::new(id, hard, Vec::new());
            if self.bounds.reduced() && self.bounds.crashes == 0 {
                node.disable_crashes();
            }
            self.intern_node(node, Origin::Initial)
        });
        self.initial = nodes;
        let facts = self.intern_facts(Facts::bootstrapped());
        State { nodes, network: self.sets.intern(&[]), facts, crashes: 0, entries_created: 0, depth: 0 }
    }

    fn intern_node(&mut self, mut node: NodeState, origin: Origin) -> u32 {
        let digest = node.digest(self.bounds.reduced());
        if let Some(number) = self.node_numbers.get(&digest) {
            return *number;
        }
        let view = View::of(&node);
        let views = &mut self.views;
        let view = *self.view_numbers.entry(view).or_insert_with(|| {
            views.push(view);
            views.len() as u32 - 1
        });
        let log = node.machine.log();
        let entries: Vec<_> = (BOOTSTRAP_INDEX + 1..=log.last_index()).map(|index| log.entry(index)).collect();
        let log = digest_of(&entries);
        let shape = node.shape();
        let number = self.interned.len() as u32;
        self.interned.push(InternedNode {
            node,
            origin,
            rank: 0,
            log,
            shape,
            view,
            renamed: [None; PERMUTATIONS.len()],
        });
        self.node_numbers.insert(digest, number);
        number
    }

    fn intern_message(&mut self, message: Message) -> u32 {
        let number = *self.message_numbers.entry(digest_of(&message)).or_insert(self.messages.len() as u32);
        match self.messages.get(number as usize) {
            Some(known) => assert_eq!(*known, message, "two messages have the same hash"),
            None => self.messages.push(message),
        }
        number
    }

    fn intern_facts(&mut self, facts: Facts) -> u32 {
        let number = *self.facts_numbers.entry(digest_of(&facts)).or_insert(self.facts.len() as u32);
        match self.facts.get(number as usize) {
            Some(known) => assert_eq!(*known, facts, "different facts have the same hash"),
            None => self.facts.push(facts),
        }
        number
    }

    fn node(&self, number: u32) -> &NodeState {
        &self.interned[number as usize].node
    }

    fn is_leader(&self, number: u32) -> bool {
        self.node(number).machine.role() == Role::Leader
    }

    // Possible events.

    pub(super) fn events(&self, state: &State, out: &mut Vec<(usize, Event)>) {
        let Bounds { terms, entries, crashes, .. } = self.bounds;
        for number in self.sets.get(state.network) {
            out.push((index_of(self.messages[*number as usize].to), Event::Deliver(*number)));
        }
        for id in 0..NODES {
            let node = self.node(state.nodes[id]);
            let machine = &node.machine;
            if node.has_write() {
                out.push((id, Event::Persist));
            }
            // A node in its initial state would restart unchanged.
            if state.crashes < crashes && state.nodes[id] != self.initial[id] {
                out.push((id, Event::Crash));
            }
            if machine.role() != Role::Leader && machine.term() <= terms {
                out.push((id, Event::Campaign));
            }
            if machine.role() == Role::Leader && state.entries_created < entries {
                out.push((id, Event::Propose));
            }
        }
    }

    // The effect of an event on its node.

    fn outcome(&mut self, number: u32, event: Event) -> Outcome {
        if let Some(known) = self.outcomes.get(&(number, event)) {
            return known.clone();
        }
        let outcome: Outcome = self.apply_event(number, event).map(Rc::from).map_err(Rc::from);
        let rank = self.interned[number as usize].rank + 1;
        for branch in outcome.iter().flat_map(|branches| branches.iter()).filter(|branch| branch.node != number) {
            let known = &mut self.interned[branch.node as usize].rank;
            *known = rank.max(*known);
        }
        self.outcomes.insert((number, event), outcome.clone());
        outcome
    }

    fn apply_event(&mut self, number: u32, event: Event) -> Result<Vec<Branch>, String> {
        let mut node = self.node(number).clone();
        let input = match event {
            Event::Deliver(message) => Input::Receive(self.messages[message as usize].clone()),
            Event::Persist => {
                let sent = node.persist()?;
                node.check_commit(self.node(number))?;
                return self.branches(node, sent, number, event);
            }
            Event::Campaign => Input::Campaign,
            Event::Propose => Input::Receive(proposal(&node)),
            Event::Crash => {
                let mut branches = Vec::new();
                for restarted in node.after_crash(usize::MAX)? {
                    let node = self.intern_node(restarted, Origin::From(number, event, branches.len()));
                    branches.push(Branch { node, sent: Vec::new(), crashed: true });
                }
                return Ok(branches);
            }
            Event::DisableCrashes => {
                node.disable_crashes();
                let node = self.intern_node(node, Origin::From(number, event, 0));
                return Ok(vec![Branch { node, sent: Vec::new(), crashed: false }]);
            }
        };
        let sent = node.handle_input(input)?;
        node.check_commit(self.node(number))?;
        if sent.is_empty() && node.only_queued_duplicate(self.node(number)) {
            return Ok(Vec::new());
        }
        self.branches(node, sent, number, event)
    }

    /// Returns the branches for a node that has handled an event. In a reduced search, a node that is not the leader
    /// either completes its writes immediately or crashes before one of them.
    fn branches(
        &mut self,
        mut node: NodeState,
        sent: Vec<Message>,
        number: u32,
        event: Event,
    ) -> Result<Vec<Branch>, String> {
        let mut sent: Vec<u32> = sent.into_iter().map(|message| self.intern_message(message)).collect();
        let mut branches = Vec::new();
        while self.bounds.reduced() && node.has_write() && node.machine.role() != Role::Leader {
            if node.can_crash {
                // A crash that keeps all pending records is equivalent to a crash after the writes have completed.
                for restarted in node.after_crash(node.pending.len() - 1)? {
                    let node = self.intern_node(restarted, Origin::From(number, event, branches.len()));
                    branches.push(Branch { node, sent: sent.clone(), crashed: true });
                }
            }
            let more = node.persist()?;
            sent.extend(more.into_iter().map(|message| self.intern_message(message)));
        }
        let node = self.intern_node(node, Origin::From(number, event, branches.len()));
        branches.push(Branch { node, sent, crashed: false });
        Ok(branches)
    }

    // The effect of an event on the cluster.

    pub(super) fn successors(
        &mut self,
        state: &State,
        id: usize,
        event: Event,
        out: &mut Vec<State>,
    ) -> Result<(), String> {
        let outcome = self.outcome(state.nodes[id], event).map_err(|rule| rule.to_string())?;
        for branch in outcome.iter() {
            if branch.crashed && state.crashes >= self.bounds.crashes {
                continue;
            }
            let mut next = State { depth: state.depth + 1, ..*state };
            if branch.node == state.nodes[id] {
                let network = self.sets.get(state.network);
                if branch.sent.iter().all(|message| network.binary_search(message).is_ok()) {
                    continue;
                }
            }
            let elected = self.is_leader(branch.node) && !self.is_leader(state.nodes[id]);
            next.entries_created += u8::from(elected || event == Event::Propose);
            if next.entries_created > self.bounds.entries {
                continue;
            }
            let (before, now) = (&self.interned[state.nodes[id] as usize], &self.interned[branch.node as usize]);
            let (grown, same) = (before.log != now.log, before.view == now.view);
            next.nodes[id] = branch.node;
            next.crashes += u8::from(branch.crashed);
            let is_last_crash = self.bounds.reduced() && branch.crashed && next.crashes == self.bounds.crashes;
            if is_last_crash {
                self.disable_crashes(&mut next)?;
            }
            self.check(&mut next, id)?;
            if grown {
                self.check_logs(&next, id)?;
            }
            let changed = if is_last_crash { Changed::All } else { Changed::Node(id) };
            next.network =
                self.next_network(&next, if same && !is_last_crash { Changed::Nothing } else { changed }, &branch.sent);
            out.push(self.canonicalize(next)?);
        }
        Ok(())
    }

    /// Adds `sent` to the network, normalizes the messages in a reduced search, and returns the number of the resulting
    /// set.
    fn next_network(&mut self, next: &State, changed: Changed, sent: &[u32]) -> u32 {
        let mut network = std::mem::take(&mut self.scratch);
        network.clear();
        network.extend_from_slice(self.sets.get(next.network));
        if self.bounds.reduced() {
            if changed != Changed::Nothing {
                for number in &mut network {
                    let message = &self.messages[*number as usize];
                    let ends = [index_of(message.from), index_of(message.to)];
                    if changed == Changed::All || ends.into_iter().any(|id| changed == Changed::Node(id)) {
                        *number = self.normalized(*number, &next.nodes).unwrap_or(DROPPED);
                    }
                }
            }
            for number in sent {
                let number = self.normalized(*number, &next.nodes);
                network.extend(number);
            }
        } else {
            network.extend_from_slice(sent);
        }
        network.sort_unstable();
        network.dedup();
        if network.last() == Some(&DROPPED) {
            network.pop();
        }
        let set = self.sets.intern(&network);
        self.scratch = network;
        set
    }

    /// Normalizes a message. Returns `None` if it can no longer have an effect.
    fn normalized(&mut self, number: u32, nodes: &[u32; NODES]) -> Option<u32> {
        let message = &self.messages[number as usize];
        let view = |node| self.interned[nodes[index_of(node)] as usize].view;
        let (from, to) = (view(message.from), view(message.to));
        if let Some(known) = self.normalized.get(&(number, from, to)) {
            return *known;
        }
        let (sender, receiver) = (&self.views[from as usize], &self.views[to as usize]);
        let normalized = normalize(message, sender, receiver, self.bounds.terms + 1);
        let normalized = normalized.map(|message| self.intern_message(message));
        self.normalized.insert((number, from, to), normalized);
        normalized
    }

    fn disable_crashes(&mut self, state: &mut State) -> Result<(), String> {
        for node in &mut state.nodes {
            *node = self.outcome(*node, Event::DisableCrashes).map_err(|rule| rule.to_string())?[0].node;
        }
        Ok(())
    }

    /// Adds every response that a node can send without changing its own state, since it could send those at any time.
    pub(super) fn with_responses(&mut self, state: &State) -> Result<State, (String, String)> {
        let mut network = std::mem::take(&mut self.scratch);
        network.clear();
        network.extend_from_slice(self.sets.get(state.network));
        let mut more = false;
        let mut at = 0;
        while let Some(number) = network.get(at).copied() {
            at += 1;
            let id = index_of(self.messages[number as usize].to);
            let outcome = self
                .outcome(state.nodes[id], Event::Deliver(number))
                .map_err(|rule| (rule.to_string(), self.describe(id, Event::Deliver(number))))?;
            let [Branch { node, sent, crashed: false }] = &*outcome else { continue };
            if *node != state.nodes[id] {
                continue;
            }
            for number in sent {
                let number = if self.bounds.reduced() { self.normalized(*number, &state.nodes) } else { Some(*number) };
                if let Some(number) = number.filter(|number| !network.contains(number)) {
                    network.push(number);
                    more = true;
                }
            }
        }
        let mut state = *state;
        if more {
            network.sort_unstable();
            state.network = self.sets.intern(&network);
        }
        self.scratch = network;
        if more { self.canonicalize(state).map_err(|rule| (rule, "a response".into())) } else { Ok(state) }
    }

    // Symmetry reduction.

    /// Returns the smallest permutation of `state` in a reduced search, and otherwise `state` itself.
    fn canonicalize(&mut self, state: State) -> Result<State, String> {
        if !self.bounds.reduced() {
            return Ok(state);
        }
        let shapes = state.nodes.map(|node| self.interned[node as usize].shape);
        let mut least: Option<State> = None;
        for (permutation, new_ids) in PERMUTATIONS.iter().enumerate() {
            let mut permuted = [0; NODES];
            for (new_id, shape) in new_ids.iter().zip(shapes) {
                permuted[*new_id] = shape;
            }
            if !permuted.is_sorted() {
                continue;
            }
            let mut renamed = state;
            for (new_id, node) in new_ids.iter().zip(state.nodes) {
                renamed.nodes[*new_id] = self.rename_node(node, permutation)?;
            }
            renamed.facts = self.rename_facts(state.facts, permutation);
            if least.is_some_and(|least| least.key() < renamed.key()) {
                continue;
            }
            renamed.network = self.rename_set(state.network, permutation);
            if least.is_none_or(|least| (renamed.key(), renamed.network) < (least.key(), least.network)) {
                least = Some(renamed);
            }
        }
        least.ok_or_else(|| "no permutation sorts the nodes".into())
    }

    fn rename_set(&mut self, number: u32, permutation: usize) -> u32 {
        if permutation == 0 {
            return number;
        }
        if let Some(known) = self.renamed_sets.get(&(number, permutation)) {
            return *known;
        }
        let mut set = self.sets.get(number).to_vec();
        for message in &mut set {
            *message = self.rename_message(*message, permutation);
        }
        set.sort_unstable();
        let permuted = self.sets.intern(&set);
        self.renamed_sets.insert((number, permutation), permuted);
        permuted
    }

    /// Returns the node state under `permutation`, by replaying its renamed events. The result must have the same
    /// shape.
    fn rename_node(&mut self, number: u32, permutation: usize) -> Result<u32, String> {
        if permutation == 0 {
            return Ok(number);
        }
        let InternedNode { origin, renamed, .. } = &self.interned[number as usize];
        if let Some(known) = renamed[permutation] {
            return Ok(known);
        }
        let permuted = match *origin {
            Origin::Initial => self.initial[PERMUTATIONS[permutation][self.node(number).id]],
            Origin::From(before, event, branch) => {
                let before = self.rename_node(before, permutation)?;
                let event = self.rename_event(event, permutation);
                let outcome = self.outcome(before, event).map_err(|rule| rule.to_string())?;
                outcome.get(branch).ok_or("nodes are not symmetric")?.node
            }
        };
        if self.interned[permuted as usize].shape != self.interned[number as usize].shape {
            return Err("nodes are not symmetric".into());
        }
        self.interned[number as usize].renamed[permutation] = Some(permuted);
        Ok(permuted)
    }

    /// Checks that each cached event has the same result under every permutation.
    pub(super) fn check_symmetry(&mut self) -> Result<(), String> {
        let known: Vec<(u32, Event)> = self.outcomes.keys().copied().collect();
        for (number, event) in known {
            let here = self.outcome(number, event).map_err(|rule| rule.to_string())?;
            for permutation in 1..PERMUTATIONS.len() {
                let permuted = self.rename_node(number, permutation)?;
                let event = self.rename_event(event, permutation);
                let there = self.outcome(permuted, event).map_err(|rule| rule.to_string())?;
                let mut same = here.len() == there.len();
                for (branch, other) in here.iter().zip(there.iter()) {
                    let mut sent: Vec<u32> =
                        branch.sent.iter().map(|one| self.rename_message(*one, permutation)).collect();
                    let mut others = other.sent.clone();
                    sent.sort_unstable();
                    others.sort_unstable();
                    same &= self.rename_node(branch.node, permutation)? == other.node && sent == others;
                }
                if !same {
                    return Err(format!("nodes are not symmetric: {}", self.describe(self.node(permuted).id, event)));
                }
            }
        }
        Ok(())
    }

    fn rename_event(&mut self, event: Event, permutation: usize) -> Event {
        match event {
            Event::Deliver(message) => Event::Deliver(self.rename_message(message, permutation)),
            event => event,
        }
    }

    fn rename_message(&mut self, number: u32, permutation: usize) -> u32 {
        if permutation == 0 {
            return number;
        }
        if let Some(known) = self.renamed_messages.get(&(number, permutation)) {
            return *known;
        }
        let permuted = renamed_message(&self.messages[number as usize], PERMUTATIONS[permutation]);
        let permuted = self.intern_message(permuted);
        self.renamed_messages.insert((number, permutation), permuted);
        permuted
    }

    fn rename_facts(&mut self, number: u32, permutation: usize) -> u32 {
        if permutation == 0 {
            return number;
        }
        if let Some(known) = self.renamed_facts.get(&(number, permutation)) {
            return *known;
        }
        let permuted = renamed_facts(&self.facts[number as usize], PERMUTATIONS[permutation]);
        let permuted = self.intern_facts(permuted);
        self.renamed_facts.insert((number, permutation), permuted);
        permuted
    }

    // Invariants.

    fn check(&mut self, state: &mut State, id: usize) -> Result<(), String> {
        let key = (state.facts, state.nodes[id]);
        if let Some(known) = self.checked.get(&key) {
            state.facts = known.clone().map_err(|rule| rule.to_string())?;
            return Ok(());
        }
        let nodes = state.nodes.map(|number| self.node(number));
        let (facts, commits) = match self.facts[state.facts as usize].extended_by(nodes[id], nodes) {
            Ok(facts) => facts,
            Err(rule) => {
                self.checked.insert(key, Err(Rc::from(rule.as_str())));
                return Err(rule);
            }
        };
        state.facts = self.intern_facts(facts);
        // A new commit depends on the disks of all nodes, which are not part of the key, so it cannot be cached.
        if !commits {
            self.checked.insert(key, Ok(state.facts));
        }
        Ok(())
    }

    /// Checks Log Matching: logs that share an entry's index and term are identical up to that entry.
    fn check_logs(&self, state: &State, id: usize) -> Result<(), String> {
        let here = self.node(state.nodes[id]).machine.log();
        for other in (0..NODES).filter(|other| *other != id) {
            let there = self.node(state.nodes[other]).machine.log();
            let last = there.last_index().min(here.last_index());
            let agree =
                (2..=last).rev().find(|index| there.term(*index) == here.term(*index)).unwrap_or(BOOTSTRAP_INDEX);
            if (2..=agree).any(|index| there.entry(index) != here.entry(index)) {
                return Err(format!("logs agree at {agree} and differ before"));
            }
        }
        Ok(())
    }

    /// Estimates how many events led to `state`. The rank usually increases with each step.
    pub(super) fn rank(&self, state: &State) -> usize {
        state.nodes.iter().map(|node| self.interned[*node as usize].rank).sum()
    }

    pub(super) fn describe(&self, id: usize, event: Event) -> String {
        match event {
            Event::Deliver(message) => format!("{:?}", self.messages[message as usize]),
            _ => format!("{event:?} at node {}", id + 1),
        }
    }

    /// The numbers of distinct node states and messages.
    pub(super) fn counts(&self) -> (usize, usize) {
        (self.interned.len(), self.messages.len())
    }

    /// Hashes a state without its ids, disks and messages. Returns `None` if a node has a pending write.
    pub(super) fn outline(&self, (nodes, facts, crashes, entries_created): &StateKey) -> Option<u64> {
        let nodes = nodes.map(|number| self.node(number));
        if nodes.iter().any(|node| node.has_write()) {
            return None;
        }
        let mut outlines = nodes.map(NodeState::outline);
        outlines.sort_unstable();
        let facts = &self.facts[*facts as usize];
        let leaders: Vec<_> = facts.leaders.iter().map(|leader| (leader.term, leader.boot, &leader.log)).collect();
        let committed: Vec<_> = facts.committed.iter().map(|entry| (entry.term, entry.since)).collect();
        Some(digest_of(&(outlines, leaders, committed, crashes, entries_created)))
    }

    pub(super) fn seen(&self) -> BTreeSet<(u8, u64, Vec<u64>, u64)> {
        let idle = self.interned.iter().map(|interned| &interned.node).filter(|node| !node.has_write());
        let nodes = idle.map(|node| {
            let (machine, log) = (&node.machine, node.machine.log());
            let terms = (BOOTSTRAP_INDEX..=log.last_index()).filter_map(|index| log.term(index)).collect();
            (machine.role() as u8, machine.term(), terms, log.committed())
        });
        let facts = self.facts.iter().map(|facts| {
            let led = facts.leaders.iter().fold(0, |led, leader| led | 1 << leader.term);
            (u8::MAX, led, facts.committed.iter().map(|entry| entry.term).collect(), 0)
        });
        nodes.chain(facts).collect()
    }
}
