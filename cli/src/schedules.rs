//! `wrs schedules`: lists the schedules, and changes the stored ones.

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::value::RawValue;
use serde_json::{Value, json};

use crate::arguments::Arguments;
use crate::failure::Failure;
use crate::grammar::{Grammar, flag};
use crate::http::field_text;
use crate::node::{Node, within};
use crate::response::Response;
use crate::stdio::Output;
use crate::tasks::{RESPONSE_TIMEOUT, Verbatim, json_line, verbatim_data};

/// The grammar of `schedules`.
pub(crate) const GRAMMAR: Grammar = Grammar {
    usage: "schedules list | show NAME | set NAME QUEUE CRON | delete NAME",
    about: "Manages recurring tasks. list prints each schedule's name, queue, expression, time zone, source and next \
            run in Unix milliseconds. set creates or replaces one, such as set nightly jobs:reports '0 3 * * *', and \
            prints it as JSON, like show. Those in the configuration cannot be changed here. Requires the API token.",
    flags: &[
        flag("--timezone", "ZONE", "for set: a zone such as Europe/Berlin (default: UTC)"),
        flag("--data", "JSON", "for set: a value for the handler"),
        flag("--json", "", "list as JSON, one object per line"),
    ],
    positionals: 1..=4,
    choices: "list|show|set|delete",
    ..Grammar::PLAIN
};

const COLUMNS: [&str; 6] = ["name", "queue", "cron", "timezone", "source", "next"];

async fn send(node: &Node, method: &str, path: &str, body: Option<&str>) -> Result<Response, Failure> {
    within(RESPONSE_TIMEOUT, &format!("the request to {node}"), node.exchange(method, path, body)).await
}

fn encode(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}

/// Returns the body of `set`. The node checks the values.
fn definition(arguments: &Arguments, queue: &str, cron: &str) -> Result<String, Failure> {
    let data = arguments.data("--data").map(serde_json::from_str::<&RawValue>).transpose();
    let data = data.map_err(|_| arguments.wrong("--data", r#"JSON, such as '{"tenant":7}' or '"text"'"#))?;
    // An empty zone is passed on and refused, because an unset variable in a script must not mean UTC.
    let zone = json!(arguments.data("--timezone"));
    Ok(format!(
        r#"{{"queue":{},"cron":{},"timezone":{zone},"data":{}}}"#,
        json!(queue),
        json!(cron),
        data.map_or("null", RawValue::get)
    ))
}

/// Runs one of the actions.
pub(crate) async fn run(mut arguments: Arguments, node: Node) -> Result<(), Failure> {
    let action = arguments.next().unwrap_or_default().to_ascii_lowercase();
    if action != "set" && (arguments.has("--timezone") || arguments.has("--data")) {
        return Err(Failure::usage("--timezone and --data apply only to schedules set"));
    }
    let (method, name, body) = match (action.as_str(), arguments.rest()) {
        ("list", []) => return list(&node, arguments.has("--json")).await,
        ("show", [name]) if !name.is_empty() => ("GET", name, None),
        ("delete", [name]) if !name.is_empty() => ("DELETE", name, None),
        ("set", [name, queue, cron]) if !name.is_empty() => ("PUT", name, Some(definition(&arguments, queue, cron)?)),
        _ => return Err(Failure::usage("expected schedules list, show NAME, delete NAME, or set NAME QUEUE 'CRON'")),
    };
    let response = send(&node, method, &format!("/schedules/{}", encode(name)), body.as_deref()).await?;
    response.success()?;
    if method == "DELETE" {
        return Ok(());
    }
    let mut output = Output::new();
    output.foreign_line(&json_line(&verbatim_data::<Verbatim>(&response)?)).await?;
    output.flush().await
}

async fn list(node: &Node, as_json: bool) -> Result<(), Failure> {
    let (mut output, mut after) = (Output::new(), String::new());
    loop {
        let response = send(node, "GET", &format!("/schedules?after={after}"), None).await?;
        let page = response.success()?;
        let schedules = page.get("data").and_then(Value::as_array).into_iter().flatten();
        for (schedule, verbatim) in schedules.zip(verbatim_data::<Vec<Verbatim>>(&response)?) {
            let cells = || COLUMNS.map(|column| field_text(schedule, column).replace('\t', " ")).join("\t");
            output.foreign_line(&if as_json { json_line(&verbatim) } else { cells() }).await?;
        }
        match page.get("next").and_then(Value::as_str) {
            Some(next) => after = encode(next),
            None => return output.flush().await,
        }
    }
}
