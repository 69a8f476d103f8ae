//! Keeps the work queue tasks of each group in order within one `POST /messages`, even if the client retries those that have failed.
//!
//! A *pair* is one message for one channel, identified by its index in the request. An *append* is one write of pairs to the store.
//!
//! A retried task would otherwise join its group after the later ones, and with `replace` delete the newest. So a task waits for the result
//! of the previous one in its group, and is not published if that has a retryable failure. All later pairs of the channel wait too, because
//! a channel gets its messages in order. Waiting tasks then share an append where possible, so a request costs few disk syncs however its
//! groups alternate.
//!
//! A *strict* order treats all pairs of a channel like that, and publishes none after any failure. A full group ends only itself.
//! Cancels at the start of a channel's pairs run together, so that they share a disk sync.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use ::http::StatusCode;

use crate::api::RETRY_AFTER;
use crate::api::problem::Problem;
use crate::base::boxed_map::BoxedMap;
use crate::base::error_code::ErrorCode;
use crate::model::name::ChannelRef;

type Group = Arc<str>;

/// The waiting line of one channel's pairs.
#[derive(Debug, Default)]
struct Line {
    /// The indices of the pairs that wait, in order.
    waiting: VecDeque<usize>,
    /// The number of appends with a group that have no result yet.
    in_flight: usize,
    /// The groups of the appends since `in_flight` was 0.
    busy: BTreeSet<Group>,
    /// Whether one of those appends has several tasks. They return to `waiting` if it is refused, so no pair may overtake it.
    is_joined: bool,
    /// The error that the remaining tasks of a group get, after the pair with this index has failed.
    failed: BoxedMap<Group, (usize, Problem)>,
    /// The pairs before this index were refused together, and are published one by one.
    split_end: usize,
    /// The pairs before this index were in a refused append.
    repeated_end: usize,
    /// The store has found room for the waiting pairs before this index, so no later one joins them.
    room_end: usize,
    is_strict: bool,
    /// Whether all its pairs so far are cancels.
    has_only_cancels: bool,
    /// Whether a pair of a strict line has failed.
    has_ended: bool,
}

impl Line {
    fn is_free(&self, group: Option<&Group>) -> bool {
        let is_taken = self.is_joined || self.is_strict && self.in_flight > 0;
        !is_taken && group.is_none_or(|group| !self.busy.contains(group))
    }

    fn failure_of_group(&self, pair: usize, group: Option<&Group>) -> Option<&Problem> {
        self.failed.get(group?).filter(|(failed, _)| *failed < pair).map(|(_, problem)| problem)
    }
}

fn held_back() -> Problem {
    let detail = "The message was not published, because an earlier one of its channel or group has failed.";
    Problem::new(StatusCode::FAILED_DEPENDENCY, detail).coded(ErrorCode::PipelineFailed)
}

/// The ordering state of one request. Only a request with several pairs and a group needs it.
#[derive(Debug, Default)]
pub(super) struct GroupOrder {
    lines: Vec<Line>,
    by_channel: BTreeMap<ChannelRef, usize>,
    /// The line of each pair that was admitted.
    by_pair: Vec<Option<usize>>,
    /// The lines whose waiting pairs may be able to start.
    released: VecDeque<usize>,
    is_strict: bool,
}

impl GroupOrder {
    /// Returns `None` for a pair whose channel or message is invalid. It fails without having been admitted.
    fn line(&mut self, pair: usize) -> Option<&mut Line> {
        self.lines.get_mut((*self.by_pair.get(pair)?)?)
    }

    pub(super) fn strict() -> Self {
        GroupOrder { is_strict: true, ..GroupOrder::default() }
    }

    pub(super) fn is_strict(&self) -> bool {
        self.is_strict
    }

    /// Returns whether a pair can start now. Otherwise [`GroupOrder::next_released`] returns it later.
    pub(super) fn admit(&mut self, pair: usize, channel: ChannelRef, group: Option<&Group>, is_cancel: bool) -> bool {
        let number = *self.by_channel.entry(channel).or_insert(self.lines.len());
        self.lines.resize_with(self.by_channel.len(), || Line {
            is_strict: self.is_strict,
            has_only_cancels: true,
            ..Line::default()
        });
        self.by_pair.resize(self.by_pair.len().max(pair + 1), None);
        if let Some(slot) = self.by_pair.get_mut(pair) {
            *slot = Some(number);
        }
        let Some(line) = self.line(pair) else { return true };
        line.has_only_cancels &= is_cancel;
        if line.has_only_cancels || line.waiting.is_empty() && line.is_free(group) {
            return true;
        }
        line.waiting.push_back(pair);
        false
    }

    pub(super) fn has_released(&self) -> bool {
        !self.released.is_empty()
    }

