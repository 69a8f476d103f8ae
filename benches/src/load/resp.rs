//! RESP, the protocol of Valkey.

use std::io::Write;

use super::driver::{line, number};

/// Appends a command.
pub fn command(words: &[&[u8]], out: &mut Vec<u8>) {
    let _ = write!(out, "*{}\r\n", words.len());
    for word in words {
        let _ = write!(out, "${}\r\n", word.len());
        out.extend_from_slice(word);
        out.extend_from_slice(b"\r\n");
    }
}

/// The length of the RESP value at `start`, plus `start`, if it is complete. Its bulk strings are added to `strings`.
pub fn value_end<'a>(input: &'a [u8], start: usize, strings: &mut Vec<&'a [u8]>) -> Option<usize> {
    let (head, length) = line(input.get(start..)?)?;
    let (kind, digits) = head.split_first()?;
    let next = start + length;
    match (kind, number(digits)) {
        (b'*', Some(count)) => (0..count).try_fold(next, |at, _| value_end(input, at, strings)),
        (b'$', Some(size)) => {
            strings.push(input.get(next..next + size + 2)?.get(..size)?);
            Some(next + size + 2)
        }
        _ => Some(next),
    }
}
