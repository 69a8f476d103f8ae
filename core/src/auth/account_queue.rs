//! A queue in which accounts take turns, so that one account's backlog does not delay the others.
//!
//! It is round-robin over one FIFO per account. Items without an account keep their order in one further FIFO, which gets every
//! second turn because it serves many clients.

use std::collections::VecDeque;

use super::account::Account;
use crate::base::boxed_map::{Boxable, BoxedMap};

/// An account without items has no entry, so the limit on the items bounds the queue.
#[derive(Debug)]
pub(crate) struct AccountQueue<T: Boxable> {
    shared: VecDeque<T>,
    accounts: BoxedMap<Account, VecDeque<T>>,
    /// The keys of `accounts`, in the order of their turns.
    order: VecDeque<Account>,
    was_shared: bool,
}

impl<T: Boxable> Default for AccountQueue<T> {
    fn default() -> Self {
        AccountQueue { shared: VecDeque::new(), accounts: BoxedMap::new(), order: VecDeque::new(), was_shared: false }
    }
}

impl<T: Boxable> AccountQueue<T> {
    pub(crate) fn is_empty(&self) -> bool {
        self.shared.is_empty() && self.order.is_empty()
    }

    pub(crate) fn len_of(&self, account: &Account) -> usize {
        self.accounts.get(account).map_or(0, VecDeque::len)
    }

    pub(crate) fn push(&mut self, account: Option<Account>, item: T) {
        let Some(account) = account else { return self.shared.push_back(item) };
        let items = self.accounts.entry(account.clone()).or_default();
        if items.is_empty() {
            self.order.push_back(account);
        }
        items.push_back(item);
    }

    /// Takes the next item. An account that is not `ready` keeps its place.
    pub(crate) fn pop(&mut self, ready: impl Fn(&Account) -> bool) -> Option<T> {
        let next = self.order.iter().position(ready);
        let Some(index) = next.filter(|_| self.was_shared || self.shared.is_empty()) else {
            self.was_shared = true;
            return self.shared.pop_front();
        };
        self.was_shared = false;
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

    pub(crate) fn retain(&mut self, mut keeps: impl FnMut(&T) -> bool) {
        self.shared.retain(&mut keeps);
        self.accounts.retain(|_, items| {
            items.retain(&mut keeps);
            !items.is_empty()
        });
        self.order.retain(|account| self.accounts.contains_key(account));
    }

    /// Pushing the items in this order restores the turns.
    pub(crate) fn into_items(self) -> impl Iterator<Item = T> {
        let AccountQueue { shared, mut accounts, order, .. } = self;
        shared.into_iter().chain(order.into_iter().filter_map(move |account| accounts.remove(&account)).flatten())
    }
}
