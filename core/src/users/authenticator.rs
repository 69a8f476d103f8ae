//! Credentials in, a [`Principal`] out.

use std::sync::Arc;

use super::claims::ClaimsReader;
use super::key_cache::KeyCache;
use super::principal::Principal;
use super::token_cache::{RecentTokens, TokenCache};
use super::verifier::{MALFORMED, Verifier, is_signed_with_secret};
use crate::auth::admission::{Credentials, TokenHash};
use crate::auth::identity::{Identity, TokenError};
use crate::base::text;
use crate::base::time::Time;
use crate::effect::{Actions, Effect};
use crate::model::catalogue::Catalogue;
use crate::model::revocations::EngineRevocations;
use crate::settings::{Config, JwtSettings, Secret};
use crate::telemetry::event::Event;

/// What decides whether a token is valid at this moment.
#[derive(Clone, Copy)]
pub(crate) struct Current<'a> {
    pub(crate) now: Time,
    /// The Unix time in milliseconds.
    pub(crate) millis: u64,
    pub(crate) catalogue: &'a Catalogue,
    pub(crate) engine: &'a EngineRevocations,
    /// Whether the catalogue may lack shared feeds, because the node has just started.
    pub(crate) lacks_definitions: bool,
    /// `WRS_ESCAPES`.
    pub(crate) allows_escapes: bool,
}

impl Current<'_> {
    /// Checks that a verified token has neither expired nor been revoked.
    pub(crate) fn check(self, identity: &Identity) -> Result<(), TokenError> {
        identity.check(self.millis, self.not_before(identity.user()))?;
        if self.engine.is_loading() { Err(TokenError::RevocationsUnknown) } else { Ok(()) }
    }

    /// The Unix time in seconds before which a user's JWTs are revoked.
    pub(crate) fn not_before(self, user: &str) -> Option<u64> {
        self.catalogue.not_before(user).max(self.engine.not_before(user))
    }
}

#[derive(Debug)]
struct Verified {
    token: TokenHash,
    at: Time,
    result: Result<Arc<Identity>, TokenError>,
}

#[derive(Debug)]
pub(crate) struct Authenticator {
    api_token: Option<Secret>,
    verifier: Verifier,
    claims: ClaimsReader,
    /// The token that was verified last. A request is authorized at several points, and pays for its signature once.
    last: Option<Verified>,
    cache: TokenCache,
    recent: RecentTokens,
}

impl Authenticator {
    pub(crate) fn new(config: &Config, settings: &JwtSettings) -> Self {
        Authenticator {
            api_token: config.auth.as_ref().map(|auth| &auth.token).or(config.api_token.as_ref()).cloned(),
            verifier: Verifier::new(settings),
            claims: ClaimsReader::new(settings),
            last: None,
            cache: TokenCache::new(config.shards),
            recent: RecentTokens::default(),
        }
    }

    pub(crate) fn lifetime_max(&self) -> u64 {
        self.claims.lifetime_max()
    }

    pub(super) fn keys(&mut self) -> Option<&mut KeyCache> {
        self.last = None;
        self.verifier.keys()
    }

    /// Asks the host for keys if necessary. Returns until when a token that got [`TokenError::KeysPending`] waits.
    pub(crate) fn wait_for_keys(&mut self, now: Time, out: &mut Actions) -> Time {
        let (until, must_ask) = self.keys().map_or((now, false), |keys| keys.wait(now));
        if must_ask {
            out.emit(Effect::LoadKeys);
            out.log(Event::KeysRequested);
        }
        until
    }

    /// Whether this iteration of the event loop has checked enough signatures. [`Authenticator::verify`] works regardless.
    #[inline]
    pub(crate) fn is_busy(&self, now: Time) -> bool {
        self.verifier.is_busy(now)
    }

    /// The work of verifying a token, if that should wait for a later iteration.
    pub(crate) fn deferred_cost(&self, token: &str, now: Time) -> Option<usize> {
        let is_known = || {
            let hash = TokenHash::of(token);
            self.last.as_ref().is_some_and(|last| last.at == now && last.token == hash)
                || self.cached(&hash, now).is_some()
        };
        (self.is_busy(now) && !is_known()).then(|| self.verifier.cost(token))?
    }

    pub(crate) fn verify(&mut self, token: &str, current: Current) -> Result<Arc<Identity>, TokenError> {
        let hash = TokenHash::of(token);
        let last = match self.last.take() {
            Some(last) if last.at == current.now && last.token == hash => last,
            _ => Verified { result: self.identify(token, &hash, current), token: hash, at: current.now },
        };
        let identity = self.last.insert(last).result.clone()?;
        current.check(&identity).map(|()| identity)
    }

