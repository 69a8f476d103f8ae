//! What a command sends: its arguments, or standard input line by line.

use async_tungstenite::WebSocketSender;
use async_tungstenite::tungstenite::Message;
use futures_util::SinkExt;
use wrs_core::unstable::text;

use crate::arguments::Arguments;
use crate::failure::Failure;
use crate::socket::End;
use crate::stdio::Input;
use crate::stream::Stream;
use crate::utf16;

/// What becomes a message.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Shape {
    /// Bytes, not text.
    pub binary: bool,
    /// All of standard input at once, not each line.
    pub whole: bool,
}

/// What is to be sent and as what.
pub struct Source {
    arguments: Arguments,
    input: Input,
    /// Whether messages come from standard input now.
    reads: bool,
    shape: Shape,
    /// Messages taken so far.
    taken: u64,
}

impl Source {
    /// The messages that these arguments name, or standard input if there is none.
    pub fn new(arguments: Arguments, input: Input, shape: Shape) -> Source {
        let reads = arguments.remaining() == 0;
        Source { arguments, input, reads, shape, taken: 0 }
    }

    /// Sends everything. What there is goes out together, and nothing waits for what is not there yet.
    ///
    /// # Errors
    /// The connection ended, or a message cannot be read.
    pub async fn send(mut self, sender: &mut WebSocketSender<Stream>) -> Result<(), Failure> {
        let broken = |error| Failure::from(End::from(error));
        loop {
            let idle = async {
                SinkExt::flush(sender).await.map_err(broken)?;
                smol::future::pending().await
            };
            match smol::future::or(self.next(), idle).await? {
                Some(message) => SinkExt::feed(sender, message).await.map_err(broken)?,
                None => return SinkExt::flush(sender).await.map_err(broken),
            }
        }
    }

    /// Gives everything to whoever takes it, up to the first failure.
    pub async fn hand_over(mut self, to: smol::channel::Sender<Result<Message, Failure>>) {
        while let Some(next) = self.next().await.transpose() {
            let failed = next.is_err();
            // Nobody takes it where the sending has failed.
            if to.send(next).await.is_err() || failed {
                return;
            }
        }
    }

    async fn next(&mut self) -> Result<Option<Message>, Failure> {
        loop {
            if self.reads {
                self.reads = !self.shape.whole;
                match self.read().await? {
                    Some(bytes) => return self.message(bytes).map(Some),
                    None => self.reads = false,
                }
            }
            self.reads = self.arguments.next_is_input();
            match self.arguments.next() {
                Some(_) if self.reads => {}
                Some(message) => return self.message(message.into_bytes()).map(Some),
                None => return Ok(None),
            }
        }
    }

    async fn read(&mut self) -> Result<Option<Vec<u8>>, Failure> {
        match (self.shape.whole, self.shape.binary) {
            (true, true) => self.input.rest().await.map(Some),
            (true, false) => {
                let text = self.input.rest().await?;
                utf16::refuse_unmarked(&text).map(|()| Some(text))
            }
            (false, true) => self.input.whole_line().await,
            (false, false) => self.input.line().await,
        }
    }

    fn message(&mut self, bytes: Vec<u8>) -> Result<Message, Failure> {
        self.taken += 1;
        if self.shape.binary {
            return Ok(Message::binary(bytes));
        }
        let not_text =
            |why| Failure::refused(format!("message {} is {why}; use pub --binary to publish binary data", self.taken));
        text::decode(&bytes).map(|text| Message::text(text.into_owned())).map_err(not_text)
    }
}
