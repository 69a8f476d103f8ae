//! Decides which attempt with an idempotency key is published on a channel without a history.
//!
//! Each attempt sends a *claim* for its key, and the first claim wins. A claim is *final* if its messages cannot be refused any more.
//! Otherwise later claims wait until the first is *settled*, that is, until its result is known.

use wrs_storage::protocol::Verdict;

use crate::base::allowance::next_iteration;
use crate::base::boxed_map::BoxedMap;
use crate::base::id::{ChannelId, ShardId};
use crate::base::time::Time;
use crate::broker::bus::{Bus, Timer};
use crate::broker::history::recent_keys::{RECENT_KEY_BYTES_MAX, RecentKeys};
use crate::peer_message::keys::{Claim, KeyCommand, Settlement};
use crate::peer_message::{NodeCommand, Ticket};
use crate::telemetry::metrics::Counter;

/// The most retries that wait for one attempt. The outcome is unknown for further ones.
const WAITING_MAX: usize = 16;

type Claimant = (ShardId, Ticket);

#[derive(Debug, Default)]
pub(super) struct Claims {
    keys: RecentKeys,
    /// The keys whose first attempt has no result yet, with the claims that wait for it.
    unsettled: BoxedMap<(ChannelId, u128), Vec<(Claimant, Claim)>>,
    timer: Option<Time>,
}

/// Identifies the only key of a claim that is not final.
fn key_of(claim: &Claim) -> (ChannelId, u128) {
    let numbered = claim.strict.as_ref().and_then(|strict| strict.numbered.as_ref());
    let numbered = numbered.and_then(|keys| Some(keys.publisher ^ u128::from(*keys.sequences.first()?)));
    (claim.scope, numbered.or(claim.digest).unwrap_or_default())
}

impl Claims {
    /// Returns `None` if [`KeyCommand::Decided`] follows later.
    pub(super) fn decide(&mut self, bus: &mut Bus, claimant: Claimant, claim: &Claim) -> Option<Verdict> {
        if !claim.is_final
            && let Some(waiting) = self.unsettled.get_mut(&key_of(claim))
        {
            if waiting.len() >= WAITING_MAX {
                return Some(Verdict::Unknown);
            }
            waiting.push((claimant, claim.clone()));
            return None;
        }
        let verdict = self.keys.check(claim, bus.now);
        match verdict {
            Verdict::New if claim.is_final => self.record(bus, claim, true),
            Verdict::New => _ = self.unsettled.insert(key_of(claim), Vec::new()),
            _ => {}
        }
        Some(verdict)
    }

    pub(super) fn on_claim(&mut self, bus: &mut Bus, claimant @ (shard, ticket): Claimant, claim: &Claim) {
        if let Some(verdict) = self.decide(bus, claimant, claim) {
            bus.send_to_shard(shard, NodeCommand::Keys(KeyCommand::Decided(ticket, verdict)));
        }
    }

    pub(super) fn settle(&mut self, bus: &mut Bus, claim: &Claim, settlement: Settlement) {
        if settlement != Settlement::Refused {
            self.record(bus, claim, settlement == Settlement::Published);
        }
        for (claimant, claim) in self.unsettled.remove(&key_of(claim)).unwrap_or_default() {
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
