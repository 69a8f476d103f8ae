//! Leases: how long this node may serve, and which nodes the leader considers live.
//!
//! A lease starts when the node sent its request, and expires no later than the leader's own lease. The leader's lease
//! expires before another leader can be elected. So by the time a leader proposes to end a session, that session has
//! stopped serving, whichever leader granted its lease.
//!
//! An expired lease permits an eviction, but the leader first gives the node time to reconnect. Only the leader waits, and
//! a later eviction is always safe, so the nodes need not agree on that time.
//!
//! Invariant: a `Gone` is never applied while its session still holds a lease.
//!
//! A *session* is one continuous period in which a node is live, and `Gone` is the log entry that ends it, which *evicts* the node.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use super::contact::Contact;
use super::membership::MembershipState;
use crate::base::boxed_map::BoxedMap;
use crate::base::id::{NodeId, NodeSession};
use crate::base::time::Time;
use crate::model::members::NodeChange;
use crate::settings::Config;

/// How many recent lease requests are kept with their send times.
const REQUESTS_MAX: usize = 32;
/// How long a new leader waits at least for a session that it has not heard from.
const GRACE: Duration = Duration::from_millis(300);
/// The longest wait for a lost link. It covers a handshake whose first packet is lost, which TCP repeats after a second.
const RECONNECT_MAX: Duration = Duration::from_millis(1_500);
/// How long a node without a leader keeps its session. It limits the age of the messages that wait on its links.
const OUTAGE_MAX: Duration = Duration::from_secs(300);
/// How long a report of an unreachable node remains valid.
const REPORT_TTL: Duration = Duration::from_secs(3);

/// The timeouts that are derived from the configuration.
#[derive(Clone, Copy, Debug)]
pub(super) struct Timeouts {
    /// The interval between the leader's heartbeats.
    pub(super) heartbeat: Duration,
    /// The maximum duration of a lease.
    pub(super) lease: Duration,
    /// How long the leader waits for a node after the link to it was closed or has timed out. A killed process closes its
    /// links at once, and the leader waits at least this long for its lease anyway.
    pub(super) reconnect: Duration,
    /// How long the leader waits for a lease request from a node that has a link or is reconnecting. In that time a
    /// silent link times out and is replaced, and the node gets a heartbeat and responds.
    silence_max: Duration,
    /// How long after its lease has expired a node closes its clients.
    pub(super) self_eviction: Duration,
    /// The timeout for a proposed change.
    pub(super) change: Duration,
    /// How long a disk may take to respond. After that, the node's lease is not renewed, and it is evicted when the last
    /// one expires. A disk that recovers before then causes no eviction.
    pub(super) disk: Duration,
}

impl Timeouts {
    pub(super) fn of(config: &Config) -> Self {
        let lease = config.election_timeout_min * 3 / 4;
        let reconnect = Timeouts::margin(lease).saturating_sub(config.heartbeat).min(RECONNECT_MAX);
        let silence_max = config.election_timeout_min + reconnect + config.heartbeat * 2;
        Timeouts {
            heartbeat: config.heartbeat,
            lease,
            reconnect,
            silence_max,
            self_eviction: config.out_after(),
            // A change can wait for an election, or for the eviction of a silent node.
            change: (config.election_timeout_max + Duration::from_secs(2)).max(silence_max + GRACE),
            disk: config.election_timeout_min * 3 / 8,
        }
    }

    /// How long after a renewal the lease has definitely expired.
    pub(super) fn lease_with_margin(&self) -> Duration {
        Timeouts::margin(self.lease)
    }

    /// How long the leader waits before it evicts a session that was granted a lease of this length. It adds 10 % for
    /// clock drift, and a margin for a stalled event loop.
    fn margin(length: Duration) -> Duration {
        length + length / 10 + Duration::from_millis(100)
    }
}

/// This node's own lease.
#[derive(Debug, Default)]
pub(super) struct Lease {
    until: Time,
    /// Whether the current session has ever held a lease.
    was_held: bool,
    /// The expiry that was last reported to the shards.
    published: Time,
    /// When this node last had no leader to ask.
    leaderless_at: Time,
    /// The expiry of the last lease that [`Lease::take_loss`] has reported.
    lost: Time,
    last_round: u64,
    /// Recent requests: the request number, the leader it was sent to, and the send time.
    requests: VecDeque<(u64, NodeSession, Time)>,
}

