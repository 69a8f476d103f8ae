//! The protocol version that introduced each kind of record.
//!
//! Log entries, snapshots and backups start with the highest of these that their contents need, and decoding checks that byte. The
//! numbers are therefore part of the stored format, and never change.

/// Channels without further settings, and the cluster's members.
pub(crate) const FIRST_VERSION: u8 = 1;
pub(crate) const HISTORIES_SINCE: u8 = 2;
pub(crate) const WEBHOOKS_SINCE: u8 = 2;
pub(crate) const SCOPED_TOKENS_SINCE: u8 = 2;
/// Nodes that are stopping.
pub(crate) const HANDOVER_SINCE: u8 = 4;
/// Channel names, `presence`, `slow`, `sendBuffer` and revocations.
pub(crate) const APPS_SINCE: u8 = 5;
/// Closable and durable channels, and the options of webhooks.
pub(crate) const STORAGE_SINCE: u8 = 6;
/// Changes of settings, the creator of a channel, and feeds.
pub(crate) const UPDATES_SINCE: u8 = 7;
/// The further settings of work queues, and push delivery.
pub(crate) const TASKS_SINCE: u8 = 7;
pub(crate) const PRESENCE_STATE_SINCE: u8 = 7;
pub(crate) const SHARED_SINCE: u8 = 7;
/// Changes of `presence`, `presenceState` and `closable`.
pub(crate) const FEATURE_UPDATES_SINCE: u8 = 8;
/// A queue's `concurrency` and `rate`.
pub(crate) const LEASE_LIMITS_SINCE: u8 = 10;
/// The replacement of a channel by an empty, durable one (`Command::Replace`).
pub(crate) const CONVERSIONS_SINCE: u8 = 13;
/// Escapes in names.
pub(crate) const ESCAPES_SINCE: u8 = 13;
/// Unordered queues, `groupSize`, and the mark that the store has format 7.
pub(crate) const FORMAT_7_SINCE: u8 = 13;
/// The conversion of a channel to a durable one with its history (`Command::Convert`).
pub(crate) const COPYING_SINCE: u8 = 14;
/// What a request has changed in a channel's settings (`Properties::is_customized` and `Properties::chosen`).
pub(crate) const CUSTOMIZED_SINCE: u8 = 14;
/// The markers by which a durable feed learns that sources in memory were lost.
pub(crate) const FEED_MARKERS_SINCE: u8 = 14;
/// The mark that the store has format 8.
pub(crate) const FORMAT_8_SINCE: u8 = 14;
