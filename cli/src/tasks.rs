//! `wrs tasks`: the tasks of a work queue. `wrs dead` shares its requests.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use serde::Deserialize;
use serde_json::Value;
use serde_json::value::RawValue;
use wrs_core::config::Config;
use wrs_core::unstable::cursor::Cursor;

use crate::arguments::Arguments;
use crate::channel::Channel;
use crate::failure::Failure;
use crate::grammar::{Grammar, flag};
use crate::http::{Call, field_text};
use crate::list::format_duration;
use crate::node::{Node, within};
use crate::post::group_parameter;
use crate::publish::DELAY_MS_MAX;
use crate::response::Response;
use crate::stderr::{printable, remark};
use crate::stdio::{Input, Output};

/// The grammar of `tasks`.
pub(crate) const GRAMMAR: Grammar = Grammar {
    usage: "tasks list|groups|pause|resume|show|run|cancel CHANNEL [CURSOR]",
    about: "Manages a work queue, with its own token or the API token. list prints each task's cursor, state, \
            attempts, group, error and data, and show one as JSON. groups prints the largest groups, with their \
            counts and bytes. cancel deletes a task, or with all as the CURSOR those in --state or --group. run ends \
            a delay.",
    flags: &[
        flag("--state", "STATE", "ready (default), delayed, leased, blocked, dead or finished"),
        flag("--finished", "", "show also finds a finished task, if its queue has keep"),
        flag("--group", "NAME", "only this group; not for a single task"),
        flag("--paused", "", "groups prints the paused groups instead"),
        flag("--for", "TIME", "end the pause after this time, such as 30s"),
        flag("--limit", "N", "list at most N tasks or groups"),
        flag("--json", "", "print JSON, one object per line"),
    ],
    positionals: 2..=4,
    choices: "list|groups|show|run|cancel|pause|resume",
    ..Grammar::PLAIN
};

/// The node itself responds with 504 after 10 s.
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);
/// Changing all tasks, or searching for those of a group, takes many such steps.
pub(crate) const STEPS_TIMEOUT: Duration = Duration::from_secs(600);
const PAGE_SIZE: u64 = 1_000;
const STATES: [&str; 6] = ["ready", "delayed", "leased", "blocked", "dead", "finished"];
const GROUP_COLUMNS: [&str; 8] = ["group", "tasks", "ready", "delayed", "blocked", "leased", "dead", "bytes"];
/// The name of the column that is computed from `startedAt`.
const RUNNING_TIME: &str = "running time";

