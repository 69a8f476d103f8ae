//! The routes of work queues, their parameters and their errors.

use std::fmt;
use std::ops::RangeInclusive;
use std::time::Duration;

use http::{Method, StatusCode};
use serde_json::value::RawValue;
use wrs_storage::protocol::{self as storage, Lease, Operation};

use super::parameters::read;
use super::{Allow, Problem, switch};
use crate::base::cursor::{Cursor, Edition};
use crate::base::text;
use crate::model::settings::LEASE_MS;
use crate::wire::http::Query;

/// The range of `prefetch` and `limit`.
const COUNT: RangeInclusive<u64> = 1..=1_000;
const DEAD_LETTERS_DEFAULT: u32 = 100;

/// A duration that clients give as a query parameter or as a JSON field.
pub(crate) struct DurationField {
    name: &'static str,
    millis: RangeInclusive<u64>,
    allowed: &'static str,
}

/// How long a task waits before it is ready.
pub(crate) const DELAY: DurationField =
    DurationField { name: "delay", millis: 0..=30 * 86_400_000, allowed: "a duration from 0 to \"30d\"" };
/// How long a lease lasts.
pub(crate) const LEASE_FOR: DurationField =
    DurationField { name: "for", millis: LEASE_MS, allowed: "a duration from \"1s\" to \"12h\"" };
const WAIT: DurationField = DurationField { name: "wait", millis: 0..=60_000, allowed: "a duration from 0 to \"60s\"" };

impl DurationField {
    fn parse(&self, text: &str) -> Option<u64> {
        let millis = u64::try_from(text::duration(text, Duration::from_millis(1))?.as_millis()).ok()?;
        self.millis.contains(&millis).then_some(millis)
    }

    /// Reads the query parameter, in milliseconds.
    pub(crate) fn in_query(&self, query: Query<'_>) -> Result<Option<u64>, Problem> {
        optional(query, self.name, self.allowed, |text| self.parse(text))
    }

