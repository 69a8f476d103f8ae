//! Merges the `cache_miss` webhooks of a channel, so that many new subscribers do not make the backend refill the cache many times.
//!
//! Each shard passes its misses to the shard that stores the channel's last event on the same node.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};

use crate::base::id::ChannelId;
use crate::base::time::Time;
use crate::wire::compact::{Reader, put_channel, put_number};

/// How long after a reported miss further misses of the channel are not reported.
const MERGE_WINDOW: Duration = Duration::from_secs(3);
/// The most channels that a shard remembers. Beyond that, the oldest window ends early.
const CHANNELS_MAX: usize = 4_096;
/// The first byte of a [`CacheMiss`] in a `Mail::Word`.
const TAG: u8 = 0x61;

/// The message from a shard with new subscribers. It never leaves the node, so the app's index is valid at its destination.
#[derive(Debug)]
pub(super) struct CacheMiss {
    pub(super) app: usize,
    pub(super) channel: ChannelId,
    pub(super) name: String,
}

impl CacheMiss {
    pub(super) fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        out.put_u8(TAG);
        put_number(&mut out, self.app as u64);
        put_channel(&mut out, self.channel);
        out.put_slice(self.name.as_bytes());
        out.freeze()
    }

    /// Returns `None` if the bytes are a different message.
    pub(super) fn decode(bytes: Bytes) -> Option<Self> {
        let mut reader = Reader::new(bytes);
        reader.byte().filter(|tag| *tag == TAG)?;
        let (app, channel) = (reader.size()?, reader.channel()?);
        Some(CacheMiss { app, channel, name: String::from_utf8(reader.rest().to_vec()).ok()? })
    }
}

/// The channels whose miss was reported recently.
#[derive(Debug, Default)]
pub(super) struct RecentMisses {
    channels: BTreeSet<ChannelId>,
    /// The end of each channel's window, in order.
    windows: VecDeque<(Time, ChannelId)>,
}

impl RecentMisses {
    /// Records a miss. Returns false if it is merged with an earlier one.
    pub(super) fn insert(&mut self, now: Time, channel: ChannelId) -> bool {
        while let Some(&(end, oldest)) = self.windows.front()
            && (end <= now || self.windows.len() >= CHANNELS_MAX)
        {
            self.windows.pop_front();
            self.channels.remove(&oldest);
        }
        let is_new = self.channels.insert(channel);
        if is_new {
            self.windows.push_back((now + MERGE_WINDOW, channel));
        }
        is_new
    }
}
