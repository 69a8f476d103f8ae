//! The calls to the engine, the decoding of its replies, and the names of its keys.
//!
//! | Modules | Contents |
//! |---|---|
//! | `scripts` | the calls and their replies |
//! | `batches` | one call for several histories |
//! | `layout` | where the keys of a history are |
//! | `held_rows` | the rows that a reply can omit, because this node has them |
//! | `retentions` | the limits of histories, which calls pass to the scripts |
//! | `hash_copy` | the calls that load revocations and definitions, and write them back |

pub(super) mod batches;
pub(super) mod hash_copy;
pub(super) mod held_rows;
pub(super) mod layout;
pub(super) mod retentions;
pub(super) mod scripts;
