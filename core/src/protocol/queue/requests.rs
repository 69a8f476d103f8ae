//! The HTTP routes of work queues: leases, tasks, groups and dead letters. Most make one request to the store.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ::http::Method;
use serde_json::{Value, json};
use wrs_storage::protocol::{
    Execution, Failure, GroupQuery, Nack, Operation, Pauses, Refusal, TaskInfo, TaskList, Wait, Written,
};

use super::acks::Acks;
use super::{CONFIRM_TIMEOUT, add_time, check_command, encode, not_confirmed, tag};
use crate::api::problem::Problem;
use crate::api::queue::{Pause, QueueAction, QueueCall, QueueRequest, as_of_text, check_group, dead_position};
use crate::api::{Response, Warnings, is_guarded, task_results};
use crate::auth::grant::Intent;
use crate::base::id::{ChannelId, ConnId};
use crate::base::versions::GROUP_PAGES_SINCE;
use crate::broker::Broker;
use crate::broker::bus::interface::Key;
use crate::model::name::ChannelRef;
use crate::model::storage::{StorageError, StorageRequest, StorageResponse};
use crate::protocol::adapter::NodeEvent;
use crate::protocol::first_use;
use crate::protocol::io::Io;
use crate::protocol::parked::ParkedRequests;
use crate::protocol::request::{HttpRequest, authenticate, is_queue, needs_upgrade, require_api_token};
use crate::telemetry::event::Event;
use crate::telemetry::metrics::Counter;
use crate::users::{Access, Principal};

#[derive(Debug)]
struct Pending {
    /// `None` if the client has gone, and the request continues without it.
    conn: Option<ConnId>,
    /// Whether it waits for a task. At its deadline it stops waiting, and has [`CONFIRM_TIMEOUT`] for the response.
    waits: bool,
    channel: ChannelId,
    purpose: Purpose,
}

