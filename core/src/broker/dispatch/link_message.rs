//! Routes and handles each `LinkMessage`: the messages between shards and nodes about subscriptions, publishing, histories and epochs.
//! An *epoch* is a period with fixed channel owners. *Credit* returns a handled message's bytes to its sender's flow control window.

use super::{Handled, deliver};
use crate::base::id::ClientId;
use crate::broker::Broker;
use crate::broker::bus::Deferred;
use crate::broker::bus::interface::Key;
use crate::broker::clients::subscriptions::{Decision, Subscriptions};
use crate::broker::cluster::barrier::Position;
use crate::broker::directory::{interest, wake_ups};
use crate::broker::parts::{Clients, Requests};
use crate::broker::router::Addressing;
use crate::broker::store::LinkMessageOutcome;
use crate::context::Cx;
use crate::model::refusal::PublishError;
use crate::peer_message::{Address, AssignedMessage, LinkMessage, PeerId};

impl Broker {
    /// Handles a message from any peer, and gives credit for its data.
    pub(crate) fn on_link_message(&mut self, cx: &mut Cx, peer: PeerId, link_message: LinkMessage) {
        let data = link_message.data().filter(|_| peer != PeerId::Shard(self.shared.router.membership.shard()));
        let is_stale = link_message.ends_with_session() && self.status.is_behind(peer);
        let handled = if is_stale { Handled::Done } else { self.route(cx, peer, link_message) };
        self.give_credit(cx, peer, data, handled);
    }

    pub(in crate::broker) fn retry_postponed(&mut self, cx: &mut Cx) {
        for (peer, link_message) in std::mem::take(&mut self.session.postponed) {
            self.on_link_message(cx, peer, link_message);
        }
    }

    /// Drops, postpones, relays or handles a message.
    fn route(&mut self, cx: &mut Cx, peer: PeerId, link_message: LinkMessage) -> Handled {
        let router = &mut self.shared.router;
        let epoch = router.membership.members().epoch();
        let next = router.membership.next_hop(&link_message);
        let must_wait = match (link_message.asked_in(), &link_message) {
            // Its sender repeats it in the new epoch.
            (Some(asked), _) if asked < epoch => return Handled::Done,
            (Some(asked), _) => asked > epoch || (next.is_none() && !router.may_decide(cx.now)),
            // It must not overtake the subscription that it ends.
            (None, LinkMessage::Leave { .. }) => {
                next.is_none() && (router.authority.opened() != epoch || !self.session.postponed.is_empty())
            }
            // The payload is decoded where it enters the node.
            (None, &LinkMessage::EncodedUnicast { to, from, ref note }) => {
                return self.on_encoded_unicast(cx, peer, to, from, note);
            }
            (None, &LinkMessage::EncodedBroadcast { channel, from, ref note }) => {
                return self.on_encoded_broadcast(cx, channel, from, note);
            }
            (None, _) => false,
        };
        if must_wait {
            self.session.postponed.push_back((peer, link_message));
            return Handled::Postponed;
        }

        let is_for_ended_node = || match link_message.address() {
            Some(Address::Shard(node, _)) => node != router.membership.node_session(),
            _ => false,
        };
        match next {
            Some(next) if router.membership.is_first_shard() => {
                router.forward(next, link_message, None, cx.out);
                router.windows.is_full(next).then_some(next).into()
            }
            Some(_) => Handled::Done,
            None if is_for_ended_node() => {
                if let LinkMessage::Deliver { from, to: (node_session, shard), assigned, .. } = link_message {
                    for AssignedMessage { serial, .. } in assigned.messages {
                        let to = ClientId { session: node_session, shard, serial };
                        router.miss(
                            Addressing { slot: None, from, to, notifies_publisher: assigned.epoch.is_none() },
                            cx.out,
                        );
                    }
                    self.shared.bus(cx).report_refusals();
                }
                Handled::Done
            }
            None => self.handle(cx, peer, link_message),
        }
    }

