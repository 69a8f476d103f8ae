//! What exists once per process: exit codes, resource limits, the log and the clocks.

pub mod clock;
pub mod failure;
pub mod limits;
pub mod log;
pub mod memory;
pub mod output;
