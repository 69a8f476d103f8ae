//! `GET /channels/{id}/messages`: a page of the history, a long poll for its next message, or one message from a queue.

use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::adapter::{Adapter, NodeEvent};
use super::admission::{Handshake, Handshakes};
use super::clients::ClientDetails;
use super::eviction::turn_away;
use super::io::{AdapterTimer, Io};
use super::page_cache::PageKey;
use super::request::{HttpRequest, channel, not_serving, store_unreachable, wall_clock};
use super::tasks::Task;
use crate::api::problem::Problem;
use crate::api::{Excerpt, RETRY_AFTER, ReadHistory, Response};
use crate::auth::grant::Grant;
use crate::base::boxed_map::BoxedMap;
use crate::base::cursor::{Cursor, Resume, Since};
use crate::base::id::{ChannelId, ConnId};
use crate::base::time::Time;
use crate::broker::Broker;
use crate::broker::bus::interface::{AdapterId, Admitted, Batch, Key, NewMessages, Notification, Sink, Subscribe, Tag};
use crate::broker::history::page::{after, timed_frames};
use crate::broker::history::stream_end::{resumes_at_end, take_end};
use crate::codec::frame::CloseCode;
use crate::model::storage::StorageResponse;
use crate::peer_message::{Page, Wanted};
use crate::transport::ClientInfo;

pub(super) const ID: AdapterId = AdapterId(2);

/// How long the primary may take to respond to a read, however short its `wait` is.
const PRIMARY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a message may be on its way to a request that has left the queue.
const LAST_MESSAGE_TIMEOUT: Duration = Duration::from_millis(100);

#[derive(Debug)]
enum Source {
    History {
        limit: u64,
        newest: bool,
        since: Since,
        before: Option<Cursor>,
        /// Until when the primary may take to respond.
        primary_deadline: Time,
        /// The messages that it has waited for, until its task runs.
        arrived: Option<(Arc<NewMessages>, Resume)>,
    },
    /// The request is a subscriber until it gets one message.
    Queue { client: ClientInfo, has_left: bool },
}

#[derive(Debug)]
struct Poll {
    conn: ConnId,
    channel: ChannelId,
    source: Source,
}

#[derive(Debug)]
pub(super) struct Polls {
    polls: BoxedMap<Key, Poll>,
    /// With the time for which each will wait.
    handshakes: Handshakes<Duration>,
}

fn no_messages() -> Response {
    Response::passing(0, &Bytes::new())
}

impl Polls {
    pub(super) fn new() -> Self {
        Polls { polls: BoxedMap::new(), handshakes: Handshakes::new(ID) }
    }

    /// With `lacks_room`, a poll of a history may not wait, because its descriptor is meant for another request.
    pub(super) fn poll(
        &mut self,
        io: &mut Io,
        request: &HttpRequest,
        grant: Grant,
        lacks_room: bool,
    ) -> Result<Option<Response>, Problem> {
        let settings = channel(io.broker, grant.channel())?;
        let (has_history, has_queue) = (settings.history.is_some(), settings.pattern.gives_single_messages());
        let read = (has_history || has_queue)
            .then(|| ReadHistory::read_at(request.query(), &request.head.headers, wall_clock(io)))
            .transpose()?;
        match read {
            Some(read) if has_history && lacks_room && !read.wait.is_zero() => turn_away(io, request.stream),
            Some(read) if has_history => self.read_history(io, request, &grant, &read),
            // The response has no body, so a message taken from the queue would be lost.
            Some(read) if !read.wait.is_zero() && request.is_head() => return Ok(Some(no_messages())),
            Some(read) if !read.wait.is_zero() => {
                request.check_waiting_request(&io.cx)?;
                let subscription = Subscribe { once: true, ..request.subscription(io, grant, false)? };
                let subscribing = io.broker.subscribe(&mut io.cx, ID, subscription).ok_or_else(Problem::no_channel)?;
                let handshake = Handshake { stream: request.stream, event_source: None, options: read.wait };
                if let Some((handshake, admitted)) = self.handshakes.begin(io, subscribing, handshake) {
                    self.join_queue(io, handshake, admitted);
                }
            }
            _ => {
                let detail =
                    "This channel has no history. Create it with \"history\", or subscribe to its /events or /stream.";
                return Err(Problem::needs_history(detail));
            }
        }
        Ok(None)
    }

