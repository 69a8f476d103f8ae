//! Admits subscribers, and tracks publishes until they have a receipt. The bridge is a publisher too.

pub(super) mod bridge;
pub(crate) mod multicast;
pub(crate) mod publishes;
pub(super) mod subscriptions;
