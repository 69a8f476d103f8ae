//! The last phase of an ownership handover: restores the state of the channels that this shard owns in the new epoch.
//!
//! The input is what all nodes have reported: the subscriptions, and where each copy of a history (a *log*) ends. Each call of `step`
//! handles a bounded number of them, so that the event loop is not blocked.

use std::collections::BTreeSet;

use crate::base::id::{ChannelId, ClientId};
use crate::broker::bus::Bus;
use crate::broker::history::ReportedLogs;
use crate::peer_message::Ledger;

#[derive(Debug)]
pub(super) struct Opening {
    unsorted: Ledger,
    /// Each channel's subscriptions, in the order of their queue positions.
    subscriptions: BTreeSet<(ChannelId, Option<u64>, ClientId)>,
    logs: ReportedLogs,
}

impl Opening {
    pub(super) fn new(reported: Ledger) -> Self {
        Opening { unsorted: reported, subscriptions: BTreeSet::new(), logs: ReportedLogs::default() }
    }

    /// Returns the logs once the owners have all subscriptions.
    pub(super) fn step(&mut self, bus: &mut Bus) -> Option<ReportedLogs> {
        for _ in 0..bus.urgent_step_size() {
            if let Some(log) = self.unsorted.logs.pop() {
                self.logs.insert((log.channel, log.addr), log.end);
            } else if let Some(subscription) = self.unsorted.subscriptions.pop() {
                self.subscriptions.insert((subscription.channel, subscription.position, subscription.client));
            } else if let Some((channel, position, client)) = self.subscriptions.pop_first() {
                if let Some(owner) = bus.owner_state(channel) {
                    owner.restore_next(client, position);
                }
            } else {
                return Some(std::mem::take(&mut self.logs));
            }
        }
        None
    }
}