    /// The key of a connection's request, if that has reached the end of a history and waits for the next message.
    pub(super) fn waiting_for_history(&self, io: &Io, conn: ConnId) -> Option<Key> {
        let Tag { key, .. } = io.services.requests.tag(conn).filter(|tag| tag.adapter == ID)?;
        let has_nothing = matches!(self.polls.get(&key)?.source, Source::History { arrived: None, .. });
        (has_nothing && io.broker.is_read_waiting(key)).then_some(key)
    }

    fn read_history(&mut self, io: &mut Io, request: &HttpRequest, grant: &Grant, read: &ReadHistory) {
        let stream = request.stream;
        let (tag, channel) = (Tag { adapter: ID, key: io.broker.next_key(&mut io.cx) }, grant.channel());
        // No new message can come before a cursor.
        let follow = !read.wait.is_zero() && read.before.is_none() && !io.cx.is_draining();
        let ReadHistory { before, limit, newest, .. } = *read;
        let (since, primary_deadline) = (read.since.unwrap_or(Since::All), io.cx.now + PRIMARY_TIMEOUT);
        let source = Source::History { limit, newest, since, before, primary_deadline, arrived: None };
        self.polls.insert(tag.key, Poll { conn: stream.conn(), channel, source });
        io.defer(stream, tag, channel, if follow { io.cx.now + read.wait } else { primary_deadline });
        io.broker.read_from(&mut io.cx, tag, grant, request.from, Wanted { since, before, limit, newest, follow });
        io.broker.watch_token(&mut io.cx, stream.conn(), grant);
    }

    fn join_queue(&mut self, io: &mut Io, handshake: Handshake<Duration>, admitted: Admitted) {
        let (conn, key, Subscribe { grant, from, .. }) =
            (handshake.stream.conn(), Key::of(admitted.client()), admitted.request().clone());
        let (sender, _) = io.broker.activate(&mut io.cx, ID, admitted, Sink::Adapter(None));
        let source = Source::Queue { client: ClientInfo { adapter: ID, sender, from }, has_left: false };
        self.polls.insert(key, Poll { conn, channel: grant.channel(), source });
        io.defer(handshake.stream, Tag { adapter: ID, key }, grant.channel(), io.cx.now + handshake.options);
        io.broker.watch_token(&mut io.cx, conn, &grant);
    }

    /// Removes a poll here and at the broker. Returns it, and the position at which it was waiting in the history.
    fn remove(&mut self, io: &mut Io, key: Key) -> Option<(Poll, Option<(Resume, Cursor)>)> {
        let poll = self.polls.remove(&key)?;
        if let Source::Queue { client, .. } = &poll.source {
            io.broker.disconnect(&mut io.cx, &client.sender, client.from);
            return Some((poll, None));
        }
        Some((poll, io.broker.end_read(&mut io.cx, key)))
    }

    fn respond_with_page(&mut self, io: &mut Io, key: Key, mut page: Box<Page>, translated: Option<Cursor>) {
        let Some((Poll { conn, channel, source: Source::History { limit, newest, since, before, .. } }, _)) =
            self.remove(io, key)
        else {
            return;
        };
        if resumes_at_end(since, &page) {
            return io.complete(conn, Err(Problem::end_already_read()));
        }
        let closed = take_end(&mut page);
        let end = after(page.before, &page.frames);
        // A client that reads newest first continues from the end.
        let (next, count) =
            (if newest { page.end } else { closed.unwrap_or(end) }, limit.min(end.offset - page.before.offset));
        let excerpt = Excerpt { before: page.before, next, resume: page.resume, limit: count, more: page.more, newest };
        // Only the last page of those that are read newest first starts with the oldest message.
        let evicted = if newest && page.more { 0 } else { since.evicted_before(page.before) };
        // The link to the next page counts back from a cursor that includes the end.
        let since = match since {
            Since::Last(count) if closed.is_some() => Since::Last(count.saturating_add(1)),
            since => since,
        };
        let range = Range { since, before, limit, evicted, translated, has_end: closed.is_some() };
        respond_with_messages(io, conn, channel, excerpt, timed_frames(&page), range);
    }

