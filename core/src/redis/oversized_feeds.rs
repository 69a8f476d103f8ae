//! Warns about shared feeds whose limits let them fill their primary, which then refuses all publishes.

use super::context::Context;
use super::slots::slot_of;
use crate::base::name::ChannelName;
use crate::telemetry::event::Event;

#[derive(PartialEq, Eq, Debug)]
pub(super) struct OversizedFeed {
    pub(super) name: ChannelName,
    pub(super) bytes: u64,
    pub(super) maxmemory: u64,
}

pub(super) fn find(cx: &Context) -> Vec<OversizedFeed> {
    let oversized = cx.definitions.feeds().filter_map(|(name, channel)| {
        let primary = cx.topology.owner(slot_of(cx.scripts.history_tag(name)))?;
        let (bytes, maxmemory) = (channel.history?.bytes, cx.topology.memory(primary)?.max());
        (bytes >= maxmemory).then(|| OversizedFeed { name: name.clone(), bytes, maxmemory })
    });
    oversized.collect()
}

/// Logs each oversized feed once, and again when one of its two numbers changes.
#[derive(Debug, Default)]
pub(super) struct OversizedFeeds {
    logged: Vec<OversizedFeed>,
}

impl OversizedFeeds {
    pub(super) fn review(&mut self, cx: &mut Context) {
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
