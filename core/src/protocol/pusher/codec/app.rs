//! Signatures and channel ids, both derived from an app's secret.

use ring::hmac;

use crate::base::id::ChannelId;
use crate::config::PusherApp;

fn context(app: &PusherApp, parts: &[&str]) -> hmac::Context {
    let mut context = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, app.secret.expose()));
    parts.iter().for_each(|part| context.update(part.as_bytes()));
    context
}

/// Returns the hexadecimal HMAC-SHA256 of the concatenated `parts`.
pub fn sign(app: &PusherApp, parts: &[&str]) -> String {
    context(app, parts).sign().as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Verifies a signature of the concatenated `parts` in constant time.
pub fn has_signed(app: &PusherApp, signature: &str, parts: &[&str]) -> bool {
    subtle::ConstantTimeEq::ct_eq(sign(app, parts).as_bytes(), signature.as_bytes()).into()
}

/// Verifies an `auth` value of the form `key:signature` against the concatenated `parts`.
pub fn is_signed(app: &PusherApp, auth: &str, parts: &[&str]) -> bool {
    auth.split_once(':').is_some_and(|(key, signature)| key == app.key && has_signed(app, signature, parts))
}

/// Derives the id of a named channel. The hash is keyed with the secret, so clients cannot construct collisions.
pub fn channel_id(app: &PusherApp, name: &str) -> ChannelId {
    let tag = context(app, &["wrs channel ", &app.key, " ", name]).sign();
    ChannelId::named(tag.as_ref().first_chunk().copied().unwrap_or_default())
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
        }
    }

    #[test]
    fn channel_id_depends_on_app_and_name() {
        let (app, other) = (example(), PusherApp::parse("4:k:s").unwrap());
        assert_eq!(channel_id(&app, "a"), channel_id(&app, "a"));
        assert_ne!(channel_id(&app, "a"), channel_id(&app, "b"));
        assert_ne!(channel_id(&app, "a"), channel_id(&other, "a"));
        assert!(channel_id(&app, "a").is_named());
    }
}
