//! Leases: until when a node may decide and answer reads, and which nodes the leader counts as live.
//!
//! A lease counts from when the node asked for it, and ends before the leader's own. The leader's own ends before
//! another leader can be elected. So when the leader proposes the end of a life, that life has already stopped deciding,
//! whichever leader had given it its lease. Rule guarded: a `Gone` is never applied while that life still holds a lease.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use super::contact::Contact;
use super::membership::Comings;
use crate::base::id::{Life, NodeId};
use crate::base::time::Time;
use crate::config::Config;
use crate::model::members::NodeChange;

/// How many requests for a lease are remembered with the time when they were sent.
const ROUNDS_KEPT: usize = 32;
/// How long a new leader waits for a life that it neither hears nor has a link to.
const GRACE: Duration = Duration::from_millis(300);
/// How long a complaint about another node counts.
const COMPLAINT_LASTS: Duration = Duration::from_secs(3);

/// The durations that follow from the settings.
#[derive(Clone, Copy, Debug)]
pub(super) struct Spans {
    /// Between two heartbeats of the leader.
    pub(super) heartbeat: Duration,
    /// The longest lease.
    pub(super) lease: Duration,
    /// How long after its lease a node counts itself out.
    pub(super) out: Duration,
    /// How long a change may take.
    pub(super) change: Duration,
    /// How long a disk may owe an answer. A node whose disk is silent for longer asks for no lease, and so it is counted out about
    /// as soon as one that is silent itself; a disk that goes on before the last lease has ended costs nobody anything.
    pub(super) disk: Duration,
}

impl Spans {
    pub(super) fn of(config: &Config) -> Self {
        Spans {
            heartbeat: config.heartbeat,
            lease: config.election_timeout_min * 3 / 4,
            out: config.out_after(),
            change: config.election_timeout_max + Duration::from_secs(2),
            disk: config.election_timeout_min * 3 / 8,
        }
    }

    /// How long a node may be silent before the leader evicts it.
    pub(super) fn silence_max(&self) -> Duration {
        Spans::margin(self.lease)
    }

    /// How long the leader waits before it counts a life out that got a lease of this length. It adds a tenth for
    /// clocks that differ, and what a stalled loop may take.
    fn margin(length: Duration) -> Duration {
        length + length / 10 + Duration::from_millis(100)
    }
}

/// This node's own lease.
#[derive(Debug, Default)]
pub(super) struct Lease {
    until: Time,
    /// Whether there was one in this life.
    had: bool,
    /// What the shards know.
    told: Time,
    last_round: u64,
    /// The requests: their numbers, to which leader, and when.
    rounds: VecDeque<(u64, Life, Time)>,
}

impl Lease {
    /// Notes that the leader is asked for a lease now. Returns the request's number.
    pub(super) fn round(&mut self, now: Time, leader: Life) -> u64 {
        self.last_round += 1;
        if self.rounds.len() >= ROUNDS_KEPT {
            self.rounds.pop_front();
        }
        self.rounds.push_back((self.last_round, leader, now));
        self.last_round
    }

    /// The leader has granted a lease of this length.
    pub(super) fn granted(&mut self, from: Life, round: u64, length: Duration) {
        let sent = self.rounds.iter().find(|(number, leader, _)| *number == round && *leader == from);
        if let Some((_, _, at)) = sent {
            self.until = self.until.max(*at + length);
        }
    }

    /// This node leads, and no other can be elected before `until`.
    pub(super) fn leads(&mut self, until: Time) {
        self.until = until;
    }

    /// This node hands leadership over, so another may lead at any time.
    pub(super) fn revoke(&mut self, now: Time) {
        self.until = self.until.min(now);
    }

    /// A new life begins without a lease.
    pub(super) fn begin_anew(&mut self) {
        (self.until, self.had) = (Time::ZERO, false);
        self.rounds.clear();
    }

    /// Returns until when the node may decide, if that differs from what the shards were told. `live`: whether this
    /// life counts as live.
    pub(super) fn news(&mut self, live: bool) -> Option<Time> {
        let until = if live { self.until } else { Time::ZERO };
        self.had |= until > Time::ZERO;
        (until != self.told).then(|| {
            self.told = until;
            until
        })
    }

