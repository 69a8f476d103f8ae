//! A public key that verifies tokens, read from a JWK (RFC 7517) or from PEM (RFC 7468).

use jsonwebtoken::{Algorithm, DecodingKey};
use rustls::pki_types::alg_id;
use serde_json::Value;

use super::secret::decode_base64;
use crate::codec::pem::{self, PublicKeyInfo};

/// The kinds of keys, for messages.
pub(super) const SUPPORTED: &str = "RSA (2048 to 8192 bits), ECDSA (P-256 or P-384) or Ed25519";

const RSA_BITS: std::ops::RangeInclusive<usize> = 2_048..=8_192;
const RSA_ALGORITHMS: &[Algorithm] =
    &[Algorithm::RS256, Algorithm::RS384, Algorithm::RS512, Algorithm::PS256, Algorithm::PS384, Algorithm::PS512];
const ED25519_BYTES: usize = 32;
/// The first byte of an uncompressed point.
const UNCOMPRESSED: u8 = 4;
/// The work of checking a signature with P-256, Ed25519 or 2048-bit RSA, in the unit of an `Allowance`. It allows 128 per iteration.
pub(crate) const SIGNATURE_COST: usize = 60 << 10;

#[derive(Clone, Copy)]
enum Curve {
    P256,
    P384,
}

impl Curve {
    fn coordinate_bytes(self) -> usize {
        match self {
            Curve::P256 => 32,
            Curve::P384 => 48,
        }
    }
}

#[derive(Debug)]
pub(super) struct PublicKey {
    id: Option<String>,
    algorithms: &'static [Algorithm],
    key: DecodingKey,
    cost: usize,
}

fn without_leading_zeros(integer: &[u8]) -> &[u8] {
    integer.get(integer.iter().take_while(|byte| **byte == 0).count()..).unwrap_or_default()
}

impl PublicKey {
    pub(super) fn id(&self) -> Option<&str> {
        self.id.as_deref()
    }

    pub(super) fn allows(&self, algorithm: Algorithm) -> bool {
        self.algorithms.contains(&algorithm)
    }

    pub(super) fn key(&self) -> &DecodingKey {
        &self.key
    }

    /// The work of checking one signature.
    pub(super) fn cost(&self) -> usize {
        self.cost
    }

    /// Returns `None` for a key of another type or for another use.
    pub(super) fn from_jwk(jwk: &Value) -> Option<Self> {
        let field = |name| jwk.get(name).and_then(Value::as_str);
        let bytes = |name| decode_base64(field(name)?);
        let operations = jwk.get("key_ops").and_then(Value::as_array);
        if field("use").is_some_and(|usage| usage != "sig")
            || operations.is_some_and(|all| !all.contains(&"verify".into()))
        {
            return None;
        }
        let key = match (field("kty")?, field("crv")) {
            ("RSA", _) => Self::rsa(&bytes("n")?, &bytes("e")?),
            ("EC", Some("P-256")) => Self::ecdsa(Curve::P256, &bytes("x")?, &bytes("y")?),
            ("EC", Some("P-384")) => Self::ecdsa(Curve::P384, &bytes("x")?, &bytes("y")?),
            ("OKP", Some("Ed25519")) => Self::ed25519(&bytes("x")?),
            _ => None,
        }?;
        let algorithms = match field("alg") {
            None => key.algorithms,
            Some(name) => {
                let named = super::crypto::algorithm(name)?;
                std::slice::from_ref(key.algorithms.iter().find(|algorithm| **algorithm == named)?)
            }
        };
        Some(PublicKey { id: field("kid").map(str::to_owned), algorithms, ..key })
    }

    /// Returns `None` for a key of another type.
    pub(super) fn from_pem(PublicKeyInfo { algorithm, key }: &PublicKeyInfo) -> Option<Self> {
        let point = |curve: Curve| {
            let (x, y) = key.strip_prefix(&[UNCOMPRESSED])?.split_at_checked(curve.coordinate_bytes())?;
            Self::ecdsa(curve, x, y).filter(|_| x.len() == y.len())
        };
        match algorithm.as_slice() {
            id if id == alg_id::RSA_ENCRYPTION.as_ref() => {
                let (modulus, rest) = pem::split(pem::split(key)?.0)?;
                Self::rsa(modulus, pem::split(rest)?.0)
            }
            id if id == alg_id::ECDSA_P256.as_ref() => point(Curve::P256),
            id if id == alg_id::ECDSA_P384.as_ref() => point(Curve::P384),
            id if id == alg_id::ED25519.as_ref() => Self::ed25519(key),
            _ => None,
        }
    }

