//! `POST /channels/{id}/messages`, `…/close` and `…/requests`: publishing with a receipt, and requests that wait for replies.

use std::sync::Arc;
use std::time::Duration;

use ::http::StatusCode;
use bytes::Bytes;

use super::adapter::{Adapter, NodeEvent};
use super::checked_publish::{Publish, Target, Via, check_user, published_meta};
use super::io::Io;
use super::request::{HttpRequest, authorize, channel, publish_problem, refuse_queue};
use crate::api::message_key::KeyParameters;
use crate::api::problem::Problem;
use crate::api::reason::Reason;
use crate::api::{PostedPublish, RETRY_AFTER, Receipts, Response, WorkerRequest, requested_meta};
use crate::auth::grant::{Grant, Intent};
use crate::base::cursor::Cursor;
use crate::base::error_code::ErrorCode;
use crate::base::id::ChannelId;
use crate::base::serial_map::SerialMap;
use crate::broker::bus::interface::{AdapterId, Batch, Key, Notification, Tag};
use crate::broker::clients::publishes::Publisher;
use crate::broker::router::table::FirstHop;
use crate::client_memory::Charge;
use crate::codec::meta::MessageMeta;
use crate::model::pattern::To;
use crate::model::refusal::PublishError;
use crate::model::task_options::{Confirmed, Repeat, TaskOptions};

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
    DelayedBatch(Box<PostedPublish>),
    DelayedRequest(Box<(MessageMeta, Bytes)>, Replies),
    Receipt,
    Replies(Replies),
}

#[derive(Debug)]
struct Pending {
    publisher: Publisher,
    stage: Stage,
    /// For a delayed body, and for replies.
    charge: Option<Charge>,
    /// The options that the receipt confirms.
    task: Option<Arc<TaskOptions>>,
    has_strict_keys: bool,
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

/// The size of the request's headers that are copied for each message after the first.
#[cold]
fn repeated_bytes(PostedPublish { posted, options, .. }: &PostedPublish, grant: &Grant) -> usize {
    let trace = options.task.as_ref().and_then(|task| task.trace.as_ref()).map_or(0, |trace| trace.size() as usize);
    posted.messages().skip(1).count() * (published_meta(&options.meta, grant.identity()).encoded_len(0) + trace)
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
        if io.broker.catalogue().feeds().is_feed(id) {
            return Err(PublishError::Feed.into());
        }
        if closes && !io.broker.catalogue().is(id, |channel| channel.closable) {
            return Err(Problem::not_closable());
        }
        let channel = channel(io.broker, id)?;
        let mut post = PostedPublish::read(request.head, request.body, closes)?;
        post.read_task_options(request.head, channel.queue().is_some())?;
        post.options.add_upload_time(|| io.transport.upload_seconds(request.conn()));
        Publish::of_post(&post).check(io, Target::Channel(&grant), || request.has_api_token(io.cx.config))?;
        match FirstHop::for_channel(channel) {
            FirstHop::Plain(To::Sender) => {
                io.broker.record_use(&mut io.cx, grant.channel());
                return Ok(Some(Response::echoed(&post.posted)));
            }
            FirstHop::Envelopes(_) => post.posted.require_replies()?,
            FirstHop::Plain(_) | FirstHop::Store => {}
        }
        if !io.transport.accepts_copies(|| repeated_bytes(&post, &grant)) {
            return Err(io.memory_exhausted());
        }
        let publisher = Publisher {
            tag: Tag { adapter: ID, key: io.broker.next_key(&mut io.cx) },
            grant,
            conn: request.conn(),
            from: request.from,
        };
        let delay = io.delay_publish(request.conn(), || post.posted.messages().count().max(1));
        let charge = delay
            .map(|_| io.cx.env.memory.try_charge(post.posted.as_sent().1.len()))
            .transpose()
            .map_err(|_| io.memory_exhausted())?;
        io.note_user(request.conn(), publisher.grant.identity().map(|identity| identity.user().clone()));
        io.defer(request.stream, publisher.tag, id, delay.unwrap_or(io.cx.now + RECEIPT_TIMEOUT));
        let (task, has_strict_keys) = (post.options.task.clone(), post.wants_strict_keys);
        let stage = match delay {
            Some(_) => {
                io.broker.watch_token(&mut io.cx, request.conn(), &publisher.grant);
                Stage::DelayedBatch(Box::new(post))
            }
            None => send_batch(io, &publisher, &post),
        };
        self.pending.insert(publisher.tag.key, Pending { publisher, stage, charge, task, has_strict_keys });
        Ok(None)
    }

