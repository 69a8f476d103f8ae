//! Work queues: leases and tasks over HTTP, workers on WebSockets, webhooks as workers, schedules, and reports of dead letters.
//!
//! The store decides which worker gets a task and when a lease ends. This adapter only translates, and paces its WebSockets. Tasks are
//! added by the same adapters that publish to other channels.

mod acks;
mod command;
mod encode;
mod push;
mod push_request;
mod reports;
mod requests;
mod schedule_progress;
mod schedule_requests;
mod schedule_times;
mod scheduler;
mod worker;
mod workers;

use std::time::Duration;

use ::http::{Method, StatusCode};
use wrs_storage::protocol::{Nack, Operation, Pauses, Wait};

use super::adapter::{Adapter, NodeEvent};
use super::io::{AdapterTimer, Io};
use super::parked::ParkedRequests;
use super::request::{HttpRequest, LEFT_CLUSTER, check_due_time, require_manager};
use crate::api::options::opt;
use crate::api::problem::Problem;
use crate::api::queue::QueueCall;
use crate::api::route::ScheduleCall;
use crate::api::{Response, is_guarded};
use crate::auth::grant::{Denied, Grant};
use crate::base::error_code::ErrorCode;
use crate::base::id::{ChannelId, ConnId};
use crate::broker::Broker;
use crate::broker::bus::interface::{AdapterId, Key, Notification, QueueEvent, Tag};
use crate::codec::frame::CloseCode;
use crate::model::name::ChannelRef;
use crate::transport::ClientInfo;
use push::Pushes;
use reports::Reports;
use requests::Requests;
use schedule_requests::ScheduleRequests;
use scheduler::Scheduler;
use workers::Workers;

pub(super) const ID: AdapterId = AdapterId(11);

/// How long the store may take to respond to a request that does not wait for tasks.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(10);

fn tag(key: Key) -> Tag {
    Tag { adapter: ID, key }
}

fn not_confirmed() -> Problem {
    let detail = "The queue did not confirm the request in time. It may or may not have taken effect. Retry it.";
    Problem::new(StatusCode::GATEWAY_TIMEOUT, detail).coded(ErrorCode::NotConfirmed)
}

/// Adds the time to a nack. Any other command stays as it is.
fn add_time(broker: &Broker, mut command: Operation) -> Operation {
    if let Operation::Nack(Nack { failure: Some(failure), .. }) = &mut command {
        failure.time = Some(broker.millis()).filter(|time| *time > 0);
    }
    command
}

/// Checks the options `at` and `pause` of a worker's command. A pause stops other workers too, so it needs what `POST /pause` needs.
fn check_command(io: &Io, grant: &Grant, has_api_token: bool, command: &Operation) -> Result<(), Problem> {
    if let Operation::Release { pauses: Pauses::Queue | Pauses::Group, .. } = command {
        require_manager(grant, "The option \"pause\" stops other workers too, so it")?;
        let queue = &ChannelRef::Id(grant.channel());
        if !has_api_token && is_guarded(io.cx.config, io.broker.catalogue(), &Method::POST, queue, "/pause") {
            return Err(Problem::guarded_channel(true));
        }
    }
    match *command {
        Operation::Nack(Nack { wait: Some(Wait::Until(at)), .. })
        | Operation::Release { wait: Wait::Until(at), .. } => check_due_time(io.broker, at),
        _ => Ok(()),
    }
}

/// What a WebSocket on a queue is.
pub(super) enum Role {
    Worker(Grant),
    /// Each of its messages is a task. The grant only allows publishing.
    Producer(Grant),
}

impl Role {
    pub(super) fn of(request: &HttpRequest, grant: Grant) -> Result<Role, Problem> {
        if opt::PULL.in_query(request.query()).switch()?.unwrap_or(true) && grant.permissions().receive {
            return Ok(Role::Worker(grant));
        }
        Ok(Role::Producer(grant.publish_only().ok_or(Denied::CannotPublish)?))
    }
}

#[derive(Debug)]
pub(super) struct Queues {
    requests: Requests,
    workers: Workers,
    reports: Reports,
    pushes: Pushes,
    scheduler: Scheduler,
    schedule_requests: ScheduleRequests,
}

impl Queues {
    pub(super) fn new() -> Self {
        Queues {
            requests: Requests::default(),
            workers: Workers::new(),
            reports: Reports::default(),
            pushes: Pushes::default(),
            scheduler: Scheduler::default(),
            schedule_requests: ScheduleRequests::default(),
        }
    }

