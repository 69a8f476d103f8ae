//! The incoming side of the bridge to NATS or Redis: collects messages into batches for the shards, with flow control.
//!
//! A batch counts towards a window with its *weight*, its bytes plus a fixed overhead, until the shard returns that as *credit*. If
//! messages are dropped, the shard that owns the channel is told of the *gap*.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;

use super::subscriptions::{Subscription, Subscriptions};
use crate::base::boxed_map::BoxedMap;
use crate::base::id::ShardId;
use crate::base::time::Time;
use crate::codec::frame;
use crate::codec::message::Kind;
use crate::codec::meta::MetaRef;
use crate::peer_message::Message;
use crate::peer_message::PeerMessage;
use crate::peer_message::bridge::{BridgeMessage, weight};

/// The limit on the weight of the batches that the shards have not credited yet. At the limit, the bridge stops reading.
pub(crate) const WINDOW_BYTES: usize = 4 << 20;
/// How long the bridge stops reading. After that it drops messages instead, so that the connection stays usable.
const STALL_MAX: Duration = Duration::from_secs(2);
/// A batch is sent when it reaches this size or this number of messages.
const BATCH_BYTES: usize = 64 << 10;
const BATCH_MESSAGES_MAX: usize = 4096;

#[derive(Debug, Default)]
struct Batch {
    frames: BytesMut,
    messages: usize,
    key: Option<u128>,
}

#[derive(Debug, Default)]
pub(super) struct Inbound {
    open: BoxedMap<Arc<str>, Batch>,
    /// The size of the open batches.
    open_bytes: usize,
    in_flight: usize,
    stalled_since: Option<Time>,
    /// The subjects with dropped messages whose subscribers have not been notified.
    missed: BTreeSet<Arc<str>>,
    for_shards: Vec<(ShardId, PeerMessage)>,
}

impl Inbound {
    pub(super) fn is_full(&self) -> bool {
        self.in_flight + self.open_bytes >= WINDOW_BYTES
    }

    pub(super) fn credit(&mut self, bytes: usize) {
        debug_assert!(bytes <= self.in_flight, "{bytes} bytes of credit for {}", self.in_flight);
        self.in_flight = self.in_flight.saturating_sub(bytes);
        if !self.is_full() {
            self.stalled_since = None;
        }
    }

    pub(super) fn stall_until(&mut self, now: Time) -> Option<Time> {
        self.is_full().then(|| *self.stalled_since.get_or_insert(now) + STALL_MAX).filter(|until| now < *until)
    }

    pub(super) fn add(
        &mut self,
        (subject, subscription): (&Arc<str>, &Subscription),
        (kind, meta, key): (Kind, MetaRef, Option<u128>),
        payload: &[u8],
    ) {
        // Either all messages of a batch have metadata (a user or an event name) or none has, and an idempotency key covers a whole batch.
        let is_incompatible = |open: &Batch| key.is_some() || frame::is_annotated(&open.frames) == meta.is_empty();
        if self.open.get(subject).is_some_and(is_incompatible) {
            self.close(subject, subscription);
        }
        if !self.missed.is_empty() && self.missed.remove(subject) {
            self.report_gap(subject, subscription);
        }
        let batch = self.open.entry(subject.clone()).or_default();
        let before = batch.frames.len();
        meta.encode(&mut batch.frames, kind.opcode(), payload);
        batch.messages += 1;
        batch.key = key;
        self.open_bytes += batch.frames.len() - before;
        if key.is_some() || batch.frames.len() >= BATCH_BYTES || batch.messages >= BATCH_MESSAGES_MAX {
            self.close(subject, subscription);
        }
    }

    /// Records that a message was dropped. The gap is reported once the window has room again.
    pub(super) fn miss(&mut self, subject: &Arc<str>) {
        self.missed.insert(subject.clone());
    }

    /// Tells the channel's owner that messages arrive from now on, and that earlier ones may be missing.
    pub(super) fn report_gap(&mut self, subject: &str, subscription: &Subscription) {
        self.close(subject, subscription);
        for shard in subscription.shards() {
            self.send(shard, BridgeMessage::Subscribed(subscription.name().clone()));
        }
    }

    pub(super) fn send(&mut self, shard: ShardId, message: BridgeMessage) {
        self.for_shards.push((shard, PeerMessage(Message::Bridge(message))));
    }

    /// Closes all batches, and returns the messages for the shards in order.
    pub(super) fn flush(&mut self, subscriptions: &Subscriptions) -> Vec<(ShardId, PeerMessage)> {
        while let Some((subject, batch)) = self.open.pop_first() {
            self.send_batch(subscriptions.get(&subject).map(|(_, subscription)| subscription), batch);
        }
        if !self.is_full() {
            for subject in std::mem::take(&mut self.missed) {
                if let Some((_, subscription)) =
                    subscriptions.get(&subject).filter(|(_, subscription)| subscription.is_confirmed())
                {
                    self.report_gap(&subject, subscription);
                }
            }
        }
        std::mem::take(&mut self.for_shards)
    }

    fn close(&mut self, subject: &str, subscription: &Subscription) {
        if let Some(batch) = self.open.remove(subject) {
            self.send_batch(Some(subscription), batch);
        }
    }

    fn send_batch(&mut self, subscription: Option<&Subscription>, Batch { frames, key, .. }: Batch) {
        self.open_bytes -= frames.len();
        let (Some(subscription), frames) = (subscription, frames.freeze()) else { return };
        for shard in subscription.shards() {
            self.in_flight += weight(&frames);
            self.send(shard, BridgeMessage::Batch { name: subscription.name().clone(), key, frames: frames.clone() });
        }
    }
}
