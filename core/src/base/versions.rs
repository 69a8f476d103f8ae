//! The features that need a newer cluster protocol than `settings::PROTOCOL_MIN`. Each is used once the nodes that it needs support it.
//!
//! When `PROTOCOL_MIN` reaches a version, delete its constants and their checks. Move those that label stored records to `record/versions`.

/// The conversion of a channel to a durable one with its history (`Command::Convert` and `Operation::Import`).
pub(crate) const COPYING_SINCE: u8 = 14;
/// What a request has changed in a channel's settings (`Properties::is_customized` and `Properties::chosen`).
pub(crate) const CUSTOMIZED_SINCE: u8 = 14;
/// A retry on a channel without a history reserves its key on the other nodes (`KeyMessage`).
pub(crate) const KEY_RESERVATIONS_SINCE: u8 = 14;
/// A node that stops without a successor waits for the feeds and webhooks of all shards (`Unicast::Flush`).
pub(crate) const FLUSHES_SINCE: u8 = 14;
/// The stored markers by which a durable feed learns that sources in memory were lost.
pub(crate) const FEED_MARKERS_SINCE: u8 = 14;
/// Storage format 8: the priorities of tasks, the pause, cancel and list of groups, `asOf`, `ScheduleChange::Define`, and longer
/// names of schedules.
pub(crate) const GROUP_CONTROLS_SINCE: u8 = 14;
