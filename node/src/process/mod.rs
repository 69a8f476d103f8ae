//! What exists once per process: exit codes, resource limits, the log and the clocks.

// Hidden, because only this project's two servers need it.
#[cfg(feature = "mimalloc")]
#[doc(hidden)]
pub mod allocator;
pub mod clock;
pub mod failure;
pub mod limits;
pub mod log;
pub mod memory;
pub mod output;
