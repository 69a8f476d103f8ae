//! Linearizability checkers, which test whether the clients' operations could have run one at a time (Herlihy and Wing
//! 1990).
//!
//! [`Positions`] is for services that reveal where each operation took effect in a total order, as a replicated log
//! does. It takes constant time per operation, so it can run throughout a simulation. [`linearizable`] needs no such
//! witness. It searches for a valid order of one key's history (Wing and Gong 1993, with Lowe's cache of visited
//! configurations).

use std::collections::HashSet;

use super::model::Model;

/// Tracks the highest acknowledged position in a total order of operations.
///
/// A history is linearizable if writes have unique positions, positions agree with real time, and each response
/// reflects the state at its position. This type checks the second condition.
#[derive(Clone, Debug, Default)]
pub struct Positions {
    newest: u64,
}

impl Positions {
    /// Returns the floor for an operation that begins now. A write must take effect after the floor, and a read at or
    /// after it.
    #[must_use]
    pub fn begin(&self) -> u64 {
        self.newest
    }

    /// Records a write that was acknowledged at `position`. Returns `false` if that is not after its `floor`.
    #[must_use]
    pub fn write(&mut self, floor: u64, position: u64) -> bool {
        self.newest = self.newest.max(position);
        position > floor
    }

    /// Records a read of the state at `position`. Returns `false` if that is before its `floor`, so that the read is
    /// stale.
    #[must_use]
    pub fn read(&mut self, floor: u64, position: u64) -> bool {
        self.newest = self.newest.max(position);
        position >= floor
    }
}

/// One operation, as its client observed it.
#[derive(Clone, Debug)]
pub struct Observation<M: Model> {
    /// The time of the request.
    pub from: u64,
    // Permitted by docs/publish.md#retry-safely: without a response, the outcome is unknown.
    /// The time of the response. Without one, the operation may have taken effect at any time after `from`, or never.
    pub to: Option<u64>,
    /// The request.
    pub operation: M::Operation,
    /// The response, or `None` if there was none or it was only an acknowledgement.
    pub response: Option<M::Response>,
}

/// The result of a linearizability check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// A valid order exists.
    Linearizable,
    /// No valid order exists.
    Impossible,
    /// The search reached its step limit.
    Undecided,
}

/// Searches for an order of `history` that agrees with real time and with the model, starting from `initial`. Gives up
/// after `steps_max` steps.
///
/// The cost is exponential in the number of concurrent writes. It is linear in the length of the history, provided that
/// different orders lead to equal states. Linearizability is a local property, so check each key separately.
#[must_use]
pub fn linearizable<M: Model>(initial: &M, history: &[Observation<M>], steps_max: u64) -> Verdict {
    Search::new(initial, history).run(steps_max)
}

/// Returns the end time of the shortest prefix of `history` that is not linearizable, if there is one.
#[must_use]
pub fn impossible_from<M: Model>(initial: &M, history: &[Observation<M>], steps_max: u64) -> Option<u64> {
    let impossible = |until: u64| {
        let begun = history.iter().filter(|seen| seen.from <= until);
        let part: Vec<Observation<M>> = begun
            .map(|seen| match seen.to {
                Some(to) if to > until => Observation { to: None, response: None, ..seen.clone() },
                _ => seen.clone(),
            })
            .collect();
        linearizable(initial, &part, steps_max) == Verdict::Impossible
    };
    let mut ends: Vec<u64> = history.iter().filter_map(|seen| seen.to).collect();
    ends.sort_unstable();
    if !impossible(*ends.last()?) {
        return None;
    }
    // Every extension of such a prefix is not linearizable either, so a binary search works.
    let first = ends.partition_point(|end| !impossible(*end));
    ends.get(first).copied()
}

/// A call or a return, in a doubly linked list that is sorted by time. An operation is unlinked when it is linearized,
/// and linked again on backtracking.
#[derive(Clone, Copy, Debug)]
struct Event {
    operation: usize,
    /// The index of the operation's return. It is this event's own index for a return, and for a call that never
    /// returned.
    end: usize,
    call: bool,
    next: usize,
    before: usize,
}

/// A backtracking point, at which several operations could be linearized next.
struct Choice<M> {
    /// The model's state at this point.
    state: M,
    /// The number of operations that were linearized before this point.
    placed: usize,
    /// The calls that have not been tried yet, with the most promising one last.
    open: Vec<usize>,
}

struct Search<'a, M: Model> {
    history: &'a [Observation<M>],
    /// The linked list. The first and last elements are sentinels.
    events: Vec<Event>,
    /// A bit set of the linearized operations.
    placed: Vec<u64>,
    state: M,
    known: HashSet<(Vec<u64>, M)>,
    /// The linearized calls, in order.
    path: Vec<usize>,
    choices: Vec<Choice<M>>,
}

