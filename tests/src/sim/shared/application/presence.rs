//! The truth about who is in which room, and the checks of what presence and occupancy show.

use std::collections::BTreeMap;

use super::stage::{Check, LAG, Stage, ensure};

pub(crate) const ROOMS: usize = 3;
pub(crate) const USERS: usize = 7;
/// Stands for any user: the room is occupied.
pub(crate) const ANYBODY: usize = USERS;
/// The time between a departure and its `leave`.
pub(crate) const LINGER: u64 = 3_000;
/// The users of a relay that is killed or stalls leave within this time.
pub(crate) const EVICTION: u64 = 15_000;
/// A shorter absence causes no event. The rest of [`LINGER`] is for the packets of the return.
const ABSENCE_MIN: u64 = 2_300;

/// A shorter visit can end before the other relays have seen it, so it need not delay a `leave`.
const VISIT_MIN: u64 = 600;

/// The users in a room, and [`ANYBODY`], as bits.
pub(crate) type Users = u16;

pub(crate) fn user_name(user: usize) -> String {
    format!("u{user}")
}

pub(crate) fn parse_user(name: &serde_json::Value) -> usize {
    name.as_str().map_or(ANYBODY, |name| name[1..].parse().unwrap())
}

/// One subscription to a room.
pub(crate) struct Visit {
    pub room: usize,
    pub user: usize,
    pub relay: usize,
    /// When it was confirmed, or when its relay has returned.
    pub opened: Option<u64>,
    /// Whether the engine must have learned of it.
    pub is_known: bool,
    /// Once it has ended: until when its state may be shown, and until when its user.
    pub ends: Option<(u64, u64)>,
    /// The visit's latest state, and when that was set.
    pub state: Option<(u64, u64)>,
}

impl Visit {
    /// Until when its state may be shown, and until when its user.
    fn limits(&self, stage: &Stage) -> (u64, u64) {
        // Permitted by docs/spec/relays.md#when-relays-or-the-engine-fail: the users of a killed or stalled relay stay for up to 15
        // seconds.
        let evicted = stage.isolated.get(&self.relay).map(|since| (since + EVICTION, since + EVICTION));
        let removed = stage.removed.get(&self.relay).map(|until| (*until, *until));
        evicted.or(self.ends.map(|ends| removed.unwrap_or(ends))).unwrap_or((u64::MAX, u64::MAX))
    }
}

#[derive(Clone, Copy, Default)]
struct Record {
    /// When the user last had a subscription for certain.
    present: u64,
    /// When the user last had a subscription that had lasted [`VISIT_MIN`].
    seen: u64,
    /// When the user last had one that had just ended.
    lingering: Option<u64>,
    /// When the user last had none.
    missing: u64,
    /// When the user had last been absent for long enough to leave.
    absent: u64,
    /// When the user could last be shown.
    possible: Option<u64>,
}

#[derive(Default)]
pub(crate) struct ExpectedPresence {
    pub visits: BTreeMap<u64, Visit>,
    /// Who must be shown in each room, and who may be.
    required: [Users; ROOMS],
    allowed: [Users; ROOMS],
    records: [[Record; USERS + 1]; ROOMS],
}

