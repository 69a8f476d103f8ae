//! `wrs hook`: manages the webhooks of a channel.

use serde_json::{Map, Value, json};
use wrs_core::config::Config;

use crate::arguments::Arguments;
use crate::channel::{Channel, Follows};
use crate::failure::Failure;
use crate::file;
use crate::grammar::{Grammar, flag};
use crate::http::{Call, field_text};
use crate::limits::HOOK_TIMEOUT;
use crate::node::{Node, within};
use crate::response::Response;
use crate::stdio::{Input, Output};
use crate::subscribe::{SINCE, since};

/// The grammar of `hook`.
pub(crate) const GRAMMAR: Grammar = Grammar {
    usage: "hook add CHANNEL URL | list CHANNEL | remove|replay CHANNEL HOOK",
    about: "Manages webhooks. add verifies the URL, then prints the id (HOOK) and secret.",
    flags: &[
        SINCE,
        flag("--batch", "N", "send up to N messages per request, as a list"),
        flag("--batch-delay", "TIME", "maximum time to wait for a batch to fill"),
        flag("--concurrency", "N", "work queues: requests in flight (default: 4)"),
        flag("--timeout", "TIME", "work queues: time for a response (default: 20s)"),
        flag("--raw", "", "send each message as the request body, unwrapped"),
        flag("--header", "H", "add the header 'NAME: VALUE', or @FILE; repeatable"),
        flag("--basic-auth", "U:P", "user and password for the URL, or @FILE"),
        flag("--no-verify", "", "skip the verification request (needs the API token)"),
        flag("--json", "", "print the full JSON response"),
    ],
    positionals: 2..=4,
    choices: "add|list|remove|replay",
    ..Grammar::PLAIN
};

/// The upper limits of `--batch` and `--batch-delay`.
const BATCH_MAX: u64 = 1_000;
const DELAY_MS_MAX: u64 = 60_000;

/// Adds, lists, removes or replays webhooks.
pub(crate) async fn run(mut arguments: Arguments, config: &Config) -> Result<(), Failure> {
    let action = arguments.next().unwrap_or_default().to_ascii_lowercase();
    let since = since(&arguments)?;
    let size = arguments.number("--batch", 1..=BATCH_MAX)?;
    let delay = arguments.duration_field("--batch-delay", 0..=DELAY_MS_MAX)?;
    let options = options(&arguments)?;
    if action != "add" && !options.is_empty() {
        return Err(Failure::usage(
            "--concurrency, --timeout, --raw, --header, --basic-auth and --no-verify apply only to hook add",
        ));
    }
    let follows = if action == "list" { Follows::Nothing } else { Follows::Operand };
    let (node, channel) = Channel::take_before(follows, &mut arguments, &mut Input::new(), config).await?;
    let what = arguments.next();
    arguments.done()?;
    let hooks = format!("/channels/{}/hooks", channel.id);
    let (method, path, body) = match (action.as_str(), what) {
        ("add", Some(url)) => {
            let mut wanted = Map::from_iter([("url".to_owned(), Value::from(url))]);
            wanted.extend(since.map(|since| ("since".to_owned(), Value::from(since))));
            wanted.extend(options);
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
    let response = request(&node, &channel, method, &path, body.as_deref()).await?.success()?;
    let text = match action.as_str() {
        _ if arguments.has("--json") => response.to_string(),
        "add" => format!("{} {}", field_text(&response, "id"), field_text(&response, "secret")),
        "list" => describe(response.get("data").and_then(Value::as_array).map(Vec::as_slice).unwrap_or_default()),
        _ => field_text(&response, "message"),
    };
    Output::new().last(text.as_bytes()).await
}

/// The request fields for the flags that only `add` has. No error quotes a value.
fn options(arguments: &Arguments) -> Result<Map<String, Value>, Failure> {
    let text_of = |flag: &str, value: &str| match file::path_in(value) {
        Some(path) => file::read(path).map_err(|why| Failure::usage(format!("{flag}: cannot read {path:?}: {why}"))),
        None => Ok(value.to_owned()),
    };
    let mut headers = Map::new();
    for value in arguments.all("--header") {
        for line in text_of("--header", value)?.lines().filter(|line| !line.trim().is_empty()) {
            let (name, value) = line.split_once(':').ok_or_else(|| Failure::usage("--header must be 'NAME: VALUE'"))?;
            if headers.insert(name.trim().to_owned(), value.trim().into()).is_some() {
                return Err(Failure::usage("--header names the same header more than once"));
            }
        }
    }
    let mut options = Map::new();
    options.extend((!headers.is_empty()).then(|| ("headers".to_owned(), headers.into())));
    if let Some(value) = arguments.data("--basic-auth") {
        let text = text_of("--basic-auth", value)?;
        let pair = text.trim_end_matches(['\r', '\n']).split_once(':');
        let (username, password) = pair.ok_or_else(|| Failure::usage("--basic-auth must be USER:PASSWORD"))?;
        options.insert("basicAuth".to_owned(), json!({ "username": username, "password": password }));
    }
    options
        .extend(arguments.number("--concurrency", 1..=256_u32)?.map(|count| ("concurrency".to_owned(), count.into())));
    options
        .extend(arguments.duration_field("--timeout", 1_000..=900_000)?.map(|timeout| ("timeout".to_owned(), timeout)));
    options.extend(arguments.has("--raw").then(|| ("format".to_owned(), "raw".into())));
    options.extend(arguments.has("--no-verify").then(|| ("verify".to_owned(), false.into())));
    Ok(options)
}

async fn request(
    node: &Node,
    channel: &Channel,
    method: &str,
    path: &str,
    body: Option<&str>,
) -> Result<Response, Failure> {
    let body = body.map(|body| ("application/json", body.as_bytes()));
    let call = Call { method, path, channel: Some(channel), body, key: None };
    within(HOOK_TIMEOUT, &format!("the request to {node}"), node.call(call)).await
}

/// Validates a webhook id, so that it is safe to use in a path.
fn id(text: &str) -> Result<&str, Failure> {
    match text.len() == 16 && text.bytes().all(|digit| digit.is_ascii_hexdigit()) {
        true => Ok(text),
        false => {
            Err(Failure::usage("HOOK must be a webhook id of 16 hex digits, as printed by hook add and hook list"))
        }
    }
}

/// Formats webhooks as a table.
fn describe(hooks: &[Value]) -> String {
    let titles = ["hook", "state", "lag", "last", "url"].map(str::to_owned);
    let row = |hook: &Value| ["id", "state", "lag", "lastStatus", "url"].map(|field| field_text(hook, field));
    let rows = std::iter::once(titles).chain(hooks.iter().map(row));
    let lines = rows.map(|[id, state, lag, last, url]| format!("{id:<16}  {state:<8}  {lag:>7}  {last:>4}  {url}"));
    lines.collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn webhooks_are_listed_in_columns() {
        let hook =
            json!({"id": "0123456789abcdef", "state": "failing", "lag": 3, "lastStatus": null, "url": "https://a"});
        let text =
            "hook              state         lag  last  url\n0123456789abcdef  failing         3     -  https://a";
        assert_eq!(describe(&[hook]), text);
    }

    #[test]
    fn a_webhook_id_that_could_change_the_path_is_refused() {
        for text in ["", "..", "0123456789abcde/", "0123456789abcdef0"] {
            assert!(id(text).is_err(), "{text}");
        }
        assert_eq!(id("0123456789ABCdef"), Ok("0123456789ABCdef"));
    }
}
