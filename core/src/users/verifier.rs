//! Verifies the signature, the issuer and the audience of a JWT.

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey};
use serde::Deserialize;
use serde_json::Value;

use super::audience::Audiences;
use super::key_cache::KeyCache;
use super::key_set::KeySet;
use super::payload::Payload;
use super::public_key::PublicKey;
use super::{crypto, secret};
use crate::auth::identity::TokenError::{self, Invalid};
use crate::base::allowance::Allowance;
use crate::base::time::Time;
use crate::settings::JwtSettings;

const TOKEN_BYTES_MAX: usize = 8 << 10;

pub(super) const MALFORMED: TokenError = Invalid("The token is malformed: it is neither a JWT nor a channel token.");
const BAD_SIGNATURE: TokenError = Invalid("The token's signature is invalid.");
const NO_KEYS: TokenError = Invalid("The token's algorithm (\"alg\") needs a public key, but WRS_JWT_KEYS is not set.");
const UNKNOWN_ALGORITHM: TokenError = Invalid(
    "The token's algorithm (\"alg\") must be HS256, HS384, HS512, RS256, RS384, RS512, PS256, PS384, PS512, ES256, ES384, \
     EdDSA or Ed25519.",
);

/// What selects the key. Fields that point to other keys, such as `jku`, are never read.
#[derive(Deserialize)]
struct Header {
    alg: String,
    kid: Option<String>,
}

impl Header {
    /// Returns the algorithm and the key id of a token.
    fn read(token: &str) -> Result<(Algorithm, Option<String>), TokenError> {
        if token.len() > TOKEN_BYTES_MAX {
            return Err(Invalid("The token exceeds 8 KiB."));
        }
        let header = token.split_once('.').and_then(|(header, _)| URL_SAFE_NO_PAD.decode(header).ok());
        let header: Header = header.and_then(|json| serde_json::from_slice(&json).ok()).ok_or(MALFORMED)?;
        Ok((crypto::algorithm(&header.alg).ok_or(UNKNOWN_ALGORITHM)?, header.kid))
    }
}

fn uses_secret(algorithm: Algorithm) -> bool {
    AlgorithmFamily::Hmac.algorithms().contains(&algorithm)
}

pub(super) fn is_signed_with_secret(token: &str) -> bool {
    Header::read(token).is_ok_and(|(algorithm, _)| uses_secret(algorithm))
}

#[derive(Debug)]
pub(super) struct Verifier {
    /// The current secret first.
    secrets: Vec<DecodingKey>,
    /// `None` without `WRS_JWT_KEYS`.
    keys: Option<KeyCache>,
    issuer: Option<String>,
    audiences: Audiences,
    /// For signatures with public keys. Those with a secret cost no more than the rest of a request.
    allowance: Allowance,
}

impl Verifier {
    pub(super) fn new(settings: &JwtSettings) -> Self {
        let secrets = [&settings.secret, &settings.old_secret].into_iter().flatten();
        let from_file = settings.keys_json.as_ref().and_then(|json| KeySet::parse(json.as_bytes()).ok());
        Verifier {
            secrets: secrets.flat_map(secret::keys).collect(),
            keys: settings.keys.is_some().then(|| KeyCache::new(from_file)),
            issuer: settings.issuer.clone(),
            audiences: Audiences::new(settings.audience.as_deref()),
            allowance: Allowance::default(),
        }
    }

    pub(super) fn keys(&mut self) -> Option<&mut KeyCache> {
        self.keys.as_mut()
    }

    pub(super) fn key_set(&self, now: Time) -> Option<&Arc<KeySet>> {
        self.keys.as_ref()?.current(now)
    }

    /// Whether this iteration of the event loop has checked enough signatures.
    #[inline]
    pub(super) fn is_busy(&self, now: Time) -> bool {
        !self.allowance.is_left(now)
    }

    /// The work of checking a token's signature, if that takes a public key.
    pub(super) fn cost(&self, token: &str) -> Option<usize> {
        let (algorithm, id) = Header::read(token).ok()?;
        self.keys.as_ref()?.cost(id.as_deref(), algorithm)
    }

