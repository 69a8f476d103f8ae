//! Removes what the engine stores beyond the limits, without depending on appends, which a full engine refuses.
//!
//! Reads, refused appends and changed feeds add tasks to the [queue](super::state::cleanup_queue), and scans find the keys that nobody uses.
//! Every task is safe to repeat, on any number of relays at once.
//!
//! | Module | Contents |
//! |---|---|
//! | `tasks` | runs the tasks |
//! | `scans` | walks the keys of each primary |
//! | `policy` | when and how fast both happen |

mod policy;
mod scans;
mod tasks;

pub(super) use scans::KeyScans;
pub(super) use tasks::Cleanup;
