//! The W3C trace context of a task (<https://www.w3.org/TR/trace-context/>).
//!
//! This is a stored format: the task's frame is followed by a text frame with `traceparent`, and then `tracestate` if there is one.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};

use super::frame::{self, OpCode};

/// The length of a `traceparent` of version 00.
const PARENT_BYTES: usize = 55;
/// The standard asks that at least this much of a `tracestate` is passed on.
const STATE_BYTES_MAX: usize = 512;
const ENTRIES_MAX: usize = 32;
/// The longest key, and the longest value, of an entry.
const PART_BYTES_MAX: usize = 256;
/// Entries above this size are the first to be removed from a `tracestate` that is too long.
const LARGE_ENTRY_BYTES: usize = 128;
const SPACES: [char; 2] = [' ', '\t'];

/// A valid `traceparent`, followed by a valid `tracestate` or by nothing. It is printable ASCII.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct TraceContext(Arc<str>);

impl TraceContext {
    /// Returns `None` if `parent` is invalid. An invalid `state` is left out.
    pub(crate) fn parse(parent: &str, state: &str) -> Option<Self> {
        let ids = parse_parent(parent.trim_matches(SPACES))?;
        Some(TraceContext(["00-", ids, &parse_state(state).unwrap_or_default()].concat().into()))
    }

    /// What it adds to the size of its task.
    pub(crate) fn size(&self) -> u32 {
        self.0.len() as u32
    }

    /// Returns the stored form of a task with this context.
    pub(crate) fn attach_to(&self, task: &[u8]) -> Bytes {
        let mut stored = BytesMut::from(task);
        frame::encode(&mut stored, OpCode::Text, self.0.as_bytes());
        stored.freeze()
    }
}

/// Iterates over the names and the values of a stored task's trace headers.
pub(crate) fn headers(task: &[u8]) -> impl Iterator<Item = (&'static str, &str)> {
    let context = frame::ranges(task).nth(1).and_then(|range| {
        let (_, payload) = frame::own(task.get(range)?).next()?;
        std::str::from_utf8(payload).ok()?.split_at_checked(PARENT_BYTES)
    });
    let (parent, state) = context.unwrap_or_default();
    [("traceparent", parent), ("tracestate", state)].into_iter().filter(|(_, value)| !value.is_empty())
}

/// Returns the ids and the flags. A later version may have further fields, which are dropped.
fn parse_parent(text: &str) -> Option<&str> {
    let (known, rest) = text.split_at_checked(PARENT_BYTES)?;
    let mut parts = known.split('-');
    let mut hex = |length| {
        let is_hex = |part: &str| part.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
        parts.next().filter(|part| part.len() == length && is_hex(part))
    };
    let (version, trace, span, _flags) = (hex(2)?, hex(32)?, hex(16)?, hex(2)?);
    let has_ids = [trace, span].iter().all(|id| id.bytes().any(|digit| digit != b'0'));
    let has_valid_end = rest.is_empty() || version != "00" && rest.starts_with('-');
    known.get(version.len() + 1..).filter(|_| version != "ff" && has_ids && has_valid_end)
}

fn is_entry(entry: &str) -> bool {
    let Some((key, value)) = entry.split_once('=') else { return false };
    [key, value].iter().all(|part| (1..=PART_BYTES_MAX).contains(&part.len()))
        && key.starts_with(|first: char| first.is_ascii_alphanumeric())
        && key.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_' | b'-' | b'*' | b'/' | b'@'))
        && value.bytes().all(|byte| matches!(byte, b' '..=b'~') && byte != b'=')
}

fn parse_state(text: &str) -> Option<String> {
    let entries = text.split(',').map(|entry| entry.trim_matches(SPACES)).filter(|entry| !entry.is_empty());
    let mut entries: Vec<&str> = entries.take(ENTRIES_MAX + 1).collect();
    if entries.len() > ENTRIES_MAX || !entries.iter().copied().all(is_entry) {
        return None;
    }
    while entries.iter().map(|entry| entry.len() + 1).sum::<usize>() > STATE_BYTES_MAX + 1 {
        let large = entries.iter().rposition(|entry| entry.len() > LARGE_ENTRY_BYTES);
        entries.remove(large.unwrap_or(entries.len() - 1));
    }
    Some(entries.join(","))
}

#[cfg(test)]
mod tests {
    use super::*;

    const PARENT: &str = "00-0123456789abcdef0123456789abcdef-1111111111111111-01";

    fn stored(parent: &str, state: &str) -> Vec<String> {
        let task = frame::text_frame(b"task");
        let task = TraceContext::parse(parent, state).map_or(task.clone(), |context| context.attach_to(&task));
        assert_eq!(frame::own(&task).next(), Some((OpCode::Text, &b"task"[..])));
        headers(&task).map(|(_, value)| value.to_owned()).collect()
    }

    #[test]
    fn an_invalid_parent_drops_both_headers() {
        assert_eq!(stored(&format!("cc{}-more", &PARENT[2..]), "a=1"), [PARENT, "a=1"]);
        for parent in [
            String::new(),
            PARENT.to_uppercase(),
            PARENT.replace("00-", "ff-"),
            PARENT.replace("1111", "0000"),
            PARENT.replace("0123456789abcdef", "0000000000000000"),
            PARENT.replace("1-01", "1-0\u{e9}"),
            format!("{PARENT}-more"),
            format!("{PARENT},{PARENT}"),
        ] {
            assert_eq!(stored(&parent, "a=1"), [""; 0], "{parent}");
        }
    }

    #[test]
    fn an_invalid_state_is_dropped_and_a_long_one_loses_whole_entries() {
        assert_eq!(stored(PARENT, " a=1 ,,\tt@b=x y"), [PARENT, "a=1,t@b=x y"]);
        for state in ["a", "A=1", "_a=1", "a=", "a=b=c", "a=1\r\nHost: b", "a=\u{e9}", &"a=1,".repeat(33)] {
            assert_eq!(stored(PARENT, state), [PARENT], "{state}");
        }
        let entries =
            |sizes: &[usize]| Vec::from_iter(sizes.iter().map(|size| format!("k={}", "x".repeat(size - 2)))).join(",");
        assert_eq!(stored(PARENT, &entries(&[256, 255]))[1].len(), 512);
        assert_eq!(stored(PARENT, &entries(&[256, 253, 3]))[1], entries(&[256, 3]));
        assert_eq!(stored(PARENT, &entries(&[128, 127, 126, 125, 3]))[1], entries(&[128, 127, 126, 125]));
    }
}
