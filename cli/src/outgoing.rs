//! The messages that a command publishes, taken from its arguments or from standard input.

use std::collections::VecDeque;

use async_tungstenite::WebSocketSender;
use async_tungstenite::tungstenite::Message;
use futures_util::SinkExt;
use smol::channel::{Receiver, Sender, bounded};
use wrs_core::unstable::text;

use crate::arguments::Arguments;
use crate::failure::Failure;
use crate::limits::MESSAGES_WAITING_MAX;
use crate::socket::End;
use crate::stdio::{Input, refuse_unmarked};
use crate::stream::Stream;

/// How input is turned into messages.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(crate) struct Shape {
    /// Send binary messages instead of text.
    pub(crate) binary: bool,
    /// Send all of standard input as one message, instead of one message per line.
    pub(crate) whole: bool,
    /// Skip the blank lines of text on standard input.
    pub(crate) skips_blank_lines: bool,
}

/// Whether a message is text that has only whitespace.
pub(crate) fn is_blank(message: &Message) -> bool {
    matches!(message, Message::Text(text) if text.trim_ascii().is_empty())
}

/// A source of messages to publish.
pub(crate) struct Source {
    arguments: Arguments,
    input: Input,
    /// Whether messages come from standard input now.
    reads: bool,
    shape: Shape,
    /// The number of messages so far, for error messages.
    taken: u64,
}

/// The messages that have been read and wait to be published. An invalid one ends it.
pub(crate) struct Backlog {
    /// Messages that were taken but not published.
    returned: VecDeque<Result<Message, Failure>>,
    read: Receiver<Result<Message, Failure>>,
}

impl Backlog {
    /// Waits for the next message. Returns `None` at the end of the input. It loses nothing if it is cancelled.
    pub(crate) async fn next(&mut self) -> Option<Result<Message, Failure>> {
        match self.try_next() {
            None => self.read.recv().await.ok(),
            ready => ready,
        }
    }

    /// The next message, if it is ready.
    pub(crate) fn try_next(&mut self) -> Option<Result<Message, Failure>> {
        self.returned.pop_front().or_else(|| self.read.try_recv().ok())
    }

    /// Makes these the next messages.
    pub(crate) fn put_back(
        &mut self,
        messages: impl IntoIterator<Item = Result<Message, Failure>, IntoIter: DoubleEndedIterator>,
    ) {
        messages.into_iter().rev().for_each(|message| self.returned.push_front(message));
    }
}

impl Source {
    /// Takes messages from the remaining arguments, or from standard input if there are none.
    pub(crate) fn new(arguments: Arguments, input: Input, shape: Shape) -> Source {
        let reads = arguments.remaining() == 0;
        Source { arguments, input, reads, shape, taken: 0 }
    }

    /// Sends all messages. The socket is flushed whenever no further message is ready, which batches writes without delaying them.
    ///
    /// # Errors
    /// The connection ended, or a message cannot be read.
    pub(crate) async fn send(mut self, sender: &mut WebSocketSender<Stream>) -> Result<(), Failure> {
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

    /// Runs `publish`, and meanwhile reads the messages into its backlog.
    pub(crate) async fn read_ahead<T>(self, publish: impl AsyncFnOnce(&mut Backlog) -> T) -> T {
        let (to, read) = bounded(MESSAGES_WAITING_MAX);
        let reading = async {
            self.forward(to).await;
            smol::future::pending().await
        };
        smol::future::or(publish(&mut Backlog { returned: VecDeque::new(), read }), reading).await
    }

    /// Forwards all messages to `to`, and stops after the first error.
    async fn forward(mut self, to: Sender<Result<Message, Failure>>) {
        while let Some(next) = self.next().await.transpose() {
            let failed = next.is_err();
            // The receiver is gone if publishing has failed.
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
                    Some(bytes) => match self.message(bytes)? {
                        line if is_blank(&line) && self.shape.skips_blank_lines => continue,
                        message => return Ok(Some(message)),
                    },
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
                refuse_unmarked(&text).map(|()| Some(text))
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
