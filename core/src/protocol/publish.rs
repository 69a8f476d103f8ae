//! `POST /channels/{id}/messages`, `…/close` and `…/requests`: publishing with a receipt, and requests that wait for replies.

use std::sync::Arc;
use std::time::Duration;

use ::http::StatusCode;
use bytes::Bytes;
use wrs_storage::protocol::Wait;

use super::adapter::{Adapter, NodeEvent};
use super::io::Io;
use super::keys::StoredKeys;
use super::request::{
    HttpRequest, authorize, channel, check_task_name, check_wait, is_queue, refuse_queue, task_group, verify_api_token,
};
use crate::api::message_key::{KeyParameters, MessageKey};
use crate::api::parameters::switch;
use crate::api::problem::Problem;
use crate::api::reason::Reason;
use crate::api::request_warnings::refuse_task_parameters;
use crate::api::{Posted, RETRY_AFTER, Receipts, Response, WorkerRequest, wait};
use crate::auth::grant::{Grant, Intent};
use crate::base::cursor::Cursor;
use crate::base::error_code::ErrorCode;
use crate::base::id::ChannelId;
use crate::base::serial_map::SerialMap;
use crate::broker::bus::interface::{AdapterId, Batch, Key, Notification, Tag};
use crate::broker::clients::publishes::Publisher;
use crate::broker::router::table::FirstHop;
use crate::broker::router::{BatchOptions, NewMessage, Placement};
use crate::client_memory::Charge;
use crate::codec::meta::MessageMeta;
use crate::codec::trace::TraceContext;
use crate::model::pattern::To;
use crate::model::refusal::PublishError;

pub(super) const ID: AdapterId = AdapterId(3);

const RECEIPT_TIMEOUT: Duration = Duration::from_secs(10);
/// A request ends with the replies so far once they exceed this many bytes.
const REPLY_BYTES_MAX: usize = 4 << 20;

/// The replies to a request.
#[derive(Debug)]
struct Replies {
    wanted: u64,
    /// How long they are awaited once the request is published.
    wait: Duration,
    received: Vec<Bytes>,
    bytes: usize,
}

impl Replies {
    fn response(&self) -> Result<Response, Problem> {
        match (&self.received[..], self.wanted) {
            ([], _) => Err(Problem::no_reply()),
            ([reply], 1) => Ok(Response::reply(reply)),
            (replies, _) => Ok(Response::replies(replies)),
        }
    }
}

#[derive(Debug)]
enum Stage {
    /// The rate limit delays the messages. The `delay` of tasks starts afterwards.
    DelayedBatch(Box<(Posted, Option<MessageKey>)>),
    DelayedRequest(Bytes, Replies),
    Receipt,
    Replies(Replies),
}

#[derive(Debug)]
struct Pending {
    publisher: Publisher,
    meta: MessageMeta,
    stage: Stage,
    /// For a delayed body, and for replies.
    charge: Option<Charge>,
    task: Option<Box<TaskOptions>>,
    has_strict_keys: bool,
}

/// The parameters of a request that adds tasks.
#[derive(Debug)]
struct TaskOptions {
    wait: Wait,
    group: Option<Arc<str>>,
    replaces: bool,
    trace: Option<TraceContext>,
}

impl Pending {
    /// Whether its history outlives this node.
    fn is_durable(&self, io: &Io) -> bool {
        io.broker.outlives_node(self.publisher.grant.channel())
    }
}

#[derive(Debug, Default)]
pub(super) struct Publishers {
    pending: SerialMap<Key, Pending>,
    receipts: Receipts,
}

#[inline(never)]
fn task_options(io: &mut Io, request: &HttpRequest, grant: &Grant) -> Result<Box<TaskOptions>, Problem> {
    let query = request.query();
    let (group, replaces) = (query.first("group").map(Arc::from), switch(query, "replace")?.unwrap_or(false));
    let has_api_token =
        || io.cx.config.auth.as_ref().is_some_and(|auth| verify_api_token(&auth.token, request.head, &[]).is_ok());
    let group = task_group(io, grant, (group.as_ref(), replaces), has_api_token)?;
    let wait = wait::in_query(query)?.unwrap_or_default();
    check_wait(io.broker, grant, wait)?;
    Ok(Box::new(TaskOptions { wait, group, replaces, trace: request.head.headers.trace_context() }))
}

