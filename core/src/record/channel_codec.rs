//! The encoding of a channel in the log and in snapshots.
//!
//! It has one part for each protocol version that added settings. A part is written only if the channel needs it, so a channel that
//! an older version can represent keeps its encoding.

use std::num::{NonZeroU32, NonZeroU64, NonZeroUsize};
use std::sync::Arc;

use bytes::{BufMut, BytesMut};
use wrs_storage::protocol::{LeaseLimits, Rate};

use super::fields::{Reader, put_blob, put_option};
use super::versions::{
    APPS_SINCE, COPYING_SINCE, CUSTOMIZED_SINCE, ESCAPES_SINCE, FORMAT_7_SINCE, HISTORIES_SINCE, LEASE_LIMITS_SINCE,
    PRESENCE_STATE_SINCE, SHARED_SINCE, STORAGE_SINCE, TASKS_SINCE, UPDATES_SINCE,
};
use crate::auth::admission::TokenHash;
use crate::auth::channel_pattern::ChannelPattern;
use crate::base::id::ChannelId;
use crate::base::versions::{LEAVING_QUOTA_SINCE, UNSEALING_SINCE};
use crate::model::channel::{
    Channel, ChannelText, Conversion, Properties, QueueFeatures, QueueSettings, Retention, Slow, Storage,
};
use crate::model::chosen::Chosen;
use crate::model::feed::{Events, Feed, FeedKey, PATTERNS_MAX};
use crate::model::name::ChannelName;
use crate::model::pattern::Pattern;

/// What follows a storage key.
const HISTORY: u8 = 0;
const QUEUE: u8 = 1;
/// From version 7.
const QUEUE_WITH_FEATURES: u8 = 2;
/// From version 10.
const QUEUE_WITH_LIMITS: u8 = 3;
/// From version 13.
const QUEUE_WITH_GROUPS: u8 = 4;

impl Channel {
    /// The lowest protocol version that can represent this channel. Any value of a setting but its default needs the version that
    /// introduced it.
    pub(crate) fn since(&self) -> u8 {
        let Properties {
            token: _,
            pattern,
            client_limit: _,
            timeout_ms: _,
            history,
            presence,
            presence_state,
            slow,
            send_buffer,
            closable,
            shared,
            storage,
            revision: _,
            is_customized,
            chosen,
            conversion,
            is_postponed,
            creator,
            has_left_quota,
            feed,
        } = &**self;
        let requirements = [
            (history.is_some(), HISTORIES_SINCE),
            (self.name.is_some() || *presence || *slow != Slow::Close || send_buffer.is_some(), APPS_SINCE),
            (*closable || storage.is_some(), STORAGE_SINCE),
            (feed.is_some() || creator.is_some(), UPDATES_SINCE),
            (*presence_state, PRESENCE_STATE_SINCE),
            (*shared, SHARED_SINCE),
            (self.queue_features().is_some_and(|features| *features != QueueFeatures::NONE), TASKS_SINCE),
            (self.has_lease_limits(), LEASE_LIMITS_SINCE),
            (self.has_escape(), ESCAPES_SINCE),
            (self.queue_features().is_some_and(QueueFeatures::needs_format_7), FORMAT_7_SINCE),
            (*is_customized || *chosen != Chosen::NONE, CUSTOMIZED_SINCE),
            (conversion.is_some(), COPYING_SINCE),
            (*is_postponed, UNSEALING_SINCE),
            (*has_left_quota, LEAVING_QUOTA_SINCE),
        ];
        requirements.into_iter().filter(|(is_used, _)| *is_used).map(|(_, since)| since).fold(pattern.since(), u8::max)
    }
}

pub(crate) fn read_id(reader: &mut Reader) -> Option<ChannelId> {
    Some(ChannelId::from_bits(reader.u128()?, ChannelId::GROUP_DIGITS_MAX))
}

/// The version of what [`put_channel`] writes.
pub(crate) fn base_version(channel: &Channel) -> u8 {
    if channel.history.is_some() { 2 } else { 1 }
}

/// Writes the settings of versions 1 and 2.
pub(crate) fn put_channel(out: &mut BytesMut, id: ChannelId, channel: &Channel) {
    out.put_u128_le(id.bits());
    out.put_u8(channel.pattern.rules().code);
    put_option(out, channel.client_limit);
    put_option(out, channel.timeout_ms);
    out.put_slice(channel.token.as_bytes());
    if base_version(channel) > 1 {
        put_retention(out, channel.history);
    }
}