/// Runs one of the actions.
pub(crate) async fn run(mut arguments: Arguments, config: &Config) -> Result<(), Failure> {
    let action = arguments.next().unwrap_or_default().to_ascii_lowercase();
    let known = |given: &str| STATES.into_iter().find(|state| state.eq_ignore_ascii_case(given));
    let wrong = || arguments.wrong("--state", "ready, delayed, leased, blocked, dead or finished");
    let state = arguments.text("--state").map(|given| known(given).ok_or_else(wrong)).transpose()?;
    let limit = arguments.number("--limit", 1..=u64::MAX)?;
    let pause = arguments.duration("--for", 1..=DELAY_MS_MAX)?;
    if arguments.has("--for") && (action != "pause" || pause.is_none()) {
        return Err(Failure::usage("--for applies only to tasks pause, and needs a duration such as 30s"));
    }
    if arguments.has("--paused") && action != "groups" {
        return Err(Failure::usage("--paused applies only to tasks groups"));
    }
    let cursor = if matches!(action.as_str(), "show" | "run" | "cancel") { arguments.take_last() } else { None };
    let is_cursor = cursor.as_deref().and_then(Cursor::parse).is_some();
    let group = group_filter(&arguments, cursor.as_deref())?;
    let (method, rest, timeout) = match (action.as_str(), cursor.as_deref().unwrap_or_default(), state) {
        ("show", cursor, None) if is_cursor && limit.is_none() && arguments.has("--finished") => {
            ("GET", format!("tasks/{cursor}?finished=true"), RESPONSE_TIMEOUT)
        }
        _ if action != "show" && arguments.has("--finished") => {
            return Err(Failure::usage("--finished applies only to tasks show; list takes --state finished"));
        }
        ("list", ..) => ("GET", format!("tasks?state={}&{group}", state.unwrap_or("ready")), STEPS_TIMEOUT),
        ("groups", _, None) => {
            let limit = limit.map_or_default(|limit| format!("limit={limit}"));
            let paused = if arguments.has("--paused") { "paused=true&" } else { "" };
            ("GET", format!("groups?{group}{paused}{limit}"), RESPONSE_TIMEOUT)
        }
        _ if limit.is_some() && action != "groups" => {
            return Err(Failure::usage("--limit applies only to tasks list and tasks groups"));
        }
        ("cancel", _, Some("finished")) => return Err(Failure::usage("finished tasks cannot be cancelled")),
        ("cancel", "all", Some(state)) => ("POST", format!("tasks/all/cancel?{group}state={state}"), STEPS_TIMEOUT),
        ("cancel", "all", None) if !group.is_empty() => ("POST", format!("tasks/all/cancel?{group}"), STEPS_TIMEOUT),
        ("cancel", "all", None) => return Err(Failure::usage("cancelling all tasks requires --state or --group")),
        ("groups" | "show" | "run" | "cancel" | "pause" | "resume", _, Some(_)) => {
            return Err(Failure::usage("--state applies only to list and to cancel all"));
        }
        ("show", cursor, _) if is_cursor => ("GET", format!("tasks/{cursor}"), RESPONSE_TIMEOUT),
        ("run" | "cancel", cursor, _) if is_cursor => ("POST", format!("tasks/{cursor}/{action}"), RESPONSE_TIMEOUT),
        ("pause" | "resume", ..) => {
            let duration = pause.map_or_default(|pause| format!("for={}ms", pause.as_millis()));
            ("POST", format!("{action}?{group}{duration}"), RESPONSE_TIMEOUT)
        }
        _ => {
            let expected = "expected tasks list|groups|pause|resume CHANNEL, or show|run|cancel CHANNEL CURSOR";
            return Err(Failure::usage(expected));
        }
    };
    let (node, channel) = Channel::take(&mut arguments, &mut Input::new(), config).await?;
    arguments.done()?;
    let as_json = arguments.has("--json");
    if action == "list" {
        let mut columns = vec!["cursor", "state", "attempts", "group", "error", "data"];
        match state {
            Some("leased") => columns.extend(["worker", RUNNING_TIME]),
            Some("finished") => columns.extend(["worker", RUNNING_TIME, "finishedAt", "result"]),
            _ => {}
        }
        return list(&node, &channel, &rest, limit.unwrap_or(u64::MAX), (!as_json).then_some(&columns[..])).await;
    }
    let response = send(&node, &channel, method, rest.trim_end_matches(['?', '&']), timeout).await?;
    let may_have_record =
        action == "show" && response.status == 404 && response.is_of_node() && !arguments.has("--finished");
    let body = response.success().map_err(|failure| match failure {
        Failure::Refused(why) if may_have_record => {
            Failure::refused(format!("{why} (--finished also finds finished tasks)"))
        }
        failure => failure,
    })?;
    let Some(data) = body.get("data") else { return Ok(()) };
    match action.as_str() {
        "groups" => return print_groups(data, as_json).await,
        "pause" if pause.is_some() && data.get("paused") == Some(&Value::Bool(true)) => {
            if data.get("pausedUntil").is_none_or(Value::is_null) {
                remark("an earlier pause has no end, so this one lasts until tasks resume");
            }
            return Ok(());
        }
        "pause" | "resume" => return Ok(()),
        _ => {}
    }
    let mut output = Output::new();
    output
        .foreign_line(&if as_json || action == "show" {
            json_line(&verbatim_data::<Verbatim>(&response)?)
        } else {
            field_text(data, "count")
        })
        .await?;
    output.flush().await
}

async fn print_groups(data: &Value, as_json: bool) -> Result<(), Failure> {
    if data.get("complete") == Some(&Value::Bool(false)) {
        remark("the stored tasks are still being counted, so these numbers are too low");
    }
    let mut output = Output::new();
    for group in data.get("groups").and_then(Value::as_array).into_iter().flatten() {
        output.foreign_line(&if as_json { json_line(group) } else { group_row(group) }).await?;
    }
    output.flush().await
}

fn group_row(group: &Value) -> String {
    let states: Vec<_> =
        ["full", "paused"].into_iter().filter(|state| group.get(state) == Some(&Value::Bool(true))).collect();
    let states = if states.is_empty() { "-".to_owned() } else { states.join(",") };
    format!("{}\t{states}", GROUP_COLUMNS.map(|column| field_text(group, column)).join("\t"))
}

