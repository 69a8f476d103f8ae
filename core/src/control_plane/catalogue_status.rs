//! What the control plane knows about the catalogue. It reports when every live node has applied a named channel's creation,
//! or a channel's expiry.

use super::{Cluster, Directive};
use crate::model::channel::Channel;

#[derive(Debug, Default)]
pub(super) struct CatalogueStatus {
    /// The number of the last change that may need confirmation.
    last_change: u64,
    /// The number in the last [`Directive::Confirmed`].
    confirmed: u64,
    has_revocations: bool,
    /// Whether a durable channel exists or has existed.
    has_storage: bool,
}

impl CatalogueStatus {
    pub(super) fn has_storage(&self) -> bool {
        self.has_storage
    }

    /// The change or snapshot with this number contains a channel.
    pub(super) fn note_channel(&mut self, number: u64, channel: &Channel) {
        if !channel.is_basic() {
            self.last_change = number;
        }
    }

    /// The change with this number deletes an expired channel.
    pub(super) fn note_expiry(&mut self, number: u64) {
        self.last_change = number;
    }
}

impl Cluster {
    /// Like [`Cluster::next_directive`], but only if a change of the catalogue is next in the queue.
    pub(crate) fn next_catalogue_change(&mut self) -> Option<Directive> {
        self.output.front().is_some_and(Directive::is_catalogue_change).then(|| self.next_directive())?
    }

    pub(super) fn report_confirmed(&mut self) {
        let confirmed = self.indexes.dispatched_number(self.proposals.confirmed());
        if self.catalogue.confirmed < self.catalogue.last_change.min(confirmed) {
            self.catalogue.confirmed = confirmed;
            self.output.push_back(Directive::Confirmed(confirmed));
        }
    }

    pub(crate) fn set_has_revocations(&mut self, has_revocations: bool) {
        self.catalogue.has_revocations = has_revocations;
    }

    pub(crate) fn set_has_storage(&mut self, has_storage: bool) {
        self.catalogue.has_storage = has_storage;
    }

    /// What this node would lose by joining another cluster: its channels, and its revocations counted as one.
    pub(super) fn data_count(&self) -> u64 {
        self.channels + u64::from(self.catalogue.has_revocations)
    }
}
