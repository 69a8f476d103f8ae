//! The channel settings that the released [`Channel`](super::catalogue::Channel) has no fields for.

use super::pattern::Pattern;
use crate::base::random::Random;

/// The name of the pattern that is stored as pub-sub with [`QueueSettings`].
pub(crate) const WORK_QUEUE: &str = "work-queue";
/// The smallest `sendBuffer` in bytes.
pub(crate) const SEND_BUFFER_MIN: usize = 4 << 10;
/// The default `sendBuffer` of a channel that skips messages.
const SKIP_BUFFER_DEFAULT: usize = 64 << 10;

/// What happens to a subscriber that exceeds the channel's send buffer.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) enum Slow {
    /// It continues from the history, or is closed if there is none.
    #[default]
    Close,
    /// Only the newest message is held for it.
    Skip,
}

impl Slow {
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Slow::Close => "close",
            Slow::Skip => "skip",
        }
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        [Slow::Close, Slow::Skip].into_iter().find(|slow| slow.as_str().eq_ignore_ascii_case(text))
    }
}

/// How a work queue leases and retries its tasks. Its `size` and `bytes` are those of the channel's history.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct QueueSettings {
    pub(crate) lease_ms: u64,
    /// The number of failed attempts after which a task is a dead letter, or `None` for no limit.
    pub(crate) attempts: Option<u32>,
    pub(crate) backoff_ms: u64,
}

/// Where a durable channel's data is stored.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct Storage {
    /// Identifies the data, because channel ids are reused. It is 0 only before [`ChannelExtras::with_storage_key`].
    pub(crate) key: u64,
    pub(crate) partition: u16,
    /// `None` for a durable history.
    pub(crate) queue: Option<QueueSettings>,
}

/// The settings `presence`, `slow`, `sendBuffer`, `closable`, `durable` and `queue`.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct ChannelExtras {
    pub(crate) presence: bool,
    pub(crate) slow: Slow,
    /// In bytes, or `None` for the default.
    pub(crate) send_buffer: Option<usize>,
    pub(crate) closable: bool,
    /// `None` unless the channel is durable.
    pub(crate) storage: Option<Storage>,
}

impl ChannelExtras {
    /// Whether the channel is closable or durable, which older nodes cannot represent.
    pub(crate) fn has_storage_settings(&self) -> bool {
        self.closable || self.storage.is_some()
    }

    /// `None` unless the channel is a work queue.
    pub(crate) fn queue(&self) -> Option<QueueSettings> {
        self.storage?.queue
    }

    /// The pattern that clients see, given the stored one.
    pub(crate) fn pattern_name(&self, stored: Pattern) -> &'static str {
        if self.queue().is_some() { WORK_QUEUE } else { stored.as_str() }
    }

    /// Draws the storage key of a new durable channel.
    #[must_use]
    pub(crate) fn with_storage_key(self, random: &mut Random) -> Self {
        ChannelExtras { storage: self.storage.map(|storage| Storage { key: random.bits().max(1), ..storage }), ..self }
    }

    /// The send buffer that applies on a node whose `WRS_SEND_BUFFER` is `node_max`.
    pub(crate) fn send_buffer_bytes(self, node_max: usize) -> usize {
        let default = if self.slow == Slow::Skip { SKIP_BUFFER_DEFAULT } else { node_max };
        self.send_buffer.unwrap_or(default).min(node_max)
    }
}
