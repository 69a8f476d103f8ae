//! `Io`, the context that every protocol adapter is called with: the broker, the transport, and the services that adapters share.

use ::http::StatusCode;

use super::page_cache::{PageCache, PageKey, SHARED_MIN, SWEEP_INTERVAL};
use super::pending::PendingRequests;
use super::refusal_state::Refusals;
use super::tasks::{Task, Tasks};
use crate::api::Response;
use crate::api::problem::Problem;
use crate::auth::tokens::{Only, Permissions};
use crate::base::boxed_map::BoxedMap;
use crate::base::id::{ChannelId, ConnId};
use crate::base::time::Time;
use crate::base::timers::Timers;
use crate::broker::Broker;
use crate::broker::bus::interface::{AdapterId, Key, Replay, Tag};
use crate::broker::history::page::StoredBatch;
use crate::broker::router::Sender;
use crate::broker::router::table::Receiver;
use crate::client_memory::{ClientMemory, Exhausted};
use crate::codec::encoding::{Encoding, HistoryPosition};
use crate::codec::frame;
use crate::codec::frame::CloseCode;
use crate::codec::meta;
use crate::context::Cx;
use crate::effect::Effect;
use crate::model::name::ChannelName;
use crate::settings::Config;
use crate::telemetry::event::Event;
use crate::telemetry::metrics::{Counter, Limit};
use crate::transport::http1::StreamId;
use crate::transport::{ClientInfo, Connections, Transport};

/// The close code for a connection that ended without a close frame (RFC 6455 section 7.1.5).
pub(super) const ABNORMAL_CLOSURE: u16 = 1006;

/// A timer of an adapter.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum AdapterTimer {
    /// A pending subscription.
    Handshake(Key),
    Client(Key),
    /// The next step of deferred work.
    Step,
    /// The next attempt of an outgoing request.
    Retry,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Timer {
    Adapter(AdapterId, AdapterTimer),
    Request(ConnId),
    Tasks,
    PageCache,
    Refusals,
    Operations,
    Evictions,
}

/// The state that adapters share.
pub(crate) struct Services {
    pub(super) timers: Timers<Timer>,
    pub(super) requests: PendingRequests,
    pub(super) tasks: Tasks,
    pub(super) refusals: Refusals,
    /// The names of removed channels, while tasks are still closing their clients.
    pub(super) removed_names: BoxedMap<ChannelId, ChannelName>,
    pub(super) page_cache: PageCache,
    pub(super) page_cache_timer: Option<Time>,
    pub(super) tasks_timer: Option<Time>,
}

impl Services {
    pub(crate) fn new(config: &Config, memory: &ClientMemory) -> Self {
        Services {
            timers: Timers::new(),
            requests: PendingRequests::default(),
            tasks: Tasks::default(),
            refusals: Refusals::default(),
            removed_names: BoxedMap::new(),
            page_cache: PageCache::new(memory, config.shards),
            page_cache_timer: None,
            tasks_timer: None,
        }
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        self.timers.first()
    }

    /// Whether no task is ready to run in this iteration.
    #[inline]
    pub(crate) fn is_idle(&self) -> bool {
        !self.tasks.has_new()
    }

    /// Whether tasks wait for a later iteration.
    pub(crate) fn has_deferred_tasks(&self) -> bool {
        self.tasks.has_deferred()
    }

    pub(crate) fn has_request(&self, conn: ConnId) -> bool {
        self.requests.tag(conn).is_some()
    }
}

/// The context of an adapter.
pub(crate) struct Io<'a> {
    pub(crate) cx: Cx<'a>,
    pub(crate) broker: &'a mut Broker,
    pub(crate) transport: &'a mut Transport,
    pub(crate) services: &'a mut Services,
}

