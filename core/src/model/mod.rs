//! The data that all parts agree on: channels, messaging patterns, cluster membership and presence.

pub(crate) mod catalogue;
pub(crate) mod channel;
pub(crate) mod chosen;
pub(crate) mod conversion;
#[expect(clippy::disallowed_methods, reason = "only shared channels have definitions")]
pub(crate) mod definition;
pub(crate) mod durable_names;
pub(crate) mod engine_memory;
pub(crate) mod erasure;
pub(crate) mod feed;
pub(crate) mod feed_index;
pub(crate) mod generations;
pub(crate) mod inheritance;
pub(crate) mod installation;
pub(crate) mod leases;
pub(crate) mod members;
mod names;
pub(crate) mod occupancy;
pub(crate) mod operator;
pub(crate) mod pattern;
pub(crate) mod presence;
pub(crate) mod presence_state;
pub(crate) mod rate;
pub(crate) mod refusal;
pub(crate) mod revocations;
pub(crate) mod row_set;
pub(crate) mod settings;
mod settings_table;
#[cfg(test)]
pub(crate) mod settings_tests;
pub(crate) mod storage;
pub(crate) mod task_options;
pub(crate) mod wildcard_table;

// It is defined below the configuration, which names the channels of listeners.
pub(crate) use crate::base::name;