impl<'a, M: Model> Search<'a, M> {
    fn new(initial: &M, history: &'a [Observation<M>]) -> Self {
        // Calls sort before returns with the same time, so that such operations count as concurrent.
        let calls = history.iter().enumerate().map(|(at, seen)| (seen.from, 0, at));
        let returns = history.iter().enumerate().filter_map(|(at, seen)| Some((seen.to?, 1, at)));
        let mut order: Vec<(u64, u8, usize)> = calls.chain(returns).collect();
        order.sort_unstable();
        let mut events = Vec::with_capacity(order.len() + 2);
        let mut call_of = vec![0; history.len()];
        events.push(Event { operation: usize::MAX, end: 0, call: false, next: 1, before: 0 });
        for (_, kind, operation) in order {
            let at = events.len();
            events.push(Event { operation, end: at, call: kind == 0, next: at + 1, before: at - 1 });
            if kind == 0 {
                call_of[operation] = at;
            } else {
                events[call_of[operation]].end = at;
            }
        }
        let tail = events.len();
        events.push(Event { operation: usize::MAX, end: tail, call: false, next: tail, before: tail - 1 });
        Search {
            history,
            events,
            placed: vec![0; history.len().div_ceil(64)],
            state: initial.clone(),
            known: HashSet::new(),
            path: Vec::new(),
            choices: Vec::new(),
        }
    }

    fn run(mut self, steps_max: u64) -> Verdict {
        for _ in 0..steps_max {
            let Some(returned) = self.linearize_read_only_operations() else { return Verdict::Linearizable };
            let choice = self.choose(returned);
            self.choices.push(choice);
            if !self.backtrack() {
                return Verdict::Impossible;
            }
        }
        Verdict::Undecided
    }

    /// Linearizes every pending operation that is valid now and leaves the state unchanged, which never rules out an
    /// order.
    ///
    /// Returns the remaining operation that returned first, or `None` if all completed operations are linearized.
    fn linearize_read_only_operations(&mut self) -> Option<usize> {
        let tail = self.events.len() - 1;
        let mut at = self.events[0].next;
        while at < tail {
            let Event { operation, end, call, .. } = self.events[at];
            if !call {
                return Some(operation);
            }
            let free = self.after(operation).is_some_and(|after| after == self.state);
            if free {
                self.unlink(at, true);
                self.path.push(at);
            }
            let next = self.events[at].next;
            at = if free && next == end { self.events[end].next } else { next };
        }
        None
    }

    /// Returns the state after `operation`, or `None` if the model contradicts its response.
    fn after(&self, operation: usize) -> Option<M> {
        let seen = &self.history[operation];
        let mut state = self.state.clone();
        let response = state.apply(&seen.operation);
        seen.response.as_ref().is_none_or(|expected| *expected == response).then_some(state)
    }

    /// Lists the operations that can be linearized before `returned` returns. That operation is tried first, then those
    /// that make its response valid, and then the rest by their return time.
    fn choose(&self, returned: usize) -> Choice<M> {
        let mut open = Vec::new();
        let mut at = self.events[0].next;
        while self.events[at].call {
            let operation = self.events[at].operation;
            if let Some(mut after) = self.after(operation) {
                let observed = &self.history[returned];
                let response = after.apply(&observed.operation);
                let helps = observed.response.as_ref().is_some_and(|observed| *observed == response);
                open.push((operation != returned, !helps, self.history[operation].to.unwrap_or(u64::MAX), at));
            }
            at = self.events[at].next;
        }
        open.sort_unstable_by(|a, b| b.cmp(a));
        let open = open.into_iter().map(|(_, _, _, at)| at).collect();
        Choice { state: self.state.clone(), placed: self.path.len(), open }
    }

    /// Backtracks to the latest choice that leads to an unvisited configuration, and takes it. Returns `false` if there
    /// is none.
    fn backtrack(&mut self) -> bool {
        while let Some(choice) = self.choices.last_mut() {
            let (next, placed) = (choice.open.pop(), choice.placed);
            self.state = choice.state.clone();
            while self.path.len() > placed
                && let Some(at) = self.path.pop()
            {
                self.unlink(at, false);
            }
            let Some(at) = next else {
                self.choices.pop();
                continue;
            };
            let Some(after) = self.after(self.events[at].operation) else { continue };
            self.unlink(at, true);
            self.path.push(at);
            if self.known.insert((self.placed.clone(), after.clone())) {
                self.state = after;
                return true;
            }
        }
        false
    }

