//! Starts the deletion of a channel that has timed out, unless its messages wait for a feed, or it is a queue that is held back.

use std::time::Duration;

use crate::base::id::{ChannelId, FIRST_SHARD};
use crate::base::time::Time;
use crate::broker::Broker;
use crate::broker::bus::control::Proposer;
use crate::broker::channels::expiry;
use crate::broker::consumers::feeds::expiry::waiting_feeds;
use crate::context::Cx;
use crate::peer_message::NodeCommand;

/// How long the cluster's report that a channel is unused stays valid.
const REPORT_AGE_MAX: Duration = Duration::from_secs(1);
/// The pause before a channel whose messages wait is checked again.
const AWAITED_PAUSE: Duration = Duration::from_secs(3);

impl Broker {
    /// Each channel has its last use, as far as the cluster knew at `asked`. If its timeout had not passed by then, it may have been used
    /// since.
    pub(in crate::broker) fn expire(&mut self, cx: &mut Cx, asked: Time, channels: Vec<(ChannelId, Time)>) {
        let bus = &mut self.shared.bus(cx);
        let mut unused = Vec::new();
        for (channel, active) in channels {
            if !expiry::check(bus, channel, asked, active) {
                self.requests.expiries.finish(bus, channel);
                continue;
            }
            if let Some(command) = expiry::quota_release(bus, channel) {
                self.requests.control.propose(bus, Proposer::QuotaRelease(channel), command, None);
                continue;
            }
            match waiting_feeds(bus, channel, active).as_slice() {
                _ if bus.catalogue.is(channel, |channel| channel.queue().is_some()) => {
                    self.store.query_must_not_expire(bus, channel)
                }
                [] => unused.push(channel),
                feeds => self.store.query_awaited(bus, channel, feeds),
            }
        }
        if !unused.is_empty() {
            bus.send_to_shard(FIRST_SHARD, NodeCommand::Expire(unused));
        }
    }

    /// The store has said whether messages of a channel wait. `checked` is when the channel was found to be unused.
    pub(in crate::broker) fn finish_expiry(
        &mut self,
        cx: &mut Cx,
        channel: ChannelId,
        checked: Time,
        is_awaited: bool,
    ) {
        let bus = &mut self.shared.bus(cx);
        if is_awaited || bus.now.since(checked) > REPORT_AGE_MAX {
            expiry::set_timer(bus, channel, Some(bus.now + AWAITED_PAUSE));
            return self.requests.expiries.finish(bus, channel);
        }
        bus.send_to_shard(FIRST_SHARD, NodeCommand::Expire(vec![channel]));
    }
}
