//! What all parts of the link share.

use super::cleanup_queue::CleanupQueue;
use super::definition_list::DefinitionList;
use super::late_feeds::LateFeeds;
use super::outbox::Outbox;
use super::reports::Reports;
use super::scripts::Scripts;
use super::slots::{Address, slot_of};
use super::topics::Topic;
use super::topology::Topology;
use crate::base::time::Time;
use crate::model::leases::Leases;

#[derive(Debug)]
pub(super) struct Context {
    pub(super) now: Time,
    pub(super) topology: Topology,
    pub(super) scripts: Scripts,
    pub(super) outbox: Outbox,
    pub(super) reports: Reports,
    pub(super) definitions: DefinitionList,
    pub(super) late_feeds: LateFeeds,
    pub(super) cleanup: CleanupQueue,
    pub(super) shards: u16,
    pub(super) leases: Leases,
    /// Whether the shards have ended.
    pub(super) is_stopping: bool,
    /// Whether pages and batches are tiny, so that simulations reach their limits.
    pub(super) has_small_limits: bool,
    /// The distance between the slots that can have marks. It is 1 except in simulations.
    pub(super) slot_stride: u16,
    last_serial: u64,
}

impl Context {
    pub(super) fn new(now: Time, shards: u16, topology: Topology, scripts: Scripts, reports: Reports) -> Self {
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
    pub(super) fn is_down(&self, tag: &str) -> bool {
        self.topology.is_down(self.now, self.topology.owner(slot_of(tag)))
    }

    pub(super) fn next_serial(&mut self) -> u64 {
        self.last_serial += 1;
        self.last_serial
    }

    /// Asks a primary for the notifications of the key with this hash tag. Returns the serial of that request.
    pub(super) fn subscribe(&mut self, address: &Address, tag: &str) -> u64 {
        self.subscribe_to_key(address, self.scripts.key(tag))
    }

    pub(super) fn subscribe_to_key(&mut self, address: &Address, key: String) -> u64 {
        let serial = self.next_serial();
        if let Some(topics) = self.topology.topics(address) {
            topics.subscribe(Topic { key, serial });
        }
        serial
    }

    pub(super) fn unsubscribe(&mut self, address: &Address, tag: &str) {
        if let Some(topics) = self.topology.topics(address) {
            topics.unsubscribe(self.scripts.key(tag));
        }
    }
}
