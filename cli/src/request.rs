//! `wrs req`: sends requests and prints their replies.

use std::time::{Duration, Instant};

use async_tungstenite::tungstenite::Message;
use smol::Timer;
use wrs_core::config::Config;

use crate::arguments::Arguments;
use crate::channel::{Channel, Follows};
use crate::failure::Failure;
use crate::grammar::{Grammar, flag};
use crate::limits::REPLY_TIMEOUT_MAX;
use crate::node::Node;
use crate::post;
use crate::publish::HTTP;
use crate::rpc::{Envelope, Request, no_requests};
use crate::socket::{End, Part, Received, Socket, close, meanwhile, receive};
use crate::stderr::remark;
use crate::stdio::{Input, Output};

/// The grammar of `req`.
pub(crate) const GRAMMAR: Grammar = Grammar {
    usage: "req CHANNEL [DATA] [--replies N] [--timeout MS] [--http] [--json]",
    about: "Sends DATA, or each line of standard input, as a request on a {{patterns with requests: or}} channel \
            and prints the data of the reply. DATA is JSON or plain text. A complete {\"type\":\"request\",…} \
            object is sent unchanged. Falls back to HTTP if WebSockets are blocked; an HTTP request waits at most \
            60 s.",
    flags: &[
        flag("--replies", "N", "replies to wait for per request (default: 1)"),
        flag("--timeout", "MS", "time to wait for the replies (default: 10000)"),
        HTTP,
        flag("--json", "", "print the full JSON of each reply"),
    ],
    positionals: 1..=3,
    ..Grammar::PLAIN
};

/// How many replies to wait for, for how long, and how to print them.
struct Wanted {
    replies: u64,
    timeout: Duration,
    whole: bool,
}

/// Sends requests.
pub(crate) async fn run(mut arguments: Arguments, config: &Config) -> Result<(), Failure> {
    let wanted = Wanted {
        replies: arguments.number("--replies", 1..=1_000_000)?.unwrap_or(1),
        timeout: arguments.millis("--timeout", 1..=86_400_000)?.unwrap_or(Duration::from_secs(10)),
        whole: arguments.has("--json"),
    };
    let mut input = Input::new();
    let (node, channel) = Channel::take_before(Follows::Messages, &mut arguments, &mut input, config).await?;
    let given = arguments.next();
    arguments.done()?;
    if let Some(pattern) = node.pattern_of(&channel).await.filter(|pattern| !pattern.has_requests()) {
        // This is only a warning, because clients may implement their own request protocol on any pattern.
        remark(&no_requests(&channel.id, pattern));
    }
    let mut transport = match arguments.has("--http") {
        true => Transport::Requests(&node, &channel),
        false => match node.join(&channel, Part::Sender).await {
            Ok(socket) => Transport::Socket(Box::new(socket)),
            Err(Failure::Barred(_)) => Transport::Requests(&node, &channel),
            Err(failure) => return Err(failure),
        },
    };
    let mut output = Output::new();
    if let Some(data) = given {
        transport.exchange(&mut output, &Request::new(&data, 1), &wanted).await?;
    } else {
        let mut id = 0;
        while let Some(line) = transport.meanwhile(input.line()).await? {
            id += 1;
            let data = String::from_utf8(line).map_err(|_| Failure::refused(format!("line {id} is not UTF-8")))?;
            transport.exchange(&mut output, &Request::new(&data, id), &wanted).await?;
        }
    }
    match transport {
        Transport::Socket(socket) => close(*socket).await,
        Transport::Requests(..) => Ok(()),
    }
}

/// The transport for requests.
enum Transport<'a> {
    Socket(Box<Socket>),
    /// One HTTP request for each.
    Requests(&'a Node, &'a Channel),
}

impl Transport<'_> {
    async fn exchange(&mut self, output: &mut Output, request: &Request, wanted: &Wanted) -> Result<(), Failure> {
        match self {
            Transport::Socket(socket) => exchange(socket, output, request, wanted).await,
            Transport::Requests(node, channel) => {
                let Wanted { replies, timeout, .. } = *wanted;
                let timeout = timeout.min(REPLY_TIMEOUT_MAX);
                let got = post::request(node, channel, &request.text, replies, timeout).await?;
                for reply in &got {
                    show(output, reply, wanted).await?;
                }
                if (got.len() as u64) < replies { Err(late(got.len() as u64, replies, timeout)) } else { Ok(()) }
            }
        }
    }

    /// Runs `work` while answering pings.
    async fn meanwhile<T>(&mut self, work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
        match self {
            Transport::Socket(socket) => meanwhile(&mut **socket, work).await,
            Transport::Requests(..) => work.await,
        }
    }
}

/// Prints a reply.
async fn show(output: &mut Output, reply: &str, wanted: &Wanted) -> Result<(), Failure> {
    let data = Envelope::read(reply.as_bytes()).and_then(|envelope| envelope.data).map(|data| data.get());
    output.foreign_line(if wanted.whole { reply } else { data.unwrap_or(reply) }).await?;
    output.flush().await
}

/// Builds the timeout error after `seen` of `all` replies have arrived.
fn late(seen: u64, all: u64, timeout: Duration) -> Failure {
    Failure::refused(format!("reply {} of {all} did not arrive within {} ms", seen + 1, timeout.as_millis()))
}

/// Sends one request over a WebSocket and prints its replies.
async fn exchange(socket: &mut Socket, output: &mut Output, request: &Request, wanted: &Wanted) -> Result<(), Failure> {
    let deadline = Instant::now() + wanted.timeout;
    socket.send(Message::text(request.text.clone())).await.map_err(|error| Failure::from(End::from(error)))?;
    for seen in 0..wanted.replies {
        let left = deadline.saturating_duration_since(Instant::now());
        let reply = async {
            loop {
                match receive(socket).await? {
                    Received::Text(text) if is_reply_to(request, text.as_bytes())? => return Ok(text),
                    // A reply may arrive as a binary message, but must still be UTF-8.
                    Received::Binary(bytes) if is_reply_to(request, &bytes)? => {
                        return bytes.try_into().map_err(|_| Failure::refused("a reply is not UTF-8"));
                    }
                    Received::Text(_) | Received::Binary(_) => {}
                }
            }
        };
        let late = async {
            Timer::after(left).await;
            Err(late(seen, wanted.replies, wanted.timeout))
        };
        let reply = smol::future::or(reply, late).await?;
        show(output, &reply, wanted).await?;
    }
    Ok(())
}

/// Whether a message is a reply to this request.
///
/// # Errors
/// Fails if the message is an error from the relay.
fn is_reply_to(request: &Request, message: &[u8]) -> Result<bool, Failure> {
    let Some(envelope) = Envelope::read(message) else { return Ok(false) };
    if let Some(error_text) = envelope.error_text() {
        return Err(Failure::refused(error_text));
    }
    Ok(envelope.kind == "reply" && request.matches_reply(&envelope))
}
