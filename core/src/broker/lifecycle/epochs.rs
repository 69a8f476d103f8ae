//! Ends an epoch when the live nodes change, and opens the next.

use std::time::Duration;

use crate::base::id::{FIRST_SHARD, NodeSession};
use crate::broker::Broker;
use crate::broker::bus::interface::BrokerEvent;
use crate::broker::cluster::epochs;
use crate::broker::directory::counts;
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
            shared, rechecks, presence, ephemeral, epochs, store, retired, adoption, release, webhooks, feeds,
            wildcards, fencing,
            // Handled below.
            openings: _, publishes: _, postponed: _, departures: _, statistics: _, readers: _, step_timer: _,
            background_pause: _,
            // They catch up when the next epoch is open.
            subscriptions: _, imports: _, summaries: _, recounts: _,
            // Handled by the callers.
            conversions: _,
            // Each of their requests ends with a result or a timeout.
            control: _, relays: _, defines: _, deletes: _, expiries: _, unused: _,
            // They wait for no other node.
            rights: _, key_waiters: _, token_users: _, users: _, fence_requests: _, publisher_reports: _, releases: _,
            status: _,
            // They follow the catalogue or the settings.
            acknowledgements: _, removals: _, unshared: _, entry_updates: _, definitions: _, namespace_check: _,
            authenticator: _, namespaces: _, schedules: _,
        } = self;
        let bus = &mut shared.bus(cx);
        let ended: Vec<NodeSession> = before
            .iter()
            .copied()
            .filter(|node| *node != bus.node_session() && bus.members().node_of(*node).is_none())
            .collect();
        bus.router.outbox.retain(|(to, _)| !ended.contains(to));
        for node in &ended {
            // A node that is cut off keeps its clients for a while after its eviction.
            let lingers_for = if bus.members().is_lingering(*node) { bus.config.out_after() } else { Duration::ZERO };
            bus.common.last_departure = bus.common.last_departure.max(bus.now + lingers_for);
            bus.emit(BrokerEvent::NodeEnded(*node));
            rechecks.on_nodes_ended(bus, &[*node]);
        }
        presence.on_nodes_ended(bus, &ended);
        if bus.common.allows_ephemeral() {
            ephemeral.on_epoch_ended(bus, &ended);
        }
        bus.router.authority.begin(bus.epoch());
        bus.router.pending_assignments.hold(true);
        epochs.on_epoch_ended();
        store.on_epoch_ended(bus, retired);
        adoption.on_epoch_ended();
        release.on_epoch_ended(bus);
        webhooks.on_epoch_ended(bus, store);
        feeds.on_epoch_ended();
        wildcards.on_epoch_ended(bus);
        fencing.on_epoch_ended(bus);
        let unfenced = bus.common.fences.on_nodes_ended(&ended);
        self.on_unfenced(cx, unfenced);
        self.retry_postponed(cx);
        let bus = &mut self.shared.bus(cx);
        bus.remove_windows_of_ended_nodes();
        if bus.is_first_shard() {
            self.departures.on_nodes_ended(bus, &ended);
            self.epochs.introductions().on_nodes_ended(&ended);
        }
        self.statistics.on_nodes_ended(bus, &mut self.readers);
        // This node may be stopping, and other nodes become owners.
        counts::flush(bus);
        epochs::announce(bus, Step::Decide);
        self.pause_background(cx);
        self.schedule_steps(cx);
    }

    pub(in crate::broker) fn seal_if_ready(&mut self, cx: &mut Cx) {
        let is_cleaned_up = self.is_cleaned_up();
        let bus = &mut self.shared.bus(cx);
        if self.epochs.pass_barriers(bus) && is_cleaned_up {
            self.epochs.seal(bus, &self.store);
            self.schedule_steps(cx);
        }
    }

    /// Owners start from what all nodes have reported.
    pub(in crate::broker) fn open_epoch(&mut self, cx: &mut Cx, epoch: u64, ledger: Ledger) {
        if epoch == self.members().epoch() {
            self.epochs.start_opening(ledger);
            self.continue_opening(cx);
            self.schedule_steps(cx);
        }
    }

    /// Once the owners are restored, the epoch is open and pending requests are repeated.
    pub(super) fn continue_opening(&mut self, cx: &mut Cx) {
        #[rustfmt::skip]
        let Broker {
            shared, epochs, summaries, store, subscriptions, readers,
            // Handled below, by `resume_histories` and `report_serving`.
            webhooks: _, feeds: _, wildcards: _, imports: _, adoption: _, status: _, entry_updates: _,
            namespace_check: _, conversions: _,
            // They continue below, with the postponed messages and the background jobs.
            postponed: _, presence: _, departures: _, retired: _, step_timer: _, background_pause: _,
            // Their timers try again until an epoch is open.
            recounts: _, expiries: _, fencing: _, unused: _,
            // The store and the readers repeat their requests.
            publishes: _, statistics: _,
            // They do not wait for an epoch to open.
            rights: _, rechecks: _, key_waiters: _, token_users: _, users: _, ephemeral: _, control: _, relays: _,
            openings: _, defines: _, deletes: _, fence_requests: _, publisher_reports: _, release: _, releases: _,
            acknowledgements: _, removals: _, unshared: _, definitions: _, authenticator: _, namespaces: _,
            schedules: _,
        } = self;
        let bus = &mut shared.bus(cx);
        let Some(logs) = epochs.continue_opening(bus) else { return };
        bus.router.authority.open(bus.epoch());
        summaries.on_epoch_opened(bus);
        store.on_epoch_opened(bus, logs);
        subscriptions.on_epoch_opened(bus, readers);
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
        #[rustfmt::skip]
        let Broker {
            shared, store, readers, subscriptions, webhooks, imports, adoption, wildcards,
            // Handled below.
            feeds: _, step_timer: _,
            // The store and the readers repeat their requests.
            publishes: _, statistics: _,
            // Each of their requests ends with a result or a timeout.
            control: _, relays: _, openings: _, defines: _, deletes: _, expiries: _, fencing: _, unused: _,
            // They send nothing to primaries.
            rights: _, rechecks: _, key_waiters: _, token_users: _, users: _, ephemeral: _, presence: _,
            fence_requests: _, publisher_reports: _, recounts: _, epochs: _, release: _, departures: _, releases: _,
            retired: _, background_pause: _, status: _, summaries: _, postponed: _,
            // They follow the catalogue or the settings.
            acknowledgements: _, removals: _, unshared: _, entry_updates: _, definitions: _, namespace_check: _,
            authenticator: _, namespaces: _, schedules: _, conversions: _,
        } = self;
        let bus = &mut shared.bus(cx);
        store.resume(bus);
        readers.resume(bus, |key| subscriptions.is_granted(key));
        webhooks.resume(bus, store);
        imports.review_all(bus);
        // An idle timer must not delete a channel whose subscribers this node does not know yet.
        if bus.is_epoch_open() {
            adoption.resume(bus, store);
        }
        wildcards.resume(bus);
        self.update_feeds(cx);
        self.schedule_steps(cx);
    }

    pub(super) fn report_serving(&mut self, cx: &mut Cx) {
        self.resume_engine_lease(cx);
        if self.is_serving(cx.now) && self.status.set_serving(self.shared.router.membership.shard()) {
            self.entry_updates.start(&mut self.shared.bus(cx), &mut self.control, &self.namespaces);
            self.namespace_check.start(&mut self.shared.bus(cx), &self.namespaces);
            self.review_conversions(cx);
            self.send_command(cx, FIRST_SHARD, NodeCommand::Serves);
        }
    }
}
