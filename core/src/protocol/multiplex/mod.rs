//! Many channels on one connection: `GET /connect`, `GET /events` and `GET /stream`.
//!
//! The connection is one client of the node, and each of its subscriptions is one client of a channel. This file passes events to
//! the connection that they are for. A [`Session`] then does the work, in one file per operation. Whatever depends on the
//! client's protocol is behind its [`Format`].

mod batch;
mod connect;
mod deferred_close;
mod endings;
mod event;
mod execute;
#[cfg(test)]
mod fixtures;
mod formats;
mod handshake;
mod matched;
mod opening;
mod operation;
mod output;
mod pacing;
mod pages;
mod pipeline;
mod presence;
mod publish;
mod query;
mod queue;
mod raw;
mod raw_input;
mod request;
mod session;
mod socketcluster_state;
mod state;
mod stream;
mod subscribe;
mod subscriptions;
mod token;
mod unsent;
mod wildcard_state;
mod wildcards;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::adapter::{Adapter, NodeEvent};
use super::admission::Handshakes;
use super::clients::ClientDetails;
use super::io::{AdapterTimer, Io};
use super::refusals::{TOKEN_EXPIRED, TOKEN_REVOKED};
use super::request::{shutting_down, wall_clock};
use super::tasks::Task;
use super::{frames, streaming};
use crate::api::Response;
use crate::api::problem::Problem;
use crate::auth::grant::Intent;
use crate::auth::identity::Identity;
use crate::base::allowance::Allowance;
use crate::base::boxed_map::BoxedMap;
use crate::base::cursor::Cursor;
use crate::base::id::{ChannelId, ConnId};
use crate::broker::access::rights::Holder;
use crate::broker::bus::interface::{AdapterId, Batch, Key, MatchedBatch, MatchedItem, Notification, Replay, Tag};
use crate::broker::presence::{PresenceChange, PresenceUpdate};
use crate::broker::router::Sender;
use crate::codec::frame::CloseCode;
use crate::model::name::{ChannelName, ChannelRef};
use crate::settings::Config;
use crate::transport::ClientInfo;
use crate::transport::websocket::{Incoming, Interrupt};
use endings::{Ended, Endings};
use handshake::Requested;
use opening::StreamRequest;
use session::{Client, Ending, Format, Frame, Index, Session};

pub(super) const ID: AdapterId = AdapterId(8);

/// The work of starting a subscription, with its first page and its presence list, and of ending one, in the unit of an
/// [`Allowance`].
const SUBSCRIBE_COST: usize = 32 << 10;
const UNSUBSCRIBE_COST: usize = 16 << 10;

/// How events refer to a channel.
fn label(channel: &ChannelRef, config: &Config) -> String {
    match channel {
        ChannelRef::Name(name) => name.as_str().to_owned(),
        ChannelRef::Id(id) => id.display(config.id_length).to_string(),
    }
}

fn parse_channel(text: &str, config: &Config) -> Result<ChannelRef, Problem> {
    Ok(ChannelRef::parse(text, config.id_length)?)
}

/// A batch of messages, encoded in one format. `frames` keeps the source buffer alive, so that its address identifies the batch.
#[derive(Debug)]
struct Encoded {
    frames: Bytes,
    channel: ChannelId,
    format: &'static Format,
    omits_namespace: bool,
    pieces: Vec<output::Piece>,
}

#[derive(Debug)]
pub(super) struct Multiplex {
    handshakes: Handshakes<Requested>,
    clients: BTreeMap<ConnId, Box<Client>>,
    index: Index,
    /// The subscriptions of closed connections, until a deferred task removes them from the broker.
    departed: BoxedMap<Key, Vec<Sender>>,
    endings: Endings,
    /// The batch that is being delivered to streaming responses, in each of their formats.
    encoded: Vec<Encoded>,
    subscriptions_max: usize,
}

impl Multiplex {
    pub(super) fn new() -> Self {
        let (clients, index, departed, endings, encoded) = Default::default();
        let subscriptions_max = Config::default().subscriptions_max;
        Multiplex { handshakes: Handshakes::new(ID), clients, index, departed, endings, encoded, subscriptions_max }
    }

    pub(super) fn configure(&mut self, config: &Config) {
        self.subscriptions_max = config.subscriptions_max;
    }

