//! The WebSockets of the work queue workers on one shard: their handshakes, their commands and their closing.
//!
//! A worker is a subscriber that receives nothing from the router. That makes it count towards the limits on clients, and ends it with
//! its token or its channel.

use std::time::Duration;

use bytes::BytesMut;

use super::worker::{RequestIndex, Worker};
use super::{ID, command};
use crate::api::problem::Problem;
use crate::api::queue::WorkerOptions;
use crate::auth::grant::Grant;
use crate::base::boxed_map::BoxedMap;
use crate::base::cursor::Since;
use crate::base::id::ConnId;
use crate::broker::bus::interface::{Admitted, Key, Notification, Sink, Subscribe};
use crate::codec::frame::{CloseCode, Fault};
use crate::codec::handshake;
use crate::model::storage::StorageResponse;
use crate::protocol::adapter::NodeEvent;
use crate::protocol::admission::{Handshake, Handshakes};
use crate::protocol::frames;
use crate::protocol::io::{AdapterTimer, Io};
use crate::protocol::request::{HttpRequest, SHUTTING_DOWN, require_api_token};
use crate::transport::websocket::{Incoming, Interrupt};
use crate::transport::{ClientInfo, ClientOptions};

/// The close code for a message that is not a valid command.
const BAD_COMMAND: CloseCode = CloseCode(4400);
/// How often a worker with too many unconfirmed commands is checked again.
const PAUSE_INTERVAL: Duration = Duration::from_millis(5);

#[derive(Debug)]
struct Negotiated {
    accept: [u8; 28],
    protocol: Option<String>,
    options: WorkerOptions,
}

#[derive(Debug)]
pub(super) struct Workers {
    handshakes: Handshakes<Negotiated>,
    /// By the key of the client.
    workers: BoxedMap<Key, Worker>,
    index: RequestIndex,
}

impl Workers {
    pub(super) fn new() -> Self {
        Workers { handshakes: Handshakes::new(ID), workers: BoxedMap::new(), index: RequestIndex::default() }
    }

    pub(super) fn connect(&mut self, io: &mut Io, request: &HttpRequest, grant: Grant) -> Result<(), Problem> {
        let upgrade = request.upgrade(io.cx.config)?;
        let protocol = handshake::choose_subprotocol(&upgrade.subprotocols).map(str::to_owned);
        // A client that expects messages with cursors would use up attempts without ever acking a task.
        if protocol.as_deref() == Some("wrs.cursor") {
            return Err(Problem::work_queue());
        }
        let options = WorkerOptions::read(request.query(), require_api_token(io.cx.config, request).is_ok())?;
        let options = Negotiated { accept: upgrade.accept, protocol, options };
        request.check_new_client(&io.cx)?;
        let subscription =
            Subscribe { grant, from: request.from, echo: false, pull: false, since: Since::Now, once: false };
        let subscribing = io.broker.subscribe(&mut io.cx, ID, subscription).ok_or_else(Problem::no_channel)?;
        let handshake = Handshake { stream: request.stream, event_source: None, options };
        if let Some((handshake, admitted)) = self.handshakes.begin(io, subscribing, handshake) {
            self.accept(io, handshake, admitted);
        }
        Ok(())
    }

    pub(super) fn on_admission(&mut self, io: &mut Io, key: Key, notification: Notification) {
        if let Some((handshake, admitted)) = self.handshakes.on_broker(io, key, notification) {
            self.accept(io, handshake, admitted);
        }
    }