    /// Returns the claims of a token.
    pub(super) fn verify(&mut self, token: &str, now: Time) -> Result<Value, TokenError> {
        let (algorithm, id) = Header::read(token)?;
        let claims = match uses_secret(algorithm) {
            true if self.secrets.is_empty() => {
                Err(Invalid("The token's algorithm (\"alg\") is HS256, HS384 or HS512, but WRS_JWT_SECRET is not set."))
            }
            true => decode(token, algorithm, &self.secrets),
            false => {
                let keys = self.keys.as_mut().ok_or(NO_KEYS)?.select(token, id.as_deref(), algorithm, now)?;
                self.allowance.spend(now, keys.iter().map(|key| key.cost()).sum());
                decode(token, algorithm, keys.into_iter().map(PublicKey::key))
            }
        }?;
        self.audiences.check(&claims)?;
        match (&self.issuer, claims.get("iss")) {
            (Some(_), None) => Err(Invalid("The token's claim \"iss\" is missing.")),
            (Some(wanted), Some(issuer)) if issuer != wanted => {
                Err(Invalid("The token's claim \"iss\" does not equal WRS_JWT_ISSUER."))
            }
            _ => Ok(claims),
        }
    }
}

/// Returns the claims of a token that one of the keys has signed. They are not checked.
fn decode<'k>(
    token: &str,
    algorithm: Algorithm,
    keys: impl IntoIterator<Item = &'k DecodingKey>,
) -> Result<Value, TokenError> {
    crypto::install();
    // `jsonwebtoken::decode` would parse the header again, and does not know the name `Ed25519`.
    let (signed, signature) = token.rsplit_once('.').ok_or(MALFORMED)?;
    let (_, payload) = signed.split_once('.').filter(|(_, payload)| !payload.contains('.')).ok_or(MALFORMED)?;
    for key in keys {
        if jsonwebtoken::crypto::verify(signature, signed.as_bytes(), key, algorithm).map_err(|_| MALFORMED)? {
            let json = URL_SAFE_NO_PAD.decode(payload).map_err(|_| MALFORMED)?;
            return serde_json::from_slice::<Payload>(&json).map_err(|_| MALFORMED)?.into_claims();
        }
    }
    Err(BAD_SIGNATURE)
}

#[cfg(test)]
mod tests {
    use base64::engine::general_purpose::STANDARD;
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;
    use crate::settings::Secret;
    use crate::users::fixtures::{
        SECRET, assert_invalid, claims, jwk, signed, signed_with, token, vectors, with_keys, with_secret,
    };

