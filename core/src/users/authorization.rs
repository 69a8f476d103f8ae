//! Decides what a [`Principal`] may do on a channel.
//!
//! Names can be guessed, so rights are checked first: a client without them cannot tell whether a named channel exists.

use serde_json::Value;

use super::authenticator::Current;
use super::namespaces::Namespaces;
use super::principal::Principal;
use super::rules::{NOTHING, Rules, union};
use crate::auth::backend_response::BackendResponse;
use crate::auth::grant::{ChannelTokens, Denied, Grant, Intent};
use crate::auth::identity::{Identity, Rights};
use crate::auth::pattern_set::PatternSet;
use crate::auth::tokens::Permissions;
use crate::base::id::ChannelId;
use crate::base::name::{WILDCARD, has_escape};
use crate::model::name::{ChannelName, ChannelRef};

/// The result of a successful authorization.
#[derive(Debug)]
pub(crate) enum Access {
    Granted(Grant),
    /// The catalogue has no confirmed channel with this name, but opening it may find or create one. Authorize again afterwards.
    Create(ChannelName),
}

/// What a user, or an anonymous client, may do on a named channel.
pub(crate) fn permissions(namespaces: &Namespaces, identity: Option<&Identity>, name: &ChannelName) -> Permissions {
    let is_listed = |patterns: &PatternSet| patterns.covers(name.as_str());
    let (listed, claims) = match identity.map(|identity| (identity, identity.rights())) {
        Some((_, Rights::Listed { receive, send })) => {
            (Permissions { receive: is_listed(receive), send: is_listed(send) }, None)
        }
        Some((identity, Rights::Rules(claims))) => {
            (NOTHING, namespaces.check_claims_for(identity, name).is_ok().then_some(claims))
        }
        None => (NOTHING, None),
    };
    let namespace = namespaces.get(name.namespace());
    union(listed, namespace.map_or(NOTHING, |namespace| namespace.rules.permissions(name.as_str(), claims)))
}

/// The rights of a client on a named channel.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Decision {
    pub(crate) permissions: Permissions,
    /// The backend's part of them, if it was asked.
    pub(crate) backend_rights: Option<Permissions>,
}

/// Adds the backend's response to the [`permissions`], if they are not enough for the intent. `lookup` finds that response.
#[inline]
pub(crate) fn decide(
    namespaces: &Namespaces,
    identity: Option<&Identity>,
    name: &ChannelName,
    intent: Intent,
    lookup: impl FnOnce(&Identity, &ChannelName) -> Option<BackendResponse>,
) -> Result<Decision, Denied> {
    let allowed = permissions(namespaces, identity, name);
    let is_enough = match intent {
        Intent::Connect => allowed == Permissions::ALL,
        Intent::Describe => allowed != NOTHING,
        Intent::Publish => allowed.send,
        Intent::Subscribe => allowed.receive,
        Intent::Manage => true,
    };
    let asks =
        |identity: &&Identity| matches!(identity.rights(), Rights::Rules(_)) && namespaces.endpoint(name).is_some();
    if is_enough {
        return Ok(Decision { permissions: allowed, backend_rights: None });
    }
    let Some(identity) = identity.filter(asks) else {
        return Ok(Decision { permissions: allowed, backend_rights: None });
    };
    let backend_rights = lookup(identity, name).ok_or(Denied::Unanswered)?.map_err(Denied::Backend)?;
    Ok(Decision { permissions: union(allowed, backend_rights), backend_rights: Some(backend_rights) })
}

/// Whether first use by a client with rights on a name creates its channel. Anonymous clients must not create any number of them.
pub(crate) fn may_create(namespaces: &Namespaces, principal: &Principal, name: &ChannelName) -> bool {
    let Some(namespace) = namespaces.get(name.namespace()) else { return false };
    let is_known = principal.has_api_token || principal.identity().is_some();
    namespace.settings.pattern.is_some() && (is_known || namespace.rules.lists_for_anonymous(name.as_str()))
}

