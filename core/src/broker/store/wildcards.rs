//! What wildcards need of histories: the new messages of whole namespaces, and the latest message of many channels.

use std::collections::BTreeMap;

use super::{HistoryStore, Kind};
use crate::base::id::ChannelId;
use crate::broker::bus::Bus;
use crate::broker::bus::interface::ShardAddr;
use crate::peer_message::wildcards::WildcardMessage;

impl HistoryStore {
    /// Asks for the new messages of a namespace. Call it again when the namespace gets a channel. Primaries in memory need no
    /// request, because they send their messages to the patterns in the node's table.
    pub(in crate::broker) fn watch(&mut self, bus: &mut Bus, namespace: &str) {
        self.disk.watch(bus, namespace);
    }

    pub(in crate::broker) fn unwatch(&mut self, bus: &mut Bus, namespace: &str) {
        self.disk.unwatch(bus, namespace);
    }

    /// Whether every new message of a watched namespace is reported. Otherwise `WatchEvent::Watching` follows.
    pub(in crate::broker) fn is_watching(&self, namespace: &str) -> bool {
        self.disk.is_watching(namespace)
    }

    /// Reads the latest message of each channel. Returns how often `WatchEvent::Latest` follows with this ticket, unless the epoch
    /// ends. It takes the path of the new messages, so it cannot overtake them.
    pub(in crate::broker) fn read_latest(&mut self, bus: &mut Bus, ticket: u64, channels: &[ChannelId]) -> usize {
        let mut by_primary: BTreeMap<ShardAddr, Vec<ChannelId>> = BTreeMap::new();
        let mut responses = 0;
        for &channel in channels {
            match Kind::of(bus.catalogue, channel) {
                Kind::Memory => {
                    if let Some(primary) = bus.membership().owner_address(channel) {
                        by_primary.entry(primary).or_default().push(channel);
                    }
                }
                Kind::Disk => {
                    self.disk.read_latest(bus, ticket, channel);
                    responses += 1;
                }
                // Its namespace cannot have wildcards.
                Kind::Redis => {}
            }
        }
        responses += by_primary.len();
        for (primary, channels) in by_primary {
            bus.unicast(None, primary, WildcardMessage::Read(bus.epoch(), ticket, channels));
        }
        responses
    }
}
