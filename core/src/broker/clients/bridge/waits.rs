//! A shard's first subscribers of a bridged channel wait until the shard that owns the channel has subscribed to it on NATS or Redis.
//!
//! A message that is published on the external broker after a client's `open` therefore reaches that client. After [`WAIT_MAX`]
//! the client is admitted anyway, and gets a gap once the subscription exists.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::base::boxed_map::BoxedMap;
use crate::base::id::ChannelId;
use crate::base::name::ChannelName;
use crate::base::time::Time;
use crate::broker::bus::interface::Key;
use crate::broker::bus::{Bus, Timer};
use crate::broker::ephemeral;
use crate::broker::router::owner::owner_shard;
use crate::peer_message::Unicast;

pub(super) const WAIT_MAX: Duration = Duration::from_secs(2);

/// The pending subscriptions of one shard that wait for the bridge.
#[derive(Debug, Default)]
pub(in crate::broker) struct Waits {
    channels: BoxedMap<ChannelId, (Time, Vec<Key>)>,
    deadlines: BTreeSet<(Time, ChannelId)>,
    timer: Option<Time>,
}

impl Waits {
    /// The name of the channel if a new subscriber must wait.
    #[inline]
    pub(in crate::broker) fn needed<'c>(bus: &Bus<'c>, channel: ChannelId) -> Option<&'c ChannelName> {
        bus.router.exports.as_ref()?.imported(bus.catalogue, channel).filter(|_| bus.subscriber_count(channel) == 0)
    }

    pub(in crate::broker) fn add(&mut self, bus: &mut Bus, channel: ChannelId, name: &ChannelName, key: Key) {
        if let Some((_, keys)) = self.channels.get_mut(&channel) {
            return keys.push(key);
        }
        let deadline = bus.now + WAIT_MAX;
        self.channels.insert(channel, (deadline, vec![key]));
        self.deadlines.insert((deadline, channel));
        self.set_timer(bus);
        let members = bus.members();
        let owner = ephemeral::nodes(members).find(|(node, _)| Some(*node) == members.owner_node(channel));
        if let Some((node, shards)) = owner {
            bus.unicast(None, (node, owner_shard(channel, shards)), Unicast::BridgeQuery(name.clone()));
        }
    }

    /// Returns the subscriptions that have waited for a channel.
    pub(in crate::broker) fn release(&mut self, bus: &mut Bus, channel: ChannelId) -> Vec<Key> {
        let Some((deadline, keys)) = self.channels.remove(&channel) else { return Vec::new() };
        self.deadlines.remove(&(deadline, channel));
        self.set_timer(bus);
        keys
    }

    /// Returns the channel whose time is up. Release it next.
    pub(in crate::broker) fn on_timer(&mut self) -> Option<ChannelId> {
        self.timer = None;
        self.deadlines.first().map(|(_, channel)| *channel)
    }

    fn set_timer(&mut self, bus: &mut Bus) {
        bus.set_timer(&mut self.timer, Timer::BridgeWait, self.deadlines.first().map(|(deadline, _)| *deadline));
    }
}
