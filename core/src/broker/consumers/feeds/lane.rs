//! One feed on one shard.

use std::sync::Arc;

use wrs_storage::protocol::Waiting;

use super::Parts;
use super::collector::Collector;
use super::durable_sources::DurableSources;
use super::handover::Handover;
use super::memory_sources::MemorySources;
use super::outbox::{Origin, Outbox};
use super::reporter::Reporter;
use super::rows::Rows;
use crate::auth::identity::Identity;
use crate::base::id::ChannelId;
use crate::base::name::ChannelName;
use crate::base::time::{Time, earlier};
use crate::broker::bus::Bus;
use crate::broker::bus::interface::{Key, ShardAddr};
use crate::broker::bus::retired::Retired;
use crate::broker::history::page::StoredBatch;
use crate::broker::store::memory::Replication;
use crate::model::feed::Feed;
use crate::model::occupancy::{OccupancyPage, Row};
use crate::model::storage::StorageError;
use crate::peer_message::feeds::{Report, Watch};

#[derive(Debug)]
pub(super) struct Lane {
    id: ChannelId,
    name: String,
    feed: Arc<Feed>,
    /// Whether this shard knows its role in the current epoch.
    has_role: bool,
    outbox: Outbox,
    memory: MemorySources,
    durable: DurableSources,
    /// `None` if the feed collects only messages.
    reporter: Option<Reporter>,
    /// `None` in addition unless this shard is the feed's primary or stands by.
    collector: Option<Collector>,
    handover: Handover,
}

impl Lane {
    pub(super) fn new(bus: &Bus, id: ChannelId, feed: &Arc<Feed>) -> Self {
        Lane {
            id,
            name: bus.catalogue.name_of(id).map(ChannelName::to_string).unwrap_or_default(),
            feed: Arc::clone(feed),
            has_role: false,
            outbox: Outbox::new(bus, id),
            memory: MemorySources::new(feed.key),
            durable: DurableSources::new(feed.key),
            reporter: feed.events.follows_subscribers().then(|| Reporter::new(bus, feed)),
            collector: None,
            handover: Handover::default(),
        }
    }

    pub(super) fn close(mut self, bus: &mut Bus, parts: &mut Parts) {
        self.durable.set_primary(bus, parts.durable, false);
        self.retire(parts.retired);
    }

    pub(super) fn retire(self, retired: &mut Retired) {
        self.reporter.into_iter().for_each(|reporter| reporter.retire(retired));
        self.collector.into_iter().for_each(|collector| collector.retire(retired));
        self.handover.retire(retired);
    }

    /// Whether this shard knows of subscribers that would get no `leave` if it stopped now.
    pub(super) fn is_handing_over(&self) -> bool {
        self.collector.is_some() || !self.handover.is_empty()
    }

    /// The epoch has ended. The records in the outbox are still sent.
    pub(super) fn suspend(&mut self) {
        self.has_role = false;
        self.reporter.iter_mut().for_each(Reporter::suspend);
        self.collector.iter_mut().for_each(Collector::suspend);
    }

    /// The shard that would hold the replica of the feed's history stands by, because it is the primary if that fails.
    fn take_role(&mut self, bus: &mut Bus, parts: &mut Parts) {
        let Some((primary, standby)) = bus.membership().placement(self.id) else { return };
        let (is_primary, is_standby) = (primary == bus.addr(), standby == Some(bus.addr()));
        self.has_role = true;
        self.durable.set_primary(bus, parts.durable, is_primary && self.feed.events.message);
        if self.reporter.is_some() && (is_primary || is_standby && !mutant!(HasNoStandby)) {
            self.collector.get_or_insert_with(|| Collector::new(bus, &self.feed)).take_role(bus, primary, standby);
        } else if let Some(collector) = self.collector.take() {
            let collectors: Vec<_> = [primary].into_iter().chain(standby).collect();
            collector.resign(&collectors, &mut self.handover, parts.retired);
            // The feed may be full for longer than this node runs.
            self.handover.add_changes(self.outbox.changed_rows());
        }
    }

    /// Does a bounded step of each part's work. Returns when the next one is due.
    pub(super) fn step(&mut self, bus: &mut Bus, parts: &mut Parts) -> Option<Time> {
        if !self.has_role && bus.is_epoch_open() {
            self.take_role(bus, parts);
        }
        let is_settled = !self.outbox.has_changes();
        let primary = self.reporter.as_ref().and_then(Reporter::primary);
        let deadlines = [
            primary.and_then(|primary| self.handover.step(bus, self.feed.key, primary)),
            self.reporter.as_mut().and_then(|reporter| reporter.step(bus, parts.presence, is_settled)),
            self.collector.as_mut().and_then(|collector| collector.step(bus, &mut self.outbox)),
            self.memory.step(bus, parts.replication, &mut self.outbox),
            self.outbox.send(bus),
        ];
        self.durable.step(bus, parts.durable);
        deadlines.into_iter().fold(None, earlier)
    }

