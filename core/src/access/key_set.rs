//! Parses a JWK set (RFC 7517), and selects the key for a token.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::{Algorithm, DecodingKey};
use serde_json::Value;

use crate::base::text;

/// The size limit of a JWK set.
pub const KEY_SET_BYTES_MAX: usize = 256 << 10;
const KEYS_MAX: usize = 64;
const RSA_BITS: std::ops::RangeInclusive<usize> = 2_048..=8_192;
/// The length of a coordinate on P-256 and of an Ed25519 key.
const COORDINATE_BYTES: usize = 32;

#[derive(Debug)]
struct PublicKey {
    id: Option<String>,
    algorithm: Algorithm,
    key: DecodingKey,
}

/// Why a set has no key for a token.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum NoKey {
    UnknownId,
    WrongType,
    /// The token names no key, and none or several would fit.
    Ambiguous,
}

/// The keys of a JWK set that can verify tokens.
#[derive(Debug)]
pub(super) struct KeySet(Vec<PublicKey>);

impl KeySet {
    /// Keys of other types or for other uses are skipped.
    pub(super) fn parse(bytes: &[u8]) -> Result<Self, String> {
        if bytes.len() > KEY_SET_BYTES_MAX {
            return Err(format!("the key set exceeds {} KiB", KEY_SET_BYTES_MAX >> 10));
        }
        let json = text::decode(bytes).map_err(|why| why.to_string())?;
        let set: Value = serde_json::from_str(&json).map_err(|error| format!("not a JWK set in JSON: {error}"))?;
        match set.get("keys").and_then(Value::as_array) {
            Some(keys) if keys.len() > KEYS_MAX => Err(format!("the key set has more than {KEYS_MAX} keys")),
            Some(keys) => Ok(KeySet(keys.iter().filter_map(public_key).collect())),
            None if set.get("jwks_uri").is_some() => {
                Err("this is an OpenID discovery document; use the URL in its field \"jwks_uri\"".to_owned())
            }
            None => Err("not a JWK set: the array \"keys\" is missing".to_owned()),
        }
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn select(&self, id: Option<&str>, algorithm: Algorithm) -> Result<&DecodingKey, NoKey> {
        let mut named = self.0.iter().filter(|key| id.is_none() || key.id.as_deref() == id).peekable();
        if id.is_some() && named.peek().is_none() {
            return Err(NoKey::UnknownId);
        }
        let mut fitting = named.filter(|key| key.algorithm == algorithm);
        match (fitting.next(), id) {
            (Some(key), Some(_)) => Ok(&key.key),
            (Some(key), None) if fitting.next().is_none() => Ok(&key.key),
            (None, Some(_)) => Err(NoKey::WrongType),
            (_, None) => Err(NoKey::Ambiguous),
        }
    }
}

fn public_key(jwk: &Value) -> Option<PublicKey> {
    let field = |name| jwk.get(name).and_then(Value::as_str);
    // Some providers pad, or use the standard alphabet.
    let bytes =
        |name| URL_SAFE_NO_PAD.decode(field(name)?.trim_end_matches('=').replace('+', "-").replace('/', "_")).ok();
    let integer = |name| Some(bytes(name)?.into_iter().skip_while(|byte| *byte == 0).collect::<Vec<u8>>());
    let operations = jwk.get("key_ops").and_then(Value::as_array);
    if field("use").is_some_and(|usage| usage != "sig") || operations.is_some_and(|all| !all.contains(&"verify".into()))
    {
        return None;
    }
    let (algorithm, key) = match (field("kty")?, field("crv"), field("alg")) {
        ("RSA", _, None | Some("RS256")) => {
            let (n, e) = (integer("n")?, integer("e")?);
            let bits = 8 * n.len() - n.first()?.leading_zeros() as usize;
            (Algorithm::RS256, RSA_BITS.contains(&bits).then(|| DecodingKey::from_rsa_raw_components(&n, &e))?)
        }
        ("EC", Some("P-256"), None | Some("ES256")) => {
            // An uncompressed point. Some libraries drop the leading zeros of a coordinate.
            let mut point = vec![4];
            for coordinate in [integer("x")?, integer("y")?] {
                point.resize(point.len() + COORDINATE_BYTES.checked_sub(coordinate.len())?, 0);
                point.extend(coordinate);
            }
            (Algorithm::ES256, DecodingKey::from_ec_der(&point))
        }
        ("OKP", Some("Ed25519"), None | Some("EdDSA" | "Ed25519")) => {
            (Algorithm::EdDSA, DecodingKey::from_ed_der(&bytes("x").filter(|x| x.len() == COORDINATE_BYTES)?))
        }
        _ => return None,
    };
    Some(PublicKey { id: field("kid").map(str::to_owned), algorithm, key })
}
