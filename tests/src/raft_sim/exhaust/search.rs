//! The transitions of the exhaustive search: the possible events, their cached results, and the checks after each step.

use std::collections::BTreeSet;
use std::rc::Rc;

use wrs_raft::{Boot, Input, Message, Role};

use super::facts::Facts;
use super::frontier::{Known, Mark, Sets, State};
use super::names::{NAMES, renamed_facts, renamed_message};
use super::place::{FOUNDED, Place, digest_of, place_of, proposal};
use super::words::{View, plain};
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
    Settle,
}

/// One possible result of an event.
#[derive(Clone)]
struct Branch {
    place: u32,
    sent: Vec<u32>,
    crashed: bool,
}

/// All possible results of an event, or the invariant that it violates.
type Outcome = Result<Rc<[Branch]>, Rc<str>>;

/// How a node state was first reached.
#[derive(Clone, Copy)]
enum Origin {
    First,
    /// From this node state, by this event, as the branch with this index.
    From(u32, Event, usize),
}

/// An interned node state, with values derived from it.
struct Kept {
    place: Place,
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
    renamed: [Option<u32>; NAMES.len()],
}

/// The placeholder for a message that can no longer have an effect.
const NOTHING: u32 = u32::MAX;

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
    kept: Vec<Kept>,
    place_numbers: Known<u64, u32>,
    first: [u32; NODES],
    messages: Vec<Message>,
    message_numbers: Known<u64, u32>,
    renamed_messages: Known<(u32, usize), u32>,
    views: Vec<View>,
    view_numbers: Known<View, u32>,
    renamed_sets: Known<(u32, usize), u32>,
    plain: Known<(u32, u32, u32), Option<u32>>,
    facts: Vec<Facts>,
    facts_numbers: Known<u64, u32>,
    renamed_facts: Known<(u32, usize), u32>,
    outcomes: Known<(u32, Event), Outcome>,
    /// Caches the result of checking a node state against a set of facts.
    judged: Known<(u32, u32), Result<u32, Rc<str>>>,
    pub(super) sets: Sets,
    /// A reusable buffer for building message sets.
    scratch: Vec<u32>,
}

impl Search {
    pub(super) fn new(bounds: Bounds) -> Search {
        Search {
            bounds,
            kept: Vec::new(),
            place_numbers: Known::default(),
            first: [0; NODES],
            messages: Vec::new(),
            message_numbers: Known::default(),
            renamed_messages: Known::default(),
            views: Vec::new(),
            view_numbers: Known::default(),
            renamed_sets: Known::default(),
            plain: Known::default(),
            facts: Vec::new(),
            facts_numbers: Known::default(),
            renamed_facts: Known::default(),
            outcomes: Known::default(),
            judged: Known::default(),
            sets: Sets::default(),
            scratch: Vec::new(),
        }
    }

    pub(super) fn first(&mut self) -> State {
        let hard = Boot::found([]).hard;
        let places = [0, 1, 2].map(|id| {
            let mut place = Place::new(id, hard, Vec::new());
            if self.bounds.reduced() && self.bounds.crashes == 0 {
                place.settle();
            }
            self.number_place(place, Origin::First)
        });
        self.first = places;
        let facts = self.number_facts(Facts::founded());
        State { places, network: self.sets.number(&[]), facts, crashes: 0, made: 0, depth: 0 }
    }

    fn number_place(&mut self, mut place: Place, origin: Origin) -> u32 {
        let digest = place.digest(self.bounds.reduced());
        if let Some(number) = self.place_numbers.get(&digest) {
            return *number;
        }
        let view = View::of(&place);
        let views = &mut self.views;
        let view = *self.view_numbers.entry(view).or_insert_with(|| {
            views.push(view);
            views.len() as u32 - 1
        });
        let log = place.machine.log();
        let entries: Vec<_> = (FOUNDED + 1..=log.last_index()).map(|index| log.entry(index)).collect();
        let log = digest_of(&entries);
        let shape = place.shape();
        let number = self.kept.len() as u32;
        self.kept.push(Kept { place, origin, rank: 0, log, shape, view, renamed: [None; NAMES.len()] });
        self.place_numbers.insert(digest, number);
        number
    }

    fn number_message(&mut self, message: Message) -> u32 {
        let number = *self.message_numbers.entry(digest_of(&message)).or_insert(self.messages.len() as u32);
        match self.messages.get(number as usize) {
            Some(known) => assert_eq!(*known, message, "two messages have the same hash"),
            None => self.messages.push(message),
        }
        number
    }

