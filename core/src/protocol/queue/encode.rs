//! Encodes the tasks, dead letters and groups of work queues as JSON.

use std::fmt::{self, Write};

use ::http::StatusCode;
use bytes::{BufMut, BytesMut};
use serde_json::{Value, json};
use wrs_storage::protocol::{
    Blob, Cursor, DeadReason, Ending, Execution, GroupInfo, GroupList, ListPosition, QueueCounts, Task, TaskInfo,
    TaskList, TaskResult, TaskStatus,
};

use crate::api::Response;
use crate::api::problem::{Problem, default_code};
use crate::api::queue::{LeaseText, as_of_text, position_text, task_cursor};
use crate::codec::meta::MetaRef;
use crate::codec::{object, trace};

fn put(out: &mut BytesMut, text: fmt::Arguments) {
    let written = out.write_fmt(text);
    debug_assert!(written.is_ok());
}

/// Appends a field and a comma, unless it has no value.
pub(super) fn put_text(out: &mut BytesMut, name: &str, value: Option<&str>) {
    if let Some(value) = value {
        put(out, format_args!(r#""{name}":{},"#, Value::from(value)));
    }
}

pub(super) fn put_priority(out: &mut BytesMut, priority: i8) {
    if priority != 0 {
        put(out, format_args!(r#""priority":{priority},"#));
    }
}

/// Appends the fields of a message, and closes the object.
pub(super) fn put_message(out: &mut BytesMut, cursor: Cursor, time: u64, frame: &Blob) {
    for (name, value) in trace::headers(&frame.0) {
        put_text(out, name, Some(value));
    }
    let message = object::messages(&frame.0, None, time).next();
    debug_assert!(message.is_some(), "the task {cursor:?} has no frame");
    match message {
        Some(mut message) => {
            message.body.cursor = Some(task_cursor(cursor));
            message.put_rest(out);
        }
        None => put(out, format_args!(r#""cursor":"{}"}}"#, task_cursor(cursor))),
    }
}

pub(super) fn put_task(out: &mut BytesMut, task: &Task) {
    put(out, format_args!(r#"{{"lease":"{}","attempt":{},"#, LeaseText(task.lease), task.attempt));
    if task.was_lease_lost {
        out.put_slice(br#""leaseLost":true,"#);
    }
    put_text(out, "group", task.group.as_deref());
    put_priority(out, task.priority);
    put_message(out, task.lease.task, task.time, &task.frame);
}

pub(super) fn reason_text(reason: DeadReason) -> &'static str {
    match reason {
        DeadReason::Nack => "nack",
        DeadReason::Expired => "expired",
        DeadReason::Disconnected => "disconnected",
    }
}

pub(super) fn state_text(status: TaskStatus) -> &'static str {
    match status {
        TaskStatus::Ready => "ready",
        TaskStatus::Blocked => "blocked",
        TaskStatus::Delayed { .. } | TaskStatus::DelayedUntil(_) => "delayed",
        TaskStatus::Leased { .. } => "leased",
        TaskStatus::Dead(_) => "dead",
        TaskStatus::Finished(Ending::Succeeded) => "succeeded",
        TaskStatus::Finished(Ending::Cancelled) => "cancelled",
        TaskStatus::Finished(Ending::Replaced) => "replaced",
    }
}

fn put_execution(out: &mut BytesMut, execution: &Execution) {
    for (name, time) in [("startedAt", execution.started_at), ("finishedAt", execution.finished_at)] {
        if let Some(time) = time {
            put(out, format_args!(r#""{name}":{time},"#));
        }
    }
    put_text(out, "worker", execution.worker.as_deref());
    match &execution.result {
        Some(TaskResult::Json(json)) => put(out, format_args!(r#""result":{json},"#)),
        Some(TaskResult::Omitted) => out.put_slice(br#""resultOmitted":true,"#),
        None => {}
    }
}

/// `now` is in milliseconds since 1970.
fn put_info(out: &mut BytesMut, task: &TaskInfo, now: u64) {
    put(out, format_args!(r#"{{"state":"{}","#, state_text(task.status)));
    match task.status {
        TaskStatus::Blocked if let Some(due) = task.placement.due => put(out, format_args!(r#""due":{due},"#)),
        TaskStatus::Ready | TaskStatus::Blocked | TaskStatus::Finished(_) => {}
        TaskStatus::Delayed { remaining_ms } => {
            put(out, format_args!(r#""due":{},"#, now.saturating_add(remaining_ms)))
        }
        TaskStatus::DelayedUntil(due) => put(out, format_args!(r#""due":{due},"#)),
        TaskStatus::Leased { remaining_ms } => {
            put(out, format_args!(r#""deadline":{},"#, now.saturating_add(remaining_ms)))
        }
        TaskStatus::Dead(reason) => put(out, format_args!(r#""reason":"{}","#, reason_text(reason))),
    }
    put_execution(out, &task.execution);
    put(out, format_args!(r#""attempts":{},"#, task.attempts));
    put_text(out, "group", task.group.as_deref());
    put_priority(out, task.placement.priority);
    put_text(out, "error", task.error.as_deref());
    put_text(out, "stack", task.failure.stack.as_deref());
    put(out, format_args!(r#""failedAt":{},"#, Value::from(task.failure.time)));
    put_message(out, task.cursor, task.time, &task.frame);
}

/// Returns an object with `message` and `data`, without its closing brace.
fn list<T>(message: &str, items: &[T], put_item: impl Fn(&mut BytesMut, &T)) -> BytesMut {
    let mut out = BytesMut::new();
    put(&mut out, format_args!(r#"{{"message":"{message}","data":["#));
    for (index, item) in items.iter().enumerate() {
        out.put_slice(if index > 0 { b"," } else { b"" });
        put_item(&mut out, item);
    }
    out.put_u8(b']');
    out
}

/// Like [`list`]. The field `keep` tells the worker that its results will be stored.
fn leased(message: &str, tasks: &[Task], keep_ms: Option<u32>) -> BytesMut {
    let mut out = list(message, tasks, put_task);
    if let Some(keep_ms) = keep_ms {
        put(&mut out, format_args!(r#","keep":{keep_ms}"#));
    }
    out
}

pub(super) fn tasks(tasks: &[Task], keep_ms: Option<u32>) -> Response {
    let message = if tasks.is_empty() { "Success: no task is ready." } else { "Success: the tasks are leased." };
    let mut out = leased(message, tasks, keep_ms);
    out.put_u8(b'}');
    Response::json(StatusCode::OK, out)
}

pub(super) fn tasks_after_acks(
    tasks: &[Task],
    results: impl Iterator<Item = Result<(), Problem>>,
    keep_ms: Option<u32>,
) -> Response {
    let mut out = leased("Success: the leased tasks, and the result of each ack.", tasks, keep_ms);
    out.put_slice(br#","acks":["#);
    for (index, result) in results.enumerate() {
        out.put_slice(if index > 0 { b"," } else { b"" });
        match result {
            Ok(()) => out.put_slice(br#"{"type":"ok"}"#),
            Err(Problem { status, code, detail, .. }) => {
                let code = code.unwrap_or(default_code(status)).as_str();
                let error = json!({"type": "error", "status": status.as_u16(), "code": code, "message": detail});
                put(&mut out, format_args!("{error}"));
            }
        }
    }
    out.put_slice(b"]}");
    Response::json(StatusCode::OK, out)
}

/// Encodes a list of tasks. The response repeats `group`, so that a client can tell that the server supports this filter.
pub(super) fn task_list(
    state: TaskList,
    group: Option<&str>,
    tasks: &[TaskInfo],
    next: Option<ListPosition>,
    now: u64,
) -> Response {
    let message = if state == TaskList::Dead { "Success: the dead letters." } else { "Success: the tasks." };
    let mut out = list(message, tasks, |out, task| put_info(out, task, now));
    if let Some(group) = group {
        put(&mut out, format_args!(r#","group":{}"#, Value::from(group)));
    }
    match next {
        Some(next) => put(&mut out, format_args!(r#","next":"{}"}}"#, position_text(state, next))),
        None => out.put_slice(br#","next":null}"#),
    }
    Response::json(StatusCode::OK, out)
}

pub(super) fn task(task: &TaskInfo, now: u64) -> Response {
    let mut out = BytesMut::from(r#"{"message":"Success: the task.","data":"#);
    put_info(&mut out, task, now);
    out.put_u8(b'}');
    Response::json(StatusCode::OK, out)
}

fn group(group: &GroupInfo) -> Value {
    let GroupInfo {
        name,
        counts: QueueCounts { ready, delayed, leased, dead },
        blocked,
        bytes,
        is_full,
        is_paused,
        paused_until,
    } = group;
    json!({
        "group": name, "tasks": group.tasks(), "ready": ready, "delayed": delayed, "blocked": blocked, "leased": leased, "dead": dead,
        "bytes": bytes, "full": is_full, "paused": is_paused, "pausedUntil": paused_until,
    })
}

const GROUPS_LISTED: &str = "Success: the groups.";

fn group_list(list: &GroupList) -> Value {
    let groups = Value::from_iter(list.groups.iter().map(group));
    json!({"groups": groups, "complete": list.is_complete, "asOf": as_of_text(list.as_of)})
}

pub(super) fn groups(list: &GroupList) -> Response {
    Response::data(GROUPS_LISTED, &group_list(list))
}

/// Encodes a page of up to `limit` paused groups, the largest first.
pub(super) fn paused_groups(mut list: GroupList, limit: u32) -> Response {
    let next = list.groups.last().filter(|_| list.groups.len() >= limit as usize).map(|last| last.name.clone());
    list.groups.sort_by_key(|group| std::cmp::Reverse(group.tasks()));
    let mut data = group_list(&list);
    if let Value::Object(fields) = &mut data {
        fields.insert("next".to_owned(), next.into());
    }
    Response::data(GROUPS_LISTED, &data)
}

/// The user and the event name that a task was added with.
pub(super) fn meta(frame: &Blob) -> MetaRef<'_> {
    object::messages(&frame.0, None, 0).next().map(|message| message.meta).unwrap_or_default()
}
