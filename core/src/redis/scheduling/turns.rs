//! Shares Redis fairly between accounts (users or anonymous addresses), so that one account's reads cannot delay all others.
//!
//! Each call has a *weight*: the size that its reply may have, in sixteenths of a full page of messages. An account's *turn* is its share
//! of one pipeline. Once its calls there weigh [`TURN_WEIGHT`], it keeps its place in the [`AccountQueue`] for the next pipeline. A
//! primary has one pipeline at a time, so this limits the account's calls in flight.
//!
//! Low weights let many small calls share a round trip, but only Redis knows the size of a read. An account's waiting reads therefore
//! divide its turn evenly, and a read that needs more is repeated with the weight that it needs.

use crate::auth::account::Account;
use crate::auth::account_counts::AccountCounts;
use crate::auth::account_queue::AccountQueue;
use crate::base::boxed_map::Boxable;

/// The weight of a call that may return a whole page. It must equal that in `weight.lua`. The lowest weight is 1.
pub(in crate::redis) const FULL_WEIGHT: usize = 16;
/// A pipeline takes no further call of an account once its calls have this weight.
const TURN_WEIGHT: usize = 4 * FULL_WEIGHT;

/// The weight for an item that was just taken, if it shares the rest of the turn with the account's waiting items.
pub(super) fn even_weight<T: Boxable>(queue: &AccountQueue<T>, account: &Account, weights: &AccountCounts) -> usize {
    (TURN_WEIGHT.saturating_sub(weights.of(Some(account))) / (1 + queue.len_of(account))).min(FULL_WEIGHT)
}

/// Takes the next item for a pipeline whose calls have these weights. The size of a pipeline limits how many accounts this skips.
pub(super) fn pop<T: Boxable>(queue: &mut AccountQueue<T>, weights: &AccountCounts) -> Option<T> {
    queue.pop(|account| weights.of(Some(account)) < TURN_WEIGHT)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first letter of an item is its account, and `-` stands for none.
    fn account_of(item: &str) -> Option<Account> {
        item.get(..1).filter(|user| *user != "-").map(|user| Account::User(user.into()))
    }

    fn pipeline(turns: &mut AccountQueue<&'static str>) -> String {
        let (mut calls, mut items) = (AccountCounts::default(), Vec::new());
        while let Some(item) = pop(turns, &calls) {
            calls.add_many(account_of(item).as_ref(), FULL_WEIGHT);
            items.push(item);
        }
        items.join(" ")
    }

    #[test]
    fn accounts_take_turns_and_get_four_pages_per_pipeline() {
        let mut turns = AccountQueue::default();
        for item in "a1 a2 a3 a4 a5 a6 -1 -2 -3 -4 -5 b1 c1 b2".split(' ') {
            turns.push(account_of(item), item);
        }
        turns.retain(|item| *item != "c1");
        assert_eq!(pipeline(&mut turns), "-1 a1 -2 b1 -3 a2 -4 b2 -5 a3 a4");
        assert_eq!(pipeline(&mut turns), "a5 a6");
        assert!(turns.is_empty());
    }
}