    fn cached(&self, token: &TokenHash, now: Time) -> Option<&Arc<Identity>> {
        self.recent.get(token).or_else(|| self.cache.get(self.verifier.key_set(now)?, token))
    }

    /// Checks everything but expiry and revocation.
    fn identify(&mut self, token: &str, hash: &TokenHash, current: Current) -> Result<Arc<Identity>, TokenError> {
        if let Some(identity) = self.cached(hash, current.now) {
            return Ok(Arc::clone(identity));
        }
        let claims = self.verifier.verify(token, current.now)?;
        let identity = Arc::new(self.claims.read(claims, current.millis)?.with_token(hash, token.len()));
        if let Some(keys) = self.verifier.key_set(current.now).filter(|_| self.verifier.cost(token).is_some()) {
            self.cache.insert(keys, hash, Arc::clone(&identity));
        } else if is_signed_with_secret(token) {
            self.recent.insert(hash, &identity);
        }
        Ok(identity)
    }

    /// Returns the JWT among the credentials. Channel tokens are hexadecimal, and a JWT always contains dots.
    pub(crate) fn find_jwt<'c>(&self, credentials: &'c Credentials) -> Result<Option<&'c str>, TokenError> {
        let mut tokens = credentials.channel_tokens().map(text::value).filter(|token| {
            token.contains('.') && !self.api_token.as_ref().is_some_and(|api| api.matches(token.as_bytes()))
        });
        match tokens.next() {
            Some(first) if tokens.any(|other| other != first) => {
                Err(TokenError::Invalid("The request has more than one JWT."))
            }
            first => Ok(first),
        }
    }

    pub(crate) fn authenticate(
        &mut self,
        credentials: &Credentials,
        current: Current,
    ) -> Result<Principal, TokenError> {
        let has_api_token = self.api_token.as_ref().is_some_and(|token| credentials.open_api(token));
        let identity = self.find_jwt(credentials)?.map(|token| self.verify(token, current)).transpose()?;
        let is_only_api_token = has_api_token && credentials.is_single();
        let is_channel_token = |token: &&str| !is_only_api_token && token.bytes().all(|b| b.is_ascii_hexdigit());
        let channel_tokens: Vec<_> = credentials.channel_tokens().filter(is_channel_token).map(TokenHash::of).collect();
        if !has_api_token && identity.is_none() && channel_tokens.is_empty() {
            if credentials.offer_channel() && credentials.offer_api() && self.api_token.is_some() {
                return Err(TokenError::Invalid(
                    "The token is not the API token, and is malformed as a JWT or a channel token.",
                ));
            } else if credentials.offer_channel() {
                return Err(MALFORMED);
            } else if credentials.offer_api() {
                return Err(TokenError::Invalid("The API token is invalid."));
            }
        }
        Ok(Principal { has_api_token, identity, channel_tokens, has_many_channels: false })
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderMap;
    use serde_json::json;

    use super::*;
    use crate::codec::http::Query;
    use crate::users::fixtures::{
        NOW, after, assert_invalid, jwk, key_set, revoke, signed, token, vectors, with_keys, with_secret,
    };

    /// An API token that has dots, like a JWT.
    const API_TOKEN: &str = "api.token.1";

    fn authenticator() -> Authenticator {
        Authenticator::new(&Config { api_token: Some(Secret::new(API_TOKEN)), ..Config::default() }, &with_secret())
    }

    /// Returns whether there is the API token, whether there is a user, and the number of channel tokens.
    fn authenticate(query: &str, bearer: Option<&str>) -> Result<(bool, bool, usize), TokenError> {
        let bearer = bearer.map(|token| (http::header::AUTHORIZATION, format!("Bearer {token}").parse().unwrap()));
        let (headers, catalogue): (HeaderMap, _) = (bearer.into_iter().collect(), Catalogue::new());
        let principal =
            authenticator().authenticate(&Credentials::of(Query::new(query), &headers), after(0, &catalogue))?;
        Ok((principal.has_api_token, principal.identity.is_some(), principal.channel_tokens.len()))
    }

    #[test]
    fn credentials_of_different_kinds_combine() {
        let jwt = signed(json!({}));
        assert_eq!(authenticate("", None), Ok((false, false, 0)));
        assert_eq!(authenticate("", Some(API_TOKEN)), Ok((true, false, 0)));
        assert_eq!(authenticate("token=ab12&token=cd34", Some(&jwt)), Ok((false, true, 2)));
        assert_eq!(authenticate(&format!("token={jwt}"), Some(API_TOKEN)), Ok((true, true, 0)));
        assert_eq!(authenticate(&format!("token={jwt}"), Some(&jwt)), Ok((false, true, 0)));
    }

    #[test]
    fn wrong_credentials_are_an_error_and_not_an_anonymous_client() {
        assert_invalid(authenticate("token=undefined", None), "malformed");
        assert_invalid(authenticate("auth=wrong", None), "API token is invalid");
        assert_invalid(authenticate("token=a.b.c", Some(API_TOKEN)), "malformed");
        let [ada, bob] = ["ada", "bob"].map(|user| signed(json!({"sub": user})));
        assert_invalid(authenticate(&format!("token={ada}"), Some(&bob)), "more than one JWT");
    }

    #[test]
    fn a_token_expires_at_exp_plus_the_leeway() {
        let (mut authenticator, catalogue, jwt) = (authenticator(), Catalogue::new(), signed(json!({"exp": NOW + 60})));
        assert!(authenticator.verify(&jwt, after(64_999, &catalogue)).is_ok());
        assert_eq!(
            authenticator.verify(&jwt, after(65_000, &catalogue)).unwrap_err(),
            TokenError::Expired("ada".into())
        );
    }

    #[test]
    fn an_identity_is_reused_for_the_same_token_and_an_error_only_in_the_same_iteration() {
        let (mut authenticator, catalogue) = (authenticator(), Catalogue::new());
        let mut verify = |fields, millis| authenticator.verify(&signed(fields), after(millis, &catalogue));
        assert!(Arc::ptr_eq(&verify(json!({}), 0).unwrap(), &verify(json!({}), 1).unwrap()));
        assert_eq!(&**verify(json!({"sub": "bob"}), 0).unwrap().user(), "bob");
        assert_invalid(verify(json!({"nbf": NOW + 6}), 999), "not valid yet");
        assert!(verify(json!({"nbf": NOW + 6}), 1_000).is_ok());
    }

    /// An authenticator that has verified the ES256 token, and shows that it does not do so again.
    fn with_cached_token(catalogue: &Catalogue) -> Authenticator {
        let mut authenticator = Authenticator::new(&Config::default(), &with_keys(&vectors().to_string()));
        let [first, again] =
            [0, 1].map(|millis| authenticator.verify(&token("ES256"), after(millis, catalogue)).unwrap());
        assert!(Arc::ptr_eq(&first, &again));
        authenticator
    }

    #[test]
    fn expiry_and_revocation_apply_at_once_to_a_cached_token() {
        let mut catalogue = Catalogue::new();
        let mut authenticator = with_cached_token(&catalogue);
        let error = authenticator.verify(&token("ES256"), after(3_605_000, &catalogue)).err();
        assert_eq!(error, Some(TokenError::Expired("ada".into())));
        revoke(&mut catalogue, "ada", NOW + 1);
        let error = authenticator.verify(&token("ES256"), after(2, &catalogue)).err();
        assert_eq!(error, Some(TokenError::Revoked("ada".into())));
    }

    #[test]
    fn a_cached_token_ends_with_its_key_set() {
        let (catalogue, now) = (Catalogue::new(), Time::from_millis(2));
        let mut authenticator = with_cached_token(&catalogue);
        authenticator.keys().unwrap().on_load(now, Some(Arc::new(key_set([jwk("rsa", json!({}))]))), true);
        assert_invalid(authenticator.verify(&token("ES256"), after(2, &catalogue)), "key");

        let mut authenticator = with_cached_token(&catalogue);
        authenticator.keys().unwrap().on_load(now, None, false);
        let day_later = Current { now: Time::from_millis(86_400_002), ..after(2, &catalogue) };
        assert_eq!(authenticator.verify(&token("ES256"), day_later).err(), Some(TokenError::KeysPending));
    }

    #[test]
    fn a_revocation_applies_at_once_to_older_tokens_of_its_user() {
        let (mut authenticator, mut catalogue) = (authenticator(), Catalogue::new());
        assert!(authenticator.verify(&signed(json!({})), after(0, &catalogue)).is_ok());
        revoke(&mut catalogue, "ada", NOW + 1);
        let mut error = |fields| authenticator.verify(&signed(fields), after(0, &catalogue)).err();
        assert_eq!(error(json!({})), Some(TokenError::Revoked("ada".into())));
        assert_eq!([json!({"iat": NOW + 1}), json!({"sub": "bob"})].map(error), [None, None]);
        revoke(&mut catalogue, "ada", NOW + 60);
        let mut error = |millis| authenticator.verify(&signed(json!({})), after(millis, &catalogue)).err();
        assert_eq!(error(0), Some(TokenError::Banned("ada".into())));
        assert_eq!(error(60_000), Some(TokenError::Revoked("ada".into())));
    }
}
