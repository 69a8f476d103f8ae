//! Converts UTF-16 to UTF-8 as it arrives. Windows PowerShell writes its files and pipes in UTF-16.

use crate::failure::Failure;

/// The decoder of one stream.
#[derive(Debug)]
pub struct Utf16 {
    read_unit: fn([u8; 2]) -> u16,
    /// The start of a character whose end has not arrived: at most three bytes.
    incomplete: Vec<u8>,
}

impl Utf16 {
    /// Returns a decoder if `start` begins with a UTF-16 byte order mark.
    pub fn detect(start: &[u8]) -> Option<Utf16> {
        let read_unit: fn([u8; 2]) -> u16 = match start {
            [0xFF, 0xFE, ..] => u16::from_le_bytes,
            [0xFE, 0xFF, ..] => u16::from_be_bytes,
            _ => return None,
        };
        Some(Utf16 { read_unit, incomplete: Vec::new() })
    }

    /// Decodes the next bytes. An empty slice is the end of the stream.
    ///
    /// # Errors
    /// The stream has an unpaired surrogate, or ends within a character.
    pub fn decode(&mut self, bytes: &[u8]) -> Result<String, Failure> {
        self.incomplete.extend_from_slice(bytes);
        let mut units: Vec<u16> = self.incomplete.as_chunks().0.iter().copied().map(self.read_unit).collect();
        units.pop_if(|last| (0xD800..0xDC00).contains(last));
        self.incomplete.drain(..2 * units.len());
        let text = String::from_utf16(&units).ok().filter(|_| !bytes.is_empty() || self.incomplete.is_empty());
        text.ok_or_else(|| Failure::refused("standard input has a UTF-16 byte order mark, but is not valid UTF-16"))
    }
}

/// Refuses text in which every second byte is zero. That is valid UTF-8, but was meant as UTF-16 or UTF-32.
pub fn refuse_unmarked(text: &[u8]) -> Result<(), Failure> {
    let is_zero_from = |start| text.iter().skip(start).step_by(2).all(|byte| *byte == 0);
    match text.len() >= 4 && (is_zero_from(0) || is_zero_from(1)) {
        true => Err(Failure::refused(
            "standard input looks like UTF-16 without a byte order mark; convert it to UTF-8, or use pub --binary",
        )),
        false => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_character_may_be_split_between_reads() {
        let text = "\u{feff}a\u{10a}\n😀\r\n";
        for encode in [u16::to_le_bytes, u16::to_be_bytes] {
            let bytes: Vec<u8> = text.encode_utf16().flat_map(encode).collect();
            for size in 1..=bytes.len() {
                let mut decoder = Utf16::detect(&bytes).unwrap();
                let decoded: Result<String, _> = bytes.chunks(size).map(|piece| decoder.decode(piece)).collect();
                assert_eq!((decoded.as_deref(), decoder.decode(&[])), (Ok(text), Ok(String::new())), "{size}");
            }
            for cut in [3, 10] {
                let mut decoder = Utf16::detect(&bytes).unwrap();
                assert!(decoder.decode(&bytes[..cut]).is_ok() && decoder.decode(&[]).is_err(), "{cut}");
            }
        }
    }
}
