//! Both deployments on one clock: applies a step to them, and compares what they have observed.

use std::collections::BTreeSet;

use serde_json::Value;

use super::action::{Action, Caller, RELAYS, Request};
use super::deployment::Deployment;
use super::observations::{Observations, TICK};
use super::permitted::{self, LIFETIME};
use super::report::{Report, describe_difference, kind_of};
use crate::sim::random::Random;
use crate::sim::shared::redis::Kind;
use crate::sim::shared::trace::trace;

/// The times within a tick at which the servers run. Work that takes several iterations needs those that are close together.
const INSTANTS: [u64; 8] = [1, 2, 150, 400, 650, 698, 699, TICK];
/// A long wait proceeds in strides, which are well below the duration of a lease.
const STRIDE: u64 = 4 * TICK;
/// How many further ticks one side may take to catch up.
const LATE_TICKS_MAX: usize = 3;
const RESPONSE_TIMEOUT: u64 = 3_000;
/// New relays wait this long before they deliver webhooks.
const START_SECONDS: u64 = 4;
/// The engine keeps an unused history for at least this long.
const HISTORY_SECONDS_MIN: u64 = 600;

#[derive(Clone, Copy)]
enum Side {
    Node,
    Relays,
}

pub(crate) struct Pair {
    node: Deployment,
    relays: Deployment,
    /// The milliseconds since the start.
    now: u64,
    /// The names of the node's channels.
    channels: BTreeSet<String>,
    /// The channels that have expired on the node during this step.
    expired: BTreeSet<String>,
    trace: Vec<String>,
    report: Report,
}

impl Pair {
    pub(crate) fn start(kind: Kind, random: Random) -> Self {
        let mut pair = Pair {
            node: Deployment::node(),
            relays: Deployment::relays(kind, random),
            now: 0,
            channels: BTreeSet::new(),
            expired: BTreeSet::new(),
            trace: Vec::new(),
            report: Report::new(),
        };
        pair.relays.settle();
        for _ in 0..(START_SECONDS * 1_000).div_ceil(TICK) {
            pair.advance(TICK);
        }
        pair
    }

    pub(crate) fn seconds(&self) -> u64 {
        self.now / 1_000
    }

    pub(crate) fn trace(&self) -> String {
        self.trace.join("\n")
    }

    pub(crate) fn into_report(self) -> Report {
        self.report
    }

    /// Applies a step, and returns the observations on which both sides agree.
    pub(crate) fn compare(&mut self, step: &[Action]) -> Result<Observations, String> {
        self.apply(step)?;
        let mut late_ticks = 0;
        loop {
            match self.take_equal_observations() {
                Ok(observations) => return Ok(observations),
                Err(difference) if late_ticks == LATE_TICKS_MAX => return Err(difference),
                Err(_) => self.finish_tick()?,
            }
            late_ticks += 1;
        }
    }

    /// Applies a step, and returns what the node's and the relays' clients have observed.
    pub(crate) fn observe(&mut self, step: &[Action]) -> Result<[Observations; 2], String> {
        self.apply(step)?;
        Ok([&mut self.node, &mut self.relays].map(|side| std::mem::take(&mut side.observations)))
    }

    fn note(&mut self, line: String) {
        let line = format!("{:>7} ms  {line}", self.now);
        trace!("{line}");
        self.trace.push(line);
    }

    fn count(&mut self, what: String) {
        *self.report.entry(what).or_default() += 1;
    }

    fn apply(&mut self, step: &[Action]) -> Result<(), String> {
        self.expired.clear();
        for action in step {
            self.note(action.to_string());
            self.node.apply(action);
            self.relays.apply(action);
            self.node.settle();
            match action {
                Action::Request(request) if !request.is_long_poll() => self.await_response(request)?,
                Action::DropEntry { relay, channel } => self.drop_entry(*relay, channel)?,
                Action::Wait { seconds } => self.wait(*seconds)?,
                _ => self.relays.settle(),
            }
        }
        self.relays.settle();
        self.refresh_channels()?;
        self.finish_tick()
    }

    fn await_response(&mut self, request: &Request) -> Result<(), String> {
        self.relays.settle_relay(request.relay);
        if self.relays.is_waiting(request.client) {
            self.relays.settle();
        }
        let deadline = self.now + RESPONSE_TIMEOUT;
        while self.node.is_waiting(request.client) || self.relays.is_waiting(request.client) {
            if self.now >= deadline {
                return Err(format!("{} gets no response", request.target));
            }
            self.advance_to_next_instant();
            // A channel can expire meanwhile, and the step's next request must find it gone on both sides.
            if !request.target.starts_with("DELETE") {
                self.delete_expired_channels()?;
            }
        }
        Ok(())
    }

    fn advance(&mut self, millis: u64) {
        self.now += millis;
        self.node.advance(millis);
        self.relays.advance(millis);
    }

    fn advance_to_next_instant(&mut self) {
        let within_tick = self.now % TICK;
        self.advance(INSTANTS.into_iter().find(|instant| *instant > within_tick).unwrap() - within_tick);
    }

    fn finish_tick(&mut self) -> Result<(), String> {
        loop {
            self.advance_to_next_instant();
            self.delete_expired_channels()?;
            if self.now.is_multiple_of(TICK) {
                return Ok(());
            }
        }
    }

    fn wait(&mut self, seconds: u64) -> Result<(), String> {
        let end = self.now + seconds * 1_000;
        // The departures from earlier steps must not share a stride, which would make them simultaneous.
        let strides_from = self.now + STRIDE;
        while self.now < end {
            if self.now >= strides_from && self.now + STRIDE <= end {
                self.advance(STRIDE - self.now % TICK);
                self.delete_expired_channels()?;
            } else {
                self.finish_tick()?;
            }
        }
        if seconds >= HISTORY_SECONDS_MIN {
            self.delete_abandoned_channels()?;
        }
        Ok(())
    }

