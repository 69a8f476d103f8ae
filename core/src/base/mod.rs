//! Identifiers, time and data structures that every other part uses.

pub(crate) mod allowance;
pub(crate) mod backoff;
pub(crate) mod boxed_map;
pub(crate) mod cron;

pub(crate) mod cursor;
pub(crate) mod dense;
pub(crate) mod duration;
pub(crate) mod error_code;
pub(crate) mod error_list;
pub(crate) mod hint;
pub(crate) mod id;
pub(crate) mod id_map;
pub(crate) mod lookup_map;
pub(crate) mod name;
pub(crate) mod name_table;
pub(crate) mod pending_peers;
pub(crate) mod random;
#[cfg(test)]
pub(crate) mod scanned;
pub(crate) mod scheduler;
pub(crate) mod serial_map;
pub(crate) mod shared_map;
pub(crate) mod spelling;
pub(crate) mod text;
pub(crate) mod throttle;
pub(crate) mod time;
pub(crate) mod timers;
pub(crate) mod versions;