    pub(super) fn on_event(&mut self, io: &mut Io, channel: ChannelId, event: QueueEvent) {
        match event {
            QueueEvent::Unreported => self.reports.on_unreported(io, channel),
            QueueEvent::Webhooks => self.pushes.on_changed(io, channel),
            QueueEvent::WebhookQuery(to, ticket) => self.pushes.on_query(io, channel, to, ticket),
        }
    }

    /// Whether tasks have been sent to webhooks, and their results are not stored yet.
    pub(super) fn is_pushing(&self) -> bool {
        self.pushes.is_busy()
    }

    pub(super) fn serve(
        &mut self,
        io: &mut Io,
        parked: &mut ParkedRequests,
        request: &HttpRequest,
        call: QueueCall,
    ) -> Result<(), Problem> {
        self.requests.serve(io, parked, request, call)
    }

    pub(super) fn serve_schedules(
        &mut self,
        io: &mut Io,
        parked: &mut ParkedRequests,
        request: &HttpRequest,
        call: ScheduleCall,
    ) -> Result<Option<Response>, Problem> {
        self.schedule_requests.serve(io, parked, request, call)
    }

    pub(super) fn wake_schedules(&mut self, io: &mut Io) {
        self.scheduler.wake(io);
    }

    /// Starts a [`Role::Worker`].
    pub(super) fn connect(&mut self, io: &mut Io, request: &HttpRequest, grant: Grant) -> Result<(), Problem> {
        self.workers.connect(io, request, grant)
    }
}

impl Adapter for Queues {
    fn on_broker(&mut self, io: &mut Io, key: Key, notification: Notification) {
        match notification {
            _ if self.pushes.contains(key) => self.pushes.on_broker(io, key, notification),
            _ if self.scheduler.contains(key) => self.scheduler.on_broker(io, key, notification),
            _ if self.reports.contains(key) => self.reports.on_broker(io, key, notification),
            Notification::Storage(response) if self.requests.contains(key) => {
                self.requests.on_response(io, key, response)
            }
            Notification::Storage(response) if self.schedule_requests.contains(key) => {
                self.schedule_requests.on_response(io, key, response)
            }
            Notification::Storage(response) => self.workers.on_response(io, key, response),
            // The request was given up after its response had been queued.
            Notification::UrlResponse(_)
            | Notification::Published { .. }
            | Notification::Refused(_)
            | Notification::Opened(_) => {}
            other => self.workers.on_admission(io, key, other),
        }
    }

    fn on_node(&mut self, io: &mut Io, event: NodeEvent) {
        self.requests.on_node(io, event);
        self.schedule_requests.on_node(io, event);
        self.workers.on_node(io, event);
        self.pushes.on_node(io, event);
    }

    fn on_timer(&mut self, io: &mut Io, timer: AdapterTimer) {
        match timer {
            AdapterTimer::Client(key) if self.pushes.contains(key) => self.pushes.on_timer(io, key),
            AdapterTimer::Retry => self.scheduler.on_timer(io),
            timer => self.workers.on_timer(io, timer),
        }
    }

    fn on_data(&mut self, io: &mut Io, conn: ConnId, bytes: &mut [u8]) -> usize {
        self.workers.on_data(io, conn, bytes)
    }

    fn on_flushed(&mut self, io: &mut Io, client: ClientInfo, unsent: usize) -> bool {
        self.workers.on_flushed(io, client, unsent)
    }

    fn close(&mut self, io: &mut Io, client: ClientInfo, code: CloseCode, reason: &str) {
        // A worker that loses its node through no fault of its own may reconnect and ack.
        let keeps_leases = io.cx.is_draining() || reason == LEFT_CLUSTER;
        self.workers.remove(io, client, Some(code), keeps_leases);
        io.conns().close_websocket(client.sender.conn, code, reason, false);
    }

    fn on_disconnected(&mut self, io: &mut Io, client: ClientInfo) {
        self.workers.remove(io, client, None, false);
    }

    fn on_request_timeout(&mut self, io: &mut Io, key: Key) {
        self.requests.on_timeout(io, key);
        self.schedule_requests.give_up(io, key);
    }

    fn on_request_cancelled(&mut self, io: &mut Io, key: Key) {
        self.requests.detach(io, key);
        self.schedule_requests.remove(io, key);
    }
}
