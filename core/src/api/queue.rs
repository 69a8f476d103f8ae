//! The routes of work queues, their parameters and their errors.

use std::fmt;
use std::time::Duration;

use http::StatusCode;
use wrs_storage::protocol::{
    self as storage, AsOf, Cancelled, Failure, GroupQuery, Lease, ListPosition, Nack, Operation, Pauses, TakeDetails,
    TaskList, Wait,
};

use super::options::opt::{self, TASKS_ALLOWED, TASKS_MAX};
use super::options::task::read_wait;
use super::options::{Given, Opt, SwitchOrWord, Table, body_text, tables};
use super::problem::{Problem, malformed, malformed_body};
use super::task_results;
use super::warnings::Warnings;
use crate::base::cursor::{Cursor, LogId};
use crate::base::error_code::ErrorCode;
use crate::base::name::{CHARACTERS, NAME_BYTES_MAX, explain_invalid};
use crate::base::text;
use crate::codec::http::Query;

const LIST_LIMIT_DEFAULT: u32 = 100;
const GROUP_LIMIT_DEFAULT: u32 = 20;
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

/// Reads a number of tasks.
pub(crate) fn count(given: &Given, option: &'static Opt) -> Result<Option<u32>, Problem> {
    Ok(given.get(option).number()?.map(|count| count as u32))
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
    parse_numbers(text).map(ListPosition)
}

fn parse_numbers(text: &str) -> Option<[u64; 3]> {
    let numbers: Option<Vec<u64>> = text.splitn(3, '.').map(|number| u64::from_str_radix(number, 16).ok()).collect();
    numbers?.try_into().ok()
}

/// The `asOf` of a queue's counts.
pub(crate) fn as_of_text(AsOf { end, sequence }: AsOf) -> String {
    format!("{:x}.{:x}.{sequence:x}", end.log, end.offset)
}

fn read_as_of(given: &Given) -> Result<Option<AsOf>, Problem> {
    let numbers = given.get(&opt::AS_OF).parse("the \"asOf\" of the queue or of its groups", parse_numbers)?;
    Ok(numbers.map(|[log, offset, sequence]| AsOf { end: storage::Cursor { log, offset }, sequence }))
}

fn parse_state(text: &str) -> Option<TaskList> {
    STATES.into_iter().find(|(name, _)| name.eq_ignore_ascii_case(text)).map(|(_, list)| list)
}