#[derive(Debug)]
enum Purpose {
    /// With the `message` of the response, if the request is a write.
    Single(&'static str),
    /// Like `Single`, with `data` that confirms the options of the request.
    Confirming(&'static str, Box<Value>),
    List {
        list: TaskList,
        group: Option<String>,
        limit: u32,
        /// How many requests to the store it has made.
        steps: u32,
    },
    /// Lists a page of this many paused groups.
    PausedGroups(u32),
    /// Reads a task, and then possibly cancels it. With an `owner`, the task must be that user's.
    Task {
        owner: Option<Arc<str>>,
        cancels: bool,
    },
    /// A bulk cancel or retry that takes several writes, with the number of tasks changed so far. It finishes even without its client.
    Steps(Box<Operation>, u64),
    Acks(Box<Acks>),
    /// Stores a pause, which is then read back. An earlier one may last longer.
    Pause(Pause),
    ReadPause(Pause),
    RetryAll,
    /// Waits until this many retried dead letters have all joined their groups, so that no task that is added after the response
    /// overtakes them.
    Sweep(u64),
}

/// The most requests to the store for one page of a group's finished tasks. Each examines up to 1,024 records. Unlike a backlog,
/// millions of records are normal, so the client decides how far to search.
const RECORD_SEARCH_STEPS_MAX: u32 = 16;

const CANCELLED: &str = "Success: the tasks are cancelled.";
const PAUSED: &str = "Success: the queue is paused.";
const RETRIED: &str = "Success: the dead letters are ready again.";

/// The group of a user's tasks need not have a name that a publisher could choose. It can still be looked up, paused and resumed.
fn check_selected_group(broker: &Broker, action: QueueAction, group: &str) -> Result<(), Problem> {
    let includes_users = matches!(action, QueueAction::ListGroups | QueueAction::Pause | QueueAction::Resume);
    if includes_users && broker.can_be_group_of_user(group) {
        return Ok(());
    }
    check_group(group)
}

/// Returns the access of a user who may read and cancel their own tasks, and that user.
fn own_tasks_access(io: &mut Io, principal: &Principal, channel: &ChannelRef) -> Option<(Access, Arc<str>)> {
    let Ok(Access::Granted(grant)) = io.broker.authorize_as(principal, channel, Intent::Publish) else { return None };
    let user = grant.identity()?.user().clone();
    let is_allowed = io
        .broker
        .catalogue()
        .is(grant.channel(), |channel| channel.queue_features().is_some_and(|features| features.own_tasks));
    is_allowed.then_some((Access::Granted(grant), user))
}

/// An access rule for the route of an ack also covers the field `acks`.
fn check_ack_rule(io: &Io, request: &HttpRequest, principal: &Principal, channel: &ChannelRef) -> Result<(), Problem> {
    let is_covered =
        || is_guarded(io.cx.config, io.broker.catalogue(), &Method::POST, channel, "/leases/0a1B2c3D-1_1/ack");
    if !principal.has_api_token() && is_covered() { require_api_token(io.cx.config, request) } else { Ok(()) }
}

/// Returns the task as its owner sees it, if it is theirs.
fn visible(task: TaskInfo, owner: Option<&str>) -> Option<TaskInfo> {
    match owner {
        None => Some(task),
        Some(_) if encode::meta(&task.frame).user == owner => {
            let execution = Execution { worker: None, result: None, ..task.execution };
            Some(TaskInfo { execution, error: None, failure: Failure { stack: None, ..task.failure }, ..task })
        }
        Some(_) => None,
    }
}

/// The requests that wait for the store.
#[derive(Debug, Default)]
pub(super) struct Requests {
    pending: BTreeMap<Key, Pending>,
}

fn success(operation: &Operation) -> &'static str {
    match operation {
        Operation::Ack(..) => "Success: the task is done.",
        Operation::Release { .. } => "Success: the task is released.",
        _ if operation.discards() => "Success: the dead letters are deleted.",
        Operation::Cancel(_) | Operation::CancelAll { .. } => CANCELLED,
        Operation::Resume(None) => "Success: the queue is resumed.",
        Operation::Resume(Some(_)) => "Success: the group is resumed.",
        Operation::Run(_) => "Success: the task has no delay any more.",
        Operation::Nack(_) => "Success: the attempt is recorded as failed.",
        Operation::Extend { .. } => "Success: the lease is extended.",
        Operation::Retry { .. } => RETRIED,
        _ => "Success.",
    }
}

fn confirmation(operation: &Operation) -> Option<Value> {
    match *operation {
        Operation::Release { wait, pauses, .. } if wait.until().is_some() || pauses != Pauses::Nothing => {
            let pause = match pauses {
                Pauses::Nothing => None,
                Pauses::Queue => Some(true.into()),
                Pauses::Group => Some("group".into()),
            };
            Some(present([("at", wait.until().map(Value::from)), ("pause", pause)]))
        }
        Operation::Nack(Nack { wait: Some(Wait::Until(at)), .. }) => Some(json!({"at": at})),
        Operation::Resume(Some(ref group)) => Some(json!({"group": group, "paused": false, "pausedUntil": null})),
        _ => None,
    }
}

fn counted(message: &str, count: u64) -> Response {
    Response::data(message, &json!({"count": count}))
}

/// Returns an object of the fields that have a value.
fn present<const N: usize>(fields: [(&str, Option<Value>); N]) -> Value {
    fields.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
}

/// The response to a bulk cancel or retry. It repeats the filters, so that a client can tell that they have applied.
fn changed(operation: &Operation, count: u64) -> Response {
    let as_of = match *operation {
        Operation::CancelAll { as_of, .. } | Operation::Retry { as_of, .. } => as_of,
        _ => None,
    };
    let (group, as_of) = (operation.group().map(Value::from), as_of.map(|as_of| as_of_text(as_of).into()));
    Response::data(success(operation), &present([("count", Some(count.into())), ("group", group), ("asOf", as_of)]))
}

/// The response to a pause, from the description of its queue or group.
fn paused(Pause { group, duration_ms }: Pause, described: StorageResponse) -> Result<Response, Problem> {
    let state = match described {
        StorageResponse::Queue(stats) => stats.activity.map(|queue| (queue.is_paused, queue.paused_until)),
        StorageResponse::Groups(list) => list.groups.first().map(|group| (group.is_paused, group.paused_until)),
        _ => None,
    };
    // The pause is stored, so a failed read is no refusal.
    let (is_paused, end) = state.ok_or_else(not_confirmed)?;
    let message = if group.is_some() { "Success: the group is paused." } else { PAUSED };
    let data = present([
        ("group", group.map(Value::from)),
        ("for", duration_ms.map(Value::from)),
        ("paused", Some(is_paused.into())),
        ("pausedUntil", Some(end.into())),
    ]);
    Ok(Response::data(message, &data))
}

/// An older node can list only the first page of the paused groups.
fn for_all_nodes(broker: &Broker, wanted: QueueRequest) -> Result<QueueRequest, Problem> {
    match wanted {
        QueueRequest::ListGroups(GroupQuery::PausedAfter { after, limit })
            if !broker.members().all_support(GROUP_PAGES_SINCE) =>
        {
            after.is_none().then_some(QueueRequest::ListGroups(GroupQuery::Paused(limit))).ok_or_else(needs_upgrade)
        }
        wanted => Ok(wanted),
    }
}

/// Asks for one dead letter that a bulk retry or discard has not processed yet.
fn first_unswept() -> StorageRequest {
    StorageRequest::ListTasks { list: TaskList::Unswept, group: None, after: None, limit: 1 }
}

/// Logs a change of many tasks that ends early, because its client may not be there to retry it.
fn log_unfinished(io: &mut Io, channel: ChannelId, count: u64, why: &str) {
    let id = channel.display(io.cx.config.id_length);
    let message =
        format!("a cancel or retry in the queue {id} has stopped after {count} tasks, because {why}; repeat it");
    io.cx.out.log(Event::StorageWarning { message });
}

/// Returns the first request to the store. With an `owner`, the client may only see that user's tasks.
fn plan(io: &Io, queue: ChannelId, wanted: QueueRequest, owner: Option<Arc<str>>) -> (Purpose, StorageRequest) {
    let list_tasks = |list, group: Option<String>, after, limit| {
        (
            Purpose::List { list, group: group.clone(), limit, steps: 1 },
            StorageRequest::ListTasks { list, group, after, limit },
        )
    };
    match wanted {
        QueueRequest::Lease { limit, lease_ms, wait, acks: Some(leases), details } => {
            let acks = Box::new(Acks::new(leases, io.broker.active_keep_ms(queue)));
            let request = acks.request(limit, lease_ms, !wait.is_zero(), details);
            (Purpose::Acks(acks), request)
        }
        QueueRequest::Lease { limit, lease_ms, wait, acks: None, details } => {
            (Purpose::Single(""), StorageRequest::take(limit, lease_ms, !wait.is_zero(), details.worker))
        }
        QueueRequest::ListDead { after, limit } => list_tasks(TaskList::Dead, None, after.map(dead_position), limit),
        QueueRequest::ListTasks { list, group, after, limit } => list_tasks(list, group, after, limit),
        QueueRequest::GetTask { task, finds_record } => {
            (Purpose::Task { owner, cancels: false }, StorageRequest::GetTask { task, finds_record })
        }
        QueueRequest::ListGroups(query @ GroupQuery::PausedAfter { limit, .. }) => {
            (Purpose::PausedGroups(limit), StorageRequest::Groups(query))
        }
        QueueRequest::ListGroups(query) => (Purpose::Single(""), StorageRequest::Groups(query)),
        QueueRequest::Pause(pause) => {
            let Pause { group, duration_ms } = pause.clone();
            let is_plain = group.is_none() && duration_ms.is_none();
            let purpose = if is_plain { Purpose::Single(PAUSED) } else { Purpose::Pause(pause) };
            (purpose, StorageRequest::Pause { group, duration_ms })
        }
        // The user of a task never changes, so it can be checked before the write.
        QueueRequest::Write(Operation::Cancel(task)) if owner.is_some() => {
            (Purpose::Task { owner, cancels: true }, StorageRequest::GetTask { task, finds_record: false })
        }
        QueueRequest::Write(operation) => {
            let purpose = match operation {
                Operation::Retry { task: None, group: None, as_of: None, .. } => Purpose::RetryAll,
                Operation::CancelAll { .. } | Operation::Retry { task: None, .. } => {
                    Purpose::Steps(Box::new(operation.clone()), 0)
                }
                _ if let Some(data) = confirmation(&operation) => {
                    Purpose::Confirming(success(&operation), Box::new(data))
                }
                _ => Purpose::Single(success(&operation)),
            };
            (purpose, StorageRequest::Write(add_time(io.broker, operation)))
        }
    }
}

impl Requests {
    pub(super) fn contains(&self, key: Key) -> bool {
        self.pending.contains_key(&key)
    }

