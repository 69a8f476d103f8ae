//! Lenient parsing of user-supplied values, regardless of encoding, quoting and case.
//!
//! Environment variables, flags, queries, bodies and the operator's files all use these functions, so a value means the
//! same everywhere. Ambiguous input yields `None` or an error, and the caller reports the value and the expected
//! format.

use std::borrow::Cow;
use std::fmt;

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8};
use smallvec::SmallVec;

/// Windows editors and shells write this at the start of a text.
const BYTE_ORDER_MARK: char = '\u{FEFF}';
/// The maximum number of characters of a value that an error message quotes.
pub(crate) const SHOWN_CHARS_MAX: usize = 60;

/// The input is not valid text.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NotText {
    /// The position of the first invalid byte, starting at 1.
    pub position: usize,
    /// The name of the encoding in which it is invalid.
    pub encoding: &'static str,
}

impl fmt::Display for NotText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "not {} text (byte {})", self.encoding, self.position)
    }
}

impl std::error::Error for NotText {}

/// Decodes a file or body and strips its byte order mark. The encoding is UTF-8 unless the mark indicates UTF-16, which
/// PowerShell writes.
///
/// # Errors
/// The bytes are invalid in that encoding.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, NotText> {
    decode_as(UTF_8, bytes)
}

/// Like [`decode`] for bytes that are labelled with an encoding. Valid UTF-8 overrides a single-byte label, which many HTTP clients
/// add by default.
pub(crate) fn decode_as<'b>(label: &'static Encoding, bytes: &'b [u8]) -> Result<Cow<'b, str>, NotText> {
    match std::str::from_utf8(bytes) {
        Ok(text) if label == UTF_8 || label.is_single_byte() => Ok(Cow::Borrowed(unmarked(text))),
        // The mark of UTF-32 starts with that of UTF-16.
        _ if bytes.starts_with(b"\xFF\xFE\0\0") => Err(NotText { position: 1, encoding: label.name() }),
        _ => decode_piece(&mut label.new_decoder(), bytes, true).map(Cow::Owned),
    }
}

/// Decodes the next piece of a stream, which may end inside a character unless it is the last.
///
/// # Errors
/// The bytes are invalid in the decoder's encoding. The position is relative to the piece.
pub fn decode_piece(decoder: &mut Decoder, bytes: &[u8], is_last: bool) -> Result<String, NotText> {
    let mut text = String::with_capacity(decoder.max_utf8_buffer_length_without_replacement(bytes.len()).unwrap_or(0));
    let valid = match decoder.decode_to_string_without_replacement(bytes, &mut text, is_last) {
        (DecoderResult::InputEmpty, _) => return Ok(text),
        (DecoderResult::Malformed(invalid, after), read) => read.saturating_sub(usize::from(invalid + after)),
        (DecoderResult::OutputFull, read) => read,
    };
    Err(NotText { position: valid + 1, encoding: decoder.encoding().name() })
}

/// Strips a leading byte order mark.
pub fn unmarked(text: &str) -> &str {
    text.strip_prefix(BYTE_ORDER_MARK).unwrap_or(text)
}

/// Strips surrounding whitespace and byte order marks.
pub fn trim(text: &str) -> &str {
    text.trim_matches(|c: char| c.is_whitespace() || c == BYTE_ORDER_MARK)
}

/// Strips surrounding whitespace, byte order marks and one pair of quotes, which `docker --env-file` leaves in place.
pub fn value(text: &str) -> &str {
    let bare = trim(text);
    let unquoted = ['"', '\''].into_iter().find_map(|quote| {
        let inner = bare.strip_prefix(quote)?.strip_suffix(quote)?;
        (!inner.contains(quote)).then_some(inner)
    });
    unquoted.map_or(bare, trim)
}

/// Splits at the first `delimiter`, which must be ASCII. On short request strings, `str::split_once` spends most of its
/// time on setup.
#[inline]
pub(crate) fn split_once(text: &str, delimiter: u8) -> Option<(&str, &str)> {
    let at = position(text.as_bytes(), delimiter)?;
    text.get(..at).zip(text.get(at + 1..))
}

/// Finds the first `delimiter`. Checks eight bytes at a time, which suits input too short for SIMD.
pub(crate) fn position(bytes: &[u8], delimiter: u8) -> Option<usize> {
    const ONES: u64 = u64::from_le_bytes([1; 8]);
    let (words, rest) = bytes.as_chunks();
    for (index, word) in words.iter().enumerate() {
        // Delimiters become zero. The first zero is the first byte whose top bit is newly set by subtracting one.
        let word = u64::from_le_bytes(*word) ^ (ONES * u64::from(delimiter));
        let zeros = word.wrapping_sub(ONES) & !word & (ONES << 7);
        if zeros != 0 {
            return Some(index * 8 + zeros.trailing_zeros() as usize / 8);
        }
    }
    rest.iter().position(|byte| *byte == delimiter).map(|at| words.len() * 8 + at)
}

