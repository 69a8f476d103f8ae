//! The version of the cluster protocol that introduced each feature. A feature is used once the nodes that it needs support it.
//!
//! `settings::PROTOCOL` is the newest version. A released number never changes.

/// Histories.
pub(crate) const HISTORIES_SINCE: u8 = 2;
/// Webhooks.
pub(crate) const WEBHOOKS_SINCE: u8 = 2;
/// The version of the cluster protocol that scoped tokens need.
pub const SCOPED_TOKENS_SINCE: u8 = 2;

/// The messages about ephemeral channels.
pub(crate) const EPHEMERAL_SINCE: u8 = 3;

/// The handover of a stopping node, and the replication reports.
pub(crate) const HANDOVER_SINCE: u8 = 4;

/// Channel names, `presence`, `slow`, `sendBuffer` and revocations.
pub(crate) const APPS_SINCE: u8 = 5;

/// Closable and durable channels.
pub(crate) const STORAGE_SINCE: u8 = 6;
/// The reports of a channel's use (`Unicast::Usage`).
pub(crate) const USAGE_SINCE: u8 = 6;

/// Changes of settings, quotas and feeds.
pub(crate) const UPDATES_SINCE: u8 = 7;
/// The management of tasks, groups and push delivery.
pub(crate) const TASKS_SINCE: u8 = 7;
/// The key for the leases of work queues.
pub(crate) const LEASE_KEY_SINCE: u8 = 7;
/// `presenceState`.
pub(crate) const PRESENCE_STATE_SINCE: u8 = 7;
/// Shared channels.
pub(crate) const SHARED_SINCE: u8 = 7;
/// Wildcards.
pub(crate) const WILDCARDS_SINCE: u8 = 7;
/// Rechecks of rights (`Unicast::Recheck`).
pub(crate) const RECHECKS_SINCE: u8 = 7;
/// The summaries of nodes (`Unicast::Summary`).
pub(crate) const SUMMARY_SINCE: u8 = 7;
/// A link's window, and its frames `PART` and `URGENT`.
pub(crate) const PRIORITY_SINCE: u8 = 7;

/// Listing, cancelling and retrying the tasks of one group.
pub(crate) const GROUP_FILTERS_SINCE: u8 = 8;
/// Changes of `presence`, `presenceState` and `closable`.
pub(crate) const FEATURE_UPDATES_SINCE: u8 = 8;
/// Storing a batch with a key for each message, and a feed's records together with their messages.
pub(crate) const APPEND_OPTIONS_SINCE: u8 = 8;

/// The records of publishers.
pub(crate) const RECORDS_SINCE: u8 = 9;
/// Several writes to the store in one message (`Input::Writes`).
pub(crate) const BATCHES_SINCE: u8 = 9;

/// Pauses, limits on leases, replacements, schedules and totals.
pub(crate) const CONTROLS_SINCE: u8 = 10;

/// Storage format 5, with lost leases, schedules by their names, and the records of tasks.
pub(crate) const FORMAT_5_SINCE: u8 = 11;

/// Storage format 6, which changes how records are evicted, and tracks the failures of a queue.
pub(crate) const FORMAT_6_SINCE: u8 = 12;
/// A cap on the bytes of a page.
pub(crate) const PAGE_CAPS_SINCE: u8 = 12;
/// The fences around an expiry (`Unicast::Fence`).
pub(crate) const FENCES_SINCE: u8 = 12;
/// A `LinkMessage::Live` for no shard. The releases before 0.10 ignore it.
pub(crate) const WAKE_UPS_SINCE: u8 = 12;

/// The conversion of a channel to a durable one (`Command::Convert`).
pub(crate) const CONVERSIONS_SINCE: u8 = 13;
/// A webhook continues in the log from before a restore (`Request::ReadEarlierLog`).
pub(crate) const EARLIER_LOGS_SINCE: u8 = 13;
/// The assignment of only the first messages of a burst (`AssignmentRule::Pull` and `Request`).
pub(crate) const PARTIAL_ASSIGNMENTS_SINCE: u8 = 13;
