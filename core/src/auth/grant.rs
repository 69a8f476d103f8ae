//! Authorization: credentials in, a [`Grant`] out. Publishing and subscribing on a channel of the catalogue require one.

use std::net::IpAddr;
use std::sync::Arc;

use super::admission::{Credentials, TokenHash};
use super::backend_response::BackendError;
use super::identity::{Identity, TokenError};
use super::tokens::{Permissions, ScopedToken, ScopedTokenId, ScopedTokens};
use crate::auth::account::{Account, Standing};
use crate::base::id::ChannelId;

/// What a client wants to do on a channel.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Intent {
    /// Whatever its token allows.
    Connect,
    /// Read its settings, for which any one right is enough.
    Describe,
    Publish,
    Subscribe,
    /// Manage tokens and webhooks, which requires the channel's own token.
    Manage,
}

/// Why a client gets no [`Grant`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Denied {
    NoChannel,
    MissingToken,
    InvalidToken,
    /// A scoped token of this channel has expired.
    ExpiredToken,
    CannotPublish,
    CannotSubscribe,
    CannotManage,

    // On named channels.
    NoNamedChannel,
    /// The name has an escape, and `WRS_ESCAPES` is off.
    EscapesDisabled,
    /// No channel has this name, and its namespace is not configured.
    NoNamespace,
    /// No channel has this name, and its namespace creates no channels on first use.
    NoPattern,
    /// The name is absent, but may be a shared feed that the node has not loaded yet.
    DefinitionsUnknown,
    MissingForName,
    /// There is no token, and the server has no namespaces, so only an explicit creation can provide the channel.
    MissingWithoutNamespaces,
    InvalidForName,
    /// The client has tokens, which may be meant for other channels, but none of them applies.
    NoneForName,
    Token(TokenError),
    UserCannotPublish,
    UserCannotSubscribe,
    UserCannotManage,
    UncoveredWildcard,
    /// A rule would grant the right, but it needs a claim that the token does not have.
    MissingClaim {
        claim: String,
        is_for_publishing: bool,
    },
    /// A rule would grant the right, but the last `*` of this pattern matches only one segment.
    NameTooDeep {
        pattern: String,
        is_for_publishing: bool,
    },
    /// The name contains a claim as it is, but the rule matches only this segment of it.
    UnescapedClaim {
        segment: String,
        is_for_publishing: bool,
    },

    // In a namespace with `authorize`.
    /// The backend decides, and the shard has no response. Call `Broker::ask_backend` and authorize again.
    Unanswered,
    Backend(BackendError),
    BackendRefusesPublish,
    BackendRefusesSubscribe,
}

/// The tokens that are valid for a channel.
pub(crate) struct ChannelTokens<'a> {
    pub(crate) channel: ChannelId,
    pub(crate) own: &'a TokenHash,
    pub(crate) scoped: &'a ScopedTokens,
    /// The current time in milliseconds since 1970.
    pub(crate) millis: u64,
}

/// The permissions of a client on one channel.
#[derive(Clone, Debug)]
pub(crate) struct Grant {
    channel: ChannelId,
    permissions: Permissions,
    token: Option<ScopedTokenId>,
    identity: Option<Arc<Identity>>,
    is_by_rights: bool,
    has_api_token: bool,
    /// The backend's part of the permissions, if it was asked.
    backend_rights: Option<Permissions>,
    is_for_publishing: bool,
}

impl Grant {
    /// Permissions that the operator has configured, and that need no token.
    pub(crate) fn configured(channel: ChannelId, permissions: Permissions) -> Self {
        Grant {
            channel,
            permissions,
            token: None,
            identity: None,
            is_by_rights: false,
            has_api_token: false,
            backend_rights: None,
            is_for_publishing: false,
        }
    }

    /// Permissions that come from the claims of a JWT or the rules of a namespace.
    pub(crate) fn by_rights(channel: ChannelId, permissions: Permissions) -> Self {
        Grant { is_by_rights: true, ..Grant::configured(channel, permissions) }
    }

    /// Records the backend's response to a client that wants to do this.
    pub(crate) fn with_backend_rights(self, backend_rights: Option<Permissions>, intent: Intent) -> Self {
        Grant { backend_rights, is_for_publishing: intent == Intent::Publish, ..self }
    }

    /// The backend's response, if it was asked, and the right without which the client cannot continue.
    #[inline]
    pub(crate) fn backend_rights(&self) -> Option<(Permissions, Permissions)> {
        Some((self.backend_rights?, self.needs()))
    }