/// Splits at every `delimiter`. See [`split_once`].
#[inline]
pub(crate) fn split(text: &str, delimiter: u8) -> impl Iterator<Item = &str> + Clone {
    let mut rest = Some(text);
    std::iter::from_fn(move || {
        let text = rest.take()?;
        let Some((part, tail)) = split_once(text, delimiter) else { return Some(text) };
        rest = Some(tail);
        Some(part)
    })
}

/// Truncates `text` to [`SHOWN_CHARS_MAX`] characters for an error message.
pub(crate) fn shorten(text: &str) -> String {
    match text.char_indices().nth(SHOWN_CHARS_MAX) {
        Some((end, _)) => format!("{}…", text.get(..end).unwrap_or_default()),
        None => text.to_owned(),
    }
}

/// The bytes of a name in lower case, without `-` and `_`.
fn letters(name: &str) -> impl Iterator<Item = u8> {
    let bytes = name.bytes();
    #[cfg(test)]
    let bytes = bytes.inspect(|_| super::scanned::add(1));
    bytes.filter(|b| !matches!(b, b'-' | b'_')).map(|b| b.to_ascii_lowercase())
}

/// Compares two names, ignoring case, `-` and `_`.
pub fn is_same_name(a: &str, b: &str) -> bool {
    a == b || letters(a).eq(letters(b))
}

/// A name without its case, `-` and `_`, to compare with many others. A client can pad it with any number of `-`, so it is scanned
/// only once.
#[derive(Debug)]
pub(crate) struct Letters(SmallVec<u8, 64>);

impl Letters {
    pub(crate) fn of(name: &str) -> Self {
        Letters(letters(name).collect())
    }

    /// Compares as [`is_same_name`] does.
    pub(crate) fn spell(&self, known: &str) -> bool {
        known.len() >= self.0.len() && letters(known).eq(self.0.iter().copied())
    }

    pub(crate) fn as_str(&self) -> &str {
        let text = std::str::from_utf8(&self.0);
        debug_assert!(text.is_ok(), "only ASCII characters were changed");
        text.unwrap_or_default()
    }
}

/// Finds a name as [`is_same_name`] does.
pub(crate) fn position_of_name(known: &[&str], name: &str) -> Option<usize> {
    known.iter().position(|known| *known == name).or_else(|| {
        let wanted = Letters::of(name);
        known.iter().position(|known| wanted.spell(known))
    })
}

/// Parses a boolean: `true` or `false`, `yes` or `no`, `on` or `off`, `1` or `0`.
pub fn switch(text: &str) -> Option<bool> {
    let text = value(text);
    let is = |words: [&str; 4]| words.into_iter().any(|word| word.eq_ignore_ascii_case(text));
    match (is(["true", "yes", "on", "1"]), is(["false", "no", "off", "0"])) {
        (true, _) => Some(true),
        (_, true) => Some(false),
        _ => None,
    }
}

/// Parses a decimal integer. Accepts a fraction of zeros, as written by languages without an integer type.
pub fn whole(text: &str) -> Option<u64> {
    let text = value(text);
    let digits = match text.split_once('.') {
        Some((digits, zeros)) if !zeros.is_empty() && zeros.bytes().all(|b| b == b'0') => digits,
        Some(_) => return None,
        None => text,
    };
    // `str::parse` would also accept a plus sign.
    digits.bytes().all(|b| b.is_ascii_digit()).then(|| digits.parse().ok()).flatten()
}

