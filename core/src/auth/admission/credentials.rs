//! Extracts tokens from a request and verifies them.

use std::borrow::Cow;
use std::fmt;

use ring::digest::{SHA256, digest};
use subtle::ConstantTimeEq;

use crate::base::text::{self, is_same_name};
use crate::codec::http::{FieldName, Fields, Query};
use crate::codec::{handshake, members};
use crate::settings::Secret;

/// The maximum number of tokens checked per request, since each may cost a hash. Further tokens are ignored.
pub(crate) const CANDIDATES_MAX: usize = 32;

/// The SHA-256 hash of a channel token, which is stored and replicated instead of the token. Tokens are random, so no
/// salt is needed.
#[derive(Clone, Copy)]
pub(crate) struct TokenHash([u8; 32]);

impl TokenHash {
    /// Hashes a token.
    pub(crate) fn of(token: impl AsRef<[u8]>) -> Self {
        #[cfg(test)]
        crate::base::scanned::add(token.as_ref().len());
        // `sha2` has no vectorized code for CPUs without SHA instructions.
        let mut hash = [0; 32];
        hash.copy_from_slice(digest(&SHA256, token.as_ref()).as_ref());
        TokenHash(hash)
    }

    /// Restores a stored or replicated hash.
    pub(crate) fn from_bytes(bytes: [u8; 32]) -> Self {
        TokenHash(bytes)
    }

    /// Returns the bytes to store or replicate.
    pub(crate) fn as_bytes(&self) -> &[u8; 32] {
        &self.0
    }

    /// Returns whether this is the hash of `token`. The time taken depends only on the token's length.
    pub(crate) fn matches(&self, token: &str) -> bool {
        *self == TokenHash::of(token)
    }
}

impl PartialEq for TokenHash {
    /// Compares in constant time.
    fn eq(&self, other: &Self) -> bool {
        let halves = |hash: &Self| {
            [hash.0.first_chunk(), hash.0.last_chunk()].map(|half| half.copied().map_or(0, u128::from_ne_bytes))
        };
        halves(self).ct_eq(&halves(other)).into()
    }
}

impl Eq for TokenHash {}

impl fmt::Debug for TokenHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}

/// What a candidate token can authorize.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scope {
    Channel,
    Api,
    /// A bearer token, which is checked against both.
    Either,
}