/// Writes the limits of a history, or zeros if there is none.
fn put_retention(out: &mut BytesMut, history: Option<Retention>) {
    let limits = history.map_or([0; 3], |Retention { size, ttl_ms, bytes }| [size, ttl_ms, bytes]);
    for limit in limits {
        out.put_u64_le(limit);
    }
}

fn read_retention(reader: &mut Reader) -> Option<Option<Retention>> {
    match (reader.u64()?, reader.u64()?, reader.u64()?) {
        (0, 0, 0) => Some(None),
        (size @ 1.., ttl_ms @ 1.., bytes @ 1..) => Some(Some(Retention { size, ttl_ms, bytes })),
        _ => None,
    }
}

/// Reads what [`put_channel`] wrote for a channel whose [`base_version`] is `since`.
pub(crate) fn read_channel(reader: &mut Reader, since: u8) -> Option<(ChannelId, Channel)> {
    let id = read_id(reader)?;
    let pattern = Pattern::of_code(reader.u8()?)?;
    let (client_limit, timeout_ms) = (reader.option()?, reader.option()?);
    let token = TokenHash::from_bytes(reader.array()?);
    let history = if since > 1 { read_retention(reader)? } else { None };
    let channel = Channel::from(Properties { client_limit, timeout_ms, token, history, ..Properties::new(pattern) });
    (base_version(&channel) == since).then_some((id, channel))
}

/// Writes the name and the settings of version 5.
pub(crate) fn put_attributes(out: &mut BytesMut, channel: &Channel) {
    put_blob(out, channel.name.as_ref().map_or("", ChannelName::as_str).as_bytes());
    out.put_slice(&[u8::from(channel.presence), u8::from(channel.slow == Slow::Skip)]);
    put_option(out, channel.send_buffer.map(|bytes| bytes.get() as u64));
}

pub(crate) fn read_attributes(reader: &mut Reader, channel: &mut Channel) -> Option<()> {
    channel.name = match std::str::from_utf8(&reader.blob()?).ok()? {
        "" => None,
        text => Some(ChannelName::parse(text).ok()?),
    };
    channel.presence = reader.flag()?;
    channel.slow = if reader.flag()? { Slow::Skip } else { Slow::Close };
    if let Some(bytes) = reader.option()? {
        channel.send_buffer = Some(NonZeroUsize::new(bytes.try_into().unwrap_or(usize::MAX))?);
    }
    Some(())
}

/// Returns the oldest layout that can represent a queue. Each extends the one before it.
fn queue_kind(features: &QueueFeatures) -> u8 {
    match features {
        _ if *features == QueueFeatures::NONE => QUEUE,
        _ if features.needs_format_7() => QUEUE_WITH_GROUPS,
        _ if features.lease_limits != LeaseLimits::NONE => QUEUE_WITH_LIMITS,
        _ => QUEUE_WITH_FEATURES,
    }
}

/// Writes the settings of version 6.
pub(crate) fn put_storage_settings(out: &mut BytesMut, channel: &Channel) {
    out.put_slice(&[u8::from(channel.closable), u8::from(channel.is_durable())]);
    let Some(&Storage { key, partition, queue }) = channel.storage.as_deref() else { return };
    debug_assert_ne!(key, 0, "the storage key has not been drawn");
    out.put_u64_le(key);
    out.put_u16_le(partition);
    let Some(QueueSettings { lease_ms, attempts, backoff_ms, features }) = queue else { return out.put_u8(HISTORY) };
    let kind = queue_kind(&features);
    out.put_u8(kind);
    out.put_u64_le(lease_ms);
    out.put_u32_le(attempts.unwrap_or(0));
    out.put_u64_le(backoff_ms);
    if kind >= QUEUE_WITH_FEATURES {
        out.put_u32_le(features.group_limit);
        out.put_u8(u8::from(features.own_tasks));
        put_blob(out, features.dead_letters.as_ref().map_or("", ChannelText::as_str).as_bytes());
    }
    if kind >= QUEUE_WITH_LIMITS {
        let LeaseLimits { concurrency, rate } = features.lease_limits;
        for number in [concurrency, rate.map(|rate| rate.count), rate.map(|rate| rate.period_ms)] {
            out.put_u32_le(number.map_or(0, NonZeroU32::get));
        }
    }
    if kind == QUEUE_WITH_GROUPS {
        out.put_u8(features.is_unordered.into());
        out.put_u32_le(features.group_size.map_or(0, NonZeroU32::get));
    }
}

