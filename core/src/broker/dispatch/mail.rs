//! Routes and handles the messages about subscriptions, publishing, epochs and histories.

use super::{Handled, deliver};
use crate::base::id::ClientId;
use crate::broker::Broker;
use crate::broker::bus::Deferred;
use crate::broker::bus::interface::Key;
use crate::broker::clients::subscriptions::{Decision, Subscriptions};
use crate::broker::cluster::barrier::Position;
use crate::broker::directory::interest;
use crate::broker::router::Addressing;
use crate::broker::store::MailOutcome;
use crate::context::Cx;
use crate::model::refusal::PublishError;
use crate::peer_message::{Address, Handed, Mail, PeerId};

impl Broker {
    /// Handles a message from any peer, and gives credit for its data.
    pub(crate) fn on_mail(&mut self, cx: &mut Cx, peer: PeerId, mail: Mail) {
        let data = mail.data().filter(|_| peer != PeerId::Shard(self.shared.router.membership.shard()));
        let is_stale = mail.is_of_a_life() && self.status.is_behind(peer);
        let handled = if is_stale { Handled::Done } else { self.route(cx, peer, mail) };
        self.give_credit(cx, peer, data, handled);
    }

    pub(in crate::broker) fn retry_postponed(&mut self, cx: &mut Cx) {
        for (peer, mail) in std::mem::take(&mut self.postponed) {
            self.on_mail(cx, peer, mail);
        }
    }

    /// Drops, postpones, relays or handles a message.
    fn route(&mut self, cx: &mut Cx, peer: PeerId, mail: Mail) -> Handled {
        let router = &mut self.shared.router;
        let (epoch, next) = (router.membership.members().epoch(), router.membership.next_hop(&mail));
        let must_wait = match (mail.asked_in(), &mail) {
            // Its sender repeats it in the new epoch.
            (Some(asked), _) if asked < epoch => return Handled::Done,
            (Some(asked), _) => asked > epoch || next.is_none() && !router.may_decide(cx.now),
            // It must not overtake the subscription that it ends.
            (None, Mail::Leave { .. }) => {
                next.is_none() && (router.authority.opened() != epoch || !self.postponed.is_empty())
            }
            // The payload is decoded where it enters the node.
            (None, &Mail::Word { to, from, ref note }) => return self.on_encoded_unicast(cx, peer, to, from, note),
            (None, &Mail::Whisper { channel, from, ref note }) => {
                return self.on_encoded_broadcast(cx, channel, from, note);
            }
            (None, _) => false,
        };
        if must_wait {
            self.postponed.push_back((peer, mail));
            return Handled::Postponed;
        }
        if matches!(mail, Mail::Piece { .. }) {
            self.store.record_transfer(cx.now);
        }
        let is_for_ended_node =
            || matches!(mail.address(), Some(Address::Shard(node, _)) if node != router.membership.life());
        match next {
            Some(next) if router.membership.is_first_shard() => {
                router.forward(next, mail, None, cx.out);
                router.windows.is_full(next).then_some(next).into()
            }
            Some(_) => Handled::Done,
            None if is_for_ended_node() && !mutant!(AnswersForTheDead) => {
                if let Mail::Deliver { from, to: (life, shard), parcel, .. } = mail {
                    for Handed { serial, .. } in parcel.handed {
                        let to = ClientId { life, shard, serial };
                        router.miss(Addressing { slot: None, from, to, tell: parcel.epoch.is_none() }, cx.out);
                    }
                    self.shared.bus(cx).report_refusals();
                }
                Handled::Done
            }
            None => self.handle(cx, peer, mail),
        }
    }