impl Io<'_> {
    #[inline]
    pub(crate) fn conns(&mut self) -> Connections<'_> {
        Connections::new(self.transport, self.cx.reborrow(), self.broker.metrics_mut())
    }

    pub(super) fn count(&mut self, counter: Counter) {
        self.broker.metrics_mut().increase(counter, 1);
    }

    pub(super) fn limit_reached(&mut self, limit: Limit) {
        self.cx.limit_reached(self.broker.metrics_mut(), limit);
    }

    /// Counts and logs a refusal by `WRS_CLIENT_MEMORY`, and returns the 503 for it.
    pub(super) fn memory_exhausted(&mut self) -> Problem {
        self.limit_reached(Limit::ClientMemory);
        Exhausted.into()
    }

    /// Counts and logs a client that was not admitted.
    pub(super) fn count_refusal(&mut self, conn: ConnId, status: StatusCode) {
        self.broker.metrics_mut().refused(status.as_u16());
        if let Some(from) = self.transport.peer_address(conn) {
            self.cx.report(Event::ClientRefused { from, status: status.as_u16() });
        }
    }

    /// Moves or cancels a timer. `slot` holds the time for which it is set.
    pub(super) fn set_timer(
        &mut self,
        slot: &mut Option<Time>,
        adapter: AdapterId,
        timer: AdapterTimer,
        at: Option<Time>,
    ) {
        self.services.timers.set(slot, Timer::Adapter(adapter, timer), at);
    }

    /// Runs a task after the current event, or in a later iteration if there are many.
    pub(super) fn spawn(&mut self, task: Task) {
        self.services.tasks.push(task);
    }

    // Clients.

    /// Ends a client at the broker. `code` is `None` if its connection is gone.
    pub(super) fn release_client(&mut self, client: ClientInfo, code: Option<CloseCode>) {
        let Sender { channel, client: id, conn, .. } = client.sender;
        self.broker.metrics_mut().closed(code.map_or(ABNORMAL_CLOSURE, |code| code.0));
        if let Some(CloseCode(code)) = code {
            self.cx.report(Event::ClientLeft { channel, client: id, code });
        }
        self.broker.disconnect(&mut self.cx, &client.sender, client.from);
        // A connection that is gone is forgotten with its last event.
        if code.is_some() {
            self.broker.forget_connection(conn);
        }
    }

    /// The adapter of a connection's client, or of its pending request.
    pub(super) fn adapter_of(&self, conn: ConnId) -> Option<AdapterId> {
        self.transport
            .client(conn)
            .map(|client| client.adapter)
            .or_else(|| Some(self.services.requests.tag(conn)?.adapter))
    }

    /// Changes whether the client of a single channel may publish. One that has only been publishing is not subscribed by this.
    pub(super) fn set_can_send(&mut self, conn: ConnId, send: bool) {
        let receive = self.transport.restriction(conn) != Some(Only::Sends);
        self.transport.restrict(conn, Permissions { receive, send }.only());
    }

    /// Whether a client that has just been started must be closed again.
    pub(super) fn is_too_late(&self, conn: ConnId) -> bool {
        self.cx.is_draining() || self.transport.has_ended(conn)
    }

    /// The code with which the drain closes clients.
    pub(super) fn drain_close_code(&self) -> CloseCode {
        CloseCode(self.cx.config.drain_close_code)
    }

    /// Sends a page of the history to a subscriber with a direct sink. Returns the number of bytes.
    pub(super) fn replay(&mut self, replay: &Replay) -> usize {
        let Replay { channel, subscriber: Receiver { conn, encoding, .. }, ref page, is_live, .. } = *replay;
        self.transport.set_steady(conn, is_live);
        let encode = |broker: &mut Broker, mut batch: StoredBatch| {
            let position = HistoryPosition::Stored { before: batch.before, time: batch.time };
            broker.encoder().write(Some(&channel), &mut batch.frames, encoding, position);
            batch.frames
        };
        if page.frames.len() < SHARED_MIN || replay.skips_any() {
            let mut sent = 0;
            for batch in replay.batches() {
                self.broker.metrics_mut().messages_out(frame::count(&batch.frames) as u64, batch.frames.len());
                let bytes = encode(self.broker, batch);
                sent += bytes.len();
                self.cx.out.emit(Effect::Send { conn, bytes });
            }
            return sent;
        }
        let (encoded, _) = self.cached_page(
            channel,
            page.frames.len(),
            PageKey::Stream(page.before, encoding),
            |broker| match encoding {
                Encoding::Frames if !meta::any_in(&page.frames) => Response::body("", page.frames.clone()),
                _ => Response::body(
                    "",
                    replay.batches().map(|batch| encode(broker, batch)).collect::<Vec<_>>().concat().into(),
                ),
            },
        );
        self.broker.metrics_mut().messages_out(frame::count(&page.frames) as u64, page.frames.len());
        let sent = encoded.body.len();
        self.cx.out.emit(Effect::Send { conn, bytes: encoded.body });
        sent
    }

    /// Returns a page of `length` bytes of frames in encoded form, and the number of bytes that had to be encoded for this call.
    pub(super) fn cached_page(
        &mut self,
        channel: ChannelId,
        length: usize,
        key: PageKey,
        encode: impl FnOnce(&mut Broker) -> Response,
    ) -> (Response, usize) {
        let page = self.services.page_cache.get_or_insert(channel, length, key, || encode(self.broker));
        self.schedule_page_cache();
        page
    }

    pub(super) fn schedule_page_cache(&mut self) {
        let Services { timers, page_cache, page_cache_timer, .. } = &mut *self.services;
        if page_cache_timer.is_none() && !page_cache.is_empty() {
            timers.set(page_cache_timer, Timer::PageCache, Some(self.cx.now + SWEEP_INTERVAL));
        }
    }

    // Requests.

    /// Applies `WRS_MAX_MESSAGE_RATE` to a request. Returns when it may publish, if not now. The streams of an HTTP/2 connection
    /// share one rate.
    #[inline]
    pub(super) fn delay_publish(&mut self, conn: ConnId, messages: impl FnOnce() -> usize) -> Option<Time> {
        self.broker.delay_publish(&mut self.cx, self.transport.socket_of(conn), messages)
    }

    /// Responds to a request, and records an error as a refusal.
    pub(super) fn respond(&mut self, stream: StreamId, response: Result<Response, Problem>) {
        if let Err(problem) = &response {
            self.record_refusal(stream.conn(), None, problem);
        }
        self.respond_unrecorded(stream, response);
    }

    /// For an error that is already recorded, or that is not a refusal.
    pub(super) fn respond_unrecorded(&mut self, stream: StreamId, response: Result<Response, Problem>) {
        self.conns().respond(stream, &response.unwrap_or_else(|problem| problem.into_response()));
    }

    /// Lets a request about a channel wait until `deadline`. It is cancelled if its client, its token or the channel goes away.
    pub(super) fn defer(&mut self, stream: StreamId, tag: Tag, channel: ChannelId, deadline: Time) {
        let caller = self.services.refusals.caller(stream.conn()).cloned().unwrap_or_default();
        self.services.requests.insert(stream, tag, channel, caller);
        self.set_deadline(stream.conn(), deadline);
    }

    pub(super) fn set_deadline(&mut self, conn: ConnId, deadline: Time) {
        if let Some(slot) = self.services.requests.timer(conn) {
            self.services.timers.set(slot, Timer::Request(conn), Some(deadline));
        }
    }

    /// Responds to a pending request.
    pub(super) fn complete(&mut self, conn: ConnId, response: Result<Response, Problem>) {
        if let Some(stream) = self.remove_request(conn) {
            self.respond(stream, response);
        }
    }

    pub(super) fn remove_request(&mut self, conn: ConnId) -> Option<StreamId> {
        let (stream, mut timer, caller) = self.services.requests.remove(conn)?;
        self.services.refusals.set_caller(conn, caller);
        self.note_user(conn, self.broker.identity_of(conn).map(|identity| identity.user().clone()));
        self.services.timers.set(&mut timer, Timer::Request(conn), None);
        self.broker.unwatch_token(conn);
        Some(stream)
    }
}
