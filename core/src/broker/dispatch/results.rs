//! Passes results to the parts that wait for them: publish receipts, HTTP responses, and messages from the disk store and from Redis (the
//! engine).

use crate::base::id::{ChannelId, NodeSession};
use crate::broker::Broker;
use crate::broker::bus::interface::{BrokerEvent, Notification};
use crate::broker::clients::publishes::Sent;
use crate::broker::clients::subscriptions::Decision;
use crate::broker::consumers::readers::Reader;
use crate::broker::directory::counts;
use crate::broker::store::announce_retentions;
use crate::context::Cx;
use crate::model::revocations::EngineRevocations;
use crate::peer_message::Ticket;
use crate::peer_message::engine::EngineMessage;
use crate::peer_message::storage::StorageMessage;
use crate::redis::Content;
use crate::telemetry::metrics::{Counter, Gauge};
use crate::webhook::{CallId, UrlResponse};

impl Broker {
    pub(crate) fn on_url_response(&mut self, cx: &mut Cx, call: CallId, response: Result<UrlResponse, String>) {
        if call.is_authorization() {
            return self.clients.rights.on_response(
                &mut self.shared.bus(cx),
                &self.settings.namespaces,
                call.number(),
                response,
            );
        }
        self.webhooks.on_response(
            &mut self.shared.bus(cx),
            &mut self.store,
            &mut self.requests.control,
            call,
            response,
        );
    }

    pub(super) fn on_storage_message(&mut self, cx: &mut Cx, from: NodeSession, message: StorageMessage) {
        self.store.on_storage_message(&mut self.shared.bus(cx), from, message);
        self.run_store_events(cx);
    }

    #[inline(never)]
    pub(super) fn on_engine_message(&mut self, cx: &mut Cx, message: EngineMessage) {
        let bus = &mut self.shared.bus(cx);
        match message {
            EngineMessage::Revocations { entries, users } => {
                if bus.is_first_shard() && bus.common.engine_revocations.is_loading() {
                    announce_retentions(bus, &self.settings.namespaces);
                    self.resume_engine_lease(cx);
                }
                let bus = &mut self.shared.bus(cx);
                bus.common.engine_revocations = EngineRevocations::Loaded(entries);
                let mut has_connections = false;
                for user in users.iter() {
                    has_connections |= self.clients.users.on_revoked(bus, user);
                }
                // Closing many connections takes several iterations, and the link holds back its deliveries until then.
                if has_connections {
                    self.changes.acknowledgements.begin_engine_revocation();
                    bus.emit(BrokerEvent::RevocationReported);
                } else {
                    bus.send_to_engine(Content::RevocationsApplied);
                }
            }
            EngineMessage::Definitions { entries, changed } => {
                self.with_definitions(cx, |definitions, bus| definitions.on_definitions(bus, entries, changed))
            }
            EngineMessage::Defined { ticket, result } => self.on_defined(cx, Ticket(ticket), result),
            EngineMessage::Backlog(feed, message) => {
                self.store.on_backlog_message(bus, feed, message);
                self.run_store_events(cx);
            }
            EngineMessage::Revoked { ticket, outcome } => {
                self.requests.control.on_engine_result(bus, Ticket(ticket), outcome)
            }
            EngineMessage::Leases(leases) => self.on_leases(cx, leases),
            EngineMessage::RelayRequest(id, request) => self.on_relay_request(cx, id, request),
            EngineMessage::RelayResponses { ticket, responses } => {
                self.on_relay_responses(cx, Ticket(ticket), responses)
            }
            EngineMessage::Connected(is_connected) => {
                bus.metrics().set_gauge(Gauge::EngineConnected, is_connected.into());
                self.changes.definitions.on_connected(is_connected);
            }
            EngineMessage::Cleanup(counts) => {
                bus.metrics().increase(Counter::EngineCleanupRemoved, counts.removed_messages);
                bus.metrics().increase(Counter::EngineCleanupDeferred, counts.deferred_tasks);
            }
            EngineMessage::Health(health, refusals) => {
                bus.metrics().set_gauge(Gauge::EngineUnavailable, health.is_unavailable.into());
                bus.metrics().set_gauge(Gauge::EngineMemory, health.memory_percent);
                bus.metrics().increase(Counter::EngineFull, refusals.full);
                bus.metrics().increase(Counter::EngineReadOnly, refusals.read_only);
            }
            EngineMessage::Rows(message) => self.on_rows(cx, message),
            EngineMessage::History(message) => {
                self.store.on_link_message(bus, message);
                self.run_store_events(cx);
            }
        }
    }

    /// The shard that has a history will not respond to a query about it. A pending subscription gets `decision`.
    pub(in crate::broker) fn on_query_dropped(
        &mut self,
        cx: &mut Cx,
        channel: ChannelId,
        reader: Reader,
        decision: Decision,
    ) {
        let bus = &mut self.shared.bus(cx);
        match reader {
            Reader::Statistics(ticket) => self.requests.statistics.on_history_end(bus, ticket, channel, None, None),
            Reader::Pending(key) => self.clients.subscriptions.settle(bus, &mut self.clients.readers, key, decision),
            // Their adapters end them.
            Reader::Group | Reader::Subscriber(_) | Reader::Read(_) => {}
        }
        self.schedule_resuming(cx);
    }

    pub(in crate::broker) fn send_receipts(&mut self, cx: &mut Cx, sent: impl IntoIterator<Item = Sent>) {
        let bus = &mut self.shared.bus(cx);
        for Sent { tag, channel, cursor, clients, repeat } in sent {
            let clients = clients.unwrap_or_else(|| counts::total(bus, channel));
            bus.notify(tag, Notification::Published { cursor, clients, repeat });
        }
    }
}
