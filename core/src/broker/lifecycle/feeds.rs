//! Lends the feeds the parts that they use.

use crate::broker::Broker;
use crate::broker::bus::Bus;
use crate::broker::consumers::feeds::{Feeds, Parts};
use crate::broker::parts::SessionParts;
use crate::broker::store;
use crate::context::Cx;
use crate::telemetry::event::Event;

impl Broker {
    pub(in crate::broker) fn with_feeds(&mut self, cx: &mut Cx, run: impl FnOnce(&mut Feeds, &mut Bus, &mut Parts)) {
        let Broker { shared, store, retired, session, .. } = self;
        let SessionParts { feeds, presence, .. } = session;
        run(feeds, &mut shared.bus(cx), &mut Parts { store, presence, retired });
        // They may have retired something.
        self.schedule_steps(cx);
    }

    /// Whether this shard must not stop yet, because it has to pass on the occupancy of a feed.
    pub(crate) fn is_handing_over_feeds(&self) -> bool {
        self.session.feeds.is_handing_over(self.members(), self.addr().0)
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