impl Lease {
    /// Records a lease request that is sent to `leader` now. Returns the request number.
    pub(super) fn request(&mut self, now: Time, leader: NodeSession) -> u64 {
        self.last_round += 1;
        if self.requests.len() >= REQUESTS_MAX {
            self.requests.pop_front();
        }
        self.requests.push_back((self.last_round, leader, now));
        self.last_round
    }

    /// Extends the lease to `length` after the time at which request `round` was sent.
    pub(super) fn extend(&mut self, from: NodeSession, round: u64, length: Duration) {
        let sent = self.requests.iter().find(|(number, leader, _)| *number == round && *leader == from);
        if let Some((_, _, at)) = sent {
            self.until = self.until.max(*at + length);
        }
    }

    /// Sets the lease of a leader. No other leader can be elected before `until`.
    pub(super) fn set_until(&mut self, until: Time) {
        self.until = until;
    }

    /// Ends the lease now. This node is transferring leadership, so another may become leader at any time.
    pub(super) fn revoke(&mut self, now: Time) {
        self.until = self.until.min(now);
    }

    /// Clears the lease for a new session.
    pub(super) fn reset(&mut self) {
        self.until = Time::ZERO;
        self.was_held = false;
        self.requests.clear();
    }

    /// Returns the expiry of the lease if it differs from the one last reported to the shards. `live` is whether the
    /// current session is live.
    pub(super) fn take_update(&mut self, live: bool) -> Option<Time> {
        let until = if live { self.until } else { Time::ZERO };
        self.was_held |= until > Time::ZERO;
        (until != self.published).then(|| {
            self.published = until;
            until
        })
    }

    /// Records that there is no leader to ask for a lease.
    pub(super) fn note_no_leader(&mut self, now: Time) {
        self.leaderless_at = now;
    }

    /// Returns when the current session ends unless its lease is renewed. Without a leader the node cannot know whether it was
    /// evicted, so it keeps its session and its histories until the log says so.
    pub(super) fn session_deadline(&self, timeouts: &Timeouts) -> Option<Time> {
        (self.was_held && self.until < Time::MAX).then(|| {
            let outage = self.leaderless_at.since(self.until);
            self.until + outage.min(OUTAGE_MAX) + timeouts.self_eviction
        })
    }

    /// Returns true once when the lease has been expired for so long that the shards must close their clients.
    pub(super) fn take_loss(&mut self, now: Time, timeouts: &Timeouts) -> bool {
        let is_lost = self.published > Time::ZERO && now.since(self.published) >= timeouts.self_eviction;
        is_lost && std::mem::replace(&mut self.lost, self.published) != self.published
    }

    /// Whether the loss of the current lease has been reported, and no other has followed.
    pub(super) fn is_lost(&self) -> bool {
        self.published > Time::ZERO && self.lost == self.published
    }

    /// Returns the expiry of the last lease.
    pub(super) fn until(&self) -> Time {
        self.until
    }

    /// Whether the current session has ever held a lease.
    pub(super) fn was_held(&self) -> bool {
        self.was_held
    }

    /// Whether the lease is valid at `now`.
    pub(super) fn holds(&self, now: Time) -> bool {
        now < self.published
    }

    /// Returns the expiry that was last reported to the shards.
    pub(super) fn published(&self) -> Time {
        self.published
    }
}

/// The leader's record of one session's lease.
#[derive(Debug)]
pub(super) struct LeaseRecord {
    /// The time by which the lease has definitely expired, allowing for clock drift.
    until: Time,
    /// When the session last asked for a lease, or when this leader began to expect that.
    requested_at: Time,
    /// The session's applied index.
    applied: u64,
    /// Whether the leader has stopped renewing the lease.
    is_revoked: bool,
    /// Whether the end of the session has been proposed.
    is_ending: bool,
}

impl LeaseRecord {
    fn new(requested_at: Time, until: Time, applied: u64) -> Self {
        LeaseRecord { until, requested_at, applied, is_revoked: false, is_ending: false }
    }
}