/// `lookup` finds the backend's response, if that is needed.
pub(crate) fn authorize(
    namespaces: &Namespaces,
    current: Current,
    principal: &Principal,
    channel: &ChannelRef,
    intent: Intent,
    lookup: impl FnOnce(&Identity, &ChannelName) -> Option<BackendResponse>,
) -> Result<Access, Denied> {
    let (name, id) = match channel {
        ChannelRef::Name(name) => (name, current.catalogue.find(name.as_str())),
        ChannelRef::Id(id) => match current.catalogue.name_of(*id) {
            Some(name) => (name, Some(*id)),
            None => return by_channel_token(current, principal, *id, intent).map(Access::Granted),
        },
    };
    // The channel may exist, because another node allows escapes, or this one did.
    if !current.allows_escapes && has_escape(name.as_str()) {
        return Err(Denied::EscapesDisabled);
    }
    let identity = principal.identity();
    if let Some(identity) = identity {
        current.check(identity).map_err(Denied::Token)?;
    }
    let absent = || {
        let is_in_engine = || namespaces.get(name.namespace()).is_some_and(|namespace| namespace.settings.shared);
        if intent != Intent::Manage && may_create(namespaces, principal, name) || is_in_engine() {
            Ok(Access::Create(name.clone()))
        } else if current.lacks_definitions {
            Err(Denied::DefinitionsUnknown)
        } else {
            Err(namespaces.explain_absence(name))
        }
    };
    let granted = |grant: Grant| match channel {
        ChannelRef::Name(_) if !current.catalogue.is_confirmed(grant.channel()) => Ok(Access::Create(name.clone())),
        _ => Ok(Access::Granted(grant.with_identity(identity.cloned()))),
    };
    if principal.has_api_token {
        return id.map_or_else(absent, |id| granted(Grant::by_api_token(id)));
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
    let Decision { permissions: allowed, backend_rights } =
        decide(namespaces, identity.map(|identity| &**identity), name, intent, lookup)?;
    let (cannot_publish, cannot_subscribe) = match backend_rights {
        Some(_) => (Denied::BackendRefusesPublish, Denied::BackendRefusesSubscribe),
        None => (Denied::UserCannotPublish, Denied::UserCannotSubscribe),
    };
    let missing_right = match intent {
        Intent::Manage => Some(Denied::UserCannotManage),
        Intent::Publish => (!allowed.send).then_some(cannot_publish),
        Intent::Subscribe => (!allowed.receive).then_some(cannot_subscribe),
        Intent::Connect | Intent::Describe => (allowed == NOTHING).then_some(cannot_subscribe),
    };
    match (missing_right, id) {
        (Some(denied), _) if identity.is_some() => Err(explain(namespaces, principal, name, intent, denied)),
        (Some(_), _) if has_tokens => Err(refusal.unwrap_or(Denied::NoneForName)),
        (Some(_), _) if namespaces.is_empty() => Err(Denied::MissingWithoutNamespaces),
        (Some(_), _) => Err(Denied::MissingForName),
        (None, Some(id)) => granted(Grant::by_rights(id, allowed).with_backend_rights(backend_rights, intent)),
        (None, None) => absent(),
    }
}

/// Checks that one right covers a wildcard. Returns the backend's response, if that is needed. Channel tokens cover nothing.
pub(crate) fn authorize_wildcard(
    namespaces: &Namespaces,
    current: Current,
    principal: &Principal,
    pattern: &ChannelName,
    lookup: impl FnOnce(&Identity, &ChannelName) -> Option<BackendResponse>,
) -> Result<Option<Permissions>, Denied> {
    let identity = principal.identity().map(|identity| &**identity);
    identity.map(|identity| current.check(identity)).transpose().map_err(Denied::Token)?;
    if principal.has_api_token {
        return Ok(None);
    }
    let explained = |denied| explain(namespaces, principal, pattern, Intent::Subscribe, denied);
    match decide(namespaces, identity, pattern, Intent::Subscribe, lookup)? {
        Decision { permissions: allowed, backend_rights } if allowed.receive => Ok(backend_rights),
        Decision { backend_rights: Some(_), .. } => Err(explained(Denied::BackendRefusesSubscribe)),
        _ if identity.is_none() && principal.channel_tokens.is_empty() => Err(Denied::MissingForName),
        _ => Err(explained(Denied::UncoveredWildcard)),
    }
}

/// Whether the rules let a user subscribe to a wildcard, but do not cover all its names with more segments.
pub(crate) fn covers_partly(namespaces: &Namespaces, identity: &Identity, pattern: &ChannelName) -> bool {
    rules_for(namespaces, identity, pattern).is_some_and(|(rules, claims)| {
        let covers = |name: &str| rules.permissions(name, Some(claims)).receive;
        pattern.as_str().ends_with(WILDCARD) && covers(pattern.as_str()) && !covers(&format!("{pattern}:{WILDCARD}"))
    })
}

/// The pattern of a rule that would let a user receive from a channel if its last `*` matched several segments.
pub(crate) fn short_pattern(namespaces: &Namespaces, identity: &Identity, name: &ChannelName) -> Option<String> {
    let (rules, claims) = rules_for(namespaces, identity, name)?;
    rules.short_pattern(name.as_str(), claims, Permissions { receive: true, send: false }).map(ToString::to_string)
}

/// The rules and the claims that decide a user's rights on a name. `None` if the token lists its rights.
fn rules_for<'a>(
    namespaces: &'a Namespaces,
    identity: &'a Identity,
    name: &ChannelName,
) -> Option<(&'a Rules, &'a Value)> {
    let Rights::Rules(claims) = identity.rights() else { return None };
    Some((&namespaces.get(name.namespace())?.rules, claims))
}

