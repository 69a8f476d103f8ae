//! Snapshots for wildcard subscriptions: sends a subscriber with `since=-1` the latest message of every matching history.
//!
//! A snapshot proceeds in *steps*. A step lists more channel names if necessary, and then reads the latest messages of some channels. The
//! subscriber's adapter asks for the next step when its connection has room. Subscribers are served in the order in which they are due
//! (`turns`), and a shard has only a few steps in flight.

use std::collections::BTreeSet;
use std::time::Duration;

use super::walk::Walk;
use crate::base::boxed_map::BoxedMap;
use crate::base::name::ChannelName;
use crate::base::time::Time;
use crate::broker::bus::Bus;
use crate::broker::bus::interface::{Batch, Key, Tag, WildcardEvent};
use crate::broker::history::latest::{HistoryRef, LatestValue, Listed, STEP_BYTES};
use crate::broker::store::{HistoryStore, Names};
use crate::client_memory::Charge;
use crate::peer_message::LIST_MAX;

/// The most steps that a shard has in flight.
const STEPS_MAX: usize = 4;
/// How many channels the first step asks about. Later ones adapt to the size of the messages.
const FIRST_STEP_CHANNELS: usize = 8;
/// How long a snapshot waits after a step that has read nothing.
const RETRY_DELAY: Duration = Duration::from_millis(50);

#[derive(Debug)]
struct Snapshot {
    tag: Tag,
    pattern: ChannelName,
    names_max: u64,
    walk: Walk,
    /// The channels that the walk has found and no step has read.
    unread: Vec<HistoryRef>,
    /// Accounts for the memory of `unread`.
    charge: Charge,
    /// How many channels the next step asks about.
    window: usize,
    /// No step starts before this time.
    not_before: Time,
    /// The snapshot's entry in `turns`.
    turn: Option<Time>,
}

#[derive(Debug)]
struct Step {
    key: Key,
    channels: Vec<HistoryRef>,
    /// The responses that are still to come.
    missing: usize,
    /// The channels that a later step must ask about again.
    again: Vec<HistoryRef>,
    /// The number and the size of the messages that were sent to the subscriber.
    values: usize,
    bytes: usize,
}

impl Step {
    fn new(key: Key, channels: Vec<HistoryRef>, missing: usize) -> Self {
        Step { key, channels, missing, again: Vec::new(), values: 0, bytes: 0 }
    }
}

/// How many names a step examines.
fn page_size(bus: &Bus) -> usize {
    bus.step_size().min(LIST_MAX)
}

/// The snapshots that are in progress on one shard.
#[derive(Debug, Default)]
pub(super) struct Snapshots {
    running: BoxedMap<Key, Snapshot>,
    /// The snapshots whose connection has room, by the time from which they may continue.
    turns: BTreeSet<(Time, Key)>,
    /// By ticket.
    steps: BoxedMap<u64, Step>,
    /// What has to be reported to the subscribers.
    events: Vec<(Key, WildcardEvent)>,
}

impl Snapshots {
    /// Starts a pass over all names, or extends the current one. Call [`Snapshots::request_step`] when the connection has room.
    pub(super) fn start(&mut self, bus: &Bus, tag: Tag, pattern: &ChannelName, names_max: u64, not_before: Time) {
        self.suspend(tag.key);
        let snapshot = self.running.entry(tag.key).or_insert_with(|| Snapshot {
            tag,
            pattern: pattern.clone(),
            names_max,
            walk: Walk::default(),
            unread: Vec::new(),
            charge: bus.env.memory.empty_charge(),
            window: FIRST_STEP_CHANNELS,
            not_before,
            turn: None,
        });

        snapshot.walk.restart();
        snapshot.not_before = not_before;
    }

    /// Unschedules a snapshot, and ignores the responses to its step.
    pub(super) fn suspend(&mut self, key: Key) {
        let Some(snapshot) = self.running.get_mut(&key) else { return };
        if let Some(at) = snapshot.turn.take() {
            self.turns.remove(&(at, key));
        }
        for (_, step) in self.steps.extract_if(.., |_, step| step.key == key) {
            snapshot.unread.extend(step.channels);
        }
    }

    pub(super) fn remove(&mut self, key: Key) {
        self.suspend(key);
        self.running.remove(&key);
    }

    pub(super) fn request_step(&mut self, now: Time, key: Key) {
        if let Some(snapshot) = self.running.get_mut(&key).filter(|snapshot| snapshot.turn.is_none())
            && self.steps.values().all(|step| step.key != key)
        {
            self.turns.insert((*snapshot.turn.insert(snapshot.not_before.max(now)), key));
        }
    }

    /// Call this after each step and each response.
    pub(super) fn take_events(&mut self) -> Vec<(Key, WildcardEvent)> {
        std::mem::take(&mut self.events)
    }

