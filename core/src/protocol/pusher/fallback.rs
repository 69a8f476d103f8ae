//! The HTTP fallback of pusher-js, on the shared [`sessions`](crate::protocol::sessions).
//!
//! The session is the client: it is admitted, counted and rate-limited like a WebSocket. Its requests are not counted.

use bytes::Bytes;

use super::clients::PusherClient;
use super::codec::{ServerEvent, socket_id};
use super::{Closure, Connect, ID, Job, Pusher};
use crate::api::Response;
use crate::api::problem::Problem;
use crate::base::id::ChannelId;
use crate::base::time::Time;
use crate::broker::bus::interface::{AdapterId, Admitted, Key, Sink};
use crate::client_memory::Exhausted;
use crate::codec::frame::{CloseCode, Fault};
use crate::codec::sockjs::Receiver;
use crate::protocol::io::Io;
use crate::protocol::parked::ParkedRequests;
use crate::protocol::request::HttpRequest;
use crate::protocol::sessions::requests::{self, Sent};
use crate::protocol::sessions::{Dialect, Owner, Sessions, session};
use crate::telemetry::metrics::Counter;
use crate::transport::ClientInfo;
use crate::transport::http1::StreamId;

/// A request to `…/xhr` or `…/xhr_streaming`.
#[derive(Clone, Copy, Debug)]
pub(super) struct FallbackRequest {
    pub(super) app: usize,
    pub(super) inbox: ChannelId,
    pub(super) is_stream: bool,
}

impl Pusher {
    /// `POST …/xhr_streaming` and `…/xhr`: starts a session, or asks for its next messages.
    pub(super) fn receive(
        &mut self,
        io: &mut Io,
        parked: &mut ParkedRequests,
        request: &HttpRequest,
        fallback: FallbackRequest,
    ) -> Result<(), Problem> {
        let Some(exists) = requests::find_session(self, io, parked, request, fallback.inbox)? else { return Ok(()) };
        if !exists {
            return self.connect(io, request, fallback.app, Connect::Fallback(fallback));
        }
        request.check_waiting_request(&io.cx)?;
        self.attach(io, request.stream, fallback);
        Ok(())
    }

    /// `POST …/xhr_send`: the client's messages, as a list of strings.
    pub(super) fn send_to_session(
        &mut self,
        io: &mut Io,
        parked: &mut ParkedRequests,
        request: &HttpRequest,
        inbox: ChannelId,
    ) -> Result<Option<Response>, Problem> {
        request.check_origin(io.cx.config)?;
        let messages: Vec<String> = serde_json::from_slice(request.body)
            .map_err(|error| Problem::bad_request(format!("The body must be a JSON array of strings: {error}.")))?;
        requests::send(self, io, parked, request, Sent { inbox, messages, bytes_max: io.cx.config.message_bytes_max })
    }

    fn attach(&mut self, io: &mut Io, stream: StreamId, request: FallbackRequest) {
        let receiver = if request.is_stream { Receiver::XhrStreaming } else { Receiver::Xhr };
        requests::attach(self, io, stream, request.inbox, receiver);
    }

    /// The first request of a session has been admitted.
    pub(super) fn open_session(&mut self, io: &mut Io, stream: StreamId, request: FallbackRequest, admitted: Admitted) {
        let FallbackRequest { app, inbox, .. } = request;
        match self.namespaces.get(app).filter(|_| self.sessions.exists(io, inbox) != Some(true)).cloned() {
            // Another request has opened the session in the meantime.
            None => io.broker.abandon(&mut io.cx, admitted),
            Some(namespace) => {
                let (id, from) = (admitted.client(), admitted.request().from);
                let (sender, _) = io.broker.activate(&mut io.cx, ID, admitted, Sink::Adapter(None));
                session::open(self, io, inbox, &namespace, ClientInfo { adapter: ID, sender, from });
                self.clients.insert(Key::of(id), PusherClient::new(id, app, None, &io.cx.env.memory));
            }
        }
        self.attach(io, stream, request);
    }

    /// Requests on any shard can find the session, so the client may begin.
    pub(super) fn greet_session(&mut self, io: &mut Io, key: Key) {
        self.queue_lines(io, key, Ok(Bytes::from_static(b"o\n")));
        self.send(io, key, ServerEvent::Established(&socket_id(io.broker.client(key))));
    }

    /// Queues encoded lines for a session, or closes it if there is no room for them.
    pub(super) fn queue_lines(&mut self, io: &mut Io, key: Key, lines: Result<Bytes, Exhausted>) {
        let Some(unsent) = self.sessions.get(key).filter(|session| session.is_open()).map(|session| session.unsent())
        else {
            return;
        };
        if lines.as_ref().is_ok_and(|lines| unsent + lines.len() > io.cx.config.send_buffer_bytes_max) {
            session::truncate(self, key);
            io.count(Counter::SlowClients);
            return self.close_session(io, key, Closure { code: CloseCode::TOO_SLOW, reason: "reading too slowly" });
        }
        session::queue(self, io, key, lines);
    }

    pub(super) fn close_session(&mut self, io: &mut Io, key: Key, closure: Closure) {
        session::close(self, io, key, closure.code, closure.reason);
    }
}

impl Owner for Pusher {
    const ID: AdapterId = ID;
    const DIALECT: Dialect = Dialect::Pusher;

    fn sessions(&mut self) -> &mut Sessions {
        &mut self.sessions
    }

    fn on_session_message(&mut self, io: &mut Io, key: Key, text: &[u8]) -> Result<(), Fault> {
        self.on_message(io, key, text);
        Ok(())
    }

    fn session_busy_until(&self, io: &Io, _key: Key) -> Option<Time> {
        self.busy_until(io)
    }

    fn schedule_delivery(&mut self, io: &mut Io, key: Key, is_blocked: bool) {
        if is_blocked { self.defer(io, Job::Deliver(key)) } else { self.schedule(io, Job::Deliver(key)) }
    }

    fn record_session_close(&mut self, io: &mut Io, key: Key, code: CloseCode, reason: &str) {
        self.record_closure(io, key, code, reason);
    }

    fn on_session_closed(&mut self, io: &mut Io, key: Key) {
        self.unsubscribe_all(io, key);
    }

    fn on_session_ended(&mut self, io: &mut Io, client: ClientInfo, code: CloseCode) {
        self.release(io, client, Some(code));
    }
}
