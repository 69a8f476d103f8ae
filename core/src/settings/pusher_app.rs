//! An application of Pusher's clients (`WRS_PUSHER_APP`).

use super::Secret;

/// The longest id or key of an application, in bytes: both appear in URLs.
const NAME_BYTES_MAX: usize = 100;

/// One application: who its clients and its backend say that they are.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PusherApp {
    /// What its backend calls it.
    pub id: String,
    /// What its clients call it.
    pub key: String,
    /// What its backend signs with.
    pub secret: Secret,
}

impl PusherApp {
    /// Reads `id:key:secret`.
    pub fn parse(text: &str) -> Option<Self> {
        PusherApp::read(text).ok()
    }

    /// Like [`parse`](Self::parse), but the error names the cause. It never quotes the text, which contains a secret.
    pub(super) fn read(text: &str) -> Result<Self, String> {
        let parts = text.split_once(':').and_then(|(id, rest)| Some((id, rest.split_once(':')?)));
        let Some((id, (key, secret))) = parts.filter(|(_, (_, secret))| !secret.is_empty()) else {
            return Err("must be id:key:secret for each app; a secret cannot contain a comma or a space".to_owned());
        };
        if key == "base64" && secret.contains(':') {
            return Err("must have a key without the prefix base64:, because a key cannot contain a colon".to_owned());
        }
        for (what, name) in [("an app id", id), ("a key", key)] {
            let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.=".contains(&byte);
            // In a URL, a name of dots alone would be a relative path segment.
            if name.len() > NAME_BYTES_MAX || !name.bytes().all(is_allowed) || name.trim_matches('.').is_empty() {
                return Err(format!(
                    "must have {what} of 1 to {NAME_BYTES_MAX} letters, digits or the characters -_.="
                ));
            }
        }
        super::reference::refuse(secret).map_err(|why| format!("has a secret that {why}"))?;
        Ok(PusherApp { id: id.to_owned(), key: key.to_owned(), secret: Secret::new(secret) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_application_has_an_id_a_key_and_a_secret() {
        let app = PusherApp::parse("3:278d425bdf160c739803:7ad3:x").unwrap();
        assert_eq!((&*app.id, &*app.key, app.secret.expose()), ("3", "278d425bdf160c739803", &b"7ad3:x"[..]));
        let app = PusherApp::parse("shop.test:ZXhhbXBsZQ==:base64:a+b/c=").unwrap();
        assert_eq!((&*app.id, &*app.key, app.secret.expose()), ("shop.test", "ZXhhbXBsZQ==", &b"base64:a+b/c="[..]));
        for bad in ["", "..:k:s", "3", "3:k", "3:k:", ":k:s", "3::s", "a/b:k:s", "3:k k:s"] {
            assert_eq!(PusherApp::parse(bad), None, "{bad}");
        }
    }
}
