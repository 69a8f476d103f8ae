//! `wrs close`: ends the stream of a closable channel.

use wrs_core::config::Config;

use crate::arguments::Arguments;
use crate::channel::Channel;
use crate::failure::Failure;
use crate::grammar::{Grammar, flag};
use crate::post;
use crate::stdio::{Input, Output};

/// The grammar of `close`.
pub(crate) const GRAMMAR: Grammar = Grammar {
    usage: "close CHANNEL [--message TEXT] [--json]",
    about: "Ends the stream of a channel that was created with --closable. Subscribers are disconnected with close \
            code 4410 after the last message, and further messages are refused. The history stays readable. Closing \
            again without a message changes nothing.",
    flags: &[
        flag("--message", "TEXT", "publish a last message in the same step"),
        flag("--json", "", "print the receipt, with the cursor of the end"),
    ],
    positionals: 1..=2,
    ..Grammar::PLAIN
};

/// Closes a channel's stream.
pub(crate) async fn run(mut arguments: Arguments, config: &Config) -> Result<(), Failure> {
    let (node, channel) = Channel::take(&mut arguments, &mut Input::new(), config).await?;
    arguments.done()?;
    let receipt = post::close(&node, &channel, arguments.data("--message").unwrap_or_default()).await?;
    if arguments.has("--json") { Output::new().last(receipt.to_string().as_bytes()).await } else { Ok(()) }
}
