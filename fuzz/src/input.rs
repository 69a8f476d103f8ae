//! Takes structured values from the front of a fuzzer's input. An exhausted input yields zeros and empty strings.

pub(crate) struct Input<'a>(&'a [u8]);

impl<'a> Input<'a> {
    pub(crate) fn new(data: &'a [u8]) -> Self {
        Input(data)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn byte(&mut self) -> u8 {
        self.0.split_off_first().copied().unwrap_or(0)
    }

    /// A little-endian number of two bytes.
    pub(crate) fn size(&mut self) -> usize {
        u16::from_le_bytes([self.byte(), self.byte()]).into()
    }

    /// At most `length` bytes.
    pub(crate) fn take(&mut self, length: usize) -> &'a [u8] {
        self.0.split_off(..length.min(self.0.len())).unwrap()
    }

    /// Up to 15 bytes, after a byte with their number.
    pub(crate) fn short(&mut self) -> &'a [u8] {
        let length = self.byte() % 16;
        self.take(length.into())
    }

    /// The bytes that follow their [`Input::size`].
    pub(crate) fn long(&mut self) -> &'a [u8] {
        let length = self.size();
        self.take(length)
    }

    /// Makes up to three edits. Each overwrites a part of `bytes`, or replaces it with one of another length.
    pub(crate) fn edit(&mut self, bytes: &mut Vec<u8>) {
        for _ in 0..self.byte() % 4 {
            let (start, how, new) = (self.size() % (bytes.len() + 1), self.byte(), self.short());
            let removed = how.checked_sub(0xC0).map_or(new.len(), usize::from);
            bytes.splice(start..bytes.len().min(start + removed), new.iter().copied());
        }
    }
}
