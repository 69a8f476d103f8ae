//! Clients that lease tasks, and then ack, nack or abandon them.

use std::collections::VecDeque;

use serde_json::{Value, json};

use super::connection::{Connection, SocketEvent};
use super::context::{Client, Context, Kind, Phase, text};
use super::tasks::Lease;
use crate::sim::SECOND;

/// Records a task object that a worker requested at `requested_at`.
fn receive(cx: &mut Context, task: &Value, requested_at: u64) -> Result<Lease, String> {
    let attempt = task["attempt"].as_u64().ok_or_else(|| format!("a worker got {task}"))?;
    let lease = Lease { id: text(&task["lease"]), text: text(&task["data"]), attempt };
    let now = cx.now();
    let ledger = cx.ledger(Kind::Queue);
    let offset = ledger.offset(&text(&task["cursor"]))?;
    ledger.record(offset, &lease.text)?;
    cx.tasks.on_lease(&lease, requested_at, now)?;
    Ok(lease)
}

/// An ack or a nack that was sent.
#[derive(Debug)]
struct Command {
    name: &'static str,
    lease: Lease,
}

impl Command {
    /// Tasks whose text ends with 7 always fail, so that they become dead letters.
    fn decide(cx: &mut Context, lease: Lease) -> Command {
        let now = cx.now();
        if lease.text.ends_with('7') || cx.phase == Phase::Faults && cx.below(4) == 0 {
            cx.tasks.on_possible_release(&lease, now);
            return Command { name: "nack", lease };
        }
        cx.tasks.on_ack_sent(&lease);
        Command { name: "ack", lease }
    }

    /// `error` is the code of a response that says that nothing was changed.
    fn on_result(&self, cx: &mut Context, error: Option<&str>) -> Result<(), String> {
        let now = cx.now();
        match (self.name, error) {
            ("ack", None) => cx.tasks.on_ack_confirmed(&self.lease, now),
            ("ack", Some("storage-unavailable")) => cx.tasks.on_ack_refused(&self.lease),
            // Permitted by docs/errors.md#error-codes: the storage has no leader, or has not confirmed the write.
            // Permitted by docs/errors.md#error-codes: the lease of a nack has ended.
            (_, None | Some("storage-unavailable" | "not-confirmed")) | ("nack", Some("lease-lost")) => {}
            (_, Some(code)) => return Err(format!("{self:?} got {code}")),
        }
        Ok(())
    }
}

/// One `POST /leases`, and a request for each of its tasks.
#[derive(Debug)]
pub(super) struct HttpWorker {
    lease_request: Option<Connection>,
    commands: Vec<(Command, Connection)>,
}

impl HttpWorker {
    pub(super) fn new(cx: &mut Context) -> HttpWorker {
        let query = cx.pick(&["", "&limit=3", "&limit=3&wait=2s"]);
        let line = format!("POST {}{query}", cx.path(Kind::Queue, "/leases"));
        HttpWorker { lease_request: Some(cx.request(&line, "", "")), commands: Vec::new() }
    }

    fn poll_lease_request(&mut self, cx: &mut Context) -> Result<(), String> {
        let Some(lease_request) = &mut self.lease_request else { return Ok(()) };
        let (requested_at, Some(reply)) = (lease_request.opened_at(), lease_request.reply(&mut cx.world)) else {
            return Ok(());
        };
        self.lease_request = None;
        ensure!(reply.status == 200 || reply.is_temporary(), "a request for tasks got {reply:?}");
        for task in reply.body["data"].as_array().into_iter().flatten() {
            let lease = receive(cx, task, requested_at)?;
            if cx.phase == Phase::Faults && cx.below(3) == 0 {
                continue;
            }
            let command = Command::decide(cx, lease);
            let path = cx.path(Kind::Queue, &format!("/leases/{}/{}", command.lease.id, command.name));
            self.commands.push((command, cx.request(&format!("POST {path}"), "", "")));
        }
        Ok(())
    }
}

impl Client for HttpWorker {
    fn poll(&mut self, cx: &mut Context) -> Result<bool, String> {
        self.poll_lease_request(cx)?;
        for (command, mut connection) in std::mem::take(&mut self.commands) {
            match connection.reply(&mut cx.world) {
                None => self.commands.push((command, connection)),
                Some(reply) if reply.is_unknown() => {}
                Some(reply) if reply.status == 200 => command.on_result(cx, None)?,
                Some(reply) if reply.status == 503 => command.on_result(cx, Some("storage-unavailable"))?,
                Some(reply) => command.on_result(cx, Some(&text(&reply.body["code"])))?,
            }
        }
        Ok(self.lease_request.is_none() && self.commands.is_empty())
    }
}

/// A WebSocket worker with `prefetch=1` and `confirm=true`, which reconnects.
#[derive(Debug, Default)]
pub(super) struct SocketWorker {
    connection: Option<Connection>,
    /// When its slot became free.
    requested_at: u64,
    task: Option<Lease>,
    /// All that it has got on this connection.
    leases: Vec<Lease>,
    /// When it connects, or finishes its task.
    acts_at: u64,
    unconfirmed: VecDeque<Command>,
}

impl SocketWorker {
    fn on_frame(&mut self, cx: &mut Context, frame: &str) -> Result<(), String> {
        let object: Value = serde_json::from_str(frame).map_err(|error| format!("{frame}: {error}"))?;
        if object["type"] == "ok" || object["type"] == "error" {
            let command = self.unconfirmed.pop_front().ok_or_else(|| format!("{frame} confirms no command"))?;
            return command.on_result(cx, object["code"].as_str());
        }
        let lease = receive(cx, &object, self.requested_at)?;
        self.leases.push(lease.clone());
        ensure!(self.task.replace(lease).is_none(), "a worker with prefetch=1 got a second task: {frame}");
        self.acts_at = cx.now() + if cx.phase == Phase::Faults { cx.below(SECOND) } else { 0 };
        Ok(())
    }
}

impl Client for SocketWorker {
    fn stays_until_the_end(&self) -> bool {
        true
    }

    fn poll(&mut self, cx: &mut Context) -> Result<bool, String> {
        if self.connection.is_none() && cx.now() >= self.acts_at {
            self.connection = Some(cx.websocket(Kind::Queue, "&confirm=true", ""));
            self.requested_at = cx.now();
        }
        while let Some(connection) = &mut self.connection
            && let Some(event) = connection.next_event(&mut cx.world)?
        {
            match event {
                SocketEvent::Text(frame) => self.on_frame(cx, &frame)?,
                SocketEvent::Ended(code) => {
                    ensure!(code.is_none_or(|code| code < 4400), "{self:?} is closed with {code:?}");
                    // Permitted by docs/spec/workers.md#process-tasks-over-a-websocket: the tasks of a worker that disconnects fail
                    // at once.
                    for lease in &self.leases {
                        cx.tasks.on_possible_release(lease, 0);
                    }
                    *self = SocketWorker { acts_at: cx.now() + cx.below(SECOND), ..SocketWorker::default() };
                }
            }
        }
        if let Some(connection) = &self.connection
            && (cx.now() >= self.acts_at || cx.victim.is_some())
            && let Some(lease) = self.task.take()
        {
            let command = Command::decide(cx, lease);
            connection.send(&mut cx.world, &[json!({command.name: command.lease.id}).to_string()]);
            self.unconfirmed.push_back(command);
            self.requested_at = cx.now();
        }
        Ok(cx.phase == Phase::Ending)
    }
}