    fn rsa(modulus: &[u8], exponent: &[u8]) -> Option<Self> {
        let (modulus, exponent) = (without_leading_zeros(modulus), without_leading_zeros(exponent));
        let bits = 8 * modulus.len() - modulus.first()?.leading_zeros() as usize;
        let key = RSA_BITS.contains(&bits).then(|| DecodingKey::from_rsa_raw_components(modulus, exponent))?;
        Some(PublicKey {
            id: None,
            algorithms: RSA_ALGORITHMS,
            key,
            cost: SIGNATURE_COST * bits.div_ceil(2_048).pow(2),
        })
    }

    /// Some libraries drop the leading zeros of a coordinate.
    fn ecdsa(curve: Curve, x: &[u8], y: &[u8]) -> Option<Self> {
        let mut point = vec![UNCOMPRESSED];
        for coordinate in [x, y].map(without_leading_zeros) {
            point.resize(point.len() + curve.coordinate_bytes().checked_sub(coordinate.len())?, 0);
            point.extend(coordinate);
        }
        let (algorithms, cost): (&[Algorithm], _) = match curve {
            Curve::P256 => (&[Algorithm::ES256], SIGNATURE_COST),
            Curve::P384 => (&[Algorithm::ES384], 16 * SIGNATURE_COST),
        };
        Some(PublicKey { id: None, algorithms, key: DecodingKey::from_ec_der(&point), cost })
    }

    fn ed25519(point: &[u8]) -> Option<Self> {
        let key = (point.len() == ED25519_BYTES).then(|| DecodingKey::from_ed_der(point))?;
        Some(PublicKey { id: None, algorithms: &[Algorithm::EdDSA], key, cost: SIGNATURE_COST })
    }
}

#[cfg(test)]
mod tests {
    use base64::Engine;
    use base64::engine::general_purpose::URL_SAFE_NO_PAD;
    use serde_json::json;

    use super::*;
    use crate::users::fixtures::jwk;

    fn read(id: &str, fields: Value) -> Option<PublicKey> {
        PublicKey::from_jwk(&jwk(id, fields))
    }

    #[test]
    fn a_key_with_alg_allows_only_that_algorithm() {
        let algorithms = |id, fields| read(id, fields).map(|key| key.algorithms.to_vec());
        assert_eq!(algorithms("rsa", json!({"alg": "PS384"})), Some(vec![Algorithm::PS384]));
        assert_eq!(algorithms("ed25519", json!({"alg": "Ed25519"})), Some(vec![Algorithm::EdDSA]));
        assert_eq!(algorithms("p256", json!({"use": "sig"})), Some(vec![Algorithm::ES256]));
    }

    #[test]
    fn keys_of_other_types_or_for_other_uses_are_skipped() {
        for (id, fields) in [
            ("rsa", json!({"use": "enc"})),
            ("rsa", json!({"key_ops": ["encrypt"]})),
            ("rsa", json!({"alg": "RSA-OAEP"})),
            ("rsa", json!({"alg": "HS256"})),
            ("rsa", json!({"n": ""})),
            ("rsa", json!({"kty": "oct", "k": "c2VjcmV0"})),
            ("p256", json!({"crv": "P-521"})),
            ("p256", json!({"alg": "ES384"})),
            ("p384", json!({"crv": "P-256"})),
            ("ed25519", json!({"crv": "X25519"})),
            ("ed25519", json!({"x": "AAAA"})),
        ] {
            assert!(read(id, fields.clone()).is_none(), "{id} {fields}");
        }
    }

    #[test]
    fn an_rsa_modulus_has_2048_to_8192_bits() {
        let is_accepted = |first: u8, more_bytes: usize| {
            read("rsa", json!({"n": URL_SAFE_NO_PAD.encode([vec![first], vec![0xFF; more_bytes]].concat())})).is_some()
        };
        assert!(is_accepted(0x80, 255) && is_accepted(0, 1_024));
        assert!(!is_accepted(0x7F, 255) && !is_accepted(0, 255) && !is_accepted(1, 1_024));
    }
}
