//! The node-wide limit on memory that is held for clients (`WRS_CLIENT_MEMORY`).
//!
//! All shards of a node share one [`ClientMemory`]. Code that holds bytes for a client also holds a `Charge`, which returns them to
//! the budget when it is dropped. Bytes that are queued on a socket are counted separately, towards `WRS_MAX_UNSENT`.
//!
//! The budget has three pools, so that no kind of load can starve the others:
//!
//! | Pool | Holds | Share of the limit |
//! |---|---|---|
//! | retained | sessions, subscriptions, queues and pending requests | up to 1/2 |
//! | partial | input that is incomplete or not yet parsed | up to 3/4, together with retained |
//! | reserved | whole messages, from their admission until they are handed on | up to 1/4 |
//!
//! Incomplete input cannot use the reserved pool up, so some message can always be completed. Senders without verified
//! credentials get at most half of that pool, so they cannot delay the others.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;

use crate::settings::Config;

/// The memory budget for the clients of one node. Clones share the budget, across threads too.
///
/// Create one for each node and pass it to [`Shard::with_client_memory`](crate::shard::Shard::with_client_memory).
#[derive(Clone, Debug)]
pub struct ClientMemory(Arc<Pools>);

#[derive(Debug, Default)]
struct Pools {
    limit: usize,
    retained: AtomicUsize,
    partial: AtomicUsize,
    reserved: AtomicUsize,
    /// The reservations of unverified senders, which `reserved` does not include.
    unverified: AtomicUsize,
    /// The number of shards with connections that wait for a reservation.
    waiting_shards: AtomicUsize,
    push_slots: AtomicUsize,
}

/// One of the node's requests that deliver a task to a webhook. Their limit is per node, so they are counted here.
#[derive(Debug)]
pub(crate) struct PushSlot(ClientMemory);

impl Drop for PushSlot {
    fn drop(&mut self) {
        self.0.0.push_slots.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The part of the budget that a charge counts towards.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Pool {
    Retained,
    Partial,
    Reserved,
    Unverified,
}

/// Whether the sender of a message has presented credentials that the node has checked.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Trust {
    Verified,
    Unverified,
}

impl Trust {
    pub(crate) fn of(is_verified: bool) -> Self {
        if is_verified { Trust::Verified } else { Trust::Unverified }
    }
}

/// How full the retained and partial pools may be together for some kind of input, in sixteenths of the limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Level {
    /// The input of slow senders.
    Slow = 10,
    /// The input of connections that wait.
    Waiting = 11,
    /// Small requests and messages.
    Small = 12,
}

/// The budget has no room for a charge.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Exhausted;

impl Exhausted {
    /// The reason in a close frame or a protocol's error message.
    pub(crate) const REASON: &'static str = "client memory limit reached (WRS_CLIENT_MEMORY)";
}

impl ClientMemory {
    /// Creates a budget of `limit` bytes.
    pub fn new(limit: usize) -> Self {
        ClientMemory(Arc::new(Pools { limit, ..Pools::default() }))
    }

    /// Creates the budget of a shard whose host shares none: an even part of the default that still fits the largest message.
    pub(crate) fn for_one_shard(config: &Config) -> Self {
        ClientMemory::new(config.default_client_memory(usize::from(config.shards)))
    }

    /// The number of [`PushSlot`]s.
    pub(crate) fn push_slots(&self) -> usize {
        self.0.push_slots.load(Ordering::Relaxed)
    }

    /// Takes a slot unless there are `limit` already.
    pub(crate) fn try_push_slot(&self, limit: usize) -> Option<PushSlot> {
        let taken = self.0.push_slots.fetch_add(1, Ordering::Relaxed);
        // Dropping a slot beyond the limit returns it.
        let slot = PushSlot(self.clone());
        (taken < limit).then_some(slot)
    }

    /// Returns the limit in bytes.
    pub fn limit(&self) -> usize {
        self.0.limit
    }

    /// Returns the number of bytes that are charged now.
    pub fn used(&self) -> usize {
        self.unreserved() + self.reserved()
    }

    /// Returns the number of bytes that are charged for retained state.
    pub(crate) fn retained(&self) -> usize {
        self.0.retained.load(Ordering::Relaxed)
    }

    /// Whether subscriptions may take `bytes` more. They last as long as their clients want, so they may fill only three quarters of
    /// the pool for retained state.
    pub(crate) fn has_room_for_subscriptions(&self, bytes: usize) -> bool {
        self.retained() + bytes <= self.limit() / 8 * 3
    }