    fn number_facts(&mut self, facts: Facts) -> u32 {
        let number = *self.facts_numbers.entry(digest_of(&facts)).or_insert(self.facts.len() as u32);
        match self.facts.get(number as usize) {
            Some(known) => assert_eq!(*known, facts, "different facts have the same hash"),
            None => self.facts.push(facts),
        }
        number
    }

    fn place(&self, number: u32) -> &Place {
        &self.kept[number as usize].place
    }

    fn leads(&self, number: u32) -> bool {
        self.place(number).machine.role() == Role::Leader
    }

    // Possible events.

    pub(super) fn events(&self, state: &State, out: &mut Vec<(usize, Event)>) {
        let Bounds { terms, entries, crashes, .. } = self.bounds;
        for number in self.sets.get(state.network) {
            out.push((place_of(self.messages[*number as usize].to), Event::Deliver(*number)));
        }
        for id in 0..NODES {
            let place = self.place(state.places[id]);
            let machine = &place.machine;
            if place.has_write() {
                out.push((id, Event::Persist));
            }
            // A node in its initial state would restart unchanged.
            if state.crashes < crashes && state.places[id] != self.first[id] {
                out.push((id, Event::Crash));
            }
            if machine.role() != Role::Leader && machine.term() <= terms {
                out.push((id, Event::Campaign));
            }
            if machine.role() == Role::Leader && state.made < entries {
                out.push((id, Event::Propose));
            }
        }
    }

    // The effect of an event on its node.

    fn outcome(&mut self, number: u32, event: Event) -> Outcome {
        if let Some(known) = self.outcomes.get(&(number, event)) {
            return known.clone();
        }
        let outcome: Outcome = self.happen(number, event).map(Rc::from).map_err(Rc::from);
        let rank = self.kept[number as usize].rank + 1;
        for branch in outcome.iter().flat_map(|branches| branches.iter()).filter(|branch| branch.place != number) {
            let known = &mut self.kept[branch.place as usize].rank;
            *known = rank.max(*known);
        }
        self.outcomes.insert((number, event), outcome.clone());
        outcome
    }

    fn happen(&mut self, number: u32, event: Event) -> Result<Vec<Branch>, String> {
        let mut place = self.place(number).clone();
        let input = match event {
            Event::Deliver(message) => Input::Receive(self.messages[message as usize].clone()),
            Event::Persist => {
                let sent = place.persist()?;
                place.check_commit(self.place(number))?;
                return self.branches(place, sent, number, event);
            }
            Event::Campaign => Input::Campaign,
            Event::Propose => Input::Receive(proposal(&place)),
            Event::Crash => {
                let mut branches = Vec::new();
                for back in place.crashed(usize::MAX)? {
                    let place = self.number_place(back, Origin::From(number, event, branches.len()));
                    branches.push(Branch { place, sent: Vec::new(), crashed: true });
                }
                return Ok(branches);
            }
            Event::Settle => {
                place.settle();
                let place = self.number_place(place, Origin::From(number, event, 0));
                return Ok(vec![Branch { place, sent: Vec::new(), crashed: false }]);
            }
        };
        let sent = place.give(input)?;
        place.check_commit(self.place(number))?;
        if sent.is_empty() && place.says_twice(self.place(number)) {
            return Ok(Vec::new());
        }
        self.branches(place, sent, number, event)
    }

    /// Returns the branches for a node that has handled an event. In a reduced search, a node that is not the leader
    /// either completes its writes immediately or crashes before one of them.
    fn branches(
        &mut self,
        mut place: Place,
        sent: Vec<Message>,
        number: u32,
        event: Event,
    ) -> Result<Vec<Branch>, String> {
        let mut sent: Vec<u32> = sent.into_iter().map(|message| self.number_message(message)).collect();
        let mut branches = Vec::new();
        while self.bounds.reduced() && place.has_write() && place.machine.role() != Role::Leader {
            if place.mortal {
                // A crash that keeps all pending records is equivalent to a crash after the writes have completed.
                for back in place.crashed(place.pending.len() - 1)? {
                    let place = self.number_place(back, Origin::From(number, event, branches.len()));
                    branches.push(Branch { place, sent: sent.clone(), crashed: true });
                }
            }
            let more = place.persist()?;
            sent.extend(more.into_iter().map(|message| self.number_message(message)));
        }
        let place = self.number_place(place, Origin::From(number, event, branches.len()));
        branches.push(Branch { place, sent, crashed: false });
        Ok(branches)
    }

