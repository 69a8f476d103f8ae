//! `wrs connect`: publishes standard input and prints the channel's messages, like websocat.

use std::io::IsTerminal;
use std::time::Duration;

use futures_util::SinkExt;
use wrs_core::config::Config;

use crate::arguments::Arguments;
use crate::channel::Channel;
use crate::failure::Failure;
use crate::grammar::{Grammar, flag};
use crate::incoming::{self, OutputFormat, Quiet, print};
use crate::interrupt::Interrupt;
use crate::limits::{CONNECT_TIMEOUT, QUIET_AFTER_INPUT};
use crate::node::within;
use crate::outgoing::{Shape, Source};
use crate::socket::{End, Part, normal_close, receive};
use crate::stderr::remark;
use crate::stdio::{Input, Output};

/// The grammar of `connect`.
pub(crate) const GRAMMAR: Grammar = Grammar {
    usage: "connect CHANNEL [--no-close | --wait MS] [--no-echo] [--count N] [--binary hex|base64|raw] [--json]",
    about: "Publishes each line of standard input and prints each message from the channel, like websocat. After \
            the input ends, it exits once no message has arrived for half a second. With --no-close it runs until \
            Ctrl-C or until the node closes the connection (exit code 1). With --count it runs until N messages are \
            printed.",
    flags: &[
        flag("--no-close", "", "stay connected after the input ends").or("-n"),
        flag("--wait", "MS", "idle time before exit after input ends (default: 500)"),
        flag("--no-echo", "", "do not receive your own messages (pub-sub)"),
        incoming::COUNT,
        incoming::BINARY,
        incoming::JSON,
    ],
    positionals: 1..=2,
    ..Grammar::PLAIN
};

/// When to close the connection after standard input has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ClosePolicy {
    /// Once no message has arrived for this long.
    Quiet(Duration),
    /// Never.
    Endless,
}

/// Publishes lines and prints messages until the connection ends.
pub(crate) async fn run(mut arguments: Arguments, config: &Config, interrupt: &Interrupt) -> Result<(), Failure> {
    let format = OutputFormat::of(&arguments)?;
    let count = arguments.number("--count", 1..=u64::MAX)?;
    let wait = arguments.millis("--wait", 0..=86_400_000)?;
    let close_policy = match (arguments.has("--no-close"), wait) {
        (true, Some(_)) => return Err(Failure::usage("--wait cannot be combined with --no-close")),
        (false, Some(wait)) => ClosePolicy::Quiet(wait),
        (false, None) if count.is_none() => ClosePolicy::Quiet(QUIET_AFTER_INPUT),
        (_, None) => ClosePolicy::Endless,
    };
    let mut input = Input::new();
    let (node, mut channel) = interrupt.unless(Channel::take(&mut arguments, &mut input, config)).await?;
    arguments.done()?;
    let unwanted = "echo=false".to_owned();
    if arguments.has("--no-echo") && !channel.options.contains(&unwanted) {
        channel.options.push(unwanted);
    }
    let socket = interrupt.unless(node.join(&channel, Part::Whole)).await?;
    if std::io::stdin().is_terminal() && std::io::stderr().is_terminal() {
        remark(&format!("connected to {}. Type one message per line; press Ctrl-D or Ctrl-C to exit.", channel.id));
    }
    let (mut sender, mut receiver) = socket.split();
    let mut output = Output::new();
    let quiet = Quiet::new();
    let ended = {
        // Printing continues during the closing handshake, so that messages in flight are not dropped.
        let printing = print(&mut receiver, &mut output, format, count, &quiet);
        let sending = async {
            Source::new(arguments, input, Shape::default()).send(&mut sender).await?;
            match close_policy {
                ClosePolicy::Quiet(time) => quiet.lasts(time).await,
                ClosePolicy::Endless => smol::future::pending().await,
            }
            SinkExt::send(&mut sender, normal_close()).await.map_err(End::from)?;
            quiet.lasts(CONNECT_TIMEOUT).await;
            Err(Failure::refused(format!("closing took longer than {} s", CONNECT_TIMEOUT.as_secs())))
        };
        let interrupted = async {
            interrupt.raised().await;
            Ok(None)
        };
        smol::future::or(printing, smol::future::or(sending, interrupted)).await
    };
    output.flush().await?;
    let end = match ended? {
        Some(end) => end,
        None => {
            let closing = async {
                // This fails if the close frame was already sent. The loop below reports how the connection ended.
                let _ = SinkExt::send(&mut sender, normal_close()).await;
                loop {
                    if let Err(end) = receive(&mut receiver).await {
                        return Ok(end);
                    }
                }
            };
            within(CONNECT_TIMEOUT, "closing", closing).await?
        }
    };
    if end.is_complete() { Ok(()) } else { Err(end.into()) }
}
