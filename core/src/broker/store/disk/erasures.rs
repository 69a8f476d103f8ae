//! On shard 0: the operator's requests to erase deleted data now. The control plane erases the catalogue's files, and the storage thread
//! those of the replica. The thread is asked once the data of the deleted channels has left the partition.
//!
//! The operator chooses an *id* for each erasure, and repeats it to get the progress. A node that does not know the id, as after a restart,
//! starts the work. The node numbers its *requests*, and finishing one finishes all earlier ones.

use std::collections::VecDeque;
use std::time::Duration;

use wrs_storage::protocol::{ErasurePolicy, ErasureStage, ErasureStatus};

use super::tombstones::has_message_feeds;
use crate::base::shared_map::SharedSet;
use crate::base::time::Time;
use crate::broker::bus::Bus;
use crate::broker::bus::interface::ControlRequest;
use crate::model::erasure::{ErasureProgress, ErasureState, KeptData};
use crate::model::storage::Overview;

/// How many ids are remembered. An older one starts the work again.
const IDS_MAX: usize = 64;
/// The most deleted channels that one check examines.
const CHECKED_KEYS: usize = 4_096;
/// When no deleted channel has lost its data for this long, feeds need the data of the others.
const FEED_WAIT: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct Erasures {
    /// The last one has the number `last_request`.
    ids: VecDeque<u64>,
    last_request: u64,
    /// The storage keys of the channels that were deleted before the last request, and still have data.
    tombstones: SharedSet<u64>,
    purged_at: Time,
    /// The last request that the storage thread is given, and the last ones that it and the control plane have finished.
    storage_request: u64,
    storage_finished: u64,
    catalogue_finished: u64,
    status: ErasureStatus,
    unused_stores: u64,
}

impl Erasures {
    /// Returns the number of the request with this id.
    pub(super) fn start(&mut self, bus: &mut Bus, id: u64) -> u64 {
        if let Some(later) = self.ids.iter().rev().position(|known| *known == id) {
            return self.last_request - later as u64;
        }
        self.ids.push_back(id);
        self.ids.drain(..self.ids.len().saturating_sub(IDS_MAX));
        self.last_request += 1;
        self.tombstones = bus.catalogue.storage().tombstones.clone();
        self.purged_at = bus.now;
        if !bus.catalogue.has_storage() || bus.config.data_dir.is_none() {
            self.storage_request = self.last_request;
            self.storage_finished = self.last_request;
        }
        bus.request_control(ControlRequest::Erase(self.last_request));
        self.last_request
    }

    /// Releases the last request to the storage thread once the deleted channels have lost their data.
    pub(super) fn check(&mut self, bus: &Bus, has_leader: bool) {
        if self.storage_request == self.last_request {
            return;
        }
        let is_purged = |key: &u64| !bus.catalogue.storage().tombstones.contains(key);
        let purged: Vec<u64> = self.tombstones.iter().copied().take(CHECKED_KEYS).filter(is_purged).collect();
        purged.iter().for_each(|key| self.tombstones.remove(key));
        if !purged.is_empty() || !has_leader {
            self.purged_at = bus.now;
        }
        if self.tombstones.is_empty() || has_message_feeds(bus.catalogue) && bus.now.since(self.purged_at) >= FEED_WAIT
        {
            self.storage_request = self.last_request;
        }
    }

    pub(super) fn policy(&self, bus: &Bus) -> ErasurePolicy {
        ErasurePolicy {
            period_ms: bus.config.erase_within.map(|period| period.as_millis() as u64),
            request: Some(self.storage_request).filter(|request| *request > self.storage_finished),
        }
    }

    pub(super) fn on_status(&mut self, status: ErasureStatus, unused_stores: u64) {
        self.storage_finished = self.storage_finished.max(status.finished_request.unwrap_or(0));
        self.status = status;
        self.unused_stores = unused_stores;
    }

    pub(super) fn on_catalogue_erased(&mut self, request: u64) {
        self.catalogue_finished = self.catalogue_finished.max(request);
    }

    /// The time of the oldest deletion whose data the replica may have, in milliseconds since 1970.
    pub(super) fn oldest_deletion(&self) -> Option<u64> {
        self.status.oldest_deletion
    }

    pub(super) fn progress(&self, bus: &Bus, request: u64, overview: &Overview, orphans: u64) -> ErasureProgress {
        let (state, percent) = match self.status.stage {
            _ if request <= self.storage_finished.min(self.catalogue_finished) => (ErasureState::Finished, 100),
            _ if request <= self.storage_finished => (ErasureState::Rewriting, 100),
            _ if overview.has_unusable_replica() => (ErasureState::Failed, 0),
            _ if request > self.storage_request => (ErasureState::Deleting, 0),
            None | Some(ErasureStage::CatchingUp) => (ErasureState::CatchingUp, 0),
            Some(ErasureStage::Trimming) => (ErasureState::Deleting, 0),
            Some(ErasureStage::Rewriting { percent }) => (ErasureState::Rewriting, percent),
            Some(ErasureStage::WaitingForBackup) => (ErasureState::WaitingForBackup, 0),
            Some(ErasureStage::WaitingForReplica) => (ErasureState::WaitingForReplica, 0),
            Some(ErasureStage::WaitingForSpace) => (ErasureState::WaitingForSpace, 0),
        };
        let kept = KeptData {
            awaited_channels: self.tombstones.len() as u64 + self.status.awaited_sources,
            orphans,
            unused_stores: self.unused_stores,
            has_engine: bus.config.engine.is_some(),
        };
        ErasureProgress { state, percent, kept: (state == ErasureState::Finished).then_some(kept) }
    }
}
