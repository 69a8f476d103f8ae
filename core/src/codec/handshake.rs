//! The WebSocket opening handshake (RFC 6455 section 4): validates the request's headers and encodes the 101 response.
//!
//! This module reports what the client offers and what the protocol allows, and leaves authorization to the caller. Request data
//! is copied into the response only if it is a valid HTTP token. An extension offer that is not fully understood is declined.

use std::borrow::Cow;
use std::fmt::Write;

use base64::Engine;
use base64::alphabet;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use bytes::{BufMut, BytesMut};
use http::{Method, Version};
use sha1::{Digest, Sha1};

use super::deflate::Window;
use super::http::{FieldName, Fields, ascii, is_token_byte};
use crate::base::id::ClientId;
use crate::base::text::split;

/// The supported protocol version, which a 426 response names in `Sec-WebSocket-Version`.
pub(crate) const VERSION: &str = "13";

/// The error for a request without an upgrade. The client may well have asked for one, because proxies drop these headers unless
/// they are configured to forward them.
pub(crate) const NO_UPGRADE: &str = "This is a WebSocket endpoint. Connect with ws:// or wss://. A proxy must forward the Upgrade and Connection headers.";

/// The error for an HTTP/1.0 request. Usually a proxy has downgraded it, as nginx does by default.
pub(crate) const OLD_HTTP: &str = "The request uses HTTP/1.0, which cannot be upgraded. The proxy must forward it as \
    HTTP/1.1 (nginx: proxy_http_version 1.1), with the Upgrade and Connection headers.";

/// The prefix of a subprotocol that carries a channel's token.
pub(crate) const CHANNEL_TOKEN_PREFIX: &str = "wrs.token.";

/// The prefix of a subprotocol that carries the API token.
pub(crate) const API_TOKEN_PREFIX: &str = "wrs.auth.";

/// The text that every key is hashed with (RFC 6455 section 1.3).
const KEY_SUFFIX: &[u8] = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11";

/// The initial capacity for a typical 101 response, including its `Date`.
const RESPONSE_BYTES: usize = 256;

/// The length of `Sec-WebSocket-Key`, which is 16 bytes in Base64.
const KEY_DIGITS: usize = 24;

/// Accepts nonzero padding bits in the last digit, which some clients generate. Nothing depends on those bits.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    GeneralPurposeConfig::new()
        .with_decode_allow_trailing_bits(true)
        .with_decode_padding_mode(DecodePaddingMode::RequireCanonical),
);

/// The result of reading a handshake.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Outcome<'h> {
    /// The request does not ask for a WebSocket: 426.
    NotUpgrade,
    /// The request uses HTTP/1.0, which cannot be upgraded: 426, see [`OLD_HTTP`].
    OldHttp,
    /// The request asks for a version other than 13: 426 with `Sec-WebSocket-Version: 13`.
    BadVersion,
    /// The handshake is invalid for this reason: 400.
    Bad(&'static str),
    /// The handshake is valid, and may be accepted with 101.
    Upgrade(Upgrade<'h>),
}

/// What a valid handshake asks for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Upgrade<'h> {
    /// The value of `Sec-WebSocket-Accept`.
    pub accept: [u8; 28],
    /// The offered subprotocols in the client's order, including those that carry credentials. Each is a valid HTTP token.
    pub subprotocols: Vec<&'h str>,
    /// The parameters of the first acceptable compression offer, if compression is enabled.
    pub deflate: Option<DeflateParameters>,
}

/// The negotiated compression parameters (RFC 7692 section 7.1). Context takeover is always disabled in both directions.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct DeflateParameters {
    /// The window that this server's messages are compressed with.
    pub window: Window,
    /// Whether the client requested that window, in which case the response must confirm it (section 7.1.2.1).
    window_asked: bool,
}

