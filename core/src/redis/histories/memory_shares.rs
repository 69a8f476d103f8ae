//! Keeps one account from filling the engine.
//!
//! While a primary uses more than three quarters of its `maxmemory`, an account may publish `free memory ÷ (16 × relays)` per
//! [`PERIOD`] on this relay. That is a fixed window, which starts with the account's first publish. Publishes count at any level of
//! memory, so the account that has filled the engine is the first to be refused. The share shrinks with the free memory.

use std::collections::VecDeque;
use std::time::Duration;

use crate::auth::account::Account;
use crate::base::boxed_map::BoxedMap;
use crate::base::time::Time;
use crate::model::engine_memory::EngineMemory;

const PERIOD: Duration = Duration::from_secs(600);
/// An account gets one of so many parts of the free memory, on all relays together.
const SHARES: u64 = 16;
/// What a message counts in addition to its bytes, for its row and its keys.
const MESSAGE_OVERHEAD: u64 = 256;
/// The most accounts that are tracked. A further one ends the oldest period early.
const ACCOUNTS_MAX: usize = 1 << 16;

#[derive(Debug, Default)]
pub(in crate::redis) struct MemoryShares {
    /// The bytes that each account has published in its period.
    used: BoxedMap<Account, u64>,
    /// The start of each period, oldest first.
    periods: VecDeque<(Time, Account)>,
}

/// What a batch counts towards a share.
pub(in crate::redis) fn cost(bytes: usize, messages: usize) -> u64 {
    bytes as u64 + messages as u64 * MESSAGE_OVERHEAD
}

/// The bytes that an account may publish per period on this relay while memory is short.
fn share(memory: EngineMemory, relays: usize) -> u64 {
    memory.free() / (SHARES * relays.max(1) as u64)
}

impl MemoryShares {
    /// Counts a publish to a primary with this memory. Returns false instead if it would exceed the account's share.
    pub(in crate::redis) fn take(
        &mut self,
        now: Time,
        account: &Account,
        cost: u64,
        memory: EngineMemory,
        relays: usize,
    ) -> bool {
        let used = self.used.get_mut(account);
        let total = used.as_deref().map_or(cost, |used| used.saturating_add(cost));
        if memory.is_short() && total > share(memory, relays) {
            return false;
        }
        if let Some(used) = used {
            *used = total;
            return true;
        }

        // The account starts a period.
        if self.periods.len() >= ACCOUNTS_MAX
            && let Some((_, oldest)) = self.periods.pop_front()
        {
            self.used.remove(&oldest);
        }
        self.used.insert(account.clone(), total);
        self.periods.push_back((now, account.clone()));
        true
    }

    /// Ends the periods that have run out.
    pub(in crate::redis) fn expire(&mut self, now: Time) {
        while let Some((_, account)) = self.periods.pop_front_if(|(start, _)| now.since(*start) >= PERIOD) {
            self.used.remove(&account);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_table_ends_the_oldest_period() {
        let (mut shares, memory) = (MemoryShares::default(), EngineMemory::new(840, 1_000).unwrap());
        let mut take = |user: usize| shares.take(Time::ZERO, &Account::User(user.to_string().into()), 10, memory, 1);
        assert!((0..ACCOUNTS_MAX).all(&mut take));
        assert_eq!([0, ACCOUNTS_MAX, 1, 0].map(&mut take), [false, true, false, true]);
        assert_eq!([shares.used.len(), shares.periods.len()], [ACCOUNTS_MAX; 2]);
    }
}
