//! Gives the partition the key that makes leases unguessable.
//!
//! Older replicas cannot apply it, so it is offered only once every member supports it. The leader keeps the first offer of any
//! shard. The control log then records that the key exists, which keeps older nodes out of the cluster. The switches to storage
//! formats 3 to 6 work in the same way.

use wrs_storage::protocol::{LeaseKey, Operation, Request};

use crate::base::versions::{
    APPEND_OPTIONS_SINCE, CONTROLS_SINCE, FORMAT_5_SINCE, FORMAT_6_SINCE, LEASE_KEY_SINCE, RECORDS_SINCE,
};
use crate::broker::bus::Bus;
use crate::broker::bus::control::{ControlRequests, Proposer};
use crate::model::catalogue::Command;
use crate::model::storage::StorageCommand;

/// The requests for the formats that only work queues and changed histories need, each with its protocol version. The newest is first.
static OPTIONAL_FORMATS: [(u8, Request); 3] = [
    (FORMAT_6_SINCE, Request::UseFormat6),
    (FORMAT_5_SINCE, Request::UseFormat5),
    (CONTROLS_SINCE, Request::UseFormat4),
];

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
enum Record {
    #[default]
    Unneeded,
    Needed,
    /// The record is proposed, or in the control log.
    Proposed,
}

/// One shard's offers.
#[derive(Debug, Default)]
pub(super) struct KeyOffers {
    /// Whether the current leader has had one.
    is_offered: bool,
    /// Whether the current leader has been asked to switch to storage format 3.
    is_format_requested: bool,
    record: Record,
    /// The record must also keep out the nodes that cannot apply the operations of this protocol version.
    version_used: u8,
}

impl KeyOffers {
    /// Returns the request that must reach the leader before this shard's takes, if there is one.
    pub(super) fn next(&mut self, bus: &mut Bus) -> Option<Request> {
        if self.is_offered || bus.members().iter().any(|(_, member)| member.version < LEASE_KEY_SINCE) {
            return None;
        }
        self.is_offered = true;
        if self.record == Record::Unneeded {
            self.record = Record::Needed;
        }
        let mut key = LeaseKey([0; 32]);
        bus.env.random.fill(&mut key.0);
        Some(Request::OfferLeaseKey(key))
    }

    /// Returns whether the operation needs a newer version than all before it.
    pub(super) fn on_operation(&mut self, operation: &Operation) -> bool {
        let version = if operation.needs_version_9() {
            RECORDS_SINCE
        } else if operation.needs_version_8() {
            APPEND_OPTIONS_SINCE
        } else {
            return false;
        };
        self.use_version(version)
    }

    /// Returns the request for format 3 if the current leader needs one before this operation. That format stores keys faster, so
    /// operations without keys do not make a cluster give up its older nodes.
    pub(super) fn format_request(&mut self, bus: &Bus, operation: &Operation) -> Option<Request> {
        if self.is_format_requested || !operation.has_keys() || !bus.all_support(RECORDS_SINCE) {
            return None;
        }
        self.is_format_requested = true;
        self.use_version(RECORDS_SINCE);
        Some(Request::UseFormat3)
    }

    /// Returns the request for a newer format up to that of `version_max`, the first time after all nodes support it.
    pub(super) fn newer_format_request(&mut self, bus: &Bus, version_max: u8) -> Option<Request> {
        let is_newer = |version| self.version_used < version && version <= version_max;
        let (version, request) =
            OPTIONAL_FORMATS.iter().find(|(version, _)| is_newer(*version) && bus.all_support(*version))?;
        self.use_version(*version);
        Some(request.clone())
    }

    /// Whether this shard has asked for storage format 5.
    pub(super) fn uses_format_5(&self) -> bool {
        self.version_used >= FORMAT_5_SINCE
    }

    fn use_version(&mut self, version: u8) -> bool {
        let is_first = version > self.version_used;
        self.version_used = self.version_used.max(version);
        if is_first {
            self.record = Record::Needed;
        }
        is_first
    }

    /// Returns the request that must precede the repeated writes, so that the totals count them.
    pub(super) fn on_new_leader(&mut self) -> Option<Request> {
        self.is_offered = false;
        self.is_format_requested = false;
        OPTIONAL_FORMATS.iter().find(|(version, _)| self.version_used >= *version).map(|(_, request)| request.clone())
    }

    pub(super) fn propose_record(&mut self, bus: &mut Bus, control: &mut ControlRequests) {
        if self.record == Record::Needed {
            self.record = Record::Proposed;
            let record = match self.version_used {
                FORMAT_6_SINCE => StorageCommand::Version12Used,
                FORMAT_5_SINCE => StorageCommand::Version11Used,
                CONTROLS_SINCE => StorageCommand::Version10Used,
                RECORDS_SINCE => StorageCommand::Version9Used,
                APPEND_OPTIONS_SINCE => StorageCommand::Version8Used,
                _ => StorageCommand::LeaseKeyOffered,
            };
            control.propose(bus, Proposer::LeaseKey, Command::Storage(record), None);
        }
    }

    pub(super) fn on_record_failed(&mut self) {
        self.record = Record::Needed;
    }
}
