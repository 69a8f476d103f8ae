//! Queues requests to Redis by the primary that has their key, and handles their timeouts and Redis Cluster redirects.
//!
//! A primary gets its calls in batches, called *pipelines*. Each *account* (a user or an anonymous address) gets a limited share of a
//! pipeline, its *turn*. Shares are measured in *weight*: 1 is a sixteenth of the largest page that a read can return (see `turns`).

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

/// The timeout of a queued request. Reads for clients that are already subscribed have none.
pub(in crate::redis) const REQUEST_WAIT: Duration = Duration::from_secs(10);
/// The timeout of a request that waits behind other requests. It is shorter than [`REQUEST_WAIT`], after which the protocol adapters give
/// up without knowing the cause.
const OVERLOAD_WAIT: Duration = Duration::from_secs(9);
/// How long a redirected call is retried.
pub(in crate::redis) const REDIRECT_WAIT: Duration = Duration::from_secs(5);
/// The pause before each retry except the first.
pub(in crate::redis) const REDIRECT_DELAY: Duration = Duration::from_millis(100);

/// The error for a request that has timed out in its queue. The engine is unavailable if the request `is_blocked` by an outage, or a
/// primary has failed since it was queued. Otherwise it has only waited behind other requests, so the relay is overloaded.
pub(in crate::redis) fn expiry_error(cx: &Context, since: Time, is_blocked: bool) -> StorageError {
    if is_blocked || cx.has_failed_since(since) {
        StorageError::EngineUnavailable
    } else {
        StorageError::RelayOverloaded
    }
}

/// The error for a queued read or write, or `None` if it may keep waiting. `is_down` says that its primary is unavailable, and
/// `is_withheld` that it was held back because the relay may have missed a revocation.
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

/// The destination of a call, and the account that it is charged to.
#[derive(Debug)]
pub(in crate::redis) struct Route {
    slot: u16,
    /// The primary that is importing the slot, as named by an `ASK` redirect.
    importer: Option<Address>,
    first_redirect: Option<Time>,
    account: Option<Account>,
    /// The lowest weight with which the call is sent.
    weight_min: usize,
}

impl Route {
    pub(in crate::redis) fn to(tag: &str) -> Self {
        Route { slot: slot_of(tag), importer: None, first_redirect: None, account: None, weight_min: 1 }
    }

    /// Makes the call wait for an account's [turn](super::turns).
    pub(in crate::redis) fn for_account(self, account: Option<Account>) -> Self {
        Route { account, ..self }
    }

    pub(in crate::redis) fn account(&self) -> Option<&Account> {
        self.account.as_ref()
    }

    pub(in crate::redis) fn weight_min(&self) -> usize {
        self.weight_min
    }

    /// Records that the reply needs a higher weight. The minimum at least doubles, so that the read of a growing history is repeated at
    /// most four times.
    pub(in crate::redis) fn raise_weight(&mut self, needed: u64) {
        self.weight_min = needed.max(2 * self.weight_min as u64).min(FULL_WEIGHT as u64) as usize;
    }

    /// Whether the call follows an `ASK` redirect, so that `ASKING` must precede it.
    pub(in crate::redis) fn needs_asking(&self) -> bool {
        self.importer.is_some()
    }

    fn target<'a>(&'a self, cx: &'a Context) -> Option<&'a Address> {
        self.importer.as_ref().or_else(|| cx.topology.owner(self.slot))
    }

    /// Applies a redirect. Returns the pause before the next attempt, or `None` once the call has been redirected for `REDIRECT_WAIT`.
    pub(in crate::redis) fn redirect(&mut self, now: Time, redirect: Redirect) -> Option<Duration> {
        self.importer = if let Redirect::Ask(address) = redirect { Some(address) } else { None };
        let delay = if self.first_redirect.is_some() { REDIRECT_DELAY } else { Duration::ZERO };
        (now.since(*self.first_redirect.get_or_insert(now)) < REDIRECT_WAIT).then_some(delay)
    }
}

#[derive(Debug)]
pub(in crate::redis) struct Queue<T: Boxable> {
    /// The requests by primary. `None` holds those whose slot has no known primary.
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

    /// Whether the queue is empty. After its last request has been taken, this stays false until the next expiry check.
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

    /// Takes the next request for a primary. `weights` is what each account already has in its pipeline. Requests whose slot has moved
    /// meanwhile are queued for the slot's new primary.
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

    /// Assigns the requests to primaries again, after the slots or the primaries have changed.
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