    /// Reads the value of the JSON field, which is a string or a number of milliseconds.
    pub(crate) fn in_json(&self, value: Option<&RawValue>) -> Result<Option<u64>, Problem> {
        let invalid = || Problem::bad_request(format!("The field \"{}\" must be {}.", self.name, self.allowed));
        let millis = value.map(|value| self.parse(value.get().trim_matches('"')).ok_or_else(invalid));
        millis.transpose().map_err(|problem| problem.coded("malformed"))
    }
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

fn count(query: Query<'_>, name: &str) -> Result<Option<u32>, Problem> {
    let parse = |text: &str| u32::try_from(text::whole(text).filter(|count| COUNT.contains(count))?).ok();
    optional(query, name, "a whole number from 1 to 1000", parse)
}

/// A task's id as clients see it.
pub(crate) fn task_cursor(task: storage::Cursor) -> Cursor {
    Cursor { edition: Edition::of_bits(task.log), offset: task.offset }
}

fn parse_task(text: &str) -> Option<storage::Cursor> {
    Cursor::parse(text).map(|cursor| storage::Cursor { log: cursor.edition.bits(), offset: cursor.offset })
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
    /// `GET /dead`.
    ListDead,
    Retry(&'p str),
    Discard(&'p str),
}

/// A request about a work queue.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct QueueCall<'p> {
    /// The id or the name, as it was sent.
    pub(crate) channel: &'p str,
    pub(crate) action: QueueAction<'p>,
}

impl<'p> QueueCall<'p> {
    /// Returns `None` if the path is another one, and the allowed methods if it does not have this method.
    pub(crate) fn parse(method: &Method, path: &'p str) -> Option<Result<Self, Allow>> {
        let mut segments = path.strip_prefix("/channels/")?.split('/');
        let channel = segments.next()?;
        let action = match std::array::from_fn::<_, 4, _>(|_| segments.next()) {
            [Some("leases"), None, ..] => QueueAction::Lease,
            [Some("leases"), Some(lease), Some("ack"), None] => QueueAction::Ack(lease),
            [Some("leases"), Some(lease), Some("nack"), None] => QueueAction::Nack(lease),
            [Some("leases"), Some(lease), Some("extend"), None] => QueueAction::Extend(lease),
            [Some("dead"), None, ..] => QueueAction::ListDead,
            [Some("dead"), Some(cursor), Some("retry"), None] => QueueAction::Retry(cursor),
            [Some("dead"), Some(cursor), Some("discard"), None] => QueueAction::Discard(cursor),
            _ => return None,
        };
        let allowed = if action == QueueAction::ListDead { Method::GET } else { Method::POST };
        let method = if method == Method::HEAD { &Method::GET } else { method };
        Some(match *method == allowed {
            true => Ok(QueueCall { channel, action }),
            false => Err(Allow::default().with(allowed.as_str())),
        })
    }
}

/// A [`QueueAction`] with valid parameters.
#[derive(Debug)]
pub(crate) enum QueueRequest {
    Lease { limit: u32, lease_ms: Option<u64>, wait: Duration },
    ListDead { after: Option<storage::Cursor>, limit: u32 },
    Write(Operation),
}

impl QueueAction<'_> {
    pub(crate) fn is_about_dead_letters(self) -> bool {
        matches!(self, QueueAction::ListDead | QueueAction::Retry(_) | QueueAction::Discard(_))
    }

    pub(crate) fn read(self, query: Query<'_>) -> Result<QueueRequest, Problem> {
        let lease = |text| {
            LeaseText::parse(text)
                .ok_or_else(|| Problem::bad_request("The lease is invalid. Pass the field \"lease\" of a task."))
        };
        let dead_letter = |text| match text {
            "all" => Ok(None),
            _ => parse_task(text).map(Some).ok_or_else(|| {
                Problem::bad_request("The cursor is invalid. Pass the field \"cursor\" of a dead letter, or \"all\".")
            }),
        };
        Ok(match self {
            QueueAction::Lease => QueueRequest::Lease {
                limit: count(query, "limit")?.unwrap_or(1),
                lease_ms: LEASE_FOR.in_query(query)?,
                wait: Duration::from_millis(WAIT.in_query(query)?.unwrap_or(0)),
            },
            QueueAction::Ack(text) => QueueRequest::Write(Operation::Ack(lease(text)?)),
            QueueAction::Nack(text) => QueueRequest::Write(Operation::Nack {
                lease: lease(text)?,
                delay_ms: DELAY.in_query(query)?,
                is_dead: switch(query, "dead")?.unwrap_or(false),
            }),
            QueueAction::Extend(text) => {
                QueueRequest::Write(Operation::Extend { lease: lease(text)?, lease_ms: LEASE_FOR.in_query(query)? })
            }
            QueueAction::ListDead => QueueRequest::ListDead {
                after: optional(query, "after", "the cursor of a dead letter", parse_task)?,
                limit: count(query, "limit")?.unwrap_or(DEAD_LETTERS_DEFAULT),
            },
            QueueAction::Retry(text) => QueueRequest::Write(Operation::Retry(dead_letter(text)?)),
            QueueAction::Discard(text) => QueueRequest::Write(Operation::Discard(dead_letter(text)?)),
        })
    }
}

/// The parameters of a WebSocket worker.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WorkerOptions {
    /// The most tasks that it holds without having acked or nacked them.
    pub(crate) prefetch: u32,
    /// Whether each command gets a response.
    pub(crate) confirm: bool,
}

impl WorkerOptions {
    pub(crate) fn read(query: Query<'_>) -> Result<Self, Problem> {
        Ok(WorkerOptions {
            prefetch: count(query, "prefetch")?.unwrap_or(1),
            confirm: switch(query, "confirm")?.unwrap_or(false),
        })
    }
}

impl Problem {
    /// 409 for readers, requests and webhooks on a work queue.
    pub(crate) fn work_queue() -> Self {
        let detail = "This channel is a work queue, so its tasks must be leased. Use POST /channels/{id}/leases, or a \
                      WebSocket on /channels/{id}/connect.";
        Problem::new(StatusCode::CONFLICT, detail).coded("work-queue")
    }

    /// 409 for leases, dead letters and delays on any other channel.
    pub(crate) fn needs_queue() -> Self {
        let detail = "This channel is not a work queue. Create one with \"pattern\":\"work-queue\".";
        Problem::new(StatusCode::CONFLICT, detail).coded("needs-queue")
    }
}