/// Parses a handshake. `compression` says whether permessage-deflate is enabled (`WRS_DEFLATE`).
pub(crate) fn parse<'h>(method: &Method, version: Version, headers: &'h impl Fields, compression: bool) -> Outcome<'h> {
    // RFC 9110 section 7.8.
    if version < Version::HTTP_11 {
        return Outcome::OldHttp;
    }
    if !names(headers, FieldName::Upgrade, "websocket") {
        return Outcome::NotUpgrade;
    }
    if method != Method::GET {
        return Outcome::Bad("the method must be GET");
    }
    if !names(headers, FieldName::Connection, "Upgrade") {
        return Outcome::Bad("the Connection header must include Upgrade");
    }
    match single(headers, FieldName::SecWebSocketVersion) {
        Some(version) if version == VERSION.as_bytes() => {}
        Some(_) => return Outcome::BadVersion,
        None => return Outcome::Bad("Sec-WebSocket-Version is missing or duplicated"),
    }
    upgrade(headers, compression).map_or_else(Outcome::Bad, Outcome::Upgrade)
}

fn upgrade(headers: &impl Fields, compression: bool) -> Result<Upgrade<'_>, &'static str> {
    let key = single(headers, FieldName::SecWebSocketKey).ok_or("Sec-WebSocket-Key is missing or duplicated")?;
    let mut bytes = [0; KEY_DIGITS];
    let drawn = BASE64.decode_slice(key, &mut bytes).map_err(|_| "Sec-WebSocket-Key is not base64")?;
    if key.len() != KEY_DIGITS || drawn != 16 {
        return Err("Sec-WebSocket-Key is not 16 bytes long");
    }
    let mut subprotocols = Vec::new();
    for value in headers.all(FieldName::SecWebSocketProtocol) {
        let value = ascii(value).ok_or("Sec-WebSocket-Protocol is not a list of tokens")?;
        if !elements(value).all(is_token) {
            return Err("Sec-WebSocket-Protocol is not a list of tokens");
        }
        subprotocols.extend(elements(value));
    }
    let deflate = negotiate(headers)?.filter(|_| compression);
    Ok(Upgrade { accept: accept_key(key), subprotocols, deflate })
}

/// The value of `Sec-WebSocket-Accept` for a value of `Sec-WebSocket-Key` (RFC 6455 section 4.2.2).
pub(crate) fn accept_key(key: &[u8]) -> [u8; 28] {
    let digest = Sha1::new().chain_update(key).chain_update(KEY_SUFFIX).finalize();
    let mut accept = [0; 28];
    let digits = BASE64.encode_slice(digest, &mut accept);
    debug_assert_eq!(digits, Ok(28), "20 bytes are 28 digits");
    accept
}

/// The subprotocols that a request offers, in order. The handshake need not be valid.
pub(crate) fn subprotocols(headers: &impl Fields) -> impl Iterator<Item = &str> {
    headers.all(FieldName::SecWebSocketProtocol).filter_map(ascii).flat_map(elements)
}

/// The channel tokens that a request offers as subprotocols. The handshake need not be valid.
pub(crate) fn channel_tokens(headers: &impl Fields) -> impl Iterator<Item = &str> {
    subprotocols(headers).filter_map(|entry| entry.strip_prefix(CHANNEL_TOKEN_PREFIX))
}

/// The API tokens that a request offers as subprotocols. The handshake need not be valid.
pub(crate) fn api_tokens(headers: &impl Fields) -> impl Iterator<Item = &str> {
    subprotocols(headers).filter_map(|entry| entry.strip_prefix(API_TOKEN_PREFIX))
}

/// Chooses the subprotocol to confirm: the first that carries no credential, else the first channel token, else the first entry.
/// One must be confirmed, because a browser fails the connection if none of its offers is.
pub(crate) fn choose_subprotocol<'h>(offered: &[&'h str]) -> Option<&'h str> {
    let is_channel_token = |entry: &&str| entry.starts_with(CHANNEL_TOKEN_PREFIX);
    let of_application = |entry: &&str| !is_channel_token(entry) && !entry.starts_with(API_TOKEN_PREFIX);
    let mut entries = offered.iter().copied();
    entries.clone().find(of_application).or_else(|| entries.clone().find(is_channel_token)).or_else(|| entries.next())
}

