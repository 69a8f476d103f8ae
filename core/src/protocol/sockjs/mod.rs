//! SockJS, which emulates a WebSocket. Each of its clients is one on an emulated connection, so it behaves exactly like a real one.
//!
//! This file serves the requests. `links` carries the frames between the emulated connection and the client's transport, which is
//! either a session of HTTP requests or a WebSocket of its own (`websocket`).

mod links;
mod websocket;

use std::collections::BTreeMap;
use std::sync::Arc;

use super::adapter::{Adapter, NodeEvent};
use super::clients::ClientDetails;
use super::io::{AdapterTimer, Io};
use super::parked::ParkedRequests;
use super::request::HttpRequest;
use super::sessions::requests::{self, Sent};
use super::sessions::{Dialect, Owner, Sessions, session};
use super::tasks::Task;
use crate::api::Response;
use crate::api::problem::Problem;
use crate::api::sockjs::{self, Resource, Route};
use crate::base::boxed_map::BoxedMap;
use crate::base::id::{ChannelId, ConnId};
use crate::base::time::Time;
use crate::broker::bus::interface::{AdapterId, EphemeralEvent, Key, Notification, Sink, Tag};
use crate::codec::frame::{CloseCode, Fault};
use crate::peer_message::ephemeral::EphemeralUnicast;
use crate::transport::ClientInfo;
use links::Link;

pub(super) const ID: AdapterId = AdapterId(14);

#[derive(Debug, Default)]
pub(super) struct SockJs {
    sessions: Sessions,
    /// By the key of their session or WebSocket.
    links: BoxedMap<Key, Link>,
    /// The keys of the links, by their emulated connection.
    by_conn: BTreeMap<ConnId, Key>,
    /// The timers of deliveries that wait for room at a peer.
    retries: BoxedMap<Key, Option<Time>>,
}

impl SockJs {
    pub(super) fn serve(
        &mut self,
        io: &mut Io,
        parked: &mut ParkedRequests,
        request: &HttpRequest,
        route: Route,
    ) -> Result<Option<Response>, Problem> {
        if matches!(route.resource, Resource::XhrSend | Resource::JsonpSend) {
            request.check_origin(io.cx.config)?;
            let messages = route.messages(request.head, request.body, io.cx.config)?;
            let bytes_max = route.message_bytes_max(io.cx.config);
            let response = requests::send(
                self,
                io,
                parked,
                request,
                Sent { inbox: route.inbox(request.head), messages, bytes_max },
            )?;
            // The form is posted in a frame, whose load event needs a body.
            return Ok(response
                .map(|response| if route.resource == Resource::JsonpSend { sockjs::text("ok") } else { response }));
        }
        request.check_waiting_request(&io.cx)?;
        let Some(receiver) = route.receiver(request.query())? else {
            request.check_new_client(&io.cx)?;
            return self.open_websocket(io, request, route).map(|()| None);
        };
        let inbox = route.inbox(request.head);
        let Some(exists) = requests::find_session(self, io, parked, request, inbox)? else { return Ok(None) };
        if !exists {
            request.check_new_client(&io.cx)?;
            let key = self.add_link(io, request, route, None)?;
            let sender = Sink::Adapter(None).detached(io.broker.client(key), ChannelId::NONE);
            session::open(self, io, inbox, &Arc::from(""), ClientInfo { adapter: ID, sender, from: request.from });
        }
        requests::attach(self, io, request.stream, inbox, receiver);
        Ok(None)
    }

    /// Returns the event if it is not for one of its sessions or requests.
    pub(super) fn on_named(&mut self, io: &mut Io, event: EphemeralEvent) -> Option<EphemeralEvent> {
        match event {
            EphemeralEvent::Broadcast(inbox, message) if self.sessions.with_inbox(inbox).is_some() => {
                session::on_inbox(self, io, inbox, message)
            }
            EphemeralEvent::Unicast(_, EphemeralUnicast::SessionOutput(key, is_last, lines))
                if self.sessions.is_attached(Key(key)) =>
            {
                requests::on_lines(self, io, Key(key), is_last, lines)
            }
            other => return Some(other),
        }
        None
    }

    fn deliver(&mut self, io: &mut Io, key: Key) -> usize {
        let before = self.sessions.get(key).map_or(0, |session| session.unsent());
        session::deliver(self, io, key);
        let unsent = self.sessions.get(key).map_or(0, |session| session.unsent());
        self.report_unsent(io, key, unsent);
        before.saturating_sub(unsent)
    }
}