    /// When this life ends, unless it gets another lease.
    pub(super) fn out_at(&self, spans: &Spans) -> Option<Time> {
        (self.had && self.until < Time::MAX).then(|| self.until + spans.out)
    }

    /// Whether this life has ever held a lease.
    pub(super) fn was_held(&self) -> bool {
        self.had
    }

    /// Whether the lease holds now.
    pub(super) fn holds(&self, now: Time) -> bool {
        now < self.told
    }

    /// Until when the lease lasts, as the shards know it.
    pub(super) fn told(&self) -> Time {
        self.told
    }
}

/// What a leader knows of a life.
#[derive(Debug)]
pub(super) struct Held {
    /// From then on it holds no lease, whatever its clock says.
    until: Time,
    /// Up to which change it has applied the log.
    applied: u64,
    /// Whether it gets no further lease.
    dropped: bool,
    /// Whether its end has been proposed.
    ending: bool,
}

/// What a leader knows of the live nodes since its election.
#[derive(Debug)]
pub(super) struct Leading {
    pub(super) term: u64,
    since: Time,
    /// The first entry of its term. Before it is applied, the table of lives may be an old one.
    pub(super) start: u64,
    /// Whether an earlier leader's grants may still run: leadership was handed over, not lost.
    handed: bool,
    /// Whether this leader has held a lease of its own.
    pub(super) had_lease: bool,
    lives: BTreeMap<Life, Held>,
    /// Nodes that want to be live: under which life, and up to where they must have applied the log first.
    asks: BTreeMap<NodeId, (Life, u64)>,
    /// Lives that have been proposed as live.
    proposed: BTreeSet<Life>,
    /// Which life cannot reach which other, and when it said so.
    complaints: BTreeMap<(Life, Life), Time>,
    /// Lives whose disks do not work. The value is whether the node has said so since its last `Alive`: a node repeats
    /// it before each.
    ailing: BTreeMap<Life, bool>,
    /// Whether this leader has begun to let another lead.
    pub(super) makes_room: bool,
    /// Up to which change all live nodes have applied the log, as they were told last.
    everywhere: u64,
    /// Changes of the members that Raft has not taken yet.
    pub(super) unproposed: VecDeque<NodeChange>,
    pub(super) comings: Comings,
    pub(super) contact: Contact,
}

impl Leading {
    pub(super) fn new(now: Time, term: u64, start: u64, handed: bool) -> Self {
        Leading {
            term,
            since: now,
            start,
            handed,
            had_lease: false,
            lives: BTreeMap::new(),
            asks: BTreeMap::new(),
            proposed: BTreeSet::new(),
            complaints: BTreeMap::new(),
            ailing: BTreeMap::new(),
            makes_room: false,
            everywhere: 0,
            unproposed: VecDeque::new(),
            comings: Comings::default(),
            contact: Contact::new(now),
        }
    }

    fn held(&mut self, life: Life, spans: &Spans) -> &mut Held {
        let until = if self.handed { self.since + Spans::margin(spans.lease) } else { self.since };
        self.lives.entry(life).or_insert(Held { until, applied: 0, dropped: false, ending: false })
    }

    /// A live node asks for a lease. Returns the lease's length, counted from when the node asked; `None` if it gets
    /// none. `own` is the end of the leader's own lease. If that has none yet, whoever asks has time to do so again.
    pub(super) fn alive(
        &mut self,
        now: Time,
        life: Life,
        applied: u64,
        own: Option<Time>,
        spans: &Spans,
    ) -> Option<Duration> {
        let length = spans.lease.min(own.unwrap_or(now).since(now));
        let held = self.heard(life, applied, spans);
        if held.dropped {
            return None;
        }
        // A lease that is short because the leader's own is about to end must not shorten the node's time to ask again.
        held.until = held.until.max(now + Spans::margin(spans.lease));
        (!length.is_zero()).then_some(length)
    }