/// Appends the complete head of the 101 response. `protocol` must be one that the client offered in [`Upgrade`].
pub(crate) fn encode_response(
    out: &mut BytesMut,
    accept: &[u8; 28],
    protocol: Option<&str>,
    deflate: Option<DeflateParameters>,
    client: ClientId,
) {
    out.reserve(RESPONSE_BYTES);
    out.put_slice(b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n");
    out.put_slice(b"Sec-WebSocket-Accept: ");
    out.put_slice(accept);
    if let Some(protocol) = protocol {
        out.put_slice(b"\r\nSec-WebSocket-Protocol: ");
        out.put_slice(protocol.as_bytes());
    }
    if let Some(negotiated) = deflate {
        out.put_slice(b"\r\nSec-WebSocket-Extensions: permessage-deflate; server_no_context_takeover; ");
        out.put_slice(b"client_no_context_takeover");
        if negotiated.window_asked {
            put_display(out, format_args!("; server_max_window_bits={}", negotiated.window.bits()));
        }
    }
    out.put_slice(b"\r\nWRS-Client-Id: ");
    out.put_slice(&client.digits());
    out.put_slice(b"\r\n\r\n");
}

fn put_display(out: &mut BytesMut, text: std::fmt::Arguments<'_>) {
    let written = out.write_fmt(text);
    debug_assert!(written.is_ok(), "writing to a buffer cannot fail");
}

/// Returns the value of a header, or `None` if the header is missing, repeated or not ASCII.
fn single(headers: &impl Fields, name: FieldName) -> Option<&[u8]> {
    let mut values = headers.all(name);
    let value = values.next().filter(|value| value.is_ascii())?;
    values.next().is_none().then(|| value.trim_ascii())
}

/// Whether a list-valued header contains `token`, ignoring case.
fn names(headers: &impl Fields, name: FieldName, token: &str) -> bool {
    let holds = |list| elements(list).any(|element| element.eq_ignore_ascii_case(token));
    // Fast path: nearly every client sends only this token, in this spelling.
    headers.all(name).any(|value| value == token.as_bytes() || ascii(value).is_some_and(holds))
}

/// Splits a list that has no quoted strings. Empty elements are skipped (RFC 9110 section 5.6.1.2).
fn elements(list: &str) -> impl Iterator<Item = &str> {
    split(list, b',').map(trim).filter(|element| !element.is_empty())
}

fn trim(text: &str) -> &str {
    text.trim_matches([' ', '\t'])
}

/// RFC 9110 section 5.6.2.
fn is_token(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(is_token_byte)
}

const BAD_EXTENSIONS: &str = "Sec-WebSocket-Extensions is malformed";

/// Returns the parameters of the first acceptable permessage-deflate offer (RFC 7692 section 5).
fn negotiate(headers: &impl Fields) -> Result<Option<DeflateParameters>, &'static str> {
    let mut agreed = None;
    for value in headers.all(FieldName::SecWebSocketExtensions) {
        let mut text = Scanner { rest: ascii(value).ok_or(BAD_EXTENSIONS)? };
        loop {
            while text.eat(',') {}
            if text.is_at_end() {
                break;
            }
            // The rest of the header is still read, since a malformed header fails the handshake (RFC 6455 section 9.1).
            let negotiated = offer(&mut text).ok_or(BAD_EXTENSIONS)?;
            agreed = agreed.or(negotiated);
            if !text.eat(',') && !text.is_at_end() {
                return Err(BAD_EXTENSIONS);
            }
        }
    }
    Ok(agreed)
}

