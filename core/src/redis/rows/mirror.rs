//! This node's copy of a shared channel's presence members (*rows*) in Redis, and what each subscribed shard still has to receive of it.
//!
//! Notifications of changes are applied as they arrive. A *round* reads the whole set page by page, and starts with each subscription and
//! each reset of the set. A row that neither a page nor a notification of the current round has shown is *missing*. A page is applied
//! once all notifications that precede it have arrived, and only to the rows that none of them has changed, so an older value never
//! follows a newer one.
//!
//! A shard gets all rows once, and then the latest value of each row that has changed. A slow shard costs one entry per row.
//! The first following shard also charges the link's rows to the node's client memory.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};

use bytes::Bytes;

use super::suspects::has_ended;
use crate::base::boxed_map::BoxedMap;
use crate::base::id::{ChannelId, ShardId};
use crate::base::time::Time;
use crate::model::leases::Leases;
use crate::model::row_set::StoredRow;
use crate::peer_message::rows::RowsMessage;

/// Approximate memory of a row's entry, apart from the row's bytes.
const ENTRY_BYTES: usize = 224;

#[derive(Debug)]
struct Entry {
    row: StoredRow,
    /// When this value arrived.
    seen: Time,
    round: u64,
}

#[derive(Debug)]
struct Follower {
    channel: ChannelId,
    sync_id: u64,
    /// Until it has all rows: the id of the last one that it has.
    listed: Option<Bytes>,
    /// The removal of each row that has changed since it was sent, and whether the shard has the row.
    changed: BoxedMap<Bytes, (StoredRow, bool)>,
    /// Whether a call of [`Mirror::take_message`] will follow.
    is_scheduled: bool,
    /// The bytes that the shard was last told to count towards the client memory.
    charged: usize,
}

#[derive(Debug, Default)]
pub(super) struct Mirror {
    rows: BTreeMap<Bytes, Entry>,
    /// Approximate memory of `rows`, and of the node's own rows in the same set.
    bytes: usize,
    own_bytes: usize,
    round: u64,
    /// While a page is read: what it must not restore. An id excludes every value, and a whole row only that value.
    removed: Option<BTreeSet<Bytes>>,
    followers: BoxedMap<ShardId, Follower>,
}

impl Mirror {
    pub(super) fn len(&self) -> usize {
        self.rows.len()
    }

    /// Iterates over the rows, each with its time of arrival.
    pub(super) fn rows(&self) -> impl Iterator<Item = (&StoredRow, Time)> {
        self.rows.values().map(|entry| (&entry.row, entry.seen))
    }

    // The engine.

    pub(super) fn start_round(&mut self) {
        self.round += 1;
        self.removed = None;
    }

    pub(super) fn start_page(&mut self) {
        self.removed = Some(BTreeSet::new());
    }

    /// Returns the rows of the page that are up to date.
    pub(super) fn end_page(&mut self, mut rows: Vec<StoredRow>) -> Vec<StoredRow> {
        let removed = self.removed.take().unwrap_or_default();
        let is_changed =
            |id: Bytes| removed.contains(&id) || self.rows.get(&id).is_some_and(|entry| entry.round == self.round);
        rows.retain(|row| !is_changed(row.id()) && !removed.contains(row.bytes()));
        rows
    }

    /// Applies a row or a removal.
    pub(super) fn apply(&mut self, now: Time, row: &StoredRow) {
        if let Some(removed) = self.removed.as_mut().filter(|_| row.value().is_none()) {
            removed.insert(row.id());
        }
        self.replace(now, row);
    }

    fn replace(&mut self, now: Time, row: &StoredRow) {
        let id = row.id();
        let is_present = row.value().is_some();
        if let Some(entry) = self.rows.get_mut(&id).filter(|entry| entry.row == *row) {
            entry.round = self.round;
            return;
        }
        // An id shares the memory of its row, so the old one must not stay as the key.
        let old = self.rows.remove(&id);
        let was_present = old.is_some();
        self.bytes -= old.map_or(0, |old| ENTRY_BYTES + old.row.bytes().len());
        if is_present {
            self.bytes += ENTRY_BYTES + row.bytes().len();
            self.rows.insert(id.clone(), Entry { row: row.clone(), seen: now, round: self.round });
        }
        for follower in
            self.followers.values_mut().filter(|follower| follower.listed.as_ref().is_none_or(|last| id <= last))
        {
            let (_, is_known) = follower.changed.entry(id.clone()).or_insert_with(|| (row.removal(), was_present));
            if !is_present && !*is_known {
                follower.changed.remove(&id);
            }
        }
    }

    /// Removes a row if it still has this value.
    pub(super) fn remove_exact(&mut self, now: Time, row: &StoredRow) {
        let Some(entry) = self.rows.get(&row.id()).filter(|entry| entry.row == *row) else { return };
        if let Some(removed) = &mut self.removed {
            // A row of an earlier round may have been written again without a notification. Only the page has that value.
            removed.insert(if entry.round == self.round { row.id() } else { row.bytes().clone() });
        }
        self.replace(now, &row.removal());
    }

