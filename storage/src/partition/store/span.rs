//! `Span`, the entry type of the LSM store. Each layer, whether in memory or on disk, is a sorted list of spans.

use crate::machine::KeyBytes;

/// Sorts after every key, because no key starts with this byte.
pub(super) const END: &[u8] = &[u8::MAX];

/// A range of keys in which a layer hides all older ones. The spans of one layer do not overlap.
///
/// A plain row is a span that ends at its [`successor`]. A removed range is a span without a value.
#[derive(Clone, Copy)]
pub(super) struct Span<'a> {
    pub(super) key: &'a [u8],
    pub(super) end: &'a [u8],
    /// The value of the row at `key`.
    pub(super) value: Option<&'a [u8]>,
}

impl Span<'_> {
    /// Whether it contains no other key than its first.
    pub(super) fn is_point(&self) -> bool {
        self.end.split_last() == Some((&0, self.key))
    }
}

/// The first key after `key`.
pub(super) fn successor(key: &[u8]) -> KeyBytes {
    let mut next = KeyBytes::from(key);
    next.push(0);
    next
}