/// Finished tasks can be listed, but not cancelled.
fn parse_list(text: &str) -> Option<TaskList> {
    if text.eq_ignore_ascii_case("finished") { Some(TaskList::Finished) } else { parse_state(text) }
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

/// Reads the filter `group`. The routes that change something have refused an empty one.
fn group_filter(given: &Given) -> Result<Option<String>, Problem> {
    let group = given.get(&opt::GROUP_FILTER).string()?;
    group.as_deref().map_or(Ok(()), check_group).map(|()| group)
}

fn read_group_query(given: &Given) -> Result<GroupQuery, Problem> {
    let limit = count(given, &opt::GROUP_LIMIT)?.unwrap_or(GROUP_LIMIT_DEFAULT);
    let after = given.get(&opt::AFTER).string()?;
    match (given.get(&opt::ONE_GROUP).string()?, given.get(&opt::PAUSED_GROUPS).is_on()?) {
        (_, false) if after.is_some() => Err(malformed("The parameter \"after\" needs paused=true.").public()),
        (None, false) => Ok(GroupQuery::Largest(limit)),
        (None, true) => Ok(GroupQuery::PausedAfter { after, limit }),
        (Some(group), false) => Ok(GroupQuery::Named(group)),
        (Some(_), true) => Err(malformed("Use either \"group\" or \"paused\", but not both.".to_owned()).public()),
    }
}

/// Reads a cancel of all tasks in a state, or in a group.
fn read_cancel_all(given: &Given) -> Result<Operation, Problem> {
    let list = given.get(&opt::STATE).parse(STATES_ALLOWED, parse_state)?;
    let (group, as_of) = (group_filter(given)?, read_as_of(given)?);
    let tasks = match (list, group) {
        (Some(list), group) => Cancelled::Listed(list, group),
        (None, Some(group)) => Cancelled::Waiting(group, None),
        (None, None) => {
            let detail =
                format!("The parameter \"state\" is missing; without a \"group\", it must be {STATES_ALLOWED}.");
            return Err(malformed(detail));
        }
    };
    Ok(Operation::CancelAll { tasks, as_of, progress: None })
}

fn read_retry_all(given: &Given) -> Result<Operation, Problem> {
    Ok(Operation::Retry { task: None, group: group_filter(given)?, as_of: read_as_of(given)?, progress: None })
}

fn read_discard_all(given: &Given) -> Result<Operation, Problem> {
    Ok(match (group_filter(given)?, read_as_of(given)?) {
        (None, None) => Operation::Discard(None),
        (group, as_of) => {
            Operation::CancelAll { tasks: Cancelled::Listed(TaskList::Dead, group), as_of, progress: None }
        }
    })
}

/// An empty text counts as missing.
fn truncated(text: Option<String>, bytes_max: usize) -> Option<String> {
    let mut text = text.filter(|text| !text.is_empty())?;
    text.truncate(text.floor_char_boundary(bytes_max));
    Some(text)
}

fn worker_name(given: &Given) -> Result<Option<String>, Problem> {
    Ok(truncated(given.get(&opt::WORKER).string()?, WORKER_BYTES_MAX))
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

/// Reads what a release pauses: with `true` the queue, and with the word its task's group.
pub(crate) fn read_pause(given: &Given) -> Result<SwitchOrWord, Problem> {
    let pause = given.get(&opt::PAUSE).switch_or("group", "true, false or \"group\"")?;
    Ok(pause.unwrap_or(SwitchOrWord::Switch(false)))
}

/// Reads the options of a nack on any transport.
pub(crate) fn read_nack(lease: Lease, given: &Given) -> Result<Operation, Problem> {
    let (error, stack) = (given.get(&opt::ERROR).string()?, given.get(&opt::STACK).string()?);
    Ok(nack(lease, read_wait(given)?, given.get(&opt::DEAD).is_on()?, error, stack))
}

/// Reads the options of a release, which uses no attempt, on any transport.
pub(crate) fn read_release(lease: Lease, given: &Given) -> Result<Operation, Problem> {
    let wait = read_wait(given)?.unwrap_or_default();
    let pauses = match read_pause(given)? {
        SwitchOrWord::Switch(false) => Pauses::Nothing,
        _ if wait == Wait::NONE => {
            return Err(
                malformed("The option \"pause\" needs a \"delay\" or an \"at\", until which the pause lasts.").public()
            );
        }
        SwitchOrWord::Switch(true) => Pauses::Queue,
        SwitchOrWord::Word => Pauses::Group,
    };
    Ok(Operation::Release { lease, wait, time: 0, pauses })
}

/// Reads the options of an extend on any transport.
pub(crate) fn read_extend(lease: Lease, given: &Given) -> Result<Operation, Problem> {
    Ok(Operation::Extend { lease, lease_ms: given.get(&opt::LEASE_FOR).number()? })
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
    (leases.len() as u64 <= TASKS_MAX).then_some(leases)
}

fn read_lease_request(given: &Given, warnings: &mut Warnings) -> Result<QueueRequest, Problem> {
    let acks = given.get(&opt::ACKS).parse(ACKS_ALLOWED, parse_acks)?;
    // A request may only acknowledge.
    let limits = u64::from(acks.is_none())..=TASKS_MAX;
    let parse_limit = |text: &str| u32::try_from(text::whole(text).filter(|limit| limits.contains(limit))?).ok();
    let limit = given.get(&opt::TASK_LIMIT).parse(TASKS_ALLOWED, parse_limit)?.unwrap_or(1);
    let lease_ms = given.get(&opt::LEASE_FOR).number()?;
    // A worker must not wait for the results of its acks until another task arrives.
    let wait = given.get(&opt::LEASE_WAIT).duration()?.filter(|_| acks.as_ref().is_none_or(Vec::is_empty));
    let results = task_results::read_many(
        acks.as_deref().unwrap_or_default(),
        given.get(&opt::RESULTS).text()?.as_deref(),
        given.get(&opt::RESULTS_OMITTED).text()?.as_deref(),
        LeaseText::parse,
        warnings,
    )
    .map_err(malformed)?;
    let details = TakeDetails { worker: worker_name(given)?, results };
    Ok(QueueRequest::Lease { limit, lease_ms, wait: wait.unwrap_or_default(), acks, details })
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
    /// `GET /groups`.
    ListGroups,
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
    Lease { limit: u32, lease_ms: Option<u64>, wait: Duration, acks: Option<Vec<Option<Lease>>>, details: TakeDetails },
    ListDead { after: Option<storage::Cursor>, limit: u32 },
    ListTasks { list: TaskList, group: Option<String>, after: Option<ListPosition>, limit: u32 },
    GetTask { task: storage::Cursor, finds_record: bool },
    ListGroups(GroupQuery),
    Pause(Pause),
    Write(Operation),
}

/// A request to pause a queue.
#[derive(Clone, Debug)]
pub(crate) struct Pause {
    /// Pauses only this group.
    pub(crate) group: Option<String>,
    /// Without it, the pause lasts until a resume.
    pub(crate) duration_ms: Option<u64>,
}

impl QueueRequest {
    /// Its filter `group`. That of a pause, a resume or a list of groups is unchecked, because it can also stand for a user.
    pub(crate) fn group(&self) -> Option<&str> {
        match self {
            QueueRequest::ListTasks { group, .. } | QueueRequest::Pause(Pause { group, .. }) => group.as_deref(),
            QueueRequest::ListGroups(GroupQuery::Named(group)) => Some(group),
            QueueRequest::Write(operation) => operation.group(),
            _ => None,
        }
    }

    /// Whether it acknowledges a task with a result.
    pub(crate) fn has_results(&self) -> bool {
        match self {
            QueueRequest::Lease { details, .. } => !details.results.is_empty(),
            request => matches!(request, QueueRequest::Write(Operation::Ack(_, Some(_)))),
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

    pub(super) fn table(self) -> &'static Table {
        use QueueAction::{Cancel, Discard, Retry};
        match self {
            QueueAction::Lease => &tables::LEASE,
            QueueAction::Ack(_) => &tables::ACK,
            QueueAction::Nack(_) => &tables::NACK,
            QueueAction::Extend(_) => &tables::EXTEND,
            QueueAction::Release(_) => &tables::RELEASE,
            QueueAction::ListTasks => &tables::TASK_LIST,
            QueueAction::GetTask(_) => &tables::ONE_TASK,
            QueueAction::ListDead => &tables::DEAD_LIST,
            QueueAction::ListGroups => &tables::GROUP_LIST,
            QueueAction::Pause => &tables::PAUSE,
            QueueAction::Resume => &tables::RESUME,
            QueueAction::Run(_) => &tables::NO_OPTIONS,
            Cancel("all") => &tables::CANCEL_ALL,
            Retry("all") | Discard("all") => &tables::ALL_DEAD,
            Cancel(_) | Retry(_) | Discard(_) => &tables::NO_FILTERS,
        }
    }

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
        let decoded = body_text(body).unwrap_or_default();
        let options = || self.table().read_request(query, &decoded).map_err(malformed_body);
        let parameters = || self.table().read_query(query);
        Ok(match self {
            QueueAction::Lease => read_lease_request(&options()?, warnings)?,
            QueueAction::Pause => {
                let given = options()?;
                let duration_ms = given.get(&opt::PAUSE_FOR).number()?;
                QueueRequest::Pause(Pause { group: given.get(&opt::GROUP_FILTER).string()?, duration_ms })
            }
            QueueAction::Resume => QueueRequest::Write(Operation::Resume(options()?.get(&opt::GROUP_FILTER).string()?)),
            QueueAction::ListGroups => QueueRequest::ListGroups(read_group_query(&parameters())?),
            QueueAction::Run(text) => QueueRequest::Write(Operation::Run(task(text)?)),
            QueueAction::Ack(text) => QueueRequest::Write(task_results::read_ack(lease(text)?, body, warnings)?),
            QueueAction::Nack(text) => QueueRequest::Write(read_nack(lease(text)?, &options()?)?),
            QueueAction::Release(text) => QueueRequest::Write(read_release(lease(text)?, &options()?)?),
            QueueAction::Extend(text) => QueueRequest::Write(read_extend(lease(text)?, &options()?)?),
            QueueAction::ListTasks => {
                let given = parameters();
                let list = given.get(&opt::STATE).parse(LISTS_ALLOWED, parse_list)?.unwrap_or(TaskList::Ready);
                let position = |text: &str| parse_position(list, text);
                let after = given.get(&opt::AFTER).parse("the \"next\" of the previous page", position)?;
                let limit = count(&given, &opt::TASK_LIMIT)?.unwrap_or(LIST_LIMIT_DEFAULT);
                QueueRequest::ListTasks { list, group: group_filter(&given)?, after, limit }
            }
            QueueAction::GetTask(text) => {
                QueueRequest::GetTask { finds_record: parameters().get(&opt::FINISHED).is_on()?, task: task(text)? }
            }
            QueueAction::Cancel("all") => QueueRequest::Write(read_cancel_all(&options()?)?),
            QueueAction::Cancel(text) => QueueRequest::Write(Operation::Cancel(task(text)?)),
            QueueAction::ListDead => {
                let given = parameters();
                let after = given.get(&opt::AFTER).parse("the cursor of a dead letter", parse_task)?;
                let limit = count(&given, &opt::TASK_LIMIT)?.unwrap_or(LIST_LIMIT_DEFAULT);
                match group_filter(&given)? {
                    None => QueueRequest::ListDead { after, limit },
                    group => {
                        QueueRequest::ListTasks { list: TaskList::Dead, group, after: after.map(dead_position), limit }
                    }
                }
            }
            QueueAction::Retry("all") => QueueRequest::Write(read_retry_all(&options()?)?),
            QueueAction::Discard("all") => QueueRequest::Write(read_discard_all(&options()?)?),
            QueueAction::Retry(text) => QueueRequest::Write(Operation::retry(Some(dead_letter(text)?))),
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
        let given = tables::SOCKET.read_query(query);
        Ok(WorkerOptions {
            has_api_token,
            name: worker_name(&given)?,
            prefetch: count(&given, &opt::PREFETCH)?.unwrap_or(1),
            confirm: given.get(&opt::CONFIRM).is_on()?,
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
