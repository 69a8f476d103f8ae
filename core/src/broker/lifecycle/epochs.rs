//! Ends an epoch when the live nodes change, and opens the next.

use std::time::Duration;

use crate::base::id::{FIRST_SHARD, NodeSession};
use crate::broker::Broker;
use crate::broker::bus::interface::BrokerEvent;
use crate::broker::cluster::epochs;
use crate::broker::directory::counts;
use crate::broker::parts::{Clients, EpochParts, Requests, SessionParts};
use crate::context::Cx;
use crate::model::members::{Members, NodeChange};
use crate::peer_message::{Ledger, NodeCommand, Step};

impl Broker {
    /// Applies a committed membership change to this shard's table.
    pub(crate) fn change_members(&mut self, cx: &mut Cx, change: &NodeChange) {
        let before: Vec<NodeSession> = self.members().live_sessions().collect();
        if self.shared.router.membership.apply(change) {
            self.begin_epoch(cx, &before);
        }
        self.store.on_members_changed(&mut self.shared.bus(cx));
        self.review_conversions(cx);
    }

    /// Takes the members from a snapshot. If that is of another cluster, which this node has `switched` to, nobody has ended.
    pub(crate) fn set_members(&mut self, cx: &mut Cx, members: Members, switched: bool) {
        let previous = self.shared.router.membership.replace_members(members);
        // Another cluster's epochs have the same numbers.
        if self.members().epoch() != previous.epoch() || !self.members().live_sessions().eq(previous.live_sessions()) {
            let before = if switched { Vec::new() } else { previous.live_sessions().collect() };
            self.begin_epoch(cx, &before);
        }
        self.store.on_members_changed(&mut self.shared.bus(cx));
        self.review_conversions(cx);
    }

    /// The set of live nodes is no longer `before`, and this shard decides nothing more in the old epoch.
    fn begin_epoch(&mut self, cx: &mut Cx, before: &[NodeSession]) {
        #[rustfmt::skip]
        let Broker {
            requests, clients, session, epoch, shared, store, webhooks, retired,
            // They do not depend on the epoch, or are handled below.
            settings: _, changes: _, status: _, step_timer: _, background_pause: _,
        } = self;
        #[rustfmt::skip]
        let Requests {
            rechecks, publishes,
            // Handled below.
            openings: _, multicasts: _, statistics: _,
            // They wait for a result or a timeout, and not for a particular node.
            control: _, relays: _, defines: _, deletes: _, expiries: _, unused: _, key_waiters: _,
        } = requests;
        #[rustfmt::skip]
        let Clients {
            wildcards,
            // They catch up when the next epoch is open.
            subscriptions: _, readers: _, recounts: _,
            // They wait for no other node.
            rights: _, token_users: _, users: _, publisher_reports: _, releases: _,
        } = clients;
        #[rustfmt::skip]
        let SessionParts {
            epochs, presence, ephemeral, feeds, fencing,
            // Handled below.
            postponed: _, departures: _,
            // They wait for no other node, or catch up when the next epoch is open.
            fence_requests: _, imports: _, flush: _,
        } = session;
        let bus = &mut shared.bus(cx);
        let ended: Vec<NodeSession> = before
            .iter()
            .copied()
            .filter(|node| *node != bus.node_session() && bus.members().node_of(*node).is_none())
            .collect();
        bus.router.to_nodes.retain(|(to, _)| !ended.contains(to));
        for node in &ended {
            // A node that is cut off keeps its clients for a while after its eviction.
            let lingers_for =
                if bus.members().is_lingering(*node) { bus.config.self_eviction_delay() } else { Duration::ZERO };
            bus.common.last_departure = bus.common.last_departure.max(bus.now + lingers_for);
            bus.emit(BrokerEvent::NodeEnded(*node));
            rechecks.on_nodes_ended(bus, &[*node]);
        }
        presence.on_nodes_ended(bus, &ended);
        publishes.on_nodes_ended(bus);
        if bus.common.allows_ephemeral() {
            ephemeral.on_epoch_ended(bus, &ended);
        }
        bus.router.authority.begin(bus.epoch());
        bus.router.pending_assignments.set_suspended(true);
        epochs.on_epoch_ended();
        feeds.on_epoch_ended(bus, store, &ended);
        store.on_epoch_ended(bus, retired);
        *epoch = EpochParts::begin(bus);
        webhooks.on_epoch_ended(bus, store);
        wildcards.on_epoch_ended(bus);
        fencing.on_epoch_ended(bus);
        let unfenced = bus.common.fences.on_nodes_ended(&ended);
        self.on_unfenced(cx, unfenced);
        self.retry_postponed(cx);
        let bus = &mut self.shared.bus(cx);
        bus.remove_windows_of_ended_nodes();
        if bus.is_first_shard() {
            self.session.departures.on_nodes_ended(bus, &ended);
            self.session.epochs.introductions().on_nodes_ended(&ended);
        }
        self.requests.statistics.on_nodes_ended(bus, &mut self.clients.readers);
        // This node may be stopping, and other nodes become owners.
        counts::flush(bus);
        epochs::announce(bus, Step::Decide);
        self.pause_background(cx);
        self.schedule_steps(cx);
    }