    /// When the next step can start.
    pub(super) fn deadline(&self) -> Option<Time> {
        self.turns.first().map(|(at, _)| *at).filter(|_| self.steps.len() < STEPS_MAX)
    }

    /// Starts the steps of one iteration.
    pub(super) fn start_steps(&mut self, bus: &mut Bus, store: &mut HistoryStore) {
        for _ in 0..STEPS_MAX {
            let is_due = self.deadline().is_some_and(|at| at <= bus.now);
            let Some((_, key)) = is_due.then(|| self.turns.pop_first()).flatten() else { return };
            self.start_step(bus, store, key);
        }
    }

    fn start_step(&mut self, bus: &mut Bus, store: &mut HistoryStore, key: Key) {
        let Some(snapshot) = self.running.get_mut(&key) else { return };
        snapshot.turn = None;
        let ticket = bus.next_ticket().0;
        if !snapshot.unread.is_empty() || snapshot.walk.is_done() {
            return self.read(bus, store, key, ticket);
        }
        self.steps.insert(ticket, Step::new(key, Vec::new(), 1));
        match store.list_names(bus, ticket, &snapshot.pattern, snapshot.walk.position(), page_size(bus)) {
            Names::Known(names) => self.on_names(bus, store, ticket, Some(names)),
            Names::Requested => {}
        }
    }

    /// Continues a step with the next names. Without them, a later step asks again.
    pub(super) fn on_names(
        &mut self,
        bus: &mut Bus,
        store: &mut HistoryStore,
        ticket: u64,
        names: Option<Vec<Listed>>,
    ) {
        let Some(Step { key, .. }) = self.steps.remove(&ticket) else { return };
        let Some(snapshot) = self.running.get_mut(&key) else { return };
        let Some(names) = names else {
            snapshot.not_before = bus.now + RETRY_DELAY;
            return self.events.push((key, WildcardEvent::AwaitsRoom));
        };
        snapshot.unread = snapshot.walk.advance(names, &snapshot.pattern, snapshot.names_max, page_size(bus));
        self.read(bus, store, key, ticket);
    }

    fn read(&mut self, bus: &mut Bus, store: &mut HistoryStore, key: Key, ticket: u64) {
        let Some(snapshot) = self.running.get_mut(&key) else { return };
        let channels: Vec<_> = snapshot.unread.drain(..snapshot.window.min(snapshot.unread.len())).collect();
        snapshot.charge.resize(snapshot.unread.iter().chain(&channels).map(HistoryRef::bytes).sum());
        let missing = store.read_latest(bus, ticket, &channels);
        let step = Step::new(key, channels, missing);
        match missing {
            0 => self.finish_step(bus, step),
            _ => _ = self.steps.insert(ticket, step),
        }
    }

    /// Handles one response to a step.
    pub(super) fn on_values(&mut self, bus: &mut Bus, ticket: u64, values: Vec<LatestValue>, again: Vec<HistoryRef>) {
        let Some(step) = self.steps.get_mut(&ticket) else { return };
        let Some(snapshot) = self.running.get(&step.key) else { return };
        step.again.extend(again);
        let mut latest = Vec::new();
        for LatestValue { history, before, time, frame } in values {
            // The channel may have been removed since its primary read it.
            let Some(name) = history.name(bus.catalogue).filter(|name| snapshot.pattern.matches(name)) else {
                continue;
            };
            if step.bytes >= STEP_BYTES {
                step.again.push(history);
                continue;
            }
            step.values += 1;
            step.bytes += frame.len();
            latest.push((name.clone(), Batch { frames: frame, before: Some(before), time, is_repeated: false }));
        }
        if !latest.is_empty() {
            self.events.push((snapshot.tag.key, WildcardEvent::Latest(latest)));
        }
        step.missing -= 1;
        if step.missing == 0
            && let Some(step) = self.steps.remove(&ticket)
        {
            self.finish_step(bus, step);
        }
    }

    fn finish_step(&mut self, bus: &mut Bus, step: Step) {
        let Some(snapshot) = self.running.get_mut(&step.key) else { return };
        if let Some(fitting) = (STEP_BYTES * step.values).checked_div(step.bytes) {
            snapshot.window = fitting.clamp(1, (snapshot.window * 4).min(LIST_MAX));
        } else if step.again.is_empty() {
            snapshot.window = (snapshot.window * 2).min(LIST_MAX);
        } else {
            snapshot.not_before = bus.now + RETRY_DELAY;
        }
        snapshot.unread.extend(step.again);
        if !snapshot.unread.is_empty() || !snapshot.walk.is_done() {
            return self.events.push((snapshot.tag.key, WildcardEvent::AwaitsRoom));
        }
        let event = WildcardEvent::Synced { is_truncated: snapshot.walk.is_truncated() };
        self.events.push((snapshot.tag.key, event));
        self.running.remove(&step.key);
    }
}
