//! `wrs pub`: publishes messages.

use std::pin::pin;

use async_tungstenite::WebSocketSender;
use futures_util::SinkExt;
use serde_json::Value;
use smol::Timer;
use wrs_core::config::Config;
use wrs_core::unstable::pattern::{Pattern, To};
use wrs_core::unstable::tasks::{PRIORITIES_ALLOWED, parse_priority};
use wrs_core::unstable::time::parse_due;

use crate::arguments::Arguments;
use crate::audience;
use crate::channel::{Channel, Follows, pattern_in};
use crate::failure::Failure;
use crate::grammar::{Flag, Grammar, flag};
use crate::limits::{CONNECT_TIMEOUT, REFUSAL_WAIT};
use crate::node::within;
use crate::outgoing::{Shape, Source};
use crate::pipeline::{self, Sent};
use crate::post;
use crate::rpc::{error_text_in, is_quota_error};
use crate::socket::{End, Part, close, normal_close, receive};
use crate::stderr::remark;
use crate::stdio::Input;
use crate::stream::Stream;

/// `--http`: use plain HTTP instead of a WebSocket.
pub(crate) const HTTP: Flag = flag("--http", "", "use HTTP requests instead of a WebSocket");

/// The longest delay of a task, or pause of a queue: 366 days.
pub(crate) const DELAY_MS_MAX: u64 = 366 * 86_400_000;

/// The grammar of `pub`.
pub(crate) const GRAMMAR: Grammar = Grammar {
    usage: "pub CHANNEL [MESSAGE… | -] [--binary] [--whole] [--http] [--json]",
    about: "Publishes each MESSAGE, also after --, or else each input line. Exits once all are accepted. Waits two \
            seconds for a subscriber, then warns. Alias: publish.",
    flags: &[
        flag("--binary", "", "publish binary messages; lines keep their line endings"),
        flag("--whole", "", "publish all of standard input as one message"),
        flag("--delay", "TIME", "work queues: time until tasks are ready, such as 10m"),
        flag("--at", "TIME", "work queues: when they are ready, as in 2027-01-31T12:00Z"),
        flag("--group", "NAME", "work queues: tasks of one group run in order"),
        flag("--replace", "", "work queues: replace the waiting task of --group"),
        flag("--priority", "N", "work queues: from -100 to 100; a higher one starts first"),
        flag("--key", "KEY", "store one message only once if the command is repeated"),
        HTTP.unlisted(),
        flag("--json", "", "print each receipt (cursor, clients); implies --http"),
    ],
    positionals: 1..=usize::MAX,
    ..Grammar::PLAIN
};

/// Reads `--priority`, whose default is 0.
fn priority(arguments: &Arguments) -> Result<i8, Failure> {
    let parse = |text| parse_priority(text).ok_or_else(|| arguments.wrong("--priority", PRIORITIES_ALLOWED));
    arguments.text("--priority").map_or(Ok(0), parse)
}

