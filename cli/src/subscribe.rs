//! `wrs sub`: subscribes to a channel and prints its messages.

use std::io::IsTerminal;

use wrs_core::config::Config;
use wrs_core::unstable::cursor::Since;
use wrs_core::unstable::text;

use crate::arguments::Arguments;
use crate::channel::{Channel, Follows};
use crate::failure::Failure;
use crate::follow::Follower;
use crate::grammar::{Flag, Grammar, flag};
use crate::incoming::{self, Incoming, OutputFormat, Quiet, print};
use crate::interrupt::Interrupt;
use crate::socket::{End, Part, close};
use crate::stderr::remark;
use crate::stdio::{Input, Output};

/// `--since`: the position in a history at which to start reading.
pub(crate) const SINCE: Flag = flag("--since", "WHERE", "start after a cursor, or: now, all, -5 (last five), 10m");

/// The grammar of `sub`.
pub(crate) const GRAMMAR: Grammar = Grammar {
    usage: "sub CHANNEL [--since WHERE] [--count N] [--binary hex|base64|raw] [--json]",
    about: "Subscribes to a channel and prints each message on its own line. Runs until Ctrl-C or the end of a \
            closed stream (exit code 0), or until the node closes the connection (exit code 1). With --since, starts from the \
            channel's history, resumes after a lost connection and reports missing messages on standard error; \
            --json then includes each message's cursor and timestamp. For a wildcard such as 'device:*', each line starts \
            with its channel. Alias: subscribe.",
    flags: &[SINCE, incoming::COUNT, incoming::BINARY, incoming::JSON],
    positionals: 1..=2,
    ..Grammar::PLAIN
};

/// Validates [`SINCE`], and returns its value for use in a query.
///
/// # Errors
/// [`Failure::Usage`] if the value is not a valid position.
pub(crate) fn since(arguments: &Arguments) -> Result<Option<String>, Failure> {
    let Some(given) = arguments.text("--since") else { return Ok(None) };
    let now = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
    Since::parse_at(given, now).map_err(|allowed| Failure::usage(format!("--since must be {allowed}")))?;
    // The server reads the plus sign of a time zone offset correctly without encoding.
    Ok(Some(text::value(given).replace(", ", "").split_whitespace().collect()))
}

/// Prints messages.
pub(crate) async fn run(mut arguments: Arguments, config: &Config, interrupt: &Interrupt) -> Result<(), Failure> {
    let format = OutputFormat::of(&arguments)?;
    let count = arguments.number("--count", 1..=u64::MAX)?;
    let since = since(&arguments)?;
    let (node, channel) =
        Channel::take_or_wildcard(Follows::Nothing, &mut arguments, &mut Input::new(), config).await?;
    arguments.done()?;
    let needs_stream = since.is_some() || channel.is_wildcard();
    // Its WebSocket would lease a task and use up one of its attempts.
    if !needs_stream && interrupt.unless(async { Ok(node.is_work_queue(&channel).await) }).await? == Some(true) {
        return Err(Failure::refused(format!(
            "{} is a work queue; process its tasks with the command work",
            channel.id
        )));
    }
    let greet = || {
        if std::io::stderr().is_terminal() {
            remark(&format!("connected to {}. Press Ctrl-C to exit.", channel.id));
        }
    };
    let joined = match needs_stream {
        true => None,
        false => match interrupt.unless(node.join(&channel, Part::Whole)).await {
            Ok(socket) => Some(socket),
            Err(Failure::Barred(_)) => None,
            Err(failure) => return Err(failure),
        },
    };
    let Some(mut socket) = joined else {
        let mut follower = interrupt.unless(Follower::begin(&node, &channel, since)).await?;
        greet();
        let end = print_until_interrupted(&mut follower, format, count, interrupt).await?;
        if let (Some(cursor), true) = (follower.cursor(), std::io::stderr().is_terminal()) {
            remark(&format!("to resume from here, use --since {cursor}"));
        }
        return end.map_or(Ok(()), check_end);
    };
    greet();
    match print_until_interrupted(&mut socket, format, count, interrupt).await? {
        None => close(socket).await,
        Some(end) => check_end(end),
    }
}

/// Prints messages until `count` is reached, a signal arrives or the connection ends. In the last case, returns how it ended.
async fn print_until_interrupted(
    incoming: &mut impl Incoming,
    format: OutputFormat,
    count: Option<u64>,
    interrupt: &Interrupt,
) -> Result<Option<End>, Failure> {
    let mut output = Output::new();
    let interrupted = async {
        interrupt.raised().await;
        Ok(None)
    };
    let printed = smol::future::or(print(incoming, &mut output, format, count, &Quiet::new()), interrupted).await;
    output.flush().await?;
    printed
}

fn check_end(end: End) -> Result<(), Failure> {
    if end.is_complete() { Ok(()) } else { Err(end.into()) }
}
