//! Lends the feeds, and their flush at a stop, the parts that they use.

use crate::base::time::Time;
use crate::broker::Broker;
use crate::broker::bus::Bus;
use crate::broker::consumers::feeds::{Feeds, Parts};
use crate::broker::consumers::flush;
use crate::broker::parts::SessionParts;
use crate::broker::store;
use crate::context::Cx;
use crate::telemetry::event::Event;

impl Broker {
    pub(in crate::broker) fn with_feeds(&mut self, cx: &mut Cx, run: impl FnOnce(&mut Feeds, &mut Bus, &mut Parts)) {
        let Broker { shared, store, retired, session, settings, .. } = self;
        let SessionParts { feeds, presence, .. } = session;
        run(feeds, &mut shared.bus(cx), &mut Parts { store, presence, retired, namespaces: &settings.namespaces });
        // They may have retired something.
        self.schedule_steps(cx);
    }

    /// Whether this shard must not stop yet, because it has to pass on the occupancy of a feed.
    pub(crate) fn is_handing_over_feeds(&self) -> bool {
        self.session.feeds.is_handing_over(self.members(), self.addr().0)
    }

    /// On shard 0 of a node whose clients are gone: lets feeds and webhooks take the messages that wait in memory. Returns whether that
    /// has ended, which it does by `deadline`.
    pub(crate) fn flush_consumers(&mut self, cx: &mut Cx, deadline: Time) -> bool {
        self.session.flush.run(&mut self.shared.bus(cx), &self.store, deadline)
    }

    pub(in crate::broker) fn continue_flush(&mut self, cx: &mut Cx) {
        let Broker { shared, store, webhooks, session: SessionParts { feeds, flush, .. }, .. } = self;
        flush.on_timer(&mut shared.bus(cx), &mut flush::Parts { store, feeds, webhooks });
    }

    pub(in crate::broker) fn warn_about_feed_sources(&self, cx: &mut Cx) {
        if !self.shared.router.membership.is_first_shard() {
            return;
        }
        for feed in self.catalogue().feeds().all().iter().filter_map(|(id, _)| self.catalogue().channel(*id)) {
            if let Some(why) = store::unreachable_source(&self.settings.namespaces, feed) {
                cx.out.log(Event::ConfigDoubtful { why });
            }
        }
    }

    /// The catalogue has changed, or an epoch has opened.
    pub(super) fn update_feeds(&mut self, cx: &mut Cx) {
        if !(self.session.feeds.is_empty() && self.catalogue().feeds().is_empty()) {
            self.with_feeds(cx, Feeds::follow_catalogue);
        }
    }
}
