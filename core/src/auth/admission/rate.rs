//! Limits on a client's message rate, and on an address's channel creation rate and client count.
//!
//! Rate limiters use the generic cell rate algorithm (GCRA) and store only the time at which the bucket is full again.
//! An idle client therefore costs nothing, and no refill timer is needed.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use super::source::address_key;
use crate::base::time::Time;

const SECOND: Duration = Duration::from_secs(1);

/// A rate limiter that allows bursts of one second's quota. Callers pass the rate per second, or 0 for no limit, and
/// must not change it.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
struct Meter {
    /// When the whole quota is available again.
    full_at: Time,
}

impl Meter {
    /// Returns the average interval between events, or `None` for a rate of 0.
    fn interval(rate: u64) -> Option<Duration> {
        Some(Duration::from_nanos(1_000_000_000u64.checked_div(rate)?.max(1)))
    }

    /// Returns when the next event is allowed, or `None` if it is allowed now.
    fn wait(self, now: Time, rate: u64) -> Option<Time> {
        let free_at = self.full_at + Self::interval(rate)? - SECOND;
        (free_at > now).then_some(free_at)
    }

    /// Records an event.
    fn count(&mut self, now: Time, rate: u64) {
        if let Some(interval) = Self::interval(rate) {
            self.full_at = self.full_at.max(now) + interval;
        }
    }
}

/// One client's rate limiter for `WRS_MAX_MESSAGE_RATE`, in eight bytes.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct MessageRate(Meter);

impl MessageRate {
    /// Creates a limiter with its full quota.
    pub(crate) fn new() -> Self {
        Self::default()
    }

    /// Returns when the client may send again, or `None` if it may now. The caller pauses reading until then. `rate` is
    /// in messages per second, or 0 for no limit.
    pub(crate) fn wait(self, now: Time, rate: u64) -> Option<Time> {
        self.0.wait(now, rate)
    }

    /// Records a message.
    pub(crate) fn count(&mut self, now: Time, rate: u64) {
        self.0.count(now, rate);
    }
}

/// A bounded table that enforces `WRS_MAX_CREATE_RATE` per address. An entry expires when its quota is full again, at
/// most a second after its last use. A full table evicts the entry that expires first.
#[derive(Debug)]
pub(crate) struct CreateRates {
    rate: u64,
    addresses_max: usize,
    meters: BTreeMap<IpAddr, Meter>,
    by_expiry: BTreeSet<(Time, IpAddr)>,
}

impl CreateRates {
    /// Allows `rate` creations per second, or any number for 0, and tracks at most `addresses_max` addresses.
    pub(crate) fn new(rate: u64, addresses_max: usize) -> Self {
        CreateRates { rate, addresses_max: addresses_max.max(1), meters: BTreeMap::new(), by_expiry: BTreeSet::new() }
    }

    /// Consumes one unit of the quota for the [`address_key`] of `address`.
    ///
    /// # Errors
    /// The quota is exhausted and nothing was consumed. Respond with 429 and the returned delay in `Retry-After`.
    pub(crate) fn take(&mut self, now: Time, address: IpAddr) -> Result<(), Duration> {
        if self.rate == 0 {
            return Ok(());
        }
        // Each call adds at most one entry, so removing two is enough to catch up.
        for _ in 0..2 {
            if self.by_expiry.first().is_some_and(|(end, _)| *end <= now) {
                self.evict_first();
            }
        }
        let key = address_key(address);
        let mut meter = self.meters.get(&key).copied().unwrap_or_default();
        if let Some(free_at) = meter.wait(now, self.rate) {
            return Err(free_at.since(now));
        }
        meter.count(now, self.rate);
        if let Some(before) = self.meters.insert(key, meter) {
            self.by_expiry.remove(&(before.full_at, key));
        }
        if self.meters.len() > self.addresses_max {
            self.evict_first();
        }
        self.by_expiry.insert((meter.full_at, key));
        Ok(())
    }

    fn evict_first(&mut self) {
        if let Some((_, address)) = self.by_expiry.pop_first() {
            self.meters.remove(&address);
        }
    }
}

/// Enforces `WRS_MAX_CLIENTS_PER_ADDRESS`. Only addresses with clients have an entry, so the node's client limit bounds
/// the table.
#[derive(Debug)]
pub(crate) struct AddressCounts {
    max: u64,
    counts: BTreeMap<IpAddr, u64>,
}

impl AddressCounts {
    /// Allows `max` clients per address, or any number for 0.
    pub(crate) fn new(max: u64) -> Self {
        AddressCounts { max, counts: BTreeMap::new() }
    }

    /// Counts a client under the [`address_key`] of `address`, or returns `false` at the limit. Call
    /// [`AddressCounts::leave`] once for each counted client.
    pub(crate) fn enter(&mut self, address: IpAddr) -> bool {
        if self.max == 0 {
            return true;
        }
        let count = self.counts.entry(address_key(address)).or_default();
        let is_allowed = *count < self.max;
        *count += u64::from(is_allowed);
        is_allowed
    }

