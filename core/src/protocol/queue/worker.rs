//! One work queue worker on a WebSocket: its leased tasks, and its commands (such as acks) that the store has not confirmed yet.
//!
//! A worker has at most one request for tasks at the store. It makes one only while it holds fewer leases than its `prefetch`, and has room
//! in its send buffer.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::BytesMut;
use wrs_storage::protocol::{Lease, Operation, Task};

use super::{CONFIRM_TIMEOUT, ID, add_time, check_command, encode, not_confirmed, tag};
use crate::api::problem::Problem;
use crate::api::queue::WorkerOptions;
use crate::auth::grant::Grant;
use crate::base::error_code::ErrorCode;
use crate::base::id::ConnId;
use crate::base::time::{Time, earlier};
use crate::broker::bus::interface::Key;
use crate::codec::frame::{self, OpCode, text_frame};
use crate::model::pattern::envelope;
use crate::model::storage::{StorageRequest, StorageResponse};
use crate::protocol::io::{AdapterTimer, Io};
use crate::telemetry::metrics::Counter;

/// A worker with this many unconfirmed commands is not read.
const COMMANDS_MAX: usize = 2_048;
/// A worker is also not read while its unconfirmed acks have this many bytes of results.
const RESULT_BYTES_MAX: usize = 256 << 10;
/// The pause before a worker asks for tasks again after the store was unavailable.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// The key of the worker that has made each pending request to the store.
#[derive(Debug, Default)]
pub(super) struct RequestIndex(BTreeMap<Key, Key>);

impl RequestIndex {
    /// Forgets a request that has its response, and returns its worker.
    pub(super) fn complete(&mut self, request: Key) -> Option<Key> {
        self.0.remove(&request)
    }

    /// Stops waiting for a request's response. A write still takes effect.
    fn abandon(&mut self, io: &mut Io, request: Key) {
        self.0.remove(&request);
        io.broker.end_storage_requests(&mut io.cx, tag(request));
    }
}

/// The state of a worker's request for tasks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Demand {
    Idle,
    Requested(Key),
    RetryAt(Time),
}

#[derive(Debug)]
struct Command {
    request: Key,
    deadline: Time,
    /// The size of the task's result in an ack.
    bytes: usize,
    result: Option<Result<(), Box<Problem>>>,
}

#[derive(Debug)]
pub(super) struct Worker {
    key: Key,
    conn: ConnId,
    grant: Grant,
    options: WorkerOptions,
    demand: Demand,
    /// The leases that it has neither acked nor nacked on this socket, including those that have expired.
    leases: BTreeSet<Lease>,
    /// The commands whose results have not been reported, oldest first. A refusal can arrive before earlier results.
    commands: VecDeque<Command>,
    /// The sum of their `bytes`.
    command_bytes: usize,
    /// The size of the last tasks that were sent. They may exceed the send buffer, because the server chose to send them.
    last_delivery: usize,
    timer: Option<Time>,
}

impl Worker {
    pub(super) fn new(key: Key, conn: ConnId, grant: Grant, options: WorkerOptions) -> Self {
        let (leases, commands, command_bytes, last_delivery, timer) = Default::default();
        Worker {
            key,
            conn,
            grant,
            options,
            demand: Demand::Idle,
            leases,
            commands,
            command_bytes,
            last_delivery,
            timer,
        }
    }

    pub(super) fn accepts_commands(&self) -> bool {
        self.commands.len() < COMMANDS_MAX && self.command_bytes < RESULT_BYTES_MAX
    }

    /// Whether it sends commands or pings faster than it reads the responses.
    pub(super) fn is_too_slow(&self, io: &Io, unsent: usize) -> bool {
        unsent > io.cx.config.send_buffer_bytes_max + self.last_delivery
    }

    fn request(&self, io: &mut Io, index: &mut RequestIndex, request: StorageRequest) -> Key {
        let key = io.broker.next_key(&mut io.cx);
        index.0.insert(key, self.key);
        io.broker.storage_request(&mut io.cx, tag(key), self.grant.channel(), request);
        key
    }

    /// Reports the results that are due, asks for tasks if it can take some, and updates its timer. Call this after every change.
    pub(super) fn advance(&mut self, io: &mut Io, index: &mut RequestIndex) {
        self.report_results(io, index);
        let unsent = io.transport.connection_state(self.conn).map_or(0, |state| state.unsent);
        let has_room = unsent <= io.broker.send_buffer(&io.cx, self.grant.channel()) / 2;
        // Without room, the transport must call `on_flushed` after the next write.
        io.transport.set_steady(self.conn, has_room);
        if matches!(self.demand, Demand::RetryAt(at) if at <= io.cx.now) {
            self.demand = Demand::Idle;
        }
        let limit = self.options.prefetch.saturating_sub(self.leases.len() as u32);
        let is_closing = io.cx.is_draining() || io.services.tasks.pending_close(self.conn).is_some();
        if self.demand == Demand::Idle && limit > 0 && has_room && !is_closing {
            let take = StorageRequest::take(limit, None, true, self.options.name.clone());
            self.demand = Demand::Requested(self.request(io, index, take));
        }
        let retry = if let Demand::RetryAt(at) = self.demand { Some(at) } else { None };
        let next = earlier(retry, self.commands.front().map(|command| command.deadline));
        // A timer that fires early does no harm, so it is not moved for every confirmed command.
        let next = earlier(next, self.timer);
        if next != self.timer {
            io.set_timer(&mut self.timer, ID, AdapterTimer::Client(self.key), next);
        }
    }

