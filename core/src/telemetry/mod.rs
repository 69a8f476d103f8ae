//! Log events and metrics.

pub mod event;
pub mod metrics;
pub(crate) mod refusals;
pub(crate) mod undecodable;
