//! The data that all parts agree on: channels, messaging patterns, cluster membership and presence.

pub mod catalogue;
pub mod members;
pub mod operator;
pub mod pattern;
pub(crate) mod presence;
pub mod refusal;