    fn unreserved(&self) -> usize {
        self.0.retained.load(Ordering::Relaxed) + self.0.partial.load(Ordering::Relaxed)
    }

    fn reserved(&self) -> usize {
        self.0.reserved.load(Ordering::Relaxed) + self.0.unverified.load(Ordering::Relaxed)
    }

    fn sixteenths(&self, count: usize) -> usize {
        self.0.limit / 16 * count
    }

    fn counter(&self, pool: Pool) -> &AtomicUsize {
        match pool {
            Pool::Retained => &self.0.retained,
            Pool::Partial => &self.0.partial,
            Pool::Reserved => &self.0.reserved,
            Pool::Unverified => &self.0.unverified,
        }
    }

    /// Whether a pool is within its share.
    fn is_within(&self, pool: Pool) -> bool {
        let own = self.counter(pool).load(Ordering::Relaxed);
        match pool {
            Pool::Retained => own <= self.sixteenths(8) && self.has_room(Level::Small),
            Pool::Partial => self.has_room(Level::Small),
            Pool::Reserved | Pool::Unverified => self.reserved() <= self.sixteenths(4),
        }
    }

    pub(crate) fn has_room(&self, level: Level) -> bool {
        self.unreserved() <= self.sixteenths(level as usize)
    }

    /// Whether so little input is buffered that large messages need no reservation.
    pub(crate) fn is_relaxed(&self) -> bool {
        let input = self.0.partial.load(Ordering::Relaxed) + self.reserved();
        input <= self.sixteenths(4) && self.has_room(Level::Slow)
    }

    /// Whether a request may make further copies of its messages, on a shard that has `own` bytes in transit. Copies count towards
    /// the reserved pool, and leave some of it for uploads. Each shard has a part that the others cannot take, so that every request can finish.
    pub(crate) fn has_room_for_copies(&self, own: usize, shards: u16) -> bool {
        self.reserved() <= self.sixteenths(2) || own <= self.sixteenths(1) / usize::from(shards.max(1))
    }

    /// Returns a charge of zero bytes for incomplete input.
    pub(crate) fn empty_partial(&self) -> Charge {
        Charge { memory: self.clone(), pool: Pool::Partial, bytes: 0 }
    }

    /// Returns a charge of zero bytes for whole messages.
    pub(crate) fn empty_reservation(&self) -> Charge {
        Charge { memory: self.clone(), pool: Pool::Reserved, bytes: 0 }
    }

    /// Whether such a sender's share of the reserved pool allows `bytes` more, for a shard that has `own` such reservations and may
    /// be one of the waiting shards. A single message may exceed the share.
    ///
    /// While other shards wait, a shard gets no more than its even share. Otherwise it would always take back what it has just
    /// released.
    pub(crate) fn is_within_share(&self, trust: Trust, bytes: usize, own: usize, is_waiting: bool) -> bool {
        let (share, used) = match trust {
            Trust::Verified => (self.sixteenths(4), 0),
            Trust::Unverified => (self.sixteenths(2), self.0.unverified.load(Ordering::Relaxed)),
        };
        let shards = self.0.waiting_shards.load(Ordering::Relaxed) + usize::from(!is_waiting);
        (shards <= 1 || own.saturating_mul(bytes) < share / shards)
            && (used == 0 || used.saturating_add(bytes) <= share)
    }

    /// Reserves memory for a whole message. Check [`ClientMemory::is_within_share`] first.
    pub(crate) fn try_reserve(&self, trust: Trust, bytes: usize) -> Result<Charge, Exhausted> {
        let pool = if trust == Trust::Verified { Pool::Reserved } else { Pool::Unverified };
        let mut reservation = Charge { memory: self.clone(), pool, bytes: 0 };
        // A request body may be larger than the pool (`WRS_MAX_BODY_SIZE`). It then has the pool to itself.
        reservation.try_resize(bytes.min(self.sixteenths(4)))?;
        Ok(reservation)
    }