/// The size of the request's headers that are copied for each message after the first.
#[cold]
fn repeated_bytes(posted: &Posted, meta: &MessageMeta, task: Option<&TaskOptions>) -> usize {
    let trace = task.and_then(|task| task.trace.as_ref()).map_or(0, |trace| trace.size() as usize);
    posted.messages().skip(1).count() * (meta.borrowed().encoded_len(0) + trace)
}

impl Publishers {
    pub(super) fn publish(
        &mut self,
        io: &mut Io,
        request: &HttpRequest,
        id: ChannelId,
        closes: bool,
    ) -> Result<Option<Response>, Problem> {
        let grant = authorize(io.broker, request.head, id, Intent::Publish)?;
        let meta = request.message_meta(io, grant.identity())?;
        check_task_name(io.broker, &grant, meta.name.as_deref())?;
        if io.broker.catalogue().feeds().is_feed(id) {
            return Err(PublishError::Feed.into());
        }
        if closes && !io.broker.catalogue().is(id, |channel| channel.closable) {
            return Err(Problem::not_closable());
        }
        let mut posted = Posted::read_for(closes, &request.head.headers, request.body.clone())?;
        let parameters = KeyParameters::read(request.query())?;
        let key = posted.message_key(parameters.resent_ms)?;
        let key = key.map(|key| key.after_upload(io.transport.upload_seconds(request.conn())));
        match FirstHop::for_channel(channel(io.broker, id)?) {
            FirstHop::Plain(To::Sender) => {
                refuse_task_parameters(request.query())?;
                io.broker.record_use(&mut io.cx, grant.channel());
                return Ok(Some(Response::echoed(&posted)));
            }
            FirstHop::Envelopes(_) => posted.require_replies()?,
            FirstHop::Plain(_) | FirstHop::Store => {}
        }
        let task = if is_queue(io.broker, id) {
            posted.use_as_tasks()?;
            Some(task_options(io, request, &grant)?)
        } else {
            refuse_task_parameters(request.query())?;
            None
        };
        if !io.transport.accepts_copies(|| repeated_bytes(&posted, &meta, task.as_deref())) {
            return Err(io.memory_exhausted());
        }
        let publisher = Publisher {
            tag: Tag { adapter: ID, key: io.broker.next_key(&mut io.cx) },
            grant,
            conn: request.conn(),
            from: request.from,
        };
        let delay = io.delay_publish(request.conn(), || posted.messages().count().max(1));
        let charge = delay
            .map(|_| io.cx.env.memory.try_charge(posted.as_sent().1.len()))
            .transpose()
            .map_err(|_| io.memory_exhausted())?;
        io.note_user(request.conn(), publisher.grant.identity().map(|identity| identity.user().clone()));
        io.defer(request.stream, publisher.tag, id, delay.unwrap_or(io.cx.now + RECEIPT_TIMEOUT));
        let stage = match delay {
            Some(_) => {
                io.broker.watch_token(&mut io.cx, request.conn(), &publisher.grant);
                Stage::DelayedBatch(Box::new((posted, key)))
            }
            None => send_batch(io, &publisher, &meta, &posted, (key, parameters.is_strict), task.as_deref()),
        };
        self.pending.insert(
            publisher.tag.key,
            Pending { publisher, meta, stage, charge, task, has_strict_keys: parameters.is_strict },
        );
        Ok(None)
    }

    /// Responds to a request whose messages the broker already has.
    pub(super) fn await_receipt(&mut self, io: &mut Io, request: &HttpRequest, publisher: Publisher) {
        io.defer(request.stream, publisher.tag, publisher.grant.channel(), io.cx.now + RECEIPT_TIMEOUT);
        let (key, meta) = (publisher.tag.key, MessageMeta::default());
        let has_strict_keys = KeyParameters::read(request.query()).is_ok_and(|parameters| parameters.is_strict);
        self.pending
            .insert(key, Pending { publisher, meta, stage: Stage::Receipt, charge: None, task: None, has_strict_keys });
    }

