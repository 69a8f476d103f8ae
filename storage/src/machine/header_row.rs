//! Encodes a durable channel's header (its settings and counters) and the in-memory part of its idempotency key log as one row. Each
//! version of the storage format has added optional fields to the end, and trailing fields with default values are omitted.

use serde::Deserialize;

use super::failure_streak::FailureStreak;
use super::header::{Content, Header, Queue, QueueControls, QueueExtra, QueueGrouping, QueueSharing, QueueTracking};
use super::key_log::KeyLog;
use super::keys::{Key, Space};
use super::map::{Map, Result};
use super::rows;
use crate::protocol::ChannelKey;

#[derive(Deserialize)]
struct Stored {
    header: Header,
    #[serde(deserialize_with = "rows::trailing")]
    extra: Option<QueueExtra>,
    #[serde(deserialize_with = "rows::trailing")]
    key_log: Option<KeyLog>,
    #[serde(deserialize_with = "rows::trailing_or_default")]
    controls: QueueControls,
    #[serde(deserialize_with = "rows::trailing_or_default")]
    removed: u64,
    #[serde(deserialize_with = "rows::trailing_or_default")]
    tracking: QueueTracking,
    #[serde(deserialize_with = "rows::trailing_or_default")]
    failures: FailureStreak,
    #[serde(deserialize_with = "rows::trailing_or_default")]
    sharing: QueueSharing,
    #[serde(deserialize_with = "rows::trailing_or_default")]
    grouping: QueueGrouping,
}

fn key(channel: ChannelKey) -> Key {
    Key::new(Space::Headers).with(channel.0)
}

pub(super) fn encode(key: &[u8], header: &Header, key_log: &KeyLog) -> Result<Box<[u8]>> {
    let extra = Some(header.queue_extra()).filter(|extra| *extra != QueueExtra::default());
    // An optional field can be omitted only if nothing follows it.
    let start = (Header { extension: None, ..*header }, header.extension, extra);
    let key_log = Some(key_log).filter(|key_log| key_log.len() > 0);
    let grouping = Some(header.queue_grouping()).filter(|grouping| *grouping != QueueGrouping::default());
    if header.removed() > 0 {
        rows::encode(key, &(start, key_log, None::<QueueControls>, Some(header.removed())), &[])
    } else if header.queue_sharing() != QueueSharing::default() || grouping.is_some() {
        let end = (Some(header.queue_controls()), None::<u64>, Some(header.queue_tracking()));
        let newest = (Some(header.queue_tracking().failures), Some(header.queue_sharing()));
        match grouping {
            None => rows::encode(key, &(start, key_log, end, newest), &[]),
            Some(_) => rows::encode(key, &(start, key_log, end, newest, grouping), &[]),
        }
    } else if header.queue_tracking() != QueueTracking::default() {
        let end = (Some(header.queue_controls()), None::<u64>, Some(header.queue_tracking()));
        match header.queue_tracking().failures {
            failures if failures == FailureStreak::default() => rows::encode(key, &(start, key_log, end), &[]),
            failures => rows::encode(key, &(start, key_log, end, Some(failures)), &[]),
        }
    } else if header.queue_controls() != QueueControls::default() {
        rows::encode(key, &(start, key_log, Some(header.queue_controls())), &[])
    } else if key_log.is_some() {
        rows::encode(key, &(start, key_log), &[])
    } else if extra.is_some() {
        rows::encode(key, &start, &[])
    } else {
        rows::encode(key, header, &[])
    }
}

pub(super) fn decode(key: &[u8], value: &[u8]) -> Result<(Header, KeyLog)> {
    let (Stored { mut header, extra, key_log, controls, removed, tracking, failures, sharing, grouping }, _) =
        rows::decode(key, value)?;
    let tracking = QueueTracking { failures, ..tracking };
    match &mut header.content {
        Content::Queue(queue) => {
            *queue = Queue { extra: extra.unwrap_or_default(), controls, tracking, sharing, grouping, ..*queue }
        }
        Content::History(history) => history.removed = removed,
        Content::Empty | Content::Deleted { .. } => {}
    }
    Ok((header, key_log.unwrap_or_default()))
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