pub(crate) fn read_storage_settings(reader: &mut Reader, channel: &mut Channel) -> Option<()> {
    channel.closable = reader.flag()?;
    if reader.flag()? {
        let (key, partition) = (reader.u64().filter(|key| *key != 0)?, u16::from_le_bytes(reader.array()?));
        let queue = match reader.u8()? {
            HISTORY => None,
            QUEUE => Some(read_queue(reader)?),
            kind @ QUEUE_WITH_FEATURES..=QUEUE_WITH_GROUPS => Some(read_queue_with_features(reader, kind)?),
            _ => return None,
        };
        if queue.is_some() {
            channel.pattern = (channel.pattern == Pattern::PubSub).then_some(Pattern::WorkQueue)?;
        }
        channel.storage = Some(Arc::new(Storage { key, partition, queue }));
    }
    channel.has_storage_settings().then_some(())
}

/// Writes the fields of version 7.
pub(crate) fn put_revision(out: &mut BytesMut, channel: &Channel) {
    out.put_u32_le(channel.revision);
    out.put_u64_le(channel.creator.map_or(0, NonZeroU64::get));
}

pub(crate) fn read_revision(reader: &mut Reader, channel: &mut Channel) -> Option<()> {
    channel.revision = u32::from_le_bytes(reader.array()?);
    channel.creator = NonZeroU64::new(reader.u64()?);
    Some(())
}

/// Writes the settings of a feed, which needs version 7.
pub(crate) fn put_feed(out: &mut BytesMut, feed: &Feed) {
    let Events { message, occupancy, presence } = feed.events;
    out.put_u64_le(feed.key.0);
    out.put_slice(&[message.into(), occupancy.into(), presence.into(), feed.channels.len() as u8]);
    for pattern in &feed.channels {
        put_blob(out, pattern.to_string().as_bytes());
    }
}

pub(crate) fn read_feed(reader: &mut Reader, channel: &mut Channel) -> Option<()> {
    let key = FeedKey(reader.u64()?);
    let events = Events { message: reader.flag()?, occupancy: reader.flag()?, presence: reader.flag()? };
    let count = Some(usize::from(reader.u8()?)).filter(|count| (1..=PATTERNS_MAX).contains(count))?;
    let pattern = |_| {
        ChannelPattern::parse(str::from_utf8(&reader.blob()?).ok()?).ok().filter(|pattern| !pattern.has_placeholder())
    };
    channel.feed = Some(Arc::new(Feed { key, channels: (0..count).map(pattern).collect::<Option<_>>()?, events }));
    Some(())
}

/// Writes the stage of a conversion, which needs version 14. No storage key is 0.
pub(crate) fn put_conversion(out: &mut BytesMut, conversion: Conversion) {
    out.put_u64_le(conversion.key().unwrap_or(0));
}

pub(crate) fn read_conversion(reader: &mut Reader) -> Option<Conversion> {
    Some(NonZeroU64::new(reader.u64()?).map_or(Conversion::SEALED, Conversion::copying))
}

// The bits that say which optional parts `put_whole` has written.
const HAS_STORAGE_SETTINGS: u8 = 1;
const HAS_FEED: u8 = 2;
/// The bit is the whole setting.
const HAS_PRESENCE_STATE: u8 = 4;
/// Set for a shared channel. The bit is the whole setting.
const IS_SHARED: u8 = 8;
/// The bit is the whole setting.
const IS_CUSTOMIZED: u8 = 16;
const HAS_CONVERSION: u8 = 32;
const HAS_CHOSEN: u8 = 64;
/// The last part is a byte with the following bits.
const HAS_FLAGS: u8 = 128;
const IS_POSTPONED: u8 = 1;
const HAS_LEFT_QUOTA: u8 = 2;
const KNOWN_FLAGS: u8 = IS_POSTPONED | HAS_LEFT_QUOTA;

/// Writes all parts, for entries that only version 7 can read.
pub(crate) fn put_whole(out: &mut BytesMut, id: ChannelId, channel: &Channel) {
    // The fields with `_` are written by the functions below.
    let Properties {
        token: _,
        pattern: _,
        client_limit: _,
        timeout_ms: _,
        history: _,
        presence: _,
        presence_state,
        slow: _,
        send_buffer: _,
        closable: _,
        shared,
        storage: _,
        revision: _,
        is_customized,
        chosen,
        conversion,
        is_postponed,
        creator: _,
        has_left_quota,
        feed,
    } = &**channel;
    let flags = u8::from(*is_postponed) * IS_POSTPONED + u8::from(*has_left_quota) * HAS_LEFT_QUOTA;
    let parts = u8::from(channel.has_storage_settings()) * HAS_STORAGE_SETTINGS
        + u8::from(feed.is_some()) * HAS_FEED
        + u8::from(*presence_state) * HAS_PRESENCE_STATE
        + u8::from(*shared) * IS_SHARED
        + u8::from(*is_customized) * IS_CUSTOMIZED
        + u8::from(conversion.is_some()) * HAS_CONVERSION
        + u8::from(*chosen != Chosen::NONE) * HAS_CHOSEN
        + u8::from(flags != 0) * HAS_FLAGS;
    out.put_slice(&[base_version(channel), parts]);
    put_channel(out, id, channel);
    put_attributes(out, channel);
    if channel.has_storage_settings() {
        put_storage_settings(out, channel);
    }
    put_revision(out, channel);
    if let Some(feed) = feed {
        put_feed(out, feed);
    }
    if let Some(conversion) = conversion {
        put_conversion(out, *conversion);
    }
    if *chosen != Chosen::NONE {
        out.put_u8(chosen.bits());
    }
    if flags != 0 {
        out.put_u8(flags);
    }
}

