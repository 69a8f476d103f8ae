//! How a command prints the messages of a channel, each on a line of its own.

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
use crate::limits::PRINTING_LOOK_INTERVAL;
use crate::note::printable;
use crate::socket::{End, Received, receive};
use crate::stdio::Output;

/// `--count`: how many messages are printed.
pub const COUNT: Flag = flag("--count", "N", "exit after N messages");
/// `--binary`: how bytes are printed.
pub const BINARY: Flag =
    flag("--binary", "FORM", "print messages as hex, base64, or raw (no newline)").one_of("hex|base64|raw");
/// `--json`: each message as an object.
pub const JSON: Flag = flag("--json", "", "print {\"type\":\"text\"|\"binary\",\"data\":…}; binary is base64");

/// How messages are printed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Form {
    /// Text as it is, bytes as digits.
    Hex,
    /// Text as it is, bytes in Base64.
    Base64,
    /// Both as they are.
    Raw,
    /// Each as an object.
    Json,
}

impl Form {
    /// The form that [`BINARY`] and [`JSON`] ask for.
    ///
    /// # Errors
    /// [`Failure::Usage`] for one that there is not.
    pub fn of(arguments: &Arguments) -> Result<Form, Failure> {
        if arguments.has("--json") {
            return Ok(Form::Json);
        }
        let given = arguments.text("--binary").unwrap_or("hex");
        let forms = [("hex", Form::Hex), ("base64", Form::Base64), ("raw", Form::Raw)];
        let form = forms.into_iter().find(|(name, _)| is_same_name(name, given));
        form.map(|(_, form)| form).ok_or_else(|| Failure::usage("--binary must be hex, base64 or raw"))
    }

    /// Writes a message; [`Output::flush`] sends it.
    pub async fn put(self, output: &mut Output, told: &Told) -> Result<(), Failure> {
        if let (Some(whole), Form::Json) = (&told.whole, self) {
            return output.foreign_line(whole).await;
        }
        if let Some(channel) = told.channel.as_deref().filter(|_| self != Form::Raw) {
            output.put(format!("{} ", printable(channel)).as_bytes()).await?;
        }
        match (&told.message, self) {
            (Received::Text(text), Form::Json) => {
                output.line(json!({"type": "text", "data": text.as_str()}).to_string().as_bytes()).await
            }
            (Received::Binary(bytes), Form::Json) => {
                let data = BASE64_STANDARD.encode(bytes);
                output.line(json!({"type": "binary", "data": data}).to_string().as_bytes()).await
            }
            (Received::Text(text), _) => output.foreign_line(text).await,
            (Received::Binary(bytes), Form::Hex) => output.line(hex(bytes).as_bytes()).await,
            (Received::Binary(bytes), Form::Base64) => output.line(BASE64_STANDARD.encode(bytes).as_bytes()).await,
            (Received::Binary(bytes), Form::Raw) => output.put(bytes).await,
        }
    }
}

/// Where messages come from.
pub trait Incoming {
    /// The next message.
    ///
    /// # Errors
    /// No more will come.
    async fn next(&mut self) -> Result<Told, End>;
}

/// A message, and the whole object that it came in where there is one and it is wanted.
#[derive(Debug)]
pub struct Told {
    /// The message.
    pub message: Received,
    /// With its cursor and its time.
    pub whole: Option<String>,
    /// The message's own channel, if the subscription is a wildcard.
    pub channel: Option<String>,
}

impl<S: Stream<Item = Result<Message, Error>> + Unpin> Incoming for S {
    async fn next(&mut self) -> Result<Told, End> {
        Ok(Told { message: receive(self).await?, whole: None, channel: None })
    }
}

/// Since when no message has come. While one is being printed there is no quiet, however long its reader takes.
pub struct Quiet {
    since: Cell<Option<Instant>>,
}

impl Quiet {
    /// Quiet from now on.
    pub fn new() -> Quiet {
        Quiet { since: Cell::new(Some(Instant::now())) }
    }

    /// Returns once nothing has come for so long, counted from now.
    pub async fn lasts(&self, time: Duration) {
        let start = Instant::now();
        loop {
            let wait = match self.since.get().map(|since| since.max(start).elapsed()) {
                Some(quiet) if quiet >= time => return,
                Some(quiet) => time - quiet,
                None => PRINTING_LOOK_INTERVAL,
            };
            Timer::after(wait).await;
        }
    }
}

/// Prints up to `count` messages; how the connection ended if it did. What has come is written out as soon as nothing
/// more is there, so that a burst goes out at once and a single message does not wait.
///
/// # Errors
/// Standard output is closed.
pub async fn print(
    incoming: &mut impl Incoming,
    output: &mut Output,
    form: Form,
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
            Ok(told) => {
                quiet.since.set(None);
                form.put(output, &told).await?;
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
