//! Tokens: where a request can carry them, and whether one of them is right.

use std::borrow::Cow;
use std::fmt;

use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

use crate::base::text::{self, is_same_name};
use crate::config::Secret;
use crate::wire::http::{FieldName, Fields, Query};
use crate::wire::{handshake, members};

/// Tokens of one request that are looked at, at most; each may cost a hash. Those beyond it count as not given.
pub const CANDIDATES_MAX: usize = 32;

/// SHA-256 of a channel's token: what is stored and replicated in the token's place. Tokens are random, so that a plain
/// hash hides them.
#[derive(Clone, Copy)]
pub struct TokenHash([u8; 32]);

impl TokenHash {
    /// The hash of a token.
    pub fn of(token: impl AsRef<[u8]>) -> Self {
        TokenHash(Sha256::digest(token).into())
    }

    /// A hash that was stored or replicated.
    pub fn from_bytes(bytes: [u8; 32]) -> Self {
        TokenHash(bytes)
    }

    /// The hash, to be stored or replicated.
    pub fn as_bytes(&self) -> &[u8; 32] {
        &self.0
    }

    /// Whether `token` is the one. The time it takes depends on its length alone.
    pub fn matches(&self, token: &str) -> bool {
        *self == TokenHash::of(token)
    }
}

impl PartialEq for TokenHash {
    /// In constant time.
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

/// What a candidate may open.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Door {
    Channel,
    Api,
    /// A Bearer counts for whichever of the two tokens it equals.
    Either,
}

/// The tokens that one request carries, wherever they stand. One right one suffices.
#[derive(Default)]
pub struct Credentials<'r> {
    candidates: Vec<(Door, Cow<'r, str>)>,
}

impl<'r> Credentials<'r> {
    /// The tokens in a request's query and headers: `?token=`, `?auth=`, Bearer in `Authorization` and
    /// `Authentification`, and the subprotocols `wrs.token.…` and `wrs.auth.…`.
    pub fn of(query: Query<'r>, headers: &'r impl Fields) -> Self {
        let mut credentials = Credentials::default();
        for (name, value) in query.pairs() {
            match name.as_ref() {
                name if is_same_name(name, "token") => credentials.add(Door::Channel, value),
                name if is_same_name(name, "auth") => credentials.add(Door::Api, value),
                _ => {}
            }
        }
        for value in headers.all(FieldName::Authorization).filter_map(bearer) {
            credentials.add(Door::Either, value.into());
        }
        for value in headers.all(FieldName::Authentification).filter_map(bearer) {
            credentials.add(Door::Api, value.into());
        }
        for token in handshake::channel_tokens(headers) {
            credentials.add(Door::Channel, token.into());
        }
        for token in handshake::api_tokens(headers) {
            credentials.add(Door::Api, token.into());
        }
        credentials
    }

    /// The token in a body's member `auth`. A body that cannot be read carries none.
    pub fn add_body(&mut self, body: &'r [u8]) {
        if let Ok([Some(token)]) = members::read(body, true, ["auth"]) {
            self.add(Door::Api, token.into());
        }
    }

    /// Adds a token as it came, and without what stands around it if there is anything. No token holds a space: one within it is a
    /// `+` that nobody encoded.
    fn add(&mut self, door: Door, token: Cow<'r, str>) {
        let bare = text::value(&token);
        if bare.len() < token.len() {
            self.push(door, Cow::Owned(bare.replace(' ', "+")));
        }
        let token = if token.as_bytes().contains(&b' ') { Cow::Owned(token.replace(' ', "+")) } else { token };
        self.push(door, token);
    }

    fn push(&mut self, door: Door, token: Cow<'r, str>) {
        if self.candidates.len() < CANDIDATES_MAX && !token.is_empty() {
            self.candidates.push((door, token));
        }
    }

    /// Whether there is any token that could be the API's.
    pub fn offer_api(&self) -> bool {
        self.fitting(Door::Api).next().is_some()
    }

    /// Whether there is any token that could be a channel's.
    pub fn offer_channel(&self) -> bool {
        self.fitting(Door::Channel).next().is_some()
    }

    /// Whether one of the tokens is the API's.
    pub fn open_api(&self, secret: &Secret) -> bool {
        self.any(Door::Api, |token| secret.matches(token.as_bytes()))
    }

    /// Whether one of the tokens is the channel's.
    pub fn open_channel(&self, hash: &TokenHash) -> bool {
        self.any(Door::Channel, |token| hash.matches(token))
    }

    /// What stands for each token that could be a channel's, to be compared with many.
    pub fn channel_hashes(&self) -> impl Iterator<Item = TokenHash> {
        self.fitting(Door::Channel).map(TokenHash::of)
    }

    /// Looks at all of them, so that the time does not tell which one was right.
    fn any(&self, door: Door, matches: impl Fn(&str) -> bool) -> bool {
        self.fitting(door).fold(false, |open, token| open | matches(token))
    }

    fn fitting(&self, door: Door) -> impl Iterator<Item = &str> {
        let fitting = self.candidates.iter().filter(move |(own, _)| *own == door || *own == Door::Either);
        fitting.map(|(_, token)| token.as_ref())
    }
}

impl fmt::Debug for Credentials<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} tokens", self.candidates.len())
    }
}

/// The token of `Bearer …` (RFC 6750 section 2.1); the scheme in any case (RFC 9110 section 11.1).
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

    /// What a request opens: (the API with token `api`, the channel with token `chan`).
    fn opens(query: &str, list: &[(&str, &str)], body: &str) -> (bool, bool) {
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
    fn a_token_opens_its_door_from_every_place_where_it_may_stand() {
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
            assert_eq!(opens(query, list, body), expected, "{query} {list:?} {body}");
        }
    }

    #[test]
    fn a_token_opens_no_other_door() {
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
            assert_eq!(opens(query, list, body), (false, false), "{query} {list:?} {body}");
        }
    }

    #[test]
    fn a_plus_in_a_token_may_be_encoded_or_not() {
        let secret = Secret::new("+a+b/c=+");
        let opens = |query: &str| {
            let headers = HeaderMap::new();
            Credentials::of(Query::new(query), &headers).open_api(&secret)
        };
        for right in ["%2Ba%2Bb%2Fc%3D%2B", "+a+b/c=+", "%20a%20b/c=%20", "+a%2Bb/c=%20", "%2Ba+b/c%3D%2B%0A"] {
            assert!(opens(&format!("auth={right}")), "{right}");
        }
        for wrong in ["ab/c=", "%2Ba%2Bb%2Fc%3D", "+a++b/c=+", "+a-b/c=+"] {
            assert!(!opens(&format!("auth={wrong}")), "{wrong}");
        }
    }

    #[test]
    fn a_wrong_token_is_told_from_none() {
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
    fn of_several_tokens_one_right_one_suffices_within_the_limit() {
        assert_eq!(opens("token=x&token=chan&auth=y", &[("Authorization", "Bearer api")], ""), (true, true));
        let wrong = "auth=x&".repeat(CANDIDATES_MAX - 1);
        assert_eq!(opens(&format!("{wrong}auth=api"), &[], ""), (true, false));
        assert_eq!(opens(&format!("{wrong}auth=x&auth=api"), &[], ""), (false, false));
        assert_eq!(
            opens(&format!("{}auth=api", "auth=&".repeat(40)), &[], ""),
            (true, false),
            "empty ones cost nothing"
        );
    }

    #[test]
    fn nothing_shows_a_token_or_its_hash() {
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