/// The leader's state for its current term.
#[derive(Debug)]
pub(super) struct Leadership {
    pub(super) term: u64,
    since: Time,
    /// The first index of this term. Until it is applied, the member table may be stale.
    pub(super) start: u64,
    /// Whether leadership was transferred to this node, so that leases from the previous leader may still be valid.
    was_transferred: bool,
    /// Whether this leader has held a lease of its own.
    pub(super) had_lease: bool,
    sessions: BoxedMap<NodeSession, LeaseRecord>,
    /// Nodes that want to become live, each with its session and the index that it must apply first.
    applicants: BoxedMap<NodeId, (NodeSession, u64)>,
    /// Sessions that have been proposed as live.
    proposed: BTreeSet<NodeSession>,
    /// Reports of unreachable nodes: the time of the last report for each pair of reporter and subject.
    unreachable: BTreeMap<(NodeSession, NodeSession), Time>,
    /// Sessions with a failing disk or a stalled shard. A node repeats this report before each `Alive`, and the value is whether it has
    /// done so since the last one.
    unhealthy: BoxedMap<NodeSession, bool>,
    /// Whether this leader has started to transfer leadership because it is unhealthy.
    pub(super) is_stepping_down: bool,
    /// The index that all live nodes have applied, as last broadcast.
    confirmed: u64,
    /// The index of the last eviction. No earlier index is confirmed from then on, so a node that learns that a change is confirmed
    /// also knows who has missed it.
    pub(super) last_eviction: u64,
    /// Membership changes that Raft has not accepted yet.
    pub(super) queued_changes: VecDeque<NodeChange>,
    pub(super) membership: MembershipState,
    pub(super) contact: Contact,
}

impl Leadership {
    pub(super) fn new(now: Time, term: u64, start: u64, was_transferred: bool) -> Self {
        Leadership {
            term,
            since: now,
            start,
            was_transferred,
            had_lease: false,
            sessions: BoxedMap::new(),
            applicants: BoxedMap::new(),
            proposed: BTreeSet::new(),
            unreachable: BTreeMap::new(),
            unhealthy: BoxedMap::new(),
            is_stepping_down: false,
            confirmed: 0,
            last_eviction: 0,
            queued_changes: VecDeque::new(),
            membership: MembershipState::default(),
            contact: Contact::new(now),
        }
    }

    fn record(&mut self, session: NodeSession, timeouts: &Timeouts) -> &mut LeaseRecord {
        let until = if self.was_transferred { self.since + Timeouts::margin(timeouts.lease) } else { self.since };
        self.sessions.entry(session).or_insert(LeaseRecord::new(self.since, until, 0))
    }

    /// Handles a lease request from a live node. Returns the length of the lease, measured from the request, or `None`
    /// if none is granted. `own` is the expiry of the leader's own lease. If the leader has none yet, the node is given
    /// time to repeat its request.
    pub(super) fn renew(
        &mut self,
        now: Time,
        session: NodeSession,
        applied: u64,
        own: Option<Time>,
        timeouts: &Timeouts,
    ) -> Option<Duration> {
        let length = timeouts.lease.min(own.unwrap_or(now).since(now));
        let record = self.record_applied(session, applied, timeouts);
        if record.is_revoked {
            return None;
        }
        record.requested_at = now;
        // The lease is short if the leader's own is about to expire. The node still gets the full time to renew it.
        record.until = record.until.max(now + Timeouts::margin(timeouts.lease));
        (!length.is_zero()).then_some(length)
    }

    /// Records the applied index of a live node.
    pub(super) fn record_applied(
        &mut self,
        session: NodeSession,
        applied: u64,
        timeouts: &Timeouts,
    ) -> &mut LeaseRecord {
        let record = self.record(session, timeouts);
        record.applied = record.applied.max(applied);
        record
    }

    /// Records that a node is unhealthy. The report applies to the node's next `Alive`.
    pub(super) fn report_unhealthy(&mut self, session: NodeSession) {
        self.unhealthy.insert(session, true);
    }

    /// Handles an `Alive`. Returns whether the node reported just before it that it is unhealthy.
    pub(super) fn take_unhealthy_report(&mut self, session: NodeSession) -> bool {
        let was_reported = self.unhealthy.get_mut(&session).is_some_and(std::mem::take);
        if !was_reported {
            self.unhealthy.remove(&session);
        }
        was_reported
    }

    /// Whether a node is healthy, according to its reports.
    pub(super) fn is_healthy(&self, session: NodeSession) -> bool {
        !self.unhealthy.contains_key(&session)
    }

    /// Returns the applied index that a live node last reported.
    pub(super) fn applied(&self, session: NodeSession) -> Option<u64> {
        self.sessions.get(&session).map(|record| record.applied)
    }

    /// Handles a node's request to become live under a new session. Returns whether to propose that now. The node must
    /// first apply everything that was committed at its first request, so that it notices if this session has already
    /// been ended.
    pub(super) fn request_live(&mut self, node: NodeId, session: NodeSession, applied: u64, commit: u64) -> bool {
        let ask = self.applicants.entry(node).or_insert((session, commit));
        if ask.0 != session {
            *ask = (session, commit);
        }
        applied >= ask.1 && self.proposed.insert(session)
    }

