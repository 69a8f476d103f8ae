//! *Seals* an epoch during an ownership handover: collects this shard's history logs, and the subscriptions that a channel's owner has
//! admitted, for the next owners. Each call of `step` collects a bounded number.
//!
//! Neither can grow or move once the epoch is sealed. A subscriber may still leave, which the owner learns after the new epoch opens.

use crate::base::id::ChannelId;
use crate::broker::bus::Bus;
use crate::broker::bus::interface::Key;
use crate::broker::router::table::SlotIndex;
use crate::broker::store::HistoryStore;
use crate::peer_message::{Ledger, SubscriptionRequest};

#[derive(Debug, Default)]
pub(super) struct Sealing {
    ledger: Ledger,
    slot: SlotIndex,
    /// The serial number of the last subscriber that was visited in this slot.
    last_subscriber: Option<u64>,
    last_log: Option<ChannelId>,
}

impl Sealing {
    /// Returns the result once it is complete.
    pub(super) fn step(&mut self, bus: &Bus, store: &HistoryStore) -> Option<Ledger> {
        let (has_subscriptions, has_logs) = (self.add_subscriptions(bus), self.add_logs(bus, store));
        (has_subscriptions && has_logs).then(|| std::mem::take(&mut self.ledger))
    }

    fn add_subscriptions(&mut self, bus: &Bus) -> bool {
        let mut left = bus.urgent_step_size();
        for (slot, entry) in bus.router.table.with_admitted(self.slot) {
            // The channel at which the last step has stopped may be gone.
            if std::mem::replace(&mut self.slot, slot) != slot {
                self.last_subscriber = None;
            }
            for (serial, subscriber) in entry.receivers.iter_after(self.last_subscriber) {
                if left == 0 {
                    return false;
                }
                left -= 1;
                self.last_subscriber = Some(*serial);
                if subscriber.is_admitted {
                    self.ledger.subscriptions.push(SubscriptionRequest {
                        client: bus.client(Key(*serial)),
                        channel: entry.id,
                        position: subscriber.position,
                    });
                }
            }

            if left == 0 {
                return false;
            }
            left -= 1;
            self.slot += 1;
            self.last_subscriber = None;
        }
        true
    }

    fn add_logs(&mut self, bus: &Bus, store: &HistoryStore) -> bool {
        let mut logs = store.inventory(bus, self.last_log);
        self.ledger.logs.extend(logs.by_ref().take(bus.urgent_step_size()));
        self.last_log = self.ledger.logs.last().map(|log| log.channel);
        logs.next().is_none()
    }
}