    /// Unlinks an operation and marks it as linearized, or undoes that if `placed` is false.
    fn unlink(&mut self, call: usize, placed: bool) {
        let Event { operation, end, .. } = self.events[call];
        self.placed[operation / 64] ^= 1 << (operation % 64);
        // Events must be linked again in the reverse order of their removal.
        let events = if placed { [call, end] } else { [end, call] };
        for (turn, at) in events.into_iter().enumerate() {
            if call == end && turn > 0 {
                break;
            }
            let Event { next, before, .. } = self.events[at];
            self.events[before].next = if placed { next } else { at };
            self.events[next].before = if placed { before } else { at };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::Random;
    use super::super::model::{Register, RegisterOperation, RegisterOperation::*};
    use super::*;

    fn seen(from: u64, to: u64, operation: RegisterOperation, response: u64) -> Observation<Register> {
        Observation { from, to: Some(to), operation, response: Some(response) }
    }

    fn possible(history: &[Observation<Register>]) -> bool {
        match linearizable(&Register(0), history, 1_000_000) {
            Verdict::Linearizable => true,
            Verdict::Impossible => false,
            Verdict::Undecided => panic!("undecided"),
        }
    }

    #[test]
    fn a_read_concurrent_with_a_write_may_see_either_value() {
        for value in [0, 5] {
            let history = [seen(0, 10, Swap(5), 0), seen(1, 9, Read, value), seen(11, 12, Read, 5)];
            assert!(possible(&history));
        }
    }

    #[test]
    fn a_stale_read_is_found() {
        let history = [seen(0, 10, Swap(5), 0), seen(11, 12, Read, 0), seen(13, 14, Read, 5)];
        assert!(!possible(&history));
        assert_eq!(impossible_from(&Register(0), &history, 1_000), Some(12));
        let back = [seen(0, 10, Swap(5), 0), seen(1, 3, Read, 5), seen(4, 6, Read, 0)];
        assert!(!possible(&back), "a later read returned an older value");
    }

    #[test]
    fn a_lost_write_is_found_and_an_unanswered_one_may_be_lost() {
        let history = [seen(0, 1, Swap(5), 0), seen(2, 3, Swap(6), 0)];
        assert!(!possible(&history));
        let unanswered = Observation { from: 0, to: None, operation: Swap(5), response: None };
        assert!(possible(&[unanswered.clone(), seen(2, 3, Swap(6), 0)]));
        assert!(possible(&[unanswered, seen(2, 3, Swap(6), 5)]));
    }

    #[test]
    fn a_write_that_takes_effect_twice_is_found() {
        let acknowledged = |from, to, value| Observation { from, to: Some(to), operation: Swap(value), response: None };
        let history = [
            acknowledged(0, 9, 5),
            seen(1, 2, Read, 5),
            acknowledged(3, 4, 6),
            seen(5, 6, Read, 6),
            seen(7, 8, Read, 5),
        ];
        assert!(possible(&history[..4]));
        assert!(!possible(&history));
    }

    #[test]
    fn a_search_that_reaches_its_step_limit_is_undecided() {
        let write = |at| Observation { from: at, to: Some(100), operation: Swap(at + 1), response: None };
        let history: Vec<_> = (0..9).map(write).chain([seen(101, 102, Read, 77)]).collect();
        assert_eq!(linearizable(&Register(0), &history, 5), Verdict::Undecided);
        assert!(!possible(&history));
    }

    /// A reference implementation that tries every order that agrees with real time.
    fn any_order(state: &Register, history: &[Observation<Register>]) -> bool {
        let Some(first_end) = history.iter().filter_map(|seen| seen.to).min() else { return true };
        (0..history.len()).filter(|at| history[*at].from <= first_end).any(|at| {
            let (mut next, mut rest) = (state.clone(), history.to_vec());
            let observed = rest.remove(at);
            let response = next.apply(&observed.operation);
            observed.response.is_none_or(|observed| observed == response) && any_order(&next, &rest)
        })
    }

    #[test]
    fn the_search_agrees_with_brute_force() {
        let mut random = Random::new(7);
        let mut counts = [0, 0];
        for _ in 0..3_000 {
            let history: Vec<Observation<Register>> = (0..random.between(1, 7))
                .map(|at| {
                    let from = random.below(12);
                    let to = (random.below(5) > 0).then(|| from + random.below(8));
                    let operation = if random.coin() { Read } else { Swap(at + 1) };
                    let response = (to.is_some() && (operation == Read || random.coin())).then(|| random.below(4));
                    Observation { from, to, operation, response }
                })
                .collect();
            let expected = any_order(&Register(0), &history);
            assert_eq!(possible(&history), expected, "{history:?}");
            counts[usize::from(expected)] += 1;
        }
        assert!(counts[0] > 300 && counts[1] > 300, "{counts:?}");
    }

    #[test]
    fn positions_find_a_stale_read() {
        let mut positions = Positions::default();
        let write = positions.begin();
        let early = positions.begin();
        assert!(positions.write(write, 7));
        assert!(positions.read(early, 6));
        let late = positions.begin();
        assert!(!positions.read(late, 6));
        assert!(!positions.write(late, 7));
    }
}
