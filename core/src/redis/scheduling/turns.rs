//! A queue in which accounts take turns, so that one account's backlog does not delay the others.
//!
//! It is round-robin over one FIFO per account. Requests without an account keep their order in one further FIFO, which gets every
//! second turn because it serves many clients. An account whose calls in a pipeline weigh [`TURN_WEIGHT`] keeps its place for the
//! next one. A primary has one pipeline at a time, so this limits the account's calls in flight.
//!
//! A call's *weight* is the part of a page that it may return, so that many small calls can share a round trip. Only the engine knows
//! the size of a read. An account's waiting reads therefore divide its turn evenly, and one that needs more is repeated with that weight.

use std::collections::VecDeque;

use crate::auth::account::Account;
use crate::auth::account_counts::AccountCounts;
use crate::base::boxed_map::{Boxable, BoxedMap};

/// The weight of a call that may return a whole page. It must equal that in `weight.lua`. The lowest weight is 1.
pub(in crate::redis) const FULL_WEIGHT: usize = 16;
/// A pipeline takes no further call of an account once its calls have this weight.
const TURN_WEIGHT: usize = 4 * FULL_WEIGHT;

/// A round-robin queue of items by account. An account without items has no entry, so the limit on the items bounds it.
#[derive(Debug)]
pub(in crate::redis) struct Turns<T: Boxable> {
    unlimited: VecDeque<T>,
    accounts: BoxedMap<Account, VecDeque<T>>,
    /// The keys of `accounts`, in the order of their turns.
    order: VecDeque<Account>,
    was_unlimited: bool,
}

impl<T: Boxable> Default for Turns<T> {
    fn default() -> Self {
        Turns { unlimited: VecDeque::new(), accounts: BoxedMap::new(), order: VecDeque::new(), was_unlimited: false }
    }
}

impl<T: Boxable> Turns<T> {
    pub(in crate::redis) fn is_empty(&self) -> bool {
        self.unlimited.is_empty() && self.order.is_empty()
    }

    pub(in crate::redis) fn push(&mut self, account: Option<Account>, item: T) {
        let Some(account) = account else { return self.unlimited.push_back(item) };
        let items = self.accounts.entry(account.clone()).or_default();
        if items.is_empty() {
            self.order.push_back(account);
        }
        items.push_back(item);
    }

    /// The weight for an item that was just taken, if it shares the rest of the turn with the account's waiting items.
    pub(in crate::redis) fn even_weight(&self, account: &Account, weights: &AccountCounts) -> usize {
        let waiting = self.accounts.get(account).map_or(0, VecDeque::len);
        (TURN_WEIGHT.saturating_sub(weights.of(Some(account))) / (1 + waiting)).min(FULL_WEIGHT)
    }

    /// Takes the next item for a pipeline whose calls have these weights.
    pub(in crate::redis) fn pop(&mut self, weights: &AccountCounts) -> Option<T> {
        // The size of a pipeline limits how many accounts this skips.
        let next = self.order.iter().position(|account| weights.of(Some(account)) < TURN_WEIGHT);
        let Some(index) = next.filter(|_| self.was_unlimited || self.unlimited.is_empty()) else {
            self.was_unlimited = true;
            return self.unlimited.pop_front();
        };
        self.was_unlimited = false;
        let account = self.order.remove(index)?;
        let items = self.accounts.get_mut(&account)?;
        let item = items.pop_front();
        if items.is_empty() {
            self.accounts.remove(&account);
        } else {
            self.order.push_back(account);
        }
        item
    }

    pub(in crate::redis) fn retain(&mut self, mut keeps: impl FnMut(&T) -> bool) {
        self.unlimited.retain(&mut keeps);
        self.accounts.retain(|_, items| {
            items.retain(&mut keeps);
            !items.is_empty()
        });
        self.order.retain(|account| self.accounts.contains_key(account));
    }

    /// Pushing the items in this order restores the turns.
    pub(in crate::redis) fn into_items(self) -> impl Iterator<Item = T> {
        let Turns { unlimited, mut accounts, order, .. } = self;
        unlimited.into_iter().chain(order.into_iter().filter_map(move |account| accounts.remove(&account)).flatten())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first letter of an item is its account, and `-` stands for none.
    fn account_of(item: &str) -> Option<Account> {
        item.get(..1).filter(|user| *user != "-").map(|user| Account::User(user.into()))
    }

    fn pipeline(turns: &mut Turns<&'static str>) -> String {
        let (mut calls, mut items) = (AccountCounts::default(), Vec::new());
        while let Some(item) = turns.pop(&calls) {
            calls.add_many(account_of(item).as_ref(), FULL_WEIGHT);
            items.push(item);
        }
        items.join(" ")
    }

    #[test]
    fn accounts_take_turns_and_get_four_pages_per_pipeline() {
        let mut turns = Turns::default();
        for item in "a1 a2 a3 a4 a5 a6 -1 -2 -3 -4 -5 b1 c1 b2".split(' ') {
            turns.push(account_of(item), item);
        }
        turns.retain(|item| *item != "c1");
        assert_eq!(pipeline(&mut turns), "-1 a1 -2 b1 -3 a2 -4 b2 -5 a3 a4");
        assert_eq!(pipeline(&mut turns), "a5 a6");
        assert!(turns.is_empty() && turns.accounts.is_empty());
    }
}