    fn accept(&mut self, io: &mut Io, handshake: Handshake<Negotiated>, admitted: Admitted) {
        let (conn, Negotiated { accept, protocol, options }) = (handshake.stream.conn(), handshake.options);
        let Subscribe { grant, from, .. } = admitted.request().clone();
        let mut head = BytesMut::new();
        handshake::encode_response(&mut head, &accept, protocol.as_deref(), None, admitted.client());
        io.transport.date().add_to_head(&mut head);
        io.transport.response_options().add_warnings_to_head(conn, &mut head);
        io.conns().send(conn, head.freeze());
        let (sender, replay) = io.broker.activate(&mut io.cx, ID, admitted, Sink::Adapter(Some(conn)));
        debug_assert!(replay.is_none(), "a work queue has no history to replay");
        let client = ClientInfo { adapter: ID, sender, from };
        io.conns().start_client(conn, client, ClientOptions::default());
        if io.is_too_late(conn) {
            let code = io.drain_close_code();
            io.release_client(client, Some(code));
            return io.conns().close_websocket(conn, code, SHUTTING_DOWN, false);
        }
        let key = Key::of(sender.client);
        self.workers.entry(key).or_insert(Worker::new(key, conn, grant, options)).advance(io, &mut self.index);
    }

    pub(super) fn on_response(&mut self, io: &mut Io, request: Key, response: StorageResponse) {
        // The response may have been queued before its request was abandoned.
        if let Some(worker) = self.index.complete(request).and_then(|key| self.workers.get_mut(&key)) {
            worker.on_response(io, request, response);
            worker.advance(io, &mut self.index);
        }
    }

    pub(super) fn on_node(&mut self, io: &mut Io, event: NodeEvent) {
        self.handshakes.on_node(io, event);
        if event == NodeEvent::Draining {
            for worker in self.workers.values() {
                worker.cancel_demand(io);
            }
        }
    }

    pub(super) fn on_timer(&mut self, io: &mut Io, timer: AdapterTimer) {
        match timer {
            AdapterTimer::Handshake(key) => self.handshakes.on_timer(io, key),
            AdapterTimer::Client(key) => {
                if let Some(worker) = self.workers.get_mut(&key) {
                    worker.on_timer();
                    worker.advance(io, &mut self.index);
                }
            }
            other => debug_assert!(false, "{other:?} is not a worker's timer"),
        }
    }

    /// Returns the number of bytes that were used.
    pub(super) fn on_data(&mut self, io: &mut Io, conn: ConnId, bytes: &mut [u8]) -> usize {
        let mut incoming = Incoming::new(bytes);
        let key = io.transport.client(conn).map(|client| Key::of(client.sender.client));
        let Some(worker) = key.and_then(|key| self.workers.get_mut(&key)) else { return incoming.length() };
        let interrupt = loop {
            let now = io.cx.now;
            let Some(mut reader) = io.transport.reader(io.cx.config, conn) else { return incoming.length() };
            if !incoming.is_empty() && !worker.accepts_commands() {
                reader.wait_until(now + PAUSE_INTERVAL);
                break Interrupt::End;
            }
            match reader.next(now, &mut incoming, |message| command::parse(message.kind, &message.payload)) {
                Ok(Ok(command)) => worker.execute(io, &mut self.index, command),
                Ok(Err(reason)) => break Interrupt::Fault(Fault { code: BAD_COMMAND, reason }),
                Err(Interrupt::Ping(payload)) => frames::send_pong(io, conn, &payload),
                Err(interrupt) => break interrupt,
            }
        };
        // An ack that arrives together with the close frame leases no further task.
        if let Interrupt::End = interrupt {
            worker.advance(io, &mut self.index);
        }
        frames::end_read(io, conn, &incoming, interrupt, |io, client, code| self.remove(io, client, Some(code), false))
    }

    /// Returns false if the worker must be closed as too slow.
    pub(super) fn on_flushed(&mut self, io: &mut Io, client: ClientInfo, unsent: usize) -> bool {
        let Some(worker) = self.workers.get_mut(&Key::of(client.sender.client)) else { return true };
        worker.advance(io, &mut self.index);
        !worker.is_too_slow(io, unsent)
    }

    /// `code` is `None` if the connection is gone.
    pub(super) fn remove(&mut self, io: &mut Io, client: ClientInfo, code: Option<CloseCode>, keeps_leases: bool) {
        if let Some(worker) = self.workers.remove(&Key::of(client.sender.client)) {
            worker.end(io, &mut self.index, keeps_leases);
        }
        io.release_client(client, code);
    }
}
