//! `wrs recheck`: makes the nodes ask the backend for users' rights again.

use serde_json::{Map, Value};

use crate::arguments::Arguments;
use crate::failure::Failure;
use crate::grammar::{Grammar, flag};
use crate::http::field_text;
use crate::limits::REQUEST_TIMEOUT;
use crate::node::{Node, within};
use crate::stdio::Output;

/// The grammar of `recheck`.
pub(crate) const GRAMMAR: Grammar = Grammar {
    usage: "recheck [--user USER] [--channel NAME] [--json]",
    about: "Makes every node ask your backend again for the rights of a user, those on a channel, or both, and ends the \
            subscriptions that are no longer allowed. It applies to namespaces with authorize. Requires the API token, \
            and is safe to repeat.",
    flags: &[
        flag("--user", "USER", "only this user"),
        flag("--channel", "NAME", "only this channel"),
        flag("--json", "", "print the counts as a JSON object"),
    ],
    ..Grammar::PLAIN
};

/// Starts a recheck, and prints how many subscriptions it has checked and ended.
pub(crate) async fn run(arguments: Arguments, node: Node) -> Result<(), Failure> {
    let mut scope = Map::new();
    for name in ["user", "channel"] {
        match arguments.data(&format!("--{name}")) {
            // An unset shell variable would otherwise widen the recheck.
            Some("") => return Err(Failure::usage(format!("--{name} must not be empty"))),
            Some(value) => _ = scope.insert(name.to_owned(), value.into()),
            None => {}
        }
    }
    if scope.is_empty() {
        return Err(Failure::usage("--user or --channel is required"));
    }
    let body = Value::Object(scope).to_string();
    // The node itself gives up after the usual timeout, and its response says that the recheck continues.
    let request = node.exchange("POST", "/rechecks", Some(&body));
    let response = within(2 * REQUEST_TIMEOUT, &format!("the request to {node}"), request).await?.success()?;
    let counts = response.get("data").filter(|data| data.get("checked").is_some());
    let counts = counts.ok_or_else(|| Failure::refused("the response contains no counts: is this a wrs node?"))?;
    let text = match arguments.has("--json") {
        true => counts.to_string(),
        false => format!("checked {}, ended {}", field_text(counts, "checked"), field_text(counts, "ended")),
    };
    Output::new().last(text.as_bytes()).await
}
