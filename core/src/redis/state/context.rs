//! The state that all components of the link to Redis share, such as the time, the primaries and the messages for the shards.

use std::time::Duration;

use super::cleanup_queue::CleanupQueue;
use super::definition_list::DefinitionList;
use super::late_feeds::LateFeeds;
use super::shard_queue::ShardQueue;
use crate::base::name::ChannelName;
use crate::base::time::Time;
use crate::model::channel::Retention;
use crate::model::leases::Leases;
use crate::redis::connections::slots::{Address, slot_of};
use crate::redis::connections::topics::Topic;
use crate::redis::connections::topology::Topology;
use crate::redis::reports::Reports;
use crate::redis::wire::scripts::Scripts;

/// How long the limits in the leases count as current. They are read every second.
const LIMITS_AGE_MAX: Duration = Duration::from_secs(3);

#[derive(Debug)]
pub(in crate::redis) struct Context {
    pub(in crate::redis) now: Time,
    pub(in crate::redis) topology: Topology,
    pub(in crate::redis) scripts: Scripts,
    pub(in crate::redis) outgoing: ShardQueue,
    pub(in crate::redis) reports: Reports,
    pub(in crate::redis) definitions: DefinitionList,
    pub(in crate::redis) late_feeds: LateFeeds,
    pub(in crate::redis) cleanup: CleanupQueue,
    pub(in crate::redis) shards: u16,
    pub(in crate::redis) leases: Leases,
    /// Whether the shards have ended.
    pub(in crate::redis) is_stopping: bool,
    /// Whether pages and batches are tiny, so that simulations reach their limits.
    pub(in crate::redis) has_small_limits: bool,
    /// Feeds look for uncopied messages in every `slot_stride`th slot. It is 1 except in simulations.
    pub(in crate::redis) slot_stride: u16,
    last_serial: u64,
    /// When the connections to a primary last failed.
    failed_at: Option<Time>,
}

impl Context {
    pub(in crate::redis) fn new(
        now: Time,
        shards: u16,
        topology: Topology,
        scripts: Scripts,
        reports: Reports,
    ) -> Self {
        Context {
            now,
            topology,
            scripts,
            outgoing: ShardQueue::default(),
            reports,
            definitions: DefinitionList::default(),
            late_feeds: LateFeeds::default(),
            cleanup: CleanupQueue::default(),
            shards: shards.max(1),
            leases: Leases::default(),
            is_stopping: false,
            has_small_limits: false,
            slot_stride: 1,
            last_serial: 0,
            failed_at: None,
        }
    }

    /// Whether the primary of a hash tag has been unavailable for so long that requests are refused.
    pub(in crate::redis) fn is_down(&self, tag: &str) -> bool {
        self.topology.is_down(self.now, self.topology.owner(slot_of(tag)))
    }

    pub(in crate::redis) fn on_primary_failed(&mut self, reason: &str) {
        self.failed_at = Some(self.now);
        self.topology.on_primary_failed(self.now, reason);
    }

    /// A primary that accepts connections but no calls, as during `CLIENT PAUSE`, fails repeatedly without being down.
    pub(in crate::redis) fn has_failed_since(&self, time: Time) -> bool {
        self.failed_at >= Some(time)
    }

    pub(in crate::redis) fn has_failed_within(&self, span: Duration) -> bool {
        self.failed_at.is_some_and(|at| self.now.since(at) < span)
    }

    /// Whether the limits of every live relay are known.
    pub(in crate::redis) fn knows_highest_limits(&self) -> bool {
        self.scripts.retentions().knows_all_relays() && self.now.since(self.leases.read_at()) < LIMITS_AGE_MAX
    }

    /// The highest limits of the live relays for a namespace, if they are known and this relay shares it.
    pub(in crate::redis) fn highest_limits(&self, namespace: &str) -> Option<Retention> {
        self.scripts.retentions().highest(namespace).filter(|_| self.knows_highest_limits())
    }

    /// The limits by which a call other than an append may trim a history. If they are unknown, the cleanup trims it later.
    pub(in crate::redis) fn trim_limits_or_defer(&mut self, name: &ChannelName) -> Option<Retention> {
        let retentions = self.scripts.retentions();
        let limits = retentions.of_feed(name).or_else(|| self.highest_limits(name.namespace()));
        if limits.is_none() && retentions.of(name).is_some() {
            self.cleanup.defer(name);
        }
        limits
    }

    pub(in crate::redis) fn next_serial(&mut self) -> u64 {
        self.last_serial += 1;
        self.last_serial
    }

    /// Asks a primary for the notifications of the key with this hash tag. Returns the serial of that request.
    pub(in crate::redis) fn subscribe(&mut self, address: &Address, tag: &str) -> u64 {
        self.subscribe_to_key(address, self.scripts.key(tag))
    }

    pub(in crate::redis) fn subscribe_to_key(&mut self, address: &Address, key: String) -> u64 {
        let serial = self.next_serial();
        if let Some(topics) = self.topology.topics(address) {
            topics.subscribe(Topic { key, serial });
        }
        serial
    }

    pub(in crate::redis) fn unsubscribe(&mut self, address: &Address, tag: &str) {
        if let Some(topics) = self.topology.topics(address) {
            topics.unsubscribe(self.scripts.key(tag));
        }
    }
}