impl ExpectedPresence {
    pub(crate) fn update(&mut self, stage: &Stage) {
        let now = stage.now();
        let mut present = [0; ROOMS];
        let mut seen = [0; ROOMS];
        self.visits.retain(|_, visit| visit.ends.is_none() || now <= visit.limits(stage).1);
        self.required = Default::default();
        self.allowed = Default::default();
        for visit in self.visits.values_mut() {
            if stage.is_isolated(visit.relay) {
                visit.opened = visit.opened.map(|_| now);
                visit.is_known = false;
                // Its relay may return before it is evicted.
                visit.ends = visit.ends.map(|_| (now + LAG, now + LINGER + LAG));
            }
            let opened = visit.opened.filter(|_| visit.ends.is_none() && stage.serving.contains(&visit.relay));
            visit.is_known = opened.is_some_and(|at| visit.is_known || stage.is_overdue(at, stage.due.arrivals));
            let bits = |applies: bool| if applies { 1 << visit.user | 1 << ANYBODY } else { 0 };
            present[visit.room] |= bits(visit.is_known || opened.is_some() && now > stage.due.arrivals);
            // Permitted by docs/spec/relays.md#presence-on-relays: a list can briefly lack a new connection on another relay.
            seen[visit.room] |=
                bits(visit.is_known || opened.is_some_and(|at| now >= at.max(stage.due.arrivals) + VISIT_MIN));
            if visit.ends.is_some() {
                for user in [visit.user, ANYBODY] {
                    self.records[visit.room][user].lingering = Some(now);
                }
            }
            self.required[visit.room] |= bits(visit.is_known);
            self.allowed[visit.room] |= bits(now <= visit.limits(stage).1);
        }
        for (room, records) in self.records.iter_mut().enumerate() {
            for (user, record) in records.iter_mut().enumerate() {
                let is_present = present[room] >> user & 1 == 1;
                if now - if is_present { record.present } else { record.seen } >= ABSENCE_MIN {
                    record.absent = now;
                }
                if seen[room] >> user & 1 == 1 {
                    record.seen = now;
                }
                if is_present {
                    record.present = now;
                } else {
                    record.missing = now;
                }
                if self.allowed[room] >> user & 1 == 1 {
                    record.possible = Some(now);
                }
            }
        }
    }

    /// Checks a list of a room's users. Only the bits in `shown` can be in it.
    pub(crate) fn check_list(&self, stage: &Stage, room: usize, list: Users, shown: Users) -> Check {
        let (missing, surplus) = (self.required[room] & shown & !list, list & !self.allowed[room]);
        ensure!(missing == 0 || stage.now() <= stage.due.arrivals, "room {room} lacks user {}", missing.ilog2());
        ensure!(surplus == 0 || stage.now() <= stage.due.departures, "room {room} still has user {}", surplus.ilog2());
        Ok(())
    }

    /// Checks the states that a subscriber knows, each as its visit and its number.
    pub(crate) fn check_states(&self, stage: &Stage, room: usize, states: &[(u64, u64)]) -> Check {
        for (id, visit) in self.visits.iter().filter(|(_, visit)| visit.room == room && visit.is_known) {
            if let Some((number, _)) = visit.state.filter(|(_, set)| stage.is_overdue(*set, stage.due.arrivals)) {
                ensure!(states.contains(&(*id, number)), "visit {id} of user {} lacks its state {number}", visit.user);
            }
        }
        for (id, _) in states.iter().filter(|_| stage.now() > stage.due.departures) {
            let is_current = self.visits.get(id).is_some_and(|visit| stage.now() <= visit.limits(stage).0);
            ensure!(is_current, "the state of visit {id} outlives it");
        }
        Ok(())
    }

    /// Whether a user has closed a connection around a reset. Its row can come and go before another relay has written its own again.
    pub(crate) fn has_closed_around_reset(&self, stage: &Stage, room: usize, user: usize) -> bool {
        stage.has_reset_rows()
            && stage.now() <= stage.due.last()
            && self.records[room][user].lingering.is_some_and(|at| at >= stage.failed_at)
    }

    /// Checks an arrival or a departure that a client of `relay` receives.
    pub(crate) fn check_change(&self, stage: &Stage, relay: usize, room: usize, user: usize, arrives: bool) -> Check {
        let may_be_late = stage.now() <= stage.due.arrivals.max(stage.due.departures) + LAG || stage.is_isolated(relay);
        let earliest = if may_be_late { stage.failed_at.min(stage.now()) } else { stage.now() }.saturating_sub(LAG);
        let record = self.records[room][user];
        // Permitted by docs/spec/relays.md#presence-on-relays: a relay that has just returned can lack the new connections on others.
        let is_unaware =
            may_be_late && stage.last_isolated == Some(relay) && record.missing + LINGER + LAG >= stage.failed_at;
        let is_true = if arrives {
            record.possible.is_some_and(|at| at >= earliest)
        } else {
            record.absent >= earliest || is_unaware
        };
        // Permitted by docs/spec/relays.md#when-relays-or-the-engine-fail: users can seem to leave if their relay lacks the engine for 8
        // seconds, as when failures overlap.
        ensure!(
            is_true || stage.is_storm && !arrives,
            "user {user} has not {} room {room}",
            if arrives { "entered" } else { "left" }
        );
        Ok(())
    }
}