/// Most requests have one token, which needs no allocation.
#[derive(Default)]
struct Candidates<'r> {
    first: Option<(Scope, Cow<'r, str>)>,
    others: Vec<(Scope, Cow<'r, str>)>,
}

impl<'r> Candidates<'r> {
    fn len(&self) -> usize {
        usize::from(self.first.is_some()) + self.others.len()
    }

    fn push(&mut self, candidate: (Scope, Cow<'r, str>)) {
        if self.first.is_none() { self.first = Some(candidate) } else { self.others.push(candidate) }
    }

    fn iter(&self) -> impl Iterator<Item = &(Scope, Cow<'r, str>)> {
        self.first.iter().chain(&self.others)
    }
}

/// All tokens found in a request. One valid token is sufficient.
#[derive(Default)]
pub(crate) struct Credentials<'r> {
    candidates: Candidates<'r>,
}

impl<'r> Credentials<'r> {
    /// Collects tokens from `?token=`, `?auth=`, the `Authorization` and `Authentification` bearer headers, and the
    /// subprotocols `wrs.token.…` and `wrs.auth.…`.
    pub(crate) fn of(query: Query<'r>, headers: &'r impl Fields) -> Self {
        let mut credentials = Credentials::default();
        for (name, value) in query.pairs() {
            match name.as_ref() {
                name if is_same_name(name, "token") => credentials.add(Scope::Channel, value),
                name if is_same_name(name, "auth") => credentials.add(Scope::Api, value),
                _ => {}
            }
        }
        for value in headers.all(FieldName::Authorization).filter_map(bearer) {
            credentials.add(Scope::Either, value.into());
        }
        for value in headers.all(FieldName::Authentification).filter_map(bearer) {
            credentials.add(Scope::Api, value.into());
        }
        for token in handshake::channel_tokens(headers) {
            credentials.add(Scope::Channel, token.into());
        }
        for token in handshake::api_tokens(headers) {
            credentials.add(Scope::Api, token.into());
        }
        credentials
    }

    /// Whether [`Credentials::of`] could find `secret`. This is much cheaper, and is false for most requests with a JWT.
    #[inline]
    pub(crate) fn may_include(query: Query<'_>, headers: &impl Fields, secret: &Secret) -> bool {
        let has_dot = |text: &[u8]| text.contains(&b'.');
        query.raw().len() >= secret.expose().len()
            || headers.all(FieldName::Authorization).any(|value| !has_dot(value) || has_dot(secret.expose()))
            || headers.first(FieldName::Authentification).is_some()
            || headers.first(FieldName::SecWebSocketProtocol).is_some()
    }

    /// Adds the token in the body's `auth` field. An invalid body is ignored.
    pub(crate) fn add_body(&mut self, body: &'r [u8]) {
        if let Ok([Some(token)]) = members::read(body, true, ["auth"]) {
            self.add(Scope::Api, token.into());
        }
    }

    /// Adds a token both as received and, if different, without surrounding quotes and whitespace. Tokens contain no
    /// spaces, so a space is treated as an unencoded `+`.
    fn add(&mut self, scope: Scope, token: Cow<'r, str>) {
        let bare = text::value(&token);
        if bare.len() < token.len() {
            self.push(scope, Cow::Owned(bare.replace(' ', "+")));
        }
        let token = if token.as_bytes().contains(&b' ') { Cow::Owned(token.replace(' ', "+")) } else { token };
        self.push(scope, token);
    }

    fn push(&mut self, scope: Scope, token: Cow<'r, str>) {
        if self.candidates.len() < CANDIDATES_MAX && !token.is_empty() {
            self.candidates.push((scope, token));
        }
    }

    pub(crate) fn is_single(&self) -> bool {
        self.candidates.len() == 1
    }

    /// Returns whether the request has a candidate for the API token.
    pub(crate) fn offer_api(&self) -> bool {
        self.in_scope(Scope::Api).next().is_some()
    }

    /// Returns whether the request has a candidate for a channel token.
    pub(crate) fn offer_channel(&self) -> bool {
        self.in_scope(Scope::Channel).next().is_some()
    }

    /// Returns whether any candidate matches the API token.
    pub(crate) fn open_api(&self, secret: &Secret) -> bool {
        self.any(Scope::Api, |token| secret.matches(token.as_bytes()))
    }

    /// Returns whether any candidate matches the channel's token.
    pub(crate) fn open_channel(&self, hash: &TokenHash) -> bool {
        self.any(Scope::Channel, |token| hash.matches(token))
    }

    /// Hashes each candidate for a channel token, for comparison with many stored hashes.
    pub(crate) fn channel_hashes(&self) -> impl Iterator<Item = TokenHash> {
        self.in_scope(Scope::Channel).map(TokenHash::of)
    }

    /// Iterates over the candidates for a channel token or a JWT.
    pub(crate) fn channel_tokens(&self) -> impl Iterator<Item = &str> {
        self.in_scope(Scope::Channel)
    }

    /// Checks every candidate, so that timing does not reveal which one matched.
    fn any(&self, scope: Scope, matches: impl Fn(&str) -> bool) -> bool {
        self.in_scope(scope).fold(false, |open, token| open | matches(token))
    }

    fn in_scope(&self, scope: Scope) -> impl Iterator<Item = &str> {
        let in_scope = self.candidates.iter().filter(move |(own, _)| *own == scope || *own == Scope::Either);
        in_scope.map(|(_, token)| token.as_ref())
    }
}

impl fmt::Debug for Credentials<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} tokens", self.candidates.len())
    }
}

