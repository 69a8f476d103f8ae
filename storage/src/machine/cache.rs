//! A write-back cache of channel headers. What it holds affects no result.

use std::collections::BTreeMap;

use super::header::Header;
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
    if *header == Header::default() { map.remove(&key(channel)) } else { rows::put(map, &key(channel), header, &[]) }
}

impl HeaderCache {
    pub(super) fn get(&self, map: &dyn Map, channel: ChannelKey) -> Result<Header> {
        match self.changed.get(&channel) {
            Some(header) => Ok(*header),
            None => Ok(rows::get(map, &key(channel))?.unwrap_or_default()),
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
