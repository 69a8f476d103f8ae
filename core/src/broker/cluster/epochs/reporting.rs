//! On shard 0, during an ownership handover: splits the subscriptions and history logs that the node's shards have collected (*sealed*)
//! into reports of bounded size. New nodes also get this node's *interests*: the channels on which it has subscribers.

use std::iter::Flatten;
use std::vec::IntoIter;

use crate::broker::bus::Bus;
use crate::broker::directory::interest;
use crate::broker::router::table::SlotIndex;
use crate::peer_message::{Ledger, LogReport, SubscriptionRequest};

#[derive(Debug)]
pub(super) struct Reporting {
    subscriptions: Flatten<IntoIter<Vec<SubscriptionRequest>>>,
    logs: Flatten<IntoIter<Vec<LogReport>>>,
    /// The next slot of the subscription table to scan for interests.
    slot: SlotIndex,
}

impl Reporting {
    pub(super) fn new(sealed: impl Iterator<Item = Ledger>) -> Self {
        let (subscriptions, logs): (Vec<_>, Vec<_>) = sealed.map(|ledger| (ledger.subscriptions, ledger.logs)).unzip();
        Reporting { subscriptions: subscriptions.into_iter().flatten(), logs: logs.into_iter().flatten(), slot: 0 }
    }

    /// Returns the next part, and whether more may follow. Send its interests at once, so that no withdrawal overtakes them.
    pub(super) fn next_part(&mut self, bus: &mut Bus, with_interests: bool) -> (Ledger, bool) {
        let size = bus.urgent_step_size();
        let mut part = Ledger {
            subscriptions: self.subscriptions.by_ref().take(size).collect(),
            logs: self.logs.by_ref().take(size).collect(),
            interests: Vec::new(),
        };
        let mut more = part.subscriptions.len() == size || part.logs.len() == size;
        if with_interests {
            let slots = self.slot..bus.router.table.slot_count().min(self.slot + size);
            self.slot = slots.end;
            part.interests = interest::introduce(bus, slots);
            more |= self.slot < bus.router.table.slot_count();
        }
        (part, more)
    }
}
