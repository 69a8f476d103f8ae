//! The state of a multiplexed connection (`Client`), and the context in which its operations run (`Session`).
//!
//! A `Key` identifies a connection, a subscription or a pending request at the broker. A `Tag` is a key plus the adapter to notify. The
//! *backend* is the application's authorization endpoint.

mod format;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ::http::StatusCode;

pub(super) use format::{Behavior, Format, Frame, TransportKind};

use super::event::{Event, Failure, Hello};
use super::opening::Opening;
use super::operation::{ChannelOperation, OperationId, Reply};
use super::output::Positions;
use super::pipeline::Pipelines;
use super::query::Listed;
use super::queue::Queue;
use super::raw_input::RawInput;
use super::subscriptions::Subscriptions;
use super::unsent::Unsent;
use super::wildcard_state::Wildcard;
use super::{ID, label, socketcluster_state};
use crate::api::problem::Problem;
use crate::base::allowance::{Allowance, next_iteration};
use crate::base::dense::DenseMap;
use crate::base::id::{ChannelId, ConnId};
use crate::base::serial_map::SerialMap;
use crate::base::time::{Time, earlier};
use crate::broker::bus::interface::{Key, Tag};
use crate::broker::clients::publishes::Publisher;
use crate::broker::router::Sender;
use crate::codec::frame::CloseCode;
use crate::context::Cx;
use crate::model::name::ChannelRef;
use crate::model::task_options::TaskOptions;
use crate::protocol::io::{AdapterTimer, Io};
use crate::transport::ClientInfo;
use crate::users::Principal;

/// How often a connection that is not read checks whether it may continue.
const PAUSE_INTERVAL: Duration = Duration::from_millis(10);

/// One connection.
#[derive(Debug)]
pub(super) struct Client {
    pub(super) info: ClientInfo,
    pub(super) format: &'static Format,
    pub(super) principal: Principal,
    /// Whether a token or a channel has been accepted.
    pub(super) is_accepted: bool,
    /// Whether the deadline for `is_accepted` has been extended, which happens at most once.
    pub(super) was_deadline_extended: bool,
    /// Whether reading is paused until a JWT is verified (`Stage::Keys`).
    pub(super) waits_for_keys: bool,
    pub(super) warnings_sent: u8,
    pub(super) pipelines: Pipelines,
    /// Whether the node is shutting down, and closes this connection once its operations have their responses.
    pub(super) is_close_deferred: bool,
    /// The channels of the URL, until a deferred task subscribes to them. No operation is read before that.
    pub(super) listed: Box<[Listed]>,
    pub(super) subscriptions: Subscriptions,
    pub(super) wildcards: Vec<Wildcard>,
    /// `None` while no operation is in progress.
    pub(super) queue: Option<Box<Queue>>,
    /// The cursor in each channel of a streaming response. `None` for other transports.
    pub(super) positions: Option<Positions>,
    /// Set until a streaming response starts.
    pub(super) opening: Option<Box<Opening>>,
    /// Set if its operations do not arrive in WebSocket frames.
    pub(super) raw: Option<Box<RawInput>>,
    /// Only `formats/socketcluster` uses it.
    pub(super) socketcluster: Option<Box<socketcluster_state::State>>,
    pub(super) unsent: Unsent,
    /// Whether it has connected with `keys=strict`, and whether all nodes supported that then.
    pub(super) wants_strict_keys: bool,
    /// The channel that was last allowed to read a page of its history. The round-robin continues after it.
    pub(super) last_turn: Option<ChannelId>,
    /// Whether a task will send its next parts of presence lists.
    pub(super) awaits_presence_turn: bool,
    /// For [`Behavior::on_timer`].
    pub(super) timer: Option<Time>,
}

impl Client {
    pub(super) fn new(info: ClientInfo, format: &'static Format, principal: Principal) -> Self {
        Client {
            info,
            format,
            is_accepted: principal.has_api_token() || principal.identity().is_some(),
            principal,
            was_deadline_extended: false,
            waits_for_keys: false,
            warnings_sent: 0,
            pipelines: Pipelines::default(),
            is_close_deferred: false,
            listed: Box::default(),
            subscriptions: Subscriptions::default(),
            wildcards: Vec::new(),
            queue: None,
            positions: None,
            opening: None,
            raw: None,
            socketcluster: None,
            unsent: Unsent::default(),
            wants_strict_keys: false,
            last_turn: None,
            awaits_presence_turn: false,
            timer: None,
        }
    }