    /// Returns a pair that has waited, and can start now.
    pub(super) fn next_released<'g>(&mut self, group_of: impl Fn(usize) -> Option<&'g Group>) -> Option<usize> {
        loop {
            let line = self.lines.get_mut(*self.released.front()?)?;
            if line.waiting.front().is_some_and(|pair| line.is_free(group_of(*pair))) {
                return line.waiting.pop_front();
            }
            self.released.pop_front();
        }
    }

    /// Removes the waiting pairs that follow `first`, as long as `fits` accepts them for the same append. Those that will fail stay.
    pub(super) fn take_followers<'g>(
        &mut self,
        first: usize,
        group_of: impl Fn(usize) -> Option<&'g Group>,
        mut fits: impl FnMut(usize) -> bool,
    ) -> Vec<usize> {
        let Some(line) = self.line(first).filter(|line| first >= line.split_end) else { return Vec::new() };
        let end = if first < line.room_end { line.room_end } else { usize::MAX };
        let (mut followers, mut failing) = (Vec::new(), Vec::new());
        while let Some(&pair) = line.waiting.front().filter(|pair| **pair < end) {
            match group_of(pair) {
                group if line.failure_of_group(pair, group).is_some() => failing.push(pair),
                group if !group.is_some_and(|group| line.busy.contains(group)) && fits(pair) => followers.push(pair),
                _ => break,
            }
            line.waiting.pop_front();
        }
        failing.into_iter().rev().for_each(|pair| line.waiting.push_front(pair));
        followers
    }

    /// The result of a task that must not be published.
    pub(super) fn failure(&mut self, pair: usize, group: Option<&Group>) -> Option<Problem> {
        let line = self.line(pair)?;
        if line.has_ended { Some(held_back()) } else { line.failure_of_group(pair, group).cloned() }
    }

    /// Whether the pair was part of a refused append.
    pub(super) fn is_repeated(&mut self, pair: usize) -> bool {
        self.line(pair).is_some_and(|line| pair < line.repeated_end)
    }

    /// An append with `first` and these groups has started. [`GroupOrder::on_result`] must follow.
    pub(super) fn on_sent(&mut self, first: usize, groups: impl Iterator<Item = Group>, is_joined: bool) {
        let Some(line) = self.line(first) else { return debug_assert!(false, "pair {first} was not admitted") };
        debug_assert!(!line.is_joined, "pair {first} overtakes an append that may be split");
        line.in_flight += 1;
        line.busy.extend(groups);
        line.is_joined |= is_joined;
    }

    /// Returns whether pairs that have waited can start now.
    pub(super) fn on_result(&mut self, first: usize) -> bool {
        let Some(line) = self.line(first) else {
            debug_assert!(false, "pair {first} was not admitted");
            return false;
        };
        line.in_flight -= 1;
        if line.in_flight > 0 {
            return false;
        }
        line.busy.clear();
        line.is_joined = false;
        let has_waiting = !line.waiting.is_empty();
        self.released.extend(self.by_pair.get(first).copied().flatten().filter(|_| has_waiting));
        has_waiting
    }

    /// Makes the pairs of a refused append wait again, because some of them may be accepted on their own. They start one by one,
    /// unless the store has found room for those before `room_end`.
    pub(super) fn split(&mut self, pairs: &[usize], room_end: Option<usize>) {
        let Some((last, line)) = pairs.last().and_then(|last| Some((last, self.line(*last)?))) else {
            return debug_assert!(false, "the pairs {pairs:?} were not admitted");
        };
        line.repeated_end = line.repeated_end.max(last + 1);
        match room_end {
            Some(end) => line.room_end = end,
            None => line.split_end = last + 1,
        }
        for pair in pairs.iter().rev() {
            line.waiting.push_front(*pair);
        }
    }

    pub(super) fn on_failed(&mut self, pair: usize, group: Option<&Group>, problem: &Problem) {
        const DETAIL: &str =
            "The task was not published, because an earlier one of its group has failed. Retry them in order.";
        let Some(line) = self.line(pair) else { return };
        line.has_ended |= line.is_strict && (group.is_none() || problem.code != Some(ErrorCode::GroupFull));
        let Some(group) = group.filter(|_| Problem::is_retried(problem.status)) else { return };
        let later = || match problem.status {
            _ if line.is_strict => held_back(),
            // With the same status, a client retries both in the same way.
            StatusCode::UNAUTHORIZED | StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE => {
                Problem { detail: DETAIL.into(), ..problem.clone() }
            }
            // Only the earlier task has an unknown outcome.
            _ => Problem::unavailable(DETAIL, RETRY_AFTER),
        };
        let is_first = line.failed.get(group).is_none_or(|(failed, _)| pair < *failed);
        if is_first {
            line.failed.insert(group.clone(), (pair, later()));
        }
    }
}
