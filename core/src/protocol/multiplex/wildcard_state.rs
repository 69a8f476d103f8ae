//! What a multiplexed connection keeps for each of its wildcards.

use crate::base::name::segments;
use crate::broker::bus::interface::Key;
use crate::model::name::ChannelName;

/// What a subscriber is sent while its connection has a backlog.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Flow {
    Live,
    /// Nothing. It gets a gap when it has caught up, if anything was dropped.
    Dropping {
        has_lost: bool,
    },
}

/// A wildcard subscription.
#[derive(Debug)]
pub(super) struct Wildcard {
    pub(super) pattern: ChannelName,
    pub(super) key: Key,
    /// The request that waits until it is open.
    pub(super) request: Option<Key>,
    /// Whether its right leaves out names with more segments than the pattern, as the rule `device:{sub}:*` does.
    pub(super) is_partly_covered: bool,
    pub(super) echo: bool,
    pub(super) has_snapshots: bool,
    /// Whether its snapshot waits for room on the connection.
    pub(super) awaits_room: bool,
    pub(super) send_buffer: usize,
    pub(super) closes_when_slow: bool,
    pub(super) flow: Flow,
}

impl Wildcard {
    pub(super) fn is_open(&self) -> bool {
        self.request.is_none()
    }

    /// Whether the subscriber needs a right of its own for a matching name.
    pub(super) fn needs_right_for(&self, name: &ChannelName) -> bool {
        self.is_partly_covered && segments(name.as_str()).count() > segments(self.pattern.as_str()).count()
    }

    /// Whether it waits for the connection to drain.
    pub(super) fn is_waiting(&self) -> bool {
        self.awaits_room || self.flow != Flow::Live
    }

    /// Returns whether it is sent a message or an event now. Otherwise that counts as lost.
    pub(super) fn accept(&mut self) -> bool {
        if let Flow::Dropping { has_lost } = &mut self.flow {
            *has_lost = true;
        }
        self.flow == Flow::Live
    }
}
