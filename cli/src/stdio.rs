//! Standard input and output.
//!
//! Both run on background threads, so that a blocked pipe cannot delay signals or timeouts.

use std::borrow::Cow;
use std::io::{self, IsTerminal, Stdin, Stdout};

use encoding_rs::{Decoder, Encoding, UTF_8};
use smol::Unblock;
use smol::io::{AsyncReadExt, AsyncWriteExt};
use wrs_core::unstable::text;

use crate::failure::Failure;
use crate::invisible::reveal;
use crate::limits::{MESSAGE_BYTES_MAX, OUTPUT_BYTES_MAX};
use crate::stderr::printable;

/// The size of the read buffer for standard input.
const READ_BYTES: usize = 64 << 10;

/// Standard output.
#[derive(Debug)]
pub(crate) struct Output {
    pipe: Unblock<Stdout>,
    /// Whether the output is a terminal.
    pub(crate) terminal: bool,
}

impl Output {
    /// The standard output of this program.
    pub(crate) fn new() -> Self {
        let pipe = Unblock::with_capacity(OUTPUT_BYTES_MAX, io::stdout());
        Output { pipe, terminal: io::stdout().is_terminal() }
    }

    /// Writes bytes to the buffer. Call [`Output::flush`] afterwards.
    pub(crate) async fn put(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        self.pipe.write_all(bytes).await.map_err(cannot_write)
    }

    /// Writes a line to the buffer, and on a terminal escapes its invisible characters. Call [`Output::flush`] afterwards.
    pub(crate) async fn line(&mut self, text: &[u8]) -> Result<(), Failure> {
        match self.terminal {
            true => self.put(reveal(&String::from_utf8_lossy(text)).as_bytes()).await?,
            false => self.put(text).await?,
        }
        self.put(b"\n").await
    }

    /// Writes a line of untrusted text. Control characters are escaped only if the output is a terminal.
    pub(crate) async fn foreign_line(&mut self, text: &str) -> Result<(), Failure> {
        let text = if self.terminal { printable(text) } else { Cow::Borrowed(text) };
        self.line(text.as_bytes()).await
    }

    /// Waits until everything has been written.
    pub(crate) async fn flush(&mut self) -> Result<(), Failure> {
        self.pipe.flush().await.map_err(cannot_write)
    }

    /// Writes a final line and flushes.
    pub(crate) async fn last(mut self, text: &[u8]) -> Result<(), Failure> {
        self.line(text).await?;
        self.flush().await
    }
}

fn cannot_write(error: io::Error) -> Failure {
    match error.kind() {
        io::ErrorKind::BrokenPipe => Failure::OutputClosed,
        _ => Failure::refused(format!("cannot write to standard output: {error}")),
    }
}

/// Standard input.
pub(crate) struct Input {
    pipe: Unblock<Stdin>,
    /// Buffered input.
    read: Vec<u8>,
    /// The number of bytes of `read` that have been consumed.
    taken: usize,
    /// Whether nothing has been consumed yet, so that a byte order mark is possible.
    fresh: bool,
    /// Set once the input has turned out to be text in UTF-16. `read` is then in UTF-8.
    utf16: Option<Decoder>,
    ended: bool,
}

impl Input {
    /// The standard input of this program. It is not read until input is requested.
    pub(crate) fn new() -> Self {
        Input { pipe: Unblock::new(io::stdin()), read: Vec::new(), taken: 0, fresh: true, utf16: None, ended: false }
    }

    /// Reads the next line of text, without its line ending or a leading byte order mark. Returns `None` at the end of the input.
    /// UTF-16 with a byte order mark is converted to UTF-8.
    ///
    /// # Errors
    /// Fails for a line longer than [`MESSAGE_BYTES_MAX`], invalid or unmarked UTF-16, or an I/O error.
    pub(crate) async fn line(&mut self) -> Result<Option<Vec<u8>>, Failure> {
        let is_first = self.fresh;
        if is_first {
            self.read_mark().await?;
        }
        let Some(mut line) = self.whole_line().await? else { return Ok(None) };
        if line.ends_with(b"\n") {
            let end = if line.ends_with(b"\r\n") { 2 } else { 1 };
            line.truncate(line.len() - end);
        }
        if is_first {
            refuse_unmarked(&line)?;
        }
        Ok(Some(line))
    }