/// Reads one offer. The outer `None` means malformed, the inner `None` means declined.
fn offer(text: &mut Scanner<'_>) -> Option<Option<DeflateParameters>> {
    let mut acceptable = text.token()? == "permessage-deflate";
    let mut seen = [false; 4];
    let mut negotiated = DeflateParameters { window: Window::MAX, window_asked: false };
    while text.eat(';') {
        let name = text.token()?;
        let value = if text.eat('=') { Some(text.value()?) } else { None };
        let value = value.as_deref();
        let (index, valid) = match name {
            // The response always includes these two, whether or not they were requested.
            "server_no_context_takeover" => (0, value.is_none()),
            "client_no_context_takeover" => (1, value.is_none()),
            // This only permits the response to limit the client's window, which it never does.
            "client_max_window_bits" => (2, value.is_none_or(|value| window_bits(value).is_some())),
            "server_max_window_bits" => {
                let window = value.and_then(window_bits).and_then(Window::new);
                negotiated = DeflateParameters { window: window.unwrap_or(Window::MAX), window_asked: true };
                (3, window.is_some())
            }
            _ => {
                acceptable = false;
                continue;
            }
        };
        // A duplicate parameter makes the offer unacceptable, like an unknown or invalid one (section 7.1).
        let seen = seen.get_mut(index)?;
        acceptable &= valid && !*seen;
        *seen = true;
    }
    Some(acceptable.then_some(negotiated))
}

/// Parses a decimal from 8 to 15 without leading zeros (RFC 7692 section 7.1.2.1).
fn window_bits(text: &str) -> Option<u8> {
    let bits = text.parse::<u8>().ok()?;
    (text.bytes().next() != Some(b'+') && !text.starts_with('0') && (8..=15).contains(&bits)).then_some(bits)
}

/// A tokenizer for `Sec-WebSocket-Extensions` (RFC 6455 section 9.1).
struct Scanner<'a> {
    rest: &'a str,
}

impl<'a> Scanner<'a> {
    fn is_at_end(&mut self) -> bool {
        self.rest = trim(self.rest);
        self.rest.is_empty()
    }

    /// Consumes `delimiter` if it is the next character after optional whitespace.
    fn eat(&mut self, delimiter: char) -> bool {
        let rest = trim(self.rest).strip_prefix(delimiter);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    fn token(&mut self) -> Option<&'a str> {
        let text = trim(self.rest);
        let length = text.bytes().take_while(|byte| is_token_byte(*byte)).count();
        let (token, rest) = text.split_at_checked(length)?;
        self.rest = rest;
        (!token.is_empty()).then_some(token)
    }

    /// Reads a token, or a quoted string whose unescaped content is a token.
    fn value(&mut self) -> Option<Cow<'a, str>> {
        if !self.eat('"') {
            return self.token().map(Cow::Borrowed);
        }
        let mut value = String::new();
        let mut chars = self.rest.chars();
        loop {
            match chars.next()? {
                '"' => break,
                '\\' => value.push(chars.next()?),
                char => value.push(char),
            }
        }
        self.rest = chars.as_str();
        is_token(&value).then_some(Cow::Owned(value))
    }
}

#[cfg(test)]
mod tests {
    use http::{HeaderMap, HeaderName};

    use super::*;
    use proptest::prelude::*;

    const KEY: (&str, &str) = ("Sec-WebSocket-Key", "dGhlIHNhbXBsZSBub25jZQ==");
    const BASE: [(&str, &str); 4] =
        [("Upgrade", "websocket"), ("Connection", "Upgrade"), KEY, ("Sec-WebSocket-Version", "13")];

    fn headers(lines: &[(&str, &str)]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for (name, value) in lines {
            headers.append(HeaderName::from_bytes(name.as_bytes()).unwrap(), value.parse().unwrap());
        }
        headers
    }

    fn without(name: &str) -> Vec<(&'static str, &'static str)> {
        BASE.into_iter().filter(|(header, _)| *header != name).collect()
    }

