//! Verifies the signature, the issuer and the audience of a JWT.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::{Algorithm, DecodingKey, Validation};
use serde::Deserialize;
use serde_json::Value;

use super::crypto;
use super::key_cache::KeyCache;
use super::key_set::{KeySet, NoKey};
use crate::auth::identity::TokenError::{self, Invalid};
use crate::base::time::Time;
use crate::config::JwtSettings;

const TOKEN_BYTES_MAX: usize = 8 << 10;

pub(super) const MALFORMED: TokenError = Invalid("The token is malformed: it is neither a JWT nor a channel token.");
const BAD_SIGNATURE: TokenError = Invalid("The token's signature is invalid.");

/// What selects the key. Fields that point to other keys, such as `jku`, are never read.
#[derive(Deserialize)]
struct Header {
    alg: String,
    kid: Option<String>,
}

#[derive(Debug)]
pub(super) struct Verifier {
    /// The current secret first.
    secrets: Vec<DecodingKey>,
    /// `None` without `WRS_JWT_KEYS`.
    keys: Option<KeyCache>,
    issuer: Option<String>,
    audience: Option<String>,
}

impl Verifier {
    pub(super) fn new(settings: &JwtSettings) -> Self {
        let secrets = [&settings.secret, &settings.old_secret].into_iter().flatten();
        let from_file = settings.keys_json.as_ref().and_then(|json| KeySet::parse(json.as_bytes()).ok());
        Verifier {
            secrets: secrets.filter_map(|secret| DecodingKey::from_secret(secret.expose()).ok()).collect(),
            keys: settings.keys.is_some().then(|| KeyCache::new(from_file)),
            issuer: settings.issuer.clone(),
            audience: settings.audience.clone(),
        }
    }

    pub(super) fn keys(&mut self) -> Option<&mut KeyCache> {
        self.keys.as_mut()
    }

    /// Returns the claims of a token.
    pub(super) fn verify(&self, token: &str, now: Time) -> Result<Value, TokenError> {
        if token.len() > TOKEN_BYTES_MAX {
            return Err(Invalid("The token exceeds 8 KiB."));
        }
        let header = token.split_once('.').and_then(|(header, _)| URL_SAFE_NO_PAD.decode(header).ok());
        let header: Header = header.and_then(|json| serde_json::from_slice(&json).ok()).ok_or(MALFORMED)?;
        let algorithm = match header.alg.as_str() {
            "HS256" => return self.verify_with_secrets(token),
            "RS256" => Algorithm::RS256,
            "ES256" => Algorithm::ES256,
            "EdDSA" => Algorithm::EdDSA,
            _ => return Err(Invalid("The token's algorithm (\"alg\") must be HS256, RS256, ES256 or EdDSA.")),
        };
        self.decode(token, self.public_key(header.kid.as_deref(), algorithm, now)?, algorithm)
    }

    fn verify_with_secrets(&self, token: &str) -> Result<Value, TokenError> {
        let mut result = Err(Invalid("The token's algorithm (\"alg\") is HS256, but WRS_JWT_SECRET is not set."));
        for secret in &self.secrets {
            result = self.decode(token, secret, Algorithm::HS256);
            if result != Err(BAD_SIGNATURE) {
                break;
            }
        }
        result
    }

    fn public_key(&self, id: Option<&str>, algorithm: Algorithm, now: Time) -> Result<&DecodingKey, TokenError> {
        let Some(keys) = &self.keys else {
            return Err(Invalid("The token's algorithm (\"alg\") needs a public key, but WRS_JWT_KEYS is not set."));
        };
        match keys.get(now).map(|set| set.select(id, algorithm)) {
            Some(Ok(key)) => Ok(key),
            None | Some(Err(NoKey::UnknownId)) if keys.allows_waiting(now) => Err(TokenError::KeysPending),
            None => Err(TokenError::KeysUnavailable),
            Some(Err(NoKey::UnknownId)) => Err(Invalid("The token's key (\"kid\") is not in WRS_JWT_KEYS.")),
            Some(Err(NoKey::WrongType)) => {
                Err(Invalid("The token's algorithm (\"alg\") does not match the type of its key."))
            }
            Some(Err(NoKey::Ambiguous)) => Err(Invalid(
                "The token names no key (\"kid\"), and WRS_JWT_KEYS does not have exactly one key for its algorithm.",
            )),
        }
    }

    fn decode(&self, token: &str, key: &DecodingKey, algorithm: Algorithm) -> Result<Value, TokenError> {
        crypto::install();
        let mut validation = Validation::new(algorithm);
        // The crate would read the system clock for these.
        (validation.validate_exp, validation.validate_nbf) = (false, false);
        validation.required_spec_claims.clear();
        if let Some(audience) = &self.audience {
            validation.set_audience(&[audience]);
            validation.required_spec_claims.insert("aud".to_owned());
        }
        let decoded = jsonwebtoken::decode::<Value>(token, key, &validation);
        let claims = decoded.map_err(|error| self.describe(error.kind()))?.claims;
        // The crate would also accept an array of issuers.
        match (&self.issuer, claims.get("iss")) {
            (Some(_), None) => Err(Invalid("The token's claim \"iss\" is missing.")),
            (Some(wanted), Some(issuer)) if issuer != wanted => {
                Err(Invalid("The token's claim \"iss\" does not equal WRS_JWT_ISSUER."))
            }
            _ => Ok(claims),
        }
    }

    fn describe(&self, error: &ErrorKind) -> TokenError {
        match error {
            ErrorKind::InvalidSignature => BAD_SIGNATURE,
            ErrorKind::MissingRequiredClaim(_) => Invalid("The token's claim \"aud\" is missing."),
            ErrorKind::InvalidAudience | ErrorKind::InvalidClaimFormat(_) if self.audience.is_none() => {
                Invalid("The token has the claim \"aud\", but WRS_JWT_AUDIENCE is not set.")
            }
            ErrorKind::InvalidAudience => Invalid("The token's claim \"aud\" does not contain WRS_JWT_AUDIENCE."),
            _ => MALFORMED,
        }
    }
}
