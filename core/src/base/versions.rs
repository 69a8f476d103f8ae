//! The features that need a newer cluster protocol than `settings::PROTOCOL_MIN`. Each is used once the nodes that it needs support it.
//!
//! When `PROTOCOL_MIN` reaches a version, delete its constants and their checks. Move those that label stored records to `record/versions`.

/// Storage format 9, in which a task that has started outlives a replacement and the cancellation of its group.
pub(crate) const FORMAT_9_SINCE: u8 = 15;
/// The lists of connections and refusals can be searched by a part of a user's name (`RowFilter::search`).
pub(crate) const USER_SEARCH_SINCE: u8 = 15;
/// The paused groups of a queue can be listed in pages (`GroupQuery::PausedAfter`).
pub(crate) const GROUP_PAGES_SINCE: u8 = 15;
/// An idle channel that does not expire leaves the quota of its creator (`Properties::has_left_quota`).
pub(crate) const LEAVING_QUOTA_SINCE: u8 = 15;
/// A conversion can end with the channel still in memory (`Channel::unsealed` and `Properties::is_postponed`).
pub(crate) const UNSEALING_SINCE: u8 = 15;
/// The id by which an installation owns an outbox table (`Command::Identify`).
pub(crate) const INSTALLATIONS_SINCE: u8 = 15;
/// An operator can make every node erase its deleted data (`Operation::Erase`).
pub(crate) const ERASURES_SINCE: u8 = 15;
