//! Remembers the options of the tasks that have an idempotency key, from storage format 8 on. The receipt of a repeat can then state what
//! was stored, even if the task has finished. A task without such options has no row. A row expires with its key, and from
//! format 9 on it is also evicted with it.

use serde::{Deserialize, Serialize};

use super::rows::scan_head;
use super::waiting::TaskParts;
use crate::machine::clock::after;
use crate::machine::group_id::GroupId;
use crate::machine::header::Queue;
use crate::machine::keys::Table;
use crate::machine::map::Result;
use crate::machine::rows;
use crate::machine::update::Update;
use crate::protocol::{KEY_AGE_MS, StoredTerms};

/// What a row counts against the storage limits.
pub(in crate::machine) const RECEIPT_CHARGE: u64 = 64;
/// Expired rows are deleted this much later, so that one timer deletes many.
const COLLECTION_DELAY_MS: u64 = 10_000;

/// The options of a task that its receipt confirms.
#[derive(Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(in crate::machine) struct Receipt {
    at: Option<u64>,
    priority: i8,
    replaces: bool,
    group: Option<GroupId>,
}

#[derive(Serialize, Deserialize)]
struct ReceiptRow {
    terms: Receipt,
    /// The log time at which the key expires.
    expires: u64,
}

impl TaskParts<'_> {
    /// Returns the index and the terms of those of `count` tasks that need a row. With `has_key`, the last one has the append's key.
    pub(in crate::machine) fn receipts(self, count: usize, has_key: bool) -> Vec<(u64, Receipt)> {
        let tasks = self.expand().zip(self.priorities()).take(count).enumerate();
        let keyed = tasks.filter(|(index, _)| *index < self.options.keys.len() || has_key && index + 1 == count);
        let stored = keyed.map(|(index, ((group, terms), priority))| {
            let (at, group) = (terms.wait.until(), group.map(GroupId::of));
            (index as u64, Receipt { at, group, priority, replaces: terms.identity.is_some() })
        });
        stored.filter(|(_, terms)| *terms != Receipt::default()).collect()
    }
}

impl Queue {
    pub(in crate::machine) fn put_receipt(&mut self, update: &mut Update, offset: u64, terms: Receipt) -> Result<()> {
        let expires = after(update.now.time, KEY_AGE_MS);
        self.has_receipts = true;
        update.charged += RECEIPT_CHARGE;
        update.wake_at(expires + COLLECTION_DELAY_MS);
        update.put(&update.key(Table::Receipts).with(offset), &ReceiptRow { terms, expires })
    }

    /// Removes the row of a task whose key is being evicted, if it has one.
    pub(in crate::machine) fn remove_receipt(update: &mut Update, offset: u64) -> Result<()> {
        let table = update.key(Table::Receipts);
        let key = table.clone().with(offset);
        if update.map.get(&key)?.is_some() {
            update.refund(RECEIPT_CHARGE);
            update.map.remove(&key)?;
        }
        scan_head(update, offset, || table)
    }

    /// Returns the terms of a task whose key is still valid, unless it is from before format 8. `group` is that of the repeat.
    pub(in crate::machine) fn stored_terms(
        &self,
        update: &Update,
        offset: u64,
        group: Option<&str>,
    ) -> Result<Option<StoredTerms>> {
        if !(1..=offset).contains(&self.first_offset) {
            return Ok(None);
        }
        let row = rows::get::<ReceiptRow>(update.map, &update.key(Table::Receipts).with(offset))?;
        let Receipt { at, priority, replaces, group: stored } = row.map(|row| row.terms).unwrap_or_default();
        Ok(Some(StoredTerms { at, priority, replaces, has_same_group: stored == group.map(GroupId::of) }))
    }

    /// Removes some expired rows, and sets the timer for the rest.
    pub(super) fn expire_receipts(&mut self, update: &mut Update) -> Result<()> {
        while self.has_receipts {
            let first = rows::first::<ReceiptRow>(update.map, &update.key(Table::Receipts).all(), 1)?.pop();
            match first {
                None => self.has_receipts = false,
                Some((key, row)) if row.expires <= update.now.time && update.budget > 0 => {
                    update.spend(1);
                    update.refund(RECEIPT_CHARGE);
                    update.map.remove(&key)?;
                }
                Some((_, ReceiptRow { expires, .. })) => {
                    update.wake_at(if expires <= update.now.time { expires } else { expires + COLLECTION_DELAY_MS });
                    break;
                }
            }
        }
        Ok(())
    }
}
