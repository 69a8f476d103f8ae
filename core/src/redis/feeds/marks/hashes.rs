//! The keys of the hashes with a shared feed's *marks*, which record the source channels that have messages to copy. A script can only
//! reach the keys of one slot, so in Redis Cluster a feed has one hash per slot.

use std::sync::LazyLock;

use crate::base::name::ChannelName;
use crate::model::feed::FeedKey;
use crate::redis::connections::slots::{SLOTS, slot_of};
use crate::redis::state::context::Context;
use crate::redis::wire::scripts::REVOCATIONS_TAG;

/// A hash tag for each slot. The numbers below [`SLOTS`], written with the digits `@` to `O`, are all in different slots.
static TAGS: LazyLock<Vec<[u8; 4]>> = LazyLock::new(|| {
    let mut tags = vec![[0; 4]; SLOTS.into()];
    for number in 0..SLOTS {
        let tag = [12, 8, 4, 0].map(|shift| b'@' + (number >> shift & 15) as u8);
        if let Some(entry) = tags.get_mut(usize::from(slot_of(text(&tag)))) {
            *entry = tag;
        }
    }
    tags
});

fn text(tag: &[u8; 4]) -> &str {
    str::from_utf8(tag).unwrap_or_default()
}

/// A hash tag in this slot. Without a cluster, all slots have the same one.
pub(in crate::redis) fn tag_in_slot(cx: &Context, slot: u16) -> &'static str {
    if cx.topology.is_cluster() { TAGS.get(usize::from(slot)).map_or("", text) } else { REVOCATIONS_TAG }
}

/// The tag of the hash that a script can reach together with the keys of this tag.
fn tag_beside(cx: &Context, tag: &str) -> &'static str {
    tag_in_slot(cx, slot_of(tag))
}

pub(in crate::redis) fn key(cx: &Context, feed: FeedKey, tag: &str) -> String {
    format!("{}:marks:{:016x}", cx.scripts.key(tag), feed.0)
}

/// The hashes in which a history can have a mark, one for each of its feeds.
pub(in crate::redis) fn hashes_of_source(cx: &Context, name: &ChannelName) -> Vec<String> {
    let feeds = cx.definitions.feeds_of(name).into_iter();
    feeds.map(|feed| key(cx, feed, tag_beside(cx, cx.scripts.history_tag(name)))).collect()
}

/// The tags of all hashes of a feed.
pub(in crate::redis) fn tags(cx: &Context) -> Vec<&'static str> {
    let slots = || TAGS.iter().step_by(cx.slot_stride.into());
    if cx.topology.is_cluster() { slots().map(text).collect() } else { vec![REVOCATIONS_TAG] }
}

/// The feed and the tag of a hash.
pub(in crate::redis) fn parse(cx: &Context, key: &str) -> Option<(FeedKey, &'static str)> {
    let (tagged, feed) = key.rsplit_once(":marks:")?;
    Some((FeedKey(u64::from_str_radix(feed, 16).ok()?), tag_beside(cx, cx.scripts.tag_in(tagged)?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_slot_has_a_tag() {
        assert!(TAGS.iter().map(|tag| slot_of(text(tag))).eq(0..SLOTS));
    }
}
