//! Requests that wait for their primary, or for their next attempt.

use std::time::Duration;

use super::turns::{self, FULL_WEIGHT};
use crate::auth::account::Account;
use crate::auth::account_counts::AccountCounts;
use crate::auth::account_queue::AccountQueue;
use crate::base::boxed_map::{Boxable, BoxedMap};
use crate::base::id::ShardId;
use crate::base::time::Time;
use crate::model::storage::StorageError;
use crate::redis::connections::slots::{Address, Redirect, slot_of};
use crate::redis::state::context::Context;

/// The longest wait of a request that is not for established subscribers.
pub(in crate::redis) const REQUEST_WAIT: Duration = Duration::from_secs(10);
/// The longest wait behind other requests. The adapters give up after [`REQUEST_WAIT`] without knowing why, so this is shorter.
const OVERLOAD_WAIT: Duration = Duration::from_secs(9);
/// How long a call that has not run is repeated.
pub(in crate::redis) const REDIRECT_WAIT: Duration = Duration::from_secs(5);
/// The pause before each repeat but the first.
pub(in crate::redis) const REDIRECT_DELAY: Duration = Duration::from_millis(100);

/// The error for a request that has expired in its queue. Unless an outage has blocked that, it has waited behind other requests.
pub(in crate::redis) fn expiry_error(cx: &Context, since: Time, is_blocked: bool) -> StorageError {
    if is_blocked || cx.has_failed_since(since) {
        StorageError::EngineUnavailable
    } else {
        StorageError::RelayOverloaded
    }
}

/// The error for a queued read or write that may wait no longer. `is_withheld`: the relay has not been able to serve clients.
pub(in crate::redis) fn refusal(cx: &Context, since: Time, is_down: bool, is_withheld: bool) -> Option<StorageError> {
    let error = expiry_error(cx, since, is_down || is_withheld);
    let wait = if error == StorageError::RelayOverloaded { OVERLOAD_WAIT } else { REQUEST_WAIT };
    (is_down || cx.now.since(since) >= wait).then_some(error)
}

/// A request, its shard, and when it arrived.
#[derive(Debug)]
pub(in crate::redis) struct Queued<T> {
    pub(in crate::redis) shard: ShardId,
    pub(in crate::redis) since: Time,
    pub(in crate::redis) request: T,
}

/// Where a call goes, and in whose turn.
#[derive(Debug)]
pub(in crate::redis) struct Route {
    slot: u16,
    /// The primary that an `ASK` has named.
    importer: Option<Address>,
    first_redirect: Option<Time>,
    account: Option<Account>,
    /// The weight that the call is known to need in that turn.
    weight_min: usize,
}

impl Route {
    pub(in crate::redis) fn to(tag: &str) -> Self {
        Route { slot: slot_of(tag), importer: None, first_redirect: None, account: None, weight_min: 1 }
    }

    /// Makes the call wait for an account's [turn](super::turns).
    pub(in crate::redis) fn in_turn_of(self, account: Option<Account>) -> Self {
        Route { account, ..self }
    }

    pub(in crate::redis) fn account(&self) -> Option<&Account> {
        self.account.as_ref()
    }

    pub(in crate::redis) fn weight_min(&self) -> usize {
        self.weight_min
    }

    /// The call needs this weight. Its minimum at least doubles, so that the read of a growing history is repeated at most four times.
    pub(in crate::redis) fn raise_weight(&mut self, needed: u64) {
        self.weight_min = needed.max(2 * self.weight_min as u64).min(FULL_WEIGHT as u64) as usize;
    }

    pub(in crate::redis) fn asks(&self) -> bool {
        self.importer.is_some()
    }

    fn target<'a>(&'a self, cx: &'a Context) -> Option<&'a Address> {
        self.importer.as_ref().or_else(|| cx.topology.owner(self.slot))
    }

    /// Returns the pause before the next attempt, or `None` if there have been enough.
    pub(in crate::redis) fn redirect(&mut self, now: Time, redirect: Redirect) -> Option<Duration> {
        self.importer = if let Redirect::Ask(address) = redirect { Some(address) } else { None };
        let delay = if self.first_redirect.is_some() { REDIRECT_DELAY } else { Duration::ZERO };
        (now.since(*self.first_redirect.get_or_insert(now)) < REDIRECT_WAIT).then_some(delay)
    }
}

