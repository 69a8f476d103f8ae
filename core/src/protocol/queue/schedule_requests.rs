//! The HTTP routes of schedules. A *configured* schedule is in this node's configuration, and a *stored* one in the storage. The storage
//! knows the last runs of both, so a response takes up to two requests to it.

use std::sync::Arc;

use ::http::StatusCode;
use bytes::BytesMut;
use percent_encoding::percent_decode_str;
use serde::Serialize;
use serde_json::value::RawValue;
use wrs_storage::protocol::{
    LastRun, Refusal, RunState, ScheduleChange, ScheduleDefinition, ScheduleQuery, StoredSchedule, Written,
};

use super::{CONFIRM_TIMEOUT, encode, not_confirmed, tag};
use crate::api::options::{opt, tables};
use crate::api::problem::{Problem, malformed};
use crate::api::route::ScheduleCall;
use crate::api::{Response, queue};
use crate::base::boxed_map::BoxedMap;
use crate::base::cron::{Timetable, explain_abbreviation};
use crate::base::error_code::ErrorCode;
use crate::base::id::{ChannelId, ConnId};
use crate::base::text;
use crate::broker::bus::interface::Key;
use crate::codec::members::BodyFault;
use crate::model::refusal::PublishError;
use crate::model::storage::{ScheduleRequest, StorageError, StorageResponse};
use crate::protocol::adapter::NodeEvent;
use crate::protocol::first_use;
use crate::protocol::io::Io;
use crate::protocol::parked::ParkedRequests;
use crate::protocol::request::{HttpRequest, is_queue};
use crate::telemetry::metrics::Limit;
use crate::users::schedules::{Schedule, stored_timetable};

/// One page has room for all configured schedules.
const LIMIT_DEFAULT: u32 = 1_000;
/// The starts of `next` and `after`. The name of the page's last schedule follows.
const AFTER_CONFIGURED: &str = "file:";
const AFTER_STORED: &str = "api:";
const STORED: &str = "Success: the schedule is stored.";

/// A schedule as clients see it.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Row {
    name: String,
    queue: String,
    cron: String,
    timezone: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    data: Option<Box<RawValue>>,
    next: Option<u64>,
    last: Option<u64>,
    last_state: Option<&'static str>,
    source: &'static str,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    disabled: bool,
}

impl Row {
    fn of_configured(schedule: &Schedule, last: LastRun, now: u64) -> Self {
        let stored = StoredSchedule {
            definition: schedule.to_stored(),
            revision: 0,
            since: 0,
            is_disabled: false,
            deferral: None,
            last,
        };
        Row { source: "file", ..Row::new(stored, Some(&schedule.timetable), now) }
    }

    fn of_stored(stored: StoredSchedule, now: u64) -> Self {
        let timetable = stored_timetable(&stored.definition);
        Row::new(stored, timetable.as_deref(), now)
    }

    fn new(
        StoredSchedule { definition, is_disabled, last, .. }: StoredSchedule,
        timetable: Option<&Timetable>,
        now: u64,
    ) -> Self {
        let timetable = timetable.filter(|_| !is_disabled);
        Row {
            name: definition.name,
            queue: definition.queue,
            cron: definition.cron,
            timezone: definition.timezone,
            data: definition.data.and_then(|data| RawValue::from_string(data).ok()),
            next: timetable.and_then(|timetable| timetable.next(now.max(last.due.unwrap_or(0)))),
            last: last.due,
            last_state: match last.state {
                RunState::Unknown => None,
                RunState::Stored(status) => Some(encode::state_text(status)),
                RunState::Finished => Some("finished"),
            },
            source: "api",
            disabled: is_disabled,
        }
    }
}

/// What a response shows.
#[derive(Clone, Copy, Debug)]
enum Shape {
    List,
    /// One schedule, with the status and the `message` of the response.
    One(StatusCode, &'static str),
}

/// A response that is being collected.
#[derive(Debug)]
struct Reading {
    shape: Shape,
    /// The schedules whose last runs have yet to be read.
    configured: Vec<Arc<Schedule>>,
    /// The query that follows them.
    query: Option<ScheduleQuery>,
    rows: Vec<Row>,
    next: Option<String>,
}

impl Reading {
    fn new(shape: Shape, configured: Vec<Arc<Schedule>>, query: Option<ScheduleQuery>) -> Self {
        Reading { shape, configured, query, rows: Vec::new(), next: None }
    }