    pub(super) fn request(&mut self, io: &mut Io, request: &HttpRequest, id: ChannelId) -> Result<(), Problem> {
        let grant = authorize(io.broker, request.head, id, Intent::Publish)?;
        let meta = request.message_meta(io, grant.identity())?;
        let WorkerRequest { question: body, replies: wanted, wait } =
            WorkerRequest::parse(request.query(), request.body)?;
        refuse_queue(io.broker, id)?;
        if !channel(io.broker, id)?.pattern.has_requests() {
            return Err(Problem::no_requests());
        }
        let key = io.broker.next_requester(&mut io.cx, &grant).ok_or_else(Problem::no_channel)?;
        let publisher = Publisher { tag: Tag { adapter: ID, key }, grant, conn: request.conn(), from: request.from };
        let delay = io.delay_publish(request.conn(), || 1);
        let charge = io
            .cx
            .env
            .memory
            .try_charge(if delay.is_some() { body.len() } else { 0 })
            .map_err(|_| io.memory_exhausted())?;
        io.defer(request.stream, publisher.tag, id, delay.unwrap_or(io.cx.now + wait));
        io.broker.watch_token(&mut io.cx, request.conn(), &publisher.grant);
        let replies = Replies { wanted, wait, received: Vec::new(), bytes: 0 };
        let stage = match delay {
            Some(_) => Stage::DelayedRequest(body, replies),
            None => send_request(io, &publisher, &meta, &body, replies),
        };
        self.pending
            .insert(key, Pending { publisher, meta, stage, charge: Some(charge), task: None, has_strict_keys: false });
        Ok(())
    }

    fn remove(&mut self, io: &mut Io, key: Key) -> Option<Pending> {
        let pending = self.pending.remove(&key)?;
        io.broker.end_publish(&mut io.cx, &pending.publisher);
        Some(pending)
    }

    fn complete(&mut self, io: &mut Io, key: Key, response: impl FnOnce(&Pending) -> Result<Response, Problem>) {
        if let Some(pending) = self.remove(io, key) {
            let response = response(&pending).map_err(|problem| {
                let is_unconfirmed = pending.is_durable(io) && problem.status == StatusCode::GATEWAY_TIMEOUT;
                if is_unconfirmed { problem.coded(ErrorCode::NotConfirmed) } else { problem }
            });
            io.complete(pending.publisher.conn, response);
        }
    }

    fn send_receipt(&mut self, io: &mut Io, key: Key, cursor: Option<Cursor>, clients: u64) {
        let Some(pending) = self.remove(io, key) else { return };
        let Some(stream) = io.remove_request(pending.publisher.conn) else { return };
        let is_strict = pending.has_strict_keys;
        match pending.task.as_deref() {
            Some(TaskOptions { group, replaces, wait, .. }) if group.is_some() || wait.until().is_some() => {
                let options = (group.as_deref(), *replaces, wait.until());
                io.conns().respond(stream, &Response::task_receipt(cursor, clients, options, is_strict))
            }
            _ => io.conns().respond(stream, self.receipts.next(cursor, clients, is_strict)),
        }
    }

    /// The node was evicted. Delayed requests get 503, but other nodes may have stored or delivered these.
    fn give_up_sent(&mut self, io: &mut Io) {
        let is_sent = |pending: &Pending| match pending.stage {
            Stage::DelayedBatch(..) | Stage::DelayedRequest(..) => false,
            Stage::Receipt | Stage::Replies(_) => true,
        };
        let sent: Vec<Key> = self.pending.iter().filter(|(_, pending)| is_sent(pending)).map(|(key, _)| key).collect();
        for key in sent {
            self.complete(io, key, |pending| match &pending.stage {
                Stage::Replies(replies) if !replies.received.is_empty() => replies.response(),
                _ => Err(unconfirmed("This node is no longer part of its cluster.")),
            });
        }
    }

    fn add_replies(&mut self, io: &mut Io, key: Key, batch: &Batch) {
        let Some(Pending { stage: Stage::Replies(replies), charge: Some(charge), .. }) = self.pending.get_mut(&key)
        else {
            return;
        };
        for payload in batch.payloads() {
            replies.bytes += payload.len();
            replies.received.push(Bytes::copy_from_slice(payload));
            let is_complete = replies.received.len() as u64 >= replies.wanted || replies.bytes > REPLY_BYTES_MAX;
            // Without memory to keep a reply, the request ends early with the replies so far.
            if is_complete || charge.try_grow(payload.len()).map_err(|_| io.memory_exhausted()).is_err() {
                let response = replies.response();
                return self.complete(io, key, |_| response);
            }
        }
    }
}

