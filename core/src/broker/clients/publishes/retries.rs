//! Asks the other nodes whether they have published a message whose retry has arrived here, on a channel without a history.
//!
//! A *round* reserves the retry's key on one live node after another, including this one. The retry is new if no node knows the key. The
//! nodes hold back all other attempts with a reserved key, even a first attempt that arrives late, until they learn the retry's result.
//! All rounds visit the nodes in the same order, so that two retries cannot wait for each other.
//!
//! A node that has ended is skipped, because its keys are gone with it.

use std::time::Duration;

use wrs_storage::protocol::Verdict;

use crate::base::boxed_map::BoxedMap;
use crate::base::id::{ShardAddr, ShardId};
use crate::base::time::Time;
use crate::broker::bus::{Bus, Timer};
use crate::peer_message::keys::{Claim, KeyCommand, KeyMessage, Settlement};
use crate::peer_message::{NodeCommand, Ticket};

/// After this time, the outcome of a round is unknown. Its request has timed out long before, and a silent node was evicted.
const ROUND_TIMEOUT: Duration = Duration::from_secs(30);

/// The shard of this node that has the retry's messages, and its ticket for them.
type Publisher = (ShardId, Ticket);

/// The reservations of one round, which has this number.
#[derive(Debug)]
struct Reservations {
    number: u64,
    /// In the order of their nodes.
    at: Vec<ShardAddr>,
}

#[derive(Debug)]
struct Round {
    publisher: Publisher,
    claim: Claim,
    started: Time,
    reservations: Reservations,
    /// `None` while the round waits for an epoch to open.
    asked: Option<ShardAddr>,
}

#[derive(Debug, Default)]
pub(super) struct Retries {
    /// By their numbers, which is also the order of their timeouts.
    rounds: BoxedMap<u64, Round>,
    /// The retries that are new, and whose messages can still be refused.
    unsettled: BoxedMap<Publisher, Reservations>,
    timer: Option<Time>,
}

/// Whether a claim that is new on this node needs a round.
#[inline]
pub(super) fn needs_round(bus: &Bus, claim: &Claim) -> bool {
    claim.resent_ms().is_some() && bus.members().node_of(bus.node_session()).is_some() && bus.members().live_count() > 1
}

fn respond(bus: &mut Bus, (shard, ticket): Publisher, verdict: Verdict) {
    bus.send_to_shard(shard, NodeCommand::Keys(KeyCommand::Decided(ticket, verdict)));
}

impl Reservations {
    fn release(self, bus: &mut Bus, settlement: Settlement) {
        for to in self.at {
            bus.unicast(None, to, KeyMessage::Release(self.number, settlement));
        }
    }
}

impl Retries {
    /// [`KeyCommand::Decided`] follows.
    pub(super) fn start(&mut self, bus: &mut Bus, publisher: Publisher, claim: Claim) {
        let number = bus.next_ticket().0;
        let reservations = Reservations { number, at: Vec::new() };
        self.rounds.insert(number, Round { publisher, claim, started: bus.now, reservations, asked: None });
        if self.timer.is_none() {
            bus.set_timer(&mut self.timer, Timer::KeyRounds, Some(bus.now + ROUND_TIMEOUT));
        }
        self.ask_next(bus, number);
    }

    fn ask_next(&mut self, bus: &mut Bus, number: u64) {
        let Some(round) = self.rounds.get_mut(&number) else { return };
        round.asked = None;
        // Before that, a node may not know this one, and could not respond.
        if !bus.is_epoch_open() {
            return;
        }
        let last = round.reservations.at.last().map(|(node, _)| *node);
        let next = bus.members().live_sessions().find(|node| Some(*node) > last);
        let Some(to) = next.and_then(|node| bus.membership().directory_on(node, round.claim.scope)) else {
            return self.finish(bus, number, Verdict::New);
        };
        round.asked = Some(to);
        let claim = round.claim.after(bus.now.since(round.started));
        bus.unicast(None, to, KeyMessage::Reserve(number, Box::new(claim)));
    }

    pub(super) fn on_verdict(&mut self, bus: &mut Bus, from: ShardAddr, number: u64, verdict: Verdict) {
        match self.rounds.get_mut(&number).filter(|round| round.asked == Some(from)) {
            Some(round) if verdict == Verdict::New => {
                round.reservations.at.push(from);
                self.ask_next(bus, number);
            }
            Some(_) => self.finish(bus, number, verdict),
            // The round has timed out.
            None if verdict == Verdict::New => {
                bus.unicast(None, from, KeyMessage::Release(number, Settlement::Refused))
            }
            None => {}
        }
    }

    fn finish(&mut self, bus: &mut Bus, number: u64, verdict: Verdict) {
        let Some(Round { publisher, claim, reservations, .. }) = self.rounds.remove(&number) else { return };
        match verdict {
            Verdict::New if claim.is_final => reservations.release(bus, Settlement::Published),
            Verdict::New => _ = self.unsettled.insert(publisher, reservations),
            _ => reservations.release(bus, Settlement::Refused),
        }
        respond(bus, publisher, verdict);
    }

    /// Passes the result of a retry to the nodes that have reserved its key. Returns false if the publish has had no round.
    pub(super) fn settle(&mut self, bus: &mut Bus, publisher: Publisher, settlement: Settlement) -> bool {
        self.unsettled.remove(&publisher).map(|reservations| reservations.release(bus, settlement)).is_some()
    }

    /// Continues the rounds that have waited for the epoch, or for a node that has ended.
    pub(super) fn resume(&mut self, bus: &mut Bus) {
        let is_live = |(node, _): ShardAddr| bus.members().node_of(node).is_some();
        let stopped = self.rounds.iter().filter(|(_, round)| !round.asked.is_some_and(is_live));
        for number in stopped.map(|(number, _)| *number).collect::<Vec<_>>() {
            self.ask_next(bus, number);
        }
    }

    /// This node was evicted, so the others drop its reservations.
    pub(super) fn reset(&mut self, bus: &mut Bus) {
        for round in std::mem::take(&mut self.rounds).into_values() {
            respond(bus, round.publisher, Verdict::Unknown);
        }
    }

    pub(super) fn on_timer(&mut self, bus: &mut Bus) {
        self.timer = None;
        while let Some((&number, round)) = self.rounds.first_key_value() {
            let deadline = round.started + ROUND_TIMEOUT;
            if bus.now < deadline {
                return bus.set_timer(&mut self.timer, Timer::KeyRounds, Some(deadline));
            }
            self.finish(bus, number, Verdict::Unknown);
        }
    }
}
