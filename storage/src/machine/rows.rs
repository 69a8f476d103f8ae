//! Reads and writes the state machine's rows. A row's value is a *record* (a struct in postcard), then optional *raw bytes* such as a
//! message's frame, and then a CRC-32 of the key and both parts.

use std::ops::Range;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};

use super::keys::Key;
use super::map::{Direction, Map, Result, StoreError};

/// Room for the record of most rows.
const RECORD_BYTES: usize = 512;

pub(super) fn damaged(key: &[u8], problem: &str) -> StoreError {
    let key: String = key.iter().map(|byte| format!("{byte:02x}")).collect();
    StoreError::Damaged(format!("row {key} {problem}"))
}

fn checksum(key: &[u8], content: &[u8]) -> [u8; 4] {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(key);
    hasher.update(content);
    hasher.finalize().to_le_bytes()
}

/// Returns the value without its checksum, if that is correct.
fn verify<'a>(key: &[u8], value: &'a [u8]) -> Option<&'a [u8]> {
    let (content, stored) = value.split_last_chunk()?;
    (*stored == checksum(key, content)).then_some(content)
}

/// Returns whether a row has the correct checksum.
pub(crate) fn is_intact(key: &[u8], value: &[u8]) -> bool {
    verify(key, value).is_some()
}

/// Returns a value's record and raw bytes.
pub(super) fn decode<'a, T: DeserializeOwned>(key: &[u8], value: &'a [u8]) -> Result<(T, &'a [u8])> {
    let content = verify(key, value).ok_or_else(|| damaged(key, "has a wrong checksum"))?;
    postcard::take_from_bytes(content).map_err(|_| damaged(key, "has an unknown format"))
}

/// Reads the optional last field of a record without raw bytes, which is absent if the record ends before it.
pub(super) fn trailing<'de, T, D>(deserializer: D) -> std::result::Result<Option<T>, D::Error>
where
    T: Deserialize<'de>,
    D: Deserializer<'de>,
{
    Ok(Option::deserialize(deserializer).unwrap_or(None))
}

/// Like [`trailing`], for a field that has its default value if it is absent.
pub(super) fn trailing_or_default<'de, T, D>(deserializer: D) -> std::result::Result<T, D::Error>
where
    T: Deserialize<'de> + Default,
    D: Deserializer<'de>,
{
    trailing(deserializer).map(Option::unwrap_or_default)
}

pub(super) fn put(map: &mut dyn Map, key: &[u8], record: &impl Serialize, raw: &[u8]) -> Result<()> {
    map.insert_owned(key, encode(key, record, raw)?)
}

/// Returns the value of a row.
pub(super) fn encode(key: &[u8], record: &impl Serialize, raw: &[u8]) -> Result<Box<[u8]>> {
    let mut buffer = [0; RECORD_BYTES];
    let mut large;
    let record = match postcard::to_slice(record, &mut buffer) {
        Ok(record) => record,
        Err(_) => {
            // A growing buffer would need another compiled encoder for each type of record.
            large = vec![0; crate::protocol::encoded_len(record)];
            postcard::to_slice(record, &mut large).map_err(|_| damaged(key, "cannot be encoded"))?
        }
    };
    let mut value = Vec::with_capacity(record.len() + raw.len() + size_of::<u32>());
    value.extend_from_slice(record);
    value.extend_from_slice(raw);
    value.extend_from_slice(&checksum(key, &value));
    Ok(value.into())
}

/// Returns a row's record and raw bytes.
pub(super) fn get_with_raw<T: DeserializeOwned>(map: &dyn Map, key: &[u8]) -> Result<Option<(T, Bytes)>> {
    map.get(key)?.map(|value| with_raw(key, value.into())).transpose()
}

/// Like [`get_with_raw`], for a row that must exist.
pub(super) fn require_with_raw<T: DeserializeOwned>(map: &dyn Map, key: &[u8]) -> Result<(T, Bytes)> {
    with_raw(key, existing(map, key)?.into())
}

fn with_raw<T: DeserializeOwned>(key: &[u8], value: Bytes) -> Result<(T, Bytes)> {
    let (record, raw) = decode(key, &value)?;
    Ok((record, value.slice_ref(raw)))
}

fn existing(map: &dyn Map, key: &[u8]) -> Result<Vec<u8>> {
    map.get_existing(key)?.ok_or_else(|| damaged(key, "is missing"))
}

pub(super) fn get<T: DeserializeOwned>(map: &dyn Map, key: &[u8]) -> Result<Option<T>> {
    map.get(key)?.map(|value| Ok(decode(key, &value)?.0)).transpose()
}

/// Returns the record of a row that must exist.
pub(super) fn require<T: DeserializeOwned>(map: &dyn Map, key: &[u8]) -> Result<T> {
    Ok(decode(key, &existing(map, key)?)?.0)
}

/// Visits the key, record and raw bytes of each row in a range, until `visit` returns `false`.
pub(super) fn scan<T: DeserializeOwned>(
    map: &dyn Map,
    range: &Range<Key>,
    direction: Direction,
    mut visit: impl FnMut(&[u8], T, &[u8]) -> Result<bool>,
) -> Result<()> {
    let mut outcome = Ok(true);
    map.scan(&range.start, &range.end, direction, &mut |key, value| {
        outcome = decode(key, value).and_then(|(record, raw)| visit(key, record, raw));
        matches!(outcome, Ok(true))
    })?;
    outcome.map(drop)
}

/// Returns the keys and records of the first `limit` rows in a range.
pub(super) fn first<T: DeserializeOwned>(map: &dyn Map, range: &Range<Key>, limit: usize) -> Result<Vec<(Vec<u8>, T)>> {
    let mut found = Vec::new();
    if limit > 0 {
        scan(map, range, Direction::Forward, |key, record, _| {
            found.push((key.to_vec(), record));
            Ok(found.len() < limit)
        })?;
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_on_both_sides_of_the_buffer_size_are_read_back() {
        for length in (RECORD_BYTES - 4..RECORD_BYTES + 4).chain([0, 100 * RECORD_BYTES]) {
            let record = "x".repeat(length);
            let value = encode(b"key", &record, b"raw").unwrap();
            assert_eq!(decode::<String>(b"key", &value).unwrap(), (record, &b"raw"[..]));
        }
    }
}