    // The effect of an event on the cluster.

    pub(super) fn after(&mut self, state: &State, id: usize, event: Event, out: &mut Vec<State>) -> Result<(), String> {
        let outcome = self.outcome(state.places[id], event).map_err(|rule| rule.to_string())?;
        for branch in outcome.iter() {
            if branch.crashed && state.crashes >= self.bounds.crashes {
                continue;
            }
            let mut next = State { depth: state.depth + 1, ..*state };
            if branch.place == state.places[id] {
                let network = self.sets.get(state.network);
                if branch.sent.iter().all(|message| network.binary_search(message).is_ok()) {
                    continue;
                }
            }
            let elected = self.leads(branch.place) && !self.leads(state.places[id]);
            next.made += u8::from(elected || event == Event::Propose);
            if next.made > self.bounds.entries {
                continue;
            }
            let (before, now) = (&self.kept[state.places[id] as usize], &self.kept[branch.place as usize]);
            let (grown, same) = (before.log != now.log, before.view == now.view);
            next.places[id] = branch.place;
            next.crashes += u8::from(branch.crashed);
            let settled = self.bounds.reduced() && branch.crashed && next.crashes == self.bounds.crashes;
            if settled {
                self.settle(&mut next)?;
            }
            self.check(&mut next, id)?;
            if grown {
                self.check_logs(&next, id)?;
            }
            let changed = if settled { Changed::All } else { Changed::Node(id) };
            next.network = self.gather(&next, if same && !settled { Changed::Nothing } else { changed }, &branch.sent);
            out.push(self.named(next)?);
        }
        Ok(())
    }

    /// Adds `sent` to the network, normalizes the messages in a reduced search, and returns the number of the resulting
    /// set.
    fn gather(&mut self, next: &State, changed: Changed, sent: &[u32]) -> u32 {
        let mut network = std::mem::take(&mut self.scratch);
        network.clear();
        network.extend_from_slice(self.sets.get(next.network));
        if self.bounds.reduced() {
            if changed != Changed::Nothing {
                for number in &mut network {
                    let message = &self.messages[*number as usize];
                    let ends = [place_of(message.from), place_of(message.to)];
                    if changed == Changed::All || ends.into_iter().any(|id| changed == Changed::Node(id)) {
                        *number = self.plain(*number, &next.places).unwrap_or(NOTHING);
                    }
                }
            }
            for number in sent {
                let number = self.plain(*number, &next.places);
                network.extend(number);
            }
        } else {
            network.extend_from_slice(sent);
        }
        network.sort_unstable();
        network.dedup();
        if network.last() == Some(&NOTHING) {
            network.pop();
        }
        let set = self.sets.number(&network);
        self.scratch = network;
        set
    }

    /// Normalizes a message. Returns `None` if it can no longer have an effect.
    fn plain(&mut self, number: u32, places: &[u32; NODES]) -> Option<u32> {
        let message = &self.messages[number as usize];
        let view = |node| self.kept[places[place_of(node)] as usize].view;
        let (from, to) = (view(message.from), view(message.to));
        if let Some(known) = self.plain.get(&(number, from, to)) {
            return *known;
        }
        let (sender, receiver) = (&self.views[from as usize], &self.views[to as usize]);
        let plain = plain(message, sender, receiver, self.bounds.terms + 1);
        let plain = plain.map(|message| self.number_message(message));
        self.plain.insert((number, from, to), plain);
        plain
    }

    fn settle(&mut self, state: &mut State) -> Result<(), String> {
        for id in 0..NODES {
            let outcome = self.outcome(state.places[id], Event::Settle).map_err(|rule| rule.to_string())?;
            state.places[id] = outcome[0].place;
        }
        Ok(())
    }

    /// Adds every response that a node can send without changing its own state, since it could send those at any time.
    pub(super) fn answered(&mut self, state: &State) -> Result<State, (String, String)> {
        let mut network = std::mem::take(&mut self.scratch);
        network.clear();
        network.extend_from_slice(self.sets.get(state.network));
        let mut more = false;
        let mut at = 0;
        while let Some(number) = network.get(at).copied() {
            at += 1;
            let id = place_of(self.messages[number as usize].to);
            let outcome = self
                .outcome(state.places[id], Event::Deliver(number))
                .map_err(|rule| (rule.to_string(), self.describe(id, Event::Deliver(number))))?;
            let [Branch { place, sent, crashed: false }] = &*outcome else { continue };
            if *place != state.places[id] {
                continue;
            }
            for number in sent {
                let number = if self.bounds.reduced() { self.plain(*number, &state.places) } else { Some(*number) };
                if let Some(number) = number.filter(|number| !network.contains(number)) {
                    network.push(number);
                    more = true;
                }
            }
        }
        let mut state = *state;
        if more {
            network.sort_unstable();
            state.network = self.sets.number(&network);
        }
        self.scratch = network;
        if more { self.named(state).map_err(|rule| (rule, "a response".into())) } else { Ok(state) }
    }

