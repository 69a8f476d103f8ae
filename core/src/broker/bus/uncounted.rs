//! The channels with a part of a multicast (`clients/multicast`) that has no result yet, and whose primary is not its directory.
//!
//! That primary can confirm the batch before the directory has counted the subscribers and recorded the use. In between, only this keeps
//! the channel from expiring.

use crate::base::id::ChannelId;
use crate::base::lookup_map::LookupMap;

/// The number of such parts for each channel.
#[derive(Debug, Default)]
pub(in crate::broker) struct Uncounted(LookupMap<ChannelId, usize>);

impl Uncounted {
    pub(in crate::broker) fn add(&mut self, channel: ChannelId) {
        *self.0.entry(channel).or_default() += 1;
    }

    pub(in crate::broker) fn remove(&mut self, channel: ChannelId) {
        if let Some(parts @ 2..) = self.0.remove(&channel) {
            self.0.entry(channel).or_insert(parts - 1);
        }
    }

    pub(in crate::broker) fn contains(&self, channel: ChannelId) -> bool {
        self.0.get(&channel).is_some()
    }
}
