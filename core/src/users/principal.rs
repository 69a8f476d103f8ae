//! The verified credentials of a request.

use std::net::IpAddr;
use std::sync::Arc;

use crate::auth::account::{Account, Standing};
use crate::auth::admission::TokenHash;
use crate::auth::identity::Identity;

/// A client's verified credentials. The default is an anonymous client.
#[derive(Clone, Default, Debug)]
pub(crate) struct Principal {
    pub(super) has_api_token: bool,
    pub(super) identity: Option<Arc<Identity>>,
    pub(super) channel_tokens: Vec<TokenHash>,
    /// Whether a channel token may be meant for another channel of the same request.
    pub(super) has_many_channels: bool,
}

impl Principal {
    pub(crate) fn has_api_token(&self) -> bool {
        self.has_api_token
    }

    /// Whether it has a JWT, or a token that can only be valid for a channel.
    pub(crate) fn has_other_token(&self) -> bool {
        self.identity.is_some() || !self.channel_tokens.is_empty()
    }

    pub(crate) fn identity(&self) -> Option<&Arc<Identity>> {
        self.identity.as_ref()
    }

    /// `None` if no limits per user apply.
    pub(crate) fn account(&self, from: IpAddr) -> Option<Account> {
        (!self.has_api_token).then(|| Account::new(self.identity(), from))
    }

    /// For a name without a channel, on which no channel token can be valid.
    pub(crate) fn standing(&self) -> Standing<'_> {
        if self.has_api_token { Standing::Trusted } else { Standing::by_rights(self.identity()) }
    }

    /// For a request or connection with several channels: a token of one channel does not rule out anonymous access to another.
    pub(crate) fn for_many_channels(self) -> Self {
        Principal { has_many_channels: true, ..self }
    }

    /// Returns this client after it has presented a JWT.
    pub(crate) fn with_identity(self, identity: Arc<Identity>) -> Self {
        Principal { identity: Some(identity), ..self }
    }

    pub(crate) fn without_identity(self) -> Self {
        Principal { identity: None, ..self }
    }

    /// Returns this client after it has presented the API token.
    pub(crate) fn with_api_token(self) -> Self {
        Principal { has_api_token: true, ..self }
    }

    /// Returns this client with one more channel token, which is meant for the channel that is authorized next.
    pub(crate) fn with_channel_token(mut self, token: TokenHash) -> Self {
        self.channel_tokens.push(token);
        Principal { has_many_channels: false, ..self }
    }
}