    /// Parses a valid handshake in which the header `name` has been given these values.
    fn with<T>(name: &str, values: &[&str], check: impl FnOnce(Outcome<'_>) -> T) -> T {
        let mut lines: Vec<(&str, &str)> = without(name);
        lines.extend(values.iter().map(|value| (name, *value)));
        check(parse(&Method::GET, Version::HTTP_11, &headers(&lines), true))
    }

    fn is_bad(outcome: Outcome<'_>) -> bool {
        matches!(outcome, Outcome::Bad(_))
    }

    fn negotiated(offers: &[&str]) -> Result<Option<(u8, bool)>, &'static str> {
        with("Sec-WebSocket-Extensions", offers, |outcome| match outcome {
            Outcome::Upgrade(upgrade) => {
                Ok(upgrade.deflate.map(|negotiated| (negotiated.window.bits(), negotiated.window_asked)))
            }
            Outcome::Bad(reason) => Err(reason),
            Outcome::NotUpgrade | Outcome::OldHttp | Outcome::BadVersion => panic!("the handshake is otherwise fine"),
        })
    }

    #[test]
    fn the_handshake_of_the_rfc_is_accepted() {
        let headers = headers(&BASE);
        let Outcome::Upgrade(upgrade) = parse(&Method::GET, Version::HTTP_11, &headers, true) else {
            panic!("an upgrade")
        };
        assert_eq!(&upgrade.accept, b"s3pPLMBiTxaQ9kYGzzhZRbK+xOo=");
        assert_eq!((upgrade.subprotocols, upgrade.deflate), (vec![], None));
    }

    #[test]
    fn header_tokens_match_in_any_case_position_and_line() {
        let fine = |outcome: Outcome<'_>| matches!(outcome, Outcome::Upgrade(_));
        assert!(with("Connection", &["keep-alive, uPgrade"], fine));
        assert!(with("Connection", &["keep-alive", "foo,\tUPGRADE ,, bar"], fine));
        assert!(with("Upgrade", &["h2c", "WebSocket"], fine));
    }

    #[test]
    fn a_request_for_another_protocol_is_not_an_upgrade() {
        assert!(with("Upgrade", &[], |outcome| outcome == Outcome::NotUpgrade));
        assert!(with("Upgrade", &["h2c, websocket2"], |outcome| outcome == Outcome::NotUpgrade));
        assert_eq!(parse(&Method::GET, Version::HTTP_10, &headers(&BASE), true), Outcome::OldHttp);
    }

    #[test]
    fn an_unsupported_version_differs_from_a_missing_one() {
        assert!(with("Sec-WebSocket-Version", &["8"], |outcome| outcome == Outcome::BadVersion));
        assert!(with("Sec-WebSocket-Version", &["14"], |outcome| outcome == Outcome::BadVersion));
        assert!(with("Sec-WebSocket-Version", &[], is_bad));
        assert!(with("Sec-WebSocket-Version", &["13", "13"], is_bad));
    }

    #[test]
    fn a_malformed_handshake_is_rejected() {
        assert!(is_bad(parse(&Method::POST, Version::HTTP_11, &headers(&BASE), true)));
        assert!(with("Connection", &["keep-alive"], is_bad));
        for keys in [
            &[][..],
            &["dGhlIHNhbXBsZSBub25jZQ==", "dGhlIHNhbXBsZSBub25jZQ=="],
            &["dGhlIHNhbXBsZSBub25jZQ"],
            &["dGhlIHNhbXBsZSBub25jZQ=!"],
            &["dGhlIHNhbXBsZSBub25jZTE="],
            &["dGhlIHNhbXBsZSBub25j"],
            &[""],
        ] {
            assert!(with("Sec-WebSocket-Key", keys, is_bad), "{keys:?}");
        }
        for protocols in [&["a b"][..], &["chat", "x\"y"], &["a/b"], &["a,b;c"]] {
            assert!(with("Sec-WebSocket-Protocol", protocols, is_bad), "{protocols:?}");
        }
    }

