//! Queues and retries calls, and defines the interface through which the link runs its parts.
//!
//! | Modules | Contents |
//! |---|---|
//! | `queue` | waiting requests, their redirects and their timeouts |
//! | `turns` | each account's share of the engine's time |
//! | `part`, `port`, `listeners` | the interface of a part, with its calls and topics |

pub(super) mod listeners;
pub(super) mod part;
pub(super) mod port;
pub(super) mod queue;
pub(super) mod turns;