    /// Handles a message that is for this shard.
    fn handle(&mut self, cx: &mut Cx, peer: PeerId, mail: Mail) -> Handled {
        let Broker { subscriptions, readers, store, webhooks, statistics, .. } = self;
        let bus = &mut self.shared.bus(cx);
        match mail {
            // Subscriptions.
            Mail::Seat { client, channel, pull, epoch } => Subscriptions::decide(bus, client, channel, pull, epoch),
            Mail::Seated { client, verdict, epoch, stamp } => {
                subscriptions.on_decision(bus, readers, Key::of(client), epoch, Decision { verdict, position: stamp });
            }
            Mail::Leave { client, channel } => {
                if let Some(owner) = bus.router.homes.get_mut(&channel) {
                    owner.leave(client);
                }
            }
            Mail::Interest { channel } => interest::on_interest(bus, peer, channel),
            Mail::InterestNoted { channel } => match peer {
                PeerId::Node(node) => interest::on_node_acknowledged(bus, node, channel),
                PeerId::Shard(_) => self.on_interest_acknowledged(cx, channel),
            },
            Mail::Disinterest { channel, active } => interest::on_disinterest(bus, peer, channel, active),
            Mail::Survey { ticket, channels } => statistics.on_query(bus, readers, peer, ticket, channels),
            Mail::Surveyed { ticket, tallies } => statistics.on_response(bus, readers, peer, ticket, &tallies),

            // Messages.
            Mail::Publish { channel, from, back, frames } => {
                return bus.router.land(channel, &frames, from, back, bus.out).into();
            }
            Mail::Ask { channel, from, wish, count, number, epoch } => {
                bus.router.ask((channel, wish), from, count.0, (number, epoch), bus.out)
            }
            Mail::Turns { number, epoch, turns, .. } => {
                let publisher = bus.router.asks.turns(number).map(|(batch, ..)| batch.from);
                bus.router.taken(number, epoch, &turns, bus.out);
                bus.report_refusals();
                let resumed = bus.router.asks.resumed();
                bus.unthrottle(resumed);
                let sent = publisher.map(|client| self.publishes.take_assigned(bus, client)).unwrap_or_default();
                self.send_receipts(cx, sent);
            }
            Mail::Deliver { channel, from, to, parcel } => {
                if subscriptions.admit_recipients(bus, readers, &parcel) {
                    // Their adapters activate them first.
                    bus.defer(Deferred::Deliver { channel, from, to, parcel: Box::new(parcel) });
                } else {
                    deliver(bus, channel, from, to, parcel);
                }
            }
            Mail::OriginGone { client } => bus.refuse(client, PublishError::OriginGone),
            Mail::Trip { to, home, ticket } if to != home => bus.send(Mail::Trip { to: home, home, ticket }),
            Mail::Trip { ticket, .. } => {
                let sent = self.publishes.on_round_trip(ticket);
                self.send_receipts(cx, sent);
            }
            Mail::Credit { bytes } => {
                bus.take_credit(peer, bytes);
                store.on_credit(bus);
            }

            // Epochs.
            Mail::Held { step, life, epoch } => {
                self.epochs.on_held(bus, peer, step, Position { node: life, epoch });
                self.seal_if_ready(cx);
            }
            Mail::Reported { epoch, ledger, more } => self.epochs.on_report(bus, peer, epoch, *ledger, more),
            Mail::Copies { epoch, copies } => self.epochs.on_logs_reported(bus, epoch, copies),

            // Histories.
            Mail::Put { .. }
            | Mail::Kept { .. }
            | Mail::Read { .. }
            | Mail::Page { .. }
            | Mail::Live { .. }
            | Mail::Unfollow { .. }
            | Mail::Fetch { .. }
            | Mail::Piece { .. }
            | Mail::Copy { .. }
            | Mail::Copied { .. }
            | Mail::Drop { .. }
            | Mail::Dropped { .. }
            | Mail::Marks { .. }
            | Mail::Mark { .. }
            | Mail::Marked { .. } => {
                let MailOutcome { event, full } = store.on_mail(bus, mail);
                if let Some(event) = event {
                    self.on_store_event(cx, event);
                }
                return full.into();
            }

            // Webhooks.
            Mail::AskHooks { channel, from, ticket, .. } => webhooks.report_states(bus, store, channel, from, ticket),
            Mail::HookStates { ticket, states, .. } => webhooks.on_states(bus, ticket, states),

            Mail::Whisper { .. } | Mail::Word { .. } => debug_assert!(false, "it was not decoded"),
        }
        Handled::Done
    }
}
