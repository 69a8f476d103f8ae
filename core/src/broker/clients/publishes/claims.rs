//! Decides which attempt with an idempotency key is published on a channel without a history.
//!
//! Each attempt sends a *claim* for its key, and the first claim wins. A claim is *final* if its messages cannot be refused any more.
//! Otherwise later claims wait until the first is *settled*, that is, until its result is known.
//!
//! A retry whose key this node does not know must also win on all other nodes (`retries`). There, its claim is a *reservation*.

use wrs_storage::protocol::Verdict;

use super::retries::{Retries, needs_round};
use crate::base::allowance::next_iteration;
use crate::base::boxed_map::BoxedMap;
use crate::base::id::{ChannelId, NodeSession, ShardAddr, ShardId};
use crate::base::time::Time;
use crate::broker::bus::{Bus, Timer};
use crate::broker::history::recent_keys::{RECENT_KEY_BYTES_MAX, RecentKeys};
use crate::peer_message::keys::{Claim, KeyCommand, KeyMessage, Settlement};
use crate::peer_message::{NodeCommand, Ticket};
use crate::telemetry::metrics::Counter;

/// The most retries that wait for one attempt. The outcome is unknown for further ones.
const WAITING_MAX: usize = 16;

#[derive(Clone, Copy, Debug)]
pub(super) enum Claimant {
    /// A publish on a shard of this node.
    Publisher(ShardId, Ticket),
    /// The round with this number, on a shard of any node.
    Round(ShardAddr, u64),
}

type ScopedKey = (ChannelId, u128);

#[derive(Debug, Default)]
pub(super) struct Claims {
    keys: RecentKeys,
    /// The keys whose first attempt has no result yet, with the claims that wait for it.
    unsettled: BoxedMap<ScopedKey, Vec<(Claimant, Claim)>>,
    /// The unsettled claims of rounds.
    reservations: BoxedMap<(ShardAddr, u64), Claim>,
    pub(super) retries: Retries,
    timer: Option<Time>,
}

fn keys_of(claim: &Claim) -> impl Iterator<Item = ScopedKey> {
    let numbered = claim.strict.iter().filter_map(|strict| strict.numbered.as_ref());
    let numbered = numbered.flat_map(|keys| keys.sequences.iter().map(|number| keys.publisher ^ u128::from(*number)));
    numbered.chain(claim.digest).chain(claim.message_digests.iter().copied()).map(|key| (claim.scope, key))
}

impl Claims {
    fn unsettled_key(&self, claim: &Claim) -> Option<ScopedKey> {
        if self.unsettled.is_empty() { None } else { keys_of(claim).find(|key| self.unsettled.contains_key(key)) }
    }

    /// Whether [`Claims::decide`] is sure to return the verdict for a publisher, and no settlement has to follow.
    pub(super) fn decides_at_once(&self, bus: &Bus, claim: &Claim) -> bool {
        claim.is_final && !needs_round(bus, claim) && self.unsettled_key(claim).is_none()
    }

    /// Returns `None` if the verdict is sent later.
    pub(super) fn decide(&mut self, bus: &mut Bus, claimant: Claimant, claim: &Claim) -> Option<Verdict> {
        if let Some(waiting) = self.unsettled_key(claim).and_then(|key| self.unsettled.get_mut(&key)) {
            if waiting.len() >= WAITING_MAX {
                return Some(Verdict::Unknown);
            }
            waiting.push((claimant, claim.clone()));
            return None;
        }
        let verdict = self.keys.check(claim, bus.now);
        match claimant {
            _ if verdict != Verdict::New => {}
            Claimant::Publisher(shard, ticket) if needs_round(bus, claim) => {
                self.retries.start(bus, (shard, ticket), claim.clone());
                return None;
            }
            Claimant::Publisher(..) if claim.is_final => self.record(bus, claim, true),
            Claimant::Publisher(..) => self.hold(claim),
            Claimant::Round(from, number) => {
                self.hold(claim);
                self.reservations.insert((from, number), claim.clone());
            }
        }
        Some(verdict)
    }

    fn hold(&mut self, claim: &Claim) {
        for key in keys_of(claim) {
            self.unsettled.insert(key, Vec::new());
        }
    }

    pub(super) fn on_claim(&mut self, bus: &mut Bus, claimant: Claimant, claim: &Claim) {
        let Some(verdict) = self.decide(bus, claimant, claim) else { return };
        match claimant {
            Claimant::Publisher(shard, ticket) => {
                bus.send_to_shard(shard, NodeCommand::Keys(KeyCommand::Decided(ticket, verdict)))
            }
            Claimant::Round(from, number) => bus.unicast(None, from, KeyMessage::Verdict(number, verdict)),
        }
    }

    pub(super) fn on_message(&mut self, bus: &mut Bus, from: ShardAddr, message: KeyMessage) {
        match message {
            // Nothing would release the reservation of a node that has ended.
            KeyMessage::Reserve(..) if bus.members().node_of(from.0).is_none() => {}
            KeyMessage::Reserve(number, claim) => self.on_claim(bus, Claimant::Round(from, number), &claim),
            KeyMessage::Verdict(number, verdict) => self.retries.on_verdict(bus, from, number, verdict),
            KeyMessage::Release(number, settlement) => {
                if let Some(claim) = self.reservations.remove(&(from, number)) {
                    self.settle(bus, &claim, settlement);
                }
            }
        }
    }

    /// Drops the reservations of nodes that have ended. The next attempt with such a key is published.
    pub(super) fn on_nodes_ended(&mut self, bus: &mut Bus, has_ended: impl Fn(NodeSession) -> bool) {
        for waiting in self.unsettled.values_mut() {
            waiting.retain(|(claimant, _)| !matches!(claimant, Claimant::Round((node, _), _) if has_ended(*node)));
        }
        let dropped: Vec<_> = self.reservations.extract_if(.., |((node, _), _), _| has_ended(*node)).collect();
        for (_, claim) in dropped {
            self.settle(bus, &claim, Settlement::Refused);
        }
    }

    pub(super) fn settle(&mut self, bus: &mut Bus, claim: &Claim, settlement: Settlement) {
        if settlement != Settlement::Refused {
            self.record(bus, claim, settlement == Settlement::Published);
        }
        let waiting: Vec<_> = keys_of(claim).filter_map(|key| self.unsettled.remove(&key)).flatten().collect();
        for (claimant, claim) in waiting {
            self.on_claim(bus, claimant, &claim);
        }
    }

    fn record(&mut self, bus: &mut Bus, claim: &Claim, is_published: bool) {
        self.keys.record(claim, is_published, bus.now);
        let evicted = self.keys.make_room(RECENT_KEY_BYTES_MAX / usize::from(bus.shards().max(1)));
        bus.metrics().increase(Counter::IdempotencyKeysEvicted, evicted);
        // A new key expires after all others.
        if self.timer.is_none() {
            bus.set_timer(&mut self.timer, Timer::RecentKeys, self.keys.next_expiry());
        }
    }

    pub(super) fn on_timer(&mut self, bus: &mut Bus) {
        self.timer = None;
        self.keys.expire(bus.now, bus.step_size());
        let next = self.keys.next_expiry().map(|expiry| expiry.max(next_iteration(bus.now)));
        bus.set_timer(&mut self.timer, Timer::RecentKeys, next);
    }
}
