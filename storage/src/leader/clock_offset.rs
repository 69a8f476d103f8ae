//! Derives the wall clock of the partition from the clocks that the nodes report, and puts it into the log as an offset from log time.
//! Log time stands still during an outage, so the offset grows.
//!
//! One node's wrong clock must end no delay early. A clock that is ahead would do so at once. One that is behind would give new delays
//! too early an end, which its correction would reveal. The nodes therefore vote:
//!
//! | Nodes that have reported | The clock |
//! |---|---|
//! | Three or more, or a cluster's only node | Their median |
//! | Two that agree | The earlier one. New delays start at the later one. |
//! | Two that disagree | The previous clock, limited to the range between them. It is *in doubt*. |
//! | Fewer | The previous clock, which is in doubt |
//!
//! The leader also *announces* that clock to its own node, which runs the schedules by it.

use std::collections::BTreeMap;

use super::proposals::Proposals;
use crate::machine::{ClockReading, Command};

/// A report that is further behind than this shows that the node's clock was set back.
const DELAY_MAX_MS: i128 = 2_000;
/// A report counts for one to two of these periods, so that a smaller step back is followed too.
const PERIOD_MS: u64 = 5_000;
/// Two clocks agree if they differ by at most this much.
const AGREEMENT_MS: u64 = 1_000;
/// How long a new leader holds back its entries until enough nodes have reported. They do so as soon as they know of it.
const VOTE_MS: u64 = 250;
/// How long a new leader announces nothing until enough nodes have reported. The stored clock lags by the outage before its election, so a
/// new schedule would start with a past run. No other work waits for this.
const FIRST_ANNOUNCEMENT_MS: u64 = 2_000;

/// One node's clock minus the leader's monotonic clock. A report is late by its delay, so the greatest recent one is the most accurate.
#[derive(Clone, Copy)]
struct NodeClock {
    current: i128,
    previous: i128,
    period_start: u64,
}

impl NodeClock {
    fn difference(self) -> i128 {
        self.current.max(self.previous)
    }

