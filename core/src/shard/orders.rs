//! Orders within the node, and what this shard does about them.
//!
//! Shard 0 is the gate: it has the control plane and the links, which most of these are about.

use std::net::IpAddr;

use super::Shard;
use super::peers::ANY_EPOCH;
use crate::action::Actions;
use crate::auth::admission::Verdict;
use crate::base::id::{ChannelId, ClientId, GATE, ShardId};
use crate::base::time::Time;
use crate::broker::owner::is_asked_for_seats;
use crate::peer::{Mail, Order};
use crate::telemetry::metrics::ExtraGauge;

impl Shard {
    /// One order from a shard of this node, which may be this one.
    pub(super) fn obey(&mut self, now: Time, from: ShardId, order: Order, out: &mut Actions) {
        match order {
            Order::Propose(ticket, command, address) => {
                self.propose_here(now, from, ticket, command, address, out);
            }
            Order::Apply(number, command) => {
                self.apply(now, &command, out);
                self.say(GATE, Order::Applied(number), out);
            }
            Order::Applied(number) => self.sibling_applied(now, from, number),
            Order::Settled(ticket, outcome) => self.settled(now, ticket, outcome, out),

            Order::Count { client, channel, from, pull, sits, epoch } => {
                if let Some(mail) = self.count_in((client, channel), from, (pull, sits), epoch) {
                    self.send_on(mail, out);
                }
            }
            Order::Uncount(address) => {
                if let Some(control) = &mut self.control {
                    control.clients.leave(address);
                }
            }
            Order::Abroad(channel, some) => {
                if let Some(local) = self.place(channel).and_then(|slot| self.router.roster.at(slot)) {
                    local.abroad = some;
                }
                if some {
                    self.say(GATE, Order::AbroadNoted(channel), out);
                } else {
                    self.forget_if_idle(channel);
                }
            }
            Order::AbroadNoted(channel) => self.abroad_noted(channel, out),

            Order::Lease(until) => self.lease(now, until, out),
            Order::Out(count) => self.counted_out(now, from, count, out),
            Order::Life(life) => self.router.life = life,
            Order::Disk(trouble) => self.disk_trouble = trouble,
            Order::Members(number, members) => {
                self.set_members(now, *members, false, out);
                self.say(GATE, Order::Applied(number), out);
            }
            Order::Serves => self.shard_serves(from),
            Order::Drained => self.sibling_drained(),
            Order::Fail => self.fail(now, out),

            Order::Operate(ticket, operation) => self.operate(now, from, ticket, operation, out),
            Order::Operated(ticket, answer) => self.answer_operation(now, ticket, answer, out),

            Order::HeldAbroad(step, life, epoch) => self.held_abroad(step, (life, epoch), out),
            Order::Sealed(epoch, ledger) => self.sealed(from, epoch, *ledger, out),
            Order::Opened(epoch, ledger) => self.open(now, epoch, *ledger, out),

            Order::Errand(serial) => self.begin_errand(now, serial, out),
            Order::Caught(serial, frames) => self.caught(now, serial, &frames, out),

            Order::Measure(ticket) => {
                self.count_cluster(now);
                if self.here == GATE {
                    self.router.metrics.set_extra(ExtraGauge::ClientMemoryBytes, self.memory.used() as u64);
                }
                let metrics = Box::new(self.router.metrics.clone());
                self.say(from, Order::Measured(ticket, metrics), out);
            }
            Order::Measured(ticket, metrics) => self.measured(now, ticket, &metrics, out),
        }
    }

    /// On shard 0: counts one more client of the node. What is to be said about its seat: an answer, or the question to the
    /// channel's home where one has to decide. Each shard asks once in an epoch, so that no seat is given to who was refused.
    fn count_in(
        &mut self,
        (client, channel): (ClientId, ChannelId),
        from: IpAddr,
        (pull, sits): (bool, bool),
        epoch: u64,
    ) -> Option<Mail> {
        let counted = self.control.as_mut().map_or(Ok(()), |control| control.clients.enter(from));
        if client.life != self.router.life && !mutant!(HearsEarlierLives) {
            // Its shard has told it, or is about to, that the node was counted out.
            return None;
        }
        let answer = |verdict| Some(Mail::Seated { client, verdict, epoch: ANY_EPOCH, stamp: None });
        match (counted, self.catalogue.get(channel)) {
            (Err(verdict), _) => answer(verdict),
            // Nothing is limited there, and nobody queues.
            (Ok(()), None) if self.has_named(channel) => answer(Verdict::Seated),
            (Ok(()), None) => answer(Verdict::Absent),
            (Ok(()), Some(entry)) if !(sits && is_asked_for_seats(&entry.channel, pull)) => answer(Verdict::Seated),
            (Ok(()), Some(_)) if epoch < self.router.members.epoch() => None,
            (Ok(()), Some(_)) => Some(Mail::Seat { client, channel, pull, epoch }),
        }
    }
}