    /// Responds with what has arrived, or with nothing. Returns the number of bytes that were encoded.
    fn finish(&mut self, io: &mut Io, key: Key) -> usize {
        // A subscriber leaves the queue first, and takes a message that is already on its way.
        if let Some(Poll { conn, source: Source::Queue { client, has_left: has_left @ false }, .. }) =
            self.polls.get_mut(&key)
        {
            *has_left = true;
            io.broker.leave_queue(&mut io.cx, &client.sender);
            io.set_deadline(*conn, io.cx.now + LAST_MESSAGE_TIMEOUT);
            return 0;
        }
        let Some((Poll { conn, channel, source }, position)) = self.remove(io, key) else { return 0 };
        let response = match (source, position) {
            (Source::History { limit, newest, since, arrived: Some((messages, resume)), .. }, _) => {
                let NewMessages { before, end, ref batches, closed, translated, .. } = *messages;
                // Limits that are not reached give equal responses.
                let count = limit.min(end.offset.saturating_sub(before.offset));
                let last = Cursor { offset: before.offset + count, ..end };
                let closed = closed.filter(|_| newest || last == end);
                let next = closed.unwrap_or(if newest { end } else { last });
                let excerpt = Excerpt { before, next, resume, limit: count, more: last != end, newest };
                let evicted = since.evicted_before(before);
                let range = Range {
                    since: Since::Cursor(before),
                    before: None,
                    limit,
                    evicted,
                    translated,
                    has_end: closed.is_some(),
                };
                let batches = batches.iter().map(|(time, frames)| (*time, &frames[..]));
                return respond_with_messages(io, conn, channel, excerpt, batches, range);
            }
            (Source::History { since, limit, .. }, Some((resume, at))) => Ok(Response::messages(
                &Excerpt { before: at, next: at, resume, limit: 0, more: false, newest: false },
                std::iter::empty(),
            )
            .with_evicted(since.evicted_before(at))
            .keep_page_size(limit)),
            (Source::History { .. }, None) => Err(store_unreachable(io.broker, channel)),
            (Source::Queue { .. }, _) => Ok(no_messages()),
        };
        io.complete(conn, response);
        0
    }
}

/// The part of a history that was requested.
#[derive(Clone, Copy, Debug)]
struct Range {
    since: Since,
    before: Option<Cursor>,
    /// The page size.
    limit: u64,
    /// How many of its messages are no longer stored.
    evicted: u64,
    /// After a reset: the cursor up to which the client already has them.
    translated: Option<Cursor>,
    /// Whether the response reaches the end of a closed stream.
    has_end: bool,
}

/// Returns the number of bytes that were encoded.
fn respond_with_messages<'m>(
    io: &mut Io,
    conn: ConnId,
    channel: ChannelId,
    excerpt: Excerpt,
    batches: impl Iterator<Item = (u64, &'m [u8])> + Clone,
    Range { since, before, limit, evicted, translated, has_end }: Range,
) -> usize {
    let length = batches.clone().map(|(_, frames)| frames.len()).sum();
    let encode = |_: &mut Broker| {
        let response = Response::messages(&excerpt, batches).with_evicted(evicted);
        if has_end { response.closed(&excerpt) } else { response }
    };
    let key = if has_end { PageKey::ClosedJson(excerpt, evicted) } else { PageKey::Json(excerpt, evicted) };
    let (mut response, encoded) = io.cached_page(channel, length, key, encode);
    response.limit_next_link(&excerpt, since, before, wall_clock(io));
    io.complete(conn, Ok(response.keep_page_size(limit).with_translated(translated)));
    encoded
}

