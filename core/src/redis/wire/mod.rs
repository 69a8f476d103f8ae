//! The commands that relays send to the *engine* (Redis or Valkey), the decoding of its replies, and the names of its keys. Most
//! commands call a Lua script.
//!
//! | Module | Contents |
//! |---|---|
//! | `scripts` | The arguments and the reply of each script |
//! | `batches` | One call for the histories of several channels |
//! | `layout` | The names of a history's keys |
//! | `held_rows` | A cache of history messages, which a reply can then omit |
//! | `retentions` | The limits on a history's size and age, which calls pass to the scripts |
//! | `hash_copy` | This node's copy of a Redis hash: the revoked tokens, or the definitions of feeds and webhooks |

pub(super) mod batches;
pub(super) mod hash_copy;
pub(super) mod held_rows;
pub(super) mod layout;
pub(super) mod retentions;
pub(super) mod scripts;