    fn with_report(old: Option<Self>, difference: i128, now: u64) -> Self {
        let new = NodeClock { current: difference, previous: difference, period_start: now };
        match old.filter(|old| old.difference() - difference <= DELAY_MAX_MS) {
            Some(old) if now < old.period_start + PERIOD_MS => {
                NodeClock { current: old.current.max(difference), ..old }
            }
            Some(old) => NodeClock { previous: old.current, ..new },
            None => new,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Setting {
    ShownOffset(u64),
    Clock(Option<ClockReading>),
}

/// Each `now` is the leader's monotonic clock in milliseconds.
pub(super) struct ClockOffset {
    /// The latest time that each node session has reported since the last poll, in milliseconds since 1970.
    reports: BTreeMap<u64, u64>,
    clocks: BTreeMap<u64, NodeClock>,
    /// The sessions that vote. A node's next session can report before its previous one has ended, and must not give it a second vote.
    live: Vec<u64>,
    /// The number of nodes in the cluster, whether they are live or not.
    node_count: usize,
    /// The newest reading. The first is the machine's, in doubt.
    reading: Option<ClockReading>,
    /// Whether an input of the vote has changed.
    needs_vote: bool,
    /// The offset of the latest clock. Before format 7 the clock is only shown to clients, and needs no vote.
    latest_offset: Option<u64>,
    /// What this leader has queued last.
    proposed: Option<Setting>,
    /// Present until enough nodes have reported, or until this time.
    vote_ends: Option<u64>,
    /// Nothing is announced before this time, or until enough nodes have reported.
    announces_from: u64,
    /// The wall clock at the last poll, in milliseconds since 1970.
    agreed: Option<u64>,
    /// The second since 1970 that was announced last.
    announced: u64,
}

impl ClockOffset {
    pub(super) fn new(now: u64, stored: Option<ClockReading>) -> Self {
        ClockOffset {
            reports: BTreeMap::new(),
            clocks: BTreeMap::new(),
            live: Vec::new(),
            node_count: 1,
            reading: stored.map(|stored| ClockReading { error_ms: None, ..stored }),
            needs_vote: false,
            latest_offset: None,
            proposed: None,
            vote_ends: Some(now + VOTE_MS),
            announces_from: now + FIRST_ANNOUNCEMENT_MS,
            agreed: None,
            announced: 0,
        }
    }

    pub(super) fn on_report(&mut self, session: u64, millis: u64) {
        let latest = self.reports.entry(session).or_default();
        *latest = millis.max(*latest);
        self.needs_vote = true;
    }

    pub(super) fn set_node_count(&mut self, node_count: usize) {
        self.node_count = node_count;
        self.needs_vote = true;
    }

    pub(super) fn set_sessions(&mut self, live: &[u64]) {
        self.live = live.to_vec();
        self.needs_vote = true;
    }

    /// Log time has fallen behind the monotonic clock.
    pub(super) fn on_stall(&mut self) {
        self.needs_vote = true;
    }

    /// Returns until when a new leader waits for the reports of the nodes, if it still does.
    pub(super) fn vote_ends(&self) -> Option<u64> {
        self.vote_ends
    }

    fn vote(&mut self, now: u64, time: u64) {
        for (session, millis) in std::mem::take(&mut self.reports) {
            let (old, difference) = (self.clocks.get(&session).copied(), i128::from(millis) - i128::from(now));
            self.clocks.insert(session, NodeClock::with_report(old, difference, now));
        }
        // A node that has fallen silent may have corrected its clock since.
        self.clocks.retain(|_, clock| now < clock.period_start + 3 * PERIOD_MS);
        let offset =
            |clock: &NodeClock| u64::try_from(clock.difference() + i128::from(now) - i128::from(time)).unwrap_or(0);
        self.latest_offset = self.clocks.values().map(offset).max();
        let mut offsets: Vec<u64> =
            self.live.iter().filter_map(|session| self.clocks.get(session)).map(offset).collect();
        offsets.sort_unstable();

        let previous = self.reading.map(|reading| reading.offset);
        let is_enough = offsets.len() >= self.node_count.clamp(1, 2);
        let (offset, error_ms) = match *offsets {
            _ if !is_enough => (previous, None),
            [earlier, later] if later - earlier <= AGREEMENT_MS => (Some(earlier), Some(later - earlier)),
            [earlier, later] => (Some(previous.unwrap_or(0).clamp(earlier, later)), None),
            _ => (offsets.get((offsets.len() - 1) / 2).copied(), Some(0)),
        };
        self.reading = offset.map(|offset| ClockReading { offset, error_ms });
        if is_enough {
            (self.vote_ends, self.announces_from) = (None, 0);
        }
    }

    /// Returns the wall clock at the last poll, once for each of its seconds.
    pub(super) fn take_announcement(&mut self) -> Option<u64> {
        self.agreed.filter(|millis| std::mem::replace(&mut self.announced, millis / 1_000) != millis / 1_000)
    }

    /// Puts a new offset before the queued commands. It causes a log entry by itself only if `is_urgent`. `time` is the log time.
    #[inline]
    pub(super) fn poll(
        &mut self,
        now: u64,
        time: u64,
        has_wall_clock: bool,
        is_urgent: bool,
        proposals: &mut Proposals,
    ) {
        if std::mem::take(&mut self.needs_vote) {
            self.vote(now, time);
        }
        self.vote_ends.take_if(|end| *end <= now);
        // A store that has never had a clock has nothing to compare a lone report with.
        let offset = self.reading.map(|reading| reading.offset).or(self.latest_offset);
        self.agreed = offset.filter(|_| now >= self.announces_from).map(|offset| offset.saturating_add(time));
        let wanted = if has_wall_clock {
            self.vote_ends.is_none().then_some(Setting::Clock(self.reading))
        } else {
            self.latest_offset.map(Setting::ShownOffset)
        };
        if let Some(setting) = wanted.filter(|_| wanted != self.proposed)
            && (is_urgent || proposals.queued().next().is_some())
        {
            self.proposed = wanted;
            proposals.set_clock(match setting {
                Setting::Clock(reading) => Command::SetClock(reading),
                Setting::ShownOffset(offset) => Command::SetClockOffset(offset),
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the command that precedes a write after these reports, at the log time 100.
    fn after_reports(
        clock: &mut ClockOffset,
        now: u64,
        reports: &[(u64, u64)],
        has_wall_clock: bool,
    ) -> Option<Command> {
        let mut proposals = Proposals::default();
        for (session, millis) in reports {
            clock.on_report(*session, *millis);
        }
        clock.poll(now, 100, has_wall_clock, false, &mut proposals);
        assert!(proposals.is_idle(), "a report alone costs no log entry");
        proposals.push(Command::UseFormat(5));
        clock.poll(now, 100, has_wall_clock, false, &mut proposals);
        proposals.queued().next().filter(|first| **first != Command::UseFormat(5)).cloned()
    }

    #[test]
    fn a_delayed_report_changes_nothing_and_a_clock_can_be_set_back() {
        let mut clock = ClockOffset::new(0, None);
        for (millis, expected) in [(9_100, Some(9_000)), (7_100, None), (9_101, Some(9_001)), (7_100, Some(7_000))] {
            assert_eq!(after_reports(&mut clock, 0, &[(1, millis)], false), expected.map(Command::SetClockOffset));
        }
    }

    #[test]
    fn a_small_step_back_is_followed_after_two_periods() {
        let clock = NodeClock::with_report(None, 9_000, 0);
        let clock = NodeClock::with_report(Some(clock), 8_000, PERIOD_MS);
        assert_eq!(clock.difference(), 9_000);
        assert_eq!(NodeClock::with_report(Some(clock), 8_000, 2 * PERIOD_MS).difference(), 8_000);
    }

    #[test]
    fn a_new_leader_announces_the_stored_clock_only_if_the_nodes_stay_silent() {
        for (now, reports, expected) in [
            (VOTE_MS, &[(1, 9_000_000)][..], None),
            (FIRST_ANNOUNCEMENT_MS, &[(1, 9_000_000)], Some(50_100)),
            (0, &[(1, 9_000_000), (2, 60_000), (3, 60_000)], Some(60_000)),
        ] {
            let mut clock = ClockOffset::new(0, Some(ClockReading { offset: 50_000, error_ms: Some(0) }));
            clock.set_node_count(3);
            clock.set_sessions(&[1, 2, 3]);
            after_reports(&mut clock, now, reports, true);
            assert_eq!([clock.take_announcement(), clock.take_announcement()], [expected, None]);
        }
    }

    #[test]
    fn a_silent_node_loses_its_vote() {
        let mut clock = ClockOffset::new(0, None);
        clock.set_node_count(3);
        clock.set_sessions(&[1, 2, 3]);
        after_reports(&mut clock, 0, &[(1, 1_100), (2, 1_100), (3, 9_000_000)], true);
        let in_doubt = Command::SetClock(Some(ClockReading { offset: 21_000, error_ms: None }));
        assert_eq!(after_reports(&mut clock, 20_000, &[(1, 21_100), (2, 9_000_000)], true), Some(in_doubt));
    }

    #[test]
    fn one_wrong_clock_among_three_nodes_decides_nothing() {
        let (stored, right, ahead, behind) = (50_000, 60_100, 9_000_100, 100);
        for (reports, offset, error_ms) in [
            (&[(1, right), (2, ahead), (3, right + 5)][..], 60_005, Some(0)),
            (&[(1, behind), (2, right), (3, right + 5)], 60_000, Some(0)),
            (&[(1, right), (2, right + 700)], 60_000, Some(700)),
            (&[(1, right), (2, ahead)], 60_000, None),
            (&[(1, behind), (2, right)], stored, None),
            (&[(1, ahead)], stored, None),
            (&[(1, right), (2, ahead), (4, ahead)], 60_000, None),
        ] {
            let mut clock = ClockOffset::new(0, Some(ClockReading { offset: stored, error_ms: Some(0) }));
            clock.set_node_count(3);
            clock.set_sessions(&[1, 2, 3]);
            assert_eq!(after_reports(&mut clock, 0, &[], true), None, "the leader waits for the nodes");
            let expected = Command::SetClock(Some(ClockReading { offset, error_ms }));
            assert_eq!(after_reports(&mut clock, VOTE_MS, reports, true), Some(expected), "{reports:?}");
        }
    }
}
