//! Follows the node's lease in its cluster, ties its lease in the engine to that, and resets the shard after an eviction.

use crate::auth::admission::Verdict;
use crate::base::id::ShardId;
use crate::base::time::Time;
use crate::broker::Broker;
use crate::broker::bus::Deferred;
use crate::broker::bus::interface::{BrokerEvent, ControlRequest};
use crate::broker::parts::{Clients, EpochParts, Requests};
use crate::context::Cx;
use crate::peer_message::{NodeCommand, PeerId};
use crate::redis::{Content, RowsRequest};

impl Broker {
    pub(in crate::broker) fn on_lease(&mut self, cx: &mut Cx, until: Time) {
        self.shared.router.authority.renew(cx.now, until, cx.config.self_eviction_delay());
        // The lease comes back after an outage in which the node was not evicted.
        let epoch = self.members().epoch();
        if cx.now < until && self.shared.router.authority.resume(epoch) {
            self.resume_histories(cx);
        }
        if self.shared.router.may_decide(cx.now) {
            self.retry_postponed(cx);
            self.store.run_requests(&mut self.shared.bus(cx));
        }
        self.report_serving(cx);
    }

    /// Returns whether the node has been without a lease for so long that it may have been evicted. Its clients must then
    /// reconnect. All other state stays until the control plane reports an eviction.
    #[inline]
    pub(crate) fn check_lease(&mut self, cx: &Cx) -> bool {
        self.shared.router.authority.suspend_if_expired(cx.now, || cx.config.self_eviction_delay())
    }

    /// Completes the requests that would wait for other nodes without a timeout. A pending publish keeps waiting for its own
    /// timeout, because it is still stored if the lease comes back.
    #[cold]
    pub(crate) fn on_lease_lost(&mut self, cx: &mut Cx) {
        self.requests.statistics.on_lease_lost(&mut self.shared.bus(cx));
        self.suspend_engine_lease(cx);
    }

    /// On shard 0: lets the link take or renew the node's lease in the engine, if the node serves.
    pub(in crate::broker) fn resume_engine_lease(&mut self, cx: &mut Cx) {
        let is_serving = self.is_serving(cx.now);
        let bus = &mut self.shared.bus(cx);
        if is_serving
            && bus.is_first_shard()
            && bus.config.engine.is_some()
            && self.status.set_renews_engine_lease(true)
        {
            bus.send_to_engine(Content::Session { session: bus.node_session(), delivers_webhooks: bus.config.hooks });
        }
    }

    /// With a lease in the engine, the node would keep feeds and webhooks that it cannot serve. Call this only once it has closed its
    /// clients. A shorter lapse, such as an election, must not cost the lease, because a new one causes a recheck of all subscriptions.
    fn suspend_engine_lease(&mut self, cx: &mut Cx) {
        if self.status.set_renews_engine_lease(false) {
            self.shared.bus(cx).send_to_engine(Content::NotServing);
        }
    }

    /// Shard 0, or a sibling that has learned of it sooner, reports the node's eviction with this number.
    pub(in crate::broker) fn on_evicted(&mut self, cx: &mut Cx, from: ShardId, evictions: u64) {
        let bus = &mut self.shared.bus(cx);
        if self.status.record_evictions(bus.shard(), from, evictions) {
            self.clients.subscriptions.reject_all(bus, &mut self.clients.readers);
            bus.emit(BrokerEvent::Evicted);
            bus.defer(Deferred::Reset(evictions));
        } else {
            self.report_evictions(cx);
        }
    }

    fn report_evictions(&mut self, cx: &mut Cx) {
        if self.status.have_all_handled_evictions(cx.config.shards) {
            self.shared.bus(cx).request_control(ControlRequest::EvictionsHandled(self.status.evictions()));
        }
    }

    /// Drops everything of the node session that has ended.
    pub(in crate::broker) fn reset(&mut self, cx: &mut Cx, evictions: u64) {
        self.suspend_engine_lease(cx);
        #[rustfmt::skip]
        let Broker {
            settings, requests, clients, session, epoch, shared, store, webhooks, status, retired,
            // The catalogue outlives a node session, and the next epoch updates the timers.
            changes: _, step_timer: _, background_pause: _,
        } = self;
        #[rustfmt::skip]
        let Requests {
            statistics, publishes,
            // The adapters end their requests.
            multicasts: _,
            // Each of their requests ends with a result or a timeout.
            control: _, relays: _, openings: _, defines: _, deletes: _, expiries: _, unused: _, key_waiters: _, rechecks: _,
        } = requests;
        #[rustfmt::skip]
        let Clients {
            wildcards, rights, readers,
            // Their clients have ended, or their timers empty them.
            subscriptions: _, token_users: _, users: _, publisher_reports: _, recounts: _, releases: _,
        } = clients;
        let bus = &mut shared.bus(cx);
        for (peer, message) in std::mem::take(&mut session.postponed) {
            if let Some(bytes) = message.data()
                && peer != PeerId::Shard(bus.shard())
            {
                let credit = bus.router.windows.record_processed(peer, bytes);
                bus.give_credit(credit);
            }
        }
        let paused = bus.router.pending_assignments.clear();
        bus.unthrottle(paused);
        webhooks.on_epoch_ended(bus, store);
        store.reset(bus, retired);
        bus.remove_windows(|_, _| true);

        wildcards.on_epoch_ended(bus);
        *session = std::mem::take(session).successor(bus, retired);
        // Presence and feeds have dropped their row sets.
        if bus.config.engine.is_some() {
            bus.send_to_engine(Content::Rows(RowsRequest::CloseAll));
        }

        status.reset();
        bus.common.known_nodes.clear();
        retired.add(std::mem::take(&mut bus.common.unreported).into_iter().map(drop));
        let router = &mut *bus.router;
        router.to_nodes.clear();
        retired.add(router.table.take_entries());
        retired.add(router.encoder.take_labels());
        router.authority = Default::default();
        retired.step(bus);
        *epoch = EpochParts::begin(bus);
        statistics.reset(bus, readers);
        // What this shard sends from now on belongs to the next node session.
        bus.send_to_siblings(|| NodeCommand::Out(evictions));

        // The node may have missed rechecks while it was cut off.
        rights.clear(bus, &settings.namespaces);
        let unfenced = bus.common.fences.reset();
        publishes.reset(bus);
        self.on_unfenced(cx, unfenced);
        self.drop_history_queries(cx, None, Verdict::Absent);
        self.report_evictions(cx);
        self.schedule_steps(cx);
    }
}
