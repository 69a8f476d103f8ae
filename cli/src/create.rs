//! `wrs create`: creates a channel.

use serde_json::{Map, Value, json};
use wrs_core::unstable::channel_settings::QUEUE_FIELDS;
use wrs_core::unstable::pattern::Pattern;
use wrs_core::unstable::text;

use crate::arguments::Arguments;
use crate::channel::{Channel, is_name};
use crate::failure::Failure;
use crate::grammar::{Grammar, flag};
use crate::node::Node;
use crate::stdio::Output;

/// The grammar of `create`.
pub(crate) const GRAMMAR: Grammar = Grammar {
    usage: "create PATTERN [--name NAME] [--history] [--timeout TIME] [--json]",
    about: "Creates a channel and prints ID TOKEN (or NAME TOKEN) for the other commands. PATTERN is \
            {{patterns: or}}.",
    flags: &[
        flag("--name", "NAME", "a name such as room:42, which works like the id"),
        flag("--client-limit", "N", "maximum connected clients; -1 is unlimited (default: -1)"),
        flag("--timeout", "TIME", "expire when idle; -1 is never (default: 1d or longer ttl)"),
        flag("--history", "", "store up to 100 messages, for 5 minutes, at most 1M"),
        flag("--history-size", "N", "maximum number of stored messages"),
        flag("--history-ttl", "TIME", "maximum age of stored messages; -1 is unlimited"),
        flag("--history-bytes", "N", "maximum total size of stored messages, such as 64K"),
        flag("--durable", "", "store the history on disk (default: 1M messages, 7 days)"),
        flag("--closable", "", "allow the history to be ended with the command close"),
        flag("--queue", "SETTINGS", "for work-queue, such as lease=1m,attempts=3,backoff=5s"),
        flag("--presence", "", "track users (needs --name); see --presence-state"),
        flag("--presence-state", "", "let connections set a state; implies --presence").unlisted(),
        flag("--feed", "PATTERNS", "collect from channels such as 'room:*'; see --feed-events"),
        flag("--feed-events", "EVENTS", "any of message (the default), occupancy and presence").unlisted(),
        flag("--slow", "POLICY", "close (the default) or skip readers past --send-buffer N"),
        flag("--send-buffer", "N", "unsent bytes at which a reader is slow, such as 64K").unlisted(),
        flag("--json", "", "print the full JSON response").unlisted(),
    ],
    positionals: 1..=1,
    choices: "{{patterns: |}}",
    ..Grammar::PLAIN
};

/// The largest number that the node accepts in a setting.
const LARGEST: i64 = 1 << 53;

/// Reads the history flags, or returns `None` if there are none. The node chooses defaults for omitted limits.
fn history(arguments: &Arguments) -> Result<Option<Value>, Failure> {
    let millis = match arguments.text("--history-ttl") {
        Some("-1") => Some(Value::from(-1)),
        _ => arguments.duration_field("--history-ttl", 1..=LARGEST as u64)?,
    };
    let limits = [
        ("size", arguments.number("--history-size", 1..=LARGEST as u64)?.map(Value::from)),
        ("ttl", millis),
        ("bytes", arguments.size("--history-bytes", 1..=LARGEST as usize)?.map(Value::from)),
    ];
    let given: Map<String, Value> =
        limits.into_iter().filter_map(|(name, limit)| Some((name.to_owned(), limit?))).collect();
    Ok((arguments.has("--history") || !given.is_empty()).then_some(Value::Object(given)))
}

/// Reads `--queue`. The node checks the values.
fn queue(arguments: &Arguments) -> Result<Option<Value>, Failure> {
    let Some(text) = arguments.text("--queue") else { return Ok(None) };
    let field = |pair: &str| {
        let (name, value) = pair.split_once('=')?;
        let name = QUEUE_FIELDS.into_iter().find(|known| text::is_same_name(known, name.trim()))?;
        Some((name.to_owned(), Value::from(value.trim())))
    };
    let allowed = "a list such as lease=1m,attempts=3, with the names lease, attempts, backoff, size, bytes, \
                   ordered, groupLimit, groupSize, ownTasks, deadLetters, concurrency, rate and keep";
    let fields: Option<Map<String, Value>> = text.split(',').map(field).collect();
    fields.map(|fields| Some(Value::Object(fields))).ok_or_else(|| arguments.wrong("--queue", allowed))
}

/// Reads `--feed` and `--feed-events`. The node checks the values.
fn feed(arguments: &Arguments) -> Result<Option<Value>, Failure> {
    let list = |flag| arguments.text(flag).map(|text| text.split(',').map(str::trim).collect::<Vec<_>>());
    match (list("--feed"), list("--feed-events")) {
        (None, None) => Ok(None),
        (None, Some(_)) => Err(Failure::usage("--feed-events requires --feed")),
        (Some(_), _) if !arguments.has("--name") => Err(Failure::usage("--feed requires --name")),
        (Some(channels), events) => Ok(Some(json!({"channels": channels, "events": events}))),
    }
}