    /// A live node has applied the log up to here.
    pub(super) fn heard(&mut self, life: Life, applied: u64, spans: &Spans) -> &mut Held {
        let held = self.held(life, spans);
        held.applied = held.applied.max(applied);
        held
    }

    /// A node says that its disk does not work. Its next `Alive` belongs to that.
    pub(super) fn ails(&mut self, life: Life) {
        self.ailing.insert(life, true);
    }

    /// A node has sent an `Alive`. Returns whether it said just before that its disk does not work.
    pub(super) fn still_ails(&mut self, life: Life) -> bool {
        let said = self.ailing.get_mut(&life).is_some_and(std::mem::take);
        if !said {
            self.ailing.remove(&life);
        }
        said
    }

    /// Whether the disk of a node works, as far as the node has said.
    pub(super) fn is_sound(&self, life: Life) -> bool {
        !self.ailing.contains_key(&life)
    }

    /// Up to which change a live node has applied the log, by its own word.
    pub(super) fn applied(&self, life: Life) -> Option<u64> {
        self.lives.get(&life).map(|held| held.applied)
    }

    /// A node wants to be live under a new life. Returns whether to propose that now. The node must first have applied
    /// everything that was committed when it asked, so that it knows of its own end if that life had been live before.
    pub(super) fn asks(&mut self, node: NodeId, life: Life, applied: u64, commit: u64) -> bool {
        let ask = self.asks.entry(node).or_insert((life, commit));
        if ask.0 != life {
            *ask = (life, commit);
        }
        applied >= ask.1 && self.proposed.insert(life)
    }

    /// Returns whether the leader's own life is to be proposed now. True once for each life.
    pub(super) fn claim(&mut self, life: Life) -> bool {
        self.proposed.insert(life)
    }

    /// A life has begun.
    pub(super) fn began(&mut self, now: Time, node: NodeId, life: Life, applied: u64, spans: &Spans) {
        self.asks.remove(&node);
        self.proposed.remove(&life);
        // It has no lease yet, and gets some time to ask for one.
        let until = now + Spans::margin(spans.lease);
        self.lives.insert(life, Held { until, applied, dropped: false, ending: false });
    }

    /// A life has ended.
    pub(super) fn ended(&mut self, node: Option<NodeId>, life: Life) {
        self.lives.remove(&life);
        self.ailing.remove(&life);
        self.complaints.retain(|(from, about), _| *from != life && *about != life);
        if let Some(node) = node {
            self.asks.remove(&node);
        }
    }

    /// Gives the life no further lease.
    pub(super) fn drop_life(&mut self, life: Life, spans: &Spans) {
        self.held(life, spans).dropped = true;
    }

    /// Whether the life gets no further lease.
    pub(super) fn is_dropped(&self, life: Life) -> bool {
        self.lives.get(&life).is_some_and(|held| held.dropped)
    }

    /// Ends a life that need not be waited for. Returns whether to propose its end now.
    pub(super) fn end_now(&mut self, life: Life, spans: &Spans) -> bool {
        let held = self.held(life, spans);
        held.dropped = true;
        !std::mem::replace(&mut held.ending, true)
    }

    /// Returns those of these lives whose end is to be proposed now. Each is returned once.
    pub(super) fn overdue(&mut self, now: Time, lives: impl Iterator<Item = (Life, bool)>, spans: &Spans) -> Vec<Life> {
        let (since, handed) = (self.since, self.handed);
        let mut overdue = Vec::new();
        for (life, linked) in lives {
            let unheard = !self.lives.contains_key(&life);
            // The lease from an earlier leader is over, but the node may merely be late.
            let wait = if unheard && linked { Spans::margin(spans.lease) } else { GRACE };
            if unheard && (now < since + wait || (handed && now < since + Spans::margin(spans.lease))) {
                continue;
            }
            let held = self.held(life, spans);
            if now >= held.until && !held.ending {
                (held.ending, held.dropped) = (true, true);
                overdue.push(life);
            }
        }
        overdue
    }

