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
            Timer::Channel(channel) => self.requests.expiries.on_channel_timer(bus, channel),
            Timer::Expiries => {
                for channels in self.requests.expiries.on_timer(bus).chunks(bus.list_max()) {
                    let purpose = Purpose::Expire(bus.now);
                    self.requests.statistics.query(bus, &mut self.clients.readers, purpose, channels.to_vec());
                }
            }
            Timer::Fencing => {
                self.session.fencing.on_timer(bus, &mut self.requests.control);
                self.session.fencing.advance(bus);
            }
            Timer::Token(channel, token) => self.clients.token_users.on_timer(bus, channel, token),
            Timer::User(conn) => self.clients.users.on_timer(bus, conn),
            Timer::Keys => self.requests.key_waiters.on_timer(bus),
            Timer::Rights => self.clients.rights.on_timer(bus),
            Timer::Rechecks => self.requests.rechecks.on_timer(bus),
            Timer::PublisherReport(channel) => self.clients.publisher_reports.on_timer(bus, channel),
            Timer::Openings => {
                self.requests.openings.on_timer(bus);
                self.requests.openings.advance(bus, &mut self.requests.control, &self.settings.namespaces);
            }
            Timer::EntryUpdates => {
                self.changes.entry_updates.on_timer(bus, &mut self.requests.control, &self.settings.namespaces)
            }
            Timer::Definitions => self.with_definitions(cx, |definitions, bus| definitions.on_timer(bus)),
            Timer::UnusedChannels => self.with_unused(cx, UnusedChannels::on_timer),
            Timer::Store(timer) => self.store.on_timer(bus, &mut self.requests.control, timer),
            Timer::Steps => self.run_steps(cx),

            Timer::Webhook(channel, id) => {
                self.webhooks.on_timer(bus, &mut self.store, &mut self.requests.control, (channel, id))
            }

            Timer::EphemeralChannels => self.session.ephemeral.on_timer(bus),

            Timer::Feeds => self.with_feeds(cx, Feeds::on_timer),
            Timer::Wildcards => self.clients.wildcards.on_timer(bus, &mut self.store),
            Timer::Copies => self.changes.copies.on_timer(
                bus,
                &mut self.requests.control,
                &mut self.store,
                &self.settings.namespaces,
            ),
            Timer::Conversions => self.changes.conversions.on_timer(bus, &mut self.requests.control),
            Timer::NamespaceCheck => self.changes.namespace_check.on_timer(bus, &self.settings.namespaces),
            Timer::Recounts => self.clients.recounts.on_timer(bus),
            Timer::MessageRates => quotas::on_timer(bus),
            Timer::Presence => self.session.presence.on_timer(bus),
            Timer::Imports => self.session.imports.on_timer(bus),
            Timer::BridgeWait => self.clients.subscriptions.on_bridge_timer(bus),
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
                self.clients.releases.on_timer();
                self.apply_releases(cx);
            }
            Timer::Flush => self.continue_flush(cx),
            Timer::KeyRounds => self.requests.publishes.expire_key_rounds(bus),
            Timer::RecentKeys => self.requests.publishes.expire_keys(bus),
            Timer::Occupancy => self.session.ephemeral.on_occupancy_timer(),
        }
    }
}
