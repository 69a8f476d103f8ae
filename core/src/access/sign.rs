//! Signs tokens with `WRS_JWT_SECRET`, for development and tests.

use std::time::Duration;

use jsonwebtoken::{Algorithm, EncodingKey, Header};
use serde_json::{Map, Value};

use super::claims::ClaimsReader;
use super::crypto;
use super::verifier::Verifier;
use crate::auth::channel_pattern::ClaimPath;
use crate::auth::identity::TokenError;
use crate::base::time::Time;
use crate::config::Options;

/// Returns an HS256 token that a node with these options accepts. `now` is the time since 1970, and `claims` is a JSON object
/// whose fields are added to the token's own or replace them.
///
/// # Errors
/// There is no secret, `claims` is not an object, or the node would refuse the token.
pub fn sign(options: &Options, user: &str, now: Duration, ttl: Duration, claims: &str) -> Result<String, String> {
    let settings = &options.jwt;
    let secret = settings.secret.as_ref().ok_or("Set WRS_JWT_SECRET to the secret that the node uses.")?;
    let extra: Map<String, Value> =
        serde_json::from_str(claims).map_err(|error| format!("The claims are not a JSON object: {error}."))?;
    let names = ClaimPath::new(&settings.user_claim).names().into_iter().rev();
    let mut claims = names.fold(Value::from(user), |inner, name| Value::Object(Map::from_iter([(name, inner)])));
    let registered = [
        ("iat", Some(now.as_secs().into())),
        ("exp", Some(now.saturating_add(ttl).as_secs().into())),
        ("iss", settings.issuer.clone().map(Value::from)),
        ("aud", settings.audience.clone().map(Value::from)),
    ];
    let registered = registered.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?)));
    if let Some(claims) = claims.as_object_mut() {
        claims.extend(registered.chain(extra));
    }

    crypto::install();
    let token = EncodingKey::from_secret(secret.expose())
        .and_then(|key| jsonwebtoken::encode(&Header::new(Algorithm::HS256), &claims, &key))
        .map_err(|error| format!("Cannot sign the token: {error}."))?;
    let millis = u64::try_from(now.as_millis()).unwrap_or(u64::MAX);
    let verified = Verifier::new(settings).verify(&token, Time::ZERO);
    match verified.and_then(|claims| ClaimsReader::new(settings).read(claims, millis)) {
        Err(TokenError::Invalid(check) | TokenError::InvalidFor(_, check)) => Err(check.to_owned()),
        _ => Ok(token),
    }
}
