//! The recent idempotency keys of a durable channel, by which a retried publish is stored only once.
//!
//! Before storage format 3, each key has one row indexed by its digest and one indexed by its age, and [`KeyWindow`] has the range of their
//! sequence numbers. From then on, keys go to the channel's `KeyLog`, and are called *logged*. The older keys stay valid until they expire
//! or are evicted, and both kinds share one limit.

use serde::{Deserialize, Serialize};

use super::clock::after;
use super::features::Feature;
use super::header::KeyWindow;
use super::key_log::LoggedKey;
use super::keys::{Key, Table};
use super::map::Result;
use super::rows;
use super::update::Update;
use crate::protocol::{ChannelKey, KEY_AGE_MS, KEYS_MAX};

/// What a key is charged. It covers the two rows that a key has before format 3, and in a backup.
pub(super) const KEY_CHARGE: u64 = 96;
/// Expired keys are deleted this much later, so that one timer deletes many.
const COLLECTION_DELAY_MS: u64 = 10_000;

/// The most keys per channel. The oldest are evicted first.
fn keys_max() -> u64 {
    crate::steps::key_limit().unwrap_or(KEYS_MAX as u64)
}

#[derive(Serialize, Deserialize)]
struct KeyRow {
    /// The last offset of the append.
    offset: u64,
    sequence: u64,
    expires: u64,
}

fn digest_key(channel: ChannelKey, digest: u128) -> Key {
    Key::table(channel, Table::KeysByDigest).with_wide(digest)
}

fn age_key(channel: ChannelKey, sequence: u64) -> Key {
    Key::table(channel, Table::KeysByAge).with(sequence)
}

/// Returns the two rows that a key has before format 3.
pub(super) fn separate_rows(channel: ChannelKey, sequence: u64, logged: LoggedKey) -> Result<[(Key, Box<[u8]>); 2]> {
    let LoggedKey { digest, offset, expires } = logged;
    let digest = u128::from_le_bytes(digest);
    let by_digest = digest_key(channel, digest);
    let by_age = age_key(channel, sequence);
    let digest_value = rows::encode(&by_digest, &KeyRow { offset, sequence, expires }, &[])?;
    let age_value = rows::encode(&by_age, &(digest, expires), &[])?;
    Ok([(by_digest, digest_value), (by_age, age_value)])
}

/// Removes the logged keys before the sequence number `end`.
fn remove_logged(update: &mut Update, end: u64) -> Result<()> {
    update.refund((end - update.key_log.sequences().start) * KEY_CHARGE);
    update.key_log.remove_before(update.map, update.channel, end)
}

impl KeyWindow {
    fn is_empty(&self) -> bool {
        self.first == self.next
    }

    /// Returns the number of keys of both kinds.
    fn count(&self, update: &Update) -> u64 {
        self.next - self.first + update.key_log.len()
    }

    /// Returns the last offset of the append that used a key. An expired key is about to be reused, so this removes it, together with
    /// the older ones.
    pub(super) fn find(&mut self, update: &mut Update, digest: u128) -> Result<Option<u64>> {
        let now = update.now.time;
        if let Some((sequence, logged)) = update.key_log.find(update.map, update.channel, digest)? {
            if now < logged.expires {
                return Ok(Some(logged.offset));
            }
            remove_logged(update, sequence + 1)?;
        }

        // The keys from before format 3 have their own rows, and stay valid after the switch.
        if self.is_empty() {
            return Ok(None);
        }
        let Some(row) = rows::get::<KeyRow>(update.map, &digest_key(update.channel, digest))? else { return Ok(None) };
        if now < row.expires {
            return Ok(Some(row.offset));
        }
        while self.first <= row.sequence {
            self.evict_oldest(update, u64::MAX)?;
        }
        Ok(None)
    }

    /// Stores a key that [`KeyWindow::find`] did not find.
    pub(super) fn insert(&mut self, update: &mut Update, digest: u128, offset: u64) -> Result<()> {
        self.insert_for(update, digest, offset, KEY_AGE_MS)
    }

