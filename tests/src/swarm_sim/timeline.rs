//! When the faults happened, and what the manual permits because of them.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fmt;
use std::ops::Range;

use super::plan::{Deployment, Fault, Feature};
use crate::sim::SECOND;
use crate::stage::servers::Failure;

/// A node without a leader has closed its clients after this time.
const OUTAGE_MIN: u64 = 9 * SECOND;
/// After this time, the leases of a cluster's nodes have expired.
const LAPSE_MIN: u64 = 2 * SECOND;
/// It keeps its histories for this long.
const OUTAGE_MAX: u64 = 300 * SECOND;
/// A server can report that it is ready before it has noticed a short fault.
const NOTICE_MAX: u64 = 10 * SECOND;

/// One occurrence of a fault.
#[derive(Clone, Copy, Debug)]
pub(super) struct Round {
    pub(super) fault: Fault,
    pub(super) victim: usize,
    pub(super) start: u64,
    pub(super) span: u64,
}

struct Episode {
    round: Round,
    deployment: Deployment,
    /// When the servers that were stopped had exited.
    exited: Option<u64>,
    /// When the servers had recovered.
    end: u64,
    failures: Vec<(usize, Failure)>,
}

impl Episode {
    fn overlaps(&self, span: &Range<u64>) -> bool {
        self.round.start <= span.end && span.start <= self.end.saturating_add(NOTICE_MAX)
    }

    fn is_silent(&self) -> bool {
        self.failures.iter().any(|(_, failure)| matches!(failure, Failure::Freeze | Failure::Isolate))
    }

    fn may_reset(&self, store: Feature) -> bool {
        match (store, self.round.fault) {
            // Permitted by docs/durability.md#what-survives-a-restart: a restart of all nodes loses the histories in memory.
            (Feature::Memory, Fault::All(Failure::Kill | Failure::Stop)) => true,
            (Feature::Memory, _) if self.deployment == Deployment::Node => {
                self.failures.iter().any(|(_, failure)| *failure == Failure::Kill)
            }
            // Permitted by docs/durability.md#histories-in-memory: a second node fails before the copy is complete.
            (Feature::Memory, Fault::Storm) => {
                let failures = self.failures.iter().filter(|(_, failure)| *failure != Failure::BreakLink);
                failures.map(|(server, _)| server).collect::<BTreeSet<_>>().len() > 1
            }
            // Permitted by docs/cluster.md#when-the-network-fails: a node without a leader keeps its histories for five minutes.
            (Feature::Memory, Fault::All(_)) => self.round.span > OUTAGE_MAX,
            // Permitted by docs/shared.md#after-a-failure: every failover resets the cursors.
            (Feature::Shared, Fault::One(Failure::Failover) | Fault::LossyFailover) => true,
            _ => false,
        }
    }
}

#[derive(Default)]
pub(super) struct Timeline(RefCell<Vec<Episode>>);

impl Timeline {
    pub(super) fn is_empty(&self) -> bool {
        self.0.borrow().is_empty()
    }

    pub(super) fn begin(&self, round: Round, deployment: Deployment) {
        self.0.borrow_mut().push(Episode { round, deployment, exited: None, end: u64::MAX, failures: Vec::new() });
    }

    pub(super) fn record_failure(&self, server: usize, failure: Failure) {
        self.0.borrow_mut().last_mut().unwrap().failures.push((server, failure));
    }

    pub(super) fn record_exit(&self, now: u64) {
        self.0.borrow_mut().last_mut().unwrap().exited = Some(now);
    }

    pub(super) fn end(&self, now: u64) {
        self.0.borrow_mut().last_mut().unwrap().end = now;
    }

    fn any(&self, condition: impl Fn(&Episode) -> bool) -> bool {
        self.0.borrow().iter().any(condition)
    }

    pub(super) fn is_fault_active(&self) -> bool {
        self.any(|episode| episode.end == u64::MAX)
    }

    pub(super) fn is_endpoint_down(&self) -> bool {
        self.any(|episode| episode.round.fault == Fault::Endpoint && episode.end == u64::MAX)
    }

    /// Whether the failure of a server or the engine can have had an effect in this span.
    pub(super) fn has_failure(&self, span: &Range<u64>) -> bool {
        self.any(|episode| !matches!(episode.round.fault, Fault::Reload | Fault::Endpoint) && episode.overlaps(span))
    }

    /// The start of the first fault that has frozen or cut off a server, and that can still have an effect at this time.
    pub(super) fn silence_at(&self, now: u64) -> Option<u64> {
        let episodes = self.0.borrow();
        // A node is silent too while its first shard hangs, because that one has the links.
        let may_be_silent =
            |episode: &Episode| episode.is_silent() || episode.round.fault == Fault::One(Failure::HangShard);
        let episode = episodes.iter().find(|episode| may_be_silent(episode) && episode.overlaps(&(now..now)))?;
        Some(episode.round.start)
    }

    /// Whether a history in this store may have got new cursors in this span.
    pub(super) fn may_reset(&self, store: Feature, span: &Range<u64>) -> bool {
        self.any(|episode| episode.may_reset(store) && episode.overlaps(span))
    }

    /// Whether the engine may have lost a write that it had confirmed in this span.
    pub(super) fn may_roll_back(&self, span: &Range<u64>) -> bool {
        // Permitted by docs/shared.md#after-a-failure: a failover can lose the newest writes.
        self.any(|Episode { round, .. }| {
            round.fault == Fault::LossyFailover
                && round.start <= span.end
                && span.start <= round.start + round.span + SECOND
        })
    }

    /// Whether a relay that still runs may recently have lost its lease.
    pub(super) fn may_evict_relay(&self, now: u64) -> bool {
        self.any(|episode| {
            (episode.is_silent() || episode.round.fault == Fault::Storm) && episode.overlaps(&(now..now))
        })
    }

    /// The times in which no client could use any channel, and after which all countdowns start again. Each comes with the longest
    /// delay that it guarantees for a channel with this timeout.
    pub(super) fn outages(&self, timeout: u64) -> Vec<(Range<u64>, u64)> {
        let outage = |Episode { round, deployment, exited, .. }: &Episode| {
            // Permitted by docs/expiry.md#expiry-after-a-failure: the countdowns of a single node continue while it is frozen, and a
            // short pause of a cluster delays an expiry for a limited time.
            let delay_max = match round.fault {
                Fault::All(Failure::Kill) => u64::MAX,
                // A channel can still expire while the servers drain.
                Fault::All(Failure::Stop) => return Some(((*exited)?..round.start + round.span, u64::MAX)),
                _ if !deployment.has_cluster() => return None,
                Fault::All(Failure::Freeze | Failure::Isolate) if round.span > OUTAGE_MIN => u64::MAX,
                Fault::All(Failure::Freeze) if round.span > LAPSE_MIN => timeout,
                _ => return None,
            };
            Some((round.start..round.start + round.span, delay_max))
        };
        self.0.borrow().iter().filter_map(outage).collect()
    }
}

impl fmt::Display for Timeline {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let describe = |Episode { round, .. }: &Episode| {
            format!("{:?} of {} {}", round.fault, round.victim, seconds(&(round.start..round.start + round.span)))
        };
        formatter.write_str(&self.0.borrow().iter().map(describe).collect::<Vec<_>>().join(", "))
    }
}

pub(super) fn seconds(span: &Range<u64>) -> String {
    format!("from {:.3} to {:.3} s", span.start as f64 / 1e9, span.end as f64 / 1e9)
}
