//! Limits the concurrent requests to one authorization backend. Each request in flight takes one *place*.
//! Requests come from clients that wait for their rights, and from *rechecks* of the rights of connected clients.
//!
//! A backend keeps working on a request that wrs has given up. If a timeout freed the request's place, retries would fill the backend's
//! queue until no response came in time. So a client's request that passes its `timeout` becomes *overdue*, and keeps its place.
//!
//! - Each late response lowers the limit for clients by one, and each timely one raises it by a half. The backend's queue thus shrinks
//!   until responses are timely, which a client needs if it has a new token for each attempt. A hang changes nothing.
//! - Overdue requests and the *retries* of users whose last request has timed out are *doubtful*. First attempts can always use a quarter
//!   of the limit despite them, and rechecks their own share. If no place is free, a first attempt or a recheck takes that of the oldest
//!   overdue request. So a tenant for whom the backend hangs locks nobody out.
//! - A user keeps only a few overdue requests.
//! - A request that a much later one has overtaken is not in a queue, but slow by itself. It is cancelled once it is overdue. Otherwise a few
//!   slow users would hold the places, or the backend's database connections, that all others need.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use crate::base::boxed_map::BoxedMap;
use crate::base::time::Time;

/// The most requests in flight to one URL.
const PLACES_MAX: usize = 64;
/// The lowest limit for clients. With less, a few users whose requests are slow would delay all others.
const LIMIT_MIN: usize = 16;
/// The most places that rechecks use.
const RECHECKS_MAX: usize = PLACES_MAX / 2;
const OVERDUE_PER_USER_MAX: usize = 4;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    First,
    Retry,
    Recheck,
}

/// A request that has got a place.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Start {
    pub(super) number: u64,
    /// The overdue request that has lost this place, and must be cancelled.
    pub(super) replaces: Option<u64>,
}

/// The requests to one URL, by their numbers. A lower number is older.
#[derive(Debug, Default)]
pub(super) struct Places {
    queued: BTreeSet<u64>,
    queued_retries: BTreeSet<u64>,
    queued_rechecks: BTreeSet<u64>,
    sent: BTreeSet<u64>,
    sent_rechecks: BTreeSet<u64>,
    /// The user of each request in `sent` that is overdue.
    overdue: BoxedMap<u64, Arc<str>>,
    /// The requests in `sent` that are retries or overdue.
    doubtful: BTreeSet<u64>,
    /// How far the limit for clients is below [`PLACES_MAX`], in half places.
    reduction: usize,
    /// When the newest request that has got a response was sent.
    newest_answered: Option<Time>,
}

impl Places {
    pub(super) fn enqueue(&mut self, number: u64, kind: Kind) {
        self.queue_of(kind).insert(number);
    }

    fn queue_of(&mut self, kind: Kind) -> &mut BTreeSet<u64> {
        match kind {
            Kind::First => &mut self.queued,
            Kind::Retry => &mut self.queued_retries,
            Kind::Recheck => &mut self.queued_rechecks,
        }
    }

    /// Takes the oldest request that may start, and counts it as sent.
    pub(super) fn start_next(&mut self) -> Option<Start> {
        let is_full = self.sent.len() + self.sent_rechecks.len() >= PLACES_MAX;
        let replaces = if is_full { Some(*self.overdue.keys().next()?) } else { None };
        let has_room = !is_full && self.sent.len() < self.limit();
        let may_start = [
            (Kind::First, has_room || self.sent.len() - self.doubtful.len() < self.limit() / 4),
            // While requests hang, this leaves first attempts a free place, so they need not wait for one to become overdue.
            (Kind::Retry, has_room && self.doubtful.len() < PLACES_MAX - PLACES_MAX / 4),
            (Kind::Recheck, self.sent_rechecks.len() < RECHECKS_MAX),
        ];
        let kinds = may_start.into_iter().filter_map(|(kind, may_start)| may_start.then_some(kind));
        let oldest = kinds.filter_map(|kind| Some((*self.queue_of(kind).first()?, kind)));
        let (number, kind) = oldest.min_by_key(|(number, _)| *number)?;
        if let Some(overdue) = replaces {
            self.remove(overdue);
        }
        self.queue_of(kind).remove(&number);
        if kind == Kind::Recheck { &mut self.sent_rechecks } else { &mut self.sent }.insert(number);
        self.doubtful.extend((kind == Kind::Retry).then_some(number));
        Some(Start { number, replaces })
    }

    fn limit(&self) -> usize {
        PLACES_MAX - self.reduction.div_ceil(2)
    }

    /// A request has passed its timeout. Returns whether it keeps its place. If not, it must be cancelled.
    ///
    /// A user's older requests are the ones that stay, because the backend will respond to them first.
    pub(super) fn keep_overdue(&mut self, number: u64, user: &Arc<str>) -> bool {
        let of_user = self.overdue.values().filter(|other| *other == user).count();
        let is_kept = self.sent.contains(&number) && of_user < OVERDUE_PER_USER_MAX;
        if is_kept {
            self.overdue.insert(number, user.clone());
            self.doubtful.insert(number);
        }
        is_kept
    }

    /// Whether the backend has responded to a request that was sent at least half a timeout later.
    pub(super) fn is_overtaken(&self, sent_at: Time, timeout: Duration) -> bool {
        self.newest_answered >= Some(sent_at + timeout / 2)
    }

