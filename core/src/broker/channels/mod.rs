//! The lifecycle of a channel in the catalogue: its opening, definition, changes, statistics, expiry and deletion.

pub(super) mod acknowledgements;
pub(super) mod changes;
pub(super) mod conversions;
pub(super) mod copies;
pub(crate) mod define;
pub(crate) mod delete;
pub(super) mod expiry;
pub(super) mod fence_requests;
pub(super) mod fencing;
pub(super) mod namespace_check;
pub(crate) mod open;
pub(super) mod removals;
pub(super) mod statistics;
pub(super) mod unused;
pub(super) mod updates;

use super::bus::Bus;
use super::bus::control::ControlRequests;
use super::bus::interface::Tag;
use super::bus::relays::RelayRequests;
use crate::model::name::ChannelName;
use crate::users::namespaces::Namespaces;
use open::{Opener, Openings};

/// The other parts of the broker that definitions and deletions use.
pub(super) struct Parts<'a> {
    pub(super) control: &'a mut ControlRequests,
    pub(super) relays: &'a mut RelayRequests,
    pub(super) openings: &'a mut Openings,
    pub(super) namespaces: &'a Namespaces,
}

impl Parts<'_> {
    /// `Notification::Opened` follows.
    pub(super) fn open(&mut self, bus: &mut Bus, tag: Tag, name: &ChannelName, opener: Opener) {
        self.openings.add(bus, tag, name, opener);
        self.openings.advance(bus, self.control, self.namespaces);
    }
}
