//! `wrs delete`: deletes a channel.

use wrs_core::config::Config;

use crate::arguments::Arguments;
use crate::channel::Channel;
use crate::failure::Failure;
use crate::grammar::Grammar;
use crate::http::field_text;
use crate::stdio::{Input, Output};

/// The grammar of `delete`.
pub(crate) const GRAMMAR: Grammar = Grammar {
    usage: "delete CHANNEL",
    about: "Deletes a channel with its messages, and disconnects its clients with close code 4404. The channel token is not required.",
    positionals: 1..=2,
    ..Grammar::PLAIN
};

/// Deletes a channel.
pub(crate) async fn run(mut arguments: Arguments, config: &Config) -> Result<(), Failure> {
    let (node, id) = Channel::take_id(&mut arguments, &mut Input::new(), config).await?;
    arguments.done()?;
    let response = node.request("DELETE", &format!("/channels/{id}"), None).await?.success()?;
    Output::new().last(field_text(&response, "message").as_bytes()).await
}