impl Adapter for Polls {
    fn on_broker(&mut self, io: &mut Io, key: Key, notification: Notification) {
        match notification {
            Notification::Page(page, translated) => self.respond_with_page(io, key, page, translated),
            Notification::Storage(StorageResponse::Failed(error)) => {
                if let Some((poll, _)) = self.remove(io, key) {
                    io.complete(poll.conn, Err(Problem::storage(error)));
                }
            }
            Notification::NewMessages(messages, resume) => {
                if let Some(Poll { source: Source::History { arrived, .. }, .. }) = self.polls.get_mut(&key) {
                    *arrived = Some((messages, resume));
                    io.spawn(Task::Adapter(Tag { adapter: ID, key }));
                }
            }
            Notification::Messages(Batch { frames, .. }) => {
                if let Some((poll, _)) = self.remove(io, key) {
                    let time = io.broker.millis();
                    let key = PageKey::Live(time, frames.clone());
                    let (response, _) =
                        io.cached_page(poll.channel, frames.len(), key, |_| Response::passing(time, &frames));
                    io.complete(poll.conn, Ok(response));
                }
            }
            other => {
                if let Some((handshake, admitted)) = self.handshakes.on_broker(io, key, other) {
                    self.join_queue(io, handshake, admitted);
                }
            }
        }
    }

    fn on_node(&mut self, io: &mut Io, event: NodeEvent) {
        self.handshakes.on_node(io, event);
        if event == NodeEvent::Draining {
            for key in self.polls.keys() {
                io.spawn(Task::Adapter(Tag { adapter: ID, key: *key }));
            }
        } else if event == NodeEvent::Unavailable {
            // The other nodes may have continued, so an empty page at the end of the wait would be wrong.
            for key in self.polls.keys().copied().collect::<Vec<_>>() {
                if let Some((poll, _)) = self.remove(io, key) {
                    io.complete(poll.conn, Err(not_serving(io.broker)));
                }
            }
        }
    }

    fn on_timer(&mut self, io: &mut Io, timer: AdapterTimer) {
        if let AdapterTimer::Handshake(key) = timer {
            self.handshakes.on_timer(io, key);
        }
    }

    fn on_task(&mut self, io: &mut Io, key: Key) -> usize {
        self.finish(io, key)
    }

    fn details(&self, io: &Io, client: ClientInfo) -> Option<ClientDetails> {
        Some(ClientDetails { transport: "poll", ..io.client_details(client)? })
    }

    fn next_detached(&self, io: &Io, after: Key) -> Option<ClientInfo> {
        self.polls.range((Bound::Excluded(after), Bound::Unbounded)).find_map(|(key, poll)| {
            let from = io.services.requests.caller(poll.conn)?.from.or_else(|| io.transport.peer_address(poll.conn))?;
            let sender = Sink::Adapter(Some(poll.conn)).detached(io.broker.client(*key), poll.channel);
            Some(ClientInfo { adapter: ID, sender, from })
        })
    }

    /// Only an operator closes a poll.
    fn close(&mut self, io: &mut Io, client: ClientInfo, code: CloseCode, _reason: &str) {
        let detail = "The request was ended by an operator.";
        let may_retry = code == CloseCode::GOING_AWAY;
        let problem = if may_retry { Problem::unavailable(detail, RETRY_AFTER) } else { Problem::forbidden(detail) };
        self.remove(io, Key::of(client.sender.client));
        if let Some(stream) = io.remove_request(client.sender.conn) {
            io.respond_unrecorded(stream, Err(problem));
        }
    }

    fn on_request_timeout(&mut self, io: &mut Io, key: Key) {
        // A short wait can end before the primary has responded.
        if let Some(Poll { conn, source: Source::History { primary_deadline, .. }, .. }) = self.polls.get(&key)
            && io.cx.now < *primary_deadline
            && io.broker.stop_waiting(key)
        {
            return io.set_deadline(*conn, *primary_deadline);
        }
        self.finish(io, key);
    }

    fn on_request_cancelled(&mut self, io: &mut Io, key: Key) {
        self.remove(io, key);
    }
}
