//! `wrs token`: manages the scoped tokens of a channel.

use serde_json::{Value, json};
use wrs_core::config::Config;

use crate::arguments::Arguments;
use crate::channel::Channel;
use crate::failure::Failure;
use crate::grammar::{Grammar, flag};
use crate::http::{Call, field_text};
use crate::limits::REQUEST_TIMEOUT;
use crate::node::within;
use crate::stdio::{Input, Output};

/// The grammar of `token`.
pub(crate) const GRAMMAR: Grammar = Grammar {
    usage: "token CHANNEL [--may receive|send [--ttl TIME] | --revoke ID]",
    about: "With --may, creates a scoped token, such as a receive-only one, and prints ID TOKEN like create does. \
            Without flags, lists the ids of the channel's scoped tokens. --revoke revokes a token and disconnects \
            its clients with close code 4401.",
    flags: &[
        flag("--may", "RIGHT", "permissions: receive, send, or receive,send"),
        flag("--ttl", "TIME", "expire the token after this time (default: never)"),
        flag("--revoke", "ID", "revoke the token with this id"),
        flag("--json", "", "print the full JSON response"),
    ],
    positionals: 1..=2,
    ..Grammar::PLAIN
};

/// Creates, lists or revokes tokens of a channel.
pub(crate) async fn run(mut arguments: Arguments, config: &Config) -> Result<(), Failure> {
    let (node, channel) = Channel::take(&mut arguments, &mut Input::new(), config).await?;
    arguments.done()?;
    let tokens = format!("/channels/{}/tokens", channel.id);
    let permissions = arguments.text("--may");
    let ttl = match arguments.text("--ttl") {
        Some("-1") => Some(Value::from(-1)),
        _ => arguments.duration_field("--ttl", 1..=1 << 53)?,
    };
    // An unset variable in a script must not turn a revocation into a listing.
    let revoked = arguments.has("--revoke").then(|| arguments.text("--revoke").unwrap_or_default());
    let (method, path, body) = match (permissions, revoked) {
        (Some(_), Some(_)) => {
            return Err(Failure::usage("--may cannot be combined with --revoke"));
        }
        (None, _) if ttl.is_some() => {
            return Err(Failure::usage("--ttl applies to a new token and requires --may"));
        }
        (Some(permissions), None) => ("POST", tokens, Some(json!({"may": permissions, "ttl": ttl}).to_string())),
        (None, Some(id)) if !id.is_empty() && id.bytes().all(|digit| digit.is_ascii_hexdigit()) => {
            ("DELETE", format!("{tokens}/{id}"), None)
        }
        (None, Some(_)) => {
            return Err(Failure::usage("--revoke requires a token id, as listed by `wrs token CHANNEL`"));
        }
        (None, None) => ("GET", tokens, None),
    };
    let body = body.as_deref().map(|body| ("application/json", body.as_bytes()));
    let call = Call { method, path: &path, channel: Some(&channel), body, key: None };
    let response = within(REQUEST_TIMEOUT, &format!("the request to {node}"), node.call(call)).await?.success()?;
    let mut output = Output::new();
    match response.get("data") {
        _ if arguments.has("--json") => output.line(response.to_string().as_bytes()).await?,
        Some(Value::Array(listed)) => {
            for token in listed {
                output.line(line(token).as_bytes()).await?;
            }
        }
        Some(_) => output.line(format!("{} {}", channel.id, field_text(&response, "token")).as_bytes()).await?,
        None => output.line(field_text(&response, "message").as_bytes()).await?,
    }
    output.flush().await
}

/// Formats a token for a list: its id, permissions and remaining lifetime.
fn line(token: &Value) -> String {
    let permissions: Vec<&str> = token["may"].as_array().into_iter().flatten().filter_map(Value::as_str).collect();
    let left = match token["countdown"].as_u64() {
        Some(millis) => format!("{} s left", millis.div_ceil(1_000)),
        None => "as long as the channel".to_owned(),
    };
    format!("{}  {:<12}  {left}", field_text(token, "id"), permissions.join(","))
}
