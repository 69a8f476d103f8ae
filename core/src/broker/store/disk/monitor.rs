//! On shard 0: updates the metrics of durable storage, and detects when this node's storage thread is blocked (*stalled*).

use std::time::Duration;

use wrs_storage::protocol::{DiskStatus, Health, task_record_budget};

use crate::base::time::Time;
use crate::broker::bus::Bus;
use crate::model::storage::Overview;
use crate::telemetry::metrics::{Counter, Gauge};

/// The thread reports on its disk every second. It counts as stalled after this long without a report.
pub(super) const STALL_AFTER: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct Monitor {
    sync_micros: u64,
    /// The highest reported counts of evicted and skipped records of finished tasks. A replica that is being opened reports 0.
    evicted_records: u64,
    skipped_records: u64,
    /// How long the thread has been silent while this shard ran.
    silence: Duration,
    checked_at: Time,
}

impl Monitor {
    pub(super) fn on_disk(&mut self, bus: &mut Bus, disk: DiskStatus) {
        self.silence = Duration::ZERO;
        let before = std::mem::replace(&mut self.sync_micros, disk.sync_micros);
        let metrics = bus.metrics();
        metrics.increase(Counter::StorageSyncMicros, disk.sync_micros.saturating_sub(before));
        metrics.set_gauge(Gauge::StorageFreeBytes, disk.free_bytes.unwrap_or(0));
        metrics.set_gauge(Gauge::StorageDiskLow, disk.is_low.into());
        metrics.set_gauge(Gauge::StorageUnusedStores, disk.unused_stores);
        metrics.set_gauge(Gauge::TaskRecords, disk.task_records.count);
        metrics.set_gauge(Gauge::TaskRecordBytes, disk.task_records.bytes);
        for (counter, counted, total) in [
            (Counter::TaskRecordsEvicted, &mut self.evicted_records, disk.task_records.evicted),
            (Counter::TaskRecordsSkipped, &mut self.skipped_records, disk.task_records.skipped),
        ] {
            metrics.increase(counter, total.saturating_sub(*counted));
            *counted = total.max(*counted);
        }
    }

    /// Returns whether the thread is stalled. A pause of the whole process counts as one `interval`.
    pub(super) fn check(&mut self, now: Time, interval: Duration, health: Health) -> bool {
        let elapsed = now.since(std::mem::replace(&mut self.checked_at, now)).min(interval);
        // Checking a large store blocks the thread too.
        self.silence = if health == Health::Opening { Duration::ZERO } else { self.silence + elapsed };
        self.silence >= STALL_AFTER
    }
}

pub(super) fn update_gauges(bus: &mut Bus, overview: &Overview, bytes_max: u64) {
    let (local, members) = (&overview.local, bus.members());
    let is_available = overview.leadership(members).is_some() && !(overview.is_stalled && local.leadership.is_some());
    let voters = overview.replicas(members).filter(|replica| replica.is_voter).count();
    let lag = overview.replicas(members).map(|replica| replica.lag).max().unwrap_or(0);
    // Only the leader reports tasks, so that a sum over all nodes counts them once.
    let tasks = if local.leadership.is_some() { local.tasks } else { Default::default() };
    for (gauge, value) in [
        (Gauge::StorageUnavailable, u64::from(!is_available)),
        (Gauge::StorageFaulty, u64::from(overview.is_faulty())),
        (Gauge::StorageVoters, voters as u64),
        (Gauge::StorageLag, lag),
        (Gauge::StorageBytes, local.bytes),
        (Gauge::StorageLimitBytes, bytes_max),
        (Gauge::TaskRecordLimitBytes, task_record_budget(bytes_max)),
        (Gauge::TasksReady, tasks.ready),
        (Gauge::TasksDelayed, tasks.delayed),
        (Gauge::TasksLeased, tasks.leased),
        (Gauge::TasksDead, tasks.dead),
    ] {
        bus.metrics().set_gauge(gauge, value);
    }
}
