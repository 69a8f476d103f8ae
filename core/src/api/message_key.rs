//! Parses a message's idempotency key, and the parameters `keys` and `resent`.

use serde_json::value::RawValue;
use sha2::{Digest, Sha256};
use wrs_storage::protocol::SEQUENCE_LEAD_MAX;

use super::close::close_key;
use super::options::{opt, tables};
use super::problem::Problem;
use crate::auth::grant::Grant;
use crate::base::error_code::ErrorCode;
use crate::codec::http::{FieldName, Fields, Query, ascii};

/// The longest idempotency key, in characters.
pub(super) const KEY_CHARS_MAX: usize = 128;
/// The length of 128 bits in Base64url.
const PUBLISHER_CHARS: usize = 22;
/// The exclusive upper bound of sequence numbers. The Lua scripts in Redis can represent all smaller numbers exactly.
const SEQUENCE_END: u64 = 1 << 52;

/// Returns the digest of `Idempotency-Key`.
pub(super) fn header_digest(headers: &impl Fields) -> Result<Option<u128>, Problem> {
    let Some(value) = headers.first(FieldName::IdempotencyKey) else { return Ok(None) };
    let key = ascii(value).filter(|key| !key.is_empty() && key.len() <= KEY_CHARS_MAX);
    let wrong =
        || Problem::bad_request(format!("The Idempotency-Key header must have 1 to {KEY_CHARS_MAX} ASCII characters."));
    Ok(Some(digest(&[key.ok_or_else(wrong)?.as_bytes()])))
}

/// Moves an idempotency key into the namespace of its user, its scoped token, or anonymous clients. Keys sent with the channel's
/// own token or the API token stay as they are.
pub(crate) fn scope_key(key: u128, grant: &Grant) -> u128 {
    // A key is ASCII, so the first byte keeps this input apart from every unscoped key.
    match (grant.identity(), grant.token()) {
        (Some(identity), _) => digest(&[&[0xFE], &key.to_le_bytes(), identity.user().as_bytes()]),
        (None, Some(token)) => digest(&[&[0xFF], &token.0.to_le_bytes(), &key.to_le_bytes()]),
        (None, None) if grant.is_by_rights() => digest(&[&[0xFD], &key.to_le_bytes()]),
        (None, None) => key,
    }
}

/// Keeps the key of a cancellation apart from that of a message.
pub(crate) fn cancel_key(key: KeyName) -> u128 {
    digest(&[&[0xFB], &key.digest().to_le_bytes()])
}

/// The first 128 bits of the SHA-256 of the concatenated parts.
pub(super) fn digest(parts: &[&[u8]]) -> u128 {
    let digest = parts.iter().fold(Sha256::new(), Sha256::chain_update).finalize();
    u128::from_le_bytes(digest.first_chunk().copied().unwrap_or_default())
}

fn malformed(detail: &'static str) -> Problem {
    Problem::bad_request(detail).coded(ErrorCode::Malformed)
}

/// A key of the form `~PUBLISHER.SEQUENCE.FLOOR`, which a client has generated.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct NumberedKey {
    publisher: [u8; PUBLISHER_CHARS],
    /// The sequence minus the floor.
    lead: u8,
    sequence: u64,
}

fn base64url_digit(character: u8) -> Option<u8> {
    match character {
        b'A'..=b'Z' => Some(character - b'A'),
        b'a'..=b'z' => Some(character - b'a' + 26),
        b'0'..=b'9' => Some(character - b'0' + 52),
        b'-' => Some(62),
        b'_' => Some(63),
        _ => None,
    }
}

/// Accepts one spelling for each number, so that [`NumberedKey::digest`] can restore the key's text.
fn parse_sequence(digits: &[u8]) -> Option<u64> {
    if matches!(digits, [] | [b'0', _, ..]) {
        return None;
    }
    digits.iter().try_fold(0, |number: u64, digit| {
        digit.is_ascii_digit().then(|| number * 10 + u64::from(digit - b'0')).filter(|number| *number < SEQUENCE_END)
    })
}

impl NumberedKey {
    /// Returns `None` for any other key.
    pub(crate) fn parse(text: &[u8]) -> Option<Self> {
        let (publisher, numbers) = text.strip_prefix(b"~")?.split_first_chunk::<PUBLISHER_CHARS>()?;
        let mut numbers = numbers.strip_prefix(b".")?.splitn(2, |byte| *byte == b'.');
        let sequence = parse_sequence(numbers.next()?)?;
        let floor = parse_sequence(numbers.next()?)?;
        let lead = sequence.checked_sub(floor).filter(|lead| *lead <= SEQUENCE_LEAD_MAX)?.try_into().ok()?;
        let is_base64url = publisher.iter().all(|character| base64url_digit(*character).is_some());
        is_base64url.then_some(NumberedKey { publisher: *publisher, lead, sequence })
    }

    /// The publisher's bits. Its 22 digits have 132, so the first and the last digit overlap.
    pub(crate) fn publisher(&self) -> u128 {
        let digits = self.publisher.iter().filter_map(|character| base64url_digit(*character));
        digits.fold(0, |bits: u128, digit| bits.rotate_left(6) ^ u128::from(digit))
    }

    pub(crate) fn sequence(&self) -> u64 {
        self.sequence
    }

