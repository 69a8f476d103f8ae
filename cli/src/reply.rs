//! `wrs reply`: responds to the requests on a channel.

use std::collections::VecDeque;
use std::io::IsTerminal;

use async_tungstenite::tungstenite::Message;
use serde_json::value::RawValue;
use wrs_core::config::Config;

use crate::arguments::Arguments;
use crate::channel::Channel;
use crate::failure::Failure;
use crate::grammar::{Grammar, flag};
use crate::interrupt::Interrupt;
use crate::limits::REQUESTS_WAITING_MAX;
use crate::rpc::{Envelope, error_text_in, json_or_text, no_requests};
use crate::socket::{End, Part, Received, Socket, close_with, receive};
use crate::stderr::remark;
use crate::stdio::{Input, Output};

/// The grammar of `reply`.
pub(crate) const GRAMMAR: Grammar = Grammar {
    usage: "reply CHANNEL [--data DATA | --pipe] [--count N]",
    about: "Replies to each request on a {{patterns with requests: or}} channel, by default with the request's own \
            data. Runs until Ctrl-C (exit code 0) or until the node closes the connection (exit code 1). With \
            --pipe, prints each request's data as a line on standard output and reads the reply from the next line \
            of standard input:\n\n\
            \x20 mkfifo replies; wrs reply CHANNEL --pipe <replies | ./program >replies",
    flags: &[
        flag("--data", "DATA", "reply to every request with DATA (JSON or plain text)"),
        flag("--pipe", "", "print requests and read replies from standard input"),
        flag("--count", "N", "exit after N replies"),
    ],
    positionals: 1..=2,
    ..Grammar::PLAIN
};

/// Where the data of replies comes from.
enum ReplySource {
    Same,
    Fixed(Box<RawValue>),
    Pipe(Box<(Output, Input)>),
}

/// A responder's connection and its queue of unprocessed messages.
struct Responder {
    socket: Socket,
    waiting: VecDeque<Received>,
}

/// Replies to requests until the command is stopped.
pub(crate) async fn run(mut arguments: Arguments, config: &Config, interrupt: &Interrupt) -> Result<(), Failure> {
    let count = arguments.number("--count", 1..=u64::MAX)?;
    let mut input = Input::new();
    let (node, channel) = Channel::take(&mut arguments, &mut input, config).await?;
    arguments.done()?;
    let mut source = match (arguments.data("--data"), arguments.has("--pipe")) {
        (Some(_), true) => return Err(Failure::usage("--data cannot be combined with --pipe")),
        (Some(data), false) => ReplySource::Fixed(json_or_text(data)),
        (None, true) => ReplySource::Pipe(Box::new((Output::new(), input))),
        (None, false) => ReplySource::Same,
    };
    let socket = interrupt.unless(node.join(&channel, Part::Whole)).await?;
    // This is only a warning, because clients may implement their own request protocol on any pattern.
    if let Some(pattern) = node.pattern_of(&channel).await.filter(|pattern| !pattern.has_requests()) {
        remark(&no_requests(&channel.id, pattern));
    }
    let mut responder = Responder { socket, waiting: VecDeque::new() };
    if std::io::stderr().is_terminal() {
        remark(&format!("replying to requests on {}. Press Ctrl-C to exit.", channel.id));
    }
    let interrupted = async {
        interrupt.raised().await;
        Ok(())
    };
    smol::future::or(responder.serve(&mut source, count), interrupted).await?;
    // The node may have refused the last replies.
    let report = |message: Received| {
        if let Some(error_text) = error_text_in(&message) {
            remark(&error_text);
        }
    };
    responder.waiting.into_iter().for_each(report);
    close_with(responder.socket, report).await
}

impl Responder {
    /// Replies to up to `count` requests. With `--pipe`, also returns when standard input ends.
    async fn serve(&mut self, source: &mut ReplySource, count: Option<u64>) -> Result<(), Failure> {
        let mut replied = 0;
        while count.is_none_or(|count| replied < count) {
            let message = match self.waiting.pop_front() {
                Some(message) => message,
                None => receive(&mut self.socket).await?,
            };
            let bytes: &[u8] = match &message {
                Received::Text(text) => text.as_bytes(),
                Received::Binary(bytes) => bytes,
            };
            let Some(envelope) = Envelope::read(bytes) else { continue };
            if let Some(error_text) = envelope.error_text() {
                // The requester has probably disconnected. Report that, and continue with the next request.
                remark(&error_text);
            }
            if envelope.kind != "request" {
                continue;
            }
            let reply = match source {
                ReplySource::Same => envelope.reply(envelope.data),
                ReplySource::Fixed(data) => envelope.reply(Some(data)),
                ReplySource::Pipe(pipe) => match self.through(pipe, &envelope).await? {
                    Some(data) => envelope.reply(Some(&data)),
                    None => return Ok(()),
                },
            };
            self.socket.send(Message::text(reply)).await.map_err(|error| Failure::from(End::from(error)))?;
            replied += 1;
        }
        Ok(())
    }

    /// Writes a request to the pipe and reads its reply. The socket is read in the meantime, so that pings get a response.
    async fn through(
        &mut self,
        pipe: &mut (Output, Input),
        request: &Envelope<'_>,
    ) -> Result<Option<Box<RawValue>>, Failure> {
        let (output, input) = pipe;
        let reply_line = async {
            // JSON has line breaks only between its tokens. Parsing it would round its numbers.
            let data: String =
                request.data.map_or("null", |data| data.get()).split(['\r', '\n']).map(str::trim).collect();
            output.foreign_line(&data).await?;
            output.flush().await?;
            input.line().await
        };
        let keeping = async {
            while self.waiting.len() < REQUESTS_WAITING_MAX {
                self.waiting.push_back(receive(&mut self.socket).await?);
            }
            smol::future::pending().await
        };
        let Some(line) = smol::future::or(reply_line, keeping).await? else { return Ok(None) };
        let text = String::from_utf8(line).map_err(|_| Failure::refused("a reply on standard input is not UTF-8"))?;
        Ok(Some(json_or_text(&text)))
    }
}