    /// Sends an operator's request to one side. Its response is not compared.
    fn call(&mut self, side: Side, relay: usize, target: String) -> Result<Value, String> {
        let request = Request::new(Caller::Operator, target).on_relay(relay);
        let mut client = self.side(side).open(&request);
        let deadline = self.now + RESPONSE_TIMEOUT;
        while self.now < deadline {
            self.side(side).settle();
            if let Some(response) = self.side(side).response(&mut client) {
                self.side(side).settle();
                return Ok(response);
            }
            self.advance_to_next_instant();
        }
        Err(format!("{} gets no response", request.target))
    }

    fn side(&mut self, side: Side) -> &mut Deployment {
        match side {
            Side::Node => &mut self.node,
            Side::Relays => &mut self.relays,
        }
    }

    fn list(&mut self, side: Side, relay: usize, query: &str) -> Result<Vec<Value>, String> {
        let mut response = self.call(side, relay, format!("GET /channels{query}"))?;
        serde_json::from_value(response["body"]["data"].take()).map_err(|_| format!("no list of channels: {response}"))
    }

    /// Apart from its expiry, only a reset drops an entry without erasing its channel, so all of the relay's entries must be unused.
    fn drop_entry(&mut self, relay: usize, channel: &str) -> Result<(), String> {
        let entries = self.list(Side::Relays, relay, "")?;
        let is_unused = |entry: &Value| {
            let is_polled = entry["name"].as_str().is_some_and(|name| self.relays.is_polled(relay, name));
            entry["pattern"] == "pub-sub" && entry["feed"].is_null() && entry["clients"] == 0 && !is_polled
        };
        if entries.iter().any(|entry| entry["name"] == channel) && entries.iter().all(is_unused) {
            self.call(Side::Relays, relay, "DELETE /reset".to_owned())?;
            self.count("dropped entry".to_owned());
        }
        Ok(())
    }

    /// Returns the channels that the node no longer has.
    fn refresh_channels(&mut self) -> Result<Vec<String>, String> {
        if !self.node.has_catalogue_changed() {
            return Ok(Vec::new());
        }
        let channels = self.list(Side::Node, 0, "")?;
        let names = channels.iter().map(|channel| channel["name"].as_str().unwrap().to_owned()).collect();
        let before = std::mem::replace(&mut self.channels, names);
        Ok(before.difference(&self.channels).cloned().collect())
    }

    /// Relays ignore the `timeout`, so their operator deletes what has expired on the node. That makes both sides equal again.
    fn delete_expired_channels(&mut self) -> Result<(), String> {
        // Permitted by docs/spec/relays.md#what-stays-per-relay: the `timeout` deletes no history.
        for channel in self.refresh_channels()? {
            self.note(format!("{channel} has expired on the node, and is deleted on the relays"));
            let relay = self.trace.len() % RELAYS;
            if self.call(Side::Relays, relay, format!("DELETE /channels/{channel}?everywhere=true"))?["status"] == 200 {
                self.count(permitted::listed(LIFETIME)?);
            }
            self.expired.insert(channel);
        }
        Ok(())
    }

    /// The opposite case: the engine has removed a history without messages, clients or webhooks before the node's `timeout`.
    fn delete_abandoned_channels(&mut self) -> Result<(), String> {
        let with_webhooks = self.list(Side::Node, 0, "?hooks=true")?;
        for channel in self.list(Side::Node, 0, "")? {
            let name = channel["name"].as_str().unwrap();
            let is_abandoned = channel["clients"] == 0
                && channel["stored"]["messages"].as_u64().unwrap_or(0) == 0
                && channel["feed"].is_null()
                && with_webhooks.iter().all(|other| other["name"] != name);
            // Permitted by docs/shared.md#how-long-a-shared-channel-exists: the engine removes an unused history.
            if is_abandoned && self.call(Side::Relays, 0, format!("GET /channels/{name}"))?["status"] == 404 {
                self.note(format!("{name} has expired in the engine, and is deleted on the node"));
                self.call(Side::Node, 0, format!("DELETE /channels/{name}"))?;
                self.channels.remove(name);
                self.count(permitted::listed(LIFETIME)?);
            }
        }
        Ok(())
    }

    fn take_equal_observations(&mut self) -> Result<Observations, String> {
        let mut expected = self.node.observations.clone();
        let mut actual = self.relays.observations.clone();
        expected.remove_presence_of_ended_subscriptions();
        actual.remove_presence_of_ended_subscriptions();
        let used = permitted::remove_differences(&mut expected, &mut actual, &self.expired);
        // Values that are still on their way can change the order of first use, so aliases count only once both sides agree.
        let mut node_aliases = self.node.aliases.clone();
        let mut relay_aliases = self.relays.aliases.clone();
        for (observations, aliases) in [(&mut expected, &mut node_aliases), (&mut actual, &mut relay_aliases)] {
            for value in observations.0.values_mut().flatten() {
                aliases.apply(value);
            }
        }
        if expected != actual {
            return Err(describe_difference(&expected, &actual));
        }
        for (side, aliases) in [(&mut self.node, node_aliases), (&mut self.relays, relay_aliases)] {
            side.aliases = aliases;
            side.observations = Observations::default();
        }
        for name in used {
            self.count(permitted::listed(name)?);
        }
        for (sequence, value) in expected.values() {
            trace!("            {sequence}: {value}");
            self.count(kind_of(&sequence.receiver, value));
        }
        Ok(expected)
    }
}