    /// Like [`Multiplex::with_output`], but applies the connection's pending `endings` first. Use it if `step` may start an operation.
    fn with(&mut self, io: &mut Io, conn: ConnId, step: impl FnOnce(&mut Session)) {
        self.apply_endings(io, conn);
        self.with_output(io, conn, step);
    }

    #[inline]
    fn apply_endings(&mut self, io: &mut Io, conn: ConnId) {
        if let Some(endings) = self.endings.take(conn) {
            self.with_output(io, conn, |session| {
                for ended in endings {
                    session.on_ended(ended);
                }
            });
        }
    }

    fn end_later(&mut self, io: &mut Io, conn: ConnId, ended: Ended) {
        if let Some(client) = self.clients.get(&conn)
            && self.endings.add(conn, ended)
        {
            io.spawn(Task::Adapter(Tag { adapter: ID, key: client.key() }));
        }
    }

    fn on_token_ended(&mut self, io: &mut Io, key: Key) -> Option<()> {
        let conn = self.index.conn(key)?;
        let subscription = self.clients.get_mut(&conn)?.subscriptions.by_key(key)?;
        let channel = subscription.channel;
        let token = subscription.token_grant.as_ref().and_then(|grant| grant.token());
        // An expired token stays in the catalogue for a while.
        let is_known = token.is_some_and(|id| io.broker.catalogue().scoped_tokens().get(channel, id).is_some());
        self.end_later(io, conn, Ended::Token(channel, if is_known { TOKEN_EXPIRED } else { TOKEN_REVOKED }));
        Some(())
    }

    /// Calls `step` with the connection's session, and then ends the connection if the session has requested that.
    fn with_output(&mut self, io: &mut Io, conn: ConnId, step: impl FnOnce(&mut Session)) {
        let Some(client) = self.clients.get_mut(&conn) else { return };
        let mut session =
            Session { client, index: &mut self.index, io, subscriptions_max: self.subscriptions_max, ending: None };
        step(&mut session);
        session.open_if_settled();
        session.end_if_finished();
        session.close_if_settled();
        if let Some(ending) = session.ending {
            self.finish(io, conn, ending);
        }
    }

    fn with_key(&mut self, io: &mut Io, key: Key, step: impl FnOnce(&mut Session)) {
        if let Some(conn) = self.index.conn(key) {
            self.with(io, conn, step);
        }
    }

    /// Forgets a connection, and releases what it holds. `code` is `None` if it is gone or was never open, so that
    /// the broker writes nothing to it.
    fn release(&mut self, io: &mut Io, conn: ConnId, code: Option<CloseCode>) -> Option<Box<Client>> {
        let mut client = self.clients.remove(&conn)?;
        self.endings.take(conn);
        let senders =
            Session { client: &mut client, index: &mut self.index, io, subscriptions_max: 0, ending: None }.release();
        if code.is_some() {
            // No message may follow the close frame.
            for sender in &senders {
                io.broker.remove_subscription(&mut io.cx, sender);
            }
        } else if !senders.is_empty() {
            self.departed.insert(client.key(), senders);
            io.spawn(Task::Adapter(Tag { adapter: ID, key: client.key() }));
        }
        io.release_client(client.info, code);
        Some(client)
    }

    fn finish(&mut self, io: &mut Io, conn: ConnId, ending: Ending) {
        let (code, reason) = match ending {
            Ending::Close(code, reason) => (code, reason),
            Ending::Refuse(_) => (CloseCode::GOING_AWAY, ""),
            Ending::NoContent => (CloseCode::STREAM_CLOSED, ""),
        };
        let Some(client) = self.release(io, conn, Some(code)) else { return };
        let Some(StreamRequest { stream, event_source, .. }) = client.opening.as_ref().map(|opening| opening.request())
        else {
            return client.format.behavior.close(io, &client, code, reason);
        };
        io.remove_request(conn);
        let problem = match ending {
            Ending::Refuse(problem) => problem,
            Ending::NoContent => return io.respond(*stream, Ok(Response::end_already_read())),
            Ending::Close(..) => shutting_down(),
        };
        io.count_refusal(conn, problem.status);
        match event_source.clone().filter(|_| problem.is_temporary()) {
            Some(event_source) => streaming::retry_later(io, *stream, event_source),
            None => io.respond_unrecorded(*stream, Err(problem)),
        }
    }