/// Replaces the refusal of a user with one that names a likely mistake in the token or the rules.
#[cold]
fn explain(
    namespaces: &Namespaces,
    principal: &Principal,
    name: &ChannelName,
    intent: Intent,
    denied: Denied,
) -> Denied {
    let Some(identity) = principal.identity().filter(|_| intent != Intent::Manage) else { return denied };
    if let Err(error) = namespaces.check_claims_for(identity, name) {
        return Denied::Token(error);
    }
    let Some((rules, claims)) = rules_for(namespaces, identity, name) else { return denied };
    let is_for_publishing = intent == Intent::Publish;
    let wanted = Permissions { receive: !is_for_publishing, send: intent != Intent::Subscribe };
    if let Some(pattern) = rules.short_pattern(name.as_str(), claims, wanted) {
        return Denied::NameTooDeep { pattern: pattern.to_string(), is_for_publishing };
    }
    // A backend may have had its own reason.
    if namespaces.endpoint(name).is_some() {
        return denied;
    }
    if let Some(segment) = rules.unescaped_claim(name.as_str(), claims, wanted) {
        return Denied::UnescapedClaim { segment, is_for_publishing };
    }
    match rules.missing_claim(name.as_str(), claims, wanted) {
        Some(claim) => Denied::MissingClaim { claim: claim.as_str().to_owned(), is_for_publishing },
        None => denied,
    }
}

