//! Authorization: credentials in, a [`Grant`] out. Publishing and subscribing on a channel of the catalogue require one.

use super::admission::{Credentials, TokenHash};
use super::tokens::{May, Pass, PassId, Passes};
use crate::base::id::ChannelId;

/// What a client wants to do on a channel.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Intent {
    /// Whatever its token allows.
    Connect,
    Publish,
    Subscribe,
    /// Manage tokens and webhooks, which requires the channel's own token.
    Manage,
}

/// Why a client gets no [`Grant`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Denied {
    NoChannel,
    MissingToken,
    InvalidToken,
    CannotPublish,
    CannotSubscribe,
    CannotManage,
}

/// The tokens that are valid for a channel.
pub(crate) struct ChannelTokens<'a> {
    pub(crate) channel: ChannelId,
    pub(crate) own: &'a TokenHash,
    pub(crate) scoped: &'a Passes,
    /// The current time in milliseconds since 1970.
    pub(crate) millis: u64,
}

/// The permissions of a client on one channel.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Grant {
    channel: ChannelId,
    permissions: May,
    token: Option<PassId>,
}

impl Grant {
    /// Permissions that the operator has configured, and that need no token.
    pub(crate) fn configured(channel: ChannelId, permissions: May) -> Self {
        Grant { channel, permissions, token: None }
    }

    /// Checks credentials. Of several valid scoped tokens, one that covers `intent` is preferred.
    pub(crate) fn authorize(tokens: ChannelTokens, credentials: &Credentials, intent: Intent) -> Result<Self, Denied> {
        let ChannelTokens { channel, own, scoped, millis } = tokens;
        if credentials.open_channel(own) {
            return Ok(Grant::configured(channel, May::ALL));
        }
        let wanted = May { receive: intent != Intent::Publish, send: intent != Intent::Subscribe };
        let mut valid = scoped.of(channel).filter(|token| !token.is_over(millis)).peekable();
        let given: Vec<TokenHash> = valid.peek().map(|_| credentials.channel_hashes().collect()).unwrap_or_default();
        let mut found: Option<&Pass> = None;
        for token in valid {
            // Every pair is compared, so that the time does not reveal which one matches.
            let is_given = given.iter().fold(false, |is_given, hash| is_given | (*hash == token.token));
            if is_given && found.is_none_or(|found| !found.may.includes(wanted)) {
                found = Some(token);
            }
        }
        match (found, intent) {
            (None, _) if credentials.offer_channel() => Err(Denied::InvalidToken),
            (None, _) => Err(Denied::MissingToken),
            (Some(_), Intent::Manage) => Err(Denied::CannotManage),
            (Some(token), Intent::Publish) if !token.may.send => Err(Denied::CannotPublish),
            (Some(token), Intent::Subscribe) if !token.may.receive => Err(Denied::CannotSubscribe),
            (Some(token), _) => Ok(Grant { channel, permissions: token.may, token: Some(token.id) }),
        }
    }

    pub(crate) fn channel(&self) -> ChannelId {
        self.channel
    }

    pub(crate) fn permissions(&self) -> May {
        self.permissions
    }

    /// The scoped token behind the grant, which may expire or be revoked.
    pub(crate) fn token(&self) -> Option<PassId> {
        self.token
    }
}