    pub(super) fn conn(&self) -> ConnId {
        self.info.sender.conn
    }

    pub(super) fn key(&self) -> Key {
        Key::of(self.info.sender.client)
    }

    /// The client's active subscriptions, including wildcards.
    pub(super) fn subscription_count(&self) -> usize {
        self.subscriptions.len() + self.wildcards.iter().filter(|wildcard| wildcard.is_open()).count()
    }

    /// When to try again, if its next operation has to wait.
    pub(super) fn resumes_reading_at(&self, cx: &Cx, allowance: &Allowance) -> Option<Time> {
        let is_blocked = self.waits_for_keys
            || !self.listed.is_empty()
            || self.queue.as_ref().is_some_and(|queue| queue.is_full())
            // Responses must not pile up for a client that does not read them.
            || self.unsent.backlog() > cx.config.send_buffer_bytes_max;
        if is_blocked {
            Some(cx.now + PAUSE_INTERVAL)
        } else {
            (!allowance.is_left(cx.now)).then(|| next_iteration(cx.now))
        }
    }

    pub(super) fn hello(&self, heartbeat: Option<Duration>) -> Hello<'_> {
        let identity = self.principal.identity();
        Hello {
            client: self.info.sender.client.to_string(),
            user: identity.map(|identity| &**identity.user()),
            expires: identity.map(|identity| identity.expires()),
            keys: self.wants_strict_keys.then_some("strict"),
            heartbeat: heartbeat.and_then(|interval| interval.as_millis().try_into().ok()),
        }
    }
}

/// What an operation waits for.
#[derive(Debug)]
pub(super) enum Stage {
    /// The shard's task queue, which spreads many simultaneous subscribes over iterations of the event loop.
    Queued(ChannelOperation),
    /// The backend's response about its channel, after which it starts again.
    Asking(ChannelOperation, Attempt),
    /// The creation of its channel, after which it starts again.
    Creating(ChannelOperation),
    Subscribing {
        reply: Reply,
        channel: ChannelRef,
        has_token: bool,
        omits_namespace: bool,
    },
    /// The receipt of a message, or the reply to a request.
    Publishing {
        reply: Reply,
        channel: ChannelRef,
        publisher: Publisher,
        /// The options of a single task, some of which its receipt repeats.
        task: Option<Arc<TaskOptions>>,
        /// The limit that the receipt of a job in a pipeline reports.
        size_max: Option<u64>,
    },
    /// The JWT key set, a later iteration of the event loop or the backend, after which this token is verified.
    Keys(OperationId, String, MayWait),
}

/// How far an operation has come before it is started.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Attempt {
    First,
    /// The operation has already waited in the shard's task queue.
    InTurn,
    AfterCreation,
}

/// What the verification of a token may still wait for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum MayWait {
    /// A later iteration of the event loop, and then the JWT key set.
    ForTurn,
    ForKeys,
    No,
}

impl Stage {
    /// How many of the client's operations it stands for.
    fn operations(&self) -> usize {
        if let Stage::Publishing { reply: Reply::Batch(operations), .. } = self { operations.len() } else { 1 }
    }

    pub(super) fn channel(&self) -> Option<&ChannelRef> {
        match self {
            Stage::Queued(ChannelOperation { channel, .. })
            | Stage::Asking(ChannelOperation { channel, .. }, _)
            | Stage::Creating(ChannelOperation { channel, .. })
            | Stage::Subscribing { channel, .. }
            | Stage::Publishing { channel, .. } => Some(channel),
            Stage::Keys(..) => None,
        }
    }
}

#[derive(Debug)]
struct Request {
    conn: ConnId,
    stage: Stage,
    deadline: Time,
}

/// How many finished publishes a shard remembers for its wildcards without echo.
const PUBLISHED_MAX: usize = 4_096;

/// Finds the connection that a broker key belongs to.
#[derive(Debug, Default)]
pub(super) struct Index {
    /// The keys of connections and of active subscriptions.
    active: DenseMap<Key, ConnId>,
    requests: SerialMap<Key, Request>,
    /// The newest finished publishes of connections that have a wildcard without echo, each with its connection's key. A receipt
    /// can overtake the message on its way to the wildcards.
    published: BTreeMap<Key, Key>,
}

