//! Splits a byte stream into lines, and writes messages as lines.

use bytes::Bytes;

use crate::codec::frame;

/// Writes each message of the batches, followed by LF. `length` is the total length of the batches.
pub(crate) fn encode(batches: impl IntoIterator<Item = Bytes>, length: usize) -> Bytes {
    let mut lines = Vec::with_capacity(length);
    for frames in batches {
        for (_, payload) in frame::own(&frames) {
            lines.extend_from_slice(payload);
            lines.push(b'\n');
        }
    }
    lines.into()
}

/// Why a connection cannot continue.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Violation {
    /// A line is longer than the largest message.
    TooLong,
    /// The client speaks HTTP or TLS. It may be a browser that a web page has pointed at this port.
    WrongProtocol,
}

/// Finds the lines in one connection's input. It stores no bytes: the caller keeps what was not consumed, and passes it again
/// with the next input appended.
#[derive(Default, Debug)]
pub(crate) struct Splitter {
    /// The length of the unfinished line that has been searched already.
    searched: usize,
    has_first_line: bool,
}

impl Splitter {
    /// Consumes and returns the next non-empty line, without its LF or CRLF. Returns `None` if no complete one is left.
    pub(crate) fn next<'a>(&mut self, input: &mut &'a [u8], bytes_max: usize) -> Result<Option<&'a [u8]>, Violation> {
        loop {
            let found = memchr::memchr(b'\n', input.get(self.searched..).unwrap_or_default());
            let end = found.map_or(input.len(), |position| self.searched + position);
            let (line, rest) = input.split_at(end);
            // In an unfinished line, a final CR may turn out to be part of the terminator.
            let line = line.strip_suffix(b"\r").unwrap_or(line);
            if !self.has_first_line && is_tls_handshake(line) {
                return Err(Violation::WrongProtocol);
            }
            if line.len() > bytes_max {
                return Err(Violation::TooLong);
            }
            let Some((_, rest)) = rest.split_first() else {
                self.searched = end;
                return Ok(None);
            };
            *input = rest;
            self.searched = 0;
            if !line.is_empty() {
                let is_first = !std::mem::replace(&mut self.has_first_line, true);
                return if is_first && is_request_line(line) { Err(Violation::WrongProtocol) } else { Ok(Some(line)) };
            }
        }
    }
}

/// Whether the line has the form `METHOD target HTTP/1.1`, with any method and version (RFC 9112 section 3).
fn is_request_line(line: &[u8]) -> bool {
    matches!(line, [start @ .., b' ', b'H', b'T', b'T', b'P', b'/', b'0'..=b'9', b'.', b'0'..=b'9'] if start.contains(&b' '))
}

/// Whether the bytes begin like a TLS ClientHello. It contains LF bytes, and text that a web page can choose.
fn is_tls_handshake(bytes: &[u8]) -> bool {
    bytes.starts_with(&[0x16, 0x03])
}

#[cfg(test)]
mod tests {
    use super::*;

    const BYTES_MAX: usize = 20;

    /// The lines in the input, and the violation that ended it.
    fn split<'a>(reads: impl IntoIterator<Item = &'a [u8]>) -> (Vec<Vec<u8>>, Option<Violation>) {
        let (mut splitter, mut held, mut lines) = (Splitter::default(), Vec::new(), Vec::new());
        for read in reads {
            held.extend_from_slice(read);
            let mut input = held.as_slice();
            loop {
                match splitter.next(&mut input, BYTES_MAX) {
                    Ok(Some(line)) => lines.push(line.to_vec()),
                    Ok(None) => break,
                    Err(violation) => return (lines, Some(violation)),
                }
            }
            assert!(input.len() <= BYTES_MAX + 1, "an unfinished line is limited");
            held = input.to_vec();
        }
        (lines, None)
    }

    /// Checks the input byte by byte, and cut at every pair of positions.
    #[track_caller]
    fn assert_lines(input: &[u8], lines: &[&[u8]], violation: Option<Violation>) {
        let expected = (lines.iter().map(|line| line.to_vec()).collect(), violation);
        assert_eq!(split(input.chunks(1)), expected, "byte by byte");
        for second in 0..=input.len() {
            for first in 0..=second {
                let reads = [&input[..first], &input[first..second], &input[second..]];
                assert_eq!(split(reads), expected, "cut at {first} and {second}");
            }
        }
    }

    #[test]
    fn lines_end_with_lf_or_crlf() {
        assert_lines(b"one\ntwo\r\n\xFF\0\n \n", &[b"one", b"two", b"\xFF\0", b" "], None);
        assert_lines(b"a\rb\n\r\r\n", &[b"a\rb", b"\r"], None);
    }

    #[test]
    fn empty_and_unfinished_lines_are_not_messages() {
        assert_lines(b"\n\r\none\n\n\r\ntwo\nthree\r", &[b"one", b"two"], None);
    }

    #[test]
    fn the_limit_does_not_count_the_terminator() {
        let longest = &[b'a'; BYTES_MAX][..];
        assert_lines(&[longest, b"\n", longest, b"\r\n"].concat(), &[longest, longest], None);
        for end in [&b"a"[..], b"a\n", b"a\r\n", b"\r\r", b"\ra\nnext\n"] {
            assert_lines(&[b"first\n", longest, end].concat(), &[b"first"], Some(Violation::TooLong));
        }
    }

    #[test]
    fn an_http_request_line_is_refused_only_as_the_first_line() {
        for request in ["POST / HTTP/1.1\r\n", "\r\nGET /a?b HTTP/1.0\n", "PRI * HTTP/2.0\r\n", "x-y / HTTP/1.1\r\n"] {
            assert_lines(&[request.as_bytes(), b"\r\nbody\n"].concat(), &[], Some(Violation::WrongProtocol));
        }
        assert_lines(b"log\nGET / HTTP/1.1\n", &[b"log", b"GET / HTTP/1.1"], None);
        for line in ["GET /", "HTTP/1.1", "uses HTTP/1.1", "GET / HTTP/1.1 200"] {
            assert_lines(format!("{line}\n").as_bytes(), &[line.as_bytes()], None);
        }
    }

    #[test]
    fn a_tls_handshake_is_refused_only_as_the_first_line() {
        assert_lines(b"\x16\x03\x01\x02\x00\x01\nhost\n", &[], Some(Violation::WrongProtocol));
        assert_lines(b"\x16\n\x16\x03\n", &[b"\x16", b"\x16\x03"], None);
    }
}
