//! The two connections to one Redis primary, for calls and for subscriptions: whether it is usable, and which calls are in flight.
//!
//! A *probe* is a periodic script that checks the server, and reports its replication id, memory and clock. A *fence* is the command that ends
//! each pipeline on the subscription connection, and also serves as its ping.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;

use super::dialer::Dialer;
use super::topics::{PING_INTERVAL, Topics};
use crate::auth::account::Account;
use crate::auth::account_counts::AccountCounts;
use crate::base::time::Time;
use crate::model::engine_memory::EngineMemory;
use crate::peer_message::engine::Refusals;
use crate::redis::reports::Reports;
use crate::redis::wire::batches;
use crate::redis::wire::scripts::{Call, EngineClock, Reply, Scripts};
use crate::settings::BridgeServer;
use crate::telemetry::event::Event;

/// A primary is given up if its calls make no progress for this long, or if a fence shows that its notifications are this late.
const SILENCE_MAX: Duration = Duration::from_secs(5);
/// How long after it was sent a probe's result counts as current. The next one is due after half of that.
const PROBE_AGE_MAX: Duration = PING_INTERVAL.saturating_mul(2);
/// How long a refusal by a primary that is cut off counts as current. A lease is renewed every second.
const CUT_OFF_AGE_MAX: Duration = Duration::from_secs(3);

/// What a call in flight is for.
#[derive(Debug)]
enum Sent {
    Probe,
    BufferLimits,
    /// Loads a script, or allows the next call on a slot that is being imported.
    Preparation,
    Request,
    /// So many requests in one call of the script with this hash.
    Batch(usize, &'static str),
}

/// The next calls for a primary.
#[derive(Debug, Default)]
pub(in crate::redis) struct Pipeline {
    calls: Vec<(Call, Sent)>,
    by_account: AccountCounts,
}

impl Pipeline {
    /// `asks` says that the call follows an `ASK` redirect, so that `ASKING` must precede it.
    pub(in crate::redis) fn add(&mut self, call: Call, asks: bool) {
        self.calls.extend(asks.then(|| (Call::of(&["ASKING"]), Sent::Preparation)));
        self.calls.push((call, Sent::Request));
    }

    /// Asks for `client-output-buffer-limit` if the pipeline has a probe. A script cannot read that.
    pub(in crate::redis) fn add_buffer_query(&mut self) {
        if matches!(self.calls.first(), Some((_, Sent::Probe))) {
            self.calls.push((Call::of(&["CONFIG", "GET", "client-output-buffer-limit"]), Sent::BufferLimits));
        }
    }

    /// Like [`Pipeline::add`], and counts the call's weight towards an account's share of the pipeline (see `scheduling::turns`).
    pub(in crate::redis) fn add_for(&mut self, account: Option<&Account>, weight: usize, call: Call, asks: bool) {
        self.by_account.add_many(account, weight);
        self.add(call, asks);
    }

    pub(in crate::redis) fn weights(&self) -> &AccountCounts {
        &self.by_account
    }

    /// Joins consecutive calls for up to `histories_max` histories, except those of the `unbatched` scripts.
    fn into_batches(
        self,
        histories_max: usize,
        unbatched: &BTreeSet<&'static str>,
    ) -> impl Iterator<Item = (Call, Sent)> {
        let mut calls = self.calls.into_iter().peekable();
        std::iter::from_fn(move || {
            let (first, sent) = calls.next()?;
            let Some(hash) = first.script().map(|script| script.hash()).filter(|hash| !unbatched.contains(hash)) else {
                return Some((first, sent));
            };
            let others = std::iter::from_fn(|| calls.next_if(|(call, _)| batches::can_join(&first, call)));
            let others: Vec<Call> = others.take(histories_max - 1).map(|(call, _)| call).collect();
            let sent = if others.is_empty() { sent } else { Sent::Batch(1 + others.len(), hash) };
            Some((batches::join(first, others), sent))
        })
    }
}

#[derive(Debug, Default)]
struct Connections {
    /// Known once the server has proved to be a usable primary.
    replication_id: Option<Bytes>,
    /// Identifies the server's process while that stays a primary (`replication.lua`).
    process: String,
    has_scripts: bool,
    /// The hashes of the scripts that have been loaded.
    loaded: BTreeSet<&'static str>,
    /// Some services refuse a script without a key. They present one primary with all slots, so any key will do.
    probe_needs_key: bool,
    /// The calls in flight, and when the last pipeline was sent.
    calls: Vec<Sent>,
    called: Time,
    /// When the server last sent or took data on the connection for calls.
    traffic: Time,
    next_probe: Time,
    /// When the last successful probe was sent.
    probed: Option<Time>,
    /// When a call was last sent that the server refused because it is cut off from its replicas.
    cut_off: Option<Time>,
    topics: Topics,
    failure: Option<String>,
}

impl Connections {
    fn may_probe_with_key(&self) -> bool {
        !self.probe_needs_key && self.replication_id.is_none()
    }

