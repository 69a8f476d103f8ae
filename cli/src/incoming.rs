//! Prints the messages of a channel in the selected output format.

use std::cell::Cell;
use std::time::{Duration, Instant};

use async_tungstenite::tungstenite::{Error, Message};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::json;
use smol::Timer;
use smol::stream::Stream;
use wrs_core::unstable::text::is_same_name;

use crate::arguments::Arguments;
use crate::failure::Failure;
use crate::grammar::{Flag, flag};
use crate::limits::PRINTING_POLL_INTERVAL;
use crate::socket::{End, Received, receive};
use crate::stderr::printable;
use crate::stdio::Output;

/// `--count`: how many messages are printed.
pub(crate) const COUNT: Flag = flag("--count", "N", "exit after N messages");
/// `--binary`: how bytes are printed.
pub(crate) const BINARY: Flag =
    flag("--binary", "FORM", "print messages as hex, base64, or raw (no newline)").one_of("hex|base64|raw");
/// `--json`: each message as an object.
pub(crate) const JSON: Flag = flag("--json", "", "print {\"type\":\"text\"|\"binary\",\"data\":…}; binary is base64");

/// The output format for messages.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum OutputFormat {
    /// Text unchanged, and binary messages in hexadecimal.
    Hex,
    /// Text unchanged, and binary messages in Base64.
    Base64,
    /// Text and binary messages unchanged.
    Raw,
    /// One JSON object per message.
    Json,
}

impl OutputFormat {
    /// Returns the format that [`BINARY`] and [`JSON`] select.
    ///
    /// # Errors
    /// [`Failure::Usage`] for an unknown format.
    pub(crate) fn of(arguments: &Arguments) -> Result<OutputFormat, Failure> {
        if arguments.has("--json") {
            return Ok(OutputFormat::Json);
        }
        let given = arguments.text("--binary").unwrap_or("hex");
        let formats = [("hex", OutputFormat::Hex), ("base64", OutputFormat::Base64), ("raw", OutputFormat::Raw)];
        let format = formats.into_iter().find(|(name, _)| is_same_name(name, given));
        format.map(|(_, format)| format).ok_or_else(|| Failure::usage("--binary must be hex, base64 or raw"))
    }

    /// Writes a message to the buffer. Call [`Output::flush`] afterwards.
    pub(crate) async fn put(self, output: &mut Output, delivered: &DeliveredMessage) -> Result<(), Failure> {
        if let (Some(whole), OutputFormat::Json) = (&delivered.whole, self) {
            return output.foreign_line(whole).await;
        }
        if let Some(channel) = delivered.channel.as_deref().filter(|_| self != OutputFormat::Raw) {
            output.put(format!("{} ", printable(channel)).as_bytes()).await?;
        }
        match (&delivered.message, self) {
            (Received::Text(text), OutputFormat::Json) => {
                output.line(json!({"type": "text", "data": text.as_str()}).to_string().as_bytes()).await
            }
            (Received::Binary(bytes), OutputFormat::Json) => {
                let data = BASE64_STANDARD.encode(bytes);
                output.line(json!({"type": "binary", "data": data}).to_string().as_bytes()).await
            }
            (Received::Text(text), _) => output.foreign_line(text).await,
            (Received::Binary(bytes), OutputFormat::Hex) => output.line(hex(bytes).as_bytes()).await,
            (Received::Binary(bytes), OutputFormat::Base64) => {
                output.line(BASE64_STANDARD.encode(bytes).as_bytes()).await
            }
            (Received::Binary(bytes), OutputFormat::Raw) => output.put(bytes).await,
        }
    }
}

/// A source of messages: a WebSocket or an HTTP stream.
pub(crate) trait Incoming {
    /// The next message.
    ///
    /// # Errors
    /// The connection has ended.
    async fn next(&mut self) -> Result<DeliveredMessage, End>;
}

/// A delivered message and its metadata.
#[derive(Debug)]
pub(crate) struct DeliveredMessage {
    /// The message.
    pub(crate) message: Received,
    /// The node's JSON object for the message, with its cursor and time. If present, `--json` prints it unchanged.
    pub(crate) whole: Option<String>,
    /// The message's own channel, if the subscription is a wildcard.
    pub(crate) channel: Option<String>,
}

impl<S: Stream<Item = Result<Message, Error>> + Unpin> Incoming for S {
    async fn next(&mut self) -> Result<DeliveredMessage, End> {
        Ok(DeliveredMessage { message: receive(self).await?, whole: None, channel: None })
    }
}

/// Tracks how long no message has arrived. Time spent printing a message does not count, however slow the reader is.
pub(crate) struct Quiet {
    since: Cell<Option<Instant>>,
}

impl Quiet {
    /// Starts the idle time now.
    pub(crate) fn new() -> Quiet {
        Quiet { since: Cell::new(Some(Instant::now())) }
    }

    /// Waits until no message has arrived for `time`, counting from this call at the earliest.
    pub(crate) async fn lasts(&self, time: Duration) {
        let start = Instant::now();
        loop {
            let wait = match self.since.get().map(|since| since.max(start).elapsed()) {
                Some(quiet) if quiet >= time => return,
                Some(quiet) => time - quiet,
                None => PRINTING_POLL_INTERVAL,
            };
            Timer::after(wait).await;
        }
    }
}

/// Prints up to `count` messages. If the connection ends first, returns how it ended.
///
/// Output is flushed whenever no further message is ready, so a burst is written at once and a single message is not delayed.
///
/// # Errors
/// Fails if standard output cannot be written.
pub(crate) async fn print(
    incoming: &mut impl Incoming,
    output: &mut Output,
    format: OutputFormat,
    count: Option<u64>,
    quiet: &Quiet,
) -> Result<Option<End>, Failure> {
    let mut printed = 0;
    while count.is_none_or(|count| printed < count) {
        let next = async { Ok::<_, Failure>(incoming.next().await) };
        let idle = async {
            output.flush().await?;
            smol::future::pending().await
        };
        match smol::future::or(next, idle).await? {
            Ok(delivered) => {
                quiet.since.set(None);
                format.put(output, &delivered).await?;
                quiet.since.set(Some(Instant::now()));
            }
            Err(end) => return Ok(Some(end)),
        }
        printed += 1;
    }
    Ok(None)
}

fn hex(bytes: &[u8]) -> String {
    const DIGITS: [char; 16] = ['0', '1', '2', '3', '4', '5', '6', '7', '8', '9', 'a', 'b', 'c', 'd', 'e', 'f'];
    let digit = |nibble: u8| DIGITS.get(usize::from(nibble & 0xF)).copied().unwrap_or_default();
    bytes.iter().flat_map(|byte| [digit(byte >> 4), digit(*byte)]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn binary_is_shown_in_lower_case_digits() {
        assert_eq!(hex(&[0, 9, 0xAF, 0xFF]), "0009afff");
    }
}