    fn on_messages(&mut self, io: &mut Io, key: Key, batch: &Batch) {
        let mut encoded = std::mem::take(&mut self.encoded);
        let Some(conn) = self.index.conn(key) else { return };
        encoded.retain(|known| std::ptr::eq(&known.frames[..], &batch.frames[..]));
        self.with_output(io, conn, |session| {
            let format = session.client.format;
            let Some(subscription) = session.client.subscriptions.by_key(key) else { return };
            let channel = subscription.channel;
            let omits_namespace = subscription.omits_namespace;
            let is_wanted = |candidate: &Encoded| {
                (candidate.channel, candidate.format, candidate.omits_namespace) == (channel, format, omits_namespace)
            };
            if !encoded.iter().any(is_wanted) {
                let pieces = format.encode_messages(&subscription.label(session.io.cx.config), batch.messages());
                encoded.push(Encoded { frames: batch.frames.clone(), channel, format, omits_namespace, pieces });
            }
            if let Some(known) = encoded.iter().find(|known| is_wanted(known)) {
                session.write_pieces(Some(key), &known.pieces);
            }
        });
        if batch.is_repeated {
            self.encoded = encoded;
        }
    }

    fn on_matched(&mut self, io: &mut Io, matched: &MatchedBatch) {
        for items in matched.items.chunk_by(MatchedItem::shares_write_with) {
            let mut delivery = matched::Delivery::new(&matched.pattern, items, |key| self.index.publisher(key));
            for key in &matched.recipients {
                if let Some(conn) = self.index.conn(*key) {
                    self.with_output(io, conn, |session| delivery.send(session, *key));
                }
            }
        }
    }

    fn on_presence(&mut self, io: &mut Io, update: &PresenceUpdate) {
        let Some(channel) = io.channel_label(update.channel) else {
            return;
        };
        let mut encoded: Vec<(&Format, Bytes)> = Vec::new();
        let has_states = update.changes.iter().any(PresenceChange::is_state);
        for key in &update.recipients {
            let Some(conn) = self.index.conn(*key) else { continue };
            self.with_output(io, conn, |session| {
                let format = session.client.format;
                let known = encoded.iter().find(|(known, _)| *known == format).map(|(_, bytes)| bytes.clone());
                let bytes = known.unwrap_or_else(|| {
                    let bytes = presence::encode_changes(format, &channel, &update.changes);
                    encoded.push((format, bytes.clone()));
                    bytes
                });
                if has_states { session.send_states(bytes) } else { session.send_encoded(bytes) }
            });
        }
    }

    /// Starts the publishes that a read has held back. Returns whether the connection still exists.
    fn start_held(&mut self, io: &mut Io, conn: ConnId) -> bool {
        if self.clients.get(&conn).is_none_or(|client| client.queue.is_none()) {
            return true;
        }
        self.with(io, conn, |session| session.start_held());
        self.clients.contains_key(&conn)
    }

    /// Reads the next operation, unless the connection has to wait.
    fn read(
        &mut self,
        io: &mut Io,
        conn: ConnId,
        incoming: &mut Incoming,
        allowance: &Allowance,
    ) -> Result<Frame, Interrupt> {
        let (now, config, clock) = (io.cx.now, io.cx.config, wall_clock(io));
        let client = self.clients.get(&conn).ok_or(Interrupt::End)?;
        let mut reader = io.transport.reader(config, conn).ok_or(Interrupt::End)?.for_documents();
        if let Some(resume) = client.resumes_reading_at(&io.cx, allowance).filter(|_| !incoming.is_empty()) {
            reader.wait_until(resume);
            return Err(Interrupt::End);
        }
        let behavior = client.format.behavior;
        reader.next(now, incoming, |message| behavior.parse_frame(message.kind, &message.payload, config, clock))
    }
}

