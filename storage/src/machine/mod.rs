//! The replicated state machine: histories and work queues in an ordered map.
//!
//! Applying an entry reads no clock and no setting. Replicas that have applied the same entries therefore hold identical rows
//! after [`Machine::flush`], apart from those that have passed their [`expiry`].
//! Each entry also does one bounded step of the work that is due: expiry, retention and large deletes.
//!
//! # Storage format
//!
//! Postcard identifies fields and variants by position, so the types named here only ever gain variants at the end.
//!
//! A format extends an existing row only by optional last fields. `features` says what each format has added.
//!
//! *Log time* is the replicated clock in the entries. A *generation* ends with each recovery of the store, which ends all leases.
//!
//! A **log entry** is an `entry::Entry` in postcard. `protocol/encoding` has the layouts of its operations.
//!
//! A **key** is a sequence of big-endian integers. Keys that start with 0 are reserved for the replica's own state.
//! A **value** is a record in postcard, then raw bytes if the row has any, then the CRC-32 of the key and of all that
//! (little-endian).
//!
//! | Key | Record | Raw bytes |
//! |---|---|---|
//! | 1 | `summary::Summary`: format version, log time, generation, totals, lease key | |
//! | 2, session, shard | `sessions::Session`: the results that a shard may ask for again | |
//! | 3, channel | `header_row::Decoded`: the header, and the end of the key log | |
//! | 4, generation, time, channel | none: the channel's timer | |
//! | 5, channel, 0, offset | `history::MessageRow` | frame |
//! | 5, channel, 1, digest | `idempotency::KeyRow`: keys from before format 3 | |
//! | 5, channel, 2, sequence | digest and expiry: the same keys by age | |
//! | 5, channel, 3, consumer | none | webhook position |
//! | 5, channel, 4, offset | `queue::rows::Body` | frame |
//! | 5, channel, 5, offset | `queue::rows::TaskState`, from the task's first lease on, or if it has a group | |
//! | 5, channel, 6, time or round, sequence | `queue::rows::IndexRow`: ready tasks | |
//! | 5, channel, 7, `wall_clock::Due`, sequence | offset: delayed tasks | |
//! | 5, channel, 8, generation, deadline, offset | `queue::rows::LeasedRow`: leased tasks | |
//! | 5, channel, 9, epoch, offset | `queue::rows::LeasedRow`: dead letters | |
//! | 5, channel, 10, epoch | `queue::dead::Sweep`: an unfinished retry or discard of all dead letters | |
//! | 5, channel, 11, digest | `queue::groups::GroupRow`, or `queue::unordered::GroupRow` | |
//! | 5, channel, 12, digest, sequence | offset: blocked tasks | |
//! | 5, channel, 13, offset | `queue::errors::ErrorRow` | |
//! | 5, channel, 14, offset | offset: dead letters that have not been reported | |
//! | 5, channel, 15, generation | the last offset that has survived a restore or a recovery: see `earlier_logs` | |
//! | 5, channel, 16, digest | `queue::schedules::ScheduleRow` | |
//! | 5, channel, 17, digest | the number of a group's tasks: see `queue::census::older_tasks` | |
//! | 5, channel, 18, digest | `census_cache::GroupTotals` | |
//! | 5, channel, 19, digest, offset | none: the tasks of a group | |
//! | 5, channel, 20, inverted size, digest | none: the groups, largest first | |
//! | 5, channel, 21, digest | `queue::group_pauses::PauseRow` | |
//! | 5, channel, 22, `wall_clock::Due`, digest | none: the pauses by their next step | |
//! | 5, channel, 23, digest, rank | offset: see `queue::priorities` | |
//! | 5, channel, 24, digest, identity | `queue::successors::Latest` | |
//! | 5, channel, 25, offset | `queue::receipts::ReceiptRow` | |
//! | 5, channel, 26, offset | `queue::successors::Links` | |
//! | 5, feed, 32, channel | `feeds::Position`: a source with waiting messages | its name |
//! | 5, feed, 33 | the number of waiting messages | |
//! | 7, channel | its label: queues that have such dead letters | |
//! | 8, publisher, channel | `publishers::RecordRow`, which expires | |
//! | 9, publisher | `publishers::PublisherRow`, which expires | |
//! | 10, channel, block | `key_log::LoggedKey`s | |
//! | 11, channel, page | none | the fingerprints of logged keys |
//! | 12, digest | `queue::schedules::NamedRow` | |
//! | 13 | `queue::schedules::ScheduleImport` | |
//! | 14 | `wall_clock::Stored` | |
//! | 15 | `task_records::Summary` | |
//! | 16, sequence | `task_records::IndexRow`: the records of all queues by age | |
//! | 17, channel, sequence | `task_records::QueueIndexRow`: the records of one queue by age | |
//! | 18, channel, offset | `queue::finished::RecordRow` | frame |
//! | 19, 0, wall time, channel | none: the queue's alarm | |
//! | 20 | `queue::schedules::stored::Totals` | |
//! | 21, start of the name, digest | `queue::schedules::stored::DefinitionRow` | |
//! | 22, digest | `queue::schedules::stored::TimerRow` | |
//! | 23, time, digest | a stored schedule's name, by its next and by its last offer | |
//! | 31 | the first channel that may have yet to start its census | |
//!
//! The rows that start with 1, 2, 3, 9 and 15, and those of the census, change with almost every write. They are kept in memory and written by
//! `flush`.
//!
//! Each message, task, idempotency key, webhook position and channel is *charged* its raw bytes plus a fixed amount for its
//! keys and records. `WRS_MAX_STORAGE` limits the sum.

mod append;
mod cache;
mod census_cache;
mod channel;
mod clock;
mod earlier_logs;
mod entry;
mod export;
mod failure_streak;
mod features;
mod feeds;
mod group_id;
mod groups;
mod header;
mod header_row;
mod history;
mod idempotency;
mod import;
mod inventory;
mod key_log;
mod keys;
mod map;
mod offsets;
mod page;
mod publishers;
mod queue;
mod removals;
mod rows;
mod serials;
mod sessions;
mod spans;
mod state;
mod summary;
mod task_records;
#[cfg(test)]
pub(crate) mod tests;
mod throttle;
mod timers;
mod update;
mod wall_clock;

pub(crate) use entry::{Command, Effect, Entry, generation_entry};
pub(crate) use export::Export;
pub(crate) use features::Feature;
pub(crate) use keys::{KeyBytes, check_key};
pub(crate) use map::{Direction, Map, StoreError};
pub(crate) use page::page_bytes;
pub(crate) use publishers::expiry;
pub(crate) use queue::{Selection, disable_schedules};
pub(crate) use rows::is_intact;
#[cfg(test)]
pub(crate) use sessions::is_session_row;
pub(crate) use state::{Backlog, Machine, Search};
#[cfg(test)]
pub(crate) use summary::Totals;
pub(crate) use summary::check_format;
pub(crate) use wall_clock::ClockReading;