    /// Stores the replication id and the process from a probe. Returns whether they show a failover since the last probe.
    fn update_identity(&mut self, id: &Bytes, process: &str, is_trusted: bool) -> bool {
        let has_new_id = self.replication_id.replace(id.clone()).is_some_and(|old| old != id);
        // A backup changes the id too. Reconnecting then would give wildcards a gap.
        let is_same_primary = is_trusted && self.process == process;
        process.clone_into(&mut self.process);
        has_new_id && !is_same_primary
    }
}

#[derive(Debug)]
pub(in crate::redis) struct Primary {
    dialer: Dialer,
    connections: Option<Connections>,
    /// `None` while it is usable.
    unavailable_since: Option<Time>,
    /// From the last probe. `None` before the first, and without `maxmemory`.
    memory: Option<EngineMemory>,
    nearly_full_since: Option<Time>,
    clock: EngineClock,
    /// The primary's `client-output-buffer-limit`, if the link has asked for that and may read it.
    buffer_limits: Option<String>,
    /// The primary's `maxmemory-policy`, if that is in effect and removes keys.
    eviction: Option<String>,
    /// Names the necessary commands that the user may not run.
    denial: Option<String>,
    /// Names the denied commands that only presence, feeds, webhooks, wildcards and the cleanup need.
    further_denial: Option<String>,
    /// The hashes of the scripts for which the primary has refused a call with several histories.
    unbatched: BTreeSet<&'static str>,
    refusals: Refusals,
}

impl Primary {
    pub(in crate::redis) fn new(servers: Vec<BridgeServer>, now: Time) -> Self {
        let dialer = Dialer::new(servers, now);
        Primary {
            dialer,
            connections: None,
            unavailable_since: Some(now),
            memory: None,
            nearly_full_since: None,
            clock: EngineClock::default(),
            buffer_limits: None,
            eviction: None,
            denial: None,
            further_denial: None,
            unbatched: BTreeSet::new(),
            refusals: Refusals::default(),
        }
    }

    pub(in crate::redis) fn dialer(&self) -> &Dialer {
        &self.dialer
    }

    pub(in crate::redis) fn unavailable_since(&self) -> Option<Time> {
        self.unavailable_since
    }

    pub(in crate::redis) fn memory(&self) -> Option<EngineMemory> {
        self.memory
    }

    pub(in crate::redis) fn clock(&self) -> EngineClock {
        self.clock
    }

    pub(in crate::redis) fn has_fresh_probe(&self, now: Time) -> bool {
        let probed = self.connections.as_ref().and_then(|connections| connections.probed);
        probed.is_some_and(|at| now.since(at) < PROBE_AGE_MAX)
    }

    /// Whether it is cut off from its replicas, one of which may have replaced it.
    pub(in crate::redis) fn may_be_deposed(&self, now: Time) -> bool {
        let cut_off = self.connections.as_ref().and_then(|connections| connections.cut_off);
        cut_off.is_some_and(|at| now.since(at) < CUT_OFF_AGE_MAX)
    }

    pub(in crate::redis) fn take_refusals(&mut self) -> Refusals {
        std::mem::take(&mut self.refusals)
    }

