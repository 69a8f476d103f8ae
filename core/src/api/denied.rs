//! The responses to requests that lack a valid token or a right.

use http::StatusCode;

use super::RETRY_AFTER;
use super::problem::Problem;
use super::reason::Reason;
use crate::auth::backend_response::BackendError;
use crate::auth::grant::Denied;
use crate::auth::identity::TokenError;
use crate::base::error_code::ErrorCode;
use crate::model::storage::StorageError;

const UNKNOWN_TOKEN: &str = "The token is not a JWT, the API token or a current token of this channel. In a URL, \
                             pass the API token as ?auth=, not as ?token=.";

impl Problem {
    /// Whether the request should wait for `Broker::await_keys` and then be handled again.
    pub(crate) fn awaits_keys(&self) -> bool {
        self.reason == Reason::KeysPending
    }

    /// Whether the request should wait for `Broker::ask_backend` and then be handled again.
    pub(crate) fn awaits_rights(&self) -> bool {
        self.reason == Reason::RightsPending
    }

    /// For an operation on a channel that `WRS_AUTH_RESOURCES` covers.
    pub(crate) fn guarded_channel(has_other_token: bool) -> Self {
        let detail = match has_other_token {
            true => {
                "This channel requires the API token (WRS_AUTH_RESOURCES), and the token that was sent is not that token. \
                 In a URL, pass it as ?auth=, not as ?token=."
            }
            false => "This channel requires the API token (WRS_AUTH_RESOURCES).",
        };
        Problem::unauthorized(detail).because(Reason::ApiToken)
    }

    pub(crate) fn jwt_expired() -> Self {
        Problem::unauthorized("The token has expired: its claim \"exp\" is in the past. Request a new token.")
            .coded(ErrorCode::TokenExpired)
    }

    pub(crate) fn revocations_unknown() -> Self {
        Problem::unavailable("The node has not loaded the revocations from WRS_ENGINE yet. Retry later.", RETRY_AFTER)
            .coded(ErrorCode::RevocationsUnavailable)
    }

    pub(crate) fn revocation_unconfirmed() -> Self {
        let detail = "The engine (WRS_ENGINE) has not confirmed the change. It is safe to repeat it.";
        Problem::unavailable(detail, RETRY_AFTER).coded(ErrorCode::RevocationsUnavailable)
    }

    pub(crate) fn jwt_revoked() -> Self {
        Problem::unauthorized("The user's tokens were revoked after this one was issued. Request a new token.")
            .coded(ErrorCode::TokenRevoked)
    }

    pub(crate) fn user_banned() -> Self {
        Problem::unauthorized("The user is banned. New tokens are refused too, until the ban ends or is lifted.")
            .coded(ErrorCode::TokenRevoked)
    }
}

impl From<TokenError> for Problem {
    fn from(error: TokenError) -> Self {
        match error {
            TokenError::Invalid(check) => Problem::unauthorized(check).coded(ErrorCode::TokenInvalid),
            TokenError::InvalidFor(_, check) => Problem::unauthorized(check).coded(ErrorCode::TokenInvalid),
            TokenError::Expired(_) => Problem::jwt_expired(),
            TokenError::Revoked(_) => Problem::jwt_revoked(),
            TokenError::Banned(_) => Problem::user_banned(),
            TokenError::KeysPending => {
                let detail = "The node is loading the token's key from WRS_JWT_KEYS. Retry later.";
                Problem::unavailable(detail, RETRY_AFTER).coded(ErrorCode::KeysUnavailable).because(Reason::KeysPending)
            }
            TokenError::KeyUnknown => {
                let detail = "The token's key (\"kid\") is not among those that the node has loaded from WRS_JWT_KEYS. It \
                              loads them at most every 10 seconds. Retry later.";
                Problem::unavailable(detail, RETRY_AFTER).coded(ErrorCode::KeysUnavailable)
            }
            TokenError::RevocationsUnknown => Problem::revocations_unknown(),
            TokenError::KeysUnavailable => {
                Problem::unavailable("The node could not load the keys in WRS_JWT_KEYS. Retry later.", RETRY_AFTER)
                    .coded(ErrorCode::KeysUnavailable)
            }
        }
    }
}

impl From<BackendError> for Problem {
    fn from(error: BackendError) -> Self {
        match error {
            BackendError::TooOften => Problem::too_many(
                "This user causes too many requests for rights to the backend. Retry later.",
                RETRY_AFTER,
            ),
            BackendError::Unavailable { reason, retry_after } => {
                let detail = format!("The backend could not be asked for the user's rights: {reason}. Retry later.");
                Problem::unavailable(detail, retry_after.into()).coded(ErrorCode::AuthorizeUnavailable)
            }
        }
    }
}

fn absent_name(detail: &'static str) -> Problem {
    Problem::not_found(detail).coded(ErrorCode::NoChannel)
}

fn refused_by_rules(is_for_publishing: bool, why: std::fmt::Arguments) -> Problem {
    let (action, code) = if is_for_publishing {
        ("publish to", ErrorCode::MayNotSend)
    } else {
        ("receive from", ErrorCode::MayNotReceive)
    };
    Problem::new(StatusCode::FORBIDDEN, format!("This user may not {action} the channel. {why}")).coded(code)
}

