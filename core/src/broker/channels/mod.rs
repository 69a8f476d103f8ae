//! The lifecycle of a channel in the catalogue: its creation, changes, statistics, expiry and removal.

pub(super) mod acknowledgements;
pub(super) mod changes;
pub(super) mod creations;
pub(super) mod definitions;
pub(super) mod expiry;
pub(super) mod namespace_check;
pub(super) mod removals;
pub(super) mod statistics;
pub(super) mod unused;
pub(super) mod updates;
