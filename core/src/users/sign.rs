//! Signs tokens with `WRS_JWT_SECRET`, for development and tests.

use std::time::Duration;

use jsonwebtoken::{Algorithm, EncodingKey, Header};
use serde_json::{Map, Value, json};

use super::audience::Audiences;
use super::claims::ClaimsReader;
use super::crypto;
use super::namespaces::Namespaces;
use super::verifier::Verifier;
use crate::auth::channel_pattern::ClaimPath;
use crate::auth::identity::TokenError;
use crate::base::time::Time;
use crate::settings::Config;

/// Sets a claim, and creates the objects that lead to it.
fn set_claim(claims: &mut Value, path: &ClaimPath, text: &str) {
    let mut names = path.names().into_iter();
    let claim = names.try_fold(claims, |outer, name| Some(outer.as_object_mut()?.entry(name).or_insert(json!({}))));
    if let Some(claim) = claim {
        *claim = text.into();
    }
}

/// Returns an HS256 token that a node with these settings accepts. `claims` is a JSON object with further claims.
pub(crate) fn sign(config: &Config, user: &str, now: Duration, ttl: Duration, claims: &str) -> Result<String, String> {
    let settings = &config.jwt;
    let secret = settings.secret.as_ref().ok_or(
        "No JWT secret is set. Pass the server's configuration file with --config FILE, or set WRS_JWT_SECRET.",
    )?;
    let extra: Map<String, Value> =
        serde_json::from_str(claims).map_err(|error| format!("The claims are not a JSON object: {error}."))?;
    let mut claims = json!({"iat": now.as_secs(), "exp": now.saturating_add(ttl).as_secs()});
    set_claim(&mut claims, &ClaimPath::new(&settings.user_claim), user);
    if let Some(issuer) = &settings.issuer {
        set_claim(&mut claims, &ClaimPath::new("iss"), issuer);
    }
    if let Some((claim, audience)) = Audiences::new(settings.audience.as_deref()).first() {
        set_claim(&mut claims, claim, audience);
    }
    if let Some(claims) = claims.as_object_mut() {
        claims.extend(extra);
    }

    crypto::install();
    let token = EncodingKey::from_secret(secret.expose())
        .and_then(|key| jsonwebtoken::encode(&Header::new(Algorithm::HS256), &claims, &key))
        .map_err(|error| format!("Cannot sign the token: {error}."))?;
    let millis = u64::try_from(now.as_millis()).unwrap_or(u64::MAX);
    let verified = Verifier::new(settings).verify(&token, Time::ZERO);
    let identity = match verified.and_then(|claims| ClaimsReader::new(settings).read(claims, millis)) {
        Err(TokenError::Invalid(check)) => return Err(check.to_owned()),
        Err(TokenError::InvalidFor(_, check)) => return Err(check.into_owned()),
        identity => identity.ok(),
    };
    // Only a node reads namespaces from a file of their own.
    let identity = identity.filter(|_| config.namespaces.path.is_none());
    match identity.map(|identity| Namespaces::of(config).check_claims(&identity)) {
        Some(Err(TokenError::InvalidFor(_, check))) => {
            Err(format!("{check} If a rule or a backend reads it, pass the server's configuration with --config FILE."))
        }
        _ => Ok(token),
    }
}
