//! `wrs hook`: URLs that a channel calls with its messages.

use serde_json::{Map, Value};
use wrs_core::config::Config;

use crate::arguments::Arguments;
use crate::channel::Channel;
use crate::failure::Failure;
use crate::grammar::{Grammar, flag};
use crate::http::{Answer, Call, word};
use crate::limits::HOOK_TIMEOUT;
use crate::node::{Node, within};
use crate::stdio::{Input, Output};
use crate::subscribe::{SINCE, since};

/// The grammar of `hook`.
pub const GRAMMAR: Grammar = Grammar {
    usage: "hook add CHANNEL URL | list CHANNEL | remove CHANNEL HOOK | replay CHANNEL HOOK [--json]",
    about: "Manages webhooks, which send the messages of a channel with a history to a URL. add prints the \
            webhook's id (HOOK) and its secret once the URL has answered a verification request. replay resends \
            messages starting at --since.",
    flags: &[
        SINCE,
        flag("--batch", "N", "send up to N messages per request, as a list"),
        flag("--batch-delay", "MS", "maximum time to wait for a batch to fill"),
        flag("--json", "", "print the full JSON response"),
    ],
    positionals: 2..=4,
    choices: "add|list|remove|replay",
    ..Grammar::PLAIN
};

/// The most messages in one request, and the longest wait for them in ms.
const BATCH_MAX: u64 = 1_000;
const DELAY_MS_MAX: u64 = 60_000;

/// Adds, lists, removes or replays hooks.
pub async fn run(mut arguments: Arguments, config: &Config) -> Result<(), Failure> {
    let deed = arguments.next().unwrap_or_default().to_ascii_lowercase();
    let since = since(&arguments)?;
    let size = arguments.number("--batch", 1..=BATCH_MAX)?;
    let delay = arguments.millis_field("--batch-delay", 0..=DELAY_MS_MAX)?;
    let (node, channel) = Channel::take(&mut arguments, &mut Input::new(), config).await?;
    let what = arguments.next();
    arguments.done()?;
    let hooks = format!("/channels/{}/hooks", channel.id);
    let (method, path, body) = match (deed.as_str(), what) {
        ("add", Some(url)) => {
            let mut wanted = Map::from_iter([("url".to_owned(), Value::from(url))]);
            wanted.extend(since.map(|since| ("since".to_owned(), Value::from(since))));
            if size.is_some() || delay.is_some() {
                let size = size.map(|size| ("size".to_owned(), Value::from(size)));
                let delay = delay.map(|delay| ("delay".to_owned(), delay));
                wanted.insert("batch".to_owned(), size.into_iter().chain(delay).collect::<Map<_, _>>().into());
            }
            ("POST", hooks, Some(Value::Object(wanted).to_string()))
        }
        ("list", None) => ("GET", hooks, None),
        ("remove", Some(hook)) => ("DELETE", format!("{hooks}/{}", id(&hook)?), None),
        ("replay", Some(hook)) => {
            let since = since.ok_or_else(|| Failure::usage("replay requires --since to say where to start"))?;
            ("POST", format!("{hooks}/{}/replay?since={since}", id(&hook)?), None)
        }
        _ => {
            let right = "expected hook add CHANNEL URL, list CHANNEL, remove CHANNEL HOOK or replay CHANNEL HOOK";
            return Err(Failure::usage(right));
        }
    };
    let answer = ask(&node, &channel, method, &path, body.as_deref()).await?.success()?;
    let text = match deed.as_str() {
        _ if arguments.has("--json") => answer.to_string(),
        "add" => format!("{} {}", word(&answer, "id"), word(&answer, "secret")),
        "list" => describe(answer.get("data").and_then(Value::as_array).map(Vec::as_slice).unwrap_or_default()),
        _ => word(&answer, "message"),
    };
    Output::new().last(text.as_bytes()).await
}

async fn ask(node: &Node, channel: &Channel, method: &str, path: &str, body: Option<&str>) -> Result<Answer, Failure> {
    let body = body.map(|body| ("application/json", body.as_bytes()));
    let call = Call { method, path, channel: Some(channel), body, key: None };
    within(HOOK_TIMEOUT, &format!("the request to {node}"), node.call(call)).await
}

/// A hook's id as it may stand in a path.
fn id(text: &str) -> Result<&str, Failure> {
    match text.len() == 16 && text.bytes().all(|digit| digit.is_ascii_hexdigit()) {
        true => Ok(text),
        false => {
            Err(Failure::usage("HOOK must be a webhook id of 16 hex digits, as printed by hook add and hook list"))
        }
    }
}

/// Hooks for a person, a line each.
fn describe(hooks: &[Value]) -> String {
    let titles = ["hook", "state", "lag", "last", "url"].map(str::to_owned);
    let row = |hook: &Value| ["id", "state", "lag", "lastStatus", "url"].map(|member| word(hook, member));
    let rows = std::iter::once(titles).chain(hooks.iter().map(row));
    let lines = rows.map(|[id, state, lag, last, url]| format!("{id:<16}  {state:<8}  {lag:>7}  {last:>4}  {url}"));
    lines.collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn hooks_stand_in_columns() {
        let hook =
            json!({"id": "0123456789abcdef", "state": "failing", "lag": 3, "lastStatus": null, "url": "https://a"});
        let text =
            "hook              state         lag  last  url\n0123456789abcdef  failing         3     -  https://a";
        assert_eq!(describe(&[hook]), text);
    }

    #[test]
    fn what_could_lead_to_another_path_is_no_hook() {
        for text in ["", "..", "0123456789abcde/", "0123456789abcdef0"] {
            assert!(id(text).is_err(), "{text}");
        }
        assert_eq!(id("0123456789ABCdef"), Ok("0123456789ABCdef"));
    }
}
