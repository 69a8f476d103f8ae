//! Finds the engine's primaries, and keeps the connections to them.
//!
//! | Modules | Contents |
//! |---|---|
//! | `topology`, `locator`, `slots` | which primaries exist, and which one stores a key |
//! | `primary`, `topics`, `dialer` | the two connections to one primary |

pub(super) mod dialer;
pub(super) mod locator;
pub(super) mod primary;
pub(super) mod slots;
pub(super) mod topics;
pub(super) mod topology;
