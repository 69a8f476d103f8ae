//! A write-back cache of channel headers. What it holds affects no result.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::header::{Content, Header, QueueExtra};
use super::keys::{Key, Space};
use super::map::{Map, Result};
use super::rows;
use crate::protocol::ChannelKey;

/// The most cached headers, which take about 10 MiB. Tests use few channels and must evict too.
const HEADERS_MAX: usize = if cfg!(test) { 2 } else { 32_768 };

/// Holds the headers that have changed since the last flush. A channel without a row has the default header.
#[derive(Default)]
pub(super) struct HeaderCache {
    changed: BTreeMap<ChannelKey, Header>,
}

fn key(channel: ChannelKey) -> Key {
    Key::new(Space::Headers).with(channel.0)
}

fn write(map: &mut dyn Map, channel: ChannelKey, header: &Header) -> Result<()> {
    match header.queue_extra() {
        _ if *header == Header::default() => map.remove(&key(channel)),
        extra if extra == QueueExtra::default() => rows::put(map, &key(channel), header, &[]),
        // An optional field can be omitted only if nothing follows it.
        extra => {
            rows::put(map, &key(channel), &(Header { extension: None, ..*header }, header.extension, Some(extra)), &[])
        }
    }
}

fn read(map: &dyn Map, channel: ChannelKey) -> Result<Header> {
    #[derive(Deserialize, Default)]
    struct Stored(Header, #[serde(deserialize_with = "rows::trailing")] Option<QueueExtra>);

    let Stored(mut header, extra) = rows::get(map, &key(channel))?.unwrap_or_default();
    if let (Content::Queue(queue), Some(extra)) = (&mut header.content, extra) {
        queue.extra = extra;
    }
    Ok(header)
}

impl HeaderCache {
    pub(super) fn get(&self, map: &dyn Map, channel: ChannelKey) -> Result<Header> {
        match self.changed.get(&channel) {
            Some(header) => Ok(*header),
            None => read(map, channel),
        }
    }

    pub(super) fn set(&mut self, map: &mut dyn Map, channel: ChannelKey, header: Header) -> Result<()> {
        self.changed.insert(channel, header);
        if self.changed.len() <= HEADERS_MAX {
            return Ok(());
        }
        // Channel keys are random, so evicting the neighbour is random eviction.
        let neighbour = self.changed.range(..channel).next_back().or(self.changed.last_key_value());
        match neighbour.map(|(channel, _)| *channel).and_then(|channel| self.changed.remove_entry(&channel)) {
            Some((channel, header)) if !mutant!(EvictsUnwritten) => write(map, channel, &header),
            _ => Ok(()),
        }
    }

    pub(super) fn flush(&mut self, map: &mut dyn Map) -> Result<()> {
        std::mem::take(&mut self.changed).iter().try_for_each(|(channel, header)| write(map, *channel, header))
    }
}
