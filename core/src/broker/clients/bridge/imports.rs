//! *Imports* messages from NATS or Redis: the shard that owns a bridged channel subscribes through the node's *link* to that broker,
//! and publishes what arrives.
//!
//! A shard subscribes only in an open *epoch* (a period with fixed owners), and publishes only while it is the owner. An epoch opens after
//! all earlier owners have stopped, so no message arrives twice. Whenever the link confirms a subscription, the channel's subscribers get
//! a *gap*, a notice that messages may be missing. A new channel's subscribers get none, because they still wait.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;

use super::report_gap_here;
use super::waits::WAIT_MAX;
use crate::base::allowance::next_iteration;
use crate::base::boxed_map::BoxedMap;
use crate::base::id::{ChannelId, ConnId};
use crate::base::name::ChannelName;
use crate::base::time::Time;
use crate::bridge::{Control, WINDOW_BYTES};
use crate::broker::bus::interface::{Key, ShardAddr};
use crate::broker::bus::retired::Retired;
use crate::broker::bus::{Bus, Timer};
use crate::broker::router::BatchOptions;
use crate::broker::router::Sender;
use crate::broker::router::export::BRIDGE;
use crate::codec::encoding::Encoding;
use crate::codec::frame;
use crate::model::pattern::Routing;
use crate::peer_message::bridge::weight;
use crate::peer_message::{Broadcast, Unicast};

/// Stands for the link in the router's flow control. No host allocates it.
const LINK: ConnId = ConnId { index: u32::MAX, generation: u32::MAX - 1 };
/// How often a shard checks whether the router still pauses the link.
const PAUSE_CHECK_INTERVAL: Duration = Duration::from_millis(2);

#[derive(Debug)]
enum State {
    /// The link has not confirmed it yet. The set has the shards that wait for that.
    Requested(Time, BTreeSet<ShardAddr>),
    Active,
    /// Messages were dropped while this shard was not the owner.
    Interrupted,
}

#[derive(Debug)]
struct Import {
    name: ChannelName,
    state: State,
}

/// The channels that this shard has subscribed to.
#[derive(Debug, Default)]
pub(in crate::broker) struct Imports {
    channels: BoxedMap<ChannelId, Import>,
    /// During a pass through the catalogue: the last channel that it has reviewed.
    pass: Option<Option<ChannelId>>,
    /// The flow control credit in bytes that this shard owes the link for the batches that it has handled.
    owed: usize,
    timer: Option<Time>,
}

fn report_gap(bus: &mut Bus, channel: ChannelId) {
    bus.broadcast(None, channel, bus.client(Key(BRIDGE)), Broadcast::BridgeGap);
    report_gap_here(bus, channel);
}

fn send_ready(bus: &mut Bus, to: ShardAddr, name: &ChannelName) {
    let (node, shard) = to;
    if bus.membership().toward(node, shard).is_some() {
        bus.unicast(None, to, Unicast::BridgeReady(name.clone()));
    }
}

impl Imports {
    /// Subscribes or unsubscribes if a channel's owner or namespace has changed.
    pub(in crate::broker) fn review(&mut self, bus: &mut Bus, channel: ChannelId) {
        let Some(exports) = &bus.router.exports else { return };
        if !bus.is_epoch_open() {
            return;
        }
        let Some(name) = exports.imported(bus.catalogue, channel).filter(|_| bus.membership().is_owner(channel)) else {
            return self.unsubscribe(bus, channel);
        };
        match self.channels.get_mut(&channel) {
            None => {
                let state = State::Requested(bus.now, BTreeSet::new());
                self.channels.insert(channel, Import { name: name.clone(), state });
                bus.out.send_to_bridge(Control::Subscribe(bus.shard(), name.clone()));
            }
            Some(Import { state: state @ State::Interrupted, .. }) => {
                *state = State::Active;
                report_gap(bus, channel);
            }
            Some(_) => {}
        }
    }

    pub(in crate::broker) fn on_channel_removed(&mut self, bus: &mut Bus, channel: ChannelId) {
        self.unsubscribe(bus, channel);
    }

    fn unsubscribe(&mut self, bus: &mut Bus, channel: ChannelId) {
        if let Some(Import { name, .. }) = self.channels.remove(&channel) {
            bus.out.send_to_bridge(Control::Unsubscribe(bus.shard(), name));
        }
    }

    /// Reviews every channel, in bounded steps.
    pub(in crate::broker) fn review_all(&mut self, bus: &mut Bus) {
        if bus.router.exports.is_some() {
            self.pass = Some(None);
            self.step(bus);
        }
    }