    /// Like [`KeyWindow::insert`], for a key that lasts this long. It must not expire before an earlier one.
    pub(super) fn insert_for(&mut self, update: &mut Update, digest: u128, offset: u64, millis: u64) -> Result<()> {
        let logged = LoggedKey { digest: digest.to_le_bytes(), offset, expires: after(update.now.time, millis) };
        if update.has(Feature::KeyLog) {
            update.key_log.push(update.map, update.channel, logged)?;
        } else {
            for (key, value) in separate_rows(update.channel, self.next, logged)? {
                update.map.insert_owned(&key, value)?;
            }
            self.next += 1;
        }
        update.charged += KEY_CHARGE;
        update.wake_at(logged.expires.saturating_add(COLLECTION_DELAY_MS));
        if self.count(update) <= keys_max() {
            Ok(())
        } else if self.is_empty() {
            remove_logged(update, update.key_log.sequences().start + 1)
        } else {
            self.evict_oldest(update, u64::MAX).map(drop)
        }
    }

    /// Returns the last offset of the append whose logged key the next new one evicts.
    pub(super) fn next_evicted(&self, update: &Update) -> Result<Option<u64>> {
        let is_full = self.is_empty() && self.count(update) >= keys_max();
        let oldest = is_full.then(|| update.key_log.get(update.map, update.channel, update.key_log.sequences().start));
        Ok(oldest.transpose()?.map(|logged| logged.offset))
    }

    /// Returns a lower bound for the age of any key that has been evicted early.
    ///
    /// Nothing is stored for that, because a replay must produce the same rows in every version. Only a full window evicts a key early, and it stays
    /// full until its oldest key expires. The evicted keys are older than that one.
    pub(super) fn evicted_age_ms(&self, update: &Update) -> Result<Option<u64>> {
        let first_logged = update.key_log.sequences().start;
        if self.first == 0 && first_logged == 0 || self.count(update) < keys_max() {
            return Ok(None);
        }
        let expires = if self.is_empty() {
            update.key_log.get(update.map, update.channel, first_logged)?.expires
        } else {
            rows::require::<(u128, u64)>(update.map, &age_key(update.channel, self.first))?.1
        };
        Ok(Some(KEY_AGE_MS.saturating_sub(expires.saturating_sub(update.now.time))))
    }

    /// Removes some expired keys, and sets the timer for the rest.
    pub(super) fn expire(&mut self, update: &mut Update) -> Result<()> {
        while !self.is_empty() {
            if update.budget == 0 {
                update.wake_at(update.now.time);
                break;
            }
            if let Some(expires) = self.evict_oldest(update, update.now.time)? {
                update.wake_at(expires.saturating_add(COLLECTION_DELAY_MS));
                break;
            }
            update.spend(1);
        }
        remove_logged(update, update.key_log.expired_end(update.now.time))?;
        if let Some(expires) = update.key_log.next_expiry() {
            update.wake_at(expires.saturating_add(COLLECTION_DELAY_MS));
        }
        Ok(())
    }

    /// Forgets all keys of a channel that is being deleted. Those from before format 3 are purged with its other rows.
    pub(super) fn clear(&mut self, update: &mut Update) -> Result<()> {
        *self = KeyWindow::default();
        remove_logged(update, update.key_log.sequences().end)
    }

    /// Deletes the oldest key from before format 3 if it expires by `time`. Otherwise returns when it expires.
    fn evict_oldest(&mut self, update: &mut Update, time: u64) -> Result<Option<u64>> {
        let by_age = age_key(update.channel, self.first);
        let (digest, expires): (u128, u64) = rows::require(update.map, &by_age)?;
        if expires > time {
            return Ok(Some(expires));
        }
        update.map.remove(&by_age)?;
        update.map.remove(&digest_key(update.channel, digest))?;
        update.refund(KEY_CHARGE);
        self.first += 1;
        Ok(None)
    }
}