impl Owner for SockJs {
    const ID: AdapterId = ID;
    const DIALECT: Dialect = Dialect::SockJs;

    fn sessions(&mut self) -> &mut Sessions {
        &mut self.sessions
    }

    fn on_session_message(&mut self, io: &mut Io, key: Key, text: &[u8]) -> Result<(), Fault> {
        self.feed_message(io, key, text)
    }

    fn session_busy_until(&self, io: &Io, key: Key) -> Option<Time> {
        self.busy_until(io, key)
    }

    fn schedule_delivery(&mut self, io: &mut Io, key: Key, is_blocked: bool) {
        if is_blocked {
            io.set_timer(
                self.retries.entry(key).or_default(),
                ID,
                AdapterTimer::Handshake(key),
                Some(io.cx.now + links::RETRY_INTERVAL),
            );
        } else {
            io.spawn(Task::Adapter(Tag { adapter: ID, key }));
        }
    }

    fn record_session_close(&mut self, io: &mut Io, key: Key, code: CloseCode, reason: &str) {
        self.record_close(io, key, code, reason);
    }

    fn on_session_closed(&mut self, io: &mut Io, key: Key) {
        self.disconnect(io, key);
    }

    fn on_session_ended(&mut self, io: &mut Io, client: ClientInfo, _code: CloseCode) {
        self.remove_link(io, Key::of(client.sender.client));
    }
}

impl Adapter for SockJs {
    fn on_broker(&mut self, io: &mut Io, key: Key, notification: Notification) {
        debug_assert!(matches!(notification, Notification::Subscribed(_)), "{notification:?} is not about an inbox");
        self.connect(io, key);
    }

    fn on_node(&mut self, io: &mut Io, event: NodeEvent) {
        match event {
            // The emulated connections are closed like all others.
            NodeEvent::Draining => requests::drain(self, io),
            NodeEvent::NodeEnded(node) => session::forget_requests_on(self, io, node),
            NodeEvent::LastCall | NodeEvent::Stopped | NodeEvent::Unavailable | NodeEvent::Evicted => {}
        }
    }

    fn on_timer(&mut self, io: &mut Io, timer: AdapterTimer) {
        match timer {
            AdapterTimer::Client(key) if self.sessions.is_attached(key) => requests::time_out(self, io, key),
            AdapterTimer::Client(key) => session::on_timer(self, io, key),
            AdapterTimer::Handshake(key) if self.retries.remove(&key).is_some() => _ = self.deliver(io, key),
            AdapterTimer::Handshake(_) | AdapterTimer::Step | AdapterTimer::Retry => {
                debug_assert!(false, "{timer:?} is not set")
            }
        }
    }

    fn on_task(&mut self, io: &mut Io, key: Key) -> usize {
        self.deliver(io, key)
    }

    fn on_data(&mut self, io: &mut Io, conn: ConnId, bytes: &mut [u8]) -> usize {
        self.read_websocket(io, conn, bytes)
    }

    fn on_flushed(&mut self, io: &mut Io, client: ClientInfo, unsent: usize) -> bool {
        // A response's length is limited, and the emulated connection has the limits of a subscriber.
        self.report_unsent(io, Key::of(client.sender.client), unsent);
        true
    }

    fn close(&mut self, io: &mut Io, client: ClientInfo, code: CloseCode, reason: &str) {
        let key = Key::of(client.sender.client);
        if client.sender.encoding.is_stream() {
            return requests::close_stream(self, io, key, code, reason);
        }
        // The end of the emulated connection records a drain.
        if !io.cx.is_draining() {
            self.record_close(io, key, code, reason);
        }
        self.close_link(io, key, code, reason);
    }

    fn on_disconnected(&mut self, io: &mut Io, client: ClientInfo) {
        let key = Key::of(client.sender.client);
        if client.sender.encoding.is_stream() { requests::on_aborted(self, io, key) } else { self.remove_link(io, key) }
    }

    /// The emulated connection is the client.
    fn details(&self, _io: &Io, _client: ClientInfo) -> Option<ClientDetails> {
        None
    }

    fn on_request_timeout(&mut self, io: &mut Io, key: Key) {
        requests::time_out(self, io, key);
    }

    fn on_request_cancelled(&mut self, io: &mut Io, key: Key) {
        requests::on_aborted(self, io, key);
    }
}