fn by_channel_token(current: Current, principal: &Principal, id: ChannelId, intent: Intent) -> Result<Grant, Denied> {
    let own = &current.catalogue.get(id).ok_or(Denied::NoChannel)?.channel.token;
    let tokens = ChannelTokens { channel: id, own, scoped: current.catalogue.scoped_tokens(), millis: current.millis };
    Grant::authorize_hashes(tokens, &principal.channel_tokens, intent)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::auth::admission::TokenHash;
    use crate::auth::grant::Intent::{Connect, Manage, Publish, Subscribe};
    use crate::auth::identity::TokenError;
    use crate::auth::tokens::{ScopedToken, ScopedTokenId};
    use crate::base::time::Time;
    use crate::model::catalogue::{Catalogue, Command};
    use crate::model::channel::{Channel, Properties};
    use crate::model::pattern::Pattern;
    use crate::settings::Config;
    use crate::users::fixtures::{NOW, after, identity, revoke};

    const RECEIVE: Permissions = Permissions { receive: true, send: false };
    const SEND: Permissions = Permissions { receive: false, send: true };
    const NAMESPACES: &str = r#"{
        "user": {"pattern": "pub-sub", "allow": [{"channels": "user:{sub}", "may": "receive"}]},
        "news": {"pattern": "pub-sub", "allow": [{"channels": ["news:new", "news:*"], "may": "receive", "anonymous": true}]},
        "room": {}
    }"#;
    /// The channels that exist, by their id. The creation of the last is not confirmed yet.
    const CHANNELS: [(&str, Option<&str>); 5] = [
        ("0000-0001", None),
        ("0000-0002", Some("user:ada")),
        ("0000-0003", Some("news:top")),
        ("0000-0004", Some("room:1")),
        ("0000-0005", Some("news:pending")),
    ];

    #[derive(PartialEq, Debug)]
    enum Allowed {
        Use(Permissions),
        Create,
    }

    /// Each channel's own token is its id, and it has the scoped tokens `receive` and `expired`.
    fn catalogue() -> Catalogue {
        let mut catalogue = Catalogue::new();
        for (number, (text, name)) in (1..).zip(CHANNELS) {
            let (id, token) = (ChannelId::parse(text, 4).unwrap(), TokenHash::of(text));
            let name = name.map(|name| ChannelName::parse(name).unwrap());
            catalogue.apply(
                Time::ZERO,
                number,
                &Command::create(
                    id,
                    Channel { name, ..Properties { token, ..Properties::new(Pattern::PubSub) }.into() },
                ),
            );
            for (serial, token, until) in [(1, "receive", None), (2, "expired", Some(NOW * 1_000))] {
                let scoped_token =
                    ScopedToken { id: ScopedTokenId(serial), token: TokenHash::of(token), permissions: RECEIVE, until };
                catalogue.apply(Time::ZERO, 0, &Command::Admit { channel: id, scoped_token, at: 0 });
            }
        }
        catalogue.confirm(4);
        catalogue
    }

    fn access(current: Current, principal: &Principal, channel: &str, intent: Intent) -> Result<Access, Denied> {
        let namespaces = Namespaces::parse(NAMESPACES.as_bytes(), &Config::default()).unwrap();
        authorize(&namespaces, current, principal, &ChannelRef::parse(channel, 4).unwrap(), intent, |_, _| None)
    }

    fn ask(principal: &Principal, channel: &str, intent: Intent) -> Result<Allowed, Denied> {
        Ok(match access(after(0, &catalogue()), principal, channel, intent)? {
            Access::Granted(grant) => Allowed::Use(grant.permissions()),
            Access::Create(_) => Allowed::Create,
        })
    }

    fn user(claims: Value) -> Principal {
        Principal::default().with_identity(identity(claims))
    }

    fn with_token(token: &str) -> Principal {
        Principal::default().with_channel_token(TokenHash::of(token))
    }

    #[test]
    fn rules_decide_for_a_token_without_rights_by_name_and_by_id() {
        let ada = user(json!({}));
        for channel in ["user:ada", "0000-0002"] {
            assert_eq!(ask(&ada, channel, Subscribe), Ok(Allowed::Use(RECEIVE)));
            assert_eq!(ask(&ada, channel, Connect), Ok(Allowed::Use(RECEIVE)));
            assert_eq!(ask(&ada, channel, Publish), Err(Denied::UserCannotPublish));
            assert_eq!(ask(&user(json!({"sub": "bob"})), channel, Connect), Err(Denied::UserCannotSubscribe));
        }
    }

    #[test]
    fn listed_rights_replace_all_rules_but_the_anonymous_ones() {
        let ada = user(json!({"wrs": {"send": ["room:*", "news:*"]}}));
        assert_eq!(ask(&ada, "room:1", Connect), Ok(Allowed::Use(SEND)));
        assert_eq!(ask(&ada, "user:ada", Subscribe), Err(Denied::UserCannotSubscribe));
        assert_eq!(ask(&ada, "news:top", Subscribe), Ok(Allowed::Use(Permissions::ALL)));
    }

    #[test]
    fn a_jwt_works_only_on_named_channels_and_never_manages() {
        let ada = user(json!({"wrs": {"receive": ["room:*"], "send": ["room:*"]}}));
        assert_eq!(ask(&ada, "room:1", Manage), Err(Denied::UserCannotManage));
        assert_eq!(ask(&ada, "0000-0001", Subscribe), Err(Denied::MissingToken));
        assert_eq!(
            ask(&ada.with_channel_token(TokenHash::of("0000-0001")), "0000-0001", Manage),
            Ok(Allowed::Use(Permissions::ALL))
        );
    }

    #[test]
    fn a_client_without_rights_cannot_tell_whether_a_name_exists() {
        let wrong = || with_token("0000-0001");
        let bob = || user(json!({"sub": "bob"}));
        for principal in [
            Principal::default(),
            bob(),
            bob().with_channel_token(TokenHash::of("0000-0001")),
            wrong(),
            wrong().for_many_channels(),
        ] {
            for intent in [Connect, Publish, Subscribe, Manage] {
                let denied = ask(&principal, "user:ada", intent).unwrap_err();
                for other in ["user:absent", "room:1", "room:absent", "unknown:1"] {
                    assert_eq!(
                        ask(&principal, other, intent).as_ref(),
                        Err(&denied),
                        "{principal:?} {intent:?} {other}"
                    );
                }
            }
        }
    }

    #[test]
    fn first_use_creates_a_channel_only_in_a_namespace_with_a_pattern() {
        let bob = user(json!({"wrs": {"send": ["user:*", "room:*", "unknown:*"]}}));
        let operator = Principal::default().with_api_token();
        for principal in [&bob, &operator] {
            assert_eq!(ask(principal, "user:bob", Publish), Ok(Allowed::Create));
            assert_eq!(ask(principal, "room:2", Publish), Err(Denied::NoPattern));
            assert_eq!(ask(principal, "unknown:1", Publish), Err(Denied::NoNamespace));
        }
        assert_eq!(ask(&operator, "user:bob", Manage), Err(Denied::NoNamedChannel));
        assert_eq!(ask(&operator, "user:ada", Manage), Ok(Allowed::Use(Permissions::ALL)));
    }

    #[test]
    fn an_anonymous_client_creates_only_names_that_are_listed_without_a_wildcard() {
        let subscribe = |channel| ask(&Principal::default(), channel, Subscribe);
        assert_eq!(subscribe("news:top"), Ok(Allowed::Use(RECEIVE)));
        assert_eq!(subscribe("news:new"), Ok(Allowed::Create));
        assert_eq!(subscribe("news:other"), Err(Denied::NoNamedChannel));
        assert_eq!(ask(&user(json!({})), "news:other", Subscribe), Ok(Allowed::Create));
        assert_eq!(ask(&Principal::default(), "news:top", Publish), Err(Denied::MissingForName));
    }

    #[test]
    fn a_name_cannot_be_used_until_its_creation_is_confirmed() {
        assert_eq!(ask(&Principal::default(), "news:pending", Subscribe), Ok(Allowed::Create));
    }

    #[test]
    fn a_channel_token_grants_its_own_permissions() {
        assert_eq!(ask(&with_token("0000-0004"), "room:1", Manage), Ok(Allowed::Use(Permissions::ALL)));
        assert_eq!(ask(&with_token("receive"), "room:1", Subscribe), Ok(Allowed::Use(RECEIVE)));
        assert_eq!(ask(&with_token("receive"), "room:1", Publish), Err(Denied::CannotPublish));
    }

    #[test]
    fn an_invalid_channel_token_is_an_error_unless_it_may_be_meant_for_another_channel() {
        for (token, denied) in [("wrong", Denied::InvalidForName), ("expired", Denied::ExpiredToken)] {
            assert_eq!(ask(&with_token(token), "news:top", Subscribe), Err(denied.clone()));
            assert_eq!(ask(&with_token(token).for_many_channels(), "news:top", Subscribe), Ok(Allowed::Use(RECEIVE)));
            let in_operation = Principal::default().for_many_channels().with_channel_token(TokenHash::of(token));
            assert_eq!(ask(&in_operation, "news:top", Subscribe), Err(denied));
        }
    }

    #[test]
    fn a_grant_reports_whether_it_depends_on_the_jwt() {
        let origin = |token| match access(
            after(0, &catalogue()),
            &user(json!({})).with_channel_token(TokenHash::of(token)),
            "user:ada",
            Subscribe,
        ) {
            Ok(Access::Granted(grant)) => (grant.is_by_rights(), grant.token(), grant.identity().is_some()),
            other => panic!("{other:?}"),
        };
        assert_eq!(origin("receive"), (false, Some(ScopedTokenId(1)), true));
        assert_eq!(origin("wrong"), (true, None, true));
    }

    #[test]
    fn an_expired_or_revoked_jwt_is_refused_even_where_anonymous_clients_are_not() {
        let (ada, mut catalogue) = (user(json!({})), catalogue());
        let denied = |current: Current| access(current, &ada, "news:top", Subscribe).err();
        assert_eq!(denied(after(3_605_000, &catalogue)), Some(Denied::Token(TokenError::Expired("ada".into()))));
        revoke(&mut catalogue, "ada", NOW + 1);
        assert_eq!(denied(after(0, &catalogue)), Some(Denied::Token(TokenError::Revoked("ada".into()))));
    }
}
