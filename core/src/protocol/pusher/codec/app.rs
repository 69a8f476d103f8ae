//! Signatures and channel ids, both derived from an app's secret.

use ring::hmac;
use subtle::{Choice, ConstantTimeEq};

use crate::base::id::ChannelId;
use crate::settings::PusherApp;

/// An app's secret as an HMAC key. Deriving it takes as long as signing a short text, so frequent users keep it.
#[derive(Debug)]
pub(crate) struct SigningKey(hmac::Key);

impl SigningKey {
    pub(crate) fn new(app: &PusherApp) -> Self {
        SigningKey(hmac::Key::new(hmac::HMAC_SHA256, app.secret.expose()))
    }

    fn digest(&self, parts: &[&str]) -> [u8; 32] {
        let mut context = hmac::Context::with_key(&self.0);
        for part in parts {
            context.update(part.as_bytes());
        }
        context.sign().as_ref().first_chunk().copied().unwrap_or_default()
    }

    /// Verifies a signature of the concatenated `parts` in constant time.
    pub(super) fn has_signed(&self, signature: &str, parts: &[&str]) -> bool {
        let (given, rest) = signature.as_bytes().as_chunks::<8>();
        let expected = self.digest(parts).map(hex_digits);
        let (expected, _) = expected.as_flattened().as_chunks::<8>();
        let differences = given.iter().zip(expected).map(|(a, b)| u64::from_ne_bytes(*a) ^ u64::from_ne_bytes(*b));
        let is_equal = differences.fold(Choice::from(1), |is_equal, difference| is_equal & difference.ct_eq(&0));
        given.len() == expected.len() && rest.is_empty() && is_equal.into()
    }

    /// See [`channel_id`]. This must be the key of `app`.
    pub(crate) fn channel_id(&self, app: &PusherApp, name: &str) -> ChannelId {
        ChannelId::of_hash(
            self.digest(&["wrs channel ", &app.key, " ", name]).first_chunk().copied().unwrap_or_default(),
        )
    }
}

/// Returns a byte in lower-case hexadecimal. There is no table, whose cache lines would depend on the secret.
pub(super) fn hex_digits(byte: u8) -> [u8; 2] {
    [byte >> 4, byte & 0xF].map(|digit| b'0' + digit + u8::from(digit > 9) * (b'a' - b'0' - 10))
}

/// Returns the hexadecimal HMAC-SHA256 of the concatenated `parts`.
pub fn sign(app: &PusherApp, parts: &[&str]) -> String {
    SigningKey::new(app).digest(parts).map(hex_digits).as_flattened().iter().copied().map(char::from).collect()
}

/// Verifies an `auth` value of the form `key:signature` against the concatenated `parts`.
pub(crate) fn is_signed(app: &PusherApp, auth: &str, parts: &[&str]) -> bool {
    auth.split_once(':')
        .is_some_and(|(key, signature)| key == app.key && SigningKey::new(app).has_signed(signature, parts))
}

/// Derives the id of a named channel. The hash is keyed with the secret, so clients cannot construct collisions.
pub(crate) fn channel_id(app: &PusherApp, name: &str) -> ChannelId {
    SigningKey::new(app).channel_id(app, name)
}

#[cfg(test)]
pub(super) fn example() -> PusherApp {
    PusherApp::parse("3:278d425bdf160c739803:7ad3773142a6692b25b8").unwrap()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Test vectors from Pusher's documentation. The presence vector is recomputed, because the published one is for a
    /// different channel name than the page states.
    #[test]
    fn signatures_match_pushers_libraries() {
        let app = example();
        let member = r#"{"user_id":10,"user_info":{"name":"Mr. Channels"}}"#;
        for (text, signature) in [
            (
                vec!["1234.1234", ":", "private-foobar"],
                "58df8b0c36d6982b82c3ecf6b4662e34fe8c25bba48f5369f135bf843651c3a4",
            ),
            (
                vec!["1234.1234:presence-foobar:", member],
                "31935e7d86dba64c2a90aed31fdc61869f9b22ba9d8863bba239c03ca481bc80",
            ),
            (
                vec![r#"1234.1234::user::{"id":"12345"}"#],
                "4708d583dada6a56435fb8bc611c77c359a31eebde13337c16ab43aa6de336ba",
            ),
        ] {
            assert_eq!(sign(&app, &text), signature);
            assert!(is_signed(&app, &format!("{}:{signature}", app.key), &text));
            assert!(!is_signed(&app, &format!("other:{signature}"), &text));
            assert!(!is_signed(&app, signature, &text));
            assert!(!is_signed(&app, &format!("{}:{}", app.key, &signature[1..]), &text));
            let changed = (0..signature.len()).map(|at| format!("{}g{}", &signature[..at], &signature[at + 1..]));
            let resized =
                ["", &signature[..56], &format!("{signature}0"), &format!("{signature}00000000")].map(String::from);
            for wrong in changed.chain(resized).chain([signature.to_uppercase()]) {
                assert!(!is_signed(&app, &format!("{}:{wrong}", app.key), &text), "{wrong}");
            }
        }
    }

    #[test]
    fn channel_id_depends_on_app_and_name() {
        let (app, other) = (example(), PusherApp::parse("4:k:s").unwrap());
        assert_eq!(channel_id(&app, "a"), channel_id(&app, "a"));
        assert_ne!(channel_id(&app, "a"), channel_id(&app, "b"));
        assert_ne!(channel_id(&app, "a"), channel_id(&other, "a"));
        assert!(channel_id(&app, "a").is_hashed());
    }
}
