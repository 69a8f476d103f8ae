//! When the faults happened, and what the manual permits because of them.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fmt;
use std::ops::Range;

use super::incident::{CLUSTER_LOST, Incident, Needs, Part, overlap};
use super::plan::{Deployment, Fault, Feature, Plan};
use crate::sim::SECOND;
use crate::sim::stage::servers::Failure;

/// A node without a leader has closed its clients after this time.
const OUTAGE_MIN: u64 = 9 * SECOND;
/// After this time, the leases of a cluster's nodes have expired.
const LAPSE_MIN: u64 = 2 * SECOND;
/// It keeps its histories for this long.
const OUTAGE_MAX: u64 = 300 * SECOND;
/// The countdowns start again this long after a node has become silent.
pub(super) const SILENCE_DELAY: u64 = 7 * SECOND;

/// One occurrence of a fault.
#[derive(Clone, Copy, Debug)]
pub(super) struct Round {
    pub(super) fault: Fault,
    pub(super) victim: usize,
    pub(super) start: u64,
    pub(super) span: u64,
}

/// A failure after which the countdowns start again.
pub(super) struct Restart {
    /// It applies to the channels that must be kept throughout this span.
    pub(super) onset: Range<u64>,
    /// The countdowns start at this time or later.
    pub(super) at: u64,
    /// Whether it counts towards the limit on the total delay of an expiry.
    pub(super) is_limited: bool,
}

struct Episode {
    round: Round,
    spares_leader: bool,
    /// Whether two nodes still could not reach each other when it began.
    begins_in_partition: bool,
    /// When the servers had recovered.
    end: u64,
    incidents: Vec<Incident>,
}

impl Episode {
    fn overlaps(&self, span: &Range<u64>) -> bool {
        self.incidents.iter().any(|incident| overlap(&incident.effect(), span))
    }

    /// Whether such incidents hit several nodes without time to recover in between, so that the cluster can lose its majority.
    fn hits_several_nodes(&self, counts: impl Fn(&Incident) -> bool) -> bool {
        let incidents = self.incidents.iter().filter(|incident| incident.part == Part::Node && counts(incident));
        let nodes: BTreeSet<_> = incidents.map(|incident| incident.server).collect();
        match self.round.fault {
            Fault::All(_) | Fault::Storm | Fault::Stalls => nodes.len() > 1,
            Fault::OneTooMany(_) => true,
            _ => false,
        }
    }

    fn has_several_failed_nodes(&self) -> bool {
        // A node with a stalled shard still votes, and is evicted only if the others can continue without it.
        self.hits_several_nodes(|incident| !incident.is_harmless() && incident.failure != Failure::HangSibling)
    }

    fn may_reset(&self, deployment: Deployment, store: Feature) -> bool {
        match (store, self.round.fault) {
            // Permitted by docs/durability.md#what-survives-a-restart: a restart of all nodes loses the histories in memory.
            (Feature::Memory, Fault::All(Failure::Kill | Failure::Stop)) => true,
            (Feature::Memory, _) if deployment == Deployment::Node => {
                self.incidents.iter().any(|incident| incident.failure == Failure::Kill)
            }
            // Permitted by docs/durability.md#histories-in-memory: a second node fails before the copy is complete.
            (Feature::Memory, Fault::Storm) => self.has_several_failed_nodes(),
            // Permitted by docs/spec/cluster.md#when-the-network-fails: a node without a leader keeps its histories for five minutes.
            (Feature::Memory, Fault::All(_)) => self.round.span > OUTAGE_MAX,
            // Permitted by docs/spec/cluster.md#when-the-network-fails: the next leader can evict the other node of the partition, which has
            // the last copy. `can-stop` has objected to this kill.
            (Feature::Memory, Fault::OneTooMany(Failure::Kill)) => self.begins_in_partition,
            // Permitted by docs/shared.md#after-a-failure: every failover resets the cursors.
            (Feature::Shared, Fault::One(Failure::Failover) | Fault::LossyFailover) => true,
            _ => false,
        }
    }

    // Permitted by docs/spec/expiry.md#expiry-after-a-failure: the countdowns of a single node continue while it is frozen, and a short
    // pause of a cluster delays an expiry for a limited time.
    fn restart_of_all(&self, deployment: Deployment) -> Option<Restart> {
        let Round { fault, start, span, .. } = self.round;
        let (onset, is_limited) = match fault {
            Fault::All(Failure::Kill) => (start, false),
            // A channel can still expire while the servers drain.
            Fault::All(Failure::Stop) => (self.incidents.first()?.exited()?, false),
            _ if !deployment.has_cluster() => return None,
            Fault::All(Failure::Freeze | Failure::Isolate) if span > OUTAGE_MIN => (start, false),
            Fault::All(Failure::Freeze) if span > LAPSE_MIN => (start, true),
            // The leader first uses up its own lease.
            Fault::All(Failure::Isolate) if span > 2 * LAPSE_MIN => (start, true),
            _ => return None,
        };
        Some(Restart { onset: onset..onset, at: start + span, is_limited })
    }