    /// Returns whether to propose the leader's own session as live. Returns true once per session.
    pub(super) fn claim_own_session(&mut self, session: NodeSession) -> bool {
        self.proposed.insert(session)
    }

    /// Starts tracking a session that has become live.
    pub(super) fn add_session(
        &mut self,
        now: Time,
        node: NodeId,
        session: NodeSession,
        applied: u64,
        timeouts: &Timeouts,
    ) {
        self.applicants.remove(&node);
        self.proposed.remove(&session);
        // The session has no lease yet, so allow it time to request one.
        let until = now + Timeouts::margin(timeouts.lease);
        self.sessions.insert(session, LeaseRecord::new(now, until, applied));
    }

    /// Stops tracking a session that has ended.
    pub(super) fn remove_session(&mut self, node: Option<NodeId>, session: NodeSession) {
        // A node counts the time until it closes its clients from the end of its lease, and not from its eviction.
        if let Some(record) = self.sessions.remove(&session).filter(|record| record.is_ending) {
            self.membership.lingering.backdate(session, record.until);
        }
        self.unhealthy.remove(&session);
        self.unreachable.retain(|(from, about), _| *from != session && *about != session);
        if let Some(node) = node {
            self.applicants.remove(&node);
        }
    }

    /// Stops renewing the session's lease.
    pub(super) fn stop_renewing(&mut self, session: NodeSession, timeouts: &Timeouts) {
        self.record(session, timeouts).is_revoked = true;
    }

    /// Whether the session's lease is no longer renewed.
    pub(super) fn is_revoked(&self, session: NodeSession) -> bool {
        self.sessions.get(&session).is_some_and(|record| record.is_revoked)
    }

    /// Ends a session without waiting for its lease to expire. Returns true if its end has not been proposed yet.
    pub(super) fn end_now(&mut self, session: NodeSession, timeouts: &Timeouts) -> bool {
        let record = self.record(session, timeouts);
        record.is_revoked = true;
        !std::mem::replace(&mut record.is_ending, true)
    }

    /// Whether a session may still get a lease, and has asked for one recently enough to be waited for.
    fn expects_request(&self, now: Time, session: NodeSession, timeouts: &Timeouts) -> bool {
        let requested_at = self.sessions.get(&session).map_or(self.since, |record| record.requested_at);
        now < requested_at + timeouts.silence_max && !self.is_revoked(session) && self.is_healthy(session)
    }

    /// Whether this leader is so new that a node's first request may just be late. After a transfer of leadership, the
    /// leases from the previous leader may also still be valid.
    fn awaits_first_requests(&self, now: Time, timeouts: &Timeouts) -> bool {
        now < self.since + GRACE || (self.was_transferred && now < self.since + timeouts.lease_with_margin())
    }

    /// Returns the sessions whose leases have expired and whose end must be proposed now. Each is returned once.
    /// `sessions` pairs each session with whether it has a link or may still reconnect.
    pub(super) fn take_expired(
        &mut self,
        now: Time,
        sessions: impl Iterator<Item = (NodeSession, bool)>,
        timeouts: &Timeouts,
    ) -> Vec<NodeSession> {
        let mut overdue = Vec::new();
        for (session, is_reachable) in sessions {
            // Its lease may have expired, but the node still has time to reconnect and ask for another.
            if is_reachable && self.expects_request(now, session, timeouts) {
                continue;
            }
            if !self.sessions.contains_key(&session) && self.awaits_first_requests(now, timeouts) {
                continue;
            }

            // Even a node without a link may serve until its lease expires.
            let record = self.record(session, timeouts);
            if now >= record.until && !record.is_ending {
                record.is_ending = true;
                record.is_revoked = true;
                overdue.push(session);
            }
        }
        overdue
    }

    /// Records that `from` cannot reach `about`.
    pub(super) fn report_unreachable(&mut self, now: Time, from: NodeSession, about: NodeSession) {
        if self.sessions.contains_key(&from) {
            self.unreachable.insert((from, about), now);
        }
    }

