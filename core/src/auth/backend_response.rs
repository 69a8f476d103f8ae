//! What the application's backend has said about the rights of a token, and which of that a recheck withdraws.

use std::sync::Arc;

use super::identity::TokenId;
use super::tokens::Permissions;
use crate::base::boxed_map::BoxedMap;
use crate::base::name::ChannelName;

/// Why the backend has given no response.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum BackendError {
    /// The user has caused too many requests.
    TooOften,
    /// The request has failed, or could not start in time. `retry_after` is in seconds.
    Unavailable { reason: Arc<str>, retry_after: u8 },
}

/// The rights of one token on one channel.
pub(crate) type BackendResponse = Result<Permissions, BackendError>;

/// The responses that a request has waited for. It can use them even if they are not cached.
#[derive(Debug)]
pub(crate) struct BackendResponses {
    pub(crate) token: TokenId,
    /// How often the shard had withdrawn responses when these were complete. They are void after the next time.
    pub(crate) generation: u64,
    pub(crate) by_channel: BoxedMap<ChannelName, BackendResponse>,
}

/// The responses that a recheck is about. The default is all of them.
#[derive(Clone, Default, Debug)]
pub(crate) struct Scope {
    pub(crate) user: Option<Arc<str>>,
    pub(crate) channel: Option<ChannelName>,
}

impl Scope {
    pub(crate) fn has_user(&self, user: &str) -> bool {
        self.user.as_deref().is_none_or(|own| own == user)
    }

    /// A recheck of a channel includes the wildcards that match it.
    pub(crate) fn has_channel(&self, channel: &ChannelName) -> bool {
        self.channel.as_ref().is_none_or(|own| own == channel || channel.is_wildcard() && channel.matches(own))
    }
}