    /// Responds to a request whose messages the broker already has.
    pub(super) fn await_receipt(&mut self, io: &mut Io, request: &HttpRequest, publisher: Publisher) {
        io.defer(request.stream, publisher.tag, publisher.grant.channel(), io.cx.now + RECEIPT_TIMEOUT);
        let key = publisher.tag.key;
        let has_strict_keys = KeyParameters::read(request.query()).is_ok_and(|parameters| parameters.is_strict);
        self.pending
            .insert(key, Pending { publisher, stage: Stage::Receipt, charge: None, task: None, has_strict_keys });
    }

    pub(super) fn request(&mut self, io: &mut Io, request: &HttpRequest, id: ChannelId) -> Result<(), Problem> {
        let grant = authorize(io.broker, request.head, id, Intent::Publish)?;
        let meta = requested_meta(&request.head.headers)?;
        check_user(&meta, || request.has_api_token(io.cx.config))?;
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
            Some(_) => Stage::DelayedRequest(Box::new((meta, body)), replies),
            None => send_request(io, &publisher, &meta, &body, replies),
        };
        self.pending
            .insert(key, Pending { publisher, stage, charge: Some(charge), task: None, has_strict_keys: false });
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

    fn send_receipt(&mut self, io: &mut Io, key: Key, cursor: Option<Cursor>, clients: u64, repeat: Option<Repeat>) {
        // The request may have timed out, or its connection closed, while the receipt was queued.
        let Some(pending) = self.remove(io, key) else { return };
        debug_assert!(matches!(pending.stage, Stage::Receipt), "{pending:?} awaits no receipt");
        let Some(stream) = io.remove_request(pending.publisher.conn) else { return };
        let is_strict = pending.has_strict_keys;
        match Confirmed::of(pending.task.as_deref(), repeat) {
            Some(task) => io.conns().respond(stream, &Response::task_receipt(cursor, clients, task, is_strict)),
            None => io.conns().respond(stream, self.receipts.next(cursor, clients, is_strict)),
        }
    }

    fn refuse(&mut self, io: &mut Io, key: Key, refusal: PublishError) {
        let Some(Pending { publisher, task, .. }) = self.pending.get(&key) else { return };
        let problem = publish_problem(io.broker, publisher.grant.identity(), task.as_deref(), refusal);
        self.complete(io, key, |_| Err(problem));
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

fn send_batch(io: &mut Io, publisher: &Publisher, post: &PostedPublish) -> Stage {
    let via = if post.posted.closes() { Via::Close } else { Via::Request { is_receipt_first: true } };
    Publish::of_post(post).send(io, publisher, via, std::iter::empty());
    Stage::Receipt
}

fn send_request(io: &mut Io, publisher: &Publisher, meta: &MessageMeta, body: &[u8], replies: Replies) -> Stage {
    io.broker.send_request(&mut io.cx, publisher, published_meta(meta, publisher.grant.identity()), body);
    Stage::Replies(replies)
}

fn unconfirmed(why: &str) -> Problem {
    Problem::new(StatusCode::GATEWAY_TIMEOUT, format!("{why} The messages may or may not have been published."))
}

impl Adapter for Publishers {
    fn on_broker(&mut self, io: &mut Io, key: Key, notification: Notification) {
        match notification {
            Notification::Published { cursor, clients, repeat } => self.send_receipt(io, key, cursor, clients, repeat),
            Notification::Refused(refusal) => self.refuse(io, key, refusal),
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
            Stage::DelayedBatch(post) => {
                // Once the messages are published, the receipt must say so even if the token ends.
                io.broker.unwatch_token(publisher.conn);
                io.set_deadline(publisher.conn, now + RECEIPT_TIMEOUT);
                pending.stage = send_batch(io, &publisher, &post);
                pending.charge = None;
            }
            Stage::DelayedRequest(request, replies) => {
                let (meta, body) = *request;
                io.set_deadline(publisher.conn, now + replies.wait);
                pending.stage = send_request(io, &publisher, &meta, &body, replies);
            }
            Stage::Receipt => self.complete(io, key, |_| Err(unconfirmed("The publish was not confirmed in time."))),
            Stage::Replies(replies) => self.complete(io, key, |_| replies.response()),
        }
    }

    fn on_request_cancelled(&mut self, io: &mut Io, key: Key) {
        self.remove(io, key);
    }
}