    pub(super) fn serve(
        &mut self,
        io: &mut Io,
        parked: &mut ParkedRequests,
        request: &HttpRequest,
        QueueCall { channel, action }: QueueCall,
    ) -> Result<(), Problem> {
        let channel = match ChannelRef::parse(channel, io.cx.config.id_length) {
            Err(_) if !channel.contains(':') => return Err(Problem::not_a_channel(channel)),
            parsed => parsed?,
        };
        let principal = authenticate(io, request.head)?;
        let intent = match action {
            // Unlike other management, a pause creates its queue by first use.
            QueueAction::Pause if principal.has_api_token() => Intent::Publish,
            _ if action.is_management() => Intent::Manage,
            _ => Intent::Subscribe,
        };
        let (access, owner) = match io.broker.authorize_as(&principal, &channel, intent) {
            Ok(access) => (access, None),
            Err(denied) => {
                let own = action.is_about_one_task().then(|| own_tasks_access(io, &principal, &channel)).flatten();
                own.map(|(access, user)| (access, Some(user))).ok_or(denied)?
            }
        };
        let mut warnings = Warnings::default();
        let wanted = for_all_nodes(io.broker, action.read(request.query(), request.body, &mut warnings)?)?;
        wanted.group().map_or(Ok(()), |group| check_selected_group(io.broker, action, group))?;
        if matches!(&wanted, QueueRequest::Lease { acks: Some(acks), .. } if !acks.is_empty()) {
            check_ack_rule(io, request, &principal, &channel)?;
        }
        if action == QueueAction::Lease {
            request.check_waiting_request(&io.cx)?;
        }
        let grant = match access {
            Access::Granted(grant) => grant,
            // A worker may start before the first producer.
            Access::Create(name) => {
                let creates = matches!(action, QueueAction::Lease | QueueAction::Pause)
                    && first_use::creates_queue(io.broker, &name);
                if creates && action == QueueAction::Pause && io.broker.catalogue().find(name.as_str()).is_none() {
                    // With a misspelled name, the intended queue would keep running.
                    let warning =
                        format!("The queue \"{name}\" did not exist, so this pause has created it. Check its name.");
                    io.transport.response_options().add_warning(request.conn(), warning);
                }
                return first_use::wait(io, parked, request, &name, creates);
            }
        };
        let conn = request.conn();
        let channel = grant.channel();
        if !is_queue(io.broker, channel) {
            return Err(Problem::needs_queue());
        }
        if let QueueRequest::Write(command) = &wanted {
            check_command(io, &grant, principal.has_api_token(), command)?;
        }
        if wanted.has_results() && io.broker.active_keep_ms(channel).is_none() {
            warnings.push(task_results::NOT_KEPT.to_owned());
            io.broker.metrics_mut().increase(Counter::TaskResultsDropped, 1);
        }
        io.transport.response_options().set_warnings(conn, warnings);
        let wait = match wanted {
            QueueRequest::Lease { wait, .. } => {
                io.broker.watch_token(&mut io.cx, conn, &grant);
                wait
            }
            _ => Duration::ZERO,
        };
        let (purpose, first) = plan(io, channel, wanted, owner);
        if !action.is_management() {
            io.broker.record_use(&mut io.cx, channel);
        }
        io.note_user(conn, grant.identity().map(|identity| identity.user().clone()));
        let key = self.defer(io, request, channel, purpose, wait);
        io.broker.watch_channel(&mut io.cx, channel);
        io.broker.storage_request(&mut io.cx, tag(key), channel, first);
        Ok(())
    }