    /// The restarts that the departures of single nodes cause.
    fn restarts_of_one(&self) -> impl Iterator<Item = Restart> {
        // A later failure in a storm or a crash loop may hit a node that has not joined the cluster again.
        let count = if matches!(self.round.fault, Fault::Each(_)) { usize::MAX } else { 1 };
        let is_evicted = matches!(self.round.fault, Fault::One(_) | Fault::Each(_)) && self.round.span > OUTAGE_MIN;
        self.incidents.iter().take(count).filter(|incident| incident.part == Part::Node).filter_map(move |incident| {
            let start = incident.start;
            let (onset, at) = match incident.failure {
                Failure::Kill => (start..start, start),
                Failure::Stop => (start..incident.exited()?, start),
                Failure::Freeze | Failure::Isolate | Failure::HangShard if is_evicted => {
                    (start..start, start + SILENCE_DELAY)
                }
                _ => return None,
            };
            Some(Restart { onset, at, is_limited: true })
        })
    }
}

pub(super) struct Timeline {
    deployment: Deployment,
    /// How many of the servers are not relays.
    nodes: usize,
    episodes: RefCell<Vec<Episode>>,
}

impl Timeline {
    pub(super) fn new(plan: &Plan) -> Self {
        Timeline { deployment: plan.deployment, nodes: plan.nodes, episodes: RefCell::default() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.episodes.borrow().is_empty()
    }

    pub(super) fn begin(&self, round: Round, spares_leader: bool) {
        let begins_in_partition = self.any_incident(Incident::is_lasting_partition);
        let episode = Episode { round, spares_leader, begins_in_partition, end: u64::MAX, incidents: Vec::new() };
        self.episodes.borrow_mut().push(episode);
    }

    /// `span` matters only for a failure that ends by itself.
    pub(super) fn record_failure(&self, server: usize, failure: Failure, span: Range<u64>) {
        let mut episodes = self.episodes.borrow_mut();
        let episode = episodes.last_mut().unwrap();
        let earlier = episode.incidents.iter().find(|earlier| earlier.server == server && !earlier.has_recovered());
        let troubled_since = earlier.map_or(span.start, |earlier| earlier.start);
        episode
            .incidents
            .push(Incident::new(server, failure, span, self.nodes).within(troubled_since, episode.spares_leader));
    }

    /// Records a step of the recovery in the incidents of the present round.
    pub(super) fn record(&self, step: fn(&mut Incident, u64), now: u64) {
        self.episodes.borrow_mut().last_mut().unwrap().incidents.iter_mut().for_each(|incident| step(incident, now));
    }

    pub(super) fn end(&self, now: u64) {
        self.episodes.borrow_mut().last_mut().unwrap().end = now;
    }

    fn any(&self, condition: impl Fn(&Episode) -> bool) -> bool {
        self.episodes.borrow().iter().any(condition)
    }

    fn any_incident(&self, condition: impl Fn(&Incident) -> bool) -> bool {
        self.any(|episode| episode.incidents.iter().any(&condition))
    }

    /// Whether a server or the engine has failed, and has not recovered yet.
    pub(super) fn is_failing(&self) -> bool {
        self.any_incident(|incident| !incident.has_recovered())
    }

    pub(super) fn is_endpoint_down(&self) -> bool {
        self.any(|episode| episode.round.fault == Fault::Endpoint && episode.end == u64::MAX)
    }

    /// The start of the first fault in which a node may be without a leader, because several nodes have failed.
    fn outage_in(&self, server: usize, span: &Range<u64>) -> Option<u64> {
        let episodes = self.episodes.borrow();
        let episode = episodes.iter().find(|episode| episode.has_several_failed_nodes() && episode.overlaps(span))?;
        (server < self.nodes).then_some(episode.round.start)
    }

    /// Whether a request to this server may get a 503, a 504 or no response.
    pub(super) fn may_fail(&self, server: usize, needs: Needs, status: u16, span: &Range<u64>) -> bool {
        // Permitted by docs/spec/cluster.md#when-the-network-fails: a node that cannot reach a leader returns 503.
        let has_outage = |episode: &Episode| episode.hits_several_nodes(|_| true) && episode.overlaps(span);
        (server < self.nodes && self.any(has_outage))
            || self.any_incident(|incident| incident.may_fail(server, needs, status, span))
    }

    /// Whether this server may end a connection of this span with this code.
    pub(super) fn may_close(&self, server: usize, code: u16, span: &Range<u64>) -> bool {
        // Permitted by docs/spec/cluster.md#when-the-network-fails: a node that cannot reach a leader closes its clients with 1012.
        (code == CLUSTER_LOST && self.outage_in(server, &(span.end..span.end)).is_some())
            || self.any_incident(|incident| incident.may_close(server, code, span))
    }

    /// Whether a failure can keep this server from reading a message in this span, or from reporting it to the others.
    pub(super) fn may_miss_use(&self, server: usize, span: &Range<u64>) -> bool {
        self.outage_in(server, span).is_some()
            || self.any_incident(|incident| incident.hits(server) && overlap(&incident.effect(), span))
    }

    /// Whether any node can have failed to report a use in this span.
    pub(super) fn has_node_failure(&self, span: &Range<u64>) -> bool {
        self.any_incident(|incident| incident.part == Part::Node && overlap(&incident.effect(), span))
    }

    /// Whether a webhook or a feed may get a message of this store again that was first delivered in this span.
    pub(super) fn may_repeat(&self, store: Feature, span: &Range<u64>) -> bool {
        self.any_incident(|incident| incident.may_repeat(store) && overlap(&incident.effect(), span))
    }

    /// When this node has become silent, if the others may have evicted it by now.
    pub(super) fn silence_at(&self, server: usize, now: u64) -> Option<u64> {
        let episodes = self.episodes.borrow();
        let mut incidents = episodes.iter().flat_map(|episode| &episode.incidents);
        let own = incidents.find(|incident| incident.may_cut_off(server) && incident.effect().contains(&now));
        own.map(|incident| incident.start).into_iter().chain(self.outage_in(server, &(now..now))).min()
    }

    /// Whether a history in this store may have got new cursors in this span.
    pub(super) fn may_reset(&self, store: Feature, span: &Range<u64>) -> bool {
        self.any(|episode| episode.may_reset(self.deployment, store) && episode.overlaps(span))
    }

    /// How many different gaps a webhook, or a feed for one source, may have got so far for a history in this store.
    pub(super) fn gaps_max(&self, store: Feature) -> usize {
        let episodes = self.episodes.borrow();
        // Permitted by docs/spec/relays.md#when-relays-or-the-engine-fail: each reset causes one gap.
        let resets = episodes.iter().filter(|episode| episode.may_reset(self.deployment, store));
        // In these faults the nodes end one after another, and each end can reset a history in memory again.
        let is_series = |episode: &Episode| {
            matches!(episode.round.fault, Fault::Storm | Fault::CrashLoop | Fault::All(Failure::Stop))
        };
        resets.map(|episode| if is_series(episode) { episode.incidents.len() } else { 1 }).sum()
    }

    /// Whether a consumer of this store may continue in a new generation at the offset that it had reached.
    pub(super) fn may_keep_offsets(&self, store: Feature) -> bool {
        store == Feature::Shared && self.any_incident(|incident| incident.failure == Failure::Failover)
    }

    /// Whether the engine may have lost a write that it had confirmed in this span.
    pub(super) fn may_roll_back(&self, span: &Range<u64>) -> bool {
        // Permitted by docs/shared.md#after-a-failure: a failover can lose the newest writes.
        self.any(|Episode { round, .. }| {
            round.fault == Fault::LossyFailover && overlap(&(round.start..round.start + round.span + SECOND), span)
        })
    }

    /// Whether this server may recently have lost its lease in the engine, although it still runs.
    pub(super) fn may_evict_relay(&self, server: usize, now: u64) -> bool {
        self.any_incident(|incident| incident.may_lose_lease(server) && incident.effect().contains(&now))
    }

    /// The failures after which the countdowns start again, in the order of their times.
    pub(super) fn restarts(&self) -> Vec<Restart> {
        let mut restarts = Vec::new();
        for episode in self.episodes.borrow().iter() {
            match episode.round.fault {
                Fault::All(_) => restarts.extend(episode.restart_of_all(self.deployment)),
                // Without a majority, the node's departure is not logged.
                Fault::OneTooMany(_) => {}
                _ if self.deployment.has_cluster() => restarts.extend(episode.restarts_of_one()),
                _ => {}
            }
        }
        restarts
    }
}

impl fmt::Display for Timeline {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let describe = |Episode { round, .. }: &Episode| {
            format!("{:?} of {} {}", round.fault, round.victim, seconds(&(round.start..round.start + round.span)))
        };
        formatter.write_str(&self.episodes.borrow().iter().map(describe).collect::<Vec<_>>().join(", "))
    }
}

pub(super) fn seconds(span: &Range<u64>) -> String {
    format!("from {:.3} to {:.3} s", span.start as f64 / 1e9, span.end as f64 / 1e9)
}
