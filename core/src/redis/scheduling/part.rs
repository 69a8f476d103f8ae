//! The interface between the link to Redis and its *parts*. A part implements one feature, such as presence, leases or the cleanup.
//!
//! A part queues *jobs*. The link turns each into a call when it builds the next pipeline for a primary, and passes the reply back.

use std::fmt::Debug;

use super::listeners::TopicEvent;
use super::port::{Failure, Port};
use super::turns::FULL_WEIGHT;
use crate::base::boxed_map::Boxable;
use crate::redis::connections::primary::Pipeline;
use crate::redis::connections::slots::Address;
use crate::redis::state::context::Context;
use crate::redis::wire::scripts::{Call, Push, Reply};

/// A pipeline takes no further call of a part once it has this many of its calls or bytes. A publish waits for up to two pipelines.
const PIPELINE_CALLS: usize = 64;
const PIPELINE_BYTES: usize = 1 << 20;

/// A feature with its own Redis keys, scripts and pub/sub topics. Its [`Port`] handles primaries, redirects and outages.
pub(in crate::redis) trait Part {
    /// What one call is for.
    type Job: Debug + Boxable;

    /// Whether clients get what it reads. It then waits while the node [may have missed a ban](crate::redis::coordination::withholding).
    const IS_FOR_CLIENTS: bool = false;

    /// The possible size of the reply, in sixteenths of a page. It counts towards the account's [share](super::turns) of a pipeline.
    fn weight(_job: &Self::Job) -> usize {
        FULL_WEIGHT
    }

    fn port(&mut self) -> &mut Port<Self::Job>;

    /// Builds a job's call when it is sent, and again after each redirect. `None` drops the job.
    fn build(&mut self, cx: &mut Context, job: &mut Self::Job) -> Option<Call>;

    /// Handles the result of a job. An error of the engine is a [`Failure`], and has been logged.
    fn on_reply(&mut self, cx: &mut Context, job: Self::Job, reply: Result<&Reply, Failure>);

    fn on_topic(&mut self, _cx: &mut Context, _key: &str, _event: TopicEvent<'_>) {}

    /// Runs several times a second.
    fn tick(&mut self, _cx: &mut Context) {}

    /// [`Context::leases`] has been read again.
    fn on_leases(&mut self, _cx: &mut Context) {}

    /// Whether a stopping node should wait for this part.
    fn has_writes(&self) -> bool {
        false
    }
}

/// The link's view of any [`Part`].
pub(in crate::redis) trait AnyPart {
    fn is_for_clients(&self) -> bool;
    fn run_timers(&mut self, cx: &mut Context);
    fn leases_changed(&mut self, cx: &mut Context);
    /// The slots or the primaries have changed.
    fn reroute(&mut self, cx: &mut Context);
    /// The connections to a primary have ended.
    fn on_connections_ended(&mut self, cx: &mut Context, address: &Address);
    fn add_calls(&mut self, cx: &mut Context, address: &Address, pipeline: &mut Pipeline);
    /// Takes the replies to its calls. There are none if the connection has ended.
    fn end_calls(&mut self, cx: &mut Context, from: &Address, replies: &mut std::slice::Iter<'_, Reply>);
    fn on_push(&mut self, cx: &mut Context, from: &Address, push: Push<'_>);
    fn on_settled(&mut self, cx: &mut Context, key: &str, serial: u64, is_confirmed: bool);
}

fn report(part: &mut impl Part, cx: &mut Context, events: Vec<(String, TopicEvent<'_>)>) {
    for (key, event) in events {
        // The part may have left the topic because of an earlier event.
        if part.port().listeners().contains(&key) {
            part.on_topic(cx, &key, event);
        }
    }
}

impl<P: Part> AnyPart for P {
    fn is_for_clients(&self) -> bool {
        P::IS_FOR_CLIENTS
    }

    fn run_timers(&mut self, cx: &mut Context) {
        for job in self.port().take_expired(cx) {
            self.on_reply(cx, job, Err(Failure::Unavailable));
        }
        let events = self.port().listeners().run_timers(cx);
        report(self, cx, events);
        self.tick(cx);
    }

    fn leases_changed(&mut self, cx: &mut Context) {
        self.on_leases(cx);
    }

    fn reroute(&mut self, cx: &mut Context) {
        self.port().reroute(cx);
        let events = self.port().listeners().reroute(cx);
        report(self, cx, events);
    }

    fn on_connections_ended(&mut self, cx: &mut Context, address: &Address) {
        let events = self.port().listeners().on_connections_ended(cx, address);
        report(self, cx, events);
    }

    fn add_calls(&mut self, cx: &mut Context, address: &Address, pipeline: &mut Pipeline) {
        if self.port().is_idle() {
            return;
        }
        self.port().listeners().subscribe_waiting(cx, address);
        let mut calls = 0;
        let mut bytes = 0;
        let calls_max = if cx.has_small_limits { 3 } else { PIPELINE_CALLS };
        while calls < calls_max
            && bytes < PIPELINE_BYTES
            && let Some((route, mut waiting)) = self.port().pop(cx, address, pipeline)
        {
            let Some(call) = self.build(cx, &mut waiting.job) else { continue };
            calls += 1;
            bytes += call.arguments().iter().map(Vec::len).sum::<usize>();
            pipeline.add_for(route.account(), P::weight(&waiting.job), call, route.needs_asking());
            self.port().on_sent(address, route, waiting);
        }
    }

    fn end_calls(&mut self, cx: &mut Context, from: &Address, replies: &mut std::slice::Iter<'_, Reply>) {
        for sent in self.port().take_sent(from) {
            if let Some((job, result)) = self.port().on_reply(cx, from, sent, replies.next()) {
                self.on_reply(cx, job, result);
            }
        }
    }

    fn on_push(&mut self, cx: &mut Context, from: &Address, push: Push<'_>) {
        let listeners = self.port().listeners();
        let events = match push {
            Push::Message(key, payload) if listeners.is_confirmed_on(key, from) => {
                return self.on_topic(cx, key, TopicEvent::Message(payload));
            }
            Push::Unsubscribed(key) => listeners.on_unsubscribed(cx, from, key),
            Push::Fence => listeners.on_fence(cx, from),
            Push::Message(..) | Push::Subscribed(_) => return,
        };
        report(self, cx, events);
    }

    fn on_settled(&mut self, cx: &mut Context, key: &str, serial: u64, is_confirmed: bool) {
        if let Some(event) = self.port().listeners().on_settled(cx, key, serial, is_confirmed) {
            self.on_topic(cx, key, event);
        }
    }
}