/// Publishes the messages from the arguments or standard input.
pub(crate) async fn run(mut arguments: Arguments, config: &Config) -> Result<(), Failure> {
    let (binary, whole) = (arguments.has("--binary"), arguments.has("--whole"));
    let mut input = Input::new();
    let (node, channel) = Channel::take_before(Follows::Messages, &mut arguments, &mut input, config).await?;
    let reads = arguments.remaining() == 0;
    if whole && !reads && !(arguments.remaining() == 1 && arguments.next_is_input()) {
        return Err(Failure::usage("--whole reads standard input and cannot be combined with MESSAGE"));
    }
    let receipts = arguments.has("--json");
    let delay = arguments.duration("--delay", 0..=DELAY_MS_MAX)?.map(|delay| format!("{}ms", delay.as_millis()));
    let task = post::TaskOptions {
        delay,
        at: arguments.text("--at").map(str::to_owned),
        group: arguments.text("--group").map(str::to_owned),
        replaces: arguments.has("--replace"),
        priority: priority(&arguments)?,
    };
    if arguments.has("--at") && (task.at.is_none() || task.delay.is_some()) {
        // An unset variable in a script must not make the task run at once.
        return Err(Failure::usage("--at needs a time such as 2027-01-31T12:00:00Z, and excludes --delay"));
    }
    // In the query, the server would take a number after the time for an offset that has lost its plus sign.
    task.at.as_deref().map(parse_due).transpose().map_err(|needed| arguments.wrong("--at", needed))?;
    if task.replaces && task.group.is_none() {
        return Err(Failure::usage("--replace requires --group, as in --group document-7 --replace"));
    }
    let key = idempotency_key(&arguments)?;
    // Other channels would ignore these flags, and publish the messages at once.
    if !task.is_empty() && node.is_work_queue(&channel).await == Some(false) {
        let flag = ["--delay", "--at", "--group"].into_iter().find(|flag| arguments.has(flag)).unwrap_or("--priority");
        return Err(Failure::refused(format!("{flag} requires a work queue, and {} is not one", channel.id)));
    }
    let joined = match arguments.has("--http") || receipts || !task.is_empty() || key.is_some() {
        true => None,
        false => match node.enter(&channel, Part::Sender).await {
            Ok(socket) => Some(socket),
            Err(Failure::Barred(_)) => None,
            Err(failure) => return Err(failure),
        },
    };
    // HTTP publishers and send-only connections do not count as clients.
    let own = u64::from(joined.as_ref().is_some_and(|(_, is_counted)| *is_counted));
    if !audience::wait_for_receiver(&node, &channel, own).await {
        remark(&format!("no other client is connected to channel {}; messages are not stored for later", channel.id));
    }
    let reads_lines = !whole && !binary && (reads || arguments.rest().iter().any(|word| word == "-"));
    let is_queue = if reads_lines { node.is_work_queue(&channel).await } else { Some(false) };
    let skips_blank_lines = is_queue.unwrap_or(!task.is_empty());
    let source = Source::new(arguments, input, Shape { binary, whole, skips_blank_lines });
    let over_http = async |backlog: &mut _| post::send(&node, &channel, backlog, receipts, task, key, is_queue).await;
    let Some((socket, _)) = joined else { return source.read_ahead(over_http).await };
    let description = node.describe_channel(&channel).await;
    let pattern = description.as_ref().and_then(pattern_in);
    match &description {
        Some(description) if needs_receipts(description) => {
            // The node may have closed it already.
            let _ = close(socket).await;
            let publish = async |backlog: &mut _| {
                let sent = if pattern.is_some_and(has_jobs) {
                    pipeline::send(&node, &channel, backlog).await?
                } else {
                    Sent::Partly
                };
                if matches!(sent, Sent::All) { Ok(()) } else { over_http(backlog).await }
            };
            return source.read_ahead(publish).await;
        }
        Some(_) => {}
        None => remark(&format!(
            "warning: cannot read the settings of channel {}, so a refused message may go unnoticed; use --http to get receipts",
            channel.id
        )),
    }
    // An error message comes from the relay only in patterns with requests. Elsewhere it is just another client's message. If the
    // pattern is unknown, report the error rather than risk hiding it.
    let expects_errors = pattern.is_none_or(Pattern::has_requests);
    let has_quotas =
        description.as_ref().and_then(|description| description.pointer("/data/name")).is_some_and(Value::is_string);
    let (sender, mut receiver) = socket.split();
    let mut error_text = None;
    let mut refused = 0_u64;
    // Keep reading other clients' messages, or the node would close the connection as too slow.
    let end = {
        let mut reading = pin!(async {
            loop {
                match receive(&mut receiver).await {
                    Ok(message) if expects_errors => error_text = error_text.take().or_else(|| error_text_in(&message)),
                    // A long pipe continues after a burst, so the first refusal is reported at once.
                    Ok(message) if has_quotas && is_quota_error(&message) => {
                        if let (0, Some(text)) = (refused, error_text_in(&message)) {
                            remark(&text);
                        }
                        refused += 1;
                    }
                    Ok(_) => {}
                    Err(end) => return end,
                }
            }
        });
        let ended = async { Err(Failure::from(reading.as_mut().await)) };
        smol::future::or(send(source, sender, expects_errors), ended).await?;
        within(CONNECT_TIMEOUT, "closing", async { Ok(reading.await) }).await?
    };
    if !end.is_normal() {
        return Err(end.into());
    }
    if refused > 0 {
        return Err(Failure::refused(format!("the node has refused {refused} of the messages")));
    }
    error_text.map_or(Ok(()), |error_text| Err(Failure::refused(error_text)))
}

/// Whether a channel can refuse a message in a way that a WebSocket publisher cannot recognize.
fn needs_receipts(description: &Value) -> bool {
    let has = |field: &str| !matches!(description.pointer(field), None | Some(Value::Null | Value::Bool(false)));
    match pattern_in(description) {
        // The relay's errors are unambiguous here, and a POST would accept only replies.
        Some(pattern) if pattern.has_requests() => false,
        // A job without a worker is returned as an ordinary message, and the closing handshake can overtake it.
        Some(pattern) if has_jobs(pattern) => true,
        _ => ["/data/closable", "/data/durable", "/data/feed"].into_iter().any(has),
    }
}

/// Whether each message goes to one worker.
fn has_jobs(pattern: Pattern) -> bool {
    pattern.rules().messages.to() == To::Next
}

/// Reads `--key`.
fn idempotency_key(arguments: &Arguments) -> Result<Option<String>, Failure> {
    if !arguments.has("--key") {
        return Ok(None);
    }
    // An unset variable in a script must not turn the key off. A quote would be removed from the header.
    let is_valid = |key: &&str| key.bytes().all(|byte| matches!(byte, b' '..=b'~') && byte != b'"');
    let wrong = || arguments.wrong("--key", "printable ASCII without quotes, such as invoice-1042");
    Ok(Some(arguments.text("--key").filter(is_valid).ok_or_else(wrong)?.to_owned()))
}

/// Sends all messages, followed by a close frame.
async fn send(source: Source, mut sender: WebSocketSender<Stream>, expects_errors: bool) -> Result<(), Failure> {
    source.send(&mut sender).await?;
    if expects_errors {
        // The node completes the closing handshake at once, even if another shard is about to refuse a message.
        Timer::after(REFUSAL_WAIT).await;
    }
    SinkExt::send(&mut sender, normal_close()).await.map_err(|error| End::from(error).into())
}