impl Adapter for Multiplex {
    fn on_broker(&mut self, io: &mut Io, key: Key, notification: Notification) {
        if self.handshakes.contains(key) {
            if let Some((handshake, admitted)) = self.handshakes.on_broker(io, key, notification) {
                self.accept(io, handshake, admitted);
            }
            return;
        }
        let is_request = self.index.stage(key).is_some();
        match notification {
            Notification::Messages(batch) if !is_request => self.on_messages(io, key, &batch),
            Notification::Matched(matched) => self.on_matched(io, &matched),
            Notification::MatchedWaits(publisher, position) => {
                if let Some(conn) = self.index.publisher(publisher) {
                    io.broker.set_matched_publisher(position, conn);
                }
            }
            Notification::Wildcard(event) => self.with_key(io, key, |session| session.on_wildcard_event(key, event)),
            Notification::PresenceChanged(update) => self.on_presence(io, &update),
            notification if is_request => self.with_key(io, key, |session| session.on_response(key, notification)),
            Notification::Gap(gap) => self.with_key(io, key, |session| session.stream_gap(key, gap)),
            Notification::Refused(refusal) => self.with_key(io, key, |session| session.on_refused(key, refusal)),
            Notification::PresenceReady => self.with_key(io, key, |session| session.on_presence_ready(key)),
            Notification::RightsChanged(change) => {
                self.with_key(io, key, |session| session.on_rights_changed(key, change))
            }
            Notification::TokenEnded => _ = self.on_token_ended(io, key),
            // The connection has closed since the broker admitted this subscription.
            Notification::Admitted(admitted) => io.broker.abandon(&mut io.cx, admitted),
            // A late response to a request that has failed or timed out.
            _ => {}
        }
    }

    fn on_node(&mut self, io: &mut Io, event: NodeEvent) {
        self.handshakes.on_node(io, event);
        if matches!(event, NodeEvent::Draining | NodeEvent::Unavailable) {
            let opening = self.clients.iter().filter(|(conn, _)| io.services.has_request(**conn));
            for conn in opening.map(|(conn, _)| *conn).collect::<Vec<_>>() {
                self.end_later(io, conn, Ended::Request);
            }
        }
        if matches!(event, NodeEvent::LastCall) {
            for (conn, _) in self.clients.iter().filter(|(_, client)| client.is_close_deferred) {
                io.spawn(Task::Close(*conn, io.drain_close_code(), super::request::SHUTTING_DOWN));
            }
        }
    }

    fn defers_close(&mut self, io: &mut Io, conn: ConnId) -> bool {
        let is_deferred = self.clients.get(&conn).is_some_and(|client| client.is_pipelining_publisher());
        if is_deferred {
            self.with(io, conn, |session| session.client.is_close_deferred = true);
        }
        is_deferred
    }

    fn on_timer(&mut self, io: &mut Io, timer: AdapterTimer) {
        match timer {
            AdapterTimer::Handshake(key) if self.handshakes.contains(key) => self.handshakes.on_timer(io, key),
            AdapterTimer::Handshake(key) => self.with_key(io, key, |session| session.on_request_timer()),
            AdapterTimer::Client(key) => self.with_key(io, key, |session| session.on_client_timer()),
            AdapterTimer::Step | AdapterTimer::Retry => debug_assert!(false, "{timer:?} is never set"),
        }
    }

    fn on_task(&mut self, io: &mut Io, key: Key) -> usize {
        if let Some(senders) = self.departed.remove(&key) {
            for sender in &senders {
                io.broker.remove_subscription(&mut io.cx, sender);
            }
            return senders.len() * UNSUBSCRIBE_COST;
        }
        let mut started = 0;
        let mut lists = 0;
        let ended = self.index.conn(key).map_or(0, |conn| self.endings.count(conn));
        self.with_key(io, key, |session| match session.client.key() == key {
            true => {
                started = session.client.listed.len();
                session.subscribe_listed();
                lists = session.on_presence_turn();
            }
            false => {
                started = 1;
                session.on_turn(key);
            }
        });
        started * SUBSCRIBE_COST + ended * UNSUBSCRIBE_COST + lists
    }

    fn close_cost(&self, conn: ConnId) -> usize {
        self.clients.get(&conn).map_or(0, |client| client.subscriptions.len() * UNSUBSCRIBE_COST)
    }

    fn on_data(&mut self, io: &mut Io, conn: ConnId, bytes: &mut [u8]) -> usize {
        if self.clients.get(&conn).is_some_and(|client| client.raw.is_some()) {
            return self.read_raw(io, conn, bytes);
        }
        let (mut incoming, mut allowance) = (Incoming::new(bytes), Allowance::default());
        let interrupt = loop {
            let actions = io.cx.out.len();
            match self.read(io, conn, &mut incoming, &allowance) {
                Ok(Frame::Operation(parsed)) => self.with(io, conn, |session| session.submit_or_hold(parsed)),
                Ok(Frame::Unparsed(payload, handle)) => self.with(io, conn, |session| handle(session, &payload)),
                Err(Interrupt::Ping(payload)) => frames::send_pong(io, conn, &payload),
                Err(interrupt) => break interrupt,
            }
            if !self.clients.contains_key(&conn) {
                return incoming.length();
            }
            allowance.spend(io.cx.now, execute::work_since(io, actions));
        };
        if !self.start_held(io, conn) {
            return incoming.length();
        }
        frames::end_read(io, conn, &incoming, interrupt, |io, _, code| _ = self.release(io, conn, Some(code)))
    }