    // Symmetry reduction.

    /// Returns the smallest permutation of `state` in a reduced search, and otherwise `state` itself.
    fn named(&mut self, state: State) -> Result<State, String> {
        if !self.bounds.reduced() {
            return Ok(state);
        }
        let shapes = state.places.map(|place| self.kept[place as usize].shape);
        let mut least: Option<State> = None;
        for (which, names) in NAMES.iter().enumerate() {
            let mut named = [0; NODES];
            for (name, shape) in names.iter().zip(shapes) {
                named[*name] = shape;
            }
            if !named.is_sorted() {
                continue;
            }
            let mut renamed = state;
            for (name, place) in names.iter().zip(state.places) {
                renamed.places[*name] = self.rename_place(place, which)?;
            }
            renamed.facts = self.rename_facts(state.facts, which);
            if least.is_some_and(|least| least.mark() < renamed.mark()) {
                continue;
            }
            renamed.network = self.rename_set(state.network, which);
            if least.is_none_or(|least| (renamed.mark(), renamed.network) < (least.mark(), least.network)) {
                least = Some(renamed);
            }
        }
        least.ok_or_else(|| "no permutation sorts the nodes".into())
    }

    fn rename_set(&mut self, number: u32, which: usize) -> u32 {
        if which == 0 {
            return number;
        }
        if let Some(known) = self.renamed_sets.get(&(number, which)) {
            return *known;
        }
        let mut set = self.sets.get(number).to_vec();
        for message in &mut set {
            *message = self.rename_message(*message, which);
        }
        set.sort_unstable();
        let named = self.sets.number(&set);
        self.renamed_sets.insert((number, which), named);
        named
    }

    /// Returns the node state under `permutation`, by replaying its renamed events. The result must have the same
    /// shape.
    fn rename_place(&mut self, number: u32, which: usize) -> Result<u32, String> {
        if which == 0 {
            return Ok(number);
        }
        let Kept { origin, renamed, .. } = &self.kept[number as usize];
        if let Some(known) = renamed[which] {
            return Ok(known);
        }
        let named = match *origin {
            Origin::First => self.first[NAMES[which][self.place(number).id]],
            Origin::From(before, event, branch) => {
                let before = self.rename_place(before, which)?;
                let event = self.rename_event(event, which);
                let outcome = self.outcome(before, event).map_err(|rule| rule.to_string())?;
                outcome.get(branch).ok_or("nodes are not symmetric")?.place
            }
        };
        if self.kept[named as usize].shape != self.kept[number as usize].shape {
            return Err("nodes are not symmetric".into());
        }
        self.kept[number as usize].renamed[which] = Some(named);
        Ok(named)
    }

    /// Checks that each cached event has the same result under every permutation.
    pub(super) fn check_names(&mut self) -> Result<(), String> {
        let known: Vec<(u32, Event)> = self.outcomes.keys().copied().collect();
        for (number, event) in known {
            let here = self.outcome(number, event).map_err(|rule| rule.to_string())?;
            for which in 1..NAMES.len() {
                let named = self.rename_place(number, which)?;
                let event = self.rename_event(event, which);
                let there = self.outcome(named, event).map_err(|rule| rule.to_string())?;
                let mut same = here.len() == there.len();
                for (branch, other) in here.iter().zip(there.iter()) {
                    let mut sent: Vec<u32> = branch.sent.iter().map(|one| self.rename_message(*one, which)).collect();
                    let mut others = other.sent.clone();
                    sent.sort_unstable();
                    others.sort_unstable();
                    same &= self.rename_place(branch.place, which)? == other.place && sent == others;
                }
                if !same {
                    return Err(format!("nodes are not symmetric: {}", self.describe(self.place(named).id, event)));
                }
            }
        }
        Ok(())
    }

    fn rename_event(&mut self, event: Event, which: usize) -> Event {
        match event {
            Event::Deliver(message) => Event::Deliver(self.rename_message(message, which)),
            event => event,
        }
    }