    #[test]
    fn tokens_are_read_from_subprotocols_even_of_a_bad_handshake() {
        let lines = [
            ("Sec-WebSocket-Protocol", "chat, wrs.token.ABC"),
            ("Sec-WebSocket-Protocol", "a b,wrs.auth.secret,wrs.token.DEF,WRS.token.no"),
        ];
        let headers = headers(&lines);
        assert_eq!(channel_tokens(&headers).collect::<Vec<_>>(), ["ABC", "DEF"]);
        assert_eq!(api_tokens(&headers).collect::<Vec<_>>(), ["secret"]);
    }

    #[test]
    fn the_first_subprotocol_that_is_not_a_token_is_confirmed() {
        assert_eq!(choose_subprotocol(&[]), None);
        assert_eq!(choose_subprotocol(&["wrs.token.A", "chat", "v2"]), Some("chat"));
        assert_eq!(choose_subprotocol(&["wrs.auth.B", "wrs.token.A"]), Some("wrs.token.A"));
        assert_eq!(choose_subprotocol(&["wrs.auth.B"]), Some("wrs.auth.B"));
    }

    #[test]
    fn compression_is_negotiated_with_the_requested_window() {
        assert_eq!(negotiated(&[]), Ok(None));
        assert_eq!(negotiated(&["permessage-deflate"]), Ok(Some((15, false))));
        assert_eq!(negotiated(&["permessage-deflate; client_max_window_bits"]), Ok(Some((15, false))));
        assert_eq!(negotiated(&["permessage-deflate; server_max_window_bits=15"]), Ok(Some((15, true))));
        assert_eq!(negotiated(&["permessage-deflate;server_max_window_bits=\"9\""]), Ok(Some((9, true))));
        assert_eq!(negotiated(&["permessage-deflate ; server_max_window_bits = \"1\\0\" "]), Ok(Some((10, true))));
        let all = "permessage-deflate; server_no_context_takeover; client_no_context_takeover; \
                   client_max_window_bits=8; server_max_window_bits=12";
        assert_eq!(negotiated(&[all]), Ok(Some((12, true))));
    }

    #[test]
    fn the_first_acceptable_offer_wins() {
        assert_eq!(
            negotiated(&["foo;x=\"a\", permessage-deflate;server_max_window_bits=8, permessage-deflate"]),
            Ok(Some((15, false)))
        );
        assert_eq!(
            negotiated(&["permessage-deflate;new", "permessage-deflate;server_max_window_bits=11"]),
            Ok(Some((11, true)))
        );
        assert_eq!(
            negotiated(&["permessage-deflate;server_max_window_bits=9,permessage-deflate"]),
            Ok(Some((9, true)))
        );
    }

    #[test]
    fn an_offer_with_an_invalid_parameter_is_declined() {
        for parameters in [
            "unknown",
            "server_no_context_takeover=1",
            "client_no_context_takeover=true",
            "server_no_context_takeover; server_no_context_takeover",
            "server_max_window_bits",
            "server_max_window_bits=8",
            "server_max_window_bits=16",
            "server_max_window_bits=09",
            "server_max_window_bits=+9",
            "server_max_window_bits=9; server_max_window_bits=9",
            "client_max_window_bits=7",
            "client_max_window_bits; client_max_window_bits",
        ] {
            assert_eq!(negotiated(&[&format!("permessage-deflate; {parameters}")]), Ok(None), "{parameters}");
        }
    }

    #[test]
    fn malformed_extensions_are_rejected() {
        for value in
            ["permessage-deflate;", "a b", ";", "a;b=", "a;b=\"c", "a;b=\"\"", "a;b=\"c d\"", "a,=", "a;b=\"\\"]
        {
            assert_eq!(negotiated(&[value]), Err(BAD_EXTENSIONS), "{value}");
        }
    }

    #[test]
    fn disabled_compression_is_never_negotiated() {
        let mut lines = BASE.to_vec();
        lines.push(("Sec-WebSocket-Extensions", "permessage-deflate"));
        let headers = headers(&lines);
        let Outcome::Upgrade(upgrade) = parse(&Method::GET, Version::HTTP_11, &headers, false) else {
            panic!("an upgrade")
        };
        assert_eq!(upgrade.deflate, None);
    }