/// Reads the flags for the settings that `update` can change later.
pub(crate) fn changeable_settings(arguments: &Arguments) -> Result<Map<String, Value>, Failure> {
    let mut wanted = Map::new();
    if let Some(limit) = arguments.number("--client-limit", -1..=LARGEST)? {
        wanted.insert("clientLimit".to_owned(), Value::from(limit));
    }
    let timeout = match arguments.text("--timeout") {
        Some("-1") => Some(Value::from(-1)),
        _ => arguments.duration_field("--timeout", 0..=LARGEST as u64)?,
    };
    wanted.extend(timeout.map(|timeout| ("timeout".to_owned(), timeout)));
    wanted.extend(history(arguments)?.map(|history| ("history".to_owned(), history)));
    wanted.extend(arguments.text("--slow").map(|slow| ("slow".to_owned(), slow.into())));
    wanted.extend(
        arguments.size("--send-buffer", 1..=LARGEST as usize)?.map(|size| ("sendBuffer".to_owned(), size.into())),
    );
    wanted.extend(queue(arguments)?.map(|queue| ("queue".to_owned(), queue)));
    Ok(wanted)
}

/// The first flag that turns on presence.
fn presence_flag(arguments: &Arguments) -> Option<&'static str> {
    ["--presence", "--presence-state"].into_iter().find(|flag| arguments.has(flag))
}

/// Reads the pattern and the flags for all settings of a new channel.
fn all_settings(arguments: &mut Arguments) -> Result<Map<String, Value>, Failure> {
    let mut wanted = changeable_settings(arguments)?;
    let pattern = arguments.next().unwrap_or_default();
    // An unknown pattern is passed on, because the node's error lists the valid ones.
    let pattern = Pattern::parse(text::value(&pattern)).map_or(pattern, |pattern| pattern.as_str().to_owned());
    wanted.insert("pattern".to_owned(), Value::from(pattern));
    wanted.extend(presence_flag(arguments).map(|_| ("presence".to_owned(), true.into())));
    wanted.extend(feed(arguments)?.map(|feed| ("feed".to_owned(), feed)));
    for (field, flag) in [("closable", "--closable"), ("durable", "--durable"), ("presenceState", "--presence-state")] {
        wanted.extend(arguments.has(flag).then(|| (field.to_owned(), true.into())));
    }
    Ok(wanted)
}

/// Creates a channel.
pub(crate) async fn run(mut arguments: Arguments, node: Node) -> Result<(), Failure> {
    let wanted = all_settings(&mut arguments)?;
    let (method, path) = match arguments.text("--name") {
        Some(name) if is_name(name) => ("PUT", format!("/channels/{name}")),
        Some(_) => return Err(arguments.wrong("--name", "a channel name such as room:42")),
        None => match presence_flag(&arguments) {
            Some(flag) => return Err(Failure::usage(format!("{flag} requires --name"))),
            None => ("POST", "/channels".to_owned()),
        },
    };
    let response = node.request(method, &path, Some(&Value::Object(wanted).to_string())).await?.success()?;
    let channel = Channel::created(&response)?;
    let line = match arguments.has("--json") {
        true => response.to_string(),
        false if channel.token.is_empty() => channel.id,
        false => format!("{} {}", channel.id, channel.token),
    };
    Output::new().last(line.as_bytes()).await
}

#[cfg(test)]
mod tests {
    use wrs_core::unstable::channel_settings::SETTING_NAMES;

    use super::*;
    use crate::arguments::Read;

    #[test]
    fn every_channel_setting_has_a_flag_that_sends_it() {
        for name in SETTING_NAMES {
            let mut words = vec!["pub-sub".to_owned()];
            if name != "pattern" {
                let flag = GRAMMAR.flags.iter().find(|flag| text::is_same_name(flag.name, name));
                let flag = flag.unwrap_or_else(|| panic!("`create` has no flag for {name}"));
                words.push(flag.name.to_owned());
                match flag.value {
                    "" => {}
                    "SETTINGS" => words.push("size=1".to_owned()),
                    "TIME" => words.push("1s".to_owned()),
                    _ => words.push("1".to_owned()),
                }
            }
            let Ok(Read::Arguments(mut arguments)) = GRAMMAR.read(&words) else { panic!("{words:?}") };
            assert!(all_settings(&mut arguments).unwrap().contains_key(name), "{words:?} does not send {name}");
        }
    }
}