    /// The right without which the client cannot continue.
    #[inline]
    pub(crate) fn needs(&self) -> Permissions {
        let receive = self.permissions.receive && !self.is_for_publishing;
        Permissions { receive, send: !receive }
    }

    /// All permissions, and no limits per user.
    pub(crate) fn by_api_token(channel: ChannelId) -> Self {
        Grant { has_api_token: true, ..Grant::configured(channel, Permissions::ALL) }
    }

    /// `None` if no limits per user apply.
    pub(crate) fn account(&self, from: IpAddr) -> Option<Account> {
        (!self.has_api_token).then(|| Account::new(self.identity(), from))
    }

    #[inline]
    pub(crate) fn standing(&self) -> Standing<'_> {
        if self.is_by_rights { Standing::by_rights(self.identity()) } else { Standing::Trusted }
    }

    pub(crate) fn with_identity(self, identity: Option<Arc<Identity>>) -> Self {
        Grant { identity, ..self }
    }

    /// Returns this grant without the permission to receive, or `None` if it does not allow publishing.
    pub(crate) fn publish_only(self) -> Option<Self> {
        self.permissions.send.then_some(Grant { permissions: Permissions { receive: false, send: true }, ..self })
    }

    /// Checks credentials. Of several valid scoped tokens, one that covers `intent` is preferred.
    pub(crate) fn authorize(tokens: ChannelTokens, credentials: &Credentials, intent: Intent) -> Result<Self, Denied> {
        if credentials.open_channel(tokens.own) {
            return Ok(Grant::configured(tokens.channel, Permissions::ALL));
        }
        Grant::authorize_hashes(tokens, &credentials.channel_hashes().collect::<Vec<_>>(), intent)
    }

    /// Like [`Grant::authorize`], for the hashes of the tokens that a client has presented.
    pub(crate) fn authorize_hashes(tokens: ChannelTokens, given: &[TokenHash], intent: Intent) -> Result<Self, Denied> {
        let ChannelTokens { channel, own, scoped, millis } = tokens;
        // Every pair is compared, so that the time does not reveal which one matches.
        let is_given = |token: &TokenHash| given.iter().fold(false, |is_given, hash| is_given | (hash == token));
        if is_given(own) {
            return Ok(Grant::configured(channel, Permissions::ALL));
        }
        let wanted = Permissions { receive: intent != Intent::Publish, send: intent != Intent::Subscribe };
        let mut has_expired = false;
        let mut found: Option<&ScopedToken> = None;
        for token in scoped.of(channel).filter(|token| is_given(&token.token)) {
            if token.has_expired(millis) {
                has_expired = true;
            } else if found.is_none_or(|found| !found.permissions.includes(wanted)) {
                found = Some(token);
            }
        }
        match (found, intent) {
            (None, _) if has_expired => Err(Denied::ExpiredToken),
            (None, _) if !given.is_empty() => Err(Denied::InvalidToken),
            (None, _) => Err(Denied::MissingToken),
            (Some(_), Intent::Manage) => Err(Denied::CannotManage),
            (Some(token), Intent::Publish) if !token.permissions.send => Err(Denied::CannotPublish),
            (Some(token), Intent::Subscribe) if !token.permissions.receive => Err(Denied::CannotSubscribe),
            (Some(token), _) => Ok(Grant { token: Some(token.id), ..Grant::configured(channel, token.permissions) }),
        }
    }

    /// Refuses a client that is only a user, or has only a scoped token.
    pub(crate) fn check_manager(&self) -> Result<(), Denied> {
        match self {
            Grant { is_by_rights: true, .. } => Err(Denied::UserCannotManage),
            Grant { token: Some(_), .. } => Err(Denied::CannotManage),
            _ => Ok(()),
        }
    }

    pub(crate) fn channel(&self) -> ChannelId {
        self.channel
    }

    pub(crate) fn permissions(&self) -> Permissions {
        self.permissions
    }

    /// The user of a named channel, if the client has presented a JWT.
    pub(crate) fn identity(&self) -> Option<&Arc<Identity>> {
        self.identity.as_ref()
    }

    /// Whether the permissions must be checked again when the user presents a new JWT.
    pub(crate) fn is_by_rights(&self) -> bool {
        self.is_by_rights
    }

    /// The scoped token behind the grant, which may expire or be revoked.
    pub(crate) fn token(&self) -> Option<ScopedTokenId> {
        self.token
    }
}
