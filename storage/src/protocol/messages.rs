//! The messages of an append or an import.

use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use super::Blob;

/// Most appends have one message.
pub type Messages = SmallVec<Message, 1>;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Message {
    /// What it counts towards [`Settings::bytes`](super::Settings::bytes).
    pub size: u32,
    pub frame: Blob,
}