    fn rename_message(&mut self, number: u32, which: usize) -> u32 {
        if which == 0 {
            return number;
        }
        if let Some(known) = self.renamed_messages.get(&(number, which)) {
            return *known;
        }
        let named = renamed_message(&self.messages[number as usize], NAMES[which]);
        let named = self.number_message(named);
        self.renamed_messages.insert((number, which), named);
        named
    }

    fn rename_facts(&mut self, number: u32, which: usize) -> u32 {
        if which == 0 {
            return number;
        }
        if let Some(known) = self.renamed_facts.get(&(number, which)) {
            return *known;
        }
        let named = renamed_facts(&self.facts[number as usize], NAMES[which]);
        let named = self.number_facts(named);
        self.renamed_facts.insert((number, which), named);
        named
    }

    // Invariants.

    fn check(&mut self, state: &mut State, id: usize) -> Result<(), String> {
        let key = (state.facts, state.places[id]);
        if let Some(known) = self.judged.get(&key) {
            state.facts = known.clone().map_err(|rule| rule.to_string())?;
            return Ok(());
        }
        let places = state.places.map(|number| self.place(number));
        let (facts, commits) = match self.facts[state.facts as usize].with(places[id], places) {
            Ok(facts) => facts,
            Err(rule) => {
                self.judged.insert(key, Err(Rc::from(rule.as_str())));
                return Err(rule);
            }
        };
        state.facts = self.number_facts(facts);
        // A new commit depends on the disks of all nodes, which are not part of the key, so it cannot be cached.
        if !commits {
            self.judged.insert(key, Ok(state.facts));
        }
        Ok(())
    }

    /// Checks Log Matching: logs that share an entry's index and term are identical up to that entry.
    fn check_logs(&self, state: &State, id: usize) -> Result<(), String> {
        let here = self.place(state.places[id]).machine.log();
        for other in (0..NODES).filter(|other| *other != id) {
            let there = self.place(state.places[other]).machine.log();
            let last = there.last_index().min(here.last_index());
            let agree = (2..=last).rev().find(|index| there.term(*index) == here.term(*index)).unwrap_or(FOUNDED);
            if (2..=agree).any(|index| there.entry(index) != here.entry(index)) {
                return Err(format!("logs agree at {agree} and differ before"));
            }
        }
        Ok(())
    }

    /// Estimates how many events led to `state`. The rank usually increases with each step.
    pub(super) fn rank(&self, state: &State) -> usize {
        state.places.iter().map(|place| self.kept[*place as usize].rank).sum()
    }

    pub(super) fn describe(&self, id: usize, event: Event) -> String {
        match event {
            Event::Deliver(message) => format!("{:?}", self.messages[message as usize]),
            _ => format!("{event:?} at node {}", id + 1),
        }
    }

    /// The numbers of distinct node states and messages.
    pub(super) fn counts(&self) -> (usize, usize) {
        (self.kept.len(), self.messages.len())
    }

    /// Hashes a state without its ids, disks and messages. Returns `None` if a node has a pending write.
    pub(super) fn outline(&self, (places, facts, crashes, made): &Mark) -> Option<u64> {
        let places = places.map(|number| self.place(number));
        if places.iter().any(|place| place.has_write()) {
            return None;
        }
        let mut nodes = places.map(Place::outline);
        nodes.sort_unstable();
        let facts = &self.facts[*facts as usize];
        let leaders: Vec<_> = facts.leaders.iter().map(|leader| (leader.term, leader.life, &leader.log)).collect();
        let committed: Vec<_> = facts.committed.iter().map(|entry| (entry.term, entry.since)).collect();
        Some(digest_of(&(nodes, leaders, committed, crashes, made)))
    }

    pub(super) fn seen(&self) -> BTreeSet<(u8, u64, Vec<u64>, u64)> {
        let settled = self.kept.iter().map(|kept| &kept.place).filter(|place| !place.has_write());
        let nodes = settled.map(|place| {
            let (machine, log) = (&place.machine, place.machine.log());
            let terms = (FOUNDED..=log.last_index()).filter_map(|index| log.term(index)).collect();
            (machine.role() as u8, machine.term(), terms, log.committed())
        });
        let facts = self.facts.iter().map(|facts| {
            let led = facts.leaders.iter().fold(0, |led, leader| led | 1 << leader.term);
            (u8::MAX, led, facts.committed.iter().map(|entry| entry.term).collect(), 0)
        });
        nodes.chain(facts).collect()
    }
}