pub(crate) fn read_whole(reader: &mut Reader) -> Option<(ChannelId, Channel)> {
    let since = reader.u8()?;
    let parts = reader.u8()?;
    let (id, mut channel) = read_channel(reader, since)?;
    read_attributes(reader, &mut channel)?;
    channel.presence_state = parts & HAS_PRESENCE_STATE != 0;
    channel.shared = parts & IS_SHARED != 0;
    if parts & HAS_STORAGE_SETTINGS != 0 {
        read_storage_settings(reader, &mut channel)?;
    }
    read_revision(reader, &mut channel)?;
    if parts & HAS_FEED != 0 {
        read_feed(reader, &mut channel)?;
    }
    channel.is_customized = parts & IS_CUSTOMIZED != 0;
    if parts & HAS_CONVERSION != 0 {
        channel.conversion = Some(read_conversion(reader)?);
    }
    if parts & HAS_CHOSEN != 0 {
        channel.chosen = read_chosen(reader)?;
    }
    if parts & HAS_FLAGS != 0 {
        let flags = reader.u8().filter(|flags| *flags != 0 && flags & !KNOWN_FLAGS == 0)?;
        channel.is_postponed = flags & IS_POSTPONED != 0;
        channel.has_left_quota = flags & HAS_LEFT_QUOTA != 0;
    }
    Some((id, channel))
}

pub(crate) fn read_chosen(reader: &mut Reader) -> Option<Chosen> {
    Chosen::from_bits(reader.u8()?).filter(|chosen| *chosen != Chosen::NONE)
}

fn read_queue(reader: &mut Reader) -> Option<QueueSettings> {
    let (lease_ms, attempts) = (reader.u64()?, u32::from_le_bytes(reader.array()?));
    Some(QueueSettings {
        lease_ms,
        attempts: (attempts > 0).then_some(attempts),
        backoff_ms: reader.u64()?,
        features: QueueFeatures::NONE,
    })
}

fn read_lease_limits(reader: &mut Reader) -> Option<LeaseLimits> {
    let mut number = || Some(NonZeroU32::new(u32::from_le_bytes(reader.array()?)));
    match (number()?, number()?, number()?) {
        (concurrency, Some(count), Some(period_ms)) => {
            Some(LeaseLimits { concurrency, rate: Some(Rate { count, period_ms }) })
        }
        (concurrency, None, None) => Some(LeaseLimits { concurrency, rate: None }),
        _ => None,
    }
}

fn read_queue_with_features(reader: &mut Reader, kind: u8) -> Option<QueueSettings> {
    let (queue, group_limit, own_tasks) = (read_queue(reader)?, u32::from_le_bytes(reader.array()?), reader.flag()?);
    let dead_letters = match std::str::from_utf8(&reader.blob()?).ok()? {
        "" => None,
        text => Some(ChannelText::parse(text)?),
    };
    let lease_limits = if kind >= QUEUE_WITH_LIMITS { read_lease_limits(reader)? } else { LeaseLimits::NONE };
    let mut features = QueueFeatures { group_limit, own_tasks, dead_letters, lease_limits, ..QueueFeatures::NONE };
    if kind == QUEUE_WITH_GROUPS {
        features.is_unordered = reader.flag()?;
        features.group_size = NonZeroU32::new(u32::from_le_bytes(reader.array()?));
    }
    (queue_kind(&features) == kind).then_some(QueueSettings { features, ..queue })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_channel_of_a_later_version_may_have_a_history_or_none() {
        let half = Retention { bytes: 0, ..Retention::default() };
        for (history, read) in
            [(None, Some(None)), (Some(Retention::default()), Some(Some(Retention::default()))), (Some(half), None)]
        {
            let mut out = BytesMut::new();
            put_retention(&mut out, history);
            assert_eq!(read_retention(&mut Reader::new(out.freeze())), read);
        }
    }
}
