//! `wrs connections`: lists the clients of a cluster.

use std::collections::BTreeSet;
use std::time::{SystemTime, UNIX_EPOCH};

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;

use crate::arguments::Arguments;
use crate::failure::Failure;
use crate::grammar::{Grammar, flag};
use crate::http::field_text;
use crate::list::format_duration;
use crate::node::Node;
use crate::stderr::printable;
use crate::stdio::Output;

/// The grammar of `connections`.
pub(crate) const GRAMMAR: Grammar = Grammar {
    usage: "connections [--user USER] [--channel NAME] [--slowest] [--json]",
    about: "Lists the cluster's clients, sorted by id. Requires the API token. Exits with 1 if a node did not respond.",
    flags: &[
        flag("--user", "USER", "only the connections of this user"),
        flag("--channel", "NAME", "only the clients of this channel name or id"),
        flag("--address", "IP", "only the clients with this address"),
        flag("--node", "ID", "only the clients of this node"),
        flag("--slowest", "", "list the 100 clients with the most unsent bytes"),
        flag("--json", "", "print one JSON object per client, one per line"),
    ],
    ..Grammar::PLAIN
};

/// The most rows that a node returns at once.
const PAGE_ROWS: usize = 1_000;

fn line([client, transport, address, user, age, unsent, skipped, channels]: &[String; 8]) -> String {
    format!("{client:<32}  {transport:<11}  {address:<15}  {user:<12}  {age:>7}  {unsent:>8}  {skipped:>7}  {channels}")
}

fn cells(row: &Value, now: u64) -> [String; 8] {
    let [client, transport, address, user, unsent, skipped] =
        ["client", "transport", "address", "user", "unsent", "skipped"].map(|field| field_text(row, field));
    let connected = row.get("connected").and_then(Value::as_u64).unwrap_or(now);
    let age = match now.saturating_sub(connected) {
        0 => "0s".to_owned(),
        seconds => format_duration(seconds.saturating_mul(1_000)),
    };
    [client, transport, address, user, age, unsent, skipped, texts(row, "channels").join(" ")]
}

/// The strings of an array field, made safe for a terminal.
fn texts(object: &Value, field: &str) -> Vec<String> {
    let items = object.get(field).and_then(Value::as_array).into_iter().flatten();
    items.filter_map(Value::as_str).map(|text| printable(text).into_owned()).collect()
}

/// The path and query of the first page.
fn first_page(arguments: &Arguments) -> Result<String, Failure> {
    let mut path = match arguments.has("--slowest") {
        true => "/connections?sort=unsent".to_owned(),
        false => format!("/connections?limit={PAGE_ROWS}"),
    };
    for name in ["user", "channel", "address", "node"] {
        match arguments.data(&format!("--{name}")) {
            // An unset shell variable would otherwise list every connection.
            Some("") => return Err(Failure::usage(format!("--{name} must not be empty"))),
            Some(value) => path += &format!("&{name}={}", utf8_percent_encode(value, NON_ALPHANUMERIC)),
            None => {}
        }
    }
    Ok(path)
}

/// Lists the clients page by page.
pub(crate) async fn run(arguments: Arguments, node: Node) -> Result<(), Failure> {
    let (first, is_json) = (first_page(&arguments)?, arguments.has("--json"));
    let (mut output, mut missing, mut path) = (Output::new(), BTreeSet::new(), first.clone());
    let titles = ["client", "transport", "address", "user", "age", "unsent", "skipped", "channels"];
    let mut header = (!is_json).then(|| line(&titles.map(str::to_owned)));
    loop {
        let response = node.request("GET", &path, None).await?.success()?;
        let Some(rows) = response.get("data").and_then(Value::as_array) else {
            return Err(Failure::refused("the response contains no connection list: is this a wrs node?"));
        };
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        let lines = rows.iter().map(|row| if is_json { row.to_string() } else { line(&cells(row, now)) });
        for text in header.take().into_iter().chain(lines) {
            output.line(text.trim_end().as_bytes()).await?;
        }
        output.flush().await?;
        missing.extend(texts(&response, "missing"));
        let Some(next) = response.get("next").and_then(Value::as_str) else { break };
        path = format!("{first}&after={}", utf8_percent_encode(next, NON_ALPHANUMERIC));
    }
    if missing.is_empty() {
        return Ok(());
    }
    let nodes = Vec::from_iter(missing).join(", ");
    Err(Failure::refused(format!("the list is incomplete, because these nodes did not respond: {nodes}")))
}