    /// `wait` is how long the request waits for a task.
    fn defer(
        &mut self,
        io: &mut Io,
        request: &HttpRequest,
        channel: ChannelId,
        purpose: Purpose,
        wait: Duration,
    ) -> Key {
        let (key, waits) = (io.broker.next_key(&mut io.cx), !wait.is_zero());
        self.pending.insert(key, Pending { conn: Some(request.conn()), waits, channel, purpose });
        if waits {
            io.broker.begin_wait(&mut io.cx, channel, key);
        }
        io.defer(request.stream, tag(key), channel, io.cx.now + if waits { wait } else { CONFIRM_TIMEOUT });
        key
    }

    pub(super) fn on_response(&mut self, io: &mut Io, key: Key, response: StorageResponse) {
        let Some(Pending { conn, channel, purpose, .. }) = self.take(io, key) else { return };
        let now = io.broker.millis();
        let mut continue_with = |io: &mut Io, purpose, request| {
            self.pending.insert(key, Pending { conn, waits: false, channel, purpose });
            if let Some(conn) = conn {
                io.set_deadline(conn, io.cx.now + CONFIRM_TIMEOUT);
            }
            io.broker.storage_request(&mut io.cx, tag(key), channel, request);
        };
        if let StorageResponse::Tasks(tasks) | StorageResponse::Acked { tasks, .. } = &response {
            io.broker.metrics_mut().messages_out(tasks.len() as u64, 0);
        }
        let response = match (purpose, response) {
            (Purpose::Acks(acks), response) => {
                acks.on_response(response).inspect_err(|_| io.broker.end_storage_requests(&mut io.cx, tag(key)))
            }
            (Purpose::Steps(_, count), StorageResponse::Failed(StorageError::Unavailable))
                if count > 0 || conn.is_none() =>
            {
                log_unfinished(io, channel, count, "the storage is unavailable");
                Err(not_confirmed())
            }
            (Purpose::Sweep(_), StorageResponse::Failed(StorageError::Unavailable)) => Err(not_confirmed()),
            (Purpose::ReadPause(pause), response) => paused(pause, response),
            (_, StorageResponse::Failed(error)) => Err(Problem::storage(error)),
            (Purpose::PausedGroups(limit), StorageResponse::Groups(list)) => Ok(encode::paused_groups(list, limit)),
            (_, StorageResponse::Groups(list)) => Ok(encode::groups(&list)),
            (Purpose::Pause(pause), StorageResponse::Written(_)) => {
                let group = pause.group.clone().map(GroupQuery::Named);
                let request = group.map_or(StorageRequest::DescribeQueue, StorageRequest::Groups);
                return continue_with(io, Purpose::ReadPause(pause), request);
            }
            (_, StorageResponse::Tasks(tasks)) => Ok(encode::tasks(&tasks, io.broker.active_keep_ms(channel))),
            (Purpose::List { list, group, limit, steps }, StorageResponse::Listed { tasks, next }) => {
                let may_continue = list != TaskList::Finished || steps < RECORD_SEARCH_STEPS_MAX;
                // The store has examined only tasks of other groups so far.
                if tasks.is_empty() && next.is_some() && may_continue {
                    let request = StorageRequest::ListTasks { list, group: group.clone(), after: next, limit };
                    return continue_with(io, Purpose::List { list, group, limit, steps: steps + 1 }, request);
                }
                Ok(encode::task_list(list, group.as_deref(), &tasks, next, now))
            }
            (Purpose::Task { owner, cancels }, StorageResponse::Listed { mut tasks, .. }) => {
                match tasks.pop().and_then(|task| visible(task, owner.as_deref())) {
                    Some(task) if cancels => {
                        let request = StorageRequest::Write(Operation::Cancel(task.cursor));
                        return continue_with(io, Purpose::Single(CANCELLED), request);
                    }
                    Some(task) => Ok(encode::task(&task, now)),
                    None => Err(Problem::storage(StorageError::Refused(Refusal::NoTask))),
                }
            }
            (Purpose::Steps(mut operation, earlier), StorageResponse::Written(Written::Cancelled(count, progress))) => {
                operation.continue_after(progress);
                let request = StorageRequest::Write(Operation::clone(&operation));
                return continue_with(io, Purpose::Steps(operation, earlier + count), request);
            }
            (Purpose::Steps(operation, earlier), StorageResponse::Written(Written::Count(count))) => {
                Ok(changed(&operation, earlier + count))
            }
            // Even if this request has found no dead letters, an earlier retry may still be in progress.
            (Purpose::RetryAll, StorageResponse::Written(Written::Count(count))) => {
                return continue_with(io, Purpose::Sweep(count), first_unswept());
            }
            (Purpose::Sweep(count), StorageResponse::Listed { tasks, .. }) => match tasks.is_empty() {
                true => Ok(counted(RETRIED, count)),
                false => return continue_with(io, Purpose::Sweep(count), first_unswept()),
            },
            (Purpose::Single(success), StorageResponse::Written(Written::Count(count))) => Ok(counted(success, count)),
            (Purpose::Single(success), StorageResponse::Written(_)) => Ok(Response::message(success)),
            (Purpose::Confirming(success, data), StorageResponse::Written(_)) => Ok(Response::data(success, &*data)),
            (purpose, response) => return debug_assert!(false, "{response:?} is not a response for {purpose:?}"),
        };
        if let Some(conn) = conn {
            io.complete(conn, response);
        }
    }

