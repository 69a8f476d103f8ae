//! The released codec of log entries, for the released [`Command`].

use bytes::Bytes;

use super::catalogue::Command;
use crate::base::id::NodeSession;
use crate::control_plane::codec;
pub use crate::control_plane::codec::{UnsupportedChange, VERSION, VERSION_MIN};
pub use crate::record::versions::SCOPED_TOKENS_SINCE;

/// A decoded log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct Logged {
    pub from: Option<(NodeSession, u64)>,
    pub command: Command,
}

/// Encodes a change for a log whose readers all support `version`.
///
/// # Errors
/// The change requires a newer version.
pub fn encode(logged: &Logged, version: u8) -> Result<Bytes, UnsupportedChange> {
    codec::encode(&codec::Logged { from: logged.from, command: logged.command.to_internal() }, version)
}

/// Decodes a log entry. Returns `None` if the bytes are invalid, or if [`Command`] cannot represent them.
pub fn decode(bytes: &Bytes) -> Option<Logged> {
    let codec::Logged { from, command } = codec::decode(bytes)?;
    Some(Logged { from, command: Command::of(&command)? })
}