#[derive(Debug)]
pub(in crate::redis) struct Queue<T: Boxable> {
    /// By primary. `None` holds the requests whose slot has none.
    ready: BoxedMap<Option<Address>, AccountQueue<(Route, T)>>,
    delayed: BoxedMap<Time, Vec<(Route, T)>>,
}

impl<T: Boxable> Default for Queue<T> {
    fn default() -> Self {
        Queue { ready: BoxedMap::new(), delayed: BoxedMap::new() }
    }
}

impl<T: Boxable> Queue<T> {
    pub(in crate::redis) fn push(&mut self, cx: &Context, route: Route, item: T) {
        self.ready.entry(route.target(cx).cloned()).or_default().push(route.account.clone(), (route, item));
    }

    pub(in crate::redis) fn push_after(&mut self, cx: &Context, delay: Duration, route: Route, item: T) {
        match delay {
            Duration::ZERO => self.push(cx, route, item),
            _ => self.delayed.entry(cx.now + delay).or_default().push((route, item)),
        }
    }

    /// Whether it is empty. After its last request has been taken, this is true only from the next expiry check.
    pub(in crate::redis) fn is_idle(&self) -> bool {
        self.ready.is_empty() && self.delayed.is_empty()
    }

    pub(in crate::redis) fn has_any_for(&self, address: &Address) -> bool {
        self.ready.get(&Some(address.clone())).is_some_and(|items| !items.is_empty())
    }

    /// Like [`Queue::pop_in_turn`], for requests without accounts. It takes the oldest.
    pub(in crate::redis) fn pop(&mut self, cx: &Context, address: &Address) -> Option<(Route, T)> {
        self.pop_in_turn(cx, address, &AccountCounts::default())
    }

    /// Takes the next request for a primary whose pipeline has these `weights`. Those whose slot has moved meanwhile go to its new one.
    pub(in crate::redis) fn pop_in_turn(
        &mut self,
        cx: &Context,
        address: &Address,
        weights: &AccountCounts,
    ) -> Option<(Route, T)> {
        loop {
            let (route, item) = turns::pop(self.ready.get_mut(&Some(address.clone()))?, weights)?;
            if route.target(cx) == Some(address) {
                return Some((route, item));
            }
            self.push(cx, route, item);
        }
    }

    /// The weight for a read that [`Queue::pop_in_turn`] has just returned.
    pub(in crate::redis) fn weight_for(&self, route: &Route, address: &Address, weights: &AccountCounts) -> usize {
        let queue = self.ready.get(&Some(address.clone())).zip(route.account());
        queue.map_or(FULL_WEIGHT, |(queue, account)| turns::even_weight(queue, account, weights)).max(route.weight_min)
    }

    pub(in crate::redis) fn release_due(&mut self, cx: &Context) {
        while let Some((_, due)) = self.delayed.pop_first_if(|time, _| *time <= cx.now) {
            for (route, item) in due {
                self.push(cx, route, item);
            }
        }
    }

    /// The slots or the primaries have changed.
    pub(in crate::redis) fn reroute(&mut self, cx: &Context) {
        for (route, item) in std::mem::take(&mut self.ready).into_values().flat_map(AccountQueue::into_items) {
            self.push(cx, Route { importer: None, ..route }, item);
        }
    }

    /// Removes the requests that match and are not delayed. `matches` also gets whether their primary is down.
    pub(in crate::redis) fn extract(&mut self, cx: &Context, mut matches: impl FnMut(&T, bool) -> bool) -> Vec<T> {
        let mut extracted = Vec::new();
        self.ready.retain(|address, items| {
            let is_down = cx.topology.is_down(cx.now, address.as_ref());
            for (route, item) in std::mem::take(items).into_items() {
                if matches(&item, is_down) {
                    extracted.push(item)
                } else {
                    items.push(route.account.clone(), (route, item))
                }
            }
            !items.is_empty()
        });
        extracted
    }

    /// Visits the requests that are not delayed. `keeps` also gets whether their primary is down.
    pub(in crate::redis) fn retain(&mut self, cx: &mut Context, mut keeps: impl FnMut(&mut Context, &T, bool) -> bool) {
        self.ready.retain(|address, items| {
            let is_down = cx.topology.is_down(cx.now, address.as_ref());
            items.retain(|(_, item)| keeps(cx, item, is_down));
            !items.is_empty()
        });
    }
}
