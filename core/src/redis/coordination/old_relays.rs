//! Warns about older relays on the same engine, and about the feeds that their publishes bypass.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::base::name::ChannelName;
use crate::base::time::Time;
use crate::base::versions::RECORDS_SINCE;
use crate::redis::state::context::Context;
use crate::telemetry::event::Event;

/// A starting relay looks like one without a lease until it has subscribed to all its topics.
const CONFIRMATION_TIME: Duration = Duration::from_secs(2);

/// Each warning is logged once, and again after its cause has ended and returned.
#[derive(Debug, Default)]
pub(in crate::redis) struct OldRelays {
    /// Since when a relay without a lease has been connected.
    unleased_since: Option<Time>,
    has_warned: bool,
    bypassed_feeds: BTreeSet<ChannelName>,
}

impl OldRelays {
    /// Call it whenever the leases have been read.
    pub(in crate::redis) fn review(&mut self, cx: &mut Context) {
        let has_unleased = cx.leases.has_old_nodes();
        self.unleased_since = has_unleased.then(|| self.unleased_since.unwrap_or(cx.now));
        if self.unleased_since.is_some_and(|since| cx.now.since(since) < CONFIRMATION_TIME) {
            return;
        }
        // No later version has changed what relays expect of each other.
        let has_old_relay = !cx.leases.all_support(RECORDS_SINCE);
        if has_old_relay && !self.has_warned {
            cx.reports.add(Event::EngineOldRelay);
        }
        self.has_warned = has_old_relay;

        let mut bypassed = BTreeSet::new();
        if has_unleased {
            bypassed.extend(cx.definitions.feeds().map(|(name, _)| name.clone()));
        }
        for feed in bypassed.difference(&self.bypassed_feeds) {
            let reason = "a relay of version 0.4.0 is connected to the engine, and writes to no feed";
            cx.reports.add(Event::FeedBypassed { channel: feed.to_string(), reason });
        }
        self.bypassed_feeds = bypassed;
    }
}