    /// The state for the next node session. Other nodes have taken over the channels of the old one.
    pub(in crate::broker) fn successor(self, bus: &mut Bus, retired: &mut Retired) -> Self {
        if !self.channels.is_empty() {
            retired.add(self.channels);
            bus.out.send_to_bridge(Control::UnsubscribeAll(bus.shard()));
        }
        Imports { channels: BoxedMap::default(), ..self }
    }

    /// Continues the pass, and gives the link credit unless peers or primaries cannot keep up.
    pub(in crate::broker) fn step(&mut self, bus: &mut Bus) {
        if let Some(after) = self.pass.take()
            && bus.is_epoch_open()
        {
            let (catalogue, size) = (bus.catalogue, bus.step_size());
            for (index, (channel, _)) in catalogue.range(after).take(size).enumerate() {
                self.review(bus, channel);
                self.pass = (index + 1 == size).then_some(Some(channel));
            }
        }
        self.give_credit(bus);
    }

    fn give_credit(&mut self, bus: &mut Bus) {
        // All shards together hold back less than half of the window.
        let is_due = self.owed >= WINDOW_BYTES / 2 / usize::from(bus.shards());
        let is_paused = is_due && bus.router.is_paused(LINK);
        if is_due && !is_paused {
            bus.out.send_to_bridge(Control::Credit(std::mem::take(&mut self.owed)));
        }
        let at = match self.pass {
            Some(_) => Some(next_iteration(bus.now)),
            None => is_paused.then(|| bus.now + PAUSE_CHECK_INTERVAL),
        };
        if self.timer.is_none() {
            bus.set_timer(&mut self.timer, Timer::Imports, at);
        }
    }

    pub(in crate::broker) fn on_timer(&mut self, bus: &mut Bus) {
        self.timer = None;
        self.step(bus);
    }

    fn find(&mut self, bus: &Bus, name: &ChannelName) -> Option<(ChannelId, &mut State)> {
        let channel = bus.catalogue.find(name.as_str())?;
        Some((channel, &mut self.channels.get_mut(&channel)?.state))
    }

    pub(super) fn on_subscribed(&mut self, bus: &mut Bus, name: &ChannelName) {
        let Some((channel, state)) = self.find(bus, name) else { return };
        // The gap takes the same route as the responses, so it does not reach the subscribers that have waited.
        report_gap(bus, channel);
        if let State::Requested(_, waiting) = std::mem::replace(state, State::Active) {
            for shard in waiting {
                send_ready(bus, shard, name);
            }
        }
    }

    /// A shard asks to be told when the subscription exists. It is told at once if the link has been down for longer than its subscribers
    /// would wait.
    pub(in crate::broker) fn on_query(&mut self, bus: &mut Bus, from: ShardAddr, name: ChannelName) {
        if let Some(channel) = bus.catalogue.find(name.as_str()) {
            self.review(bus, channel);
        }
        match self.find(bus, &name) {
            Some((_, State::Requested(since, waiting))) if bus.now < *since + WAIT_MAX => _ = waiting.insert(from),
            // Without a subscription the owner is changing, and the subscribers will get a gap.
            _ => send_ready(bus, from, &name),
        }
    }

    /// Publishes a batch in this cluster. It does not count as a use of the channel, which would otherwise never expire while any
    /// other cluster has publishers.
    pub(super) fn on_batch(&mut self, bus: &mut Bus, name: &ChannelName, key: Option<u128>, frames: Bytes) {
        self.owed += weight(&frames);
        match self.find(bus, name) {
            None | Some((_, State::Requested(..))) => {}
            Some((channel, state)) if bus.authority().opened() == 0 || !bus.membership().is_owner(channel) => {
                *state = State::Interrupted
            }
            Some((channel, state)) => {
                if let State::Interrupted = std::mem::replace(state, State::Active) {
                    report_gap(bus, channel);
                }
                publish(bus, channel, key, frames);
            }
        }
        self.give_credit(bus);
    }
}

fn publish(bus: &mut Bus, channel: ChannelId, key: Option<u128>, frames: Bytes) {
    let Some(slot) = bus.slot(channel) else { return debug_assert!(false, "{channel:?} is not in the catalogue") };
    bus.flush();
    let sender = Sender { client: bus.client(Key(BRIDGE)), conn: LINK, channel, slot, encoding: Encoding::Frames };
    let (count, bytes) =
        frame::own(&frames).fold((0, 0), |(count, bytes), (_, payload)| (count + 1, bytes + payload.len()));
    bus.metrics().messages_in(Routing::PubSub, count as u64, bytes);
    match bus.retention(channel) {
        Some(_) => {
            bus.router.store(sender, BatchOptions { idempotency_key: key, ..BatchOptions::default() }, frames, bus.out)
        }
        None => bus.router.publish_in_cluster(sender, &frames, count, true, bus.out),
    }
}
