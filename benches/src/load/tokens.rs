//! The credentials of an application with users.

use std::io;
use std::time::SystemTime;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::hmac;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair};
use serde_json::{Value, json};

/// The value of `WRS_AUTH_TOKEN`.
pub const API_TOKEN: &str = "0123456789abcdef0123456789abcdef";
/// The key of the tokens that [`jwt`] signs.
pub const JWT_SECRET: &str = "a secret of at least thirty-two bytes";
/// The settings with which a server accepts [`API_TOKEN`] and [`jwt`], and can form a cluster.
pub const AUTH: [(&str, &str); 5] = [
    ("WRS_AUTH", "true"),
    ("WRS_AUTH_TOKEN", API_TOKEN),
    ("WRS_AUTH_RESOURCES", "manage"),
    ("WRS_JWT_SECRET", JWT_SECRET),
    ("WRS_CLUSTER_SECRET", "the secret that all nodes of the cluster share"),
];

/// The first two parts of a JWT that is valid for an hour. It has `info` unless that is null.
fn unsigned_jwt(header: Value, user: &str, info: Value) -> String {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    let claims = match info {
        Value::Null => json!({"sub": user, "iat": now, "exp": now + 3_600}),
        info => json!({"sub": user, "iat": now, "exp": now + 3_600, "wrs": {"info": info}}),
    };
    encode(header, claims)
}

fn encode(header: Value, claims: Value) -> String {
    [header, claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".")
}

/// A JWT with HS256.
pub fn jwt(user: &str, info: Value) -> String {
    sign(&unsigned_jwt(json!({"alg": "HS256"}), user, info))
}

/// A JWT with HS256 that is valid between two Unix times.
pub fn jwt_between(user: &str, issued: u64, expires: u64) -> String {
    sign(&encode(json!({"alg": "HS256"}), json!({"sub": user, "iat": issued, "exp": expires})))
}

fn sign(signed: &str) -> String {
    let signature = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, JWT_SECRET.as_bytes()), signed.as_bytes());
    format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signature))
}

/// A key for JWTs with ES256.
pub struct Es256(EcdsaKeyPair);

impl Es256 {
    /// Generates a key, and writes its public part to a file for `WRS_JWT_KEYS`.
    pub fn generate(path: &str) -> io::Result<Es256> {
        let (random, algorithm) = (SystemRandom::new(), &ECDSA_P256_SHA256_FIXED_SIGNING);
        let key = EcdsaKeyPair::generate_pkcs8(algorithm, &random)
            .ok()
            .and_then(|pkcs8| EcdsaKeyPair::from_pkcs8(algorithm, pkcs8.as_ref(), &random).ok())
            .ok_or_else(|| io::Error::other("no key could be generated"))?;
        // The public key is one byte for its format, and then both coordinates.
        let [x, y] =
            [1..33, 33..65].map(|at| URL_SAFE_NO_PAD.encode(key.public_key().as_ref().get(at).unwrap_or_default()));
        std::fs::write(path, json!({"keys": [{"kty": "EC", "crv": "P-256", "kid": "1", "x": x, "y": y}]}).to_string())?;
        Ok(Es256(key))
    }

    /// A token for a user.
    pub fn jwt(&self, user: &str) -> io::Result<String> {
        let signed = unsigned_jwt(json!({"alg": "ES256", "kid": "1"}), user, Value::Null);
        let signature =
            self.0.sign(&SystemRandom::new(), signed.as_bytes()).map_err(|_| io::Error::other("signing has failed"))?;
        Ok(format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signature)))
    }
}

/// The value of `WRS_NAMESPACES` with the default quotas lifted, which would bind a benchmark that publishes with a JWT.
pub fn without_quotas(mut namespaces: Value) -> String {
    for namespace in namespaces.as_object_mut().into_iter().flat_map(|all| all.values_mut()) {
        if let Some(settings) = namespace.as_object_mut() {
            settings.extend(["maxMessageSize", "maxMessageRate"].map(|quota| (quota.to_owned(), json!(-1))));
        }
    }
    namespaces.to_string()
}
