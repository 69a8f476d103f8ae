//! `wrs update`: changes the settings of a channel, or of all channels in a namespace.

use std::collections::HashSet;

use serde_json::Value;
use wrs_core::config::Config;

use crate::arguments::Arguments;
use crate::channel::Channel;
use crate::create::changeable_settings;
use crate::failure::Failure;
use crate::grammar::{Grammar, flag};
use crate::http::{Call, field_text};
use crate::limits::{CHANNELS_PER_PAGE, REQUEST_TIMEOUT};
use crate::node::{Node, within};
use crate::response::Response;
use crate::stderr::note;
use crate::stdio::{Input, Output};

/// The grammar of `update`.
pub(crate) const GRAMMAR: Grammar = Grammar {
    usage: "update (CHANNEL [TOKEN] | --namespace NAME) [--timeout TIME] [...]",
    about: "Changes a channel's settings, and keeps its data and clients.",
    flags: &[
        flag("--namespace", "NAME", "give all its channels the namespace's current settings"),
        flag("--recreate", "", "replace those that cannot change, and delete their data"),
        flag("--client-limit", "N", "maximum connected clients; -1 is unlimited"),
        flag("--timeout", "TIME", "expire when idle, such as 10m; -1 is never"),
        flag("--history-size", "N", "maximum number of stored messages"),
        flag("--history-ttl", "TIME", "maximum age of stored messages; -1 is unlimited"),
        flag("--history-bytes", "N", "maximum total size of stored messages, such as 64K"),
        flag("--queue", "SETTINGS", "for work-queue, such as lease=1m,attempts=3,backoff=5s"),
        flag("--slow", "POLICY", "close or skip readers past --send-buffer N"),
        flag("--send-buffer", "N", "unsent bytes at which a reader is slow, such as 64K").unlisted(),
        flag("--json", "", "print the changed channel as JSON"),
    ],
    positionals: 0..=2,
    ..Grammar::PLAIN
};

/// The data that is lost by deleting some channels.
#[derive(Default)]
struct Loss {
    channels: u64,
    messages: u64,
    clients: u64,
}

impl Loss {
    fn add(&mut self, channel: &Value) {
        let count = |pointer| channel.pointer(pointer).and_then(Value::as_u64).unwrap_or(0);
        self.channels += 1;
        self.messages += count("/stored/messages");
        self.clients += count("/clients");
    }

    fn describe(&self) -> String {
        format!(
            "their stored messages and tasks ({}), client connections ({}), cursors, webhooks and scoped tokens",
            self.messages, self.clients
        )
    }
}

/// The progress of `--namespace`.
#[derive(Default)]
struct Counts {
    updated: u64,
    recreated: Loss,
    /// The ids of the recreated channels, which later pages may list.
    new_ids: HashSet<String>,
    failed: u64,
    first_failure: Option<String>,
    /// The failed channels that `--recreate` would replace.
    recreatable: Loss,
}

impl Counts {
    /// Counts the response to the update of a listed channel.
    fn add(&mut self, channel: &Value, response: &Response) -> Result<(), Failure> {
        match (response.status, response.success()) {
            (_, Ok(body)) => match body.get("data").map(|new| field_text(new, "id")) {
                Some(id) if id != field_text(channel, "id") => {
                    self.recreated.add(channel);
                    self.new_ids.insert(id);
                }
                _ => self.updated += 1,
            },
            // It has expired since it was listed.
            (404, _) if response.is_of_node() => {}
            (400 | 409, Err(Failure::Refused(failure))) => {
                self.failed += 1;
                self.first_failure.get_or_insert(format!("{}: {failure}", field_text(channel, "name")));
                let problem: Value = serde_json::from_slice(&response.body).unwrap_or_default();
                if field_text(&problem, "code") == "settings-differ" && channel.get("feed").is_none() {
                    self.recreatable.add(channel);
                }
            }
            (_, Err(failure)) => return Err(failure),
        }
        Ok(())
    }

    fn summary(&self, namespace: &str) -> String {
        let summary = format!("channels updated in {namespace}: {}", self.updated);
        match self.recreated.channels {
            0 => summary,
            count => format!("{summary}, recreated: {count}, which lost {}", self.recreated.describe()),
        }
    }
}

/// Updates every channel of a namespace. One that cannot be updated does not stop the others.
async fn update_channels(node: &Node, namespace: &str, body: &str, counts: &mut Counts) -> Result<(), Failure> {
    let (prefix, mut after) = (format!("{namespace}:"), String::new());
    loop {
        let page =
            node.request("GET", &format!("/channels?limit={CHANNELS_PER_PAGE}{after}"), None).await?.success()?;
        let channels = page.get("data").and_then(Value::as_array).map_or(&[][..], Vec::as_slice);
        for channel in channels.iter().filter(|channel| field_text(channel, "name").starts_with(&prefix)) {
            let id = field_text(channel, "id");
            if !counts.new_ids.remove(&id) {
                counts.add(channel, &node.request("PATCH", &format!("/channels/{id}"), Some(body)).await?)?;
            }
        }
        match channels.last() {
            Some(last) if channels.len() >= CHANNELS_PER_PAGE => after = format!("&after={}", field_text(last, "id")),
            _ => return Ok(()),
        }
    }
}

async fn update_namespace(node: &Node, namespace: &str, body: &str, recreates: bool) -> Result<(), Failure> {
    let mut counts = Counts::default();
    let result = update_channels(node, namespace, body, &mut counts).await;
    let summary = counts.summary(namespace);
    if result.is_err() && counts.updated + counts.recreated.channels > 0 {
        note(&summary);
    }
    result?;
    let Some(first) = &counts.first_failure else { return Output::new().last(summary.as_bytes()).await };
    let advice = match counts.recreatable.channels {
        count if count > 0 && !recreates => {
            format!(" With --recreate, {count} would be replaced, and lose {}.", counts.recreatable.describe())
        }
        _ => String::new(),
    };
    Err(Failure::refused(format!("{summary}, not updated: {}, such as {first}{advice}", counts.failed)))
}

/// Changes the settings of one channel or of a namespace's channels.
pub(crate) async fn run(mut arguments: Arguments, config: &Config) -> Result<(), Failure> {
    let mut wanted = changeable_settings(&arguments)?;
    let recreates = arguments.has("--recreate");
    if let Some(namespace) = arguments.text("--namespace").map(str::to_owned) {
        wanted.insert("inherit".to_owned(), true.into());
        wanted.extend(recreates.then(|| ("recreate".to_owned(), true.into())));
        let node = Node::of(&arguments, config)?;
        arguments.done()?;
        return update_namespace(&node, &namespace, &Value::Object(wanted).to_string(), recreates).await;
    }
    if recreates {
        return Err(Failure::usage("--recreate requires --namespace"));
    }
    if wanted.is_empty() {
        return Err(Failure::usage("nothing to change: pass a setting such as --timeout, or --namespace"));
    }
    let (node, channel) = Channel::take(&mut arguments, &mut Input::new(), config).await?;
    arguments.done()?;
    let (path, body) = (format!("/channels/{}", channel.id), Value::Object(wanted).to_string());
    let body = Some(("application/json", body.as_bytes()));
    let call = Call { method: "PATCH", path: &path, channel: Some(&channel), body, key: None };
    let response = within(REQUEST_TIMEOUT, &format!("the request to {node}"), node.call(call)).await?.success()?;
    let line = match response.get("data").filter(|_| arguments.has("--json")) {
        Some(channel) => channel.to_string(),
        None => "Success: the channel was updated.".to_owned(),
    };
    Output::new().last(line.as_bytes()).await
}