    /// Handles a message that is for this shard.
    fn handle(&mut self, cx: &mut Cx, peer: PeerId, link_message: LinkMessage) -> Handled {
        let Broker { store, webhooks, clients, requests, .. } = self;
        let Clients { subscriptions, readers, .. } = clients;
        let Requests { statistics, .. } = requests;
        let bus = &mut self.shared.bus(cx);
        match link_message {
            // Subscriptions.
            LinkMessage::Admit { client, channel, pull, epoch } => {
                Subscriptions::decide(bus, client, channel, pull, epoch)
            }
            LinkMessage::Admission { client, verdict, epoch, position } => {
                subscriptions.on_decision(
                    bus,
                    readers,
                    Key::of(client),
                    epoch,
                    Decision { position, ..verdict.into() },
                );
            }
            LinkMessage::Leave { client, channel } => {
                if let Some(owner) = bus.router.owners.get_mut(&channel) {
                    owner.leave(client);
                }
            }
            LinkMessage::Interest { channel } => interest::on_interest(bus, peer, channel),
            LinkMessage::InterestNoted { channel } => match peer {
                PeerId::Node(node) => interest::on_node_acknowledged(bus, node, channel),
                PeerId::Shard(_) => self.on_interest_acknowledged(cx, channel),
            },
            LinkMessage::Disinterest { channel, active } => {
                if let PeerId::Node(node) = peer {
                    self.session.epochs.introductions().withdraw(node, channel);
                }
                interest::on_disinterest(bus, peer, channel, active)
            }
            LinkMessage::QueryActivity { ticket, channels } => {
                statistics.on_query(bus, readers, peer, ticket, channels)
            }
            LinkMessage::Activities { ticket, activities } => {
                statistics.on_response(bus, readers, peer, ticket, &activities)
            }

            // Messages.
            LinkMessage::Publish { channel, from, back, frames } => {
                return bus.router.land(channel, &frames, from, back, bus.out).into();
            }
            LinkMessage::Assign { channel, from, rule, count, number, epoch } => {
                bus.owner_state(channel);
                bus.router.on_assignment_request((channel, rule), from, count.0, (number, epoch), bus.out)
            }
            LinkMessage::Assigned { number, epoch, result, .. } => {
                let publisher = bus.router.pending_assignments.awaited(number).map(|(batch, ..)| batch.from);
                bus.router.on_assigned(number, epoch, &result, bus.out);
                bus.report_refusals();
                let resumed = bus.router.pending_assignments.resumed();
                bus.unthrottle(resumed);
                let sent =
                    publisher.map(|client| self.requests.publishes.take_assigned(bus, client)).unwrap_or_default();
                self.send_receipts(cx, sent);
            }
            LinkMessage::Deliver { channel, from, to, assigned } => {
                if subscriptions.admit_recipients(bus, readers, &assigned) {
                    // Their adapters activate them first.
                    bus.defer(Deferred::Deliver { channel, from, to, assigned: Box::new(assigned) });
                } else {
                    deliver(bus, channel, from, to, assigned);
                }
            }
            LinkMessage::OriginGone { client } => bus.refuse(client, PublishError::OriginGone),
            LinkMessage::Trip { to, origin: reply_to, ticket } if to != reply_to => {
                bus.send(LinkMessage::Trip { to: reply_to, origin: reply_to, ticket })
            }
            LinkMessage::Trip { ticket, .. } => {
                let sent = self.requests.publishes.on_round_trip(ticket);
                self.send_receipts(cx, sent);
            }
            LinkMessage::Credit { bytes } => {
                bus.take_credit(peer, bytes);
                store.on_credit(bus);
            }

            // Epochs.
            LinkMessage::Held { step, session: node_session, epoch } => {
                self.session.epochs.on_held(bus, peer, step, Position { node: node_session, epoch });
                self.seal_if_ready(cx);
            }
            LinkMessage::Reported { epoch, ledger, more } => {
                self.session.epochs.on_report(bus, peer, epoch, *ledger, more);
                self.schedule_steps(cx);
            }
            LinkMessage::Logs { epoch, logs: log_reports } => {
                self.session.epochs.on_logs_reported(bus, epoch, log_reports)
            }

            // Histories.
            LinkMessage::Live { channel, ref live, .. } if wake_ups::is_wake_up(live) => {
                wake_ups::wake_node(bus, channel)
            }
            LinkMessage::Put { .. }
            | LinkMessage::Committed { .. }
            | LinkMessage::Read { .. }
            | LinkMessage::Page { .. }
            | LinkMessage::Live { .. }
            | LinkMessage::Unfollow { .. }
            | LinkMessage::Fetch { .. }
            | LinkMessage::Piece { .. }
            | LinkMessage::Replicate { .. }
            | LinkMessage::Replicated { .. }
            | LinkMessage::Drop { .. }
            | LinkMessage::Dropped { .. }
            | LinkMessage::Offsets { .. }
            | LinkMessage::ReplicateOffset { .. }
            | LinkMessage::OffsetReplicated { .. } => {
                let LinkMessageOutcome { event, full } = store.on_history_link_message(bus, link_message);
                if let Some(event) = event {
                    self.on_store_event(cx, event);
                }
                return full.into();
            }

            // Webhooks.
            LinkMessage::QueryHooks { channel, from, ticket, .. } => {
                webhooks.report_states(bus, store, channel, from, ticket)
            }
            LinkMessage::HookStates { ticket, states, .. } => webhooks.on_states(bus, ticket, states),

            LinkMessage::EncodedBroadcast { .. } | LinkMessage::EncodedUnicast { .. } => {
                debug_assert!(false, "it was not decoded")
            }
        }
        Handled::Done
    }
}