    const ALGORITHMS: [&str; 12] =
        ["HS256", "HS384", "HS512", "RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "EdDSA"];

    fn verify(settings: &JwtSettings, token: &str) -> Result<Value, TokenError> {
        Verifier::new(settings).verify(token, Time::ZERO)
    }

    fn with_secret_and(keys: &str) -> JwtSettings {
        JwtSettings { secret: Some(Secret::new(SECRET)), ..with_keys(keys) }
    }

    #[test]
    fn every_algorithm_verifies_with_jwks_and_pem_and_covers_the_claims() {
        let other_claims = URL_SAFE_NO_PAD.encode(claims(json!({"sub": "bob"})).to_string());
        for settings in [with_secret_and(&vectors().to_string()), with_secret_and(vectors()["pem"].as_str().unwrap())] {
            for token in ALGORITHMS.map(token) {
                assert_eq!(verify(&settings, &token), Ok(claims(json!({}))), "{token}");
                let changed = token.replace(token.split('.').nth(1).unwrap(), &other_claims);
                assert_invalid(verify(&settings, &changed), "signature is invalid");
            }
        }
    }

    #[test]
    fn a_coordinate_may_lack_its_leading_zero() {
        let x = URL_SAFE_NO_PAD.decode(jwk("p256", json!({}))["x"].as_str().unwrap()).unwrap();
        let key = jwk("p256", json!({"x": URL_SAFE_NO_PAD.encode(x.strip_prefix(&[0]).unwrap())}));
        assert!(verify(&with_keys(&json!({"keys": [key]}).to_string()), &token("ES256")).is_ok());
    }

    #[test]
    fn the_header_cannot_switch_off_the_check_or_choose_another_kind_of_key() {
        let pem = vectors()["pem"].as_str().unwrap().to_owned();
        for algorithm in ["none", "None", "hs256", "ES512"] {
            let token = signed_with(SECRET, json!({"alg": algorithm}), claims(json!({})));
            assert_invalid(verify(&with_secret(), &token), "must be HS256");
        }
        let by_public_key = signed_with(&pem, json!({"alg": "HS256"}), claims(json!({})));
        assert_invalid(verify(&with_keys(&pem), &by_public_key), "WRS_JWT_SECRET is not set");
        assert_invalid(verify(&with_secret_and(&pem), &by_public_key), "signature is invalid");
        assert_invalid(verify(&with_secret(), &token("RS256")), "WRS_JWT_KEYS is not set");
        let restricted = json!({"keys": [jwk("rsa", json!({"alg": "RS256"}))]}).to_string();
        assert_invalid(verify(&with_keys(&restricted), &token("PS256")), "does not match the type of its key");
        let token = token("HS256");
        assert_invalid(verify(&with_secret(), &token[..=token.rfind('.').unwrap()]), "signature is invalid");
    }

    #[test]
    fn the_old_secret_and_both_readings_of_a_base64_secret_are_accepted() {
        let (bytes, short) = ([0xFB; 32], [0xFB; 31]);
        let accepts = |secret: &str, key: &[u8]| {
            let settings = JwtSettings { old_secret: Some(Secret::new(secret)), ..with_secret() };
            verify(&settings, &signed_with(key, json!({"alg": "HS256"}), claims(json!({})))).is_ok()
        };
        for secret in [STANDARD.encode(bytes), URL_SAFE_NO_PAD.encode(bytes)] {
            let prefixed = format!("base64:{secret}");
            assert!(
                [&bytes[..], prefixed.as_bytes(), SECRET.as_bytes()].into_iter().all(|key| accepts(&prefixed, key))
            );
            assert!(!accepts(&secret, &bytes));
        }
        assert!(!accepts(&format!("base64:{}", STANDARD.encode(short)), &short));
    }

    #[test]
    fn the_issuer_and_the_audience_are_checked() {
        let settings =
            JwtSettings { issuer: Some("https://example.org".into()), audience: Some("relay".into()), ..with_secret() };
        let verify = |fields| verify(&settings, &signed(fields));
        assert!(verify(json!({"iss": "https://example.org", "aud": "relay"})).is_ok());
        assert_invalid(verify(json!({"aud": "relay"})), "\"iss\" is missing");
        assert_invalid(verify(json!({"iss": "https://example.org/", "aud": "relay"})), "does not equal");
        assert_invalid(verify(json!({"iss": "https://example.org", "aud": "web"})), "\"aud\"");
    }

    #[test]
    fn a_token_has_three_parts_and_at_most_8_kib() {
        let valid = token("HS256");
        for token in ["", "..", "a.b.c", &valid[..valid.rfind('.').unwrap()], &format!("{valid}.a"), &"a".repeat(8_192)]
        {
            assert_invalid(verify(&with_secret(), token), "malformed");
        }
        assert!(verify(&with_secret(), &signed(json!({"padding": "a".repeat(6_000)}))).is_ok());
        assert_invalid(verify(&with_secret(), &"a".repeat(8_193)), "exceeds 8 KiB");
    }

    #[test]
    fn an_iteration_checks_128_public_key_signatures() {
        let (mut verifier, now) = (Verifier::new(&with_secret_and(&vectors().to_string())), Time::from_millis(1));
        let [by_secret, by_key] = ["HS256", "EdDSA"].map(token);
        assert!(verifier.cost(&by_secret).is_none() && verifier.cost(&token("ES384")) > verifier.cost(&by_key));
        for _ in 0..128 {
            assert!(verifier.verify(&by_secret, now).is_ok() && !verifier.is_busy(now));
            assert!(verifier.verify(&by_key, now).is_ok());
        }
        assert!(verifier.is_busy(now) && !verifier.is_busy(Time::from_millis(2)));
    }

    proptest! {
        #[test]
        fn no_character_of_a_token_can_be_changed(
            algorithm in prop::sample::select(&ALGORITHMS[..]),
            at in any::<prop::sample::Index>(),
            character in "[A-Za-z0-9_.=é-]?",
        ) {
            let (valid, mut changed) = (token(algorithm), token(algorithm));
            let at = at.index(valid.len());
            changed.replace_range(at..=at, &character);
            prop_assert_eq!(verify(&with_secret_and(&vectors().to_string()), &changed).is_ok(), changed == valid);
        }
    }
}