    fn on_replay(&mut self, io: &mut Io, replay: &Replay) {
        self.with(io, replay.subscriber.conn, |session| session.replay(replay));
    }

    fn on_flushed(&mut self, io: &mut Io, client: ClientInfo, unsent: usize) -> bool {
        let mut keeps_up = true;
        self.with_output(io, client.sender.conn, |session| keeps_up = session.on_flushed(unsent));
        keeps_up
    }

    fn on_channel_removed(
        &mut self,
        io: &mut Io,
        conn: ConnId,
        channel: ChannelId,
        code: CloseCode,
        reason: &'static str,
    ) {
        self.end_later(io, conn, Ended::Channel(channel, code, reason));
    }

    fn on_stream_end(&mut self, io: &mut Io, conn: ConnId, subscriber: Key, end: Cursor) {
        self.with(io, conn, |session| session.on_stream_end(subscriber, end));
    }

    fn rights_in_use(&self, io: &Io, client: ClientInfo) -> Vec<(ChannelName, Intent)> {
        self.clients
            .get(&client.sender.conn)
            .map(|state| token::rights_in_use(state, &self.index, io.broker))
            .unwrap_or_default()
    }

    fn review_rights(&mut self, io: &mut Io, client: ClientInfo) {
        self.with_output(io, client.sender.conn, |session| session.review_rights());
    }

    fn subscription_to(&self, client: ClientInfo, channel: ChannelId) -> Option<(Holder, Sender)> {
        self.clients.get(&client.sender.conn)?.subscription_to(channel)
    }

    fn on_refresh(&mut self, io: &mut Io, client: ClientInfo, identity: &Arc<Identity>) -> bool {
        self.with(io, client.sender.conn, |session| session.refresh(identity));
        true
    }

    fn log_out(&mut self, io: &mut Io, conn: ConnId) -> bool {
        let stays = self.clients.get(&conn).is_some_and(|client| client.format.log_out.is_some());
        if stays {
            self.end_later(io, conn, Ended::Identity);
        }
        stays
    }

    fn details(&self, io: &Io, client: ClientInfo) -> Option<ClientDetails> {
        let details = io.client_details(client)?;
        let listed_as = self.clients.get(&client.sender.conn).and_then(|client| client.format.listed_as);
        Some(ClientDetails { transport: listed_as.unwrap_or(details.transport), ..details })
    }

    fn channels_of(&self, io: &Io, client: ClientInfo) -> Vec<String> {
        let subscriptions =
            self.clients.get(&client.sender.conn).into_iter().flat_map(|state| state.subscriptions.iter());
        let wildcards = self.clients.get(&client.sender.conn).into_iter().flat_map(|state| &state.wildcards);
        let labels = subscriptions.map(|subscription| label(&subscription.reference(), io.cx.config));
        labels
            .chain(wildcards.filter(|wildcard| wildcard.is_open()).map(|wildcard| wildcard.pattern.to_string()))
            .collect()
    }

    fn close(&mut self, io: &mut Io, client: ClientInfo, code: CloseCode, reason: &str) {
        if code == CloseCode::NORMAL && self.clients.get(&client.sender.conn).is_some_and(|state| state.raw.is_some()) {
            return self.with(io, client.sender.conn, |session| session.on_end_of_input());
        }
        if let Some(client) = self.release(io, client.sender.conn, Some(code)) {
            client.format.behavior.close(io, &client, code, reason);
        }
    }

    fn on_disconnected(&mut self, io: &mut Io, client: ClientInfo) {
        self.release(io, client.sender.conn, None);
    }

    fn on_request_timeout(&mut self, io: &mut Io, key: Key) {
        self.with_key(io, key, |session| session.end(Ending::Refuse(stream::took_too_long())));
    }

    fn on_request_cancelled(&mut self, io: &mut Io, key: Key) {
        if let Some(conn) = self.index.conn(key) {
            self.release(io, conn, None);
        }
    }
}
