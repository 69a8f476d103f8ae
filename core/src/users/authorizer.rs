//! Checks the credentials of a request against the keys, the namespaces and the catalogue.

use std::sync::Arc;

use super::authenticator::{Authenticator, Current};
use super::authorization::{Access, authorize};
use super::namespaces::Namespaces;
use super::principal::Principal;
use super::rights_cache::RightsCache;
use crate::auth::admission::Credentials;
use crate::auth::grant::{ChannelTokens, Denied, Grant, Intent};
use crate::auth::identity::{Identity, TokenError};
use crate::base::id::ChannelId;
use crate::model::name::ChannelRef;

/// A shard's authenticator, with the state that it decides on.
pub(crate) struct Authorizer<'a> {
    authenticator: &'a mut Authenticator,
    namespaces: &'a Namespaces,
    rights_cache: &'a RightsCache,
    current: Current<'a>,
}

impl<'a> Authorizer<'a> {
    #[inline]
    pub(crate) fn new(
        authenticator: &'a mut Authenticator,
        namespaces: &'a Namespaces,
        rights_cache: &'a RightsCache,
        current: Current<'a>,
    ) -> Self {
        Authorizer { authenticator, namespaces, rights_cache, current }
    }

    pub(crate) fn authenticate(&mut self, credentials: &Credentials) -> Result<Principal, TokenError> {
        let principal = self.authenticator.authenticate(credentials, self.current)?;
        principal.identity().map(|identity| self.namespaces.check_claims(identity)).transpose()?;
        Ok(principal)
    }

    pub(crate) fn verify_token(&mut self, token: &str) -> Result<Arc<Identity>, TokenError> {
        let identity = self.authenticator.verify(token, self.current)?;
        self.namespaces.check_claims(&identity).map(|()| identity)
    }

    /// Authorizes a request about a channel that need not exist.
    pub(crate) fn access(
        &mut self,
        channel: &ChannelRef,
        credentials: &Credentials,
        intent: Intent,
    ) -> Result<Access, Denied> {
        let principal = self.authenticate(credentials).map_err(Denied::Token)?;
        authorize(self.namespaces, self.current, &principal, channel, intent, |identity, name| {
            self.rights_cache.get(self.current.now, identity, name)
        })
    }

    /// Authorizes a request about an existing channel.
    pub(crate) fn grant(&mut self, id: ChannelId, credentials: &Credentials, intent: Intent) -> Result<Grant, Denied> {
        let Current { catalogue, millis, .. } = self.current;
        let channel = catalogue.channel(id).ok_or(Denied::NoChannel)?;
        if channel.name.is_none() {
            let tokens = ChannelTokens { channel: id, own: &channel.token, scoped: catalogue.scoped_tokens(), millis };
            return Grant::authorize(tokens, credentials, intent);
        }
        match self.access(&ChannelRef::Id(id), credentials, intent)? {
            Access::Granted(grant) => Ok(grant),
            Access::Create(_) => Err(Denied::NoNamedChannel),
        }
    }
}
