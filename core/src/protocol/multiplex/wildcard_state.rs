//! The state of one wildcard subscription, such as `room:*`. Its *snapshot* is the latest message of each matching channel.

use crate::base::name::segments;
use crate::broker::bus::interface::Key;
use crate::model::name::ChannelName;

/// What a subscriber is sent while its connection has a backlog.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Flow {
    Live,
    /// Messages are dropped. If there were any, the subscriber gets a `gap` event when it has caught up.
    Dropping {
        has_lost: bool,
    },
}

/// A wildcard subscription.
#[derive(Debug)]
pub(super) struct Wildcard {
    pub(super) pattern: ChannelName,
    pub(super) key: Key,
    /// The pending `subscribe` request. `None` once the subscription is open.
    pub(super) request: Option<Key>,
    /// Whether the subscriber's access rule excludes names with more segments than the pattern, as the rule `device:{sub}:*` does.
    pub(super) is_partly_covered: bool,
    /// Whether such a name has been reported to the operator.
    pub(super) has_reported_withheld: bool,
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

    /// Returns whether a message or an event may be sent now. If not, records the loss.
    pub(super) fn accept(&mut self) -> bool {
        if let Flow::Dropping { has_lost } = &mut self.flow {
            *has_lost = true;
        }
        self.flow == Flow::Live
    }
}
