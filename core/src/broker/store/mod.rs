//! The stores of histories.

pub(crate) mod disk;
pub(super) mod memory;