    pub(super) fn on_timer(&mut self) {
        self.timer = None;
    }

    pub(super) fn on_response(&mut self, io: &mut Io, request: Key, response: StorageResponse) {
        match response {
            StorageResponse::Tasks(tasks) => {
                self.demand = Demand::Idle;
                self.deliver(io, &tasks);
            }
            _ if self.demand == Demand::Requested(request) => self.demand = Demand::RetryAt(io.cx.now + RETRY_INTERVAL),
            response => {
                let position = self.commands.binary_search_by_key(&request, |command| command.request);
                let command = position.ok().and_then(|position| self.commands.get_mut(position));
                debug_assert!(command.is_some(), "{response:?} belongs to no command");
                if let Some(command) = command {
                    command.result = Some(if let StorageResponse::Failed(error) = response {
                        Err(Box::new(Problem::storage(error)))
                    } else {
                        Ok(())
                    });
                }
            }
        }
    }

    fn deliver(&mut self, io: &mut Io, tasks: &[Task]) {
        if tasks.is_empty() {
            return;
        }
        let (mut frames, mut text) = (BytesMut::new(), BytesMut::new());
        for task in tasks {
            self.leases.insert(task.lease);
            text.clear();
            encode::put_task(&mut text, task);
            frame::encode(&mut frames, OpCode::Text, &text);
        }
        self.last_delivery = frames.len();
        io.broker.metrics_mut().messages_out(tasks.len() as u64, 0);
        io.conns().send(self.conn, frames.freeze());
        io.broker.record_use(&mut io.cx, self.grant.channel());
    }

    pub(super) fn execute(&mut self, io: &mut Io, index: &mut RequestIndex, command: Operation) {
        let deadline = io.cx.now + CONFIRM_TIMEOUT;
        if let Err(problem) = check_command(io, &self.grant, self.options.has_api_token, &command) {
            let (request, result) = (io.broker.next_key(&mut io.cx), Some(Err(Box::new(problem))));
            return self.commands.push_back(Command { request, deadline, bytes: 0, result });
        }
        let command = add_time(io.broker, command);
        match command.lease() {
            Some(lease) if !matches!(command, Operation::Extend { .. }) => _ = self.leases.remove(&lease),
            _ => io.broker.record_use(&mut io.cx, self.grant.channel()),
        }
        let bytes = command.result_bytes();
        if bytes > 0 && io.broker.active_keep_ms(self.grant.channel()).is_none() {
            io.broker.metrics_mut().increase(Counter::TaskResultsDropped, 1);
        }
        self.command_bytes += bytes;
        let request = self.request(io, index, StorageRequest::Write(command));
        self.commands.push_back(Command { request, deadline, bytes, result: None });
    }

    fn report_results(&mut self, io: &mut Io, index: &mut RequestIndex) {
        let now = io.cx.now;
        while let Some(command) =
            self.commands.pop_front_if(|command| command.result.is_some() || command.deadline <= now)
        {
            self.command_bytes -= command.bytes;
            match command.result {
                Some(Ok(())) if self.options.confirm => io.conns().send(self.conn, text_frame(br#"{"type":"ok"}"#)),
                Some(Ok(())) => {}
                Some(Err(problem)) => self.refuse(io, &problem),
                None => {
                    index.abandon(io, command.request);
                    self.refuse(io, &not_confirmed());
                }
            }
        }
    }

    fn refuse(&self, io: &mut Io, problem: &Problem) {
        io.record_refusal(self.conn, None, problem);
        if self.options.confirm {
            let mut text = BytesMut::new();
            let fallback = if problem.is_temporary() { ErrorCode::Unavailable } else { ErrorCode::NoChannel };
            envelope::error_message(&mut text, problem.code.unwrap_or(fallback).as_str(), &problem.detail);
            io.conns().send(self.conn, text_frame(&text));
        }
    }

    /// Makes its request for tasks stop waiting.
    pub(super) fn cancel_demand(&self, io: &mut Io) {
        if let Demand::Requested(request) = self.demand {
            io.broker.cancel_take(&mut io.cx, tag(request));
        }
    }

    /// Ends the worker. Its commands are still applied. Unless it `keeps_leases`, its other leases fail after them.
    pub(super) fn end(mut self, io: &mut Io, index: &mut RequestIndex, keeps_leases: bool) {
        io.set_timer(&mut self.timer, ID, AdapterTimer::Client(self.key), None);
        // Cancel the request for tasks first, or the released tasks could be leased to this worker again.
        if let Demand::Requested(request) = self.demand {
            index.abandon(io, request);
        }
        for command in &self.commands {
            index.abandon(io, command.request);
        }
        if !keeps_leases && !self.leases.is_empty() {
            let release = Operation::Disconnect(self.leases.iter().copied().collect());
            let request = self.request(io, index, StorageRequest::Write(release));
            index.abandon(io, request);
        }
    }
}