    pub(in crate::broker) fn seal_if_ready(&mut self, cx: &mut Cx) {
        let is_cleaned_up = self.is_cleaned_up();
        let bus = &mut self.shared.bus(cx);
        if self.session.epochs.pass_barriers(bus) && is_cleaned_up {
            self.session.epochs.seal(bus, &self.store);
            self.schedule_steps(cx);
        }
    }

    /// Owners start from what all nodes have reported.
    pub(in crate::broker) fn open_epoch(&mut self, cx: &mut Cx, epoch: u64, ledger: Ledger) {
        if epoch == self.members().epoch() {
            self.session.epochs.start_opening(ledger);
            self.continue_opening(cx);
            self.schedule_steps(cx);
        }
    }

    /// Once the owners are restored, the epoch is open and pending requests are repeated.
    pub(super) fn continue_opening(&mut self, cx: &mut Cx) {
        let bus = &mut self.shared.bus(cx);
        let Some(logs) = self.session.epochs.continue_opening(bus) else { return };
        bus.router.authority.open(bus.epoch());
        self.settings.summaries.on_epoch_opened(bus);
        self.store.on_epoch_opened(bus, logs);
        self.clients.subscriptions.on_epoch_opened(bus, &mut self.clients.readers);
        // A postponed batch may have to wait for the marker of a feed.
        self.update_feeds(cx);
        self.retry_postponed(cx);
        self.shared.router.repeat_assignment_requests(cx.out);
        self.resume_background(cx);
        self.resume_histories(cx);
        self.warn_about_feed_sources(cx);
        self.review_conversions(cx);
        self.report_serving(cx);
    }

    /// Handles [`NodeCommand::RoutesKnown`]. If the epoch is open already, the shard now starts what it has left out then.
    pub(in crate::broker) fn on_routes_known(&mut self, cx: &mut Cx) {
        self.shared.router.authority.set_routes_known();
        if self.shared.bus(cx).is_epoch_open() {
            self.resume_histories(cx);
        }
        self.report_serving(cx);
    }

    /// Primaries may have missed this shard's messages, and this shard their responses.
    pub(super) fn resume_histories(&mut self, cx: &mut Cx) {
        let bus = &mut self.shared.bus(cx);
        self.store.resume(bus);
        self.clients.readers.resume(bus, |key| self.clients.subscriptions.is_granted(key));
        self.webhooks.resume(bus, &mut self.store);
        self.session.imports.review_all(bus);
        // An idle timer must not delete a channel whose subscribers this node does not know yet.
        if bus.is_epoch_open() {
            self.epoch.adoption.resume(bus, &mut self.store);
        }
        self.clients.wildcards.resume(bus);
        self.requests.publishes.resume(bus);
        self.update_feeds(cx);
        self.schedule_steps(cx);
    }

    pub(super) fn report_serving(&mut self, cx: &mut Cx) {
        self.resume_engine_lease(cx);
        if self.is_serving(cx.now) && self.status.set_serving(self.shared.router.membership.shard()) {
            self.changes.entry_updates.start(
                &mut self.shared.bus(cx),
                &mut self.requests.control,
                &self.settings.namespaces,
            );
            self.changes.namespace_check.start(&mut self.shared.bus(cx), &self.settings.namespaces);
            self.review_conversions(cx);
            self.send_command(cx, FIRST_SHARD, NodeCommand::Serves);
        }
    }
}