impl Index {
    pub(super) fn conn(&self, key: Key) -> Option<ConnId> {
        self.active.get(&key).copied().or_else(|| Some(self.requests.get(&key)?.conn))
    }

    /// The connection that has published a message with this key.
    pub(super) fn publisher(&self, key: Key) -> Option<ConnId> {
        self.conn(self.published.get(&key).copied().unwrap_or(key))
    }

    fn add_published(&mut self, publish: Key, client: Key) {
        self.published.insert(publish, client);
        if self.published.len() > PUBLISHED_MAX {
            self.published.pop_first();
        }
    }

    pub(super) fn insert(&mut self, key: Key, conn: ConnId) {
        self.active.insert(key, conn);
    }

    pub(super) fn remove(&mut self, key: Key) {
        self.active.remove(&key);
    }

    pub(super) fn stage(&self, key: Key) -> Option<&Stage> {
        self.requests.get(&key).map(|request| &request.stage)
    }
}

/// How a connection ends.
#[derive(Debug)]
pub(super) enum Ending {
    Close(CloseCode, &'static str),
    /// A streaming response that has not started gets this error instead.
    Refuse(Problem),
    /// An event stream that has not started gets 204, because it has already seen the end of all its channels.
    NoContent,
}

/// A connection, with everything that its operations use.
pub(super) struct Session<'s, 'a> {
    pub(super) client: &'s mut Client,
    pub(super) index: &'s mut Index,
    pub(super) io: &'s mut Io<'a>,
    /// `WRS_MAX_SUBSCRIPTIONS`.
    pub(super) subscriptions_max: usize,
    /// If set, the adapter ends the connection when it has finished with this `Session`.
    pub(super) ending: Option<Ending>,
}

impl Session<'_, '_> {
    pub(super) fn new_tag(&mut self) -> Tag {
        Tag { adapter: ID, key: self.io.broker.next_key(&mut self.io.cx) }
    }

    pub(super) fn end(&mut self, ending: Ending) {
        self.ending.get_or_insert(ending);
    }

    /// Closes the connection, and records why.
    pub(super) fn close_with(&mut self, code: CloseCode, reason: &'static str) {
        self.io.record_close(self.client.info, code, reason);
        self.end(Ending::Close(code, reason));
    }

    pub(super) fn queue(&mut self) -> &mut Queue {
        self.client.queue.get_or_insert_with(|| Box::new(Queue::new(&self.io.cx.env.memory)))
    }

    /// Records an operation that waits for the broker. With `blocks`, later operations on its channel wait for it.
    pub(super) fn begin_request(&mut self, key: Key, stage: Stage, blocks: bool, timeout: Duration) {
        self.queue().begin(key, stage.channel().filter(|_| blocks), stage.operations());
        let deadline = self.io.cx.now + timeout;
        self.index.requests.insert(key, Request { conn: self.client.conn(), stage, deadline });
        self.check_requests_by(deadline);
    }

    pub(super) fn set_timeout(&mut self, key: Key, timeout: Duration) {
        let deadline = self.io.cx.now + timeout;
        if let Some(request) = self.index.requests.get_mut(&key) {
            request.deadline = deadline;
            self.check_requests_by(deadline);
        }
    }

    /// Makes the request timer fire at `deadline` or earlier. All requests share one timer, because one socket read can start hundreds.
    pub(super) fn check_requests_by(&mut self, deadline: Time) {
        let at = earlier(*self.queue().timer(), Some(deadline));
        self.set_request_timer(at);
    }

    pub(super) fn set_request_timer(&mut self, at: Option<Time>) {
        let timer = AdapterTimer::Handshake(self.client.key());
        if let Some(queue) = &mut self.client.queue {
            self.io.set_timer(queue.timer(), ID, timer, at);
        }
    }

    /// When a request times out.
    pub(super) fn deadline(&self, key: Key) -> Option<Time> {
        self.index.requests.get(&key).map(|request| request.deadline)
    }

