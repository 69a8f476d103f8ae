//! Errors for messages that cannot be published.
//!
//! The publisher's adapter reports the error in its own format, such as a WebSocket text message. The connection stays
//! open.

use std::borrow::Cow;

use wrs_storage::protocol::Refusal;

use crate::base::error_code::ErrorCode;
use crate::model::pattern::envelope::Malformed;
use crate::model::storage::StorageError;

/// The number of bytes that a message has exceeded. It has 32 bits, so that the result of a publish fits into a register.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SizeLimit(u32);

impl SizeLimit {
    pub(crate) fn new(bytes: u64) -> Self {
        SizeLimit(u32::try_from(bytes).unwrap_or(u32::MAX))
    }
}

/// Why a message was not published.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum PublishError {
    /// The pattern requires a request or a reply, and the message is neither.
    Malformed(Malformed),
    /// No client is available to receive the message.
    NoRecipient,
    /// The reply's recipient has disconnected or is not on this channel.
    OriginGone,
    /// The publisher's token is receive-only.
    MayNotSend,
    /// The stream is closed.
    Closed,
    /// The channel is a feed, which only the relay writes.
    Feed,
    Storage(StorageError),
    /// The channel is bridged, and the external broker would not accept the message.
    TooLargeForBridge(SizeLimit),
    /// The message exceeds its namespace's `maxMessageSize`.
    TooLargeForNamespace(SizeLimit),
    /// The task exceeds its queue's `bytes`.
    TooLargeForQueue(SizeLimit),
    /// The publisher exceeds its namespace's `maxMessageRate`.
    RateLimited,
    /// The channel was deleted before its store confirmed the message.
    ChannelRemoved,
    /// The message would have to wait for the check of a key, and the memory for clients is full.
    MemoryExhausted,
}

impl From<StorageError> for PublishError {
    fn from(error: StorageError) -> Self {
        match error {
            StorageError::Refused(Refusal::Closed) => PublishError::Closed,
            error => PublishError::Storage(error),
        }
    }
}

impl PublishError {
    /// The channel is about to become durable, or just has. The message is not stored, and a retry reaches the disk.
    pub(crate) const CONVERTING: Self = PublishError::Storage(StorageError::Unavailable);

    /// Whether a queue that refuses several tasks with this error may accept some of them alone.
    pub(crate) fn may_spare_some_tasks(self) -> bool {
        matches!(self, PublishError::Storage(StorageError::Refused(_)) | PublishError::TooLargeForQueue(_))
    }

    /// Returns the machine-readable error code.
    pub(crate) fn code(self) -> ErrorCode {
        match self {
            PublishError::Malformed(_) => ErrorCode::Malformed,
            PublishError::NoRecipient => ErrorCode::NoRecipient,
            PublishError::OriginGone => ErrorCode::OriginGone,
            PublishError::MayNotSend => ErrorCode::MayNotSend,
            PublishError::Closed => ErrorCode::Closed,
            PublishError::Feed => ErrorCode::Feed,
            PublishError::Storage(error) => error.code(),
            PublishError::TooLargeForBridge(_) | PublishError::TooLargeForNamespace(_) => ErrorCode::TooLarge,
            PublishError::TooLargeForQueue(_) => ErrorCode::TaskTooLarge,
            PublishError::RateLimited => ErrorCode::RateLimit,
            PublishError::ChannelRemoved => ErrorCode::NoChannel,
            PublishError::MemoryExhausted => ErrorCode::Unavailable,
        }
    }

    /// Returns the human-readable error message, with the value of a size limit.
    pub(crate) fn message(self) -> Cow<'static, str> {
        match self {
            PublishError::TooLargeForBridge(SizeLimit(bytes))
            | PublishError::TooLargeForNamespace(SizeLimit(bytes))
            | PublishError::TooLargeForQueue(SizeLimit(bytes)) => {
                format!("{}; the limit is {bytes} bytes", self.reason()).into()
            }
            _ => self.reason().into(),
        }
    }

    /// Returns the fixed part of [`PublishError::message`].
    pub(crate) fn reason(self) -> &'static str {
        match self {
            PublishError::Malformed(malformed) => malformed.reason(),
            PublishError::NoRecipient => {
                "no other client is connected to receive the message; retry when a worker is connected"
            }
            PublishError::OriginGone => "the client named in \"origin\" has disconnected or is not on this channel",
            PublishError::MayNotSend => {
                "the message was not published because this token lacks the \"send\" permission"
            }
            PublishError::Closed => "the message was not published because the stream is closed",
            PublishError::Feed => {
                "the message was not published because the channel is a feed; publish to one of its sources"
            }
            PublishError::Storage(error) => error.reason(),
            PublishError::TooLargeForQueue(_) => StorageError::Refused(Refusal::TooLarge).reason(),
            PublishError::TooLargeForNamespace(_) => {
                "the message was not published because it exceeds the namespace's \"maxMessageSize\" (for users, 64KiB by default)"
            }
            PublishError::RateLimited => {
                "the message was not published because it exceeds the namespace's \"maxMessageRate\" (for users, 50 by default); retry later"
            }
            PublishError::ChannelRemoved => "the channel was deleted or has expired",
            PublishError::MemoryExhausted => "the message was not published because the node is out of memory; retry",
            PublishError::TooLargeForBridge(_) => {
                "the message was not published because it is too large for the bridge"
            }
        }
    }
}