/// Parses a size such as `65536`, `64KiB`, `64KB` or `64K`, or the same with M or G. All units are powers of 1,024.
pub fn size(text: &str) -> Option<u64> {
    const UNITS: [(&str, u64); 10] = [
        ("kib", 1 << 10),
        ("mib", 1 << 20),
        ("gib", 1 << 30),
        ("kb", 1 << 10),
        ("mb", 1 << 20),
        ("gb", 1 << 30),
        ("k", 1 << 10),
        ("m", 1 << 20),
        ("g", 1 << 30),
        ("b", 1),
    ];
    let lower = value(text).to_ascii_lowercase();
    let found = UNITS.iter().find_map(|(name, unit)| Some((lower.strip_suffix(name)?, *unit)));
    let (number, unit) = found.unwrap_or((&lower, 1));
    whole(number)?.checked_mul(unit)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn position_finds_the_first_delimiter_at_any_offset() {
        for other in (0..=u8::MAX).filter(|other| *other != b'&') {
            let mut bytes = [other; 19];
            assert_eq!(position(&bytes, b'&'), None);
            for at in (0..bytes.len()).rev() {
                bytes[at] = b'&';
                assert_eq!(position(&bytes, b'&'), Some(at));
            }
        }
    }

    #[test]
    fn byte_order_mark_selects_the_encoding_and_is_stripped() {
        for bytes in
            ["Gr\u{fc}n".as_bytes(), b"\xEF\xBB\xBFGr\xC3\xBCn", b"\xFF\xFEG\0r\0\xFC\0n\0", b"\xFE\xFF\0G\0r\0\xFC\0n"]
        {
            assert_eq!(decode(bytes).as_deref(), Ok("Gr\u{fc}n"), "{bytes:?}");
        }
        assert_eq!(decode(b"").as_deref(), Ok(""));
    }

    #[test]
    fn invalid_bytes_are_reported_with_their_position() {
        for (bytes, message) in [
            (&b"Gr\xFCn"[..], "not UTF-8 text (byte 3)"),
            (b"\xEF\xBB\xBF\xFF", "not UTF-8 text (byte 4)"),
            (b"\xFF\xFEa\0\0\xD8b\0", "not UTF-16LE text (byte 5)"),
            (b"\xFE\xFF\0ab", "not UTF-16BE text (byte 5)"),
            (b"\xFF\xFE\0\0a\0\0\0", "not UTF-8 text (byte 1)"),
        ] {
            assert_eq!(decode(bytes).unwrap_err().to_string(), message, "{bytes:?}");
        }
    }

    #[test]
    fn surrounding_whitespace_and_quotes_are_stripped() {
        for text in ["a b", " a b\r\n", "\u{feff}a b", "\"a b\"", "'a b'\r", "\u{feff} \" a b \"\n"] {
            assert_eq!(value(text), "a b", "{text:?}");
        }
        for text in ["\"", "\"a", "a\"", "\"a\" \"b\"", "\"a'", "a'b"] {
            assert_eq!(value(text), text);
        }
        assert_eq!((value("\"\""), value(" \r\n")), ("", ""));
    }

    #[test]
    fn a_name_is_the_same_in_every_case_and_with_any_hyphens() {
        for other in ["clientLimit", "clientlimit", "client_limit", "CLIENT-LIMIT", "ClientLimit"] {
            assert!(is_same_name("clientLimit", other), "{other}");
        }
        for other in ["client limit", "clientLimits", "client", "", "client.limit"] {
            assert!(!is_same_name("clientLimit", other), "{other}");
        }
    }

    #[test]
    fn yes_and_no_have_four_spellings_each() {
        for text in ["true", "True", "YES", "on", "1", " true\r\n", "\"yes\""] {
            assert_eq!(switch(text), Some(true), "{text:?}");
        }
        for text in ["false", "False", "no", "OFF", "0"] {
            assert_eq!(switch(text), Some(false), "{text}");
        }
        for text in ["", "2", "y", "t", "truee", "none", "01", "1.0"] {
            assert_eq!(switch(text), None, "{text}");
        }
    }

    #[test]
    fn integers_may_have_a_fraction_of_zeros() {
        for text in ["60000", "60000.0", "60000.000", "060000", " 60000\n"] {
            assert_eq!(whole(text), Some(60_000), "{text:?}");
        }
        for text in ["", "+7", "-7", "0x7", "7.5", "7.", ".0", "7,0", "1e3", "1_000", "99999999999999999999", "\u{661}"]
        {
            assert_eq!(whole(text), None, "{text}");
        }
    }

    #[test]
    fn sizes_are_bytes_or_binary_multiples() {
        for text in ["65536", "64KiB", "64kib", "64KB", "64K", "64k", "64 KiB", "65536B", "64.0K"] {
            assert_eq!(size(text), Some(1 << 16), "{text}");
        }
        assert_eq!((size("10MB"), size("1G")), (Some(10 << 20), Some(1 << 30)));
        for text in ["", "MiB", "-1", "1.5MiB", "1T", "64Ki B", "99999999999999999999GiB", "18014398509481984KiB"] {
            assert_eq!(size(text), None, "{text}");
        }
    }

    proptest! {
        #[test]
        fn parsers_never_panic(text in "\\PC{0,12}|[0-9.a-zA-Z \"'-]{0,8}", bytes: Vec<u8>) {
            let _ = (switch(&text), whole(&text), size(&text));
            prop_assert!(value(&text).len() <= text.len());
            if let Ok(decoded) = decode(&bytes) {
                prop_assert!(decoded.len() <= 2 * bytes.len());
            }
        }
    }
}