/// Returns the parameter for `--group` and an ampersand, or nothing without the flag.
pub(crate) fn group_filter(arguments: &Arguments, cursor: Option<&str>) -> Result<String, Failure> {
    match arguments.text("--group") {
        // An unset variable in a script must not select all groups.
        None if arguments.has("--group") => Err(Failure::usage("--group is empty")),
        None => Ok(String::new()),
        Some(_) if arguments.all("--group").len() > 1 => Err(Failure::usage("--group takes one group at a time")),
        Some(_) if cursor.is_some_and(|cursor| cursor != "all") => {
            Err(Failure::usage("--group does not apply to a single task; use all as the CURSOR"))
        }
        Some(group) => Ok(group_parameter(group) + "&"),
    }
}

/// Sends a request to a path below the channel.
pub(crate) async fn send(
    node: &Node,
    channel: &Channel,
    method: &str,
    rest: &str,
    timeout: Duration,
) -> Result<Response, Failure> {
    let path = format!("/channels/{}/{rest}", channel.id);
    let body = (method == "POST").then_some(("text/plain", &[][..]));
    let call = Call { method, path: &path, channel: Some(channel), body, key: None };
    within(timeout, &format!("the request to {node}"), node.call(call)).await
}

/// An object with its values as they were sent. A [`Value`] would round the large numbers in a result.
pub(crate) type Verbatim<'a> = BTreeMap<String, &'a RawValue>;

pub(crate) fn verbatim_data<'a, T: Deserialize<'a>>(response: &'a Response) -> Result<T, Failure> {
    let body = serde_json::from_slice::<Verbatim>(&response.body).ok();
    let data = body.and_then(|body| serde_json::from_str(body.get("data").copied()?.get()).ok());
    data.ok_or_else(|| Failure::refused("the response has no valid data: is this a wrs node?"))
}

/// JSON can have line breaks only between its tokens.
pub(crate) fn json_line(value: &impl serde::Serialize) -> String {
    serde_json::to_string(value).unwrap_or_default().replace(['\r', '\n'], "")
}

/// How long a task's attempt took, or has taken so far.
fn running_time(task: &Value) -> Option<String> {
    let time = |field| task.get(field).and_then(Value::as_u64);
    let now = || u64::try_from(SystemTime::UNIX_EPOCH.elapsed().ok()?.as_millis()).ok();
    Some(format_duration(time("finishedAt").or_else(now)?.saturating_sub(time("startedAt")?)))
}

fn cell(task: &Value, verbatim: &Verbatim, column: &str) -> String {
    match column {
        RUNNING_TIME => running_time(task).unwrap_or_else(|| "-".to_owned()),
        "result" if task.get("resultOmitted").is_some() => "omitted".to_owned(),
        "result" if let Some(result) = verbatim.get("result") => printable(&json_line(result)).into_owned(),
        field => field_text(task, field),
    }
}

/// Only the last column keeps its tabs, so that no text can shift the others.
fn row(task: &Value, verbatim: &Verbatim, columns: &[&str]) -> String {
    let mut cells: Vec<_> = columns.iter().map(|column| cell(task, verbatim, column)).collect();
    for cell in cells.iter_mut().rev().skip(1) {
        *cell = cell.replace('\t', "\\t");
    }
    cells.join("\t")
}

/// Prints up to `limit` entries of a list, as JSON unless there are `columns`. `rest` ends where a parameter can follow.
pub(crate) async fn list(
    node: &Node,
    channel: &Channel,
    rest: &str,
    mut limit: u64,
    columns: Option<&[&str]>,
) -> Result<(), Failure> {
    let (mut output, mut after) = (Output::new(), String::new());
    loop {
        let path = format!("{rest}limit={}&after={after}", limit.min(PAGE_SIZE));
        let response =
            send(node, channel, "GET", &path, if rest.contains("group=") { STEPS_TIMEOUT } else { RESPONSE_TIMEOUT })
                .await?;
        let page = response.success()?;
        let tasks = page.get("data").and_then(Value::as_array).into_iter().flatten();
        for (task, verbatim) in tasks.zip(verbatim_data::<Vec<Verbatim>>(&response)?) {
            let line = columns.map(|columns| row(task, &verbatim, columns));
            output.foreign_line(&line.unwrap_or_else(|| json_line(&verbatim))).await?;
            limit = limit.saturating_sub(1);
        }
        let is_plain = |next: &&str| next.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-".contains(&byte));
        match page.get("next").and_then(Value::as_str).filter(is_plain) {
            Some(next) if limit > 0 => next.clone_into(&mut after),
            _ => return output.flush().await,
        }
    }
}
