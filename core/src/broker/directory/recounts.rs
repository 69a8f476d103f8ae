//! Applies a client limit that is set on a channel with existing subscribers. The channel's owner enforces the limit, but has not admitted
//! those subscribers itself, so each shard reports them to it.
//!
//! A report is valid only until the live nodes change, which ends the *epoch*. The reported subscribers are marked as admitted, so the
//! shard includes them in the handover to the next owner.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::base::allowance::next_iteration;
use crate::base::id::{ChannelId, ClientId};
use crate::base::time::{Time, earlier};
use crate::broker::bus::interface::Key;
use crate::broker::bus::{Bus, Timer};
use crate::peer_message::Unicast;

/// A channel is reported a second time after this long, for the subscriptions that were pending when its limit was set.
const REPEAT_AFTER: Duration = Duration::from_secs(1);
/// How soon a shard without an open epoch tries again.
const RETRY_AFTER: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug)]
struct Progress {
    /// The serial number of the last subscriber that was reported.
    after: Option<u64>,
    is_repeat: bool,
}

#[derive(Debug, Default)]
pub(in crate::broker) struct Recounts {
    due: BTreeMap<(Time, ChannelId), Progress>,
    timer: Option<Time>,
}

impl Recounts {
    pub(in crate::broker) fn on_channel_updated(&mut self, bus: &mut Bus, channel: ChannelId) {
        if bus.router.table.get(channel).is_some()
            && bus.catalogue.is(channel, |channel| channel.client_limit.is_some())
        {
            let first = Progress { after: None, is_repeat: false };
            // The first part precedes this shard's acknowledgement of the change.
            if bus.is_epoch_open() {
                self.report(bus, channel, first);
            } else {
                self.due.insert((bus.now, channel), first);
            }
            self.schedule(bus);
        }
    }

    pub(in crate::broker) fn on_timer(&mut self, bus: &mut Bus) {
        self.timer = None;
        for _ in 0..bus.step_size().div_ceil(bus.list_max()) {
            let Some(entry) = self.due.first_entry() else { break };
            let (at, channel) = *entry.key();
            if at > bus.now || !bus.is_epoch_open() {
                break;
            }
            let progress = entry.remove();
            self.report(bus, channel, progress);
        }
        self.schedule(bus);
    }

    fn schedule(&mut self, bus: &mut Bus) {
        let soonest = if bus.is_epoch_open() { next_iteration(bus.now) } else { bus.now + RETRY_AFTER };
        let at = earlier(self.timer, self.due.keys().next().map(|(at, _)| soonest.max(*at)));
        bus.set_timer(&mut self.timer, Timer::Recounts, at);
    }

    /// Reports the next part of a channel's subscribers.
    fn report(&mut self, bus: &mut Bus, channel: ChannelId, progress: Progress) {
        let limit = bus.list_max();
        let (Some(owner), Some(slot)) = (bus.membership().owner_address(channel), bus.router.table.find(channel))
        else {
            return;
        };
        let Some(entry) = bus.router.table.in_slot(slot) else { return };
        let serials: Vec<u64> =
            entry.receivers.iter_after(progress.after).map(|(serial, _)| *serial).take(limit).collect();
        bus.router.table.mark_admitted(slot, &serials);
        if serials.len() == limit {
            self.due.insert((bus.now, channel), Progress { after: serials.last().copied(), ..progress });
        } else if !progress.is_repeat {
            self.due.insert((bus.now + REPEAT_AFTER, channel), Progress { after: None, is_repeat: true });
        }
        if !serials.is_empty() {
            let clients = serials.into_iter().map(|serial| bus.client(Key(serial))).collect();
            bus.unicast(None, owner, Unicast::Subscribers(channel, bus.epoch(), clients));
        }
    }
}

/// At the owner: counts subscribers, even beyond the limit.
pub(in crate::broker) fn on_report(bus: &mut Bus, channel: ChannelId, epoch: u64, clients: Vec<ClientId>) {
    if epoch == bus.epoch()
        && let Some(owner) = bus.owner_state(channel)
    {
        for client in clients {
            owner.restore_next(client, None);
        }
    }
}