    /// The feed's name, its records, its lost messages, and the messages that wait for it.
    pub(super) fn metrics(&self, replication: &Replication) -> (String, [u64; 3]) {
        let (stored, lost) = self.outbox.totals();
        (self.name.clone(), [stored, lost, self.memory.lag(replication) + self.durable.lag()])
    }

    // Messages.

    pub(super) fn on_committed(
        &mut self,
        bus: &Bus,
        replication: &Replication,
        source: ChannelId,
        batch: &StoredBatch,
    ) {
        self.memory.on_committed(bus, replication, &mut self.outbox, source, batch);
    }

    pub(super) fn check_source(&mut self, replication: &Replication, source: ChannelId) {
        self.memory.check(replication, source);
    }

    pub(super) fn remove_source(
        &mut self,
        bus: &Bus,
        replication: &Replication,
        source: ChannelId,
        expired: Option<&ChannelName>,
    ) {
        if let Some(name) = expired {
            self.memory.copy_rest(bus, replication, &mut self.outbox, (source, name));
        }
        self.outbox.count_lost(self.memory.remove(replication, source));
    }

    pub(super) fn on_waiting(&mut self, bus: &Bus, sources: &[Waiting], lag: u64) {
        self.durable.on_waiting(bus, &mut self.outbox, sources, lag);
    }

    pub(super) fn on_positions_written(&mut self, is_written: bool) {
        self.durable.on_written(is_written);
    }

    pub(super) fn is_sending(&self, number: u64) -> bool {
        self.outbox.is_sending(number)
    }

    /// Returns whether more work waits than gathers during one batch.
    pub(super) fn on_stored(&mut self, bus: &mut Bus, parts: &mut Parts, result: Result<(), StorageError>) -> bool {
        let Lane { outbox, memory, durable, .. } = self;
        let is_alone = bus.members().owners().nth(1).is_none();
        let was_limited = outbox.finish(bus, result, |origin| match origin {
            Origin::Memory(source, cursor) => memory.on_stored(parts.replication, source, cursor, is_alone),
            Origin::Durable => durable.on_stored(),
            Origin::Change => {}
        });
        if result.is_err() {
            durable.refresh_lag(bus, parts.durable);
        }
        was_limited || memory.is_behind() || durable.is_due()
    }

    // Subscribers.

    pub(super) fn add_subscriber(&mut self, bus: &Bus, key: Key, source: &ChannelName, identity: Option<&Identity>) {
        self.reporter.iter_mut().for_each(|reporter| reporter.add(bus, key, source, identity));
    }

    /// Returns when the subscriber stops counting, if it was one of a source.
    pub(super) fn remove_subscriber(&mut self, now: Time, key: Key) -> Option<Time> {
        self.reporter.as_mut()?.remove(now, key)
    }

    pub(super) fn on_watch(&mut self, bus: &Bus, from: ShardAddr, watch: Watch) {
        self.reporter.iter_mut().for_each(|reporter| reporter.on_watch(bus, from, watch));
    }

    /// A handover that finds no primary here any more is passed on.
    pub(super) fn on_report(&mut self, bus: &Bus, from: ShardAddr, report: &Report) {
        match &mut self.collector {
            Some(collector) if !report.is_inherited() => collector.on_report(bus, from, report),
            Some(collector) if collector.is_primary() => collector.inherit(bus.now, report),
            _ if report.is_inherited() => {
                let mut rows = Rows::new(bus.env.memory.empty_charge());
                report.changed.iter().for_each(|(row, _)| rows.insert_bare(row));
                self.handover.add_rows(rows);
            }
            _ => {}
        }
    }

    pub(super) fn on_changed(&mut self, bus: &Bus, rows: &[Row]) {
        match self.collector.as_mut().filter(|collector| collector.is_primary()) {
            Some(collector) => collector.on_changed(bus, rows),
            None => self.handover.add_changes(rows.iter().cloned()),
        }
    }

    pub(super) fn on_overflow(&mut self, bus: &mut Bus, round: u64) {
        self.collector.iter_mut().for_each(|collector| collector.on_overflow(bus, round));
    }

    pub(super) fn page(&self, bus: &Bus, after: Option<&Row>, limit: usize) -> Option<OccupancyPage> {
        self.collector.as_ref()?.page(bus, after, limit)
    }
}