    pub(in crate::redis) fn nearly_full_since(&self) -> Option<Time> {
        self.nearly_full_since
    }

    pub(in crate::redis) fn buffer_limits(&self) -> Option<&str> {
        self.buffer_limits.as_deref()
    }

    /// From the last probe of the current connections.
    pub(in crate::redis) fn process(&self) -> &str {
        self.connections.as_ref().map_or("", |connections| &connections.process)
    }

    pub(in crate::redis) fn eviction(&self) -> Option<&str> {
        self.eviction.as_deref()
    }

    pub(in crate::redis) fn denial(&self) -> Option<&str> {
        self.denial.as_deref()
    }

    pub(in crate::redis) fn further_denial(&self) -> Option<&str> {
        self.further_denial.as_deref()
    }

    pub(in crate::redis) fn has_calls(&self) -> bool {
        self.connections.as_ref().is_some_and(|connections| !connections.calls.is_empty())
    }

    /// Whether it is not connected, or replies are late on both connections.
    pub(in crate::redis) fn is_silent(&self, now: Time) -> bool {
        self.connections.as_ref().is_none_or(|Connections { calls, called, topics, .. }| {
            !calls.is_empty() && now.since(*called) >= PING_INTERVAL && topics.is_late(now)
        })
    }

    pub(in crate::redis) fn topics(&mut self) -> Option<&mut Topics> {
        self.connections.as_mut().map(|connections| &mut connections.topics)
    }

    /// Returns why the connections must be closed.
    pub(in crate::redis) fn tick(&mut self, now: Time, last_attempt: &mut u64) -> Option<String> {
        self.dialer.tick(now, last_attempt);
        let Some(connections) = &self.connections else { return self.dialer.connect_timeout(now) };
        let called = (!connections.calls.is_empty()).then_some(connections.called.max(connections.traffic));
        let is_silent = called.into_iter().chain(connections.topics.sent()).any(|at| now.since(at) >= SILENCE_MAX);
        let silence = || is_silent.then(|| format!("no reply within {} s", SILENCE_MAX.as_secs()));
        connections.failure.clone().or_else(silence)
    }

    pub(in crate::redis) fn on_connected(&mut self) {
        self.connections = Some(Connections::default());
    }

    pub(in crate::redis) fn on_traffic(&mut self, now: Time) {
        if let Some(connections) = &mut self.connections {
            connections.traffic = now;
        }
    }

    pub(in crate::redis) fn fail(&mut self, now: Time, reason: &str, reports: &mut Reports) {
        self.dialer.fail(now, reason, self.unavailable_since.is_none(), reports);
        self.unavailable_since.get_or_insert(now);
        self.connections = None;
    }

    /// Starts the next pipeline unless one is in flight. Also returns whether requests may be added to it.
    pub(in crate::redis) fn start_pipeline(
        &mut self,
        now: Time,
        scripts: &Scripts,
        is_cluster: bool,
    ) -> Option<(Pipeline, bool)> {
        let connections = self
            .connections
            .as_mut()
            .filter(|connections| connections.calls.is_empty() && connections.failure.is_none())?;
        let mut pipeline = Pipeline::default();
        if now >= connections.next_probe {
            connections.next_probe = now + PING_INTERVAL;
            let probe = scripts.probe(is_cluster, connections.replication_id.is_none(), connections.probe_needs_key);
            pipeline.calls.push((probe, Sent::Probe));
        }
        if !std::mem::replace(&mut connections.has_scripts, true) {
            connections.loaded = Scripts::essential().map(|script| script.hash()).into();
            pipeline.calls.extend(Scripts::essential().map(|script| (script.load(), Sent::Preparation)));
        }
        Some((pipeline, self.unavailable_since.is_none()))
    }

    /// Returns the calls of a pipeline, each for at most `histories_max` histories.
    pub(in crate::redis) fn send(&mut self, now: Time, pipeline: Pipeline, histories_max: usize) -> Option<Vec<Call>> {
        let connections = self.connections.as_mut()?;
        connections.called = now;
        if pipeline.calls.is_empty() {
            return None;
        }
        let scripts = pipeline.calls.iter().filter_map(|(call, _)| call.script());
        let missing = scripts.filter(|script| connections.loaded.insert(script.hash()));
        let loads: Vec<_> = missing.map(|script| (script.load(), Sent::Preparation)).collect();
        let batches = pipeline.into_batches(histories_max, &self.unbatched);
        let (calls, sent): (Vec<_>, _) = loads.into_iter().chain(batches).unzip();
        connections.calls = sent;
        Some(calls)
    }