    pub(crate) fn floor(&self) -> u64 {
        self.sequence - u64::from(self.lead)
    }

    /// Whether this is a later key of the same publisher.
    pub(crate) fn follows(&self, earlier: &NumberedKey) -> bool {
        self.publisher == earlier.publisher && self.sequence > earlier.sequence
    }

    fn digest(&self) -> u128 {
        digest(&[b"~", &self.publisher, format!(".{}.{}", self.sequence, self.floor()).as_bytes()])
    }
}

/// An idempotency key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum KeyName {
    /// The digest of a key that is not numbered.
    Own(u128),
    Numbered(NumberedKey),
}

impl KeyName {
    pub(crate) fn parse(text: &[u8]) -> Self {
        NumberedKey::parse(text).map_or_else(|| KeyName::Own(digest(&[text])), KeyName::Numbered)
    }

    /// The digest of the key's text. For an ordinary key, a store needs nothing else.
    pub(crate) fn digest(&self) -> u128 {
        match self {
            KeyName::Own(digest) => *digest,
            KeyName::Numbered(key) => key.digest(),
        }
    }
}

/// The key of one attempt at publishing a message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct MessageKey {
    pub(crate) name: KeyName,
    /// The time since the first attempt, if an earlier attempt may have been stored.
    pub(crate) resent_ms: Option<u32>,
    closes: bool,
}

impl MessageKey {
    #[inline]
    pub(crate) fn new(name: Option<KeyName>, resent_ms: Option<u32>) -> Result<Option<Self>, Problem> {
        if name.is_none() && resent_ms.is_some() {
            return Err(malformed("A message with \"resent\" needs the idempotency key of its first attempt."));
        }
        Ok(name.map(|name| MessageKey { name, resent_ms, closes: false }))
    }

    /// A client calculates `resent` before its upload, during which the key of its first attempt can expire.
    pub(crate) fn after_upload(self, seconds: u16) -> Self {
        MessageKey { resent_ms: self.resent_ms.map(|millis| millis.saturating_add(u32::from(seconds) * 1_000)), ..self }
    }

    /// Records whether the request closes a stream.
    pub(crate) fn for_close(self, closes: bool) -> Self {
        MessageKey { closes, ..self }
    }

    /// Keeps the digest or the publisher of a close apart from that of a publish.
    pub(crate) fn separate(&self, bits: u128) -> u128 {
        if self.closes { close_key(bits) } else { bits }
    }
}

/// Clamps the value of `resent`. This loses nothing, because no key is retained for longer than the maximum.
fn clamp_resent(millis: u64) -> u32 {
    u32::try_from(millis).unwrap_or(u32::MAX)
}

/// Reads the field `resent`.
pub(super) fn resent_field(value: &RawValue) -> Result<u32, Problem> {
    let invalid = |_| malformed("The field \"resent\" must be a whole number of milliseconds.");
    value.get().parse().map(clamp_resent).map_err(invalid)
}

/// The parameters `keys` and `resent`.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct KeyParameters {
    pub(crate) is_strict: bool,
    pub(crate) resent_ms: Option<u32>,
}

impl KeyParameters {
    #[inline]
    pub(crate) fn read(query: Query<'_>) -> Result<Self, Problem> {
        if query.raw().is_empty() {
            return Ok(KeyParameters::default());
        }
        let given = tables::PUBLISH.read_query(query);
        let is_strict = match given.get(&opt::KEYS).text()?.as_deref() {
            None => false,
            Some("strict") => true,
            Some(_) => return Err(malformed("The parameter \"keys\" must be \"strict\".")),
        };
        Ok(KeyParameters { is_strict, resent_ms: given.get(&opt::RESENT).number()?.map(clamp_resent) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PUBLISHER: &str = "k3Jx9QpL2mZa-_0123456w";

    fn parse(numbers: &str) -> Option<NumberedKey> {
        NumberedKey::parse(format!("~{PUBLISHER}{numbers}").as_bytes())
    }

    #[test]
    fn a_numbered_key_has_the_digest_of_its_text() {
        for numbers in [".0.0", ".255.0", ".4503599627370495.4503599627370490"] {
            let key = parse(numbers).unwrap();
            assert_eq!(format!(".{}.{}", key.sequence(), key.floor()), numbers);
            assert_eq!(key.digest(), digest(&[format!("~{PUBLISHER}{numbers}").as_bytes()]));
        }
    }

    #[test]
    fn any_other_spelling_is_an_application_key() {
        let too_large = ".4503599627370496.4503599627370496";
        for numbers in ["", ".1", ".1.", "..1", ".1.2", ".256.0", ".01.1", ".+1.1", ".1.1.1", "x.1.1", too_large] {
            assert_eq!(parse(numbers), None, "{numbers}");
        }
        assert_eq!(NumberedKey::parse(b"~k3Jx9QpL2mZa+/0123456w.1.1"), None);
    }

    #[test]
    fn every_digit_changes_the_publisher() {
        let original = parse(".1.1").unwrap();
        for index in 0..PUBLISHER_CHARS {
            let mut other = original;
            other.publisher[index] = b'A';
            assert_ne!(other.publisher(), original.publisher(), "{index}");
        }
    }
}