    fn page(io: &Io, request: &HttpRequest) -> Result<Self, Problem> {
        let given = tables::SCHEDULE_LIST.read_query(request.query());
        let limit = queue::count(&given, &opt::TASK_LIMIT)?.unwrap_or(LIMIT_DEFAULT);
        let after = given.get(&opt::AFTER).text()?;
        let after = after.as_deref().unwrap_or(AFTER_CONFIGURED);
        let Some(after) = after.strip_prefix(AFTER_CONFIGURED) else {
            let invalid = || malformed("The parameter \"after\" must be the \"next\" of the previous page.");
            let after = Some(after.strip_prefix(AFTER_STORED).ok_or_else(invalid)?.to_owned());
            return Ok(Reading::new(Shape::List, Vec::new(), Some(ScheduleQuery::List { after, limit })));
        };

        let remaining = io.broker.schedules().iter().filter(|schedule| *schedule.name > *after);
        let configured: Vec<_> = remaining.take(limit as usize).cloned().collect();
        Ok(match (limit - configured.len() as u32, configured.last()) {
            (0, Some(last)) => {
                let next = Some(format!("{AFTER_CONFIGURED}{}", last.name));
                Reading { next, ..Reading::new(Shape::List, configured, None) }
            }
            (limit, _) => Reading::new(Shape::List, configured, Some(ScheduleQuery::List { after: None, limit })),
        })
    }

    /// Returns the next request to the storage, unless the response is complete.
    fn next_request(&mut self, io: &Io) -> Option<ScheduleRequest> {
        if !io.broker.has_storage() {
            self.add_configured(io, &[]);
            return None;
        }
        if self.configured.is_empty() {
            return self.query.take().map(ScheduleRequest::Query);
        }
        let find = |name: &str| io.broker.catalogue().find(name).filter(|queue| is_queue(io.broker, *queue));
        let queue = |schedule: &Schedule| find(schedule.queue.as_str()).unwrap_or(ChannelId::NONE);
        Some(ScheduleRequest::LastRuns(
            self.configured.iter().map(|schedule| (queue(schedule), schedule.group())).collect(),
        ))
    }

    /// `runs` is in the order of the schedules, or empty if none has run.
    fn add_configured(&mut self, io: &Io, runs: &[LastRun]) {
        let runs = runs.iter().copied().chain(std::iter::repeat(LastRun::default()));
        let schedules = std::mem::take(&mut self.configured).into_iter().zip(runs);
        self.rows.extend(schedules.map(|(schedule, last)| Row::of_configured(&schedule, last, io.broker.millis())));
    }