fn send_batch(
    io: &mut Io,
    publisher: &Publisher,
    meta: &MessageMeta,
    posted: &Posted,
    (key, is_strict): (Option<MessageKey>, bool),
    task: Option<&TaskOptions>,
) -> Stage {
    let placement = task.map_or_else(Placement::default, |task| Placement {
        wait: task.wait,
        group: task.group.as_deref(),
        replaces: task.replaces,
    });
    let keys = StoredKeys::of(io, &publisher.grant, key.map(|key| key.for_close(posted.closes())), is_strict);
    let traces = task.filter(|task| task.trace.is_some()).map_or(&[][..], |task| std::slice::from_ref(&task.trace));
    let options = BatchOptions { placement, traces, is_receipt_first: true, ..keys.options() };
    let meta = meta.borrowed();
    let messages = posted.messages().map(|(kind, payload)| NewMessage { kind, payload, meta });
    match posted.closes() {
        true => io.broker.close_stream(&mut io.cx, publisher, options, messages),
        false => io.broker.publish_batch(&mut io.cx, publisher, options, messages),
    }

    Stage::Receipt
}

fn send_request(io: &mut Io, publisher: &Publisher, meta: &MessageMeta, body: &[u8], replies: Replies) -> Stage {
    io.broker.send_request(&mut io.cx, publisher, meta.borrowed(), body);
    Stage::Replies(replies)
}

fn unconfirmed(why: &str) -> Problem {
    Problem::new(StatusCode::GATEWAY_TIMEOUT, format!("{why} The messages may or may not have been published."))
}

impl Adapter for Publishers {
    fn on_broker(&mut self, io: &mut Io, key: Key, notification: Notification) {
        match notification {
            Notification::Published { cursor, clients } => self.send_receipt(io, key, cursor, clients),
            Notification::Refused(refusal) => self.complete(io, key, |_| Err(refusal.into())),
            Notification::Messages(batch) => self.add_replies(io, key, &batch),
            other => debug_assert!(false, "{other:?} is not for a publisher"),
        }
    }

    fn on_node(&mut self, io: &mut Io, event: NodeEvent) {
        if event == NodeEvent::Evicted {
            self.give_up_sent(io);
        }
        if event != NodeEvent::LastCall {
            return;
        }
        while let Some((key, _)) = self.pending.first() {
            self.complete(io, key, |pending| match &pending.stage {
                Stage::DelayedBatch(..) | Stage::DelayedRequest(..) => {
                    Err(Problem::unavailable("The node is shutting down. Nothing was published; retry.", RETRY_AFTER)
                        .because(Reason::ShuttingDown))
                }
                Stage::Receipt => Err(unconfirmed("The node is shutting down.")),
                Stage::Replies(replies) => replies.response(),
            });
        }
    }

    fn on_request_timeout(&mut self, io: &mut Io, key: Key) {
        let Some(pending) = self.pending.get_mut(&key) else { return };
        let (publisher, now) = (pending.publisher.clone(), io.cx.now);
        match std::mem::replace(&mut pending.stage, Stage::Receipt) {
            Stage::DelayedBatch(delayed) => {
                let (posted, key) = *delayed;
                // Once the messages are published, the receipt must say so even if the token ends.
                io.broker.unwatch_token(publisher.conn);
                io.set_deadline(publisher.conn, now + RECEIPT_TIMEOUT);
                let key = (key, pending.has_strict_keys);
                pending.stage = send_batch(io, &publisher, &pending.meta, &posted, key, pending.task.as_deref());
                pending.charge = None;
            }
            Stage::DelayedRequest(body, replies) => {
                io.set_deadline(publisher.conn, now + replies.wait);
                pending.stage = send_request(io, &publisher, &pending.meta, &body, replies);
            }
            Stage::Receipt => self.complete(io, key, |_| Err(unconfirmed("The publish was not confirmed in time."))),
            Stage::Replies(replies) => self.complete(io, key, |_| replies.response()),
        }
    }

    fn on_request_cancelled(&mut self, io: &mut Io, key: Key) {
        self.remove(io, key);
    }
}
