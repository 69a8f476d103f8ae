//! Decides what a [`Principal`] may do on a channel.
//!
//! Names can be guessed, so rights are checked first: a client without them cannot tell whether a named channel exists.

use serde_json::Value;

use super::authenticator::Current;
use super::namespaces::Namespaces;
use super::principal::Principal;
use super::rules::{NOTHING, union};
use crate::auth::channel_pattern::ChannelPattern;
use crate::auth::grant::{ChannelTokens, Denied, Grant, Intent};
use crate::auth::identity::{Identity, Rights};
use crate::auth::tokens::May;
use crate::base::id::ChannelId;
use crate::model::name::{ChannelName, ChannelRef};

/// The result of a successful authorization.
#[derive(Debug)]
pub(crate) enum Access {
    Granted(Grant),
    /// The channel does not exist, and this client's use may create it, or it is still being created. Authorize again
    /// afterwards.
    Create(ChannelName),
}

/// What a user, or an anonymous client, may do on a named channel.
pub(crate) fn permissions(namespaces: &Namespaces, identity: Option<&Identity>, name: &ChannelName) -> May {
    let is_listed = |patterns: &[ChannelPattern]| patterns.iter().any(|it| it.matches(name.as_str(), &Value::Null));
    let (listed, claims) = match identity.map(Identity::rights) {
        Some(Rights::Listed { receive, send }) => (May { receive: is_listed(receive), send: is_listed(send) }, None),
        Some(Rights::Rules(claims)) => (NOTHING, Some(claims)),
        None => (NOTHING, None),
    };
    let namespace = namespaces.get(name.namespace());
    union(listed, namespace.map_or(NOTHING, |namespace| namespace.rules.permissions(name.as_str(), claims)))
}

pub(crate) fn authorize(
    namespaces: &Namespaces,
    current: Current,
    principal: &Principal,
    channel: &ChannelRef,
    intent: Intent,
) -> Result<Access, Denied> {
    let (name, id) = match channel {
        ChannelRef::Name(name) => (name, current.catalogue.find(name.as_str())),
        ChannelRef::Id(id) => match current.catalogue.name_of(*id) {
            Some(name) => (name, Some(*id)),
            None => return by_channel_token(current, principal, *id, intent).map(Access::Granted),
        },
    };
    let identity = principal.identity();
    if let Some(identity) = identity {
        current.check(identity).map_err(Denied::Token)?;
    }
    let namespace = namespaces.get(name.namespace());
    let is_creatable =
        intent != Intent::Manage && namespace.is_some_and(|namespace| namespace.settings.pattern.is_some());
    let absent = |may_create: bool| match is_creatable && may_create {
        true => Ok(Access::Create(name.clone())),
        false => Err(Denied::NoNamedChannel),
    };
    let granted = |grant: Grant| match channel {
        ChannelRef::Name(_) if !current.catalogue.is_confirmed(grant.channel()) => Ok(Access::Create(name.clone())),
        _ => Ok(Access::Granted(grant.with_identity(identity.cloned()))),
    };
    if principal.has_api_token {
        return id.map_or_else(|| absent(true), |id| granted(Grant::configured(id, May::ALL)));
    }
    let has_tokens = !principal.channel_tokens.is_empty();
    let by_token = id.filter(|_| has_tokens).map(|id| by_channel_token(current, principal, id, intent));
    let has_only_invalid_tokens = identity.is_none() && has_tokens && !principal.has_many_channels;
    let refusal = match by_token {
        Some(Ok(grant)) => return granted(grant),
        Some(Err(Denied::ExpiredToken)) if has_only_invalid_tokens => return Err(Denied::ExpiredToken),
        Some(Err(Denied::InvalidToken)) | None if has_only_invalid_tokens => return Err(Denied::InvalidForName),
        Some(Err(Denied::InvalidToken)) | None => None,
        Some(Err(denied)) => Some(denied),
    };
    let may = permissions(namespaces, identity.map(|identity| &**identity), name);
    let missing_right = match intent {
        Intent::Manage => Some(Denied::UserCannotManage),
        Intent::Publish => (!may.send).then_some(Denied::UserCannotPublish),
        Intent::Subscribe => (!may.receive).then_some(Denied::UserCannotSubscribe),
        Intent::Connect => (may == NOTHING).then_some(Denied::UserCannotSubscribe),
    };
    match (missing_right, id) {
        (Some(denied), _) if identity.is_some() => Err(denied),
        (Some(_), _) => Err(refusal.unwrap_or(Denied::MissingForName)),
        (None, Some(id)) => granted(Grant::by_rights(id, may)),
        (None, None) => {
            absent(identity.is_some() || namespace.is_some_and(|it| it.rules.lists_for_anonymous(name.as_str())))
        }
    }
}

fn by_channel_token(current: Current, principal: &Principal, id: ChannelId, intent: Intent) -> Result<Grant, Denied> {
    let own = &current.catalogue.get(id).ok_or(Denied::NoChannel)?.channel.token;
    let tokens = ChannelTokens { channel: id, own, scoped: current.catalogue.passes(), millis: current.millis };
    Grant::authorize_hashes(tokens, &principal.channel_tokens, intent)
}