    fn response(self, io: &mut Io, conn: ConnId) -> Result<Response, Problem> {
        if let (Shape::One(..), [row]) = (self.shape, &self.rows[..])
            && let Some(why) = explain_abbreviation(&row.timezone)
        {
            io.transport.response_options().add_warning(conn, format!("In this schedule, {why}."));
        }
        let (status, message, data) = match self.shape {
            Shape::List => (StatusCode::OK, "Success: the schedules.", serde_json::to_string(&self.rows)),
            Shape::One(status, message) => {
                (status, message, serde_json::to_string(self.rows.first().ok_or_else(no_schedule)?))
            }
        };
        let next = match self.shape {
            Shape::List => format!(r#","next":{}"#, serde_json::Value::from(self.next)),
            Shape::One(..) => String::new(),
        };
        let body = format!(r#"{{"message":"{message}","data":{}{next}}}"#, data.unwrap_or_default());
        Ok(Response::json(status, BytesMut::from(body.as_str())))
    }
}

#[derive(Debug)]
enum Purpose {
    Read(Reading),
    /// Reads the schedule that a `PUT` with a misleading time zone would replace. It must have that zone already.
    CheckZone(ChannelId, ScheduleDefinition),
    /// With the schedule's name.
    Put(String),
    Delete,
}

fn no_schedule() -> Problem {
    Problem::not_found("No schedule has this name.").coded(ErrorCode::NoSchedule)
}

fn invalid(why: &str) -> Problem {
    malformed(format!("The schedule is invalid: {why}."))
}

fn decode_name(name: &str) -> String {
    percent_decode_str(name).decode_utf8_lossy().into_owned()
}

/// Returns the name of a schedule that a request may change.
fn changeable_name(io: &Io, name: &str) -> Result<String, Problem> {
    let name = decode_name(name);
    if io.broker.schedules().get(&name).is_some() {
        let detail = "This schedule is in the server's configuration. Change it there, or choose another name.";
        return Err(Problem::new(StatusCode::CONFLICT, detail).coded(ErrorCode::ScheduleInFile));
    }
    Ok(name)
}

fn read_schedule(io: &Io, request: &HttpRequest, name: &str) -> Result<Schedule, Problem> {
    let name = changeable_name(io, name)?;
    let body = text::decode(request.body).map_err(|why| malformed(BodyFault::NotText(why).to_string()))?;
    Schedule::of_request(name, text::trim(&body), io.broker.namespaces(), io.cx.config).map_err(|why| invalid(&why))
}

/// Refuses a misleading time zone, unless the stored schedule has it too. A program that repeats its definitions thus keeps working.
fn check_zone(zone: &str, stored: Option<&StoredSchedule>) -> Result<(), Problem> {
    let is_new = stored.is_none_or(|stored| stored.definition.timezone != zone);
    explain_abbreviation(zone).filter(|_| is_new).map_or(Ok(()), |why| Err(invalid(&why)))
}

fn put(queue: ChannelId, definition: ScheduleDefinition) -> (Purpose, ScheduleRequest) {
    (Purpose::Put(definition.name.clone()), ScheduleRequest::Put(queue, definition))
}

/// The requests that wait for the storage.
#[derive(Debug, Default)]
pub(super) struct ScheduleRequests {
    pending: BoxedMap<Key, (ConnId, Purpose)>,
}

impl ScheduleRequests {
    pub(super) fn contains(&self, key: Key) -> bool {
        self.pending.contains_key(&key)
    }

    pub(super) fn serve(
        &mut self,
        io: &mut Io,
        parked: &mut ParkedRequests,
        request: &HttpRequest,
        call: ScheduleCall,
    ) -> Result<Option<Response>, Problem> {
        let (purpose, first) = match call {
            ScheduleCall::List | ScheduleCall::Get(_) => {
                let mut reading = match call {
                    ScheduleCall::Get(name) => {
                        let (name, shape) = (decode_name(name), Shape::One(StatusCode::OK, "Success: the schedule."));
                        match io.broker.schedules().get(&name) {
                            Some(schedule) => Reading::new(shape, vec![schedule.clone()], None),
                            None => Reading::new(shape, Vec::new(), Some(ScheduleQuery::Named(name))),
                        }
                    }
                    _ => Reading::page(io, request)?,
                };
                let Some(first) = reading.next_request(io) else {
                    return reading.response(io, request.conn()).map(Some);
                };
                (Purpose::Read(reading), first)
            }
            ScheduleCall::Put(name) => {
                let schedule = read_schedule(io, request, name)?;
                if !io.broker.catalogue().storage().has_format_7 {
                    // No schedule is stored.
                    check_zone(schedule.timetable.zone(), None)?;
                }
                // Creating the queue now starts the storage, and shows the client any reason why the runs would be refused.
                let queue = io.broker.catalogue().find(schedule.queue.as_str());
                let queue = match queue.filter(|queue| io.broker.catalogue().is_confirmed(*queue)) {
                    None => return first_use::wait(io, parked, request, &schedule.queue, true).map(|()| None),
                    Some(queue) if !is_queue(io.broker, queue) => return Err(Problem::needs_queue()),
                    Some(queue) if io.broker.catalogue().feeds().is_feed(queue) => {
                        return Err(PublishError::Feed.into());
                    }
                    Some(queue) => queue,
                };
                for warning in &schedule.warnings {
                    io.transport.response_options().add_warning(request.conn(), format!("{warning}."));
                }
                let definition = schedule.to_stored();
                match explain_abbreviation(&definition.timezone) {
                    Some(_) => (
                        Purpose::CheckZone(queue, definition),
                        ScheduleRequest::Query(ScheduleQuery::Named(schedule.name)),
                    ),
                    None => put(queue, definition),
                }
            }
            ScheduleCall::Delete(name) => {
                let name = changeable_name(io, name)?;
                if !io.broker.catalogue().has_storage() {
                    return Err(no_schedule());
                }
                (Purpose::Delete, ScheduleRequest::Change(ScheduleChange::Delete(name)))
            }
        };
        let key = io.broker.next_key(&mut io.cx);
        io.defer(request.stream, tag(key), ChannelId::NONE, io.cx.now + CONFIRM_TIMEOUT);
        self.pending.insert(key, (request.conn(), purpose));
        io.broker.schedule_request(&mut io.cx, tag(key), first);
        Ok(None)
    }

    pub(super) fn on_response(&mut self, io: &mut Io, key: Key, response: StorageResponse) {
        let Some((conn, purpose)) = self.pending.remove(&key) else { return };
        let mut reading = match (purpose, response) {
            // The change of a `PUT` has been made, so its failed read must not look like a refusal.
            (Purpose::Read(Reading { shape: Shape::One(_, STORED), .. }), StorageResponse::Failed(_)) => {
                return io.complete(conn, Err(not_confirmed()));
            }
            (_, StorageResponse::Failed(error)) => {
                if error == StorageError::Refused(Refusal::GroupFull) {
                    io.limit_reached(Limit::NamespaceStorage);
                }
                return io.complete(conn, Err(Problem::storage(error)));
            }
            (Purpose::CheckZone(queue, definition), StorageResponse::Schedules { schedules, .. }) => {
                if let Err(problem) = check_zone(&definition.timezone, schedules.first()) {
                    return io.complete(conn, Err(problem));
                }
                let (purpose, request) = put(queue, definition);
                self.pending.insert(key, (conn, purpose));
                return io.broker.schedule_request(&mut io.cx, tag(key), request);
            }
            (Purpose::Delete, StorageResponse::Written(Written::Count(count))) => {
                let response = (count > 0).then(|| Response::message("Success: the schedule is deleted."));
                return io.complete(conn, response.ok_or_else(no_schedule));
            }
            (Purpose::Put(name), StorageResponse::Written(Written::Count(created))) => {
                let shape = Shape::One(if created > 0 { StatusCode::CREATED } else { StatusCode::OK }, STORED);
                self.pending.insert(key, (conn, Purpose::Read(Reading::new(shape, Vec::new(), None))));
                return io.broker.schedule_request(
                    &mut io.cx,
                    tag(key),
                    ScheduleRequest::Query(ScheduleQuery::Named(name)),
                );
            }
            (Purpose::Read(mut reading), StorageResponse::LastRuns(runs)) => {
                reading.add_configured(io, &runs);
                reading
            }
            (Purpose::Read(mut reading), StorageResponse::Schedules { schedules, next }) => {
                // A schedule that the configuration is about to take over is listed once.
                let schedules =
                    schedules.into_iter().filter(|stored| io.broker.schedules().get(&stored.definition.name).is_none());
                reading.rows.extend(schedules.map(|stored| Row::of_stored(stored, io.broker.millis())));
                reading.next = next.map(|position| format!("{AFTER_STORED}{}", position.name));
                reading
            }
            (purpose, response) => return debug_assert!(false, "{response:?} is not a response for {purpose:?}"),
        };
        let Some(request) = reading.next_request(io) else {
            let response = reading.response(io, conn);
            return io.complete(conn, response);
        };
        self.pending.insert(key, (conn, Purpose::Read(reading)));
        io.broker.schedule_request(&mut io.cx, tag(key), request);
    }

    pub(super) fn on_node(&mut self, io: &mut Io, event: NodeEvent) {
        for key in self.pending.keys().copied().collect::<Vec<_>>() {
            match event {
                NodeEvent::LastCall | NodeEvent::Evicted => self.give_up(io, key),
                NodeEvent::Stopped => _ = self.remove(io, key),
                _ => return,
            }
        }
    }

    pub(super) fn give_up(&mut self, io: &mut Io, key: Key) {
        if let Some(conn) = self.remove(io, key) {
            io.complete(conn, Err(not_confirmed()));
        }
    }

    /// Forgets a request, and returns its connection. A change still takes effect.
    pub(super) fn remove(&mut self, io: &mut Io, key: Key) -> Option<ConnId> {
        let (conn, _) = self.pending.remove(&key)?;
        io.broker.end_storage_requests(&mut io.cx, tag(key));
        Some(conn)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_abbreviation_is_accepted_only_if_the_stored_schedule_has_it() {
        let [name, queue, cron, timezone] = ["a", "jobs:a", "@daily", "EST"].map(str::to_owned);
        let definition = ScheduleDefinition { name, queue, cron, timezone, data: None, digest: 0 };
        let last = LastRun::default();
        let stored = StoredSchedule { definition, revision: 1, since: 0, is_disabled: false, deferral: None, last };
        assert_eq!(["EST", "MST", "UTC"].map(|zone| check_zone(zone, Some(&stored)).is_ok()), [true, false, true]);
        assert!(check_zone("EST", None).is_err());
    }
}
