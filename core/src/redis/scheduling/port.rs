//! The access to Redis of one [`Part`](super::part::Part) of the link, such as presence or leases.
//!
//! A port queues the part's *jobs*, each of which becomes one call, and follows redirects. It also holds the part's pub/sub
//! subscriptions.

use std::time::Duration;

use super::listeners::Listeners;
use super::queue::{Queue, REQUEST_WAIT, Route};
use crate::auth::account::Account;
use crate::base::boxed_map::{Boxable, BoxedMap};
use crate::base::time::Time;
use crate::redis::connections::primary::Pipeline;
use crate::redis::connections::slots::Address;
use crate::redis::state::context::Context;
use crate::redis::wire::scripts::Reply;

/// The pause before a part repeats what has failed.
pub(in crate::redis) const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Why a call has no result.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(in crate::redis) enum Failure {
    /// The call has not run, because its primary is down or its slot is being moved.
    Unavailable,
    /// The connection has ended. The call may have run.
    Unconfirmed,
    /// The engine's error, which starts with its code.
    Refused(String),
}

impl Failure {
    pub(in crate::redis) fn has_code(&self, code: &str) -> bool {
        matches!(self, Failure::Refused(error) if error.split(' ').next() == Some(code))
    }
}

#[derive(Debug)]
pub(in crate::redis) struct Waiting<J> {
    pub(in crate::redis) job: J,
    since: Time,
}

/// The calls and subscriptions of one part. The port is unbounded, so the part must limit their number.
#[derive(Debug)]
pub(in crate::redis) struct Port<J: Boxable> {
    queue: Queue<Waiting<J>>,
    in_flight: BoxedMap<Address, Vec<(Route, Waiting<J>)>>,
    listeners: Listeners,
}

impl<J: Boxable> Default for Port<J> {
    fn default() -> Self {
        Port { queue: Queue::default(), in_flight: BoxedMap::new(), listeners: Listeners::default() }
    }
}

impl<J: Boxable> Port<J> {
    /// Queues a job for the primary of a hash tag. Redirects can change the order of jobs.
    pub(in crate::redis) fn call(&mut self, cx: &Context, tag: &str, job: J) {
        self.call_after(cx, Duration::ZERO, tag, job);
    }

    /// Like [`Port::call`], in the [turn](super::turns) of an account.
    pub(in crate::redis) fn call_for(&mut self, cx: &Context, account: Option<Account>, tag: &str, job: J) {
        self.queue.push(cx, Route::to(tag).for_account(account), Waiting { job, since: cx.now });
    }

    pub(in crate::redis) fn call_after(&mut self, cx: &Context, delay: Duration, tag: &str, job: J) {
        self.queue.push_after(cx, delay, Route::to(tag), Waiting { job, since: cx.now + delay });
    }

    /// Subscribes to a key's notifications, and again whenever they are lost. The key has a suffix after its hash tag.
    pub(in crate::redis) fn listen(&mut self, cx: &Context, key: &str) {
        self.listeners.add(cx, key);
    }

    pub(in crate::redis) fn unlisten(&mut self, cx: &mut Context, key: &str) {
        self.listeners.remove(cx, key);
    }

    /// Whether the subscription is confirmed.
    pub(in crate::redis) fn is_listening(&self, key: &str) -> bool {
        self.listeners.confirmed_on(key).is_some()
    }

    /// Asks for a [`TopicEvent::Fence`](super::listeners::TopicEvent::Fence), which arrives after everything that has been published so
    /// far. Returns false if the subscription is not confirmed.
    pub(in crate::redis) fn fence(&mut self, cx: &mut Context, key: &str, token: u64) -> bool {
        self.listeners.fence(cx, key, token).is_some()
    }

    // For the link.

    pub(in crate::redis) fn listeners(&mut self) -> &mut Listeners {
        &mut self.listeners
    }

    pub(in crate::redis) fn reroute(&mut self, cx: &Context) {
        self.queue.reroute(cx);
    }

    pub(in crate::redis) fn take_expired(&mut self, cx: &Context) -> Vec<J> {
        self.queue.release_due(cx);
        let expired = self.queue.extract(cx, |waiting, is_down| is_down || cx.now.since(waiting.since) >= REQUEST_WAIT);
        expired.into_iter().map(|waiting| waiting.job).collect()
    }

    /// Whether no call or subscription waits to be sent. Every pipeline asks every part, so this must be cheap.
    pub(in crate::redis) fn is_idle(&self) -> bool {
        self.queue.is_idle() && self.listeners.is_idle()
    }

    pub(in crate::redis) fn pop(
        &mut self,
        cx: &Context,
        address: &Address,
        pipeline: &Pipeline,
    ) -> Option<(Route, Waiting<J>)> {
        self.queue.release_due(cx);
        self.queue.pop_in_turn(cx, address, pipeline.weights())
    }

    pub(in crate::redis) fn on_sent(&mut self, address: &Address, route: Route, waiting: Waiting<J>) {
        self.in_flight.entry(address.clone()).or_default().push((route, waiting));
    }

    pub(in crate::redis) fn take_sent(&mut self, from: &Address) -> Vec<(Route, Waiting<J>)> {
        self.in_flight.remove(from).unwrap_or_default()
    }

    /// Returns the job with its result, unless it is repeated. `reply` is `None` if the connection has ended.
    pub(in crate::redis) fn on_reply<'r>(
        &mut self,
        cx: &mut Context,
        from: &Address,
        (mut route, waiting): (Route, Waiting<J>),
        reply: Option<&'r Reply>,
    ) -> Option<(J, Result<&'r Reply, Failure>)> {
        let Some(reply) = reply else { return Some((waiting.job, Err(Failure::Unconfirmed))) };
        let Reply::Error(error) = reply else { return Some((waiting.job, Ok(reply))) };
        let failure =
            match cx.topology.follow_redirect(cx.now, from, reply).map(|redirect| route.redirect(cx.now, redirect)) {
                Some(Some(delay)) => {
                    self.queue.push_after(cx, delay, route, waiting);
                    return None;
                }
                Some(None) => Failure::Unavailable,
                None => Failure::Refused(error.clone()),
            };
        cx.reports.add_error(error);
        Some((waiting.job, Err(failure)))
    }
}
