//! Encodes a durable channel's header (its settings and counters) and the in-memory part of its idempotency key log as one row.
//!
//! Each storage format has added optional *parts* to the end of the row. The last parts are omitted while they have their default values,
//! so that a version of wrs without them can read the row.

use std::num::NonZeroU32;

use serde::{Deserialize, Serialize};

use super::failure_streak::FailureStreak;
use super::header::{Content, Header, PauseEnds, Queue};
use super::key_log::KeyLog;
use super::keys::{Key, Space};
use super::map::{Map, Result};
use super::rows;
use super::throttle::Throttle;
use crate::protocol::{ChannelKey, QueueOptions, QueueTotals};

/// Declares a part, which stores these fields of a [`Queue`].
macro_rules! part {
    ($name:ident { $($field:ident: $type:ty),* }) => {
        #[derive(Default, PartialEq, Serialize, Deserialize)]
        struct $name {
            $($field: $type),*
        }

        impl $name {
            fn of(queue: &Queue) -> Self {
                $name { $($field: queue.$field),* }
            }

            fn copy_to(self, queue: &mut Queue) {
                $(queue.$field = self.$field;)*
            }
        }
    };
}

part! { Format2 { options: QueueOptions, blocked: u64, unreported: u64, numbers_leases: bool } }
part! { Format4 { throttle: Throttle, totals: QueueTotals } }
part! { Format5 { keep_ms: u32, oldest_record: Option<u64>, progressed_at: u64 } }
part! { Format6 { failures: FailureStreak } }
part! { Format7 { alarm: u64, pause_ends: PauseEnds, is_unordered: bool, round: u64, group_size: Option<NonZeroU32>, counted_from: u64 } }
part! { Format8 { first_offset: u64, census_from: u64, ranked: u32, negative: u32, paused_groups: u32, has_receipts: bool } }

#[derive(Deserialize)]
struct Decoded {
    header: Header,
    #[serde(deserialize_with = "rows::trailing_or_default")]
    format_2: Format2,
    #[serde(deserialize_with = "rows::trailing_or_default")]
    key_log: KeyLog,
    #[serde(deserialize_with = "rows::trailing_or_default")]
    format_4: Format4,
    #[serde(deserialize_with = "rows::trailing_or_default")]
    removed: u64,
    #[serde(deserialize_with = "rows::trailing_or_default")]
    format_5: Format5,
    #[serde(deserialize_with = "rows::trailing_or_default")]
    format_6: Format6,
    #[serde(deserialize_with = "rows::trailing_or_default")]
    format_7: Format7,
    #[serde(deserialize_with = "rows::trailing_or_default")]
    format_8: Format8,
}

fn key(channel: ChannelKey) -> Key {
    Key::new(Space::Headers).with(channel.0)
}

fn is_set<T: Default + PartialEq>(part: &T) -> bool {
    *part != T::default()
}

pub(super) fn encode(key: &[u8], header: &Header, key_log: &KeyLog) -> Result<Box<[u8]>> {
    let format_2 = header.queue().map(Format2::of).filter(is_set);
    // An optional field can be omitted only if nothing follows it.
    let start = (Header { extension: None, ..*header }, header.extension, &format_2);
    let key_log = Some(key_log).filter(|key_log| key_log.len() > 0);
    if let Some(queue) = header.queue() {
        let format_4 = (start, key_log, Some(Format4::of(queue)));
        let format_5 = (&format_4, None::<u64>, Some(Format5::of(queue)));
        let format_6 = (&format_5, Some(Format6::of(queue)));
        let format_7 = (&format_6, Some(Format7::of(queue)));
        if is_set(&Format8::of(queue)) {
            return rows::encode(key, &(format_7, Some(Format8::of(queue))), &[]);
        } else if is_set(&Format7::of(queue)) {
            return rows::encode(key, &format_7, &[]);
        } else if is_set(&Format6::of(queue)) {
            return rows::encode(key, &format_6, &[]);
        } else if is_set(&Format5::of(queue)) {
            return rows::encode(key, &format_5, &[]);
        } else if is_set(&Format4::of(queue)) {
            return rows::encode(key, &format_4, &[]);
        }
    }
    if header.removed() > 0 {
        rows::encode(key, &(start, key_log, None::<Format4>, Some(header.removed())), &[])
    } else if key_log.is_some() {
        rows::encode(key, &(start, key_log), &[])
    } else if format_2.is_some() {
        rows::encode(key, &start, &[])
    } else {
        rows::encode(key, header, &[])
    }
}

pub(super) fn decode(key: &[u8], value: &[u8]) -> Result<(Header, KeyLog)> {
    let (mut row, _) = rows::decode::<Decoded>(key, value)?;
    match &mut row.header.content {
        Content::Queue(queue) => {
            row.format_2.copy_to(queue);
            row.format_4.copy_to(queue);
            row.format_5.copy_to(queue);
            row.format_6.copy_to(queue);
            row.format_7.copy_to(queue);
            row.format_8.copy_to(queue);
        }
        Content::History(history) => history.removed = row.removed,
        Content::Empty | Content::Deleted { .. } => {}
    }
    Ok((row.header, row.key_log))
}

/// A channel without a row has the default header.
pub(super) fn read(map: &dyn Map, channel: ChannelKey) -> Result<(Header, KeyLog)> {
    let key = key(channel);
    map.get(&key)?.map_or(Ok(Default::default()), |value| decode(&key, &value))
}

pub(super) fn write(map: &mut dyn Map, channel: ChannelKey, header: &Header, key_log: &KeyLog) -> Result<()> {
    let key = key(channel);
    if *header == Header::default() { map.remove(&key) } else { map.insert_owned(&key, encode(&key, header, key_log)?) }
}
