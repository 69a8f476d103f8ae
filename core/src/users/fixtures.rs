//! Keys, tokens and catalogues that the unit tests of this module share.
//!
//! `fixtures.json` was made with PyJWT. It has four public keys, as a JWK set and in PEM, and a token with [`claims`] for each
//! algorithm. The private keys were discarded.

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::hmac;
use serde_json::{Value, json};

use super::authenticator::Current;
use super::claims::ClaimsReader;
use super::key_set::KeySet;
use crate::auth::identity::{Identity, TokenError};
use crate::base::time::Time;
use crate::model::catalogue::{Catalogue, Command};
use crate::model::revocations::{EngineRevocations, Revocation};
use crate::settings::{JwtSettings, KeySource, Secret};

/// The Unix time in seconds.
pub(super) const NOW: u64 = 1_800_000_000;
pub(super) const SECRET: &str = "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";

pub(super) fn vectors() -> Value {
    serde_json::from_str(include_str!("fixtures.json")).unwrap()
}

pub(super) fn token(algorithm: &str) -> String {
    vectors()["tokens"][algorithm].as_str().unwrap().to_owned()
}

fn merged(mut object: Value, fields: Value) -> Value {
    object.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    object
}

/// The key `rsa`, `p256`, `p384` or `ed25519`, with these fields added or replaced.
pub(super) fn jwk(id: &str, fields: Value) -> Value {
    merged(vectors()["keys"].as_array().unwrap().iter().find(|key| key["kid"] == id).unwrap().clone(), fields)
}

pub(super) fn key_set(keys: impl IntoIterator<Item = Value>) -> KeySet {
    KeySet::parse(json!({"keys": Value::from_iter(keys)}).to_string().as_bytes()).unwrap()
}

/// Claims that are valid for one hour from [`NOW`], with these added or replaced.
pub(super) fn claims(fields: Value) -> Value {
    merged(json!({"sub": "ada", "iat": NOW, "exp": NOW + 3_600}), fields)
}

pub(super) fn identity(fields: Value) -> Arc<Identity> {
    Arc::new(ClaimsReader::new(&JwtSettings::default()).read(claims(fields), NOW * 1_000).unwrap())
}

/// Signs with HMAC-SHA-256, whatever the header says (RFC 7515 section 5.1).
pub(super) fn signed_with(key: impl AsRef<[u8]>, header: Value, claims: Value) -> String {
    let input = [header, claims].map(|json| URL_SAFE_NO_PAD.encode(json.to_string())).join(".");
    let signature = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key.as_ref()), input.as_bytes());
    format!("{input}.{}", URL_SAFE_NO_PAD.encode(signature))
}

pub(super) fn signed(fields: Value) -> String {
    signed_with(SECRET, json!({"alg": "HS256"}), claims(fields))
}

pub(super) fn with_secret() -> JwtSettings {
    JwtSettings { secret: Some(Secret::new(SECRET)), ..JwtSettings::default() }
}

pub(super) fn with_keys(file: &str) -> JwtSettings {
    JwtSettings {
        keys: Some(KeySource::File("keys".into())),
        keys_json: Some(file.to_owned()),
        ..JwtSettings::default()
    }
}

static NO_ENGINE: EngineRevocations = EngineRevocations::NoEngine;

/// So many milliseconds after [`NOW`].
pub(super) fn after(millis: u64, catalogue: &Catalogue) -> Current<'_> {
    Current {
        now: Time::from_millis(millis),
        millis: NOW * 1_000 + millis,
        catalogue,
        engine: &NO_ENGINE,
        lacks_definitions: false,
        allows_escapes: true,
    }
}

pub(super) fn revoke(catalogue: &mut Catalogue, user: &str, not_before: u64) {
    let revocation = Revocation { not_before, expires: not_before + 86_400 };
    catalogue.apply(Time::ZERO, 0, &Command::RevokeUser { user: user.into(), revocation, at: NOW });
}

/// Asserts that a token is invalid, and that the reason names `check`.
#[track_caller]
pub(super) fn assert_invalid<T: std::fmt::Debug>(result: Result<T, TokenError>, check: &str) {
    match result {
        Err(TokenError::Invalid(reason)) if reason.contains(check) => {}
        Err(TokenError::InvalidFor(_, reason)) if reason.contains(check) => {}
        other => panic!("expected an invalid token with {check:?} in its reason, but got {other:?}"),
    }
}

#[track_caller]
pub(super) fn assert_error<T: std::fmt::Debug>(result: Result<T, String>, expected: &str) {
    assert!(result.as_ref().is_err_and(|error| error.contains(expected)), "expected {expected:?}, but got {result:?}");
}