    /// An overdue request has got a response. An error counts too, because a backend with a deadline reports its backlog that way.
    pub(super) fn lower_limit(&mut self) {
        self.reduction = (self.reduction + 2).min(2 * (PLACES_MAX - LIMIT_MIN));
    }

    /// A quick error may come from a gateway, so only a valid response shows that the backend keeps up.
    pub(super) fn on_valid_response(&mut self, sent_at: Time, is_late: bool) {
        self.newest_answered = self.newest_answered.max(Some(sent_at));
        self.reduction = self.reduction.saturating_sub(usize::from(!is_late));
    }

    pub(super) fn remove(&mut self, number: u64) {
        let Places { queued, queued_retries, queued_rechecks, sent, sent_rechecks, doubtful, .. } = self;
        for set in [queued, queued_retries, queued_rechecks, sent, sent_rechecks, doubtful] {
            set.remove(&number);
        }
        self.overdue.remove(&number);
    }

    pub(super) fn overdue(&self) -> impl Iterator<Item = u64> {
        self.overdue.keys().copied()
    }

    /// The requests in flight, including the overdue ones.
    pub(super) fn sent(&self) -> impl Iterator<Item = u64> {
        self.sent.iter().chain(&self.sent_rechecks).copied()
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;

    /// Queues these requests, and returns all that start.
    fn start(places: &mut Places, numbers: Range<u64>, kind: Kind) -> Vec<Start> {
        for number in numbers {
            places.enqueue(number, kind);
        }
        std::iter::from_fn(|| places.start_next()).collect()
    }

    fn respond(places: &mut Places, count: usize, is_late: bool) {
        for _ in 0..count {
            if is_late { places.lower_limit() } else { places.on_valid_response(Time::ZERO, false) }
        }
    }

    #[test]
    fn late_responses_lower_the_limit_by_one_and_timely_ones_raise_it_by_a_half() {
        let mut places = Places::default();
        for (count, is_late, limit) in [
            (9, false, 64),
            (1, true, 63),
            (46, true, 17),
            (9, true, 16),
            (1, false, 16),
            (1, false, 17),
            (93, false, 63),
            (9, false, 64),
        ] {
            respond(&mut places, count, is_late);
            assert_eq!(start(&mut places, 0..100, Kind::First).len(), limit);
            (0..100).for_each(|number| places.remove(number));
        }
    }

    #[test]
    fn an_overdue_request_keeps_its_place_and_a_hang_leaves_the_limit() {
        let mut places = Places::default();
        assert_eq!(start(&mut places, 0..64, Kind::First).len(), 64);
        assert!((0..64).all(|number| places.keep_overdue(number, &number.to_string().into())));
        assert_eq!(start(&mut places, 64..200, Kind::Retry), []);
        (0..64).for_each(|number| places.remove(number));
        assert_eq!(start(&mut places, 0..0, Kind::Retry).len(), 48);
    }

    #[test]
    fn first_attempts_take_back_only_a_quarter_of_the_places() {
        let mut places = Places::default();
        start(&mut places, 0..64, Kind::First);
        assert!((0..64).all(|number| places.keep_overdue(number, &number.to_string().into())));
        let started = start(&mut places, 64..100, Kind::First);
        assert!(started.into_iter().eq((0..16).map(|old| Start { number: 64 + old, replaces: Some(old) })));
    }

    #[test]
    fn a_user_keeps_four_overdue_requests_and_a_recheck_none() {
        let (mut places, ada) = (Places::default(), "ada".into());
        start(&mut places, 0..7, Kind::First);
        start(&mut places, 7..8, Kind::Recheck);
        assert!(!places.keep_overdue(7, &ada));
        assert_eq!([0, 1, 2, 3, 4].map(|number| places.keep_overdue(number, &ada)), [true, true, true, true, false]);
        assert!(places.keep_overdue(5, &"bob".into()));
        places.remove(0);
        assert!(places.keep_overdue(6, &ada));
    }

    #[test]
    fn a_recheck_replaces_the_oldest_overdue_request_only_if_no_place_is_free() {
        let mut places = Places::default();
        start(&mut places, 0..63, Kind::First);
        assert!([9, 5].iter().all(|number| places.keep_overdue(*number, &"ada".into())));
        assert_eq!(start(&mut places, 63..64, Kind::Recheck), [Start { number: 63, replaces: None }]);
        assert_eq!(start(&mut places, 64..70, Kind::First), []);
        let replacing = [(70, 5), (71, 9)].map(|(number, overdue)| Start { number, replaces: Some(overdue) });
        assert_eq!(start(&mut places, 70..73, Kind::Recheck), replacing);
        assert_eq!(places.sent().count(), 64);
    }

    #[test]
    fn at_the_lowest_limit_rechecks_and_clients_leave_each_other_their_places() {
        for order in [[(Kind::Recheck, 32), (Kind::Retry, 16)], [(Kind::Retry, 16), (Kind::Recheck, 32)]] {
            let mut places = Places::default();
            respond(&mut places, 100, true);
            for ((kind, count), numbers) in order.into_iter().zip([0..100, 100..200]) {
                assert_eq!(start(&mut places, numbers, kind).len(), count);
            }
        }
    }
}
