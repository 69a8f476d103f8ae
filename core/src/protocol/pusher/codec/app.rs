//! What an application's secret is for: signatures, and where its channels are.

use ring::hmac;

use crate::base::id::ChannelId;
use crate::config::PusherApp;

fn context(app: &PusherApp, parts: &[&str]) -> hmac::Context {
    let mut context = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, app.secret.expose()));
    parts.iter().for_each(|part| context.update(part.as_bytes()));
    context
}

/// The signature of a text that is given in parts: HMAC-SHA256 in hexadecimal digits.
pub fn sign(app: &PusherApp, parts: &[&str]) -> String {
    context(app, parts).sign().as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Whether `signature` is that of a text. The time it takes says nothing about how much of it is right.
pub fn has_signed(app: &PusherApp, signature: &str, parts: &[&str]) -> bool {
    subtle::ConstantTimeEq::ct_eq(sign(app, parts).as_bytes(), signature.as_bytes()).into()
}

/// Whether `auth`, which is `key:signature`, is the application's word for a text.
pub fn is_signed(app: &PusherApp, auth: &str, parts: &[&str]) -> bool {
    auth.split_once(':').is_some_and(|(key, signature)| key == app.key && has_signed(app, signature, parts))
}

/// The id of a channel that is known by its name. No stranger can find two names with one id, since the secret is part of it.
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

    /// Vectors of Pusher's documentation, but for the presence channel's: that one belongs to another name than the page says, so it was
    /// computed anew.
    #[test]
    fn signatures_are_those_of_pushers_libraries() {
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
    fn a_channel_is_where_its_application_and_its_name_say() {
        let (app, other) = (example(), PusherApp::parse("4:k:s").unwrap());
        assert_eq!(channel_id(&app, "a"), channel_id(&app, "a"));
        assert_ne!(channel_id(&app, "a"), channel_id(&app, "b"));
        assert_ne!(channel_id(&app, "a"), channel_id(&other, "a"));
        assert!(channel_id(&app, "a").is_named());
    }
}
