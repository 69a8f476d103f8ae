//! `wrs history`: prints the stored messages of a channel.

use serde::Deserialize;
use serde_json::value::RawValue;
use wrs_core::config::Config;

use crate::arguments::Arguments;
use crate::channel::Channel;
use crate::failure::Failure;
use crate::follow::{Line, report_evicted, report_gap};
use crate::grammar::{Grammar, flag};
use crate::http::Call;
use crate::incoming::{self, DeliveredMessage, OutputFormat};
use crate::limits::MESSAGES_PER_PAGE;
use crate::node::Node;
use crate::response::Response;
use crate::stdio::{Input, Output};
use crate::subscribe::{SINCE, since};

/// The grammar of `history`.
pub(crate) const GRAMMAR: Grammar = Grammar {
    usage: "history CHANNEL [--since WHERE] [--limit N] [--binary hex|base64|raw] [--json]",
    about: "Prints the messages in a channel's history, oldest first. If messages after the given cursor, or \
            with --since all, are no longer stored, reports how many on standard error. --json includes each message's cursor and timestamp.",
    flags: &[SINCE, flag("--limit", "N", "print only the newest N messages"), incoming::BINARY, incoming::JSON],
    positionals: 1..=2,
    ..Grammar::PLAIN
};

/// One page of a history, as returned by the node.
#[derive(Deserialize)]
struct Page<'a> {
    #[serde(borrow)]
    data: Vec<&'a RawValue>,
    resume: String,
    lost: Option<u64>,
    /// After a failover of the engine: the position of `since` under the new cursors.
    translated: Option<String>,
    more: bool,
    evicted: Option<u64>,
}

/// Prints a history, oldest message first. Pages are fetched from the newest backwards, so that messages published in the
/// meantime do not affect the result. All selected messages are therefore held in memory before they are printed.
pub(crate) async fn run(mut arguments: Arguments, config: &Config) -> Result<(), Failure> {
    let format = OutputFormat::of(&arguments)?;
    let limit = arguments.number("--limit", 1..=u64::MAX)?.unwrap_or(u64::MAX);
    let mut since = since(&arguments)?.unwrap_or_else(|| "all".to_owned());
    let (node, channel) = Channel::take(&mut arguments, &mut Input::new(), config).await?;
    arguments.done()?;
    let mut newest_first: Vec<String> = Vec::new();
    let mut before = String::new();
    loop {
        let left = limit.saturating_sub(newest_first.len() as u64);
        let query = format!("since={since}&order=newest&limit={}{before}", left.min(MESSAGES_PER_PAGE));
        let Some(response) = page(&node, &channel, &query).await? else { break };
        let page: Page<'_> = serde_json::from_slice(&response.body).map_err(|_| response.foreign())?;
        if before.is_empty() && page.resume == "gap" {
            report_gap(page.lost);
            if let Some(translated) = page.translated {
                since = translated;
                continue;
            }
        }
        if let Some(evicted) = page.evicted.filter(|_| arguments.has("--since")) {
            report_evicted(evicted);
        }
        newest_first.extend(page.data.iter().map(|message| message.get().to_owned()));
        let oldest = page.data.last().and_then(|message| serde_json::from_str::<Line<'_>>(message.get()).ok()?.cursor);
        match oldest {
            Some(oldest) if page.more && (newest_first.len() as u64) < limit => before = format!("&before={oldest}"),
            _ => break,
        }
    }
    let mut output = Output::new();
    while let Some(whole) = newest_first.pop() {
        let message = serde_json::from_str::<Line<'_>>(&whole).ok().and_then(|line| line.message());
        format
            .put(
                &mut output,
                &DeliveredMessage { message: message.ok_or_else(no_messages)?, whole: Some(whole), channel: None },
            )
            .await?;
    }
    output.flush().await
}

/// Returns `None` after the end of a closed stream.
async fn page(node: &Node, channel: &Channel, query: &str) -> Result<Option<Response>, Failure> {
    let path = format!("/channels/{}/messages?{query}", channel.id);
    let call = Call { method: "GET", path: &path, channel: Some(channel), body: None, key: None };
    let response = node.read(call, node.auth()).await?;
    match response.status {
        200 => Ok(Some(response)),
        410 if response.is_of_node() => Ok(None),
        _ => Err(response.refusal()),
    }
}

fn no_messages() -> Failure {
    Failure::refused("the response contains no messages: is this a wrs node?")
}
