//! The HTTP routes for leases and dead letters. Each request is one request to the store.

use std::collections::BTreeMap;

use serde_json::json;
use wrs_storage::protocol::{Operation, Written};

use super::{CONFIRM_TIMEOUT, encode, not_confirmed, record_use, tag};
use crate::api::Answer;
use crate::api::problem::Problem;
use crate::api::queue::{QueueAction, QueueCall, QueueRequest};
use crate::auth::grant::{Denied, Intent};
use crate::base::id::ConnId;
use crate::broker::interface::Key;
use crate::model::name::ChannelRef;
use crate::model::storage::{StorageRequest, StorageResponse};
use crate::protocol::adapter::NodeEvent;
use crate::protocol::first_use;
use crate::protocol::io::Io;
use crate::protocol::parked::ParkedRequests;
use crate::protocol::request::{HttpRequest, authenticate, is_queue, wall_clock};
use crate::users::Access;

#[derive(Debug)]
struct Pending {
    conn: ConnId,
    /// Whether it waits for a task. At its deadline it stops waiting, and has [`CONFIRM_TIMEOUT`] for the response.
    waits: bool,
    /// The `message` of the response, if the request is a write.
    success: &'static str,
}

/// The requests that wait for the store.
#[derive(Debug, Default)]
pub(super) struct Requests {
    pending: BTreeMap<Key, Pending>,
}

fn success(operation: &Operation) -> &'static str {
    match operation {
        Operation::Ack(_) => "Success: the task is done.",
        Operation::Nack { .. } => "Success: the attempt is recorded as failed.",
        Operation::Extend { .. } => "Success: the lease is extended.",
        Operation::Retry(_) => "Success: the dead letters are ready again.",
        Operation::Discard(_) => "Success: the dead letters are deleted.",
        _ => "Success.",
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
            Err(_) if !channel.contains(':') => return Err(Problem::not_a_channel()),
            parsed => parsed?,
        };
        let principal = authenticate(io, request.head)?;
        let intent = if action.is_about_dead_letters() { Intent::Manage } else { Intent::Subscribe };
        let access = io.broker.authorize_as(&principal, &channel, intent)?;
        let wanted = action.read(request.query(), request.body, wall_clock(io))?;
        if action == QueueAction::Lease {
            request.check_new_client(&io.cx)?;
        }
        let grant = match access {
            Access::Granted(grant) => grant,
            // A worker may start before the first producer.
            Access::Create(name) => {
                let creates = action == QueueAction::Lease && first_use::creates_queue(io.broker, &name);
                if !creates && io.broker.catalogue().find(name.as_str()).is_none() {
                    return Err(Denied::NoNamedChannel.into());
                }
                return first_use::wait(io, parked, request, &name, creates);
            }
        };
        let (conn, channel) = (request.conn(), grant.channel());
        if !is_queue(io.broker, channel) {
            return Err(Problem::needs_queue());
        }
        let (mut pending, mut timeout) = (Pending { conn, waits: false, success: "" }, CONFIRM_TIMEOUT);
        let wanted = match wanted {
            QueueRequest::Lease { limit, lease_ms, wait } => {
                if !wait.is_zero() {
                    (pending.waits, timeout) = (true, wait);
                }
                io.broker.watch_token(&mut io.cx, conn, &grant);
                StorageRequest::Take { limit, lease_ms, waits: pending.waits }
            }
            QueueRequest::ListDead { after, limit } => StorageRequest::ListDead { after, limit },
            QueueRequest::Write(operation) => {
                pending.success = success(&operation);
                StorageRequest::Write(operation)
            }
        };
        if !action.is_about_dead_letters() {
            record_use(io, &grant);
        }
        let key = io.broker.next_key(&mut io.cx);
        self.pending.insert(key, pending);
        io.note_user(conn, grant.identity().map(|identity| identity.user().clone()));
        io.defer(request.stream, tag(key), channel, io.cx.now + timeout);
        io.broker.watch_channel(&mut io.cx, channel);
        io.broker.storage_request(&mut io.cx, tag(key), channel, wanted);
        Ok(())
    }

    pub(super) fn on_response(&mut self, io: &mut Io, key: Key, response: StorageResponse) {
        let Some(Pending { conn, success, .. }) = self.pending.remove(&key) else { return };
        let response = match response {
            StorageResponse::Tasks(tasks) => {
                io.broker.metrics_mut().messages_out(tasks.len() as u64, 0);
                Ok(encode::tasks(&tasks))
            }
            StorageResponse::Sizes(_) => return debug_assert!(false, "no sizes were requested"),
            StorageResponse::DeadLetters { letters, more } => Ok(encode::dead_letters(&letters, more)),
            StorageResponse::Written(Written::Count(count)) => Ok(Answer::data(success, &json!({"count": count}))),
            StorageResponse::Written(_) => Ok(Answer::message(success)),
            StorageResponse::Failed(error) => Err(Problem::storage(error)),
        };
        io.complete(conn, response);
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
                NodeEvent::LastCall | NodeEvent::Evicted => self.give_up(io, key),
                _ => return,
            }
        }
    }

    /// Returns whether the request was waiting for a task.
    fn stop_waiting(&mut self, io: &mut Io, key: Key) -> bool {
        let Some(pending) = self.pending.get_mut(&key).filter(|pending| pending.waits) else { return false };
        pending.waits = false;
        io.set_deadline(pending.conn, io.cx.now + CONFIRM_TIMEOUT);
        io.broker.cancel_take(&mut io.cx, tag(key));
        true
    }

    fn give_up(&mut self, io: &mut Io, key: Key) {
        if let Some(conn) = self.remove(io, key) {
            io.complete(conn, Err(not_confirmed()));
        }
    }

    /// Forgets a request that has no response yet, and returns its connection.
    pub(super) fn remove(&mut self, io: &mut Io, key: Key) -> Option<ConnId> {
        let pending = self.pending.remove(&key)?;
        io.broker.end_storage_requests(&mut io.cx, tag(key));
        Some(pending.conn)
    }
}
