//! Errors for messages that cannot be delivered.
//!
//! The publisher's adapter reports the error in its own format, such as a WebSocket text message. The connection stays
//! open.

use crate::model::pattern::envelope::Malformed;
use crate::model::storage::StorageError;

/// Why a message was not delivered.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Refusal {
    /// The pattern requires a request or a reply, and the message is neither.
    Malformed(Malformed),
    /// No client is available to receive the request.
    NoRecipient,
    /// The reply's recipient has disconnected or is not on this channel.
    OriginGone,
    /// The publisher's token is receive-only.
    MayNotSend,
}

impl Refusal {
    /// Returns the machine-readable error code.
    pub fn code(self) -> &'static str {
        match self {
            Refusal::Malformed(_) => "malformed",
            Refusal::NoRecipient => "no-recipient",
            Refusal::OriginGone => "origin-gone",
            Refusal::MayNotSend => "may-not-send",
        }
    }

    /// Returns the human-readable error message.
    pub fn reason(self) -> &'static str {
        match self {
            Refusal::Malformed(malformed) => malformed.reason(),
            Refusal::NoRecipient => {
                "no other client is connected to receive the request; retry when a worker is connected"
            }
            Refusal::OriginGone => "the client named in \"origin\" has disconnected or is not on this channel",
            Refusal::MayNotSend => "the message was not published because this token lacks the \"send\" permission",
        }
    }
}

/// Why a message was not published. It extends the released [`Refusal`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum PublishError {
    Undeliverable(Refusal),
    /// The stream is closed.
    Closed,
    Storage(StorageError),
    /// The channel is bridged, and the external broker would not accept the message.
    TooLargeForBridge,
}

impl From<StorageError> for PublishError {
    fn from(error: StorageError) -> Self {
        match error {
            StorageError::Refused(wrs_storage::protocol::Refusal::Closed) => PublishError::Closed,
            error => PublishError::Storage(error),
        }
    }
}

impl From<Refusal> for PublishError {
    fn from(refusal: Refusal) -> Self {
        PublishError::Undeliverable(refusal)
    }
}

impl PublishError {
    /// Returns the machine-readable error code.
    pub(crate) fn code(self) -> &'static str {
        match self {
            PublishError::Undeliverable(refusal) => refusal.code(),
            PublishError::Closed => "closed",
            PublishError::Storage(error) => error.code(),
            PublishError::TooLargeForBridge => "too-large",
        }
    }

    /// Returns the human-readable error message.
    pub(crate) fn reason(self) -> &'static str {
        match self {
            PublishError::Undeliverable(refusal) => refusal.reason(),
            PublishError::Closed => "the message was not published because the stream is closed",
            PublishError::Storage(error) => error.reason(),
            PublishError::TooLargeForBridge => "the message was not published because it is too large for the bridge",
        }
    }
}
