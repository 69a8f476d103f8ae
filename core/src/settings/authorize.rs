//! `WRS_AUTHORIZE_SECRET` and `WRS_AUTHORIZE_SECRET_OLD`, which sign the requests for rights.

use std::ops::RangeInclusive;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::Secret;
use super::value::Parsed;

/// The lengths of a key that Standard Webhooks allows, in bytes.
const KEY_BYTES: RangeInclusive<usize> = 24..=64;

#[derive(Clone, Default, Debug)]
pub(crate) struct AuthorizeSecrets {
    pub(crate) current: Option<Secret>,
    pub(crate) old: Option<Secret>,
}

impl AuthorizeSecrets {
    /// The keys to sign with, the current one first.
    pub(crate) fn keys(&self) -> impl Iterator<Item = Vec<u8>> {
        self.current.iter().chain(&self.old).filter_map(|secret| key(secret.expose()))
    }
}

fn key(secret: &[u8]) -> Option<Vec<u8>> {
    STANDARD.decode(secret.strip_prefix(b"whsec_")?).ok().filter(|key| KEY_BYTES.contains(&key.len()))
}

pub(super) fn secret(text: &str) -> Parsed<Option<Secret>> {
    match key(text.as_bytes()) {
        Some(_) => Ok(Some(Secret::new(text))),
        None => Err("must be whsec_ followed by the Base64 of 24 to 64 bytes; generate one with: \
                     echo whsec_$(openssl rand -base64 32)"
            .to_owned()),
    }
}