    pub(super) fn has_missing(&self) -> bool {
        self.rows.values().any(|entry| entry.round != self.round)
    }

    pub(super) fn remove_missing(&mut self, now: Time) {
        let missing = self.rows.values().filter(|entry| entry.round != self.round);
        for removal in missing.map(|entry| entry.row.removal()).collect::<Vec<_>>() {
            self.apply(now, &removal);
        }
    }

    // The shards.

    pub(super) fn follow(&mut self, shard: ShardId, channel: ChannelId, sync_id: u64) {
        let listed = Some(Bytes::new());
        let follower = Follower { channel, sync_id, listed, changed: BoxedMap::new(), is_scheduled: false, charged: 0 };
        self.followers.insert(shard, follower);
    }

    pub(super) fn unfollow(&mut self, shard: ShardId) {
        self.followers.remove(&shard);
    }

    pub(super) fn set_own_bytes(&mut self, bytes: usize) {
        self.own_bytes = bytes;
    }

    /// Returns the bytes that each shard has to charge.
    fn charges(&self) -> impl Fn(ShardId) -> usize + use<> {
        let payer = self.followers.keys().next().copied();
        let bytes = self.bytes + self.own_bytes;
        move |shard| if Some(shard) == payer { bytes } else { 0 }
    }

    /// Returns the shards for which to schedule a call of [`Mirror::take_message`].
    pub(super) fn schedule(&mut self) -> impl Iterator<Item = ShardId> {
        let charge_of = self.charges();
        self.followers.iter_mut().filter_map(move |(shard, follower)| {
            let has_rows = follower.listed.is_some() || !follower.changed.is_empty();
            let has_work = has_rows || follower.charged != charge_of(*shard);
            (has_work && !std::mem::replace(&mut follower.is_scheduled, true)).then_some(*shard)
        })
    }

    /// Returns up to `limit` changes, and as many rows of the initial list. The list omits the rows of ended nodes, which will soon be
    /// removed.
    pub(super) fn take_message(&mut self, shard: ShardId, leases: &Leases, limit: usize) -> Option<RowsMessage> {
        let link_bytes = self.charges()(shard);
        let follower = self.followers.get_mut(&shard).filter(|follower| follower.is_scheduled)?;
        follower.charged = link_bytes;

        let changed = std::iter::from_fn(|| follower.changed.pop_first()).take(limit);
        let latest = |(id, (removal, _))| self.rows.get::<Bytes>(&id).map_or(removal, |entry| entry.row.clone());
        let mut rows: Vec<_> = changed.map(latest).collect();

        if let Some(last) = follower.listed.take() {
            let mut rest = self.rows.range((Excluded(last), Unbounded));
            for (id, Entry { row, seen, .. }) in rest.by_ref().take(limit) {
                if has_ended(leases, row, *seen) != Some(true) {
                    rows.push(row.clone());
                }
                follower.listed = Some(id.clone());
            }
            if rest.next().is_none() {
                follower.listed = None;
            }
        }

        follower.is_scheduled = false;
        let is_complete = follower.listed.is_none();
        Some(RowsMessage::Changes {
            channel: follower.channel,
            sync_id: follower.sync_id,
            rows,
            is_complete,
            link_bytes,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::id::{ClientId, NodeSession};

    fn row(generation: u32) -> StoredRow {
        let client = ClientId { session: NodeSession(7), shard: ShardId(0), serial: 1 };
        StoredRow::new(b"ada", client, generation, Some(b""))
    }

    #[test]
    fn a_pending_page_does_not_restore_a_user_who_has_left() {
        let mut mirror = Mirror::default();
        mirror.apply(Time::ZERO, &row(1));
        mirror.start_round();
        mirror.start_page();
        mirror.remove_exact(Time::ZERO, &row(1));
        mirror.apply(Time::ZERO, &row(2).removal());
        assert_eq!(mirror.end_page(vec![row(2)]), []);
    }

    #[test]
    fn removing_one_value_of_a_row_spares_only_a_newer_one_in_the_pending_page() {
        for (is_notified, generation, stays) in [(false, 2, true), (false, 1, false), (true, 0, false)] {
            let mut mirror = Mirror::default();
            mirror.apply(Time::ZERO, &row(1));
            mirror.start_round();
            mirror.start_page();
            if is_notified {
                mirror.apply(Time::ZERO, &row(1));
            }
            mirror.remove_exact(Time::ZERO, &row(1));
            assert_eq!(mirror.len(), 0);
            assert_eq!(mirror.end_page(vec![row(generation)]).len(), usize::from(stays), "generation {generation}");
        }
    }
}
