//! Why a request was refused, for the log, `GET /refusals` and the `reason` label of the metrics.

use http::StatusCode;

/// The reason for a problem without an error code. Clients do not see it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Reason {
    ApiToken,
    BadRequest,
    ChannelDeleted,
    ClientLimit,
    Conflict,
    Forbidden,
    /// The request should wait for `Broker::await_keys` and then be handled again.
    KeysPending,
    MemoryLimit,
    MessageTooLarge,
    NoChannel,
    NoResponse,
    NotFound,
    OpenFileLimit,
    OriginNotAllowed,
    RateLimit,
    RequestTimeout,
    RequestTooLarge,
    /// The request should wait for `Broker::ask_backend` and then be handled again.
    RightsPending,
    ShuttingDown,
    TokenInvalid,
    TokenMissing,
    TooManyChannels,
    Unavailable,
    UpgradeRequired,
}

impl Reason {
    /// The most general reason for a status.
    pub(super) fn of_status(status: StatusCode) -> Reason {
        match status.as_u16() {
            401 => Reason::TokenInvalid,
            403 => Reason::Forbidden,
            404 => Reason::NotFound,
            408 => Reason::RequestTimeout,
            409 => Reason::Conflict,
            413 | 414 | 431 => Reason::RequestTooLarge,
            426 => Reason::UpgradeRequired,
            429 => Reason::RateLimit,
            502 | 504 => Reason::NoResponse,
            503 => Reason::Unavailable,
            _ => Reason::BadRequest,
        }
    }

    pub(super) fn as_str(self) -> &'static str {
        match self {
            Reason::ApiToken => "api-token",
            Reason::BadRequest => "bad-request",
            Reason::ChannelDeleted => "channel-deleted",
            Reason::ClientLimit => "client-limit",
            Reason::Conflict => "conflict",
            Reason::Forbidden => "forbidden",
            Reason::KeysPending => "keys-unavailable",
            Reason::MemoryLimit => "memory-limit",
            Reason::MessageTooLarge => "message-too-large",
            Reason::NoChannel => "no-channel",
            Reason::NoResponse => "no-response",
            Reason::NotFound => "not-found",
            Reason::OpenFileLimit => "open-file-limit",
            Reason::OriginNotAllowed => "origin-not-allowed",
            Reason::RateLimit => "rate-limit",
            Reason::RequestTimeout => "request-timeout",
            Reason::RequestTooLarge => "request-too-large",
            Reason::RightsPending => "authorize-unavailable",
            Reason::ShuttingDown => "shutting-down",
            Reason::TokenInvalid => "token-invalid",
            Reason::TokenMissing => "token-missing",
            Reason::TooManyChannels => "too-many-channels",
            Reason::Unavailable => "unavailable",
            Reason::UpgradeRequired => "upgrade-required",
        }
    }
}
