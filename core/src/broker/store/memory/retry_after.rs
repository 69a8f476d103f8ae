//! The delays that webhook endpoints have asked for with `Retry-After`, for channels with an in-memory history.
//!
//! They are stored and moved with a log, like the webhooks' offsets, so that a new primary keeps them. The encoding of `ConsumerOffset` has no
//! field for them, so they have a message of their own.

use std::time::Duration;

use crate::base::boxed_map::BoxedMap;
use crate::base::id::ChannelId;
use crate::base::time::Time;
use crate::broker::bus::Bus;
use crate::broker::bus::interface::ShardAddr;
use crate::peer_message::{Unicast, WebhookWait};
use crate::webhook::{HookId, RETRY_AFTER_MAX};

#[derive(Clone, Copy, Debug)]
pub(in crate::broker::store) struct RetryAfter {
    /// The version of the webhook. An update ends the wait.
    pub(in crate::broker::store) version: u64,
    pub(in crate::broker::store) until: Time,
    /// The status of the response that asked for it.
    pub(in crate::broker::store) status: u16,
}

/// The last wait of each webhook whose log this shard has.
#[derive(Debug, Default)]
pub(in crate::broker::store) struct RetryAfters(BoxedMap<ChannelId, BoxedMap<HookId, RetryAfter>>);

impl RetryAfters {
    pub(in crate::broker::store) fn get(&self, channel: ChannelId, hook: HookId) -> Option<RetryAfter> {
        self.0.get(&channel)?.get(&hook).copied()
    }

    /// At the primary: records a wait here and at the replica.
    pub(in crate::broker::store) fn set(
        &mut self,
        bus: &mut Bus,
        replica: Option<ShardAddr>,
        channel: ChannelId,
        hook: HookId,
        wait: RetryAfter,
    ) {
        self.0.entry(channel).or_default().insert(hook, wait);
        if let Some(to) = replica {
            send(bus, to, channel, hook, wait);
        }
    }

    /// Sends a channel's waits ahead of its log.
    pub(super) fn send_all(&self, bus: &mut Bus, to: ShardAddr, channel: ChannelId) {
        for (hook, wait) in self.0.get(&channel).into_iter().flatten() {
            send(bus, to, channel, *hook, *wait);
        }
    }

    pub(in crate::broker::store) fn on_message(&mut self, bus: &Bus, wait: WebhookWait) {
        let WebhookWait { channel, hook, version, millis, status } = wait;
        if super::is_in_memory(bus, channel) {
            let until = bus.now + Duration::from_millis(millis).min(RETRY_AFTER_MAX);
            self.0.entry(channel).or_default().insert(HookId(hook), RetryAfter { version, until, status });
        }
    }

    pub(super) fn remove(&mut self, channel: ChannelId, hook: HookId) {
        self.0.get_mut(&channel).and_then(|waits| waits.remove(&hook));
    }

    pub(super) fn remove_channel(&mut self, channel: ChannelId) {
        self.0.remove(&channel);
    }
}

fn send(bus: &mut Bus, to: ShardAddr, channel: ChannelId, hook: HookId, wait: RetryAfter) {
    if wait.until <= bus.now || bus.members().node_of(to.0).is_none() {
        return;
    }
    let millis = u64::try_from(wait.until.since(bus.now).as_millis()).unwrap_or(u64::MAX);
    let wait = WebhookWait { channel, hook: hook.0, version: wait.version, millis, status: wait.status };
    bus.unicast(None, to, Unicast::RetryAfter(wait));
}
