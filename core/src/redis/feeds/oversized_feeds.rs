//! Warns about shared feeds whose limits let them fill their primary, which then refuses all publishes.

use crate::base::name::ChannelName;
use crate::redis::connections::slots::slot_of;
use crate::redis::state::context::Context;
use crate::telemetry::event::Event;

#[derive(PartialEq, Eq, Debug)]
pub(in crate::redis) struct OversizedFeed {
    pub(in crate::redis) name: ChannelName,
    pub(in crate::redis) bytes: u64,
    pub(in crate::redis) maxmemory: u64,
}

pub(in crate::redis) fn find(cx: &Context) -> Vec<OversizedFeed> {
    let oversized = cx.definitions.feeds().filter_map(|(name, channel)| {
        let primary = cx.topology.owner(slot_of(cx.scripts.history_tag(name)))?;
        let (bytes, maxmemory) = (channel.history?.bytes, cx.topology.memory(primary)?.max());
        (bytes >= maxmemory).then(|| OversizedFeed { name: name.clone(), bytes, maxmemory })
    });
    oversized.collect()
}

/// Logs each oversized feed once, and again when one of its two numbers changes.
#[derive(Debug, Default)]
pub(in crate::redis) struct OversizedFeeds {
    logged: Vec<OversizedFeed>,
}

impl OversizedFeeds {
    pub(in crate::redis) fn review(&mut self, cx: &mut Context) {
        let found = find(cx);
        for OversizedFeed { name, bytes, maxmemory } in found.iter().filter(|feed| !self.logged.contains(feed)) {
            cx.reports.add(Event::FeedExceedsEngine {
                channel: name.to_string(),
                bytes: *bytes,
                maxmemory: *maxmemory,
            });
        }
        self.logged = found;
    }
}
