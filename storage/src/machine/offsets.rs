//! Stores how far each webhook of a durable channel has delivered. A position is an opaque blob, and `consumer` identifies the webhook.

use bytes::Bytes;

use super::keys::{self, Key, Table};
use super::map::{Direction, Map, Result};
use super::rows;
use super::update::Update;
use crate::protocol::{Blob, ChannelKey};

/// The bytes that a position counts against the storage limits, in addition to its own length.
const OFFSET_CHARGE: u64 = 24;

pub(super) fn set(update: &mut Update, consumer: u64, offset: Option<&Blob>) -> Result<()> {
    let key = update.key(Table::Offsets).with(consumer);
    if let Some(((), old)) = rows::get_with_raw(update.map, &key)? {
        update.refund(OFFSET_CHARGE + old.len() as u64);
    }
    let Some(Blob(offset)) = offset else { return update.map.remove(&key) };
    update.charged += OFFSET_CHARGE + offset.len() as u64;
    rows::put(update.map, &key, &(), offset)
}

pub(super) fn list(map: &dyn Map, channel: ChannelKey) -> Result<Vec<(u64, Blob)>> {
    let mut offsets = Vec::new();
    rows::scan(map, &Key::table(channel, Table::Offsets).all(), Direction::Forward, |key, (), offset| {
        let [consumer] = keys::suffix(key);
        offsets.push((consumer, Blob(Bytes::copy_from_slice(offset))));
        Ok(true)
    })?;
    Ok(offsets)
}