impl From<Denied> for Problem {
    fn from(denied: Denied) -> Self {
        match denied {
            Denied::NoChannel => Problem::no_channel(),
            Denied::EscapesDisabled => Problem::bad_request(
                "A channel's name contains \"!\", and escapes are off (WRS_ESCAPES). Build all names with segment(), and \
                 then set escapes = true.",
            )
            .coded(ErrorCode::BadName),
            Denied::MissingToken => Problem::unauthorized(
                "A channel token is required. Pass it as \"Authorization: Bearer TOKEN\" or as ?token=TOKEN.",
            )
            .because(Reason::TokenMissing),
            Denied::InvalidToken => {
                Problem::unauthorized("The token is not valid for this channel. It may have expired or been revoked.")
            }
            Denied::ExpiredToken => {
                Problem::unauthorized("The token has expired. Request a new token.").coded(ErrorCode::TokenExpired)
            }
            Denied::CannotPublish => {
                Problem::forbidden("This token cannot publish. Use a token with the \"send\" permission.")
                    .coded(ErrorCode::MayNotSend)
            }
            Denied::CannotSubscribe => {
                Problem::forbidden("This token cannot receive messages. Use a token with the \"receive\" permission.")
                    .coded(ErrorCode::MayNotReceive)
            }
            Denied::CannotManage => {
                Problem::forbidden("This operation requires the channel's own token, not a scoped token.")
                    .coded(ErrorCode::MayNotManage)
            }
            Denied::NoNamedChannel => absent_name(
                "Channel not found. It has not been used yet, or it was deleted or has expired.",
            ),
            Denied::NoNamespace => absent_name(
                "Channel not found. Its namespace is not configured, so first use does not create it. Check the name, add the \
                 namespace to the server's configuration, or create the channel with PUT.",
            ),
            Denied::NoPattern => absent_name(
                "Channel not found. Its namespace has no \"pattern\", so first use does not create it. Add one to the \
                 namespace, or create the channel with PUT.",
            ),
            Denied::DefinitionsUnknown => {
                Problem::unavailable("The node has not loaded the feeds from WRS_ENGINE yet. Retry later.", RETRY_AFTER)
                    .coded(StorageError::EngineUnavailable.code())
            }
            Denied::MissingForName => Problem::unauthorized(
                "A token is required. Pass it as \"Authorization: Bearer TOKEN\" or as ?token=TOKEN.",
            )
            .coded(ErrorCode::TokenMissing),
            Denied::MissingWithoutNamespaces => Problem::unauthorized(
                "Pass the channel's token as ?token=TOKEN. PUT /channels/NAME creates a channel and returns its token. \
                 First use creates none, because this server has no namespaces. Set WRS_NAMESPACES, or run \"wrs init\" \
                 and start the server with --config.",
            )
            .coded(ErrorCode::TokenMissing),
            Denied::InvalidForName => Problem::unauthorized(UNKNOWN_TOKEN).coded(ErrorCode::TokenInvalid),
            // The token may be valid for another channel, so a client must not discard it.
            Denied::NoneForName => Problem::unauthorized(UNKNOWN_TOKEN).coded(ErrorCode::TokenMissing),
            Denied::Token(error) => error.into(),
            Denied::UserCannotPublish => Problem::forbidden(
                "This user may not publish to the channel. Check the token's claim \"wrs.send\", or the namespace's \
                 rules in \"allow\" if the token has neither \"wrs.send\" nor \"wrs.receive\".",
            )
            .coded(ErrorCode::MayNotSend),
            Denied::UserCannotSubscribe => Problem::forbidden(
                "This user may not receive from the channel. Check the token's claim \"wrs.receive\", or the namespace's \
                 rules in \"allow\" if the token has neither \"wrs.send\" nor \"wrs.receive\".",
            )
            .coded(ErrorCode::MayNotReceive),
            Denied::UncoveredWildcard => Problem::forbidden(
                "No right covers the wildcard. One pattern with \"receive\", from the JWT or from a rule of \
                 the namespace, must match every name that it can match.",
            )
            .coded(ErrorCode::MayNotReceive),
            Denied::MissingClaim { claim, is_for_publishing } => refused_by_rules(
                is_for_publishing,
                format_args!("The token lacks the claim {claim:?}, which the namespace's rule in \"allow\" needs."),
            ),
            Denied::NameTooDeep { pattern, is_for_publishing } => refused_by_rules(
                is_for_publishing,
                format_args!(
                    "The rule's pattern \"{pattern}\" matches only one segment after its placeholder. If that claim never \
                     contains a colon, add the pattern \"{pattern}:*\"."
                ),
            ),
            Denied::UnescapedClaim { segment, is_for_publishing } => refused_by_rules(
                is_for_publishing,
                format_args!("The rule matches the token's claim only as \"{segment}\". Build the name with segment()."),
            ),
            Denied::Unanswered => {
                Problem::unavailable("The user's rights are being checked again. Retry.", RETRY_AFTER)
                    .coded(ErrorCode::AuthorizeUnavailable)
                    .because(Reason::RightsPending)
            }
            Denied::Backend(error) => error.into(),
            Denied::BackendRefusesPublish => {
                Problem::forbidden("This user may not publish to the channel. The backend has not granted \"send\".")
                    .coded(ErrorCode::MayNotSend)
            }
            Denied::BackendRefusesSubscribe => Problem::forbidden(
                "This user may not receive from the channel. The backend has not granted \"receive\".",
            )
            .coded(ErrorCode::MayNotReceive),
            Denied::UserCannotManage => {
                Problem::forbidden("This operation requires the API token or the channel's own token, not a JWT.")
                    .coded(ErrorCode::MayNotManage)
            }
        }
    }
}
