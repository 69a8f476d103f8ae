//! `wrs update`.

use serde_json::Value;
use wrs_core::config::Config;

use crate::arguments::Arguments;
use crate::channel::Channel;
use crate::create::changeable_settings;
use crate::failure::Failure;
use crate::grammar::{Grammar, flag};
use crate::http::{Call, word};
use crate::limits::{ANSWER_TIMEOUT, CHANNELS_PER_PAGE};
use crate::node::{Node, within};
use crate::stdio::{Input, Output};

/// The grammar of `update`.
pub const GRAMMAR: Grammar = Grammar {
    usage: "update (CHANNEL [TOKEN] | --namespace NAME) [--timeout MS] [...]",
    about: "Changes a channel's settings, and keeps its data and clients.",
    flags: &[
        flag("--namespace", "NAME", "give all its channels the namespace's current settings"),
        flag("--client-limit", "N", "maximum connected clients; -1 is unlimited"),
        flag("--timeout", "MS", "expire when idle, such as 10m; -1 is never"),
        flag("--history-size", "N", "maximum number of stored messages"),
        flag("--history-ttl", "MS", "maximum age of stored messages; -1 is unlimited"),
        flag("--history-bytes", "N", "maximum total size of stored messages, such as 64K"),
        flag("--queue", "SETTINGS", "for work-queue, such as lease=1m,attempts=3,backoff=5s"),
        flag("--slow", "POLICY", "close or skip, for slow readers"),
        flag("--send-buffer", "N", "unsent bytes at which a reader is slow, such as 64K"),
        flag("--json", "", "print the changed channel as JSON"),
    ],
    positionals: 0..=2,
    ..Grammar::PLAIN
};

/// Updates every channel of a namespace. One that cannot be updated does not stop the others.
async fn update_namespace(node: &Node, namespace: &str, body: &str) -> Result<(), Failure> {
    let (prefix, mut after) = (format!("{namespace}:"), String::new());
    let (mut updated, mut failed, mut first_failure) = (0u64, 0u64, None);
    loop {
        let page = node.ask("GET", &format!("/channels?limit={CHANNELS_PER_PAGE}{after}"), None).await?.success()?;
        let channels = page.get("data").and_then(Value::as_array).map_or(&[][..], Vec::as_slice);
        for channel in channels.iter().filter(|channel| word(channel, "name").starts_with(&prefix)) {
            let response = node.ask("PATCH", &format!("/channels/{}", word(channel, "id")), Some(body)).await?;
            match (response.status, response.success()) {
                (_, Ok(_)) => updated += 1,
                // It has expired since it was listed.
                (404, _) => {}
                (400 | 409, Err(Failure::Refused(failure))) => {
                    failed += 1;
                    first_failure.get_or_insert(format!("{}: {failure}", word(channel, "name")));
                }
                (_, Err(failure)) => return Err(failure),
            }
        }
        match channels.last() {
            Some(last) if channels.len() >= CHANNELS_PER_PAGE => after = format!("&after={}", word(last, "id")),
            _ => break,
        }
    }
    let summary = format!("channels updated in {namespace}: {updated}");
    match first_failure {
        Some(first) => Err(Failure::refused(format!("{summary}, not updated: {failed}, such as {first}"))),
        None => Output::new().last(summary.as_bytes()).await,
    }
}

/// Changes the settings of one channel or of a namespace's channels.
pub async fn run(mut arguments: Arguments, config: &Config) -> Result<(), Failure> {
    let mut wanted = changeable_settings(&arguments)?;
    if let Some(namespace) = arguments.text("--namespace").map(str::to_owned) {
        wanted.insert("inherit".to_owned(), true.into());
        let node = Node::of(&arguments, config)?;
        arguments.done()?;
        return update_namespace(&node, &namespace, &Value::Object(wanted).to_string()).await;
    }
    if wanted.is_empty() {
        return Err(Failure::usage("nothing to change: pass a setting such as --timeout, or --namespace"));
    }
    let (node, channel) = Channel::take(&mut arguments, &mut Input::new(), config).await?;
    arguments.done()?;
    let (path, body) = (format!("/channels/{}", channel.id), Value::Object(wanted).to_string());
    let body = Some(("application/json", body.as_bytes()));
    let call = Call { method: "PATCH", path: &path, channel: Some(&channel), body, key: None };
    let answer = within(ANSWER_TIMEOUT, &format!("the request to {node}"), node.call(call)).await?.success()?;
    let line = match answer.get("data").filter(|_| arguments.has("--json")) {
        Some(channel) => channel.to_string(),
        None => "Success: the channel was updated.".to_owned(),
    };
    Output::new().last(line.as_bytes()).await
}
