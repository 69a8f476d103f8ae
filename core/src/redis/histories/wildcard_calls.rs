//! The Redis calls for wildcard subscriptions, which list the matching channels and read the latest message (*value*) of each. It also
//! decodes what `watch.lua` and `latest.lua` publish.

use bytes::Buf;
use wrs_storage::protocol::Cursor;

use crate::base::name::{ChannelName, SEPARATOR};
use crate::codec::frame;
use crate::peer_message::watch::{NamedValue, WatchMessage};
use crate::redis::wire::layout::wildcard_tag;
use crate::redis::wire::scripts::{Call, NUMBER_MAX, Reply, Script, Scripts, decode_notification};

static LATEST: Script = Script::new(concat!(
    include_str!("../lua/replication.lua"),
    include_str!("../lua/header.lua"),
    include_str!("../lua/latest.lua")
));

/// The first `count` names after `after` whose first segments are `prefix`.
pub(in crate::redis) fn names(
    scripts: &Scripts,
    namespace: &str,
    prefix: &str,
    after: Option<&ChannelName>,
    count: usize,
) -> Call {
    let [_, key] = scripts.sets_of(&wildcard_tag(namespace));
    let from = after.map_or_else(|| format!("({prefix}{SEPARATOR}"), |name| format!("({name}"));
    // The semicolon follows the separator in ASCII.
    Call::of(&["ZRANGE", &key, &from, &format!("({prefix};"), "BYLEX", "LIMIT", "0", &count.to_string()])
}

pub(in crate::redis) fn decode_names(reply: &Reply) -> Option<Vec<ChannelName>> {
    reply.items()?.iter().map(|name| ChannelName::parse(name.text()?).ok()).collect()
}

/// The result arrives on `topic`. A name stays in the namespace's sets until its message is older than `highest_ttl_ms`.
pub(in crate::redis) fn latest(
    scripts: &Scripts,
    namespace: &str,
    names: &[ChannelName],
    (topic, serial): (&str, u64),
    (ttl_ms, bytes_max): (u64, usize),
    highest_ttl_ms: u64,
) -> Call {
    let histories = names.iter().map(|name| scripts.history_key(name));
    let keys: Vec<_> = histories.chain(scripts.sets_of(&wildcard_tag(namespace))).collect();
    let mut call = LATEST.call(&keys.iter().map(String::as_str).collect::<Vec<_>>());
    call.add([topic]);
    call.add([serial, ttl_ms.min(NUMBER_MAX), bytes_max as u64, highest_ttl_ms.min(NUMBER_MAX)]);
    call
}

fn take_prefixed<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = bytes.try_get_u32().ok()? as usize;
    bytes.split_off(..length)
}

/// Decodes a notification on the topic of a namespace.
pub(in crate::redis) fn decode_change(mut payload: &[u8]) -> Option<Vec<WatchMessage>> {
    let name = ChannelName::parse(str::from_utf8(take_prefixed(&mut payload)?).ok()?).ok()?;
    if payload.is_empty() {
        return Some(vec![WatchMessage::Removed(name)]);
    }
    let notification = decode_notification(payload)?;
    let mut next = notification.before;
    let appended = notification.batches.into_iter().map(|batch| {
        let offset = next.offset + frame::count(&batch.frames.0) as u64;
        let before = std::mem::replace(&mut next, Cursor { offset, ..notification.before });
        WatchMessage::Appended { name: name.clone(), before, batch }
    });
    Some(appended.collect())
}

/// Splits the serial of its request from a result of `latest.lua`.
pub(in crate::redis) fn decode_serial(mut payload: &[u8]) -> Option<(u64, &[u8])> {
    Some((payload.try_get_f64().ok()? as u64, payload))
}

/// Returns the values in the rest of that result, and the names that were not examined.
pub(in crate::redis) fn decode_latest(
    mut payload: &[u8],
    names: &[ChannelName],
) -> Option<(Vec<NamedValue>, Vec<ChannelName>)> {
    let (examined, rest) = names.split_at_checked(payload.try_get_u32().ok()? as usize)?;
    let mut values = Vec::new();
    while !payload.is_empty() {
        let name = examined.get(payload.try_get_u32().ok()? as usize)?.clone();
        let mut message = decode_notification(take_prefixed(&mut payload)?)?;
        values.push(NamedValue { name, before: message.before, batch: message.batches.pop()? });
    }
    Some((values, rest.to_vec()))
}
