//! Runs the broker's timers.

use crate::base::time::Time;
use crate::broker::Broker;
use crate::broker::access::quotas;
use crate::broker::bus::Timer;
use crate::broker::bus::lingering::Idle;
use crate::broker::channels::statistics::Purpose;
use crate::broker::channels::unused::UnusedChannels;
use crate::broker::consumers::feeds::Feeds;
use crate::broker::directory::counts;
use crate::context::Cx;

impl Broker {
    pub(crate) fn deadline(&self) -> Option<Time> {
        self.shared.common.deadline()
    }

    /// Runs the earliest timer if it is due at `at`.
    pub(crate) fn run_timer(&mut self, cx: &mut Cx, at: Time) {
        let Some(timer) = self.shared.common.next_timer(at) else { return };
        let bus = &mut self.shared.bus(cx);
        match timer {
            Timer::Channel(channel) => {
                if self.expiries.on_channel_timer(bus, channel) {
                    self.statistics.query(bus, &mut self.readers, Purpose::Expire(bus.now), vec![channel]);
                }
            }
            Timer::Expiries => {
                for channel in self.expiries.on_timer(bus) {
                    self.statistics.query(bus, &mut self.readers, Purpose::Expire(bus.now), vec![channel]);
                }
            }
            Timer::Fencing => {
                self.fencing.on_timer(bus, &mut self.control);
                self.fencing.advance(bus);
            }
            Timer::Token(channel, token) => self.token_users.on_timer(bus, channel, token),
            Timer::User(conn) => self.users.on_timer(bus, conn),
            Timer::Keys => self.key_waiters.on_timer(bus),
            Timer::Rights => self.rights.on_timer(bus),
            Timer::Rechecks => self.rechecks.on_timer(bus),
            Timer::PublisherReport(channel) => self.publisher_reports.on_timer(bus, channel),
            Timer::Openings => {
                self.openings.on_timer(bus);
                self.openings.advance(bus, &mut self.control, &self.namespaces);
            }
            Timer::EntryUpdates => self.entry_updates.on_timer(bus, &mut self.control, &self.namespaces),
            Timer::Definitions => self.with_definitions(cx, |definitions, bus| definitions.on_timer(bus)),
            Timer::UnusedChannels => self.with_unused(cx, UnusedChannels::on_timer),
            Timer::Store(timer) => self.store.on_timer(bus, &mut self.control, timer),
            Timer::Steps => self.run_steps(cx),

            Timer::Webhook(channel, id) => {
                self.webhooks.on_timer(bus, &mut self.store, &mut self.control, (channel, id))
            }

            Timer::EphemeralChannels => self.ephemeral.on_timer(bus),

            Timer::Feeds => self.with_feeds(cx, Feeds::on_timer),
            Timer::Wildcards => self.wildcards.on_timer(bus, &mut self.store),
            Timer::Conversions => self.conversions.on_timer(bus, &mut self.control),
            Timer::NamespaceCheck => self.namespace_check.on_timer(bus, &self.namespaces),
            Timer::Recounts => self.recounts.on_timer(bus),
            Timer::MessageRates => quotas::on_timer(bus),
            Timer::Presence => self.presence.on_timer(bus),
            Timer::Imports => self.imports.on_timer(bus),
            Timer::BridgeWait => self.subscriptions.on_bridge_timer(bus),
            Timer::UsageReport => counts::on_timer(bus),
            Timer::Lingering => {
                for idle in bus.take_lingering() {
                    match idle {
                        Idle::Entry(channel) => bus.free_entry(channel),
                        Idle::Primary(channel) => self.store.free_primary(channel),
                    }
                }
            }
            Timer::Releases => {
                self.releases.on_timer();
                self.apply_releases(cx);
            }
            Timer::RecentKeys => self.publishes.expire_keys(bus),
            Timer::Occupancy => self.ephemeral.on_occupancy_timer(),
        }
    }
}