    /// Stops counting a client.
    pub(crate) fn leave(&mut self, address: IpAddr) {
        let key = address_key(address);
        match self.counts.get_mut(&key) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(self.counts.remove(&key)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn at(millis: u64) -> Time {
        Time::from_millis(1_000_000 + millis)
    }

    fn ip(n: u32) -> IpAddr {
        IpAddr::V4(n.into())
    }

    /// Returns how many of `tries` simultaneous messages are allowed.
    fn allowed(meter: &mut MessageRate, now: Time, rate: u64, tries: usize) -> usize {
        let through = (0..tries).take_while(|_| {
            let free = meter.wait(now, rate).is_none();
            if free {
                meter.count(now, rate);
            }
            free
        });
        through.count()
    }

    #[test]
    fn allows_a_burst_and_then_a_steady_rate() {
        let mut meter = MessageRate::new();
        assert_eq!(allowed(&mut meter, at(0), 10, 99), 10);
        assert_eq!(meter.wait(at(0), 10), Some(at(100)));
        assert_eq!(meter.wait(at(99), 10), Some(at(100)), "checking consumes no quota");
        assert_eq!(allowed(&mut meter, at(100), 10, 99), 1);
    }

    #[test]
    fn idle_time_restores_at_most_the_full_quota() {
        let mut meter = MessageRate::new();
        for start in [0, 1_001, 60_000] {
            assert_eq!(allowed(&mut meter, at(start), 3, 99), 3, "{start}");
        }
    }

    #[test]
    fn early_messages_are_counted() {
        let mut meter = MessageRate::new();
        for _ in 0..3 {
            meter.count(at(0), 2);
        }
        assert_eq!(meter.wait(at(0), 2), Some(at(1_000)));
    }

    #[test]
    fn zero_is_off_and_the_fastest_rate_still_counts() {
        let mut meter = MessageRate::new();
        assert_eq!(allowed(&mut meter, at(0), 0, 5_000), 5_000);
        assert_eq!(meter, MessageRate::new());
        meter.count(at(0), u64::MAX);
        assert_ne!(meter, MessageRate::new());
        assert_eq!(std::mem::size_of::<MessageRate>(), 8);
    }

    #[test]
    fn quotas_are_per_address_and_expire() {
        let mut rates = CreateRates::new(1, 100);
        assert!(rates.take(at(0), ip(1)).is_ok() && rates.take(at(0), ip(2)).is_ok());
        assert_eq!(rates.take(at(250), ip(1)), Err(Duration::from_millis(750)));
        assert!(rates.take(at(1_000), ip(1)).is_ok());
        assert_eq!((rates.meters.len(), rates.by_expiry.len()), (1, 1), "address 2 has expired");
        let mut off = CreateRates::new(0, 100);
        assert!((0..1_000).all(|_| off.take(at(0), ip(1)).is_ok()) && off.meters.is_empty());
    }

    #[test]
    fn full_table_evicts_the_entry_that_expires_first() {
        let mut rates = CreateRates::new(1, 2);
        for (n, when) in [(1, 0), (2, 10), (3, 20)] {
            assert!(rates.take(at(when), ip(n)).is_ok());
        }
        assert_eq!((rates.meters.len(), rates.by_expiry.len()), (2, 2));
        assert!(rates.take(at(30), ip(3)).is_err() && rates.take(at(30), ip(2)).is_err());
        assert!(rates.take(at(30), ip(1)).is_ok(), "address 1 was evicted");
    }

    #[test]
    fn clients_per_address_are_limited() {
        let mut counts = AddressCounts::new(2);
        assert!(counts.enter(ip(1)) && counts.enter(ip(1)) && counts.enter(ip(2)));
        assert!(!counts.enter(ip(1)));
        counts.leave(ip(1));
        assert!(counts.enter(ip(1)));
        for address in [1, 1, 2, 7] {
            counts.leave(ip(address));
        }
        assert!(counts.counts.is_empty(), "an address without clients has no entry");
        let mut off = AddressCounts::new(0);
        assert!((0..1_000).all(|_| off.enter(ip(1))) && off.counts.is_empty());
    }

    proptest! {
        #[test]
        fn no_second_sees_more_than_twice_the_rate(
            rate in 1u64..20, gaps in proptest::collection::vec(0u64..300, 1..200),
        ) {
            let mut meter = MessageRate::new();
            let mut now = 0;
            let mut through = Vec::new();
            for gap in gaps {
                now += gap;
                through.extend(std::iter::repeat_n(now, allowed(&mut meter, at(now), rate, 1)));
            }
            for start in &through {
                let within = through.iter().filter(|t| (*start..start + 1_000).contains(t)).count() as u64;
                prop_assert!(within <= 2 * rate);
            }
        }

        #[test]
        fn address_table_stays_bounded_and_consistent(
            uses in proptest::collection::vec((0u32..12, 0u64..400), 1..200),
        ) {
            let mut rates = CreateRates::new(2, 5);
            let mut now = 0;
            for (address, gap) in uses {
                now += gap;
                let _ = rates.take(at(now), ip(address));
                prop_assert!(rates.meters.len() <= 5);
                let ends: BTreeSet<_> = rates.meters.iter().map(|(a, m)| (m.full_at, *a)).collect();
                prop_assert_eq!(&ends, &rates.by_expiry);
            }
        }
    }
}
