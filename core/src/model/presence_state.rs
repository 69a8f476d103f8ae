//! Presence state: a small JSON value that a connection attaches to its presence on one channel.

use std::fmt;
use std::sync::Arc;

use crate::auth::grant::Denied;

/// The largest state, in bytes of JSON.
pub(crate) const STATE_BYTES_MAX: usize = 1 << 10;

/// The JSON text of a state. `None` stands for `null`, which means no state.
pub(crate) type StateValue = Option<Arc<str>>;

/// Identifies a subscription to the other subscribers of its channel. It reveals nothing about the client id.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct MemberId(pub(crate) u64);

impl fmt::Display for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl serde::Serialize for MemberId {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// The state of one member. The shards of a node share the value.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct State {
    pub(crate) id: MemberId,
    pub(crate) value: StateValue,
}

impl State {
    pub(crate) fn text_bytes(&self) -> usize {
        self.value.as_deref().map_or(0, str::len)
    }
}

/// Why a state was not set.
#[derive(Debug)]
pub(crate) enum StateError {
    /// The JWT has ended or lacks `send`, or the backend must be asked first.
    Denied(Denied),
    /// The channel lacks `presenceState`.
    NotEnabled,
    NotSubscribed,
    MemoryExhausted,
}
