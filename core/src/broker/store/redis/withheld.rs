//! Suspends (*withholds*) delivery from Redis while users' rights may be out of date. In a namespace with `authorize`, the backend can
//! request a *recheck* of those rights. A node whose lease in Redis has lapsed may have missed one, so it must recheck before it delivers.
//!
//! No message is kept here. The channel is no longer followed, and its subscribers later read again from their cursors.

use super::{PendingRead, Redis};
use crate::base::id::ChannelId;
use crate::broker::bus::Bus;
use crate::broker::history::event::StoreEvent;
use crate::model::storage::StorageError;
use crate::peer_message::Ticket;

impl Redis {
    /// A read for established subscribers waits. Any other is refused, as during an outage.
    pub(super) fn withhold(&mut self, bus: &mut Bus, ticket: u64, pending: PendingRead) {
        if pending.persists {
            self.withheld.insert(ticket, pending);
        } else {
            bus.report_store(StoreEvent::ReadFailed(Ticket(ticket), StorageError::RelayWithoutLease));
        }
    }

    pub(super) fn interrupt(&mut self, bus: &mut Bus, channel: ChannelId) -> Option<StoreEvent> {
        let is_followed = self.followed.contains_key(&channel);
        self.unfollow(bus, channel, Ticket(u64::MAX));
        is_followed.then_some(StoreEvent::Interrupted(channel))
    }

    pub(in crate::broker::store) fn release_withheld(&mut self, bus: &mut Bus) {
        let released = self.withheld.extract_if(.., |_, read| !bus.is_withheld(read.history.name.namespace()));
        for (ticket, pending) in released.collect::<Vec<_>>() {
            self.send_read(bus, ticket, pending);
        }
    }
}
