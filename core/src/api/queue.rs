//! The routes of work queues, their parameters and their errors.

use std::fmt;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use serde_json::value::RawValue;
use wrs_storage::protocol::{
    self as storage, Failure, Lease, ListPosition, Nack, Operation, TakeDetails, TaskList, Wait,
};

use super::duration_field::{LEASE_FOR, PAUSE_FOR, WAIT};
use super::parameters::{either, invalid_field, read, switch};
use super::problem::{Problem, malformed};
use super::warnings::Warnings;
use super::{task_results, wait};
use crate::base::cursor::{Cursor, LogId};
use crate::base::error_code::ErrorCode;
use crate::base::name::{CHARACTERS, NAME_BYTES_MAX, explain_invalid};
use crate::base::text;
use crate::codec::http::Query;
use crate::codec::members::{self, BodyFault};

/// The range of `prefetch` and `limit`.
const COUNT: RangeInclusive<u64> = 1..=1_000;
const COUNT_ALLOWED: &str = "a whole number from 1 to 1000";
const LIST_LIMIT_DEFAULT: u32 = 100;
/// A longer `error` or `stack` is truncated, so that its nack still counts.
const ERROR_BYTES_MAX: usize = 1 << 10;
const STACK_BYTES_MAX: usize = 4 << 10;
/// A longer `worker` is truncated too.
const WORKER_BYTES_MAX: usize = 64;
const ACKS_ALLOWED: &str = "a list of up to 1000 leases, such as [\"q8Zt1LmC-7_9046310582736114879\"]";
const STATES: [(&str, TaskList); 5] = [
    ("ready", TaskList::Ready),
    ("delayed", TaskList::Delayed),
    ("leased", TaskList::Leased),
    ("blocked", TaskList::Blocked),
    ("dead", TaskList::Dead),
];
const STATES_ALLOWED: &str = "ready, delayed, leased, blocked or dead";
const LISTS_ALLOWED: &str = "ready, delayed, leased, blocked, dead or finished";

