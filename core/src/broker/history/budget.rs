//! Divides a node's memory for in-memory histories (`WRS_HISTORY_MEMORY`) among its shards.
//!
//! Each shard reports its usage to shard 0 in coarse units. While the node has free memory, any shard may use all of
//! it. When the node is full, shard 0 announces one limit for all shards, chosen so that only the largest evict. Until
//! that message arrives, the node can exceed its budget by what is published in the meantime.

use crate::base::id::ShardId;

/// Usage is reported in units of this fraction of a shard's equal share. Rounding leaves at most two units per shard unused: 3 % of the
/// budget.
const UNITS_PER_SHARD: usize = 64;
/// The percentages of the budget, as projected after a failover, at which the warning is raised and cleared.
const WARN_PERCENT: (u128, u128) = (90, 80);

/// A shard's view of the budget. The fields after `reported` are used on shard 0 only.
#[derive(Debug)]
pub(crate) struct Budget {
    bytes_max: usize,
    shards: usize,
    unit: usize,
    /// The usage that this shard reported last, rounded up.
    reported: usize,
    /// What each shard has reported.
    usage: Vec<usize>,
    /// The limit last announced to the shards.
    limit: usize,
    is_headroom_low: bool,
}

impl Budget {
    pub(crate) fn new(bytes_max: usize, shards: u16) -> Self {
        let shards = usize::from(shards.max(1));
        let unit = (bytes_max / shards / UNITS_PER_SHARD).max(1);
        Budget { bytes_max, shards, unit, reported: unit, usage: Vec::new(), limit: bytes_max, is_headroom_low: false }
    }

    /// Returns the initial limit per shard or, on shard 0, the current one.
    pub(crate) fn limit(&self) -> usize {
        self.limit
    }

    /// Returns whether this shard's usage has changed enough to be reported.
    pub(crate) fn is_report_due(&self, bytes: usize) -> bool {
        bytes > self.reported || bytes.saturating_add(2 * self.unit) <= self.reported
    }

    /// Returns the usage to report, if a report is due.
    pub(crate) fn report(&mut self, bytes: usize) -> Option<usize> {
        self.is_report_due(bytes).then(|| {
            self.reported = bytes.max(1).div_ceil(self.unit).saturating_mul(self.unit);
            self.reported
        })
    }

    /// On shard 0, records a shard's usage. Returns the new limit for all shards, if it changes.
    pub(crate) fn update(&mut self, shard: ShardId, bytes: usize) -> Option<usize> {
        self.usage.resize(self.shards, self.unit);
        *self.usage.get_mut(usize::from(shard.0))? = bytes;
        let largest = self.usage.iter().copied().max()?;
        let limit = match self.bytes_max.checked_sub(self.used()) {
            None => self.fair_limit(),
            Some(free) if free >= self.bytes_max / 4 => self.bytes_max,
            Some(free) => self.limit.max(largest + free),
        };
        if limit == self.limit {
            return None;
        }
        self.limit = limit;
        Some(limit)
    }

    /// Returns the highest limit at which all shards fit. Shards below it are unaffected, and the others share the
    /// rest.
    fn fair_limit(&self) -> usize {
        let mut usage = self.usage.clone();
        usage.sort_unstable();
        let mut left = self.bytes_max;
        let mut sharing = self.shards;
        for bytes in usage {
            if bytes > left / sharing || sharing == 1 {
                break;
            }
            left -= bytes;
            sharing -= 1;
        }
        (left / sharing / self.unit * self.unit).max(self.bytes_max / self.shards)
    }

    /// On shard 0, returns the node's usage, rounded up.
    pub(crate) fn used(&self) -> usize {
        self.usage.iter().fold(0, |sum, bytes| sum.saturating_add(*bytes))
    }

    /// On shard 0, checks whether this node could take its share of the histories if one of `nodes` failed. Returns
    /// `true` when that first becomes impossible. In a two-node cluster, each node already holds every history.
    pub(crate) fn check_headroom(&mut self, nodes: usize) -> bool {
        let percent = if self.is_headroom_low { WARN_PERCENT.1 } else { WARN_PERCENT.0 };
        let (used, max, nodes) = (self.used() as u128, self.bytes_max as u128, nodes as u128);
        let is_low = nodes > 2 && used * nodes * 100 > max * (nodes - 1) * percent;
        !std::mem::replace(&mut self.is_headroom_low, is_low) && is_low
    }

    pub(crate) fn is_headroom_low(&self) -> bool {
        self.is_headroom_low
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const MIB: usize = 1 << 20;

    #[test]
    fn one_shard_may_use_the_whole_budget_until_others_need_memory() {
        let mut budget = Budget::new(64 * MIB, 16);
        assert_eq!((budget.update(ShardId(3), 60 * MIB), budget.limit()), (None, 64 * MIB));
        let limit = budget.update(ShardId(5), 10 * MIB).unwrap();
        assert!((53 * MIB..=54 * MIB).contains(&limit), "{limit}");
        let limit = budget.update(ShardId(5), 50 * MIB).unwrap();
        assert!((31 * MIB..=32 * MIB).contains(&limit), "{limit}");
        budget.update(ShardId(3), limit);
        assert_eq!(budget.update(ShardId(5), MIB), Some(64 * MIB));
    }

    #[test]
    fn the_warning_comes_before_a_failover_would_evict() {
        for (nodes, first_low) in [(1, None), (2, None), (3, Some(61)), (5, Some(73))] {
            let mut budget = Budget::new(100 * MIB, 1);
            let mut is_raised = |mib: &usize| {
                budget.update(ShardId(0), mib * MIB);
                budget.check_headroom(nodes)
            };
            let raised: Vec<usize> = (1..=100).filter(&mut is_raised).collect();
            assert_eq!(raised, Vec::from_iter(first_low), "{nodes} nodes");
        }
    }

    proptest! {
        #[test]
        fn the_shards_fit_and_each_gets_at_least_an_equal_share(
            shards in 1u16..20, writes in prop::collection::vec((0u16..20, 0usize..80_000), 1..60),
        ) {
            const MAX: usize = 100_000;
            let mut views: Vec<Budget> = (0..shards).map(|_| Budget::new(MAX, shards)).collect();
            let (mut node, mut used) = (Budget::new(MAX, shards), vec![0; usize::from(shards)]);
            for (shard, bytes) in writes {
                used[usize::from(shard % shards)] = bytes;
                let wanted = used.clone();
                for _ in 0..4 {
                    for (shard, (view, used)) in (0..).zip(views.iter_mut().zip(&mut used)) {
                        *used = node.limit().min(*used);
                        view.report(*used).and_then(|bytes| node.update(ShardId(shard), bytes));
                    }
                }
                prop_assert!(used.iter().sum::<usize>() <= MAX, "{used:?}");
                let is_fair = |(used, wanted): (&usize, &usize)| used == wanted || *used >= MAX / usize::from(shards);
                prop_assert!(used.iter().zip(&wanted).all(is_fair), "{wanted:?} became {used:?}");
            }
        }
    }
}
