//! The control plane's summary of the *catalogue*, the cluster's channel definitions: whether it holds data that joining another
//! cluster would lose, and which changes need a confirmation.
//!
//! A *confirmation* tells the shards that every live node has applied a change. It is needed for a channel's expiry, and for the
//! creation of a channel with a name or with more than the basic settings. Changes are identified by increasing numbers.

use crate::base::id::ChannelId;
use crate::model::catalogue::Outcome;
use crate::model::channel::Channel;

/// A summary of the catalogue, which the shard owns.
#[derive(Debug, Default)]
pub(super) struct CatalogueStatus {
    /// The number of channels.
    channels: u64,
    /// The number of the last change that may need confirmation.
    last_change: u64,
    /// The last number that was confirmed to the shards.
    confirmed: u64,
    has_revocations: bool,
    /// Whether the storage may hold data of no channel, such as stored schedules.
    has_stored_data: bool,
    /// Whether a durable channel exists or has existed.
    has_storage: bool,
}

impl CatalogueStatus {
    pub(super) fn has_storage(&self) -> bool {
        self.has_storage
    }

    pub(super) fn has_channels(&self) -> bool {
        self.channels > 0
    }

    /// What this node would lose by joining another cluster: its channels, and its revocations and other stored data counted as one.
    pub(super) fn data_count(&self) -> u64 {
        self.channels + u64::from(self.has_revocations || self.has_stored_data)
    }

    pub(super) fn set_has_revocations(&mut self, has_revocations: bool) {
        self.has_revocations = has_revocations;
    }

    pub(super) fn set_has_stored_data(&mut self, has_stored_data: bool) {
        self.has_stored_data = has_stored_data;
    }

    pub(super) fn set_has_storage(&mut self, has_storage: bool) {
        self.has_storage = has_storage;
    }

    /// Counts the channels that a change has created or deleted.
    pub(super) fn note_outcome(&mut self, outcome: Outcome) {
        match outcome {
            Outcome::Created => self.channels += 1,
            Outcome::Deleted => self.channels = self.channels.saturating_sub(1),
            Outcome::Emptied => self.channels = 0,
            Outcome::Taken
            | Outcome::Full
            | Outcome::TooOften
            | Outcome::TooNew
            | Outcome::Absent
            | Outcome::Hooked
            | Outcome::Noted
            | Outcome::NoLeader
            | Outcome::Unknown => {}
        }
    }

    /// Records that the snapshot with this number replaces all channels.
    pub(super) fn note_snapshot(&mut self, number: u64, channels: &[(ChannelId, Channel)]) {
        self.channels = channels.len() as u64;
        for (_, channel) in channels {
            self.note_channel(number, channel);
        }
    }

    /// Forgets the channels, token revocations and stored data of the cluster that this node has left.
    pub(super) fn discard_data(&mut self) {
        self.channels = 0;
        self.has_revocations = false;
        self.has_stored_data = false;
    }

    /// Records that the change or snapshot with this number contains `channel`, which may need a confirmation.
    pub(super) fn note_channel(&mut self, number: u64, channel: &Channel) {
        if !channel.is_basic() {
            self.last_change = number;
        }
    }

    /// Records that the change with this number deletes an expired channel, which needs a confirmation.
    pub(super) fn note_expiry(&mut self, number: u64) {
        self.last_change = number;
    }

    /// Returns whether to notify the shards that every live node has applied the changes up to `number`. They are notified only
    /// if that is progress for a change that needs a confirmation.
    pub(super) fn take_confirmation(&mut self, number: u64) -> bool {
        let is_needed = self.confirmed < self.last_change.min(number);
        if is_needed {
            self.confirmed = number;
        }
        is_needed
    }
}
