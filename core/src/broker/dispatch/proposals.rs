//! Passes proposals to the control plane, and their outcomes to the parts of the broker that have proposed them.

use smallvec::SmallVec;

use crate::base::id::ShardId;
use crate::broker::Broker;
use crate::broker::bus::control::{Proposal, Proposer};
use crate::broker::bus::interface::Notification;
use crate::broker::bus::reservations::Resource;
use crate::broker::channels::expiry;
use crate::context::Cx;
use crate::model::catalogue::Outcome;
use crate::peer_message::Ticket;
use crate::peer_message::relay::RelayResponse;
use crate::redis::Content;

impl Broker {
    /// On shard 0: reports the outcome of a proposal to its shard.
    pub(crate) fn settle(&mut self, cx: &mut Cx, shard: ShardId, ticket: Ticket, outcome: Outcome) {
        self.requests.control.settle(&mut self.shared.bus(cx), shard, ticket, outcome);
    }

    pub(super) fn submit(&mut self, cx: &mut Cx, proposal: Proposal) {
        self.with_unused(cx, |unused, bus, parts| unused.submit(bus, parts, proposal));
    }

    /// Handles `NodeCommand::Settled`. Openings and expiries continue once for all outcomes, so that their next proposals stay together.
    pub(super) fn on_settled(&mut self, cx: &mut Cx, outcomes: SmallVec<(Ticket, Outcome), 1>) {
        let (mut has_openings, mut expiries) = (false, Vec::new());
        for (ticket, outcome) in outcomes {
            let Some(proposer) = self.requests.control.take_proposer(ticket) else { continue };
            let bus = &mut self.shared.bus(cx);
            match proposer {
                Proposer::Adapter(tag) => bus.notify(tag, Notification::Changed(outcome)),
                Proposer::Shared(name) => {
                    self.requests.control.on_shared_settled(bus, &name, outcome);
                    self.end_reservation(cx, Resource::Channel, outcome);
                }
                Proposer::Reserving(resource, shard, ticket) => {
                    self.requests.control.settle(bus, shard, ticket, outcome);
                    self.end_reservation(cx, resource, outcome);
                }
                Proposer::FirstUse(name, from) => {
                    self.requests.openings.on_settled(bus, &name, from, outcome);
                    has_openings = true;
                }
                Proposer::EntryUpdate => self.changes.entry_updates.on_settled(bus, outcome),
                Proposer::Conversion => self.changes.conversions.on_settled(bus, outcome),
                Proposer::Copy(channel, key) => self.changes.copies.on_settled(bus, channel, key, outcome),
                Proposer::Keeping(tag, channel, key) => {
                    bus.end_request(channel, key);
                    bus.notify(tag, Notification::Changed(outcome));
                }
                Proposer::Relay(id) => {
                    let response = match outcome {
                        Outcome::Deleted => RelayResponse::Done,
                        Outcome::Absent => RelayResponse::Absent,
                        _ => RelayResponse::Refused,
                    };
                    bus.send_to_engine(Content::Respond(id, response));
                }
                Proposer::Definition(name) => {
                    self.with_definitions(cx, |definitions, bus| definitions.on_settled(bus, name, outcome))
                }
                Proposer::Storage => self.store.partition_mut().on_settled(bus, outcome == Outcome::Noted),
                Proposer::Expiry(channel) => expiries.push((channel, outcome)),
                Proposer::QuotaRelease(channel) => {
                    let next_check = Some(expiry::retry_time(bus.now));
                    self.requests.expiries.on_ended(bus, vec![(channel, next_check)])
                }
                Proposer::Webhook(..) if outcome == Outcome::Hooked => {}
                Proposer::Webhook(channel, id) => self.webhooks.retry(bus, channel, id),
            }
        }
        if has_openings {
            self.requests.openings.advance(
                &mut self.shared.bus(cx),
                &mut self.requests.control,
                &self.settings.namespaces,
            );
        }
        if !expiries.is_empty() {
            self.on_expiries_settled(cx, expiries);
        }
    }

    /// A creation has its outcome, so the proposals that have waited for it continue.
    fn end_reservation(&mut self, cx: &mut Cx, resource: Resource, outcome: Outcome) {
        self.requests.control.release(&mut self.shared.bus(cx), resource, outcome);
        while let Some(proposal) = self.requests.control.next_decided(&self.shared.bus(cx), resource) {
            self.submit(cx, proposal);
        }
    }
}
