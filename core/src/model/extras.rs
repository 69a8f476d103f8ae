//! The channel settings that the released [`Channel`](super::catalogue::Channel) has no fields for.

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

/// The settings `presence`, `slow` and `sendBuffer`.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct ChannelExtras {
    pub(crate) presence: bool,
    pub(crate) slow: Slow,
    /// In bytes, or `None` for the default.
    pub(crate) send_buffer: Option<usize>,
}

impl ChannelExtras {
    /// The send buffer that applies on a node whose `WRS_SEND_BUFFER` is `node_max`.
    pub(crate) fn send_buffer_bytes(self, node_max: usize) -> usize {
        let default = if self.slow == Slow::Skip { SKIP_BUFFER_DEFAULT } else { node_max };
        self.send_buffer.unwrap_or(default).min(node_max)
    }
}
