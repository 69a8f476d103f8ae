//! `wrs dead`: the dead letters of a work queue.

use serde_json::Value;
use wrs_core::config::Config;
use wrs_core::unstable::cursor::Cursor;

use crate::arguments::Arguments;
use crate::channel::Channel;
use crate::failure::Failure;
use crate::grammar::{Grammar, flag};
use crate::http::field_text;
use crate::stdio::{Input, Output};
use crate::tasks::{RESPONSE_TIMEOUT, STEPS_TIMEOUT, group_filter, list, send};

/// The grammar of `dead`.
pub(crate) const GRAMMAR: Grammar = Grammar {
    usage: "dead list CHANNEL | retry CHANNEL CURSOR | discard CHANNEL CURSOR [--group NAME]",
    about: "Manages the dead letters of a work queue: the tasks that have used up their attempts. list prints each \
            one's cursor, reason, attempts and data. retry makes a task ready again, and discard deletes it. Both \
            accept all as the CURSOR, and print the number of tasks. Requires the channel's own token, or for a \
            named queue the API token.",
    flags: &[
        flag("--group", "NAME", "list, retry all or discard all only in this group"),
        flag("--json", "", "print JSON, one object per line"),
    ],
    positionals: 2..=4,
    choices: "list|retry|discard",
    ..Grammar::PLAIN
};

/// Lists, retries or discards dead letters.
pub(crate) async fn run(mut arguments: Arguments, config: &Config) -> Result<(), Failure> {
    let action = arguments.next().unwrap_or_default().to_ascii_lowercase();
    let cursor = match action.as_str() {
        "list" => None,
        "retry" | "discard" => {
            let cursor = arguments.take_last().filter(|text| text == "all" || Cursor::parse(text).is_some());
            Some(cursor.ok_or_else(|| Failure::usage("the last argument must be a cursor from dead list, or all"))?)
        }
        _ => return Err(Failure::usage("expected dead list CHANNEL, retry CHANNEL CURSOR or discard CHANNEL CURSOR")),
    };
    let group = group_filter(&arguments, cursor.as_deref())?;
    let (node, channel) = Channel::take(&mut arguments, &mut Input::new(), config).await?;
    arguments.done()?;
    let as_json = arguments.has("--json");
    let Some(cursor) = cursor else {
        let columns = ["cursor", "reason", "attempts", "data"];
        return list(&node, &channel, &format!("dead?{group}"), u64::MAX, (!as_json).then_some(&columns[..])).await;
    };
    let timeout = if cursor == "all" { STEPS_TIMEOUT } else { RESPONSE_TIMEOUT };
    let path = format!("dead/{cursor}/{action}?{group}");
    let response = send(&node, &channel, "POST", path.trim_end_matches(['?', '&']), timeout).await?.success()?;
    let data = response.get("data").unwrap_or(&Value::Null);
    Output::new().last(if as_json { data.to_string() } else { field_text(data, "count") }.as_bytes()).await
}
