//! A *block*, the unit in which the store's table files are read. Data, index and root blocks are all sorted lists of *spans*. A span is a
//! range of keys with an optional value: a row, a removed range, or a reference to a child block. A *point* is a span of one key.
//!
//! A span is encoded as the lengths of its key and its end, whether it has a value, its key, a zero, its value and its end. A point has an
//! end of length 0, since its key and the zero are its end. The spans are followed by their offsets and their number, each a little-endian
//! `u32`.

use std::sync::Arc;

use super::span::Span;
use crate::machine::{Direction, KeyBytes, StoreError};

const HEADER_BYTES: usize = 3;
const NUMBER_BYTES: usize = size_of::<u32>();

/// Bytes whose checksum has been verified.
#[derive(Clone)]
pub(super) struct Block(Arc<Vec<u8>>);

/// A block's encoded spans, and their offsets.
#[derive(Clone, Copy)]
struct Parts<'a> {
    spans: &'a [u8],
    offsets: &'a [[u8; NUMBER_BYTES]],
}

impl<'a> Parts<'a> {
    #[inline]
    fn span(self, index: usize) -> Option<Span<'a>> {
        let Parts { spans, offsets } = self;
        let start = u32::from_le_bytes(*offsets.get(index)?) as usize;
        let end = offsets.get(index + 1).map_or(spans.len(), |next| u32::from_le_bytes(*next) as usize);
        let (&[key_length, end_length, has_value], rest) = spans.get(start..end)?.split_first_chunk()?;
        let (point_end, rest) = rest.split_at_checked(usize::from(key_length) + 1)?;
        let (value, end) = rest.split_at_checked(rest.len().checked_sub(usize::from(end_length))?)?;
        let end = if end.is_empty() { point_end } else { end };
        Some(Span { key: point_end.split_last()?.1, end, value: (has_value != 0).then_some(value) })
    }
}

pub(super) fn malformed() -> StoreError {
    StoreError::Damaged("a block of a table is malformed".to_owned())
}

impl Block {
    pub(super) fn new(bytes: Vec<u8>) -> Block {
        Block(Arc::new(bytes))
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.0
    }

    /// The number of spans.
    pub(super) fn count(&self) -> usize {
        self.0.last_chunk().map_or(0, |count| u32::from_le_bytes(*count) as usize)
    }

    pub(super) fn span(&self, index: usize) -> Result<Span<'_>, StoreError> {
        self.parts().and_then(|parts| parts.span(index)).ok_or_else(malformed)
    }

    #[inline]
    fn parts(&self) -> Option<Parts<'_>> {
        let count = self.count();
        let (spans, offsets) = self.0.split_at_checked(self.0.len().checked_sub((count + 1) * NUMBER_BYTES)?)?;
        Some(Parts { spans, offsets: offsets.as_chunks().0.get(..count)? })
    }

    /// The first span that ends after `position`, or backwards the last that starts before it.
    pub(super) fn find(&self, position: &[u8], direction: Direction) -> Result<Option<usize>, StoreError> {
        let (parts, mut low, mut high) = (self.parts(), 0, self.count());
        while low < high {
            let middle = low.midpoint(high);
            let span = parts.and_then(|parts| parts.span(middle)).ok_or_else(malformed)?;
            let is_before = if direction == Direction::Forward { span.end <= position } else { span.key < position };
            if is_before {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        Ok(match direction {
            Direction::Forward => (low < self.count()).then_some(low),
            Direction::Backward => low.checked_sub(1),
        })
    }

    /// The span that contains `key`.
    pub(super) fn covering(&self, key: &[u8]) -> Result<Option<Span<'_>>, StoreError> {
        self.covering_index(key)?.map(|index| self.span(index)).transpose()
    }

    pub(super) fn covering_index(&self, key: &[u8]) -> Result<Option<usize>, StoreError> {
        let Some(index) = self.find(key, Direction::Forward)? else { return Ok(None) };
        Ok((self.span(index)?.key <= key).then_some(index))
    }
}

#[derive(Default)]
pub(super) struct BlockBuilder {
    spans: Vec<u8>,
    offsets: Vec<u32>,
    /// The bounds of all spans together.
    key: KeyBytes,
    end: KeyBytes,
}

fn too_large() -> StoreError {
    StoreError::Damaged("a row or its key is too large".to_owned())
}

fn length_of(key: &[u8]) -> Result<u8, StoreError> {
    u8::try_from(key.len()).map_err(|_| too_large())
}

impl BlockBuilder {
    pub(super) fn is_empty(&self) -> bool {
        self.offsets.is_empty()
    }

    pub(super) fn count(&self) -> usize {
        self.offsets.len()
    }

    pub(super) fn bytes(&self) -> usize {
        self.spans.len() + self.offsets.len() * NUMBER_BYTES
    }

    /// A span with the bounds of the whole block, for its parent.
    pub(super) fn summary<'a>(&'a self, value: &'a [u8]) -> Span<'a> {
        Span { key: &self.key, end: &self.end, value: Some(value) }
    }

    /// A removed range that touches the last span extends it.
    pub(super) fn push(&mut self, span: Span<'_>) -> Result<(), StoreError> {
        debug_assert!(span.key < span.end && (self.is_empty() || *self.end <= *span.key));
        let last = self.offsets.last().filter(|_| span.value.is_none() && *self.end == *span.key);
        if let Some(end_length) = last.and_then(|offset| self.spans.get_mut(*offset as usize + 1)) {
            let old_length = std::mem::replace(end_length, length_of(span.end)?);
            self.spans.truncate(self.spans.len() - usize::from(old_length));
            self.spans.extend_from_slice(span.end);
        } else {
            if self.is_empty() {
                self.key = KeyBytes::from(span.key);
            }
            let end = if span.is_point() { &[] } else { span.end };
            let header: [u8; HEADER_BYTES] = [length_of(span.key)?, length_of(end)?, u8::from(span.value.is_some())];
            self.offsets.push(u32::try_from(self.spans.len()).map_err(|_| too_large())?);
            self.spans.extend_from_slice(&header);
            self.spans.extend_from_slice(span.key);
            self.spans.push(0);
            self.spans.extend_from_slice(span.value.unwrap_or_default());
            self.spans.extend_from_slice(end);
        }
        self.end = KeyBytes::from(span.end);
        Ok(())
    }

    /// Appends the block to `output`, and starts the next one. [`BlockBuilder::summary`] still describes the finished block.
    pub(super) fn finish(&mut self, output: &mut Vec<u8>) {
        output.append(&mut self.spans);
        let count = self.offsets.len() as u32;
        for number in self.offsets.drain(..).chain([count]) {
            output.extend_from_slice(&number.to_le_bytes());
        }
    }
}
