//! The features that need a newer cluster protocol than `settings::PROTOCOL_MIN`. Each is used once the nodes that it needs support it.
//!
//! When `PROTOCOL_MIN` reaches a version, delete its constants and their checks. Move those that label stored records to `record/versions`.

/// The conversion of a channel to a durable one (`Command::Convert`).
pub(crate) const CONVERSIONS_SINCE: u8 = 13;
/// A webhook continues in the log from before a restore (`Request::ReadEarlierLog`).
pub(crate) const EARLIER_LOGS_SINCE: u8 = 13;
/// Escapes in names and groups. They also need this version on all relays, if the channel is shared.
pub(crate) const ESCAPES_SINCE: u8 = 13;
/// Storage format 7: timers on the wall clock, unordered queues, `groupSize`, pauses that end by themselves, and stored schedules.
pub(crate) const FORMAT_7_SINCE: u8 = 13;
/// The assignment of only the first messages of a burst (`AssignmentRule::Pull` and `Request`).
pub(crate) const PARTIAL_ASSIGNMENTS_SINCE: u8 = 13;
/// A retry on a channel without a history reserves its key on the other nodes (`KeyMessage`).
pub(crate) const KEY_RESERVATIONS_SINCE: u8 = 14;
/// A node that stops without a successor waits for the feeds and webhooks of all shards (`Unicast::Flush`).
pub(crate) const FLUSHES_SINCE: u8 = 14;
/// The stored markers by which a durable feed learns that sources in memory were lost.
pub(crate) const FEED_MARKERS_SINCE: u8 = 14;