    /// Forgets a request, here and at the broker.
    pub(super) fn take_request(&mut self, key: Key) -> Option<Stage> {
        let request = self.index.requests.remove(&key)?;
        self.queue().end(key, request.stage.channel(), request.stage.operations());
        if self.queue().requests().is_empty() {
            self.set_request_timer(None);
        }
        match &request.stage {
            Stage::Queued(operation) | Stage::Asking(operation, _) | Stage::Creating(operation) => {
                self.queue().release(operation)
            }
            Stage::Subscribing { .. } => self.io.broker.cancel(key),
            Stage::Publishing { publisher, reply, .. } => {
                if let Reply::Batch(operations) = reply {
                    let queue = self.queue();
                    for operation in operations.iter() {
                        queue.release(operation);
                    }
                }
                if self.client.wildcards.iter().any(|wildcard| !wildcard.echo) {
                    self.index.add_published(key, self.client.key());
                }
                self.io.broker.end_publish(&mut self.io.cx, publisher)
            }
            Stage::Keys(..) => self.client.waits_for_keys = false,
        }
        Some(request.stage)
    }

    pub(super) fn send(&mut self, event: &Event) {
        let bytes = self.client.format.encode_event(event);
        if !bytes.is_empty() {
            self.send_encoded(bytes);
        }
    }

    pub(super) fn send_ok(&mut self, id: &OperationId) {
        if let Some(id) = id {
            self.send(&Event::Ok { id });
        }
    }

    /// Reports an error to the client and to the operator.
    pub(super) fn fail(&mut self, reply: &Reply, channel: Option<&str>, problem: Problem) {
        // An invalid name may be a misplaced token, which must not reach the log.
        let valid = channel.filter(|channel| ChannelRef::parse_wildcard(channel, self.io.cx.config.id_length).is_ok());
        self.io.record_refusal(self.client.conn(), valid, &problem);
        self.send_error(reply, channel, problem);
    }

    /// Fails an operation that may not have passed authorization. Channel ids can be guessed, so the error for an operation by id reveals
    /// the channel's name only if the connection is subscribed to it, and the error is not about rights.
    #[cold]
    pub(super) fn refuse(&mut self, operation: &ChannelOperation, problem: Problem) {
        let config = self.io.cx.config;
        let (resolved, id) = (label(&operation.channel, config), self.find(&operation.channel));
        self.io.record_refusal(self.client.conn(), Some(&resolved), &problem);
        let is_subscribed = id.is_some_and(|id| self.client.subscriptions.get(id).is_some());
        let is_about_rights = matches!(problem.status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN);
        let shown = match operation.is_by_id && (is_about_rights || !is_subscribed) {
            true => id.map(|id| label(&ChannelRef::Id(id), config)),
            false => Some(resolved),
        };
        self.send_error(&operation.reply, shown.as_deref(), problem);
    }

    fn send_error(&mut self, reply: &Reply, channel: Option<&str>, problem: Problem) {
        if !matches!(reply, Reply::None) {
            self.client.pipelines.on_failure(problem.status);
        }
        match reply {
            Reply::Frame(id) => {
                self.send(&Event::Error { id: id.as_deref(), channel, failure: Failure::new(&problem) })
            }
            Reply::Batch(operations) => {
                for operation in operations.iter() {
                    self.send(&Event::Error { id: operation.id(), channel, failure: Failure::new(&problem) });
                }
            }
            Reply::Position(position) => self.refuse_position(*position, problem),
            Reply::None => {}
        }
    }

    /// Fails an operation that was authorized, or whose channel is as the client has sent it.
    pub(super) fn fail_on(&mut self, reply: &Reply, channel: &ChannelRef, problem: Problem) {
        self.fail(reply, Some(&label(channel, self.io.cx.config)), problem);
    }

    /// Cancels the connection's requests and timers. Returns its subscriptions, which the broker still has.
    pub(super) fn cancel_all(&mut self) -> Vec<Sender> {
        for key in self.queue().requests().to_vec() {
            self.take_request(key);
        }
        self.release_wildcards();
        let subscriptions = self.client.subscriptions.take_all();
        for subscription in &subscriptions {
            self.index.remove(subscription.key);
        }
        let key = self.client.key();
        self.index.remove(key);
        self.io.set_timer(&mut self.client.timer, ID, AdapterTimer::Client(key), None);
        subscriptions.iter().map(|subscription| subscription.sender(&self.client.info.sender)).collect()
    }
}