    /// One live node cannot reach another.
    pub(super) fn complains(&mut self, now: Time, from: Life, about: Life) {
        if self.lives.contains_key(&from) {
            self.complaints.insert((from, about), now);
        }
    }

    /// Returns the life to drop so that all that remain can reach each other: the one that is at odds with most others,
    /// and among equals the one with the highest node id; never `own`. Complaints do not count where one of the two is
    /// out of this leader's reach or about to end anyway.
    pub(super) fn odd_one(
        &mut self,
        now: Time,
        own: Life,
        linked: impl Fn(Life) -> bool,
        rank: impl Fn(Life) -> Option<NodeId>,
    ) -> Option<Life> {
        let lives = &self.lives;
        let stays = |life: Life| life == own || (linked(life) && lives.get(&life).is_some_and(|held| !held.dropped));
        self.complaints.retain(|(from, about), at| now.since(*at) < COMPLAINT_LASTS && stays(*from) && stays(*about));
        let mut against: BTreeMap<Life, BTreeSet<Life>> = BTreeMap::new();
        for (from, about) in self.complaints.keys() {
            against.entry(*from).or_default().insert(*about);
            against.entry(*about).or_default().insert(*from);
        }
        let worst = against
            .iter()
            .filter(|(life, _)| **life != own)
            .max_by_key(|(life, others)| (others.len(), rank(**life)))
            .map(|(life, _)| *life)?;
        self.complaints.clear();
        Some(worst)
    }

    /// Up to which change all live nodes have applied the log, as they were told last.
    pub(super) fn everywhere(&self) -> u64 {
        self.everywhere
    }

    /// Returns up to which change all these lives have applied the log, if that is more than before. `own` is how far
    /// this node itself is.
    pub(super) fn news(&mut self, own: u64, own_life: Life, lives: impl Iterator<Item = Life>) -> Option<u64> {
        let of = |life: Life| if life == own_life { own } else { self.lives.get(&life).map_or(0, |held| held.applied) };
        let everywhere = lives.map(of).min().unwrap_or(own).min(own);
        (everywhere > self.everywhere).then(|| {
            self.everywhere = everywhere;
            everywhere
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_asks_before_the_leader_has_a_lease_itself_is_not_taken_for_late() {
        let spans = Spans::of(&Config::default());
        let (now, follower) = (Time::ZERO + Duration::from_secs(9), Life(3));
        let mut leading = Leading::new(now, 2, 1, false);
        assert_eq!(leading.alive(now, follower, 0, None, &spans), None);
        let overdue = |leading: &mut Leading, at: Time| leading.overdue(at, [(follower, true)].into_iter(), &spans);
        assert_eq!(overdue(&mut leading, now + spans.heartbeat), []);
        assert_eq!(overdue(&mut leading, now + Spans::margin(spans.lease)), [follower], "it has not asked again");
    }

    #[test]
    fn nobody_is_dropped_for_missing_one_that_the_leader_does_not_reach_either() {
        let config = Config::default();
        let (spans, now) = (Spans::of(&config), Time::ZERO + Duration::from_secs(9));
        let [own, survivor, dead] = [Life(1), Life(3), Life(2)];
        let rank = |life: Life| Some(NodeId(life.0));
        let mut leading = Leading::new(now, 2, 1, false);
        let until = Some(now + spans.lease);
        leading.alive(now, survivor, 0, until, &spans);
        leading.complains(now, survivor, dead);
        assert_eq!(leading.odd_one(now, own, |life| life != dead, rank), None);
        // Nor is anybody dropped for missing one that is about to go.
        leading.alive(now, dead, 0, until, &spans);
        leading.drop_life(dead, &spans);
        leading.complains(now, survivor, dead);
        assert_eq!(leading.odd_one(now, own, |_| true, rank), None);
        // Of two that do not reach each other, the higher goes.
        leading.alive(now, Life(4), 0, until, &spans);
        leading.complains(now, survivor, Life(4));
        assert_eq!(leading.odd_one(now, own, |_| true, rank), Some(Life(4)));
    }
}
