//! Authentication and admission limits.

pub(crate) mod account;
pub(crate) mod account_counts;
pub(crate) mod account_queue;
pub(crate) mod admission;
pub(crate) mod backend_response;
pub(crate) mod channel_pattern;
pub(crate) mod grant;
pub(crate) mod identity;
pub(crate) mod pattern_map;
pub(crate) mod pattern_set;
pub(crate) mod tokens;
