//! `wrs list`: lists the channels of a cluster.

use serde_json::Value;
use wrs_core::unstable::pattern::Pattern;

use crate::arguments::Arguments;
use crate::failure::Failure;
use crate::grammar::{Grammar, flag};
use crate::http::field_text;
use crate::limits::CHANNELS_PER_PAGE;
use crate::node::Node;
use crate::stdio::Output;

/// The grammar of `list`.
pub(crate) const GRAMMAR: Grammar = Grammar {
    usage: "list [--json]",
    about: "Lists the cluster's channels, sorted by id, with their pattern, connected clients, client limit and \
            time left until they expire if idle. A paused queue is marked. Tokens are not shown, because the node \
            does not store them.",
    flags: &[flag("--json", "", "print one JSON object per channel, one per line")],
    ..Grammar::PLAIN
};

const TITLES: [&str; 5] = ["channel", "pattern", "clients", "limit", "time left"];

/// Lists the channels page by page, so that only one page is in memory at a time.
pub(crate) async fn run(arguments: Arguments, node: Node) -> Result<(), Failure> {
    let mut output = Output::new();
    let mut columns: Option<Columns> = None;
    let mut after = String::new();
    loop {
        let path = format!("/channels?limit={CHANNELS_PER_PAGE}{after}");
        let response = node.request("GET", &path, None).await?.success()?;
        let Some(channels) = response.get("data").and_then(Value::as_array) else {
            return Err(Failure::refused("the response contains no channel list: is this a wrs node?"));
        };
        let lines: Vec<String> = if arguments.has("--json") {
            channels.iter().map(Value::to_string).collect()
        } else {
            let titles = columns.is_none().then_some(TITLES.map(str::to_owned));
            let columns = columns.get_or_insert_with(|| Columns::fitting(channels));
            titles.into_iter().chain(channels.iter().map(cells)).map(|row| columns.row(&row)).collect()
        };
        for line in lines {
            output.line(line.as_bytes()).await?;
        }
        output.flush().await?;
        match channels.last() {
            Some(last) if channels.len() >= CHANNELS_PER_PAGE => after = format!("&after={}", field_text(last, "id")),
            _ => return Ok(()),
        }
    }
}

/// How wide the columns are. They are set by the first page, so a longer name on a later page shifts its row.
struct Columns {
    id: usize,
    pattern: usize,
}

impl Columns {
    fn fitting(channels: &[Value]) -> Columns {
        let id = channels.iter().map(|channel| label(channel).chars().count()).max();
        let pattern = Pattern::ALL.iter().map(|pattern| pattern.as_str().len()).max();
        Columns { id: id.unwrap_or_default().max("channel".len()), pattern: pattern.unwrap_or_default() }
    }

    fn row(&self, [id, pattern, clients, limit, left]: &[String; 5]) -> String {
        let Columns { id: a, pattern: b } = self;
        format!("{id:<a$}  {pattern:<b$}  {clients:>7}  {limit:>7}  {left}")
    }
}

/// The name of a channel, or its id if it has none.
fn label(channel: &Value) -> String {
    field_text(channel, if channel.get("name").is_some() { "name" } else { "id" })
}

fn cells(channel: &Value) -> [String; 5] {
    let [id, pattern, clients] = [label(channel), field_text(channel, "pattern"), field_text(channel, "clients")];
    let has_limit = channel.get("clientLimit") != Some(&Value::from(-1));
    let limit = if has_limit { field_text(channel, "clientLimit") } else { "-".to_owned() };
    let left = channel.get("countdown").and_then(Value::as_u64).map_or_else(|| "no end".to_owned(), format_duration);
    let left = if channel.get("paused") == Some(&Value::Bool(true)) { left + "  paused" } else { left };
    [id, pattern, clients, limit, left]
}

/// Formats milliseconds in their two largest units, such as `23h 59m`.
pub(crate) fn format_duration(ms: u64) -> String {
    let seconds = ms / 1000;
    let units = [(86_400, "d"), (3_600, "h"), (60, "m"), (1, "s")];
    let first = units.iter().position(|(size, _)| seconds >= *size);
    let Some(first) = first else { return format!("{ms}ms") };
    let mut rest = seconds;
    let parts = units.iter().skip(first).take(2).map(|(size, unit)| {
        let count = rest / size;
        rest %= size;
        format!("{count}{unit}")
    });
    parts.collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_duration_is_formatted_in_its_two_largest_units() {
        for (ms, expected) in [
            (86_400_000, "1d 0h"),
            (86_399_988, "23h 59m"),
            (600_000, "10m 0s"),
            (59_999, "59s"),
            (250, "250ms"),
            (0, "0ms"),
        ] {
            assert_eq!(format_duration(ms), expected);
        }
    }

    #[test]
    fn channels_are_listed_in_columns() {
        let few = json!({"id": "D679-05F5", "pattern": "echo", "clients": 3, "clientLimit": -1, "countdown": -1});
        let full =
            json!({"id": "E679-05F5", "pattern": "fan-in-out", "clients": 12, "clientLimit": 12, "countdown": 61_000});
        let columns = Columns::fitting(&[few.clone(), full.clone()]);
        assert_eq!(columns.row(&cells(&few)), "D679-05F5  echo              3        -  no end");
        assert_eq!(columns.row(&cells(&full)), "E679-05F5  fan-in-out       12       12  1m 1s");
    }
}