/// Reads options from a JSON object or a form. Some HTTP clients cannot send an empty POST, so any other body has no options.
fn fields<const N: usize>(body: &[u8], names: [&'static str; N]) -> Result<[Option<String>; N], Problem> {
    match members::read(body, true, names) {
        Err(BodyFault::NotObject | BodyFault::NotText(_)) => Ok([const { None }; N]),
        fields => fields.map_err(|fault| malformed(fault.to_string())),
    }
}

fn field<T>(
    name: &str,
    value: Option<String>,
    allowed: &str,
    parse: impl Fn(&str) -> Option<T>,
) -> Result<Option<T>, Problem> {
    value.map(|value| parse(&value).ok_or_else(|| invalid_field(name, allowed))).transpose()
}

/// Reads a parameter. An empty one counts as missing.
fn optional<T>(
    query: Query<'_>,
    name: &str,
    allowed: &str,
    parse: impl Fn(&str) -> Option<T>,
) -> Result<Option<T>, Problem> {
    Ok(read(query, name, allowed, |text| if text.is_empty() { Some(None) } else { parse(text).map(Some) })?.flatten())
}

fn parse_count(text: &str) -> Option<u32> {
    u32::try_from(text::whole(text).filter(|count| COUNT.contains(count))?).ok()
}

pub(crate) fn count(query: Query<'_>, name: &str) -> Result<Option<u32>, Problem> {
    optional(query, name, COUNT_ALLOWED, parse_count)
}

/// A task's id as clients see it.
pub(crate) fn task_cursor(task: storage::Cursor) -> Cursor {
    Cursor { log_id: LogId::of_bits(task.log), offset: task.offset }
}

fn parse_task(text: &str) -> Option<storage::Cursor> {
    Cursor::parse(text).map(|cursor| storage::Cursor { log: cursor.log_id.bits(), offset: cursor.offset })
}

/// The `next` of a list of tasks. For dead letters it is a cursor.
pub(crate) fn position_text(list: TaskList, ListPosition([first, second, third]): ListPosition) -> String {
    match list {
        TaskList::Dead => task_cursor(storage::Cursor { log: first, offset: second }).to_string(),
        _ => format!("{first:x}.{second:x}.{third:x}"),
    }
}

pub(crate) fn dead_position(cursor: storage::Cursor) -> ListPosition {
    ListPosition([cursor.log, cursor.offset, 0])
}

fn parse_position(list: TaskList, text: &str) -> Option<ListPosition> {
    if list == TaskList::Dead {
        return parse_task(text).map(dead_position);
    }
    let numbers: Option<Vec<u64>> = text.splitn(3, '.').map(|number| u64::from_str_radix(number, 16).ok()).collect();
    numbers?.try_into().ok().map(ListPosition)
}

fn parse_state(text: &str) -> Option<TaskList> {
    STATES.into_iter().find(|(name, _)| name.eq_ignore_ascii_case(text)).map(|(_, list)| list)
}

/// Finished tasks can be listed, but not cancelled.
fn parse_list(text: &str) -> Option<TaskList> {
    if text.eq_ignore_ascii_case("finished") { Some(TaskList::Finished) } else { parse_state(text) }
}

/// Reads the field `group`, which is a string or an integer. Any other value gives a text that [`check_group`] refuses.
pub(crate) fn group_field(value: &RawValue) -> Arc<str> {
    let number = value.get().parse::<i128>().ok().map(|_| value.get().to_owned());
    let text = number.or_else(|| serde_json::from_str(value.get()).ok());
    text.filter(|text| text.len() <= NAME_BYTES_MAX).unwrap_or_default().into()
}

/// Reads the field `replace`.
pub(crate) fn replace_field(value: &RawValue) -> Result<bool, Problem> {
    text::switch(text::value(value.get())).ok_or_else(|| invalid_field("replace", "true or false"))
}

pub(crate) fn replace_needs_group() -> Problem {
    malformed(
        "The option \"replace\" needs a \"group\", such as \"document-7\", whose last task it replaces.".to_owned(),
    )
    .public()
}

pub(crate) fn check_group(group: &str) -> Result<(), Problem> {
    match explain_invalid(group) {
        Some(why) => Err(malformed(format!("The group {why}")).partly_public()),
        None if (1..=NAME_BYTES_MAX).contains(&group.len()) => Ok(()),
        None => {
            Err(malformed(format!("The group must have 1 to {NAME_BYTES_MAX} of the characters : {CHARACTERS}."))
                .public())
        }
    }
}

/// Reads the filter `group`. `filters::check` has refused an empty one on the routes that change tasks.
fn group_filter(query: Query<'_>, field: Option<String>) -> Result<Option<String>, Problem> {
    let parameter = query.first("group").filter(|group| !group.is_empty()).map(String::from);
    let group = either("group", parameter, field)?;
    group.as_deref().map_or(Ok(()), check_group).map(|()| group)
}

/// An empty text counts as missing.
fn truncated(text: Option<String>, bytes_max: usize) -> Option<String> {
    let mut text = text.filter(|text| !text.is_empty())?;
    text.truncate(text.floor_char_boundary(bytes_max));
    Some(text)
}

fn worker_name(query: Query<'_>, field: Option<String>) -> Result<Option<String>, Problem> {
    let parameter = query.first("worker").map(String::from);
    either("worker", truncated(parameter, WORKER_BYTES_MAX), truncated(field, WORKER_BYTES_MAX))
}

/// A failed attempt. An empty `error` or `stack` counts as missing.
pub(crate) fn nack(
    lease: Lease,
    wait: Option<Wait>,
    is_dead: bool,
    error: Option<String>,
    stack: Option<String>,
) -> Operation {
    let failure = Some(Failure { time: None, stack: truncated(stack, STACK_BYTES_MAX) });
    // A dead letter has no due time to check or to confirm.
    let wait = wait.filter(|wait| !is_dead || wait.until().is_none());
    Operation::Nack(Nack { lease, wait, is_dead, error: truncated(error, ERROR_BYTES_MAX), failure, quota: None })
}

/// A release, which uses no attempt. Returns `None` for a pause that lacks a wait.
pub(crate) fn release(lease: Lease, wait: Option<Wait>, pauses: bool) -> Option<Operation> {
    match wait.unwrap_or_default() {
        Wait::NONE if pauses => None,
        Wait::For(delay_ms) if !pauses => Some(Operation::GiveBack { lease, delay_ms }),
        wait => Some(Operation::Postpone { lease, wait, time: 0, pauses }),
    }
}

/// Reads `delay` or `at` from the query or the body.
fn read_wait(query: Query<'_>, delay: Option<String>, at: Option<String>) -> Result<Option<Wait>, Problem> {
    let name = if at.is_some() { "at" } else { "delay" };
    either(name, wait::in_query(query)?, wait::in_fields(delay.as_deref(), at.as_deref())?)
}

pub(crate) fn invalid_lease() -> Problem {
    Problem::bad_request("The lease is invalid. Pass the field \"lease\" of a task.")
}

/// Parses a JSON list of leases, or leases with commas between them. A text that is not a lease gives `None`.
fn parse_acks(text: &str) -> Option<Vec<Option<Lease>>> {
    let leases: Vec<_> = if text.starts_with('[') {
        let texts: Vec<String> = serde_json::from_str(text).ok()?;
        texts.iter().map(|text| LeaseText::parse(text)).collect()
    } else {
        text.split_terminator(',').map(|text| LeaseText::parse(text.trim()).map(Some)).collect::<Option<_>>()?
    };
    (leases.len() as u64 <= *COUNT.end()).then_some(leases)
}

fn read_lease_request(query: Query<'_>, body: &[u8], warnings: &mut Warnings) -> Result<QueueRequest, Problem> {
    let [limit, lease_for, wait, acks, worker, results, omitted] =
        fields(body, ["limit", "for", "wait", "acks", "worker", "results", "resultsOmitted"])?;
    let acks = field("acks", acks, ACKS_ALLOWED, parse_acks)?;
    let acks = either("acks", optional(query, "acks", ACKS_ALLOWED, parse_acks)?, acks)?;
    let parse_limit =
        |text: &str| if acks.is_some() && text::whole(text) == Some(0) { Some(0) } else { parse_count(text) };
    let limit = field("limit", limit, COUNT_ALLOWED, parse_limit)?;
    let limit = either("limit", optional(query, "limit", COUNT_ALLOWED, parse_limit)?, limit)?.unwrap_or(1);
    let lease_ms = LEASE_FOR.in_request(query, lease_for)?;
    // A worker must not wait for the results of its acks until another task arrives.
    let wait = WAIT.in_request(query, wait)?.filter(|_| acks.as_ref().is_none_or(Vec::is_empty));
    let results = task_results::read_many(
        acks.as_deref().unwrap_or_default(),
        results.as_deref(),
        omitted.as_deref(),
        LeaseText::parse,
        warnings,
    )
    .map_err(malformed)?;
    let details = TakeDetails { worker: worker_name(query, worker)?, results };
    Ok(QueueRequest::Lease { limit, lease_ms, wait: Duration::from_millis(wait.unwrap_or(0)), acks, details })
}

/// A lease as clients see it.
pub(crate) struct LeaseText(pub(crate) Lease);

impl LeaseText {
    pub(crate) fn parse(text: &str) -> Option<Lease> {
        let (task, serial) = text.rsplit_once('_')?;
        let serial = serial.parse().ok().filter(|_| serial.bytes().all(|digit| digit.is_ascii_digit()))?;
        Some(Lease { task: parse_task(task)?, serial })
    }
}

impl fmt::Display for LeaseText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}_{}", task_cursor(self.0.task), self.0.serial)
    }
}

