//! How many of some things each account has.

use std::collections::BTreeMap;

use super::account::Account;

/// A count for each account that holds something, so the limit on those things bounds the map. `None` is never counted.
#[derive(Debug, Default)]
pub(crate) struct AccountCounts {
    counts: BTreeMap<Account, usize>,
    total: usize,
}

impl AccountCounts {
    pub(crate) fn of(&self, account: Option<&Account>) -> usize {
        account.and_then(|account| self.counts.get(account)).copied().unwrap_or(0)
    }

    /// The sum over all accounts.
    pub(crate) fn total(&self) -> usize {
        self.total
    }

    pub(crate) fn add(&mut self, account: Option<&Account>) {
        self.add_many(account, 1);
    }

    pub(crate) fn add_many(&mut self, account: Option<&Account>, count: usize) {
        if let Some(account) = account {
            *self.counts.entry(account.clone()).or_default() += count;
            self.total += count;
        }
    }

    pub(crate) fn remove(&mut self, account: Option<&Account>) {
        let Some(account) = account else { return };
        let Some(count) = self.counts.get_mut(account) else { return };
        *count -= 1;
        self.total -= 1;
        if *count == 0 {
            self.counts.remove(account);
        }
    }
}
