//! Scans the work queues periodically, for two purposes: to find dead letters that have yet to be reported to a `deadLetters` channel, and
//! to choose the largest queues for the per-queue metrics. It runs on shard 0 of the storage leader's node.
//!
//! A *pass* visits all durable channels. It is split into *steps*, each with a limited number of channels.

use std::ops::Bound;
use std::time::Duration;

use wrs_storage::protocol::{ChannelKey, QueueCounts, QueueStats, Request, Response, Status};

use super::CHECK_INTERVAL;
use crate::base::id::ChannelId;
use crate::base::time::Time;
use crate::broker::bus::Bus;
use crate::broker::bus::interface::{BrokerEvent, QueueEvent};
use crate::telemetry::metrics::QueueMetrics;

/// The most durable channels that one step examines.
const STEP_CHANNELS: usize = 2_048;
/// How many queues have metrics of their own.
const LARGEST_MAX: usize = 100;
/// The pause between two passes over all queues.
const PASS_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct QueueScan {
    pending: usize,
    next_step: Time,
    /// The last queue that had unreported dead letters, after which the next search continues.
    unreported_after: Option<ChannelKey>,
    next_pass: Time,
    /// The last channel that the current pass has examined.
    pass_after: Option<ChannelId>,
    /// The largest queues of the current pass.
    largest: Vec<QueueMetrics>,
}

fn size(stats: &QueueStats) -> u64 {
    let QueueCounts { ready, delayed, leased, dead } = stats.counts;
    ready + delayed + leased + dead + stats.blocked
}

impl QueueScan {
    /// Returns the next requests, each with its ticket and the queues that it asks about.
    pub(super) fn step(&mut self, bus: &mut Bus, local: &Status) -> Vec<(u64, Request, Vec<ChannelId>)> {
        let mut requests = Vec::new();
        if self.pending > 0 || bus.now < self.next_step {
            return requests;
        }
        self.next_step = bus.now + CHECK_INTERVAL / 2;
        if local.leadership.is_none() {
            self.pass_after = None;
            self.largest = Vec::new();
            bus.metrics().set_queues(Vec::new());
            return requests;
        }
        if local.tasks.dead > 0 {
            let ticket = bus.next_ticket().0;
            requests.push((ticket, Request::FindUnreported { ticket, after: self.unreported_after }, Vec::new()));
        }
        if bus.now >= self.next_pass {
            let (ids, channels) = self.next_queues(bus);
            if ids.is_empty() {
                self.end_step(bus);
            } else {
                let ticket = bus.next_ticket().0;
                requests.push((ticket, Request::DescribeQueues { ticket, channels }, ids));
            }
        }
        self.pending = requests.len();
        requests
    }

    /// Returns the named queues among the next durable channels.
    fn next_queues(&mut self, bus: &Bus) -> (Vec<ChannelId>, Vec<ChannelKey>) {
        let from = self.pass_after.map_or(Bound::Unbounded, Bound::Excluded);
        let next = bus.catalogue.storage_keys().iter_from(from.as_ref()).take(bus.scaled(STEP_CHANNELS));
        let next: Vec<_> = next.map(|(id, key)| (*id, ChannelKey(*key))).collect();
        let is_full_step = next.len() == bus.scaled(STEP_CHANNELS);
        self.pass_after = if is_full_step { next.last().map(|(id, _)| *id) } else { None };
        next.into_iter()
            .filter(|(id, _)| {
                bus.catalogue.is(*id, |channel| channel.name.is_some() && channel.queue_features().is_some())
            })
            .unzip()
    }

    fn end_step(&mut self, bus: &mut Bus) {
        if self.pass_after.is_none() {
            self.next_pass = bus.now + PASS_INTERVAL;
            bus.metrics().set_queues(std::mem::take(&mut self.largest));
        }
    }

    pub(super) fn on_failed(&mut self) {
        self.pending = self.pending.saturating_sub(1);
        self.pass_after = None;
        self.largest = Vec::new();
    }

    pub(super) fn on_response(&mut self, bus: &mut Bus, channels: Vec<ChannelId>, response: Response) {
        self.pending = self.pending.saturating_sub(1);
        match response {
            Response::Unreported { queues, .. } => {
                self.unreported_after = queues.last().map(|(key, _)| *key);
                for (key, label) in queues {
                    let id = ChannelId::from_bits(label, ChannelId::GROUP_DIGITS_MAX);
                    if bus.catalogue.storage_keys().get(&id) == Some(&key.0) {
                        bus.emit(BrokerEvent::Queue(id, QueueEvent::Unreported));
                    }
                }
            }
            Response::QueuesDescribed { queues, .. } => {
                // The totals of a queue whose workers keep up must not disappear whenever it is empty.
                let described = channels
                    .into_iter()
                    .zip(queues)
                    .filter(|(_, (_, stats))| size(stats) > 0 || stats.activity.is_some());
                self.largest.extend(described.filter_map(|(id, (_, stats))| {
                    Some(QueueMetrics { name: bus.catalogue.name_of(id)?.to_string(), stats })
                }));
                let added = |stats: &QueueStats| stats.activity.unwrap_or_default().totals.added;
                self.largest.sort_by_key(|queue| std::cmp::Reverse((size(&queue.stats), added(&queue.stats))));
                self.largest.truncate(LARGEST_MAX);
                self.end_step(bus);
            }
            other => debug_assert!(false, "{other:?} is not a response to a survey"),
        }
    }
}