    /// Picks a session to evict so that the remaining ones can all reach each other. It is the one with the most broken
    /// links, and the highest `rank` breaks a tie. It is never `own`. A report is ignored if either side has no link
    /// to the leader or is already being evicted.
    pub(super) fn pick_partitioned<Rank: Ord>(
        &mut self,
        now: Time,
        own: NodeSession,
        linked: impl Fn(NodeSession) -> bool,
        rank: impl Fn(NodeSession) -> Rank,
    ) -> Option<NodeSession> {
        let sessions = &self.sessions;
        let stays = |session: NodeSession| {
            session == own || (linked(session) && sessions.get(&session).is_some_and(|record| !record.is_revoked))
        };
        self.unreachable.retain(|(from, about), at| now.since(*at) < REPORT_TTL && stays(*from) && stays(*about));
        let mut against: BoxedMap<NodeSession, BTreeSet<NodeSession>> = BoxedMap::new();
        for (from, about) in self.unreachable.keys() {
            against.entry(*from).or_default().insert(*about);
            against.entry(*about).or_default().insert(*from);
        }
        let worst = against
            .iter()
            .filter(|(session, _)| **session != own)
            .max_by_key(|(session, others)| (others.len(), rank(**session)))
            .map(|(session, _)| *session)?;
        self.unreachable.clear();
        Some(worst)
    }

    /// Returns the index that all live nodes have applied, as last broadcast.
    pub(super) fn confirmed(&self) -> u64 {
        self.confirmed
    }

    /// Returns the index that all of `sessions` have applied, if it has advanced. `own` is this node's applied index.
    pub(super) fn advance_confirmed(
        &mut self,
        own: u64,
        own_session: NodeSession,
        sessions: impl Iterator<Item = NodeSession>,
    ) -> Option<u64> {
        let of = |session: NodeSession| {
            if session == own_session { own } else { self.sessions.get(&session).map_or(0, |record| record.applied) }
        };
        let confirmed = sessions.map(of).min().unwrap_or(own).min(own);
        (confirmed > self.confirmed && confirmed >= self.last_eviction).then(|| {
            self.confirmed = confirmed;
            confirmed
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_before_the_leader_has_a_lease_delays_eviction() {
        let timeouts = Timeouts::of(&Config::default());
        let (now, follower) = (Time::ZERO + Duration::from_secs(9), NodeSession(3));
        let mut leadership = Leadership::new(now, 2, 1, false);
        assert_eq!(leadership.renew(now, follower, 0, None, &timeouts), None);
        let overdue = |leadership: &mut Leadership, at: Time| {
            leadership.take_expired(at, [(follower, false)].into_iter(), &timeouts)
        };
        assert_eq!(overdue(&mut leadership, now + timeouts.heartbeat), []);
        assert_eq!(
            overdue(&mut leadership, now + Timeouts::margin(timeouts.lease)),
            [follower],
            "the follower did not renew"
        );
    }

    #[test]
    fn a_linked_node_that_asks_for_no_lease_is_evicted() {
        let (timeouts, follower) = (Timeouts::of(&Config::default()), NodeSession(3));
        let mut leadership = Leadership::new(Time::ZERO, 2, 1, false);
        leadership.renew(Time::from_millis(1_000), follower, 0, Some(Time::MAX), &timeouts);
        let mut overdue =
            |ms| leadership.take_expired(Time::from_millis(ms), [(follower, true)].into_iter(), &timeouts);
        assert_eq!(overdue(5_000), []);
        assert_eq!(overdue(5_100), [follower]);
    }

    #[test]
    fn reports_about_a_node_that_the_leader_cannot_reach_are_ignored() {
        let config = Config::default();
        let (timeouts, now) = (Timeouts::of(&config), Time::ZERO + Duration::from_secs(9));
        let [own, survivor, dead] = [NodeSession(1), NodeSession(3), NodeSession(2)];
        let rank = |session: NodeSession| Some(NodeId(session.0));
        let mut leadership = Leadership::new(now, 2, 1, false);
        let until = Some(now + timeouts.lease);
        leadership.renew(now, survivor, 0, until, &timeouts);
        leadership.report_unreachable(now, survivor, dead);
        assert_eq!(leadership.pick_partitioned(now, own, |session| session != dead, rank), None);
        // A report about a node that is already being evicted is ignored too.
        leadership.renew(now, dead, 0, until, &timeouts);
        leadership.stop_renewing(dead, &timeouts);
        leadership.report_unreachable(now, survivor, dead);
        assert_eq!(leadership.pick_partitioned(now, own, |_| true, rank), None);
        // If two nodes cannot reach each other, the one with the higher id is evicted.
        leadership.renew(now, NodeSession(4), 0, until, &timeouts);
        leadership.report_unreachable(now, survivor, NodeSession(4));
        assert_eq!(leadership.pick_partitioned(now, own, |_| true, rank), Some(NodeSession(4)));
    }
}
