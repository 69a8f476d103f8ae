//! Writes and reads JSON strings. The results equal those of `serde_json`.
//!
//! Most messages are JSON themselves, so a quote follows every few bytes. `serde_json` makes two writes for each, and mispredicts
//! a branch. This escapes a block at a time without branches.

use bytes::BufMut;

/// The bytes that are escaped together.
const BLOCK: usize = 32;
/// The longest escape, `\u00XX`.
const ESCAPE_MAX: usize = 6;

/// The output for one input byte, with its length in the last byte. As one word it is stored with one instruction.
type Escape = [u8; 8];

const _: () = assert!(BLOCK * ESCAPE_MAX <= u8::MAX as usize, "the length of an escaped block fits into a byte");

/// The [`Escape`] of each byte, in little-endian order.
static ESCAPES: [u64; 256] = {
    let mut table = [0; 256];
    let mut rest = table.as_mut_slice();
    while let [earlier @ .., last] = rest {
        *last = u64::from_le_bytes(escape(earlier.len() as u8));
        rest = earlier;
    }
    table
};

const fn escape(byte: u8) -> Escape {
    let letter = match byte {
        b'"' | b'\\' => byte,
        0x08 => b'b',
        b'\t' => b't',
        b'\n' => b'n',
        0x0C => b'f',
        b'\r' => b'r',
        0x20.. => return [byte, 0, 0, 0, 0, 0, 0, 1],
        _ => {
            let low = if byte % 16 < 10 { b'0' + byte % 16 } else { b'a' + byte % 16 - 10 };
            return [b'\\', b'u', b'0', b'0', b'0' + byte / 16, low, 0, ESCAPE_MAX as u8];
        }
    };
    [b'\\', letter, 0, 0, 0, 0, 0, 2]
}

/// Appends `text` in quotes.
pub(crate) fn put_string(out: &mut impl BufMut, text: &str) {
    // Any `u8` is a valid position for a whole `Escape`, so the stores need no bounds checks.
    let mut buffer = [0; 256 + size_of::<Escape>()];
    let (blocks, rest) = text.as_bytes().as_chunks::<BLOCK>();
    out.put_slice(b"\"");
    for block in blocks {
        let is_plain =
            block.iter().fold(true, |plain, byte| plain & (*byte >= 0x20) & (*byte != b'"') & (*byte != b'\\'));
        if is_plain { out.put_slice(block) } else { out.put_slice(escape_block(block, &mut buffer)) }
    }
    out.put_slice(escape_block(rest, &mut buffer));
    out.put_slice(b"\"");
}

#[inline(always)]
fn escape_block<'b>(block: &[u8], buffer: &'b mut [u8; 256 + size_of::<Escape>()]) -> &'b [u8] {
    let mut length = 0u8;
    for byte in block {
        let place = buffer.get_mut(usize::from(length)..).and_then(|rest| rest.first_chunk_mut());
        if let (Some(place), Some(escape)) = (place, ESCAPES.get(usize::from(*byte))) {
            *place = escape.to_le_bytes();
            length += (escape >> 56) as u8;
        }
    }
    buffer.get(..usize::from(length)).unwrap_or_default()
}

/// What each letter after a backslash stands for. It is 0 for `u`.
static UNESCAPED: [u8; 256] = {
    let mut table = [0; 256];
    let mut rest = table.as_mut_slice();
    while let [earlier @ .., last] = rest {
        *last = match earlier.len() as u8 {
            b'b' => 0x08,
            b't' => b'\t',
            b'n' => b'\n',
            b'f' => 0x0C,
            b'r' => b'\r',
            b'u' => 0,
            byte => byte,
        };
        rest = earlier;
    }
    table
};

/// Decodes what is between the quotes of a valid JSON string. Returns `None` if it has a `\u` escape.
pub(crate) fn unescape(inner: &[u8]) -> Option<Vec<u8>> {
    let (mut out, mut buffer) = (Vec::with_capacity(inner.len()), [0; 256]);
    let (mut is_escaped, mut is_simple) = (false, true);
    for block in inner.chunks(BLOCK) {
        if !is_escaped && block.iter().fold(true, |plain, byte| plain & (*byte != b'\\')) {
            out.extend_from_slice(block);
            continue;
        }
        let mut length = 0u8;
        for &byte in block {
            let value = std::hint::select_unpredictable(
                is_escaped,
                UNESCAPED.get(usize::from(byte)).copied().unwrap_or(0),
                byte,
            );
            if let Some(place) = buffer.get_mut(usize::from(length)) {
                *place = value;
            }
            is_simple &= value != 0;
            is_escaped = !is_escaped & (byte == b'\\');
            length += u8::from(!is_escaped);
        }
        out.extend_from_slice(buffer.get(..usize::from(length))?);
    }
    is_simple.then_some(out)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn check(text: &str) {
        let mut out = Vec::new();
        put_string(&mut out, text);
        let is_simple = text.bytes().all(|byte| byte >= b' ' || b"\x08\t\n\x0C\r".contains(&byte));
        assert_eq!(unescape(&out[1..out.len() - 1]).as_deref(), is_simple.then_some(text.as_bytes()));
        assert_eq!(String::from_utf8(out).unwrap(), serde_json::to_string(text).unwrap());
    }

    #[test]
    fn every_character_is_escaped_like_serde_json_does() {
        for character in ('\0'..='\u{100}').chain(['\u{2028}', '\u{10FFFF}']) {
            check(&character.to_string().repeat(2 * BLOCK + 1));
            for before in [0, BLOCK - 1, BLOCK] {
                check(&format!("{}{character}{}", "a".repeat(before), "b".repeat(BLOCK)));
            }
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn any_text_is_escaped_like_serde_json_does(text in "([a-z]{0,40}[\\x00-\\x20\"\\\\é€]){0,12}") {
            check(&text);
        }
    }
}
