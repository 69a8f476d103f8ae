//! What all parts of the link share.

use super::cleanup_queue::CleanupQueue;
use super::definition_list::DefinitionList;
use super::late_feeds::LateFeeds;
use super::outbox::Outbox;
use crate::base::time::Time;
use crate::model::leases::Leases;
use crate::redis::connections::slots::{Address, slot_of};
use crate::redis::connections::topics::Topic;
use crate::redis::connections::topology::Topology;
use crate::redis::reports::Reports;
use crate::redis::wire::scripts::Scripts;

#[derive(Debug)]
pub(in crate::redis) struct Context {
    pub(in crate::redis) now: Time,
    pub(in crate::redis) topology: Topology,
    pub(in crate::redis) scripts: Scripts,
    pub(in crate::redis) outbox: Outbox,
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
    /// The distance between the slots that can have marks. It is 1 except in simulations.
    pub(in crate::redis) slot_stride: u16,
    last_serial: u64,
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
            outbox: Outbox::default(),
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
        }
    }

    /// Whether the primary of a hash tag has been unavailable for so long that requests are refused.
    pub(in crate::redis) fn is_down(&self, tag: &str) -> bool {
        self.topology.is_down(self.now, self.topology.owner(slot_of(tag)))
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