    /// Consumes a byte order mark at the start of the input.
    async fn read_mark(&mut self) -> Result<(), Failure> {
        while matches!(self.read[..], [] | [0xEF | 0xFE | 0xFF] | [0xEF, 0xBB]) && self.more().await? {}
        let Some((encoding, length)) = Encoding::for_bom(&self.read) else { return Ok(()) };
        self.utf16 = (encoding != UTF_8).then(|| encoding.new_decoder_without_bom_handling());
        let start = std::mem::take(&mut self.read).split_off(length);
        self.append(&start)
    }

    fn append(&mut self, piece: &[u8]) -> Result<(), Failure> {
        let invalid = |_| Failure::refused("standard input has a UTF-16 byte order mark, but is not valid UTF-16");
        match &mut self.utf16 {
            Some(decoder) => self.read.extend(text::decode_piece(decoder, piece, self.ended).map_err(invalid)?.bytes()),
            None => self.read.extend_from_slice(piece),
        }
        Ok(())
    }

    /// Reads the next line verbatim, including its line ending. Returns `None` at the end of the input.
    ///
    /// # Errors
    /// As for [`Input::line`].
    pub(crate) async fn whole_line(&mut self) -> Result<Option<Vec<u8>>, Failure> {
        self.fresh = false;
        let mut looked_at = self.taken;
        loop {
            let rest = self.read.get(looked_at..).unwrap_or_default();
            if let Some(end) = rest.iter().position(|byte| *byte == b'\n').map(|end| looked_at + end + 1) {
                let line = self.read.get(self.taken..end).unwrap_or_default().to_vec();
                self.taken = end;
                return Ok(Some(line));
            }
            // This is relative to the start of the line, because `more` discards everything before it.
            looked_at = self.read.len() - self.taken;
            if !self.more().await? {
                let line = std::mem::take(&mut self.read);
                return Ok((!line.is_empty()).then_some(line));
            }
        }
    }

    /// Reads the rest of the input.
    ///
    /// # Errors
    /// Fails for more than [`MESSAGE_BYTES_MAX`], or an I/O error.
    pub(crate) async fn rest(&mut self) -> Result<Vec<u8>, Failure> {
        while self.more().await? {}
        Ok(std::mem::take(&mut self.read))
    }

    /// Discards the consumed bytes and reads more. Returns false at the end of the input. It never reads again after that,
    /// because a terminal would wait for a second Ctrl-D.
    async fn more(&mut self) -> Result<bool, Failure> {
        self.read.drain(..std::mem::take(&mut self.taken));
        if self.read.len() > MESSAGE_BYTES_MAX {
            let why = format!("a line or message on standard input is larger than {MESSAGE_BYTES_MAX} bytes");
            return Err(Failure::refused(why));
        }
        if !self.ended {
            let mut piece = vec![0; READ_BYTES];
            let count = self.pipe.read(&mut piece).await.map_err(cannot_read)?;
            piece.truncate(count);
            self.ended = count == 0;
            self.append(&piece)?;
        }
        Ok(!self.ended)
    }
}

/// Refuses text in which every second byte is zero. That is valid UTF-8, but was meant as UTF-16 or UTF-32.
pub(crate) fn refuse_unmarked(text: &[u8]) -> Result<(), Failure> {
    let is_zero_from = |start| text.iter().skip(start).step_by(2).all(|byte| *byte == 0);
    match text.len() >= 4 && (is_zero_from(0) || is_zero_from(1)) {
        true => Err(Failure::refused(
            "standard input looks like UTF-16 without a byte order mark; convert it to UTF-8, or use pub --binary",
        )),
        false => Ok(()),
    }
}

fn cannot_read(error: io::Error) -> Failure {
    Failure::refused(format!("cannot read standard input: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn untrusted_control_characters_do_not_reach_a_terminal() {
        assert_eq!(printable("a\u{1b}[2Jb\r\n\u{9b}"), "a\\u{1b}[2Jb\\r\\n\\u{9b}");
        assert!(matches!(printable("Grüße, 世界\t!"), Cow::Borrowed(_)));
    }
}