    pub(super) fn on_timeout(&mut self, io: &mut Io, key: Key) {
        if !self.stop_waiting(io, key) {
            self.give_up(io, key);
        }
    }

    pub(super) fn on_node(&mut self, io: &mut Io, event: NodeEvent) {
        for key in self.pending.keys().copied().collect::<Vec<_>>() {
            match event {
                NodeEvent::Draining => _ = self.stop_waiting(io, key),
                // The worker can get tasks from another node. A write keeps waiting, because it may still be stored.
                NodeEvent::Unavailable => {
                    if self.pending.get(&key).is_some_and(|pending| pending.waits) {
                        self.give_up(io, key);
                    }
                }
                NodeEvent::LastCall | NodeEvent::Stopped | NodeEvent::Evicted => {
                    if !matches!(event, NodeEvent::Stopped) {
                        self.give_up(io, key);
                    }
                    if let Some(Pending { channel, purpose: Purpose::Steps(_, count), .. }) = self.remove(io, key) {
                        log_unfinished(io, channel, count, "this node has stopped serving");
                    }
                }
                _ => return,
            }
        }
    }

    /// Returns whether the request was waiting for a task.
    fn stop_waiting(&mut self, io: &mut Io, key: Key) -> bool {
        let Some(Pending { conn: Some(conn), waits: waits @ true, channel, .. }) = self.pending.get_mut(&key) else {
            return false;
        };
        *waits = false;
        io.broker.end_wait(&mut io.cx, *channel, key);
        io.set_deadline(*conn, io.cx.now + CONFIRM_TIMEOUT);
        io.broker.cancel_take(&mut io.cx, tag(key));
        true
    }

    fn give_up(&mut self, io: &mut Io, key: Key) {
        if let Some(conn) = self.detach(io, key) {
            io.complete(conn, Err(not_confirmed()));
        }
    }

    /// Separates a pending request from its connection, and returns the connection. Only [`Purpose::Steps`] continues without it.
    pub(super) fn detach(&mut self, io: &mut Io, key: Key) -> Option<ConnId> {
        match self.pending.get_mut(&key)? {
            Pending { conn, purpose: Purpose::Steps(..), .. } => conn.take(),
            _ => self.remove(io, key)?.conn,
        }
    }

    fn take(&mut self, io: &mut Io, key: Key) -> Option<Pending> {
        let pending = self.pending.remove(&key)?;
        if pending.waits {
            io.broker.end_wait(&mut io.cx, pending.channel, key);
        }
        Some(pending)
    }

    fn remove(&mut self, io: &mut Io, key: Key) -> Option<Pending> {
        let pending = self.take(io, key)?;
        io.broker.end_storage_requests(&mut io.cx, tag(key));
        Some(pending)
    }
}