    pub(crate) fn add_waiting_shard(&self) {
        self.0.waiting_shards.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn remove_waiting_shard(&self) {
        self.0.waiting_shards.fetch_sub(1, Ordering::Relaxed);
    }

    pub(crate) fn has_waiting_shards(&self) -> bool {
        self.0.waiting_shards.load(Ordering::Relaxed) > 0
    }

    /// Returns a charge of zero bytes for state that is retained for a client.
    pub(crate) fn empty_charge(&self) -> Charge {
        Charge { memory: self.clone(), pool: Pool::Retained, bytes: 0 }
    }

    /// Charges `bytes` for state that is retained for a client. Call it before allocating them.
    pub(crate) fn try_charge(&self, bytes: usize) -> Result<Charge, Exhausted> {
        let mut charge = self.empty_charge();
        charge.try_grow(bytes)?;
        Ok(charge)
    }

    /// Charges a payload once, however many queues hold it. The charge ends when the last clone of the result is dropped.
    pub(crate) fn try_share(&self, payload: Bytes) -> Result<Bytes, Exhausted> {
        let charge = self.try_charge(payload.len() + size_of::<Shared>())?;
        Ok(Bytes::from_owner(Shared { payload, _charge: charge }))
    }
}

/// A payload and its charge.
struct Shared {
    payload: Bytes,
    _charge: Charge,
}

impl AsRef<[u8]> for Shared {
    fn as_ref(&self) -> &[u8] {
        &self.payload
    }
}

/// Bytes that count towards a [`ClientMemory`] until this is dropped.
#[derive(Debug)]
pub(crate) struct Charge {
    memory: ClientMemory,
    pool: Pool,
    bytes: usize,
}

impl Charge {
    /// Returns the number of bytes that are charged.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Charges `bytes` more. On failure the charge is unchanged.
    pub(crate) fn try_grow(&mut self, bytes: usize) -> Result<(), Exhausted> {
        self.try_resize(self.bytes.saturating_add(bytes))
    }

    /// Returns `bytes` to the budget.
    pub(crate) fn shrink(&mut self, bytes: usize) {
        debug_assert!(bytes <= self.bytes, "more bytes were released than charged");
        self.resize(self.bytes.saturating_sub(bytes));
    }

    /// Changes the charge to `bytes`. Shrinking always succeeds. On failure the charge is unchanged.
    pub(crate) fn try_resize(&mut self, bytes: usize) -> Result<(), Exhausted> {
        let before = self.bytes;
        if bytes > before.max(self.memory.limit()) {
            return Err(Exhausted);
        }
        // Add first and check afterwards, so that two shards cannot both take the last bytes.
        self.resize(bytes);
        if bytes > before && !self.memory.is_within(self.pool) {
            self.resize(before);
            return Err(Exhausted);
        }
        Ok(())
    }

    /// Changes the charge to `bytes`, even beyond the limit. Use it for memory that already exists and cannot be refused.
    pub(crate) fn resize(&mut self, bytes: usize) {
        let counter = self.memory.counter(self.pool);
        if bytes > self.bytes {
            counter.fetch_add(bytes - self.bytes, Ordering::Relaxed);
        } else if bytes < self.bytes {
            counter.fetch_sub(self.bytes - bytes, Ordering::Relaxed);
        }
        self.bytes = bytes;
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.resize(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retained_state_may_take_half_of_the_limit() {
        let memory = ClientMemory::new(1_600);
        let mut first = memory.try_charge(500).unwrap();
        assert!(memory.clone().try_charge(301).is_err());
        assert_eq!((first.try_grow(301), first.try_grow(usize::MAX)), (Err(Exhausted), Err(Exhausted)));
        assert_eq!((first.bytes(), memory.used()), (500, 500));
        let second = memory.try_charge(300).unwrap();
        first.shrink(100);
        assert_eq!(memory.used(), 700);
        drop((first, second));
        assert_eq!(memory.used(), 0);
    }

    #[test]
    fn a_charge_beyond_the_limit_can_shrink() {
        let mut charge = ClientMemory::new(1_600).empty_charge();
        charge.resize(5_000);
        assert_eq!((charge.try_resize(4_000), charge.try_resize(4_001)), (Ok(()), Err(Exhausted)));
    }

    #[test]
    fn a_shared_payload_is_charged_once_until_its_last_clone_is_dropped() {
        let memory = ClientMemory::new(16_000);
        let shared = memory.try_share(Bytes::from(vec![7; 5_000])).unwrap();
        let (used, clones) = (memory.used(), vec![shared.slice(1..); 10]);
        assert!((5_000..5_200).contains(&used));
        drop(shared);
        assert_eq!(memory.used(), used);
        drop(clones);
        assert_eq!(memory.used(), 0);
    }
}
