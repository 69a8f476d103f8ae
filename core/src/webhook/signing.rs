//! Signatures of Standard Webhooks 1.0: `v1,` and the HMAC-SHA256 of `id.timestamp.body`, in base64.

use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ring::hmac;

/// The length of a key in bytes. The standard requires 24 to 64.
pub(crate) const KEY_BYTES: usize = 32;
/// The prefix of a key in its text form.
const PREFIX: &str = "whsec_";

/// The key that signs a webhook's requests.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Key(pub [u8; KEY_BYTES]);

impl Key {
    /// Returns the text form, `whsec_…`, which is shown to the receiver only once.
    pub(crate) fn shown(&self) -> String {
        format!("{PREFIX}{}", STANDARD.encode(self.0))
    }
}

impl fmt::Debug for Key {
    /// Omits the key, because the output may be logged.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Key(…)")
    }
}

/// Signs a request. `time` is in seconds since 1970, and is sent with the signature.
pub fn signature(key: &[u8], id: &str, time: u64, body: &[u8]) -> String {
    let mut context = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, key));
    context.update(format!("{id}.{time}.").as_bytes());
    context.update(body);
    format!("v1,{}", STANDARD.encode(context.sign()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Uses the test vector of the standard's reference libraries.
    #[test]
    fn a_request_is_signed_according_to_the_standard() {
        let key = STANDARD.decode("C2FVsBQIhrscChlQIMV+b5sSYspob7oD").unwrap();
        let body = br#"{"email":"test@example.com","username":"test_user"}"#;
        let signed = signature(&key, "msg_27UH4WbU6Z5A5EzD8u03UvzRbpk", 1_649_367_553, body);
        assert_eq!(signed, "v1,tZ1I4/hDygAJgO5TYxiSd6Sd0kDW6hPenDe+bTa3Kkw=");
    }

    #[test]
    fn a_key_is_shown_to_its_receiver_but_never_logged() {
        let key = Key([7; KEY_BYTES]);
        assert_eq!(STANDARD.decode(key.shown().strip_prefix(PREFIX).unwrap()).unwrap(), key.0);
        assert_eq!(format!("{key:?}"), "Key(…)");
    }
}