    const CLIENT: &str = "0123456789abcdef000100000000002a";

    #[test]
    fn the_response_lists_everything_that_was_negotiated() {
        let mut out = BytesMut::new();
        let negotiated = DeflateParameters { window: Window::MIN, window_asked: true };
        encode_response(
            &mut out,
            &accept_key(KEY.1.as_bytes()),
            Some("chat"),
            Some(negotiated),
            ClientId::parse(CLIENT).unwrap(),
        );
        let expected = "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
            Sec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\nSec-WebSocket-Protocol: chat\r\n\
            Sec-WebSocket-Extensions: permessage-deflate; server_no_context_takeover; client_no_context_takeover; \
            server_max_window_bits=9\r\nWRS-Client-Id: 0123456789abcdef000100000000002a\r\n\r\n";
        assert_eq!(std::str::from_utf8(&out).unwrap(), expected);
    }

    #[test]
    fn tungstenite_accepts_our_response() {
        use tungstenite::handshake::client::{ClientHandshake, generate_request};
        let request = http::Request::get("ws://localhost/channels/A/connect");
        let request = BASE.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        let request = request.header("Host", "localhost").header("Sec-WebSocket-Protocol", "chat").body(()).unwrap();
        let (written, key) = generate_request(request.clone()).unwrap();
        assert!(written.starts_with(b"GET /channels/A/connect HTTP/1.1\r\n"));
        let Outcome::Upgrade(upgrade) = parse(&Method::GET, Version::HTTP_11, request.headers(), false) else {
            panic!("an upgrade")
        };
        let mut out = BytesMut::new();
        encode_response(
            &mut out,
            &upgrade.accept,
            choose_subprotocol(&upgrade.subprotocols),
            None,
            ClientId::parse(CLIENT).unwrap(),
        );
        assert_eq!(upgrade.accept, tungstenite::handshake::derive_accept_key(key.as_bytes()).as_bytes());
        let stream = Duplex(std::io::Cursor::new(out.to_vec()));
        let start = ClientHandshake::start(stream, request, None).unwrap();
        let (_, response) = start.handshake().map_err(|error| error.to_string()).unwrap();
        assert_eq!(response.headers()["WRS-Client-Id"], CLIENT);
    }

    /// A stream that discards writes and returns our response on reads.
    struct Duplex(std::io::Cursor<Vec<u8>>);

    impl std::io::Read for Duplex {
        fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
            self.0.read(buffer)
        }
    }

    impl std::io::Write for Duplex {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            Ok(bytes.len())
        }

        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }

    proptest! {
        #[test]
        fn accept_keys_match_those_of_tungstenite(key: Vec<u8>) {
            let theirs = tungstenite::handshake::derive_accept_key(&key);
            prop_assert_eq!(&accept_key(&key)[..], theirs.as_bytes());
        }

        #[test]
        fn no_header_makes_the_handshake_panic(
            extensions in "[ -~]{0,60}|(permessage-deflate|;|,|=|\"|\\\\|server_max_window_bits|9|15| ){0,12}",
            protocols in "[ -~]{0,40}", key in "[ -~]{0,30}",
        ) {
            let given = [("Sec-WebSocket-Extensions", extensions), ("Sec-WebSocket-Protocol", protocols)];
            let key = if key.len() % 2 == 0 { KEY.1.to_owned() } else { key };
            let mut map = headers(&without("Sec-WebSocket-Key"));
            map.append("sec-websocket-key", key.parse().unwrap());
            for (name, value) in given {
                map.append(name.parse::<HeaderName>().unwrap(), value.parse().unwrap());
            }
            if let Outcome::Upgrade(upgrade) = parse(&Method::GET, Version::HTTP_11, &map, true) {
                prop_assert!(upgrade.subprotocols.iter().all(|entry| is_token(entry)));
            }
        }
    }
}
