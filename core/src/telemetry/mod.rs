//! Log events and metrics.

pub(crate) mod event;
pub(crate) mod metrics;
pub(crate) mod refusals;
pub(crate) mod undecodable;