/// A route below `/channels/{id}`, with its lease or cursor as it was sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum QueueAction<'p> {
    /// `POST /leases`.
    Lease,
    Ack(&'p str),
    Nack(&'p str),
    Extend(&'p str),
    Release(&'p str),
    /// `GET /tasks`.
    ListTasks,
    GetTask(&'p str),
    Cancel(&'p str),
    /// `GET /dead`.
    ListDead,
    Retry(&'p str),
    Discard(&'p str),
    Pause,
    Resume,
    Run(&'p str),
}

/// A request about a work queue.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct QueueCall<'p> {
    /// The id or the name, as it was sent.
    pub(crate) channel: &'p str,
    pub(crate) action: QueueAction<'p>,
}

/// A [`QueueAction`] with valid parameters.
#[derive(Debug)]
pub(crate) enum QueueRequest {
    Lease {
        limit: u32,
        lease_ms: Option<u64>,
        wait: Duration,
        acks: Option<Vec<Option<Lease>>>,
        details: TakeDetails,
    },
    ListDead {
        after: Option<storage::Cursor>,
        limit: u32,
    },
    ListTasks {
        list: TaskList,
        group: Option<String>,
        after: Option<ListPosition>,
        limit: u32,
    },
    GetTask(storage::Cursor),
    GetTaskOrRecord(storage::Cursor),
    /// For this many milliseconds, or until it is resumed.
    Pause(Option<u64>),
    Write(Operation),
}

impl QueueRequest {
    /// Its filter `group`.
    pub(crate) fn group(&self) -> Option<&str> {
        match self {
            QueueRequest::ListTasks { group, .. } => group.as_deref(),
            QueueRequest::Write(Operation::CancelGroup(_, group, _)) => Some(group),
            _ => None,
        }
    }

    /// Whether it acknowledges a task with a result.
    pub(crate) fn has_results(&self) -> bool {
        match self {
            QueueRequest::Lease { details, .. } => !details.results.is_empty(),
            request => matches!(request, QueueRequest::Write(Operation::AckWithResult(..))),
        }
    }
}

impl QueueAction<'_> {
    /// Whether it is for the queue's manager rather than for a worker.
    pub(crate) fn is_management(self) -> bool {
        use QueueAction::{Ack, Extend, Lease, Nack, Release};
        !matches!(self, Lease | Ack(_) | Nack(_) | Extend(_) | Release(_))
    }

    /// Whether `ownTasks` can allow it.
    pub(crate) fn is_about_one_task(self) -> bool {
        matches!(self, QueueAction::GetTask(cursor) | QueueAction::Cancel(cursor) if cursor != "all")
    }

    /// Options may be in the query or in the body.
    pub(crate) fn read(self, query: Query<'_>, body: &[u8], warnings: &mut Warnings) -> Result<QueueRequest, Problem> {
        let lease = |text| LeaseText::parse(text).ok_or_else(invalid_lease);
        let dead_letter = |text| {
            parse_task(text).ok_or_else(|| {
                Problem::bad_request("The cursor is invalid. Pass the field \"cursor\" of a dead letter, or \"all\".")
            })
        };
        let task = |text| {
            parse_task(text)
                .ok_or_else(|| Problem::bad_request("The cursor is invalid. Pass the field \"cursor\" of a task."))
        };
        Ok(match self {
            QueueAction::Lease => read_lease_request(query, body, warnings)?,
            QueueAction::Pause => {
                let [duration] = fields(body, ["for"])?;
                QueueRequest::Pause(PAUSE_FOR.in_request(query, duration)?)
            }
            QueueAction::Resume => QueueRequest::Write(Operation::Resume),
            QueueAction::Run(text) => QueueRequest::Write(Operation::Run(task(text)?)),
            QueueAction::Ack(text) => {
                QueueRequest::Write(task_results::read_ack(lease(text)?, body, warnings).map_err(malformed)?)
            }
            QueueAction::Nack(text) => {
                let [delay, at, dead, error, stack] = fields(body, ["delay", "at", "dead", "error", "stack"])?;
                let dead = field("dead", dead, "true or false", text::switch)?;
                QueueRequest::Write(nack(
                    lease(text)?,
                    read_wait(query, delay, at)?,
                    either("dead", switch(query, "dead")?, dead)?.unwrap_or(false),
                    either("error", query.first("error").map(String::from), error)?,
                    either("stack", query.first("stack").map(String::from), stack)?,
                ))
            }
            QueueAction::Release(text) => {
                let [delay, at, pause] = fields(body, ["delay", "at", "pause"])?;
                let pause = field("pause", pause, "true or false", text::switch)?;
                let pauses = either("pause", switch(query, "pause")?, pause)?.unwrap_or(false);
                let operation = release(lease(text)?, read_wait(query, delay, at)?, pauses);
                let detail = "The option \"pause\" needs a \"delay\" or an \"at\", until which the queue is paused.";
                QueueRequest::Write(operation.ok_or_else(|| malformed(detail.to_owned()).public())?)
            }
            QueueAction::ListTasks => {
                let list = optional(query, "state", LISTS_ALLOWED, parse_list)?.unwrap_or(TaskList::Ready);
                let after =
                    optional(query, "after", "the \"next\" of the previous page", |text| parse_position(list, text))?;
                let limit = count(query, "limit")?.unwrap_or(LIST_LIMIT_DEFAULT);
                QueueRequest::ListTasks { list, group: group_filter(query, None)?, after, limit }
            }
            QueueAction::GetTask(text) if switch(query, "finished")? == Some(true) => {
                QueueRequest::GetTaskOrRecord(task(text)?)
            }
            QueueAction::GetTask(text) => QueueRequest::GetTask(task(text)?),
            QueueAction::Cancel("all") => {
                let [state, group] = fields(body, ["state", "group"])?;
                let state = field("state", state, STATES_ALLOWED, parse_state)?;
                let list = either("state", optional(query, "state", STATES_ALLOWED, parse_state)?, state)?.ok_or_else(
                    || malformed(format!("The parameter \"state\" is missing; it must be {STATES_ALLOWED}.")),
                )?;
                QueueRequest::Write(match group_filter(query, group)? {
                    Some(group) => Operation::CancelGroup(list, group, None),
                    None => Operation::CancelAll(list, None),
                })
            }
            QueueAction::Cancel(text) => QueueRequest::Write(Operation::Cancel(task(text)?)),
            QueueAction::Extend(text) => {
                let [lease_for] = fields(body, ["for"])?;
                let lease_ms = LEASE_FOR.in_request(query, lease_for)?;
                QueueRequest::Write(Operation::Extend { lease: lease(text)?, lease_ms })
            }
            QueueAction::ListDead => {
                let after = optional(query, "after", "the cursor of a dead letter", parse_task)?;
                let limit = count(query, "limit")?.unwrap_or(LIST_LIMIT_DEFAULT);
                match group_filter(query, None)? {
                    None => QueueRequest::ListDead { after, limit },
                    group => {
                        QueueRequest::ListTasks { list: TaskList::Dead, group, after: after.map(dead_position), limit }
                    }
                }
            }
            QueueAction::Retry("all") => {
                let [group] = fields(body, ["group"])?;
                let group = group_filter(query, group)?;
                QueueRequest::Write(group.map_or(Operation::Retry(None), |group| Operation::RetryGroup(group, None)))
            }
            QueueAction::Discard("all") => {
                let [group] = fields(body, ["group"])?;
                let of_group = |group| Operation::CancelGroup(TaskList::Dead, group, None);
                QueueRequest::Write(group_filter(query, group)?.map_or(Operation::Discard(None), of_group))
            }
            QueueAction::Retry(text) => QueueRequest::Write(Operation::Retry(Some(dead_letter(text)?))),
            QueueAction::Discard(text) => QueueRequest::Write(Operation::Discard(Some(dead_letter(text)?))),
        })
    }
}

/// The parameters of a WebSocket worker.
#[derive(Debug)]
pub(crate) struct WorkerOptions {
    pub(crate) name: Option<String>,
    /// The maximum number of tasks that the worker holds without having acked or nacked them.
    pub(crate) prefetch: u32,
    /// Whether each command gets a response.
    pub(crate) confirm: bool,
    pub(crate) has_api_token: bool,
}

impl WorkerOptions {
    pub(crate) fn read(query: Query<'_>, has_api_token: bool) -> Result<Self, Problem> {
        Ok(WorkerOptions {
            has_api_token,
            name: worker_name(query, None)?,
            prefetch: count(query, "prefetch")?.unwrap_or(1),
            confirm: switch(query, "confirm")?.unwrap_or(false),
        })
    }
}

impl Problem {
    /// 409 for readers, requests and replays on a work queue.
    pub(crate) fn work_queue() -> Self {
        let detail = "This channel is a work queue, so its tasks must be leased. Use POST /channels/{id}/leases, or a \
                      WebSocket on /channels/{id}/connect.";
        Problem::new(StatusCode::CONFLICT, detail).coded(ErrorCode::WorkQueue)
    }

    /// 409 for leases, dead letters and delays on any other channel.
    pub(crate) fn needs_queue() -> Self {
        let detail = "This channel is not a work queue. Create one with \"pattern\":\"work-queue\".";
        Problem::new(StatusCode::CONFLICT, detail).coded(ErrorCode::NeedsQueue)
    }
}