    /// Returns the replies to the requests in the pipeline.
    pub(in crate::redis) fn on_replies(&mut self, now: Time, replies: Vec<Reply>, reports: &mut Reports) -> Vec<Reply> {
        let Some(connections) = &mut self.connections else { return Vec::new() };
        let mut requests = Vec::new();
        let replies = replies.into_iter().chain(std::iter::repeat_with(|| Reply::Other));
        for (sent, reply) in std::mem::take(&mut connections.calls).into_iter().zip(replies) {
            connections.has_scripts &= !reply.has_code("NOSCRIPT");
            let failure = match (sent, reply.items()) {
                (Sent::Probe, Some([Reply::Bytes(id), process, is_trusted, used, max, clock, findings @ ..])) => {
                    self.clock = EngineClock::new(now, clock.number().unwrap_or(0));
                    self.memory = used.number().zip(max.number()).and_then(|(used, max)| EngineMemory::new(used, max));
                    connections.probed = Some(connections.called);
                    let since = self.nearly_full_since.unwrap_or(connections.called);
                    self.nearly_full_since = self.memory.is_some_and(EngineMemory::is_nearly_full).then_some(since);

                    // Only the first probe of a connection checks the eviction policy and the permissions.
                    if connections.replication_id.is_none() {
                        let finding =
                            |index: usize| findings.get(index).and_then(Reply::text).filter(|text| !text.is_empty());
                        self.eviction = finding(0).map(String::from);
                        self.denial = finding(1).map(|commands| format!("the user may not run {commands}"));
                        self.further_denial = finding(2).map(String::from);
                        if let Some(denial) = &self.denial {
                            reports.add_error(denial);
                        }
                    }

                    let process = process.text().unwrap_or("0");
                    let has_failed_over = connections.update_identity(id, process, is_trusted.number() == Some(1));
                    has_failed_over.then_some("the replication id has changed")
                }
                (Sent::Probe, _) if reply.has_code("READONLY") => Some("the server is a replica"),
                (Sent::Probe, _) if reply.has_code("ERR") && connections.may_probe_with_key() => {
                    connections.probe_needs_key = true;
                    connections.next_probe = Time::ZERO;
                    None
                }
                (Sent::Probe, _) => Some(reply.complaint()),
                (Sent::BufferLimits, items) => {
                    self.buffer_limits = items.and_then(|items| items.get(1)?.text()).map(String::from);
                    None
                }
                (Sent::Preparation, _) => matches!(reply, Reply::Error(_)).then(|| reply.complaint()),
                (Sent::Batch(count, hash), _) => {
                    if batches::needs_single_calls(&reply) && self.unbatched.insert(hash) {
                        reports.add(Event::EngineCallsSplit { reason: reports.redact(reply.complaint()) });
                    }
                    requests.extend(batches::split(reply, count));
                    None
                }
                (Sent::Request, _) => {
                    requests.push(reply);
                    None
                }
            };
            connections.failure = connections.failure.take().or(failure.map(String::from));
        }

        for reply in &requests {
            let is_cut_off = reply.has_code("NOREPLICAS");
            if is_cut_off {
                connections.cut_off = Some(connections.called);
            }
            self.refusals.full += u64::from(reply.has_code("OOM"));
            self.refusals.read_only +=
                u64::from(is_cut_off || reply.has_code("MISCONF") || reply.has_code("CLUSTERDOWN"));
        }

        let is_usable = connections.failure.is_none() && connections.replication_id.is_some();
        if self.unavailable_since.take_if(|_| is_usable).is_some() {
            self.dialer.on_usable();
            reports.add(Event::EngineConnected { url: self.dialer.url() });
        }
        requests
    }
}