/// Extracts a bearer token (RFC 6750 section 2.1). The scheme is case-insensitive (RFC 9110 section 11.1).
fn bearer(value: &[u8]) -> Option<&str> {
    let text = std::str::from_utf8(value).ok()?;
    let (scheme, token) = text.trim().split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

#[cfg(test)]
mod tests {
    use http::HeaderMap;

    use super::*;
    use http::{HeaderName, HeaderValue};

    fn headers(list: &[(&str, &str)]) -> HeaderMap {
        list.iter()
            .map(|(name, value)| (name.parse::<HeaderName>().unwrap(), HeaderValue::from_str(value).unwrap()))
            .collect()
    }

    /// Returns whether a request is authorized for the API (token `api`) and for the channel (token `chan`).
    fn authorizes(query: &str, list: &[(&str, &str)], body: &str) -> (bool, bool) {
        let headers = headers(list);
        let mut credentials = Credentials::of(Query::new(query), &headers);
        credentials.add_body(body.as_bytes());
        (credentials.open_api(&Secret::new("api")), credentials.open_channel(&TokenHash::of("chan")))
    }

    #[test]
    fn hashes_that_differ_in_any_byte_are_not_equal() {
        for at in 0..32 {
            let mut other = [7; 32];
            assert_eq!(TokenHash([7; 32]), TokenHash(other));
            other[at] ^= 1;
            assert_ne!(TokenHash([7; 32]), TokenHash(other), "{at}");
        }
    }

    #[test]
    fn token_is_accepted_in_every_supported_location() {
        for (query, list, body, expected) in [
            ("token=chan", &[][..], "", (false, true)),
            ("auth=%61pi", &[], "", (true, false)),
            ("", &[("Authorization", "Bearer chan")], "", (false, true)),
            ("", &[("Authorization", "bEARER   api ")], "", (true, false)),
            ("", &[("Authentification", "Bearer api")], "", (true, false)),
            ("", &[("Sec-WebSocket-Protocol", "chat, wrs.token.chan")], "", (false, true)),
            ("", &[("Sec-WebSocket-Protocol", "wrs.auth.api")], "", (true, false)),
            ("", &[], r#" {"pattern":1,"auth":"\u0061pi"}"#, (true, false)),
            ("", &[], "\u{feff}{\"Auth\":\"api\"}\r\n", (true, false)),
            ("", &[], "pattern=echo&auth=api", (true, false)),
            ("Token=chan%0D%0A", &[], "", (false, true)),
            ("token=%22chan%22", &[("Authentification", "Bearer \"api\"")], "", (true, true)),
            ("token=chan&auth=api", &[], "", (true, true)),
        ] {
            assert_eq!(authorizes(query, list, body), expected, "{query} {list:?} {body}");
        }
    }

    #[test]
    fn token_is_rejected_outside_its_scope() {
        for (query, list, body) in [
            ("token=api&auth=chan", &[][..], ""),
            ("", &[("Authorization", "Basic chan")], ""),
            ("", &[("Authorization", "chan")], ""),
            ("", &[("Authentification", "Bearer chan")], ""),
            ("", &[("Sec-WebSocket-Protocol", "wrs.token.api, wrs.auth.chan")], ""),
            ("", &[], r#"["api"]"#),
            ("", &[], r#"{"auth":"api""#),
            ("", &[], r#"{"auth":["api"]}"#),
            ("", &[], r#"{"auth":"api","auth":"x"}"#),
            ("", &[], r#"{"a":{"auth":"api"}}"#),
            ("", &[], r#"{"auth":null}"#),
        ] {
            assert_eq!(authorizes(query, list, body), (false, false), "{query} {list:?} {body}");
        }
    }

    #[test]
    fn a_plus_in_a_token_may_be_encoded_or_not() {
        let secret = Secret::new("+a+b/c=+");
        let authorizes = |query: &str| {
            let headers = HeaderMap::new();
            Credentials::of(Query::new(query), &headers).open_api(&secret)
        };
        for right in ["%2Ba%2Bb%2Fc%3D%2B", "+a+b/c=+", "%20a%20b/c=%20", "+a%2Bb/c=%20", "%2Ba+b/c%3D%2B%0A"] {
            assert!(authorizes(&format!("auth={right}")), "{right}");
        }
        for wrong in ["ab/c=", "%2Ba%2Bb%2Fc%3D", "+a++b/c=+", "+a-b/c=+"] {
            assert!(!authorizes(&format!("auth={wrong}")), "{wrong}");
        }
    }

    #[test]
    fn the_cheap_check_excludes_only_requests_without_the_secret() {
        let jwt = ("authorization", "Bearer a.b.c");
        for (secret, query, list, is_possible) in [
            ("a-long-api-token", "keys=strict", &[jwt][..], false),
            ("a-long-api-token", "", &[], false),
            ("a-long-api-token", "AUTH=a-long-api-token", &[jwt], true),
            ("a-long-api-token", "", &[jwt, ("authorization", "Bearer a-long-api-token")], true),
            ("a-long-api-token", "", &[jwt, ("authentification", "Bearer a-long-api-token")], true),
            ("a.b.c", "", &[jwt], true),
        ] {
            let (secret, query, headers) = (Secret::new(secret), Query::new(query), headers(list));
            assert_eq!(Credentials::of(query, &headers).open_api(&secret), is_possible, "{list:?}");
            assert_eq!(Credentials::may_include(query, &headers, &secret), is_possible, "{list:?}");
        }
    }

    #[test]
    fn wrong_and_missing_tokens_are_distinguished() {
        let offers = |query: &str, list: &[(&str, &str)]| {
            let headers = headers(list);
            let credentials = Credentials::of(Query::new(query), &headers);
            (credentials.offer_api(), credentials.offer_channel())
        };
        assert_eq!(offers("token=&auth=&x=y", &[("Authorization", "Basic x")]), (false, false));
        assert_eq!((offers("token=x", &[]), offers("auth=x", &[])), ((false, true), (true, false)));
        assert_eq!(offers("", &[("Authorization", "Bearer x")]), (true, true));
    }

    #[test]
    fn one_valid_token_within_the_limit_is_sufficient() {
        assert_eq!(authorizes("token=x&token=chan&auth=y", &[("Authorization", "Bearer api")], ""), (true, true));
        let wrong = "auth=x&".repeat(CANDIDATES_MAX - 1);
        assert_eq!(authorizes(&format!("{wrong}auth=api"), &[], ""), (true, false));
        assert_eq!(authorizes(&format!("{wrong}auth=x&auth=api"), &[], ""), (false, false));
        assert_eq!(
            authorizes(&format!("{}auth=api", "auth=&".repeat(40)), &[], ""),
            (true, false),
            "empty tokens do not count towards the limit"
        );
    }

    #[test]
    fn debug_output_hides_tokens_and_hashes() {
        let list = headers(&[("Authorization", "Bearer s3cr3t")]);
        let credentials = Credentials::of(Query::new("token=s3cr3t"), &list);
        assert_eq!(format!("{credentials:?} {:?}", TokenHash::of("s3cr3t")), "2 tokens ***");
    }

    #[test]
    fn a_hash_is_sha_256_and_survives_storage() {
        let hash = TokenHash::of("abc");
        assert_eq!(hash.as_bytes()[..4], [0xBA, 0x78, 0x16, 0xBF]);
        assert_eq!(TokenHash::from_bytes(*hash.as_bytes()), hash);
        assert!(hash.matches("abc") && !hash.matches("abd") && hash != TokenHash::of(""));
    }
}
