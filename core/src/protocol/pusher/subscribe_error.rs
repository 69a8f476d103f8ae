//! Why a subscription is refused, as the client and the operator see it.

use std::borrow::Cow;

use ::http::StatusCode;

use crate::api::problem::Problem;
use crate::broker::ephemeral::MEMBERS_MAX;

#[derive(Debug)]
pub(super) enum SubscribeError {
    InvalidName,
    InvalidSignature,
    /// A presence subscription names no user.
    NoMember,
    /// The channel belongs to a user as whom the client has not signed in.
    NotSignedIn,
    TooManySubscriptions,
    PresenceFull,
    MemoryExhausted(Problem),
}

impl SubscribeError {
    pub(super) fn is_auth_error(&self) -> bool {
        matches!(self, Self::InvalidSignature | Self::NoMember | Self::NotSignedIn)
    }

    /// The `type` in `pusher:subscription_error`.
    pub(super) fn pusher_type(&self) -> &'static str {
        match self {
            Self::InvalidName => "InvalidChannel",
            Self::InvalidSignature | Self::NoMember | Self::NotSignedIn => "AuthError",
            Self::TooManySubscriptions | Self::PresenceFull | Self::MemoryExhausted(_) => "LimitReached",
        }
    }

    /// The reason in logs and metrics.
    pub(super) fn reason(&self) -> &'static str {
        match self {
            Self::InvalidName => "bad-name",
            Self::InvalidSignature | Self::NoMember | Self::NotSignedIn => "may-not-receive",
            Self::TooManySubscriptions => "too-many-subscriptions",
            Self::PresenceFull => "presence-full",
            Self::MemoryExhausted(_) => "memory-limit",
        }
    }

    /// The equivalent HTTP status.
    pub(super) fn status(&self) -> StatusCode {
        match self {
            Self::InvalidName | Self::NoMember => StatusCode::BAD_REQUEST,
            Self::InvalidSignature | Self::NotSignedIn => StatusCode::UNAUTHORIZED,
            Self::TooManySubscriptions | Self::PresenceFull => StatusCode::TOO_MANY_REQUESTS,
            Self::MemoryExhausted(problem) => problem.status,
        }
    }

    pub(super) fn message(&self) -> Cow<'_, str> {
        match self {
            Self::InvalidName => "Invalid channel name. Use 1 to 200 letters, digits or the characters _-=@,.;".into(),
            Self::InvalidSignature => "The subscription signature is missing or invalid.".into(),
            Self::NoMember => "A presence subscription requires a sign-in, or channel_data with a user_id.".into(),
            Self::NotSignedIn => "Sign in as this user before subscribing to the channel.".into(),
            Self::TooManySubscriptions => "Too many subscriptions. The limit is 4096 per connection.".into(),
            Self::PresenceFull => {
                format!("The presence channel is full. The limit is {MEMBERS_MAX} connections.").into()
            }
            Self::MemoryExhausted(problem) => Cow::Borrowed(&problem.detail),
        }
    }
}
