//! Handles the messages about *relays*, the stateless servers that share one Redis store (the *engine*): their requests, their responses,
//! and their *leases*, which each relay renews to show that it is alive.

use crate::auth::backend_response::Scope;
use crate::broker::Broker;
use crate::broker::access::rights::Requester;
use crate::broker::bus::control::Proposer;
use crate::broker::bus::interface::{BrokerEvent, Notification, VIA_ENGINE};
use crate::broker::bus::relays::Asker;
use crate::broker::store;
use crate::context::Cx;
use crate::model::catalogue::{Command, Removal};
use crate::model::leases::Leases;
use crate::model::name::ChannelName;
use crate::peer_message::Ticket;
use crate::peer_message::operator::OperatorMessage;
use crate::peer_message::relay::{RelayRequest, RelayResponse, RequestId, Responses};
use crate::redis::Content;
use crate::telemetry::metrics::Gauge;

impl Broker {
    /// The node has renewed its lease in the engine.
    pub(super) fn on_leases(&mut self, cx: &mut Cx, leases: Leases) {
        let bus = &mut self.shared.bus(cx);
        let (term, is_new_term) = (leases.term(), leases.term() != bus.leases().term());
        if bus.is_first_shard() {
            bus.metrics().set_gauge(Gauge::EngineNodes, leases.nodes().len() as u64);
        }
        bus.common.leases = leases;
        bus.send_to_engine(Content::LeasesApplied);
        if is_new_term && bus.is_first_shard() {
            self.clients.rights.on_recheck(bus, &self.settings.namespaces, Requester::Lease(term), Scope::default());
        }
        self.session.presence.on_leases(bus);
        self.store.on_leases(bus);
        self.run_store_events(cx);
        if self.must_shed_clients(cx) {
            self.shared.bus(cx).emit(BrokerEvent::ShardStalled);
        }
    }

    /// Performs a request of a relay, which may be this one. Each gets one `Content::Respond`.
    pub(super) fn on_relay_request(&mut self, cx: &mut Cx, id: RequestId, request: RelayRequest) {
        let bus = &mut self.shared.bus(cx);
        match request {
            RelayRequest::Recheck { user, channel } => {
                // A name that this version cannot read widens the recheck.
                let channel = channel.and_then(|name| ChannelName::parse(&name).ok());
                let scope = Scope { user: user.map(Into::into), channel };
                self.clients.rights.on_recheck(bus, &self.settings.namespaces, Requester::Relay(id), scope);
            }
            RelayRequest::Connection { operation, .. } => {
                let request = Box::new(OperatorMessage::Request(id.number, operation));
                bus.emit(BrokerEvent::Operator((id.from, VIA_ENGINE), request));
            }
            RelayRequest::Definition { channel, revision } => match ChannelName::parse(&channel) {
                Ok(name) => {
                    self.with_definitions(cx, |definitions, bus| definitions.on_request(bus.now, id, name, revision))
                }
                Err(_) => bus.send_to_engine(Content::Respond(id, RelayResponse::Refused)),
            },
            RelayRequest::Delete { channel } => match store::entry_to_delete(bus.catalogue, &channel) {
                Some(found) => {
                    let command = Command::Delete { id: found, why: Removal::Deleted };
                    store::propose(bus, &mut self.requests.control, Proposer::Relay(id), command, None)
                }
                None => bus.send_to_engine(Content::Respond(id, RelayResponse::Absent)),
            },
        }
    }

    pub(super) fn on_relay_responses(&mut self, cx: &mut Cx, ticket: Ticket, responses: Responses) {
        let bus = &mut self.shared.bus(cx);
        match self.requests.relays.take_asker(ticket) {
            Some(Asker::Adapter(tag)) => bus.notify(tag, Notification::Relayed(responses)),
            Some(Asker::Edit(tag, outcome, deleted)) => self.on_edit_applied(cx, (tag, outcome, deleted), responses),
            None => {}
        }
    }
}
